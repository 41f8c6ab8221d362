"""Splits the sightings of a failure into *periods*: each lasts from a first sighting until the failure is gone.

A run is *clean* if it shows that the failure is absent (`harness/diagnosis/presence.py`), although its combination has
had it. Runs of a build that is known to have the failure are only *lucky*: they vouch for nothing, and lower its rate.
Clean runs are *convincing* if, at an unchanged rate, chance would seldom put all failures into the other runs. That is
Fisher's exact test, which allows for how little a few failures say about the rate.

To end a period, the test is stricter in two ways. An unfixed bug gets a new chance to look gone after each build that
has shown it, so these tests share the 5 %: the one after the nth build gets 5 % / (n * (n + 1)). And a period always
begins with a failed run, so that one does not count for the rate, unless it is the only one. After 8 failures in 10
runs of one build it takes 4 clean runs, after 5 in 100 it takes 148, and after 1 in 20 it takes 781.

| a sighting | belongs to |
|---|---|
| after clean runs that are not convincing | the same period |
| after convincing ones, or after any if it had been marked as fixed | a new period |
| in a combination that had stayed clean beyond chance while others failed | a new period beside the other one |
| in a combination from which it had gone while it stayed in others | a new period beside the other one |
| from which a bisection has found the clean builds to have the failure too | the same period after all |
| in a combination that then stays clean beyond chance while others fail | a period of its own, which is gone |
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.record import Bisection
from splitbrain.harness.campaigns.failure_groups import CampaignSummary, GroupSummary
from splitbrain.harness.campaigns.history.records import CombinationRuns
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.diagnosis.marks import KnownFailure

MAX_CHANCE = 0.05
MAX_CHANCE_OF_GAP = 0.001  # A rare failure must not lose its past to each lucky night.
_NUMBER = attrgetter("number")


class NightRuns(NamedTuple):
    """What one night's runs of one combination and build say about a failure."""

    number: int  # of the night, counted from the oldest
    night: CampaignSummary
    runs: CombinationRuns
    failed: int
    able: int  # the judged runs that could have shown it
    able_anywhere: int  # the same, if its crash points do not matter
    group: GroupSummary | None  # None unless it was seen. An experiment can see what no run of the night has.
    crash_points: frozenset[str]  # of which a run must reach one to show it

    @property
    def combination(self) -> str:
        return self.runs.combination

    @property
    def origin(self) -> str:
        """A recheck shows the very bug that its run had, so the two are never told apart."""
        return self.runs.recheck.combination if self.runs.recheck else self.combination

    @property
    def build(self) -> BuildIdentity:
        return self.runs.identity

    @property
    def is_risen(self) -> bool:
        return self.group is not None and self.group.status == GroupStatus.RISEN

    @property
    def rate(self) -> Rate:
        return Rate(self.failed, self.able)

    @property
    def rates(self) -> dict[str, Rate]:
        return {self.combination: self.rate}


class Rate(NamedTuple):
    failed: int
    runs: int


class StoredBisection(NamedTuple):
    """The latest state of a bisection."""

    bisection: Bisection
    first_night: int
    folder: str  # the name of the night that has stored this state


