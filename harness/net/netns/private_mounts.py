"""Gives the processes of a mount namespace a /tmp and a /dev/shm of their own, and shows them chosen real entries."""

from __future__ import annotations

import ctypes
import os
import shutil
from pathlib import Path

from splitbrain.harness.process.setns import check_libc_result
from splitbrain.harness.util.errors import HostError

SHARED_FOLDERS = (TMP, SHM) = (Path("/tmp"), Path("/dev/shm"))  # noqa: S108 - These are what is replaced.
MS_BIND = 0x1000
MS_REC = 0x4000

_libc = ctypes.CDLL(None, use_errno=True)


class PrivateMounts:
    def __init__(self) -> None:
        self._real_fds: dict[Path, int] = {}

    def use_private_folders(self, folder: bytes) -> None:
        """Raises `HostError` if the kernel refuses."""
        try:
            self._real_fds = {path: os.open(path, os.O_PATH) for path in SHARED_FOLDERS}
            check_libc_result(_libc.mount(b"tmpfs", bytes(SHM), b"tmpfs", 0, b"mode=1777"))
            _bind(folder, TMP)
        except OSError as error:
            raise HostError(f"the nodes cannot have private temporary folders: {error.strerror}") from error

    def reveal(self, entries: list[bytes]) -> None:
        """Takes paths such as /tmp/build. What the processes have created there stays. Raises `HostError`."""
        for entry in (Path(os.fsdecode(each)) for each in entries if not os.path.lexists(each)):
            real = Path(f"/proc/self/fd/{self._real_fds[entry.parent]}", entry.name)
            try:
                if real.is_symlink():
                    entry.symlink_to(real.readlink())
                elif real.is_dir():
                    entry.mkdir()
                    _bind(bytes(real), entry)
                else:
                    shutil.copy2(real, entry)  # It may be the user's data.
            except OSError as error:
                raise HostError(f"{entry} cannot be shown to the nodes: {error.strerror}") from error


def _bind(source: bytes, target: Path) -> None:
    check_libc_result(_libc.mount(source, bytes(target), None, MS_BIND | MS_REC, None))
