"""Writes all output files of a campaign: an HTML page, a Markdown summary, a Parquet table, and JUnit XML."""

from __future__ import annotations

import contextlib

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.campaign_outcome import (
    CampaignReport,
    derive_night_lives,
    list_new_symptoms,
    summarize_failure_groups,
)
from splitbrain.harness.campaigns.failure_groups import SUMMARY_FILE, CampaignSummary, GroupSummary
from splitbrain.harness.campaigns.history.night_counts import summarize_comparisons
from splitbrain.harness.campaigns.history.seed_table import SEED_TABLE_FILE, write_seed_table
from splitbrain.harness.campaigns.observations import collect_observations
from splitbrain.harness.campaigns.output.failure_pages import write_failure_pages
from splitbrain.harness.campaigns.output.html import render_campaign_page
from splitbrain.harness.campaigns.output.junit import render_junit
from splitbrain.harness.campaigns.output.markdown import render_markdown_summary
from splitbrain.harness.campaigns.output.nights_page import render_nights_page
from splitbrain.harness.campaigns.output.overview import NightOverview, build_night_overview
from splitbrain.harness.campaigns.progress_journal import read_journal
from splitbrain.harness.campaigns.samples import collect_samples
from splitbrain.harness.reports.run_index import find_nights_page, write_run_index_page
from splitbrain.harness.runner.classification import count_unjudged
from splitbrain.harness.util.files import write_atomically


def write_campaign_outputs(report: CampaignReport) -> None:
    """Writes summary.md, junit.xml, index.html and runs.parquet, and updates the pages beside the night's folder."""
    folder = report.folder
    groups = summarize_failure_groups(report)
    lives = derive_night_lives(report, groups).values()
    night = build_night_overview(report, lives)
    summary = _summarize_night(report, groups, night)
    write_atomically(folder / "summary.md", render_markdown_summary(report, night))
    write_failure_pages(folder.parent, report.metadata.campaign, lives)
    write_atomically(folder / "junit.xml", render_junit(report))
    write_atomically(folder / "index.html", render_campaign_page(report, summary, night))
    write_seed_table(folder / SEED_TABLE_FILE, report.metadata, report.results, read_journal(folder))
    if report.ended:
        _write_summary_json(report, summary)
        write_atomically(find_nights_page(folder.parent), render_nights_page(folder.parent))
    write_run_index_page(folder.parent)


def write_campaign_summary(report: CampaignReport) -> None:
    """Writes only findings.json."""
    groups = summarize_failure_groups(report)
    night = build_night_overview(report, derive_night_lives(report, groups).values())
    _write_summary_json(report, _summarize_night(report, groups, night))


def withdraw_campaign_outputs(report: CampaignReport) -> None:
    """Makes the files say that the campaign has not ended. They are removed first, which works on a full disk too."""
    folder, nights_page = report.folder, find_nights_page(report.folder.parent)
    for path in (*(folder / name for name in ("junit.xml", "summary.md", "index.html", SUMMARY_FILE)), nights_page):
        with contextlib.suppress(OSError):
            path.unlink()
    with contextlib.suppress(OSError):
        write_campaign_outputs(replace(report, ended=False))
        write_atomically(nights_page, render_nights_page(folder.parent))


def _summarize_night(report: CampaignReport, groups: list[GroupSummary], night: NightOverview) -> CampaignSummary:
    tallies = report.results.tallies
    return CampaignSummary(
        began=report.metadata.began,
        revision=report.metadata.revision,
        runs=report.results.run_count,
        groups=groups,
        folder=report.folder.name,
        runs_without_result=sum(count_unjudged(tally.classes) for tally in tallies),
        first_no_result_reason=next((reason for tally in tallies for reason in tally.no_result_reasons), ""),
        failed_comparisons=report.failed_comparisons,
        excused_crashes=report.excused_crashes,
        symptoms=report.results.symptom_signatures,
        new_symptoms=list_new_symptoms(report),
        not_run=report.not_run,
        outcome=report.outcome,
        is_only_slower=report.is_only_slower,
        headline="; ".join(filter(None, [night.lead.title, night.lead.since])),
        duration_seconds=round(report.duration_seconds, 1),
        combinations=report.combinations,
        comparisons=summarize_comparisons(report.metadata, report.compared),
        commit_ranges=list(report.commit_ranges),
        broken_builds=list(report.broken_builds),
    )


def _write_summary_json(report: CampaignReport, summary: CampaignSummary) -> None:
    stored = {**msgspec.to_builtins(summary), "observations": collect_observations(report.results)}
    stored["samples"] = collect_samples(report.results)
    content = msgspec.json.format(msgspec.json.encode(stored), indent=1).decode()
    write_atomically(report.folder / SUMMARY_FILE, f"{content}\n")
