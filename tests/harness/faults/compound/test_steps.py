"""Tests on real nodes that simple steps find a store that is stuck while a majority is up, and accuse no other."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.majorities import list_majority_periods
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.driver.demands import EARLY_CHECK, NOT_COMPARED
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.faults.compound.simple_steps import parse_step
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.text.rules import find_violated_rule
from splitbrain.harness.runner.run import run_plan, run_scenario
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND

pytestmark = pytest.mark.slow

ADAPTER = Path(__file__).parents[3] / "support/harness/yardstick/stuck_adapter.py"
NODES = ("n1", "n2", "n3")
PLAN = Plan(nodes=3, seconds=3.0, rate=50.0, concurrency=12, workloads=("register",), skip_adapter_check=True)
FAILOVER = ("write 1", "kill leader n1", "write 1")
MISSED_UPDATE = ("write 1", "kill follower n3", "write 1", "wait", "back n3", "check")


def play(folder, steps, build, *, adapter="Stuck", promise="yes"):
    plan = replace(PLAN, system=f"{ADAPTER}:{adapter}", build=build, options=(f"promise={promise}",))
    return play_plan(folder, steps, plan, SECOND)


def play_from_start(folder, steps):
    plan = replace(PLAN, system=str(ADAPTER.parents[1] / "neighborly_store.py"), workloads=("read-write",))
    return play_plan(folder, steps, replace(plan, has_leader=False), 0)


def play_plan(folder, steps, plan, at_ns):
    parameters = {"order": NODES, "seed": 1, "steps": steps, "is_quiet": True}
    fault = Fault("compound-1", "compound", "steps", ("all",), parameters, at_ns, 2 * SECOND)
    scenario = generate_scenario(replace(plan, faults=("compound",), scheduled_faults=(fault,), out=str(folder)))
    return read_run_log(Path(run_scenario(scenario, SilentProgress(), report=False).run))


def judge(log, **expected):
    analysis = analyze_run(replace(log, expected=replace(log.expected, **expected)))
    return {name: finding.outcome for name, finding in select_failures(analysis.findings).items()}, analysis.caveats


@pytest.fixture(scope="module")
def leaderless(tmp_path_factory):
    return play(tmp_path_factory.mktemp("leaderless"), FAILOVER, "needs-all-votes")


def test_outage_violates_the_promise_although_the_store_recovers_after_the_fault(leaderless):
    assert judge(leaderless)[0] == {"liveness/outage/without-leader": Outcome.VIOLATION}


def test_outage_states_the_timeout_that_it_has_missed(leaderless):
    (finding,) = select_failures(analyze_run(leaderless).findings).values()
    assert f"the recovery timeout is {leaderless.max_outage_ns / SECOND:g} s" in finding.evidence


@pytest.mark.parametrize(
    "expected, text",
    [
        ({"survives_minority_loss": False}, "the adapter denies"),
        ({"survives_minority_loss": None}, "set `survives_minority_loss`"),
        ({"survives_minority_loss": None, "served_absences": [f"{node} follower" for node in NODES]}, "set `survives"),
    ],
)
def test_outage_without_a_promise_is_a_caveat(leaderless, expected, text):
    failures, caveats = judge(leaderless, **expected)
    assert not failures
    assert any(caveat.startswith("outage: no update succeeded") and text in caveat for caveat in caveats)


def test_missing_only_the_default_timeout_is_no_violation(leaderless):
    log = replace(leaderless, recovery=replace(leaderless.recovery, declared_timeout_seconds=None))
    log.plan = replace(log.plan, recovery_seconds=4.0)
    assert judge(log)[0] == {"liveness/outage/without-leader": Outcome.INCONCLUSIVE}


def test_node_that_has_missed_one_update_must_catch_up_without_another(tmp_path):
    """A read goes through the log of this store, so it would end the lag too."""
    log = play(tmp_path, MISSED_UPDATE, "never-resends", adapter="StuckWithState")
    assert judge(log)[0] == {"replicas/lag": Outcome.VIOLATION}


@pytest.mark.thorough
def test_quiet_check_learns_that_all_nodes_serve_reads(tmp_path):
    log = play_from_start(tmp_path, ("write 1", "check", "kill n3", "check"))
    assert judge(log)[0] == {"liveness/outage/reads": Outcome.VIOLATION}
    run = read_run(next(tmp_path.glob("runs/2*")))
    story = tell_story(run)
    assert (story.nodes, story.incident.last_good.is_read) == (["n2"], True)
    assert [step.nodes for step in story.told_steps] == [("n3",)]
    assert "majority" in find_violated_rule(run.findings).statement


def test_check_before_all_nodes_have_served_reads_leaves_a_caveat(tmp_path):
    log = play_from_start(tmp_path, ("kill n3", "check", "back n3", "check"))
    failures, caveats = judge(log)
    assert not failures
    assert EARLY_CHECK in caveats


def test_step_that_the_adapter_cannot_play_fails_its_fault(tmp_path):
    analysis = analyze_run(play(tmp_path, ("write 1", "snapshot n1"), "correct"))
    assert analysis.outcome != Outcome.PASS
    assert "no method for the step `snapshot`" in str([*analysis.findings, *analysis.caveats])


def test_misspelled_maintenance_action_fails_its_fault(tmp_path):
    steps = ("write 1", "maintain n1 compact", "maintain n1 compcat")
    analysis = analyze_run(play(tmp_path, steps, "correct", adapter="StuckWithMaintenance"))
    assert analysis.outcome != Outcome.PASS
    assert "no maintenance action for the step `maintain n1 compcat`" in str([*analysis.findings, *analysis.caveats])


def test_given_steps_that_were_skipped_leave_a_caveat(tmp_path):
    steps = ("write 1", "back n2", "pause n1", "kill n1", "pause n2", "write 2", "back n1 n2", "write 3")
    failures, caveats = judge(play(tmp_path, steps, "correct"))
    assert not failures
    assert [each for each in caveats if "ruled out" in each] == [
        "not tested: the steps of compound-1 that the cluster's state ruled out: `back n2`, `kill n1` and `write 2`"
    ]


def test_transfer_without_a_leader_leaves_a_caveat(tmp_path):
    steps = ("write 1", "transfer n1", "pause n1", "pause n2", "pause n3", "transfer n2", "back n1 n2 n3", "write 1")
    caveats = analyze_run(play_plan(tmp_path, steps, PLAN, SECOND)).caveats
    assert "not tested: the steps of compound-1 that the cluster's state ruled out: `transfer n2`" in caveats


def test_check_of_unreadable_replicas_leaves_a_caveat(tmp_path):
    log = play(tmp_path, ("write 1", "check"), "correct", adapter="StuckWithUnreadableState")
    assert NOT_COMPARED in judge(log)[1]


def test_run_that_a_missed_demand_has_ended_is_no_pass(leaderless):
    log = replace(leaderless, expected=replace(leaderless.expected, survives_minority_loss=False))
    assert analyze_run(log).outcome == Outcome.INCONCLUSIVE


def test_correct_store_passes_and_states_its_failover(tmp_path):
    log = play(tmp_path, (*MISSED_UPDATE, *FAILOVER), "correct", adapter="StuckWithState")
    analysis = analyze_run(log)
    assert analysis.outcome == Outcome.PASS
    assert not any(each == EARLY_CHECK or "ruled out" in each for each in analysis.caveats)
    assert 0 < analysis.longest_pause_seconds < 4


@pytest.mark.thorough
def test_store_without_a_promise_is_not_waited_for(tmp_path):
    log = play(tmp_path, FAILOVER, "needs-all-votes", promise="no")
    assert not log.ending.missed_demand
    assert analyze_run(log).outcome == Outcome.PASS


@pytest.mark.thorough
def test_slow_store_may_take_longer_than_the_timeout_for_many_updates(tmp_path):
    log = play(tmp_path, ("kill follower n3", "write 12"), "slow-updates")
    assert not log.ending.missed_demand
    assert Outcome.VIOLATION not in judge(log)[0].values()


@pytest.mark.thorough
def test_random_steps_are_stored_for_a_replay(tmp_path):
    plan = replace(PLAN, seconds=10.0, faults=("compound:steps",), out=str(tmp_path))
    result = run_plan(plan, SilentProgress(), report=False)
    assert result.outcome == Outcome.PASS
    first = load_run_or_scenario_to_replay(tmp_path, result.run).scenario.faults[0]
    verbs = {parse_step(text, NODES).verb for text in first.parameters["steps"]}
    assert verbs > {"check", "write", "back"}


@pytest.mark.thorough
@pytest.mark.parametrize(
    "stops, marks, has_stopped",
    [(True, [], True), (True, ["value-from-nowhere"], True), (True, ["stale-read"], False), (False, [], False)],
)
def test_run_of_a_search_ends_at_its_first_unmarked_anomaly(tmp_path, stops, marks, has_stopped):
    plan = replace(
        PLAN, build="bug:follower-read-no-wait", seconds=20.0, rate=200.0, faults=("chaos",), out=str(tmp_path)
    )
    result = run_plan(plan, SilentProgress(), report=False, stops_at_anomaly=stops, known=list(map(Failure, marks)))
    assert (result.outcome, result.observation.has_stopped_early) == (Outcome.VIOLATION, has_stopped)


def test_node_that_a_move_removes_is_out_like_one_that_is_down(tmp_path):
    plan = Plan(
        cluster="sim", nodes=3, seconds=20.0, rate=30.0, faults=("compound:interrupted-join",), out=str(tmp_path)
    )
    log = read_run_log(Path(run_plan(plan, SilentProgress(), report=False).run))
    removals = [each for each in list_majority_periods(log) if each.describe().endswith("asked to leave the cluster")]
    assert any(each.is_clean and len(each.steps) == 1 for each in removals)
