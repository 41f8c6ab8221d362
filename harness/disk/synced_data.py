"""Tracks which data in a data folder is durable, and rolls the folder back to that state at a simulated power cut.

Synced data always survives, because a second folder holds a copy of each file as of its last sync
(`synced_file_copy.py`). Some unsynced data may survive too: a prefix of the appended data, and a random subset of the
overwritten blocks.

By default, metadata behaves as on ext4, whose journal keeps changes in order. A *commit* of the journal makes all
earlier creations, renames, removals, resizes and changes of extended attributes durable.

- A sync of any file commits, unless it only has to overwrite data, as an fdatasync(2) of a recycled log does.
- A commit may also happen without a sync. A new file can therefore keep its name, but lose its content.

With `strict_names`, the POSIX rule applies instead: only a sync of a directory makes the names in it durable
(`durable_directory_entries.py`).

`tests/harness/disk/test_ext4_comparison.py` compares this model with ext4.
"""

from __future__ import annotations

import os
import shutil
import stat
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

from splitbrain.harness.disk.disk_fault_interface import PowerCutLosses
from splitbrain.harness.disk.durable_directory_entries import (
    DirectoryEntry,
    DurableNames,
    FileTree,
    Inode,
    inode_from_stat_result,
)
from splitbrain.harness.disk.file_attributes import Xattrs, read_xattrs, restore_attributes
from splitbrain.harness.disk.sparse_files import BLOCK_BYTES, END_OF_FILE, iter_data_ranges
from splitbrain.harness.disk.sync_syscalls import SyncEffect
from splitbrain.harness.disk.synced_file_copy import DurableFile
from splitbrain.harness.util.files import format_path_as_valid_unicode
from splitbrain.harness.util.units import MILLISECOND, SECOND

