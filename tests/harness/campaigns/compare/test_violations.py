"""Tests that a second bug fails a comparison, and that chance does not."""

from __future__ import annotations

import re
from random import Random

import pytest

from splitbrain.harness.campaigns.compare.metrics import RunMetrics
from splitbrain.harness.campaigns.compare.paired_runs import ComparisonSpec, choose_seeds
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.comparison_samples import (
    compare_measured_runs,
    make_measured_run,
    make_runs_with_slowdown,
    pair_up_runs,
)
from tests.support.harness.fake_campaign import INCONCLUSIVE_CHECK
from tests.support.harness.scripted_comparison import make_finding, simulate_comparison
from tests.support.sampling import seeds

STALE, LOST = "stale-read/follower", "lost-update"
FIRST_BUG = {STALE: 0.6, "stale-or-lost": 0.25, "stale-read/leader": 0.1, "wrong-sum": 0.03}  # the rate of each form


def make_runs(count: int, *signatures: str) -> list[RunMetrics]:
    return [make_measured_run(*map(make_finding, signatures), seed=seed) for seed in range(count)]


def test_second_bug_in_half_of_the_runs_fails_the_comparison() -> None:
    comparisons = [simulate_comparison(FIRST_BUG, {**FIRST_BUG, LOST: 0.5}, Random(seed)) for seed in seeds(100)]
    failed = [each for each in comparisons if each.outcome == Outcome.VIOLATION]
    assert len(failed) >= 0.95 * len(comparisons)
    assert {each.lines[0] for each in failed} == {"only B had lost-update"}


def test_failing_build_is_not_blamed_against_itself() -> None:
    comparisons = [simulate_comparison(FIRST_BUG, FIRST_BUG, Random(seed)) for seed in seeds(100)]
    blamed = [
        each for each in comparisons if each.outcome == Outcome.VIOLATION or re.search("is worse|Slower", each.lines[0])
    ]
    assert len(blamed) <= 1 + len(comparisons) // 100


def test_forms_of_one_bug_count_together() -> None:
    runs_b = [*make_runs(4, STALE, LOST), *make_runs(8, STALE, "updates-diverged")[4:]]
    assert compare_measured_runs(make_runs(8, STALE), runs_b).outcome == Outcome.VIOLATION


def test_undecided_form_of_a_loss_is_not_new_but_a_loss_is() -> None:
    lost, undecided = make_runs(8, LOST), make_runs(8, "stale-or-lost")
    assert compare_measured_runs(lost, [*lost[:6], *undecided[6:]]).outcome == Outcome.PASS
    assert compare_measured_runs(lost, undecided).outcome == Outcome.INCONCLUSIVE
    assert compare_measured_runs(undecided, lost).outcome == Outcome.VIOLATION


@pytest.mark.parametrize(
    "vague, specific", [("stale-read", "stale-read/leader"), ("exit/signal 6", "exit/signal 6/two leaders/in elect")]
)
def test_vague_failure_of_a_covers_itself_but_no_specific_one_of_b(vague: str, specific: str) -> None:
    runs_a = make_runs(12, vague)
    assert compare_measured_runs(runs_a, make_runs(12, vague, specific)).lines[0] == f"only bug:no-dedup had {specific}"
    assert compare_measured_runs(runs_a, make_runs(12, vague)).outcome == Outcome.PASS


def test_symptom_that_only_b_has_counts() -> None:
    runs_b = make_runs(8, LOST)
    for run in runs_b:
        run.record.symptoms = [make_finding("lock-held-by-two")]
    assert compare_measured_runs(make_runs(8, LOST), runs_b).outcome == Outcome.VIOLATION


def test_rare_symptom_of_a_does_not_cover_a_frequent_failure_of_b() -> None:
    runs_a = make_runs(12, LOST)
    runs_a[0].record.symptoms = [make_finding("updates-diverged")]
    assert compare_measured_runs(runs_a, make_runs(12, LOST, "updates-diverged")).outcome == Outcome.VIOLATION


def test_runs_of_a_without_a_verdict_are_no_evidence() -> None:
    runs_a = [*make_runs(1, STALE), *(make_measured_run(INCONCLUSIVE_CHECK, seed=seed) for seed in range(1, 8))]
    comparison = compare_measured_runs(runs_a, make_runs(8, LOST))
    assert comparison.outcome == Outcome.INCONCLUSIVE
    assert "lost-update in 0 runs of A and 8 of B" in comparison.lines


def test_same_anomaly_is_new_outside_the_conditions_that_it_needs_in_a() -> None:
    def make_observed_run(seed: int, setting: str, *, loses_at_kill: bool) -> RunMetrics:
        conditions = ConditionSet(settings=(setting,), faults=("power" if seed % 2 else "kill",))
        signatures = [LOST] if seed % 2 or loses_at_kill else []
        run = make_measured_run(*map(make_finding, signatures), seed=seed)
        sightings = tuple(Sighting(Failure(signature, conditions)) for signature in signatures)
        run.record.observation = Observation(str(seed), conditions, sightings)
        return run

    runs_a = [make_observed_run(seed, "x=1", loses_at_kill=False) for seed in range(20)]
    alike, worse = ([make_observed_run(seed, "x=2", loses_at_kill=bug) for seed in range(20)] for bug in (False, True))
    assert compare_measured_runs(runs_a, alike).outcome == Outcome.PASS
    assert compare_measured_runs(runs_a, worse).lines[0] == "only bug:no-dedup had lost-update without a power cut"


def test_violation_of_a_faster_build_is_the_headline() -> None:
    runs_a, runs_b = make_runs_with_slowdown(0.2)
    runs_b[0] = make_measured_run(make_finding(LOST), seed=0, latency_ms=0.4)
    assert compare_measured_runs(runs_a, runs_b).lines[0] == "only bug:no-dedup had lost-update"


def test_failure_that_a_had_once_and_b_always_gets_more_runs_and_then_fails() -> None:
    runs_a, runs_b = [*make_runs(1, STALE, LOST), *make_runs(8, STALE)[1:]], make_runs(8, STALE, LOST)
    assert compare_measured_runs(runs_a[:5], runs_b[:5]).outcome == Outcome.INCONCLUSIVE
    spec = ComparisonSpec(Plan(), "A", "B", seeds=(), spare_seeds=(6,))
    assert list(choose_seeds(spec, pair_up_runs(runs_a[:5], runs_b[:5]), SilentProgress())) == [6]
    assert compare_measured_runs(runs_a, runs_b).outcome == Outcome.VIOLATION


def test_unrelated_failures_count_together_once_they_repeat() -> None:
    for forms, outcome in ((3, Outcome.VIOLATION), (12, Outcome.INCONCLUSIVE)):
        runs_b = [make_runs(12, STALE, f"rule-{seed % forms}")[seed] for seed in range(12)]
        assert compare_measured_runs(make_runs(12, STALE), runs_b).outcome == outcome
