"""Defines what one run on real nodes tells about failures and their conditions."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.gaps import Gap
from splitbrain.harness.outcome import Check


class Sighting(msgspec.Struct, frozen=True, omit_defaults=True):
    """The first failure of a run with one signature."""

    failure: Failure  # with every condition that the run had until then, so its causes are among them
    suspects: ConditionSet = ConditionSet()  # those that were close to it: a guess at what to vary first
    is_symptom: bool = False
    check: Check | None = None  # that found it, if known
    crash_point: str = ""  # of the most suspect fault, if it has one


class Standstill(msgspec.Struct, frozen=True, omit_defaults=True):
    """The store failed something until the run gave up; see `harness/driver/known_waits.py`."""

    error: str  # the symptom; if the store served nothing, only the clients' most frequent error
    seconds: float
    is_cut_short: bool = False


class Observation(msgspec.Struct, frozen=True, omit_defaults=True):
    run: str  # the name of its folder
    conditions: ConditionSet  # of the whole run; its settings include defaults and varied ones
    sightings: tuple[Sighting, ...] = ()
    is_complete: bool = True  # False if it has any gap
    # The name of the failed run, if this run is a trial of the experiment on it. Trials repeat a few faults many times,
    # so they are compared only with each other.
    experiment: str = ""
    avoided: ConditionSet = ConditionSet()  # by the search, on purpose
    standstill: Standstill | None = None
    has_stopped_early: bool = False  # at its first anomaly
    gaps: tuple[Gap, ...] = ()  # An incomplete run that names none counts as cut short.
    crash_points: tuple[str, ...] = ()  # at which a node was crashed

    def without_unexplained(self) -> Observation:
        return replace(self, sightings=tuple(each for each in self.sightings if not each.failure.is_unexplained))


def collect_signatures(observations: Iterable[Observation | None]) -> set[str]:
    """Returns those of violations. An unexplained failure does not become one by occurring again."""
    proven = (each.without_unexplained() for each in observations if each)
    return {sighting.failure.signature for each in proven for sighting in each.sightings}
