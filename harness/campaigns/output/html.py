"""Renders a campaign's HTML report: new failures, known failures, failures that no longer occur, and coverage."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from functools import partial
from itertools import islice

from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, find_disappeared_failures
from splitbrain.harness.campaigns.failure_groups import (
    GroupSummary,
    format_failure_rate,
    read_earlier_campaign_summaries,
)
from splitbrain.harness.campaigns.fault_coverage import (
    sum_fault_coverage_by_store,
    tabulate_node_fault_coverage_by_store,
)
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

MAX_LISTED_CAMPAIGNS = 14
STATUS_LABELS = {GroupStatus.NEW: "New", GroupStatus.BACK: "Back: it was marked as fixed", GroupStatus.KNOWN: "Known"}


def render_campaign_page(report: CampaignReport, groups: Sequence[GroupSummary]) -> str:
    coverage = sum_fault_coverage_by_store(report.results)
    earlier_campaigns = read_earlier_campaign_summaries(report.folder, report.metadata.campaign)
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
        earlier_campaigns=list(islice(earlier_campaigns, MAX_LISTED_CAMPAIGNS)),
        status_labels=STATUS_LABELS,
        rules=RULE_DESCRIPTIONS,
        format_rate=format_failure_rate,
        coverage=coverage,
        role_tables=tabulate_node_fault_coverage_by_store(report.results),
        find_report_links_of_example_run=partial(find_report_links_of_example_run, report),
        program=PROGRAM,
        shell_path=lambda path: shlex.quote(relative_to_cwd(path)),
    )
