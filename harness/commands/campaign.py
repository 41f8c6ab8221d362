"""Implements `splitbrain campaign`, which runs a matrix of tests from a TOML file."""

from __future__ import annotations

import os
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import typer

from splitbrain.harness.analysis.review.majority_outages import OUTAGE_PREFIX
from splitbrain.harness.campaigns.bisection.record import Bisection, read_bisections
from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.campaign_outcome import (
    CampaignReport,
    derive_night_lives,
    list_new_symptoms,
    summarize_failure_groups,
)
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.executors.dask import DaskPool
from splitbrain.harness.campaigns.executors.local_process_pool import WorkerPool
from splitbrain.harness.campaigns.failure_groups import GroupSummary
from splitbrain.harness.campaigns.fault_coverage import (
    sum_fault_coverage_by_store,
    sum_property_coverage_by_store,
    tabulate_node_fault_coverage_by_store,
)
from splitbrain.harness.campaigns.history.states import FailureState, State, list_failures
from splitbrain.harness.campaigns.output.failure_pages import name_failure_page
from splitbrain.harness.campaigns.output.markdown import (
    describe_pauses,
    format_github_annotations,
    summarize_caveats_by_store,
)
from splitbrain.harness.campaigns.output.overview import list_side_findings
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.campaigns.store_filter import restrict_campaign_to_systems
from splitbrain.harness.campaigns.uploads import check_destination_writable, upload_campaign
from splitbrain.harness.commands.declarations.campaign import CampaignArgs
from splitbrain.harness.commands.night_output import print_absent_failures, print_broken_builds
from splitbrain.harness.commands.terminal_output import (
    print_json,
    print_lines_with_label,
    print_verdict,
)
from splitbrain.harness.diagnosis.findings import EXIT_STATUS, worst_outcome
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.coverage.properties import format_property_lines
from splitbrain.harness.reports.coverage.summary import describe_avoidance, format_fault_coverage_headline
from splitbrain.harness.reports.run_index import find_index_page
from splitbrain.harness.run_dir import ResultsWriteError, relative_to_cwd
from splitbrain.harness.util.durations import parse_duration_seconds
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count

MAX_REASONS = 5


def run_test_campaign(args: CampaignArgs) -> None:
    if args.jobs and args.workers:
        raise UsageError("--jobs is for runs on this machine, so it cannot be combined with --workers")
    campaign = read_campaign(args.file)
    if args.system is not None:
        campaign = restrict_campaign_to_systems(campaign, [name.strip() for name in args.system.split(",")])
    timeout_seconds = parse_duration_seconds(campaign.timeout, "timeout")
    progress = make_progress_reporter()
    results_folder = Path(args.out).absolute()
    if args.store:
        check_destination_writable(args.store, progress.print_message)
    with ExitStack() as cleanup:
        pool: WorkerPool | None = None
        if args.workers:
            pool = DaskPool(args.workers, results_folder, progress.print_message, timeout_seconds)
            cleanup.callback(pool.close)
        # Experiments run on this machine, which is not meant to run the stores if there are workers.
        with_experiments = not (args.skip_experiments or args.workers)
        report = run_campaign(
            campaign,
            args.file,
            results_folder,
            progress,
            fresh=args.fresh,
            pool=pool,
            with_experiments=with_experiments,
            max_jobs=args.jobs or 0,
            has_workers=bool(args.workers),
        )
    groups = summarize_failure_groups(report)
    failures = [each for each in list_failures(derive_night_lives(report, groups).values()) if each.is_news]
    outcome = report.outcome
    # An interrupted campaign is inconclusive, unless it has already found a new violation.
    if not report.ended and outcome != Outcome.VIOLATION:
        outcome = Outcome.INCONCLUSIVE
    uploaded_to = ""
    if args.store:
        try:
            pages = [results_folder / name_failure_page(campaign.name, each.life.id) for each in failures]
            uploaded_to = upload_campaign(report.folder, args.store, progress.print_message, pages)
        except ResultsWriteError as error:
            # The error is not raised, because a failed upload must not hide the campaign's findings.
            progress.print_message(str(error))
            outcome = worst_outcome([outcome, Outcome.INFRASTRUCTURE])
    if args.github:
        _write_github_output(report, failures)
    if args.json:
        _print_campaign_json(report, groups, failures, outcome, uploaded_to)
    else:
        _print_campaign_summary(report, groups, failures, outcome)
    for build in report.broken_builds:
        if not build.compiles and outcome != Outcome.VIOLATION:
            raise UsageError(build.error)
    raise typer.Exit(EXIT_STATUS[outcome])


