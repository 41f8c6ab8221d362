"""Manages the data directory: writes the write-ahead log, and recovers the log and the snapshot after a restart.

The log holds all of Raft's persistent state: the term, the vote and the entries. It is split into files ("segments")
named `log-<number of the first record>.wal`. A segment starts with a header, and then has one record for each batch of
writes: a MessagePack list of `Persist` objects. `checksummed_records.py` defines the record format.

Each record is synced before the next one is written, so a power failure can damage only the last record. Recovery cuts
off a damaged last record. If an earlier record is damaged or missing, the node refuses to start.

Old segments are deleted once a snapshot (`snapshot_file.py`) covers their entries. So disk usage and recovery time
depend only on what was written since the last snapshot.

This module makes no Raft decisions and starts no threads (see `storage_threads.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import msgspec
from crc32c import crc32c

from .checksummed_records import (
    DATA_LOSS_ADVICE,
    NO_RECORD,
    DamagedError,
    ForeignError,
    Record,
    StorageError,
    checksums_match,
    encode_record,
    find_valid_record,
    iterate_records,
    read_record,
)
from .files import Files
from .messages import NO_LOG, Base, Entry, HardState, Limits, Loaded, Persist
from .snapshot_file import FORMAT, SnapshotFiles, is_snapshot

__all__ = ["FORMAT", "DamagedError", "ForeignError", "StorageError", "is_snapshot"]

MAGIC = b"RAFT-WAL"
TEMPORARY_SUFFIX = ".new"  # marks a file that is still being written
STARTS_FILE = "starts"  # holds the number of times that the node was started
# If leases are enabled, this file stores how long the node must refuse to vote after a restart.
PATIENCE_FILE = "patience"
# The marker file that a node creates when a leader's log conflicts with an entry that the node has committed. The node
# refuses to start while the file exists.
OVERRULED_FILE = "overruled"
NO_ENTRY = 1 << 62  # a sentinel that is greater than every log index
# The on-disk form of a `Persist`, which is one update to the term, the vote and the log.
_StoredPersist = tuple[int, int, str, int, tuple[Entry, ...], Base, bool]
# This regex matches the start of a log record's payload: a MessagePack array of arrays with seven fields each.
BATCH_START_PATTERN = rb"[\x91-\x9f]\x97|\xdc..\x97|\xdd....\x97"


def segment_file_name(first_record: int) -> str:
    """Returns the file name of the segment that starts with the given record number."""
    return f"log-{first_record:016d}.wal"


FIRST_SEGMENT_NAME = segment_file_name(1)


def is_segment(name: str) -> bool:
    return name.startswith("log-") and name.endswith(".wal")


class TornTail(msgspec.Struct, frozen=True):
    """An incomplete last record that recovery truncated. It was never synced, so it was never acknowledged."""

    offset: int  # the size of the file after the truncation, in bytes
    lost: int  # the number of bytes that recovery cut off the end of the log


class Recovered(msgspec.Struct, frozen=True):
    """The state that recovery has read from a data directory: the term and vote, the log, and the snapshot.

    `base` describes the log entry just before `entries[0]`. The snapshot covers the log at least up to `base`.
    """

    hard_state: HardState
    entries: tuple[Entry, ...]
    torn: TornTail | None
    # How many times a node has started on this directory. The count is part of the random seed for election timeouts,
    # so that they differ after each restart.
    starts: int
    base: Base = NO_LOG
    loaded: Loaded | None = None  # the snapshot, if there is one
    incarnation: int = 0  # the id that the directory was given when it was created, or 0 if it has none
    # How long the node must refuse to vote after this restart, in nanoseconds. A leader may still hold a lease that was
    # granted before the restart.
    patience: int = 0


class _SegmentHeader(msgspec.Struct, frozen=True):
    """The first record of a log file. Some fields have defaults so that headers in an older format still decode."""

    format: int
    node: str
    cluster: str
    # The sequence number of this header record. All records are numbered consecutively, across all log files.
    record: int = 0
    term: int = 0  # the node's term when this log segment was created
    vote: str = ""
    incarnation: int = 0  # The unique id of the data directory. Peers use it to notice that a node has lost its disk.
    # A secret random number that is mixed into record checksums, so that clients cannot forge a log record.
    #
    # Without it, a client could store a value whose bytes form a valid record. Suppose that a crash tears the real
    # record that contains this value. Recovery would find the forged record just after the start of the torn one. A
    # valid record after a corrupt one indicates disk damage, so the node would refuse to start.
    salt: int = 0


# --- Decisions that a planted bug can replace -------------------------------------------------------------------------


def restore_term_and_vote(stored_term_and_vote: HardState) -> HardState:
    """Restores both the term and the vote after a restart (Raft paper, figure 2, "persistent state on all servers")."""
    return stored_term_and_vote


def always_require_fsync(_batch: Sequence[Persist]) -> bool:
    """Returns True, because every write to the log needs an fsync. Only a planted bug skips it."""
    return True


def put_batch_in_one_record(batch: Sequence[Persist], _last: HardState) -> Sequence[Sequence[Persist]]:
    """Puts a whole batch of log writes into one record, so that a crash preserves either all of them or none.

    For example, new entries cannot survive without the term that came with them, or without the truncation that
    preceded them. Keeping the term in the same file as the entries also avoids having to order writes across two files.
    """
    return (batch,)


def raise_sync_error(error: OSError, _retry: Callable[[], None]) -> None:
    """Treats a failed fsync as fatal, instead of retrying it.

    The kernel may have dropped the dirty pages, so a retry could report success although the data is lost
    ("fsyncgate").
    """
    raise error


def is_torn_write(next_valid_offset: int | None) -> bool:
    """Returns whether a corrupt record should be treated as a write that a crash interrupted.

    A crash can interrupt only the last write. So the result is True if no valid record follows the corrupt one.

    Disk damage at the very end of the log therefore goes unnoticed. A flipped bit in the last record looks like an
    interrupted write, and losing the newest log file just looks like a shorter log. Both can silently lose acknowledged
    writes. The node is not designed to tolerate them.
    """
    return next_valid_offset is None


def file_size_without_torn_tail(valid_size: int, _file_size: int) -> int:
    """Returns the size to which recovery truncates a file to remove a torn write.

    The torn write must be removed, because the next recovery would stop there and never read the records after it.
    """
    return valid_size


def replace_log_tail(entries: list[Entry], first: int, new_entries: tuple[Entry, ...]) -> None:
    """Replays one log write during recovery: drops the entries from position `first` on, and adds `new_entries`.

    Positions are counted from 1.
    """
    entries[first - 1 :] = new_entries


def sync_after_recovery(files: Files, handle: int) -> None:
    """Syncs the recovered log before the node treats it as durable.

    If the previous process was killed during an fsync, the last record may exist only in the page cache.
    """
    files.sync(handle)


@dataclass(frozen=True, slots=True)
class Storage:
    """The functions on which crash safety depends. For example, they decide when to fsync.

    They are fields so that a deliberately buggy version of the node can replace one of them.
    """

    recover_hard_state: Callable[[HardState], HardState] = restore_term_and_vote
    must_sync: Callable[[Sequence[Persist]], bool] = always_require_fsync
    split_into_records: Callable[[Sequence[Persist], HardState], Sequence[Sequence[Persist]]] = put_batch_in_one_record
    after_failed_sync: Callable[[OSError, Callable[[], None]], None] = raise_sync_error
    is_intact: Callable[[int, int], bool] = checksums_match
    is_torn_write: Callable[[int | None], bool] = is_torn_write
    size_after_tear: Callable[[int, int], int] = file_size_without_torn_tail
    replace_entries: Callable[[list[Entry], int, tuple[Entry, ...]], None] = replace_log_tail
    after_recovery: Callable[[Files, int], None] = sync_after_recovery


DURABLE = Storage()


# --- Encoding ---------------------------------------------------------------------------------------------------------


_encoder = msgspec.msgpack.Encoder()
_header_decoder = msgspec.msgpack.Decoder(_SegmentHeader)
_batch_decoder: msgspec.msgpack.Decoder[tuple[_StoredPersist, ...]] = msgspec.msgpack.Decoder(
    tuple[_StoredPersist, ...]
)


def encode_batch(batch: Sequence[Persist]) -> bytes:
    """Encodes a batch of log writes (`Persist`) as the payload of one record, so that they become durable together."""
    return _encoder.encode(
        [
            (
                persist.number,
                persist.hard_state.term,
                persist.hard_state.vote,
                persist.first,
                persist.entries,
                persist.before,
                persist.anew,
            )
            for persist in batch
        ],
    )


def encode_segment_header(previous_checksum: int, header: _SegmentHeader) -> tuple[bytes, int]:
    """Encodes the header of a log segment. Returns its bytes and its checksum, which the next record includes."""
    record, checksum = encode_record(previous_checksum, _encoder.encode(header))
    return MAGIC + record, checksum


# --- Replaying the log ------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Segment:
    """One file of the log."""

    first_record: int
    lowest_index: int = NO_ENTRY  # the lowest log index that this segment writes or truncates


@dataclass(slots=True)
class _Replay:
    """The state that recovery builds up as it reads the write-ahead log, one record at a time."""

    header: _SegmentHeader  # the header of the last segment read, or a fresh header if none was read yet
    hard_state: HardState = HardState(0, "")  # noqa: RUF009 - a frozen struct, not shared state
    # The log entry just before `entries[0]`, or None until a record that appends or truncates entries has been read.
    base: Base | None = None
    entries: list[Entry] = field(default_factory=list)
    record_count: int = 0  # the number of records so far, including those in deleted segments
    checksum: int = NO_RECORD  # the checksum of the last valid record
    valid_size: int = 0  # the number of valid bytes read from the current segment file
    segments: list[Segment] = field(default_factory=list)
    # The start of the error message to use if entries are missing between the snapshot and the log files.
    gap_message: str = ""


def _read_segment_header(storage: Storage, data: memoryview, path: str) -> tuple[_SegmentHeader, Record]:
    """Returns a segment's header and the record that holds it. Raises DamagedError or ForeignError if it is invalid."""
    record = None
    if data[: len(MAGIC)] == MAGIC:
        record = read_record(storage.is_intact, data, len(MAGIC))
    if record is None:
        # A bad header means disk damage, not a torn write, because a log file is renamed into place only after its
        # header has been synced.
        raise DamagedError(f"{path} is damaged at byte 0: it does not begin with a valid log header")
    try:
        header = _header_decoder.decode(record.payload)
    except msgspec.DecodeError as error:
        raise ForeignError(f"{path} begins with a header that this program cannot read: {error}") from error
    if header.format != FORMAT:
        raise ForeignError(f"{path} is in format {header.format}; this program reads and writes format {FORMAT}")
    return header, record


