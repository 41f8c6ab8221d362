"""The wire protocol between peers: frames, their size limits, and the handshake that opens a connection.

A frame is a 4-byte big-endian length followed by a MessagePack payload. The dialling side sends one Hello, and the
accepting side replies with one Welcome. After that, messages flow only from the dialling side. Invalid input raises
`FrameError`. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from .messages import AppendEntries, Message, ReadIndexReply

VERSION = 2
LENGTH_BYTES = 4
FRAME_LIMIT = 8 * 1024 * 1024
"""The largest payload, in bytes. A greater length is treated as garbage and rejected before anything is buffered."""
GREETING_LIMIT = 4096
"""The largest payload during the handshake. It is small so that anonymous connections cannot exhaust the memory."""
MAX_PORT = 65535


class FrameError(Exception):
    """A frame is invalid, and the connection must be closed. `reason` is a short label for the metrics."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class Hello(msgspec.Struct, frozen=True, tag="hello"):
    """The handshake message that opens a peer connection.

    Unlike Raft messages, it is encoded with field names, so that a node with any protocol version can decode it.
    """

    version: int
    cluster: str
    sender: str = msgspec.field(name="from")
    to: str
    # The port on which the sender listens for peers. The receiver takes the host from the connection's source address.
    port: int = 0


class Welcome(msgspec.Struct, frozen=True, tag="welcome"):
    """The reply to a Hello, and the only frame that the accepting side sends."""

    version: int
    cluster: str
    id: str


_encoder = msgspec.msgpack.Encoder()
_greeting_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(Hello | Welcome)
_message_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(Message)


def encode(message: Message | Hello | Welcome) -> bytes:
    """Encodes a message as one length-prefixed frame.

    Raises FrameError ("too-long") if the message is larger than `FRAME_LIMIT`, because the receiver would reject it.
    """
    payload = _encoder.encode(message)
    if len(payload) > FRAME_LIMIT:
        raise FrameError("too-long", f"a frame of {len(payload)} bytes, at most {FRAME_LIMIT} are allowed")
    return len(payload).to_bytes(LENGTH_BYTES, "big") + payload


def encode_frames(message: Message) -> Iterator[bytes]:
    """Encodes a message as one frame. An AppendEntries that is too large is split into several smaller ones.

    Splitting is safe, because a leader may send any number of entries at a time (Raft paper, figure 2). A single entry
    or snapshot part always fits into a frame.
    """
    try:
        yield encode(message)
    except FrameError:
        if not isinstance(message, AppendEntries) or len(message.entries) < 2:
            raise
        half = len(message.entries) // 2
        head, tail = message.entries[:half], message.entries[half:]
        yield from encode_frames(msgspec.structs.replace(message, entries=head))
        tail_prev_index = message.prev_index + half
        yield from encode_frames(
            msgspec.structs.replace(message, prev_index=tail_prev_index, prev_term=head[-1].term, entries=tail),
        )


def decode_message(payload: bytes | memoryview, peer: str) -> Message:
    """Decodes a message from `peer`. Raises FrameError if it is malformed or claims to come from another node."""
    try:
        message: Message = _message_decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise FrameError("malformed", f"a frame of {peer} is not a message: {error}") from error
    if type(message) is ReadIndexReply:
        return message
    # Every message except ReadIndexReply has the sender's id as its second field.
    sender = getattr(message, message.__struct_fields__[1])
    if sender != peer:
        raise FrameError("wrong-sender", f"a message of {sender!r} came over the connection of {peer}")
    return message


def _decode_greeting(payload: bytes | memoryview) -> Hello | Welcome:
    try:
        greeting: Hello | Welcome = _greeting_decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise FrameError("malformed", f"the first frame is not a greeting: {error}") from error
    return greeting


def decode_hello(payload: bytes | memoryview, cluster: str, to: str) -> Hello:
    """Decodes the Hello message that opens a peer connection.

    Raises FrameError if the protocol version, cluster, receiver or sender is wrong. A sender that is missing from this
    node's member list is accepted, because the list may be out of date (Raft thesis, section 4.1).
    """
    hello = _decode_greeting(payload)
    if not isinstance(hello, Hello):
        raise FrameError("malformed", "the first frame is not a Hello")
    _check_greeting(hello.version, hello.cluster, cluster)
    if hello.to != to:
        raise FrameError("wrong-receiver", f"{hello.sender!r} dialled {hello.to!r}, but this is {to}")
    if hello.sender in {to, ""}:
        raise FrameError("wrong-sender", f"{hello.sender!r} is not a peer of {to}")
    return hello


def parse_address(text: str) -> tuple[str, int] | None:
    """Parses HOST:PORT. Returns None if the text has another form."""
    host, _, port = text.rpartition(":")
    if not host or not (port.isascii() and port.isdigit()) or int(port) > MAX_PORT:
        return None
    return host.strip("[]"), int(port)


def decode_welcome(payload: bytes | memoryview, cluster: str, peer: str) -> Welcome:
    """Decodes the reply to a Hello. Raises FrameError if it does not come from the peer that was dialled."""
    welcome = _decode_greeting(payload)
    if not isinstance(welcome, Welcome):
        raise FrameError("malformed", "the reply to a Hello is not a Welcome")
    _check_greeting(welcome.version, welcome.cluster, cluster)
    if welcome.id != peer:
        raise FrameError("wrong-receiver", f"dialled {peer}, but {welcome.id!r} replied")
    return welcome


def _check_greeting(version: int, cluster: str, expected_cluster: str) -> None:
    if version != VERSION:
        raise FrameError("wrong-version", f"the other side speaks protocol version {version}, but this side {VERSION}")
    if cluster != expected_cluster:
        raise FrameError(
            "wrong-cluster", f"the other side is in cluster {cluster!r}, this side in {expected_cluster!r}"
        )


class FrameReader:
    """Splits a byte stream into frame payloads. A frame may be spread over several reads from the socket."""

    __slots__ = ("_bytes_needed", "_partial_frame", "limit")

    def __init__(self, limit: int = FRAME_LIMIT) -> None:
        self.limit = limit  # the largest payload, in bytes
        # The bytes received so far of an incomplete frame. This buffer stays smaller than LENGTH_BYTES + limit.
        self._partial_frame = bytearray()
        # The number of bytes needed to parse the next frame: at first just its length prefix, and then the whole frame.
        self._bytes_needed = LENGTH_BYTES

    def feed(self, data: bytes) -> list[bytes]:
        """Adds received bytes, and returns the payloads of all complete frames.

        Raises FrameError if a frame exceeds the size limit.
        """
        stream: bytes | bytearray = data
        if self._partial_frame:
            self._partial_frame += data
            stream = self._partial_frame
        end = len(stream)
        start = 0
        payloads: list[bytes] = []
        while end - start >= self._bytes_needed:
            payload_start = start + LENGTH_BYTES
            length = int.from_bytes(stream[start:payload_start], "big")
            if length > self.limit:
                raise FrameError("too-long", f"a frame of {length} bytes, at most {self.limit} are allowed")
            if payload_start + length > end:
                self._bytes_needed = LENGTH_BYTES + length
                break
            payloads.append(bytes(stream[payload_start : payload_start + length]))
            start = payload_start + length
            self._bytes_needed = LENGTH_BYTES
        if self._partial_frame:
            del self._partial_frame[:start]
        else:
            self._partial_frame += stream[start:]
        return payloads

    @property
    def has_partial_frame(self) -> bool:
        """Checks whether the data so far ends in the middle of a frame."""
        return bool(self._partial_frame)
