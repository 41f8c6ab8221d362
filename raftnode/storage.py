"""The data directory: the write-ahead log in segments, the snapshot that the log goes on from, and what a restart makes of them.

The segments `log-<number of their first record>.wal` hold everything that figure 2 calls persistent, in records of one kind
(`records.py`). The first record of a segment says the format, the node, the cluster, and the hard state so far; the payload of every
other is MessagePack of the Persist effects that were made durable together. Consequences:

- Hard state and entries stand in one record, so there is no order between two files to get wrong, and a cut and the
  entries that replace what was cut cannot be torn apart.
- The checksums are chained over all segments, so that no record and no segment before the last can be lost, doubled or moved unnoticed.
- One write makes one record, and the next write starts only after the sync of the one before. So a power cut can
  damage the last record only, whatever the order in which a disk stores sectors. Damage with a valid record behind it, or
  before the last segment, is something else (a disk that forgets what it promised, a bit that flipped): the node refuses to start.
- A bit that flips in the very last record looks like a write that a crash cut short, and is cut off as such: the one copy of the last
  write that a node promised may go unnoticed then. That is out of contract; only what follows a record shows that it was whole.
  The same holds for the newest segment if somebody removes its file.
- A segment gets its name once its first record is durable, and a successor once it is long enough. Old ones go once a durable
  snapshot (`snapshot_file.py`) stands for all entries that only they have. So the disk and a restart need what has come since then.

No decision about Raft lives here, and no thread (`disk.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import msgspec
from crc32c import crc32c

from .files import Files
from .messages import NO_LOG, Base, Entry, HardState, Limits, Loaded, Persist
from .records import (
    NO_RECORD,
    DamagedError,
    ForeignError,
    StorageError,
    checksum_holds,
    encode_record,
    record_at,
    records_from,
    valid_record_from,
)
from .snapshot_file import FORMAT, SnapshotFiles, is_snapshot

__all__ = ["FORMAT", "DamagedError", "ForeignError", "StorageError", "is_snapshot"]

MAGIC = b"RAFT-WAL"
TEMPORARY = ".new"  # what a file is called that is not whole yet
STARTS = "starts"  # the file that says how often the node was started
PATIENCE = "patience"  # the one that says for how long it has promised to withhold its votes; not there without leases
OVERRULED = "overruled"  # the one that says why no start may change what is here; not there usually
NO_ENTRY = 1 << 62  # an index above all others
LOST = "what this node has promised is lost; bring it back under another id, with an empty directory and --join"
_BATCH = tuple[int, int, str, int, tuple[Entry, ...], Base, bool]  # what is kept of a Persist
BATCH_BEGINS = rb"[\x91-\x9f]\x97|\xdc..\x97|\xdd....\x97"  # in MessagePack: an array, and in it one of seven


def segment_name(record: int) -> str:
    """The name of the segment that begins with this record."""
    return f"log-{record:016d}.wal"


FIRST_SEGMENT_NAME = segment_name(1)


def is_segment(name: str) -> bool:
    return name.startswith("log-") and name.endswith(".wal")


class TornTail(msgspec.Struct, frozen=True):
    """A last record that was never finished, and therefore promised to nobody. It has been cut off."""

    offset: int  # the size of the file from now on, in bytes
    lost: int  # how many bytes were cut


class Recovered(msgspec.Struct, frozen=True):
    """What a restart found. `entries[0]` stands behind `base`, which is not behind the snapshot's last entry."""

    hard_state: HardState
    entries: tuple[Entry, ...]
    torn: TornTail | None
    starts: int  # the number of this start on this directory, from 1: a key for the randomness of timeouts
    base: Base = NO_LOG
    loaded: Loaded | None = None  # the snapshot, if there is one
    incarnation: int = 0  # of this directory: what it was given when it was made; 0: nothing
    patience: int = 0  # ns: the longest time for which the node has ever promised to withhold its votes


class _Header(msgspec.Struct, frozen=True):
    """The first record of a segment. Defaults are for those of an older format, which had less to say."""

    format: int
    node: str
    cluster: str
    record: int = 0  # its own number
    term: int = 0  # the hard state so far
    vote: str = ""
    incarnation: int = 0  # of the directory: whoever has lost it comes back as somebody else (figure 2)
    salt: int = 0  # of the checksums of all records but such ones (`records.py`)


# --- the record of functions -------------------------------------------------------------------------------------------


def keep_hard_state(last: HardState) -> HardState:
    """Term and vote survive a restart (figure 2, "persistent state on all servers")."""
    return last


