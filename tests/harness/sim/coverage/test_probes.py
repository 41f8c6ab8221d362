"""Tests that directed runs hit the expected coverage probes, and that the coverage table reports them."""

from __future__ import annotations

import json
import subprocess
import sys

import msgspec
import pytest

from splitbrain.harness.faults import catalog
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.coverage.counters import (
    COVERAGE_PROBES,
    Coverage,
    CoverageCounter,
    build_coverage_table_rows,
)
from splitbrain.harness.sim.coverage.state_hash import hash_abstract_state
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.raftnode.messages import Limits
from tests.support.harness.manual_simulation import (
    advance_time,
    await_event,
    create_cluster,
    make_fault,
    make_request,
    run_operation,
)
from tests.support.source_tree import ROOT

NODES = ("n1", "n2", "n3")
LEADER_FAULT_TYPES = ("partition", "kill", "power", "pause", "stall")


def run_faults_on_leader(coverage: Coverage | None, seed: int = 5, omitted_type: str = "") -> SimulatedCluster:
    """Injects ten faults of several types into the leader, one after another, while clients write."""
    cluster = create_cluster(coverage, seed)
    advance_time(cluster, 2.0)
    for number in range(10):
        fault_type = LEADER_FAULT_TYPES[number % len(LEADER_FAULT_TYPES)]
        if fault_type != omitted_type:
            parameters = {"slow_ns": 3_000 * MILLISECOND} if fault_type == "stall" else {}
            kind = "isolate-leader" if fault_type == "partition" else fault_type
            cluster.inject(make_fault(f"f{number}", fault_type, kind, ("leader",), **parameters))
        for worker in range(3):
            run_operation(cluster, make_request(worker, number, "write", number))
        advance_time(cluster, 1.0)
        if fault_type != omitted_type:
            cluster.heal(f"f{number}")
        advance_time(cluster, 1.0)
    return cluster


# --- Single probes ---


def test_quiet_cluster_hits_only_the_election_probe() -> None:
    coverage = Coverage()
    advance_time(create_cluster(coverage), 5.0)
    assert coverage.hits_by_probe["election"] == coverage.runs_by_probe["election"] == coverage.runs == 1
    assert not {"two-leaders", "leader-crashes", "restart", "log-cut", "split-vote"} & coverage.hits_by_probe.keys()


def test_isolated_leader_hits_the_minority_and_lost_quorum_probes() -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage)
    (election,) = advance_time(cluster, 5.0)
    cluster.inject(make_fault("f1", "partition", "isolate-leader", ("leader",)))
    assert coverage.hits_by_probe["leader-in-minority"] == 1
    leader_worker = NODES.index(election.node)
    cluster.submit(make_request(leader_worker, 1, "read"))
    advance_time(cluster, 3.0)
    assert coverage.hits_by_probe["election"] == 2
    assert coverage.hits_by_probe["leader-lost-quorum"] == 1
    cluster.heal("f1")
    assert coverage.hits_by_probe["fault-partition"] == 1


def test_isolated_leader_without_check_quorum_hits_the_two_leaders_and_deposed_probes() -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage, conditions=Conditions(limits=Limits(check_quorum=0)))
    (election,) = advance_time(cluster, 5.0)
    cluster.inject(make_fault("f1", "partition", "isolate-leader", ("leader",)))
    advance_time(cluster, 3.0)
    assert coverage.hits_by_probe["two-leaders"] == 1
    leader_worker = NODES.index(election.node)
    cluster.submit(make_request(leader_worker, 1, "read"))
    cluster.submit(make_request((leader_worker + 1) % 3, 1, "write", 1))
    advance_time(cluster, 0.2)
    assert coverage.hits_by_probe["read-at-old-leader"] >= 1
    cluster.heal("f1")
    advance_time(cluster, 2.0)
    assert coverage.hits_by_probe["leader-deposed-by-term"] == 1
    assert "leader-lost-quorum" not in coverage.hits_by_probe


