"""Kills a node in the middle of its very first start, to test whether the node can start again afterwards.

The node is killed at a chosen file system call, such as an fsync or a rename. The main loop, which injects all other
faults, is not running yet. So this module does the kill itself, and adds it to the run's list of faults for reports and
replays.

When a store is tested for the first time, no node is killed. That run shows that the store can start at all, so that a
later failure can be blamed on the kill. It also records the system calls at which later runs can kill a node.
"""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from random import Random

import msgspec

from splitbrain.harness.cluster import Fault, FaultProgress, NodeEvent
from splitbrain.harness.clusters.crash_stacks import describe_last_moments
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_point_coverage import (
    CoverageRecord,
    CrashAttempt,
    CrashChoice,
    CrashCoverage,
    NodePhase,
)
from splitbrain.harness.disk.disk_fault_interface import Disks, TrapMode
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.crashes.records import (
    FIRST_START_ADVICE,
    Crash,
    CrashParameters,
    describe_crashes,
    encode_crashes_as_fault_parameters,
    is_first_start_crash,
)
from splitbrain.harness.faults.crashes.syscall_crash import (
    CRASH_METHODS,
    SYSCALL_TIMEOUT_SECONDS,
    build_syscall_breakpoint_for_crash,
)
from splitbrain.harness.faults.crashes.validation import validate_crash_parameters
from splitbrain.harness.faults.fault_type import shuffled_copy
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram
from splitbrain.harness.outcome import Check
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.errors import HostError

FAULT_ID = f"{CRASH.name}-0"
# Crash the node with SIGKILL rather than with a simulated power cut. A power cut would discard files that the adapter's
# set-up scripts wrote without syncing, and the store would be wrongly blamed for that loss.
CRASH_KIND = "kill"
# Each run kills a node at one of the file system calls of its first start, until all those calls have been tested.
# After that, only this fraction of the runs includes such a kill.
REPEAT_SHARE = 1 / 4
POLL_INTERVAL_SECONDS = 0.05
START_TIMEOUT_SECONDS = 20.0
# A node's start-up counts as finished when its port is open and it has made no new kind of file system call for this
# long. An open port alone is not enough, because some stores keep setting up their files after opening it.
QUIET_SECONDS = 1.0
# How many times to try starting a node after its crash. Some stores repair their files, exit, and expect to be
# restarted.
MAX_START_ATTEMPTS = 3
SHELLS = frozenset({"sh", "ash", "bash", "busybox", "csh", "dash", "fish", "ksh", "mksh", "tcsh", "zsh"})
MAX_SHEBANG_BYTES = 256


class FirstStart:
    """The hooks that the cluster calls during the first start of its nodes. In this base class, they do nothing.

    The subclass `FirstStartCrash` overrides them to crash a node. The cluster calls `inspect_program` and
    `arm_crash_trap` before it starts its nodes, and `crash_and_restart_node` while the nodes are starting.
    """

    def __init__(self) -> None:
        # Tracks the file system calls at which this run has killed a node. The `crash` faults later in the run use this
        # same object.
        self.crash_coverage = CrashCoverage()
        # Only writes that are intercepted from a node's start on can fail.
        self.is_write_fault_ahead: Callable[[], bool] = lambda: False

    def inspect_program(self, program: NodeProgram) -> None:
        """Lets a subclass examine a node's command line before the node starts. Does nothing by default."""

    def arm_crash_trap(self, disks: Disks | None) -> None:
        """Sets a trap that pauses the starting node at a chosen file system call, so that it can be killed there."""

    def crash_and_restart_node(self, context: FaultContext) -> None:
        """Waits until the node reaches the chosen file system call, and then kills and restarts the node."""

    def describe_crash(self) -> str | None:
        """Describes the crash, if there was one and the node's process has kept running since its restart."""
        return None

    def add_to_schedule(self, log: RunLog) -> None:
        """If a node was crashed, adds that crash to the run's fault schedule, so that a replay repeats it."""

    def record_failed_opening(self, log: RunLog) -> None:
        """If a node was crashed during its first start and the cluster never came up, logs that crash.

        Normally the run's main loop logs the crash, but in this case the main loop never starts.
        """