def always_sync(_batch: Sequence[Persist]) -> bool:
    """Everything is synced before it counts as durable: the term, a vote, an entry, a cut."""
    return True


def one_record(batch: Sequence[Persist], _last: HardState) -> Sequence[Sequence[Persist]]:
    """What is written as one record each: everything together, so that no part can be durable without the others."""
    return (batch,)


def never_again(error: OSError, _sync: Callable[[], None]) -> None:
    """A failed sync is final: its pages may be gone, and a second one would say nothing of them ("fsyncgate")."""
    raise error


def is_torn(valid: int | None) -> bool:
    """Only the last record can be one that a crash cut short. A whole one behind it (at byte `valid`) shows damage."""
    return valid is None


def cut_at_tear(good: int, _size: int) -> int:
    """The size (bytes) of a file with a torn tail from now on: what is good, for nothing behind a bad record is ever read."""
    return good


def replace_tail(entries: list[Entry], first: int, new: tuple[Entry, ...]) -> None:
    """Entries written at an index take the place of all from there on: what was cut must not come back."""
    entries[first - 1 :] = new


def sync_recovered(files: Files, handle: int) -> None:
    """What was read counts as durable from now on; after a kill in the midst of a sync it may be in the page cache only."""
    files.sync(handle)


@dataclass(frozen=True, slots=True)
class Storage:
    """The decisions of the storage by name; see the functions above. A planted bug replaces one of them."""

    recover_hard_state: Callable[[HardState], HardState] = keep_hard_state
    must_sync: Callable[[Sequence[Persist]], bool] = always_sync
    split_into_records: Callable[[Sequence[Persist], HardState], Sequence[Sequence[Persist]]] = one_record
    after_failed_sync: Callable[[OSError, Callable[[], None]], None] = never_again
    is_intact: Callable[[int, int], bool] = checksum_holds
    is_torn: Callable[[int | None], bool] = is_torn
    size_after_tear: Callable[[int, int], int] = cut_at_tear
    replace_entries: Callable[[list[Entry], int, tuple[Entry, ...]], None] = replace_tail
    after_recovery: Callable[[Files, int], None] = sync_recovered


DURABLE = Storage()


# --- records -------------------------------------------------------------------------------------------------------------


_encoder = msgspec.msgpack.Encoder()
_header_decoder = msgspec.msgpack.Decoder(_Header)
_batch_decoder: msgspec.msgpack.Decoder[tuple[_BATCH, ...]] = msgspec.msgpack.Decoder(tuple[_BATCH, ...])


def encode_batch(batch: Sequence[Persist]) -> bytes:
    """The payload for Persist effects that become durable together."""
    return _encoder.encode(
        [
            (one.number, one.hard_state.term, one.hard_state.vote, one.first, one.entries, one.before, one.anew)
            for one in batch
        ],
    )


def encode_header(previous: int, header: _Header) -> tuple[bytes, int]:
    """The beginning of a segment, and the checksum that its next record names."""
    record, checksum = encode_record(previous, _encoder.encode(header))
    return MAGIC + record, checksum


# --- recovery ------------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Segment:
    """A file of the log."""

    number: int  # of its first record
    lowest: int = NO_ENTRY  # the lowest index from which on one of its records changes the log


@dataclass(slots=True)
class _Replay:
    """What the records read so far amount to."""

    header: _Header  # of the last segment; before the first one what a new directory is given
    hard_state: HardState = HardState(0, "")  # noqa: RUF009 - a frozen struct, not shared state
    before: Base | None = None  # the entry before the first one; None: no record has said anything of entries
    entries: list[Entry] = field(default_factory=list)
    record: int = 0  # how many there were, those included that are gone with their segments
    checksum: int = NO_RECORD  # of the last good record
    good: int = 0  # the last file is good up to this byte
    segments: list[Segment] = field(default_factory=list)
    origin: str = ""  # the record from which the first entry comes, for people


def _check_header(storage: Storage, replay: _Replay, data: memoryview, path: str) -> None:
    record = record_at(storage.is_intact, data, len(MAGIC)) if data[: len(MAGIC)] == MAGIC else None
    if record is None:
        # The file got its name only after its header was durable, so this is not a torn write.
        raise DamagedError(f"{path} is damaged at byte 0: it does not begin like a log of this program")
    try:
        header = _header_decoder.decode(record.payload)
    except msgspec.DecodeError as error:
        raise ForeignError(f"{path} begins with a header that this program cannot read: {error}") from error
    if header.format != FORMAT:
        raise ForeignError(f"{path} is in format {header.format}; this program reads and writes format {FORMAT}")
    own = replay.header
    if (header.node, header.cluster) != (own.node, own.cluster):
        raise ForeignError(
            f"{path} belongs to node {header.node!r} of cluster {header.cluster!r}, "
            f"but this is node {own.node!r} of cluster {own.cluster!r}: give it a data directory of its own",
        )
    if replay.segments and (header.record, record.previous) != (replay.record + 1, replay.checksum):
        raise DamagedError(
            f"{path} is damaged at byte 0: it begins with record {header.record}, and does not go on from record "
            f"{replay.record}, where the segment before it ends",
        )
    replay.segments.append(Segment(header.record))
    replay.header, replay.hard_state = header, HardState(header.term, header.vote)
    replay.record, replay.checksum, replay.good = header.record, record.checksum, record.end


