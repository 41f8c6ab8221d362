"""Notices when a known failure has become much more frequent than when it was marked.

A mark also covers a second bug with the same signature and conditions. Then only the rate shows that something has
changed. But rates vary by chance and with the machine's load, and a night must not fail for that. So a *rise* is a
rate of more than three times the usual one, beyond chance (`_has_risen`). The fewer the runs, the more it takes:

| failed runs when marked | a rise, in a night of as many runs |
|---|---|
| 2 of 20 | 15 or more |
| 10 of 100 | 46 or more |
| 100 of 1,000 | 322 or more |
| 34 of 100 | never: that rate cannot triple |

A *setup* is all that decides a failure's rate apart from the store: the cluster, the load, the faults and the version
of the planner. A *sample* is one night's runs with one setup. A mark has a *usual rate* for each setup. A rate
depends on the time under load, and not on the wall time, which a failure lengthens by making its run wait.

A rate counts only the runs with the conditions that the failure needs, since the search changes their share. If the
mark covers further runs, those have a rate of their own, so that a spread to them is a rise. Runs that no rate counts
are *unrated*. They are held to the highest rate of their setup. A setup without any rate, as after a change of the
load or the planner, is held to those of the *nearest* one, whose name differs least.

If a failure mostly comes just after one type of fault, its other sightings are *strays*. They have a usual rate too,
since a single stray widens the mark, and a spread to another fault need not multiply the rate of a frequent failure.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, repeat
from typing import NamedTuple

import msgspec
import scipy
from msgspec.structs import replace

from splitbrain.harness.campaigns.sightings import Target, TargetSighting
from splitbrain.harness.defaults import DEFAULT_BUILD
from splitbrain.harness.diagnosis.conditions import Condition, ConditionKind, ConditionSet, find_typical_conditions
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus, UsualRate
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.util.text import format_count

# A rate that varies by half, as with the machine's load, can triple between two nights.
RISE_FACTOR = 3
BOUND_LEVEL = 0.1  # Two such bounds part by chance in less than 5 % of cases, even at that factor.
MIN_SIGHTINGS_FOR_STRAYS = 10
MAX_RATE_FOR_STRAYS = 2 / 3  # A more frequent failure may just follow whichever fault the search puts first.
NO_CONDITIONS = ConditionSet()
SETUP_WORD = re.compile(r"[^\s,]+")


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
    seconds: int  # of one run's load
    runs: list[tuple[JudgedRun, int]]  # the distinct ones that were judged, each with its count


class _Counts(NamedTuple):
    empty_rate: UsualRate  # says which runs were counted
    runs: int
    failed: Counter[ConditionSet]  # by their suspects

    def make_rate(self, apart_from: str = "") -> UsualRate:
        fault = Condition(ConditionKind.FAULT, apart_from)
        failed = sum(count for suspects, count in self.failed.items() if fault not in suspects.expand())
        return replace(self.empty_rate, failed=failed, runs=self.runs, apart_from=apart_from)


class Rise(NamedTuple):
    entry: KnownFailure
    usual: UsualRate
    now: UsualRate
    is_unexplained: bool  # whether it takes unexplained failures to show the rise
    signatures: frozenset[str]  # the forms of the failure that make up the rise
    has_several_forms: bool  # which `now` counts together

    def describe(self) -> str:
        usual = f"{self.usual.failed:,} of {self.usual.runs:,}"
        setups = "; now ".join(dict.fromkeys([self.usual.setup, self.now.setup]))
        counts = f"{describe_counts(self.now)}, but {usual} when marked ({setups})"
        forms = "together with the related forms that its mark covers, " if self.has_several_forms else ""
        return f"{forms}it has become more frequent{describe_strays(self.now)}: {counts}"


def describe_counts(rate: UsualRate) -> str:
    text = f"{rate.failed:,} of {format_count(rate.runs, 'run')}"
    if rate.needs:
        text += f" with {rate.needs.describe()}"
    return f"{text} without {rate.without.describe()}" if rate.without else text


def describe_strays(rate: UsualRate) -> str:
    return rate.apart_from and f" without {Condition(ConditionKind.FAULT, rate.apart_from).describe()} just before it"


def find_rises(known: Iterable[KnownFailure], samples: Sequence[Sample]) -> Iterator[Rise]:
    for entry in known:
        for sample in _select_samples(entry, samples):
            for usual, now in _list_rises(entry, sample):
                is_proven = any(rate == usual for rate, _ in _list_rises(entry, _drop_unexplained(sample)))
                forms = _count_forms(entry, sample)
                yield Rise(entry, usual, now, not is_proven, _select_risen_forms(forms, sample, usual), len(forms) > 1)


def update_rates(
    entry: KnownFailure, samples: Sequence[Sample], needs: ConditionSet, covered: ConditionSet, *, accepts_rise: bool
) -> tuple[UsualRate, ...]:
    """Adds the rates that the mark lacks, as after it was widened, and improves those from a much shorter night.

    The failure `needs` these conditions, and the mark covers all runs with the `covered` ones.

    No rate goes up unless the user `accepts_rise`. If each marking took the night's rate, a slow rise would go
    unnoticed.
    """
    rates = list(entry.rates)
    for sample in _select_samples(entry, samples):
        if _list_rises(entry, sample) and not accepts_rise:
            continue
        rates += [rate for rate in _find_usual_rates(entry, sample) if rate not in rates]
        for index, usual in enumerate(rates):
            if usual.setup == sample.setup and (now := _measure_again(entry, sample, usual)):
                is_sharper = now.runs >= 2 * usual.runs and now.failed * usual.runs <= usual.failed * now.runs
                if is_sharper or (accepts_rise and (now.runs >= usual.runs or _has_risen(usual, now))):
                    rates[index] = now
        wide_enough = [rate for rate in rates if rate.setup == sample.setup and rate.counts_run(needs)]
        present = {bool(rate.apart_from) for rate in wide_enough if not rate.without}
        rates += [rate for rate in _measure_first_rates(entry, sample, needs) if bool(rate.apart_from) not in present]
        unrated = _select_unrated_runs(sample, (rate for rate in rates if rate.setup == sample.setup))
        if needs.find_unmet(covered) and _count_runs(entry, unrated, covered).runs:
            rest = _count_runs(entry, sample, covered, without=needs)
            rates += [rest.make_rate()] if rest.runs else []
    return tuple(rates)


def list_setups_without_rate(entry: KnownFailure, samples: Sequence[Sample]) -> list[str]:
    """Returns those in which the failure came in unrated runs."""
    unrated = (_select_unrated_runs(each, _find_usual_rates(entry, each)) for each in _select_samples(entry, samples))
    return [sample.setup for sample in unrated if _count_runs(entry, sample).failed]


def _list_rises(entry: KnownFailure, sample: Sample) -> list[tuple[UsualRate, UsualRate]]:
    """Returns pairs of a usual rate and tonight's."""
    rates = _find_usual_rates(entry, sample) or _find_nearest_rates(entry, sample)
    pairs = [(usual, _measure_again(entry, sample, usual)) for usual in rates]
    if rates and (unrated := _count_runs(entry, _select_unrated_runs(sample, rates))).runs:
        highest = max(rates, key=lambda rate: rate.failed / max(1, rate.runs))
        pairs.append((highest, replace(unrated.make_rate(), without=highest.needs)))
    return [(usual, now) for usual, now in pairs if now and _has_risen(usual, now)]


