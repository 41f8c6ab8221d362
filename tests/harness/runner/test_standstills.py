"""Tests that a search waits in full for a store that serves nothing only until it knows that failure."""

import math

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.campaigns import jobs
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.known_failures import write_known_failures
from splitbrain.harness.cluster import OperationAttempt
from splitbrain.harness.commands.series_output import print_latest_run, print_results_of_runs
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure, may_turn_out_as
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.observation import Observation, Sighting, Standstill
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.runner import real_cluster_session, result_files
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.search.known_outages import (
    SHORT_RUNS_PER_FULL_RUN,
    list_standstill_errors,
    should_stop_at_anomaly,
)
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_campaign import run_fake_campaign
from tests.support.harness.fake_cluster import FakeCluster, correct_response

SIGNATURE = "liveness/reads/all/no leader in term #"
PROVEN, UNPROVEN = {SIGNATURE: "violation"}, {SIGNATURE: "inconclusive"}
SLOW = {"liveness/slow": "inconclusive"}
KNOWN = ["no leader in term #"]


@pytest.fixture
def run_store(tmp_path, monkeypatch):
    """Returns the result and the length of a run whose store fails from its second second on."""
    monkeypatch.setattr(result_files, "_write_tables_and_reports", lambda *_: None)

    def run(until=math.inf, error="no leader in term", is_spared=lambda _: False, plan=None, **options):
        cluster = FakeCluster(("n1", "n2", "n3"))

        def respond(request, state):
            if is_spared(request) or not 2 * SECOND <= cluster.now() < until * SECOND:
                return correct_response(request, state)
            return OperationAttempt(request.preferred_node or "n1", error=f"{error} {cluster.now()}", sent=False)

        cluster.respond = respond
        monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: cluster)
        plan = replace(plan or Plan(seconds=10.0, out=str(tmp_path)), nodes=3, faults=(), rate=30.0, concurrency=3)
        return run_plan(plan, SilentProgress(), report=False, **options), cluster.now() / SECOND

    return run


def name_failures(findings):
    return {signature: finding.outcome for signature, finding in select_failures(findings).items()}


@pytest.mark.slow
def test_second_standstill_of_a_series_gets_only_the_recovery_timeout_and_proves_nothing(run_store, tmp_path, capsys):
    first, first_seconds = run_store()
    second, second_seconds = run_store(earlier_results=[first])
    assert (name_failures(first.findings), name_failures(second.findings)) == (PROVEN, UNPROVEN)
    assert first_seconds > 150
    assert 22 <= second_seconds < 23
    assert "may only recover slowly" in second.reasons[0]
    assert name_failures(analyze_run(read_run_log(tmp_path / second.run)).findings) == UNPROVEN

    for later, is_doubted in ((second, True), (first, False)):
        print_latest_run([first, later], with_passes=False)
        print_results_of_runs([first, later])
        printed = " ".join(capsys.readouterr().out.split())
        assert ("perhaps as in run 1" in printed, "not proved in run 2" in printed) == (is_doubted, is_doubted)


def test_store_that_is_back_within_the_timeout_has_no_failure(run_store):
    assert name_failures(run_store(until=21, standstill_errors=KNOWN)[0].findings) == {}


def test_slow_recovery_with_another_error_keeps_its_verdict(run_store):
    assert name_failures(run_store(until=50, error="loading", standstill_errors=KNOWN)[0].findings) == SLOW


def test_slow_recovery_with_the_same_error_is_not_accused(run_store):
    assert name_failures(run_store(until=50, standstill_errors=KNOWN)[0].findings) == UNPROVEN


def test_store_that_still_serves_something_gets_the_overtime(run_store):
    for is_spared in (lambda request: request.f == "read", lambda request: request.preferred_node == "n3"):
        result, seconds = run_store(until=50, is_spared=is_spared, standstill_errors=KNOWN)
        assert (name_failures(result.findings), result.observation.standstill) == (SLOW, None)
        assert seconds > 50


@pytest.mark.slow
def test_key_that_stays_stuck_gets_the_overtime_only_once(run_store):
    def is_spared(request):
        return request.key != "r0"

    first, first_seconds = run_store(is_spared=is_spared)
    second, second_seconds = run_store(is_spared=is_spared, earlier_results=[first])
    signature = "liveness/reads/key/no leader in term #"
    assert name_failures(first.findings)[signature] == "violation"
    assert name_failures(second.findings)[signature] == "inconclusive"
    assert 3 * second_seconds < first_seconds


