"""Kills a node at a crash point of its very first start, before the cluster has formed.

This happens while the cluster is being opened, so the run loop cannot do it. Afterwards the crash is added to the
schedule as a fault with the phase `first-start`. The loop only reports that fault, and a replay finds it there.

A node that cannot start after this crash is accused. So a search first lets one first start run to its end: that shows
the points, and that the node starts without a crash.
"""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Any

import msgspec

from splitbrain.harness.analysis.run_log import NodeExit, RunLog
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_coverage import CoverageRecord, CrashAttempt, CrashChoice, CrashCoverage, NodePhase
from splitbrain.harness.disk.interface import Disks, TrapMode
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.faults.crash_parameters import validate_crash_parameters
from splitbrain.harness.faults.crash_series import CRASH_METHODS, SYSCALL_TIMEOUT_SECONDS, build_crash_trap
from splitbrain.harness.faults.describe_crash import FIRST_START_ADVICE, Crash, crashes_to_parameters, describe_crashes
from splitbrain.harness.faults.fault_type import shuffled_copy
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram
from splitbrain.harness.util.errors import HostError

FAULT_ID = f"{CRASH.name}-0"
KIND = "kill"  # what a node writes during its first start, perhaps through the adapter's scripts, need not be synced
REPEAT_SHARE = 1 / 4  # of the runs, once every point was tried
POLL_SECONDS = 0.05
START_SECONDS = 20.0
QUIET_SECONDS = 1.0  # a node that listens and has reached no new point for this long has started
MAX_STARTS = 3  # a node may clean up after the crash and exit, and count on its supervisor
SHELLS = frozenset({"sh", "ash", "bash", "busybox", "csh", "dash", "fish", "ksh", "mksh", "tcsh", "zsh"})
SHEBANG_BYTES = 256


class FirstStart:
    """A first start without a crash.

    The cluster calls `inspect` and `arm` before it starts its nodes, and `strike` while they are starting.
    """

    def __init__(self) -> None:
        self.crash_coverage = CrashCoverage()  # the faults of the run continue it

    def inspect_program(self, program: NodeProgram) -> None:
        """Looks at the program of a node."""

    def arm_crash_trap(self, disks: Disks | None) -> None:
        """Sets the trap."""

    def crash_and_restart_node(self, context: FaultContext) -> None:
        """Waits for the point, kills the node there, and starts it again."""

    def add_to_schedule(self, log: RunLog) -> None:
        """Adds the crash as a fault with its point."""

    def record_failed_opening(self, log: RunLog) -> None:
        """Records the crash if the run has ended before the loop could report it."""


class FirstStartCrash(FirstStart):
    """A first start in which one node is watched, and killed if it reaches a point of `choice`."""

    def __init__(self, fault: Fault, choice: CrashChoice, plan: Plan, *, is_scheduled: bool = False) -> None:
        super().__init__()
        self._fault, self._choice, self._tempo = fault, choice, max(1.0, plan.time_scale)
        self._node = resolve_targets(fault, "", plan.node_ids)[0]
        self._is_scheduled = is_scheduled  # by the user or a replay, and not chosen by the search
        self._is_skipped = False
        self._is_armed = False
        self._crash: Crash | None = None
        self._exit: dict[str, Any] | None = None  # of the last start, if none succeeded

    def inspect_program(self, program: NodeProgram) -> None:
        """Keeps a search from crashing a shell: its set-up steps are usually the adapter's, not the store's."""
        if program.name == self._node and not self._is_scheduled:
            self._is_skipped = runs_shell(program.command, program.environment)

    def arm_crash_trap(self, disks: Disks | None) -> None:
        if disks is not None and not self._is_skipped:
            disks.arm_trap(self._node, build_crash_trap(self._choice, KIND))
            self._is_armed = True

    def crash_and_restart_node(self, context: FaultContext) -> None:
        if not self._is_armed:
            return
        node, disks = context.nodes[self._node], context.disks
        try:
            self._await_start(node, disks)
        except HostError:
            return  # the kernel does not report calls, which the check of the fault family is going to say
        point, seen = disks.close_trap(self._node), disks.trap_state(self._node).seen
        method = self._choice.method_at(point) if point else None
        if point is not None and method is not None:
            self._crash = Crash(NodePhase.FIRST_START, method, point)
            context.crash_coverage.add_attempt(CrashAttempt(NodePhase.FIRST_START, method, point, seen))
            if CRASH_METHODS[KIND][method] is TrapMode.AFTER:
                _wait_until(lambda: disks.trap_state(self._node).has_stopped, SYSCALL_TIMEOUT_SECONDS)
            node.kill()
            node.await_exit()
            self._restart(node, context)
        elif node.is_serving:
            visit = CrashAttempt(
                NodePhase.FIRST_START, next(iter(CRASH_METHODS[KIND])), None, seen, self._choice.wanted
            )
            context.crash_coverage.add_attempt(visit)
        disks.disarm_trap(self._node)

    def add_to_schedule(self, log: RunLog) -> None:
        if self._crash is not None:
            parameters = {**self._fault.parameters, **crashes_to_parameters([self._crash])}
            pinned = msgspec.structs.replace(self._fault, parameters=parameters)
            log.schedule = (pinned, *(other for other in log.schedule if other.id != pinned.id))

    def record_failed_opening(self, log: RunLog) -> None:
        if self._crash is None or log.fault_steps:
            return
        self.add_to_schedule(log)
        resolved = {"nodes": [self._node]}
        log.fault_steps.append(FaultProgress(self._fault.id, "requested", 0, resolved))
        log.fault_steps.append(FaultProgress(self._fault.id, "bitten", 0, resolved, {"point": self._crash.point}))
        if self._exit is not None:
            log.failed_starts[self._node] = NodeExit(0, self._exit)
            log.unresponsive_nodes = [(workload, self._node) for workload in log.plan.workloads]
        elif log.findings_of_checks("trouble"):
            cause = describe_crashes(self._node, crashes_to_parameters([self._crash]))
            log.add_infrastructure_error(f"before that, {cause}; {FIRST_START_ADVICE}")

    def _restart(self, node: ClusterNode, context: FaultContext) -> None:
        node.allow_exit(self._fault.id, excuse_log=False)
        for _ in range(MAX_STARTS):
            context.disks.arm_trap(self._node, build_crash_trap(CrashChoice(NodePhase.FIRST_START, {}), KIND))
            node.start()
            self._await_start(node, context.disks)
            if node.runtime.exit_status() is None:
                break
            node.mark_down()
        node.forbid_exit(self._fault.id)
        if node.is_down:
            self._exit = {"code": node.runtime.exit_status(), **node.output.exit_details()}
            context.on_unexpected_exit(node)

    def _await_start(self, node: ClusterNode, disks: Disks) -> None:
        """Waits until the trap has fired, the node has exited, or the node has finished starting."""
        points, changed_at = 0, time.monotonic()

        def is_done() -> bool:
            nonlocal points, changed_at
            state = disks.trap_state(self._node)
            if len(state.seen) > points or not node.is_serving:
                points, changed_at = len(state.seen), time.monotonic()
            is_quiet = time.monotonic() - changed_at > QUIET_SECONDS * self._tempo
            return state.fired_at is not None or node.runtime.exit_status() is not None or is_quiet

        _wait_until(is_done, START_SECONDS * self._tempo)


