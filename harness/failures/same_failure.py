"""Decides whether a run on real nodes shows the same failure as an earlier one."""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.analysis.failure_signature import compute_finding_signature
from splitbrain.harness.analysis.findings import Finding, find_primary_violation
from splitbrain.harness.analysis.stale_read_roles import EXPLAINED_ROLES
from splitbrain.harness.failures.sim_to_real import node_error_signature
from splitbrain.harness.outcome import Check
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.runner.run_result import RunResult

# What an undecided anomaly may turn out to be.
POSSIBLE_ANOMALIES = {
    rules.STALE_OR_LOST: {rules.STALE, rules.LOST, rules.DIVERGED},
    rules.REPLACED_TWICE: {rules.LOST, rules.DIVERGED},
}
UNDECIDED_ANOMALIES = frozenset(POSSIBLE_ANOMALIES)


def find_violation_to_reproduce(run: RunFiles) -> Finding | None:
    """Returns the primary violation. Earlier releases did not examine a stopped run, whose stale read may be a loss."""
    violation = find_primary_violation(run.findings)
    is_unexamined = run.stored_plan.get("stop_at_violation") and "examination" not in run.metadata
    if violation and violation.rule == rules.STALE and is_unexamined:
        return replace(violation, rule=rules.STALE_OR_LOST, part="")
    return violation


def has_same_violation(expected: Finding, result: RunResult) -> bool:
    """Also counts a violation that a worse one of the new run explains, such as a divergence next to a loss."""
    return any(is_same_violation(expected, finding) for finding in (*result.findings, *result.symptoms))


def has_identical_violation(expected: Finding, result: RunResult) -> bool:
    """Counts neither symptoms nor related anomalies, which a second bug could cause. "Needs no fault" rests on this."""
    return any(
        is_same_violation(expected, finding)
        and (expected.check != Check.HISTORY or _name_anomaly(finding) == _name_anomaly(expected))
        for finding in result.findings
    )


def is_same_violation(expected: Finding, actual: Finding) -> bool:
    """Returns whether two violations probably come from the same bug.

    Both must break the same rule. For stale reads, it also matters whether a leader or a follower served the read (see
    `EXPLAINED_ROLES`). For example, a stale read from a follower can have the same cause as one from a deposed leader,
    but not as one from an established leader.
    """
    if error_signature := node_error_signature(expected):
        return node_error_signature(actual) == error_signature
    if (actual.outcome, actual.check) != (expected.outcome, expected.check):
        return False
    if _name_anomaly(actual) in POSSIBLE_ANOMALIES.get(_name_anomaly(expected), ()):
        return True  # The later run has decided what the first one left open.
    if _name_anomaly(actual) != _name_anomaly(expected):
        return False
    return not expected.part or actual.part in {"", expected.part, *EXPLAINED_ROLES.get(expected.part, ())}


def _name_anomaly(finding: Finding) -> str:
    return compute_finding_signature(replace(finding, part=""))
