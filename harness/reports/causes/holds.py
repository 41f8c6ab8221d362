"""Ranks the single holds before a violation. One step of a `hold` fault can have hundreds of them.

A race does its damage to an operation that passes while a thread is held. So the most suspect hold is at a node that
went wrong, and nearest to the update in question, however much later the damage shows. This order is a guess.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from splitbrain.harness.faults.step import FaultStep, RecordedHold
from splitbrain.harness.reports.causes.incident import Incident, Symptom
from splitbrain.harness.reports.causes.suspects import Suspects
from splitbrain.harness.reports.causes.window import REPLICATION_NS
from splitbrain.harness.util.units import MILLISECOND


class SuspectHold(NamedTuple):
    step: FaultStep
    hold: RecordedHold
    is_trap: bool  # see `FaultStep.traps`
    distance_ns: int | None  # from the time of the damage; None at a node that did not go wrong

    @property
    def is_close(self) -> bool:
        return self.distance_ns is not None and self.distance_ns <= REPLICATION_NS

    def describe(self) -> str:
        duration_ms = (self.hold.end_ns - self.hold.start_ns) / MILLISECOND
        return f"a thread of {self.step.nodes[0]} was held for {duration_ms:.0f} ms in {self.hold.place.describe()}"


def rank_holds(incident: Incident, suspects: Suspects, steps: Sequence[FaultStep]) -> list[SuspectHold]:
    """Returns the most suspect hold of each place, the most suspect place first."""
    if suspects.needs_no_fault:
        return []
    window, update = suspects.window, incident.update
    periods = [window.focus_ns]
    if update and update.start_ns <= window.end_ns:
        periods = [(update.start_ns, update.last_event_ns)]
    if incident.first_wrong and incident.symptom in {Symptom.STALE_READ, Symptom.WATCH}:
        periods.append((incident.first_wrong.start_ns, incident.first_wrong.last_event_ns))
    holds = [
        (step, hold, is_trap)
        for step in steps
        for is_trap, recorded in ((False, step.holds), (True, step.traps))
        for hold in recorded
        if hold.start_ns <= window.end_ns
    ]
    counts = Counter(hold.place for _, hold, is_trap in holds if not is_trap)
    ranked = []
    for step, hold, is_trap in holds:
        distances_ns = [max(0, hold.start_ns - end_ns, start_ns - hold.end_ns) for start_ns, end_ns in periods]
        is_elsewhere = suspects.victims.isdisjoint(step.nodes)
        nearest_ns = min(distances_ns)
        is_unproven = hold.place not in suspects.sufficient_places
        # A place that was often held without harm is less suspect.
        rank = (is_unproven, is_elsewhere, nearest_ns, is_trap, distances_ns, counts[hold.place], -hold.start_ns)
        ranked.append((rank, SuspectHold(step, hold, is_trap, None if is_elsewhere else nearest_ns)))
    ranked.sort(key=lambda pair: pair[0])
    best = {each.hold.place: each for _, each in reversed(ranked)}
    return [each for _, each in ranked if best[each.hold.place] is each]
