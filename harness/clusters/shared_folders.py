"""Recognizes folders that a host shares with a virtual machine, such as those of Docker Desktop and WSL.

Such a folder imitates a Linux file system only in part: owners, locks, sockets, sparse files and fsync may all behave
differently. A store that keeps its data there can fail for reasons that have nothing to do with the injected faults.
"""

from __future__ import annotations

import re
from pathlib import Path

MOUNT_TABLE = Path("/proc/self/mounts")
SHARED_FILE_SYSTEM_TYPES = frozenset({"9p", "drvfs", "fakeowner", "fuse.grpcfuse", "fuse.sshfs", "vboxsf", "virtiofs"})
# The kernel writes white space and backslashes in a mount point as octal escapes; see getmntent(3).
OCTAL_ESCAPE = re.compile(r"\\([0-7]{3})")


def format_shared_folder_warning(run_folder: Path) -> str | None:
    """Returns a warning if the nodes' data would be in a folder shared between a VM and its host, or else None."""
    file_system_type = _find_file_system_type(run_folder.resolve())
    if file_system_type not in SHARED_FILE_SYSTEM_TYPES:
        return None
    return (
        f"the nodes keep their data in a folder that another system shares ({file_system_type}), where a correct store"
        " may fail: choose a folder on a Linux file system with --out, such as /work/results in Splitbrain's container"
    )


def _find_file_system_type(path: Path) -> str | None:
    """Returns the type of the file system that holds an absolute path, or None if that is unknown."""
    try:
        mounts = MOUNT_TABLE.read_text(encoding="utf-8", errors="surrogateescape").rstrip("\n").split("\n")
    except OSError:
        return None
    # If two file systems have the same mount point, keep the later one, because it hides the earlier one.
    type_by_mount_point = {}
    for mount in mounts:
        _, escaped_mount_point, file_system_type, *_ = mount.split(" ")
        mount_point = OCTAL_ESCAPE.sub(lambda match: chr(int(match[1], 8)), escaped_mount_point)
        type_by_mount_point[Path(mount_point)] = file_system_type
    for folder in (path, *path.parents):
        if folder in type_by_mount_point:
            return type_by_mount_point[folder]
    return None
