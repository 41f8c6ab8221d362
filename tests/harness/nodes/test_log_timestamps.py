"""Lines of logs have the times at which they came, whatever becomes of their files."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.harness.nodes import log_timestamps
from splitbrain.harness.nodes.log_timestamps import LogSizeRecorder, read_timestamped_lines


class Node:
    """A node's folder, and a clock that moves when it writes."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.now = folder, 0
        (folder / "data").mkdir()
        self.times = LogSizeRecorder([folder], lambda: self.now)

    def write(self, name: str, text: str, at: int) -> None:
        """Appends to a log at a moment."""
        with (self.folder / name).open("a") as file:
            file.write(text)
        self.now = at
        self.times.record_sizes()

    def lines(self, since: int = 0, until: int = 1_000) -> list[tuple[int, str, str]]:
        return sorted(read_timestamped_lines(self.folder, since, until))


def test_a_line_has_the_time_at_which_it_was_whole(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.write("stderr.log", "one\ntw", at=10)
    node.write("stderr.log", "o\n", at=20)
    node.write("data/server.log", "three\n", at=30)
    assert node.lines() == [(10, "stderr.log", "one"), (20, "stderr.log", "two"), (30, "data/server.log", "three")]
    assert node.lines(15, 25) == [(20, "stderr.log", "two")]


def test_what_came_after_the_last_look_has_no_time(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.write("stderr.log", "one\n", at=10)
    (tmp_path / "stderr.log").write_text("one\nthe end\n")
    assert node.lines() == [(10, "stderr.log", "one")]


def test_a_log_that_was_begun_anew_is_read_from_there_on(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.write("data/server.log", "long before\n", at=10)
    (tmp_path / "data" / "server.log").unlink()
    node.write("data/server.log", "new\n", at=20)
    assert node.lines() == [(20, "data/server.log", "new")]


def test_lines_behind_what_was_left_out_keep_their_times(tmp_path: Path) -> None:
    node = Node(tmp_path)
    for number in range(1, 5):
        node.write("stderr.log", f"line {number}\n", at=number)
    (tmp_path / "stderr.log").write_text("line 1\n\n[14 bytes were left out here]\nline 4\n")
    assert node.lines() == [(1, "stderr.log", "line 1"), (4, "stderr.log", "line 4")]


def test_what_is_no_log_or_no_text_is_left_out(tmp_path: Path) -> None:
    node = Node(tmp_path)
    (tmp_path / "data" / "000001.log").write_bytes(b"\0\1\2\n")
    (tmp_path / "data" / "catalog.db").write_text("catalogue\n")
    node.write("stderr.log", "", at=10)
    assert node.lines() == []


def test_a_damaged_note_costs_nothing_but_itself(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.write("stderr.log", "one\n", at=10)
    with (tmp_path / "log-times.jsonl").open("a") as file:
        file.write('["stderr.log",')
    assert node.lines() == [(10, "stderr.log", "one")]
    assert list(read_timestamped_lines(tmp_path / "elsewhere", 0, 1)) == []


def test_a_store_that_makes_a_file_with_each_write_is_not_searched_all_the_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, searches = Node(tmp_path), 0

    def search(_data: Path) -> Iterator[Path]:
        nonlocal searches
        searches += 1
        node.now += 20_000_000
        return iter(())

    monkeypatch.setattr(log_timestamps, "_logs_in", search)
    for number in range(1_000):  # five seconds
        (tmp_path / "data" / f"key-{number}").touch()
        node.now += 5_000_000
        node.times.record_sizes()
    assert 3 <= searches <= 8, "it would take the time that clients need"
