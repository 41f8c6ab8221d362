"""The folder of a run: what is written when, and the links to the latest ones.

A run is written in phases (started, ran, checked, reported), each file whole or appended line by line, so that a crash
in a later phase loses nothing of an earlier one.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import errno
import mmap
import os
import re
import shutil
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import path_to_text, temporary_path_for, write_atomically
from splitbrain.harness.util.program import PROGRAM

MIN_FREE_BYTES = 200 * 1024 * 1024
MAX_NODE_FILES_BYTES, MAX_LOG_BYTES = 50 * 2**20, 4 * 2**20  # bytes that the nodes of a run may leave
LEFT_OUT_FILE = "left-out.txt"  # in the folder of all nodes
EVENTS = "events.jsonl"  # of a node; reports are drawn from them
BEFORE = 5  # seconds
DISK_FULL_ERRNOS = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}
"""How the system says that nothing more can be written."""


class ResultsWriteError(Exception):
    """Results cannot be written; the sentence says where, why and what to do."""


class RunFolder:
    """One run's folder below `<out>/<name>/`, made at once; raises StoreError when it cannot be."""

    def __init__(self, out: Path, name: str, label: str) -> None:
        self._begun = time.monotonic()
        self.out = out.absolute()
        stamp = dt.datetime.now(dt.UTC).strftime("%Y%m%dT%H%M%S.%f")[:-3] + "Z"
        path = self.out / name / f"{stamp}-{re.sub(r'[^A-Za-z0-9._-]+', '-', label)}"
        require_writable_results_dir(self.out)
        try:
            self.path = create_unique_folder(path)
            for part in ("checks", "nodes", "tables"):
                (self.path / part).mkdir()
        except OSError as error:
            raise ResultsWriteError(
                f"cannot write results to {path}: {error.strerror}; choose another place with --out"
            ) from error

    def write_json(self, name: str, value: Any) -> None:
        """Writes one JSON file whole: a reader sees the old one or the new one."""
        target = self.path / name
        target.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(target, msgspec.json.format(msgspec.json.encode(value).decode(), indent=1) + "\n")

    def append_json_line(self, name: str, line: dict[str, Any]) -> None:
        """Appends one JSON line to a file; it is there when this returns."""
        with (self.path / name).open("ab") as file:
            file.write(msgspec.json.encode(line) + b"\n")

    def age_seconds(self) -> float:
        """Wall-clock seconds since the folder was made."""
        return time.monotonic() - self._begun

    def update_latest_links(self, outcome: str) -> None:
        """Points `latest` (and, where it is one, `latest-violation`) at this run."""
        _link(self.out / "latest", self.path)
        if outcome == "violation":
            _link(self.out / "latest-violation", self.path)

    def delete_node_data(self) -> None:
        """Removes the nodes' data, which nobody looks at after a pass and many runs would fill the disk with."""
        for data in self.path.glob("nodes/*/data"):
            shutil.rmtree(data, ignore_errors=True)

    def prune_node_files(self, broke: Callable[[], float]) -> int:
        """Keeps of the nodes' files what explains a failure, and returns how many bytes went; LEFT_OUT lists them.

        Their events stay, then logs, then data, the smallest files first. `broke`: when the run failed, by this machine's clock.
        """
        nodes, room = self.path / "nodes", MAX_NODE_FILES_BYTES
        gone: dict[Path, int] = {}
        found = (path for path in nodes.rglob("*") if path.is_file() and not path.is_symlink() and path.name != EVENTS)
        files = sorted((not _is_log(path), path.stat().st_size, path) for path in found)
        moment = broke() if sum(size for _, size, _ in files) > room else 0.0
        for is_data, size, path in files if moment else ():
            kept = size
            with contextlib.suppress(OSError):  # what another user owns may have to stay
                kept = size if is_data or size <= MAX_LOG_BYTES else _cut(path, moment)
                if kept > room:
                    path.unlink()
                    kept = 0
            room -= kept
            if kept < size:
                gone[path.relative_to(nodes)] = size - kept
        if gone:
            (nodes / LEFT_OUT_FILE).write_text(
                "".join(f"{size} bytes of {path_to_text(name)}\n" for name, size in gone.items())
            )
        return sum(gone.values())