def _replay_header(storage: Storage, replay: _Replay, data: memoryview, path: str) -> None:
    """Reads a segment's header, and checks that the segment belongs to this node and continues the previous one."""
    header, record = _read_segment_header(storage, data, path)
    expected = replay.header
    if (header.node, header.cluster) != (expected.node, expected.cluster):
        raise ForeignError(
            f"{path} belongs to node {header.node!r} of cluster {header.cluster!r}, "
            f"but this is node {expected.node!r} of cluster {expected.cluster!r}: give it a data directory of its own",
        )
    # Detect a lost, duplicated or reordered log file: each file must continue the previous file's record numbers and
    # checksum chain.
    if replay.segments and (header.record, record.previous_checksum) != (replay.record_count + 1, replay.checksum):
        raise DamagedError(
            f"{path} is damaged at byte 0: it begins with record {header.record}, and does not go on from record "
            f"{replay.record_count}, where the segment before it ends",
        )
    replay.segments.append(Segment(header.record))
    replay.header = header
    replay.hard_state = HardState(header.term, header.vote)
    replay.record_count = header.record
    replay.checksum = record.checksum
    replay.valid_size = record.end


def _replay_batch(storage: Storage, replay: _Replay, payload: memoryview, path: str) -> None:
    try:
        batch = _batch_decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamagedError(
            f"{path} is damaged at byte {replay.valid_size}: its checksum is right, but {error}"
        ) from error
    for _number, term, vote, first, entries, previous_entry, replaces_log in batch:
        replay.hard_state = HardState(term, vote)
        if first == 0:  # This write changed only the term or the vote.
            continue
        replay.segments[-1].lowest_index = min(replay.segments[-1].lowest_index, first)
        if replaces_log or replay.base is None or first <= replay.base.index:
            replay.base = Base(first - 1, previous_entry.term, previous_entry.digest)
            replay.entries = list(entries)
            replay.gap_message = f"{path} is damaged at byte {replay.valid_size}"
            continue
        last_index = replay.base.index + len(replay.entries)
        if first > last_index + 1:
            raise DamagedError(
                f"{path} is damaged at byte {replay.valid_size}: the log ends at index {last_index}, "
                f"and this record goes on at {first}",
            )
        storage.replace_entries(replay.entries, first - replay.base.index, entries)


