"""Snapshots that become durable at odd moments: the node has come further meanwhile, or is another one's leader."""

from __future__ import annotations

from meeting_watch import LazyInvariantWatch
from memory_cluster import MemoryCluster

from splitbrain.raftnode.messages import KeepSnapshot, Limits, Put, SnapshotWanted
from splitbrain.raftnode.replica import LEADER

NODES = ("n1", "n2", "n3")


def installing(limits: Limits) -> MemoryCluster:
    """n3 has all of its leader's snapshot, up to index 7, and still writes it; n2 has all entries, and knows of six as committed."""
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
    cluster.drop("n1", "n2")  # it would tell of the last commit
    cluster.step("n1", SnapshotWanted())
    cluster.lagging.add("n3")
    cluster.heal()
    cluster.cut("n1", "n2")
    while not any(isinstance(order, KeepSnapshot) for order in cluster.nodes["n3"].orders):
        cluster.tick("n1")
        cluster.deliver_all(only_to=["n1", "n3"])
        cluster.sync("n3")
    assert cluster.nodes["n1"].core.commit == 7
    assert (cluster.nodes["n2"].core.commit, cluster.nodes["n2"].core.log.last_index) == (6, 7)
    cluster.heal()
    cluster.crash("n1")
    cluster.network.clear()
    return cluster


def elect_beside(cluster: MemoryCluster, name: str) -> None:
    """Elects a node with the vote of n3, whose disk takes votes and entries, but no snapshot yet."""
    cluster.now += cluster.limits.election_max + cluster.limits.check_quorum
    while cluster.nodes[name].core.role != LEADER:
        if not cluster.network:
            cluster.tick(name)
        cluster.deliver(cluster.network.pop(0))
        cluster.sync("n3")


def test_the_log_keeps_what_is_committed_and_not_applied_yet() -> None:
    """The snapshot stands for it, but the state does not come from there: it would lack what was compacted."""
    cluster = installing(Limits(kept_entries=0, snapshot_entries=0, apply_entries=1))
    elect_beside(cluster, "n2")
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
    assert core.log.base == 7, "it goes once it is applied"


def test_a_leader_commits_what_the_snapshot_stands_for_that_it_was_sent_as_a_follower() -> None:
    """Not by counting, so it may be of an earlier term: the invariants have to know that."""
    cluster = installing(Limits(kept_entries=0, snapshot_entries=0))
    elect_beside(cluster, "n2")
    core = cluster.nodes["n3"].core
    while core.log.last_index < 7:
        cluster.deliver(cluster.network.pop(0))
        cluster.sync("n3")
    cluster.crash("n2")
    cluster.network.clear()
    cluster.restart("n1")
    elect_beside(cluster, "n3")
    assert core.commit == 6
    cluster.save("n3")
    assert core.commit == 7
    assert core.log.term_at(7) < core.term
