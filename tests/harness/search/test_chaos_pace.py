"""Tests that chaos on real nodes lets a store serve between its episodes."""

import pytest

from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.fault_timing import FaultTiming
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.scheduling.triggers import FaultScheduler
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.units import SECOND


@pytest.mark.parametrize(
    "serving_seconds, is_replay, is_held",
    [
        pytest.param([0], False, True, id="down since the first fault"),
        pytest.param([0, 19], False, True, id="just back"),
        pytest.param([0, 16, 17, 18, 19], False, False, id="has served for a while"),
        pytest.param([], False, False, id="a workload without updates"),
        pytest.param([0], True, False, id="a replay keeps its times"),
    ],
)
def test_next_episode_waits_for_uptime(serving_seconds, is_replay, is_held):
    log = create_empty_run_log(Plan(nodes=1, faults=("chaos",)), ())
    timing = FaultTiming(log, log.plan.end_ns, is_replay=is_replay)
    for second in serving_seconds:
        for tenth in range(1, 11):
            timing.record_update(second * SECOND + tenth * SECOND // 10)
    assert timing.must_hold(FaultScheduler((), log.times.faults_end_ns), set(), 20 * SECOND) == is_held


@pytest.mark.parametrize(
    "updates, seconds, is_replay, goes_on",
    [
        pytest.param(60, 3, False, True, id="the others serve"),
        pytest.param(150, 3, False, False, id="far enough behind"),
        pytest.param(0, 3, False, False, id="nobody serves"),
        pytest.param(60, 8, False, False, id="too slow a load"),
        pytest.param(60, 3, True, False, id="a replay keeps its times"),
    ],
)
def test_long_absence_is_measured_in_updates(updates, seconds, is_replay, goes_on):
    kill = Fault("kill-1", "kill", "kill", ("one",), {"falls_behind": True}, SECOND, 2 * SECOND)
    log = create_empty_run_log(Plan(nodes=3, faults=("chaos",)), (kill,))
    timing = FaultTiming(log, log.plan.end_ns, is_replay=is_replay)
    scheduler = FaultScheduler(log.schedule, log.times.faults_end_ns)
    scheduler.pop_due_actions(SECOND)
    log.faults.steps.append(FaultProgress(kill.id, FaultPhase.INSTALLED, SECOND))
    for number in range(-99, updates + 1):
        timing.record_update(SECOND + number * SECOND // 100)
    assert bool(timing.fault_to_prolong(kill.id, seconds * SECOND)) == goes_on
    assert timing.must_hold(scheduler, {kill.id}, seconds * SECOND) == goes_on


def test_nothing_waits_while_a_pass_still_needs_an_aimed_fault():
    log = create_empty_run_log(Plan(nodes=3, faults=("chaos", "kill:n1")), ())
    timing = FaultTiming(log, log.plan.end_ns, is_replay=False)
    timing.record_update(SECOND)
    assert not timing.must_hold(FaultScheduler((), log.times.faults_end_ns), set(), 20 * SECOND)
