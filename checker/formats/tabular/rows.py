"""Builds a history from a table with one row per operation or per event.

Tables may use many names for a column, such as `register` for `key`. This module also translates those names in JSON
and EDN events, so that the same data gets the same verdict in every format.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain, filterfalse
from typing import Any, NamedTuple, TypeVar

from ...history import (
    FAIL,
    INFO,
    INVOKE,
    OK,
    History,
    HistoryError,
    Op,
    get_event_process,
    parse_completion_value_as_result,
    rename_columns_clashing_with_event_fields,
)
from ...ignored_input import Ignored, IgnoredKind
from ...models.results.http_status import USUAL_STATUSES, parse_http_status_code
from ...questions import Answer, make_failure_answers, make_field_answer
from ...unused_fields import is_node_field
from ...value_interning import freeze
from ..http_status import are_http_statuses, is_http_status_field_name
from ..input_limits import iter_with_budget_checks
from ..reader_helpers import pair_invocations_with_completions, unwrap_jepsen_independent_transaction
from ..writer_helpers import ECHOED_FUNCTIONS
from .cell_parsing import (
    CellError,
    is_failure_word,
    is_filled,
    is_status_word,
    normalize_event_type,
    parse_cell_of_unknown_column,
    parse_cell_value,
    parse_event_type,
    strip_and_lowercase_cell,
)
from .column_roles import (
    OUTCOME_PLACEHOLDER_PREFIX,
    PLACEHOLDER_PREFIX,
    RESULT_OR_STATUS,
    Column,
    is_header_row,
    is_known_column_name,
    is_result_column_name,
    is_start_time_column_name,
    map_event_fields_to_columns,
    parse_column_name,
)
from .timestamps import (
    UNITS,
    Timestamp,
    convert_digit_columns_to_ns,
    convert_time_columns_to_ns,
    find_time_with_possible_thousands_separator,
    is_never_returned_sentinel,
    parse_timestamp,
    reject_thousands_separators,
)

MAX_HEADER_SEARCH_ROWS = 50
"""The header must be among this many rows. The rows above it may hold a title or details of an export."""

_VALUE_ROLES = ("process", "key", "value", "result", "error")
"""The cells of these columns are parsed with `parse_cell_value`."""
_ROLES_BY_EVENT_FIELD = {
    "process": ("process",),
    "f": ("f",),
    "time": ("time",),
    "error": ("error",),
    "key": ("key", "object"),
    "value": ("value", "result", "content"),
}
"""Maps each standard event field to the column roles that can supply it, in order of preference.

If an event lacks the standard field, a field whose name suggests one of these roles is renamed to it.
"""
_BUILTIN_FIELD_ALIASES = {"process": "client", "time": "t"}
"""`History` understands these field names without renaming."""
_EVENT_TYPE_WITH_VALUE = {"write": INVOKE, "put": INVOKE, "read": OK, "get": OK, "dequeue": OK, "pop": OK}
"""The functions that make no sense without a value, and the type of the event that carries the value."""
_QUERY_FUNCTIONS = frozenset({"read", "get", "dequeue", "pop", "poll", "peek", "generate", "drain", "txn"})
"""Many tables put the result of these functions in the value column."""
_UPDATE_FUNCTIONS = ECHOED_FUNCTIONS | {"set", "increment", "incr", "inc", "decrement", "decr", "dec"}
"""For these functions, the value column always holds the argument."""

_T = TypeVar("_T")


# ---- Field aliases in JSON and EDN events


def should_read_as_table_row(event: Mapping[str, Any]) -> bool:
    """Returns whether a JSON or EDN object must be parsed like a table row, because it is not an ordinary event.

    This is true if the object has a start time, and so describes a whole operation. It is also true if the object has
    no `type` field, because only the table parser can work out which field holds the event type.
    """
    if "type" not in event and is_header_row(list(event)):
        return True
    return event.get("type") != INVOKE and any(map(is_start_time_column_name, event))


def rename_aliased_fields(event: dict[str, Any]) -> bool:
    """Gives an event's fields their standard names, such as `key` for `register`. Returns True if any were renamed."""
    was_renamed = False
    present_names = tuple(name for name, value in event.items() if value is not None)
    for alias, standard_name in _find_aliases(present_names).items():
        if (
            standard_name == "value"
            and event["type"] != INVOKE
            and event.get("f") in ECHOED_FUNCTIONS
            and is_status_word(event[alias])
        ):
            continue  # Do not rename this field to `value`. In an update, "result": "OK" is a status and not a value.
        event[standard_name] = event.pop(alias)
        was_renamed = True
    return was_renamed


