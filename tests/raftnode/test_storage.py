"""Tests the write-ahead log: synced data survives any torn write, and damage is never mistaken for a torn write.

As in etcd's log, a bad last record is truncated, and a bad record in the middle stops the node.
"""

from __future__ import annotations

import itertools
import os
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.raftnode.checksummed_records import NO_RECORD, encode_record
from splitbrain.raftnode.files import LocalFiles
from splitbrain.raftnode.messages import Append, Entry, HardState, Identity, Noop, Persist, Put
from splitbrain.raftnode.storage import (
    DURABLE,
    FIRST_SEGMENT_NAME,
    MAGIC,
    DamagedError,
    ForeignError,
    Recovered,
    WriteAheadLog,
    encode_batch,
    open_log,
    read_as_it_is,
)
from splitbrain.raftnode.storage_threads import LogWriterThread
from tests.support.sampling import tiered_params


class UnlockedFiles(LocalFiles):
    """Skips locking, because the lock from before a simulated restart is still held by this process."""

    def lock(self, path: str) -> None:
        pass


def open_test_log(directory: Path) -> tuple[WriteAheadLog, Recovered]:
    return open_log(UnlockedFiles(), str(directory), "n1", "c", DURABLE)


def recover(directory: Path) -> Recovered:
    log, recovered = open_test_log(directory)
    log.close()
    return recovered


def make_entry(term: int, value: object) -> Entry:
    return Entry(term, Put("k", value), Identity("s1", 1))


BATCHES = [
    [Persist(1, HardState(1, "n1"))],
    [Persist(2, HardState(1, "n1"), 1, (Entry(1, Noop()), make_entry(1, "a"), make_entry(1, "b")))],
    [Persist(3, HardState(2, "")), Persist(4, HardState(2, "n2"), 3, (make_entry(2, {"x": [1, None, 2.5]}),))],
    [Persist(5, HardState(3, ""), 2)],
    [Persist(6, HardState(3, ""), 2, (Entry(3, Append("l", 7)), make_entry(3, "end")))],
]
STATES: list[tuple[HardState, tuple[Entry, ...]]] = [
    (HardState(0, ""), ()),
    (HardState(1, "n1"), ()),
    (HardState(1, "n1"), (Entry(1, Noop()), make_entry(1, "a"), make_entry(1, "b"))),
    (HardState(2, "n2"), (Entry(1, Noop()), make_entry(1, "a"), make_entry(2, {"x": [1, None, 2.5]}))),
    (HardState(3, ""), (Entry(1, Noop()),)),
    (HardState(3, ""), (Entry(1, Noop()), Entry(3, Append("l", 7)), make_entry(3, "end"))),
]


def write_batches(directory: Path) -> list[int]:
    """Writes all of BATCHES. Returns the file's size after the header and after each batch."""
    log, _ = open_test_log(directory)
    path = directory / FIRST_SEGMENT_NAME
    sizes = [path.stat().st_size]
    for batch in BATCHES:
        log.write(batch)
        sizes.append(path.stat().st_size)
    log.close()
    return sizes


def get_state(recovered: Recovered) -> tuple[HardState, tuple[Entry, ...]]:
    return recovered.hard_state, recovered.entries


def test_a_new_directory_is_empty_and_counts_its_starts(tmp_path: Path) -> None:
    first = recover(tmp_path / "new" / "deep")
    assert get_state(first) == STATES[0]
    assert first.torn is None
    assert first.starts == 1
    assert recover(tmp_path / "new" / "deep").starts == 2


def test_written_batches_are_recovered(tmp_path: Path) -> None:
    """Includes truncations and the entries that replace truncated ones: the later record wins."""
    sizes = write_batches(tmp_path)
    for size, expected in zip(reversed(sizes), reversed(STATES), strict=True):
        os.truncate(tmp_path / FIRST_SEGMENT_NAME, size)
        recovered = recover(tmp_path)
        assert get_state(recovered) == expected
        assert recovered.torn is None


