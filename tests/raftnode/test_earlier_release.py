"""A cluster that still has nodes of release 9a751d1 works while it is upgraded, whoever leads."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from earlier_release import Mixed
from memory_cluster import MemoryCluster

from splitbrain.raftnode.configuration import ORIGIN, SESSIONS
from splitbrain.raftnode.messages import Answer, Change, Identity, Limits, Member, Put, Read, Register, Transfer
from splitbrain.raftnode.storage import Recovered

IDS = ("n1", "n2", "n3")


class Directories(MemoryCluster):
    """Each node has a data directory that says which one it is, as real ones do."""

    def _read_disk(self, node: Any) -> Recovered:
        found = super()._read_disk(node)
        return Recovered(
            **{name: getattr(found, name) for name in found.__struct_fields__} | {"incarnation": int(node.id[1:])}
        )


def beat(cluster: MemoryCluster, leader: str) -> None:
    for _ in range(3):
        cluster.tick(leader)
        cluster.deliver_all()


def worked_with(cluster: MemoryCluster, leader: str) -> None:
    """Leads, opens a session, writes in it, and is read at every node."""
    cluster.elect(leader)
    beat(cluster, leader)
    opened = cluster.submit(leader, Register())
    cluster.deliver_all()
    session = cluster.replies[opened]
    assert session.code == "ok"
    written = cluster.submit(leader, Put(leader, "was here"), Identity(session.value, 1))
    cluster.deliver_all()
    assert cluster.replies[written].code == "ok"
    beat(cluster, leader)
    asked = [cluster.submit(node, Read(leader)) for node in cluster.ids]
    cluster.deliver_all()
    assert [cluster.replies[token].value for token in asked] == ["was here"] * len(cluster.ids)


def same_everywhere(cluster: MemoryCluster) -> None:
    """Logs, down to their digests, and states; of the states what both releases have."""
    cores = [node.core for node in cluster.nodes.values()]
    assert len({(core.log.last_index, core.log.digest_at(core.log.last_index)) for core in cores}) == 1
    assert len({(core.commit, core.applied) for core in cores}) == 1
    assert all(dict(core.state.data) == dict(cores[0].state.data) for core in cores)
    assert all(list(core.state.sessions) == list(cores[0].state.sessions) for core in cores)


@pytest.mark.parametrize("leases", [0, 100_000])
def test_a_cluster_is_upgraded_node_by_node_and_works_all_the_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, leases: int
) -> None:
    """Snapshots every few entries: nodes of either release get those of the other, and start on what the other has written."""
    mixed = Mixed(monkeypatch, tmp_path, set(IDS))
    limits = Limits(sessions=2, snapshot_entries=5, kept_entries=1, lease_drift=leases)
    cluster = Directories(IDS, limits)
    for node in IDS:
        cluster.restart(node)
    for upgraded in ("", *IDS):
        if upgraded:
            mixed.old.discard(upgraded)
            cluster.restart(upgraded)
            cluster.deliver_all()
        for leader in IDS:
            absent = next(node for node in IDS if node != leader)
            worked_with(cluster, leader)
            cluster.isolate(absent)
            for number in range(10):
                cluster.submit(leader, Put("x", number))
                cluster.deliver_all()
            cluster.heal()
            for _ in range(12):
                beat(cluster, leader)
            same_everywhere(cluster)
    settled = cluster.nodes["n1"].core.known
    assert settled[SESSIONS] == 2
    assert settled[ORIGIN] > 0


def test_a_leader_of_either_release_changes_the_members_and_hands_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Mixed(monkeypatch, tmp_path, {"n1"})
    cluster = Directories(IDS, Limits())
    for node in IDS:
        cluster.restart(node)
    for leader, heir in (("n2", "n1"), ("n1", "n2")):
        cluster.elect(leader)
        beat(cluster, leader)
        for change in (Change(remove=("n3",)), Change(voters=(Member("n3"),))):
            asked = cluster.submit(leader, change)
            for _ in range(5):
                beat(cluster, leader)
            assert isinstance(cluster.replies[asked], Answer)
        handed = cluster.submit(leader, Transfer(heir))
        cluster.deliver_all()
        assert cluster.replies[handed].leader == heir
        beat(cluster, heir)
        same_everywhere(cluster)


def test_a_change_by_an_earlier_leader_makes_no_other_cluster_of_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It leaves out what the cluster has settled. A node that was away meanwhile follows a leader that it has never heard of."""
    Mixed(monkeypatch, tmp_path, {"n1"})
    cluster = Directories(IDS, Limits(sessions=3))
    for node in IDS:
        cluster.restart(node)
    cluster.elect("n2")
    beat(cluster, "n2")
    settled = {name: cluster.nodes["n3"].core.known[name] for name in (ORIGIN, SESSIONS)}
    cluster.isolate("n3")
    cluster.elect("n1")
    cluster.join("n4")
    cluster.restart("n4")
    cluster.isolate("n3")
    asked = cluster.submit("n1", Change(voters=(Member("n4"),)))
    for _ in range(3):
        beat(cluster, "n1")
    assert isinstance(cluster.replies[asked], Answer)
    assert not settled.keys() & cluster.nodes["n1"].core.known.keys()
    cluster.elect("n4")
    beat(cluster, "n4")
    cluster.heal()
    for _ in range(3):
        beat(cluster, "n4")
    assert cluster.nodes["n1"].core.known.items() >= settled.items()
    same_everywhere(cluster)
