"""Crash points: a node crashes exactly before or after one of its file system calls, without any help from the store.

The kind of a fault says what happens at the point:

- `kill`: the node is killed.
- `power`: the node is killed and loses what it has not synced.
- `stall`: the call, and the node's other crash points, hang for longer than an election timeout.
- `error`: the call fails. The node may exit, and then restarts as after a power cut.

The phase and the point are chosen when the fault starts (`harness/disk/crash_coverage.py`), and then become
parameters of the fault, so that a replay crashes the node at the same point. `crash_phases.py` brings the node into
the phase, and afterwards makes the cluster depend on it. `crash_series.py` sets the traps.

Simulated nodes make no system calls. There the node dies in the middle of a step, as with `kill`.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import ExitStack
from functools import partial
from random import Random

from splitbrain.harness.cluster import Fault
from splitbrain.harness.disk.crash_coverage import (
    RESTART_PHASES,
    WRITE_CALL,
    CrashChoice,
    NodePhase,
    call_kind_of_point,
)
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.crash_parameters import validate_crash_parameters
from splitbrain.harness.faults.crash_phases import CrashScript, possible_phases
from splitbrain.harness.faults.crash_series import CRASH_METHODS, CrashSeries
from splitbrain.harness.faults.describe_crash import crashes_from_parameters, crashes_to_parameters, label_crashes
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.kill import KILL, kill, restart
from splitbrain.harness.faults.lifecycle import FaultLifecycle, await_serving
from splitbrain.harness.faults.power_cut import MOST_SEEDS, mark_durable, refusal

RELATED_FAMILIES = {"kill": {"kill"}, "power": {"power"}, "stall": {"stall"}, "error": {"disk", "power"}}
MINORITY = "minority"  # the card for kills that never take a majority down
NO_POINT = "the node made no file system call in its data folder that was due to be tried"

MAX_CRASHES = 4  # of one fault
WRITE_SHARES = {"kill": 0.1, "error": 0.5}  # of the faults of a kind, whose points are plain writes


def _live(life: FaultLifecycle, context: FaultContext, hit: FaultTargets) -> None:
    """Runs one fault from its preparation to the recovery. It ends when that is done, not at its planned time."""
    validate_crash_parameters(life.fault)
    if life.fault.parameters.get("phase") == NodePhase.FIRST_START:
        _report_first_start(life, context, hit)
        return
    choice = _choose(life, context)
    if choice is None:
        life.report_phase("not-reached", reason=f"no node can be in the phase {life.fault.parameters['phase']} now")
        return
    script = CrashScript(life, context, choice.phase, preferred=hit.nodes[0])
    # More crashes of a store that an earlier one has broken would only hide the cause.
    if not script.await_health():
        life.report_phase("not-reached", reason="a node was down, or the cluster did not acknowledge updates")
        return
    series = CrashSeries(life, context, script)
    victim, disks = script.victim, context.disks
    life.resolved["nodes"] = [victim.name]
    # The steps that lead into the phase may break the node before any point, and a replay has to repeat them.
    life.resolved["parameters"] = {"phase": choice.phase.value}
    if "point" not in life.fault.parameters:
        life.resolved["parameters"]["crashes"] = 0  # until there is one; otherwise a replay would choose a point
    has_side_effects = choice.phase in {*RESTART_PHASES, NodePhase.MAINTENANCE} or _traps_writes(life.fault)

    with life.heal_on_exit(partial(_restore, life, context, script)):
        _prepare(life, context, script)
        if series.crash_in_phase(choice):
            series.recover()
            disks.cancel_power_cut(victim.name)
            _expose_damage(life, script, series)
        elif has_side_effects:
            _report_without_crash(life, script)
        if _traps_writes(life.fault) and (not series.crashes or life.fault.kind == "stall"):
            disks.intercept_writes(victim.name, enabled=False)
            script.restart_victim()  # a process cannot remove its filter, which slows down every write
    if series.crashes or has_side_effects:
        await_serving(life, script.touched_nodes)
    else:
        life.report_phase("not-reached", reason=NO_POINT)


def _restore(life: FaultLifecycle, context: FaultContext, script: CrashScript) -> None:
    victim, disks = script.victim, context.disks
    with ExitStack() as steps:  # they run in reverse order, even if one of them fails
        steps.callback(victim.forbid_exit, life.fault.id)
        steps.callback(script.restore)
        steps.callback(disks.intercept_writes, victim.name, enabled=False)
        steps.callback(disks.cancel_power_cut, victim.name)
        steps.callback(disks.disarm_trap, victim.name)


def _report_without_crash(life: FaultLifecycle, script: CrashScript) -> None:
    """Reports a fault that met no point, but has restarted the victim or run its maintenance. A replay needs it too."""
    if script.phase not in RESTART_PHASES:
        life.report_phase("installed", mechanism="a trap on the node's file system calls")
    action = "maintained" if script.phase is NodePhase.MAINTENANCE else "restarted"
    life.report_phase("bitten", **{action: script.victim.name}, note=NO_POINT, completed=False)


def _report_first_start(life: FaultLifecycle, context: FaultContext, hit: FaultTargets) -> None:
    """Reports the crash that has happened while the cluster was opened (`harness/clusters/first_start_crash.py`)."""
    point = life.fault.parameters.get("point")
    crashed_at = [visit.fired_at for visit in context.crash_coverage.attempts if visit.phase is NodePhase.FIRST_START]
    if point is None or point not in crashed_at:
        life.report_phase("not-reached", reason=NO_POINT)
        return
    life.resolved["parameters"] = crashes_to_parameters(crashes_from_parameters(life.fault.parameters))
    life.report_phase("bitten", point=point, note="before the load began")
    await_serving(life, [context.nodes[node] for node in hit.nodes])


def _choose(life: FaultLifecycle, context: FaultContext) -> CrashChoice | None:
    """Returns what the fault's parameters name, or else what has been tried least."""
    parameters, methods = life.fault.parameters, list(CRASH_METHODS[life.fault.kind])
    has_leader, spares_majority = bool(life.resolved["leader"]), bool(parameters.get("spares_majority"))
    phases = possible_phases(context, has_leader=has_leader, spares_majority=spares_majority)
    if "phase" in parameters:
        phases = [phase for phase in phases if phase == parameters["phase"]]
    elif _traps_writes(life.fault) and len(context.nodes) > 1:
        phases = [
            phase for phase in phases if phase is not NodePhase.LEADER
        ]  # the restart for the filter would depose it
    if not phases:
        return None
    if "method" in parameters:
        methods = [parameters["method"]]
    if "point" in parameters:
        return CrashChoice(phases[0], {parameters["point"]: methods[0]})
    return context.crash_coverage.choose_next_crash(phases, methods, writes=_traps_writes(life.fault))


