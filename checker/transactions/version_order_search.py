"""Decides whether the writes whose order is unknown can be ordered so that a consistency model holds.

There are up to three stages:

1. `serial_order_search.py` finds a serial order in about linear time, or a few transactions that have none.
2. An exact search, which works by another method, examines those transactions. This confirms most violations.
3. Finally, the exact search examines the whole history, if the history is small enough.

The exact search first deduces what it can. For example, A and B both write x, and R reads A's value. If B is known to
precede R, then B must have written before A, or else R would have read B's value. Each deduction may allow further
ones. When nothing more follows, the search picks two unordered writes and tries both orders.
"""

from __future__ import annotations

from collections.abc import Iterator

from ..budget import BudgetMeter, OutOfBudgetError
from .serial_order_search import SerialOrderSearch
from .version_order_constraints import G2_ITEM, G_NONADJACENT, INITIAL, REALTIME_SUFFIX, OrderConstraints, OrderFacts

_MAX_TXNS_FOR_EXACT_SEARCH = 1_000
_MAX_SUSPECTS = 400
"""The exact search examines the transactions at which an attempt failed only if there are at most this many."""
_LAGS = (16, 128, 1_024, 8_192)
"""By how many events the attempts let a transaction lag behind real time. The less, the sooner a wrong guess shows."""

_WriterPair = tuple[int, int, int]
"""A key and two transactions that write it, as (key, graph node, graph node)."""


class UndecidedError(Exception):
    """Raised when a quick search finds no valid order of writes, and the history is too large to try all orders."""


def find_txns_cyclic_in_every_version_order(
    facts: OrderFacts, cycle_kind: str, suffix: str, meter: BudgetMeter
) -> OrderFacts | None:
    """Finds transactions that form a forbidden dependency cycle no matter how their writes are ordered.

    Returns the part of `facts` that covers those transactions, or None if the history's writes have a valid order.

    `cycle_kind` is the least severe kind of cycle that is forbidden. For example, if it is G-nonadjacent, then
    G-single, G1c and G0 are forbidden too.

    Raises `UndecidedError` if the history is too large to decide, and `OutOfBudgetError` if time or memory runs out.
    """
    for suspects in _iter_serial_order_attempts(facts, cycle_kind, suffix, meter):
        if not suspects:
            return None
        for txns in (suspects, _with_read_dependency_neighbors(facts, suspects)):
            if len(txns) <= _MAX_SUSPECTS:
                part = facts.restrict_to(txns)
                if not has_valid_version_order(OrderConstraints(part, cycle_kind, suffix), meter):
                    return part
    if len(facts.transactions()) > _MAX_TXNS_FOR_EXACT_SEARCH:
        raise UndecidedError("the search got stuck, and there are too many transactions to try every order")
    if has_valid_version_order(OrderConstraints(facts, cycle_kind, suffix), meter):
        return None
    return facts


def _iter_serial_order_attempts(
    facts: OrderFacts, cycle_kind: str, suffix: str, meter: BudgetMeter
) -> Iterator[set[int]]:
    """Searches for a serial order under ever weaker rules, and yields the transactions at which each attempt fails.

    The first attempt looks for a strictly serializable order, even if the consistency model is weaker. Such an order
    satisfies the weaker models too, and real-time order leaves fewer choices to get wrong. If the model allows it,
    later attempts settle for snapshot isolation, and loosen real-time order until they drop it.

    An attempt that finds an order yields an empty set.
    """
    cycle_kinds = [G2_ITEM]
    if cycle_kind != G2_ITEM:
        cycle_kinds.append(G_NONADJACENT)
    lags: list[int | None] = [0]
    if suffix != REALTIME_SUFFIX:
        lags += [*(lag for lag in _LAGS if lag < len(facts.table.operations)), None]
    for max_lag in lags:
        for attempt_kind in cycle_kinds:
            constraints = OrderConstraints(facts, attempt_kind, suffix, max_lag)
            yield constraints.transactions_of(SerialOrderSearch(constraints, meter).run())


