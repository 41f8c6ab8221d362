"""Chooses names in a results folder so that no file of the user is replaced. That folder may be the user's own."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

FALLBACK_PREFIX = "splitbrain-"


def choose_own_path(path: Path, is_own: Callable[[Path], bool]) -> Path:
    """Returns `path` unless something else is there. Then it returns the same with a prefix."""
    with suppress(OSError, ValueError):
        if not os.path.lexists(path) or is_own(path):
            return path
    return path.with_name(FALLBACK_PREFIX + path.name)


def choose_page_path(path: Path, heading: str) -> Path:
    """An empty file has nothing to lose, and a full disk may have left it."""
    mark = f"<h1>{heading}</h1>".encode()
    return choose_own_path(path, lambda each: not (page := each.read_bytes()) or mark in page)
