"""Finds the files that a node can write through shared memory mappings, where no system call can be made to fail."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.disk.path_patterns import replace_path_counters_with_wildcards


def list_mapped_files(pids: Iterable[int], data_folder: Path) -> list[str]:
    """Returns patterns of paths in the data folder. Compares names and inodes, since a container has other paths."""
    inodes_by_name: dict[str, set[int]] = {}
    for pid in pids:
        with suppress(OSError):  # The process may have exited.
            for line in Path(f"/proc/{pid}/maps").read_bytes().splitlines():
                _, permissions, _, _, inode_number, *mapped = line.split(maxsplit=5)
                if mapped and permissions == b"rw-s":
                    inodes_by_name.setdefault(Path(os.fsdecode(mapped[0])).name, set()).add(int(inode_number))
    patterns = set()
    for folder, _, names in os.walk(data_folder):
        for path in (Path(folder, name) for name in names if name in inodes_by_name):
            with suppress(FileNotFoundError):
                if path.stat().st_ino in inodes_by_name[path.name]:
                    patterns.add(replace_path_counters_with_wildcards(str(path.relative_to(data_folder))))
    return sorted(patterns)
