"""Finds the files of a history in a folder, and lists the other files as ignored."""

from __future__ import annotations

import errno
import re
from collections import defaultdict
from pathlib import Path

from ..ignored_input import Ignored, IgnoredKind

_HISTORY_FILES = ("history.jsonl", "history.edn", "history.txt", "jepsen.log")
"""The files that may hold a history, the most complete one first."""
_CLIENT_FILES = "client-*/operations.json"
WATCH_FILE = "watch.json"
"""etcd's robustness tests write each client's requests and its watches into these two files."""
_SUFFIXES = ("", ".gz")


def list_history_files(path: Path) -> list[Path]:
    """Returns `path` if it is not a folder, and otherwise its history files. Raises `OSError` if it has none."""
    if not path.is_dir():
        return [path]
    names = [name + suffix for name in _HISTORY_FILES for suffix in _SUFFIXES]
    for name in names:
        if (path / name).is_file():
            return [path / name]

    if request_files := _list_client_files(path, _CLIENT_FILES):
        return [*request_files, *_list_client_files(path, f"client-*/{WATCH_FILE}")]

    message = f"the folder has no {', '.join(_HISTORY_FILES)} or {_CLIENT_FILES}"
    subfolders_with_history = [file.parent for name in names for file in path.glob(f"*/{name}")]
    if subfolders_with_history:
        message += f"; name one folder in it, such as {min(subfolders_with_history)}"
    raise FileNotFoundError(errno.ENOENT, message, str(path))


def _list_client_files(folder: Path, pattern: str) -> list[Path]:
    file_by_client: dict[Path, Path] = {}
    for suffix in _SUFFIXES:
        for file in folder.glob(pattern + suffix):
            file_by_client.setdefault(file.parent, file)
    return sorted(file_by_client.values(), key=_client_sort_key)


def list_unread_files(path: Path, files_read: list[Path]) -> list[Ignored]:
    """Lists the entries of a folder that were not read, so that the user can be told that they were not checked.

    A folder that Splitbrain itself wrote for a test run gives an empty list, because its other files are not histories.
    """
    if not path.is_dir() or (files_read == [path / "history.jsonl"] and (path / "run.json").is_file()):
        return []
    client_files_by_name: dict[str, list[Path]] = defaultdict(list)
    other_entries = []
    for entry in sorted(path.iterdir()):
        if entry.is_dir() and entry.name.startswith("client-"):
            for file in sorted(set(entry.iterdir()).difference(files_read)):
                client_files_by_name[file.name].append(file)
        elif entry not in files_read:
            name = entry.name
            if entry.is_dir():
                name += "/"
            other_entries.append(Ignored(IgnoredKind.FILE, name))
    # List the unread files in the `client-*` folders first. They matter most to the user, because they may contain
    # responses that were not checked.
    return [*(_summarize_client_files(files) for files in client_files_by_name.values()), *other_entries]


def _summarize_client_files(files: list[Path]) -> Ignored:
    """Returns one report entry, such as `client-*/notes.txt`, for skipped files that share a name."""
    if len(files) == 1:
        folder = files[0].parent.name
    else:
        folder = "client-*"
    return Ignored(IgnoredKind.FILE, f"{folder}/{files[0].name}", len(files))


def _client_sort_key(file: Path) -> tuple[int, str]:
    return int(re.sub(r"\D", "", file.parent.name) or 0), file.parent.name
