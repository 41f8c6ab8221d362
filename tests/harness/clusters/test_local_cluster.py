"""Tests clusters of local processes: faults report their evidence, and nothing is left behind, whatever dies first."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.process.ledger import kill_orphaned_processes
from splitbrain.harness.util.units import MILLISECOND
from tests.support.harness.local_clusters import (
    NODES,
    PAIRS_BLOCKED_BY_ISOLATION,
    ClusterObserver,
    cluster_pids,
    eventually,
    find_processes_using,
    is_running,
    load_test_adapter,
    make_fault,
    make_write_request,
    open_cluster_in,
    read_node_statuses,
)
from tests.support.source_tree import ROOT

SUCCESSFUL_LIFECYCLE = [
    FaultPhase.REQUESTED,
    FaultPhase.INSTALLED,
    FaultPhase.TOOK_EFFECT,
    FaultPhase.HEALED,
    FaultPhase.HEAL_CONFIRMED,
]


@pytest.fixture(scope="module")
def shared_observer(cache, tmp_path_factory):
    with closing(open_cluster_in(tmp_path_factory.mktemp("run"))) as cluster:
        yield ClusterObserver(cluster)


@pytest.fixture
def observer(shared_observer):
    """Observes the module's cluster once it has a leader, and restores the cluster after the test."""
    shared_observer.await_leader()
    yield shared_observer
    shared_observer.restore_cluster()


def test_every_node_responds_once_the_cluster_is_open(observer):
    statuses = read_node_statuses(observer.cluster)
    assert {node: status["id"] for node, status in statuses.items() if status} == {node: node for node in NODES}


def test_all_schedulable_faults_are_supported_but_simulator_faults_are_not(observer):
    unsupported = [name for name in SCHEDULABLE_TYPES if observer.cluster.check_fault_support(name)]
    assert unsupported == ["hold"]  # The built-in store is not written in Go.
    assert observer.cluster.check_fault_support("lie").reason == "clusters of real nodes have no such faults"


def test_partition_takes_effect_and_heals_with_evidence(observer):
    leader = observer.await_leader()
    since = len(observer.reports)
    partition = make_fault("partition", "isolate-leader", "leader")
    effect = observer.inject_and_await_effect(partition)
    followers = [node for node in NODES if node != leader]
    expected_edges = [(leader, node) for node in followers] + [(node, leader) for node in followers]
    assert effect.resolved["edges"] == sorted(expected_edges)
    assert effect.evidence["probes_blocked"] == PAIRS_BLOCKED_BY_ISOLATION
    assert set(effect.evidence["packets_dropped"]) == {f"{source}>{target}" for source, target in expected_edges}
    assert effect.evidence["packets_dropped"][f"{leader}>{followers[0]}"] > 0
    assert observer.await_event("leader-elected", since).node in followers
    assert all(read_node_statuses(observer.cluster).values()), "each node stays reachable for its own clients"
    assert observer.heal_and_await_recovery(partition).evidence["probes_passed"] == PAIRS_BLOCKED_BY_ISOLATION
    assert observer.phases(partition) == SUCCESSFUL_LIFECYCLE
    eventually(lambda: observer.await_leader() in followers, "the old leader follows the new one")


@pytest.mark.parametrize("direction", ["deaf", "mute"])
def test_one_way_partition_leaves_the_other_direction_open(observer, direction):
    partition = make_fault("partition", "one-way", "leader", direction=direction)
    evidence = observer.inject_and_await_effect(partition).evidence
    assert evidence["probes_blocked"] == PAIRS_BLOCKED_BY_ISOLATION / 2
    assert evidence["probes_passed_the_other_way"] == PAIRS_BLOCKED_BY_ISOLATION / 2
    observer.heal_and_await_recovery(partition)


def test_delay_slows_down_probes_and_requests(observer):
    leader = observer.await_leader()
    delay = make_fault("delay", "slow-leader", "leader", delay_ms=80, jitter_ms=15)
    evidence = observer.inject_and_await_effect(delay).evidence
    assert evidence["median_ms_before"] < 80 <= evidence["least_ms_during"] <= evidence["median_ms_during"]
    start_ns = observer.cluster.now()
    followers_worker = next(index for index, node in enumerate(NODES) if node != leader)
    attempts = observer.run_request(make_write_request(followers_worker, leader, 7, 10.0)).attempts
    assert attempts[-1].status == 200
    # The request needs one delayed round trip to the node. If that node is still the leader, replication needs another.
    round_trips = 2 if [attempt.node for attempt in attempts] == [leader] else 1
    assert observer.cluster.now() - start_ns >= round_trips * 160 * MILLISECOND, attempts
    assert observer.heal_and_await_recovery(delay).evidence["median_ms_after"] < 80
    assert observer.phases(delay) == SUCCESSFUL_LIFECYCLE


