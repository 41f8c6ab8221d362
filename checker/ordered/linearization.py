"""Decides whether accesses are linearizable.

Setting up the general search costs far more than most rounds need. So a short guided search comes first, which can only
prove that there is an order. All other answers come from `checker/algorithms.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter

from ..algorithms import check_object_linearizability
from ..budget import BudgetMeter
from ..history import INFO, OK, Op
from ..history_columns import NEVER
from ..models.base import Model
from ..verdict import INVALID, UNKNOWN, VALID, Invalid, Valid
from .accesses import Access

MAX_SEARCH_STEPS = 200_000
_GUESSES_PER_ACCESS = 40


def check_accesses(accesses: Sequence[Access], initial: int, meter: BudgetMeter) -> str:
    """Returns VALID, INVALID or UNKNOWN."""
    if can_guess_order(accesses, initial):
        return VALID
    model = _AccessModel(initial)
    operations = model.encode(accesses)
    outcome = check_object_linearizability(
        model, operations, meter.make_sub_meter(steps=MAX_SEARCH_STEPS), witness=False
    )
    if isinstance(outcome, Valid):
        return VALID
    return INVALID if isinstance(outcome, Invalid) else UNKNOWN


def can_guess_order(accesses: Sequence[Access], initial: int) -> bool:
    """Searches depth first, and takes each update as late as possible. Sets of accesses are bit masks."""
    ordered = sorted(accesses, key=attrgetter("returned"))
    concurrent, readers = _index_accesses(ordered)
    tried: set[tuple[int, int]] = set()
    stack = [((1 << len(ordered)) - 1, initial)]
    while stack and len(tried) <= _GUESSES_PER_ACCESS * len(ordered):
        todo, state = node = stack.pop()
        if node in tried:
            continue
        tried.add(node)
        while True:
            first_bit = todo & -todo
            index = first_bit.bit_length() - 1
            if not todo or (first := ordered[index]).returned == NEVER:
                return True
            if first.clears or state & first.forbidden or (first.counts and not first.allows(state)):
                break
            todo ^= first_bit
        candidates, updates, blocking = concurrent[index] & todo, [], 0
        while candidates:
            index = candidates.bit_length() - 1
            access, bit = ordered[index], 1 << index
            candidates ^= bit
            if state & access.forbidden:
                blocking |= state & access.forbidden
            elif access.counts and not access.allows(state):
                blocking = state
            elif access.clears:
                updates.append((access, bit))
            else:
                todo ^= bit
        helpful = []
        for access, bit in updates:
            replaced = state & access.clears & ~access.sets
            if (access.returned == NEVER and not replaced & blocking) or _is_needed(replaced, readers, todo ^ bit):
                continue
            successor = todo ^ bit, state & ~access.clears | access.sets
            if replaced & first.forbidden and not access.sets & first.forbidden and state & first.forbidden:
                helpful.append(successor)
            else:
                stack.append(successor)
        stack += helpful
    return False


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


def _is_needed(values: int, readers: dict[int, int], todo: int) -> bool:
    while values:
        value = values & -values
        if readers.get(value, 0) & todo:
            return True
        values ^= value
    return False


class _AccessModel(Model):
    """The value of an operation is the index of an access. Accesses that behave alike share it."""

    name = "accesses"
    functions = frozenset({"access"})

    def __init__(self, initial: int) -> None:
        self.init = initial
        self._accesses: list[Access] = []

    def encode(self, accesses: Sequence[Access]) -> list[Op]:
        relevant = (access for access in accesses if access.forbidden or access.clears or access.counts)
        self._accesses = sorted(relevant, key=attrgetter("invoked"))
        events = [(time, index) for index, a in enumerate(self._accesses) for time in (a.invoked, a.returned)]
        positions = {event: position for position, event in enumerate(sorted(events))}
        indexes: dict[object, int] = {}
        return [
            Op(
                process=index,
                f="access",
                value=indexes.setdefault((access.forbidden, access.counts, access.clears, access.sets), index),
                type=INFO if access.returned == NEVER else OK,
                invoked=positions[access.invoked, index],
                returned=None if access.returned == NEVER else positions[access.returned, index],
            )
            for index, access in enumerate(self._accesses)
        ]

    def step(self, state: int, op: Op) -> int | None:
        access: Access = self._accesses[op.value]
        return state & ~access.clears | access.sets if access.allows(state) else None

    def readonly(self, op: Op) -> bool:
        return not self._accesses[op.value].clears

    def blind(self, op: Op) -> bool:
        access = self._accesses[op.value]
        return not (access.forbidden or access.counts or self.init & ~access.clears)
