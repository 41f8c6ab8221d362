"""Tests the comparison of the nodes' disks after a run."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.analysis.raft.disk_comparison import (
    NOTHING_COMMITTED,
    DiskComparison,
    compare_raft_logs_on_disk,
)
from splitbrain.raftnode.files import LocalFiles
from splitbrain.raftnode.log import Log
from splitbrain.raftnode.messages import NO_LOG, Entry, HardState, Persist, Put
from splitbrain.raftnode.storage import DURABLE, open_log

NODES = ("n1", "n2", "n3")


def make_entry(term: int, value: int) -> Entry:
    return Entry(term, Put("x", value))


def write_node_log(nodes_dir: Path, node: str, *entries: Entry) -> Log:
    """Creates a node's data directory with these entries, and returns them as a log."""
    wal, _ = open_log(LocalFiles(), str(nodes_dir / node / "data"), node, "c", DURABLE)
    wal.write([Persist(1, HardState(9, ""), 1, entries, NO_LOG)])
    wal.close()
    return Log(entries)


def read_all_files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_matching_disks_have_no_findings_and_stay_unchanged(tmp_path: Path) -> None:
    entries = (make_entry(1, 1), make_entry(1, 2), make_entry(2, 3))
    log = write_node_log(tmp_path, "n1", *entries)
    write_node_log(tmp_path, "n2", *entries)
    write_node_log(tmp_path, "n3", *entries[:2])
    files_before = read_all_files(tmp_path)
    comparison, _ = compare_raft_logs_on_disk(tmp_path, (3, log.digest_at(3)))
    assert comparison == DiskComparison(NODES, 3)
    assert read_all_files(tmp_path) == files_before


def test_commit_on_a_minority_of_disks_violates_durability(tmp_path: Path) -> None:
    log = write_node_log(tmp_path, "n1", make_entry(1, 1), make_entry(1, 2))
    write_node_log(tmp_path, "n2", make_entry(1, 1))
    write_node_log(tmp_path, "n3", make_entry(1, 1))
    comparison, _ = compare_raft_logs_on_disk(tmp_path, (2, log.digest_at(2)))
    assert comparison.messages == ("durability: index 2 was committed, and of 3 disks n1 has it",)


def test_same_entry_after_different_prefixes_violates_log_matching(tmp_path: Path) -> None:
    for node, first_value in zip(NODES, (1, 1, 7), strict=True):
        write_node_log(tmp_path, node, make_entry(1, first_value), make_entry(2, 2))
    comparison, _ = compare_raft_logs_on_disk(tmp_path, NOTHING_COMMITTED)
    assert comparison.messages == (
        "log-matching: the disks of n1 and n3 have different logs up to index 2 of term 2",
        "log-matching: the disks of n2 and n3 have different logs up to index 2 of term 2",
    )


@pytest.mark.parametrize("excluded_nodes, rules", [((), ["recovery"]), (("n2",), [])])
def test_corrupt_disk_is_a_violation_unless_a_fault_corrupted_it(
    excluded_nodes: tuple[str, ...], rules: list[str], tmp_path: Path
) -> None:
    for node in NODES:
        write_node_log(tmp_path, node, make_entry(1, 1), make_entry(1, 2))
    (segment,) = (tmp_path / "n2" / "data").glob("log-*.wal")
    content = bytearray(segment.read_bytes())
    content[10] ^= 1
    segment.write_bytes(content)
    comparison, _ = compare_raft_logs_on_disk(tmp_path, NOTHING_COMMITTED, excluded_nodes)
    assert [finding.rule for finding in comparison.findings] == rules


def test_data_directory_without_a_known_log_is_a_read_error_and_no_violation(tmp_path: Path) -> None:
    (tmp_path / "n1" / "data").mkdir(parents=True)
    comparison, _ = compare_raft_logs_on_disk(tmp_path, (5, "aa"))
    assert (comparison.readable_nodes, comparison.findings) == ((), ())
    assert comparison.read_errors == (f"n1: {tmp_path}/n1/data has no log",)
