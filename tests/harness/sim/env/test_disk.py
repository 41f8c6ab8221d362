"""The simulated disk: what it may lose at a power cut, what it must not, and what the node's own storage makes of it.

A file system in memory lies under the node's own storage code. Writes that were not synced are lost or kept in any subset and
order that the rules of fsync allow; sectors tear, bits rot, disks fill up, syncs fail or lie, and directory entries are not
synced. The storage must come back with all that it promised, or refuse.
"""

from __future__ import annotations

import copy
import errno
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.harness.sim.env.file_system import SECTOR, PowerCut, PowerCutDamage, SimulatedFiles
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

LOG = f"data/{FIRST_SEGMENT_NAME}"


def opened(files: SimulatedFiles) -> tuple[WriteAheadLog, Recovered]:
    return open_log(files, "data", "n1", "c", DURABLE)


def entry(term: int, value: object) -> Entry:
    return Entry(term, Put("k", value), Identity("s1", 1))


# A vote alone, entries over several sectors, two persists in one record, a cut with what replaces it.
BATCHES = [
    [Persist(1, HardState(1, "n1"))],
    [Persist(2, HardState(1, "n1"), 1, (entry(1, "a" * 700), entry(1, "b" * 700)))],
    [Persist(3, HardState(2, "")), Persist(4, HardState(2, "n2"), 3, (entry(2, "c" * 300),))],
    [Persist(5, HardState(3, ""), 2, (entry(3, "d" * 1200),))],
]
STATES: list[tuple[HardState, tuple[Entry, ...]]] = [
    (HardState(0, ""), ()),
    (HardState(1, "n1"), ()),
    (HardState(1, "n1"), (entry(1, "a" * 700), entry(1, "b" * 700))),
    (HardState(2, "n2"), (entry(1, "a" * 700), entry(1, "b" * 700), entry(2, "c" * 300))),
    (HardState(3, ""), (entry(1, "a" * 700), entry(3, "d" * 1200))),
]


def recovered(files: SimulatedFiles) -> int:
    """How many of the batches the storage finds."""
    log, found = opened(files)
    log.close()
    return STATES.index((found.hard_state, found.entries))


def crashed(files: SimulatedFiles, seed: object) -> SimulatedFiles:
    """The disk as one power cut at this moment leaves it; the moment itself can be tried again."""
    after = copy.deepcopy(files)
    after.cut_power(Random(f"{seed}"))
    return after


def written(count: int = len(BATCHES)) -> tuple[SimulatedFiles, WriteAheadLog]:
    files = SimulatedFiles()
    log, _ = opened(files)
    for batch in BATCHES[:count]:
        log.write(batch)
    return files, log


def file_of(content: bytes) -> tuple[SimulatedFiles, int]:
    """A file `f` with durable content and a durable name."""
    files = SimulatedFiles()
    handle = files.open("f")
    files.append(handle, content)
    files.sync(handle)
    files.sync_directory("")
    return files, handle


def outcomes(files: SimulatedFiles, path: str = "f", tries: int = 400) -> set[bytes | None]:
    """What power cuts at this moment may leave of a file; None: no such name."""
    found: set[bytes | None] = set()
    for seed in range(tries):
        after = crashed(files, seed)
        found.add(after.read(path) if after.exists(path) else None)
    return found


# --- what a power cut may do -------------------------------------------------------------------------------------------


def test_a_write_survives_vanishes_grows_the_file_or_is_torn_at_a_sector_with_zeros_or_nothing_behind() -> None:
    """All that may be left of a write over one sector boundary, and nothing else. What stood there before is safe."""
    files, handle = file_of(b"o" * (SECTOR - 2))
    files.append(handle, b"xxyyy")
    old = b"o" * (SECTOR - 2)
    assert outcomes(files) == {
        old,
        old + b"\0\0",
        old + b"xx",
        old + b"xx\0\0\0",
        old + b"\0\0yyy",
        old + b"\0\0\0\0\0",
        old + b"xxyyy",
    }


def test_two_writes_survive_in_any_subset_so_the_second_without_the_first() -> None:
    files, handle = file_of(b"")
    files.append(handle, b"1")
    files.append(handle, b"2")
    assert outcomes(files) == {b"", b"1", b"\0", b"12", b"\0" + b"2", b"\0\0", b"1\0"}


