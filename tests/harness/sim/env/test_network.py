"""Connections between simulated places: what a stream may do, as TCP does, and what only datagrams may.

Each directed link has its own cuts and resets, and may deliver messages of long ago after a heal. Clients are on the network too.
"""

from __future__ import annotations

import pytest

from splitbrain.harness.cluster import NANOSECONDS, Completion
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.env import fault_context, network
from splitbrain.harness.sim.env.config import Conditions, NetworkConditions
from splitbrain.harness.sim.env.network import SimulatedLink
from splitbrain.harness.sim.env.scheduler import SimulationScheduler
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


def led(conditions: Conditions | None = None) -> tuple[SimulatedCluster, str, list[SimulatedLink]]:
    """A cluster, its leader, and the links from it to its followers."""
    simulated = create_cluster(None, conditions=conditions)
    (first,) = advance_time(simulated, 2.0)
    return simulated, first.node, list(simulated.network.peers[first.node].values())


def test_a_short_cut_makes_a_stream_wait_and_loses_none_of_it() -> None:
    simulated, leader, links = led()
    simulated.inject(make_fault("f1", "partition", "isolate", (leader,)))
    advance_time(simulated, 0.1)
    assert all(link.held_messages for link in links)
    simulated.heal("f1")
    assert not any(link.held_messages or link.is_disconnected for link in links)


def test_datagrams_are_lost_in_a_cut() -> None:
    simulated, leader, links = led(DATAGRAMS)
    before = [link.lost_count for link in links]
    simulated.inject(make_fault("f1", "partition", "isolate", (leader,)))
    advance_time(simulated, 0.1)
    assert all(link.lost_count > lost and not link.held_messages for link, lost in zip(links, before, strict=True))


def test_a_cut_that_outlasts_the_patience_of_a_connection_breaks_it_and_it_is_dialled_again_after_the_heal() -> None:
    simulated, leader, links = led()
    simulated.inject(make_fault("f1", "partition", "isolate", (leader,)))
    advance_time(simulated, 1.2)
    assert all(link.is_disconnected and not link.held_messages for link in links)
    simulated.heal("f1")
    assert all(link.is_disconnected for link in links)
    advance_time(simulated, 0.25)
    assert not any(link.is_disconnected for link in links)


@pytest.mark.parametrize("conditions", [Conditions(), DATAGRAMS])
def test_what_is_held_is_not_let_go_while_another_fault_cuts_the_link(conditions: Conditions) -> None:
    simulated, leader, links = led(conditions)
    simulated.inject(make_fault("f1", "clog", "clog", (leader,), hold=True))
    advance_time(simulated, 0.1)
    simulated.inject(make_fault("f2", "partition", "isolate", (leader,)))
    simulated.heal("f1")
    assert all(link.held_messages for link in links)
    simulated.heal("f2")
    assert not any(link.held_messages for link in links)


def test_what_a_stream_holds_is_gone_with_its_connection() -> None:
    simulated, leader, links = led()
    simulated.inject(make_fault("f1", "clog", "clog", (leader,), hold=True))
    advance_time(simulated, 0.1)
    assert all(link.held_messages for link in links)
    simulated.inject(make_fault("f2", "reset", "reset", (leader,)))
    assert not any(link.held_messages for link in links)


def test_after_a_reset_nothing_is_sent_until_the_peer_is_dialled_again() -> None:
    """As `raftnode/peers.py` does it: the first pause is 20 ms, and longer where nobody answers."""
    simulated, leader, links = led()
    simulated.inject(make_fault("f1", "reset", "reset", (leader,)))
    advance_time(simulated, 0.019)
    assert all(link.is_disconnected for link in links)
    advance_time(simulated, 0.002)
    assert not any(link.is_disconnected for link in links)


@pytest.mark.parametrize(
    "family, told", [("kill", "broken: connection lost"), ("reset", "broken: connection lost"), ("power", "timeout")]
)
def test_a_client_hears_of_a_connection_that_is_closed_and_not_of_a_machine_that_has_lost_its_power(
    family: str, told: str
) -> None:
    """A process that is killed leaves a kernel that closes its connections; without power nobody says anything."""
    simulated, leader, _ = led()
    follower = next(node for node in NODES if node != leader)
    worker = NODES.index(follower)
    run_operation(simulated, make_request(worker, 1, "write", 1))  # it knows who leads from now on
    simulated.inject(make_fault("slow", "stall", "stall", NODES, slow_ns=3 * NANOSECONDS // 10))
    simulated.submit(make_request(worker, 2, "write", 2))
    advance_time(simulated, 0.05)
    simulated.inject(make_fault("f1", family, family, (leader,)))
    end = simulated.now() + 3 * NANOSECONDS
    done = []
    while simulated.now() < end and not done:
        done = [report for report in simulated.poll(end) if isinstance(report, Completion)]
    first = done[0].attempts[0]
    assert (first.node, first.error) == (leader, told)


def test_the_pauses_and_the_patience_are_those_of_real_nodes() -> None:
    assert tuple(round(s * NANOSECONDS) for s in peers.BACKOFF_SECONDS) == (
        fault_context.FIRST_PAUSE,
        fault_context.LONGEST_PAUSE,
    )
    assert network.UNACKNOWLEDGED == peers.TCP_USER_TIMEOUT_MS * 1_000_000


def test_what_is_very_late_on_a_stream_holds_up_the_rest_no_longer_than_a_connection_lasts() -> None:
    """Found by chaos: one message 20 s late kept a follower from its leader until long after all faults had healed."""
    late = Conditions(network=NetworkConditions(mean=5_000_000, late=1.0, late_times=100_000))
    world = SimulationScheduler(1)
    link = SimulatedLink(world, "n1/n2", late.network)
    came: list[int] = []
    for number in range(3):
        link.send(lambda what, _: came.append(what), number)
    world.run_until(network.UNACKNOWLEDGED + 3, [], 10)
    assert came == [0, 1, 2]
