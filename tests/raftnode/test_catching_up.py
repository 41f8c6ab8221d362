"""A follower that needs a snapshot catches up while clients write, and one that is gone costs nothing."""

from __future__ import annotations

from memory_cluster import MemoryCluster, Node

from splitbrain.raftnode.messages import InstallSnapshot, Limits, Put, SnapshotWanted

KEYS = 200
LIMITS = Limits(snapshot_part=1, snapshot_entries=100, kept_entries=10, snapshot_bytes=1 << 20)


def behind_a_snapshot(kind: type[MemoryCluster] = MemoryCluster) -> MemoryCluster:
    """n3 was away while the others wrote all keys, and their logs have begun anew since."""
    cluster = kind(("n1", "n2", "n3"), LIMITS)
    cluster.elect("n1")
    cluster.isolate("n3")
    for number in range(KEYS):
        cluster.submit("n1", Put(f"k{number}", number))
        cluster.deliver_all()
    cluster.step("n1", SnapshotWanted())
    assert cluster.nodes["n1"].core.log.base > cluster.nodes["n3"].core.log.last_index
    return cluster


def pass_messages(cluster: MemoryCluster) -> None:
    """Half of a round trip: what is under way arrives, and what that leads to is under way then."""
    under_way, cluster.network = cluster.network, []
    for packet in under_way:
        cluster.deliver(packet)


def test_a_follower_catches_up_though_clients_write_more_than_a_log_keeps_while_it_gets_its_snapshot() -> None:
    """A snapshot of 200 parts, and 20 writes in each round trip: one part at a time would take 4,000 writes."""
    cluster = behind_a_snapshot()
    cluster.heal()
    leader, follower = cluster.nodes["n1"].core, cluster.nodes["n3"].core
    round_trips = 0
    while follower.applied < leader.applied - 100:
        cluster.now += cluster.limits.heartbeat
        for number in range(20):
            cluster.submit("n1", Put("busy", number))
        cluster.tick("n1")
        pass_messages(cluster)
        pass_messages(cluster)
        round_trips += 1
        assert round_trips < 60, "it never catches up"
    kinds = [note.kind for node, note in cluster.notes if node == "n3"]
    assert kinds.count("snapshot-installed") == 1


def test_a_follower_that_is_gone_does_not_make_snapshots_rarer() -> None:
    cluster = behind_a_snapshot()
    for _ in range(cluster.limits.catch_up // cluster.limits.heartbeat + 2):
        cluster.tick("n1")
        cluster.deliver_all()
    core = cluster.nodes["n1"].core
    before = core.taken
    for number in range(2 * LIMITS.snapshot_entries):
        cluster.submit("n1", Put("busy", number))
        cluster.deliver_all()
    assert core.taken == before + 2 * LIMITS.snapshot_entries
    assert core.log.last_index - core.log.base <= LIMITS.snapshot_entries + LIMITS.kept_entries


def test_the_log_is_not_kept_for_ever_for_a_follower_that_never_gets_to_the_end() -> None:
    """It answers heartbeats, but loses all parts."""

    class Lossy(MemoryCluster):
        def _filled(self, _node: Node, _message: InstallSnapshot) -> None:
            return None

    cluster = behind_a_snapshot(Lossy)
    cluster.heal()
    core = cluster.nodes["n1"].core
    longest = 0
    for number in range(1_000):
        cluster.submit("n1", Put("busy", number))
        cluster.deliver_all()
        if number % 10 == 0:
            cluster.tick("n1")
        longest = max(longest, core.log.last_index - core.log.base)
    assert 4 * LIMITS.snapshot_entries < longest <= 6 * LIMITS.snapshot_entries
