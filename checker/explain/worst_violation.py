"""Finds the most severe violation in the non-linearizable history of one key.

The first violation in a history is usually a stale read, but something worse may follow, such as a lost update. Reads
do not change the state, so they can safely be dropped or weakened. This module therefore checks simplified versions of
the history:

1. Drop all reads. If the history is still invalid, the updates contradict each other.
2. Drop all but the final reads. If they all miss an acknowledged update, that update was lost. This step is only for
   keys that `checker/fate/` cannot trace, such as those of a user-defined model.
3. Allow every read to return old data. If the history is now valid, stale reads are its only problem.

If the history is still invalid in step 3, the module looks for a read whose result was never correct, or for two reads
that contradict each other.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterable, Sequence
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from .. import algorithms
from ..budget import BudgetMeter
from ..fast.unique_value_registers import list_early_observers
from ..fate.classifier import LASTING, LOSSES, Case
from ..fate.evidence import has_enough_readers
from ..fate.record import RULE_BY_ANOMALY
from ..fate.trace import get_end
from ..history import FAIL, OK, Op, freeze
from ..models.base import NOTHING, Model
from ..models.lists import AppendList
from ..models.queues import ElementContainer
from ..models.registers import Register
from ..models.sets import GrowOnlySet
from ..models.user_model_validation import is_builtin_model
from ..search import problem_arrays
from ..search.problem import OpKind, Problem, can_affect_verdict
from ..search.problem_arrays import Int64Array, ProblemArrays
from ..subhistories import SelectedOperations
from ..verdict import Invalid, Outcome, Valid
from . import rules
from .first_nonlinearizable_event import make_op_indeterminate
from .register_value_lifetimes import BEFORE_ALL, NEVER

_MIN_OPS_FOR_ARRAYS = 10_000
"""The minimum number of operations for analyzing a register as arrays. Creating that many `Op` objects is slow."""


class WorstViolation(NamedTuple):
    """The most severe consistency violation in the history of one key."""

    rule: str | None
    """A kind of violation from `rules.py` that has this violation's severity, or None if the severity is unknown."""
    operations: Sequence[Op]
    """The part of the object's history that shows the violation."""
    evidence: Sequence[Op] = ()
    """The operations that a checking algorithm found to conflict within `operations`, if it reported any."""
    lost_from: int = NEVER
    """If an acknowledged update was lost, no read that starts at this event index or later sees that update."""
    case: Case | None = None
    """What became of the update that the violation is about."""


def find_worst_violation(
    model: Model,
    operations: Sequence[Op],
    evidence: Sequence[Op],
    meter: BudgetMeter,
    case: Case | None,
    *,
    is_traced: bool,
) -> WorstViolation:
    """Returns the most severe violation in the non-linearizable history of one object.

    `evidence` holds the operations that the checking algorithm blamed. `case` is the object's worst one, if any.
    """
    if case is not None and (
        case.anomaly in LOSSES or (case.anomaly in LASTING and not case.trace.has_unexpected_value)
    ):
        worst = _isolate_case(model, operations, case, meter)
    else:
        worst = _classify_violation(model, operations, meter, is_traced=is_traced)
        if case is not None and _can_explain(case, model, worst.rule):
            worst = _isolate_case(model, operations, case, meter)
        elif worst.rule == rules.STALE and is_traced:
            worst = worst._replace(rule=rules.STALE_OR_LOST)
    if not worst.operations:
        return worst._replace(operations=operations, evidence=evidence)
    return worst


def _can_explain(case: Case, model: Model, rule: str | None) -> bool:
    """Checks whether a violation of this kind may be a mere consequence of missed updates."""
    if isinstance(model, GrowOnlySet) and not case.trace.has_unexpected_value:
        return True  # A lagging replica may have any subset of the adds.
    return rule in {rules.STALE, None} or (rule == rules.NO_ORDER and isinstance(model, Register))


