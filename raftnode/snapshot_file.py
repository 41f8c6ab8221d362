"""Snapshots on disk: one file each, renamed into place when complete, checked before use, read in parts for followers.

    RAFTSNAP | record: format, cluster, last entry included, configuration | a record for each part | record: the end

The last record has the number of parts and their digest. A file gets its name only when all of it is durable, so
a named file that is incomplete is damaged, and the node refuses to start. An older snapshot is removed when the newer one is durable.

Writing is split into steps, so that its driver can do other things in between, and a simulated process can crash there. No
decision about Raft lives here, and no thread (`disk.py`).
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator

import msgspec

from .configuration import IndexedConfiguration
from .files import Files
from .messages import (
    Base,
    InstallSnapshot,
    KeepSnapshot,
    Loaded,
    SaveSnapshot,
    Snapshot,
    SnapshotReady,
    SnapshotSpoilt,
)
from .records import (
    NO_RECORD,
    RECORD_HEAD_SIZE,
    DamagedError,
    ForeignError,
    Intact,
    checksum_holds,
    encode_record,
    record_at,
    records_from,
)
from .snapshot_content import ContentError, decode_parts, encode_parts, start_snapshot_digest

FORMAT = 2  # that of the whole directory (`storage.py`)
MAGIC = b"RAFTSNAP"
PREFIX, SUFFIX = "snapshot-", ".snap"
TEMPORARY = "snapshot.new"
SYNC_INTERVAL_BYTES = 4 * 1024 * 1024
"""So much is written at most before it is synced: the log shares the disk, and its next sync would wait for all of a large snapshot."""


class _Header(msgspec.Struct, frozen=True):
    format: int
    cluster: str
    last: Base
    configured: IndexedConfiguration


class _End(msgspec.Struct, frozen=True):
    frames: int
    size: int
    id: str


_encoder = msgspec.msgpack.Encoder()
_header_decoder = msgspec.msgpack.Decoder(_Header)
_end_decoder = msgspec.msgpack.Decoder(_End)


def snapshot_name(index: int) -> str:
    """The name of the file: as its last included index, so that the newest one is the last by name."""
    return f"{PREFIX}{index:016d}{SUFFIX}"


def is_snapshot(name: str) -> bool:
    return name.startswith(PREFIX) and name.endswith(SUFFIX)


class SnapshotFiles:
    """The snapshots of a data directory. One writer at a time; `part` may be asked for beside it."""

    def __init__(self, files: Files, directory: str, cluster: str) -> None:
        self._files, self._directory, self._cluster = files, directory, cluster
        # The newest one: what it is, its file, and where each part stands in it.
        self._newest: tuple[Snapshot, str, list[tuple[int, int]]] | None = None
        self.written = 0  # bytes of snapshots that were completed in this life
        self.count = 0  # of these

    # --- writing ---------------------------------------------------------------------------------------------------

    def save(self, order: SaveSnapshot, size: int) -> Iterator[SnapshotReady | None]:
        """Writes the snapshot of this node's own state; the last step brings the event. Raises OSError, which is final."""
        found = encode_parts(order.data, order.sessions, size)
        snapshot = yield from self._write(order.last, order.configured, found)
        yield SnapshotReady(snapshot)

    def keep(self, order: KeepSnapshot) -> Iterator[SnapshotReady | SnapshotSpoilt | None]:
        """Writes a snapshot that came from a leader, if its parts can be read."""
        try:
            data, sessions = decode_parts(order.frames)
        except ContentError:
            yield SnapshotSpoilt(order.snapshot.id)
            return
        yield None
        snapshot = yield from self._write(order.snapshot.last, order.snapshot.configured, order.frames)
        yield SnapshotReady(snapshot, data, sessions)

    def _write(
        self, last: Base, configured: IndexedConfiguration, frames: Iterable[bytes]
    ) -> Generator[None, None, Snapshot]:
        """The file, from its first byte to the removal of those that it replaces. Returns what it is."""
        files, temporary = self._files, f"{self._directory}/{TEMPORARY}"
        record, checksum = encode_record(NO_RECORD, _encoder.encode(_Header(FORMAT, self._cluster, last, configured)))
        offset, digest, places = len(MAGIC) + len(record), start_snapshot_digest(last, configured), []
        synced = 0
        handle = files.open(temporary)
        try:
            files.truncate(handle, 0)
            files.append(handle, MAGIC + record)
            for frame in frames:
                digest.update(frame)
                record, checksum = encode_record(checksum, frame)
                places.append((offset + RECORD_HEAD_SIZE, len(frame)))
                offset += len(record)
                files.append(handle, record)
                if offset - synced >= SYNC_INTERVAL_BYTES:
                    files.sync(handle)
                    synced = offset
                yield None
            end = _End(len(places), sum(size for _, size in places), digest.hexdigest())
            files.append(handle, encode_record(checksum, _encoder.encode(end))[0])
            files.sync(handle)
            yield None
        finally:
            files.close(handle)
        name = snapshot_name(last.index)
        files.rename(temporary, f"{self._directory}/{name}")
        yield None
        files.sync_directory(self._directory)
        yield None
        snapshot = Snapshot(last, configured, end.frames, end.size, end.id)
        self._newest = snapshot, name, places
        self.count += 1
        self.written += end.size
        self.tidy_up()
        return snapshot

    def tidy_up(self) -> None:
        """Removes what the newest snapshot, which is durable, has replaced. Whether that is durable does not matter."""
        newest = self._newest[1] if self._newest is not None else ""
        for name in self._files.names(self._directory):
            if is_snapshot(name) and name < newest:
                self._files.remove(f"{self._directory}/{name}")

    # --- reading ---------------------------------------------------------------------------------------------------

    def filled(self, message: InstallSnapshot) -> InstallSnapshot | None:
        """The message with its part, if it asks for more than how far the follower is; None if that snapshot is gone.

        Raises DamagedError if the part is not as it was written, OSError.
        """
        if message.offset >= message.snapshot.frames:
            return message
        data = self.read_part(message.snapshot.id, message.offset)
        return None if data is None else msgspec.structs.replace(message, data=data)

    def read_part(self, wanted: str, number: int) -> bytes | None:
        """A part of the snapshot of that id; None if there is a newer one by now. Raises DamagedError, OSError."""
        newest = self._newest
        if newest is None or newest[0].id != wanted:
            return None
        (offset, size), path = newest[2][number], f"{self._directory}/{newest[1]}"
        try:
            found = self._files.read_part(path, offset - RECORD_HEAD_SIZE, RECORD_HEAD_SIZE + size)
        except FileNotFoundError:
            return None
        record = record_at(checksum_holds, memoryview(found), 0)
        if record is None:
            # A follower would find it spoilt, and ask for it again for ever.
            raise DamagedError(_damaged(path, offset, "a part that a follower needs is not as it was written"))
        return bytes(record.payload)

    def load(self, intact: Intact) -> Loaded | None:
        """The newest snapshot. Raises DamagedError if any bit of it is not as it was written, ForeignError."""
        names = [name for name in self._files.names(self._directory) if is_snapshot(name)]
        if not names:
            return None
        path = f"{self._directory}/{names[-1]}"
        loaded, places = read_snapshot(memoryview(self._files.read(path)), path, self._cluster, intact)
        self._newest = loaded.snapshot, names[-1], places
        return loaded