def test_clients_are_partitioned_together_with_their_node(observer):
    # This fault isolates the first node of its order, which is n1, the node of worker 0.
    partition = make_fault("partition", "isolate-one")
    observer.inject_and_await_effect(partition)
    from_isolated_client = observer.run_request(make_write_request(0, "n2", 1, 0.5))
    assert [attempt.node for attempt in from_isolated_client.attempts if attempt.status] == []
    assert observer.run_request(make_write_request(1, "n2", 2, 10.0)).attempts[-1].status == 200
    observer.heal_and_await_recovery(partition)
    assert observer.run_request(make_write_request(0, "n2", 3, 10.0)).attempts[-1].status == 200


def test_kill_reports_the_wait_status_and_its_heal_restarts_the_nodes_with_their_data(observer):
    assert observer.run_request(make_write_request(1, "n2", 41, 10.0)).attempts[-1].status == 200
    old_pids = {name: node.pid for name, node in observer.cluster.nodes.items()}
    since = len(observer.reports)
    kill = make_fault("kill", "kill", "all", stagger_ns=5 * MILLISECOND)
    effect = observer.inject_and_await_effect(kill)
    assert effect.evidence == {"wait_status": dict.fromkeys(NODES, "killed by signal 9"), "pids": old_pids}
    assert read_node_statuses(observer.cluster) == dict.fromkeys(NODES)
    attempts = observer.run_request(make_write_request(1, "n3", 42, 2.0)).attempts
    assert ("n3", "connect-failed", False) in {(attempt.node, attempt.error, attempt.sent) for attempt in attempts}
    new_pids = observer.heal_and_await_recovery(kill).evidence["pids_listening"]
    assert new_pids == {name: node.pid for name, node in observer.cluster.nodes.items()}
    assert not set(new_pids.values()) & set(old_pids.values())
    assert observer.await_event("started", since).fields["last"] > 0
    assert "process-exited" not in {getattr(report, "kind", "") for report in observer.reports}


def test_pause_reports_the_process_state_and_keeps_the_node_from_responding(observer):
    leader = observer.await_leader()
    pause = make_fault("pause", "pause", "leader")
    assert observer.inject_and_await_effect(pause).evidence == {"state": {leader: "T"}}
    assert read_node_statuses(observer.cluster)[leader] is None
    assert observer.heal_and_await_recovery(pause).evidence == {"listening": [leader]}


def test_paused_node_can_be_killed_and_restarts_unpaused(observer):
    pause, kill = make_fault("pause", "pause", "n2"), make_fault("kill", "kill", "n2")
    observer.inject_and_await_effect(pause)
    observer.inject_and_await_effect(kill)
    observer.heal_and_await_recovery(kill)
    eventually(lambda: read_node_statuses(observer.cluster)["n2"] is not None, "the restarted node responds")
    observer.heal_and_await_recovery(pause)


def test_unexpected_exit_is_reported_with_the_nodes_last_lines(observer):
    since = len(observer.reports)
    os.kill(observer.cluster.nodes["n3"].pid, signal.SIGTERM)
    fields = observer.await_event("process-exited", since, "n3").fields
    assert fields["code"] == 0
    # A leader logs its leadership transfer between the line about SIGTERM and its last line.
    assert any("SIGTERM" in line for line in fields["last_lines"])
    assert fields["last_lines"][-1].startswith("n3: stopping: ")
    assert fields["crashed"] is True
    assert "starts_again" not in fields
    observer.cluster.nodes["n3"].start()
    observer.await_event("ready", since, "n3")


def test_exited_node_is_restarted_and_counts_as_crashed_unless_the_store_fails_fast(observer):
    observer.cluster.enable_automatic_restarts()
    adapter = observer.cluster.adapter
    for fails_fast in (False, True):
        capabilities = msgspec.structs.replace(adapter.capabilities, fails_fast=fails_fast)
        observer.cluster.topology = capabilities.describe_topology(observer.cluster.node_ids)
        since = len(observer.reports)
        os.kill(observer.cluster.nodes["n3"].pid, signal.SIGTERM)
        fields = observer.await_event("process-exited", since, "n3").fields
        assert (fields["starts_again"], fields["crashed"]) == (True, not fails_fast)
        observer.await_event(EventKind.SERVES_AGAIN, since, "n3")


def test_event_line_torn_by_a_kill_does_not_hide_the_next_event(observer):
    since = len(observer.reports)
    node = observer.cluster.nodes["n2"]
    node.kill()
    node.await_exit()
    with (node.folder / "events.jsonl").open("ab") as file:
        file.write(b'{"v":1,"t":12345,"no')
    node.start()
    observer.await_event("started", since, "n2")


