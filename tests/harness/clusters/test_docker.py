"""Clusters of containers: faults with evidence, and nothing left behind, whoever dies first."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapters.catalog import PreparedAdapter, prepare_adapter
from splitbrain.harness.cluster import NANOSECONDS, ClusterError
from splitbrain.harness.clusters import docker_cluster as docker_cluster
from splitbrain.harness.clusters.docker_cluster import DockerBackend, open_docker_cluster
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.clusters.reap_orphans import reap_all_orphans, reap_docker_orphans
from splitbrain.harness.containers.docker_engine import LABEL_RUN
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.util.errors import HostError
from tests.support.harness.local_clusters import (
    NODES,
    ClusterObserver,
    eventually,
    load_test_adapter,
    make_fault,
    make_write_request,
    read_node_statuses,
)

pytestmark = [pytest.mark.docker, pytest.mark.slow]

LATER = pytest.mark.thorough
ISOLATED = 12  # ways by which a node and its clients reach the two others and theirs, or are reached


def contained(name: str = "Told") -> PreparedAdapter:
    """An adapter of `told_node.py`, whose nodes are containers."""
    adapter = load_test_adapter(name, "docker")
    return msgspec.structs.replace(
        adapter, image=prepare_adapter("splitbrain", "current", {"cluster": "docker"}, print).image
    )


def open_in(folder: Path, adapter: PreparedAdapter | None = None) -> RealCluster:
    """Some nodes and a worker beside each."""
    return open_docker_cluster(
        node_ids=NODES, adapter=adapter or contained(), folder=folder, workers=len(NODES), say=print
    )


@pytest.fixture(scope="module")
def opened(engine: Any, cache: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterObserver]:
    """Three nodes with clients."""
    cluster = open_in(tmp_path_factory.mktemp("run"))
    try:
        yield ClusterObserver(cluster)
    finally:
        cluster.close()


def backend_of(cluster: RealCluster) -> DockerBackend:
    assert isinstance(cluster.backend, DockerBackend)
    return cluster.backend


def left_behind(engine: Any, run: str) -> list[str]:
    """What still exists of a run."""
    label = {"label": f"{LABEL_RUN}={run}"}
    found = [each.name for each in engine.containers.list(all=True, filters=label, ignore_removed=True)]
    found += [each.name for each in engine.networks.list(filters=label)]
    if shutil.which("nft"):
        tables = subprocess.run(["nft", "list", "tables"], capture_output=True, text=True, check=False).stdout
        found += re.findall(rf"\S*{run}\S*", tables)
    return found


def test_every_node_answers_and_every_family_of_faults_was_tried(watched: ClusterObserver) -> None:
    assert {node: status["id"] for node, status in read_node_statuses(watched.cluster).items() if status} == {
        node: node for node in NODES
    }
    assert [watched.cluster.check_fault_support(family) for family in SCHEDULABLE_TYPES] == [None] * len(
        SCHEDULABLE_TYPES
    )


def test_a_partition_bites_and_heals_with_evidence(watched: ClusterObserver) -> None:
    """Quote: 'Each fault goes through requested -> installed -> shown to bite -> healed -> shown healed, with evidence'."""
    alone = make_fault("partition", "isolate-one")
    watched.inject(alone)
    installed = watched.await_phase(alone, "installed")
    assert "drop in table bridge splitbrain-" in installed.evidence["mechanism"]
    assert installed.resolved["edges"] == [("n1", "n2"), ("n1", "n3"), ("n2", "n1"), ("n3", "n1")]
    bitten = watched.await_phase(alone, "bitten")
    assert bitten.evidence["connect"] == "n1 could not connect to n2"
    assert bitten.evidence["probes_blocked"] == ISOLATED
    assert set(bitten.evidence["packets_dropped"]) == {"n1>n2", "n1>n3", "n2>n1", "n3>n1"}
    assert all(bitten.evidence["packets_dropped"].values())
    assert all(read_node_statuses(watched.cluster).values())  # each is asked from beside it
    watched.heal(alone)
    assert watched.await_phase(alone, "heal-shown").evidence["probes_passed"] == ISOLATED


def test_clients_are_cut_off_with_their_home_node(watched: ClusterObserver) -> None:
    """Clients run on this machine, at addresses of their own on the bridge."""
    alone = make_fault("partition", "isolate-one")
    watched.inject(alone)
    watched.await_phase(alone, "bitten")
    across = watched.run_request(make_write_request(0, "n2", 1, 0.5))
    beside = watched.run_request(make_write_request(1, "n2", 2, 10.0))
    watched.heal(alone)
    watched.await_phase(alone, "heal-shown")
    assert [attempt.node for attempt in across.attempts if attempt.status] == []
    assert beside.attempts[-1].status == 200
    assert watched.run_request(make_write_request(0, "n2", 3, 10.0)).attempts[-1].status == 200


def test_a_delay_is_shown_by_what_probes_take(watched: ClusterObserver) -> None:
    slow = make_fault("delay", "slow-leader", "leader", delay_ms=80, jitter_ms=15)
    watched.inject(slow)
    evidence = watched.await_phase(slow, "bitten").evidence
    assert evidence["median_ms_before"] < 80 <= evidence["least_ms_during"]
    watched.heal(slow)
    assert watched.await_phase(slow, "heal-shown").evidence["median_ms_after"] < 80


def test_a_cut_outlives_the_restart_of_a_node(watched: ClusterObserver) -> None:
    """Rules inside a node's own network namespace vanish when the container restarts."""
    node = watched.cluster.nodes["n1"]
    before = node.pid
    alone, killed = make_fault("partition", "isolate-one"), make_fault("kill", "kill", "n1")
    watched.inject(alone)
    watched.await_phase(alone, "bitten")
    watched.inject(killed)
    assert watched.await_phase(killed, "bitten").evidence["wait_status"] == {"n1": "killed by signal 9"}
    watched.heal(killed)
    shown = watched.await_phase(killed, "heal-shown").evidence
    assert (shown["pids_before"], shown["pids_answering"]) == ({"n1": before}, {"n1": node.pid})
    assert node.pid != before
    control = backend_of(watched.cluster).network
    assert control is not None
    pair = (node.address, watched.cluster.nodes["n3"].address)
    assert control.probe_reachability([pair]) == {pair: False}
    watched.heal(alone)
    watched.await_phase(alone, "heal-shown")


