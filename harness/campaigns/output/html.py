"""Renders a campaign's HTML report: new failures, known failures, failures that no longer occur, and coverage."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from functools import partial
from itertools import islice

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
from splitbrain.harness.campaigns.output.markdown import (
    describe_how_much_was_tested,
    find_report_links_of_example_run,
    format_campaign_headline,
    format_configuration_table_rows,
    summarize_caveats_by_store,
)
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.reports.text.outcome import OUTCOME_LABELS
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.stats import Estimate, wilson_interval

MAX_LISTED_CAMPAIGNS = 14
STATUS_LABELS = {
    GroupStatus.NEW: "New",
    GroupStatus.BACK: "Back: it was marked as fixed",
    GroupStatus.RISEN: "Known, but more frequent",
    GroupStatus.KNOWN: "Known",
}


def render_campaign_page(report: CampaignReport, groups: Sequence[GroupSummary]) -> str:
    coverage = sum_fault_coverage_by_store(report.results)
    earlier = list(islice(read_earlier_nights(report.folder, report.metadata.campaign), MAX_LISTED_CAMPAIGNS))
    return render_html_page(
        "campaign.html",
        report.outcome,
        styles=["coverage.css"] if coverage else [],
        scripts=["copy.js"],
        title=f"{report.metadata.campaign}: {report.outcome}",
        outcome_title=OUTCOME_LABELS[report.outcome] if report.ended else "Not finished",
        headline=format_campaign_headline(report, groups),
        campaign=report,
        new_groups=[group for group in groups if group.status != GroupStatus.KNOWN],
        known_groups=[group for group in groups if group.status == GroupStatus.KNOWN],
        disappeared=find_disappeared_failures(report, groups),
        cells=list(zip(format_configuration_table_rows(report), report.results.tallies, strict=True)),
        outcomes=list(Outcome),
        scope_notes=describe_how_much_was_tested(report),
        caveats=summarize_caveats_by_store(report),
        earlier_campaigns=earlier,
        list_nightly_rates=partial(_list_nightly_rates, report, earlier),
        status_labels=STATUS_LABELS,
        rules=RULE_DESCRIPTIONS,
        format_rate=format_failure_rate,
        coverage=coverage,
        role_tables=tabulate_node_fault_coverage_by_store(report.results),
        find_report_links_of_example_run=partial(find_report_links_of_example_run, report),
        program=PROGRAM,
        shell_path=lambda path: shlex.quote(relative_to_cwd(path)),
    )


def _list_nightly_rates(
    report: CampaignReport, earlier: Sequence[CampaignSummary], group: GroupSummary
) -> list[tuple[str, Estimate]]:
    """Returns each night's date and rate, the oldest first."""
    rates = []
    for night in reversed(earlier):
        own = (other.rate for other in night.groups if set(other.all_signatures) & set(group.all_signatures))
        if night.runs:
            rates.append((night.began[:10], next(own, wilson_interval(0, night.runs))))
    return [*rates, (report.metadata.began[:10], group.rate)]
