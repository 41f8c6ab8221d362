"""Prints the results of runs for the terminal, and converts them to an exit status."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from rich.markup import escape

from splitbrain.harness.analysis.role_faults import describe_roles_missed_by_faults
from splitbrain.harness.commands.overview_output import print_next_steps, print_overview
from splitbrain.harness.commands.terminal_output import (
    make_stdout_console,
    print_client_errors,
    print_lines_with_label,
    print_verdict,
)
from splitbrain.harness.config.spec import ADAPTER_CHECK_SKIPPED_WARNING
from splitbrain.harness.diagnosis.excused_crashes import summarize_excused_crashes
from splitbrain.harness.diagnosis.findings import (
    EXIT_STATUS,
    Finding,
    sort_root_causes_first,
)
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.coverage.properties import format_property_lines, summarize_properties
from splitbrain.harness.reports.coverage.summary import format_fault_coverage_lines
from splitbrain.harness.reports.overview.summary import build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.text.findings import format_finding_for_terminal
from splitbrain.harness.reports.text.outcome import describe_longest_pause
from splitbrain.harness.runner.classification import decide_unmarked_outcome
from splitbrain.harness.runner.run_result import RunResult, count_faults_in_conclusive_runs, summarize_caveats
from splitbrain.harness.util.text import PROPERTY_STATUS_LABELS, format_count

MAX_PRINTED_FINDINGS = 6


def exit_status_for_runs(records: Sequence[RunResult]) -> int:
    return EXIT_STATUS[decide_unmarked_outcome(records)]


def print_run_result(
    record: RunResult, *, with_properties: bool = False, with_coverage: bool = True, with_limits: bool = True
) -> None:
    """Prints a run's outcome, the reasons for it, and the files and commands for investigating it."""
    overview = None
    if record.outcome == Outcome.VIOLATION and record.run and Path(record.run, "run.json").is_file():
        overview = build_overview(read_run(Path(record.run)))
    if overview:
        print_overview(overview)
        print_lines_with_label("expected", *summarize_excused_crashes(record.excused_crashes))
    else:
        print_findings(record.outcome, record.findings)
        _print_statistics(record, with_coverage=with_coverage, with_limits=with_limits)
    if with_properties:
        for consensus_property in record.promises:
            status = PROPERTY_STATUS_LABELS[consensus_property.holds]
            print_lines_with_label(status, f"{consensus_property.name}: {consensus_property.evidence}")
    print_next_steps(Path(record.run), overview.commands if overview else {"again": record.command})


def _print_statistics(record: RunResult, *, with_coverage: bool, with_limits: bool) -> None:
    if record.outcome != Outcome.PASS:
        print_lines_with_label("expected", *summarize_excused_crashes(record.excused_crashes))
        print_lines_with_label("caveats", *record.caveats)
    elif with_limits:
        print_limits_of_passes([record])
    console = make_stdout_console()
    if record.adapter_check_skipped:
        console.print(f"[yellow]caution[/]     {ADAPTER_CHECK_SKIPPED_WARNING}")
    for warning in record.adapter_warnings:
        console.print(f"[yellow]caution[/]     adapter check: {escape(warning)}")
    print_lines_with_label("operations", ", ".join(f"{count} {type_}" for type_, count in record.operations.items()))
    print_client_errors(record.client_errors, record.outcome)
    if with_coverage:
        faults = format_fault_coverage_lines(record.coverage, record.crash_points) if record.coverage else []
        properties = format_property_lines(summarize_properties([record.properties_so_far]))
        print_lines_with_label("coverage", *faults, *properties)


def print_limits_of_passes(records: Sequence[RunResult]) -> None:
    """Prints what the passes did not test: their caveats, and which roles were never hit by which fault types.

    Prints nothing if no run has passed.
    """
    pauses_seconds = [record.longest_pause_seconds for record in records if record.outcome == Outcome.PASS]
    if not pauses_seconds:
        return
    omits_runs = len(pauses_seconds) < len(records)
    print_lines_with_label("service", *describe_longest_pause(pauses_seconds, omits_runs=omits_runs))
    crashes = [crash for record in records for crash in record.excused_crashes]
    print_lines_with_label("expected", *summarize_excused_crashes(crashes))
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
