"""The part of the workload `ordered` that Redis can carry: it has no versions, and lists keys in no order."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from typing import Any

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.protocol_clients.redis.session import Command, Session
from splitbrain.harness.adapters.protocols.ordered import (
    Condition,
    Delete,
    Entry,
    Get,
    Put,
    Reply,
    Scan,
    Step,
    Transaction,
)

KEYS_PER_SCAN_CALL = 1000
# Only the first pages are small: Redis counts the keys that it walks, so a large store would need too many calls.
SMALL_PAGE_COUNTS = (1, 2, 1, 4, 20, 100)
SMALL_PAGES_PROBABILITY = 0.5
MAX_SCAN_SECONDS = 10.0


class OrderedOperations(System):
    scans_are_fresh: bool = True
    scans_are_sorted: bool = False
    scans_are_distinct: bool = False
    ordered_requests: Sequence[str] = (
        *("get:keys-only", "put:if-absent", "put:if-exists", "put:if-value", "put:previous"),
        *("delete:if-value", "delete:previous", "key:nested", "value:large"),
        *("transaction:if-absent", "transaction:if-exists", "transaction:if-value", "transaction:else"),
    )

    def ordered_get(self, client: Session, request: Get) -> Reply:
        return _run_step(client, request, None)

    def ordered_put(self, client: Session, request: Put) -> Reply:
        key, value, condition = request.key, request.value, request.condition
        if condition is None or condition.exists is None:
            return _run_step(client, request, condition)
        if not condition.exists:
            reply = client.call_varied(("SET", key, value, "NX"), {"redis:setnx": ("SETNX", key, value)})
            return Reply(applied=bool(reply))
        reply = client.call_varied((*_build_command(request), "XX"))
        return Reply(applied=False) if reply is None else _parse_reply(request, reply)

    def ordered_delete(self, client: Session, request: Delete) -> Reply:
        return _run_step(client, request, request.condition)

    def ordered_scan(self, client: Session, request: Scan) -> Reply:
        return Reply([Entry(key) for key in list_keys(client, request.prefix)])

    def ordered_transaction(self, client: Session, request: Transaction) -> Reply:
        return _run_transaction(client, request)


def list_keys(client: Session, prefix: str) -> list[str]:
    pattern = re.sub(r"[\\*?\[\]]", r"\\\g<0>", prefix) + "*"
    if client.takes_spelling("redis:keys"):
        return list(client.call("KEYS", pattern))
    counts = iter(SMALL_PAGE_COUNTS if client.takes_spelling("redis:small-pages", SMALL_PAGES_PROBABILITY) else ())
    deadline = time.monotonic() + MAX_SCAN_SECONDS
    cursor = "0"
    keys: list[str] = []
    while time.monotonic() < deadline:
        cursor, page = client.call("SCAN", cursor, "MATCH", pattern, "COUNT", next(counts, KEYS_PER_SCAN_CALL))
        keys += page
        if str(cursor) == "0":
            return keys
    raise TimeoutError


def _run_step(client: Session, step: Step, condition: Condition | None) -> Reply:
    if condition is None:
        return _parse_reply(step, client.call_varied(_build_command(step)))
    reply = _run_transaction(client, Transaction([condition], [step], []))
    return reply.replies[0] if reply.applied else reply


def _run_transaction(client: Session, request: Transaction) -> Reply:
    values = client.watch([guard.key for guard in request.guards]) if request.guards else []
    applied = all(map(_is_met, request.guards, values))
    steps = request.then if applied else request.otherwise
    replies = client.commit([_build_command(step) for step in steps])
    return Reply(applied=applied, replies=list(map(_parse_reply, steps, replies)))


def _is_met(condition: Condition, value: str | None) -> bool:
    return value == condition.value if condition.exists is None else (value is not None) == condition.exists


def _build_command(step: Step) -> Command:
    match step:
        case Get():
            return "EXISTS" if step.keys_only else "GET", step.key
        case Put():
            return ("SET", step.key, step.value, "GET") if step.previous else ("SET", step.key, step.value)
        case Delete():
            return "GETDEL" if step.previous else "DEL", step.key
    raise NotImplementedError(f"Redis has no command for {step}")


def _parse_reply(step: Step, reply: Any) -> Reply:
    match step:
        case Get(keys_only=True) if reply not in (0, 1):
            return Reply(malformed=f"EXISTS returned {reply!r:.50} for one key.")
        case Put(previous=False) if reply != "OK":
            return Reply(malformed=f"SET returned {reply!r:.50} instead of OK.")
        case Get(keys_only=True):
            return Reply([Entry(step.key)] if reply else [])
        case Get() | Put(previous=True) | Delete(previous=True):
            entries = [] if reply is None else [Entry(step.key, reply)]
            return Reply(entries, count=len(entries))
        case Delete():
            return Reply(count=reply)
    return Reply()
