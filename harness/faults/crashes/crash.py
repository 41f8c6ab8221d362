"""Crashes a node exactly before or after one of its file system calls, without any help from the store.

For example, the fault makes a node lag behind, and then kills it at a rename while it catches up. What the node is
doing (catching up) is called its phase, and the chosen call (the rename) is the crash point. Both are saved, so that a
replay crashes the node in the same way.

The fault has four kinds:

- `kill`: the node is killed.
- `power`: the node is killed and loses its unsynced writes.
- `stall`: the call blocks for longer than an election timeout. Calls at other crash points block too.
- `error`: the call fails. The node may exit, and then restarts as after a power cut.

Three other modules do the work:

- `harness/disk/crash_point_coverage.py` chooses the phase and the call.
- `phases.py` gets the node into that phase.
- `syscall_crash.py` stops the node at the call.

Simulated nodes make no system calls. They die between two of their actions instead, such as two sends.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import ExitStack
from functools import partial
from random import Random

from splitbrain.harness.cluster import Fault
from splitbrain.harness.disk.crash_point_coverage import (
    RESTART_PHASES,
    WRITE_CALL,
    CrashChoice,
    NodePhase,
    parse_syscall_from_crash_point,
)
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.crashes.phases import CrashScript, list_node_states_to_crash_in
from splitbrain.harness.faults.crashes.records import (
    CRASH_TYPE_NAME,
    CrashParameters,
    encode_crashes_as_fault_parameters,
    format_crash_label,
    parse_crashes_from_fault_parameters,
)
from splitbrain.harness.faults.crashes.syscall_crash import CRASH_METHODS, TRAP_MECHANISM, CrashSeries
from splitbrain.harness.faults.crashes.validation import find_invalid_crash_parameters, validate_crash_parameters
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle, wait_until_nodes_serve_again
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.process.kill import KILL, heal_simulated_kill, inject_simulated_kill
from splitbrain.harness.faults.storage.power import (
    check_node_files_readable,
    draw_seed_for_unsynced_write_loss,
    mark_all_data_durable,
)

# Maps each kind of crash to the fault types that it involves. Excluding one of those types also excludes that kind of
# crash. For example, `crash:error` fails a disk call and then drops unsynced writes, so it involves `disk` and `power`.
REQUIRED_TYPES_BY_KIND = {"kill": {"kill"}, "power": {"power"}, "stall": {"stall"}, "error": {"disk", "power"}}
# Crash kinds are drawn from this list. Out of 15 crashes, 9 are kills, 4 are power cuts, 1 is an I/O error and 1 is a
# stall.
WEIGHTED_CRASH_VARIANTS = ("kill",) * 9 + ("power",) * 4 + ("error", "stall")
# `crash:minority` is a gentler form of `crash`. It always keeps a majority running, and uses no power cuts or I/O
# errors.
MINORITY_VARIANT = "minority"
MINORITY_PARAMETERS = {"spares_majority": True, "promote": False}
NO_CRASH_POINT = "the node made no file system call in its data folder that was due to be tried"

MAX_CRASHES_PER_FAULT = 4
# This is the probability that a crash happens at a write(2), rather than at another call such as fsync or rename.
WRITE_POINT_SHARE_BY_KIND = {"kill": 0.1, "error": 0.5}


def _run_real_crash(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Prepares a node, crashes it at a file system call, and waits for its recovery.

    The fault ends when these steps are done, not at its planned time.
    """
    fault = lifecycle.fault
    validate_crash_parameters(fault)
    parameters = CrashParameters.from_fault(fault)
    if parameters.phase is NodePhase.FIRST_START:
        _report_first_start_crash(lifecycle, ctx, targets)
        return
    choice = _choose_phase_and_points(lifecycle, ctx)
    if choice is None:
        reason = f"no node can be in the phase {parameters.phase} now"
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=reason)
        return
    script = CrashScript(lifecycle, ctx, choice.phase, preferred=targets.nodes[0])
    # If an earlier crash has broken the store, more crashes would only hide the cause.
    if not script.await_healthy_cluster():
        reason = "a node was down, or the cluster did not acknowledge updates"
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=reason)
        return
    series = CrashSeries(lifecycle, ctx, script)
    victim = script.victim
    lifecycle.resolved["nodes"] = [victim.name]
    # Before the crash, the node is put into a chosen state, such as catching up. That setup alone may trigger a bug. So
    # record the state now: a replay then repeats the setup even if the crash never happens.
    lifecycle.resolved["parameters"] = {"phase": choice.phase.value}
    if parameters.point is None:
        # Keep the saved crash count at 0 until the node really crashes, so that a replay crashes it only if this run
        # did.
        lifecycle.resolved["parameters"]["crashes"] = 0
    has_side_effects = choice.phase in {*RESTART_PHASES, NodePhase.MAINTENANCE} or _uses_write_points(fault)

    with lifecycle.heal_on_exit(partial(_disarm_traps_and_start_nodes, lifecycle, ctx, script)):
        _prepare_victim(lifecycle, ctx, script)
        if series.run_first_crash(choice):
            series.run_recovery_crashes()
            ctx.disks.cancel_power_cut(victim.name)
            _expose_damage_on_victim(lifecycle, script, series)
        elif has_side_effects:
            _report_effect_without_crash(lifecycle, script)
        if _uses_write_points(fault) and (not series.crashes or fault.kind == "stall"):
            # Intercepting writes slows the node down, and a seccomp filter cannot be removed from a running process. So
            # restart the node without the filter.
            ctx.disks.intercept_writes(victim.name, enabled=False)
            script.restart_victim()
    if series.crashes or has_side_effects:
        wait_until_nodes_serve_again(lifecycle, script.affected_nodes)
    else:
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=NO_CRASH_POINT)


