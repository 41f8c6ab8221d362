"""Tests op model's `step` with a table of examples, and compares the model's declarations with `step`."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random
from typing import Any

import pytest

from splitbrain.checker.history import History, HistoryError, Op
from splitbrain.checker.models.base import NOTHING, Model, ModelError, needs_whole_history, validate_operations
from splitbrain.checker.models.catalog import MODELS, make_model
from splitbrain.checker.models.counters import Counter
from splitbrain.checker.models.key_value import KeyValue
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import FencingLock, Mutex, OwnerLock, ReentrantLock
from splitbrain.checker.models.queues import Queue, Stack
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.services import UniqueIds
from splitbrain.checker.models.sets import ElementSet, GrowOnlySet
from splitbrain.checker.models.string_key_value import KeyValueStrings
from splitbrain.checker.search.problem import Problem
from tests.support.checker import random_histories as simulate
from tests.support.sampling import seeds

SINGLE = sorted(name for name, model in MODELS.items() if not needs_whole_history(model))
"""The models of single objects; those that check whole histories have separate tests."""


def make_op(f: str, value: Any = None, result: Any = None, op_type: str = "ok", error: Any = None) -> Op:
    return Op(process=0, f=f, value=value, type=op_type, result=result, error=error, invoked=0)


@pytest.mark.parametrize(
    "model,before,op,after",
    [
        (Register(), (3,), make_op("read", result=3), (3,)),
        (Register(), (3,), make_op("read", result=4), None),
        (Register(), (3,), make_op("read", result="3"), None),
        (Register(), (1,), make_op("read", result=True), None),
        (Register(), (None,), make_op("read", result=None), (None,)),
        (Register(), (3,), make_op("write", 4), (4,)),
        (Register(), (3,), make_op("write", 4, op_type="info"), (4,)),
        (Register(), (3,), make_op("cas", [3, 4]), (4,)),
        (Register(), (2,), make_op("cas", [3, 4]), None),
        (Register(), (3,), make_op("delete"), (None,)),
        (Register(), (2,), make_op("cas", [3, 4], op_type="fail", error=["cas-mismatch", 2]), (2,)),
        (Register(), (3,), make_op("cas", [3, 4], op_type="fail", error=["cas-mismatch", 2]), None),
        (Register(), (3,), make_op("cas", [3, 4], op_type="fail", error=["cas-mismatch", 3]), None),
        (AppendList(), (1,), make_op("append", 2), (1, 2)),
        (AppendList(), (1, 2), make_op("read", result=[1, 2]), (1, 2)),
        (AppendList(), (1, 2), make_op("read", result=[2, 1]), None),
        (AppendList(), (), make_op("read", result=None), ()),
        (Mutex(), "free", make_op("acquire"), "held"),
        (Mutex(), "held", make_op("acquire"), None),
        (Mutex(), "held", make_op("release"), "free"),
        (Mutex(), "free", make_op("release", op_type="info"), None),
        (KeyValueStrings(), "x", make_op("append", "y"), "xy"),
        (KeyValueStrings(), "x", make_op("put", "y"), "y"),
        (KeyValueStrings(), "x", make_op("get", result="x"), "x"),
        (KeyValueStrings(), "x", make_op("get", result=""), None),
        (KeyValueStrings(), "", make_op("get", result=None), ""),
        (KeyValueStrings(), "x", make_op("delete"), ""),
        (KeyValueStrings(), "x", make_op("cas", ["x", "y"]), "y"),
        (KeyValueStrings(), "x", make_op("cas", ["", "y"]), None),
        (KeyValue(), (None,), make_op("append", 1), ((1,),)),
        (KeyValue(), ((1,),), make_op("append", 2), ((1, 2),)),
        (KeyValue(), ("x",), make_op("append", 2), None),
        (KeyValue(), ((1,),), make_op("get", result=[1]), ((1,),)),
        (KeyValue(), ((1,),), make_op("delete"), (None,)),
        (ElementSet(), frozenset(), make_op("add", 1, True), frozenset({1})),
        (ElementSet(), frozenset({1}), make_op("add", 1, True), None),
        (ElementSet(), frozenset({1}), make_op("add", 1, 1), frozenset({1})),
        (ElementSet(), frozenset({1}), make_op("remove", 1, False), None),
        (ElementSet(), frozenset(), make_op("contains", 1, False), frozenset()),
        (GrowOnlySet(), frozenset({1}), make_op("add", 2), frozenset({1, 2})),
        (GrowOnlySet(), frozenset({1, 2}), make_op("read", result=[2, 1]), frozenset({1, 2})),
        (GrowOnlySet(), frozenset({1}), make_op("read", result=[1, 1]), None),
        (GrowOnlySet(), frozenset({1}), make_op("read", result=["1"]), None),
        (Counter(), 3, make_op("add", -2), 1),
        (Counter(), 3, make_op("read", result=2), None),
        (Queue(), (1, 2), make_op("dequeue", result=1), (2,)),
        (Queue(), (1, 2), make_op("dequeue", result=2), None),
        (Queue(), (1,), make_op("dequeue"), None),
        (Queue(), (), make_op("dequeue"), ()),
        (Queue(), (1,), make_op("dequeue", op_type="fail", error="empty"), None),
        (Queue(), (1, 2), make_op("dequeue", op_type="info"), (2,)),
        (Queue(), (1,), make_op("enqueue", 2), (1, 2)),
        (Stack(), (1,), make_op("push", 2), (2, 1)),
        (Stack(), (2, 1), make_op("pop", result=2), (1,)),
        (Stack(), (2, 1), make_op("pop", result=1), None),
        (OwnerLock(), (), make_op("acquire", "a"), ("a",)),
        (OwnerLock(), ("a",), make_op("release", "b"), None),
        (OwnerLock(), ("a",), make_op("acquire", "a"), None),
        (ReentrantLock(), ("a", 1), make_op("acquire", "a"), ("a", 2)),
        (ReentrantLock(), ("a", 2), make_op("release", "a"), ("a", 1)),
        (ReentrantLock(), ("a", 2), make_op("release", "b"), None),
        (FencingLock(), ((), 3), make_op("acquire", result=4), ((0,), 4)),
        (FencingLock(), ((), 3), make_op("acquire", result=3), None),
        (FencingLock(), ((), 3), make_op("acquire", op_type="info"), ((0,), 4)),
        (UniqueIds(), frozenset({1}), make_op("generate", result=2), frozenset({1, 2})),
        (UniqueIds(), frozenset({1}), make_op("generate", result=1), None),
    ],
)
def test_step_returns_the_next_state_or_none(model: Model, before: Any, op: Op, after: Any) -> None:
    assert model.step(before, op) == after


def test_a_failed_cas_is_an_observation_only_if_it_reports_the_value() -> None:
    assert Register().observes(make_op("cas", [3, 4], op_type="fail", error=["cas-mismatch", 2]))
    assert not Register().observes(make_op("cas", [3, 4], op_type="fail"))
    assert not Register().observes(make_op("cas", [3, 4], op_type="fail", error="timeout"))
    assert not Register().observes(make_op("write", 4, op_type="fail", error=["cas-mismatch", 2]))


def reachable_states(model: Model, operations: Iterable[Op]) -> set[Any]:
    """Returns the states that any legal subsequence of the operations leads to."""
    states = {model.init}
    for op in operations:
        states |= {model.step(state, op) for state in states} - {None}
    return states


@pytest.mark.parametrize("name", SINGLE)
def test_declarations_hold_for_every_state(name: str) -> None:
    """Compares `readonly`, `blind` and `effect` with `step`, because a false declaration causes wrong verdicts."""
    model = make_model(name)
    for seed in seeds(300):
        operations = [
            op for op in simulate.small_history(Random(seed), model) if op.type != "fail" or model.observes(op)
        ]
        states = reachable_states(model, operations)
        for op in operations:
            after = {state: model.step(state, op) for state in states}
            effect = model.effect(op)
            if model.readonly(op):
                assert all(result in (state, None) for state, result in after.items())
            if model.blind(op):
                assert None not in after.values()
                assert len(set(after.values())) == 1
            if effect is not None:
                for state, result in after.items():
                    if effect.requires is not NOTHING and effect.requires != state:
                        assert result is None
                    elif effect.produces is NOTHING:
                        assert result == state
                    else:
                        assert result == effect.produces


@pytest.mark.parametrize("name", SINGLE)
def test_operations_of_one_class_have_the_same_transitions(name: str) -> None:
    """The search caches transitions by class, so operations that `step` distinguishes must not share a class."""
    model = make_model(name)
    for seed in seeds(100):
        problem = Problem(model, simulate.small_history(Random(seed), model))
        states = reachable_states(model, problem.operations)
        steps_by_class: dict[int, list[Any]] = {}
        for op, op_class in zip(problem.operations, problem.classes, strict=True):
            steps = [model.step(state, op) for state in states]
            assert steps_by_class.setdefault(op_class, steps) == steps


def test_an_unknown_model_name_gets_a_suggestion() -> None:
    with pytest.raises(ModelError, match=r"unknown model 'registr': did you mean register\?"):
        make_model("registr")


@pytest.mark.parametrize("name,init", [("append", 3), ("kv", 3), ("mutex", 3), ("mutex", [])])
def test_an_initial_value_that_does_not_fit_is_rejected(name: str, init: Any) -> None:
    with pytest.raises(ModelError, match=f"the initial value of model {name} must be "):
        make_model(name, init)


@pytest.mark.parametrize("name", SINGLE)
def test_every_model_describes_its_initial_state(name: str) -> None:
    model = make_model(name)
    assert model.name == name
    assert model.describe(model.init) in {"nil", "[]", "{}", '""', "free", "0", "0 identifiers given"}


@pytest.mark.parametrize(
    "model,op,message",
    [
        (
            Register(),
            make_op("enqueue", 1),
            "does not know the function 'enqueue', expected one of cas, delete, read, write",
        ),
        (Register(), make_op("cas", 3), r"the value of a cas must be \[expected, new\], this is 3"),
        (AppendList(), make_op("read", result=3), "a read of a list must give a list, this is 3"),
        (KeyValueStrings(), make_op("put", 0), "the value of a put must be a string, this is 0"),
        (KeyValueStrings(), make_op("get", result=["x"]), r"the result of a get must be a string, this is \['x'\]"),
    ],
)
def test_malformed_operations_are_rejected(model: Model, op: Op, message: str) -> None:
    with pytest.raises(HistoryError, match=message):
        validate_operations(History([op]), model)
