"""Finds the nodes whose files a fault has corrupted. The store is not blamed if such a node stops working.

For the rest of the run, the node may exit or stop serving, and its copy of the data is not trusted. There is no time
limit, because a store may read the damaged part long after the fault.

Repairing the file does not make the node trustworthy again. By then, the store may have copied the wrong value
elsewhere, or truncated a log that it could not read.

Wrong responses to clients, and failures of other nodes, still count as violations.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import FaultProgress
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.storage.file_damage import NO_REPAIR, REFUSED_START
from splitbrain.harness.faults.storage.records import DamageEvidence
from splitbrain.harness.faults.storage.rot import BIT_ROT
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.units import SECOND

CORRUPTION_EXCUSE = "one of its files had been damaged, and a correct store may refuse to serve from damaged data"
LOST_WRITE_CAVEAT = (
    "such damage can look like an unfinished write, so the other nodes had to acknowledge a newer update first\n"
    "that protects every update if they share one log; with shards or several logs, a correct store may lose some"
)
MISLEADING_NODE_CAVEAT = "if a damaged node has diverged, correct responses from healthy nodes can look wrong"
MAX_LISTED_DAMAGE = 8


def find_corrupted_nodes(log: RunLog, at_ns: float = math.inf) -> set[str]:
    """Returns the nodes that are allowed to fail, because a bit-rot fault has corrupted their files.

    Normally, these are all nodes that a bit-rot fault has hit by the time `at_ns`. But some clusters report when a node
    refuses to start because of corrupted data (`reports_corrupted_nodes`). On such a cluster, only the nodes that
    refused to start are returned.
    """
    if log.capabilities.reports_corrupted_nodes:
        return set(log.refused_starts)
    bit_rot_ids = {fault.id for fault in log.schedule if FAULT_TYPES[fault.family].damages_files}
    return {
        node
        for step in log.fault_steps
        if step.fault in bit_rot_ids and step.phase == FaultPhase.INSTALLED and step.at <= at_ns
        for node in step.resolved.get("nodes", ())
    }


def is_file_damage_event(log: RunLog, step: FaultProgress) -> bool:
    """Returns whether this entry of the fault log reports damage to a real node's file."""
    return DamageEvidence.is_in(step) and FAULT_TYPES[log.fault_by_id(step.fault).family].damages_files


def list_file_damage_events(log: RunLog) -> list[FaultProgress]:
    return [step for step in log.fault_steps if is_file_damage_event(log, step)]


def list_damage_that_nodes_ran_with(log: RunLog, before_ns: int) -> list[FaultProgress]:
    """Leaves out damage with which the node refused to start, and which was then repaired."""
    harmless_ids = {
        step.fault
        for step in log.fault_steps
        if step.evidence.get("reaction") == REFUSED_START and step.evidence.get("repair") != NO_REPAIR
    }
    return [step for step in list_file_damage_events(log) if step.at <= before_ns and step.fault not in harmless_ids]


def describe_file_damage(step: FaultProgress) -> str:
    damage = DamageEvidence.from_step(step)
    return f"on {step.resolved['nodes'][0]} at {step.at / SECOND:.1f} s, {step.fault} {damage.description}"


def make_note_about_file_damage(steps: Sequence[FaultProgress]) -> Finding:
    """Returns a note that lists the files that faults have corrupted, to be shown next to a violation."""
    lines = ["files were damaged; a store may stop then, but must not serve wrong data or harm the healthy copies"]
    lines += map(describe_file_damage, steps[:MAX_LISTED_DAMAGE])
    if len(steps) > MAX_LISTED_DAMAGE:
        lines.append(f"faults.jsonl lists {len(steps) - MAX_LISTED_DAMAGE} more")
    lines.append(MISLEADING_NODE_CAVEAT)
    if any(DamageEvidence.from_step(step).resembles_lost_write for step in steps):
        lines.append(LOST_WRITE_CAVEAT)
    return Finding(Outcome.INCONCLUSIVE, Check.CONTROL, subject=BIT_ROT.name, evidence="\n".join(lines))


def make_finding_for_corrupted_node(node: str, evidence_lines: Sequence[str], at_ns: int | None = None) -> Finding:
    """Returns an "inconclusive" finding for a node that failed after a fault had corrupted its disk."""
    evidence = "\n".join([*evidence_lines, CORRUPTION_EXCUSE])
    return Finding(Outcome.INCONCLUSIVE, Check.UNRESPONSIVE_NODE, node=node, evidence=evidence, at_ns=at_ns)
