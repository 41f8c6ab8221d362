"""Finds the *outputs* of a build, which are the files that an adapter names in `build_outputs`, and removes the rest.

A folder stands for all that it holds, and a symlink also for its target, if that lies in the clone.
"""

from __future__ import annotations

import glob
import hashlib
import os
import stat
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from splitbrain.harness.adapters.preparation.git.build_cache import remove_folder


def list_missing_outputs(folder: Path, patterns: Sequence[str]) -> list[str]:
    """A pattern with wildcards may match nothing, since an older revision may not have such files yet."""
    return [each for each in patterns if glob.escape(each) == each and not (folder / each).exists()]


def keep_only_outputs(clone: Path, folder: Path, patterns: Sequence[str]) -> None:
    """The patterns are relative to `folder`, which lies in the clone."""
    kept = {folder}
    pending = list(_match_patterns(folder, patterns))
    visited = set()
    while pending:
        path = Path(os.path.normpath(pending.pop()))
        if path in visited or not path.is_relative_to(clone):
            continue
        visited.add(path)
        if link := next((each for each in (*reversed(path.parents), path) if each.is_symlink()), None):
            kept.add(link)
            if link.exists():  # A loop of links leads nowhere.
                pending.append(link.parent / link.readlink() / path.relative_to(link))
            continue
        kept.add(path)
        if path.is_dir():
            pending += path.iterdir()
    _remove_all_except(clone, {each for path in kept for each in (path, *path.parents)})


def hash_outputs(clone: Path) -> str:
    """Hashes the names and contents of the files that `keep_only_outputs` has left, and which of them are programs."""
    lines = []
    for parent, folders, files in os.walk(clone):
        paths = (Path(parent, name) for name in (*folders, *files))
        lines += [f"{path.relative_to(clone)}\0{_describe_content(path)}\0" for path in paths]
    return hashlib.sha256(os.fsencode("".join(sorted(lines)))).hexdigest()[:16]


def _match_patterns(folder: Path, patterns: Sequence[str]) -> Iterator[Path]:
    for pattern in patterns:
        names = glob.glob(pattern, root_dir=folder, recursive=True)  # noqa: PTH207 - `Path.glob` refuses "."
        yield from (folder / name for name in names)


def _remove_all_except(folder: Path, kept: Collection[Path]) -> None:
    for path in list(folder.iterdir()):
        is_folder = path.is_dir() and not path.is_symlink()
        if path in kept:
            if is_folder:
                _remove_all_except(path, kept)
        elif is_folder:
            remove_folder(path)
        else:
            path.unlink()


def _describe_content(path: Path) -> str:
    if path.is_symlink():
        return f"link to {path.readlink()}"
    if not path.is_file():
        return ""
    with path.open("rb") as stream:
        return f"{path.stat().st_mode & stat.S_IXUSR} {hashlib.file_digest(stream, 'sha256').hexdigest()}"
