"""Connections between nodes: this node dials one to each peer, and accepts those that peers dial.

Messages flow from the dialling side only. A message to a peer that is not connected is dropped, since Raft sends again. The peers
to dial follow from the membership, which changes. Frames are defined in `wire.py`; the core decides what a message means.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import cast

from .access import get_dns_names
from .messages import Configuration, Message
from .metrics import Metrics
from .wire import (
    FRAME_LIMIT,
    GREETING_LIMIT,
    VERSION,
    FrameError,
    FrameReader,
    Hello,
    Welcome,
    decode_hello,
    decode_message,
    decode_welcome,
    encode,
    encode_frames,
    parse_address,
)

CONNECT_SECONDS = 1.0  # for a connection and the Welcome on it
BACKOFF_SECONDS = (0.02, 0.2)  # the first pause before dialling again, and the longest
MAX_SEND_BUFFER_BYTES = 32 * 1024 * 1024  # bytes that wait for one peer; what comes on top is dropped
TCP_USER_TIMEOUT_MS = 1_000
"""After so long without an acknowledgement by the peer's host the connection is given up.

TCP would go on for minutes and, once a cut is healed, wait out a pause that has grown with every repeat.
"""
GREETING_SECONDS = 5.0
MAX_ANONYMOUS_CONNECTIONS = 256
STRANGERS = 16
"""So many nodes may speak to this one that its configuration does not know: it may be behind, but they may be none."""

Address = tuple[str, int]


@dataclass(frozen=True, slots=True)
class PeerContext:
    """Who this node is among its peers, and whom to tell what comes from them."""

    id: str
    cluster: str
    port: int  # that peers connect to
    metrics: Metrics
    receive: Callable[[Message], None]
    lost: Callable[[str], None]  # what was sent to this peer since its last reply may be lost
    say: Callable[[str], None]  # a line for people
    configuration: Callable[[], Configuration]  # in force here
    security: ssl.SSLContext | None = None  # for what this node dials; None: no TLS


def _set_options(transport: asyncio.BaseTransport) -> None:
    plain = transport.get_extra_info("socket")
    if plain is not None:
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(AttributeError, OSError):  # a convenience of Linux
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, TCP_USER_TIMEOUT_MS)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 2)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


def _drop(company: PeerContext, error: FrameError) -> None:
    company.metrics.frames_dropped[error.reason] += 1
    if company.metrics.frames_dropped[error.reason] == 1:
        company.say(f"dropped a peer's connection ({error.reason}): {error}; further ones are only counted")


# --- the connection that this node dials ---------------------------------------------------------------------------------


class _Dialled(asyncio.Protocol):
    """One connection to a peer: Hello out, Welcome in, then messages out."""

    def __init__(self, company: PeerContext, peer: str) -> None:
        loop = asyncio.get_running_loop()
        self.transport: asyncio.Transport | None = None
        self.greeted: asyncio.Future[bool] = loop.create_future()
        self.closed: asyncio.Future[None] = loop.create_future()
        self._company = company
        self._peer = peer
        self._reader = FrameReader(GREETING_LIMIT)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        _set_options(transport)
        company = self._company
        self.transport.write(encode(Hello(VERSION, company.cluster, company.id, self._peer, company.port)))

    def data_received(self, data: bytes) -> None:
        try:
            for payload in self._reader.feed(data):
                if self.greeted.done():
                    raise FrameError("malformed", f"{self._peer} sent more than a Welcome")
                decode_welcome(payload, self._company.cluster, self._peer)
                self.greeted.set_result(True)
        except FrameError as error:
            _drop(self._company, error)
            if self.transport is not None:
                self.transport.abort()

    def connection_lost(self, _error: Exception | None) -> None:
        self.transport = None
        if not self.greeted.done():
            self.greeted.set_result(False)
        if not self.closed.done():
            self.closed.set_result(None)


class Peer:
    """One peer as seen from here: the frames of this turn, and the connection that will carry them, if there is one."""

    __slots__ = ("_company", "_connection", "_frames", "_gathered", "_task", "address", "id")

    def __init__(self, company: PeerContext, peer: str, address: Address) -> None:
        self.id, self.address = peer, address
        self._company = company
        self._connection: _Dialled | None = None
        self._frames: list[bytes] = []
        self._gathered = 0  # their bytes
        self._task = asyncio.get_running_loop().create_task(self._keep_connected())

    @property
    def connected(self) -> bool:
        return self._connection is not None

    @property
    def buffered_bytes(self) -> int:
        """Bytes that the peer has not taken yet."""
        transport = self._connection.transport if self._connection is not None else None
        return self._gathered + (transport.get_write_buffer_size() if transport is not None else 0)

    def send(self, message: Message) -> None:
        """Puts a message behind the others of this turn; drops it if the peer is not connected or takes nothing."""
        transport = self._connection.transport if self._connection is not None else None
        if transport is None or transport.is_closing():
            self._company.metrics.frames_dropped["not-connected"] += 1
        elif self._gathered + transport.get_write_buffer_size() > MAX_SEND_BUFFER_BYTES:
            self._company.metrics.frames_dropped["buffer-full"] += 1
        else:
            for frame in encode_frames(message):
                self._frames.append(frame)
                self._gathered += len(frame)

    def flush(self) -> None:
        """Hands this turn's frames to the connection in one write."""
        gathered = self._frames
        if not gathered:
            return
        self._frames, self._gathered = [], 0
        transport = self._connection.transport if self._connection is not None else None
        if transport is None or transport.is_closing():
            self._company.metrics.frames_dropped["not-connected"] += len(gathered)
        else:
            self._company.metrics.frames_sent += len(gathered)
            transport.write(gathered[0] if len(gathered) == 1 else b"".join(gathered))

    def close(self) -> None:
        """There is nothing more to say to this peer, at this address."""
        self._task.cancel()
        if self._connection is not None and self._connection.transport is not None:
            self._connection.transport.abort()

    async def _keep_connected(self) -> None:
        """Dials for ever, with a short pause after each failure; reports each loss of a connection that stood."""
        pause, longest = BACKOFF_SECONDS
        while True:
            connection = await self._dial()
            if connection is not None:
                pause = BACKOFF_SECONDS[0]
                self._connection = connection
                await connection.closed
                self._connection = None
                self._frames, self._gathered = [], 0
                self._company.lost(self.id)
            await asyncio.sleep(pause)
            pause = min(pause * 2, longest)

    async def _dial(self) -> _Dialled | None:
        connection = _Dialled(self._company, self.id)
        greeted = False
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                # Whatever the address is called (a proxy's, perhaps): whoever answers must have the peer's certificate.
                security = self._company.security
                name = self.id if security is not None else None
                loop = asyncio.get_running_loop()
                await loop.create_connection(lambda: connection, *self.address, ssl=security, server_hostname=name)
                greeted = await connection.greeted
        except (OSError, TimeoutError, ValueError):  # ValueError: a name that cannot be looked up, as "a..b"
            pass
        finally:
            if not greeted and connection.transport is not None:
                connection.transport.abort()
        return connection if greeted else None