@lru_cache(1 << 10)
def _find_aliases(names: tuple[str, ...]) -> dict[str, str]:
    """Maps an event's non-standard field names to standard ones, such as `register` to `key`.

    If two fields of the event could have the same standard name, neither is mapped.
    """
    names_by_role: dict[str | None, list[str]] = {}
    for name in names:
        role, _ = parse_column_name(name)
        names_by_role.setdefault(role, []).append(name)
    # Rename nothing if the object has a start time or lacks a `type` field. Such an object goes to the table reader,
    # which recognizes non-standard names itself.
    if "type" not in names or "start" in names_by_role:
        return {}
    aliases = {}
    for standard_name, roles in _ROLES_BY_EVENT_FIELD.items():
        candidates = next((names_by_role[role] for role in roles if role in names_by_role), [])
        has_standard_field = standard_name in names or _BUILTIN_FIELD_ALIASES.get(standard_name) in names
        if len(candidates) == 1 and not has_standard_field:
            aliases[candidates[0]] = standard_name
    return aliases


class ResultFields:
    """Handles events that record the response in a separate field such as `result`, instead of in `value`.

    The checker expects the response in a completion's `value`. For example, add(1) may complete with {"value": 1,
    "result": 5}. This class changes that to {"value": 5}. The reader of tables, such as CSV files, does the same.
    """

    def __init__(self) -> None:
        self._arguments: dict[str, Any] = {}

    def apply(self, event: dict[str, Any]) -> dict[str, Any]:
        """Replaces a completion's `value` with its `result` field, if `value` only repeats the invocation's argument.

        Modifies the event and returns it. Call this for every event in order, including the invocations.
        """
        if event.get("type") == INVOKE:
            self._arguments[str(get_event_process(event))] = event.get("value")
            return event
        argument = self._arguments.pop(str(get_event_process(event)), None)
        names = _find_result_names(tuple(event))
        if len(names) == 1 and argument is not None and event.get("value") == argument:
            result = event[names[0]]
            if not is_status_word(result) and (result is not None or str(event.get("f")) not in _QUERY_FUNCTIONS):
                event["value"] = event.pop(names[0])
        return event


@lru_cache(1 << 10)
def _find_result_names(names: tuple[str, ...]) -> list[str]:
    return [name for name in names if is_result_column_name(name)]


def reject_unrecognized_value_field(events: Sequence[Mapping[str, Any]]) -> None:
    """Raises `HistoryError` if the values of writes or reads seem to be in a field with an unknown name.

    Without this check, all of those values would silently be read as nil.
    """
    functions_with_values = {event.get("f") for event in events if "value" in event}
    for f, event_type in _EVENT_TYPE_WITH_VALUE.items():
        candidates = [event for event in events if event.get("f") == f and event.get("type") in {None, event_type}]
        if any("value" in event for event in candidates):
            continue
        # These events have no `value` field, so look for an unrecognized field that may hold the value. Skip a field if
        # other operations use it alongside `value`. For example, if writes have both `value` and `region`, then the
        # `region` of a read is not its value.
        other_functions = functions_with_values - {f}
        unrelated_names = set(chain.from_iterable(event for event in events if event.get("f") in other_functions))
        for name in chain.from_iterable(candidates):
            if name in unrelated_names or is_known_column_name(name):
                continue
            role = "result" if event_type == OK else "value"
            raise HistoryError(f"no {f} has a {role}: say with --field whether {name!r} holds it").with_answers(
                make_field_answer("if it does", role, name), make_field_answer("if it does not", "ignored", name)
            )


# ---- Reading the rows of a table


