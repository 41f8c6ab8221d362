"""Probes between addresses: datagrams and connections from one to the other.

A probe is sent and received by this process, through sockets in the network namespaces where the addresses live. It needs
no help from the nodes, distinguishes the two directions of a link, and takes milliseconds, so it can show that a cut took
effect and was healed. Not here: what is cut (`network.py`) or slow (`impairment_daemon.py`).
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

from splitbrain.harness.net.interface import PROBE_BURST_INTERVAL_SECONDS, AddressPair, ProbeArrival
from splitbrain.harness.process.setns import socket_in
from splitbrain.harness.util.errors import HostError

PROBE_SECONDS = 0.06  # a datagram between two nodes takes well under a millisecond; a loaded machine needs the rest
PROBE_SENDS = 3
CONNECT_SECONDS = 0.2
PADDING = bytes(188)  # behind the 12 bytes of a probe


class Prober:
    """One datagram socket per address, where that address lives. Methods may be called from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._namespaces: dict[str, str] = {}
        self._sockets: dict[str, socket.socket] = {}

    def place(self, address: str, namespace: str) -> None:
        """Says in which network namespace an address lives now. Raises `HostError` if no socket can be opened there."""
        opened = _listening(address, namespace)
        with self._lock:
            self._forget(address)
            self._sockets[address] = opened
            self._namespaces[address] = namespace

    def namespace_of(self, address: str) -> str:
        """Where an address lives now; "" if nowhere, or in this process's own."""
        with self._lock:
            return self._namespaces.get(address, "")

    def remove(self, address: str) -> None:
        """The address is gone, for a while or for good; probes from and to it tell nothing."""
        with self._lock:
            self._forget(address)

    def _forget(self, address: str) -> None:
        self._namespaces.pop(address, None)
        if old := self._sockets.pop(address, None):
            old.close()

    def passing(self, pairs: Collection[AddressPair], slowed_by: float = 0.0) -> dict[AddressPair, bool]:
        """Whether a datagram came through, for each pair whose ends both exist; waits while one is missing, but not long.

        Where links are slow, `slowed_by` says how many seconds more a datagram may take.
        """
        with self._lock:
            sockets = self._sockets
            asked = {os.urandom(8): pair for pair in pairs if pair[0] in sockets and pair[1] in sockets}
            missing = dict(asked)
            with selectors.DefaultSelector() as selector:
                for address in {to for _, to in asked.values()}:
                    selector.register(sockets[address], selectors.EVENT_READ)
                for again in reversed(range(PROBE_SENDS)):
                    for token, (source, target) in missing.items():
                        _send(token, sockets[source], sockets[target])
                    end = time.monotonic() + PROBE_SECONDS / PROBE_SENDS + (0 if again else slowed_by)
                    while missing and (left := end - time.monotonic()) > 0:
                        for token in _received(selector, left):
                            missing.pop(token, None)  # or it is late, and was asked for before
        return {pair: token not in missing for token, pair in asked.items()}

    def times(self, pairs: Collection[AddressPair], seconds: float) -> dict[AddressPair, float]:
        """How many milliseconds a probe took one way, for each pair over which one came through within `seconds`."""
        with self._opened(pairs) as sockets:
            came = _volley(pairs, sockets, 1, seconds, until_all_came=True)
        return {pair: arrivals[0][1] for pair, arrivals in came.items() if arrivals}

    @contextmanager
    def _opened(self, pairs: Collection[AddressPair]) -> Iterator[dict[str, socket.socket]]:
        """Sockets for one use, by the addresses that exist: nobody else's probes wait as long as these."""
        with self._lock:
            namespaces = {end: self._namespaces[end] for pair in pairs for end in pair if end in self._namespaces}
        with ExitStack() as opened:
            sockets: dict[str, socket.socket] = {}
            for address, namespace in namespaces.items():
                with suppress(HostError):  # its node has just ended
                    sockets[address] = opened.enter_context(_listening(address, namespace))
            yield sockets

    def volley(
        self, pairs: Collection[AddressPair], count: int, seconds: float
    ) -> dict[AddressPair, list[ProbeArrival]]:
        """Which of `count` probes over each pair came up to `seconds` after the last one, in their order; a copy counts as well."""
        with self._opened(pairs) as sockets:
            return _volley(pairs, sockets, count, seconds)

    def connects(self, source: str, target: str, port: int, slowed_by: float = 0.0) -> bool | None:
        """Whether a TCP connection from one address to a port of the other opens at once; None if an end does not exist.

        `slowed_by` is as for `passing`, there and back.
        """
        with self._lock:
            namespace = self._namespaces.get(source)
            if namespace is None or target not in self._namespaces:
                return None
        try:
            with socket_in(namespace, socket.SOCK_STREAM) as connection:
                connection.bind((source, 0))
                connection.settimeout(CONNECT_SECONDS + slowed_by)
                connection.connect((target, port))
        except HostError:
            return None
        except OSError:
            return False
        return True

    def close(self) -> None:
        """Closes every socket, which would keep a namespace alive. May be called twice."""
        with self._lock:
            for address in list(self._sockets):
                self._forget(address)