# --- the connections that peers dial ---------------------------------------------------------------------------------------


class Accepted(asyncio.Protocol):
    """One connection from a peer: Hello in, Welcome out, then messages in."""

    def __init__(self, company: PeerContext, peers: Peers) -> None:
        self._company = company
        self._peers = peers
        self._reader = FrameReader(GREETING_LIMIT)
        self._transport: asyncio.Transport | None = None
        self._peer = ""  # "" until it has said Hello
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        _set_options(transport)
        self._peers.anonymous[self] = None
        self._timer = asyncio.get_running_loop().call_later(GREETING_SECONDS, self._too_slow)
        if len(self._peers.anonymous) > MAX_ANONYMOUS_CONNECTIONS:
            next(iter(self._peers.anonymous)).abort()

    def connection_lost(self, _error: Exception | None) -> None:
        self._transport = None
        if self._timer is not None:
            self._timer.cancel()
        self._peers.anonymous.pop(self, None)
        if self._peers.accepted.get(self._peer) is self:
            del self._peers.accepted[self._peer]
        if self._reader.has_partial_frame:
            _drop(
                self._company,
                FrameError("truncated", f"the connection of {self._peer or 'a stranger'} ended in a frame"),
            )

    def data_received(self, data: bytes) -> None:
        if self._transport is None:
            return
        try:
            for payload in self._reader.feed(data):
                if self._peer:
                    message = decode_message(payload, self._peer)
                    self._company.metrics.frames_received += 1
                    self._company.receive(message)
                else:
                    self._greet(payload)
        except FrameError as error:
            self._reader = FrameReader()  # what it holds is counted once, under the reason at hand
            _drop(self._company, error)
            self.abort()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _greet(self, payload: bytes) -> None:
        company = self._company
        hello = decode_hello(payload, company.cluster, company.id)
        if company.security is not None and self._transport is not None:
            speaks_for = get_dns_names(self._transport.get_extra_info("peercert"))
            if hello.sender not in speaks_for:
                raise FrameError("wrong-certificate", f"the certificate of {hello.sender!r} does not name it")
        self._peer = hello.sender
        self._reader.limit = FRAME_LIMIT
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None:
            self._peers.greeted(self, hello, self._transport.get_extra_info("peername")[0])
            self._transport.write(encode(Welcome(VERSION, company.cluster, company.id)))

    def _too_slow(self) -> None:
        _drop(self._company, FrameError("no-hello", f"a stranger said nothing for {GREETING_SECONDS:.0f} s"))
        self.abort()


