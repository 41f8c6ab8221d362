"""Histories: what clients asked and were answered, paired, ordered and found well formed.

An event is a mapping as one line of `history.jsonl` holds it; an operation (`Op`) is an invocation with its completion.
Order is the order of the events, never that of their times: times of one recorder can be equal, times of several
machines can't be compared at all, and an interval that is too narrow accuses an innocent store. Opinions about what an
operation means do not live here (`checker/models/`), nor do files (`checker/formats/`).
"""

from __future__ import annotations

import importlib
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from pathlib import Path
from typing import Any, overload

import msgspec
import numpy as np

from .columns import (
    EXTRA_FIELDS,
    FAIL_CODE,
    FIELDS,
    INFO_CODE,
    NAMED_PROCESS_BASE,
    NEVER,
    OK_CODE,
    UNKNOWN,
    Columns,
    ColumnsBuilder,
)
from .ignored import Ignored
from .values import TOO_DEEP, Integers, short_repr, thaw
from .values import freeze as freeze  # noqa: PLC0414 - most modules take it from here

INVOKE, OK, FAIL, INFO = "invoke", "ok", "fail", "info"
TYPES = (INVOKE, OK, FAIL, INFO)
NEMESIS = "nemesis"
"""The process whose events are no operations of a client."""


class HistoryError(ValueError):
    """A history that is not well formed: says where (`line`, from 1), what is wrong and what was expected."""

    def __init__(self, problem: str, line: int | None = None) -> None:
        super().__init__(problem if line is None else f"line {line}: {problem}")
        self.problem = problem
        self.line = line


class Op(msgspec.Struct, frozen=True, kw_only=True):
    """One operation: what was asked (`value`), and what is known of its answer (`type`, `result`).

    `invoked` and `returned` are places in the order of events; `returned` is None for an operation that never
    returned (`info`), which may take effect at any time after its invocation, or never. `line` is where its invocation
    stands in the file that it was read from.

    `fields` and `result_fields` hold the extra fields of the invocation and of the completion, such as `if_match` or
    `etag`; they are None if there are none. A table's row is both events, and all its extra columns are in `fields`.
    Only a successful operation has a `result`. If another completion carries a value that is not the argument once
    more, that value is `result_fields["value"]`.
    """

    process: int | str
    f: str
    key: Hashable = None
    value: Any = None
    type: str = INFO
    result: Any = None
    error: Any = None
    invoked: int
    returned: int | None = None
    invoke_index: int | None = None
    return_index: int | None = None
    invoke_time: int | None = None
    return_time: int | None = None
    node: str | None = None
    op: str | None = None
    workload: str = ""  # which of a run's workloads asked, where there are several
    line: int | None = None
    fields: Mapping[str, Any] | None = None
    result_fields: Mapping[str, Any] | None = None

    def as_dict(self) -> dict[str, Any]:
        """The operation as JSON: `invoke_index` and `return_index` are its events' `i`, times are in nanoseconds."""
        parts = {name: getattr(self, name) for name in self.__struct_fields__ if name not in _NOT_TOLD}
        return parts | {name: extra for name in EXTRA_FIELDS if (extra := getattr(self, name))}


_NOT_TOLD = frozenset({"invoked", "returned", "workload", "line", *EXTRA_FIELDS})


class _Open(msgspec.Struct):
    """An invocation that waits for its completion."""

    position: int
    line: int | None
    event: Mapping[str, Any]


