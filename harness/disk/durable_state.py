"""What a disk holds of a folder if its machine loses power: all that was synced, and of the rest what chance leaves.

Beside the folder lies a copy of each file as it was at its last sync. Names (new, renamed and removed files) are safe
with the next sync of anything, as on ext4 and XFS, whose journal keeps their order. The journal may also be written
without a sync, so a new file may keep its name and lose any part of its content. A cut with `strict_names` follows
POSIX instead, where only the sync of a directory saves the names in it (`durable_names.py`).

The store waits while a file is copied. So a file that is synced again and again is copied only now and then, until a power cut is
expected; if its last sync was passed over, all that it has when it is copied next counts as synced. A disk may always write earlier than
it must, so no correct store loses anything by that.

What was not synced may survive in part (`cut`): of what a file has grown by, some beginning; of what was overwritten, any blocks. A
program that answers before it syncs loses what it has promised; one that syncs first loses nothing.
"""

from __future__ import annotations

import errno
import itertools
import math
import os
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random

import msgspec

from splitbrain.harness.disk.durable_names import DurableNames, Entry, Inode, Tree, inode_of
from splitbrain.harness.util.files import path_to_text

BLOCK = 4096
SHARE = 0.01  # of the time goes into copies of a file that is synced again and again, at most
MIN_COPY_INTERVAL_SECONDS = 0.25  # on average, however small the file is
COPY_BURST_SECONDS = 2.0  # a file may use the allowance of so much time at once, so rare syncs are always copied
BUSY_SECONDS = 0.1  # once a sync was passed over, the next copy waits for such a pause: it would be outdated at once
TICK = 20_000_000  # nanoseconds: two changes of a folder that are closer may bear the same time
NAMES_SURVIVE_PROBABILITY = 0.5  # in a cut that loses only a part of what was not synced
MAX_LOST_PATHS = 10


class PowerCutLosses(msgspec.Struct, frozen=True):
    """What a power cut took."""

    files: int  # in which something is missing
    blocks: int
    synced: int  # syncs of files since all of them were safe
    names: int  # creations, renames and removals that were undone, counted by the paths that they had changed
    paths: list[str]  # of the first `MAX_LOST_PATHS` of the `files`; those that still exist come first


class SyncedFile:
    """A file, and its copy as of its last sync; there is none if it never had one."""

    def __init__(self, path: str | Path, beside: Path) -> None:
        """Raises `OSError`."""
        self.original = os.open(path, os.O_RDONLY)  # stays open: its number must not become that of another file
        self.inode = inode_of(os.fstat(self.original))
        self.copy = beside / f"{self.inode[0]}-{self.inode[1]}"
        self.found = time.monotonic()
        self.behind = False  # a sync was passed over
        self.writes_through = False  # all of its writes are syncs
        self.blocks_through: set[int] = set()  # those that were written by syncs
        self._next = -math.inf  # when it may be copied again

    def sync(self, *, at_once: bool) -> None:
        self.behind = True
        if at_once or not self.pass_over_sync():
            self.catch_up()

    def pass_over_sync(self) -> bool:
        """Notes a sync without copying the file. Returns False, and does nothing, if a copy is due."""
        now = time.monotonic()
        if now >= self._next:
            return False
        self.behind = True
        self._next = max(self._next, now + BUSY_SECONDS)
        return True

    def catch_up(self) -> None:
        """All that it has now is safe. If that fails, it stays behind. Raises `OSError`."""
        began = time.monotonic()
        copy(self.original, self.copy)
        self.behind = False
        self.blocks_through.clear()
        interval = max(MIN_COPY_INTERVAL_SECONDS, (time.monotonic() - began) / SHARE)
        self._next = min(began, max(self._next, began - COPY_BURST_SECONDS)) + interval

    def lose(self, draw: Random | None) -> int:
        """Adds to the copy what survives of the rest; how many blocks are lost."""
        if self.behind or self.writes_through:
            self.catch_up()
        lost, new, through = 0, self.original, self.blocks_through
        with _opened(self.copy) as old:
            synced, size = os.fstat(old).st_size, os.fstat(new).st_size
            for place in _blocks(new, 0, min(synced, size)):
                length = min(BLOCK, min(synced, size) - place)
                after = os.pread(new, length, place)
                if after == os.pread(old, length, place):
                    continue
                if place // BLOCK in through or (draw and draw.random() < 0.5):
                    os.pwrite(old, after, place)
                else:
                    lost += 1
            if size > synced:
                grown = max(
                    draw.randint(synced, size) if draw else synced, min(size, (max(through, default=-1) + 1) * BLOCK)
                )
                os.ftruncate(old, grown)
                _copy_data(new, old, synced, grown)
                lost += sum(1 for _ in _blocks(new, grown, size))
            elif size < synced:  # cut short, which is as good as written
                if through or (draw and draw.random() < 0.5):
                    os.ftruncate(old, size)
                else:
                    lost += 1
        return lost

    def close(self) -> None:
        os.close(self.original)
        self.copy.unlink(missing_ok=True)