# --- all of them ------------------------------------------------------------------------------------------------------------


class Peers:
    """The connections of a node with others, both those that it dials and those that it has accepted.

    It dials whom its core speaks with, at the address that the configuration names, else that of the command line. A node that is in
    neither may still be a member, of which this node's log does not know yet: that one is answered where it came from.
    """

    def __init__(self, company: PeerContext, given: Mapping[str, Address]) -> None:
        self.anonymous: dict[Accepted, None] = {}  # accepted, and have not said yet who they are
        self.accepted: dict[str, Accepted] = {}  # at most one from each peer
        self.followed: tuple[str, ...] | None = None  # whom the core speaks with, as far as `follow` was told
        self._company, self._given = company, given
        self._told: dict[str, Address] = {}  # where those who have dialled can be reached
        self._dialled: dict[str, Peer] = {}

    def __iter__(self) -> Iterator[Peer]:
        return iter(self._dialled.values())

    def follow(self, peers: tuple[str, ...]) -> None:
        """These are the others now."""
        self.followed = peers
        for peer in list(self._dialled.values()):
            if peer.id not in peers or peer.address != self._address(peer.id):
                self._dialled.pop(peer.id).close()
        for id_ in peers:
            self._find(id_)

    def send(self, to: str, message: Message) -> None:
        peer = self._dialled.get(to) or self._find(to)
        if peer is None:
            self._company.metrics.frames_dropped["no-address"] += 1
        else:
            peer.send(message)

    def flush(self) -> None:
        for peer in self._dialled.values():
            peer.flush()

    def _find(self, id_: str) -> Peer | None:
        """The peer of that name, which is dialled from now on if its address is known."""
        address = self._address(id_)
        if id_ not in self._dialled and address is not None:
            self._dialled[id_] = Peer(self._company, id_, address)
        return self._dialled.get(id_)

    def _address(self, id_: str) -> Address | None:
        configured = next((each.peer for each in self._company.configuration().members if each.id == id_), "")
        return parse_address(configured) or self._given.get(id_) or self._told.get(id_)

    def greeted(self, connection: Accepted, hello: Hello, host: str) -> None:
        """An accepted connection has a name now. It takes the place of an older one from the same node."""
        self.anonymous.pop(connection, None)
        older = self.accepted.pop(hello.sender, None)
        self.accepted[hello.sender] = connection
        if older is not None:
            older.abort()
        self._told[hello.sender] = (host, hello.port)
        strangers = [id_ for id_ in self._told if id_ not in (self.followed or ()) and id_ not in self._given]
        for id_ in strangers[:-STRANGERS]:
            del self._told[id_]
            if id_ in self.accepted:
                self.accepted.pop(id_).abort()
            if id_ in self._dialled:
                self._dialled.pop(id_).close()

    def close(self) -> None:
        for peer in self._dialled.values():
            peer.close()
        for connection in [*self.anonymous, *self.accepted.values()]:
            connection.abort()
