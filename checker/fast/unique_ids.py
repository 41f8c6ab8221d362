"""Checks a generator of unique identifiers, whose history is valid if and only if no identifier was returned twice."""

from __future__ import annotations

from collections.abc import Hashable

from ..history import freeze
from ..models.services import UniqueIds
from ..search.problem import Problem
from ..verdict import GaveUp, Invalid, Outcome, Valid


def check_unique_id_history(problem: Problem) -> Outcome:
    """Checks a generator of unique identifiers. The order of the operations does not matter."""
    if not isinstance(problem.model, UniqueIds):
        return GaveUp("the object is not an ID generator")
    op_by_identifier: dict[Hashable, int] = {}
    for index in problem.iter_with_budget(sorted(range(len(problem)), key=problem.invoked.__getitem__)):
        first = op_by_identifier.setdefault(freeze(problem.operations[index].result), index)
        if first != index:
            return Invalid(problem.operations_at([first, index]))
    return Valid(problem.operations_at(list(op_by_identifier.values())))
