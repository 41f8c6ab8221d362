"""Where a run loop puts what it sees: the files of a run's folder, or lists in memory, for runs by the thousand."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Protocol

import msgspec

from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.analysis.raft.invariants import find_event_files
from splitbrain.harness.analysis.resource_growth import needs_resource_check
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.run_dir import RunFolder

# The nodes' events that a run's own timeline is made of; appended, cut and vote-granted are too many for it, and kept in
# nodes/<n>/events.jsonl.
TIMELINE_EVENT_KINDS = frozenset(("leader-elected", "leader-known", "role", "resigned", "committed")).union(
    ("started", "ready", "stopping", "torn-tail", "process-exited")
)


def read_json_lines(path: Path) -> list[dict[str, Any]]:
    """The lines of a run's file; it is absent if the cluster never came up, its last line torn if the disk was full."""
    return decode_json_lines(path.read_bytes()) if path.exists() else []


def decode_json_lines(lines: bytes) -> list[dict[str, Any]]:
    """The same of what such a file holds. Raises `msgspec.DecodeError` for what is no JSON, or no object."""
    return msgspec.json.Decoder(dict[str, Any]).decode_lines(lines[: lines.rfind(b"\n") + 1])


def load_recorded_files(folder: RunFolder, log: RunLog) -> None:
    """Puts into the log what there is to judge of a run that has files: its history, what the nodes wrote, and their disks."""
    log.history = read_json_lines(folder.path / "history.jsonl")
    if needs_resource_check(log.plan):
        log.resource_samples = read_json_lines(folder.path / "cluster.jsonl")
    try:
        log.node_events = find_event_files(folder.path / "nodes")
    except OSError as error:
        log.add_infrastructure_error(f"the events of the nodes could not be read: {error}")
    if log.plan.system == BUILTIN and log.plan.cluster in {"local", "docker"}:
        log.node_data_dir = folder.path / "nodes"


class Recording(Protocol):
    """Takes what happens, in the order in which it happens."""

    event_kinds: frozenset[str]  # the kinds of nodes' events that it keeps

    def append_history_event(self, event: dict[str, Any]) -> None:
        """One event of the history; it is kept when this returns, and numbered."""

    def append_line(self, file: str, line: dict[str, Any]) -> None:
        """One line of another file, such as faults.jsonl."""

    def close(self) -> None:
        """The run is over."""


class FolderRecording:
    """Appends to the files of a run's folder; what was written survives a killed harness."""

    event_kinds = TIMELINE_EVENT_KINDS

    def __init__(self, folder: RunFolder) -> None:
        self._folder = folder
        # Unlike `HistoryWriter`, this does not validate each event: the check of the whole history does that anyway.
        self._history = (folder.path / "history.jsonl").open("ab")
        self._encoder = msgspec.json.Encoder(enc_hook=str)
        self._count = 0

    def append_history_event(self, event: dict[str, Any]) -> None:
        self._history.write(self._encoder.encode({"i": self._count, **event}) + b"\n")
        self._history.flush()
        self._count += 1

    def append_line(self, file: str, line: dict[str, Any]) -> None:
        self._folder.append_json_line(file, line)

    def close(self) -> None:
        self._history.close()


class MemoryRecording:
    """Keeps everything; of the nodes' events nothing but what the run itself needs is asked for."""

    event_kinds: frozenset[str] = frozenset()

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self.lines: dict[str, list[dict[str, Any]]] = {}

    def append_history_event(self, event: dict[str, Any]) -> None:
        event["i"] = len(self.events)
        self.events.append(event)

    def append_line(self, file: str, line: dict[str, Any]) -> None:
        self.lines.setdefault(file, []).append(line)

    def close(self) -> None:
        """Nothing was opened."""