def _disarm_traps_and_start_nodes(lifecycle: FaultLifecycle, ctx: FaultContext, script: CrashScript) -> None:
    victim, disks = script.victim, ctx.disks
    # `ExitStack` runs the cleanup steps from last to first, and runs all of them even if one raises.
    with ExitStack() as cleanup:
        cleanup.callback(victim.forbid_exit, lifecycle.fault.id)
        cleanup.callback(script.start_all_killed_nodes)
        cleanup.callback(disks.intercept_writes, victim.name, enabled=False)
        cleanup.callback(disks.cancel_power_cut, victim.name)
        cleanup.callback(disks.disarm_trap, victim.name)


def _report_effect_without_crash(lifecycle: FaultLifecycle, script: CrashScript) -> None:
    """Reports that a crash fault took effect, although only its preparation ran and the node never crashed.

    The preparation restarts the node or runs an action such as a compaction. That alone can expose a bug, so a replay
    must repeat it. Without this report, the fault would count as never started, and a replay would skip it.
    """
    if script.phase not in RESTART_PHASES:
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=TRAP_MECHANISM)
    action = "maintained" if script.phase is NodePhase.MAINTENANCE else "restarted"
    lifecycle.report_phase(FaultPhase.TOOK_EFFECT, **{action: script.victim.name}, note=NO_CRASH_POINT, completed=False)


