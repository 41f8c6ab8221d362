"""Finds the libraries of the protocol clients that an adapter imports. It cannot be loaded without them."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

from splitbrain.harness.adapters.protocol_clients.catalog import PROTOCOLS
from splitbrain.harness.util.text_files import read_user_text

PUBLIC_MODULE = "splitbrain.protocols"


def list_protocol_libraries(adapter_file: Path) -> list[str]:
    """Searches the adapter's file, and the modules that it imports from its folder."""
    names: set[str] = set()
    files = [adapter_file]
    for file in files:
        new_names = set(_iter_imported_names(file)) - names
        names |= new_names
        for name in new_names:
            path = adapter_file.parent.joinpath(*name.split("."))
            files += filter(Path.is_file, (path.with_suffix(".py"), path / "__init__.py"))
    return [
        library
        for entry in PROTOCOLS.values()
        if names & {f"{PUBLIC_MODULE}.{entry.class_name}", f"{PUBLIC_MODULE}.*"}
        for library in entry.libraries
    ]


def _iter_imported_names(file: Path) -> Iterator[str]:
    try:
        nodes = list(ast.walk(ast.parse(read_user_text(file, errors="replace"))))
    except (SyntaxError, ValueError):  # The loader reports these.
        return
    names = []
    for node in nodes:
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module:
            yield node.module
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    yield from names
    if PUBLIC_MODULE in names:  # as in `class MyStore(protocols.S3)`
        yield from (f"{PUBLIC_MODULE}.{node.attr}" for node in nodes if isinstance(node, ast.Attribute))
