"""Finds *collapses*: times in which a store answers now and then, but less than a quarter of what it usually does.

Counting requests would mislead. A client that is refused at once sends thousands while another waits for one, and a
store that serves in bursts answers most of its requests within them. So the requests of one node's clients within
100 ms form a *slot*, and all slots count alike. The usual share is measured in the same way, for each kind of
operation, while no fault is in force.

A collapse is the run of slots that falls shortest of that quarter. As for an outage, the store first has its recovery
timeout. What follows must be a collapse by itself, beyond chance, and last for half as long again. For example, the
timeout is 8 s, and a node is out for 20 s:

| the store answers | this is |
|---|---|
| for 0.1 s of every 3 s | a collapse |
| one request of ten | a collapse, unless it does so without faults too |
| nothing for 7 s, and after 10 s more nothing for 3 s | none: it has recovered in time from both elections |
| only the clients of its leader, while the others fail a hundred times as fast | none |
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from statistics import fmean, median
from typing import NamedTuple

from splitbrain.harness.analysis.service import Reply, Service
from splitbrain.harness.analysis.slumps import MIN_BASELINE, MIN_FAILED_UPDATES, Share
from splitbrain.harness.util.units import MILLISECOND

SLOT_NS = 100 * MILLISECOND
MAX_SHARE_IN_COLLAPSE = 1 / 4  # of the usual answers
MIN_LATE_SHARE = 1 / 2  # of the recovery timeout
SLOW_ANSWER_SHARE = 1 / 4  # of the time after which requests have timed out

FindHome = Callable[[Reply], str]  # the node to which a request's client belongs


class Slot(NamedTuple):
    at_ns: int
    replies: Sequence[Reply]

    @property
    def share(self) -> float:
        return fmean(map(_is_answered, self.replies))


class UsualService:
    """How a store serves its reads, or its updates, without faults."""

    def __init__(self, calm_replies: Sequence[Reply], find_home: FindHome) -> None:
        """Prefers the time before the first fault, which chaos may lack. Recoveries only lower the standard."""
        baseline = [each for each in calm_replies if each.period and not each.period.start_ns]
        replies = baseline if len(_list_slots(baseline, find_home)) >= MIN_BASELINE else calm_replies
        self._calm_replies, self._find_home = calm_replies, find_home
        self._served = {(find_home(each), each.kind) for each in replies if each.is_ok}
        by_kind: dict[Service, list[Reply]] = defaultdict(list)
        for reply in replies:
            by_kind[reply.kind].append(reply)
        self._shares = {kind: _measure(_list_slots(own, find_home)) for kind, own in by_kind.items()}

    def is_telling(self, reply: Reply) -> bool:
        """A failure tells nothing if its client has never been served such a request."""
        if _is_answered(reply):
            return reply.kind in self._shares
        return (self._find_home(reply), reply.kind) in self._served

    def expect(self, slots: Sequence[Slot]) -> Share:
        """Returns the usual share for the kinds of operation in these slots, whatever their mix."""
        fraction = fmean(map(self.expect_fraction, slots))
        total = sum(self._shares[kind].total for kind in {each.kind for slot in slots for each in slot.replies})
        return Share(round(fraction * total), total)

    def expect_fraction(self, slot: Slot) -> float:
        return fmean(self._shares[each.kind].fraction for each in slot.replies)

    def measure_at(self, node: str) -> Share:
        return Share.of([each for reply in self._calm_replies for each in reply.at_nodes if each.node == node])


class Collapse(NamedTuple):
    start_ns: int
    end_ns: int
    replies: Sequence[Reply]
    share: Share  # of its slots
    usual: Share
    has_ended: bool  # The store has been seen to serve for a while afterwards.

    @property
    def failures(self) -> list[Reply]:
        return [each for each in self.replies if not _is_answered(each)]


def may_collapse(replies: Sequence[Reply], timeout_ns: int) -> bool:
    """Is cheap, and spares most runs the measuring."""
    times_ns = [each.invoked_ns for each in replies if not _is_answered(each)]
    return len(times_ns) >= MIN_FAILED_UPDATES and max(times_ns) - min(times_ns) > timeout_ns


def find_collapse(
    replies: Iterable[Reply], usual: UsualService, find_home: FindHome, timeout_ns: int
) -> Collapse | None:
    """Takes the reads or the updates of one period."""
    slots = _list_slots(filter(usual.is_telling, replies), find_home)
    worst = _find_worst_run(slots, usual, timeout_ns)
    late = [slot for slot in worst if slot.at_ns > worst[0].at_ns + timeout_ns]
    if len(late) < MIN_FAILED_UPDATES or late[-1].at_ns - late[0].at_ns < MIN_LATE_SHARE * timeout_ns:
        return None
    share, expected = _measure(late), usual.expect(late)
    if share.fraction >= MAX_SHARE_IN_COLLAPSE * expected.fraction or not share.is_below(expected):
        return None
    start_ns, end_ns = worst[0].at_ns, worst[-1].at_ns
    has_ended = slots[-1].at_ns - end_ns > MIN_LATE_SHARE * timeout_ns
    shown = [each for slot in worst for each in slot.replies]
    return Collapse(start_ns, end_ns, shown, _measure(worst), usual.expect(worst), has_ended)


def may_be_slowness(replies: Sequence[Reply]) -> bool:
    """Returns whether most failures were timeouts, and the answers have taken long too."""
    failures = [each for each in replies if not _is_answered(each)]
    timeouts_ns = [each.completed_ns - each.invoked_ns for each in failures if each.is_timeout]
    answers_ns = [each.completed_ns - each.invoked_ns for each in replies if _is_answered(each)]
    if not answers_ns or 2 * len(timeouts_ns) <= len(failures):
        return False
    return median(answers_ns) > SLOW_ANSWER_SHARE * median(timeouts_ns)


def _is_answered(reply: Reply) -> bool:
    """Contention comes and goes with the load, so a possible conflict must not count against the store."""
    return reply.error is None or reply.may_be_conflict


def _list_slots(replies: Iterable[Reply], find_home: FindHome) -> list[Slot]:
    """A request counts when it was sent. One that took several attempts was answered only at its end."""
    groups: dict[tuple[int, str], list[Reply]] = defaultdict(list)
    for reply in replies:
        at_ns = reply.completed_ns if _is_answered(reply) and len(reply.attempts) > 1 else reply.invoked_ns
        groups[at_ns // SLOT_NS, find_home(reply)].append(reply)
    return [Slot(index * SLOT_NS, groups[index, home]) for index, home in sorted(groups)]


def _measure(slots: Sequence[Slot]) -> Share:
    return Share(round(sum(slot.share for slot in slots)), len(slots))


def _find_worst_run(slots: Sequence[Slot], usual: UsualService, timeout_ns: int) -> Sequence[Slot]:
    """Kadane's algorithm. A run does not reach across a time in which nobody asked, when the store may have served."""
    worst, worst_lack = slice(0), 0.0
    first, lack = 0, 0.0
    for index, slot in enumerate(slots):
        if lack <= 0 or slot.at_ns - slots[index - 1].at_ns > timeout_ns:
            first, lack = index, 0.0
        lack += MAX_SHARE_IN_COLLAPSE * usual.expect_fraction(slot) - slot.share
        if lack > worst_lack:
            worst, worst_lack = slice(first, index + 1), lack
    return slots[worst]
