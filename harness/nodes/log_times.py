"""Assigns timestamps to the lines of the nodes' logs, by recording the sizes of the log files while the nodes run.

Stores differ in their log formats, clocks and time zones, and many lines have no timestamp at all. So the timestamp of
a line is the time at which its file was first seen to contain it. This neither slows the nodes nor changes their files.
"""

from __future__ import annotations

import os
import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import msgspec

from splitbrain.harness.nodes.shortened_logs import iter_kept_parts
from splitbrain.harness.util.files import JSON_DECODE_ERRORS
from splitbrain.harness.util.units import SECOND

# The file in each node's folder that records how the node's logs grew over time. Each line is [log path, cluster time
# in ns, size in bytes].
LOG_TIMES_FILE = "log-times.jsonl"

LOG_FILE_NAME = re.compile(r"\blogs?\b|\.(log|out|err)$", re.IGNORECASE)
BINARY_CHECK_BYTES = 4096

MAX_SEARCHED_DATA_FILES = 2_000
MAX_LOGS_IN_DATA_FOLDER = 8
# The interval between routine searches for new log files. A search also runs when the data folder's mtime changes, but
# that alone would miss files that are created in subfolders.
PERIODIC_SEARCH_INTERVAL_NS = 2 * SECOND
# The pause after a search for new log files, as a multiple of the time that the search took. This limits the cost of
# searching, which is high if a store creates a file for each write.
SEARCH_PAUSE_FACTOR = 500
# The upper limit for the pause between two searches for new log files. The pause grows with the duration of the last
# search, so without a limit, one slow search on a busy machine could delay the next for too long.
MAX_SEARCH_PAUSE_NS = 2 * SECOND


class LogSizeSample(NamedTuple):
    time_ns: int
    size_bytes: int


class LogSizeRecorder:
    """Records the sizes of some nodes' logs over time."""

    def __init__(self, folders: Iterable[Path], now_ns: Callable[[], int], *, with_data: bool = True) -> None:
        """Watches the *.log files in the given node folders. `with_data` adds the logs in their data folders."""
        self._now_ns = now_ns
        self._searches_data_folders = with_data
        # Paths are kept as strings, because pathlib is too slow for the frequent polling in `record_sizes`.
        self._log_sizes_by_folder: dict[str, dict[str, int]] = {str(folder): {} for folder in folders}
        self._data_mtimes_ns = dict.fromkeys(self._log_sizes_by_folder, -1)
        self._earliest_search_ns = 0

    def record_sizes(self) -> None:
        """Records the current time and size of each log file whose size has changed. I/O errors are ignored."""
        now_ns = self._now_ns()
        may_search = now_ns >= self._earliest_search_ns
        must_search = now_ns >= self._earliest_search_ns + PERIODIC_SEARCH_INTERVAL_NS
        for folder, log_sizes in self._log_sizes_by_folder.items():
            if must_search or (may_search and _read_data_mtime_ns(folder) != self._data_mtimes_ns[folder]):
                self._search_for_new_logs(folder, log_sizes)
                pause_ns = SEARCH_PAUSE_FACTOR * (self._now_ns() - now_ns)
                self._earliest_search_ns = now_ns + min(pause_ns, MAX_SEARCH_PAUSE_NS)
            lines = b""
            for log, previous_size in log_sizes.items():
                if (size := _stat_or_zeros(f"{folder}/{log}").st_size) != previous_size:
                    log_sizes[log] = size
                    lines += msgspec.json.encode((log, now_ns, size)) + b"\n"
            if lines:
                with suppress(OSError), open(f"{folder}/{LOG_TIMES_FILE}", "ab", buffering=0) as file:
                    file.write(lines)

    def _search_for_new_logs(self, folder: str, log_sizes: dict[str, int]) -> None:
        """Finds log files that have appeared in a node's folder, and adds them to `log_sizes` with a size of 0."""
        self._data_mtimes_ns[folder] = _read_data_mtime_ns(folder)
        node_folder = Path(folder)
        logs = list(node_folder.glob("*.log"))
        if self._searches_data_folders:
            logs += _find_logs_in_data_folder(node_folder / "data")
        for log in logs:
            log_sizes.setdefault(str(log.relative_to(node_folder)), 0)


