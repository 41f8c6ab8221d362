"""Generates random sequences for `file_calls.py`, and says what a power cut may leave of their files.

The rule is the same for a cell of data, an attribute and a name: it has one of the values that it has had since it was
last synced. This shares no code with the model under test.
"""

from __future__ import annotations

from pathlib import PurePosixPath
from random import Random
from typing import Any, NamedTuple

from tests.support.harness.file_calls import CELL_BYTES

CELLS_PER_BLOCK = 4
MAX_CELLS = 24
PATHS = ("a", "b", "c", "sub/d", "sub/e")
INITIAL_CELLS = {"a": [1] * 12, "b": [2] * 2, "sub/d": [3] * 7}
FIRST_VALUE = 10
NEEDLESS_COMMIT = "sync that needs no commit"


class FileState(NamedTuple):
    content: bytes
    xattr: int | None
    mtime: float


class File:
    def __init__(self, cells: list[int]) -> None:
        self.cells = list(cells)
        self.xattr: int | None = None
        self.mtime: int | None = None  # None if the kernel has chosen it
        self.allowed_cells = [{self.cell_at(index)} for index in range(MAX_CELLS)]
        self.allowed_xattrs = {self.xattr}
        self.allowed_mtimes = {self.mtime}
        self.was_named = False
        self.is_preallocated = False
        self.was_emptied = False

    def cell_at(self, index: int) -> int | None:
        return self.cells[index] if index < len(self.cells) else None

    def change_cells(self, size: int, start: int = 0, values: tuple[int, ...] = ()) -> None:
        for index in range(min(size, len(self.cells)), max(size, len(self.cells))):
            self.allowed_cells[index] |= {None, 0}
        self.cells = (self.cells + [0] * size)[:size]
        for index, value in enumerate(values, start):
            self.cells[index] = value
            self.allowed_cells[index].add(value)
        self.mtime = None
        self.allowed_mtimes.add(None)

    def shift_cells(self, start: int, distance: int) -> None:
        """Inserts zeros at `start`, or with a negative distance removes cells there."""
        rest = start - min(distance, 0)
        self.cells[start:] = [0] * distance + self.cells[rest:]
        moved = [{0, None}] * distance + self.allowed_cells[rest:] + [{None}] * MAX_CELLS
        self.allowed_cells[start:] = map(set.union, self.allowed_cells[start:], moved)
        self.change_cells(len(self.cells))

    def sync_cells(self, start: int = 0, count: int = MAX_CELLS) -> None:
        for index in range(start, start + count):
            self.allowed_cells[index] = {self.cell_at(index)}

    def allows(self, state: FileState) -> bool:
        for index, allowed in enumerate(self.allowed_cells):
            cell = state.content[index * CELL_BYTES : (index + 1) * CELL_BYTES]
            if not set(cell) <= allowed or (len(cell) < CELL_BYTES and None not in allowed):
                return False
        return state.xattr in self.allowed_xattrs and not self.allowed_mtimes.isdisjoint({None, state.mtime})


