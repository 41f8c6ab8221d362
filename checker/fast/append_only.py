"""Checks the linearizability of append-only lists and grow-only sets whose reads return all elements.

No search is needed, because the results of the reads dictate the order of the operations. For example, reads of [1] and
[1, 2] force the order append(1), read [1], append(2), read [1, 2]. The history is linearizable if and only if this
order exists and respects real time.

The algorithm requires that each element that is read was inserted only once. It takes time linear in the total size of
the reads.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable

from ..history import freeze
from ..models.lists import AppendList
from ..models.sets import GrowOnlySet, get_elements_returned_by_read
from ..search.problem import NEVER, Problem
from ..verdict import GaveUp, Invalid, Outcome, Valid

_Content = tuple[Hashable, ...]
"""The elements that a read returned."""


def check_append_only_history(problem: Problem) -> Outcome:
    """Checks an append-only list or a grow-only set. Gives up if an element that was read was inserted twice."""
    if not isinstance(problem.model, AppendList | GrowOnlySet):
        return GaveUp("the object is not an append-only list or a grow-only set")
    inserts: dict[Hashable, list[int]] = {}
    reads: dict[int, _Content] = {}
    for index, op in problem.iter_with_budget(enumerate(problem.operations)):
        if op.f == "read":
            reads[index] = get_elements_returned_by_read(op)
        else:
            inserts.setdefault(freeze(op.value), []).append(index)
    levels = _build_levels(problem, inserts, reads)
    if isinstance(levels, Invalid | GaveUp):
        return levels
    return _linearize_levels(problem, levels)


def _build_levels(
    problem: Problem, inserts: dict[Hashable, list[int]], reads: dict[int, _Content]
) -> list[list[int]] | Invalid | GaveUp:
    """Splits the operations into groups (levels) that must take effect one after another.

    Groups of updates alternate with groups of reads. For example, reads of [1] and [1, 2] give four groups: append(1),
    the reads of [1], append(2), the reads of [1, 2].
    """
    model = problem.model
    is_set = isinstance(model, GrowOnlySet)
    previous_content = tuple(model.init)
    if is_set and not inserts.keys().isdisjoint(previous_content):
        return GaveUp("an added element was already in the initial value")
    levels: list[list[int]] = [[]]
    previous_read: list[int] = []  # Holds the index of the previous read, or nothing before the first read.
    occurrences: Counter[Hashable] = Counter()
    # Visit the reads from shortest to longest. Elements are never removed, so each read must extend the previous one.
    for read in sorted(reads, key=lambda index: (len(reads[index]), problem.invoked[index])):
        content = reads[read]
        # `additions` holds the elements that are new in this read, in the order in which they must have been inserted.
        # For a list that gained 2 and 3, it is [{2}, {3}]. For a set it is [{2, 3}], because either may have come
        # first.
        additions: list[set[Hashable]] = []
        if is_set:
            if len(set(content)) < len(content):
                return Invalid(problem.operations_at([read]))
            new_elements = set(content).difference(previous_content)
            extends_previous = len(content) == len(previous_content) + len(new_elements)
            if new_elements:
                additions.append(new_elements)
        else:
            extends_previous = content[: len(previous_content)] == previous_content
            additions = [{element} for element in content[len(previous_content) :]]
        if not extends_previous:
            return Invalid(problem.operations_at([*previous_read, read]))
        for elements in additions:
            occurrences.update(elements)
            for element in elements:
                if occurrences[element] > len(inserts.get(element, ())):
                    return Invalid(problem.operations_at([*inserts.get(element, ()), read]))
            # A read returned these elements, so the operations that added them took effect, even the indeterminate
            # ones. An indeterminate operation may have done so at any time after its invocation.
            levels.append([insert for element in elements for insert in inserts[element]])
            levels.append([])  # Start a new group for the reads that follow these updates.
        levels[-1].append(read)
        previous_content = content
        previous_read = [read]
    if any(len(inserts[element]) > 1 for element in occurrences):
        return GaveUp("an element that was read was inserted by several operations")
    # The last group holds the inserts whose element was never read. They must follow all reads, or a read would have
    # returned the element. Those with an unknown outcome are left out, because they may never have taken effect (see
    # "reduction 5" in `search/problem.py`).
    unread_inserts = [insert for element in inserts.keys() - occurrences.keys() for insert in inserts[element]]
    levels.append([insert for insert in unread_inserts if problem.returned[insert] != NEVER])
    return levels


def _linearize_levels(problem: Problem, levels: list[list[int]]) -> Valid | Invalid:
    """Concatenates groups of operations (`levels`) into one linearization, and checks that it respects real time.

    The groups must take effect in the given order. Within a group, operations are sorted by invocation. Returns Invalid
    if real time requires an operation of a later group to precede one of an earlier group.
    """
    invoked, returned = problem.invoked, problem.returned
    order: list[int] = []
    # The most recently invoked operation among those that are already in `order`.
    last_invoked: int | None = None
    for level in levels:
        level.sort(key=invoked.__getitem__)
        if last_invoked is not None:
            first_returned = min(level, key=returned.__getitem__, default=last_invoked)
            if returned[first_returned] < invoked[last_invoked]:
                return Invalid(problem.operations_at([first_returned, last_invoked]))
        if level and (last_invoked is None or invoked[level[-1]] > invoked[last_invoked]):
            last_invoked = level[-1]
        order += level
    return Valid(problem.operations_at(order))
