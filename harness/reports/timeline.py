"""Prepares the data for a report's timeline, which shows operations, faults, leaders and node outages.

All times in these records are whole microseconds from the start of the run. For a long history, the page includes only
the operations near the violation and those on the affected key. A histogram summarizes the rest.

page/timeline_drawing.js draws the data on a canvas. No library is used, because chart libraries cannot draw tens of
thousands of intervals in lanes, and trace viewers cannot show that an indeterminate operation never ends.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.reports.causes.incident import Symptom
from splitbrain.harness.reports.causes.story import Story
from splitbrain.harness.reports.counterexample import (
    find_nonlinearizable_operation,
    list_counterexample_operations,
)
from splitbrain.harness.reports.leader_history import list_claimed_leaderships, list_current_leader_over_time
from splitbrain.harness.reports.node_outages import list_downtimes_after_exits, list_downtimes_after_kills, list_pauses
from splitbrain.harness.reports.records import COMPLETION_TYPES, NodeInterval, RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.faults import format_fault_targets
from splitbrain.harness.reports.text.findings import drop_safety_label, format_finding_as_line
from splitbrain.harness.reports.text.operations import (
    format_operation,
    format_value_without_quotes,
    list_attempt_results,
)
from splitbrain.harness.util.units import MICROSECOND

MAX_EMBEDDED_OPERATIONS = 20_000
MAX_TOOLTIP_VALUE_LENGTH = 2_000
HISTOGRAM_BUCKETS = 600
# A time later than the end of any run, in microseconds. JavaScript can still represent this integer exactly.
END_OF_TIME_US = 2**52
MIN_INITIAL_VIEW_US = 60_000
MIN_NODE_FAILURE_VIEW_US = 2_000_000


class OperationColumns(msgspec.Struct):
    """The timeline's operations, stored as one list per field because that keeps the HTML page small."""

    start: list[int] = []
    # The duration is -1 if no completion was recorded for the operation.
    duration: list[int] = []
    index: list[int] = []
    process: list[int | str] = []
    worker: list[int] = []
    # The node that responded or was asked last, as an index into `TimelineData.nodes`.
    node: list[int] = []
    # Each item is an index into `COMPLETION_TYPES`.
    type: list[int] = []
    # Each item is an index into `TimelineData.keys`, so that a repeated key is stored only once.
    key: list[int] = []
    label: list[str] = []
    # Each item is an index into `TimelineData.tooltips`, so that a repeated tooltip is stored only once.
    tooltip: list[int] = []


class CompletionHistogram(msgspec.Struct, rename="camel"):
    """Counts how many operations ended as ok, fail and info in each time bucket of the run."""

    bucket_width: int
    ok: list[int]
    fail: list[int]
    info: list[int]


class TimelineFault(msgspec.Struct, rename="camel"):
    id: str
    family: str
    description: str
    targets: str
    start: int
    end: int | None
    took_effect: bool
    recovered: bool


class TimelineOutage(msgspec.Struct):
    node: str
    family: str
    start: int
    end: int | None


class TimelineLeadership(msgspec.Struct):
    node: str
    term: int
    start: int
    end: int | None


class TimelineInvariantMarker(msgspec.Struct):
    at: int
    node: str
    message: str


class TimelineData(msgspec.Struct, rename="camel"):
    """All data that a report's JavaScript needs to draw the timeline. An index of -1 means "no such item"."""

    end: int
    has_all_ops: bool
    # The timeline of a long run leaves out some operations, but none that started within this time range.
    complete_window: tuple[int, int]
    initial_view: tuple[int, int]
    broken_invariant: TimelineInvariantMarker | None
    # The index in `operations` of the operation that is blamed for the violation.
    impossible_op: int
    # The indexes in `operations` of the counterexample's operations.
    core_ops: list[int]
    # The index in `keys` of the key that the violation is about.
    violation_key: int
    has_all_ops_of_key: bool
    keys: list[str]
    tooltips: list[str]
    operations: OperationColumns
    histogram: CompletionHistogram
    nodes: list[str]
    role_by_node: dict[str, str]  # The kind of each node, such as "db". Empty if the store declares no kinds.
    has_terms: bool
    faults: list[TimelineFault]
    outages: list[TimelineOutage]
    leaderships: list[TimelineLeadership]
    current_leaders: list[TimelineLeadership]


