"""Crash points: a node crashes exactly before or after one of its file system calls, without any help from the store.

The kind of a fault says what happens at the point:

- `kill`: the node is killed.
- `power`: the node is killed and loses what it has not synced.
- `stall`: the call, and the node's other crash points, hang for longer than an election timeout.
- `error`: the call fails. The node may exit, and then restarts as after a power cut.

The phase and the point are chosen when the fault starts (`harness/ground/crash_coverage.py`), and then become
parameters of the fault, so that a replay crashes the node at the same point. `crash_phases.py` brings the node into
the phase, and afterwards makes the cluster depend on it.

Simulated nodes make no system calls. There the node dies in the middle of a step, as with `kill`.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from random import Random

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.crash_phases import CrashScript, possible_phases
from splitbrain.harness.faults.family import Deck, Drawn, Family, OnNodes, OnSimulatedNodes, Tempo
from splitbrain.harness.faults.kill import KILL, KILLED, kill, restart
from splitbrain.harness.faults.life import Evidence, FaultLife, await_serving
from splitbrain.harness.faults.power import MOST_SEEDS, mark_durable, refusal
from splitbrain.harness.faults.words import who
from splitbrain.harness.ground.crash_coverage import STARTS, Choice, Phase, Visit
from splitbrain.harness.ground.disks import Trap, TrapMode
from splitbrain.harness.ground.fault_context import FaultContext, Hit

METHODS = {
    "kill": {"kill before": TrapMode.BEFORE, "kill after": TrapMode.AFTER},
    "power": {"power cut before": TrapMode.BEFORE, "power cut after": TrapMode.AFTER},
    "stall": {"stall before": TrapMode.BEFORE},
    "error": {"error in": TrapMode.FAIL},
}
"""For each kind of fault, the ways to apply it at a point."""

RELATED_FAMILY = {"kill": "kill", "power": "power", "stall": "stall", "error": "disk"}
PHASE_PHRASES = {
    Phase.LEADER: "as the leader",
    Phase.FOLLOWER: "as a follower",
    Phase.SERVING: "while serving",
    Phase.RESTART: "while restarting",
    Phase.CATCH_UP: "while catching up",
    Phase.QUORUM: "while rejoining as the missing part of a majority",
}
NO_POINT = "the node made no file system call in its data folder that was due to be tried"

SERVING_WAIT_SECONDS = 4.0
# The disk stands still for this long before the kill, while the network works. A node that acknowledges an update
# before it is on disk gets the time to do so.
FREEZE_SECONDS = 0.3
STALL_SECONDS = 2.0
ERROR_SECONDS = 0.5  # for a node that ignores the error to act on it


def _live(life: FaultLife, context: FaultContext, hit: Hit) -> None:
    """Runs one crash from its preparation to the recovery. The fault ends when that is done, not at its planned time."""
    choice = _choose(life, context)
    pinned_point = life.fault.parameters.get("point")
    trap = Trap(METHODS[life.fault.kind][choice.method], choice.avoid, only=pinned_point)
    script = CrashScript(life, context, choice.phase, preferred=hit.nodes[0])
    victim, disks = script.victim, context.disks
    life.resolved["nodes"] = [victim.node]

    def restore() -> None:
        disks.release_trap(victim.node)
        script.restore()
        victim.forbid_exit(life.fault.id)

    with life.undone_by(restore):
        if choice.phase in STARTS:
            script.prepare_start()
            life.tell("installed", mechanism="SIGKILL, then a trap on the file system calls of the next start")
        point = _await_point(life, context, script, trap)
        if point is not None:
            life.resolved["parameters"] = {"phase": choice.phase.value, "method": choice.method, "point": point}
            if choice.phase not in STARTS:
                life.tell("installed", mechanism="a trap on the node's file system calls")
            life.tell("bitten", point=point, **_crash(life, context, script, trap.mode))
            script.recover()
        elif choice.phase in STARTS:
            life.tell("bitten", restarted=victim.node, note=NO_POINT)
        seen = disks.trap_state(victim.node).seen
        if point is not None:
            script.promote_victim()
    disks.disarm_trap(victim.node)
    if point is not None and choice.phase not in STARTS:
        seen = seen[: seen.index(point) + 1]  # the later ones belong to the restart
    context.crash_coverage.add(Visit(choice.phase, choice.method, point, seen, () if point else choice.wanted))
    if point is None and choice.phase not in STARTS:
        life.tell("not-reached", reason=NO_POINT)
    else:
        await_serving(life, script.touched_nodes, steps=script.steps)


def _choose(life: FaultLife, context: FaultContext) -> Choice:
    """Returns what the fault's parameters name, or else what has been tried least."""
    parameters = life.fault.parameters
    phases = possible_phases(len(context.nodes), has_leader=bool(life.resolved["leader"]))
    phases = [phase for phase in phases if phase == parameters.get("phase")] or phases
    methods = list(METHODS[life.fault.kind])
    methods = [method for method in methods if method == parameters.get("method")] or methods
    if "point" in parameters:
        return Choice(phases[0], methods[0], (), frozenset())
    return context.crash_coverage.choose(phases, methods)


