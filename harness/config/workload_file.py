"""Imports a user's Python file, such as an adapter, and lists the workloads that the file defines."""

from __future__ import annotations

import sys
from pathlib import Path
from types import ModuleType

from splitbrain.checker.user_models import load_user_module
from splitbrain.harness.adapters.api import System
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.invariants import InvariantWorkload
from splitbrain.workloads.workload import Workload

_neighbour_modules: set[str] = set()
"""The names of the modules that the most recently loaded user file imported from its own folder."""
_added_search_paths: set[str] = set()


def import_workload_file(path: Path) -> ModuleType:
    """Imports a user's Python file, after installing the libraries that its `# /// script` block (PEP 723) lists.

    The libraries come last on `sys.path`, so that they cannot replace those of the harness. Exceptions from the file
    propagate to the caller.
    """
    from splitbrain.harness.adapters.preparation.dependencies import install_adapter_libraries  # It is slow to import.

    _forget_previous_file()
    known_paths, known_modules = set(sys.path), set(sys.modules)
    if libraries := install_adapter_libraries(path, lambda message: print(message, file=sys.stderr)):
        sys.path.append(libraries)
    try:
        return load_user_module(path)
    finally:
        _added_search_paths.update({str(path.parent)} - known_paths)
        for name in set(sys.modules) - known_modules:
            file = getattr(sys.modules[name], "__file__", None)
            if file and Path(file).parent == path.parent and name == Path(file).stem:
                _neighbour_modules.add(name)


def _forget_previous_file() -> None:
    """Undoes the previous import of a user's file, by cleaning up `sys.path` and `sys.modules`.

    The file's folder and the modules imported from that folder are removed. Otherwise, if two adapters each had their
    own `helpers.py`, the second adapter would get the first one's module.
    """
    for name in _neighbour_modules:
        sys.modules.pop(name, None)
    sys.path[:] = [entry for entry in sys.path if entry not in _added_search_paths]
    _neighbour_modules.clear()
    _added_search_paths.clear()


def list_adapter_classes(module: ModuleType) -> list[type[System]]:
    return [
        value
        for value in vars(module).values()
        if isinstance(value, type) and issubclass(value, System) and value.__module__ == module.__name__
    ]


def list_workloads_of_adapters(module: ModuleType) -> list[object]:
    """Returns the items of the `workloads` attribute of every adapter class in a module."""
    return [entry for adapter in list_adapter_classes(module) for entry in _read_workloads_attribute(adapter)]


def _read_workloads_attribute(adapter: type[System]) -> list[object]:
    entries: object = adapter.workloads
    return list(entries) if isinstance(entries, list | tuple) else []


def list_declared_workloads(module: ModuleType) -> list[Workload]:
    """Returns the custom workloads in a module. They may be global variables, or be listed by an adapter class."""
    values = {id(value): value for value in (*vars(module).values(), *list_workloads_of_adapters(module))}
    workloads = []
    for value in values.values():
        if isinstance(value, InvariantWorkload):
            workloads.append(Workload.from_invariants(value))
        elif isinstance(value, Workload) and WORKLOADS.get(value.name) is not value:
            workloads.append(value)
    return workloads
