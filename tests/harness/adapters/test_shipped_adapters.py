"""Tests the shipped adapters against their real stores. A test is skipped if its store is not installed."""

from __future__ import annotations

import contextlib
import json
import socket
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import Node
from splitbrain.harness.adapters.catalog import PreparedAdapter, find_and_set_up_adapter
from splitbrain.harness.adapters.shipped import SHIPPED_ADAPTERS
from splitbrain.harness.adapters.stores import ovsdb
from splitbrain.harness.cluster import OperationAttempt, OperationRequest
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import SECOND
from tests.support.harness.cli import RunCli
from tests.support.harness.installed_stores import skip_unless_installed
from tests.support.harness.local_clusters import NODES, ClusterObserver, eventually, make_fault, open_cluster_in

STORES = (
    "etcd",
    pytest.param("redis", marks=pytest.mark.thorough),
    pytest.param("pysyncobj-logged", marks=pytest.mark.thorough),
    pytest.param("zookeeper-sync", marks=pytest.mark.extra("zookeeper")),
    pytest.param("mariadb", marks=pytest.mark.extra("mariadb")),
)
TIMEOUT_SECONDS = 30.0
# With this option, a node waits for the writes that others have acknowledged before each read, update and insert.
OPTIONS = {"mariadb": ("sync=7",)}


def prepare_or_skip(name: str) -> PreparedAdapter:
    skip_unless_installed(name)
    try:
        adapter = find_and_set_up_adapter(name, "", {"cluster": "local", "seed": 1}, print, OPTIONS.get(name, ()))
    except UsageError as error:
        if "cannot be installed" not in str(error):
            raise
        pytest.skip(str(error))
    assert set(adapter.capabilities.packages) == set(SHIPPED_ADAPTERS[name].required_packages.values())
    return adapter


def count_logged_redis_appends(run_folder: Path) -> list[int]:
    """Returns, for each node, how many appends Redis has written to its append-only file."""
    log_folders = [run_folder / "nodes" / node / "data" / "appendonlydir" for node in NODES]
    return [sum(log.read_bytes().count(b"RPUSH") for log in folder.glob("*.aof")) for folder in log_folders]


