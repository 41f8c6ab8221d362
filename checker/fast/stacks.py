"""Checks the linearizability of a stack with distinct elements, without a search.

An element is certainly on the stack from the return of its push to the invocation of its pop. This period is called its
*span*. An element that is never popped counts as popped after the end of the history. The algorithm has three steps:

1. Set aside each element whose push and pop overlap. It can be pushed and popped at once, without affecting the others.
2. Split the other elements at each moment that lies in no span, because the stack can be empty then. Each resulting
   group is called a *component*, and is checked on its own.
3. In each component, find an element that can be pushed first and popped last. Remove this bottom element, and repeat
   from step 2. If there is no such element, the history is not linearizable.

No step changes the verdict. The proofs are in `_build_witness` for step 1, in `_split_into_components` for step 2, and
in `_find_bottom_element` for step 3.

This takes O(n log n) time if the number of concurrent pushes is bounded.

The idea of removing one element at a time is from Lee & Mathur 2024 ("Efficient decrease-and-conquer linearizability
monitoring", arXiv 2410.04581) and Abdulla et al. 2025 ("Efficient linearizability monitoring", PLDI). The proofs here
are our own.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate, islice

from ..models.queues import Stack
from ..search.problem import Problem
from ..verdict import GaveUp, Invalid, Outcome, Valid
from .element_pairs import (
    Element,
    Matching,
    assign_elements_to_indeterminate_removals,
    find_elements_keeping_queue_nonempty,
    linearize_removals_that_found_empty,
    list_definitely_present_elements,
    list_insert_and_remove_op_indices,
    match_removals_with_insertions,
)

_MAX_SMALL_COMPONENT = 40
"""A group of up to this many stack elements is ordered by a quadratic algorithm, without the segment tree."""
_MAX_POPS_SCANNED = 10_000
"""The maximum number of later pops to examine for each element that no pop returned.

The pop of an element that lay below it shows by when the element must have been removed.
"""

_StackOp = tuple[Element, bool]
"""(element, is_pop) identifies the push or the pop of an element."""
_Component = tuple[int, int]
"""A group of elements in `_RemainingElements` that can be ordered independently of the others.

The pair holds the index of its first element, and the index of the next time interval in which the stack could be
empty.
"""


def check_stack_history(problem: Problem) -> Outcome:
    """Checks a stack. Gives up if an element was pushed twice."""
    if not isinstance(problem.model, Stack):
        return GaveUp("the object is not a stack")
    matching = match_removals_with_insertions(problem, problem.model)
    if not isinstance(matching, Matching):
        return matching
    outcome = _linearize_stack_operations(problem, matching)
    if not matching.info_takes or isinstance(outcome, Valid):
        return outcome
    # The violation found above may be false, because that check assumed that indeterminate pops removed nothing. So
    # check again without the elements that they could have removed: those that no pop returned. Leaving out elements
    # never makes a valid history invalid, so a violation that remains is real.
    outcome = _linearize_stack_operations(problem, matching.without_untaken_elements())
    if isinstance(outcome, Invalid):
        return outcome
    outcome = _linearize_stack_operations(
        problem, assign_elements_to_indeterminate_removals(problem, matching, _guess_pop_deadlines(matching))
    )
    if isinstance(outcome, Valid):
        return outcome
    # The last check guessed which elements the indeterminate pops removed. Its failure proves nothing, because another
    # guess might work. So a slower search has to decide.
    return GaveUp("indeterminate pops may have removed the missing elements")


def _guess_pop_deadlines(matching: Matching) -> dict[int, int]:
    """Guesses which elements the indeterminate pops removed, and by when each element must have been gone.

    For example, suppose that Y was pushed on top of X, and that a pop returned X but none returned Y. Then an
    indeterminate pop must have removed Y before the pop of X returned. This rule is only a heuristic, and can miss
    elements.

    Returns a dictionary from the index of an element's push to the element's deadline.
    """
    popped = sorted(matching.without_untaken_elements().elements, key=lambda element: element.take_end)
    pop_ends = [element.take_end for element in popped]
    deadlines: dict[int, int] = {}
    for element in matching.elements:
        if element.take is None:
            first_later_pop = bisect_right(pop_ends, element.put_end)
            for below in islice(popped, first_later_pop, first_later_pop + _MAX_POPS_SCANNED):
                if below.put_end < element.put_start and below.take_start > element.put_end:
                    deadlines[element.put] = below.take_end
                    break
    return deadlines


def _linearize_stack_operations(problem: Problem, matching: Matching) -> Valid | Invalid:
    """Builds a linearization of a stack's history, or returns Invalid with the operations that conflict."""
    # Start with the pops that found the stack empty. For each, pick a moment during the pop at which the stack could
    # have been empty. Any such moment will do, because the elements before it and after it can be ordered independently
    # (see `_split_into_components`).
    empty_take_gaps = linearize_removals_that_found_empty(problem, matching)
    if isinstance(empty_take_gaps, Invalid):
        return empty_take_gaps
    stack_ops = _order_elements_lifo(list_definitely_present_elements(matching.elements))
    if isinstance(stack_ops, tuple):
        return Invalid(problem.operations_at(list_insert_and_remove_op_indices(stack_ops)))
    return Valid(problem.operations_at(_build_witness(matching, stack_ops, empty_take_gaps)))


