"""Finds the first event that makes a history non-linearizable, by checking prefixes of the history.

An algorithm that rejects a history also reports some conflicting operations, called the evidence. The last return among
them is a good guess at the first bad event. Two checks confirm the guess: the history must be invalid up to that event,
and valid just before it. If the guess is wrong, the search falls back on bisection.

Terms used throughout this package:

- A "position" is the number of an event in the history.
- The "impossible" operation is the first one whose response cannot be linearized.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Hashable, Sequence
from typing import NamedTuple

import msgspec

from .. import algorithms
from ..budget import BudgetMeter
from ..fate.trace import get_end
from ..history import FAIL, INFO, OK, Op
from ..models.base import Model
from ..search.problem import can_affect_verdict
from ..verdict import Invalid, Outcome, Valid

_MAX_STEPS_BACK = 3
"""How many times the search for the first violation may step back by a single return event.

Once a prefix of the history has proved invalid, the search guesses that it is valid without its last return. If that
guess keeps failing, bisection is faster.
"""


class FirstFailure(NamedTuple):
    """The first linearizability violation on one key, with the key's history up to and including that violation."""

    key: Hashable
    relevant: list[Op]
    """The operations of the object that can affect the verdict."""
    impossible: Op
    """The first operation whose return makes the history non-linearizable."""
    prefix: list[Op]
    """The history up to and including the return of `impossible`; see `truncate_history_at`."""
    evidence: tuple[Op, ...]
    """Operations that show that the prefix is invalid, if an algorithm provided any."""
    outcome_before: Outcome | None
    """The result of checking the history up to, but not including, the return of `impossible`."""
    window_start: int = -1
    """The event index up to which `prefix` is only an excerpt, or -1 if `prefix` is complete.

    An excerpt has only some of the operations that returned at or before this event.
    """

    @property
    def is_certain(self) -> bool:
        """True if this is proved to be the first violation, because the history before it was found linearizable."""
        return isinstance(self.outcome_before, Valid)


def truncate_history_at(model: Model, operations: Sequence[Op], end_position: int) -> list[Op]:
    """Cuts off the history after the event at `end_position`, and returns the remaining operations.

    An update that was still running at that point gets an unknown outcome. A running operation is dropped if it is a
    read, or if it is known to fail later.
    """
    prefix = []
    for op in operations:
        if op.invoked > end_position:
            continue
        if op.returned is None or op.returned <= end_position:
            prefix.append(op)
        elif op.type != FAIL:
            pending = make_op_indeterminate(op)
            # Keep an unfinished operation only if it might change the state. Decide that from the request alone,
            # because the response comes after the cut. For example, keep a dequeue even if it later finds the queue
            # empty.
            if not model.readonly(pending):
                prefix.append(pending)
    return prefix


def list_blind_writes_before_failure(model: Model, failure: FirstFailure) -> list[Op]:
    """Returns the updates that ignore the old state, and that finished before the impossible operation began."""
    start = failure.impossible.invoked
    return [op for op in failure.prefix if op.type == OK and get_end(op) < start and model.blind(op)]


def drop_history_before_write(model: Model, operations: Sequence[Op], write: Op) -> list[Op]:
    """Cuts off the history before a completed blind write, which erases the earlier states.

    If the whole history is linearizable, the rest is too, whatever state it starts from.
    """
    rest = []
    for op in operations:
        if op is write or op.invoked > get_end(write):
            rest.append(op)
        elif get_end(op) >= write.invoked and not model.readonly(op):
            rest.append(make_op_indeterminate(op))  # It may have taken effect before the write.
    return rest


def make_op_indeterminate(op: Op) -> Op:
    """Returns a copy of the operation without its response. The copy may take effect arbitrarily late, or never."""
    return msgspec.structs.replace(op, type=INFO, result=None, result_fields=None, error=None, returned=None)