def _replay_segment(
    storage: Storage, replay: _Replay, data: memoryview, path: str, *, is_newest: bool
) -> TornTail | None:
    """Reads one log file during recovery, and returns the torn write at its end, or None if there is none.

    Raises StorageError if the file is damaged in any other way.
    """
    _replay_header(storage, replay, data, path)
    for record in iterate_records(storage.is_intact, data, replay.valid_size, replay.checksum, replay.header.salt):
        _replay_batch(storage, replay, record.payload, path)
        replay.record_count += 1
        replay.checksum = record.checksum
        replay.valid_size = record.end
    if replay.valid_size == len(data):
        return None
    _require_torn_tail(storage, replay, data, path, is_newest=is_newest)
    return TornTail(replay.valid_size, len(data) - replay.valid_size)


def _require_torn_tail(storage: Storage, replay: _Replay, data: memoryview, path: str, *, is_newest: bool) -> None:
    """Raises DamagedError unless the corrupt bytes are at the very end of the log, where a crash can tear a write."""
    # Each record is synced before the next one is written. So a crash can damage only the last record, even if the disk
    # reorders writes. If a valid record follows the damage, the cause is something else, such as a flipped bit or a
    # disk that lost synced data.
    valid_offset = find_valid_record(
        storage.is_intact, data, replay.valid_size, BATCH_START_PATTERN, replay.header.salt
    )
    evidence = f"a whole one stands at byte {valid_offset}"
    if valid_offset is None and not is_newest:
        valid_offset = len(data)
        evidence = "another segment follows"
    if not storage.is_torn_write(valid_offset):
        raise DamagedError(
            f"{path} is damaged at byte {replay.valid_size}: no record there goes on from the one before, "
            f"but {evidence}, so this is no write that a crash cut short: {DATA_LOSS_ADVICE}",
        )


