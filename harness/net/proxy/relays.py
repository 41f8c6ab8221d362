"""Relays: each takes the connections from one address to one port of another, and passes on what they say.

A relay behaves like the port behind it: it refuses connections when that does. While a cut stands between the two addresses, in
either direction, it does not answer those who connect. After the heal they need not wait until TCP tries again, which can take
as long as the cut did: the relay connects to them, and TCP makes one connection of the two attempts (RFC 9293, simultaneous open).
Delays do not make the connecting itself longer. Not here: what happens to streams (`streams.py`), and how programs get here (`daemon.py`).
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
from pathlib import Path

from splitbrain.harness.net.interface import AddressPair, Impairment
from splitbrain.harness.net.proxy.streams import Lane, Loss, Stream
from splitbrain.harness.process.event_loop import EventLoop

BACKLOG = 4096
UNUSED_SECONDS = 1.0  # for a program to use the connection that was made for it
CONNECT_SECONDS = 0.2
IP_BIND_ADDRESS_NO_PORT = 24
SYN_SENT = "02"
WHOLE_STREAMS = "connections go through relays here, which do not handle single packets"

Place = tuple[str, int]
"""An address and a port."""


def still_connecting() -> dict[Place, list[Place]]:
    """Who on this machine tries to connect and has no answer yet, by where to."""
    found: defaultdict[Place, list[Place]] = defaultdict(list)
    for table in ("tcp", "tcp6"):  # the second also has sockets of IPv6 that dial addresses of IPv4, such as Java's
        with contextlib.suppress(FileNotFoundError), Path("/proc/net", table).open(encoding="ascii") as lines:
            for line in lines:
                _, caller, called, state, *_ = line.split()
                if state == SYN_SENT:
                    found[_place(called)].append(_place(caller))
    return found


def _place(shown: str) -> Place:
    address, port = shown.split(":")
    return socket.inet_ntoa(struct.pack("=I", int(address[-8:], 16))), int(port, 16)


class Relay:
    """Listens at the target's address, on a port of its own."""

    def __init__(self, turns: EventLoop, source: str, target: str, port: int, there: Lane, back: Lane) -> None:
        self._turns = turns
        self._source = source
        self._behind = (target, port)
        self._there = there
        self._back = back
        self._ready: deque[tuple[float, socket.socket]] = deque()  # (since when, connection to the port behind)
        self._silent = False
        self._unanswered = False  # somebody has tried to connect meanwhile
        self._plugs: dict[Place, socket.socket] = {}  # connections that keep others from being answered
        self._listener = socket.create_server((target, 0), backlog=BACKLOG, reuse_port=True)
        self._listener.setblocking(False)
        self._turns.set_reader(self._listener.fileno(), self._accept)
        self.place: Place = self._listener.getsockname()
        self.heed()

    def heed(self) -> bool:
        """Gives no answer from now on if something is cut between the two, else answers again.

        Returns whether somebody may be waiting for that.
        """
        silent = self._there.cut or self._back.cut
        if silent == self._silent:
            return False
        self._silent = silent
        while self._accept():
            pass
        if silent:
            # The kernel answers nobody while the queue is full, and from now on this queue has room for one.
            self._turns.set_reader(self._listener.fileno(), None)
            self._listener.listen(0)
            plug = _quick(socket.socket())
            plug.connect_ex(self.place)
            self._plugs[plug.getsockname()] = plug
        else:
            self._listener.listen(BACKLOG)
            self._turns.set_reader(self._listener.fileno(), self._accept)
        unanswered, self._unanswered = self._unanswered, False
        return unanswered

    def open(self) -> None:
        """Prepares for a connection that is about to come. Raises `OSError` as the port behind refuses it."""
        if self._silent:
            self._unanswered = True
            self._there.held += self._there.cut
            self._back.held += self._back.cut
            return
        connection, error = self._dial()
        if error:
            connection.close()
            raise OSError(error, os.strerror(error))
        self._ready.append((time.monotonic(), connection))
        self._turns.call_later(UNUSED_SECONDS, self._drop_unused)

    def _dial(self) -> tuple[socket.socket, int]:
        """A connection to the port behind, from the source's address, and why there is none; 0 also if it is still coming."""
        connection = _quick(socket.socket())
        connection.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        connection.bind((self._source, 0))
        return connection, _connect(connection, self._behind)

    def _drop_unused(self) -> None:
        """The program was interrupted, or a cut came in between."""
        while self._ready and self._ready[0][0] <= time.monotonic() - UNUSED_SECONDS:
            self._ready.popleft()[1].close()

    def _accept(self) -> bool:
        """Takes a connection that waits, if any."""
        try:
            accepted, caller = self._listener.accept()
        except (BlockingIOError, ConnectionAbortedError):
            return False
        if plug := self._plugs.pop(caller, None):
            plug.close()
            accepted.close()
            return True
        self._join(_quick(accepted))
        return True

    def meet(self, caller: Place) -> None:
        """Connects to somebody who was still trying to connect to this relay."""
        front = _quick(socket.socket())
        front.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        front.bind(self.place)
        if _connect(front, caller):
            front.close()  # the caller has given up, or has just tried again and got its answer
        else:
            self._join(front)

    def _join(self, front: socket.socket) -> None:
        behind = self._ready.popleft()[1] if self._ready else self._dial()[0]
        there = Stream(self._turns, self._there, front, behind)
        back = Stream(self._turns, self._back, behind, front)
        there.back, back.back = back, there
        there.begin()
        back.begin()


