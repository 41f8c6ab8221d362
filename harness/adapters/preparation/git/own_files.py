"""Recognizes the files that Splitbrain itself writes into a store's clone: results, marks and regression tests.

Users choose their names, and a later command does not know what an earlier one was told. So the files are recognized by
their layout or content.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable, Collection, Iterator
from pathlib import Path, PurePosixPath

from splitbrain.harness.util.own_files import FALLBACK_PREFIX
from splitbrain.harness.util.text_files import read_user_text

RUN_FOLDER = re.compile(r"\d{8}T\d{6}\.\d{3}Z-.+")  # lies in RESULTS/NAME
SERIES_FOLDER = re.compile(r".+-\d{8}T\d{6}(\.\d{6})?Z(-\d+)*")  # of a campaign or a comparison; lies in RESULTS
INDEX_CACHE_FILE = ".runs"
# What lies in a results folder beside the folders of runs, and links to them.
LISTS = [prefix + name for name in ("index.html", "nights.html", "runs.parquet") for prefix in ("", FALLBACK_PREFIX)]
RESULTS_ENTRIES = frozenset({INDEX_CACHE_FILE, *LISTS, ".search", ".history", ".locks"})
BUG_REPORT_FILE = re.compile(r"report\.html|issue\.md|test_\w+\.py")  # beside its scenario.json
TEMPORARY_FILE = re.compile(r".+\.[0-9a-f]{32}\.new")
DEFAULT_NAMES = frozenset({"known.toml", "regressions.toml"})
HEADERS = (b"# Known failures, written by `splitbrain", b"# Regression tests, added by `splitbrain")
SCENARIO_START = re.compile(rb'\{\s*"plan":\s*\{.*?\},\s*"conditions":', re.DOTALL)
MAX_READ_BYTES = 2**14


def select_own_files(top: Path, names: Collection[str], has_tracked_files: Callable[[str], bool]) -> set[str]:
    """`names` are the changed files of the clone at `top`. `has_tracked_files` is asked about its folders."""
    paths = {name: PurePosixPath(name) for name in names}
    results_folders = {folder for path in paths.values() for folder in _find_results_folders(path)}
    # With `--out .`, results lie among the sources. Otherwise all of their folder is ours, such as the log of a night.
    whole_folders = {folder for folder in results_folders if not has_tracked_files(str(folder))}

    def is_result(path: PurePosixPath) -> bool:
        if any(map(_is_folder_of_runs, path.parts[:-1])) or not whole_folders.isdisjoint(path.parents):
            return True
        if any(each.name in RESULTS_ENTRIES and each.parent in results_folders for each in (path, *path.parents)):
            return True
        return (top / path).is_symlink() and _is_folder_of_runs((top / path).readlink().name)

    return {name for name, path in paths.items() if is_result(path) or _is_own_file(top / path, path)}


def _is_folder_of_runs(name: str) -> bool:
    return bool(RUN_FOLDER.fullmatch(name) or SERIES_FOLDER.fullmatch(name))


def _find_results_folders(path: PurePosixPath) -> Iterator[PurePosixPath]:
    if path.name == INDEX_CACHE_FILE:
        yield path.parent
    for index, part in enumerate(path.parts[:-1]):
        if _is_folder_of_runs(part):
            parent = PurePosixPath(*path.parts[:index])
            yield parent
            if RUN_FOLDER.fullmatch(part):
                yield parent.parent
            return


def _is_own_file(file: Path, path: PurePosixPath) -> bool:
    if "__pycache__" in path.parts or path.name in DEFAULT_NAMES or TEMPORARY_FILE.fullmatch(path.name):
        return True
    if BUG_REPORT_FILE.fullmatch(path.name):
        return bool(SCENARIO_START.match(_read_start(file.with_name("scenario.json"))))
    start = _read_start(file)
    if start.startswith(HEADERS) or SCENARIO_START.match(start):
        return True
    return b"[[failure]]" in start and _is_list_of_known_failures(file)


def _read_start(file: Path) -> bytes:
    try:
        if not file.is_file():
            return b""
        with file.open("rb") as stream:
            return stream.read(MAX_READ_BYTES)
    except OSError:
        return b""


def _is_list_of_known_failures(file: Path) -> bool:
    """For a list that the user has begun, and that therefore lacks our header."""
    try:
        document = tomllib.loads(read_user_text(file, errors="replace"))
    except (OSError, ValueError):
        return False
    return document.keys() == {"failure"} and all("signature" in entry for entry in document["failure"])
