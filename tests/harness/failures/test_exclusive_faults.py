"""Runs of a search on real nodes are repeated from their stored schedule, and shrunk to a single script."""

import ast
import json
import shutil
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.analysis.failure_signature import finding_signature
from splitbrain.harness.analysis.findings import Failure, Finding
from splitbrain.harness.campaigns.aggregate import CampaignResults
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.jobs import JobResult, to_seed_result
from splitbrain.harness.campaigns.known_failures import (
    KnownFailure,
    lookup_known_status,
    read_known_failures,
    write_known_failures,
)
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.regressions import add_regression
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import encode_scenario, generate_scenario
from splitbrain.harness.failures import replay, shrink_real
from splitbrain.harness.failures.bug_report import write_bug_report
from splitbrain.harness.failures.exclusive_faults import single_actions
from splitbrain.harness.failures.replay import load_replay_source
from splitbrain.harness.faults.describe_crash import crashes_from_parameters
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.sample_run_folder import SECOND, write_run_folder

PLAN = Plan(faults=("chaos",), seconds=6.0, rate=60.0, concurrency=20, seed=7, varied_options=("a=1", "b=2"))
FURTHER_CRASH = {"phase": "restart", "method": "power cut after", "point": "unlink meta"}


def crash(number, start_s, end_s, point=None):
    parameters = {"order": list(PLAN.node_ids), "survives": 5, "promote": True}
    if point:
        parameters |= {"phase": "leader", "method": "power cut before", "point": point, "again": [FURTHER_CRASH]}
    return Fault(f"crash-{number}", "crash", "power", ("one",), parameters, int(start_s * SECOND), int(end_s * SECOND))


# The wrong response of the recorded run comes at 5.1 s.
REACHED = (crash(1, 0.5, 2.0, "sync db"), crash(2, 2.0, 4.0, "sync wal"), crash(3, 4.5, 6.0, "rename snap"))
MISSED, SPARE = crash(4, 4.0, 4.5), crash(5, 5.3, 5.4)

ERROR = "\x1b[# panic " + "the log is damaged " * 15
LOGGED = Finding("violation", "log", ERROR, node="n1", evidence="n1 logged an error", at_ns=SECOND)
EXITED = Finding("violation", "exit", part=ERROR, node="n1", evidence="n1 could not start again")


