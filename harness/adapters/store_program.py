"""Lets `--set` point a shipped adapter at another release of its store."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from splitbrain.harness.util.errors import UsageError


def resolve_program(settings: Mapping[str, Any]) -> dict[str, str]:
    """Returns the setting `program` as an absolute path if it is a path, because nodes start in their own folders.

    Raises `UsageError` if nodes run on this machine and there is no such program.
    """
    program = str(settings.get("program", ""))
    if "/" not in program or settings.get("cluster") != "local":
        return {}
    path = str(Path(program).expanduser().absolute())
    if shutil.which(path) is None:
        raise UsageError(f"--set program={program}: there is no executable file at {path}")
    return {"program": path}
