"""Collects from the run log what `diagnosis/` needs to link violations."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.analysis.history_findings import correct_responding_nodes
from splitbrain.harness.analysis.stale_read_roles import NodeRoles
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.links import MARGIN_NS, RunFacts
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import NEVER_NS


def collect_run_facts(log: RunLog, findings: Sequence[Finding]) -> RunFacts:
    return RunFacts(
        client_nodes=frozenset(log.plan.topology.client_nodes),
        crashes=NodeRoles(log).crashes,
        elections_ns=[at_ns for at_ns, _, _ in log.nodes.elections if at_ns > 0],
        responders=_find_responders(log, {index for finding in findings for index in finding.proof}),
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
