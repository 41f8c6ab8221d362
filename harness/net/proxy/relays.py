"""Implements the proxy's TCP relays. Each relay forwards one source address's connections to one target port.

A relay must behave like the real target on a real network:

- It refuses connections whenever the target does.
- During a partition in either direction, it ignores SYN packets, so connect() hangs.
- When the partition ends, it completes those hanging calls at once (see `connect_to_waiting_client`).

Delay faults apply only to the data (`forwarding.py`), not to the TCP handshake.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice, takewhile
from pathlib import Path
from random import Random

from splitbrain.harness.net.network_fault_interface import AddressPair, Impairment
from splitbrain.harness.net.proxy.connect_intercept import IP_BIND_ADDRESS_NO_PORT
from splitbrain.harness.net.proxy.forwarding import ProxyLink, ResponseDropper, start_relaying
from splitbrain.harness.net.request_faults import RequestFault, RequestFaultSettings
from splitbrain.harness.process.event_loop import EventLoop

TCP_SYN_SENT = 2
TCP_LISTEN = 10
LISTEN_BACKLOG = 4096
UNUSED_CONNECTION_TIMEOUT_SECONDS = 1.0
CONNECT_TIMEOUT_SECONDS = 0.2

SocketAddress = tuple[str, int]
"""An IP address and a port."""


def list_syn_sent_sockets() -> dict[SocketAddress, list[SocketAddress]]:
    """Returns the local addresses of all TCP sockets in the state SYN_SENT, grouped by the address they connect to."""
    clients_by_server: defaultdict[SocketAddress, list[SocketAddress]] = defaultdict(list)
    # The table tcp6 is needed because some programs, such as the JVM, use IPv6 sockets for IPv4 connections.
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(FileNotFoundError), Path("/proc/net", table).open(encoding="ascii") as lines:
            for line in lines:
                _, local_address, remote_address, state, *_ = line.split()
                if state == f"{TCP_SYN_SENT:02X}":
                    server = _parse_proc_net_address(remote_address)
                    clients_by_server[server].append(_parse_proc_net_address(local_address))
    return clients_by_server


def list_listening_addresses() -> set[SocketAddress]:
    """The kernel lists them first, so this reads little of a table that may be long."""
    addresses: set[SocketAddress] = set()
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(FileNotFoundError), Path("/proc/net", table).open(encoding="ascii") as lines:
            rows = takewhile(lambda row: int(row[3], 16) == TCP_LISTEN, map(str.split, islice(lines, 1, None)))
            addresses.update(_parse_proc_net_address(row[1]) for row in rows)
    return addresses


def _parse_proc_net_address(text: str) -> SocketAddress:
    """Parses a hexadecimal ADDRESS:PORT from /proc/net/tcp.

    An IPv6 address is taken to be IPv4-mapped, so only its last four bytes are used.
    """
    address, port = text.split(":")
    return socket.inet_ntoa(struct.pack("=I", int(address[-8:], 16))), int(port, 16)


class TcpRelay:
    """Forwards TCP connections from one source IP address to one target port.

    The relay listens on a free port at the target's IP address.
    """

    def __init__(
        self, loop: EventLoop, source: str, target: SocketAddress, forward_link: ProxyLink, return_link: ProxyLink
    ) -> None:
        self._loop = loop
        self._source = source
        self._target = target
        self._forward_link = forward_link
        self._return_link = return_link
        # A client's connect() must fail if the real target refuses connections. So the relay first connects to the
        # target, and only then lets the client connect. This queue holds the connections to the target that are still
        # waiting for their client, as (time opened, socket).
        self._prepared_connections: deque[tuple[float, socket.socket]] = deque()
        self._is_partitioned = False
        self._has_waiting_clients = False
        # During a partition, connect() to this relay must hang. The kernel ignores SYNs while a listener's accept queue
        # is full, so the relay fills that queue with dummy connections. They are kept here, by their local address.
        self._queue_fillers: dict[SocketAddress, socket.socket] = {}
        self._listener = socket.create_server((target[0], 0), backlog=LISTEN_BACKLOG, reuse_port=True)
        self._listener.setblocking(False)
        self._loop.set_reader(self._listener.fileno(), self._accept_connection)
        self.listen_address: SocketAddress = self._listener.getsockname()
        self.update_partition_state()

    def update_partition_state(self) -> bool:
        """Stops accepting connections while the link is partitioned, and resumes after the heal.

        Returns True if the partition has just healed and clients tried to connect during it. Those clients may still be
        blocked in connect().
        """
        is_partitioned = self._forward_link.is_partitioned or self._return_link.is_partitioned
        if is_partitioned == self._is_partitioned:
            return False
        self._is_partitioned = is_partitioned
        while self._accept_connection():
            pass
        if is_partitioned:
            self._fill_accept_queue()
        else:
            self._listener.listen(LISTEN_BACKLOG)
            self._loop.set_reader(self._listener.fileno(), self._accept_connection)
        had_waiting_clients, self._has_waiting_clients = self._has_waiting_clients, False
        return had_waiting_clients

    def _fill_accept_queue(self) -> None:
        """Makes new connections to this relay hang, as in a partition.

        It fills the listener's accept queue. While that is full, the kernel ignores SYN packets.
        """
        self._loop.set_reader(self._listener.fileno(), None)
        # Fill the accept queue, so that the kernel ignores further SYNs. After `listen(0)`, one dummy connection is
        # enough for that.
        self._listener.listen(0)
        filler = _configure_relay_socket(socket.socket())
        filler.connect_ex(self.listen_address)
        self._queue_fillers[filler.getsockname()] = filler

    def prepare_for_client(self) -> None:
        """Opens the relay's connection to the target, just before a client's connect() to the relay proceeds.

        Raises `OSError` if the target refuses, so that the client's connect() can fail in the same way.
        """
        if self._is_partitioned:
            self._has_waiting_clients = True
            self._forward_link.count_if_partitioned()
            self._return_link.count_if_partitioned()
            return
        connection, error_number = self._connect_to_target()
        if error_number:
            connection.close()
            raise OSError(error_number, os.strerror(error_number))
        self._prepared_connections.append((time.monotonic(), connection))
        self._loop.call_later(UNUSED_CONNECTION_TIMEOUT_SECONDS, self._close_unused_connections)

    def _connect_to_target(self) -> tuple[socket.socket, int]:
        """Starts to connect from the source's address. Returns the socket and an errno(3) value, or 0 for no error."""
        connection = _configure_relay_socket(socket.socket())
        connection.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        connection.bind((self._source, 0))
        return connection, _start_connecting(connection, self._target)

    def _close_unused_connections(self) -> None:
        """Closes connections to the target that were opened in advance for a client that never arrived.

        A client's connect() can fail to reach the relay if a signal interrupts it, or if a partition starts just then.
        """
        cutoff_time = time.monotonic() - UNUSED_CONNECTION_TIMEOUT_SECONDS
        while self._prepared_connections and self._prepared_connections[0][0] <= cutoff_time:
            _, connection = self._prepared_connections.popleft()
            connection.close()

    def _accept_connection(self) -> bool:
        """Accepts one pending connection. Returns False if there is none."""
        try:
            client_socket, client_address = self._listener.accept()
        except (BlockingIOError, ConnectionAbortedError):
            return False
        if filler := self._queue_fillers.pop(client_address, None):
            filler.close()
            client_socket.close()
        else:
            self._relay_to_target(_configure_relay_socket(client_socket))
        return True

    def connect_to_waiting_client(self, client_address: SocketAddress) -> None:
        """Completes a client's connect() that was left hanging by a partition, now that the partition has healed.

        The client would otherwise wait for its next SYN retransmission, which can take long. So the proxy calls
        connect() too, from the relay's port to the client's port. TCP merges the two attempts into one connection
        ("simultaneous open", RFC 9293).
        """
        client_socket = _configure_relay_socket(socket.socket())
        client_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        client_socket.bind(self.listen_address)
        if _start_connecting(client_socket, client_address):
            # The client's connect() is no longer pending. Either the client gave up, or a retransmitted SYN has already
            # reached the relay.
            client_socket.close()
        else:
            self._relay_to_target(client_socket)

    def _relay_to_target(self, client_socket: socket.socket) -> None:
        if self._prepared_connections:
            _, target_socket = self._prepared_connections.popleft()
        else:
            target_socket, _ = self._connect_to_target()
        start_relaying(self._loop, client_socket, target_socket, self._forward_link, self._return_link)


