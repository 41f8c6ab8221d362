"""Blames the machine for a finding, but only for a shortage that was measured, and that fits the finding.

Words in a node's log are no evidence: they may come from an injected fault, or from a limit of the node's own.

A campaign tolerates a few infrastructure errors, so a crash that is wrongly blamed on the machine can pass unseen. But
without this rule, a node that the OOM killer has ended would count against the store.

| the shortage | fits |
|---|---|
| a nearly full results disk, if it holds the nodes' data | any failure but a wrong result |
| a kill by the OOM killer | an exit by SIGKILL within 5 s, of a node without a memory limit of its own |
| low memory | a crash within 5 s that names a lack of memory |
| any, if the cluster did not come up | an unexplained failure |
"""

from __future__ import annotations

import signal

from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.nodes.crash_kinds import find_exit_signal
from splitbrain.harness.nodes.error_lines import NO_MEMORY_ERROR
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import Shortage
from splitbrain.harness.util.units import SECOND

MAX_DELAY_NS = 5 * SECOND  # between a shortage and the crash that it causes, as they were recorded
FULL_DISK = "the disk with the results is nearly full: free some space or choose another place with --out"
DESCRIPTIONS = {
    Shortage.OOM_KILL: "the kernel killed a process for lack of memory: free some, or use fewer --nodes",
    Shortage.LOW_MEMORY: "this machine had almost no memory left: free some, or use fewer --nodes",
    Shortage.STALL: "this machine stalled while the cluster was starting",
}


def blame_machine(log: RunLog, finding: Finding) -> Finding:
    """Returns the finding, or an infrastructure error in its place. No shortage justifies a wrong result."""
    if not (finding.is_violation or finding.is_unexplained) or finding.check in {Check.HISTORY, Check.INVARIANT}:
        return finding
    if log.machine.was_disk_full and log.capabilities.keeps_node_data:
        cause = FULL_DISK  # Without space, a correct node may exit, stall or fall behind.
    elif fitting := [kind for at_ns, kind in log.machine.shortages if _fits(log, finding, at_ns, kind)]:
        cause = DESCRIPTIONS[fitting[0]]
    else:
        return finding
    evidence = f"{cause}. That may explain this, at {finding.node or 'the cluster'}: {finding.evidence or finding.rule}"
    return Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, evidence=evidence)


def _fits(log: RunLog, finding: Finding, at_ns: int, kind: Shortage) -> bool:
    if log.nodes.startup_failure:
        return finding.is_unexplained
    is_crash = finding.check in {Check.EXIT, Check.LOG}
    if not is_crash or finding.at_ns is None or abs(finding.at_ns - at_ns) > MAX_DELAY_NS:
        return False
    if kind is Shortage.LOW_MEMORY:
        return bool(NO_MEMORY_ERROR.search(finding.evidence))
    return kind is Shortage.OOM_KILL and any(
        (each.event.node, each.at_ns) == (finding.node, finding.at_ns)
        and find_exit_signal(each.event.fields.get("code")) == signal.SIGKILL
        and not each.event.fields.get("has_memory_limit")
        for each in log.nodes.recorded_exits
    )
