"""Writes snapshot files atomically, verifies them on load, and reads their parts for followers.

    RAFTSNAP | header record: format, cluster, last included entry, configuration | one record per part | footer record

The footer holds the number of parts and their hash. A file is renamed to its final name only once it is durable. So if
such a file is incomplete, the disk has damaged it, and the node refuses to start. Older snapshots are deleted once the
newer snapshot is durable.

The functions that write are generators, which yield between disk operations. The caller can do other work in between,
and the simulator can crash the node there.

This module makes no Raft decisions and starts no threads (see `storage_threads.py`).
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass

import msgspec

from .checksummed_records import (
    DATA_LOSS_ADVICE,
    NO_RECORD,
    RECORD_HEAD_SIZE,
    ChecksumTest,
    DamagedError,
    ForeignError,
    checksums_match,
    encode_record,
    iterate_records,
    read_record,
)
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
from .snapshot_encoding import ContentError, decode_snapshot_parts, encode_snapshot_parts, start_snapshot_digest

FORMAT = 2  # the version of the on-disk format, shared by snapshots and log files
MAGIC = b"RAFTSNAP"
PREFIX = "snapshot-"
SUFFIX = ".snap"
TEMPORARY_NAME = "snapshot.new"
SYNC_INTERVAL_BYTES = 4 * 1024 * 1024
"""The number of bytes that are written to a snapshot file between two fsyncs.

