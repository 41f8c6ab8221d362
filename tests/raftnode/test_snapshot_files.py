"""Tests snapshots and log segments under power failures, failed fsyncs, flipped bits and arbitrary bytes.

After any torn write, any failed fsync, or a flipped bit in any record but the last, recovery must either return all
acknowledged data or refuse to start.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.harness.adapters.builtin.raft_specific_checks import classify_builtin_node_exit
from splitbrain.harness.simenv.file_system import PowerCut, SimulatedFiles
from splitbrain.raftnode import snapshot_file
from splitbrain.raftnode.checksummed_records import DamagedError, StorageError
from splitbrain.raftnode.messages import (
    Base,
    Configuration,
    Entry,
    HardState,
    InstallSnapshot,
    KeepSnapshot,
    Persist,
    Put,
    SaveSnapshot,
    Snapshot,
    SnapshotReady,
)
from splitbrain.raftnode.snapshot_encoding import LAST, MORE, ContentError, decode_snapshot_parts, encode_snapshot_parts
from splitbrain.raftnode.snapshot_file import read_snapshot
from splitbrain.raftnode.storage import DURABLE, Recovered, WriteAheadLog, open_log
from splitbrain.raftnode.wire import encode
from tests.support.sampling import scaled_count, seeds

ENTRY_COUNT = 19
SNAPSHOT_INTERVAL = 5
CONFIGURED = (0, Configuration(("n1",)))
FRAGMENT_HEADER_BYTES = 4  # the MessagePack header of a short fragment: an array, its kind, and the data length


class FailingSyncFiles(SimulatedFiles):
    """A disk whose fsync number `failing_sync` fails."""

    failing_sync = -1
    syncs = 0

    def _start_sync(self, target: Any) -> None:
        self.syncs += 1
        self.next_sync_fails = self.syncs == self.failing_sync
        super()._start_sync(target)


def open_test_log(files: SimulatedFiles) -> tuple[WriteAheadLog, Recovered]:
    return open_log(files, "data", "n1", "c", DURABLE, segment_bytes=150)


def make_base(index: int) -> Base:
    return Base(index, min(index, 1), bytes([index] * 8))


def get_expected_state(index: int) -> dict[str, int]:
    """Returns the state after applying the entries up to `index`."""
    return {f"k{number % 3}": number for number in range(1, index + 1)}


def write_entries(files: SimulatedFiles, entries: int = ENTRY_COUNT) -> Iterator[int]:
    """Writes entries with periodic snapshots and compaction. Yields each index once it is durable."""
    log, _ = open_test_log(files)
    compacted = 0
    for index in range(1, entries + 1):
        entry = Entry(1, Put(f"k{index % 3}", index))
        log.write([Persist(index, HardState(1, ""), index, (entry,), make_base(index - 1), compacted=compacted)])
        yield index
        if index % SNAPSHOT_INTERVAL == 0:
            effect = SaveSnapshot(
                make_base(index), CONFIGURED, get_expected_state(index), {"s1": (index, "ok", None, index, 7)}
            )
            assert any(isinstance(event, SnapshotReady) for event in log.snapshots.save(effect, 10))
            compacted = index


def write_until_failure(files: SimulatedFiles) -> tuple[int, bool]:
    """Runs `write_entries`. Returns the last acknowledged index, and whether all entries were written."""
    acknowledged = 0
    try:
        for index in write_entries(files):
            acknowledged = index
    except (PowerCut, OSError):
        return acknowledged, False
    return acknowledged, True


def replay_recovered(recovered: Recovered) -> tuple[int, dict[str, Any]]:
    """Applies the recovered entries to the recovered snapshot. Returns the last index and the state."""
    loaded = recovered.loaded
    last = 0
    data = {}
    if loaded is not None:
        last = loaded.snapshot.last.index
        data = dict(loaded.data)
    for index, entry in enumerate(recovered.entries, recovered.base.index + 1):
        if index > last:
            assert isinstance(entry.command, Put)
            data[entry.command.key] = entry.command.value
            last = index
    return last, data


def assert_acknowledged_entries_survive(files: SimulatedFiles, acknowledged: int) -> None:
    """Checks that recovery finds all acknowledged entries, and at most the one extra entry that was being written."""
    last, data = replay_recovered(open_test_log(files)[1])
    assert last in {acknowledged, acknowledged + 1}
    assert data == get_expected_state(last)


class UnsyncedBytesCounter(SimulatedFiles):
    """A disk that tracks the peak number of unsynced bytes."""

    unsynced_bytes = peak_unsynced_bytes = 0

    def append(self, handle: int, data: bytes) -> None:
        super().append(handle, data)
        self.unsynced_bytes += len(data)
        self.peak_unsynced_bytes = max(self.peak_unsynced_bytes, self.unsynced_bytes)

    def sync(self, handle: int) -> None:
        super().sync(handle)
        self.unsynced_bytes = 0


def test_a_snapshot_is_synced_while_it_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    """This holds for local and received snapshots. Otherwise the log's fsync would wait for the entire snapshot."""
    monkeypatch.setattr(snapshot_file, "SYNC_INTERVAL_BYTES", 1000)
    data = {f"k{number:03}": "x" * 90 for number in range(300)}
    files = UnsyncedBytesCounter()
    log, _ = open_test_log(files)
    (taken,) = (event for event in log.snapshots.save(SaveSnapshot(make_base(1), CONFIGURED, data, {}), 100) if event)
    assert isinstance(taken, SnapshotReady)
    frames = tuple(encode_snapshot_parts(data, {}, 100))
    assert any(log.snapshots.keep(KeepSnapshot(taken.snapshot, frames)))
    assert files.peak_unsynced_bytes < 1500


