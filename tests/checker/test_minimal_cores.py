"""Tests by brute force that cores are invalid by themselves and 1-minimal, and that they stay small."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.checker import MODELS as CATALOG
from splitbrain.checker import Budget, History, HistoryError, ModelError, Op, Verdict, check, make_model
from splitbrain.checker.explain import append_list_violations, explanation, minimal_counterexample
from splitbrain.checker.explain.first_nonlinearizable_event import make_op_indeterminate, truncate_history_at
from splitbrain.checker.fast import unique_value_registers
from splitbrain.checker.history import INFO, OK
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.string_key_value import KeyValueStrings
from splitbrain.checker.search.problem_arrays import Refuted
from tests.support.checker import brute_force as referee
from tests.support.checker import random_histories as simulate
from tests.support.sampling import scaled_count, seeds

MODELS: list[Model] = [Register(), Register(0), AppendList(), KeyValueStrings(), Mutex()]


def rebuild_core(model: Model, operations: Sequence[Op], verdict: Verdict) -> list[Op]:
    """Returns the operations of the verdict's core, weakened as their `taken_as` fields say."""
    by_index = {op.invoke_index: op for op in operations}
    taken_as = {row["invoke_index"]: row["taken_as"] for row in verdict.core}
    core = [by_index[index] for index in taken_as]
    if "part" in taken_as.values():
        assert verdict.first_impossible is not None
        end = by_index[verdict.first_impossible["invoke_index"]].returned or 0
        core = append_list_violations.remove_unrelated_elements_from_reads(
            model, core, truncate_history_at(model, operations, end)
        )
    return [_weaken(op, taken_as[op.invoke_index]) for op in core]


def _weaken(op: Op, taken_as: str) -> Op:
    if taken_as == INFO and op.type != INFO:
        return make_op_indeterminate(op)
    if taken_as == "write":
        return msgspec.structs.replace(op, f="write", value=op.value[1])
    return op


def is_invalid(model: Model, core: Sequence[Op], verdict: Verdict) -> bool:
    """Checks by brute force that the core has no linearization from any state in which it may start."""
    states = [model.init]
    if verdict.core_from == "any state":
        states = minimal_counterexample.list_initial_states_to_try(model, core)
    return not any(
        referee.is_linearizable(minimal_counterexample.copy_model_with_initial_state(model, state), core)
        for state in states
    )


def weaker_variants(model: Model, core: Sequence[Op], verdict: Verdict) -> list[list[Op]]:
    """Returns each variant of the core in which one read is dropped or one update is made indeterminate."""
    assert verdict.first_impossible is not None
    variants = []
    for index, op in enumerate(core):
        if op.invoke_index == verdict.first_impossible["invoke_index"] or op.returned is None or op.type == "fail":
            continue
        variant = list(core)
        if model.readonly(op):
            del variant[index]
        else:
            variant[index] = make_op_indeterminate(op)
        variants.append(variant)
    return variants


def assert_minimal(model: Model, operations: Sequence[Op], verdict: Verdict) -> None:
    core = rebuild_core(model, operations, verdict)
    assert core, verdict.explanation
    assert is_invalid(model, core, verdict), (operations, verdict.explanation)
    for variant in weaker_variants(model, core, verdict):
        assert not is_invalid(model, variant, verdict), (operations, verdict.core)


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("model", MODELS, ids=lambda model: f"{model.name}-{model.init}")
def test_core_is_invalid_and_1_minimal(model: Model) -> None:
    invalid_count = 0
    for seed in seeds(500):
        operations = [simulate.with_timestamps(op) for op in simulate.small_history(Random(seed), model)]
        verdict = check(History(operations), model, require_success=False)
        if verdict.verdict == "invalid":
            assert_minimal(model, operations, verdict)
            invalid_count += 1
    assert invalid_count >= scaled_count(50)


