"""Tables of operations as people keep them: a row an operation with its start and its end, or a row an event."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, NamedTuple, TypeVar

from ...history import INFO, INVOKE, OK, History, HistoryError, Op, as_event_fields, event_process, split_result
from ...ignored import Ignored, IgnoredKind
from ...models.http_statuses import USUAL_STATUSES, status_code
from ...values import freeze
from ..http_fields import are_http_statuses, is_status_name
from ..limits import within_budget
from ..reading import flatten_keyed_transaction, pair_events
from ..writing import ECHOED_FUNCTIONS
from .cells import (
    CellError,
    is_failure_word,
    is_status_word,
    normalize_cell,
    parse_event_type,
    parse_extra_value,
    parse_value,
)
from .timestamps import (
    UNITS,
    Timestamp,
    means_never,
    parse_timestamp,
    refuse_separators,
    thousands_point_example,
    to_nanoseconds,
)

_T = TypeVar("_T")
_VALUES = ("process", "key", "value", "result", "error")
MAX_HEADER_SEARCH_ROWS = 50
"""So many rows may stand above the names of the columns: titles, and details of an export."""


class TableRow(NamedTuple):
    """A row with its number, from 1."""

    number: int
    cells: Sequence[Any]


def find_header(rows: Sequence[TableRow]) -> int | None:
    """The place of the row that names the columns; None if there is none."""
    return next((place for place, row in enumerate(rows[:MAX_HEADER_SEARCH_ROWS]) if is_header(row.cells)), None)


def read_table(rows: Sequence[TableRow], heading_index: int, *, decimal_comma: bool = False) -> History:
    """Reads a table whose columns are named in the given row. Raises `HistoryError`.

    `decimal_comma` says that the table probably comes from a locale in which a point separates thousands.
    """
    heading = rows[heading_index].cells
    width = header_width(heading)
    body = [
        _fitted(row, width) for row in within_budget(rows[heading_index + 1 :]) if any(map(normalize_cell, row.cells))
    ]
    history = _Table(body, heading[:width], decimal_comma=decimal_comma).history()
    above = [row.number for row in rows[:heading_index] if any(map(normalize_cell, row.cells))]
    if above:
        history.ignored.insert(0, Ignored(IgnoredKind.LINE, "text above the column names", len(above), above[0]))
    return history


def header_width(heading: Sequence[Any]) -> int:
    """Returns the number of columns up to the last one that has a name."""
    return max(number for number, cell in enumerate(heading, 1) if normalize_cell(cell))


def is_result(name: str) -> bool:
    """Whether a field or column of this name holds results."""
    return _part(name)[0] == "result"


def is_time(name: str) -> bool:
    """Whether a field or column of this name holds times."""
    return _part(name)[0] in {"start", "end", "time"}


def is_known(name: str) -> bool:
    """Whether a field or column of this name holds something else than the name of an object."""
    return _part(name)[0] not in {"", "object"} or normalize_cell(name) in _BESIDE or is_status_name(name)


def is_row(event: Mapping[str, Any]) -> bool:
    """Whether an object is to be read as a row: it is a whole operation, or an event that calls its type by another name than ours."""
    if "type" not in event and is_header(list(event)):
        return True
    return event.get("type") != INVOKE and any(_part(name)[0] == "start" for name in event)


def rename_fields(event: dict[str, Any]) -> bool:
    """Gives the fields of an event our names, such as `key` for `register`, and returns whether it renamed any."""
    renamed = False
    for name, ours in _other_names(tuple(name for name, part in event.items() if part is not None)).items():
        # An update's "result": "OK" is a status, which stays an extra field.
        if (
            ours == "value"
            and event["type"] != INVOKE
            and event.get("f") in ECHOED_FUNCTIONS
            and is_status_word(event[name])
        ):
            continue
        event[ours] = event.pop(name)
        renamed = True
    return renamed


class ResultFields:
    """Takes a field such as `result` for the value of a completion whose `value` only repeats the argument.

    The rows of a table are read in the same way.
    """

    def __init__(self) -> None:
        self._arguments: dict[str, Any] = {}

    def apply(self, event: dict[str, Any]) -> dict[str, Any]:
        """Takes the next event, changes it if necessary, and returns it."""
        if event.get("type") == INVOKE:
            self._arguments[str(event_process(event))] = event.get("value")
            return event
        argument = self._arguments.pop(str(event_process(event)), None)
        names = _result_names(tuple(event))
        if len(names) == 1 and argument is not None and event.get("value") == argument:
            result = event[names[0]]
            if not is_status_word(result) and (result is not None or str(event.get("f")) not in _QUERIES):
                event["value"] = event.pop(names[0])
        return event


@lru_cache(1 << 10)
def _result_names(names: tuple[str, ...]) -> list[str]:
    return [name for name in names if is_result(name)]


@lru_cache(1 << 10)
def _other_names(names: tuple[str, ...]) -> dict[str, str]:
    found: dict[str, list[str]] = {}
    for name in names:
        found.setdefault(_part(name)[0], []).append(name)
    renamed: dict[str, str] = {}
    if "type" not in names or "start" in found:
        return renamed
    for ours, parts in _PARTS_OF_EVENTS.items():
        fields = next((found[part] for part in parts if part in found), [])
        if len(fields) == 1 and {ours, _SHORT.get(ours)}.isdisjoint(names):
            renamed[fields[0]] = ours
    return renamed


def refuse_nameless_values(events: Sequence[Mapping[str, Any]]) -> None:
    """Raises `HistoryError` where no write, or no read, has a value, but a field that may hold it under another name: all would be nil."""
    valued = {event.get("f") for event in events if "value" in event}
    for f, ending in _VALUED.items():
        own = [event for event in events if event.get("f") == f and event.get("type") in {None, ending}]
        others = {name for event in events if event.get("f") in valued - {f} for name in event}
        name = next((name for event in own for name in event if name not in others and not is_known(name)), None)
        if name is not None and not any("value" in event for event in own):
            what = "an answer" if ending == OK else "a value"
            ours = "result" if ending == OK else "value"
            raise HistoryError(f"no {f} has {what}: if {name!r} holds it, name it {ours!r}, otherwise remove it")


def read_records(numbered: Iterable[tuple[int, Mapping[str, Any]]]) -> History:
    """The history of objects that are rows, each with its line. Raises `HistoryError`."""
    records = list(numbered)
    heading = list(dict.fromkeys(name for _, record in records for name in record))
    rows = [TableRow(line, [record.get(name) for name in heading]) for line, record in within_budget(records)]
    return _Table(rows, heading, typed=True).history()


def _fitted(row: TableRow, width: int) -> TableRow:
    """A row with as many cells as there are columns; one with others was cut, or has a separator in a value."""
    cells = [*row.cells]
    while len(cells) > width and not normalize_cell(cells[-1]):
        cells.pop()
    if len(cells) != width:
        mend = (
            "put values that hold a separator in quotes" if len(cells) > width else "keep the separators of empty cells"
        )
        raise HistoryError(f"a row with {len(cells)} cells under {width} names of columns: {mend}", row.number)
    return TableRow(row.number, cells)


class _Table:
    """The rows under a heading, as columns by the part of an operation that they hold; `typed` cells are values, not their texts."""

    def __init__(
        self, rows: Sequence[TableRow], heading: Sequence[Any], *, typed: bool = False, decimal_comma: bool = False
    ) -> None:
        self._rows, self._typed, self._decimal_comma = rows, typed, decimal_comma
        self._columns, self._unused = columns_of(heading, [row.cells for row in rows])
        self._heading = ", ".join(str(cell) for cell in heading if normalize_cell(cell))
        self._warnings: list[str] = []
        # A result column counts even if all its cells are empty.
        status = self._columns.get("type")
        self._has_results = any(
            is_result(str(name)) and (status is None or status.place != place) for place, name in enumerate(heading)
        )
        if self._results_are_http_statuses():
            self._set_aside("result")
            self._has_results = False
        self._http_columns = [
            column for column in self._unused if is_status_name(column.name) and self._has_http_statuses(column)
        ]

    def _has_http_statuses(self, column: Column) -> bool:
        return are_http_statuses(cell for row in self._rows if normalize_cell(cell := row.cells[column.place]))

    def _results_are_http_statuses(self) -> bool:
        """Returns whether the result column holds statuses even for reads, whose values are in another column."""
        f, value, result = (self._columns.get(part) for part in ("f", "value", "result"))
        if f is None or result is None or not is_status_name(result.name) or not self._has_http_statuses(result):
            return False
        if value is None:  # The results would be taken for the written values, which may be in an unknown column.
            codes = {status_code(row.cells[result.place]) for row in self._rows} - {None}
            has_unknown_column = not all(is_known(column.name) for column in self._unused)
            return has_unknown_column and 200 in codes and codes <= USUAL_STATUSES
        if any(normalize_cell(row.cells[value.place]) == "200" for row in self._rows):
            return False
        reads = (row.cells for row in self._rows if normalize_cell(row.cells[f.place]) in {"get", "read"})
        return any(
            normalize_cell(cells[value.place]) and normalize_cell(cells[result.place]) == "200" for cells in reads
        )

    def history(self) -> History:
        """The history, of events if there are invocations among them, else of whole operations."""
        if not self._rows:
            return History(())
        if "f" not in self._columns:
            raise HistoryError(
                f"no column has the function, such as read or write: name it 'function'. The columns are {self._heading}"
            )
        endings = self._read("type", parse_event_type)
        if INVOKE in endings:
            self._set_aside("start", "end")
            history = pair_events(self._events(endings))
        else:
            self._set_aside("time")
            history = self._operations(endings)
        history.warnings += self._warnings
        history.has_separate_results = {"value", "result"} <= self._columns.keys()
        refuse_nameless_values(list(self._named(endings)) if self._unused else [])
        return history

    def _set_aside(self, *parts: str) -> None:
        """Turns the columns that have no meaning in this kind of table into extra columns."""
        self._unused += [self._columns.pop(part) for part in parts if part in self._columns]

    def _named(self, endings: Sequence[str | None]) -> Iterator[dict[str, Any]]:
        """What is in each row, as in an event; whole operations have no type."""
        names = {column.place: "value" if part == "result" else part for part, column in self._columns.items()}
        names |= {column.place: column.name for column in self._unused}
        for row, f, ending in zip(self._rows, self._read("f", normalize_cell), endings, strict=True):
            event = {name: row.cells[place] for place, name in names.items() if normalize_cell(row.cells[place])}
            if self._has_results and "result" not in self._columns and f in _QUERIES:
                event.setdefault("value", None)  # The result column is there, and all results are nil.
            yield {**event, "f": f, "type": ending if INVOKE in endings else None}

    def _events(self, endings: Sequence[str | None]) -> Iterator[tuple[int, dict[str, Any]]]:
        parts = dict(zip(_VALUES, self._values(), strict=True))
        (times,), functions = self._times("time"), self._read("f", normalize_cell)
        has_results = {f for f, result in zip(functions, parts["result"], strict=True) if result is not None}
        if self._has_results:
            has_results |= set(functions) - _QUERIES
        for index, (row, ending) in enumerate(within_budget(zip(self._rows, endings, strict=True))):
            event = {name: cells[index] for name, cells in parts.items()}
            result, f = event.pop("result"), functions[index]
            if ending != INVOKE and (result is not None or (f is not None and f in has_results)):
                event["value"] = result
            event |= {"type": ending, "time": times[index], "value": flatten_keyed_transaction(event["value"])}
            if f:
                event["f"] = f
            if ending == OK and "time" in self._columns and means_never(row.cells[self._columns["time"].place]):
                event["type"] = INFO
            yield row.number, event | as_event_fields(self._extra_fields(row) or {})

    def _operations(self, endings: Sequence[str | None]) -> History:
        missing = [part for part in ("start", "end") if part not in self._columns]
        if missing:
            raise HistoryError(
                f"no column has the time of each operation's {' and '.join(missing)}, and both times are needed to "
                f"know what ran concurrently: add a column {' and a column '.join(map(repr, missing))}. "
                f"The columns are {self._heading}"
            )
        processes, keys, values, results, errors = self._values()
        functions, (starts, ends) = self._read("f", normalize_cell), self._times("start", "end")
        has_results = {f for f, result in zip(functions, results, strict=True) if result is not None}
        operations = []
        for index, (row, f) in enumerate(within_budget(zip(self._rows, functions, strict=True))):
            if f is None:
                raise HistoryError(
                    "an operation without a function: remove rows that are not operations, such as totals", row.number
                )
            value, result = flatten_keyed_transaction(values[index]), flatten_keyed_transaction(results[index])
            if f not in has_results and self._value_is_result(f):
                result = value
            elif "value" not in self._columns and f in ECHOED_FUNCTIONS and not isinstance(result, bool):
                value = result
            kind = self._outcome(row, endings[index], ends[index], result, errors[index])
            start, end = _interval(row, kind, starts[index], ends[index])
            result, result_fields = split_result(kind, value, result)
            operations.append(
                Op(
                    process=self._process(processes[index], index),
                    f=f,
                    key=freeze(keys[index]),
                    value=value,
                    type=kind,
                    result=result,
                    error=errors[index],
                    invoked=0,
                    invoke_time=start,
                    return_time=end,
                    line=row.number,
                    fields=self._extra_fields(row),
                    result_fields=result_fields,
                )
            )
        return History.from_intervals(operations)

    def _outcome(self, row: TableRow, status: str | None, end: int | None, result: Any, error: Any) -> str:
        """Returns ok, fail or info. Raises `HistoryError` if an operation without a status may have failed."""
        if status == OK and means_never(row.cells[self._columns["end"].place]):
            return INFO
        if status is not None:
            return status
        if end is None:
            return INFO
        if any(normalize_cell(row.cells[column.place]) for column in self._http_columns):
            return OK  # `apply_http_statuses` decides
        if "type" not in self._columns and (error or is_failure_word(result)):
            evidence = f"the error {error!r}" if error else f"the answer {result!r}"
            raise HistoryError(
                f"{evidence} may say that the operation failed: add a column 'status' with ok, fail (it certainly did "
                "nothing) or info (the outcome is unknown)",
                row.number,
            )
        return OK

    def _value_is_result(self, f: str) -> bool:
        """Decides whether the value column holds the results of a function that has none in a result column."""
        if self._has_results:
            return f in _QUERIES
        return f not in _UPDATES

    def _extra_fields(self, row: TableRow) -> dict[str, Any] | None:
        """Returns the filled cells of the columns that are no standard part of an operation."""
        extra = {}
        for column in self._unused:
            cell = row.cells[column.place]
            if not self._typed:
                cell = parse_extra_value(cell)
            if cell is not None:
                extra[column.name] = cell
        return extra or None

    def _process(self, process: Any, place: int) -> int | str:
        """Who asked; where nobody noted it, no two operations are taken for one client's."""
        if "process" not in self._columns:
            return place
        if isinstance(process, int | str) and not isinstance(process, bool):
            return process
        raise HistoryError(f"{process!r} is not a process: expected a number or a name", self._rows[place].number)

    def _values(self) -> list[Sequence[Any]]:
        """The columns of `_VALUES`."""
        if not self._typed:
            return [self._read(part, parse_value) for part in _VALUES]
        places = [self._columns[part].place if part in self._columns else None for part in _VALUES]
        return [[None if place is None else row.cells[place] for row in self._rows] for place in places]

    def _read(self, part: str, read: Callable[[Any], _T]) -> Sequence[_T | None]:
        """The cells of a column; None for empty ones and where there is no such column. Raises `HistoryError`."""
        column = self._columns.get(part)
        if column is None:
            return [None] * len(self._rows)
        found: list[_T | None] = []
        for row in within_budget(self._rows):
            cell = row.cells[column.place]
            try:
                found.append(read(cell) if normalize_cell(cell) else None)
            except CellError as error:
                raise HistoryError(f"column {column.name!r}: {error}", row.number) from None
        return found

    def _times(self, *parts: str) -> Sequence[Sequence[int | None]]:
        """Times in nanoseconds; those of several columns can be compared."""
        units = [column.unit for part in parts if (column := self._columns.get(part)) is not None]
        try:
            columns = [self._read(part, parse_timestamp if part == "start" else _end_of) for part in parts]
            if not self._typed:
                refuse_separators(chain.from_iterable(columns))
            times, tick = to_nanoseconds(columns, units or [None])
        except CellError as error:
            raise HistoryError(str(error)) from None
        self._warnings += tick.warnings()
        if not self._typed and units and all(unit is not None and unit < UNITS["s"] for unit in units):
            self._check_thousands([self._columns[part] for part in parts if part in self._columns])
        return times

    def _check_thousands(self, columns: Sequence[Column]) -> None:
        """Asks or warns if 1.500 ms may mean 1500 ms. The order of the operations is the same in both readings."""
        example = thousands_point_example(row.cells[column.place] for row in self._rows for column in columns)
        if example is None:
            return
        doubt = f"the time {example} may mean {example.replace('.', '')} or a fraction"
        if self._decimal_comma:
            raise HistoryError(
                f"{doubt}: write the times without separators of thousands, or give fractions a fourth digit",
                self._rows[0].number,
            )
        self._warnings.append(f"{doubt}: a fraction was assumed, which matters only for times in messages")


