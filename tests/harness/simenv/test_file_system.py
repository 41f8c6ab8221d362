"""Tests what the simulated file system can lose at a power cut, and how the node's write-ahead log recovers from it."""

from __future__ import annotations

import copy
import errno
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.harness.simenv.file_system import DEFAULT_SECTOR_BYTES, PowerCut, PowerCutDamage, SimulatedFiles
from splitbrain.raftnode.messages import Entry, HardState, Identity, Persist, Put
from splitbrain.raftnode.storage import (
    DURABLE,
    FIRST_SEGMENT_NAME,
    DamagedError,
    ForeignError,
    Recovered,
    WriteAheadLog,
    open_log,
)
from tests.support.sampling import scaled_count

SECTOR = DEFAULT_SECTOR_BYTES
LOG_PATH = f"data/{FIRST_SEGMENT_NAME}"


def open_wal(files: SimulatedFiles) -> tuple[WriteAheadLog, Recovered]:
    return open_log(files, "data", "n1", "c", DURABLE)


def make_entry(term: int, value: object) -> Entry:
    return Entry(term, Put("k", value), Identity("s1", 1))


# The batches hold a vote alone, entries that span several sectors, two persists in one record, and a truncation.
BATCHES = [
    [Persist(1, HardState(1, "n1"))],
    [Persist(2, HardState(1, "n1"), 1, (make_entry(1, "a" * 700), make_entry(1, "b" * 700)))],
    [Persist(3, HardState(2, "")), Persist(4, HardState(2, "n2"), 3, (make_entry(2, "c" * 300),))],
    [Persist(5, HardState(3, ""), 2, (make_entry(3, "d" * 1200),))],
]
# STATES[n] is the hard state and the log after the first n batches.
STATES: list[tuple[HardState, tuple[Entry, ...]]] = [
    (HardState(0, ""), ()),
    (HardState(1, "n1"), ()),
    (HardState(1, "n1"), (make_entry(1, "a" * 700), make_entry(1, "b" * 700))),
    (HardState(2, "n2"), (make_entry(1, "a" * 700), make_entry(1, "b" * 700), make_entry(2, "c" * 300))),
    (HardState(3, ""), (make_entry(1, "a" * 700), make_entry(3, "d" * 1200))),
]


def count_recovered_batches(files: SimulatedFiles) -> int:
    """Recovers the log, and returns how many of `BATCHES` it contains."""
    log, recovered = open_wal(files)
    log.close()
    return STATES.index((recovered.hard_state, recovered.entries))


def copy_after_power_cut(files: SimulatedFiles, seed: object) -> SimulatedFiles:
    """Returns a copy of the file system after a power cut, so that the same moment can be tried again."""
    after = copy.deepcopy(files)
    after.cut_power(Random(f"{seed}"))
    return after


def create_wal_with_batches(count: int = len(BATCHES)) -> tuple[SimulatedFiles, WriteAheadLog]:
    files = SimulatedFiles()
    log, _ = open_wal(files)
    for batch in BATCHES[:count]:
        log.write(batch)
    return files, log


def create_synced_file(content: bytes) -> tuple[SimulatedFiles, int]:
    """Returns a file system with the fully synced file `f`, and a handle of that file."""
    files = SimulatedFiles()
    handle = files.open("f")
    files.append(handle, content)
    files.sync(handle)
    files.sync_directory("")
    return files, handle


def contents_after_power_cuts(files: SimulatedFiles, path: str = "f", tries: int = 400) -> set[bytes | None]:
    """Returns the contents that power cuts at this moment can leave in a file. None means that the file is gone."""
    contents: set[bytes | None] = set()
    for seed in range(tries):
        after = copy_after_power_cut(files, seed)
        contents.add(after.read(path) if after.exists(path) else None)
    return contents


# --- Power cuts ---


