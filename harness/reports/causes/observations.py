"""Puts into words what the clients and the harness saw during an incident, apart from the faults."""

from __future__ import annotations

import signal
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from splitbrain.checker.fate.record import Anomaly, Fate, LastResponse
from splitbrain.harness.analysis.stale_read_roles import was_elected_during_operation
from splitbrain.harness.event_kinds import EXIT_EVENTS
from splitbrain.harness.faults.catalog import get_fault_kind
from splitbrain.harness.faults.step import LEADER_LINE, RECORDING_DELAY_NS, Effect, FaultStep, format_clause
from splitbrain.harness.nodes.crash_kinds import CRASH_SIGNALS, find_exit_signal
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from splitbrain.harness.nodes.output import quote_exit
from splitbrain.harness.outcome import Check
from splitbrain.harness.reports.causes.dependencies import list_unreachable_required_peers
from splitbrain.harness.reports.causes.incident import Incident, Symptom, get_watch_name
from splitbrain.harness.reports.causes.window import Window
from splitbrain.harness.reports.counterexample import describe_list_difference, find_wrong_response
from splitbrain.harness.reports.leader_history import find_latest_election, list_claimed_leaderships
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.reports.text.operations import ELLIPSIS, format_request, format_result, was_refused
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.generator import is_cas_on_missing_key

MAX_VALUE_LENGTH = 36
MAX_NAMED_UPDATES = 2
FAILURE_PHRASES = {
    Check.EXIT: "exited",
    Check.ASSERTION: "failed an assertion",
    Check.LOG: "logged an error",
    Check.PROPERTY: "broke the property",
    Check.INVARIANT: "broke the invariant",
    Check.REPLICAS: "was first seen to differ",
}


class StoryLine(NamedTuple):
    at_ns: int
    text: str


def format_time(at_ns: int) -> str:
    return f"{at_ns / SECOND:.3f} s"


def list_observations(
    run: RunFiles, incident: Incident, window: Window, told: Sequence[FaultStep], all_steps: Sequence[FaultStep]
) -> Iterator[StoryLine]:
    """`told` are the steps that the story names."""
    last_good, wrong = incident.last_good, incident.first_wrong
    earlier = _observe_earlier_wrong(incident.fate, window.start_ns) if incident.fate and not incident.rival else None
    if earlier:
        yield earlier
    if window.end_ns < (earlier.at_ns if earlier else incident.end_ns):
        yield StoryLine(window.end_ns, "an earlier wrong response, presumably with the same cause")
    for event in list_own_exits(run, incident, window):
        message = f": {quote}" if (quote := quote_exit(event).rstrip(".")) else ""
        yield StoryLine(event["t"], f"{event['node']} {_describe_signal(event) or 'exited by itself'}{message}")
    if incident.symptom is Symptom.NODE_FAILURE:
        yield _observe_node_failure(incident, told, all_steps)
    elif wrong is None:
        if last_good:
            is_silent = incident.witness and not incident.is_outage
            kind = "served its last request" if is_silent else "acknowledged the last update"
            if incident.is_outage and last_good.is_read:
                kind = "served its last read"
            yield StoryLine(last_good.last_event_ns, f"{last_good.node or 'the store'} {kind}")
    elif incident.symptom is Symptom.WATCH:
        # A watch may lag, so it is no mistake to serve one while cut off.
        yield StoryLine(incident.start_ns, f"watch {get_watch_name(wrong)} was opened")
        yield StoryLine(incident.end_ns, f"the wrong response came from {wrong.node or 'an unnamed node'}")
    else:
        yield from _observe_responses(run, incident, window, told, all_steps)


def list_own_exits(run: RunFiles, incident: Incident, window: Window) -> list[dict[str, Any]]:
    """Returns the first exit in the window of each node that went wrong, apart from the violation itself."""
    nodes = incident.list_wrong_nodes()
    first_exits: dict[str, dict[str, Any]] = {}
    for event in run.cluster_events:
        if event.get("kind") in EXIT_EVENTS and event.get("node") and window.start_ns <= event["t"] < window.end_ns:
            first_exits.setdefault(event["node"], event)
    return [event for node, event in first_exits.items() if node in nodes or "" in nodes]


