"""Which events can stand in for the moments of a fault, so that it comes at the same moment in another world.

A key must mean the same on every cluster. Rare events of nodes do (the 2nd leader is elected), and so do clients' operations,
which are data (the 7th operation is asked). The number of appended or committed entries does not, because it depends on batches
and on when clients open their sessions (measured: "the 10th commit" never came on local, "the 2nd leader" in each run); a fault that
follows such an event gets a new key. The key is the nearest usable event
before the moment, at most 50 ms; a node's event counts only if the fault hits that node, so that it is in its causal past.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence

import msgspec

from splitbrain.harness.cluster import Fault, FaultTime, Trigger
from splitbrain.harness.failures.failure_summary import TracedSimulation
from splitbrain.harness.faults.targets import affected_nodes
from splitbrain.harness.sim.env.config import MILLISECOND

NEAR = 50 * MILLISECOND
RARE = ("leader-elected", "vote-granted", "started", "resigned", "cut")
FREQUENT = ("appended", "committed", "durable")
ASKED = (("op-invoked", "invoke"), ("op-ok", "ok"))  # triggers, and what the history calls them


class Moments(msgspec.Struct, frozen=True):
    """When a fault started and ended, and whom it hit; ns from the start of the run."""

    start: int
    end: int
    nodes: tuple[str, ...]


def generate_trigger_variants(fault: Fault, told: TracedSimulation) -> Iterator[Fault]:
    """The fault under every key that it may have, the best guess first and its time last; itself if it has a key that stays."""
    moments = moments_of(fault, told)
    if moments is None:
        yield fault
        return
    ends = list(_ends(fault, moments, told))
    for at, targets in _starts(fault, moments, told):
        for until in ends:
            yield msgspec.structs.replace(fault, at=at, until=until, targets=targets)


def moments_of(fault: Fault, told: TracedSimulation) -> Moments | None:
    """None if it never came."""
    steps = {step.phase: step for step in told.simulated.log.fault_steps if step.fault == fault.id}
    if "installed" not in steps:
        return None
    start = steps["installed"].at
    end = steps["healed"].at if "healed" in steps else start
    return Moments(start, end, affected_nodes(steps["installed"].resolved))


def _stays(moment: FaultTime) -> bool:
    return isinstance(moment, Trigger) and moment.on not in FREQUENT


def _starts(fault: Fault, moments: Moments, told: TracedSimulation) -> Iterator[tuple[FaultTime, tuple[str, ...]]]:
    if _stays(fault.at):
        yield fault.at, fault.targets
        return
    named = _without_actor(fault, moments, told)
    for trigger, of_anybody in _rare(moments.start, moments.nodes, told):
        if set(named) <= {trigger.node, "leader"} and named:  # whoever it is there
            yield of_anybody, ("actor",)
        yield trigger, named
    for trigger in _asked(moments.start, told):
        yield trigger, named
    yield moments.start, named


def _ends(fault: Fault, moments: Moments, told: TracedSimulation) -> Iterator[FaultTime]:
    if _stays(fault.until):
        yield fault.until
        return
    end = fault.until if isinstance(fault.until, int) else moments.end
    yield Trigger(on="installed", after=max(MILLISECOND, end - moments.start))
    yield from (of_anybody for _, of_anybody in _rare(end, moments.nodes, told))


def _without_actor(fault: Fault, moments: Moments, told: TracedSimulation) -> tuple[str, ...]:
    """The targets for a fault that follows nobody's event any more: the leader, or whom it hit by name."""
    if "actor" not in fault.targets:
        return fault.targets
    elected = [event for event in told.events if event["kind"] == "leader-elected" and event["t"] <= moments.start]
    leader = elected[-1]["node"] if elected else ""
    return ("leader",) if moments.nodes == (leader,) else moments.nodes


def _rare(moment: int, nodes: Sequence[str], told: TracedSimulation) -> Iterator[tuple[Trigger, Trigger]]:
    """The nearest rare event of these nodes before a moment, by the count of its node and by that of all; none if there is none so near."""
    near = [
        place
        for place, event in enumerate(told.events)
        if event["node"] in nodes and event["kind"] in RARE and event["t"] > 0 and 0 <= moment - event["t"] <= NEAR
    ]
    for place in near[-1:]:
        event = told.events[place]
        nth = _count(told, place, event["node"])
        own = Trigger(on=event["kind"], nth=nth, after=moment - event["t"], node=event["node"])
        yield own, msgspec.structs.replace(own, node="", nth=_count(told, place, ""))


def _count(told: TracedSimulation, place: int, node: str) -> int:
    """The number of an event among those of its kind since the start of the run, of this node or ("") of all."""
    kind = told.events[place]["kind"]
    return sum(
        event["kind"] == kind and event["t"] > 0 and node in {"", event["node"]} for event in told.events[: place + 1]
    )


def _asked(moment: int, told: TracedSimulation) -> Iterator[Trigger]:
    """The nearest operation that was asked, or answered, before a moment."""
    for kind, type_ in ASKED:
        times = [event["t"] for event in told.simulated.history if event["type"] == type_]
        nth = bisect_right(times, moment)
        if nth and moment - times[nth - 1] <= NEAR:
            yield Trigger(on=kind, nth=nth, after=moment - times[nth - 1])
