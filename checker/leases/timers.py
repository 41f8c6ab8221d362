"""Works out for how long a lease or a time to live keeps a key.

A *promise* runs from when an acknowledged grant or renewal was sent, since the store started its timer later than that.
Only a read that ended within the promise can break it. So a slow tester may miss a violation, but cannot invent one.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import NamedTuple

from ..history import FAIL, OK, HistoryError, Op
from .requests import ADD, TTL_CHANGES, WRITES
from .tolerances import MAX_DRIFT, ROUNDING_SECONDS

SECOND = 1_000_000_000


def get_sent_ns(op: Op) -> int:
    assert op.invoke_time is not None
    return op.invoke_time


def get_answered_ns(op: Op) -> int:
    assert op.return_time is not None
    return op.return_time


def get_ttl_seconds(op: Op) -> float:
    """Returns the time to live that a request sets, which is infinite if it sets none."""
    if op.f in WRITES:
        return op.value.get("ttl") or math.inf
    if op.f in TTL_CHANGES or op.f == ADD:
        return op.value or math.inf
    return float(op.result or op.value or 0)


def compute_promise_end_ns(sent_ns: float, ttl_seconds: float) -> float:
    return sent_ns + (ttl_seconds * (1 - MAX_DRIFT) - ROUNDING_SECONDS) * SECOND


class Promise(NamedTuple):
    end_ns: float
    source: Op  # the request that made it


class RunningMaximum:
    """Finds the highest ranking operation among those that were complete before a position in the history."""

    def __init__(self, entries: Iterable[tuple[float, float, Op]]) -> None:
        """Each entry is (position of the completion, rank, operation)."""
        ordered = sorted(entries, key=itemgetter(0))
        self._positions = [entry[0] for entry in ordered]
        self._best = ordered[:1]
        for entry in ordered[1:]:
            best = self._best[-1]
            self._best.append(entry if entry[1] > best[1] else best)

    def find_before(self, position: int) -> Op | None:
        count = bisect_left(self._positions, position)
        return self._best[count - 1][2] if count else None


class LeaseLog:
    """The grant, the renewals and the revocations of one lease."""

    def __init__(self, operations: Sequence[Op]) -> None:
        self.start_ns = min(map(get_sent_ns, operations))
        self.refreshes = [op for op in operations if op.f != "revoke" and op.type != FAIL]
        self._revocations = [op for op in operations if op.f == "revoke" and op.type != FAIL]
        grants = [op for op in self.refreshes if op.f == "grant"]
        if len(grants) > 1:
            raise HistoryError(f"lease {grants[1].key!r} is granted twice: give each its own name", grants[1].line)
        confirmed = [op for op in self.refreshes if op.type == OK and (op.f == "grant" or op.result)]
        # The store may have granted more than was asked for, so an unanswered grant sets no upper bound.
        self.longest_ttl_seconds = max(map(get_ttl_seconds, confirmed), default=math.inf)
        self._confirmed = RunningMaximum((op.returned or 0, op.invoked, op) for op in confirmed)
        self._shortest_ttl_seconds = min(map(get_ttl_seconds, confirmed), default=0.0)

    def may_be_revoked(self, read: Op) -> bool:
        return any(op.invoked < (read.returned or 0) for op in self._revocations)

    def find_promise(self, read: Op) -> Promise | None:
        source = self._confirmed.find_before(read.invoked)
        if source is None or self.may_be_revoked(read):
            return None
        return Promise(compute_promise_end_ns(get_sent_ns(source), self._shortest_ttl_seconds), source)

    def find_revocation_before(self, read: Op) -> Op | None:
        confirmed = (op for op in self._revocations if op.type == OK and op.result is not False)
        return next((op for op in confirmed if (op.returned or 0) < read.invoked), None)
