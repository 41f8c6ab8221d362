"""Creates, writes and finds the folders of runs, and maintains the `latest` links to them.

Each file is either replaced atomically or appended to line by line. So a crash while a run is being checked or reported
does not lose the results written so far.
"""

from __future__ import annotations

import datetime as dt
import errno
import os
import re
import shutil
import tempfile
import time
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import format_path_as_valid_unicode, temporary_path_for, write_atomically
from splitbrain.harness.util.own_files import FALLBACK_PREFIX, choose_own_path
from splitbrain.harness.util.program_name import PROGRAM

MIB = 2**20
MIN_FREE_BYTES = 200 * MIB
NEARLY_FULL_BYTES = MIN_FREE_BYTES // 2
CAMPAIGN_SUMMARY_FILE = "findings.json"  # A campaign writes it beside its runs when it ends.
VISUALISER_FILE = "visualiser.html"
RUN_FOLDER_NAME = re.compile(r"\d{8}T\d{6}")
DISK_FULL_ERRNOS = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}


class ResultsWriteError(Exception):
    """Results cannot be written. The message says where, why, and what to do."""


class RunFolder:
    """The folder of one run, below `<out>/<name>/`."""

    def __init__(self, out: Path, name: str, label: str) -> None:
        """Creates the folder. Raises `ResultsWriteError` if that fails."""
        self._created_at = time.monotonic()
        self.out = out.absolute()
        timestamp = dt.datetime.now(dt.UTC).strftime("%Y%m%dT%H%M%S.%f")[:-3] + "Z"
        path = self.out / name / f"{timestamp}-{re.sub(r'[^A-Za-z0-9._-]+', '-', label)}"
        require_writable_results_dir(self.out)
        try:
            self.path = create_unique_folder(path)
            for subfolder in ("checks", "nodes", "tables"):
                (self.path / subfolder).mkdir()
        except OSError as error:
            raise ResultsWriteError(
                f"cannot write results to {path}: {error.strerror}; choose another place with --out"
            ) from error

    def write_json(self, name: str, value: Any) -> None:
        """Writes a JSON file atomically, so that a reader sees either the old or the new content."""
        target = self.path / name
        target.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(target, msgspec.json.format(msgspec.json.encode(value).decode(), indent=1) + "\n")

    def append_json_line(self, name: str, line: dict[str, Any]) -> None:
        """Appends one JSON line to a file. Other processes can read the line when this method returns."""
        with (self.path / name).open("ab") as file:
            file.write(msgspec.json.encode(line) + b"\n")

    def age_seconds(self) -> float:
        """Returns the wall-clock time since the folder was created."""
        return time.monotonic() - self._created_at

    def update_latest_links(self, outcome: Outcome) -> None:
        """Points the link `latest` at this run, and also `latest-violation` if the outcome is a violation."""
        _replace_symlink(self.out / "latest", self.path)
        if outcome == Outcome.VIOLATION:
            _replace_symlink(self.out / "latest-violation", self.path)

    def delete_node_data(self) -> None:
        """Deletes the nodes' data directories after a run has passed, so that many runs do not fill the disk."""
        for data_dir in self.path.glob("nodes/*/data"):
            shutil.rmtree(data_dir, ignore_errors=True)


def create_unique_folder(path: Path) -> Path:
    """Creates a new folder. If a concurrent or earlier run has taken the name, a number is appended to it."""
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


def is_disk_nearly_full(folder: Path) -> bool:
    """Checks whether nodes may have run out of space. etcd and ZooKeeper, for example, allocate 64 MB at a time."""
    try:
        return shutil.disk_usage(folder).free < NEARLY_FULL_BYTES
    except OSError:
        return False


def require_writable_results_dir(results_dir: Path) -> None:
    """Creates the results folder, and raises `ResultsWriteError` if it is not writable or has too little space."""
    create_results_dir(results_dir)
    if (free_bytes := shutil.disk_usage(results_dir).free) < MIN_FREE_BYTES:
        raise ResultsWriteError(
            f"only {free_bytes // MIB} MiB are free at {results_dir}; a run needs {MIN_FREE_BYTES // MIB} MiB:"
            " free some space or choose another place with --out"
        )


def create_results_dir(results_dir: Path) -> None:
    """Raises `ResultsWriteError` if it is not writable."""
    absolute_path = str(results_dir.absolute())
    if format_path_as_valid_unicode(absolute_path) != absolute_path:
        raise ResultsWriteError(
            f"cannot write results to {os.fsencode(absolute_path)!r}: the path is not valid UTF-8;"
            " choose another place with --out"
        )
    try:
        is_new = not results_dir.exists()
        results_dir.mkdir(parents=True, exist_ok=True)
        # Without a .gitignore, the results would count as uncommitted changes in the repository of the tested store.
        if is_new and results_dir.name == "results":
            (results_dir / ".gitignore").write_text("*\n")
        with tempfile.TemporaryFile(dir=results_dir):
            pass
    except OSError as error:
        raise ResultsWriteError(
            f"cannot write results to {results_dir}: {error.strerror}; choose another place with --out"
        ) from error


def _replace_symlink(link: Path, target: Path) -> None:
    link = choose_own_path(link, lambda each: bool(RUN_FOLDER_NAME.match(each.readlink().name)))
    temporary_link = temporary_path_for(link)
    temporary_link.symlink_to(os.path.relpath(target, link.parent))
    temporary_link.replace(link)


def relative_to_cwd(path: Path) -> str:
    """Returns a path relative to the working directory if it lies below that, and otherwise the absolute path."""
    path, cwd = path.absolute(), Path.cwd()
    if path.is_relative_to(cwd):
        return str(path.relative_to(cwd))
    return str(path)


def find_run_folder(results_dir: Path, run_name: str) -> Path:
    """Finds the run that a user has named by its path, `latest`, `latest-violation`, or a prefix of its folder's name.

    Raises:
        UsageError: There is no such run, or more than one.
    """
    for candidate in (Path(run_name), results_dir / run_name, results_dir / f"{FALLBACK_PREFIX}{run_name}"):
        if (candidate / "run.json").is_file():
            return candidate.resolve()
    # A run may be found twice: directly, and through a symlink. Resolving the paths removes the duplicate.
    with_prefix = {
        path.parent.resolve() for path in results_dir.glob("*/*/run.json") if path.parent.name.startswith(run_name)
    }
    matches = [path for path in with_prefix if path.name == run_name] or sorted(with_prefix)
    if len(matches) == 1:
        return matches[0]
    if matches:
        names = ", ".join(path.name for path in matches[:5])
        raise UsageError(f"{len(matches)} runs begin with {run_name!r}: {names}, ...")
    if run_name.startswith("latest"):
        wanted = "run with a violation" if run_name.endswith("violation") else "run"
        raise UsageError(
            f"there is no {wanted} in {results_dir}: make one with `{PROGRAM} run`,"
            " or name another folder with --results"
        )
    raise UsageError(
        f"no run {run_name!r}: it is neither a folder with a run.json nor the name of one below {results_dir}"
    )
