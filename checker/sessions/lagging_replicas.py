"""Models for the reads of sets and counters whose replicas may lag behind.

The updates of these data types commute, so a replica may receive them in any order. A read may therefore show any
subset of the updates that were invoked before it ended, except those that failed.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable, Iterator, Sequence
from itertools import accumulate, chain

from ..budget import BudgetMeter
from ..explain import rules
from ..explain.text_formatting import format_value
from ..history import FAIL, OK, Op, freeze
from ..models.counters import Counter
from ..models.invariants.base import (
    InvariantModel,
    KeyAnalysis,
    list_successful_reads,
    make_invalid_read_anomaly,
)
from ..models.sets import GrowOnlySet
from .append_list_guarantees import get_elements_returned_by_read
from .guarantee_definitions import split_into_sessions


class LaggingSet(InvariantModel, GrowOnlySet):
    """A grow-only set with stale reads. With `sessions`, a read must show all that its session has added or read."""

    def __init__(self, model: GrowOnlySet, *, sessions: bool) -> None:
        super().__init__(model.init, model.name)
        self._has_sessions = sessions

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        violations = self._find_impossible_elements(operations, meter)
        if self._has_sessions:
            violations = chain(violations, _find_forgotten_elements(operations, meter))
        return next(violations, KeyAnalysis())

    def _find_impossible_elements(self, operations: Sequence[Op], meter: BudgetMeter) -> Iterator[KeyAnalysis]:
        adds = {freeze(op.value): op for op in operations if op.f == "add"}
        upcoming = _list_possible_updates(operations)[::-1]
        possible = set(self.init)
        for read in meter.iter_with_budget(list_successful_reads(operations)):
            while upcoming and upcoming[-1].invoked < (read.returned or 0):
                possible.add(freeze(upcoming.pop().value))
            elements = get_elements_returned_by_read(read)
            if len(set(elements)) < len(elements):
                yield make_invalid_read_anomaly("duplicated", "holds an element more than once", read)
            if possible.issuperset(elements):
                continue
            element = next(element for element in elements if element not in possible)
            holds, add = f"holds {format_value(element)}", adds.get(element)
            if add is None:
                yield make_invalid_read_anomaly(rules.INVENTED, f"{holds}, which was never added", read)
            elif add.type == FAIL:
                yield make_invalid_read_anomaly(rules.REFUSED, f"{holds}, whose add failed", add, read)
            else:
                yield make_invalid_read_anomaly(rules.EARLY, f"{holds}, which was added only later", add, read)


def _find_forgotten_elements(operations: Sequence[Op], meter: BudgetMeter) -> Iterator[KeyAnalysis]:
    for session in split_into_sessions(operations):
        known: dict[Hashable, Op] = {}  # the operation through which the session learned of each element
        for op in meter.iter_with_budget(op for op in session if op.type == OK):
            if op.f == "add":
                known[freeze(op.value)] = op
                continue
            elements = dict.fromkeys(get_elements_returned_by_read(op), op)
            if not known.keys() <= elements.keys():
                element, source = next(item for item in known.items() if item[0] not in elements)
                rule, verb = ("read-your-writes", "added") if source.f == "add" else ("monotonic-reads", "read")
                error = f"lacks {format_value(element)}, which the same process had {verb} before"
                yield make_invalid_read_anomaly(rule, error, source, op)
            known = elements


class LaggingCounter(InvariantModel, Counter):
    """A counter with stale reads: each lies between the sum of the negative amounts and that of the positive ones.

    With `sessions`, a read of a counter that only grows must include all that its session has added or read.
    """

    def __init__(self, model: Counter, *, sessions: bool) -> None:
        super().__init__(model.init, model.name)
        self._has_sessions = sessions

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        adds = _list_possible_updates(operations)
        lowest = list(accumulate((min(op.value, 0) for op in adds), initial=self.init))
        highest = list(accumulate((max(op.value, 0) for op in adds), initial=self.init))
        for read in meter.iter_with_budget(list_successful_reads(operations)):
            count = bisect_left(adds, read.returned or 0, key=lambda op: op.invoked)
            if not lowest[count] <= read.result <= highest[count]:
                error = (
                    f"returned {read.result}, but the adds until then allow only {lowest[count]} to {highest[count]}"
                )
                return make_invalid_read_anomaly(rules.WRONG_SUM, error, read)
        if self._has_sessions and all(op.value >= 0 for op in adds):
            return next(self._find_forgotten_amounts(operations), KeyAnalysis())
        return KeyAnalysis()

    def _find_forgotten_amounts(self, operations: Sequence[Op]) -> Iterator[KeyAnalysis]:
        for session in split_into_sessions(operations):
            last_read = known = self.init
            for op in (op for op in session if op.type == OK):
                if op.f == "add":
                    known += op.value
                    continue
                if op.result < known:
                    rule = "monotonic-reads" if op.result < last_read else "read-your-writes"
                    error = f"returned {op.result}, but that process's own reads and adds imply at least {known}"
                    yield make_invalid_read_anomaly(rule, error, op)
                last_read = known = op.result


def _list_possible_updates(operations: Sequence[Op]) -> list[Op]:
    return [op for op in operations if op.f != "read" and op.type != FAIL]
