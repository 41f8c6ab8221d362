"""Checks a history while it grows: `Checker` takes one event at a time and reports a violation as soon as it is proved.

Each key is checked separately, by an incremental algorithm. Append-only lists use `fast/incremental_list_checker.py`,
and all other data types use `search/incremental_linearizability_search.py`. Both forget what is already decided.

Some keys cannot be checked incrementally, for example because the search grows too large. The operations of these keys
are stored, and checked from scratch from time to time, as long as they fit into memory.

Later events cannot undo a violation, so a test run can stop at the first one. The run's final verdict still comes from
checking its whole history.
"""

from __future__ import annotations

import sys
from collections.abc import Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from itertools import chain
from typing import Any

import msgspec

from .budget import Budget, BudgetMeter, OutOfBudgetError, require_budget_instance_or_none
from .check import check
from .fast.incremental_list_checker import DuplicateAppendError, OnlineListChecker
from .formats.field_roles import FieldRoles
from .formats.http_status import set_outcomes_from_http_statuses
from .history import EventPairer, History, Op, extract_nonstandard_event_fields, freeze, get_event_process
from .ignored_input import NEMESIS_EVENTS, IgnoredKind
from .models.base import Model, ModelError, format_frozen_value, needs_whole_history, validate_operations
from .models.embedded_keys import may_have_key_in_value
from .models.lists import AppendList
from .models.operation_name_aliases import resolve_function_alias
from .models.read_attributes import NewAttributeError
from .models.results.inference import has_ambiguous_update_result
from .models.user_model_validation import (
    describe_exception,
    get_validated_partition_key,
    is_builtin_model,
    validate_model_instance,
)
from .search.incremental_linearizability_search import CannotCheckOnlineError, OnlineSweep
from .subhistories import is_user_model_without_partition_method
from .timestamp_order import TimestampMonitor
from .untested_history import can_reveal_state, downgrade_if_untested
from .unused_fields import add_unused_fields_to_tally
from .verdict import INVALID, UNKNOWN, VALID, Verdict, worst_verdict

_MAX_FRONTIER_SIZE = 1 << 9
"""The maximum number of search states in an incremental search. With more, each event would take seconds."""
_OPERATION_BYTES = 700
"""The memory that a stored operation takes apart from its values, as measured on CPython 3.11."""
_RECHECK_STEPS = 1 << 18
"""The step limit for each periodic check of a key that cannot be checked incrementally.

The final check, in `finish`, gets the full budget.
"""
_RECHECK_AFTER_OPS = 64
"""Sets how often a key is checked from scratch if it cannot be checked incrementally.

After a check of n operations, the next one is due at `1.25 * n + _RECHECK_AFTER_OPS` operations.
"""
_EVICTION_DIVISOR = 8
"""When the stored operations exceed their memory limit, one eighth of that limit is freed."""
_MAX_STATES_IN_MESSAGE = 3


def _is_ambiguous(op: Op, model: Model) -> bool:
    if op.workload and not model.meanings:
        return False
    return has_ambiguous_update_result(model, op) or (may_have_key_in_value(op) and is_builtin_model(model))


