"""Tests what the search is told about a finished run."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from splitbrain.checker import Budget, History, check
from splitbrain.checker.models.catalog import make_model
from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.analysis.raft.invariants import check_raft_events
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.stored_run import convert_run_json
from splitbrain.harness.runner.observer import observe_run
from tests.support.harness.black_box_run import write_black_box_run
from tests.support.harness.run_file_edits import read_jsonl

LOST_TRANSACTION = [
    (1.0, 1.1, "txn", [["append", "a", 1]], [["append", "a", 1]], "n1"),
    (5.0, 5.1, "txn", [["append", "a", 2]], [["append", "a", 2]], "n1"),
    (6.0, 6.1, "txn", [["r", "a", None]], [["r", "a", [2]]], "n1"),
]


def make_log(folder):
    faults = read_run(folder).faults
    log = create_empty_run_log(Plan(), tuple(Fault(each.id, each.family, each.kind, (), {}, 0, 1) for each in faults))
    log.faults.steps = [
        Mock(fault=fault.id, phase=record.phase, at=record.at_ns, resolved=fault.resolved, evidence=record.evidence)
        for fault in faults
        for record in fault.phases
    ]
    return log


@pytest.mark.parametrize("first_kill_seconds, expected", [(2.0, "kill-0"), (-1.0, None), (9.0, None)])
def test_only_a_fault_between_the_update_and_the_wrong_response_is_blamed(tmp_path, first_kill_seconds, expected):
    kills = [("kill", "kill", {"nodes": ["n1"]}, start, start + 0.5) for start in (first_kill_seconds, 28.0)]
    write_black_box_run(tmp_path, LOST_TRANSACTION, faults=kills, model="list-append", key="txn")
    (tmp_path / "checks" / "mine.json").unlink()
    history = History.from_events(read_jsonl(tmp_path / "history.jsonl"))
    verdicts = {"mine": check(history, make_model("list-append"), Budget(seconds=60))}
    findings = [Finding(Outcome.VIOLATION, Check.HISTORY, subject="mine")]
    log = make_log(tmp_path)
    (tmp_path / "run.json").unlink()
    analysis = RunAnalysis(Outcome.VIOLATION, findings, verdicts, [], check_raft_events({}))
    _, suspect = observe_run(tmp_path, log, analysis, convert_run_json({"plan": {"nodes": 3}}))
    assert (suspect and suspect.fault.id) == expected


def test_error_while_choosing_the_suspect_does_not_end_the_run(tmp_path, monkeypatch):
    monkeypatch.setattr("splitbrain.harness.runner.observer.join_analysis", Mock(side_effect=ValueError))
    analysis = RunAnalysis(Outcome.VIOLATION, [Finding(Outcome.VIOLATION, Check.LOG, "oops")], {}, [], Mock())
    assert observe_run(tmp_path, create_empty_run_log(Plan(), ()), analysis, convert_run_json({})) == (None, None)


def test_a_sighting_has_only_the_conditions_that_came_before_it(tmp_path):
    faults = [("kill", "kill", {"nodes": ["n1"]}, 2.0, 2.5), ("power", "power", {"nodes": ["n1"]}, 9.0, 9.5)]
    write_black_box_run(tmp_path, LOST_TRANSACTION, faults=faults, model="list-append", key="txn")
    findings = [Finding(Outcome.VIOLATION, Check.LOG, "oops", at_ns=seconds * 10**9) for seconds in (12, 6)]
    analysis = RunAnalysis(Outcome.VIOLATION, findings, {}, [], check_raft_events({}))
    observation, _ = observe_run(
        tmp_path, make_log(tmp_path), analysis, convert_run_json({"build": {"settings": {"sync": False}}})
    )
    assert observation.conditions.describe() == "sync=false and a power cut"
    assert [each.failure.conditions.describe() for each in observation.sightings] == ["sync=false and a kill"]


def test_unexplained_failure_is_sighted_with_its_conditions_but_a_shortfall_is_not(tmp_path):
    faults = [("kill", "kill", {"nodes": ["n1"]}, 2.0, 2.5)]
    write_black_box_run(tmp_path, LOST_TRANSACTION, faults=faults, model="list-append", key="txn")
    hung = Finding(Outcome.INCONCLUSIVE, Check.LIVENESS, "start", at_ns=6 * 10**9)
    findings = [Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION), hung]
    analysis = RunAnalysis(Outcome.INCONCLUSIVE, findings, {}, [], check_raft_events({}))
    observation, suspect = observe_run(tmp_path, make_log(tmp_path), analysis, convert_run_json({}))
    (failure,) = (sighting.failure for sighting in observation.sightings)
    assert (failure.signature, failure.is_unexplained, failure.conditions.faults) == ("liveness/start", True, ("kill",))
    assert (observation.is_complete, suspect) == (False, None)


@pytest.mark.parametrize("point", ["sync wal", None])
def test_crash_points_of_the_run_and_of_its_failure_are_recorded(tmp_path, monkeypatch, point):
    faults = [("kill", "kill", {"nodes": ["n1"]}, start, start + 0.5) for start in (2.0, 9.0)]
    write_black_box_run(tmp_path, LOST_TRANSACTION, faults=faults, model="list-append", key="txn")
    log = make_log(tmp_path)
    before, after = list_logged_steps(log)
    steps = [replace(before, crash_point=point), replace(after, crash_point="rename db")]
    monkeypatch.setattr("splitbrain.harness.runner.observer.list_logged_steps", lambda _: steps)
    findings = [Finding(Outcome.VIOLATION, Check.LOG, "oops", node="n1", at_ns=3 * 10**9)]
    analysis = RunAnalysis(Outcome.VIOLATION, findings, {}, [], check_raft_events({}))
    observation, _ = observe_run(tmp_path, log, analysis, convert_run_json({}))
    assert [each.crash_point for each in observation.sightings] == [point or ""]
    assert set(observation.crash_points) == {point, "rename db"} - {None}
