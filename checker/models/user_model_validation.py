"""Detects and explains mistakes in a user-defined model at run time. Built-in models have tests instead.

A faulty model would silently produce wrong verdicts, so every call of its `step` method is checked. The call must
return a valid state, must not modify the old state, and must agree with the model's hints, such as `readonly`. The
first few calls also run twice, to check that `step` depends only on the state and the operation.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any

import msgspec

from ..budget import BudgetMeter
from ..history import FAIL, Op, freeze
from ..value_interning import Truth, short_repr
from .base import NOTHING, Effect, Model, ModelError, State, needs_whole_history
from .read_attributes import NewAttributeError, get_read_attributes

_PACKAGE_DIRECTORY = __file__.removesuffix("models/user_model_validation.py")
_REPEATED_STEPS = 16
"""The number of steps that run twice, to check that `step` is deterministic."""
_PROBED_OPERATIONS = 256
"""The number of operations that `smoke_test_user_model` replays before the search. Most mistakes show up at once."""
_PROBE_TIME_DIVISOR = 20
"""The trial run of a user-defined model gets at most 1/20 of the remaining time, because its `step` may be slow."""


def is_builtin_model(model: Model) -> bool:
    """Returns whether the model's class is defined in this package. Returns False for a user's subclass."""
    return type(model).__module__.partition(".")[0] == __name__.partition(".")[0]


def validate_model_instance(model: Any) -> None:
    """Raises `ModelError` if the argument is not a `Model` instance, or if it lacks a required member."""
    if isinstance(model, type):
        raise ModelError(f"expected a model, this is the class {model.__name__}: make one, {model.__name__}(...)")
    if isinstance(model, str):
        raise ModelError(f"expected a model, this is {model!r}: make_model({model!r}) makes one of this name")
    if not isinstance(model, Model):
        raise ModelError(f"expected a model, such as make_model('register') makes, this is {_describe_type(model)}")
    if is_builtin_model(model):
        return
    name = _describe_model(model)
    if not isinstance(model.functions, frozenset | set):
        raise ModelError(
            f"the functions of {name} must be a set of names, such as frozenset({{'read', 'write'}}), "
            f"this is {_describe_type(model.functions)}"
        )
    if needs_whole_history(type(model)):
        return
    if type(model).step is Model.step:
        raise ModelError(
            f"{name} has no step: expected step(self, state, op), which gives the state after the operation"
        )
    if model.init is None:
        raise ModelError(
            f"the init of {name} must not be None, because step returns None for an impossible response; "
            'use a value of your own, for example "nil" or ()'
        )
    _require_hashable(model.init, f"the init of {name} is")


def get_validated_partition_key(model: Model, op: Op) -> Hashable:
    """Calls `model.partition`. Raises `ModelError` if that fails or returns an unhashable value."""
    try:
        key = model.partition(op)
    except Exception as error:
        frame = traceback.extract_tb(error.__traceback__)[-1]
        raise ModelError(
            f"partition of {_describe_model(model)} failed with {type(error).__name__}: {error} "
            f"({_describe_frame(frame)}), at {_describe_op(op)}"
        ) from error
    try:
        hash(key)
    except TypeError:
        raise ModelError(
            f"partition of {_describe_model(model)} must return something hashable, "
            f"it returned {_describe_type(key)} for {_describe_op(op)}"
        ) from None
    return key


def describe_exception(error: Exception) -> str:
    """Describes an exception that was raised during a check, with the file and line where it happened.

    If the traceback includes the user's code, the description points to the innermost frame of that code.
    """
    frames = traceback.extract_tb(error.__traceback__)
    user_frames = [frame for frame in frames if not frame.filename.startswith(_PACKAGE_DIRECTORY)]
    culprit = "the check"
    frame = frames[-1]
    if user_frames:
        culprit = "the model"
        frame = user_frames[-1]
    notes = "".join(f", {note}" for note in getattr(error, "__notes__", ()))
    return f"{culprit} failed with {type(error).__name__}: {error} ({_describe_frame(frame)}, in {frame.name}){notes}"


def make_cache_key_for_operation(model: Model, op: Op) -> Hashable:
    """Returns the parts of an operation that `step` is expected to depend on, as one hashable value.

    A search treats two operations as interchangeable if they agree in this value and in the model's `ReadAttributes`.
    """
    error = None
    if op.type == FAIL:
        error = freeze(op.error)
    parts = (op.f, freeze(op.value), freeze(op.result), op.type, error, model.identity(op))
    if not get_extra_op_fields_used_by_model(model):
        return parts
    return (
        *parts,
        freeze(_select_declared_fields(model, op.fields)),
        freeze(_select_declared_fields(model, op.result_fields)),
    )


def get_extra_op_fields_used_by_model(model: Model) -> frozenset[str] | set[str]:
    """Returns `model.fields`, the names of the extra operation fields that the model uses.

    Returns an empty set if `model.fields` is not a set. That happens if a user-defined model has an unrelated attribute
    with the same name.
    """
    fields: object = model.fields
    if isinstance(fields, frozenset | set):
        return fields
    return frozenset()


def _select_declared_fields(model: Model, fields: Mapping[str, Any] | None) -> dict[str, Any] | None:
    return {
        name: content for name, content in (fields or {}).items() if name in get_extra_op_fields_used_by_model(model)
    } or None


def strip_undeclared_fields(model: Model, op: Op) -> Op:
    """Hides an operation's extra fields from a user-defined model, unless `model.fields` lists them.

    The checker tells the user that unlisted fields were ignored, so they must not be able to affect the verdict.
    """
    if (op.fields is None and op.result_fields is None) or is_builtin_model(model):
        return op
    return msgspec.structs.replace(
        op,
        fields=_select_declared_fields(model, op.fields),
        result_fields=_select_declared_fields(model, op.result_fields),
    )


def wrap_model_step_with_error_checks(model: Model) -> Callable[[State, Op], State | None]:
    """Returns the function that a search should call in place of `model.step`.

    For a built-in model, that is `model.step` itself. For a user-defined model, it is a wrapper that checks each call,
    and raises `ModelError` if `step` breaks the rules for models, for example by returning an unhashable state.
    """
    if is_builtin_model(model):
        return model.step
    return _StepGuard(model).step


def smoke_test_user_model(model: Model, operations: Sequence[Op], meter: BudgetMeter) -> None:
    """Tries a user-defined model on the first operations, and raises `ModelError` if it violates the `Model` API.

    If the model's own code raises an exception, the trial just stops. The exception may be harmless, because the trial
    can reach states that the real linearizability search never reaches.
    """
    if is_builtin_model(model):
        return
    step = wrap_model_step_with_error_checks(model)
    state = model.init
    probe_meter = limit_time_for_model_smoke_test(meter)
    try:
        for op in probe_meter.iter_with_budget(operations[:_PROBED_OPERATIONS]):
            if op.type != FAIL or model.observes(op):
                after = step(state, op)
                if after is not None:
                    state = after
    except (ModelError, MemoryError, NewAttributeError):
        raise
    except Exception:  # noqa: BLE001 - an exception from the user's code, or the time for probing is up
        return


def limit_time_for_model_smoke_test(meter: BudgetMeter) -> BudgetMeter:
    """Returns the time budget for a trial run of a user-defined model: a fraction of the time left in `meter`."""
    seconds = meter.seconds_left()
    if seconds is not None:
        seconds /= _PROBE_TIME_DIVISOR
    return meter.make_sub_meter(seconds=seconds)


class _StepGuard:
    """Checks each call of a user-defined model's `step`."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._name = _describe_model(model)
        self._step_count = 0
        self._blind_results: dict[Hashable, State] = {}
        self._attributes = get_read_attributes(model)
        self._compared_attribute_count = len(self._attributes.names)

    def step(self, state: State, recorded_op: Op) -> State | None:
        """Calls the model's `step` and returns the new state.

        Raises `ModelError` if the call breaks a rule, for example by modifying the old state or returning an unhashable
        one. Raises `NewAttributeError` if the search has to start again.
        """
        model = self._model
        op = strip_undeclared_fields(model, recorded_op)
        hash_before = hash(state)
        try:
            after = model.step(state, self._attributes.watch(op))
        except Exception as error:
            self._require_same_attributes()
            error.add_note(f"at {_describe_op(op)} in the state {short_repr(state)}")
            hidden = {
                *(recorded_op.fields or ()),
                *(recorded_op.result_fields or ()),
            } - get_extra_op_fields_used_by_model(model)
            if hidden and isinstance(error, TypeError | KeyError | AttributeError):
                names = ", ".join(map(repr, sorted(hidden | get_extra_op_fields_used_by_model(model))))
                error.add_note(f"where step sees only declared fields: if it uses others, set fields = {{{names}}}")
            raise
        self._require_same_attributes()
        _require_hashable(after, f"for {_describe_op(op)}, step of {self._name} returned")
        if hash(state) != hash_before:
            raise ModelError(
                f"step of {self._name} changed the state that it was given, at {_describe_op(op)}: "
                "return a new state instead"
            )
        # A common mistake is a `step` that returns True or False for "legal" or "illegal" instead of the next state.
        # But some models really have boolean states. So do not complain if a boolean occurs in the operation, the old
        # state or the initial state.
        if isinstance(after, bool) and not _has_boolean((model.init, state, op.value, op.result)):
            raise ModelError(
                f"step of {self._name} returned {after} for {_describe_op(op)}, which is not a state: "
                "step must return the state after the operation, or None if the response is impossible"
            )
        self._step_count += 1
        if self._step_count <= _REPEATED_STEPS:
            repeated = model.step(state, op)
            if repeated != after:
                raise ModelError(
                    f"step of {self._name} gave {short_repr(after)} and then {short_repr(repeated)} "
                    f"for {_describe_op(op)} in the state {short_repr(state)}: "
                    "it must depend on the state and the operation alone"
                )
        self._check_declarations(state, op, after)
        return after

    def _require_same_attributes(self) -> None:
        if new_names := self._attributes.names[self._compared_attribute_count :]:
            raise NewAttributeError(f"step of {self._name} reads op.{new_names[0]}")

    def _check_declarations(self, state: State, op: Op, after: State | None) -> None:
        """Raises `ModelError` if one of the model's optional speed hints disagrees with what `step` just returned.

        The search trusts these hints, so a wrong hint could cause a wrong verdict:

        - `readonly` claims that the operation never changes the state.
        - `blind` claims that the new state does not depend on the old state.
        - `effect` claims that the operation needs one particular state, or leaves one, or both.
        """
        model = self._model
        model_class = type(model)
        wrong_hook = None
        if model_class.readonly is not Model.readonly and model.readonly(op) and after is not None and after != state:
            wrong_hook = "readonly"
        if model_class.blind is not Model.blind and model.blind(op):
            signature = make_cache_key_for_operation(model, op), self._attributes.get_contents(op)
            if signature not in self._blind_results:
                self._blind_results[signature] = model.step(model.init, op)
            if after is None or after != self._blind_results[signature]:
                wrong_hook = "blind"
        if model_class.effect is not Model.effect:
            effect = model.effect(op)
            if effect is not None and after != _apply_effect(effect, state):
                wrong_hook = "effect"
        if wrong_hook is not None:
            raise ModelError(
                f"{wrong_hook} of {self._name} contradicts step for {_describe_op(op)}: "
                f"step makes {short_repr(after)} of the state {short_repr(state)}"
            )


