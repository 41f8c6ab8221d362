"""Tests the further runs that ask whether A has a failure of B too, and the known failures that need none."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.compare.comparison_result import Comparison
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus
from splitbrain.harness.outcome import Outcome
from tests.support.harness.comparison_samples import compare_measured_runs, make_measured_run, make_runs_with_slowdown
from tests.support.harness.scripted_comparison import DEFAULT_SPEC, compare_scripted

LOST = "lost-update"


def compare_losses(a: Container[int], b: Container[int], **changes: object) -> Comparison:
    """Each build loses an update in the runs with these numbers, which start at 1."""
    counts: Counter[str] = Counter()

    def list_signatures(plan: Plan) -> list[str]:
        counts[plan.build] += 1
        return [LOST] if counts[plan.build] in {"A": a, "B": b}[plan.build] else []

    return compare_scripted(list_signatures, replace(DEFAULT_SPEC, **changes))


def list_seeds(comparison: Comparison) -> list[int]:
    return [run.seed for run in comparison.runs[::2]]


def test_failed_seeds_are_repeated_until_a_fails_too() -> None:
    comparison = compare_losses({12}, {3, 5})
    assert comparison.outcome == Outcome.PASS
    assert list_seeds(comparison) == [*range(1, 9), 3, 5, 3, 5]
    assert "4 pairs of runs repeated faults under which B had failed" in comparison.lines


def test_simulator_takes_new_seeds() -> None:
    comparison = compare_losses({40}, {3}, plan=Plan(cluster="sim"))
    assert (comparison.outcome, list_seeds(comparison)) == (Outcome.PASS, list(range(1, 41)))


def test_failure_that_never_returns_is_undecided_unless_the_seeds_are_fixed() -> None:
    comparison = compare_losses((), {3})
    assert (comparison.outcome, len(list_seeds(comparison))) == (Outcome.INCONCLUSIVE, 60)
    assert comparison.lines[0] == "undecided whether only B has lost-update"
    fixed = compare_losses((), {3}, spare_seeds=(), stop_early=False)
    assert (fixed.outcome, list_seeds(fixed)) == (Outcome.VIOLATION, list(range(1, 13)))


def test_bug_that_needs_the_faults_of_one_seed_is_blamed_beside_a_shared_one() -> None:
    comparison = compare_scripted(lambda plan: [LOST] if (plan.build, plan.seed) == ("B", 3) else ["wrong-sum"])
    assert (comparison.outcome, comparison.lines[0]) == (Outcome.VIOLATION, "only B had lost-update")


def test_run_that_raised_the_suspicion_is_no_evidence() -> None:
    """Nine of sixty runs rule out chance."""
    assert compare_losses((), {3, *range(53, 61)}).outcome == Outcome.INCONCLUSIVE
    assert compare_losses((), {3, *range(52, 61)}).outcome == Outcome.VIOLATION


def test_repeats_do_not_count_for_the_figures() -> None:
    a, b = make_runs_with_slowdown(1.0)
    repeats = [make_measured_run(seed=3, latency_ms=900)] * 20
    plain, repeated = compare_measured_runs(a, b), compare_measured_runs(a + repeats, b + repeats)
    assert [row for row in repeated.rows if row.ratio] == [row for row in plain.rows if row.ratio]
    assert repeated.outcome == Outcome.PASS


def test_rare_known_failure_is_listed_and_needs_no_further_runs() -> None:
    comparison = compare_losses((), {3}, known=[KnownFailure(LOST)])
    assert (comparison.outcome, len(list_seeds(comparison))) == (Outcome.PASS, 8)
    assert comparison.lines[0] == "B had only known failures"
    assert "lost-update (known) in 0 runs of A and 1 of B" in comparison.lines


def test_known_failure_that_b_has_far_more_often_is_blamed() -> None:
    comparison = compare_losses((), range(61), known=[KnownFailure(LOST)])
    assert (comparison.outcome, comparison.lines[0]) == (Outcome.VIOLATION, "B had lost-update far more often")


@pytest.mark.parametrize(
    "mark",
    [
        KnownFailure(LOST, status=TriageStatus.FIXED),
        KnownFailure(LOST, settings=("x=1",)),
        KnownFailure(f"etcd: {LOST}"),
    ],
)
def test_mark_that_does_not_cover_the_failure_excuses_nothing(mark: KnownFailure) -> None:
    assert compare_losses((), {3}, known=[mark]).outcome == Outcome.INCONCLUSIVE


def test_failure_that_never_returns_does_not_take_all_further_runs() -> None:
    once = ["rule-1"]

    def list_signatures(plan: Plan) -> list[str]:
        if plan.build == "B" and once:
            return [once.pop()]
        return [LOST] if (plan.build, plan.seed) == ("B", 3) else []

    assert compare_scripted(list_signatures).lines[0] == "only B had lost-update"
