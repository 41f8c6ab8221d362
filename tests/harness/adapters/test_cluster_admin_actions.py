"""The operator changes the membership, transfers leadership and takes snapshots on real nodes."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.harness.adapters.cluster_admin_actions import ClusterOperator
from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.members import MEMBERSHIP_METHODS
from tests.support.harness.local_clusters import (
    NODES,
    ClusterObserver,
    make_fault,
    make_write_request,
    read_node_statuses,
)

ALL_PHASES = [
    FaultPhase.REQUESTED,
    FaultPhase.INSTALLED,
    FaultPhase.TOOK_EFFECT,
    FaultPhase.HEALED,
    FaultPhase.HEAL_CONFIRMED,
]


def test_a_removed_leader_is_a_voter_again_after_the_fault_heals(watched: ClusterObserver) -> None:
    """Thesis 4.2.2: a leader that is removed steps down once C_new is committed."""
    leader = watched.await_leader()
    removal = make_fault("members", "remove", "leader")
    watched.inject(removal)
    evidence = watched.await_phase(removal, FaultPhase.TOOK_EFFECT).evidence
    assert evidence["voters"] == sorted(set(NODES) - {leader})
    assert watched.run_request(make_write_request(0, "n1", 1, 5.0)).attempts[-1].status == 200
    watched.heal(removal)
    restored = watched.await_phase(removal, FaultPhase.HEAL_CONFIRMED).evidence
    assert restored["voters"] == list(NODES)
    assert restored["configured"] > evidence["configured"]
    assert [phase for phase in watched.phases(removal) if phase != FaultPhase.STEP] == ALL_PHASES


def test_a_second_membership_fault_waits_until_the_first_has_healed(watched: ClusterObserver) -> None:
    first, second = make_fault("members", "remove", "one"), make_fault("members", "remove", "leader")
    watched.inject(first)
    watched.await_phase(first, FaultPhase.TOOK_EFFECT)
    watched.inject(second)
    watched.heal(first)
    restored, removed = (
        watched.await_phase(first, FaultPhase.HEAL_CONFIRMED),
        watched.await_phase(second, FaultPhase.TOOK_EFFECT),
    )
    assert restored.at < removed.at
    watched.heal(second)
    assert watched.await_phase(second, FaultPhase.HEAL_CONFIRMED).evidence["voters"] == list(NODES)


def test_leadership_is_transferred_to_the_node_that_the_fault_names(watched: ClusterObserver) -> None:
    leader = watched.await_leader()
    transferee = next(node for node in NODES if node != leader)
    transfer = make_fault("transfer", "transfer", "leader", heir=transferee)
    watched.inject(transfer)
    evidence = watched.await_phase(transfer, FaultPhase.TOOK_EFFECT).evidence
    assert (evidence["before"]["leader"], evidence["after"]["leader"]) == (leader, transferee)
    assert evidence["after"]["term"] > evidence["before"]["term"]
    watched.heal(transfer)
    assert watched.await_phase(transfer, FaultPhase.HEAL_CONFIRMED).evidence["leader"] == transferee


def run_snapshot_fault(watched: ClusterObserver, fault: Fault) -> dict[str, int]:
    watched.inject(fault)
    snapshots: dict[str, int] = watched.await_phase(fault, FaultPhase.TOOK_EFFECT).evidence["snapshots"]
    watched.heal(fault)
    watched.await_phase(fault, FaultPhase.HEAL_CONFIRMED)
    return snapshots


def test_each_snapshot_fault_makes_a_newer_snapshot_on_all_nodes(watched: ClusterObserver) -> None:
    assert watched.run_request(make_write_request(0, "n1", 2, 5.0)).attempts[-1].status == 200
    first = run_snapshot_fault(watched, make_fault("snapshot", "snapshot", "all"))
    assert sorted(first) == sorted(NODES)
    assert watched.run_request(make_write_request(0, "n1", 3, 5.0)).attempts[-1].status == 200
    second = run_snapshot_fault(watched, make_fault("snapshot", "snapshot", "all"))
    assert all(second[node] > first[node] for node in NODES)
    assert {
        node: status["snapshot"] for node, status in read_node_statuses(watched.cluster).items() if status
    } == second


def test_the_membership_of_a_deposed_leader_is_ignored() -> None:
    """A leader may have heard from a majority just before a transfer deposed it (thesis 3.10 and 4.2.3)."""
    terms, config_indexes = {"n1": 1, "n2": 2}, {"n1": 3, "n2": 9}

    def call_adapter(node: str, method: str, *_: Any) -> Any:
        if node not in terms:
            return None
        if method == "is_leader":
            return terms[node]
        return {"voters": [node], "learners": [], "index": config_indexes[node], "settled": True}

    operator = ClusterOperator(NODES, ["cluster_members", "change_members"], call_adapter)
    membership = operator.fetch_membership()
    assert membership is not None
    assert (membership.leader, membership.index) == ("n2", 9)
    del terms["n2"]  # The new leader is now too busy to respond in time.
    assert operator.fetch_membership() is None


def test_missing_transfer_method_is_not_called() -> None:
    """`members:hasty` tries a transfer, and repeated calls of a missing method would end the run."""
    operator = ClusterOperator(NODES, MEMBERSHIP_METHODS, lambda *call: pytest.fail(str(call)))
    assert operator.transfer_leadership("n1", "") == ""