def _listening(address: str, namespace: str) -> socket.socket:
    """A socket that takes datagrams at an address. Raises `HostError` if there is no such address."""
    opened = socket_in(namespace, socket.SOCK_DGRAM)
    try:
        opened.bind((address, 0))
    except OSError as error:
        opened.close()
        raise HostError(f"{address} is no address in {namespace or 'this machine'}: {error.strerror}") from error
    opened.setblocking(False)
    return opened


def _send(token: bytes, source: socket.socket, target: socket.socket) -> None:
    try:
        source.sendto(token, target.getsockname())
    except OSError as error:
        # EPERM is a local drop, the others a namespace that is being torn down: either way it does not arrive.
        if error.errno not in {errno.EPERM, errno.ENETUNREACH, errno.EHOSTUNREACH, errno.ENETDOWN, errno.ECONNREFUSED}:
            raise


def _received(selector: selectors.BaseSelector, seconds: float) -> Iterator[bytes]:
    """What has arrived at the sockets of a selector; waits so long for the first of it."""
    for key, _ in selector.select(seconds):
        assert isinstance(key.fileobj, socket.socket)
        try:
            yield key.fileobj.recv(256)
        except OSError:
            selector.unregister(key.fileobj)  # its namespace went away meanwhile


def _volley(
    pairs: Collection[AddressPair],
    sockets: Mapping[str, socket.socket],
    count: int,
    seconds: float,
    *,
    until_all_came: bool = False,
) -> dict[AddressPair, list[ProbeArrival]]:
    """Sends probes at a pace, over all pairs whose ends both have sockets in turn, and takes what comes."""
    tokens = {os.urandom(8): pair for pair in pairs if sockets.keys() >= set(pair)}
    sent: dict[tuple[bytes, int], float] = {}
    came: dict[AddressPair, list[ProbeArrival]] = {pair: [] for pair in tokens.values()}

    def receive(until: float) -> None:
        while (left := until - time.monotonic()) > 0 and not (until_all_came and all(came.values())):
            take(left)

    def take(longest: float) -> None:
        for content in _received(selector, longest):
            token, number = content[:8], int.from_bytes(content[8:12])
            if began := sent.get((token, number)):
                came[tokens[token]].append((number, round((time.monotonic() - began) * 1000, 3)))

    with selectors.DefaultSelector() as selector:
        for address in {target for _, target in tokens.values()}:
            selector.register(sockets[address], selectors.EVENT_READ)
        for number in range(count):
            for token, (source, target) in tokens.items():
                sent[token, number] = time.monotonic()
                _send(token + number.to_bytes(4) + PADDING, sockets[source], sockets[target])
                take(0)  # else the first would seem to take as long as it takes to send them all
            receive(time.monotonic() + PROBE_BURST_INTERVAL_SECONDS)
        receive(time.monotonic() + seconds)
    return came
