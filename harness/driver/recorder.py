"""Records the operations and cluster events of a run: in files, or in memory when many simulated runs are needed."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Protocol

import msgspec

from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.nodes.output import mask_exit_details
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.util.long_values import LongValues

_BLOCK_BYTES = 1 << 20

# These kinds of node events are written to the run's timeline, cluster.jsonl.
# Frequent events, such as appended and vote-granted, are stored only in nodes/<node>/events.jsonl.
TIMELINE_EVENT_KINDS: frozenset[str] = frozenset(
    {
        EventKind.LEADER_ELECTED,
        EventKind.LEADER_KNOWN,
        EventKind.ROLE_CHANGED,
        EventKind.RESIGNED,
        EventKind.COMMITTED,
        EventKind.STARTED,
        EventKind.READY,
        EventKind.STOPPING,
        EventKind.TORN_TAIL,
        EventKind.PROCESS_EXITED,
    }
)


def read_json_lines(path: Path) -> list[dict[str, Any]]:
    """Reads one of a run's JSON Lines files.

    A missing file is treated as empty, because the file does not exist if the cluster never started.
    """
    if not path.exists():
        return []
    records = []
    long_values = LongValues()
    with path.open("rb") as file:
        while block := file.read(_BLOCK_BYTES) + file.readline():
            records += (decoded := decode_json_lines(block))
            for record in decoded:
                if isinstance(value := record.get("value"), str):
                    record["value"] = long_values.share(value)
    return records


def decode_json_lines(lines: bytes) -> list[dict[str, Any]]:
    """Decodes JSON objects, one per line. Ignores an unterminated last line, which a full disk leaves behind.

    Raises `msgspec.DecodeError` if a line is not a JSON object.
    """
    return msgspec.json.Decoder(dict[str, Any]).decode_lines(lines[: lines.rfind(b"\n") + 1])


class Recording(Protocol):
    """Stores the events of a run in the order in which they happen."""

    event_kinds: frozenset[str]  # Only these kinds of node events are recorded.

    def append_history_event(self, event: dict[str, Any]) -> None:
        """Gives an invocation or completion its index in the history, and stores it before returning."""

    def append_line(self, file: str, line: dict[str, Any]) -> None:
        """Appends a line to another file of the run, such as faults.jsonl."""

    def read_history(self) -> list[dict[str, Any]]:
        """Returns the invocations and completions so far."""

    def close(self) -> None:
        """Releases the recording's open files at the end of the run."""


class FolderRecording:
    """Appends to the files in a run's folder. Each line is flushed, so it survives if the harness is killed."""

    event_kinds = TIMELINE_EVENT_KINDS

    def __init__(self, folder: RunFolder) -> None:
        self._folder = folder
        # Events are not checked for validity as they are written here. That happens once, in the analysis after the
        # run.
        self._history_file = (folder.path / "history.jsonl").open("ab")
        self._encoder = msgspec.json.Encoder(enc_hook=str)
        self._event_count = 0

    def append_history_event(self, event: dict[str, Any]) -> None:
        self._history_file.write(self._encoder.encode({"i": self._event_count, **event}) + b"\n")
        self._history_file.flush()
        self._event_count += 1

    def append_line(self, file: str, line: dict[str, Any]) -> None:
        self._folder.append_json_line(file, mask_exit_details(line))

    def read_history(self) -> list[dict[str, Any]]:
        return read_json_lines(self._folder.path / "history.jsonl")

    def close(self) -> None:
        self._history_file.close()


class MemoryRecording:
    """Records a run in memory instead of in files.

    To save time, it records only the node events that the harness needs in any case, such as elections.
    """

    event_kinds: frozenset[str] = frozenset()

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self.lines: dict[str, list[dict[str, Any]]] = {}

    def append_history_event(self, event: dict[str, Any]) -> None:
        event["i"] = len(self.events)
        self.events.append(event)

    def append_line(self, file: str, line: dict[str, Any]) -> None:
        self.lines.setdefault(file, []).append(line)

    def read_history(self) -> list[dict[str, Any]]:
        return self.events

    def close(self) -> None:
        """Does nothing, because this recording has no open files."""