@pytest.mark.parametrize("last", range(1, len(BATCHES) + 1))
def test_any_truncation_of_the_last_record_is_a_torn_tail_and_later_appends_survive(tmp_path: Path, last: int) -> None:
    """The last record may hold a hard state, entries, several persists, a truncation, or a truncation with entries.

    A torn tail that is skipped but not truncated hides later records, as the planted bug appends-after-torn-tail shows.
    """
    sizes = write_batches(tmp_path)
    path = tmp_path / FIRST_SEGMENT_NAME
    original = path.read_bytes()
    for size in range(sizes[last - 1] + 1, sizes[last]):
        path.write_bytes(original[:size])
        log, recovered = open_test_log(tmp_path)
        assert get_state(recovered) == STATES[last - 1]
        assert recovered.torn is not None
        assert (recovered.torn.offset, recovered.torn.lost) == (sizes[last - 1], size - sizes[last - 1])
        assert path.stat().st_size == sizes[last - 1]
        log.write(BATCHES[last - 1])
        log.close()
        recovered_again = recover(tmp_path)
        assert get_state(recovered_again) == STATES[last]
        assert recovered_again.torn is None
        assert path.read_bytes() == original[: sizes[last]], "the chain of checksums goes on as if nothing had happened"


def test_last_record_with_zeroed_sectors_is_a_torn_tail(tmp_path: Path) -> None:
    """A disk may store any part of the last write, so zeros at either end of the record also make a torn tail."""
    sizes = write_batches(tmp_path)
    path = tmp_path / FIRST_SEGMENT_NAME
    original = path.read_bytes()
    start, end = sizes[-2], sizes[-1]
    for middle in range(start, end):
        for torn in (
            original[:middle] + bytes(end - middle),
            original[:start] + bytes(middle + 1 - start) + original[middle + 1 :],
        ):
            if torn == original:
                continue  # these bytes were already zero
            path.write_bytes(torn)
            recovered = recover(tmp_path)
            assert get_state(recovered) == STATES[-2]
            assert recovered.torn is not None


@pytest.mark.parametrize("zeros", [1, 7, 8, 9, 4096])
def test_zeros_after_a_complete_log_are_truncated(tmp_path: Path, zeros: int) -> None:
    sizes = write_batches(tmp_path)
    with (tmp_path / FIRST_SEGMENT_NAME).open("ab") as file:
        file.write(bytes(zeros))
    recovered = recover(tmp_path)
    assert get_state(recovered) == STATES[-1]
    assert recovered.torn is not None
    assert (recovered.torn.offset, recovered.torn.lost) == (sizes[-1], zeros)


@pytest.mark.parametrize("bit", tiered_params(range(8), gate=[0]))
def test_every_flipped_bit_of_the_last_record_is_a_torn_tail(tmp_path: Path, bit: int) -> None:
    sizes = write_batches(tmp_path)
    path = tmp_path / FIRST_SEGMENT_NAME
    original = path.read_bytes()
    for byte in range(sizes[-2], sizes[-1]):
        path.write_bytes(original[:byte] + bytes([original[byte] ^ (1 << bit)]) + original[byte + 1 :])
        recovered = recover(tmp_path)
        assert get_state(recovered) == STATES[-2]
        assert recovered.torn is not None


@pytest.mark.parametrize("bit", tiered_params(range(8), gate=[0]))
def test_flipped_bit_before_the_last_record_stops_the_node_and_reports_the_offset(tmp_path: Path, bit: int) -> None:
    """Truncating in the middle would lose acknowledged entries, as the planted bug damage-read-as-end does."""
    sizes = write_batches(tmp_path)
    path = tmp_path / FIRST_SEGMENT_NAME
    original = path.read_bytes()
    for byte in range(sizes[-2]):
        damaged_record = max((size for size in sizes if size <= byte), default=0)
        path.write_bytes(original[:byte] + bytes([original[byte] ^ (1 << bit)]) + original[byte + 1 :])
        with pytest.raises(DamagedError, match=f"damaged at byte {damaged_record}:"):
            open_test_log(tmp_path)
    path.write_bytes(original)
    assert get_state(recover(tmp_path)) == STATES[-1]


