"""Chooses the good end of a night's bisection from the builds of earlier nights.

A build without the failure may just have had too few runs. It counts as good if chance would seldom have put so many
of the failures into the later builds' runs. The clean runs of later builds count for it too, since they would be bad if
it were. If no build gets that far, the oldest clean one is the best guess. The search checks its good end either way.

A build is *clean* if it did not have the failure. For a failure that has risen, it is enough that it had less than half
of the later builds' rate.

For example, 2 of tonight's 100 runs fail, and each earlier build has had 100 clean runs. If last night's build had the
bug too, chance would put both failures into tonight's runs in 25 % of cases. Over two earlier builds that is 11 %, and
over three 6 %. So the third build back is the good end.

A good end that is too late has the bug itself, and the search then names no commit. One that is too early only makes
the range longer.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from typing import NamedTuple

import scipy

from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.util.stats import wilson_interval

MAX_CHANCE = 0.1


class BuildRuns(NamedTuple):
    commit: str
    failed: int
    judged: int

    @property
    def least_rate(self) -> float:
        return wilson_interval(self.failed, self.judged).low or 0.0

    def add(self, other: BuildRuns) -> BuildRuns:
        return BuildRuns(other.commit, self.failed + other.failed, self.judged + other.judged)


NO_RUNS = BuildRuns("", 0, 0)


def find_good_end(tonight: BuildRuns, earlier: Iterable[BuildRuns], status: GroupStatus) -> str | None:
    """`earlier` has one combination's runs in each night, the newest first. Returns None if no build is clean."""
    bad, clean = tonight, NO_RUNS
    for commit, nights in groupby((night for night in earlier if night.judged), key=lambda night: night.commit):
        build = NO_RUNS
        for night in nights:
            build = build.add(night)
        is_rarer = status == GroupStatus.RISEN and 2 * build.failed * bad.judged < bad.failed * build.judged
        if commit != tonight.commit and (is_rarer or not build.failed):
            clean = clean.add(build)
            if _compute_chance(bad, clean) <= MAX_CHANCE:
                return build.commit
        else:
            bad, clean = bad.add(clean).add(build), NO_RUNS
    return clean.commit if clean.judged else None


def _compute_chance(bad: BuildRuns, clean: BuildRuns) -> float:
    """Returns the probability that `bad` gets so many of the failures or more, if both have the same rate.

    This is the binomial test for two rates, which stays fast with millions of simulated runs.
    """
    return float(scipy.special.betainc(bad.failed, clean.failed + 1, bad.judged / (bad.judged + clean.judged)))
