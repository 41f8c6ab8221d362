"""Sends messages over pipes and stream sockets, each as its length followed by its MessagePack encoding.

This module runs in the adapter's environment, so it uses only the standard library and msgspec.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from io import FileIO
from typing import Any

import msgspec

LENGTH = struct.Struct("!I")
READ_BYTES = 65_536

_encoder = msgspec.msgpack.Encoder(enc_hook=str)


def encode_frame(message: Any) -> bytes:
    payload = _encoder.encode(message)
    return LENGTH.pack(len(payload)) + payload


def write_frame(pipe: FileIO, message: Any) -> None:
    data = encode_frame(message)
    while data:  # A signal can interrupt a long write, which then writes only a part of the data.
        data = data[pipe.write(data) :]


def read_frames(pipe: FileIO, message_type: Any) -> Iterator[Any]:
    """Yields the messages from a pipe until its other end is closed."""
    decoder = FrameDecoder(message_type)
    while data := pipe.read(READ_BYTES):
        yield from decoder.feed(data)


class FrameDecoder:
    """Reassembles messages from a byte stream that arrives in chunks of any size."""

    def __init__(self, message_type: Any) -> None:
        self._decoder = msgspec.msgpack.Decoder(message_type)
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[Any]:
        """Adds received bytes to the buffer, and returns all messages that are now complete."""
        buffer, messages = self._buffer, []
        buffer += data
        while len(buffer) >= LENGTH.size:
            end = LENGTH.size + LENGTH.unpack_from(buffer)[0]
            if len(buffer) < end:
                break
            messages.append(self._decoder.decode(buffer[LENGTH.size : end]))
            del buffer[:end]
        return messages
