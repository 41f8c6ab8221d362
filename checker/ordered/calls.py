"""Splits a history into rounds, and decodes and validates their calls. Only one round is decoded at a time."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from typing import Any

import msgspec
import numpy as np

from ..history import FAIL, OK, ColumnarOperations, History, HistoryError
from ..history_columns import FAIL_CODE, NEVER, OK_CODE
from .records import COMPACT, DELETE, GET, PUT, SCAN, TRANSACTION, Call, Condition, Request, Response

_REQUEST_DECODER = msgspec.msgpack.Decoder(Request)
_RESPONSE_DECODER = msgspec.msgpack.Decoder(Response)


def split_into_rounds(history: History) -> dict[Hashable, Sequence[int]]:
    """Returns the rows of each round, by its prefix."""
    rounds: dict[Hashable, Any] = {}
    if isinstance(history.operations, ColumnarOperations) and len(history):
        columns = history.columns
        order = np.argsort(columns.key, kind="stable")
        for rows in np.split(order, np.flatnonzero(np.diff(columns.key[order])) + 1):
            rounds[columns.values.frozen_value(columns.key[rows[0]])] = rows
    else:
        for row, op in enumerate(history):
            rounds.setdefault(op.key, []).append(row)
    return rounds


def decode_calls(history: History, rows: Sequence[int]) -> list[Call]:
    """Raises `HistoryError` for a malformed request or response."""
    calls = []
    convert = history.columns.values.convert if isinstance(history.operations, ColumnarOperations) else _convert
    for row, f, value, result, is_ok, has_failed, invoked, returned in _iter_fields(history, rows):
        try:
            request = convert(value, _REQUEST_DECODER)
            response = convert(result, _RESPONSE_DECODER) if is_ok else None
            problem = _find_problem(f, request, response)
            calls.append(Call(row, f, request, response, has_failed, invoked, returned))
        except msgspec.ValidationError as error:
            problem = f"the request or the response is not as in docs/ordered.md: {error}"
        if problem:
            op = history.operations[row]
            raise HistoryError(f"{f} of process {op.process}: {problem}", op.line)
    return calls


def _convert(value: Any, decoder: msgspec.msgpack.Decoder[Any]) -> Any:
    return msgspec.convert(value, decoder.type)


def _iter_fields(history: History, rows: Sequence[int]) -> Iterator[tuple[int, str, Any, Any, bool, bool, int, int]]:
    """If the history has columns, requests and responses are codes of its value table."""
    operations = history.operations
    if not isinstance(operations, ColumnarOperations):
        return (
            (row, op.f, op.value, op.result, op.type == OK, op.type == FAIL, op.invoked, op.returned or NEVER)
            for row, op in zip(rows, map(operations.__getitem__, rows), strict=True)
        )
    columns, selection = history.columns, np.asarray(rows)
    types = columns.type[selection]
    return zip(
        selection.tolist(),
        map(columns.names.__getitem__, columns.f[selection].tolist()),
        columns.value[selection].tolist(),
        columns.result[selection].tolist(),
        (types == OK_CODE).tolist(),
        (types == FAIL_CODE).tolist(),
        columns.invoked[selection].tolist(),
        columns.returned[selection].tolist(),
        strict=True,
    )


def _find_problem(f: str, request: Request, response: Response | None) -> str | None:
    if (request.key is not None) != (f in {GET, PUT, DELETE}):
        return "`key` belongs in every get, put and delete, and nowhere else"
    if (request.value is not None) != (f == PUT):
        return "`value` belongs in every put, and nowhere else"
    if request.at is not None and f not in {GET, SCAN, COMPACT}:
        return "an update cannot have `at`"
    if (test := request.condition) and (f not in {PUT, DELETE} or test.key is not None or not _has_one_test(test)):
        return "`if` belongs in a put or a delete, and needs one of `exists`, `version` and `value`"
    if f == TRANSACTION:
        return _find_transaction_problem(request, response)
    if request.guards or request.then or request.otherwise or request.f not in {"", f}:
        return "only a transaction has guards and steps"
    return None


def _find_transaction_problem(request: Request, response: Response | None) -> str | None:
    for guard in request.guards:
        if guard.key is None or not _has_one_test(guard):
            return "a guard needs `key`, and one of `exists`, `version` and `value`"
    for step in request.then + request.otherwise:
        if not step.f or step.condition:
            return "a step needs `f`, and cannot have `if`"
        if problem := _find_problem(step.f, step, None):
            return problem
    if response is None or response.compacted:
        return None
    if len(response.results) != len(request.then if response.applied else request.otherwise):
        return "`results` needs one response for each step that has run"
    return None


def _has_one_test(condition: Condition) -> bool:
    return (condition.exists, condition.version, condition.value).count(None) == 2