@dataclass(eq=False)
class Period:
    """Its properties need `split_into_periods` to have finished."""

    mark: KnownFailure | None  # that covers it today
    timeline: Sequence[NightRuns]  # of all periods under that mark, the oldest first
    sightings: list[NightRuns] = field(default_factory=list)
    start_after: int = -1  # the night of the previous period's last sighting
    end_before: float = math.inf  # the night of the next period's first sighting
    bisections: list[StoredBisection] = field(default_factory=list)  # in the order in which they began

    @property
    def first(self) -> NightRuns:
        return self.sightings[0]

    @property
    def last(self) -> NightRuns:
        return self.sightings[-1]

    @property
    def group(self) -> GroupSummary:
        assert self.last.group
        return self.last.group

    @property
    def combinations(self) -> list[str]:
        return list(dict.fromkeys(each.combination for each in self.sightings))

    @property
    def origins(self) -> list[str]:
        return list(dict.fromkeys(each.origin for each in self.sightings))

    @property
    def night_count(self) -> int:
        return len({each.number for each in self.sightings})

    @property
    def is_return(self) -> bool:
        return self.start_after >= 0

    @property
    def is_gone(self) -> bool:
        return self.end_before < math.inf or bool(self.convincing_after)

    @property
    def gone_in(self) -> int | None:
        """The night whose runs have shown that it is gone."""
        return self.convincing_after[-1].number if self.convincing_after else None

    @property
    def max_chance_of_end(self) -> float:
        count = len({each.build if _is_exact(each.build) else each.number for each in self.sightings})
        return MAX_CHANCE / (count * (count + 1))

    @cached_property
    def convincing_after(self) -> list[NightRuns]:
        """The first clean runs that are convincing together, or none."""
        clean, rates, max_chance = self.clean_after, self.count_since_first(), self.max_chance_of_end
        prefixes = (clean[:end] for end in range(1, len(clean) + 1))
        return next((each for each in prefixes if _compute_chance(each, rates) < max_chance), [])

    @cached_property
    def clean_after(self) -> list[NightRuns]:
        return self.list_clean(self.last.number, self.end_before, self._rates)

    @cached_property
    def clean_before(self) -> list[NightRuns]:
        """Goes back until they are convincing, the newest first."""
        clean: list[NightRuns] = []
        for each in reversed(self.list_clean(self.start_after, self.first.number, self.combinations)):
            if clean and clean[-1].number != each.number and _is_convincing(clean, self._rates):
                break
            clean.append(each)
        return clean

    @property
    def has_clear_start(self) -> bool:
        return _is_convincing(self.clean_before, self._rates)

    @property
    def lucky_runs_before(self) -> int:
        earlier = self.select(self.start_after, self.first.number, self.combinations)
        failing = self._failing_builds
        return sum(each.able for each in earlier if each.build in failing)

    @property
    def runs_during(self) -> list[NightRuns]:
        """Has the lucky ones before and after it too. Leaves out those in which another period had the failure."""
        own, failing = set(map(id, self.sightings)), self._failing_builds
        nights = range(self.first.number, self.last.number + 1)
        nearby = self.select(min(self.start_after, nights.start - 1), math.inf, self.combinations)
        during = (each for each in nearby if each.number in nights or each.build in failing)
        return [each for each in during if not each.group or id(each) in own]

    @property
    def _failing_builds(self) -> set[BuildIdentity]:
        return {each.build for each in self.sightings if _is_exact(each.build)}

    @cached_property
    def _rates(self) -> dict[str, Rate]:
        return self.count_by_combination()

    def count_runs_until_gone(self, combination: str, limit: int) -> int:
        """Returns how many further clean runs of one combination would end it, or else the limit."""
        counts, rates = _count_clean(self.clean_after), self.count_since_first()
        for runs in range(limit):
            if _compute_chance_of_counts(counts + Counter({combination: runs}), rates) < self.max_chance_of_end:
                return runs
        return limit

    def find_origin(self) -> StoredBisection | None:
        return next((each for each in reversed(self.bisections) if each.bisection.status != GroupStatus.RISEN), None)

    def find_rise(self, *, is_new: bool) -> StoredBisection | None:
        """Returns the bisection of the rise that still lasts. If it `is_new`, no night since may have accepted it."""
        usual = (each.number for each in self.sightings if not each.is_risen)
        start_after = max(usual, default=-1) if is_new else -1
        rises = (each for each in reversed(self.bisections) if each.bisection.status == GroupStatus.RISEN)
        return next((each for each in rises if each.first_night > start_after and self._has_kept_rate(each)), None)

    def _has_kept_rate(self, stored: StoredBisection) -> bool:
        """Otherwise the rise has been undone, or another has followed it."""
        runs = list(self.select(stored.first_night - 1, math.inf, [stored.bisection.combination]))
        first = max((each for each in runs if each.number == stored.first_night), key=attrgetter("failed"))
        later = (each.rate for each in _drop_build(runs, first.build) if each.number > first.number)
        return not any(_is_clearly_higher(first.rate, each) or _is_clearly_higher(each, first.rate) for each in later)

    def split_at_jump(self, combination: str) -> tuple[list[NightRuns], list[NightRuns]] | None:
        """Returns the runs before and since a new build made the failure clearly more frequent, if it still is."""
        runs = [each for each in self.runs_during if each.combination == combination and each.able]
        before = Rate(0, 0)
        for index, (previous, each) in enumerate(pairwise(runs), start=1):
            before = Rate(before.failed + previous.failed, before.runs + previous.able)
            is_higher = _is_clearly_higher(each.rate, before) and _is_clearly_higher(runs[-1].rate, before)
            if is_higher and _drop_build([previous], each.build):
                return runs[:index], runs[index:]
        return None

    def select(self, after: int, before: float, combinations: Iterable[str]) -> Iterator[NightRuns]:
        names = set(combinations)
        start, end = bisect_right(self.timeline, after, key=_NUMBER), bisect_left(self.timeline, before, key=_NUMBER)
        return (each for each in self.timeline[start:end] if each.combination in names)

    def list_clean(self, after: int, before: float, combinations: Iterable[str]) -> list[NightRuns]:
        selected = (each for each in self.select(after, before, combinations) if each.able and not each.group)
        failing = self._failing_builds
        return [each for each in selected if each.build not in failing]

    def count_since_first(self) -> dict[str, Rate]:
        """Returns the rates against which its end is tested."""
        rates = self.count_by_combination()
        failed, runs = rates[self.first.combination]
        return rates | {self.first.combination: Rate(failed - 1, runs - 1)} if failed > 1 else rates

    def count_by_combination(self) -> dict[str, Rate]:
        """A kept scenario also has the runs with which `shrink` has measured its rate.

        A rise may be another bug, so its nights count only if there are no others.
        """
        kept = (each for each in self.timeline if each.runs.reproduces in self.group.all_signatures)
        rates = {each.combination: Rate(*each.runs.recurrence) for each in kept}
        for name in rates.keys() - self.combinations:  # One that passes beside the failure is about another bug.
            beside = self.select(self.first.number - 1, self.last.number + 1, [name])
            if _is_convincing((each for each in beside if not each.group), {name: rates[name]}):
                del rates[name]
        during = self.runs_during
        if not all(each.is_risen for each in self.sightings):
            during = [each for each in during if not each.is_risen]
        for name in self.combinations:
            own, earlier = [each for each in during if each.combination == name] or during, rates.get(name, Rate(0, 0))
            failed, runs = sum(each.failed for each in own), sum(each.able for each in own)
            rates[name] = Rate(earlier.failed + max(1, failed), earlier.runs + max(1, runs))
        return rates


