"""Locates the folder in which Splitbrain keeps builds, results of adapter checks, and files of running clusters."""

import contextlib
import os
import time
from collections.abc import Iterable
from pathlib import Path

from splitbrain.harness.cluster import ClusterError

MAX_CACHED_BUILDS = 10
MIN_CACHE_AGE_SECONDS = 86_400


def cache_folder() -> Path:
    """Returns Splitbrain's cache folder for the current user. Raises `ClusterError` if the user has no home folder."""
    try:
        return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "splitbrain"
    except RuntimeError as error:
        raise ClusterError(f"{error}; set XDG_CACHE_HOME to a folder that can be written") from error


def select_unused(entries: Iterable[Path], keep: int = MAX_CACHED_BUILDS) -> list[Path]:
    """Returns the entries of a cache that may be removed. Each one's mtime says when it was last used.

    The latest stay. So do those of the last day, because a run or a bisection may still need them.
    """
    uses = []
    for entry in entries:
        with contextlib.suppress(FileNotFoundError):  # Another process has just removed it.
            uses.append((entry.stat().st_mtime, entry))
    cutoff = time.time() - MIN_CACHE_AGE_SECONDS
    return [entry for used, entry in sorted(uses, reverse=True)[keep:] if used < cutoff]
