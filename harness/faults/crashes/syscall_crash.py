"""Crashes a node at a chosen file system call, and then possibly again while the node recovers.

To stop the node at that call, the harness sets a breakpoint on it, which the code calls a trap.

Getting a node into the right state, such as lagging behind, takes seconds. Crashing it again during its recovery costs
only one more restart, so one fault often does that several times.
"""

from __future__ import annotations

from functools import partial

import msgspec

from splitbrain.harness.disk.crash_point_coverage import (
    RESTART_PHASES,
    CrashAttempt,
    CrashChoice,
    NodePhase,
    choose_crash_at_next_syscall,
)
from splitbrain.harness.disk.disk_fault_interface import PowerCutLosses, TrapMode, TrapSpec, TrapState
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.crashes.phases import (
    MANY_UPDATES_TIMEOUT_SECONDS,
    STEP_TIMEOUT_SECONDS,
    CrashScript,
)
from splitbrain.harness.faults.crashes.records import (
    KIND_DESCRIPTIONS,
    Crash,
    CrashEvidence,
    CrashParameters,
    describe_crash_location,
    encode_crashes_as_fault_parameters,
    parse_crashes_from_fault_parameters,
)
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.faults.recording.recorder import StepStart
from splitbrain.harness.faults.step import PREDICATES, Effect
from splitbrain.harness.faults.storage.records import PowerCutParameters, parse_losses

CRASH_METHODS = {
    "kill": {"kill before": TrapMode.BEFORE, "kill after": TrapMode.AFTER},
    "power": {"power cut before": TrapMode.BEFORE, "power cut after": TrapMode.AFTER},
    "stall": {"stall before": TrapMode.BEFORE},
    "error": {"error in": TrapMode.FAIL},
}
"""Maps each subtype of the `crash` fault to the ways in which it can hit a node at a system call.

The `TrapMode` determines whether the node is stopped before the call, is stopped after it, or gets an error from it.
"""

TRAP_MECHANISM = "a trap on the node's file system calls"

# How long a node stays blocked in a file system call before it is killed. The delay gives a buggy store time to
# acknowledge updates that are not on disk yet.
DISK_FREEZE_SECONDS = 0.3
# How long to wait for a system call to finish, when the node is to be killed right after that call.
SYSCALL_TIMEOUT_SECONDS = 2.0
STALL_DURATION_SECONDS = 2.0
# How long a node may keep running after an injected I/O error before it is killed. The delay gives a buggy store time
# to ignore the error and carry on.
ERROR_REACTION_SECONDS = 0.5
# The timeout for a fallback crash. If a node never makes the system call that was chosen for its crash, the fault waits
# for any file system call, and crashes the node there.
ANY_POINT_TIMEOUT_SECONDS = 1.0
# How long to keep waiting for the system call chosen for a crash, after an admin request such as a compaction has
# returned. The store may still be doing the work in the background.
BACKGROUND_MAINTENANCE_SECONDS = 0.5

# To detect that a restarted node has caught up, the harness polls the list of its file system calls. A node that has
# caught up only repeats calls that it has made before, such as log appends. It counts as caught up once this many polls
# have found nothing but repeats. A new kind of call resets the count.
#
# We count polls rather than calls. Otherwise a node that is still starting could reach the limit with one quick burst
# of repeated calls.
STEADY_STATE_POLL_COUNT = 15
# The minimum time that a lagging node must go without a new kind of file system call before it counts as caught up.
# Without this minimum, a node that is merely waiting for the leader's snapshot would seem to have caught up.
MIN_STEADY_SECONDS_BY_PHASE = {NodePhase.CATCH_UP: 1.0}
# A restarted node counts as caught up once it has made no new kind of file system call for this long. A node that is
# still catching up keeps making new kinds of calls, for example to save a snapshot.
QUIET_PERIOD_SECONDS = 2.0
# This is the timeout for a starting node's first file system call. It is generous, because some stores open their port
# long before they touch a file.
FIRST_POINT_TIMEOUT_SECONDS = 5.0


