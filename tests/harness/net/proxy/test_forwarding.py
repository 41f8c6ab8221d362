"""Tests how the proxy forwards a connection's data during partitions and delays, and when a socket is full or reset."""

from __future__ import annotations

import contextlib
import socket
import struct
import time
from collections.abc import Iterator

import pytest

from splitbrain.harness.net.proxy.forwarding import MAX_QUEUED_BYTES
from tests.support.harness.relayed_connection import RelayedConnection, has_received_anything


@pytest.fixture
def relay() -> Iterator[RelayedConnection]:
    with contextlib.ExitStack() as stack:
        yield RelayedConnection(stack)


def close_with_reset(connection: socket.socket) -> None:
    """Closes a connection as the kernel does for a killed process that has unread data."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("=ii", 1, 0))
    connection.close()


def send_as_much_as_possible(relay: RelayedConnection) -> int:
    """Lets the relay forward data, and returns how many more bytes the client can then send without blocking."""
    relay.run_loop_briefly()
    try:
        return relay.client.send(b"x" * MAX_QUEUED_BYTES)
    except BlockingIOError:
        return 0


def test_data_passes_in_both_directions(relay: RelayedConnection) -> None:
    relay.client.send(b"there")
    assert relay.receive_exactly(relay.server, 5) == b"there"
    relay.server.send(b"back")
    assert relay.receive_exactly(relay.client, 4) == b"back"


def test_one_way_partition_counts_chunks_and_delivers_them_in_order_after_the_heal(relay: RelayedConnection) -> None:
    relay.forward_link.set_partitioned(is_partitioned=True)
    for chunk in (b"one ", b"two ", b"three"):
        relay.client.send(chunk)
        relay.run_loop_briefly()
    relay.server.send(b"back")
    assert relay.receive_exactly(relay.client, 4) == b"back"
    assert not has_received_anything(relay.server)
    assert (relay.forward_link.blocked_count, relay.return_link.blocked_count) == (3, 0)
    relay.forward_link.set_partitioned(is_partitioned=False)
    relay.client.send(b" four")
    assert relay.receive_exactly(relay.server, 18) == b"one two three four"
    relay.forward_link.set_partitioned(is_partitioned=True)
    assert relay.forward_link.blocked_count == 0


def test_full_queue_blocks_the_sender_and_loses_no_data(relay: RelayedConnection) -> None:
    relay.forward_link.set_partitioned(is_partitioned=True)
    total_bytes = 0
    while (sent_bytes := send_as_much_as_possible(relay)) and total_bytes < 100 * MAX_QUEUED_BYTES:
        total_bytes += sent_bytes
    assert MAX_QUEUED_BYTES < total_bytes < 100 * MAX_QUEUED_BYTES
    relay.forward_link.set_partitioned(is_partitioned=False)
    assert relay.receive_exactly(relay.server, total_bytes) == b"x" * total_bytes


def test_half_close_arrives_after_queued_data_and_leaves_the_other_direction_open(relay: RelayedConnection) -> None:
    relay.forward_link.set_partitioned(is_partitioned=True)
    relay.client.send(b"last")
    relay.client.shutdown(socket.SHUT_WR)
    relay.run_loop_briefly()
    assert not has_received_anything(relay.server)
    relay.forward_link.set_partitioned(is_partitioned=False)
    assert relay.receive_exactly(relay.server, 4) == b"last"
    relay.run_loop_until(lambda: has_received_anything(relay.server))
    assert relay.server.recv(1) == b""
    relay.server.send(b"answer")
    assert relay.receive_exactly(relay.client, 6) == b"answer"
    relay.server.close()
    relay.run_loop_until(lambda: has_received_anything(relay.client))
    assert relay.client.recv(1) == b""


def test_reset_arrives_after_the_data_that_was_sent_before_it(relay: RelayedConnection) -> None:
    """With uvloop as the event loop, the data that precedes a reset would be lost."""
    relay.forward_link.set_partitioned(is_partitioned=True)
    relay.client.send(b"x" * 100_000)
    close_with_reset(relay.client)
    relay.run_loop_briefly()
    assert not has_received_anything(relay.server)
    relay.forward_link.set_partitioned(is_partitioned=False)
    assert relay.receive_exactly(relay.server, 100_000)
    with pytest.raises(ConnectionResetError):
        relay.run_loop_until(lambda: has_received_anything(relay.server))


def test_client_sees_the_reset_of_the_server_only_after_the_return_link_heals(relay: RelayedConnection) -> None:
    relay.return_link.set_partitioned(is_partitioned=True)
    close_with_reset(relay.server)
    for _ in range(3):
        relay.client.send(b"anybody there?")
        relay.run_loop_briefly()
    assert not has_received_anything(relay.client)
    relay.return_link.set_partitioned(is_partitioned=False)
    with pytest.raises(ConnectionResetError):
        relay.run_loop_until(lambda: has_received_anything(relay.client))


def test_sending_to_a_server_that_has_closed_its_socket_causes_a_reset(relay: RelayedConnection) -> None:
    relay.server.close()
    relay.run_loop_until(lambda: has_received_anything(relay.client))
    relay.client.send(b"anybody there?")
    relay.run_loop_briefly()
    with pytest.raises((ConnectionResetError, BrokenPipeError)):
        relay.run_loop_until(lambda: not relay.client.send(b"hello?"))


def test_overlapping_delays_add_up_preserve_the_order_and_can_be_removed(relay: RelayedConnection) -> None:
    relay.forward_link.add_delay(0.02, 0.01)
    relay.forward_link.add_delay(0.03, 0.0)
    start_time = time.monotonic()
    for number in range(50):
        relay.client.send(b"%02d" % number)
        relay.run_loop_briefly(1)
    assert relay.receive_exactly(relay.server, 2) == b"00"
    assert time.monotonic() - start_time >= 0.05
    assert relay.receive_exactly(relay.server, 98) == b"".join(b"%02d" % number for number in range(1, 50))
    relay.forward_link.remove_delay(0.02, 0.01)
    relay.forward_link.remove_delay(0.03, 0.0)
    assert relay.forward_link.is_fault_free


def test_partition_blocks_delayed_data_that_is_already_in_flight(relay: RelayedConnection) -> None:
    relay.forward_link.add_delay(0.2, 0.0)
    relay.client.send(b"late")
    relay.run_loop_briefly(1)
    relay.forward_link.set_partitioned(is_partitioned=True)
    time.sleep(0.25)
    relay.run_loop_briefly()
    assert not has_received_anything(relay.server)
    relay.forward_link.set_partitioned(is_partitioned=False)
    assert relay.receive_exactly(relay.server, 4) == b"late"
