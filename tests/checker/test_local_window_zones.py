"""Tests that the array code explains registers with unique values exactly as the general code does."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import Any

import msgspec
import pytest

from splitbrain.checker import Budget, History, Op, Verdict, check, subhistories
from splitbrain.checker.explain import explanation, long_registers, text_formatting
from splitbrain.checker.history import FAIL, OK, HistoryBuilder
from splitbrain.checker.models.registers import Register
from splitbrain.checker.sessions import guarantees
from tests.support.checker import random_histories as simulate
from tests.support.sampling import scaled_count, seeds


def written_value(op: Op) -> Any:
    """Returns the value that a write or a cas tries to store."""
    if op.f == "write":
        return op.value
    return op.value[1]


def history_with_one_wrong_read(rng: Random, operations: int) -> History | None:
    """Generates a history of unique values in which one read returns a stale, future, unwritten or rejected value."""
    clients = rng.choice([2, 5, 10])
    info_fraction = rng.choice([0.0, 0.02, 0.2])
    history = simulate.register_history(rng, operations=operations, clients=clients, unanswered=info_fraction)
    kind = rng.randrange(3)
    if kind == 0:
        return simulate.plant_stale_read(rng, history)
    ops = list(history.operations)
    wrong = rng.choice([index for index, op in enumerate(ops) if op.f == "read" and op.type == OK])
    if kind == 1:
        failed = [op.value[1] for op in ops if op.f == "cas" and op.type == FAIL]
        result = rng.choice([*failed, None, "1", 10**6])
    else:
        result = rng.choice([written_value(op) for op in ops if op.f != "read"])
    ops[wrong] = msgspec.structs.replace(ops[wrong], result=result)
    return History(ops)


def to_columnar(history: History) -> History:
    """Converts the history to the columnar form that the file readers produce."""
    builder = HistoryBuilder()
    builder.add_all(history)
    return builder.finish()


def generate_histories(seed_range: range) -> Iterator[History]:
    for seed in seed_range:
        rng = Random(seed)
        history = history_with_one_wrong_read(rng, rng.randrange(50, 400))
        if history is None:
            continue
        if rng.random() < 0.5:
            history = to_columnar(history)
        yield history


class SwitchableChecker:
    """Checks registers with or without the array code, and counts the explanations that came from a window."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.window_count = 0
        self._monkeypatch = monkeypatch
        explain_from_window = explanation._explain_from_window

        def count_and_explain(*arguments: Any) -> None:
            self.window_count += 1
            explain_from_window(*arguments)

        monkeypatch.setattr(explanation, "_explain_from_window", count_and_explain)

    def check(self, history: History, *, arrays: bool) -> Verdict:
        self._monkeypatch.setattr(explanation, "_should_use_arrays", lambda *_: arrays)
        # With a time limit, the slower variant would find out less on a busy machine.
        return check(history, Register(), Budget(seconds=None))


@pytest.fixture
def checker(monkeypatch: pytest.MonkeyPatch) -> SwitchableChecker:
    return SwitchableChecker(monkeypatch)


@pytest.mark.thorough
def test_array_code_and_general_code_give_the_same_explanation(checker: SwitchableChecker) -> None:
    core_sizes: set[int] = set()
    for history in generate_histories(range(150)):
        actual = checker.check(history, arrays=True)
        expected = checker.check(history, arrays=False)
        assert actual.verdict == expected.verdict
        if actual.verdict != "invalid":
            continue
        assert not actual.warnings
        for field in (
            "first_impossible",
            "explanation",
            "possible_states",
            "possible_states_complete",
            "core",
            "core_from",
        ):
            assert getattr(actual, field) == getattr(expected, field), (field, list(history))
        core_sizes.add(len(actual.core))
    assert checker.window_count >= scaled_count(75)
    assert {1, 2, 3, 4} <= core_sizes


@pytest.mark.slow
def test_small_window_gives_the_same_possible_states(
    checker: SwitchableChecker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An indeterminate write that was read long ago cannot take effect again. Only old operations show that."""
    monkeypatch.setattr(long_registers, "_WINDOW_RETURNS", 30)
    for history in generate_histories(seeds(500, 530)):
        actual = checker.check(history, arrays=True)
        expected = checker.check(history, arrays=False)
        assert actual.verdict == expected.verdict
        assert actual.rule == expected.rule
        assert actual.possible_states == expected.possible_states
    assert checker.window_count >= scaled_count(12)


def test_reported_prefix_can_be_replayed(checker: SwitchableChecker) -> None:
    """Only the end of a long prefix is reported. It starts from the state that the earlier operations left."""
    for history in generate_histories(seeds(400, 450)):
        verdict = checker.check(history, arrays=True)
        if verdict.verdict != "invalid":
            continue
        assert len(verdict.prefix) == min(verdict.prefix_length, 200)
        previous_state = None
        for index, step in enumerate(verdict.prefix):
            op = step["op"]
            if op["f"] == "read":
                assert text_formatting.format_value(op["result"]) == step["state"]
            elif op["type"] != FAIL and op["f"] == "write":
                assert text_formatting.format_value(op["value"]) == step["state"]
            elif op["type"] != FAIL:
                assert text_formatting.format_value(op["value"][1]) == step["state"]
            if op["f"] == "cas" and op["type"] != FAIL and (index or verdict.prefix_length <= 200):
                assert text_formatting.format_value(op["value"][0]) == (previous_state or "nil")
            previous_state = step["state"]
    assert checker.window_count >= scaled_count(25)


def history_with_several_wrong_reads(rng: Random) -> History:
    """Generates a history of unique values, with timestamps, in which up to three reads return another value."""
    operations = rng.randrange(5, 120)
    clients = rng.choice([2, 4, 8])
    info_fraction = rng.choice([0.0, 0.1])
    history = simulate.register_history(rng, operations=operations, clients=clients, unanswered=info_fraction)
    ops = [simulate.with_timestamps(op) for op in history]
    written = [written_value(op) for op in ops if op.f != "read"]
    reads = [index for index, op in enumerate(ops) if op.f == "read" and op.type == OK]
    for wrong in rng.sample(reads, min(len(reads), rng.randrange(4))):
        distance = min(len(written), rng.choice([3, 200]))
        middle = len(written) * wrong // len(ops)
        candidates = written[max(0, middle - distance) : middle + distance // 2 + 1]
        if candidates:
            ops[wrong] = msgspec.structs.replace(ops[wrong], result=rng.choice(candidates))
    return History(ops)


def test_columns_and_operations_give_the_same_weaker_guarantees() -> None:
    """Compares the guarantees with their reasons, the number of stale reads, and the staleness of the worst ones."""
    outcomes: Counter[tuple[str, bool | None]] = Counter()
    stale_count = 0
    for seed in seeds(600):
        history = to_columnar(history_with_several_wrong_reads(Random(seed)))
        expected = guarantees.check_object_session_guarantees(Register(), list(history))
        columns = subhistories.SelectedOperations(history.columns, history.kept, None)
        assert guarantees.check_object_session_guarantees(Register(), columns) == expected, seed
        outcomes.update((name, result.holds) for name, result in expected.guarantees.items())
        if expected.stale is not None and expected.stale.read_count > 1:
            stale_count += 1
    assert outcomes["read your writes", True] >= scaled_count(200)
    assert outcomes["read your writes", False] >= scaled_count(20)
    assert outcomes["monotonic reads", False] >= scaled_count(20)
    assert stale_count >= scaled_count(20)
