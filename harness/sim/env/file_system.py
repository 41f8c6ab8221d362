"""A simulated disk: `raftnode.files.Files` in memory, which forgets at a power cut what was not synced.

**The model.** A file is its durable bytes and the writes since its last completed sync (appends, truncates); a directory
is its durable names and the creations, renames and removals since its last. Reads see all of it, as through a page cache, and a
process that is killed loses none of it. At a power cut each write survives, vanishes, leaves a length grown with zeros, or
is torn, by itself: any subset, so in any order. A torn write has, in each sector, its new bytes, the old ones or zeros. A
sector is written whole or not at all, so bytes beside an append are safe ("powersafe overwrite" in SQLite's words). Each
name survives or vanishes by itself; the sync of a file does not sync its name (POSIX; most file systems are kinder).

**A sync takes time.** Called, it only marks what it covers; `complete_sync`, called by the host at a time that it drew,
makes that durable, and a power cut between the two finds it pending. The caller is one thread that waits in the sync, so
an operation that follows finds the sync completed: sequences such as "write, sync, rename, sync the directory" keep their
order, and only the last sync of a burst may be under way. While `instant` is set a sync completes at once.

**What Raft must survive, and why.** Figure 2 asks that term, vote and log are on stable storage *before* a node answers,
so what a power cut takes had been promised to nobody: all of the above. A failed sync and a full disk end the node's
promises, not its safety: the node stops, and a majority goes on without it. The pages of a failed sync count as clean
and are lost ("fsyncgate"): the next sync succeeds without them, so one that is retried proves nothing. Rot and reads
that fail cost one copy, and a node that finds its log damaged must not start: cutting a log in the middle would take
back votes and entries that others have counted. So a node that refuses to start after crashes alone is a violation (`recovery`), and so
is one that starts although rot hit durable data (`rot-noticed`); one that rightly refuses is gone for the rest of the run. That holds where rot can be told from a torn tail, which is before the
last record (`settled`). **What no Raft survives**: a disk that says that a sync is done and forgets (`lying`), on even
one node, since its copy may be the one that makes a majority. It is a control whose violation is expected.

The models are those of FoundationDB's AsyncFileNonDurable, TigerBeetle's testing/storage.zig and turmoil-fs.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass, field
from random import Random

SECTOR = 512  # bytes that are written whole or not at all, unless a disk says otherwise


class PowerCut(Exception):
    """The power went out before an operation (`SimulatedFiles.cut_after`); the host goes on to `crash`."""


@dataclass(slots=True)
class PowerCutDamage:
    """What a power cut did to what was not synced, in writes and names: evidence that it bit."""

    survived: int = 0
    vanished: int = 0  # and left the length as it was
    grown: int = 0  # only the length survived: zeros
    torn: int = 0  # some sectors survived
    names: int = 0  # creations and renames that vanished


def _pick(draw: Random, ways: int) -> int:
    """One of 0 .. ways - 1. `Random.randrange` has changed between versions of Python, `random` has not."""
    return int(draw.random() * ways)


def _write(image: bytearray, offset: int, data: bytes | None) -> None:
    """Writes `data` at `offset`, and zeros into a gap before it; None: the file ends there."""
    size = len(image)
    if size == offset and data is not None:
        image += data
        return
    if size < offset:
        image.extend(bytes(offset - size))
    if data is None:
        del image[offset:]
    else:
        image[offset : offset + len(data)] = data


def _tear(image: bytearray, start: int, data: bytes, draw: Random, sector: int) -> None:
    """Each sector of a write: the new bytes, the old ones, or zeros. Behind the end of the file there are no old ones."""
    offset, end = start, start + len(data)
    while start < end:
        stop = min(end, (start // sector + 1) * sector)
        way = _pick(draw, 4)
        if way < 2:
            _write(image, start, data[start - offset : stop - offset])
        elif way == 2:
            _write(image, start, bytes(stop - start))
        start = stop


@dataclass(slots=True, eq=False)
class _DiskFile:
    """The content of a file, under whatever names."""

    cached: bytearray = field(default_factory=bytearray)  # what reads see
    durable: bytearray = field(default_factory=bytearray)  # what the medium holds
    # The way from durable to cached, in order: (offset, what is written there; None: the file ends there).
    pending: list[tuple[int, bytes | None]] = field(default_factory=list)
    settled: int = 0  # durable bytes before this offset were durable before the last sync that added any
    lost: bool = False  # a sync failed: the cache shows what the medium will never hold

    def append(self, data: bytes) -> None:
        self.pending.append((len(self.cached), data))
        self.cached += data

    def truncate(self, size: int) -> None:
        self.pending.append((size, None))
        _write(self.cached, size, None)

    def sync(self) -> None:
        before = len(self.durable)
        for write in self.pending:
            _write(self.durable, *write)
        self.pending.clear()
        size = len(self.durable)
        self.settled = before if size > before else min(self.settled, size)

    def lose(self) -> None:
        """A sync has failed: what it covered counts as clean from now on, and will never be written."""
        self.lost = self.lost or bool(self.pending)
        self.pending.clear()

    def drop_cache(self) -> None:
        """What is read from now on is what the medium holds."""
        self.cached = bytearray(self.durable)
        self.pending.clear()
        self.lost = False

    def crash(self, draw: Random, damage: PowerCutDamage, sector: int) -> None:
        for offset, data in self.pending:
            way = _pick(draw, 2 if data is None else 4)
            if way == 0:
                damage.vanished += 1
            elif way == 1 or data is None:
                damage.survived += 1
                _write(self.durable, offset, data)
            elif way == 2:
                damage.grown += 1
                _write(self.durable, offset, bytes(len(data)))
            else:
                damage.torn += 1
                _tear(self.durable, offset, data, draw, sector)
        self.settled = min(self.settled, len(self.durable))
        self.drop_cache()


@dataclass(slots=True, eq=False)
class _Directory:
    """The names in a directory."""

    cached: dict[str, _DiskFile] = field(default_factory=dict)
    durable: dict[str, _DiskFile] = field(default_factory=dict)
    # (name that goes or "", name that comes or "", file)
    pending: list[tuple[str, str, _DiskFile]] = field(default_factory=list)
    lost: bool = False  # as that of a file

    def change(self, old: str, new: str, file: _DiskFile) -> None:
        self.pending.append((old, new, file))
        self._do(self.cached, old, new, file)

    @staticmethod
    def _do(names: dict[str, _DiskFile], old: str, new: str, file: _DiskFile) -> None:
        if names.get(old) is file:
            del names[old]
        if new:
            names[new] = file

    def sync(self) -> None:
        for change in self.pending:
            self._do(self.durable, *change)
        self.pending.clear()

    def lose(self) -> None:
        self.lost = self.lost or bool(self.pending)
        self.pending.clear()

    def drop_cache(self) -> None:
        self.cached = dict(self.durable)
        self.pending.clear()
        self.lost = False

    def kill(self) -> None:
        if self.lost:
            self.drop_cache()
        for file in self.cached.values():
            if file.lost:
                file.drop_cache()

    def crash(self, draw: Random, damage: PowerCutDamage, sector: int) -> None:
        for old, new, file in self.pending:
            # A file is not made over one whose move to another name vanished: its entry is still there.
            if _pick(draw, 2) and (old or new not in self.durable):
                self._do(self.durable, old, new, file)
            else:
                damage.names += 1
        self.drop_cache()
        for file in self.cached.values():
            file.crash(draw, damage, sector)


def _missing(path: str) -> FileNotFoundError:
    return FileNotFoundError(errno.ENOENT, "No such file or directory", path)


class SimulatedFiles:
    """The file system of one host: `raftnode.files.Files`, the ends of its process, and the faults of its disk.

    Faults are attributes, all of them off at first. What is random is drawn from the `Random` that a method is given.
    """

    def __init__(self, sector: int = SECTOR) -> None:
        self.sector = sector
        self.syncs_instantly = True  # whether a sync completes at once; set again when the process or the power is gone
        self.operations_until_power_cut: int | None = (
            None  # so many more operations; the one after them raises PowerCut instead
        )
        self.next_sync_fails = False  # the next sync, of a file or a directory, raises EIO, and what it covered is lost
        self.ignores_syncs = False  # a sync says that it is done, and is not: out of Raft's contract
        self.free_bytes: int | None = None  # so many more bytes fit: a longer write does so much of itself, then ENOSPC
        self.failed_syncs = self.failed_writes = 0  # so often a fault has made an operation fail
        self.unsynced_appends: dict[str, int] = {}  # appends to each file that waited for a sync when the power went
        # By path. Directories themselves are durable as soon as they are made.
        self._directories: dict[str, _Directory] = {"": _Directory(), "/": _Directory()}
        self._syncing: _DiskFile | _Directory | None = None
        self._handles: dict[int, _DiskFile] = {}
        self._opened = 0
        self._locks: dict[str, bool] = {}

    # --- what the host does ----------------------------------------------------------------------------------------

    def on_process_killed(self) -> None:
        """The process is gone (kill -9): its handles, its locks. The page cache stays, and nothing is lost.

        One thing is kinder than Linux: a file whose sync failed is read anew from the medium. There the lost pages could
        still be read, and the next life would take them for durable, which no program can find out (Rebello et al., "Can
        applications recover from fsync failures?", ATC 2020): a machine with such a disk has to be restarted.
        """
        self._end()
        for directory in self._directories.values():
            directory.kill()

    def cut_power(self, draw: Random) -> PowerCutDamage:
        """The power is gone, for the process too: what was not synced survives in part, as `draw` has it."""
        self._end()
        damage, directories = PowerCutDamage(), self._directories.values()
        files = [item for directory in directories for item in directory.cached.items()]
        self.unsynced_appends = {
            name: sum(data is not None for _, data in file.pending) for name, file in files if file.pending
        }
        for directory in directories:
            directory.crash(draw, damage, self.sector)
        return damage

    def _end(self) -> None:
        self._syncing = None
        self._handles.clear()
        self._locks.clear()
        self.syncs_instantly = True
        self.operations_until_power_cut = None

    def complete_sync(self) -> None:
        """Makes durable what the sync under way covers, if there is one."""
        if self._syncing is not None and not self.ignores_syncs:
            self._syncing.sync()
        self._syncing = None

    def settled_size(self, path: str) -> int:
        """The size (bytes) of the file before the last sync that made it longer: rot before it cannot pass for a torn tail.

        The storage writes one record between two syncs, so a whole record stands behind every byte before it.
        """
        return self._file(path).settled

    def flip_bit(self, draw: Random, path: str, start: int, end: int) -> tuple[int, int]:
        """Flips one durable bit in bytes `start` to `end`, exclusive; returns the byte and the number of the bit."""
        file = self._file(path)
        assert 0 <= start < end <= len(file.durable), "only what is on the medium can rot"
        byte, bit = start + _pick(draw, end - start), _pick(draw, 8)
        file.durable[byte] ^= 1 << bit
        if byte < len(file.cached):
            file.cached[byte] ^= 1 << bit
        return byte, bit

    # --- what the node does: raftnode.files.Files ------------------------------------------------------------------

    def make_directory(self, path: str) -> None:
        self._operation()
        parts = path.split("/")
        for depth in range(1, len(parts) + 1):
            self._directories.setdefault("/".join(parts[:depth]) or "/", _Directory())

    def lock(self, path: str) -> None:
        if path in self._locks:
            raise BlockingIOError(errno.EWOULDBLOCK, "Resource temporarily unavailable", path)
        self._named(path)
        self._locks[path] = True

    def exists(self, path: str) -> bool:
        parent, slash, name = path.rpartition("/")
        directory = self._directories.get(parent or slash)
        return directory is not None and name in directory.cached

    def read(self, path: str) -> bytes:
        return bytes(self._file(path).cached)

    def read_part(self, path: str, offset: int, size: int) -> bytes:
        return self.read(path)[offset : offset + size]

    def names(self, path: str) -> list[str]:
        return sorted(self._directory(path).cached)

    def open(self, path: str) -> int:
        self._opened += 1
        self._handles[self._opened] = self._named(path)
        return self._opened

    def append(self, handle: int, data: bytes) -> None:
        self._operation()
        file = self._open_file(handle)
        if self.free_bytes is not None and self.free_bytes < len(data):
            if self.free_bytes:
                file.append(data[: self.free_bytes])
            self.free_bytes = 0
            self.failed_writes += 1
            raise OSError(errno.ENOSPC, "No space left on device")
        if self.free_bytes is not None:
            self.free_bytes -= len(data)
        file.append(data)

    def sync(self, handle: int) -> None:
        self._operation()
        self._sync(self._open_file(handle))

    def truncate(self, handle: int, size: int) -> None:
        self._operation()
        self._open_file(handle).truncate(size)

    def close(self, handle: int) -> None:
        self._open_file(handle)
        del self._handles[handle]

    def rename(self, old: str, new: str) -> None:
        self._operation()
        file = self._file(old)
        directory, name = self._place(old)
        other, new_name = self._place(new)
        if directory is not other:
            raise OSError(errno.EXDEV, "renames between directories are not simulated", old)
        directory.change(name, new_name, file)

    def remove(self, path: str) -> None:
        self._operation()
        file = self._file(path)
        directory, name = self._place(path)
        directory.change(name, "", file)

    def sync_directory(self, path: str) -> None:
        self._operation()
        self._sync(self._directory(path))

    # --- how it is done --------------------------------------------------------------------------------------------

    def _operation(self) -> None:
        """Something that changes the disk begins: who waited in a sync has seen it end."""
        if self._syncing is not None:
            self.complete_sync()
        if self.operations_until_power_cut is not None:
            if self.operations_until_power_cut == 0:
                raise PowerCut
            self.operations_until_power_cut -= 1

    def _sync(self, what: _DiskFile | _Directory) -> None:
        if self.next_sync_fails:
            self.next_sync_fails = False
            self.failed_syncs += 1
            what.lose()
            raise OSError(errno.EIO, "Input/output error")
        self._syncing = what
        if self.syncs_instantly:
            self.complete_sync()

    def _directory(self, path: str) -> _Directory:
        if path not in self._directories:
            raise _missing(path)
        return self._directories[path]

    def _place(self, path: str) -> tuple[_Directory, str]:
        """The directory that a path is in, and its name there."""
        parent, slash, name = path.rpartition("/")
        return self._directory(parent or slash), name

    def _file(self, path: str) -> _DiskFile:
        directory, name = self._place(path)
        if name not in directory.cached:
            raise _missing(path)
        return directory.cached[name]

    def _named(self, path: str) -> _DiskFile:
        """The file of that name, which is made if it is not there."""
        directory, name = self._place(path)
        if name not in directory.cached:
            self._operation()
            directory.change("", name, _DiskFile())
        return directory.cached[name]

    def _open_file(self, handle: int) -> _DiskFile:
        if handle not in self._handles:
            raise OSError(errno.EBADF, "Bad file descriptor")
        return self._handles[handle]
