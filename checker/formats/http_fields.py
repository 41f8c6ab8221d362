"""Takes the outcomes of operations from a field or column of HTTP statuses, such as `status_code`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
import numpy as np

from ..history import FAIL, INFO, OK, ColumnarOperations, History, Op, split_result
from ..models.http_statuses import NOT_FOUND, REFUSALS, outcome_of_status, status_code
from .limits import within_budget
from .tabular.cells import is_failure_word, normalize_cell

_NAMES = (
    *("httpstatus", "httpstatuscode", "httpcode", "statuscode", "responsecode", "responsestatus", "status"),
    *("outcome", "result", "response"),
)
"""In the order of preference, for a history that has several of them."""
_NO_RESPONSE = frozenset({"0", "000", "-1"})
"""Clients such as curl record these in place of a status if no response came."""
_WARNING = "was read as HTTP statuses: 2xx is ok, 4xx failed (404 of a read: no such key), 408, 499 and 5xx are unknown"


def is_status_name(name: Any) -> bool:
    return _compact(name) in _NAMES


def are_http_statuses(contents: Iterable[Any]) -> bool:
    """Returns whether there is an HTTP status, and all other contents say that no response came."""
    has_status = False
    for content in contents:
        if status_code(content) is not None:
            has_status = True
        elif normalize_cell(content) not in _NO_RESPONSE and not is_failure_word(content):
            return False
    return has_status


def has_http_outcomes(history: History) -> bool:
    """Returns whether `apply_http_statuses` found statuses in this history."""
    return any(_WARNING in warning for warning in history.warnings)


def apply_http_statuses(history: History) -> History:
    """Returns the history with the outcomes that its HTTP statuses imply, and a warning that says so."""
    for name in sorted(filter(is_status_name, _field_names(history)), key=lambda name: _NAMES.index(_compact(name))):
        contents = (_content(op, name) for op in within_budget(history))
        if are_http_statuses(content for content in contents if content is not None):
            return _apply_field(history, name)
    return history


def _compact(name: Any) -> str:
    return re.sub(r"[\W_]", "", normalize_cell(name))


def _field_names(history: History) -> list[str]:
    extras: Iterable[Mapping[str, Any] | None]
    if isinstance(history.operations, ColumnarOperations):
        columns = history.columns
        present = [codes for codes in (columns.fields, columns.result_fields) if codes is not None]
        extras = (columns.values[code] for codes in present for code in np.unique(codes).tolist())
    else:
        extras = (extra for op in history for extra in (op.fields, op.result_fields))
    return list(dict.fromkeys(name for extra in extras for name in extra or ()))


def _content(op: Op, name: str) -> Any:
    return (op.result_fields or {}).get(name, (op.fields or {}).get(name))


def _apply_field(history: History, name: str) -> History:
    # If the successes of a function have a status, then a call without a status or a result got no response.
    confirmed = {op.f for op in history if outcome_of_status(status_code(_content(op, name))) == OK}
    operations = []
    unconfirmed = 0
    for op in within_budget(history):
        if _content(op, name) is not None:
            operations.append(_apply_status(op, name))
        elif op.type == OK and op.f in confirmed and op.result in (None, op.value) and not op.result_fields:
            operations.append(_with_type(op, INFO))
            unconfirmed += 1
        else:
            operations.append(op)
    applied = History(operations).with_notes_of(history)
    applied.warnings.append(f"{name!r} {_WARNING}")
    if unconfirmed:
        applied.warnings.append(f"operations without {name!r} or a result have an unknown outcome ({unconfirmed:,})")
    return applied


def _apply_status(op: Op, name: str) -> Op:
    """The status refines the type `ok`. A recorder that says `fail` or `info` knows more than the status does."""
    content = _content(op, name)
    code = status_code(content)
    outcome = FAIL if normalize_cell(content) == FAIL else outcome_of_status(code)
    op = msgspec.structs.replace(op, fields=_without(op.fields, name), result_fields=_without(op.result_fields, name))
    if op.type == INFO:
        return op
    f = op.f.casefold()
    if code == NOT_FOUND and f in {"get", "read", "head"}:
        return msgspec.structs.replace(op, type=OK, result=False if f == "head" else None, error=None)
    if outcome == OK:
        if f == "head" and op.type == OK and op.result is None:
            return msgspec.structs.replace(op, result=True)
        return op
    if code in REFUSALS and f == "cas" and op.type == OK and op.result in (None, op.value):
        return msgspec.structs.replace(op, result=False, error=None)  # The models check a cas that returns false.
    if op.error is None:
        op = msgspec.structs.replace(op, error=content)
    elif code in REFUSALS:  # The text of the error may not show that this is a refusal.
        op = msgspec.structs.replace(op, result_fields={**(op.result_fields or {}), "status": code})
    return _with_type(op, outcome) if op.type == OK else op


def _without(fields: Mapping[str, Any] | None, name: str) -> dict[str, Any] | None:
    return {other: content for other, content in (fields or {}).items() if other != name} or None


def _with_type(op: Op, kind: str) -> Op:
    result, returned_value = split_result(kind, op.value, op.result)
    result_fields = {**(op.result_fields or {}), **(returned_value or {})} or None
    returned = None if kind == INFO else op.returned
    return msgspec.structs.replace(op, type=kind, result=result, result_fields=result_fields, returned=returned)
