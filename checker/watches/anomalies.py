"""Defines the anomalies that a watch can show, such as a missing event, and builds a verdict from those found."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ..explain import rules
from ..explain.text_formatting import capitalize_first, format_completion_time, format_invocation_time
from ..history import Op
from ..models.base import format_frozen_value
from ..occurrence import Occurrence, measure_window, sample_evenly
from ..verdict import INVALID, VALID, Verdict
from .watch_event_types import KeyChange

MISSING = "watch-missing-event"
RESUME_GAP = "watch-resume-gap"
STALLED = "watch-stalled"
DUPLICATE = "watch-duplicate-event"
REORDERED = "watch-reordered-events"
BEFORE_START = "watch-event-before-start"
WRONG_KEY = "watch-wrong-key"
DIVERGED = "watch-diverged"
EARLY_PROGRESS = "watch-early-progress"
PROGRESS_WENT_BACK = "watch-progress-went-back"
REVISION_WENT_BACK = "revision-went-back"
SPLIT_REVISION = "watch-split-revision"
WRONG_PREVIOUS_VALUE = "watch-wrong-previous-value"
INVENTED = rules.INVENTED
REFUSED = rules.REFUSED
# The next three anomalies are only warnings:
# - A watch stops delivering events. That does not prove a bug, because its connection may have died unnoticed.
# - A progress notification names a revision from before the watch's start. That skips no change, but a client that
#   resumes from that revision gets events that it did not ask for. etcd treats it as a bug (etcd-io/etcd#20221).
# - The history lacks what a part of the check needs.
SILENT_STREAM = "watch-silent-stream"
PROGRESS_BEFORE_START = "watch-progress-before-start"
PARTLY_CHECKED = "watch-partly-checked"
ALLOWED = frozenset({SILENT_STREAM, PROGRESS_BEFORE_START, PARTLY_CHECKED})

# The cause of an unexpected delete event. Only its revision ties it to a request, so that may be all that is wrong.
DELETE_EVENT = "delete-event"

ALGORITHM = "watches"


class WatchAnomaly(NamedTuple):
    """One occurrence of an anomaly. The last of `operations` is the one that revealed it."""

    kind: str
    message: str
    operations: Sequence[Op]
    cause: str = ""
    """The kind of changes that a watch skipped, if any: "delete" if all were deletes, and otherwise "write".

    The two cases point to different bugs in the store. An unexpected event may have the cause `DELETE_EVENT`.
    """
    may_be_symptom: bool = False
    """If true, it is left out when clients saw a divergence, which explains it."""


def describe_key_change(change: KeyChange) -> str:
    """Returns a phrase such as "revision 7 (write of 3 to w.1)"."""
    if change.value is None:
        return f"revision {change.revision} (delete of {change.key})"
    return f"revision {change.revision} (write of {format_frozen_value(change.value)} to {change.key})"


def describe_process_and_time(op: Op) -> str:
    """Returns a phrase such as "process 3 at 1.250 s"."""
    time = format_invocation_time(op) if op.returned is None else format_completion_time(op)
    return f"process {op.process} {time}"


def build_watch_verdict(
    anomalies: Sequence[WatchAnomaly],
    model_name: str,
    operation_count: int,
    restore: Callable[[Op], Op] = lambda op: op,
) -> Verdict:
    """Builds the verdict for the watch anomalies that were found. Its explanation describes the earliest violation.

    `Verdict.anomalies` counts each kind of anomaly, and keeps the first example for each `WatchAnomaly.cause`.
    `restore` returns the whole operation, if the anomalies hold stripped ones.
    """
    verdict = Verdict(verdict=VALID, model=model_name, way=ALGORITHM, operations=operation_count)
    if any(anomaly.kind == DIVERGED for anomaly in anomalies):
        anomalies = [anomaly for anomaly in anomalies if not anomaly.may_be_symptom]
    anomalies = sorted(anomalies, key=lambda anomaly: anomaly.operations[-1].returned or 0)
    samples = sample_evenly(anomalies, lambda anomaly: (anomaly.kind, anomaly.cause))
    verdict.occurrences = [_describe_occurrence(each, restore) for each in samples if each.kind not in ALLOWED]
    for anomaly in anomalies:
        is_forbidden = anomaly.kind not in ALLOWED
        message = capitalize_first(anomaly.message)
        if not is_forbidden and anomaly.kind not in verdict.anomalies:
            verdict.warnings.append(message)
        summary = verdict.anomalies.setdefault(anomaly.kind, {"count": 0, "forbidden": is_forbidden, "examples": {}})
        summary["count"] += 1
        if anomaly.cause in summary["examples"]:
            continue
        last = anomaly.operations[-1]
        proof = [restore(op).invoke_index for op in anomaly.operations]
        example = {"explanation": message, "node": last.node, "time": last.return_time, "proof": proof}
        summary["examples"][anomaly.cause] = example
        if is_forbidden and verdict.verdict == VALID:
            verdict.verdict = INVALID
            verdict.reason = verdict.explanation = message
            verdict.core = [restore(op).as_dict() for op in {op.invoked: op for op in anomaly.operations}.values()]
            verdict.first_impossible = restore(last).as_dict()
    return verdict


def _describe_occurrence(anomaly: WatchAnomaly, restore: Callable[[Op], Op]) -> Occurrence:
    operations = list(map(restore, anomaly.operations))
    return Occurrence(
        rule=anomaly.kind,
        kind=anomaly.cause,
        explanation=capitalize_first(anomaly.message),
        node=operations[-1].node,
        time=operations[-1].return_time,
        proof=[op.invoke_index for op in operations],
        window=measure_window(operations),
    )
