"""Searches for a serial order of transactions by running them one at a time, and learning from each deadlock.

The search runs the nodes of `OrderConstraints` under two rules, so an order that it completes is valid:

- A node runs only after its predecessors, which include the writers of the values that it reads.
- A node may overwrite a value only after all readers of that value have run.

Transactions run in the order in which they returned, and each first runs the nodes that it waits for. That guesses the
order of the writes, and a wrong guess ends in a deadlock. Suppose that T has written x, and that R reads this value.
Another writer W of x must now wait for R. If R waits for W too, then T should not have run before W.

The guesses behind a deadlock form a *nogood*: pairs (T, W) of which no valid order has every T before its W. The search
undoes the latest of these T, and never completes that nogood again. This is conflict-driven clause learning, as in a
SAT solver. A deadlock that needs no guess proves that there is no valid order.

In a history of a real store, a wrong guess shows within a few transactions, so the search takes about linear time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ..budget import BudgetMeter
from .version_order_constraints import OrderConstraints

_VISITS_PER_BUDGET_STEP = 64
_MAX_VISITS_PER_NODE = 200
_MIN_VISITS = 500_000
"""The search gives up after this many visits, plus `_MAX_VISITS_PER_NODE` for each node: the problem is NP-complete."""
_NOT_RUN = 1 << 62
"""The position of a node that has not run. It is greater than all real positions."""

_Guess = tuple[int, int]
"""Two writers of one key, of which the first ran before the second."""


class _Nogood(NamedTuple):
    guesses: frozenset[_Guess]
    nodes: frozenset[int]
    """The nodes whose constraints rule these guesses out."""


class _Wait(NamedTuple):
    """Says that one of the `blockers` must run before a node does, as long as the `guesses` stand."""

    blockers: Sequence[int]
    guesses: Sequence[_Guess] = ()
    nodes: frozenset[int] = frozenset()
    """If a nogood is the reason, its nodes."""


class SerialOrderSearch:
    def __init__(self, constraints: OrderConstraints, meter: BudgetMeter) -> None:
        node_count = constraints.node_count
        self._meter = meter
        self._goals = constraints.commits_by_return
        self._readers = constraints.readers
        self._predecessors: list[list[int]] = [[] for _ in range(node_count)]
        self._keys_written: dict[int, list[int]] = {}
        for source, target in constraints.edges:
            self._predecessors[target].append(source)
        for key, (writers, readers_by_writer) in enumerate(zip(constraints.writers, constraints.readers, strict=True)):
            for writer in writers:
                self._keys_written.setdefault(writer, []).append(key)
            for writer, readers in readers_by_writer.items():
                for reader in readers:
                    self._predecessors[reader].append(writer)

        self.order: list[int] = []
        self._positions = [_NOT_RUN] * node_count
        self._past_writers: list[list[int]] = [[] for _ in constraints.writers]
        self._nogoods: dict[int, list[_Nogood]] = {}  # by each node that comes first in one of their guesses
        self._order_lengths: list[int] = []  # the length of `order` after each goal that has been reached
        self._visits = 0
        self._max_visits = _MIN_VISITS + _MAX_VISITS_PER_NODE * node_count

    def run(self) -> frozenset[int]:
        """Completes `order` and returns nothing, or else returns nodes that have no valid order among themselves.

        If the search gives up, it returns the nodes of its last deadlock, which prove nothing. Raises
        `OutOfBudgetError` if the budget runs out.
        """
        charged_visits = 0
        while len(self._order_lengths) < len(self._goals):
            nogood = self._run_with_blockers(self._goals[len(self._order_lengths)])
            if nogood is None:
                self._order_lengths.append(len(self.order))
            elif not nogood.guesses or self._visits > self._max_visits:
                return nogood.nodes
            else:
                self._learn(nogood)
            if self._visits - charged_visits >= _VISITS_PER_BUDGET_STEP:
                self._meter.spend((self._visits - charged_visits) // _VISITS_PER_BUDGET_STEP)
                charged_visits = self._visits
        return frozenset()

    def _run_with_blockers(self, goal: int) -> _Nogood | None:
        """Runs `goal` after all that it waits for. Returns a nogood if that ends in a deadlock."""
        positions = self._positions
        # Each node of this stack waits for the next. A dictionary keeps their order, and finds a cycle at once.
        waiting: dict[int, Iterator[_Wait]] = {}
        node = goal
        while positions[goal] == _NOT_RUN:
            self._visits += 1
            waits = self._iter_waits(node)
            wait = next(waits, None)
            if wait is None:
                self._run_node(node)
                if not waiting:
                    break
                node, waits = waiting.popitem()
                # Resuming takes linear time for a value with many readers. At the end, the loop looks at the node
                # afresh, because its blockers may have written its keys.
                wait = next(waits, None)
                if wait is None:
                    continue
            waiting[node] = waits
            node = wait.blockers[0]
            if node in waiting:
                if nogood := self._break_cycle(node):
                    return nogood
                waiting.clear()
                node = goal
        return None

    def _iter_waits(self, node: int) -> Iterator[_Wait]:
        positions = self._positions
        for predecessor in self._predecessors[node]:
            if positions[predecessor] == _NOT_RUN:
                yield _Wait((predecessor,))
        for nogood in self._nogoods.get(node, ()):
            self._visits += 1
            blockers = []
            for first, second in nogood.guesses:
                if first == node and positions[second] == _NOT_RUN:
                    blockers.append(second)
                elif positions[first] >= positions[second]:
                    break
            else:
                yield _Wait(blockers, [guess for guess in nogood.guesses if guess[0] != node], nogood.nodes)
        for key in self._keys_written.get(node, ()):
            if past_writers := self._past_writers[key]:
                writer = past_writers[-1]
                for reader in self._readers[key].get(writer, ()):
                    if positions[reader] == _NOT_RUN and reader != node:
                        yield _Wait((reader,), ((writer, node),))

    def _break_cycle(self, start: int) -> _Nogood | None:
        """Runs a node that `start` waits for, directly or not. If none of them can run, returns the nogood."""
        waits: dict[int, _Wait] = {}
        stack = [start]
        while stack:
            node = stack.pop()
            if node in waits:
                continue
            self._visits += 1
            wait = next(self._iter_waits(node), None)
            if wait is None:
                self._run_node(node)
                return None
            waits[node] = wait
            stack += wait.blockers
        # Nodes that only lead to the deadlock would weaken the nogood, so collect it again from its far end.
        deadlock = [next(reversed(waits))]
        nodes = set(deadlock)
        for node in deadlock:  # The list grows during the loop.
            deadlock += [blocker for blocker in waits[node].blockers if blocker not in nodes]
            nodes.update(waits[node].blockers)
        guesses = frozenset(guess for node in deadlock for guess in waits[node].guesses)
        return _Nogood(guesses, frozenset(nodes).union(*guesses, *(waits[node].nodes for node in deadlock)))

    def _learn(self, nogood: _Nogood) -> None:
        firsts = {first for first, _ in nogood.guesses}
        for node in firsts:
            self._nogoods.setdefault(node, []).append(nogood)
        length = max(self._positions[node] for node in firsts)
        while len(self.order) > length:
            node = self.order.pop()
            self._positions[node] = _NOT_RUN
            for key in self._keys_written.get(node, ()):
                self._past_writers[key].pop()
        while self._order_lengths and self._order_lengths[-1] > length:
            self._order_lengths.pop()

    def _run_node(self, node: int) -> None:
        self._positions[node] = len(self.order)
        self.order.append(node)
        for key in self._keys_written.get(node, ()):
            self._past_writers[key].append(node)