def test_unsynced_write_across_a_sector_boundary_survives_vanishes_or_tears_without_harming_old_data() -> None:
    files, handle = create_synced_file(b"o" * (SECTOR - 2))
    files.append(handle, b"xxyyy")
    old = b"o" * (SECTOR - 2)
    assert contents_after_power_cuts(files) == {
        old,
        old + b"\0\0",
        old + b"xx",
        old + b"xx\0\0\0",
        old + b"\0\0yyy",
        old + b"\0\0\0\0\0",
        old + b"xxyyy",
    }


def test_any_subset_of_two_unsynced_writes_can_survive() -> None:
    files, handle = create_synced_file(b"")
    files.append(handle, b"1")
    files.append(handle, b"2")
    assert contents_after_power_cuts(files) == {b"", b"1", b"\0", b"12", b"\0" + b"2", b"\0\0", b"1\0"}


def test_unsynced_truncation_can_vanish_and_leave_old_bytes_inside_a_torn_write() -> None:
    old = b"a" * SECTOR + b"b" * SECTOR
    files, handle = create_synced_file(old)
    files.truncate(handle, 0)
    files.append(handle, b"A" * SECTOR + b"B" * SECTOR)
    contents = contents_after_power_cuts(files)
    assert {old, b"", b"A" * SECTOR + b"b" * SECTOR, b"a" * SECTOR + b"B" * SECTOR} <= contents
    pieces = {b"a", b"b", b"A", b"B", b"\0"}
    assert all(
        {content[index : index + 1] for index in range(len(content))} <= pieces for content in contents if content
    )


def test_synced_data_survives_every_power_cut() -> None:
    files, handle = create_synced_file(b"one")
    files.append(handle, b"two")
    files.truncate(handle, 5)
    files.sync(handle)
    assert contents_after_power_cuts(files) == {b"onetw"}


def test_rename_can_vanish_until_its_directory_is_synced() -> None:
    """POSIX makes a name durable only with a sync of its directory, even if the file itself was synced."""
    files, _ = create_synced_file(b"old")
    other = files.open("f.new")
    files.append(other, b"new")
    files.sync(other)
    files.rename("f.new", "f")
    assert files.read("f") == b"new"
    assert contents_after_power_cuts(files) == {b"old", b"new"}
    assert contents_after_power_cuts(files, "f.new") == {None, b"new"}
    files.sync_directory("")
    assert contents_after_power_cuts(files) == {b"new"}
    assert contents_after_power_cuts(files, "f.new") == {None}


def test_surviving_rename_does_not_remove_another_file_with_its_old_name() -> None:
    files, _ = create_synced_file(b"old")
    files.rename("f", "g")
    files.open("f")
    files.rename("f", "h")
    for seed in range(100):
        after = copy_after_power_cut(files, seed)
        assert [after.read(name) for name in ("f", "g") if after.exists(name) and after.read(name)] == [b"old"]


def test_renamed_file_can_lose_its_unsynced_content() -> None:
    """This is why a file must be synced before it is renamed into place."""
    files, _ = create_synced_file(b"old")
    other = files.open("f.new")
    files.append(other, b"new")
    files.rename("f.new", "f")
    files.sync_directory("")
    assert contents_after_power_cuts(files) == {b"", b"\0\0\0", b"new"}


def test_killed_process_loses_no_data_and_releases_its_locks_and_handles() -> None:
    files, handle = create_synced_file(b"old")
    files.append(handle, b"new")
    files.lock("lock")
    with pytest.raises(BlockingIOError):
        files.lock("lock")
    files.on_process_killed()
    assert files.read("f") == b"oldnew"
    files.lock("lock")
    with pytest.raises(OSError, match="Bad file descriptor"):
        files.append(handle, b"more")
    assert b"old" in contents_after_power_cuts(files), "the page cache was not synced"


def test_power_cut_releases_locks_and_handles_and_counts_the_damage() -> None:
    files, handle = create_synced_file(b"")
    files.lock("lock")
    for _ in range(40):
        files.append(handle, bytes([1]) * 2000)
    damage = files.cut_power(Random("seed"))
    assert min(damage.survived, damage.vanished, damage.zero_filled, damage.torn) > 0
    assert damage.survived + damage.vanished + damage.zero_filled + damage.torn == 40
    files.lock("lock")
    with pytest.raises(OSError, match="Bad file descriptor"):
        files.sync(handle)
    files.sync_directory("")
    assert files.cut_power(Random("again")) == PowerCutDamage(), "nothing was left to lose"


