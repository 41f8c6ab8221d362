"""Simulated stores satisfy the consistency models of their isolation level, and violate the stronger ones."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any

import pytest

from splitbrain.checker import History, ModelError, check, make_model
from splitbrain.checker.history import INFO, OK, Op
from splitbrain.checker.transactions import consistency_models, graph
from tests.support.checker import transaction_histories as stores
from tests.support.sampling import scaled_count, seeds

HISTORY_COUNT = scaled_count(60)


def _simulate_histories(level: str, info_rate: float = 0.0) -> list[History]:
    rng = Random(level)
    return [
        stores.simulate_store(rng, level, transactions=40, clients=6, info_rate=info_rate) for _ in range(HISTORY_COUNT)
    ]


def _anomaly_kinds(history: History, model: str = "list-append") -> set[str]:
    return set(check(history, make_model(model)).anomalies)


@pytest.mark.parametrize(
    "level, model, expected_anomalies",
    [
        ("strict", "strict-serializable", set()),
        ("stale", "serializable", {"G-single-realtime", "G-single-process"}),
        ("snapshot", "strong-snapshot-isolation", {"G2-item"}),
        ("committed", "strong-read-committed", {"G-single", "lost-update", "internal"}),
    ],
)
def test_store_satisfies_its_level_and_shows_the_anomalies_that_it_allows(
    level: str, model: str, expected_anomalies: set[str]
) -> None:
    """Snapshot isolation allows write skew (G2-item, not G-single). Read committed allows lost updates, but not G1."""
    anomalies: Counter[str] = Counter()
    for history in _simulate_histories(level, info_rate=0.05):
        assert check(history, make_model("list-append", consistency=model)).verdict == "valid"
        anomalies.update(_anomaly_kinds(history))
    assert expected_anomalies <= anomalies.keys()
    if level == "snapshot":
        assert {kind.removesuffix("-realtime").removesuffix("-process") for kind in anomalies} == {"G2-item"}
    if level == "stale":
        assert all(kind.endswith(("-process", "-realtime")) for kind in anomalies)


@pytest.mark.thorough
def test_summary_of_models_agrees_with_the_verdict_for_each_model() -> None:
    for level in ("stale", "snapshot", "committed"):
        for history in _simulate_histories(level)[: scaled_count(4)]:
            summary = check(history, make_model("list-append")).consistency
            holds = {model for model in consistency_models.WEAKER_MODELS if model not in summary["all_not"]}
            assert set(summary["may_hold"]) <= holds
            for model in consistency_models.WEAKER_MODELS:
                verdict = check(history, make_model("list-append", consistency=model)).verdict
                if model not in holds:
                    assert verdict == "invalid"
                elif not consistency_models.get_forbidden_cycle_kinds(model).stronger_model:
                    # The other models forbid anomalies that are searched for only on request.
                    assert verdict == "valid"


def test_stronger_models_forbid_more_and_match_adya() -> None:
    anomalies = [
        "G0",
        "G1a",
        "G1b",
        "G1c",
        "G-single",
        "G2-item",
        "lost-update",
        "internal",
        "G0-realtime",
        "G2-item-process",
    ]

    def forbidden_by(model: str) -> set[str]:
        return {anomaly for anomaly in anomalies if consistency_models.model_forbids_anomaly(model, anomaly)}

    for model, weaker_models in consistency_models.WEAKER_MODELS.items():
        for weaker_model in weaker_models:
            assert forbidden_by(weaker_model) <= forbidden_by(model)
    # Adya's table of the phenomena that each level proscribes.
    forbidden_by_model = {
        "read-uncommitted": {"G0"},
        "read-committed": {"G0", "G1a", "G1b", "G1c"},
        "snapshot-isolation": {"G0", "G1a", "G1b", "G1c", "G-single", "lost-update", "internal"},
        "repeatable-read": {"G0", "G1a", "G1b", "G1c", "G-single", "G2-item", "lost-update"},
    }
    for model, forbidden in forbidden_by_model.items():
        assert forbidden_by(model) == forbidden
    assert forbidden_by("strict-serializable") == set(anomalies)


def test_partly_checked_model_is_valid_only_if_a_stronger_model_holds() -> None:
    """Read atomic forbids more than the checker can find, so the absence of anomalies does not confirm it."""
    causality_violation = stores.concurrent_history("ax1", "rx1 ay1", "ry1 rx")
    verdict = check(causality_violation, make_model("list-append", consistency="read-atomic"))
    assert verdict.verdict == "unknown"
    assert "the stronger parallel-snapshot-isolation does not hold: there are G-single (1)" in verdict.reason
    atomic_reads = stores.concurrent_history("ax1 ay1", "rx1 ry1", "rx az1", "rz ax2")
    assert check(atomic_reads, make_model("list-append", consistency="read-atomic")).verdict == "valid"


def test_aliases_resolve_and_unknown_models_are_rejected() -> None:
    assert consistency_models.resolve_consistency_model_alias("PL-3") == "serializable"
    with pytest.raises(ModelError, match="unknown consistency model 'snapshot': did you mean snapshot-isolation"):
        make_model("list-append", consistency="snapshot")
    with pytest.raises(ModelError, match="model register has no consistency model"):
        make_model("register", consistency="serializable")


def _rename_value(value: Any) -> Any:
    if isinstance(value, list):
        return [f"v{element}" for element in value]
    return value and f"v{value}"


def _rename_everything(op: Op) -> Op:
    mops = [[function, f"{key}'", _rename_value(value)] for function, key, value in op.result or op.value]
    return stores.make_transaction(mops, op.invoked, op.returned, op.type, 7 * int(op.process) + 1)


def _drop_unobserved_transactions(history: History) -> History:
    """Removes the failed transactions, and the indeterminate ones whose appends were never read."""
    observed = set()
    for op in history:
        for function, key, value in op.result or ():
            if function == "r":
                observed |= {(key, element) for element in value}

    def was_observed(op: Op) -> bool:
        return any((key, value) in observed for function, key, value in op.value if function == "append")

    return History(op for op in history if op.type == OK or (op.type == INFO and was_observed(op)))


@pytest.mark.parametrize("level", ["strict", "stale", "snapshot", "committed"])
def test_anomalies_do_not_depend_on_names_or_on_unobserved_transactions(level: str) -> None:
    for history in _simulate_histories(level, info_rate=0.1)[: scaled_count(15)]:
        expected = _anomaly_kinds(history)
        assert _anomaly_kinds(History(map(_rename_everything, history))) == expected
        assert _anomaly_kinds(_drop_unobserved_transactions(history)) == expected


def _truncate_history(history: History, end: int) -> History:
    """Keeps the events before `end`. Transactions that are still open become indeterminate."""
    operations = []
    for op in history:
        if op.returned is not None and op.returned < end:
            operations.append(op)
        elif op.invoked < end:
            operations.append(stores.make_transaction(op.result or op.value, op.invoked, None, INFO, int(op.process)))
    return History(operations)


def test_prefixes_of_valid_histories_are_valid() -> None:
    for history in _simulate_histories("strict", info_rate=0.1)[:10]:
        last_event = max(op.returned or op.invoked for op in history.operations)
        for end in range(5, last_event, 17):
            assert check(_truncate_history(history, end), make_model("list-append")).verdict == "valid"


def test_auxiliary_nodes_do_not_change_the_anomalies(monkeypatch: pytest.MonkeyPatch) -> None:
    """Auxiliary nodes connect many readers to many later writers in linear space, instead of one edge per pair."""
    for level in ("stale", "snapshot", "committed"):
        for seed in seeds(12):
            history = stores.simulate_store(Random(seed), level, transactions=40, clients=12, keys=2)
            monkeypatch.setattr(graph, "MIN_PAIRS_FOR_AUXILIARY_NODES", 1 << 60)
            expected = _anomaly_kinds(history), _anomaly_kinds(stores.as_registers(history), "rw-register")
            monkeypatch.setattr(graph, "MIN_PAIRS_FOR_AUXILIARY_NODES", 0)
            assert (_anomaly_kinds(history), _anomaly_kinds(stores.as_registers(history), "rw-register")) == expected