def test_zeroed_record_in_the_middle_stops_the_node(tmp_path: Path) -> None:
    """The record's length, checksum and payload are all gone. One valid record after it proves the damage."""
    sizes = write_batches(tmp_path)
    path = tmp_path / FIRST_SEGMENT_NAME
    original = path.read_bytes()
    for start, end in itertools.pairwise(sizes[:-1]):
        path.write_bytes(original[:start] + bytes(end - start) + original[end:])
        with pytest.raises(DamagedError, match=f"damaged at byte {start}:"):
            open_test_log(tmp_path)


def test_record_that_breaks_the_checksum_chain_is_damage(tmp_path: Path) -> None:
    """A valid record from elsewhere and a missing record both break the chain."""
    sizes = write_batches(tmp_path)
    path = tmp_path / FIRST_SEGMENT_NAME
    original = path.read_bytes()
    stale, _ = encode_record(12345, encode_batch(BATCHES[1]))
    path.write_bytes(original + stale)
    with pytest.raises(DamagedError, match=f"damaged at byte {sizes[-1]}:"):
        open_test_log(tmp_path)
    path.write_bytes(original[: sizes[2]] + original[sizes[3] :])
    with pytest.raises(DamagedError, match=f"damaged at byte {sizes[2]}:"):
        open_test_log(tmp_path)


def make_forged_record() -> str:
    """Returns text whose UTF-8 encoding is a valid record in a log without a salt."""
    previous = int.from_bytes(b"abc\xf1", "little")  # 0xF1 starts a UTF-8 character that the payload completes
    records = (encode_record(previous, b"\x91\x97\x80%d" % number)[0] for number in itertools.count())
    return next(record.decode() for record in records if record[:8].isascii())


@pytest.mark.parametrize("salt", [0, 12345])
def test_salt_prevents_client_data_from_looking_like_damage(tmp_path: Path, salt: int) -> None:
    """A crash tears a write that contains a forged record. Without a salt, the node could not restart."""
    arguments = UnlockedFiles(), str(tmp_path), "n1", "c", DURABLE
    log, _ = open_log(*arguments, salt=salt)
    log.write([Persist(1, HardState(1, ""), 1, (Entry(1, Put("k", make_forged_record() + "and more")),))])
    log.close()
    path = tmp_path / FIRST_SEGMENT_NAME
    path.write_bytes(path.read_bytes()[:-5])
    if salt:
        assert open_log(*arguments)[1].torn is not None
    else:
        with pytest.raises(DamagedError):
            open_log(*arguments)


def test_large_torn_write_is_scanned_with_few_checksums(tmp_path: Path) -> None:
    """Almost every offset here looks like a record length, and a checksum at each of them would take minutes."""
    checksum_count = 0

    def count_checksums(computed: int, stored: int) -> bool:
        nonlocal checksum_count
        checksum_count += 1
        return computed == stored

    log, _ = open_test_log(tmp_path)
    log.write([Persist(1, HardState(1, ""), 1, tuple(make_entry(1, [100.0] * 1000) for _ in range(300)))])
    log.close()
    path = tmp_path / FIRST_SEGMENT_NAME
    path.write_bytes(path.read_bytes()[:-4096])
    _, recovered = open_log(UnlockedFiles(), str(tmp_path), "n1", "c", replace(DURABLE, is_intact=count_checksums))
    assert recovered.torn is not None
    assert recovered.torn.lost > 2_000_000
    assert checksum_count < 1000


@settings(max_examples=60, deadline=None)
@given(st.data())
def test_any_garbage_after_complete_records_is_truncated(
    tmp_path_factory: pytest.TempPathFactory, data: st.DataObject
) -> None:
    directory = tmp_path_factory.mktemp("log")
    sizes = write_batches(directory)
    path = directory / FIRST_SEGMENT_NAME
    complete_batches = data.draw(st.integers(0, len(BATCHES)))
    garbage = data.draw(st.binary(min_size=1, max_size=200))
    path.write_bytes(path.read_bytes()[: sizes[complete_batches]] + garbage)
    recovered = recover(directory)
    assert get_state(recovered) == STATES[complete_batches]
    assert recovered.torn is not None
    assert recovered.torn.lost == len(garbage)


