"""Checks the history of a lock with an owner by sorting its critical sections.

A *critical section* consists of one holder's operations from the acquire of a free lock to the release that frees it.
While a holder has the lock, every operation of another holder is illegal. The operations of one holder are sequential
(otherwise the algorithm gives up). So a critical section is contiguous in every linearization, and a linearization is
an order of critical sections.

Section i must precede section j if and only if i's acquire returned before j's release was invoked. These two events
are the earliest return in i and the latest invocation in j, so the theorem in `unique_value_registers.py` applies
(Gibbons & Korach 1997): the history is linearizable if and only if no two sections must each precede the other.

A section without a release must come last. An info release is assumed to have taken effect, because closing its section
can only help. An info acquire is left out, because no operation of its holder follows it. Fencing tokens determine the
order of the sections, so with tokens only that one order has to be checked.
"""

from __future__ import annotations

from collections.abc import Hashable
from itertools import pairwise

import msgspec

from ..history import freeze
from ..models.locks import FencingLock, OwnerLock, ReentrantLock, get_lock_client_id
from ..search.encode_operations_as_integers import NEVER, Problem
from ..verdict import GaveUp, Invalid, Outcome, Valid


class _CriticalSection(msgspec.Struct):
    """The operations of one holder, from acquiring the lock to releasing it or to the end of the history."""

    ops: list[int]
    earliest_return: int  # This is the position at which the first acquire returned.
    # The event index at which the final release was invoked, or NEVER if the lock was not released.
    latest_invocation: int = NEVER

    @property
    def zone_key(self) -> tuple[int, bool]:
        """Returns a sort key that puts the lock's critical sections into the order in which they can have happened.

        If any order of the sections respects real time, the sorted order does, so no other order needs to be tried.
        `unique_value_registers.py` sorts by the same key, and has the proof.
        """
        return min(self.earliest_return, self.latest_invocation), self.earliest_return < self.latest_invocation


def check_lock_history(problem: Problem) -> Outcome:
    """Checks a lock with an owner. Gives up if two operations of one holder overlap."""
    model = problem.model
    if not isinstance(model, OwnerLock | FencingLock):
        return GaveUp("the object is not a lock with an owner")
    if model.init not in ((), ((), None)):
        return GaveUp("the lock was not initially free and unused")
    ops_by_holder: dict[Hashable, list[int]] = {}
    for index in problem.iter_with_budget(sorted(range(len(problem)), key=problem.invoked.__getitem__)):
        op = problem.operations[index]
        if isinstance(model, FencingLock):
            ops_by_holder.setdefault(op.process, []).append(index)
        else:
            ops_by_holder.setdefault(get_lock_client_id(op), []).append(index)
    sections: list[_CriticalSection] = []
    for holder_ops in ops_by_holder.values():
        holder_sections = _split_into_critical_sections(problem, holder_ops, reentrant=isinstance(model, ReentrantLock))
        if isinstance(holder_sections, Invalid | GaveUp):
            return holder_sections
        sections += holder_sections
    unreleased = [section for section in sections if section.latest_invocation == NEVER]
    if len(unreleased) > 1:
        return Invalid(problem.operations_at([section.ops[0] for section in unreleased[:2]]))
    if isinstance(model, FencingLock):
        sections.sort(key=lambda section: int(problem.operations[section.ops[0]].result))
        for earlier, later in pairwise(section.ops[0] for section in sections):
            if freeze(problem.operations[earlier].result) == freeze(problem.operations[later].result):
                return Invalid(problem.operations_at([earlier, later]))
    else:
        sections.sort(key=lambda section: section.zone_key)
    return _linearize_critical_sections(problem, sections)


def _split_into_critical_sections(
    problem: Problem, holder_ops: list[int], *, reentrant: bool
) -> list[_CriticalSection] | Invalid | GaveUp:
    """Splits the operations of one holder, given in invocation order, into critical sections."""
    if any(problem.invoked[later] < problem.returned[earlier] for earlier, later in pairwise(holder_ops)):
        return GaveUp("operations of one holder overlap")
    sections: list[_CriticalSection] = []
    hold_count = 0
    for index in holder_ops:
        is_info = problem.returned[index] == NEVER
        if problem.operations[index].f == "acquire":
            if is_info:
                continue
            if hold_count and not reentrant:
                return Invalid(problem.operations_at([sections[-1].ops[0], index]))
            if not hold_count:
                sections.append(_CriticalSection([], problem.returned[index]))
            sections[-1].ops.append(index)
            hold_count += 1
        elif hold_count:
            sections[-1].ops.append(index)
            hold_count -= 1
            if not hold_count:
                sections[-1].latest_invocation = problem.invoked[index]
        elif not is_info:  # The holder released a lock that it did not hold.
            evidence = [index]
            if sections:
                evidence = [*sections[-1].ops, index]
            return Invalid(problem.operations_at(evidence))
    return sections


def _linearize_critical_sections(problem: Problem, sections: list[_CriticalSection]) -> Valid | Invalid:
    """Builds a linearization by joining the lock's critical sections, which must be sorted by time.

    Returns Invalid if two sections overlap. The evidence is the first and the last operation of both.
    """
    released_last: _CriticalSection | None = None
    for section in sections:
        if released_last is not None and section.earliest_return < released_last.latest_invocation:
            evidence = [released_last.ops[0], released_last.ops[-1], section.ops[0], section.ops[-1]]
            return Invalid(problem.operations_at(list(dict.fromkeys(evidence))))
        if released_last is None or section.latest_invocation > released_last.latest_invocation:
            released_last = section
    return Valid(problem.operations_at([index for section in sections for index in section.ops]))