class EventPairer:
    """Pairs events as they come, and refuses the first one that breaks a rule of well-formed histories.

    The rules: a process has at most one open operation; a completion belongs to an open invocation of the same
    function; indices grow. A process may continue after an `info`. That operation stays open for ever, so it may also
    take effect after the process's later operations.
    """

    def __init__(self) -> None:
        self.position = 0
        self.open: dict[Any, _Open] = {}
        self._index: int | None = None

    def add_event(self, event: Mapping[str, Any], line: int | None = None) -> Op | None:
        """Takes the next event and returns the operation that it completes, if it does; what it refuses changes nothing.

        Events of the nemesis are skipped. Raises `HistoryError`.
        """
        if type(event) is not dict and not isinstance(event, Mapping):
            raise HistoryError(f"an event must be a map, this is {_short(event)}", line)
        process = event_process(event)
        if process == NEMESIS:
            return None
        if not isinstance(process, int | str) or isinstance(process, bool) or process == "":
            raise HistoryError(f'an event needs a "process" (a number or a name), this one has {_short(process)}', line)
        kind = event.get("type")
        if kind is None:
            raise HistoryError(f'an event needs a "type", one of {", ".join(TYPES)}', line)
        if kind not in TYPES:
            raise HistoryError(f"unknown type {_short(kind)}, expected one of {', '.join(TYPES)}", line)
        index = self._checked_index(event, line)
        time = event.get("t", event.get("time"))
        if time is not None and (not isinstance(time, int | float) or isinstance(time, bool)):
            raise HistoryError(f"the time of an event must be a number of nanoseconds, this is {_short(time)}", line)
        completed = None
        if kind == INVOKE:
            self._invoke(process, _Open(self.position, line, event))
        else:
            completed = self._complete(process, self.position, line, event)
        self._index = index
        self.position += 1
        return completed

    def unfinished_operations(self) -> list[Op]:
        """The operations whose completion never came, in the order of their invocations."""
        left = sorted(self.open.items(), key=lambda item: item[1].position)
        return [_operation(process, start, None, INFO, {}) for process, start in left]

    def _checked_index(self, event: Mapping[str, Any], line: int | None) -> int | None:
        index = event.get("i", event.get("index"))
        if index is None:
            return self._index
        if not isinstance(index, int) or isinstance(index, bool):
            raise HistoryError(f"the index of an event must be a whole number, this is {_short(index)}", line)
        if self._index is not None and index <= self._index:
            raise HistoryError(
                f"index {index} after {self._index}: events must stand in the order of their index", line
            )
        return index

    def _invoke(self, process: int | str, start: _Open) -> None:
        if not isinstance(start.event.get("f"), str):
            raise HistoryError(
                f'an event needs an "f" (what was asked), this one has {_short(start.event.get("f"))}', start.line
            )
        before = self.open.get(process)
        if before is not None:
            raise HistoryError(
                f"process {process} invokes {start.event['f']} while its {before.event['f']}{_at(before.line)} is still open: "
                "expected the completion of that one first",
                start.line,
            )
        self.open[process] = start

    def _complete(self, process: int | str, position: int, line: int | None, event: Mapping[str, Any]) -> Op:
        start = self.open.get(process)
        kind = event["type"]
        if start is None:
            raise HistoryError(
                f"{kind} of process {process} completes nothing: expected an invoke of that process before it", line
            )
        asked, answered = start.event["f"], event.get("f", start.event["f"])
        if asked != answered:
            raise HistoryError(
                f"process {process} invoked {asked}{_at(start.line)}, but this completes {_short(answered)}", line
            )
        key, given = start.event.get("key"), event.get("key")
        if given is not None and given != key:
            raise HistoryError(
                f"process {process} invoked {asked} of key {_short(key)}{_at(start.line)}, but this completes one of key {_short(given)}",
                line,
            )
        began, ended = (each.get("t", each.get("time")) for each in (start.event, event))
        if began is not None and ended is not None and ended < began:
            raise HistoryError(
                f"this completes {asked} of process {process} at {_short(ended)}, before it was invoked{_at(start.line)}, at {_short(began)}",
                line,
            )
        del self.open[process]
        return _operation(process, start, position, kind, event)


def event_process(event: Mapping[str, Any]) -> Any:
    """The process of an event; many recorders call it the client."""
    process = event.get("process")
    return event.get("client") if process is None else process


class ColumnarOperations(Sequence[Op]):
    """The operations of columns, each made when it is asked for.

    `kept` holds those that columns can't hold exactly, such as times that are no whole numbers, by row.
    """

    def __init__(self, columns: Columns, kept: Mapping[int, Op]) -> None:
        self.columns = columns
        self._kept = kept

    def __len__(self) -> int:
        return len(self.columns)

    @overload
    def __getitem__(self, place: int) -> Op: ...
    @overload
    def __getitem__(self, place: slice) -> list[Op]: ...
    def __getitem__(self, place: int | slice) -> Op | list[Op]:
        if isinstance(place, slice):
            start, stop, step = place.indices(len(self))
            if step == 1:
                return self._made(start, max(start, stop))
            return [self[each] for each in range(start, stop, step)]
        at = place + len(self) if place < 0 else place
        if not 0 <= at < len(self):
            raise IndexError(f"operation {place} of {len(self)}")
        return self._made(at, at + 1)[0]

    def __iter__(self) -> Iterator[Op]:
        return chain.from_iterable(
            self._made(start, start + OPS_PER_BLOCK) for start in range(0, len(self), OPS_PER_BLOCK)
        )

    def _made(self, start: int, stop: int) -> list[Op]:
        columns = self.columns
        length = min(stop, len(self)) - start
        nothing = [0] * length
        arrays = columns.arrays()
        lists = [nothing if (column := arrays[name]) is None else column[start:stop].tolist() for name in FIELDS]
        rows = zip(*lists, strict=True)
        return [self._kept.get(number) or decode_operation(row, columns) for number, row in enumerate(rows, start)]


