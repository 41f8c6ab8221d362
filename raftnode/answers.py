"""Converts the outcome of a request into an HTTP response: a status, a JSON body and headers.

Every error has the field `definite`. It is true only if the operation did not take effect and never will. Clients rely
on it to record a failed operation as `fail` (no effect) or as `info` (unknown outcome).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, assert_never

import msgspec

from . import bodies
from .machine import MAX_ANSWER_BYTES
from .messages import (
    Answer,
    Append,
    Batch,
    Busy,
    Delete,
    Get,
    Identity,
    NotLeader,
    NotTransferred,
    Operation,
    Outcome,
    Overwritten,
    Read,
    Register,
    RequestPayload,
    Scan,
    Transferred,
    Txn,
    Unchanged,
    Unconfirmed,
    Value,
)

_RETRY_AFTER = ("retry-after", "1")  # The Retry-After header supports only whole seconds.
_encode = msgspec.json.Encoder(enc_hook=list).encode


class Asked(msgspec.Struct, frozen=True):
    """A validated client request: the input for the Raft logic, and the details needed to build the response."""

    route: str  # the name of the route in metrics, such as "get", "txn" or "transfer"
    ask: RequestPayload
    identity: Identity | None
    target: str  # the original path and query, for the Location header of a redirect
    traced: bool = False  # whether the response should include a trace of the request (`request_trace.py`)


class HttpAnswer(msgspec.Struct, frozen=True):
    """An HTTP response."""

    status: int
    body: bytes
    headers: tuple[tuple[str, str], ...] = ()
    content_type: str = "application/json"


def success_response(body: msgspec.Struct) -> HttpAnswer:
    return HttpAnswer(200, _encode(body))


def readiness_response(body: bodies.Readiness) -> HttpAnswer:
    """Returns 503 if the node is not ready, because a load balancer looks only at the status code."""
    if body.ready:
        return success_response(body)
    return HttpAnswer(503, _encode(body), (_RETRY_AFTER,))


def error_response(
    status: int,
    code: str,
    message: str,
    *,
    definite: bool,
    headers: tuple[tuple[str, str], ...] = (),
    **fields: Any,
) -> HttpAnswer:
    """Builds an error response, with `fields` as additional fields of its body.

    `definite` means that the operation certainly did not happen and never will.
    """
    body = _encode(bodies.Refusal(code, message, definite, **fields))
    if status == 503:
        headers = (*headers, _RETRY_AFTER)
    return HttpAnswer(status, body, headers)


ERRORS = {
    # The following errors come from the state machine.
    "key-not-found": (404, "there is no such key"),
    "cas-mismatch": (409, "the value is not the expected one"),
    "wrong-type": (409, "the value at this key is no list"),
    "answer-too-large": (
        409,
        f"the response would exceed {MAX_ANSWER_BYTES >> 20} MiB, so nothing was done: request fewer values",
    ),
    "sequence-reused": (
        409,
        "this Idempotency-Key was used for another request: give each new request a higher number",
    ),
    # With the next two errors, the outcome of the request is unknown. The client may have sent the same request before,
    # and the cluster no longer remembers whether it applied the request then.
    "unknown-session": (
        409,
        "the session does not exist or has expired; if this is a repeated request, it may have been applied before",
    ),
    "sequence-passed": (
        409,
        "a later request of this session was already applied, so the outcome of this one is unknown",
    ),
    # The following errors mean that a request could not be replicated or confirmed.
    "no-leader": (503, "no leader is known"),
    "busy": (503, "too many writes are waiting to be committed"),
    "overwritten": (503, "another leader's entry replaced this one in the log"),
    "unconfirmed": (503, "the read could not be confirmed before the leadership changed"),
    # The following errors reject or abort a membership change.
    "term-not-committed": (503, "this leader has not committed an entry of its term yet"),
    "change-under-way": (409, "another change of the members is still in progress"),
    "transfer-under-way": (503, "the leader is transferring its leadership"),
    "leader-changed": (503, "the leadership changed before the change was complete"),
    "not-caught-up": (504, "a new voter did not catch up in time; it stays a learner"),
    "no-voters": (400, "the cluster would have no voters"),
    "unknown-member": (404, "a node to be removed is not a member"),
    "nothing-changes": (409, "the members already are as requested"),
    "named-twice": (400, "a node is named twice"),
}
"""Maps each error code to its HTTP status and message."""


def _standard_error(code: str, *, definite: bool = True, **fields: Any) -> HttpAnswer:
    status, message = ERRORS[code]
    return error_response(status, code, message, definite=definite, **fields)


# --- Responses to operations ------------------------------------------------------------------------------------------


def build_applied_command_response(request: Asked, answer: Answer) -> HttpAnswer:
    """Converts the state machine's result for a read or a write into an HTTP response."""
    payload = request.ask
    code, value, index = answer.code, answer.value, answer.index
    match code:
        case "ok" if type(payload) is Read:
            return success_response(bodies.Found(payload.key, value, index))
        case "ok" | "key-not-found" if type(payload) is Delete:
            return success_response(bodies.Deleted(code == "ok" and value is not False, index))
        case "ok" if type(payload) is Append:
            return success_response(bodies.Appended(value, index))
        case "ok" if type(payload) is Register:
            return success_response(bodies.Opened(value))
        case "ok" if type(payload) is Scan:
            pairs, has_more = value
            items = tuple(bodies.Item(*pair) for pair in pairs)
            next_key = None
            if has_more:
                next_key = items[-1].key
            return success_response(bodies.Page(items, next_key, index))
        case "ok" if type(payload) is Batch:
            return success_response(bodies.BatchDone(_build_operation_results(payload.operations, value), index))
        case "ok" if type(payload) is Txn:
            succeeded, outcomes = value
            branch = payload.then if succeeded else payload.otherwise
            return success_response(bodies.TxnDone(succeeded, _build_operation_results(branch, outcomes), index))
        case "ok":
            return success_response(bodies.Written(index))
        case "cas-mismatch":
            return _standard_error(code, actual=value, index=index)
        case "wrong-type" if type(payload) is Txn:
            message = "an operation appends to a value that is not a list, so none of them was done"
            return error_response(409, code, message, definite=True, position=value, index=index)
        case "answer-too-large":
            return _standard_error(code, position=value, index=index)
        case "key-not-found" | "wrong-type":
            return _standard_error(code, index=index)
        case _:
            return _standard_error(code, definite=code == "sequence-reused")


