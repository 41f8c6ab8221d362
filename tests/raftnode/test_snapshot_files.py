"""Snapshots and segments on disk: power cuts and failed syncs anywhere, flipped bits everywhere, and any bytes at all.

After every torn write, every failed sync and a flipped bit in each record but the last, recovery gives what was promised or is
refused.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.harness.world.disk import PowerCut, SimulatedFiles
from splitbrain.raftnode import snapshot_file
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
from splitbrain.raftnode.records import DamagedError, StorageError
from splitbrain.raftnode.snapshot_content import LAST, MORE, ContentError, decode_parts, encode_parts
from splitbrain.raftnode.snapshot_file import read_snapshot
from splitbrain.raftnode.storage import DURABLE, Recovered, WriteAheadLog, open_log
from splitbrain.raftnode.wire import encode

ENTRIES, EVERY = 19, 5
CONFIGURED = (0, Configuration(("n1",)))
CUT_HEAD = 4  # what a short piece of a part has before its bytes: an array of two, a kind, and the length of the bytes


class Files(SimulatedFiles):
    """Fails the sync of that number."""

    failing = -1
    syncs = 0

    def _sync(self, what: Any) -> None:
        self.syncs += 1
        self.next_sync_fails = self.syncs == self.failing
        super()._sync(what)


def opened(files: SimulatedFiles) -> tuple[WriteAheadLog, Recovered]:
    return open_log(files, "data", "n1", "c", DURABLE, segment_bytes=150)


def base(index: int) -> Base:
    return Base(index, min(index, 1), bytes([index] * 8))


def state_at(index: int) -> dict[str, int]:
    """What the first so many entries make."""
    return {f"k{each % 3}": each for each in range(1, index + 1)}


def live(files: SimulatedFiles, entries: int = ENTRIES) -> Iterator[int]:
    """A life with snapshots, and a log in segments that follows them; tells each index that is promised."""
    log, _ = opened(files)
    compacted = 0
    for index in range(1, entries + 1):
        entry = Entry(1, Put(f"k{index % 3}", index))
        log.write([Persist(index, HardState(1, ""), index, (entry,), base(index - 1), compacted=compacted)])
        yield index
        if index % EVERY == 0:
            order = SaveSnapshot(base(index), CONFIGURED, state_at(index), {"s1": (index, "ok", None, index, 7)})
            assert any(isinstance(event, SnapshotReady) for event in log.snapshots.save(order, 10))
            compacted = index


def lived(files: SimulatedFiles) -> tuple[int, bool]:
    """The last index that was promised, and whether the life went to its end."""
    promised = 0
    try:
        for index in live(files):
            promised = index
    except (PowerCut, OSError):
        return promised, False
    return promised, True


def found(recovered: Recovered) -> tuple[int, dict[str, Any]]:
    """The last index, and the state, that a restart has."""
    loaded = recovered.loaded
    last, data = (loaded.snapshot.last.index, dict(loaded.data)) if loaded is not None else (0, {})
    for index, entry in enumerate(recovered.entries, recovered.base.index + 1):
        if index > last:
            assert isinstance(entry.command, Put)
            data[entry.command.key], last = entry.command.value, index
    return last, data


def must_have_kept(files: SimulatedFiles, promised: int) -> None:
    """What was promised is there, and at most the one entry more that was on its way to the disk."""
    last, data = found(opened(files)[1])
    assert last in {promised, promised + 1}
    assert data == state_at(last)


class Counted(SimulatedFiles):
    """Knows the most bytes that ever waited for a sync."""

    waiting = most = 0

    def append(self, handle: int, data: bytes) -> None:
        super().append(handle, data)
        self.waiting += len(data)
        self.most = max(self.most, self.waiting)

    def sync(self, handle: int) -> None:
        super().sync(handle)
        self.waiting = 0


def test_a_snapshot_is_synced_while_it_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its own and that of a leader: else the log would have to wait for all of it together."""
    monkeypatch.setattr(snapshot_file, "SYNC_INTERVAL_BYTES", 1000)
    data = {f"k{number:03}": "x" * 90 for number in range(300)}
    files = Counted()
    log, _ = opened(files)
    (taken,) = (event for event in log.snapshots.save(SaveSnapshot(base(1), CONFIGURED, data, {}), 100) if event)
    assert isinstance(taken, SnapshotReady)
    frames = tuple(encode_parts(data, {}, 100))
    assert any(log.snapshots.keep(KeepSnapshot(taken.snapshot, frames)))
    assert files.most < 1500