@pytest.mark.parametrize("seed", seeds(4))
def test_power_failure_at_any_operation_loses_no_acknowledged_entry(seed: int) -> None:
    """Covers torn records, segments not yet renamed, partial snapshots, and partly deleted segments."""
    for operation in itertools.count():
        files = SimulatedFiles()
        files.operations_until_power_cut = operation
        acknowledged, completed = write_until_failure(files)
        files.cut_power(Random(f"{seed}/{operation}"))
        assert_acknowledged_entries_survive(files, acknowledged)
        if completed:
            break
    assert operation > 100


def test_any_failed_fsync_loses_no_acknowledged_entry() -> None:
    """Covers fsyncs of the log, a new segment, a snapshot and the directory. The node stops and then recovers."""
    files = FailingSyncFiles()
    assert list(write_entries(files)) == list(range(1, ENTRY_COUNT + 1))
    for failing_sync in range(1, files.syncs + 1):
        failing_files = FailingSyncFiles()
        failing_files.failing_sync = failing_sync
        acknowledged, completed = write_until_failure(failing_files)
        assert not completed
        failing_files.on_process_killed()
        failing_files.failing_sync = -1
        assert_acknowledged_entries_survive(failing_files, acknowledged)


def test_disk_usage_and_recovered_log_stay_bounded() -> None:
    files = SimulatedFiles()
    baseline_bytes = 0
    for index in write_entries(files, 250):
        size = sum(len(files.read(f"data/{name}")) for name in files.names("data") if name != "lock")
        if index == 3 * SNAPSHOT_INTERVAL:
            baseline_bytes = size
        assert not baseline_bytes or size < 2 * baseline_bytes
    files.on_process_killed()
    assert len(open_test_log(files)[1].entries) <= 2 * SNAPSHOT_INTERVAL


def test_flipped_bit_outside_the_last_record_stops_the_node() -> None:
    """Covers old segments, the snapshot and the start count. Recovery never returns data that was not written."""
    files = SimulatedFiles()
    assert list(write_entries(files))[-1] == ENTRY_COUNT
    files.on_process_killed()
    names = [f"data/{name}" for name in files.names("data") if name != "lock"]
    assert len(names) >= 4, "a snapshot, the count of starts, and more than one segment"
    newest = max(name for name in names if name.endswith(".wal"))
    for name in names:
        if name == newest:
            size = files.settled_size(newest)  # excludes the last record
        else:
            size = len(files.read(name))
        for byte in range(size):
            _, bit = files.flip_bit(Random(byte), name, byte, byte + 1)
            with pytest.raises(StorageError):
                open_test_log(files)
            files.on_process_killed()
            medium = files._find_or_create_file(name)  # flip the bit back
            medium.durable[byte] ^= 1 << bit
            medium.cached[byte] ^= 1 << bit
    assert replay_recovered(open_test_log(files)[1]) == (ENTRY_COUNT, get_expected_state(ENTRY_COUNT))


VALUES = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**63 - 1)
    | st.text(max_size=5)
    | st.lists(st.integers(0, 9), max_size=3)
)
DATA = st.dictionaries(st.text(max_size=5), VALUES, max_size=8)
SESSIONS = st.dictionaries(
    st.text(max_size=5),
    st.tuples(st.integers(0, 99), st.sampled_from(["", "ok"]), VALUES, st.integers(0, 99), st.integers(0, 99)),
    max_size=8,
)


@settings(max_examples=scaled_count(100))
@given(DATA, SESSIONS, st.integers(1, 60), st.integers(1, 60))
def test_any_state_round_trips_through_its_parts(
    data: dict[str, Any], sessions: dict[str, Any], size: int, max_bytes: int
) -> None:
    parts = list(encode_snapshot_parts(data, sessions, size, max_bytes))
    assert all(len(part) <= max_bytes + FRAGMENT_HEADER_BYTES for part in parts)
    assert (dict(decode_snapshot_parts(parts)[0]), decode_snapshot_parts(parts)[1]) == (data, sessions)
    assert list(decode_snapshot_parts(parts)[1]) == list(sessions), (
        "the eviction order of sessions is part of the state"
    )