def _build_witness(matching: Matching, stack_ops: list[_StackOp], empty_take_gaps: dict[int, int]) -> list[int]:
    """Returns a linearization of a stack's whole history, as a list of operation indices.

    `stack_ops` already has most pushes and pops in order. This function inserts the rest:

    - Pops that found the stack empty.
    - A push and a pop of the same element that overlap in time.
    """
    # Give each operation the earliest possible linearization point, and sort by these points at the end. An entry is
    # (point, sequence number to break ties, operation index).
    #
    # Points are event numbers times two, which leaves the odd numbers for the moments between two events.
    points: list[tuple[int, int, int]] = []
    empty_pops = sorted(((gap, take) for take, gap in empty_take_gaps.items()), reverse=True)
    point = 0
    stack_depth = 0
    for element, is_pop in stack_ops:
        if is_pop:
            stack_depth -= 1
            point = max(point, 2 * element.take_start)
            if element.take is not None:
                points.append((point, len(points), element.take))
            continue
        while stack_depth == 0 and empty_pops and empty_pops[-1][0] < element.put_end:
            gap, take = empty_pops.pop()
            point = max(point, 2 * gap + 1)
            points.append((point, len(points), take))
        stack_depth += 1
        point = max(point, 2 * element.put_start)
        points.append((point, len(points), element.put))
    for gap, take in reversed(empty_pops):
        point = max(point, 2 * gap + 1)
        points.append((point, len(points), take))
    for element in matching.elements:
        if element.put_end >= element.take_start:
            # This element's push overlaps its pop, so the pop must exist.
            assert element.take is not None
            # Pick a moment at which the element's push and pop are both running, and linearize them there back to back.
            # Together they leave the stack unchanged, so they cannot disturb any other operation.
            point = 2 * max(element.put_start, element.take_start)
            points.append((point, len(points), element.put))
            points.append((point, len(points), element.take))
    return [index for _, _, index in sorted(points)]


# ---- Finding a last-in, first-out order of the elements


