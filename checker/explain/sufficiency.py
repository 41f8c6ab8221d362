"""Verifies that a verdict's counterexample proves the violation, and completes a short one that does not.

A set of operations is *sufficient* if it is invalid alone, and also together with all other requests, each with an
unknown outcome. The first test is too weak by itself: a read of 5 is invalid alone just because write(5) is left out.

The operations that have to be added are *supporting*. An example is the later read that shows the order of two appends.
Only this module sets `Verdict.core_is_sufficient`, so no explanation of any model has to be trusted.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from ..budget import Budget, BudgetMeter, OutOfBudgetError
from ..fate.classifier import compute_op_limit
from ..fate.data_types import TRANSACTION_MODELS
from ..history import INFO, History, Op, freeze
from ..models.base import Model
from ..ordered.model import Ordered
from ..questions import InputError
from ..subhistories import split_into_independent_objects
from ..verdict import INVALID, SUPPORTING, Verdict
from .first_nonlinearizable_event import make_op_indeterminate
from .violation_message import IMPOSSIBLE_ALONE

_MAX_OPS = 20_000
_MAX_SUPPORTING_OPS = 8
_MAX_SUPPORTED_CORE_OPS = 64  # Nobody checks a longer proof by eye, and each trial of it can take seconds.
_MAX_STEPS = 60_000
"""For all trials together. Each operation in a trial also counts as a step."""
_MAX_ORDERED_STEPS = 1_500  # Its steps are slow, and it completes its counterexamples by itself.
_STEPS_PER_TRIAL = 2_000
_TIME_FRACTION = 0.05
_CONTENT = ("f", "key", "value", "type", "result")

Recheck = Callable[[History, BudgetMeter], str]
"""Returns the verdict on a history, by the same rules as the original check."""


def verify_counterexample(
    verdict: Verdict,
    history: History,
    model: Model,
    recheck: Recheck,
    budget_seconds: float | None = None,
    *,
    allows_stale_reads: bool = False,
) -> None:
    """With `allows_stale_reads`, the first read that lacks an update may be legal, and only a later one the proof."""
    # A proof that starts from any state, or that a part of the check has verified, already allows for other requests.
    allows_for_requests = verdict.core_from == "any state" or verdict.core_is_sufficient
    verdict.core_is_sufficient = False
    if verdict.verdict != INVALID or not verdict.core or len(history) > compute_op_limit(budget_seconds):
        return
    operations = history.operations
    if verdict.per_key:
        operations = split_into_independent_objects(history, model).get(verdict.key, operations)
    if len(operations) > _MAX_OPS:
        return
    operations = list(operations)
    core = _look_up_rows(verdict.core, operations)
    if not core:
        return
    steps = _MAX_ORDERED_STEPS if isinstance(model, Ordered) else _MAX_STEPS
    meter = BudgetMeter(Budget(steps=steps, seconds=budget_seconds and _TIME_FRACTION * budget_seconds))
    trials = _Trials(operations, model, recheck, meter)
    with suppress(OutOfBudgetError):
        if trials.is_invalid(core) if allows_for_requests else trials.is_sufficient(core):
            verdict.core_is_sufficient = True
            return
        claim = "are impossible together, given the rest of the history"
        verdict.explanation = verdict.explanation.replace(IMPOSSIBLE_ALONE, claim)
        verdict.reason = verdict.reason.replace(IMPOSSIBLE_ALONE, claim)
        support = trials.find_support(core) if len(core) <= _MAX_SUPPORTED_CORE_OPS else []
        # Without the wrong response, the rest must prove nothing. Otherwise the support shows another violation.
        wrong = _look_up_rows([verdict.first_impossible], core) if verdict.first_impossible else []
        rest = [op for op in core if op not in wrong] if wrong and not allows_stale_reads else []
        if support and not (verdict.first_impossible and trials.is_sufficient([*rest, *support])):
            rows = [{**op.as_dict(), "taken_as": op.type, SUPPORTING: True} for op in support]
            verdict.core = [*verdict.core[:-1], *rows, verdict.core[-1]]  # The wrong response stays the last one.
            verdict.core_is_sufficient = True


def _look_up_rows(rows: Sequence[Mapping[str, Any]], operations: Sequence[Op]) -> list[Op]:
    """Returns nothing if a row is ambiguous, as it can be in a history without indexes and times."""
    by_identity = defaultdict(list)
    for op in operations:
        by_identity[op.process, op.invoke_index, op.invoke_time].append(op)
    found = {}
    for row in rows:
        matches = by_identity[row["process"], row["invoke_index"], row["invoke_time"]]
        if len(matches) > 1:
            matches = [op for op in matches if all(getattr(op, name) == row[name] for name in _CONTENT)]
        if len(matches) != 1:
            return []
        found[matches[0].invoked] = matches[0]
    return list(found.values())


def _find_end(operations: Sequence[Op]) -> int:
    return max(op.returned or op.invoked for op in operations)


class _Trials:
    def __init__(self, operations: Sequence[Op], model: Model, recheck: Recheck, meter: BudgetMeter) -> None:
        self._model, self._recheck, self._meter = model, recheck, meter
        self._by_key: dict[Hashable, list[Op]] = defaultdict(list)
        for op in operations:
            for key in self._list_keys(op):
                self._by_key[key].append(op)

    def _list_keys(self, op: Op) -> list[Hashable]:
        """Operations without a common key cannot explain each other's responses."""
        if isinstance(self._model, Ordered):
            return [op.key]
        if type(self._model) not in TRANSACTION_MODELS or self._model.refuses(op):
            return [None]
        return [freeze(step[1]) for step in op.result or op.value or ()]

    def _list_others(self, shown: Sequence[Op]) -> list[Op]:
        keys = {key for op in shown for key in self._list_keys(op)}
        related = {op.invoked: op for key in keys for op in self._by_key[key]}
        return [related[position] for position in sorted(related.keys() - {op.invoked for op in shown})]

    def is_invalid(self, operations: Sequence[Op]) -> bool:
        self._meter.spend(len(operations))
        self._meter.check_deadline()
        meter = self._meter.make_sub_meter(steps=_STEPS_PER_TRIAL + 2 * len(operations))
        try:
            verdict = self._recheck(History(operations), meter)
        except InputError:  # Too little is left to tell what the results mean.
            return False
        if verdict != INVALID and meter.is_exhausted():
            raise OutOfBudgetError("a trial reached no verdict")
        return verdict == INVALID

    def is_sufficient(self, shown: Sequence[Op]) -> bool:
        if not self.is_invalid(shown):
            return False
        end = math.inf if self._model.waits else _find_end(shown)
        others = (make_op_indeterminate(op) for op in self._list_others(shown) if op.invoked < end)
        requests = [op for op in others if not self._model.readonly(op)]
        return not requests or self.is_invalid([*shown, *requests])

    def find_support(self, core: Sequence[Op]) -> list[Op]:
        """Returns a few operations that make the core sufficient, or none. It prefers those near the core's end."""
        end = _find_end(core)
        candidates = sorted(self._list_others(core), key=lambda op: (op.type == INFO, abs(op.invoked - end)))
        support: list[Op] = []
        while len(support) < _MAX_SUPPORTING_OPS:
            candidates = self._find_sufficient_prefix([*core, *support], candidates)
            if not candidates:
                break
            support.append(candidates.pop())
            if self.is_sufficient([*core, *support]):
                return sorted(support, key=lambda op: op.invoked)
        return []

    def _find_sufficient_prefix(self, shown: list[Op], candidates: list[Op]) -> list[Op]:
        def is_enough(count: int) -> bool:
            return self.is_sufficient(shown + candidates[:count])

        low, high = 1, 1
        while not is_enough(high):
            if high >= len(candidates):
                return []
            low, high = high + 1, min(4 * high, len(candidates))
        return candidates[: bisect_left(range(high), True, low, key=is_enough)]