Without these fsyncs, the next fsync of the Raft log could have to wait for the entire snapshot to reach the disk.
"""


class _SnapshotHeader(msgspec.Struct, frozen=True):
    format: int
    cluster: str
    last: Base
    configured: IndexedConfiguration


class _SnapshotFooter(msgspec.Struct, frozen=True):
    frames: int
    size: int
    id: str


@dataclass(frozen=True, slots=True)
class _StoredSnapshot:
    snapshot: Snapshot
    file_name: str
    extents: list[tuple[int, int]]  # the offset and size of each part within the file


_encoder = msgspec.msgpack.Encoder()
_header_decoder = msgspec.msgpack.Decoder(_SnapshotHeader)
_footer_decoder = msgspec.msgpack.Decoder(_SnapshotFooter)


def snapshot_file_name(index: int) -> str:
    """Returns the file name for a snapshot that ends at `index`. The names sort from oldest to newest."""
    return f"{PREFIX}{index:016d}{SUFFIX}"


def is_snapshot(name: str) -> bool:
    return name.startswith(PREFIX) and name.endswith(SUFFIX)


class SnapshotFiles:
    """The snapshots in a data directory. Only one thread may write, but another may call `read_part` meanwhile."""

    def __init__(self, files: Files, directory: str, cluster: str) -> None:
        self._files = files
        self._directory = directory
        self._cluster = cluster
        self._newest: _StoredSnapshot | None = None
        self.bytes_written = 0  # the total size of the snapshots completed since this object was created
        self.count = 0  # the number of snapshots completed since this object was created

    # --- Writing ------------------------------------------------------------------------------------------------------

    def save(self, effect: SaveSnapshot, part_bytes: int) -> Iterator[SnapshotReady | None]:
        """Writes a snapshot of this node's state to disk.

        This generator yields None between disk operations, and `SnapshotReady` at the end. An OSError is fatal.
        """
        parts = encode_snapshot_parts(effect.data, effect.sessions, part_bytes)
        snapshot = yield from self._write(effect.last, effect.configured, parts)
        yield SnapshotReady(snapshot)

    def keep(self, effect: KeepSnapshot) -> Iterator[SnapshotReady | SnapshotSpoilt | None]:
        """Writes a snapshot received from the leader to disk.

        This generator yields None between disk operations. At the end it yields `SnapshotReady`, or `SnapshotSpoilt` if
        the snapshot is corrupt.
        """
        try:
            data, sessions = decode_snapshot_parts(effect.frames)
        except ContentError:
            yield SnapshotSpoilt(effect.snapshot.id)
            return
        yield None
        snapshot = yield from self._write(effect.snapshot.last, effect.snapshot.configured, effect.frames)
        yield SnapshotReady(snapshot, data, sessions)

    def _write(
        self, last: Base, configured: IndexedConfiguration, parts: Iterable[bytes]
    ) -> Generator[None, None, Snapshot]:
        """Writes a snapshot file, renames it into place, and deletes older snapshots. Returns the new snapshot."""
        files = self._files
        temporary = f"{self._directory}/{TEMPORARY_NAME}"
        header = _SnapshotHeader(FORMAT, self._cluster, last, configured)
        record, checksum = encode_record(NO_RECORD, _encoder.encode(header))
        offset = len(MAGIC) + len(record)
        digest = start_snapshot_digest(last, configured)
        extents = []
        synced_offset = 0
        handle = files.open(temporary)
        try:
            files.truncate(handle, 0)
            files.append(handle, MAGIC + record)
            for part in parts:
                digest.update(part)
                record, checksum = encode_record(checksum, part)
                extents.append((offset + RECORD_HEAD_SIZE, len(part)))
                offset += len(record)
                files.append(handle, record)
                if offset - synced_offset >= SYNC_INTERVAL_BYTES:
                    files.sync(handle)
                    synced_offset = offset
                yield None
            footer = _SnapshotFooter(len(extents), sum(size for _, size in extents), digest.hexdigest())
            files.append(handle, encode_record(checksum, _encoder.encode(footer))[0])
            files.sync(handle)
            yield None
        finally:
            files.close(handle)
        name = snapshot_file_name(last.index)
        files.rename(temporary, f"{self._directory}/{name}")
        yield None
        files.sync_directory(self._directory)
        yield None
        snapshot = Snapshot(last, configured, footer.frames, footer.size, footer.id)
        self._newest = _StoredSnapshot(snapshot, name, extents)
        self.count += 1
        self.bytes_written += footer.size
        self.delete_old_snapshots()
        return snapshot

    def delete_old_snapshots(self) -> None:
        """Deletes all snapshots older than the newest durable one. The deletions do not need to be durable."""
        for name in self._files.names(self._directory):
            if self._newest is not None and is_snapshot(name) and name < self._newest.file_name:
                self._files.remove(f"{self._directory}/{name}")

    # --- Reading ------------------------------------------------------------------------------------------------------

    def filled(self, message: InstallSnapshot) -> InstallSnapshot | None:
        """Returns a copy of an outgoing InstallSnapshot message, with its `data` read from the snapshot file.

        A message that needs no data is returned as it is. Returns None if the snapshot has been replaced by a newer
        one. Raises DamagedError if the data is corrupt, and OSError if the read fails.
        """
        if message.offset >= message.snapshot.frames:
            return message  # This message carries no data. It only asks the follower which snapshot part it needs next.
        data = self.read_part(message.snapshot.id, message.offset)
        if data is None:
            return None
        return msgspec.structs.replace(message, data=data)

    def read_part(self, snapshot_id: str, number: int) -> bytes | None:
        """Reads one part of a snapshot from disk. Returns None if that snapshot has been replaced by a newer one.

        Raises DamagedError if the part is corrupt, and OSError if it cannot be read.
        """
        newest = self._newest
        if newest is None or newest.snapshot.id != snapshot_id:
            return None
        offset, size = newest.extents[number]
        path = f"{self._directory}/{newest.file_name}"
        try:
            data = self._files.read_part(path, offset - RECORD_HEAD_SIZE, RECORD_HEAD_SIZE + size)
        except FileNotFoundError:
            return None
        record = read_record(checksums_match, memoryview(data), 0)
        if record is None:
            # Never send a corrupt part: the follower would reject the snapshot and request it again forever.
            raise DamagedError(_describe_damage(path, offset, "a part that a follower needs is not as it was written"))
        return bytes(record.payload)

    def load(self, is_intact: ChecksumTest) -> Loaded | None:
        """Returns the newest snapshot, or None if there is none.

        Raises DamagedError if the file is corrupt, and ForeignError if it has an unknown format or is from another
        cluster.
        """
        names = [name for name in self._files.names(self._directory) if is_snapshot(name)]
        if not names:
            return None
        path = f"{self._directory}/{names[-1]}"
        loaded, extents = read_snapshot(memoryview(self._files.read(path)), path, self._cluster, is_intact)
        self._newest = _StoredSnapshot(loaded.snapshot, names[-1], extents)
        return loaded


def read_snapshot(
    data: memoryview, path: str, cluster: str, is_intact: ChecksumTest
) -> tuple[Loaded, list[tuple[int, int]]]:
    """Decodes and verifies a snapshot file. Returns the snapshot, and the offset and size of each of its parts.

    Raises DamagedError if the file is corrupt, and ForeignError if it has another format or belongs to another cluster.
    """
    records = []
    if data[: len(MAGIC)] == MAGIC:
        records = list(iterate_records(is_intact, data, len(MAGIC), NO_RECORD))
    offset = len(MAGIC)
    if records:
        offset = records[-1].end
    if offset != len(data) or len(records) < 2:
        raise DamagedError(
            _describe_damage(path, offset, "the file is incomplete, although it was complete when saved")
        )
    header_record, *part_records, footer_record = records
    try:
        header = _header_decoder.decode(header_record.payload)
        footer = _footer_decoder.decode(footer_record.payload)
        store, sessions = decode_snapshot_parts(record.payload for record in part_records)
    except (msgspec.DecodeError, ContentError) as error:
        raise DamagedError(_describe_damage(path, offset, f"its checksums are right, but {error}")) from error
    if header.format != FORMAT:
        raise ForeignError(f"{path} is in format {header.format}; this program reads and writes format {FORMAT}")
    if header.cluster != cluster:
        raise ForeignError(f"{path} belongs to cluster {header.cluster!r}, but this node is in cluster {cluster!r}")
    digest = start_snapshot_digest(header.last, header.configured)
    for record in part_records:
        digest.update(record.payload)
    extents = [(record.end - len(record.payload), len(record.payload)) for record in part_records]
    size = sum(length for _, length in extents)
    snapshot = Snapshot(header.last, header.configured, len(extents), size, digest.hexdigest())
    if (snapshot.frames, snapshot.size, snapshot.id) != (footer.frames, footer.size, footer.id):
        raise DamagedError(_describe_damage(path, offset, "the footer does not match the content"))
    return Loaded(snapshot, store, sessions), extents


def _describe_damage(path: str, offset: int, reason: str) -> str:
    return f"{path} is damaged at byte {offset}: {reason}: {DATA_LOSS_ADVICE}"