class TableRow(NamedTuple):
    """A row of a table. Row numbers start at 1."""

    number: int
    cells: Sequence[Any]

    def is_blank(self) -> bool:
        return not any(map(is_filled, self.cells))


def count_header_columns(header: Sequence[Any]) -> int:
    """Returns the number of columns up to the last one that has a name."""
    return max(number for number, cell in enumerate(header, 1) if strip_and_lowercase_cell(cell))


def read_history_from_table(rows: Sequence[TableRow], header_index: int, *, decimal_comma: bool = False) -> History:
    """Reads a table whose columns are named in `rows[header_index]`. Raises `HistoryError` if it is malformed.

    Set `decimal_comma` if the table probably uses European number formats, where 1,5 is a fraction and 1.500 is 1500.
    """
    header = rows[header_index].cells
    width = count_header_columns(header)
    filled_rows = filterfalse(TableRow.is_blank, iter_with_budget_checks(rows[header_index + 1 :]))
    body = [row if len(row.cells) == width else _trim_row(row, width) for row in filled_rows]
    history = _TableReader(body, header[:width], decimal_comma=decimal_comma).read_history()
    lines_above = [row.number for row in rows[:header_index] if not row.is_blank()]
    if lines_above:
        ignored = Ignored(IgnoredKind.LINE, "text above the column names", len(lines_above), lines_above[0])
        history.ignored.insert(0, ignored)
    return history


def read_history_from_row_dicts(numbered_records: Iterable[tuple[int, Mapping[str, Any]]]) -> History:
    """Reads JSON or EDN objects, each with its line number, as the rows of a table.

    Raises `HistoryError` if the rows are not a valid history.
    """
    records = list(numbered_records)
    header = list(dict.fromkeys(chain.from_iterable(record for _, record in records)))
    rows = [TableRow(line, [record.get(name) for name in header]) for line, record in iter_with_budget_checks(records)]
    return _TableReader(rows, header, typed_cells=True).read_history()


def _trim_row(row: TableRow, width: int) -> TableRow:
    """Removes empty cells beyond the last column. Raises `HistoryError` if the row still has the wrong length."""
    cells = list(row.cells)
    while len(cells) > width and not strip_and_lowercase_cell(cells[-1]):
        cells.pop()
    if len(cells) == width:
        return TableRow(row.number, cells)
    if len(cells) > width:
        advice = "put values that hold a separator in quotes"
    else:
        advice = "keep the separators of empty cells"
    raise HistoryError(f"a row with {len(cells)} cells under {width} column names: {advice}", row.number)