def test_uncommitted_entries_of_a_deposed_leader_hit_the_truncation_probes() -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage, conditions=Conditions(limits=Limits(check_quorum=0)))
    (election,) = advance_time(cluster, 5.0)
    leader_worker = NODES.index(election.node)
    run_operation(cluster, make_request(leader_worker, 0, "write", 0))
    cluster.inject(make_fault("f1", "partition", "isolate-leader", ("leader",)))
    for number in range(1, 7):
        run_operation(cluster, make_request(leader_worker, number, "write", number))
    cluster.heal("f1")
    advance_time(cluster, 2.0)
    assert coverage.hits_by_probe["log-cut"] == coverage.hits_by_probe["log-cut-deep"] == 1
    assert coverage.hits_by_probe["never-answered"] == 6


def test_leader_with_a_stalled_disk_hits_the_slow_disk_probe() -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage)
    (election,) = advance_time(cluster, 5.0)
    cluster.inject(make_fault("f1", "stall", "stall", ("leader",), slow_ns=5 * SECOND))
    cluster.submit(make_request(NODES.index(election.node), 1, "write", 1))
    advance_time(cluster, 3.0)
    assert coverage.hits_by_probe["leader-slow-disk"] == 1
    assert "leader-lost-quorum" not in coverage.hits_by_probe


def test_power_cut_during_a_sync_hits_the_crash_and_lost_entries_probes() -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage)
    (election,) = advance_time(cluster, 5.0)
    leader_worker = NODES.index(election.node)
    run_operation(cluster, make_request(leader_worker, 1, "write", 1))
    cluster.inject(make_fault("f1", "stall", "stall", ("leader",), slow_ns=SECOND))
    cluster.submit(make_request(leader_worker, 2, "write", 2))
    advance_time(cluster, 0.1)
    last_index_before = cluster.hosts[election.node].core.log.last_index
    cluster.inject(make_fault("f2", "power", "power", ("leader",)))
    assert coverage.hits_by_probe["crash-while-syncing"] == coverage.hits_by_probe["leader-crashes"] == 1
    cluster.heal("f2")
    advance_time(cluster, 0.03)
    assert coverage.hits_by_probe["restart"] == 1
    has_lost_entries = cluster.hosts[election.node].core.log.last_index < last_index_before
    assert coverage.hits_by_probe.get("entries-lost", 0) == has_lost_entries


@pytest.mark.parametrize("seed", range(1, 6))
def test_vote_recovered_probe_is_hit_once_for_each_node_that_voted_for_another(seed: int) -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage, seed)
    advance_time(cluster, 5.0)
    voters = [host for host in cluster.hosts.values() if host.core.vote not in {"", host.id}]
    assert voters
    for number, host in enumerate(cluster.hosts.values()):
        cluster.inject(make_fault(f"f{number}", "kill", "kill", (host.id,)))
        cluster.heal(f"f{number}")
        advance_time(cluster, 0.05)
    assert coverage.hits_by_probe["restart"] == 3
    assert coverage.hits_by_probe["vote-recovered"] == len(voters)


def test_bit_rot_hits_the_start_refused_probe() -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage)
    (election,) = advance_time(cluster, 5.0)
    for number in range(3):
        run_operation(cluster, make_request(NODES.index(election.node), number, "write", number))
    cluster.inject(make_fault("f1", "rot", "rot", ("leader",)))
    advance_time(cluster, 0.1)
    cluster.heal("f1")
    advance_time(cluster, 1.0)
    assert coverage.hits_by_probe["start-refused"] == coverage.hits_by_probe["fault-rot"] == 1
    assert "restart" not in coverage.hits_by_probe


def test_killing_all_nodes_hits_the_majority_down_and_all_down_probes() -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage, nodes=5)
    advance_time(cluster, 5.0)
    for number in range(5):
        cluster.inject(make_fault(f"f{number}", "kill", "kill", (f"n{number + 1}",)))
        assert coverage.hits_by_probe.get("majority-down", 0) == (number >= 2)
    assert coverage.hits_by_probe["all-down"] == 1
    run_operation(cluster, make_request(0, 1, "read"))
    assert coverage.hits_by_probe["connection-refused"] > 3
    assert coverage.hits_by_probe["many-attempts"] == coverage.hits_by_probe["never-answered"] == 1


def test_retry_after_a_lost_response_hits_the_repeated_command_probe() -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage)
    (election,) = advance_time(cluster, 5.0)
    home = NODES[(NODES.index(election.node) + 1) % 3]
    worker = NODES.index(home)
    run_operation(cluster, make_request(worker, 1, "write", 1))
    cluster.network.responses[election.node][home].adjust_impairments(partitions=1)
    cluster.submit(make_request(worker, 2, "write", 2))
    advance_time(cluster, 0.4)
    cluster.network.responses[election.node][home].adjust_impairments(partitions=-1)
    advance_time(cluster, 1.0)
    assert coverage.hits_by_probe["repeat-committed"] >= 1
    assert coverage.hits_by_probe["answered-in-the-end"] == 1


