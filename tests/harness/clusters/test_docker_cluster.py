"""Tests clusters of containers: faults report their evidence, and nothing is left behind, whatever dies first."""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters import cluster_backend_base, docker_cluster
from splitbrain.harness.clusters.orphans import reap_all_orphans, reap_docker_orphans
from splitbrain.harness.containers.docker_engine import LABEL_RUN
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.units import MILLISECOND, SECOND
from tests.support.harness.docker_clusters import load_docker_test_adapter, open_docker_cluster_in
from tests.support.harness.local_clusters import (
    NODES,
    PAIRS_BLOCKED_BY_ISOLATION,
    ClusterObserver,
    eventually,
    make_fault,
    make_write_request,
    read_node_statuses,
)
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.docker, pytest.mark.slow, pytest.mark.usefixtures("engine", "cache")]

DOCKER_SETTINGS = {"cluster": "docker", "seed": 1}


@pytest.fixture(scope="module")
def shared_observer(engine, cache, tmp_path_factory):
    with closing(open_docker_cluster_in(tmp_path_factory.mktemp("run"))) as cluster:
        yield ClusterObserver(cluster)


@pytest.fixture
def observer(shared_observer):
    """Observes the module's cluster once it has a leader, and restores the cluster after the test."""
    shared_observer.await_leader()
    yield shared_observer
    shared_observer.restore_cluster()


def list_run_resources(engine, run_id):
    """Returns the names of the run's containers, networks and nftables tables that still exist."""
    filters = {"label": f"{LABEL_RUN}={run_id}"}
    names = [container.name for container in engine.containers.list(all=True, filters=filters, ignore_removed=True)]
    names += [network.name for network in engine.networks.list(filters=filters)]
    if shutil.which("nft"):
        tables = subprocess.run(["nft", "list", "tables"], capture_output=True, text=True, check=False).stdout
        names += re.findall(rf"\S*{run_id}\S*", tables)
    return names


def make_read_request(preferred_node, seconds):
    return replace(make_write_request(0, preferred_node, 0, seconds), f="read", value=None)


def test_every_node_responds_and_all_schedulable_faults_are_supported(observer):
    statuses = read_node_statuses(observer.cluster)
    assert {node: status["id"] for node, status in statuses.items() if status} == {node: node for node in NODES}
    unsupported = [name for name in SCHEDULABLE_TYPES if observer.cluster.check_fault_support(name)]
    assert unsupported == ["hold"]  # The built-in store is not written in Go.


def test_partition_takes_effect_and_heals_with_evidence(observer):
    partition = make_fault("partition", "isolate-one")
    evidence = observer.inject_and_await_effect(partition).evidence
    installed = observer.await_phase(partition, FaultPhase.INSTALLED)
    assert "drop in table bridge splitbrain-" in installed.evidence["mechanism"]
    assert installed.resolved["edges"] == [("n1", "n2"), ("n1", "n3"), ("n2", "n1"), ("n3", "n1")]
    assert evidence["connect"] == "n1 could not connect to n2"
    assert evidence["probes_blocked"] == PAIRS_BLOCKED_BY_ISOLATION
    assert set(evidence["packets_dropped"]) == {"n1>n2", "n1>n3", "n2>n1", "n3>n1"}
    assert all(evidence["packets_dropped"].values())
    assert all(read_node_statuses(observer.cluster).values()), "each node stays reachable for its own clients"
    assert observer.heal_and_await_recovery(partition).evidence["probes_passed"] == PAIRS_BLOCKED_BY_ISOLATION


def test_clients_are_partitioned_together_with_their_node(observer):
    """Clients run on the host, but have their own addresses on the bridge."""
    partition = make_fault("partition", "isolate-one")
    observer.inject_and_await_effect(partition)
    from_isolated_client = observer.run_request(make_write_request(0, "n2", 1, 0.5))
    from_majority_client = observer.run_request(make_write_request(1, "n2", 2, 10.0))
    observer.heal_and_await_recovery(partition)
    assert [attempt.node for attempt in from_isolated_client.attempts if attempt.status] == []
    assert from_majority_client.attempts[-1].status == 200
    assert observer.run_request(make_write_request(0, "n2", 3, 10.0)).attempts[-1].status == 200


def test_delay_slows_down_probes(observer):
    delay = make_fault("delay", "slow-leader", "leader", delay_ms=80, jitter_ms=15)
    evidence = observer.inject_and_await_effect(delay).evidence
    assert evidence["median_ms_before"] < 80 <= evidence["least_ms_during"]
    assert observer.heal_and_await_recovery(delay).evidence["median_ms_after"] < 80


def test_partition_survives_the_restart_of_a_container(observer):
    """Rules inside the container's own network namespace would disappear with the restart."""
    node = observer.cluster.nodes["n1"]
    old_pid = node.pid
    partition, kill = make_fault("partition", "isolate-one"), make_fault("kill", "kill", "n1")
    observer.inject_and_await_effect(partition)
    assert observer.inject_and_await_effect(kill).evidence["wait_status"] == {"n1": "killed by signal 9"}
    evidence = observer.heal_and_await_recovery(kill).evidence
    assert (evidence["pids_before"], evidence["pids_listening"]) == ({"n1": old_pid}, {"n1": node.pid})
    assert node.pid != old_pid
    pair = (node.address, observer.cluster.nodes["n3"].address)
    assert observer.cluster.backend.network.probe_reachability([pair]) == {pair: False}
    observer.heal_and_await_recovery(partition)


