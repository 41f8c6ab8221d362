"""Compares the failures of two builds, and decides whether one that only B has shown can be chance.

A failure is *exclusive* to a build if no failure of the other build covers it, under the conditions that the other
build's runs support. One bug takes several forms, so a rare form is often exclusive by chance. Symptoms count like any
other violation: that another one explains them is a guess.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.evidence import learn_conditions
from splitbrain.harness.diagnosis.failure import (
    Failure,
    Match,
    identify,
    list_other_forms,
    match_failure,
    needs_conditions,
)
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.stats import fisher_exact_p_value

# Far below the usual 5 %, because each failure is tested after each pair. 7 of 7 runs against 0 of 7 reach it.
BLAME_LEVEL = 0.001
# Further runs are made if they would decide a failure that is this many times as frequent as it has been so far.
HOPED_RATE_FACTOR = 2


class FailureCount(msgspec.Struct, frozen=True):
    """In how many runs each build had a signature."""

    signature: str
    a: int
    b: int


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

    def __init__(self, results: Sequence[RunResult]) -> None:
        self.by_run = [_list_failures(each) for each in results if each.outcome in {Outcome.PASS, Outcome.VIOLATION}]
        self.signatures = list(dict.fromkeys(failure.signature for run in self.by_run for failure in run))
        self.reported = {name for result in results for name in compute_violation_signatures(result.findings)}
        observations = [result.observation for result in results if result.observation]
        self._expected: list[Failure] = []
        for signature in self.signatures:
            evidence = learn_conditions([signature], observations if needs_conditions(signature) else [])
            # A setting may be the very thing that is compared.
            conditions = replace(evidence.conditions, settings=())
            self._expected += [Failure(form, conditions) for form in (signature, *list_other_forms(signature))]

    def count_runs(self, signature: str) -> int:
        return sum(any(failure.signature == signature for failure in run) for run in self.by_run)

    def has_reported_form(self, signature: str) -> bool:
        """Returns whether a violation other than a symptom covers the signature."""
        forms = (form for own in self.reported for form in (own, *list_other_forms(own)))
        return any(match_failure(Failure(form), Failure(signature)) is Match.SAME for form in forms)

    def list_uncovered(self, failures: Sequence[Failure]) -> dict[str, ConditionSet]:
        """Returns the signatures that this build's failures do not cover, each with the conditions that it lacked."""
        uncovered = {}
        for seen in failures:
            by_match = {match_failure(expected, seen): expected for expected in self._expected}
            if Match.SAME not in by_match:
                needed = by_match[Match.OUTSIDE].conditions if Match.OUTSIDE in by_match else ConditionSet()
                uncovered[seen.signature] = needed.find_unmet(seen.conditions)
        return uncovered


class Excess:
    """The failures that are exclusive to a build. Decided anomalies come first, and then frequent ones."""

    def __init__(self, own: BuildFailures, other: BuildFailures) -> None:
        self._run_counts = len(other.by_run), len(own.by_run)
        own_runs = [other.list_uncovered(run) for run in own.by_run]
        other_runs = [own.list_uncovered(run) for run in other.by_run]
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
        self.significant = [each for each in self.failures if self._is_significant(each)]

    def can_be_decided(self, further_pairs: int) -> bool:
        return any(self._is_significant(each, further_pairs) for each in self.failures)

    def _is_significant(self, failure: ExclusiveFailure, further_pairs: int = 0) -> bool:
        other_runs, own_runs = self._run_counts
        tries = other_runs + further_pairs, own_runs + further_pairs
        for other_hits, hits in ((0, failure.runs), (failure.related_runs_of_other, failure.related_runs)):
            further_hits = math.floor(further_pairs * min(1, HOPED_RATE_FACTOR * hits / own_runs))
            if other_runs and fisher_exact_p_value((other_hits, hits + further_hits), tries) < BLAME_LEVEL:
                return True
        return False


def count_failures(a: BuildFailures, b: BuildFailures) -> list[FailureCount]:
    signatures = dict.fromkeys([*b.signatures, *a.signatures])
    return [FailureCount(signature, a.count_runs(signature), b.count_runs(signature)) for signature in signatures]


def list_more_frequent(own: BuildFailures, other: BuildFailures) -> list[str]:
    """Returns the signatures that a build has in significantly more runs than the other."""
    tries = len(other.by_run), len(own.by_run)
    counts = count_failures(other, own)
    return [count.signature for count in counts if fisher_exact_p_value((count.a, count.b), tries) < BLAME_LEVEL]


def _list_failures(result: RunResult) -> list[Failure]:
    if result.outcome != Outcome.VIOLATION:
        return []
    if result.observation and result.observation.sightings:
        return [sighting.failure for sighting in result.observation.sightings]
    return [*map(Failure, compute_violation_signatures(result.findings)), *map(identify, result.symptoms)]


def _count_related(signature: str, runs: Sequence[dict[str, ConditionSet]]) -> int:
    """An undecided anomaly is related to too many others to stand for one bug."""
    if get_anomaly_type(signature).is_undecided:
        return 0
    failure = Failure(signature)
    return sum(any(match_failure(failure, Failure(other)) is not Match.DIFFERENT for other in run) for run in runs)