def _isolate_case(model: Model, operations: Sequence[Op], case: Case, meter: BudgetMeter) -> WorstViolation:
    """Drops the reads that would put an earlier and milder violation into the counterexample."""
    wrong = case.wrong[0].op
    lost_from = wrong.invoked if case.anomaly in LASTING else NEVER
    violation = WorstViolation(RULE_BY_ANOMALY[case.anomaly], (), lost_from=lost_from, case=case)
    is_first = all(get_end(miss.wrong[0].op) >= get_end(wrong) for miss in case.trace.misses)
    if is_first and case.anomaly not in LOSSES:
        return violation
    needed = {op.invoked for op in (*case.miss.proof, wrong)}
    subset = [
        op
        for op in operations
        if op.invoked in needed or (op.type == FAIL and not model.observes(op)) or not model.readonly(op)
    ]
    outcome = algorithms.check_object_linearizability(model, subset, meter, witness=False)
    if isinstance(outcome, Invalid):
        return violation._replace(operations=subset, evidence=outcome.evidence)
    return violation


def _classify_violation(
    model: Model, operations: Sequence[Op], meter: BudgetMeter, *, is_traced: bool
) -> WorstViolation:
    """Returns the most severe violation in the history of one key.

    The result lists the operations that show the violation. The list is empty if they could not be narrowed down.
    """
    if isinstance(operations, SelectedOperations) and operations.is_exact and len(operations) >= _MIN_OPS_FOR_ARRAYS:
        encoded = problem_arrays.encode_register_history_as_arrays(model, operations.columns)
        if encoded is not None:
            return _classify_large_register(model, operations, encoded, meter, is_traced=is_traced)
    if isinstance(model, ElementContainer):
        return _classify_queue_or_stack(model, operations)
    return _ReadAnalysis(model, operations, meter).classify(is_traced=is_traced)


