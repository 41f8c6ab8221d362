"""Keeps the builds of stores' revisions, and removes the least recently used ones.

An entry is a folder with a lock file. Whoever uses it holds the lock, and so keeps it from being removed. Its mtime
says when it was last used. Each built revision has an entry, and each store has one for its workspace.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import shutil
import stat
import tempfile
import weakref
from collections.abc import Callable
from pathlib import Path

from splitbrain.harness.cache_directory import cache_folder, select_unused
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import LOCK_FILE_NAME, is_traversable_by_all_users, lock_folder
from splitbrain.harness.util.programs import is_program

ROOT_CACHE_FOLDER = Path("/var/cache")
BUILDS_FOLDER = "store-builds"
BUILT_MARKER = "built"
DIGEST_FILE = "outputs-digest"
SIZE_VARIABLE = "SPLITBRAIN_BUILD_CACHE_GB"
DEFAULT_SIZE_GB = 5.0
MIN_KEPT_REVISIONS = 2  # Comparisons and bisections run two builds in turns, however large they are.
MIN_FREE_BYTES = 10**9  # A tool that has filled the disk deletes its unfinished files.
MIN_FREE_INODES = 1000
QUOTA_PROBE_BYTES = 2**26


class CacheEntry:
    """An entry that is locked until `release` is called or the object is dropped."""

    def __init__(self, folder: Path, lock_mode: int) -> None:
        self.folder = folder
        self.clone = folder / "clone"
        self._built_marker = folder / BUILT_MARKER
        self.release = weakref.finalize(self, os.close, _lock_entry(folder, lock_mode))
        os.utime(folder)

    @property
    def is_built(self) -> bool:
        """The user may have deleted the clone, and a cache that was restored in part may lack a program."""
        try:
            programs = self._built_marker.read_bytes().split(b"\0")
        except FileNotFoundError:
            return False
        return all((self.clone / os.fsdecode(program)).exists() for program in programs)

    @property
    def outputs_digest(self) -> str:
        try:
            return (self.folder / DIGEST_FILE).read_text(encoding="ascii")
        except FileNotFoundError:
            return ""

    def mark_as_built(self, outputs_digest: str = "") -> None:
        if outputs_digest:
            (self.folder / DIGEST_FILE).write_text(outputs_digest, encoding="ascii")
        files = (Path(parent, name) for parent, _, names in os.walk(self.clone) for name in names)
        programs = filter(is_program, files)
        self._built_marker.write_bytes(b"\0".join(bytes(path.relative_to(self.clone)) for path in programs))

    def clear(self) -> None:
        self._built_marker.unlink(missing_ok=True)
        remove_folder(self.clone)


class BuildCache:
    def __init__(self) -> None:
        self._root = _find_cache_root().resolve()  # Build tools record the real path.
        self._revisions = self._root / BUILDS_FOLDER / "revisions"
        self._workspaces = self._root / BUILDS_FOLDER / "workspaces"
        self._max_bytes = _read_max_bytes()

    def lock_workspace(self, store: str, print_message: Callable[[str], None]) -> CacheEntry:
        """Waits until no other process builds this store."""
        folder = self._workspaces / store
        with contextlib.suppress(OSError), lock_folder(folder, wait=False) as is_free:
            if not is_free:
                print_message("waiting for another Splitbrain process, which is building this store")
        return CacheEntry(folder, fcntl.LOCK_EX)

    def open_revision(self, name: str) -> CacheEntry:
        return CacheEntry(self._revisions / name, fcntl.LOCK_SH)

    def find_built_revision(self, name: str) -> CacheEntry | None:
        if not (self._revisions / name).is_dir():
            return None
        entry = self.open_revision(name)
        return entry if entry.is_built else None

    def remove_revision(self, name: str) -> None:
        """One that is in use stays for now."""
        _remove_unless_locked(self._revisions / name)

    def is_short_of_space(self) -> bool:
        """Also looks where builds keep their temporary files and downloads."""
        for folder in (self._root, tempfile.gettempdir(), os.environ.get("HOME", "")):
            with contextlib.suppress(OSError):
                disk = os.statvfs(folder)
                if disk.f_bavail * disk.f_frsize < MIN_FREE_BYTES or disk.f_favail < MIN_FREE_INODES < disk.f_files:
                    return True
        try:  # `statvfs` knows nothing of quotas.
            with tempfile.TemporaryFile(dir=self._root) as probe:
                os.posix_fallocate(probe.fileno(), 0, QUOTA_PROBE_BYTES)
        except OSError as error:
            return error.errno in {errno.ENOSPC, errno.EDQUOT}
        return False

    def evict(self) -> None:
        revisions, workspaces = _list_latest_first(self._revisions), _list_latest_first(self._workspaces)
        built = [entry for entry in revisions if (entry / BUILT_MARKER).exists()]
        failed = [entry for entry in revisions if entry not in built]
        for entry in (*select_unused(built), *select_unused(failed, keep=0), *select_unused(workspaces)):
            _remove_unless_locked(entry)
        sizes = {entry: _measure_bytes(entry) for entry in (*revisions, *workspaces)}
        excess = sum(sizes.values()) - self._max_bytes
        # The last failed build stays, because its error message names its folder.
        spared = {*built[:MIN_KEPT_REVISIONS], *revisions[:1]}
        for entry in (*reversed(failed), *reversed(built), *reversed(workspaces)):
            if excess > 0 and entry not in spared and _remove_unless_locked(entry):
                excess -= sizes[entry]


def remove_folder(folder: Path) -> None:
    """Also removes read-only folders, such as those of Go's modules. Raises `OSError` if anything is left."""
    shutil.rmtree(folder, ignore_errors=True)
    if not folder.exists():
        return
    for parent, names, _ in os.walk(folder):
        for path in (Path(parent, name) for name in names):
            if not path.is_symlink():
                path.chmod(stat.S_IRWXU)
    shutil.rmtree(folder)


