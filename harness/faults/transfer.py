"""Transfers: an operator asks the leader to hand the leadership over."""

from __future__ import annotations

from typing import Any

from splitbrain.harness.adapters.admin import PATIENCE_SECONDS
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import are, who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo
from splitbrain.harness.faults.lifecycle import Evidence, FaultLife
from splitbrain.harness.sim.env.admin import ask_for_leader, leads
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext

METHODS = frozenset({"hand_over"})
NOT_MOVED = "hand_over must return the name of the new leader, and `leads` must then be true for another node"


def _refusal(stage: FaultContext) -> str:
    def keeps_leadership(leader: str) -> bool:
        return stage.operator.hand_over(leader, leader) == leader

    contract = "if the heir is the leader itself, hand_over must change nothing and return the leader's name"
    return stage.operator.refusal("transfer", METHODS, keeps_leadership, contract)


def _live(life: FaultLife, stage: FaultContext, _hit: Hit) -> None:
    """Transfers the leadership once. The evidence is that another node leads, in a later term if the store has terms."""
    operator = stage.operator
    asked: tuple[str, int] | None = None  # the leader that has accepted the request, and its term

    def moved() -> Evidence | None:
        nonlocal asked
        leader = operator.leader()
        if leader is not None and (asked is None or not _has_replaced(leader, asked)):
            heir = operator.hand_over(leader[0], life.fault.parameters.get("heir", ""))
            if heir not in {"", leader[0]}:
                asked, leader = leader, operator.leader()
        if asked is None or leader is None or not _has_replaced(leader, asked):
            return None
        return {"before": _office(asked), "after": _office(leader)}

    life.tell("installed", mechanism="asked of the leader")
    life.until_ended(moved, PATIENCE_SECONDS, reason=NOT_MOVED)

    def led() -> Evidence | None:
        leader = operator.leader()
        return _office(leader) if leader else None

    life.until_healed(led)


def _has_replaced(leader: tuple[str, int], earlier: tuple[str, int]) -> bool:
    has_no_terms = leader[1] == earlier[1] == 1  # `leads` returns True
    return leader[0] != earlier[0] and (has_no_terms or leader[1] > earlier[1])


def _office(leader: tuple[str, int]) -> Evidence:
    return {"leader": leader[0], "term": leader[1]}


def _hand_over(scene: SimulatedFaultContext, done: Installed) -> None:
    """An operator asks these nodes to hand their office over: only a leader will try (`heir`: to whom; "": it chooses)."""

    def heard(answer: dict[str, Any]) -> None:
        done.before["leads now"] = answer["leader"]

    for node in done.nodes:
        host = scene.hosts[node]
        if host.up:
            asked = leads(host) and len(scene.hosts) > 1
            ask_for_leader(scene, host, done.fault.parameters.get("heir", ""), heard)
            if asked:
                done.before[node] = "asked"


TRANSFER = Family(
    name="transfer",
    says="the leader is asked to hand over the leadership",
    on_nodes=OnNodes(_live, _refusal, methods=METHODS, elsewhere=METHODS),
    simulated=OnSimulatedNodes(_hand_over, lambda _scene, done: dict(done.before)),
    deck=Deck(Tempo(lasts=(0.3, 0.8), gap=(2.0, 4.0), lead=6.0, share=0.4), cards=("leader",)),
    at_random=lambda draw, ids: ("", ("leader",), {"heir": draw.choice(("", *ids))}),
    others=True,
    in_turn=True,
    begins=lambda fault, nodes, _resolved: (
        f"{who(nodes)} {are(nodes)} asked to hand the leadership over"
        + (f" to {heir}" if (heir := fault.parameters.get("heir")) else "")
    ),
)