def test_a_truncate_may_vanish_and_what_was_cut_stand_under_a_later_write() -> None:
    """Old bytes in a torn write: it can hold them where a truncate before it has not reached the disk."""
    old = b"a" * SECTOR + b"b" * SECTOR
    files, handle = file_of(old)
    files.truncate(handle, 0)
    files.append(handle, b"A" * SECTOR + b"B" * SECTOR)
    found = outcomes(files)
    assert {old, b"", b"A" * SECTOR + b"b" * SECTOR, b"a" * SECTOR + b"B" * SECTOR} <= found
    pieces = {b"a", b"b", b"A", b"B", b"\0"}
    assert all({image[index : index + 1] for index in range(len(image))} <= pieces for image in found if image)


def test_what_was_synced_survives_every_power_cut() -> None:
    files, handle = file_of(b"one")
    files.append(handle, b"two")
    files.truncate(handle, 5)
    files.sync(handle)
    assert outcomes(files) == {b"onetw"}


def test_names_that_were_not_synced_are_lost_or_kept_each_by_itself() -> None:
    """A file that was synced is not there if the name of it was not: POSIX asks for a sync of the directory."""
    files, _ = file_of(b"old")
    other = files.open("f.new")
    files.append(other, b"new")
    files.sync(other)
    files.rename("f.new", "f")
    assert files.read("f") == b"new"
    assert outcomes(files) == {b"old", b"new"}
    assert outcomes(files, "f.new") == {None, b"new"}
    files.sync_directory("")
    assert outcomes(files) == {b"new"}
    assert outcomes(files, "f.new") == {None}


def test_a_rename_that_survives_alone_takes_away_no_other_file_of_its_old_name() -> None:
    files, _ = file_of(b"old")
    files.rename("f", "g")
    files.open("f")
    files.rename("f", "h")
    for seed in range(100):
        after = crashed(files, seed)
        assert [after.read(name) for name in ("f", "g") if after.exists(name) and after.read(name)] == [b"old"]


def test_a_name_may_be_durable_before_the_content_is() -> None:
    """Why a file is synced before it is renamed into its place."""
    files, _ = file_of(b"old")
    other = files.open("f.new")
    files.append(other, b"new")
    files.rename("f.new", "f")
    files.sync_directory("")
    assert outcomes(files) == {b"", b"\0\0\0", b"new"}


def test_kill_9_loses_nothing_and_lets_go_of_locks_and_handles() -> None:
    files, handle = file_of(b"old")
    files.append(handle, b"new")
    files.lock("lock")
    with pytest.raises(BlockingIOError):
        files.lock("lock")
    files.on_process_killed()
    assert files.read("f") == b"oldnew"
    files.lock("lock")
    with pytest.raises(OSError, match="Bad file descriptor"):
        files.append(handle, b"more")
    assert b"old" in outcomes(files), "the page cache was not synced"


def test_a_power_cut_lets_go_of_locks_and_handles_and_says_what_it_took() -> None:
    files, handle = file_of(b"")
    files.lock("lock")
    for _ in range(40):
        files.append(handle, bytes([1]) * 2000)
    damage = files.cut_power(Random("seed"))
    assert min(damage.survived, damage.vanished, damage.grown, damage.torn) > 0
    assert damage.survived + damage.vanished + damage.grown + damage.torn == 40
    files.lock("lock")
    with pytest.raises(OSError, match="Bad file descriptor"):
        files.sync(handle)
    files.sync_directory("")
    assert files.cut_power(Random("again")) == PowerCutDamage(), "nothing was left to lose"


def test_what_is_lost_depends_on_the_random_that_was_passed_alone() -> None:
    files, handle = file_of(b"")
    for _ in range(20):
        files.append(handle, b"x" * 1000)
    assert crashed(files, 7).read("f") == crashed(files, 7).read("f")
    assert crashed(files, 7).read("f") != crashed(files, 8).read("f")


# --- a sync takes time -------------------------------------------------------------------------------------------------


def test_a_power_cut_while_a_sync_runs_finds_it_pending_and_one_after_it_does_not() -> None:
    files, handle = file_of(b"old")
    files.syncs_instantly = False
    files.append(handle, b"new")
    files.sync(handle)
    assert b"old" in outcomes(files)
    files.complete_sync()
    assert outcomes(files) == {b"oldnew"}


def test_who_goes_on_has_seen_the_sync_end_so_no_order_is_lost_in_a_sequence() -> None:
    """Write, sync, rename, sync the directory, all at one moment: old or new, never a part, though only the last takes time."""
    files, _ = file_of(b"old")
    files.syncs_instantly = False
    other = files.open("f.new")
    files.append(other, b"new")
    files.sync(other)
    files.rename("f.new", "f")
    files.sync_directory("")
    assert outcomes(files) == {b"old", b"new"}
    files.complete_sync()
    assert outcomes(files) == {b"new"}