def _observe_responses(
    run: RunFiles, incident: Incident, window: Window, told: Sequence[FaultStep], all_steps: Sequence[FaultStep]
) -> Iterator[StoryLine]:
    wrong, rival = incident.first_wrong, incident.rival
    label = "wrong response" if incident.fate or find_wrong_response(run) else "last response involved"
    if rival:
        label = "conflicting response"
    operations = filter(None, (incident.update, window.last_right, incident.last_good, rival, wrong))
    for operation in {operation.invocation.i: operation for operation in operations}.values():
        text = _describe_response(run, operation, incident) + _describe_circumstances(run, operation, told)
        if operation is wrong or operation is rival:
            text = f"{label}: {text}"
        elif incident.fate and incident.update and operation is not incident.update:
            text = f"the update was seen at {operation.node or 'an unnamed node'}"
        if was_overtaken(operation, all_steps):
            text += f", in a response that left {operation.node} before it went down"
        yield StoryLine(operation.last_event_ns, text)
    if incident.fate and (unknown := _observe_unknown_updates(incident.fate, incident.start_ns)):
        yield unknown


def was_overtaken(operation: RecordedOperation, steps: Sequence[FaultStep]) -> bool:
    """Returns whether a response seems to come from a node that was down."""
    times_ns = operation.start_ns, operation.last_event_ns
    return operation.type == "ok" and any(step.has_overtaken(operation.node, *times_ns) for step in steps)


def summarize_end_state(run: RunFiles, incident: Incident) -> Iterator[str]:
    if incident.rival:
        yield "Either of the two conflicting responses may be the wrong one."
    if incident.fate:
        yield from _describe_last_responses(run, incident.fate)


def _describe_last_responses(run: RunFiles, fate: Fate) -> Iterator[str]:
    """Says what each node returned in its final read, or else in its last response since the violation."""
    if not any(response.event.node for response in fate.last_responses):
        return  # The key was not traced, or the clients name no nodes. The nodes may well have been read.
    wrong_ns = fate.first_wrong.return_time or 0
    responses = {
        response.event.node: response
        for response in fate.last_responses
        if response.is_final or (response.event.return_time or 0) >= wrong_ns
    }
    role = run.role_of(fate.first_wrong.node or "")
    nodes_by_state: dict[str, list[str]] = {}
    for node in sorted(run.nodes, key=lambda node: node not in responses or not responses[node].is_final):
        if node in responses or run.role_of(node) == role:
            state = _describe_final_state(responses[node], fate) if node in responses else "served no final read"
            nodes_by_state.setdefault(state, []).append(node)
    if nodes_by_state:
        yield f"At the end: {'; '.join(format_clause(nodes, state) for state, nodes in nodes_by_state.items())}."


def _describe_final_state(response: LastResponse, fate: Fate) -> str:
    """A node may forward its reads, so its response does not show what the node itself had."""
    state = f"answered {'with' if response.has_update else 'without'} the update"
    if response.has_update is None:
        state = f"returned {response.value}"
    if not response.is_final:
        return f"{state} when last read, at {format_time(response.event.return_time or 0)}"
    return f"still {state}" if response.has_update is False and fate.anomaly is Anomaly.STALE else state


def _observe_earlier_wrong(fate: Fate, start_ns: int) -> StoryLine | None:
    """A deposed leader may go on showing a value long after another node has responded without it."""
    event = fate.earlier_wrong
    if event is None or event.return_time is None or event.return_time < start_ns:
        return None
    text = f"{event.node or 'an unnamed node'} gave an earlier wrong response for this key"
    return StoryLine(event.return_time, text)


