"""Which commit is the first bad one, when the failure shows in some runs only: a search that weighs all commits at once.

A run that fails proves that the first bad commit is that one or an earlier one. A run that passes only makes it less likely, by how seldom the failure shows,
which is learned on the way. So every commit keeps a probability; the next run is made where it will tell most; and the search ends when one commit is certain
enough. R. Waeber, P. Frazier and S. Henderson, "Bisection search with noisy responses" (2013), is about the same idea.
"""

from __future__ import annotations

from collections.abc import Collection

import numpy as np
from numpy.typing import NDArray
from scipy import special

RATES = np.geomspace(0.005, 1.0, 50)  # how often a bad commit may fail; each is as likely as the others at first
CHANGING = 0.1  # how likely it is that a later commit changed how often: then each bad one has a rate of its own
CHANCE = 1e-9  # that a good commit fails all the same
LEAST_NEWS = 1e-4  # bits; a run that tells less is not worth making


class CommitPosterior:
    """Commits by their places, 0 first: a good one, as people believe. That the last one is bad is known."""

    def __init__(self, commits: int) -> None:
        self.fails = np.zeros(commits, dtype=int)
        self.passes = np.zeros(commits, dtype=int)
        self.closed: set[int] = set()  # places that cannot be tested

    def saw(self, place: int, fails: int, passes: int) -> None:
        """What runs of a commit came to."""
        self.fails[place] += fails
        self.passes[place] += passes

    def probabilities(self) -> NDArray[np.float64]:
        """For each commit, that it is the first bad one."""
        whole: NDArray[np.float64] = self._joint().sum(axis=1)
        return whole

    def certainty(self) -> float:
        """How likely the likeliest commit is, with those right before it that cannot be tested: no run tells them apart."""
        best = together = 0.0
        for place, chance in enumerate(self.probabilities()):
            together += float(chance)
            if place not in self.closed:
                best, together = max(best, together), 0.0
        return best

    def _joint(self) -> NDArray[np.float64]:
        """By commit and rate, and last for rates that change. Of a first bad commit all before it are good, and never fail."""
        bad = np.column_stack([self._with_rates(0), self._with_any_rate(0)])
        good = self.fails[:, None] * np.log(CHANCE)
        from_here = np.cumsum(bad[::-1], axis=0)[::-1]
        before = np.cumsum(np.vstack([np.zeros((1, 1)), good[:-1]]), axis=0)
        weight: NDArray[np.float64] = from_here + before
        weight += np.log([*np.full(len(RATES), (1 - CHANGING) / len(RATES)), CHANGING])
        weight = np.exp(weight - weight.max())
        weight /= weight.sum()
        return weight

    def _with_rates(self, more: int) -> NDArray[np.float64]:
        """How likely what was seen is by commit and rate, had it also passed so many more runs; the logarithm."""
        passing = np.log(np.maximum(1 - RATES, CHANCE))
        whole: NDArray[np.float64] = self.fails[:, None] * np.log(RATES) + (self.passes + more)[:, None] * passing
        return whole

    def _with_any_rate(self, more: int) -> NDArray[np.float64]:
        whole: NDArray[np.float64] = special.logsumexp(self._with_rates(more), axis=1) - np.log(len(RATES))
        return whole

    def next(self, runs: int) -> int | None:
        """The commit whose next `runs` runs will tell most; None if none tells anything any more."""
        joint = self._joint()
        alone = np.exp(self._with_any_rate(runs) - self._with_any_rate(0))
        now = joint.sum(axis=1)
        best, most = None, LEAST_NEWS
        for place in range(len(now)):
            if place in self.closed:
                continue
            never = np.append((1 - RATES) ** runs, alone[place])  # that a bad commit passes all of them
            passing = np.where(np.arange(len(now))[:, None] <= place, joint * never, joint).sum(axis=1)
            failing = now - passing
            parts = [part for part in (passing, failing) if part.sum() > 0]
            news = _entropy(now) - sum(part.sum() * _entropy(part / part.sum()) for part in parts)
            if news > most:
                best, most = place, news
        return best

    def likely(self, certainty: float) -> Collection[int]:
        """The fewest commits that have the first bad one among them with that probability, the likeliest first.

        Of two that cannot be told apart the one comes first that can be tested: it is not broken in another way, too.
        """
        chances = self.probabilities()
        closed = np.isin(np.arange(len(chances)), list(self.closed))
        found, whole = [], 0.0
        for place in np.lexsort((closed, -np.round(chances, 6))):
            found.append(int(place))
            whole += chances[place]
            if whole >= certainty:
                break
        return found


def _entropy(chances: NDArray[np.float64]) -> float:
    some = chances[chances > 0]
    return float(-(some * np.log2(some)).sum())
