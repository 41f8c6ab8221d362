"""Reads the operations that etcd's robustness tests record: one file of concatenated JSON objects per client.

Requests and responses are kept as they were recorded. The `etcd` model interprets revisions, leases and transactions,
and single-key models extract the operations that affect their key (see `to_register_operations`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

from ..history import INFO, OK, History, HistoryError, Op
from ..models.revisions.etcd import TXN_STEP_TYPES
from ..value_interning import short_repr
from . import jsonl
from .etcd_watches import read_watches
from .folders import WATCH_FILE
from .input_limits import iter_with_budget_checks
from .reader_helpers import TruncatedInputError
from .source import Source

_REQUEST_TYPES = {
    "range": ("range", "Range"),
    "txn": ("transaction", "Txn"),
    "leaseGrant": ("lease-grant", "LeaseGrant"),
    "leaseRevoke": ("lease-revoke", "LeaseRevoke"),
    "compact": ("compact", "Compact"),
    "defragment": ("defragment", "Defragment"),
}
"""Maps etcd's request type to our function name, and to the field of `Input` and `Output` that holds the payload."""
_RECORD_FIELDS = ("ClientId", "Input", "Call", "Output", "Return")
_RESPONSE_FIELDS = ("Error", "Persisted", "Revision", "ClientError", "member-id")


def load(*sources: Source) -> History:
    """Merges the requests and watches of all etcd clients into one history.

    Times are in nanoseconds. Two operations overlap if one ends exactly when the other begins. An operation with an
    error is indeterminate (`info`). Raises `HistoryError` for a malformed record.
    """
    operations: list[Op] = []
    for source in sources:
        try:
            if Path(source.name).name.startswith(WATCH_FILE):
                operations += read_watches(source, Path(source.name).parent.name)
            else:
                operations += _read_operations(source)
        except HistoryError as error:
            if len(sources) == 1:
                raise
            raise HistoryError(f"{source.name}: {error}") from None
    return History.from_intervals(operations)


def _read_operations(source: Source) -> Iterator[Op]:
    line = 1
    try:
        for line, record in iter_with_budget_checks(jsonl.read_json_array_events(f"[{source.text()}]")):
            yield _parse_record(record, line)
    except HistoryError:
        raise
    except (TruncatedInputError, ValueError, LookupError, TypeError, AttributeError) as error:
        if isinstance(error, TruncatedInputError):
            line = error.line
        raise HistoryError(
            f"not an operation of etcd's tests ({type(error).__name__}: {error}): "
            "expected an object with ClientId, Input, Call, Output and Return",
            line,
        ) from None


def _parse_record(record: dict[str, Any], line: int) -> Op:
    request = record["Input"]
    response = record["Output"] or {}
    _validate_request_type(request, line)
    f, payload_field = _REQUEST_TYPES[request["Type"]]
    payload = request.get(payload_field) or {}
    _validate_transaction_steps(payload, line)

    is_indeterminate = response.get("Error") or response.get("Persisted")
    response_payload = {
        "Revision": response.get("Revision"),
        "ClientError": response.get("ClientError"),
        **(response.get(payload_field) or {}),
    }
    process = int(record["ClientId"])
    invoke_time = int(record["Call"])
    if is_indeterminate:
        outcome, result, return_time = INFO, None, None
    else:
        outcome, result, return_time = OK, _drop_zero_values(response_payload), int(record["Return"])
    return Op(
        process=process,
        f=f,
        value=_drop_zero_values(payload),
        type=outcome,
        result=result,
        error=response.get("Error") or None,
        invoked=0,
        invoke_time=invoke_time,
        return_time=return_time,
        node=response.get("member-id") or None,
        line=line,
        fields=_collect_extra_fields(record, _RECORD_FIELDS) | _collect_extra_fields(request, {"Type", payload_field})
        or None,
        result_fields=_collect_extra_fields(response, {*_RESPONSE_FIELDS, payload_field}) or None,
    )


def _validate_request_type(request: Any, line: int) -> None:
    if not isinstance(request, dict) or "Type" not in request:
        raise HistoryError(
            f"this is an operation of Porcupine whose Input, {short_repr(request)}, has a meaning only in the test "
            "that wrote it; Splitbrain knows only the Input of etcd's tests, which has a Type. Write each operation "
            "with the fields client, op (a name such as put), key, value, result, status, call and return",
            line,
        )
    if request["Type"] not in _REQUEST_TYPES:
        raise HistoryError(f"unknown type {request['Type']!r}, expected one of {', '.join(_REQUEST_TYPES)}", line)


def _validate_transaction_steps(payload: dict[str, Any], line: int) -> None:
    on_success = payload.get("OperationsOnSuccess") or ()
    on_failure = payload.get("OperationsOnFailure") or ()
    for step in [*on_success, *on_failure]:
        if step["Type"] not in TXN_STEP_TYPES:
            expected = ", ".join(TXN_STEP_TYPES)
            raise HistoryError(
                f"a transaction with {step['Type']!r}: expected puts, gets and deletes ({expected})", line
            )


def _collect_extra_fields(record: dict[str, Any], known: Collection[str]) -> dict[str, Any]:
    return {name: value for name, value in record.items() if value and name not in known}


def _drop_zero_values(fields: dict[str, Any]) -> dict[str, Any]:
    """Removes the fields that are false, 0 or empty. Go writes these values for fields that were never set."""
    return {name: value for name, value in fields.items() if value}
