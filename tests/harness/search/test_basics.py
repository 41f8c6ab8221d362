"""A search opens with the basics, keeps them within its faults, and goes on until each has been played."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.faults.compound.records import find_invalid_compound_parameters
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.search.basics import BASIC_PARAMETER, MAX_TRIES, Basic, find_played_basics, list_all_basics
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import SearchHistory, SearchRunRecord, SearchTotals
from splitbrain.harness.search.history_file import load_tried_fault_counts
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.role_samples import SHARDS
from tests.support.source_tree import ROOT

PLAN = Plan(nodes=3, seconds=30.0, faults=("chaos",))
ADAPTER = ROOT / "tests/support/harness/yardstick/stuck_adapter.py"
ABSENCES = [Basic.FOLLOWER_OUT, Basic.LEADER_OUT]


def plan_opening(*exclusions, unavailable=(), **fields):
    plan = replace(PLAN, faults=("chaos", *exclusions), **fields)
    return plan_chaos_schedule(plan, SearchHistory(due_basics=list_all_basics()), unavailable)


def select_basics(faults):
    return {fault.parameters[BASIC_PARAMETER]: fault for fault in faults if BASIC_PARAMETER in fault.parameters}


@pytest.mark.parametrize("seed", range(3))
def test_a_follower_is_out_first_and_then_the_leader(seed):
    faults = plan_opening(seed=seed)
    assert list(select_basics(faults)) == list(Basic)
    assert [fault.parameters["steps"][1] for fault in faults[:2]] == ["kill follower n3", "kill leader n1"]
    assert not [problem for fault in faults[:2] for problem in find_invalid_compound_parameters(fault)]


def test_each_replicated_role_loses_its_own_nodes():
    faults = plan_opening(roles=SHARDS, nodes=sum(len(role.nodes) for role in SHARDS))
    absences = [fault for fault in faults if fault.parameters.get(BASIC_PARAMETER) == Basic.LEADER_OUT]
    expected = {f"kill leader {role.nodes[0]}" for role in SHARDS if role.has_leader}
    assert {fault.parameters["steps"][1] for fault in absences} == expected
    assert not [problem for fault in absences for problem in find_invalid_compound_parameters(fault)]


def test_only_the_due_basics_are_planned():
    assert not select_basics(plan_chaos_schedule(PLAN, SearchHistory()))
    assert list(select_basics(plan_chaos_schedule(PLAN, SearchHistory(due_basics={"transfer": 1})))) == ["transfer"]


@pytest.mark.parametrize(
    "exclusions, fields, step",
    [
        (("-kill",), {}, "cut leader n1"),
        (("-kill:leader",), {}, "cut leader n1"),
        (("-kill", "-partition"), {}, "pause leader n1"),
        ((), {"avoided": (("faults", "kill"),)}, "cut leader n1"),
        ((), {"has_leader": False}, "kill n1"),
    ],
)
def test_a_node_goes_out_in_a_way_that_the_run_allows(exclusions, fields, step):
    assert select_basics(plan_opening(*exclusions, **fields))[Basic.LEADER_OUT].parameters["steps"][1] == step


@pytest.mark.parametrize(
    "exclusions, unavailable, left_out",
    [
        (("-compound",), (), ABSENCES),
        (("-kill", "-partition", "-pause"), (), ABSENCES),
        (("-members",), ("snapshot",), [Basic.MEMBERS, Basic.SNAPSHOT]),
    ],
)
def test_basics_that_the_run_does_not_allow_are_left_out(exclusions, unavailable, left_out):
    assert select_basics(plan_opening(*exclusions, unavailable=unavailable)).keys() == set(Basic).difference(left_out)


def test_a_basic_stays_due_until_it_is_played_or_has_had_its_tries():
    history, run = SearchHistory(), SearchRunRecord(SearchTotals(), [])
    history.add_run(replace(run, opened_basics=list_all_basics(), played_basics={"follower-out": True}))
    for _ in range(MAX_TRIES):
        assert history.due_basics.keys() == set(Basic) - {Basic.FOLLOWER_OUT}
        history.add_run(replace(run, played_basics={"leader-out": False}))
    assert history.due_basics.keys() == set(Basic).difference(ABSENCES)
    history.add_run(replace(run, opened_basics=list_all_basics()))
    assert history.due_basics.keys() == set(Basic)


@pytest.mark.slow
def test_the_first_run_of_a_night_reports_a_stall_behind_a_missing_follower(tmp_path):
    plan = replace(
        PLAN, system=f"{ADAPTER}:Stuck", build="stalls-without-follower", seconds=10.0, rate=50.0, out=str(tmp_path)
    )
    plan = replace(plan, workloads=("register",), skip_adapter_check=True)
    result = run_plan(plan, SilentProgress(), report=False, opens_night=True, stops_at_anomaly=True)
    log = read_run_log(Path(result.run))
    assert not log.expected.stops_at_anomaly
    assert Basic.LEADER_OUT in load_tried_fault_counts(log.plan).due_basics
    log.machine.cpu_waits = []  # A busy machine would excuse the outage.
    findings = analyze_run(log).findings
    assert list(select_failures(findings)) == ["liveness/outage/without-follower"]
    assert find_played_basics(log, findings) == {Basic.FOLLOWER_OUT: True}
    assert find_played_basics(log, []) == {Basic.FOLLOWER_OUT: False}


@pytest.mark.slow
def test_a_correct_store_is_not_accused_by_the_basics(tmp_path):
    plan = replace(PLAN, seconds=15.0, rate=50.0, workloads=("register",), out=str(tmp_path))
    result = run_plan(plan, SilentProgress(), report=False, opens_search=True)
    assert not any(finding.is_store_failure for finding in result.findings)
    log = read_run_log(Path(result.run))
    assert list(select_basics(log.schedule)) == list(Basic)
    assert load_tried_fault_counts(log.plan).due_basics.get(Basic.FOLLOWER_OUT, 0) < MAX_TRIES
