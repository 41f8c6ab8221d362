"""Asks the leader to transfer its leadership to another node, as an operator would."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from splitbrain.harness.adapters.cluster_admin_actions import OPERATOR_TIMEOUT_SECONDS
from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import choose_is_or_are_by_count, format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.simenv.admin_requests import is_leader, request_leadership_transfer
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext

TRANSFER_METHODS = frozenset({"transfer_leadership"})
TRANSFER_CONTRACT = (
    "transfer_leadership must return the name of the new leader, and `is_leader` must then be true for another node"
)

LeaderAndTerm = tuple[str, int]


def _transfer_unsupported_reason(ctx: FaultContext) -> str | None:
    def accepts_transfer_to_itself(leader: str) -> bool:
        return ctx.admin.transfer_leadership(leader, leader) == leader

    contract = (
        "if the transferee is the leader itself, transfer_leadership must change nothing and return the leader's name"
    )
    return ctx.admin.find_unsupported_reason("transfer", TRANSFER_METHODS, accepts_transfer_to_itself, contract)


def _run_real_transfer(lifecycle: FaultLifecycle, ctx: FaultContext, _targets: FaultTargets) -> None:
    """Transfers the leadership once, and confirms that another node has become the leader."""
    admin = ctx.admin
    # This variable remembers which leader has accepted the request for a transfer.
    old_leader: LeaderAndTerm | None = None

    def request_and_confirm_transfer() -> Evidence | None:
        nonlocal old_leader
        leader = admin.find_leader()
        if leader is not None and (old_leader is None or not _is_successor(leader, old_leader)):
            transferee = admin.transfer_leadership(leader[0], lifecycle.fault.parameters.get("heir", ""))
            if transferee not in {"", leader[0]}:
                old_leader = leader
                leader = admin.find_leader()
        if old_leader is None or leader is None or not _is_successor(leader, old_leader):
            return None
        return {"before": _leader_to_evidence(old_leader), "after": _leader_to_evidence(leader)}

    def probe_cluster_has_leader() -> Evidence | None:
        leader = admin.find_leader()
        return _leader_to_evidence(leader) if leader else None

    lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="a request to the leader")
    lifecycle.await_effect_and_heal_request(
        request_and_confirm_transfer, OPERATOR_TIMEOUT_SECONDS, reason=TRANSFER_CONTRACT
    )
    lifecycle.await_recovery(probe_cluster_has_leader)


def _is_successor(leader: LeaderAndTerm, old_leader: LeaderAndTerm) -> bool:
    (node, term), (old_node, old_term) = leader, old_leader
    # A store that has no terms reports term 1 for every leader.
    store_has_no_terms = term == old_term == 1
    return node != old_node and (store_has_no_terms or term > old_term)


def _leader_to_evidence(leader: LeaderAndTerm) -> Evidence:
    node, term = leader
    return {"leader": node, "term": term}


def _request_simulated_transfer(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    """Asks each simulated target node to transfer its leadership, and records the new leader in `saved_state`.

    Only a leader acts on the request. The parameter `heir` names the node that is to take over, and "" lets the leader
    choose.
    """

    def record_new_leader(response: dict[str, Any]) -> None:
        active.saved_state["leads now"] = response["leader"]

    for node in active.nodes:
        host = ctx.hosts[node]
        if host.up:
            can_transfer = is_leader(host) and len(ctx.hosts) > 1
            request_leadership_transfer(ctx, host, active.fault.parameters.get("heir", ""), record_new_leader)
            if can_transfer:
                active.saved_state[node] = "asked"


def _sample_transfer_for_chaos(rng: Random, node_ids: tuple[str, ...]) -> SampledFault:
    return SampledFault(None, ("leader",), {"heir": rng.choice(("", *node_ids))})


def _describe_transfer(fault: Fault, nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    description = f"{format_nodes(nodes)} {choose_is_or_are_by_count(nodes)} asked to transfer the leadership"
    if transferee := fault.parameters.get("heir"):
        return f"{description} to {transferee}"
    return description


TRANSFER = FaultType(
    name="transfer",
    description="the leader is asked to hand over the leadership",
    real=RealImplementation(
        _run_real_transfer,
        unsupported_reason=_transfer_unsupported_reason,
        adapter_methods=TRANSFER_METHODS,
        external_methods=TRANSFER_METHODS,
    ),
    simulated=SimulatedImplementation(_request_simulated_transfer, lambda _ctx, active: dict(active.saved_state)),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.3, 0.8), gap_seconds=(2.0, 4.0), first_delay_seconds=6.0, max_first_delay_share=0.4
        ),
        variants=("leader",),
    ),
    sample_for_chaos=_sample_transfer_for_chaos,
    needs_other_nodes=True,
    sequential=True,
    describe_start=_describe_transfer,
)