def test_read_at_a_follower_hits_the_follower_read_probe() -> None:
    coverage = Coverage()
    cluster = create_cluster(coverage)
    (election,) = advance_time(cluster, 5.0)
    run_operation(cluster, make_request((NODES.index(election.node) + 1) % 3, 1, "read"))
    assert coverage.hits_by_probe["follower-read"] == 1


def test_released_messages_of_a_deposed_leader_hit_the_old_term_probe() -> None:
    coverage = Coverage()
    network = NetworkConditions(stream=False)
    cluster = create_cluster(coverage, conditions=Conditions(network=network, limits=Limits(check_quorum=0)))
    advance_time(cluster, 5.0)
    cluster.inject(make_fault("f1", "partition", "isolate-leader", ("leader",), hold=True))
    advance_time(cluster, 3.0)
    assert "append-of-old-term" not in coverage.hits_by_probe
    cluster.heal("f1")
    advance_time(cluster, 1.0)
    assert coverage.hits_by_probe["append-of-old-term"] > 10
    assert coverage.hits_by_probe["held-released"] == 1


def test_cluster_sizes_hit_their_probes() -> None:
    probes_by_size = {}
    for nodes in (1, 3, 4, 7):
        coverage = Coverage()
        advance_time(create_cluster(coverage, nodes=nodes), 1.0)
        probes_by_size[nodes] = {"one-node", "even-sized", "large-cluster"} & coverage.hits_by_probe.keys()
    assert probes_by_size == {1: {"one-node"}, 3: set(), 4: {"even-sized"}, 7: {"large-cluster"}}


def test_figure_8_of_the_paper_hits_both_earlier_term_probes() -> None:
    """An entry of an earlier term reaches a majority, and is overwritten nevertheless."""
    coverage = Coverage()
    limits = Limits(entries_per_message=1, check_quorum=0)
    cluster = create_cluster(coverage, conditions=Conditions(limits=limits))
    # (a) The first leader appends an entry that reaches no other node.
    (first_election,) = advance_time(cluster, 5.0)
    cluster.inject(make_fault("alone", "partition", "isolate-leader", ("leader",)))
    cluster.submit(make_request(NODES.index(first_election.node), 1, "write", 1))
    # (b) A second leader is elected, appends an entry that reaches no other node, and dies.
    voter = await_event(cluster, "vote-granted")
    other = next(node for node in NODES if node not in {first_election.node, voter.node})
    cluster.inject(make_fault("mute", "partition", "one-way", (other,), direction="mute"))
    assert await_event(cluster, "leader-elected").node == other
    advance_time(cluster, 0.02)
    cluster.inject(make_fault("dead", "kill", "kill", (other,)))
    # (c) The first leader is elected again, and replicates its old entry to a majority, but no entry of its new term.
    cluster.heal("alone")
    assert await_event(cluster, "leader-elected").node == first_election.node
    assert await_event(cluster, "appended", voter.node).fields["term"] == first_election.fields["term"]
    cluster.inject(make_fault("short", "partition", "one-way", (first_election.node,), direction="mute"))
    assert "earlier-term-on-majority" not in coverage.hits_by_probe
    advance_time(cluster, 0.02)
    assert coverage.hits_by_probe["earlier-term-on-majority"] == 1
    # (d) The first leader dies, and the second one returns and overwrites that entry.
    cluster.inject(make_fault("gone", "kill", "kill", (first_election.node,)))
    cluster.heal("mute")
    cluster.heal("dead")
    advance_time(cluster, 5.0)
    assert coverage.hits_by_probe["earlier-term-overwritten"] == 1
    assert coverage.hits_by_probe["leader-ends-without-commit"] == 2


# --- The coverage table ---


