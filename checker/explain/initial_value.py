"""Another initial value that would explain everything: who did not name the right one should not look for a fault in the store."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Any

from .. import algorithms
from ..budget import BudgetMeter, OutOfBudgetError
from ..history import FAIL, OK, Op, freeze
from ..models.base import NOTHING, Model, show
from ..models.counters import Counter
from ..models.lists import AppendList
from ..models.locks import Mutex, OwnerLock, lock_holder
from ..models.meanings import NewValue, OldValue
from ..models.queues import ElementContainer
from ..models.registers import Register
from ..models.result_checking import ResultCheckingModel
from ..models.sets import ElementSet, GrowOnlySet, read_elements
from ..models.strings import KeyValueStrings
from ..models.unknown_initial import UnknownInitModel
from ..models.user_model_guard import is_builtin_model
from ..models.versioned import Versioned
from ..values import thaw
from ..verdict import Valid
from . import phrases
from .first_failure import FirstFailure
from .value_lifetimes import brings

_KEYS = 16
"""Of more broken objects the smallest are asked whether they fit the other value."""


def says(model: Model, first: FirstFailure, broken: Mapping[Hashable, Sequence[Op]], meter: BudgetMeter) -> str:
    """A sentence that names `--init`, if all operations of the broken objects fit another initial value; else empty."""
    if not is_builtin_model(model) or isinstance(model, UnknownInitModel):
        return ""
    asked = sorted(broken.values(), key=len)[:_KEYS]
    if isinstance(model, Versioned | ResultCheckingModel):
        other = _with_unknown_start(model, first)
        if other is not None and _explains(other, asked, meter):
            return "Another initial value would explain this. If the store did not start empty, use --init unknown."
        return ""
    what = "this history" if list(broken) == [None] else "this key" if len(broken) == 1 else "each of these keys"
    if len(broken) > len(asked):
        what = f"each of the {len(asked)} smallest of these keys"
    make: Callable[..., Model] = type(model)  # as the catalogue makes it
    candidates = list(_candidates(model, first, broken))
    for value in candidates:
        other = make(value, name=model.name)
        text = json.dumps(value, default=str)
        if len(text) <= phrases.LONGEST and other.init != model.init and _explains(other, asked, meter):
            return (
                f"With the initial value {show(freeze(value))} {what} would be linearizable. If it began so, use --init "
                f"{shlex.quote(text)}."
            )
    if (
        candidates
        and isinstance(model, Register)
        and len(broken) > 1
        and _explains(UnknownInitModel(model), asked, meter)
    ):
        return f"With an initial value of its own {what} would be linearizable. If they began so, use --init unknown."
    return ""


def _with_unknown_start(model: Versioned | ResultCheckingModel, first: FirstFailure) -> Model | None:
    """Returns the model with any initial value, or None if it has none or a refusal would then go unchecked."""
    if isinstance(model, Versioned):
        return model.with_unknown_start()
    if not isinstance(model.model, Counter | Register) or model.is_refusal(first.impossible):
        return None
    if any(op.f == "append" for op in first.prefix):
        return None
    if not all(isinstance(meaning, NewValue | OldValue) for meaning in model.checked_meanings.values()):
        return None
    return ResultCheckingModel(UnknownInitModel(model.model), model.checked_meanings)


def _explains(model: Model, objects: Sequence[Sequence[Op]], meter: BudgetMeter) -> bool:
    try:
        return all(isinstance(algorithms.decide(model, each, meter, witness=False), Valid) for each in objects)
    except OutOfBudgetError:
        return False


def _candidates(model: Model, first: FirstFailure, broken: Mapping[Hashable, Sequence[Op]]) -> Iterator[Any]:
    """Initial values, as `make_model` takes them, with which nothing but the beginning need have brought what was met."""
    impossible, prefix = first.impossible, first.prefix
    if isinstance(model, Register):
        effect = model.effect(impossible)
        if effect is None or effect.requires is NOTHING:
            return
        brought = (brings(each) for op in prefix if op.type != FAIL and (each := model.effect(op)) is not None)
        if all(state != effect.requires for state in brought):
            yield thaw(effect.requires[0])
    elif isinstance(model, Mutex):
        yield "held"
    elif isinstance(model, OwnerLock) and impossible.f == "release":
        yield lock_holder(impossible)
    elif isinstance(model, ElementSet):  # each element is an object
        yield [thaw(item) for item in model.init] + [operations[0].value for operations in broken.values()]
    elif isinstance(model, ElementContainer):
        everything = broken[first.key]
        put = {freeze(op.value) for op in everything if op.f == model.puts}
        taken = [op for op in everything if op.f == model.takes and op.type == OK and op.result is not None]
        taken.sort(key=lambda op: op.returned or 0)
        yield [op.result for op in taken if freeze(op.result) not in put]
    elif impossible.type == OK:
        yield from _of_contents(model, impossible, prefix)


def _of_contents(model: Model, impossible: Op, prefix: Sequence[Op]) -> Iterator[Any]:
    """The same for what grows: what was there beside all that was put in."""
    if isinstance(model, Counter) and impossible.f == "read":
        added = [op for op in prefix if op.f == "add"]
        sure = sum(op.value for op in added if op.returned is not None and op.returned < impossible.invoked)
        yield from dict.fromkeys((impossible.result - sure, impossible.result - sum(op.value for op in added)))
    elif isinstance(model, AppendList | GrowOnlySet) and impossible.f == "read":
        put = {freeze(op.value) for op in prefix if op.f in {"append", "add"}}
        yield [thaw(item) for item in read_elements(impossible) if item not in put]
    elif isinstance(model, KeyValueStrings) and impossible.f == "get" and not any(map(model.blind, prefix)):
        text = str(impossible.result or "")
        ends = {str(op.value or "") for op in prefix if op.f == "append"} - {""}
        while end := next((each for each in ends if text.endswith(each)), ""):
            ends.remove(end)
            text = text.removesuffix(end)
        yield text
