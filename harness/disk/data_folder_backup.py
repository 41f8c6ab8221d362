"""Copies the files of a node's data folder, and puts them back later, as an operator does with a backup."""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path

from splitbrain.harness.disk.sparse_files import copy_sparse_file


def list_regular_files(folder: Path) -> list[Path]:
    """Returns the files in the folder and its subfolders, sorted, and without symbolic links, sockets and pipes."""
    paths = (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)
    return sorted(path for path in paths if path.is_file() and not path.is_symlink())


class DataFolderCopy:
    """A copy of the regular files in a data folder, which is kept in the folder `location`."""

    def __init__(self, data_folder: Path, location: Path) -> None:
        """Copies the data folder. Files that a running node deletes during the copy are skipped."""
        self._data_folder, self._location = data_folder, location
        # The owner and mode of each copied file and folder. They must be restored too, because the node may run as a
        # different user than the harness.
        self._metadata: dict[Path, os.stat_result] = {}
        for path in list_regular_files(data_folder):
            with contextlib.suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
                for relative_path in (path.relative_to(data_folder), *path.relative_to(data_folder).parents):
                    self._metadata[data_folder / relative_path] = (data_folder / relative_path).stat()
                self.path_of_copy(path).parent.mkdir(parents=True, exist_ok=True)
                copy_sparse_file(file.fileno(), self.path_of_copy(path))

    def path_of_copy(self, path: Path) -> Path:
        return self._location / path.relative_to(self._data_folder)

    def restore(self) -> None:
        """Restores the copied files to the data folder, and removes all other files. The node must be down.

        Folders stay in place, because a container may have them mounted.
        """
        for path in list_regular_files(self._data_folder):
            if path not in self._metadata:
                path.unlink()
        for path, metadata in sorted(self._metadata.items()):
            is_missing = not path.exists()
            if stat.S_ISDIR(metadata.st_mode):
                path.mkdir(exist_ok=True)
            else:
                with self.path_of_copy(path).open("rb", buffering=0) as copy:
                    copy_sparse_file(copy.fileno(), path)
                os.utime(path, ns=(metadata.st_atime_ns, metadata.st_mtime_ns))
            if is_missing:
                os.chown(path, metadata.st_uid, metadata.st_gid)
                path.chmod(stat.S_IMODE(metadata.st_mode))
