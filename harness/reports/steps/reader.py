"""Lists the steps of all faults of a run, from faults.jsonl."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.disk.crash_point_coverage import NodePhase
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.crashes.records import (
    CRASH_TYPE_NAME,
    describe_crashes,
    encode_crashes_as_fault_parameters,
    parse_crashes_from_fault_parameters,
)
from splitbrain.harness.faults.step import Effect, FaultStep, format_clause
from splitbrain.harness.faults.storage.records import parse_losses
from splitbrain.harness.reports.records import RecordedFault
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.compound import read_script_steps
from splitbrain.harness.reports.steps.simple import read_simple_steps

REPORTED_ACTIONS = {"killed": (Effect.KILL, "started"), "paused": (Effect.PAUSE, "resumed")}
EFFECT_BY_CRASH_KIND = {"power": Effect.POWER_CUT, "error": Effect.POWER_CUT, "stall": Effect.SLOWDOWN}


def list_fault_steps(run: RunFiles) -> list[FaultStep]:
    """Returns the steps in the order of their starts. A fault that was shown to have no effect has none."""
    steps = []
    all_nodes = run.nodes
    for fault in (*run.faults, *run.unreached_faults):
        own_steps = _read_reported_steps(fault)
        if fault.family == CRASH_TYPE_NAME:
            own_steps = _add_crash_points(fault, own_steps)
            # In the simulator, a crash is a plain kill. On real nodes, it may have ended without doing anything.
            steps += own_steps if own_steps or "parameters" in fault.resolved else read_simple_steps(fault)
            continue
        if fault.family == COMPOUND.name:
            roles = (role.nodes for role in run.roles if set(role.nodes) & set(fault.nodes))
            scripted = read_script_steps(fault, next(roles, all_nodes))
            own_steps = [_take_reported_times(step, own_steps) for step in scripted] or own_steps
        else:
            own_steps = own_steps or read_simple_steps(fault)
        steps += _add_lost_files(fault, own_steps)
    return sorted(steps, key=lambda step: step.start_ns)


def _read_reported_steps(fault: RecordedFault) -> list[FaultStep]:
    """Reads the kills and pauses that a fault has reported. Nodes share a step if they also came back together."""
    records = [record for record in fault.phases if record.phase == FaultPhase.STEP]
    steps: list[FaultStep] = []
    for index, record in enumerate(records):
        action = record.evidence.get("action", "")
        if action not in REPORTED_ACTIONS:
            continue
        effect, undo_action = REPORTED_ACTIONS[action]
        undos = [later for later in records[index:] if later.evidence.get("action") == undo_action]
        nodes_by_end: dict[int | None, list[str]] = {}
        for node in record.evidence["nodes"]:
            end_ns = next((undo.at_ns for undo in undos if node in undo.evidence["nodes"]), None)
            nodes_by_end.setdefault(end_ns, []).append(node)
        for end_ns, nodes in nodes_by_end.items():
            text = format_clause(nodes, f"was {action}")
            steps.append(FaultStep(fault.id, effect, tuple(nodes), record.at_ns, end_ns, text))
    return steps


def _take_reported_times(step: FaultStep, reported: Sequence[FaultStep]) -> FaultStep:
    """A script writes its line only after the nodes have exited, or even restarted. The reported kill is exact."""
    kills = [kill for kill in reported if kill.takes_nodes_down and set(kill.nodes) <= set(step.nodes)]
    if not step.takes_nodes_down or not kills:
        return step
    kill = min(kills, key=lambda kill: abs(kill.start_ns - step.start_ns))
    return replace(step, start_ns=kill.start_ns, end_ns=kill.end_ns)


def _add_crash_points(fault: RecordedFault, reported: Sequence[FaultStep]) -> list[FaultStep]:
    """Turns those kills of a `crash` fault that happened at a crash point into crashes."""
    steps = list(reported)
    crashes = parse_crashes_from_fault_parameters(fault.resolved.get("parameters") or {})
    records = [record for record in fault.phases if record.phase == FaultPhase.TOOK_EFFECT]
    effect = EFFECT_BY_CRASH_KIND.get(fault.kind, Effect.KILL)
    for crash, record in zip(crashes, records, strict=False):
        victim = fault.nodes[0]
        text = str(describe_crashes(victim, encode_crashes_as_fault_parameters([crash])))
        at_ns = 0 if crash.phase is NodePhase.FIRST_START else record.at_ns  # It came before the run's clock started.
        step = FaultStep(fault.id, effect, (victim,), at_ns, at_ns, text, crash_point=crash.point)
        if lost := record.evidence.get("lost"):
            step = replace(step, lost_files={victim: parse_losses(lost).damaged_paths})
        kills = [kill for kill in reported if victim in kill.nodes and kill.start_ns <= record.at_ns and kill in steps]
        if effect is Effect.SLOWDOWN:  # A stall is reported when it ends.
            step = replace(step, start_ns=max([fault.start_ns, *(kill.end_ns or 0 for kill in kills)]))
        elif kills:
            steps.remove(kills[-1])
            step = replace(step, start_ns=kills[-1].start_ns, end_ns=kills[-1].end_ns)
        steps.append(step)
    return steps


def _add_lost_files(fault: RecordedFault, steps: Sequence[FaultStep]) -> list[FaultStep]:
    """Gives each power cut of a node the next losses that the fault has recorded for that node."""
    if not any(step.effect is Effect.POWER_CUT for step in steps):
        return list(steps)
    pending: dict[str, list[list[str]]] = {}
    for record in fault.phases:
        for node, losses in record.evidence.get("lost", {}).items():
            pending.setdefault(node, []).append(parse_losses(losses).damaged_paths)
    return [
        replace(step, lost_files={node: pending[node].pop(0) for node in step.nodes if pending.get(node)})
        if step.effect is Effect.POWER_CUT
        else step
        for step in steps
    ]
