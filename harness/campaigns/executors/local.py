"""Who carries out errands: processes of this machine, one for each, as many at once as it has cores for.

A simulated run takes one core. What a cluster of real nodes takes is not known beforehand: the first run of each kind has the machine for itself,
and is measured. Each process ends with this one, however that ends.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
import traceback
from collections.abc import Callable
from multiprocessing import connection, get_context
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, Protocol

import msgspec

from splitbrain.harness.analysis.findings import INTERRUPTED_MESSAGE
from splitbrain.harness.campaigns.jobs import Job, JobResult, is_interrupted, make_empty_result, run_job, to_seed_result
from splitbrain.harness.process.pdeathsig import die_with_parent
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.util import signals as interrupts
from splitbrain.harness.util.text import escape_for_terminal

LEAST_COST = 0.5
ROUNDING = 0.25  # of a core: so much more may be asked of the machine
LOOK_SECONDS = 0.5
SPARE_SECONDS = 600.0  # beyond what a run is planned to take
STATISTICS = Path("/proc/stat")

JobRunner = Callable[[Job], JobResult]


class WorkerPool(Protocol):
    """Whoever carries out errands."""

    def lacks_cluster(self, _cluster: str) -> bool:
        """Whether nobody here can run such clusters at the moment."""
        return False

    def has_capacity_for(self, errand: Job) -> bool:
        """Whether this one may begin now."""

    def submit_job(self, errand: Job) -> None:
        """Has it done."""

    def poll_results(self) -> list[JobResult]:
        """What has come of errands since the last call; waits for a moment if there is nothing. Raises `StoreError`."""

    def cancel_unrunnable_jobs(self) -> list[Job]:
        """The campaign is over: returns the errands that nobody can begin, which are no longer under way."""
        return []

    def count_active_jobs(self) -> int:
        """How many errands are under way."""

    def interrupt_jobs(self) -> None:
        """Somebody wants it all to end: runs that are under way heal, and are judged by what they have seen."""


class _Worker(msgspec.Struct):
    """A process and its errand."""

    errand: Job
    process: Any  # a BaseProcess
    pipe: Any  # a Connection
    cost: float
    begun: float
    limit: float  # seconds after which it is ended
    machine: float | None  # the processor time of the machine when it began, if it has that for itself and is measured
    interrupted: bool = False


class LocalProcessPool(WorkerPool):
    """A process for each errand."""

    def __init__(self, timeout: float = 0.0, cores: int = 0, job_runner: JobRunner = run_job) -> None:
        self._cores = cores or os.cpu_count() or 1
        self._timeout = timeout
        self._work = job_runner
        self._workers: list[_Worker] = []
        self._costs: dict[str, float] = {"sim": 1.0}  # by cluster, in cores
        self._trouble: ResultsWriteError | None = None  # that one of them had, and nobody has heard of yet

    def _cost(self, errand: Job) -> float:
        return self._costs.get(errand.plan.cluster, float(self._cores))

    def has_capacity_for(self, errand: Job) -> bool:
        taken = sum(worker.cost for worker in self._workers)
        return not self._workers or taken + self._cost(errand) <= self._cores + ROUNDING

    def submit_job(self, errand: Job) -> None:
        # Forked: it has everything imported already, and this process has no threads.
        context = get_context("fork")
        mine, theirs = context.Pipe(duplex=False)
        process = context.Process(target=_run_worker, args=(errand, self._work, theirs, os.getpid()))
        process.start()
        theirs.close()
        machine = processor_time() if errand.plan.cluster not in self._costs else None
        limit, now = limit_of(errand, self._timeout), time.monotonic()
        self._workers.append(_Worker(errand, process, mine, self._cost(errand), now, limit, machine))

    def poll_results(self) -> list[JobResult]:
        if self._trouble is not None:
            trouble, self._trouble = self._trouble, None
            raise trouble
        ready = connection.wait([worker.pipe for worker in self._workers], timeout=LOOK_SECONDS)
        done = []
        for worker in list(self._workers):
            late = time.monotonic() > worker.begun + worker.limit and worker.pipe not in ready
            if late:
                worker.process.kill()
            if late or worker.pipe in ready:
                try:
                    done.append(self._result(worker, late=late))
                except ResultsWriteError as error:
                    self._trouble = error  # told next time: what the others have found comes first
        return [each for each in done if each is not None]

    def _result(self, worker: _Worker, *, late: bool) -> JobResult | None:
        """What a process has said, or why it has said nothing; None if that was asked of it."""
        self._workers.remove(worker)
        done = None
        with contextlib.suppress(EOFError):
            done = None if late else worker.pipe.recv()
        worker.pipe.close()
        worker.process.join()
        if isinstance(done, Exception):
            raise done
        if worker.interrupted and (done is None or is_interrupted(done.record)):
            return None
        if done is None:
            why = f"was ended after {worker.limit:.0f} s, its time limit" if late else _fate(worker.process)
            return without_result(worker.errand, f"the process of this run {why}")
        if worker.machine is not None:
            share = (processor_time() - worker.machine) / (time.monotonic() - worker.begun)
            self._costs[worker.errand.plan.cluster] = min(max(share, LEAST_COST), float(self._cores))
        return done  # type: ignore[no-any-return]

    def count_active_jobs(self) -> int:
        return len(self._workers) + (self._trouble is not None)

    def interrupt_jobs(self) -> None:
        for worker in self._workers:
            worker.interrupted = True
            if worker.errand.keeps_folder:
                os.kill(worker.process.pid, signal.SIGINT)
            else:
                worker.process.kill()


def limit_of(errand: Job, timeout: float) -> float:
    """Seconds after which an errand is ended; `timeout`: what the campaign's file says, 0 if it says nothing."""
    return timeout or 10 * errand.plan.seconds * len(errand.seeds) + SPARE_SECONDS


