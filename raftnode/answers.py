"""The answers to clients: each outcome as an HTTP status, a JSON body and headers.

`Answers` is the record of the decisions here, and `HONEST` the right one; a planted bug replaces one of its functions.
Every error has a field `definite`: true if the operation certainly did not happen and never will. A client's history is only as good
as this field. Sockets and the parsing of requests live elsewhere.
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

_RETRY_AFTER = ("retry-after", "1")  # whole seconds are all that the header knows
_encode = msgspec.json.Encoder(enc_hook=list).encode


class Asked(msgspec.Struct, frozen=True):
    """A request that was understood: what the core is asked, and what the answer needs to know besides."""

    route: str  # for the metrics: get, scan, put, delete, cas, append, txn, batch, session, transfer
    ask: RequestPayload
    identity: Identity | None
    target: str  # path and query as they came, for the Location of a redirect
    traced: bool = False  # the answer is to tell the life of the request (`trace.py`)


class HttpAnswer(msgspec.Struct, frozen=True):
    status: int
    body: bytes
    headers: tuple[tuple[str, str], ...] = ()
    content_type: str = "application/json"


def success_response(body: msgspec.Struct) -> HttpAnswer:
    return HttpAnswer(200, _encode(body))


def readiness_response(body: bodies.Readiness) -> HttpAnswer:
    """200, or 503 for those that look at the status only: a balancer sends clients elsewhere."""
    return success_response(body) if body.ready else HttpAnswer(503, _encode(body), (_RETRY_AFTER,))


def error_response(
    status: int,
    code: str,
    message: str,
    *,
    definite: bool,
    headers: tuple[tuple[str, str], ...] = (),
    **more: Any,
) -> HttpAnswer:
    """An error. `definite`: the operation certainly did not and will not happen. `more`: the other fields of its body."""
    body = _encode(bodies.Refusal(code, message, definite, **more))
    return HttpAnswer(status, body, (*headers, _RETRY_AFTER) if status == 503 else headers)


ERRORS = {
    # What the state machine says.
    "key-not-found": (404, "there is no such key"),
    "cas-mismatch": (409, "the value is not the expected one"),
    "wrong-type": (409, "the value at this key is no list"),
    "answer-too-large": (
        409,
        f"the answer would have more than {MAX_ANSWER_BYTES >> 20} MiB, so nothing was done: ask for fewer values",
    ),
    "sequence-reused": (
        409,
        "this Idempotency-Key was used for another request: give each new request a higher number",
    ),
    # The session may have been known, and this request applied under it, before it expired.
    "unknown-session": (
        409,
        "the session does not exist or has expired; if this is a repeated request, it may have been applied before",
    ),
    "sequence-passed": (
        409,
        "a later request of this session was already applied, so the outcome of this one is unknown",
    ),
    # What becomes of a request in the cluster.
    "no-leader": (503, "no leader is known"),
    "busy": (503, "too many writes are waiting to be committed"),
    "overwritten": (503, "another leader's entry replaced this one in the log"),
    "unconfirmed": (503, "the read could not be confirmed before the leadership changed"),
    # Why the members were not changed.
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
"""The status and the message of errors, by their codes."""


def _refused(code: str, *, definite: bool = True, **more: Any) -> HttpAnswer:
    status, message = ERRORS[code]
    return error_response(status, code, message, definite=definite, **more)


# --- the right functions -------------------------------------------------------------------------------------------------


def applied_response(asked: Asked, answer: Answer) -> HttpAnswer:
    """What the state machine said, or the value that was read."""
    ask, code, value, index = asked.ask, answer.code, answer.value, answer.index
    match code:
        case "ok" if type(ask) is Read:
            return success_response(bodies.Found(ask.key, value, index))
        case "ok" | "key-not-found" if type(ask) is Delete:
            return success_response(bodies.Deleted(code == "ok" and value is not False, index))
        case "ok" if type(ask) is Append:
            return success_response(bodies.Appended(value, index))
        case "ok" if type(ask) is Register:
            return success_response(bodies.Opened(value))
        case "ok" if type(ask) is Scan:
            items = tuple(bodies.Item(*pair) for pair in value[0])
            return success_response(bodies.Page(items, items[-1].key if value[1] else None, index))
        case "ok" if type(ask) is Batch:
            return success_response(bodies.BatchDone(results(ask.operations, value), index))
        case "ok" if type(ask) is Txn:
            succeeded, codes = value
            chosen = ask.then if succeeded else ask.otherwise
            return success_response(bodies.TxnDone(succeeded, results(chosen, codes), index))
        case "ok":
            return success_response(bodies.Written(index))
        case "cas-mismatch":
            return _refused(code, actual=value, index=index)
        case "wrong-type" if type(ask) is Txn:
            sentence = "an operation appends to a value that is not a list, so none of them was done"
            return error_response(409, code, sentence, definite=True, position=value, index=index)
        case "answer-too-large":
            return _refused(code, position=value, index=index)
        case "key-not-found" | "wrong-type":
            return _refused(code, index=index)
        case _:
            return _refused(code, definite=code == "sequence-reused")


_TOLD_OF = {Get: "value", Delete: "existed", Append: "length"}
"""What is told of an operation among others that was done."""


def results(operations: Sequence[Operation], answers: Sequence[tuple[Any, Value]]) -> tuple[bodies.Result, ...]:
    """What came of each operation."""
    found = []
    for operation, (code, value) in zip(operations, answers, strict=True):
        told = _TOLD_OF.get(type(operation)) if code == "ok" else "actual" if code == "cas-mismatch" else None
        found.append(bodies.Result(code, **{told: value} if told else {}))
    return tuple(found)


def not_leader_response(asked: Asked, leader: str, clients: Mapping[str, str]) -> HttpAnswer:
    """307 to the leader, named by its id too, so that a client can stay on a link of its own; 503 without a leader."""
    if not leader:
        return _refused("no-leader")
    headers: tuple[tuple[str, str], ...] = (("x-raft-leader", leader),)
    if leader in clients:
        headers = (("location", clients[leader].rstrip("/") + asked.target), *headers)
    return error_response(307, "not-leader", f"{leader} leads", definite=True, headers=headers, leader=leader)


def timeout_response(asked: Asked) -> HttpAnswer:
    """After the node's own request timeout a write may still be committed; a read has no effect in any case."""
    if isinstance(asked.ask, Read | Scan):
        return error_response(504, "timeout", "the read was not confirmed in time", definite=True)
    return error_response(504, "timeout", "not committed in time: it may still take effect", definite=False)


# --- the record ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Answers:
    """What is told of what was applied, and of what took too long."""

    applied: Callable[[Asked, Answer], HttpAnswer] = applied_response
    timed_out: Callable[[Asked], HttpAnswer] = timeout_response


HONEST = Answers()


def answer_for(answers: Answers, asked: Asked, outcome: Outcome, clients: Mapping[str, str]) -> HttpAnswer:
    """The answer to a request. `clients`: node id to the address that clients use."""
    match outcome:
        case Answer():
            return answers.applied(asked, outcome)
        case NotLeader(leader):
            return not_leader_response(asked, leader, clients)
        case Busy():
            return _refused("busy")
        case Overwritten():
            return _refused("overwritten")
        case Unconfirmed():
            return _refused("unconfirmed")
        case Transferred(leader):
            return success_response(bodies.Leads(leader))
        case NotTransferred(why, definite):
            return error_response(409, "not-transferred", why, definite=definite)
        case Unchanged(code, definite):
            return _refused(code, definite=definite)
        case _:
            assert_never(outcome)