def _replay_batch(storage: Storage, replay: _Replay, payload: memoryview, path: str) -> None:
    try:
        batch = _batch_decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamagedError(f"{path} is damaged at byte {replay.good}: its checksum is right, but {error}") from error
    for _number, term, vote, first, entries, before, anew in batch:
        replay.hard_state = HardState(term, vote)
        if first == 0:
            continue
        replay.segments[-1].lowest = min(replay.segments[-1].lowest, first)
        if anew or replay.before is None or first <= replay.before.index:
            replay.before, replay.entries = Base(first - 1, before.term, before.digest), list(entries)
            replay.origin = f"{path} is damaged at byte {replay.good}"
            continue
        last = replay.before.index + len(replay.entries)
        if first > last + 1:
            raise DamagedError(
                f"{path} is damaged at byte {replay.good}: the log ends at index {last}, "
                f"and this record goes on at {first}",
            )
        storage.replace_entries(replay.entries, first - replay.before.index, entries)


def _replay_segment(storage: Storage, replay: _Replay, data: memoryview, path: str, *, newest: bool) -> TornTail | None:
    """Reads until the first bad record. Raises StorageError unless it is the last one of all, torn by a crash."""
    _check_header(storage, replay, data, path)
    for record in records_from(storage.is_intact, data, replay.good, replay.checksum, replay.header.salt):
        _replay_batch(storage, replay, record.payload, path)
        replay.record += 1
        replay.checksum, replay.good = record.checksum, record.end
    if replay.good == len(data):
        return None
    _must_be_torn(storage, replay, data, path, newest=newest)
    return TornTail(replay.good, len(data) - replay.good)


def _must_be_torn(storage: Storage, replay: _Replay, data: memoryview, path: str, *, newest: bool) -> None:
    """What is bad must be the last write of all. Raises DamagedError."""
    valid = valid_record_from(storage.is_intact, data, replay.good, BATCH_BEGINS, replay.header.salt)
    behind = f"a whole one stands at byte {valid}"
    if valid is None and not newest:
        valid, behind = len(data), "another segment follows"
    if not storage.is_torn(valid):
        raise DamagedError(
            f"{path} is damaged at byte {replay.good}: no record there goes on from the one before, but {behind}, "
            f"so this is no write that a crash cut short: {LOST}",
        )


def _base_of(replay: _Replay, loaded: Loaded | None) -> Base:
    """What the log begins behind. Raises DamagedError if something is missing between the snapshot and the log."""
    last = loaded.snapshot.last if loaded is not None else NO_LOG
    before = replay.before
    if before is None:
        return last
    if before.index > last.index:
        what = f"the log ends at index {last.index}" if loaded is None else f"the snapshot ends at index {last.index}"
        raise DamagedError(f"{replay.origin}: {what}, and this record goes on at {before.index + 1}")
    return before


