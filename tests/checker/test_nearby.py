"""What a sweep over arrays tells of registers whose values repeat is what the readable code finds out by deciding prefixes."""

from __future__ import annotations

from random import Random

import pytest
import referee
import simulate
from share import seeds, some

from splitbrain.checker import History, Op, Verdict, check
from splitbrain.checker.explain import explanation
from splitbrain.checker.models.registers import Register


@pytest.fixture(autouse=True)
def _with_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """However busy the machine is."""
    monkeypatch.setattr(explanation, "_MIN_SECONDS", 1e6)


def judged(history: History, monkeypatch: pytest.MonkeyPatch, *, arrays: bool) -> Verdict:
    monkeypatch.setattr(explanation, "_should_use_arrays", lambda *_: arrays)
    return check(history, Register())


def test_small_histories_break_at_the_same_place_with_the_same_states(monkeypatch: pytest.MonkeyPatch) -> None:
    told = 0
    for seed in seeds(600):
        operations = [simulate.with_timestamps(op) for op in simulate.small_history(Random(seed), Register())]
        found = judged(History(operations), monkeypatch, arrays=True)
        if found.verdict != "invalid":
            continue
        expected = judged(History(operations), monkeypatch, arrays=False)
        assert not [text for text in found.warnings if "explaining" in text]
        assert found.first_impossible == expected.first_impossible, operations
        assert found.prefix_length == len(found.prefix)
        if found.possible_states_complete and expected.possible_states_complete:
            assert found.possible_states == expected.possible_states, operations
        places = {row["invoke_index"] for row in found.core}
        core = [op for op in operations if op.invoke_index in places]
        assert core, found.explanation
        assert not referee.is_linearizable(Register(), core), (operations, found.explanation)
        told += 1
    assert told >= some(50)


def test_the_reasons_of_a_large_history_are_found_near_the_break(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thousands of operations came before: none of them is looked at by itself."""
    history = simulate.register_history(Random(5), operations=4000, clients=8, values=4)
    end = max(op.returned or op.invoked for op in history) + 1
    asked = [("write", 1, None), ("write", 2, None), ("read", None, 1)]
    last = [
        Op(process=9, f=f, key="k0", value=v, result=r, type="ok", invoked=end + 2 * n, returned=end + 2 * n + 1)
        for n, (f, v, r) in enumerate(asked)
    ]
    monkeypatch.setattr(explanation, "_explain_at_length", None)
    verdict = check(History([*history, *last]), Register())
    assert (verdict.verdict, verdict.warnings) == ("invalid", [])
    assert (len(verdict.core), verdict.possible_states, verdict.possible_states_complete) == (3, ["2"], True)
    assert verdict.prefix_length > 3000
