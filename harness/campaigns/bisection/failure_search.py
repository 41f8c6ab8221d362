"""Searches for the commit that introduced a failure, even if the failure occurs in only some of the runs.

Both ends are checked first: the bad one must show the failure, and the good one must have had a run with a verdict.
From then on `failure_model.py` chooses the commits. It returns to the good end as long as that may be bad too.

A run counts as a failure, as a pass, or as *unjudged*. One that did not start, or that another failure has ended, had
no chance to show this failure. As a pass it would clear a bad commit, and the search would blame a later one. A commit
with nearly only such runs is skipped.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.failure_model import FailureModel
from splitbrain.harness.campaigns.bisection.record import BisectionState, CommitEvidence
from splitbrain.harness.campaigns.bisection.search import (
    DEFAULT_ERROR,
    MAX_UNSTARTED_RUNS,
    Conclusion,
    Probabilities,
    Search,
)
from splitbrain.harness.diagnosis.failure import identify
from splitbrain.harness.runner.classification import classify_run
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.text import format_count

# Like `MAX_UNSTARTED_RUNS`, for runs that another failure has ended. That one may be intermittent too.
MAX_HIDDEN_RUNS = 5
MAX_BATCHES_UNTIL_FIRST_FAILURE = 60


class FailureSearchSpec(NamedTuple):
    error: float = DEFAULT_ERROR
    batch_size: int = 1  # the runs that a commit gets at a time
    max_batches_until_failure: int = MAX_BATCHES_UNTIL_FIRST_FAILURE  # on the bad end
    older_prior: float | None = None  # By default, the good end is as suspect as any other commit.
    culprits: frozenset[str] = frozenset()  # the commits of other failures
    usual_rate: float = 0.0  # see `FailureModel`
    may_fail_anywhere: bool = False
    may_adopt_related_form: bool = False
    # The failed and all replays of the scenario before the search. They improve the first estimate of its rate.
    earlier_recurrence: tuple[int, int] = (0, 0)


class FailureSearch(Search):
    def __init__(
        self, commits: Sequence[CommitEvidence], target: BisectedFailure, spec: FailureSearchSpec, run_count: int = 0
    ) -> None:
        super().__init__(commits, spec.error, run_count)
        self.target = target
        self.batch_size = spec.batch_size
        self._spec = spec
        priors = _assign_priors(commits, spec)
        self._model = FailureModel(priors, spec.usual_rate, may_fail_anywhere=spec.may_fail_anywhere)
        self._latest: tuple[list[tuple[int, int]], Probabilities] | None = None
        self._runs_of_ends: dict[int, list[RunResult]] = {0: [], self.bad_end: []}  # until the bad end has failed

    def compute_probabilities(self) -> Probabilities:
        # Each step asks several times.
        counts = [(commit.failures, commit.passes) for commit in self.commits]
        if self._latest is None or self._latest[0] != counts:
            self._latest = counts, self._model.compute_probabilities(self.commits)
        return self._latest[1]

    def choose_commit(self, pending: Sequence[int] = ()) -> int:
        """`pending` has the commit of each batch that is under way."""
        good, bad = self.commits[0], self.commits[-1]
        # The first run is alone, and only a failure lets the next ones spread over the range.
        if self.run_count and not (good.failures or good.passes or 0 in pending):
            return 0
        if not bad.failures:
            return self.bad_end
        return self._model.choose_commit(self.commits, pending, self.batch_size)

    def record_runs(self, index: int, runs: Sequence[RunResult]) -> str:
        """Returns what they have shown."""
        evidence, had_bad_end_failed = self.commits[index], bool(self.commits[-1].failures)
        if index == 0:
            self.target.of_good_end.update(identify(finding).signature for run in runs for finding in run.findings)
        failures, passes = self.target.count_runs(runs)
        if had_bad_end_failed:  # They would make the failure seem rare, and a rare one takes many runs to rule out.
            passes -= self.target.count_doubtful_passes(runs)
        evidence.failures += failures
        evidence.passes += passes
        evidence.unjudged += len(runs) - failures - passes
        self.other_failures.update(*map(self.target.list_other_violations, runs))
        failed_runs = [run for run in runs if classify_run(run).has_failure]
        max_unjudged = MAX_HIDDEN_RUNS if failed_runs else MAX_UNSTARTED_RUNS
        if not (failures or passes) and evidence.unjudged >= max_unjudged * (1 + evidence.failures + evidence.passes):
            self.skip_commit(index, runs[0].reasons[0])
        if not had_bad_end_failed and index in self._runs_of_ends:
            self._runs_of_ends[index] += runs
            if self.commits[-1].failures:
                earlier_failures, earlier_runs = self._spec.earlier_recurrence
                evidence.failures += earlier_failures
                evidence.passes += earlier_runs - earlier_failures
            elif self._adopt_related_form():
                return f"following the related failure {self.target.failure.signature}"
        if failures or passes:
            return f"fails in {evidence.failures} of {evidence.failures + evidence.passes}"
        if failed_runs:
            return f"a run had another failure and does not count: {failed_runs[0].headline}"
        return f"no verdict: {runs[0].headline}"

    @property
    def is_failure_missing(self) -> bool:
        """Whether the bad end has had all its tries in vain."""
        bad = self.commits[-1]
        return not bad.failures and bad.passes >= self._spec.max_batches_until_failure * self.batch_size

    def conclude(self) -> Conclusion:
        good, bad = self.commits[0], self.commits[-1]
        if good.failures and not self._spec.may_fail_anywhere:
            return Conclusion(BisectionState.OLDER)
        if good.skip_reason:
            return self._explain_skipped_end(0)
        if bad.skip_reason and not bad.failures:
            return self._explain_skipped_end(self.bad_end)
        if self.is_failure_missing:
            runs = f"{format_count(bad.passes, 'run')} of {bad.commit[:SHORT_HASH_LENGTH]}"
            return Conclusion(BisectionState.IMPOSSIBLE, reason=f"the failure did not occur in {runs}")
        return self._conclude_from_probabilities(may_finish=bool(bad.failures and (good.passes or good.failures)))

    def _adopt_related_form(self) -> bool:
        bad, good_runs, bad_runs = self.commits[-1], *self._runs_of_ends.values()
        is_hopeless = not self.target.is_exact or self.is_failure_missing or bool(bad.skip_reason)
        if not (self._spec.may_adopt_related_form and is_hopeless and good_runs):
            return False
        if not self.target.adopt_related_form(bad_runs):
            return False
        self.other_failures.discard(self.target.failure.signature)
        for index, runs in self._runs_of_ends.items():
            end = self.commits[index]
            end.failures, end.passes = self.target.count_runs(runs)
            end.unjudged, end.skip_reason = 0, ""
        return True


def _assign_priors(commits: Sequence[CommitEvidence], spec: FailureSearchSpec) -> Probabilities:
    """One bug often has several signatures, so the culprit of another failure is as suspect as all other commits."""
    older = spec.older_prior or 1 / len(commits)
    weights = np.array([len(commits) if each.commit in spec.culprits else 1 for each in commits[1:]])
    return np.append(older, (1 - older) * weights / weights.sum())
