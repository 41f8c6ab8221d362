"""Finds nodes that write into those parts of the machine's /tmp or /dev/shm that a run could not hide.

Such a node may have the data of an earlier run, or of the user's own server. What the run has created itself is
harmless, unless another program writes it too, as a run that has begun at the same time does.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import psutil

from splitbrain.harness.clusters.temporary_folders import PrivateStarter
from splitbrain.harness.process.ledger import TEMP_FOLDER_PREFIX

INTERVAL_SECONDS = 1.0


class SharedFileMonitor:
    def __init__(self, starter: PrivateStarter) -> None:
        self.files: dict[str, str] = {}  # by node
        self._starter = starter
        self._nodes: dict[str, Callable[[], set[int]]] = {}
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._look_until_closed, name="shared-files", daemon=True)
        self._thread.start()

    def watch(self, node: str, list_pids: Callable[[], set[int]]) -> None:
        self._nodes[node] = list_pids

    def close(self) -> None:
        self._closing.set()
        self._thread.join()

    def _look_until_closed(self) -> None:
        while not self._closing.wait(INTERVAL_SECONDS):
            foreign_entries, new_entries = self._starter.list_foreign_entries(), self._starter.list_new_entries()
            if foreign_entries or new_entries:
                self._look(foreign_entries, new_entries)

    def _look(self, foreign_entries: set[Path], new_entries: set[Path]) -> None:
        pids = {node: list_pids() for node, list_pids in list(self._nodes.items())}
        written = {node: _list_written_files(own) for node, own in pids.items() if node not in self.files}
        files = set().union(*written.values())
        shared = _select_files_within(foreign_entries, files)
        if new_files := _select_files_within(new_entries, files):
            # Ask again for the nodes' processes, which may have forked meanwhile.
            others = set(psutil.pids()).difference(*(list_pids() for list_pids in list(self._nodes.values())))
            shared |= new_files & _list_written_files(others)
        self.files |= {node: str(min(own & shared)) for node, own in written.items() if own & shared}


def _list_written_files(pids: Iterable[int]) -> set[Path]:
    files = set()
    for pid in pids:
        with suppress(psutil.Error, OSError):
            files |= {Path(file.path) for file in psutil.Process(pid).open_files() if file.mode != "r"}
    return {file for file in files if TEMP_FOLDER_PREFIX not in str(file)}


def _select_files_within(entries: set[Path], files: set[Path]) -> set[Path]:
    return {file for file in files if not entries.isdisjoint((file, *file.parents))}
