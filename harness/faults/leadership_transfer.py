"""Transfers: an operator asks the leader to hand the leadership over."""

from __future__ import annotations

from typing import Any

from splitbrain.harness.adapters.cluster_operator import OPERATOR_TIMEOUT_SECONDS
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes, is_or_are
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.sim.env.admin import is_leader, request_leadership_transfer
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext

METHODS = frozenset({"hand_over"})
NOT_MOVED = "hand_over must return the name of the new leader, and `leads` must then be true for another node"


def _refusal(stage: FaultContext) -> str:
    def keeps_leadership(leader: str) -> bool:
        return stage.admin.transfer_leadership(leader, leader) == leader

    contract = "if the heir is the leader itself, hand_over must change nothing and return the leader's name"
    return stage.admin.find_unsupported_reason("transfer", METHODS, keeps_leadership, contract)


def _live(life: FaultLifecycle, stage: FaultContext, _hit: FaultTargets) -> None:
    """Transfers the leadership once. The evidence is that another node leads, in a later term if the store has terms."""
    operator = stage.admin
    asked: tuple[str, int] | None = None  # the leader that has accepted the request, and its term

    def moved() -> Evidence | None:
        nonlocal asked
        leader = operator.find_leader()
        if leader is not None and (asked is None or not _has_replaced(leader, asked)):
            heir = operator.transfer_leadership(leader[0], life.fault.parameters.get("heir", ""))
            if heir not in {"", leader[0]}:
                asked, leader = leader, operator.find_leader()
        if asked is None or leader is None or not _has_replaced(leader, asked):
            return None
        return {"before": _office(asked), "after": _office(leader)}

    life.report_phase("installed", mechanism="asked of the leader")
    life.await_effect_and_heal_request(moved, OPERATOR_TIMEOUT_SECONDS, reason=NOT_MOVED)

    def led() -> Evidence | None:
        leader = operator.find_leader()
        return _office(leader) if leader else None

    life.await_recovery(led)


def _has_replaced(leader: tuple[str, int], earlier: tuple[str, int]) -> bool:
    has_no_terms = leader[1] == earlier[1] == 1  # `leads` returns True
    return leader[0] != earlier[0] and (has_no_terms or leader[1] > earlier[1])


def _office(leader: tuple[str, int]) -> Evidence:
    return {"leader": leader[0], "term": leader[1]}


def _hand_over(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    """An operator asks these nodes to hand their office over: only a leader will try (`heir`: to whom; "": it chooses)."""

    def heard(answer: dict[str, Any]) -> None:
        done.saved_state["leads now"] = answer["leader"]

    for node in done.nodes:
        host = scene.hosts[node]
        if host.up:
            asked = is_leader(host) and len(scene.hosts) > 1
            request_leadership_transfer(scene, host, done.fault.parameters.get("heir", ""), heard)
            if asked:
                done.saved_state[node] = "asked"


TRANSFER = FaultType(
    name="transfer",
    description="the leader is asked to hand over the leadership",
    real=RealImplementation(_live, _refusal, adapter_methods=METHODS, external_methods=METHODS),
    simulated=SimulatedImplementation(_hand_over, lambda _scene, done: dict(done.saved_state)),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.3, 0.8), gap_seconds=(2.0, 4.0), first_delay_seconds=6.0, max_first_delay_share=0.4
        ),
        variants=("leader",),
    ),
    sample_for_chaos=lambda draw, ids: ("", ("leader",), {"heir": draw.choice(("", *ids))}),
    needs_other_nodes=True,
    sequential=True,
    describe_start=lambda fault, nodes, _resolved: (
        f"{format_nodes(nodes)} {is_or_are(nodes)} asked to hand the leadership over"
        + (f" to {heir}" if (heir := fault.parameters.get("heir")) else "")
    ),
)
