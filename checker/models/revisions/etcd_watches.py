"""Checks the watches in a report of etcd's robustness tests against the requests in the same report.

etcd's own validation replays the WAL, but this check needs only what the clients recorded. It runs the general watch
checks in `checker/watches/`, and two more that are specific to etcd:

- The events of one revision must not be split across two responses.
- An event's fields `IsCreate` and `PrevValue` must agree with the previous event for the same key.

These checks need no knowledge of the store's contents. If they pass, `etcd_replay.py` does those that do.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, Literal, TypedDict

import msgspec

from ...budget import BudgetMeter
from ...history import OK, History, Op
from ...watches import anomalies
from ...watches.anomalies import WatchAnomaly, describe_key_change
from ...watches.store_changes import ChangeLog
from ...watches.stream_check import find_stream_anomalies
from ...watches.watch_event_types import Delivery, KeyChange, KeyUpdate, Stream
from .etcd_hashes import hash_value_if_long

WATCH_STREAM = "watch-stream"


class RecordedRequest(msgspec.Struct, rename="pascal"):
    key: str = ""
    revision: int = 0
    with_prefix: bool = False


class RecordedValue(TypedDict, total=False):
    Value: str
    Hash: int


class RecordedPreviousValue(msgspec.Struct, rename="pascal"):
    value: RecordedValue | None = None
    mod_revision: int = 0
    version: int = 0


class RecordedEvent(msgspec.Struct, rename="pascal"):
    type: Literal["put-operation", "delete-operation"]
    key: str
    revision: int
    value: RecordedValue | None = None
    is_create: bool | None = None
    prev_value: RecordedPreviousValue | None = None

    def to_change(self) -> KeyChange:
        value = hash_value_if_long(self.value) if self.type == "put-operation" else None
        return KeyChange(self.revision, self.key, value)


class RecordedResponse(msgspec.Struct, rename="pascal"):
    events: list[RecordedEvent] | None = None
    is_progress_notify: bool = False
    revision: int = 0
    time: int = 0

    def __post_init__(self) -> None:
        # Require a `Time`. Without one, the time would default to 0, and the watch events in this response would seem
        # to arrive before the writes that caused them.
        if self.events and not self.time:
            raise ValueError("a response with events needs a `Time`")


class RecordedWatch(msgspec.Struct, rename="pascal"):
    """One watch, as etcd's tests record it in `watch.json`. Fields that are false, 0 or empty may be missing there."""

    request: RecordedRequest
    responses: list[RecordedResponse] | None = None

    def list_events(self) -> list[RecordedEvent]:
        return [event for response in self.responses or () for event in response.events or ()]


def parse_watch(op: Op) -> RecordedWatch:
    """Converts a watch operation to a `RecordedWatch`. Raises `msgspec.ValidationError` if it is malformed."""
    return msgspec.convert({"Request": op.value, **(op.result or {})}, RecordedWatch)


def find_watch_anomalies(
    history: History, watches: Sequence[tuple[Op, RecordedWatch]], meter: BudgetMeter
) -> list[WatchAnomaly]:
    streams = [create_stream(op, watch) for op, watch in watches]
    log = ChangeLog([update for op in history if op.f == "transaction" for update in _list_updates(op)], streams, meter)
    found = list(log.anomalies)
    for (op, watch), stream in zip(watches, streams, strict=True):
        # Check the events' previous values only if the watch has no other anomaly. If the watch skipped an event, for
        # example, the next event's previous value would look wrong too.
        found += list(find_stream_anomalies(stream, log, meter)) or _find_wrong_previous_values(op, watch)
        found += _find_split_revisions(op, watch)
    return found


def create_stream(op: Op, watch: RecordedWatch) -> Stream:
    deliveries = []
    for response in watch.responses or ():
        deliveries += [Delivery(event.revision, event.to_change(), op) for event in response.events or ()]
        if response.is_progress_notify:
            deliveries.append(Delivery(response.revision, None, op))
    request = watch.request
    # The revision 0 means that the watch starts at the store's current revision, which is not recorded.
    return Stream(_name_watch(watch), request.key, request.with_prefix, max(request.revision, 0) or None, deliveries)


def _name_watch(watch: RecordedWatch) -> str:
    return f"the watch of {'the prefix ' if watch.request.with_prefix else ''}{watch.request.key!r}"


def _list_updates(op: Op) -> Iterator[KeyUpdate]:
    """Yields the changes that an etcd transaction made or may have made.

    If the transaction's outcome is unknown, either its "success" or its "failure" branch may have run, so both are
    included.
    """
    response: Mapping[str, Any] = op.result or {}
    branches = ["OperationsOnSuccess", "OperationsOnFailure"]
    if op.type == OK:
        branches = [branches[bool(response.get("Failure"))]]
    revision = response.get("Revision") or None
    deleting_steps = {index for index, result in enumerate(response.get("Results") or ()) if result.get("Deleted")}
    for branch in branches:
        for index, step in enumerate(op.value.get(branch) or ()):
            if step["Type"] == "put-operation":
                put = step["Put"]
                yield KeyUpdate(put["Key"], hash_value_if_long(put.get("Value")), revision, op)
                if put.get("LeaseID"):  # The key is deleted when its lease expires or is revoked.
                    yield KeyUpdate(put["Key"], None, None, op)
            elif step["Type"] == "delete-operation" and (op.type != OK or index in deleting_steps):
                yield KeyUpdate(step["Delete"]["Key"], None, revision, op)


def _find_split_revisions(op: Op, watch: RecordedWatch) -> Iterator[WatchAnomaly]:
    batches = [response.events for response in watch.responses or () if response.events]
    for earlier, later in pairwise(batches):
        if earlier[-1].revision == later[0].revision and earlier[-1].key != later[0].key:
            message = f"{_name_watch(watch)} delivered revision {later[0].revision} to {op.process} in two responses."
            yield WatchAnomaly(anomalies.SPLIT_REVISION, message, [op])


def _find_wrong_previous_values(op: Op, watch: RecordedWatch) -> Iterator[WatchAnomaly]:
    last_changes: dict[str, KeyChange] = {}
    for event in watch.list_events():
        change = event.to_change()
        last_change = last_changes.get(event.key)
        last_changes[event.key] = change
        if last_change is not None and (field := _find_contradicting_field(event, last_change)):
            message = (
                f"{_name_watch(watch)} delivered {describe_key_change(change)} to {op.process} with a wrong {field}."
                f" The key's previous event was {describe_key_change(last_change)}."
            )
            yield WatchAnomaly(anomalies.WRONG_PREVIOUS_VALUE, message, [op])


def _find_contradicting_field(event: RecordedEvent, last_change: KeyChange) -> str | None:
    if event.type == "put-operation" and event.is_create not in {None, last_change.value is None}:
        return "IsCreate"
    previous = event.prev_value  # etcd omits the previous value if that revision was compacted.
    if previous is None:
        return None
    if (hash_value_if_long(previous.value), previous.mod_revision) != (last_change.value, last_change.revision):
        return "PrevValue"
    return None
