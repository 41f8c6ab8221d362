"""Keeps the module names of earlier releases importable.

An earlier name gives the current module itself and not a copy, so each class exists once, however a program imports it.
For example, `checker.history` is `splitbrain.checker.history`.
"""

from __future__ import annotations

import importlib
import importlib.util
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

HARNESS = "splitbrain.harness."
SHIPPED_STORES = (
    "etcd",
    "mariadb",
    "nats_jetstream",
    "ovsdb",
    "patroni",
    "pysyncobj_store",
    "rabbitmq",
    "redis_sentinel",
    "zookeeper",
)
REMOVED_PACKAGES = (HARNESS + "systems", HARNESS + "engine")
# Users subclass the shipped adapters, or copy them together with their imports.
MOVED_HARNESS_MODULES = {
    **{f"systems.{store}": f"adapters.stores.{store}" for store in SHIPPED_STORES},
    "systems.loading": "adapters.loader",
    "systems.maelstrom": "adapters.maelstrom.adapter",
    "systems.maelstrom_node": "adapters.maelstrom.node",
    "systems.maelstrom_services": "adapters.maelstrom.services",
    "systems.requests": "adapters.builtin.operation_http_requests",
    "systems.splitbrain": "adapters.builtin.adapter",
    "systems.splitbrain_clients": "adapters.builtin.client",
    "systems.system": "adapters.api",
    "engine.node_image": "containers.node_image",  # for `python -m`
}


class AliasImporter:
    """An import finder and loader that maps earlier module names to current ones.

    It does not derive from the classes of `importlib.abc`: importing them would slow down the start of every process.
    """

    def __init__(self, current_name: Callable[[str], str | None], removed_packages: Sequence[str] = ()) -> None:
        """`removed_packages` become empty packages, because Python imports the parent of an alias first."""
        self._current_name = current_name
        self._removed_packages = removed_packages

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname in self._removed_packages:
            return ModuleSpec(fullname, None, is_package=True)
        name = self._current_name(fullname)
        if name is None or (spec := importlib.util.find_spec(name)) is None:
            return None
        return ModuleSpec(fullname, self, origin=spec.origin, loader_state=spec)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Leaves it to Python to create a placeholder, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None  # noqa: S101 - `find_spec` has made it
        sys.modules[module.__name__] = importlib.import_module(module.__spec__.loader_state.name)

    def get_code(self, fullname: str) -> CodeType:
        """Returns the current module's code, so that `python -m` works with the earlier name."""
        alias = self.find_spec(fullname, None)
        assert alias is not None  # noqa: S101 - only called for a module that was found
        code: CodeType = alias.loader_state.loader.get_code(alias.loader_state.name)
        return code


def alias_moved_harness_modules() -> None:
    current_names = {HARNESS + earlier: HARNESS + current for earlier, current in MOVED_HARNESS_MODULES.items()}
    sys.meta_path.insert(0, AliasImporter(current_names.get, REMOVED_PACKAGES))


def alias_top_level_package(package: str) -> None:
    """Makes `package.x` another name for `splitbrain.package.x`, at any depth."""

    def current_name(name: str) -> str | None:
        if name.startswith(f"{package}.") and not name.endswith(".__main__"):
            return f"splitbrain.{name}"
        return None

    sys.meta_path.insert(0, AliasImporter(current_name))