def test_damage_of_a_power_cut_depends_only_on_the_rng() -> None:
    files, handle = create_synced_file(b"")
    for _ in range(20):
        files.append(handle, b"x" * 1000)
    assert copy_after_power_cut(files, 7).read("f") == copy_after_power_cut(files, 7).read("f")
    assert copy_after_power_cut(files, 7).read("f") != copy_after_power_cut(files, 8).read("f")


# --- Syncs that take time ---


def test_sync_protects_data_only_after_it_has_completed() -> None:
    files, handle = create_synced_file(b"old")
    files.syncs_instantly = False
    files.append(handle, b"new")
    files.sync(handle)
    assert b"old" in contents_after_power_cuts(files)
    files.complete_sync()
    assert contents_after_power_cuts(files) == {b"oldnew"}


def test_next_operation_completes_a_pending_sync_so_that_a_rename_stays_atomic() -> None:
    files, _ = create_synced_file(b"old")
    files.syncs_instantly = False
    other = files.open("f.new")
    files.append(other, b"new")
    files.sync(other)
    files.rename("f.new", "f")
    files.sync_directory("")
    assert contents_after_power_cuts(files) == {b"old", b"new"}
    files.complete_sync()
    assert contents_after_power_cuts(files) == {b"new"}


def test_end_of_the_process_makes_syncs_instant_and_cancels_a_planned_power_cut() -> None:
    """Recovery is a single event in the simulation, so its syncs cannot take time."""
    files, _ = create_synced_file(b"")
    for end in (files.on_process_killed, lambda: files.cut_power(Random("seed"))):
        files.syncs_instantly, files.operations_until_power_cut = False, 100
        end()
        assert files.syncs_instantly
        assert files.operations_until_power_cut is None


# --- Comparison with a reference model ---


@dataclass
class ReferenceFile:
    """Models one file byte by byte, with only the guarantees that POSIX gives for a power cut."""

    cached: bytes = b""
    durable: bytes = b""
    writes: list[tuple[int, bytes]] = field(default_factory=list)
    truncations: list[int] = field(default_factory=list)

    def append(self, data: bytes) -> None:
        self.writes.append((len(self.cached), data))
        self.cached += data

    def truncate(self, size: int) -> None:
        self.truncations.append(size)
        self.cached = self.cached[:size].ljust(size, b"\0")

    def sync(self) -> None:
        self.durable = self.cached
        self.writes, self.truncations = [], []

    def allows_content(self, content: bytes) -> bool:
        shortest = min([len(self.durable), *self.truncations])
        longest = max([len(self.durable), *self.truncations, *(offset + len(data) for offset, data in self.writes)])
        if not shortest <= len(content) <= longest:
            return False
        return all(byte in self._possible_bytes_at(position) for position, byte in enumerate(content))

    def _possible_bytes_at(self, position: int) -> set[int]:
        possible = {data[position - offset] for offset, data in self.writes if offset <= position < offset + len(data)}
        is_untouched = not possible and not any(size <= position for size in self.truncations)
        if position < len(self.durable):
            possible.add(self.durable[position])
            if is_untouched:
                return possible
        return possible | {0}


OPERATIONS = st.one_of(
    st.tuples(st.just("append"), st.binary(min_size=1, max_size=3).map(lambda pattern: pattern * 400)),
    st.tuples(st.just("truncate"), st.integers(0, 3000)),
    st.tuples(st.just("sync"), st.none()),
    st.tuples(st.just("kill"), st.none()),
    st.tuples(st.just("crash"), st.integers(0, 1000)),
)


