"""Names the anomalies of the model `lease`, explains them, and builds the verdict."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from ..explain import rules
from ..explain.text_formatting import format_completion_time, format_invocation_time
from ..history import FAIL, OK, Op, freeze
from ..models.base import format_frozen_value
from ..occurrence import Occurrence, add_loss_windows, measure_window, sample_evenly
from ..verdict import INVALID, Verdict
from .requests import ADD, CREATE, DELETE, EXISTS, QUERIES, REPLACE, SCAN, WRITES, get_found_value, is_read
from .timers import get_ttl_seconds

ALGORITHM = "timers"

EXPIRED_EARLY = "expired-early"
PERMANENT_KEY_GONE = "permanent-key-gone"
SURVIVED_REVOCATION = "survived-revocation"
CAME_BACK = "expired-key-came-back"
NEVER_EXPIRED = "never-expired"

_HEADLINES = {
    EXPIRED_EARLY: "Gone early: {node} did not find {key} before its time was up",
    PERMANENT_KEY_GONE: "Key gone: {node} did not find {key}, which had no lease and no time to live",
    SCAN: "Key omitted: {node} did not list {key}, which had to exist",
    SURVIVED_REVOCATION: "Revocation ignored: {node} returned {key} after its lease was revoked",
    CAME_BACK: "Key came back: {node} found {key} again after it was gone",
    NEVER_EXPIRED: "Not expired: {node} still returned {key} long after its time was up",
    rules.STALE_OR_LOST: "Old value: {node} returned a value of {key} that had been overwritten or deleted",
    rules.REFUSED: "Failed update took effect: {node} returned a value of {key} whose write had failed",
    rules.INVENTED: "Value from nowhere: {node} returned a value of {key} that nobody had written",
    rules.NO_ORDER: "Contradiction: {node} gave a response for {key} that fits no order of the earlier operations",
}
_REQUEST_NAMES = {
    EXISTS: "An existence check",
    SCAN: "A listing",
    ADD: "An addition of 1",
    DELETE: "A delete",
    "persist": "The removal of the time to live",
}
_CONDITIONS = {CREATE: ", if the key is missing,", REPLACE: ", if the key exists,"}


class LeaseAnomaly(NamedTuple):
    rule: str
    read: Op
    evidence: Sequence[Op] = ()
    start_ns: int | None = None  # It arose between this time and the read.
    may_be_loss: bool = False  # Losing updates in that time would explain it.

    @property
    def core(self) -> list[Op]:
        return [*sorted({op.invoked: op for op in self.evidence}.values(), key=lambda op: op.invoked), self.read]


def add_anomalies(verdict: Verdict, anomalies: Sequence[LeaseAnomaly]) -> None:
    """Counts each rule, and explains its earliest violation."""
    anomalies = sorted(anomalies, key=lambda anomaly: anomaly.read.returned or 0)
    # If only listings lack keys, the timers may be right. A mark of that must not cover keys that are really gone.
    rules_of_listings = {EXPIRED_EARLY, PERMANENT_KEY_GONE} - {each.rule for each in anomalies if each.read.f != SCAN}
    describe = partial(_describe_occurrence, rules_of_listings)
    verdict.occurrences += map(describe, sample_evenly(anomalies, lambda anomaly: anomaly.rule))
    for anomaly in anomalies:
        if anomaly.rule in verdict.anomalies:
            verdict.anomalies[anomaly.rule]["count"] += 1
            continue
        example = describe(anomaly)
        verdict.anomalies[anomaly.rule] = {"count": 1, "forbidden": True, "example": msgspec.to_builtins(example)}
        add_loss_windows(verdict.anomalies[anomaly.rule]["example"], verdict.occurrences)
        if verdict.verdict != INVALID:
            verdict.verdict, verdict.key = INVALID, anomaly.read.key
            verdict.reason = verdict.explanation = f"{example.headline}. {example.explanation}"
            verdict.core, verdict.first_impossible = [op.as_dict() for op in anomaly.core], anomaly.read.as_dict()


def _describe_occurrence(rules_of_listings: set[str], anomaly: LeaseAnomaly) -> Occurrence:
    rule, read, _, start_ns, may_be_loss = anomaly
    key = "nil" if read.key is None else str(read.key)
    explanation = " ".join(map(_describe_operation, anomaly.core))
    if rule == NEVER_EXPIRED:
        quiet = f"{read.value['quiet']:g} s without a fault or a new leader"
        explanation = f"The key {key} was still there after {quiet}. {explanation}"
    kind = SCAN if rule in rules_of_listings else ""
    return Occurrence(
        rule=rule,
        kind=kind,
        headline=_HEADLINES[kind or rule].format(node=read.node or "the store", key=key),
        explanation=explanation,
        key=key,
        node=read.node,
        time=read.return_time,
        proof=[op.invoke_index for op in anomaly.core],
        window=measure_window(anomaly.core) if rule in rules.GENERAL else (start_ns, read.return_time),
        may_be_loss=may_be_loss,
    )


def _describe_operation(op: Op) -> str:
    node = op.node or "the store"
    if op.f == "read":
        found = "nothing" if op.result is None else format_frozen_value(freeze(op.result))
        return f"A read that ended {format_completion_time(op)} found {found} at {node}."
    if is_read(op):
        found = "did not find the key" if get_found_value(op) is None else "found the key"
        if op.f in QUERIES:
            return f"{_describe_request(op)} that ended {format_completion_time(op)} {found} at {node}."
        if op.f in WRITES:
            found += ", so it wrote" if op.result else ", so it refused"
        elif op.f == ADD:
            found += f", and returned {op.result}"
        return f"{_describe_request(op)} was sent {format_invocation_time(op)}, and {node} {found}."
    outcome = {OK: f"{node} acknowledged it", FAIL: "it failed"}.get(op.type, "its outcome is unknown")
    if op.f == "renew" and op.type == OK:
        outcome = f"{node} granted {op.result:g} s" if op.result else f"{node} did not find the lease"
    return f"{_describe_request(op)} was sent {format_invocation_time(op)}, and {outcome}."


def _describe_request(op: Op) -> str:
    match op.f:
        case "grant":
            return f"The grant of {op.key} for {get_ttl_seconds(op):g} s"
        case "renew":
            return f"A renewal of {op.key}"
        case "revoke":
            return f"The revocation of {op.key}"
        case "expire":
            return f"A new time to live of {op.value:g} s"
    if op.f not in WRITES:
        return _REQUEST_NAMES[op.f]
    timer = f"for {op.value['ttl']:g} s" if op.value.get("ttl") else "without a timer"
    if op.value.get("lease") is not None:
        timer = f"with the lease {op.value['lease']}"
    return f"The write of {format_frozen_value(freeze(op.value['value']))} {timer}{_CONDITIONS.get(op.f, '')}"
