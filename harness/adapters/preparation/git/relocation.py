"""Finds the files of a build that work only at the path where it was made."""

from __future__ import annotations

import os
from pathlib import Path

MAX_SHEBANG_BYTES = 512  # For a long path, pip names the interpreter in the second line.


def find_file_bound_to_path(folder: Path) -> Path | None:
    """Returns a file in `folder` that names a link's target, an interpreter or a library by an absolute path in it."""
    for parent, folders, files in os.walk(folder):
        for path in (Path(parent, name) for name in (*folders, *files)):
            if any(str(folder) in reference for reference in _list_references(path)):
                return path
    return None


def _list_references(path: Path) -> list[str]:
    if path.is_symlink():
        return [str(path.readlink())]
    if not path.is_file() or not (os.access(path, os.X_OK) or ".so" in path.suffixes):
        return []
    with path.open("rb") as stream:
        start = stream.read(MAX_SHEBANG_BYTES)
    if start.startswith(b"#!"):
        return os.fsdecode(start).splitlines()[:2]
    return _list_library_paths(path) if start.startswith(b"\x7fELF") else []


def _list_library_paths(program: Path) -> list[str]:
    # This import is slow, and most builds do not need it.
    from elftools.common.exceptions import ELFError
    from elftools.elf.dynamic import DynamicSegment
    from elftools.elf.elffile import ELFFile

    with program.open("rb") as stream:
        try:
            segments = [each for each in ELFFile(stream).iter_segments() if isinstance(each, DynamicSegment)]
            tags = [tag for segment in segments for tag in segment.iter_tags()]
        except ELFError:
            return []
    return [getattr(tag, name, "") for tag in tags for name in ("rpath", "runpath", "needed")]
