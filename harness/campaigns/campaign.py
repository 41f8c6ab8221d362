"""Runs a campaign, which is a test matrix, from start to end. As many runs as the machine allows execute in parallel.

- `config.py` reads the campaign's file.
- `matrix.py` expands it into configurations (called cells in the code), each with its seeds.
- `campaign_folder.py` creates or resumes the results folder.
- `retention.py` frees space, and `night_repair.py` mends what earlier nights have left.
- `job_dispatcher.py` runs the jobs that `scheduler.py` chooses.
- `rechecks.py` adds replays of the failures that are not gone yet.
- `progress_journal.py` stores the results, and `tallies.py` enters them into `night_table.py`.
- `auto_shrink.py`, `compare/`, `bisection/night.py` and `experiments.py` follow the last run.

A run that passed or has a failure is never retried. Only a run with an infrastructure error may be.
"""

from __future__ import annotations

import contextlib
import hashlib
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.checker.scheduling.machine_limits import describe_machine_limits
from splitbrain.harness.adapters.builtin.builds import BrokenNodeError, hash_source_files
from splitbrain.harness.adapters.builtin.project import PROJECT_ROOT
from splitbrain.harness.adapters.catalog import CodeUnderTest, inspect_code_under_test
from splitbrain.harness.adapters.preparation.git_builds import BuildError
from splitbrain.harness.campaigns.auto_shrink import shrink_new_failures
from splitbrain.harness.campaigns.bisection.night import NightBisections
from splitbrain.harness.campaigns.bisection.slowdown_runner import make_comparison_plan
from splitbrain.harness.campaigns.broken_builds import list_broken_builds
from splitbrain.harness.campaigns.campaign_folder import create_or_resume_campaign_folder, lock_campaign
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.commit_log import CommitLog
from splitbrain.harness.campaigns.compare.paired_runs import (
    ComparisonSpec,
    compare_builds,
    parse_performance_limits,
    validate_builds_and_make_run_plan,
)
from splitbrain.harness.campaigns.config import Campaign
from splitbrain.harness.campaigns.executors.local_process_pool import LocalProcessPool, WorkerPool
from splitbrain.harness.campaigns.experiments import (
    add_violations_of_experiments,
    compute_reserved_seconds,
    compute_total_budget_seconds,
    run_experiments_on_new_failures,
)
from splitbrain.harness.campaigns.failure_groups import COMPARISONS_FOLDER
from splitbrain.harness.campaigns.history.nights import read_earlier_nights
from splitbrain.harness.campaigns.job_dispatcher import MAX_FINAL_STEPS_SHARE, JobDispatcher
from splitbrain.harness.campaigns.known_failures import (
    read_known_failures,
)
from splitbrain.harness.campaigns.mark_typos import find_typos_by_runs, find_typos_in_signatures
from splitbrain.harness.campaigns.matrix import Cell, expand_campaign, format_campaign_configuration_label
from splitbrain.harness.campaigns.night_repair import NightRepair
from splitbrain.harness.campaigns.output.writer import withdraw_campaign_outputs, write_campaign_outputs
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata, write_campaign_metadata
from splitbrain.harness.campaigns.rechecks import RecheckPlanner
from splitbrain.harness.campaigns.retention import delete_expired_runs, make_room, mask_unfinished_runs
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.budget import read_users_budget
from splitbrain.harness.config.custom_fault_names import validate_custom_fault_names
from splitbrain.harness.config.open_file_limit import ensure_open_file_limit_suffices
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.marks import KnownFailure, list_alias_namings
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.build_command import limit_builds
from splitbrain.harness.run_dir import ResultsWriteError, create_results_dir, require_writable_results_dir
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.durations import parse_duration_seconds
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.signals import is_terminating

HASHED_PACKAGES = ("harness", "checker", "workloads")
EXPERIMENTS_SHARE = 1 / 3  # of the time after the comparisons; they get more if the bisections end early
NOT_BUILT = CodeUnderTest("not built")

StoreKey = tuple[str, str, str, tuple[str, ...]]  # system, build, cluster and settings