@pytest.mark.thorough
def test_omitting_a_fault_type_removes_its_probes_from_the_hits() -> None:
    full_coverage = Coverage()
    run_faults_on_leader(full_coverage)
    hit_probes = {row.name for row in build_coverage_table_rows(full_coverage) if row.hits}
    missed_probes = {}
    for fault_type in ("partition", "pause", "stall", "power"):
        coverage = Coverage()
        run_faults_on_leader(coverage, omitted_type=fault_type)
        missed_probes[fault_type] = hit_probes - {row.name for row in build_coverage_table_rows(coverage) if row.hits}
    for fault_type, names in missed_probes.items():
        assert f"fault-{fault_type}" in names
    assert "leader-in-minority" in missed_probes["partition"]
    assert "leader-paused" in missed_probes["pause"]
    assert "leader-slow-disk" in missed_probes["stall"]


def test_every_fault_type_has_a_probe() -> None:
    """Without its probe, a fault type would raise an AssertionError in any run that counts coverage."""
    assert {f"fault-{fault_type}" for fault_type in catalog.FAULT_TYPES} == {
        name for name in COVERAGE_PROBES if name.startswith("fault-")
    }


def test_coverage_table_lists_every_probe_with_the_missed_ones_last() -> None:
    coverage = Coverage()
    advance_time(create_cluster(coverage), 5.0)
    rows = build_coverage_table_rows(coverage)
    assert sorted(row.name for row in rows) == sorted(COVERAGE_PROBES)
    is_hit = [row.hits > 0 for row in rows]
    assert is_hit == sorted(is_hit, reverse=True)
    report = coverage.as_dict()
    assert json.loads(json.dumps(report)) == report
    assert "leader-crashes" in report["never_seen"]
    assert "election" not in report["never_seen"]


def test_merged_coverage_is_the_sum_of_its_runs() -> None:
    one, other = Coverage(), Coverage()
    advance_time(create_cluster(one, seed=1), 5.0)
    run_faults_on_leader(other, seed=2)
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


def test_one_coverage_accumulates_several_clusters() -> None:
    coverage = Coverage()
    for seed in (1, 2, 3):
        advance_time(create_cluster(coverage, seed), 5.0)
    assert coverage.runs == coverage.runs_by_probe["election"] == 3


def test_hit_of_an_unknown_probe_is_an_assertion_error() -> None:
    with pytest.raises(AssertionError, match="no coverage probe is called"):
        CoverageCounter(Coverage()).record_hit("leader-elcted")


# --- Abstract states ---


def test_abstract_state_ignores_node_names_but_changes_when_the_leader_dies() -> None:
    states_by_leader = {}
    for seed in range(1, 30):
        cluster = create_cluster(None, seed)
        (election,) = advance_time(cluster, 5.0)
        host = cluster.hosts[election.node]
        states_by_leader[election.node] = hash_abstract_state(cluster.hosts.values(), 1, host.core.log.chain[1])
        if len(states_by_leader) == 3:
            break
    assert len(states_by_leader) == 3
    assert len(set(states_by_leader.values())) == 1
    cluster.inject(make_fault("f1", "kill", "kill", ("leader",)))
    assert hash_abstract_state(cluster.hosts.values(), 1, host.core.log.chain[1]) not in states_by_leader.values()


def test_only_changes_of_the_abstract_state_count_as_transitions() -> None:
    coverage = Coverage()
    counter = CoverageCounter(coverage)
    for state in (1, 2, 2, 1, 2, 3):
        counter.record_state(state)
    assert coverage.states == {1, 2, 3}
    assert len(coverage.transitions) == len({(1, 2), (2, 1), (2, 3)})


# --- Determinism ---


def test_probes_do_not_change_the_trace_hash() -> None:
    assert run_faults_on_leader(None).trace_hash == run_faults_on_leader(Coverage()).trace_hash


def encode_coverage_of_faulty_run() -> str:
    coverage = Coverage()
    run_faults_on_leader(coverage)
    return json.dumps([coverage.as_dict(), sorted(coverage.states), sorted(coverage.transitions)])


@pytest.mark.thorough
@pytest.mark.parametrize("hash_seed", ["0", "12345"])
def test_same_seed_has_the_same_coverage_in_another_process(hash_seed: str) -> None:
    script = "import runpy, sys; print(runpy.run_path(sys.argv[1])['encode_coverage_of_faulty_run']())"
    process = subprocess.run(
        [sys.executable, "-c", script, __file__],
        cwd=ROOT,
        env={"PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert process.stdout == encode_coverage_of_faulty_run() + "\n"