def _order_elements_lifo(elements: Sequence[Element]) -> list[_StackOp] | tuple[Element, ...]:
    """Returns the pushes and pops of the elements in a last-in, first-out order that respects real time.

    If there is no such order, returns a tuple of elements that conflict with each other.

    Each element's push must have returned before its pop began. `elements` must be sorted by when the pushes returned.
    """
    remaining = _RemainingElements(elements)
    order: list[_StackOp] = []
    # A to-do list that replaces recursion. An integer means "pop the element with this index". A `_Component` means
    # "find an order for this group of elements".
    tasks: list[int | _Component] = list(reversed(remaining.find_components(0, remaining.gap_count)))
    while tasks:
        task = tasks.pop()
        if isinstance(task, int):
            order.append((elements[task], True))
            continue
        members = remaining.list_members(task, _MAX_SMALL_COMPONENT + 1)
        if len(members) <= _MAX_SMALL_COMPONENT:
            if not _order_few_elements_lifo(members, order):
                return _find_lifo_counterexample(members)
            continue
        bottom = remaining.find_bottom(task)
        if bottom is None:
            return _find_lifo_counterexample(remaining.list_members(task, len(elements)))
        order.append((elements[bottom], False))
        tasks.append(bottom)
        tasks += reversed(remaining.remove_bottom(bottom, task))
    return order


def _order_few_elements_lifo(elements: list[Element], order: list[_StackOp]) -> bool:
    """Appends a feasible LIFO order of a few elements to `order`. Returns False if there is none."""
    for component in _split_into_components(elements):
        bottom = _find_bottom_element(component)
        if bottom is None:
            return False
        order.append((bottom, False))
        if len(component) > 1 and not _order_few_elements_lifo(
            [element for element in component if element is not bottom], order
        ):
            return False
        order.append((bottom, True))
    return True


def _find_lifo_counterexample(elements: list[Element]) -> tuple[Element, ...]:
    """Returns a small subset of the elements that is enough to violate last-in, first-out order.

    For example, take push X, push Y, pop X, pop Y, one after another. The stack is never empty in between, so one
    element must stay at the bottom from start to finish. X cannot, because it is popped too early. Y cannot, because it
    is pushed too late.

    Every result has this form: its elements keep the stack non-empty, but none of them can be the bottom one.
    """
    for component in _split_into_components(elements):
        if len(component) == len(elements):
            bottom = _find_bottom_element(component)
            if bottom is None:
                end = max(element.take_start for element in component)
                return tuple(find_elements_keeping_queue_nonempty(component, component[0].put_end, end))
            return _find_lifo_counterexample([element for element in component if element is not bottom])
        if not _order_few_elements_lifo(component, []):
            return _find_lifo_counterexample(component)
    raise AssertionError("elements without a LIFO order must contain a group without one")


def _find_bottom_element(component: list[Element]) -> Element | None:
    """Returns an element that can be pushed before and popped after all others in `component`, or None."""
    # These elements keep the stack non-empty from the first return of a push (`start`) to the last invocation of a pop
    # (`end`). So one of them must stay at the bottom for that whole period. If none can, there is no linearization.
    start = component[0].put_end
    end = max(element.take_start for element in component)
    # Find an element that can be at the bottom of the stack. Its push must begin before any other push returns, and its
    # pop must return after every other pop begins.
    #
    # If several elements qualify, any of them will do. In any linearization, the chosen element's push can be moved to
    # the front and its pop to the end, and all other operations stay legal.
    return next((element for element in component if element.put_start < start and element.take_end > end), None)


def _split_into_components(elements: Sequence[Element]) -> list[list[Element]]:
    # Split the elements into groups, starting a new group whenever the stack could be empty. The groups can be checked
    # separately, because any linearization can be rearranged so that one group finishes before the next begins:
    #
    # - Each group is legal alone, because a stack history stays legal when elements are left out.
    # - The earlier group leaves the stack empty, so the later group can follow it.
    # - Real time is respected. All operations of the earlier group begin before the split, and all operations of the
    #   later group return after it.
    components: list[list[Element]] = []
    end = -1
    for element in elements:
        if element.put_end >= end or not components:
            components.append([])
        components[-1].append(element)
        end = max(end, element.take_start)
    return components


