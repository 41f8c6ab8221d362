"""Checks linearizability with a depth-first search, which is the fastest exact search on valid histories.

This is the Wing-Gong search with Lowe's memoization and just-in-time linearization (Lowe 2017, "Testing for
linearizability").

The search linearizes operations as late as possible. When an operation returns, the search must linearize it, possibly
after some concurrent operations. All other operations wait for a later return. This misses no solution, because the
waiting operations can still be linearized later, in the same order.

`problem.py` defines the terms that the code uses, and lists the rules that prune the search.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from operator import le

from ..budget import BudgetMeter
from ..verdict import GaveUp, Invalid, Outcome, Valid
from .problem import ILLEGAL, NEVER, NO_LIMIT, OpKind, Problem

NODE_BYTES = 300
"""The memory per visited node (a 4-tuple, its integers and a hash table entry), measured on CPython 3.11."""
OPEN_OP_BYTES = 200
"""The memory that `_ReturnTable` needs for each operation running at each return event, measured on CPython 3.11."""
_MAX_COMPARISONS = 64
"""The maximum number of comparisons made to find out whether a new search node is redundant.

Any limit is safe, because exploring a redundant node only causes extra work.
"""

# A node of the search tree holds four things:
# - how many return events the search has passed,
# - the state of the model,
# - a bit mask of the running operations that are already linearized, and
# - how many indeterminate operations are linearized, with one count for each group of identical ones.
# Operations that have returned need no entry, because all of them are linearized.
_Node = tuple[int, int, int, tuple[int, ...]]
"""A node of the search tree. The rest of the search depends only on the node, not on the path to it."""
_Move = tuple[_Node, list[int]]
"""A successor node, and the operations that are linearized on the way to it."""


class _ReturnTable:
    """Precomputes which operations are running at each return event of the history.

    Whenever an operation returns, the depth-first search chooses among the running operations. It looks them up here,
    by the number of the return event. For example, `readers[i]` lists the reads that are running at the i-th return.
    """

    def __init__(self, problem: Problem, meter: BudgetMeter) -> None:
        self.size_bytes = 0
        # Each operation's bit in the bit masks. Once the operation has returned, another one can reuse the bit.
        self.bits = [0] * len(problem)
        self.returning_ops: list[int] = []
        # The running updates in invocation order, as (index, bit, op_class, earlier_bits):
        # - `bit` represents the update in bit masks.
        # - `op_class` is an ID that identical operations share, such as all write(1).
        # - `earlier_bits` is the mask of the identical updates that return earlier. The search linearizes those first.
        self.updates: list[list[tuple[int, int, int, int]]] = []
        # The running reads, as (index, bit, op_class). `bit` represents the read in sets of operations, which are
        # stored as bit masks. `op_class` is an ID that identical operations share.
        self.readers: list[list[tuple[int, int, int]]] = []
        # The running operations whose outcome depends on the state, such as reads and cas operations. Each entry holds
        # the operation's bit from `self.bits`, and an ID that identical operations share.
        self.observers: list[list[tuple[int, int]]] = []
        # For each return event, the number of indeterminate operations invoked before it. Each group of identical
        # operations in `info_ops` is counted separately.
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
    """Searches depth-first for a linearization.

    Gives up after visiting `limit` nodes of the search tree, or after `patience` nodes without progress. Raises
    `OutOfBudgetError` if the budget runs out.

    By default, the search first tries to linearize the operation that returns next. With `oldest_first`, it tries the
    operations in invocation order instead. With 20 to 50 clients, the default was measured to visit 2 to 10 times fewer
    nodes, but `oldest_first` is occasionally better.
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
                # There is no linearization. Report the first operation whose return no attempted order got past.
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
    """Remembers the visited nodes of the depth-first search tree, so that the search does not repeat work.

    A new node is skipped in two cases:
    - It equals a visited node.
    - It differs from a visited node only by having used up more indeterminate operations. The visited node can still
      use those operations, so it has every option that the new node has.

    This misses no linearization. Either all options of the visited node have already failed, or the search will try the
    rest when it backtracks.
    """

    def __init__(self) -> None:
        self.count = 0
        self._used_counts: dict[tuple[int, int, int], list[tuple[int, ...]]] = {}

    def add(self, node: _Node) -> bool:
        """Marks a search node as visited and returns True, or returns False if the node is redundant.

        A node is redundant if it was visited before. It is also redundant if it differs from a visited node only by
        having used up more indeterminate operations, because the visited node then had all of the same options.
        """
        passed, state, done, used = node
        visited = self._used_counts.setdefault((passed, state, done), [])
        if used in visited or any(all(map(le, other, used)) for other in visited[:_MAX_COMPARISONS]):
            return False
        visited.append(used)
        self.count += 1
        return True


def _iter_moves_by_progress(problem: Problem, table: _ReturnTable, node: _Node) -> Iterator[_Move]:
    """Yields the children of a search node, with the most promising ones first.

    A child is promising if it gets the search past the next return event, by linearizing the operation that returns
    there.
    """
    return iter(sorted(_iter_successor_moves(problem, table, node), key=lambda move: move[0][0] == node[0]))


def _iter_successor_moves(problem: Problem, table: _ReturnTable, node: _Node) -> Iterator[_Move]:
    """Yields the search nodes that result from linearizing one more update.

    The running updates with a known outcome are tried first, in invocation order. Indeterminate operations come last.
    """
    passed, state, done, used = node
    if passed == len(table.returning_ops):
        return
    step = problem.transitions.step
    for index, bit, op_class, earlier_bits in table.updates[passed]:
        # Linearize identical updates, such as two calls of write(1), in the order of their returns. They have the same
        # effect, so trying the opposite order would find nothing new.
        if done & bit or earlier_bits & ~done:
            continue
        next_state = step(state, op_class)
        if next_state != ILLEGAL:
            successor, readers = _advance_past_linearized_returns(
                problem, table, (passed, next_state, done | bit, used)
            )
            yield successor, [index, *readers]
    for group, (op_class, indices) in enumerate(table.info_ops):
        # Try one unused operation from this group of identical indeterminate operations, such as several timed-out
        # calls of write(1). It does not matter which one, so `used[group]` only counts how many are used up.
        #
        # The operation is worth trying only if it changes the state, and another operation could see the change.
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
    """Checks whether a pending operation could see the value `state`, such as a read that returns that value.

    If none could, it is pointless to linearize an indeterminate operation that leads to `state`. Unconditional writes
    do not count, because they overwrite the value without seeing it.

    Only operations invoked before the next return event are considered. Later ones cannot be linearized yet.
    """
    step = problem.transitions.step
    if any(not done & bit and step(state, op_class) != ILLEGAL for bit, op_class in table.observers[passed]):
        return True
    available = table.available[passed]
    return any(available[group] and step(state, op_class) != ILLEGAL for group, op_class in table.info_observers)


def _advance_past_linearized_returns(problem: Problem, table: _ReturnTable, node: _Node) -> _Move:
    """Moves the search forward through the history until it has to choose between operations.

    The search stops at the first return event whose operation is not linearized yet.

    Reads are linearized along the way. For example, if the register holds 3, every running read of 3 is linearized at
    once. That is safe, because a read does not change the state.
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
