"""Converts the findings that earlier releases have stored.

Releases up to 0.2 stored a failure only as a message, and told failures apart by their wording. The phrases quoted
below must never change, because they have to match old files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import MISSED_UPDATE
from splitbrain.harness.diagnosis.findings import INTERRUPTED_MESSAGE, Finding
from splitbrain.harness.diagnosis.signatures import RECOVERY_STEPS
from splitbrain.harness.migrations.signatures import ANOMALY_PHRASES, ASSERTION_PREFIX, find_cause_in_message
from splitbrain.harness.outcome import Check, Outcome

HISTORY_REASON = re.compile(
    r"safety: (?P<workload>\S+) is not (?P<model>linearizable|eventually consistent|as promised \((?P<level>.*?)\)): "
    r"(?P<explanation>.*)",
    re.DOTALL,
)
INVARIANT_REASON = re.compile(r"safety: (?P<rule>[a-z-]+): (?P<evidence>.*)", re.DOTALL)
# The pass criteria about depth, as releases up to 1.4 wrote them: "name: evidence". They had no field for that.
CRITERION_ABOUT_DEPTH = re.compile(
    r"(.* operations answered( before the faults| under faults)?|reads answered while the network was cut"
    r"|.* faults|.* faults that started|.*took effect|crashes at crash points|holds at the scenario's places"
    r"|elections after kills of the leader|leaders replaced while they slept or were cut off|a test of durability"
    r"|memory of each node flat|memory of processes flat|disk of each node bounded): required "
)


def upgrade_findings(result: Mapping[str, Any]) -> list[Finding]:
    """Takes a run.json, or a result in a journal. Raises `msgspec.ValidationError`."""
    if not result.get("findings"):
        reasons = msgspec.convert(result.get("reasons") or [], list[str])
        return parse_legacy_failure_messages(reasons, str(result.get("outcome") or ""))
    findings = list(map(_upgrade_missed_criterion, msgspec.convert(result["findings"], list[Finding])))
    # A result with the field "client_errors" is recent enough to use the current names of anomalies.
    return findings if "client_errors" in result else list(map(_upgrade_lost_update_rule, findings))


def _upgrade_missed_criterion(finding: Finding) -> Finding:
    if finding.check == Check.PASS_CRITERION and CRITERION_ABOUT_DEPTH.match(f"{finding.subject}: {finding.evidence}"):
        return msgspec.structs.replace(finding, is_about_depth=True)
    return finding


def _upgrade_lost_update_rule(finding: Finding) -> Finding:
    """Renames an old "lost-update" finding to "missed-update" if it is about conflicting transactions.

    Old releases used "lost-update" for two things: lost data, and two transactions that updated the same version of a
    key. The second case is recognized by its message, which starts with "Not ", as in "Not serializable".
    """
    if finding.rule == rules.LOST and finding.evidence.startswith("Not "):
        return msgspec.structs.replace(finding, rule=MISSED_UPDATE)
    return finding


def parse_legacy_failure_messages(reasons: Iterable[str], outcome: str = Outcome.INCONCLUSIVE) -> list[Finding]:
    """Converts the messages (`reasons`) that an old release stored for a run into findings.

    If `outcome` is not a valid outcome, as happens for a run that never finished, it is treated as inconclusive.
    """
    known_outcome = next((known for known in Outcome if known == outcome), Outcome.INCONCLUSIVE)
    return [_parse_legacy_reason(reason, known_outcome) for reason in reasons]


def _parse_legacy_reason(reason: str, outcome: Outcome) -> Finding:
    if reason.startswith("safety: "):
        return _parse_safety_reason(reason)
    if reason.startswith("liveness: "):
        return _parse_liveness_reason(reason.removeprefix("liveness: "))
    if reason.startswith("not earned: "):
        subject, _, evidence = reason.removeprefix("not earned: ").partition(": ")
        missed = Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject=subject, evidence=evidence)
        return _upgrade_missed_criterion(missed)
    if reason.startswith("expected: "):
        return Finding(Outcome.VIOLATION, Check.CONTROL)
    if reason == INTERRUPTED_MESSAGE:
        return Finding(Outcome.INCONCLUSIVE, Check.INTERRUPTED)
    if outcome == Outcome.PASS:
        return Finding(outcome, Check.GUARANTEE_HELD, promise=reason.partition(";")[0], evidence=reason)
    return Finding(outcome, Check.MESSAGE_ONLY, evidence=reason)


def _parse_safety_reason(reason: str) -> Finding:
    if match := HISTORY_REASON.fullmatch(reason):
        explanation = match["explanation"]
        rule = next((rule for phrase, _, rule in ANOMALY_PHRASES if phrase in explanation), "no-order")
        promise = match["level"] or match["model"]
        return Finding(
            Outcome.VIOLATION, Check.HISTORY, rule, subject=match["workload"], promise=promise, evidence=explanation
        )
    message = reason.removeprefix("safety: ")
    if ASSERTION_PREFIX in message:
        assertion = message.rpartition(ASSERTION_PREFIX)[2]
        return Finding(Outcome.VIOLATION, Check.ASSERTION, re.sub(r"\d+", "#", assertion), evidence=message)
    match = INVARIANT_REASON.fullmatch(reason)
    if match is None:
        return Finding(Outcome.VIOLATION, Check.ASSERTION, evidence=message)
    rule, evidence = match["rule"], match["evidence"]
    if rule == "exit":
        return Finding(Outcome.VIOLATION, Check.EXIT, evidence=evidence)
    return Finding(Outcome.VIOLATION, Check.INVARIANT, rule, find_cause_in_message(evidence) or "", evidence=evidence)


def _parse_liveness_reason(message: str) -> Finding:
    step, colon, evidence = message.partition(": ")
    if colon and step in RECOVERY_STEPS:
        return Finding(Outcome.VIOLATION, Check.LIVENESS, step, evidence=evidence)
    return Finding(Outcome.VIOLATION, Check.LIVENESS, "reads", evidence=message)
