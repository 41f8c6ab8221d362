"""Situations are recognized where they are brought about by hand, and what was not seen is said to be so."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.faults import catalog
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.coverage.counters import COVERAGE_PROBES, Coverage, CoverageCounter, coverage_rows
from splitbrain.harness.sim.coverage.state_hash import hash_abstract_state
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions, NetworkConditions
from splitbrain.raftnode.messages import Limits
from tests.support.harness.manual_simulation import (
    advance_time,
    await_event,
    create_cluster,
    make_fault,
    make_request,
    run_operation,
)

NODES = ("n1", "n2", "n3")
FAMILIES = ("partition", "kill", "power", "pause", "stall")


def rough(coverage: Coverage | None, seed: int = 5, without: str = "") -> SimulatedCluster:
    """Faults of several families one after another, to the leader each, under a load of writes."""
    simulated = create_cluster(coverage, seed)
    advance_time(simulated, 2.0)
    for number in range(10):
        family = FAMILIES[number % len(FAMILIES)]
        if family != without:
            parameters = {"slow_ns": 3_000 * MILLISECOND} if family == "stall" else {}
            kind = "isolate-leader" if family == "partition" else family
            simulated.inject(make_fault(f"f{number}", family, kind, ("leader",), **parameters))
        for worker in range(3):
            run_operation(simulated, make_request(worker, number, "write", number))
        advance_time(simulated, 1.0)
        if family != without:
            simulated.heal(f"f{number}")
        advance_time(simulated, 1.0)
    return simulated


# --- single situations ----------------------------------------------------------------------------------------------------


def test_an_election_of_a_quiet_cluster_is_all_that_is_seen_of_leaders() -> None:
    coverage = Coverage()
    advance_time(create_cluster(coverage), 5.0)
    assert coverage.hits_by_probe["election"] == coverage.runs_by_probe["election"] == coverage.runs == 1
    assert not {"two-leaders", "leader-crashes", "restart", "log-cut", "split-vote"} & coverage.hits_by_probe.keys()


def test_a_leader_that_is_cut_off_is_seen_to_be_one_of_two_and_to_give_up_for_want_of_a_majority() -> None:
    coverage = Coverage()
    simulated = create_cluster(coverage)
    (first,) = advance_time(simulated, 5.0)
    simulated.inject(make_fault("f1", "partition", "isolate-leader", ("leader",)))
    assert coverage.hits_by_probe["leader-in-minority"] == 1
    beside = NODES.index(first.node)
    simulated.submit(make_request(beside, 1, "read"))
    advance_time(simulated, 3.0)
    assert coverage.hits_by_probe["election"] == 2
    assert coverage.hits_by_probe["leader-lost-quorum"] == 1
    simulated.heal("f1")
    assert coverage.hits_by_probe["fault-partition"] == 1


def test_without_check_of_the_quorum_two_leaders_are_seen_and_the_old_one_is_deposed_by_a_term() -> None:
    coverage = Coverage()
    simulated = create_cluster(coverage, conditions=Conditions(limits=Limits(check_quorum=0)))
    (first,) = advance_time(simulated, 5.0)
    simulated.inject(make_fault("f1", "partition", "isolate-leader", ("leader",)))
    advance_time(simulated, 3.0)
    assert coverage.hits_by_probe["two-leaders"] == 1
    beside = NODES.index(first.node)
    simulated.submit(make_request(beside, 1, "read"))
    simulated.submit(make_request((beside + 1) % 3, 1, "write", 1))
    advance_time(simulated, 0.2)
    assert coverage.hits_by_probe["read-at-old-leader"] >= 1
    simulated.heal("f1")
    advance_time(simulated, 2.0)
    assert coverage.hits_by_probe["leader-deposed-by-term"] == 1
    assert "leader-lost-quorum" not in coverage.hits_by_probe


def test_what_a_deposed_leader_had_alone_is_seen_to_be_cut() -> None:
    """Figure 7 (b) to (f): entries that no majority has are removed by the next leader."""
    coverage = Coverage()
    simulated = create_cluster(coverage, conditions=Conditions(limits=Limits(check_quorum=0)))
    (first,) = advance_time(simulated, 5.0)
    beside = NODES.index(first.node)
    run_operation(simulated, make_request(beside, 0, "write", 0))
    simulated.inject(make_fault("f1", "partition", "isolate-leader", ("leader",)))
    for number in range(1, 7):
        run_operation(simulated, make_request(beside, number, "write", number))
    simulated.heal("f1")
    advance_time(simulated, 2.0)
    assert coverage.hits_by_probe["log-cut"] == coverage.hits_by_probe["log-cut-deep"] == 1
    assert coverage.hits_by_probe["never-answered"] == 6


def test_a_slow_disk_of_the_leader_is_seen_to_end_its_office() -> None:
    coverage = Coverage()
    simulated = create_cluster(coverage)
    (first,) = advance_time(simulated, 5.0)
    simulated.inject(make_fault("f1", "stall", "stall", ("leader",), slow_ns=5 * NANOSECONDS))
    simulated.submit(make_request(NODES.index(first.node), 1, "write", 1))
    advance_time(simulated, 3.0)
    assert coverage.hits_by_probe["leader-slow-disk"] == 1
    assert "leader-lost-quorum" not in coverage.hits_by_probe


def test_a_power_cut_while_the_disk_writes_loses_what_was_in_memory() -> None:
    coverage = Coverage()
    simulated = create_cluster(coverage)
    (first,) = advance_time(simulated, 5.0)
    beside = NODES.index(first.node)
    run_operation(simulated, make_request(beside, 1, "write", 1))
    simulated.inject(make_fault("f1", "stall", "stall", ("leader",), slow_ns=NANOSECONDS))
    simulated.submit(make_request(beside, 2, "write", 2))
    advance_time(simulated, 0.1)
    before = simulated.hosts[first.node].core.log.last_index
    simulated.inject(make_fault("f2", "power", "power", ("leader",)))
    assert coverage.hits_by_probe["crash-while-syncing"] == coverage.hits_by_probe["leader-crashes"] == 1
    simulated.heal("f2")
    advance_time(simulated, 0.03)
    assert coverage.hits_by_probe["restart"] == 1
    lost = simulated.hosts[first.node].core.log.last_index < before
    assert coverage.hits_by_probe.get("entries-lost", 0) == lost


@pytest.mark.parametrize("seed", range(1, 6))
def test_a_restart_finds_the_vote_for_another_exactly_where_one_was_given(seed: int) -> None:
    coverage = Coverage()
    simulated = create_cluster(coverage, seed)
    advance_time(simulated, 5.0)
    voters = [host for host in simulated.hosts.values() if host.core.vote not in {"", host.id}]
    assert voters
    for number, host in enumerate(simulated.hosts.values()):
        simulated.inject(make_fault(f"f{number}", "kill", "kill", (host.id,)))
        simulated.heal(f"f{number}")
        advance_time(simulated, 0.05)
    assert coverage.hits_by_probe["restart"] == 3
    assert coverage.hits_by_probe["vote-recovered"] == len(voters)


def test_a_log_in_which_a_bit_has_flipped_is_seen_to_be_refused() -> None:
    coverage = Coverage()
    simulated = create_cluster(coverage)
    (first,) = advance_time(simulated, 5.0)
    for number in range(3):
        run_operation(simulated, make_request(NODES.index(first.node), number, "write", number))
    simulated.inject(make_fault("f1", "rot", "rot", ("leader",)))
    advance_time(simulated, 0.1)
    simulated.heal("f1")
    advance_time(simulated, 1.0)
    assert coverage.hits_by_probe["start-refused"] == coverage.hits_by_probe["fault-rot"] == 1
    assert "restart" not in coverage.hits_by_probe


def test_a_majority_and_then_all_are_seen_to_be_down() -> None:
    coverage = Coverage()
    simulated = create_cluster(coverage, nodes=5)
    advance_time(simulated, 5.0)
    for number in range(5):
        simulated.inject(make_fault(f"f{number}", "kill", "kill", (f"n{number + 1}",)))
        assert coverage.hits_by_probe.get("majority-down", 0) == (number >= 2)
    assert coverage.hits_by_probe["all-down"] == 1
    run_operation(simulated, make_request(0, 1, "read"))
    assert coverage.hits_by_probe["connection-refused"] > 3
    assert coverage.hits_by_probe["many-attempts"] == coverage.hits_by_probe["never-answered"] == 1


def test_a_command_that_is_sent_twice_is_seen_to_be_answered_from_the_session_table() -> None:
    """The answer to the first attempt is lost on its way; the entry is committed all the same (thesis 6.3)."""
    coverage = Coverage()
    simulated = create_cluster(coverage)
    (first,) = advance_time(simulated, 5.0)
    home = NODES[(NODES.index(first.node) + 1) % 3]
    worker = NODES.index(home)
    run_operation(simulated, make_request(worker, 1, "write", 1))
    simulated.network.responses[first.node][home].adjust_impairments(partitions=1)
    simulated.submit(make_request(worker, 2, "write", 2))
    advance_time(simulated, 0.4)
    simulated.network.responses[first.node][home].adjust_impairments(partitions=-1)
    advance_time(simulated, 1.0)
    assert coverage.hits_by_probe["repeat-committed"] >= 1
    assert coverage.hits_by_probe["answered-in-the-end"] == 1


def test_a_read_at_a_follower_asks_the_leader_for_an_index() -> None:
    coverage = Coverage()
    simulated = create_cluster(coverage)
    (first,) = advance_time(simulated, 5.0)
    run_operation(simulated, make_request((NODES.index(first.node) + 1) % 3, 1, "read"))
    assert coverage.hits_by_probe["follower-read"] == 1


def test_messages_that_were_held_are_seen_to_be_of_an_earlier_term_when_they_come() -> None:
    coverage = Coverage()
    network = NetworkConditions(stream=False)
    simulated = create_cluster(coverage, conditions=Conditions(network=network, limits=Limits(check_quorum=0)))
    advance_time(simulated, 5.0)
    simulated.inject(make_fault("f1", "partition", "isolate-leader", ("leader",), hold=True))
    advance_time(simulated, 3.0)
    assert "append-of-old-term" not in coverage.hits_by_probe
    simulated.heal("f1")
    advance_time(simulated, 1.0)
    assert coverage.hits_by_probe["append-of-old-term"] > 10
    assert coverage.hits_by_probe["held-released"] == 1


def test_sizes_of_clusters_are_seen() -> None:
    found = {}
    for nodes in (1, 3, 4, 7):
        coverage = Coverage()
        advance_time(create_cluster(coverage, nodes=nodes), 1.0)
        found[nodes] = {"one-node", "even-sized", "large-cluster"} & coverage.hits_by_probe.keys()
    assert found == {1: {"one-node"}, 3: set(), 4: {"even-sized"}, 7: {"large-cluster"}}


def test_figure_8_of_the_paper_is_seen_to_come_to_its_bad_end() -> None:
    """Step by step as in the figure: what is on a majority, but of an earlier term, is overwritten all the same."""
    coverage = Coverage()
    limits = Limits(entries_per_message=1, check_quorum=0)
    simulated = create_cluster(coverage, conditions=Conditions(limits=limits))
    # (a) One leader has an entry alone.
    (old,) = advance_time(simulated, 5.0)
    simulated.inject(make_fault("alone", "partition", "isolate-leader", ("leader",)))
    simulated.submit(make_request(NODES.index(old.node), 1, "write", 1))
    # (b) Another one is elected, has another entry alone and dies.
    voter = await_event(simulated, "vote-granted")
    other = next(node for node in NODES if node not in {old.node, voter.node})
    simulated.inject(make_fault("mute", "partition", "one-way", (other,), direction="mute"))
    assert await_event(simulated, "leader-elected").node == other
    advance_time(simulated, 0.02)
    simulated.inject(make_fault("dead", "kill", "kill", (other,)))
    # (c) The first one leads again and brings its entry to a majority, but none of its new term.
    simulated.heal("alone")
    assert await_event(simulated, "leader-elected").node == old.node
    assert await_event(simulated, "appended", voter.node).fields["term"] == old.fields["term"]
    simulated.inject(make_fault("short", "partition", "one-way", (old.node,), direction="mute"))
    assert "earlier-term-on-majority" not in coverage.hits_by_probe
    advance_time(simulated, 0.02)
    assert coverage.hits_by_probe["earlier-term-on-majority"] == 1
    # (d) It dies, and the other one comes back.
    simulated.inject(make_fault("gone", "kill", "kill", (old.node,)))
    simulated.heal("mute")
    simulated.heal("dead")
    advance_time(simulated, 5.0)
    assert coverage.hits_by_probe["earlier-term-overwritten"] == 1
    assert coverage.hits_by_probe["leader-ends-without-commit"] == 2


# --- the table ------------------------------------------------------------------------------------------------------------


def test_with_a_family_of_faults_turned_off_the_table_shows_what_is_seen_no_more() -> None:
    whole = Coverage()
    rough(whole)
    seen = {row.name for row in coverage_rows(whole) if row.hits}
    lost = {}
    for family in ("partition", "pause", "stall", "power"):
        coverage = Coverage()
        rough(coverage, without=family)
        lost[family] = seen - {row.name for row in coverage_rows(coverage) if row.hits}
    for family, names in lost.items():
        assert f"fault-{family}" in names
    assert "leader-in-minority" in lost["partition"]
    assert "leader-paused" in lost["pause"]
    assert "leader-slow-disk" in lost["stall"]


def test_every_family_of_faults_has_a_row() -> None:
    """Else a search with that family alone would fail."""
    assert {f"fault-{family}" for family in catalog.FAULT_TYPES} == {
        name for name in COVERAGE_PROBES if name.startswith("fault-")
    }


def test_rows_that_were_never_seen_come_last_and_every_situation_has_one() -> None:
    coverage = Coverage()
    advance_time(create_cluster(coverage), 5.0)
    rows = coverage_rows(coverage)
    assert sorted(row.name for row in rows) == sorted(COVERAGE_PROBES)
    times = [row.hits > 0 for row in rows]
    assert times == sorted(times, reverse=True)
    told = coverage.as_dict()
    assert json.loads(json.dumps(told)) == told
    assert "leader-crashes" in told["never_seen"]
    assert "election" not in told["never_seen"]


def test_coverage_of_several_runs_adds_up() -> None:
    one, other = Coverage(), Coverage()
    advance_time(create_cluster(one, seed=1), 5.0)
    rough(other, seed=2)
    total = Coverage()
    total.merge(one)
    total.merge(msgspec.msgpack.decode(msgspec.msgpack.encode(other), type=Coverage))
    total.merge(other)
    assert total.runs_by_probe.keys() == one.runs_by_probe.keys() | other.runs_by_probe.keys()
    assert total.states == one.states | other.states > one.states
    assert total.transitions == one.transitions | other.transitions
    assert total.runs == 3
    assert total.runs_by_probe["election"] == 3
    assert total.hits_by_probe["election"] == one.hits_by_probe["election"] + 2 * other.hits_by_probe["election"]


def test_one_coverage_may_be_told_by_several_clusters_in_turn() -> None:
    coverage = Coverage()
    for seed in (1, 2, 3):
        advance_time(create_cluster(coverage, seed), 5.0)
    assert coverage.runs == coverage.runs_by_probe["election"] == 3


def test_a_situation_that_has_no_row_cannot_be_counted() -> None:
    with pytest.raises(AssertionError, match="no situation is called"):
        CoverageCounter(Coverage()).record_hit("leader-elcted")


# --- abstract states --------------------------------------------------------------------------------------------------------


def test_an_abstract_state_does_not_depend_on_which_node_has_which_part() -> None:
    """Two runs with another leader each end in the same state, and what differs in kind differs in state."""
    found = {}
    for seed in range(1, 30):
        simulated = create_cluster(None, seed)
        (first,) = advance_time(simulated, 5.0)
        host = simulated.hosts[first.node]
        found[first.node] = hash_abstract_state(simulated.hosts.values(), 1, host.core.log.chain[1])
        if len(found) == 3:
            break
    assert len(found) == 3
    assert len(set(found.values())) == 1
    simulated.inject(make_fault("f1", "kill", "kill", ("leader",)))
    assert hash_abstract_state(simulated.hosts.values(), 1, host.core.log.chain[1]) not in found.values()


def test_states_are_left_and_reached_by_transitions() -> None:
    coverage = Coverage()
    tally = CoverageCounter(coverage)
    for state in (1, 2, 2, 1, 2, 3):
        tally.record_state(state)
    assert coverage.states == {1, 2, 3}
    assert len(coverage.transitions) == 3  # 1 to 2, 2 to 1, 2 to 3


# --- what it must not do -----------------------------------------------------------------------------------------------------


def test_a_run_goes_the_same_way_whether_it_is_looked_at_or_not() -> None:
    assert rough(None).trace_hash == rough(Coverage()).trace_hash


def test_the_same_seed_has_the_same_coverage_in_another_process() -> None:
    script = (
        "import sys; sys.path[:0] = ['tests/harness', 'tests/harness/sim', 'tests/harness/sim/coverage']\n"
        "import json\n"
        "from test_counters import Coverage, rough\n"
        "coverage = Coverage(); rough(coverage)\n"
        "print(json.dumps([coverage.as_dict(), sorted(coverage.states), sorted(coverage.transitions)]))"
    )
    root = Path(__file__).parents[4]
    told = {
        subprocess.run(
            [sys.executable, "-c", script],
            cwd=root,
            env={"PYTHONHASHSEED": seed, "PYTHONPATH": str(root)},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("0", "12345")
    }
    coverage = Coverage()
    rough(coverage)
    assert told == {json.dumps([coverage.as_dict(), sorted(coverage.states), sorted(coverage.transitions)]) + "\n"}
