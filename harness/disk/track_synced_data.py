"""Tracks which data in a data folder is durable, and rolls the folder back to that state at a simulated power cut.

Synced data always survives, because a second folder holds a copy of each file as of its last sync
(`synced_file_copy.py`). Some unsynced data may survive too: a prefix of the appended data, and a random subset of the
overwritten blocks.

By default, file names behave as on ext4 and XFS, whose journal keeps changes in order:

- A sync of any file makes all earlier creations, renames and removals durable.
- These changes may also survive without a sync. A new file can therefore keep its name, but lose its content.

With `strict_names`, the POSIX rule applies instead: only a sync of a directory makes the names in it durable
(`durable_directory_entries.py`).
"""

from __future__ import annotations

import os
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

import msgspec

from splitbrain.harness.disk.durable_directory_entries import (
    DirectoryEntry,
    DurableNames,
    FileTree,
    Inode,
    inode_from_stat_result,
)
from splitbrain.harness.disk.sparse_files import BLOCK_BYTES
from splitbrain.harness.disk.synced_file_copy import DurableFile
from splitbrain.harness.util.files import format_path_as_valid_unicode
from splitbrain.harness.util.units import MILLISECOND

# The assumed resolution of modification times. Two changes that are closer together may get the same mtime.
MTIME_GRANULARITY_NS = 20 * MILLISECOND
NAMES_SURVIVAL_PROBABILITY = 0.5
MAX_LOST_PATHS = 10


class PowerCutLosses(msgspec.Struct, frozen=True):
    """Summarizes the unsynced changes that a power cut has discarded."""

    damaged_file_count: int = msgspec.field(name="files")
    lost_block_count: int = msgspec.field(name="blocks")
    # `sync_count` counts the syncs of files since the tracking started.
    sync_count: int = msgspec.field(name="synced")
    # `reverted_name_count` counts the paths whose creation, rename or removal the power cut has undone.
    reverted_name_count: int = msgspec.field(name="names")
    # The files that the power cut damaged, up to `MAX_LOST_PATHS` of them. Files that still exist are listed first.
    damaged_paths: list[str] = msgspec.field(name="paths")


