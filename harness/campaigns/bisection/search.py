"""What the searches for a failure and for a slowdown share: their commits, their suspects, and when they end.

Commit 0 is the *good end*, and the last one the *bad end*. Each commit has a probability of being the first bad one.
That of commit 0 stands for "no commit of the range is to blame".

No run can tell a skipped commit from the next one, so the two form a *group*. A search ends when one group is likely
enough. For example, commit 2 does not build, and commits 2 and 3 have 49.8 % each. Neither could ever reach 99 %, but
their group has. So the search ends, and names both.

After a `git pull`, and inside a merge, the range begins with a *branch*: commits that need not descend from the good
end. Commit 1 is then their *base*, at which they left the good history. It is tested like any other, since the first
commit of the branch is guilty only if its parent is good. A bad base has a bug that was fixed before the good end. If
it is bad or may be, runs on the branch say nothing, and its commits are skipped.

If the answer is a merge, the search *enters* it: the merged commits become its range. The merge remains the answer
until that gives a better one.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.conclusion import (
    Answer,
    BisectionState,
    Conclusion,
    Suspect,
    describe_suspects,
    format_probability,
    is_likelier_than_rest,
)
from splitbrain.harness.campaigns.bisection.record import CommitEvidence, SearchState
from splitbrain.harness.campaigns.bisection.store_history import StoreHistory
from splitbrain.harness.campaigns.bisection.twins import join_twins
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

Probabilities = NDArray[np.float64]

# A commit is skipped after so many runs that could not start, for each one that could. A busy machine may spoil one.
MAX_UNSTARTED_RUNS = 2
MIN_PROBABILITY_OF_BAD_BASE = 0.9
BAD_BASE_REASON = "its branch began before the good revision, on a commit that may be bad too"


class Search(ABC):
    def __init__(
        self, commits: Sequence[CommitEvidence], error: float, run_count: int, state: SearchState | None
    ) -> None:
        """`error` is the accepted probability of naming a wrong commit. The search changes its arguments."""
        self.commits = commits
        self.run_count = run_count
        self.state = state or SearchState()
        self.other_failures: set[str] = set()
        self._error = error

    @abstractmethod
    def compute_probabilities(self) -> Probabilities:
        """Returns, for each commit, the probability that it is the first bad one."""

    @abstractmethod
    def _conclude_range(self) -> Conclusion:
        """Returns the answer so far among the present commits."""

    @property
    def bad_end(self) -> int:
        return len(self.commits) - 1

    @property
    def is_finished(self) -> bool:
        return self._conclude_range().state != BisectionState.UNFINISHED

    def conclude(self) -> Conclusion:
        """Returns the answer so far."""
        inside, merge = self._conclude_range(), self.state.merge
        if merge is None:
            return inside
        is_rise = merge.answer.is_rise or inside.answer.is_rise or bool(self.commits[0].failures)
        inside, merge = (replace(each, answer=replace(each.answer, is_rise=is_rise)) for each in (inside, merge))
        suspects = [each for each in inside.suspects if each.commit != merge.suspects[0].commit]
        if inside.state == BisectionState.FOUND and len(suspects) == len(inside.suspects):
            return inside
        if inside.culprit:
            reason = "the merged commits are good by themselves"
            last_good = "" if merge.culprit else merge.answer.last_good
            return replace(merge, reason=reason, answer=replace(merge.answer, last_good=last_good))
        if inside.state == BisectionState.UNFINISHED and suspects:
            return replace(merge, reason=f"inside the merge, {describe_suspects(suspects)}")
        return replace(merge, reason="no run can tell which commit inside the merge is to blame")

    def run_into_merges(self, run: Callable[[], None], history: StoreHistory, progress: ProgressReporter) -> None:
        """`run` returns when the search of the present commits, or the time, has ended."""
        run()
        while (conclusion := self._conclude_range()).is_accusation:
            merge = conclusion.suspects[0]  # Of a group, that is the one which has been tested.
            is_entered = self.state.merge is not None and merge.commit == self.state.merge.suspects[0].commit
            if is_entered or not (inside := history.list_merged(self.commits[0].commit, merge.commit)):
                return
            progress.print_message(
                f"{merge.label} is a merge, and the first commit that was seen to be bad: going on inside it"
            )
            self._enter_merge(conclusion, add_evidence(inside, self.commits))
            run()

    def find_index(self, commit: str) -> int:
        """A twin has that of the commit which it has joined."""
        commits = enumerate(self.commits)
        return next(index for index, first in commits if any(each.commit == commit for each in (first, *first.twins)))

    def record_build(self, commit: str, outputs_digest: str) -> None:
        """This may change the indexes of the commits."""
        self.commits[self.find_index(commit)].outputs_digest = outputs_digest
        self.commits = join_twins(self.commits)

    def skip_commit(self, index: int, reason: str) -> None:
        self.commits[index].skip_reason = reason
        self.commits[index].is_excluded = True

    def describe_step(self, index: int, result: str) -> str:
        """Returns a line with a commit's latest `result`, and with the suspect if there is one."""
        tested = self.commits[index]
        if tested.skip_reason:
            result = f"skipped: {tested.skip_reason.splitlines()[0]}"
        probabilities = self.compute_probabilities()
        parts = [f"{tested.commit[:SHORT_HASH_LENGTH]} {tested.subject}: {result}"]
        left = self._list_suspects(probabilities)
        if left and is_likelier_than_rest(left[0].probability):
            parts.append(f"suspect: {left[0].label}, {format_probability(left[0].probability)}")
        elif left:
            parts.append(f"{format_count(len(left), 'commit')} left")
        return "; ".join(filter(None, [*parts, describe_doubt(probabilities)]))

    def _enter_merge(self, merge: Conclusion, commits: Sequence[CommitEvidence]) -> None:
        self.state.merge = merge
        self.commits = commits

    def _skip_branch_if_base_is_bad(self) -> bool:
        """Returns whether it has."""
        probabilities = self.compute_probabilities()
        group = self._find_likeliest_group(probabilities)
        if not self._has_base(group) or probabilities[group].sum() < min(MIN_PROBABILITY_OF_BAD_BASE, 1 - self._error):
            return False
        for commit in self.commits:
            if commit.is_on_branch:
                commit.trials, commit.log_ratios = [], {}
                commit.skip_reason, commit.is_excluded = BAD_BASE_REASON, True
        return True

    def _has_base(self, group: range) -> bool:
        base = self.commits[1]
        return group.start == 1 and base.is_on_branch and base.skip_reason != BAD_BASE_REASON

    def _explain_skipped_end(self, index: int) -> Conclusion:
        end = self.commits[index]
        revision = f"the {'bad' if index else 'good'} revision {end.commit[:SHORT_HASH_LENGTH]}"
        return Conclusion(BisectionState.IMPOSSIBLE, reason=f"{revision} cannot be tested: {end.skip_reason}")

    def _conclude_from_probabilities(self, *, may_finish: bool) -> Conclusion:
        """Returns `OLDER` if no commit of the range is to blame."""
        probabilities = self.compute_probabilities()
        group = self._find_likeliest_group(probabilities)
        if not may_finish or probabilities[group].sum() < 1 - self._error:
            return Conclusion(BisectionState.UNFINISHED, self._list_suspects(probabilities))
        if group == range(1):
            return Conclusion(BisectionState.OLDER)
        suspects = self._list_suspects(probabilities, group)
        if not group.start:
            return replace(self._explain_skipped_end(0), suspects=suspects)
        return Conclusion(BisectionState.FOUND, suspects, answer=Answer(self.commits[group.start - 1].last_commit))

    def _find_likeliest_group(self, probabilities: Probabilities) -> range:
        count = len(self.commits)
        starts = [index for index in range(count) if not index or not self.commits[index - 1].skip_reason]
        best = int(np.add.reduceat(probabilities, starts).argmax())
        return range(starts[best], [*starts, count][best + 1])

    def _list_suspects(self, probabilities: Probabilities, group: range | None = None) -> tuple[Suspect, ...]:
        """Returns all of the `group`, or else as many as the error requires. The likeliest comes first."""
        has_base = self.commits[1].is_on_branch  # It is older than the good end, and so no suspect.
        suspects: list[Suspect] = []
        total = probabilities[: 1 + has_base].sum()
        for index in self._rank_commits(probabilities):
            if index > has_base and (index in group if group else total < 1 - self._error):
                commit = self.commits[index]
                suspects.append(Suspect(commit.commit, commit.subject, float(probabilities[index])))
                total += probabilities[index]
        return tuple(suspects)

    def _rank_commits(self, probabilities: Probabilities) -> list[int]:
        """In a tie, a commit that can be tested comes first, since the failure can be seen on it. Then the latest."""
        is_skipped = np.array([bool(commit.skip_reason) for commit in self.commits])
        ranked: list[int] = np.lexsort((-np.arange(len(is_skipped)), is_skipped, -probabilities.round(6))).tolist()
        return ranked


def add_evidence(commits: Sequence[CommitEvidence], earlier: Sequence[CommitEvidence]) -> list[CommitEvidence]:
    """Returns a new range with the runs that its commits have had in an `earlier` one."""
    known = {each.commit: each for each in earlier}
    return [replace(known.get(each.commit, each), is_on_branch=each.is_on_branch, twins=[]) for each in commits]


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
