"""The main loop of a campaign: submits jobs to a worker pool, retries infrastructure errors, and records results."""

from __future__ import annotations

import contextlib
import logging
import math
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from statistics import fmean, median_low

from msgspec.structs import replace

from splitbrain.harness.campaigns.auto_shrink import estimate_shrink_seconds
from splitbrain.harness.campaigns.bisection.night import NightBisections
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.config import Campaign
from splitbrain.harness.campaigns.executors.local_process_pool import POLL_TIMEOUT_SECONDS, WorkerPool
from splitbrain.harness.campaigns.experiments import compute_reserved_seconds
from splitbrain.harness.campaigns.jobs import Job, JobKey, JobResult, can_retry, is_interrupted_without_failure
from splitbrain.harness.campaigns.known_failures import read_known_failures
from splitbrain.harness.campaigns.matrix import Cell, format_campaign_configuration_label
from splitbrain.harness.campaigns.output.writer import write_campaign_outputs
from splitbrain.harness.campaigns.progress_journal import (
    CampaignMetadata,
    Journal,
    read_journal,
    write_campaign_metadata,
)
from splitbrain.harness.campaigns.rechecks import MAX_RECHECK_SHARE, RecheckPlanner, is_recheck_settled
from splitbrain.harness.campaigns.recovery import recover_runs_missing_from_journal
from splitbrain.harness.campaigns.scheduler import Scheduler, make_job_to_rerun_failing_seed
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.diagnosis.marks import KnownFailure, add_current_signatures, list_alias_namings
from splitbrain.harness.diagnosis.observation import collect_signatures
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.run_dir import DISK_FULL_ERRNOS, ResultsWriteError
from splitbrain.harness.runner.classification import classify_run
from splitbrain.harness.search.known_outages import list_standstill_errors, should_stop_at_anomaly
from splitbrain.harness.search.run_length import choose_run_seconds
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import format_count

logger = logging.getLogger("splitbrain")

MIN_OUTPUT_INTERVAL_SECONDS = 60.0
# Limits the time that a running campaign spends on updating its reports. With a factor of 20, an update that takes 5
# seconds is followed by a pause of at least 100 seconds.
OUTPUT_INTERVAL_FACTOR = 20.0
CAMPAIGN_INTERRUPTED_MESSAGE = (
    "interrupted: running clusters end their faults and are checked; the same command runs the other seeds"
)
RECENT_JOBS = 5
COMPARISON_SECONDS = 600  # twelve pairs of runs of a slow store
MAX_FINAL_STEPS_SHARE = 1 / 3  # of the budget, for shrinking and bisections; as much again for comparisons
MAX_URGENT_SHARE = 3 / 4  # for all of these, in a red night that is too short for an answer otherwise
MIN_SEARCH_SHARE = 1 / 2  # Rechecks take no time from this part of the budget.


