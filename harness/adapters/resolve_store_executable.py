"""Implements `--set program=PATH`, with which a shipped adapter starts another executable of its store."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from splitbrain.harness.util.errors import UsageError


def resolve_program(settings: Mapping[str, Any]) -> dict[str, str]:
    """Makes the path in the setting `program` absolute, because each node starts in a folder of its own.

    Raises `UsageError` if nodes run on this machine and there is no such program.
    """
    program = str(settings.get("program", ""))
    if "/" not in program or settings.get("cluster") != "local":
        return {}
    path = str(Path(program).expanduser().absolute())
    if shutil.which(path) is None:
        raise UsageError(f"--set program={program}: there is no executable file at {path}")
    return {"program": path}
