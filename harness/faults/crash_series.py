"""Sets the traps of one crash fault: the first in the chosen phase, and further ones during the recovery.

Bringing a node into a phase takes seconds, but another crash while it recovers costs only one more start.
"""

from __future__ import annotations

from functools import partial

from splitbrain.harness.disk.crash_coverage import (
    RESTART_PHASES,
    CrashAttempt,
    CrashChoice,
    NodePhase,
    choose_any_point,
)
from splitbrain.harness.disk.interface import TrapMode, TrapSpec, TrapState
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.crash_phases import LAG_SECONDS, RECOVERY_SECONDS, CrashScript
from splitbrain.harness.faults.describe_crash import Crash, crashes_from_parameters, crashes_to_parameters
from splitbrain.harness.faults.kill import KILLED
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle

CRASH_METHODS = {
    "kill": {"kill before": TrapMode.BEFORE, "kill after": TrapMode.AFTER},
    "power": {"power cut before": TrapMode.BEFORE, "power cut after": TrapMode.AFTER},
    "stall": {"stall before": TrapMode.BEFORE},
    "error": {"error in": TrapMode.FAIL},
}
"""For each kind of fault, the ways to apply it at a point."""

# The disk stands still for this long before the kill, while the network works. A node that acknowledges an update
# before it is on disk gets the time to do so.
FREEZE_SECONDS = 0.3
SYSCALL_TIMEOUT_SECONDS = 2.0  # the longest wait for the call after which a node is killed
STALL_SECONDS = 2.0
ERROR_SECONDS = 0.5  # for a node that ignores the error to act on it
LATE_SECONDS = 1.0  # the wait for any point, after no wanted one has come
BACKGROUND_SECONDS = 0.5  # for maintenance that continues after its action has returned
# A node has caught up when it keeps repeating its calls, as it does when it appends to its log, or when it reaches no
# new point for a long time. Polls are counted instead of calls, because a starting node makes bursts of calls.
BUSY_POLLS = 15
STEADY_SECONDS = {NodePhase.CATCH_UP: 1.0}  # a leader may take its time before it sends a snapshot
QUIET_SECONDS = 2.0
FIRST_POINT_SECONDS = 5.0  # some stores listen long before they touch a file


def build_crash_trap(choice: CrashChoice, kind: str, startup: frozenset[str] = frozenset()) -> TrapSpec:
    modes = {point: CRASH_METHODS[kind][method] for point, method in choice.methods.items()}
    return TrapSpec(None, choice.avoid, modes=modes, startup=startup)


def pinned_choice(crash: Crash) -> CrashChoice:
    return CrashChoice(crash.phase, {crash.point: crash.method})


