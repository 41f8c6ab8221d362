"""Checks the linearizability of queues with distinct elements in O(n log n) time, without a search.

The history of such a FIFO queue is invalid if and only if one of these things happens:

- An element is dequeued twice, or before it was enqueued, or without having been enqueued.
- An element is dequeued while an element that was enqueued earlier is still in the queue.
- A dequeue finds the queue empty, although the queue was certainly non-empty for the whole duration of that dequeue.

For a valid history, this module constructs a linearization. The comments beside each step show why that step is right.

The module may give up if some dequeues are indeterminate and others found the queue empty. A slower search then
decides.

For the theorem, see Henzinger, Sezgin & Vafeiadis 2013 ("Aspect-oriented linearizability proofs", theorem 5) and
Bouajjani, Emmi, Enea & Hamza 2015 ("On reducing linearizability to state reachability", section 4).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import accumulate

from ..models.queues import Queue, UnorderedQueue
from ..search.problem import NEVER, Problem
from ..verdict import GaveUp, Invalid, Outcome, Valid
from .element_pairs import (
    Element,
    Matching,
    assign_elements_to_indeterminate_removals,
    linearize_removals_that_found_empty,
    list_insert_and_remove_op_indices,
    match_removals_with_insertions,
)

# The kinds of queue operation: a dequeue that finds the queue empty, an enqueue, and a dequeue that returns an element.
# The numbers break ties between operations with the same linearization point.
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
    # An indeterminate dequeue may have removed any element. So first check only the elements that completed dequeues
    # returned. A violation among those is real, whatever the indeterminate dequeues did.
    outcome = _linearize_queue_operations(problem, matching.without_untaken_elements())
    if isinstance(outcome, Invalid):
        return outcome
    outcome = _linearize_queue_operations(
        problem,
        assign_elements_to_indeterminate_removals(problem, matching, _find_dequeue_deadlines(problem, matching)),
    )
    if isinstance(outcome, Valid):
        return outcome
    # The check above guessed which element each indeterminate dequeue removed, and found a violation. If no dequeue
    # found the queue empty, every other guess would fail too, so the history is invalid.
    #
    # The reason is that the guess pairs the earliest dequeue with the element that must leave first, and so on. Suppose
    # that the third dequeue began too late for the third element. Then three elements had to be gone when at most two
    # of these dequeues had begun, and no pairing can achieve that (Hall's marriage theorem).
    if not matching.empty_takes:
        # More elements vanished from the queue than the indeterminate dequeues could have removed. Do not blame
        # specific operations, because it is unknown which dequeue removed which element.
        return Invalid()
    return GaveUp("indeterminate dequeues may have removed the missing elements")


def _find_dequeue_deadlines(problem: Problem, matching: Matching) -> dict[int, int]:
    """Returns a deadline for each element that must have left the queue although no dequeue returned it.

    For example, if X was enqueued before Y, then X must be gone when the dequeue of Y returns. X must also be gone when
    a later dequeue finds the queue empty.

    The result maps the index of the element's enqueue to the deadline, which is an event number.
    """
    # A pair (start, end) means that every element enqueued before `start` must have left the queue by `end`. For
    # example, if X was dequeued, all elements enqueued before X must be gone when the dequeue of X returns.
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
    empty_take_gaps = linearize_removals_that_found_empty(problem, matching)
    if isinstance(empty_take_gaps, Invalid):
        return empty_take_gaps
    # Split the history into segments that can be ordered separately. Cut it at the linearization point of each dequeue
    # that found the queue empty. The call above chose those points so that no element has to be in the queue then. So
    # every element can enter and leave the queue within one segment.
    gaps = sorted(set(empty_take_gaps.values()))
    segments: list[list[Element]] = [[] for _ in range(len(gaps) + 1)]
    for element in matching.elements:
        # The history is cut into segments at moments when the queue was empty. An enqueue that spans a cut could take
        # effect on either side. Always choose the last possible segment.
        #
        # This respects real time wherever the cuts are. If enqueue(X) ended before enqueue(Y) began, X cannot land in a
        # later segment than Y.
        segments[bisect_left(gaps, element.put_end)].append(element)
    # Event i gets the time 2 * i, so that 2 * i + 1 can stand for the moment between events i and i + 1.
    points = [(2 * gap + 1, _EMPTY_TAKE, 0, take) for take, gap in empty_take_gaps.items()]
    segment_starts = [0, *(2 * gap + 1 for gap in gaps)]
    rank = 0
    for segment_start, segment in problem.iter_with_budget(zip(segment_starts, segments, strict=True)):
        put_point = take_point = segment_start
        order = _order_elements_fifo(segment)
        if isinstance(order, tuple):
            return Invalid(problem.operations_at(list_insert_and_remove_op_indices(order)))
        for element in order:
            rank += 1
            # Linearize this enqueue as early as possible: once it and all enqueues ahead of it have been invoked. It
            # cannot have returned before then, because `order` respects real time.
            put_point = max(put_point, 2 * element.put_start)
            points.append((put_point, _PUT, rank, element.put))
            if element.take is not None:
                # Linearize this dequeue as early as possible: once it has been invoked, its element has been enqueued,
                # and the previous element has been dequeued. It cannot have returned before then, because `order`
                # respects real time.
                take_point = max(take_point, put_point, 2 * element.take_start)
                points.append((take_point, _TAKE, rank, element.take))
    points.sort()
    return Valid(problem.operations_at([index for _, _, _, index in points]))


def _order_elements_fifo(elements: list[Element]) -> list[Element] | tuple[Element, Element]:
    """Returns the elements in an order in which they could have passed through a FIFO queue.

    Element A must precede element B if A's enqueue ends before B's enqueue starts. The same holds for their dequeues.
    `Element` defines these start and end times. An element that is never dequeued counts as dequeued after the end of
    the history.

    If there is no valid order, returns a tuple of two elements that must each precede the other.
    """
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
        # Choose the next element to pass through the queue. Only two of the remaining elements need to be tried: A,
        # whose enqueue ends first, and B, whose dequeue ends first.
        #
        # - A can be next, unless B's dequeue ends before A's dequeue starts.
        # - B can be next, unless A's enqueue ends before B's enqueue starts.
        #
        # If neither can be next, then A was enqueued first but B was dequeued first, which violates FIFO order.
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
    - A dequeue finds the queue empty, although the queue was certainly non-empty for the whole duration of that
      dequeue.
    """
    if not isinstance(problem.model, UnorderedQueue):
        return GaveUp("the object is not an unordered queue")
    matching = match_removals_with_insertions(problem, problem.model)
    if not isinstance(matching, Matching):
        return matching
    empty_take_gaps = linearize_removals_that_found_empty(problem, matching)
    if isinstance(empty_take_gaps, Invalid):
        # A dequeue found the queue empty, although some element seems to have been in it. An indeterminate dequeue may
        # have removed that element. This function cannot tell, so it gives up and a slower search decides.
        if matching.info_takes:
            return GaveUp("indeterminate dequeues may have removed the missing elements")
        return empty_take_gaps
    # Build the linearization by giving each operation a time and sorting. Event i has the time 2 * i, so that odd times
    # lie between two events. On a tie, an element's enqueue sorts before its dequeue.
    #
    # Indeterminate dequeues are left out. They could only be needed to empty the queue for a dequeue that found it
    # empty, and the check above succeeded without them.
    points = [(2 * gap + 1, take, _EMPTY_TAKE, take) for take, gap in empty_take_gaps.items()]
    for element in matching.elements:
        # Enqueue each element as late as possible, and dequeue it as early as possible. This leaves the queue empty
        # whenever it can be, for the dequeues that found it empty. If the enqueue and the dequeue overlap, both take
        # effect at the same moment.
        if element.put_end < element.take_start:
            put_position = element.put_end
        else:
            put_position = max(element.put_start, element.take_start)
        points.append((2 * put_position, element.put, _PUT, element.put))
        if element.take is not None:
            points.append((2 * max(put_position, element.take_start), element.put, _TAKE, element.take))
    return Valid(problem.operations_at([index for *_, index in sorted(points)]))
