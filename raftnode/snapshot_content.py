"""The content of a snapshot as bytes, in parts: none is larger than a record or a frame should be, whatever the store holds.

A part is MessagePack of [kind, {key: value}]: keys and their values first, then sessions, each in the order of the state machine.
A value can grow by appends beyond what any request or frame may have. A part longer than LONGEST is therefore cut into parts of its
own: [MORE, bytes] and at the end [LAST, bytes]. Equal states give equal parts. No file and no decision lives here.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

from .configuration import IndexedConfiguration
from .lists import Grown
from .messages import DIGEST_BYTES, Base, SavedSession, Value
from .sorted_store import SortedStore

DATA, SESSIONS, MORE, LAST = range(4)
MAX_PART_BYTES = 1024 * 1024
"""So many bytes of content a part has at most: far less than a frame may have, and no more than a step should have to handle."""
_HEAD_SIZE = 7  # of a part: an array of two, its kind, a map and how many pairs it has

_encoder = msgspec.msgpack.Encoder(enc_hook=list)
_data_decoder: msgspec.msgpack.Decoder[tuple[int, dict[str, Any]]] = msgspec.msgpack.Decoder(tuple[int, dict[str, Any]])
_sessions_decoder: msgspec.msgpack.Decoder[tuple[int, dict[str, SavedSession]]] = msgspec.msgpack.Decoder(
    tuple[int, dict[str, SavedSession]]
)
_cut_decoder: msgspec.msgpack.Decoder[tuple[int, bytes]] = msgspec.msgpack.Decoder(tuple[int, bytes])


class ContentError(Exception):
    """These bytes are no part of a snapshot."""


def encode_parts(
    data: Mapping[str, Value], sessions: Mapping[str, SavedSession], size: int, longest: int = MAX_PART_BYTES
) -> Iterator[bytes]:
    """Parts of about `size` bytes, as pairs are not divided until a part would have more than `longest`."""
    for kind, pairs in ((DATA, data), (SESSIONS, sessions)):
        for part in _parts(kind, pairs, size):
            if len(part) <= longest:
                yield bytes(part)
            else:
                yield from _cut(part, longest)


def _cut(part: bytearray, longest: int) -> Iterator[bytes]:
    for start in range(0, len(part), longest):
        end = start + longest
        yield _encoder.encode((MORE if end < len(part) else LAST, memoryview(part)[start:end]))


def _joined(found: Iterable[bytes | memoryview]) -> Iterator[bytes | bytearray | memoryview]:
    """The parts as they were before any was cut."""
    begun = bytearray()
    for part in found:
        kind = part[1] if len(part) > 1 else DATA
        if kind in {MORE, LAST}:
            begun += _cut_decoder.decode(part)[1]
            if kind == LAST:
                yield begun
                begun = bytearray()
        elif begun:
            break
        else:
            yield part
    if begun:
        raise ContentError("a part that was cut is not there to its end")


def _parts(kind: int, pairs: Mapping[str, Any], size: int) -> Iterator[bytearray]:
    encode_into, count, part = _encoder.encode_into, 0, bytearray(_HEAD_SIZE)
    for key, value in pairs.items():
        encode_into(key, part, -1)
        if type(value) is Grown:
            _add_list(value, part)
        else:
            encode_into(value, part, -1)
        count += 1
        if len(part) >= size:
            yield _finished(kind, count, part)
            count, part = 0, bytearray(_HEAD_SIZE)
    if count:
        yield _finished(kind, count, part)


def _add_list(value: Grown, part: bytearray) -> None:
    """Encodes a long list piece by piece, as no thread can run while one call encodes."""
    part += _head_of_list(len(value))
    for piece in value.chunks:
        part += memoryview(_encoder.encode(piece))[len(_head_of_list(len(piece))) :]


def _head_of_list(length: int) -> bytes:
    """What MessagePack writes before the elements of a list."""
    if length < 16:
        return bytes((0x90 | length,))
    return b"\xdc" + length.to_bytes(2, "big") if length < 1 << 16 else b"\xdd" + length.to_bytes(4, "big")


def _finished(kind: int, count: int, part: bytearray) -> bytearray:
    part[:_HEAD_SIZE] = bytes((0x92, kind, 0xDF)) + count.to_bytes(4, "big")
    return part


def decode_parts(found: Iterable[bytes | memoryview]) -> tuple[SortedStore, dict[str, SavedSession]]:
    """What these parts hold. Raises ContentError."""
    data = SortedStore()
    sessions: dict[str, SavedSession] = {}
    try:
        for part in _joined(found):
            if part[1:2] == bytes((SESSIONS,)):
                sessions.update(_sessions_decoder.decode(part)[1])
            else:
                pairs = _data_decoder.decode(part)[1]
                if len(part) > MAX_PART_BYTES:  # only appends make a value as long as that
                    pairs = {
                        key: Grown.from_list(value) if type(value) is list else value for key, value in pairs.items()
                    }
                data.add_all(pairs)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ContentError(f"a part is none of a snapshot: {error}") from error
    return data, sessions


def start_snapshot_digest(last: Base, configured: IndexedConfiguration) -> hashlib.blake2b:
    """The digest that names a snapshot, before its parts have been added to it."""
    return hashlib.blake2b(_encoder.encode((last, configured)), digest_size=DIGEST_BYTES)
