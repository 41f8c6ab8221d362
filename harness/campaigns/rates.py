"""Notices when a known failure has become much more frequent than when it was marked.

A *setup* is all that decides a failure's rate apart from the store: the cluster, the load, the faults and the version
of the planner. A *sample* is one night's runs with one setup. A mark has a *usual rate* for each setup.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec
from scipy.special import betaincinv

from splitbrain.harness.campaigns.known_failures import KnownFailure, TriageStatus, UsualRate
from splitbrain.harness.campaigns.sightings import Target, TargetSighting
from splitbrain.harness.diagnosis.conditions import ConditionSet, find_typical_conditions
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.util.text import format_count

# A rate that varies by half, as with the machine's load, can triple between two nights.
RISE_FACTOR = 3
BOUND_LEVEL = 0.1  # Two such bounds part by chance in less than 5 % of cases, even at that factor.


class JudgedRun(msgspec.Struct, frozen=True, omit_defaults=True):
    conditions: ConditionSet = ConditionSet()
    avoided: ConditionSet = ConditionSet()
    sightings: tuple[TargetSighting, ...] = ()


class Sample(msgspec.Struct, frozen=True):
    target: Target
    setup: str
    seconds: int  # of one run
    runs: list[tuple[JudgedRun, int]]  # the distinct ones that have a verdict, each with its count


class Rise(NamedTuple):
    entry: KnownFailure
    usual: UsualRate
    now: UsualRate

    def describe(self) -> str:
        runs = format_count(self.now.runs, "run") + (f" with {self.now.needs.describe()}" if self.now.needs else "")
        usual = f"{self.usual.failed:,} of {self.usual.runs:,}"
        return f"it has become more frequent: {self.now.failed:,} of {runs}, but {usual} when marked ({self.now.setup})"


def find_rises(known: Iterable[KnownFailure], samples: Sequence[Sample]) -> Iterator[Rise]:
    for entry in known:
        for usual in entry.rates:
            for now in _measure_rates(entry, (each for each in samples if each.setup == usual.setup), usual.needs):
                if _has_risen(usual, now):
                    yield Rise(entry, usual, now)


def update_rates(
    entry: KnownFailure, samples: Sequence[Sample], needs: ConditionSet, *, accepts_rise: bool
) -> tuple[UsualRate, ...]:
    """Adds the rates that the mark lacks, as after it was widened, and improves those from a much shorter night."""
    rates = list(entry.rates)
    for index, usual in enumerate(entry.rates):
        for now in _measure_rates(entry, (each for each in samples if each.setup == usual.setup), usual.needs):
            is_sharper = now.runs >= 2 * usual.runs and now.failed * usual.runs <= usual.failed * now.runs
            if is_sharper or (accepts_rise and (now.runs >= usual.runs or _has_risen(usual, now))):
                rates[index] = now
    covered = {rate.setup for rate in rates if not rate.needs.find_unmet(needs)}
    return (*rates, *_measure_rates(entry, (each for each in samples if each.setup not in covered), needs))


def list_setups_without_rate(entry: KnownFailure, samples: Sequence[Sample]) -> list[str]:
    rated = {usual.setup for usual in entry.rates}
    rates = _measure_rates(entry, (each for each in samples if each.setup not in rated), ConditionSet())
    return [rate.setup for rate in rates if rate.failed]


def _measure_rates(entry: KnownFailure, samples: Iterable[Sample], needs: ConditionSet) -> list[UsualRate]:
    """Counts only the runs that had the conditions in `needs`."""
    if entry.planted or entry.status != TriageStatus.KNOWN:
        return []
    rates = (_measure_rate(entry, sample, needs) for sample in samples if _is_about(entry, sample.target))
    return [rate for rate in rates if rate.runs]


def _is_about(entry: KnownFailure, target: Target) -> bool:
    is_same_store = any(parse_signature(name).store == target.prefix for name in entry.signatures)
    return is_same_store and target.is_within(entry)


def _measure_rate(entry: KnownFailure, sample: Sample, needs: ConditionSet) -> UsualRate:
    runs = [(run, count) for run, count in sample.runs if not needs.find_unmet(run.conditions)]
    failed = {run for run, _ in runs if any(sighting.find_entries([entry]) for sighting in run.sightings)}
    # The search may avoid a condition before any mark names it. Such runs would hide a rise, or later feign one.
    sightings: Counter[ConditionSet] = Counter()
    for run, count in runs:
        sightings[run.conditions] += count if run in failed else 0
    typical = find_typical_conditions(sightings)
    runs = [(run, count) for run, count in runs if typical.isdisjoint(run.avoided)]
    failed_count = sum(count for run, count in runs if run in failed)
    return UsualRate(sample.setup, failed_count, sum(count for _, count in runs), sample.seconds, needs)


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
