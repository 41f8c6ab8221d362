"""Tracks which file names survive a power cut under strict POSIX rules.

Under these rules, a creation, rename or removal is durable only after an fsync of the file's directory. If a file is
moved between two directories, an fsync of either one makes the whole move durable.
"""

from __future__ import annotations

import os
import stat
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

Inode = tuple[int, int]
"""Identifies a file by (device number, inode number). The pair stays the same when the file is renamed."""

EntryKey = tuple[Inode, str]
"""Identifies a directory entry by the inode of its parent directory and its name."""


def inode_from_stat_result(status: os.stat_result) -> Inode:
    return status.st_dev, status.st_ino


class DirectoryEntry(NamedTuple):
    """Describes the file that a name refers to. Only a symbolic link has a `link_target`."""

    status: os.stat_result
    link_target: Path | None = None

    @property
    def inode(self) -> Inode:
        return inode_from_stat_result(self.status)

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.status.st_mode)


FileTree = Mapping[Path, DirectoryEntry]
"""Maps the relative path of each file and directory in a tree to its metadata. Parents come before their children."""


class DurableNames:
    """Records which file names in a directory tree have been synced, and would therefore survive a power cut."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._entries: dict[EntryKey, DirectoryEntry] = {}
        # Keeping each directory open prevents the file system from reusing its inode number after its removal.
        self._directory_fds: dict[Inode, int] = {}

    @property
    def durable_inodes(self) -> set[Inode]:
        return {entry.inode for entry in self._entries.values()}

    def record_sync_of_all_directories(self, tree: FileTree) -> None:
        self._entries = _entries_by_key(tree)
        self._update_open_directories(tree)

    def record_directory_sync(self, directory: Inode, tree: FileTree) -> None:
        """Records an fsync of a directory: its current entries, taken from `tree`, will now survive a power cut."""
        current = _entries_by_key(tree)
        keys_by_inode: dict[Inode, set[EntryKey]] = defaultdict(set)
        for key, entry in (*self._entries.items(), *current.items()):
            keys_by_inode[entry.inode].add(key)
        pending = [key for key in {*self._entries, *current} if key[0] == directory]
        while pending:
            key = pending.pop()
            old, new = self._entries.pop(key, None), current.get(key)
            if new is not None:
                self._entries[key] = new
            if (old and old.inode) != (new and new.inode):
                for entry in filter(None, (old, new)):
                    # A rename is atomic, so the old and the new name of a file become durable together.
                    pending += keys_by_inode[entry.inode]
        self._update_open_directories(tree)

    def durable_tree(self) -> FileTree:
        """Returns the files and directories that would still be reachable from the data folder after a power cut."""
        children: dict[Inode, dict[str, DirectoryEntry]] = defaultdict(dict)
        for (directory, name), entry in self._entries.items():
            children[directory][name] = entry
        tree = {Path(): DirectoryEntry(self._root.stat())}
        pending = [Path()]
        while pending:
            parent = pending.pop()
            for name, entry in sorted(children.pop(tree[parent].inode, {}).items()):
                tree[parent / name] = entry
                if entry.is_directory:
                    pending.append(parent / name)
        return tree

    def find_directory(self, inode: Inode) -> str | None:
        """Returns a path that leads to a known directory even after its removal."""
        return f"/proc/self/fd/{self._directory_fds[inode]}" if inode in self._directory_fds else None

    def close(self) -> None:
        while self._directory_fds:
            os.close(self._directory_fds.popitem()[1])

    def _update_open_directories(self, tree: FileTree) -> None:
        """Holds each directory open, so that the file system cannot reuse its inode number.

        A removed directory is closed only once a power cut can no longer bring it back.
        """
        existing = {entry.inode: path for path, entry in tree.items() if entry.is_directory}
        for inode in existing.keys() - self._directory_fds.keys():
            with suppress(FileNotFoundError):  # The store may have removed the directory since it was listed.
                self._directory_fds[inode] = os.open(self._root / existing[inode], os.O_PATH)
        needed = existing.keys() | {entry.inode for entry in self.durable_tree().values()}
        for inode in self._directory_fds.keys() - needed:
            os.close(self._directory_fds.pop(inode))
        self._entries = {key: entry for key, entry in self._entries.items() if key[0] in needed}


def _entries_by_key(tree: FileTree) -> dict[EntryKey, DirectoryEntry]:
    return {(tree[path.parent].inode, path.name): entry for path, entry in tree.items() if path.name}
