"""Renders a campaign as a Markdown summary for a CI job, and as annotations for GitHub Actions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from markupsafe import Markup

from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.fault_coverage import (
    sum_fault_coverage_by_store,
    sum_property_coverage_by_store,
    tabulate_node_fault_coverage_by_store,
)
from splitbrain.harness.campaigns.history.states import FailureState
from splitbrain.harness.campaigns.matrix import has_chosen_workloads
from splitbrain.harness.campaigns.output.examples import find_report_links
from splitbrain.harness.campaigns.output.failure_pages import name_failure_page
from splitbrain.harness.campaigns.output.overview import NightOverview
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.config.rerun_command import format_non_default_settings_as_suffix
from splitbrain.harness.diagnosis.failure import name_failure
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.coverage.properties import MAX_PRINTED_NAMES
from splitbrain.harness.reports.coverage.summary import summarize_faults_tried_so_far
from splitbrain.harness.reports.overview.picture_text import format_picture
from splitbrain.harness.reports.templates import render_markdown_document
from splitbrain.harness.reports.text.outcome import describe_longest_pause
from splitbrain.harness.runner.run_result import RunResult, describe_untried_faults, summarize_caveats
from splitbrain.harness.sim.coverage.counters import COVERAGE_PROBES
from splitbrain.harness.util.text import escape_for_terminal, format_count, join_with_and

MAX_REASONS_PER_CELL = 10
PICTURE_WIDTH = 110
SECONDS_PER_HOUR = 3600.0


@dataclass
class _Totals:
    outcomes: Counter[Outcome] = field(default_factory=Counter)
    ok_operations: int = 0
    wall_seconds: float = 0.0


def render_markdown_summary(report: CampaignReport, night: NightOverview) -> str:
    tallies = report.results.tallies
    counts = {outcome: sum(tally.outcomes[outcome] for tally in tallies) for outcome in Outcome}
    coverage_maps = sum_fault_coverage_by_store(report.results)
    return render_markdown_document(
        "summary.markdown",
        campaign=report,
        night=night,
        verdict="slower" if report.is_only_slower else report.outcome,
        picture=_format_picture_of_example(night),
        untested=list_untested(report),
        unseen_situations=list_unseen_situations(report),
        lead=night.lead,
        outcome_counts=", ".join(f"{count:,} {outcome}" for outcome, count in counts.items() if count) or "none",
        run_seconds=sum(tally.wall_seconds for tally in tallies),
        scope_notes=describe_how_much_was_tested(report),
        caveats=summarize_caveats_by_store(report),
        coverage={store: summarize_faults_tried_so_far(coverage) for store, coverage in coverage_maps.items()},
        properties=sum_property_coverage_by_store(report.results),
        max_properties=MAX_PRINTED_NAMES,
        role_tables=tabulate_node_fault_coverage_by_store(report.results),
        name_failure_page=partial(name_failure_page, report.metadata.campaign),
        find_report=lambda group: find_report_links(report.folder.parent, group, report.folder).get("Report"),
        outcomes=list(Outcome),
        cells=_merge_tallies_with_equal_columns(report),
        no_result_reasons=[
            (cell.plan, reason, count)
            for cell, tally in zip(report.metadata.cells, tallies, strict=True)
            for reason, count in tally.no_result_reasons.most_common(MAX_REASONS_PER_CELL)
        ],
    )


def _format_picture_of_example(night: NightOverview) -> Markup:
    """Returns an indented block, which no text in it can end, unlike a fence."""
    picture = night.lead.example and night.lead.example.picture
    lines = format_picture(picture, PICTURE_WIDTH) if picture else []
    return Markup("\n".join(f"    {escape_for_terminal(line)}" for line in lines))  # noqa: S704 - It is a code block.


def describe_how_much_was_tested(report: CampaignReport) -> list[str]:
    """Returns report lines on what the campaign did and did not test, so that users know how much a pass proves."""
    results = report.results
    lines = [f"Not run: {stop}." for stop in report.early_stops]
    if not report.ended:
        lines.append("The campaign has not ended. If it was stopped, the same command continues it.")
    elif report.metadata.is_abandoned:
        lines.append("The night was interrupted, and a later one has closed it.")
    elif report.untried_seeds:
        seeds = f"{format_count(report.untried_seeds, 'seed')} of the file"
        lines.append(f"In all, {seeds} did not run." if report.early_stops else f"Not run: {seeds}.")
    lines += report.metadata.repairs
    if report.missing_clusters:
        lines.append(f"No worker could run these clusters: {join_with_and(report.missing_clusters)}.")
    if tolerated := sum(report.tolerated_runs.values()):
        lines.append(f"Not tested enough: {format_count(tolerated, 'run')}, which the night allows.")
    if retries := sum(tally.retries for tally in results.tallies):
        lines.append(f"Repeated after infrastructure errors: {format_count(retries, 'run')}.")
    if simulated_seconds := sum(tally.simulated_seconds for tally in results.tallies):
        hours = simulated_seconds / SECONDS_PER_HOUR
        lines.append(f"{format_count(results.run_count, 'seed')}, {hours:,.1f} simulated hours.")
    if results.probe_counts:
        seen = len(COVERAGE_PROBES) - len(list_unseen_situations(report))
        lines.append(f"{seen} of {len(COVERAGE_PROBES)} situations of the simulator were seen.")
    return lines


def list_unseen_situations(report: CampaignReport) -> dict[str, str]:
    """Returns the description of each, by the simulator's name for it."""
    counts = report.results.probe_counts
    return {probe: description for probe, description in COVERAGE_PROBES.items() if counts and not counts[probe]}