def _count_forms(entry: KnownFailure, sample: Sample) -> Counter[str]:
    counts: Counter[str] = Counter()
    for run, count in sample.runs:
        counts.update({each.failure.signature: count for each in run.sightings if each.find_entries([entry])})
    return counts


def _select_risen_forms(forms: Counter[str], sample: Sample, usual: UsualRate) -> frozenset[str]:
    """A mark covers related forms. Those count that would be a rise by themselves, or else all that came."""
    limit = RISE_FACTOR * usual.failed * sum(count for _, count in sample.runs)
    return frozenset([name for name, count in forms.items() if count * usual.runs > limit] or forms)


def _find_usual_rates(entry: KnownFailure, sample: Sample) -> list[UsualRate]:
    """Returns those of the sample's setup. If a new row has lengthened its name, it inherits those of the old name."""
    setups = _list_fitting_setups(entry, sample)
    setup = sample.setup if sample.setup in setups else next(iter(setups), None)
    return [replace(rate, setup=sample.setup) for rate in entry.rates if rate.setup == setup]


def _find_nearest_rates(entry: KnownFailure, sample: Sample) -> list[UsualRate]:
    """Of equally near setups, it takes that of the highest rate. Strays depend too much on the setup to count."""
    rates = [rate for rate in entry.rates if not rate.apart_from]
    words = set(SETUP_WORD.findall(sample.setup))

    def rank(rate: UsualRate) -> tuple[int, float]:
        return len(words.symmetric_difference(SETUP_WORD.findall(rate.setup))), -rate.failed / max(1, rate.runs)

    nearest = min(rates, key=rank, default=None)
    return [rate for rate in rates if nearest and rate.setup == nearest.setup]


def _keep_longer_name(entry: KnownFailure, sample: Sample) -> Sample:
    """The removal of a row may have shortened the name of the setup, even to the name of that row."""
    longer = (setup for setup in _list_fitting_setups(entry, sample) if _list_words(setup) > _list_words(sample.setup))
    return replace(sample, setup=next(longer, sample.setup))


def _list_fitting_setups(entry: KnownFailure, sample: Sample) -> list[str]:
    """Returns the mark's names for this setup, the longest first.

    A name has the build and the settings only as far as other rows of the matrix differ in them.
    """
    words, rest = _list_words(sample.target.name), split_setup(sample.setup)[1]
    fitting = {
        setup
        for setup in (rate.setup for rate in entry.rates)
        if setup == sample.setup or (split_setup(setup)[1] == rest and _list_words(setup) <= words)
    }
    return sorted(fitting, key=lambda setup: (-len(_list_words(setup)), setup))


