"""What the searches for a failure and for a slowdown share: their commits, their suspects, and when they end.

Commit 0 is the *good end*, and the last one the *bad end*. Each commit has a probability of being the first bad one.
That of commit 0 stands for "no commit of the range is to blame".

No run can tell a skipped commit from the next one, so the two form a *group*. A search ends when one group is likely
enough. For example, commit 2 does not build, and commits 2 and 3 have 49.8 % each. Neither could ever reach 99 %, but
their group has. So the search ends, and names both.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.record import (
    BisectionState,
    CommitEvidence,
    Suspect,
    format_probability,
)

Probabilities = NDArray[np.float64]

DEFAULT_ERROR = 0.01
# A commit is skipped after so many runs that could not start, for each one that could. A busy machine may spoil one.
MAX_UNSTARTED_RUNS = 2
MAX_OPEN_SUSPECTS = 10  # An unfinished search may still suspect all its commits.


class Conclusion(NamedTuple):
    state: BisectionState
    suspects: tuple[Suspect, ...] = ()
    reason: str = ""  # why the search is impossible


class Search(ABC):
    def __init__(self, commits: Sequence[CommitEvidence], error: float, run_count: int) -> None:
        """`error` is the accepted probability of naming a wrong commit. The search adds to the `commits`' evidence."""
        self.commits = commits
        self.run_count = run_count
        self.other_failures: set[str] = set()
        self._error = error

    @abstractmethod
    def compute_probabilities(self) -> Probabilities:
        """Returns, for each commit, the probability that it is the first bad one."""

    @abstractmethod
    def conclude(self) -> Conclusion:
        """Returns the answer so far."""

    @property
    def bad_end(self) -> int:
        return len(self.commits) - 1

    @property
    def is_finished(self) -> bool:
        return self.conclude().state != BisectionState.UNFINISHED

    def skip_commit(self, index: int, reason: str) -> None:
        self.commits[index].skip_reason = reason

    def describe_step(self, index: int, result: str) -> str:
        """Returns a line with a commit's latest `result`, and with the suspect."""
        tested = self.commits[index]
        if tested.skip_reason:
            result = f"skipped: {tested.skip_reason.splitlines()[0]}"
        probabilities = self.compute_probabilities()
        likeliest = self._make_suspect(next(filter(None, self._rank_commits(probabilities))), probabilities)
        suspect = f"{likeliest.label}, {format_probability(likeliest.probability)}"
        if doubt := describe_doubt(probabilities):
            suspect += f"; {doubt}"
        return f"{tested.commit[:SHORT_HASH_LENGTH]} {tested.subject}: {result}; suspect: {suspect}"

    def _explain_skipped_end(self, index: int) -> Conclusion:
        end = self.commits[index]
        revision = f"the {'bad' if index else 'good'} revision {end.commit[:SHORT_HASH_LENGTH]}"
        return Conclusion(BisectionState.IMPOSSIBLE, reason=f"{revision} cannot be tested: {end.skip_reason}")

    def _conclude_from_probabilities(self, *, may_finish: bool) -> Conclusion:
        """Returns `OLDER` if no commit of the range is to blame."""
        probabilities = self.compute_probabilities()
        if may_finish and probabilities[0] >= 1 - self._error:
            return Conclusion(BisectionState.OLDER)
        group = self._find_likeliest_group(probabilities)
        is_found = may_finish and probabilities[group].sum() >= 1 - self._error
        suspects, total = [], 0.0 if is_found else probabilities[0]
        for index in self._rank_commits(probabilities):
            if index and (index in group or not is_found):
                suspects.append(self._make_suspect(index, probabilities))
                total += probabilities[index]
                if total >= 1 - self._error or (not is_found and len(suspects) == MAX_OPEN_SUSPECTS):
                    break
        return Conclusion(BisectionState.FOUND if is_found else BisectionState.UNFINISHED, tuple(suspects))

    def _find_likeliest_group(self, probabilities: Probabilities) -> range:
        count = len(self.commits)
        starts = [index for index in range(1, count) if index == 1 or not self.commits[index - 1].skip_reason]
        best = int(np.add.reduceat(probabilities, starts).argmax())
        return range(starts[best], [*starts, count][best + 1])

    def _rank_commits(self, probabilities: Probabilities) -> list[int]:
        """In a tie, a commit that can be tested comes first, since the failure can be seen on it. Then the latest."""
        is_skipped = np.array([bool(commit.skip_reason) for commit in self.commits])
        ranked: list[int] = np.lexsort((-np.arange(len(is_skipped)), is_skipped, -probabilities.round(6))).tolist()
        return ranked

    def _make_suspect(self, index: int, probabilities: Probabilities) -> Suspect:
        return Suspect(self.commits[index].commit, self.commits[index].subject, float(probabilities[index]))


def describe_doubt(probabilities: Probabilities) -> str:
    """Returns "" unless probably no commit of the range is to blame."""
    return f"none of these commits: {format_probability(probabilities[0])}" if probabilities[0] > 1 / 2 else ""


def sum_log_likelihoods(if_good: NDArray[np.float64], if_bad: NDArray[np.float64]) -> NDArray[np.float64]:
    """Takes each commit's log-likelihood on the first axis. Row i of the result is that of "bad from commit i on".

    That is the sum of `if_good` over the commits before i, and of `if_bad` over the others.
    """
    bad_from_here = np.cumsum(if_bad[::-1], axis=0)[::-1]
    total: NDArray[np.float64] = bad_from_here + np.cumsum(if_good, axis=0) - if_good
    return total


def normalize(log_weights: NDArray[np.float64]) -> Probabilities:
    weights: Probabilities = np.exp(log_weights - log_weights.max())
    weights /= weights.sum()
    return weights