def split_into_periods(
    mark: KnownFailure | None, timeline: Sequence[NightRuns], bisections: Sequence[StoredBisection]
) -> list[Period]:
    older = {each.first_night for each in bisections if each.bisection.state == BisectionState.OLDER}
    periods: list[Period] = []
    by_combination: dict[str, list[NightRuns]] = {}
    for runs in timeline:
        by_combination.setdefault(runs.combination, []).append(runs)
    for sighting in (each for each in timeline if each.group):
        if sighting.number not in older:
            periods += _split_off_cleared(periods, by_combination[sighting.combination], sighting.number)
        ended = [
            each
            for each in periods
            if each.end_before == math.inf and sighting.number not in older and _has_ended(each, sighting)
        ]
        going_on = [each for each in periods if each.end_before == math.inf and each not in ended]
        period = next((each for each in reversed(going_on) if sighting.origin in each.origins), None)
        is_back = any(sighting.origin in each.origins for each in ended)
        if period is None and going_on and not is_back:
            period = going_on[-1] if sighting.number in older or not _has_spared(going_on[-1], sighting) else None
        for each in ended:
            if period is None or sighting.origin in each.origins:
                each.end_before = sighting.number
        if period is None:
            start_after = max((each.last.number for each in periods if each not in going_on), default=-1)
            periods.append(period := Period(mark, timeline, start_after=start_after))
        period.sightings.append(sighting)
    for own in by_combination.values():
        periods += _split_off_cleared(periods, own, math.inf)
    return periods