def _observe_unknown_updates(fate: Fate, start_ns: int) -> StoryLine | None:
    """Names those that may have replaced the value. An element that is added replaces nothing."""
    updates = [event for event in fate.unknown_updates if (event.return_time or event.invoke_time or 0) >= start_ns]
    updates = [event for event in updates if not event.text.startswith(("append ", "add "))]
    if not updates or fate.anomaly is Anomaly.STALE:
        return None
    first, *later = updates[:MAX_NAMED_UPDATES]
    names = [first.text, *(f"{event.text} (at {format_time(event.invoke_time or start_ns)})" for event in later)]
    if len(updates) > MAX_NAMED_UPDATES:
        names.append("more after that")
    return StoryLine(first.invoke_time or start_ns, f"sent, with unknown outcome: {join_with_and(names)}")


def _describe_signal(exit_event: dict[str, Any]) -> str | None:
    number = find_exit_signal(exit_event.get("code"))
    if number is None or number not in CRASH_SIGNALS:
        return None
    crash = read_crash(exit_event)
    text = f"crashed with {signal.Signals(number).name} {crash.site}".strip()
    return text if crash.message else f"{text}, and logged no reason"


def _observe_node_failure(incident: Incident, told: Sequence[FaultStep], all_steps: Sequence[FaultStep]) -> StoryLine:
    phrase = FAILURE_PHRASES.get(incident.finding.check, "failed") if incident.finding else "failed"
    if phrase == FAILURE_PHRASES[Check.EXIT] and incident.exit_event:
        phrase = _describe_signal(incident.exit_event) or phrase
    text = f"{incident.witness or 'the cluster'} {phrase}"
    since_ns = told[0].start_ns if told else incident.end_ns
    starts = [
        step
        for step in all_steps
        if step.takes_nodes_down and incident.witness in step.nodes and since_ns <= step.start_ns <= incident.end_ns
    ]
    if len(starts) > 1:
        text += f", after {format_count(len(starts), 'start')} since {format_time(since_ns)}"
    if incident.error and incident.finding and incident.finding.check != Check.LOG:
        text += f": {incident.error.rstrip('.')}"
    return StoryLine(incident.end_ns, text)


def _describe_response(run: RunFiles, operation: RecordedOperation, incident: Incident) -> str:
    request = _name_request(operation, incident.fate)
    if operation.type == "info":
        return f"{request} got no definite response" + (f" from {operation.node}" if operation.node else "")
    node = operation.node or "an unnamed node"
    if role := _describe_role(run, operation, incident.start_ns):
        node += f" ({role})"
    if was_refused(operation):
        return f"{node} refused {request}{_describe_other_attempts(operation)}"
    if operation.invocation.f == "txn" and operation is not incident.update:
        return f"{node} completed {request}"
    if operation.is_read:
        result = format_result(operation, MAX_VALUE_LENGTH)
        if ELLIPSIS in result and (difference := describe_list_difference(run, operation)):
            result = f"a list that {difference}"
        return f"{node} returned {result}"
    if operation.has_result and operation.invocation.value is None:
        return f"{node} returned {format_result(operation, MAX_VALUE_LENGTH)} for {request}"
    return f"{node} acknowledged {request}"


def _describe_other_attempts(operation: RecordedOperation) -> str:
    attempts = operation.completion.attempts if operation.completion else []
    tried = dict.fromkeys(attempt.get("node") for attempt in attempts)
    others = [node for node in tried if node and node != operation.node]
    return f" (also tried at {join_with_and(others)} since {format_time(operation.start_ns)})" if others else ""


def _name_request(operation: RecordedOperation, fate: Fate | None) -> str:
    if is_cas_on_missing_key(operation.invocation.f, operation.invocation.value):
        return f"{format_request(operation, MAX_VALUE_LENGTH)} (which expects a value that is never written)"
    if operation.invocation.f != "txn":
        return format_request(operation, MAX_VALUE_LENGTH)
    for event in (fate.update, fate.first_wrong) if fate else ():
        if event and event.invoke_index == operation.invocation.i:
            return f"a transaction ({event.text})"
    return "a transaction"


