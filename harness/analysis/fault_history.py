"""Looks up what faults had done to a node at some time of a run. Times are nanoseconds from the start of the run."""

from __future__ import annotations

import math
from typing import Any

from splitbrain.harness.analysis.run_log import (
    CHANGES_OF_MEMBERS,
    RunLog,
    describe_fault_as_run,
    ends_process,
    last_crash_fault,
)
from splitbrain.harness.cluster import FINAL_PHASES, NANOSECONDS, Fault, FaultProgress
from splitbrain.harness.faults.bitrot import BIT_ROT
from splitbrain.harness.faults.clock_skew import CLOCK
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.describe_crash import describe_crashes
from splitbrain.harness.util.text import format_count, join_with_and

EXCUSING_FAMILIES = CHANGES_OF_MEMBERS | {CLOCK.name}
"""A correct node may exit under these faults: it was removed from the cluster, or it cannot trust its clock."""
EXCUSE_GRACE_NS = 2 * NANOSECONDS  # after such a fault has healed, because correcting a clock also makes it jump
MAX_NAMED_FAULTS = 3
MAX_NAMED_FILES = 5


def corrupted_nodes(log: RunLog, at_ns: float = math.inf) -> set[str]:
    """Returns the nodes on whose disks a bit had flipped by that time.

    Restoring the bit does not always undo the damage: the store may have copied the wrong value, or cut off the rest of
    a log that it could not read. So such a node may stop at any later time, and its data proves nothing.
    """
    rot_faults = {fault.id for fault in log.schedule if fault.family == BIT_ROT.name}
    flips = [step for step in log.fault_steps if step.fault in rot_faults and step.phase == "installed"]
    return {node for step in flips if step.at <= at_ns for node in step.resolved.get("nodes", ())}


def is_excused(log: RunLog, node: str, at_ns: int) -> bool:
    """Returns whether a correct node may have exited at that time.

    It may after its disk was corrupted, and during or shortly after a wrong clock or its removal from the cluster.
    """
    if node in corrupted_nodes(log, at_ns):
        return True
    grace_ns = round(EXCUSE_GRACE_NS * log.time_scale)
    for fault in log.schedule:
        steps = _steps_until(log, fault, at_ns)
        if not _may_excuse(fault, steps, node):
            continue
        is_over = any(step.phase in FINAL_PHASES for step in steps)
        if not is_over or any(step.phase == "healed" and step.at > at_ns - grace_ns for step in steps):
            return True
    return False


def _may_excuse(fault: Fault, steps: list[FaultProgress], node: str) -> bool:
    if fault.family == COMPOUND.name:
        # A move chooses its nodes as it goes, so it excuses all of them.
        return (
            bool(steps)
            and fault.kind in COMPOUND_FAULTS
            and not EXCUSING_FAMILIES.isdisjoint(COMPOUND_FAULTS[fault.kind].fault_types)
        )
    return fault.family in EXCUSING_FAMILIES and any(_hits(step, node) for step in steps)


def describe_last_crash(log: RunLog, node: str, at_ns: float = math.inf) -> str | None:
    """Returns a clause such as "n2 was killed before ...", if the last fault on the node hit it at a crash point."""
    crash = last_crash_fault(log, node, at_ns)
    return None if crash is None else describe_crashes(node, crash.parameters)


def describe_faults_before(log: RunLog, node: str, at_ns: int) -> list[str]:
    """Returns one line for each fault that was active at that time, and for the last earlier fault on the node."""
    active, ended = [], []
    for fault in log.schedule:
        steps = _steps_until(log, fault, at_ns)
        if not steps or any(step.phase in {"not-reached", "refused", "failed"} for step in steps):
            continue
        end_ns = next((step.at for step in steps if step.phase == "healed"), None)
        if end_ns is None:
            active.append(f"during {fault.id} ({describe_fault_as_run(log, fault)})")
        else:
            ended.append((any(_hits(step, node) for step in steps), end_ns, fault))
    lines = active[-MAX_NAMED_FAULTS:]
    if ended:
        _, end_ns, fault = max(ended, key=lambda entry: entry[:2])
        lines.append(
            f"{(at_ns - end_ns) / NANOSECONDS:.1f} s after the end of {fault.id} ({describe_fault_as_run(log, fault)})"
        )
    return lines or ["before any fault"]


def describe_lost_data(log: RunLog, node: str, at_ns: int) -> list[str]:
    """Returns a line that names the files which lost data, if the last fault that ended the node was a power cut."""
    fatal = {fault.id for fault in log.schedule if ends_process(fault)}
    hits = [
        step
        for step in log.fault_steps
        if step.fault in fatal and step.phase == "bitten" and step.at <= at_ns and _hits(step, node)
    ]
    # One fault may cut the power again during the recovery.
    losses = [_loss_of(step, node) for step in hits if step.fault == hits[-1].fault]
    paths = sorted({path for loss in losses for path in loss.get("paths", ())})
    if not paths:
        return []
    names = paths[:MAX_NAMED_FILES]
    if unnamed := max(len(paths), *(loss.get("files", 0) for loss in losses)) - len(names):
        names.append(format_count(unnamed, "other file"))
    return [f"the power cut lost unsynced data in {join_with_and(names)}"]


def _loss_of(step: FaultProgress, node: str) -> dict[str, Any]:
    """A crash has a single victim, whereas the family `power` lists the losses by node."""
    lost: dict[str, Any] = step.evidence.get("lost") or {}
    return lost if "point" in step.evidence else lost.get(node, {})


def _steps_until(log: RunLog, fault: Fault, at_ns: int) -> list[FaultProgress]:
    return [step for step in log.fault_steps if step.fault == fault.id and step.at <= at_ns]


def _hits(step: FaultProgress, node: str) -> bool:
    return node in step.resolved.get("nodes", ())