def _is_log(path: Path) -> bool:
    """Its name says so, and it holds text."""
    called_so = "log" in path.name.lower() or path.suffix in {".err", ".out", ".txt"}
    if not called_so or not os.access(path, os.R_OK):
        return False
    with path.open("rb") as file:
        return b"\0" not in file.read(4096)


def _cut(log: Path, moment: float) -> int:
    """Leaves the beginning of a log, its end, and what it says from shortly before a moment on; returns its new size.

    Lines are found by their minutes and seconds, which are the same in nearly all time zones.
    """
    seconds = (dt.datetime.fromtimestamp(moment + late, dt.UTC) for late in range(-BEFORE, BEFORE))
    part = MAX_LOG_BYTES // 3
    with log.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as text:
        found = next((place for each in seconds if (place := text.find(f":{each:%M:%S}".encode())) >= 0), 0)
        left, end = b"", 0
        for start in (0, text.rfind(b"\n", 0, found) + 1, len(text) - part):
            if start > end:
                left += b"\n[%d bytes were left out here]\n" % (start - end)
            left += text[max(start, end) : start + part]
            end = max(end, start + part)
    log.write_bytes(left)
    return len(left)


def create_unique_folder(path: Path) -> Path:
    """Makes a folder of this name, with a number behind it if there is one already: several runs may begin at the same moment."""
    path.parent.mkdir(parents=True, exist_ok=True)
    folder, number = path, 1
    while True:
        try:
            folder.mkdir()
        except FileExistsError:
            number += 1
            folder = path.with_name(f"{path.name}-{number}")
        else:
            return folder


def require_writable_results_dir(out: Path) -> None:
    """Before long work whose results are to be kept there: raises StoreError if they could not be."""
    place = str(out.absolute())
    if path_to_text(place) != place:
        raise ResultsWriteError(
            f"cannot write results to {os.fsencode(place)!r}: this is no text in UTF-8; choose another place with --out"
        )
    try:
        is_new = not out.exists()
        out.mkdir(parents=True, exist_ok=True)
        if is_new and out.name == "results":  # nobody commits it, and it is no change of the store around it
            (out / ".gitignore").write_text("*\n")
        with tempfile.TemporaryFile(dir=out):
            pass
        free = shutil.disk_usage(out).free
    except OSError as error:
        raise ResultsWriteError(
            f"cannot write results to {out}: {error.strerror}; choose another place with --out"
        ) from error
    if free < MIN_FREE_BYTES:
        raise ResultsWriteError(
            f"only {free // 2**20} MiB are free at {out}; a run needs {MIN_FREE_BYTES // 2**20} MiB:"
            " free some space or choose another place with --out"
        )


def _link(link: Path, target: Path) -> None:
    draft = temporary_path_for(link)
    draft.symlink_to(os.path.relpath(target, link.parent))
    draft.replace(link)


def relative_to_cwd(path: Path) -> str:
    """A path as one types it where the program was called: what lies below that folder without it, the rest whole."""
    path, here = path.absolute(), Path.cwd()
    return str(path.relative_to(here) if path.is_relative_to(here) else path)


def find_run_folder(out: Path, text: str) -> Path:
    """The folder of a run that a user named: a path, `latest`, `latest-violation`, or the (start of the) folder's name.

    Raises:
        UsageError: there is no such run, or more than one.
    """
    for candidate in (Path(text), out / text):
        if (candidate / "run.json").is_file():
            return candidate.resolve()
    # A campaign is found by its folder and by a link to it: one run all the same.
    named = {path.parent.resolve() for path in out.glob("*/*/run.json") if path.parent.name.startswith(text)}
    found = [path for path in named if path.name == text] or sorted(named)
    if len(found) == 1:
        return found[0].resolve()
    if found:
        raise UsageError(f"{len(found)} runs begin with {text!r}: {', '.join(path.name for path in found[:5])}, ...")
    if text.startswith("latest"):
        which = "run with a violation" if text.endswith("violation") else "run"
        raise UsageError(
            f"there is no {which} in {out}: make one with `{PROGRAM} run`, or name another folder with --results"
        )
    raise UsageError(f"no run {text!r}: it is neither a folder with a run.json nor the name of one below {out}")
