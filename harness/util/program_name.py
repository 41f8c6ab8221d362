"""Defines Splitbrain's name and version, and the command that starts it, for use in help texts and hints."""

from __future__ import annotations

import os
import shutil
import sysconfig
from pathlib import Path

PROGRAM_NAME = "splitbrain"
VERSION = "1.4.0"  # This must match the version in pyproject.toml.


def _find_program_command() -> str:
    """Returns the command that starts this copy of Splitbrain from a shell in the current working directory."""
    is_clone = "/packaging/splitbrain/" in __file__
    if is_clone:
        executable = Path(__file__).resolve().parents[2] / PROGRAM_NAME
    else:
        executable = Path(sysconfig.get_path("scripts"), PROGRAM_NAME)
    if not executable.is_file():
        return PROGRAM_NAME
    executable_on_path = shutil.which(PROGRAM_NAME)
    if not is_clone and executable_on_path and executable.samefile(executable_on_path):
        return PROGRAM_NAME
    try:
        relative_path = os.path.relpath(executable)
    except FileNotFoundError:
        # The working directory has been deleted, so the program can only be named by its absolute path.
        return str(executable)
    if relative_path.startswith(os.pardir):
        return str(executable)
    return f".{os.sep}{relative_path}"


PROGRAM = _find_program_command()
