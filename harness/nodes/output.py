"""Reads a node's standard output and standard error, and finds the error that explains why the node exited."""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.harness.nodes.crash_kinds import CRASH_SIGNALS, find_exit_signal, get_last_line
from splitbrain.harness.nodes.crash_start import JUST_BEFORE_NS, find_announcement, select_errors
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from splitbrain.harness.nodes.crashes.record import CrashKind, Source
from splitbrain.harness.nodes.crashes.runtimes.hs_err import read_frame_lines
from splitbrain.harness.nodes.error_lines import (
    ANSI_COLOUR_CODE,
    CRASH_LINE,
    FATAL_LEVEL,
    JSON_STACK_TRACE,
    NETWORK_ERROR,
    TAIL_LINES,
    find_first_error,
    join_error_lines,
    looks_like_error,
    shorten_for_quoting,
)
from splitbrain.harness.nodes.log_times import LogTimeIndex
from splitbrain.harness.util.secrets.masking import mask_secrets, mask_secrets_in_data
from splitbrain.harness.util.units import NEVER_NS

STDOUT, STDERR = "stdout.log", "stderr.log"
# How much of the end of a log is read, since a whole log can be gigabytes long. This is enough to hold a panic and the
# stack traces that follow it.
TAIL_BYTES = 1 << 20
MAX_HANDLER_BYTES = 128 << 10  # Other threads may go on logging while a crash handler runs.
# A plain line that is older than this at an exit has nothing to do with it.
LAST_LINE_SECONDS = 1.0
QUOTING_DETAILS = ("last_lines", "first_error")
QUOTED_LINES = 3
LEAD_IN_LINES = 2
LEAD_IN_MATCH_LENGTH = 20
MAX_LINE_LENGTH = 400
# The Antithesis SDK prints this because Splitbrain asks for its output. It must not pass for a node's last words.
SDK_GREETING = re.compile(r'Assertion output will be sent to: ".*"\n{1,2}')


class OutputSpan(msgspec.Struct, frozen=True):
    """A byte range of a node's stdout or stderr file, all of it from one process."""

    path: Path
    start: int
    end: int
    served: bool  # `served` is true if the process ever accepted connections.
    exposed_to: tuple[str, ...] = ()  # see `NodeOutput.mark_exposure`
    is_shutdown: bool = False  # It was written while the cluster was being shut down.
    process: int = 0  # see `NodeOutput.process`; 0 in the runs of earlier releases


class CrashStart(NamedTuple):
    """The moment at which a crash handler has announced its signal."""

    signal: int
    log: str
    offset: int
    at_ns: int | None  # on the cluster's clock; None if the line is too new to have a time
    exposed_to: list[str]


