"""Workloads of a user's own: `--workload FILE.py` names a Python file with one, or with several.

The file says what clients ask and which model the answers must fit, as those of `workloads/` do. Its model can be a class of the same
file, by its name, or one of another (`model="FILE.py:Name"`).
"""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Collection
from pathlib import Path
from types import ModuleType

import msgspec

from splitbrain.checker.user_models import EXITED_WHILE_LOADING, is_file_reference, load_user_module
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import Workload

_adopted: dict[str, str] = {}  # name -> the file that it came from


class UserWorkloadError(Exception):
    """The file is none, or has no workload; the sentence says what is expected."""


def register_workload_file(file: str) -> tuple[str, ...]:
    """Adds the workloads of a file to the catalog, and returns their names. Raises `OwnWorkloadError`."""
    path = Path(file).resolve()
    if not path.is_file():
        raise UserWorkloadError(
            f"there is no file {file}: --workload takes the name of a workload, or a Python file with one"
        )
    module = _loaded(path, file)
    found = [
        each for each in vars(module).values() if isinstance(each, Workload) and WORKLOADS.get(each.name) is not each
    ]
    if not found:
        raise UserWorkloadError(
            f"{file} has no workload: expected NAME = Workload(...), from splitbrain.workloads.workload"
        )
    for each in found:
        if each.name in WORKLOADS and _adopted.get(each.name) != str(path):
            raise UserWorkloadError(f"{file} has a workload {each.name!r}, but that name is taken: choose another one")
        if odd := _first_asked(each) - {*each.kinds}:
            kinds = ", ".join(each.kinds)
            raise UserWorkloadError(
                f"{file}: the workload {each.name!r} asks {min(odd)!r}, but its `kinds` are {kinds}"
            )
        model = str(path.parent / each.model) if is_file_reference(each.model) else each.model
        if isinstance(vars(module).get(model), type):  # a class of the same file
            model = f"{path}:{model}"
        WORKLOADS[each.name] = msgspec.structs.replace(each, model=model)
        _adopted[each.name] = str(path)
    return tuple(each.name for each in found)


def _first_asked(workload: Workload) -> set[str]:
    """What the first operations of a workload are called."""
    with contextlib.suppress(Exception):  # the run says where in the file that comes from
        first = workload.make(1).next_op(0, 1)
        return {workload.final, first.f if first else workload.final}
    return set()


def locate_error_in_files(files: Collection[str], error: BaseException) -> str:
    """Where in a user's own files an error came up; "" if it did elsewhere."""
    places = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename in files]
    return f"{places[-1].filename}, line {places[-1].lineno}, in {places[-1].name}" if places else ""


def workload_source_file(name: str) -> str:
    """The file that a workload came from; "" for one that ships."""
    return _adopted.get(name, "")


def _loaded(path: Path, file: str) -> ModuleType:
    try:
        return load_user_module(path)
    except SystemExit:
        raise UserWorkloadError(f"{file} {EXITED_WHILE_LOADING}") from None
    except Exception as error:
        raise UserWorkloadError(f"{file} cannot be loaded: {type(error).__name__}: {error}") from error
