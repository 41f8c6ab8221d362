"""Defines the interface of worker pools, and a pool that forks one local process per job.

A simulated run uses one core. The first run of each store, size and load runs alone, and the pool measures its CPU and
memory. As many as fit within the machine's limits then run in parallel. Later runs can raise the estimate.

Worker processes are killed if their parent dies.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
import traceback
from collections.abc import Callable, Hashable
from functools import partial
from multiprocessing import connection, get_context
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Protocol

import msgspec

from splitbrain.checker.scheduling.machine_limits import measure_cpu_quota, measure_memory_limit_bytes
from splitbrain.harness.campaigns.executors.preloading import preload_run_modules
from splitbrain.harness.campaigns.executors.usage_meter import Usage, UsageMeter
from splitbrain.harness.campaigns.jobs import (
    Job,
    JobResult,
    is_interrupted_without_failure,
    make_result_for_unstarted_run,
    run_job,
    summarize_run_for_campaign,
)
from splitbrain.harness.clusters.budget import MIN_CORES_PER_JOB, SHARE, USABLE_SHARE
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.process.pdeathsig import die_with_parent
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.runner.run_result import RunResult, make_interrupted_result
from splitbrain.harness.util.signals import STOP_SIGNALS, reset_interrupts_after_fork
from splitbrain.harness.util.text import escape_for_terminal

OVERCOMMIT_CORES = 0.25  # Parallel jobs may exceed the machine's CPU capacity by this many cores.
POLL_TIMEOUT_SECONDS = 0.5
JOB_TIMEOUT_MARGIN_SECONDS = 600.0
MEMORY_MARGIN = 1.5  # Other seeds may need more than the measured one.
SIMULATION_USAGE = Usage(1.0, 200 * 2**20)

JobRunner = Callable[[Job], JobResult]


class WorkerPool(Protocol):
    """Runs jobs in the background."""

    def lacks_cluster(self, _cluster: str) -> bool:
        """Returns True if no current worker can run this type of cluster, such as Docker. Jobs of that type wait."""
        return False

    def has_capacity_for(self, job: Job, /) -> bool:
        """Returns whether the job can start now."""

    def submit_job(self, job: Job) -> None:
        """Starts the job without waiting for its result."""

    def poll_results(self) -> list[JobResult]:
        """Returns the results of the jobs that have finished since the last call. Waits briefly if there are none.

        Raises `ResultsWriteError` if a run could not write its results.
        """

    def cancel_unrunnable_jobs(self) -> list[Job]:
        """Cancels and returns the submitted jobs that no worker can start. This is called when the campaign ends."""
        return []

    def count_active_jobs(self) -> int:
        """Returns the number of submitted jobs whose results have not been collected yet."""

    def interrupt_jobs(self) -> None:
        """Interrupts all jobs. A run in progress heals its faults, and its history so far is checked."""


class _JobProcess(msgspec.Struct):
    """A forked process and the job that it runs."""

    job: Job
    process: BaseProcess
    result_pipe: connection.Connection
    started_at: float
    timeout_seconds: float
    meter: UsageMeter | None
    interrupted: bool = False


class LocalProcessPool(WorkerPool):
    """Runs each job in a forked process.

    By default, the machine's CPU and memory limit how many jobs run in parallel. `max_jobs` overrides that limit.
    An interrupted job has a result only if it has found a violation, or with `keep_interrupted`.
    """

    def __init__(
        self,
        timeout_seconds: float = 0.0,
        cores: int = 0,
        job_runner: JobRunner = run_job,
        max_jobs: int = 0,
        *,
        keep_interrupted: bool = False,
    ) -> None:
        self._keep_interrupted = keep_interrupted
        self._max_jobs = max_jobs
        self._cores = cores or measure_cpu_quota()
        self._memory_bytes = measure_memory_limit_bytes()
        self._timeout_seconds = timeout_seconds
        self._job_runner = job_runner
        self._workers: list[_JobProcess] = []
        self._usages: dict[Hashable, Usage] = {}
        self._pending_error: ResultsWriteError | None = None

    def _find_usage(self, job: Job) -> Usage | None:
        return SIMULATION_USAGE if job.plan.cluster == "sim" else self._usages.get(_get_usage_key(job.plan))

    def has_capacity_for(self, job: Job) -> bool:
        if self._max_jobs:
            return len(self._workers) < self._max_jobs
        if not self._workers:
            return True
        usages = list(map(self._find_usage, (job, *(worker.job for worker in self._workers))))
        known = list(filter(None, usages))
        cores = sum(max(each.cores, MIN_CORES_PER_JOB) for each in known)
        memory_bytes = MEMORY_MARGIN * sum(each.memory_bytes for each in known)
        return all(usages) and cores <= self._cores + OVERCOMMIT_CORES and memory_bytes <= self._memory_bytes

    def _count_parallel_jobs(self, job: Job) -> int:
        """Returns among how many jobs this one must expect to share the machine."""
        if self._max_jobs or not (usage := self._find_usage(job)):
            return self._max_jobs or len(self._workers) + 1
        by_cores = (self._cores + OVERCOMMIT_CORES) / max(usage.cores, MIN_CORES_PER_JOB)
        by_memory = USABLE_SHARE * self._memory_bytes / (MEMORY_MARGIN * max(1, usage.memory_bytes))
        return max(1, int(min(by_cores, by_memory)))

    def _run_job_with_share(self, jobs: int, job: Job) -> JobResult:
        SHARE.jobs, SHARE.memory_bytes = jobs, self._memory_bytes
        return self._job_runner(job)

    def submit_job(self, job: Job) -> None:
        # Forking is faster than starting a new interpreter, which would have to import everything again. It is safe
        # here, because this process has only one thread.
        preload_run_modules(job.plan.cluster)
        context = get_context("fork")
        read_end, write_end = context.Pipe(duplex=False)
        runner = partial(self._run_job_with_share, self._count_parallel_jobs(job))
        process = context.Process(target=_run_job_in_child, args=(job, runner, write_end, os.getpid()))
        process.start()
        write_end.close()
        assert process.pid
        measured = [_get_usage_key(each.job.plan) for each in self._workers if each.meter]
        needs_meter = not self._max_jobs and job.plan.cluster != "sim" and _get_usage_key(job.plan) not in measured
        worker = _JobProcess(
            job=job,
            process=process,
            result_pipe=read_end,
            started_at=time.monotonic(),
            timeout_seconds=compute_job_timeout_seconds(job, self._timeout_seconds),
            meter=UsageMeter(process.pid) if needs_meter else None,
        )
        self._workers.append(worker)

    def poll_results(self) -> list[JobResult]:
        if self._pending_error is not None:
            pending_error, self._pending_error = self._pending_error, None
            raise pending_error
        ready_pipes = connection.wait([worker.result_pipe for worker in self._workers], timeout=POLL_TIMEOUT_SECONDS)
        results = []
        for worker in list(self._workers):
            if worker.meter:
                worker.meter.sample_processes()
            is_ready = worker.result_pipe in ready_pipes
            timed_out = not is_ready and time.monotonic() > worker.started_at + worker.timeout_seconds
            if timed_out:
                worker.process.kill()
            elif not is_ready:
                continue
            try:
                results.append(self._reap_worker(worker, timed_out=timed_out))
            except ResultsWriteError as error:
                # The error is saved and raised by the next poll, so that this poll can still return the other workers'
                # results.
                self._pending_error = error
        return [result for result in results if result is not None]

    def _reap_worker(self, worker: _JobProcess, *, timed_out: bool) -> JobResult | None:
        """Waits for a worker process to exit, and returns its job's result.

        Returns None if the job was interrupted before it had a verdict.
        """
        self._workers.remove(worker)
        result: JobResult | Exception | None = None
        if not timed_out:
            with contextlib.suppress(EOFError, OSError):
                result = worker.result_pipe.recv()
        worker.result_pipe.close()
        worker.process.join()
        if isinstance(result, Exception):
            raise result
        may_drop = worker.interrupted and not self._keep_interrupted
        if may_drop and (result is None or is_interrupted_without_failure(result.record)):
            return None
        if timed_out:
            return make_timed_out_job_result(worker.job, worker.timeout_seconds)
        if result is None:
            return make_failed_job_result(
                worker.job, f"the process of this run {_describe_process_exit(worker.process)}"
            )
        if worker.meter:
            if worker.job.plan.cluster == "docker" and result.record.run:
                with contextlib.suppress(OSError):
                    worker.meter.add_containers(Path(result.record.run))
            key, usage = _get_usage_key(worker.job.plan), worker.meter.compute_usage()
            earlier = self._usages.get(key, usage)
            self._usages[key] = Usage(max(usage.cores, earlier.cores), max(usage.memory_bytes, earlier.memory_bytes))
        return result

    def count_active_jobs(self) -> int:
        return len(self._workers) + (self._pending_error is not None)

    def interrupt_jobs(self) -> None:
        # A command that a script has started in the background ignores SIGINT, and so do its jobs.
        stop_signal = signal.SIGTERM if signal.getsignal(signal.SIGINT) == signal.SIG_IGN else signal.SIGINT
        for worker in self._workers:
            worker.interrupted = True
            if worker.job.keeps_folder and worker.process.pid is not None:
                if worker.process.is_alive():  # The start of a process reaps those that have ended.
                    os.kill(worker.process.pid, stop_signal)
            else:
                worker.process.kill()


def compute_job_timeout_seconds(job: Job, configured_seconds: float) -> float:
    """Returns the number of seconds after which a job is killed.

    This is `configured_seconds`, unless that is 0. The default is ten times the job's planned duration, plus a margin.
    """
    return configured_seconds or 10 * job.plan.seconds * len(job.seeds) + JOB_TIMEOUT_MARGIN_SECONDS


def make_failed_job_result(job: Job, reason: str) -> JobResult:
    """Returns the result for a job that could not finish because of an infrastructure error."""
    return _wrap_in_job_result(job, make_result_for_unstarted_run(job.plan, reason))


def make_timed_out_job_result(job: Job, seconds: float) -> JobResult:
    """On real nodes this is an unexplained failure, since waiting for a store that hangs makes a run long."""
    reason = f"the process of this run was killed after {seconds:.0f} s, its time limit"
    record = make_result_for_unstarted_run(job.plan, reason)
    record.wall_seconds = seconds
    if job.plan.cluster != "sim":
        record.findings = [Finding(Outcome.INFRASTRUCTURE, Check.LIVENESS, "time-limit", evidence=reason)]
    return _wrap_in_job_result(job, record)


def _wrap_in_job_result(job: Job, record: RunResult) -> JobResult:
    return JobResult(job.cell, job.number, record, [summarize_run_for_campaign(record)], is_rerun=job.is_rerun)


def _describe_process_exit(process: BaseProcess) -> str:
    exit_code = process.exitcode or 0
    if exit_code == -signal.SIGKILL:
        return f"was killed by signal {-exit_code}, perhaps for lack of memory"
    if exit_code < 0:
        return f"was killed by signal {-exit_code}"
    return f"exited with status {exit_code}"


def _run_job_in_child(job: Job, job_runner: JobRunner, result_pipe: connection.Connection, parent_pid: int) -> None:
    """Runs one job in a forked process. Ctrl-C on the terminal reaches only the parent, which forwards it."""
    os.setpgid(0, 0)
    die_with_parent(parent_pid)
    exit_status = 1
    try:
        reset_interrupts_after_fork()
        result = job_runner(job)
        _ignore_stop_signals()
        result_pipe.send(result)
        exit_status = 0
    except ResultsWriteError as error:
        result_pipe.send(error)
    except KeyboardInterrupt:
        _ignore_stop_signals()  # One may arrive twice: directly, and forwarded by the parent.
        result_pipe.send(_wrap_in_job_result(job, make_interrupted_result(job.plan)))
    except BaseException:  # noqa: BLE001 - the parent sees only the exit status, so the traceback is printed here
        sys.stderr.write(escape_for_terminal(traceback.format_exc()))
    finally:
        result_pipe.close()
        sys.stderr.flush()
        os._exit(exit_status)


def _ignore_stop_signals() -> None:
    """They would tear the result that this process is about to send."""
    for signal_number in STOP_SIGNALS:
        signal.signal(signal_number, signal.SIG_IGN)


def _get_usage_key(plan: Plan) -> Hashable:
    return plan.cluster, plan.system, plan.nodes, plan.rate
