"""Estimates which commit introduced a failure that occurs in only some of the runs.

A failing run proves that the tested commit is bad. A passing run proves nothing, but makes it more likely that the
commit is good. How much more likely depends on the failure rate, which is estimated along the way. A
plain binary search would take one lucky pass for proof, and never return to that half of the range.

So each commit has a probability of being the first bad one, which Bayes' rule updates after every run. The next run
tests the commit with the highest expected information gain. Runs that are still under way count with their likelier
result meanwhile, so that parallel runs do not all ask the same question.

For example, commit 0 of five has passed once, and commit 4 has failed in 3 of 10 runs. No usual rate is known. These
are the probabilities in percent, where commit 0 stands for a bug that is older than the range:

| after | 0 | 1 | 2 | 3 | 4 |
|---|---|---|---|---|---|
| those runs | 15 | 21 | 21 | 21 | 21 |
| 5 passes of commit 2 | 8 | 10 | 10 | 36 | 36 |
| a failure of commit 3 | 9 | 13 | 13 | 65 | 0 |
| 44 more passes of commit 2 | 0.3 | 0.3 | 0.3 | 99 | 0 |

Commit 2 needs so many passes because the rate is uncertain, and because it may have a lower rate of its own.

If good commits have the failure too, a failing run proves nothing either. The model then has two rates, and looks for
the commit from which the higher one holds. A *case* is one assumption about the rates. Each reproducer has rates of its
own, and so its own model.

R. Waeber, P. Frazier and S. Henderson describe a similar method in "Bisection search with noisy responses" (2013).
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import scipy
from numpy.typing import NDArray

from splitbrain.harness.campaigns.bisection.failure_evidence import Tally
from splitbrain.harness.campaigns.bisection.search import Probabilities, normalize, sum_log_likelihoods
from splitbrain.harness.util.stats import fisher_exact_p_value

# The candidates for the share of a bad commit's runs that fail. Without a usual rate, all are equally likely.
FAILURE_RATES = np.geomspace(0.005, 1.0, 25)
# The prior probability that each bad commit has a rate of its own, as when other changes make the failure rarer.
VARYING_RATE_PRIOR = 0.1
# Such rates scatter log-normally around the common one, typically by this factor. Without any tie to it, a good commit
# could always be a bad one with a tiny rate, and would need twice the runs.
VARYING_RATE_FACTOR = 3.0
MIN_RATE_WEIGHT = 0.02  # of a rate far below the usual one, so that a few runs can overrule the prior
NEVER = 1e-9  # stands for a probability of 0, which has no logarithm
# If good commits fail too: their rate, as a share of that of bad commits. A campaign reports a rise above threefold.
BACKGROUND_SHARES = (0.01, 0.05, 0.12, 0.22, 0.35)
MAX_BATCHES_PER_FAILURE = 100  # The origin of a rarer failure would take more runs than a search has.
MAX_CHANCE_OF_RISE, MAX_CHANCE_OF_HINT, MAX_CHANCE_OF_WEAK_HINT = 0.01, 0.05, 0.2

Counts = NDArray[np.int64]  # for each commit: its failures and its passes


class FailureModel:
    def __init__(self, usual_rate: float, *, may_fail_anywhere: bool) -> None:
        """`usual_rate` is how often the failure is known to come at least in a campaign's own runs, or 0.

        A replay has the faults that brought it about, and so seldom fails much less often.
        """
        rate_priors = np.clip((FAILURE_RATES / max(usual_rate, NEVER)) ** 2, MIN_RATE_WEIGHT, 1)
        self._has_varying_cases = not may_fail_anywhere
        if may_fail_anywhere:
            self._bad_rates = np.repeat(FAILURE_RATES, len(BACKGROUND_SHARES))
            self._good_rates = np.outer(FAILURE_RATES, BACKGROUND_SHARES).ravel()
            case_priors = np.repeat(rate_priors, len(BACKGROUND_SHARES))
        else:
            self._bad_rates = FAILURE_RATES
            self._good_rates = np.full(2 * len(FAILURE_RATES), NEVER)
            case_priors = np.outer([1 - VARYING_RATE_PRIOR, VARYING_RATE_PRIOR], rate_priors).ravel()
        distances = np.subtract.outer(np.log(FAILURE_RATES), np.log(FAILURE_RATES)) / np.log(VARYING_RATE_FACTOR)
        self._scatter = scipy.special.softmax(-(distances**2) / 2, axis=0)  # P(own rate i | common rate j)
        self._case_log_priors = np.log(case_priors)

    def compute_log_likelihoods(self, tallies: Sequence[Tally]) -> NDArray[np.float64]:
        """Returns that of these runs for each candidate for the first bad commit, up to a constant."""
        likelihoods: NDArray[np.float64] = np.logaddexp.reduce(self._weigh_cases(_count_runs(tallies)), axis=1)
        return likelihoods

    def predict_gains(
        self, tallies: Sequence[Tally], log_priors: NDArray[np.float64], pending: Sequence[int], runs: int
    ) -> NDArray[np.float64]:
        """Returns, for each commit, what its next `runs` are expected to reveal.

        Each `pending` one is getting as many. The priors include what other reproducers have shown.
        """
        counts = _count_runs(tallies)
        for index in pending:
            _, passing = self._predict_passing(counts, log_priors, runs)
            failures = int(passing[index].sum() < 1 / 2)
            counts[index] += (failures, runs - failures)
        current, passing = self._predict_passing(counts, log_priors, runs)
        # The runs either all pass, or some fail. This is the entropy that is left on average over these two results.
        remaining = _weigh_entropy(passing) + _weigh_entropy(np.maximum(current - passing, 0))
        return _weigh_entropy(current[None]) - remaining

    def _predict_passing(
        self, counts: Counts, log_priors: NDArray[np.float64], runs: int
    ) -> tuple[Probabilities, Probabilities]:
        """Returns P(commit j is the first bad one), and at [i, j] P(that, and all further runs of commit i pass)."""
        joint = normalize(self._weigh_cases(counts) + log_priors[:, None])
        more_passes = counts + np.array([0, runs])
        if_bad = np.exp(self._compute_likelihoods_if_bad(more_passes) - self._compute_likelihoods_if_bad(counts))
        if_good = (1 - self._good_rates) ** runs
        # Commit i is bad if j <= i, which is the lower triangle.
        return joint.sum(axis=1), np.where(np.tri(len(counts), dtype=bool), if_bad @ joint.T, joint @ if_good)

    def _weigh_cases(self, counts: Counts) -> NDArray[np.float64]:
        """Entry [i, j] is the log-probability of these runs and of case j, if commit i is the first bad one."""
        if_good = _compute_log_likelihoods(counts, self._good_rates)
        weights = sum_log_likelihoods(if_good, self._compute_likelihoods_if_bad(counts))
        weights += self._case_log_priors
        return weights

    def _compute_likelihoods_if_bad(self, counts: Counts) -> NDArray[np.float64]:
        """Returns their logarithms, by commit and case. The cases with varying rates come last."""
        by_rate = _compute_log_likelihoods(counts, self._bad_rates)
        if not self._has_varying_cases:
            return by_rate
        highest = by_rate.max(axis=1, keepdims=True)
        return np.hstack([by_rate, highest + np.log(np.exp(by_rate - highest) @ self._scatter)])


def has_hidden_origin(tallies: Sequence[Tally], batch_size: int) -> bool:
    """Returns whether the failure has become much more frequent, and is too old or too rare to trace before that."""
    first = next((tally for tally in tallies if tally.failures), None)
    if first is None:
        return False
    is_hidden = first is tallies[0] or first.passes >= MAX_BATCHES_PER_FAILURE * batch_size * first.failures
    return is_hidden and _has_rise(tallies, MAX_CHANCE_OF_RISE)


def may_have_risen(tallies: Sequence[Tally]) -> bool:
    """A weak hint is enough once the good end has failed, since the search would otherwise end."""
    return _has_rise(tallies, MAX_CHANCE_OF_WEAK_HINT if tallies[0].failures else MAX_CHANCE_OF_HINT)


def _has_rise(tallies: Sequence[Tally], max_chance: float) -> bool:
    """Returns whether the first commits that have the failure show it much less often than the later ones."""
    first = next((index for index, tally in enumerate(tallies) if tally.failures), len(tallies))
    later_failures, later_runs = sum(each.failures for each in tallies), sum(each.judged for each in tallies[first:])
    failures = runs = 0
    for tally in tallies[first:-1]:
        failures, runs = failures + tally.failures, runs + tally.judged
        later_failures, later_runs = later_failures - tally.failures, later_runs - tally.judged
        is_steep = failures * later_runs < BACKGROUND_SHARES[-1] * later_failures * runs
        if is_steep and fisher_exact_p_value((failures, later_failures), (runs, later_runs)) <= max_chance:
            return True
    return False


def _count_runs(tallies: Sequence[Tally]) -> Counts:
    return np.array([(tally.failures, tally.passes) for tally in tallies])


def _compute_log_likelihoods(counts: Counts, rates: NDArray[np.float64]) -> NDArray[np.float64]:
    likelihoods: NDArray[np.float64] = counts.astype(np.float64) @ np.log([rates, np.maximum(1 - rates, NEVER)])
    return likelihoods


def _weigh_entropy(rows: Probabilities) -> NDArray[np.float64]:
    """Returns the entropy of each row once it is normalized, times its sum."""
    weighted: NDArray[np.float64] = scipy.special.entr(rows).sum(axis=1) - scipy.special.entr(rows.sum(axis=1))
    return weighted
