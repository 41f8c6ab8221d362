"""Searches depth first for an order of accesses. Sets of accesses are bit masks.

Reads happen as early as possible, and updates as late as possible. An update with an unknown outcome that nothing waits
for is tried only when all else has failed.

The *clock* is twice the lowest revision that the store can have reached; other writers may advance it at any time. It
is odd after a part of a range delete that is not atomic, since further parts may share that revision.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import accumulate
from operator import attrgetter, or_
from typing import TypeAlias

from ..history_columns import NEVER
from ..verdict import INVALID, UNKNOWN, VALID
from .access import Access, Quota

_Node: TypeAlias = tuple[int, int, int, int, int]
"""The accesses to do, the state, the clock, the masks that open quotas have met, and the skippable updates."""
_INITIAL_CLOCK = -2


class OrderSearch:
    def __init__(
        self, accesses: Sequence[Access], initial: int, *, by_revision: bool = False, repeats_unknown: bool = False
    ) -> None:
        """With `repeats_unknown`, an update with an unknown outcome may happen any number of times.

        That allows more orders, so only INVALID is exact. But it saves trying each subset of those updates.
        """
        self._accesses = sorted(accesses, key=attrgetter("returned"))
        self._concurrent, self._readers = _index_accesses(self._accesses)
        self._schedule = _Schedule(self._accesses) if by_revision else None
        self._unknown = self._overtakable = self._quotas = skippable = quota_width = 0
        self._alternatives: dict[int, int] = defaultdict(int)  # by row
        self._parts: dict[int, int] = defaultdict(int)  # of range deletes, by row
        self._quota_shifts: dict[int, int] = {}  # by index
        for index, access in enumerate(self._accesses):
            if access.quota:
                self._quotas |= 1 << index
                self._quota_shifts[index] = quota_width
                quota_width += len(access.quota.masks)
            elif access.returned == NEVER:
                self._unknown |= (not access.is_change) << index
                self._alternatives[access.call.row] |= access.is_atomic << index
            elif access.is_overtakable:
                self._overtakable |= 1 << index
            elif access.clears and not access.is_atomic:
                self._parts[access.call.row] |= 1 << index
                skippable |= access.is_optional << index
        self._repeatable = self._unknown if repeats_unknown else 0
        has_alternatives = any(mask.bit_count() > 1 for mask in self._alternatives.values())
        self.is_plain = not (by_revision or has_alternatives or skippable or self._overtakable or self._quotas)
        """Whether the question is just whether the accesses are linearizable."""
        self._stack: list[_Node] = [((1 << len(accesses)) - 1, initial, _INITIAL_CLOCK, 0, skippable)]
        self._deferred: list[_Node] = []
        self._tried: dict[_Node, list[int]] = {}

    @cached_property
    def _tested(self) -> list[int]:
        return [access.tested if access.quota or access.counts else access.forbidden for access in self._accesses]

    def run(self, steps: int) -> str:
        """Returns VALID or INVALID, or UNKNOWN if it needs more steps. It can then be called again."""
        stack, deferred, tried, known = self._stack, self._deferred, self._tried, ~self._unknown
        while stack or deferred:
            if steps <= 0:
                return UNKNOWN
            todo, state, clock, met, skippable = (stack or deferred).pop()
            # Having used up more of the unknown outcomes never helps.
            rivals = tried.setdefault((todo & known, state, clock, met, skippable & todo), [])
            if rivals and any(not todo & ~rival for rival in rivals):
                continue
            rivals.append(todo)
            steps -= 1
            if self._expand(todo, state, clock, met, skippable):
                return VALID
        return INVALID

    def _expand(self, todo: int, state: int, clock: int, met: int, skippable: int) -> bool:
        """Does all reads that are possible, and pushes the next moves. Returns True if nothing is left to do."""
        accesses, schedule = self._accesses, self._schedule
        moves: list[int] = []
        blocking = visited = 0
        while True:
            first_bit = todo & -todo
            first = first_bit.bit_length() - 1
            if not todo or accesses[first].returned == NEVER:
                return True
            if not (first_bit & visited or schedule) and _is_possible_read(accesses[first], state):
                todo ^= first_bit  # a shortcut for the most common case
                continue
            candidates = self._concurrent[first] & todo & ~visited
            if not candidates:
                break
            visited |= candidates
            while candidates:
                index = candidates.bit_length() - 1
                access, bit = accesses[index], 1 << index
                candidates ^= bit
                if state & access.forbidden:
                    blocking |= state & access.forbidden
                elif access.counts and not access.allows(state):
                    blocking = state
                elif access.clears or (schedule and access.revision is not None and 2 * access.revision != clock):
                    moves.append(index)
                elif access.quota:
                    todo, met = self._observe(index, access.quota, todo, state, met)
                else:
                    todo ^= bit
        if first_bit & skippable:
            self._stack.append((todo ^ first_bit, state, clock, met, skippable))
        if len(moves) > 1:
            moves = self._select_urgent_moves(sorted(moves, reverse=True), first, todo, state)
        self._push_moves((todo, state, clock, met, skippable), moves, first, blocking)
        return False

    def _select_urgent_moves(self, moves: list[int], first: int, todo: int, state: int) -> list[int]:
        """Leaves out the moves that can as well be made later."""
        accesses = self._accesses
        if self._schedule is None and state.bit_count() > 1:
            related = self._find_related(first, todo)
            moves = [index for index in moves if related >> index & 1]
            if moves == [first]:
                return moves
        changing = 0
        for index in moves:
            changing |= state & accesses[index].clears & ~accesses[index].sets
        return [
            index for index in moves if index == first or accesses[index].is_atomic or accesses[index].clears & changing
        ]

    def _find_related(self, first: int, todo: int) -> int:
        """Returns the open accesses that conflict with the first one, directly or through others."""
        accesses, tested = self._accesses, self._tested
        related, previous = 1 << first, 0
        written = accesses[first].clears
        touched = written | tested[first]
        while written + touched != previous:  # Both only grow.
            previous = written + touched
            others = self._concurrent[first] & todo & ~(related | self._quotas)
            while others:
                index = others.bit_length() - 1
                others ^= 1 << index
                clears = accesses[index].clears
                if clears & touched or tested[index] & written:
                    related |= 1 << index
                    written |= clears
                    touched |= clears | tested[index]
        return related

    def _observe(self, index: int, quota: Quota, todo: int, state: int, met: int) -> tuple[int, int]:
        state &= self._tested[index]
        if state and (done := self._parts.get(self._accesses[index].call.row, 0) & ~todo):
            for part in iter_indexes(done):  # A range delete reads each key before it deletes it.
                state &= ~self._accesses[part].clears
        if not state:
            return todo, met
        shift = self._quota_shifts[index]
        for position, mask in enumerate(quota.masks, shift):
            if state & mask:
                met |= 1 << position
        own = met & ((1 << len(quota.masks)) - 1) << shift
        if own.bit_count() < quota.least:
            return todo, met
        return todo ^ 1 << index, met ^ own

    def _push_moves(self, node: _Node, moves: Sequence[int], first: int, blocking: int) -> None:
        todo, state, clock, met, skippable = node
        urgent = self._accesses[first]
        wanted = self._tested[first] & ~state if urgent.quota else 0
        uploads = self._overtakable & todo & self._concurrent[first]
        helpful = []
        for index in moves:
            access, bit = self._accesses[index], 1 << index
            rest, replaced = todo ^ bit, state & access.clears & ~access.sets
            if access.returned == NEVER:
                rest = rest & ~self._alternatives[access.call.row] | todo & self._repeatable
            later = self._schedule.advance(clock, access, rest, replaced) if self._schedule else clock
            if later is None or self._is_needed(replaced, rest):
                continue
            overtaken = self._select_updates(uploads, access.clears) if uploads else 0
            successor = rest, state & ~access.clears | access.sets, later, met, skippable | overtaken
            if (replaced & urgent.forbidden and not access.sets & urgent.forbidden) or access.sets & wanted:
                helpful.append(successor)
            elif not bit & self._unknown or replaced & blocking or self._is_needed(access.sets, rest):
                self._stack.append(successor)
            elif replaced or overtaken:
                self._deferred.append(successor)
        self._stack += helpful

    def _select_updates(self, updates: int, keys: int) -> int:
        return sum(1 << index for index in iter_indexes(updates) if self._accesses[index].clears & keys)

    def _is_needed(self, values: int, todo: int) -> bool:
        while values:
            value = values & -values
            if self._readers.get(value, 0) & todo:
                return True
            values ^= value
        return False


class _Schedule:
    """Keeps accesses in the order of their revisions. The *deadline* of one is the highest clock that it can follow."""

    def __init__(self, accesses: Sequence[Access]) -> None:
        certain = []
        self._reserved: set[tuple[int, bool, int]] = set()  # revisions for which a branch has another alternative
        for index, access in enumerate(accesses):
            if access.revision is None:
                continue
            if access.is_placed:
                certain.append((2 * (access.revision - access.is_change), 1 << index))
            else:
                self._reserved.add((access.call.row, access.is_applied, access.revision))
        certain.sort()
        self._deadlines = [deadline for deadline, _ in certain]
        self._overdue = list(accumulate((bit for _, bit in certain), or_, initial=0))

    def advance(self, clock: int, access: Access, todo: int, replaced: int) -> int | None:
        """Returns the clock after the access, or None if it or another one would miss its deadline."""
        if access.revision is not None:
            if clock > 2 * (access.revision - bool(access.clears)):
                return None
            clock = 2 * access.revision
        elif replaced and access.is_atomic:
            clock += 2 + clock % 2
            while (access.call.row, access.is_applied, clock // 2) in self._reserved:
                clock += 2
        elif replaced:
            clock |= 1
        return None if todo & self._overdue[bisect_left(self._deadlines, clock)] else clock


def _is_possible_read(access: Access, state: int) -> bool:
    return not (access.clears or state & access.forbidden or access.counts or access.quota)


def _index_accesses(ordered: Sequence[Access]) -> tuple[list[int], dict[int, int]]:
    """Returns the accesses that were invoked before each one returned, and those that have seen each value."""
    starts = sorted([(access.invoked, index) for index, access in enumerate(ordered)], reverse=True)
    concurrent, started = [], 0
    readers: dict[int, int] = {}
    for index, access in enumerate(ordered):
        while starts and starts[-1][0] < access.returned:
            started |= 1 << starts.pop()[1]
        concurrent.append(started)
        seen = access.seen
        while seen:
            value = seen & -seen
            seen ^= value
            readers[value] = readers.get(value, 0) | 1 << index
    return concurrent, readers


def iter_indexes(mask: int) -> Iterator[int]:
    while mask:
        index = mask.bit_length() - 1
        mask ^= 1 << index
        yield index
