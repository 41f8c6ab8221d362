"""Selects the events for each chapter of a run's step-by-step animation (visualiser.html).

Each chapter shows one topic: the violation, an election, the replication of one entry, a log repair, a snapshot or a
membership change. This module builds one event filter per chapter. chapters.py applies the filters while
it replays the run.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.reports.animation.steps import (
    ClusterStateTracker,
    DisplayedRole,
    EntryLabels,
    VisualiserEvent,
    make_animation_event_from_text,
)
from splitbrain.harness.reports.causes.incident import Incident
from splitbrain.harness.reports.causes.story import Story
from splitbrain.harness.reports.counterexample import (
    find_dependency_cycle,
    list_counterexample_operations,
)
from splitbrain.harness.reports.records import UPDATES, RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.operations import format_json, format_request, format_result
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND

VIOLATION_CHAPTER_TITLE = "Where it broke"
CONTEXT_BEFORE_VIOLATION_NS = 4 * SECOND
MAX_ELECTION_CHAPTERS = 4
# The maximum number of failed elections that the animation shows before a successful one.
MAX_FAILED_ELECTIONS = 3
# Very short runs get an extra animation that shows all of their writes. The run must have at least two writes, and at
# most this many.
MAX_UPDATES_IN_OVERVIEW = 10
MAX_VALUE_LENGTH = 60
# The animation assumes that all nodes know the new leader within this time after an election.
ELECTION_SETTLE_NS = 500 * MILLISECOND
# When a node catches up from a Raft snapshot, the animation starts this long before the node installs the snapshot. The
# viewer can then also see the fault that made the node fall behind.
SNAPSHOT_LOOKBACK_NS = 3 * SECOND
# These events do not change who the leader is or who may vote, so the animation of a violation usually omits them.
ROUTINE_EVENT_KINDS = frozenset(
    {EventKind.APPENDED, EventKind.COMMITTED, EventKind.COMPACTED, EventKind.SNAPSHOT_TAKEN, "request"}
)
# The label of a log entry has the form `key = value` for a write, and `key + value` for an append.
LABEL_OPERATORS = {"write": "=", "append": "+"}


class ChapterQuery(msgspec.Struct, frozen=True):
    """A filter that selects the events for one chapter of a run's step-by-step animation, such as an election.

    An event is selected if it lies between `start_ns` and `end_ns`, and `includes_event` returns True for it.
    """

    title: str
    description: str
    start_ns: int
    end_ns: int
    # Decides whether the animation shows an event. The function receives the events in chronological order, and may
    # keep state between calls.
    includes_event: Callable[[VisualiserEvent, ClusterStateTracker], bool]
    # Only a few Raft log entries fit on the page. The page shows those around this index, or the last ones if it is 0.
    focus_index: int = 0
    # Additional events that the nodes do not report, such as the responses that clients received.
    extra_events: list[VisualiserEvent] = []


class _LogEntryFilter:
    """Recognizes the events in which a node appends, truncates or commits the entry at one log index."""

    def __init__(self, index: int) -> None:
        self._index = index
        self._nodes_that_committed: set[str] = set()

    def matches_event(self, event: VisualiserEvent) -> bool:
        """Returns whether an event appends, truncates or commits the log entry at this filter's index.

        For each node, only the first event that commits the entry matches. Later advances of the commit index say
        nothing new about this entry.
        """
        if event.kind == EventKind.APPENDED:
            return bool(event.fields["first"] <= self._index <= event.fields["last"])
        if event.kind == EventKind.TRUNCATED:
            return bool(event.fields["from"] <= self._index)
        if event.kind != EventKind.COMMITTED or event.fields["index"] < self._index:
            return False
        is_first_commit = event.node not in self._nodes_that_committed
        self._nodes_that_committed.add(event.node)
        return is_first_commit


def build_animation_event_filters(
    run: RunFiles, events: Sequence[VisualiserEvent], labels: EntryLabels, story: Story | None
) -> list[ChapterQuery]:
    """Returns one event filter for each chapter of a run's animation, in the order of the chapters.

    `events` are all events of the run except those of log replication, sorted by time.
    """
    elections = [event for event in events if event.kind == EventKind.LEADER_ELECTED]
    truncations = [event for event in events if event.kind == EventKind.TRUNCATED]
    snapshot_installs = [event for event in events if event.kind == EventKind.SNAPSHOT_INSTALLED]
    joint_configurations = [event for event in events if event.kind == EventKind.CONFIGURED and event.fields.get("old")]
    startup_end_ns = elections[0].at_ns + ELECTION_SETTLE_NS if elections else 0
    queries = [_query_violation(run, story, startup_end_ns) if story else None]
    previous_term = 0
    for election in elections[:MAX_ELECTION_CHAPTERS]:
        queries.append(_query_election(election, previous_term, events))
        previous_term = election.fields["term"]
    queries += [_query_entry_replication(run, elections, labels), _query_all_updates(run, labels)]
    queries += map(_query_log_repair, truncations[:1])
    queries += map(_query_snapshot_install, snapshot_installs[:1])
    queries += map(_query_membership_change, joint_configurations[:1])
    return [query for query in queries if query is not None]


def _query_violation(run: RunFiles, story: Story, startup_end_ns: int) -> ChapterQuery:
    """Returns a filter that selects the events leading up to the violation, for the run's animation.

    Events from the cluster's startup (before `startup_end_ns`) are usually irrelevant. They are included only if the
    violation happened during the startup or shortly after it.
    """
    focus_index = 0
    incident = story.incident
    if violating := incident.first_wrong:
        description = "The steps before the impossible response."
        operations = _list_shown_operations(run, incident)
        first_invocation_ns = min(operation.start_ns for operation in operations)
        start_ns = max(first_invocation_ns - CONTEXT_BEFORE_VIOLATION_NS, min(startup_end_ns, first_invocation_ns))
        cycle = [] if incident.fate else find_dependency_cycle(run)
        violation_events = [*_iter_response_events(operations, cycle), *_iter_proof_events(violating, cycle)]
    else:
        description = "The steps before a rule was broken."
        start_ns = story.end_ns - CONTEXT_BEFORE_VIOLATION_NS
        if startup_end_ns + ELECTION_SETTLE_NS < story.end_ns:
            start_ns = max(start_ns, startup_end_ns)
        evidence = incident.finding.lines[0] if incident.finding else ""
        text = f"Here a rule is broken: {evidence}"
        violation_events = [make_animation_event_from_text(story.end_ns + 1, incident.witness, "broken", text)]
        if index_match := re.search(r"index (\d+)", evidence):
            focus_index = int(index_match[1])
    start_ns = min(start_ns, story.start_ns)
    violation_ns = violation_events[-1].at_ns
    log_events = list(_iter_log_line_events(story))
    entry_filter = _LogEntryFilter(focus_index)

    def is_relevant_to_violation(event: VisualiserEvent, _tracker: ClusterStateTracker) -> bool:
        # Events of kind "log" are lines from the nodes' log files. They were already selected as relevant, so always
        # show them. Other events are hidden if they happened after the violation.
        if event.kind == "log":
            return True
        if event.at_ns > violation_ns:
            return False
        if focus_index and entry_filter.matches_event(event):
            return True
        # When a run stops at a violation, it ends all active faults. The animation does not show that clean-up.
        is_final_heal = event.kind == "fault" and not event.fields["begins"] and event.at_ns >= violation_ns - 1
        return event.kind not in ROUTINE_EVENT_KINDS and not is_final_heal

    end_ns = max([violation_ns, *(event.at_ns for event in log_events)])
    extra_events = [*violation_events, *log_events]
    return ChapterQuery(
        VIOLATION_CHAPTER_TITLE, description, start_ns, end_ns, is_relevant_to_violation, focus_index, extra_events
    )


def _iter_log_line_events(story: Story) -> Iterator[VisualiserEvent]:
    for line in story.log_lines:
        text, file = f"{line.node} logs: {line.text}", f"nodes/{line.node}/{line.file}"
        yield make_animation_event_from_text(line.at_ns, line.node, "log", text, log_line=line.text, file=file)


def _list_shown_operations(run: RunFiles, incident: Incident) -> list[RecordedOperation]:
    operations = [operation for operation in (incident.update, incident.last_good, incident.first_wrong) if operation]
    core = list_counterexample_operations(run)
    return [*core, *operations] if incident.first_wrong in core else operations


def _iter_response_events(
    operations: Iterable[RecordedOperation], cycle: Sequence[tuple[RecordedOperation, str]]
) -> Iterator[VisualiserEvent]:
    """Yields an animation event for each completed operation, with its request and response."""
    transaction_labels = {
        operation.invocation.i: f"T{number}: " for number, (operation, _) in enumerate(cycle, start=1)
    }
    for operation in operations:
        if operation.end_ns is not None:
            text = transaction_labels.get(operation.invocation.i, "") + _describe_request_and_response(operation)
            yield make_animation_event_from_text(operation.last_event_ns, operation.node, "client", text)


def _describe_request_and_response(operation: RecordedOperation) -> str:
    request = format_request(operation, MAX_VALUE_LENGTH)
    if operation.invocation.f != "txn":
        request += f" at {operation.invocation.key}"
    if operation.has_result:
        result = format_result(operation, MAX_VALUE_LENGTH)
    else:
        result = {"ok": "done", "fail": "not done"}.get(operation.type, "unknown")
    latency_ns = operation.latency_ns or 0
    delay = f", after {latency_ns / SECOND:.2f} s," if latency_ns > SECOND else ""
    return f"A client asks {operation.node or 'a node'} to {request}. The response{delay} is: {result}."


def _iter_proof_events(
    violating: RecordedOperation, cycle: Sequence[tuple[RecordedOperation, str]]
) -> Iterator[VisualiserEvent]:
    """Yields animation events that explain why a response is impossible.

    Each dependency in a cycle gets one event, such as "T1 must come before T2". The last event states the conclusion.
    """
    sentences = [
        f"T{number} must come before T{number % len(cycle) + 1}: {reason}."
        for number, (_, reason) in enumerate(cycle, start=1)
    ]
    sentences.append("This response is impossible: no order of the operations explains it.")
    # Each sentence of the explanation becomes one event of the animation. Events are sorted by time, so place them one
    # nanosecond apart to keep their order.
    for offset_ns, sentence in enumerate(sentences, start=1):
        yield make_animation_event_from_text(violating.last_event_ns + offset_ns, violating.node, "broken", sentence)


def _query_election(win: VisualiserEvent, previous_term: int, events: Iterable[VisualiserEvent]) -> ChapterQuery:
    """Selects the events of one election, and of the failed elections directly before it.

    `win` is the event in which the new leader was elected.
    """
    term = win.fields["term"]
    first_term = min(max(previous_term + 1, term - MAX_FAILED_ELECTIONS), term)

    def is_part_of_election(event: VisualiserEvent) -> bool:
        # Count a change of Raft role, such as follower to candidate, as part of this election only if it happened at
        # most one second before the leader was elected.
        if event.kind == EventKind.ROLE_CHANGED and not win.at_ns - SECOND <= event.at_ns <= win.at_ns:
            return False
        return any(_belongs_to_election_term(event, number) for number in range(first_term, term + 1))

    election_events = [event for event in events if is_part_of_election(event)]
    candidacies = [event for event in election_events if event.fields.get("role") == DisplayedRole.CANDIDATE]
    candidates_per_term = Counter(event.fields["term"] for event in candidacies)
    if any(count > 1 for earlier_term, count in candidates_per_term.items() if earlier_term < term):
        title = f"A split vote, then the election of {win.node}, term {term}"
        description = (
            "The votes were split, so no node got a majority."
            " Each node waits for a random time, and the first one tries again."
        )
    else:
        title = f"Election of {win.node}, term {term}"
        description = (
            "A node that has no contact with a leader asks for votes. It is elected if a majority votes for it."
        )
    start_ns = min((event.at_ns for event in election_events), default=win.at_ns)
    end_ns = win.at_ns + ELECTION_SETTLE_NS
    return ChapterQuery(title, description, start_ns, end_ns, lambda event, _tracker: is_part_of_election(event))


def _belongs_to_election_term(event: VisualiserEvent, term: int) -> bool:
    event_term = event.fields.get("term")
    if event.kind != EventKind.ROLE_CHANGED:
        return (
            event.kind in {EventKind.VOTE_GRANTED, EventKind.LEADER_ELECTED, EventKind.LEADER_KNOWN}
            and event_term == term
        )
    if event.fields.get("role") == DisplayedRole.PRE_CANDIDATE:
        # A pre-candidate has not incremented its term yet.
        return event_term == term - 1
    return event.fields.get("role") == DisplayedRole.CANDIDATE and event_term == term


def _query_entry_replication(
    run: RunFiles, elections: Iterable[VisualiserEvent], labels: EntryLabels
) -> ChapterQuery | None:
    """Selects the events that show one write, from the client's request until all nodes know that it is committed."""
    example = _find_write_with_known_index(run, elections, labels)
    if example is None:
        return None
    write, index = example
    client_events = _build_request_and_response_events(write, "a client")
    entry_filter = _LogEntryFilter(index)
    return ChapterQuery(
        title=f"The life of an entry: {_format_request_with_key(write)}",
        description="The leader proposes it, a majority writes it to disk, and then it is committed for good.",
        start_ns=write.start_ns,
        end_ns=write.last_event_ns + SECOND,
        includes_event=lambda event, _tracker: event in client_events or entry_filter.matches_event(event),
        focus_index=index,
        extra_events=client_events,
    )