def _replay_segments(
    files: Files, directory: str, storage: Storage, replay: _Replay, snapshot: Loaded | None
) -> tuple[TornTail | None, int]:
    """Reads all log segments into `replay` during recovery. In a new directory, creates the first segment.

    Returns the torn write at the end of the log (or None), and the size of the last segment in bytes.
    """
    names = [name for name in files.names(directory) if is_segment(name)]
    if not names:
        if snapshot is not None:
            raise DamagedError(f"{directory} has a snapshot and no log: {DATA_LOSS_ADVICE}")
        # No log files were found. If the node has run in this directory before, the files must have been lost.
        if files.exists(f"{directory}/{STARTS_FILE}"):
            raise DamagedError(f"{directory} was in use before and has no log: {DATA_LOSS_ADVICE}")
        names = [FIRST_SEGMENT_NAME]
        _write_atomically(files, directory, FIRST_SEGMENT_NAME, encode_segment_header(NO_RECORD, replay.header)[0])
    for name in names:
        path = f"{directory}/{name}"
        data = memoryview(files.read(path))
        is_newest = name == names[-1]
        torn = _replay_segment(storage, replay, data, path, is_newest=is_newest)
        if torn is not None or is_newest:
            return torn, len(data)
    raise AssertionError("there is a newest segment")