class _ReadAnalysis:
    """Determines the kind of violation by rechecking an object's history with some of its reads left out."""

    def __init__(self, model: Model, operations: Sequence[Op], meter: BudgetMeter) -> None:
        self._model = model
        self._meter = meter
        self._reads = [
            op for op in operations if model.readonly(op) and can_affect_verdict(model, op) and op.returned is not None
        ]
        read_positions = {op.invoked for op in self._reads}
        self._updates = [op for op in operations if op.invoked not in read_positions]

    def classify(self, *, is_traced: bool) -> WorstViolation:
        """Returns the most severe violation, together with the operations that show it.

        An empty list of operations means that the history could not be narrowed down, so the whole history is needed.
        """
        if not self._reads:
            return WorstViolation(rules.NO_ORDER, ())
        is_collection = isinstance(self._model, AppendList | GrowOnlySet)
        with_stale_reads = self._check_allowing_stale(self._reads)
        if (
            isinstance(with_stale_reads, Invalid)
            and not is_collection
            and isinstance(self._check_updates_with_reads([]), Invalid)
        ):
            if isinstance(self._model, Register):
                return WorstViolation(rules.REPLACED_TWICE, self._updates)
            return WorstViolation(rules.NO_ORDER, self._updates)

        if not is_traced and (last_reads := self._find_reads_missing_update()):
            return WorstViolation(
                rules.LOST, self._combine_reads_with_updates(last_reads), lost_from=last_reads[0].invoked
            )

        if isinstance(with_stale_reads, Invalid):
            return self._classify_wrong_reads()
        if isinstance(with_stale_reads, Valid):
            return WorstViolation(rules.STALE, ())
        return WorstViolation(None, ())

    def _combine_reads_with_updates(self, reads: Iterable[Op]) -> list[Op]:
        return sorted([*self._updates, *reads], key=lambda op: op.invoked)

    def _check_linearizability(self, operations: Sequence[Op]) -> Outcome:
        return algorithms.check_object_linearizability(self._model, operations, self._meter, witness=False)

    def _check_updates_with_reads(self, reads: Sequence[Op]) -> Outcome:
        """Checks the linearizability of all updates together with the given reads."""
        return self._check_linearizability(self._combine_reads_with_updates(reads))

    def _check_with_optional_updates(self, reads: Sequence[Op]) -> Outcome:
        """Checks the linearizability of `reads` and all updates, but allows any update to be delayed or lost.

        To allow that, every acknowledged update is treated as indeterminate.
        """
        read_positions = {op.invoked for op in reads}
        operations = self._combine_reads_with_updates(reads)
        for index, op in enumerate(operations):
            if op.type == OK and op.invoked not in read_positions:
                operations[index] = make_op_indeterminate(op)
        return self._check_linearizability(operations)

    def _check_allowing_stale(self, reads: Sequence[Op]) -> Outcome:
        """Checks the linearizability of `reads` and all updates, but allows the reads to be stale.

        To allow that, each read is invoked as early as it could have seen its result.
        """
        starts = [0] * len(reads)
        if is_builtin_model(self._model):
            # Hundreds of concurrent reads would be too many for the searches. Of equal reads, only the first to return
            # matters: the others can take effect with it.
            latest_first = Problem(self._model, sorted(reads, key=get_end, reverse=True))
            reads = list(dict(zip(latest_first.classes, latest_first.operations, strict=True)).values())
            starts = self._list_earliest_starts(reads)
        # Two events must not share a position, so each read's invocation moves all later events on by one.
        moved = sorted(zip(starts, (op.invoked for op in reads), strict=True))
        read_invocations = {invoked: start + index for index, (start, invoked) in enumerate(moved)}
        starts.sort()
        operations = []
        for op in self._combine_reads_with_updates(reads):
            returned = op.returned
            if returned is not None:
                returned += bisect_right(starts, returned)
            invoked = read_invocations.get(op.invoked, op.invoked + bisect_right(starts, op.invoked))
            operations.append(replace(op, invoked=invoked, returned=returned))
        operations.sort(key=lambda op: op.invoked)
        return self._check_linearizability(operations)

    def _list_earliest_starts(self, reads: Sequence[Op]) -> list[int]:
        """Returns for each read the invocation of the first update that can produce its result, or else 0."""
        model, updates = self._model, Problem(self._model, self._updates)
        first_invocations: dict[object, int] = {}
        for invoked, effect in zip(updates.invoked, updates.effects, strict=True):
            if effect is None:
                return [0] * len(reads)
            first_invocations[effect.produces] = min(invoked, first_invocations.get(effect.produces, invoked))
        return [
            min(op.invoked, first_invocations.get(effect.requires, 0))
            if (effect := model.effect(op)) and effect.requires is not NOTHING and model.step(model.init, op) is None
            else 0
            for op in reads
        ]

    def _find_reads_missing_update(self) -> Sequence[Op]:
        """Looks for a lost update: the final reads all return the same result, which misses an acknowledged update.

        Returns those reads, or an empty list if they show no loss.
        """
        results = [self._get_read_result(op) for op in self._reads]
        run_start = len(results) - 1
        while run_start > 0 and results[run_start - 1] == results[-1]:
            run_start -= 1
        final_run = self._reads[run_start:]

        acknowledgements = (op.returned for op in self._updates if op.returned is not None and op.type == OK)
        last_acknowledgement = max(acknowledgements, default=BEFORE_ALL)
        late_reads = [op for op in final_run if op.invoked > last_acknowledgement]
        if (
            has_enough_readers([op.process for op in late_reads], (op.process for op in self._reads))
            and isinstance(self._check_updates_with_reads(late_reads), Invalid)
            # Confirm that a lost update is the cause. If it is, the reads become linearizable once the checker is
            # allowed to leave out acknowledged updates.
            and isinstance(self._check_with_optional_updates(late_reads), Valid)
        ):
            return final_run
        return []

    def _get_read_result(self, read: Op) -> object:
        effect = self._model.effect(read)
        if effect is None:
            return freeze(read.result)
        return effect.requires

    def _classify_wrong_reads(self) -> WorstViolation:
        """Finds one read whose result was never correct, or two reads that contradict each other."""
        reads = sorted(self._reads, key=lambda op: op.returned or 0)
        index = self._bisect_reads(reads)
        wrong_read = reads[index]
        if isinstance(self._check_allowing_stale([wrong_read]), Invalid):
            return WorstViolation(rules.INVENTED, self._combine_reads_with_updates([wrong_read]))
        pair = [reads[self._bisect_reads(reads[:index], wrong_read)], wrong_read]
        if isinstance(self._check_allowing_stale(pair), Invalid):
            return WorstViolation(rules.NO_ORDER, self._combine_reads_with_updates(pair))
        return WorstViolation(rules.NO_ORDER, ())

    def _bisect_reads(self, reads: Sequence[Op], *extra_reads: Op) -> int:
        """Returns the index of the first read whose result cannot be explained even as a stale read.

        Bisects over prefixes of `reads`. Each prefix is checked together with all updates and `extra_reads`.
        """

        def is_invalid_up_to(index: int) -> bool:
            return isinstance(self._check_allowing_stale([*reads[: index + 1], *extra_reads]), Invalid)

        return bisect_left(range(len(reads) - 1), True, key=is_invalid_up_to)


