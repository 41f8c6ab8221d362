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

from splitbrain.checker.user_models import EXITED_WHILE_LOADING, is_model_file_path
from splitbrain.harness.adapters.clients.lease_calls import RESULT_RULES
from splitbrain.harness.adapters.clients.ordered_calls import ORDERED_OPERATIONS
from splitbrain.harness.adapters.declarations.former_names import advise_on_former_name
from splitbrain.harness.config.workload_file import (
    import_workload_file,
    list_adapter_classes,
    list_declared_workloads,
    list_workloads_of_adapters,
)
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.queues import UNORDERED_WORK_QUEUE, WORK_QUEUE
from splitbrain.workloads.watch import WATCH
from splitbrain.workloads.workload import FinalPhase, Workload

# The built-in workloads that a user may replace by defining a workload with the same name. Normally such a name clash
# is an error. These are exempt because users may have chosen the names before the built-in workloads existed.
REPLACEABLE_BUILT_IN_WORKLOADS = frozenset({"expiry", "lease", "ordered", "watch"})

_source_files_by_workload: dict[str, str] = {}
_adapter_files: set[str] = set()


class UserWorkloadError(Exception):
    """Reports a workload file that is missing or invalid. The message says what was expected."""


def register_workload_file(file: str) -> tuple[str, ...]:
    """Loads a user's Python file, registers the workloads that it defines, and returns their names.

    Raises `UserWorkloadError` if the file cannot be loaded or defines no workload.
    """
    path = Path(file).resolve()
    if not path.is_file():
        raise UserWorkloadError(
            f"there is no file {file}: --workload takes the name of a workload, or a Python file with one"
        )
    names = _register_workloads_of_module(_load_workload_module(path, file), path, file)
    if not names:
        raise UserWorkloadError(
            f"{file} has no workload: expected NAME = Workload(...), from splitbrain.workloads.workload,"
            " or NAME = InvariantWorkload(...), from splitbrain.workloads.invariants"
        )
    return names


def register_adapter_workloads(path: Path) -> None:
    """Registers the workloads that are defined in an adapter's file, or in workload files that the adapter lists.

    Raises `UserWorkloadError` if a file cannot be loaded.
    """
    module = _load_workload_module(path, str(path))
    _register_workloads_of_module(module, path, str(path))
    for entry in list_workloads_of_adapters(module):
        if isinstance(entry, str) and entry.endswith(".py"):
            register_workload_file(str(path.parent / entry))


def is_workload_defined_in_adapter(name: str) -> bool:
    """Returns whether a workload was found in an adapter's file."""
    return _source_files_by_workload.get(name) in _adapter_files


def _register_workloads_of_module(module: ModuleType, path: Path, file: str) -> tuple[str, ...]:
    if list_adapter_classes(module):
        _adapter_files.add(str(path))
    workloads = list_declared_workloads(module)
    names = [workload.name for workload in workloads]
    if repeated := [name for name in names if names.count(name) > 1]:
        raise UserWorkloadError(f"{file} has several workloads {repeated[0]!r}: give each a name of its own")
    for workload in workloads:
        _validate_user_workload(workload, path, file)
        model = _resolve_model_reference(workload.model, module, path)
        # A copy of a built-in workload inherits the last three fields, which need not suit its own generator and model.
        WORKLOADS[workload.name] = msgspec.structs.replace(
            workload,
            model=model,
            is_flexible=False,
            linearizability_model="",
            needs_snapshot_reads=False,
        )
        _source_files_by_workload[workload.name] = str(path)
    return tuple(names)


def workload_source_file(name: str) -> str | None:
    """Returns the absolute path of the file that defines a workload, or None for a built-in workload."""
    return _source_files_by_workload.get(name)


def find_traceback_location_in_files(files: Collection[str], error: BaseException) -> str | None:
    """Returns the innermost traceback location that lies in one of these files, or None if there is none."""
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename in files]
    if not frames:
        return None
    return f"{frames[-1].filename}, line {frames[-1].lineno}, in {frames[-1].name}"


def _load_workload_module(path: Path, file: str) -> ModuleType:
    try:
        return import_workload_file(path)
    except SystemExit:
        raise UserWorkloadError(f"{file} {EXITED_WHILE_LOADING}") from None
    except Exception as error:
        advice = advise_on_former_name(error)
        raise UserWorkloadError(f"{file} cannot be loaded: {type(error).__name__}: {error}{advice}") from error


def _validate_user_workload(workload: Workload, path: Path, file: str) -> None:
    source = _source_files_by_workload.get(workload.name)
    if source is None:
        may_replace = workload.name in REPLACEABLE_BUILT_IN_WORKLOADS
    else:
        # A user-defined workload with this name is already registered. That is normally an error, unless the same file
        # is being loaded again. But one process may test several adapters in turn, and their workloads may share a
        # name. So the new workload may also replace the old one if either is defined in an adapter's file.
        may_replace = source == str(path) or bool({source, str(path)} & _adapter_files)
    if workload.name in WORKLOADS and not may_replace:
        raise UserWorkloadError(f"{file} has a workload {workload.name!r}, but that name is taken: choose another one")
    if undeclared_kinds := _sample_operation_kinds(workload) - set(workload.kinds):
        raise UserWorkloadError(
            f"{file}: the workload {workload.name!r} generates {min(undeclared_kinds)!r},"
            f" but its `kinds` are {', '.join(workload.kinds)}"
        )
    subject = f"{file}: the workload {workload.name!r}"
    reserved = {workload.asked(kind) for kind in workload.kinds} & {*ORDERED_OPERATIONS, *RESULT_RULES}
    if reserved and workload.model not in {"ordered", "lease"}:
        raise UserWorkloadError(f"{subject} sends {min(reserved)!r}, which is a built-in request: choose another name")
    for built_in in (WORK_QUEUE, UNORDERED_WORK_QUEUE, WATCH):
        if workload.model == built_in.model and workload.final_phase is FinalPhase:
            phase = built_in.final_phase
            raise UserWorkloadError(f"{subject} needs final_phase={phase.__name__}, from {phase.__module__}")


def _sample_operation_kinds(workload: Workload) -> set[str]:
    """Returns up to two operation names that the workload uses, such as "write" and "read".

    One comes from the first generated operation. The other is the operation that reads the data at the end of a run.
    """
    # An exception in the user's generator is ignored here, because the run reports it with its file and line.
    with contextlib.suppress(Exception):
        first_operation = workload.generator(1).next_op(0, 1)
        return {workload.final, first_operation.f if first_operation else workload.final}
    return set()


def _resolve_model_reference(model: str, module: ModuleType, path: Path) -> str:
    """Adds the full file path to the name of a user-defined model, so that the checker can load the model.

    For a workload in /a/w.py, "m.py:Queue" becomes "/a/m.py:Queue". If w.py defines the class itself, "Queue" becomes
    "/a/w.py:Queue". Other names are returned unchanged.
    """
    if is_model_file_path(model):
        return str(path.parent / model)
    if isinstance(vars(module).get(model), type):
        return f"{path}:{model}"
    return model
