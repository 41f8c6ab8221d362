"""Reads a node's standard output and standard error, and finds the error that explains why the node exited."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.nodes.log_patterns import NETWORK_ERROR, PYTHON_FRAME
from splitbrain.harness.nodes.log_scanner import find_errors

STDOUT, STDERR = "stdout.log", "stderr.log"
TAIL_BYTES = 1 << 20  # a log may have gigabytes; the stacks that follow a panic fit into this
TAIL_LINES = 20
QUOTED_LINES = 3
MAX_LINE_LENGTH = 400

# A language runtime prints one of these and then stack traces of any length, so the whole tail is searched for them.
CRASH_LINE = re.compile(
    r"^(panic|fatal error): "  # Go
    r"|^thread .* panicked at "  # Rust
    r"|^Exception in thread \"main\""  # Java
    r"|^terminate called |Assertion .* failed|ERROR: \w+Sanitizer"  # C and C++
)
# Healthy nodes log these too, for example while a peer is down. They count only among the last lines.
FATAL_LEVEL = re.compile(r"\b(fatal|panic|critical|assertion failed)\b", re.IGNORECASE)
ERROR_LEVEL = re.compile(r"\berror\b|\[ERR\]|^[\w.]+(Error|Exception)\b", re.IGNORECASE)
JSON_STACK_TRACE = re.compile(r',\s*"stack(_?trace)?":\s*"(?:[^"\\]|\\.)*"')
TRACEBACK = "Traceback (most recent call last):"
EXCEPTION = re.compile(r"(Caused by: )?[\w.$]+(Error|Exception)\b")


class OutputSpan(msgspec.Struct, frozen=True):
    """The bytes of one file that one process wrote while no fault excused its errors."""

    path: Path
    start: int
    end: int
    served: bool  # whether the process ever accepted connections


class NodeOutput:
    """The output of a node. All processes of the node append to the same files. Any thread may call the methods."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()
        self._earlier_spans: list[OutputSpan] = []
        # These describe the current process.
        self._start_offsets = {STDERR: 0, STDOUT: 0}
        self._excused_from: dict[str, dict[str, int]] = {}  # fault id -> offsets, the earliest first
        self._served = False

    def mark_start(self, *, excused_by: Iterable[str] = ()) -> None:
        """Notes that a new process is about to start, so that older output is not taken for its own."""
        with self._lock:
            sizes = self._sizes()
            self._earlier_spans += self._current_spans(sizes)
            self._start_offsets, self._served = sizes, False
            self._excused_from = dict.fromkeys(excused_by, sizes)

    def mark_serving(self) -> None:
        self._served = True

    def excuse_errors(self, fault_id: str) -> None:
        """Excuses all further errors of the current process: it may notice a fault long after the fault has ended."""
        with self._lock:
            self._excused_from.setdefault(fault_id, self._sizes())

    def withdraw_excuse(self, fault_id: str) -> None:
        """Undoes `excuse` for a fault that has not affected the current process after all."""
        with self._lock:
            self._excused_from.pop(fault_id, None)

    def unexcused_spans(self) -> list[OutputSpan]:
        """Returns the parts of the output so far that the log oracle must check."""
        with self._lock:
            return self._earlier_spans + self._current_spans(self._sizes())

    def _current_spans(self, sizes: Mapping[str, int]) -> list[OutputSpan]:
        ends = next(iter(self._excused_from.values()), sizes)
        return [
            OutputSpan(self._folder / name, start, ends[name], self._served)
            for name, start in self._start_offsets.items()
            if start < ends[name]
        ]

    def _sizes(self) -> dict[str, int]:
        paths = {name: self._folder / name for name in (STDERR, STDOUT)}
        return {name: path.stat().st_size if path.exists() else 0 for name, path in paths.items()}

    def last_lines(self) -> tuple[str, list[str]]:
        """Returns the name and the last lines of standard error, or of standard output if standard error is empty."""
        for name in (STDERR, STDOUT):
            if lines := self._read_lines(name):
                return name, lines[-TAIL_LINES:]
        return "", []

    def exit_details(self) -> dict[str, Any]:
        """Returns the fields of a `process-exited` event that come from the output."""
        details: dict[str, Any] = {"last_lines": self.last_lines()[1]}
        for name in (STDERR, STDOUT):
            lines = self._read_lines(name)
            if (error := find_first_error(lines)) is not None:
                details["first_error"] = error
                if frame := _frame_of(error, lines):
                    details["error_frame"] = frame
                break
        return details

    def logged_errors(self) -> list[str]:
        """Returns the errors that the current process has logged, in order, except for those of the network."""
        errors = []
        for name in (STDERR, STDOUT):
            lines = self._read_lines(name)
            for index, line in enumerate(lines):
                if not line.startswith((" ", "\t")) and any(
                    p.search(line) for p in (CRASH_LINE, FATAL_LEVEL, ERROR_LEVEL)
                ):
                    errors.append(_whole_message(lines, index))
        return [error for error in errors if not NETWORK_ERROR.search(error)]

    def _read_lines(self, name: str) -> list[str]:
        try:
            with (self._folder / name).open("rb") as file:
                size = file.seek(0, os.SEEK_END)
                file.seek(max(self._start_offsets[name], size - TAIL_BYTES))
                return file.read().decode(errors="replace").splitlines()
        except FileNotFoundError:
            return []


