"""Splits a snapshot's content into parts that are small enough for one disk record or one network message.

A part is the MessagePack array [kind, {key: value}]. The parts of kind DATA come first, followed by those of kind
SESSIONS. Keys keep the state machine's order, so equal states produce equal parts.

A single list can grow too large for one part. So a part longer than MAX_PART_BYTES is split again into fragments. The
last fragment is [LAST, bytes], and the earlier ones are [MORE, bytes]. This module does no I/O.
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
"""The size above which a part of a snapshot is split into fragments.

This is far below the size limit of a message between nodes (`wire.FRAME_LIMIT`), and small enough that handling one
part does not block the Raft logic for long.
"""
# The MessagePack overhead of one snapshot part, [kind, {...}]: 1 byte for the array, 1 for the kind, 5 for the map.
_PART_HEADER_BYTES = 7

_encoder = msgspec.msgpack.Encoder(enc_hook=list)
_data_decoder: msgspec.msgpack.Decoder[tuple[int, dict[str, Any]]] = msgspec.msgpack.Decoder(tuple[int, dict[str, Any]])
_sessions_decoder: msgspec.msgpack.Decoder[tuple[int, dict[str, SavedSession]]] = msgspec.msgpack.Decoder(
    tuple[int, dict[str, SavedSession]]
)
_fragment_decoder: msgspec.msgpack.Decoder[tuple[int, bytes]] = msgspec.msgpack.Decoder(tuple[int, bytes])


class ContentError(Exception):
    """The bytes are not a valid part of a snapshot."""


def encode_snapshot_parts(
    data: Mapping[str, Value], sessions: Mapping[str, SavedSession], target_bytes: int, max_bytes: int = MAX_PART_BYTES
) -> Iterator[bytes]:
    """Encodes a snapshot's data and sessions, and yields the result in chunks of about `target_bytes`.

    A chunk normally holds whole key-value pairs. A chunk that is larger than `max_bytes` is cut into smaller pieces.
    """
    for kind, pairs in ((DATA, data), (SESSIONS, sessions)):
        for part in _encode_pairs(kind, pairs, target_bytes):
            if len(part) <= max_bytes:
                yield bytes(part)
            else:
                yield from _split_part(part, max_bytes)


def _split_part(part: bytearray, max_bytes: int) -> Iterator[bytes]:
    for start in range(0, len(part), max_bytes):
        end = start + max_bytes
        kind = MORE
        if end >= len(part):
            kind = LAST
        yield _encoder.encode((kind, memoryview(part)[start:end]))


def _join_fragments(parts: Iterable[bytes | memoryview]) -> Iterator[bytes | bytearray | memoryview]:
    """Reassembles the oversized snapshot parts that were split into fragments. Yields other parts unchanged."""
    fragments = bytearray()
    for part in parts:
        if len(part) > 1 and part[1] in {MORE, LAST}:
            fragments += _fragment_decoder.decode(part)[1]
            if part[1] == LAST:
                yield fragments
                fragments = bytearray()
        elif fragments:
            break
        else:
            yield part
    if fragments:
        raise ContentError("the last fragment of a split part is missing")


def _encode_pairs(kind: int, pairs: Mapping[str, Any], target_bytes: int) -> Iterator[bytearray]:
    encode_into = _encoder.encode_into
    count = 0
    part = bytearray(_PART_HEADER_BYTES)
    for key, value in pairs.items():
        encode_into(key, part, -1)
        if type(value) is Grown:
            _append_list(value, part)
        else:
            encode_into(value, part, -1)
        count += 1
        if len(part) >= target_bytes:
            yield _fill_in_header(kind, count, part)
            count = 0
            part = bytearray(_PART_HEADER_BYTES)
    if count:
        yield _fill_in_header(kind, count, part)


def _append_list(value: Grown, part: bytearray) -> None:
    """Appends the MessagePack encoding of a long list to `part`.

    The list is encoded a chunk at a time, so that other threads never wait long for the GIL.
    """
    part += _encode_list_header(len(value))
    for chunk in value.chunks:
        part += memoryview(_encoder.encode(chunk))[len(_encode_list_header(len(chunk))) :]


def _encode_list_header(length: int) -> bytes:
    """Returns the MessagePack header for an array of the given length."""
    if length < 16:
        return bytes((0x90 | length,))  # MessagePack's fixarray format
    if length < 1 << 16:
        return b"\xdc" + length.to_bytes(2, "big")  # MessagePack's array 16 format
    return b"\xdd" + length.to_bytes(4, "big")  # MessagePack's array 32 format


def _fill_in_header(kind: int, count: int, part: bytearray) -> bytearray:
    part[:_PART_HEADER_BYTES] = bytes((0x92, kind, 0xDF)) + count.to_bytes(4, "big")
    return part


def _chunk_lists(pairs: dict[str, Any]) -> None:
    """Replaces each plain list in `pairs` with a `Grown` list, which supports cheap appends."""
    for key, value in pairs.items():
        if type(value) is list:
            pairs[key] = Grown.from_list(value)


def decode_snapshot_parts(parts: Iterable[bytes | memoryview]) -> tuple[SortedStore, dict[str, SavedSession]]:
    """Decodes a snapshot into its key-value data and client sessions. Raises ContentError if a part is invalid."""
    data = SortedStore()
    sessions: dict[str, SavedSession] = {}
    try:
        for part in _join_fragments(parts):
            if part[1:2] == bytes((SESSIONS,)):
                sessions.update(_sessions_decoder.decode(part)[1])
            else:
                pairs = _data_decoder.decode(part)[1]
                # An append to a plain list value copies the whole list, so store huge lists in chunks instead. Only a
                # snapshot part larger than MAX_PART_BYTES can contain a huge list, so skip the smaller parts.
                if len(part) > MAX_PART_BYTES:
                    _chunk_lists(pairs)
                data.add_all(pairs)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ContentError(f"invalid snapshot part: {error}") from error
    return data, sessions


def start_snapshot_digest(last_entry: Base, configuration: IndexedConfiguration) -> hashlib.blake2b:
    """Returns a hash object seeded with a snapshot's metadata. Adding the content to it yields the snapshot's id."""
    return hashlib.blake2b(_encoder.encode((last_entry, configuration)), digest_size=DIGEST_BYTES)
