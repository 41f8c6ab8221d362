"""A cluster that still has nodes of release 0.1.0 keeps working during an upgrade, whichever node is the leader."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.raftnode.configuration import ORIGIN, SESSIONS
from splitbrain.raftnode.messages import Answer, Change, Identity, Limits, Member, Put, Read, Register, Transfer
from splitbrain.raftnode.storage import Recovered
from tests.support.raftnode.earlier_release import MixedReleases
from tests.support.raftnode.memory_cluster import MemoryCluster

IDS = ("n1", "n2", "n3")


class ClusterWithIncarnations(MemoryCluster):
    """Gives each node's data directory an incarnation, as real directories have."""

    def _read_disk(self, node: Any) -> Recovered:
        return msgspec.structs.replace(super()._read_disk(node), incarnation=int(node.id[1:]))


def send_heartbeats(cluster: MemoryCluster, leader: str) -> None:
    for _ in range(3):
        cluster.tick(leader)
        cluster.deliver_all()


def exercise_leader(cluster: MemoryCluster, leader: str) -> None:
    """Elects `leader`, opens a session, writes in that session, and reads the value from every node."""
    cluster.elect(leader)
    send_heartbeats(cluster, leader)
    register_token = cluster.submit(leader, Register())
    cluster.deliver_all()
    session = cluster.replies[register_token]
    assert session.code == "ok"
    put_token = cluster.submit(leader, Put(leader, "was here"), Identity(session.value, 1))
    cluster.deliver_all()
    assert cluster.replies[put_token].code == "ok"
    send_heartbeats(cluster, leader)
    read_tokens = [cluster.submit(node, Read(leader)) for node in cluster.ids]
    cluster.deliver_all()
    assert [cluster.replies[token].value for token in read_tokens] == ["was here"] * len(cluster.ids)


def assert_nodes_agree(cluster: MemoryCluster) -> None:
    """Compares the nodes' logs by digest, and the parts of their state that both releases have."""
    cores = [node.core for node in cluster.nodes.values()]
    assert len({(core.log.last_index, core.log.digest_at(core.log.last_index)) for core in cores}) == 1
    assert len({(core.commit, core.applied) for core in cores}) == 1
    assert all(dict(core.state.data) == dict(cores[0].state.data) for core in cores)
    assert all(list(core.state.sessions) == list(cores[0].state.sessions) for core in cores)


@pytest.mark.thorough
@pytest.mark.parametrize("lease_drift", [0, 100_000])
def test_cluster_keeps_working_during_a_rolling_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lease_drift: int
) -> None:
    """Snapshots are frequent, so each release receives the other's, and new nodes start on data from old ones."""
    mixed = MixedReleases(monkeypatch, tmp_path, set(IDS))
    limits = Limits(sessions=2, snapshot_entries=5, kept_entries=1, lease_drift=lease_drift)
    cluster = ClusterWithIncarnations(IDS, limits)
    for node in IDS:
        cluster.restart(node)
    for upgraded in ("", *IDS):
        if upgraded:
            mixed.old_nodes.discard(upgraded)
            cluster.restart(upgraded)
            cluster.deliver_all()
        for leader in IDS:
            lagging_node = next(node for node in IDS if node != leader)
            exercise_leader(cluster, leader)
            cluster.isolate(lagging_node)
            for number in range(10):
                cluster.submit(leader, Put("x", number))
                cluster.deliver_all()
            cluster.heal()
            for _ in range(12):
                send_heartbeats(cluster, leader)
            assert_nodes_agree(cluster)
    cluster_settings = cluster.nodes["n1"].core.known
    assert cluster_settings[SESSIONS] == 2
    assert cluster_settings[ORIGIN] > 0


def test_leader_of_either_release_changes_members_and_transfers_leadership(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    MixedReleases(monkeypatch, tmp_path, {"n1"})
    cluster = ClusterWithIncarnations(IDS, Limits())
    for node in IDS:
        cluster.restart(node)
    for leader, transferee in (("n2", "n1"), ("n1", "n2")):
        cluster.elect(leader)
        send_heartbeats(cluster, leader)
        for change in (Change(remove=("n3",)), Change(voters=(Member("n3"),))):
            change_token = cluster.submit(leader, change)
            for _ in range(5):
                send_heartbeats(cluster, leader)
            assert isinstance(cluster.replies[change_token], Answer)
        transfer_token = cluster.submit(leader, Transfer(transferee))
        cluster.deliver_all()
        assert cluster.replies[transfer_token].leader == transferee
        send_heartbeats(cluster, transferee)
        assert_nodes_agree(cluster)


def test_change_by_an_old_leader_preserves_the_cluster_identity(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An old leader omits the cluster's settings. A node that missed the change must still follow an unknown leader."""
    MixedReleases(monkeypatch, tmp_path, {"n1"})
    cluster = ClusterWithIncarnations(IDS, Limits(sessions=3))
    for node in IDS:
        cluster.restart(node)
    cluster.elect("n2")
    send_heartbeats(cluster, "n2")
    cluster_settings = {name: cluster.nodes["n3"].core.known[name] for name in (ORIGIN, SESSIONS)}
    cluster.isolate("n3")
    cluster.elect("n1")
    cluster.join("n4")
    cluster.restart("n4")
    cluster.isolate("n3")
    change_token = cluster.submit("n1", Change(voters=(Member("n4"),)))
    for _ in range(3):
        send_heartbeats(cluster, "n1")
    assert isinstance(cluster.replies[change_token], Answer)
    assert not cluster_settings.keys() & cluster.nodes["n1"].core.known.keys()
    cluster.elect("n4")
    send_heartbeats(cluster, "n4")
    cluster.heal()
    for _ in range(3):
        send_heartbeats(cluster, "n4")
    assert cluster.nodes["n1"].core.known.items() >= cluster_settings.items()
    assert_nodes_agree(cluster)