class FirstStartCrash(FirstStart):
    """Kills one node while it starts for the first time, at a chosen file system call."""

    def __init__(self, fault: Fault, choice: CrashChoice, plan: Plan, *, is_scheduled: bool = False) -> None:
        """Prepares to kill a node during its first start.

        `is_scheduled` is True if the user's fault schedule or a replay has requested this kill.
        """
        super().__init__()
        self._fault = fault
        self._choice = choice
        self._time_scale = max(1.0, plan.time_scale)
        self._node = resolve_targets(fault, "", plan.node_ids)[0]
        self._is_scheduled = is_scheduled
        self._is_skipped = False
        self._is_armed = False
        self._crash: Crash | None = None
        # The node's last exit. It is set only if every attempt to restart the node after the crash has failed.
        self._failed_start: NodeEvent | None = None

    def inspect_program(self, program: NodeProgram) -> None:
        """Cancels the planned kill if the node is started by a shell script.

        Such a script usually belongs to the adapter, and not to the store. A kill during the first start could leave
        the script's work half done, so that the restart fails. The store would then be blamed for a bug in the script.

        The kill is not cancelled if the fault schedule explicitly requests it.
        """
        if program.name == self._node and not self._is_scheduled:
            self._is_skipped = is_shell_command(program.command, program.environment)

    def arm_crash_trap(self, disks: Disks | None) -> None:
        if disks is not None and not self._is_skipped:
            disks.arm_trap(self._node, build_syscall_breakpoint_for_crash(self._choice, CRASH_KIND))
            self._is_armed = True

    def crash_and_restart_node(self, context: FaultContext) -> None:
        if not self._is_armed:
            return
        node, disks = context.nodes[self._node], context.disks
        try:
            self._await_trap_or_startup(node, disks)
        except HostError:
            # Skip the crash, because this machine cannot intercept system calls. The user is told later, when the
            # harness checks which fault types work here.
            return
        point = disks.close_trap(self._node)
        seen_points = disks.trap_state(self._node).seen
        method = self._choice.method_at(point) if point else None
        if point is not None and method is not None:
            self._crash = Crash(NodePhase.FIRST_START, method, point)
            context.crash_coverage.add_attempt(CrashAttempt(NodePhase.FIRST_START, method, point, seen_points))
            if CRASH_METHODS[CRASH_KIND][method] is TrapMode.AFTER:
                _wait_until(lambda: disks.trap_state(self._node).has_stopped, SYSCALL_TIMEOUT_SECONDS)
            node.kill()
            node.await_exit()
            self._restart_after_crash(node, context)
        elif node.is_serving:
            default_method = next(iter(CRASH_METHODS[CRASH_KIND]))
            missed = CrashAttempt(NodePhase.FIRST_START, default_method, None, seen_points, self._choice.wanted)
            context.crash_coverage.add_attempt(missed)
        disks.disarm_trap(self._node)

    def describe_crash(self) -> str | None:
        if self._crash is None or self._failed_start is not None:
            return None
        return describe_crashes(self._node, encode_crashes_as_fault_parameters([self._crash]))

    def add_to_schedule(self, log: RunLog) -> None:
        if self._crash is not None:
            parameters = {**self._fault.parameters, **encode_crashes_as_fault_parameters([self._crash])}
            log.prepend_fault(msgspec.structs.replace(self._fault, parameters=parameters))

    def record_failed_opening(self, log: RunLog) -> None:
        if self._crash is None or log.faults.steps:
            return
        self.add_to_schedule(log)
        resolved = {"nodes": [self._node], "parameters": encode_crashes_as_fault_parameters([self._crash])}
        evidence = {"point": self._crash.point}
        log.faults.steps.append(FaultProgress(self._fault.id, FaultPhase.REQUESTED, 0, resolved))
        log.faults.steps.append(FaultProgress(self._fault.id, FaultPhase.TOOK_EFFECT, 0, resolved, evidence))
        if self._failed_start is not None:
            log.record_exit(self._failed_start, 0)
            log.final.unresponsive_nodes = [(workload, self._node) for workload in log.plan.workloads]
        elif log.nodes.startup_failure:
            log.nodes.startup_failure += f"\nbefore that, {self.describe_crash()}; {FIRST_START_ADVICE}"
        elif log.findings_of_checks(Check.INFRASTRUCTURE_ERROR):
            log.add_infrastructure_error(f"before that, {self.describe_crash()}; {FIRST_START_ADVICE}")

    def _restart_after_crash(self, node: ClusterNode, context: FaultContext) -> None:
        node.allow_exit(self._fault.id, exposes=False)
        for _ in range(MAX_START_ATTEMPTS):
            # Record the node's file system calls without stopping the node at any of them. The start-up counts as
            # finished once the node is serving and no new kinds of call appear.
            context.disks.arm_trap(
                self._node, build_syscall_breakpoint_for_crash(CrashChoice(NodePhase.FIRST_START, {}), CRASH_KIND)
            )
            node.start()
            self._await_trap_or_startup(node, context.disks)
            if node.runtime.exit_status() is None:
                break
            node.mark_down()
        node.forbid_exit(self._fault.id)
        if node.is_down:
            fields = {"code": node.runtime.exit_status(), **describe_last_moments(node)}
            self._failed_start = NodeEvent(node.name, EventKind.FAILED_OPENING, 0, fields)
            context.on_unexpected_exit(node)

    def _await_trap_or_startup(self, node: ClusterNode, disks: Disks) -> None:
        """Waits until the node finishes starting, exits, or reaches the system call at which it is to be killed."""
        point_count = 0
        last_activity = time.monotonic()

        def is_startup_over() -> bool:
            nonlocal point_count, last_activity
            state = disks.trap_state(self._node)
            if len(state.seen) > point_count or not node.is_serving:
                point_count = len(state.seen)
                last_activity = time.monotonic()
            is_quiet = time.monotonic() - last_activity > QUIET_SECONDS * self._time_scale
            return state.fired_at is not None or node.runtime.exit_status() is not None or is_quiet

        _wait_until(is_startup_over, START_TIMEOUT_SECONDS * self._time_scale)


