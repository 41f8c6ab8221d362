"""Tells programs and their libraries from data."""

from __future__ import annotations

import stat
from pathlib import Path

PROGRAM_SUFFIXES = frozenset({".beam", ".class", ".dll", ".jar", ".js", ".py", ".rb", ".so"})


def is_program(path: Path) -> bool:
    return path.is_file() and (path.suffix in PROGRAM_SUFFIXES or bool(path.stat().st_mode & stat.S_IXUSR))
