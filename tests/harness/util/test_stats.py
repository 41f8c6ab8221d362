"""Tests the estimates and the statistical tests for failure rates."""

from __future__ import annotations

import pytest

from splitbrain.harness.util.stats import (
    Estimate,
    fisher_exact_p_value,
    runs_needed_to_reproduce,
    wilson_interval,
)


@pytest.mark.parametrize(
    "hits, tries, low, high",
    [
        # The bounds follow from Wilson's formula (p + z^2/2n -+ z sqrt(p(1-p)/n + z^2/4n^2)) / (1 + z^2/n).
        (0, 5, 0.0, 0.4345),
        (5, 5, 0.5655, 1.0),
        (1, 10, 0.0179, 0.4042),
        (50, 100, 0.4038, 0.5962),
    ],
)
def test_wilson_interval_matches_known_values(hits: int, tries: int, low: float, high: float) -> None:
    estimate = wilson_interval(hits, tries)
    assert estimate.value == hits / tries
    assert (estimate.low, estimate.high) == (pytest.approx(low, abs=5e-5), pytest.approx(high, abs=5e-5))


def test_wilson_interval_reaches_exactly_zero_and_one_at_the_extremes() -> None:
    assert {(wilson_interval(0, tries).low, wilson_interval(tries, tries).high) for tries in range(1, 50)} == {(0, 1)}


def test_wilson_interval_of_zero_tries_has_no_value() -> None:
    assert wilson_interval(0, 0) == Estimate(None)


def test_fisher_p_value_matches_known_values() -> None:
    """In Fisher's tea experiment, four of eight cups have the milk first, and the lady identifies three or four."""
    assert fisher_exact_p_value((1, 3), (4, 4)) == pytest.approx(17 / 70)
    assert fisher_exact_p_value((0, 4), (4, 4)) == pytest.approx(1 / 70)
    assert fisher_exact_p_value((0, 0), (5, 5)) == 1


def test_rarer_failure_needs_more_runs_to_reproduce() -> None:
    """With a uniform prior and 8 failures in 8 runs, the probability of m passes in a row is m! 9! / (9 + m)!."""
    assert runs_needed_to_reproduce(8, 8) == 3
    assert [runs_needed_to_reproduce(failed, 10) for failed in (10, 5, 1)] == [3, 10, 95]
