"""Follows a history that is still being written (JSON lines): the verdict as soon as it is decided, or when the file ends.

A file ends when nothing was added for a while, on Ctrl-C, or when the process that started this one is gone.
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
from .command import INTERRUPTED_REASON
from .formats import limits
from .formats.fast_reader import has_key_value_pairs
from .formats.files import split_key_from_value
from .formats.jsonl import constant_to_edn
from .formats.tabular.rows import ResultFields, rename_fields
from .history import NEMESIS, History, HistoryError, event_process
from .ignored import NEMESIS_EVENTS, Ignored, IgnoredKind
from .models.aliases import normalize_function_name
from .models.base import Model, ModelError
from .models.catalog import infer_model_name, make_model, models_for_functions
from .models.versioned import Versioned
from .streaming import Checker
from .values import TOO_DEEP, require_shallow
from .verdict import INVALID, UNKNOWN, Verdict

_POLL_SECONDS = 0.05
_POLL_SECONDS_FOR_RUN = 0.25  # a run shares the machine with its nodes, and larger batches take less CPU time
_BLOCK = 1 << 20
_WORKLOAD_FIELD = b'"workload":"'
_ENOUGH = 1000
"""So many events wait at most for an answer that shows which model they are of."""
_READ_TO_THE_END = frozenset({"queue"})
"""Models that the last operations may rule out: a final `drain` says that nobody promised an order."""
_COMPARED = 64
"""So many bytes before the place up to which a file was read are looked at again: they differ where it was written anew."""


class FollowProgress(NamedTuple):
    """How far somebody who follows is: operations that were invoked, and events that wait for an older operation to end."""

    operations: int
    lag: int


class FollowOptions(NamedTuple):
    """What is followed, and how long nothing may be added to it before it is at its end; `model` None: found by functions.

    `parent` is the process that asked: when it is gone, the file is at its end.
    """

    path: Path
    model: Model | None
    workload: str | None = None
    idle_seconds: float = 5.0
    parent_pid: int | None = None
    allow_torn_tail: bool = False
    keyed: bool = False  # its values are [key, value]: found out where they seem to break a promise


def follow_file(
    following: FollowOptions, budget: Budget | None = None, watch: Callable[[FollowProgress], None] | None = None
) -> Verdict:
    """The verdict on a growing file: invalid as soon as that is proved, else what `check` says of all that was written.

    When the file ends, a last line that lacks its end counts if it is a whole event. A torn one is refused as `check_file`
    refuses it, but where somebody stopped waiting (Ctrl-C, the parent's end) it is still being written: a warning.

    Raises `HistoryError` as `check_file` does, and for a file that was truncated or replaced before it proved a violation;
    `OSError` where there is no such file; and `Interrupted` on Ctrl-C, with the verdict on what was written by then.
    """
    reader = _Reader(following, budget)
    with following.path.open("rb") as file:
        growing = _Growing(following, file)
        try:
            for line, text in growing.lines():
                if line == 0:
                    if watch is not None and reader.checker is not None:
                        watch(FollowProgress(reader.checker.operations, reader.checker.lag))
                elif reader.take(line, text) is not None:
                    if not following.keyed and _has_keys(following, line):
                        return follow_file(following._replace(keyed=True), budget, watch)
                    return reader.finish()
        except KeyboardInterrupt:
            reader.take_tail(growing, waited=False)
            found = reader.so_far()
            if found.verdict == INVALID and not following.keyed and _has_keys(following, growing.number):
                found = follow_file(following._replace(keyed=True, idle_seconds=0.0), budget)
            raise Interrupted(found) from None
        if growing.replaced:
            return _proved_before(reader, growing.number)
        reader.take_tail(growing, waited=not growing.left)
    verdict = reader.finish()
    if verdict.verdict == INVALID and not following.keyed and _has_keys(following, growing.number):
        return follow_file(following._replace(keyed=True), budget, watch)
    return verdict


def _has_keys(following: FollowOptions, lines: int) -> bool:
    """Whether these lines of a file, or the first ones of many, hold values with their keys, as `check` finds it out."""
    with following.path.open("rb") as file:
        numbered = enumerate(islice(file, min(lines, _ENOUGH)), 1)
        events = [_event(number, text, following.model) for number, text in numbered if text.strip()]
    return has_key_value_pairs(History.from_events(events).columns)


def _proved_before(reader: _Reader, lines: int) -> Verdict:
    """The violation that the lines of a file prove that was then truncated or replaced; nothing else is known of it."""
    sentence = f"the file was truncated or replaced after {lines} lines: --follow needs a file that only grows"
    with contextlib.suppress(HistoryError, ModelError):
        verdict = reader.finish()
        if verdict.verdict == INVALID:
            verdict.warnings = [*verdict.warnings, sentence]
            return verdict
    raise HistoryError(sentence)


class _Reader:
    """Feeds lines to a checker; before its model is known they wait."""

    def __init__(self, following: FollowOptions, budget: Budget | None) -> None:
        self._following, self._budget = following, budget
        self._waiting: list[tuple[int, dict[str, Any]]] = []
        self._asked: dict[Any, Any] = {}
        self._functions: set[str] = set()
        self._fitting: list[str] = []  # the models that know all of these
        self._workloads: set[str] = set()
        self._warnings: list[str] = []
        self._result_fields = ResultFields()
        # A run writes its history in one known way, so the lines of other workloads need not be parsed.
        self._own_workload: bytes | None = None
        if following.parent_pid is not None and following.workload is not None:
            self._own_workload = json.dumps(following.workload, ensure_ascii=False).encode()
        self.checker = None if following.model is None else Checker(following.model, budget)

    def take(self, line: int, text: bytes) -> Verdict | None:
        """Takes one line; the verdict if it is decided."""
        if self._own_workload and _WORKLOAD_FIELD in text and self._own_workload not in text:
            return None
        event = self._result_fields.apply(_event(line, text, self._following.model))
        event = dict(split_key_from_value(event)) if self._following.keyed else event
        workload = event.get("workload")
        if isinstance(workload, str) and workload:
            self._workloads.add(workload)
        if self._following.workload is not None:
            if workload != self._following.workload:
                return None
        elif len(self._workloads) > 1:
            several = ", ".join(sorted(self._workloads))
            raise HistoryError(f"it has several workloads ({several}): choose one with --workload", line)
        if self.checker is not None:
            return self.checker.feed(event, line)
        self._waiting.append((line, event))
        if event.get("type") == "invoke" and isinstance(event.get("f"), str) and event["f"] not in self._functions:
            self._functions.add(event["f"])
            before, self._fitting = self._fitting, models_for_functions(self._functions)
            if len(before) == 1 and not self._fitting and not self._functions <= Versioned.functions:
                return self._begin(make_model(before[0]))  # which says what it does not know
        tells = self._tells(event) or len(self._waiting) == _ENOUGH
        if tells and len(self._fitting) == 1 and self._fitting[0] not in _READ_TO_THE_END:
            return self._begin(make_model(infer_model_name(self._history())))
        return None

    def _tells(self, event: dict[str, Any]) -> bool:
        """Whether an event has an answer, and not only what was asked once more: then its model can be chosen."""
        process, value = str(event_process(event)), event.get("value")
        if event.get("type") == "invoke":
            self._asked[process] = value
            return False
        asked = self._asked.pop(process, None)
        return event.get("type") == "ok" and (asked is None or (value is not None and value != asked))

    def _history(self) -> History:
        """What was read so far, while it waits for its model."""
        return History.from_events([event for _, event in self._waiting], [line for line, _ in self._waiting])

    def take_tail(self, growing: _Growing, *, waited: bool) -> None:
        """Takes what stands behind the last line's end; `waited`: long enough that nobody writes on."""
        if not growing.torn.strip():
            return
        line = growing.number + 1
        try:
            json.loads(growing.torn, parse_constant=constant_to_edn)
        except (ValueError, RecursionError) as error:
            what = f"expected one JSON object per line, this is {growing.torn[:40]!r} ({error})"
            if waited and not self._following.allow_torn_tail:
                raise HistoryError(
                    f"the file is truncated: {what} (--allow-torn-tail ignores an incomplete end)", line
                ) from None
            self._warnings.append(f"line {line}: the file is truncated, its last event is ignored: {what}")
        else:
            self.take(line, growing.torn)

    def finish(self) -> Verdict:
        """The verdict on all that was taken."""
        if self.checker is None and self._functions:
            history = self._history()
            model = make_model(infer_model_name(history))
            verdict = check(history, model, self._budget)
            nemesis = [line for line, event in self._waiting if event_process(event) == NEMESIS]
            if nemesis:
                verdict.ignored.append(Ignored(IgnoredKind.EVENT, NEMESIS_EVENTS, len(nemesis), nemesis[0]))
        elif self.checker is None or not self.checker.operations:
            raise HistoryError("it has no operations: expected at least one invoke")
        else:
            verdict = self.checker.finish()
        verdict.warnings = [*self._warnings, *verdict.warnings]
        return verdict

    def so_far(self) -> Verdict:
        """The same where somebody stopped waiting, maybe for the first operation."""
        if self._waiting or (self.checker is not None and self.checker.operations):
            return self.finish()
        return Verdict(verdict=UNKNOWN, reason=INTERRUPTED_REASON, warnings=self._warnings)

    def _begin(self, model: Model) -> Verdict | None:
        self.checker = Checker(model, self._budget)
        verdict = None
        for line, event in self._waiting:
            verdict = self.checker.feed(event, line)
        self._waiting.clear()
        return verdict


def _event(line: int, text: bytes, model: Model | None) -> dict[str, Any]:
    try:
        event = json.loads(text, parse_constant=constant_to_edn)
        require_shallow(event, depth=0)
    except RecursionError:
        raise HistoryError(TOO_DEEP, line) from None
    except ValueError as error:
        only = "; --follow reads no other format" if line == 1 else ""
        raise HistoryError(f"expected one JSON object per line, this is {text[:40]!r} ({error}){only}", line) from None
    if not isinstance(event, dict):
        raise HistoryError(f"expected one JSON object per line, this is {text[:40]!r}", line)
    rename_fields(event)
    if isinstance(event.get("f"), str):
        event["f"] = normalize_function_name(event["f"], model)
    return event


class _Growing:
    """The lines of a file that is being written: how many there were (`number`), and what follows the last one's end (`torn`).

    `left`: whoever asked is gone. `replaced`: the file no longer begins with what was read, or its name leads to another one.
    """

    def __init__(self, following: FollowOptions, file: BinaryIO) -> None:
        self.number, self.torn = 0, b""
        self.left = self.replaced = False
        self._following, self._file = following, file
        self._end = b""  # the last bytes that were read

    def lines(self) -> Iterator[tuple[int, bytes]]:
        """The whole lines with their numbers, from 1, as they are written; number 0 now and then: nothing new."""
        quiet_since = time.monotonic()
        while not self._is_another():
            block = self._file.read(_BLOCK)
            if block:
                quiet_since = time.monotonic()
                self._end = (self._end + block)[-_COMPARED:]
                if len(self.torn) + len(block.partition(b"\n")[0]) > limits.MAX_LINE_BYTES:
                    raise limits.long_line_error(self.number + 1)
                if b"\n" not in block:
                    self.torn += block
                    continue
                *whole, rest = (self.torn + block).split(b"\n")
                self.torn = b""  # Ctrl-C among the lines before it: then it is not the next
                for line in whole:
                    self.number += 1
                    if line.strip():
                        yield self.number, line
                self.torn = rest
                yield 0, b""
                continue
            yield 0, b""
            parent = self._following.parent_pid
            self.left = parent is not None and os.getppid() != parent
            if self.left or time.monotonic() - quiet_since >= self._following.idle_seconds:
                return
            time.sleep(_POLL_SECONDS if parent is None else _POLL_SECONDS_FOR_RUN)

    def _is_another(self) -> bool:
        """Whether the file was truncated, written anew, or replaced by another of its name; one that is removed stays."""
        place = self._file.tell() - len(self._end)
        if os.pread(self._file.fileno(), len(self._end), place) != self._end:
            self.replaced = True
        with contextlib.suppress(FileNotFoundError):
            named = self._following.path.stat()
            self.replaced |= not os.path.samestat(named, os.fstat(self._file.fileno()))
        return self.replaced
