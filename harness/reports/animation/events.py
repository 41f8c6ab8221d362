"""Reads the node events and fault events that a run's animation shows.

Timestamps are converted to the time since the start of the run.

A run can have a million events, and almost all of them are about log replication. For speed, replication events are
decoded only for the periods that the animation shows.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.faults.step import Effect, FaultStep, format_clause
from splitbrain.harness.reports.animation.steps import EntryLabels, VisualiserEvent, make_animation_event_from_text
from splitbrain.harness.reports.jsonl_files import iter_jsonl_records, read_gzipped_jsonl
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.reports.steps.reader import list_fault_steps

ENTRY_LABELS_FILE = "log.jsonl.gz"
REPLICATION_EVENT_PATTERN = re.compile(rb'"kind":"(appended|committed|durable)"')
TIMESTAMP_PATTERN = re.compile(rb'"t":(\d+)')
# The fields that the visualiser needs to describe each kind of event. An event that lacks one is skipped.
REQUIRED_FIELDS_BY_KIND: dict[str, set[str]] = {
    EventKind.LEADER_ELECTED: {"term"},
    EventKind.STARTED: {"term"},
    EventKind.LEADER_KNOWN: {"term", "leader"},
    EventKind.ROLE_CHANGED: {"role", "term"},
    EventKind.VOTE_GRANTED: {"term", "candidate"},
    EventKind.APPENDED: {"first", "last", "term"},
    EventKind.TRUNCATED: {"from"},
    EventKind.COMMITTED: {"index"},
    EventKind.SNAPSHOT_INSTALLED: {"index"},
    EventKind.SNAPSHOT_TAKEN: {"index"},
    EventKind.COMPACTED: {"index"},
}
OBSERVED_EVENT_PHRASES = {
    EventKind.RESIGNED: "no longer claims to be the leader",
    EventKind.SERVES_AGAIN: "has restarted, and serves requests",
}

RawEvent = dict[str, Any]


def read_non_replication_events(run: RunFiles) -> tuple[list[VisualiserEvent], int]:
    """Returns (events, clock offset). The events include elections and faults, but not log replication.

    Subtracting the offset from a node's timestamp gives the time since the start of the run.
    """
    events_by_node = {
        node: list(_iter_node_events(run.folder, node, lambda line: not REPLICATION_EVENT_PATTERN.search(line)))
        for node in run.nodes
    }
    clock_offset_ns = estimate_clock_offset_ns(run, events_by_node) or 0
    events = [
        _to_visualiser_event(event, node, clock_offset_ns)
        for node, node_events in events_by_node.items()
        for event in node_events
    ]
    if not events and run.has_raft_events:
        # The nodes' event files are missing, for example because they were deleted to save space. The harness has
        # copied the most important events into cluster.jsonl, so those are used instead.
        complete_events = filter(_has_required_fields, run.cluster_events)
        events = [_to_visualiser_event(event, str(event.get("node"))) for event in complete_events]
    for number, step in enumerate(list_fault_steps(run)):
        events += _iter_step_start_and_end(step, number)
    exits = [event for event in run.events_of_kind(EventKind.PROCESS_EXITED) if event.get("node")]
    events += [_to_visualiser_event(event, str(event["node"])) for event in exits]
    if not run.has_raft_events:
        events += _iter_black_box_events(run)
    return events, clock_offset_ns


def iter_replication_events(
    run: RunFiles, windows_ns: Sequence[tuple[int, int]], clock_offset_ns: int
) -> Iterator[VisualiserEvent]:
    """Yields the events of log replication that lie within any of the time windows."""

    def is_replication_event_in_window(line: bytes) -> bool:
        timestamp = REPLICATION_EVENT_PATTERN.search(line) and TIMESTAMP_PATTERN.search(line)
        if not timestamp:
            return False
        at_ns = int(timestamp[1]) - clock_offset_ns
        return any(start_ns <= at_ns <= end_ns for start_ns, end_ns in windows_ns)

    for node in run.nodes:
        for event in _iter_node_events(run.folder, node, is_replication_event_in_window):
            yield _to_visualiser_event(event, node, clock_offset_ns)


def read_raft_log_entry_descriptions(run_folder: Path) -> EntryLabels:
    labels: dict[int, dict[int, str]] = {}
    for index, term, label in read_gzipped_jsonl(run_folder / ENTRY_LABELS_FILE, tuple[int, int, str]):
        labels.setdefault(index, {})[term] = label
    return labels


def estimate_clock_offset_ns(run: RunFiles, events_by_node: Mapping[str, list[RawEvent]]) -> int | None:
    """Estimates the offset to subtract from a node's timestamps to get the time since the start of the run.

    Both the nodes and the harness record each election, so the offset is the node's timestamp minus the harness's.
    Returns None if no election was recorded by both.
    """
    run_time_ns_by_election = {
        (event.get("node"), event.get("term")): event["t"] for event in run.events_of_kind(EventKind.LEADER_ELECTED)
    }
    offsets_ns: list[int] = []
    for node, events in events_by_node.items():
        for event in events:
            if event.get("kind") == EventKind.LEADER_ELECTED and (node, event.get("term")) in run_time_ns_by_election:
                offsets_ns.append(event["t"] - run_time_ns_by_election[node, event.get("term")])
    # Each offset is a node's timestamp of an election minus the harness's timestamp of the same election. The harness
    # may notice an election late, which makes the offset too small. So the largest offset is the most accurate.
    return max(offsets_ns, default=None)


def _iter_node_events(run_folder: Path, node: str, line_filter: Callable[[bytes], object]) -> Iterator[RawEvent]:
    for event in iter_jsonl_records(run_folder / "nodes" / node / "events.jsonl", dict[str, Any], line_filter):
        if isinstance(event.get("t"), int) and _has_required_fields(event):
            yield event


def _has_required_fields(event: RawEvent) -> bool:
    return event.keys() >= REQUIRED_FIELDS_BY_KIND.get(str(event.get("kind")), set())


def _to_visualiser_event(event: RawEvent, node: str, clock_offset_ns: int = 0) -> VisualiserEvent:
    return VisualiserEvent(event["t"] - clock_offset_ns, node, str(event.get("kind", "")), event)


def _iter_black_box_events(run: RunFiles) -> Iterator[VisualiserEvent]:
    """Yields the leader changes and restarts that the harness saw from outside, for a store that reports no events."""
    for election in list_elections(run):
        role = run.role_of(election.node)
        text = f"{election.node} is the leader of {role} now." if role else f"{election.node} is the leader now."
        rivals = [node for node in run.nodes if run.role_of(node) == role]
        yield make_animation_event_from_text(election.start_ns, election.node, "leads", text, rivals=rivals)
    for event in run.cluster_events:
        if (kind := event.get("kind")) in OBSERVED_EVENT_PHRASES:
            text = f"{event['node']} {OBSERVED_EVENT_PHRASES[kind]}."
            yield make_animation_event_from_text(event["t"], event["node"], f"seen-{kind}", text)


def _iter_step_start_and_end(step: FaultStep, number: int) -> Iterator[VisualiserEvent]:
    fields = {
        "fault": f"{step.fault_id}/{number}",
        "down": step.nodes if step.takes_nodes_down else [],
        "paused": step.nodes if step.effect is Effect.PAUSE else [],
    }
    cut = step.links if step.effect is Effect.CUT_OFF else ()
    text = f"Fault {step.fault_id}: {step.text}."
    yield make_animation_event_from_text(step.start_ns, "", "fault", text, begins=True, cut=cut, **fields)
    if step.end_ns is None:
        return
    if step.takes_nodes_down:
        text = f"{format_clause(step.nodes, 'was started again')}."
    elif step.effect is Effect.PAUSE:
        text = f"{format_clause(step.nodes, 'was resumed')}."
    else:
        text = f"This fault ends: {step.text}."
    yield make_animation_event_from_text(step.end_ns, "", "fault", text, begins=False, cut=(), **fields)