def run_campaign(
    campaign: Campaign,
    file: Path,
    out: Path,
    progress: ProgressReporter,
    *,
    fresh: bool = False,
    pool: WorkerPool | None = None,
    with_experiments: bool = True,
    max_jobs: int = 0,
    has_workers: bool = False,
) -> CampaignReport:
    """Runs the remaining jobs of a campaign, within its budget.

    `max_jobs` limits the parallel runs on this machine. With 0, their use of it decides.

    Raises:
        UsageError: A run's settings are invalid, its build does not exist, or the campaign is already running.
        ClusterError: A build cannot be used, for example because git is missing or the build is incompatible.
        ResultsWriteError: The results cannot be written.
    """
    began = time.monotonic()
    _warn_about_referenced_files(campaign, file, progress)
    cells = expand_campaign(campaign, file, campaign.name)
    timeout_seconds = parse_duration_seconds(campaign.timeout, "timeout")
    read_users_budget()  # A wrong value would fail every run.
    has_results = out.is_dir()  # Otherwise the lock waits, so that a refused campaign leaves no folder behind.
    with contextlib.ExitStack() as night, limit_builds(timeout_seconds):
        deletions = _take_over_results(campaign, file, out, night, progress, fresh=fresh) if has_results else []
        stores = _inspect_stores(cells, progress)
        _validate_cells(campaign.name, cells, stores, out, progress)
        digest = _compute_campaign_digest(cells, stores)
        require_writable_results_dir(out)
        if not has_results:
            _take_over_results(campaign, file, out, night, progress, fresh=fresh)
        if pool is None:
            if not max_jobs:
                progress.print_message(f"planning for {describe_machine_limits()}")
            pool = LocalProcessPool(timeout_seconds, max_jobs=max_jobs)
        night.enter_context(_reporting_write_errors(out))
        with contextlib.ExitStack() as locks:
            folder, metadata = create_or_resume_campaign_folder(
                campaign, file, out, digest, progress, locks, fresh=fresh
            )
            metadata = _repair_earlier_nights(campaign, folder, metadata, deletions, pool, progress)

            def open_bisections(metadata: CampaignMetadata) -> NightBisections | None:
                """The rechecks add cells to the metadata."""
                log = CommitLog(metadata.cells)
                own = NightBisections(folder, metadata, log, progress, max_jobs=max_jobs, has_workers=has_workers)
                return own if campaign.bisect else None

            if bisections := open_bisections(metadata):
                bisections.print_warnings()
            locks.callback(mask_unfinished_runs, folder)
            can_recheck = campaign.recheck and campaign.time and not has_workers  # A worker lacks the scenarios.
            rechecks = RecheckPlanner(folder, metadata, progress) if can_recheck else None
            dispatcher = JobDispatcher(
                campaign, folder, metadata, pool, progress, open_bisections, rechecks, with_experiments=with_experiments
            )
            report = dispatcher.run_all_jobs(startup_seconds=time.monotonic() - began)
            report = _follow_up_runs(
                report, open_bisections(report.metadata), progress, with_experiments=with_experiments
            )
            report = _write_final_results(report, dispatcher.fatal_error, progress)
        if report.ended:
            delete_expired_runs(report, campaign.keep, progress)
    return report


