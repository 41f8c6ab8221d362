"""Checks for every model that a counterexample which is called sufficient is invalid by itself."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import islice
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from splitbrain.checker import Budget, History, Model, ModelError, Op, Verdict, check, make_model
from splitbrain.checker.explain.sufficiency import verify_counterexample
from splitbrain.checker.models.catalog import MODELS
from tests.support.checker.atomic_histories import MACHINES, HistorySize, corrupt_responses, generate_history
from tests.support.checker.concurrent_clients import sequential_events
from tests.support.checker.fuzz_oracles import DAMAGE_RATES, draw_sample
from tests.support.checker.naive_checkers import REFERENCE_CHECKERS
from tests.support.checker.transaction_histories import concurrent_history
from tests.support.harness.anomalous_store import AnomalousStore, Anomaly, Clients
from tests.support.sampling import REPETITION, tiered_params

SYNONYMS = {"cas-register", "pn-counter"}
CALLS = {
    "echo": [({"f": "echo", "value": 1}, {"value": 2})],
    "monotonic": [({"f": "inc", "value": "x"}, {"value": {"x": number}}) for number in (1, 2, 2)],
}

check_briefly = partial(check, budget=Budget(steps=50_000, seconds=None), workers=1, require_success=False)


def draw_operations(name: str, seed: int) -> tuple[list[Op], Model]:
    rng = Random(seed)
    if name in DAMAGE_RATES:
        events, model, _ = draw_sample(name, seed)
        return list(History.from_events(events)), model
    if name in REFERENCE_CHECKERS:
        return REFERENCE_CHECKERS[name].generate_operations(rng), make_model(name)
    if machine := MACHINES.get(name):
        operations = generate_history(rng, machine, HistorySize(operations=14, clients=3, values=rng.choice([0, 3])))
        return corrupt_responses(rng, operations, 2, machine), machine.checked_model
    if name in CALLS:
        events = sequential_events(*CALLS[name])
    else:
        events = Clients(AnomalousStore(name, rng.choice(list(Anomaly)), seed), seed).record_history(30)
    return list(History.from_events(events)), make_model(name)


def iter_violations(name: str) -> Iterator[tuple[History, Model, Verdict]]:
    for seed in range(2000):
        operations, model = draw_operations(name, seed)
        history = History(replace(op, invoke_index=op.invoked, return_index=op.returned) for op in operations)
        try:
            verdict = check_briefly(history, model)
        except ModelError:  # The results are ambiguous.
            continue
        if verdict.verdict == "invalid":
            yield history, model, verdict


@pytest.mark.parametrize("count", [*tiered_params([3, 30], gate=[3]), pytest.param(100, marks=REPETITION)])
@pytest.mark.parametrize("name", sorted(MODELS.keys() - SYNONYMS))
def test_sufficient_counterexample_is_invalid_alone(name: str, count: int) -> None:
    sufficient_count = 0
    for history, model, verdict in islice(iter_violations(name), count):
        assert not any("explaining it failed" in warning for warning in verdict.warnings)
        if verdict.core_is_sufficient:
            sufficient_count += 1
            indexes = {row["invoke_index"] for row in verdict.core}
            assert check_briefly(History(op for op in history if op.invoked in indexes), model).verdict == "invalid"
    assert sufficient_count > 0.6 * count


def test_cycle_gets_the_read_that_orders_its_appends() -> None:
    verdict = check(concurrent_history("ax1 ay2", "ax2 ay1", "az1", "rx1,2 ry1,2"), make_model("list-append"))
    assert verdict.core_is_sufficient
    assert [row.get("is_supporting", False) for row in verdict.core] == [False, True, False]


def test_omitted_adds_do_not_replace_the_read_that_saw_an_element() -> None:
    events = sequential_events(
        ({"f": "add", "value": 1}, {}),
        ({"f": "add", "value": 2}, {"type": "info"}),
        ({"f": "read"}, {"value": [1, 2]}),
        ({"f": "read"}, {"value": [1]}),
    )
    verdict = check(History.from_events(events), make_model("grow-only-set"))
    assert [row["process"] for row in verdict.core] == [1, 2, 3]
    assert verdict.core_is_sufficient


@pytest.mark.parametrize("length, is_extended", [(3, True), (100, False)])
def test_only_a_short_counterexample_is_worth_further_checks(length: int, *, is_extended: bool) -> None:
    history = History.from_events(sequential_events(*[({"f": "add", "value": 1}, {})] * 110))
    verdict = Verdict(verdict="invalid", core=[op.as_dict() for op in islice(history, length)])
    recheck = Mock(return_value="valid")
    verify_counterexample(verdict, history, make_model("counter"), recheck)
    assert (recheck.call_count > 1) == is_extended
    assert not verdict.core_is_sufficient
