"""Checks the linearizability of queues with distinct elements in O(n log n) time, without a search.

The text below uses two terms from `insert_remove_matching.py`. An element's *span* is the period in which it is
certainly in the queue. A *free gap* is a moment between two events at which the queue may be empty.

A history of a queue with distinct elements is invalid if and only if an element is dequeued without having been
enqueued, or twice, or before it was enqueued, or out of order, or if a dequeue found the queue empty although its whole
interval is covered by spans. See Henzinger, Sezgin & Vafeiadis 2013 ("Aspect-oriented linearizability proofs", theorem
5) and Bouajjani, Emmi, Enea & Hamza 2015 ("On reducing linearizability to state reachability", section 4). This module
also constructs a linearization if none of these violations occurs.

*Ordering the elements.* Element a must precede element b if a's enqueue ends before b's enqueue starts, or if a's
dequeue ends before b's dequeue starts. The intervals are narrowed as in `insert_remove_matching.Element`, and an
element that is never dequeued counts as dequeued after the end of the history. If these two relations contradict each
other for no pair, then some remaining element can always be next. Let a be the remaining element whose enqueue ends
first, and b the one whose dequeue ends first. If neither can be next, then b's dequeue ends before a's starts, and a's
enqueue ends before b's starts, which is a contradicting pair.

*Constructing the linearization.* Linearize each enqueue at the latest start of any enqueue up to it in this order.
Linearize each dequeue in the same way, but not before its enqueue. Each point lies in its operation's interval, because
otherwise a later element would have to precede this one. The enqueues are then in order, and so are the dequeues.

*Empty dequeues.* Consider a free gap t. Each element either was certainly enqueued before t and may also have been
dequeued by then, or it may be enqueued after t. An element that must precede one of the first kind is itself of the
first kind, so the order can be split at t with all elements of the first kind in front. An empty dequeue can therefore
be linearized in any free gap of its interval, independently of the other empty dequeues.

*Info dequeues* may have removed any element. An element that no completed dequeue returned needs an info dequeue if it
precedes an element that was dequeued, and that info dequeue must have been invoked before the other dequeue returned.
The elements with the earliest deadlines get the info dequeues with the earliest invocations. If there are no empty
dequeues, this greedy assignment is exact by Hall's marriage theorem, because the sets of candidates are nested. With
empty dequeues, the history is valid if the assignment yields a linearization, and invalid if it is invalid even without
the elements that were never dequeued. The remaining cases are left to the search.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import accumulate

from ..models.queues import Queue, UnorderedQueue
from ..search.encode_operations_as_integers import NEVER, Problem
from ..verdict import GaveUp, Invalid, Outcome, Valid
from .insert_remove_matching import (
    Element,
    Matching,
    assign_elements_to_indeterminate_removals,
    find_times_for_empty_removals,
    list_operation_indices_of_elements,
    match_removals_with_insertions,
)

# Operations with the same linearization point are sorted in this order.
_EMPTY_TAKE, _PUT, _TAKE = range(3)


def check_fifo_queue_history(problem: Problem) -> Outcome:
    """Checks a FIFO queue. Gives up if an element was enqueued twice."""
    if not isinstance(problem.model, Queue):
        return GaveUp("the object is not a queue")
    matching = match_removals_with_insertions(problem, problem.model)
    if not isinstance(matching, Matching):
        return matching
    if not matching.info_takes:
        return _linearize_queue_operations(problem, matching)
    outcome = _linearize_queue_operations(problem, matching.without_untaken_elements())
    if isinstance(outcome, Invalid):
        return outcome
    outcome = _linearize_queue_operations(
        problem,
        assign_elements_to_indeterminate_removals(problem, matching, _find_dequeue_deadlines(problem, matching)),
    )
    if isinstance(outcome, Valid):
        return outcome
    if not matching.empty_takes:
        # More elements vanished from the queue than the indeterminate dequeues could have removed in time.
        # The verdict lists no operations as evidence.
        # Those in `outcome` conflict only under one choice of what the indeterminate dequeues removed.
        return Invalid()
    return GaveUp("indeterminate dequeues may have removed the missing elements")


def _find_dequeue_deadlines(problem: Problem, matching: Matching) -> dict[int, int]:
    """Finds the elements that only an indeterminate dequeue can have removed, and by when each must have been gone.

    For example, if a was enqueued before b, and b was dequeued, then a must be gone when that dequeue returns. The same
    holds if a dequeue found the queue empty after a was enqueued. The result maps the index of each such enqueue to its
    deadline.
    """
    # A pair (start, end) means that every element enqueued before `start` must have left the queue by `end`.
    # Each dequeue gives such a pair: by its return, all elements ahead of the one that it took are gone.
    constraints = [(element.put_start, element.take_end) for element in matching.elements if element.take is not None]
    constraints += [(problem.invoked[take], problem.returned[take]) for take in matching.empty_takes]
    constraints.sort()
    # earliest_ends[i] is the minimum `end` in constraints[i:].
    earliest_ends = list(accumulate((end for _, end in reversed(constraints)), min, initial=NEVER))[::-1]
    deadlines = {}
    for element in matching.elements:
        if element.take is None:
            deadline = earliest_ends[bisect_right(constraints, (element.put_end, NEVER))]
            if deadline < NEVER:
                deadlines[element.put] = deadline
    return deadlines


def _linearize_queue_operations(problem: Problem, matching: Matching) -> Valid | Invalid:
    """Builds a linearization of a FIFO queue's history, or returns Invalid with the operations that conflict."""
    empty_take_gaps = find_times_for_empty_removals(problem, matching)
    if isinstance(empty_take_gaps, Invalid):
        return empty_take_gaps
    # No element stays in the queue across a moment at which the queue is empty.
    # So these moments divide the elements into segments, and each segment can be ordered on its own.
    gaps = sorted(set(empty_take_gaps.values()))
    segments: list[list[Element]] = [[] for _ in range(len(gaps) + 1)]
    for element in matching.elements:
        segments[bisect_left(gaps, element.put_end)].append(element)
    # Positions are doubled, so that an odd number can stand for the moment between two events.
    points = [(2 * gap + 1, _EMPTY_TAKE, 0, take) for take, gap in empty_take_gaps.items()]
    segment_starts = [0, *(2 * gap + 1 for gap in gaps)]
    rank = 0
    for segment_start, segment in problem.iter_with_budget(zip(segment_starts, segments, strict=True)):
        put_point = take_point = segment_start
        order = _order_elements_fifo(segment)
        if isinstance(order, tuple):
            return Invalid(problem.operations_at(list_operation_indices_of_elements(order)))
        for element in order:
            rank += 1
            put_point = max(put_point, 2 * element.put_start)
            points.append((put_point, _PUT, rank, element.put))
            if element.take is not None:
                take_point = max(take_point, put_point, 2 * element.take_start)
                points.append((take_point, _TAKE, rank, element.take))
    points.sort()
    return Valid(problem.operations_at([index for _, _, _, index in points]))


