"""Defines what the result of an update can mean: a success flag, the previous value, the new length, and so on.

Clients record whatever their store's API returns, and a history does not say which API that was. Each subclass of
`Meaning` is one possible interpretation. It can test whether the recorded results have the right form, such as all
booleans. Many subclasses can also check each result against the model's state.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable, Sequence
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

import msgspec

from ...history import FAIL, INFO, OK, Op, freeze
from ...history_columns import NEVER
from ...value_interning import is_frozen_list
from ..base import Model, State, is_integer
from ..locks import FencingLock
from ..string_key_value import KeyValueStrings
from ..unknown_initial_value import UnknownInitModel
from .http_status import USUAL_STATUSES, http_status_to_outcome

_SUCCESS_STRINGS = frozenset({"ok", "true", "yes", "success", "succeeded", "done", "acquired", "released", "stored"})
_REFUSAL_STRINGS = frozenset({"false", "no", "fail", "failed", "busy", "refused", "rejected", "denied", "mismatch"})
_HTTP_SUCCESS = frozenset({200, 201, 204})
_HTTP_REFUSAL = frozenset({409, 412, 423})


def parse_success_flag(result: Any) -> bool | None:
    """Returns True for a result such as true or "OK", False for one such as false or "busy", and otherwise None."""
    if isinstance(result, bool):
        return result
    if isinstance(result, str):
        text = result.removeprefix(":").lower()
        if text in _SUCCESS_STRINGS or text in _REFUSAL_STRINGS:
            return text in _SUCCESS_STRINGS
    return None


def _parse_flag_or_status_code(result: Any) -> bool | None:
    """Like `parse_success_flag`, but also accepts 1 and 0, and HTTP status codes."""
    if not is_integer(result):
        return parse_success_flag(result)
    if result == 1 or result in _HTTP_SUCCESS:
        return True
    if result == 0 or result in _HTTP_REFUSAL:
        return False
    return None


class ResultSample(NamedTuple):
    """The data used to guess what the results of one update function, such as put, mean.

    It holds all successful calls of that function, the whole history and the model.
    """

    calls: Sequence[Op]
    operations: Sequence[Op]
    model: Model

    @property
    def results(self) -> list[Any]:
        """The results that are not null."""
        return [op.result for op in self.calls if op.result is not None]

    @property
    def has_null_result(self) -> bool:
        return any(op.result is None for op in self.calls)


class Meaning:
    """One way to interpret the results of an update, such as "a put returns the previous value".

    The base class itself ignores the results.
    """

    # The name of this interpretation on the command line. For example, `--meaning add=old` selects the one named "old",
    # in which an add returns the old value.
    name = "ignored"
    # A description for messages, which completes the sentence "The history is valid if ...". `{f}` stands for the
    # function's name.
    clause = "the results of {f} are ignored"
    # True if this interpretation of the results is a last resort. The checker tries the stricter ones first.
    is_fallback = False
    # True if the updates' results affect the check. If False, the verdict tells the user that they were ignored.
    uses_results = False
    # True if the method `step` compares each result with the model's state.
    checks_state = False

    def fits(self, sample: ResultSample) -> bool:
        """Returns whether the recorded results suggest this meaning. For example, booleans suggest a success flag."""
        return False

    def can_interpret_results(self, sample: ResultSample) -> bool:
        """Returns whether the recorded results can be interpreted in this way, however unlikely that is.

        This validates an interpretation that the user chose with `--meaning`. When the checker has to guess an
        interpretation, it uses the stricter method `fits`.
        """
        return True

    def needs_check(self, op: Op) -> bool:
        """Returns whether `step` has to check the result of this successful call."""
        return self.checks_state and op.result is not None

    def outcome(self, op: Op) -> str:
        """Returns the update's outcome according to its result: OK (applied), FAIL (not applied) or INFO (unknown)."""
        return OK

    def find_uninformative_refusals(self, sample: ResultSample) -> list[Op]:
        """Returns the calls that the store rejected for an unknown reason, for example by just returning false.

        The checker treats these calls as failed, and does not check whether the store was right to reject them.
        """
        if self.checks_state:
            return []
        return [op for op in sample.calls if self.outcome(op) == FAIL]

    def step(self, model: Model, state: State, op: Op) -> State | None:
        """Returns the state after the call, or None if the call cannot have this result in this state."""
        raise NotImplementedError


