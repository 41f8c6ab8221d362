"""Reads from a run's log which files the faults have damaged, and on which nodes."""

from __future__ import annotations

import math

from splitbrain.harness.cluster import FaultProgress
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.storage.file_damage import NO_REPAIR, REFUSED_START
from splitbrain.harness.faults.storage.records import DamageEvidence
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import SECOND


def find_corrupted_nodes(log: RunLog, at_ns: float = math.inf) -> set[str]:
    """Returns the nodes that are allowed to fail, because a bit-rot fault has corrupted their files.

    Normally, these are all nodes that a bit-rot fault has hit by the time `at_ns`. But some clusters report when a node
    refuses to start because of corrupted data (`reports_corrupted_nodes`). On such a cluster, only the nodes that
    refused to start are returned.
    """
    if log.capabilities.reports_corrupted_nodes:
        return set(log.nodes.refused_starts)
    bit_rot_ids = {fault.id for fault in log.schedule if FAULT_TYPES[fault.family].damages_files}
    return {
        node
        for step in log.faults.steps
        if step.fault in bit_rot_ids and step.phase == FaultPhase.INSTALLED and step.at <= at_ns
        for node in step.resolved.get("nodes", ())
    }


def is_file_damage_event(log: RunLog, step: FaultProgress) -> bool:
    """Returns whether this entry of the fault log reports damage to a real node's file."""
    return DamageEvidence.is_in(step) and FAULT_TYPES[log.fault_by_id(step.fault).family].damages_files


def list_file_damage_events(log: RunLog) -> list[FaultProgress]:
    return [step for step in log.faults.steps if is_file_damage_event(log, step)]


def list_damage_that_nodes_ran_with(log: RunLog, before_ns: int) -> list[FaultProgress]:
    """Leaves out damage with which the node refused to start, and which was then repaired."""
    harmless_ids = {
        step.fault
        for step in log.faults.steps
        if step.evidence.get("reaction") == REFUSED_START and step.evidence.get("repair") != NO_REPAIR
    }
    return [step for step in list_file_damage_events(log) if step.at <= before_ns and step.fault not in harmless_ids]


def describe_file_damage(step: FaultProgress) -> str:
    damage = DamageEvidence.from_step(step)
    return f"on {step.resolved['nodes'][0]} at {step.at / SECOND:.1f} s, {step.fault} {damage.description}"
