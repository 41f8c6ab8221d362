"""Checks the history of a run while it is being written, so that the run can stop at its first violation.

Each workload gets its own checker process, so that a long linearizability search never delays the test. A workload's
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
import tempfile
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import IO, Any

from splitbrain.checker import rules
from splitbrain.checker.history import OK, EventPairer
from splitbrain.harness.diagnosis.failure import may_turn_out_as
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.invariant_checker import evaluate_response_invariant
from splitbrain.workloads.invariant_evaluation import InvariantError
from splitbrain.workloads.invariants import InvariantWorkload

VIOLATION_EXIT_CODE = 1
NO_IDLE_TIMEOUT_SECONDS = "1e9"


class StreamingChecks:
    """Runs one checker process for each workload. The checkers never outlive the harness.

    An anomaly that may get one of the `marked` signatures does not count, and ends the check of its workload.
    """

    def __init__(self, history: Path, workloads: Iterable[str], marked: Collection[str] = ()) -> None:
        self._marked = marked
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._outputs: dict[str, IO[bytes]] = {}  # that have not been read
        self._invariant_monitors: list[InvariantMonitor] = []
        self._has_violation = False
        for workload in workloads:
            if not (declaration := WORKLOADS[workload].invariants):
                self._outputs[workload] = output = tempfile.TemporaryFile()  # noqa: SIM115 - until `close`
                self._processes[workload] = _start_checker_process(history, workload, output)
            elif not self._may_be_marked(rules.BROKEN_INVARIANT):
                self._invariant_monitors.append(InvariantMonitor(history, declaration))

    def has_found_violation(self) -> bool:
        for workload in [each for each in self._outputs if self._processes[each].poll() == VIOLATION_EXIT_CODE]:
            with self._outputs.pop(workload) as output:
                self._has_violation |= not (self._marked and self._may_be_marked(_read_rule(output)))
        return self._has_violation or any(monitor.has_found_violation() for monitor in self._invariant_monitors)

    def _may_be_marked(self, rule: str) -> bool:
        return any(not rule or may_turn_out_as(rule, signature) for signature in self._marked)

    def workloads_with_dead_checker(self) -> list[str]:
        """Returns the workloads whose checker process has exited without finding a violation."""
        return [
            workload
            for workload, process in self._processes.items()
            if process.poll() not in {None, VIOLATION_EXIT_CODE}
        ]

    def close(self) -> list[str]:
        """Kills all checker processes. Returns the workloads whose checker had already crashed."""
        unchecked_workloads = self.workloads_with_dead_checker()
        for process in self._processes.values():
            process.kill()
            process.wait()
        for output in self._outputs.values():
            output.close()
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


def _read_rule(output: IO[bytes]) -> str:
    output.seek(0)
    try:
        return json.load(output).get("rule") or ""
    except ValueError:  # Python exits with the same status after an exception.
        return ""


def _start_checker_process(history: Path, workload: str, output: IO[bytes]) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-P", "-m", "splitbrain.checker", str(history)]
    command += ["--json", "--follow", "--idle", NO_IDLE_TIMEOUT_SECONDS, "--parent", str(os.getpid())]
    command += ["--workload", workload, "--model", WORKLOADS[workload].model]
    command += _model_options_to_argv(WORKLOADS[workload].options)
    if shutil.which("nice"):
        # The checker runs at low priority, so that it does not slow down the nodes and clients.
        command = ["nice", "-n", "10", *command]
    return subprocess.Popen(
        command,
        env={**os.environ, "OPENBLAS_NUM_THREADS": "1"},  # Otherwise numpy would start idle threads that spin.
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # Ctrl-C must reach only the harness, which then kills the checker.
    )


def _model_options_to_argv(options: Mapping[str, Any]) -> list[str]:
    argv = []
    for name, value in options.items():
        if name == "init":
            argv += ["--init", json.dumps(value)]
        else:
            argv.append(f"--{name.replace('_', '-')}")
    return argv