@settings(max_examples=scaled_count(300), deadline=None)
@given(st.lists(OPERATIONS, max_size=25))
def test_random_operations_behave_as_the_reference_model_allows(
    operations: list[tuple[str, object]],
) -> None:
    files, handle = create_synced_file(b"")
    reference = ReferenceFile()
    for name, value in operations:
        if name == "append":
            files.append(handle, value)
            reference.append(value)
        elif name == "truncate":
            files.truncate(handle, value)
            reference.truncate(value)
        elif name == "sync":
            files.sync(handle)
            reference.sync()
        else:
            if name == "kill":
                files.on_process_killed()
            else:
                files.cut_power(Random(f"{value}"))
                content = files.read("f")
                assert reference.allows_content(content)
                reference = ReferenceFile(content, content)
            handle = files.open("f")
        assert files.read("f") == reference.cached
    files.sync(handle)
    files.cut_power(Random("last"))
    assert files.read("f") == reference.cached


# --- The node's write-ahead log ---


def write_until_power_cut(files: SimulatedFiles, operations: int) -> int | None:
    """Writes all batches until the power cut. Returns how many were acknowledged, or None if no power cut came."""
    files.operations_until_power_cut = operations
    acknowledged = 0
    try:
        log, _ = open_wal(files)
        for batch in BATCHES:
            log.write(batch)
            acknowledged += 1
    except PowerCut:
        return acknowledged
    return None


def test_power_cut_at_any_operation_keeps_all_acknowledged_batches() -> None:
    recovered_counts: dict[int, set[int]] = {}
    operation_count = 0
    while (acknowledged := write_until_power_cut(files := SimulatedFiles(), operation_count)) is not None:
        for seed in range(60):
            count = count_recovered_batches(copy_after_power_cut(files, seed))
            assert acknowledged <= count <= acknowledged + 1, "only the one unacknowledged batch is optional"
            recovered_counts.setdefault(acknowledged, set()).add(count)
        operation_count += 1
    assert operation_count > 20
    assert recovered_counts == {count: {count, count + 1} for count in range(len(BATCHES))}, (
        "unsynced batches can go either way"
    )


@settings(max_examples=scaled_count(150), deadline=None)
@given(st.lists(st.tuples(st.integers(0, 30), st.integers(0, 1000), st.booleans()), min_size=1, max_size=6))
def test_repeated_crashes_including_during_recovery_keep_all_acknowledged_batches(
    crashes: list[tuple[int, int, bool]],
) -> None:
    files = SimulatedFiles()
    acknowledged = 0
    for operations, seed, is_power_cut in crashes:
        files.operations_until_power_cut = operations
        try:
            log, recovered = open_wal(files)
            count = STATES.index((recovered.hard_state, recovered.entries))
            assert count >= acknowledged
            acknowledged = count
            for batch in BATCHES[count:]:
                log.write(batch)
                acknowledged += 1
        except PowerCut:
            pass
        if is_power_cut:
            files.cut_power(Random(f"{seed}"))
        else:
            files.on_process_killed()
    assert count_recovered_batches(files) >= acknowledged


def test_recovery_makes_unsynced_records_durable_before_it_returns_them() -> None:
    """A node that is killed during a sync finds its last record in the page cache, and may then acknowledge it."""
    files, log = create_wal_with_batches(1)
    files.syncs_instantly = False
    log.write(BATCHES[1])
    assert {count_recovered_batches(copy_after_power_cut(files, seed)) for seed in range(40)} == {1, 2}
    files.on_process_killed()
    assert count_recovered_batches(files) == 2
    assert {count_recovered_batches(copy_after_power_cut(files, seed)) for seed in range(40)} == {2}


@pytest.mark.parametrize("last", range(len(BATCHES)))
def test_record_can_be_lost_until_its_sync_has_completed(last: int) -> None:
    files, log = create_wal_with_batches(last)
    files.syncs_instantly = False
    log.write(BATCHES[last])
    assert {count_recovered_batches(copy_after_power_cut(files, seed)) for seed in range(60)} == {last, last + 1}
    files.complete_sync()
    assert {count_recovered_batches(copy_after_power_cut(files, seed)) for seed in range(60)} == {last + 1}


