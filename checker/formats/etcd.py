"""The operations that etcd's robustness tests record: one JSON object after the other, in a file for each client.

Nothing is translated here: the model `etcd` knows revisions, leases and transactions, and models of single keys take what concerns
these (`of_single_keys`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

from ..history import INFO, OK, History, HistoryError, Op
from ..models.etcd import TXN_STEP_TYPES
from ..values import short_repr
from . import jsonl
from .limits import within_budget
from .reading import TornError
from .source import Source

_REQUESTS = {
    "range": ("range", "Range"),
    "txn": ("transaction", "Txn"),
    "leaseGrant": ("lease-grant", "LeaseGrant"),
    "leaseRevoke": ("lease-revoke", "LeaseRevoke"),
    "compact": ("compact", "Compact"),
    "defragment": ("defragment", "Defragment"),
}
"""By the type of a record: our name for the request, and where it and its answer stand."""
_RECORD_FIELDS = ("ClientId", "Input", "Call", "Output", "Return")
_RESPONSE_FIELDS = ("Error", "Persisted", "Revision", "ClientError", "member-id")


def load(*sources: Source) -> History:
    """The history of all clients, one source each: requests and answers as they were recorded, for the model `etcd`.

    Intervals are closed, times nanoseconds. An operation with an error is unknown. Raises `HistoryError` for what is no request of
    these tests.
    """
    operations: list[Op] = []
    for source in sources:
        try:
            operations += _operations(source)
        except HistoryError as error:
            if len(sources) == 1:
                raise
            raise HistoryError(f"{source.name}: {error}") from None
    return History.from_intervals(operations)


def _operations(source: Source) -> Iterator[Op]:
    line = 1
    try:
        for line, record in within_budget(jsonl.read_array_events(f"[{source.text()}]")):
            yield _operation(record, line)
    except HistoryError:
        raise
    except (TornError, ValueError, LookupError, TypeError, AttributeError) as error:
        raise HistoryError(
            f"not an operation of etcd's tests ({type(error).__name__}: {error}): "
            "expected an object with ClientId, Input, Call, Output and Return",
            error.line if isinstance(error, TornError) else line,
        ) from None


def _operation(record: dict[str, Any], line: int) -> Op:
    asked, answer = record["Input"], record["Output"] or {}
    if not isinstance(asked, dict) or "Type" not in asked:
        raise HistoryError(
            f"this is an operation of Porcupine whose Input, {short_repr(asked)}, has a meaning only in the test that wrote "
            "it; Splitbrain knows only the Input of etcd's tests, which has a Type. Write each operation with the "
            "fields client, op (a name such as put), key, value, result, status, call and return",
            line,
        )
    if asked["Type"] not in _REQUESTS:
        raise HistoryError(f"unknown type {asked['Type']!r}, expected one of {', '.join(_REQUESTS)}", line)
    f, place = _REQUESTS[asked["Type"]]
    request = asked.get(place) or {}
    for step in [*(request.get("OperationsOnSuccess") or ()), *(request.get("OperationsOnFailure") or ())]:
        if step["Type"] not in TXN_STEP_TYPES:
            raise HistoryError(
                f"a transaction with {step['Type']!r}: expected puts, gets and deletes ({', '.join(TXN_STEP_TYPES)})",
                line,
            )
    unknown = bool(answer.get("Error") or answer.get("Persisted"))
    told = {"Revision": answer.get("Revision"), "ClientError": answer.get("ClientError"), **(answer.get(place) or {})}
    return Op(
        process=int(record["ClientId"]),
        f=f,
        value=_without_nothing(request),
        type=INFO if unknown else OK,
        result=None if unknown else _without_nothing(told),
        error=answer.get("Error") or None,
        invoked=0,
        invoke_time=int(record["Call"]),
        return_time=None if unknown else int(record["Return"]),
        node=answer.get("member-id") or None,
        line=line,
        fields=_other_fields(record, _RECORD_FIELDS) | _other_fields(asked, {"Type", place}) or None,
        result_fields=_other_fields(answer, {*_RESPONSE_FIELDS, place}) or None,
    )


def _other_fields(record: dict[str, Any], known: Collection[str]) -> dict[str, Any]:
    return {name: content for name, content in record.items() if content and name not in known}


def _without_nothing(told: dict[str, Any]) -> dict[str, Any]:
    """What says something: absent fields are false, 0 or empty."""
    return {name: each for name, each in told.items() if each}