def _configure_relay_socket(connection: socket.socket) -> socket.socket:
    """Makes a socket non-blocking, turns off Nagle's algorithm, and returns the socket."""
    connection.setblocking(False)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _start_connecting(connection: socket.socket, address: SocketAddress) -> int:
    """Starts to connect a non-blocking socket. Returns 0, or an errno(3) value if the connection failed at once.

    0 can also mean that the handshake is still in progress. On the loopback interface that is rare, so a refused
    connection is nearly always reported here.
    """
    error_number = connection.connect_ex(address)
    if error_number == errno.EINPROGRESS:
        return connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    return error_number


class RelayNetwork:
    """Manages the proxy's forwarding of TCP connections between nodes, and applies network faults to them.

    The methods that the harness calls follow the interfaces `LossyNetwork` and `MeteredNetwork`.
    """

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        self._links: dict[AddressPair, ProxyLink] = {}
        self._relays: dict[tuple[str, str, int], TcpRelay] = {}
        self._target_ports_by_relay_address: dict[SocketAddress, int] = {}
        self._pairs_dropping_responses: list[AddressPair] = []
        self._counted_pairs: list[AddressPair] = []
        self._request_faults: dict[str, RequestFault] = {}

    def link_for_pair(self, pair: AddressPair) -> ProxyLink:
        """Returns the object that holds the faults of one (source, target) direction. Creates it on first use."""
        if pair not in self._links:
            self._links[pair] = ProxyLink(" > ".join(pair))
        return self._links[pair]

    def install_partition(self, pairs: Iterable[AddressPair]) -> None:
        self._set_partitioned(pairs, is_partitioned=True)

    def heal_partition(self, pairs: Iterable[AddressPair]) -> None:
        self._set_partitioned(pairs, is_partitioned=False)

    def _set_partitioned(self, pairs: Iterable[AddressPair], *, is_partitioned: bool) -> None:
        for pair in pairs:
            self.link_for_pair(pair).set_partitioned(is_partitioned=is_partitioned)
        relays_with_waiting_clients = [relay for relay in self._relays.values() if relay.update_partition_state()]
        if not relays_with_waiting_clients:
            return
        clients_by_server = list_syn_sent_sockets()
        for relay in relays_with_waiting_clients:
            for client_address in clients_by_server.get(relay.listen_address, ()):
                relay.connect_to_waiting_client(client_address)

    def add_impairment(self, pairs: Iterable[AddressPair], impairment: Impairment) -> None:
        """Injects a delay, or stalls one connection. Raises `OSError` for packet-level faults such as loss."""
        if impairment.keys() != {"held_connection"} and not impairment.keys() <= {"delay", "jitter"}:
            raise OSError(errno.EOPNOTSUPP, "connections go through relays here, which do not handle single packets")
        for pair in pairs:
            if "held_connection" in impairment:
                self.link_for_pair(pair).hold_largest_stream()
            else:
                self.link_for_pair(pair).add_delay(impairment.get("delay", 0.0), impairment.get("jitter", 0.0))

    def remove_impairment(self, pairs: Iterable[AddressPair], impairment: Impairment) -> None:
        for pair in pairs:
            if "held_connection" in impairment:
                self.link_for_pair(pair).release_held_stream()
            else:
                self.link_for_pair(pair).remove_delay(impairment.get("delay", 0.0), impairment.get("jitter", 0.0))

    def drop_responses(self, pairs: Iterable[AddressPair], allowed_packets: int) -> None:
        """Holds back the data on these links, so that clients get no responses; see `LossyNetwork.drop_responses`.

        The first `allowed_packets` chunks of data are still forwarded. A chunk is the result of one socket read,
        because the proxy cannot see packets.
        """
        if self._pairs_dropping_responses:
            raise OSError(errno.EBUSY, "responses are already being dropped")
        self._pairs_dropping_responses = list(pairs)
        dropper = ResponseDropper(allowed_packets)
        for pair in self._pairs_dropping_responses:
            self.link_for_pair(pair).set_response_dropper(dropper)

    def stop_dropping_responses(self) -> dict[AddressPair, int]:
        pairs, self._pairs_dropping_responses = self._pairs_dropping_responses, []
        for pair in pairs:
            self.link_for_pair(pair).set_response_dropper(None)
        return {pair: self.link_for_pair(pair).response_chunk_count for pair in pairs}

    def reset_connections(self, pairs: Iterable[AddressPair]) -> int:
        reset_count = 0
        for pair in pairs:
            # `reset_target` closes a whole connection and removes its stream from `open_streams`, so this loop ends.
            while open_streams := self.link_for_pair(pair).open_streams:
                next(iter(open_streams)).reset_target()
                reset_count += 1
        return reset_count

    def start_request_fault(self, pairs: Iterable[AddressPair], fault_id: str, settings: RequestFaultSettings) -> None:
        rng = Random()  # noqa: S311 - not used for security
        # RPC delivers the settings as a list.
        fault = RequestFault(RequestFaultSettings(*settings), rng, time.monotonic, self._loop.call_later)
        self._request_faults[fault_id] = fault
        for pair in pairs:
            self.link_for_pair(pair).request_faults.append(fault)

    def count_faulty_requests(self, fault_id: str) -> dict[str, int]:
        return self._request_faults[fault_id].read_counts()

    def stop_request_fault(self, fault_id: str) -> dict[str, int] | None:
        if not self._request_faults[fault_id].stop():
            return None
        fault = self._request_faults.pop(fault_id)
        for link in self._links.values():
            if fault in link.request_faults:
                link.request_faults.remove(fault)
        return fault.read_counts()

    def dropped_packet_counts(self) -> dict[AddressPair, int]:
        """Returns the number of blocked stream chunks and connection attempts for each partitioned pair."""
        return {pair: link.blocked_count for pair, link in self._links.items() if link.is_partitioned}

    def start_counting(self, pairs: Iterable[AddressPair]) -> None:
        self._counted_pairs = list(pairs)
        for pair in self._counted_pairs:
            self.link_for_pair(pair).store_count = 0

    def count_store_packets(self) -> dict[AddressPair, int]:
        return {pair: self.link_for_pair(pair).store_count for pair in self._counted_pairs}

    def prepare_relay_port(self, source: str, target: str, port: int, *, is_probe: bool = False) -> int:
        """Returns the port of the relay that forwards connections from `source` to `target` and `port`.

        Creates the relay if needed. Raises `OSError` if the real target refuses connections.
        """
        # A program may ask for one of the proxy's ports instead of the target's real port. If so, translate the port
        # back.
        #
        # This happens because the proxy redirects a connect() by overwriting the port in the program's memory. The
        # program may then reuse the overwritten value, or pass it on to other nodes.
        port = self._target_ports_by_relay_address.get((target, port), port)
        relay = self._relays.get((source, target, port))
        if relay is None:
            forward_link = self.link_for_pair((source, target))
            return_link = self.link_for_pair((target, source))
            relay = TcpRelay(self._loop, source, (target, port), forward_link, return_link)
            self._relays[source, target, port] = relay
            self._target_ports_by_relay_address[relay.listen_address] = port
        if not is_probe:  # A handshake needs both directions.
            self.link_for_pair((source, target)).store_count += 1
            self.link_for_pair((target, source)).store_count += 1
        relay.prepare_for_client()
        return relay.listen_address[1]

    def probe_connection(self, source: str, target: str, port: int, on_result: Callable[[bool], object]) -> None:
        """Tests whether `source` can connect to the target's port in time, and passes True or False to `on_result`."""
        try:
            relay_port = self.prepare_relay_port(source, target, port, is_probe=True)
        except OSError:
            on_result(False)
            return
        connection = _configure_relay_socket(socket.socket())
        connection.connect_ex((target, relay_port))

        def report_probe_result(*, is_connected: bool) -> None:
            timer.cancel()
            self._loop.set_writer(connection.fileno(), None)
            connection.close()
            on_result(is_connected)

        timer = self._loop.call_later(CONNECT_TIMEOUT_SECONDS, partial(report_probe_result, is_connected=False))
        self._loop.set_writer(connection.fileno(), partial(report_probe_result, is_connected=True))
