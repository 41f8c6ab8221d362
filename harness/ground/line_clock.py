"""Looks up when the bytes of a node's output were written, in the notes that `log_times.py` takes during a run."""

from __future__ import annotations

from bisect import bisect_right
from contextlib import suppress
from pathlib import Path

import msgspec

from splitbrain.harness.files import DAMAGED
from splitbrain.harness.ground.log_times import LOG_TIMES, Note


class LineClock:
    """The times of the logs in one node's folder. These logs must only have grown."""

    def __init__(self, folder: Path) -> None:
        self._notes: dict[str, list[tuple[int, int]]] = {}  # file -> (size, time)
        with suppress(OSError):
            for line in (folder / LOG_TIMES).read_bytes().splitlines():
                with suppress(*DAMAGED):
                    name, at_ns, size = msgspec.json.decode(line, type=Note)
                    self._notes.setdefault(name, []).append((size, at_ns))

    def time_of(self, name: str, offset: int) -> int | None:
        """Returns when the byte at `offset` was first seen, by the cluster's clock, or None if it never was."""
        notes = self._notes.get(name, [])
        index = bisect_right(notes, offset, key=lambda note: note[0])
        return notes[index][1] if index < len(notes) else None
