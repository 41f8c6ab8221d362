"""Converts result files from earlier releases to the current format.

Releases up to 0.2 stored a failure only as a message, and told failures apart by their wording. Today, a failure is a
structured `Finding` (`findings.py`) with a short label (signature), such as `stale-read/follower`.

The conversion happens when a file is loaded, so no other module needs to know the old wording. The phrases quoted below
must never change, because they have to match old files. `diagnosis/earlier_formats.py` converts signatures.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

import msgspec

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.anomalies import MISSED_UPDATE
from splitbrain.harness.diagnosis.earlier_formats import (
    ANOMALY_PHRASES,
    ASSERTION_PREFIX,
    RECOVERY_STEPS,
    find_cause_in_message,
)
from splitbrain.harness.diagnosis.findings import INTERRUPTED_MESSAGE, Finding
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


def load_stored_findings(result: Any) -> list[Finding]:
    """Returns the findings, such as violations, of a saved run. Results from old releases are converted.

    `result` is either a dict with the content of run.json, or a msgspec struct that was decoded from a file.
    """
    is_json = isinstance(result, dict)
    fields = result if is_json else msgspec.structs.asdict(result)
    if not fields.get("findings"):
        reasons = [str(reason) for reason in fields.get("reasons") or ()]
        return parse_legacy_failure_messages(reasons, str(fields.get("outcome") or ""))
    findings = [
        finding if isinstance(finding, Finding) else msgspec.convert(finding, Finding) for finding in fields["findings"]
    ]
    findings = list(map(_upgrade_missed_criterion, findings))
    # A run.json with the field "client_errors" is recent enough to use the current names of anomalies. So its findings
    # need no conversion.
    if is_json and "client_errors" in fields:
        return findings
    return [_upgrade_lost_update_rule(finding) for finding in findings]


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