class _RemainingElements:
    """Speeds up the stack check by tracking when the stack can be empty, as elements are eliminated.

    The check repeatedly picks an element that can be at the bottom of the stack, and deletes it from the history. It
    then splits the remaining elements wherever the stack can be empty. To find those times, this class counts how many
    remaining elements must be on the stack at each time.

    The code uses these names:

    - rank: an element's index, when the elements are sorted by the return of their push.
    - gap: a numbered interval of time. A new one starts whenever a push returns or a pop is invoked.
    - component: a group of elements between two times at which the stack can be empty.
    """

    def __init__(self, elements: Sequence[Element]) -> None:
        self._elements = elements
        span_starts = [element.put_end for element in elements]
        span_ends = [element.take_start for element in elements]
        self._positions = sorted({*span_starts, *span_ends})
        self.gap_count = len(self._positions)
        gap_at = {position: gap for gap, position in enumerate(self._positions)}
        # Time is divided into numbered intervals (gaps). For each element, this is the first interval in which it must
        # be on the stack. An extra last entry stops the loop in `find_components`.
        self._start_gaps = [gap_at[position] for position in span_starts] + [self.gap_count]
        self._end_gaps = [gap_at[position] for position in span_ends]
        count_changes = [0] * (self.gap_count + 1)
        for start_gap, end_gap in zip(self._start_gaps, self._end_gaps, strict=False):
            count_changes[start_gap] += 1
            count_changes[end_gap] -= 1
        self._span_counts = _SpanCountTree(list(accumulate(count_changes)))
        # The remaining elements form a doubly linked list.
        self._next = list(range(1, len(elements) + 1))
        self._previous = list(range(-1, len(elements)))
        self._is_remaining = [True] * len(elements)
        self._open_pushes = self._find_open_pushes()

    def _find_open_pushes(self) -> list[list[int]]:
        """Returns a list whose entry i holds the indices of the pushes that are running just before push i returns.

        Entry i includes i itself.
        """
        events = [(element.put_start, False, rank) for rank, element in enumerate(self._elements)]
        events += [(element.put_end, True, rank) for rank, element in enumerate(self._elements)]
        open_ranks: dict[int, None] = {}
        open_pushes: list[list[int]] = [[] for _ in self._elements]
        for _, is_end, rank in sorted(events):
            if is_end:
                open_pushes[rank] = list(open_ranks)
                del open_ranks[rank]
            else:
                open_ranks[rank] = None
        return open_pushes

    def find_components(self, first_rank: int, end_gap: int) -> list[_Component]:
        """Splits the stack elements that are not yet linearized into groups that can be ordered independently.

        A new group starts wherever the stack could be empty. Only the elements from index `first_rank` onwards are
        included, and only if their pushes returned before time interval number `end_gap`.
        """
        components = []
        while self._start_gaps[first_rank] < end_gap:
            free_gap = self._span_counts.first_free_gap(self._start_gaps[first_rank])
            components.append((first_rank, free_gap))
            first_rank = self._find_first_remaining_rank(bisect_left(self._start_gaps, free_gap))
        return components

    def _find_first_remaining_rank(self, rank: int) -> int:
        """Returns the smallest index, at or after `rank`, of an element that has not been removed.

        Path compression lets later calls skip the removed elements.
        """
        removed_ranks = []
        while rank < len(self._is_remaining) and not self._is_remaining[rank]:
            removed_ranks.append(rank)
            rank = self._next[rank]
        for removed in removed_ranks:
            self._next[removed] = rank
        return rank

    def list_members(self, component: _Component, limit: int) -> list[Element]:
        """Returns up to `limit` elements of a group, in the order in which their pushes returned."""
        rank, end_gap = component
        members: list[Element] = []
        while self._start_gaps[rank] < end_gap and len(members) < limit:
            members.append(self._elements[rank])
            rank = self._next[rank]
        return members

    def find_bottom(self, component: _Component) -> int | None:
        """Returns the index of an element that could be pushed first and popped last in `component`, or None."""
        first_rank, end_gap = component
        for rank in self._open_pushes[first_rank]:
            is_member = self._is_remaining[rank] and self._end_gaps[rank] <= end_gap
            if is_member and self._elements[rank].take_end > self._positions[end_gap]:
                return rank
        return None

    def remove_bottom(self, bottom: int, component: _Component) -> list[_Component]:
        """Removes the bottom element from a group of stack elements, and splits the rest where the stack can be empty.

        For example, take push X, push Y, pop Y, push Z, pop Z, pop X. Without X, the stack is empty between Y and Z. So
        the result is two groups, one with Y and one with Z.
        """
        first_rank, end_gap = component
        previous_rank, next_rank = self._previous[bottom], self._next[bottom]
        self._previous[next_rank] = previous_rank
        if previous_rank >= 0:
            self._next[previous_rank] = next_rank
        self._is_remaining[bottom] = False
        self._span_counts.remove_span(self._start_gaps[bottom], self._end_gaps[bottom])
        if bottom == first_rank:
            first_rank = next_rank
        return self.find_components(first_rank, end_gap)


