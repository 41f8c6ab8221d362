"""Models a store with a change feed: writes and deletes return revisions, and watches deliver the changes.

A client opens a long-lived stream of changes. The history records the stream as a series of `watch` operations. Each of
them returns the events that arrived since the previous one.

docs/watches.md describes the format, and `checker/watches/` holds the checks.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Annotated, Any, ClassVar

import msgspec

from ...budget import BudgetMeter
from ...history import OK, History, HistoryError, Op, freeze
from ...verdict import UNKNOWN, VALID, Verdict
from ...watches import anomalies
from ...watches.anomalies import WatchAnomaly, build_watch_verdict, describe_key_change, describe_process_and_time
from ...watches.store_changes import ChangeLog
from ...watches.stream_check import find_stream_anomalies
from ...watches.unnumbered_deletes import find_passed_delete
from ...watches.watch_event_types import Delivery, KeyChange, KeyUpdate, Stream
from ..base import BuiltInModel, is_integer
from .watch_revisions import REVISION_FIELDS, get_key, parse_updates

WATCH = "watch"
_ADVICE = "record the revision as the result, or in the field `revision` of the completion"


class ProgressEvent(msgspec.Struct, forbid_unknown_fields=True):
    progress: int


class WatchResult(msgspec.Struct, forbid_unknown_fields=True):
    """The result of a `watch` operation."""

    stream: str | int
    events: list[tuple[int, str, Any] | ProgressEvent]
    start: int | None = None
    offset: Annotated[int, msgspec.Meta(ge=0)] | None = None
    """How many events the stream delivered before this batch. If None, batches are ordered by when they returned."""
    kept_versions: Annotated[int, msgspec.Meta(ge=1)] | None = None
    next: int | None = None
    """The revision at which the watcher would resume."""
    compacted: bool = False
    """True if the watch ended because the store had compacted away the changes that it was to deliver next."""


class Watch(BuiltInModel):
    """A change feed: each watch delivers every write and delete once, in the order of their revisions."""

    name = "watch"
    functions = frozenset({"write", "delete", WATCH})
    aliases: ClassVar[Mapping[str, str]] = {"put": "write", "set": "write", "del": "delete", "remove": "delete"}
    fields = frozenset(REVISION_FIELDS)
    fixed_init_reason = "a watch delivers only the changes in the history"

    def partition(self, op: Op) -> Hashable:
        return None

    def readonly(self, op: Op) -> bool:
        return op.f == WATCH

    def refuses(self, op: Op) -> str:
        if not isinstance(op.key, str | None):
            return "the key must be a string; for a watch, it is the prefix of the watched keys"
        if op.f == "write" and op.value is None:
            return "a write needs a value"
        if op.f == WATCH and op.type == OK:
            try:
                _parse_result(op)
            except msgspec.ValidationError as error:
                return f"the result of a watch must be an object with `stream` and `events`: {error}"
        return ""

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        polls = [(op, _parse_result(op)) for op in history if op.f == WATCH and op.type == OK]
        streams = list(_assemble_streams(polls))
        delivered = {delivery.change for stream in streams for delivery in stream.deliveries if delivery.change}
        updates = parse_updates(history.operations, delivered)
        log = ChangeLog(updates, streams, meter)
        found = [anomaly for stream in streams for anomaly in find_stream_anomalies(stream, log, meter)]
        found += [anomaly for op, result in polls if (anomaly := _check_final_wait(op, result, log))]
        verdict = build_watch_verdict([*log.anomalies, *found], self.name, len(history))
        if verdict.verdict == VALID and (reason := _explain_incomplete_check(updates, streams, log, meter)):
            verdict.verdict, verdict.reason = UNKNOWN, reason
        return verdict


def _parse_result(op: Op) -> WatchResult:
    return msgspec.convert(op.result, WatchResult, strict=False)  # JSON APIs send 64-bit revisions as strings.


def _create_stream(op: Op, result: WatchResult, start: int | None, deliveries: list[Delivery]) -> Stream:
    name = f"watch {result.stream} at {op.node}" if op.node else f"watch {result.stream}"
    return Stream(
        name, get_key(op), is_prefix=True, start=start, deliveries=deliveries, kept_versions=result.kept_versions
    )


def _assemble_streams(polls: Sequence[tuple[Op, WatchResult]]) -> Iterator[Stream]:
    """Joins the batches of events that `watch` operations returned into one list of events per stream.

    A batch can be missing because its operation timed out in the client, which is no fault of the store. The events
    after such a gap are checked as a separate stream whose start revision is unknown.
    """
    polls_by_stream: dict[Hashable, list[tuple[Op, WatchResult]]] = {}
    for op, result in sorted(polls, key=lambda poll: (poll[1].offset or 0, poll[0].returned or 0)):
        if result.events:
            polls_by_stream.setdefault((op.key, result.stream), []).append((op, result))
    for stream_polls in polls_by_stream.values():
        first_op, first_result = stream_polls[0]
        start = first_result.start
        deliveries: list[Delivery] = []
        expected_offset = 0
        for op, result in stream_polls:
            if result.start not in {None, first_result.start}:
                raise HistoryError(_describe_second_start(first_result, result), op.line)
            if result.offset is not None and result.offset != expected_offset:
                yield _create_stream(first_op, first_result, start, deliveries)
                start, deliveries, expected_offset = None, [], result.offset
            deliveries += [_parse_event(event, op) for event in result.events]
            expected_offset += len(result.events)
        yield _create_stream(first_op, first_result, start, deliveries)


def _describe_second_start(first: WatchResult, later: WatchResult) -> str:
    first_start = "anywhere" if first.start is None else f"at revision {first.start}"
    return (
        f"the stream {later.stream!r} starts {first_start} and at revision {later.start}:"
        " give each new or resumed watch a `stream` of its own"
    )


def _parse_event(event: tuple[int, str, Any] | ProgressEvent, op: Op) -> Delivery:
    if isinstance(event, ProgressEvent):
        return Delivery(event.progress, None, op)
    revision, key, value = event
    return Delivery(revision, KeyChange(revision, key, freeze(value)), op)


def _check_final_wait(op: Op, result: WatchResult, log: ChangeLog) -> WatchAnomaly | None:
    """Returns an anomaly if a watch stayed silent at the end of the test although it had changes to deliver.

    This applies only to a final `watch` operation, which waits for a given revision (`until`) after all faults have
    healed. The kind of anomaly depends on when the watch was opened:
    - After the faults healed: `STALLED`, which is a violation.
    - Earlier: `SILENT_STREAM`, which is allowed, because a fault may have broken the watch's connection.
    """
    request = op.value if isinstance(op.value, dict) else {}
    if not is_integer(request.get("until")) or result.next is None or result.compacted:
        return None
    if any(not isinstance(event, ProgressEvent) or event.progress >= (result.start or 0) for event in result.events):
        return None
    stream = _create_stream(op, result, result.start, [])
    changes = log.list_changes(stream, result.next, request["until"] + 1)
    overdue = next((change for change in changes if not log.may_be_discarded(change, stream, op)), None)
    if overdue is None:
        return None
    message = f"{stream.name} did not deliver {describe_key_change(overdue)} after all faults had healed."
    if request.get("resume"):
        kind = anomalies.STALLED
        message += f" It was opened after them, and was still silent for {describe_process_and_time(op)}."
    else:
        kind = anomalies.SILENT_STREAM
        message += " It reported no error either, but its connection may have died unnoticed."
    return WatchAnomaly(kind, f"{message} {log.describe_evidence(overdue)}", [log.get_witness(overdue), op])


def _explain_incomplete_check(
    updates: Sequence[KeyUpdate], streams: Sequence[Stream], log: ChangeLog, meter: BudgetMeter
) -> str | None:
    """Returns a message if the history has too little evidence that the watches work, and otherwise None.

    For example, a history proves nothing if its watches never delivered a single change.
    """
    writes = [update for update in updates if update.op.f == "write" and update.op.type == OK]
    if any(write.revision is None for write in writes):
        return f"a write did not return its revision as an integer, so a missing event could go unnoticed: {_ADVICE}"
    if updates and not any(delivery.change for stream in streams for delivery in stream.deliveries):
        return "no watch delivered any change"
    if delete := find_passed_delete(updates, streams, log, meter):
        return (
            f"no watch delivered the delete of {delete.key} by {describe_process_and_time(delete.op)}, although the key"
            f" had been written. Without its revision, it is unknown whether it changed anything: {_ADVICE}"
        )
    return None