def plan_first_start(log: RunLog, earlier_runs: CoverageRecord | None) -> FirstStart:
    """Returns the crash that the schedule asks for, or else the one that a search tries next, if any.

    `earlier_runs` is given if the run is part of a search that may kill nodes at crash points. Raises `ClusterError`.
    """
    coverage, methods = CrashCoverage(), list(CRASH_METHODS[KIND])
    for fault in log.schedule:
        if fault.family == CRASH.name and fault.parameters.get("phase") == NodePhase.FIRST_START:
            validate_crash_parameters(fault)
            methods = [fault.parameters.get("method", methods[0])]
            choice = coverage.choose_next_crash([NodePhase.FIRST_START], methods)
            if "point" in fault.parameters:
                choice = CrashChoice(NodePhase.FIRST_START, {fault.parameters["point"]: methods[0]})
            return FirstStartCrash(fault, choice, log.plan, is_scheduled=True)
    if earlier_runs is None:
        return FirstStart()
    rng = Random(f"{log.plan.seed}/nemesis/first-start")  # noqa: S311 - a schedule, not a secret
    parameters = {"order": shuffled_copy(rng, log.plan.node_ids)}
    fault = Fault(FAULT_ID, CRASH.name, KIND, ("one",), parameters, log.baseline_end_ns, log.baseline_end_ns + 1)
    record = earlier_runs.phases.get(NodePhase.FIRST_START)
    if record is None:
        return FirstStartCrash(fault, CrashChoice(NodePhase.FIRST_START, {}), log.plan)
    if not record.has_untried_points and rng.random() >= REPEAT_SHARE:
        return FirstStart()
    coverage.resume_from(earlier_runs)
    return FirstStartCrash(fault, coverage.choose_next_crash([NodePhase.FIRST_START], methods), log.plan)


def runs_shell(command: Sequence[str], environment: Mapping[str, str]) -> bool:
    """Returns whether a command starts a shell or a shell script, directly or through `env`."""
    program = _program_of(command)
    if program is None:
        return False
    if Path(program).name in SHELLS or Path(program).suffix == ".sh":
        return True
    try:
        with Path(shutil.which(program, path=environment.get("PATH")) or program).open("rb") as file:
            first_line = file.readline(SHEBANG_BYTES).decode(errors="replace")
    except OSError:
        return False  # the program may exist only in an image
    return first_line.startswith("#!") and Path(_program_of(first_line[2:].split()) or "").name in SHELLS


def _program_of(command: Sequence[str]) -> str | None:
    """Returns the first word that is not `env`, or an option or an assignment of `env`."""
    return next((word for word in command if not re.fullmatch(r"(.*/)?env|-.*|\w+=.*", word)), None)


def _wait_until(condition: Callable[[], bool], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