def test_a_pause_is_shown_by_the_kernels_state(watched: ClusterObserver) -> None:
    paused = make_fault("pause", "pause", "n3")
    watched.inject(paused)
    assert watched.await_phase(paused, "bitten").evidence == {"state": {"n3": "T"}}
    assert read_node_statuses(watched.cluster)["n3"] is None
    watched.heal(paused)
    assert watched.await_phase(paused, "heal-shown").evidence == {"answering": ["n3"]}


def test_a_living_run_is_not_swept(watched: ClusterObserver, engine: Any) -> None:
    run = watched.cluster.backend.run_id
    assert not [gone for gone in reap_docker_orphans(engine) if run in gone]
    assert len(left_behind(engine, run)) >= len(NODES) + 1


def test_a_node_that_dies_by_itself_is_reported_with_its_status(watched: ClusterObserver) -> None:
    since = len(watched.reports)
    os.kill(watched.cluster.nodes["n3"].pid, signal.SIGKILL)  # not by a fault: nobody in the harness knows of it
    assert watched.await_event("process-exited", since, "n3").fields["code"] == -signal.SIGKILL
    watched.cluster.nodes["n3"].start()
    watched.await_event("ready", since, "n3")
    events = (watched.cluster.nodes["n3"].folder / "events.jsonl").read_text().splitlines()
    assert {json.loads(line)["node"] for line in events} == {"n3"}


# --- the beginning and the end of a cluster --------------------------------------------------------------------------


def test_closing_leaves_nothing_and_may_be_done_twice(engine: Any, cache: Path, tmp_path: Path) -> None:
    cluster = open_in(tmp_path)
    assert len(left_behind(engine, cluster.backend.run_id)) >= len(NODES) + 1
    cluster.inject(make_fault("partition", "halves"))
    cluster.close()
    cluster.close()
    assert left_behind(engine, cluster.backend.run_id) == []


