"""Manages the TCP connections between nodes.

Each pair of nodes has two connections, one per direction: a node sends Raft messages only on the connection that it
dialled. A message to a disconnected peer is dropped, because Raft retransmits. The set of peers to dial follows the
cluster's membership. `wire.py` encodes the messages, and `core.py` handles them.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import cast

from .access import get_certificate_dns_names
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

CONNECT_TIMEOUT_SECONDS = 1.0  # the time limit for connecting to a peer and completing the handshake
BACKOFF_SECONDS = (0.02, 0.2)  # the initial and the maximum delay before dialling again
# The size limit of each peer's send buffer. While the buffer is over the limit, new messages to that peer are dropped.
MAX_SEND_BUFFER_BYTES = 32 * 1024 * 1024
TCP_USER_TIMEOUT_MS = 1_000
"""A connection is closed when sent data stays unacknowledged for this long; see tcp(7).

By default TCP retransmits for minutes with exponential backoff, so it would resume only long after a partition heals.
"""
HELLO_TIMEOUT_SECONDS = 5.0
MAX_ANONYMOUS_CONNECTIONS = 256  # The maximum number of inbound connections whose peer has not identified itself yet.
MAX_UNKNOWN_PEERS = 16
"""The maximum number of connected peers that this node does not know as members of the cluster.

The node must accept such peers, because its configuration may be out of date. Their number is limited because they may
not be members at all.
"""

Address = tuple[str, int]


@dataclass(frozen=True, slots=True)
class PeerContext:
    """This node's identity, and the callbacks through which peer connections reach the node."""

    id: str
    cluster: str
    port: int  # the port on which this node listens for peers
    metrics: Metrics
    on_message: Callable[[Message], None]
    # Called with a peer's id when its connection breaks, which means that messages sent to the peer may be lost.
    on_disconnect: Callable[[str], None]
    log_line: Callable[[str], None]
    get_configuration: Callable[[], Configuration]
    tls: ssl.SSLContext | None = None  # The TLS context for outbound connections, or None to disable TLS.


def _set_socket_options(transport: asyncio.BaseTransport) -> None:
    sock = transport.get_extra_info("socket")
    if sock is not None:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(AttributeError, OSError):  # these options are specific to Linux, and not essential
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, TCP_USER_TIMEOUT_MS)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 2)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


def _report_frame_error(context: PeerContext, error: FrameError) -> None:
    """Counts a protocol error on a peer connection. Only the first error of each kind is logged."""
    context.metrics.frames_dropped[error.reason] += 1
    if context.metrics.frames_dropped[error.reason] == 1:
        context.log_line(f"dropped a peer's connection ({error.reason}): {error}; further ones are only counted")


# --- Outbound connections ---------------------------------------------------------------------------------------------


class _OutboundPeerConnection(asyncio.Protocol):
    """An outbound connection to a peer. After the Hello/Welcome handshake, it is used only for sending."""

    def __init__(self, context: PeerContext, peer_id: str) -> None:
        loop = asyncio.get_running_loop()
        self.transport: asyncio.Transport | None = None
        # Resolves to True if the handshake with the peer succeeds, and to False if it fails.
        self.handshake: asyncio.Future[bool] = loop.create_future()
        self.closed: asyncio.Future[None] = loop.create_future()
        self._context = context
        self._peer_id = peer_id
        self._reader = FrameReader(GREETING_LIMIT)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        _set_socket_options(transport)
        context = self._context
        self.transport.write(encode(Hello(VERSION, context.cluster, context.id, self._peer_id, context.port)))

    def data_received(self, data: bytes) -> None:
        try:
            for payload in self._reader.feed(data):
                if self.handshake.done():
                    raise FrameError("malformed", f"{self._peer_id} sent more than a Welcome")
                decode_welcome(payload, self._context.cluster, self._peer_id)
                self.handshake.set_result(True)
        except FrameError as error:
            _report_frame_error(self._context, error)
            if self.transport is not None:
                self.transport.abort()

    def connection_lost(self, _error: Exception | None) -> None:
        self.transport = None
        if not self.handshake.done():
            self.handshake.set_result(False)
        if not self.closed.done():
            self.closed.set_result(None)


