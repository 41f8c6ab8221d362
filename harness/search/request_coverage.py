"""Counts the kinds of request in a run's history, and finds the suspects of a violation.

A request is a try if the store served it, or rejected it for a failed comparison. A kind is suspect in a violation if
the first impossible response was to a request of that kind.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

from splitbrain.harness.config.load_variation import list_optional_requests
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.record.client_errors import CAS_REJECTIONS
from splitbrain.workloads.catalog import WORKLOADS

Event = Mapping[str, Any]


class SentRequest(NamedTuple):
    at_ns: int
    kinds: Collection[str]


def list_sent_requests(history: Iterable[Event]) -> dict[int, SentRequest]:
    """Returns all requests by the index of their invocation. One that has failed may still have done damage."""
    invocations: dict[str, Event] = {}
    requests = {}
    for event in history:
        if event["type"] == "invoke":
            invocations[event["op"]] = event
        elif invocation := invocations.pop(event["op"], None):
            requests[invocation["i"]] = SentRequest(invocation["t"], _classify_request(event, invocation["value"]))
    return requests


def count_request_tries(history: Iterable[Event]) -> dict[str, int]:
    arguments: dict[str, Any] = {}
    tries: dict[str, int] = {}
    for event in history:
        if event["type"] == "invoke":
            arguments[event["op"]] = event["value"]
            continue
        argument = arguments.pop(event["op"], None)
        if event["type"] == "ok" or event.get("error", ("",))[0] in CAS_REJECTIONS:
            for kind in sorted(_classify_request(event, argument)):
                tries[kind] = tries.get(kind, 0) + 1
    return tries


def _classify_request(completion: Event, argument: Any) -> set[str]:
    f = completion["f"]
    return {f, *WORKLOADS[completion["workload"]].classify(f, argument), *completion.get("request_kinds", ())}


def list_suspect_requests(plan: Plan, history: Iterable[Event], wrong_operations: Iterable[Event | None]) -> list[str]:
    """Returns the optional kinds of the verdicts' first impossible operations. A variant stands for its operation."""
    indexes = {operation.get("invoke_index") for operation in wrong_operations if operation} - {None}
    if not indexes:
        return []
    arguments: dict[str, Any] = {}
    kinds: set[str] = set()
    for event in history:
        if event["i"] in indexes:
            arguments[event["op"]] = event["value"]
        elif event["op"] in arguments:
            kinds |= _classify_request(event, arguments[event["op"]])
    kinds.intersection_update(list_optional_requests(plan))
    return sorted(_keep_most_specific(kinds))


def _keep_most_specific(kinds: Collection[str]) -> set[str]:
    return set(kinds) - {kind.partition(":")[0] for kind in kinds if ":" in kind}
