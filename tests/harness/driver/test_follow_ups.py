"""Tests when the run loop restarts a node after a rare effect."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from splitbrain.harness.cluster import Fault, RareEffect
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.follow_ups import FollowUps
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.record.fault_history import build_fault_schedule_for_replay
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster

PLAN = Plan(nodes=3, seconds=8.0, rate=30.0, concurrency=3, faults=("chaos",), inspects_nodes=True)
PAUSES = tuple(
    Fault(
        f"pause-{n}", "pause", "pause", ("one",), {"order": PLAN.node_ids}, n * SECOND, (n + 1) * SECOND - SECOND // 10
    )
    for n in (1, 2, 3)
)


def record_schedule(plan: Plan, syncs_per_second: int, torn: tuple[str, ...] = ("n2", "n3")) -> tuple[Fault, ...]:
    """Every fault tears a record at the `torn` nodes. The leader is n2."""
    cluster, log = FakeCluster(plan.node_ids), create_empty_run_log(plan, PAUSES)
    loop = create_run_loop_state(plan, cluster, MemoryRecording(), log, SilentProgress())
    effects = [(node, RareEffect.TORN_RECORD) for node in torn]
    loop.follow_ups = FollowUps(log, lambda: effects, lambda _node: cluster.now() * syncs_per_second // SECOND)
    run_all_test_phases(loop)
    return build_fault_schedule_for_replay(log)


@pytest.mark.parametrize("syncs_per_second, work_seconds", [(10, 0.3), (0, 1.0)])
def test_follower_works_and_restarts_once_before_the_next_episode(syncs_per_second: int, work_seconds: float) -> None:
    _, kill, second, _ = record_schedule(PLAN, syncs_per_second)
    assert (kill.family, kill.parameters["follows"]) == ("kill", "pause-1")
    assert resolve_targets(kill, "n2", PLAN.node_ids) == ("n3",)
    assert kill.at / SECOND == pytest.approx(2 + work_seconds, abs=0.15)
    assert second.at > kill.until


@pytest.mark.parametrize("faults, target", [(("chaos",), "all"), (("chaos", "-kill:all"), "one")])
def test_nodes_restart_together_if_all_are_torn(faults: tuple[str, ...], target: str) -> None:
    assert record_schedule(replace(PLAN, faults=faults), 10, PLAN.node_ids)[1].targets == (target,)


@pytest.mark.parametrize("exclusion", ["-kill", "-kill:one"])
def test_no_node_is_restarted_if_kills_are_excluded(exclusion: str) -> None:
    assert {fault.family for fault in record_schedule(replace(PLAN, faults=("chaos", exclusion)), 10)} == {"pause"}
