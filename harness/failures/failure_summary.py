"""Summarizes a failing simulated run in at most twelve lines: operations, faults, node events and the violation.

The events are listed in chronological order, and consecutive events of the same kind share one line. If there are too
many lines, the least important events are dropped. An event's importance depends on its kind, and is higher if the
event mentions a node, term or index of the violation.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple

import msgspec

from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, describe_fault
from splitbrain.harness.faults.descriptions import choose_is_or_are_by_count
from splitbrain.harness.reports.text.findings import drop_safety_label, format_finding_as_line
from splitbrain.harness.sim.run import SimulatedRun, simulate
from splitbrain.harness.util.text import join_with_and
from splitbrain.workloads.catalog import WORKLOADS

MAX_SUMMARY_LINES = 12
MAX_PHRASES_PER_LINE = 3
# The plural forms of irregular verbs in a failure summary. Other verbs just drop their final "s": "n1 votes" becomes
# "n1 and n2 vote".
IRREGULAR_PLURAL_VERBS = {"is": "are", "goes": "go"}
TRIGGER_KIND_BY_HISTORY_TYPE = {"invoke": EventKind.OP_INVOKED, "ok": EventKind.OP_OK}

# A failure summary shows only the events with the highest scores. These bonuses are added to an event's score if it
# mentions the same node, or the same term or index, as the violation.
SHARED_NODE_BONUS = 12
SHARED_NUMBER_BONUS = 10
# A failure summary shows only the events with the highest scores. This bonus favours a leader's appends, which create
# new entries, over a follower's appends, which only copy them.
LEADER_APPEND_BONUS = 8

# Events with the same timestamp are listed in this order.
NODE_EVENT_RANK, COMPLETION_RANK, FAULT_RANK, INVOCATION_RANK = range(4)
FAULT_EVENT_KIND = "fault"


class SummaryEvent(msgspec.Struct, frozen=True):
    """Describes one event for the failure summary, split into a subject, a verb and details.

    The split lets the summary merge events that have the same verb into one phrase.
    """

    at_ns: int
    rank: int
    kind: str
    subject: str
    verb: str
    details: str
    weight: int


class TracedSimulation(msgspec.Struct):
    """Holds a simulated run and its nodes' protocol events.

    The events are sorted by their field `t`, the time since the start of the run.
    """

    run: SimulatedRun
    events: list[dict[str, Any]]

    @property
    def trigger_events(self) -> list[tuple[int, str]]:
        """Returns (time, kind) for each event that could be used to start or end a fault, in time order.

        The first election is left out, because it happens before the run starts.
        """
        events = [(event["t"], event["kind"]) for event in self.events if event["t"] > 0]
        for event in self.run.history:
            if kind := TRIGGER_KIND_BY_HISTORY_TYPE.get(event["type"]):
                events.append((event["t"], kind))
        return sorted(events, key=lambda event: event[0])


def simulate_and_record_events(scenario: Scenario) -> TracedSimulation:
    """Simulates a scenario, and keeps the protocol events that its nodes write."""
    run = simulate(scenario)
    event_logs = [source for source in run.log.nodes.events.values() if isinstance(source, bytes)]
    events = [msgspec.json.decode(line) for event_log in event_logs for line in event_log.splitlines()]
    # The nodes measure time from when they started, but the history and the faults measure it from the first election.
    # Shift the nodes' timestamps to match.
    start_ns = min((event["t"] for event in events if event["kind"] == EventKind.LEADER_ELECTED), default=0)
    for event in events:
        event["t"] -= start_ns
    return TracedSimulation(run, sorted(events, key=lambda event: event["t"]))


def simulate_and_summarize_failure(scenario: Scenario) -> tuple[str, ...]:
    """Simulates the scenario and returns its summary, which ends with the violation. A passing run has no summary."""
    return summarize_simulation(scenario.faults, simulate_and_record_events(scenario))


def summarize_simulation(faults: Sequence[Fault], simulation: TracedSimulation) -> tuple[str, ...]:
    run = simulation.run
    if run.failure is None:
        return ()
    violation = drop_safety_label(format_finding_as_line(run.analysis.findings[0])).splitlines()[0]
    events = [
        *_summarize_node_events(simulation.events),
        *_summarize_operations(run.history),
        *_summarize_fault_steps(faults, run.log.faults.steps),
    ]
    events.sort(key=lambda event: (event.at_ns, event.rank))
    weighted_events = _boost_events_related_to(violation, events)
    return (*_format_heaviest_events(weighted_events, MAX_SUMMARY_LINES - 1), violation)


# --- Choosing and merging events ---


def _extract_nodes_and_numbers(text: str) -> tuple[set[str], set[str]]:
    return set(re.findall(r"\bn\d+\b", text)), set(re.findall(r"(?<![\w.])\d+(?![\w.])", text))


def _boost_events_related_to(violation: str, events: Sequence[SummaryEvent]) -> list[SummaryEvent]:
    """Raises the importance (`weight`) of the events that mention a node, term or index of the violation."""
    violation_nodes, violation_numbers = _extract_nodes_and_numbers(violation)
    boosted_events = []
    for event in events:
        nodes, numbers = _extract_nodes_and_numbers(f"{event.subject} {event.verb} {event.details}")
        weight = event.weight
        if nodes & violation_nodes:
            weight += SHARED_NODE_BONUS
        if numbers & violation_numbers:
            weight += SHARED_NUMBER_BONUS
        boosted_events.append(msgspec.structs.replace(event, weight=weight))
    return boosted_events


def _format_heaviest_events(events: Sequence[SummaryEvent], max_lines: int) -> list[str]:
    """Drops the least important events until the rest fits into `max_lines`, and returns those lines."""
    lines: list[str] = []
    for min_weight in sorted({0, *(event.weight for event in events)}):
        lines = _format_event_lines([event for event in events if event.weight >= min_weight])
        if len(lines) <= max_lines:
            return lines
    # The summary is still too long, even with only the most important events. So replace its middle lines with a note
    # such as "(5 similar)".
    head_count = max_lines // 2
    omitted_count = len(lines) - max_lines + 1
    return [*lines[:head_count], f"({omitted_count} similar)", *lines[head_count + omitted_count :]]


def _format_event_lines(events: Sequence[SummaryEvent]) -> list[str]:
    """Returns one line for each fault event, and one line for each sequence of other events of the same kind."""
    lines = []
    for kind, group in groupby(events, key=lambda event: event.kind):
        if kind == FAULT_EVENT_KIND:
            lines += [_format_phrase([event.subject], event.verb, event.details) for event in group]
        else:
            lines.append(_merge_events_into_line(list(group)))
    return lines


def _merge_events_into_line(events: list[SummaryEvent]) -> str:
    """Combines events of one kind into one line, such as "n1 and n2 vote for n1 in term 3".

    Events that cannot share a phrase are separated by semicolons.
    """
    if events[0].kind == EventKind.COMMITTED:
        # Show only the last commit of each node, because it implies all earlier ones.
        events = list({event.subject: event for event in events}.values())
    details_by_actor: dict[tuple[str, str], list[str]] = {}
    for event in events:
        details = details_by_actor.setdefault((event.subject, event.verb), [])
        if event.details not in details:
            details.append(event.details)
    subjects_by_action: dict[tuple[str, str], list[str]] = {}
    for (subject, verb), details in details_by_actor.items():
        subjects_by_action.setdefault((verb, _join_abbreviated(details)), []).append(subject)
    phrases = [_format_phrase(sorted(subjects), *action) for action, subjects in subjects_by_action.items()]
    if len(phrases) > MAX_PHRASES_PER_LINE:
        phrases = [phrases[0], f"{len(phrases) - 2} similar", phrases[-1]]
    return "; ".join(phrases)


def _join_abbreviated(items: Sequence[str]) -> str:
    """Joins the items with "and". A long list is reduced to its first item, a count, and its last item."""
    if len(items) > MAX_PHRASES_PER_LINE + 1:
        items = [items[0], f"{len(items) - 2} more", items[-1]]
    return join_with_and(items)


def _format_phrase(subjects: Sequence[str], verb: str, details: str) -> str:
    if len(subjects) > 1:
        first_word, space, other_words = verb.partition(" ")
        verb = IRREGULAR_PLURAL_VERBS.get(first_word, first_word.removesuffix("s")) + space + other_words
    return " ".join(part for part in (join_with_and(subjects), verb, details) if part)


# --- Node events ---


class _NodeEventTemplate(NamedTuple):
    verb: str
    format_details: Callable[[Mapping[str, Any]], str]
    weight: int


def _format_index_range(event: Mapping[str, Any]) -> str:
    first, last = event["first"], event["last"]
    return f"index {first}" if first == last else f"indexes {first} to {last}"


_NODE_EVENT_TEMPLATES = {
    EventKind.STARTED: _NodeEventTemplate("starts", "again in term {term}, its log up to index {last}".format_map, 60),
    EventKind.ROLE_CHANGED: _NodeEventTemplate("stands", "for election in term {term}".format_map, 28),
    EventKind.LEADER_ELECTED: _NodeEventTemplate("is", "elected in term {term}".format_map, 70),
    EventKind.VOTE_GRANTED: _NodeEventTemplate("votes", "for {candidate} in term {term}".format_map, 30),
    EventKind.RESIGNED: _NodeEventTemplate("resigns", "from term {term}: {why}".format_map, 40),
    EventKind.APPENDED: _NodeEventTemplate(
        "appends", lambda event: f"{_format_index_range(event)} of term {event['term']}", 20
    ),
    EventKind.TRUNCATED: _NodeEventTemplate("truncates", "its log from index {from} on".format_map, 55),
    EventKind.COMMITTED: _NodeEventTemplate("commits", "up to index {index}".format_map, 35),
}


def _summarize_node_events(events: Sequence[Mapping[str, Any]]) -> Iterator[SummaryEvent]:
    start_counts: Counter[str] = Counter()
    term_by_leader: dict[str, int] = {}
    for event in events:
        node, kind = event["node"], event["kind"]
        if kind == EventKind.STARTED:
            start_counts[node] += 1
            term_by_leader.pop(node, None)
            if start_counts[node] == 1:
                continue
        elif kind == EventKind.LEADER_ELECTED:
            term_by_leader[node] = event["term"]
        elif kind == EventKind.RESIGNED:
            term_by_leader.pop(node, None)
        elif kind == EventKind.ROLE_CHANGED and event["role"] != "candidate":
            continue
        if template := _NODE_EVENT_TEMPLATES.get(kind):
            weight = template.weight
            if kind == EventKind.APPENDED and term_by_leader.get(node) == event["term"]:
                weight += LEADER_APPEND_BONUS
            details = template.format_details(event)
            yield SummaryEvent(event["t"], NODE_EVENT_RANK, kind, node, template.verb, details, weight)


# --- Client operations ---


def _summarize_operations(history: Sequence[Mapping[str, Any]]) -> Iterator[SummaryEvent]:
    """Yields an event for each invocation, and another one for its completion if the outcome is known."""
    completions = {event["op"]: event for event in history if event["type"] != "invoke"}
    for invocation in history:
        if invocation["type"] != "invoke":
            continue
        client = f"c{invocation['worker']}"
        completion = completions.get(invocation["op"])
        is_final_read = bool(invocation.get("final"))
        verb = f"asks {_first_contacted_node(completion)}".strip()
        weight = 15 if is_final_read else 45
        yield SummaryEvent(
            invocation["t"], INVOCATION_RANK, "invoked", client, verb, _describe_operation(invocation), weight
        )
        if completion is not None and completion["type"] in {"ok", "fail"}:
            yield _summarize_completion(client, completion, is_final_read=is_final_read)


def _summarize_completion(client: str, completion: Mapping[str, Any], *, is_final_read: bool) -> SummaryEvent:
    at_ns = completion["t"]
    if completion["type"] == "fail":
        error = str(completion.get("error", "")).partition(":")[0]
        return SummaryEvent(at_ns, COMPLETION_RANK, "failed", client, "is", f"told that it failed ({error})", 20)
    node = completion["node"] or "an unknown node"
    if completion["f"] in WORKLOADS[completion["workload"]].returns_value:
        details = f"{_format_value(completion['value'])} for {completion['key']} from {node}"
        return SummaryEvent(at_ns, COMPLETION_RANK, "returned", client, "gets", details, 10 if is_final_read else 25)
    return SummaryEvent(at_ns, COMPLETION_RANK, "acknowledged", client, "is", f"told by {node} that it is done", 18)


def _first_contacted_node(completion: Mapping[str, Any] | None) -> str:
    if completion is None:
        return ""
    attempts = completion.get("attempts", ())
    return str(attempts[0]["node"] if attempts else completion["node"])


def _describe_operation(invocation: Mapping[str, Any]) -> str:
    """Returns an infinitive phrase such as "to append 5 to a1"."""
    key, value = invocation["key"], invocation["value"]
    match invocation["f"]:
        case "append":
            return f"to append {_format_value(value)} to {key}"
        case "write":
            return f"to write {_format_value(value)} to {key}"
        case "cas":
            return f"to turn {key} from {_format_value(value[0])} to {_format_value(value[1])}"
        case "read":
            return f"to read {key}"
        case "transfer":
            return f"to move {value['amount']} from {value['from']} to {value['to']}"
        case "txn":
            return join_with_and([_describe_transaction_step(*step) for step in value])
        case function if value is None:
            return f"to {function} {key}"
        case function:
            return f"to {function} {key} ({_format_value(value)})"


def _describe_transaction_step(function: str, key: str, value: Any) -> str:
    return _describe_operation({"f": {"r": "read", "w": "write"}.get(function, function), "key": key, "value": value})


def _format_value(value: Any) -> str:
    return msgspec.json.encode(value).decode().replace(",", ", ")


# --- Faults ---


def _summarize_fault_steps(faults: Sequence[Fault], steps: Sequence[FaultProgress]) -> Iterator[SummaryEvent]:
    """Yields a summary event for the start and for the end of each fault.

    The whole sentence goes into the event's `subject` field, and `verb` and `details` stay empty.
    """
    faults_by_id = {fault.id: fault for fault in faults}
    resolved_by_id: dict[str, dict[str, Any]] = {}
    for step in steps:
        fault = faults_by_id[step.fault]
        fault_type = FAULT_TYPES[fault.family]
        if step.phase == FaultPhase.INSTALLED:
            resolved_by_id[fault.id] = step.resolved
            nodes = list(step.resolved.get("nodes", ()))
            description = fault_type.describe_start(fault, nodes, step.resolved)
            if not description:
                description = (
                    f"{join_with_and(nodes)} {choose_is_or_are_by_count(nodes)} hit by {describe_fault(fault)}"
                )
            yield SummaryEvent(step.at, FAULT_RANK, FAULT_EVENT_KIND, description, "", "", 90)
        elif step.phase == FaultPhase.HEALED:
            resolved = resolved_by_id.get(fault.id, {})
            if description := fault_type.describe_end(fault, list(resolved.get("nodes", ())), resolved):
                yield SummaryEvent(step.at, FAULT_RANK, FAULT_EVENT_KIND, description, "", "", 50)
