"""Tests that a faulty user-defined model causes an error that names the fault, and never a wrong verdict."""

from __future__ import annotations

import re
from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, Checker, History, HistoryError, Model, ModelError, Op, check, make_model
from splitbrain.checker.models.base import NOTHING, Effect


class UserRegister(Model):
    """A register of numbers."""

    name, functions, init = "own", frozenset({"read", "write"}), 0

    def step(self, state: Any, op: Op) -> Any:
        if op.f == "write":
            return op.value
        if op.type == "ok" and op.result != state:
            return None
        return state


def make_variant(**overrides: Any) -> Model:
    """Returns a model that differs from `UserRegister` in the given attributes."""
    model: Model = type("Other", (UserRegister,), overrides)()
    return model


def write_read_events(*values: Any) -> list[dict[str, Any]]:
    """Returns the events of a write of each value, each followed by a read of that value."""
    events: list[dict[str, Any]] = []
    for value in values:
        events += [{"process": 0, "type": kind, "f": "write", "value": value} for kind in ("invoke", "ok")]
        events += [
            {"process": 1, "type": "invoke", "f": "read"},
            {"process": 1, "type": "ok", "f": "read", "value": value},
        ]
    return events


def mutating_step(_: Model, state: Any, op: Op) -> Any:
    state.append(op.value)
    return state


class HashableList(list[Any]):
    """A list that is hashable although it is mutable."""

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(tuple(self))


RNG = Random(1)

FAULTY_MODELS: dict[str, tuple[dict[str, Any], str]] = {
    "init is None": ({"init": None}, 'init of model own must not be None, .* for example "nil" or ()'),
    "init is a list": ({"init": []}, "states must be hashable: the init of model own is a list"),
    "no step": ({"step": Model.step}, "model own has no step"),
    "functions are one word": ({"functions": "read"}, "must be a set of names, .* this is a str"),
    "step says yes": ({"step": lambda _, __, ___: True}, "step of model own returned True for write 1 of process 0"),
    "step says no": (
        {"step": lambda _, s, op: op.result == s},
        "returned False for write 1 .* step must return the state",
    ),
    "a list": (
        {"step": lambda _, __, op: [op.value]},
        "states must be hashable: for .*, step of model own returned a list",
    ),
    "changes": (
        {"init": HashableList(), "step": mutating_step},
        "changed the state that it was given, at write 1 of process 0",
    ),
    "random": ({"step": lambda _, __, ___: RNG.random()}, "must depend on the state and the operation alone"),
    "readonly": (
        {"readonly": lambda _, __: True},
        "readonly of model own contradicts step for write 1 .* step makes 1 of the state 0",
    ),
    "blind": ({"blind": lambda _, __: True}, "blind of model own contradicts step for read -> "),
    "effect": (
        {"effect": lambda _, op: Effect(NOTHING, op.value)},
        "effect of model own contradicts step for read -> 1 ",
    ),
    "partition": (
        {"partition": lambda _, __: 1 // 0},
        "partition of model own failed with ZeroDivisionError: .*at write 1",
    ),
    "partition gives a list": ({"partition": lambda _, __: []}, "something hashable, it returned a list for write 1"),
}


@pytest.mark.parametrize("size", [3, 300])
@pytest.mark.parametrize("name", sorted(FAULTY_MODELS))
def test_model_that_violates_its_contract_is_rejected(name: str, size: int) -> None:
    """The two sizes cover the plain and the compiled searches. Both `check` and `Checker` must notice the fault."""
    overrides, message = FAULTY_MODELS[name]
    events = write_read_events(*range(1, size))
    with pytest.raises(ModelError, match=message):
        check(History.from_events(events), make_variant(**overrides))
    with pytest.raises(ModelError, match=message):
        check_as_stream(make_variant(**overrides), events[:4])


def check_as_stream(model: Model, events: list[dict[str, Any]]) -> str:
    checker = Checker(model)
    for event in events:
        checker.feed(event)
    return checker.finish().verdict


def test_model_error_in_a_worker_is_raised_in_the_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("splitbrain.checker.scheduling.worker_pool.IN_PROCESS_SECONDS", -1.0)
    events = [{**event, "key": key} for key in range(4) for event in write_read_events(1, 2)]
    with pytest.raises(ModelError, match="step of model own returned True"):
        check(History.from_events(events), make_variant(step=lambda _, __, ___: True), workers=2)


def test_booleans_are_accepted_as_states_if_the_history_contains_them() -> None:
    assert check(History.from_events(write_read_events(True, False, True)), make_variant(init="nil")).verdict == "valid"
    assert check_as_stream(make_variant(init="nil"), write_read_events(True, False)) == "valid"


def crashing_step(model: Model, state: Any, op: Op) -> Any:
    if op.value == 2:
        raise ValueError("boom")
    return UserRegister.step(model, state, op)  # type: ignore[arg-type]


def test_exception_in_step_is_reported_with_its_line_and_operation() -> None:
    verdict = check(History.from_events(write_read_events(1, 2)), make_variant(step=crashing_step))
    line = crashing_step.__code__.co_firstlineno + 2
    assert verdict.verdict == "unknown"
    assert re.search(
        r"the model failed with ValueError: boom "
        rf"\(test_user_model_guard.py, line {line}, in crashing_step\), "
        r"at write 2 of process 0 in the state 1$",
        verdict.reason,
    )
    assert check_as_stream(make_variant(step=crashing_step), write_read_events(1, 2)) == "unknown"


@pytest.mark.parametrize(
    "model, message",
    [
        ("register", r"this is 'register': make_model\('register'\) makes one"),
        (None, "expected a model, .* this is None"),
        (UserRegister, r"this is the class UserRegister: make one, UserRegister\(...\)"),
        (7, "this is an int"),
    ],
)
def test_argument_that_is_not_a_model_is_rejected(model: Any, message: str) -> None:
    with pytest.raises(ModelError, match=message):
        check(History.from_events(write_read_events(1)), model)
    with pytest.raises(ModelError, match=message):
        Checker(model)


def test_invalid_history_budget_and_event_arguments_are_rejected() -> None:
    with pytest.raises(HistoryError, match=r"expected a History, .* this is of the type list"):
        check(write_read_events(1), make_model("register"))  # type: ignore[arg-type]
    history = History.from_events(write_read_events(1))
    for bad_budget in (10, "10"):
        with pytest.raises(TypeError, match=r"expected a Budget, such as Budget\(seconds=10\), or None, this is '?10"):
            check(history, make_model("register"), bad_budget)  # type: ignore[arg-type]
        with pytest.raises(TypeError, match="expected a Budget"):
            Checker(make_model("register"), bad_budget)  # type: ignore[arg-type]
    for limits in ({"seconds": -1}, {"steps": -1}, {"bytes": "many"}, {"seconds": float("nan")}, {"steps": True}):
        with pytest.raises(ValueError, match=f"the {next(iter(limits))} of a budget must be a number, not below 0"):
            Budget(**limits)  # type: ignore[arg-type]
    for event in (None, 5, []):
        with pytest.raises(HistoryError, match="an event must be a map"):
            Checker(make_model("register")).feed(event)  # type: ignore[arg-type]