class _StreamedObject:
    """Checks the operations of one object as they arrive, and stores them for as long as memory allows."""

    def __init__(self, key: Hashable, model: Model, meter: BudgetMeter) -> None:
        self.key = key
        self.op_count = 0
        self.info_count = 0
        self.open_ops: dict[int, Op] = {}  # The running operations, keyed by their invocation's event index.
        self.stored_ops: list[Op] | None = []  # The completed operations, or None if dropped to save memory.
        self.stored_bytes = 0
        # The reason why incremental checking of this key has stopped, or None if it is still going on.
        self.offline_reason: str | None = None
        self.impossible_op: Op | None = None
        # Once an operation has proved non-linearizable, this lists the states that it could legally have seen.
        self.possible_states: list[str] = []
        self._model = model
        self._meter = meter
        self._list_checker: OnlineListChecker | None = None
        self._sweep: OnlineSweep | None = None
        if type(model) is AppendList:
            self._list_checker = OnlineListChecker(model)
        else:
            self._sweep = OnlineSweep(model, meter, _MAX_FRONTIER_SIZE)
        self._next_recheck_at = 0
        # True if the verdict must wait for the end of the history, because what looks like a violation may turn out to
        # be harmless. For example, a Kafka message that looks lost may still be polled later.
        self._must_wait_for_end = model.waits
        # True if this key has an operation whose interpretation depends on all keys, and applies to all of them.
        self.is_ambiguous = False

    @property
    def algorithm(self) -> str:
        """The name of the incremental algorithm that checks this key, or "" if there is none."""
        if self.offline_reason:
            return ""
        if self._list_checker is not None:
            return "growing prefixes"
        return "online sweep"

    def checked_until(self, current_position: int) -> int:
        """Returns the event index up to which this key's history has been checked."""
        if self._sweep is None:
            return current_position
        return min(current_position, self._sweep.processed_until)

    def add_invocation(self, op: Op) -> None:
        self.op_count += 1
        self.open_ops[op.invoked] = op
        try:
            if self._list_checker is not None:
                self._list_checker.invoke(op.invoked, op.f, op.value)
            elif self._sweep is not None:
                self._sweep.invoke(op)
        except DuplicateAppendError as error:
            self.stop_online_check(str(error))

    def add_completion(self, op: Op) -> None:
        del self.open_ops[op.invoked]
        if op.returned is None:
            self.info_count += 1
        if self.stored_ops is not None:
            self.stored_ops.append(op)
            self.stored_bytes += _OPERATION_BYTES + sys.getsizeof(op.value) + sys.getsizeof(op.result)
        if not self.is_ambiguous and _is_ambiguous(op, self._model):
            self.is_ambiguous = self._must_wait_for_end = True
            self.stop_online_check(f"only the whole history shows what the results of {op.f} mean")
        if not self.offline_reason:
            self._check_online(op)
        elif not self._must_wait_for_end:
            self._recheck_if_due()

    def stop_online_check(self, reason: str) -> None:
        self.offline_reason = reason
        self._list_checker = self._sweep = None

    def _check_online(self, op: Op) -> None:
        self.possible_states = []
        try:
            if self._list_checker is not None:
                self.impossible_op = self._list_checker.complete(op)
                if self.impossible_op:
                    self.possible_states = [format_frozen_value(tuple(self._list_checker.chain))]
            elif self._sweep is not None:
                self._sweep.complete(op)
                self.impossible_op = self._sweep.advance()
                if self.impossible_op:
                    self.possible_states = [self._model.describe(state) for state in self._sweep.possible_states]
        except NewAttributeError as error:
            self._restart_sweep(op, str(error))
        except (CannotCheckOnlineError, OutOfBudgetError) as error:
            self.stop_online_check(str(error))
        except (ModelError, MemoryError):
            raise
        except Exception as error:  # noqa: BLE001 - a bug in a user-defined model must not affect the other objects
            self.stop_online_check(describe_exception(error))

    def _restart_sweep(self, latest: Op, reason: str) -> None:
        """Gives a new sweep all operations so far, which it tells apart by the attribute that `step` has read."""
        if self.stored_ops is None:
            self.stop_online_check(reason)
            return
        self._sweep = OnlineSweep(self._model, self._meter, _MAX_FRONTIER_SIZE)
        for op in sorted([*self.stored_ops, *self.open_ops.values()], key=lambda op: op.invoked):
            self._sweep.invoke(op)
        for op in self.stored_ops[:-1]:
            self._sweep.complete(op)
        self._check_online(latest)

    def _recheck_if_due(self) -> None:
        """Checks this key's stored history from scratch, if it has grown enough since the last such check.

        This lets a violation be reported early even if the key cannot be checked incrementally. The search is limited
        to `_RECHECK_STEPS` steps. Operations that are still running count as having an unknown outcome.
        """
        if self.stored_ops is None or len(self.stored_ops) < self._next_recheck_at:
            return
        self._next_recheck_at = len(self.stored_ops) * 5 // 4 + _RECHECK_AFTER_OPS
        history = History([*self.stored_ops, *self.open_ops.values()])
        budget = Budget(steps=_RECHECK_STEPS, bytes=self._meter.budget.bytes)
        if check(history, self._model, budget, workers=1).verdict == INVALID:
            self.impossible_op = max(self.stored_ops, key=lambda op: op.returned or -1)

    def describe_violation(self) -> str:
        op = self.impossible_op
        assert op is not None
        message = op.f
        if self.key is not None:
            message += f" of key {format_frozen_value(self.key)}"
        message += f" by process {op.process} fits no order of the operations before it"
        if self.possible_states:
            message += f"; possible states: {' or '.join(self.possible_states[:_MAX_STATES_IN_MESSAGE])}"
        return message

    def summary_row(self, verdict: str, reason: str = "") -> dict[str, Any]:
        """Returns this key's verdict and statistics, as a row of the table `Verdict.per_key`."""
        if not reason and verdict == UNKNOWN:
            reason = self.offline_reason or "not checked to its end"
        return {
            "key": self.key,
            "verdict": verdict,
            "operations": self.op_count,
            "unanswered": self.info_count,
            "way": self.algorithm,
            "seconds": 0.0,
            "reason": reason,
        }


