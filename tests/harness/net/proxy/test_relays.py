"""Tests that a relay accepts, refuses and ignores connections as the target port would on a real network."""

from __future__ import annotations

import gc
import socket
import struct
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

import pytest

from splitbrain.harness.net.proxy.relays import RelayNetwork
from splitbrain.harness.process.event_loop import EventLoop
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS
from tests.support.harness.relayed_connection import run_loop_for

# A relay has no method to close its sockets, because it lives as long as the proxy daemon.
pytestmark = pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")

# The proxy daemon never claims this subnet, so these addresses cannot collide with a run.
SOURCE = "127.0.70.1"
TARGET = "127.0.70.2"
OTHER_SOURCE = "127.0.70.3"
TCPI_TOTAL_RETRANS_OFFSET = 100

Result = TypeVar("Result")


class ConnectingClient:
    """Starts a non-blocking connection from `SOURCE` to a port of `TARGET` through a relay."""

    def __init__(self, relays: RelayNetwork, port: int, family: socket.AddressFamily = socket.AF_INET) -> None:
        relay_port = relays.prepare_relay_port(SOURCE, TARGET, port)
        self.socket = socket.socket(family)
        self.socket.setblocking(False)
        host = f"::ffff:{TARGET}" if family == socket.AF_INET6 else TARGET
        self.socket.connect_ex((host, relay_port))

    def is_connected(self) -> bool:
        try:
            self.socket.getpeername()
        except OSError:
            return False
        return True

    def count_retransmissions(self) -> int:
        tcp_info = self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCPI_TOTAL_RETRANS_OFFSET + 4)
        return int(struct.unpack_from("=I", tcp_info, TCPI_TOTAL_RETRANS_OFFSET)[0])


class RelayFixture:
    """Holds a relay network, its event loop, and a server at `TARGET`."""

    def __init__(self) -> None:
        self.loop = EventLoop()
        self.relays = RelayNetwork(self.loop)
        self.server = socket.create_server((TARGET, 0))
        self.port = int(self.server.getsockname()[1])

    def await_connected(self, client: ConnectingClient) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not client.is_connected():
            assert time.monotonic() < deadline
            run_loop_for(self.loop, 0.001)

    def accept_and_receive(self) -> tuple[str, bytes]:
        """Returns the source address and the first data of the next connection to the server."""
        self.server.setblocking(False)
        connection, (source, _) = self._retry_while_blocking(self.server.accept)
        connection.setblocking(False)
        return source, self._retry_while_blocking(lambda: connection.recv(100))

    def _retry_while_blocking(self, socket_call: Callable[[], Result]) -> Result:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            try:
                return socket_call()
            except BlockingIOError:
                assert time.monotonic() < deadline
                run_loop_for(self.loop, 0.001)


@pytest.fixture
def proxy() -> Iterator[RelayFixture]:
    gc.freeze()  # The collection below then scans only the objects of this test.
    fixture = RelayFixture()
    yield fixture
    fixture.server.close()
    # The sockets of the relays must be collected now, while the warning about unclosed sockets is still ignored.
    vars(fixture).clear()
    gc.collect()


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
@pytest.mark.parametrize("blocked_pair", [(SOURCE, TARGET), (TARGET, SOURCE)])
def test_waiting_clients_connect_after_a_heal_without_retransmitting(
    proxy: RelayFixture, blocked_pair: tuple[str, str], family: socket.AddressFamily
) -> None:
    proxy.relays.install_partition([blocked_pair])
    clients = [ConnectingClient(proxy.relays, proxy.port, family) for _ in range(3)]
    # Right after a retransmission, the next one is at least a second away.
    initial_retransmissions = clients[0].count_retransmissions()
    while clients[0].count_retransmissions() == initial_retransmissions:
        run_loop_for(proxy.loop, 0.01)
    assert not any(client.is_connected() for client in clients)
    assert proxy.relays.dropped_packet_counts() == {blocked_pair: 3}
    retransmissions_before_heal = clients[0].count_retransmissions()
    heal_time = time.monotonic()
    proxy.relays.heal_partition([blocked_pair])
    for client in clients:
        proxy.await_connected(client)
    assert clients[0].count_retransmissions() == retransmissions_before_heal or time.monotonic() - heal_time > 0.9
    for client in clients:
        client.socket.send(b"hello")
    assert [proxy.accept_and_receive() for _ in clients] == [(SOURCE, b"hello")] * 3


def test_client_that_gives_up_during_a_partition_never_reaches_the_server(proxy: RelayFixture) -> None:
    proxy.relays.install_partition([(SOURCE, TARGET)])
    client = ConnectingClient(proxy.relays, proxy.port)
    run_loop_for(proxy.loop, 0.01)
    client.socket.close()
    proxy.relays.heal_partition([(SOURCE, TARGET)])
    run_loop_for(proxy.loop, 0.05)
    proxy.server.setblocking(False)
    with pytest.raises(BlockingIOError):
        proxy.server.accept()


def test_relay_refuses_connections_only_while_the_target_port_is_closed(proxy: RelayFixture) -> None:
    proxy.server.close()
    with pytest.raises(ConnectionRefusedError):
        proxy.relays.prepare_relay_port(SOURCE, TARGET, proxy.port)
    proxy.server = socket.create_server((TARGET, proxy.port))
    client = ConnectingClient(proxy.relays, proxy.port)
    client.socket.send(b"hello")
    assert proxy.accept_and_receive() == (SOURCE, b"hello")


def test_port_of_a_relay_stands_for_its_target_port_for_every_source(proxy: RelayFixture) -> None:
    """A program keeps the rewritten port in its memory, and may pass it on to other nodes."""
    relay_port = proxy.relays.prepare_relay_port(SOURCE, TARGET, proxy.port)
    assert proxy.relays.prepare_relay_port(SOURCE, TARGET, relay_port) == relay_port
    other_relay_port = proxy.relays.prepare_relay_port(OTHER_SOURCE, TARGET, relay_port)
    assert other_relay_port != relay_port
    assert proxy.relays.prepare_relay_port(OTHER_SOURCE, TARGET, proxy.port) == other_relay_port