# --- the log ---------------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class WriteAheadLog:
    """The open log of a node. One caller at a time; after an OSError it must not be used again (the "fsyncgate" rule:
    a failed sync may have dropped the pages, and the next one would succeed without them).
    """

    files: Files
    storage: Storage
    directory: str
    header: _Header  # of the newest segment
    snapshots: SnapshotFiles
    handle: int
    checksum: int  # of the last record written
    record: int  # its number
    size: int  # of the newest segment, in bytes
    last: int  # the last index of the log
    segments: list[Segment]  # that are there, oldest first; never empty
    hard_state: HardState  # as it was written last
    segment_bytes: int = Limits().segment_bytes
    syncs: int = 0
    written: int = 0  # bytes, in this life

    def write(self, batch: Sequence[Persist]) -> None:
        """Makes Persist effects durable: one record, one write, one sync. Raises OSError, which is final."""
        compacted = max(one.compacted for one in batch)
        # Where a snapshot has just taken the place of entries, a shorter segment ends as well: it goes with the next one.
        if self.size >= (self.segment_bytes // 8 if compacted else self.segment_bytes):
            self._begin_segment()
        if compacted:
            self._remove_behind(compacted)
        for part in self.storage.split_into_records(batch, self.hard_state):
            record, self.checksum = encode_record(self.checksum, encode_batch(part), self.header.salt)
            self.files.append(self.handle, record)
            self.record += 1
            self.size += len(record)
            self.written += len(record)
        for one in batch:
            if one.first:
                self.last = one.first - 1 + len(one.entries)
                self.segments[-1].lowest = min(self.segments[-1].lowest, one.first)
        self.hard_state = batch[-1].hard_state
        if self.storage.must_sync(batch):
            self._sync()
            self.syncs += 1

    def _sync(self) -> None:
        try:
            self.files.sync(self.handle)
        except OSError as error:
            self.storage.after_failed_sync(error, self._sync)

    def _begin_segment(self) -> None:
        """A new file goes on. All that was written before is durable."""
        number = self.record + 1
        state = self.hard_state
        self.header = msgspec.structs.replace(self.header, record=number, term=state.term, vote=state.vote)
        content, checksum = encode_header(self.checksum, self.header)
        _replace_file(self.files, self.directory, segment_name(number), content)
        self.files.close(self.handle)
        self.handle = self.files.open(f"{self.directory}/{segment_name(number)}")
        self.record, self.checksum, self.size = number, checksum, len(content)
        self.segments.append(Segment(number))

    def _remove_behind(self, index: int) -> None:
        """Removes old segments, as long as what is left holds all entries behind `index`, oldest first."""
        while len(self.segments) > 1:
            first = min(*(segment.lowest for segment in self.segments[1:]), self.last + 1)
            if first - 1 > index:
                return
            self.files.remove(f"{self.directory}/{segment_name(self.segments[0].number)}")
            # One after the other: of two removals a power cut may take back the first alone, which would look like damage.
            self.files.sync_directory(self.directory)
            del self.segments[0]

    def close(self) -> None:
        self.files.close(self.handle)


def _replace_file(files: Files, directory: str, name: str, content: bytes) -> None:
    """Puts a whole file in place: after a crash there is the old one or the new one, never a part."""
    temporary = f"{directory}/{name}{TEMPORARY}"
    handle = files.open(temporary)
    try:
        files.truncate(handle, 0)
        files.append(handle, content)
        files.sync(handle)
    finally:
        files.close(handle)
    files.rename(temporary, f"{directory}/{name}")
    files.sync_directory(directory)


def _count_start(files: Files, directory: str, *, first: bool) -> int:
    """How often the node was started, this time included. `first`: its log is empty, so that it may be the first time."""
    # A number used before would let an answer to an earlier life pass for one to this life.
    starts = 1 + _number(
        files, f"{directory}/{STARTS}", "how often this node was started", _counted(0) if first else b""
    )
    _replace_file(files, directory, STARTS, _counted(starts))
    return starts


def _promise_patience(files: Files, directory: str, patience: int) -> int:
    """The longest time for which the node has ever promised to withhold its votes, this life included (ns).

    The last life may have ended a moment ago, and have had other options: whoever reads by a lease relies on what it said.
    """
    before = _number(files, f"{directory}/{PATIENCE}", "for how long this node withholds its votes", _counted(0))
    if patience > before:
        _replace_file(files, directory, PATIENCE, _counted(patience))
    return max(patience, before)


def keep_as_it_is(files: Files, directory: str, why: str) -> None:
    """Lets the node start no more on this directory. A start forgets what is committed, and would follow the next leader."""
    _replace_file(files, directory, OVERRULED, why.encode())


def _must_be_free(files: Files, directory: str) -> None:
    """Raises DamagedError if what is here must stay as it is."""
    path = f"{directory}/{OVERRULED}"
    if files.exists(path):
        raise DamagedError(
            f"{files.read(path).decode(errors='replace')}. This may be the last good copy: save {directory} elsewhere. To let this "
            f"node follow the others then, remove {path}"
        )


def _number(files: Files, path: str, what: str, absent: bytes) -> int:
    """The number in a file that says `what`. Raises DamagedError."""
    text = files.read(path) if files.exists(path) else absent
    digits = text.partition(b" ")[0]
    if not digits.isdigit() or text != _counted(int(digits)):
        raise DamagedError(f"{path} is damaged: it says {what}, but holds {text[:20]!r}")
    return int(digits)


def _counted(starts: int) -> bytes:
    """The number and its checksum, both for people to read."""
    return b"%d %08x" % (starts, crc32c(b"%d" % starts))


def open_log(
    files: Files,
    directory: str,
    node: str,
    cluster: str,
    storage: Storage,
    segment_bytes: int = Limits().segment_bytes,
    incarnation: int = 0,
    salt: int = 0,
    patience: int = 0,
) -> tuple[WriteAheadLog, Recovered]:
    """Opens a data directory, new or used, and says what is in it. A new one is given this incarnation and salt.

    `patience` is what the node is going to promise in this life: for how long (ns) it withholds its votes.

    Raises ForeignError if the directory is not this node's or is in use, DamagedError if promises are lost, OSError if
    the disk fails.
    """
    files.make_directory(directory)
    try:
        files.lock(f"{directory}/lock")
    except BlockingIOError as error:
        raise ForeignError(f"{directory} is in use by another process that still runs") from error
    _must_be_free(files, directory)
    # A name that a killed process has given may not be durable yet, and from now on things rest on it.
    files.sync_directory(directory)
    for name in files.names(directory):
        if name.endswith(TEMPORARY):
            files.remove(f"{directory}/{name}")
    snapshots = SnapshotFiles(files, directory, cluster)
    loaded = snapshots.load(storage.is_intact)
    header = _Header(FORMAT, node, cluster, 1, incarnation=incarnation, salt=salt)
    replay, torn, size = _replay_all(files, directory, storage, _Replay(header), loaded)
    if loaded is not None and loaded.snapshot.last.term > replay.hard_state.term:
        # Snapshots have a thread of their own: a crash has kept this one, and not the term, which nobody was told of yet.
        replay.hard_state = HardState(loaded.snapshot.last.term, "")
    base = _base_of(replay, loaded)
    last = base.index + len(replay.entries)
    handle = files.open(f"{directory}/{segment_name(replay.segments[-1].number)}")
    if torn is not None:
        # Before anything is appended: behind a bad record nothing would ever be read again.
        size = storage.size_after_tear(torn.offset, size)
        files.truncate(handle, size)
    storage.after_recovery(files, handle)
    snapshots.tidy_up()
    log = WriteAheadLog(
        *(files, storage, directory, replay.header, snapshots, handle),
        *(replay.checksum, replay.record, size, last),
        segments=replay.segments,
        hard_state=replay.hard_state,
        segment_bytes=segment_bytes,
    )
    starts = _count_start(files, directory, first=replay.record == 1)
    promised = _promise_patience(files, directory, patience)
    hard_state = storage.recover_hard_state(replay.hard_state)
    return log, Recovered(
        hard_state, tuple(replay.entries), torn, starts, base, loaded, replay.header.incarnation, promised
    )


def read_as_it_is(files: Files, directory: str) -> Recovered:
    """What a restart would find in a directory, whosever it is; nothing is changed. Raises what `open_log` raises."""
    names = [name for name in files.names(directory) if is_segment(name)]
    if not names:
        raise ForeignError(f"{directory} has no log")
    header = record_at(checksum_holds, memoryview(files.read(f"{directory}/{names[0]}")), len(MAGIC))
    if header is None:
        raise DamagedError(f"{directory}/{names[0]} is damaged at byte 0: it does not begin like a log of this program")
    about = _header_decoder.decode(header.payload)
    loaded = SnapshotFiles(files, directory, about.cluster).load(DURABLE.is_intact)
    replay, torn, _ = _replay_all(files, directory, DURABLE, _Replay(about), loaded)
    entries = tuple(replay.entries)
    return Recovered(replay.hard_state, entries, torn, 0, _base_of(replay, loaded), loaded, about.incarnation)


def _replay_all(
    files: Files, directory: str, storage: Storage, replay: _Replay, loaded: Loaded | None
) -> tuple[_Replay, TornTail | None, int]:
    """Reads all segments; returns what they hold, what was torn, and the size of the newest one."""
    names = [name for name in files.names(directory) if is_segment(name)]
    if not names:
        if loaded is not None:
            raise DamagedError(f"{directory} has a snapshot and no log: {LOST}")
        if files.exists(f"{directory}/{STARTS}"):  # which is written behind the first segment
            raise DamagedError(f"{directory} was in use before and has no log: {LOST}")
        names = [FIRST_SEGMENT_NAME]
        _replace_file(files, directory, FIRST_SEGMENT_NAME, encode_header(NO_RECORD, replay.header)[0])
    for name in names:
        path = f"{directory}/{name}"
        data = memoryview(files.read(path))
        torn = _replay_segment(storage, replay, data, path, newest=name == names[-1])
        if torn is not None or name == names[-1]:
            return replay, torn, len(data)
    raise AssertionError("there is a newest segment")