def _with_read_dependency_neighbors(facts: OrderFacts, txns: set[int]) -> set[int]:
    """Returns `txns`, plus every transaction that read a value from `txns` or wrote a value that `txns` read."""
    readers = {read.reader for read in facts.reads if read.writer in txns}
    writers = {read.writer for read in facts.reads if read.reader in txns and read.writer != INITIAL}
    return txns | readers | writers


def minimize_txns_cyclic_in_every_version_order(
    facts: OrderFacts, cycle_kind: str, suffix: str, meter: BudgetMeter
) -> OrderFacts:
    """Shrinks a set of transactions whose writes have no valid order to a minimal counterexample.

    Tries to remove large chunks of transactions first, then smaller ones. If the budget runs out, returns the smallest
    counterexample found so far.
    """
    chunk_size = max(1, len(facts.transactions()) // 2)
    while True:
        txns = facts.transactions()
        has_shrunk = False
        for start in range(0, len(txns), chunk_size):
            candidate = facts.restrict_to(set(facts.transactions()) - set(txns[start : start + chunk_size]))
            try:
                if not has_valid_version_order(OrderConstraints(candidate, cycle_kind, suffix), meter):
                    facts = candidate
                    has_shrunk = True
            except OutOfBudgetError:
                return facts
        if chunk_size == 1 and not has_shrunk:
            return facts
        chunk_size = max(1, chunk_size // 2)


def has_valid_version_order(constraints: OrderConstraints, meter: BudgetMeter) -> bool:
    """Checks by exhaustive search whether some order of the writes satisfies the constraints.

    Raises `OutOfBudgetError` if the budget runs out.
    """
    initial_order = _PartialOrder(constraints)
    if not initial_order.is_acyclic:
        return False
    all_pairs = [
        (key, first, second)
        for key, writers in enumerate(constraints.writers)
        for index, first in enumerate(writers)
        for second in writers[index + 1 :]
    ]
    stack = [(initial_order, all_pairs)]
    while stack:
        order, pairs = stack.pop()
        undecided = order.propagate(pairs, meter)
        if undecided is None:
            continue
        if not undecided:
            return True
        if constraints.needs_serial_order:
            # Save time by rechecking only the pairs of writes that are still unordered. If the consistency model
            # requires a serial order, an ordered pair stays valid whatever the search tries next.
            # `_PartialOrder.propagate` explains why.
            pairs = undecided
        key, first, second = undecided[0]
        # Try both orders of the two writes. The stack is last in, first out, so (first, second) is explored first.
        for earlier, later in ((second, first), (first, second)):
            branch = order.copy()
            branch.order_writes(key, earlier, later)
            stack.append((branch, pairs))
    return False


class _PartialOrder:
    """Tracks which transactions are known to precede which others, given the choices that the search has made so far.

    This is a transitive closure. Each graph node has a bit mask of its ancestors and a bit mask of its descendants.
    """

    def __init__(self, constraints: OrderConstraints) -> None:
        node_count = constraints.node_count
        self._needs_serial_order = constraints.needs_serial_order
        self._readers = constraints.readers
        self._reader_bits: list[dict[int, int]] = []
        edges = list(constraints.edges)
        for readers_by_writer in constraints.readers:
            bits_by_writer = {}
            for writer, readers in readers_by_writer.items():
                bits_by_writer[writer] = sum(1 << reader for reader in set(readers))
                edges += [(writer, reader) for reader in readers]
            self._reader_bits.append(bits_by_writer)
        successors: list[list[int]] = [[] for _ in range(node_count)]
        predecessors: list[list[int]] = [[] for _ in range(node_count)]
        for source, target in edges:
            successors[source].append(target)
            predecessors[target].append(source)
        self._descendants, self.is_acyclic = _transitive_closure(successors, predecessors)
        self._ancestors, _ = _transitive_closure(predecessors, successors)

    def copy(self) -> _PartialOrder:
        clone = object.__new__(_PartialOrder)
        clone.__dict__.update(self.__dict__)
        clone._descendants = self._descendants.copy()
        clone._ancestors = self._ancestors.copy()
        return clone

    def propagate(self, pairs: list[_WriterPair], meter: BudgetMeter) -> list[_WriterPair] | None:
        """Deduces the order of as many pairs of writes as possible, without guessing.

        If one order of a pair would create a cycle, the other order is recorded. This repeats until nothing changes.

        Returns the pairs that could still go either way. Returns None if some pair creates a cycle in both orders.
        """
        node_count = len(self._descendants)
        while True:
            undecided = []
            has_changed = False
            for pair in pairs:
                key, first, second = pair
                first_can_precede = self._can_precede(key, first, second)
                second_can_precede = self._can_precede(key, second, first)
                if first_can_precede and second_can_precede:
                    undecided.append(pair)
                elif first_can_precede:
                    has_changed |= self.order_writes(key, first, second)
                elif second_can_precede:
                    has_changed |= self.order_writes(key, second, first)
                else:
                    return None
            meter.spend(1 + len(pairs) // 8, 16 * node_count * (node_count // 8 + 32))
            if not has_changed:
                return undecided
            # Save time in the next pass by skipping the pairs of writes that are already ordered. This is safe only if
            # the consistency model requires a serial order.
            #
            # Suppose that write A was ordered before write B, and that R reads A's value. This order becomes invalid
            # only if B turns out to precede R, because R would then have read an overwritten value. For a serial order,
            # `order_writes` has already put R before B, so that cannot happen. Weaker models lack this constraint.
            if self._needs_serial_order:
                pairs = undecided

    def _can_precede(self, key: int, earlier: int, later: int) -> bool:
        """Checks whether the transaction `earlier` can write `key` before the transaction `later` does.

        Say that `earlier` writes 1 and `later` writes 2. The answer is no in two cases:
        - `later` is already known to precede `earlier`.
        - `later` is known to precede a transaction that read 1. That read would have returned an overwritten value.
        """
        return not self._descendants[later] & (1 << earlier | self._reader_bits[key].get(earlier, 0))

    def order_writes(self, key: int, earlier: int, later: int) -> bool:
        """Records that `earlier` writes `key` before `later` does. Returns True if this adds a new constraint."""
        has_changed = self._add_edge(earlier, later)
        if self._needs_serial_order:
            for reader in self._readers[key].get(earlier, ()):
                has_changed |= self._add_edge(reader, later)
        return has_changed

    def _add_edge(self, source: int, target: int) -> bool:
        """Records that the node `source` precedes the node `target`, and everything that follows by transitivity.

        Returns False if that was already known.
        """
        if source == target or self._descendants[source] >> target & 1:
            return False
        descendants = self._descendants[target] | 1 << target
        ancestors = self._ancestors[source] | 1 << source
        for node in _bit_indices(ancestors):
            self._descendants[node] |= descendants
        for node in _bit_indices(descendants):
            self._ancestors[node] |= ancestors
        return True


def _transitive_closure(successors: list[list[int]], predecessors: list[list[int]]) -> tuple[list[int], bool]:
    """Returns the bit set of the nodes that each node reaches, and whether the graph is acyclic.

    The bit sets are complete only if the graph is acyclic.
    """
    reachable = [0] * len(successors)
    pending_successors = [len(nodes) for nodes in successors]
    queue = [node for node, count in enumerate(pending_successors) if not count]
    for node in queue:  # The queue grows during the loop.
        for successor in successors[node]:
            reachable[node] |= reachable[successor] | 1 << successor
        for predecessor in predecessors[node]:
            pending_successors[predecessor] -= 1
            if not pending_successors[predecessor]:
                queue.append(predecessor)
    return reachable, len(queue) == len(successors)


def _bit_indices(bits: int) -> list[int]:
    indices = []
    while bits:
        lowest_bit = bits & -bits
        indices.append(lowest_bit.bit_length() - 1)
        bits ^= lowest_bit
    return indices
