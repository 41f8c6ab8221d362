"""Points: a node crashes, stalls or fails at a named point of its own work, where a fault by the clock seldom comes.

A store needs a way to be told (`arm` of its adapter). What the points mean stands in `raftnode/bodies.py`; any store that writes a log has
such ones. A node that has ended there starts again at the end of the fault.
"""

from __future__ import annotations

from random import Random
from typing import Any

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import who
from splitbrain.harness.faults.family import Choice, Deck, Drawn, Family, OnNodes, OnSimulatedNodes, Range, Tempo
from splitbrain.harness.faults.lifecycle import Evidence, FaultLife, await_serving
from splitbrain.harness.sim.env.admin import ask_for_leader, ask_for_snapshot, leads
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext, launch
from splitbrain.harness.sim.env.host import Trap

BEFORE_VOTE = "before-vote"
OF_SNAPSHOTS = ("in-snapshot", "after-snapshot")
POINTS = ("after-sync", "before-write", BEFORE_VOTE, *OF_SNAPSHOTS)
ACTS = {"crash": "crashes", "stall": "stalls", "fail": "fails"}
OFTEN = 40  # an ordinary write comes many times a second: it need not be the next one
LOOKS = 20  # between two attempts to bring an election or a snapshot about
METHODS = frozenset({"arm", "sprung", "hand_over", "take_snapshot"})
WORDS = {
    "after-sync": "after a write is on its disk, before others know",
    "before-write": "before a write reaches its disk",
    BEFORE_VOTE: "before its vote reaches its disk",
    "in-snapshot": "in the middle of a snapshot",
    "after-snapshot": "after a snapshot, before its log is shortened",
}


def _card(kind: str, draw: Random, _number: int) -> Drawn:
    act, nth = draw.choice(("crash", "crash", "crash", "stall", "fail")), draw.randint(1, OFTEN)
    seldom = kind == BEFORE_VOTE or kind in OF_SNAPSHOTS
    return kind, ("one" if kind == BEFORE_VOTE else "leader",), {"act": act, "nth": 1 if seldom else nth}


def _refusal(stage: FaultContext) -> str:
    def reports_failpoints(leader: str) -> bool:
        return stage.operator.sprung(leader) is not None

    return stage.operator.refusal("point", METHODS, reports_failpoints, "sprung must return a list")


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """Its exit, or the node's own word, shows the fault; that it serves, the end."""
    each, operator, point = stage.nodes[hit.nodes[0]], stage.operator, life.fault.kind
    act, nth = life.fault.parameters["act"], life.fault.parameters["nth"]
    looks = sprung = 0  # `sprung`: how often it had in this life, before
    stalled = False

    def arm() -> bool | None:
        nonlocal sprung
        each.allow_exit(life.fault.id)
        if each.serving:
            sprung = list(operator.sprung(each.node) or ()).count(point)
        return True if each.serving and operator.arm(each.node, point, act, nth) else None

    def disarm() -> None:
        """A stall leaves nothing behind; an order that waits would."""
        if not stalled:
            with each.between_lives():
                each.forbid_exit(life.fault.id)
        each.forbid_exit(life.fault.id)

    def springs() -> Evidence | None:
        nonlocal looks, stalled
        if (code := each.machine.ended()) is not None:
            return {"exit_status": code}
        if looks % LOOKS == 0 and point == BEFORE_VOTE and (leader := operator.leader()):
            operator.hand_over(leader[0], "")
        elif looks % LOOKS == 0 and point in OF_SNAPSHOTS:
            operator.take_snapshot(each.node)
        looks += 1
        stalled = act == "stall" and list(operator.sprung(each.node) or ()).count(point) > sprung
        return {"sprung": point} if stalled else None

    with life.undone_by(disarm):
        if not life.tries(arm):
            raise ClusterError("its node was not up until its end")
        life.tell("installed", mechanism="the node's own points", point=point, act=act, nth=nth)
        life.until_ended(springs)
    await_serving(life, [each])


def _arm(scene: SimulatedFaultContext, done: Installed) -> None:
    (node,), parameters = done.nodes[:1], done.fault.parameters
    host = scene.hosts[node]
    scene.down.setdefault(node, [])
    done.before["trap"] = host.trap = Trap(done.fault.kind, parameters["nth"], parameters["act"])
    scene.fuses[node] = done
    if done.fault.kind in OF_SNAPSHOTS and host.up:
        ask_for_snapshot(host)
    elif done.fault.kind == BEFORE_VOTE:
        for each in scene.hosts.values():
            if leads(each):
                ask_for_leader(scene, each, "", lambda _: None)


def _disarm(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    node = done.nodes[0]
    host, trap = scene.hosts[node], done.before["trap"]
    if scene.fuses.get(node) is done:
        del scene.fuses[node]
    if host.trap is trap:
        host.trap = None
    if not host.up and not scene.down[node] and node not in scene.starting:
        launch(scene, node)
    return {"sprung": trap.sprung}


POINT = Family(
    name="point",
    says="a node crashes, stalls or fails at a named point of its own work",
    fatal=True,
    on_nodes=OnNodes(_live, _refusal, methods=METHODS, elsewhere=METHODS),
    simulated=OnSimulatedNodes(_arm, _disarm),
    deck=Deck(
        Tempo(lasts=(1.0, 2.0), gap=(1.5, 2.5), lead=5.0, share=0.4),
        cards=POINTS,
        draws=_card,
        opening=("after-sync",),
        on_leader="after-sync",
    ),
    shapes=POINTS,
    parameters=(Choice("act", tuple(ACTS)), Range("nth", 1, 1_000)),
    describe=lambda fault: f"{fault.parameters['act']} {fault.kind}",
    begins=lambda fault, nodes, _resolved: f"{who(nodes)} {ACTS[fault.parameters['act']]} {WORDS[fault.kind]}",
)