class OpaqueStatus(Meaning):
    """Ignores results that the model cannot predict, such as status codes, row counts or revisions."""

    is_fallback = True
    clause = "the results of {f} are only acknowledgements or revisions"

    def fits(self, sample: ResultSample) -> bool:
        results = sample.results
        if all(result is True for result in results):
            return True
        if not all(map(is_integer, results)):
            return False
        if sample.has_null_result and sample.calls[0].f != "append":
            # Some updates returned integers and others returned null. So the integers are probably not status codes,
            # which every call would return. More likely, each write returns the previous value, or null for a new key.
            return False
        calls = [op for op in sample.calls if op.result is not None]
        are_bytes_written = all(isinstance(op.value, str) and op.result == len(op.value.encode()) for op in calls)
        return _is_one_status_code(results) or are_bytes_written or _are_revisions(calls)


class ConstantStatus(OpaqueStatus):
    """Assumes that an add to a counter returns a fixed status code, such as 200, instead of the counter's value."""

    clause = "the results of {f} are only acknowledgements"

    def fits(self, sample: ResultSample) -> bool:
        return _is_one_status_code(sample.results)


def _is_one_status_code(results: Sequence[Any]) -> bool:
    if not all(map(is_integer, results)):
        return False
    return set(results) in ({0}, {1}) or _HTTP_SUCCESS.issuperset(results)


def _are_revisions(calls: Sequence[Op]) -> bool:
    """Returns whether the results look like revisions: for each key, they are unique and increase over time."""
    by_key: dict[Hashable, list[Op]] = {}
    for op in calls:
        by_key.setdefault(op.key, []).append(op)
    for key_calls in by_key.values():
        key_calls.sort(key=lambda op: int(op.result))
        latest_invocations = accumulate((op.invoked for op in key_calls), max)
        for (earlier, later), latest_invocation in zip(pairwise(key_calls), latest_invocations, strict=False):
            if earlier.result == later.result or (later.returned or 0) < latest_invocation:
                return False
    return True


class Success(Meaning):
    """Treats the result as a success flag: false means that the update was not applied, for whatever reason."""

    name = "success"
    clause = "{f} returns whether it succeeded, and may fail for any reason"
    uses_results = True

    def fits(self, sample: ResultSample) -> bool:
        return all(parse_success_flag(result) is not None for result in sample.results)

    def can_interpret_results(self, sample: ResultSample) -> bool:
        return all(_parse_flag_or_status_code(result) is not None for result in sample.results)

    def outcome(self, op: Op) -> str:
        if _parse_flag_or_status_code(op.result) is False:
            return FAIL
        return OK


class HttpStatus(Meaning):
    """Interprets an update's integer result as an HTTP status, such as 200 for success or 409 for failure.

    A result such as null or "OK" counts as a success.
    """

    name = "http"
    clause = "{f} returns an HTTP status"
    uses_results = True

    def fits(self, sample: ResultSample) -> bool:
        codes = [op.result for op in sample.calls if is_integer(op.result) and not is_result_equal_to_argument(op)]
        if not USUAL_STATUSES.issuperset(codes) or all(http_status_to_outcome(code) == OK for code in codes):
            return False
        if sample.calls[0].f in {"cas", "acquire", "release"} and StrictCondition().fits(sample):
            # Let the class `StrictCondition` interpret these HTTP statuses, because it checks more. For example, if a
            # cas got status 412, it also checks that the register really held another value.
            return False
        return self.can_interpret_results(sample)

    def can_interpret_results(self, sample: ResultSample) -> bool:
        calls = (op for op in sample.calls if op.result is not None and not is_result_equal_to_argument(op))
        return all(is_integer(op.result) or parse_success_flag(op.result) for op in calls)

    def outcome(self, op: Op) -> str:
        if is_integer(op.result) and not is_result_equal_to_argument(op):
            return http_status_to_outcome(op.result)
        return OK