def _find_log_base(replay: _Replay, snapshot: Loaded | None) -> Base:
    """Returns the index, term and hash of the entry that precedes the recovered log.

    For example, if the log files start at entry 101, this is entry 100. Raises DamagedError if the snapshot ends before
    that entry, because entries are then missing.
    """
    if snapshot is None:
        last = NO_LOG
        source = "log"
    else:
        last = snapshot.snapshot.last
        source = "snapshot"
    if replay.base is None:
        return last
    if replay.base.index > last.index:
        raise DamagedError(
            f"{replay.gap_message}: the {source} ends at index {last.index}, "
            f"and this record goes on at {replay.base.index + 1}"
        )
    return replay.base


# --- Writing the log --------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class WriteAheadLog:
    """A node's open log. It is not thread-safe.

    The log must not be used again after an OSError. A failed fsync may have dropped the dirty pages, and the next fsync
    would then succeed without writing them ("fsyncgate").
    """

    files: Files
    storage: Storage
    directory: str
    header: _SegmentHeader  # the header of the newest segment
    snapshots: SnapshotFiles
    handle: int
    last_checksum: int
    last_record: int
    newest_segment_bytes: int
    last_index: int
    segments: list[Segment]  # the segments on disk, oldest first; never empty
    hard_state: HardState  # the term and vote that were written last
    segment_bytes: int = Limits().segment_bytes  # the size at which a new segment starts
    syncs: int = 0
    bytes_written: int = 0  # the number of bytes appended since the log was opened

    def write(self, batch: Sequence[Persist]) -> None:
        """Writes a batch of log changes to disk with one record, one write and one fsync. An OSError is fatal."""
        compacted_index = max(persist.compacted for persist in batch)
        size_limit = self.segment_bytes
        if compacted_index:
            # A snapshot has made old entries unnecessary. To free their disk space, start a new log file sooner than
            # usual: entries can be deleted only as whole files, and the file that is still being written cannot be
            # deleted.
            size_limit //= 8
        if self.newest_segment_bytes >= size_limit:
            self._start_segment()
        if compacted_index:
            self._delete_segments_up_to(compacted_index)
        for part in self.storage.split_into_records(batch, self.hard_state):
            record, self.last_checksum = encode_record(self.last_checksum, encode_batch(part), self.header.salt)
            self.files.append(self.handle, record)
            self.last_record += 1
            self.newest_segment_bytes += len(record)
            self.bytes_written += len(record)
        for persist in batch:
            if persist.first:
                self.last_index = persist.first - 1 + len(persist.entries)
                self.segments[-1].lowest_index = min(self.segments[-1].lowest_index, persist.first)
        self.hard_state = batch[-1].hard_state
        if self.storage.must_sync(batch):
            self._sync()
            self.syncs += 1

    def _sync(self) -> None:
        try:
            self.files.sync(self.handle)
        except OSError as error:
            self.storage.after_failed_sync(error, self._sync)

    def _start_segment(self) -> None:
        """Continues the log in a new file. All earlier writes are already durable."""
        number = self.last_record + 1
        state = self.hard_state
        self.header = msgspec.structs.replace(self.header, record=number, term=state.term, vote=state.vote)
        content, checksum = encode_segment_header(self.last_checksum, self.header)
        _write_atomically(self.files, self.directory, segment_file_name(number), content)
        self.files.close(self.handle)
        self.handle = self.files.open(f"{self.directory}/{segment_file_name(number)}")
        self.last_record = number
        self.last_checksum = checksum
        self.newest_segment_bytes = len(content)
        self.segments.append(Segment(number))

    def _delete_segments_up_to(self, index: int) -> None:
        """Deletes the oldest log files, but keeps every file that is needed to recover the entries after `index`."""
        while len(self.segments) > 1:
            first_remaining = min(*(segment.lowest_index for segment in self.segments[1:]), self.last_index + 1)
            if first_remaining - 1 > index:
                return
            self.files.remove(f"{self.directory}/{segment_file_name(self.segments[0].first_record)}")
            # Sync after each deletion, or a power failure could leave a gap between segments that looks like damage.
            self.files.sync_directory(self.directory)
            del self.segments[0]

    def close(self) -> None:
        self.files.close(self.handle)