@pytest.mark.parametrize("seed", range(4))
def test_a_power_cut_at_any_operation_costs_nothing_that_was_promised(seed: int) -> None:
    """Torn records, new segments without a name, snapshots half written, segments half removed."""
    for operation in itertools.count():
        files = SimulatedFiles()
        files.cut_after = operation
        promised, whole = lived(files)
        files.crash(Random(f"{seed}/{operation}"))
        must_have_kept(files, promised)
        if whole:
            break
    assert operation > 100


def test_a_failed_sync_anywhere_costs_nothing_that_was_promised() -> None:
    """Of the log, of a segment, of a snapshot, of the directory: the node stops there, and comes back with what it had."""
    files = Files()
    assert list(live(files)) == list(range(1, ENTRIES + 1))
    for failing in range(1, files.syncs + 1):
        broken = Files()
        broken.failing = failing
        promised, whole = lived(broken)
        assert not whole
        broken.kill()
        broken.failing = -1
        must_have_kept(broken, promised)


def test_the_disk_holds_what_has_come_since_the_last_snapshot() -> None:
    """The time of a recovery and the use of the disk are bounded."""
    files, most = SimulatedFiles(), 0
    for index in live(files, 250):
        size = sum(len(files.read(f"data/{name}")) for name in files.names("data") if name != "lock")
        if index == 3 * EVERY:
            most = size
        assert not most or size < 2 * most
    files.kill()
    assert len(opened(files)[1].entries) <= 2 * EVERY


def test_every_flipped_bit_but_of_the_last_record_stops_the_node() -> None:
    """Of old segments, of the snapshot, and of the count of starts: never is something else read than what was written."""
    files = SimulatedFiles()
    assert list(live(files))[-1] == ENTRIES
    files.kill()
    names = [f"data/{name}" for name in files.names("data") if name != "lock"]
    assert len(names) >= 4, "a snapshot, the count of starts, and more than one segment"
    newest = max(name for name in names if name.endswith(".wal"))
    for name in names:
        size = files.settled(newest) if name == newest else len(files.read(name))
        for byte in range(size):
            _, bit = files.rot(Random(byte), name, byte, byte + 1)
            with pytest.raises(StorageError):
                opened(files)
            files.kill()
            medium = files._named(name)  # the same bit flips back
            medium.durable[byte] ^= 1 << bit
            medium.cached[byte] ^= 1 << bit
    assert found(opened(files)[1]) == (ENTRIES, state_at(ENTRIES))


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


@given(DATA, SESSIONS, st.integers(1, 60), st.integers(1, 60))
def test_any_state_comes_back_from_its_parts(
    data: dict[str, Any], sessions: dict[str, Any], size: int, longest: int
) -> None:
    made = list(encode_parts(data, sessions, size, longest))
    assert all(len(part) <= longest + CUT_HEAD for part in made)
    assert (dict(decode_parts(made)[0]), decode_parts(made)[1]) == (data, sessions)
    assert list(decode_parts(made)[1]) == list(sessions), "who goes first when the table is full is part of the state"


def test_no_part_is_too_long_for_a_frame_and_none_of_a_large_value_may_be_missing() -> None:
    """A list grows by appends, and an answer by a batch of reads, to far more than any request may have."""
    value = ["x" * 1_000_000] * 10
    made = list(encode_parts({"a": 1, "large": value, "z": 2}, {"s1": (1, "ok", value, 9, 7)}, 10_000))
    for part in made:
        encode(InstallSnapshot(1, "n1", Snapshot(base(9), CONFIGURED, len(made), 0, ""), 0, part))
    assert dict(decode_parts(made)[0]) == {"a": 1, "large": value, "z": 2}
    cut = [place for place, part in enumerate(made) if part[1] in {MORE, LAST}]
    assert len(cut) == 20
    for missing in cut:
        with pytest.raises(ContentError):
            decode_parts(made[:missing] + made[missing + 1 :])


