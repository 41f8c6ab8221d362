"""Checks a JSON lines history while it is still being written, in the manner of `tail -f`.

A violation is reported as soon as it is proved. Otherwise the check ends when the file has not grown for a while, on
Ctrl-C, or when the parent process exits.

The incremental `Checker` only decides when to stop. The verdict comes from `check_file`, as it does without `--follow`.
But it is not valid while an operation is open: the writer may only have paused, and its response may be wrong.
The checker's own verdict counts only if the file is gone or exceeds the budget, or if a run started this process.
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import msgspec

from .budget import Budget
from .check import Interrupted
from .file_check import INTERRUPTED_REASON, TIME, check_file
from .formats import input_limits
from .formats.field_roles import FieldRoles
from .formats.history_loader import normalize_event, split_key_from_value
from .formats.http_status import is_http_status_field_name
from .formats.jsonl import convert_nan_or_infinity_to_string
from .formats.reader_helpers import is_transaction, is_two_element_list
from .formats.tabular.rows import ResultFields
from .history import INVOKE, NEMESIS, OK, History, HistoryError, get_event_process
from .models.base import Model, ModelError
from .models.catalog import find_models_supporting_functions, infer_model_name, make_model
from .models.operation_name_aliases import normalize_function_name
from .questions import InputError
from .streaming import Checker
from .text_decoding import is_utf8
from .untested_history import NOTHING_TESTED
from .value_interning import MAX_NESTING, TOO_DEEP, enforce_nesting_limit
from .verdict import INVALID, UNKNOWN, VALID, Verdict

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
    `idle_seconds`, or when the process `parent_pid` has exited. The other options are those of `check_file`.
    """

    path: Path
    model: Model | None
    workload: str | None = None
    idle_seconds: float = 5.0
    parent_pid: int | None = None
    allow_torn_tail: bool = False
    init: Any = None
    model_options: Mapping[str, Any] | None = None
    fields: Mapping[str, str] | None = None
    order: str | None = None
    format: str | None = None
    workers: int | None = None
    witness_file: str | Path | None = None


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
    if options.format not in {None, "jsonl"}:
        raise HistoryError(f"--follow reads only JSON lines, not {options.format}")
    feeder = _LineFeeder(options, budget)
    with options.path.open("rb") as file:
        growing_file = _GrowingFile(options, file)
        try:
            for line, text in growing_file.read_lines():
                if not text:  # An empty string marks the end of the lines that are available so far.
                    if watch is not None and feeder.checker is not None:
                        watch(FollowProgress(feeder.checker.operations, feeder.checker.lag))
                elif feeder.feed_line(line, text) and (verdict := _confirm_alarm(options, budget, feeder)):
                    return verdict
        except KeyboardInterrupt:
            feeder.feed_partial_line(growing_file)
            verdict = Verdict(verdict=UNKNOWN, reason=INTERRUPTED_REASON)
            if feeder.has_events:
                # Ctrl-C may have come while the writer was in the middle of a line.
                verdict = _conclude(options._replace(allow_torn_tail=True), budget, feeder)
            raise Interrupted(verdict) from None
        if growing_file.was_replaced:
            return _conclude_after_file_replaced(feeder, growing_file.line_count)
        feeder.feed_partial_line(growing_file)
    verdict = _conclude(options, budget, feeder)
    if verdict.verdict == VALID and feeder.open_lines and options.parent_pid is None:
        return verdict.downgrade_to_unknown(
            f"the operation of line {min(feeder.open_lines.values())} was still open when the file had not grown for "
            f"{options.idle_seconds:g} s: raise --idle, or omit --follow if the file is complete"
        )
    return verdict


