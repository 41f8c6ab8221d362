"""Translates the paths that a node uses in its container into paths in its data folder on the host.

A volume is a mount of the data folder, or of anything below that folder. For example, the container may see the host's
`data/pgdata` at /var/lib/postgresql/data. All other files of the container are out of reach of disk faults.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path, PurePosixPath

from splitbrain.harness.disk.syscall_arguments import AT_FDCWD, resolve_path_through_proc
from splitbrain.harness.process.seccomp import SystemCall

MountTable = dict[str, str | None]
"""Maps each mount point in a container to the host path that is mounted there, relative to the node's data folder.

The value is None if the mount comes from outside the data folder.
"""


def read_mount_table(pid: int, data_folder: Path) -> MountTable:
    """Returns the mounts of the container in which a process runs.

    Raises `PermissionError` if the process may not be inspected, and another `OSError` if it does not exist.
    """
    container_root = Path(f"/proc/{pid}/root")
    # This raises `PermissionError` if the process's files are not accessible. Reading mountinfo would not reveal that,
    # because every user may read mountinfo.
    container_root.stat()
    mounts: MountTable = {}
    for line in Path(f"/proc/{pid}/mountinfo").read_bytes().splitlines():
        source, mount_point = map(_unescape_mountinfo_field, line.split(b" ")[3:5])
        mounts[mount_point] = _find_in_data_folder(Path(f"{container_root}{mount_point}"), source, data_folder)
    return mounts


def _unescape_mountinfo_field(field: bytes) -> str:
    return os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), field))


def _find_in_data_folder(mounted_path: Path, source: str, data_folder: Path) -> str | None:
    """Returns which path in the node's data folder is mounted at `mounted_path`, or None for any other mount.

    `source` is the mount's origin according to /proc/PID/mountinfo. It is relative to the root of its file system, so
    it may not be a valid host path. This function therefore guesses. For the source /a/b, it tries DATA_FOLDER,
    DATA_FOLDER/b and DATA_FOLDER/a/b. The first guess with the same inode as the mount is returned, relative to the
    data folder.
    """
    names = PurePosixPath(source).parts[1:]
    for start in reversed(range(len(names) + 1)):
        candidate = PurePosixPath(*names[start:])
        with suppress(OSError):
            if (data_folder / candidate).samefile(mounted_path):
                return str(candidate)
    return None


class ContainerVolumes:
    """Translates paths inside a node's container into paths relative to the node's data folder on the host."""

    def __init__(self, mounts: MountTable) -> None:
        self._mounts = mounts

    def path_in_data_folder(self, call: SystemCall, path: PurePosixPath) -> PurePosixPath | None:
        """Translates an absolute path inside the container into a path relative to the node's data folder.

        Returns None if the path is not in a volume. Raises `OSError` if the process that made the system call cannot be
        inspected.
        """
        # A path that looks as if it is outside all volumes may still lead into one through a symbolic link.
        with suppress(FileNotFoundError):
            path = _read_container_path(resolve_path_through_proc(call, AT_FDCWD, str(path.parent))) / path.name
        return self._translate(path)

    def is_outside(self, proc_path: str) -> bool:
        """Returns True if a file is certainly outside all of the container's volumes.

        `proc_path` leads to the file through /proc. The file does not have to exist yet.
        """
        try:
            existing_path = proc_path if Path(proc_path).exists() else str(Path(proc_path).parent)
            return self._translate(_read_container_path(existing_path)) is None
        except OSError:
            # The file's location is unknown. The safe answer is "inside a volume", because only the syncs of such files
            # are recorded. If a sync went unrecorded, a simulated power cut could discard data that the store did sync.
            return False

    def _translate(self, path: PurePosixPath) -> PurePosixPath | None:
        # Mounts can be nested, so look for the innermost mount that contains the path.
        for ancestor in (path, *path.parents):
            if str(ancestor) in self._mounts:
                source = self._mounts[str(ancestor)]
                return None if source is None else source / path.relative_to(ancestor)
        return None


def _read_container_path(proc_path: str) -> PurePosixPath:
    """Returns the path, without symbolic links, that a file has in its container."""
    fd = os.open(proc_path, os.O_PATH)
    try:
        return PurePosixPath(Path(f"/proc/self/fd/{fd}").readlink())
    finally:
        os.close(fd)
