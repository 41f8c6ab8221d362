"""Lets a running fault record its steps, on real nodes and in the simulator.

The start and the undo of a step are each the evidence of a record with the phase `step`, which also has their time.
They are reported at once, so a fault that is cut short has its steps too. Field names are part of `faults.jsonl`.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import msgspec

from splitbrain.harness.cluster import Edge, FaultProgress
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.step import PREDICATES, Effect, RecordedHold, format_clause
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFaultContext

# These words tell people and scripts that read `faults.jsonl` how the state of a process has changed.
START_ACTIONS = {Effect.KILL: "killed", Effect.POWER_CUT: "killed", Effect.PAUSE: "paused"}
UNDO_ACTIONS = {"killed": "started", "paused": "resumed"}


class StepStart(msgspec.Struct, frozen=True, omit_defaults=True):
    """`FaultStep` explains most fields."""

    step: int  # its number within the fault
    effect: Effect
    nodes: tuple[str, ...]
    text: str
    links: tuple[Edge, ...] = ()
    crash_point: str | None = None
    is_graceful: bool = False
    fault_type: str = ""
    age_ns: int = 0  # how long before this record the step began
    action: str = ""
    holds: tuple[RecordedHold, ...] = ()  # Their times count from the start of the step.
    traps: tuple[RecordedHold, ...] = ()  # likewise


class StepUndo(msgspec.Struct, frozen=True, omit_defaults=True):
    undoes: int
    nodes: tuple[str, ...]  # The nodes of one kill may come back at different times.
    action: str = ""


class StepRecorder:
    """Records the steps of one fault. A step must never seem to start later than it did."""

    def __init__(self, now_ns: Callable[[], int], report: Callable[[dict[str, Any]], None]) -> None:
        self.now_ns = now_ns
        self._report = report
        self._numbers = itertools.count(1)
        self._downtimes: dict[str, list[StepStart]] = {}
        self._open_steps: list[StepStart] = []  # all others

    def begin(
        self,
        effect: Effect,
        nodes: Sequence[str],
        text: str = "",
        *,
        links: Sequence[Edge] = (),
        since_ns: int | None = None,
        crash_point: str | None = None,
        is_graceful: bool = False,
        fault_type: str = "",
    ) -> StepStart:
        """Records a step, unless it has no nodes. Call this before acting, or else pass an earlier `now_ns()`.

        Kills, power cuts and pauses need no text.
        """
        start = StepStart(
            next(self._numbers),
            effect,
            tuple(nodes),
            text or format_clause(nodes, PREDICATES[effect]),
            tuple(links),
            crash_point,
            is_graceful,
            fault_type,
            age_ns=0 if since_ns is None else self.now_ns() - since_ns,
            action=START_ACTIONS.get(effect, ""),
        )
        self._report_record(start)
        if effect in {Effect.KILL, Effect.POWER_CUT}:
            for node in nodes:
                self._downtimes.setdefault(node, []).append(start)
        else:
            self._open_steps.append(start)
        return start

    def begin_anew(self, effect: Effect, nodes: Sequence[str], text: str) -> StepStart:
        """Records a step that takes the place of an equal one."""
        for earlier in [each for each in self._open_steps if each.text == text]:
            self.end(earlier)
        return self.begin(effect, nodes, text)

    def record_holds(self, node: str, holds: Sequence[RecordedHold], traps: Sequence[RecordedHold] = ()) -> None:
        """Records a step from the first of these holds until now."""
        since_ns = min(hold.start_ns for hold in holds)
        places = {hold.place for hold in holds}
        where = f"in {holds[0].place.describe()}" if len(places) == 1 else f"at {len(places)} places"
        text = f"a thread of {node} was held {where}" if len(holds) == 1 else f"threads of {node} were held {where}"
        start = StepStart(
            next(self._numbers),
            Effect.HOLD,
            (node,),
            text,
            holds=tuple(hold.shift(-since_ns) for hold in holds),
            traps=tuple(trap.shift(-since_ns) for trap in traps),
            age_ns=self.now_ns() - since_ns,
        )
        self._report_record(start)
        self._report_record(StepUndo(start.step, start.nodes))

    def end(self, start: StepStart) -> None:
        """Records the undo of any step but a kill or a power cut."""
        if start in self._open_steps:
            self._open_steps.remove(start)
            self._report_record(StepUndo(start.step, start.nodes, UNDO_ACTIONS.get(start.action, "")))

    def end_downtime(self, nodes: Collection[str]) -> None:
        """Records that the nodes were started, as far as this fault had taken them down."""
        nodes_by_start: dict[StepStart, list[str]] = {}
        for node in nodes:
            for start in self._downtimes.pop(node, ()):
                nodes_by_start.setdefault(start, []).append(node)
        for start, started in nodes_by_start.items():
            self._report_record(StepUndo(start.step, tuple(started), UNDO_ACTIONS[start.action]))

    @contextmanager
    def record_restart(self, node: str, predicate: str = "", effect: Effect = Effect.KILL) -> Iterator[None]:
        """Surrounds code that takes the node down and starts it again."""
        self.begin(effect, [node], format_clause([node], predicate or PREDICATES[effect]))
        try:
            yield
        finally:
            self.end_downtime([node])

    def _report_record(self, record: StepStart | StepUndo) -> None:
        if record.nodes:
            self._report({**msgspec.to_builtins(record), "nodes": list(record.nodes)})


def make_simulated_recorder(ctx: SimulatedFaultContext, fault_id: str) -> StepRecorder:
    def report(record: dict[str, Any]) -> None:
        ctx.step_reports.append(FaultProgress(fault_id, FaultPhase.STEP, ctx.scheduler.now_ns, {}, record))

    return StepRecorder(lambda: ctx.scheduler.now_ns, report)
