"""Finds the *pauses* in which requests were sent, and none succeeded.

A failure shows only that the store did not serve when it was sent: the request may have been lost, and its client may
have waited long after the store was back. A request that the store has *held* for a long time, and has then served,
shows that for the whole time. So a hang is seen whether or not the clients' timeouts outlast it.

A pause does not reach across an idle load (`service.py`), during which the store may have been ready.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.analysis.service import Reply, find_most_frequent_error
from splitbrain.harness.util.text import format_count

MIN_REQUESTS = 3  # Clients with long timeouts send few requests.
MIN_HELD_REQUESTS = 2
MIN_HELD_SHARE = 1 / 3  # of the recovery timeout


class Pause(NamedTuple):
    start_ns: int
    end_ns: int
    failures: Sequence[Reply]  # in the order of their invocations
    has_ended: bool  # A success has followed in its period.
    held: Sequence[Reply] = ()  # until its end; listed only if it has outlasted the recovery timeout
    asked_ns: int = 0  # Since then some request has nearly always been open.
    open_count: int = 0  # of the requests that were open at the end of the period, which may be why they failed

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
            spans.append((self.failures[0].invoked_ns, self.failures[-1].invoked_ns))
        return max(spans, key=lambda span: span[1] - span[0])

    @property
    def is_hang(self) -> bool:
        return len(self.held) >= MIN_HELD_REQUESTS or (bool(self.held) and len(self.failures) >= MIN_REQUESTS)

    @property
    def has_waiting_clients(self) -> bool:
        return bool(self.held) or self.open_count >= MIN_HELD_REQUESTS

    @property
    def unserved_ns(self) -> int:
        start_ns, end_ns = self.unserved
        return end_ns - start_ns

    def describe_requests(self) -> str:
        if self.failures:
            return f"the most frequent error: {find_most_frequent_error(self.failures)}"
        return f"no request failed; the store held {format_count(len(self.held), 'request')}, and served them late"


def iter_pauses(
    requests: Iterable[Reply],
    all_kinds: Iterable[Reply],
    period: tuple[int, int],
    timeout_ns: int,
    idle_ends_ns: Sequence[int],
) -> Iterator[Pause]:
    """Takes successes and failures that overlap the period. Yields at least one pause, which may be empty.

    Clients that hang in a read send no update, so the held requests of `all_kinds` count beside those of `requests`.
    """
    inside = list(_select_inside(requests, *period))
    list_witnesses = cache(lambda: list(_select_inside(all_kinds, *period)))
    moments = [(each.invoked_ns, False, each) for each in inside]
    moments += [(each.completed_ns, True, each) for each in inside if not each.error and each.completed_ns <= period[1]]
    last_success_ns = max((at_ns for at_ns, is_success, _ in moments if is_success), default=0)
    waiting: list[Reply] = []

    def end_pause(end_ns: int, *, has_ended: bool) -> Pause:
        start_ns = waiting[0].invoked_ns if waiting else end_ns
        is_held = end_ns - start_ns > timeout_ns and _list_held(inside, end_ns, timeout_ns)
        held = _list_held(list_witnesses(), end_ns, timeout_ns) if is_held else ()
        asked_ns = _find_asked_ns(waiting, timeout_ns) if held else 0
        failed = [each for each in waiting if each.error]
        failures = [each for each in failed if each.completed_ns <= period[1]]
        return Pause(start_ns, end_ns, failures, has_ended, held, asked_ns, len(failed) - len(failures))

    def cut_pause() -> Pause:
        end_ns = min(period[1], max((each.completed_ns for each in waiting), default=0))
        return end_pause(end_ns, has_ended=not waiting or end_ns < last_success_ns)

    for at_ns, is_success, request in sorted(moments, key=lambda moment: moment[:2]):
        if waiting and bisect(idle_ends_ns, waiting[-1].invoked_ns) < bisect(idle_ends_ns, at_ns):
            yield cut_pause()
            waiting.clear()
        if not is_success:
            waiting.append(request)
        elif waiting:
            yield end_pause(at_ns, has_ended=True)
            waiting.clear()
    yield cut_pause()


def list_idle_ends_ns(requests: Iterable[Reply], min_idle_ns: int) -> list[int]:
    """Returns the invocations before which none of these requests had been open for that long."""
    ends_ns, open_until_ns = [], 0
    for request in sorted(requests, key=lambda each: each.invoked_ns):
        if request.invoked_ns > open_until_ns + min_idle_ns:
            ends_ns.append(request.invoked_ns)
        open_until_ns = max(open_until_ns, request.completed_ns)
    return ends_ns


def _select_inside(requests: Iterable[Reply], start_ns: int, end_ns: int) -> Iterator[Reply]:
    """Another fault may have failed a request that was sent before the period.

    TCP and most clients back off exponentially, so such a request may also wait as long again.
    """
    for request in requests:
        if request.error is not None:
            if start_ns <= request.invoked_ns:
                yield request
        elif request.invoked_ns >= start_ns:
            yield request
        elif (resent_ns := 2 * start_ns - request.invoked_ns) < min(request.completed_ns, end_ns):
            yield replace(request, invoked_ns=resent_ns)


def _find_asked_ns(requests: Sequence[Reply], timeout_ns: int) -> int:
    """Only open requests show a hang, so even a short time without any begins it anew."""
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
