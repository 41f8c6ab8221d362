"""`splitbrain show RUN`: a summary of a run in the terminal, with the operations that matter."""

from __future__ import annotations

import shlex
from pathlib import Path

from rich.markup import escape
from rich.table import Table

from splitbrain.harness.commands.output import (
    COLOURS,
    AnyRun,
    Json,
    Results,
    as_json,
    console,
    print_client_errors,
    print_coverage,
    tell_causes,
)
from splitbrain.harness.reports.counterexample import CounterexampleRow, counterexample_rows, describe_violation_context
from splitbrain.harness.reports.coverage_text import describe_coverage_map
from splitbrain.harness.reports.headline import explain_outcome, recorded_outcome
from splitbrain.harness.reports.rule_descriptions import find_violated_rule
from splitbrain.harness.reports.run_loader import RunFiles, read_run
from splitbrain.harness.reports.violation_causes import explain_violation_causes
from splitbrain.harness.run_dir import find_run_folder, relative_to_cwd
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_DECODE_ERRORS
from splitbrain.harness.util.program import PROGRAM

HELP = """Print a summary of a run.

It has the reason for the outcome, the rule that was broken, the operations that matter, and the commands for a closer look.

Examples:
  splitbrain show
  splitbrain show latest-violation
  splitbrain show results/sample --json
"""

MOST_ROWS = 12


def command(
    run: AnyRun = "latest",
    out: Results = "results",
    json: Json = False,
) -> None:
    folder = find_run_folder(Path(out), run)
    try:
        found = read_run(folder)
    except JSON_DECODE_ERRORS as error:
        raise UsageError(f"{folder / 'run.json'} is damaged: {error}") from error
    outcome, rule = recorded_outcome(found), find_violated_rule(found.findings)
    if json:
        as_json(
            {
                "run": str(folder),
                "outcome": outcome,
                "reasons": found.metadata.get("reasons") or [],
                "rule": rule if outcome == "violation" else None,
                "causes": explain_violation_causes(found),
                "client_errors": found.client_errors,
                "operations": counterexample_rows(found),
                "surroundings": describe_violation_context(found),
                "next": next_commands(found),
            }
        )
        return
    screen = console()
    first, *more = explain_outcome(found)
    screen.print(f"[{COLOURS[outcome]}]{outcome}[/]  {escape(first)}")
    for sentence in more:
        screen.print(f"    {escape(sentence)}")
    tell_causes(explain_violation_causes(found))
    if outcome == "violation" and rule:
        screen.print(f"the rule    {escape(rule.statement)} ({escape(rule.source)})")
    print_client_errors(found.client_errors, outcome)
    if coverage := found.coverage:
        print_coverage(describe_coverage_map(coverage))
    _print_rows(counterexample_rows(found))
    for fact in describe_violation_context(found):
        screen.print(f"{escape(fact.name.lower()):<18}  {escape(fact.description)}")
    for says, words in next_commands(found):
        screen.print(f"{says:<18}  {escape(words)}")


def _print_rows(found: list[CounterexampleRow]) -> None:
    """The operations of the counterexample, the last ones if there are many: what cannot be is among them."""
    if not found:
        return
    shown = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for heading in ("at, s", "client", "operation", "answer", "node"):
        shown.add_column(heading, justify="right" if heading == "at, s" else "left")
    for row in found[-MOST_ROWS:]:
        mark = ("[bold red]", "[/]") if row.impossible else ("", "")
        cells = (f"{row.start_ms / 1000:.4f}", row.process, row.operation, row.result, row.node)
        shown.add_row(*(f"{mark[0]}{escape(cell)}{mark[1]}" for cell in cells))
    console().print(shown)
    if len(found) > MOST_ROWS:
        console().print(f"    and {len(found) - MOST_ROWS} earlier operations, in counterexample/explain.md")


def next_commands(run: RunFiles) -> list[tuple[str, str]]:
    """What one does next with such a run."""
    place = relative_to_cwd(run.folder)
    found = [("step by step", shlex.join([PROGRAM, "visualise", place]))]
    if again := run.metadata.get("command"):
        found.append(("again", str(again)))
    if recorded_outcome(run) == "violation" and not run.imported_from:
        found += [(words, shlex.join([PROGRAM, words, place])) for words in ("replay", "shrink")]
    return found
