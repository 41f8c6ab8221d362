"""Tests that bit rot hits a file's data instead of its preallocated space, and that the flip can be undone."""

from __future__ import annotations

import pytest

from splitbrain.harness.faults.bitrot import READ_CHUNK_BYTES, BitFlip, file_size_without_trailing_zeros


@pytest.mark.parametrize(
    "pieces",
    [
        {},
        {0: bytes(10)},
        {0: b"a\0b"},
        {0: b"a" + bytes(3 * READ_CHUNK_BYTES)},
        {0: b"a", 5 * READ_CHUNK_BYTES - 1: b"bc\0"},
    ],
)
def test_only_trailing_zeros_and_holes_count_as_padding(tmp_path, pieces):
    path = tmp_path / "log"
    with path.open("wb") as file:
        for offset, content in pieces.items():
            file.seek(offset)
            file.write(content)
        file.truncate(10 * READ_CHUNK_BYTES)
    assert file_size_without_trailing_zeros(path) == len(path.read_bytes().rstrip(b"\0"))


def test_flipped_bit_is_restored_unless_store_has_rewritten_the_file(tmp_path):
    path, original = tmp_path / "log", bytes(range(1, 256)) * 20
    path.write_bytes(original)
    bit_flip = BitFlip.locate_in_largest_file(tmp_path, 0.3)
    bit_flip.flip_bit()
    assert path.read_bytes() != original
    bit_flip.restore_bit()
    assert path.read_bytes() == original
    bit_flip.flip_bit()
    path.write_bytes(original)  # The store repairs the file from a replica.
    bit_flip.restore_bit()
    assert path.read_bytes() == original