_RESULT_FIELD_BY_OPERATION = {Get: "value", Delete: "existed", Append: "length"}
"""Maps each type of operation in a batch or transaction to the field of `bodies.Result` that holds its result."""


def _build_operation_results(
    operations: Sequence[Operation], outcomes: Sequence[tuple[Any, Value]]
) -> tuple[bodies.Result, ...]:
    """Converts the state machine's results for a batch or transaction into the HTTP API's `Result` objects.

    `outcomes` has one pair per operation: a status such as "ok" or "cas-mismatch", and the value that was returned.
    """
    results = []
    for operation, (code, value) in zip(operations, outcomes, strict=True):
        fields = {}
        if code == "cas-mismatch":
            fields["actual"] = value
        elif code == "ok" and type(operation) in _RESULT_FIELD_BY_OPERATION:
            fields[_RESULT_FIELD_BY_OPERATION[type(operation)]] = value
        results.append(bodies.Result(code, **fields))
    return tuple(results)


def not_leader_response(request: Asked, leader: str, client_urls: Mapping[str, str]) -> HttpAnswer:
    """Redirects to the leader with a 307, or returns 503 if no leader is known.

    The response also has the leader's id, so that a client can use its own address for that node.
    """
    if not leader:
        return _standard_error("no-leader")
    headers: tuple[tuple[str, str], ...] = (("x-raft-leader", leader),)
    if leader in client_urls:
        headers = (("location", client_urls[leader].rstrip("/") + request.target), *headers)
    return error_response(307, "not-leader", f"{leader} leads", definite=True, headers=headers, leader=leader)


def timeout_response(request: Asked) -> HttpAnswer:
    """Builds the 504 response to a request that timed out.

    A read has no effect, so its failure is definite. A write may still be committed later, so its outcome is unknown.
    """
    if isinstance(request.ask, Read | Scan):
        return error_response(504, "timeout", "the read was not confirmed in time", definite=True)
    return error_response(504, "timeout", "not committed in time: it may still take effect", definite=False)


# --- Decisions that a planted bug can replace -------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Answers:
    """Holds the functions that build HTTP responses, so that a deliberately buggy node can replace one of them.

    A correct node uses the default functions, which are available as `HONEST`.
    """

    applied: Callable[[Asked, Answer], HttpAnswer] = build_applied_command_response
    timed_out: Callable[[Asked], HttpAnswer] = timeout_response


HONEST = Answers()


def answer_for(answers: Answers, asked: Asked, outcome: Outcome, clients: Mapping[str, str]) -> HttpAnswer:
    """Builds the response to a request. `clients` maps node ids to their client URLs, for redirects."""
    match outcome:
        case Answer():
            return answers.applied(asked, outcome)
        case NotLeader(leader):
            return not_leader_response(asked, leader, clients)
        case Busy():
            return _standard_error("busy")
        case Overwritten():
            return _standard_error("overwritten")
        case Unconfirmed():
            return _standard_error("unconfirmed")
        case Transferred(leader):
            return success_response(bodies.Leads(leader))
        case NotTransferred(reason, definite):
            return error_response(409, "not-transferred", reason, definite=definite)
        case Unchanged(code, definite):
            return _standard_error(code, definite=definite)
        case _:
            assert_never(outcome)
