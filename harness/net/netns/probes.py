"""Probes the links between addresses with UDP datagrams and TCP connections.

This process sends and receives all probes itself, through sockets in the network namespaces of the addresses. A probe
therefore needs no help from the nodes, distinguishes the two directions of a link, and takes only milliseconds. Faults
use probes to prove that a partition took effect and was healed.
"""

from __future__ import annotations

import errno
import os
import selectors
import socket
import threading
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress

from splitbrain.harness.net.network_fault_interface import PROBE_BURST_INTERVAL_SECONDS, AddressPair, ProbeArrival
from splitbrain.harness.process.setns import create_socket_in_netns
from splitbrain.harness.util.errors import HostError

# How long to wait for a test packet. It normally takes well under a millisecond, but a busy machine needs a margin.
REACHABILITY_TIMEOUT_SECONDS = 0.06
REACHABILITY_ATTEMPTS = 3
CONNECT_TIMEOUT_SECONDS = 0.2

# The sizes of a test packet and its parts. Each packet starts with a random token that identifies the link being
# tested. Packets that are sent in a burst also have a sequence number and padding.
TOKEN_BYTES = 8
SEQUENCE_NUMBER_BYTES = 4
BURST_PROBE_BYTES = 200
MAX_PROBE_BYTES = 256
# This unusual time to live tells probes from the store's packets. A bridge does not change it, and unlike a socket's
# mark, it survives the way into another network namespace.
PROBE_TTL = 213

# These errors from sendto() just mean that the probe was lost. EPERM occurs if a local nftables rule drops the
# datagram. The remaining errors occur while a network namespace is being removed.
UNDELIVERABLE_ERRORS = {errno.EPERM, errno.ENETUNREACH, errno.EHOSTUNREACH, errno.ENETDOWN, errno.ECONNREFUSED}