def _split_off_cleared(periods: Sequence[Period], timeline: Sequence[NightRuns], before: float) -> list[Period]:
    """Moves a combination's sightings out of each period that has gone on without it, and returns them as periods.

    `timeline` has only that combination.
    """
    parts, combination = [], timeline[0].combination
    for period in periods:
        last = next((each for each in reversed(period.sightings) if each.origin == combination), None)
        end = min(period.last.number + 1, before)
        if last is None or last.number + 1 >= end:
            continue
        own = [each for each in period.sightings if each.origin == combination]
        part = Period(period.mark, timeline, own)
        clean = part.list_clean(last.number, end, [combination])
        if _compute_chance(clean, part.count_since_first()) < min(MAX_CHANCE_OF_GAP, part.max_chance_of_end):
            period.sightings = [each for each in period.sightings if each.origin != combination]
            parts.append(replace(period, sightings=own, bisections=[]))
    return parts


def _has_ended(period: Period, sighting: NightRuns) -> bool:
    if sighting.number <= period.last.number + 1:
        return False
    rates = period.count_since_first()
    clean = _drop_build(period.list_clean(period.last.number, sighting.number, rates), sighting.build)
    assert sighting.group
    was_fixed = sighting.group.status == GroupStatus.BACK and period.group.status != GroupStatus.BACK
    return (
        bool(clean and was_fixed)
        or _compute_chance(clean, rates) < period.max_chance_of_end
        or (
            not sighting.is_risen
            and _compute_chance(clean, sighting.rates) < min(MAX_CHANCE_OF_GAP, period.max_chance_of_end)
        )
    )


def _has_spared(period: Period, sighting: NightRuns) -> bool:
    """Returns whether the sighting's combination has lacked the failure while the period's had it."""
    during = period.select(period.first.number - 1, sighting.number, [sighting.combination])
    return _is_convincing(_drop_build((each for each in during if not each.group), sighting.build), sighting.rates)


def _is_clearly_higher(one: Rate, other: Rate) -> bool:
    """Returns whether the first rate is more than twice the other, and higher beyond chance."""
    if one.failed * other.runs <= 2 * other.failed * one.runs:
        return False
    from scipy.stats import hypergeom  # It is slow to import.

    # This is Fisher's exact test. The integers of `fisher_exact_p_value` would be too long for a simulated night.
    chance = hypergeom.sf(one.failed - 1, one.runs + other.runs, one.failed + other.failed, one.runs)
    return bool(chance < MAX_CHANCE_OF_GAP)


def _is_convincing(clean: Iterable[NightRuns], rates: Mapping[str, Rate]) -> bool:
    return _compute_chance(clean, rates) < MAX_CHANCE


def _compute_chance(clean: Iterable[NightRuns], rates: Mapping[str, Rate]) -> float:
    return _compute_chance_of_counts(_count_clean(clean), rates)


def _count_clean(clean: Iterable[NightRuns]) -> Counter[str]:
    counts: Counter[str] = Counter()
    for each in clean:
        counts[each.combination] += each.able
    return counts


def _compute_chance_of_counts(clean_counts: Counter[str], rates: Mapping[str, Rate]) -> float:
    # The chance that no failure is among the clean runs. It is 1 if there are none of either.
    counts = [(failed, runs, clean_counts[name]) for name, (failed, runs) in rates.items()]
    counts = [(failed, runs, spared) for failed, runs, spared in counts if failed and spared]
    if not counts:
        return 1.0
    from scipy.special import betaln  # `hypergeom` gives the same, but this runs for each prefix of the nights.

    logs = (betaln(runs + 1, spared) - betaln(max(0, runs - failed) + 1, spared) for failed, runs, spared in counts)
    return math.exp(sum(logs))


def _drop_build(runs: Iterable[NightRuns], build: BuildIdentity) -> list[NightRuns]:
    return [each for each in runs if not (_is_exact(build) and each.build == build)]


def _is_exact(build: BuildIdentity) -> bool:
    """Many builds print one version, such as 0.1.0-dev."""
    return bool(build) and not (build.dirty or build.version)
