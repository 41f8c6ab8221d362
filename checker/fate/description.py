"""Builds a `Fate` with its headline, and the lines that `check` prints for it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from ..explain.text_formatting import format_event_time, format_key, format_value, shorten_with_ellipsis
from ..history import FAIL, INFO, OK, Op
from ..models.base import format_frozen_value
from ..models.revisions.version_fields import READS, WRITES
from .classifier import Case, Classifier
from .elements import ElementTrace
from .record import Anomaly, Event, Fate, LastResponse
from .trace import Response, get_end, is_delete

_MAX_VALUE_LENGTH = 24
_MAX_ELEMENTS = 4
_MAX_UNKNOWN_UPDATES = 3
_MAX_SEARCHED_RESPONSES = 2_000
_MAX_PRINTED_NODES = 7

_HEADLINES = {
    Anomaly.LOST: "Lost {noun}: {update}{key} was {known}, and is gone",
    Anomaly.RESURRECTED: "Resurrected value: {update}{key} was acknowledged{by}, but the value is back",
    Anomaly.DIVERGED: "Diverged: {node} continued without {update}{key}",
    Anomaly.DUPLICATED: "Duplicated update: {node} showed {update}{key} more than once",
    # It names no node, because any attempt may have taken effect, and `node` is only that of the last one.
    Anomaly.FAILED_UPDATE: "Failed update took effect: {update}{key} was reported as failed",
    Anomaly.VANISHED: "Unacknowledged update vanished: {update}{key} was read, and is gone",
    Anomaly.STALE: "Stale read: {stale_response}",
    Anomaly.UNDECIDED: "Stale read or lost {noun}: {stale_response}",
}
_UNACKNOWLEDGED_DIVERGENCE = "Diverged on an unacknowledged update: {update}{key} was read, but {node} lacks it"


def describe_case(case: Case, classifier: Classifier, noun: str = "update") -> Fate:
    trace, miss, wrong = case.trace, case.miss, case.wrong[0]
    before = [response for response in trace.responses if response.op.invoked < wrong.op.invoked]
    after = [response for response in trace.responses if response.op.invoked > get_end(wrong.op)]
    all_wrong = (response for other in trace.misses for response in other.wrong)
    earliest = min(all_wrong, key=lambda response: get_end(response.op))
    unknown = [
        op for op in trace.updates if op.type == INFO and op is not miss.update and op.invoked < get_end(wrong.op)
    ]
    if wrong.source is not None:
        start = min(wrong.source.invoked, miss.since)
        unknown = [op for op in unknown if op.invoked >= start]
    last_responses = sorted(classifier.last_responses[case.key], key=lambda response: str(response.op.node))
    headline = write_headline(case.anomaly, miss.update, wrong.op, noun, _format_found(wrong, case))
    if case.anomaly in {Anomaly.LOST, Anomaly.VANISHED} and case.unobserved_holders and wrong.op.node:
        headline += f" at {case.wrong[-1].op.node or wrong.op.node}"
    return Fate(
        anomaly=case.anomaly,
        headline=headline,
        reason=case.reason,
        may_be_skipped=case.may_be_skipped,
        key=wrong.op.key,
        value=_get_written_value(miss.update),
        update=_describe_update(miss.update) if miss.update else None,
        last_good=_find_sighting(case, before[::-1]) if miss.last_sighting or miss.update is None else None,
        first_wrong=_describe_response(wrong, case),
        earlier_wrong=_describe_response(earliest, case) if get_end(earliest.op) < get_end(wrong.op) else None,
        seen_again=_find_sighting(case, after) if miss.is_seen_after(wrong) else None,
        unknown_updates=[_describe_update(op) for op in unknown[-_MAX_UNKNOWN_UPDATES:]],
        last_responses=[_describe_last_response(case, last, classifier) for last in last_responses],
    )


def describe_operations(anomaly: Anomaly, update: Op | None, wrong: Op, reason: str = "") -> Fate:
    """Builds the fate of an update of which only the counterexample tells."""
    text = f"{wrong.f} {_shorten(wrong.value if wrong.result is None else wrong.result)}"
    return Fate(
        anomaly=anomaly,
        headline=write_headline(anomaly, update, wrong),
        reason=reason,
        key=wrong.key,
        value=_get_written_value(update),
        update=_describe_update(update) if update else None,
        first_wrong=_make_event(wrong, text),
    )


def list_fate_lines(fate: Fate) -> list[str]:
    """Returns the facts that follow the headline, one on each line."""
    rows = [
        ("earlier wrong response", fate.earlier_wrong),
        ("update", fate.update),
        ("last good response", fate.last_good),
        *(
            ("sent, outcome unknown", replace(event, return_time=None, return_index=None))
            for event in fate.unknown_updates
        ),
        ("wrong response" if fate.earlier_wrong else "first wrong response", fate.first_wrong),
        ("seen again", fate.seen_again),
    ]
    is_over = fate.anomaly is Anomaly.STALE and all(last.has_update is not False for last in fate.last_responses)
    shown = [event for _, event in rows]
    for last in fate.last_responses[:_MAX_PRINTED_NODES]:
        if last.has_update is not None and last.event not in shown and not is_over:
            state = "with" if last.has_update else "without"
            rows.append((f"{'final read' if last.is_final else 'last response'}, {state} it", last.event))
    lines = [f"{label}: {_format_event(event)}" for label, event in rows if event is not None]
    return [fate.reason, *lines] if fate.reason else lines


def _format_event(event: Event) -> str:
    origin = event.node or f"process {event.process}"
    for time, index in ((event.return_time, event.return_index), (event.invoke_time, event.invoke_index)):
        if time is not None or index is not None:
            return f"{event.text} ({origin}, {format_event_time(time, index, None)})"
    return f"{event.text} ({origin})"


def write_headline(anomaly: Anomaly, update: Op | None, wrong: Op, noun: str = "update", found: str = "") -> str:
    """`found` is the value that the wrong response showed, if known."""
    by = f" by {update.node}" if update and update.node else ""
    is_unacknowledged = anomaly is Anomaly.DIVERGED and update is not None and update.type == INFO
    return (_UNACKNOWLEDGED_DIVERGENCE if is_unacknowledged else _HEADLINES[anomaly]).format(
        noun=noun,
        update=f"the {_name_update(update)}" if update else "an update",
        key=_name_key(wrong, "on"),
        by=by,
        known="read" if update and update.type == INFO else f"acknowledged{by}",
        node=wrong.node or "the store",
        stale_response=_describe_stale_response(update, wrong, found),
    )


def _describe_stale_response(update: Op | None, wrong: Op, found: str) -> str:
    node = wrong.node or "the store"
    if not found:
        return f"{node} missed an earlier update{_name_key(wrong, 'of')}"
    if wrong.f in READS:
        response = f"{node} returned {found}{_name_key(wrong, 'for')}"
    else:
        response = f"the {_name_update(wrong)} at {node} found {found}{_name_key(wrong, 'in')}"
    if update is None:
        return f"{response}, which lacks an earlier update"
    name = _shorten(_get_written_value(update)) if update.f in WRITES else f"the {_name_update(update)}"
    # The update may have become known through a read, and its acknowledgement may have come later or never.
    is_acknowledged = update.type == OK and get_end(update) < wrong.invoked
    return f"{response} after {name} had been {'acknowledged' if is_acknowledged else 'seen'}"


def _name_key(op: Op, preposition: str) -> str:
    if op.key is None:
        return ""
    return f" {preposition} key {shorten_with_ellipsis(format_key(op), 2 * _MAX_VALUE_LENGTH)}"


def _find_sighting(case: Case, responses: Sequence[Response]) -> Event | None:
    for response in responses[:_MAX_SEARCHED_RESPONSES]:
        if case.trace.is_sighting(response, case.miss):
            return _describe_response(response, case)
    return None


def _describe_last_response(case: Case, last: Response, classifier: Classifier) -> LastResponse:
    is_final = classifier.is_final(last)
    has_update = None
    if last in case.miss.wrong:
        has_update = False
    elif (is_final or last.op.invoked > get_end(case.wrong[0].op)) and case.trace.is_sighting(last, case.miss):
        has_update = True
    event = _describe_response(last, case)
    return LastResponse(event=event, value=_format_found(last, case), has_update=has_update, is_final=is_final)


def _format_found(response: Response, case: Case) -> str:
    """The end of a long list need not show the element in question."""
    value, update = response.value, case.miss.update
    is_cut = isinstance(case.trace, ElementTrace) and isinstance(value, list) and len(value) > _MAX_ELEMENTS
    if not is_cut or update is None or update.value in value[-_MAX_ELEMENTS:]:
        return _shorten(value)
    presence = "with" if case.trace.is_sighting(response, case.miss) else "without"
    return f"{_shorten(value)} {presence} {_shorten(update.value)}"


def _describe_response(response: Response, case: Case) -> Event:
    op, value = response.op, _format_found(response, case)
    if op.f in READS:
        return _make_event(op, f"{op.f} {value}")
    return _make_event(op, f"{'refused ' if op.type == FAIL else ''}{_name_update(op)}, which found {value}")


def _describe_update(op: Op) -> Event:
    return _make_event(op, _name_update(op))


def _name_update(op: Op) -> str:
    if is_delete(op) and op.value is None:
        return op.f
    return f"{op.f} {'writing' if op.f == 'cas' else 'of'} {_shorten(_get_written_value(op))}"


def _get_written_value(op: Op | None) -> Any:
    if op is None:
        return None
    if op.f == "cas" and isinstance(op.value, list | tuple):
        return op.value[-1]
    return op.value


def _shorten(value: Any) -> str:
    if isinstance(value, list) and len(value) > _MAX_ELEMENTS:
        return f"[... {' '.join(map(_shorten, value[-_MAX_ELEMENTS:]))}]"
    if isinstance(value, tuple):
        return shorten_with_ellipsis(format_frozen_value(value), _MAX_VALUE_LENGTH)
    return format_value(value, _MAX_VALUE_LENGTH)


def _make_event(op: Op, text: str) -> Event:
    return Event(
        text=text,
        process=op.process,
        node=None if op.node is None else str(op.node),
        invoke_index=op.invoke_index,
        return_index=op.return_index,
        invoke_time=None if op.invoke_time is None else int(op.invoke_time),
        return_time=None if op.return_time is None else int(op.return_time),
    )
