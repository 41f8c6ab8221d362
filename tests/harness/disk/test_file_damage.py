"""Tests that damage hits a file's data instead of its preallocated space, can be undone, and reaches all files."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from splitbrain.harness.disk.damage_targets import (
    ANY_FILE,
    DamageChooser,
    DamageRequest,
    group_damageable_files_by_name_pattern,
)
from splitbrain.harness.disk.data_folder_backup import DataFolderCopy, list_regular_files
from splitbrain.harness.disk.file_damage import (
    DamageKind,
    file_size_without_trailing_zeros,
    find_nonzero_byte_at_relative_position,
    iter_changed_block_offsets,
    plan_bit_flip,
    plan_reverting_block_to_old_data,
    plan_truncation,
)
from splitbrain.harness.disk.sparse_files import BLOCK_BYTES

CONTENT = bytes(range(1, 256)) * 50


def write_files(folder: Path, contents: dict[str, bytes]) -> None:
    for name, content in contents.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)


def read_files(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in list_regular_files(folder)}


def write_sparse_file(path: Path, pieces: dict[int, bytes]) -> None:
    with path.open("wb") as file:
        for offset, content in pieces.items():
            file.seek(offset)
            file.write(content)
        file.truncate(100 * BLOCK_BYTES)


def make_chooser(folder: Path, pattern: str = ANY_FILE, tries: dict[str, int] | None = None) -> DamageChooser:
    return DamageChooser(
        group_damageable_files_by_name_pattern(list_regular_files(folder), folder, pattern), tries or {}, None
    )


@pytest.mark.parametrize(
    "pieces",
    [{}, {0: bytes(10)}, {0: b"a\0b"}, {0: b"a" + bytes(3 * BLOCK_BYTES)}, {0: b"a", 50 * BLOCK_BYTES - 1: b"bc\0"}],
)
def test_only_trailing_zeros_and_holes_count_as_padding(tmp_path, pieces):
    write_sparse_file(tmp_path / "log", pieces)
    assert file_size_without_trailing_zeros(tmp_path / "log") == len((tmp_path / "log").read_bytes().rstrip(b"\0"))


def test_every_place_is_a_byte_with_data(tmp_path):
    write_sparse_file(tmp_path / "db", {5: b"a\0b", 40 * BLOCK_BYTES: bytes(BLOCK_BYTES) + b"cd"})
    offsets = [find_nonzero_byte_at_relative_position(tmp_path / "db", place) for place in (0, 0.25, 0.5, 0.75, 1)]
    assert offsets == [5, 7, 41 * BLOCK_BYTES, 41 * BLOCK_BYTES + 1, 41 * BLOCK_BYTES + 1]


def test_flip_changes_one_bit_and_is_undone_unless_store_has_rewritten_the_file(tmp_path):
    path = tmp_path / "log"
    path.write_bytes(CONTENT)
    flip = plan_bit_flip(path, 100, bit=3)
    assert not flip.has_changed_file()
    flip.apply()
    assert path.read_bytes() == CONTENT[:100] + bytes([CONTENT[100] ^ 8]) + CONTENT[101:]
    assert flip.describe("log") == "flipped bit 3 of byte 100 of log"
    assert flip.undo()
    assert path.read_bytes() == CONTENT
    flip.apply()
    path.write_bytes(CONTENT[::-1])
    assert not flip.undo()
    assert path.read_bytes() == CONTENT[::-1]


def test_truncation_is_undone_with_the_preallocated_space_unless_store_has_appended(tmp_path):
    path, original = tmp_path / "log", CONTENT + bytes(9000)
    path.write_bytes(original)
    truncation = plan_truncation(path, 500)
    truncation.apply()
    assert path.read_bytes() == CONTENT[:500]
    assert truncation.undo()
    assert path.read_bytes() == original
    truncation.apply()
    path.write_bytes(CONTENT[:500] + b"new")
    assert not truncation.undo()


def test_old_block_has_content_that_the_file_really_had(tmp_path):
    path, earlier = tmp_path / "log", tmp_path / "earlier"
    earlier.write_bytes(CONTENT[: BLOCK_BYTES + 100])
    path.write_bytes(CONTENT)
    # The first block has not changed, and the file did not have its third and fourth block yet.
    assert list(iter_changed_block_offsets(path, earlier)) == [BLOCK_BYTES]
    old_block = plan_reverting_block_to_old_data(path, earlier, BLOCK_BYTES)
    old_block.apply()
    assert path.read_bytes() == earlier.read_bytes().ljust(2 * BLOCK_BYTES, b"\0") + CONTENT[2 * BLOCK_BYTES :]
    assert old_block.undo()
    assert path.read_bytes() == CONTENT


def test_kinds_of_file_take_turns_and_configuration_is_spared(tmp_path):
    logs = {f"wal/{number}.wal": CONTENT for number in range(30)}
    write_files(tmp_path, {**logs, "meta": b"7", "snap/9.snap": b"state", "empty.tmp": bytes(50), "my.conf": b"a=1"})
    tries: Counter[str] = Counter()
    for seed in range(6):
        chosen = make_chooser(tmp_path, tries=tries).choose(DamageRequest(DamageKind.BIT_FLIP, ANY_FILE, 0.2, seed))
        tries[chosen.request.file] += 1
    assert tries == {"wal/*.wal": 2, "meta": 2, "snap/*.snap": 2}


def test_recorded_request_repeats_the_damage_whatever_was_tried_since(tmp_path):
    write_files(tmp_path, {f"{kind}/{number}": CONTENT for kind in ("wal", "snap") for number in range(9)})
    for seed in range(10):
        chosen = make_chooser(tmp_path).choose(DamageRequest(DamageKind.BIT_FLIP, ANY_FILE, 0.7, seed))
        kind = chosen.request.file
        assert make_chooser(tmp_path, kind, {kind: 5}).choose(chosen.request).damage == chosen.damage


def test_glob_selects_files_by_the_end_of_their_path(tmp_path):
    write_files(tmp_path, {"a/msgs/1.blk": b"x", "b/msgs/2.blk": b"x", "a/msgs/index.db": b"x"})
    assert sorted(make_chooser(tmp_path, "*.blk").paths_by_kind) == ["a/msgs/*.blk", "b/msgs/*.blk"]


@pytest.mark.parametrize(
    "kind, place, content, resembles_lost_write",
    [
        (DamageKind.BIT_FLIP, 0.3, CONTENT, False),
        (DamageKind.BIT_FLIP, 0.9, CONTENT, True),
        (DamageKind.BIT_FLIP, 0.3, b"one record" + bytes(9000), True),
        (DamageKind.TRUNCATION, 0.3, CONTENT, True),
    ],
    ids=["early flip", "late flip", "small file", "truncation"],
)
def test_only_a_flip_far_from_the_end_cannot_be_a_lost_write(tmp_path, kind, place, content, resembles_lost_write):
    write_files(tmp_path, {"log": content})
    chosen = make_chooser(tmp_path).choose(DamageRequest(kind, ANY_FILE, place, 0))
    assert chosen.resembles_lost_write == resembles_lost_write


def test_restored_folder_has_exactly_the_copied_files(tmp_path):
    data, contents = tmp_path / "data", {"wal/1.wal": CONTENT, "snap/1.snap": b"state"}
    write_files(data, contents)
    (data / "snap").chmod(0o700)
    backup = DataFolderCopy(data, tmp_path / "backup")
    (data / "snap/1.snap").unlink()
    (data / "snap").rmdir()
    write_files(data, {"wal/1.wal": b"short", "wal/1.wal.broken": CONTENT})
    backup.restore()
    assert read_files(data) == contents
    assert (data / "snap").stat().st_mode & 0o777 == 0o700