def build_timeline_data(
    run: RunFiles, max_operations: int = MAX_EMBEDDED_OPERATIONS, *, story: Story | None = None, core_only: bool = False
) -> TimelineData:
    """Returns the data from which a report draws the run's timeline.

    It opens on the time of `story`. With `core_only`, it has only the operations of the counterexample.
    """
    verdict = run.invalid_verdict
    violated_key = (verdict or {}).get("key")
    core = list_counterexample_operations(run)
    impossible = find_nonlinearizable_operation(run)
    if story and story.incident.fate:
        incident = story.incident
        violated_key, impossible = story.incident.fate.key, incident.first_wrong
        core += filter(None, (incident.update, incident.last_good, impossible))
    core_indices = {operation.invocation.i for operation in core}
    focus = impossible or next(reversed(core), None)
    marker = _mark_node_failure(story)
    candidates = core if core_only else run.operations
    if focus:
        on_violated_key = _filter_by_key(candidates, violated_key)
        operations, window = select_operations_near_time(
            focus.start_ns, candidates, core, on_violated_key, max_operations
        )
    else:
        operations, window = select_operations_near_time(
            story.end_ns if story else 0, candidates, [], [], max_operations
        )
    columns, keys, tooltips = _build_operation_columns(operations, core_indices, run.nodes)
    omitted_of_key = len(_filter_by_key(candidates, violated_key)) - len(_filter_by_key(operations, violated_key))
    return TimelineData(
        end=run.end_ns // MICROSECOND,
        has_all_ops=len(operations) == len(candidates),
        complete_window=window,
        initial_view=_choose_initial_view(run, story, core),
        broken_invariant=marker,
        impossible_op=_index_or_minus_one(columns.index, impossible.invocation.i if impossible else None),
        core_ops=[position for position, index in enumerate(columns.index) if index in core_indices],
        violation_key=_index_or_minus_one(keys, format_value_without_quotes(violated_key)) if verdict else -1,
        has_all_ops_of_key=bool(verdict) and omitted_of_key == 0,
        keys=keys,
        tooltips=tooltips,
        operations=columns,
        histogram=count_completed_operations_over_time(run.operations, run.end_ns),
        nodes=run.nodes,
        role_by_node=run.role_by_node,
        has_terms=run.has_raft_events,
        faults=[_to_timeline_fault(fault) for fault in run.faults],
        outages=[
            *(_to_timeline_outage(downtime, "kill") for downtime in list_downtimes_after_kills(run)),
            *(_to_timeline_outage(downtime, "exit") for downtime in list_downtimes_after_exits(run)),
            *(_to_timeline_outage(pause, "pause") for pause in list_pauses(run)),
        ],
        leaderships=[_to_timeline_leadership(interval) for interval in list_claimed_leaderships(run)],
        current_leaders=[_to_timeline_leadership(interval) for interval in list_current_leader_over_time(run)],
    )


def select_operations_near_time(
    focus_ns: int,
    operations: list[RecordedOperation],
    counterexample: list[RecordedOperation],
    on_violated_key: list[RecordedOperation],
    limit: int,
) -> tuple[list[RecordedOperation], tuple[int, int]]:
    """Selects which operations to draw in the timeline, because a long run has too many.

    The operations in `counterexample` are always selected, plus up to `limit` others near the time
    `focus_ns`. Returns the selected operations, and the time window in which none was left out.
    """
    if len(operations) <= limit:
        return operations, (0, END_OF_TIME_US)

    def distance_from_focus_ns(operation: RecordedOperation) -> int:
        return abs(operation.start_ns - focus_ns)

    # The timeline has room for only `limit` operations. Normally it shows all operations on the violation's key, and
    # fills the remaining room with the operations nearest to `focus_ns`. If that key alone would fill the timeline, it
    # gets only half of the room, so that the reader can still see what other clients were doing.
    nearest_count = max(0, limit - len(on_violated_key)) or limit // 2
    nearest = sorted(operations, key=distance_from_focus_ns)[:nearest_count]
    nearest_on_key = sorted(on_violated_key, key=distance_from_focus_ns)[: limit - len(nearest)]
    selected_ids = {id(operation) for operation in (*counterexample, *nearest_on_key, *nearest)}
    radius_ns = max(map(distance_from_focus_ns, nearest), default=0)
    window_us = max(0, focus_ns - radius_ns) // MICROSECOND, (focus_ns + radius_ns) // MICROSECOND
    return [operation for operation in operations if id(operation) in selected_ids], window_us


