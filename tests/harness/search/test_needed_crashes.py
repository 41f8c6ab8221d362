"""A failure that has always followed one crash makes chaos avoid that crash, and not every kill."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.config.plan import Plan, SparedCrashes
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.disk.crash_point_coverage import CoverageRecord, CrashAttempt, CrashCoverage, NodePhase
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.search.avoidance import collect_avoided
from splitbrain.harness.search.history import FailedCrashPoint, SearchHistory, SearchRunRecord, SearchTotals
from splitbrain.harness.search.history_file import save_tried_fault_counts
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.plans import steer_plan

PLAN = Plan(faults=("chaos",), nodes=3)
KILL = ConditionSet(faults=("kill",))
MARK = Failure("lost-update", KILL)
FIRST_START = [FailedCrashPoint(NodePhase.FIRST_START, point) for point in ("create journal", "sync journal")]
ONE_POINT = [FailedCrashPoint(phase, "rename snapshot") for phase in (NodePhase.LEADER, NodePhase.RESTART)]


def record_failures(crashes):
    history = SearchHistory()
    for number, crash in enumerate(crashes):
        observation = Observation(str(number), KILL, (Sighting(MARK, KILL),))
        history.add_run(SearchRunRecord(SearchTotals(), [], failed_point=crash, observation=observation))
    return history


def steer_cycle(crashes, plan=PLAN, known=(MARK,), **options):
    return [steer_plan(replace(plan, seed=seed), record_failures(crashes), known, {}, **options) for seed in range(3)]


@pytest.mark.parametrize(
    "crashes, spared",
    [(FIRST_START, SparedCrashes(first_start=True)), (ONE_POINT, SparedCrashes(points=("rename snapshot",)))],
)
def test_two_of_three_runs_do_without_only_that_crash(crashes, spared):
    plans = steer_cycle(crashes)
    assert [plan.spared_crashes for plan in plans].count(spared) == 2
    assert not any(plan.avoided for plan in plans)


@pytest.mark.parametrize("crashes", [[*FIRST_START, None], [*FIRST_START, *ONE_POINT]])
def test_kills_are_avoided_once_the_failure_has_shown_without_that_crash(crashes):
    plans = steer_cycle(crashes)
    assert [plan.avoided for plan in plans].count((("faults", "kill"),)) == 2
    assert {plan.spared_crashes for plan in plans} == {SparedCrashes()}


def test_named_crashes_stay_and_so_do_those_of_an_unmarked_failure_in_the_first_run_of_a_night():
    named = steer_cycle(FIRST_START, replace(PLAN, faults=("chaos", "crash")))
    opening = steer_cycle(FIRST_START, known=(), opens_night=True)
    assert {plan.spared_crashes for plan in (*named, *opening)} == {SparedCrashes()}


@pytest.mark.parametrize("spared", [(), ("rename snapshot",)])
def test_a_spared_point_is_not_chosen(spared):
    record, coverage = CoverageRecord(), CrashCoverage()
    record.add_attempt(CrashAttempt(NodePhase.LEADER, "kill before", None, ("rename snapshot",)))
    coverage.resume_from(record, spared=spared)
    choice = coverage.choose_next_crash([NodePhase.LEADER], ["kill before"])
    assert choice.method_at("rename snapshot") == (None if spared else "kill before")


@pytest.mark.slow
@pytest.mark.parametrize("is_spared", [False, True])
def test_a_real_run_spares_the_first_start(tmp_path, is_spared):
    plan = next(each for each in steer_cycle(FIRST_START) if each.spared_crashes.first_start == is_spared)
    plan = replace(PLAN, seed=plan.seed, seconds=10.0, rate=50.0, workloads=("register",), out=str(tmp_path))
    save_tried_fault_counts(plan, record_failures(FIRST_START))
    log = read_run_log(Path(run_plan(plan, SilentProgress(), report=False, known=[MARK]).run))
    assert any(visit.phase is NodePhase.FIRST_START for visit in log.faults.crash_visits) != is_spared
    assert any("a kill during the first start" in caveat for caveat in log.caveats) == is_spared


def test_a_run_that_spares_a_crash_vouches_for_no_failure_that_needs_a_kill():
    plans = steer_cycle(FIRST_START)
    assert {(plan.spared_crashes.first_start, collect_avoided(plan).faults) for plan in plans} == {
        (True, ("kill",)),
        (False, ()),
    }
