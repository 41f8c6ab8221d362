"""Notices when a known failure has become much more frequent than when it was marked.

A *setup* is all that decides a failure's rate apart from the store: the cluster, the load, the faults and the version
of the planner. A *sample* is one night's runs with one setup. A mark has a *usual rate* for each setup.

If a failure mostly comes just after one type of fault, its other sightings are *strays*. They have a usual rate too,
since a single stray widens the mark, and a spread to another fault need not multiply the rate of a frequent failure.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, repeat
from typing import NamedTuple

import msgspec
from msgspec.structs import replace
from scipy.special import betaincinv

from splitbrain.harness.campaigns.known_failures import KnownFailure, TriageStatus, UsualRate
from splitbrain.harness.campaigns.sightings import Target, TargetSighting
from splitbrain.harness.diagnosis.conditions import Condition, ConditionKind, ConditionSet, find_typical_conditions
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.util.text import format_count

# A rate that varies by half, as with the machine's load, can triple between two nights.
RISE_FACTOR = 3
BOUND_LEVEL = 0.1  # Two such bounds part by chance in less than 5 % of cases, even at that factor.
MIN_SIGHTINGS_FOR_STRAYS = 10
MAX_RATE_FOR_STRAYS = 2 / 3  # A more frequent failure may just follow whichever fault the search puts first.


class JudgedRun(msgspec.Struct, frozen=True, omit_defaults=True):
    conditions: ConditionSet = ConditionSet()
    avoided: ConditionSet = ConditionSet()
    sightings: tuple[TargetSighting, ...] = ()
    suspects: tuple[tuple[str, ...], ...] = ()  # the faults just before each sighting

    def find_suspects(self, entry: KnownFailure) -> ConditionSet | None:
        """Returns None if the run did not have that failure."""
        pairs = zip(self.sightings, chain(self.suspects, repeat(())), strict=False)
        return next((ConditionSet(faults=faults) for sighting, faults in pairs if sighting.find_entries([entry])), None)

    def without_unexplained(self) -> JudgedRun:
        """They come after the violations, so the suspects stay in place."""
        return replace(self, sightings=tuple(each for each in self.sightings if not each.failure.is_unexplained))


class Sample(msgspec.Struct, frozen=True):
    target: Target
    setup: str
    seconds: int  # of one run
    runs: list[tuple[JudgedRun, int]]  # the distinct ones that were judged, each with its count


class _Counts(NamedTuple):
    sample: Sample
    needs: ConditionSet
    runs: int
    failed: Counter[ConditionSet]  # by their suspects

    def make_rate(self, apart_from: str = "") -> UsualRate:
        fault = Condition(ConditionKind.FAULT, apart_from)
        failed = sum(count for suspects, count in self.failed.items() if fault not in suspects.expand())
        return UsualRate(self.sample.setup, failed, self.runs, self.sample.seconds, self.needs, apart_from)


class Rise(NamedTuple):
    entry: KnownFailure
    usual: UsualRate
    now: UsualRate
    is_unexplained: bool  # whether it takes unexplained failures to show the rise

    def describe(self) -> str:
        runs = format_count(self.now.runs, "run") + (f" with {self.now.needs.describe()}" if self.now.needs else "")
        usual = f"{self.usual.failed:,} of {self.usual.runs:,}"
        counts = f"{self.now.failed:,} of {runs}, but {usual} when marked ({self.now.setup})"
        return f"it has become more frequent{describe_strays(self.now)}: {counts}"


def describe_strays(rate: UsualRate) -> str:
    return rate.apart_from and f" without {Condition(ConditionKind.FAULT, rate.apart_from).describe()} just before it"


def find_rises(known: Iterable[KnownFailure], samples: Sequence[Sample]) -> Iterator[Rise]:
    for entry in known:
        for usual in entry.rates:
            for now in _measure_again(entry, samples, usual):
                if _has_risen(usual, now):
                    proven = _measure_again(entry, map(_drop_unexplained, samples), usual)
                    yield Rise(entry, usual, now, not any(_has_risen(usual, each) for each in proven))


def update_rates(
    entry: KnownFailure, samples: Sequence[Sample], needs: ConditionSet, *, accepts_rise: bool
) -> tuple[UsualRate, ...]:
    """Adds the rates that the mark lacks, as after it was widened, and improves those from a much shorter night."""
    rates = list(entry.rates)
    for index, usual in enumerate(entry.rates):
        for now in _measure_again(entry, samples, usual):
            is_sharper = now.runs >= 2 * usual.runs and now.failed * usual.runs <= usual.failed * now.runs
            if is_sharper or (accepts_rise and (now.runs >= usual.runs or _has_risen(usual, now))):
                rates[index] = now
    for sample in _select_samples(entry, samples):
        covered = {
            bool(rate.apart_from) for rate in rates if rate.setup == sample.setup and not rate.needs.find_unmet(needs)
        }
        rates += [rate for rate in _measure_first_rates(entry, sample, needs) if bool(rate.apart_from) not in covered]
    return tuple(rates)


def list_setups_without_rate(entry: KnownFailure, samples: Sequence[Sample]) -> list[str]:
    rated = {usual.setup for usual in entry.rates}
    unrated = (each for each in _select_samples(entry, samples) if each.setup not in rated)
    return [sample.setup for sample in unrated if _count_runs(entry, sample, ConditionSet()).failed]


def _measure_first_rates(entry: KnownFailure, sample: Sample, needs: ConditionSet) -> Iterator[UsualRate]:
    counts = _count_runs(entry, sample, needs)
    if counts.runs:
        yield counts.make_rate()
    if MIN_SIGHTINGS_FOR_STRAYS <= counts.failed.total() <= MAX_RATE_FOR_STRAYS * counts.runs:
        faults = ConditionSet.of(find_typical_conditions(counts.failed)).faults
        for rate in sorted(map(counts.make_rate, faults), key=lambda rate: rate.failed)[:1]:
            yield from _measure_again(entry, [sample], rate)


def _measure_again(entry: KnownFailure, samples: Iterable[Sample], usual: UsualRate) -> Iterator[UsualRate]:
    for sample in _select_samples(entry, samples):
        # Strays may come from whatever the search has avoided for another failure.
        runs = [(run, count) for run, count in sample.runs if not (usual.apart_from and run.avoided)]
        if sample.setup == usual.setup and (counts := _count_runs(entry, replace(sample, runs=runs), usual.needs)).runs:
            yield counts.make_rate(usual.apart_from)


def _drop_unexplained(sample: Sample) -> Sample:
    return replace(sample, runs=[(run.without_unexplained(), count) for run, count in sample.runs])


def _select_samples(entry: KnownFailure, samples: Iterable[Sample]) -> list[Sample]:
    if entry.planted or entry.status != TriageStatus.KNOWN:
        return []
    return [sample for sample in samples if _is_about(entry, sample.target)]


def _is_about(entry: KnownFailure, target: Target) -> bool:
    is_same_store = any(parse_signature(name).store == target.prefix for name in entry.signatures)
    return is_same_store and target.is_within(entry)


def _count_runs(entry: KnownFailure, sample: Sample, needs: ConditionSet) -> _Counts:
    """Counts only the runs that had the conditions in `needs`."""
    runs = [(run, count) for run, count in sample.runs if not needs.find_unmet(run.conditions)]
    failed = {run: suspects for run, _ in runs if (suspects := run.find_suspects(entry)) is not None}
    # The search may avoid a condition before any mark names it. Such runs would hide a rise, or later feign one.
    sightings: Counter[ConditionSet] = Counter()
    for run, count in runs:
        sightings[run.conditions] += count if run in failed else 0
    typical = find_typical_conditions(sightings)
    runs = [(run, count) for run, count in runs if typical.isdisjoint(run.avoided)]
    by_suspects: Counter[ConditionSet] = Counter()
    for run, count in runs:
        if run in failed:
            by_suspects[failed[run]] += count
    return _Counts(sample, needs, sum(count for _, count in runs), by_suspects)


def _has_risen(usual: UsualRate, now: UsualRate) -> bool:
    """A longer run may fail more often, but a shorter one need not fail less."""
    factor = RISE_FACTOR * max(1, now.seconds / usual.seconds)
    lowest = _find_lower_bound(now.failed, now.runs)
    # So many runs would fail at most, if each had that many times the usual chances to fail.
    highest = 1 - math.pow(_find_lower_bound(usual.runs - usual.failed, usual.runs), factor)
    return lowest > highest and lowest * usual.runs > factor * usual.failed


def _find_lower_bound(hits: int, tries: int) -> float:
    """By Clopper and Pearson."""
    return float(betaincinv(hits, tries - hits + 1, BOUND_LEVEL)) if hits else 0.0
