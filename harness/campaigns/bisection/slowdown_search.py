"""Searches for the first commit that is worse than the good end by more than a limit.

The first pairs measure the bad end. Of several figures with a limit, the search then follows the one that exceeds it
most clearly. Each further pair goes to the commit that is as likely to be good as bad, by `slowdown_model.py`.

A commit that is right at the limit could take any number of pairs. So a commit is skipped after `MAX_PAIRS_PER_COMMIT`,
and may then be named together with the next one (`search.py`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from statistics import fmean, pstdev

import numpy as np

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState, Conclusion
from splitbrain.harness.campaigns.bisection.record import CommitEvidence, SearchState
from splitbrain.harness.campaigns.bisection.search import MAX_UNSTARTED_RUNS, Probabilities, Search
from splitbrain.harness.campaigns.bisection.slowdown_model import compute_slowdown_probabilities
from splitbrain.harness.campaigns.compare.comparison_result import MIN_REAL_CLUSTER_SPREAD
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.util.text import format_count

OPENING_PAIRS = 3
MAX_PAIRS_PER_COMMIT = 12  # as in a comparison


class SlowdownSearch(Search):
    def __init__(
        self,
        commits: Sequence[CommitEvidence],
        limits: Mapping[str, float],
        error: float,
        run_count: int = 0,
        state: SearchState | None = None,
    ) -> None:
        super().__init__(commits, error, run_count, state)
        self.limits = limits

    @property
    def figure(self) -> str:
        """The one that is followed. Only the opening pairs count, so that it stays the same."""

        def score_excess(figure: str) -> tuple[int, float]:
            """Ranks by the number of pairs, and then by the excess over the limit in units of the figure's noise."""
            opening = self.commits[-1].log_ratios.get(figure, [])[:OPENING_PAIRS]
            if not opening:
                return 0, 0.0
            excess = fmean(opening) - math.log1p(self.limits[figure])
            return len(opening), excess / max(MIN_REAL_CLUSTER_SPREAD, pstdev(opening))

        return max(self.limits, key=score_excess)

    @property
    def limit(self) -> str:
        return format_limits({self.figure: self.limits[self.figure]})

    def compute_probabilities(self) -> Probabilities:
        figure = self.figure
        log_ratios = [commit.log_ratios.get(figure, []) for commit in self.commits]
        return compute_slowdown_probabilities(log_ratios, math.log1p(self.limits[figure]))

    def choose_commit(self) -> int:
        if self._is_opening:
            return self.bad_end
        is_bad = np.cumsum(self.compute_probabilities()[1:])
        candidates = [index for index in range(1, len(self.commits)) if not self.commits[index].skip_reason]
        return min(candidates, key=lambda index: abs(is_bad[index - 1] - 1 / 2))

    def record_pair(self, index: int, good: Mapping[str, float], tested: Mapping[str, float], problem: str) -> str:
        """Takes the figures of both runs, and why one may be missing. Returns what the commit's pairs have shown."""
        evidence, is_opening = self.commits[index], self._is_opening
        self.run_count += 2
        ratios = {
            metric.key: math.log(tested[metric.key] / good[metric.key]) * (-1 if metric.more_is_better else 1)
            for metric in METRICS
            if metric.key in (self.limits if is_opening else [self.figure])
            if good[metric.key] > 0 and tested[metric.key] > 0
        }
        for figure, log_ratio in ratios.items():
            evidence.log_ratios.setdefault(figure, []).append(log_ratio)
        measured = evidence.log_ratios.get(self.figure, [])
        if not ratios:
            evidence.unjudged += 1
            reason = f"{self.figure} was not measured: {problem}"
            if evidence.unjudged >= MAX_UNSTARTED_RUNS * (1 + len(measured)):
                self.skip_commit(index, reason)
            return reason
        change = f"{self.figure} {format_change(measured)} in {format_count(len(measured), 'pair')}"
        if not self._skip_branch_if_base_is_bad() and len(measured) >= MAX_PAIRS_PER_COMMIT and not self.is_finished:
            self.skip_commit(index, f"too close to the limit to tell: {change}")
        return change

    def skip_commit(self, index: int, reason: str) -> None:
        super().skip_commit(index, reason)
        self._skip_branch_if_base_is_bad()

    def _conclude_range(self) -> Conclusion:
        bad = self.commits[-1]
        conclusion = self._conclude_from_probabilities(may_finish=not self._is_opening)
        if conclusion.state == BisectionState.OLDER:
            change = f"{self.figure} is {format_change(bad.log_ratios[self.figure])}"
            reason = f"{bad.commit[:SHORT_HASH_LENGTH]} is within the limit {self.limit}: {change}"
            return Conclusion(BisectionState.IMPOSSIBLE, reason=reason)
        if self.commits[0].skip_reason:
            return self._explain_skipped_end(0)
        is_bad_end_doubtful = self._is_opening or self.compute_probabilities()[0] > self._error / 2
        if bad.skip_reason and conclusion.state == BisectionState.UNFINISHED and is_bad_end_doubtful:
            return self._explain_skipped_end(self.bad_end)
        return conclusion

    @property
    def _is_opening(self) -> bool:
        return max(map(len, self.commits[-1].log_ratios.values()), default=0) < OPENING_PAIRS


def format_change(log_ratios: Sequence[float]) -> str:
    change = math.expm1(fmean(log_ratios))
    return f"{100 * abs(change):.0f} % {'worse' if change > 0 else 'better'}"


def format_limits(limits: Mapping[str, float]) -> str:
    """Returns them as `--limit` takes them."""
    return ",".join(f"{figure}={100 * limit:g}%" for figure, limit in limits.items())