class DurableState:
    """What is safe of one folder. The copies lie beside the folder, on the same disk."""

    def __init__(self, folder: Path) -> None:
        """Nothing is copied before `settle`."""
        self._folder, self._beside = folder, folder.with_name("synced")
        self._names: dict[Path, os.stat_result] = {}  # as of the last sync of anything
        self._links: dict[Path, Path] = {}
        self._folders: dict[str, int] = {}  # when the names in each last changed; 0: perhaps since they were listed
        self._strict_names = DurableNames(folder)
        self._files: dict[Inode, SyncedFile] = {}  # also removed files that a cut with strict names would bring back
        self._unnamed: set[Inode] = set()  # synced without a name in the folder, where they may get one later
        self._at_once = False
        self._names_behind = False  # a sync was passed over since the names were listed
        self._syncs = 0
        shutil.rmtree(self._beside, ignore_errors=True)
        self._beside.mkdir()

    @property
    def settled(self) -> bool:
        return bool(self._names)

    def start_tracking(self) -> None:
        """All that there is now counts as synced, and from now on it is known what is."""
        self._list()
        self._strict_names.sync_all(self._tree())
        self._drop_removed_files()
        for file in self._files.values():
            file.sync(at_once=True)

    def prepare_power_cut(self) -> None:
        """From now on each file is copied at each of its syncs."""
        if not self.settled:
            self.start_tracking()
        self._at_once = True
        self.catch_up_names()
        for file in self._files.values():
            if file.behind:
                file.catch_up()

    def cancel_power_cut(self) -> None:
        """Undoes `expect_cut`."""
        self._at_once = False

    def pass_over_sync(self, inode: Inode) -> bool:
        """Notes the sync of a busy file without any system call. Returns False if `sync` has to be called instead."""
        file = self._files.get(inode)
        if file is None or self._at_once or not file.pass_over_sync():
            return False
        self._names_behind = True
        self._syncs += 1
        return True

    def catch_up_names(self) -> None:
        """Lists the names that a passed-over sync has made safe. Any name that changes before this counts as safe."""
        if self._names_behind:
            self._list()

    def sync(self, path: str | Path) -> None:
        """A file, or a folder, is synced: its content is safe now, and all names are."""
        if not self.settled:
            return
        self._list()
        found = os.stat(path)  # noqa: PTH116 - once for each sync of the store
        if file := self._files.get(inode_of(found)):
            file.sync(at_once=self._at_once)
            self._syncs += 1
        elif stat.S_ISREG(found.st_mode):
            self._unnamed.add(inode_of(found))
        elif _is_folder(found):
            self._strict_names.sync_directory(inode_of(found), self._tree())
            self._drop_removed_files()

    def sync_all(self) -> None:
        """Everything is synced."""
        if self.settled:
            self._list()
            self._strict_names.sync_all(self._tree())
            self._drop_removed_files()
            for file in self._files.values():
                file.sync(at_once=self._at_once)
                self._syncs += 1

    def write_through(self, path: str | Path, start: int = 0, end: int = 0) -> None:
        """A write between these places is a sync of itself; without them, all writes to the file are from now on.

        Raises `FileNotFoundError`.
        """
        found = Path(path).stat()
        inode = inode_of(found)
        if not stat.S_ISREG(found.st_mode):
            return
        if inode not in self._files:
            self._add(path)
        if end:
            self._files[inode].blocks_through.update(range(start // BLOCK, -(-end // BLOCK)))
        else:
            self._files[inode].writes_through = True

    def trust_files_since(self, moment: float) -> None:
        """All writes to files that are new since then count as syncs: to one of them they are, and it is not known to which."""
        self._list()
        for file in self._files.values():
            file.writes_through |= file.found >= moment

    def _add(self, path: str | Path) -> None:
        file = SyncedFile(path, self._beside)
        if self._files.setdefault(file.inode, file) is not file:  # another name of it
            os.close(file.original)
            return
        if file.inode in self._unnamed:
            file.sync(at_once=True)

    def _list(self) -> None:
        """Takes the names that there are now for safe."""
        with suppress(FileNotFoundError):
            # pathlib would double the time, and this runs for every copy.
            unchanged = (os.stat(folder).st_mtime_ns == changed for folder, changed in self._folders.items())  # noqa: PTH116
            if self._folders and all(unchanged):
                self._names_behind = False
                return
        known = self._files.keys() & {inode_of(status) for status in self._names.values()}
        while True:
            began = time.time_ns()
            names = dict(_below(self._folder))
            there = {inode_of(found) for found in names.values()}
            if known <= there or names.keys() == self._names.keys():
                break
            self._names = names  # a file that was renamed while we looked may have been missed: look again
        self._names, self._links, self._names_behind = names, {}, False
        self._folders = {
            str(self._folder / path): found.st_mtime_ns if found.st_mtime_ns < began - TICK else 0
            for path, found in names.items()
            if _is_folder(found)
        }
        self._drop_removed_files()
        for path, found in names.items():
            with suppress(FileNotFoundError):  # it was removed meanwhile
                if stat.S_ISLNK(found.st_mode):
                    self._links[path] = (self._folder / path).readlink()
                elif stat.S_ISREG(found.st_mode) and inode_of(found) not in self._files:
                    self._add(self._folder / path)

    def _tree(self) -> Tree:
        """Returns the names as they were last listed."""
        return {path: Entry(status, self._links.get(path)) for path, status in self._names.items()}

    def _drop_removed_files(self) -> None:
        """Removes the copies of the files that no power cut can bring back."""
        named = {inode_of(status) for status in self._names.values()}
        for inode in self._files.keys() - named - self._strict_names.inodes:
            self._files.pop(inode).close()

    def cut_power(self, rng: Random | None, *, strict_names: bool = False) -> PowerCutLosses:
        """Makes the folder what it would be after a power cut. Nothing may use the folder meanwhile.

        `rng` chooses which of the unsynced changes survive. Without it, none does.
        """
        tree = self._choose_strict_names(rng) if strict_names else self._choose_journaled_names(rng)
        surviving = {entry.inode for entry in tree.values()}
        lost_by_inode = {inode: file.lose(rng) for inode, file in self._files.items() if inode in surviving}
        lost_blocks = list(lost_by_inode.values())
        lost_paths = sorted(path for path, entry in tree.items() if lost_by_inode.get(entry.inode))
        current = dict(_below(self._folder))
        for path, status in current.items():
            if stat.S_ISREG(status.st_mode) and status.st_size and inode_of(status) not in surviving:
                lost_blocks.append(-(-status.st_size // BLOCK))
                lost_paths.append(path)
        before = {(path, inode_of(status)) for path, status in current.items()}
        after = {(path, entry.inode) for path, entry in tree.items()}
        changed_paths = {path for path, _ in before ^ after}
        self._replace(tree)
        return PowerCutLosses(
            files=sum(blocks > 0 for blocks in lost_blocks),
            blocks=sum(lost_blocks),
            synced=self._syncs,
            names=len(changed_paths),
            paths=[path_to_text(str(path)) for path in dict.fromkeys(lost_paths)][:MAX_LOST_PATHS],
        )

    def _choose_journaled_names(self, rng: Random | None) -> Tree:
        """Returns the names as of the last sync, or the current ones: a journal never reorders the changes between."""
        # A write that is a sync of itself may have made all names safe.
        has_sync_writes = any(file.writes_through or file.blocks_through for file in self._files.values())
        if self._names_behind or has_sync_writes or (rng and rng.random() < NAMES_SURVIVE_PROBABILITY):
            self._list()
        return self._tree()

    def _choose_strict_names(self, rng: Random | None) -> Tree:
        """Returns for each directory the names as of its last sync, or the current ones."""
        self._list()
        current = self._tree()
        for entry in current.values():
            if entry.is_directory and rng and rng.random() < NAMES_SURVIVE_PROBABILITY:
                self._strict_names.sync_directory(entry.inode, current)
        return self._strict_names.tree()

    def _replace(self, tree: Tree) -> None:
        """Puts the copies in the place of the files; the folder itself stays, since others may have it mounted."""
        for entry in list(os.scandir(self._folder)):
            if entry.is_dir(follow_symlinks=False):
                shutil.rmtree(entry.path)
            else:
                Path(entry.path).unlink()
        placed: dict[Inode, Path] = {}  # a file may have several names
        for path, (found, link_target) in tree.items():  # folders come before what is in them
            target, inode = self._folder / path, inode_of(found)
            if link_target is not None:
                target.symlink_to(link_target)
            elif inode in placed:
                target.hardlink_to(placed[inode])
            elif _is_folder(found):
                target.mkdir(exist_ok=True)
                _own(target, found)
            elif stat.S_ISREG(found.st_mode):  # sockets and the like are made anew by whoever needs them
                placed[inode] = target
                if file := self._files.get(inode):
                    file.copy.rename(target)
                    found = os.fstat(file.original)
                else:
                    target.touch()
                _own(target, found)
        self.remove_copies()

    def remove_copies(self) -> None:
        """Removes the copies."""
        self._strict_names.close()
        while self._files:
            os.close(self._files.popitem()[1].original)
        shutil.rmtree(self._beside, ignore_errors=True)


def _is_folder(found: os.stat_result) -> bool:
    return stat.S_ISDIR(found.st_mode)


def _own(path: Path, found: os.stat_result) -> None:
    """Gives a file the rights and the owner that it had."""
    path.chmod(stat.S_IMODE(found.st_mode))
    if (found.st_uid, found.st_gid) != (os.geteuid(), os.getegid()):
        os.chown(path, found.st_uid, found.st_gid)


def _below(folder: Path) -> Iterator[tuple[Path, os.stat_result]]:
    """A folder and everything in it, by its path there; folders before what is in them. What vanishes meanwhile is left out."""
    yield Path(), folder.stat()
    waiting = [Path()]
    while waiting:
        above = waiting.pop(0)
        try:
            entries = sorted(os.scandir(folder / above), key=lambda entry: entry.name)
        except FileNotFoundError:
            continue
        for entry in entries:
            try:
                found = entry.stat(follow_symlinks=False)
            except FileNotFoundError:
                continue
            yield above / entry.name, found
            if _is_folder(found):
                waiting.append(above / entry.name)


def copy(source: int, target: Path) -> None:
    """Brings a copy to what a file has now. Holes stay holes: logs are often allocated far ahead."""
    size = os.fstat(source).st_size
    data = list(_data_in(source, 0, size))
    with _opened(target) as copied:
        ends = [0, *itertools.chain(*data), size]
        if any(True for start, end in zip(ends[::2], ends[1::2], strict=True) for _ in _data_in(copied, start, end)):
            os.ftruncate(copied, 0)  # it has something where there is a hole now
        if os.fstat(copied).st_size != size:
            os.ftruncate(copied, size)
        for start, end in data:
            _copy_data(source, copied, start, end)


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    file = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        yield file
    finally:
        os.close(file)


def _copy_data(source: int, target: int, start: int, end: int) -> None:
    for begin, until in _data_in(source, start, end):
        os.lseek(target, begin, os.SEEK_SET)
        place = begin
        while place < until and (sent := os.sendfile(target, source, place, until - place)):
            place += sent


def _data_in(file: int, start: int, end: int) -> Iterator[tuple[int, int]]:
    """Where a file has data between two places, from and to."""
    while start < end:
        try:
            begin = os.lseek(file, start, os.SEEK_DATA)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return  # a hole up to the end
        if begin >= end:
            return
        start = min(os.lseek(file, begin, os.SEEK_HOLE), end)
        yield begin, start


def _blocks(file: int, start: int, end: int) -> Iterator[int]:
    """Where blocks with data begin."""
    for begin, until in _data_in(file, start, end):
        yield from range(begin, until, BLOCK)
