"""Tests that each fault type takes effect and heals on real clusters, and that a correct store passes under it."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.faults.scheduling.triggers import NO_TIME_LEFT
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from tests.support.sampling import REPETITION

# A group has at most one fault type that kills nodes. Power cuts run alone, because other faults need running nodes.
CONCURRENT_GROUPS = (
    ("partition", "delay", "packets", "clog", "reset"),
    ("kill", "disk", "stall"),
    ("power",),
    ("stop",),
    ("request",),
    ("slow", "transfer"),
    ("restart", "clock"),
    ("rot", "pause", "snapshot"),
    ("members",),  # A membership change can time out while other faults keep a majority from responding.
    ("point", "replace"),
    ("memory",),
    ("version",),
    ("maintenance",),
    ("crash",),
    ("compound",),
)
BUILTIN_STORE_TYPES = [name for name in SCHEDULABLE_TYPES if name != "hold"]  # which needs a Go store
DERIVED_TYPES = {"transfer", "snapshot", "maintenance", "members", "clog", "compound"}
"""These need nothing of a container that the other types do not need too."""
TIME_SCALES = (1.0, 2.0, 4.0)


def run_with_fault_types(fault_types: tuple[str, ...], cluster: str, out: Path, time_scale: float = 1.0) -> RunResult:
    seconds, rate = 10.0 * time_scale, 100.0 / time_scale
    plan = Plan(cluster=cluster, nodes=3, faults=fault_types, seconds=seconds, rate=rate, concurrency=9, out=str(out))
    plan = msgspec.structs.replace(plan, other_build="current", time_scale=time_scale)
    return run_plan(plan, SilentProgress(), report=False)


def read_phases_by_fault_type(result: RunResult) -> dict[str, set[str]]:
    phases_by_type: dict[str, set[str]] = {}
    for line in Path(result.run, "faults.jsonl").read_bytes().splitlines():
        step = msgspec.json.decode(line)
        phases_by_type.setdefault(step["fault"].rpartition("-")[0], set()).add(step["phase"])
    return phases_by_type


def list_ineffective_fault_types(fault_types: tuple[str, ...], out: Path) -> list[str]:
    result = run_with_fault_types(fault_types, "local", out)
    assert result.outcome in {Outcome.PASS, Outcome.INCONCLUSIVE}, result.reasons
    phases = read_phases_by_fault_type(result)
    required = {FaultPhase.TOOK_EFFECT, FaultPhase.HEAL_CONFIRMED}
    return [fault_type for fault_type in fault_types if not required <= phases.get(fault_type, set())]


def has_only_lacked_time(result: RunResult) -> bool:
    """Returns whether a run's only problems are pass criteria that a faster machine would have met."""
    problems = [finding for finding in result.findings if finding.outcome != Outcome.PASS]
    if not problems or any(finding.check != Check.PASS_CRITERION for finding in problems):
        return False
    if all(finding.subject.endswith("answered under faults") for finding in problems):
        return True
    fault_log = Path(result.run, "faults.jsonl")
    return fault_log.exists() and NO_TIME_LEFT in fault_log.read_text()


def test_groups_cover_every_schedulable_fault_type() -> None:
    assert {fault_type for fault_types in CONCURRENT_GROUPS for fault_type in fault_types} == set(BUILTIN_STORE_TYPES)


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.parametrize(
    "fault_types",
    [group for group in CONCURRENT_GROUPS if len(group) > 1],
    ids=",".join,
)
def test_concurrent_fault_types_all_take_effect_on_local_nodes(fault_types: tuple[str, ...], tmp_path: Path) -> None:
    """One fault may happen to keep another from taking effect. That one must work alone."""
    for fault_type in list_ineffective_fault_types(fault_types, tmp_path):
        assert list_ineffective_fault_types((fault_type,), tmp_path) == []


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize(
    "cluster, fault_type",
    [
        *(("local", name) for name in BUILTIN_STORE_TYPES),
        *(
            pytest.param("docker", name, marks=[pytest.mark.docker, *([REPETITION] if name in DERIVED_TYPES else [])])
            for name in BUILTIN_STORE_TYPES
        ),
    ],
)
def test_correct_store_passes_under_each_fault_type(fault_type: str, cluster: str, tmp_path: Path) -> None:
    """The run must meet every pass criterion, including the throughput under faults.

    On a slow machine, restarts and elections take up most of a short run, which leaves too little time for operations
    and later faults. Such a run is repeated in slow motion, which is like using a faster machine.
    That does not help a store that stops serving, because the faults last longer too.
    """
    for time_scale in TIME_SCALES:
        result = run_with_fault_types((fault_type,), cluster, tmp_path, time_scale)
        if not has_only_lacked_time(result):
            break
    assert result.outcome == Outcome.PASS, result.reasons
