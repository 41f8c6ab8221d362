"""Bit rot aims at a file's data, not at the space that is allocated ahead."""

from __future__ import annotations

import pytest

from splitbrain.harness.faults.bitrot import CHUNK_BYTES, size_without_padding


@pytest.mark.parametrize(
    "pieces",
    [{}, {0: bytes(10)}, {0: b"a\0b"}, {0: b"a" + bytes(3 * CHUNK_BYTES)}, {0: b"a", 5 * CHUNK_BYTES - 1: b"bc\0"}],
)
def test_only_the_zeros_and_holes_at_the_end_are_padding(tmp_path, pieces):
    path = tmp_path / "log"
    with path.open("wb") as file:
        for offset, content in pieces.items():
            file.seek(offset)
            file.write(content)
        file.truncate(10 * CHUNK_BYTES)
    assert size_without_padding(path) == len(path.read_bytes().rstrip(b"\0"))