def test_pause_reports_the_process_state_and_keeps_the_node_from_responding(observer):
    pause = make_fault("pause", "pause", "n3")
    assert observer.inject_and_await_effect(pause).evidence == {"state": {"n3": "T"}}
    assert read_node_statuses(observer.cluster)["n3"] is None
    assert observer.heal_and_await_recovery(pause).evidence == {"listening": ["n3"]}


def test_resources_of_a_live_run_are_not_reaped(observer, engine):
    run_id = observer.cluster.backend.run_id
    assert not [orphan for orphan in reap_docker_orphans(engine) if run_id in orphan]
    assert len(list_run_resources(engine, run_id)) >= len(NODES) + 1


def test_unexpected_exit_is_reported_with_its_status(observer):
    since = len(observer.reports)
    node = observer.cluster.nodes["n3"]
    os.kill(node.pid, signal.SIGKILL)
    assert observer.await_event("process-exited", since, "n3").fields["code"] == -signal.SIGKILL
    node.start()
    observer.await_event("ready", since, "n3")
    lines = (node.folder / "events.jsonl").read_text().splitlines()
    assert {json.loads(line)["node"] for line in lines} == {"n3"}


# --- Starting and closing a cluster ---


def test_close_leaves_nothing_behind_and_can_be_repeated(engine, tmp_path):
    cluster = open_docker_cluster_in(tmp_path)
    assert len(list_run_resources(engine, cluster.backend.run_id)) >= len(NODES) + 1
    cluster.inject(make_fault("partition", "halves"))
    cluster.close()
    cluster.close()
    assert list_run_resources(engine, cluster.backend.run_id) == []


@pytest.mark.thorough
def test_failed_start_leaves_nothing_behind_and_quotes_the_nodes_output(engine, tmp_path, monkeypatch):
    run_id = secrets.token_hex(4)
    monkeypatch.setattr(cluster_backend_base, "secrets", SimpleNamespace(token_hex=lambda _length: run_id))
    with pytest.raises(ClusterError, match=r"^see nodes/n([123])/stderr.log: n\1 exited with 1; .*: no disk, no node$"):
        open_docker_cluster_in(tmp_path, load_docker_test_adapter("ExitsAtStartInContainer"))
    assert list_run_resources(engine, run_id) == []
    assert not any(str(tmp_path) in str(container.attrs["Mounts"]) for container in engine.containers.list(all=True))


@pytest.mark.thorough
def test_image_build_uses_the_named_image_unchanged(engine):
    tag = ensure_node_image(PROJECT_ROOT, print, engine)
    adapter = find_and_set_up_adapter("splitbrain", f"image:{tag}", DOCKER_SETTINGS, print)
    assert adapter.image.id == engine.images.get(tag).id
    assert adapter.image.id.startswith(f"sha256:{adapter.metadata['digest']}")


OPEN_CLUSTER_AND_WAIT = """
import sys
from pathlib import Path
from tests.support.harness.docker_clusters import open_docker_cluster_in
print("run", open_docker_cluster_in(Path(sys.argv[1])).backend.run_id, flush=True)
input()
"""


