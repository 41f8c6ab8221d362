"""Checks the keys of a large history in worker processes. If a worker dies or times out, its key gets no verdict.

Each worker has a memory limit. It is killed at its deadline, because not every algorithm checks the clock.

Workers are forked where that is safe (see `can_fork`), and then inherit the history. Where forking is unsafe, workers
are used only if the user asked for them. They then start as new Python processes and get their operations through a
pipe.

A worker ignores Ctrl-C, which its parent handles. When the parent exits, Linux kills the worker (see PR_SET_PDEATHSIG
in prctl(2)). On other systems, the worker exits when its pipe is closed.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import os
import pickle
import resource
import signal
import sys
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ..budget import Budget, BudgetMeter
from ..history import Op
from ..models.base import Model
from ..verdict import GaveUp
from . import key_check
from .key_check import KeyCheck, KeyResult

if TYPE_CHECKING:  # `multiprocessing` is imported late, because a short check starts no workers.
    from multiprocessing.connection import Connection
    from multiprocessing.process import BaseProcess

IN_PROCESS_SECONDS = 0.2
"""How long keys are checked in this process before workers are started. Two workers pay only for more work."""

_PR_SET_PDEATHSIG = 1
_STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}
# A worker is killed when its task has run for `time budget * _DEADLINE_FACTOR + _DEADLINE_GRACE_SECONDS`.
_DEADLINE_FACTOR = 1.1
_DEADLINE_GRACE_SECONDS = 0.5
_POLL_SECONDS = 0.1
_MEMORY_HEADROOM_BYTES = 192 << 20
"""The memory that a worker may allocate beyond its budget. Half of it goes to compiled code and to the libraries that
numba loads, one of which hangs forever if an allocation fails."""


class _KeyTask(NamedTuple):
    """A request to a worker to check one key. `check_index` is the key's index in the pool's list of checks.

    `operations` is None for a forked worker, which already has the history in its memory.
    """

    check_index: int
    budget: Budget
    operations: list[Op] | None


class _WorkerSetup(NamedTuple):
    """The data that a worker gets when it starts. `inherited_operations` is empty unless the worker is forked."""

    model: Model
    hard: bool
    memory_bytes: int | None
    parent_pid: int
    inherited_operations: list[Sequence[Op]]


class _RunningTask(NamedTuple):
    check_index: int
    deadline_seconds: float | None  # The deadline is measured on the same clock as `BudgetMeter.elapsed_seconds`.


def can_fork() -> bool:
    """Returns whether it is safe to fork right now, which requires Linux and a single thread.

    If another thread held a lock during the fork, the lock would stay locked in the child forever.
    """
    return sys.platform == "linux" and threading.active_count() == 1


def can_use_workers(model: Model, *, requested: bool) -> bool:
    """Returns whether worker processes can be used. `requested` says whether the user explicitly asked for them.

    Where fork is unavailable, workers are used only on request, because each worker has to import the main script
    again. A script without an `if __name__ == "__main__"` guard would then do all its work twice.
    """
    import multiprocessing

    if multiprocessing.current_process().daemon:
        return False  # This process is a worker itself, and daemonic processes may not have children.
    if can_fork():
        return True
    try:
        pickle.dumps(model)
    except (pickle.PicklingError, AttributeError, TypeError):
        return False
    return requested


class KeyWorkerPool:
    """Checks a history's keys in parallel, in at most `workers` processes that share the memory budget equally."""

    def __init__(
        self, model: Model, checks: Sequence[KeyCheck], *, workers: int, hard: bool, meter: BudgetMeter
    ) -> None:
        import multiprocessing

        self._checks = checks
        self._meter = meter
        self._worker_count = min(workers, len(checks))
        self._bytes_per_worker = None
        if meter.budget.bytes is not None:
            self._bytes_per_worker = meter.budget.bytes // self._worker_count
        self._uses_fork = can_fork()
        self._context: Any
        if self._uses_fork:
            self._context = multiprocessing.get_context("fork")
            inherited_operations = [check.operations for check in checks]
        else:
            self._context = multiprocessing.get_context("spawn")
            inherited_operations = []
        self._setup = _WorkerSetup(model, hard, self._bytes_per_worker, os.getpid(), inherited_operations)
        # Each worker is identified by the parent's end of its pipe.
        self._processes: dict[Connection, BaseProcess] = {}
        self._running: dict[Connection, _RunningTask] = {}

    def run(self, make_share: Callable[[int], BudgetMeter], on_result: Callable[[KeyCheck], None]) -> None:
        """Checks every key, and calls `on_result` as soon as a key's result arrives.

        `make_share` returns the budget for the next key, given how many keys are unfinished.
        """
        from multiprocessing.connection import Connection, wait

        pending = list(reversed(range(len(self._checks))))
        try:
            while pending or self._running:
                while pending and len(self._running) < self._worker_count:
                    share = make_share(len(pending) + len(self._running))
                    self._send_object_to_worker(pending.pop(), share, on_result)
                for connection in wait(list(self._running), _POLL_SECONDS):
                    assert isinstance(connection, Connection)
                    self._receive_result(connection, on_result)
                self._kill_overdue_workers(on_result)
                if self._meter.on_progress is not None:
                    self._meter.on_progress()
        finally:
            self._kill_all_workers()

    def _send_object_to_worker(self, index: int, share: BudgetMeter, on_result: Callable[[KeyCheck], None]) -> None:
        """Asks an idle or new worker to check one key. If no worker can be started, checks the key in this process."""
        check = self._checks[index]
        idle_connections = (connection for connection in self._processes if connection not in self._running)
        connection = next(idle_connections, None) or self._start_worker()
        if connection is None:
            check.record_result(key_check.check_key(self._setup.model, check.operations, share, hard=self._setup.hard))
            on_result(check)
            return
        budget = Budget(steps=share.budget.steps, seconds=share.budget.seconds, bytes=self._bytes_per_worker)
        deadline = None
        if budget.seconds is not None:
            deadline = self._meter.elapsed_seconds() + _DEADLINE_FACTOR * budget.seconds + _DEADLINE_GRACE_SECONDS
        self._running[connection] = _RunningTask(index, deadline)
        operations = None
        if not self._uses_fork:
            operations = list(check.operations)
        with contextlib.suppress(OSError):  # If the worker is dead, `_receive_result` will notice.
            connection.send(_KeyTask(index, budget, operations))

    def _start_worker(self) -> Connection | None:
        """Starts a worker and returns the connection to it, or None if the system cannot create another process."""
        parent_end, worker_end = self._context.Pipe()
        inherited_connections = []
        if self._uses_fork:
            inherited_connections = [parent_end, *self._processes]
        process = self._context.Process(
            target=_run_worker, args=(worker_end, inherited_connections, self._setup), daemon=True
        )
        # SIGINT is blocked here, since a Ctrl-C between the fork and the worker's signal setup would print a traceback.
        previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
        try:
            process.start()
            self._processes[parent_end] = process
        except OSError:
            return None
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)
            worker_end.close()
        return parent_end  # type: ignore[no-any-return]

    def _receive_result(self, connection: Connection, on_result: Callable[[KeyCheck], None]) -> None:
        check = self._checks[self._running.pop(connection).check_index]
        try:
            result: KeyResult = connection.recv()
        except (EOFError, OSError):
            result = _dead_worker_result(self._reap_worker(connection))
        self._meter.add_steps(result.steps)
        check.record_result(result)
        on_result(check)

    def _reap_worker(self, connection: Connection) -> int:
        """Removes a dead worker from the pool and returns its exit code, which is -N if signal N killed it."""
        process = self._processes.pop(connection)
        connection.close()
        process.join()
        return process.exitcode or 0

    def _kill_overdue_workers(self, on_result: Callable[[KeyCheck], None]) -> None:
        """Kills the workers that have overrun their deadline.

        A worker normally stops by itself, but it cannot check the clock while it is inside one long computation.
        """
        now = self._meter.elapsed_seconds()
        for connection, task in list(self._running.items()):
            if task.deadline_seconds is None or now < task.deadline_seconds:
                continue
            self._running.pop(connection)
            self._processes[connection].kill()
            self._reap_worker(connection)
            check = self._checks[task.check_index]
            check.record_result(KeyResult(GaveUp("its share of the budget was used up in a single long step")))
            on_result(check)

    def _kill_all_workers(self) -> None:
        for connection, process in self._processes.items():
            process.kill()
            connection.close()
        for process in self._processes.values():
            process.join()
        self._processes.clear()
        self._running.clear()


