"""Explains a violation in a watch (a stream of changes, as in etcd) by listing the faults during the watch.

Reports usually explain a stale read by saying that a node responded although it was partitioned. That explanation would
be wrong for a watch. Watches may lag behind, so serving one during a partition is not a bug.
"""

from __future__ import annotations

from splitbrain.checker.watches.anomalies import ALGORITHM
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.faults import format_fault_targets
from splitbrain.harness.util.units import SECOND

MAX_LISTED_FAULTS = 3


def is_watch_violation(run: RunFiles) -> bool:
    return (run.invalid_verdict or {}).get("way") == ALGORITHM


def explain_watch_violation(run: RunFiles, violating: RecordedOperation) -> list[str]:
    """Returns sentences that say when a watch was opened, and which faults happened while it was open.

    `violating` is the operation in which the watch broke its guarantee.
    """
    stream = _get_stream_name(violating)
    if stream is None:
        return []
    opened_ns = min(operation.start_ns for operation in run.operations if _get_stream_name(operation) == stream)
    opening = f"Watch {stream} was opened at {opened_ns / SECOND:.3f} s"
    faults = [fault for fault in run.faults if fault.overlaps_interval(opened_ns, violating.last_event_ns)]
    if not faults:
        return [f"{opening}, and no fault was active between then and the violation."]
    sentences = [f"{opening}."]
    for fault in faults[-MAX_LISTED_FAULTS:]:
        description = f"{fault.display_name} ({format_fault_targets(fault)})"
        sentences.append(f"It was open during the fault {description}, which began at {fault.start_ns / SECOND:.3f} s.")
    return sentences


def _get_stream_name(operation: RecordedOperation) -> str | None:
    result = operation.completion.value if operation.completion else None
    if isinstance(result, dict) and "stream" in result:
        return str(result["stream"])
    return None