def count_completed_operations_over_time(operations: list[RecordedOperation], run_end_ns: int) -> CompletionHistogram:
    bucket_ns = run_end_ns // HISTOGRAM_BUCKETS + 1
    counts = {completion_type: [0] * HISTOGRAM_BUCKETS for completion_type in COMPLETION_TYPES}
    for operation in operations:
        bucket = min(HISTOGRAM_BUCKETS - 1, max(0, operation.last_event_ns // bucket_ns))
        counts[_known_completion_type(operation)][bucket] += 1
    return CompletionHistogram(bucket_ns // MICROSECOND, counts["ok"], counts["fail"], counts["info"])


def _known_completion_type(operation: RecordedOperation) -> str:
    if operation.type in COMPLETION_TYPES:
        return operation.type
    return "info"


def _filter_by_key(operations: Iterable[RecordedOperation], key: Any) -> list[RecordedOperation]:
    return [operation for operation in operations if operation.invocation.key == key]


def _index_or_minus_one(items: Sequence[object], item: object) -> int:
    if item in items:
        return items.index(item)
    return -1


def _build_operation_columns(
    operations: list[RecordedOperation], core_indices: set[int], nodes: Sequence[str]
) -> tuple[OperationColumns, list[str], list[str]]:
    """Converts operations into one list per field, which keeps the page small.

    Also returns the distinct keys and the distinct tooltips. The operations refer to them by index.
    """
    columns = OperationColumns()
    key_indexes: dict[str, int] = {}
    tooltip_indexes: dict[str, int] = {}
    for operation in operations:
        invocation = operation.invocation
        label = format_operation(operation)
        tooltip_lines = _list_completion_details(operation)
        # Labels abbreviate long values. For the counterexample's operations, the tooltip shows a longer version.
        if invocation.i in core_indices:
            full_label = format_operation(operation, MAX_TOOLTIP_VALUE_LENGTH)
            if full_label != label:
                tooltip_lines.insert(0, full_label)
        columns.start.append(operation.start_ns // MICROSECOND)
        columns.duration.append(_drawn_duration_us(operation))
        columns.index.append(invocation.i)
        columns.process.append(invocation.process)
        columns.worker.append(invocation.worker)
        columns.node.append(_index_or_minus_one(nodes, operation.completion and operation.completion.node))
        columns.type.append(COMPLETION_TYPES.index(_known_completion_type(operation)))
        columns.key.append(key_indexes.setdefault(format_value_without_quotes(invocation.key), len(key_indexes)))
        columns.label.append(label)
        columns.tooltip.append(tooltip_indexes.setdefault("\n".join(tooltip_lines), len(tooltip_indexes)))
    return columns, list(key_indexes), list(tooltip_indexes)


def _drawn_duration_us(operation: RecordedOperation) -> int:
    if operation.end_ns is None:
        return -1
    return max(1, (operation.end_ns - operation.start_ns) // MICROSECOND)


def _list_completion_details(operation: RecordedOperation) -> list[str]:
    """Returns tooltip lines with the responding node, the error and the attempts of an operation."""
    completion = operation.completion
    if completion is None:
        return ["no response was recorded"]
    lines = []
    if completion.node and completion.type == "ok":
        lines.append(f"response from {completion.node}")
    elif completion.node:
        lines.append(f"last sent to: {completion.node}")
    if isinstance(completion.error, list):
        lines.append(": ".join(str(part) for part in completion.error))
    elif completion.error is not None:
        lines.append(str(completion.error))
    if attempts := list_attempt_results(operation):
        lines.append("attempts: " + ", ".join(f"{node} {result}" for node, result in attempts))
    return lines


def _mark_node_failure(story: Story | None) -> TimelineInvariantMarker | None:
    if story is None or story.incident.symptom is not Symptom.NODE_FAILURE:
        return None
    finding = story.incident.finding
    message = drop_safety_label(format_finding_as_line(finding)) if finding else ""
    return TimelineInvariantMarker(story.end_ns // MICROSECOND, story.incident.witness, message)


def _choose_initial_view(run: RunFiles, story: Story | None, core: list[RecordedOperation]) -> tuple[int, int]:
    """Returns the time range on which the timeline opens: that of the story, the counterexample or the whole run."""
    if story:
        start_ns, end_ns = story.start_ns, story.end_ns
    elif core:
        start_ns, end_ns = core[0].start_ns, max(operation.last_event_ns for operation in core)
    else:
        return 0, run.end_ns // MICROSECOND
    end_us = end_ns // MICROSECOND
    duration_us = max(MIN_INITIAL_VIEW_US if core else MIN_NODE_FAILURE_VIEW_US, end_us - start_ns // MICROSECOND)
    return max(0, end_us - duration_us - duration_us // 6), end_us + duration_us // 4


def _to_timeline_fault(fault: RecordedFault) -> TimelineFault:
    return TimelineFault(
        id=fault.id,
        family=fault.family,
        description=fault.description,
        targets=format_fault_targets(fault),
        # A crash may kill and pause nodes in preparation, before it is installed.
        start=min(fault.start_ns, fault.phase_time_ns(FaultPhase.STEP) or fault.start_ns) // MICROSECOND,
        end=_to_optional_microseconds(fault.end_ns),
        took_effect=fault.took_effect,
        recovered=fault.has_recovered,
    )


def _to_timeline_outage(interval: NodeInterval, family: str) -> TimelineOutage:
    end_us = _to_optional_microseconds(interval.end_ns)
    return TimelineOutage(interval.node, family, interval.start_ns // MICROSECOND, end_us)


def _to_timeline_leadership(interval: NodeInterval) -> TimelineLeadership:
    end_us = _to_optional_microseconds(interval.end_ns)
    return TimelineLeadership(interval.node, interval.term, interval.start_ns // MICROSECOND, end_us)


def _to_optional_microseconds(time_ns: int | None) -> int | None:
    if time_ns is None:
        return None
    return time_ns // MICROSECOND