def _dead_worker_result(exit_code: int) -> KeyResult:
    if exit_code < 0:
        reason = f"its worker process was ended by {signal.Signals(-exit_code).name}"
    else:
        reason = f"its worker process was ended with exit status {exit_code}"
    out_of_memory = exit_code == -signal.SIGKILL  # The kernel's OOM killer sends SIGKILL.
    if out_of_memory:
        reason += ", as the system does when memory runs out"
    return KeyResult(GaveUp(reason), out_of_memory=out_of_memory)


def _run_worker(connection: Connection, inherited_connections: Sequence[Connection], setup: _WorkerSetup) -> None:
    """Runs a worker's main loop, which receives keys to check and sends back results until the pipe is closed."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for signal_number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(signal_number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
    _die_with_parent(setup.parent_pid)
    # A forked worker inherits the parent's ends of the pipes, and must close them.
    # A pipe reports end of file only once all copies of its other end are closed.
    # With these copies open, a worker would never see the end of file when the parent exits.
    for inherited in inherited_connections:
        inherited.close()
    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # OpenBLAS threads are not needed in a worker, and take 32 MB per core.
    gc.freeze()  # A garbage collection would write to the pages inherited from the parent, and trigger copy-on-write.
    _limit_memory(setup.memory_bytes)
    while True:
        try:
            task: _KeyTask = connection.recv()
        except EOFError:
            return
        operations: Sequence[Op] | None = task.operations
        if operations is None:
            operations = setup.inherited_operations[task.check_index]
        meter = BudgetMeter(task.budget, "its share of the budget")
        connection.send(key_check.check_key(setup.model, operations, meter, hard=setup.hard))


def _die_with_parent(parent_pid: int) -> None:
    """Asks Linux to kill this process when its parent exits for any reason."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != parent_pid:  # The parent exited before the prctl call took effect.
            os.kill(os.getpid(), signal.SIGKILL)


def _limit_memory(budget_bytes: int | None) -> None:
    """Limits this process's memory, so that a runaway check gets `MemoryError` instead of being OOM-killed.

    The limit is somewhat higher than `budget_bytes`.
    """
    if budget_bytes is None or sys.platform != "linux":
        return
    with open("/proc/self/status", encoding="ascii") as status:
        data_bytes = next(int(line.split()[1]) * 1024 for line in status if line.startswith("VmData"))
    limit_bytes = data_bytes + budget_bytes + budget_bytes // 4 + _MEMORY_HEADROOM_BYTES
    resource.setrlimit(resource.RLIMIT_DATA, (limit_bytes, resource.getrlimit(resource.RLIMIT_DATA)[1]))
