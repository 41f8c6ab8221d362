"""Finds the update of an incident that a client has repeated after an attempt whose outcome it did not learn.

A store that fails to recognize the repetition applies it twice. That shows as a duplicate, or as the loss of whatever
was written in between.
"""

from __future__ import annotations

from typing import NamedTuple

from splitbrain.harness.nodes.error_lines import TIMEOUT_ERROR
from splitbrain.harness.reports.causes.incident import Incident, Symptom
from splitbrain.harness.reports.counterexample import get_result
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.operations import format_request

MAX_VALUE_LENGTH = 36
BROKEN_CONNECTION = "broken"


class Retry(NamedTuple):
    update: RecordedOperation
    node: str  # of the first attempt that may have taken effect
    error: str
    next_node: str

    @property
    def outcome(self) -> str:
        return "timed out" if TIMEOUT_ERROR.search(self.error) else "lost its connection"

    def describe(self, incident: Incident) -> str:
        request = format_request(self.update, MAX_VALUE_LENGTH)
        text = f"{self.outcome} at {self.node}, and the client repeated it at {self.next_node}."
        if self.update is incident.update:
            return f"The {request} {text}"
        return f"The wrong value is that of {request}, which {text} So that write may have taken effect twice."


def find_retry(run: RunFiles, incident: Incident) -> Retry | None:
    if incident.symptom is Symptom.EXTRA_EFFECT and incident.update:
        return _read_retry(incident.update)
    if incident.symptom is not Symptom.WRONG_STATE:
        return None
    seen = next(filter(None, map(_get_seen, filter(None, (incident.first_wrong, incident.rival)))), None)
    writes = (each for each in run.operations if seen and each.attempt_count > 1 and _get_written(each) == seen)
    return next(filter(None, map(_read_retry, writes)), None)


def _get_seen(operation: RecordedOperation) -> tuple[object, ...] | None:
    """A cas that has succeeded has seen the value that it required."""
    invocation = operation.invocation
    if operation.is_read:
        return invocation.workload, invocation.key, get_result(operation)
    if invocation.f == "cas" and operation.type == "ok" and isinstance(invocation.value, list):
        return invocation.workload, invocation.key, invocation.value[0]
    return None


def _get_written(operation: RecordedOperation) -> tuple[object, ...] | None:
    invocation = operation.invocation
    return (invocation.workload, invocation.key, invocation.value) if invocation.f == "write" else None


def _read_retry(update: RecordedOperation) -> Retry | None:
    attempts = update.completion.attempts if update.completion else []
    for attempt in attempts[:-1]:
        error = str(attempt.get("error", ""))
        if TIMEOUT_ERROR.search(error) or error.startswith(BROKEN_CONNECTION):
            return Retry(update, str(attempt.get("node")), error, str(attempts[-1].get("node")))
    return None