class CrashSeries:
    """Crashes the victim of a script, and records each attempt in the coverage."""

    def __init__(self, life: FaultLifecycle, context: FaultContext, script: CrashScript) -> None:
        self.crashes: list[Crash] = []
        self._life, self._context, self._script = life, context, script
        self._victim, self._disks = script.victim, context.disks
        self._kind, self._parameters = life.fault.kind, life.fault.parameters
        self._methods = list(CRASH_METHODS[self._kind])
        self._action: str | None = None  # the maintenance action that was called last
        self._startup: frozenset[str] = frozenset()  # of the latest trap

    def crash_in_phase(self, choice: CrashChoice) -> bool:
        """Makes the first crash, and returns whether the victim reached a point. In a start phase, it is down now."""
        phase, is_pinned = choice.phase, "point" in self._parameters
        if not is_pinned and self._parameters.get("crashes") == 0:
            self._watch(CrashChoice(phase, {}))
            return False
        if self._kind in {"power", "error"}:
            self._disks.prepare_power_cut(self._victim.name)
        if self._kind == "error":
            self._victim.allow_exit(self._life.fault.id)
        point, seen = self._watch(CrashChoice(phase, {}) if self._parameters.get("late") else choice)
        missed = choice.wanted if point is None else ()
        late = point is None and self._script.is_worth_continuing()
        if late:
            # The phase is prepared, and a crash just after its work is a test as well.
            choice = choice if is_pinned else choose_any_point(phase, self._methods)
            self._disks.arm_trap(self._victim.name, build_crash_trap(choice, self._kind))
            self._script.wait_until(self._has_fired, LAG_SECONDS if is_pinned else LATE_SECONDS, scaled=False)
            point = self._disks.close_trap(self._victim.name)
        if point is None:
            self._withdraw_excuse()
            self._context.crash_coverage.add_attempt(CrashAttempt(phase, self._methods[0], None, seen, missed))
            return False
        crash = Crash(phase, str(choice.method_at(point)), point, late, point in self._startup, self._action)
        self._context.crash_coverage.add_attempt(CrashAttempt(phase, crash.method, point, seen, missed, late))
        if phase not in RESTART_PHASES:
            self._life.report_phase("installed", mechanism="a trap on the node's file system calls")
        self._apply(crash)
        return True

    def recover(self) -> None:
        """Starts the victim after its first crash, and crashes it again as often as the fault asks for."""
        script = self._script
        if self._kind == "stall":
            script.await_updates()
            return
        is_still_behind = script.phase is NodePhase.CATCH_UP and not self.crashes[0].late
        phase = script.phase if is_still_behind or script.phase is NodePhase.QUORUM else NodePhase.RESTART
        while True:
            choice = self._next_choice(phase)
            point, seen = self._watch(choice, swap=phase is NodePhase.QUORUM)
            method = choice.method_at(point) if point else None
            # An earlier start may have completed the catching up, so its points are not missed.
            missed = choice.wanted if point is None and phase is NodePhase.RESTART else ()
            self._context.crash_coverage.add_attempt(
                CrashAttempt(phase, method or self._methods[0], point, seen, missed, follow_up=True)
            )
            if point is None or method is None:
                return
            self._apply(Crash(phase, method, point, listening=point in self._startup))

    def repeat_maintenance(self) -> None:
        """Runs the maintenance again, which may now meet the files that the interrupted attempt has left."""
        _, seen = self._watch(CrashChoice(NodePhase.MAINTENANCE, {}))
        self._context.crash_coverage.add_attempt(
            CrashAttempt(NodePhase.MAINTENANCE, self._methods[0], None, seen, follow_up=True)
        )

    def _next_choice(self, phase: NodePhase) -> CrashChoice:
        """Returns where to crash during the next start. A choice without points only records them."""
        done = len(self.crashes)
        # Another start beside the old leader would repair the damage that the phase `quorum` is meant to show.
        if phase is NodePhase.QUORUM or self._kind == "error" or not self._script.is_worth_continuing():
            return CrashChoice(phase, {})
        if "point" in self._parameters:
            pinned = crashes_from_parameters(self._parameters)
            return pinned_choice(pinned[done]) if done < len(pinned) else CrashChoice(phase, {})
        if done < self._parameters.get("crashes", 1):
            return self._context.crash_coverage.choose_next_crash([phase], self._methods)
        return CrashChoice(phase, {})

    def _watch(self, choice: CrashChoice, *, swap: bool = False) -> tuple[str | None, tuple[str, ...]]:
        """Lets the victim do the work of a phase under a trap. Returns where the trap fired, and all points passed."""
        node, script = self._victim.name, self._script
        self._startup = self._startup_points(choice.phase)
        self._disks.arm_trap(node, build_crash_trap(choice, self._kind, self._startup))
        if choice.phase in RESTART_PHASES:
            if swap:
                script.swap_majority()
            script.start_victim(unless=self._has_fired, on_listening=partial(self._disks.end_startup, node))
            if len(self._context.nodes) > 1:
                self._await_catching_up(choice.phase)
        elif choice.phase is NodePhase.MAINTENANCE:
            self._run_maintenance()
        else:
            script.await_many_updates(unless=self._has_fired)
        return self._disks.close_trap(node), self._disks.trap_state(node).seen

    def _startup_points(self, phase: NodePhase) -> frozenset[str]:
        """Returns the points that count only once the victim listens.

        A node may rewrite its log when it starts, and again when it installs a snapshot. Only the second call belongs
        to the catching up, but a trap would always fire at the first.
        """
        if phase is not NodePhase.CATCH_UP:
            return frozenset()
        if "point" in self._parameters:
            upcoming = crashes_from_parameters(self._parameters)[len(self.crashes) :]
            return frozenset(crash.point for crash in upcoming[:1] if crash.listening)
        return self._context.crash_coverage.typical_points(NodePhase.RESTART)

    def _await_catching_up(self, phase: NodePhase) -> None:
        previous, busy_polls, new_point_at = TrapState(None, ()), 0, self._life.now_seconds()

        def is_done() -> bool:
            nonlocal previous, busy_polls, new_point_at
            state = self._disks.trap_state(self._victim.name)
            if len(state.seen) > len(previous.seen):
                busy_polls, new_point_at = 0, self._life.now_seconds()
            elif state.repeats > previous.repeats:
                busy_polls += 1
            previous = state
            seconds = self._life.now_seconds() - new_point_at
            is_steady = busy_polls >= BUSY_POLLS and seconds >= STEADY_SECONDS.get(phase, 0.0)
            is_quiet = seconds >= (QUIET_SECONDS if state.seen else FIRST_POINT_SECONDS) * min(
                self._life.time_scale, 2.0
            )
            return state.fired_at is not None or self._victim.is_down or is_steady or is_quiet

        self._script.wait_until(is_done, RECOVERY_SECONDS)

    def _run_maintenance(self) -> None:
        """Calls the maintenance actions in their order, until the trap fires."""
        operator = self._context.admin
        for action in operator.maintenance_actions:
            self._action = action
            # The action does not return while the trap holds the node.
            self._script.call_until(
                partial(operator.run_maintenance_action, self._victim.name, action), self._has_fired
            )
            if self._has_fired():
                return
        self._script.wait_until(self._has_fired, BACKGROUND_SECONDS, scaled=False)

    def _has_fired(self) -> bool:
        return self._disks.trap_state(self._victim.name).fired_at is not None

    def _withdraw_excuse(self) -> None:
        """Lets an exit and logged errors count again, because the error that would have excused them never came."""
        victim = self._victim
        if self._kind == "error":
            victim.forbid_exit(self._life.fault.id)
            victim.output.withdraw_excuse(self._life.fault.id)
            if victim.is_down and victim.runtime.exit_status() != KILLED:
                self._context.on_unexpected_exit(victim)

    def _apply(self, crash: Crash) -> None:
        """Applies the fault to the victim, which waits at the point."""
        self.crashes.append(crash)
        self._life.resolved["parameters"] = {**crashes_to_parameters(self.crashes), "crashes": len(self.crashes)}
        self._life.report_phase("bitten", point=crash.point, **self._strike(CRASH_METHODS[self._kind][crash.method]))

    def _strike(self, mode: TrapMode) -> Evidence:
        script, victim = self._script, self._victim
        if self._kind == "stall":
            script.wait_until(lambda: False, STALL_SECONDS)
            self._disks.release_trap(victim.name)
            return {}
        if mode is TrapMode.AFTER:
            script.wait_until(
                lambda: self._disks.trap_state(victim.name).has_stopped, SYSCALL_TIMEOUT_SECONDS, scaled=False
            )
        elif mode is TrapMode.FAIL:
            script.wait_until(lambda: victim.is_down, ERROR_SECONDS, scaled=False)
        elif victim.is_serving:
            script.wait_until(lambda: False, FREEZE_SECONDS, scaled=False)
        script.kill([victim])
        victim.forbid_exit(self._life.fault.id)  # the error does not excuse a crash during the recovery
        self._disks.intercept_writes(victim.name, enabled=False)
        if self._kind == "kill":
            return {}
        lost = victim.call_while_down(partial(self._disks.cut_power, victim.name, self._parameters.get("survives", 0)))
        if self._kind == "power":
            self._disks.prepare_power_cut(victim.name)  # for a further cut during the recovery
        return {"lost": lost}
