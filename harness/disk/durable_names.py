"""Tracks which directory entries are durable under strict POSIX rules: only an fsync of their directory saves them.

A rename stays atomic, also between two directories: an fsync of either directory saves both of its halves.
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
"""The device and the inode number, which identify a file whatever its names are."""

EntryKey = tuple[Inode, str]
"""A directory, and a name in it."""


def inode_of(status: os.stat_result) -> Inode:
    return status.st_dev, status.st_ino


class Entry(NamedTuple):
    status: os.stat_result
    link_target: Path | None = None  # only symbolic links have one

    @property
    def inode(self) -> Inode:
        return inode_of(self.status)

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.status.st_mode)


Tree = Mapping[Path, Entry]
"""A directory and everything below it, by relative path. Each directory comes before its entries."""


class DurableNames:
    """The durable entries of all directories below one root."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._entries: dict[EntryKey, Entry] = {}
        # Directories stay open, or the file system would give the inode number of a removed one to a new one.
        self._directory_fds: dict[Inode, int] = {}

    @property
    def inodes(self) -> set[Inode]:
        return {entry.inode for entry in self._entries.values()}

    def sync_all(self, tree: Tree) -> None:
        self._entries = _entries_of(tree)
        self._hold_directories_open(tree)

    def sync_directory(self, directory: Inode, tree: Tree) -> None:
        """Makes the entries of one directory durable, as they are in `tree`."""
        current = _entries_of(tree)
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
                    pending += keys_by_inode[entry.inode]  # the other half, if the change is a rename
        self._hold_directories_open(tree)

    def tree(self) -> Tree:
        """Returns the entries that can be reached from the root after a power cut."""
        children: dict[Inode, dict[str, Entry]] = defaultdict(dict)
        for (directory, name), entry in self._entries.items():
            children[directory][name] = entry
        tree = {Path(): Entry(self._root.stat())}
        pending = [Path()]
        while pending:
            parent = pending.pop()
            for name, entry in sorted(children.pop(tree[parent].inode, {}).items()):
                tree[parent / name] = entry
                if entry.is_directory:
                    pending.append(parent / name)
        return tree

    def close(self) -> None:
        while self._directory_fds:
            os.close(self._directory_fds.popitem()[1])

    def _hold_directories_open(self, tree: Tree) -> None:
        """Opens the new directories, and forgets those that are gone and that no durable entry leads to."""
        existing = {entry.inode: path for path, entry in tree.items() if entry.is_directory}
        for inode in existing.keys() - self._directory_fds.keys():
            with suppress(FileNotFoundError):  # it was removed meanwhile
                self._directory_fds[inode] = os.open(self._root / existing[inode], os.O_PATH)
        needed = existing.keys() | {entry.inode for entry in self.tree().values()}
        for inode in self._directory_fds.keys() - needed:
            os.close(self._directory_fds.pop(inode))
        self._entries = {key: entry for key, entry in self._entries.items() if key[0] in needed}


def _entries_of(tree: Tree) -> dict[EntryKey, Entry]:
    return {(tree[path.parent].inode, path.name): entry for path, entry in tree.items() if path.name}