# --- The small files next to the log ----------------------------------------------------------------------------------


def _write_atomically(files: Files, directory: str, name: str, content: bytes) -> None:
    """Replaces a file durably. A crash leaves either the old file or the complete new one."""
    temporary = f"{directory}/{name}{TEMPORARY_SUFFIX}"
    handle = files.open(temporary)
    try:
        files.truncate(handle, 0)
        files.append(handle, content)
        files.sync(handle)
    finally:
        files.close(handle)
    files.rename(temporary, f"{directory}/{name}")
    files.sync_directory(directory)


def _increment_start_count(files: Files, directory: str, *, is_log_empty: bool) -> int:
    """Adds 1 to the file that counts how often the node has started, and returns the new count.

    The count makes the ids of requests to peers unique across restarts. So the node cannot mistake a reply from before
    a restart for a reply to a new request.

    If the file is missing but the log is not empty, this raises DamagedError. Counting from 1 again would reuse ids.
    """
    path = f"{directory}/{STARTS_FILE}"
    starts = 1 + _read_number(files, path, "how often this node was started", may_be_missing=is_log_empty)
    _write_atomically(files, directory, STARTS_FILE, _encode_number(starts))
    return starts


def _record_no_vote_period(files: Files, directory: str, patience_ns: int) -> int:
    """Returns how long the node must refuse to vote after a restart, and saves that period on disk.

    With lease reads, a follower promises the leader not to vote for `patience_ns` after each heartbeat. Before the
    restart, the node may have had other settings and promised a longer period, on which the leader may still rely. So
    the result is the longer of `patience_ns` and the period saved earlier.
    """
    path = f"{directory}/{PATIENCE_FILE}"
    stored_ns = _read_number(files, path, "for how long this node withholds its votes", may_be_missing=True)
    if patience_ns > stored_ns:
        _write_atomically(files, directory, PATIENCE_FILE, _encode_number(patience_ns))
    return max(patience_ns, stored_ns)


def block_restart_after_commit_conflict(files: Files, directory: str, reason: str) -> None:
    """Writes a marker file that keeps this node from starting again.

    This is called when a leader's log conflicts with an entry that this node has committed. After a restart, the node
    would have forgotten its commit index, and would let the leader overwrite that entry.
    """
    _write_atomically(files, directory, OVERRULED_FILE, reason.encode())


def _require_no_committed_entry_conflict(files: Files, directory: str) -> None:
    """Raises DamagedError if this node stopped earlier because a leader contradicted one of its committed entries."""
    path = f"{directory}/{OVERRULED_FILE}"
    if files.exists(path):
        reason = files.read(path).decode(errors="replace")
        raise DamagedError(
            f"{reason}. This may be the last good copy: save {directory} elsewhere. To let this "
            f"node follow the others then, remove {path}"
        )


def _read_number(files: Files, path: str, description: str, *, may_be_missing: bool) -> int:
    """Reads a checksummed number from a file.

    If the file does not exist and `may_be_missing` is true, returns 0. Otherwise a missing or corrupt file raises
    DamagedError.
    """
    text = b""
    if files.exists(path):
        text = files.read(path)
    elif may_be_missing:
        return 0
    digits = text.partition(b" ")[0]
    if not digits.isdigit() or text != _encode_number(int(digits)):
        raise DamagedError(f"{path} is damaged: it says {description}, but holds {text[:20]!r}")
    return int(digits)


def _encode_number(number: int) -> bytes:
    """Encodes a number and its checksum as readable text."""
    return b"%d %08x" % (number, crc32c(b"%d" % number))