class _TableReader:
    """Converts the rows below a header into a history.

    Set `typed_cells` if the cells are already Python values, and not text that must be parsed.
    """

    def __init__(
        self,
        rows: Sequence[TableRow],
        header: Sequence[Any],
        *,
        typed_cells: bool = False,
        decimal_comma: bool = False,
    ) -> None:
        self._rows = rows
        self._typed_cells = typed_cells
        self._decimal_comma = decimal_comma
        self._columns, self._extra_columns = map_event_fields_to_columns(header, [row.cells for row in rows])
        self._header_text = ", ".join(str(cell) for cell in header if strip_and_lowercase_cell(cell))
        self._warnings: list[str] = []
        self._has_declared_outcome = any(str(name).startswith(OUTCOME_PLACEHOLDER_PREFIX) for name in header)
        # Find out whether the table has a result column, even an empty one (all results may be nil). `self._columns`
        # omits empty columns, so search the header.
        result_positions = {position for position, name in enumerate(header) if is_result_column_name(str(name))}
        if "type" in self._columns:
            # A column named "result" does not count if it holds only statuses such as "ok".
            result_positions.discard(self._columns["type"].position)
        self._has_result_column = bool(result_positions)
        if self._are_results_http_statuses():
            self._treat_columns_as_extra("result")
            self._has_result_column = False
        self._node_column = next((column for column in self._extra_columns if is_node_field(column.name)), None)
        self._http_columns = [
            column
            for column in self._extra_columns
            if is_http_status_field_name(column.name) and self._has_http_statuses(column)
        ]

    def read_history(self) -> History:
        """Builds the history. If the table has `invoke` rows, each row is an event. Otherwise each is an operation."""
        if not self._rows:
            return History(())
        if "f" not in self._columns:
            raise HistoryError(
                "no column has the function, such as read or write: name it with --field NAME=function. "
                f"The columns are {self._header_text}"
            ).with_answers(*self._offer_columns("function"))
        event_types = self._parse_event_types()
        if INVOKE in event_types:
            self._treat_columns_as_extra("start", "end")
            history = pair_invocations_with_completions(self._read_events(event_types))
        else:
            self._treat_columns_as_extra("time")
            history = self._read_operations(event_types)
        history.warnings += self._warnings
        history.has_separate_results = {"value", "result"} <= self._columns.keys()
        if self._extra_columns:
            reject_unrecognized_value_field(list(self._iter_filled_cells(event_types)))
        return history

    def _offer_columns(self, role: str) -> list[Answer]:
        """Returns an answer for each unused column that could have the missing role: function, start or end."""
        answers = []
        for column in self._extra_columns:
            cell = next(filter(strip_and_lowercase_cell, (row.cells[column.position] for row in self._rows)))
            if _is_time(cell) != (role == "function") and not column.name.startswith(PLACEHOLDER_PREFIX):
                answers.append(make_field_answer(f"if {column.name!r} is the {role}", role, column.name))
        return answers

    def _parse_event_types(self) -> Sequence[str | None]:
        if INVOKE in self._parse_column("type", lambda cell: normalize_event_type(str(cell).removeprefix(":"))):
            return self._parse_column("type", parse_event_type)
        # A row of totals also spoils its columns, so it must be reported before any cell is.
        for role, label in (("f", "function"), ("start", "start")):
            cells = self._parse_column(role, str)
            if role in self._columns and None in cells:
                raise HistoryError(
                    f"an operation without a {label}: remove rows that are not operations, such as totals",
                    self._rows[cells.index(None)].number,
                )
        try:
            return self._parse_column("type", parse_event_type)
        except HistoryError as error:
            column = self._columns["type"]
            raise self._find_odd_status(column, error).with_answers(
                *make_failure_answers(column.name, holds_errors=False)
            ) from None

    def _find_odd_status(self, column: Column, first_error: HistoryError) -> HistoryError:
        """Blames the cell that keeps a column from being read as HTTP statuses, rather than the first status."""
        rows = [row for row in self._rows if strip_and_lowercase_cell(row.cells[column.position])]
        odd_rows = [row for row in rows if not are_http_statuses([200, row.cells[column.position]])]
        if not odd_rows or parse_http_status_code(rows[0].cells[column.position]) is None:
            return first_error
        number, cells = odd_rows[0]
        return HistoryError(f"column {column.name!r}: {cells[column.position]!r} is not an HTTP status", number)

    def _has_http_statuses(self, column: Column) -> bool:
        cells = (row.cells[column.position] for row in self._rows)
        return are_http_statuses(filter(strip_and_lowercase_cell, cells))

    def _are_results_http_statuses(self) -> bool:
        """Returns whether the result column holds HTTP status codes instead of the values that reads returned."""
        f, value, result = (self._columns.get(role) for role in ("f", "value", "result"))
        if (
            f is None
            or result is None
            or not is_http_status_field_name(result.name)
            or not self._has_http_statuses(result)
        ):
            return False
        # The values that reads returned must be in some column. Without a `value` column, that is normally the result
        # column. So treat the results as HTTP statuses only if there is also an unrecognized column that could hold the
        # values.
        if value is None:
            codes = {parse_http_status_code(row.cells[result.position]) for row in self._rows} - {None}
            has_unknown_column = not all(is_known_column_name(column.name) for column in self._extra_columns)
            return has_unknown_column and 200 in codes and codes <= USUAL_STATUSES
        if any(strip_and_lowercase_cell(row.cells[value.position]) == "200" for row in self._rows):
            # Some operation has the value 200, so a result of 200 may be that value instead of an HTTP status.
            return False
        reads = (row.cells for row in self._rows if strip_and_lowercase_cell(row.cells[f.position]) in {"get", "read"})
        return any(
            strip_and_lowercase_cell(cells[value.position])
            and strip_and_lowercase_cell(cells[result.position]) == "200"
            for cells in reads
        )

    def _treat_columns_as_extra(self, *roles: str) -> None:
        """Stops using the given standard columns, such as "start" and "end", and keeps their cells as extra fields."""
        self._extra_columns += [self._columns.pop(role) for role in roles if role in self._columns]

    def _iter_filled_cells(self, event_types: Sequence[str | None]) -> Iterator[dict[str, Any]]:
        """Yields each row as a dict of its non-empty cells, plus the entries "f" and "type".

        If each row is an event, "type" is the event type, such as invoke or ok. If each row is a whole operation,
        "type" is None.
        """
        names = {column.position: role for role, column in self._columns.items()}
        if "result" in self._columns:
            names[self._columns["result"].position] = "value"
        names |= {column.position: column.name for column in self._extra_columns}
        if INVOKE not in event_types:
            event_types = [None] * len(self._rows)
        all_results_are_nil = self._has_result_column and "result" not in self._columns
        for row, f, event_type in zip(
            self._rows, self._parse_column("f", strip_and_lowercase_cell), event_types, strict=True
        ):
            event = {
                name: row.cells[index] for index, name in names.items() if strip_and_lowercase_cell(row.cells[index])
            }
            if all_results_are_nil and f in _QUERY_FUNCTIONS:
                event.setdefault("value", None)
            yield {**event, "f": f, "type": event_type}

    def _read_events(self, event_types: Sequence[str | None]) -> Iterator[tuple[int, dict[str, Any]]]:
        cells_by_role = {role: self._parse_value_column(role) for role in _VALUE_ROLES}
        (times,) = self._parse_time_columns("time")
        functions = self._parse_column("f", strip_and_lowercase_cell)
        functions_with_results = _functions_with_results(functions, cells_by_role["result"])
        if self._has_result_column:
            functions_with_results |= set(functions) - _QUERY_FUNCTIONS
        for index, (row, event_type) in enumerate(iter_with_budget_checks(zip(self._rows, event_types, strict=True))):
            event = {role: cells[index] for role, cells in cells_by_role.items()}
            result = event.pop("result")
            f = functions[index]
            if event_type != INVOKE and (result is not None or (f is not None and f in functions_with_results)):
                event["value"] = result
            event |= {
                "type": event_type,
                "time": times[index],
                "value": unwrap_jepsen_independent_transaction(event["value"]),
            }
            if f:
                event["f"] = f
            if node := self._get_node(row):
                event["node"] = node
            if (
                event_type == OK
                and "time" in self._columns
                and is_never_returned_sentinel(row.cells[self._columns["time"].position])
            ):
                event["type"] = INFO
            yield row.number, event | rename_columns_clashing_with_event_fields(self._extra_fields(row) or {})

    def _read_operations(self, statuses: Sequence[str | None]) -> History:
        missing = [role for role in ("start", "end") if role not in self._columns]
        if missing:
            raise HistoryError(
                f"no column has the time of each operation's {' and '.join(missing)}, and both times are needed to "
                f"know what ran concurrently: add a column {' and a column '.join(map(repr, missing))}. "
                f"The columns are {self._header_text}"
            ).with_answers(*self._offer_columns(missing[0]))
        processes, keys, values, results, errors = map(self._parse_value_column, _VALUE_ROLES)
        functions = self._parse_column("f", strip_and_lowercase_cell)
        starts, ends = self._parse_time_columns("start", "end")
        functions_with_results = _functions_with_results(functions, results)
        operations = []
        for index, (row, f) in enumerate(iter_with_budget_checks(zip(self._rows, functions, strict=True))):
            assert f is not None
            value, result = values[index], results[index]
            if type(value) is list or type(result) is list:
                value, result = map(unwrap_jepsen_independent_transaction, (value, result))
            if f not in functions_with_results and self._is_result_in_value_column(f):
                result = value
            elif "value" not in self._columns and f in ECHOED_FUNCTIONS and not isinstance(result, bool):
                value = result
            outcome = self._determine_outcome(row, statuses[index], ends[index], result, errors[index])
            start, end = _validate_interval(row, outcome, starts[index], ends[index])
            result, result_fields = parse_completion_value_as_result(outcome, value, result)
            operations.append(
                Op(
                    process=self._determine_process(processes[index], index),
                    f=f,
                    key=freeze(keys[index]),
                    value=value,
                    type=outcome,
                    result=result,
                    error=errors[index],
                    invoked=0,
                    invoke_time=start,
                    return_time=end,
                    node=self._node_column and self._get_node(row),
                    line=row.number,
                    fields=self._extra_fields(row) if self._extra_columns else None,
                    result_fields=result_fields,
                )
            )
        return History.from_intervals(operations)

    def _determine_outcome(self, row: TableRow, status: str | None, end: int | None, result: Any, error: Any) -> str:
        """Returns the outcome of the operation in this row: ok, fail or info.

        Raises `HistoryError` if the row has an error or a result that looks like a failure, but the table has no status
        column to give the outcome.
        """
        if status == OK and end is None and is_never_returned_sentinel(row.cells[self._columns["end"].position]):
            return INFO
        result_column = self._columns.get("result")
        if (
            result_column
            and result_column.name == RESULT_OR_STATUS
            and status in {None, OK}
            and is_failure_word(result)
        ):
            return FAIL if normalize_event_type(result) == FAIL else INFO
        if status is not None:
            return status
        if end is None:
            return INFO
        if any(strip_and_lowercase_cell(row.cells[column.position]) for column in self._http_columns):
            return OK  # `set_outcomes_from_http_statuses` sets the real outcome later.
        if "type" in self._columns or self._has_declared_outcome:
            return OK
        if error:
            evidence = f"the error {error!r}"
            answers = make_failure_answers(self._columns["error"].name, holds_errors=True)
        elif is_failure_word(result):
            evidence = f"the result {result!r}"
            condition = "if such words are outcomes, and not stored values"
            answers = [make_field_answer(condition, RESULT_OR_STATUS, result_column.name)] if result_column else []
        else:
            return OK
        raise HistoryError(
            f"{evidence} may say that the operation failed: add a 'status' with ok, fail (it certainly did "
            "nothing) or info (the outcome is unknown)",
            row.number,
        ).with_answers(*answers)

    def _is_result_in_value_column(self, f: str) -> bool:
        """Returns whether the table's `value` column holds results rather than arguments for the operations named `f`.

        Call this only if none of those operations has anything in the `result` column.
        """
        if self._has_result_column:
            return f in _QUERY_FUNCTIONS
        return f not in _UPDATE_FUNCTIONS

    def _get_node(self, row: TableRow) -> str | None:
        """The column also remains an extra field, where users' models look for it."""
        cell = row.cells[self._node_column.position] if self._node_column else None
        return str(cell).strip() if strip_and_lowercase_cell(cell) else None

    def _extra_fields(self, row: TableRow) -> dict[str, Any] | None:
        """Returns the row's non-empty cells in the non-standard columns, or None if there are none."""
        extra = {}
        for column in self._extra_columns:
            cell = row.cells[column.position]
            if not self._typed_cells:
                cell = parse_cell_of_unknown_column(cell)
            if cell is not None:
                extra[column.name] = cell
        return extra or None

    def _determine_process(self, process: Any, row_index: int) -> int | str:
        """Returns the validated process ID of a row. If the table has no process column, each row gets its own ID."""
        if "process" not in self._columns:
            return row_index
        if isinstance(process, (int, str)) and not isinstance(process, bool):
            return process
        raise HistoryError(f"{process!r} is not a process: expected a number or a name", self._rows[row_index].number)

    def _parse_value_column(self, role: str) -> Sequence[Any]:
        if self._typed_cells and role in self._columns:
            return self._list_cells(self._columns[role])
        return self._parse_column(role, parse_cell_value)

    def _parse_column(self, role: str, parse: Callable[[Any], _T]) -> Sequence[_T | None]:
        """Parses each cell of a column. Empty cells and a missing column give None.

        Raises `HistoryError` if a cell cannot be parsed.
        """
        column = self._columns.get(role)
        if column is None:
            return [None] * len(self._rows)
        cells = self._list_cells(column)
        is_text = set(map(type, cells)) == {str}  # Other cells can be equal and yet differ, as 1 and true do.
        distinct_cells = list(dict.fromkeys(cells)) if is_text else cells
        values: list[_T | None] = []
        for cell in iter_with_budget_checks(distinct_cells):
            try:
                values.append(parse(cell) if is_filled(cell) else None)
            except CellError as error:
                row = self._rows[cells.index(cell) if is_text else len(values)]
                raise HistoryError(f"column {column.name!r}: {error}", row.number) from None
        return list(map(dict(zip(distinct_cells, values, strict=True)).__getitem__, cells)) if is_text else values

    def _list_cells(self, column: Column) -> list[Any]:
        return [row.cells[column.position] for row in self._rows]

    def _parse_time_columns(self, *roles: str) -> Sequence[Sequence[int | None]]:
        """Parses the given time columns, such as "start" and "end", into nanoseconds.

        The columns are converted together, so that the same unit is inferred for all of them.
        """
        columns = [self._columns[role] for role in roles if role in self._columns]
        units_ns = [column.unit_ns for column in columns]
        if len(columns) == len(roles) and (
            converted := convert_digit_columns_to_ns(map(self._list_cells, columns), units_ns)
        ):
            self._warnings += converted[1].warnings()
            return converted[0]
        try:
            timestamps = [self._parse_column(role, _TIME_PARSERS[role]) for role in roles]
            if not self._typed_cells:
                reject_thousands_separators(chain.from_iterable(timestamps))
            times, inferred_unit = convert_time_columns_to_ns(timestamps, units_ns or [None])
        except CellError as error:
            raise HistoryError(str(error)) from None
        self._warnings += inferred_unit.warnings()
        if not self._typed_cells and columns and all(unit is not None and unit < UNITS["s"] for unit in units_ns):
            self._check_thousands_separators(columns)
        return times

    def _check_thousands_separators(self, columns: Sequence[Column]) -> None:
        """Reports times that are all written like 1.500, which could mean either 1.5 or 1500.

        Normally this assumes 1.5 and adds a warning. The order of the operations is the same either way. If the table
        seems to use European number formats, 1.5 is probably wrong, so this raises `HistoryError` instead.
        """
        example = find_time_with_possible_thousands_separator(
            row.cells[column.position] for row in self._rows for column in columns
        )
        if example is None:
            return
        problem = f"the time {example} may mean {example.replace('.', '')} or a fraction"
        if self._decimal_comma:
            raise HistoryError(
                f"{problem}: write the times without thousands separators, or give fractions a fourth digit",
                self._rows[0].number,
            )
        self._warnings.append(f"{problem}: a fraction was assumed, which matters only for messages and expiry")