class Peer:
    """Sends messages to one peer. It buffers frames until `flush` is called, and reconnects when necessary."""

    __slots__ = ("_connection", "_context", "_frame_bytes", "_frames", "_task", "address", "id")

    def __init__(self, context: PeerContext, peer_id: str, address: Address) -> None:
        self.id = peer_id
        self.address = address
        self._context = context
        self._connection: _OutboundPeerConnection | None = None
        self._frames: list[bytes] = []
        self._frame_bytes = 0  # the total size of `_frames`
        self._task = asyncio.get_running_loop().create_task(self._maintain_connection())

    @property
    def is_connected(self) -> bool:
        return self._connection is not None

    @property
    def buffered_bytes(self) -> int:
        """Returns the number of bytes that are waiting to be sent to the peer."""
        if self._connection is None or self._connection.transport is None:
            return self._frame_bytes
        return self._frame_bytes + self._connection.transport.get_write_buffer_size()

    def send(self, message: Message) -> None:
        """Buffers a message until `flush`. Drops the message if the peer is disconnected or its buffer is full."""
        connection = self._connection
        if connection is None or connection.transport is None or connection.transport.is_closing():
            self._context.metrics.frames_dropped["not-connected"] += 1
        elif self._frame_bytes + connection.transport.get_write_buffer_size() > MAX_SEND_BUFFER_BYTES:
            self._context.metrics.frames_dropped["buffer-full"] += 1
        else:
            for frame in encode_frames(message):
                self._frames.append(frame)
                self._frame_bytes += len(frame)

    def flush(self) -> None:
        """Passes the buffered frames to the connection in one write."""
        frames = self._frames
        if not frames:
            return
        self._frames = []
        self._frame_bytes = 0
        connection = self._connection
        if connection is None or connection.transport is None or connection.transport.is_closing():
            self._context.metrics.frames_dropped["not-connected"] += len(frames)
        else:
            self._context.metrics.frames_sent += len(frames)
            connection.transport.write(b"".join(frames))  # joining a single frame does not copy it

    def close(self) -> None:
        """Closes the connection and stops reconnecting."""
        self._task.cancel()
        if self._connection is not None and self._connection.transport is not None:
            self._connection.transport.abort()

    async def _maintain_connection(self) -> None:
        """Reconnects forever with exponential backoff, and reports each loss of an established connection."""
        initial_delay, max_delay = BACKOFF_SECONDS
        delay = initial_delay
        while True:
            connection = await self._dial()
            if connection is not None:
                delay = initial_delay
                self._connection = connection
                await connection.closed
                self._connection = None
                self._frames = []
                self._frame_bytes = 0
                self._context.on_disconnect(self.id)
            await asyncio.sleep(delay)
            delay = min(delay * 2, max_delay)

    async def _dial(self) -> _OutboundPeerConnection | None:
        """Connects and completes the handshake. Returns None if either step fails."""
        connection = _OutboundPeerConnection(self._context, self.id)
        tls = self._context.tls
        hostname = None
        if tls is not None:
            # Verify the certificate against the node id and not the address, which may belong to a proxy.
            hostname = self.id
        is_established = False
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_SECONDS):
                loop = asyncio.get_running_loop()
                await loop.create_connection(lambda: connection, *self.address, ssl=tls, server_hostname=hostname)
                is_established = await connection.handshake
        except (OSError, TimeoutError, ValueError):  # a malformed host name such as "a..b" raises ValueError
            pass
        finally:
            if not is_established and connection.transport is not None:
                connection.transport.abort()
        if not is_established:
            return None
        return connection


# --- Inbound connections ----------------------------------------------------------------------------------------------


class InboundPeerConnection(asyncio.Protocol):
    """An inbound connection from a peer. After the Hello/Welcome handshake, it is used only for receiving."""

    def __init__(self, context: PeerContext, peers: Peers) -> None:
        self._context = context
        self._peers = peers
        self._reader = FrameReader(GREETING_LIMIT)
        self._transport: asyncio.Transport | None = None
        self._peer_id: str | None = None  # The id of the peer, or None until its handshake message arrives.
        self._hello_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        _set_socket_options(transport)
        self._peers.anonymous[self] = None
        self._hello_timer = asyncio.get_running_loop().call_later(HELLO_TIMEOUT_SECONDS, self._on_hello_timeout)
        if len(self._peers.anonymous) > MAX_ANONYMOUS_CONNECTIONS:
            oldest = next(iter(self._peers.anonymous))
            oldest.abort()

    def connection_lost(self, _error: Exception | None) -> None:
        self._transport = None
        if self._hello_timer is not None:
            self._hello_timer.cancel()
        self._peers.anonymous.pop(self, None)
        if self._peer_id is not None and self._peers.inbound.get(self._peer_id) is self:
            del self._peers.inbound[self._peer_id]
        if self._reader.has_partial_frame:
            message = f"the connection of {self._peer_id or 'an unidentified peer'} closed in the middle of a frame"
            _report_frame_error(self._context, FrameError("truncated", message))

    def data_received(self, data: bytes) -> None:
        if self._transport is None:
            return
        try:
            for payload in self._reader.feed(data):
                if self._peer_id is None:
                    self._handle_hello(payload)
                else:
                    message = decode_message(payload, self._peer_id)
                    self._context.metrics.frames_received += 1
                    self._context.on_message(message)
        except FrameError as error:
            # Reset the reader to discard any partial frame. Otherwise that frame would be reported as a second error
            # when the connection closes.
            self._reader = FrameReader()
            _report_frame_error(self._context, error)
            self.abort()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _handle_hello(self, payload: bytes) -> None:
        context = self._context
        hello = decode_hello(payload, context.cluster, context.id)
        if context.tls is not None and self._transport is not None:
            certified_ids = get_certificate_dns_names(self._transport.get_extra_info("peercert"))
            if hello.sender not in certified_ids:
                raise FrameError("wrong-certificate", f"the certificate of {hello.sender!r} does not name it")
        self._peer_id = hello.sender
        self._reader.limit = FRAME_LIMIT
        if self._hello_timer is not None:
            self._hello_timer.cancel()
        if self._transport is not None:
            self._peers.register_inbound(self, hello, self._transport.get_extra_info("peername")[0])
            self._transport.write(encode(Welcome(VERSION, context.cluster, context.id)))

    def _on_hello_timeout(self) -> None:
        message = f"an unidentified peer sent no Hello for {HELLO_TIMEOUT_SECONDS:.0f} s"
        _report_frame_error(self._context, FrameError("no-hello", message))
        self.abort()


