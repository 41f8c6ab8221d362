"""Tests that every array encoding of a problem has the same operations and transitions as the model."""

from __future__ import annotations

from random import Random

import numpy as np
import pytest

from splitbrain.checker.history import History, HistoryBuilder, HistoryError, Op
from splitbrain.checker.machine_code.kernels import kernel
from splitbrain.checker.models.base import Effect, Model, State, validate_operations
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.string_key_value import KeyValueStrings
from splitbrain.checker.search import problem_arrays
from splitbrain.checker.search.kernel_helpers import look_up_model_state_after_operation
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.search.problem_arrays import TransitionTable, build_transition_arrays
from tests.support.checker import random_histories as simulate
from tests.support.sampling import scaled_count, seeds


class _StepOnlyRegister(Model):
    """A register that only defines `step`, as a user's first model does."""

    name, functions = "plain", frozenset({"read", "write", "cas", "delete"})

    def __init__(self) -> None:
        self._register = Register()
        self.init = self._register.init

    def step(self, state: State, op: Op) -> State | None:
        return self._register.step(state, op)


def _step_and_fill(
    encoded: problem_arrays.ProblemArrays, table: TransitionTable | None, state: int, op_class: int
) -> int:
    """Calls the compiled transition function, and fills the table if it lacks the transition."""
    while True:
        next_state = int(
            kernel(look_up_model_state_after_operation)(
                build_transition_arrays(encoded, table, encoded.classes), state, op_class
            )
        )
        if next_state != problem_arrays.UNKNOWN:
            return next_state
        assert table is not None
        table.fill(state, op_class)


@pytest.mark.parametrize("cells", [1 << 22, 100, 10])
@pytest.mark.parametrize("model", [_StepOnlyRegister(), KeyValueStrings()])
def test_dense_and_hashed_tables_match_the_model(monkeypatch: pytest.MonkeyPatch, model: Model, cells: int) -> None:
    monkeypatch.setattr(problem_arrays, "MAX_DENSE_CELLS", cells)
    for seed in seeds(20):
        problem = Problem(model, simulate.small_history(Random(seed), model, 30))
        if not len(problem):
            continue
        encoded = problem_arrays.convert_search_input_lists_to_numpy(problem)
        assert not encoded.has_assignment_form
        table = TransitionTable(problem.transitions, len(set(problem.classes)))
        for _ in range(3):  # Covers the states that are reachable in three steps.
            for state in range(len(problem.transitions.states)):
                for op_class in set(problem.classes):
                    assert _step_and_fill(encoded, table, state, op_class) == problem.transitions.step(state, op_class)


def test_assignment_form_matches_the_model() -> None:
    for seed in seeds(100):
        model = Register()
        problem = Problem(model, simulate.small_history(Random(seed), model))
        encoded = problem_arrays.convert_search_input_lists_to_numpy(problem)
        if not encoded.has_assignment_form:
            continue
        states = {0: model.init}
        for effect, requires, produces in zip(problem.effects, encoded.requires, encoded.produces, strict=True):
            assert effect is not None
            states |= {int(requires): effect.requires, int(produces): effect.produces}
        numbers = {state: number for number, state in states.items() if number >= 0}
        for op, op_class in zip(problem.operations, encoded.classes, strict=True):
            for number, state in states.items():
                if number >= 0:
                    next_state = model.step(state, op)
                    expected = problem_arrays.NONE
                    if next_state is not None:
                        expected = numbers[next_state]
                    assert _step_and_fill(encoded, None, number, int(op_class)) == expected


def test_select_keeps_state_numbers_and_renumbers_classes() -> None:
    problem = Problem(Register(), simulate.small_history(Random(3), Register()))
    encoded = problem_arrays.convert_search_input_lists_to_numpy(problem)
    numbers = np.arange(0, len(encoded.rows), 2)
    selection = encoded.select(numbers, encoded.returned)
    assert selection.rows.tolist() == numbers.tolist()
    assert selection.requires.tolist() == encoded.requires[numbers].tolist()
    assert sorted(set(selection.classes.tolist())) == list(range(len(set(encoded.classes[numbers].tolist()))))


def test_columns_and_operations_have_the_same_encoding() -> None:
    """The two encodings may differ only in how they number states and classes."""
    compared = 0
    for seed in seeds(300):
        history = History(simulate.small_history(Random(seed), Register(), 30))
        problem = Problem(Register(), history.operations)
        from_columns, from_ops = (
            problem_arrays.encode_register_history_as_arrays(Register(), history.columns),
            problem_arrays.convert_search_input_lists_to_numpy(problem),
        )
        assert (from_columns is not None) == from_ops.has_assignment_form
        if from_columns is None:
            continue
        compared += 1
        assert [history.operations[row] for row in from_columns.rows.tolist()] == problem.operations
        for name in ("kinds", "invoked", "returned"):
            assert getattr(from_columns, name).tolist() == getattr(from_ops, name).tolist()
        states = {-1: -1, from_columns.initial_state: from_ops.initial_state}
        for name in ("requires", "produces"):
            for column_state, op_state in zip(
                getattr(from_columns, name).tolist(), getattr(from_ops, name).tolist(), strict=True
            ):
                assert states.setdefault(column_state, op_state) == op_state
        assert len(set(states.values())) == len(states)
        assert max(states) < from_columns.state_count
        triples = set(
            zip(
                from_columns.classes.tolist(),
                from_columns.requires.tolist(),
                from_columns.produces.tolist(),
                strict=True,
            )
        )
        assert (
            len({op_class for op_class, _, _ in triples})
            == len({(required, produced) for _, required, produced in triples})
            == len(triples)
        )
        assert {op_class for op_class, _, _ in triples} == set(range(len(triples)))
    assert compared >= scaled_count(100)


class _RegisterWithStaleAssignment(Register):
    """A register that overrides `effect` but inherits `assignment`, which therefore no longer matches."""

    def effect(self, op: Op) -> Effect | None:
        if op.f == "read":
            return None
        return super().effect(op)


def test_inherited_assignment_is_not_used_if_effect_is_overridden() -> None:
    history = History(simulate.small_history(Random(1), Register(), 30))
    assert problem_arrays.encode_register_history_as_arrays(_RegisterWithStaleAssignment(), history.columns) is None


def test_malformed_cas_gives_the_same_error_in_columns_and_operations() -> None:
    for value in ([1, 2, 3], 7, None, [], [1, 2]):
        valid = simulate.register_history(Random(1), operations=300, clients=3)
        operations = [*valid, Op(process=999, f="cas", value=value, invoked=10_000)]
        builder = HistoryBuilder()
        builder.add_all(operations)
        errors: list[str | None] = []
        for history in (History(operations), builder.finish()):
            try:
                validate_operations(history, Register())
                errors.append(None)
            except HistoryError as error:
                errors.append(str(error))
        assert errors[0] == errors[1]
        assert bool(errors[0]) == (value != [1, 2])
