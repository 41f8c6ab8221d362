"""Runs the Raft core of release 0.1.0, taken from the git history, as nodes of an in-memory cluster.

Messages between old and current nodes are encoded and decoded as on the wire. Events, effects and recovered state are
converted field by field between the types of the two releases.
"""

from __future__ import annotations

import importlib
import io
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec
import pytest

from splitbrain.raftnode import messages, wire
from splitbrain.raftnode.core import recover, step
from tests.support.raftnode import memory_cluster

CURRENT_MODULES = {"messages": messages, "wire": wire}

RELEASE = "9a751d1"
MODULE_NAMES = ("core", "machine", "messages", "rules", "wire")


def import_old_release(directory: Path) -> dict[str, ModuleType]:
    """Extracts and imports the old release, and returns its modules by name. Leaves `sys.modules` unchanged."""
    root = Path(__file__).parents[3]
    result = subprocess.run(["git", "-C", str(root), "archive", RELEASE, "raftnode"], capture_output=True, check=False)
    if result.returncode:
        pytest.skip(f"this clone has no revision {RELEASE}")
    with tarfile.open(fileobj=io.BytesIO(result.stdout)) as archive:
        archive.extractall(directory, filter="data")
    current_modules = _unload_raftnode_modules()
    sys.path.insert(0, str(directory))
    try:
        return {name: importlib.import_module(f"raftnode.{name}") for name in MODULE_NAMES}
    finally:
        sys.path.remove(str(directory))
        _unload_raftnode_modules()
        sys.modules.update(current_modules)


def _unload_raftnode_modules() -> dict[str, ModuleType]:
    names = [name for name in sys.modules if name.partition(".")[0] == "raftnode"]
    return {name: sys.modules.pop(name) for name in names}


class MixedReleases:
    """Patches `recover` and `step` in `memory_cluster`, so that `old_nodes` run the old release."""

    def __init__(self, patch: pytest.MonkeyPatch, directory: Path, old_nodes: set[str]) -> None:
        self.old_nodes = old_nodes
        self.old_modules = import_old_release(directory)
        patch.setattr(memory_cluster, "recover", self.recover)
        patch.setattr(memory_cluster, "step", self.step)

    def recover(self, **arguments: Any) -> Any:
        if arguments["id"] not in self.old_nodes:
            return recover(**arguments)
        del arguments["promised"]
        old_decisions = {"rules": self.old_modules["rules"].RAFT, "machine": self.old_modules["machine"].KEY_VALUE}
        converted = {name: self._to_old(value) for name, value in arguments.items() if name not in old_decisions}
        return self.old_modules["core"].recover(**converted, **old_decisions)

    def step(self, core: Any, event: Any, now: int) -> list[Any]:
        if core.id not in self.old_nodes:
            return step(core, event, now)
        return [self._to_current(effect) for effect in self.old_modules["core"].step(core, self._to_old(event), now)]

    def _to_old(self, value: Any) -> Any:
        return convert(value, CURRENT_MODULES, self.old_modules)

    def _to_current(self, value: Any) -> Any:
        return convert(value, self.old_modules, CURRENT_MODULES)


def convert(value: Any, source: Mapping[str, ModuleType], target: Mapping[str, ModuleType]) -> Any:
    """Converts a value to the other release's types: a message through its encoding, anything else field by field."""
    if isinstance(value, source["messages"].Message):
        wire = source["wire"]
        payload = wire.encode(value)[wire.LENGTH_BYTES :]
        return target["wire"].decode_message(payload, getattr(value, value.__struct_fields__[1]))
    if isinstance(value, msgspec.Struct):
        target_type = getattr(target["messages"], type(value).__name__)
        fields = [name for name in target_type.__struct_fields__ if hasattr(value, name)]
        return target_type(**{name: convert(getattr(value, name), source, target) for name in fields})
    if isinstance(value, tuple | list):
        return type(value)(convert(element, source, target) for element in value)
    return value
