"""Infers from the name of a table column or event field whether it holds the process, the key, a time, and so on.

What a column holds is called its role. For example, a column named "client" has the role "process".
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Mapping, Sequence
from functools import lru_cache
from operator import itemgetter
from typing import Any, NamedTuple

from ...history import HistoryError
from ...questions import make_field_answer
from ..http_status import are_http_statuses, is_http_status_field_name
from ..input_limits import raise_if_read_budget_exhausted
from .cell_parsing import is_filled, is_status_word, strip_and_lowercase_cell
from .timestamps import UNITS

PLACEHOLDER_PREFIX = "(declared) "
"""Marks a column whose role the user has declared, and that `field_roles` handles after reading."""
OUTCOME_PLACEHOLDER_PREFIX = f"{PLACEHOLDER_PREFIX}(outcome) "
RESULT_OR_STATUS = "result-or-status"
"""The name of a column of results in which a word such as "timeout" is the operation's outcome."""
_ALIASES_BY_ROLE: Mapping[str, str] = {
    "process": (
        "process processid pid client clientid thread threadid worker workerid session sessionid user actor connection"
    ),
    "f": "f function func fn op operation action method command cmd",
    "key": "key register object item variable var",
    "object": "k queue lock mutex topic table account",
    "value": "value val input argument arguments arg args written newvalue",
    "content": "v data payload",
    "result": "result output response answer reply returned returnvalue readvalue ret retval res resultorstatus",
    "type": "type status outcome event eventtype success successful succeeded ok",
    "start": (
        "start starttime started startedat begin begintime began invoke invoked invoketime invocation call calltime "
        "sent"
    ),
    "end": (
        "end endtime ended endedat finish finished finishedat finishtime complete completed completedat completetime "
        "return returntime received"
    ),
    "time": "time timestamp ts t at datetime",
    "error": "error exception errormessage",
}
"""The recognized names for each role, in lowercase and without punctuation."""
_ROLE_BY_ALIAS = {alias: role for role, aliases in _ALIASES_BY_ROLE.items() for alias in aliases.split()}
_UNIT_SUFFIX = re.compile(rf"(?:[\s_.-]+|\s*[(\[]\s*)({'|'.join(UNITS)})\s*[)\]]?$")
_FALLBACK_ROLES = {"object": "key", "content": "value"}
"""A column with one of these roles is used as the key or the value only if no other column is."""
_CANONICAL_NAMES = {"process", "f", "key", "type", "error"}
"""Splitbrain's tables use these names, so a column with such a name wins over aliases of the same role.

For example, in a table with the column `f`, the column `op` is an operation ID and not the function.
"""
_POSITION_COLUMNS = {"invoked": "start", "returned": "end"}
"""The columns that define the order of events in a table that Splitbrain wrote, with their roles.

If a table has both, its index and time columns are not used.
"""
_INDEX_OR_TIME_COLUMN = re.compile(r"(invoke|return)_(index|time)")
_METADATA_NAMES = {"i", "index", "node", "op", "workload", "server", "host", "replica", "region", "zone"}
"""The names of fields that hold bookkeeping data or identify the responding server. They never hold the key."""
_ROLE_LABELS = {"f": "function", "type": "status"}
"""Error messages use these words instead of the role names."""
_MIN_HEADER_ROLES = 3


class Column(NamedTuple):
    """A table column. If its name has a time unit, as in "start (ms)", `unit_ns` is that unit in nanoseconds."""

    position: int
    name: str
    unit_ns: int | None = None


@lru_cache(1 << 10)
def parse_column_name(name: Any) -> tuple[str | None, int | None]:
    """Parses a column name into (what the column holds, its time unit in nanoseconds).

    For example, "Start time (ms)" gives ("start", 1_000_000). The first item is None if the name is not recognized, and
    the second is None if the name has no unit.
    """
    text = unicodedata.normalize("NFKC", strip_and_lowercase_cell(name))
    unit_ns = None
    if suffix := _UNIT_SUFFIX.search(text):
        unit_ns = UNITS[suffix[1]]
        text = text[: suffix.start()]
    return _ROLE_BY_ALIAS.get(re.sub(r"[\W_]", "", text)), unit_ns


def is_result_column_name(name: str) -> bool:
    """Checks whether a field or column with this name holds results."""
    return parse_column_name(name)[0] == "result"


def is_start_time_column_name(name: str) -> bool:
    """Checks whether a field or column with this name holds the start times of operations."""
    return parse_column_name(name)[0] == "start"


def is_time_column_name(name: str) -> bool:
    """Checks whether a field or column with this name holds times of any kind."""
    return parse_column_name(name)[0] in {"start", "end", "time"}


