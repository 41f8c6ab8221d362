"""Collects the moments that the picture of a story can show, the most important first.

A moment is one response, election or exit, or the start or end of a fault's step.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import Any

import msgspec

from splitbrain.harness.faults.step import Effect, FaultStep
from splitbrain.harness.nodes.output import quote_exit
from splitbrain.harness.outcome import Check
from splitbrain.harness.reports.causes.incident import Incident, Symptom
from splitbrain.harness.reports.causes.observations import list_own_exits, was_overtaken
from splitbrain.harness.reports.causes.retries import find_retry
from splitbrain.harness.reports.causes.story import Story
from splitbrain.harness.reports.counterexample import (
    describe_list_difference,
    find_dependency_cycle,
    find_disputed_element,
    find_wrong_response,
    get_result,
    list_counterexample_operations,
)
from splitbrain.harness.reports.overview.responses import MAX_TEXT_LENGTH, Response, describe_response
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.reports.text.operations import ELLIPSIS, format_operation, was_refused

MAX_DETAIL_LENGTH = 200
MAX_COUNTEREXAMPLE_MOMENTS = 4
# These get a column only if the story names them.
MILD_EFFECTS = frozenset({Effect.BAD_LINKS, Effect.BAD_REQUESTS, Effect.SLOWDOWN, Effect.ADMIN, Effect.HOLD})
RECOVERY_LABELS = {Effect.PAUSE: "resumed", Effect.CUT_OFF: "cut ends"}
UPDATE_CAPTIONS = {"ok": "acknowledged", "info": "unknown"}
FAILURE_LABELS = {
    Check.EXIT: "exited",
    Check.ASSERTION: "assertion",
    Check.LOG: "error in log",
    Check.PROPERTY: "property",
    Check.INVARIANT: "invariant",
    Check.REPLICAS: "differs",
}


class MomentKind(StrEnum):
    UPDATE = "update"
    GOOD = "good"
    WRONG = "wrong"
    RESPONSE = "response"
    FAULT = "fault"
    RECOVERY = "recovery"
    ELECTION = "election"


class Moment(msgspec.Struct, frozen=True):
    at_ns: int
    nodes: tuple[str, ...]  # "" stands for an unknown node
    kind: MomentKind
    text: str
    caption: str = ""  # its part in the story, such as "first wrong"
    detail: str = ""
    index: int | None = None  # of a response's invocation in the history


def list_moments(
    run: RunFiles, story: Story, responses: Sequence[Response], steps: Sequence[FaultStep]
) -> list[Moment]:
    severe_steps = [step for step in steps if step.start_ns >= story.start_ns and step.effect not in MILD_EFFECTS]
    step_moments = [moment for step in severe_steps for moment in _iter_step_moments(step)]
    elections = [
        Moment(election.start_ns, (election.node,), MomentKind.ELECTION, "leads") for election in list_elections(run)
    ]
    told = [moment for step in story.told_steps for moment in _iter_step_moments(step) if moment.at_ns <= story.end_ns]
    context = [moment for moment in (*step_moments, *elections) if story.start_ns <= moment.at_ns <= story.end_ns]
    context.sort(key=lambda moment: (moment.kind is MomentKind.RECOVERY, -moment.at_ns))
    ranked = [
        *_iter_incident_moments(run, story.incident, responses),
        *(moment for moment in told if moment.kind is MomentKind.FAULT),
        *_iter_evidence_moments(run, story.incident),
        *(
            Moment(event["t"], (event["node"],), MomentKind.FAULT, "exited", "by itself", quote_exit(event))
            for event in list_own_exits(run, story.incident, story.window)
        ),
        *told[:2],
        *(moment for moment in context if story.incident.witness in moment.nodes),
        *_iter_nearest_reads(story, responses),
        *context,
    ]
    unique: dict[object, Moment] = {}
    for moment in ranked:
        identity = (moment.at_ns, moment.text) if moment.index is None else moment.index
        first = unique.setdefault(identity, moment)
        if not set(moment.nodes) <= set(first.nodes):
            nodes, detail = (*first.nodes, *moment.nodes), f"{first.detail}\n{moment.detail}"
            unique[identity] = msgspec.structs.replace(first, nodes=nodes, detail=detail)
    for operation in run.operations:
        if (shown := unique.get(operation.invocation.i)) and was_overtaken(operation, steps):
            caption = f"{shown.caption}, sent while still up".removeprefix(", ")
            unique[shown.index] = msgspec.structs.replace(shown, caption=caption)
    return list(unique.values())


def make_response_moment(response: Response, kind: MomentKind = MomentKind.RESPONSE, caption: str = "") -> Moment:
    operation = response.operation
    detail = f"event {operation.invocation.i}: {format_operation(operation, MAX_DETAIL_LENGTH)}"
    # An operation without a definite response may have taken effect long before the client gave up.
    at_ns = operation.start_ns if operation.type == "info" else operation.last_event_ns
    return Moment(at_ns, (operation.node,), kind, response.text, caption, detail, operation.invocation.i)


def _iter_incident_moments(run: RunFiles, incident: Incident, responses: Sequence[Response]) -> Iterator[Moment]:
    fate = incident.fate
    key = fate.key if fate else None
    element = find_disputed_element(run)
    if incident.symptom is Symptom.NODE_FAILURE:
        label = FAILURE_LABELS.get(incident.finding.check, "failed") if incident.finding else "failed"
        yield Moment(incident.end_ns, (incident.witness,), MomentKind.WRONG, label, "violation", incident.error)
    elif incident.first_wrong and fate is None and (cycle := find_dependency_cycle(run)):
        for number, (transaction, _) in enumerate(cycle, start=1):
            response = Response(transaction, f"T{number}", is_read=False)
            yield make_response_moment(response, MomentKind.WRONG, "in the cycle")
        return
    wrong = incident.first_wrong
    if wrong and incident.rival:
        for operation in (wrong, incident.rival):
            yield make_response_moment(_describe_evidence(run, operation, key), MomentKind.WRONG, "conflicting")
    elif wrong:
        is_first = fate and not fate.earlier_wrong and find_wrong_response(run) in (None, wrong)
        caption = "first wrong" if is_first else "wrong"
        yield make_response_moment(_describe_evidence(run, wrong, key), MomentKind.WRONG, caption)
    if update := incident.update:
        response = describe_response(update, key, element, as_update=True)
        caption = "refused" if was_refused(update) else UPDATE_CAPTIONS.get(update.type, "")
        yield make_response_moment(response, MomentKind.UPDATE, caption)
    if retry := find_retry(run, incident):
        text = describe_response(retry.update, key, element, as_update=True).text
        caption = f"sent; {retry.outcome}"
        yield Moment(retry.update.start_ns, (retry.node,), MomentKind.RESPONSE, text, caption, retry.error)
    if incident.last_good:
        caption = "last good" if fate or not wrong else ""
        if fate and fate.earlier_wrong and (fate.earlier_wrong.return_time or 0) <= incident.last_good.last_event_ns:
            caption = "last seen"  # It has this update, but may lack another.
        later = (each for each in responses if each.operation.last_event_ns > incident.last_good.last_event_ns)
        if wrong and {each.text for each in later if each.is_read} - {describe_response(wrong, key, element).text}:
            caption = caption.removeprefix("last ")
        yield make_response_moment(describe_response(incident.last_good, key, element), MomentKind.GOOD, caption)


def _iter_evidence_moments(run: RunFiles, incident: Incident) -> Iterator[Moment]:
    element = find_disputed_element(run)
    if fate := incident.fate:
        operations = {operation.invocation.i: operation for operation in run.operations}
        for event, kind, caption in (
            (None if incident.rival else fate.earlier_wrong, MomentKind.WRONG, "wrong"),
            (fate.seen_again, MomentKind.GOOD, "seen later"),
        ):
            if event and event.invoke_index in operations:
                operation = operations[event.invoke_index]
                result = get_result(operation)
                is_about_another = kind is MomentKind.WRONG and isinstance(result, list) and element in result
                response = describe_response(operation, fate.key, None if is_about_another else element)
                yield make_response_moment(response, kind, caption)
    elif incident.first_wrong:
        for operation in list_counterexample_operations(run)[-MAX_COUNTEREXAMPLE_MOMENTS:]:
            caption = "unknown" if operation.type == "info" else ""
            yield make_response_moment(_describe_evidence(run, operation, None), caption=caption)
    elif incident.symptom is Symptom.NO_PROGRESS:
        nodes = (incident.witness,) if incident.witness else tuple(run.nodes)
        text = "wait ends" if incident.is_outage else "run ends"
        yield Moment(incident.end_ns, nodes, MomentKind.RECOVERY, text)


def _describe_evidence(run: RunFiles, operation: RecordedOperation, key: Any) -> Response:
    response = describe_response(operation, key, find_disputed_element(run))
    if ELLIPSIS in response.text and (difference := describe_list_difference(run, operation)):
        return response._replace(text=textwrap.shorten(difference, MAX_TEXT_LENGTH, placeholder=f" {ELLIPSIS}"))
    return response


def _iter_step_moments(step: FaultStep) -> Iterator[Moment]:
    caption = "data lost" if step.has_lost_data else ""
    detail = f"{step.fault_id}: {step.text}"
    text = "stopped" if step.is_graceful and step.takes_nodes_down else str(step.effect)
    yield Moment(step.start_ns, step.nodes, MomentKind.FAULT, text, caption, detail)
    label = "started" if step.takes_nodes_down else RECOVERY_LABELS.get(step.effect)
    if label and step.end_ns is not None and step.end_ns > step.start_ns:
        yield Moment(step.end_ns, step.nodes, MomentKind.RECOVERY, label, detail=f"end of {detail}")


def _iter_nearest_reads(story: Story, responses: Sequence[Response]) -> Iterator[Moment]:
    """Yields what the other nodes returned right after the wrong response, and between the update and that response."""
    incident = story.incident
    since_ns = incident.update.last_event_ns if incident.update else story.start_ns
    reads = [response for response in responses if response.is_read and response.operation.start_ns >= since_ns]
    last_text = {read.operation.node: read.text for read in reads}
    before: dict[str, Response] = {}
    after: dict[str, Response] = {}
    for read in reads:
        if read.operation.last_event_ns < story.end_ns:
            before[read.operation.node] = read
        elif read.operation.node != incident.witness:
            after.setdefault(read.operation.node, read)
    # Beside the wrong response, an equal one without its colour would seem to be right.
    wrong_texts = {read.text for read in reads if read.operation is incident.first_wrong}
    before = {node: read for node, read in before.items() if node != incident.witness or read.text not in wrong_texts}
    # Each node's last read is shown anyway.
    changing = [read for node, read in after.items() if read.text != last_text[node]]
    yield from map(make_response_moment, (*changing, *before.values()))