def _order_elements_fifo(elements: list[Element]) -> list[Element] | tuple[Element, Element]:
    """Returns the elements in a feasible FIFO order, or a pair of elements that must each precede the other."""
    # Both lists are sorted in descending order, so that the earliest element can be popped.
    by_put_end = sorted(elements, key=lambda element: -element.put_end)
    by_take_end = sorted(elements, key=lambda element: -element.take_end)
    order: list[Element] = []
    ordered_puts: set[int] = set()
    while len(order) < len(elements):
        while by_put_end[-1].put in ordered_puts:
            by_put_end.pop()
        while by_take_end[-1].put in ordered_puts:
            by_take_end.pop()
        first_put, first_taken = by_put_end[-1], by_take_end[-1]
        if first_put.take_start <= first_taken.take_end:
            next_element = first_put
        elif first_taken.put_start <= first_put.put_end:
            next_element = first_taken
        else:
            return first_put, first_taken
        ordered_puts.add(next_element.put)
        order.append(next_element)
    return order


def check_unordered_queue_history(problem: Problem) -> Outcome:
    """Checks a queue that may return its elements in any order. Gives up if an element was enqueued twice.

    The elements are independent of each other. So a history is invalid in exactly these cases:

    - An element is dequeued twice, or before it was enqueued, or without having been enqueued.
    - A dequeue finds the queue empty, although it certainly held some element throughout that dequeue.

    Otherwise a linearization is built. Each empty dequeue takes effect at a moment when the queue may be empty. If an
    element's enqueue and dequeue overlap, both take effect at the same point. Any other element is enqueued as late and
    dequeued as early as possible. The queue is then really empty at each chosen moment.

    An indeterminate dequeue matters only if it removed an element that an empty dequeue would have found. So a history
    that is valid without its indeterminate dequeues is valid. Any other such history is left to the general search.
    """
    if not isinstance(problem.model, UnorderedQueue):
        return GaveUp("the object is not an unordered queue")
    matching = match_removals_with_insertions(problem, problem.model)
    if not isinstance(matching, Matching):
        return matching
    empty_take_gaps = find_times_for_empty_removals(problem, matching)
    if isinstance(empty_take_gaps, Invalid):
        if matching.info_takes:
            return GaveUp("indeterminate dequeues may have removed the missing elements")
        return empty_take_gaps
    # Event i gets the time 2 * i, so that 2 * i + 1 can stand for the moment between two events.
    # If an element is enqueued and dequeued at the same time, the enqueue sorts first.
    points = [(2 * gap + 1, take, _EMPTY_TAKE, take) for take, gap in empty_take_gaps.items()]
    for element in matching.elements:
        if element.put_end < element.take_start:
            put_position = element.put_end
        else:
            put_position = max(element.put_start, element.take_start)
        points.append((2 * put_position, element.put, _PUT, element.put))
        if element.take is not None:
            points.append((2 * max(put_position, element.take_start), element.put, _TAKE, element.take))
    return Valid(problem.operations_at([index for *_, index in sorted(points)]))
