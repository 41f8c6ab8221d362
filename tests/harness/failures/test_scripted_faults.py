"""Tests that runs with exclusive faults are replayed from their stored schedule, and shrunk to a single fault."""

import ast
import json
import shutil
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.jobs import JobResult, summarize_run_for_campaign
from splitbrain.harness.campaigns.known_failures import read_known_failures, write_known_failures
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.regressions import save_failure_as_regression_test
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.driver.scenario import encode_scenario, generate_scenario, unroll_rounds
from splitbrain.harness.failures import replay
from splitbrain.harness.failures.bug_report import write_bug_report
from splitbrain.harness.failures.episodes import (
    LOAD_BEFORE_FAULTS_NS,
)
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.schedule_file import load_fault_schedule_into_plan
from splitbrain.harness.failures.scripted_faults import split_maintenance_fault_by_action
from splitbrain.harness.failures.shrink import real
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.crashes.records import parse_crashes_from_fault_parameters
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_campaign import SHALLOW, find_mark_status, make_result_with_findings
from tests.support.harness.sample_run_folder import write_run_folder

PLAN = Plan(faults=("chaos",), seconds=6.0, rate=60.0, concurrency=20, seed=7, varied_options=("a=1", "b=2"))
LATER_CRASH = {"phase": "restart", "method": "power cut after", "point": "unlink meta"}


def make_crash(number, start_s, end_s, point=None):
    parameters = {"order": list(PLAN.node_ids), "survives": 5, "promote": True}
    if point:
        parameters |= {"phase": "leader", "method": "power cut before", "point": point, "again": [LATER_CRASH]}
    return Fault(f"crash-{number}", "crash", "power", ("one",), parameters, int(start_s * SECOND), int(end_s * SECOND))


# The wrong response of the recorded run comes at 5.1 s.
REACHED_FAULTS = (
    make_crash(1, 0.5, 2.0, "sync db"),
    make_crash(2, 2.0, 4.0, "sync wal"),
    make_crash(3, 4.5, 6.0, "rename snap"),
)
MISSED_FAULT, UNSTARTED_FAULT = make_crash(4, 4.0, 4.5), make_crash(5, 5.3, 5.4)

ERROR = "\x1b[# panic " + "the log is damaged " * 15
LOGGED_ERROR = Finding(Outcome.VIOLATION, Check.LOG, ERROR, node="n1", evidence="n1 logged an error", at_ns=SECOND)
EXIT_WITH_ERROR = Finding(Outcome.VIOLATION, Check.EXIT, part=ERROR, node="n1", evidence="n1 could not start again")


