"""Checks the history of a run while it is being written, so that the run can stop at its first violation.

The checker has a process of its own, so that a long linearizability search never delays the test. A workload's
invariants need no search, so the harness evaluates them itself. These checks serve only to stop the run early. The
verdict always comes from checking the whole history after the run.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any

from splitbrain.checker import rules
from splitbrain.checker.history import OK, EventPairer
from splitbrain.harness.diagnosis.failure import may_turn_out_as
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.invariant_checker import evaluate_response_invariant
from splitbrain.workloads.invariant_evaluation import InvariantError
from splitbrain.workloads.invariants import InvariantWorkload

CHECKER_MODULE = "splitbrain.harness.driver.streaming_check_process"
PIPE_CAPACITY_BYTES = 1 << 16


class StreamingChecks:
    """Runs the checker process, which never outlives the harness.

    An anomaly that may get one of the `marked` signatures does not count, and ends the check of its workload.
    """

    def __init__(self, history: Path, workloads: Iterable[str], marked: Collection[str] = ()) -> None:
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
        self._process = _start_checker_process(history, self._searched) if self._searched else None

    def has_found_violation(self) -> bool:
        self._read_endings()
        return self._has_violation or any(monitor.has_found_violation() for monitor in self._invariant_monitors)

    def _read_endings(self) -> None:
        if self._process is None or self._process.stdout is None or self._process.stdout.closed:
            return
        lines: bytes | None = self._process.stdout.read(PIPE_CAPACITY_BYTES)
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
        if self._process is not None:
            with self._process:  # closes the pipe and waits
                self._process.kill()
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


def _start_checker_process(history: Path, workloads: Iterable[str]) -> subprocess.Popen[bytes]:
    models = {name: (WORKLOADS[name].model, dict(WORKLOADS[name].options)) for name in workloads}
    command = [sys.executable, "-P", "-m", CHECKER_MODULE, str(history), str(os.getpid()), json.dumps(models)]
    if shutil.which("nice"):
        # The checker runs at low priority, so that it does not slow down the nodes and clients.
        command = ["nice", "-n", "10", *command]
    process = subprocess.Popen(
        command,
        bufsize=0,
        env={**os.environ, "OPENBLAS_NUM_THREADS": "1"},  # Otherwise numpy would start idle threads that spin.
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # Ctrl-C must reach only the harness, which then kills the checker.
    )
    assert process.stdout is not None
    os.set_blocking(process.stdout.fileno(), False)
    return process