def _end_of(cell: Any) -> Timestamp | None:
    return None if means_never(cell) else parse_timestamp(cell)


def _interval(row: TableRow, kind: str, start: int | None, end: int | None) -> tuple[int, int | None]:
    """When an operation began and ended; None: nobody knows. Raises `HistoryError`."""
    if start is None:
        raise HistoryError("an operation without a start", row.number)
    if kind == INFO:
        return start, None
    if end is None and kind == OK:
        raise HistoryError("an operation that ended as ok needs an end", row.number)
    if end is not None and end < start:
        raise HistoryError(
            "an operation that ended before it started: if the times pass midnight, add the date", row.number
        )
    return start, start if end is None else end


_NAMES: Mapping[str, frozenset[str]] = {
    part: frozenset(names.split())
    for part, names in {
        "process": "process processid pid client clientid thread threadid worker workerid session sessionid user actor connection",
        "f": "f function func fn op operation action method command cmd",
        "key": "key register object item variable var",
        "object": "k queue lock mutex topic table account",
        "value": "value val input argument arguments arg args written newvalue",
        "content": "v data payload",
        "result": "result output response answer reply returned returnvalue readvalue ret retval res",
        "type": "type status outcome event eventtype success successful succeeded ok",
        "start": "start starttime started startedat begin begintime began invoke invoked invoketime invocation call calltime sent",
        "end": "end endtime ended endedat finish finished finishedat finishtime complete completed completedat completetime return returntime received",
        "time": "time timestamp ts t at datetime",
        "error": "error exception errormessage",
    }.items()
}
_PARTS = {name: part for part, names in _NAMES.items() for name in names}
_UNIT = re.compile(rf"(?:[\s_.-]+|\s*[(\[]\s*)({'|'.join(UNITS)})\s*[)\]]?$")
_OWN = {"process", "f", "key", "type", "error"}
"""Parts that our own tables name so: there a second column that could be one is something else, such as `op`, an identifier."""
_WEAKER = {"object": "key", "content": "value"}
"""Names that mean such a part only where no other column does."""
_PARTS_OF_EVENTS = {
    **{part: (part,) for part in ("process", "f", "time", "error")},
    "key": ("key", "object"),
    "value": ("value", "result", "content"),
}
"""The fields of events that may have other names, and the parts that these then stand for."""
_SHORT = {"process": "client", "time": "t"}
"""The other names that events have for them anyway."""
_BESIDE = {"i", "index", "node", "op", "workload", "server", "host", "replica", "region", "zone"}
"""What events have besides, and who answered: these tell no objects apart."""
_VALUED = {"write": INVOKE, "put": INVOKE, "read": OK, "get": OK, "dequeue": OK, "pop": OK}
"""Functions that are nothing without a value, and the events that bring it."""
_QUERIES = frozenset({"read", "get", "dequeue", "pop", "poll", "peek", "generate", "drain", "txn"})
"""Functions whose result many tables keep in the value column."""
_UPDATES = ECHOED_FUNCTIONS | {"set", "increment", "incr", "inc", "decrement", "decr", "dec"}
"""Functions whose value is always the argument."""
_PLACES = {"invoked": "start", "returned": "end"}
"""The order of events in tables of ours, which have times besides."""