class NodeOutput:
    """Reads a node's stdout and stderr files, which collect its output across restarts.

    Methods may be called from any thread.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()
        self._earlier_spans: list[OutputSpan] = []
        # The following attributes describe the node's current process.
        self.process = 1  # It grows with each start.
        self._start_offsets = {STDERR: 0, STDOUT: 0}
        self._exposure_offsets: dict[str, dict[str, int]] = {}  # for each fault, the sizes of the files at its start
        self._has_served = False

    def mark_start(self, *, exposed_to: Iterable[str] = ()) -> None:
        """Records that a new process is about to start, so that older output is not attributed to that process."""
        with self._lock:
            sizes = self._read_file_sizes()
            self._earlier_spans += self._list_current_spans(sizes)
            self.process += 1
            self._start_offsets, self._has_served = sizes, False
            self._exposure_offsets = dict.fromkeys(exposed_to, sizes)

    def mark_serving(self) -> None:
        self._has_served = True

    def mark_exposure(self, fault_id: str) -> None:
        """Records that a fault makes calls of the process fail from now on.

        The exposure lasts until the process exits, because a process may notice a fault long after it has ended.
        """
        with self._lock:
            self._exposure_offsets.setdefault(fault_id, self._read_file_sizes())

    def withdraw_exposure(self, fault_id: str) -> None:
        with self._lock:
            self._exposure_offsets.pop(fault_id, None)

    def list_spans(self) -> list[OutputSpan]:
        with self._lock:
            return self._earlier_spans + self._list_current_spans(self._read_file_sizes())

    def is_current(self, span: OutputSpan) -> bool:
        return span.start >= self._start_offsets[span.path.name]

    def _list_current_spans(self, sizes: Mapping[str, int]) -> list[OutputSpan]:
        exposure_offsets = next(iter(self._exposure_offsets.values()), sizes)
        spans = []
        for name, start in self._start_offsets.items():
            path, middle = self._folder / name, exposure_offsets[name]
            unexposed = OutputSpan(path, start, middle, self._has_served, process=self.process)
            spans.append(unexposed)
            spans.append(replace(unexposed, start=middle, end=sizes[name], exposed_to=tuple(self._exposure_offsets)))
        return [span for span in spans if span.start < span.end]

    def _read_file_sizes(self) -> dict[str, int]:
        paths = {name: self._folder / name for name in (STDERR, STDOUT)}
        return {name: path.stat().st_size if path.exists() else 0 for name, path in paths.items()}

    def last_lines(self) -> tuple[str, list[str]]:
        """Returns the name and the last lines of standard error, or of standard output if standard error is empty."""
        for name in (STDERR, STDOUT):
            if lines := self._read_tail_of_current_process(name):
                return name, lines[-TAIL_LINES:]
        return "", []

    def find_crash_start(self) -> CrashStart | None:
        """Returns None unless the current process has announced a crash."""
        found = (find_announcement(self._folder / name, start) for name, start in self._start_offsets.items())
        if not (line := next(filter(None, found), None)):
            return None
        name = line.path.name
        with self._lock:
            exposed_to = [fault for fault, sizes in self._exposure_offsets.items() if sizes[name] <= line.offset]
        at_ns = LogTimeIndex(self._folder).time_of_byte(name, line.offset)
        return CrashStart(line.signal, name, line.offset, at_ns, exposed_to)

    def exit_details(self, seconds_since_exit: float = 0.0, start: CrashStart | None = None) -> dict[str, Any]:
        """Collects clues to why the node exited: its last output, from which `read_crash` reads the crash."""
        sizes = self._read_file_sizes()
        crash_offsets = {start.log: start.offset + 1} if start else sizes
        times = LogTimeIndex(self._folder)
        seen_ns = [times.time_of_byte(name, offset - 1) for name, offset in crash_offsets.items() if offset]
        since_ns = max(filter(None, seen_ns), default=NEVER_NS) - JUST_BEFORE_NS
        output: list[dict[str, Any]] = []
        for name, size in sizes.items():
            end = min(size, crash_offsets.get(name, size) + MAX_HANDLER_BYTES)
            crash_offset = _locate_crash_start(start, name, times) if start else end
            if lines := self._read_tail_of_current_process(name, end=end):
                before = self._read_tail_of_current_process(name, times.size_before(name, since_ns), crash_offset)
                errors = select_errors(before) + select_errors(
                    self._read_tail_of_current_process(name, crash_offset, end)
                )
                is_fresh = self._was_written_at_exit(name, seconds_since_exit)
                output.append({"lines": lines, "is_fresh": is_fresh, "errors": errors})
        details = {"output": output, "process": self.process, **quote_output(output)}
        if frames := next(filter(None, (read_frame_lines(each["lines"], self._folder) for each in output)), None):
            details["jvm_frames"] = frames
        return details

    def has_reported_trap(self) -> bool:
        """Returns whether Go's runtime has ended the current process because of SIGTRAP."""
        return any("SIGTRAP: trace trap" in self._read_tail_of_current_process(name) for name in (STDERR, STDOUT))

    def _was_written_at_exit(self, name: str, seconds_since_exit: float) -> bool:
        return time.time() - (self._folder / name).stat().st_mtime < seconds_since_exit + LAST_LINE_SECONDS

    def logged_errors(self) -> list[str]:
        """Returns the errors that the current process has logged, in order, except for network errors."""
        errors = []
        for name in (STDERR, STDOUT):
            lines = self._read_tail_of_current_process(name)
            for index, line in enumerate(lines):
                if not line.startswith((" ", "\t")) and looks_like_error(line):
                    errors.append(join_error_lines(lines, index))
        return [error for error in errors if not NETWORK_ERROR.search(error)]

    def _read_tail_of_current_process(self, name: str, start: int = 0, end: int | None = None) -> list[str]:
        try:
            with (self._folder / name).open("rb") as file:
                end = file.seek(0, os.SEEK_END) if end is None else end
                start = file.seek(max(start, self._start_offsets[name], end - TAIL_BYTES))
                text = file.read(max(0, end - start)).decode(errors="replace")
                return SDK_GREETING.sub("", text).splitlines()
        except FileNotFoundError:
            return []


def _locate_crash_start(start: CrashStart, name: str, times: LogTimeIndex) -> int:
    """A handler may announce its crash on standard error, while the log goes on in standard output."""
    return start.offset if name == start.log else times.size_before(name, start.at_ns or NEVER_NS)


