"""Prints the results of runs for the terminal, and converts them to an exit status."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path

from rich.markup import escape
from rich.table import Column, Table

from splitbrain.harness.analysis.findings import (
    EXIT_STATUS,
    Finding,
    format_outcome_counts,
    sort_root_causes_first,
    worst_outcome,
)
from splitbrain.harness.analysis.role_faults import describe_roles_missed_by_faults
from splitbrain.harness.commands.seed_series import group_runs_by_violation_type
from splitbrain.harness.commands.terminal_output import (
    make_stdout_console,
    print_client_errors,
    print_lines_with_label,
    print_plain,
    print_verdict,
)
from splitbrain.harness.config.plan import ADAPTER_CHECK_SKIPPED_WARNING
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.explanation import explain_violation_causes
from splitbrain.harness.reports.coverage.summary import format_fault_coverage_lines
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import VISUALISER_FILE
from splitbrain.harness.reports.text.findings import describe_failure_signature, format_finding_for_terminal
from splitbrain.harness.reports.text.rules import find_violated_rule
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.run_result import RunResult, count_faults_in_conclusive_runs, summarize_caveats
from splitbrain.harness.sim.coverage.counters import Coverage, build_coverage_table_rows
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.text import PROPERTY_STATUS_LABELS, format_count, join_with_and

MAX_PRINTED_FINDINGS = 6


def exit_status_for_runs(records: Sequence[RunResult]) -> int:
    """Returns the exit status for the worst outcome among the runs.

    If the user pressed Ctrl-C, the status is "inconclusive" unless a run has found a violation.
    """
    outcome = worst_outcome(record.outcome for record in records)
    if outcome != Outcome.VIOLATION and any(record.is_interrupted for record in records):
        outcome = Outcome.INCONCLUSIVE
    return EXIT_STATUS[outcome]


def print_run_result(
    record: RunResult, *, with_properties: bool = False, with_coverage: bool = True, with_limits: bool = True
) -> None:
    """Prints a run's outcome, the reasons for it, its statistics, and the files and commands for investigating it."""
    print_findings(record.outcome, record.findings)
    if record.outcome == Outcome.VIOLATION:
        if record.run and Path(record.run, "run.json").is_file():
            print_lines_with_label("led to it", *explain_violation_causes(read_run(Path(record.run))))
        if rule := find_violated_rule(record.findings):
            print_lines_with_label("the rule", f"{rule.statement} ({rule.source})")
    if record.outcome != Outcome.PASS:
        print_lines_with_label("caveats", *record.caveats)
    elif with_limits:
        print_limits_of_passes([record])
    console = make_stdout_console()
    if record.adapter_check_skipped:
        console.print(f"[yellow]caution[/]     {ADAPTER_CHECK_SKIPPED_WARNING}")
    for warning in record.adapter_warnings:
        console.print(f"[yellow]caution[/]     the adapter may be wrong: {escape(warning)}")
    print_lines_with_label("operations", ", ".join(f"{count} {type_}" for type_, count in record.operations.items()))
    print_client_errors(record.client_errors, record.outcome)
    if record.coverage and with_coverage:
        print_lines_with_label("coverage", *format_fault_coverage_lines(record.coverage, record.crash_points))
    if with_properties:
        for consensus_property in record.promises:
            status = PROPERTY_STATUS_LABELS[consensus_property.holds]
            print_lines_with_label(status, f"{consensus_property.name}: {consensus_property.evidence}")
    _print_pages_and_commands(record)


def print_limits_of_passes(records: Sequence[RunResult]) -> None:
    """Prints what the passes did not test: their caveats, and which roles were never hit by which fault types.

    Prints nothing if no run has passed.
    """
    if not any(record.outcome == Outcome.PASS for record in records):
        return
    print_lines_with_label("caveats", *summarize_caveats(records))
    lines = describe_roles_missed_by_faults(count_faults_in_conclusive_runs(records))
    if lines and len(records) > 1:
        lines.append(f"(counted over all {len(records)} runs)")
    print_lines_with_label("never hit", *lines)