@contextlib.contextmanager
def _reporting_write_errors(out: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        message = f"cannot write the campaign's results below {out}: {error.strerror or error}"
        raise ResultsWriteError(message) from error


def _take_over_results(
    campaign: Campaign, file: Path, out: Path, locks: contextlib.ExitStack, progress: ProgressReporter, *, fresh: bool
) -> list[str]:
    """Takes the campaign's lock, and makes room. Returns sentences about what it has deleted."""
    create_results_dir(out)
    with _reporting_write_errors(out):
        locks.enter_context(lock_campaign(campaign.name, out, fresh=fresh))
        deletions = list(make_room(out, campaign, read_known_failures(file.parent / campaign.known)))
    for sentence in deletions:
        progress.print_message(sentence)
    return deletions


def _repair_earlier_nights(
    campaign: Campaign,
    folder: Path,
    metadata: CampaignMetadata,
    deletions: Sequence[str],
    pool: WorkerPool,
    progress: ProgressReporter,
) -> CampaignMetadata:
    repairs = [*metadata.repairs, *deletions]
    for sentence in NightRepair(campaign, folder, metadata.known_failures_file, pool, progress).repair_all():
        progress.print_message(sentence)
        repairs.append(sentence)
    metadata = replace(metadata, repairs=tuple(repairs))
    write_campaign_metadata(folder, metadata)
    return metadata


def _follow_up_runs(
    report: CampaignReport,
    bisections: NightBisections | None,
    progress: ProgressReporter,
    *,
    with_experiments: bool,
) -> CampaignReport:
    runs_ended = time.monotonic()
    report = _add_commits(report)
    if report.ended:
        shrink_new_failures(report, progress)
        report = _run_comparisons(report, progress)
    if report.ended and not is_terminating():
        _explain_failures(report, bisections, progress, runs_ended, with_experiments=with_experiments)
    report = add_violations_of_experiments(report)
    for warning in find_typos_by_runs(report.known, report.gather_observations()):
        progress.print_message(warning)
    return report


def _add_commits(report: CampaignReport) -> CampaignReport:
    commit_log = CommitLog(report.metadata.cells)
    earlier = list(read_earlier_nights(report.folder, report.metadata.campaign))
    builds = commit_log.identify_builds(report.combinations)
    ranges = commit_log.list_ranges(builds, earlier)
    broken_builds = tuple(list_broken_builds(report.results, builds, earlier, ranges))
    return replace(report, commit_ranges=tuple(ranges), broken_builds=broken_builds)


def _explain_failures(
    report: CampaignReport,
    bisections: NightBisections | None,
    progress: ProgressReporter,
    runs_ended: float,
    *,
    with_experiments: bool,
) -> None:
    """A failure's commit says more than its conditions, so experiments get time only once a commit has been named."""
    budget_seconds = compute_total_budget_seconds(report)
    # Without a budget, the time for the two does not depend on how long shrinking and comparisons have taken.
    started = runs_ended if report.metadata.budget_seconds else time.monotonic()
    if bisections:
        seconds = budget_seconds - report.results.elapsed_seconds - (time.monotonic() - started)
        if report.compared:  # They finish, however long that takes, and must not use up the bisections' share.
            estimate = bisections.estimate_seconds(report.results, report.known)
            seconds = max(seconds, min(estimate, MAX_FINAL_STEPS_SHARE * budget_seconds))
        wanted_seconds = (
            compute_reserved_seconds(report.results, report.known, budget_seconds) if with_experiments else 0
        )
        bisections.run_all(report, seconds, min(EXPERIMENTS_SHARE * seconds, wanted_seconds))
    # This comes last, because it may leave threads behind, and all other steps fork.
    if with_experiments and not is_terminating():
        run_experiments_on_new_failures(report, progress, time.monotonic() - started)


def _warn_about_referenced_files(campaign: Campaign, file: Path, progress: ProgressReporter) -> None:
    """Warns about likely typos in the list of known failures, and about a missing file of regression tests."""
    for warning in find_typos_in_signatures(read_known_failures(file.parent / campaign.known)):
        progress.print_message(warning)
    regressions_file = file.parent / campaign.regressions
    if campaign.regressions and not regressions_file.exists():
        progress.print_message(f"{regressions_file} does not exist yet: there are no regressions to run first")


def _write_final_results(report: CampaignReport, fatal_error: str | None, progress: ProgressReporter) -> CampaignReport:
    """Writes the campaign's output files, and marks the campaign as ended if nothing went wrong.

    Raises:
        ResultsWriteError: There was a fatal error, or a file cannot be written. If the campaign has found a violation,
            the error is only printed, because it must not hide the violation.
    """
    try:
        write_campaign_outputs(report)
        # Marking the campaign as ended is the very last step. If the process crashes before this step, the user can
        # still resume the campaign by running its command again.
        if report.ended and not fatal_error:
            write_campaign_metadata(report.folder, replace(report.metadata, ended=True))
    except OSError as error:
        fatal_error = fatal_error or f"cannot write the campaign's results: {error.strerror or error}"
    if fatal_error:
        progress.print_message(fatal_error)
        if report.outcome == Outcome.PASS:
            withdraw_campaign_outputs(report)
        if report.outcome != Outcome.VIOLATION:
            raise ResultsWriteError(fatal_error)
        return replace(report, ended=False)
    return report


def _build_comparison_spec(cell: Cell, folder: Path, known: Sequence[KnownFailure] = ()) -> ComparisonSpec:
    """Returns the settings for comparing the build under test with the baseline build named in `cell.against`."""
    plan = replace(make_comparison_plan(cell.plan), out=str(folder / COMPARISONS_FOLDER))
    plan = replace(plan, alias_namings=list_alias_namings(known))
    return ComparisonSpec(plan, cell.against, cell.plan.build, limits=parse_performance_limits(cell.limit))


def _run_comparisons(report: CampaignReport, progress: ProgressReporter) -> CampaignReport:
    """Runs the build comparisons that the campaign's file requests, and returns the report with their results.

    If a comparison is interrupted or fails, the campaign counts as unfinished, but keeps its other results.
    """

    def find_new_failures(cell_index: int, run: RunResult) -> list[Failure]:
        return [sighting.failure for sighting in report.find_failing_sightings(cell_index, run)]

    for cell_index, cell in enumerate(report.metadata.cells):
        if not cell.against:
            continue
        if report.results.is_build_broken(cell_index):  # The results are told apart by their order.
            progress.print_message(f"no further comparisons, since {cell.plan.target_name} does not start")
            break
        unfinished = replace(report, ended=False)
        if is_terminating():
            return unfinished
        progress.print_message(f"comparing {format_campaign_configuration_label(cell.plan)} with {cell.against}")
        try:
            write_campaign_outputs(unfinished)
            spec = _build_comparison_spec(cell, report.folder, report.known)
            comparison = compare_builds(spec, progress, find_new_failures=partial(find_new_failures, cell_index))
        except (KeyboardInterrupt, ClusterError, UsageError, ResultsWriteError, OSError) as error:
            progress.print_message(f"the comparison did not finish: {str(error) or 'interrupted'}")
            return unfinished
        report = replace(report, compared=(*report.compared, comparison), ended=not comparison.interrupted)
        if comparison.interrupted:
            break
    return report


def _get_store_key(cell: Cell) -> StoreKey:
    return cell.plan.system, cell.plan.build, cell.plan.cluster, cell.plan.options


def _inspect_stores(cells: Sequence[Cell], progress: ProgressReporter) -> dict[StoreKey, CodeUnderTest]:
    stores = {}
    others = [replace(cell, plan=replace(cell.plan, build=cell.plan.other_build)) for cell in cells]
    for key in sorted({_get_store_key(cell) for cell in (*cells, *others) if cell.plan.build}):
        system, build, cluster, options = key
        try:
            stores[key] = inspect_code_under_test(system, build, cluster, progress.print_message, options)
        except (BuildError, BrokenNodeError):  # Its runs report that, and the other stores are still tested.
            stores[key] = NOT_BUILT
    return stores


def _validate_cells(
    campaign_name: str,
    cells: Sequence[Cell],
    stores: Mapping[StoreKey, CodeUnderTest],
    out: Path,
    progress: ProgressReporter,
) -> None:
    """Raises an error if a configuration cannot run on this machine, or names a fault that its adapter lacks."""
    for cell in cells:
        if stores[_get_store_key(cell)] is NOT_BUILT:
            continue
        if cell.against:  # Comparisons run at the end. A mistake in their settings must not go unnoticed for hours.
            validate_builds_and_make_run_plan(_build_comparison_spec(cell, out), progress)
        ensure_open_file_limit_suffices(cell.plan)
        if cell.scenario:  # It runs its recorded faults, whatever its plan names.
            continue
        try:
            validate_custom_fault_names(cell.plan.system, stores[_get_store_key(cell)].custom_faults, cell.plan.faults)
        except UsageError as error:
            raise UsageError(f"the campaign {campaign_name}: {error}") from error


def _compute_campaign_digest(cells: Sequence[Cell], stores: Mapping[StoreKey, CodeUnderTest]) -> str:
    """Returns a hash of the campaign's configurations, the code under test and the harness.

    An interrupted campaign is resumed only if this hash is unchanged.
    """
    store_digests = [(*key, store.digest) for key, store in stores.items()]
    content = msgspec.json.encode([cells, store_digests, hash_source_files(PROJECT_ROOT, HASHED_PACKAGES)])
    return hashlib.sha256(content).hexdigest()[:16]