def observe(signature, standstill=None, *, is_unexplained=False):
    sighting = Sighting(Failure(signature, is_unexplained=is_unexplained))
    return Observation("run", ConditionSet(), (sighting,), standstill=standstill)


FULL_WAIT = observe("liveness/reads", Standstill("stuck", 140))
SHORT_WAIT = observe("liveness/reads", Standstill("stuck", 20, is_cut_short=True), is_unexplained=True)


@pytest.mark.parametrize(
    "observations, marks, is_known",
    [
        ([None, FULL_WAIT], [], True),
        ([FULL_WAIT, observe("exit")], ["liveness/reads"], True),
        ([], ["liveness/reads"], False),
        ([observe("liveness/reads")], [], False),
        ([observe("liveness/reads", FULL_WAIT.standstill, is_unexplained=True)], [], False),
        ([FULL_WAIT, observe("liveness/slow", is_unexplained=True)], [], False),
        ([FULL_WAIT], ["liveness/slow"], False),
        ([FULL_WAIT, *[SHORT_WAIT] * (SHORT_RUNS_PER_FULL_RUN - 1)], [], True),
        ([FULL_WAIT, *[SHORT_WAIT] * SHORT_RUNS_PER_FULL_RUN], [], False),
        ([FULL_WAIT, *[SHORT_WAIT] * SHORT_RUNS_PER_FULL_RUN, FULL_WAIT], [], True),
    ],
)
def test_standstill_is_known_after_a_recent_proof_unless_the_store_can_be_slow(observations, marks, is_known):
    assert list_standstill_errors(observations, map(Failure, marks)) == (("stuck",) if is_known else ())


def test_unexplained_failure_is_known_once_it_is_marked():
    run = observe("liveness/key", Standstill("stuck", 140), is_unexplained=True)
    assert list_standstill_errors([run], []) == ()
    assert list_standstill_errors([run], [Failure("liveness/key", is_unexplained=True)]) == ("stuck",)


SHORTENED = replace(observe("lost-update"), has_stopped_early=True)


@pytest.mark.parametrize(
    "observations, stops",
    [
        ([], True),
        ([SHORTENED] * (SHORT_RUNS_PER_FULL_RUN - 1), True),
        ([SHORTENED] * SHORT_RUNS_PER_FULL_RUN, False),
        ([*[SHORTENED] * SHORT_RUNS_PER_FULL_RUN, observe("exit")], False),
        ([*[SHORTENED] * SHORT_RUNS_PER_FULL_RUN, observe("lost-update")], True),
    ],
)
def test_runs_stop_at_an_anomaly_except_every_tenth(observations, stops):
    assert should_stop_at_anomaly(observations) == stops


@pytest.mark.parametrize(
    "rule, signature, expected",
    [
        ("stale-read", "stale-read/follower", True),
        ("stale-read", "lost-update/after-crash", True),
        ("stale-or-lost", "stale-read/leader", True),
        ("lost", "lost-update", True),
        ("lost-update", "stale-read/follower", False),
        ("update-happened-twice", "lost-update", False),
        ("stale-read", "exit", False),
    ],
)
def test_only_a_related_mark_keeps_a_run_going(rule, signature, expected):
    assert may_turn_out_as(rule, signature) == expected


@pytest.mark.thorough
@pytest.mark.parametrize("is_marked, outcome", [(True, "pass"), (False, "violation")])
def test_night_proves_its_standstill_once_and_has_one_group(run_store, tmp_path, monkeypatch, is_marked, outcome):
    failures = []

    def run_plan(plan, *_, **options):
        result, _ = run_store(plan=plan, **options)
        failures.append(name_failures(result.findings))
        return result

    monkeypatch.setattr(jobs, "run_plan", run_plan)
    write_known_failures(tmp_path / "known.toml", [KnownFailure("liveness/reads")] if is_marked else [])
    night = run_fake_campaign(tmp_path, None, Campaign("x", (Matrix(seeds="1..4", time=10),)))
    assert (failures[0], failures[-1]) == (PROVEN, UNPROVEN)
    assert (night.outcome, len(night.groups)) == (outcome, 1)
