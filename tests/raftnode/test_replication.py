"""Tests how much a leader sends when its messages are reordered."""

from __future__ import annotations

from splitbrain.raftnode.messages import AppendEntries, Limits, Put
from tests.support.raftnode.memory_cluster import MemoryCluster


def test_outdated_acknowledgement_does_not_make_the_leader_send_a_window_again() -> None:
    cluster = MemoryCluster(("n1", "n2"), Limits(entries_per_message=1))
    cluster.elect("n1")
    cluster.submit("n1", Put("k", 0))
    cluster.deliver_all(only_to=["n2"])
    outdated = list(cluster.network)[-1]
    cluster.submit("n1", Put("k", 1))
    cluster.deliver_all()
    for value in range(2, 10):
        cluster.submit("n1", Put("k", value))
    overtaking = list(cluster.network)[-1]
    cluster.network.clear()
    cluster.deliver(overtaking)
    cluster.deliver_all(only_to=["n1"])  # The rejection makes n1 send one probe.

    cluster.deliver(outdated)

    assert [type(packet.message) for packet in cluster.network] == [AppendEntries]
    cluster.deliver_all()
    assert cluster.nodes["n2"].core.log.last_index == cluster.nodes["n1"].core.log.last_index
