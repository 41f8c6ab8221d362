"""Ratios of two builds over pairs of runs: their intervals are right as often as they say."""

from __future__ import annotations

import math

import numpy as np
import pytest

from splitbrain.harness.campaigns.compare.intervals import Ratio, estimate_geometric_mean, estimate_paired_ratio
from splitbrain.harness.util.stats import Estimate


def test_the_mean_is_that_of_factors() -> None:
    estimate = estimate_geometric_mean([1.0, 4.0, 16.0])
    assert estimate.value == pytest.approx(4.0)
    # Student's quantile for two degrees of freedom is 4.303; the logarithms are apart by log 4.
    assert estimate.high == pytest.approx(4.0 * math.exp(4.30265 * math.log(4) / math.sqrt(3)), rel=1e-4)


def test_pairing_takes_out_what_a_seed_brings_with_it() -> None:
    """Seeds differ by a factor of a hundred, B takes twice as long as A on each: the ratio is certain all the same."""
    first = [1.0, 10.0, 100.0, 3.0]
    found = estimate_paired_ratio(first, [2 * value for value in first])
    assert (found.low, found.value, found.high, found.min_detectable) == (
        pytest.approx(2),
        pytest.approx(2),
        pytest.approx(2),
        pytest.approx(1),
    )
    assert found.differs


@pytest.mark.parametrize("pairs", [5, 20])
def test_intervals_miss_the_truth_as_often_as_they_say_and_see_what_they_call_visible(pairs: int) -> None:
    draw = np.random.default_rng(7)
    alarms, seen, visible = 0, 0, estimate_paired_ratio(*np.exp(draw.normal(0, 0.2, (2, 4000)))).min_detectable
    assert visible is not None
    spread = 0.2 * math.sqrt(2)
    for _ in range(2000):
        first, second = np.exp(draw.normal(0, 0.2, (2, pairs)))
        alarms += estimate_paired_ratio(first, second).differs
        # The true spread in the place of the one that few pairs show.
        apart = math.exp(spread / math.sqrt(pairs) * {5: 3.717, 20: 2.954}[pairs])
        seen += estimate_paired_ratio(first, apart * second).differs
    assert 0.035 <= alarms / 2000 <= 0.065
    assert 0.75 <= seen / 2000 <= 0.9


def test_a_run_that_lacks_a_figure_is_left_out_with_its_pair() -> None:
    assert estimate_paired_ratio([1.0, math.nan, 0.0, 2.0], [2.0, 5.0, 5.0, 4.0]).pairs == 2
    assert estimate_paired_ratio([math.nan], [1.0]) == Ratio(None)
    assert estimate_geometric_mean([math.nan, 0.0]) == Estimate(None)


def test_one_pair_has_a_value_and_no_interval() -> None:
    assert estimate_paired_ratio([3.0], [6.0]) == Ratio(pytest.approx(2.0), pairs=1)
    assert not estimate_paired_ratio([3.0], [6.0]).differs