def _describe_circumstances(run: RunFiles, operation: RecordedOperation, steps: Sequence[FaultStep]) -> str:
    """Says what was in force at the node throughout an operation, or what interrupted it."""
    node, start_ns, end_ns = operation.node, operation.start_ns, operation.last_event_ns
    in_force = [step for step in steps if step.spans(start_ns - RECORDING_DELAY_NS, end_ns)]
    disk_fault_ids = {step.fault_id for step in in_force if step.effect is Effect.DISK_ERROR and node in step.nodes}
    if disk_fault_ids and not operation.is_read:
        kinds = [get_fault_kind(fault.family, fault.kind) for fault in run.faults if fault.id in disk_fault_ids]
        return " during that disk fault" if any(kind.fails_writes for kind in kinds) else " while its syncs failed"
    cuts = [step for step in in_force if step.effect is Effect.CUT_OFF]
    cut_peers = {peer for step in cuts for peer in step.list_affected_peers(node)}
    if peers := list_unreachable_required_peers(run, node, sorted(cut_peers)):
        directions = {"to" if link[0] == node else "from" for step in cuts for link in step.links if node in link}
        if len(directions) == 1:
            return f" while its links {directions.pop()} {join_with_and(peers)} were cut"
        return f" while cut off from {join_with_and(peers)}"
    pause_ends_ns = [step.end_ns for step in steps if step.effect is Effect.PAUSE and node in step.nodes]
    if any(at_ns is not None and start_ns <= at_ns <= end_ns + RECORDING_DELAY_NS for at_ns in pause_ends_ns):
        return f", requested at {format_time(start_ns)}, before its pause ended"
    return ""


def _describe_role(run: RunFiles, operation: RecordedOperation, since_ns: int) -> str | None:
    """Returns whether the responding node was the leader, if known. An election after `since_ns` gets its time."""
    node, at_ns = operation.node, operation.last_event_ns
    election = find_latest_election(run, at_ns, run.role_of(node))
    if election is None or not node:
        return None
    claims = [claim for claim in list_claimed_leaderships(run) if claim.node == node]
    is_claiming = any(claim.contains_time(at_ns) for claim in claims)
    newly_elected = _list_newly_elected(run, operation)
    if is_claiming and election.node == node:
        if newly_elected - {node}:
            return "leader, replaced at about that time"
        return f"had become leader by {format_time(election.start_ns)}" if election.start_ns > since_ns else "leader"
    if node in newly_elected:
        return "elected at about that time"
    terms = [own.term for own in list_elections(run) if own.node == node and election.start_ns < own.start_ns <= at_ns]
    if is_claiming and terms:
        return (
            f"seen as leader after {election.node}, but in {'the same' if election.term in terms else 'a lower'} term"
        )
    if is_claiming:
        return f"deposed; {election.node} had become leader by {format_time(election.start_ns)}"
    if any(claim.contains_time(operation.start_ns) for claim in claims):
        # Without a successor, the node may only have been paused or killed while its response was on the way.
        return "leader when the request was sent" if election.node == node else "deposed during the request"
    if election.node == node:
        return None
    # A compound fault polls more often than the harness, and so can see a brief leadership that has no election event.
    records = (record for fault in run.faults for record in fault.phases if election.start_ns < record.at_ns <= at_ns)
    if seen_ns := [record.at_ns for record in records if record.evidence.get("line") == LEADER_LINE.format(node)]:
        return f"seen as leader at {format_time(max(seen_ns))}"
    return f"the last known leader was {election.node}"


def _list_newly_elected(run: RunFiles, operation: RecordedOperation) -> set[str]:
    """Unless a store reports its elections, the harness polls for the leader, and so notices a new one late."""
    if run.has_raft_events:
        return set()
    time_scale = max(1.0, run.stored.plan.time_scale)
    return {
        election.node
        for election in list_elections(run, run.role_of(operation.node))
        if election.start_ns >= operation.start_ns
        and was_elected_during_operation(election.start_ns, operation.start_ns, operation.last_event_ns, time_scale)
    }