def _functions_with_results(functions: Sequence[str | None], results: Sequence[Any]) -> set[str | None]:
    return {f for f, result in zip(functions, results, strict=True) if result is not None}


def _is_time(cell: Any) -> bool:
    try:
        _parse_end_time(cell)
    except CellError:
        return False
    return True


def _parse_end_time(cell: Any) -> Timestamp | None:
    if is_never_returned_sentinel(cell):
        return None
    return parse_timestamp(cell)


_TIME_PARSERS: dict[str, Callable[[Any], Timestamp | None]] = {
    "start": parse_timestamp,
    "end": _parse_end_time,
    "time": _parse_end_time,
}


def _validate_interval(row: TableRow, outcome: str, start: int | None, end: int | None) -> tuple[int, int | None]:
    """Returns an operation's start and end. An indeterminate operation has no end.

    Raises `HistoryError` if the start is missing, a successful operation has no end, or the end is before the start.
    """
    if start is None:
        raise HistoryError("an operation without a start", row.number)
    if outcome == INFO:
        return start, None
    if end is None:
        if outcome == OK:
            raise HistoryError("a successful operation needs an end time", row.number)
        return start, start
    if end < start:
        raise HistoryError(
            "an operation that ended before it started: if the times pass midnight, add the date", row.number
        )
    return start, end
