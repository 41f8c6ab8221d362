"""Holds single threads of a Go store while its other threads run, which widens the window of a race.

A *hold* stops one thread at a *place*, such as the instruction after an unlock (`harness/holds/places.py`). One fault
makes many holds, at the least tried places first. It has two kinds:

- `resume`: the thread goes on, mostly after some milliseconds.
- `kill`: the node is killed during the hold, once other threads have had time to make the half-done state durable.

A scheduler may delay any thread at any instruction, so a correct store survives both.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack
from random import Random

import msgspec

from splitbrain.harness.cluster import ClusterError, Fault, InapplicableReason
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle, wait_until_nodes_serve_again
from splitbrain.harness.faults.fault_type import (
    NOT_SIMULATED,
    FaultKind,
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
)
from splitbrain.harness.faults.process.hold_records import (
    HOLD_TYPE_NAME,
    KILL_KIND,
    RESUME_KIND,
    HoldParameters,
    find_invalid_hold_parameters,
)
from splitbrain.harness.faults.process.kill import await_exit_of_killed_nodes, start_killed_nodes, try_kill_node
from splitbrain.harness.faults.step import RecordedHold
from splitbrain.harness.holds.place_coverage import Situation
from splitbrain.harness.holds.places import Place, PlaceKind, find_again
from splitbrain.harness.holds.tracer import HoldProgress, HoldRequest
from splitbrain.harness.nodes.cluster_node import ClusterNode

NO_PLACE_REACHED = "no thread came to a breakpoint, or the fault ended before the breakpoints were set"
POLL_INTERVAL_SECONDS = 0.03
TURNAROUND_SAMPLES = 100
MAX_SEED = 2**31
HOT_KEY_PROBABILITY = 0.8  # Some races are between different keys.


class _NodeHolds:
    """The holds of one fault at one node. They go on after the node has restarted."""

    def __init__(self, lifecycle: FaultLifecycle, ctx: FaultContext, node: ClusterNode, seed: int) -> None:
        self._lifecycle, self._ctx, self.node = lifecycle, ctx, node
        self._kills = lifecycle.fault.kind == KILL_KIND
        self._stored_places = HoldParameters.from_fault(lifecycle.fault).places
        self._situation = Situation.LEADER if node.name == lifecycle.resolved["leader"] else Situation.FOLLOWER
        if self._kills:
            self._situation = Situation.KILL
        self.holds: list[RecordedHold] = []
        self.traps: list[RecordedHold] = []
        self._polled_at_ns = lifecycle.steps.now_ns()
        self.are_places_gone = False
        self._turnarounds_ms: deque[float] = deque(maxlen=TURNAROUND_SAMPLES)
        request = HoldRequest(
            kills=self._kills,
            seed=seed,
            count_tries=ctx.place_coverage.make_try_counter(self._situation),
            select_places=self._select_places,
        )
        self._session = ctx.tracer.start_holds(
            lambda: node.runtime.process_ids() if node.is_serving else set(), request
        )

    def _select_places(self, places: Sequence[Place]) -> list[Place]:
        if self._stored_places is None:
            # Other threads see a half-done state only through synchronization. A kill can expose it anywhere.
            return [place for place in places if self._kills or place.kind is not PlaceKind.ENTRY]
        known = set(places)
        found = sorted({place for stored in self._stored_places for place in find_again(stored, known)})
        self.are_places_gone = not found
        return found

    def _measure_turnaround_ms(self) -> float:
        """Returns the lower quartile, because the holds themselves delay updates for much of the time."""
        self._turnarounds_ms.append(1000 * (self._lifecycle.now_seconds() - self._ctx.newest_update_sent_at()))
        return sorted(self._turnarounds_ms)[len(self._turnarounds_ms) // 4]

    def poll(self) -> None:
        holds = self._count(self._session.poll(self._measure_turnaround_ms()))
        if not holds or not self._kills:
            return
        self._lifecycle.steps.record_holds(self.node.name, holds)
        if try_kill_node(self._lifecycle, self.node):
            try:
                await_exit_of_killed_nodes(self._ctx, [self.node])
            finally:
                start_killed_nodes(self._lifecycle, [self.node])

    def stop(self) -> None:
        progress = self._session.stop()
        if self._kills:
            return  # No kill has followed this last hold, so its place is still to be tried.
        self._count(progress)
        if self.holds:
            self._lifecycle.steps.record_holds(self.node.name, self.holds, self.traps)

    def _count(self, progress: HoldProgress) -> list[RecordedHold]:
        holds = [
            RecordedHold(each.place, each.started_ns, each.started_ns + each.duration_ns) for each in progress.holds
        ]
        self.holds += holds
        if not self._kills:
            self._note_traps(progress.reached, holds)
        if self._ctx.is_under_load():
            self._ctx.place_coverage.record(self._situation, progress.reached, [hold.place for hold in holds])
        return holds

    def _note_traps(self, reached: Sequence[Place], holds: Sequence[RecordedHold]) -> None:
        since_ns, self._polled_at_ns = self._polled_at_ns, self._lifecycle.steps.now_ns()
        self.traps += [RecordedHold(place, since_ns, self._polled_at_ns) for place in reached]
        for hold in holds:  # Each began as a trap.
            self.traps = [trap for trap in self.traps if trap.end_ns < hold.start_ns or trap.place != hold.place]


def _run_real_holds(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """The evidence is the kernel's report that a thread has stopped at a breakpoint."""
    parameters = HoldParameters.from_fault(lifecycle.fault)
    nodes = [ctx.nodes[name] for name in targets.nodes]
    rng = Random(f"{parameters.seed}/{lifecycle.fault.id}")  # noqa: S311 - Each round of a replay gets other holds.
    traced: list[_NodeHolds] = []
    has_taken_effect = False
    cleanup = ExitStack()
    with lifecycle.heal_on_exit(cleanup.close):
        for node in nodes:
            traced.append(_NodeHolds(lifecycle, ctx, node, rng.randrange(MAX_SEED)))
            cleanup.callback(traced[-1].stop)
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="ptrace, with one-shot breakpoints")
        while not lifecycle.wait_for_heal_request(POLL_INTERVAL_SECONDS):
            for each in traced:
                each.poll()
            has_taken_effect = has_taken_effect or _report_first_hold(lifecycle, traced)
            if parameters.places and all(each.are_places_gone for each in traced):
                raise ClusterError(_describe_gone_places(parameters.places))
    if not has_taken_effect and not _report_first_hold(lifecycle, traced):
        reason = _find_unsupported_reason(ctx, [node for node in nodes if node.is_serving]) or NO_PLACE_REACHED
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=str(reason))
        return
    if parameters.places is None:
        places = sorted({hold.place for each in traced for hold in (*each.holds, *each.traps)})
        lifecycle.resolved["parameters"] = {"places": msgspec.to_builtins(places)}
    # After holds without kills, a node that is down is another fault's matter.
    awaited = [node for node in nodes if node.is_serving or lifecycle.fault.kind == KILL_KIND]
    wait_until_nodes_serve_again(lifecycle, awaited, hold_counts={each.node.name: len(each.holds) for each in traced})


