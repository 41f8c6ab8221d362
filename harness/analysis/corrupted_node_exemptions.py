"""Determines which nodes may fail without blame, because a fault has flipped a bit on their disks.

Restoring the flipped bit does not always undo the damage: the store may have copied the wrong value, or truncated the
rest of a log that it could not read. A corrupted node may therefore exit or stop serving at any later time, and its
data proves nothing.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.fault_phase import FaultPhase
from splitbrain.harness.faults.bitrot import BIT_ROT
from splitbrain.harness.outcome import Check, Outcome

CORRUPTION_EXCUSE = "a bit had flipped on its disk, and a correct store may refuse to serve from damaged data"


def corrupted_nodes(log: RunLog, at_ns: float = math.inf) -> set[str]:
    """Returns the nodes whose disks a bit-rot fault may have corrupted by the time `at_ns`.

    Some clusters report which nodes were really damaged. On other clusters, every target of a bit-rot fault counts.
    """
    if log.capabilities.reports_corrupted_nodes:
        return set(log.refused_starts)
    bit_rot_ids = {fault.id for fault in log.schedule if fault.family == BIT_ROT.name}
    return {
        node
        for step in log.fault_steps
        if step.fault in bit_rot_ids and step.phase == FaultPhase.INSTALLED and step.at <= at_ns
        for node in step.resolved.get("nodes", ())
    }


def make_finding_for_corrupted_node(node: str, evidence_lines: Sequence[str], at_ns: int | None = None) -> Finding:
    """Returns an "inconclusive" finding for a node that failed after a fault had corrupted its disk."""
    evidence = "\n".join([*evidence_lines, CORRUPTION_EXCUSE])
    return Finding(Outcome.INCONCLUSIVE, Check.UNRESPONSIVE_NODE, node=node, evidence=evidence, at_ns=at_ns)
