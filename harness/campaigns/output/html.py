"""Renders a campaign's page: the headline, the best example, a row for each failure, the runs and the coverage."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.failure_groups import CampaignSummary
from splitbrain.harness.campaigns.fault_coverage import (
    sum_fault_coverage_by_store,
    sum_property_coverage_by_store,
    tabulate_node_fault_coverage_by_store,
)
from splitbrain.harness.campaigns.history.nights import read_earlier_nights
from splitbrain.harness.campaigns.history.records import name_combinations
from splitbrain.harness.campaigns.history.trends import Trend, trace_failure_rate, trace_life, trace_speed
from splitbrain.harness.campaigns.output.examples import find_report_links
from splitbrain.harness.campaigns.output.failure_pages import name_failure_page
from splitbrain.harness.campaigns.output.markdown import (
    describe_how_much_was_tested,
    describe_pauses,
    format_configuration_table_rows,
    list_unseen_situations,
    list_untested,
    summarize_caveats_by_store,
)
from splitbrain.harness.campaigns.output.overview import NightOverview
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.run_index import find_index_page, find_nights_page
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.reports.text.outcome import OUTCOME_LABELS


def render_campaign_page(report: CampaignReport, summary: CampaignSummary, night: NightOverview) -> str:
    coverage = sum_fault_coverage_by_store(report.results)
    nights = [summary, *read_earlier_nights(report.folder, report.metadata.campaign)]
    tallies = report.results.tallies
    compared = zip(night.comparisons, summary.comparisons, strict=True)
    return render_html_page(
        "campaign.html",
        report.outcome,
        styles=["overview.css", "campaign.css", *(["coverage.css"] if coverage else [])],
        scripts=["copy.js"],
        title=f"{night.label}: {report.metadata.campaign}",
        campaign=report,
        index_page=find_index_page(report.folder.parent).name,
        nights_page=find_nights_page(report.folder.parent).name,
        night=night,
        lead=night.lead,
        cells=list(
            zip(
                format_configuration_table_rows(report),
                _label_builds_of_cells(report, summary),
                tallies,
                strict=True,
            )
        ),
        outcomes={each: OUTCOME_LABELS[each] for each in Outcome if any(tally.outcomes[each] for tally in tallies)},
        scope_notes=describe_how_much_was_tested(report),
        untested=list_untested(report),
        unseen_situations=list_unseen_situations(report),
        pauses=describe_pauses(report),
        caveats=summarize_caveats_by_store(report),
        has_passes=any(tally.outcomes[Outcome.PASS] for tally in tallies),
        trend_of_night=_choose_trend(night, nights),
        speed_trends={each.entry.page: trace_speed(record, nights) for each, record in compared},
        name_failure_page=partial(name_failure_page, report.metadata.campaign),
        coverage=coverage,
        properties=sum_property_coverage_by_store(report.results),
        role_tables=tabulate_node_fault_coverage_by_store(report.results),
        find_report_links=lambda group: find_report_links(report.folder.parent, group, report.folder),
    )


def _choose_trend(night: NightOverview, nights: Sequence[CampaignSummary]) -> Trend | None:
    """Beside a headline about one failure, the counts of all failures would seem to contradict it."""
    if night.lead.failure:
        return next(iter(trace_life(night.lead.failure.life)), None)
    own = (runs for runs in nights[0].combinations if not runs.recheck)
    largest = max(own, key=lambda runs: runs.judged, default=None)
    trend = largest and trace_failure_rate(largest.combination, nights)
    return trend if trend and len(trend.bars) > 1 else None


def _label_builds_of_cells(report: CampaignReport, summary: CampaignSummary) -> list[str]:
    return [
        ", ".join(runs.identity.label for runs in summary.combinations if runs.combination == name and runs.identity)
        for name in name_combinations(report.metadata.cells)
    ]