@settings(max_examples=scaled_count(60), deadline=None)
@given(st.randoms(use_true_random=False), st.sampled_from(MODELS))
def test_cores_of_hypothesis_histories_are_minimal(rng: Random, model: Model) -> None:
    operations = [simulate.with_timestamps(op) for op in simulate.small_history(rng, model, most=8)]
    verdict = check(History(operations), model, require_success=False)
    if verdict.verdict == "invalid":
        assert_minimal(model, operations, verdict)


def register_with_stale_read(seed: int, *, values: int, operations: int = 600, clients: int = 5) -> list[Op]:
    """Generates the history of a register in which one read returns a value that was certainly overwritten."""
    rng = Random(seed)
    history = simulate.register_history(rng, operations=operations, clients=clients, values=values)
    stale = simulate.plant_stale_read(rng, history)
    assert stale is not None
    return [simulate.with_timestamps(op) for op in stale]


@pytest.mark.parametrize("seed", range(6))
def test_core_has_at_most_four_operations_if_values_are_unique(seed: int) -> None:
    operations = register_with_stale_read(seed, values=0)
    verdict = check(History(operations), Register())
    assert verdict.verdict == "invalid"
    assert len(verdict.core) <= 4
    assert_minimal(Register(), operations, verdict)


def test_core_starts_from_any_state_if_values_repeat() -> None:
    """The core is a window before the impossible event, and assumes nothing about the state at its start."""
    invalid_count = 0
    for seed in seeds(20):
        operations = register_with_stale_read(seed, values=5, operations=400, clients=3)
        verdict = check(History(operations), Register())
        if verdict.verdict == "invalid":
            assert verdict.core_from == "any state"
            assert len(verdict.core) <= 12
            assert_minimal(Register(), operations, verdict)
            invalid_count += 1
    assert invalid_count >= scaled_count(3)


def test_exception_in_the_explanation_keeps_the_invalid_verdict(monkeypatch: pytest.MonkeyPatch) -> None:

    def fail(*_: Any) -> None:
        raise RuntimeError("no such thing")

    monkeypatch.setattr(explanation, "_store_analysis_in_verdict", fail)
    verdict = check(History(register_with_stale_read(1, values=0)), Register())
    assert verdict.verdict == "invalid"
    assert verdict.first_impossible is not None
    assert "no such thing" in verdict.warnings[0]
    monkeypatch.setattr(explanation, "_locate_failure", fail)
    verdict = check(History(register_with_stale_read(1, values=0)), Register())
    assert (verdict.verdict, verdict.key) == ("invalid", "k0")
    assert verdict.explanation == "It is not linearizable; no explanation: RuntimeError: no such thing."


def test_core_is_discarded_if_brute_force_linearizes_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(minimal_counterexample.algorithms, "can_quickly_prove_nonlinearizable", lambda *_: True)
    operations = [
        Op(process=0, f="write", value=1, type=OK, invoked=0, returned=1),
        Op(process=0, f="write", value=2, type=OK, invoked=2, returned=3),
        Op(process=1, f="read", result=1, type=OK, invoked=4, returned=5),
    ]
    verdict = check(History(operations), Register())
    assert (verdict.verdict, verdict.core) == ("invalid", [])


