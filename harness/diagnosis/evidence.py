"""Learns from runs which conditions a failure needs.

A *candidate* is a condition that came before every sighting of the failure: one sighting without it refutes it. A
*control* is a complete run that lacked the candidate, and had the next wider condition. So only runs with plain kills
can show that a power cut is needed. A candidate is *needed* if it is unlikely that the failure has spared all controls
by chance (Fisher's exact test). An anomaly that is named after a kind of request needs that kind by definition.
A *lead* is an undecided candidate that would pass the test if it were the only one.

*Alternatives* are refuted conditions of which one came before every sighting: several values of a setting, or two
suspect types of fault. They are weighed like one candidate, but only steer the search.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import combinations
from typing import NamedTuple

import msgspec

from splitbrain.checker.ordered.anomalies import REVISION_WENT_BACK
from splitbrain.harness.diagnosis.conditions import ANY_FAULT, KILL, POWER, Condition, ConditionKind, ConditionSet
from splitbrain.harness.diagnosis.failure import Failure, find_group_signature, needs_conditions
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.diagnosis.presence import Presence, RunEvidence, SoughtFailure, judge_presence
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.util.text import format_count

# Below the usual 5 %, because the test is repeated after each run. 4 failures in 4 runs against 0 in 3 reach it.
SIGNIFICANCE_LEVEL = 0.03
MIN_RUNS = 3  # of failures, and of controls
# An experiment tries only a few faults. It can show that the failure needs them, or needs their harsher form, but not
# that no other type of fault would do as well.
FAULTS_THAT_TRIALS_DECIDE = (ANY_FAULT, KILL, POWER)


class Support(msgspec.Struct, frozen=True):
    """The evidence for one candidate."""

    condition: Condition
    failed: int
    runs: int  # those with the condition
    controls: int
    suspected: int  # the sightings that had it among their suspects
    p_value: float  # the chance of such counts if the condition does not matter
    candidate_count: int  # the conditions of its kind that the runs differ in, of which some fit by luck
    names_anomaly: bool = False

    @property
    def is_suspect(self) -> bool:
        return 2 * self.suspected > self.failed

    @property
    def chance(self) -> float:
        return self.p_value if self.is_suspect else self.p_value * self.candidate_count

    @property
    def is_significant_alone(self) -> bool:
        return self.p_value <= SIGNIFICANCE_LEVEL and min(self.failed, self.controls) >= MIN_RUNS

    @property
    def is_significant(self) -> bool:
        return self.is_significant_alone and self.chance <= SIGNIFICANCE_LEVEL

    @property
    def counts(self) -> str:
        return f"{self.failed} of {format_count(self.runs, 'run')} with, 0 of {self.controls} without"

    def describe(self) -> str:
        if self.names_anomaly:
            return f"needs {self.condition.describe()}, in which it occurs"
        return f"needs {self.condition.describe()}: {self.counts}"


class Evidence(msgspec.Struct, frozen=True):
    needed: tuple[Support, ...] = ()
    undecided: tuple[Support, ...] = ()  # the other candidates, the most promising first

    @property
    def conditions(self) -> ConditionSet:
        return ConditionSet.of(support.condition for support in self.needed)

    @property
    def leads(self) -> list[Support]:
        return [support for support in self.undecided if support.is_significant_alone]


class Alternatives(NamedTuple):
    conditions: tuple[Condition, ...]
    support: Support


class LearnedFailure(msgspec.Struct, frozen=True):
    signature: str  # the one that names its group
    sightings: dict[str, Failure]  # by the name of the run, the oldest first
    evidence: Evidence
    # What earlier failures with this anomaly need, and this one does not.
    came_without: ConditionSet = ConditionSet()
    alternatives: tuple[Alternatives, ...] = ()


class _Run(NamedTuple):
    name: str
    present: frozenset[Condition]
    suspects: frozenset[Condition]
    has_failed: bool
    experiment: str
    details: frozenset[str] = frozenset()  # of the failure's signatures
    is_unexplained: bool = False


def learn_conditions(signatures: Collection[str], observations: Iterable[Observation]) -> Evidence:
    """Weighs the candidates of the failure that has these signatures. They have no prefix for the store."""
    return _learn(list(_select_runs_with_verdict(signatures, observations)))


def has_failure(signatures: Collection[str], observation: Observation) -> bool | None:
    """Returns None if the run has no verdict on this failure."""
    return next((run.has_failed for run in _select_runs_with_verdict(signatures, [observation])), None)


def learn_failures(observations: Sequence[Observation]) -> Iterator[LearnedFailure]:
    """Groups the sightings. One that lacks a condition which had been shown to be needed begins another failure."""
    failures = [sighting.failure for each in observations for sighting in each.sightings if not sighting.is_symptom]
    seen = {failure.signature: failure for failure in failures}
    groups: dict[str, list[str]] = {}
    for signature in seen:
        groups.setdefault(find_group_signature(signature, seen, failures), []).append(signature)
    for name, signatures in groups.items():
        runs = list(_select_runs_with_verdict(signatures, observations))
        # A signature may cover that of another group. Such runs are evidence, but are listed only there.
        listed = {each.run for each in observations for own in each.sightings if own.failure.signature in signatures}
        unexplained = {run.name for run in runs if run.is_unexplained}
        came_without: frozenset[Condition] = frozenset()
        while any(run.has_failed for run in runs):
            needed = _find_contradicted_conditions(runs) if needs_conditions(name) else frozenset()
            own = [run for run in runs if not run.has_failed or needed <= run.present]
            failed = {run.name: run.present for run in own if run.has_failed}
            sightings = {
                run: msgspec.structs.replace(
                    seen[name], conditions=ConditionSet.of(failed[run]), is_unexplained=run in unexplained
                )
                for run in failed
                if run in listed
            }
            alternatives = (*_list_setting_alternatives(own), *_list_fault_alternatives(own))
            yield LearnedFailure(name, sightings, _learn(own), ConditionSet.of(came_without), alternatives)
            runs = [run for run in runs if run.name not in failed]
            came_without |= needed


def _find_contradicted_conditions(runs: Sequence[_Run]) -> frozenset[Condition]:
    """Returns the first conditions that the runs showed to be needed, and that a later sighting lacked."""
    candidates = next(run.present for run in runs if run.has_failed)
    for index, run in enumerate(runs):
        if run.has_failed and not candidates <= run.present:
            if lacking := frozenset(_learn(runs[:index]).conditions) - run.present:
                return lacking
            candidates &= run.present
    return frozenset()


def _learn(runs: Sequence[_Run]) -> Evidence:
    sighted = [run.present for run in runs if run.has_failed]
    candidates = frozenset.intersection(*sighted) if sighted else frozenset()
    needed: list[Support] = []
    while True:
        ranked = _rank_candidates(candidates, runs)
        named = [support for support in ranked if support.names_anomaly]
        best = next(iter(named or [support for support in ranked if support.is_significant]), None)
        if best is None or (not named and _has_rival(best, ranked, runs)):
            return Evidence(tuple(needed), tuple(ranked))
        implied = best.condition.list_implied()
        needed = [*(support for support in needed if support.condition not in implied), best]
        candidates = candidates.difference(implied)
        runs = [run for run in runs if best.condition in run.present]


def _list_setting_alternatives(runs: Sequence[_Run]) -> list[Alternatives]:
    values: dict[str, list[Condition]] = {}
    for condition in sorted({condition for run in runs if run.has_failed for condition in run.present}):
        if condition.kind == ConditionKind.SETTING:
            values.setdefault(condition.name.partition("=")[0], []).append(condition)
    return [each for each in _weigh_alternatives(map(tuple, values.values()), runs) if each.support.controls]


def _list_fault_alternatives(runs: Sequence[_Run]) -> list[Alternatives]:
    names = sorted({name for run in runs for name in ConditionSet.of(run.suspects).faults})
    pairs = combinations(ConditionSet(faults=tuple(names)), 2)
    return [each for each in _weigh_alternatives(pairs, runs) if each.support.is_suspect]


def _weigh_alternatives(groups: Iterable[tuple[Condition, ...]], runs: Sequence[_Run]) -> Iterator[Alternatives]:
    sighted = [run.present for run in runs if run.has_failed]
    candidates = frozenset.intersection(*sighted)
    refuted = [group for group in groups if candidates.isdisjoint(group)]
    for group in refuted:
        if any(present.isdisjoint(group) for present in sighted):
            continue
        either = Condition(group[0].kind, " or ".join(condition.name for condition in group))
        merged = [
            run._replace(present=_merge(run.present, group, either), suspects=_merge(run.suspects, group, either))
            for run in runs
        ]
        yield Alternatives(group, _weigh(either, merged, len(refuted)))


def _merge(conditions: frozenset[Condition], group: Collection[Condition], either: Condition) -> frozenset[Condition]:
    return frozenset(either if condition in group else condition for condition in conditions)


def _select_runs_with_verdict(signatures: Collection[str], observations: Iterable[Observation]) -> Iterator[_Run]:
    sought = SoughtFailure(tuple(Failure(signature, is_unexplained=True) for signature in signatures))
    for observation in observations:
        answer = judge_presence(sought, RunEvidence.of_observation(observation))
        if own := answer.sightings:
            conditions = frozenset.intersection(*(sighting.failure.conditions.expand() for sighting in own))
            suspects = frozenset.union(*(sighting.suspects.expand() for sighting in own))
            # In `revision-went-back/read`, the detail stands for all kinds of read.
            details = frozenset(
                each.detail for each in map(parse_signature, signatures) if each.rule != REVISION_WENT_BACK
            )
            yield _Run(
                observation.run,
                conditions,
                suspects,
                has_failed=True,
                experiment=observation.experiment,
                details=details,
                is_unexplained=all(sighting.failure.is_unexplained for sighting in own),
            )
        elif answer.presence is Presence.ABSENT:
            conditions = observation.conditions.expand()
            yield _Run(observation.run, conditions, frozenset(), has_failed=False, experiment=observation.experiment)


def _rank_candidates(candidates: Collection[Condition], runs: Sequence[_Run]) -> list[Support]:
    """Among equals, the narrowest comes first, since doing without it costs least."""
    run_counts = Counter(condition for run in runs for condition in sorted(run.present))
    varying = Counter(condition.kind for condition, count in run_counts.items() if count < len(runs))
    supports = [_weigh(each, runs, max(1, varying[each.kind])) for each in sorted(candidates)]
    return sorted(supports, key=lambda each: (each.chance, -each.suspected, -len(each.condition.list_implied())))


def _weigh(condition: Condition, runs: Sequence[_Run], candidate_count: int) -> Support:
    if condition.kind == ConditionKind.FAULT:
        runs = [run for run in runs if condition.name in FAULTS_THAT_TRIALS_DECIDE or not run.experiment]
    if wider := condition.wider:
        runs = [run for run in runs if wider in run.present]
    total = Counter(run.experiment for run in runs)
    exposed = Counter(run.experiment for run in runs if condition in run.present)
    failed = Counter(run.experiment for run in runs if run.has_failed)
    p_value = math.prod(
        math.comb(exposed[name], count) / math.comb(total[name], count) for name, count in failed.items()
    )
    suspected = sum(condition in run.suspects for run in runs)
    names_anomaly = condition.kind == ConditionKind.REQUEST and any(run.details == {condition.name} for run in runs)
    controls = len(runs) - exposed.total()
    return Support(
        condition, failed.total(), exposed.total(), controls, suspected, p_value, candidate_count, names_anomaly
    )


def _has_rival(best: Support, ranked: Sequence[Support], runs: Sequence[_Run]) -> bool:
    """Returns whether an equally suspect candidate was absent from all the same runs, and may be the needed one."""
    controls = [run for run in runs if best.condition not in run.present]
    return any(
        other.suspected >= best.suspected
        and best.condition not in other.condition.list_implied()
        and not any(other.condition in run.present for run in controls)
        for other in ranked
    )
