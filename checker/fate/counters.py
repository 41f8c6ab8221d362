"""Traces a counter that only grows.

A sum does not say which adds it includes. A read misses some if it is below the acknowledged ones. They are seen again
if the sum then grows by more than the adds in between can explain.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import accumulate

from ..history import FAIL, OK, Op
from .trace import Miss, Response, Trace, get_end


class _RunningSum:
    def __init__(self, amounts_by_position: Iterable[tuple[int, int]], initial: int) -> None:
        pairs = sorted(amounts_by_position)
        self.positions = [position for position, _ in pairs]
        self.sums = list(accumulate((amount for _, amount in pairs), initial=initial))

    def sum_before(self, position: int) -> int:
        return self.sums[bisect_left(self.positions, position)]


class CounterTrace(Trace):
    """The trace of a counter. All reads whose missing amount is never seen again form one miss."""

    is_ordered = False

    def __init__(self, operations: Sequence[Op], initial: int) -> None:
        super().__init__(
            [op for op in operations if op.f == "add" and op.type != FAIL],
            [Response(op, op.result or 0) for op in operations if op.f == "read" and op.type == OK],
        )
        self._acknowledged = _RunningSum(((get_end(op), op.value) for op in self.updates), initial)
        self._begun = _RunningSum(((op.invoked, op.value) for op in self.updates), initial)
        self._find_misses()

    def is_sighting(self, response: Response, miss: Miss) -> bool:
        if response.op.invoked < miss.wrong[0].op.invoked:
            return response.op.invoked > miss.since and self._get_least_missing(response) <= 0
        return self._get_most_missing(response) < self._get_least_missing(miss.wrong[-1])

    def has_gap(self, response: Response, miss: Miss) -> bool:
        return False

    def _get_least_missing(self, response: Response) -> int:
        return int(self._acknowledged.sum_before(response.op.invoked) - response.value)

    def _get_most_missing(self, response: Response) -> int:
        return int(self._begun.sum_before(get_end(response.op)) - response.value)

    def _find_misses(self) -> None:
        groups: list[tuple[list[Response], Response | None]] = []
        lasting: list[Response] = []
        fullest: Response | None = None  # among the later reads
        for response in reversed(self.responses):
            missing = self._get_least_missing(response)
            if missing > 0 and fullest is not None and self._get_most_missing(fullest) < missing:
                groups.append(([response], fullest))
            elif missing > 0:
                lasting.append(response)
            if self._get_most_missing(response) < 0:
                self.has_unexpected_value = True
            elif fullest is None or self._get_most_missing(response) < self._get_most_missing(fullest):
                fullest = response
        if lasting:
            groups.append((lasting[::-1], None))
        for wrong, sighting in groups:
            included = bisect_left(self._acknowledged.sums, wrong[0].value + 1) - 1
            if included < 0:
                self.has_unexpected_value = True
            else:
                self.misses.append(Miss(None, self._acknowledged.positions[included], [], wrong, sighting))