def _lock_entry(folder: Path, mode: int) -> int:
    while True:
        folder.mkdir(parents=True, exist_ok=True)
        try:
            fd = os.open(folder / LOCK_FILE_NAME, os.O_RDWR | os.O_CREAT, 0o666)
        except FileNotFoundError:
            continue
        with contextlib.suppress(OSError):  # The file system may not support locks.
            fcntl.flock(fd, mode)
        if os.fstat(fd).st_nlink:
            return fd
        os.close(fd)  # Another process has removed the entry meanwhile.


def _remove_unless_locked(entry: Path) -> bool:
    try:
        with lock_folder(entry, wait=False) as is_free:
            if not is_free:
                return False
            # The marker goes first, since a part of a build must not count as built. The lock file goes last, since
            # another process may fill the entry again as soon as it is gone.
            (entry / BUILT_MARKER).unlink(missing_ok=True)
            (entry / DIGEST_FILE).unlink(missing_ok=True)
            for folder in filter(Path.is_dir, list(entry.iterdir())):
                remove_folder(folder)
            (entry / LOCK_FILE_NAME).unlink()
            entry.rmdir()
    except OSError:  # It is gone already, or has files of another user.
        return False
    return True


def _list_latest_first(folder: Path) -> list[Path]:
    uses = []
    for entry in folder.glob("*"):
        with contextlib.suppress(FileNotFoundError):
            uses.append((entry.stat().st_mtime_ns, entry))
    return [entry for _, entry in sorted(uses, reverse=True)]


def _measure_bytes(folder: Path) -> int:
    blocks_by_inode = {}  # Cargo's folders are full of hard links.
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(OSError):
                facts = Path(parent, name).lstat()
                blocks_by_inode[facts.st_ino] = facts.st_blocks
    return 512 * sum(blocks_by_inode.values())


def _read_max_bytes() -> float:
    text = os.environ.get(SIZE_VARIABLE) or str(DEFAULT_SIZE_GB)
    with contextlib.suppress(ValueError):
        if float(text) >= 0:
            return float(text) * 1e9
    raise UsageError(f"{SIZE_VARIABLE} is {text!r}; it must be a number of gigabytes, such as 20")


def _find_cache_root() -> Path:
    """Returns the folder in which builds of the store are cached. This is normally the user's cache folder.

    Some stores refuse to run as root, so their nodes run as another user, who must be able to read the build. If the
    harness runs as root and root's home folder is private, /var/cache/splitbrain is therefore used instead.
    """
    if (
        os.geteuid() != 0
        or os.environ.get("XDG_CACHE_HOME")
        or is_traversable_by_all_users(Path.home())
        or not os.access(ROOT_CACHE_FOLDER, os.W_OK)
    ):
        return cache_folder()
    return ROOT_CACHE_FOLDER / "splitbrain"