def list_untested(report: CampaignReport) -> list[str]:
    """Returns what a reader of a night without a new failure has to know was left out."""
    stores = _group_records_by_store(report)
    untried = [(store, line) for store, records in stores.items() for line in describe_untried_faults(records)]
    return [
        *(f"{line} (in {store})" if len(stores) > 1 else line for store, line in untried),
        *(f"not run: {line}" for line in report.not_run),
    ]


def _group_records_by_store(report: CampaignReport) -> dict[str, list[RunResult]]:
    records_by_store: dict[str, list[RunResult]] = {}
    for cell, records in zip(report.metadata.cells, report.results.records_by_cell, strict=True):
        records_by_store.setdefault(cell.plan.builds_name, []).extend(records)
    return records_by_store


def summarize_caveats_by_store(report: CampaignReport) -> dict[str, list[str]]:
    return {
        store: caveats
        for store, records in _group_records_by_store(report).items()
        if (caveats := [*describe_untried_faults(records), *summarize_caveats(records)])
    }


def describe_pauses(report: CampaignReport) -> list[str]:
    """Returns the longest pause in the passes of each store. A single store is not named."""
    stores = _group_records_by_store(report)
    return [
        f"{store}: {line}" if len(stores) > 1 else line
        for store, records in stores.items()
        for line in describe_longest_pause(
            (each.longest_pause_seconds for each in records if each.outcome == Outcome.PASS),
            omits_runs=any(each.outcome != Outcome.PASS for each in records),
        )
    ]


def _merge_tallies_with_equal_columns(report: CampaignReport) -> dict[tuple[str, ...], _Totals]:
    """Returns the rows of the table of configurations. Configurations that would look identical share one row."""
    merged: dict[tuple[str, ...], _Totals] = {}
    for columns, tally in zip(format_configuration_table_rows(report), report.results.tallies, strict=True):
        total = merged.setdefault(columns, _Totals())
        total.outcomes.update(tally.outcomes)
        total.ok_operations += tally.ok_operations
        total.wall_seconds += tally.wall_seconds
    return merged


def format_configuration_table_rows(report: CampaignReport) -> Iterator[tuple[str, ...]]:
    """Yields the build, cluster, workloads and faults of each campaign configuration, for a table.

    The workloads are those that actually ran, because the store's adapter or `--faults chaos` may have chosen them.
    """
    for cell, records in zip(report.metadata.cells, report.results.records_by_cell, strict=True):
        plan = cell.plan
        cluster = plan.cluster + format_non_default_settings_as_suffix(plan)
        if cell.regression:
            cluster += ", recheck" if cell.recheck else ", regression"
        workloads = dict.fromkeys(name for record in records for name in record.workload)
        planned = plan.workloads if has_chosen_workloads(plan) else ()
        yield plan.builds_name, cluster, ", ".join(workloads or planned), ", ".join(plan.faults) or "none"


def format_github_annotations(report: CampaignReport, failures: Sequence[FailureState]) -> list[str]:
    """Returns a GitHub Actions workflow command for each failed comparison, broken build and failure of the night."""
    annotations = [f"::error title=comparison::{_escape_github_message(line)}" for line in report.failed_comparisons]
    for build in report.broken_builds:
        message = _escape_github_message(f"{build.error}\n{build.describe_start()}")
        annotations.append(f"::error title={_escape_github_property(build.title)}::{message}")
    for failure in (each for each in failures if each.life.is_seen_tonight(each.period)):
        group, level = failure.group, "error" if failure.state.fails_night else "notice"
        status = group.status if failure.state.fails_night else GroupStatus.KNOWN
        title = _escape_github_property(
            name_failure(f"{status} failure {group.id}", is_unexplained=group.is_unexplained)
        )
        lines = [
            group.reason,
            *failure.describe_origin(),
            *group.remarks,
            group.command,
            str(report.folder / "summary.md"),
        ]
        message = _escape_github_message("\n".join(lines))
        annotations.append(f"::{level} title={title}::{message}")
    return annotations


def _escape_github_message(text: str) -> str:
    """Escapes a message for a GitHub Actions workflow command. The message may contain untrusted node output."""
    return escape_for_terminal(text).replace("%", "%25").replace("\n", "%0A")


def _escape_github_property(text: str) -> str:
    """Escapes a property value, such as a title, for a GitHub Actions workflow command."""
    return _escape_github_message(text).replace(":", "%3A").replace(",", "%2C")
