"""Answers questions about the faults that were injected before a given moment of a run, using the run's log.

For example, if a node has exited: which faults were active then, would they make even a correct node exit, and which
files had lost data in a power cut? All times are in nanoseconds since the start of the run.
"""

from __future__ import annotations

import math

from splitbrain.harness.analysis.corrupted_nodes import find_corrupted_nodes
from splitbrain.harness.analysis.run_log import (
    RunLog,
    describe_fault_with_actual_target,
    find_last_crash_fault,
    is_node_killing_fault,
)
from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress
from splitbrain.harness.disk.disk_fault_interface import PowerCutLosses
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.crashes.records import CrashEvidence, describe_crashes
from splitbrain.harness.faults.storage.records import NO_LOSSES, PowerCutEvidence
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.harness.util.units import SECOND

# Some faults can cause even a correct node to exit. This is the grace period after such a fault ends, during which an
# exit is still not a violation. For example, ending a clock fault resets the clock, and that jump can also cause a node
# to exit.
EXCUSE_GRACE_NS = 2 * SECOND
NEVER_INSTALLED_PHASES = frozenset({FaultPhase.NOT_REACHED, FaultPhase.UNSUPPORTED, FaultPhase.FAILED})
MAX_NAMED_FAULTS = 3
MAX_NAMED_FILES = 5


def is_exit_justified_by_fault(log: RunLog, node: str, at_ns: int) -> bool:
    """Returns whether a node's exit at the time `at_ns` is an acceptable reaction to a fault.

    A node may exit at any time after its disk was corrupted. It may also exit during or shortly after a clock skew, or
    a fault that removes it from the cluster.
    """
    if node in find_corrupted_nodes(log, at_ns):
        return True
    grace_start_ns = at_ns - round(EXCUSE_GRACE_NS * log.time_scale)
    for fault in log.schedule:
        steps = _fault_steps_until(log, fault, at_ns)
        if not _can_excuse_exit(fault, steps, node):
            continue
        is_over = any(step.phase in FINAL_PHASES for step in steps)
        if not is_over or any(step.phase == FaultPhase.HEALED and step.at > grace_start_ns for step in steps):
            return True
    return False


def _can_excuse_exit(fault: Fault, steps: list[FaultProgress], node: str) -> bool:
    if fault.family != COMPOUND.name:
        return FAULT_TYPES[fault.family].excuses_exit and any(_step_targets_node(step, node) for step in steps)
    if not steps or fault.kind not in COMPOUND_FAULTS:
        return False
    # A compound fault is a sequence of simpler faults. It excuses the node's exit if one of those faults can make a
    # correct node exit. Assume that they hit this node, because their targets are not known in advance.
    return any(FAULT_TYPES[name].excuses_exit for name in COMPOUND_FAULTS[fault.kind].fault_types)


def describe_last_crash(log: RunLog, node: str, at_ns: float = math.inf) -> str | None:
    """Describes the file system call at which a `crash` fault killed the node, as in "n2 was killed before ...".

    Returns None if the last fault on the node was not a `crash` fault.
    """
    crash = find_last_crash_fault(log, node, at_ns)
    return None if crash is None else describe_crashes(node, crash.parameters)


def describe_faults_before(log: RunLog, node: str, at_ns: int) -> list[str]:
    """Describes the faults that led up to the time `at_ns`, one per line.

    The lines name the faults that were still active, and the most recent fault that had ended, preferably one on
    `node`.
    """
    active_lines, ended = [], []
    for fault in log.schedule:
        steps = _fault_steps_until(log, fault, at_ns)
        if not steps or any(step.phase in NEVER_INSTALLED_PHASES for step in steps):
            continue
        end_ns = next((step.at for step in steps if step.phase == FaultPhase.HEALED), None)
        if end_ns is None:
            active_lines.append(f"during {fault.id} ({describe_fault_with_actual_target(log, fault)})")
        else:
            ended.append((any(_step_targets_node(step, node) for step in steps), end_ns, fault))
    lines = active_lines[-MAX_NAMED_FAULTS:]
    if ended:
        # Pick the most recently ended fault that hit this node. If none hit it, pick the most recent one overall.
        _, end_ns, fault = max(ended, key=lambda entry: entry[:2])
        seconds = (at_ns - end_ns) / SECOND
        lines.append(f"{seconds:.1f} s after the end of {fault.id} ({describe_fault_with_actual_target(log, fault)})")
    return lines or ["before any fault"]


def describe_lost_data(log: RunLog, node: str, at_ns: int) -> list[str]:
    """Returns a report line that lists the files in which a node lost data in a power cut.

    The result is empty unless the last fault that killed the node was a power cut.
    """
    killing_ids = {fault.id for fault in log.schedule if is_node_killing_fault(fault)}
    kills = [
        step
        for step in log.fault_steps
        if step.fault in killing_ids
        and step.phase == FaultPhase.TOOK_EFFECT
        and step.at <= at_ns
        and _step_targets_node(step, node)
    ]
    # Collect the files that lost data in the last fault that killed this node. That one fault may have cut the power
    # several times, for example again during the node's restart, so include all of its power cuts.
    losses = [_read_losses(log, step, node) for step in kills if step.fault == kills[-1].fault]
    paths = sorted({path for loss in losses for path in loss.damaged_paths})
    if not paths:
        return []
    names = paths[:MAX_NAMED_FILES]
    if unnamed_count := max(len(paths), *(loss.damaged_file_count for loss in losses)) - len(names):
        names.append(format_count(unnamed_count, "other file"))
    return [f"the power cut lost unsynced data in {join_with_and(names)}"]


def _read_losses(log: RunLog, step: FaultProgress, node: str) -> PowerCutLosses:
    if crash := CrashEvidence.from_step(log.fault_by_id(step.fault), step):
        return crash.lost or NO_LOSSES
    return PowerCutEvidence.from_step(step).lost.get(node, NO_LOSSES)


def _fault_steps_until(log: RunLog, fault: Fault, at_ns: int) -> list[FaultProgress]:
    return [step for step in log.fault_steps if step.fault == fault.id and step.at <= at_ns]


def _step_targets_node(step: FaultProgress, node: str) -> bool:
    return node in step.resolved.get("nodes", ())