def _await_point(life: FaultLife, context: FaultContext, script: CrashScript, trap: Trap) -> str | None:
    """Arms the trap and returns the point at which it fires, or None if it does not fire in time."""
    victim, disks = script.victim, context.disks
    if life.fault.kind in {"power", "error"}:
        disks.expect_cut(victim.node)
    if life.fault.kind == "error":
        victim.allow_exit(life.fault.id)
    disks.arm_trap(victim.node, trap)

    def has_fired() -> bool:
        return disks.trap_state(victim.node).fired_at is not None

    if script.phase in STARTS:
        script.start_and_watch(has_fired)
    else:
        script.wait_until(has_fired, SERVING_WAIT_SECONDS)
    point = disks.close_trap(victim.node)
    if point is None and life.fault.kind == "error":
        victim.forbid_exit(life.fault.id)
        if victim.down and victim.machine.ended() != KILLED:  # it exited although no call has failed
            context.died(victim)
    return point


def _crash(life: FaultLife, context: FaultContext, script: CrashScript, mode: TrapMode) -> Evidence:
    """Applies the fault to the node that waits at the point."""
    victim, kind = script.victim, life.fault.kind
    if kind == "stall":
        script.sleep(STALL_SECONDS)
        context.disks.release_trap(victim.node)
        return {}
    if mode is TrapMode.AFTER:
        script.wait_until(victim.machine.stopped, FREEZE_SECONDS)
    else:
        script.sleep(ERROR_SECONDS if kind == "error" else FREEZE_SECONDS)
    script.kill([victim])
    victim.forbid_exit(life.fault.id)  # the error does not excuse a crash during the recovery
    if kind == "kill":
        return {}
    cut = partial(context.disks.cut, victim.node, life.fault.parameters.get("survives", 0))
    return {"lost": victim.while_down(cut)}


def _draw(kind: str, rng: Random, _number: int) -> Drawn:
    parameters = {
        "survives": rng.choice((0, rng.randrange(1, MOST_SEEDS))),
        "promote": rng.random() < 0.5,
        "effects": rng.randint(1, 4),  # for the simulator
    }
    return kind, ("one",), parameters


def _describe(fault: Fault) -> str:
    parameters = fault.parameters
    if not {"method", "point", "phase"} <= parameters.keys():
        return f"crash point ({fault.kind})"
    return f"{parameters['method']} `{parameters['point']}` {PHASE_PHRASES.get(parameters['phase'], '')}"


def kinds_without(families: Collection[str]) -> list[str]:
    """Returns the kinds of crashes for a store that is not meant to survive these fault families, as `crash:KIND`."""
    if CRASH.name in families or KILL.name in families:  # every kind kills nodes to bring them into a phase
        return []
    return [f"{CRASH.name}:{kind}" for kind in CARDS if RELATED_FAMILY[kind] not in families]


CARDS = ("kill", "kill", "kill", "power", "power", "power", "stall", "error")

CRASH = Family(
    name="crash",
    says="a node crashes, stalls or gets an error at one of its file system calls; the least tried points come first",
    fatal=True,
    in_turn=True,
    exclusive=True,
    on_nodes=OnNodes(_live, refusal, mark_durable, disks=True, there=lambda node: node.up),
    simulated=OnSimulatedNodes(kill, restart),
    deck=Deck(Tempo(lasts=(0.8, 1.2), gap=(0.2, 0.4)), CARDS, _draw, opening=("power", "kill"), on_leader="kill"),
    shapes=tuple(METHODS),
    describe=_describe,
    begins=lambda _fault, nodes, _resolved: f"{who(nodes)} crashes in the middle of its work",
)