def test_the_life_after_a_crash_starts_with_syncs_that_complete_at_once() -> None:
    """Recovery is one event in a simulation; a power cut within it is asked for by `cut_after`."""
    files, _ = file_of(b"")
    for end in (files.on_process_killed, lambda: files.cut_power(Random("seed"))):
        files.syncs_instantly, files.operations_until_power_cut = False, 100
        end()
        assert files.syncs_instantly
        assert files.operations_until_power_cut is None


# --- against a reference ---------------------------------------------------------------------------------------------


@dataclass
class Reference:
    """One file, told by byte: what may stand at each place after a power cut, by the words of POSIX and nothing cleverer."""

    cached: bytes = b""
    durable: bytes = b""
    writes: list[tuple[int, bytes]] = field(default_factory=list)
    cuts: list[int] = field(default_factory=list)

    def append(self, data: bytes) -> None:
        self.writes.append((len(self.cached), data))
        self.cached += data

    def truncate(self, size: int) -> None:
        self.cuts.append(size)
        self.cached = self.cached[:size].ljust(size, b"\0")

    def sync(self) -> None:
        self.durable = self.cached
        self.writes, self.cuts = [], []

    def allows(self, image: bytes) -> bool:
        shortest = min([len(self.durable), *self.cuts])
        longest = max([len(self.durable), *self.cuts, *(offset + len(data) for offset, data in self.writes)])
        if not shortest <= len(image) <= longest:
            return False
        return all(byte in self._at(place) for place, byte in enumerate(image))

    def _at(self, place: int) -> set[int]:
        may = {data[place - offset] for offset, data in self.writes if offset <= place < offset + len(data)}
        untouched = not may and not any(cut <= place for cut in self.cuts)
        if place < len(self.durable):
            may.add(self.durable[place])
        return may if untouched and place < len(self.durable) else may | {0}


OPERATIONS = st.one_of(
    st.tuples(st.just("append"), st.binary(min_size=1, max_size=3).map(lambda some: some * 400)),
    st.tuples(st.just("truncate"), st.integers(0, 3000)),
    st.tuples(st.just("sync"), st.none()),
    st.tuples(st.just("kill"), st.none()),
    st.tuples(st.just("crash"), st.integers(0, 1000)),
)


@settings(max_examples=300, deadline=None)
@given(st.keys_hold_lists(OPERATIONS, max_size=25))
def test_any_sequence_of_operations_reads_as_the_reference_does_and_loses_no_more(
    operations: list[tuple[str, object]],
) -> None:
    files, handle = file_of(b"")
    reference = Reference()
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
            files.on_process_killed() if name == "kill" else files.cut_power(Random(f"{value}"))
            image = files.read("f")
            assert reference.allows(image) if name == "crash" else image == reference.cached
            if name == "crash":
                reference = Reference(image, image)
            handle = files.open("f")
        assert files.read("f") == reference.cached
    files.sync(handle)
    files.cut_power(Random("last"))
    assert files.read("f") == reference.cached


# --- the node's own storage on it ------------------------------------------------------------------------------------


def lives_of(files: SimulatedFiles) -> Iterator[int]:
    """One life of a node that writes all batches; gives how many it has promised whenever that grows."""
    log, _ = opened(files)
    yield 0
    for number, batch in enumerate(BATCHES, 1):
        log.write(batch)
        yield number


def promised_at(files: SimulatedFiles, operations: int) -> int | None:
    """Cuts the power after so many operations; what the node had promised until then, None if it finished before."""
    files.operations_until_power_cut = operations
    promised = 0
    try:
        for promised in lives_of(files):  # noqa: B007 - the last one is asked for
            pass
    except PowerCut:
        return promised
    return None


def test_after_a_power_cut_at_any_operation_the_storage_finds_all_that_it_promised() -> None:
    """Each crash point of a new directory and of each write, with what sixty power cuts there may leave of it."""
    found: dict[int, set[int]] = {}
    points = 0
    while (promised := promised_at(files := SimulatedFiles(), points)) is not None:
        for seed in range(60):
            count = recovered(crashed(files, seed))
            assert promised <= count <= promised + 1, "promised, or a write that nobody was told of"
            found.setdefault(promised, set()).add(count)
        points += 1
    assert points > 20
    assert found == {count: {count, count + 1} for count in range(len(BATCHES))}, "unsynced batches were lost and kept"


