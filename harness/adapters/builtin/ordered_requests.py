"""Runs the part of the workload `ordered` that the built-in store supports. It keeps no versions or old revisions."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from splitbrain.harness.adapters.clients.ordered_calls import Call, OrderedOperation, ReplyError
from splitbrain.harness.adapters.protocols.ordered import (
    Condition,
    Delete,
    Entry,
    Get,
    OrderedGuarantees,
    Put,
    Reply,
    Scan,
    Step,
    Transaction,
)
from splitbrain.raftnode.attempts import HttpRequest
from splitbrain.workloads.ordered.kinds import OPT_IN_KINDS

GUARANTEES = OrderedGuarantees(scans_are_atomic=True)
# There is no transaction:else, because clients take a transaction whose guards fail to have had no effect.
SUPPORTED_KINDS = (
    *(f"{f}:if-{test}" for f in ("put", "transaction") for test in ("absent", "exists", "value")),
    *("delete:if-value", "scan:after", "scan:limit", "scan:paged", "key:nested"),
)
UNSUPPORTED_KINDS = (
    "delete-range",
    "compact",
    "key:missing",
    *(kind for kind in OPT_IN_KINDS if kind not in SUPPORTED_KINDS),
)


def _run_operation(f: str, prefix: str, request: Any) -> Generator[HttpRequest, Any, Any]:
    calls = OrderedOperation(f, prefix, request, GUARANTEES).plan_calls()
    try:
        call = next(calls)
        while True:
            call = calls.send((yield from _send_call(call)))
    except StopIteration as end:
        return end.value
    except ReplyError as error:
        raise ValueError("the store's response is malformed") from error


def _send_call(call: Call) -> Generator[HttpRequest, Any, Reply]:
    if isinstance(call, Get):
        found = yield HttpRequest("GET", "/kv/" + quote(call.key, safe=""))
        return _parse_result(call, found or {})
    if isinstance(call, Scan):
        query = {name: value for name in ("prefix", "after", "limit") if (value := getattr(call, name))}
        page = yield HttpRequest("GET", "/kv?" + urlencode(query, quote_via=quote))
        entries = [Entry(item["key"], item["value"]) for item in page["items"]]
        return Reply(entries, more=page["next"] is not None)
    if isinstance(call, Transaction):
        return (yield from _send_transaction(call.guards, call.then))
    assert isinstance(call, Put | Delete)
    reply = yield from _send_transaction([call.condition] if call.condition else [], [call])
    return reply.replies[0] if reply.applied else reply


def _send_transaction(guards: Sequence[Condition], steps: Sequence[Step]) -> Generator[HttpRequest, Any, Reply]:
    body = {"compare": list(map(_encode_condition, guards)), "then": list(map(_encode_step, steps))}
    response = yield HttpRequest("POST", "/txn", msgspec.json.encode(body))
    if response is None:
        return Reply(applied=False)
    return Reply(replies=list(map(_parse_result, steps, response["results"])))


def _encode_condition(condition: Condition) -> dict[str, Any]:
    if condition.exists is None:
        return {"key": condition.key, "op": "=", "value": condition.value}
    return {"key": condition.key, "op": "exists" if condition.exists else "absent"}


def _encode_step(step: Step) -> dict[str, Any]:
    if isinstance(step, Put):
        return {"op": "put", "key": step.key, "value": step.value}
    assert isinstance(step, Get | Delete)
    return {"op": "get" if isinstance(step, Get) else "delete", "key": step.key}


def _parse_result(step: Step, result: dict[str, Any]) -> Reply:
    if isinstance(step, Delete):
        return Reply(count=int(result["existed"]))
    if isinstance(step, Get) and result.get("value") is not None:
        return Reply([Entry(step.key, result["value"])])
    return Reply()


ORDERED_REQUESTS = {f"ordered-{f}": partial(_run_operation, f) for f in ("get", "put", "delete", "scan", "transaction")}
