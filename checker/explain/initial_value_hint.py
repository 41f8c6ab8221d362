"""Suggests `--init` if the history would be valid with another initial value.

A user who merely forgot to give the initial value should not have to look for a bug in the store.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Any

from .. import algorithms
from ..budget import BudgetMeter, OutOfBudgetError
from ..history import FAIL, OK, Op, freeze
from ..models.base import NOTHING, Model, State, format_frozen_value
from ..models.counters import Counter
from ..models.lists import AppendList
from ..models.locks import Mutex, OwnerLock, get_lock_client_id
from ..models.queues import ElementContainer
from ..models.registers import Register
from ..models.results.meanings import NewValue, OldValue
from ..models.results.model import ResultCheckingModel
from ..models.revisions.versioned import Versioned
from ..models.sets import ElementSet, GrowOnlySet, get_elements_returned_by_read
from ..models.string_key_value import KeyValueStrings
from ..models.unknown_initial_value import UnknownInitModel
from ..models.user_model_validation import is_builtin_model
from ..value_interning import thaw
from ..verdict import Valid
from . import text_formatting
from .first_nonlinearizable_event import FirstFailure
from .register_value_lifetimes import get_value_written_by_operation

_MAX_OBJECTS = 16
"""The maximum number of invalid keys to check again with another initial value. The smallest keys are chosen."""

_OpsByKey = Mapping[Hashable, Sequence[Op]]


def suggest_initial_value(
    model: Model, failure: FirstFailure, invalid_objects: _OpsByKey, meter: BudgetMeter
) -> str | None:
    """Returns a hint to use `--init` if another initial value would make the failing keys linearizable, or None."""
    if not is_builtin_model(model) or isinstance(model, UnknownInitModel):
        return None
    sample = sorted(invalid_objects.values(), key=len)[:_MAX_OBJECTS]
    if isinstance(model, Versioned | ResultCheckingModel):
        other = _make_model_with_unknown_initial_value(model, failure)
        if other is not None and _are_all_objects_valid(other, sample, meter):
            return "Another initial value would explain this. If the store did not start empty, use --init unknown."
        return None

    subject = _describe_rechecked_objects(invalid_objects, len(sample))
    # Every built-in model class can be constructed from an initial value and a name, as in `make_model`.
    model_class: Callable[..., Model] = type(model)
    candidates = list(_guess_initial_values(model, failure, invalid_objects))
    for value in candidates:
        other = model_class(value, name=model.name)
        text = json.dumps(value, default=str)
        if (
            len(text) <= text_formatting.MAX_VALUE_LENGTH
            and other.init != model.init
            and _are_all_objects_valid(other, sample, meter)
        ):
            return (
                f"With the initial value {format_frozen_value(freeze(value))} {subject} would be linearizable. "
                f"If that was the initial value, use --init {shlex.quote(text)}."
            )
    may_differ_by_key = bool(candidates) and len(invalid_objects) > 1
    if (
        may_differ_by_key
        and isinstance(model, Register)
        and _are_all_objects_valid(UnknownInitModel(model), sample, meter)
    ):
        return f"With an initial value of its own {subject} would be linearizable. If so, use --init unknown."
    return None


def _describe_rechecked_objects(invalid: _OpsByKey, sample_size: int) -> str:
    if len(invalid) > sample_size:
        return f"each of the {sample_size} smallest of these keys"
    if list(invalid) == [None]:
        return "this history"
    if len(invalid) == 1:
        return "this key"
    return "each of these keys"


def _make_model_with_unknown_initial_value(
    model: Versioned | ResultCheckingModel, failure: FirstFailure
) -> Model | None:
    """Returns a variant of the model that accepts any initial value.

    If the history is valid under this variant, the user may simply have given the wrong initial value. Returns None if
    the model or the history does not support this test, for example because the history contains appends.
    """
    if isinstance(model, Versioned):
        return model.with_unknown_start()
    # Give no hint about the initial value if the violation is a refused update, such as a cas that returned false. The
    # hint is tested by checking the history again with an unknown initial value. That check accepts every refusal, so
    # it would prove nothing.
    if not isinstance(model.model, Counter | Register) or model.is_refusal(failure.impossible):
        return None
    if any(op.f == "append" for op in failure.prefix):
        return None
    if not all(isinstance(meaning, NewValue | OldValue) for meaning in model.checked_meanings.values()):
        return None
    return ResultCheckingModel(UnknownInitModel(model.model), model.checked_meanings)


def _are_all_objects_valid(model: Model, objects: Sequence[Sequence[Op]], meter: BudgetMeter) -> bool:
    try:
        return all(
            isinstance(algorithms.check_object_linearizability(model, ops, meter, witness=False), Valid)
            for ops in objects
        )
    except OutOfBudgetError:
        return False


def _guess_initial_values(model: Model, failure: FirstFailure, invalid: _OpsByKey) -> Iterator[Any]:
    """Yields guesses for an initial value that would make the non-linearizable operation legal."""
    impossible = failure.impossible
    if isinstance(model, Register):
        effect = model.effect(impossible)
        if effect is None or effect.requires is NOTHING:
            return
        if not _has_producer(model, failure.prefix, effect.requires):
            yield thaw(effect.requires[0])
    elif isinstance(model, Mutex):
        yield "held"
    elif isinstance(model, OwnerLock) and impossible.f == "release":
        yield get_lock_client_id(impossible)
    elif isinstance(model, ElementSet):
        # A set is checked one element at a time, and `invalid` has an entry for each element that failed its check.
        # Guess that the set initially held those elements, in addition to the ones that the user specified.
        yield [thaw(element) for element in model.init] + [operations[0].value for operations in invalid.values()]
    elif isinstance(model, ElementContainer):
        all_ops = invalid[failure.key]
        inserted = {freeze(op.value) for op in all_ops if op.f == model.puts}
        takes = [op for op in all_ops if op.f == model.takes and op.type == OK and op.result is not None]
        takes.sort(key=lambda op: op.returned or 0)
        yield [op.result for op in takes if freeze(op.result) not in inserted]
    elif impossible.type == OK:
        yield from _guess_initial_contents(model, impossible, failure.prefix)


def _has_producer(model: Model, operations: Sequence[Op], state: State) -> bool:
    effects = (model.effect(op) for op in operations if op.type != FAIL)
    return any(effect is not None and get_value_written_by_operation(effect) == state for effect in effects)


def _guess_initial_contents(model: Model, impossible: Op, prefix: Sequence[Op]) -> Iterator[Any]:
    """Guesses the initial value of a counter or collection from the result of a non-linearizable read.

    For example, if a counter read returned 12 after adds that sum to 2, the counter may have started at 10.
    """
    if isinstance(model, Counter) and impossible.f == "read":
        adds = [op for op in prefix if op.f == "add"]
        completed_sum = sum(op.value for op in adds if op.returned is not None and op.returned < impossible.invoked)
        total_sum = sum(op.value for op in adds)
        yield from dict.fromkeys((impossible.result - completed_sum, impossible.result - total_sum))
    elif isinstance(model, AppendList | GrowOnlySet) and impossible.f == "read":
        inserted = {freeze(op.value) for op in prefix if op.f in {"append", "add"}}
        yield [thaw(element) for element in get_elements_returned_by_read(impossible) if element not in inserted]
    elif isinstance(model, KeyValueStrings) and impossible.f == "get" and not any(map(model.blind, prefix)):
        suffixes = {str(op.value or "") for op in prefix if op.f == "append"} - {""}
        yield _strip_suffixes(str(impossible.result or ""), suffixes)


def _strip_suffixes(text: str, suffixes: set[str]) -> str:
    """Removes appended strings from the end of `text`, to find out what the text was before the appends.

    For example, "xab" with the suffixes "a" and "b" gives "x". Each suffix is used at most once, and is then removed
    from the set `suffixes`.
    """
    while True:
        suffix = next(filter(text.endswith, suffixes), None)
        if suffix is None:
            return text
        suffixes.remove(suffix)
        text = text.removesuffix(suffix)
