"""Checks that a follower catches up from a snapshot while clients write, and that a dead follower costs nothing."""

from __future__ import annotations

from splitbrain.raftnode.messages import InstallSnapshot, Limits, Put, SnapshotWanted
from tests.support.raftnode.memory_cluster import MemoryCluster, Node

KEYS = 200
LIMITS = Limits(snapshot_part=1, snapshot_entries=100, kept_entries=10, snapshot_bytes=1 << 20)


def make_cluster_with_lagging_follower(cluster_type: type[MemoryCluster] = MemoryCluster) -> MemoryCluster:
    """Returns a cluster in which n3 is isolated, and the leader has compacted the entries that n3 lacks."""
    cluster = cluster_type(("n1", "n2", "n3"), LIMITS)
    cluster.elect("n1")
    cluster.isolate("n3")
    for number in range(KEYS):
        cluster.submit("n1", Put(f"k{number}", number))
        cluster.deliver_all()
    cluster.step("n1", SnapshotWanted())
    assert cluster.nodes["n1"].core.log.base > cluster.nodes["n3"].core.log.last_index
    return cluster


def deliver_in_flight(cluster: MemoryCluster) -> None:
    """Runs half a round trip: delivers the packets in flight, and leaves their replies in flight."""
    in_flight = cluster.network
    cluster.network = []
    for packet in in_flight:
        cluster.deliver(packet)


def test_follower_catches_up_although_writes_during_the_transfer_exceed_the_log_limit() -> None:
    """The snapshot has 200 parts and each round trip has 20 writes, so sending single parts would take 4,000 writes."""
    cluster = make_cluster_with_lagging_follower()
    cluster.heal()
    leader, follower = cluster.nodes["n1"].core, cluster.nodes["n3"].core
    round_trips = 0
    while follower.applied < leader.applied - 100:
        cluster.now += cluster.limits.heartbeat
        for number in range(20):
            cluster.submit("n1", Put("busy", number))
        cluster.tick("n1")
        deliver_in_flight(cluster)
        deliver_in_flight(cluster)
        round_trips += 1
        assert round_trips < 60, "it never catches up"
    kinds = [note.kind for node, note in cluster.notes if node == "n3"]
    assert kinds.count("snapshot-installed") == 1


def test_unreachable_follower_does_not_delay_snapshots() -> None:
    cluster = make_cluster_with_lagging_follower()
    for _ in range(cluster.limits.catch_up // cluster.limits.heartbeat + 2):
        cluster.tick("n1")
        cluster.deliver_all()
    core = cluster.nodes["n1"].core
    before = core.newest_snapshot_index
    for number in range(2 * LIMITS.snapshot_entries):
        cluster.submit("n1", Put("busy", number))
        cluster.deliver_all()
    assert core.newest_snapshot_index == before + 2 * LIMITS.snapshot_entries
    assert core.log.last_index - core.log.base <= LIMITS.snapshot_entries + LIMITS.kept_entries


def test_log_stays_bounded_if_a_transfer_never_finishes() -> None:
    """The follower acknowledges heartbeats, but all snapshot parts are lost."""

    class PartDroppingCluster(MemoryCluster):
        def _fill_snapshot_part(self, _node: Node, _message: InstallSnapshot) -> None:
            return None

    cluster = make_cluster_with_lagging_follower(PartDroppingCluster)
    cluster.heal()
    core = cluster.nodes["n1"].core
    max_log_length = 0
    for number in range(1_000):
        cluster.submit("n1", Put("busy", number))
        cluster.deliver_all()
        if number % 10 == 0:
            cluster.tick("n1")
        max_log_length = max(max_log_length, core.log.last_index - core.log.base)
    assert 4 * LIMITS.snapshot_entries < max_log_length <= 6 * LIMITS.snapshot_entries