def is_known_column_name(name: str) -> bool:
    """Checks whether the reader knows for certain what a column with this name holds.

    An ambiguous name does not count. For example, a column named "table" may or may not hold the key.
    """
    role, _ = parse_column_name(name)
    return (
        role not in {None, "object"}
        or name.startswith(PLACEHOLDER_PREFIX)
        or strip_and_lowercase_cell(name) in _METADATA_NAMES
        or is_http_status_field_name(name)
    )


def is_header_row(cells: Sequence[Any]) -> bool:
    """Returns whether a row looks like a header: it has several known column names, such as process, key and value."""
    roles = {parse_column_name(str(cell))[0] for cell in cells if strip_and_lowercase_cell(cell)}
    declared = sum(str(cell).startswith(PLACEHOLDER_PREFIX) for cell in cells)
    return len(roles - {None}) + declared >= _MIN_HEADER_ROLES


def map_event_fields_to_columns(
    header: Sequence[Any], rows: Sequence[Sequence[Any]]
) -> tuple[dict[str, Column], list[Column]]:
    """Decides which column holds the process, which holds the key, and so on. Empty columns are dropped.

    Returns a dict from field names such as "key" to columns, and a list of the remaining columns. Raises `HistoryError`
    if two columns could hold the same field and it is unclear which to use.
    """
    candidates, extra_columns = _group_by_role(header, rows)
    for fallback_role, role in _FALLBACK_ROLES.items():
        columns = candidates.pop(fallback_role, [])
        if role in candidates:
            extra_columns += columns
        elif columns:
            candidates[role] = columns
    column_by_role = {}
    for role, columns in candidates.items():
        column_by_role[role] = _choose_column(role, columns)
        extra_columns += [column for column in columns if column != column_by_role[role]]
    return column_by_role, extra_columns


def _group_by_role(
    header: Sequence[Any], rows: Sequence[Sequence[Any]]
) -> tuple[dict[str, list[Column]], list[Column]]:
    """Groups the columns by what they seem to hold, such as "key" or "start". Empty columns are dropped.

    Returns the groups, and a list of the columns that were not recognized.
    """
    names = [_column_name(cell, number) for number, cell in enumerate(header, 1)]
    has_positions = set(_POSITION_COLUMNS) <= set(names)
    candidates: dict[str, list[Column]] = {}
    extra_columns = []
    for position, name in enumerate(names):
        raise_if_read_budget_exhausted()
        cells = list(map(itemgetter(position), rows))
        if not any(map(is_filled, cells)) or (has_positions and _INDEX_OR_TIME_COLUMN.fullmatch(name)):
            continue
        role, unit_ns = parse_column_name(name)
        if has_positions and name in _POSITION_COLUMNS:
            role = _POSITION_COLUMNS[name]
        else:
            role = _correct_role_by_content(role, name, cells)
        column = Column(position, name, unit_ns)
        if role is None:
            extra_columns.append(column)
        else:
            candidates.setdefault(role, []).append(column)
    return candidates, extra_columns


def _column_name(header_cell: Any, number: int) -> str:
    if strip_and_lowercase_cell(header_cell):
        return str(header_cell).strip()
    return f"column {number}"


def _correct_role_by_content(role: str | None, name: str, cells: Sequence[Any]) -> str | None:
    """Returns what a column holds, judging by its cells if its name is misleading.

    For example, a column named "type" may hold "read" and "write". A column named "result" may hold "ok" and "fail".
    """
    if role == "type" and is_http_status_field_name(name) and are_http_statuses(filter(is_filled, cells)):
        # Treat a column of HTTP statuses as unrecognized for now. `set_outcomes_from_http_statuses` reads it later.
        return None
    if role in {"f", "result"} and all(map(is_status_word, filter(is_filled, cells))):
        return "type"
    if strip_and_lowercase_cell(name) == "type" and not any(map(is_status_word, cells)):
        return "f"
    return role


def _choose_column(role: str, columns: list[Column]) -> Column:
    if len(columns) == 1:
        return columns[0]
    canonical_columns = [column for column in columns if role in _CANONICAL_NAMES and column.name == role]
    if len(canonical_columns) == 1:
        return canonical_columns[0]
    names = " and ".join(repr(column.name) for column in columns)
    label = _ROLE_LABELS.get(role, role)
    problem = f"the columns {names} may both be the {label} of an operation"
    distinct_names = list(dict.fromkeys(column.name for column in columns))
    if len(distinct_names) < len(columns):
        raise HistoryError(f"{problem}: rename or remove those that are not")
    answers = [
        make_field_answer(f"if it is {name!r}", "ignored", *(other for other in distinct_names if other != name))
        for name in distinct_names
    ]
    if role == "key":
        answers.append(make_field_answer("if they form the key together", "key", *distinct_names))
    raise HistoryError(f"{problem}: choose with --field NAME=ROLE").with_answers(*answers)