class NodeClients:
    """Runs operations on one client of each node."""

    def __init__(self, observer: ClusterObserver) -> None:
        self._observer = observer

    def run_operation(self, node: str, f: str, key: str, value: Any = None) -> OperationAttempt:
        """Returns the last attempt of an operation."""
        timeout_ns = round(TIMEOUT_SECONDS * SECOND)
        name = f"op-{time.monotonic_ns()}"
        completion = self._observer.run_request(
            OperationRequest(NODES.index(node), name, f, key, value, "", timeout_ns, timeout_ns // 6)
        )
        return completion.attempts[-1]

    def read_at_all_nodes(self, f: str, key: str) -> dict[str, Any]:
        return {node: self.run_operation(node, f, key).body["value"] for node in NODES}


@pytest.mark.slow
@pytest.mark.parametrize("name", STORES)
def test_a_store_serves_all_operations_and_keeps_its_data_when_all_nodes_are_killed(name: str, tmp_path: Path) -> None:
    adapter = prepare_or_skip(name)
    with contextlib.closing(open_cluster_in(tmp_path, adapter)) as cluster:
        observer = ClusterObserver(cluster)
        if adapter.capabilities.has_leader:
            observer.await_event("leader-elected")
        clients = NodeClients(observer)
        assert clients.read_at_all_nodes("read", "r") == dict.fromkeys(NODES)
        assert clients.read_at_all_nodes("elements", "a") == {node: [] for node in NODES}
        assert clients.run_operation("n1", "write", "r", 1).status == 200
        assert clients.run_operation("n2", "cas", "r", [1, 2]).status == 200
        refused = clients.run_operation("n3", "cas", "r", [1, 3])
        assert (refused.status, refused.definite) == (409, True)
        for number, node in enumerate(NODES, start=1):
            assert clients.run_operation(node, "append", "a", number).status == 200
        assert clients.read_at_all_nodes("read", "r") == dict.fromkeys(NODES, 2)
        assert clients.read_at_all_nodes("elements", "a") == {node: [1, 2, 3] for node in NODES}
        if name == "redis":
            # By default, Redis acknowledges an update before writing it to its log if an fsync is still running.
            eventually(lambda: count_logged_redis_appends(tmp_path) == [3] * len(NODES), "the appends are in all logs")
        kill = make_fault("kill", "kill", "all")
        observer.inject(kill)
        observer.await_phase(kill, FaultPhase.TOOK_EFFECT)
        observer.heal(kill)
        observer.await_phase(kill, FaultPhase.HEAL_CONFIRMED)
        assert clients.read_at_all_nodes("read", "r") == dict.fromkeys(NODES, 2)
        assert clients.read_at_all_nodes("elements", "a") == {node: [1, 2, 3] for node in NODES}


@pytest.mark.slow
@pytest.mark.thorough
def test_nats_runs_on_fewer_nodes_than_its_usual_replicas(splitbrain: RunCli, tmp_path: Path) -> None:
    skip_unless_installed("nats-kv")
    load = ("--faults", "none", "--rate", "40", "--time", "10", "--seed", "1", "--out", str(tmp_path))
    process = splitbrain("run", "--system", "nats-kv", "--nodes", "1", *load)
    assert process.returncode == 0, process.stderr


FORGETFUL_MARIADB = """
# /// script
# dependencies = ["pymysql>=1.1"]
# ///
from splitbrain.harness.adapters.stores.mariadb import MariaDB


class Forgetful(MariaDB):
    def command(self, node, nodes):
        # Without this file, a restarted node needs a whole snapshot, however few updates it has missed.
        *shell, script = super().command(node, nodes)
        return [*shell, "rm -f db/grastate.dat" + script]
"""


@pytest.mark.extra("mariadb")
@pytest.mark.slow
def test_a_mariadb_node_rejoins_by_a_state_snapshot_transfer(splitbrain: RunCli, tmp_path: Path) -> None:
    prepare_or_skip("mariadb")
    (tmp_path / "forgetful.py").write_text(FORGETFUL_MARIADB)
    system = ("--system", str(tmp_path / "forgetful.py"), "--set", "snapshot=ON", "--nodes", "3")
    load = ("--faults", "kill:one", "--rate", "100", "--time", "20", "--seed", "1", "--out", str(tmp_path))
    process = splitbrain("run", *system, *load)
    assert process.returncode in {0, 3}, process.stdout  # A busy machine may make the run inconclusive.
    logs = [log.read_text(errors="replace") for log in tmp_path.glob("runs/*/nodes/*/stderr.log")]
    assert any("mariabackup SST completed on joiner" in log for log in logs)


@pytest.mark.extra("mariadb")
@pytest.mark.slow
def test_mariadb_comes_back_after_all_nodes_have_shut_down(splitbrain: RunCli, tmp_path: Path) -> None:
    prepare_or_skip("mariadb")
    system = ("--system", "mariadb", "--set", "snapshot=ON", "--set", "sync=1", "--nodes", "3")
    system += ("--skip-requests", "sql:table-generated")  # see docs/findings/mariadb.md
    load = ("--faults", "stop:all", "--rate", "100", "--time", "15", "--seed", "1", "--out", str(tmp_path))
    process = splitbrain("run", *system, *load)
    assert process.returncode in {0, 3}, process.stdout  # A busy machine may make the run inconclusive.
    logs = [log.read_text(errors="replace") for log in tmp_path.glob("runs/*/nodes/*/stderr.log")]
    assert [log.count("ready for connections") > 1 for log in logs] == [True] * 3


@pytest.mark.extra("mariadb")
@pytest.mark.slow
def test_mariadb_node_rejoins_before_the_others_have_missed_it(splitbrain: RunCli, tmp_path: Path) -> None:
    prepare_or_skip("mariadb")
    kill = {"fault": "kill:one", "at_seconds": 1, "duration_seconds": 0.05}
    (tmp_path / "faults.json").write_text(json.dumps([kill]))
    load = ("--schedule", "faults.json", "--workload", "append", "--rate", "30", "--time", "20")
    system = ("--system", "mariadb", "--set", "snapshot=ON", "--skip-requests", "sql:table-generated", "--nodes", "3")
    process = splitbrain("run", *system, *load, cwd=tmp_path)
    assert process.returncode in {0, 3}, process.stdout
    logs = [log.read_text(errors="replace") for log in tmp_path.glob("results/runs/*/nodes/*/stderr.log")]
    assert ["failed to form singleton view" in log for log in logs] == [False] * 3
    assert sum(log.count("Shifting JOINED -> SYNCED") for log in logs) > 3


def test_an_ovsdb_error_keeps_its_message(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            client, _ = server.accept()
            with client:
                client.recv(65536)
                client.sendall(json.dumps({"id": 0, "error": {"error": "unknown database"}}).encode())

        threading.Thread(target=serve, daemon=True).start()
        client = ovsdb.OvsdbConnection(Node("n1", 1, *server.getsockname(), tmp_path, seconds=10.0))
        with contextlib.closing(client), pytest.raises(OSError, match="unknown database"):
            client.ask("Test")


@pytest.mark.slow
@pytest.mark.thorough
def test_a_purge_of_nats_removes_nothing_but_its_filler(tmp_path):
    with contextlib.closing(open_cluster_in(tmp_path, prepare_or_skip("nats-stream"))) as cluster:
        clients = NodeClients(ClusterObserver(cluster))
        assert clients.run_operation("n1", "append", "a", "before").status == 200
        assert cluster.context.admin.run_maintenance_action("n1", "purge", TIMEOUT_SECONDS)
        assert clients.run_operation("n1", "append", "a", "after").status == 200
        assert clients.run_operation("n1", "elements", "a").body["value"] == ["before", "after"]
        assert clients.run_operation("n1", "elements", "filler").body["value"] == []


@pytest.mark.thorough
def test_etcd_keeps_its_data_through_transfers_and_changes_of_members(tmp_path: Path) -> None:
    with contextlib.closing(open_cluster_in(tmp_path, prepare_or_skip("etcd"))) as cluster:
        cluster.enable_automatic_restarts()
        observer = ClusterObserver(cluster)
        observer.await_event("leader-elected")
        clients = NodeClients(observer)
        assert clients.run_operation("n1", "write", "r", 1).status == 200
        for arguments in (
            ("transfer", "transfer", "leader"),
            ("replace", "replace", "one"),
            ("members", "shrink", "followers"),
        ):
            observer.inject(fault := make_fault(*arguments))
            observer.await_phase(fault, FaultPhase.TOOK_EFFECT)
            observer.heal(fault)
            observer.await_phase(fault, FaultPhase.HEAL_CONFIRMED)
        assert clients.read_at_all_nodes("read", "r") == dict.fromkeys(NODES, 1)


LATE_SENTINEL = """\
# /// script
# dependencies = ["redis>=5"]
# ///
from splitbrain import stores

class LateSentinel(stores.RedisSentinel):
    def command(self, node, nodes):
        *shell, script = super().command(node, nodes)
        return [*shell, f"sleep 3 && {script}"]
"""


@pytest.mark.thorough
def test_redis_waits_for_a_sentinel_that_starts_after_its_server(tmp_path: Path) -> None:
    skip_unless_installed("redis")
    (tmp_path / "late.py").write_text(LATE_SENTINEL)
    adapter = find_and_set_up_adapter(str(tmp_path / "late.py"), "", {"cluster": "local", "seed": 1}, print)
    with contextlib.closing(open_cluster_in(tmp_path, adapter, ("n1",))) as cluster:
        assert NodeClients(ClusterObserver(cluster)).run_operation("n1", "write", "k", 1).succeeded
