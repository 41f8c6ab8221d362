"""Searches for a serial order of transactions greedily, without backtracking, in roughly linear time.

The search simulates running the transactions one at a time, under two rules:

- A transaction runs only after its predecessors, which include the writers of the values that it reads.
- A transaction may overwrite a value only after all readers of that value have run.

Running a transaction too early can lead to a dead end. Suppose that T writes x, and R reads that value. Once T has run,
all other writers of x must wait for R. If R is itself waiting for one of them, the search is stuck. So T is called
*risky* if R may be unable to run right after T.

Risky transactions run only when no others can, normally the earliest first. That choice is a guess, so getting stuck
does not prove that no order exists.
"""

from __future__ import annotations

from heapq import heappop, heappush

from ..budget import BudgetMeter
from .version_order_constraints import OrderConstraints

_NODES_PER_BUDGET_STEP = 64
_MAX_LOOKAHEAD_NODES = 32
"""How many transactions are examined to find out whether another writer of the same key must run first.

If the scheduler misses such a writer, it may get stuck.
"""


class GreedyScheduler:
    """Builds a serial order of transactions greedily, and tracks what each unscheduled transaction is waiting for."""

    def __init__(self, constraints: OrderConstraints, meter: BudgetMeter) -> None:
        # Most nodes of the graph are transactions. The others stand for things such as the database's initial state
        # (see `OrderConstraints`).
        node_count = len(constraints.time_hints)
        self._meter = meter
        self._time_hints = constraints.time_hints
        self._readers = constraints.readers
        self._predecessors: list[list[int]] = [[] for _ in range(node_count)]
        self._successors: list[list[int]] = [[] for _ in range(node_count)]
        self._keys_written: list[list[int]] = [[] for _ in range(node_count)]
        self._keys_read: list[list[int]] = [[] for _ in range(node_count)]
        for source, target in constraints.edges:
            self._add_edge(source, target)
        for key, (writers, readers_by_writer) in enumerate(zip(constraints.writers, constraints.readers, strict=True)):
            for writer in writers:
                self._keys_written[writer].append(key)
            for writer, readers in readers_by_writer.items():
                for reader in readers:
                    self._keys_read[reader].append(key)
                    self._add_edge(writer, reader)

        # The following lists have one entry per node of the transaction graph.
        self._pending_predecessors = [len(nodes) for nodes in self._predecessors]
        self._has_run = [False] * node_count
        self._is_risky = [False] * node_count
        # The following lists have one entry per key.
        self._current_writer = [-1] * len(constraints.writers)
        self._pending_readers = [0] * len(constraints.writers)
        self._blocked_writers: list[list[int]] = [[] for _ in constraints.writers]
        # Two heaps of the transactions to try next, as (event index, graph node), earliest first. An entry can become
        # outdated when its transaction runs or has to wait again, so each entry is rechecked when it is popped.
        #
        # `_risky_heap` is used only when `_ready_heap` is empty. A transaction is risky if it writes a value whose
        # reader may be unable to run right away. Nothing may overwrite the value until that reader has run, which can
        # lead to a dead end.
        self._ready_heap: list[tuple[int, int]] = []
        self._risky_heap: list[tuple[int, int]] = []

    def _add_edge(self, source: int, target: int) -> None:
        self._predecessors[target].append(source)
        self._successors[source].append(target)

    def run_until_stuck(self) -> list[int]:
        """Puts as many transactions as possible into a serial order, and returns the leftover ones, earliest first.

        An empty list means that the order is complete. Raises `OutOfBudgetError` if the budget runs out.
        """
        remaining = len(self._time_hints)
        self._mark_ready([node for node, count in enumerate(self._pending_predecessors) if not count])
        while self._ready_heap or self._risky_heap:
            must_guess = not self._ready_heap
            _, node = heappop(self._ready_heap or self._risky_heap)
            if self._has_run[node] or self._pending_predecessors[node] or (must_guess and not self._is_risky[node]):
                continue
            self._is_risky[node] = False
            if self._block_on_pending_readers(node):
                continue
            if must_guess:
                if self._defer_to_other_writers(node):
                    continue
            elif self._find_delayed_readers(node):
                self._is_risky[node] = True
                heappush(self._risky_heap, (self._time_hints[node], node))
                continue
            self._run_node(node)
            remaining -= 1
            if remaining % _NODES_PER_BUDGET_STEP == 0:
                self._meter.spend(1)
        stuck_nodes = [node for node, has_run in enumerate(self._has_run) if not has_run]
        return sorted(stuck_nodes, key=self._time_hints.__getitem__)

    def _block_on_pending_readers(self, node: int) -> bool:
        """Postpones a transaction if it would overwrite a value that another transaction still has to read.

        Returns True if the transaction was postponed.
        """
        for key in self._keys_written[node]:
            if self._pending_readers[key] > self._keys_read[node].count(key):
                self._blocked_writers[key].append(node)
                return True
        return False

    def _find_delayed_readers(self, node: int) -> list[tuple[int, int]]:
        """Finds the transactions that read a write of the transaction `node`, but may be unable to run right after it.

        Returns (key, reader) pairs. Such a reader can make the search get stuck, because nothing may overwrite the key
        until the reader has run.

        A reader may have to wait for two reasons. It may depend on a second transaction besides `node`. Or it may write
        a key itself, and must then wait until the readers of that key's old value have run.
        """
        return [
            (key, reader)
            for key in self._keys_written[node]
            for reader in self._readers[key].get(node, ())
            if self._pending_predecessors[reader] > 1 or self._keys_written[reader]
        ]

    def _defer_to_other_writers(self, node: int) -> bool:
        """Postpones a transaction T if another writer of the same key has to run first. Returns True if it did so.

        Suppose that T writes x, that R reads this value, and that W also writes x and must run before R. If W ran
        between T and R, then R would read the value of W instead. So W has to run before T.
        """
        writers = set()
        for key, reader in self._find_delayed_readers(node):
            visited = {node, reader}
            stack = [reader]
            while stack and len(visited) < _MAX_LOOKAHEAD_NODES:
                for blocker in self._find_blockers(stack.pop()):
                    if blocker not in visited:
                        visited.add(blocker)
                        stack.append(blocker)
                        if key in self._keys_written[blocker]:
                            writers.add(blocker)
            self._meter.spend(1 + len(visited) // _NODES_PER_BUDGET_STEP)
        for writer in writers:
            self._add_edge(writer, node)
        self._pending_predecessors[node] += len(writers)
        return bool(writers)

    def _find_blockers(self, node: int) -> list[int]:
        """Returns the unscheduled transactions that must come before the transaction `node` in the serial order.

        These are its predecessors in the graph, and the readers of the values that it would overwrite.
        """
        blockers = [predecessor for predecessor in self._predecessors[node] if not self._has_run[predecessor]]
        for key in self._keys_written[node]:
            if self._pending_readers[key]:
                readers = self._readers[key][self._current_writer[key]]
                blockers += [reader for reader in readers if not self._has_run[reader]]
        return blockers

    def _run_node(self, node: int) -> None:
        self._has_run[node] = True
        for key in self._keys_read[node]:
            self._pending_readers[key] -= 1
            # Wake the transactions that are waiting to overwrite this key. Each waits until all other readers of the
            # current value have run. Wake them even if one reader is left, because that reader may be one of the
            # waiting transactions. Otherwise it would wait for itself forever.
            if self._pending_readers[key] <= 1:
                self._mark_ready(self._blocked_writers[key])
                self._blocked_writers[key] = []
        for key in self._keys_written[node]:
            self._current_writer[key] = node
            self._pending_readers[key] = len(self._readers[key].get(node, ()))
        for successor in self._successors[node]:
            self._pending_predecessors[successor] -= 1
            if not self._pending_predecessors[successor]:
                heappush(self._ready_heap, (self._time_hints[successor], successor))
            elif self._pending_predecessors[successor] == 1:
                # The search postpones a writer if one of its readers could not run right after it. `successor` may be
                # such a reader, and it now waits for only one transaction. If that transaction was postponed, try it
                # again.
                self._mark_ready([other for other in self._predecessors[successor] if self._is_risky[other]])

    def _mark_ready(self, nodes: list[int]) -> None:
        for node in nodes:
            heappush(self._ready_heap, (self._time_hints[node], node))