def _find_write_with_known_index(
    run: RunFiles, elections: Iterable[VisualiserEvent], labels: EntryLabels
) -> tuple[RecordedOperation, int] | None:
    """Chooses a write whose replication the animation can show. Returns the write and its Raft log index.

    This is the first write that a leader acknowledged and that can be found in the log. Writes just after an election
    are skipped, because some nodes may not follow the new leader yet.
    """
    index_by_label = {label: index for index, label_by_term in labels.items() for label in label_by_term.values()}
    for election in elections:
        for operation in run.operations:
            invocation = operation.invocation
            if invocation.f not in LABEL_OPERATORS or operation.type != "ok" or operation.node != election.node:
                continue
            if operation.start_ns <= election.at_ns + ELECTION_SETTLE_NS:
                continue
            label = f"{invocation.key} {LABEL_OPERATORS[invocation.f]} {format_json(invocation.value)}"
            if index := index_by_label.get(label):
                return operation, index
    return None


def _format_request_with_key(operation: RecordedOperation) -> str:
    return f"{format_request(operation, MAX_VALUE_LENGTH)} at {operation.invocation.key}"


def _build_request_and_response_events(operation: RecordedOperation, client: str) -> list[VisualiserEvent]:
    node = operation.node
    request = f"{client.capitalize()} asks {node} to {_format_request_with_key(operation)}."
    if operation.type == "ok":
        response = f"{node} responds to {client}: done."
    elif operation.type == "fail":
        response = f"{node} responds to {client}: refused ({operation.error_code or ''})."
    else:
        response = f"{client.capitalize()} gets no response: the outcome is unknown."
    return [
        make_animation_event_from_text(operation.start_ns, node, "request", request),
        make_animation_event_from_text(operation.last_event_ns, node, "request", response),
    ]


