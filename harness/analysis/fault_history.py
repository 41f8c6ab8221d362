"""Decides whether the faults before a node's exit would make even a correct node exit."""

from __future__ import annotations

from splitbrain.harness.analysis.corrupted_nodes import find_corrupted_nodes
from splitbrain.harness.analysis.run_log import (
    RunLog,
)
from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import LEAVING
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.util.units import SECOND

# Some faults can cause even a correct node to exit. This is the grace period after such a fault ends, during which an
# exit is still not a violation. For example, ending a clock fault resets the clock, and that jump can also cause a node
# to exit.
EXCUSE_GRACE_NS = 2 * SECOND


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


def find_removed_nodes(log: RunLog) -> set[str]:
    """Returns the nodes that a fault has begun to remove, and that have not been seen as voters since."""
    leaving = {step.fault: step.resolved[LEAVING] for step in log.fault_steps if LEAVING in step.resolved}
    restored = {step.fault for step in log.fault_steps if step.phase == FaultPhase.HEAL_CONFIRMED}
    return {node for fault, nodes in leaving.items() if fault not in restored for node in nodes}


def _can_excuse_exit(fault: Fault, steps: list[FaultProgress], node: str) -> bool:
    if any(node in step.resolved.get(LEAVING, ()) for step in steps):
        return True
    if fault.family != COMPOUND.name:
        return FAULT_TYPES[fault.family].excuses_exit and any(_step_targets_node(step, node) for step in steps)
    if not steps or fault.kind not in COMPOUND_FAULTS:
        return False
    # A compound fault does not record whose clock it skews, so assume that it is this node's.
    return any(FAULT_TYPES[name].skews_clocks for name in COMPOUND_FAULTS[fault.kind].fault_types)


def _fault_steps_until(log: RunLog, fault: Fault, at_ns: int) -> list[FaultProgress]:
    return [step for step in log.fault_steps if step.fault == fault.id and step.at <= at_ns]


def _step_targets_node(step: FaultProgress, node: str) -> bool:
    return node in step.resolved.get("nodes", ())