def _report_first_start_crash(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Reports the crash that `first_start.py` has caused while the cluster was starting."""
    point = CrashParameters.from_fault(lifecycle.fault).point
    attempts = ctx.crash_coverage.attempts
    crashed_at = [attempt.fired_at for attempt in attempts if attempt.phase is NodePhase.FIRST_START]
    if point is None or point not in crashed_at:
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=NO_CRASH_POINT)
        return
    lifecycle.resolved["parameters"] = encode_crashes_as_fault_parameters(
        parse_crashes_from_fault_parameters(lifecycle.fault.parameters)
    )
    lifecycle.report_phase(FaultPhase.TOOK_EFFECT, point=point, note="before the load began")
    wait_until_nodes_serve_again(lifecycle, [ctx.nodes[node] for node in targets.nodes])


def _choose_phase_and_points(lifecycle: FaultLifecycle, ctx: FaultContext) -> CrashChoice | None:
    """Chooses when to crash the node: during which activity (its "phase"), and at which file system calls.

    Restarting is an example of a phase. If the fault's parameters do not specify the phase and the calls, this function
    picks those that have been tried least often. Returns None if the specified phase cannot occur in this cluster.
    """
    fault = lifecycle.fault
    parameters = CrashParameters.from_fault(fault)
    has_leader, spares_majority = bool(lifecycle.resolved["leader"]), parameters.spares_majority
    phases = list_node_states_to_crash_in(ctx, has_leader=has_leader, spares_majority=spares_majority)
    if parameters.phase:
        phases = [phase for phase in phases if phase is parameters.phase]
    elif _uses_write_points(fault) and len(ctx.nodes) > 1:
        # Do not plan to crash a leader at a write. Intercepting writes requires restarting the node with a new seccomp
        # filter, and that restart would end its leadership.
        phases = [phase for phase in phases if phase is not NodePhase.LEADER]
    if not phases:
        return None
    methods = [parameters.method] if parameters.method else list(CRASH_METHODS[fault.kind])
    if parameters.point:
        return CrashChoice(phases[0], {parameters.point: methods[0]})
    return ctx.crash_coverage.choose_next_crash(phases, methods, writes=_uses_write_points(fault))


def _uses_write_points(fault: Fault) -> bool:
    parameters = CrashParameters.from_fault(fault)
    return parameters.writes or parse_syscall_from_crash_point(parameters.point or "") == WRITE_CALL


def _prepare_victim(lifecycle: FaultLifecycle, ctx: FaultContext, script: CrashScript) -> None:
    """Gets the target node ready for its crash.

    If the crash should happen during a restart, this kills the node. Otherwise, if the crash should happen at a write,
    this restarts the node with its writes intercepted.
    """
    uses_write_points = _uses_write_points(lifecycle.fault)
    ctx.disks.intercept_writes(script.victim.name, enabled=uses_write_points)
    if script.phase in RESTART_PHASES:
        script.prepare_restart_phase()
        mechanism = "SIGKILL, then a trap on the file system calls of the next start"
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=mechanism)
    elif uses_write_points:
        # Restart the node, because the seccomp filter that intercepts writes is installed only when a process starts.
        script.restart_victim()


def _expose_damage_on_victim(lifecycle: FaultLifecycle, script: CrashScript, series: CrashSeries) -> None:
    """Makes the crashed node use its files again, so that any damage from the crash becomes visible.

    Depending on the fault, the node repeats an action such as a compaction, restarts once more, or becomes the leader.
    """
    parameters, in_maintenance = CrashParameters.from_fault(lifecycle.fault), script.phase is NodePhase.MAINTENANCE
    script.start_all_killed_nodes()
    if in_maintenance and script.is_worth_continuing():
        series.repeat_maintenance()
    if (in_maintenance or parameters.restart_again) and script.is_worth_continuing():
        script.restart_victim()
    if parameters.promote and script.phase is not NodePhase.QUORUM:
        script.promote_victim()


def _sample_crash_variant(variant: str, rng: Random, _number: int) -> SampledFault:
    kind = "kill" if variant == MINORITY_VARIANT else variant
    parameters = {
        "survives": draw_seed_for_unsynced_write_loss(rng),
        "promote": rng.random() < 0.5,
        # In the simulator, `effects=3` kills the node at its third action from now, such as sending a message. Real
        # nodes ignore this parameter.
        "effects": rng.randint(1, 4),
        "crashes": rng.randint(1, MAX_CRASHES_PER_FAULT),
        "restart_again": rng.random() < 0.5,
        "writes": rng.random() < WRITE_POINT_SHARE_BY_KIND.get(kind, 0.0),
    }
    if variant == MINORITY_VARIANT:
        parameters |= MINORITY_PARAMETERS
    return SampledFault(kind, ("one",), parameters)


def list_weighted_crash_fault_names(excluded_types: Collection[str]) -> list[str]:
    """Returns the names of the crash faults, such as `crash:power`, that involve none of `excluded_types`.

    Faults that should be chosen more often appear several times in the list.
    """
    if CRASH.name in excluded_types or KILL.name in excluded_types:
        # Setting up a crash at a system call may involve ordinary kills. So a user who excludes `kill` gets no `crash`
        # faults either.
        return []
    return [
        f"{CRASH.name}:{kind}"
        for kind in WEIGHTED_CRASH_VARIANTS
        if REQUIRED_TYPES_BY_KIND[kind].isdisjoint(excluded_types)
    ]


CRASH = FaultType(
    name=CRASH_TYPE_NAME,
    description=(
        "a node crashes, stalls or gets an error at one of its file system calls; the least tried points come first"
    ),
    kills_nodes=True,
    sequential=True,
    exclusive=True,
    non_killing_kinds=("stall",),
    find_invalid_parameters=find_invalid_crash_parameters,
    real=RealImplementation(
        _run_real_crash,
        unsupported_reason=check_node_files_readable,
        before_load=mark_all_data_durable,
        needs_sync_tracking=True,
        can_target=lambda node: node.is_up,
    ),
    simulated=SimulatedImplementation(inject_simulated_kill, heal_simulated_kill),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(duration_seconds=(0.6, 1.0), gap_seconds=(0.1, 0.2)),
        variants=WEIGHTED_CRASH_VARIANTS,
        sample_variant=_sample_crash_variant,
        opening_variants=("power", "kill"),
        leader_variant="kill",
        opt_in_variants=(MINORITY_VARIANT,),
    ),
    valid_kinds=tuple(CRASH_METHODS),
    format_label=lambda fault: format_crash_label(fault.parameters) or f"crash point ({fault.kind})",
    describe_start=lambda _fault, nodes, _resolved: f"{format_nodes(nodes)} crashes in the middle of its work",
)