@given(st.binary(max_size=80))
def test_any_bytes_are_a_part_or_refused(data: bytes) -> None:
    try:
        decode_parts([data])
    except ContentError:
        return


def test_a_part_that_has_rotted_is_not_sent() -> None:
    """The follower would find the snapshot spoilt and ask for it again, for ever; so its node ends, and refuses to start."""
    files = SimulatedFiles()
    log, _ = opened(files)
    (saved,) = filter(None, log.snapshots.save(SaveSnapshot(base(3), CONFIGURED, {"a": 1, "b": 2}, {}), 1))
    assert isinstance(saved, SnapshotReady)
    parts_sent = [log.snapshots.read_part(saved.snapshot.id, number) for number in range(saved.snapshot.frames)]
    assert dict(decode_parts(part for part in parts_sent if part)[0]) == {"a": 1, "b": 2}
    (name,) = (name for name in files.names("data") if name.endswith(".snap"))
    place = files.read(f"data/{name}").index(parts_sent[1] or b"")
    files.rot(Random(1), f"data/{name}", place, place + 1)
    assert log.snapshots.read_part(saved.snapshot.id, 0) == parts_sent[0]
    with pytest.raises(DamagedError, match=f"damaged at byte {place}"):
        log.snapshots.read_part(saved.snapshot.id, 1)


def test_a_snapshot_that_is_durable_before_the_log_brings_its_term() -> None:
    """Each has a thread of its own. Nothing that rests on the new term has left; an older leader must not be obeyed any more."""
    files = SimulatedFiles()
    log, _ = opened(files)
    log.write([Persist(1, HardState(1, "n1"))])
    (saved,) = filter(None, log.snapshots.save(SaveSnapshot(Base(3, 2, bytes(8)), CONFIGURED, {"a": 1}, {}), 9))
    assert isinstance(saved, SnapshotReady)
    files.kill()
    for _ in range(2):
        assert opened(files)[1].hard_state == HardState(2, "")
        files.kill()


@given(DATA, SESSIONS, st.data())
def test_a_snapshot_that_was_changed_anywhere_is_refused(
    data: dict[str, Any], sessions: dict[str, Any], draw: st.DataObject
) -> None:
    """Cut, overwritten, or with something put into it; as it was written it is read, and a follower that is sent its parts keeps the same."""
    files = SimulatedFiles()
    log, _ = opened(files)
    (saved,) = filter(None, log.snapshots.save(SaveSnapshot(base(3), CONFIGURED, data, sessions), 20))
    assert isinstance(saved, SnapshotReady)
    (name,) = (name for name in files.names("data") if name.endswith(".snap"))
    written = files.read(f"data/{name}")
    loaded, places = read_snapshot(memoryview(written), name, "c", DURABLE.is_intact)
    assert (loaded.snapshot, dict(loaded.data), loaded.sessions) == (saved.snapshot, data, sessions)
    sent = tuple(written[start : start + size] for start, size in places)
    follower, _ = opened(SimulatedFiles())
    (kept,) = filter(None, follower.snapshots.keep(KeepSnapshot(saved.snapshot, sent)))
    assert isinstance(kept, SnapshotReady)
    assert (kept.snapshot, kept.sessions) == (saved.snapshot, sessions)

    start = draw.draw(st.integers(0, len(written) - 1))
    end = draw.draw(st.integers(start, len(written)))
    changed = written[:start] + draw.draw(st.binary(max_size=30)) + written[end:]
    if changed != written:
        with pytest.raises(StorageError):
            read_snapshot(memoryview(changed), name, "c", DURABLE.is_intact)