def test_wrong_invalid_verdict_is_reported_as_a_checker_bug(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An algorithm is patched to refute a valid history. The brute-force search must contradict it."""
    operations = []
    for n in (0, 2, 4):
        operations.append(Op(process=0, f="write", value=n, type=OK, invoked=2 * n, returned=2 * n + 1))
        operations.append(Op(process=0, f="read", result=n, type=OK, invoked=2 * n + 2, returned=2 * n + 3))
    history = History(operations)
    assert check(history, Register(), workers=1).warnings == []
    monkeypatch.setattr(
        unique_value_registers,
        "check_register_with_unique_values",
        lambda arrays, **_: Refuted(tuple(range(len(arrays.rows)))[-1:]),
    )
    verdict = check(history, Register(), workers=1)
    assert (verdict.verdict, verdict.way, verdict.core) == ("invalid", "zones", [])
    assert "The algorithms disagree" in verdict.explanation
    assert verdict.warnings == [explanation._DISAGREEMENT]


def test_core_graph_has_real_time_and_forced_edges() -> None:
    operations = [
        Op(process=0, f="write", value=1, type=OK, invoked=0, returned=1),
        Op(process=0, f="write", value=2, type=OK, invoked=2, returned=3),
        Op(process=1, f="read", result=1, type=OK, invoked=4, returned=5),
    ]
    verdict = check(History([simulate.with_timestamps(op) for op in operations]), Register())
    graph = verdict.graph()
    edges = {(source, target, kind) for source, target, kind in graph.edges(data="kind")}
    assert edges == {(0, 1, "real time"), (1, 2, "real time"), (0, 2, "forced")}
    assert graph.nodes[2]["f"] == "read"


def test_witness_is_returned_on_request_and_can_be_replayed() -> None:
    generated = simulate.register_history(Random(3), operations=60, clients=4, keys=2)
    history = History([simulate.with_timestamps(op) for op in generated])
    assert check(history, Register()).witness == []
    verdict = check(history, Register(), witness=True)
    assert {row["key"] for row in verdict.witness} == {"k0", "k1"}
    by_index = {op.invoke_index: op for op in history}
    for row in verdict.witness:
        order = [by_index[op["invoke_index"]] for op in row["order"]]
        assert referee.find_witness_error(Register(), [op for op in history if op.key == row["key"]], order) == ""


EDGE_CASES: dict[str, list[Op]] = {
    "empty": [],
    "only indeterminate": [Op(process=n, f="write", value=n, type=INFO, invoked=n) for n in range(3)],
    "first operation": [Op(process=0, f="read", result=7, type=OK, invoked=0, returned=1)],
    "all at once": [Op(process=n, f="read", result=n, type=OK, invoked=n, returned=10 + n) for n in range(4)],
    "all at once, one written": [
        Op(process=0, f="write", value=1, type=OK, invoked=0, returned=9),
        *(Op(process=n, f="read", result=n % 2 + 1, type=OK, invoked=n, returned=10 + n) for n in range(1, 4)),
    ],
    "failed only": [Op(process=0, f="write", value=1, type="fail", invoked=0, returned=1)],
}


@pytest.mark.parametrize("name", EDGE_CASES)
def test_edge_case_histories_are_explained_without_a_warning(name: str) -> None:
    """Such histories must not crash the explanation; see Knossos issue 36 and Maelstrom issue 92."""
    operations = EDGE_CASES[name]
    verdict = check(History(operations), Register(), Budget(), require_success=False)
    if referee.is_linearizable(Register(), operations):
        assert verdict.verdict == "valid"
    else:
        assert verdict.verdict == "invalid"
    assert not [text for text in verdict.warnings if "nothing was tested" not in text]
    assert bool(verdict.core) == (verdict.verdict == "invalid")


def random_operations(rng: Random, functions: Sequence[str]) -> list[Op]:
    """Generates a few operations with arbitrary values and results. A model rejects many of them as malformed."""
    ops = []
    for number in range(rng.randint(2, 6)):
        shape = {
            "f": rng.choice(functions),
            "value": rng.choice([None, 1, 2, [1, 2]]),
            "result": rng.choice([None, 1, 2, [1], 0]),
        }
        end = 20 * number + 10 + 20 * rng.randint(0, 2)
        ops.append(Op(process=number, type=OK, invoked=0, invoke_time=20 * number, return_time=end, **shape))
    return History.from_intervals(ops).operations  # type: ignore[return-value]


@pytest.mark.parametrize("name", sorted(CATALOG))
def test_violations_of_every_model_are_explained_without_a_warning(name: str) -> None:
    model = make_model(name)
    for seed in seeds(60):
        operations = random_operations(Random(seed), sorted(model.functions))
        # A ModelError means that the user has to specify what the results mean.
        with contextlib.suppress(HistoryError, ModelError):
            verdict = check(History(operations), model, require_success=False)
            assert not [text for text in verdict.warnings if "explaining" in text]
            assert bool(verdict.explanation) == (verdict.verdict == "invalid")