def is_result_equal_to_argument(op: Op) -> bool:
    """Returns whether the result just repeats the argument."""
    return op.result is op.value or freeze(op.result) == freeze(op.value)


class EchoedArgument(Meaning):
    """Interprets an update's result as a copy of its argument.

    For example, if write(false) returns false, the result just repeats the value and does not mean that the write
    failed.
    """

    name = "echo"
    clause = "{f} returns its argument or an acknowledgement"
    uses_results = True

    def fits(self, sample: ResultSample) -> bool:
        calls = [op for op in sample.calls if op.result is not None]
        if not any(is_result_equal_to_argument(op) and parse_success_flag(op.result) is False for op in calls):
            return False
        return all(
            is_result_equal_to_argument(op) or (isinstance(op.result, str) and parse_success_flag(op.result))
            for op in calls
        )


class EvidentSuccess(Success):
    """Assumes that an update failed if it returned false.

    This class is not used if the results could be copies of the arguments, as when write(false) returns false.
    """

    def fits(self, sample: ResultSample) -> bool:
        return super().fits(sample) and not EchoedArgument().fits(sample)


class SuccessOrEcho(Success):
    """Assumes that an update that returned false failed, in a history where that result is ambiguous.

    For example, if write(false) returns false, the write may have failed, or the store may just have echoed the written
    value. This class assumes the former.
    """

    is_fallback = True

    def fits(self, sample: ResultSample) -> bool:
        return super().fits(sample) and EchoedArgument().fits(sample)


class AppliedOrUnknown(Success):
    """Assumes that the outcome of adding an element to a set is unknown if the add returned false.

    False may mean that the add failed, or that the element was already in the set.
    """

    def outcome(self, op: Op) -> str:
        if _parse_flag_or_status_code(op.result) is False:
            return INFO
        return OK


class DeleteSuccess(Success):
    """Assumes that a delete failed if it returned false.

    In most stores, false means "the key did not exist" instead. So for boolean results, the checker makes this
    assumption only with evidence: some delete returned false although its key is known to have existed.
    """

    is_fallback = True

    def fits(self, sample: ResultSample) -> bool:
        if not all(map(_is_zero_or_one, sample.results)):
            return super().fits(sample)
        by_key: dict[Hashable, list[Op]] = {}
        for op in sample.operations:
            if op.type != FAIL and op.f not in {"read", "get"}:
                by_key.setdefault(op.key, []).append(op)
        return any(map(self._refuses_existing_key, by_key.values()))

    def _refuses_existing_key(self, updates: Sequence[Op]) -> bool:
        """Returns whether a delete returned false although its key certainly existed.

        The key certainly existed if a write completed before this delete began, and no successful delete can have
        happened between the two.
        """
        deletes = [op for op in updates if op.f == "delete" and self.outcome(op) == OK]
        delete_starts = [op.invoked for op in deletes]
        latest_delete_ends = [-1, *accumulate((_end_position(op) for op in deletes), max)]
        writes = sorted((op for op in updates if op.f != "delete" and self.outcome(op) == OK), key=_end_position)
        write_ends = [_end_position(op) for op in writes]
        latest_write_starts = [-1, *accumulate((op.invoked for op in writes), max)]
        for op in updates:
            if op.f == "delete" and self.outcome(op) == FAIL:
                write_start = latest_write_starts[bisect_left(write_ends, op.invoked)]
                if write_start > latest_delete_ends[bisect_left(delete_starts, _end_position(op))]:
                    return True
        return False


class AddSuccess(Success):
    """Assumes that adding an element to a set failed if the add returned false.

    In most stores, false means "already present" instead. So for boolean results, the checker makes this assumption
    only with evidence. For example, add(7) returned false although no other call added 7.
    """

    is_fallback = True

    def fits(self, sample: ResultSample) -> bool:
        if not all(map(_is_zero_or_one, sample.results)):
            return super().fits(sample)
        adds = (op for op in sample.operations if op.f == "add" and op.type != FAIL)
        added = {(op.key, freeze(op.value)) for op in adds if self.outcome(op) == OK}
        return any((op.key, freeze(op.value)) not in added for op in sample.calls)


