"""Tests the check that the memory and disk usage of nodes stay bounded. Missing samples never count as a pass."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from splitbrain.harness.analysis.resource_growth import check_resource_growth, should_check_resource_growth
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.util.units import SECOND

SOAK_PLAN = Plan(nodes=3, seconds=600.0, faults=("kill", "snapshot"))


def make_samples(rss: dict[str, float] | None = None, data: dict[str, float] | None = None) -> list[dict[str, Any]]:
    """Returns a sample every two seconds. The usage of each node grows by the given share over the whole run."""
    return [
        {
            "t": second * SECOND,
            "node": node,
            "kind": "resources",
            "rss_bytes": round(50_000_000 * (1 + (rss or {}).get(node, 0.0) * second / 600)),
            "data_bytes": round(1_000_000 * (1 + (data or {}).get(node, 0.0) * second / 600)),
        }
        for second in range(0, 600, 2)
        for node in SOAK_PLAN.node_ids
    ]


def test_stable_nodes_pass_and_their_usage_is_reported() -> None:
    check = check_resource_growth(make_samples({"n1": 0.1}, {"n2": 0.5}), SOAK_PLAN)
    assert (check.verdict, [criterion.met for criterion in check.criteria]) == ("valid", [True, True, True])
    assert "n1 52.5 to 54.2 MB, n2 50.0 to 50.0 MB" in check.criteria[0].observed
    assert (check.nodes["n3"].rss.before, check.nodes["n3"].rss.after) == (50_000_000, 50_000_000)


@pytest.mark.parametrize("rss, data, resource", [({"n3": 1.0}, {}, "memory"), ({}, {"n3": 9.0}, "disk")])
def test_growing_node_is_named(rss: dict[str, float], data: dict[str, float], resource: str) -> None:
    check = check_resource_growth(make_samples(rss, data), SOAK_PLAN)
    assert check.verdict == "unknown"
    assert check.broken
    assert all(message.startswith(resource) and "n3 " in message for message in check.broken)


@pytest.mark.parametrize("last_sample_seconds", [0, 100, 595])
def test_node_with_too_few_samples_does_not_pass(last_sample_seconds: int) -> None:
    """The samples of n2 end after `last_sample_seconds`."""
    lines = [line for line in make_samples() if line["node"] != "n2" or line["t"] < last_sample_seconds * SECOND]
    criteria = check_resource_growth(lines, SOAK_PLAN).criteria
    assert [criterion.met for criterion in criteria][::2] == [last_sample_seconds == 595] * 2
    assert last_sample_seconds == 595 or criteria[0].observed.startswith("too little was measured")


def make_samples_with_restarts(seconds: int, leaks: float) -> list[dict[str, Any]]:
    """Returns a sample every second for nodes that restart every `seconds`, and leak `leaks` bytes per second."""
    lines: list[dict[str, Any]] = []
    for second, node in itertools.product(range(600), SOAK_PLAN.node_ids):
        age = second % seconds
        event = {"t": second * SECOND, "node": node}
        if age == 0:
            lines.append({**event, "kind": "started"})
        memory = 34_000_000 + round(age * leaks)
        lines.append({**event, "kind": "resources", "rss_bytes": memory, "data_bytes": 300_000})
    return lines


@pytest.mark.parametrize("seconds, leaks, met", [(40, 0, True), (40, 1_000_000, False), (15, 0, False)])
def test_frequent_kills_do_not_hide_a_leak(seconds: int, leaks: float, *, met: bool) -> None:
    """Each new process starts with little memory. A process that lives only for seconds cannot show a leak."""
    assert [
        criterion.met
        for criterion in check_resource_growth(make_samples_with_restarts(seconds, leaks), SOAK_PLAN).criteria
    ] == [
        True,
        met,
        True,
    ]


def test_unreadable_data_directory_counts_as_not_measured() -> None:
    criteria = check_resource_growth([{**line, "data_bytes": 0} for line in make_samples()], SOAK_PLAN).criteria
    assert [criterion.met for criterion in criteria] == [True, True, False]
    assert criteria[2].observed.startswith("too little was measured")


def test_only_long_runs_with_snapshots_need_the_check() -> None:
    assert should_check_resource_growth(SOAK_PLAN)
    assert not should_check_resource_growth(
        Plan(seconds=600.0, faults=("kill",))
    )  # Without snapshots, the log may grow.
    assert not should_check_resource_growth(Plan(seconds=30.0, faults=("snapshot",)))
