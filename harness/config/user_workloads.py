"""Loads user-defined workloads from the Python files that `--workload FILE.py` names.

Like the modules in `workloads/`, such a file defines which operations clients send and which model checks the results.
A workload names its model either as a class of the same file, or as `model="FILE.py:Name"`.
"""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Collection
from pathlib import Path
from types import ModuleType

import msgspec

from splitbrain.checker.user_models import EXITED_WHILE_LOADING, is_model_file_path, load_user_module
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import Workload

_source_files_by_workload: dict[str, str] = {}


class UserWorkloadError(Exception):
    """Reports a workload file that is missing or invalid. The message says what was expected."""


def register_workload_file(file: str) -> tuple[str, ...]:
    """Adds the workloads of a file to the catalog, and returns their names. Raises `UserWorkloadError`."""
    path = Path(file).resolve()
    if not path.is_file():
        raise UserWorkloadError(
            f"there is no file {file}: --workload takes the name of a workload, or a Python file with one"
        )
    module = _load_workload_module(path, file)
    # The file may import built-in workloads, which are in the catalog already and are skipped.
    workloads = [
        value
        for value in vars(module).values()
        if isinstance(value, Workload) and WORKLOADS.get(value.name) is not value
    ]
    if not workloads:
        raise UserWorkloadError(
            f"{file} has no workload: expected NAME = Workload(...), from splitbrain.workloads.workload"
        )
    for workload in workloads:
        _validate_user_workload(workload, path, file)
        model = _resolve_model_reference(workload.model, module, path)
        WORKLOADS[workload.name] = msgspec.structs.replace(workload, model=model)
        _source_files_by_workload[workload.name] = str(path)
    return tuple(workload.name for workload in workloads)


def workload_source_file(name: str) -> str | None:
    """Returns the absolute path of the file that defines a workload, or None for a built-in workload."""
    return _source_files_by_workload.get(name)


def locate_error_in_files(files: Collection[str], error: BaseException) -> str | None:
    """Returns the innermost traceback location that lies in one of these files, or None if there is none."""
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename in files]
    if not frames:
        return None
    return f"{frames[-1].filename}, line {frames[-1].lineno}, in {frames[-1].name}"


def _load_workload_module(path: Path, file: str) -> ModuleType:
    try:
        return load_user_module(path)
    except SystemExit:
        raise UserWorkloadError(f"{file} {EXITED_WHILE_LOADING}") from None
    except Exception as error:
        raise UserWorkloadError(f"{file} cannot be loaded: {type(error).__name__}: {error}") from error


def _validate_user_workload(workload: Workload, path: Path, file: str) -> None:
    if workload.name in WORKLOADS and _source_files_by_workload.get(workload.name) != str(path):
        raise UserWorkloadError(f"{file} has a workload {workload.name!r}, but that name is taken: choose another one")
    if undeclared_kinds := _sample_operation_kinds(workload) - set(workload.kinds):
        raise UserWorkloadError(
            f"{file}: the workload {workload.name!r} generates {min(undeclared_kinds)!r},"
            f" but its `kinds` are {', '.join(workload.kinds)}"
        )


def _sample_operation_kinds(workload: Workload) -> set[str]:
    """Returns the operation names, such as "read", that occur in the workload's first operation and its final reads."""
    # An exception in the user's generator is ignored here, because the run reports it with its file and line.
    with contextlib.suppress(Exception):
        first_operation = workload.make(1).next_op(0, 1)
        return {workload.final, first_operation.f if first_operation else workload.final}
    return set()


def _resolve_model_reference(model: str, module: ModuleType, path: Path) -> str:
    """Converts a workload's `model`, which is relative to the workload's file, to a reference that works anywhere."""
    if is_model_file_path(model):
        return str(path.parent / model)
    if isinstance(vars(module).get(model), type):
        return f"{path}:{model}"
    return model
