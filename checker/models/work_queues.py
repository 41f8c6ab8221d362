"""Models of queues with at-least-once delivery: an element may be redelivered until a consumer acknowledges it."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import accumulate
from operator import itemgetter
from typing import Any

from ..budget import BudgetMeter
from ..explain import text_formatting
from ..history import FAIL, OK, Op, freeze
from .invariants.base import InvariantModel, KeyAnalysis, KeyAnomaly

UNACKNOWLEDGED = "unacknowledged"
NEVER = 2**63


class WorkQueue(InvariantModel):
    """A FIFO queue with at-least-once delivery: clients enqueue elements, and receive and acknowledge them.

    The check looks for lost elements, elements that were never enqueued, and redeliveries after an acknowledgement. The
    first deliveries of the elements must also be in FIFO order. The check is exact, and not an approximation.

    A receive can end in four ways:

    - It returns the element, and has acknowledged it.
    - It returns {"unacknowledged": element}, if the acknowledgement may have been lost.
    - It returns nil. This does not prove that the queue is empty, because other consumers may be holding elements.
    - It times out, and has acknowledged nothing.

    A `drain` is a final receive, made after all unacknowledged elements have returned to the queue. If a drain returns
    nil, every element that was enqueued earlier and never delivered is lost.
    """

    name = "work-queue"
    functions = frozenset({"enqueue", "receive", "drain"})
    waits = True
    fixed_init_reason = "it is empty at first"
    ordered = True

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Compares each element's enqueue with its deliveries, to find lost elements and illegal deliveries."""
        enqueues: dict[Hashable, Op] = {}
        deliveries: dict[Hashable, list[Op]] = {}
        # The start (as an event number) of each receive that returned nil or has an unknown outcome.
        empty_receive_starts: list[int] = []
        last_empty_drain = -1
        for op in meter.iter_with_budget(sorted(operations, key=_end_position)):
            if op.f == "enqueue":
                if op.type != FAIL and enqueues.setdefault(freeze(op.value), op) is not op:
                    reason = (
                        f"{text_formatting.format_value(op.value)} was enqueued twice, so its deliveries are ambiguous"
                    )
                    return KeyAnalysis(unknown_reason=reason)
            elif op.type == OK and op.result is not None:
                deliveries.setdefault(freeze(_delivered_element(op)), []).append(op)
            elif op.type == OK and op.f == "drain":
                last_empty_drain = max(last_empty_drain, op.invoked)
            elif op.type != FAIL:
                empty_receive_starts.append(op.invoked)
        missing = [op for element, op in enqueues.items() if op.type == OK and element not in deliveries]
        lost = [op for op in missing if _end_position(op) < last_empty_drain]
        anomalies = list(_find_invalid_deliveries(enqueues, deliveries))
        if lost:
            message = (
                f"{text_formatting.format_value(lost[0].value)} never came out, and the queue was empty in the end: "
                f"{text_formatting.describe_op_with_completion_time(lost[0])}"
            )
            anomalies.append(KeyAnomaly("lost", message, lost[:1], len(lost)))
        if self.ordered and not anomalies:
            anomalies += _find_reordering(enqueues, deliveries, sorted(empty_receive_starts))
        if not missing:
            return KeyAnalysis(anomalies)
        reason = f"{len(missing):,} acknowledged elements never came out, and nothing shows that the queue was empty"
        return KeyAnalysis(anomalies, reason)


class UnorderedWorkQueue(WorkQueue):
    """A queue with at-least-once delivery, which may deliver its elements in any order."""

    name = "unordered-work-queue"
    ordered = False


def _delivered_element(receive: Op) -> Any:
    if isinstance(receive.result, Mapping) and UNACKNOWLEDGED in receive.result:
        return receive.result[UNACKNOWLEDGED]
    return receive.result


def _is_acknowledged(receive: Op) -> bool:
    return _delivered_element(receive) is receive.result


def _end_position(op: Op) -> int:
    if op.returned is None:
        return NEVER
    return op.returned