def without_result(errand: Job, why: str, outcome: str = "infrastructure") -> JobResult:
    """What came of an errand of which nothing came."""
    record = make_empty_result(errand.plan, why, outcome)
    return JobResult(errand.cell, errand.number, record, [to_seed_result(record)], is_rerun=errand.is_rerun)


def _fate(process: BaseProcess) -> str:
    code = process.exitcode or 0
    killed = f"was killed by signal {-code}, perhaps for lack of memory"
    return killed if code < 0 else f"ended by itself with status {code}"


def _run_worker(errand: Job, work: JobRunner, pipe: connection.Connection, parent_pid: int) -> None:
    """Runs one job in a forked process. Ctrl-C on the terminal reaches only the parent, which forwards it."""
    os.setpgid(0, 0)
    die_with_parent(parent_pid)
    status = 1
    try:
        interrupts.reset_interrupts_after_fork()
        pipe.send(work(errand))
        status = 0
    except ResultsWriteError as error:
        pipe.send(error)
    except KeyboardInterrupt:  # nothing came of it
        for each in (signal.SIGINT, signal.SIGTERM):
            signal.signal(each, signal.SIG_IGN)  # it is told once more where a whole group is
        pipe.send(without_result(errand, INTERRUPTED_MESSAGE, "inconclusive"))
    except BaseException:  # noqa: BLE001 - the other side hears that it ended; here stands why
        sys.stderr.write(escape_for_terminal(traceback.format_exc()))
    finally:
        pipe.close()
        sys.stderr.flush()
        os._exit(status)


def processor_time() -> float:
    """Seconds that the cores of this machine have worked, all together; of a container's host, where that is all there is to see."""
    try:
        whole = STATISTICS.read_text(encoding="ascii").splitlines()[0]
        user, nice, system, _idle, _wait, *interrupts = map(int, whole.split()[1:8])
    except (OSError, ValueError):
        return 0.0
    return (user + nice + system + sum(interrupts)) / os.sysconf("SC_CLK_TCK")
