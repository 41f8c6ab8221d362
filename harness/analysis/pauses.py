"""Finds the *pauses* in which requests were sent, and none succeeded.

A failure shows only that the store did not serve when it was sent: the request may have been lost, and its client may
have waited long after the store was back. A request that the store has *held* for a long time, and has then served,
shows that for the whole time. So a hang is seen whether or not the clients' timeouts outlast it.

In a *silence*, no client asks for longer than the recovery timeout, as between the demands of quiet steps. The store
may have been ready all along, so that time does not count.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from statistics import median
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.analysis.service import Reply, ServiceLog, find_most_frequent_error
from splitbrain.harness.record.calm_periods import list_calm_periods
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import format_count

MIN_REQUESTS = 3  # Clients with long timeouts send few requests.
MIN_HELD_REQUESTS = 2
MIN_HELD_SHARE = 1 / 3  # of the recovery timeout


class Pause(NamedTuple):
    start_ns: int  # moved on by its silences
    end_ns: int
    failures: Sequence[Reply]  # in the order of their invocations
    has_ended: bool  # with a success, and not with its period
    held: Sequence[Reply] = ()  # until its end; listed only if it has outlasted the recovery timeout
    asked_ns: int = 0  # Since then some request has nearly always been open.

    @property
    def length_ns(self) -> int:
        return self.end_ns - self.start_ns

    @property
    def unserved(self) -> tuple[int, int]:
        """Returns the part in which the store is known not to have served.

        Requests that were held until a fault was undone may have waited for a node that was out.
        """
        spans = [(self.start_ns, self.start_ns)]
        if self.has_ended and self.is_hang:
            spans.append((self.asked_ns, self.end_ns))
        if len(self.failures) >= MIN_REQUESTS:
            spans.append((max(self.start_ns, self.failures[0].invoked_ns), self.failures[-1].invoked_ns))
        return max(spans, key=lambda span: span[1] - span[0])

    @property
    def is_hang(self) -> bool:
        return len(self.held) >= MIN_HELD_REQUESTS or (bool(self.held) and len(self.failures) >= MIN_REQUESTS)

    @property
    def unserved_ns(self) -> int:
        start_ns, end_ns = self.unserved
        return end_ns - start_ns

    def describe_requests(self) -> str:
        if self.failures:
            return f"the most frequent error: {find_most_frequent_error(self.failures)}"
        return f"no request failed; the store held {format_count(len(self.held), 'request')}, and served them late"


def iter_pauses(
    requests: Iterable[Reply], all_kinds: Iterable[Reply], period: tuple[int, int], timeout_ns: int
) -> Iterator[Pause]:
    """Takes successes and failures that overlap the period. Yields at least one pause, which may be empty.

    Clients that hang in a read send no update, so the held requests of `all_kinds` count beside those of `requests`.
    """
    inside = list(_select_inside(requests, *period, timeout_ns))
    list_witnesses = cache(lambda: list(_select_inside(all_kinds, *period, timeout_ns)))
    moments = [(each.invoked_ns, False, each) for each in inside]
    moments += [(each.completed_ns, True, each) for each in inside if not each.error and each.completed_ns <= period[1]]
    waiting: list[Reply] = []

    def end_pause(end_ns: int, *, has_ended: bool) -> Pause:
        start_ns = skip_silences(waiting, waiting[0].invoked_ns, timeout_ns) if waiting else end_ns
        is_held = end_ns - start_ns > timeout_ns and _list_held(inside, end_ns, timeout_ns)
        held = _list_held(list_witnesses(), end_ns, timeout_ns) if is_held else ()
        asked_ns = _find_asked_ns(waiting, timeout_ns) if held else 0
        return Pause(start_ns, end_ns, [each for each in waiting if each.error], has_ended, held, asked_ns)

    for at_ns, is_success, request in sorted(moments, key=lambda moment: moment[:2]):
        if not is_success:
            waiting.append(request)
        elif waiting:
            yield end_pause(at_ns, has_ended=True)
            waiting.clear()
    yield end_pause(min(period[1], max((each.completed_ns for each in waiting), default=0)), has_ended=not waiting)


def iter_long_pauses(log: RunLog, service: ServiceLog) -> Iterator[tuple[bool, Pause]]:
    """Yields those in calm periods that outlast the recovery timeout, each after whether it is a pause of the reads.

    Without long requests the slumps show them all, and a store that takes long for most requests is only slow.
    """
    min_held_ns = MIN_HELD_SHARE * log.max_outage_ns
    if service.longest_request_ns < min_held_ns:
        return
    for is_read in (False, True):
        answers = [each for each in service.select(is_read=is_read) if each.error is None]
        if not answers or median(each.completed_ns - each.invoked_ns for each in answers) >= min_held_ns:
            continue
        for period in list_calm_periods(log):
            times = period.restart_ns, period.end_ns
            replies = service.select_between(*times)
            requests = [each for each in replies if (each.kind.is_read if is_read else each.kind.proves_updates)]
            pauses = iter_pauses(requests, replies, times, log.max_outage_ns)
            yield from ((is_read, pause) for pause in pauses if pause.length_ns > log.max_outage_ns)


def skip_silences(requests: Iterable[Reply], start_ns: int, timeout_ns: int) -> int:
    """Takes requests in the order of their invocations. Returns `start_ns` plus the silences that delay the timeout.

    Each request stands for a share of the timeout, so that even the rarest ones can prove an outage.
    """
    known_ns = start_ns
    for request in requests:
        if request.invoked_ns > known_ns + timeout_ns:
            start_ns += request.invoked_ns - known_ns
        if request.invoked_ns > start_ns + timeout_ns:
            break
        known_ns = max(known_ns, request.completed_ns + round(MIN_HELD_SHARE * timeout_ns))
    return start_ns


def _select_inside(requests: Iterable[Reply], start_ns: int, end_ns: int, timeout_ns: int) -> Iterator[Reply]:
    """Another fault may have failed a request that reaches beyond the period, unless it had waited long by then.

    TCP and most clients back off exponentially, so one that was sent before the period may wait as long again.
    """
    min_held_ns = MIN_HELD_SHARE * timeout_ns
    for request in requests:
        if request.error is not None:
            if start_ns <= request.invoked_ns and min(request.completed_ns, request.invoked_ns + min_held_ns) <= end_ns:
                yield request
        elif request.invoked_ns >= start_ns:
            yield request
        elif (resent_ns := 2 * start_ns - request.invoked_ns) < min(request.completed_ns, end_ns):
            yield replace(request, invoked_ns=resent_ns)


def _find_asked_ns(requests: Sequence[Reply], timeout_ns: int) -> int:
    """Only requests that are open show a hang, so even a short time without any begins it anew."""
    since_ns = open_until_ns = requests[0].invoked_ns
    for request in requests:
        if request.invoked_ns > open_until_ns + MIN_HELD_SHARE * timeout_ns:
            since_ns = request.invoked_ns
        open_until_ns = max(open_until_ns, request.completed_ns)
    return since_ns


def _list_held(requests: Sequence[Reply], until_ns: int, timeout_ns: int) -> list[Reply]:
    """An earlier attempt that has timed out may have been lost, and have taken most of the time."""
    served = [
        each for each in requests if each.error is None and not any(attempt.is_timeout for attempt in each.attempts)
    ]
    return [each for each in served if each.invoked_ns + MIN_HELD_SHARE * timeout_ns <= until_ns <= each.completed_ns]