def _first_to_complete(first: Op, second: Op) -> Op:
    return min(first, second, key=_end_position)


def _describe_delivery(op: Op) -> str:
    return (
        f"{text_formatting.format_value(_delivered_element(op))} came out "
        f"{text_formatting.format_completion_time(op)} (process {op.process})"
    )


def _find_invalid_deliveries(
    enqueues: Mapping[Hashable, Op], deliveries: Mapping[Hashable, Sequence[Op]]
) -> Iterator[KeyAnomaly]:
    """Finds elements that were delivered before they were enqueued, or after they were acknowledged."""
    for element, receives in deliveries.items():
        first = receives[0]
        if element not in enqueues or _end_position(first) < enqueues[element].invoked:
            yield KeyAnomaly("unexpected", f"{_describe_delivery(first)}, but it had not been enqueued", [first])
        acknowledgement = next(filter(_is_acknowledged, receives), None)
        if acknowledgement is None:
            continue
        # A redelivery is a violation only if the receive started after the element's acknowledgement had completed.
        # Until then, the queue may redeliver the element to any consumer.
        repeats = [op for op in receives[1:] if op.invoked > _end_position(acknowledgement)]
        if repeats:
            message = (
                f"{_describe_delivery(repeats[0])} again, although process {acknowledgement.process} "
                f"had acknowledged it {text_formatting.format_completion_time(acknowledgement)}"
            )
            yield KeyAnomaly("repeated", message, [acknowledgement, repeats[0]], len(repeats))


def _find_reordering(
    enqueues: Mapping[Hashable, Op], deliveries: Mapping[Hashable, Sequence[Op]], empty_receive_starts: Sequence[int]
) -> Iterator[KeyAnomaly]:
    """Yields an anomaly for the first element that was delivered out of FIFO order.

    It looks for two elements A and B, where A was enqueued before B, but B was delivered before A. Every violation of
    FIFO order includes such a pair (see `checker/fast/queues.py`).
    """

    def enqueue_of(receive: Op) -> Op:
        return enqueues[freeze(_delivered_element(receive))]

    first_deliveries = sorted((receives[0] for receives in deliveries.values()), key=lambda op: enqueue_of(op).invoked)
    enqueue_starts = [enqueue_of(op).invoked for op in first_deliveries]
    # FIFO order is violated if an element is delivered after one that was enqueued later. To test this quickly,
    # precompute `earliest_from[i]`: the earliest delivery of any element from the i-th onwards, in enqueue order. Each
    # element then needs one comparison, instead of one for every later element.
    earliest_from = list(accumulate(reversed(first_deliveries), _first_to_complete))[::-1]
    overtaken = []
    for element, enqueue in enqueues.items():
        receives = deliveries.get(element, [])
        # Find the elements that are known to have been enqueued after `element`. A FIFO queue must not deliver any of
        # them before `element`. They are in `first_deliveries[later_index:]`, because that list is sorted by enqueue
        # time.
        later_index = bisect_right(enqueue_starts, min(map(_end_position, [enqueue, *receives])))
        if later_index == len(first_deliveries):
            continue
        overtaker = earliest_from[later_index]
        if _end_position(overtaker) < min((op.invoked for op in receives), default=NEVER):
            overtaken.append((_end_position(overtaker), enqueue, overtaker))
    # An element that seems to have been skipped is not always a FIFO violation. The queue may have delivered it in
    # order, but to a client that had stopped waiting. That client recorded a receive with a nil result or an unknown
    # outcome. So tolerate one skipped element for each such receive.
    for excuses_used, (end, enqueue, overtaker) in enumerate(sorted(overtaken, key=itemgetter(0))):
        if bisect_left(empty_receive_starts, end) <= excuses_used:
            message = (
                f"{_describe_delivery(overtaker)} before {text_formatting.format_value(enqueue.value)}, "
                f"which had been enqueued earlier: {text_formatting.describe_op_with_completion_time(enqueue)}"
            )
            yield KeyAnomaly("reordered", message, [enqueue, enqueue_of(overtaker), overtaker])
            return
