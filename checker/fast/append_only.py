"""Checks append-only lists and grow-only sets whose reads return all elements, in time linear in the size of the reads.

The results of the reads dictate the order of the operations. For example, reads of [1] and [1, 2] force the order
append(1), read [1], append(2), read [1, 2]. It only remains to check that this order respects real time.

Every list that is read must be a prefix of the longest one, and the sets that are read must form a chain under
inclusion. This forces a single sequence of *levels*: the reads of the smallest content, then the updates that insert
the elements that the next content adds, then the reads of that content, and so on. In a list, each of these updates is
a level of its own. The updates whose elements are never read come after all reads.

Within a level, operations are ordered by invocation. The resulting order is a linearization if and only if no operation
returned before an operation of an earlier level was invoked, which one pass decides by tracking the latest invocation
so far. The algorithm is exact if each element that is read was inserted only once.

An info update whose element was read has taken effect, and it has no return that constrains its position. An info
update whose element was never read is dropped (reduction 5 in `search/encode_operations_as_integers.py`). Every read
after it would contain the element, so it can only come after all reads, where it can as well be left out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable

from ..history import freeze
from ..models.lists import AppendList
from ..models.sets import GrowOnlySet, get_elements_returned_by_read
from ..search.encode_operations_as_integers import NEVER, Problem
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
    """Splits the operations into alternating groups (levels) of updates and reads, in the only possible order.

    For example, reads of [1] and [1, 2] give: append(1), the reads of [1], append(2), the reads of [1, 2].
    """
    model = problem.model
    is_set = isinstance(model, GrowOnlySet)
    previous_content = tuple(model.init)
    if is_set and not inserts.keys().isdisjoint(previous_content):
        return GaveUp("an added element was already in the initial value")
    levels: list[list[int]] = [[]]
    previous_read: list[int] = []  # This list stays empty until the first read has been processed.
    occurrences: Counter[Hashable] = Counter()
    for read in sorted(reads, key=lambda index: (len(reads[index]), problem.invoked[index])):
        content = reads[read]
        # `additions` gets the elements that this read has and the previous read lacks, as a sequence of groups.
        # The groups must have been inserted in this order, but within a group any order is possible.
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
            levels.append([insert for element in elements for insert in inserts[element]])
            levels.append([])  # Start a new group for the reads that follow these updates.
        levels[-1].append(read)
        previous_content = content
        previous_read = [read]
    if any(len(inserts[element]) > 1 for element in occurrences):
        return GaveUp("an element that was read was inserted by several operations")
    unread_inserts = [insert for element in inserts.keys() - occurrences.keys() for insert in inserts[element]]
    levels.append([insert for insert in unread_inserts if problem.returned[insert] != NEVER])
    return levels


def _linearize_levels(problem: Problem, levels: list[list[int]]) -> Valid | Invalid:
    """Builds a linearization by joining `levels`, which are groups of operations that must take effect in turn.

    Returns Invalid if an operation returned before an operation of an earlier group was invoked.
    """
    invoked, returned = problem.invoked, problem.returned
    order: list[int] = []
    # Of all operations in the earlier groups, the one that was invoked last.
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