def _confirm_alarm(options: FollowOptions, budget: Budget | None, feeder: _LineFeeder) -> Verdict | None:
    """Checks the file so far, after the feeder found a violation or an error. Returns None to keep following."""
    if options.parent_pid is not None:
        return feeder.finish()
    try:
        verdict = _conclude(options._replace(allow_torn_tail=True), budget, feeder)
    except InputError as error:
        is_malformed = isinstance(error, HistoryError) and (error.line is not None or error.answers)
        if is_malformed or (error.answers and feeder.error is None):
            raise
    else:
        # Another model than the feeder's may accept the history once it is complete.
        if verdict.verdict == INVALID and feeder.error is None and not _is_other_model(verdict, feeder):
            return verdict
    feeder.error = feeder.error or HistoryError("the history cannot be checked event by event")
    return None


def _is_other_model(verdict: Verdict, feeder: _LineFeeder) -> bool:
    return feeder.checker is None or verdict.model not in {"", feeder.checker.model.name}


def _conclude(options: FollowOptions, budget: Budget | None, feeder: _LineFeeder) -> Verdict:
    if options.parent_pid is not None:
        return feeder.finish()
    verdict = Verdict(verdict=UNKNOWN, reason="the file was deleted")
    if options.path.exists():
        verdict = check_file(
            options.path,
            options.model,
            options.init,
            "jsonl",
            budget,
            allow_torn_tail=options.allow_torn_tail,
            workload=options.workload,
            options=options.model_options,
            workers=options.workers,
            witness_file=options.witness_file,
            order=options.order,
            fields=options.fields,
        )
    is_undecided = verdict.verdict == UNKNOWN and not verdict.reason.endswith(NOTHING_TESTED)
    if not is_undecided or feeder.error is not None or _is_other_model(verdict, feeder):
        return verdict
    streamed = feeder.finish()
    if streamed.verdict == UNKNOWN or any(is_http_status_field_name(ignored.name) for ignored in streamed.ignored):
        return verdict
    streamed.warnings.append(f"the file was checked only event by event, not as a whole: {verdict.reason}")
    return streamed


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
        self._fields = FieldRoles(options.fields)
        self._has_keys_in_values = False
        # The events before the first read, which shows whether the values are Jepsen's [key, value] pairs.
        self._events_before_read: list[tuple[int, dict[str, Any]]] | None = []
        self.has_events = False
        self.open_lines: dict[str, int] = {}  # The line of each process's invocation that has no completion yet.
        self.error: InputError | None = None  # Why no more events are fed.
        if options.order == TIME:
            self.error = HistoryError("a later line may have an earlier time")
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

    def feed_line(self, line: int, text: bytes) -> bool:
        """Processes one line. Returns True if it shows a violation, or sets `error`."""
        if self._encoded_workload and _WORKLOAD_FIELD in text and self._encoded_workload not in text:
            return False
        event = self._result_fields.apply(_parse_event(line, text, self._options.model, self._fields))
        self.has_events = True
        self._track_open_operation(line, event)
        if self.error is not None:
            return False
        try:
            return any(self._feed_event(*numbered) for numbered in self._release_events(line, event))
        except InputError as error:
            self.error = error
            return True

    def _track_open_operation(self, line: int, event: dict[str, Any]) -> None:
        process = str(get_event_process(event))
        if event.get("type") != INVOKE:
            self.open_lines.pop(process, None)
        elif process != NEMESIS and self._options.workload in {None, str(event.get("workload"))}:
            self.open_lines[process] = line

    def _release_events(self, line: int, event: dict[str, Any]) -> list[tuple[int, dict[str, Any]]]:
        """Holds events back for as long as all their values may be [key, value] pairs, and returns those to feed."""
        held = self._events_before_read
        if held is None or get_event_process(event) == NEMESIS:
            return [(line, event)]
        held.append((line, event))
        is_pair = is_two_element_list(event.get("value")) and event.get("key") is None and not event.get("workload")
        may_be_keyed = is_pair or (len(held) > 1 and event.get("type") != INVOKE)
        if is_pair and event.get("f") == "read":
            self._has_keys_in_values = event["value"][1] is None
        elif may_be_keyed and len(held) < _MAX_SAMPLE_EVENTS and not is_transaction(event.get("value")):
            return []
        self._events_before_read = None
        return held

    def _feed_event(self, line: int, event: dict[str, Any]) -> Verdict | None:
        if self._has_keys_in_values:
            event = dict(split_key_from_value(event))
        event = self._fields.resolve_event(event, line)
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
        return self._start_checker(model_name)

    def _guess_model(self, event: dict[str, Any]) -> str | None:
        """Tries to guess the model from the events so far, of which `event` is the newest.

        Returns the name of the model, or None if more events are needed.
        """
        if event.get("type") == INVOKE and isinstance(event.get("f"), str) and event["f"] not in self._functions:
            self._functions.add(event["f"])
            self._candidate_models = find_models_supporting_functions(self._functions)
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

    def _start_checker(self, model_name: str) -> Verdict | None:
        model = make_model(model_name, self._options.init, **(self._options.model_options or {}))
        self.checker = Checker(model, self._budget)
        verdict = None
        for line, event in self._buffered_events:
            verdict = self.checker.feed(event, line)
        self._buffered_events.clear()
        return verdict

    def feed_partial_line(self, growing_file: _GrowingFile) -> None:
        """Processes the text after the file's last newline."""
        text = growing_file.partial_line
        if not text.strip():
            return
        line = growing_file.line_count + 1
        try:
            json.loads(text, parse_constant=convert_nan_or_infinity_to_string)
        except (ValueError, RecursionError) as error:
            problem = f"expected one JSON object per line, this is {text[:40]!r} ({error})"
            self._warnings.append(f"line {line}: the file is truncated, its last event is ignored: {problem}")
        else:
            self.feed_line(line, text)

    def finish(self) -> Verdict:
        """Returns the verdict on all lines that were fed."""
        if self.error is not None:
            raise self.error
        held, self._events_before_read = self._events_before_read, None
        for line, event in held or ():
            self._feed_event(line, event)
        if self.checker is None and self._functions:
            self._start_checker(infer_model_name(self._buffered_history()))
        if self.checker is None or not self.checker.operations:
            raise HistoryError("it has no operations: expected at least one invoke")
        verdict = self.checker.finish()
        verdict.warnings = [*self._warnings, *verdict.warnings]
        return verdict