def quote_output(output: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Returns what an exit event keeps of its streams: the `last_lines`, and the `first_error` if there is one."""
    details: dict[str, Any] = {"last_lines": next((stream["lines"][-TAIL_LINES:] for stream in output), [])}
    errors = (find_first_error(stream["lines"]) for stream in output)
    if (error := next((each for each in errors if each is not None), None)) is not None:
        details["first_error"] = error
    return details


def mask_exit_details(details: Mapping[str, Any]) -> dict[str, Any]:
    """`exit_details` keeps secrets, since exits are judged by it. This returns a copy to show or store."""
    masked = {
        key: mask_secrets_in_data(_strip_colours(value)) if key in QUOTING_DETAILS else value
        for key, value in details.items()
        if key != "output"
    }
    if "crash" in details:
        masked["crash"] = {
            key: value if key == "kind" else mask_secrets_in_data(value) for key, value in details["crash"].items()
        }
    return masked


def _strip_colours(value: object) -> object:
    if isinstance(value, list):
        return list(map(_strip_colours, value))
    return ANSI_COLOUR_CODE.sub("", value) if isinstance(value, str) else value


def quote_exit(fields: Mapping[str, Any]) -> str:
    """Returns the line that most probably says why the node exited, or "" if it gave no reason."""
    crash = read_crash(fields)
    # Nothing shows which of the two it was.
    if crash.source is Source.EARLIER_ERROR and not crash.site and crash.last_words[-1] not in crash.message:
        return f"{crash.message} (and then: {crash.last_words[-1]})"
    return crash.message


def find_whole_line(fields: Mapping[str, Any]) -> str:
    """Returns the line that a crash's message quotes, however long it is."""
    lines = _list_lines_up_to_message(fields, read_crash(fields).message)
    return JSON_STACK_TRACE.sub("", lines[-1]) if lines else ""


def find_lead_in(fields: Mapping[str, Any]) -> str:
    """Returns the lines just before a crash report that give its reason, as a logger's do before it panics.

    A panic or an assertion has a message of its own, so only a fatal line can belong to it.
    """
    crash = read_crash(fields)
    if crash.source is not Source.CRASH_REPORT:
        return ""
    has_own_message = crash.kind is not CrashKind.ABORT or CRASH_LINE.search(crash.message)
    lines = _list_lines_up_to_message(fields, crash.message)
    before = [JSON_STACK_TRACE.sub("", line) for line in lines[-LEAD_IN_LINES - 1 : -1]]
    return "\n".join(line for line in before if not has_own_message or FATAL_LEVEL.search(line))


def _list_lines_up_to_message(fields: Mapping[str, Any], message: str) -> list[str]:
    """A message may be joined from several lines, so a short match will do if no long one is found."""
    for length, stream in product((MAX_LINE_LENGTH, LEAD_IN_MATCH_LENGTH), fields.get("output", ()) if message else ()):
        lines = [ANSI_COLOUR_CODE.sub("", line) for line in stream["lines"] if line.strip()]
        for index in reversed(range(len(lines))):
            if message[:length] in " ".join(lines[index].split()):
                return lines[: index + 1]
    return []


def summarize_node_output(details: Mapping[str, Any], separator: str = "; ") -> str | None:
    """Returns a node's first error, or else its last output lines, as text for a message.

    `details` is the result of `exit_details`. Returns None if the node wrote nothing.
    """
    crash = read_crash(details)
    quote, details = mask_secrets(crash.message), mask_exit_details(details)
    if crash.source is Source.CRASH_REPORT or len(crash.gist) > 1:
        return f"its first error: {quote}"
    has_clue = quote or looks_like_error(get_last_line(details)) or "SIG" in get_last_line(details)
    if not has_clue and find_exit_signal(details.get("code")) in CRASH_SIGNALS:
        return "it logged no reason"
    last_lines = [JSON_STACK_TRACE.sub("", line)[:MAX_LINE_LENGTH] for line in details.get("last_lines", ())]
    error = details.get("first_error")
    if quote and quote != error and quote not in map(shorten_for_quoting, last_lines[-1:]):
        return f"its last words: {quote}"
    if error is None and not last_lines:
        return None
    if error is None:
        return f"its last lines: {' / '.join(last_lines[-QUOTED_LINES:])}"
    if not last_lines or " ".join(last_lines[-1].split()) in error:
        return f"its first error: {error}"
    # Quote the last line as well. The first error may have been harmless, and the real reason for the exit may be in a
    # last line that does not look like an error.
    return f"its first error: {error}{separator}its last line: {last_lines[-1]}"