def _query_all_updates(run: RunFiles, labels: EntryLabels) -> ChapterQuery | None:
    """Selects the events for an animation of all writes in a run. Returns None unless there are just a few.

    The events are the clients' requests and responses, and the leader's appends and commits.
    """
    updates = [operation for operation in run.operations if operation.invocation.f in UPDATES and operation.node]
    if not 1 < len(updates) <= MAX_UPDATES_IN_OVERVIEW:
        return None
    client_events = []
    for update in updates:
        invocation = update.invocation
        client = invocation.worker if invocation.worker >= 0 else invocation.process
        client_events += _build_request_and_response_events(update, f"client {client}")

    def is_client_event_or_leader_write(event: VisualiserEvent, tracker: ClusterStateTracker) -> bool:
        if event in client_events:
            return True
        index_fields: dict[str, str] = {EventKind.APPENDED: "last", EventKind.COMMITTED: "index"}
        index_field = index_fields.get(event.kind)
        if index_field is None or not event.node or tracker.nodes[event.node].role != DisplayedRole.LEADER:
            return False
        return any(" = " in label for label in labels.get(event.fields[index_field], {}).values())

    return ChapterQuery(
        title="All updates",
        description="What the clients requested, in which order the leader added it to its log, and the responses.",
        start_ns=client_events[0].at_ns,
        end_ns=max(event.at_ns for event in client_events),
        includes_event=is_client_event_or_leader_write,
        extra_events=client_events,
    )