class Column(NamedTuple):
    """A column: where it stands, what it is called, and the unit of its times in nanoseconds."""

    place: int
    name: str
    unit: int | None = None


def is_header(row: Sequence[Any]) -> bool:
    """Whether a row names the columns of a table of operations: three of their parts at least."""
    return len({_part(str(cell))[0] for cell in row if normalize_cell(cell)} - {""}) > 2


def columns_of(heading: Sequence[Any], rows: Sequence[Sequence[Any]]) -> tuple[dict[str, Column], list[Column]]:
    """The columns by the part of an operation that they hold, and those that hold none.

    Raises `HistoryError` where two may hold the same part.
    """
    names = [
        str(cell).strip() if normalize_cell(cell) else f"column {number}" for number, cell in enumerate(heading, 1)
    ]
    if names_places := set(_PLACES) <= set(names):
        names = ["" if re.fullmatch(r"(invoke|return)_(index|time)", name) else name for name in names]
    found: dict[str, list[Column]] = {}
    for place, name in enumerate(names):
        cells = [row[place] for row in within_budget(rows) if normalize_cell(row[place])]
        if name and cells:
            part, unit = _part(name)
            part = _PLACES[name] if names_places and name in _PLACES else _by_content(part, name, cells)
            found.setdefault(part, []).append(Column(place, name, unit))
    unused = found.pop("", [])
    for weaker, part in _WEAKER.items():
        columns = found.pop(weaker, [])
        if part in found:
            unused += columns
        elif columns:
            found[part] = columns
    chosen = {}
    for part, columns in found.items():
        own = [column for column in columns if part in _OWN and column.name == part]
        if len(columns) > 1 and len(own) != 1:
            both = " and ".join(repr(column.name) for column in columns)
            raise HistoryError(
                f"the columns {both} may both be the {_WORDS.get(part, part)} of an operation: "
                "rename or remove those that are not"
            )
        chosen[part] = (own or columns)[0]
        unused += [column for column in columns if column != chosen[part]]
    return chosen, unused


_WORDS = {"f": "function", "type": "status"}


@lru_cache(1 << 10)
def _part(name: Any) -> tuple[str, int | None]:
    """The part of an operation that a name stands for, empty if none, and the unit in it."""
    plain = unicodedata.normalize("NFKC", normalize_cell(name))
    unit = _UNIT.search(plain)
    compact = re.sub(r"[\W_]", "", plain[: unit.start()] if unit else plain)
    return _PARTS.get(compact, ""), UNITS[unit[1]] if unit else None


def _by_content(part: str, name: str, cells: Sequence[Any]) -> str:
    """People write the function under "type" and the status under "result": the cells show which it is."""
    if part == "type" and is_status_name(name) and are_http_statuses(cells):
        return ""  # an extra column, which `apply_http_statuses` reads
    if part in {"f", "result"} and all(map(is_status_word, cells)):
        return "type"
    return "f" if normalize_cell(name) == "type" and not any(map(is_status_word, cells)) else part
