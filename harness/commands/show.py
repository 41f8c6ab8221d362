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
from splitbrain.harness.reports.causes import causes
from splitbrain.harness.reports.counterexample import CounterexampleRow, rows, surroundings
from splitbrain.harness.reports.coverage import describe_map
from splitbrain.harness.reports.headline import outcome_of, sentences_of
from splitbrain.harness.reports.loader import RunFiles, read_run
from splitbrain.harness.reports.rules import rule_of
from splitbrain.harness.run_dir import find_run, from_here
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import DAMAGED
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
    folder = find_run(Path(out), run)
    try:
        found = read_run(folder)
    except DAMAGED as error:
        raise UsageError(f"{folder / 'run.json'} is damaged: {error}") from error
    outcome, rule = outcome_of(found), rule_of(found.findings)
    if json:
        as_json(
            {
                "run": str(folder),
                "outcome": outcome,
                "reasons": found.run.get("reasons") or [],
                "rule": rule if outcome == "violation" else None,
                "causes": causes(found),
                "client_errors": found.client_errors,
                "operations": rows(found),
                "surroundings": surroundings(found),
                "next": next_commands(found),
            }
        )
        return
    screen = console()
    first, *more = sentences_of(found)
    screen.print(f"[{COLOURS[outcome]}]{outcome}[/]  {escape(first)}")
    for sentence in more:
        screen.print(f"    {escape(sentence)}")
    tell_causes(causes(found))
    if outcome == "violation" and rule:
        screen.print(f"the rule    {escape(rule.says)} ({escape(rule.source)})")
    print_client_errors(found.client_errors, outcome)
    if coverage := found.coverage:
        print_coverage(describe_map(coverage))
    _print_rows(rows(found))
    for fact in surroundings(found):
        screen.print(f"{escape(fact.name.lower()):<18}  {escape(fact.says)}")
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
        cells = (f"{row.start / 1000:.4f}", row.process, row.operation, row.result, row.node)
        shown.add_row(*(f"{mark[0]}{escape(cell)}{mark[1]}" for cell in cells))
    console().print(shown)
    if len(found) > MOST_ROWS:
        console().print(f"    and {len(found) - MOST_ROWS} earlier operations, in counterexample/explain.md")


def next_commands(run: RunFiles) -> list[tuple[str, str]]:
    """What one does next with such a run."""
    place = from_here(run.folder)
    found = [("step by step", shlex.join([PROGRAM, "visualise", place]))]
    if again := run.run.get("command"):
        found.append(("again", str(again)))
    if outcome_of(run) == "violation" and not run.imported:
        found += [(words, shlex.join([PROGRAM, words, place])) for words in ("replay", "shrink")]
    return found
