"""Checks for each workload and consistency model that a sufficient counterexample is invalid by itself."""

from __future__ import annotations

import pytest

from splitbrain.harness.adapters.declarations.consistency_levels import parse_consistency_model
from splitbrain.harness.analysis.consistency import check_workload_history
from tests.support.harness.anomalous_store import AnomalousStore, Clients
from tests.workloads.test_anomaly_table import TABLE, check_briefly

GATE_ROWS = {("register", "sessions"), ("set", "stale reads"), ("append", "sequential"), ("ordered", "sequential")}
ROWS = [pytest.param(*row, marks=() if row in GATE_ROWS else pytest.mark.thorough) for row in TABLE]


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("workload, model", ROWS)
def test_sufficient_counterexample_is_invalid_alone(workload: str, model: str) -> None:
    level = parse_consistency_model(model)
    claims = []
    for anomaly in (anomaly for anomaly, cell in TABLE[workload, model].items() if cell == "found"):
        events = Clients(AnomalousStore(workload, anomaly, 0), 0).record_history(20 if workload == "bank" else 40)
        verdict = check_workload_history(workload, events, level, check_briefly)
        assert not any("explaining it failed" in warning for warning in verdict.warnings)
        if verdict.verdict == "invalid":
            claims.append(verdict.core_is_sufficient)
        if verdict.core_is_sufficient:
            indexes = {row[name] for row in verdict.core for name in ("invoke_index", "return_index")}
            alone = [event for event in events if event["i"] in indexes]
            assert check_workload_history(workload, alone, level, check_briefly).verdict == "invalid"
    assert any(claims) or (workload, model) not in GATE_ROWS


@pytest.mark.parametrize("model", ["linearizable", "sequential"])
@pytest.mark.parametrize("elements, expected", [([7], "invalid"), ([], "unknown")])
def test_invented_element_is_a_violation_even_if_no_add_was_read(model, elements, expected):
    read = {"process": 0, "workload": "set", "f": "read", "key": "set"}
    events = [{**read, "i": 0, "type": "invoke", "value": None}, {**read, "i": 1, "type": "ok", "value": elements}]
    assert check_workload_history("set", events, parse_consistency_model(model), check_briefly).verdict == expected


@pytest.mark.thorough
def test_final_read_that_proves_a_loss_supports_the_counterexample():
    workload = "txn-list-append"
    events = Clients(AnomalousStore(workload, "lost update", 0), 0).record_history(40)
    verdict = check_workload_history(workload, events, parse_consistency_model("read committed"), check_briefly)
    assert verdict.core_is_sufficient
    assert {row["invoke_index"] for row in verdict.core} & {event["i"] for event in events if event.get("final")}


@pytest.mark.parametrize("model", ["linearizable", "sequential"])
@pytest.mark.parametrize("written_key", ["x", "y"])
def test_invented_second_value_of_a_long_fork_key_is_a_violation(model, written_key):
    events = []
    for f, key, value in ("w", written_key, 1), ("r", "x", 1), ("r", "x", 7):
        for event_type, shown in ("invoke", value if f == "w" else None), ("ok", value):
            common = {"process": 0, "workload": "long-fork", "f": "txn", "key": "k"}
            events.append({**common, "i": len(events), "type": event_type, "value": [[f, key, shown]]})
    assert check_workload_history("long-fork", events, model, check_briefly).verdict == "invalid"
