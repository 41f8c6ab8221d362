"""Tests snapshots that become durable late, when the node has already committed more or has become the leader."""

from __future__ import annotations

from splitbrain.raftnode.messages import KeepSnapshot, Limits, Put, SnapshotWanted
from splitbrain.raftnode.replica import LEADER
from tests.support.raftnode.lazy_invariant_checker import LazyInvariantWatch
from tests.support.raftnode.memory_cluster import MemoryCluster

NODES = ("n1", "n2", "n3")


def make_cluster_with_pending_install(limits: Limits) -> MemoryCluster:
    """Returns a cluster whose leader n1 has crashed after committing index 7.

    n3 has received n1's snapshot up to index 7, and is still writing it. n2 has all entries, but its commit index is 6.
    """
    cluster = MemoryCluster(NODES, limits, watcher=LazyInvariantWatch())
    cluster.elect("n1")
    cluster.isolate("n3")
    for number in range(5):
        cluster.submit("n1", Put(f"k{number}", number))
        cluster.deliver_all()
    cluster.heartbeat("n1")
    cluster.submit("n1", Put("k5", 5))
    cluster.deliver_all(only_to=["n2"])
    cluster.deliver_all(only_to=["n1"])
    cluster.drop("n1", "n2")  # This message would announce the last commit.
    cluster.step("n1", SnapshotWanted())
    cluster.lagging.add("n3")
    cluster.heal()
    cluster.cut("n1", "n2")
    while not any(isinstance(write, KeepSnapshot) for write in cluster.nodes["n3"].snapshot_writes):
        cluster.tick("n1")
        cluster.deliver_all(only_to=["n1", "n3"])
        cluster.sync("n3")
    assert cluster.nodes["n1"].core.commit == 7
    assert (cluster.nodes["n2"].core.commit, cluster.nodes["n2"].core.log.last_index) == (6, 7)
    cluster.heal()
    cluster.crash("n1")
    cluster.network.clear()
    return cluster


def elect_during_install(cluster: MemoryCluster, name: str) -> None:
    """Elects a node with the vote of n3, whose disk completes votes and entries, but not yet the snapshot."""
    cluster.now += cluster.limits.election_max + cluster.limits.check_quorum
    while cluster.nodes[name].core.role != LEADER:
        if not cluster.network:
            cluster.tick(name)
        cluster.deliver(cluster.network.pop(0))
        cluster.sync("n3")


def test_compaction_keeps_committed_entries_until_they_are_applied() -> None:
    """The snapshot includes them but is not installed, so the state would lack any entries that were compacted."""
    cluster = make_cluster_with_pending_install(Limits(kept_entries=0, snapshot_entries=0, apply_entries=1))
    elect_during_install(cluster, "n2")
    core = cluster.nodes["n3"].core
    while core.commit < 7:
        cluster.deliver(cluster.network.pop(0))
        cluster.sync("n3")
    assert core.applied < 6
    cluster.save("n3")
    assert core.log.base <= core.applied
    while core.behind:
        cluster.tick("n3")
    assert core.state.data == cluster.nodes["n2"].core.state.data == {f"k{number}": number for number in range(6)}
    assert core.log.base == 7, "the entries are compacted once they are applied"


def test_leader_commits_the_entries_of_a_snapshot_that_it_received_as_a_follower() -> None:
    """This commit does not count replicas, so its entry may be of an earlier term. The invariants must allow that."""
    cluster = make_cluster_with_pending_install(Limits(kept_entries=0, snapshot_entries=0))
    elect_during_install(cluster, "n2")
    core = cluster.nodes["n3"].core
    while core.log.last_index < 7:
        cluster.deliver(cluster.network.pop(0))
        cluster.sync("n3")
    cluster.crash("n2")
    cluster.network.clear()
    cluster.restart("n1")
    elect_during_install(cluster, "n3")
    assert core.commit == 6
    cluster.save("n3")
    assert core.commit == 7
    assert core.log.term_at(7) < core.term