@pytest.mark.thorough
def test_resources_of_a_killed_harness_are_reaped_by_the_next_run(engine, tmp_path):
    command = [sys.executable, "-P", "-c", OPEN_CLUSTER_AND_WAIT, str(tmp_path)]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT / "packaging"), str(ROOT)])}
    with subprocess.Popen(
        command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as harness:
        run_id = next(line.split()[1] for line in harness.stdout if line.startswith("run "))
        harness.kill()
        harness.wait()
    assert len(list_run_resources(engine, run_id)) >= len(NODES) + 1
    # A local run calls the same function. It contacts Docker because the dead run's ledger mentions containers.
    removed = set(reap_all_orphans())
    assert {f"container splitbrain-{run_id}-{node}" for node in NODES} | {f"network splitbrain-{run_id}"} <= removed
    assert list_run_resources(engine, run_id) == []


@pytest.mark.thorough
def test_placeholder_container_is_started_if_the_bridge_does_not_exist_yet(engine, tmp_path, monkeypatch):
    """Podman creates a bridge only for its first container. The test imitates that by hiding Docker's bridge once."""
    responses = iter([False])
    monkeypatch.setattr(docker_cluster, "is_bridge_on_host", lambda _: next(responses, True))
    with closing(open_docker_cluster_in(tmp_path)) as cluster:
        run_id = cluster.backend.run_id
        assert f"splitbrain-{run_id}-bridge" in list_run_resources(engine, run_id)
    assert list_run_resources(engine, run_id) == []


def raise_not_permitted(*_):
    raise HostError("Operation not permitted")


@pytest.mark.thorough
def test_harness_without_root_partitions_through_a_sidecar_and_notices_its_exit(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(docker_cluster, "BridgeNetwork", raise_not_permitted)
    with closing(open_docker_cluster_in(tmp_path)) as cluster:
        observer = ClusterObserver(cluster)
        assert cluster.check_fault_support("partition") is None
        assert cluster.check_fault_support("delay") is None
        partition = make_fault("partition", "isolate-one")
        observer.inject_and_await_effect(partition)
        mechanism = observer.await_phase(partition, FaultPhase.INSTALLED).evidence["mechanism"]
        assert mechanism.endswith("by a helper container")
        observer.heal_and_await_recovery(partition)
        engine.containers.get(f"splitbrain-{cluster.backend.run_id}-helper").kill()
        with pytest.raises(ClusterError, match="the helper container has ended"):
            observer.await_report(lambda _: False)
    assert list_run_resources(engine, cluster.backend.run_id) == []


@pytest.mark.thorough
def test_partitions_are_unsupported_with_both_reasons_if_the_bridge_cannot_be_controlled(tmp_path, monkeypatch):
    monkeypatch.setattr(docker_cluster, "BridgeNetwork", raise_not_permitted)
    monkeypatch.setattr(docker_cluster, "SidecarNetwork", raise_not_permitted)
    with closing(open_docker_cluster_in(tmp_path)) as cluster:
        reason = cluster.check_fault_support("partition").reason
        assert reason == "by this process: Operation not permitted; by a helper container: Operation not permitted"
        assert cluster.check_fault_support("kill") is None
        assert ClusterObserver(cluster).run_request(make_write_request(0, "n2", 3, 10.0)).attempts[-1].status == 200


# --- Other stores ---

ADAPTER_THAT_IS_ALSO_THE_STORE = '''
import http.server, subprocess, sys

if __name__ != "__main__":
    from splitbrain.systems import System

    class TwoProcessStore(System):
        """Runs each node as two processes, and each client request as a separate program."""

        def command(self, node, nodes):
            return ["sh", "-c", 'sleep 600 & exec "$@"', "node", sys.executable, __file__, node.host]

        def read(self, node, key):
            code = f"import urllib.request as u; print(u.urlopen('http://{node.address}', timeout=1).read().decode())"
            return subprocess.check_output([sys.executable, "-c", code], stderr=subprocess.PIPE, text=True).strip()

else:
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"7")

    http.server.ThreadingHTTPServer((sys.argv[1], 8000), Handler).serve_forever()
'''


def read_child_states(pid):
    """Returns the state letter from /proc for each child of the process."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [Path(f"/proc/{child}/stat").read_text().rpartition(")")[2].split()[0] for child in children]


@pytest.mark.thorough
def test_adapter_without_an_image_runs_host_programs_that_faults_reach(tmp_path):
    """A pause must stop all processes of a node, and a partition must also block the programs that clients start."""
    (tmp_path / "own_store.py").write_text(ADAPTER_THAT_IS_ALSO_THE_STORE)
    adapter = find_and_set_up_adapter(str(tmp_path / "own_store.py"), "current", DOCKER_SETTINGS, print)
    with closing(open_docker_cluster_in(tmp_path, adapter)) as cluster:
        observer = ClusterObserver(cluster)
        assert observer.run_request(make_read_request("n2", 2.0)).attempts[0].body == {"value": 7}
        pause, partition = make_fault("pause", "pause", "n3"), make_fault("partition", "isolate-one")
        observer.inject_and_await_effect(pause)
        assert read_child_states(cluster.nodes["n3"].pid) in (["T"], ["t"])  # "t" under the tracer of crashes
        observer.heal_and_await_recovery(pause)
        eventually(lambda: read_child_states(cluster.nodes["n3"].pid) == ["S"], "the child process has resumed")
        observer.inject_and_await_effect(partition)
        blocked_read = replace(make_read_request("n2", 2.0), deadline_ns=500 * MILLISECOND)
        assert observer.run_request(blocked_read).attempts[0].status == 0
        observer.heal_and_await_recovery(partition)


@pytest.mark.skipif(shutil.which("apt-get") is None, reason="this machine has no apt-get, which is needed to get etcd")
@pytest.mark.thorough
def test_store_from_debian_packages_keeps_its_data_across_a_kill(tmp_path):
    adapter = find_and_set_up_adapter("etcd", "current", DOCKER_SETTINGS, print)
    with closing(open_docker_cluster_in(tmp_path, adapter)) as cluster:
        observer = ClusterObserver(cluster)
        observer.await_event("leader-elected")
        write = replace(make_write_request(0, "n1", 41, 20.0), attempt_timeout_ns=20 * SECOND)
        assert observer.run_request(write).attempts[-1].status == 200
        kill = make_fault("kill", "kill", "all")
        observer.inject_and_await_effect(kill)
        observer.heal_and_await_recovery(kill)
        assert observer.run_request(make_read_request("n1", 20.0)).attempts[-1].body == {"value": 41}
