"""Starts the local nodes and clients of a run with temporary folders of their own.

With namespaces, they get a new /tmp and /dev/shm. But people keep builds and adapters there. So an entry of the real
folder stays visible if it holds the adapter, Splitbrain or the results, or if a command, a variable or a setting names
a file in it, or a folder with programs. A named folder without programs is taken for data, and so is hidden.

Without namespaces, only TMPDIR is private. `shared_files.py` looks for nodes that write among what is visible.
"""

from __future__ import annotations

import os
import re
import sys
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from splitbrain.harness.adapters.builtin.project import PROJECT_ROOT
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.net.local_network import LocalNetwork, NamespaceNetwork
from splitbrain.harness.net.netns.private_mounts import SHARED_FOLDERS, TMP
from splitbrain.harness.net.network_fault_interface import ProcessHandle
from splitbrain.harness.process.ledger import TEMP_FOLDER_PREFIX
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.programs import is_program

ABSOLUTE_PATH = re.compile(r"(?<![\w./])/[^\s:=,;'\"*]+")
MAX_INSPECTED_FILES = 500


class PrivateStarter:
    """Implements `ProcessStarter`."""

    def __init__(
        self, network: LocalNetwork, folder: Path, own_folders: Collection[Path], settings: Iterable[str]
    ) -> None:
        self._network = network
        self._mounts: NamespaceNetwork | None = None
        self._revealed: set[Path] = set()
        self._lock = threading.Lock()
        folder.chmod(0o711)
        self._private_folder = folder / "tmp"
        self._private_folder.mkdir()
        self._private_folder.chmod(0o1777)
        # An adapter in /tmp itself may need anything beside it.
        if isinstance(network, NamespaceNetwork) and set(SHARED_FOLDERS).isdisjoint(map(Path.resolve, own_folders)):
            with suppress(HostError):
                network.use_private_folders(self._private_folder)
                self._mounts = network
        own_paths = (PROJECT_ROOT, Path(sys.executable), Path(sys.base_prefix), cache_folder(), Path.cwd())
        self.reveal([*own_folders, *own_paths, *(Path(each) for each in sys.path if each)])
        self._own_entries = find_entries(own_folders)
        self._earlier_entries = self._list_shared_entries()
        self.reveal(find_named_paths(settings))

    def list_foreign_entries(self) -> set[Path]:
        """Returns the visible entries of /tmp and /dev/shm that may have data from outside the run."""
        with self._lock:
            entries = (self._earlier_entries | self._revealed) - self._own_entries
        return {entry for entry in entries if not entry.name.startswith(TEMP_FOLDER_PREFIX)}

    def list_new_entries(self) -> set[Path]:
        """Returns the visible entries that this run or another program has created since the start."""
        return self._list_shared_entries() - self._earlier_entries - self._own_entries

    def _list_shared_entries(self) -> set[Path]:
        return set() if self._mounts else {each for folder in SHARED_FOLDERS for each in folder.glob("*")}

    def start(
        self,
        address: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        streams: tuple[int, int, int],
    ) -> ProcessHandle:
        if environment.get("TMPDIR") == os.environ.get("TMPDIR"):  # Otherwise the adapter has chosen it.
            environment = {**environment, "TMPDIR": str(TMP if self._mounts else self._private_folder)}
        self.reveal([folder, *find_named_paths([*command, *environment.values()] if self._mounts else ())])
        return self._network.start(address, command, environment, folder, streams)

    def reveal(self, paths: Iterable[Path]) -> None:
        with self._lock:
            entries = set(filter(os.path.lexists, find_entries(paths))) - self._revealed
            if self._mounts and entries:
                self._revealed |= entries
                self._mounts.reveal(list(map(str, entries)))


def list_adapter_folders(adapter: PreparedAdapter) -> list[Path]:
    choices = [each.choice for each in (adapter, adapter.other_build) if each]
    return [Path(path) for each in choices for path in (Path(each.file).parent, each.source, each.libraries) if path]


def list_adapter_settings(adapter: PreparedAdapter) -> list[str]:
    choices = [each.choice for each in (adapter, adapter.other_build) if each]
    return list(_list_strings([(each.build, each.settings) for each in choices]))


def _list_strings(data: object) -> Iterator[str]:
    if isinstance(data, str):
        yield data
    elif isinstance(data, Mapping | list | tuple):
        for each in data.values() if isinstance(data, Mapping) else data:
            yield from _list_strings(each)


def find_entries(paths: Iterable[Path]) -> set[Path]:
    """Returns the entries of /tmp and /dev/shm that hold these paths, or the targets of their links."""
    spellings = {each for path in paths for each in (os.path.normpath(path), os.path.realpath(path))}
    inside = (Path(each) for each in spellings if each.startswith(tuple(map(str, SHARED_FOLDERS))))  # Paths are slow.
    return {each for path in inside for each in (path, *path.parents) if each.parent in SHARED_FOLDERS}


def find_named_paths(texts: Iterable[str]) -> list[Path]:
    """A path may be a whole text, or a part of a script, a class path or an option."""
    words = {word for text in texts for word in (text, *ABSOLUTE_PATH.findall(text)) if word.startswith("/")}
    return [path for path in map(Path, words) if find_entries([path]) and _is_needed(path)]


def _is_needed(path: Path) -> bool:
    if any(part.startswith(TEMP_FOLDER_PREFIX) for part in path.parts):
        return True
    with suppress(OSError):
        return path.is_file() or any(map(is_program, islice(path.rglob("*"), MAX_INSPECTED_FILES)))
    return False