def _query_log_repair(truncation: VisualiserEvent) -> ChapterQuery:
    """Selects the events in which a follower drops its uncommitted log entries and copies the leader's entries."""
    first_removed_index = truncation.fields["from"]
    entry_filter = _LogEntryFilter(first_removed_index)

    def is_part_of_log_repair(event: VisualiserEvent, _tracker: ClusterStateTracker) -> bool:
        if event.node != truncation.node:
            return False
        return event.kind == EventKind.LEADER_KNOWN or (
            event.at_ns >= truncation.at_ns and entry_filter.matches_event(event)
        )

    return ChapterQuery(
        title=f"The log of {truncation.node} is repaired",
        description="Entries that were never committed are replaced by those of the leader.",
        start_ns=truncation.at_ns - SECOND,
        end_ns=truncation.at_ns + 500 * MILLISECOND,
        includes_event=is_part_of_log_repair,
        focus_index=first_removed_index,
    )


def _query_snapshot_install(install: VisualiserEvent) -> ChapterQuery:
    """Selects the events that show a lagging node catching up from a snapshot.

    These are any recent faults, the leader's log compaction, the installation of the snapshot, and the node's next
    appended entry.
    """
    started_fault_ids: set[str] = set()
    has_appended_again = False

    def is_part_of_snapshot_install(event: VisualiserEvent, tracker: ClusterStateTracker) -> bool:
        nonlocal has_appended_again
        if event.kind == "fault":
            if event.fields["begins"]:
                started_fault_ids.add(event.fields["fault"])
            return event.fields["fault"] in started_fault_ids
        if event.kind in {EventKind.SNAPSHOT_TAKEN, EventKind.COMPACTED}:
            return tracker.nodes[event.node].role == DisplayedRole.LEADER and event.at_ns <= install.at_ns
        if event.node != install.node:
            return False
        if event.kind == EventKind.APPENDED and event.at_ns > install.at_ns and not has_appended_again:
            has_appended_again = True
            return True
        return event.kind in {EventKind.LEADER_KNOWN, EventKind.SNAPSHOT_INSTALLED}

    return ChapterQuery(
        title=f"A snapshot for {install.node}",
        description="A node that is too far behind gets the state instead of the entries.",
        start_ns=install.at_ns - SNAPSHOT_LOOKBACK_NS,
        end_ns=install.at_ns + 250 * MILLISECOND,
        includes_event=is_part_of_snapshot_install,
    )


def _query_membership_change(joint_configuration: VisualiserEvent) -> ChapterQuery:
    leaving_nodes = sorted(set(joint_configuration.fields["old"]) - set(joint_configuration.fields["voters"]))
    title = "The members change"
    if leaving_nodes:
        title = f"{join_with_and(leaving_nodes)} {'leaves' if len(leaving_nodes) == 1 else 'leave'}"
    return ChapterQuery(
        title=title,
        description="For a while the old and the new majority must both agree.",
        start_ns=joint_configuration.at_ns - 100 * MILLISECOND,
        end_ns=joint_configuration.at_ns + 500 * MILLISECOND,
        includes_event=lambda event, _tracker: event.kind in {EventKind.CONFIGURED, EventKind.RESIGNED},
    )
