"""Answers what one run has shown about one failure, for every command that looks for a failure.

| answer | the run |
|---|---|
| same | has the failure, or a special case of it |
| related | has it only as a symptom, or has a form that proves as much: a loss for an undecided read, not the reverse |
| absent | lacks it, and would have shown it. Other violations do not matter, unless they have left a gap (`gaps.py`) |
| untested | lacks it, but has a gap |

A caller says what it seeks, and then chooses only whether *related* counts. It does for a replay, which need only bring
the bug back. It does not for a bisection or an experiment, where one run that wrongly counts as failed would accuse a
commit or a condition.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from typing import NamedTuple

from splitbrain.harness.diagnosis.conditions import Condition, ConditionSet
from splitbrain.harness.diagnosis.failure import Failure, Match, identify, match_failure
from splitbrain.harness.diagnosis.findings import STORE_CHECKS, Finding
from splitbrain.harness.diagnosis.gaps import Gap
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.diagnosis.signatures import drop_offsets, parse_signature


class Presence(Enum):
    SAME = auto()
    RELATED = auto()
    ABSENT = auto()
    UNTESTED = auto()


class SoughtFailure(NamedTuple):
    """A failure, and what a run needs in order to test it."""

    forms: tuple[Failure, ...]  # Without any, each violation is the failure. An unexplained one may come with a proof.
    # A short scenario can show its failure with little load and few faults. Whoever waives them checks which faults
    # took effect.
    needs_depth: bool = True
    possible_needs: frozenset[Condition] = frozenset()  # The search must not have avoided any of them.
    crash_points: frozenset[str] = frozenset()  # of which the run must have reached one
    has_special_cases: bool = True  # If not, they are only related: an older bug may give them.


class RunEvidence(NamedTuple):
    sightings: tuple[Sighting, ...] = ()
    gaps: tuple[Gap, ...] = ()
    avoided: ConditionSet = ConditionSet()
    crash_points: tuple[str, ...] = ()

    @classmethod
    def of_observation(cls, seen: Observation) -> RunEvidence:
        gaps = () if seen.is_complete else seen.gaps or (Gap.CUT_SHORT,)
        return cls(seen.sightings, gaps, seen.avoided, seen.crash_points)

    @classmethod
    def of_findings(cls, findings: Iterable[Finding], symptoms: Iterable[Finding] = ()) -> RunEvidence:
        """Has only the sightings."""
        marked = [*((each, False) for each in findings), *((each, True) for each in symptoms)]
        sightings = (
            Sighting(identify(each), is_symptom=is_symptom, check=each.check)
            for each, is_symptom in marked
            if each.is_failure
        )
        return cls(tuple(sightings))


class Answer(NamedTuple):
    presence: Presence
    gap: Gap | None = None  # why a related or untested run does not show that the failure is absent
    sightings: Sequence[Sighting] = ()  # those of the same failure

    @property
    def is_same_or_related(self) -> bool:
        return self.presence in {Presence.SAME, Presence.RELATED}

    @property
    def lacks_own_form(self) -> bool:
        """Whether the failure is absent, provided that other forms are other bugs."""
        return self.presence is Presence.ABSENT or self.gap is Gap.OTHER_FORM


def judge_presence(sought: SoughtFailure, run: RunEvidence) -> Answer:
    gaps, own, is_related = _select_gaps(sought, run), [], False
    for sighting in run.sightings:
        for presence in _compare_forms(sought, sighting):
            if presence is Presence.SAME and not sighting.is_symptom:
                own.append(sighting)
                break
            if presence is not Presence.ABSENT:
                gaps.add(Gap.MASKED if presence is Presence.SAME else Gap.OTHER_FORM)
                is_related |= presence is not Presence.UNTESTED
    if own:
        return Answer(Presence.SAME, sightings=own)
    if not gaps:
        return Answer(Presence.ABSENT)
    return Answer(Presence.RELATED if is_related else Presence.UNTESTED, next(gap for gap in Gap if gap in gaps))


def _select_gaps(sought: SoughtFailure, run: RunEvidence) -> set[Gap]:
    gaps = set(run.gaps)
    if not sought.needs_depth:
        gaps.discard(Gap.SHALLOW)
    if Gap.UNCHECKED in gaps and not _needs_checker(sought.forms):
        gaps.remove(Gap.UNCHECKED)
    if run.avoided and not sought.possible_needs.isdisjoint(run.avoided):
        gaps.add(Gap.AVOIDED)
    if sought.crash_points and sought.crash_points.isdisjoint(run.crash_points):
        gaps.add(Gap.UNREACHED)
    return gaps


def _needs_checker(forms: Sequence[Failure]) -> bool:
    return not forms or any(parse_signature(form.signature).rule not in STORE_CHECKS for form in forms)


def _compare_forms(sought: SoughtFailure, sighting: Sighting) -> Iterator[Presence]:
    if not sought.forms:
        yield Presence.UNTESTED if sighting.failure.is_unexplained else Presence.SAME
    for form in sought.forms:
        presence = _compare(form, sighting)
        is_excluded = not sought.has_special_cases and _is_special_case(sighting.failure, form)
        yield Presence.RELATED if presence is Presence.SAME and is_excluded else presence


def _is_special_case(seen: Failure, form: Failure) -> bool:
    """Takes a failure that the form covers."""
    names = (Failure(drop_offsets(name)) for name in seen.all_signatures)
    return all(match_failure(name, Failure(form.signature)) is not Match.SAME for name in names)


def _compare(form: Failure, sighting: Sighting) -> Presence:
    """Returns the answer for a run that has only this sighting."""
    seen = sighting.failure
    expected = Failure(form.signature, aliases=form.aliases)
    match, alias = match_failure(expected, seen), seen.varying_alias
    if seen.is_unexplained and not form.is_unexplained:
        return Presence.ABSENT if match is Match.DIFFERENT else Presence.UNTESTED
    if expected.signature == sighting.check != seen.signature:
        return Presence.RELATED
    if match is Match.SAME or (alias and match_failure(expected, Failure(alias)) is Match.SAME):
        return Presence.SAME
    before, now = parse_signature(expected.signature).anomaly, parse_signature(seen.signature).anomaly
    if sighting.check in before.shows_as or now.name in before.shows_as:
        return Presence.RELATED
    if match is Match.DIFFERENT:
        return Presence.ABSENT
    proves_as_much = not now.is_undecided and (before.is_undecided or now.severity <= before.severity)
    return Presence.RELATED if proves_as_much else Presence.UNTESTED