@pytest.fixture(scope="module")
def failed(tmp_path_factory):
    folder = write_run_folder(tmp_path_factory.mktemp("search") / "run", violation=True, rate=60)
    facts = json.loads((folder / "run.json").read_text())
    facts |= {"plan": PLAN, "command": "splitbrain run --faults chaos --seed 7", "failure": {"check": "history"}}
    (folder / "run.json").write_bytes(msgspec.json.encode(facts))
    (folder / "schedule.json").write_bytes(msgspec.json.encode((*REACHED, MISSED, SPARE)))
    steps = [(MISSED, "requested", MISSED.at), (MISSED, "not-reached", MISSED.until)]
    for fault in REACHED:
        steps += [(fault, phase, fault.at) for phase in ("requested", "installed", "bitten")]
        steps.append((fault, "healed", fault.until))
    lines = [{"fault": fault.id, "family": "crash", "phase": phase, "t": at} for fault, phase, at in steps]
    (folder / "faults.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return folder


@pytest.fixture
def shrink(failed, tmp_path, monkeypatch):
    """Shrinks the run as if the store failed whenever `fails` says so. Returns the result and all scenarios run."""

    def call(fails, first=None, later=None):
        """`first` replaces the finding of the failed run, and `later` that of the further runs."""
        scenarios, files = [], read_run(failed)
        if first is not None:
            files.metadata["findings"], files.checks = msgspec.to_builtins([first]), []

        def run_scenario(scenario, *_, **__):
            scenarios.append(scenario)
            folder = tmp_path / f"run-{len(scenarios)}"
            folder.mkdir()
            findings = [later or files.findings[0]] if fails(scenario) else []
            record = make_run_result(scenario.plan, "violation" if findings else "pass", [])
            return replace(record, run=str(folder), findings=findings)

        monkeypatch.setattr(shrink_real, "run_scenario", run_scenario)
        monkeypatch.setattr(shrink_real, "read_run", lambda _: files)
        scenario = load_replay_source(tmp_path, str(failed)).scenario
        return shrink_real.shrink_real_run(scenario, failed, tmp_path / "trials", 3600.0, SilentProgress())[
            0
        ].scenario, scenarios

    return call


def points(scenario):
    return [fault.parameters["point"] for fault in scenario.faults]


def test_a_replay_has_the_faults_that_were_reached_and_time_for_slower_scripts(failed):
    scenario = load_replay_source(failed, str(failed)).scenario
    assert scenario.faults == REACHED
    assert scenario.operations is None
    _, faults_end_ns, planned_end_ns = scenario.periods
    assert faults_end_ns == planned_end_ns == 6.25 * SECOND, "the last start, and half of the two scripts before it"
    assert scenario.plan.end_ns > faults_end_ns


def test_a_replay_has_the_limits_that_the_faults_gave_to_the_nodes(tmp_path):
    plan = Plan(faults=("snapshot",))
    (tmp_path / "run.json").write_bytes(msgspec.json.encode({"plan": plan, "cluster": "local"}))
    (tmp_path / "schedule.json").write_text("[]")
    limits = load_replay_source(tmp_path, str(tmp_path)).scenario.conditions.limits
    assert limits == generate_scenario(plan).conditions.limits != generate_scenario(Plan()).conditions.limits


@pytest.mark.slow
def test_the_built_in_store_repeats_crash_points_on_real_nodes(failed, tmp_path, monkeypatch):
    clusters = []

    def run_scenario(scenario, *_, **__):
        clusters.append(scenario.plan.cluster)
        return make_run_result(scenario.plan, "pass", ["fine"])

    monkeypatch.setattr(replay, "run_scenario", run_scenario)
    assert run_command_line(["replay", str(failed), "--out", str(tmp_path)]) == 0
    assert clusters == ["local"]


def test_a_run_of_a_search_is_kept_with_its_schedule_and_not_as_a_seed(failed, tmp_path):
    assert add_regression(failed, tmp_path / "regressions.toml").startswith("[[scenario]]")
    assert load_replay_source(tmp_path, str(tmp_path / "run.json")).scenario.faults == REACHED


def test_a_campaign_names_the_replay_of_a_failed_search(failed):
    record = make_run_result(PLAN, "violation", ["stale"], "splitbrain run --faults chaos --seed 7")
    record = replace(record, run=str(failed), findings=read_run(failed).findings)
    findings = CampaignResults((Cell(PLAN, 1),), failed.parent)
    findings.add_job_result(JobResult(0, 0, record, [to_seed_result(record)]))
    (group,) = findings.group_failures()
    assert group.best_bucket.example.command.endswith(f" replay {failed} --cluster local")


@pytest.mark.slow
def test_the_last_script_before_the_failure_is_tried_first_alone_and_early(shrink, failed, tmp_path):
    result, tried = shrink(lambda scenario: "rename snap" in points(scenario))
    assert [(fault.id, fault.at) for fault in tried[0].faults] == [("crash-3", shrink_real.LEAD)]
    assert tried[0].faults[0].until < shrink_real.LEAD + SECOND, (
        "what the script did after the failure takes no planned time"
    )
    (fault,) = result.faults
    assert [fault.parameters[name] for name in ("again", "promote", "survives")] == [[], False, 0]
    assert (result.operations, result.plan.rate) == (None, PLAN.rate), "the script needs the load"
    test = next(write_bug_report(result, failed, tmp_path / "bug").glob("test_*.py"))
    assert "# crash: power cut before `rename snap`" in test.read_text()


def test_an_earlier_script_is_tried_alone_before_several_together(shrink):
    result, tried = shrink(lambda scenario: "sync wal" in points(scenario))
    assert points(result) == ["sync wal"]
    assert max(len(scenario.faults) for scenario in tried) == 1


def test_the_fault_under_which_an_update_was_lost_is_tried_early(shrink, monkeypatch):
    monkeypatch.setattr(shrink_real, "when", lambda _: (SECOND, 5 * SECOND))
    monkeypatch.setattr(shrink_real, "NEAREST", 1)
    _, tried = shrink(lambda scenario: "sync db" in points(scenario))
    first, second, *_ = dict.fromkeys(tuple(points(scenario)) for scenario in tried)
    assert (first, second) == (("rename snap",), ("sync db",))
    assert len([scenario for scenario in tried if points(scenario) == ["rename snap"]]) == 2, "it was tried only once"


def test_a_further_crash_is_tried_alone(shrink):
    result, _ = shrink(lambda scenario: "unlink meta" in str(scenario.faults))
    (fault,) = result.faults
    assert crashes_from_parameters(fault.parameters) == crashes_from_parameters(FURTHER_CRASH)


def test_a_further_crash_stays_if_the_failure_needs_it(shrink):
    result, _ = shrink(lambda scenario: any(fault.parameters["again"] for fault in scenario.faults))
    (fault,) = result.faults
    assert (fault.parameters["again"], fault.parameters["promote"]) == ([FURTHER_CRASH], False)


def test_only_the_varied_settings_that_the_failure_needs_stay(shrink):
    result, tried = shrink(lambda scenario: bool(scenario.faults) and "b=2" in scenario.plan.varied_options)
    assert tried[0].plan.varied_options == PLAN.varied_options
    assert (result.plan.varied_options, result.story[0]) == (("b=2",), "settings: b=2")


def test_a_given_schedule_brings_the_varied_settings_of_its_run(failed):
    assert replay.plan_with_schedule_file(Plan(options=("a=3",)), str(failed)).varied_options == ("b=2",)
    assert replay.plan_with_schedule_file(Plan(system="etcd"), str(failed)).varied_options == ()


def test_maintenance_is_tried_with_one_action_at_a_time():
    fault = Fault("maintenance-1", "maintenance", "all", ("all",), {"order": ["n1"]}, 0, 1)
    first, second = single_actions(fault, ["compact", "defragment"])
    assert (first.parameters["action"], second.parameters["action"]) == ("compact", "defragment")
    assert not list(single_actions(first, ["compact", "defragment"]))


def test_a_logged_error_points_to_the_script_of_its_time_and_may_recur_as_an_exit(shrink):
    result, tried = shrink(lambda scenario: "sync db" in points(scenario), LOGGED, EXITED)
    assert points(tried[0]) == points(result) == ["sync db"]
    assert result.recurs == (shrink_real.MEASURED, shrink_real.MEASURED)


def test_candidates_wait_less_for_a_node_with_the_known_error_but_the_result_does_not(shrink):
    result, tried = shrink(lambda scenario: bool(scenario.faults), EXITED)
    assert tried[0].plan.recovery_seconds < PLAN.recovery_seconds
    measured = tried[-shrink_real.MEASURED :]
    assert {scenario.plan.recovery_seconds for scenario in (*measured, result)} == {PLAN.recovery_seconds}


def test_a_replay_counts_an_exit_with_the_logged_error_as_the_same_failure(failed, tmp_path, monkeypatch):
    findings = iter([EXITED, replace(EXITED, part="another error")])

    def run_scenario(scenario, *_, **__):
        record = make_run_result(scenario.plan, "violation", ["n1 ended"])
        return replace(record, findings=[next(findings)], failure=Failure("exit"))

    monkeypatch.setattr(replay, "run_scenario", run_scenario)
    original = load_replay_source(failed, str(failed))
    original = replace(original, scenario=replace(original.scenario, failure=Failure("log", ERROR)))
    recurrence = replay.replay_on_real_cluster(original, "local", 2, tmp_path, "", SilentProgress(), [])
    assert (recurrence.same, recurrence.another) == (1, 1)


@pytest.mark.slow
def test_a_long_error_with_control_characters_can_be_reported_kept_and_known(failed, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run = shutil.copytree(failed, tmp_path / "run")
    facts = json.loads((run / "run.json").read_text()) | {"findings": [LOGGED], "failure": Failure("log", ERROR)}
    (run / "run.json").write_bytes(msgspec.json.encode(facts))
    folder = write_bug_report(load_replay_source(run, str(run)).scenario, run, None)
    ast.parse(next(folder.glob("test_*.py")).read_text())
    add_regression(folder, Path("regressions.toml"))
    assert read_campaign(Path("regressions.toml")).scenario
    write_known_failures(Path("known.toml"), [KnownFailure(f"store: {finding_signature(LOGGED)}")])
    assert (
        lookup_known_status(read_known_failures(Path("known.toml")), f"store: {finding_signature(LOGGED)}", "store")
        == "known"
    )


def test_a_script_that_needs_an_older_store_keeps_its_time(shrink):
    result, _ = shrink(lambda scenario: any(fault.at > 4 * SECOND for fault in scenario.faults))
    assert [(fault.id, fault.at) for fault in result.faults] == [("crash-3", 4.5 * SECOND)]


def test_scripts_move_together_when_those_between_them_are_gone(failed):
    scenario = load_replay_source(failed, str(failed)).scenario
    short = shrink_real.build_short_scenario(scenario, [crash(1, 3, 5), crash(2, 20, 22)], 21 * SECOND)
    assert [(fault.at / SECOND, fault.until / SECOND) for fault in short.faults] == [(1.5, 3.5), (5.0, 7.0)]
    assert short.plan.seconds < 10


@pytest.mark.parametrize("restarted", [True, False])
def test_a_test_says_that_its_crash_point_was_never_reached(failed, tmp_path, monkeypatch, restarted):
    def run_scenario(scenario, *_, **__):
        step = {"fault": "crash-1", "phase": "bitten" if restarted else "not-reached", "evidence": {}}
        Path(tmp_path, "faults.jsonl").write_text(f"{json.dumps(step)}\n")
        return replace(make_run_result(scenario.plan, "inconclusive", ["x"]), run=str(tmp_path), operations={"ok": 9})

    monkeypatch.setattr(replay, "run_scenario", run_scenario)
    file = tmp_path / "scenario.json"
    file.write_bytes(encode_scenario(replace(load_replay_source(failed, str(failed)).scenario, faults=REACHED[:1])))
    message = "no node came to `sync db`"
    with pytest.warns(UserWarning, match=message) if restarted else pytest.raises(AssertionError, match=message):
        replay.assert_scenario_passes(file, 2, tmp_path)
