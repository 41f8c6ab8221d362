"""The file through which a node's init process hands the stack of a crash to the harness.

It is empty until the node has crashed. Then each line adds or replaces fields of a `NativeStack`. The
lines are Python literals, because importing `json` would slow down each start of a node.

A second file beside it gets a line for each worker that has crashed, across all starts of the node.
"""

from __future__ import annotations

import ast
import os
import re
import subprocess
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.stacks.native_stack import NativeStack
from splitbrain.harness.stacks.traced_process import WORKERS_SUFFIX

DEMANGLER = "c++filt"
DEMANGLER_TIMEOUT_SECONDS = 5.0
# A symbol's version, or what a compiler appends to its copies and parts of a function.
SYMBOL_SUFFIX = re.compile(r"@.*|\.(cold|constprop|isra|llvm|localalias|lto_priv|part|__uniq)(\.\w+)*$")

_PARSER_LOCK = (
    threading.Lock()
)  # Python 3.11.5 to 3.12.1 raise SystemError if two threads parse (CPython issue 106905).


class WorkerCrash(msgspec.Struct, frozen=True):
    status: int
    stack: NativeStack


class StackFile(msgspec.Struct, frozen=True):
    path: Path  # in a private folder

    @property
    def workers_path(self) -> Path:
        return self.path.with_name(self.path.name + WORKERS_SUFFIX)

    def create(self) -> None:
        for path in (self.path, self.workers_path):
            path.write_bytes(b"")
            path.chmod(0o666)  # A container may run as any user.

    def clear(self) -> None:
        self.path.write_bytes(b"")

    def read_worker_crashes(self, offset: int) -> tuple[list[WorkerCrash], int]:
        """Returns the crashes after a byte offset, and the offset for the next call."""
        try:
            if os.stat(f"{self.path}{WORKERS_SUFFIX}").st_size <= offset:  # noqa: PTH116 - Polling must be cheap.
                return [], offset
            lines = self.workers_path.read_bytes()[offset:].split(b"\n")[:-1]
        except FileNotFoundError:
            return [], offset
        crashes = []
        for line in lines:
            with suppress(SyntaxError, TypeError, ValueError):  # The node can write to this file.
                crash = msgspec.convert(_parse_line(line.decode()), WorkerCrash)
                crashes.append(WorkerCrash(crash.status, _demangle_stack(crash.stack)))
        return crashes, offset + sum(len(line) + 1 for line in lines)

    def has_crash(self) -> bool:
        return bool(self._read_lines())

    def read_stack(self) -> NativeStack:
        fields = {"frames": [], "missing": "the node's init process could not save it"}
        for line in self._read_lines():
            with suppress(SyntaxError, TypeError, ValueError):  # It may be cut short.
                fields.update(_parse_line(line))
        try:
            return _demangle_stack(msgspec.convert(fields, NativeStack))
        except msgspec.ValidationError as error:
            return NativeStack((), f"its file was overwritten: {error}")

    def _read_lines(self) -> list[str]:
        try:
            return self.path.read_text(encoding="ascii", errors="replace").splitlines()
        except FileNotFoundError:
            return []


def _parse_line(line: str) -> Any:
    with _PARSER_LOCK:
        return ast.literal_eval(line)


def _demangle_stack(stack: NativeStack) -> NativeStack:
    names = _demangle_names([SYMBOL_SUFFIX.sub("", frame.function or "") for frame in stack.frames])
    pairs = zip(stack.frames, names, strict=True)
    frames = tuple(msgspec.structs.replace(frame, function=name or None) for frame, name in pairs)
    return msgspec.structs.replace(stack, frames=frames)


def _demangle_names(names: list[str]) -> list[str]:
    """Leaves out parameters and Rust's hashes. Without the demangler, the names stay as they are."""
    if not any(name.startswith(("_Z", "_R")) for name in names):
        return names
    command, lines = [DEMANGLER, "--no-params", "--no-verbose"], "\n".join(names) + "\n"
    try:
        return subprocess.check_output(command, input=lines, text=True, timeout=DEMANGLER_TIMEOUT_SECONDS).splitlines()
    except (OSError, subprocess.SubprocessError):
        return names
