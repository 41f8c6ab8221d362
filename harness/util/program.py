"""How the user calls this program, in a clone or installed: for commands that can be copied."""

from __future__ import annotations

import os
import shutil
import sysconfig
from pathlib import Path

PROGRAM_NAME = "splitbrain"
VERSION = "0.2.0"  # as pyproject.toml has it


def _find_program_command() -> str:
    """The command as a shell finds it that stands where this process was started: in a clone, or installed."""
    in_clone = "/packaging/splitbrain/" in __file__
    command = (
        Path(__file__).resolve().parents[2] / PROGRAM_NAME
        if in_clone
        else Path(sysconfig.get_path("scripts"), PROGRAM_NAME)
    )
    on_path = shutil.which(PROGRAM_NAME)
    if not command.is_file() or (not in_clone and on_path and command.samefile(on_path)):
        return PROGRAM_NAME
    try:
        below = os.path.relpath(command)
    except FileNotFoundError:  # the working directory was removed
        return str(command)
    return str(command) if below.startswith(os.pardir) else f".{os.sep}{below}"


PROGRAM = _find_program_command()
