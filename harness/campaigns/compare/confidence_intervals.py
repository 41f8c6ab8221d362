"""Computes confidence intervals for the metrics of two builds, using Student's t-distribution on logarithms.

The operations of one run are not independent: one election delays hundreds of them. So each run counts as one sample.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec
import numpy as np
import scipy
from numpy.typing import NDArray

from splitbrain.harness.util.stats import Estimate

ALPHA = 0.05  # The accepted probability that a confidence interval does not contain the true value.
POWER = 0.8  # The statistical power: the probability that a comparison detects a real difference.
# The largest allowed magnitude of a logarithm. Larger values are clamped, so that their exponentials stay finite and
# printable.
MAX_LOG_FACTOR = 100.0
MAX_ESTIMATED_PAIRS = 1000


class Ratio(Estimate, frozen=True):
    """The ratio of a metric between the tested build (B) and the baseline (A), with a confidence interval."""

    pairs: int = 0  # The estimate is based on this many pairs of runs.
    # The smallest difference between the builds that the runs can detect. For example, 1.1 means that a real difference
    # of 10 % would be detected with the probability `POWER`.
    min_detectable: float | None = msgspec.field(default=None, name="visible")

    @property
    def differs(self) -> bool:
        """Returns whether the builds differ significantly: the confidence interval of their ratio excludes 1."""
        return self.low is not None and self.high is not None and not self.low <= 1 <= self.high


def estimate_geometric_mean(values: Sequence[float]) -> Estimate:
    """Returns the geometric mean of the values, with its confidence interval.

    The geometric mean suits timings because their noise is multiplicative: a run is 10 % slower, rather than 1 ms
    slower.
    """
    return _estimate_from_logarithms(_logs_of_positive_values(values), ALPHA)


def estimate_paired_ratio(
    values_a: Sequence[float], values_b: Sequence[float], alpha: float = ALPHA, min_spread: float = 0.0
) -> Ratio:
    """Estimates the ratio of build B's metric to build A's, with a confidence interval.

    Each pair of runs gives one ratio, unless a value is missing. The interval is Student's t-interval for the
    logarithms of these ratios. A bootstrap interval would be far too narrow with so few pairs.

    A few pairs can agree closely by luck, so the standard deviation is assumed to be at least `min_spread`.
    """
    pairs = [(a, b) for a, b in zip(values_a, values_b, strict=True) if a > 0 and b > 0 and math.isfinite(a + b)]
    logarithms = _logs_of_positive_values([b / a for a, b in pairs])
    estimate = _estimate_from_logarithms(logarithms, alpha, min_spread)
    count = len(pairs)
    if estimate.low is None:
        return Ratio(estimate.value, pairs=count)
    # `stdtrit` is the quantile function of Student's t-distribution.
    standard_errors_needed = scipy.special.stdtrit(count - 1, 1 - alpha / 2) + scipy.special.stdtrit(count - 1, POWER)
    # Estimate the true standard deviation. That of a small sample is usually too low, so scale it up by a chi-squared
    # factor. The result is equally likely to be too high or too low. It is still only an estimate, so `min_detectable`
    # is approximate too.
    spread = max(min_spread, float(np.std(logarithms)) * math.sqrt(count / scipy.special.chdtri(count - 1, 0.5)))
    min_detectable = math.exp(min(standard_errors_needed * spread / math.sqrt(count), MAX_LOG_FACTOR))
    return Ratio(estimate.value, estimate.low, estimate.high, count, min_detectable)


def estimate_pairs_to_exclude(ratio: Ratio, bound: float, alpha: float) -> int | None:
    """Returns after how many pairs in all the interval would exclude `bound`, if the estimate and the spread stay.

    Returns None without an interval, or if the estimate is so close to the bound that nobody would wait.
    """
    if not (ratio.value and ratio.low and ratio.high):
        return None
    counts = np.arange(ratio.pairs, max(ratio.pairs, MAX_ESTIMATED_PAIRS) + 1)
    widths = scipy.special.stdtrit(counts - 1, 1 - alpha / 2) / np.sqrt(counts)
    margins = math.log(ratio.high / ratio.low) / 2 * widths / widths[0]
    enough = counts[margins < abs(math.log(ratio.value / bound))]
    return int(enough[0]) if len(enough) else None


def _logs_of_positive_values(values: Sequence[float]) -> NDArray[np.float64]:
    return np.log([value for value in values if value > 0 and math.isfinite(value)])


def _estimate_from_logarithms(logarithms: NDArray[np.float64], alpha: float, min_spread: float = 0.0) -> Estimate:
    """Computes the mean of logarithms with its t-interval, and converts the result back to the original scale."""
    count = len(logarithms)
    if not count:
        return Estimate(None)
    mean = float(np.mean(logarithms))
    if count == 1:
        return Estimate(math.exp(mean))
    standard_error = max(min_spread, float(np.std(logarithms, ddof=1))) / math.sqrt(count)
    margin = scipy.special.stdtrit(count - 1, 1 - alpha / 2) * standard_error
    return Estimate(math.exp(mean), _exp_with_clamping(mean - margin), _exp_with_clamping(mean + margin))


def _exp_with_clamping(logarithm: float) -> float:
    return math.exp(max(-MAX_LOG_FACTOR, min(MAX_LOG_FACTOR, logarithm)))