# The assumed resolution of file timestamps. Two changes that are closer together may get the same ctime.
CTIME_GRANULARITY_NS = 20 * MILLISECOND
NAMES_SURVIVAL_PROBABILITY = 0.5
MAX_LOST_PATHS = 10
COMMIT_INTERVAL_NS = 5 * SECOND  # ext4's default
# Until a power cut is prepared, an msync of a larger range counts as a sync of the file, whose copy can be postponed.
MAX_EAGER_RANGE_BYTES = 1 << 16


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
        # The ctime of each directory when the data folder was last listed. If no ctime has changed, the folder need not
        # be listed again. Timestamps are coarse, so a very recent ctime could stay the same despite another change.
        # Such a ctime is stored as 0, which forces a new listing.
        self._directory_ctimes_ns: dict[str, int] = {}
        self._strict_names = DurableNames(data_folder)
        # `_files` includes removed files, which a power cut can bring back if their directory was not synced.
        self._files: dict[Inode, DurableFile] = {}
        # Files that were synced outside the data folder, or without a name, in case the store moves them into it.
        self._synced_unnamed_inodes: set[Inode] = set()
        self._outside_paths: dict[Inode, str] = {}
        self._journaled_inodes: set[Inode] = set()
        self._committed_at_ns = 0
        self._committed_xattrs: dict[Inode, Xattrs] = {}  # only for files whose attributes have changed since
        self._sync_writes_by_thread: dict[int, Inode] = {}
        self._prepared_at_ns = 0
        self._has_recent_syncs = False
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
        self._prepared_at_ns = time.time_ns()
        self._has_recent_syncs = False
        self._outside_paths.clear()
        self.record_deferred_names()
        for file in self._files.values():
            file.forget_closed_truncation()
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

        A commit requires a scan of the data folder. When fsyncs are frequent, that scan is postponed to save time.

        Because the scan happens late, files that were created or renamed after the fsync count as durable too.
        """
        if self._has_deferred_names:
            self._commit_for_sync()

    def record_sync(self, path: str | Path, *, is_data_only: bool = False) -> None:
        """Records an fsync or fdatasync of a file or a directory, which makes its content durable."""
        if not self.is_tracking:
            return
        status = os.stat(path)  # noqa: PTH116 - pathlib is slow, and this runs for each sync of the store.
        inode = inode_from_stat_result(status)
        if not (is_data_only and self._can_skip_commit(inode, 0, END_OF_FILE)):
            self._commit_for_sync()
        if file := self._files.get(inode):
            file.record_sync(copy_now=self._is_power_cut_expected)
            self._count_sync(inode)
        elif stat.S_ISREG(status.st_mode):
            self.record_outside_sync(path)
        elif stat.S_ISDIR(status.st_mode):
            self._has_recent_syncs |= inode in self._journaled_inodes
            self._strict_names.record_directory_sync(inode, self._journaled_tree())
            self._drop_removed_files()

    def record_outside_sync(self, path: str | Path) -> None:
        """Records a sync of a file that has no name in the data folder."""
        fd = os.open(path, os.O_PATH)
        try:
            status = os.fstat(fd)
            inode = inode_from_stat_result(status)
            if not stat.S_ISREG(status.st_mode):
                return
            self._synced_unnamed_inodes.add(inode)
            is_output = str(path).endswith(("/fd/1", "/fd/2"))
            if status.st_nlink and not is_output and self._is_power_cut_expected:
                self._outside_paths[inode] = str(Path(f"/proc/self/fd/{fd}").readlink())
        finally:
            os.close(fd)

    def record_sync_of_all_files(self) -> None:
        """Records a call of sync(2) or syncfs(2)."""
        if not self.is_tracking:
            return
        self._record_all_names_as_durable()
        for inode, file in self._files.items():
            file.record_sync(copy_now=self._is_power_cut_expected)
            self._count_sync(inode)

    def record_msync(self, effect: SyncEffect) -> None:
        if not self.is_tracking:
            return
        start, end = effect.start_offset, effect.end_offset
        try:
            inode = inode_from_stat_result(Path(effect.path).stat())
        except FileNotFoundError:  # The name under which the file was mapped is gone, but it may have others.
            inode = self._data_folder.stat().st_dev, effect.inode_number
        if not self._can_skip_commit(inode, start, end):
            self._commit_for_sync()
        file = self._files.get(inode)
        if file is None:
            self._synced_unnamed_inodes.add(inode)
            self.record_outside_sync(effect.path)
            return
        if self._is_power_cut_expected or end - start <= MAX_EAGER_RANGE_BYTES:
            file.record_range_sync(start, end)
        else:
            file.record_sync(copy_now=False)
        self._count_sync(inode)

    def begin_sync_write(self, effect: SyncEffect, thread_id: int | None) -> None:
        """Records a synchronous write that is about to run. An AIO request has no `thread_id`."""
        file = self.track_file(effect.path)
        if file is None:
            return
        start, end = effect.start_offset, effect.end_offset
        if self.is_tracking:
            is_allocated = list(iter_data_ranges(file.fd, start, end)) == [(start, end)]
            if effect.includes_metadata or not is_allocated or not self._can_skip_commit(file.inode, start, end):
                self._commit_for_sync()
            if file.inode not in self._journaled_inodes:
                self.record_outside_sync(effect.path)
        file.begin_sync_write(thread_id, start, end, uses_position=effect.uses_position)
        if thread_id is not None:
            self._sync_writes_by_thread[thread_id] = file.inode
        self._count_sync(file.inode)

    def end_sync_write(self, thread_id: int) -> None:
        """Records that a thread's last call has returned. If that was a synchronous write, its data is copied."""
        inode = self._sync_writes_by_thread.pop(thread_id, None)
        if inode is not None and inode in self._files:
            self._files[inode].end_sync_write(thread_id)

    def end_unseen_writes(self) -> None:
        """Records that the descriptors with O_DSYNC whose writes were not intercepted have all been closed."""
        if self.is_tracking and self._has_unseen_writes_since(self._committed_at_ns):
            self._commit_journal()
        for file in self._files.values():
            if file.are_all_writes_synchronous:
                file.update_copy()
                file.are_all_writes_synchronous = False

    def record_xattr_change(self, path: str) -> None:
        """Records that the extended attributes of a file or a directory are about to change."""
        inode = inode_from_stat_result(Path(path).stat())
        if inode in self._journaled_inodes and inode not in self._committed_xattrs:
            self._committed_xattrs[inode] = read_xattrs(path)

    def track_file(self, path: str | Path) -> DurableFile | None:
        """Returns the record of a file, which is created if necessary, or None if it is no regular file.

        Raises `FileNotFoundError` if the file does not exist.
        """
        status = os.stat(path)  # noqa: PTH116 - pathlib is slow.
        if not stat.S_ISREG(status.st_mode):
            return None
        if known_file := self._files.get(inode_from_stat_result(status)):
            return known_file
        file = DurableFile(path, self._copies_folder)
        if file.inode in self._files:  # The store has just renamed another file to this path.
            os.close(file.fd)
        if file.inode not in self._journaled_inodes:
            self._drop_short_lived_files()
        return self._files.setdefault(file.inode, file)

    def find_file(self, inode: Inode) -> DurableFile | None:
        return self._files.get(inode)

    def _count_sync(self, inode: Inode) -> None:
        self._sync_count += 1
        self._has_recent_syncs |= inode in self._journaled_inodes

    def _has_unseen_writes_since(self, time_ns: int) -> bool:
        return any(
            file.are_all_writes_synchronous and os.fstat(file.fd).st_ctime_ns >= time_ns - CTIME_GRANULARITY_NS
            for file in self._files.values()
        )

    def _can_skip_commit(self, inode: Inode, start: int, end: int) -> bool:
        """Returns whether ext4 would sync a range of a file's data without committing its journal."""
        file = self._files.get(inode)
        if file is None or inode not in self._journaled_inodes or file.are_all_writes_synchronous:
            return False
        return time.time_ns() - self._committed_at_ns < COMMIT_INTERVAL_NS and file.is_plain_overwrite(start, end)

    def _commit_for_sync(self) -> None:
        for file in self._files.values():
            file.forget_closed_truncation()
        self._commit_journal()

    def _commit_journal(self) -> None:
        self._committed_at_ns = time.time_ns()
        self._committed_xattrs.clear()
        for file in self._files.values():
            file.commit_resizes()
        self._update_journaled_names()

    def _record_all_names_as_durable(self) -> None:
        self._commit_journal()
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
        self._journaled_inodes = {inode_from_stat_result(status) for status in self._journaled_names.values()}
        self._symlink_targets = {}
        self._has_deferred_names = False
        self._directory_ctimes_ns = {}
        for path, status in self._journaled_names.items():
            if stat.S_ISDIR(status.st_mode):
                is_ctime_reliable = status.st_ctime_ns < listed_at_ns - CTIME_GRANULARITY_NS
                self._directory_ctimes_ns[str(self._data_folder / path)] = (
                    status.st_ctime_ns if is_ctime_reliable else 0
                )
        self._drop_removed_files()
        for path, status in self._journaled_names.items():
            # The store may have removed the file since the listing.
            with suppress(FileNotFoundError):
                if stat.S_ISLNK(status.st_mode):
                    self._symlink_targets[path] = (self._data_folder / path).readlink()
                elif stat.S_ISREG(status.st_mode) and inode_from_stat_result(status) not in self._files:
                    self.track_file(self._data_folder / path)
        for inode in self._files.keys() & self._journaled_inodes:
            self._files[inode].is_being_linked = False
            if inode in self._synced_unnamed_inodes:
                self._files[inode].record_sync(copy_now=True)
                self._count_sync(inode)
                self._synced_unnamed_inodes.remove(inode)
                self._outside_paths.pop(inode, None)

    def _are_directories_unchanged(self) -> bool:
        """Returns True if directory ctimes show that no file was created, renamed or removed since the last scan."""
        if not self._directory_ctimes_ns:
            return False
        try:
            return all(
                os.stat(directory).st_ctime_ns == ctime_ns  # noqa: PTH116 - pathlib would double the time.
                for directory, ctime_ns in self._directory_ctimes_ns.items()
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
        for inode in self._files.keys() - self._journaled_inodes - self._strict_names.durable_inodes:
            file = self._files[inode]
            may_move_in = file.is_being_linked or os.fstat(file.fd).st_nlink > 0
            if may_move_in and file.are_all_writes_synchronous:
                continue
            if may_move_in and (file.has_deferred_sync or file.copy_path.exists()):
                self._synced_unnamed_inodes.add(inode)
            self._files.pop(inode).close()

    def _drop_short_lived_files(self) -> None:
        """Closes the files that were removed before any commit. Without commits, they would fill the disk."""
        unnamed = [self._files[inode] for inode in self._files.keys() - self._journaled_inodes]
        if removed := {file.inode for file in unnamed if not (file.is_being_linked or os.fstat(file.fd).st_nlink)}:
            for inode in removed - self._strict_names.durable_inodes:
                self._files.pop(inode).close()

    def cut_power(
        self, rng: Random | None, *, strict_names: bool = False, zero_tails: bool = False, torn_bytes: int = 0
    ) -> PowerCutLosses:
        """Rolls the data folder back as a power cut would. No process may use the folder in the meantime.

        `rng` chooses which unsynced changes survive. If it is None, all unsynced changes are lost.
        """
        # The journal keeps changes in order, so all of those since the last commit survive, or none.
        may_have_committed = self._has_deferred_names or self._has_unseen_writes_since(self._committed_at_ns)
        if may_have_committed or (rng and rng.random() < NAMES_SURVIVAL_PROBABILITY):
            self._commit_journal()
        tree = self._choose_strict_names(rng) if strict_names else self._journaled_tree()
        surviving_inodes = {entry.inode for entry in tree.values()}
        mixed_inodes = {inode for inode, file in self._files.items() if file.may_hide_plain_writes()}
        lost_blocks_by_inode = {
            inode: file.apply_power_cut_to_copy(rng, zero_tails=zero_tails, torn_bytes=torn_bytes)
            for inode, file in self._files.items()
            if inode in surviving_inodes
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
        files = {path: self._files[entry.inode] for path, entry in tree.items() if entry.inode in self._files}
        safeguards = [
            (format_path_as_valid_unicode(str(path)), safeguard)
            for path, file in files.items()
            if lost_blocks_by_inode[file.inode] and (safeguard := file.find_ext4_safeguard())
        ]
        synchronous_files = {path: file for path, file in files.items() if file.are_all_writes_synchronous}
        losses = PowerCutLosses(
            damaged_file_count=sum(count > 0 for count in lost_block_counts),
            lost_block_count=sum(lost_block_counts),
            sync_count=self._sync_count,
            reverted_name_count=len({path for path, _ in links_before ^ links_after}),
            damaged_paths=_format_first_paths(damaged_paths),
            has_recent_syncs=self._has_recent_syncs
            or any(os.fstat(file.fd).st_ctime_ns >= self._prepared_at_ns for file in synchronous_files.values()),
            mixed_paths=_format_first_paths(path for path, file in files.items() if file.inode in mixed_inodes),
            outside_paths=_format_first_paths(self._outside_paths.values()),
            torn_paths=_format_first_paths(path for path, file in files.items() if file.is_torn),
            safeguards=dict(safeguards[:MAX_LOST_PATHS]),
        )
        attributes = self._read_surviving_attributes(tree, current_names)
        self._rebuild_data_folder(tree)
        # Children come first, because their directory's mode may deny access to them.
        for path, (status, xattrs) in reversed(attributes.items()):
            if os.path.lexists(self._data_folder / path):
                restore_attributes(self._data_folder.resolve() / path, status, xattrs)
        self.remove_copies()
        return losses

    def _read_surviving_attributes(
        self, tree: FileTree, current_names: dict[Path, os.stat_result]
    ) -> dict[Path, tuple[os.stat_result, Xattrs]]:
        """Returns the attributes of each path. Changes of mode, owner and times are not seen, so they all survive."""
        current_paths = {inode_from_stat_result(status): path for path, status in current_names.items()}
        attributes = {}
        for path, entry in tree.items():
            status, xattrs = entry.status, Xattrs()
            current_path = current_paths.get(entry.inode)
            if stat.S_ISREG(status.st_mode) and (file := self._files.get(entry.inode)):
                status, xattrs = os.fstat(file.fd), read_xattrs(file.fd)
            elif directory := self._strict_names.find_directory(entry.inode):
                status, xattrs = Path(directory).stat(), read_xattrs(directory)
            # The inode number of a removed symbolic link may have been reused for an unrelated file.
            elif current_path and stat.S_IFMT(current_names[current_path].st_mode) == stat.S_IFMT(status.st_mode):
                status = current_names[current_path]
                if entry.is_directory:
                    xattrs = read_xattrs(self._data_folder / current_path)
            attributes[path] = status, self._committed_xattrs.get(entry.inode, xattrs)
        return attributes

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
            elif entry.inode in restored_paths_by_inode:
                path.hardlink_to(restored_paths_by_inode[entry.inode])
            elif entry.is_directory:
                path.mkdir(exist_ok=True)
            elif stat.S_ISREG(entry.status.st_mode):
                self._restore_regular_file(path, entry)
                restored_paths_by_inode[entry.inode] = path

    def _restore_regular_file(self, path: Path, entry: DirectoryEntry) -> None:
        if file := self._files.get(entry.inode):
            file.copy_path.rename(path)
        else:
            path.touch()

    def remove_copies(self) -> None:
        """Closes all tracked files, and deletes the backups that were kept to simulate power cuts."""
        self._strict_names.close()
        while self._files:
            _, file = self._files.popitem()
            os.close(file.fd)
        shutil.rmtree(self._copies_folder, ignore_errors=True)


def _blocks_for_size(size_bytes: int) -> int:
    return (size_bytes + BLOCK_BYTES - 1) // BLOCK_BYTES


def _format_first_paths(paths: Iterable[str | Path]) -> list[str]:
    return [format_path_as_valid_unicode(str(path)) for path in dict.fromkeys(paths)][:MAX_LOST_PATHS]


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
