"""What nodes have left on their disks is compared when a run is over; each thing that can be wrong is found."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.analysis.raft.disks import DiskComparison, compare_disks
from splitbrain.raftnode.files import LocalFiles
from splitbrain.raftnode.log import Log
from splitbrain.raftnode.messages import NO_LOG, Entry, HardState, Persist, Put
from splitbrain.raftnode.storage import DURABLE, open_log

NAMES = ("n1", "n2", "n3")


def entry(term: int, value: int) -> Entry:
    return Entry(term, Put("x", value))


def write(folder: Path, node: str, *entries: Entry) -> Log:
    """A node's disk with this log."""
    data = folder / node / "data"
    log, _ = open_log(LocalFiles(), str(data), node, "c", DURABLE)
    log.write([Persist(1, HardState(9, ""), 1, entries, NO_LOG)])
    log.close()
    return Log(entries)


def test_disks_that_agree(tmp_path: Path) -> None:
    one, two, three = entry(1, 1), entry(1, 2), entry(2, 3)
    log = write(tmp_path, "n1", one, two, three)
    write(tmp_path, "n2", one, two, three)
    write(tmp_path, "n3", one, entry(1, 2))
    before = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    assert compare_disks(tmp_path, (3, log.digest_at(3)))[0] == DiskComparison(NAMES, 3)
    assert {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()} == before


def test_a_commit_that_most_disks_lack(tmp_path: Path) -> None:
    log = write(tmp_path, "n1", entry(1, 1), entry(1, 2))
    write(tmp_path, "n2", entry(1, 1))
    write(tmp_path, "n3", entry(1, 1))
    (sentence,) = compare_disks(tmp_path, (2, log.digest_at(2)))[0].messages
    assert sentence == "durability: index 2 was committed, and of 3 disks n1 has it"


def test_the_same_entry_behind_different_logs(tmp_path: Path) -> None:
    for node, first in zip(NAMES, (1, 1, 7), strict=True):
        write(tmp_path, node, entry(1, first), entry(2, 2))
    broken = compare_disks(tmp_path, (0, ""))[0].messages
    assert broken == tuple(
        f"log-matching: on their disks {node} and n3 have index 2 of term 2 behind different logs" for node in NAMES[:2]
    )


@pytest.mark.parametrize("fault", [(), ("n2",)])
def test_a_disk_on_which_its_node_would_not_start(fault: tuple[str, ...], tmp_path: Path) -> None:
    for node in NAMES:
        write(tmp_path, node, entry(1, 1), entry(1, 2))
    (segment,) = (tmp_path / "n2" / "data").glob("log-*.wal")
    content = segment.read_bytes()
    segment.write_bytes(content[:10] + bytes([content[10] ^ 1]) + content[11:])
    broken = compare_disks(tmp_path, (0, ""), fault)[0].messages
    assert [sentence.partition(":")[0] for sentence in broken] == ([] if fault else ["recovery"])


def test_disks_of_another_build_prove_nothing(tmp_path: Path) -> None:
    (tmp_path / "n1" / "data").mkdir(parents=True)
    found, _ = compare_disks(tmp_path, (5, "aa"))
    assert (found.readable_nodes, found.messages) == ((), ())
    assert found.read_errors == (f"n1: {tmp_path}/n1/data has no log",)