def test_a_start_that_fails_leaves_nothing_and_tells_the_nodes_last_words(
    engine: Any, cache: Path, tmp_path: Path
) -> None:
    before = len(engine.networks.list())
    with pytest.raises(ClusterError, match=r"^see nodes/n([123])/stderr.log: n\1 exited with 1; .*: no disk, no node$"):
        open_in(tmp_path, contained("DiesContained"))
    assert len(engine.networks.list()) == before
    assert not [each for each in engine.containers.list(all=True) if str(tmp_path) in str(each.attrs["Mounts"])]


def test_an_image_is_used_as_it_is(engine: Any, cache: Path) -> None:
    """Quote: '`image:<tag>`' is one of the builds of `compare`."""
    tag = ensure_node_image(PROJECT_ROOT, print, engine)
    adapter = prepare_adapter("splitbrain", f"image:{tag}", {"cluster": "docker", "seed": 1}, print)
    assert adapter.image is not None
    assert adapter.image.id == engine.images.get(tag).id
    assert adapter.image.id.startswith(f"sha256:{adapter.metadata['digest']}")


def test_what_a_killed_harness_leaves_is_swept_by_the_next_start(engine: Any, cache: Path, tmp_path: Path) -> None:
    """Quote: 'swept: after Ctrl-C, after kill -9 of the harness (at the next start), after a failed start'."""
    program = (
        "import sys; from pathlib import Path; from test_docker import open_in\n"
        "print('run', open_in(Path(sys.argv[1])).backend.run, flush=True)\n"
        "input()\n"
    )
    paths = os.pathsep.join([str(Path(__file__).parent), os.environ.get("PYTHONPATH", "")])
    command = [sys.executable, "-c", program, str(tmp_path)]
    environment = {**os.environ, "PYTHONPATH": paths}
    with subprocess.Popen(
        command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as harness:
        assert harness.stdout is not None
        run = next(line.split()[1] for line in harness.stdout if line.startswith("run "))
        harness.send_signal(signal.SIGKILL)
        harness.wait()
    assert len(left_behind(engine, run)) >= len(NODES) + 1
    gone = reap_all_orphans()  # as a start on local does: the run left its note
    assert {f"container splitbrain-{run}-{node}" for node in NODES} | {f"network splitbrain-{run}"} <= set(gone)
    assert left_behind(engine, run) == []


@LATER
def test_a_bridge_that_comes_with_the_first_container_is_kept_by_one(
    engine: Any, cache: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As Podman's do: here an engine whose bridges are there at once is not believed at first."""
    seen = iter([False])
    monkeypatch.setattr(docker_cluster, "host_sees", lambda _: next(seen, True))
    cluster = open_in(tmp_path)
    try:
        assert f"splitbrain-{cluster.backend.run_id}-bridge" in left_behind(engine, cluster.backend.run_id)
    finally:
        cluster.close()
    assert left_behind(engine, cluster.backend.run_id) == []


def refused(*_: Any) -> None:
    raise HostError("Operation not permitted")


@LATER
def test_a_harness_that_is_not_root_cuts_by_a_helper_container(
    engine: Any, cache: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(docker_cluster, "HostNetwork", refused)
    cluster = open_in(tmp_path)
    watched = ClusterObserver(cluster)
    try:
        assert [cluster.check_fault_support(family) for family in ("partition", "delay")] == [None, None]
        alone = make_fault("partition", "isolate-one")
        watched.inject(alone)
        assert watched.await_phase(alone, "installed").evidence["mechanism"].endswith("by a helper container")
        watched.await_phase(alone, "bitten")
        watched.heal(alone)
        watched.await_phase(alone, "heal-shown")
        engine.containers.get(f"splitbrain-{cluster.backend.run_id}-helper").kill()
        with pytest.raises(ClusterError, match="the helper container has ended"):  # what is cut then may stay cut
            watched.await_report(lambda _: False)
    finally:
        cluster.close()
    assert left_behind(engine, cluster.backend.run_id) == []


@LATER
def test_where_the_network_may_not_be_touched_partitions_are_refused_with_both_reasons(
    engine: Any, cache: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(docker_cluster, "HostNetwork", refused)
    monkeypatch.setattr(docker_cluster, "HelpedNetwork", refused)
    cluster = open_in(tmp_path)
    try:
        refusal = cluster.check_fault_support("partition")
        assert refusal is not None
        words = "by this process: Operation not permitted; by a helper container: Operation not permitted"
        assert refusal.reason == words
        assert cluster.check_fault_support("kill") is None
        assert ClusterObserver(cluster).run_request(make_write_request(0, "n2", 3, 10.0)).attempts[-1].status == 200
    finally:
        cluster.close()


# --- any store -------------------------------------------------------------------------------------------------------

OWN_STORE = '''
import http.server, subprocess, sys

if __name__ != "__main__":
    from splitbrain.systems import System, ask

    class Parts(System):
        """A node of two processes, and clients that are a program of their own."""

        def command(self, node, nodes):
            return ["sh", "-c", 'sleep 600 & exec "$@"', "node", sys.executable, __file__, node.host]

        def read(self, node, key):
            ask = f"import urllib.request as u; print(u.urlopen('http://{node.address}', timeout=1).read().decode())"
            return subprocess.run([sys.executable, "-c", ask], capture_output=True, check=True, text=True).stdout.strip()

else:
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"7")

    http.server.ThreadingHTTPServer((sys.argv[1], 8000), Handler).serve_forever()
'''


def states_below(pid: int) -> list[str]:
    """The kernel's letters for the states of a process's children."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [Path(f"/proc/{child}/stat").read_text().rpartition(")")[2].split()[0] for child in children]


@LATER
def test_an_adapter_that_starts_its_own_file_needs_no_image(engine: Any, cache: Path, tmp_path: Path) -> None:
    """Its containers have this machine's Python; all processes of a node are paused, and programs are cut off as clients are."""
    (tmp_path / "own_store.py").write_text(OWN_STORE)
    adapter = prepare_adapter(str(tmp_path / "own_store.py"), "current", {"cluster": "docker", "seed": 1}, print)
    cluster = open_in(tmp_path, adapter)
    watched = ClusterObserver(cluster)
    try:
        read = partial(msgspec.structs.replace, make_write_request(0, "n2", 0, 2.0), f="read", value=None)
        assert watched.run_request(read()).attempts[0].body == {"value": 7}
        paused, alone = make_fault("pause", "pause", "n3"), make_fault("partition", "isolate-one")
        watched.inject(paused)
        watched.await_phase(paused, "bitten")
        assert states_below(cluster.nodes["n3"].pid) == ["T"]
        watched.heal(paused)
        watched.await_phase(paused, "heal-shown")
        eventually(lambda: states_below(cluster.nodes["n3"].pid) == ["S"], "the other process goes on")
        watched.inject(alone)
        watched.await_phase(alone, "bitten")
        assert watched.run_request(read(op="op-2", deadline=500_000_000)).attempts[0].status == 0
        watched.heal(alone)
        watched.await_phase(alone, "heal-shown")
    finally:
        cluster.close()


@pytest.mark.skipif(shutil.which("apt-get") is None, reason="this machine has no apt-get, which brings etcd")
@pytest.mark.thorough
def test_a_store_runs_from_its_packages_and_keeps_what_it_had(engine: Any, cache: Path, tmp_path: Path) -> None:
    cluster = open_in(tmp_path, prepare_adapter("etcd", "current", {"cluster": "docker", "seed": 1}, print))
    watched = ClusterObserver(cluster)
    try:
        watched.await_event("leader-elected")
        patient = msgspec.structs.replace(make_write_request(0, "n1", 41, 20.0), attempt_timeout_ns=20 * NANOSECONDS)
        assert watched.run_request(patient).attempts[-1].status == 200
        killed = make_fault("kill", "kill", "all")
        watched.inject(killed)
        watched.await_phase(killed, "bitten")
        watched.heal(killed)
        watched.await_phase(killed, "heal-shown")
        read = msgspec.structs.replace(make_write_request(0, "n1", 0, 20.0), f="read", value=None, op="op-2")
        assert watched.run_request(read).attempts[-1].body == {"value": 41}
    finally:
        cluster.close()
