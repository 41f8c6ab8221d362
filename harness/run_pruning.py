"""Limits the space that the nodes' logs and data take in a run's folder, and lists what it has left out."""

from __future__ import annotations

import contextlib
import datetime as dt
import mmap
import os
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from splitbrain.harness.nodes.shortened_logs import keep_ranges
from splitbrain.harness.run_dir import MIB
from splitbrain.harness.util.files import format_path_as_valid_unicode, temporary_path_for

MAX_NODE_FILES_BYTES = 50 * MIB  # The limit on the total size of the nodes' logs and data files that a run keeps.
MAX_LOG_BYTES = 4 * MIB
# A sparse file counts with at least this share of its length, since a copy or an upload fills its holes.
MIN_COUNTED_SHARE = 1 / 16
LEFT_OUT_FILE = "left-out.txt"  # This file in a run's nodes/ folder lists the files that were pruned to save space.
NODE_EVENTS_FILE = "events.jsonl"  # A node's event file is never pruned, because reports are generated from it.
FAILURE_WINDOW_SECONDS = 5
TEXT_SNIFF_BYTES = 4096


def prune_node_files(
    run: Path, failure_time: Callable[[], float], error_ranges: Sequence[tuple[Path, int, int]] = ()
) -> int:
    """Shrinks the nodes' files to a total of `MAX_NODE_FILES_BYTES`, and returns the number of bytes removed.

    Logs have priority over data files, and small files over large ones. A preallocated file gives up its zeros first.

    The callback `failure_time` returns the Unix time at which the run failed, so that the log lines around that time
    can be kept. The callback is slow, so it is called only if the files exceed the limit. The byte ranges in
    `error_ranges` are kept too.
    """
    if not has_excess_files(run):
        return 0
    paths, remaining_bytes = _list_node_files(run), MAX_NODE_FILES_BYTES
    for path in paths:
        with contextlib.suppress(OSError):
            _make_sparse_if_preallocated(path)
    files = sorted((not _is_text_log(path), _measure_bytes(path), path) for path in paths)
    if sum(size for _, size, _ in files) <= remaining_bytes:
        return 0
    failed_at = failure_time()
    removed_bytes: dict[Path, int] = {}
    for is_data, size, path in files:
        new_size = size
        # Pruning may fail if another user owns the file. In that case, leave the file as it is.
        with contextlib.suppress(OSError):
            if not is_data and size > MAX_LOG_BYTES:
                new_size = _shorten_log(path, failed_at, (each[1:] for each in error_ranges if each[0] == path))
            if new_size > remaining_bytes:
                path.unlink()
                new_size = 0
        remaining_bytes -= new_size
        if new_size < size:
            removed_bytes[path] = size - new_size
    return _record_removal(run, removed_bytes)


def has_excess_files(run: Path) -> bool:
    return sum(map(_measure_bytes, _list_node_files(run))) > MAX_NODE_FILES_BYTES


def delete_node_files(run: Path) -> int:
    """Deletes the nodes' logs and data, and returns the number of bytes removed."""
    removed_bytes = {}
    for path in _list_node_files(run):
        with contextlib.suppress(OSError):
            size = _measure_bytes(path)
            path.unlink()
            removed_bytes[path] = size
    return _record_removal(run, removed_bytes)


def _list_node_files(run: Path) -> list[Path]:
    nodes = run / "nodes"
    paths = (path for path in nodes.rglob("*") if path.name != NODE_EVENTS_FILE and path != nodes / LEFT_OUT_FILE)
    return [path for path in paths if path.is_file() and not path.is_symlink()]


def _measure_bytes(path: Path) -> int:
    status = path.stat()
    return max(min(status.st_size, 512 * status.st_blocks), round(MIN_COUNTED_SHARE * status.st_size))


def _make_sparse_if_preallocated(path: Path) -> None:
    """Works on a copy, since the file may be a hard link to one of the user."""
    if not MIB <= path.stat().st_size <= MAX_NODE_FILES_BYTES / MIN_COUNTED_SHARE:
        return
    with path.open("rb") as file:
        file.seek(-TEXT_SNIFF_BYTES, os.SEEK_END)
        if any(file.read()):
            return
    copy = temporary_path_for(path)
    if subprocess.run(["cp", "-p", "--sparse=always", path, copy], capture_output=True, check=False).returncode:
        copy.unlink(missing_ok=True)
    else:
        copy.replace(path)


def _record_removal(run: Path, removed_bytes: Mapping[Path, int]) -> int:
    nodes = run / "nodes"
    if removed_bytes:
        with (nodes / LEFT_OUT_FILE).open("a", encoding="utf-8") as file:
            for path, size in removed_bytes.items():
                file.write(f"{size} bytes of {format_path_as_valid_unicode(path.relative_to(nodes))}\n")
    return sum(removed_bytes.values())


def has_node_data(folder: Path) -> bool:
    """Returns whether a stored run has kept its nodes' data directories whole."""
    left_out = folder / "nodes" / LEFT_OUT_FILE
    return any(folder.glob("nodes/*/data")) and not (left_out.exists() and b"/data/" in left_out.read_bytes())


def _is_text_log(path: Path) -> bool:
    """Returns whether a file has a log-like name and contains text. This excludes binary write-ahead logs."""
    has_log_name = "log" in path.name.lower() or path.suffix in {".err", ".out", ".txt"}
    if not has_log_name or not os.access(path, os.R_OK):
        return False
    with path.open("rb") as file:
        return b"\0" not in file.read(TEXT_SNIFF_BYTES)


def _shorten_log(log: Path, failed_at: float, errors: Iterable[tuple[int, int]]) -> int:
    """Cuts a log down to its start, its end, its errors, and the time when the run failed. Returns the new size."""
    section_bytes = MAX_LOG_BYTES // 3
    with log.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as text:
        starts = (0, _find_line_near_time(text, failed_at), len(text) - section_bytes)
        shortened = keep_ranges(text, [*errors, *((start, start + section_bytes) for start in starts)])
    log.unlink()  # It may be a hard link to a file of the user.
    log.write_bytes(shortened)
    return len(shortened)


def _find_line_near_time(text: mmap.mmap, unix_time: float) -> int:
    """Returns the offset of a log line that was written within a few seconds of `unix_time`, or 0 if none is found.

    The log's time zone is unknown. So this searches only for the minutes and seconds, as in `:42:07`, which are the
    same in nearly all time zones.
    """
    for offset_seconds in range(-FAILURE_WINDOW_SECONDS, FAILURE_WINDOW_SECONDS):
        timestamp = dt.datetime.fromtimestamp(unix_time + offset_seconds, dt.UTC)
        position = text.find(f":{timestamp:%M:%S}".encode())
        if position >= 0:
            return text.rfind(b"\n", 0, position) + 1
    return 0
