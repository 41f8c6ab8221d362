"""Turns recorded faults into their steps, for the analysis and for reports alike.

Crashes, holds, write faults and compound faults record all their steps. Other faults record their kills and power cuts
at most, and the rest follows from their phases (`inferred.py`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec
from msgspec.structs import replace

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.crashes.records import CRASH_TYPE_NAME
from splitbrain.harness.faults.recording.inferred import infer_steps
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.faults.recording.recorder import StepStart, StepUndo
from splitbrain.harness.faults.step import PREDICATES, Effect, FaultStep, format_clause
from splitbrain.harness.faults.storage.records import parse_losses


def decode_steps(faults: Iterable[RecordedFault]) -> list[FaultStep]:
    """Returns the steps in the order of their starts."""
    steps = []
    for fault in faults:
        recorded = list(_read_typed_steps(fault)) or fault.restored_steps
        inferred = infer_steps(fault)
        if recorded:
            inferred = [step for step in inferred if not step.takes_nodes_down and step.effect is not Effect.RESTARTS]
        steps += _add_losses(fault, [*recorded, *inferred])
    return sorted(steps, key=lambda step: step.start_ns)


def _read_typed_steps(fault: RecordedFault) -> Iterator[FaultStep]:
    """Nodes share a step only if they also came back together."""
    starts: list[tuple[int, StepStart]] = []
    undo_times_ns: dict[tuple[int, str], int] = {}
    for record in fault.phases:
        if record.phase == FaultPhase.STEP and "step" in record.evidence:
            starts.append((record.at_ns, msgspec.convert(record.evidence, StepStart)))
        elif record.phase == FaultPhase.STEP and "undoes" in record.evidence:
            undo = msgspec.convert(record.evidence, StepUndo)
            undo_times_ns.update({(undo.undoes, node): record.at_ns for node in undo.nodes})
    for at_ns, start in starts:
        step = FaultStep(fault.id, start.effect, start.nodes, at_ns - start.age_ns, None, start.text, start.links)
        holds = tuple(hold.shift(step.start_ns) for hold in start.holds)
        traps = tuple(trap.shift(step.start_ns) for trap in start.traps)
        step = replace(
            step,
            crash_point=start.crash_point,
            is_graceful=start.is_graceful,
            fault_type=start.fault_type,
            holds=holds,
            traps=traps,
        )
        if step.takes_nodes_down:
            step = replace(step, kill_duration_ns=start.age_ns)
        nodes_by_end: dict[int | None, list[str]] = {}
        for node in start.nodes:
            end_ns = undo_times_ns.get((start.step, node), None if step.takes_nodes_down else fault.end_ns)
            nodes_by_end.setdefault(end_ns, []).append(node)
        for end_ns, nodes in nodes_by_end.items():
            text = step.text if len(nodes_by_end) == 1 else format_clause(nodes, PREDICATES[step.effect])
            yield replace(step, nodes=tuple(nodes), end_ns=end_ns, text=text)


def _add_losses(fault: RecordedFault, steps: list[FaultStep]) -> list[FaultStep]:
    """Gives each record of a node's losses to the node's latest power cut."""
    cuts = [(index, step) for index, step in enumerate(steps) if step.effect is Effect.POWER_CUT]
    for record in fault.phases if cuts else ():
        lost = record.evidence.get("lost") or {}
        if lost and fault.family == CRASH_TYPE_NAME:
            lost = {fault.nodes[0]: lost}
        for node, stored in lost.items():
            if earlier := [index for index, cut in cuts if node in cut.nodes and cut.start_ns <= record.at_ns]:
                step, losses = steps[earlier[-1]], parse_losses(stored)
                steps[earlier[-1]] = replace(
                    step,
                    lost_files={**step.lost_files, node: losses.damaged_paths},
                    safeguards={**step.safeguards, node: losses.safeguards},
                    torn_files={**step.torn_files, node: losses.torn_paths},
                    has_reverted_names=step.has_reverted_names or losses.reverted_name_count > 0,
                )
    return steps
