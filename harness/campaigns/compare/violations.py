"""Compares the failures of two builds, and decides whether their difference can be chance.

A failure is *exclusive* to a build if no failure of the other build covers it, under the conditions that the other
build's runs support. One bug takes several forms, so a rare form is often exclusive by chance. Symptoms count like any
other violation: that another one explains them is a guess. A known failure is never exclusive.

A second bug may spread over several signatures, so exclusive failures also count together. Unless they are related, the
first run with each is left out: that run made it exclusive, and many rare forms would add up to a false accusation.

A *suspicion* is a failure that is exclusive to a build, or more frequent in it, as long as that may be chance. If
suspicions get further runs, the run that raised one is no evidence for it.

Only violations can blame a build. Unexplained failures are weighed in a second round, together with those.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.evidence import learn_conditions
from splitbrain.harness.diagnosis.failure import (
    Failure,
    Match,
    list_other_forms,
    match_accepted,
    match_failure,
    needs_conditions,
)
from splitbrain.harness.diagnosis.signatures import drop_offsets
from splitbrain.harness.runner.classification import RunClass, classify_run, list_sightings
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.stats import fisher_exact_p_value

# Far below the usual 5 %, because each failure is tested after each pair. Together, these levels blame about one in a
# hundred builds that fail in ten independent ways, if each is compared with itself.
BLAME_LEVEL = 0.001
EXCLUSIVE_BLAME_LEVEL = 0.002  # Chance has fewer tries here: a failure's first run in the other build ends them.
DOUBT_LEVEL = 0.05
ANY_VIOLATION, ANY_FAILURE = "violations", "failures"


class FailureCount(msgspec.Struct, frozen=True):
    """In how many runs each build had a signature."""

    signature: str
    a: int
    b: int
    is_unexplained: bool = False  # whether no run of either build proves it


class ExclusiveFailure(NamedTuple):
    signature: str
    unmet: ConditionSet  # what the same anomaly needs in the other build, if that has it
    runs: int
    related_runs: int  # those with any exclusive failure that may be another form of the same bug
    related_runs_of_other: int

    def describe(self) -> str:
        return f"{self.signature} without {self.unmet.describe()}" if self.unmet else self.signature


class BuildFailures:
    """The failures in each run of one build. A run without a verdict is no evidence that a failure stays away."""

    def __init__(
        self,
        results: Sequence[RunResult],
        known_by_run: Sequence[Collection[str]] = (),
        *,
        with_unexplained: bool = False,
    ) -> None:
        self.any_name = ANY_FAILURE if with_unexplained else ANY_VIOLATION
        self.seeds: list[int] = []
        self.by_run: list[list[Failure]] = []
        self.unmarked_by_run: list[list[Failure]] = []
        for result, known in zip(results, known_by_run or [()] * len(results), strict=True):
            run = classify_run(result)
            if run.is_judged and (with_unexplained or run.run_class is not RunClass.UNEXPLAINED):
                seen = (sighting.failure for sighting in list_sightings(result))
                failures = [each for each in seen if with_unexplained or not each.is_unexplained]
                self.seeds.append(result.seed)
                self.by_run.append([_drop_offsets(each) for each in failures])
                self.unmarked_by_run.append([_drop_offsets(each) for each in failures if each.signature not in known])
        self.signatures = list(dict.fromkeys(failure.signature for run in self.by_run for failure in run))
        self._proven = {failure.signature for run in self.by_run for failure in run if not failure.is_unexplained}
        observations = [result.observation for result in results if result.observation]
        self._expected: list[Failure] = []
        for signature in self.signatures:
            evidence = learn_conditions([signature], observations if needs_conditions(signature) else [])
            # A setting may be the very thing that is compared.
            conditions = replace(evidence.conditions, settings=())
            self._expected += [
                Failure(form, conditions, (), self.is_unexplained(signature)) for form in _list_forms(signature)
            ]

    def count_runs(self, signature: str) -> int:
        return sum(any(failure.signature == signature for failure in run) for run in self.by_run)

    def is_unexplained(self, signature: str) -> bool:
        """Returns whether no run has this signature as a violation."""
        return signature not in self._proven

    def is_known(self, signature: str) -> bool:
        """Returns whether the marks cover every run that had this signature."""
        return all(failure.signature != signature for run in self.unmarked_by_run for failure in run)

    def count_covering_runs(self, signature: str) -> int:
        """Also counts the runs with a wider signature, or with one of which this is another form."""
        covering = {
            own
            for own in self.signatures
            for form in _list_forms(own)
            if match_accepted(Failure(form), Failure(signature)) is Match.SAME
        }
        return sum(any(failure.signature in covering for failure in run) for run in self.by_run)

    def list_uncovered(self, failures: Sequence[Failure]) -> dict[str, ConditionSet]:
        """Returns the signatures that this build's failures do not cover, each with the conditions that it lacked."""
        uncovered = {}
        for seen in failures:
            by_match = {match_accepted(expected, seen): expected for expected in self._expected}
            if Match.SAME not in by_match:
                needed = by_match[Match.OUTSIDE].conditions if Match.OUTSIDE in by_match else ConditionSet()
                uncovered[seen.signature] = needed.find_unmet(seen.conditions)
        return uncovered