def test_start_count_is_never_reused_after_a_power_cut_during_startup() -> None:
    for operations in range(20):
        for seed in range(30):
            files = SimulatedFiles()
            files.operations_until_power_cut = operations
            last_start_count = 0
            for attempt in range(4):
                try:
                    _, recovered = open_wal(files)
                except PowerCut:
                    files.cut_power(Random(f"{seed}/{attempt}"))
                    continue
                assert recovered.starts > last_start_count
                last_start_count = recovered.starts
                files.cut_power(Random(f"{seed}/{attempt}"))
                files.operations_until_power_cut = operations
            assert last_start_count >= 2


# --- Disk faults ---


def test_failed_sync_loses_its_data_although_a_retry_succeeds() -> None:
    """As in "fsyncgate", the pages are marked clean after the error, and reads still return them."""
    files, handle = create_synced_file(b"old")
    files.append(handle, b"lost")
    files.next_sync_fails = True
    with pytest.raises(OSError, match="Input/output error"):
        files.sync(handle)
    files.sync(handle)
    assert files.read("f") == b"oldlost"
    assert contents_after_power_cuts(files) == {b"old"}
    files.append(handle, b"more")
    files.sync(handle)
    assert contents_after_power_cuts(files) == {b"old\0\0\0\0more"}


def test_failed_directory_sync_loses_its_names() -> None:
    files = SimulatedFiles()
    files.open("f")
    files.next_sync_fails = True
    with pytest.raises(OSError, match="Input/output error"):
        files.sync_directory("")
    files.sync_directory("")
    assert files.exists("f")
    assert contents_after_power_cuts(files) == {None}
    files.on_process_killed()
    assert not files.exists("f"), "the restarted process must not see a name that is not durable"


@pytest.mark.parametrize(
    "end", [SimulatedFiles.on_process_killed, lambda files: files.cut_power(Random("seed"))], ids=["kill", "power"]
)
def test_node_that_stops_at_a_failed_sync_recovers_all_acknowledged_batches(
    end: Callable[[SimulatedFiles], object],
) -> None:
    files, log = create_wal_with_batches(2)
    files.next_sync_fails = True
    with pytest.raises(OSError, match="Input/output error"):
        log.write(BATCHES[2])
    end(files)
    assert count_recovered_batches(files) == 2


def test_node_that_retries_a_failed_sync_loses_a_batch_and_corrupts_its_log() -> None:
    """This shows that the fault can expose the planted bug "fsync-retried"."""
    files, log = create_wal_with_batches(2)
    files.next_sync_fails = True
    with pytest.raises(OSError, match="Input/output error"):
        log.write(BATCHES[2])
    files.sync(log.handle)
    assert {count_recovered_batches(copy_after_power_cut(files, seed)) for seed in range(20)} == {2}
    log.write(BATCHES[3])
    files.cut_power(Random("seed"))
    with pytest.raises(DamagedError):
        count_recovered_batches(files)


@pytest.mark.parametrize("free_bytes", [0, 1, 600, 1400])
def test_write_to_a_full_disk_fails_without_losing_acknowledged_batches(free_bytes: int) -> None:
    files, log = create_wal_with_batches(1)
    files.free_bytes = free_bytes
    with pytest.raises(OSError, match="No space left on device") as error:
        log.write(BATCHES[1])
    assert error.value.errno == errno.ENOSPC
    files.free_bytes = None
    assert {count_recovered_batches(copy_after_power_cut(files, seed)) for seed in range(20)} == {1}
    files.on_process_killed()
    assert count_recovered_batches(files) == 1


def test_append_to_a_nearly_full_disk_writes_the_bytes_that_fit() -> None:
    files, handle = create_synced_file(b"")
    files.free_bytes = 5
    files.append(handle, b"abc")
    with pytest.raises(OSError, match="No space left"):
        files.append(handle, b"defg")
    assert files.read("f") == b"abcde"


