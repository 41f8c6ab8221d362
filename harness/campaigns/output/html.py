"""Renders a campaign's page: what has changed, the failures, their rates by build, and the coverage."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from functools import partial

from splitbrain.harness.campaigns.bisection.record import read_bisections
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, find_disappeared_failures
from splitbrain.harness.campaigns.failure_groups import (
    CampaignSummary,
    GroupSummary,
    format_failure_rate,
)
from splitbrain.harness.campaigns.fault_coverage import (
    sum_fault_coverage_by_store,
    tabulate_node_fault_coverage_by_store,
)
from splitbrain.harness.campaigns.history.nights import read_earlier_nights
from splitbrain.harness.campaigns.history.records import name_combinations
from splitbrain.harness.campaigns.history.trends import Trend, trace_failure_rate, trace_speed
from splitbrain.harness.campaigns.output.markdown import (
    describe_how_much_was_tested,
    find_report_links_of_example_run,
    format_configuration_table_rows,
    list_unseen_situations,
    list_untested,
    summarize_caveats_by_store,
)
from splitbrain.harness.campaigns.output.overview import STATUS_LABELS, NightOverview, find_bisection, suggest_steps
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.program_name import PROGRAM

MAX_LISTED_NIGHTS = 14


def render_campaign_page(report: CampaignReport, summary: CampaignSummary, night: NightOverview) -> str:
    coverage = sum_fault_coverage_by_store(report.results)
    earlier = list(read_earlier_nights(report.folder, report.metadata.campaign))
    nights, bisections = [summary, *earlier], read_bisections(report.folder)
    compared = zip(night.comparisons, summary.comparisons, strict=True)
    return render_html_page(
        "campaign.html",
        report.outcome,
        styles=["overview.css", "campaign.css", *(["coverage.css"] if coverage else [])],
        scripts=["copy.js"],
        title=f"{night.label}: {report.metadata.campaign}",
        campaign=report,
        night=night,
        known_groups=[group for group in summary.groups if group.status == GroupStatus.KNOWN],
        disappeared=find_disappeared_failures(report, summary.groups),
        cells=list(
            zip(
                format_configuration_table_rows(report),
                _label_builds_of_cells(report, summary),
                report.results.tallies,
                strict=True,
            )
        ),
        outcomes=list(Outcome),
        scope_notes=describe_how_much_was_tested(report),
        untested=list_untested(report),
        unseen_situations=list_unseen_situations(report),
        caveats=summarize_caveats_by_store(report),
        has_passes=any(tally.outcomes[Outcome.PASS] for tally in report.results.tallies),
        earlier_nights=earlier[:MAX_LISTED_NIGHTS],
        trace_group=partial(_trace_group, nights),
        trend_of_night=_trace_largest_combination(nights),
        speed_trends={each.entry.page: trace_speed(record, nights) for each, record in compared},
        find_bisection=lambda group: find_bisection(group, bisections),
        suggest_steps=lambda group: suggest_steps(report.folder, group, find_bisection(group, bisections)),
        status_labels=STATUS_LABELS,
        rules=RULE_DESCRIPTIONS,
        format_rate=format_failure_rate,
        coverage=coverage,
        role_tables=tabulate_node_fault_coverage_by_store(report.results),
        find_report_links_of_example_run=partial(find_report_links_of_example_run, report),
        program=PROGRAM,
        shell_path=lambda path: shlex.quote(relative_to_cwd(path)),
    )


def _trace_group(nights: Sequence[CampaignSummary], group: GroupSummary) -> list[Trend]:
    """Returns a chart for each of its combinations that has more than one build, the one with the most builds first."""
    trends = (
        trace_failure_rate(combination, nights, lambda runs: runs.count_failed(group.all_signatures))
        for combination in group.combinations
    )
    return sorted((trend for trend in trends if len(trend.bars) > 1), key=lambda trend: -len(trend.bars))


def _trace_largest_combination(nights: Sequence[CampaignSummary]) -> Trend | None:
    largest = max(nights[0].combinations, key=lambda runs: runs.judged, default=None)
    trend = largest and trace_failure_rate(largest.combination, nights, lambda runs: runs.failed)
    return trend if trend and len(trend.bars) > 1 else None


def _label_builds_of_cells(report: CampaignReport, summary: CampaignSummary) -> list[str]:
    return [
        ", ".join(runs.identity.label for runs in summary.combinations if runs.combination == name and runs.identity)
        for name in name_combinations(report.metadata.cells)
    ]