class Excess:
    """The failures that are exclusive to a build, decided and frequent ones first, and those it has more often."""

    def __init__(self, own: BuildFailures, other: BuildFailures, *, tests_suspicions: bool = False) -> None:
        self._own = own
        self._ignored_hits = 1 if tests_suspicions else 0
        self._run_counts = len(other.by_run), len(own.by_run)
        self._exclusive_by_run = own_runs = [other.list_uncovered(run) for run in own.unmarked_by_run]
        other_runs = [own.list_uncovered(run) for run in other.unmarked_by_run]
        self.failures = [
            ExclusiveFailure(
                signature,
                unmet,
                sum(signature in run for run in own_runs),
                _count_related(signature, own_runs),
                _count_related(signature, other_runs),
            )
            for signature, unmet in dict(entry for run in own_runs for entry in run.items()).items()
        ]
        self.failures.sort(key=lambda each: (get_anomaly_type(each.signature).is_undecided, -each.runs))
        self._repeats = _count_repeats(other_runs), _count_repeats(own_runs)
        self.significant = self._list_significant()

        hits = {name: (other.count_covering_runs(name), own.count_runs(name)) for name in own.signatures}
        hits[own.any_name] = sum(map(bool, other.by_run)), sum(map(bool, own.by_run))
        self.more_frequent = [name for name in hits if self._can_blame(*hits[name], BLAME_LEVEL)]
        self.maybe_more_frequent = [name for name in hits if self._compute_chance(*hits[name]) < DOUBT_LEVEL]

    @property
    def is_blamed(self) -> bool:
        return bool(self.significant or self.more_frequent)

    def find_suspicions_by_seed(self) -> dict[int, str]:
        """There are none if the build is to blame already, or if the other has no run to compare with."""
        if self.is_blamed or not all(self._run_counts):
            return {}
        suspicions = {}
        for seed, run, exclusive in zip(self._own.seeds, self._own.by_run, self._exclusive_by_run, strict=True):
            seen = {name for failure in run for name in (failure.signature, self._own.any_name)}
            names = [each.describe() for each in self.failures if each.signature in exclusive]
            names += [name for name in self.maybe_more_frequent if name in seen]
            if names:
                suspicions[seed] = names[0]
        return suspicions

    def _list_significant(self) -> list[ExclusiveFailure]:
        significant = [
            each
            for each in self.failures
            if self._can_blame(0, each.runs, EXCLUSIVE_BLAME_LEVEL)
            or self._can_blame(each.related_runs_of_other, each.related_runs, BLAME_LEVEL)
        ]
        if not significant and self._compute_chance(*self._repeats) < EXCLUSIVE_BLAME_LEVEL:
            return [each for each in self.failures if each.runs > 1]
        return significant

    def _can_blame(self, other_hits: int, hits: int, level: float) -> bool:
        return self._compute_chance(other_hits, hits, min(hits, self._ignored_hits)) < level

    def _compute_chance(self, other_hits: int, hits: int, ignored_hits: int = 0) -> float:
        other_runs, own_runs = self._run_counts
        return fisher_exact_p_value((other_hits, hits - ignored_hits), (other_runs, own_runs - ignored_hits))


def count_failures(a: BuildFailures, b: BuildFailures) -> list[FailureCount]:
    signatures = dict.fromkeys([*b.signatures, *a.signatures])
    return [
        FailureCount(name, a.count_runs(name), b.count_runs(name), a.is_unexplained(name) and b.is_unexplained(name))
        for name in signatures
    ]


def list_more_frequent_forms(own: BuildFailures, other: BuildFailures) -> list[str]:
    """Returns the signatures that a build has in significantly more runs, even if the other's cover them."""
    tries = len(other.by_run), len(own.by_run)
    counts = count_failures(other, own)
    return [count.signature for count in counts if fisher_exact_p_value((count.a, count.b), tries) < BLAME_LEVEL]


@lru_cache(maxsize=1024)
def _list_forms(signature: str) -> tuple[str, ...]:
    return signature, *list_other_forms(signature)


def _drop_offsets(failure: Failure) -> Failure:
    return Failure(drop_offsets(failure.signature), failure.conditions, is_unexplained=failure.is_unexplained)


def _count_repeats(runs: Sequence[dict[str, ConditionSet]]) -> int:
    return sum(any(run.keys() & earlier.keys() for earlier in runs[:index]) for index, run in enumerate(runs))


def _count_related(signature: str, runs: Sequence[dict[str, ConditionSet]]) -> int:
    """An undecided anomaly is related to too many others to stand for one bug."""
    if get_anomaly_type(signature).is_undecided:
        return 0
    failure = Failure(signature)
    return sum(any(match_failure(failure, Failure(other)) is not Match.DIFFERENT for other in run) for run in runs)
