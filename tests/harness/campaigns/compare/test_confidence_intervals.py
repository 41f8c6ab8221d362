"""Tests that the confidence intervals for pairs of runs have the stated error rate and power."""

from __future__ import annotations

import math

import numpy as np
import pytest

from splitbrain.harness.campaigns.compare.confidence_intervals import (
    Ratio,
    estimate_geometric_mean,
    estimate_paired_ratio,
)
from splitbrain.harness.util.stats import Estimate
from tests.support.sampling import tiered_params


def test_mean_is_geometric_with_a_t_interval_on_the_logarithms() -> None:
    estimate = estimate_geometric_mean([1.0, 4.0, 16.0])
    assert estimate.value == pytest.approx(4.0)
    # The t-quantile for two degrees of freedom is 4.303, and the logarithms have a standard deviation of log 4.
    assert estimate.high == pytest.approx(4.0 * math.exp(4.30265 * math.log(4) / math.sqrt(3)), rel=1e-4)


def test_pairing_removes_the_variation_between_seeds() -> None:
    """The seeds differ by a factor of a hundred, but B always takes twice as long as A, so the ratio is exact."""
    values_a = [1.0, 10.0, 100.0, 3.0]
    ratio = estimate_paired_ratio(values_a, [2 * value for value in values_a])
    assert (ratio.low, ratio.value, ratio.high, ratio.min_detectable) == pytest.approx((2, 2, 2, 1))
    assert ratio.differs


@pytest.mark.parametrize("pairs", tiered_params([5, 20], gate=[5]))
def test_intervals_have_5_percent_false_alarms_and_80_percent_power(pairs: int) -> None:
    rng = np.random.default_rng(7)
    assert estimate_paired_ratio(*np.exp(rng.normal(0, 0.2, (2, 4000)))).min_detectable is not None
    # The minimum detectable ratio is computed from the true standard deviation, not from that of a small sample.
    true_spread = 0.2 * math.sqrt(2)
    min_detectable = math.exp(true_spread / math.sqrt(pairs) * {5: 3.717, 20: 2.954}[pairs])
    false_alarms = detections = 0
    for _ in range(2000):
        values_a, values_b = np.exp(rng.normal(0, 0.2, (2, pairs)))
        false_alarms += estimate_paired_ratio(values_a, values_b).differs
        detections += estimate_paired_ratio(values_a, min_detectable * values_b).differs
    assert 0.035 <= false_alarms / 2000 <= 0.065
    assert 0.75 <= detections / 2000 <= 0.9


def test_pairs_with_a_missing_value_are_skipped() -> None:
    assert estimate_paired_ratio([1.0, math.nan, 0.0, 2.0], [2.0, 5.0, 5.0, 4.0]).pairs == 2
    assert estimate_paired_ratio([math.nan], [1.0]) == Ratio(None)
    assert estimate_geometric_mean([math.nan, 0.0]) == Estimate(None)


def test_single_pair_has_a_ratio_but_no_interval() -> None:
    assert estimate_paired_ratio([3.0], [6.0]) == Ratio(pytest.approx(2.0), pairs=1)
    assert not estimate_paired_ratio([3.0], [6.0]).differs