def _report_first_hold(lifecycle: FaultLifecycle, traced: Sequence[_NodeHolds]) -> bool:
    """Returns False if there has been none yet."""
    held = {each.node.name: each.holds[0].place.describe() for each in traced if each.holds}
    if held:
        lifecycle.report_phase(FaultPhase.TOOK_EFFECT, first_held=held)
    return bool(held)


def _describe_gone_places(places: Sequence[Place]) -> str:
    if len(places) == 1:
        return f"its place is gone: this build has no {places[0].describe()}"
    return f"its {len(places)} places are gone from this build, such as {places[0].describe()}"


def _find_unsupported_reason(ctx: FaultContext, nodes: Sequence[ClusterNode]) -> str | None:
    """One node that can be traced is enough: a system's other roles may be written in other languages."""
    reasons = []
    for node in nodes:
        reason = ctx.tracer.unsupported_reason(node.runtime.process_ids())
        if reason is None:
            return None
        reasons.append(reason)
    text = "; ".join(dict.fromkeys(reasons))
    return (InapplicableReason(text) if all(isinstance(each, InapplicableReason) for each in reasons) else text) or None


def _sample_hold_variant(variant: str, rng: Random, _number: int) -> SampledFault:
    parameters = {"seed": rng.randrange(MAX_SEED)}
    if variant == KILL_KIND:
        return SampledFault(KILL_KIND, ("one",), parameters)
    return SampledFault(RESUME_KIND, (variant,), {**parameters, "hot_key": rng.random() < HOT_KEY_PROBABILITY})


def _format_hold_label(fault: Fault) -> str:
    action = "hold and kill" if fault.kind == KILL_KIND else "hold"
    return f"{action} {', '.join(fault.targets)}"


HOLD = FaultType(
    name=HOLD_TYPE_NAME,
    description="single threads of a Go store stop next to a lock or a channel, while the others run on",
    special_kinds=(
        FaultKind(RESUME_KIND, records_steps=True),
        FaultKind(KILL_KIND, records_steps=True, adds_kill=True),
    ),
    pauses_nodes=True,
    sequential=True,
    real=RealImplementation(
        _run_real_holds, unsupported_reason=lambda ctx: _find_unsupported_reason(ctx, list(ctx.nodes.values()))
    ),
    simulated=NOT_SIMULATED,
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(duration_seconds=(3.0, 5.0), gap_seconds=(0.3, 0.8)),
        variants=("all", "leader", "one"),
        sample_variant=_sample_hold_variant,
        opening_variants=("all",),
        opt_in_variants=(KILL_KIND,),
    ),
    valid_kinds=(RESUME_KIND, KILL_KIND),
    find_invalid_parameters=find_invalid_hold_parameters,
    format_label=_format_hold_label,
    describe_start=lambda _fault, nodes, _resolved: f"threads of {format_nodes(nodes)} are held",
)
