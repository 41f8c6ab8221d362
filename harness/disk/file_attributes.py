"""Reads and restores what a file has besides its content: owner, mode, timestamps and extended attributes."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path

Xattrs = dict[str, bytes]


def read_xattrs(file: int | str | Path) -> Xattrs:
    """Returns the extended attributes of a file, which is given by a descriptor or a path."""
    while True:
        try:
            return {name: os.getxattr(file, name) for name in os.listxattr(file)}
        except OSError as error:
            if error.errno == errno.ENOTSUP:
                return {}
            if error.errno != errno.ENODATA:  # ENODATA: an attribute was removed after the listing.
                raise


def restore_attributes(path: Path, status: os.stat_result, xattrs: Xattrs) -> None:
    # The owner comes first, because chown(2) clears the set-user-ID bit and file capabilities.
    current = path.lstat()
    if (status.st_uid, status.st_gid) != (current.st_uid, current.st_gid):
        os.chown(path, status.st_uid, status.st_gid, follow_symlinks=False)
    if not stat.S_ISLNK(status.st_mode):
        current_xattrs = read_xattrs(path)
        for name in current_xattrs.keys() - xattrs.keys():
            if name.startswith("user."):  # Others, such as SELinux's label, are the kernel's.
                os.removexattr(path, name)
        for name, value in xattrs.items() - current_xattrs.items():
            os.setxattr(path, name, value)
        path.chmod(stat.S_IMODE(status.st_mode))
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns), follow_symlinks=False)
