"""Tests when a failure counts as having come back, and what `replay` says about it."""

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.commands.replay import _format_recurrence, _summarize_attempts
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.diagnosis.presence import Presence
from splitbrain.harness.driver.scenario import Scenario, encode_scenario
from splitbrain.harness.failures import replay
from splitbrain.harness.failures.recurrence import Recurrence
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.same_failure import find_expected_failure, has_headline, judge_findings
from splitbrain.harness.failures.sim_to_real import TranslatedSchedule
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import make_run_result
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import SHALLOW, make_result_with_findings

INVALID_HISTORY = FailedCheck("history", "register")


def make_violation(signature, check="history"):
    return Finding(Outcome.VIOLATION, Check(check), *signature.split("/", 1))


@pytest.mark.parametrize(
    "expected, found, symptom, presence",
    [
        ("lost-update", "lost-write/after-crash", "no-order", Presence.SAME),
        ("stale-or-lost", "lost-update", "no-order", Presence.RELATED),
        ("stale-read", "lost-update", "stale-read", Presence.RELATED),
        ("lost-update", "stale-read", "stale-or-lost", Presence.UNTESTED),
        ("lost-update", "updates-diverged", "no-order", Presence.UNTESTED),
        ("value-replaced-twice", "stale-read", "no-order", Presence.UNTESTED),
    ],
)
def test_failure_may_come_back_with_more_evidence_but_not_with_less(expected, found, symptom, presence):
    assert judge_findings(Failure(expected), [make_violation(found)], [make_violation(symptom)]).presence is presence


@pytest.mark.parametrize(
    "recorded, found, presence",
    [
        ("invariant log-matching", "invariant log-matching", Presence.SAME),
        ("invariant log-matching", "history lost-update", Presence.RELATED),
        ("invariant log-matching", "invariant one-vote-a-term", Presence.ABSENT),
        ("invariant log-matching", "liveness reads", Presence.ABSENT),
        ("invariant match-is-true", "invariant commit-on-quorum", Presence.RELATED),
        ("invariant commit-not-late", "history lost-update", Presence.ABSENT),
        ("history append", "history stale-read", Presence.RELATED),
        ("history append", "invariant promise-kept", Presence.ABSENT),
        ("liveness commit", "liveness reads", Presence.RELATED),
        ("assertion KeyError('n#')", "assertion KeyError('n#')", Presence.SAME),
        ("assertion no such command", "assertion term # falls", Presence.ABSENT),
        ("misspelled check", "history stale-read", Presence.ABSENT),
    ],
)
def test_scenario_without_a_signature_expects_its_check_or_the_real_counterpart(recorded, found, presence):
    scenario = Scenario(Plan(), Conditions(), (), failure=FailedCheck(*recorded.split(" ", 1)))
    check, rule = found.split(" ", 1)
    assert judge_findings(find_expected_failure(scenario), [make_violation(rule, check)]).presence is presence


def test_shrinking_keeps_the_headline_but_may_lose_the_crash():
    findings = [make_violation("stale-read"), make_violation("lost-update")]
    assert has_headline(Failure("lost-update/after-crash"), findings)
    assert not has_headline(Failure("stale-read"), findings)


@pytest.fixture
def replay_file(tmp_path, monkeypatch):
    """Saves the scenario of a real run with one anomaly to a file, and replays that with another. "" is a pass."""

    def make_result(rule):
        result = make_run_result(Plan(), Outcome.VIOLATION if rule else Outcome.PASS, ["a reason"])
        return replace(result, findings=[make_violation(rule)], failure=INVALID_HISTORY) if rule else result

    def replay_once(original_rule, rule):
        original = make_result(original_rule)
        metadata = {"plan": Plan(), **{key: getattr(original, key) for key in ("outcome", "findings", "failure")}}
        (tmp_path / "run.json").write_bytes(msgspec.json.encode(metadata))
        (tmp_path / "schedule.json").write_text("[]")
        file = tmp_path / "kept.json"
        file.write_bytes(encode_scenario(load_run_or_scenario_to_replay(tmp_path, str(tmp_path)).scenario))
        monkeypatch.setattr(replay, "run_scenario", lambda *_, **__: make_result(rule))
        source = load_run_or_scenario_to_replay(tmp_path, str(file))
        return replay.replay_on_real_cluster(source, "local", 1, tmp_path, "", SilentProgress(), [])

    return replay_once


def test_stale_read_does_not_reproduce_the_loss_of_a_scenario_file(replay_file):
    assert replay_file("lost-update", "stale-read").same == 0
    assert replay_file("lost-update", "lost-update").same == 1


def test_another_headline_is_only_possibly_the_same_failure(replay_file):
    statistics = replay_file("stale-or-lost", "lost-update")
    assert _format_recurrence(statistics).startswith("stale-or-lost: possibly the same in 1 of 1 run")
    summary = _summarize_attempts(Recurrence([], statistics, 1.0))
    assert summary.startswith("the failure may have come back (stale-or-lost then, lost-update now)")


@pytest.mark.parametrize("rule, headline", [("", "no failure in 1 run"), ("stale-read", "a failure in 1 of 1 run")])
def test_replay_of_a_pass_compares_nothing(replay_file, rule, headline):
    assert _format_recurrence(replay_file("", rule)).startswith(headline)


@pytest.mark.parametrize("findings, verdict", [([], "the failure did not come back"), ([SHALLOW], "no run has tested")])
def test_replay_suggests_a_fix_only_after_a_run_that_has_tested_the_failure(findings, verdict):
    scenario = Scenario(Plan(), Conditions(), (), signature="lost-update")
    runs = [make_result_with_findings(Plan(), *findings)]
    statistics = replay.compute_replay_statistics("local", scenario, runs, TranslatedSchedule((), (), ()))
    assert _summarize_attempts(Recurrence([], statistics, 1)).startswith(verdict)
    assert ("may not have tested it" in _format_recurrence(statistics)) == bool(findings)
