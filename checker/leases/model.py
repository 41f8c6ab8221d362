"""The model `lease`. docs/leases.md describes the format of its histories."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from typing import Any

from ..budget import BudgetMeter
from ..history import OK, History, HistoryError, Op
from ..models.base import BuiltInModel
from ..verdict import VALID, GaveUp, Verdict
from .anomalies import ALGORITHM, LeaseAnomaly, add_anomalies
from .key_check import KeyCheck
from .key_order import search_key_order
from .requests import ADD, CREATE, DELETE, EXISTS, QUERIES, REPLACE, SCAN, TTL_CHANGES, WRITES, is_read
from .timers import LeaseLog
from .tolerances import CLOCK_FAULT_FIELD, GRACE_SECONDS, ROUNDING_SECONDS

LEASE_FUNCTIONS = frozenset({"grant", "renew", "revoke"})
TIMER_FUNCTIONS = LEASE_FUNCTIONS | TTL_CHANGES | {CREATE, REPLACE, ADD, DELETE, EXISTS, SCAN}
_WITH_BOOLEAN_RESULT = TTL_CHANGES | {CREATE, REPLACE, DELETE, EXISTS, SCAN}


class Leases(BuiltInModel):
    """Keys with a lease or a time to live: they never go early, and are gone in the end."""

    name = "lease"
    functions = TIMER_FUNCTIONS | {"write", "read"}
    fields = frozenset({CLOCK_FAULT_FIELD})
    fixed_init_reason = "every key is missing at first"

    def partition(self, op: Op) -> Hashable:
        return None

    def readonly(self, op: Op) -> bool:
        return op.f in QUERIES

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        by_lease: dict[Hashable, list[Op]] = defaultdict(list)
        by_key: dict[Hashable, list[Op]] = defaultdict(list)
        for op in sorted(meter.iter_with_budget(history.operations), key=lambda op: op.invoked):
            if problem := _find_format_error(op):
                raise HistoryError(problem, op.line)
            (by_lease if op.f in LEASE_FUNCTIONS else by_key)[op.key].append(op)
        if by_lease and not TTL_CHANGES.isdisjoint(history.functions()):
            raise HistoryError("a history cannot have both leases and `expire` or `persist`: check them separately")
        for operations in by_key.values():
            _require_countable_values(operations)
        leases = {name: LeaseLog(operations) for name, operations in by_lease.items()}
        checks = [KeyCheck(operations, leases, meter) for operations in by_key.values()]
        verdict = Verdict(verdict=VALID, model=self.name, way=ALGORITHM, operations=len(history))
        add_anomalies(verdict, [anomaly for check in checks if (anomaly := check.find_anomaly())])
        if verdict.verdict != VALID:
            return verdict
        outcomes = [search_key_order(check, meter) for check in checks]
        add_anomalies(verdict, [outcome for outcome in outcomes if isinstance(outcome, LeaseAnomaly)])
        if verdict.verdict == VALID:
            verdict.warnings = list(_describe_untested(checks, sum(isinstance(each, GaveUp) for each in outcomes)))
        return verdict


def _describe_untested(checks: Sequence[KeyCheck], undecided_count: int) -> Iterator[str]:
    if undecided_count:
        yield f"the reads of {undecided_count} of {len(checks)} keys were checked only one by one: the search gave up"
    if count := sum(check.has_met_clock_fault for check in checks):
        yield f"the timers of {count} of {len(checks)} keys were not checked from the start of a clock fault on"
    if not any(check.was_read_within_promise for check in checks):
        yield "early expiry was not checked: no key was read while it had to exist"
    if count := sum(check.is_awaiting_expiry for check in checks):
        yield f"whether {count} of {len(checks)} keys expire in the end was not checked: their last read found them"
    if late := [check.late_seconds for check in checks if check.late_seconds > ROUNDING_SECONDS]:
        yield (
            f"{len(late)} of {len(checks)} keys were still found up to {max(late):.1f} s after their time was up; a"
            f" store has a grace of at least {GRACE_SECONDS:g} s, which a fault or a new leader starts again"
        )


def _require_countable_values(operations: Sequence[Op]) -> None:
    """Otherwise a sum of 1 would not show that the key was missing."""
    if any(op.f == ADD for op in operations):
        for op in operations:
            if op.f in WRITES and not (type(op.value["value"]) is int and op.value["value"] > 0):
                raise HistoryError(f"a key with `{ADD}` needs positive integers as its values", op.line)


def _is_seconds(value: Any) -> bool:
    return type(value) in {int, float} and 0 <= value < math.inf


def _is_ttl_or_none(value: Any) -> bool:
    return value is None or (_is_seconds(value) and value > 0)


def _is_write_argument(value: Any) -> bool:
    if not isinstance(value, dict) or value.get("value") is None or not value.keys() <= {"value", "lease", "ttl"}:
        return False
    if value.get("lease") is not None:
        return isinstance(value["lease"], str | int) and value.get("ttl") is None
    return _is_ttl_or_none(value.get("ttl"))


def _find_format_error(op: Op) -> str | None:
    if op.invoke_time is None or (op.type == OK and op.return_time is None):
        return "model lease needs the time of each event, in nanoseconds on one clock"
    if op.f in LEASE_FUNCTIONS and op.key is None:
        return f"a {op.f} needs the name of the lease as its key"
    if op.f in _WITH_BOOLEAN_RESULT and op.type == OK and not isinstance(op.result, bool):
        return f"`{op.f}` needs true or false as its result"
    if is_read(op) and not _is_seconds((op.result_fields or {}).get(CLOCK_FAULT_FIELD, 0)):
        return f"`{op.f}` needs seconds in `{CLOCK_FAULT_FIELD}`"
    match op.f:
        case f if f in WRITES:
            is_valid = _is_write_argument(op.value)
            expected = 'a value such as {"value": 1}, {"value": 1, "lease": "a"} or {"value": 1, "ttl": 5}'
        case "grant":
            is_valid = op.value is not None and _is_ttl_or_none(op.value) and _is_ttl_or_none(op.result)
            expected = "seconds as its value and as its result"
        case "renew":
            is_valid = _is_ttl_or_none(op.result)
            expected = "the granted seconds as its result, or null if the lease is gone"
        case "revoke":
            is_valid = isinstance(op.result, bool | None)
            expected = "true or false as its result"
        case "expire":
            is_valid = op.value is not None and _is_ttl_or_none(op.value)
            expected = "seconds as its value"
        case f if f in QUERIES:
            is_valid = _is_seconds(op.value.get("quiet", 0) if isinstance(op.value, dict) else 0)
            expected = "seconds in `quiet`"
        case f if f == ADD:
            is_valid = op.value is None and (op.type != OK or type(op.result) is int)
            expected = "no value, and the sum as its result"
        case _:
            is_valid = op.value is None
            expected = "no value"
    return None if is_valid else f"`{op.f}` needs {expected}"
