"""Blames the machine for a finding, but only for a shortage that this run has suffered, and that fits the finding.

Words in a node's log are no evidence: they may come from an injected fault, or from a limit of the node's own. No
shortage justifies a wrong result, and replicas that differ are one. But data from outside the run can explain one.

A campaign tolerates a few infrastructure errors, so a crash that is wrongly blamed on the machine can pass unseen. But
without these rules, a node that the OOM killer has ended would count against the store.

| the shortage | the finding | becomes |
|---|---|---|
| a nearly full results disk, if it holds the nodes' data | of liveness, or a crash that names it | infrastructure |
| the same | any other crash | unexplained |
| a kill by the OOM killer | an exit by SIGKILL within 5 s, of a node without a memory limit | infrastructure |
| low memory on the whole machine | a crash within 5 s that names a lack of memory | unexplained |
| a stall or a full disk, if the cluster did not come up | an unexplained failure | infrastructure |
| no private /tmp, where a node wrote among files from before the run | a wrong result | unexplained |
"""

from __future__ import annotations

import signal

from msgspec.structs import replace

from splitbrain.harness.analysis.overruns import GROWTH_RULE
from splitbrain.harness.diagnosis.anomalies import LAG
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.lowered import Level, Lowered
from splitbrain.harness.nodes.crash_kinds import find_exit_signal
from splitbrain.harness.nodes.error_lines import DISK_ERROR, NO_MEMORY_ERROR
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import Shortage
from splitbrain.harness.util.units import SECOND

MAX_DELAY_NS = 5 * SECOND  # between a shortage and the crash that it causes, as they were recorded
CRASH_CHECKS = frozenset({Check.EXIT, Check.LOG, Check.ASSERTION})
FULL_DISK = "the disk with the results is nearly full: free some space or choose another place with --out"
OOM_KILL = "the kernel killed a process for lack of memory: free some, or use fewer --nodes"
LOW_MEMORY = "this machine had almost no memory left: free some, or use fewer --nodes"
SHARED_FILES_RULE = "shared-files"
STALL = "this machine stalled while the cluster was starting"


def blame_machine(log: RunLog, finding: Finding) -> tuple[Finding, Lowered | None]:
    """Returns the finding, or what it is lowered to."""
    if finding.is_violation and finding.check in {Check.HISTORY, Check.REPLICAS} and log.machine.shared_files:
        return _blame_shared_files(log, finding)
    has_caused_it = finding.check == Check.LIVENESS and finding.rule.startswith(f"{GROWTH_RULE}/")
    if not finding.is_failure or has_caused_it or not (shortage := _find_shortage(log, finding)):
        return finding, None
    level, rule, cause = shortage
    if level is Level.SHORTFALL:
        place, text = finding.node or "the cluster", finding.evidence or finding.rule
        evidence = f"{cause}. That may explain this, at {place}: {text}"
        lowered = Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, evidence=evidence)
    elif finding.is_violation:
        evidence = f"{finding.evidence}\nthis is no violation, since {cause}"
        lowered = replace(finding, outcome=Outcome.INCONCLUSIVE, evidence=evidence)
    else:
        return finding, None
    return lowered, Lowered.of(finding, level, rule, cause)


def _blame_shared_files(log: RunLog, finding: Finding) -> tuple[Finding, Lowered]:
    node, path = min(log.machine.shared_files.items())
    cause = f"{node} wrote to {path}, which other programs and runs share here: keep its files in node.data"
    evidence = f"{finding.rule or 'replicas that differ'} was seen, but is no violation, since {cause}"
    lowered = Finding(Outcome.INCONCLUSIVE, Check.LIVENESS, SHARED_FILES_RULE, node=node, evidence=evidence)
    return lowered, Lowered.of(finding, Level.UNEXPLAINED, SHARED_FILES_RULE, cause)


def _find_shortage(log: RunLog, finding: Finding) -> tuple[Level, str, str] | None:
    is_crash, is_failed_start = finding.check in CRASH_CHECKS, log.nodes.startup_failure and finding.is_unexplained
    is_liveness = finding.check == Check.LIVENESS or (finding.check, finding.part) == (Check.REPLICAS, LAG)
    if log.machine.was_disk_full and log.capabilities.keeps_node_data and (is_crash or is_liveness):
        is_explained = is_liveness or is_failed_start or DISK_ERROR.search(finding.evidence)
        return Level.SHORTFALL if is_explained else Level.UNEXPLAINED, "full-disk", FULL_DISK
    near = {
        kind
        for at_ns, kind in log.machine.shortages
        if is_failed_start or (is_crash and finding.at_ns is not None and abs(finding.at_ns - at_ns) <= MAX_DELAY_NS)
    }
    if Shortage.OOM_KILL in near and _was_killed(log, finding):
        return Level.SHORTFALL, "oom-kill", OOM_KILL
    if Shortage.STALL in near and is_failed_start:
        return Level.SHORTFALL, "machine", STALL
    if Shortage.LOW_MEMORY in near and NO_MEMORY_ERROR.search(finding.evidence):
        return Level.UNEXPLAINED, "low-memory", LOW_MEMORY
    return None


def _was_killed(log: RunLog, finding: Finding) -> bool:
    return any(
        (each.event.node, each.at_ns) == (finding.node, finding.at_ns)
        and find_exit_signal(each.event.fields.get("code")) == signal.SIGKILL
        and not each.event.fields.get("has_memory_limit")
        for each in log.nodes.recorded_exits
    )
