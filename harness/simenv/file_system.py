"""Simulates a file system in memory that loses unsynced data at a power cut. It implements `raftnode.files.Files`.

Each file and directory has a durable state, plus a list of the changes since its last sync. Reads see all changes, as
they do through a page cache. Killing the process loses nothing. At a power cut:

- Each unsynced write independently survives, vanishes, turns into zeros, or is torn. So a later write can reach the
  disk although an earlier one does not.
- Each unsynced creation, rename or removal of a file survives or vanishes. As in POSIX, syncing a file does not sync
  its directory entry, although most real file systems are more forgiving.

A correct node handles disk faults as follows:

- After a power cut, it recovers. Raft syncs its term, vote and log before it responds (figure 2 of the paper), so no
  other node depends on the lost data. A node that refuses to start after mere crashes violates the invariant
  `recovery`.
- After a failed sync or on a full disk, it stops, and the majority continues without it. Retrying the sync would
  falsely succeed, because the unwritten pages are marked clean ("fsyncgate").
- If its log is corrupted before the last record, it refuses to start. Truncating the log would discard votes and
  entries that other nodes rely on. A node that starts anyway violates the invariant `rot-noticed`.

Bit rot or a read error therefore costs the cluster one replica: the node stays down for the rest of the run.

The model follows FoundationDB's AsyncFileNonDurable, TigerBeetle's testing/storage.zig and turmoil-fs.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass, field
from random import Random

DEFAULT_SECTOR_BYTES = 512


class PowerCut(Exception):
    """Raised by a simulated file operation to stop the node's code at the moment of a planned crash.

    Raising it does not change any file. The code that catches it must simulate the power cut or the kill.
    """


@dataclass(slots=True)
class PowerCutDamage:
    """Counts what a power cut did to unsynced writes and directory changes, as evidence that the fault took effect."""

    survived: int = 0
    vanished: int = 0
    zero_filled: int = 0  # The number of writes that made the file longer, but left zeros in place of their data.
    torn: int = 0  # Counts the writes of which only some sectors survived.
    # Counts the file creations, renames and removals that the power cut has undone.
    lost_names: int = 0


def _random_below(rng: Random, limit: int) -> int:
    """Returns a random integer in [0, limit). Unlike `Random.randrange`, this is stable across Python versions."""
    return int(rng.random() * limit)


def _apply_write(content: bytearray, offset: int, data: bytes | None) -> None:
    """Writes `data` at `offset` and fills any gap with zeros. If `data` is None, sets the length to `offset`."""
    size = len(content)
    if size == offset and data is not None:
        content += data
        return
    if size < offset:
        content.extend(bytes(offset - size))
    if data is None:
        del content[offset:]
    else:
        content[offset : offset + len(data)] = data


def _apply_torn_write(content: bytearray, offset: int, data: bytes, rng: Random, sector_bytes: int) -> None:
    """Applies a write that a power cut has interrupted.

    Each sector independently ends up with the new bytes (50 %), with zeros (25 %) or with its old bytes (25 %). Sectors
    are written atomically, so bytes outside the written range are never damaged. SQLite calls this "powersafe
    overwrite".
    """
    start, end = offset, offset + len(data)
    while start < end:
        stop = min(end, (start // sector_bytes + 1) * sector_bytes)
        roll = _random_below(rng, 4)
        if roll < 2:
            _apply_write(content, start, data[start - offset : stop - offset])
        elif roll == 2:
            _apply_write(content, start, bytes(stop - start))
        start = stop


@dataclass(slots=True, eq=False)
class _SimulatedInode:
    """Holds the content of one file, independent of its names.

    Attributes:
        cached: The bytes that reads see.
        durable: The bytes that are on the disk.
        pending: The unsynced writes in order, as (offset, data). A truncation has None as its data.
        settled_size: The size that the file had before the last sync that made it grow. In the log file that is being
            written, faults flip bits only below this size, so that they never hit the last record.
        has_lost_writes: Whether a sync has failed. The cache then shows data that will never reach the disk.
    """

    cached: bytearray = field(default_factory=bytearray)
    durable: bytearray = field(default_factory=bytearray)
    pending: list[tuple[int, bytes | None]] = field(default_factory=list)
    settled_size: int = 0
    has_lost_writes: bool = False

    def append(self, data: bytes) -> None:
        self.pending.append((len(self.cached), data))
        self.cached += data

    def truncate(self, size: int) -> None:
        self.pending.append((size, None))
        _apply_write(self.cached, size, None)

    def sync(self) -> None:
        old_size = len(self.durable)
        for offset, data in self.pending:
            _apply_write(self.durable, offset, data)
        self.pending.clear()
        new_size = len(self.durable)
        self.settled_size = old_size if new_size > old_size else min(self.settled_size, new_size)

    def fail_sync(self) -> None:
        """Marks the unsynced writes as clean without writing them, as Linux does when fsync fails."""
        self.has_lost_writes = self.has_lost_writes or bool(self.pending)
        self.pending.clear()

    def drop_cache(self) -> None:
        """Discards the page cache, so that reads see only the durable bytes."""
        self.cached = bytearray(self.durable)
        self.pending.clear()
        self.has_lost_writes = False

    def cut_power(self, rng: Random, damage: PowerCutDamage, sector_bytes: int) -> None:
        for offset, data in self.pending:
            # At a power cut, an unsynced truncation either vanishes or survives. An unsynced append can also be
            # zero-filled or torn.
            roll = _random_below(rng, 2 if data is None else 4)
            if roll == 0:
                damage.vanished += 1
            elif roll == 1 or data is None:
                damage.survived += 1
                _apply_write(self.durable, offset, data)
            elif roll == 2:
                damage.zero_filled += 1
                _apply_write(self.durable, offset, bytes(len(data)))
            else:
                damage.torn += 1
                _apply_torn_write(self.durable, offset, data, rng, sector_bytes)
        self.settled_size = min(self.settled_size, len(self.durable))
        self.drop_cache()


def _apply_name_change(names: dict[str, _SimulatedInode], old_name: str, new_name: str, file: _SimulatedInode) -> None:
    if names.get(old_name) is file:
        del names[old_name]
    if new_name:
        names[new_name] = file


@dataclass(slots=True, eq=False)
class _SimulatedDirectory:
    """Holds the names in one directory.

    Attributes:
        cached: The names that lookups see.
        durable: The names that are on the disk.
        pending: The unsynced changes as (old name, new name, file). A creation has an empty old name, and a removal
            has an empty new name.
        has_lost_writes: Whether a sync has failed, so that the cache shows names that will never reach the disk.
    """

    cached: dict[str, _SimulatedInode] = field(default_factory=dict)
    durable: dict[str, _SimulatedInode] = field(default_factory=dict)
    pending: list[tuple[str, str, _SimulatedInode]] = field(default_factory=list)
    has_lost_writes: bool = False

    def change_name(self, old_name: str, new_name: str, file: _SimulatedInode) -> None:
        self.pending.append((old_name, new_name, file))
        _apply_name_change(self.cached, old_name, new_name, file)

    def sync(self) -> None:
        for old_name, new_name, file in self.pending:
            _apply_name_change(self.durable, old_name, new_name, file)
        self.pending.clear()

    def fail_sync(self) -> None:
        self.has_lost_writes = self.has_lost_writes or bool(self.pending)
        self.pending.clear()

    def drop_cache(self) -> None:
        self.cached = dict(self.durable)
        self.pending.clear()
        self.has_lost_writes = False

    def drop_caches_of_failed_syncs(self) -> None:
        if self.has_lost_writes:
            self.drop_cache()
        for file in self.cached.values():
            if file.has_lost_writes:
                file.drop_cache()

    def cut_power(self, rng: Random, damage: PowerCutDamage, sector_bytes: int) -> None:
        for old_name, new_name, file in self.pending:
            # Each unsynced change to the directory survives with a 50 % chance, except that a new file must never
            # overwrite an existing one. For example, suppose that a node renamed "a" to "b" and then created a new "a".
            # If the rename is lost, the old file is still named "a" on disk, so the creation must be lost too.
            if _random_below(rng, 2) and (old_name or new_name not in self.durable):
                _apply_name_change(self.durable, old_name, new_name, file)
            else:
                damage.lost_names += 1
        self.drop_cache()
        for file in self.cached.values():
            file.cut_power(rng, damage, sector_bytes)


def _file_not_found_error(path: str) -> FileNotFoundError:
    return FileNotFoundError(errno.ENOENT, "No such file or directory", path)


class SimulatedFiles:
    """Simulates the file system of one machine. Faults are injected by setting attributes.

    Attributes:
        syncs_instantly: Whether a sync completes at once. Otherwise the data stays unsynced until the simulator calls
            `complete_sync` after a random delay. This is reset to True when the process dies.
        operations_until_power_cut: How many more operations succeed before one raises PowerCut. None means no limit.
        next_sync_fails: Whether the next sync of a file or directory raises EIO and loses the unsynced data.
        ignores_syncs: Whether syncs report success without making anything durable.
        free_bytes: The remaining space. A longer append writes as much as fits, then raises ENOSPC.
        failed_syncs: How many syncs have raised EIO.
        failed_writes: How many appends have raised ENOSPC.
        unsynced_appends: For each file name, how many appends were unsynced at the last power cut.
    """

    def __init__(self, sector: int = DEFAULT_SECTOR_BYTES) -> None:
        self.sector_bytes = sector
        self.syncs_instantly = True
        self.operations_until_power_cut: int | None = None
        self.next_sync_fails = False
        # If True, syncs report success but make nothing durable. Raft cannot tolerate even one such disk, because it
        # can lose an entry that the leader has counted towards a majority. This fault exists only to show that
        # Splitbrain detects the data loss.
        self.ignores_syncs = False
        self.free_bytes: int | None = None
        self.failed_syncs = 0
        self.failed_writes = 0
        self.unsynced_appends: dict[str, int] = {}
        # For simplicity, creating a directory needs no sync: a power cut never removes a directory.
        self._directories = {"": _SimulatedDirectory(), "/": _SimulatedDirectory()}
        self._sync_in_progress: _SimulatedInode | _SimulatedDirectory | None = None
        self._open_files: dict[int, _SimulatedInode] = {}
        self._last_handle = 0
        self._locked_paths: set[str] = set()

    # --- Methods for the host and for faults ---

    def on_process_killed(self) -> None:
        """Closes all handles and releases all locks, as SIGKILL does. Unsynced writes stay in the page cache."""
        self._clear_process_state()
        # The simulator is deliberately more forgiving than Linux here: it discards cached data whose fsync has failed.
        # Linux would keep that data in the page cache, although it never reached the disk. A restarted process would
        # then read the data and wrongly assume that it is durable. No program can avoid that mistake, so the simulator
        # does not test for it (Rebello et al., "Can applications recover from fsync failures?", ATC 2020).
        for directory in self._directories.values():
            directory.drop_caches_of_failed_syncs()

    def cut_power(self, rng: Random) -> PowerCutDamage:
        """Simulates a power cut: the process dies, and only a random part of the unsynced data survives."""
        self._clear_process_state()
        self.unsynced_appends = {
            name: sum(data is not None for _, data in file.pending)
            for directory in self._directories.values()
            for name, file in directory.cached.items()
            if file.pending
        }
        damage = PowerCutDamage()
        for directory in self._directories.values():
            directory.cut_power(rng, damage, self.sector_bytes)
        return damage

    def _clear_process_state(self) -> None:
        self._sync_in_progress = None
        self._open_files.clear()
        self._locked_paths.clear()
        self.syncs_instantly = True
        self.operations_until_power_cut = None

    def complete_sync(self) -> None:
        """Finishes the sync that is in progress, if any, which makes its data durable."""
        if self._sync_in_progress is not None and not self.ignores_syncs:
            self._sync_in_progress.sync()
        self._sync_in_progress = None

    def settled_size(self, path: str) -> int:
        """Returns the size that the file had before its latest synced append.

        Bit-flip faults use this to avoid the last record of the write-ahead log. Each sync adds one record, so this
        size is the offset of the last one. A node must detect corruption before that offset. But a corrupted last
        record looks like a torn write, which the node may silently discard.
        """
        return self._find_file(path).settled_size

    def flip_bit(self, rng: Random, path: str, start: int, end: int) -> tuple[int, int]:
        """Flips one random durable bit in the byte range [start, end). Returns the byte offset and the bit number."""
        file = self._find_file(path)
        assert 0 <= start < end <= len(file.durable), "only durable bytes can be corrupted"
        offset = start + _random_below(rng, end - start)
        bit = _random_below(rng, 8)
        file.durable[offset] ^= 1 << bit
        if offset < len(file.cached):
            file.cached[offset] ^= 1 << bit
        return offset, bit

    # --- Methods of `raftnode.files.Files`, which the node calls ---

    def make_directory(self, path: str) -> None:
        self._begin_disk_operation()
        parts = path.split("/")
        for depth in range(1, len(parts) + 1):
            self._directories.setdefault("/".join(parts[:depth]) or "/", _SimulatedDirectory())

    def lock(self, path: str) -> None:
        if path in self._locked_paths:
            raise BlockingIOError(errno.EWOULDBLOCK, "Resource temporarily unavailable", path)
        self._find_or_create_file(path)
        self._locked_paths.add(path)

    def exists(self, path: str) -> bool:
        parent, slash, name = path.rpartition("/")
        directory = self._directories.get(parent or slash)
        return directory is not None and name in directory.cached

    def read(self, path: str) -> bytes:
        return bytes(self._find_file(path).cached)

    def read_part(self, path: str, offset: int, size: int) -> bytes:
        return self.read(path)[offset : offset + size]

    def names(self, path: str) -> list[str]:
        return sorted(self._find_directory(path).cached)

    def open(self, path: str) -> int:
        self._last_handle += 1
        self._open_files[self._last_handle] = self._find_or_create_file(path)
        return self._last_handle

    def append(self, handle: int, data: bytes) -> None:
        self._begin_disk_operation()
        file = self._find_open_file(handle)
        if self.free_bytes is not None:
            if self.free_bytes < len(data):
                if self.free_bytes:
                    file.append(data[: self.free_bytes])
                self.free_bytes = 0
                self.failed_writes += 1
                raise OSError(errno.ENOSPC, "No space left on device")
            self.free_bytes -= len(data)
        file.append(data)

    def sync(self, handle: int) -> None:
        self._begin_disk_operation()
        self._start_sync(self._find_open_file(handle))

    def truncate(self, handle: int, size: int) -> None:
        self._begin_disk_operation()
        self._find_open_file(handle).truncate(size)

    def close(self, handle: int) -> None:
        self._find_open_file(handle)
        del self._open_files[handle]

    def rename(self, old: str, new: str) -> None:
        self._begin_disk_operation()
        file = self._find_file(old)
        old_directory, old_name = self._split_path(old)
        new_directory, new_name = self._split_path(new)
        if old_directory is not new_directory:
            raise OSError(errno.EXDEV, "renames between directories are not simulated", old)
        old_directory.change_name(old_name, new_name, file)

    def remove(self, path: str) -> None:
        self._begin_disk_operation()
        file = self._find_file(path)
        directory, name = self._split_path(path)
        directory.change_name(name, "", file)

    def sync_directory(self, path: str) -> None:
        self._begin_disk_operation()
        self._start_sync(self._find_directory(path))

    # --- Helpers ---

    def _begin_disk_operation(self) -> None:
        """Runs before each disk operation. Raises `PowerCut` if a planned power cut is due.

        If a sync is still in progress, it is completed first. A real fsync blocks, so it would have finished before the
        caller could start another operation.
        """
        if self._sync_in_progress is not None:
            self.complete_sync()
        if self.operations_until_power_cut is not None:
            if self.operations_until_power_cut == 0:
                raise PowerCut
            self.operations_until_power_cut -= 1

    def _start_sync(self, target: _SimulatedInode | _SimulatedDirectory) -> None:
        if self.next_sync_fails:
            self.next_sync_fails = False
            self.failed_syncs += 1
            target.fail_sync()
            raise OSError(errno.EIO, "Input/output error")
        # Only start the sync here, so that a power cut can interrupt it. The data becomes durable when `complete_sync`
        # is called, at the latest before the next disk operation. For example, if a node syncs a file and then renames
        # it, the sync is always complete before the rename.
        self._sync_in_progress = target
        if self.syncs_instantly:
            self.complete_sync()

    def _find_directory(self, path: str) -> _SimulatedDirectory:
        if path not in self._directories:
            raise _file_not_found_error(path)
        return self._directories[path]

    def _split_path(self, path: str) -> tuple[_SimulatedDirectory, str]:
        """Returns the parent directory of a path, and the file's name in that directory."""
        parent, slash, name = path.rpartition("/")
        return self._find_directory(parent or slash), name

    def _find_file(self, path: str) -> _SimulatedInode:
        directory, name = self._split_path(path)
        if name not in directory.cached:
            raise _file_not_found_error(path)
        return directory.cached[name]

    def _find_or_create_file(self, path: str) -> _SimulatedInode:
        directory, name = self._split_path(path)
        if name not in directory.cached:
            self._begin_disk_operation()
            directory.change_name("", name, _SimulatedInode())
        return directory.cached[name]

    def _find_open_file(self, handle: int) -> _SimulatedInode:
        if handle not in self._open_files:
            raise OSError(errno.EBADF, "Bad file descriptor")
        return self._open_files[handle]
