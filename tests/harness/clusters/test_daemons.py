"""Stores that leave the process which started them belong to their node all the same: kills and pauses reach them, and the end of a run."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from local_runs import Watched, adapter_of, eventually, fault, open_in, processes_of, statuses
from test_docker import contained
from told_node import WAYS

from splitbrain.harness.cluster import SERVES_AGAIN
from splitbrain.harness.clusters.docker import open_docker
from splitbrain.harness.clusters.local import LocalBackend, RedirectedNetwork
from splitbrain.harness.clusters.real import LiveCluster
from splitbrain.harness.process.init import children

FIVE = tuple(WAYS)


def daemonised_in(folder: Path, cluster: str) -> LiveCluster:
    if cluster == "docker":
        return open_docker(node_ids=FIVE, adapter=contained("Daemonised"), folder=folder, workers=5, say=print)
    return open_in(folder, adapter_of("Daemonised"), FIVE)


@pytest.fixture(
    scope="module",
    params=["namespaces", "relays", pytest.param("docker", marks=[pytest.mark.docker, pytest.mark.slow])],
)
def daemons(request: Any, cache: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Watched]:
    """Five nodes, whose stores have left the process that started them."""
    if request.param == "docker":
        request.getfixturevalue("engine")
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "relays":
            patch.setattr(LocalBackend, "_open_network", lambda its, errors: RedirectedNetwork(errors, its._broken))
        folder = tmp_path_factory.mktemp("run")
        cluster = daemonised_in(folder, request.param)
    watched = Watched(cluster)
    try:
        yield watched
    finally:
        cluster.close()
    assert processes_of(folder) == []
    assert "process-exited" not in {getattr(report, "kind", "") for report in (*watched.seen, *cluster.poll(0))}


def stores(watched: Watched) -> dict[str, Any]:
    """The process of each store, by its own word."""
    return {node: status and status["pid"] for node, status in statuses(watched.cluster).items()}


def test_a_kill_reaches_a_store_however_it_was_started(daemons: Watched) -> None:
    eventually(lambda: all(stores(daemons).values()), "all stores")
    killed = fault("kill", "kill", "all", order=FIVE)
    daemons.inject(killed)
    daemons.phase(killed, "bitten")
    assert stores(daemons) == dict.fromkeys(FIVE)
    daemons.heal(killed)
    daemons.phase(killed, "heal-shown")
    eventually(lambda: all(stores(daemons).values()), "all stores again")


def test_a_pause_stops_all_processes_of_a_node(daemons: Watched) -> None:
    eventually(lambda: all(stores(daemons).values()), "all stores")
    paused = fault("pause", "pause", "all", order=FIVE)
    daemons.inject(paused)
    daemons.phase(paused, "bitten")
    assert stores(daemons) == dict.fromkeys(FIVE)
    daemons.heal(paused)
    daemons.phase(paused, "heal-shown")
    eventually(lambda: all(stores(daemons).values()), "all stores again")
    assert all(node.machine.ended() is None for node in daemons.cluster.nodes.values())


def test_a_store_that_is_started_again_by_its_supervisor_outlives_a_lack_of_memory(daemons: Watched) -> None:
    eventually(lambda: all(stores(daemons).values()), "all stores")
    first = daemons.cluster.nodes["n4"].pid
    starved = fault("memory", "memory", "n4", order=FIVE)
    daemons.inject(starved)
    assert daemons.phase(starved, "bitten").evidence["exit_status"] == {"n4": None}
    daemons.heal(starved)
    daemons.phase(starved, "heal-shown")
    eventually(lambda: all(stores(daemons).values()), "all stores again")
    assert daemons.cluster.nodes["n4"].pid == first


def test_a_store_that_ends_in_order_and_leaves_a_helper_behind_has_ended(cache: Path, tmp_path: Path) -> None:
    alone = Watched(open_in(tmp_path, adapter_of("LeavesLogger"), ("n1",)))
    try:
        alone.cluster.supervise()
        eventually(lambda: bool(stores(alone)["n1"]), "the store")
        (store,) = map(int, children(str(alone.cluster.nodes["n1"].pid)))
        os.kill(store, signal.SIGTERM)
        assert alone.event("process-exited").fields["code"] == 0
        assert alone.event(SERVES_AGAIN)
    finally:
        alone.cluster.close()
    assert processes_of(tmp_path) == []
