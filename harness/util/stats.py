"""Estimates and compares failure rates from small numbers of runs."""

from __future__ import annotations

import math

import msgspec

DEFAULT_RUNS_TO_REPRODUCE = 10
"""The number of runs in which to try to reproduce a failure, if it is not known how often the failure occurs."""


class Estimate(msgspec.Struct, frozen=True):
    """A value with its 95 % confidence interval. `low` and `high` are None if there were too few runs."""

    value: float | None
    low: float | None = None
    high: float | None = None


def wilson_interval(hits: int, tries: int) -> Estimate:
    """Returns the rate `hits / tries` with its Wilson score confidence interval.

    Unlike the normal approximation, this interval works for extreme results, such as 0 hits or 5 hits in 5 tries.

    See E. B. Wilson, "Probable inference, the law of succession, and statistical inference", JASA 22 (1927).
    """
    assert 0 <= hits <= tries, "there cannot be more hits than tries"
    if tries == 0:
        return Estimate(None)
    from scipy.stats import binomtest  # It is slow to import, and most commands need no interval.

    interval = binomtest(hits, tries).proportion_ci(method="wilson")
    return Estimate(hits / tries, float(interval.low), float(interval.high))


def fisher_exact_p_value(hits: tuple[int, int], tries: tuple[int, int]) -> float:
    """Returns the p-value of Fisher's one-sided exact test that the second group has a higher rate than the first.

    The run loop calls this while clients wait for it, so it must not stop to import scipy.
    """
    total_hits = sum(hits)
    extreme_hit_counts = range(hits[1], min(total_hits, tries[1]) + 1)
    extreme_outcomes = sum(math.comb(tries[1], k) * math.comb(tries[0], total_hits - k) for k in extreme_hit_counts)
    return extreme_outcomes / math.comb(sum(tries), total_hits)


def runs_needed_to_reproduce(failures: int, runs: int, miss_probability: float = 0.01) -> int:
    """Returns how many times a flaky test must be rerun for its failure to almost certainly show up again.

    The test has failed in `failures` of `runs` runs so far. The chance that all of the reruns pass is at most
    `miss_probability`.
    """
    assert 0 < failures <= runs, "the rate of a failure that never occurred is unknown"
    chance_of_only_passes = 1.0
    further_runs = 0
    # Find the smallest N for which a flaky test is very unlikely to pass N times in a row.
    #
    # The true failure rate is unknown, so estimate each rerun's chance of passing as (passes + 1) / (runs + 2), which
    # is Laplace's rule of succession. For example, after 2 passes in 3 runs, the first rerun passes with a chance of
    # 3/5. If it does, the second passes with a chance of 4/6, and so on.
    while chance_of_only_passes > miss_probability:
        chance_of_only_passes *= (runs - failures + 1 + further_runs) / (runs + 2 + further_runs)
        further_runs += 1
    return further_runs
