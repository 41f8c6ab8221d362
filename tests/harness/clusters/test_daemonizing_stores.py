"""Tests that kills, pauses and the shutdown of a run also reach stores that daemonize."""

from __future__ import annotations

import os
import signal
from contextlib import closing

import pytest

from splitbrain.harness.clusters.local_cluster import LocalBackend
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.net.local_network import ProxyNetwork
from splitbrain.harness.process.node_init_process import list_children
from tests.support.harness.builtin_node_adapters import DAEMON_STYLE_BY_NODE
from tests.support.harness.docker_clusters import load_docker_test_adapter, open_docker_cluster_in
from tests.support.harness.local_clusters import (
    ClusterObserver,
    eventually,
    find_processes_using,
    load_test_adapter,
    make_fault,
    open_cluster_in,
    read_node_statuses,
)

FIVE_NODES = tuple(DAEMON_STYLE_BY_NODE)


@pytest.fixture(scope="module", params=["namespaces", "proxy", pytest.param("docker", marks=pytest.mark.docker)])
def observer(request, cache, tmp_path_factory):
    """Observes five nodes, each of which daemonizes in a different way."""
    folder = tmp_path_factory.mktemp("run")
    if request.param == "docker":
        request.getfixturevalue("engine")
        cluster = open_docker_cluster_in(folder, load_docker_test_adapter("Daemonizes"), FIVE_NODES)
    else:
        with pytest.MonkeyPatch.context() as patch:
            if request.param == "proxy":
                patch.setattr(LocalBackend, "_open_network", lambda backend, log: ProxyNetwork(log, backend._on_error))
            cluster = open_cluster_in(folder, load_test_adapter("Daemonizes"), FIVE_NODES)
    observer = ClusterObserver(cluster)
    with closing(cluster):
        yield observer
    assert find_processes_using(folder) == []
    assert "process-exited" not in {getattr(report, "kind", "") for report in (*observer.reports, *cluster.poll(0))}


def read_store_pids(observer):
    """Returns the pid that each store reports in its status, or None for a store that does not respond."""
    return {node: status and status["pid"] for node, status in read_node_statuses(observer.cluster).items()}


def await_all_stores(observer):
    eventually(lambda: all(read_store_pids(observer).values()), "all stores respond")


@pytest.mark.thorough
def test_kill_reaches_every_kind_of_daemon(observer):
    await_all_stores(observer)
    kill = make_fault("kill", "kill", "all", order=FIVE_NODES)
    observer.inject_and_await_effect(kill)
    assert read_store_pids(observer) == dict.fromkeys(FIVE_NODES)
    observer.heal_and_await_recovery(kill)
    await_all_stores(observer)


@pytest.mark.thorough
def test_pause_stops_all_processes_of_a_node(observer):
    await_all_stores(observer)
    pause = make_fault("pause", "pause", "all", order=FIVE_NODES)
    observer.inject_and_await_effect(pause)
    assert read_store_pids(observer) == dict.fromkeys(FIVE_NODES)
    observer.heal_and_await_recovery(pause)
    await_all_stores(observer)
    assert all(node.runtime.exit_status() is None for node in observer.cluster.nodes.values())


@pytest.mark.thorough
def test_node_with_its_own_supervisor_keeps_running_through_a_memory_fault(observer):
    await_all_stores(observer)
    original_pid = observer.cluster.nodes["n4"].pid
    memory_fault = make_fault("memory", "memory", "n4", order=FIVE_NODES)
    assert observer.inject_and_await_effect(memory_fault).evidence["exit_status"] == {"n4": None}
    observer.heal_and_await_recovery(memory_fault)
    await_all_stores(observer)
    assert observer.cluster.nodes["n4"].pid == original_pid


def test_store_that_exits_and_leaves_a_helper_process_counts_as_exited(cache, tmp_path):
    with closing(open_cluster_in(tmp_path, load_test_adapter("LeavesHelperProcess"), ("n1",))) as cluster:
        observer = ClusterObserver(cluster)
        cluster.enable_automatic_restarts()
        await_all_stores(observer)
        (store_pid,) = map(int, list_children(str(cluster.nodes["n1"].pid)))
        os.kill(store_pid, signal.SIGTERM)
        assert observer.await_event("process-exited").fields["code"] == 0
        assert observer.await_event(EventKind.SERVES_AGAIN)
    assert find_processes_using(tmp_path) == []