def test_read_error_in_the_log_prevents_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    files, _ = create_wal_with_batches()
    files.on_process_killed()

    def read_with_sector_error(path: str) -> bytes:
        if path == LOG_PATH:
            raise OSError(errno.EIO, "a latent sector error", path)
        return SimulatedFiles.read(files, path)

    monkeypatch.setattr(files, "read", read_with_sector_error)
    with pytest.raises(OSError, match="a latent sector error") as error:
        open_wal(files)
    assert error.value.errno == errno.EIO
    files.on_process_killed()
    monkeypatch.undo()
    assert count_recovered_batches(files) == len(BATCHES)


def test_bit_rot_below_the_settled_size_is_never_mistaken_for_a_torn_write() -> None:
    positions: set[int] = set()
    for count in range(1, len(BATCHES)):
        files, log = create_wal_with_batches(count)
        if count % 2:
            log.write(BATCHES[count])
        else:
            log.files.append(log.handle, b"torn")
        for seed in range(150):
            after = copy_after_power_cut(files, seed)
            end = after.settled_size(LOG_PATH)
            position, _ = after.flip_bit(Random(f"rot/{seed}"), LOG_PATH, 0, end)
            positions.add(position)
            assert position < end < len(after.read(LOG_PATH))
            with pytest.raises(DamagedError):
                open_wal(after)
    assert len(positions) > 200


def test_flip_bit_changes_exactly_one_durable_bit() -> None:
    files, handle = create_synced_file(bytes(100))
    files.append(handle, bytes(100))
    position, bit = files.flip_bit(Random("rot"), "f", 10, 20)
    assert 10 <= position < 20
    assert files.read("f") == bytes(position) + bytes([1 << bit]) + bytes(199 - position)
    assert all(content and content[position] == 1 << bit for content in contents_after_power_cuts(files, tries=20))


def test_settled_size_excludes_the_last_record_even_after_restarts() -> None:
    files, log = create_wal_with_batches(2)
    settled = files.settled_size(LOG_PATH)
    files.sync(log.handle)
    assert files.settled_size(LOG_PATH) == settled
    log.files.append(log.handle, b"torn")
    files.on_process_killed()
    assert count_recovered_batches(files) == 2
    assert files.settled_size(LOG_PATH) == settled
    size = len(files.read(LOG_PATH))
    files.on_process_killed()
    log, _ = open_wal(files)
    log.write(BATCHES[2])
    assert files.settled_size(LOG_PATH) == size


def test_disk_that_ignores_syncs_loses_acknowledged_batches_only_at_a_power_cut() -> None:
    files, log = create_wal_with_batches(1)
    files.ignores_syncs = True
    log.write(BATCHES[1])
    log.write(BATCHES[2])
    kept: set[int | str] = set()
    for seed in range(60):
        try:
            kept.add(count_recovered_batches(copy_after_power_cut(files, seed)))
        except DamagedError:
            kept.add("refused")
    assert kept == {1, 2, 3, "refused"}
    files.on_process_killed()
    assert count_recovered_batches(files) == 3


def test_data_directory_is_locked_until_its_process_dies() -> None:
    files, _ = create_wal_with_batches(1)
    with pytest.raises(ForeignError, match="in use"):
        open_wal(files)
    files.on_process_killed()
    assert count_recovered_batches(files) == 1


def test_missing_paths_raise_errors_as_on_a_real_file_system() -> None:
    files = SimulatedFiles()
    assert not files.exists("no/file")
    for attempt in (
        lambda: files.read("f"),
        lambda: files.open("no/file"),
        lambda: files.rename("f", "g"),
        lambda: files.sync_directory("no"),
    ):
        with pytest.raises(FileNotFoundError):
            attempt()
    files.make_directory("/a/b")
    files.close(files.open("/a/b/f"))
    files.close(files.open("/a/f"))
    assert files.exists("/a/b/f")
    with pytest.raises(OSError, match="not simulated"):
        files.rename("/a/f", "/a/b/f")
