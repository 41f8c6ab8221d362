"""Estimates which commit is the first to exceed a limit on a figure, such as the median latency.

A pair of runs compares a commit with the good end, and gives the logarithm of how much worse the commit was. Its
*level* is what many pairs would give on average. A commit is bad if its level is above the limit, and so are all
later ones.

Most good commits have the level 0, and most bad ones share one level, so that a clear step needs about one pair for
each halving. But any commit may have a level of its own, since speed also drifts. The noise of a pair is unknown and
is estimated along the way. It has Student's t-distribution, so that a single disturbed pair proves little.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray
from scipy import special

from splitbrain.harness.campaigns.bisection.search import Probabilities, normalize, sum_log_likelihoods
from splitbrain.harness.campaigns.compare.comparison_result import MIN_REAL_CLUSTER_SPREAD

SPREADS = np.geomspace(MIN_REAL_CLUSTER_SPREAD, 0.6, 8)
DEGREES_OF_FREEDOM = 4
# The candidates for a level's distance from the limit. Small ones are likelier.
DISTANCES = np.arange(0.01, 3.0, 0.02)
DISTANCE_LOG_PRIORS = np.log(normalize(-np.log(DISTANCES + 0.1)))
OWN_LEVEL_PRIOR = 0.2
WITHIN_LIMIT_PRIOR = 0.2  # that the bad end is not bad


def compute_slowdown_probabilities(log_ratios: Sequence[Sequence[float]], log_limit: float) -> Probabilities:
    """Takes each commit's pairs. The probability of commit 0 is that no commit exceeds the limit."""
    count = len(log_ratios)
    if_good = np.zeros((count, len(SPREADS), 1))
    if_bad = np.zeros((count, len(SPREADS), len(DISTANCES)))
    for index, measured in enumerate(log_ratios):
        if measured:
            values = np.clip(measured, log_limit - DISTANCES[-1], log_limit + DISTANCES[-1])
            above = _compute_log_likelihoods(values, log_limit + DISTANCES)
            below = _compute_log_likelihoods(values, log_limit - DISTANCES)
            if_good[index] = _allow_own_level(_compute_log_likelihoods(values, np.zeros(1)), below)
            if_bad[index] = _allow_own_level(above, above)
    log_weights = sum_log_likelihoods(if_good, if_bad)
    log_weights[0] = if_good.sum(axis=0)
    priors = np.append(WITHIN_LIMIT_PRIOR, np.full(count - 1, (1 - WITHIN_LIMIT_PRIOR) / (count - 1)))
    joint = normalize(log_weights + DISTANCE_LOG_PRIORS + np.log(priors)[:, None, None])
    probabilities: Probabilities = joint.sum(axis=(1, 2))
    return probabilities


def _compute_log_likelihoods(values: NDArray[np.float64], levels: NDArray[np.float64]) -> NDArray[np.float64]:
    """Returns them by spread and level, up to a constant."""
    deviations = (values[:, None, None] - levels) / SPREADS[:, None]
    densities = -(DEGREES_OF_FREEDOM + 1) / 2 * np.log1p(deviations**2 / DEGREES_OF_FREEDOM) - np.log(SPREADS)[:, None]
    likelihoods: NDArray[np.float64] = densities.sum(axis=0)
    return likelihoods


def _allow_own_level(if_usual: NDArray[np.float64], by_distance: NDArray[np.float64]) -> NDArray[np.float64]:
    if_own = special.logsumexp(by_distance + DISTANCE_LOG_PRIORS, axis=1, keepdims=True)
    mixed: NDArray[np.float64] = np.logaddexp(if_usual + np.log(1 - OWN_LEVEL_PRIOR), if_own + np.log(OWN_LEVEL_PRIOR))
    return mixed
