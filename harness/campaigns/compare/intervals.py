"""How many times as much one build has as another, as far as pairs of runs show it: Student's intervals on logarithms.

Operations of one run are not independent of each other (one election delays hundreds), so runs are the units, never operations.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec
import numpy as np
from numpy.typing import NDArray
from scipy import special

from splitbrain.harness.util.stats import Estimate

ALPHA = 0.05  # how often an interval may miss the truth
POWER = 0.8  # how often a difference of the smallest visible size is seen
LARGEST_LOGARITHM = 100.0  # of a factor that is still a number to read


def estimate_geometric_mean(values: Sequence[float]) -> Estimate:
    """The geometric mean over runs, with Student's interval on the logarithms; figures of runs differ by factors, not by sums."""
    return _exponential(_logarithms(values), ALPHA)


class Ratio(Estimate, frozen=True):
    """How many times as much B has as A; 1 in between `low` and `high` means that they may be the same."""

    pairs: int = 0  # of runs that it rests on
    min_detectable: float | None = msgspec.field(
        default=None, name="visible"
    )  # the smallest factor that so many pairs would have shown four times in five

    @property
    def differs(self) -> bool:
        """Whether a difference is shown."""
        return self.low is not None and self.high is not None and not self.low <= 1 <= self.high


def estimate_paired_ratio(
    first: Sequence[float], second: Sequence[float], alpha: float = ALPHA, min_spread: float = 0.0
) -> Ratio:
    """B against A over pairs of runs: Student's paired interval on the logarithms of their ratios, false with probability `wrong`.

    With few pairs its coverage is right, where that of a bootstrap is far too small. Pairs that lack a figure are left out. The
    smallest visible factor is an approximation that takes the spread for known. A spread below `least` is taken for chance.
    """
    pairs = [(a, b) for a, b in zip(first, second, strict=True) if a > 0 and b > 0 and math.isfinite(a + b)]
    logarithms = _logarithms([b / a for a, b in pairs])
    estimate = _exponential(logarithms, alpha, min_spread)
    count = len(pairs)
    if estimate.low is None:
        return Ratio(estimate.value, pairs=count)
    # stdtrit: the quantile of Student's distribution.
    to_see = special.stdtrit(count - 1, 1 - alpha / 2) + special.stdtrit(count - 1, POWER)
    # Few pairs show too small a spread more often than too large a one.
    usual = max(min_spread, float(np.std(logarithms)) * math.sqrt(count / special.chdtri(count - 1, 0.5)))
    visible = math.exp(min(to_see * usual / math.sqrt(count), LARGEST_LOGARITHM))
    return Ratio(estimate.value, estimate.low, estimate.high, count, visible)


def _logarithms(values: Sequence[float]) -> NDArray[np.float64]:
    return np.log([value for value in values if value > 0 and math.isfinite(value)])


def _exponential(logarithms: NDArray[np.float64], wrong: float, least: float = 0.0) -> Estimate:
    count = len(logarithms)
    if not count:
        return Estimate(None)
    middle = float(np.mean(logarithms))
    if count == 1:
        return Estimate(math.exp(middle))
    spread = max(least, float(np.std(logarithms, ddof=1))) / math.sqrt(count)
    reach = special.stdtrit(count - 1, 1 - wrong / 2) * spread
    low, high = (math.exp(max(-LARGEST_LOGARITHM, min(LARGEST_LOGARITHM, middle + side * reach))) for side in (-1, 1))
    return Estimate(math.exp(middle), low, high)
