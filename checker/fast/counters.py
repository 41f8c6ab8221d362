"""Checks the linearizability of a counter: first with bounds on each read, and then with a search.

The bounds are those of Jepsen's counter checker. With only increments, a read is at least the sum of the adds that
returned before it began. It is at most the sum of the adds that began before it returned. For decrements, it is the
other way around.

The bounds miss some violations, even if every add is +1. For example:

    add X    runs from time 0 to 100
    read A   runs from time 10 to 12, and returns 1 (the bounds allow 0 or 1)
    add Y    runs from time 40 to 60
    read B   runs from time 61 to 62, and returns 1 (the bounds allow 1 or 2)

Read A saw X, and Y finished before read B began. So read B should have returned 2.

If all adds have the same amount, one greedy pass finds such violations. Otherwise a breadth-first search is needed. The
general problem is NP-complete: explaining one read by a choice of concurrent adds is the subset sum problem.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from heapq import heappop, heappush
from math import gcd
from typing import NamedTuple

from ..budget import BudgetMeter
from ..models.counters import Counter
from ..models.results.meanings import NewValue
from ..models.results.model import ResultCheckingModel
from ..search.breadth_first_search import CONFIGURATION_BYTES, Trail, reconstruct_linearization
from ..search.problem import NEVER, Problem
from ..verdict import GaveUp, Invalid, Outcome, Valid

_NARROW_WIDTH = 24
_FULL_WIDTH = 1 << 10
"""The maximum number of search states that the breadth-first search keeps.

If some adds are indeterminate, a cheaper search with only `_NARROW_WIDTH` states is tried first.
"""

_MAX_BITSET_SPAN = 1 << 14
"""A set of sums is stored as a bitset if its smallest and largest member are at most this far apart."""

_Configuration = tuple[int, int, int, tuple[int, ...]]
"""A search state, as the tuple (total, adds, reads, used).

