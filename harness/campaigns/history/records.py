"""Defines what a night's summary says about each combination and each comparison, for later nights to read.

A *combination* is a cell under a name that stays the same from night to night, although the build changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from functools import cached_property, lru_cache

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.history.commits import CommitRange
from splitbrain.harness.campaigns.matrix import Cell, Combination, Recheck
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.defaults import DEFAULT_BUILD
from splitbrain.harness.diagnosis.conditions import ConditionSet, omit_secret_settings
from splitbrain.harness.diagnosis.failure import Failure, Match, match_failure
from splitbrain.harness.diagnosis.gaps import Gap
from splitbrain.harness.diagnosis.observation import Sighting
from splitbrain.harness.diagnosis.presence import Presence, RunEvidence, SoughtFailure, judge_presence
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.stats import Estimate
from splitbrain.harness.util.text import format_count


class HamperedRuns(msgspec.Struct, frozen=True):
    """Judged runs that could not have shown every failure, or that alone could have shown one at a crash point."""

    signatures: tuple[str, ...]
    avoided: ConditionSet  # by the search
    is_cut_short: bool  # or has any other gap
    count: int
    crash_points: tuple[str, ...] = ()

    @property
    def evidence(self) -> RunEvidence:
        sightings = tuple(Sighting(Failure(name)) for name in self.signatures)
        return RunEvidence(sightings, (Gap.CUT_SHORT,) * self.is_cut_short, self.avoided, self.crash_points)


class CombinationRuns(msgspec.Struct, frozen=True, dict=True):
    """One night's runs of one combination on one build. A build that changes during the night gives two of these."""

    combination: str
    build: str  # its name, such as "current"
    identity: BuildIdentity
    runs: int
    judged: int  # the runs that passed or had a failure
    failures: list[tuple[tuple[str, ...], int]]  # the signatures of a run, with the number of such runs
    hampered: list[HamperedRuns] = []
    reproduces: str = ""  # the signature that its scenario was kept for
    recurrence: tuple[int, int] = (0, 0)  # how often that scenario had failed by then, and how often it had run
    recheck: Recheck | None = None
    key: Combination | None = None  # of which `combination` is the label; releases up to 1.4 stored only that

    @property
    def failed(self) -> int:
        return sum(count for _, count in self.failures)

    def count_failed(self, signatures: Collection[str]) -> int:
        """Returns the number of runs with any of these signatures, which have their store's prefix."""
        return sum(
            count
            for seen, count in self.failures
            if any(covers_signature(name, signature) for name in seen for signature in signatures)
        )

    def count_able(self, sought: SoughtFailure) -> int:
        """Returns the number of judged runs that had this failure, or have shown that it is absent."""
        runs = self._evidence if sought.crash_points else self._evidence_without_points
        return sum(count for run, count in runs if _has_tested(sought, run))

    @cached_property
    def _evidence_without_points(self) -> list[tuple[RunEvidence, int]]:
        """Is much shorter, since few runs have the same crash points."""
        counts: Counter[RunEvidence] = Counter()
        for run, count in self._evidence:
            counts[run._replace(crash_points=())] += count
        return list(counts.items())

    @cached_property
    def _evidence(self) -> list[tuple[RunEvidence, int]]:
        """Has the judged runs."""
        others = Counter(dict([((), self.judged - self.failed), *self.failures]))
        for each in self.hampered:
            others[each.signatures] -= each.count
        plain = (HamperedRuns(names, ConditionSet(), is_cut_short=False, count=n) for names, n in others.items() if n)
        return [(each.evidence, each.count) for each in (*self.hampered, *plain)]


class BrokenBuild(msgspec.Struct, frozen=True):
    """A build that does not compile, or has not started once in a night."""

    build: str
    identity: BuildIdentity
    combinations: list[str]
    error: str
    last_good: BuildIdentity  # of the latest night in which it started
    commits: CommitRange | None  # since then
    is_fixed: bool = False  # whether it is that build of an upgrade which the night does not follow
    compiles: bool = True

    @property
    def title(self) -> str:
        return f"The build {self.identity.describe(self.build)} {'does not start' if self.compiles else 'has failed'}"

    def describe_start(self) -> str:
        if self.is_fixed:
            return "no new commit is in this build, so the machine or the adapter may have changed"
        if not self.last_good:
            return "no earlier night is known to have run it"
        if self.last_good == self.identity and not self.identity.dirty:
            return "the same build has started in an earlier night, so the machine or the adapter may have changed"
        count = f", {format_count(self.commits.count, 'commit')} earlier" if self.commits else ""
        return f"it last worked at {self.last_good.label}{count}"


class ComparedBuilds(msgspec.Struct, frozen=True):
    """One night's comparison of a combination's build with its baseline."""

    combination: str
    identity: BuildIdentity
    baseline: str  # its name, such as "git:v1.4"
    baseline_identity: BuildIdentity
    outcome: Outcome
    headline: str
    ratios: dict[str, Estimate]  # of the build to the baseline, by the metric's key in `limit`
    limit: str
    page: str  # relative to the night's folder


@lru_cache(maxsize=16384)
def _has_tested(sought: SoughtFailure, run: RunEvidence) -> bool:
    return judge_presence(sought, run).presence in {Presence.SAME, Presence.ABSENT}


def covers_signature(signature: str, other: str) -> bool:
    return match_failure(Failure(signature), Failure(other)) is Match.SAME


def identify_combinations(cells: Sequence[Cell]) -> list[Combination]:
    """Returns the combination of each cell.

    A commit or an image, such as `image:nightly-0102`, is left out, unless it tells two builds of the store apart.
    """
    keys = []
    for cell in cells:
        plan = replace(cell.plan, options=omit_secret_settings(cell.plan.options), block=Plan().block)
        peers = {each.plan.tested_build for each in cells if each.plan.system == plan.system and not each.regression}
        if plan.tested_build.startswith(("git:", "image:")) and peers == {plan.tested_build}:
            plan = plan.replace_tested_build(DEFAULT_BUILD)
        keys.append(replace(cell, plan=plan).combination)
    return keys


def name_combinations(cells: Sequence[Cell]) -> list[str]:
    return [key.label for key in identify_combinations(cells)]