def _end_position(op: Op) -> int:
    if op.returned is None:
        return NEVER
    return op.returned


class StrictCondition(Success):
    """Assumes that a cas returns false only if the value did not match, and a try-lock only if the lock was held."""

    name = "strict"
    clause = "{f} is refused only when its condition does not hold"
    checks_state = True

    def fits(self, sample: ResultSample) -> bool:
        results = sample.results
        if all(map(is_integer, results)) and sample.has_null_result:
            # Some calls returned integers and others returned null. So the integers are probably not success flags such
            # as 1 and 0. More likely they are stored values, and null means that the key was missing.
            return False
        if all(map(_is_zero, results)) and not _is_cas_with_only_zeros(sample):
            return False  # If every call returned 0, then 0 probably means success, as with an exit code.
        return all(_parse_flag_or_status_code(result) is not None for result in results)

    def needs_check(self, op: Op) -> bool:
        return self.checks_state and self.outcome(op) == FAIL

    def step(self, model: Model, state: State, op: Op) -> State | None:
        if isinstance(model, UnknownInitModel) and not model.is_known(state):
            return state
        if model.step(state, op) is None:
            return state
        return None


def _is_zero(result: Any) -> bool:
    return is_integer(result) and result == 0


def _is_cas_with_only_zeros(sample: ResultSample) -> bool:
    """Returns whether the sample consists of cas calls that all returned 0.

    A 0 could then mean "refused", "succeeded" or "the register held 0". The checker has to try each possibility against
    the rest of the history.
    """
    return bool(sample.calls) and all(op.f == "cas" and _is_zero(op.result) for op in sample.calls)


class UncheckedCondition(StrictCondition):
    """Interprets the result of a cas or a try-lock as a success flag, and allows a call to fail for any reason."""

    name = Success.name
    clause = Success.clause
    checks_state = False


class RowCount(UncheckedCondition):
    """Treats the result of a write as the number of rows that it changed, 1 or 0."""

    is_fallback = True

    def fits(self, sample: ResultSample) -> bool:
        return super().fits(sample) and all(map(is_integer, sample.results))


class ContendedCondition(StrictCondition):
    """Allows a cas or a try-lock to fail under contention, even if its condition holds.

    A failure is legal if the value did not match, if the lock was held, or if another update ran at the same time.
    Redlock and Redis' WATCH behave like this.
    """

    name = "contended"
    clause = "{f} may also be refused because another update runs at the same time"
    is_fallback = True

    def fits(self, sample: ResultSample) -> bool:
        return super().fits(sample) and bool(self.find_uninformative_refusals(sample))

    def find_uninformative_refusals(self, sample: ResultSample) -> list[Op]:
        refusals = [op for op in sample.calls if self.outcome(op) == FAIL]
        updates = [op for op in sample.operations if op.f not in {"read", "get"}]
        return find_updates_rejected_under_contention(refusals, updates)


def find_updates_rejected_under_contention(refusals: Sequence[Op], updates: Sequence[Op]) -> list[Op]:
    """Returns those rejected updates (`refusals`) that ran concurrently with another update of the same key.

    `updates` must list all updates, including the rejected ones.
    """
    starts: dict[Hashable, list[int]] = {}
    ends: dict[Hashable, list[int]] = {}
    for op in updates:
        starts.setdefault(op.key, []).append(op.invoked)
        if op.returned is not None:
            ends.setdefault(op.key, []).append(op.returned)
    for positions in (*starts.values(), *ends.values()):
        positions.sort()
    contended = []
    for op in refusals:
        # Count the updates that overlap `op`. Take those that start before `op` ends, and subtract those that end
        # before `op` starts.
        overlap_count = bisect_left(starts[op.key], op.returned or 0) - bisect_left(ends[op.key], op.invoked)
        # `overlap_count` includes `op` itself, so more than 1 means that another update ran at the same time.
        if overlap_count > 1:
            contended.append(op)
    return contended