def _quick(connection: socket.socket) -> socket.socket:
    connection.setblocking(False)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _connect(connection: socket.socket, place: Place) -> int:
    """Why there is no connection (errno(3)); 0 also if it is still coming, which is rare on one machine."""
    error = connection.connect_ex(place)
    return connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) if error == errno.EINPROGRESS else error


class Relays:
    """All relays, and the rules by which they go."""

    def __init__(self, turns: EventLoop) -> None:
        self._turns = turns
        self._lanes: dict[AddressPair, Lane] = {}
        self._relays: dict[tuple[str, str, int], Relay] = {}
        self._meant: dict[Place, int] = {}  # a relay's place -> the port behind it
        self._muted: list[AddressPair] = []

    def lane(self, pair: AddressPair) -> Lane:
        if pair not in self._lanes:
            self._lanes[pair] = Lane(" > ".join(pair))
        return self._lanes[pair]

    def install_partition(self, pairs: Iterable[AddressPair]) -> None:
        self._change(pairs, cut=True)

    def heal_partition(self, pairs: Iterable[AddressPair]) -> None:
        self._change(pairs, cut=False)

    def _change(self, pairs: Iterable[AddressPair], *, cut: bool) -> None:
        for pair in pairs:
            self.lane(pair).change(cut=cut)
        if waited_for := [relay for relay in self._relays.values() if relay.heed()]:
            callers = still_connecting()
            for relay in waited_for:
                for caller in callers.get(relay.place, ()):
                    relay.meet(caller)

    def add_impairment(self, pairs: Iterable[AddressPair], damage: Impairment) -> None:
        """See `Network.spoil`. Raises `OSError` for all but delays and held connections."""
        if damage.keys() != {"held_connection"} and not damage.keys() <= {"delay", "jitter"}:
            raise OSError(errno.EOPNOTSUPP, WHOLE_STREAMS)
        for pair in pairs:
            if "held_connection" in damage:
                self.lane(pair).hold_one_stream(held=True)
            else:
                self.lane(pair).slow(damage.get("delay", 0.0), damage.get("jitter", 0.0))

    def remove_impairment(self, pairs: Iterable[AddressPair], damage: Impairment) -> None:
        """See `Network.mend`."""
        for pair in pairs:
            if "held_connection" in damage:
                self.lane(pair).hold_one_stream(held=False)
            else:
                self.lane(pair).quicken(damage.get("delay", 0.0), damage.get("jitter", 0.0))

    def drop_responses(self, pairs: Iterable[AddressPair], but_first: int) -> None:
        """See `LossyNetwork.mute`; a piece of a stream counts as a packet."""
        if self._muted:
            raise OSError(errno.EBUSY, "answers get lost already")
        self._muted = list(pairs)
        loss = Loss(but_first)
        for pair in self._muted:
            self.lane(pair).lose(loss)

    def stop_dropping_responses(self) -> dict[AddressPair, int]:
        """See `LossyNetwork.unmute`."""
        muted, self._muted = self._muted, []
        for pair in muted:
            self.lane(pair).lose(None)
        return {pair: self.lane(pair).said for pair in muted}

    def reset_connections(self, pairs: Iterable[AddressPair]) -> int:
        """See `LossyNetwork.break_off`."""
        broken = 0
        for pair in pairs:
            while streams := self.lane(pair).streams:
                next(iter(streams)).end(None)  # and with it the other direction
                broken += 1
        return broken

    def dropped_packet_counts(self) -> dict[AddressPair, int]:
        """How many pieces of streams and attempts to connect were held, by pair that is cut now."""
        return {pair: lane.held for pair, lane in self._lanes.items() if lane.cut}

    def port_for(self, source: str, target: str, port: int) -> int:
        """The port to which a program has to connect instead. Raises `OSError` if the one that it wants refuses it.

        Programs keep the changed port in their memory, and may pass it on: a relay's port stands for the one behind it.
        """
        port = self._meant.get((target, port), port)
        relay = self._relays.get((source, target, port))
        if relay is None:
            relay = Relay(self._turns, source, target, port, self.lane((source, target)), self.lane((target, source)))
            self._relays[source, target, port] = relay
            self._meant[relay.place] = port
        relay.open()
        return relay.place[1]

    def connects(self, source: str, target: str, port: int, answer: Callable[[bool], object]) -> None:
        """Answers whether a program would get a connection at once."""
        try:
            redirected = self.port_for(source, target, port)
        except OSError:
            answer(False)
            return
        connection = _quick(socket.socket())
        connection.connect_ex((target, redirected))

        def end(connected: bool) -> None:  # noqa: FBT001 - an answer
            timer.cancel()
            self._turns.set_writer(connection.fileno(), None)
            connection.close()
            answer(connected)

        timer = self._turns.call_later(CONNECT_SECONDS, lambda: end(False))
        self._turns.set_writer(connection.fileno(), lambda: end(True))
