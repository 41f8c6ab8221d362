"""Records a history as JSON lines while it happens. `history.py` defines what an event must contain."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from .history import EventPairer


class HistoryWriter:
    """Appends events to a JSON lines file, and rejects any event that would make the history malformed.

    Each event is written and flushed in a single call, so the file remains usable if the process is killed.
    """

    def __init__(self, path: str | Path) -> None:
        self._file: BinaryIO = open(path, "ab")  # noqa: SIM115 - stays open until close()
        self._encoder = msgspec.json.Encoder(enc_hook=str)
        self._pairer = EventPairer()
        self._next_index = 0

    def append(self, event: Mapping[str, Any]) -> dict[str, Any]:
        """Writes one event and returns it as written, with an index `i` added if it had none.

        Raises `HistoryError` if the event is malformed; nothing is written in that case.
        """
        indexed_event = {"i": self._next_index, **event}
        self._pairer.add_event(indexed_event, self._next_index + 1)
        self._next_index = indexed_event["i"] + 1
        self._file.write(self._encoder.encode(indexed_event) + b"\n")
        self._file.flush()
        return indexed_event

    def close(self) -> None:
        """Closes the file. Operations that are still running get no completion event, so their outcome is unknown."""
        self._file.close()
