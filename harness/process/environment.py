"""Gives a forked process the environment that a newly executed one would have got."""

from __future__ import annotations

import os
from collections.abc import Mapping


def replace_environment(variables: Mapping[bytes, bytes], folder: bytes) -> None:
    """Raises `OSError` if `folder` cannot become the working directory."""
    os.chdir(folder)
    for name in os.environb.keys() - variables.keys():
        del os.environb[name]
    os.environb.update(variables.items() - os.environb.items())
