"""Compares the events of one watch with the store's sequence of changes.

A watch may deliver its events arbitrarily late, but it must not skip any. When it delivers a change at revision R, it
must already have delivered all earlier changes since its start. When it sends a progress notification for R, it must
have delivered the changes at R as well.

Each watch is checked on its own. If all of them pass, they also agree with each other.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import pairwise

from ..budget import BudgetMeter
from . import anomalies
from .anomalies import WatchAnomaly, describe_key_change, describe_process_and_time
from .store_changes import ChangeLog
from .watch_event_types import Delivery, KeyChange, Stream


def find_stream_anomalies(stream: Stream, log: ChangeLog, meter: BudgetMeter) -> Iterator[WatchAnomaly]:
    meter.check_deadline()
    if not stream.deliveries or _is_slice_of_log(stream, log):
        return
    yield from _find_misplaced_events(stream, meter)
    delivered = {delivery.change for delivery in stream.deliveries if delivery.change is not None}
    for part in stream.split_at_losses():
        yield from _find_gaps(part, delivered, log, meter)


def _is_slice_of_log(stream: Stream, log: ChangeLog) -> bool:
    """Quickly recognizes the usual watch, which has delivered just the known changes, in order."""
    first, last = stream.deliveries[0], stream.deliveries[-1]
    if _check_start(stream, first):
        return False
    changes = [delivery.change for delivery in stream.deliveries if delivery.change is not None]
    if len(changes) < len(stream.deliveries) and any(a > b for a, b in pairwise(map(_rank, stream.deliveries))):
        return False
    start = first.revision + (first.change is None) if stream.start is None else stream.start
    return changes == log.list_changes(stream, start, last.revision + 1)


def _describe_event(delivery: Delivery) -> str:
    if delivery.change is None:
        return f"a progress notification for revision {delivery.revision}"
    return describe_key_change(delivery.change)


def _describe_delivery(stream: Stream, delivery: Delivery) -> str:
    return f"{stream.name} delivered {_describe_event(delivery)} to {describe_process_and_time(delivery.op)}."


def _find_misplaced_events(stream: Stream, meter: BudgetMeter) -> Iterator[WatchAnomaly]:
    """Finds watch events that are duplicates, out of order, for the wrong key, or older than the requested start."""
    first_deliveries: dict[KeyChange, Delivery] = {}
    highest: Delivery | None = None
    for delivery in meter.iter_with_budget(stream.deliveries):
        change = delivery.change
        if change is not None and not stream.covers_key(change.key):
            message = f"{_describe_delivery(stream, delivery)} It watches only {stream.key}."
            yield WatchAnomaly(anomalies.WRONG_KEY, message, [delivery.op])
        elif change is not None and change in first_deliveries:
            earlier = first_deliveries[change].op
            message = (
                f"{_describe_delivery(stream, delivery)}"
                f" It had already delivered that event to {describe_process_and_time(earlier)}."
            )
            yield WatchAnomaly(anomalies.DUPLICATE, message, [earlier, delivery.op])
        elif change is None:
            yield from filter(None, [_check_order(stream, delivery, highest) or _check_start(stream, delivery)])
        elif anomaly := _check_start(stream, delivery) or _check_order(stream, delivery, highest):
            yield anomaly
        if change is not None:
            first_deliveries.setdefault(change, delivery)
        if highest is None or _rank(delivery) >= _rank(highest):
            highest = delivery


def _rank(delivery: Delivery) -> tuple[int, bool]:
    """Returns a sort key that gives the order in which a watch must deliver its events.

    Events are ordered by revision. A progress notification comes after the changes with the same revision.
    """
    return delivery.revision, delivery.change is None


def _check_start(stream: Stream, delivery: Delivery) -> WatchAnomaly | None:
    if stream.start is None:
        return None
    if delivery.change is not None and delivery.revision < stream.start:
        kind = anomalies.BEFORE_START
    elif delivery.change is None and delivery.revision < stream.start - 1:
        kind = anomalies.PROGRESS_BEFORE_START
    else:
        return None
    message = f"{_describe_delivery(stream, delivery)} It was asked to start at revision {stream.start}."
    return WatchAnomaly(kind, message, [delivery.op])


def _check_order(stream: Stream, delivery: Delivery, highest: Delivery | None) -> WatchAnomaly | None:
    if highest is None or _rank(delivery) >= _rank(highest):
        return None
    if delivery.change is None:
        kind = anomalies.PROGRESS_WENT_BACK
    elif highest.change is None:
        kind = anomalies.EARLY_PROGRESS
    else:
        kind = anomalies.REORDERED
    message = f"{_describe_delivery(stream, delivery)} It had already delivered {_describe_event(highest)}."
    return WatchAnomaly(kind, message, [highest.op, delivery.op])


def _find_gaps(stream: Stream, delivered: set[KeyChange], log: ChangeLog, meter: BudgetMeter) -> Iterator[WatchAnomaly]:
    """Finds the changes that a watch skipped and never delivered. Reports one anomaly per gap, not per change."""
    first_revision = stream.deliveries[0].revision + 1 if stream.start is None else stream.start
    changes = log.list_changes(stream, first_revision, max(delivery.revision for delivery in stream.deliveries) + 1)
    undelivered = deque(change for change in changes if change not in delivered)
    if not undelivered:
        return
    delivered_by_revision = {delivery.revision: delivery.change for delivery in stream.deliveries if delivery.change}
    previous: Delivery | None = None
    for delivery in meter.iter_with_budget(stream.deliveries):
        end_revision = delivery.revision + 1 if delivery.change is None else delivery.revision
        skipped = []
        while undelivered and undelivered[0].revision < end_revision:
            change = undelivered.popleft()
            if not log.may_be_discarded(change, stream, delivery.op):
                skipped.append(change)
        if skipped:
            rival = delivered_by_revision.get(skipped[0].revision)
            if rival is not None and not log.are_of_one_update(rival, skipped[0]):
                yield log.describe_divergence(stream, delivery.op, rival, skipped[0])
            else:
                yield _describe_gap(stream, log, skipped, previous, delivery)
        previous = delivery


def _describe_gap(
    stream: Stream, log: ChangeLog, skipped: list[KeyChange], previous: Delivery | None, following: Delivery
) -> WatchAnomaly:
    example = next((change for change in skipped if change.value is not None), skipped[0])
    subject = describe_key_change(example)
    if len(skipped) > 1:
        subject = f"{len(skipped):,} changes, among them {subject}"
    operations = [log.get_witness(example), following.op]
    if previous is None:
        kind, origin = anomalies.RESUME_GAP, f"It was asked to start at revision {stream.start}, and began with"
    else:
        kind, origin = anomalies.MISSING, f"After revision {previous.revision}, it continued with"
        operations.insert(1, previous.op)
    cause = "delete" if example.value is None else "write"
    if following.change is None:
        kind, cause = anomalies.EARLY_PROGRESS, ""
    message = (
        f"{stream.name} skipped {subject}. {origin} {_describe_event(following)}."
        f" That event reached {describe_process_and_time(following.op)}. {log.describe_evidence(example)}"
    )
    return WatchAnomaly(kind, message, operations, cause)
