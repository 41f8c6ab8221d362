"""Finds since which night and build a campaign has had a failure.

A night without the failure says something only if it ran a combination in which the failure occurs, on another build,
and often enough. Such runs are *clean*. A few clean runs between two nights with the failure are taken for luck.

Otherwise a rare failure would seem new after each night that missed it, and would point to an innocent commit. Clean
runs are *convincing* if, at tonight's rate, they would all have passed in less than one case of 20. For a failure in 5
of tonight's 100 runs, that takes 60 clean runs. The search goes back through the nights until it has found as many.

Runs without the failure on a build that is known to have it are *lucky*. They vouch for nothing, however many they are.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.failure_groups import CampaignSummary
from splitbrain.harness.campaigns.history.records import CombinationRuns
from splitbrain.harness.util.text import format_count, join_with_and

MAX_MISS_PROBABILITY = 0.05  # that the clean runs had the bug, at tonight's rate, and missed it
MINUTE_LENGTH = len("2027-01-03 02:00")


class DatedRuns(NamedTuple):
    began: str
    runs: CombinationRuns


class Onset(NamedTuple):
    began: str  # the start of the first night with the failure
    builds: list[BuildIdentity]  # that had it in that night, as far as they are known
    earlier_nights: int  # with the failure, since then
    clean: list[DatedRuns]  # before that night, the newest first
    is_convincing: bool  # whether the clean runs are enough
    lucky_runs: int  # before that night, on a build that has the failure

    @property
    def first_seen(self) -> str:
        return self._format_night(self.began, self.builds)

    @property
    def last_without(self) -> str:
        return self._format_night(self.clean[0].began, [self.clean[0].runs.identity]) if self.clean else ""

    @property
    def commit_range(self) -> tuple[str, str] | None:
        """Returns a good and a bad commit. It takes all the clean runs to vouch for a commit, so that is the oldest."""
        good = [each.runs.identity for each in self.clean if _is_commit(each.runs.identity)]
        bad = [identity for identity in self.builds if _is_commit(identity)]
        return (good[-1].commit, bad[0].commit) if good and len(bad) == 1 else None

    def describe(self) -> list[str]:
        lines = [f"first seen on {self.first_seen}"]
        if self.lucky_runs:
            lines.append(f"{format_count(self.lucky_runs, 'earlier run')} of the same build did not show it")
        if self.clean:
            runs = format_count(sum(each.runs.judged for each in self.clean), "run")
            when = "on" if len({each.began for each in self.clean}) == 1 else "up to"
            doubt = "" if self.is_convincing else ", too few to rule it out"
            lines.append(f"not seen in {runs} {when} {self.last_without}{doubt}")
        elif not self.lucky_runs:
            lines.append("no night before that is known to have run the same combination, so it may be older")
        return lines

    def _format_night(self, began: str, builds: Iterable[BuildIdentity]) -> str:
        is_close = bool(self.clean) and self.clean[0].began[:MINUTE_LENGTH] == self.began[:MINUTE_LENGTH]
        start = began if is_close else began[:MINUTE_LENGTH]
        labels = [identity.label for identity in builds if identity]
        return f"{start} (build {join_with_and(labels)})" if labels else start


def find_onset(
    signatures: Collection[str],
    began: str,
    tonight: Sequence[CombinationRuns],
    earlier: Iterable[CampaignSummary],
    had_failure: Callable[[CampaignSummary], bool],
    *,
    was_fixed: bool = False,
) -> Onset:
    """`tonight` has the combinations in which the failure occurred, and `earlier` begins with the newest night.

    If the user has marked it as fixed, one clean run is enough to end its earlier occurrence.
    """
    rates = _estimate_rates(signatures, tonight)
    builds = _list_failing_builds(signatures, tonight)
    failing_builds, earlier_nights, lucky_runs = set(builds), 0, 0
    clean: list[DatedRuns] = []
    for night in earlier:
        if had_failure(night):
            if was_fixed and clean:
                break
            began, builds = night.began, _list_failing_builds(signatures, night.combinations)
            failing_builds.update(builds)
            earlier_nights, lucky_runs, clean = earlier_nights + 1, 0, []
            continue
        for runs in night.combinations:
            if runs.combination not in rates or not runs.judged:
                continue
            # Many builds print one version, such as 0.1.0-dev.
            if runs.identity in failing_builds and not (runs.identity.dirty or runs.identity.version):
                lucky_runs += runs.judged
            else:
                clean.append(DatedRuns(night.began, runs))
        if _is_convincing(clean, rates):
            break
    return Onset(began, builds, earlier_nights, clean, _is_convincing(clean, rates), lucky_runs)


def _estimate_rates(signatures: Collection[str], tonight: Sequence[CombinationRuns]) -> dict[str, float]:
    """One more run is assumed to pass, since one failure in one run does not show that all runs fail."""
    rates = {}
    for name in {runs.combination for runs in tonight}:
        own = [runs for runs in tonight if runs.combination == name]
        rates[name] = sum(runs.count_failed(signatures) for runs in own) / (sum(runs.judged for runs in own) + 1)
    return rates


def _list_failing_builds(signatures: Collection[str], combinations: Iterable[CombinationRuns]) -> list[BuildIdentity]:
    return list(
        dict.fromkeys(runs.identity for runs in combinations if runs.identity and runs.count_failed(signatures))
    )


def _is_convincing(clean: Iterable[DatedRuns], rates: dict[str, float]) -> bool:
    return math.prod((1 - rates[runs.combination]) ** runs.judged for _, runs in clean) < MAX_MISS_PROBABILITY


def _is_commit(identity: BuildIdentity) -> bool:
    return bool(identity.commit) and not identity.dirty
