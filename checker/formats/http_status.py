"""Derives the outcomes of operations from a field or column of HTTP statuses, such as `status_code`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Any

import msgspec
import numpy as np

from ..history import FAIL, INFO, OK, ColumnarOperations, History, Op, parse_completion_value_as_result
from ..models.results.http_status import NOT_FOUND, REFUSALS, http_status_to_outcome, parse_http_status_code
from .input_limits import iter_with_budget_checks
from .tabular.cell_parsing import is_failure_word, strip_and_lowercase_cell

_STATUS_FIELD_NAMES = (
    "httpstatus",
    "httpstatuscode",
    "httpcode",
    "statuscode",
    "responsecode",
    "responsestatus",
    "status",
    "outcome",
    "result",
    "response",
)
"""The names of fields that may hold HTTP statuses. If a history has several, the earliest in this list is used."""
_NO_RESPONSE = frozenset({"0", "000", "-1"})
"""Clients such as curl record these instead of a status if there was no response."""
_WARNING = "was read as HTTP statuses: 2xx is ok, 4xx failed (404 of a read: no such key), 408, 499 and 5xx are unknown"


def is_http_status_field_name(name: Any) -> bool:
    return _normalize_field_name(name) in _STATUS_FIELD_NAMES


def are_http_statuses(values: Iterable[Any]) -> bool:
    """Checks whether the values of a field look like HTTP statuses.

    At least one value must be a status, such as 200. The rest may be markers for a missing response, such as 0 or -1.
    """
    has_status = False
    for value in values:
        if parse_http_status_code(value) is not None:
            has_status = True
        elif strip_and_lowercase_cell(value) not in _NO_RESPONSE and not is_failure_word(value):
            return False
    return has_status


def set_outcomes_from_http_statuses(history: History) -> History:
    """Returns the history with each operation's outcome (ok, fail or info) derived from its HTTP status.

    A warning tells the user which field was read as the status. If there is no such field, the history is unchanged.
    """
    candidates = [name for name in _extra_field_names(history) if is_http_status_field_name(name)]
    candidates.sort(key=lambda name: _STATUS_FIELD_NAMES.index(_normalize_field_name(name)))
    for name in candidates:
        values = (_get_extra_field(op, name) for op in iter_with_budget_checks(history))
        if are_http_statuses(value for value in values if value is not None):
            return _apply_status_field(history, name)
    return history


def _normalize_field_name(name: Any) -> str:
    return re.sub(r"[\W_]", "", strip_and_lowercase_cell(name))


def _extra_field_names(history: History) -> list[str]:
    """Returns the distinct names of all extra fields in the history."""
    return list(dict.fromkeys(chain.from_iterable(filter(None, _iter_extra_fields(history)))))


def _iter_extra_fields(history: History) -> Iterator[Mapping[str, Any] | None]:
    if isinstance(history.operations, ColumnarOperations):  # Reading the columns avoids building every operation.
        columns = history.columns
        for codes in (columns.fields, columns.result_fields):
            if codes is not None:
                yield from (columns.values[code] for code in np.unique(codes).tolist())
    else:
        for op in history:
            yield op.fields
            yield op.result_fields


def _get_extra_field(op: Op, name: str) -> Any:
    return (op.result_fields or {}).get(name, (op.fields or {}).get(name))


def _apply_status_field(history: History, name: str) -> History:
    # A missing HTTP status can mean that no response arrived, or just that this kind of operation never records one. To
    # tell which, find the kinds that recorded a successful status at least once. For example, if some puts have status
    # 200, then a put with neither a status nor a result is treated as indeterminate.
    functions_with_status = {
        op.f for op in history if http_status_to_outcome(parse_http_status_code(_get_extra_field(op, name))) == OK
    }
    operations = []
    no_response_count = 0
    for op in iter_with_budget_checks(history):
        if _get_extra_field(op, name) is not None:
            operations.append(_apply_status_to_operation(op, name))
        elif op.type == OK and op.f in functions_with_status and op.result in (None, op.value) and not op.result_fields:
            operations.append(_with_outcome(op, INFO))
            no_response_count += 1
        else:
            operations.append(op)
    new_history = History(operations).with_notes_of(history)
    new_history.warnings.append(f"{name!r} {_WARNING}")
    if no_response_count:
        new_history.warnings.append(
            f"operations without {name!r} or a result have an unknown outcome ({no_response_count:,})"
        )
    return new_history


def _apply_status_to_operation(op: Op, name: str) -> Op:
    """Returns the operation with its outcome adjusted to the HTTP status in its field `name`.

    For example, an "ok" operation with status 500 becomes "info". An outcome that was recorded as "info" or "fail" is
    kept, except that a failed read with status 404 becomes a successful read of a missing key.
    """
    value = _get_extra_field(op, name)
    code = parse_http_status_code(value)
    if strip_and_lowercase_cell(value) == FAIL:
        outcome = FAIL
    else:
        outcome = http_status_to_outcome(code)
    op = msgspec.structs.replace(
        op, fields=_without_field(op.fields, name), result_fields=_without_field(op.result_fields, name)
    )
    if op.type == INFO:
        return op
    f = op.f.casefold()
    if code == NOT_FOUND and f in {"get", "read"}:
        return msgspec.structs.replace(op, type=OK, result=None, error=None)
    if code == NOT_FOUND and f == "head":
        return msgspec.structs.replace(op, type=OK, result=False, error=None)
    if outcome == OK:
        if f == "head" and op.type == OK and op.result is None:
            return msgspec.structs.replace(op, result=True)
        return op
    if code in REFUSALS and f == "cas" and op.type == OK and op.result in (None, op.value):
        # Status 409 or 412 means that the server refused this cas. Record the result false, so that the model checks
        # whether the register really held another value.
        return msgspec.structs.replace(op, result=False, error=None)
    if op.error is None:
        op = msgspec.structs.replace(op, error=value)
    # Store the HTTP status as well, because the error text alone may not show that the server refused the request.
    elif code in REFUSALS:
        op = msgspec.structs.replace(op, result_fields={**(op.result_fields or {}), "status": code})
    if op.type == OK:
        return _with_outcome(op, outcome)
    return op


def _without_field(fields: Mapping[str, Any] | None, name: str) -> dict[str, Any] | None:
    return {other: value for other, value in (fields or {}).items() if other != name} or None


def _with_outcome(op: Op, outcome: str) -> Op:
    result, returned_value = parse_completion_value_as_result(outcome, op.value, op.result)
    result_fields = {**(op.result_fields or {}), **(returned_value or {})} or None
    if outcome == INFO:
        op = msgspec.structs.replace(op, returned=None)
    return msgspec.structs.replace(op, type=outcome, result=result, result_fields=result_fields)
