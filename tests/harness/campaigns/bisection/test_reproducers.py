"""Tests what makes the runs of a bisection short."""

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.reproducers import (
    FreshSeeds,
    RealReplays,
    cut_scenario,
    delete_runs_without_failure,
)
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import ADAPTER_CHECK_SKIPPED_WARNING
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_campaign import STALE_FOLLOWER_READ, make_result_with_findings
from tests.support.harness.scripted_bisection import LOST, make_run

TARGET = BisectedFailure(Failure(LOST))
SCENARIO = replace(generate_scenario(Plan(faults=("partition", "kill"), seconds=30)), operations=())


def fail_at(seconds):
    run = make_run(LOST)
    return replace(run, findings=[replace(run.findings[0], at_ns=seconds and seconds * SECOND)])


def plan_after(*runs, scenario=SCENARIO, is_cut=True):
    reproducer = RealReplays("replay", scenario, keeps_passes=True)
    for run in runs:
        reproducer.learn(TARGET.find_time_ns(run), is_complete=TARGET.is_checked_by(run))
    return reproducer.make_plan("abc", is_cut=is_cut)


def test_runs_stop_at_a_violation_until_another_failure_has_stopped_one():
    assert plan_after(make_run(), fail_at(20)).stop_at_violation
    stopped = replace(make_run("stale-read"), operations={"ok": 0})
    assert not plan_after(stopped, make_run()).stop_at_violation


@pytest.mark.parametrize(
    "times, seconds",
    [((4, 8, 6), 12), ((4,), 14), ((4, 8), 18), ((9,), 30), ((4, 8, 25), 30), ((4, 8, None), 30), ((4, 4, 4, 6), 10)],
)
def test_replays_are_cut_closer_the_more_have_all_failed_early(times, seconds):
    assert plan_after(*map(fail_at, times)).seconds == seconds


def test_replay_that_must_not_be_cut_is_whole():
    assert plan_after(*map(fail_at, (4, 4, 4)), is_cut=False).seconds == 30


def test_cut_scenario_requires_only_the_faults_that_it_has():
    assert (cut_scenario(SCENARIO, 2).plan.faults, cut_scenario(SCENARIO, 29).plan.faults) == (
        (),
        ("partition", "kill"),
    )


def test_fresh_seeds_choose_their_own_crash_points():
    crash = Fault("crash-1", "crash", "kill", ("n1",), {"phase": "serving", "point": "unlink a", "method": "x"}, 1, 2)
    (fault,) = FreshSeeds(Plan(scheduled_faults=(crash,))).plan.scheduled_faults
    assert fault.parameters == {"phase": "serving"}


def test_scenario_without_recorded_operations_is_not_cut():
    assert plan_after(*map(fail_at, (4, 4, 4)), scenario=replace(SCENARIO, operations=None)).seconds == 30


def test_cut_keeps_the_earlier_faults_as_they_were():
    cut = cut_scenario(SCENARIO, 12)
    assert 0 < len(cut.faults) < len(SCENARIO.faults)
    assert cut.faults[0] == SCENARIO.faults[0]
    assert all(fault.until <= cut.plan.faults_end_ns for fault in cut.faults if isinstance(fault.until, int))


def test_adapter_is_not_checked_again():
    reproducer = RealReplays("replay", SCENARIO, keeps_passes=True)
    assert reproducer.make_plan("abc").skip_adapter_check
    assert "request" not in ADAPTER_CHECK_SKIPPED_WARNING  # These runs show it, although the user has made none.


def test_only_runs_without_a_failure_are_deleted(tmp_path):
    for name in ("passed", "failed"):
        (tmp_path / name).mkdir()
    runs = [replace(make_run(), run=str(tmp_path / "passed")), replace(make_run("x"), run=str(tmp_path / "failed"))]
    delete_runs_without_failure(runs)
    assert [path.name for path in tmp_path.iterdir()] == ["failed"]


@pytest.mark.parametrize("role, seconds", [("deposed-leader", 28), ("follower", 3)])
def test_failure_dates_from_a_read_in_its_own_role_so_that_no_cut_comes_before_it(role, seconds):
    first = replace(STALE_FOLLOWER_READ, role=role, at_ns=3 * SECOND)
    later = replace(STALE_FOLLOWER_READ, role="follower", at_ns=28 * SECOND, link="same-signature")
    explained = replace(later, at_ns=9 * SECOND, link="same-key")
    run = replace(make_result_with_findings(Plan(), first), symptoms=(explained, later))
    assert BisectedFailure(Failure("stale-read/follower")).find_time_ns(run) == seconds * SECOND
