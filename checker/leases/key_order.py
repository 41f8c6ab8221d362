"""Searches for one order of a key's operations that explains all of its responses together.

`key_check.py` judges each read by itself. So it accepts reads that disagree on which of two concurrent writes came
last, or an `expire` that found a key which was already gone.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterator
from typing import Any, NamedTuple

from ..algorithms import check_object_linearizability
from ..budget import BudgetMeter
from ..explain import rules
from ..explain.first_nonlinearizable_event import find_shortest_nonlinearizable_prefix
from ..history import Op
from ..models.base import Model, State
from ..verdict import GaveUp, Invalid
from .anomalies import LeaseAnomaly
from .key_check import KeyCheck
from .requests import ADD, DELETE, SOME_VALUE, WRITES, get_found_value, get_written_value, is_read, is_setter
from .timers import get_sent_ns

_MIN_STEPS = 20_000
_STEPS_PER_OPERATION = 20


class _Entry(NamedTuple):
    value: Any = None
    setter: int | None = None  # the position of its invocation
    start_ns: float = -math.inf  # The timer cannot have started before an earlier setter was sent.
    is_gone: bool = False


class _TimedKey(Model):
    """A state is a set of entries, since an unanswered addition may or may not have found the key."""

    init = frozenset({_Entry()})

    def __init__(self, check: KeyCheck) -> None:
        self._check = check
        self._updates = {op.invoked: op for op in check.updates}
        self._has_additions = any(op.f == ADD for op in check.updates)

    def step(self, state: State, op: Op) -> State | None:
        if is_read(op):
            state = [after for entry in state if (after := self._step_read(entry, op))]
        if op.invoked in self._updates:
            state = [after for entry in state for after in self._step_update(entry, op)]
        return frozenset(state) or None

    def _step_update(self, entry: _Entry, op: Op) -> Iterator[_Entry]:
        """An unanswered update may come at any time, even during a clock fault, so its condition counts as met."""
        start_ns = max(entry.start_ns, get_sent_ns(op))
        if op.f in WRITES:
            yield _Entry(get_written_value(op), op.invoked, start_ns)
        elif op.f == DELETE:
            yield _Entry(start_ns=start_ns)
        elif op.f == ADD:
            if is_setter(op):
                yield _Entry(1, op.invoked, start_ns)
            if entry.setter is not None and op.result != 1:
                yield entry._replace(value=entry.value + 1)
        elif entry.setter is not None and not (
            entry.is_gone and self._check.has_sound_clocks(self._updates[op.invoked])
        ):
            yield _Entry(entry.value, op.invoked, start_ns)

    def _step_read(self, entry: _Entry, read: Op) -> _Entry | None:
        found = get_found_value(read)
        if entry.setter is None:
            return entry if found is None else None
        check, setter = self._check, self._updates[entry.setter]
        if found is None:
            if not check.has_sound_clocks(read):
                return entry
            return None if check.find_running_promise(read, entry.start_ns, [setter]) else entry._replace(is_gone=True)
        if found not in {entry.value, SOME_VALUE} or (entry.is_gone and check.has_sound_clocks(read)):
            return None
        if check.check_revocation(setter, read) or check.check_overdue(read, [setter], entry.start_ns):
            return None
        return entry

    def readonly(self, op: Op) -> bool:
        if op.invoked in self._updates:
            return False
        return op.returned is None or (get_found_value(op) is not None and not self._has_additions)

    def identity(self, op: Op) -> Hashable:
        return op.invoked


def search_key_order(check: KeyCheck, meter: BudgetMeter) -> LeaseAnomaly | GaveUp | None:
    """Returns None if there is an order."""
    model = _TimedKey(check)
    operations = sorted({op.invoked: op for op in (*check.updates, *check.reads)}.values(), key=lambda op: op.invoked)
    share = meter.make_sub_meter(steps=_MIN_STEPS + _STEPS_PER_OPERATION * len(operations))
    outcome = check_object_linearizability(model, operations, share, witness=False)
    if isinstance(outcome, Invalid):
        failure = find_shortest_nonlinearizable_prefix(model, None, operations, outcome.evidence, share)
        return LeaseAnomaly(rules.NO_ORDER, failure.impossible)
    return outcome if isinstance(outcome, GaveUp) else None
