"""Checks a JSON lines history while it is still being written, in the manner of `tail -f`.

A violation is reported as soon as it is proved. Otherwise the check ends when the file has not grown for a while, on
Ctrl-C, or when the parent process exits.
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from .budget import Budget
from .check import Interrupted, check
from .check_history_file import INTERRUPTED_REASON
from .formats import input_limits
from .formats.fast_history_parser import has_jepsen_independent_tuples
from .formats.history_loader import split_key_from_value
from .formats.jsonl import convert_nan_or_infinity_to_string
from .formats.tabular.rows_to_history import ResultFields, rename_aliased_fields
from .history import INVOKE, NEMESIS, OK, History, HistoryError, get_event_process
from .models.base import Model, ModelError
from .models.catalog import find_models_supporting_functions, infer_model_name, make_model
from .models.operation_name_aliases import normalize_function_name
from .models.versioned_key_value import Versioned
from .report_ignored_input import NEMESIS_EVENTS, Ignored, IgnoredKind
from .streaming import Checker
from .value_interning import TOO_DEEP, enforce_nesting_limit
from .verdict import INVALID, UNKNOWN, Verdict

_POLL_SECONDS = 0.05
# During a Splitbrain run the file is polled less often, to leave more CPU time to the nodes under test.
_POLL_SECONDS_FOR_RUN = 0.25
_READ_BLOCK_BYTES = 1 << 20
_WORKLOAD_FIELD = b'"workload":"'
_MAX_SAMPLE_EVENTS = 1000
"""The number of events that suffice to guess the model, or to find out whether values contain keys."""
_MODELS_GUESSED_AT_END = frozenset({"queue"})
"""The models that are guessed only at the end of the file, because the last operations can still rule them out.