@settings(max_examples=150, deadline=None)
@given(st.keys_hold_lists(st.tuples(st.integers(0, 30), st.integers(0, 1000), st.booleans()), min_size=1, max_size=6))
def test_a_node_that_is_killed_again_and_again_also_while_it_recovers_keeps_its_promises(
    ends: list[tuple[int, int, bool]],
) -> None:
    """Kill -9 and power cuts in turn, at any operation, those of recovery included."""
    files = SimulatedFiles()
    promised = 0
    for operations, seed, power in ends:
        files.operations_until_power_cut = operations
        try:
            log, found = opened(files)
            count = STATES.index((found.hard_state, found.entries))
            assert count >= promised
            promised = count
            for batch in BATCHES[count:]:
                log.write(batch)
                promised += 1
        except PowerCut:
            pass
        files.cut_power(Random(f"{seed}")) if power else files.on_process_killed()
    assert recovered(files) >= promised


def test_what_recovery_reads_it_makes_durable_before_it_counts_on_it() -> None:
    """Killed in the midst of a sync, a node finds its last record in the page cache. It answers on the strength of it,
    so no power cut may take it from then on.
    """
    files, log = written(1)
    files.syncs_instantly = False
    log.write(BATCHES[1])
    assert {recovered(crashed(files, seed)) for seed in range(40)} == {1, 2}
    files.on_process_killed()
    assert recovered(files) == 2
    assert {recovered(crashed(files, seed)) for seed in range(40)} == {2}


@pytest.mark.parametrize("last", range(len(BATCHES)))
def test_a_record_whose_sync_runs_may_be_lost_and_one_whose_sync_is_done_may_not(last: int) -> None:
    files, log = written(last)
    files.syncs_instantly = False
    log.write(BATCHES[last])
    assert {recovered(crashed(files, seed)) for seed in range(60)} == {last, last + 1}
    files.complete_sync()
    assert {recovered(crashed(files, seed)) for seed in range(60)} == {last + 1}


def test_a_new_directory_is_not_half_made_whatever_is_lost() -> None:
    """The count of starts never goes back to a number that a life has used."""
    for operations in range(20):
        for seed in range(30):
            files = SimulatedFiles()
            files.operations_until_power_cut = operations
            used = 0
            for life in range(4):
                try:
                    _, found = opened(files)
                except PowerCut:
                    files.cut_power(Random(f"{seed}/{life}"))
                    continue
                assert found.starts > used
                used = found.starts
                files.cut_power(Random(f"{seed}/{life}"))
                files.operations_until_power_cut = operations
            assert used >= 2


# --- faults ------------------------------------------------------------------------------------------------------------


def test_a_sync_that_failed_loses_its_pages_and_the_next_one_succeeds_without_them() -> None:
    """The "fsyncgate": the pages count as clean after the error. Reads go on seeing them, which makes it treacherous."""
    files, handle = file_of(b"old")
    files.append(handle, b"lost")
    files.next_sync_fails = True
    with pytest.raises(OSError, match="Input/output error"):
        files.sync(handle)
    files.sync(handle)
    assert files.read("f") == b"oldlost"
    assert outcomes(files) == {b"old"}
    files.append(handle, b"more")
    files.sync(handle)
    assert outcomes(files) == {b"old\0\0\0\0more"}


def test_a_sync_of_a_directory_that_failed_loses_its_names() -> None:
    files = SimulatedFiles()
    files.open("f")
    files.next_sync_fails = True
    with pytest.raises(OSError, match="Input/output error"):
        files.sync_directory("")
    files.sync_directory("")
    assert files.exists("f")
    assert outcomes(files) == {None}
    files.on_process_killed()
    assert not files.exists("f"), "the next life does not count on a name that is not there"


@pytest.mark.parametrize(
    "end", [SimulatedFiles.on_process_killed, lambda files: files.crash(Random("seed"))], ids=["kill", "power"]
)
def test_a_node_that_stops_at_a_failed_sync_comes_back_with_what_it_had_promised(
    end: Callable[[SimulatedFiles], object],
) -> None:
    files, log = written(2)
    files.next_sync_fails = True
    with pytest.raises(OSError, match="Input/output error"):
        log.write(BATCHES[2])
    end(files)
    assert recovered(files) == 2


