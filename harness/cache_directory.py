"""Locates the folder in which Splitbrain keeps builds, results of adapter checks, and files of running clusters."""

import os
from pathlib import Path

from splitbrain.harness.cluster import ClusterError


def cache_folder() -> Path:
    """Returns Splitbrain's cache folder for the current user. Raises `ClusterError` if the user has no home folder."""
    try:
        return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "splitbrain"
    except RuntimeError as error:
        raise ClusterError(f"{error}; set XDG_CACHE_HOME to a folder that can be written") from error