For example, a final `drain` shows that a queue is not meant to be FIFO.
"""
_COMPARED_BYTES = 64
"""This many of the most recently read bytes are read again on each poll. They differ if the file was rewritten."""
_END_OF_BATCH = (0, b"")
"""Yielded in place of a line after each batch of lines and each empty poll, so that progress can be reported."""


class FollowProgress(NamedTuple):
    """The progress of checking a growing history file.

    `operations` counts the operations invoked so far. `lag` counts the events that cannot be checked yet, because an
    earlier operation is still running.
    """

    operations: int
    lag: int


class FollowOptions(NamedTuple):
    """Specifies which file to follow, and when to stop.

    If `model` is None, it is guessed from the functions in the history. Following ends when the file has not grown for
    `idle_seconds`, or when the process `parent_pid` has exited.
    """

    path: Path
    model: Model | None
    workload: str | None = None
    idle_seconds: float = 5.0
    parent_pid: int | None = None
    allow_torn_tail: bool = False
    # True if the values are [key, value] pairs, as in Jepsen's independent-key tests. A file is first checked with
    # `keyed=False`. If that finds a violation and the values look like pairs, the file is checked again with
    # `keyed=True`.
    keyed: bool = False


def check_growing_history_file(
    options: FollowOptions, budget: Budget | None = None, watch: Callable[[FollowProgress], None] | None = None
) -> Verdict:
    """Checks a history file while it grows, like `tail -f`, and returns the verdict.

    Returns early as soon as a violation is proved. `watch` is called periodically with the progress.

    Raises:
        HistoryError: The history is malformed, or the file was truncated or replaced before any violation was found.
        OSError: The file cannot be opened.
        Interrupted: The user pressed Ctrl-C. The exception holds the verdict on the events so far.
    """
    feeder = _LineFeeder(options, budget)
    with options.path.open("rb") as file:
        growing_file = _GrowingFile(options, file)
        try:
            for line, text in growing_file.read_lines():
                if not text:  # An empty string marks the end of the lines that are available so far.
                    if watch is not None and feeder.checker is not None:
                        watch(FollowProgress(feeder.checker.operations, feeder.checker.lag))
                elif feeder.feed_line(line, text) is not None:
                    if _should_restart_with_keys(options, line):
                        return check_growing_history_file(options._replace(keyed=True), budget, watch)
                    return feeder.finish()
        except KeyboardInterrupt:
            # Ctrl-C may have come while the writer was in the middle of a line, so only warn if the last line is
            # incomplete.
            feeder.feed_partial_line(growing_file, is_writer_done=False)
            verdict = feeder.finish_after_interrupt()
            if verdict.verdict == INVALID and _should_restart_with_keys(options, growing_file.line_count):
                verdict = check_growing_history_file(options._replace(keyed=True, idle_seconds=0.0), budget)
            raise Interrupted(verdict) from None
        if growing_file.was_replaced:
            return _conclude_after_file_replaced(feeder, growing_file.line_count)
        # An incomplete last line is normally an error. But if following stopped because the parent process exited, the
        # writer may have been in the middle of that line. The line then causes only a warning.
        feeder.feed_partial_line(growing_file, is_writer_done=not growing_file.has_parent_exited)
    verdict = feeder.finish()
    if verdict.verdict == INVALID and _should_restart_with_keys(options, growing_file.line_count):
        return check_growing_history_file(options._replace(keyed=True), budget, watch)
    return verdict


def _should_restart_with_keys(options: FollowOptions, line_count: int) -> bool:
    """Checks whether the file's values look like Jepsen's [key, value] pairs, but were treated as plain values.

    That mistake can cause a false violation, so the caller then checks the file again, key by key. Only the first lines
    of the file are examined.
    """
    if options.keyed:
        return False
    with options.path.open("rb") as file:
        numbered_lines = enumerate(islice(file, min(line_count, _MAX_SAMPLE_EVENTS)), 1)
        events = [_parse_event(line, text, options.model) for line, text in numbered_lines if text.strip()]
    return has_jepsen_independent_tuples(History.from_events(events).columns)


def _conclude_after_file_replaced(feeder: _LineFeeder, line_count: int) -> Verdict:
    """Ends the check after the followed file was truncated or replaced.

    Returns an invalid verdict if the lines read so far prove a violation. Otherwise raises `HistoryError`.
    """
    message = f"the file was truncated or replaced after {line_count} lines: --follow needs a file that only grows"
    with contextlib.suppress(HistoryError, ModelError):
        verdict = feeder.finish()
        if verdict.verdict == INVALID:
            verdict.warnings = [*verdict.warnings, message]
            return verdict
    raise HistoryError(message)


class _LineFeeder:
    """Parses lines and feeds them to a `Checker`.

    If the user named no model, events are buffered until there are enough to guess the model.
    """

    def __init__(self, options: FollowOptions, budget: Budget | None) -> None:
        self._options = options
        self._budget = budget
        self._workloads: set[str] = set()
        self._warnings: list[str] = []
        self._result_fields = ResultFields()
        # If the user named no model, the next four attributes collect the information that is needed to guess one.
        self._buffered_events: list[tuple[int, dict[str, Any]]] = []
        self._open_arguments: dict[str, Any] = {}  # Maps each process to the argument of its open operation.
        self._functions: set[str] = set()
        self._candidate_models: list[str] = []  # The names of the models that support every function seen so far.
        # The name of the one workload to check, encoded as JSON. `feed_line` searches each raw line for these bytes, to
        # skip other workloads without parsing them. Another program might encode the name differently, so this shortcut
        # is used only for files that Splitbrain writes.
        self._encoded_workload: bytes | None = None
        if options.parent_pid is not None and options.workload is not None:
            self._encoded_workload = json.dumps(options.workload, ensure_ascii=False).encode()
        self.checker: Checker | None = None
        if options.model is not None:
            self.checker = Checker(options.model, budget)

    def feed_line(self, line: int, text: bytes) -> Verdict | None:
        """Processes one line. Returns a verdict once a violation has been proved."""
        if self._encoded_workload and _WORKLOAD_FIELD in text and self._encoded_workload not in text:
            return None
        event = self._result_fields.apply(_parse_event(line, text, self._options.model))
        if self._options.keyed:
            event = dict(split_key_from_value(event))
        workload = event.get("workload")
        if isinstance(workload, str) and workload:
            self._workloads.add(workload)
        if self._options.workload is not None:
            if workload != self._options.workload:
                return None
        elif len(self._workloads) > 1:
            names = ", ".join(sorted(self._workloads))
            raise HistoryError(f"it has several workloads ({names}): choose one with --workload", line)
        if self.checker is not None:
            return self.checker.feed(event, line)
        self._buffered_events.append((line, event))
        model_name = self._guess_model(event)
        if model_name is None:
            return None
        return self._start_checker(make_model(model_name))

    def _guess_model(self, event: dict[str, Any]) -> str | None:
        """Tries to guess the model from the events so far, of which `event` is the newest.

        Returns the name of the model, or None if more events are needed.
        """
        if event.get("type") == INVOKE and isinstance(event.get("f"), str) and event["f"] not in self._functions:
            self._functions.add(event["f"])
            previous_candidates = self._candidate_models
            self._candidate_models = find_models_supporting_functions(self._functions)
            fits_no_model = not self._candidate_models and not self._functions <= Versioned.functions
            if len(previous_candidates) == 1 and fits_no_model:
                # Stop guessing: only one model fit the earlier operations, and no model fits once this operation is
                # included. Return the model that fit until now. It will reject this operation with an error that names
                # it.
                return previous_candidates[0]
        has_enough_events = self._track_result(event) or len(self._buffered_events) == _MAX_SAMPLE_EVENTS
        candidates = self._candidate_models
        if has_enough_events and len(candidates) == 1 and candidates[0] not in _MODELS_GUESSED_AT_END:
            return infer_model_name(self._buffered_history())
        return None

    def _track_result(self, event: dict[str, Any]) -> bool:
        """Returns True if the event is an "ok" completion with a real result, rather than a copy of the argument.

        The caller waits for such an event before it guesses the model, because some models can be told apart only by
        their results. For an invocation, this method stores the argument and returns False.
        """
        process = str(get_event_process(event))
        value = event.get("value")
        if event.get("type") == INVOKE:
            self._open_arguments[process] = value
            return False
        argument = self._open_arguments.pop(process, None)
        return event.get("type") == OK and (argument is None or (value is not None and value != argument))

    def _buffered_history(self) -> History:
        return History.paired(self._buffered_events)

    def _start_checker(self, model: Model) -> Verdict | None:
        self.checker = Checker(model, self._budget)
        verdict = None
        for line, event in self._buffered_events:
            verdict = self.checker.feed(event, line)
        self._buffered_events.clear()
        return verdict

    def feed_partial_line(self, growing_file: _GrowingFile, *, is_writer_done: bool) -> None:
        """Processes the text after the file's last newline.

        An incomplete event in that text is an error only if `is_writer_done` is true.
        """
        text = growing_file.partial_line
        if not text.strip():
            return
        line = growing_file.line_count + 1
        try:
            json.loads(text, parse_constant=convert_nan_or_infinity_to_string)
        except (ValueError, RecursionError) as error:
            problem = f"expected one JSON object per line, this is {text[:40]!r} ({error})"
            if is_writer_done and not self._options.allow_torn_tail:
                raise HistoryError(
                    f"the file is truncated: {problem} (--allow-torn-tail ignores an incomplete end)", line
                ) from None
            self._warnings.append(f"line {line}: the file is truncated, its last event is ignored: {problem}")
        else:
            self.feed_line(line, text)

    def finish(self) -> Verdict:
        """Returns the verdict on all lines that were fed."""
        if self.checker is None and self._functions:
            history = self._buffered_history()
            model = make_model(infer_model_name(history))
            verdict = check(history, model, self._budget)
            nemesis_lines = [line for line, event in self._buffered_events if get_event_process(event) == NEMESIS]
            if nemesis_lines:
                verdict.ignored.append(Ignored(IgnoredKind.EVENT, NEMESIS_EVENTS, len(nemesis_lines), nemesis_lines[0]))
        elif self.checker is None or not self.checker.operations:
            raise HistoryError("it has no operations: expected at least one invoke")
        else:
            verdict = self.checker.finish()
        verdict.warnings = [*self._warnings, *verdict.warnings]
        return verdict

    def finish_after_interrupt(self) -> Verdict:
        """Like `finish`, but returns an unknown verdict instead of raising if no operation has arrived yet."""
        if self._buffered_events or (self.checker is not None and self.checker.operations):
            return self.finish()
        return Verdict(verdict=UNKNOWN, reason=INTERRUPTED_REASON, warnings=self._warnings)


def _parse_event(line: int, text: bytes, model: Model | None) -> dict[str, Any]:
    try:
        event = json.loads(text, parse_constant=convert_nan_or_infinity_to_string)
        enforce_nesting_limit(event, depth=0)
    except RecursionError:
        raise HistoryError(TOO_DEEP, line) from None
    except ValueError as error:
        problem = f"expected one JSON object per line, this is {text[:40]!r} ({error})"
        if line == 1:
            problem += "; --follow reads no other format"
        raise HistoryError(problem, line) from None
    if not isinstance(event, dict):
        raise HistoryError(f"expected one JSON object per line, this is {text[:40]!r}", line)
    rename_aliased_fields(event)
    if isinstance(event.get("f"), str):
        event["f"] = normalize_function_name(event["f"], model)
    return event


class _GrowingFile:
    """Reads the lines of a file while another process appends to it."""

    def __init__(self, options: FollowOptions, file: BinaryIO) -> None:
        self.line_count = 0
        self.partial_line = b""  # the text after the last newline
        self.has_parent_exited = False
        self.was_replaced = False
        self._options = options
        self._file = file
        self._last_bytes_read = b""

    def read_lines(self) -> Iterator[tuple[int, bytes]]:
        """Yields (line number, text) for each complete line as it appears.

        Also yields `_END_OF_BATCH` after each batch of lines. Stops when the file has been idle for too long, when it
        is replaced, or when the parent process exits.
        """
        last_growth_time = time.monotonic()
        while not self._detect_replacement():
            block = self._file.read(_READ_BLOCK_BYTES)
            if block:
                last_growth_time = time.monotonic()
                yield from self._split_block(block)
                continue
            yield _END_OF_BATCH
            parent_pid = self._options.parent_pid
            self.has_parent_exited = parent_pid is not None and os.getppid() != parent_pid
            if self.has_parent_exited or time.monotonic() - last_growth_time >= self._options.idle_seconds:
                return
            time.sleep(_POLL_SECONDS if parent_pid is None else _POLL_SECONDS_FOR_RUN)

    def _split_block(self, block: bytes) -> Iterator[tuple[int, bytes]]:
        """Splits newly read bytes into lines, and yields (line number, text) for each non-blank one.

        An unfinished last line is kept in `partial_line` until more bytes arrive.
        """
        self._last_bytes_read = (self._last_bytes_read + block)[-_COMPARED_BYTES:]
        if len(self.partial_line) + len(block.partition(b"\n")[0]) > input_limits.MAX_LINE_BYTES:
            raise input_limits.make_line_too_long_error(self.line_count + 1)
        if b"\n" not in block:
            self.partial_line += block
            return
        *complete_lines, rest = (self.partial_line + block).split(b"\n")
        # The incomplete line from the previous read is now part of `complete_lines`. Forget it before the loop, so that
        # it is not processed a second time if Ctrl-C interrupts the loop.
        self.partial_line = b""
        for text in complete_lines:
            self.line_count += 1
            if text.strip():
                yield self.line_count, text
        self.partial_line = rest
        yield _END_OF_BATCH

    def _detect_replacement(self) -> bool:
        """Checks whether the file was truncated, rewritten or replaced, and stores the answer in `was_replaced`.

        Deleting the file does not count, so a deleted file is still followed.
        """
        offset = self._file.tell() - len(self._last_bytes_read)
        if os.pread(self._file.fileno(), len(self._last_bytes_read), offset) != self._last_bytes_read:
            self.was_replaced = True
        with contextlib.suppress(FileNotFoundError):
            if not os.path.samestat(self._options.path.stat(), os.fstat(self._file.fileno())):
                self.was_replaced = True
        return self.was_replaced