class Checker:
    """Checks a history incrementally. Call `feed` with each event as it happens, and `finish` at the end.

    The budget's limits on time and on search steps apply only to `finish`, not to `feed`.

    The checker stores completed operations for two purposes: to explain violations, and to check the keys that are too
    hard to check incrementally. If the operations fill half of `budget.bytes`, it discards those of some keys. A
    violation on such a key gets only a short explanation. If such a key is also too hard to check incrementally, its
    verdict is "unknown".

    Draining a queue and other bulk operations are not supported. A drain counts as one dequeue per element, and the
    number of elements is not yet known when the drain is invoked.
    """

    def __init__(self, model: Model, budget: Budget | None = None, *, fields: Mapping[str, str] | None = None) -> None:
        """`fields` maps the names of fields to their roles, as `--field` does."""
        validate_model_instance(model)
        require_budget_instance_or_none(budget)
        self.model = model
        self.budget = budget or Budget()
        self.verdict: Verdict | None = None
        """The invalid verdict once a violation has been proved, and None until then."""
        self.operations = 0
        """The number of operations that have been invoked so far."""
        self._needs_whole_history = needs_whole_history(type(model))
        self._pairer = EventPairer()
        self._open_keys: dict[int | str, Hashable] = {}  # Maps each process to the key of its open operation.
        self._objects: dict[Hashable, _StreamedObject] = {}
        self._invalid_object: _StreamedObject | None = None
        self._timestamps = TimestampMonitor()
        self._fields = FieldRoles(fields)
        self._ignored = self._fields.ignored
        # One operation of each kind, which is enough to tell whether the history tested anything.
        self._samples: dict[Hashable, Op] = {}
        self._objects_with_stored_ops: list[_StreamedObject] = []
        self._stored_bytes = 0
        self._max_stored_bytes = None
        if self.budget.bytes is not None:
            self._max_stored_bytes = self.budget.bytes // 2
        # Stored operations may use half of the memory budget, and the online algorithms get the other half.
        self._meter = BudgetMeter(Budget(seconds=None, bytes=self._max_stored_bytes))

    @property
    def lag(self) -> int:
        """The number of events received but not fully checked, because an earlier operation is still running."""
        position = self._pairer.position
        # The check of a key falls behind only while it waits for the result of a running operation. So keys without a
        # running operation are up to date, and can be skipped.
        checked_until = (self._objects[key].checked_until(position) for key in self._open_keys.values())
        return position - min(checked_until, default=position)

    def feed(self, event: Mapping[str, Any], line: int | None = None) -> Verdict | None:
        """Adds the next event. Returns an invalid verdict once a violation has been proved, and None until then.

        A violation is final: later calls ignore their event and return the same verdict. `line` is used in error
        messages. Raises `HistoryError` if the event is malformed or the model does not support it.
        """
        if self.verdict is not None:
            return self.verdict
        position = self._pairer.position
        event = self._fields.resolve_event(self._fields.rename_event(event), line)
        completed = self._pairer.add_event(event, line)
        # If the event counter did not advance, `add_event` skipped a nemesis event. Report that event as ignored.
        if self._pairer.position == position:
            self._ignored.add(IgnoredKind.EVENT, NEMESIS_EVENTS, line)
            return None
        self._timestamps.observe(event.get("t", event.get("time")), line)
        if completed is None:
            self._add_invocation(get_event_process(event), event, position, line)
            return None

        if "http-status" in self._fields.roles.values():
            (completed,) = set_outcomes_from_http_statuses(History([completed]))
        add_unused_fields_to_tally(self._ignored, completed, self.model)
        completed = resolve_function_alias(completed, self.model)
        streamed = self._objects[self._open_keys.pop(completed.process)]
        validate_operations([completed], self.model)
        bytes_before = streamed.stored_bytes
        self._add_completion(streamed, completed)
        self._stored_bytes += streamed.stored_bytes - bytes_before
        if streamed.stored_bytes and not bytes_before:
            self._objects_with_stored_ops.append(streamed)
        self._evict_stored_ops()
        if streamed.impossible_op is not None:
            self._record_violation(streamed)
        return self.verdict

    def finish(self) -> Verdict:
        """Returns the verdict on all events that were fed, as `check` would. A violation comes with its explanation.

        Operations that are still open count as indeterminate ("info").
        """
        ignored = deepcopy(self._ignored)
        for op in self._pairer.unfinished_operations():
            add_unused_fields_to_tally(ignored, op, self.model)
            if self.verdict is None and op.process in self._open_keys:
                streamed = self._objects[self._open_keys.pop(op.process)]
                self._add_completion(streamed, resolve_function_alias(op, self.model))
                if streamed.impossible_op is not None:
                    self._record_violation(streamed)
        if self._invalid_object is not None:
            verdict = self._explain_violation(self._invalid_object)
        else:
            verdict = _check_remaining_objects(
                self.model, self.budget, list(self._objects.values()), self._samples.values()
            )
            verdict.warnings += self._fields.check_for_missing_fields()
        time_warnings = self._timestamps.warnings
        verdict.warnings = [*time_warnings, *(warning for warning in verdict.warnings if warning not in time_warnings)]
        # Tell the user which input was ignored, such as unknown fields. There are two lists to merge: one was collected
        # as the events arrived, and the other comes from the final check. If an item is in both, prefer the first list,
        # because the final check may have covered only some keys.
        from_events = ignored.sorted_records()
        listed = {(record.kind, record.name) for record in from_events}
        from_check = [record for record in verdict.ignored if (record.kind, record.name) not in listed]
        return msgspec.structs.replace(verdict, ignored=[*from_events, *from_check])

    def _add_completion(self, streamed: _StreamedObject, op: Op) -> None:
        if not self._needs_whole_history:
            with suppress(Exception):  # The check itself reports a bug in a user-defined model.
                self._samples.setdefault((op.f, op.type, can_reveal_state(op, self.model)), op)
        streamed.add_completion(op)

    def _add_invocation(self, process: int | str, event: Mapping[str, Any], position: int, line: int | None) -> None:
        op = Op(
            process=process,
            f=event["f"],
            key=freeze(event.get("key")),
            value=event.get("value"),
            invoked=position,
            line=line,
            fields=extract_nonstandard_event_fields(event),
        )
        op = resolve_function_alias(op, self.model)
        validate_operations([op], self.model)
        key = None
        if not self._needs_whole_history:
            key = get_validated_partition_key(self.model, op)
        self._open_keys[process] = key
        if (
            self._objects
            and is_user_model_without_partition_method(self.model)
            and (key is None) != (None in self._objects)
        ):
            raise ModelError(
                f"{op.f} of process {op.process} has {'no' if key is None else 'a'} key, unlike the operations before "
                f"it: add partition(self, op) to model {self.model.name}, which returns op.key if step knows one key, "
                "None if it knows all"
            )
        if key not in self._objects:
            self._objects[key] = _StreamedObject(key, self.model, self._meter)
            if self._needs_whole_history:
                self._objects[key].stop_online_check("the model looks at whole histories")
        self._objects[key].add_invocation(op)
        self.operations += 1

    def _evict_stored_ops(self) -> None:
        """Discards the stored operations of some keys if the stored operations use too much memory.

        Keys that are checked incrementally go first, starting with the largest, because their operations are needed
        only to explain a violation. The other keys cannot get a verdict at all without their operations.

        Memory use is brought well below the limit, so that the next operation does not trigger this again.
        """
        if self._max_stored_bytes is None or self._stored_bytes <= self._max_stored_bytes:
            return
        self._objects_with_stored_ops.sort(key=lambda streamed: (not streamed.offline_reason, streamed.stored_bytes))
        target_bytes = self._max_stored_bytes - self._max_stored_bytes // _EVICTION_DIVISOR
        while self._stored_bytes > target_bytes:
            evicted = self._objects_with_stored_ops.pop()
            self._stored_bytes -= evicted.stored_bytes
            evicted.stored_ops = None
            evicted.stored_bytes = 0

    def _record_violation(self, invalid: _StreamedObject) -> None:
        """Sets `verdict` to "invalid", with a short explanation that names the non-linearizable operation."""
        assert invalid.impossible_op is not None
        self._invalid_object = invalid
        message = invalid.describe_violation()
        rows = []
        for streamed in self._objects.values():
            if streamed is invalid:
                rows.append(streamed.summary_row(INVALID))
            else:
                rows.append(streamed.summary_row(UNKNOWN))
        self.verdict = Verdict(
            verdict=INVALID,
            reason=message,
            model=self.model.name,
            way=invalid.algorithm or "quick ways",
            operations=self.operations,
            key=invalid.key,
            first_impossible=invalid.impossible_op.as_dict(),
            possible_states=invalid.possible_states,
            explanation=message,
            per_key=rows,
        )

    def _explain_violation(self, invalid: _StreamedObject) -> Verdict:
        """Returns a verdict with a detailed explanation, by checking the invalid key's whole history again.

        If that history was discarded to save memory, returns the existing verdict with its short explanation.
        """
        assert self.verdict is not None
        if invalid.stored_ops is None:
            return self.verdict
        explained = check(History([*invalid.stored_ops, *invalid.open_ops.values()]), self.model, self.budget)
        if explained.verdict != INVALID:
            return self.verdict
        explained.operations = self.operations
        explained.per_key = self.verdict.per_key
        return explained


