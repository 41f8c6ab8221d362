"""Matches each element of a queue or stack with the operations that insert and remove it.

An element is certainly present from the return of its insertion to the invocation of its removal. Outside all such
periods, the queue or stack may be empty.

The code uses these names:

- put: an enqueue or a push.
- take: a dequeue or a pop. An "empty take" found no element.
- span: the period in which an element is certainly present. An element whose put and take overlap has no span.
- gap: the time between two consecutive events. Gap i lies between events i and i + 1.
- free gap: a gap outside all spans.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Hashable, Iterable, Sequence

import msgspec

from ..history import INFO, freeze
from ..models.queues import ElementContainer
from ..search.problem import NEVER, Problem
from ..verdict import GaveUp, Invalid

END_OF_HISTORY = NEVER - 1
"""An event index after all real events, but before NEVER.

An element that is never removed is treated as if its dequeue or pop were invoked at this index.
"""


class Element(msgspec.Struct, gc=False):
    """An element of a queue or stack, with the operations that insert (put) and remove (take) it.

    The `start` and `end` fields bound when each operation took effect. They are normally its invocation and its return.
    But an element is inserted before it is removed, which can tighten two bounds:

    - The put ends no later than the take returns.
    - The take starts no earlier than the put is invoked.
    """

    put: int
    put_start: int
    put_end: int
    take: int | None = None  # None if the element is never taken.
    take_start: int = END_OF_HISTORY
    take_end: int = NEVER


class Matching(msgspec.Struct):
    """The operations on a queue or stack, sorted into three groups.

    `elements` pairs each insertion with the removal of the same element. `empty_takes` are the removals that found
    nothing. `info_takes` are the removals whose outcome is unknown.
    """

    elements: list[Element]
    empty_takes: list[int]
    # The indeterminate dequeues or pops, in invocation order. Each may have removed any element, or none.
    info_takes: list[int]

    def without_untaken_elements(self) -> Matching:
        return msgspec.structs.replace(
            self, elements=[element for element in self.elements if element.take is not None]
        )


def list_insert_and_remove_op_indices(elements: Iterable[Element]) -> list[int]:
    """Returns the indices of the operations that inserted or removed these elements."""
    indices = []
    for element in elements:
        indices.append(element.put)
        if element.take is not None:
            indices.append(element.take)
    return indices


def match_removals_with_insertions(problem: Problem, model: ElementContainer) -> Matching | Invalid | GaveUp:
    """Matches each removal from a queue or stack with the insertion of the same element.

    Gives up if an element was inserted twice. Returns Invalid if a removal has no possible insertion.
    """
    if model.init:
        return GaveUp("the initial value is not empty")
    puts: dict[Hashable, int] = {}
    takes: dict[Hashable, int] = {}
    matching = Matching([], [], [])
    invoked, returned = problem.invoked, problem.returned
    for index, op in problem.iter_with_budget(enumerate(problem.operations)):
        if op.f == model.puts:
            value = freeze(op.value)
            if value in puts:
                return GaveUp("an element was inserted by several operations")
            puts[value] = index
        elif op.type == INFO:
            matching.info_takes.append(index)
        elif model.is_empty_response(op):
            matching.empty_takes.append(index)
        else:
            value = freeze(op.result)
            if value in takes:
                return _check_duplicate_take(problem, model, [takes[value], index])
            takes[value] = index
    for value, index in takes.items():
        if value not in puts:
            return Invalid(problem.operations_at([index]))
        if returned[index] < invoked[puts[value]]:
            return Invalid(problem.operations_at([index, puts[value]]))
    for value, put in puts.items():
        take = takes.get(value)
        if take is not None:
            # The element was removed, so its insertion took effect before the removal returned, even if the insertion
            # is indeterminate.
            put_end = min(returned[put], returned[take])
            take_start = max(invoked[take], invoked[put])
            matching.elements.append(Element(put, invoked[put], put_end, take, take_start, returned[take]))
        elif returned[put] != NEVER:
            # No dequeue or pop returned this element, but its insertion was acknowledged, so it must be accounted for.
            #
            # If the insertion had an unknown outcome instead, the element could be ignored. No client saw it, so any
            # linearization stays legal without its insertion and its removal, if there was one.
            matching.elements.append(Element(put, invoked[put], returned[put]))
    matching.info_takes.sort(key=invoked.__getitem__)
    return matching


def _check_duplicate_take(problem: Problem, model: ElementContainer, takes: list[int]) -> Invalid | GaveUp:
    """Returns the outcome for a history in which the same value was removed twice from a queue or stack.

    If the value was inserted at most once, the outcome is Invalid. If it was inserted several times, both removals may
    be correct, and this algorithm gives up.
    """
    value = freeze(problem.operations[takes[0]].result)
    # Count how often the value was inserted in the whole history. The caller's own list of insertions may be
    # incomplete, because the caller stopped at the second removal.
    indexed_ops = problem.iter_with_budget(enumerate(problem.operations))
    puts = [index for index, op in indexed_ops if op.f == model.puts and freeze(op.value) == value]
    if len(puts) > 1:
        return GaveUp("an element was inserted by several operations")
    return Invalid(problem.operations_at([*puts, *takes]))


def assign_elements_to_indeterminate_removals(
    problem: Problem, matching: Matching, deadlines: dict[int, int]
) -> Matching:
    """Guesses which element each indeterminate dequeue or pop removed, and returns a new `Matching`.

    Some elements must have been removed by a certain deadline, although no operation returned them. For example, X is
    enqueued before Y, but only Y is dequeued. An indeterminate dequeue must then have removed X by the time Y was
    returned. `deadlines` holds these times, keyed by the index of the element's insertion.

    The guess is that the earliest indeterminate removal took the element with the earliest deadline, and so on.
    """
    needing_take = [element for element in matching.elements if element.put in deadlines]
    needing_take.sort(key=lambda element: deadlines[element.put])
    assigned: dict[int, Element] = {}
    for element, take in zip(needing_take, matching.info_takes, strict=False):
        take_start = max(problem.invoked[take], element.put_start)
        assigned[element.put] = msgspec.structs.replace(element, take=take, take_start=take_start, take_end=NEVER)
    return Matching([assigned.get(element.put, element) for element in matching.elements], matching.empty_takes, [])


def linearize_removals_that_found_empty(problem: Problem, matching: Matching) -> dict[int, int] | Invalid:
    """Chooses a linearization point for each dequeue or pop that found the container empty.

    The point is the first moment during that operation at which the container could be empty. Returns Invalid if there
    is no such moment. The evidence is the operation, and the elements that kept the container non-empty.
    """
    spans = _SpanUnion(matching.elements)
    gaps: dict[int, int] = {}
    for take in problem.iter_with_budget(matching.empty_takes):
        invoked, returned = problem.invoked[take], problem.returned[take]
        gap = spans.first_free_gap(invoked, returned)
        if gap is None:
            covering_elements = find_elements_keeping_queue_nonempty(matching.elements, invoked, returned)
            return Invalid(problem.operations_at([*list_insert_and_remove_op_indices(covering_elements), take]))
        gaps[take] = gap
    return gaps


class _SpanUnion:
    """The periods in which a queue or stack cannot have been empty, as sorted, disjoint intervals."""

    def __init__(self, elements: Sequence[Element]) -> None:
        self._starts: list[int] = []
        self._ends: list[int] = []
        spans = [(element.put_end, element.take_start) for element in elements if element.put_end < element.take_start]
        for start, end in sorted(spans):
            if self._ends and start <= self._ends[-1]:
                self._ends[-1] = max(self._ends[-1], end)
            else:
                self._starts.append(start)
                self._ends.append(end)

    def first_free_gap(self, start: int, end: int) -> int | None:
        """Returns the first moment from `start` to `end` at which the container could be empty, or else None."""
        interval = bisect_right(self._starts, start) - 1
        if interval >= 0 and start < self._ends[interval]:
            start = self._ends[interval]
        if start < end:
            return start
        return None


def list_definitely_present_elements(elements: Iterable[Element]) -> list[Element]:
    """Returns the elements whose insertion finished before their removal began, sorted by the end of the insertion."""
    with_span = [element for element in elements if element.put_end < element.take_start]
    return sorted(with_span, key=lambda element: element.put_end)


def find_elements_keeping_queue_nonempty(elements: Sequence[Element], start: int, end: int) -> list[Element]:
    """Returns a smallest set of elements that proves that the queue or stack was never empty from `start` to `end`.

    At every moment of that period, at least one of these elements must have been present. The caller must ensure that
    such a set exists.
    """
    candidates = list_definitely_present_elements(elements)
    cover: list[Element] = []
    next_candidate = 0
    while start < end:
        # The goal is to show, with as few elements as possible, that the queue or stack was never empty from `start` to
        # `end`. This is greedy interval covering. Of the elements that are certainly present at `start`, pick the one
        # that stays longest. Then advance `start` to the moment at which its removal begins.
        longest: Element | None = None
        while next_candidate < len(candidates) and candidates[next_candidate].put_end <= start:
            if longest is None or candidates[next_candidate].take_start > longest.take_start:
                longest = candidates[next_candidate]
            next_candidate += 1
        assert longest is not None
        cover.append(longest)
        start = longest.take_start
    return cover