class HistoryBuilder:
    """Collects operations as columns, in any order: what a loader hands over instead of a list of all of them."""

    def __init__(self) -> None:
        self.columns = ColumnsBuilder()
        self._kept: dict[int, Op] = {}
        self._rows = 0

    def add(self, op: Op) -> None:
        try:
            row, exact = _row_of(op, self.columns)
        except RecursionError:
            raise HistoryError(TOO_DEEP, op.line) from None
        if not exact:
            self._kept[self._rows] = op
        self.columns.add(row)
        self._rows += 1

    def finish(self) -> History:
        """The history of all that were taken; the builder must not be used any more."""
        columns, order = self.columns.finish()
        kept = self._kept
        if order is not None and kept:
            kept = {place: kept[row] for place, row in enumerate(order.tolist()) if row in kept}
        return History.of_columns(columns, kept)


class History:
    """A well-formed history: its operations in the order of their invocations, each with its place in the order of events.

    The same history twice: `operations` are objects, `columns` are arrays of integers; which of the two is kept and
    which is made when it is asked for depends on where the history came from.
    """

    def __init__(self, operations: Iterable[Op]) -> None:
        self._listed: list[Op] | None = sorted(operations, key=lambda op: op.invoked)
        self._columns: Columns | None = None
        self._kept: Mapping[int, Op] = {}
        self.warnings: list[str] = []
        self.ignored: list[Ignored] = []
        """The lines, events, sheets and files of the input that the reader skipped."""
        self.has_separate_results = False
        """Results had a column or field of their own, so one that equals the argument is not just Jepsen's echo."""

    @staticmethod
    def of_columns(columns: Columns, kept: Mapping[int, Op] | None = None) -> History:
        """The history that columns hold; `kept` are the operations that they can't hold exactly, by row."""
        history = History(())
        history._listed, history._columns, history._kept = None, columns, kept or {}
        return history

    @property
    def operations(self) -> Sequence[Op]:
        """The operations in the order of their invocations."""
        if self._listed is not None:
            return self._listed
        assert self._columns is not None
        return ColumnarOperations(self._columns, self._kept)

    @property
    def columns(self) -> Columns:
        """The operations as columns of integers."""
        if self._columns is None:
            assert self._listed is not None
            builder = HistoryBuilder()
            for op in self._listed:
                builder.add(op)
            built = builder.finish()
            self._columns, self._kept = built.columns, built.kept
        return self._columns

    @property
    def kept(self) -> Mapping[int, Op]:
        """The operations that columns can't hold exactly, such as those with times that are no whole numbers, by row."""
        assert self.columns is not None  # they are found when the columns are made
        return self._kept

    @staticmethod
    def open(path: str | Path, format_name: str | None = None) -> History:
        """The history in a file or a folder, whatever its format; see `formats.files.load`. Raises `HistoryError`, `OSError`."""
        history: History = importlib.import_module(".formats.files", __package__).load(path, format_name)
        return history

    def to_frame(self) -> Any:
        """A pandas `DataFrame`, a row an operation; see `formats.tables.to_frame`."""
        return importlib.import_module(".formats.tables", __package__).to_frame(self)

    @staticmethod
    def from_frame(frame: Any) -> History:
        """The history that a pandas `DataFrame` holds; see `formats.tables.from_frame`. Raises `HistoryError`."""
        history: History = importlib.import_module(".formats.tables", __package__).from_frame(frame)
        return history

    def __len__(self) -> int:
        return len(self.operations)

    def __iter__(self) -> Iterator[Op]:
        return iter(self.operations)

    def workloads(self) -> list[str]:
        """The names of the workloads that asked, sorted; without the empty name."""
        if self._listed is not None:
            return sorted({op.workload for op in self._listed} - {""})
        columns = self.columns
        if columns.workload is None:
            return []
        return sorted({str(columns.values[code]) for code in np.unique(columns.workload).tolist() if code})

    def functions(self) -> list[str]:
        """What was asked, sorted."""
        if self._listed is not None:
            return sorted({op.f for op in self._listed})
        return sorted(self.columns.names[number] for number in np.unique(self.columns.f).tolist())

    def of_workload(self, name: str) -> History:
        """The operations of one workload, in the places that they have among all."""
        if self._listed is not None:
            part = History(op for op in self._listed if op.workload == name)
        else:
            columns = self.columns
            code = columns.values.find_code(name or None)
            named = np.zeros(len(columns), dtype=np.int64) if columns.workload is None else columns.workload
            rows: Integers = np.flatnonzero(named == (-1 if code is None else code))
            kept = {place: self._kept[row] for place, row in enumerate(rows.tolist()) if row in self._kept}
            part = History.of_columns(columns.take(rows), kept)
        return part.with_notes_of(self)

    def with_notes_of(self, original: History) -> History:
        """Copies the reader's warnings and ignored parts from the history that this one was made from; returns self."""
        self.warnings, self.ignored = list(original.warnings), list(original.ignored)
        self.has_separate_results = original.has_separate_results
        return self

    @staticmethod
    def from_events(events: Iterable[Mapping[str, Any]], lines: Iterable[int] | None = None) -> History:
        """Pairs events, given in the order in which they happened; `lines` are their places in a file, for errors.

        An invocation without a completion becomes `info`. Raises `HistoryError` on what is not well formed.
        """
        numbers: Iterable[int | None] = range(1, NEVER) if lines is None else lines
        return History.paired(zip(numbers, events, strict=False))

    @staticmethod
    def paired(numbered: Iterable[tuple[int | None, Mapping[str, Any]]]) -> History:
        """Pairs events, each with its line; see `from_events`."""
        pairing = EventPairer()
        completed = (op for line, event in numbered if (op := pairing.add_event(event, line)) is not None)
        few = list(islice(completed, OPS_PER_BLOCK))
        if len(few) < OPS_PER_BLOCK:
            return History([*few, *pairing.unfinished_operations()])  # columns are made if they are asked for
        builder = HistoryBuilder()
        for op in chain(few, completed):
            builder.add(op)
        for op in pairing.unfinished_operations():
            builder.add(op)
        return builder.finish()

    @staticmethod
    def from_intervals(operations: Sequence[Op]) -> History:
        """Orders operations of which only times are known: `invoke_time`, and `return_time` (None: never returned).

        Intervals are closed, so at equal times invocations come before returns: an operation that returned in the very
        tick in which another one was invoked may have run beside it. The other order raises false alarms on coarse clocks.
        """
        spans = [(op.invoke_time or 0, None if op.type == INFO else op.return_time) for op in operations]
        return History.placed(operations, spans)

    @staticmethod
    def placed(operations: Sequence[Op], spans: Sequence[tuple[int, int | None]]) -> History:
        """Orders operations by closed intervals on any scale: (invocation, return or None), one for each."""
        for op, (start, end) in zip(operations, spans, strict=True):
            if end is not None and end < start:
                raise HistoryError(
                    f"{op.f} of process {op.process} returned at {end}, before it was called at {start}", op.line
                )
        moments = [(start, 0, number) for number, (start, _) in enumerate(spans)]
        moments += [(end, 1, number) for number, (_, end) in enumerate(spans) if end is not None]
        places = {(end, number): place for place, (_, end, number) in enumerate(sorted(moments))}
        return History(
            msgspec.structs.replace(op, invoked=places[0, number], returned=places.get((1, number)))
            for number, op in enumerate(operations)
        )