def test_a_node_that_retries_a_failed_sync_breaks_its_promise() -> None:
    """The planted bug "fsync-retried" of the catalogue: it would show here, so the fault is no paper tiger."""
    files, log = written(2)
    files.next_sync_fails = True
    with pytest.raises(OSError, match="Input/output error"):
        log.write(BATCHES[2])
    files.sync(log.handle)
    assert {recovered(crashed(files, seed)) for seed in range(20)} == {2}
    log.write(BATCHES[3])
    files.cut_power(Random("seed"))
    with pytest.raises(DamagedError):
        recovered(files)


@pytest.mark.parametrize("room", [0, 1, 600, 1400])
def test_a_full_disk_ends_a_write_perhaps_in_its_midst_and_costs_no_promise(room: int) -> None:
    files, log = written(1)
    files.free_bytes = room
    with pytest.raises(OSError, match="No space left on device") as error:
        log.write(BATCHES[1])
    assert error.value.errno == errno.ENOSPC
    files.free_bytes = None
    assert {recovered(crashed(files, seed)) for seed in range(20)} == {1}
    files.on_process_killed()
    assert recovered(files) == 1


def test_a_disk_with_room_takes_what_fits() -> None:
    files, handle = file_of(b"")
    files.free_bytes = 5
    files.append(handle, b"abc")
    with pytest.raises(OSError, match="No space left"):
        files.append(handle, b"defg")
    assert files.read("f") == b"abcde"


def test_a_log_that_cannot_be_read_stops_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    files, _ = written()
    files.on_process_killed()

    def read(path: str) -> bytes:
        if path == LOG:
            raise OSError(errno.EIO, "a latent sector error", path)
        return SimulatedFiles.read(files, path)

    monkeypatch.setattr(files, "read", read)
    with pytest.raises(OSError, match="a latent sector error") as error:
        opened(files)
    assert error.value.errno == errno.EIO
    files.on_process_killed()
    monkeypatch.undo()
    assert recovered(files) == len(BATCHES)


def test_rot_before_the_last_record_is_damage_and_never_taken_for_a_torn_tail() -> None:
    """Bits rot only where that can be told from a torn tail: every place that `settled` allows, behind any torn tail."""
    places: set[int] = set()
    for count in range(1, len(BATCHES)):
        files, log = written(count)
        log.write(BATCHES[count]) if count % 2 else log.files.append(log.handle, b"torn")
        for seed in range(150):
            after = crashed(files, seed)
            end = after.settled_size(LOG)
            place, _ = after.flip_bit(Random(f"rot/{seed}"), LOG, 0, end)
            places.add(place)
            assert place < end < len(after.read(LOG))
            with pytest.raises(DamagedError):
                opened(after)
    assert len(places) > 200


def test_rot_flips_one_bit_of_the_medium() -> None:
    files, handle = file_of(bytes(100))
    files.append(handle, bytes(100))
    place, bit = files.flip_bit(Random("rot"), "f", 10, 20)
    assert 10 <= place < 20
    assert files.read("f") == bytes(place) + bytes([1 << bit]) + bytes(199 - place)
    assert all(image and image[place] == 1 << bit for image in outcomes(files, tries=20))


def test_what_was_settled_stays_before_the_last_record_over_restarts() -> None:
    """Torn tails that are cut and syncs of nothing do not move it: the record that stands last is never in reach of rot."""
    files, log = written(2)
    settled = files.settled_size(LOG)
    files.sync(log.handle)
    assert files.settled_size(LOG) == settled
    log.files.append(log.handle, b"torn")
    files.on_process_killed()
    assert recovered(files) == 2
    assert files.settled_size(LOG) == settled
    size = len(files.read(LOG))
    files.on_process_killed()
    log, _ = opened(files)
    log.write(BATCHES[2])
    assert files.settled_size(LOG) == size


def test_a_disk_that_lies_about_a_sync_breaks_a_promise() -> None:
    """Outside Raft's contract: a positive control. It goes unnoticed until the power is cut."""
    files, log = written(1)
    files.ignores_syncs = True
    log.write(BATCHES[1])
    log.write(BATCHES[2])
    kept: set[int | str] = set()
    for seed in range(60):
        try:
            kept.add(recovered(crashed(files, seed)))
        except DamagedError:
            kept.add("refused")
    assert kept == {1, 2, 3, "refused"}
    files.on_process_killed()
    assert recovered(files) == 3


def test_the_directory_of_a_process_that_runs_is_refused_and_free_when_it_is_gone() -> None:
    files, _ = written(1)
    with pytest.raises(ForeignError, match="in use"):
        opened(files)
    files.on_process_killed()
    assert recovered(files) == 1


def test_paths_that_are_not_there_are_missing_as_on_a_real_disk() -> None:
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