def find_shortest_nonlinearizable_prefix(
    model: Model, key: Hashable, operations: Sequence[Op], evidence: Sequence[Op], meter: BudgetMeter
) -> FirstFailure:
    """Finds the shortest invalid prefix of a non-linearizable history.

    It is well defined because linearizability is prefix-closed (Herlihy & Wing 1990, section 2).
    """
    relevant = [op for op in operations if can_affect_verdict(model, op)]
    returns = sorted(op.returned for op in relevant if op.returned is not None)
    outcome_before: Outcome | None = None
    latest_evidence = tuple(evidence)

    def refute_prefix(end: int) -> int | None:
        nonlocal outcome_before, latest_evidence
        outcome = algorithms.check_object_linearizability(model, truncate_history_at(model, relevant, end), meter)
        if isinstance(outcome, Invalid):
            latest_evidence = outcome.evidence
            return find_last_return_position(latest_evidence)
        outcome_before = outcome
        return None

    end = returns[
        bisect_first_non_linearizable_return(returns, find_last_return_position(latest_evidence), refute_prefix)
    ]
    if outcome_before is None:
        outcome_before = algorithms.check_object_linearizability(
            model, truncate_history_at(model, relevant, end - 1), meter
        )
    return _build_failure(model, key, relevant, end, latest_evidence, outcome_before)


def bisect_first_non_linearizable_return(
    returns: Sequence[int], evidence_end: int, refute_prefix: Callable[[int], int | None]
) -> int:
    """Finds the first response that makes the history non-linearizable, and returns its index in `returns`.

    `returns` holds the event numbers of all responses, in order.

    The search bisects over prefixes of the history, but tries a guess first. `evidence_end` is the guessed event number
    of the violation, or -1 if there is no guess.

    `refute_prefix(n)` must check the history up to event n. It returns a new guess if that prefix is invalid, and None
    otherwise.
    """
    low, high = 0, len(returns) - 1
    steps_back = 0
    while low < high:
        middle = -1
        # The guessed position of the violation is usually right. Two checks can confirm it: the history up to that
        # event is invalid, and the history just before it is valid. Bisect only if the guess is wrong.
        if evidence_end >= 0:
            middle = bisect_left(returns, evidence_end)
        if middle == high and steps_back < _MAX_STEPS_BACK:
            middle = high - 1
            steps_back += 1
        elif not low <= middle < high:
            middle = (low + high) // 2
        prefix_evidence_end = refute_prefix(returns[middle + 1] - 1)
        if prefix_evidence_end is None:
            low = middle + 1
        else:
            high = middle
            evidence_end = prefix_evidence_end
    return high


def build_first_failure_record(
    model: Model, key: Hashable, operations: Sequence[Op], end_position: int, meter: BudgetMeter
) -> FirstFailure:
    """Builds the `FirstFailure` of a history that is known to become non-linearizable at `end_position`."""
    relevant = [op for op in operations if can_affect_verdict(model, op)]
    outcome_before = algorithms.check_object_linearizability(
        model, truncate_history_at(model, relevant, end_position - 1), meter
    )
    return _build_failure(model, key, relevant, end_position, (), outcome_before)


def _build_failure(
    model: Model, key: Hashable, relevant: list[Op], end: int, evidence: Sequence[Op], outcome_before: Outcome
) -> FirstFailure:
    impossible = next(op for op in relevant if op.returned == end)
    prefix = truncate_history_at(model, relevant, end)
    in_prefix = {op.invoked for op in prefix}
    if not all(op.invoked in in_prefix and (op.returned or 0) <= end for op in evidence):
        # Only the first violation is being explained. The operations that the checker blamed (`evidence`) extend beyond
        # it, so they may show a later violation instead. Do not use any of them.
        evidence = ()
    return FirstFailure(key, relevant, impossible, prefix, tuple(evidence), outcome_before)


def find_last_return_position(operations: Sequence[Op]) -> int:
    """Returns the position of the last return among the operations, or -1 if none of them returned."""
    return max((op.returned for op in operations if op.returned is not None), default=-1)