class NoPermitLeft(StrictCondition):
    """Interprets a semaphore's failed acquire as "no permit was left", when the number of permits is unknown.

    The semaphore might have just one permit. So a failed acquire is legal whenever at least one permit is held.
    """

    def step(self, model: Model, state: State, op: Op) -> State | None:
        return state or None


class ContendedNoPermitLeft(ContendedCondition, NoPermitLeft):
    """Assumes that a semaphore's acquire may fail because no permit is left, or because it raced with another client.

    The model does not know the number of permits, so a single held permit may be the last one. A failure is therefore
    legal if any permit is held, or if another acquire or release runs at the same time.
    """


class NullIsRefusal(StrictCondition):
    """Treats a null result as a refusal and any other result as a success, as with Redis' SET NX."""

    name = "null-refused"
    clause = "{f} returns null when its condition does not hold"

    def fits(self, sample: ResultSample) -> bool:
        return sample.has_null_result and all(map(parse_success_flag, sample.results))

    def outcome(self, op: Op) -> str:
        if op.result is None:
            return FAIL
        return OK


class TokenOrFalse(StrictCondition):
    """Assumes that an acquire returns a fencing token on success, and false if the lock is already held."""

    def fits(self, sample: ResultSample) -> bool:
        return any(parse_success_flag(result) is False for result in sample.results)

    def can_interpret_results(self, sample: ResultSample) -> bool:
        return True

    def outcome(self, op: Op) -> str:
        if parse_success_flag(op.result) is False:
            return FAIL
        return OK

    def step(self, model: Model, state: State, op: Op) -> State | None:
        # The store refused this acquire, which is legal only if the lock model refuses it too. Give the model a copy
        # that has no result and is marked indeterminate. Otherwise the model would take `false` for a fencing token,
        # and might refuse the acquire for that reason although the lock is free.
        return super().step(model, state, msgspec.structs.replace(op, type=INFO, result=None))


class ContendedTokenOrFalse(ContendedCondition, TokenOrFalse):
    """Assumes that an acquire returns a fencing token on success, and false on failure.

    An acquire may fail if the lock is held, or if another acquire or release runs at the same time.
    """


class ZeroIsSuccess(Meaning):
    """Assumes that the result 0 from an acquire means success. The 0 may be a status code or the first fencing token.

    Pass `uses_results=True` if the lock model checks fencing tokens. With False, the verdict tells the user that the
    acquires' results were ignored.
    """

    name = "zero-granted"
    clause = "0 from {f} is a success"

    def __init__(self, *, uses_results: bool) -> None:
        self.uses_results = uses_results

    def fits(self, sample: ResultSample) -> bool:
        return _has_ambiguous_zero(sample)


class ZeroIsRefusal(TokenOrFalse):
    """Assumes that a try-lock returns 0 to say that the lock is already held."""

    name = "zero-refused"
    clause = "{f} returns 0 when the lock is held"
    is_fallback = True

    def __init__(self, *, uses_results: bool) -> None:
        self.uses_results = uses_results

    def fits(self, sample: ResultSample) -> bool:
        return _has_ambiguous_zero(sample)

    def outcome(self, op: Op) -> str:
        if _is_zero(op.result):
            return FAIL
        return super().outcome(op)


class ContendedZeroIsRefusal(ContendedCondition, ZeroIsRefusal):
    """Interprets an acquire's result 0 as a failure to get the lock.

    A failure is legal if the lock was held, or if another acquire or release ran at the same time.
    """

    name = "zero-contended"
    clause = "{f} returns 0 when the lock is held or another update runs at the same time"


def _has_ambiguous_zero(sample: ResultSample) -> bool:
    """Returns whether some acquire returned 0, and it is unclear whether 0 means success or refusal."""
    results = sample.results
    # A result of 0 can mean "refused" only in histories from other tools. Splitbrain, which sets `op.workload`, records
    # a refused acquire as `fail`. So in its histories, an `ok` acquire that returned 0 did get the lock.
    if not any(_is_zero(op.result) and not op.workload for op in sample.calls):
        return False
    if not all(map(is_integer, results)) or (sample.has_null_result and any(results)):
        return False
    return isinstance(sample.model, FencingLock) or not StrictCondition().fits(sample)


