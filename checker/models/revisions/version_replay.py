"""Proves a key with versions valid in about linear time, or gives up.

This is a best-first search for a linearization. Each step is approved by the model and respects real time, so the
guesses below can only make it give up:

- A read or a refusal is placed as soon as it is legal.
- A value that is written only once is not replaced before its last read.
- An indeterminate write of such a value took effect if the value was read. Any other indeterminate update is a *spare*.
  Spares are tried only where the search is stuck, and only the latest ones.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import count
from typing import TypeAlias

from ...budget import BudgetMeter
from ...history import INFO, OK
from ...history_columns import NEVER
from ..base import State
from .version_calls import ParsedOp
from .version_fields import READS, WRITES, VersionedCall

_SPARE_PENALTY = 12  # The search undoes this many operations before it tries a spare.
_MAX_SPARES = 24
_MAX_STEPS_WITHOUT_PROGRESS = 20_000
_MAX_STEPS_PER_OPERATION = 20
_STEPS_PER_CLEANUP = 4096

Step: TypeAlias = Callable[[State, ParsedOp, VersionedCall], State | None]
_Node: TypeAlias = tuple[State, int, tuple[int, ...], int]
"""The state, how many operations have been invoked, which of them are not placed yet, and a mask of used spares."""


class VersionReplay:
    def __init__(self, operations: Sequence[ParsedOp], step: Step) -> None:
        """`operations` are in the order of invocation, without the failures that say nothing about the key."""
        self._step = step
        writes = Counter([op.call.value for op in operations if op.f in WRITES and op.type in {OK, INFO}])
        reads = [op for op in operations if op.f in READS and op.type == OK and writes.get(op.call.value) == 1]
        first_reads = {op.call.value: op.returned for op in reversed(reads)}
        self._last_reads: dict[Hashable, int] = {op.call.value: op.invoked for op in reads}
        self._operations: list[ParsedOp] = []
        self._deadlines: list[int] = []
        self._spares: list[ParsedOp] = []
        for op in operations:
            deadline = op.returned
            if deadline is None and op.f in WRITES:
                deadline = first_reads.get(op.call.value)
            if deadline is not None:
                self._operations.append(op)
                self._deadlines.append(deadline)
            elif op.f not in READS:
                self._spares.append(op)
        self._invocations = [*(op.invoked for op in self._operations), NEVER]
        self._is_update = [op.f not in READS and op.type in {OK, INFO} for op in self._operations]

    def can_linearize(self, init: State, meter: BudgetMeter) -> bool:
        total = len(self._operations)
        ties = count(0, -1)
        queue = [(0, next(ties), iter([self._advance(init, 0, (), 0)]))]
        seen: set[_Node] = set()
        most_placed = last_progress = 0
        for steps in range(_MAX_STEPS_PER_OPERATION * (total + _MAX_SPARES)):
            if not queue or steps - last_progress > _MAX_STEPS_WITHOUT_PROGRESS:
                break
            if steps % _STEPS_PER_CLEANUP == 0:
                meter.check_limits()
                queue = sorted(queue)[:_STEPS_PER_CLEANUP]
                if len(seen) > _MAX_STEPS_WITHOUT_PROGRESS:
                    seen.clear()
            node = next(queue[0][2], None)
            if node is None:
                heappop(queue)
            elif node not in seen:
                seen.add(node)
                _, invoked, pending, used = node
                placed = invoked - len(pending)
                if placed == total:
                    return True
                if placed > most_placed:
                    most_placed, last_progress = placed, steps
                cost = _SPARE_PENALTY * used.bit_count() - placed
                heappush(queue, (cost, next(ties), self._place_update(*node)))
                if self._spares:
                    heappush(queue, (cost + _SPARE_PENALTY, next(ties), self._place_spare(*node)))
        return False

    def _advance(self, state: State, invoked: int, pending: Sequence[int], used: int) -> _Node:
        """Places the legal reads and refusals, up to the first return of an operation that is not placed."""
        operations, deadlines, invocations = self._operations, self._deadlines, self._invocations
        remaining: list[int] = []
        deadline = NEVER
        earlier = iter(pending)
        while True:
            index = next(earlier, None)
            if index is None:
                if invocations[invoked] >= deadline:
                    return state, invoked, tuple(remaining), used
                index = invoked
                invoked += 1
            op = operations[index]
            if self._is_update[index] or (after := self._step(state, op, op.call)) is None:
                remaining.append(index)
                deadline = min(deadline, deadlines[index])
            else:
                state = after

    def _place_update(self, state: State, invoked: int, pending: Sequence[int], used: int) -> Iterator[_Node]:
        if self._last_reads.get(state.value, -1) >= self._invocations[invoked]:
            return
        for position, index in enumerate(pending):
            op = self._operations[index]
            if self._is_update[index] and (after := self._step(state, op, op.call)) is not None:
                yield self._advance(after, invoked, (*pending[:position], *pending[position + 1 :]), used)

    def _place_spare(self, state: State, invoked: int, pending: Sequence[int], used: int) -> Iterator[_Node]:
        if self._last_reads.get(state.value, -1) >= self._invocations[invoked]:
            return
        deadline = min(self._deadlines[index] for index in pending)
        end = bisect_left(self._spares, deadline, key=lambda op: op.invoked)
        tried = set()
        # Unconditional spares fit anywhere, so they are saved for later.
        for index in sorted(range(end)[-_MAX_SPARES:], key=lambda index: not self._spares[index].call.conditions):
            op = self._spares[index]
            if not used >> index & 1 and (after := self._step(state, op, op.call)) is not None and after not in tried:
                tried.add(after)
                yield self._advance(after, invoked, pending, used | 1 << index)
