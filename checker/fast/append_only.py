"""Lists and sets that only grow and are read whole: decided in time linear in the size of the reads.

All lists that are read must be prefixes of the longest one, all sets must form a chain under inclusion. So there is one forced sequence of
levels: reads of the smallest content, the updates that put in what the next one holds besides (in a list one after the other, with the
reads between them), reads of that, and so on; the updates of what nobody read come after all reads. An order is right if and only if no
operation returned before one of an earlier level was invoked, so one pass with the greatest invocation so far decides (operations of
one level in the order of their invocations). Exact for elements that were put in once.

Unanswered updates: one whose element was read took effect, and has no return to obey; one whose element was never read is
dropped (reduction 5: after it every read would hold the element, so it may stand last or be left out).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable

from ..history import freeze
from ..models.lists import AppendList
from ..models.sets import GrowOnlySet, read_elements
from ..search.problem import NEVER, Problem
from ..verdict import GaveUp, Invalid, Outcome, Valid

_Contents = dict[int, tuple[Hashable, ...]]
"""What each read gave."""


def decide(problem: Problem) -> Outcome:
    """Decides the problem of a list or set that only grows, or gives up where an element that was read was put in twice."""
    if not isinstance(problem.model, AppendList | GrowOnlySet):
        return GaveUp("the object is no list or set that only grows")
    puts: dict[Hashable, list[int]] = {}
    reads: _Contents = {}
    for number, op in problem.iter_with_budget(enumerate(problem.operations)):
        if op.f == "read":
            reads[number] = read_elements(op)
        else:
            puts.setdefault(freeze(op.value), []).append(number)
    levels = _levels(problem, puts, reads)
    return levels if isinstance(levels, Invalid | GaveUp) else _in_levels(problem, levels)


def _levels(problem: Problem, puts: dict[Hashable, list[int]], reads: _Contents) -> list[list[int]] | Invalid | GaveUp:
    """The forced sequence: operations level by level."""
    model = problem.model
    is_set = isinstance(model, GrowOnlySet)
    seen = tuple(model.init)
    if is_set and not puts.keys().isdisjoint(seen):
        return GaveUp("an element was added that was there from the beginning on")
    levels: list[list[int]] = [[]]
    previous: list[int] = []
    times: Counter[Hashable] = Counter()
    for number in sorted(reads, key=lambda each: (len(reads[each]), problem.invoked[each])):
        now = reads[number]
        if is_set:
            if len(set(now)) < len(now):
                return Invalid(problem.operations_at([number]))
            more = set(now).difference(seen)
            fits, added = len(now) == len(seen) + len(more), [more] if more else []
        else:
            fits, added = now[: len(seen)] == seen, [{element} for element in now[len(seen) :]]
        if not fits:
            return Invalid(problem.operations_at([*previous, number]))
        for together in added:
            times.update(together)
            for element in together:
                if times[element] > len(puts.get(element, ())):
                    return Invalid(problem.operations_at([*puts.get(element, ()), number]))
            levels += [[put for element in together for put in puts[element]], []]
        levels[-1].append(number)
        seen, previous = now, [number]
    if any(len(puts[element]) > 1 for element in times):
        return GaveUp("an element that was read was put in by several operations")
    unread = [put for element in puts.keys() - times.keys() for put in puts[element]]
    return [*levels, [put for put in unread if problem.returned[put] != NEVER]]


def _in_levels(problem: Problem, levels: list[list[int]]) -> Valid | Invalid:
    """The forced sequence as an order, if it is one: one pass with the operation invoked last so far."""
    invoked, returned = problem.invoked, problem.returned
    order: list[int] = []
    latest: int | None = None
    for level in levels:
        level.sort(key=invoked.__getitem__)
        if latest is not None:
            early = min(level, key=returned.__getitem__, default=latest)
            if returned[early] < invoked[latest]:
                return Invalid(problem.operations_at([early, latest]))
        if level and (latest is None or invoked[level[-1]] > invoked[latest]):
            latest = level[-1]
        order += level
    return Valid(problem.operations_at(order))