def _read_data_mtime_ns(node_folder: str) -> int:
    return _stat_or_zeros(f"{node_folder}/data").st_mtime_ns


def _stat_or_zeros(path: str) -> os.stat_result:
    """Returns the status of a file, or a status full of zeros if the file does not exist."""
    try:
        return os.stat(path)  # noqa: PTH116 - pathlib is slow, and this runs hundreds of times per second.
    except OSError:
        return os.stat_result([0] * 10)


def _find_logs_in_data_folder(data_folder: Path) -> Iterator[Path]:
    all_files = ((folder, name) for folder, _, names in os.walk(data_folder) for name in names)
    searched_files = islice(all_files, MAX_SEARCHED_DATA_FILES)
    logs = (Path(folder, name) for folder, name in searched_files if LOG_FILE_NAME.search(name))
    return islice(logs, MAX_LOGS_IN_DATA_FOLDER)


def _read_size_samples(node_folder: Path) -> dict[str, list[LogSizeSample]]:
    """Reads how each log file of a node grew during the run, as a list of (time, size) pairs per file.

    Corrupt lines in `LOG_TIMES_FILE` are skipped.
    """
    samples_by_log: dict[str, list[LogSizeSample]] = {}
    with suppress(OSError):
        for line in (node_folder / LOG_TIMES_FILE).read_bytes().splitlines():
            with suppress(*JSON_DECODE_ERRORS):
                log, time_ns, size_bytes = msgspec.json.decode(line, type=tuple[str, int, int])
                samples = samples_by_log.setdefault(log, [])
                # A log that shrinks was rotated or truncated. Forget its earlier sizes, because that content is gone.
                if samples and size_bytes < samples[-1].size_bytes:
                    samples.clear()
                samples.append(LogSizeSample(time_ns, size_bytes))
    return samples_by_log


def _first_time_at_size(samples: list[LogSizeSample], size_bytes: int) -> int | None:
    """Returns when a log was first seen with at least the given size, or None if it never was."""
    index = bisect_left(samples, size_bytes, key=lambda sample: sample.size_bytes)
    if index == len(samples):
        return None
    return samples[index].time_ns


class LogTimeIndex:
    """Looks up when the bytes of a node's logs were written."""

    def __init__(self, node_folder: Path) -> None:
        self._samples_by_log = _read_size_samples(node_folder)

    def time_of_byte(self, log: str, offset: int) -> int | None:
        """Returns when the harness first saw the log's byte at `offset`, or None if it never saw that byte.

        The time is in nanoseconds on the cluster's clock.
        """
        return _first_time_at_size(self._samples_by_log.get(log, []), offset + 1)

    def size_before(self, log: str, time_ns: int) -> int:
        samples = self._samples_by_log.get(log, [])
        index = bisect_left(samples, time_ns, key=lambda sample: sample.time_ns)
        return samples[index - 1].size_bytes if index else 0


def read_timestamped_lines(node_folder: Path, since_ns: int, until_ns: int) -> Iterator[tuple[int, str, str]]:
    """Yields (time, log name, text) for each line that a node logged between `since_ns` and `until_ns`.

    Times are on the cluster's clock, and come from watching the log files grow. Lines that were written after the
    harness stopped watching have no time, and are skipped.
    """
    for log, samples in _read_size_samples(node_folder).items():
        for end_offset, text in _read_lines_with_offsets(node_folder / log):
            time_ns = _first_time_at_size(samples, end_offset)
            if time_ns is not None and since_ns <= time_ns <= until_ns:
                yield time_ns, log, text


def _read_lines_with_offsets(log_path: Path) -> Iterator[tuple[int, str]]:
    """Yields each line of a log as (byte offset of the line's end, text). Yields nothing for a binary file.

    The harness cuts the middle out of huge logs. The offsets include the bytes that were cut out, because they are
    compared with file sizes that were recorded while the log was still complete.
    """
    try:
        content = log_path.read_bytes()
    except OSError:
        return
    if b"\0" in content[:BINARY_CHECK_BYTES]:
        return
    for part in iter_kept_parts(content):
        end_offset = part.start + part.shift
        for line in content[part.start : part.end].splitlines(keepends=True):
            end_offset += len(line)
            yield end_offset, line.decode(errors="replace").rstrip("\r\n")