`total` is the counter's value. `adds` and `reads` are bit masks of the running adds and reads that are already
linearized. `used` counts the linearized indeterminate adds, with one entry per amount.
"""
_Frontier = dict[_Configuration, Trail | None]


def check_counter_history(problem: Problem, meter: BudgetMeter) -> Outcome:
    """Checks the linearizability of a counter. Gives up if the search grows too large.

    Raises `OutOfBudgetError` if a time, step or memory limit is reached.
    """
    if isinstance(problem.model, ResultCheckingModel) and isinstance(problem.model.model, Counter):
        return _check_counter_with_add_results(problem, problem.model)
    if not isinstance(problem.model, Counter):
        return GaveUp("the object is not a counter")
    invalid_read = _find_first_read_out_of_bounds(problem, problem.model.init)
    if invalid_read is not None:
        return Invalid(problem.operations_at([invalid_read]))
    amounts = {op.value for op in problem.operations if op.f == "add"} - {0}
    if len(amounts) == 1:
        return _check_counter_with_equal_adds(problem, amounts.pop(), {})
    if NEVER in problem.returned:
        # Indeterminate adds multiply the number of search states. So first try a cheap beam search, which keeps only
        # the few states that rely on the fewest indeterminate adds.
        outcome = _CounterSweep(problem, problem.model.init, meter, _NARROW_WIDTH).run()
        if not isinstance(outcome, GaveUp):
            return outcome
    return _CounterSweep(problem, problem.model.init, meter, _FULL_WIDTH).run()


def _check_counter_with_add_results(problem: Problem, model: ResultCheckingModel) -> Outcome:
    """Checks a counter history in which every add has the same amount and returns the counter's old or new value.

    This counter never has the same value twice, so the result of an add determines its position in the linearization.
    """
    amounts = {op.value for op in problem.operations if op.f == "add"}
    if len(amounts) != 1 or 0 in amounts:
        return GaveUp("the adds return results and have different amounts")
    amount = amounts.pop()
    returns_new_value = isinstance(model.checked_meanings["add"], NewValue)
    add_by_old_sum: dict[int, int] = {}
    for index, op in problem.iter_with_budget(enumerate(problem.operations)):
        if model.checks_result(op):
            old_sum = op.result
            if returns_new_value:
                old_sum -= amount
            first_add = add_by_old_sum.setdefault(old_sum, index)
            if first_add != index:
                return Invalid(problem.operations_at([first_add, index]))
    return _check_counter_with_equal_adds(problem, amount, add_by_old_sum)


def _find_first_read_out_of_bounds(problem: Problem, initial: int) -> int | None:
    """Returns the index of the first read whose result is impossibly low or high, or None.

    For example, a read of 3 is too high if only two increments were invoked before it returned.
    """
    # Running totals of the increments (positive) and decrements (negative) that were invoked or have returned so far.
    invoked_positive = invoked_negative = returned_positive = returned_negative = 0
    returned_at_invocation: dict[int, tuple[int, int]] = {}
    for _, is_return, index in problem.iter_with_budget(problem.events):
        op = problem.operations[index]
        if op.f == "add":
            if is_return and op.value > 0:
                returned_positive += op.value
            elif is_return:
                returned_negative += op.value
            elif op.value > 0:
                invoked_positive += op.value
            else:
                invoked_negative += op.value
        elif not is_return:
            returned_at_invocation[index] = returned_positive, returned_negative
        else:
            certain_positive, certain_negative = returned_at_invocation.pop(index)
            # The lowest possible result includes every decrement that may have happened, but only the increments that
            # certainly did. The highest possible result is the other way around.
            lower_bound = initial + certain_positive + invoked_negative
            upper_bound = initial + invoked_positive + certain_negative
            if not lower_bound <= op.result <= upper_bound:
                return index
    return None


def _check_counter_with_equal_adds(problem: Problem, amount: int, add_by_old_sum: Mapping[int, int]) -> Valid | Invalid:
    """Checks the linearizability of a counter whose nonzero adds all have the same amount, such as +1.

    No search is needed, because there is a simple rule for when to apply each add:

    - If the add returned the counter's value, that value fixes its position. `add_by_old_sum` lists these adds, as
      {counter value before the add: operation index}.
    - All other adds are interchangeable, and are applied as late as possible.
    """
    total = problem.model.init
    order: list[int] = []
    is_linearized = [False] * len(problem)
    # The running adds, as a heap of (event number of the return, operation index).
    open_adds: list[tuple[int, int]] = []
    info_adds: deque[int] = deque()
    reads_by_result: dict[int, list[int]] = {}
    future_adds_with_results = set(add_by_old_sum.values())
    for _, is_return, index in problem.iter_with_budget(problem.events):
        if not is_return:
            op = problem.operations[index]
            if index in future_adds_with_results:
                future_adds_with_results.remove(index)
            elif op.f == "add" and op.value == 0:
                is_linearized[index] = True
                order.append(index)
            elif op.f == "read":
                reads_by_result.setdefault(op.result, []).append(index)
            elif problem.returned[index] == NEVER:
                info_adds.append(index)
            else:
                heappush(open_adds, (problem.returned[index], index))
            continue
        while not is_linearized[index]:
            if not reads_by_result.get(total):
                next_add = add_by_old_sum.get(total)
                if next_add is None and open_adds:
                    # Operation `index` has just returned, but cannot be linearized until the counter advances. So apply
                    # one of the running adds. Pick the one that will return first, because the others can wait longer.
                    _, next_add = heappop(open_adds)
                elif next_add is None and info_adds:
                    next_add = info_adds.popleft()
                if next_add is None or next_add in future_adds_with_results:
                    return Invalid(problem.operations_at([index]))
                is_linearized[next_add] = True
                order.append(next_add)
                total += amount
            for read in reads_by_result.pop(total, ()):
                is_linearized[read] = True
                order.append(read)
    return Valid(problem.operations_at(order))


class _CounterSweep:
    """Checks the linearizability of a counter with a breadth-first search over the events of its history.

    Each search state describes one way to linearize the operations so far. It holds:

    - The counter's value.
    - The running operations that have already taken effect.
    - For each amount, how many adds with an unknown outcome have taken effect.

    There are many states if many different sets of adds have the same sum. The search keeps at most `width` states.
    Once it has dropped some, it can still prove the history valid, but not invalid.
    """

    def __init__(self, problem: Problem, initial: int, meter: BudgetMeter, width: int) -> None:
        self._problem = problem
        self._meter = meter
        self._width = width
        self._was_truncated = False
        # Sets of running operations are stored as bit masks. This maps each running operation's index to its bit.
        self._bits: dict[int, int] = {}
        # The adds in progress, grouped by amount. Each list holds (return time, operation index) pairs, earliest return
        # first.
        self._open_adds: dict[int, list[tuple[int, int]]] = {}
        self._open_reads: dict[int, int] = {}  # Maps the index of each running read to the value that it will return.
        self._is_monotonic = all(op.value >= 0 for op in problem.operations if op.f == "add")
        # Maps each amount to its indeterminate (`info`) adds, in invocation order.
        self._info_adds: dict[int, list[int]] = {}
        for _, _, index in problem.events:
            if problem.returned[index] == NEVER:
                self._info_adds.setdefault(problem.operations[index].value, []).append(index)
        # The distinct amounts of the indeterminate adds, such as [1, 5]. Each search state has a matching tuple `used`.
        # For example, (2, 0) means that the state has applied two indeterminate adds of 1, and none of 5.
        self._info_amounts = list(self._info_adds)
        # Counts the indeterminate adds that have begun so far, by amount. For example, {5: 2} means two adds of 5.
        self._available = dict.fromkeys(self._info_amounts, 0)
        self._frontier: _Frontier = {(initial, 0, 0, (0,) * len(self._info_amounts)): None}

    def run(self) -> Valid | Invalid | GaveUp:
        problem = self._problem
        last_position = 0
        if problem.events:
            last_position = problem.events[-1][0]
        for position, is_return, index in problem.iter_with_budget(problem.events):
            if not is_return:
                self._process_invocation(index)
                continue
            self._meter.progress = (position, last_position)
            bit = self._bits[index]
            reached: _Frontier = {}
            for configuration, trail in self._frontier.items():
                # Operation `index` returns now, so every search state must include it in its linearization. A state
                # that already does needs no change. Operations that are still running can wait until a later return
                # needs them (just-in-time linearization, Lowe 2017).
                if (configuration[1] | configuration[2]) & bit:
                    reached.setdefault(configuration, trail)
                else:
                    # Add the returning operation to this search state's linearization. Some running operations may have
                    # to go before it. The other running operations can still be added later.
                    self._extend_until_linearized(index, configuration, trail, reached)
            if not reached and self._was_truncated:
                progress = f"event {position:,} of {last_position:,}"
                return GaveUp(f"{self._width:,} configurations led no further than {progress}")
            if not reached:
                return Invalid(problem.operations_at([index]))
            self._finish_return(index, reached)
        return Valid(problem.operations_at(reconstruct_linearization(problem, next(iter(self._frontier.values())))))

    def _process_invocation(self, index: int) -> None:
        op = self._problem.operations[index]
        returned = self._problem.returned[index]
        if op.f == "add" and returned == NEVER:
            self._available[op.value] += 1
            return
        used_bits = sum(self._bits.values())
        bit = ~used_bits & (used_bits + 1)  # This expression isolates the lowest zero bit of `used_bits`.
        self._bits[index] = bit
        if op.f == "add":
            insort(self._open_adds.setdefault(op.value, []), (returned, index))
            return
        self._open_reads[index] = op.result
        frontier: _Frontier = {}
        for configuration, trail in self._frontier.items():
            total, adds, reads, used = configuration
            if total == op.result:
                frontier[total, adds, reads | bit, used] = (trail, index)
            else:
                frontier[configuration] = trail
        self._frontier = frontier

    def _finish_return(self, index: int, reached: _Frontier) -> None:
        """Updates the search after the operation `index` has returned.

        `reached` holds the search states in which the operation has taken effect. They become the current states, after
        redundant ones are dropped. At most `width` states are kept.
        """
        bit = self._bits.pop(index)
        self._open_reads.pop(index, None)
        op = self._problem.operations[index]
        if op.f == "add":
            self._open_adds[op.value].remove((self._problem.returned[index], index))
        frontier: _Frontier = {}
        reads_by_adds: dict[tuple[int, tuple[int, ...]], list[int]] = {}
        for (total, adds, reads, used), trail in reached.items():
            other_reads = reads_by_adds.setdefault((adds & ~bit, used), [])
            open_reads = reads & ~bit
            if len(reached) > 1 and any(open_reads & ~other == 0 for other in other_reads):
                # Skip this redundant search state. Another state is at least as far along: it has linearized the same
                # adds, and the same reads or more.
                continue
            other_reads.append(open_reads)
            frontier[total, adds & ~bit, open_reads, used] = trail
        self._meter.spend(1 + len(reached), len(reached) * CONFIGURATION_BYTES)
        if len(frontier) > self._width:
            self._was_truncated = True
            beam = sorted(frontier, key=lambda configuration: sum(configuration[3]))[: self._width]
            frontier = {configuration: frontier[configuration] for configuration in beam}
        self._frontier = frontier

    def _extend_until_linearized(
        self, target: int, start: _Configuration, start_trail: Trail | None, reached: _Frontier
    ) -> None:
        """Extends a partial linearization (`start`) until it includes the operation `target`.

        Other running operations may take effect before `target`, so there can be several results. They are all added to
        `reached`.
        """
        op = self._problem.operations[target]
        is_add = op.f == "add"
        target_bit = self._bits[target]
        stack: list[tuple[_Configuration, Trail | None]] = [(start, start_trail)]
        visited = {start}
        while stack:
            (total, adds, reads, used), trail = stack.pop()
            self._meter.spend(1, len(visited) * CONFIGURATION_BYTES)
            if is_add:
                successor = self._linearize_legal_reads(
                    (total + op.value, adds | target_bit, reads, used), (trail, target)
                )
                if successor is not None:
                    reached.setdefault(*successor)
            # Try linearizing other adds before the operation `target`. Adds commute, so this is useful only if it lets
            # a running read return its result. For example, if the counter is 3 and the only running read will return
            # 5, try only sets of adds that sum to 2.
            wanted_sums = {result for read, result in self._open_reads.items() if not reads & self._bits[read]}
            if not wanted_sums:
                continue
            if self._is_monotonic:
                # The counter only grows, so the pending read with the smallest result must come next. For example, if
                # reads of 3 and 5 are pending and the counter goes to 5 first, it can never be 3 again.
                wanted_sums = {min(wanted_sums)}
            # Try to linearize a running read next. To do so, apply adds that bring the counter exactly to the read's
            # result. The remaining adds can wait.
            pools = self._group_available_adds_by_amount(adds | target_bit, used)
            for wanted_sum in wanted_sums:
                subsets = _iter_add_subsets_with_sum(
                    wanted_sum - total, pools, used, self._meter, grows=self._is_monotonic
                )
                for next_used, subset in subsets:
                    next_trail = trail
                    next_adds = adds
                    for add in subset:
                        next_trail = (next_trail, add)
                        next_adds |= self._bits.get(add, 0)
                    successor = self._linearize_legal_reads((wanted_sum, next_adds, reads, next_used), next_trail)
                    if successor is None or successor[0] in visited:
                        continue
                    visited.add(successor[0])
                    _, _, next_reads, _ = successor[0]
                    if next_reads & target_bit and not is_add:
                        reached.setdefault(*successor)
                    else:
                        stack.append(successor)

    def _linearize_legal_reads(
        self, configuration: _Configuration, trail: Trail | None
    ) -> tuple[_Configuration, Trail | None] | None:
        """Linearizes every running read whose result equals the counter's current value, and returns the new state.

        It is safe to do so immediately, because a read does not change the counter (see "reduction 1" in
        `search/problem.py`).

        Returns None if a running read can no longer be linearized. For example, a counter that only grows and is at 5
        can never give a read the result 3.
        """
        total, adds, reads, used = configuration
        for read, result in self._open_reads.items():
            if not reads & self._bits[read]:
                if result == total:
                    reads |= self._bits[read]
                    trail = (trail, read)
                elif result < total and self._is_monotonic:
                    return None
        return (total, adds, reads, used), trail

    def _group_available_adds_by_amount(self, excluded_bits: int, used: tuple[int, ...]) -> list[_AddPool]:
        """Returns the adds that have been invoked but are not linearized yet, grouped by amount, largest first.

        Args:
            excluded_bits: A bit mask of the running adds to leave out.
            used: For each amount, how many indeterminate adds are already linearized.
        """
        pools = []
        for amount in {**self._open_adds, **self._info_adds}:
            indices = [index for _, index in self._open_adds.get(amount, ()) if not excluded_bits & self._bits[index]]
            completed_count = len(indices)
            info_group = -1
            if amount in self._info_adds:
                info_group = self._info_amounts.index(amount)
                indices += self._info_adds[amount][used[info_group] : self._available[amount]]
            if indices and amount:
                pools.append(_AddPool(amount, indices, completed_count, info_group))
        return sorted(pools, reverse=True)


class _AddPool(NamedTuple):
    """A group of adds that have the same amount, such as +5, and are not linearized yet."""

    amount: int
    # The operation indices of the adds, in the order in which the search applies them. Adds that return earlier come
    # first. Adds with an unknown outcome come last, because they have no deadline for taking effect.
    indices: list[int]
    completed_count: int
    # Each search state has a tuple `used`, which counts the indeterminate adds applied so far, one entry per amount.
    # This is the index of the entry for `amount`, or -1 if no add of this amount is indeterminate.
    info_group: int


class _ReachableSums(NamedTuple):
    """Describes which sums can be formed from a collection of adds. For example, adds of 2 and 5 give 0, 2, 5 or 7.

    If the smallest and the largest sum are close together, all sums are stored exactly. Otherwise only those two bounds
    and the greatest common divisor of the amounts are stored.
    """

    minimum: int = 0
    maximum: int = 0
    divisor: int = 0
    # Bit s is set if some of the adds sum to `minimum + s`. If the range of sums is too wide for a bitset, no bit is
    # set.
    bitset: int = 1

    def with_pool(self, pool: _AddPool) -> _ReachableSums:
        """Returns a copy of this set of sums, extended with the adds in `pool`.

        For example, if the set is {0, 2} and the pool has two adds of 5, the result is {0, 2, 5, 7, 10, 12}.
        """
        minimum = self.minimum + min(0, pool.amount) * len(pool.indices)
        maximum = self.maximum + max(0, pool.amount) * len(pool.indices)
        bitset = self.bitset
        if maximum - minimum > _MAX_BITSET_SPAN:
            bitset = 0
        remaining = len(pool.indices)
        # Extend the set of possible sums with these equal adds. Each bit of `bitset` stands for one sum, so an add of 5
        # is `bitset |= bitset << 5`.
        #
        # To save shifts, apply the adds in bundles of 1, 2, 4 and so on. Seven adds then need only three shifts,
        # because bundles of 1, 2 and 4 can form every count from 0 to 7.
        bundle_size = 1
        while bitset and remaining:
            bundle_size = min(bundle_size, remaining)
            # Shift left even if the amount is negative, because bit 0 always stands for the lowest sum. For example, an
            # add of -5 turns the sums {0} into {-5, 0}. Bit 0 now means -5, and the old sum 0 moves up to bit 5.
            bitset |= bitset << bundle_size * abs(pool.amount)
            remaining -= bundle_size
            bundle_size *= 2
        return _ReachableSums(minimum, maximum, gcd(self.divisor, pool.amount), bitset)

    def may_contain(self, total: int) -> bool:
        """Checks whether some of the adds might sum to `total`. False positives are possible."""
        if not self.minimum <= total <= self.maximum:
            return False
        if self.bitset:
            return bool(self.bitset >> (total - self.minimum) & 1)
        if self.divisor:
            return total % self.divisor == 0
        return total == 0


def _iter_add_subsets_with_sum(
    target_sum: int, pools: list[_AddPool], used: tuple[int, ...], meter: BudgetMeter, *, grows: bool
) -> Iterator[tuple[tuple[int, ...], list[int]]]:
    """Yields each way to choose adds (counter increments or decrements) whose amounts sum to `target_sum`.

    Args:
        target_sum: The sum to reach.
        pools: The available adds, grouped by amount.
        used: For each amount, how many adds with an unknown outcome are already linearized.
        meter: Counts each choice that is tried, and raises `OutOfBudgetError` at its limit.
        grows: True if the counter only grows, because no amount is negative.

    Yields:
        Pairs of (`used` updated for this choice, indices of the chosen adds).
    """
    # `reachable_sums[i]` describes the sums that the adds in `pools[i:]` can form. The recursion below uses it to
    # backtrack as soon as the remaining adds cannot reach the target.
    reachable_sums = [_ReachableSums()]
    for pool in reversed(pools):
        reachable_sums.append(reachable_sums[-1].with_pool(pool))
    reachable_sums.reverse()

    def choose_from(
        pool_index: int, missing: int, used_so_far: tuple[int, ...], chosen: list[int]
    ) -> Iterator[tuple[tuple[int, ...], list[int]]]:
        meter.spend(1)
        if not reachable_sums[pool_index].may_contain(missing):
            return
        if pool_index == len(pools):
            yield used_so_far, chosen
            return
        amount, indices, completed_count, group = pools[pool_index]
        max_count = len(indices)
        if grows:
            max_count = min(max_count, missing // amount)
        counts: Sequence[int]
        if pool_index < len(pools) - 1:
            counts = range(max_count, -1, -1)
        else:
            counts = _add_counts_matching_total(missing, amount, max_count)
        for count in counts:
            next_used = used_so_far
            if count > completed_count:
                info_count = used_so_far[group] + count - completed_count
                next_used = (*used_so_far[:group], info_count, *used_so_far[group + 1 :])
            # Adds with the same amount are interchangeable, so only their number matters. Pick the `count` adds that
            # complete first, because the rest can still be linearized later. `search/problem.py`
            # explains why this loses no valid order (reductions 2 and 4).
            yield from choose_from(pool_index + 1, missing - count * amount, next_used, chosen + indices[:count])

    if target_sum > 0 or not grows:
        yield from choose_from(0, target_sum, used, [])


def _add_counts_matching_total(total: int, amount: int, max_count: int) -> list[int]:
    """Returns [n] if `n * amount == total` for some n from 0 to `max_count`, and otherwise an empty list."""
    count, remainder = divmod(total, amount)
    if remainder or not 0 <= count <= max_count:
        return []
    return [count]