def build_syscall_breakpoint_for_crash(
    choice: CrashChoice, kind: str, startup: frozenset[str] = frozenset()
) -> TrapSpec:
    """Returns a breakpoint that stops a node at any of the file system calls in `choice`, so that it can be crashed.

    `startup` lists calls that the node also makes during startup. The breakpoint ignores those until the node accepts
    connections. Otherwise the node would crash during startup, earlier than planned.
    """
    modes = {point: CRASH_METHODS[kind][method] for point, method in choice.methods.items()}
    return TrapSpec(None, choice.avoid, modes=modes, startup=startup)


def _observe_without_crashing(phase: NodePhase) -> CrashChoice:
    """Returns a `CrashChoice` with no system calls to crash at, so that the node's calls are only recorded."""
    return CrashChoice(phase, {})


class CrashSeries:
    """Crashes one node (the victim) at a file system call, and possibly again during its recovery.

    Every attempt is recorded. Normally the system calls are chosen during the run. In a replay they are fixed in
    advance ("pinned") by the fault's parameters.
    """

    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext, script: CrashScript) -> None:
        self.crashes: list[Crash] = []
        self._lifecycle, self._ctx, self._script = lifecycle, ctx, script
        self._victim, self._disks = script.victim, ctx.disks
        self._kind, self._parameters = lifecycle.fault.kind, CrashParameters.from_fault(lifecycle.fault)
        self._is_pinned = self._parameters.point is not None
        self._pinned_crashes = parse_crashes_from_fault_parameters(lifecycle.fault.parameters)
        self._methods = list(CRASH_METHODS[self._kind])
        self._last_maintenance_action: str | None = None
        # The file system calls that the node makes during a normal startup. They do not trigger a crash until the node
        # accepts connections. Otherwise the node would crash during startup, earlier than planned.
        self._startup_points: frozenset[str] = frozenset()
        self._steps = lifecycle.steps
        self._untrapped_ns = self._steps.now_ns()  # the latest time at which the trap is known not to have fired

    def run_first_crash(self, choice: CrashChoice) -> bool:
        """Crashes the node at one of the chosen file system calls, and returns whether the crash happened.

        If the crash is to happen during a restart, the node must be down when this method is called.
        """
        phase = choice.phase
        if not self._is_pinned and self._parameters.max_crashes == 0:
            self._run_phase_under_trap(_observe_without_crashing(phase))
            return False
        if self._kind in {"power", "error"}:
            self._disks.prepare_power_cut(self._victim.name)
        if self._kind == "error":
            self._victim.allow_exit(self._lifecycle.fault.id)
        first_choice = _observe_without_crashing(phase) if self._parameters.late else choice
        point, passed_points = self._run_phase_under_trap(first_choice)
        missed_points = choice.wanted if point is None else ()
        is_late = point is None and self._script.is_worth_continuing()
        if is_late:
            # The node never made the system call at which it should crash. Getting it into the right state took
            # seconds, so do not give up yet. Crash it at whichever file system call comes next. A replay instead keeps
            # waiting for the recorded call.
            if not self._is_pinned:
                choice = choose_crash_at_next_syscall(phase, self._methods)
            point = self._await_late_crash_point(choice)
        coverage = self._ctx.crash_coverage
        if point is None:
            self._withdraw_error_excuse()
            coverage.add_attempt(CrashAttempt(phase, self._methods[0], None, passed_points, missed_points))
            return False
        method, was_listening = str(choice.method_at(point)), point in self._startup_points
        coverage.add_attempt(CrashAttempt(phase, method, point, passed_points, missed_points, is_late))
        if phase not in RESTART_PHASES:
            self._lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=TRAP_MECHANISM)
        self._apply_and_report_crash(Crash(phase, method, point, is_late, was_listening, self._last_maintenance_action))
        return True

    def run_recovery_crashes(self) -> None:
        """Restarts the node after its first crash, and crashes it again as often as the fault requests."""
        script = self._script
        if self._kind == "stall":
            script.await_updates()
            return
        is_still_behind = script.phase is NodePhase.CATCH_UP and not self.crashes[0].late
        phase = script.phase if is_still_behind or script.phase is NodePhase.QUORUM else NodePhase.RESTART
        while crash := self._await_recovery_crash(phase):
            self._apply_and_report_crash(crash)
            if crash.late:
                phase = NodePhase.RESTART

    def _await_recovery_crash(self, phase: NodePhase) -> Crash | None:
        """Starts the node. If it recovers without making a chosen call, it may crash late, at its ordinary work."""
        choice = self._choose_next_recovery_crash(phase)
        if self._is_pinned:
            may_be_late = any(crash.late for crash in self._pinned_crashes[len(self.crashes) :][:1])
        else:
            may_be_late = not any(crash.late for crash in self.crashes)
        first_choice = _observe_without_crashing(phase) if self._is_pinned and may_be_late else choice
        point, passed_points = self._run_phase_under_trap(first_choice, swap_majority=phase is NodePhase.QUORUM)
        # During catch-up, a miss means nothing: the node may not have been behind.
        missed_points = choice.wanted if point is None and phase is NodePhase.RESTART else ()
        is_late = point is None and may_be_late and bool(choice.methods) and self._script.is_worth_continuing()
        if is_late:
            if not self._is_pinned:
                choice = choose_crash_at_next_syscall(phase, self._methods)
            point = self._await_late_crash_point(choice)
        method = choice.method_at(point) if point else None
        attempt = CrashAttempt(
            phase, method or self._methods[0], point, passed_points, missed_points, is_late, follow_up=True
        )
        self._ctx.crash_coverage.add_attempt(attempt)
        return Crash(phase, method, point, is_late, point in self._startup_points) if point and method else None

    def repeat_maintenance(self) -> None:
        """Repeats the store's maintenance actions, such as compaction, after a crash has interrupted one of them.

        The interrupted action may have left unfinished files behind, and this tests whether the restarted node copes
        with them. This time, the node's file system calls are only recorded, and the node is not crashed.
        """
        _, passed_points = self._run_phase_under_trap(_observe_without_crashing(NodePhase.MAINTENANCE))
        attempt = CrashAttempt(NodePhase.MAINTENANCE, self._methods[0], None, passed_points, follow_up=True)
        self._ctx.crash_coverage.add_attempt(attempt)

    def _await_late_crash_point(self, choice: CrashChoice) -> str | None:
        """Gives the node extra time to reach one of the system calls that were chosen for its crash.

        Returns the call at which the node was stopped, or None after a timeout.
        """
        self._untrapped_ns = self._steps.now_ns()
        self._disks.arm_trap(self._victim.name, build_syscall_breakpoint_for_crash(choice, self._kind))
        timeout_seconds = MANY_UPDATES_TIMEOUT_SECONDS if self._is_pinned else ANY_POINT_TIMEOUT_SECONDS
        self._script.wait_until(self._has_trap_fired, timeout_seconds, scaled=False)
        return self._disks.close_trap(self._victim.name)

    def _choose_next_recovery_crash(self, phase: NodePhase) -> CrashChoice:
        """Plans the next crash of a node that is recovering from its previous crash.

        The result lists the file system calls that trigger the crash. It lists none if the node should not crash again.
        """
        crash_count = len(self.crashes)
        # `QUORUM` means that other nodes are taken down after the first crash, so that no majority exists without the
        # crashed node. Clients then see any damage to its data. Do not crash the node again in that case. The extra
        # time would let the previous leader repair the damage, which would hide the bug.
        if phase is NodePhase.QUORUM or self._kind == "error" or not self._script.is_worth_continuing():
            return _observe_without_crashing(phase)
        if self._is_pinned:
            if crash_count < len(self._pinned_crashes):
                crash = self._pinned_crashes[crash_count]
                return CrashChoice(crash.phase, {crash.point: crash.method})
        elif crash_count < self._parameters.max_crashes:
            return self._ctx.crash_coverage.choose_recovery_crash(phase, self._methods)
        return _observe_without_crashing(phase)

    def _run_phase_under_trap(
        self, choice: CrashChoice, *, swap_majority: bool = False
    ) -> tuple[str | None, tuple[str, ...]]:
        """Lets the node work until it reaches one of the file system calls at which it should crash.

        Depending on `choice.phase`, the node restarts, serves clients, or runs a maintenance action such as a
        compaction. Returns two values:

        - The call at which the node is now stopped, or None if it reached none of them.
        - All distinct file system calls that the node made on the way.
        """
        node, script = self._victim.name, self._script
        self._startup_points = self._list_startup_points(choice.phase)
        self._untrapped_ns = self._steps.now_ns()
        self._disks.arm_trap(node, build_syscall_breakpoint_for_crash(choice, self._kind, self._startup_points))
        if choice.phase in RESTART_PHASES:
            if swap_majority:
                script.swap_majority()
            script.start_victim(unless=self._has_trap_fired, on_listening=partial(self._disks.end_startup, node))
            if len(self._ctx.nodes) > 1:
                self._await_victim_caught_up(choice.phase)
        elif choice.phase is NodePhase.MAINTENANCE:
            self._run_maintenance_until_trapped()
        else:
            script.await_many_updates(unless=self._has_trap_fired)
        return self._disks.close_trap(node), self._disks.trap_state(node).seen

    def _list_startup_points(self, phase: NodePhase) -> frozenset[str]:
        """Returns the file system calls that must not trigger a crash until the node has finished starting.

        The set is empty unless the node should crash while it catches up. For example, a node may rewrite its log once
        at startup, and again when it installs a snapshot. Only the second rewrite is part of catching up, so the first
        must be ignored.
        """
        if phase is not NodePhase.CATCH_UP:
            return frozenset()
        if self._is_pinned:
            upcoming = self._pinned_crashes[len(self.crashes) :]
            return frozenset(crash.point for crash in upcoming[:1] if crash.listening)
        return self._ctx.crash_coverage.typical_points(NodePhase.RESTART)

    def _await_victim_caught_up(self, phase: NodePhase) -> None:
        """Waits until the restarted node seems to have caught up with the cluster.

        Catching up involves new kinds of file system calls, such as saving a snapshot. So the wait ends when no new
        kinds appear any more. It also ends if the node exits, or reaches the call that was chosen for its crash.
        """
        previous_state = TrapState(None, ())
        polls_with_repeats = 0
        last_new_point_seconds = self._lifecycle.now_seconds()

        def has_caught_up_or_stopped() -> bool:
            nonlocal previous_state, polls_with_repeats, last_new_point_seconds
            state = self._poll_trap()
            if len(state.seen) > len(previous_state.seen):
                polls_with_repeats = 0
                last_new_point_seconds = self._lifecycle.now_seconds()
            elif state.repeats > previous_state.repeats:
                polls_with_repeats += 1
            previous_state = state
            seconds_without_new_point = self._lifecycle.now_seconds() - last_new_point_seconds
            min_steady_seconds = MIN_STEADY_SECONDS_BY_PHASE.get(phase, 0.0)
            is_steady = (
                polls_with_repeats >= STEADY_STATE_POLL_COUNT and seconds_without_new_point >= min_steady_seconds
            )
            quiet_seconds = QUIET_PERIOD_SECONDS if state.seen else FIRST_POINT_TIMEOUT_SECONDS
            is_quiet = seconds_without_new_point >= quiet_seconds * min(self._lifecycle.time_scale, 2.0)
            return state.fired_at is not None or self._victim.is_down or is_steady or is_quiet

        self._script.wait_until(has_caught_up_or_stopped, STEP_TIMEOUT_SECONDS)

    def _run_maintenance_until_trapped(self) -> None:
        """Runs admin actions, such as compaction, in turn until the node reaches a system call chosen for its crash."""
        admin = self._ctx.admin
        for action in admin.maintenance_actions:
            self._last_maintenance_action = action
            # Ask the node to run the action, such as a compaction, from another thread. The request hangs as soon as
            # our breakpoint stops the node, and this thread must then be free to crash the node.
            run_action = partial(admin.run_maintenance_action, self._victim.name, action)
            request = self._steps.begin(
                Effect.ADMIN, [self._victim.name], f"{self._victim.name} was asked to run `{action}`"
            )
            self._script.run_in_thread_until(run_action, self._has_trap_fired)
            self._steps.end(request)
            if self._has_trap_fired():
                return
        self._script.wait_until(self._has_trap_fired, BACKGROUND_MAINTENANCE_SECONDS, scaled=False)

    def _has_trap_fired(self) -> bool:
        return self._poll_trap().fired_at is not None

    def _poll_trap(self) -> TrapState:
        now_ns = self._steps.now_ns()
        state = self._disks.trap_state(self._victim.name)
        if state.fired_at is None:
            self._untrapped_ns = now_ns
        return state

    def _withdraw_error_excuse(self) -> None:
        """Stops tolerating exits and logged errors from the node, because the planned I/O error never happened.

        A correct node may exit or log an error when a disk call fails, so the fault had allowed both in advance.
        """
        if self._kind != "error":
            return
        victim = self._victim
        victim.withdraw_exposure(self._lifecycle.fault.id)
        victim.forbid_exit(self._lifecycle.fault.id)
        if victim.is_down and victim.has_crashed():
            victim.start()

    def _apply_and_report_crash(self, crash: Crash) -> None:
        """Carries out the crash once the node has reached the chosen system call, and records it for replays.

        A `stall` only keeps the node blocked for a while. All other kinds kill the node.
        """
        self.crashes.append(crash)
        self._lifecycle.resolved["parameters"] = {
            **encode_crashes_as_fault_parameters(self.crashes),
            "crashes": len(self.crashes),
        }
        lost = None
        if self._kind == "stall":
            stall = self._begin_trap_step(Effect.SLOWDOWN, KIND_DESCRIPTIONS["stall"], crash)
            self._script.sleep(STALL_DURATION_SECONDS)
            self._disks.release_trap(self._victim.name)
            self._steps.end(stall)
        else:
            self._kill_trapped_victim(crash)
            if self._kind != "kill":
                lost = self._drop_unsynced_writes()
        self._lifecycle.report_phase(FaultPhase.TOOK_EFFECT, **msgspec.to_builtins(CrashEvidence(crash.point, lost)))

    def _describe_location(self, crash: Crash) -> str:
        return describe_crash_location(crash, is_starting=not self._victim.has_served)

    def _begin_trap_step(self, effect: Effect, predicate: str, crash: Crash) -> StepStart:
        node = self._victim.name
        text = f"{node} {predicate} {self._describe_location(crash)}"
        point = crash.point if self._kind in {"stall", "error"} else None  # Otherwise the kill that follows has it.
        return self._steps.begin(effect, [node], text, since_ns=self._untrapped_ns, crash_point=point)

    def _kill_trapped_victim(self, crash: Crash) -> None:
        script, victim = self._script, self._victim
        mode, location = CRASH_METHODS[self._kind][crash.method], self._describe_location(crash)
        if mode is TrapMode.AFTER:
            script.wait_until(
                lambda: self._disks.trap_state(victim.name).has_stopped, SYSCALL_TIMEOUT_SECONDS, scaled=False
            )
        elif mode is TrapMode.FAIL:
            error = self._begin_trap_step(Effect.DISK_ERROR, KIND_DESCRIPTIONS["error"], crash)
            script.wait_until(lambda: victim.is_down, ERROR_REACTION_SECONDS, scaled=False)
            self._steps.end(error)
            location = f"after it got an I/O error {location}"
        elif victim.is_serving:
            freeze = self._begin_trap_step(Effect.SLOWDOWN, "was held", crash)
            script.sleep(DISK_FREEZE_SECONDS, scaled=False)
            self._steps.end(freeze)
        effect = Effect.KILL if self._kind == "kill" else Effect.POWER_CUT
        script.kill_nodes([victim], effect, f"{victim.name} {PREDICATES[effect]} {location}", crash.point)
        # If this fault has injected an I/O error, the node was allowed to exit in response. From now on, an unexpected
        # exit fails the run again.
        victim.forbid_exit(self._lifecycle.fault.id)
        self._disks.intercept_writes(victim.name, enabled=False)

    def _drop_unsynced_writes(self) -> PowerCutLosses | None:
        """Removes the unsynced writes from the killed node's files, as a power cut would, and returns what was lost."""
        victim = self._victim
        cut = PowerCutParameters.from_fault(self._lifecycle.fault)
        lost = victim.call_while_down(
            partial(self._disks.cut_power, victim.name, cut.survival_seed, torn_bytes=cut.torn_bytes)
        )
        if self._kind == "power":
            # The node may lose power again while it recovers. `cut_power` needs a new `prepare_power_cut` each time.
            self._disks.prepare_power_cut(victim.name)
        return parse_losses(lost) if lost else None