def find_first_error(lines: Sequence[str]) -> str | None:
    """Returns the line that most probably says why a process exited, or None if no line looks like an error."""
    # Indented lines belong to stack traces, which must not push the error out of the last lines.
    unindented = [index for index, line in enumerate(lines) if not line.startswith((" ", "\t"))]
    last = unindented[-TAIL_LINES:]
    if len(last) >= 2 and lines[last[-2]] == TRACEBACK:  # Python also logs harmless ones, but ends with the fatal one
        return _whole_message(lines, last[-1])
    if (crash := next((index for index in unindented if CRASH_LINE.search(lines[index])), None)) is not None:
        return _whole_message(lines, crash)
    fatal = [index for index in last if FATAL_LEVEL.search(lines[index])]
    errors = [index for index in last if ERROR_LEVEL.search(lines[index])]
    # A node may log errors that it copes with before the one that ends it, which often comes with an exception.
    with_exception = [index for index in errors if index + 1 < len(lines) and EXCEPTION.match(lines[index + 1])]
    messages = [_whole_message(lines, index) for index in fatal or (*with_exception, *errors)]
    # Until its end, a node may also complain about its peers.
    return next((message for message in messages if not NETWORK_ERROR.search(message)), next(iter(messages), None))


def _whole_message(lines: Sequence[str], index: int) -> str:
    """Returns a line together with its continuation: the message of a Rust panic or of a logged exception."""
    message = JSON_STACK_TRACE.sub("", lines[index].rstrip())
    following = lines[index + 1] if index + 1 < len(lines) else ""
    if message.endswith(":") or following.lstrip().startswith("what():") or EXCEPTION.match(following):
        message += f" {following.strip()}"
    if (cause := _root_cause(lines, index + 2)) is not None and cause not in message:
        message += f" {cause}"
    return " ".join(message.split())[:MAX_LINE_LENGTH]


def _root_cause(lines: Sequence[str], start: int) -> str | None:
    """Returns the last cause in the Java stack trace at `start`. The outer exception often says nothing specific."""
    cause = None
    for index in range(start, len(lines)):
        if lines[index].startswith("Caused by: "):
            cause = lines[index]
        elif not lines[index].startswith("\t"):
            break
    return cause


def _frame_of(error: str, lines: Sequence[str]) -> str | None:
    """Returns the place that the stack trace of an error names, if that kind of trace is known."""
    text = "\n".join([*lines, ""])
    _, has_traceback, traceback = text.rpartition(TRACEBACK)
    if has_traceback and error in traceback and (frame := re.search(PYTHON_FRAME, traceback)):
        return frame[1]
    content = text.encode()
    return next((report.frame for report in find_errors(content, 0, len(content)) if report.message in error), None)


def quote_output(details: Mapping[str, Any], separator: str = "; ") -> str | None:
    """Quotes the first error, or else the last lines, of `exit_details`. Returns None if the node wrote nothing."""
    last_lines = [JSON_STACK_TRACE.sub("", line)[:MAX_LINE_LENGTH] for line in details.get("last_lines", ())]
    error = details.get("first_error")
    if error is None:
        return f"its last lines: {' / '.join(last_lines[-QUOTED_LINES:])}" if last_lines else None
    if CRASH_LINE.search(error) or not last_lines or " ".join(last_lines[-1].split()) in error:
        return f"its first error: {error}"
    # A logged error may be harmless, and the real cause may be the last line, without a telling word.
    return f"its first error: {error}{separator}its last line: {last_lines[-1]}"