# --- Opening a data directory -----------------------------------------------------------------------------------------


def _prepare_directory(files: Files, directory: str) -> None:
    """Creates and locks the directory, and deletes the temporary files that a crash left in it."""
    files.make_directory(directory)
    try:
        files.lock(f"{directory}/lock")
    except BlockingIOError as error:
        raise ForeignError(f"{directory} is in use by another running process") from error
    _require_no_committed_entry_conflict(files, directory)
    # Sync the directory, because the previous process may have been killed between a rename and its fsync.
    files.sync_directory(directory)
    for name in files.names(directory):
        if name.endswith(TEMPORARY_SUFFIX):
            files.remove(f"{directory}/{name}")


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
    """Opens or creates a data directory, and returns its log and the recovered state.

    `incarnation` (the directory's id) and `salt` (for checksums) are stored if the directory is new.

    With leader leases, a node refuses to vote for a while after each heartbeat. `patience` is the length of that
    period, in nanoseconds. It is saved in the directory, so that the node also waits after a restart.

    Raises:
        ForeignError: The directory belongs to another node or is in use.
        DamagedError: Data that was durable is lost.
        OSError: The disk failed.
    """
    _prepare_directory(files, directory)
    snapshots = SnapshotFiles(files, directory, cluster)
    loaded = snapshots.load(storage.is_intact)
    replay = _Replay(_SegmentHeader(FORMAT, node, cluster, record=1, incarnation=incarnation, salt=salt))
    torn, size = _replay_segments(files, directory, storage, replay, loaded)
    if loaded is not None and loaded.snapshot.last.term > replay.hard_state.term:
        # The snapshot has a higher term than the node's stored term. So the node crashed after it stored a leader's
        # snapshot, but before it stored that leader's term. Adopt the snapshot's term, with no vote. The node cannot
        # have voted in that term, because it sends a vote only after the term is on disk.
        replay.hard_state = HardState(loaded.snapshot.last.term, "")
    base = _find_log_base(replay, loaded)
    handle = files.open(f"{directory}/{segment_file_name(replay.segments[-1].first_record)}")
    if torn is not None:
        # Truncate before appending anything, because recovery never reads past a bad record.
        size = storage.size_after_tear(torn.offset, size)
        files.truncate(handle, size)
    storage.after_recovery(files, handle)
    snapshots.delete_old_snapshots()
    log = WriteAheadLog(
        files=files,
        storage=storage,
        directory=directory,
        header=replay.header,
        snapshots=snapshots,
        handle=handle,
        last_checksum=replay.checksum,
        last_record=replay.record_count,
        newest_segment_bytes=size,
        last_index=base.index + len(replay.entries),
        segments=replay.segments,
        hard_state=replay.hard_state,
        segment_bytes=segment_bytes,
    )
    starts = _increment_start_count(files, directory, is_log_empty=replay.record_count == 1)
    promised_ns = _record_no_vote_period(files, directory, patience)
    hard_state = storage.recover_hard_state(replay.hard_state)
    return log, Recovered(
        hard_state, tuple(replay.entries), torn, starts, base, loaded, replay.header.incarnation, promised_ns
    )


def read_as_it_is(files: Files, directory: str) -> Recovered:
    """Reads the state in any node's data directory, without repairing or changing anything.

    Raises DamagedError if the data is corrupt, ForeignError if there is no log in a known format, and OSError if a read
    fails.
    """
    names = [name for name in files.names(directory) if is_segment(name)]
    if not names:
        raise ForeignError(f"{directory} has no log")
    first_path = f"{directory}/{names[0]}"
    header, _ = _read_segment_header(DURABLE, memoryview(files.read(first_path)), first_path)
    loaded = SnapshotFiles(files, directory, header.cluster).load(DURABLE.is_intact)
    replay = _Replay(header)
    torn, _ = _replay_segments(files, directory, DURABLE, replay, loaded)
    base = _find_log_base(replay, loaded)
    return Recovered(replay.hard_state, tuple(replay.entries), torn, 0, base, loaded, header.incarnation)
