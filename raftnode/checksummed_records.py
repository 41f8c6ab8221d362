"""Defines the record format of the node's log and snapshot files.

    u32 payload length | u32 checksum | u32 checksum of the previous record | payload          (little-endian)

The checksum is the crc32c of the rest of the record, so a record can be recognized at any offset.

As in etcd's log, each record also includes the previous record's checksum. So recovery notices if a record was lost,
duplicated or moved.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from crc32c import crc32c

# The advice that a node prints when its data is damaged. Do not change the part before the semicolon, because the
# harness searches the node's output for it.
DATA_LOSS_ADVICE = (
    "what this node has promised is lost; bring it back under another id, with an empty directory and --join"
)
NO_RECORD = 0  # The first record has no predecessor, and stores this value as the previous checksum.
_LENGTH_AND_CHECKSUM = struct.Struct("<II")
_PREVIOUS_CHECKSUM = struct.Struct("<I")
_LENGTH_HIGH_BYTE = 3  # the offset of the length's most significant byte within a record
RECORD_HEAD_SIZE = _LENGTH_AND_CHECKSUM.size + _PREVIOUS_CHECKSUM.size

ChecksumTest = Callable[[int, int], bool]
"""Decides whether a record is valid, given its computed checksum and its stored checksum."""


def checksums_match(computed: int, stored: int) -> bool:
    """Returns whether a record's stored checksum equals the checksum computed from its contents."""
    return computed == stored


class StorageError(Exception):
    """The node must not start on this data directory. The message gives the reason."""


class DamagedError(StorageError):
    """Data on disk is lost or corrupt. The node must stop, because it may have forgotten votes or log entries."""


class ForeignError(StorageError):
    """The data directory belongs to another node or cluster, has an unknown format, or is locked by a process."""


def encode_record(previous_checksum: int, payload: bytes, salt: int = 0) -> tuple[bytes, int]:
    """Returns the encoded record and its checksum. The caller needs that checksum to encode the next record.

    `salt` is a secret initial value for the checksum, or 0 for none. Without it, a client could write a value whose
    bytes look like a valid record, and mislead crash recovery.
    """
    link = _PREVIOUS_CHECKSUM.pack(previous_checksum)
    checksum = crc32c(payload, crc32c(link, salt))
    return _LENGTH_AND_CHECKSUM.pack(len(payload), checksum) + link + payload, checksum


@dataclass(frozen=True, slots=True)
class Record:
    """A valid record that was read from a file."""

    previous_checksum: int
    checksum: int
    payload: memoryview
    end: int  # the offset just past the record


def read_record(is_intact: ChecksumTest, data: memoryview, offset: int, salt: int = 0) -> Record | None:
    """Returns the record at `offset`, or None if there is no complete record with a valid checksum."""
    start = offset + RECORD_HEAD_SIZE
    if start > len(data):
        return None
    length, checksum = _LENGTH_AND_CHECKSUM.unpack_from(data, offset)
    end = start + length
    if (
        length == 0
        or end > len(data)
        or not is_intact(crc32c(data[offset + _LENGTH_AND_CHECKSUM.size : end], salt), checksum)
    ):
        return None
    (previous_checksum,) = _PREVIOUS_CHECKSUM.unpack_from(data, offset + _LENGTH_AND_CHECKSUM.size)
    return Record(previous_checksum, checksum, data[start:end], end)


def iterate_records(
    is_intact: ChecksumTest, data: memoryview, offset: int, previous_checksum: int, salt: int = 0
) -> Iterator[Record]:
    """Yields consecutive records, starting at `offset`.

    Stops at the first record that is invalid, or that does not contain the checksum of the record before it.
    """
    while (
        record := read_record(is_intact, data, offset, salt)
    ) is not None and record.previous_checksum == previous_checksum:
        yield record
        offset, previous_checksum = record.end, record.checksum


def find_valid_record(
    is_intact: ChecksumTest, data: memoryview, start: int, payload_pattern: bytes, salt: int = 0
) -> int | None:
    """Returns the offset of the first valid record at or after `start`, or None if there is none.

    Recovery uses this to search the bytes after a corrupt record. The corrupt record's length cannot be trusted, so the
    next record could start anywhere.
    """
    # Computing a checksum at every offset would take minutes. So a regular expression first finds the likely offsets:
    # those with a plausible length, and a payload that starts with `payload_pattern`.
    max_high_byte = min((len(data) - start) >> 24, 255)
    high_bytes = re.escape(bytes(range(max_high_byte + 1)))
    # The two checksums take the 8 bytes between the length and the payload.
    candidate = re.compile(b"[%b](?=.{8}(?:%b))" % (high_bytes, payload_pattern), re.DOTALL)
    for match in candidate.finditer(data, start + _LENGTH_HIGH_BYTE):
        offset = match.start() - _LENGTH_HIGH_BYTE
        if read_record(is_intact, data, offset, salt) is not None:
            return offset
    return None
