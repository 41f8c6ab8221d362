"""Finds the executable of a store such as etcd, either from the option `--set program=...` or on the PATH."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from splitbrain.harness.util.errors import UsageError


def resolve_store_executable_path(settings: Mapping[str, Any]) -> dict[str, str]:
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


def find_installation_prefix(program: str, settings: Mapping[str, Any]) -> Path | None:
    """Returns the folder that a program in PATH was installed into, such as /opt/store for /opt/store/bin/server.

    Returns None if there is no such program, or if the nodes do not run on this machine and so have another PATH.
    """
    path = shutil.which(program)
    if path is None or settings.get("cluster") != "local":
        return None
    return Path(path).resolve().parent.parent


def require_program(names: Sequence[str], prefix: str, reason: str) -> None:
    """Raises `FileNotFoundError` unless PATH or the installation at `prefix` has a program by one of these names."""
    path = os.pathsep.join([f"{prefix}/bin", *os.get_exec_path()])
    if not any(shutil.which(name, path=path) for name in names):
        raise FileNotFoundError(f"install {names[0]}: {reason}")