# --- Starting and closing a cluster ---


def list_ledgers(cache):
    return set((cache / "splitbrain" / "runs").glob("*"))


def ledger_path(cache, cluster):
    """Returns the file that lists a run's processes for as long as any of them exist."""
    return cache / "splitbrain" / "runs" / f"{cluster.backend.run_id}.json"


def read_parent_pid(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def test_close_during_faults_leaves_nothing_behind(cache, tmp_path):
    cluster = open_cluster_in(tmp_path)
    observer = ClusterObserver(cluster)
    kill, pause = make_fault("kill", "kill", "n1"), make_fault("pause", "pause", "n2")
    for fault in (kill, pause, make_fault("partition", "halves")):
        cluster.inject(fault)
    observer.await_phase(kill, FaultPhase.TOOK_EFFECT)
    observer.await_phase(pause, FaultPhase.INSTALLED)
    assert len(find_processes_using(tmp_path)) == 2
    assert ledger_path(cache, cluster).exists()
    pids = cluster_pids(cluster)
    cluster.close()
    cluster.close()
    assert find_processes_using(tmp_path) == []
    assert not any(map(is_running, pids))
    assert not ledger_path(cache, cluster).exists()
    # A fault whose heal comes after the close tries to start its node like this.
    with pytest.raises(ClusterError, match="the cluster is being closed"):
        cluster.nodes["n1"].start()
    assert find_processes_using(tmp_path) == []


def test_death_of_the_network_daemon_is_an_infrastructure_error_and_close_still_cleans_up(cache, tmp_path):
    cluster = open_cluster_in(tmp_path)
    pids = cluster_pids(cluster)
    os.kill(read_parent_pid(pids[0]), signal.SIGKILL)
    with pytest.raises(ClusterError, match=r"the network namespace daemon has ended|runs the clients of .* died"):
        ClusterObserver(cluster).await_report(lambda _: False)
    cluster.close()
    assert not any(map(is_running, pids))
    assert not ledger_path(cache, cluster).exists()


def test_failing_shutdown_steps_do_not_prevent_the_other_steps(cache, tmp_path, monkeypatch):
    cluster = open_cluster_in(tmp_path)
    pids = cluster_pids(cluster)

    def raise_os_error():
        raise OSError("not today")

    def raise_assertion_error():
        raise AssertionError("never")

    monkeypatch.setattr(cluster.nodes["n1"], "terminate", raise_os_error)
    cluster._cleanup_stack.append(("abandoning the faults", raise_assertion_error))
    with pytest.raises(ClusterError, match=r"^stopping n1: not today; abandoning the faults: never$"):
        cluster.close()
    assert not any(map(is_running, pids))
    assert not ledger_path(cache, cluster).exists()


OPEN_CLUSTER_AND_SLEEP = """
import sys, time
from pathlib import Path
from tests.support.harness.local_clusters import cluster_pids, open_cluster_in
print(*cluster_pids(open_cluster_in(Path(sys.argv[1]))), flush=True)
time.sleep(600)
"""


@pytest.mark.slow
def test_killed_harness_leaves_no_process_behind(cache, tmp_path):
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT / "packaging"), str(ROOT)])}
    command = [sys.executable, "-P", "-c", OPEN_CLUSTER_AND_SLEEP, str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as harness:
        pids = [int(pid) for pid in harness.stdout.readline().split()]
        harness.kill()
    assert len(pids) == 6
    eventually(lambda: not any(map(is_running, pids)), "the nodes and clients have exited")
    assert any(ledger.suffix == ".json" for ledger in list_ledgers(cache))
    kill_orphaned_processes()
    assert find_processes_using(tmp_path) == []


def test_node_that_exits_at_its_start_raises_an_error_with_its_output(cache, tmp_path):
    ledgers_before = list_ledgers(cache)
    with pytest.raises(ClusterError, match=r"^see nodes/n([123])/stderr.log: n\1 exited with 1; .*: no disk, no node$"):
        open_cluster_in(tmp_path, load_test_adapter("ExitsAtStart"))
    assert find_processes_using(tmp_path) == []
    assert list_ledgers(cache) == ledgers_before


def test_interrupt_during_the_start_leaves_nothing_behind(cache, tmp_path, monkeypatch):
    def interrupt_once_nodes_run(_cluster):
        eventually(lambda: len(find_processes_using(tmp_path)) == len(NODES), "all nodes are running")
        raise KeyboardInterrupt

    ledgers_before = list_ledgers(cache)
    monkeypatch.setattr(RealCluster, "await_all_serving", interrupt_once_nodes_run)
    with pytest.raises(KeyboardInterrupt):
        open_cluster_in(tmp_path)
    assert find_processes_using(tmp_path) == []
    assert list_ledgers(cache) == ledgers_before
