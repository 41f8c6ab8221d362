"""Decides whether a run on real nodes shows the same failure as an earlier one.

`is_same_violation` says whether a failure has come back, perhaps with more evidence. A claim about its cause, such as
"needs no fault", takes a repeat: the same anomaly, decided equally far, which no worse violation of the run explains.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.findings import Finding, find_primary_violation
from splitbrain.harness.diagnosis.node_roles import EXPLAINED_ROLES
from splitbrain.harness.diagnosis.signatures import compute_finding_signature, find_rust_error_kind
from splitbrain.harness.failures.sim_to_real import node_error_signature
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


def has_repeat(expected: Finding, result: RunResult) -> bool:
    return any(is_repeat(expected, finding) for finding in result.findings if finding.is_store_failure)


def is_repeat(expected: Finding, found: Finding) -> bool:
    """An undecided anomaly and a decided one may come from two bugs, so neither proves anything about the other."""
    is_either_undecided = expected.rule in UNDECIDED_ANOMALIES or found.rule in UNDECIDED_ANOMALIES
    return may_be_repeat(expected, found) and (expected.rule == found.rule or not is_either_undecided)


def may_be_repeat(expected: Finding, found: Finding) -> bool:
    """Either may be the special case: without faults, a stale read by a restarted node comes back as a follower's."""
    return is_same_violation(expected, found) or is_same_violation(found, expected)


def is_same_violation(expected: Finding, actual: Finding) -> bool:
    """Returns whether two violations probably come from the same bug.

    Both must break the same rule. For stale reads, it also matters whether a leader or a follower served the read (see
    `EXPLAINED_ROLES`). For example, a stale read from a follower can have the same cause as one from a deposed leader,
    but not as one from an established leader.
    """
    if error_signature := node_error_signature(expected):
        kinds = {find_rust_error_kind(error_signature, finding.evidence) for finding in (expected, actual)} - {""}
        return len(kinds) <= 1 and error_signature in {node_error_signature(actual), actual.earlier_error}
    if (actual.outcome, actual.check) != (expected.outcome, expected.check):
        return False
    if _name_anomaly(actual) in POSSIBLE_ANOMALIES.get(_name_anomaly(expected), ()):
        return True  # The later run has decided what the first one left open.
    if _name_anomaly(actual) != _name_anomaly(expected):
        return False
    return not expected.part or actual.part in {"", expected.part, *EXPLAINED_ROLES.get(expected.part, ())}


def _name_anomaly(finding: Finding) -> str:
    return compute_finding_signature(replace(finding, part=""))