def _apply_result_as_read(model: Model, state: State | None, op: Op) -> State | None:
    """Checks the result of an update that returns the stored value, such as a put that returns the previous value.

    The result is checked as if a read had returned it, which reuses the model's rules for reads. Returns the model's
    state after that read, or None if the read is illegal in `state`.
    """
    if state is None:
        return None
    read = msgspec.structs.replace(op, f="read" if "read" in model.functions else "get", value=None)
    if model.refuses(read):
        return None
    return model.step(state, read)


class _ObservedValue(Meaning):
    """Base class for assuming that an update returns the stored value.

    Each subclass decides whether that is the old value or the new one.
    """

    uses_results = True
    checks_state = True

    def __init__(self, *types: type) -> None:
        self._types = types

    def fits(self, sample: ResultSample) -> bool:
        results = sample.results
        if not all(type(result) in self._types for result in results):
            return False
        if str not in self._types:
            return True
        # An append may return the whole new string, or just a status such as "OK". A whole string would end with the
        # appended text. So assume whole strings only if some result ends with text that was appended.
        suffixes = tuple({op.value for op in sample.calls if op.value})
        return any(result.endswith(suffixes) for result in results)


class NewValue(_ObservedValue):
    name = "new"
    clause = "{f} returns the new value"

    def step(self, model: Model, state: State, op: Op) -> State | None:
        return _apply_result_as_read(model, model.step(state, op), op)


class OldValue(_ObservedValue):
    name = "old"
    clause = "{f} returns the previous value"

    def step(self, model: Model, state: State, op: Op) -> State | None:
        before = _apply_result_as_read(model, state, op)
        if before is None:
            return None
        return model.step(before, op)


class ReplacedValue(OldValue):
    """Assumes that a put or a delete returns the previous value, or null if there was none."""

    def fits(self, sample: ResultSample) -> bool:
        """Returns whether the updates seem to return stored values, rather than status codes."""
        if not sample.has_null_result and _is_one_status_code(sample.results) and not _is_cas_with_only_zeros(sample):
            return False
        finds_initial_value = any(
            _apply_result_as_read(sample.model, sample.model.init, op) is not None for op in sample.calls
        )
        if not finds_initial_value and sample.calls[0].f != "cas" and OpaqueStatus().fits(sample):
            return False
        appended_keys = {op.key for op in sample.operations if op.f == "append"}
        written = {(op.key, freeze(_written_value(op))) for op in sample.operations}
        unwritten: dict[Hashable, set[Hashable]] = {}
        for op in sample.calls:
            if op.result is None or (op.key, freeze(op.result)) in written:
                continue
            if op.key in appended_keys and isinstance(op.result, str | list) and parse_success_flag(op.result) is None:
                continue
            if _apply_result_as_read(sample.model, sample.model.init, op) is None:
                return False
            unwritten.setdefault(op.key, set()).add(freeze(op.result))
        # Test the guess that updates return the key's previous value. If they do, a result that no operation wrote can
        # only be the key's initial value. So two different such results for one key disprove the guess.
        return all(len(values) == 1 for values in unwritten.values())

    def needs_check(self, op: Op) -> bool:
        return True


def _written_value(op: Op) -> Any:
    if op.f == "cas" and isinstance(op.value, list | tuple) and len(op.value) == 2:
        return op.value[1]
    return op.value


class ComparedValue(ReplacedValue):
    """Assumes that a cas returns the value that it found, as compare-and-exchange instructions do."""

    clause = "{f} returns the value that it found"

    def outcome(self, op: Op) -> str:
        if freeze(op.result) == freeze(op.value[0]):
            return OK
        return FAIL

    def step(self, model: Model, state: State, op: Op) -> State | None:
        before = _apply_result_as_read(model, state, op)
        if before is None or self.outcome(op) == FAIL:
            return before
        return model.step(before, op)


