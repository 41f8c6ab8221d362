"""Tests the classes of runs, and the rules for the outcome of many."""

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.classification import RunClass, Tolerance, classify_run, decide_unmarked_outcome
from tests.support.harness import fake_campaign as fake

FINDINGS = {
    "v": fake.STALE_FOLLOWER_READ,
    "u": Finding(Outcome.INCONCLUSIVE, Check.EXIT, part="signal 6"),
    "n": Finding(Outcome.INFRASTRUCTURE, Check.LIVENESS, "start"),
    "i": Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION),
    "s": fake.INCONCLUSIVE_CHECK,
    "e": fake.INFRASTRUCTURE_PROBLEM,
    "c": fake.INTERRUPTION,
}


def make_run(letters):
    """Each letter stands for a finding, and a dot for none."""
    return fake.make_result_with_findings(Plan(), *(FINDINGS[letter] for letter in letters.strip(".")))


@pytest.mark.parametrize(
    "run_class, runs",
    [
        (RunClass.VIOLATION, "v vu ve"),
        (RunClass.UNEXPLAINED, "u n ui ue"),
        (RunClass.PASS, "."),
        (RunClass.IDLE, "i ii"),
        (RunClass.SHORTFALL, "s e is c"),
    ],
)
def test_run_has_the_first_class_that_fits(run_class, runs):
    assert {classify_run(make_run(letters)).run_class for letters in runs.split()} == {run_class}


@pytest.mark.parametrize(
    "runs, outcomes",
    [
        (". .", "pass pass pass"),
        (". . i", "inconclusive pass pass"),
        (". i", "inconclusive inconclusive inconclusive"),
        (". . s", "inconclusive inconclusive pass"),
        (". . e", "infrastructure infrastructure pass"),
        (". . u", "inconclusive inconclusive inconclusive"),
        (". . n", "infrastructure infrastructure infrastructure"),
        ("e c v", "violation violation violation"),
        (". . . e c", "inconclusive inconclusive inconclusive"),
        ("", "inconclusive inconclusive inconclusive"),
    ],
)
def test_outcome_of_many_runs_under_each_tolerance(runs, outcomes):
    results = list(map(make_run, runs.split()))
    assert [decide_unmarked_outcome(results, tolerance) for tolerance in Tolerance] == outcomes.split()