def split_setup(setup: str) -> tuple[set[str], str]:
    """Returns the store, build and settings with which the name begins, and the rest.

    The name is no message but a key, which users' marks store. So its form must not change.
    """
    target, _, rest = setup.partition(" on ")
    return set(target.split()) - {DEFAULT_BUILD}, rest


def _list_words(setup: str) -> set[str]:
    return split_setup(setup)[0]


def _select_unrated_runs(sample: Sample, rates: Iterable[UsualRate]) -> Sample:
    own = [rate for rate in rates if not rate.apart_from]
    runs = [(run, count) for run, count in sample.runs if not any(rate.counts_run(run.conditions) for rate in own)]
    return replace(sample, runs=runs)


def _measure_first_rates(entry: KnownFailure, sample: Sample, needs: ConditionSet) -> Iterator[UsualRate]:
    """Yields the failure's rate, and perhaps that of its strays from the fault that leaves the fewest."""
    counts = _count_runs(entry, sample, needs)
    if counts.runs:
        yield counts.make_rate()
    if MIN_SIGHTINGS_FOR_STRAYS <= counts.failed.total() <= MAX_RATE_FOR_STRAYS * counts.runs:
        faults = ConditionSet.of(find_typical_conditions(counts.failed)).faults
        for rate in sorted(map(counts.make_rate, faults), key=lambda rate: rate.failed)[:1]:
            if strays := _measure_again(entry, sample, rate):
                yield strays


def _measure_again(entry: KnownFailure, sample: Sample, usual: UsualRate) -> UsualRate | None:
    """Returns None if the sample has no run that the rate counts."""
    # Strays may come from whatever the search has avoided for another failure.
    runs = [(run, count) for run, count in sample.runs if not (usual.apart_from and run.avoided)]
    counts = _count_runs(entry, replace(sample, runs=runs), usual.needs, usual.without)
    return counts.make_rate(usual.apart_from) if counts.runs else None


def _drop_unexplained(sample: Sample) -> Sample:
    return replace(sample, runs=[(run.without_unexplained(), count) for run, count in sample.runs])


def _select_samples(entry: KnownFailure, samples: Iterable[Sample]) -> list[Sample]:
    if entry.planted or entry.status != TriageStatus.KNOWN:
        return []
    return [_keep_longer_name(entry, sample) for sample in samples if _is_about(entry, sample.target)]


def _is_about(entry: KnownFailure, target: Target) -> bool:
    is_same_store = any(parse_signature(name).store == target.prefix for name in entry.signatures)
    return is_same_store and target.is_within(entry)


def _count_runs(
    entry: KnownFailure, sample: Sample, needs: ConditionSet = NO_CONDITIONS, without: ConditionSet = NO_CONDITIONS
) -> _Counts:
    empty_rate = UsualRate(sample.setup, 0, 0, sample.seconds, needs, without=without)
    runs = [(run, count) for run, count in sample.runs if empty_rate.counts_run(run.conditions)]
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
    return _Counts(empty_rate, sum(count for _, count in runs), by_suspects)


def _has_risen(usual: UsualRate, now: UsualRate) -> bool:
    """Returns whether tonight's rate is too high even if chance has raised it, and has lowered the usual one.

    Take 10 failures in 100 runs when marked, and 46 in 100 tonight. The usual rate is at most 15.0 %. Three tries at
    that rate fail in 38.6 % of cases. Tonight's rate is at least 39.2 %, which is more, and also more than three times
    10 %. So it has risen. With 45 failures it is at least 38.3 %, which is not enough.
    """
    # A longer run may fail more often, but a shorter one need not fail less.
    tries = RISE_FACTOR * max(1, now.seconds / usual.seconds)
    lowest_rate = _find_lower_bound(now.failed, now.runs)

    # A run gets that many tries to fail. A plain multiple of the bound would hide every rise after a short night: for
    # 2 failures in 10 runs the bound is 45 %, and three times that is out of reach. Three tries give 83 %.
    lowest_usual_pass_rate = _find_lower_bound(usual.runs - usual.failed, usual.runs)
    highest_allowed_rate = 1 - math.pow(lowest_usual_pass_rate, tries)
    is_beyond_chance = lowest_rate > highest_allowed_rate

    # For a frequent failure, three tries give much less than three times its rate. So that is required as well.
    # The length stays out of this: with it, a failure in a fifth of the runs could not rise in runs twice as long.
    exceeds_factor = lowest_rate * usual.runs > RISE_FACTOR * usual.failed
    return is_beyond_chance and exceeds_factor


def _find_lower_bound(hits: int, tries: int) -> float:
    """Returns the rate at which so many hits or more have the probability `BOUND_LEVEL`, by Clopper and Pearson."""
    return float(scipy.special.betaincinv(hits, tries - hits + 1, BOUND_LEVEL)) if hits else 0.0