class CallSequence:
    """A random sequence of valid calls."""

    def __init__(self, seed: int) -> None:
        self.calls: list[tuple[Any, ...]] = []
        # The documented cases in which ext4 can lose more than the model, as far as the sequence contains them.
        self.differences: set[str] = set()
        self._written_since_sync: set[File] = set()
        self._last_sync_write: File | None = None
        self._rng = rng = Random(seed)
        self._names = {path: File(cells) for path, cells in INITIAL_CELLS.items()}
        self._allowed_names = {path: {self._names.get(path)} for path in PATHS}
        self._handles: dict[int, tuple[File, str]] = {}
        # Each sequence has its own mix of calls, so that rare ones meet.
        optional_steps = (self._close, self._msync, self._fsync, self._fdatasync, self._sync_directory, self._resize)
        optional_steps += (self._set_attribute, self._link, self._rename, self._unlink, self._fallocate)
        steps = [self._write] * 3 + rng.sample(optional_steps, rng.randint(2, 7))
        length = rng.randint(4, 24)
        while len(self.calls) < length:
            if self._handles and rng.random() < 0.85:
                handle = rng.choice(list(self._handles))
                rng.choice(steps)(handle, self._handles[handle][0])
            else:
                self._open()
            for path, files in self._allowed_names.items():
                files.add(self._names.get(path))
            for file in self._names.values():
                file.was_named = True

    def find_illegal_paths(self, states: dict[str, FileState]) -> list[str]:
        """Returns the paths that have lost something that was synced, or have data that was never written."""
        return [
            path
            for path, files in self._allowed_names.items()
            if not (any(file and file.allows(states[path]) for file in files) if path in states else None in files)
        ]

    @property
    def _unique_value(self) -> int:
        return FIRST_VALUE + len(self.calls)

    def _note_sync(self, file: File) -> None:
        if file not in self._written_since_sync or file.is_preallocated or file not in self._names.values():
            self.differences.add(NEEDLESS_COMMIT)
        self._written_since_sync.clear()

    def _open(self) -> None:
        path = self._rng.choice(PATHS)
        mode = self._rng.choice(("", "", "", "O_APPEND", "O_TRUNC", "O_TMPFILE"))
        flags = f"{mode} {self._rng.choice(('', '', '', '', '', 'O_DSYNC', 'O_DSYNC', 'O_SYNC'))}"
        if mode == "O_TMPFILE":
            path, file = ".", File([])
        else:
            flags += "" if path in self._names else " O_CREAT"
            file = self._names.setdefault(path, File([]))
        if mode == "O_TRUNC":
            file.change_cells(0)
            file.was_emptied = True
        self._handles[len(self.calls)] = file, flags
        self.calls.append(("open", len(self.calls), path, flags.strip()))

    def _close(self, handle: int, file: File) -> None:
        if file.was_emptied and file.cells:
            self.differences.add("emptied, rewritten and closed")
        del self._handles[handle]
        self.calls.append(("close", handle))

    def _write(self, handle: int, file: File) -> None:
        flags, size = self._handles[handle][1], len(file.cells)
        method = self._rng.choice(("pwrite", "pwrite", "writev", "dup", "mmap", "mmap", "RWF_DSYNC"))
        start = size if "O_APPEND" in flags or self._rng.random() < 0.3 else self._rng.randrange(size + 3)
        count = self._rng.randint(1, 6)
        if start + count > (size if method == "mmap" else MAX_CELLS):
            return
        file.change_cells(max(size, start + count), start, (self._unique_value,) * count)
        self._written_since_sync.add(file)
        if method == "mmap":
            if self._last_sync_write is file:
                self.differences.add("mapped write after a synchronous write")
        elif "SYNC" in flags + method:
            file.sync_cells(start, count)
            self._note_sync(file)
            self._last_sync_write = file
        else:
            self._last_sync_write = None
        self.calls.append(("write", handle, method, start, count, self._unique_value))

    def _msync(self, handle: int, file: File) -> None:
        if file.cells:
            start = self._rng.randrange(0, len(file.cells), CELLS_PER_BLOCK)
            count = self._rng.randint(1, len(file.cells) - start)
            file.sync_cells(start, count)
            self._note_sync(file)
            self.calls.append(("msync", handle, start, count))

    def _fsync(self, handle: int, file: File) -> None:
        file.sync_cells()
        file.allowed_xattrs, file.allowed_mtimes = {file.xattr}, {file.mtime}
        self._note_sync(file)
        self.calls.append(("fsync", handle))

    def _fdatasync(self, handle: int, file: File) -> None:
        file.sync_cells()
        self._note_sync(file)
        self.calls.append(("fdatasync", handle))

    def _sync_directory(self, _handle: int, _file: File) -> None:
        directory = self._rng.choice((".", "sub"))
        for path in PATHS:
            if str(PurePosixPath(path).parent) == directory:
                self._allowed_names[path] = {self._names.get(path)}
        self._written_since_sync.clear()
        self.differences.discard(NEEDLESS_COMMIT)  # ext4 has caught up.
        self.calls.append(("sync_directory", directory))

    def _resize(self, handle: int, file: File) -> None:
        size = self._rng.randrange(16)
        name = "allocate" if size > len(file.cells) and self._rng.random() < 0.5 else "truncate"
        file.change_cells(size)
        file.is_preallocated |= name == "allocate"
        file.was_emptied |= size == 0
        self.calls.append((name, handle, size))

    def _fallocate(self, handle: int, file: File) -> None:
        size = len(file.cells)
        zeroing_modes = ("PUNCH_HOLE KEEP_SIZE", "ZERO_RANGE KEEP_SIZE", "ZERO_RANGE")
        modes = self._rng.choice((*zeroing_modes, "KEEP_SIZE", "COLLAPSE_RANGE", "INSERT_RANGE"))
        start, count = self._rng.randrange(size + 1), self._rng.randint(1, 8)
        if modes in {"COLLAPSE_RANGE", "INSERT_RANGE"}:
            start, count = start - start % CELLS_PER_BLOCK, count + -count % CELLS_PER_BLOCK
            distance = count if modes == "INSERT_RANGE" else -count
            if start >= min(size, size + distance) or size + distance > MAX_CELLS:
                return
            if any(len(allowed) > 1 for allowed in file.allowed_cells[start:]):
                self.differences.add("unsynced data behind a shift")
            file.shift_cells(start, distance)
        elif start + count > MAX_CELLS:
            return
        elif modes in zeroing_modes:
            end = start + count if modes == "ZERO_RANGE" else min(size, start + count)
            file.change_cells(max(size, end), start, (0,) * (end - start))
        else:
            file.change_cells(size)
        file.is_preallocated |= modes == "KEEP_SIZE" or "ZERO_RANGE" in modes
        self.calls.append(("fallocate", handle, modes, start, count))

    def _set_attribute(self, handle: int, file: File) -> None:
        if self._rng.random() < 0.6:
            file.xattr = self._unique_value
            file.allowed_xattrs.add(file.xattr)
            self.calls.append(("set_xattr", handle, file.xattr))
        else:
            file.mtime = self._unique_value
            file.allowed_mtimes.add(file.mtime)
            self.calls.append(("set_mtime", handle, file.mtime))

    def _link(self, handle: int, file: File) -> None:
        path = self._rng.choice(PATHS)
        if path not in self._names and (file in self._names.values() or not file.was_named):
            self._names[path] = file
            self.calls.append(("link", handle, path))

    def _rename(self, _handle: int, _file: File) -> None:
        source, target = self._rng.sample(PATHS, 2)
        if source in self._names and self._names[source] is not self._names.get(target):
            self._names[target] = self._names.pop(source)
            self.calls.append(("rename", source, target))

    def _unlink(self, _handle: int, _file: File) -> None:
        path = self._rng.choice(PATHS)
        if self._names.pop(path, None):
            self.calls.append(("unlink", path))