def _print_campaign_json(
    report: CampaignReport, groups: list[GroupSummary], failures: list[FailureState], outcome: Outcome, uploaded_to: str
) -> None:
    print_json(
        {
            "outcome": outcome,
            "campaign": str(report.folder),
            "ended": report.ended,
            "asked": report.metadata.planned_jobs or len(report.results.records),
            "groups": groups,
            "gone": [each.life.id for each in failures if each.state is State.GONE],
            "broken_builds": report.broken_builds,
            "new_symptoms": list_new_symptoms(report),
            "seeds": report.results.run_count,
            "tolerated": sum(report.tolerated_runs.values()),
            "not_run": report.not_run,
            "runs": report.results.records,
            "compared": report.compared,
            "bisections": read_bisections(report.folder),
            "store": uploaded_to,
        }
    )


def _print_campaign_summary(
    report: CampaignReport, groups: list[GroupSummary], failures: list[FailureState], outcome: Outcome
) -> None:
    failed = f", {count:,} with a violation" if (count := report.results.violation_count) else ""
    print_verdict("failed" if report.is_only_slower else outcome, f"{report.results.progress_text} done{failed}")
    for group in groups:
        print_lines_with_label(group.status, f"{group.id}  {group.title}  ({format_count(group.runs, 'run')})")
        print_lines_with_label("", *group.remarks)
        if group.cause:
            print_lines_with_label("", *f"conditions: {group.cause}".splitlines())
    print_absent_failures(failures)
    print_broken_builds(report.broken_builds)
    print_lines_with_label("not tested", *_list_runs_without_verdict(report))
    print_lines_with_label(
        "also", *(f"new, but probably part of another failure: {each.title}" for each in list_new_symptoms(report))
    )
    print_lines_with_label("expected", *(group.title for group in report.excused_crashes))
    for comparison in report.comparisons:
        print_lines_with_label("compared", comparison.summary_line)
    for bisection in read_bisections(report.folder):
        print_lines_with_label("bisected", *_describe_bisection(bisection, groups))
    print_lines_with_label("not run", *report.not_run)
    coverage_maps = sum_fault_coverage_by_store(report.results)
    properties = sum_property_coverage_by_store(report.results)
    print_lines_with_label(
        "coverage",
        *(f"{store}: {format_fault_coverage_headline(coverage)}" for store, coverage in coverage_maps.items()),
        *(f"{store}: {line}" for store, coverage in coverage_maps.items() for line in describe_avoidance(coverage)),
        *(f"{store}: {line}" for store, coverage in properties.items() for line in format_property_lines(coverage)),
    )
    print_lines_with_label("service", *describe_pauses(report))
    caveats = [f"{store}: {line}" for store, lines in summarize_caveats_by_store(report).items() for line in lines]
    print_lines_with_label("caveats", *(line for line in caveats if OUTAGE_PREFIX in line))
    role_tables = tabulate_node_fault_coverage_by_store(report.results)
    print_lines_with_label(
        "never hit", *(f"{store}: {line}" for store, table in role_tables.items() for line in table.never_hit)
    )
    if not report.ended:
        print_lines_with_label("to resume", "run the same command again")
    elif any(group.status != GroupStatus.KNOWN for group in groups):
        print_lines_with_label("triage", f"{PROGRAM} triage {relative_to_cwd(report.folder)}")
    print_lines_with_label("page", str(report.folder / "index.html"))
    print_lines_with_label("summary", str(report.folder / "summary.md"))
    print_lines_with_label("all runs", str(find_index_page(report.folder.parent)))


def _describe_bisection(bisection: Bisection, groups: list[GroupSummary]) -> list[str]:
    lines = [f"{bisection.name}: {bisection.describe()}", *(f"also left: {each}" for each in bisection.omitted_commits)]
    if others := list_side_findings([bisection], groups):
        lines.append(f"some of its runs also had a violation: {', '.join(others)}")
    return [*lines, bisection.command] if bisection.command else lines


def _list_runs_without_verdict(report: CampaignReport) -> list[str]:
    counts: Counter[str] = Counter()
    tolerated = report.tolerated_runs
    for index, tally in enumerate(report.results.tallies):
        for reason, count in () if report.results.is_build_broken(index) else tally.no_result_reasons.items():
            counts[f"{', allowed' if index in tolerated else ''}: {reason}"] += count
    lines = [format_count(count, "run") + reason for reason, count in counts.most_common(MAX_REASONS)]
    return [*lines, "further reasons are on the page"] if len(counts) > MAX_REASONS else lines


def _write_github_output(report: CampaignReport, failures: list[FailureState]) -> None:
    """Prints annotations for GitHub Actions, and appends the campaign's summary to the job summary."""
    # GitHub reads annotations from both streams. They go to stderr, because with --json stdout must be valid JSON.
    for annotation in format_github_annotations(report, failures):
        sys.stderr.write(f"{annotation}\n")
    if job_summary := os.environ.get("GITHUB_STEP_SUMMARY"):
        with Path(job_summary).open("a", encoding="utf-8") as file:
            file.write((report.folder / "summary.md").read_text(encoding="utf-8"))