class _SpanCountTree:
    """A segment tree that holds, for each interval between two events, how many elements must be on the stack.

    `_offsets[node]` is added to every count in the node's subtree. `_minima[node]` is the smallest count in the
    subtree, including the node's own offset but not those of its ancestors.
    """

    def __init__(self, counts: Sequence[int]) -> None:
        size = 1 << (len(counts) - 1).bit_length()
        self._leaf_count = size
        self._minima = [0] * size + list(counts) + [0] * (size - len(counts))
        self._offsets = [0] * (2 * size)
        for node in range(size - 1, 0, -1):
            self._minima[node] = min(self._minima[2 * node], self._minima[2 * node + 1])

    def remove_span(self, start_gap: int, end_gap: int) -> None:
        """Subtracts 1 from the stack depth in the time intervals numbered `start_gap` to `end_gap - 1`."""
        minima, offsets = self._minima, self._offsets
        left, right = start_gap + self._leaf_count, end_gap + self._leaf_count
        boundary_leaves = (left, right - 1)
        while left < right:
            if left & 1:
                minima[left] -= 1
                offsets[left] -= 1
                left += 1
            if right & 1:
                right -= 1
                minima[right] -= 1
                offsets[right] -= 1
            left >>= 1
            right >>= 1
        for leaf in boundary_leaves:
            node = leaf
            while node > 1:
                node >>= 1
                smallest = minima[2 * node]
                if minima[2 * node + 1] < smallest:  # noqa: PLR1730 - calling `min` would slow down this hot loop
                    smallest = minima[2 * node + 1]
                minima[node] = smallest + offsets[node]

    def first_free_gap(self, start_gap: int) -> int:
        """Returns the index of the first time interval, at or after `start_gap`, in which the stack could be empty.

        The caller must ensure that such an interval exists.
        """
        minima, offsets = self._minima, self._offsets
        node = start_gap + self._leaf_count
        ancestor_offset = 0
        ancestor = node
        while ancestor > 1:
            ancestor >>= 1
            ancestor_offset += offsets[ancestor]
        # Find the first time interval in which the stack could be empty. The leaves of this segment tree count the
        # elements that must be on the stack in each interval. So move right until a subtree's minimum is 0.
        while minima[node] + ancestor_offset:
            while node & 1:  # An odd node is a right child and has no right sibling, so climb to its parent.
                node >>= 1
                ancestor_offset -= offsets[node]
            node += 1
        # The subtree under `node` contains a leaf with stack depth 0. Descend to the leftmost such leaf.
        while node < self._leaf_count:
            ancestor_offset += offsets[node]
            node *= 2
            if minima[node] + ancestor_offset:
                node += 1
        return node - self._leaf_count
