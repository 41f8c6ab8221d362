"""Checks the history of a run while it is being written, so that the run can stop at its first violation.

The checker has a process of its own, so that a long linearizability search never delays the test. A workload's
invariants need no search, so the harness evaluates them itself. These checks serve only to stop the run early. The
verdict always comes from checking the whole history after the run.
"""

from __future__ import annotations

import contextlib
import importlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Collection, Iterable
from functools import partial
from io import FileIO
from pathlib import Path
from typing import Any

from splitbrain.checker import rules
from splitbrain.checker.history import OK, EventPairer
from splitbrain.checker.scheduling.worker_pool import can_fork
from splitbrain.harness.diagnosis.failure import may_turn_out_as
from splitbrain.harness.process.forked_child import run_module_main, start_forked_child
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.invariant_checker import evaluate_response_invariant
from splitbrain.workloads.invariant_evaluation import InvariantError
from splitbrain.workloads.invariants import InvariantWorkload

CHECKER_MODULE = "splitbrain.harness.driver.streaming_check_process"
PIPE_CAPACITY_BYTES = 1 << 16
# The loop asks for violations after every event, but the checker looks at the history only four times a second.
READ_INTERVAL_SECONDS = 0.02


class CheckerProcess:
    """Starts the process, which then waits for `begin`. It never outlives the harness.

    Create it before the threads of a run. It is then forked, which saves importing the checker for each run.
    """

    def __init__(self) -> None:
        (input_fd, request_fd), (ending_fd, output_fd) = os.pipe(), os.pipe()
        self._requests, self.endings = FileIO(request_fd, "w"), FileIO(ending_fd)
        os.set_blocking(ending_fd, False)
        self._process: subprocess.Popen[bytes] | None = None
        with FileIO(input_fd), FileIO(output_fd, "w"), FileIO(os.devnull, "w") as devnull:
            if can_fork():
                main = partial(run_module_main, importlib.import_module(CHECKER_MODULE))
                self._pid = start_forked_child(main, (input_fd, output_fd, devnull.fileno()))
                return
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", CHECKER_MODULE],
                env={**os.environ, "OPENBLAS_NUM_THREADS": "1"},  # Otherwise numpy would start idle threads that spin.
                stdin=input_fd,
                stdout=output_fd,
                stderr=devnull,
                start_new_session=True,  # Ctrl-C must reach only the harness, which then kills the checker.
            )

    def begin(self, history: Path, workloads: Iterable[str]) -> None:
        models = {name: (WORKLOADS[name].model, dict(WORKLOADS[name].options)) for name in workloads}
        with contextlib.suppress(BrokenPipeError):  # The end of `endings` shows that the process has died.
            self._requests.write(f"{json.dumps([str(history), os.getpid(), models])}\n".encode())

    def close(self) -> None:
        """Kills the process. May be called twice."""
        if self.endings.closed:
            return
        self._requests.close()
        self.endings.close()
        if self._process:
            self._process.kill()
            self._process.wait()
        else:
            with contextlib.suppress(ProcessLookupError, ChildProcessError):  # if SIGCHLD is ignored
                os.kill(self._pid, signal.SIGKILL)
                os.waitpid(self._pid, 0)


class StreamingChecks:
    """Follows the checks of a run, and closes their `process` at its end. By default it starts one.

    An anomaly that may get one of the `marked` signatures does not count, and ends the check of its workload.
    """

    def __init__(
        self,
        history: Path,
        workloads: Iterable[str],
        marked: Collection[str] = (),
        process: CheckerProcess | None = None,
    ) -> None:
        self._marked = marked
        self._searched: list[str] = []  # the workloads of the process
        self._rules: dict[str, str | None] = {}  # of those whose check has ended; None if without an anomaly
        self._invariant_monitors: list[InvariantMonitor] = []
        self._has_violation = False
        for workload in workloads:
            if not (declaration := WORKLOADS[workload].invariants):
                self._searched.append(workload)
            elif not self._may_be_marked(rules.BROKEN_INVARIANT):
                self._invariant_monitors.append(InvariantMonitor(history, declaration))
        self._next_read_seconds = 0.0
        self._process = process or CheckerProcess()
        self._process.begin(history, self._searched)

    def has_found_violation(self) -> bool:
        if (now_seconds := time.monotonic()) >= self._next_read_seconds:
            self._next_read_seconds = now_seconds + READ_INTERVAL_SECONDS
            self._read_endings()
        return self._has_violation or any(monitor.has_found_violation() for monitor in self._invariant_monitors)

    def _read_endings(self) -> None:
        if self._process.endings.closed:
            return
        lines: bytes | None = self._process.endings.read(PIPE_CAPACITY_BYTES)
        if lines == b"":  # The process has exited. None would mean that it has written nothing new.
            self._rules = dict.fromkeys(self._searched) | self._rules
        for workload, rule in map(json.loads, (lines or b"").splitlines()):
            self._rules[workload] = rule
            self._has_violation |= rule is not None and not self._may_be_marked(rule)

    def _may_be_marked(self, rule: str) -> bool:
        return any(not rule or may_turn_out_as(rule, signature) for signature in self._marked)

    def workloads_with_dead_checker(self) -> list[str]:
        """Returns the workloads whose check has ended without finding an anomaly."""
        self._read_endings()
        return [workload for workload, rule in self._rules.items() if rule is None]

    def close(self) -> list[str]:
        """Kills the checker process. Returns the workloads whose check had already crashed."""
        unchecked_workloads = self.workloads_with_dead_checker()
        self._process.close()
        return unchecked_workloads


class InvariantMonitor:
    """Follows the history file as it grows, and checks each new response against a workload's invariants."""

    def __init__(self, history: Path, declaration: InvariantWorkload) -> None:
        self._history = history
        self._declaration = declaration
        self._offset = 0
        self._pairer = EventPairer()
        self._has_violation = False

    def has_found_violation(self) -> bool:
        for event in self._read_new_events():
            op = self._pairer.add_event(event) if event.get("workload") == self._declaration.name else None
            if op is not None and op.type == OK:
                # If the invariant's own code has a bug, ignore the error here. The final check of the history reports
                # it.
                with contextlib.suppress(InvariantError):
                    self._has_violation |= evaluate_response_invariant(self._declaration, op) is not None
        return self._has_violation

    def _read_new_events(self) -> list[dict[str, Any]]:
        if not self._history.exists():
            return []
        with self._history.open("rb") as file:
            file.seek(self._offset)
            lines = [line for line in file if line.endswith(b"\n")]
        self._offset += sum(map(len, lines))
        return [json.loads(line) for line in lines]