def test_large_values_are_split_to_fit_frames_and_missing_fragments_are_detected() -> None:
    """Appends can grow a list, and a batch of reads can produce a cached response, far beyond the request limit."""
    value = ["x" * 1_000_000] * 10
    parts = list(encode_snapshot_parts({"a": 1, "large": value, "z": 2}, {"s1": (1, "ok", value, 9, 7)}, 10_000))
    for part in parts:
        encode(InstallSnapshot(1, "n1", Snapshot(make_base(9), CONFIGURED, len(parts), 0, ""), 0, part))
    assert dict(decode_snapshot_parts(parts)[0]) == {"a": 1, "large": value, "z": 2}
    fragment_positions = [position for position, part in enumerate(parts) if part[1] in {MORE, LAST}]
    assert len(fragment_positions) == 20
    for missing in fragment_positions:
        with pytest.raises(ContentError):
            decode_snapshot_parts(parts[:missing] + parts[missing + 1 :])


@given(st.binary(max_size=80))
def test_arbitrary_bytes_decode_or_raise_content_error(data: bytes) -> None:
    try:
        decode_snapshot_parts([data])
    except ContentError:
        return


def test_corrupt_part_is_not_sent() -> None:
    """The follower would reject the snapshot and request it again forever, so the leader stops instead."""
    files = SimulatedFiles()
    log, _ = open_test_log(files)
    (saved,) = filter(None, log.snapshots.save(SaveSnapshot(make_base(3), CONFIGURED, {"a": 1, "b": 2}, {}), 1))
    assert isinstance(saved, SnapshotReady)
    parts_sent = [log.snapshots.read_part(saved.snapshot.id, number) for number in range(saved.snapshot.frames)]
    assert dict(decode_snapshot_parts(part for part in parts_sent if part)[0]) == {"a": 1, "b": 2}
    (name,) = (name for name in files.names("data") if name.endswith(".snap"))
    offset = files.read(f"data/{name}").index(parts_sent[1] or b"")
    files.flip_bit(Random(1), f"data/{name}", offset, offset + 1)
    assert log.snapshots.read_part(saved.snapshot.id, 0) == parts_sent[0]
    with pytest.raises(DamagedError, match=f"damaged at byte {offset}"):
        log.snapshots.read_part(saved.snapshot.id, 1)


def test_harness_recognizes_a_damaged_snapshot_as_lost_data() -> None:
    """The harness finds data loss by a phrase in the node's last output, for snapshots as well as for the log."""
    files = SimulatedFiles()
    log, _ = open_test_log(files)
    list(log.snapshots.save(SaveSnapshot(make_base(3), CONFIGURED, {"a": 1}, {}), 1))
    (name,) = (name for name in files.names("data") if name.endswith(".snap"))
    files.flip_bit(Random(1), f"data/{name}", 20, 21)
    files.on_process_killed()
    with pytest.raises(DamagedError, match=name) as raised:
        open_test_log(files)
    assert classify_builtin_node_exit(1, [str(raised.value)]) is not None


def test_snapshot_that_is_durable_before_the_log_raises_the_term() -> None:
    """The two are written by separate threads. After recovery, the node must not follow a leader of the older term."""
    files = SimulatedFiles()
    log, _ = open_test_log(files)
    log.write([Persist(1, HardState(1, "n1"))])
    (saved,) = filter(None, log.snapshots.save(SaveSnapshot(Base(3, 2, bytes(8)), CONFIGURED, {"a": 1}, {}), 9))
    assert isinstance(saved, SnapshotReady)
    files.on_process_killed()
    for _ in range(2):
        assert open_test_log(files)[1].hard_state == HardState(2, "")
        files.on_process_killed()


@settings(max_examples=scaled_count(100))
@given(DATA, SESSIONS, st.data())
def test_any_change_to_a_snapshot_file_is_detected(
    data: dict[str, Any], sessions: dict[str, Any], draw: st.DataObject
) -> None:
    """The intact file loads and can be sent to a follower. Truncating, overwriting or inserting bytes is an error."""
    files = SimulatedFiles()
    log, _ = open_test_log(files)
    (saved,) = filter(None, log.snapshots.save(SaveSnapshot(make_base(3), CONFIGURED, data, sessions), 20))
    assert isinstance(saved, SnapshotReady)
    (name,) = (name for name in files.names("data") if name.endswith(".snap"))
    written = files.read(f"data/{name}")
    loaded, extents = read_snapshot(memoryview(written), name, "c", DURABLE.is_intact)
    assert (loaded.snapshot, dict(loaded.data), loaded.sessions) == (saved.snapshot, data, sessions)
    sent = tuple(written[start : start + size] for start, size in extents)
    follower, _ = open_test_log(SimulatedFiles())
    (stored,) = filter(None, follower.snapshots.keep(KeepSnapshot(saved.snapshot, sent)))
    assert isinstance(stored, SnapshotReady)
    assert (stored.snapshot, stored.sessions) == (saved.snapshot, sessions)

    start = draw.draw(st.integers(0, len(written) - 1))
    end = draw.draw(st.integers(start, len(written)))
    changed = written[:start] + draw.draw(st.binary(max_size=30)) + written[end:]
    if changed != written:
        with pytest.raises(StorageError):
            read_snapshot(memoryview(changed), name, "c", DURABLE.is_intact)
