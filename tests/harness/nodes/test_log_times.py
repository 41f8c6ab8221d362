"""Tests that log lines get the times at which they were written, even if their files are rotated or shortened."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.harness.nodes import log_times
from splitbrain.harness.nodes.log_times import LogSizeRecorder, read_timestamped_lines


class FakeLoggingNode:
    """Writes logs into a node's folder, and records their sizes with a clock that the test controls."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.now_ns = folder, 0
        (folder / "data").mkdir()
        self.recorder = LogSizeRecorder([folder], lambda: self.now_ns)

    def append_to_log(self, name: str, text: str, at: int) -> None:
        """Appends text to a log, and records the log sizes at the time `at`."""
        with (self.folder / name).open("a") as file:
            file.write(text)
        self.now_ns = at
        self.recorder.record_sizes()

    def read_lines(self, since: int = 0, until: int = 1_000) -> list[tuple[int, str, str]]:
        return sorted(read_timestamped_lines(self.folder, since, until))


def test_line_gets_the_time_at_which_it_was_complete(tmp_path: Path) -> None:
    node = FakeLoggingNode(tmp_path)
    node.append_to_log("stderr.log", "one\ntw", at=10)
    node.append_to_log("stderr.log", "o\n", at=20)
    node.append_to_log("data/server.log", "three\n", at=30)
    assert node.read_lines() == [(10, "stderr.log", "one"), (20, "stderr.log", "two"), (30, "data/server.log", "three")]
    assert node.read_lines(15, 25) == [(20, "stderr.log", "two")]


def test_line_written_after_the_last_recording_is_skipped(tmp_path: Path) -> None:
    node = FakeLoggingNode(tmp_path)
    node.append_to_log("stderr.log", "one\n", at=10)
    (tmp_path / "stderr.log").write_text("one\nthe end\n")
    assert node.read_lines() == [(10, "stderr.log", "one")]


def test_rotated_log_has_only_the_times_since_the_rotation(tmp_path: Path) -> None:
    node = FakeLoggingNode(tmp_path)
    node.append_to_log("data/server.log", "long before\n", at=10)
    (tmp_path / "data" / "server.log").unlink()
    node.append_to_log("data/server.log", "new\n", at=20)
    assert node.read_lines() == [(20, "data/server.log", "new")]


def test_lines_after_a_truncation_marker_keep_their_times(tmp_path: Path) -> None:
    node = FakeLoggingNode(tmp_path)
    for number in range(1, 5):
        node.append_to_log("stderr.log", f"line {number}\n", at=number)
    (tmp_path / "stderr.log").write_text("line 1\n\n[14 bytes were left out here]\nline 4\n")
    assert node.read_lines() == [(1, "stderr.log", "line 1"), (4, "stderr.log", "line 4")]


def test_binary_files_and_files_that_are_not_logs_are_skipped(tmp_path: Path) -> None:
    node = FakeLoggingNode(tmp_path)
    (tmp_path / "data" / "000001.log").write_bytes(b"\0\1\2\n")
    (tmp_path / "data" / "catalog.db").write_text("catalogue\n")
    node.append_to_log("stderr.log", "", at=10)
    assert node.read_lines() == []


def test_damaged_line_in_the_size_record_is_ignored(tmp_path: Path) -> None:
    node = FakeLoggingNode(tmp_path)
    node.append_to_log("stderr.log", "one\n", at=10)
    with (tmp_path / "log-times.jsonl").open("a") as file:
        file.write('["stderr.log",')
    assert node.read_lines() == [(10, "stderr.log", "one")]
    assert list(read_timestamped_lines(tmp_path / "elsewhere", 0, 1)) == []


def test_search_for_new_logs_is_rate_limited_if_each_write_creates_a_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, search_count = FakeLoggingNode(tmp_path), 0

    def fake_slow_search(_data: Path) -> Iterator[Path]:
        nonlocal search_count
        search_count += 1
        node.now_ns += 20_000_000
        return iter(())

    monkeypatch.setattr(log_times, "_find_logs_in_data_folder", fake_slow_search)
    for number in range(1_000):  # These iterations add up to five seconds.
        (tmp_path / "data" / f"key-{number}").touch()
        node.now_ns += 5_000_000
        node.recorder.record_sizes()
    assert 3 <= search_count <= 8, "more frequent scans would take CPU time away from the clients"
