"""Whether the order of versions that a history leaves open can be chosen so that a consistency model holds.

First an order is looked for, which takes about linear time and nearly always finds one if there is one. If it gets stuck, a few
transactions around that place are decided exactly, which shows most violations, and then the whole history if it is small.

The exact search infers what only one order allows, and tries the rest. For two writers of a key, the second one can't write after the
first if it precedes a reader of the first one's version: then the order is the other way round, which adds edges, which decide more
pairs. Where nothing more follows, both orders of a pair are tried.
"""

from __future__ import annotations

from ..budget import BudgetMeter, OutOfBudgetError
from . import greedy_order
from .constraints import ANY_CYCLE, INITIAL, NONADJACENT, REALTIME, OrderConstraints, OrderFacts

_FEW = 1_000
"""So many transactions are decided exactly."""
_NEAR = 100
"""So many of those that could not be put in order are looked at first."""


class UndecidedError(Exception):
    """No order was found, and not all can be tried."""


def find_unorderable_subset(facts: OrderFacts, kind: str, suffix: str, meter: BudgetMeter) -> OrderFacts | None:
    """Transactions whose versions have no order without a cycle up to this kind; None if there is an order for the whole history.

    Raises `UndecidedError` if neither was found, `OutOfBudgetError`.
    """
    left: list[int] = []
    # An order without worse cycles, or one that respects real time as well, does for this question, and may be easier to find.
    for stronger in dict.fromkeys((ANY_CYCLE, ANY_CYCLE if kind == ANY_CYCLE else NONADJACENT)):
        for more in dict.fromkeys((REALTIME, suffix)):
            constraints = OrderConstraints(facts, stronger, more)
            left = constraints.rows_of(greedy_order.GreedyScheduler(constraints, meter).left_over())
            if not left:
                return None
    few = len(facts.rows()) <= _FEW
    near = set(left[:_NEAR])  # with those that read their versions or wrote what they read
    near |= {each.reader for each in facts.reads if each.writer in near} | {
        each.writer for each in facts.reads if each.reader in near and each.writer != INITIAL
    }
    for part in (facts.part(near), facts):
        if (few or part is not facts) and not has_order(OrderConstraints(part, kind, suffix), meter):
            return part
    if few:
        return None
    raise UndecidedError("the search got stuck, and there are too many transactions to try every order")


def minimize_unorderable_subset(facts: OrderFacts, kind: str, suffix: str, meter: BudgetMeter) -> OrderFacts:
    """As few of these transactions as have no order either; more if the budget ends."""
    size = max(1, len(facts.rows()) // 2)
    while True:
        rows = facts.rows()
        removed = False
        for start in range(0, len(rows), size):
            part = facts.part(set(facts.rows()) - set(rows[start : start + size]))
            try:
                if not has_order(OrderConstraints(part, kind, suffix), meter):
                    facts, removed = part, True
            except OutOfBudgetError:
                return facts
        if size == 1 and not removed:
            return facts
        size = max(1, size // 2)


_Pair = tuple[int, int, int]
"""A key and two of its writers."""


def has_order(constraints: OrderConstraints, meter: BudgetMeter) -> bool:
    """Whether there is an order of versions that respects the constraints. Raises `OutOfBudgetError`."""
    first = _State(constraints)
    pairs = [
        (key, one, other)
        for key, writers in enumerate(constraints.writers)
        for place, one in enumerate(writers)
        for other in writers[place + 1 :]
    ]
    if not first.is_sound:
        return False
    ahead = [(first, pairs)]
    while ahead:
        state, pairs = ahead.pop()
        left = state.infer(pairs, meter)
        if left is None:
            continue
        if not left:
            return True
        key, one, other = left[0]
        for earlier, later in ((other, one), (one, other)):  # the last one is tried first
            branch = state.copy()
            branch.order(key, earlier, later)
            ahead.append((branch, left if constraints.serial else pairs))
    return False


class _State:
    """Which nodes precede which, as sets of bits, and the versions whose order is decided."""

    def __init__(self, constraints: OrderConstraints) -> None:
        count = len(constraints.ranks)
        self._serial = constraints.serial
        self._readers = constraints.readers
        self._masks = [
            {writer: sum(1 << node for node in set(nodes)) for writer, nodes in readers.items()}
            for readers in constraints.readers
        ]
        following: list[list[int]] = [[] for _ in range(count)]
        preceding: list[list[int]] = [[] for _ in range(count)]
        read = ((writer, node) for readers in self._readers for writer, nodes in readers.items() for node in nodes)
        for one, other in [*constraints.edges, *read]:
            following[one].append(other)
            preceding[other].append(one)
        self._after, self.is_sound = _reached(following, preceding)
        self._before, _ = _reached(preceding, following)

    def copy(self) -> _State:
        state = object.__new__(_State)
        state.__dict__.update(self.__dict__)
        state._after, state._before = self._after.copy(), self._before.copy()
        return state

    def infer(self, pairs: list[_Pair], meter: BudgetMeter) -> list[_Pair] | None:
        """Orders the pairs of which one order alone is possible, and returns the others; None if there is a pair without any.

        If readers need no serial order, a later edge can still contradict a pair that was ordered: it is looked at again.
        """
        open_pairs = pairs
        while True:
            left = []
            changed = False
            for pair in open_pairs:
                key, one, other = pair
                may, may_not = self._may_precede(key, one, other), self._may_precede(key, other, one)
                if may and may_not:
                    left.append(pair)
                elif may or may_not:
                    changed |= self.order(key, *((one, other) if may else (other, one)))
                else:
                    return None
            meter.spend(1 + len(open_pairs) // 8, 16 * len(self._after) * (len(self._after) // 8 + 32))
            if not changed:
                return left
            open_pairs = left if self._serial else pairs

    def _may_precede(self, key: int, earlier: int, later: int) -> bool:
        """Whether the later one precedes neither the earlier one nor a reader of its version."""
        return not self._after[later] & (1 << earlier | self._masks[key].get(earlier, 0))

    def order(self, key: int, earlier: int, later: int) -> bool:
        """Notes that one version precedes another one; whether that is news."""
        news = self._join(earlier, later)
        if self._serial:
            for reader in self._readers[key].get(earlier, ()):
                news |= self._join(reader, later)
        return news

    def _join(self, one: int, other: int) -> bool:
        if one == other or self._after[one] >> other & 1:
            return False
        after, before = self._after[other] | 1 << other, self._before[one] | 1 << one
        for node in _places(before):
            self._after[node] |= after
        for node in _places(after):
            self._before[node] |= before
        return True


def _reached(following: list[list[int]], preceding: list[list[int]]) -> tuple[list[int], bool]:
    """For each node what can be reached from it, and whether that is right: there is no cycle."""
    reached = [0] * len(following)
    waits = [len(nodes) for nodes in following]
    ahead = [node for node, count in enumerate(waits) if not count]
    for node in ahead:  # grows meanwhile
        for other in following[node]:
            reached[node] |= reached[other] | 1 << other
        for other in preceding[node]:
            waits[other] -= 1
            if not waits[other]:
                ahead.append(other)
    return reached, len(ahead) == len(following)


def _places(bits: int) -> list[int]:
    found = []
    while bits:
        lowest = bits & -bits
        found.append(lowest.bit_length() - 1)
        bits ^= lowest
    return found
