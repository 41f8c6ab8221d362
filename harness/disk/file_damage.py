"""Damages a file of a node that is down: flips a bit, truncates the file, or reverts a block to its old content.

Stores often preallocate their logs, so much of a file may be zeros. Positions therefore count only the nonzero bytes:
the position 0.5 is the middle of the actual data. `harness/faults/storage/rot.py` decides which node and file are
damaged, and when.
"""

from __future__ import annotations

import enum
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from splitbrain.harness.disk.sparse_files import BLOCK_BYTES, iter_data_block_offsets

# Damage to a file is undone later only if the store has not rewritten that part of the file. To detect a rewrite, the
# damaged bytes are saved for comparison, together with this many bytes on each side.
CONTEXT_BYTES = 32


class DamageKind(enum.StrEnum):
    """Says how a file is damaged. The values are the names by which the user selects a kind of bit rot fault."""

    BIT_FLIP = "rot"
    TRUNCATION = "truncate"
    OLD_BLOCK = "old-block"


class FileDamage(msgspec.Struct):
    """Replaces the bytes `original` at `offset` of a file by `damaged`, and can undo that later."""

    kind: DamageKind
    path: Path
    offset: int
    original: bytes
    damaged: bytes
    original_size: int
    # Once the damage is done, this attribute holds the damaged bytes together with the bytes around them.
    damaged_with_context: bytes | None = None

    def apply(self) -> None:
        self._write(self.damaged, size_if_truncation=self.offset)
        self.damaged_with_context = self._read_with_context()

    def has_changed_file(self) -> bool:
        return _read_range(self.path, self.offset, len(self.original)) != self.original

    def undo(self) -> bool:
        """Restores the original bytes. Returns False if the store has rewritten or removed that part of the file."""
        if not self.path.is_file() or self._read_with_context() != self.damaged_with_context:
            return False
        self._write(self.original, size_if_truncation=self.original_size)
        return True

    def describe(self, file_name: str) -> str:
        """Returns a clause such as "flipped bit 3 of byte 1,024 of wal/1.log"."""
        match self.kind:
            case DamageKind.BIT_FLIP:
                bit = (self.original[0] ^ self.damaged[0]).bit_length() - 1
                return f"flipped bit {bit} of byte {self.offset:,} of {file_name}"
            case DamageKind.TRUNCATION:
                return f"truncated {file_name} from {self.original_size:,} to {self.offset:,} bytes"
            case DamageKind.OLD_BLOCK:
                return f"put back an earlier version of the block at byte {self.offset:,} of {file_name}"

    def _write(self, content: bytes, size_if_truncation: int) -> None:
        """Writes to the file but preserves its modification time, as real disk corruption would."""
        metadata = self.path.stat()
        with self.path.open("r+b") as file:
            file.seek(self.offset)
            file.write(content)
            if self.kind is DamageKind.TRUNCATION:
                file.truncate(size_if_truncation)
        # Only the file's owner may set its times.
        with suppress(PermissionError):
            os.utime(self.path, ns=(metadata.st_atime_ns, metadata.st_mtime_ns))

    def _read_with_context(self) -> bytes:
        start = max(0, self.offset - CONTEXT_BYTES)
        return _read_range(self.path, start, self.offset - start + len(self.damaged) + CONTEXT_BYTES)


def plan_bit_flip(path: Path, offset: int, bit: int) -> FileDamage:
    original = _read_range(path, offset, 1)
    return FileDamage(DamageKind.BIT_FLIP, path, offset, original, bytes([original[0] ^ 1 << bit]), path.stat().st_size)


def plan_truncation(path: Path, offset: int) -> FileDamage:
    lost_data = _read_range(path, offset, file_size_without_trailing_zeros(path) - offset)
    return FileDamage(DamageKind.TRUNCATION, path, offset, lost_data, b"", path.stat().st_size)


def plan_reverting_block_to_old_data(path: Path, earlier_copy: Path, offset: int) -> FileDamage:
    """Plans to reset one block of a file to its content in `earlier_copy`, as if later writes had been lost."""
    original = _read_range(path, offset, BLOCK_BYTES)
    old_block = _read_old_block(earlier_copy, offset, len(original))
    return FileDamage(DamageKind.OLD_BLOCK, path, offset, original, old_block, path.stat().st_size)


def iter_changed_block_offsets(path: Path, earlier_copy: Path) -> Iterator[int]:
    """Yields the offset of each block of a file that has changed since `earlier_copy` was made.

    Skips blocks that are all zeros, and blocks that have been appended since then.
    """
    if not earlier_copy.is_file():
        return
    earlier_size = earlier_copy.stat().st_size
    for offset, block in _iter_blocks_with_data(path):
        if offset < earlier_size and block != _read_old_block(earlier_copy, offset, len(block)):
            yield offset


def has_nonzero_bytes(path: Path) -> bool:
    return any(True for _ in _iter_blocks_with_data(path))


def count_nonzero_bytes(path: Path) -> int:
    """Returns the number of bytes in the file that are not zero."""
    return sum(len(block) - block.count(0) for _, block in _iter_blocks_with_data(path))


def find_nonzero_byte_at_relative_position(path: Path, fraction: float) -> int:
    """Returns the offset of the nonzero byte at a relative position in the file.

    Only nonzero bytes are counted. For example, a `fraction` of 0.5 gives the middle one of them.
    """
    total = count_nonzero_bytes(path)
    bytes_to_skip = min(int(fraction * total), total - 1)
    for offset, block in _iter_blocks_with_data(path):
        data_byte_count = len(block) - block.count(0)
        if bytes_to_skip < data_byte_count:
            return offset + [index for index, byte in enumerate(block) if byte][bytes_to_skip]
        bytes_to_skip -= data_byte_count
    raise ValueError(f"{path} holds no data")


def file_size_without_trailing_zeros(path: Path) -> int:
    return max((offset + len(block.rstrip(b"\0")) for offset, block in _iter_blocks_with_data(path)), default=0)


def _iter_blocks_with_data(path: Path) -> Iterator[tuple[int, bytes]]:
    """Yields the offset and the content of each block that is not all zeros.

    Holes in a sparse file are skipped without being read. Reading them would be slow. It would also put them into the
    page cache, and a later copy of the file would then mistake them for data.
    """
    with path.open("rb", buffering=0) as file:
        # Read-ahead is turned off, because it could load the holes of a sparse file into the page cache. SEEK_DATA
        # would then report those holes as data.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        for offset in iter_data_block_offsets(file.fileno(), 0, os.fstat(file.fileno()).st_size):
            block = os.pread(file.fileno(), BLOCK_BYTES, offset)
            if block != bytes(len(block)):
                yield offset, block


def _read_old_block(earlier_copy: Path, offset: int, length: int) -> bytes:
    """Reads a block from an earlier copy of a file. A partial last block is padded with zeros, as on a real disk."""
    return _read_range(earlier_copy, offset, length).ljust(length, b"\0")


def _read_range(path: Path, offset: int, length: int) -> bytes:
    with path.open("rb", buffering=0) as file:
        return os.pread(file.fileno(), length, offset)