def read_snapshot(data: memoryview, path: str, cluster: str, intact: Intact) -> tuple[Loaded, list[tuple[int, int]]]:
    """A snapshot as its file has it, and where its parts stand. Raises DamagedError, ForeignError."""
    found = [*records_from(intact, data, len(MAGIC), NO_RECORD)] if data[: len(MAGIC)] == MAGIC else []
    offset = found[-1].end if found else len(MAGIC)
    if offset != len(data) or len(found) < 2:
        raise DamagedError(_damaged(path, offset, "it is not whole, and got its name only after it was"))
    try:
        header, end = _header_decoder.decode(found[0].payload), _end_decoder.decode(found[-1].payload)
        pairs = decode_parts(record.payload for record in found[1:-1])
    except (msgspec.DecodeError, ContentError) as error:
        raise DamagedError(_damaged(path, offset, f"its checksums are right, but {error}")) from error
    if header.format != FORMAT:
        raise ForeignError(f"{path} is in format {header.format}; this program reads and writes format {FORMAT}")
    if header.cluster != cluster:
        raise ForeignError(f"{path} belongs to cluster {header.cluster!r}, but this node is of cluster {cluster!r}")
    digest = start_snapshot_digest(header.last, header.configured)
    for record in found[1:-1]:
        digest.update(record.payload)
    places = [(record.end - len(record.payload), len(record.payload)) for record in found[1:-1]]
    size = sum(length for _, length in places)
    snapshot = Snapshot(header.last, header.configured, len(places), size, digest.hexdigest())
    if (snapshot.frames, snapshot.size, snapshot.id) != (end.frames, end.size, end.id):
        raise DamagedError(_damaged(path, offset, "its end says something else of it than it is"))
    return Loaded(snapshot, *pairs), places


def _damaged(path: str, offset: int, why: str) -> str:
    return (
        f"{path} is damaged at byte {offset}: {why}. What this node has promised is lost; "
        "bring it back as a new node with an empty directory"
    )