class JobDispatcher:
    """Submits a campaign's jobs to a worker pool, and collects their results."""

    def __init__(
        self,
        campaign: Campaign,
        folder: Path,
        metadata: CampaignMetadata,
        pool: WorkerPool,
        progress: ProgressReporter,
        open_bisections: Callable[[CampaignMetadata], NightBisections | None] = lambda _metadata: None,
        rechecks: RecheckPlanner | None = None,
        *,
        with_experiments: bool = True,
    ) -> None:
        self.fatal_error: str | None = None
        self._campaign = campaign
        self._folder = folder
        self._metadata = metadata
        self._pool = pool
        self._progress = progress
        self._with_experiments = with_experiments
        self._open_bisections = open_bisections
        self._bisections = open_bisections(metadata)
        self._rechecks = rechecks
        self._recheck_end_seconds = self._recheck_seconds = 0.0
        self._results = CampaignResults(metadata.cells, folder)
        self._scheduler = Scheduler(
            metadata.cells,
            str(folder.parent),
            folder.name,
            has_time_budget=bool(metadata.budget_seconds),
            is_settled=self._is_settled,
        )
        self._known_failures = read_known_failures(Path(metadata.known_failures_file))
        # A failing seed is simulated a second time to save its logs and history. Once per kind of failure is enough, so
        # this set remembers the kinds already handled, as (configuration index, failure label).
        self._rerun_signatures: set[tuple[int, str]] = set()
        self._priority_jobs: list[Job] = []  # Reruns and retries wait here, and start before any new job.
        self._submitted_jobs: dict[JobKey, Job] = {}
        self._attempts: Counter[JobKey] = Counter()
        self._restored_job_count = 0
        self._started_seed_count = 0
        self._started_at = 0.0
        self._next_output_at = 0.0
        self._is_stopping = False
        self._early_stops: tuple[str, ...] = ()

    def run_all_jobs(self, startup_seconds: float = 0.0) -> CampaignReport:
        """Runs jobs until none is left, the budget is spent, or the user interrupts the campaign."""
        with contextlib.closing(Journal(self._folder)) as self._journal:
            self._restore_finished_jobs()
            now = time.monotonic()
            self._started_at = now - self._results.elapsed_seconds - startup_seconds
            self._next_output_at = now + MIN_OUTPUT_INTERVAL_SECONDS
            self._run_until_limit()
            while self._rechecks and not (self._is_stopping or self._has_enough_violations()):
                self._run_rechecks(self._rechecks)
                failure_count = len(self._results.buckets)
                self._run_until_limit()  # A failure that is still there takes little of the time reserved for it.
                if len(self._results.buckets) == failure_count:
                    break
        return self._build_campaign_report(ended=not self._is_stopping)

    def read_finished_jobs(self) -> CampaignReport:
        """Reports a night as ended with the runs that it has."""
        with contextlib.closing(Journal(self._folder)) as self._journal:
            self._restore_finished_jobs()
        return replace(self._build_campaign_report(ended=True), started_at=None, missing_clusters=())

    def _run_until_limit(self) -> None:
        while self._poll_and_handle_errors():
            pass

    def _run_rechecks(self, planner: RecheckPlanner) -> None:
        """If time is short, they leave a third of it to the steps that follow."""
        budget_seconds = self._metadata.budget_seconds
        seconds_left = budget_seconds - self._elapsed_seconds
        seconds = max(seconds_left - self._estimate_final_seconds(), 2 / 3 * seconds_left)
        start_seconds, share_left = self._elapsed_seconds, MAX_RECHECK_SHARE * budget_seconds - self._recheck_seconds
        self._recheck_end_seconds = start_seconds + min(seconds, share_left)
        try:
            with defer_interrupts():
                self._add_cells(planner.make_cells(self._results, self._marks))
        except KeyboardInterrupt:
            self._is_stopping = True
        except Exception:  # Nothing may keep the campaign from reporting its failures.
            logger.exception("the rechecks of %s cannot be planned", self._folder)
        self._scheduler.is_rechecking = True
        self._run_until_limit()
        self._scheduler.is_rechecking = False
        self._recheck_seconds += self._elapsed_seconds - start_seconds

    def _add_cells(self, cells: Sequence[Cell]) -> None:
        metadata = replace(self._metadata, cells=(*self._metadata.cells, *cells))
        write_campaign_metadata(self._folder, metadata)
        self._metadata = metadata
        self._results.add_cells(cells)
        self._scheduler.add_cells(cells)
        self._bisections = self._open_bisections(metadata)

    def _is_settled(self, cell_index: int) -> bool:
        cell, results = self._metadata.cells[cell_index], self._results
        if cell.recheck:
            return is_recheck_settled(results, cell_index)
        # A known or unexplained failure may be unrelated to the regression's own bug, which a later run could show.
        return (cell.regression and results.has_new_violation(cell_index)) or results.is_build_broken(cell_index)

    def _poll_and_handle_errors(self) -> bool:
        """Runs one iteration of the main loop. Returns False once no job is running and none can be started."""
        try:
            # Ctrl-C is postponed until this call returns, so that the result of a finished job is never lost.
            with defer_interrupts():
                return self._submit_and_collect_jobs()
        except (ResultsWriteError, OSError, ClusterError) as error:
            # An error such as a full disk would make the running jobs fail too, so they are interrupted.
            if not self.fatal_error:
                self._pool.interrupt_jobs()
                self.fatal_error = str(error)
                if isinstance(error, OSError) and error.errno in DISK_FULL_ERRNOS:
                    self.fatal_error = f"cannot write to {self._folder}: {error.strerror}; free some space, and resume"
            self._is_stopping = True
        except KeyboardInterrupt:
            if not self._is_stopping:
                self._progress.print_message(CAMPAIGN_INTERRUPTED_MESSAGE)
            self._is_stopping = True
            self._pool.interrupt_jobs()
        return True

    def _submit_and_collect_jobs(self) -> bool:
        if not self._is_stopping:
            self._note_early_stops()
            self._fill_pool_with_jobs()
        is_over = self._is_stopping or self._has_reached_limit()
        if is_over:
            for job in self._pool.cancel_unrunnable_jobs():
                self._scheduler.requeue_job(job)
        if not self._pool.count_active_jobs():
            if is_over or not self._scheduler.find_unfinished_cells():
                return False
            # No worker supports the cluster type that the remaining jobs need. Wait, because one may still connect.
            time.sleep(POLL_TIMEOUT_SECONDS)
        self._update_progress_bar()  # Its estimate needs a full pool.
        for result in self._pool.poll_results():
            self._record_or_retry_job(replace(result, elapsed_seconds=round(self._elapsed_seconds, 3)))
        self._write_outputs_if_due()
        return True

    def _write_outputs_if_due(self) -> None:
        started = time.monotonic()
        if started <= self._next_output_at:
            return
        write_campaign_outputs(self._build_campaign_report(ended=False))
        now = time.monotonic()
        self._next_output_at = now + max(MIN_OUTPUT_INTERVAL_SECONDS, OUTPUT_INTERVAL_FACTOR * (now - started))

    def _has_reached_limit(self) -> bool:
        return self._has_spent_budget() or self._has_enough_violations()

    def _has_spent_budget(self) -> bool:
        budget_seconds = self._metadata.budget_seconds
        if 0 < self._campaign.runs <= self._started_seed_count:
            return True
        if self._scheduler.is_rechecking:
            return self._elapsed_seconds + self._estimate_next_run_seconds() >= self._recheck_end_seconds
        reserved = self._estimate_final_seconds(self._estimate_next_run_seconds())
        if self._rechecks and not self._lacks_least_runs():
            wanted_seconds = reserved + self._rechecks.estimate_seconds(self._results, self._marks)
            reserved = max(reserved, min(wanted_seconds, (1 - MIN_SEARCH_SHARE) * budget_seconds))
        return bool(budget_seconds and self._started_seed_count and self._elapsed_seconds + reserved >= budget_seconds)

    def _estimate_final_seconds(self, last_run_seconds: float = 0.0) -> float:
        """Returns the time to reserve for experiments, shrinking, bisections and comparisons."""
        budget_seconds, results = self._metadata.budget_seconds, self._results
        reserved = last_run_seconds
        if self._with_experiments:
            reserved = max(reserved, compute_reserved_seconds(results, self._marks, budget_seconds))
        shrink_seconds = estimate_shrink_seconds(results, self._marks, results.run_count)
        reserved += min(shrink_seconds, MAX_FINAL_STEPS_SHARE * budget_seconds)
        urgent_seconds = 0.0
        if self._bisections and budget_seconds and not self._lacks_least_runs():
            wanted_seconds = reserved + self._bisections.estimate_seconds(results, self._marks)
            reserved = max(reserved, min(wanted_seconds, MAX_FINAL_STEPS_SHARE * budget_seconds))
            urgent_seconds = self._bisections.estimate_urgent_seconds(results)
        comparison_count = sum(bool(cell.against) for cell in self._metadata.cells)
        comparison_seconds = min(COMPARISON_SECONDS * comparison_count, MAX_FINAL_STEPS_SHARE * budget_seconds)
        urgent_seconds = min(urgent_seconds + comparison_seconds, MAX_URGENT_SHARE * budget_seconds)
        return max(reserved + comparison_seconds, urgent_seconds)

    def _has_enough_violations(self) -> bool:
        """A regression counts once, or its repetitions of a known failure would end the night."""
        counts = (tally.outcomes[Outcome.VIOLATION] for tally in self._results.tallies)
        pairs = zip(self._metadata.cells, counts, strict=True)
        violations = sum(min(count, 1) if cell.regression else count for cell, count in pairs if not cell.recheck)
        return 0 < self._campaign.stop_after <= violations

    def _note_early_stops(self) -> None:
        stops = tuple(self._describe_early_stops())
        # A limit that is reached after the budget is spent cuts nothing off.
        if stops != self._early_stops and not (self._scheduler.is_rechecking or self._has_spent_budget()):
            self._early_stops = stops

    def _describe_early_stops(self) -> Iterator[str]:
        """Known failures count towards the limits on violations, so even a pass can be cut short."""
        if self._has_enough_violations() and self._scheduler.find_unfinished_cells():
            yield f"the rest of the campaign: violations reached stop_after = {self._campaign.stop_after}"
        for index in self._scheduler.find_stopped_cells():
            cell = self._metadata.cells[index]
            yield f"further runs of {cell.label}: violations reached enough = {cell.max_violations}"

    def _lacks_least_runs(self) -> bool:
        """All runs of a regression are its least. A cell without any run could change the campaign's outcome."""
        cells, tallies = self._metadata.cells, self._results.tallies
        unfinished = self._scheduler.find_unfinished_cells()
        return any(tallies[index].run_count < max(1, cells[index].min_runs) for index in unfinished)

    def _estimate_next_run_seconds(self) -> float:
        """Returns 0 while a cell lacks its least number of runs, which matter more than ending in time."""
        estimates = [0.0]
        for index in self._scheduler.find_unfinished_cells():
            if self._results.tallies[index].run_count < self._metadata.cells[index].min_runs:
                return 0.0
            recheck, records = self._metadata.cells[index].recheck, self._results.records_by_cell
            if latest := (records[index] or records[recheck.cell if recheck else index])[-RECENT_JOBS:]:
                estimates.append(median_low(record.wall_seconds for record in latest))
        return max(estimates)

    def _update_progress_bar(self) -> None:
        elapsed_seconds = self._elapsed_seconds
        dropped_jobs, dropped_seeds = self._scheduler.count_dropped_work()
        finished_jobs, planned_jobs = len(self._results.records), self._metadata.planned_jobs - dropped_jobs
        total_seconds = self._metadata.budget_seconds
        remaining_seconds = self._scheduler.sum_remaining_budget_seconds()
        if not total_seconds and remaining_seconds:
            parallel_jobs = max(1, self._pool.count_active_jobs())
            total_seconds = self._results.elapsed_seconds + remaining_seconds / parallel_jobs
        elif not total_seconds and finished_jobs:
            total_seconds = elapsed_seconds * planned_jobs / finished_jobs
        left_out = f" ({dropped_seeds:,} left out)" if dropped_seeds else ""
        status = f"{self._results.progress_text}{left_out}, {format_count(self._results.violation_count, 'violation')}"
        self._progress.update_progress(elapsed_seconds, max(elapsed_seconds, total_seconds), status)

    @property
    def _elapsed_seconds(self) -> float:
        return time.monotonic() - self._started_at

    @property
    def _marks(self) -> tuple[KnownFailure, ...]:
        return add_current_signatures(self._known_failures, self._results.renamed_signatures)

    def _restore_finished_jobs(self) -> None:
        """Loads the results from before the campaign was interrupted or killed."""
        finished_keys = set()
        for result in read_journal(self._folder):
            self._count_job_result(result)
            self._early_stops = result.early_stops
            finished_keys.add(result.key)
        for result in recover_runs_missing_from_journal(
            self._folder, self._metadata.cells, self._progress, skip=finished_keys
        ):
            finished_keys.add(result.key)
            self._journal.append_result(replace(result, early_stops=self._early_stops))
            self._count_job_result(result)
        self._priority_jobs = [job for job in self._priority_jobs if job.key not in finished_keys]
        self._results.apply_marks(self._marks)
        self._restored_job_count = len(self._results.records)
        self._started_seed_count = self._results.run_count
        if self._results.records:
            self._progress.print_message(f"{self._results.progress_text} are done")

    def _fill_pool_with_jobs(self) -> None:
        while self._priority_jobs:
            if not self._pool.has_capacity_for(self._priority_jobs[0]):
                return
            self._submit_job(self._priority_jobs.pop(0))
        while not self._has_reached_limit() and (job := self._scheduler.take_next_job(self._pool.lacks_cluster)):
            if not self._pool.has_capacity_for(job):
                self._scheduler.requeue_job(job)
                return
            self._submit_job(self._fit_run_length(job))

    def _submit_job(self, job: Job) -> None:
        if job.key not in self._submitted_jobs and not job.is_rerun:
            self._started_seed_count += len(job.seeds)
        self._submitted_jobs[job.key] = job
        if job.keeps_folder:
            number = self._restored_job_count + len(self._submitted_jobs)
            prefix = "again, for its report" if job.is_rerun else f"run {number}"
            self._progress.print_message(f"{prefix}: {self._describe_job(job)}")
        targets = self._results.targets
        known = targets[job.cell].list_known_failures(self._marks)
        observations = [
            record.observation
            for target, records in zip(targets, self._results.records_by_cell, strict=True)
            if target == targets[job.cell] and job.keeps_folder
            for record in records
        ]
        expected, errors = sorted(collect_signatures(observations)), list_standstill_errors(observations, known)
        job = replace(job, plan=replace(job.plan, job_key=job.key, alias_namings=list_alias_namings(self._marks)))
        job = replace(job, known=known, expected=tuple(expected), standstill_errors=errors)
        self._pool.submit_job(replace(job, stops_at_anomaly=should_stop_at_anomaly(observations)))

    def _fit_run_length(self, job: Job) -> Job:
        if job.scenario or not job.plan.varies_settings:
            return job
        cells, records = self._metadata.cells, self._results.records_by_cell[job.cell]
        overheads = [record.wall_seconds - record.load_seconds for record in records if record.load_seconds]
        night_seconds = self._metadata.budget_seconds or math.inf
        share = cells[job.cell].weight / sum(cell.weight for cell in cells)
        seconds = choose_run_seconds(
            job.plan,
            fmean(overheads or [0]),
            min(share * night_seconds, cells[job.cell].budget_seconds or math.inf),
            night_seconds - (time.monotonic() - self._started_at),
            has_violation=self._results.has_new_violation(job.cell),
        )
        return replace(job, plan=replace(job.plan, seconds=seconds))

    def _record_or_retry_job(self, result: JobResult) -> None:
        job = self._submitted_jobs[result.key]
        if result.record.outcome == Outcome.INFRASTRUCTURE and not result.record.run:
            # The job ended with an infrastructure error. Before retrying it, check the files that it left behind for a
            # violation. Otherwise the retry could pass, and that violation would never be reported.
            recovered = recover_runs_missing_from_journal(
                self._folder, self._metadata.cells, self._progress, only=result.key
            )
            result = next(recovered, result)
        if is_interrupted_without_failure(result.record):
            # An interrupted job is not recorded as finished, so it runs again when the campaign is resumed.
            self._is_stopping = True
            return
        self._attempts[result.key] += 1
        attempts, max_retries = self._attempts[result.key], self._campaign.retries
        if can_retry(result.record) and attempts <= max_retries:
            self._progress.print_message(f"  {result.record.reasons[0]}: trying again ({attempts} of {max_retries})")
            self._priority_jobs.append(job)
            return
        result = replace(result, tries=attempts)
        # Count the result before writing it to the journal. If the disk is full and the write raises, a violation in
        # this result is then still reflected in the campaign's outcome.
        self._count_job_result(result)
        if classify_run(result.record).has_failure:
            self._results.apply_marks(self._marks)
            self._note_early_stops()
        self._journal.append_result(replace(result, early_stops=self._early_stops))
        if job.keeps_folder:
            run = self._describe_job(job)
            self._progress.print_message(f"  {result.record.outcome}: {run}: {result.record.headline}")

    def _describe_job(self, job: Job) -> str:
        if recheck := self._metadata.cells[job.cell].recheck:
            return f"recheck of {recheck.signature}"
        return f"{format_campaign_configuration_label(job.plan)}, seed {job.plan.seed}"

    def _count_job_result(self, result: JobResult) -> None:
        self._scheduler.record_job_result(result)
        self._results.add_job_result(result)
        cell = self._metadata.cells[result.cell]
        if cell.in_memory and not result.is_rerun:
            self._queue_reruns_of_failed_seeds(cell, result)

    def _queue_reruns_of_failed_seeds(self, cell: Cell, result: JobResult) -> None:
        """Queues failing seeds to be simulated again, this time with a results folder that the user can inspect.

        Normally, only one seed is rerun for each distinct failure of a configuration.
        """
        failed_rows = [row for row in result.rows if row.classification.has_failure]
        for index, row in enumerate(failed_rows):
            keys = {(result.cell, name) for name in (*(row.signatures or [""]), *row.unexplained)}
            # Rerun one seed for each new kind of failure, because the first simulation saved no logs or history. If the
            # user has listed the seeds explicitly, also rerun each job's first failing seed, even if that kind of
            # failure has been seen before.
            if not keys <= self._rerun_signatures or (index == 0 and not cell.fresh):
                self._rerun_signatures |= keys
                rerun = make_job_to_rerun_failing_seed(
                    result.cell, cell, row.seed, str(self._folder.parent), self._folder.name
                )
                self._priority_jobs.append(rerun)

    def _build_campaign_report(self, *, ended: bool) -> CampaignReport:
        try:
            self._known_failures = read_known_failures(Path(self._metadata.known_failures_file))
        except UsageError as error:
            # The user may be in the middle of editing the file of known failures. Keep the previous list and continue.
            self._progress.print_message(f"using the list of known failures as it was before: {error}")
        self._results.apply_marks(self._marks)
        return CampaignReport(
            folder=self._folder,
            metadata=self._metadata,
            results=self._results,
            ended=ended,
            untried_seeds=self._scheduler.count_untried_seeds(),
            known=self._marks,
            groups=self._results.group_failures(),
            missing_clusters=self._scheduler.find_missing_clusters(self._pool.lacks_cluster) if ended else (),
            tolerate=self._campaign.tolerate,
            early_stops=self._early_stops,
            started_at=self._started_at,
        )