class NetworkProber:
    """Tests links by sending UDP packets, using one socket in the network namespace of each IP address.

    Methods may be called from any thread.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._netns_paths: dict[str, str] = {}
        self._sockets: dict[str, socket.socket] = {}

    def register_address(self, address: str, netns_path: str) -> None:
        """Records the current network namespace of an address. Raises `HostError` if no socket can be bound there."""
        probe_socket = _bind_probe_socket(address, netns_path)
        with self._lock:
            self._discard_address(address)
            self._sockets[address] = probe_socket
            self._netns_paths[address] = netns_path

    def netns_of_address(self, address: str) -> str | None:
        """Returns the path of the network namespace that has this IP address, or None if the address is unknown."""
        with self._lock:
            return self._netns_paths.get(address)

    def list_namespaces(self) -> list[str]:
        with self._lock:
            return list(self._netns_paths.values())

    def unregister_address(self, address: str) -> None:
        """Forgets an IP address that no longer exists. Later probes skip all links to and from that address."""
        with self._lock:
            self._discard_address(address)

    def _discard_address(self, address: str) -> None:
        self._netns_paths.pop(address, None)
        if probe_socket := self._sockets.pop(address, None):
            probe_socket.close()

    def probe_reachability(
        self, pairs: Collection[AddressPair], link_delay_seconds: float = 0.0
    ) -> dict[AddressPair, bool]:
        """Sends UDP test packets over each link, and returns for each link whether any packet arrived.

        Lost packets are sent again a few times. The final wait is extended by `link_delay_seconds`, in case a fault
        delays the link. See also `Network.probe_reachability`.
        """
        with self._lock, selectors.DefaultSelector() as selector:
            pairs_by_token = _assign_probe_tokens(pairs, self._sockets)
            missing_probes = dict(pairs_by_token)
            for target in {target for _, target in pairs_by_token.values()}:
                selector.register(self._sockets[target], selectors.EVENT_READ)
            for attempt in range(1, REACHABILITY_ATTEMPTS + 1):
                for token, (source, target) in missing_probes.items():
                    _send_probe(token, self._sockets[source], self._sockets[target])
                deadline = time.monotonic() + REACHABILITY_TIMEOUT_SECONDS / REACHABILITY_ATTEMPTS
                if attempt == REACHABILITY_ATTEMPTS:
                    deadline += link_delay_seconds
                while missing_probes and (remaining_seconds := deadline - time.monotonic()) > 0:
                    for token in _receive_probes(selector, remaining_seconds):
                        # A late probe from an earlier attempt has an unknown token, and is ignored.
                        missing_probes.pop(token, None)
        return {pair: token not in missing_probes for token, pair in pairs_by_token.items()}

    def probe_latencies_ms(self, pairs: Collection[AddressPair], timeout_seconds: float) -> dict[AddressPair, float]:
        with self._open_temporary_sockets(pairs) as sockets:
            arrivals_by_pair = _exchange_probes(pairs, sockets, 1, timeout_seconds, stop_when_all_arrived=True)
        return {pair: arrivals[0][1] for pair, arrivals in arrivals_by_pair.items() if arrivals}

    def send_probe_burst(
        self, pairs: Collection[AddressPair], count: int, timeout_seconds: float
    ) -> dict[AddressPair, list[ProbeArrival]]:
        """Sends `count` test packets over each link, and returns those that arrived.

        A packet that the network has duplicated appears twice. See also `LossyNetwork.send_probe_burst`.
        """
        with self._open_temporary_sockets(pairs) as sockets:
            return _exchange_probes(pairs, sockets, count, timeout_seconds)

    @contextmanager
    def _open_temporary_sockets(self, pairs: Collection[AddressPair]) -> Iterator[dict[str, socket.socket]]:
        """Opens a new socket at each IP address in `pairs`, for the duration of a `with` block.

        Addresses whose node is gone are skipped. A slow measurement needs its own sockets. If it used the shared ones,
        all other connectivity checks would have to wait for it.
        """
        addresses = {address for pair in pairs for address in pair}
        with self._lock:
            netns_paths = {address: path for address, path in self._netns_paths.items() if address in addresses}
        with ExitStack() as stack:
            sockets: dict[str, socket.socket] = {}
            for address, netns_path in netns_paths.items():
                # Binding fails if the node has just exited, and its namespace is gone.
                with suppress(HostError):
                    sockets[address] = stack.enter_context(_bind_probe_socket(address, netns_path))
            yield sockets

    def can_connect(self, source: str, target: str, port: int, round_trip_delay_seconds: float = 0.0) -> bool | None:
        """Returns whether `source` can open a TCP connection to `target`, or None if either address does not exist.

        The timeout is extended by `round_trip_delay_seconds`, in case a fault delays the link.
        """
        with self._lock:
            netns_path = self._netns_paths.get(source)
            if netns_path is None or target not in self._netns_paths:
                return None
        try:
            with create_socket_in_netns(netns_path, socket.SOCK_STREAM) as connection:
                connection.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, PROBE_TTL)
                connection.bind((source, 0))
                connection.settimeout(CONNECT_TIMEOUT_SECONDS + round_trip_delay_seconds)
                connection.connect((target, port))
        except HostError:
            return None
        except OSError:
            return False
        return True

    def close(self) -> None:
        """Closes all sockets, which would otherwise keep their namespaces alive. May be called twice."""
        with self._lock:
            for address in list(self._sockets):
                self._discard_address(address)


def _bind_probe_socket(address: str, netns_path: str) -> socket.socket:
    """Returns a non-blocking UDP socket that is bound to an address. Raises `HostError` if there is no such address."""
    probe_socket = create_socket_in_netns(netns_path, socket.SOCK_DGRAM)
    try:
        probe_socket.bind((address, 0))
    except OSError as error:
        probe_socket.close()
        raise HostError(f"{address} is not an address of {netns_path or 'this machine'}: {error.strerror}") from error
    probe_socket.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, PROBE_TTL)
    probe_socket.setblocking(False)
    return probe_socket


def _assign_probe_tokens(
    pairs: Collection[AddressPair], sockets: Mapping[str, socket.socket]
) -> dict[bytes, AddressPair]:
    """Assigns a random token to each link that can be probed, and returns a dict from token to link.

    Test packets carry the token, so that the receiver can tell which link they belong to.
    """
    return {os.urandom(TOKEN_BYTES): pair for pair in pairs if pair[0] in sockets and pair[1] in sockets}


def _send_probe(payload: bytes, source: socket.socket, target: socket.socket) -> None:
    try:
        source.sendto(payload, target.getsockname())
    except OSError as error:
        if error.errno not in UNDELIVERABLE_ERRORS:
            raise


def _receive_probes(selector: selectors.BaseSelector, timeout_seconds: float) -> Iterator[bytes]:
    """Waits until some socket of the selector is readable, and yields one datagram from each readable socket."""
    for key, _ in selector.select(timeout_seconds):
        assert isinstance(key.fileobj, socket.socket)
        try:
            yield key.fileobj.recv(MAX_PROBE_BYTES)
        except BlockingIOError:
            continue  # The kernel has discarded the datagram, because its checksum was wrong.
        except OSError:
            selector.unregister(key.fileobj)  # The socket's network namespace has been removed.


def _exchange_probes(
    pairs: Collection[AddressPair],
    sockets: Mapping[str, socket.socket],
    count: int,
    timeout_seconds: float,
    *,
    stop_when_all_arrived: bool = False,
) -> dict[AddressPair, list[ProbeArrival]]:
    """Sends `count` rounds of probes over all pairs at a fixed interval, and returns the probes that arrived."""
    pairs_by_token = _assign_probe_tokens(pairs, sockets)
    send_times: dict[tuple[bytes, int], float] = {}
    arrivals: dict[AddressPair, list[ProbeArrival]] = {pair: [] for pair in pairs_by_token.values()}

    def record_arrivals(wait_seconds: float) -> None:
        for payload in _receive_probes(selector, wait_seconds):
            token = payload[:TOKEN_BYTES]
            sequence_number = int.from_bytes(payload[TOKEN_BYTES : TOKEN_BYTES + SEQUENCE_NUMBER_BYTES])
            if send_time := send_times.get((token, sequence_number)):
                latency_ms = round((time.monotonic() - send_time) * 1000, 3)
                arrivals[pairs_by_token[token]].append((sequence_number, latency_ms))

    def record_arrivals_until(deadline: float) -> None:
        while (remaining_seconds := deadline - time.monotonic()) > 0:
            if stop_when_all_arrived and all(arrivals.values()):
                return
            record_arrivals(remaining_seconds)

    with selectors.DefaultSelector() as selector:
        for target in {target for _, target in pairs_by_token.values()}:
            selector.register(sockets[target], selectors.EVENT_READ)
        for sequence_number in range(count):
            for token, (source, target) in pairs_by_token.items():
                payload = (token + sequence_number.to_bytes(SEQUENCE_NUMBER_BYTES)).ljust(BURST_PROBE_BYTES, b"\0")
                send_times[token, sequence_number] = time.monotonic()
                _send_probe(payload, sockets[source], sockets[target])
                # Check for arrivals after every send. Otherwise the time spent on later sends would be counted in a
                # probe's latency.
                record_arrivals(0)
            record_arrivals_until(time.monotonic() + PROBE_BURST_INTERVAL_SECONDS)
        record_arrivals_until(time.monotonic() + timeout_seconds)
    return arrivals