def _check_remaining_objects(
    model: Model, budget: Budget, objects: Sequence[_StreamedObject], samples: Iterable[Op]
) -> Verdict:
    """Runs the offline checker on the keys that could not be checked incrementally, and returns the overall verdict.

    All other keys must already be known to be valid.
    """
    is_one_check = needs_whole_history(type(model)) or any(streamed.is_ambiguous for streamed in objects)
    if objects and is_one_check and all(streamed.stored_ops is not None for streamed in objects):
        return check(History(op for streamed in objects for op in streamed.stored_ops or ()), model, budget)
    offline = [streamed for streamed in objects if streamed.offline_reason]
    rows = {streamed.key: streamed.summary_row(VALID) for streamed in objects if not streamed.offline_reason}
    for streamed in offline:
        rows[streamed.key] = streamed.summary_row(UNKNOWN, f"{streamed.offline_reason}, and its history was not kept")
    stored_histories = [streamed.stored_ops for streamed in offline if streamed.stored_ops is not None]
    verdict = Verdict(verdict=VALID)
    if stored_histories:
        verdict = check(History(chain.from_iterable(stored_histories)), model, budget, require_success=False)
        rows |= {row["key"]: row for row in verdict.per_key}
    if verdict.verdict != INVALID:
        verdict = _merge_per_key_rows(model, verdict, list(rows.values()))
    verdict.operations = sum(streamed.op_count for streamed in objects)
    verdict.per_key = list(rows.values())
    return downgrade_if_untested(verdict, samples, model)


def _merge_per_key_rows(model: Model, offline_verdict: Verdict, rows: Sequence[Mapping[str, Any]]) -> Verdict:
    """Returns the verdict on the whole history, which is the worst of the per-key verdicts in `rows`.

    `rows` covers all keys. Some keys could not be checked incrementally, and were checked at the end instead.
    `offline_verdict` is the result of that last check. Its warnings and its list of ignored input are copied into the
    returned verdict.
    """
    overall = worst_verdict(row["verdict"] for row in rows)
    decisive = [row for row in rows if row["verdict"] == overall]
    verdict = Verdict(
        verdict=overall,
        model=model.name,
        way=", ".join(sorted({row["way"] for row in decisive} - {""})),
        warnings=offline_verdict.warnings,
        ignored=offline_verdict.ignored,
    )
    if overall == UNKNOWN:
        verdict.reason = offline_verdict.reason or next((row["reason"] for row in decisive if row["reason"]), "")
    return verdict
