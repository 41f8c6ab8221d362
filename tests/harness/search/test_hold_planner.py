"""Tests that chaos plans holds without crowding out the other faults, and remembers their places."""

import msgspec
import pytest

from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.fault_timing import FaultTiming
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES, can_faults_overlap
from splitbrain.harness.holds.place_coverage import PlaceCounts, Situation
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.coverage.summary import format_fault_coverage_lines
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.fault_coverage import summarize_fault_coverage
from splitbrain.harness.search.history import SearchHistory, SearchRunRecord, SearchTotals

MATURE = SearchHistory(totals=SearchTotals(runs=1, seconds=600))


def make_plan(*names, seconds=600.0, **fields):
    return Plan(nodes=3, faults=("chaos", *names), seconds=seconds, **fields)


def list_hold_kinds(plan):
    return {fault.kind for fault in plan_chaos_schedule(plan, MATURE) if fault.family == "hold"}


def test_new_search_has_holds_but_the_same_other_faults():
    hold_count = 0
    for seed in range(10):
        plan = make_plan(seconds=30.0, seed=seed)
        faults = plan_chaos_schedule(plan, SearchHistory())
        others = tuple(fault for fault in faults if fault.family != "hold")
        assert others == plan_chaos_schedule(plan, SearchHistory(), ["hold"])
        hold_count += len(faults) - len(others)
        script_starts = {fault.at for fault in others if fault.family in {"crash", "compound"}}
        assert script_starts.isdisjoint(fault.at for fault in faults if fault.family == "hold")
    assert hold_count


def test_mature_search_holds_threads_during_maintenance_snapshots_and_failovers():
    faults = plan_chaos_schedule(make_plan(seconds=2000.0), MATURE)
    holds = [fault for fault in faults if fault.family == "hold"]
    pairs = [(hold, other) for hold in holds for other in faults if hold.at <= other.at < hold.until]
    assert {"maintenance", "snapshot", "partition", "crash", "compound"} <= {other.family for _, other in pairs}
    assert all(can_faults_overlap(*pair) for pair in pairs)


def test_holds_last_as_long_as_the_crash_that_they_accompany_and_the_next_fault_waits():
    hold, crash = (Fault(name, name, kind, (), {}, 0, 10) for name, kind in (("hold", "resume"), ("crash", "kill")))
    log = create_empty_run_log(make_plan(), (hold, crash))
    timing = FaultTiming(log, 100, is_replay=False)
    log.faults.steps.append(FaultProgress("crash", FaultPhase.REQUESTED, 0))
    assert timing.fault_to_prolong("hold", 10) == hold
    assert not can_faults_overlap(hold, Fault("next", "kill", "kill", (), {}, 11, 20))
    log.faults.steps.append(FaultProgress("crash", FaultPhase.NOT_REACHED, 15))
    assert timing.fault_to_prolong("hold", 20) is None


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "plan, kinds",
    [
        (make_plan(), {"resume", "kill"}),
        (make_plan("-kill"), {"resume"}),
        (make_plan("-hold:kill"), {"resume"}),
        (make_plan(avoided=(("faults", "restart"),)), {"resume"}),
        (make_plan(avoided=(("faults", "hold"),)), set()),
        (make_plan("-pause"), set()),
        (make_plan("-pause", "hold:kill"), {"kill"}),
    ],
)
def test_holds_respect_what_the_run_does_without(plan, kinds):
    assert list_hold_kinds(plan) == kinds


def test_overdue_faults_do_not_keep_holds_away():
    history = SearchHistory(totals=SearchTotals(runs=10, seconds=600))
    for seed in range(5):
        faults = plan_chaos_schedule(make_plan(seconds=60.0, seed=seed), history)
        assert "hold" in {fault.family for fault in faults[:10]}


def test_holds_get_all_the_time_if_nothing_else_is_allowed():
    others = [name for name in SCHEDULABLE_TYPES if name != "hold"]
    faults = plan_chaos_schedule(make_plan(seconds=30.0), SearchHistory(), others)
    assert len(faults) >= 4


def test_coverage_counts_the_places_of_all_runs_on_one_build():
    history = SearchHistory()
    for fingerprint, places in (
        ("old", PlaceCounts({Situation.LEADER: {"gone+0x1": 9}})),
        ("new", PlaceCounts({Situation.LEADER: {"a+0x1": 2, "b+0x1": 0}})),
        ("new", PlaceCounts({Situation.LEADER: {"a+0x1": 1}, Situation.KILL: {"a+0x1": 0, "c+0x0": 1}})),
    ):
        run = SearchRunRecord(SearchTotals(runs=1), [], fingerprint=fingerprint, places=places)
        history.add_run(run)
        history = msgspec.json.decode(msgspec.json.encode(history), type=SearchHistory)
    lines = format_fault_coverage_lines(summarize_fault_coverage(make_plan(), history, run, {}), [])
    assert "places for holds: 3 reached, 2 held, 1 with a kill (4 holds)" in lines


def test_coverage_says_why_holds_were_left_out():
    run = SearchRunRecord(SearchTotals(runs=1), [])
    coverage = summarize_fault_coverage(make_plan(), SearchHistory(), run, {"hold": "it is not a Go program"})
    assert "hold faults do not work here: it is not a Go program" in format_fault_coverage_lines(coverage, [])