class ValueAfterCas(ReplacedValue):
    """Assumes that a cas returns the value of the register after the call, whether or not the cas changed it."""

    name = "new"
    clause = "{f} returns the value that it left"

    def outcome(self, op: Op) -> str:
        if freeze(op.result) == freeze(op.value[1]):
            return INFO
        return FAIL

    def step(self, model: Model, state: State, op: Op) -> State | None:
        if isinstance(model, UnknownInitModel) and not model.is_known(state):
            return _apply_result_as_read(model, state, op)
        after = model.step(state, op)
        if after is None:
            after = state  # The cas failed, so the register keeps its value.
        return _apply_result_as_read(model, after, op)


class _DerivedValue(Meaning):
    """Base class for updates that return something computed from the stored value, such as a list's new length.

    The model needs the stored value to check such a result, so the initial value must be known.
    """

    uses_results = True
    checks_state = True

    def fits(self, sample: ResultSample) -> bool:
        return self.can_interpret_results(sample)

    def can_interpret_results(self, sample: ResultSample) -> bool:
        return not isinstance(sample.model, UnknownInitModel) and all(
            map(self._has_expected_result_type, sample.results)
        )

    def _has_expected_result_type(self, result: Any) -> bool:
        return _is_zero_or_one(result)


class NewLength(_DerivedValue):
    name = "length"
    clause = "{f} returns the new length"

    def _has_expected_result_type(self, result: Any) -> bool:
        return is_integer(result)

    def step(self, model: Model, state: State, op: Op) -> State | None:
        after = model.step(state, op)
        if after is not None and op.result in _possible_lengths(model, after):
            return after
        return None


class Index(NewLength):
    name = "index"
    clause = "{f} returns the position at which it appended"

    def step(self, model: Model, state: State, op: Op) -> State | None:
        if op.result in _possible_lengths(model, state):
            return model.step(state, op)
        return None


def _possible_lengths(model: Model, state: State) -> set[int]:
    """Returns the lengths that a store might report for this value. A string may be measured in characters or bytes."""
    if isinstance(state, str):
        return {len(state), len(state.encode())}
    elements = state
    if "get" in model.functions:
        # A model with a `get` operation is a key-value model. Its state is a tuple whose only element is the stored
        # value.
        elements = state[0]
        if elements is None:
            elements = ()
    if is_frozen_list(elements):
        return {len(elements)}
    return set()


class Existed(_DerivedValue):
    name = "existed"
    clause = "{f} returns whether the key existed"

    def fits(self, sample: ResultSample) -> bool:
        # Results that mean "the key existed" cannot be checked if a client writes nil (or "" in a store of strings).
        # The model uses that same value for a missing key, so it could not tell whether the key exists.
        empty_values: list[str | None] = [None]
        if isinstance(sample.model, KeyValueStrings):
            empty_values.append("")
        writes = (op for op in sample.operations if op.f in {"write", "put", "cas", "append"})
        if any(_written_value(op) in empty_values for op in writes):
            return False
        return super().fits(sample)

    def step(self, model: Model, state: State, op: Op) -> State | None:
        if bool(op.result) == _key_exists(state):
            return model.step(state, op)
        return None


class Replaced(Existed):
    """Interprets a write's result as true (or 1) if the key already existed, and false (or 0) if the key is new.

    Many stores return true or 1 for every write, just to acknowledge it. So the checker tries this interpretation only
    if both results occur in the history.
    """

    def fits(self, sample: ResultSample) -> bool:
        return super().fits(sample) and len(set(sample.results)) == 2


class Created(Replaced):
    name = "created"
    clause = "{f} returns whether it created the key"

    def step(self, model: Model, state: State, op: Op) -> State | None:
        if bool(op.result) != _key_exists(state):
            return model.step(state, op)
        return None


class Added(_DerivedValue):
    name = "added"
    clause = "{f} returns whether the element was new"

    def step(self, model: Model, state: State, op: Op) -> State | None:
        if bool(op.result) == (freeze(op.value) not in state):
            return model.step(state, op)
        return None


def _is_zero_or_one(result: Any) -> bool:
    return isinstance(result, int) and result in {0, 1}


def _key_exists(state: State) -> bool:
    return state not in {"", (None,)}
