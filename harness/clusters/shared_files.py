"""Finds nodes that write into those parts of the machine's /tmp or /dev/shm that a run could not hide.

Such a node may have the data of an earlier run, or of the user's own server. What it has created itself is harmless.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil

from splitbrain.harness.process.ledger import TEMP_FOLDER_PREFIX

INTERVAL_SECONDS = 1.0


class SharedFileMonitor:
    def __init__(self, list_foreign_entries: Callable[[], set[Path]]) -> None:
        self.files: dict[str, str] = {}  # by node
        self._list_foreign_entries = list_foreign_entries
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
            entries = self._list_foreign_entries()
            for node, list_pids in list(self._nodes.items()) if entries else ():
                for pid in () if node in self.files else list_pids():
                    with suppress(psutil.Error, OSError):
                        self._inspect_process(node, pid, entries)

    def _inspect_process(self, node: str, pid: int, entries: set[Path]) -> None:
        for file in psutil.Process(pid).open_files():
            is_written = file.mode != "r" and TEMP_FOLDER_PREFIX not in file.path
            if is_written and not entries.isdisjoint((Path(file.path), *Path(file.path).parents)):
                self.files[node] = file.path
