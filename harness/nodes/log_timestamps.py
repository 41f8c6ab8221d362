"""When the lines of the nodes' logs came: sizes of files are noted while nodes write, and give the lines their times afterwards.

Formats of logs differ, as do the clocks and time zones in them, and many lines have no time at all. So a line has the time at which its file was first
seen to be that long. No node waits for that, and its files stay as they are.
"""

from __future__ import annotations

import os
import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

import msgspec

from splitbrain.harness.util.files import JSON_DECODE_ERRORS

LOG_TIMES_FILE = "log-times.jsonl"  # in the folder of each node: [log, nanoseconds by the cluster's clock, bytes]
LOG_TIMES_START_EVENT = "notes-begin"  # an event of the cluster, with its `clock` at that moment
CALLED_SO = re.compile(r"\blogs?\b|\.(log|out|err)$", re.IGNORECASE)
LEFT_OUT = re.compile(
    rb"\n\[(\d+) bytes were left out here\]\n"
)  # `harness/run_dir.py` writes it into logs that are too long
MOST_FILES = 2_000  # of a node's data that are looked at
MOST_LOGS = 8  # in it
SEARCH = 2_000_000_000  # nanoseconds between two searches for new logs, if no file was made meanwhile
REST = 500  # times as long as a search took there is none: some stores make a file with each write
LONGEST_REST_NS = 2_000_000_000  # a busy machine makes searches look slower than they are

Note = tuple[str, int, int]


class LogSizeRecorder:
    """Notes the sizes of some nodes' logs: those of their output, and any that they keep with their data."""

    def __init__(self, folders: Iterable[Path], now: Callable[[], int], *, with_data: bool = True) -> None:
        self._now, self._with_data = now, with_data
        # Paths are strings here, because pathlib would take most of the time of `look`.
        self._sizes: dict[str, dict[str, int]] = {str(folder): {} for folder in folders}  # by folder and log
        self._changed = dict.fromkeys(self._sizes, -1)  # when files were last made among the data
        self._next = 0

    def record_sizes(self) -> None:
        """Notes which logs have grown. A run is as good if that cannot be written, or a log has gone."""
        at = self._now()
        may_search, is_due = at >= self._next, at >= self._next + SEARCH  # files are also made further below
        for folder, sizes in self._sizes.items():
            if is_due or (may_search and _stat(f"{folder}/data").st_mtime_ns != self._changed[folder]):
                self._search(folder, sizes)
                self._next = at + min(REST * (self._now() - at), LONGEST_REST_NS)
            notes = b""
            for log, before in sizes.items():
                if (size := _stat(f"{folder}/{log}").st_size) != before:
                    sizes[log] = size
                    notes += msgspec.json.encode((log, at, size)) + b"\n"
            if notes:
                with suppress(OSError), open(f"{folder}/{LOG_TIMES_FILE}", "ab", buffering=0) as file:
                    file.write(notes)

    def _search(self, folder: str, sizes: dict[str, int]) -> None:
        """Adds a node's new logs to `sizes`."""
        self._changed[folder] = _stat(f"{folder}/data").st_mtime_ns
        path = Path(folder)
        for log in (*path.glob("*.log"), *(_logs_in(path / "data") if self._with_data else ())):
            sizes.setdefault(str(log.relative_to(path)), 0)


def _stat(path: str) -> os.stat_result:
    """What is known of a file; all 0 if it has gone."""
    try:
        return os.stat(path)  # noqa: PTH116 - some hundred times a second
    except OSError:
        return os.stat_result([0] * 10)


def _logs_in(data: Path) -> Iterator[Path]:
    files = islice(((folder, name) for folder, _, names in os.walk(data) for name in names), MOST_FILES)
    return islice((Path(folder, name) for folder, name in files if CALLED_SO.search(name)), MOST_LOGS)


def _read_notes(folder: Path) -> dict[str, list[tuple[int, int]]]:
    """Returns the times and sizes that were noted for each of a node's logs."""
    notes: dict[str, list[tuple[int, int]]] = {}
    with suppress(OSError):
        for line in (folder / LOG_TIMES_FILE).read_bytes().splitlines():
            with suppress(*JSON_DECODE_ERRORS):
                name, at, size = msgspec.json.decode(line, type=Note)
                known = notes.setdefault(name, [])
                if known and size < known[-1][1]:
                    known.clear()  # the log was begun anew
                known.append((at, size))
    return notes


class LogTimeIndex:
    """Looks up when the bytes of a node's logs were written."""

    def __init__(self, folder: Path) -> None:
        self._notes = _read_notes(folder)

    def time_of_byte(self, name: str, offset: int) -> int | None:
        """Returns when the byte at `offset` was first seen, by the cluster's clock, or None if it never was."""
        notes = self._notes.get(name, [])
        index = bisect_left(notes, offset + 1, key=lambda note: note[1])
        return notes[index][0] if index < len(notes) else None


def read_timestamped_lines(folder: Path, since: int, until: int) -> Iterator[tuple[int, str, str]]:
    """What a node logged between two moments of the cluster's clock: (time, file, line). Nothing if no times were noted."""
    for name, known in _read_notes(folder).items():
        times, sizes = [at for at, _ in known], [size for _, size in known]
        for end, text in _lines(folder / name):
            place = bisect_left(sizes, end)
            if place < len(times) and since <= times[place] <= until:  # else it came after the run
                yield times[place], name, text


def _lines(log: Path) -> Iterator[tuple[int, str]]:
    """The lines of a log, each with the place where it ended before anything was left out; none of what is no text."""
    try:
        content = log.read_bytes()
    except OSError:
        return
    end = 0
    for number, part in enumerate([] if b"\0" in content[:4096] else LEFT_OUT.split(content)):
        if number % 2:
            end += int(part)
            continue
        for line in part.splitlines(keepends=True):
            end += len(line)
            yield end, line.decode(errors="replace").rstrip("\r\n")
