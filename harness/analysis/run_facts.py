"""Collects from the run log what `diagnosis/` needs to link violations."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.analysis.history_findings import correct_responding_nodes
from splitbrain.harness.analysis.stale_read_roles import NodeRoles
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.links import MARGIN_NS, RunFacts
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.outcome import Check
from splitbrain.harness.record.calm_periods import find_nodes_down_by_exits, has_lost_majority
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import NEVER_NS

HALT_MARGINS = 5  # A fault may keep a node from serving just before its crash.


def collect_run_facts(log: RunLog, findings: Sequence[Finding], logged_crashes: Sequence[Finding] = ()) -> RunFacts:
    return RunFacts(
        client_nodes=frozenset(log.plan.topology.client_nodes),
        crashes=NodeRoles(log).crashes,
        elections_ns=[at_ns for at_ns, _, _ in log.nodes.elections if at_ns > 0],
        responders=_find_responders(log, {index for finding in findings for index in finding.proof}),
        missing_majority=_find_missing_majority(log, findings),
        halting_crashes=_find_halting_crashes(log, logged_crashes),
        final_reads_ns=next((event["t"] for event in log.history if event.get("final")), NEVER_NS),
        margin_ns=round(MARGIN_NS * log.time_scale),
    )


def _find_responders(log: RunLog, invocations: set[int]) -> dict[int, str]:
    responders, pending = {}, {}
    for event in correct_responding_nodes(log):
        if event["i"] in invocations:
            pending[event["process"]] = event["i"]
        elif event["process"] in pending:
            responders[pending.pop(event["process"])] = event.get("node") or ""
    return responders


def _find_missing_majority(log: RunLog, findings: Sequence[Finding]) -> frozenset[str]:
    down = find_nodes_down_by_exits(log) & {finding.node for finding in findings if finding.check == Check.EXIT}
    return frozenset(down if has_lost_majority(log, down) else ())


def _find_halting_crashes(log: RunLog, logged_crashes: Sequence[Finding]) -> frozenset[str]:
    """A logged crash has *halted* its node if that served until then, and neither served nor restarted afterwards.

    A harmless panic before or after the start of an outage is thus not its cause, and its mark cannot hide the outage.
    """
    silent = {node for _, node in log.final.unresponsive_nodes}
    if not (silent and logged_crashes):
        return frozenset()
    served_ns = {event.get("node"): event["t"] for event in correct_responding_nodes(log) if event["type"] == "ok"}
    restarted_ns = {node: at_ns for at_ns, node in sorted(NodeRoles(log).crashes)}
    margin_ns = MARGIN_NS * max(1.0, log.time_scale)
    first_ns: dict[tuple[str, str], int] = {}  # in each node's last process, which may have outlived that crash
    for crash in logged_crashes:
        if crash.node in silent and (crash.at_ns or 0) + margin_ns > restarted_ns.get(crash.node, -NEVER_NS):
            first_ns.setdefault((crash.node, compute_finding_signature(crash)), crash.at_ns or 0)
    halted: dict[str, str] = {}
    for (node, signature), at_ns in first_ns.items():
        if -margin_ns < at_ns - max(served_ns.get(node, 0), restarted_ns.get(node, 0)) < HALT_MARGINS * margin_ns:
            halted.setdefault(node, signature)
    return frozenset(halted.values() if silent == halted.keys() or has_lost_majority(log, halted) else ())