class DurableState:
    """Tracks which files in a node's data folder would survive a power cut, and with what content."""

    def __init__(self, data_folder: Path) -> None:
        """Creates an empty folder for the copies of synced files. Nothing is copied before `start_tracking`."""
        self._data_folder = data_folder
        # The copies must be on the same file system as the data, so that a power cut can rename them into place.
        self._copies_folder = data_folder.with_name("synced")
        # `_journaled_names` holds the paths that would survive a power cut on a journaling file system such as ext4.
        self._journaled_names: dict[Path, os.stat_result] = {}
        self._symlink_targets: dict[Path, Path] = {}
        # The mtime of each directory when the data folder was last listed. If no mtime has changed, the folder need not
        # be listed again. Timestamps are coarse, so a very recent mtime could stay the same despite another change.
        # Such an mtime is stored as 0, which forces a new listing.
        self._directory_mtimes_ns: dict[str, int] = {}
        self._strict_names = DurableNames(data_folder)
        # `_files` includes removed files, which a power cut can bring back if their directory was not synced.
        self._files: dict[Inode, DurableFile] = {}
        # This set remembers files that were synced outside the data folder, in case the store moves them into it.
        self._synced_unnamed_inodes: set[Inode] = set()
        self._is_power_cut_expected = False
        self._has_deferred_names = False
        self._sync_count = 0
        shutil.rmtree(self._copies_folder, ignore_errors=True)
        self._copies_folder.mkdir()

    @property
    def is_tracking(self) -> bool:
        return bool(self._journaled_names)

    def start_tracking(self) -> None:
        """Treats all current data as durable, and makes the `record_*` methods track syncs from now on."""
        self._record_all_names_as_durable()
        for file in self._files.values():
            file.record_sync(copy_now=True)

    def prepare_power_cut(self) -> None:
        """Makes sure that a simulated power cut will know exactly which data was synced.

        A power cut restores each file from a backup that is made when the file is synced. To save time, some backups
        are normally postponed. This method makes them now, and stops postponing new ones.
        """
        if not self.is_tracking:
            self.start_tracking()
        self._is_power_cut_expected = True
        self.record_deferred_names()
        for file in self._files.values():
            if file.has_deferred_sync:
                file.update_copy()

    def cancel_power_cut(self) -> None:
        """Undoes `prepare_power_cut`, which made every sync save a backup of its file. Those backups slow the node."""
        self._is_power_cut_expected = False

    def try_defer_sync(self, inode: Inode) -> bool:
        """Records an fsync cheaply, without copying the file. Returns False if the caller must use `record_sync`."""
        file = self._files.get(inode)
        if file is None or self._is_power_cut_expected or not file.try_defer_sync():
            return False
        self._has_deferred_names = True
        self._sync_count += 1
        return True

    def record_deferred_names(self) -> None:
        """Records the current file names as durable, if that work was postponed at an earlier fsync.

        As on ext4, every fsync makes all earlier creations, renames and removals survive a power cut. Recording them
        requires a scan of the data folder. When fsyncs are frequent, that scan is postponed to save time.

        Because the scan happens late, files that were created or renamed after the fsync count as durable too.
        """
        if self._has_deferred_names:
            self._update_journaled_names()

    def record_sync(self, path: str | Path) -> None:
        """Records an fsync of a file or a directory, which makes its content durable.

        As on ext4, all creations, renames and removals so far become durable too.
        """
        if not self.is_tracking:
            return
        self._update_journaled_names()
        status = os.stat(path)  # noqa: PTH116 - pathlib is slow, and this runs for each sync of the store.
        inode = inode_from_stat_result(status)
        if file := self._files.get(inode):
            file.record_sync(copy_now=self._is_power_cut_expected)
            self._sync_count += 1
        elif stat.S_ISREG(status.st_mode):
            self._synced_unnamed_inodes.add(inode)
        elif stat.S_ISDIR(status.st_mode):
            self._strict_names.record_directory_sync(inode, self._journaled_tree())
            self._drop_removed_files()

    def record_sync_of_all_files(self) -> None:
        """Records a call of sync(2) or syncfs(2)."""
        if not self.is_tracking:
            return
        self._record_all_names_as_durable()
        for file in self._files.values():
            file.record_sync(copy_now=self._is_power_cut_expected)
            self._sync_count += 1

    def record_sync_write(self, path: str | Path, start_offset: int = 0, end_offset: int = 0) -> None:
        """Records a synchronous write, which makes a byte range of the file durable.

        If no range is given, all future writes to the file are treated as synchronous.

        Raises `FileNotFoundError` if the file no longer exists.
        """
        status = Path(path).stat()
        if not stat.S_ISREG(status.st_mode):
            return
        inode = inode_from_stat_result(status)
        if inode not in self._files:
            self._track_file(path)
        file = self._files[inode]
        if end_offset:
            file.sync_written_blocks.update(range(start_offset // BLOCK_BYTES, _blocks_for_size(end_offset)))
        else:
            file.are_all_writes_synchronous = True

    def assume_sync_writes_for_new_files(self, since_time: float) -> None:
        """Treats every write to a recently created file as durable, so that a power cut cannot wrongly discard it.

        Suppose that the store creates a file with O_DSYNC, and renames it before the harness has looked it up. All
        writes to that file are durable, but the harness cannot tell which of the new files it is. So all new files are
        protected.

        A file is new if the harness first saw it at or after `since_time`, a `time.monotonic` value.
        """
        self._update_journaled_names()
        for file in self._files.values():
            if file.discovered_at >= since_time:
                file.are_all_writes_synchronous = True

    def _track_file(self, path: str | Path) -> None:
        file = DurableFile(path, self._copies_folder)
        if file.inode in self._files:
            # The file is already tracked under another name.
            os.close(file.fd)
            return
        self._files[file.inode] = file
        if file.inode in self._synced_unnamed_inodes:
            file.record_sync(copy_now=True)

    def _record_all_names_as_durable(self) -> None:
        self._update_journaled_names()
        self._strict_names.record_sync_of_all_directories(self._journaled_tree())
        self._drop_removed_files()

    def _update_journaled_names(self) -> None:
        """Marks the current file names as durable, like a journal commit in ext4.

        Files that have appeared since the last call are tracked from now on.
        """
        if self._are_directories_unchanged():
            self._has_deferred_names = False
            return
        listed_at_ns, self._journaled_names = self._list_names_consistently()
        self._symlink_targets = {}
        self._has_deferred_names = False
        self._directory_mtimes_ns = {}
        for path, status in self._journaled_names.items():
            if stat.S_ISDIR(status.st_mode):
                is_mtime_reliable = status.st_mtime_ns < listed_at_ns - MTIME_GRANULARITY_NS
                self._directory_mtimes_ns[str(self._data_folder / path)] = (
                    status.st_mtime_ns if is_mtime_reliable else 0
                )
        self._drop_removed_files()
        for path, status in self._journaled_names.items():
            # The store may have removed the file since the listing.
            with suppress(FileNotFoundError):
                if stat.S_ISLNK(status.st_mode):
                    self._symlink_targets[path] = (self._data_folder / path).readlink()
                elif stat.S_ISREG(status.st_mode) and inode_from_stat_result(status) not in self._files:
                    self._track_file(self._data_folder / path)

    def _are_directories_unchanged(self) -> bool:
        """Returns True if directory mtimes show that no file was created, renamed or removed since the last scan."""
        if not self._directory_mtimes_ns:
            return False
        try:
            return all(
                os.stat(directory).st_mtime_ns == mtime_ns  # noqa: PTH116 - pathlib would double the time.
                for directory, mtime_ns in self._directory_mtimes_ns.items()
            )
        except FileNotFoundError:
            return False

    def _list_names_consistently(self) -> tuple[int, dict[Path, os.stat_result]]:
        """Lists the data folder while the store may be changing it. Returns the time of the listing, and the names."""
        previous_names = self._journaled_names
        expected_inodes = self._files.keys() & {inode_from_stat_result(status) for status in previous_names.values()}
        while True:
            listed_at_ns = time.time_ns()
            names = dict(_walk_folder(self._data_folder))
            # A listing can miss a file that is being renamed. So if a known file is missing, the folder is listed
            # again, until the file appears or two listings in a row are equal.
            listed_inodes = {inode_from_stat_result(status) for status in names.values()}
            if expected_inodes <= listed_inodes or names.keys() == previous_names.keys():
                return listed_at_ns, names
            previous_names = names

    def _journaled_tree(self) -> FileTree:
        return {
            path: DirectoryEntry(status, self._symlink_targets.get(path))
            for path, status in self._journaled_names.items()
        }

    def _drop_removed_files(self) -> None:
        """Deletes the saved copy of each file whose removal is durable, since a power cut cannot restore that file."""
        named_inodes = {inode_from_stat_result(status) for status in self._journaled_names.values()}
        for inode in self._files.keys() - named_inodes - self._strict_names.durable_inodes:
            self._files.pop(inode).close()

    def cut_power(self, rng: Random | None, *, strict_names: bool = False) -> PowerCutLosses:
        """Rolls the data folder back as a power cut would. No process may use the folder in the meantime.

        `rng` chooses which unsynced changes survive. If it is None, all unsynced changes are lost.
        """
        tree = self._choose_strict_names(rng) if strict_names else self._choose_journaled_names(rng)
        surviving_inodes = {entry.inode for entry in tree.values()}
        lost_blocks_by_inode = {
            inode: file.apply_power_cut_to_copy(rng) for inode, file in self._files.items() if inode in surviving_inodes
        }
        lost_block_counts = list(lost_blocks_by_inode.values())
        damaged_paths = sorted(path for path, entry in tree.items() if lost_blocks_by_inode.get(entry.inode))
        current_names = dict(_walk_folder(self._data_folder))
        for path, status in current_names.items():
            if (
                stat.S_ISREG(status.st_mode)
                and status.st_size
                and inode_from_stat_result(status) not in surviving_inodes
            ):
                lost_block_counts.append(_blocks_for_size(status.st_size))
                damaged_paths.append(path)
        links_before = {(path, inode_from_stat_result(status)) for path, status in current_names.items()}
        links_after = {(path, entry.inode) for path, entry in tree.items()}
        self._rebuild_data_folder(_with_current_modes_and_owners(tree, current_names))
        self.remove_copies()
        return PowerCutLosses(
            damaged_file_count=sum(count > 0 for count in lost_block_counts),
            lost_block_count=sum(lost_block_counts),
            sync_count=self._sync_count,
            reverted_name_count=len({path for path, _ in links_before ^ links_after}),
            damaged_paths=[format_path_as_valid_unicode(str(path)) for path in dict.fromkeys(damaged_paths)][
                :MAX_LOST_PATHS
            ],
        )

    def _choose_journaled_names(self, rng: Random | None) -> FileTree:
        """Returns the directory tree that survives a power cut on a journaling file system such as ext4.

        A journal keeps creations, renames and removals in order, so a random subset of them would be unrealistic. This
        method keeps either all of the changes since the last sync, or none.
        """
        # On ext4, a synchronous write may commit the journal, which makes all current file names durable.
        has_sync_writes = any(
            file.are_all_writes_synchronous or file.sync_written_blocks for file in self._files.values()
        )
        if self._has_deferred_names or has_sync_writes or (rng and rng.random() < NAMES_SURVIVAL_PROBABILITY):
            self._update_journaled_names()
        return self._journaled_tree()

    def _choose_strict_names(self, rng: Random | None) -> FileTree:
        """Returns the directory tree that survives a power cut under strict POSIX rules.

        A separate random choice is made for each directory. The directory either keeps its current entries, or goes
        back to the entries that it had at its last fsync.
        """
        self._update_journaled_names()
        current_tree = self._journaled_tree()
        for entry in current_tree.values():
            if entry.is_directory and rng and rng.random() < NAMES_SURVIVAL_PROBABILITY:
                self._strict_names.record_directory_sync(entry.inode, current_tree)
        return self._strict_names.durable_tree()

    def _rebuild_data_folder(self, tree: FileTree) -> None:
        """Replaces the content of the data folder with the saved copies of the synced files.

        The folder itself is not replaced, because a container may have mounted it.
        """
        for child in list(os.scandir(self._data_folder)):
            if child.is_dir(follow_symlinks=False):
                shutil.rmtree(child.path)
            else:
                Path(child.path).unlink()
        restored_paths_by_inode: dict[Inode, Path] = {}
        # Sockets, pipes and devices are not restored, because programs create them again when they start.
        for relative_path, entry in tree.items():
            path = self._data_folder / relative_path
            if entry.link_target is not None:
                path.symlink_to(entry.link_target)
                _restore_owner(path, entry.status)
            elif entry.inode in restored_paths_by_inode:
                path.hardlink_to(restored_paths_by_inode[entry.inode])
            elif entry.is_directory:
                path.mkdir(exist_ok=True)
                _restore_mode_and_owner(path, entry.status)
            elif stat.S_ISREG(entry.status.st_mode):
                self._restore_regular_file(path, entry)
                restored_paths_by_inode[entry.inode] = path

    def _restore_regular_file(self, path: Path, entry: DirectoryEntry) -> None:
        if file := self._files.get(entry.inode):
            file.copy_path.rename(path)
            _restore_mode_and_owner(path, os.fstat(file.fd))
        else:
            path.touch()
            _restore_mode_and_owner(path, entry.status)

    def remove_copies(self) -> None:
        """Closes all tracked files, and deletes the backups that were kept to simulate power cuts."""
        self._strict_names.close()
        while self._files:
            _, file = self._files.popitem()
            os.close(file.fd)
        shutil.rmtree(self._copies_folder, ignore_errors=True)


def _blocks_for_size(size_bytes: int) -> int:
    return (size_bytes + BLOCK_BYTES - 1) // BLOCK_BYTES


def _with_current_modes_and_owners(tree: FileTree, current_names: dict[Path, os.stat_result]) -> FileTree:
    """Returns a copy of `tree` in which each file that still exists has its current mode and owner.

    The values in `tree` may be out of date, because the harness does not notice calls of chmod(2) and chown(2). Those
    calls are not intercepted, and do not change any mtime.
    """
    statuses = {inode_from_stat_result(status): status for status in current_names.values()}
    updated_tree = dict(tree)
    for path, entry in tree.items():
        status = statuses.get(entry.inode)
        # Copy the mode and owner only if the file type is unchanged. Files are matched by inode number, and the number
        # of a deleted symbolic link may have been reused for an unrelated file.
        if status and stat.S_IFMT(status.st_mode) == stat.S_IFMT(entry.status.st_mode):
            updated_tree[path] = entry._replace(status=status)
    return updated_tree


def _restore_mode_and_owner(path: Path, status: os.stat_result) -> None:
    # The owner is restored before the mode, because chown(2) clears the set-user-ID and set-group-ID bits.
    _restore_owner(path, status)
    path.chmod(stat.S_IMODE(status.st_mode))


def _restore_owner(path: Path, status: os.stat_result) -> None:
    current = path.lstat()
    if (status.st_uid, status.st_gid) != (current.st_uid, current.st_gid):
        os.chown(path, status.st_uid, status.st_gid, follow_symlinks=False)


def _walk_folder(root: Path) -> Iterator[tuple[Path, os.stat_result]]:
    """Yields the relative path and the status of `root` and of everything below it, each directory before its entries.

    Entries that disappear during the walk are skipped.
    """
    yield Path(), root.stat()
    pending_directories = [Path()]
    while pending_directories:
        directory = pending_directories.pop(0)
        try:
            children = sorted(os.scandir(root / directory), key=lambda child: child.name)
        except FileNotFoundError:
            continue
        for child in children:
            try:
                status = child.stat(follow_symlinks=False)
            except FileNotFoundError:
                continue
            yield directory / child.name, status
            if stat.S_ISDIR(status.st_mode):
                pending_directories.append(directory / child.name)
