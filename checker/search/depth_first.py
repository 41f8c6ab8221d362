"""Checks linearizability with a depth-first search, which is the fastest exact search on valid histories.

This is the Wing-Gong search with Lowe's memoization and just-in-time linearization (Lowe 2017, "Testing for
linearizability"). An operation is linearized only when the return of some operation forces it. So when an operation x
returns, the search tries only the sequences of open operations that end in x. No linearization is lost, because each
operation of a linearization can be moved as late as possible without passing the first return that needs it.

A search node consists of four things:

- the number of return events that the search has passed,
- the state of the model,
- which open operations are linearized, and
- how many indeterminate operations of each class are linearized.

A node determines the rest of the search exactly. It is also small, because every operation that has already returned is
linearized and need not be recorded.

`encode_operations_as_integers.py` defines the terms and lists the numbered reductions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from operator import le

from ..budget import BudgetMeter
from ..verdict import GaveUp, Invalid, Outcome, Valid
from .encode_operations_as_integers import ILLEGAL, NEVER, NO_LIMIT, OpKind, Problem

NODE_BYTES = 300
"""The memory per visited node (a 4-tuple, its integers and a hash table entry), measured on CPython 3.11."""
OPEN_OP_BYTES = 200
"""The memory that `_ReturnTable` needs per open operation and return, measured on CPython 3.11."""
_MAX_COMPARISONS = 64
"""A new node is checked for dominance against at most this many visited nodes. Any limit is sound."""

_Node = tuple[int, int, int, tuple[int, ...]]
"""(returns passed, state, bit mask of the linearized open operations, info operations used per class)."""
_Move = tuple[_Node, list[int]]
"""A successor node, and the operations that are linearized on the way to it."""


class _ReturnTable:
    """Lists the operations that the depth-first search can choose from at each return event of the history.

    Each open operation has a bit in `bits`, which is reused after its return. These lists have one entry per return:

    - `returning_ops`: the operation that returns.
    - `updates`: (operation, bit, class, bits of the open updates of that class that return earlier) for each open
      update, in invocation order.
    - `readers`: (operation, bit, class) for each open reader.
    - `observers`: (bit, class) for each open operation that is not a blind write.
    - `available`: the number of info operations invoked so far, for each entry of `info_ops`.
    """

    def __init__(self, problem: Problem, meter: BudgetMeter) -> None:
        self.size_bytes = 0
        self.bits = [0] * len(problem)
        self.returning_ops: list[int] = []
        self.updates: list[list[tuple[int, int, int, int]]] = []
        self.readers: list[list[tuple[int, int, int]]] = []
        self.observers: list[list[tuple[int, int]]] = []
        self.available: list[tuple[int, ...]] = []
        self.info_ops = list(problem.info_ops_by_class.items())
        self.info_observers = [
            (group, op_class)
            for group, (op_class, indices) in enumerate(self.info_ops)
            if problem.kinds[indices[0]] != OpKind.BLIND
        ]
        free_bits: list[int] = []
        open_ops: dict[int, None] = {}
        info_counts = dict.fromkeys(problem.info_ops_by_class, 0)
        for _, is_return, index in problem.events:
            if problem.returned[index] == NEVER:
                info_counts[problem.classes[index]] += 1
            elif not is_return:
                if free_bits:
                    self.bits[index] = free_bits.pop()
                else:
                    self.bits[index] = 1 << len(open_ops)
                open_ops[index] = None
            else:
                self.returning_ops.append(index)
                self.available.append(tuple(info_counts.values()))
                self._record_open_ops(problem, open_ops)
                self.size_bytes += OPEN_OP_BYTES * len(open_ops)
                meter.spend(1, self.size_bytes)
                del open_ops[index]
                free_bits.append(self.bits[index])

    def _record_open_ops(self, problem: Problem, open_ops: dict[int, None]) -> None:
        bits, kinds, returned = self.bits, problem.kinds, problem.returned
        rows = [(index, bits[index], problem.classes[index]) for index in open_ops]
        self.readers.append([row for row in rows if kinds[row[0]] == OpKind.READER])
        self.observers.append([(bit, op_class) for index, bit, op_class in rows if kinds[index] != OpKind.BLIND])
        update_rows = [row for row in rows if kinds[row[0]] != OpKind.READER]
        updates_by_class: dict[int, list[int]] = {}
        for index, _, op_class in update_rows:
            updates_by_class.setdefault(op_class, []).append(index)
        updates = []
        for index, bit, op_class in update_rows:
            earlier_bits = sum(bits[other] for other in updates_by_class[op_class] if returned[other] < returned[index])
            updates.append((index, bit, op_class, earlier_bits))
        self.updates.append(updates)


def run_depth_first_search(
    problem: Problem, meter: BudgetMeter, limit: int, *, oldest_first: bool = False, patience: int = NO_LIMIT
) -> Outcome:
    """Searches depth-first for a linearization. Gives up after `limit` nodes, or after `patience` nodes without
    progress.

    By default, moves that get past the next return are tried first. With 20 to 50 clients, this was measured to need 2
    to 10 times fewer nodes than trying the oldest invocations first. Occasionally `oldest_first` is better, so both
    orders are available. Raises `OutOfBudgetError`.
    """
    table = _ReturnTable(problem, meter)
    return_count = len(table.returning_ops)
    node, linearized = _advance_past_linearized_returns(problem, table, (0, 0, 0, (0,) * len(table.info_ops)))
    visited = _VisitedNodes()
    visited.add(node)
    successors: Callable[[Problem, _ReturnTable, _Node], Iterator[_Move]] = _iter_moves_by_progress
    if oldest_first:
        successors = _iter_successor_moves
    path: list[tuple[Iterator[_Move], list[int]]] = [(successors(problem, table, node), linearized)]
    furthest = node[0]
    nodes_at_last_progress = 0
    while node[0] < return_count:
        move = next(path[-1][0], None)
        if move is None:
            path.pop()
            if not path:
                # Blame the operation at the furthest return that the search reached. No order could linearize it.
                return Invalid(problem.operations_at([table.returning_ops[furthest]]))
            continue
        node, linearized = move
        if not visited.add(node):
            continue
        meter.progress = (problem.returned[table.returning_ops[furthest]], problem.events[-1][0])
        meter.spend(1, table.size_bytes + problem.transitions.size_bytes + visited.count * NODE_BYTES)
        if visited.count > limit or visited.count - nodes_at_last_progress > patience:
            progress = f"got past {furthest:,} of {return_count:,} returns"
            return GaveUp(f"a depth-first search of {visited.count:,} nodes {progress}")
        if node[0] > furthest:
            furthest = node[0]
            nodes_at_last_progress = visited.count
        path.append((successors(problem, table, node), linearized))
    return Valid(problem.operations_at([index for _, indices in path for index in indices]))


class _VisitedNodes:
    """Remembers the nodes that the depth-first search has visited, so that it does not repeat work.

    A new node is also skipped if a visited node differs from it only by having linearized no more indeterminate
    operations of any kind. The visited node has at least as many of them left, so it can do everything that the new one
    can. Skipping is safe: the visited node has either failed already, or is an ancestor whose remaining branches will
    find any linearization that the new node would.
    """

    def __init__(self) -> None:
        self.count = 0
        self._used_counts: dict[tuple[int, int, int], list[tuple[int, ...]]] = {}

    def add(self, node: _Node) -> bool:
        """Records a search node as visited. Returns False instead if an already visited node makes it redundant."""
        passed, state, done, used = node
        visited = self._used_counts.setdefault((passed, state, done), [])
        if used in visited or any(all(map(le, other, used)) for other in visited[:_MAX_COMPARISONS]):
            return False
        visited.append(used)
        self.count += 1
        return True


def _iter_moves_by_progress(problem: Problem, table: _ReturnTable, node: _Node) -> Iterator[_Move]:
    """Yields the children of a search node, with the most promising ones first.

    These are the ones in which the operation that returns next is linearized, so that the search moves past that event.
    """
    return iter(sorted(_iter_successor_moves(problem, table, node), key=lambda move: move[0][0] == node[0]))


def _iter_successor_moves(problem: Problem, table: _ReturnTable, node: _Node) -> Iterator[_Move]:
    """Yields the search nodes that result from linearizing one more update.

    Open updates are tried first, in invocation order, and then indeterminate operations.
    """
    passed, state, done, used = node
    if passed == len(table.returning_ops):
        return
    step = problem.transitions.step
    for index, bit, op_class, earlier_bits in table.updates[passed]:
        # Of two equivalent updates, such as two write(1), the one that returns first is linearized first.
        # The other order need not be tried: the two do the same, so they can swap places in any linearization.
        if done & bit or earlier_bits & ~done:
            continue
        next_state = step(state, op_class)
        if next_state != ILLEGAL:
            successor, readers = _advance_past_linearized_returns(
                problem, table, (passed, next_state, done | bit, used)
            )
            yield successor, [index, *readers]
    for group, (op_class, indices) in enumerate(table.info_ops):
        # Identical indeterminate operations, such as several timed-out write(1), form a group.
        # They are interchangeable, so the search tracks how many of a group it has used, and not which ones.
        # An indeterminate operation is skipped if it changes nothing, or if no operation could observe the change.
        if used[group] < table.available[passed][group]:
            next_state = step(state, op_class)
            if next_state not in {ILLEGAL, state} and _can_any_op_observe_state(
                problem, table, passed, next_state, done
            ):
                next_used = (*used[:group], used[group] + 1, *used[group + 1 :])
                successor, readers = _advance_past_linearized_returns(
                    problem, table, (passed, next_state, done, next_used)
                )
                yield successor, [indices[used[group]], *readers]


def _can_any_op_observe_state(problem: Problem, table: _ReturnTable, passed: int, state: int, done: int) -> bool:
    """Checks whether any operation that depends on the state, such as a read or a cas, is legal next in `state`.

    If none is, it is pointless to linearize an indeterminate operation that leads to `state`. Plain writes do not
    count, because they would overwrite `state` without seeing it. Nor do operations that are invoked after the next
    return, because the operation that returns there must be linearized before them.
    """
    step = problem.transitions.step
    if any(not done & bit and step(state, op_class) != ILLEGAL for bit, op_class in table.observers[passed]):
        return True
    available = table.available[passed]
    return any(available[group] and step(state, op_class) != ILLEGAL for group, op_class in table.info_observers)


def _advance_past_linearized_returns(problem: Problem, table: _ReturnTable, node: _Node) -> _Move:
    """Moves the search forward through the history for as long as it has no choice to make.

    Each open read that matches the current state is linearized at once. That loses no solution, because a read does not
    change the state. The search then passes each return whose operation is already linearized, and stops at the first
    return whose operation is not.
    """
    passed, state, done, used = node
    step = problem.transitions.step
    readers: list[int] = []
    while passed < len(table.returning_ops):
        for index, bit, op_class in table.readers[passed]:
            if not done & bit and step(state, op_class) != ILLEGAL:
                done |= bit
                readers.append(index)
        bit = table.bits[table.returning_ops[passed]]
        if not done & bit:
            break
        done &= ~bit
        passed += 1
    return (passed, state, done, used), readers
