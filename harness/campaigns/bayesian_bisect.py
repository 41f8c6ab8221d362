"""Estimates which commit introduced a failure that occurs in only some of the runs.

A failing run proves that the tested commit is bad. A passing run proves nothing, but makes it more likely that the
commit is good. How much more likely depends on the failure rate, which is estimated along the way.

So each commit has a probability of being the first bad one, which Bayes' rule updates after every run. The next run
tests the commit with the highest expected information gain. The search ends when one commit is likely enough.

R. Waeber, P. Frazier and S. Henderson describe a similar method in "Bisection search with noisy responses" (2013).
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray
from scipy import special

# The candidate values for a bad commit's failure rate, which is the fraction of its runs that fail. All candidates have
# the same prior probability.
FAILURE_RATES = np.geomspace(0.005, 1.0, 50)
# The prior probability that the bad commits have different failure rates, rather than one common rate.
VARYING_RATE_PRIOR = 0.1
GOOD_COMMIT_FAILURE_RATE = 1e-9
MIN_INFORMATION_GAIN_BITS = 1e-4


class CommitPosterior:
    """Tracks the probability that each commit is the first bad one.

    Commits are identified by their index. Commit 0 is the one that the user has marked as good. The last commit is
    known to be bad.
    """

    def __init__(self, commit_count: int) -> None:
        self.failures = np.zeros(commit_count, dtype=int)
        self.passes = np.zeros(commit_count, dtype=int)
        self.untestable: set[int] = set()

    def record_runs(self, index: int, failures: int, passes: int) -> None:
        self.failures[index] += failures
        self.passes[index] += passes

    def first_bad_probabilities(self) -> NDArray[np.float64]:
        """Returns, for each commit, the probability that it is the first bad one."""
        probabilities: NDArray[np.float64] = self._compute_joint_posterior().sum(axis=1)
        return probabilities

    def highest_probability(self) -> float:
        """Returns the probability that the most suspicious commit is the first bad one.

        A commit that cannot be tested is counted together with the next testable commit, because no run can tell the
        two apart.
        """
        highest = accumulated = 0.0
        for index, probability in enumerate(self.first_bad_probabilities()):
            accumulated += float(probability)
            if index not in self.untestable:
                highest, accumulated = max(highest, accumulated), 0.0
        return highest

    def choose_next_commit(self, runs: int) -> int | None:
        """Chooses the commit to test next: the one whose results are expected to reveal the most information.

        `runs` is the number of times that the commit will be tested. Returns None if further runs would add almost no
        information.
        """
        joint = self._compute_joint_posterior()
        all_pass_with_varying_rate = np.exp(self._log_likelihood_any_rate(runs) - self._log_likelihood_any_rate(0))
        current = joint.sum(axis=1)
        best_index, best_gain = None, MIN_INFORMATION_GAIN_BITS
        for index in range(len(current)):
            if index in self.untestable:
                continue
            # For each candidate failure rate, the probability that a bad commit passes all of the next runs by luck.
            all_pass = np.append((1 - FAILURE_RATES) ** runs, all_pass_with_varying_rate[index])
            after_passing = np.where(np.arange(len(current))[:, None] <= index, joint * all_pass, joint).sum(axis=1)
            after_failing = current - after_passing
            cases = [case for case in (after_passing, after_failing) if case.sum() > 0]
            gain = _entropy_bits(current) - sum(case.sum() * _entropy_bits(case / case.sum()) for case in cases)
            if gain > best_gain:
                best_index, best_gain = index, gain
        return best_index

    def find_credible_set(self, confidence: float) -> list[int]:
        """Returns the shortest list of commits that includes the first bad commit with probability `confidence`.

        The most likely commit comes first.
        """
        probabilities = self.first_bad_probabilities()
        is_untestable = np.isin(np.arange(len(probabilities)), list(self.untestable))
        indexes, total = [], 0.0
        # Go through the commits from most to least likely. An untestable commit always ties with the next testable one,
        # because no run can tell them apart. In a tie, take the testable commit first, because the failure can actually
        # be observed on it.
        for index in np.lexsort((is_untestable, -np.round(probabilities, 6))):
            indexes.append(int(index))
            total += probabilities[index]
            if total >= confidence:
                break
        return indexes

    def _compute_joint_posterior(self) -> NDArray[np.float64]:
        """Returns the joint probability distribution of two unknowns: the first bad commit and the failure rate.

        Entry [i, j] is the probability, given the runs so far, that commit i is the first bad one and that each run of
        a bad commit fails with probability `FAILURE_RATES[j]`. An extra last column covers the case that bad commits
        fail at different rates.
        """
        if_bad = np.column_stack([self._log_likelihood_by_rate(0), self._log_likelihood_any_rate(0)])
        if_good = self.failures[:, None] * np.log(GOOD_COMMIT_FAILURE_RATE)
        bad_from_here = np.cumsum(if_bad[::-1], axis=0)[::-1]
        good_before_here = np.cumsum(np.vstack([np.zeros((1, 1)), if_good[:-1]]), axis=0)
        fixed_rate_priors = np.full(len(FAILURE_RATES), (1 - VARYING_RATE_PRIOR) / len(FAILURE_RATES))
        log_weights = bad_from_here + good_before_here + np.log([*fixed_rate_priors, VARYING_RATE_PRIOR])
        weights: NDArray[np.float64] = np.exp(log_weights - log_weights.max())
        weights /= weights.sum()
        return weights

    def _log_likelihood_by_rate(self, extra_passes: int) -> NDArray[np.float64]:
        """Returns the log-likelihood of each commit's test results under each possible failure rate.

        Entry [i, j] is for the passes and failures of commit i, assuming that it fails at `FAILURE_RATES[j]`.
        `extra_passes` adds imaginary passing runs to every commit, to predict what further runs would reveal.
        """
        log_pass = np.log(np.maximum(1 - FAILURE_RATES, GOOD_COMMIT_FAILURE_RATE))
        likelihoods: NDArray[np.float64] = (
            self.failures[:, None] * np.log(FAILURE_RATES) + (self.passes + extra_passes)[:, None] * log_pass
        )
        return likelihoods

    def _log_likelihood_any_rate(self, extra_passes: int) -> NDArray[np.float64]:
        """Returns, for each commit, the log-likelihood of its test results if that commit is bad.

        It is not known how often a bad commit fails, so the likelihood is averaged over all possible failure rates.
        """
        by_rate = self._log_likelihood_by_rate(extra_passes)
        likelihoods: NDArray[np.float64] = special.logsumexp(by_rate, axis=1) - np.log(len(FAILURE_RATES))
        return likelihoods


def _entropy_bits(probabilities: NDArray[np.float64]) -> float:
    positive = probabilities[probabilities > 0]
    return float(-(positive * np.log2(positive)).sum())
