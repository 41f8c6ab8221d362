"""Clusters of local processes: faults with evidence, and nothing left behind, whoever dies first."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.cluster import SERVES_AGAIN, ClusterError
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.process.orphans import kill_orphaned_processes
from tests.support.harness.local_clusters import (
    NODES,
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

ISOLATED = 12  # ways by which a node and its clients reach the two others and theirs, or are reached


def pid_of(watched: ClusterObserver, node: str) -> int:
    return int(watched.cluster.nodes[node].pid)


def test_every_node_answers_once_the_cluster_is_open(watched: ClusterObserver) -> None:
    assert {node: status["id"] for node, status in read_node_statuses(watched.cluster).items() if status} == {
        node: node for node in NODES
    }


def test_the_families_of_faults_were_tried(watched: ClusterObserver) -> None:
    """What a cluster can do is found by trying, not by reading configuration."""
    assert [watched.cluster.check_fault_support(family) for family in SCHEDULABLE_TYPES] == [None] * len(
        SCHEDULABLE_TYPES
    )
    refusal = watched.cluster.check_fault_support("lie")
    assert refusal is not None
    assert refusal.reason == "clusters of real nodes have no such faults"


def test_a_partition_bites_and_heals_with_evidence(watched: ClusterObserver) -> None:
    """Quote: 'Each fault goes through requested -> installed -> shown to bite -> healed -> shown healed, with evidence'."""
    leader = watched.await_leader()
    since = len(watched.reports)
    alone = make_fault("partition", "isolate-leader", "leader")
    watched.inject(alone)
    bitten = watched.await_phase(alone, "bitten")
    others = [node for node in NODES if node != leader]
    assert bitten.resolved["edges"] == sorted([(leader, each) for each in others] + [(each, leader) for each in others])
    assert bitten.evidence["probes_blocked"] == ISOLATED
    assert set(bitten.evidence["packets_dropped"]) == {f"{a}>{b}" for a, b in bitten.resolved["edges"]}
    assert bitten.evidence["packets_dropped"][f"{leader}>{others[0]}"] > 0
    assert watched.await_event("leader-elected", since).node in others
    assert all(read_node_statuses(watched.cluster).values())  # the harness itself is never cut off
    watched.heal(alone)
    assert watched.await_phase(alone, "heal-shown").evidence["probes_passed"] == ISOLATED
    assert watched.phases(alone) == ["requested", "installed", "bitten", "healed", "heal-shown"]
    eventually(lambda: watched.await_leader() in others, "the old leader follows the new one")


@pytest.mark.parametrize("direction", ["deaf", "mute"])
def test_a_one_way_cut_leaves_the_other_way_whole(watched: ClusterObserver, direction: str) -> None:
    one_way = make_fault("partition", "one-way", "leader", direction=direction)
    watched.inject(one_way)
    evidence = watched.await_phase(one_way, "bitten").evidence
    assert evidence["probes_blocked"] == ISOLATED / 2
    assert evidence["probes_passed_the_other_way"] == ISOLATED / 2
    watched.heal(one_way)
    watched.await_phase(one_way, "heal-shown")


def test_a_delay_is_shown_by_what_probes_take(watched: ClusterObserver) -> None:
    leader = watched.await_leader()
    slow = make_fault("delay", "slow-leader", "leader", delay_ms=80, jitter_ms=15)
    watched.inject(slow)
    evidence = watched.await_phase(slow, "bitten").evidence
    assert evidence["median_ms_before"] < 80 <= evidence["least_ms_during"] <= evidence["median_ms_during"]
    began = watched.cluster.now()
    other = next(place for place, node in enumerate(NODES) if node != leader)
    attempts = watched.run_request(make_write_request(other, leader, 7, 10.0)).attempts
    assert attempts[-1].status == 200
    # There and back by the client's link; and, if it still leads, there and back between the leader and a majority.
    led = [attempt.node for attempt in attempts] == [leader]
    assert watched.cluster.now() - began >= (320_000_000 if led else 160_000_000), attempts
    watched.heal(slow)
    assert watched.await_phase(slow, "heal-shown").evidence["median_ms_after"] < 80
    assert watched.phases(slow) == ["requested", "installed", "bitten", "healed", "heal-shown"]


def test_clients_are_cut_off_with_their_home_node(watched: ClusterObserver) -> None:
    """Quote (fault model): 'Clients stand beside their home node and are cut off with it'."""
    first = make_fault("partition", "isolate-one")  # the first of the order: n1
    watched.inject(first)
    watched.await_phase(first, "bitten")
    beside = watched.run_request(make_write_request(0, "n2", 1, 0.5))
    assert [attempt.node for attempt in beside.attempts if attempt.status] == []
    assert watched.run_request(make_write_request(1, "n2", 2, 10.0)).attempts[-1].status == 200
    watched.heal(first)
    watched.await_phase(first, "heal-shown")
    assert watched.run_request(make_write_request(0, "n2", 3, 10.0)).attempts[-1].status == 200


def test_a_kill_is_shown_by_the_wait_status_and_its_heal_by_another_process(watched: ClusterObserver) -> None:
    """Quote (fault model): 'SIGKILL, and after a while a restart on the same disk'."""
    assert watched.run_request(make_write_request(1, "n2", 41, 10.0)).attempts[-1].status == 200
    before = {node: pid_of(watched, node) for node in NODES}
    since = len(watched.reports)
    everybody = make_fault("kill", "kill", "all", stagger_ns=5_000_000)
    watched.inject(everybody)
    bitten = watched.await_phase(everybody, "bitten")
    assert bitten.evidence == {"wait_status": dict.fromkeys(NODES, "killed by signal 9"), "pids": before}
    assert read_node_statuses(watched.cluster) == dict.fromkeys(NODES)
    refused = watched.run_request(make_write_request(1, "n3", 42, 2.0)).attempts
    assert ("n3", "connect-failed", False) in {(attempt.node, attempt.error, attempt.sent) for attempt in refused}
    watched.heal(everybody)
    answering = watched.await_phase(everybody, "heal-shown").evidence["pids_answering"]
    assert answering == {node: pid_of(watched, node) for node in NODES}
    assert not set(answering.values()) & set(before.values())
    assert watched.await_event("started", since).fields["last"] > 0
    assert "process-exited" not in {getattr(report, "kind", "") for report in watched.reports}


def test_a_pause_is_shown_by_the_kernels_state_and_a_request_without_an_answer(watched: ClusterObserver) -> None:
    leader = watched.await_leader()
    stopped = make_fault("pause", "pause", "leader")
    watched.inject(stopped)
    bitten = watched.await_phase(stopped, "bitten")
    assert bitten.evidence == {"state": {leader: "T"}}
    assert read_node_statuses(watched.cluster)[leader] is None
    watched.heal(stopped)
    assert watched.await_phase(stopped, "heal-shown").evidence == {"answering": [leader]}


def test_a_stopped_process_can_be_killed_and_starts_again_as_one_that_runs(watched: ClusterObserver) -> None:
    stopped, killed = make_fault("pause", "pause", "n2"), make_fault("kill", "kill", "n2")
    watched.inject(stopped)
    watched.await_phase(stopped, "bitten")
    watched.inject(killed)
    watched.await_phase(killed, "bitten")
    watched.heal(killed)
    watched.await_phase(killed, "heal-shown")  # while the pause goes on
    watched.heal(stopped)
    watched.await_phase(stopped, "heal-shown")


def test_a_node_that_ends_by_itself_is_reported_with_its_last_lines(watched: ClusterObserver) -> None:
    since = len(watched.reports)
    os.kill(pid_of(watched, "n3"), signal.SIGTERM)
    exited = watched.await_event("process-exited", since, "n3")
    assert exited.fields["code"] == 0
    last_lines = exited.fields["last_lines"]  # a leader hands its office over between the two
    assert any("SIGTERM" in line for line in last_lines)
    assert last_lines[-1].startswith("n3: stopping: ")
    assert (exited.fields["crashed"], "starts_again" in exited.fields) == (True, False)
    watched.cluster.nodes["n3"].start()
    watched.await_event("ready", since, "n3")


def test_a_node_that_ends_by_itself_is_started_again_as_a_supervisor_would(watched: ClusterObserver) -> None:
    """Of a store that counts on it, an end is no crash."""
    watched.cluster.enable_automatic_restarts()
    adapter = watched.cluster.adapter
    for fails_fast in (False, True):
        offer = msgspec.structs.replace(adapter.capabilities, fails_fast=fails_fast)
        watched.cluster.adapter = msgspec.structs.replace(adapter, capabilities=offer)
        since = len(watched.reports)
        os.kill(pid_of(watched, "n3"), signal.SIGTERM)
        exited = watched.await_event("process-exited", since, "n3")
        assert (exited.fields["starts_again"], exited.fields["crashed"]) == (True, not fails_fast)
        watched.await_event(SERVES_AGAIN, since, "n3")


def test_a_line_that_a_kill_has_torn_does_not_hide_the_next_one(watched: ClusterObserver) -> None:
    since = len(watched.reports)
    process = watched.cluster.nodes["n2"]
    process.kill()
    process.await_exit()
    with (process.folder / "events.jsonl").open("ab") as file:
        file.write(b'{"v":1,"t":12345,"no')
    process.start()
    watched.await_event("started", since, "n2")


# --- the end of a cluster --------------------------------------------------------------------------------------------


def note_of(cache: Path, cluster: RealCluster) -> Path:
    """The file that names a run's processes for as long as there are any."""
    return cache / "splitbrain" / "runs" / f"{cluster.backend.run_id}.json"


