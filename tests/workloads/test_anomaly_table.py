"""Checks each cell of the table in docs/anomalies.md, with the real generators and the real analysis."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import Budget, check
from splitbrain.checker.sessions.past_states import SEARCH_BUDGET
from splitbrain.harness.adapters.api import CONSISTENCY_MODELS
from splitbrain.harness.adapters.declarations.consistency_levels import (
    explain_why_workload_is_unsupported,
    list_unpromised_requests,
    parse_consistency_model,
)
from splitbrain.harness.analysis import stale_reads
from splitbrain.harness.analysis.consistency import check_workload_history
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness.anomalous_store import AnomalousStore, Anomaly, Clients

PAGE = Path(__file__).parents[2] / "docs" / "anomalies.md"
OPERATIONS = 120
BANK_OPERATIONS = 30  # explaining a violation in a longer history takes many seconds
SEEDS_TO_FIND = range(20)  # a short history need not expose an anomaly to any client
SEEDS_TO_PASS = range(2)
# The gate checks one workload for each way of checking, and some weaker models. The thorough suite checks all rows.
GATE_WORKLOADS = {"register", "strings", "append", "set", "counter", "long-fork", "queue", "watch", "unique-ids"}

check_briefly = partial(check, budget=Budget(steps=30_000, seconds=None), workers=1, require_success=False)


def list_suitable_models(workload: str) -> list[str]:
    definition = WORKLOADS[workload]
    return [model for model in CONSISTENCY_MODELS if not explain_why_workload_is_unsupported(definition, model)]


def read_table() -> dict[tuple[str, str], dict[Anomaly, str]]:
    """Returns the cells of each pair of a workload and a consistency model."""
    section = PAGE.read_text().partition("## The table")[2]
    lines = [line for line in section.splitlines() if line.startswith("|")]
    header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    assert header[2:] == list(Anomaly)
    table = {}
    workloads: list[str] = []
    for names, models, *cells in rows:
        workloads = names.replace("`", "").split(", ") if names else workloads
        for workload in workloads:
            for model in list_suitable_models(workload) if models == "any" else models.split(", "):
                assert (workload, model) not in table
                table[workload, model] = dict(zip(Anomaly, cells, strict=True))
    return table


TABLE = read_table()
GATE_ROWS = {
    *((workload, "linearizable") for workload in GATE_WORKLOADS),
    *(row for row in TABLE if row[0] == "register"),
    ("append", "sessions"),
    ("set", "stale reads"),
    ("set", "read-after-write"),
    ("counter", "sequential"),
    ("long-fork", "snapshot isolation"),
    ("queue", "sessions"),
}
ROWS = [pytest.param(*row, marks=() if row in GATE_ROWS else pytest.mark.thorough) for row in TABLE]


def record_histories(
    workload: str, model: str, anomaly: Anomaly | None, seeds: range
) -> Iterator[list[dict[str, Any]]]:
    """Yields a history for each seed with which the store had the chance to show the anomaly."""
    for seed in seeds:
        store = AnomalousStore(workload, anomaly, seed)
        clients = Clients(store, seed, list_unpromised_requests(model))
        events = clients.record_history(BANK_OPERATIONS if workload == "bank" else OPERATIONS)
        if store.has_misbehaved or anomaly is None:
            yield events


def check_store(workload: str, model: str, anomaly: Anomaly | None, seeds: range) -> Iterator[str]:
    for events in record_histories(workload, model, anomaly, seeds):
        yield check_workload_history(workload, events, parse_consistency_model(model), check_briefly).verdict


def is_cell_true(workload: str, model: str, anomaly: Anomaly, cell: str) -> bool:
    if cell == "-":
        return not any(record_histories(workload, model, anomaly, range(1)))
    if cell == "allowed":
        return set(check_store(workload, model, anomaly, SEEDS_TO_PASS)) == {"valid"}
    expected = {"found": {"invalid"}, "no pass": {"invalid", "unknown"}}[cell]
    return any(verdict in expected for verdict in check_store(workload, model, anomaly, SEEDS_TO_FIND))


def test_every_workload_has_a_row_for_every_consistency_model() -> None:
    builtin = [name for name in WORKLOADS if not workload_source_file(name)]
    assert {(name, model) for name in builtin for model in list_suitable_models(name)} <= TABLE.keys()


@pytest.mark.parametrize("workload, model", TABLE)
def test_correct_store_passes(workload: str, model: str) -> None:
    assert list(check_store(workload, model, None, range(1))) == ["valid"]


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("workload, model", ROWS)
def test_anomalies_are_found_or_allowed_as_the_table_says(workload: str, model: str) -> None:
    cells = TABLE[workload, model].items()
    assert {anomaly.value: cell for anomaly, cell in cells if not is_cell_true(workload, model, anomaly, cell)} == {}


def test_recheck_of_a_counterexample_searches_past_states_only_briefly(monkeypatch: pytest.MonkeyPatch) -> None:
    """Dozens of trials, each with the budget of the check itself, can take a quarter of an hour."""
    budgets = []
    check_past_states = stale_reads.check_past_states

    def record_budget(*arguments: Any, **options: Any) -> Any:
        budgets.append(options.get("budget", SEARCH_BUDGET))
        return check_past_states(*arguments, **options)

    monkeypatch.setattr(stale_reads, "check_past_states", record_budget)
    assert list(check_store("strings", "sessions", Anomaly.READ_OF_MISSING_KEY, range(1))) == ["invalid"]
    assert len(budgets) > 1
    assert all(budget.steps < SEARCH_BUDGET.steps for budget in budgets[1:])
