"""Gives tests access to the repository: its parsed Python modules, their imports, and the list of its files."""

from __future__ import annotations

import ast
import functools
import gc
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib.util import resolve_name
from pathlib import Path

import pytest

from splitbrain.checker.garbage_collection import pause_cycle_collector

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("raftnode", "checker", "workloads", "harness")
DEVELOPMENT_FOLDERS = ("tests", "benchmarks")


@dataclass(frozen=True)
class Import:
    module: str  # This is the absolute name, but without the prefix `splitbrain.` of our own packages.
    names: tuple[str, ...]  # The tuple is empty for a plain `import module`.
    line: int


@dataclass(frozen=True)
class Module:
    name: str  # This is the dotted name. An `__init__.py` has the name of its package.
    path: Path
    text: str
    tree: ast.Module

    @property
    def relative_path(self) -> str:
        return self.path.relative_to(ROOT).as_posix()

    @property
    def package(self) -> str:
        return self.name.split(".")[0]

    @functools.cached_property
    def nodes(self) -> tuple[ast.AST, ...]:
        """All nodes of the syntax tree. They are cached because a dozen tests iterate over them."""
        return tuple(ast.walk(self.tree))

    @functools.cached_property
    def imports(self) -> tuple[Import, ...]:
        parent_package = self.name if self.path.name == "__init__.py" else self.name.rpartition(".")[0]
        return tuple(_find_imports(self.nodes, parent_package))


def _find_imports(nodes: Iterable[ast.AST], parent_package: str) -> Iterator[Import]:
    def absolute_name(name: str) -> str:
        return resolve_name(name, parent_package).removeprefix("splitbrain.")

    for node in nodes:
        match node:
            case ast.Import():
                for alias in node.names:
                    yield Import(absolute_name(alias.name), (), node.lineno)
            case ast.ImportFrom():
                names = tuple(alias.name for alias in node.names)
                yield Import(absolute_name("." * node.level + (node.module or "")), names, node.lineno)
            case ast.Call(func=ast.Attribute(attr="import_module"), args=[ast.Constant(value=str(name)), *_]):
                yield Import(absolute_name(name), (), node.lineno)


@functools.cache
def parse_modules(*folders: str) -> tuple[Module, ...]:
    """Parses every Python file below the folders. The default is all packages, the tests and the benchmarks."""
    folders = folders or (*PACKAGES, *DEVELOPMENT_FOLDERS)
    gc.collect()  # Unclosed files of earlier tests would not be reported once they are frozen.
    with pause_cycle_collector():
        modules = tuple(_parse_module(path) for folder in folders for path in sorted((ROOT / folder).rglob("*.py")))
        gc.freeze()  # The trees stay cached, and each full collection would take seconds to scan them.
    return modules


@functools.cache
def _parse_module(path: Path) -> Module:
    name = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
    text = path.read_text(encoding="utf-8")
    return Module(name, path, text, ast.parse(text))


@functools.cache
def _product_module_names() -> frozenset[str]:
    return frozenset(module.name for module in parse_modules(*PACKAGES))


@functools.cache
def _reexported_names() -> frozenset[str]:
    """Returns the dotted names that an `__init__.py` re-exports, such as `checker.check`."""
    return frozenset(
        f"{module.name}.{name}"
        for module in parse_modules(*PACKAGES)
        if module.path.name == "__init__.py"
        for statement in module.imports
        for name in statement.names
    )


def imported_product_modules(module: Module) -> Iterator[tuple[str, int]]:
    """Yields the name of each module of the product that `module` imports, with the line number of the import.

    `from package import submodule` counts as an import of the submodule. A re-exported name, as in
    `from checker import check`, counts as an import of the package.
    """
    submodule_names = _product_module_names() - _reexported_names()
    for statement in module.imports:
        full_names = [f"{statement.module}.{name}" for name in statement.names]
        submodules = [name for name in full_names if name in submodule_names]
        for name in submodules or [statement.module]:
            if name in _product_module_names():
                yield name, statement.line


@functools.cache
def repository_files() -> tuple[str, ...]:
    """Returns the relative paths of all tracked files, and of the untracked files that git does not ignore."""
    command = ["git", "-C", str(ROOT), "ls-files", "--cached", "--others", "--exclude-standard"]
    listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return tuple(path for path in sorted(set(listing.splitlines())) if (ROOT / path).is_file())


def find_tool_or_skip(name: str) -> str:
    """Returns the path of a development tool such as ruff. Skips the current test if the tool is not installed."""
    path = shutil.which(name, path=Path(sys.executable).parent) or shutil.which(name)
    if path is None:
        pytest.skip(f"{name} is not installed; ./splitbrain selftest installs it")
    return path
