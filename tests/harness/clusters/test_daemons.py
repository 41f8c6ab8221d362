"""Stores that leave the process which started them belong to their node all the same: kills and pauses reach them, and the end of a run."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from test_docker import contained

from splitbrain.harness.cluster import SERVES_AGAIN
from splitbrain.harness.clusters.docker_cluster import open_docker_cluster
from splitbrain.harness.clusters.local_cluster import LocalBackend, ProxyNetwork
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.process.init import list_children
from tests.support.harness.builtin_node_adapters import WAYS
from tests.support.harness.local_clusters import (
    ClusterObserver,
    eventually,
    find_processes_using,
    load_test_adapter,
    make_fault,
    open_cluster_in,
    read_node_statuses,
)

FIVE = tuple(WAYS)


def daemonised_in(folder: Path, cluster: str) -> RealCluster:
    if cluster == "docker":
        return open_docker_cluster(node_ids=FIVE, adapter=contained("Daemonised"), folder=folder, workers=5, say=print)
    return open_cluster_in(folder, load_test_adapter("Daemonised"), FIVE)


@pytest.fixture(
    scope="module",
    params=["namespaces", "relays", pytest.param("docker", marks=[pytest.mark.docker, pytest.mark.slow])],
)
def daemons(request: Any, cache: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterObserver]:
    """Five nodes, whose stores have left the process that started them."""
    if request.param == "docker":
        request.getfixturevalue("engine")
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "relays":
            patch.setattr(LocalBackend, "_open_network", lambda its, errors: ProxyNetwork(errors, its._broken))
        folder = tmp_path_factory.mktemp("run")
        cluster = daemonised_in(folder, request.param)
    watched = ClusterObserver(cluster)
    try:
        yield watched
    finally:
        cluster.close()
    assert find_processes_using(folder) == []
    assert "process-exited" not in {getattr(report, "kind", "") for report in (*watched.reports, *cluster.poll(0))}


def stores(watched: ClusterObserver) -> dict[str, Any]:
    """The process of each store, by its own word."""
    return {node: status and status["pid"] for node, status in read_node_statuses(watched.cluster).items()}


def test_a_kill_reaches_a_store_however_it_was_started(daemons: ClusterObserver) -> None:
    eventually(lambda: all(stores(daemons).values()), "all stores")
    killed = make_fault("kill", "kill", "all", order=FIVE)
    daemons.inject(killed)
    daemons.await_phase(killed, "bitten")
    assert stores(daemons) == dict.fromkeys(FIVE)
    daemons.heal(killed)
    daemons.await_phase(killed, "heal-shown")
    eventually(lambda: all(stores(daemons).values()), "all stores again")


def test_a_pause_stops_all_processes_of_a_node(daemons: ClusterObserver) -> None:
    eventually(lambda: all(stores(daemons).values()), "all stores")
    paused = make_fault("pause", "pause", "all", order=FIVE)
    daemons.inject(paused)
    daemons.await_phase(paused, "bitten")
    assert stores(daemons) == dict.fromkeys(FIVE)
    daemons.heal(paused)
    daemons.await_phase(paused, "heal-shown")
    eventually(lambda: all(stores(daemons).values()), "all stores again")
    assert all(node.runtime.exit_status() is None for node in daemons.cluster.nodes.values())


def test_a_store_that_is_started_again_by_its_supervisor_outlives_a_lack_of_memory(daemons: ClusterObserver) -> None:
    eventually(lambda: all(stores(daemons).values()), "all stores")
    first = daemons.cluster.nodes["n4"].pid
    starved = make_fault("memory", "memory", "n4", order=FIVE)
    daemons.inject(starved)
    assert daemons.await_phase(starved, "bitten").evidence["exit_status"] == {"n4": None}
    daemons.heal(starved)
    daemons.await_phase(starved, "heal-shown")
    eventually(lambda: all(stores(daemons).values()), "all stores again")
    assert daemons.cluster.nodes["n4"].pid == first


def test_a_store_that_ends_in_order_and_leaves_a_helper_behind_has_ended(cache: Path, tmp_path: Path) -> None:
    alone = ClusterObserver(open_cluster_in(tmp_path, load_test_adapter("LeavesLogger"), ("n1",)))
    try:
        alone.cluster.enable_automatic_restarts()
        eventually(lambda: bool(stores(alone)["n1"]), "the store")
        (store,) = map(int, list_children(str(alone.cluster.nodes["n1"].pid)))
        os.kill(store, signal.SIGTERM)
        assert alone.await_event("process-exited").fields["code"] == 0
        assert alone.await_event(SERVES_AGAIN)
    finally:
        alone.cluster.close()
    assert find_processes_using(tmp_path) == []
