"""Each family of faults on each kind of cluster of real nodes: it takes effect, ends, and accuses nobody who is right."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress

AT_ONCE = (  # with one at most of those that end processes, and nothing that a node must be up for beside a power cut
    ("partition", "delay", "packets", "clog", "reset"),
    ("kill", "disk", "stall"),
    ("power",),
    ("slow", "transfer"),
    ("restart", "clock"),
    ("rot", "pause", "members", "snapshot"),
    ("point", "replace"),
    ("memory",),
    ("version",),
    ("maintenance",),
    ("crash",),
    ("compound",),
)
LATER = pytest.mark.thorough


def run_with(families: tuple[str, ...], cluster: str, out: Path) -> RunResult:
    plan = Plan(cluster=cluster, nodes=3, faults=families, seconds=10.0, rate=100.0, concurrency=9, out=str(out))
    return run_plan(msgspec.structs.replace(plan, other_build="current"), SilentProgress())


def shown(record: RunResult) -> dict[str, set[str]]:
    """Family -> the phases that its faults were seen in."""
    found: dict[str, set[str]] = {}
    for line in Path(record.run, "faults.jsonl").read_bytes().splitlines():
        step = msgspec.json.decode(line)
        found.setdefault(step["fault"].rpartition("-")[0], set()).add(step["phase"])
    return found


def test_no_family_is_left_out() -> None:
    assert {family for families in AT_ONCE for family in families} == set(SCHEDULABLE_TYPES)


@pytest.mark.slow
@pytest.mark.parametrize(
    "families",
    [AT_ONCE[0], *(pytest.param(each, marks=LATER) for each in AT_ONCE[1:])],
    ids=",".join,
)
def test_several_families_at_once_take_effect_on_local_nodes(families: tuple[str, ...], tmp_path: Path) -> None:
    record = run_with(families, "local", tmp_path)
    assert record.outcome in {"pass", "inconclusive"}, record.reasons
    phases = shown(record)
    assert {family for family in families if {"bitten", "heal-shown"} <= phases.get(family, set())} == set(families)


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("family", SCHEDULABLE_TYPES)
@pytest.mark.parametrize("cluster", ["local", pytest.param("docker", marks=pytest.mark.docker)])
def test_a_right_node_passes_under_each_family(family: str, cluster: str, tmp_path: Path) -> None:
    record = run_with((family,), cluster, tmp_path)
    assert record.outcome == "pass", record.reasons