@pytest.mark.parametrize("content", [b"", b"-1", b"one", b"1 "])
def test_unreadable_start_count_is_damage(tmp_path: Path, content: bytes) -> None:
    """The count keeps read rounds and tickets unique across restarts. Reusing one could confirm a stale read."""
    write_batches(tmp_path)
    (tmp_path / "starts").write_bytes(content)
    with pytest.raises(DamagedError, match="how often this node was started"):
        open_test_log(tmp_path)


@pytest.mark.parametrize(
    "missing_file,message", [("log-*.wal", "has no log"), ("starts", "how often this node was started")]
)
def test_used_directory_with_a_missing_file_is_damage(tmp_path: Path, missing_file: str, message: str) -> None:
    """If the directory were treated as new, the node could vote twice in a term."""
    write_batches(tmp_path)
    for path in tmp_path.glob(missing_file):
        path.unlink()
    with pytest.raises(DamagedError, match=message):
        open_test_log(tmp_path)


@pytest.mark.parametrize("node,cluster", [("n2", "c"), ("n1", "d")])
def test_the_directory_of_another_node_or_cluster_is_refused(tmp_path: Path, node: str, cluster: str) -> None:
    write_batches(tmp_path)
    with pytest.raises(ForeignError, match="belongs to node 'n1' of cluster 'c'"):
        open_log(UnlockedFiles(), str(tmp_path), node, cluster, DURABLE)


def test_another_format_is_refused(tmp_path: Path) -> None:
    write_batches(tmp_path)
    path = tmp_path / FIRST_SEGMENT_NAME
    payload = msgspec.msgpack.encode({"format": 1, "node": "n1", "cluster": "c"})
    header, _ = encode_record(NO_RECORD, payload)
    path.write_bytes(MAGIC + header)
    with pytest.raises(ForeignError, match="format 1; this program reads and writes format 2"):
        open_test_log(tmp_path)


def test_inspecting_a_log_with_an_unknown_kind_of_header_raises_foreign_error(tmp_path: Path) -> None:
    header, _ = encode_record(NO_RECORD, msgspec.msgpack.encode({"version": 3}))
    (tmp_path / FIRST_SEGMENT_NAME).write_bytes(MAGIC + header)
    with pytest.raises(ForeignError, match="a header that this program cannot read"):
        read_as_it_is(LocalFiles(), str(tmp_path))


@pytest.mark.parametrize("content", [b"", b"RAFT", b"something else entirely, and longer than a header"])
def test_file_that_is_not_a_log_is_damage(tmp_path: Path, content: bytes) -> None:
    (tmp_path / FIRST_SEGMENT_NAME).write_bytes(content)
    with pytest.raises(DamagedError, match="damaged at byte 0"):
        open_test_log(tmp_path)


def test_leftover_temporary_segment_is_ignored(tmp_path: Path) -> None:
    (tmp_path / f"{FIRST_SEGMENT_NAME}.new").write_bytes(MAGIC[:5])
    assert get_state(recover(tmp_path)) == STATES[0]


def test_a_directory_in_use_is_refused(tmp_path: Path) -> None:
    log, _ = open_log(LocalFiles(), str(tmp_path), "n1", "c", DURABLE)
    with pytest.raises(ForeignError, match="in use"):
        open_log(LocalFiles(), str(tmp_path), "n1", "c", DURABLE)
    log.close()


def test_a_gap_in_the_log_is_damage(tmp_path: Path) -> None:
    log, _ = open_test_log(tmp_path)
    log.write([Persist(1, HardState(1, ""), 3, (make_entry(1, "a"),))])
    log.close()
    with pytest.raises(DamagedError, match="the log ends at index 0, and this record goes on at 3"):
        open_test_log(tmp_path)


def test_build_can_replace_the_recovery_of_the_hard_state(tmp_path: Path) -> None:
    write_batches(tmp_path)
    forgetful = replace(DURABLE, recover_hard_state=lambda _last: HardState(0, ""))
    log, recovered = open_log(UnlockedFiles(), str(tmp_path), "n1", "c", forgetful)
    log.close()
    assert recovered.hard_state == HardState(0, "")
    assert recovered.entries == STATES[-1][1]


