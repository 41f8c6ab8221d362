"""Tests which of the nodes' files a run keeps."""

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from splitbrain.harness import run_pruning
from splitbrain.harness.run_dir import MIB, RunFolder
from splitbrain.harness.run_pruning import prune_node_files


def test_pruning_keeps_events_and_the_log_lines_around_the_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run_pruning, "MAX_NODE_FILES_BYTES", 40_000)
    monkeypatch.setattr(run_pruning, "MAX_LOG_BYTES", 9_000)
    folder = RunFolder(tmp_path, "runs", "x")
    node = folder.path / "nodes" / "n1"
    (node / "data").mkdir(parents=True)
    start = datetime(2026, 12, 22, 23, 59, 0, tzinfo=UTC)
    lines = [f"{start + timedelta(seconds=number / 10):%Y-%m-%d %H:%M:%S} line {number}\n" for number in range(6000)]
    files = {
        "stdout.log": "".join(lines).encode(),
        "events.jsonl": b"e" * 50_000,
        "data/small": b"s" * 20_000,
        "data/large": b"l" * 100_000,
        "data/wal.log": b"\0" * 60_000,
    }
    for name, content in files.items():
        (node / name).write_bytes(content)
    failure_time = start + timedelta(hours=2, seconds=400)  # A node may log in another time zone.
    removed_bytes = prune_node_files(folder.path, failure_time.timestamp)
    remaining_files = {str(path.relative_to(node)) for path in node.rglob("*") if path.is_file()}
    assert remaining_files == {"stdout.log", "events.jsonl", "data/small"}
    log = (node / "stdout.log").read_text()
    assert all(f"line {number}\n" in log for number in (0, 3960, 4000, 5999))
    assert ("line 2000\n" in log, "line 3000\n" in log) == (False, False)
    listing = (folder.path / "nodes" / "left-out.txt").read_text()
    assert "100000 bytes of n1/data/large\n" in listing
    assert "n1/stdout.log" in listing
    assert removed_bytes == 160_000 + len(files["stdout.log"]) - len(log)
    assert prune_node_files(folder.path, failure_time.timestamp) == 0


@pytest.mark.parametrize("rest, is_kept", [(b"\0", True), (b"x", False)], ids=["preallocated", "filled"])
def test_journal_counts_with_the_space_that_it_needs(tmp_path, monkeypatch, rest, is_kept):
    monkeypatch.setattr(run_pruning, "MAX_NODE_FILES_BYTES", MIB)
    journal, content = tmp_path / "nodes/n1/data/journal", b"entry".ljust(2 * MIB, rest)
    journal.parent.mkdir(parents=True)
    journal.write_bytes(content)
    assert bool(prune_node_files(tmp_path, float)) is not is_kept
    assert [path.read_bytes() == content for path in journal.parent.iterdir()] == [True] * is_kept


def test_huge_sparse_file_is_left_out_since_a_copy_would_fill_it(tmp_path):
    huge = tmp_path / "nodes/n1/data/huge"
    huge.parent.mkdir(parents=True)
    huge.touch()
    os.truncate(huge, 2**36)
    assert prune_node_files(tmp_path, float)
    assert not huge.exists()


def test_users_linked_file_is_not_shortened(tmp_path, monkeypatch):
    monkeypatch.setattr(run_pruning, "MAX_NODE_FILES_BYTES", 40_000)
    monkeypatch.setattr(run_pruning, "MAX_LOG_BYTES", 9_000)
    original, link, content = tmp_path / "seed.txt", tmp_path / "nodes/n1/data/seed.txt", "row\n" * 20_000
    original.write_text(content)
    link.parent.mkdir(parents=True)
    link.hardlink_to(original)
    prune_node_files(tmp_path, float)
    assert (original.read_text() == content, link.stat().st_size < 10_000) == (True, True)
