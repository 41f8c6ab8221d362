"""Names the anomalies that only ever follow a crash: losses, and those of `ordered`, `lease` and `expiry`.

A store that loses its last updates also seems to ignore conditions, to omit keys and to end timers early. The history
does not show crashes, so the checker gives a *loss window* for each occurrence that a loss may explain: the time from
the update to the response that lacks it.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.checker.leases.anomalies import EXPIRED_EARLY, PERMANENT_KEY_GONE
from splitbrain.checker.ordered.anomalies import REVISION_REUSED, REVISION_WENT_BACK
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.analysis.stale_read_roles import NodeRoles
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.node_roles import RESTARTED
from splitbrain.harness.diagnosis.signatures import AFTER_CRASH, compute_finding_signature
from splitbrain.harness.util.units import NEVER_NS


def rename_if_due_to_crashes(finding: Finding, windows: Sequence[Sequence[int]], roles: NodeRoles) -> Finding:
    """A single occurrence without a crash shows a bug of its own, which keeps its name."""
    if not windows or not all(roles.were_all_killed(start_ns, end_ns) for start_ns, end_ns in windows):
        return finding
    if finding.rule in {REVISION_REUSED, REVISION_WENT_BACK}:  # The store may have lost nothing but its counter.
        return replace(finding, part=f"{finding.part}/{RESTARTED}".removeprefix("/"))
    node = finding.node or "the store"
    if finding.rule in {EXPIRED_EARLY, PERMANENT_KEY_GONE}:
        headline = f"Lost update: after a crash, {node} no longer had {finding.key}, and it was never seen again"
        return replace(finding, rule=rules.LOST, headline=headline)
    headline = f"Possible loss: after a crash, {node} responded as if an update of {finding.key} had not happened"
    evidence = f"{finding.headline}.\n{finding.evidence}"
    return replace(finding, rule=rules.STALE_OR_LOST, part="", headline=headline, evidence=evidence)


def mark_losses_after_crash(log: RunLog, findings: Sequence[Finding]) -> list[Finding]:
    """Narrows the signature of a run's losses, if each had a crash between its update and its wrong response."""
    losses = {finding for finding in findings if compute_finding_signature(finding) == rules.LOST}
    if not losses:
        return list(findings)
    roles = NodeRoles(log)
    proof_indexes = {index for loss in losses for index in _list_possible_updates(loss)}
    times_ns = {event["i"]: event["t"] for event in log.history if event["i"] in proof_indexes}
    exits_ns = [at_ns for node_exits_ns in log.crash_times.values() for at_ns in node_exits_ns]
    for loss in losses:
        start_ns = min((times_ns.get(index, 0) for index in _list_possible_updates(loss)), default=0)
        end_ns = NEVER_NS if loss.at_ns is None else loss.at_ns
        has_exit = any(start_ns <= at_ns <= end_ns for at_ns in exits_ns)
        if not has_exit and not roles.was_any_killed_or_restarted(start_ns, end_ns):
            return list(findings)
    return [replace(finding, part=AFTER_CRASH) if finding in losses else finding for finding in findings]


def _list_possible_updates(loss: Finding) -> tuple[int, ...]:
    """Returns the invocations that may be the lost update. A proof may also have the write of the older value."""
    if loss.update_index is not None:
        return (loss.update_index,)
    return () if loss.is_update_unknown else loss.proof[:-1]
