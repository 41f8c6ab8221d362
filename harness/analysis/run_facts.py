"""Collects from the run log what `diagnosis/` needs to link violations."""

from __future__ import annotations

from bisect import bisect
from collections import defaultdict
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
    restarts = NodeRoles(log).crashes
    return RunFacts(
        client_nodes=frozenset(log.plan.topology.client_nodes),
        crashes=restarts,
        elections_ns=[at_ns for at_ns, _, _ in log.nodes.elections if at_ns > 0],
        responders=_find_responders(log, {index for finding in findings for index in finding.proof}),
        missing_majority=_find_missing_majority(log, findings),
        halting_crashes=_find_halting_crashes(log, logged_crashes, restarts),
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


def _find_halting_crashes(
    log: RunLog, logged_crashes: Sequence[Finding], restarts: Sequence[tuple[int, str]]
) -> frozenset[str]:
    """A logged crash has *halted* its node if that served until then, and neither served nor restarted afterwards.

    A harmless panic before or after the start of an outage is thus not its cause, and its mark cannot hide the outage.
    Nor is one after which any process has gone on serving.
    """
    silent = {node for _, node in log.final.unresponsive_nodes}
    if not (silent and logged_crashes):
        return frozenset()
    served_ns: dict[str, list[int]] = defaultdict(lambda: [0])
    for event in correct_responding_nodes(log):
        if event["type"] == "ok":
            served_ns[event.get("node") or ""].append(event["t"])
    margin_ns = MARGIN_NS * max(1.0, log.time_scale)
    outlived, suspects = set(), []
    for crash in logged_crashes:
        at_ns, signature, served = crash.at_ns or 0, compute_finding_signature(crash), served_ns[crash.node]
        restarts_ns = [each for each, node in restarts if node == crash.node]
        end_ns = min((each for each in restarts_ns if each > at_ns), default=NEVER_NS)
        if bisect(served, at_ns + margin_ns) < bisect(served, end_ns):
            outlived.add(signature)
        elif crash.node in silent and -margin_ns < at_ns - max([served[-1], *restarts_ns]) < HALT_MARGINS * margin_ns:
            suspects.append((crash.node, signature))
    halted = {node: signature for node, signature in reversed(suspects) if signature not in outlived}
    return frozenset(halted.values() if silent == halted.keys() or has_lost_majority(log, halted) else ())