def print_findings(outcome: Outcome, findings: Sequence[Finding]) -> None:
    """Prints a run's outcome and its findings, with the most important finding as the headline.

    The details of each finding are indented below it, one per line.
    """
    (headline, *facts), *other_findings = map(format_finding_for_terminal, sort_root_causes_first(findings))
    details = [f"    {fact}" for fact in facts]
    for other_headline, *other_facts in other_findings[: MAX_PRINTED_FINDINGS - 1]:
        details += [other_headline, *(f"    {fact}" for fact in other_facts)]
    if len(findings) > MAX_PRINTED_FINDINGS:
        details.append(f"and {format_count(len(findings) - MAX_PRINTED_FINDINGS, 'more reason')}, in run.json")
    print_verdict(outcome, headline, details)


def _print_pages_and_commands(record: RunResult) -> None:
    page = Path(record.run, "report.html")
    if page.is_file():
        print_lines_with_label("report", str(page))
    else:
        print_lines_with_label("report", f"not written; try {shlex.join([PROGRAM, 'report', record.run])}")
    if (visualiser := page.with_name(VISUALISER_FILE)).is_file():
        print_lines_with_label("visualiser", str(visualiser))
    print_lines_with_label("again", record.command)
    # Suggest `splitbrain replay` for reproducing a violation that was found in the simulator or with random faults
    # (`--faults chaos`). A replay injects exactly the same faults again. Repeating the original command may not: on
    # real nodes, `--faults chaos` prefers faults that earlier runs have not tried.
    if (record.cluster == "sim" or record.coverage) and record.outcome == Outcome.VIOLATION and record.run:
        print_lines_with_label("replay", shlex.join([PROGRAM, "replay", relative_to_cwd(Path(record.run))]))


def print_results_of_runs(records: Sequence[RunResult]) -> None:
    """Prints the results of several consecutive runs, and then their overall outcome.

    Passing runs are omitted, except for the last run, whose output says which faults have been tried so far. A run that
    only repeats the violations of earlier runs is shortened to two lines.
    """
    numbers_by_signature = group_runs_by_violation_type(records)
    first_examples = {numbers[0] for numbers in numbers_by_signature.values()}
    repeats = {number for numbers in numbers_by_signature.values() for number in numbers} - first_examples
    for number, record in enumerate(records, 1):
        is_last = number == len(records)
        if record.outcome == Outcome.PASS and not is_last:
            continue
        print_plain(f"run {number}, seed {record.seed}")
        if number in repeats and not is_last:
            print_verdict(Outcome.VIOLATION, f"as in an earlier run; results in {record.run}")
        else:
            print_run_result(record, with_coverage=is_last, with_limits=False)
        print_plain()
    outcomes = [record.outcome for record in records]
    details = []
    for signature, numbers in numbers_by_signature.items():
        noun = "run" if len(numbers) == 1 else "runs"
        details.append(
            f"{noun} {join_with_and([str(number) for number in numbers])}: {describe_failure_signature(signature)}"
        )
        details.append(f"    {relative_to_cwd(Path(records[numbers[0] - 1].run))}")
    print_verdict(
        worst_outcome(outcomes), f"{format_count(len(records), 'run')}: {format_outcome_counts(outcomes)}", details
    )
    print_limits_of_passes(records)


def print_simulator_coverage(coverage: Coverage, *, list_probes: bool) -> None:
    """Prints how many of the Raft corner cases that the simulator tracks were reached in these runs.

    With `list_probes`, also prints a table that shows how often each case occurred.
    """
    rows = build_coverage_table_rows(coverage)
    hit_rows = [row for row in rows if row.hits]
    summary = f"{len(hit_rows)} of {len(rows)} situations of the protocol were reached"
    if not list_probes:
        print_lines_with_label("coverage", f"{summary}; --situations lists them")
        return
    print_lines_with_label("coverage", summary)
    columns = Column("situation"), Column("runs", justify="right"), Column("times", justify="right"), Column("")
    table = Table(*columns, box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for row in hit_rows:
        table.add_row(row.name, str(row.runs), str(row.hits), f"[dim]{escape(row.description)}[/]")
    for row in rows:
        if not row.hits:
            table.add_row(
                f"[yellow]{row.name}[/]", "", "[yellow]never reached[/]", f"[dim]{escape(row.description)}[/]"
            )
    make_stdout_console().print(table)
    states = format_count(len(coverage.states), "abstract state")
    print_plain(f"{states}, {format_count(len(coverage.transitions), 'transition')} between them")