@pytest.fixture(scope="module")
def failed_run(tmp_path_factory):
    folder = write_run_folder(tmp_path_factory.mktemp("search") / "run", violation=True, rate=60)
    metadata = json.loads((folder / "run.json").read_text())
    metadata |= {"plan": PLAN, "command": "splitbrain run --faults chaos --seed 7", "failure": {"check": "history"}}
    (folder / "run.json").write_bytes(msgspec.json.encode(metadata))
    (folder / "schedule.json").write_bytes(msgspec.json.encode((*REACHED_FAULTS, MISSED_FAULT, UNSTARTED_FAULT)))
    steps = [
        (MISSED_FAULT, FaultPhase.REQUESTED, MISSED_FAULT.at),
        (MISSED_FAULT, FaultPhase.NOT_REACHED, MISSED_FAULT.until),
    ]
    for fault in REACHED_FAULTS:
        steps += [
            (fault, phase, fault.at) for phase in (FaultPhase.REQUESTED, FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT)
        ]
        steps.append((fault, FaultPhase.HEALED, fault.until))
    lines = [{"fault": fault.id, "family": "crash", "phase": phase, "t": at} for fault, phase, at in steps]
    (folder / "faults.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return folder


@pytest.fixture
def shrink_with_fake_store(failed_run, tmp_path, monkeypatch):
    """Shrinks the run as if the store failed whenever `fails` is true. Returns the result and all tried scenarios."""

    def run_shrinker(fails, first=None, later=None):
        """Runs the shrinker. `first` replaces the finding of the original run, and `later` that of the new runs."""
        scenarios, files = [], read_run(failed_run)
        if first is not None:
            files.stored.findings, files.checks = [first], []

        def run_scenario(scenario, *_, **__):
            scenarios.append(scenario)
            folder = tmp_path / f"run-{len(scenarios)}"
            folder.mkdir()
            findings = [later or files.findings[0]] if fails(scenario) else []
            run_result = make_run_result(scenario.plan, Outcome.VIOLATION if findings else Outcome.PASS, [])
            return replace(run_result, run=str(folder), findings=findings)

        monkeypatch.setattr(real, "run_scenario", run_scenario)
        monkeypatch.setattr(real, "write_experiment", lambda *_: None)
        monkeypatch.setattr(real, "read_run", lambda _: files)
        scenario = load_run_or_scenario_to_replay(tmp_path, str(failed_run)).scenario
        result, _ = real.shrink_real_cluster_run(scenario, failed_run, tmp_path / "scratch", 3600.0, SilentProgress())
        return result.scenario, scenarios

    return run_shrinker


def crash_points_of(scenario):
    return [fault.parameters["point"] for fault in scenario.faults]


def test_replay_keeps_the_reached_faults_and_adds_time_for_slower_ones(failed_run):
    scenario = load_run_or_scenario_to_replay(failed_run, str(failed_run)).scenario
    assert scenario.faults == REACHED_FAULTS
    assert scenario.operations is None
    _, faults_end_ns, planned_end_ns = scenario.periods
    assert faults_end_ns == planned_end_ns == 6.25 * SECOND, "the last start plus half of the two earlier faults"
    assert scenario.plan.end_ns > faults_end_ns


def test_replay_restores_the_node_limits_that_the_faults_need(tmp_path):
    plan = Plan(faults=("snapshot",))
    (tmp_path / "run.json").write_bytes(msgspec.json.encode({"plan": plan, "cluster": "local"}))
    (tmp_path / "schedule.json").write_text("[]")
    limits = load_run_or_scenario_to_replay(tmp_path, str(tmp_path)).scenario.conditions.limits
    assert limits == generate_scenario(plan).conditions.limits != generate_scenario(Plan()).conditions.limits


@pytest.mark.slow
def test_builtin_store_with_crash_points_is_replayed_on_real_nodes(failed_run, tmp_path, monkeypatch):
    clusters = []

    def run_scenario(scenario, *_, **__):
        clusters.append(scenario.plan.cluster)
        return make_run_result(scenario.plan, Outcome.PASS, ["fine"])

    monkeypatch.setattr(replay, "run_scenario", run_scenario)
    assert run_command_line(["replay", str(failed_run), "--out", str(tmp_path)]) == 0
    assert clusters == ["local"]


def test_search_run_becomes_a_regression_with_its_schedule_instead_of_its_seed(failed_run, tmp_path):
    assert save_failure_as_regression_test(failed_run, tmp_path / "regressions.toml").startswith("[[scenario]]")
    assert load_run_or_scenario_to_replay(tmp_path, str(tmp_path / "run.json")).scenario.faults == REACHED_FAULTS


def test_campaign_prints_a_replay_command_for_a_failed_search_run(failed_run):
    run_result = make_run_result(PLAN, Outcome.VIOLATION, ["stale"], "splitbrain run --faults chaos --seed 7")
    run_result = replace(run_result, run=str(failed_run), findings=read_run(failed_run).findings)
    findings = CampaignResults((Cell(PLAN, 1),), failed_run.parent)
    findings.add_job_result(JobResult(0, 0, run_result, [summarize_run_for_campaign(run_result)]))
    (group,) = findings.group_failures()
    assert group.best_bucket.example.command.endswith(f" replay {failed_run} --cluster local --budget 2m")


@pytest.mark.slow
def test_last_exclusive_fault_before_the_violation_is_tried_first_alone_and_early(
    shrink_with_fake_store, failed_run, tmp_path
):
    result, tried = shrink_with_fake_store(lambda scenario: "rename snap" in crash_points_of(scenario))
    assert [(fault.id, fault.at) for fault in tried[0].faults] == [("crash-3", LOAD_BEFORE_FAULTS_NS)]
    assert tried[0].faults[0].until < LOAD_BEFORE_FAULTS_NS + SECOND, (
        "no time is planned for the part of the fault after the violation"
    )
    (fault,) = result.faults
    assert [fault.parameters[name] for name in ("again", "promote", "survives")] == [[], False, 0]
    assert (result.operations, result.plan.rate) == (None, PLAN.rate), "an exclusive fault needs the load"
    test = next(write_bug_report(result, failed_run, tmp_path / "bug").glob("test_*.py"))
    assert "# crash: power cut before `rename snap`" in test.read_text()


def test_earlier_exclusive_fault_is_found(shrink_with_fake_store):
    result, _ = shrink_with_fake_store(lambda scenario: "sync wal" in crash_points_of(scenario))
    assert crash_points_of(result) == ["sync wal"]


def test_stale_read_without_faults_does_not_remove_the_fault_of_a_possible_loss(shrink_with_fake_store):
    undecided = Finding(Outcome.VIOLATION, Check.HISTORY, "stale-or-lost", subject="register", at_ns=5 * SECOND)
    result, _ = shrink_with_fake_store(lambda _: True, undecided, replace(undecided, rule="stale-read"))
    assert len(result.faults) == 1


def test_two_episodes_stay_if_the_failure_needs_both(shrink_with_fake_store):
    result, _ = shrink_with_fake_store(lambda scenario: {"sync db", "rename snap"} <= set(crash_points_of(scenario)))
    assert crash_points_of(result) == ["sync db", "rename snap"]


def test_later_crash_of_a_series_is_tried_alone(shrink_with_fake_store):
    result, _ = shrink_with_fake_store(lambda scenario: "unlink meta" in str(scenario.faults))
    (fault,) = result.faults
    assert parse_crashes_from_fault_parameters(fault.parameters) == parse_crashes_from_fault_parameters(LATER_CRASH)


def test_later_crash_of_a_series_stays_if_the_failure_needs_it(shrink_with_fake_store):
    result, _ = shrink_with_fake_store(lambda scenario: any(fault.parameters["again"] for fault in scenario.faults))
    (fault,) = result.faults
    assert (fault.parameters["again"], fault.parameters["promote"]) == ([LATER_CRASH], False)


def test_only_the_varied_settings_that_the_failure_needs_stay(shrink_with_fake_store):
    result, tried = shrink_with_fake_store(
        lambda scenario: bool(scenario.faults) and "b=2" in scenario.plan.varied_options
    )
    assert tried[0].plan.varied_options == PLAN.varied_options
    assert (result.plan.varied_options, result.summary[0]) == (("b=2",), "settings: b=2")


def test_schedule_from_a_run_folder_brings_the_varied_settings_of_that_run(failed_run):
    assert load_fault_schedule_into_plan(Plan(options=("a=3",)), str(failed_run)).varied_options == ("b=2",)
    assert load_fault_schedule_into_plan(Plan(system="etcd"), str(failed_run)).varied_options == ()


def test_maintenance_is_tried_with_one_action_at_a_time():
    fault = Fault("maintenance-1", "maintenance", "all", ("all",), {"order": ["n1"]}, 0, 1)
    first, second = split_maintenance_fault_by_action(fault, ["compact", "defragment"])
    assert (first.parameters["action"], second.parameters["action"]) == ("compact", "defragment")
    assert not list(split_maintenance_fault_by_action(first, ["compact", "defragment"]))


def test_logged_error_points_to_the_fault_of_its_time_and_may_recur_as_an_exit(shrink_with_fake_store):
    result, tried = shrink_with_fake_store(
        lambda scenario: "sync db" in crash_points_of(scenario), LOGGED_ERROR, EXIT_WITH_ERROR
    )
    assert crash_points_of(tried[0]) == crash_points_of(result) == ["sync db"]
    assert result.recurrence == (
        real.MEASUREMENT_RUNS,
        real.MEASUREMENT_RUNS,
    )


def test_candidates_wait_less_for_a_node_with_the_known_error_but_the_result_does_not(shrink_with_fake_store):
    result, tried = shrink_with_fake_store(lambda scenario: bool(scenario.faults), EXIT_WITH_ERROR)
    assert tried[0].plan.recovery_seconds < PLAN.recovery_seconds
    measured = tried[-real.MEASUREMENT_RUNS :]
    assert {scenario.plan.recovery_seconds for scenario in (*measured, result)} == {PLAN.recovery_seconds}


def test_a_replay_counts_an_exit_with_the_logged_error_as_the_same_failure(failed_run, tmp_path, monkeypatch):
    findings = iter([EXIT_WITH_ERROR, replace(EXIT_WITH_ERROR, part="another error")])

    def run_scenario(scenario, *_, **__):
        run_result = make_run_result(scenario.plan, Outcome.VIOLATION, ["n1 ended"])
        return replace(run_result, findings=[next(findings)], failure=FailedCheck(Check.EXIT))

    monkeypatch.setattr(replay, "run_scenario", run_scenario)
    source = load_run_or_scenario_to_replay(failed_run, str(failed_run))
    scenario = replace(source.scenario, failure=FailedCheck(Check.LOG, ERROR), signature="")
    source = replace(source, scenario_path=tmp_path / "shrunk.json", scenario=scenario)
    recurrence = replay.replay_on_real_cluster(source, "local", 2, tmp_path, "", SilentProgress(), [])
    assert (recurrence.same, recurrence.another) == (1, 1)


@pytest.mark.slow
def test_long_error_with_control_characters_works_in_reports_regressions_and_known_failures(
    failed_run, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    run = shutil.copytree(failed_run, tmp_path / "run")
    metadata = json.loads((run / "run.json").read_text()) | {
        "findings": [LOGGED_ERROR],
        "failure": FailedCheck(Check.LOG, ERROR),
    }
    (run / "run.json").write_bytes(msgspec.json.encode(metadata))
    folder = write_bug_report(load_run_or_scenario_to_replay(run, str(run)).scenario, run, None)
    ast.parse(next(folder.glob("test_*.py")).read_text())
    save_failure_as_regression_test(folder, Path("regressions.toml"))
    assert read_campaign(Path("regressions.toml")).scenario
    write_known_failures(Path("known.toml"), [KnownFailure(f"store: {compute_finding_signature(LOGGED_ERROR)}")])
    assert (
        find_mark_status(
            read_known_failures(Path("known.toml")), f"store: {compute_finding_signature(LOGGED_ERROR)}", "store"
        )
        == "known"
    )


def test_rounds_stay_if_the_failure_needs_a_store_with_more_history(shrink_with_fake_store):
    result, _ = shrink_with_fake_store(lambda scenario: len(unroll_rounds(scenario).faults) > 2)
    assert len(result.faults) == 1
    assert "the faults repeat every 1.6 s" in result.summary


@pytest.mark.parametrize("has_taken_effect", [True, False])
def test_replay_fixture_reports_a_crash_point_that_was_never_reached(
    failed_run, tmp_path, monkeypatch, has_taken_effect
):
    def run_scenario(scenario, *_, **__):
        step = {
            "fault": "crash-1",
            "phase": FaultPhase.TOOK_EFFECT if has_taken_effect else FaultPhase.NOT_REACHED,
            "evidence": {},
        }
        Path(tmp_path, "faults.jsonl").write_text(f"{json.dumps(step)}\n")
        return replace(make_result_with_findings(scenario.plan, SHALLOW), run=str(tmp_path), operations={"ok": 9})

    monkeypatch.setattr(replay, "run_scenario", run_scenario)
    file = tmp_path / "scenario.json"
    file.write_bytes(
        encode_scenario(
            replace(load_run_or_scenario_to_replay(failed_run, str(failed_run)).scenario, faults=REACHED_FAULTS[:1])
        )
    )
    message = "no node reached `sync db`"
    with pytest.warns(UserWarning, match=message) if has_taken_effect else pytest.raises(AssertionError, match=message):
        replay.assert_scenario_passes(file, 2, tmp_path)
