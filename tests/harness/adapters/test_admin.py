"""What an operator asks of real nodes: it is done, and shown by what the nodes then are."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.cluster_operator import ClusterOperator
from splitbrain.harness.adapters.loader import AdapterChoice, load_adapter, read_capabilities
from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.membership import MEMBERSHIP_METHODS
from tests.support.harness.local_clusters import (
    NODES,
    ClusterObserver,
    make_fault,
    make_write_request,
    read_node_statuses,
)

WHOLE = ["requested", "installed", "bitten", "healed", "heal-shown"]


def test_a_leader_leaves_and_everybody_is_home_at_the_end(watched: ClusterObserver) -> None:
    """Thesis 4.2.2: a leader that is removed steps down once C_new is committed."""
    leader = watched.await_leader()
    leaves = make_fault("members", "remove", "leader")
    watched.inject(leaves)
    bitten = watched.await_phase(leaves, "bitten").evidence
    assert bitten["voters"] == sorted(set(NODES) - {leader})
    assert watched.run_request(make_write_request(0, "n1", 1, 5.0)).attempts[-1].status == 200
    watched.heal(leaves)
    home = watched.await_phase(leaves, "heal-shown").evidence
    assert home["voters"] == list(NODES)
    assert home["configured"] > bitten["configured"]
    assert watched.phases(leaves) == WHOLE


def test_who_wants_to_leave_waits_until_everybody_is_home(watched: ClusterObserver) -> None:
    first, second = make_fault("members", "remove", "one"), make_fault("members", "remove", "leader")
    watched.inject(first)
    watched.await_phase(first, "bitten")
    watched.inject(second)
    watched.heal(first)
    home, gone = watched.await_phase(first, "heal-shown"), watched.await_phase(second, "bitten")
    assert home.at < gone.at
    watched.heal(second)
    assert watched.await_phase(second, "heal-shown").evidence["voters"] == list(NODES)


def test_the_office_is_handed_over_to_whom_the_fault_names(watched: ClusterObserver) -> None:
    leader = watched.await_leader()
    heir = next(node for node in NODES if node != leader)
    moves = make_fault("transfer", "transfer", "leader", heir=heir)
    watched.inject(moves)
    office = watched.await_phase(moves, "bitten").evidence
    assert (office["before"]["leader"], office["after"]["leader"]) == (leader, heir)
    assert office["after"]["term"] > office["before"]["term"]
    watched.heal(moves)
    assert watched.await_phase(moves, "heal-shown").evidence["leader"] == heir


def taken(watched: ClusterObserver, asked: Fault) -> dict[str, int]:
    watched.inject(asked)
    found: dict[str, int] = watched.await_phase(asked, "bitten").evidence["snapshots"]
    watched.heal(asked)
    watched.await_phase(asked, "heal-shown")
    return found


def test_snapshots_are_taken_of_all_that_was_applied(watched: ClusterObserver) -> None:
    assert watched.run_request(make_write_request(0, "n1", 2, 5.0)).attempts[-1].status == 200
    first = taken(watched, make_fault("snapshot", "snapshot", "all"))
    assert sorted(first) == sorted(NODES)
    assert watched.run_request(make_write_request(0, "n1", 3, 5.0)).attempts[-1].status == 200
    second = taken(watched, make_fault("snapshot", "snapshot", "all"))
    assert all(second[node] > first[node] for node in NODES)
    assert {
        node: status["snapshot"] for node, status in read_node_statuses(watched.cluster).items() if status
    } == second


def test_who_has_handed_its_office_over_unawares_does_not_say_who_is_in_the_cluster() -> None:
    """Thesis 3.10, 4.2.3: for a transfer no vote is withheld, so a majority may just have answered the leader before."""
    terms, configured = {"n1": 1, "n2": 2}, {"n1": 3, "n2": 9}

    def ask(node: str, method: str, *_: Any) -> Any:
        if node not in terms:
            return None
        if method == "leads":
            return terms[node]
        return {"voters": [node], "learners": [], "index": configured[node], "settled": True}

    operator = ClusterOperator(NODES, ["cluster_members", "change_members"], ask)
    present = operator.fetch_membership()
    assert present is not None
    assert (present.leader, present.index) == ("n2", 9)
    del terms["n2"]  # it is too busy to answer in time
    assert operator.fetch_membership() is None


@pytest.mark.parametrize("method", ["def members(self, node)", "members = len\n    def cluster_members(self, node)"])
def test_an_adapter_can_have_sets_as_well_as_a_membership_or_its_first_name(method: str, tmp_path: Path) -> None:
    adapter = tmp_path / "adapter.py"
    adapter.write_text(
        "from splitbrain.systems import System\n\n\nclass Mine(System):\n    change_members = print\n"
        f"    {method}:\n        return f'who is beside {{node}}'\n"
    )
    system: Any = load_adapter(AdapterChoice(str(adapter)))
    assert set(read_capabilities(system).methods) >= MEMBERSHIP_METHODS
    assert system.cluster_members("n1") == "who is beside n1"