class RecordingFiles(UnlockedFiles):
    """Records each file operation. With `failing="sync"`, every fsync fails."""

    def __init__(self, failing: str = "") -> None:
        self.operations: list[str] = []
        self.failing = failing

    def append(self, handle: int, data: bytes) -> None:
        self.operations.append("append")
        super().append(handle, data)

    def sync(self, handle: int) -> None:
        self.operations.append("sync")
        if self.failing == "sync":
            raise OSError(5, "Input/output error")
        super().sync(handle)

    def truncate(self, handle: int, size: int) -> None:
        self.operations.append("truncate")
        super().truncate(handle, size)

    def rename(self, old: str, new: str) -> None:
        self.operations.append("rename")
        super().rename(old, new)

    def sync_directory(self, path: str) -> None:
        self.operations.append("sync-directory")
        super().sync_directory(path)


def test_new_segment_is_renamed_only_after_its_header_is_durable(tmp_path: Path) -> None:
    files = RecordingFiles()
    log, _ = open_log(files, str(tmp_path), "n1", "c", DURABLE)
    log.close()
    assert files.operations[1:6] == ["truncate", "append", "sync", "rename", "sync-directory"]


def test_torn_tail_is_truncated_durably_before_any_append(tmp_path: Path) -> None:
    write_batches(tmp_path)
    with (tmp_path / FIRST_SEGMENT_NAME).open("ab") as file:
        file.write(b"torn")
    files = RecordingFiles()
    log, _ = open_log(files, str(tmp_path), "n1", "c", DURABLE)
    log.close()
    assert files.operations[1:3] == ["truncate", "sync"]


def test_recovered_log_is_synced_before_use(tmp_path: Path) -> None:
    """After a kill during an fsync, the last record or a new segment's name may exist only in the page cache."""
    write_batches(tmp_path)
    files = RecordingFiles()
    log, _ = open_log(files, str(tmp_path), "n1", "c", DURABLE)
    log.close()
    assert files.operations[:2] == ["sync-directory", "sync"]
    with pytest.raises(OSError, match="Input/output error"):
        open_log(RecordingFiles(failing="sync"), str(tmp_path), "n1", "c", DURABLE)


class WriterResults:
    """Collects the callbacks of a `LogWriterThread`."""

    def __init__(self) -> None:
        self.durable: list[int] = []
        self.failures: list[Exception] = []


def test_queued_persists_share_one_write_and_one_fsync(tmp_path: Path) -> None:
    """This is group commit (thesis 10.2.1). Effects that are queued when the node stops are still written."""
    files = RecordingFiles()
    log, _ = open_log(files, str(tmp_path), "n1", "c", DURABLE)
    files.operations.clear()
    results = WriterResults()
    writer = LogWriterThread(log, results.durable.append, results.failures.append)
    for batch in BATCHES:
        for persist in batch:
            writer.put(persist)
    writer.start()
    writer.stop(10)
    assert files.operations == ["append", "sync"]
    assert results.durable == [6]
    assert not results.failures
    assert get_state(recover(tmp_path)) == STATES[-1]


def test_compaction_deletes_a_segment_that_is_not_full(tmp_path: Path) -> None:
    """Otherwise a restart could have to read up to 64 MiB of entries that snapshots already cover."""
    log, _ = open_log(UnlockedFiles(), str(tmp_path), "n1", "c", DURABLE, segment_bytes=8_000)
    for number, size in enumerate((500, 500, 10, 10), 1):
        log.write([Persist(number, HardState(1, ""), number, (make_entry(1, "v" * size),), compacted=number - 1)])
        assert len(log.segments) == 1
    log.close()
    assert [path.name for path in tmp_path.glob("*.wal")] == ["log-0000000000000004.wal"]


def test_failed_fsync_is_not_retried(tmp_path: Path) -> None:
    files = RecordingFiles()
    log, _ = open_log(files, str(tmp_path), "n1", "c", DURABLE)
    files.operations.clear()
    files.failing = "sync"
    results = WriterResults()
    writer = LogWriterThread(log, results.durable.append, results.failures.append)
    writer.put(BATCHES[0][0])
    writer.start()
    writer.stop(10)
    writer.put(BATCHES[1][0])
    writer.stop(10)
    assert files.operations == ["append", "sync"]
    assert results.durable == []
    assert [str(error) for error in results.failures] == ["[Errno 5] Input/output error"]