def _apply_effect(effect: Effect, state: State) -> State | None:
    is_legal = effect.requires is NOTHING or effect.requires == state
    if not is_legal:
        return None
    if effect.produces is NOTHING:
        return state
    return effect.produces


def _has_boolean(values: Any) -> bool:
    frozen = freeze(values)
    if isinstance(frozen, tuple):
        return any(_has_boolean(item) for item in frozen)
    return isinstance(frozen, Truth)


def _require_hashable(state: Any, origin: str) -> None:
    """Raises `ModelError` if the state is unhashable. `origin` tells the user where the state came from."""
    try:
        hash(state)
    except TypeError:
        raise ModelError(f"states must be hashable: {origin} {_describe_type(state)}") from None


def _describe_frame(frame: traceback.FrameSummary) -> str:
    file_name = frame.filename.replace("\\", "/").rpartition("/")[2]
    return f"{file_name}, line {frame.lineno}"


def _describe_model(model: Model) -> str:
    return f"model {model.name or type(model).__name__}"


def _describe_op(op: Op) -> str:
    text = op.f
    if op.value is not None:
        text += f" {short_repr(op.value)}"
    if op.result is not None and op.result != op.value:
        text += f" -> {short_repr(op.result)}"
    return f"{text} of process {op.process}"


def _describe_type(value: Any) -> str:
    if value is None:
        return "None"
    name = type(value).__name__
    if name[0] in "aeiou":
        return f"an {name}"
    return f"a {name}"
