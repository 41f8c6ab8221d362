"""Exports the history of the non-linearizable key for Porcupine's visualiser (visualization.go).

Porcupine's horizontal axis shows the order of events, and not their times. The history's events get the odd positions
1, 3, 5 and so on. A note about a fault or an election can then go between any two events, at an even position.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from splitbrain.checker.formats.porcupine import PageAnnotation, PageOperation, PagePartition, build_visualization
from splitbrain.harness.reports.counterexample import list_counterexample_operations, list_linearized_prefix
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.reports.text.faults import fault_type_colour, format_fault_targets
from splitbrain.harness.reports.text.operations import format_operation
from splitbrain.harness.util.units import NEVER_NS


class _TimedAnnotation(NamedTuple):
    start_ns: int
    end_ns: int
    tag: str
    description: str
    details: str = ""
    colour: str = ""


def build_porcupine_visualization(run: RunFiles) -> dict[str, Any]:
    """Returns the contents of porcupine.json."""
    verdict = run.invalid_verdict or {}
    prefix = list_linearized_prefix(verdict)
    required_indices = {index for index, _ in prefix} | {
        core.invocation.i for core in list_counterexample_operations(run)
    }
    operations = [
        operation
        for operation in run.operations
        if operation.invocation.i in required_indices or _may_constrain_key(operation, verdict.get("key"))
    ]
    rank_by_event_index = {event.i: 2 * position + 1 for position, event in enumerate(run.events)}
    position_by_index: dict[int | None, int] = {op.invocation.i: position for position, op in enumerate(operations)}
    linearization = [
        {"Index": position_by_index[index], "StateDescription": state}
        for index, state in prefix
        if index in position_by_index
    ]
    partition = PagePartition(
        [_to_page_operation(operation, rank_by_event_index) for operation in operations],
        [linearization] if linearization else [],
    )
    event_times_ns = [event.t for event in run.events]
    annotations = [_to_page_annotation(annotation, event_times_ns) for annotation in _iter_annotations(run)]
    return build_visualization([partition], annotations)


def _may_constrain_key(operation: RecordedOperation, key: Any) -> bool:
    """Returns whether an operation matters for the linearizability of `key`.

    An operation does not matter if it is on another key, if it definitely failed, or if it is a read without a result.
    """
    if operation.invocation.key != key or operation.type == "fail":
        return False
    return operation.type == "ok" or not operation.is_read


def _to_page_operation(operation: RecordedOperation, rank_by_event_index: Mapping[int, int]) -> PageOperation:
    invocation = operation.invocation
    if operation.completion is None or operation.type == "info":
        end_rank, end_ns = NEVER_NS, NEVER_NS
    else:
        end_rank, end_ns = rank_by_event_index[operation.completion.i], operation.completion.t
    return PageOperation(
        client=int(invocation.process) if str(invocation.process).lstrip("-").isdigit() else 0,
        start=rank_by_event_index[invocation.i],
        end=end_rank,
        original_start=operation.start_ns,
        original_end=end_ns,
        description=format_operation(operation, 160),
        metadata=f"key {invocation.key}, {operation.node or 'no node'}",
    )


def _iter_annotations(run: RunFiles) -> Iterator[_TimedAnnotation]:
    for fault in run.faults:
        end_ns = run.end_ns if fault.end_ns is None else fault.end_ns
        details = f"{fault.id}: {format_fault_targets(fault)}"
        yield _TimedAnnotation(
            fault.start_ns, end_ns, "nemesis", fault.description, details, fault_type_colour(fault.family)
        )
    for election in list_elections(run):
        yield _TimedAnnotation(election.start_ns, election.start_ns, election.node, f"leader of term {election.term}")


def _to_page_annotation(annotation: _TimedAnnotation, event_times_ns: list[int]) -> PageAnnotation:
    start_ns = max(0, annotation.start_ns)
    end_ns = max(start_ns, annotation.end_ns)
    fields = {
        "Tag": annotation.tag,
        "Description": annotation.description,
        "Details": annotation.details,
        "BackgroundColor": annotation.colour,
        "ClientId": 0,
        "Annotation": True,
        "TextColor": "",
    }
    return PageAnnotation(2 * bisect_right(event_times_ns, start_ns), 2 * bisect_right(event_times_ns, end_ns), fields)