def require_history(history: object) -> None:
    """Raises `HistoryError` for what is no history."""
    if not isinstance(history, History):
        raise HistoryError(
            f"expected a History, such as History.from_events(events) makes, this is of the type {type(history).__name__}"
        )


_TYPE_CODES = {OK: OK_CODE, FAIL: FAIL_CODE, INFO: INFO_CODE}
_TYPE_NAMES = (OK, FAIL, INFO)
OPS_PER_BLOCK = 4096
"""How many operations are made at once where all are walked through."""


def decode_operation(row: Sequence[int], columns: Columns) -> Op:
    """The operation that a row of columns stands for."""
    process, f, key, value, result, error, kind, invoked, returned = row[:9]
    invoke_index, return_index, invoke_time, return_time, line, node, op, workload, fields, result_fields = row[9:]
    values = columns.values
    return Op(
        process=columns.decode_process(process),
        f=columns.names[f],
        key=values.frozen_value(key),
        value=values[value],
        type=_TYPE_NAMES[kind],
        result=values[result],
        error=values[error],
        invoked=invoked,
        returned=None if returned == NEVER else returned,
        invoke_index=_known(invoke_index),
        return_index=_known(return_index),
        invoke_time=_known(invoke_time),
        return_time=_known(return_time),
        node=values[node],
        op=values[op],
        workload=values[workload] or "",
        line=_known(line),
        fields=values[fields] if fields else None,
        result_fields=values[result_fields] if result_fields else None,
    )


