"""Estimates which commit is the first to exceed a limit on a figure, such as the median latency.

A pair of runs compares a commit with the good end, and gives the logarithm of how much worse the commit was. Its
*level* is what many pairs would give on average. A commit is bad if its level is above the limit, and so are all
later ones.

The model is one *step*: most commits before it have the level 0, and most after it that of the bad end. So a clear
step needs about one pair for each halving. A step that stays within the limit blames no commit. Any commit may also
have a level of its own, since speed drifts too.

The noise of a pair is unknown, and is estimated along the way. It has Student's t-distribution, so that a single
disturbed pair proves little. A *spread* is one candidate for the size of that noise.

For example, the limit is 10 %, and three pairs have found the last of five commits 28, 30 and 33 % worse. These are the
probabilities in percent that a commit is the first bad one:

| after | none | 1 | 2 | 3 | 4 |
|---|---|---|---|---|---|
| those pairs | 0.8 | 25 | 25 | 25 | 25 |
| a pair in which commit 2 is 1 % worse | 0.3 | 0.5 | 0.5 | 49 | 49 |
| then one in which commit 3 is 29 % worse | 0.05 | 0.45 | 0.45 | 98.8 | 0.3 |
| or instead, 11 % worse | 0.8 | 1.3 | 1.3 | 40 | 56 |

In the last row, a plain binary search would blame commit 3, although it exceeds the limit by less than the noise.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

import numpy as np
import scipy
from numpy.typing import NDArray

from splitbrain.harness.campaigns.bisection.search import Probabilities, normalize, sum_log_likelihoods
from splitbrain.harness.campaigns.compare.comparison_result import MIN_REAL_CLUSTER_SPREAD

SPREADS = np.geomspace(MIN_REAL_CLUSTER_SPREAD, 0.6, 8)
DEGREES_OF_FREEDOM = 4
# The candidates for a level's distance from the limit. Small ones are likelier.
DISTANCES = np.arange(0.01, 3.0, 0.02)
DISTANCE_LOG_PRIORS = np.log(normalize(-np.log(DISTANCES + 0.1)))
OFFSETS = np.concatenate([-DISTANCES, DISTANCES])
IS_ABOVE = OFFSETS > 0
LEVEL_LOG_PRIORS = np.tile(DISTANCE_LOG_PRIORS, 2)
OWN_LEVEL_PRIOR = 0.2  # that a commit has neither the level 0 nor that of the bad end
NO_STEP_ODDS = 0.2  # before any pair, against a step at any of the commits


class _LogLikelihoods(NamedTuple):
    """Of one commit's pairs, by spread and level."""

    by_level: NDArray[np.float64]
    if_good: NDArray[np.float64]  # for any level after the step
    if_stepped: NDArray[np.float64]  # It has that level, or its own one on the same side of the limit.


def compute_slowdown_probabilities(log_ratios: Sequence[Sequence[float]], log_limit: float) -> Probabilities:
    """Takes each commit's pairs. The probability of commit 0 is that no commit exceeds the limit."""
    commits = [_weigh_commit(tuple(measured), log_limit) for measured in log_ratios]
    if_good = np.array([commit.if_good for commit in commits])
    if_stepped = np.array([*(commit.if_stepped for commit in commits[:-1]), commits[-1].by_level])
    # By the commit of the step, the spread, and the level after the step. A step at commit 0 stands for none.
    log_weights = sum_log_likelihoods(if_good, if_stepped) - np.log(len(commits) - 1)
    log_weights[0] = if_good.sum(axis=0) + np.log(NO_STEP_ODDS)
    joint = normalize(log_weights + LEVEL_LOG_PRIORS)
    # Only a step to a level above the limit blames its commit. All the rest counts for "none".
    probabilities: Probabilities = joint[..., IS_ABOVE].sum(axis=(1, 2))
    probabilities[0] = max(0.0, 1 - probabilities[1:].sum())
    return probabilities


@lru_cache(maxsize=256)  # A step changes only one commit.
def _weigh_commit(measured: tuple[float, ...], log_limit: float) -> _LogLikelihoods:
    values = np.clip(measured, log_limit - DISTANCES[-1], log_limit + DISTANCES[-1])
    by_level = _compute_log_likelihoods(values, log_limit + OFFSETS)
    below, above = by_level[:, ~IS_ABOVE], by_level[:, IS_ABOVE]
    if_good = _allow_own_level(_compute_log_likelihoods(values, np.zeros(1)), below)
    return _LogLikelihoods(by_level, if_good, np.hstack([_allow_own_level(side, side) for side in (below, above)]))


def _compute_log_likelihoods(values: NDArray[np.float64], levels: NDArray[np.float64]) -> NDArray[np.float64]:
    """Returns them by spread and level, up to a constant."""
    deviations = (values[:, None, None] - levels) / SPREADS[:, None]
    densities = -(DEGREES_OF_FREEDOM + 1) / 2 * np.log1p(deviations**2 / DEGREES_OF_FREEDOM) - np.log(SPREADS)[:, None]
    likelihoods: NDArray[np.float64] = densities.sum(axis=0)
    return likelihoods


def _allow_own_level(if_usual: NDArray[np.float64], by_distance: NDArray[np.float64]) -> NDArray[np.float64]:
    if_own = scipy.special.logsumexp(by_distance + DISTANCE_LOG_PRIORS, axis=1, keepdims=True)
    mixed: NDArray[np.float64] = np.logaddexp(if_usual + np.log(1 - OWN_LEVEL_PRIOR), if_own + np.log(OWN_LEVEL_PRIOR))
    return mixed
