"""Checks the linearizability of a lock that only its holder may release, by sorting its critical sections.

A critical section is one client's operations from acquiring the free lock to releasing it. No other client's operation
can succeed in between. So finding a linearization means finding an order of the critical sections.

Section A must precede section B if A's acquire returned before B's release was invoked. The history is linearizable if
and only if no two sections must each precede the other. This is the theorem of Gibbons & Korach 1997, which is proved
in `unique_value_registers.py`.

The rule above assumes that each client runs one operation at a time. Only then is the acquire sure to be the first
operation of its section to return, and the release the last to be invoked. The algorithm gives up if a client's
operations overlap.
"""

from __future__ import annotations

from collections.abc import Hashable
from itertools import pairwise

import msgspec

from ..history import freeze
from ..models.locks import FencingLock, OwnerLock, ReentrantLock, get_lock_client_id
from ..search.problem import NEVER, Problem
from ..verdict import GaveUp, Invalid, Outcome, Valid


class _CriticalSection(msgspec.Struct):
    """The operations of one holder, from acquiring the lock to releasing it or to the end of the history."""

    ops: list[int]
    earliest_return: int  # The event index at which the first acquire returned.
    # The event index at which the final release was invoked, or NEVER if the lock was not released.
    latest_invocation: int = NEVER

    @property
    def zone_key(self) -> tuple[int, bool]:
        """Returns a sort key: the time at which the acquire returned or the release began, whichever is earlier.

        Sorting the critical sections by this key gives an order that respects real time, if any order does. So no other
        order needs checking. The proof is in `unique_value_registers.py`.
        """
        return min(self.earliest_return, self.latest_invocation), self.earliest_return < self.latest_invocation


def check_lock_history(problem: Problem) -> Outcome:
    """Checks the linearizability of a lock that only its holder may release.

    Returns `GaveUp` (no verdict) if two operations of the same client overlap in time.
    """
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
    # A critical section that never releases the lock must come last, so there can be at most one.
    unreleased = [section for section in sections if section.latest_invocation == NEVER]
    if len(unreleased) > 1:
        return Invalid(problem.operations_at([section.ops[0] for section in unreleased[:2]]))
    if isinstance(model, FencingLock):
        # Fencing tokens must increase, so the only possible order of the critical sections is by token.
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
    """Splits one client's lock operations, given in invocation order, into critical sections."""
    if any(problem.invoked[later] < problem.returned[earlier] for earlier, later in pairwise(holder_ops)):
        return GaveUp("operations of one holder overlap")
    sections: list[_CriticalSection] = []
    hold_count = 0
    for index in holder_ops:
        is_info = problem.returned[index] == NEVER
        if problem.operations[index].f == "acquire":
            # Assume that an acquire with an unknown outcome never took effect. This cannot cause a false violation,
            # because holding the lock could only block other clients. This client does not need the lock either,
            # because it has no later operation. (That would overlap the unfinished acquire, and overlaps were
            # ruled out above.)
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
            # A release with an unknown outcome is assumed to have taken effect. This cannot cause a false violation,
            # because freeing the lock only makes it easier for other clients to acquire it.
            hold_count -= 1
            if not hold_count:
                sections[-1].latest_invocation = problem.invoked[index]
        elif not is_info:  # The client successfully released a lock that it did not hold.
            evidence = [index]
            if sections:
                evidence = [*sections[-1].ops, index]
            return Invalid(problem.operations_at(evidence))
    return sections


def _linearize_critical_sections(problem: Problem, sections: list[_CriticalSection]) -> Valid | Invalid:
    """Builds a linearization by concatenating the lock's critical sections in the given order.

    Returns Invalid if this order contradicts real time. That is the case if A is listed before B, but B's acquire
    returned before A's release began. The result then lists the first and the last operation of both sections.
    """
    released_last: _CriticalSection | None = None
    for section in sections:
        if released_last is not None and section.earliest_return < released_last.latest_invocation:
            evidence = [released_last.ops[0], released_last.ops[-1], section.ops[0], section.ops[-1]]
            return Invalid(problem.operations_at(list(dict.fromkeys(evidence))))
        if released_last is None or section.latest_invocation > released_last.latest_invocation:
            released_last = section
    return Valid(problem.operations_at([index for section in sections for index in section.ops]))
