"""Long runs must show that nodes do not grow: by numbers, and never by want of them."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from splitbrain.harness.analysis.resource_growth import check_resource_growth, needs_resource_check
from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.config.plan import Plan

SOAK = Plan(nodes=3, seconds=600.0, faults=("kill", "snapshot"))


def measured(rss: dict[str, float] | None = None, data: dict[str, float] | None = None) -> list[dict[str, Any]]:
    """A sample each two seconds; sizes grow by these shares from the start to the end of the run."""
    return [
        {
            "t": second * NANOSECONDS,
            "node": node,
            "kind": "resources",
            "rss_bytes": round(50_000_000 * (1 + (rss or {}).get(node, 0.0) * second / 600)),
            "data_bytes": round(1_000_000 * (1 + (data or {}).get(node, 0.0) * second / 600)),
        }
        for second in range(0, 600, 2)
        for node in SOAK.node_ids
    ]


def test_nodes_that_stay_as_they_are_pass_with_their_numbers() -> None:
    """Memory stays flat, the disk bounded."""
    found = check_resource_growth(measured({"n1": 0.1}, {"n2": 0.5}), SOAK)
    assert (found.verdict, [floor.met for floor in found.criteria]) == ("valid", [True, True, True])
    assert "n1 52.5 to 54.2 MB, n2 50.0 to 50.0 MB" in found.criteria[0].observed
    assert (found.nodes["n3"].rss.before, found.nodes["n3"].rss.after) == (50_000_000, 50_000_000)


@pytest.mark.parametrize("rss,data,missed", [({"n3": 1.0}, {}, "memory"), ({}, {"n3": 9.0}, "disk")])
def test_a_node_that_grows_is_named(rss: dict[str, float], data: dict[str, float], missed: str) -> None:
    found = check_resource_growth(measured(rss, data), SOAK)
    assert found.verdict == "unknown"
    assert found.broken
    assert all(sentence.startswith(missed) and "n3 " in sentence for sentence in found.broken)


@pytest.mark.parametrize("lost", [0, 100, 595])
def test_what_was_not_measured_was_not_shown(lost: int) -> None:
    """A node that nobody could look at after `lost` seconds."""
    lines = [line for line in measured() if line["node"] != "n2" or line["t"] < lost * NANOSECONDS]
    floors = check_resource_growth(lines, SOAK).criteria
    assert [floor.met for floor in floors][::2] == [lost == 595] * 2
    assert lost == 595 or floors[0].observed.startswith("too little was measured")


def killed_every(seconds: int, leaks: float) -> list[dict[str, Any]]:
    """A sample each second of nodes that start anew so often, and whose processes leak so many bytes a second."""
    lines: list[dict[str, Any]] = []
    for second, node in itertools.product(range(600), SOAK.node_ids):
        age = second % seconds
        event = {"t": second * NANOSECONDS, "node": node}
        lines += [{**event, "kind": "started"}] if age == 0 else []
        memory = 34_000_000 + round(age * leaks)
        lines.append({**event, "kind": "resources", "rss_bytes": memory, "data_bytes": 300_000})
    return lines


@pytest.mark.parametrize("seconds,leaks,met", [(40, 0, True), (40, 1_000_000, False), (15, 0, False)])
def test_kills_hide_no_leak(seconds: int, leaks: float, *, met: bool) -> None:
    """Each process begins with little memory; and one that lives for some seconds only shows nothing."""
    assert [floor.met for floor in check_resource_growth(killed_every(seconds, leaks), SOAK).criteria] == [
        True,
        met,
        True,
    ]


def test_a_data_directory_that_could_not_be_read_was_not_measured() -> None:
    floors = check_resource_growth([{**line, "data_bytes": 0} for line in measured()], SOAK).criteria
    assert [floor.met for floor in floors] == [True, True, False]
    assert floors[2].observed.startswith("too little was measured")


def test_only_long_runs_with_snapshots_must_show_it() -> None:
    assert needs_resource_check(SOAK)
    assert not needs_resource_check(Plan(seconds=600.0, faults=("kill",)))  # its log grows up to the node's own limit
    assert not needs_resource_check(Plan(seconds=30.0, faults=("snapshot",)))
