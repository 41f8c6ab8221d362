"""Tests how simulated streams and datagram links behave under partitions, clogs and connection resets."""

from __future__ import annotations

import pytest

from splitbrain.harness.cluster import Completion
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions
from splitbrain.harness.simenv.fault_injection_primitives import MAX_RECONNECT_DELAY_NS, MIN_RECONNECT_DELAY_NS
from splitbrain.harness.simenv.network import CONNECTION_TIMEOUT_NS, SimulatedLink
from splitbrain.harness.simenv.scheduler import SimulationScheduler
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.raftnode import peers
from tests.support.harness.manual_simulation import (
    advance_time,
    create_cluster,
    make_fault,
    make_request,
    run_operation,
)

NODES = ("n1", "n2", "n3")
DATAGRAMS = Conditions(network=NetworkConditions(stream=False))


def create_cluster_with_leader(
    conditions: Conditions | None = None,
) -> tuple[SimulatedCluster, str, list[SimulatedLink]]:
    """Returns a cluster, its leader, and the links from the leader to its followers."""
    cluster = create_cluster(None, conditions=conditions)
    (election,) = advance_time(cluster, 2.0)
    return cluster, election.node, list(cluster.network.peers[election.node].values())


def test_stream_buffers_messages_during_a_short_partition_and_stays_connected() -> None:
    cluster, leader, links = create_cluster_with_leader()
    cluster.inject(make_fault("f1", "partition", "isolate", (leader,)))
    advance_time(cluster, 0.1)
    assert all(link.held_messages for link in links)
    cluster.heal("f1")
    assert not any(link.held_messages or link.is_disconnected for link in links)


def test_datagrams_are_lost_during_a_partition() -> None:
    cluster, leader, links = create_cluster_with_leader(DATAGRAMS)
    lost_counts_before = [link.lost_count for link in links]
    cluster.inject(make_fault("f1", "partition", "isolate", (leader,)))
    advance_time(cluster, 0.1)
    for link, lost_count_before in zip(links, lost_counts_before, strict=True):
        assert link.lost_count > lost_count_before
        assert not link.held_messages


def test_stream_times_out_during_a_long_partition_and_reconnects_after_the_heal() -> None:
    cluster, leader, links = create_cluster_with_leader()
    cluster.inject(make_fault("f1", "partition", "isolate", (leader,)))
    advance_time(cluster, 1.2)
    assert all(link.is_disconnected and not link.held_messages for link in links)
    cluster.heal("f1")
    assert all(link.is_disconnected for link in links)
    advance_time(cluster, 0.25)
    assert not any(link.is_disconnected for link in links)


@pytest.mark.parametrize("conditions", [Conditions(), DATAGRAMS])
def test_held_messages_stay_buffered_while_another_fault_blocks_the_link(conditions: Conditions) -> None:
    cluster, leader, links = create_cluster_with_leader(conditions)
    cluster.inject(make_fault("f1", "clog", "clog", (leader,), hold=True))
    advance_time(cluster, 0.1)
    cluster.inject(make_fault("f2", "partition", "isolate", (leader,)))
    cluster.heal("f1")
    assert all(link.held_messages for link in links)
    cluster.heal("f2")
    assert not any(link.held_messages for link in links)


def test_connection_reset_discards_the_buffered_messages_of_a_stream() -> None:
    cluster, leader, links = create_cluster_with_leader()
    cluster.inject(make_fault("f1", "clog", "clog", (leader,), hold=True))
    advance_time(cluster, 0.1)
    assert all(link.held_messages for link in links)
    cluster.inject(make_fault("f2", "reset", "reset", (leader,)))
    assert not any(link.held_messages for link in links)


def test_stream_reconnects_twenty_milliseconds_after_a_reset() -> None:
    cluster, leader, links = create_cluster_with_leader()
    cluster.inject(make_fault("f1", "reset", "reset", (leader,)))
    advance_time(cluster, 0.019)
    assert all(link.is_disconnected for link in links)
    advance_time(cluster, 0.002)
    assert not any(link.is_disconnected for link in links)


@pytest.mark.parametrize(
    "fault_type, error",
    [("kill", "broken: connection lost"), ("reset", "broken: connection lost"), ("power", "timeout")],
)
def test_waiting_client_sees_a_closed_connection_except_after_a_power_cut(fault_type: str, error: str) -> None:
    cluster, leader, _ = create_cluster_with_leader()
    worker = next(index for index, node in enumerate(NODES) if node != leader)
    run_operation(cluster, make_request(worker, 1, "write", 1))  # This write teaches the client which node leads.
    cluster.inject(make_fault("slow", "stall", "stall", NODES, slow_ns=300 * MILLISECOND))
    cluster.submit(make_request(worker, 2, "write", 2))
    advance_time(cluster, 0.05)
    cluster.inject(make_fault("f1", fault_type, fault_type, (leader,)))
    end_ns = cluster.now() + 3 * SECOND
    completions: list[Completion] = []
    while cluster.now() < end_ns and not completions:
        completions = [report for report in cluster.poll(end_ns) if isinstance(report, Completion)]
    first_attempt = completions[0].attempts[0]
    assert (first_attempt.node, first_attempt.error) == (leader, error)


def test_reconnect_delays_and_connection_timeout_equal_those_of_real_nodes() -> None:
    real_delays_ns = tuple(round(seconds * SECOND) for seconds in peers.BACKOFF_SECONDS)
    assert real_delays_ns == (MIN_RECONNECT_DELAY_NS, MAX_RECONNECT_DELAY_NS)
    assert CONNECTION_TIMEOUT_NS == peers.TCP_USER_TIMEOUT_MS * MILLISECOND


def test_late_message_delays_a_stream_by_at_most_the_connection_timeout() -> None:
    """Without this cap, one message that was 20 s late cut a follower off until long after all faults had healed."""
    conditions = NetworkConditions(mean=5 * MILLISECOND, late=1.0, late_times=100_000)
    scheduler = SimulationScheduler(1)
    link = SimulatedLink(scheduler, "n1/n2", conditions)
    delivered: list[int] = []
    for number in range(3):
        link.send(lambda payload, _link: delivered.append(payload), number)
    scheduler.run_until(CONNECTION_TIMEOUT_NS + 3, [], 10)
    assert delivered == [0, 1, 2]
