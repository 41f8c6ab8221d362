"""Narrows the holds of a failed run down to the place that its failure needs. This module makes no runs.

Unlike other reductions, this one makes a failure more frequent: the fewer places share the time, the more often a
thread is held in the race's window. So it comes first.

The place that is left may be innocent, if the other faults are enough, or if any hold will do. *Contrasts* test that:
the same faults without holds, and with holds at other places.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import msgspec
from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.failures.episodes import Episode
from splitbrain.harness.failures.fault_times import scheduled_start_time_ns
from splitbrain.harness.faults.process.hold_records import (
    HOLD_TYPE_NAME,
    MAX_NAMED_PLACES,
    RESUME_KIND,
    HoldParameters,
    is_hold_with_kill,
    list_held_places,
)
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.scheduling.rounds import split_round_from_id
from splitbrain.harness.holds.places import Place
from splitbrain.harness.reports.causes.holds import rank_holds
from splitbrain.harness.reports.causes.incident import find_incident
from splitbrain.harness.reports.causes.suspects import Suspects
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.util.units import SECOND

FEW_PLACES = 4


class HeldPlaces:
    """The places that were held before a run's primary violation."""

    def __init__(self, run: RunFiles) -> None:
        self._steps = list_fault_steps(run)
        incident = find_incident(run) if any(step.holds for step in self._steps) else None
        self._holds = rank_holds(incident, Suspects(run, incident, self._steps), self._steps) if incident else []
        self._places = [each.hold.place for each in self._holds]

    def build_episode(self, suspects: Sequence[Episode], place_count: int) -> Episode:
        """Returns the fault of the most suspect hold, restricted to the most suspect places, or nothing.

        The node's next restart comes with it, since what a race has written to disk shows only then.
        """
        if not self._holds:
            return ()
        held, hold = self._holds[0].step, self._holds[0].hold
        restarts = [
            step
            for step in self._steps
            if step.takes_nodes_down and held.nodes[0] in step.nodes and step.start_ns >= hold.start_ns
        ]
        ids = {split_round_from_id(step.fault_id)[0] for step in (held, *restarts[:1])}
        faults = [fault for episode in suspects for fault in episode if fault.id in ids]
        tied_count = sum(each.distance_ns == 0 for each in self._holds)
        return _restrict(faults, self._places[: max(place_count, tied_count)])

    def is_main_suspect(self, suspects: Sequence[Episode]) -> bool:
        """Returns whether a hold was close to the damage, and the first episode begins with one of its faults."""
        ids = {fault.id for fault in self.build_episode(suspects, 1)}
        return bool(ids) and self._holds[0].is_close and suspects[0][0].id in ids

    def narrow(self, faults: Sequence[Fault]) -> Iterator[Episode]:
        """Yields the faults with only the most suspect place, with a few, and with each half of their places."""
        held = list_held_places(faults)
        places = [place for place in self._places if place in held]
        places += [place for place in held if place not in places]
        half = len(places) // 2
        selections = [places[:1], places[:FEW_PLACES], places[:half], places[half:]]
        if len(places) <= FEW_PLACES:
            selections = [[place] for place in places] + selections
        for selection in dict.fromkeys(map(tuple, selections)):
            if 0 < len(selection) < len(held):
                yield _restrict(faults, selection)

    def list_contrasts(self, faults: Sequence[Fault]) -> dict[str, Episode]:
        """Returns those of narrowed faults, each under a phrase for the conclusion."""
        held = list_held_places(faults)
        if not 0 < len(held) <= MAX_NAMED_PLACES:
            return {}
        contrasts = {}
        if others := remove_holds(faults):
            contrasts["without the hold"] = others
        functions = {place.declared_function for place in held}
        # The next suspects may lie in the same window.
        elsewhere = [place for place in self._places[FEW_PLACES:] if place.declared_function not in functions]
        if elsewhere:
            contrasts["with holds in other functions"] = _restrict(faults, elsewhere)
        return contrasts


def remove_holds(faults: Iterable[Fault]) -> Episode:
    """Of a hold with a kill, the kill remains."""
    remaining = []
    for fault in faults:
        if is_hold_with_kill(fault):
            parameters = {
                name: value for name, value in fault.parameters.items() if name not in HoldParameters.__struct_fields__
            }
            end_ns = scheduled_start_time_ns(fault) + SECOND
            remaining.append(replace(fault, family=KILL.name, parameters=parameters, until=end_ns))
        elif (fault.family, fault.kind) != (HOLD_TYPE_NAME, RESUME_KIND):
            remaining.append(fault)
    return tuple(remaining)


def _restrict(faults: Iterable[Fault], places: Iterable[Place]) -> Episode:
    stored = {"places": msgspec.to_builtins(sorted(places))}
    return tuple(
        replace(fault, parameters={**fault.parameters, **stored}) if fault.family == HOLD_TYPE_NAME else fault
        for fault in faults
    )