def _known(number: int) -> int | None:
    return None if number == UNKNOWN else number


def _row_of(op: Op, builder: ColumnsBuilder) -> tuple[tuple[int, ...], bool]:
    """The numbers of an operation, and whether they hold it exactly: else they are what is nearest."""
    code = builder.values.intern
    given = (op.invoke_index, op.return_index, op.invoke_time, op.return_time, op.line)
    numbers = [UNKNOWN if each is None or not -NEVER < each < NEVER else int(each) for each in given]
    exact = all(
        each is None or (type(each) is int and each == number != UNKNOWN)
        for each, number in zip(given, numbers, strict=True)
    )
    is_number = type(op.process) is int and -NEVER < op.process < NEVER
    row = (
        int(op.process) if is_number else NAMED_PROCESS_BASE - code(op.process),
        builder.intern_function(op.f),
        code(thaw(op.key)),  # else a later value that equals it would come back as frozen as keys are
        code(op.value),
        code(op.result),
        code(op.error),
        _TYPE_CODES[op.type],
        op.invoked,
        NEVER if op.returned is None else op.returned,
        *numbers,
        code(op.node),
        code(op.op),
        code(op.workload or None),
        code(op.fields) if op.fields else 0,
        code(op.result_fields) if op.result_fields else 0,
    )
    return row, exact and (is_number or isinstance(op.process, str))


_OF_LOGS = ("send", ":send", "poll", ":poll")


def has_log_messages(answer: Any) -> bool:
    """Whether this is what an operation sent to logs such as Kafka's, or polled: that is known, whatever became of the operation."""
    return isinstance(answer, list) and any(isinstance(step, list) and step and step[0] in _OF_LOGS for step in answer)


EVENT_FIELDS = frozenset(
    {"type", "process", "f", "key", "value", "error", "i", "index", "t", "time", "node", "op", "workload"}
)
"""The fields of an event that have a place of their own in `Op`."""
RUN_FIELDS = frozenset({"worker", "patience", "final", "attempts", "waited"})
"""The bookkeeping that a run adds to its events. An event of a run has both `worker` and `workload`."""
_FIELDS_OF_A_RUN = EVENT_FIELDS | RUN_FIELDS


def extra_fields(event: Mapping[str, Any]) -> dict[str, Any] | None:
    """Returns the fields of an event that `Op` has no other place for. A null field counts as absent."""
    known = _FIELDS_OF_A_RUN if "worker" in event and "workload" in event else EVENT_FIELDS
    if known.issuperset(event):
        return None
    extra = {name: content for name, content in event.items() if name not in known and content is not None}
    if event.get("process") is None:
        extra.pop("client", None)  # the other name of the process
    return extra or None


def as_event_fields(extra: Mapping[str, Any]) -> dict[str, Any]:
    """Renames the extra columns of a table whose names mean something else in an event, such as `index`."""
    return {f"{name} column" if name in EVENT_FIELDS else name: content for name, content in extra.items()}


def split_result(kind: str, argument: Any, returned: Any) -> tuple[Any, dict[str, Any] | None]:
    """Returns `Op.result` and `Op.result_fields` for the value of a completion."""
    if kind == OK or has_log_messages(returned):
        return returned, None
    if returned is None or returned == argument:
        return None, None
    return None, {"value": returned}


def _operation(process: int | str, start: _Open, position: int | None, kind: str, end: Mapping[str, Any]) -> Op:
    """Makes an operation of an invocation and its completion (empty when it never came)."""
    asked = start.event
    result, result_fields = split_result(kind, asked.get("value"), end.get("value"))
    if (extra := extra_fields(end)) is not None:
        result_fields = extra | (result_fields or {})
    return Op(
        process=process,
        f=asked["f"],
        key=freeze(asked.get("key")),
        value=asked.get("value"),
        type=kind,
        result=result,
        error=end.get("error"),
        invoked=start.position,
        returned=None if kind == INFO else position,
        invoke_index=asked.get("i", asked.get("index")),
        return_index=end.get("i", end.get("index")),
        invoke_time=asked.get("t", asked.get("time")),
        return_time=end.get("t", end.get("time")),
        node=end.get("node", asked.get("node")),
        op=asked.get("op"),
        workload=str(asked.get("workload") or ""),
        line=start.line,
        fields=extra_fields(asked),
        result_fields=result_fields,
    )


def _short(value: Any) -> str:
    return "nothing" if value is None else short_repr(value)


def _at(line: int | None) -> str:
    return "" if line is None else f" (line {line})"