def plan_crash_during_first_boot(log: RunLog, earlier_runs: CoverageRecord | None) -> FirstStart:
    """Decides whether to kill a node during its very first start, and chooses the file system call for the kill.

    If the run's fault schedule requests such a kill, the schedule is followed. Raises `ClusterError` if that request is
    invalid.

    Otherwise, calls that no earlier run has tested are preferred. If there is no record of earlier runs, no node is
    killed.
    """
    for fault in log.schedule:
        if is_first_start_crash(fault):
            return _plan_scheduled_crash(fault, log.plan)
    if earlier_runs is None:
        return FirstStart()
    rng = Random(f"{log.plan.seed}/nemesis/first-start")  # noqa: S311 - A schedule needs no secure randomness.
    parameters = {"order": shuffled_copy(rng, log.plan.node_ids)}
    fault = Fault(
        FAULT_ID, CRASH.name, CRASH_KIND, ("one",), parameters, log.times.baseline_end_ns, log.times.baseline_end_ns + 1
    )
    phase_record = earlier_runs.phases.get(NodePhase.FIRST_START)
    if phase_record is None:
        return FirstStartCrash(fault, CrashChoice(NodePhase.FIRST_START, {}), log.plan)
    if not phase_record.has_untried_points and rng.random() >= REPEAT_SHARE:
        return FirstStart()
    coverage = CrashCoverage()
    coverage.resume_from(earlier_runs, log.plan.seed, log.plan.spared_crashes.points)
    choice = coverage.choose_next_crash([NodePhase.FIRST_START], list(CRASH_METHODS[CRASH_KIND]))
    return FirstStartCrash(fault, choice, log.plan)


def _plan_scheduled_crash(fault: Fault, plan: Plan) -> FirstStartCrash:
    validate_crash_parameters(fault)
    parameters = CrashParameters.from_fault(fault)
    method = parameters.method or next(iter(CRASH_METHODS[CRASH_KIND]))
    if parameters.point:
        choice = CrashChoice(NodePhase.FIRST_START, {parameters.point: method})
    else:
        choice = CrashCoverage().choose_next_crash([NodePhase.FIRST_START], [method])
    return FirstStartCrash(fault, choice, plan, is_scheduled=True)


def is_shell_command(command: Sequence[str], environment: Mapping[str, str]) -> bool:
    """Returns whether a command starts a shell or a shell script, directly or through `env`."""
    executable = _find_executable_after_env(command)
    if executable is None:
        return False
    if Path(executable).name in SHELLS or Path(executable).suffix == ".sh":
        return True
    try:
        with Path(shutil.which(executable, path=environment.get("PATH")) or executable).open("rb") as file:
            first_line = file.readline(MAX_SHEBANG_BYTES).decode(errors="replace")
    except OSError:
        # The executable cannot be read, perhaps because it exists only in a container image. Assume that it is not a
        # shell script.
        return False
    if not first_line.startswith("#!"):
        return False
    interpreter = _find_executable_after_env(first_line[2:].split())
    return interpreter is not None and Path(interpreter).name in SHELLS


def _find_executable_after_env(command: Sequence[str]) -> str | None:
    """Returns the program that a command runs, skipping `env` and its arguments: "sh" for `env -i A=1 sh run.sh`."""
    return next((argument for argument in command if not re.fullmatch(r"(.*/)?env|-.*|\w+=.*", argument)), None)


def _wait_until(condition: Callable[[], bool], timeout_seconds: float) -> None:
    deadline = time.monotonic() + timeout_seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_SECONDS)