def test_closing_leaves_nothing_even_in_the_middle_of_faults(cache: Path, tmp_path: Path) -> None:
    cluster = open_cluster_in(tmp_path)
    watched = ClusterObserver(cluster)
    faults = [make_fault("kill", "kill", "n1"), make_fault("pause", "pause", "n2"), make_fault("partition", "halves")]
    for each in faults:
        cluster.inject(each)
    watched.await_phase(faults[0], "bitten")
    watched.await_phase(faults[1], "installed")
    assert len(find_processes_using(tmp_path)) == 2
    assert note_of(cache, cluster).exists()
    pids = cluster_pids(cluster)
    cluster.close()
    cluster.close()
    assert find_processes_using(tmp_path) == []
    assert not any(map(is_running, pids))
    assert not note_of(cache, cluster).exists()
    with pytest.raises(ClusterError, match="the cluster is being closed"):
        cluster.nodes["n1"].start()  # as a fault would whose heal comes late
    assert find_processes_using(tmp_path) == []


def test_the_death_of_the_network_is_reported_and_the_close_leaves_nothing(cache: Path, tmp_path: Path) -> None:
    """A part of ours that dies must not accuse the store."""
    cluster = open_cluster_in(tmp_path)
    pids = cluster_pids(cluster)
    os.kill(parent_of(pids[0]), signal.SIGKILL)
    with pytest.raises(ClusterError, match=r"the keeper of the local nodes has ended|runs the clients of .* died"):
        ClusterObserver(cluster).await_report(lambda _: False)
    cluster.close()
    assert not any(map(is_running, pids))
    assert not note_of(cache, cluster).exists()


def parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def test_a_part_that_cannot_be_ended_keeps_no_other_from_its_end(
    cache: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = open_cluster_in(tmp_path)
    pids = cluster_pids(cluster)

    def refused() -> None:
        raise OSError("not today")

    def mistaken() -> None:
        raise AssertionError("never")

    monkeypatch.setattr(cluster.nodes["n1"], "terminate", refused)
    cluster._parts.append(("abandoning the faults", mistaken))
    with pytest.raises(ClusterError, match=r"^stopping n1: not today; abandoning the faults: never$"):
        cluster.close()
    assert not any(map(is_running, pids))
    assert not note_of(cache, cluster).exists()


@pytest.mark.slow
def test_a_harness_that_is_killed_leaves_no_process(cache: Path, tmp_path: Path) -> None:
    script = (
        "import sys, time; from pathlib import Path; from local_runs import open_in, started_in\n"
        "print(*started_in(open_in(Path(sys.argv[1]))), flush=True)\n"
        "time.sleep(600)\n"
    )
    paths = os.pathsep.join([str(Path(__file__).parent), os.environ.get("PYTHONPATH", "")])
    harness = subprocess.Popen(
        [sys.executable, "-c", script, str(tmp_path)], stdout=subprocess.PIPE, env={**os.environ, "PYTHONPATH": paths}
    )
    assert harness.stdout is not None
    with harness.stdout:
        pids = [int(word) for word in harness.stdout.readline().split()]
    assert len(pids) == 6
    harness.kill()
    harness.wait()
    eventually(lambda: not any(map(is_running, pids)), "the end of nodes and clients")
    assert len(list((cache / "splitbrain" / "runs").glob("*.json"))) >= 1
    kill_orphaned_processes()
    assert find_processes_using(tmp_path) == []


def test_a_node_that_dies_at_its_start_is_an_error_with_its_last_words(cache: Path, tmp_path: Path) -> None:
    before = set((cache / "splitbrain" / "runs").glob("*"))
    with pytest.raises(ClusterError, match=r"^see nodes/n([123])/stderr.log: n\1 exited with 1; .*: no disk, no node$"):
        open_cluster_in(tmp_path, load_test_adapter("DiesAtOnce"))
    assert find_processes_using(tmp_path) == []
    assert set((cache / "splitbrain" / "runs").glob("*")) == before


def test_an_interrupt_while_the_cluster_comes_up_leaves_nothing(
    cache: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(_: RealCluster) -> None:
        eventually(lambda: len(find_processes_using(tmp_path)) == len(NODES), "all nodes")
        raise KeyboardInterrupt

    before = set((cache / "splitbrain" / "runs").glob("*"))
    monkeypatch.setattr(RealCluster, "await_ready", interrupted)
    with pytest.raises(KeyboardInterrupt):
        open_cluster_in(tmp_path)
    assert find_processes_using(tmp_path) == []
    assert set((cache / "splitbrain" / "runs").glob("*")) == before