def _decode_json(text: bytes) -> Any:
    try:
        return msgspec.json.decode(text)
    except ValueError:  # Python's decoder is slower, but it also takes NaN and a byte order mark.
        return json.loads(text, parse_constant=convert_nan_or_infinity_to_string)


def _parse_event(line: int, text: bytes, model: Model | None, fields: FieldRoles) -> dict[str, Any]:
    try:
        event = _decode_json(text)
        if text.count(b"[") + text.count(b"{") > MAX_NESTING:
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
    event = fields.rename_event(event)
    if not event.get("workload"):  # A run's events are in the standard form already.
        event = normalize_event(event)
    if isinstance(event.get("f"), str):
        event["f"] = normalize_function_name(event["f"], model)
    return dict(event)


class _GrowingFile:
    """Reads the lines of a file while another process appends to it."""

    def __init__(self, options: FollowOptions, file: BinaryIO) -> None:
        self.line_count = 0
        self.partial_line = b""  # the text after the last newline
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
            has_parent_exited = parent_pid is not None and os.getppid() != parent_pid
            if has_parent_exited or time.monotonic() - last_growth_time >= self._options.idle_seconds:
                return
            time.sleep(_POLL_SECONDS if parent_pid is None else _POLL_SECONDS_FOR_RUN)

    def _split_block(self, block: bytes) -> Iterator[tuple[int, bytes]]:
        """Splits newly read bytes into lines, and yields (line number, text) for each non-blank one.

        An unfinished last line is kept in `partial_line` until more bytes arrive.
        """
        if not self._last_bytes_read and not is_utf8(block[:4]):
            raise HistoryError("--follow reads only UTF-8: write the file in that encoding, or omit --follow")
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