def _traps_writes(fault: Fault) -> bool:
    return bool(fault.parameters.get("writes")) or call_kind_of_point(str(fault.parameters.get("point"))) == WRITE_CALL


def _prepare(life: FaultLifecycle, context: FaultContext, script: CrashScript) -> None:
    traps_writes = _traps_writes(life.fault)
    context.disks.intercept_writes(script.victim.name, enabled=traps_writes)
    if script.phase in RESTART_PHASES:
        script.prepare_start()
        life.report_phase("installed", mechanism="SIGKILL, then a trap on the file system calls of the next start")
    elif traps_writes:
        script.restart_victim()  # only a new process can get the filter for writes


def _expose_damage(life: FaultLifecycle, script: CrashScript, series: CrashSeries) -> None:
    """Makes the victim use its files after the recovery. Some damage shows only at the next start."""
    parameters, in_maintenance = life.fault.parameters, script.phase is NodePhase.MAINTENANCE
    script.restore()
    if in_maintenance and script.is_worth_continuing():
        series.repeat_maintenance()
    if (in_maintenance or parameters.get("restart_again")) and script.is_worth_continuing():
        script.restart_victim()
    if parameters.get("promote") and script.phase is not NodePhase.QUORUM:
        script.promote_victim()


def _draw(card: str, rng: Random, _number: int) -> SampledFault:
    kind = "kill" if card == MINORITY else card
    parameters = {
        "survives": rng.choice((0, rng.randrange(1, MOST_SEEDS))),
        "promote": rng.random() < 0.5,
        "effects": rng.randint(1, 4),  # for the simulator
        "crashes": rng.randint(1, MAX_CRASHES),
        "restart_again": rng.random() < 0.5,
        "writes": rng.random() < WRITE_SHARES.get(kind, 0.0),
    }
    if card == MINORITY:
        parameters |= {"spares_majority": True, "promote": False}
    return kind, ("one",), parameters


def possible_crash_kinds(families: Collection[str]) -> list[str]:
    """Returns the kinds of crashes for a store that is not meant to survive these fault families, as `crash:KIND`."""
    if CRASH.name in families or KILL.name in families:  # every kind kills nodes to bring them into a phase
        return []
    return [f"{CRASH.name}:{kind}" for kind in CARDS if RELATED_FAMILIES[kind].isdisjoint(families)]


CARDS = ("kill",) * 9 + ("power",) * 4 + ("error", "stall")

CRASH = FaultType(
    name="crash",
    description="a node crashes, stalls or gets an error at one of its file system calls; the least tried points come first",
    kills_nodes=True,
    sequential=True,
    exclusive=True,
    real=RealImplementation(_live, refusal, mark_durable, needs_sync_tracking=True, can_target=lambda node: node.is_up),
    simulated=SimulatedImplementation(kill, restart),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(duration_seconds=(0.6, 1.0), gap_seconds=(0.1, 0.2)),
        CARDS,
        _draw,
        opening_variants=("power", "kill"),
        leader_variant="kill",
        opt_in_variants=(MINORITY,),
    ),
    valid_kinds=tuple(CRASH_METHODS),
    format_label=lambda fault: label_crashes(fault.parameters) or f"crash point ({fault.kind})",
    describe_start=lambda _fault, nodes, _resolved: f"{format_nodes(nodes)} crashes in the middle of its work",
)