def _classify_queue_or_stack(model: ElementContainer, operations: Sequence[Op]) -> WorstViolation:
    """Looks for an element of a queue or stack that was lost, or that was removed although it was not present."""
    ops_by_element: dict[Hashable, list[Op]] = {}
    for op in operations:
        if op.f == model.puts:
            ops_by_element.setdefault(freeze(op.value), []).append(op)
        elif op.type == OK and op.result is not None:
            ops_by_element.setdefault(freeze(op.result), []).append(op)
    empty_takes = [op for op in operations if model.is_empty_response(op)]
    has_indeterminate_take = any(op.f == model.takes and op.returned is None for op in operations)

    worst = WorstViolation(None, ())
    for element, element_ops in ops_by_element.items():
        take_returns = sorted(op.returned or 0 for op in element_ops if op.f == model.takes)
        puts = [op for op in element_ops if op.f == model.puts and op.type != FAIL]
        if not take_returns and not has_indeterminate_take and puts and puts[0].type == OK:
            later_empty_takes = [op for op in empty_takes if op.invoked > (puts[0].returned or 0)]
            if has_enough_readers([op.process for op in later_empty_takes], (op.process for op in empty_takes)):
                return WorstViolation(rules.LOST, [puts[0], *later_empty_takes])
        put_invocations = [BEFORE_ALL] * model.init.count(element) + [op.invoked for op in puts]
        is_taken_too_often = len(take_returns) > len(put_invocations)
        is_taken_too_early = any(end < start for end, start in zip(take_returns, put_invocations, strict=False))
        if worst.rule is None and (is_taken_too_often or is_taken_too_early):
            # Remember this violation but keep looking: if another element was lost, that is worse and is reported
            # instead.
            worst = WorstViolation(rules.INVENTED, element_ops)
    return worst


def _classify_large_register(
    model: Model, selection: SelectedOperations, encoded: ProblemArrays, meter: BudgetMeter, *, is_traced: bool
) -> WorstViolation:
    """Finds the most severe violation in a register with many operations. Works on NumPy arrays for speed."""
    reads = np.flatnonzero(encoded.kinds == OpKind.READER)
    is_update = encoded.kinds != OpKind.READER
    observed = encoded.requires[reads]

    def check_with_reads(rule: str, chosen_reads: Int64Array) -> WorstViolation | None:
        """Checks the history again, keeping all updates but only the reads in `chosen_reads`.

        If that smaller history is still invalid, returns a violation labeled with `rule`. Otherwise returns None.
        """
        is_included = np.ones(len(selection), np.bool_)
        is_included[encoded.rows[np.setdiff1d(reads, chosen_reads)]] = False
        subset = SelectedOperations(selection.history_columns, {}, selection.rows[is_included])
        outcome = algorithms.check_object_linearizability(model, subset, meter, witness=False)
        if not isinstance(outcome, Invalid):
            return None
        if rule == rules.LOST:
            return WorstViolation(rule, subset, outcome.evidence, lost_from=int(encoded.invoked[chosen_reads[0]]))
        return WorstViolation(rule, subset, outcome.evidence)

    worst = check_with_reads(rules.REPLACED_TWICE, reads[:0])
    if worst is None and len(reads) and not is_traced:
        # Look for a lost write. The sign is that the final reads all return the same old value, although some of them
        # began after every write was acknowledged.
        final_run = reads[np.flatnonzero(observed != observed[-1]).max(initial=-1) + 1 :]
        last_acknowledgement = encoded.returned[is_update & (encoded.returned != NEVER)].max(initial=BEFORE_ALL)
        late_reads = final_run[encoded.invoked[final_run] > last_acknowledgement]
        processes = selection.columns.process[encoded.rows]
        if has_enough_readers(processes[late_reads].tolist(), processes[reads].tolist()):
            worst = check_with_reads(rules.LOST, final_run)
    if worst is None and len(reads):
        unexplained_reads = np.intersect1d(reads, list_early_observers(encoded))
        if len(unexplained_reads):
            worst = check_with_reads(rules.INVENTED, unexplained_reads[:1])
    return worst or WorstViolation(rules.STALE, ())