# --- All connections of a node ----------------------------------------------------------------------------------------


class Peers:
    """Manages a node's TCP connections to and from the other nodes.

    A peer's address is taken from the first of these sources that has it:

    1. The cluster configuration.
    2. The command line.
    3. The peer's own inbound connection, for a new member that this node's log does not include yet.
    """

    def __init__(self, context: PeerContext, static_addresses: Mapping[str, Address]) -> None:
        # The inbound connections whose peer has not identified itself yet, oldest first.
        self.anonymous: dict[InboundPeerConnection, None] = {}
        self.inbound: dict[str, InboundPeerConnection] = {}  # the accepted connection of each peer, by id
        self.member_ids: tuple[str, ...] | None = None  # the peers that this node currently dials
        self._context = context
        self._static_addresses = static_addresses
        # This holds the address that each peer announced when it connected to this node.
        self._announced_addresses: dict[str, Address] = {}
        self._outbound: dict[str, Peer] = {}

    def __iter__(self) -> Iterator[Peer]:
        return iter(self._outbound.values())

    def set_members(self, member_ids: tuple[str, ...]) -> None:
        """Dials the given peers, and closes the connections to peers that have left or changed their address."""
        self.member_ids = member_ids
        for peer in list(self._outbound.values()):
            if peer.id not in member_ids or peer.address != self._find_address(peer.id):
                self._outbound.pop(peer.id).close()
        for peer_id in member_ids:
            self._get_or_dial_peer(peer_id)

    def send(self, to: str, message: Message) -> None:
        peer = self._outbound.get(to) or self._get_or_dial_peer(to)
        if peer is None:
            self._context.metrics.frames_dropped["no-address"] += 1
        else:
            peer.send(message)

    def flush(self) -> None:
        for peer in self._outbound.values():
            peer.flush()

    def _get_or_dial_peer(self, peer_id: str) -> Peer | None:
        """Returns the peer, and starts dialling it if it is new. Returns None if its address is unknown."""
        address = self._find_address(peer_id)
        if peer_id not in self._outbound and address is not None:
            self._outbound[peer_id] = Peer(self._context, peer_id, address)
        return self._outbound.get(peer_id)

    def _find_address(self, peer_id: str) -> Address | None:
        members = self._context.get_configuration().members
        configured = next((member.peer for member in members if member.id == peer_id), "")
        return (
            parse_address(configured) or self._static_addresses.get(peer_id) or self._announced_addresses.get(peer_id)
        )

    def register_inbound(self, connection: InboundPeerConnection, hello: Hello, host: str) -> None:
        """Registers an inbound connection once its peer has identified itself, and closes that peer's previous one."""
        self.anonymous.pop(connection, None)
        older = self.inbound.pop(hello.sender, None)
        self.inbound[hello.sender] = connection
        if older is not None:
            older.abort()
        self._announced_addresses[hello.sender] = (host, hello.port)
        self._evict_unknown_peers()

    def _evict_unknown_peers(self) -> None:
        """Disconnects peers that are not known cluster members, oldest first, until MAX_UNKNOWN_PEERS are left."""
        known_ids = {*(self.member_ids or ()), *self._static_addresses}
        unknown_ids = [peer_id for peer_id in self._announced_addresses if peer_id not in known_ids]
        for peer_id in unknown_ids[:-MAX_UNKNOWN_PEERS]:
            del self._announced_addresses[peer_id]
            if peer_id in self.inbound:
                self.inbound.pop(peer_id).abort()
            if peer_id in self._outbound:
                self._outbound.pop(peer_id).close()

    def close(self) -> None:
        for peer in self._outbound.values():
            peer.close()
        for connection in [*self.anonymous, *self.inbound.values()]:
            connection.abort()
