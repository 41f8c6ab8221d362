"""Defines `ClientProgram`, which lets an adapter use an external program as the store's client.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import copy
import inspect
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from splitbrain.harness.adapters.api import Node, System
from splitbrain.harness.adapters.watch_api import WATCH_METHOD


class ClientProgram:
    """An external program that acts as the store's client. Declare it with `client = ClientProgram(...)`."""

    def __init__(
        self,
        command: Sequence[object],
        *,
        operations: Sequence[str],
        make: Sequence[object] = (),
        folder: str | Path = ".",
        arguments: Callable[[Any, Node, Any], Sequence[object]] | None = None,
        from_source: bool = False,
    ) -> None:
        """Declares the program.

        Args:
            command: the command that starts the program.
            operations: the names of the operations that the program supports, such as ["read", "write", "cas"].
            make: the command that builds the program before each run.
            folder: the working directory of both commands, relative to the adapter's file.
            arguments: a function `(adapter, node, nodes)` that returns extra command line arguments.
            from_source: True if the program is part of the store's `repository`, and should be of the revision under
                test. `folder` is then relative to that repository.
        """
        if not _is_list(command) or not command:
            raise TypeError(f'the command of ClientProgram is {command!r}; it must be a list of words: ["./client"]')
        if not _is_list(make):
            raise TypeError(f'`make` of ClientProgram is {make!r}; it must be a list of words: ["go", "build"]')
        if not _is_list(operations) or not operations or not all(isinstance(name, str) for name in operations):
            raise TypeError(f'`operations` of ClientProgram is {operations!r}; it must be a list: ["read", "write"]')
        if WATCH_METHOD in {name.replace("-", "_") for name in operations}:
            raise TypeError(
                f"a client program cannot watch, since it sends one response for each request: write {WATCH_METHOD}"
                " as a method of the adapter (docs/watches.md)"
            )
        if arguments is not None and not callable(arguments):
            raise TypeError(
                f"`arguments` of ClientProgram is {arguments!r}; it must be a function (self, node, nodes)."
                " Fixed arguments belong in the command"
            )
        self.command = [str(word) for word in command]
        self.operations = frozenset(name.replace("-", "_") for name in operations)
        self.make = [str(word) for word in make]
        self.folder = Path(folder)
        self.arguments = arguments
        self.from_source = from_source

    def __set_name__(self, adapter_class: type, _name: str) -> None:
        if self.from_source:
            return
        # Resolve the program's folder relative to the file that declares the program. A subclass of the adapter in
        # another folder then still finds the program.
        self.folder = Path(inspect.getfile(adapter_class)).parent / self.folder

    def build_command_line(self, system: System, node: Node, nodes: Sequence[Node]) -> list[str]:
        """Returns the command line for a client of `node`. Exceptions from the `arguments` callback propagate."""
        arguments = self.arguments(system, node, nodes) if self.arguments else []
        if not _is_list(arguments):
            raise TypeError(f"`arguments` of ClientProgram returned {arguments!r}; it must return a list of words")
        return [*self.command, *map(str, arguments)]

    def list_files(self) -> list[str]:
        """Returns the files that appear in the commands that build and start the client program.

        These files count as part of the adapter. So if one changes, the cached result of checking the adapter is
        discarded.
        """
        paths = {os.path.normpath(self.folder / word) for word in (*self.command, *self.make)}
        # Use `os.path.isfile`, because `Path.is_file` raises an error if a command line argument is too long to be a
        # file name.
        return sorted(filter(os.path.isfile, paths))


def _is_list(value: object) -> bool:
    return isinstance(value, list | tuple)


def find_client_program(system: System) -> ClientProgram | None:
    """Returns the adapter's `client` attribute if it is a `ClientProgram`, and None otherwise.

    An adapter may have an unrelated attribute of that name.
    """
    program = getattr(type(system), "client", None)
    if not isinstance(program, ClientProgram):
        return None
    if program.from_source:
        program = copy.copy(program)
        program.folder = system.source / program.folder
    return program
