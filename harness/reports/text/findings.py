"""Formats the findings of a run as messages for people.

Programs compare the fields of a finding, and never parse these messages.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.checker import rules
from splitbrain.harness.adapters.api import LINEARIZABLE
from splitbrain.harness.adapters.declarations.consistency_levels import EVENTUAL
from splitbrain.harness.diagnosis.anomalies import LAG, REMOVED_TWICE, get_anomaly_type
from splitbrain.harness.diagnosis.findings import INTERRUPTED_MESSAGE, Finding
from splitbrain.harness.diagnosis.signatures import Signature, compute_finding_signature, parse_signature
from splitbrain.harness.faults.storage.power import POWER, UNSYNCED_NAMES
from splitbrain.harness.faults.storage.rot import BIT_ROT
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.text.sentences import (
    CLAUSE_GAP,
    MAX_VERDICT_LINE_LENGTH,
    SENTENCE_GAP,
    split_explanation_into_short_lines,
    split_outside_quotes_and_brackets,
)
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.leases.workload import TIMELY_EXPIRY
from splitbrain.workloads.watch import WATCH_GUARANTEES

EXPECTED_VIOLATION_NOTE = (
    "expected: a disk lied about its syncs, which no protocol of this kind survives; what follows shows that it is seen"
)
UNSYNCED_NAMES_NOTE = (
    f"note: power:{UNSYNCED_NAMES} undid creations, renames or removals of files whose directory was not synced;"
    " POSIX allows that, but ext4 and XFS save them with the next sync of any file"
)
SAFETY_LABEL = "safety: "
REASON_TEMPLATES: dict[str, str] = {
    Check.INVARIANT: SAFETY_LABEL + "{rule}: {evidence}",
    Check.ASSERTION: SAFETY_LABEL + "{evidence}",
    Check.LOG: SAFETY_LABEL + "log: {evidence}",
    Check.PROPERTY: SAFETY_LABEL + "{evidence}",
    Check.REPLICAS: SAFETY_LABEL + "replicas: {evidence}",
    Check.UNDECIDED: "the checker could not decide {subject}: {evidence}",
    Check.EVENTS: "events of {node} may be missing, since they were not read in time: {evidence}",
    Check.HEAL: "{subject} could not be ended: {evidence}",
    Check.PASS_CRITERION: "not tested enough: {subject}: {evidence}",
    Check.INTERRUPTED: INTERRUPTED_MESSAGE,
    Check.STOPPED: "stopped before the end, at the first violation",
    Check.ENDED: "the run ended early",
    Check.CONTROL: EXPECTED_VIOLATION_NOTE,
    Check.GUARANTEE_HELD: "{promise}; {evidence}, and the store was tested enough",
}
NODE_ROLE_PHRASES = {
    "follower": "at a follower",
    "deposed-leader": "by a deposed leader",
    "restarted": "by a node that had just restarted",
    "new-leader": "by a node that was elected at about that time",
    "leader": "by a healthy leader",
}


def describe_failure_signature(signature: str) -> str:
    """Translates a failure signature (a short label such as `stale-read/follower`) into plain words.

    For any store but Splitbrain's built-in one, the signature has a prefix such as `etcd: `. The result keeps that
    prefix.
    """
    parsed = parse_signature(signature)
    return parsed.store + _describe_anomaly(parsed)


def _describe_anomaly(signature: Signature) -> str:
    rule, detail = signature.rule, signature.detail
    if rule == rules.BROKEN_INVARIANT and detail:
        return detail
    anomaly = signature.anomaly if signature.anomaly.phrase else get_anomaly_type(rule)
    if anomaly.phrase and anomaly.shows_name:
        return f"{anomaly.phrase} ({signature.name})"
    phrase = anomaly.phrase or rule
    if anomaly.name == signature.name:
        return phrase
    detail = signature.name.removeprefix(f"{anomaly.name}/") if "/" in anomaly.name else detail
    return f"{phrase} {NODE_ROLE_PHRASES[detail]}" if detail in NODE_ROLE_PHRASES else f"{phrase}: {detail}"


def format_finding_as_line(finding: Finding) -> str:
    """Formats a finding, such as a violation, as a single line. These lines are listed to explain a run's outcome."""
    summary, *details = finding.lines
    return "; ".join([_prefix_with_check(finding, summary), *details])


def format_findings_as_lines(findings: Iterable[Finding]) -> list[str]:
    return [format_finding_as_line(finding) for finding in findings]


def format_finding_as_headline(finding: Finding) -> str:
    """Formats a finding as a headline. For a violation, it says what happened without a prefix such as `safety:`."""
    if finding.is_broken_user_invariant:
        return finding.lines[0]
    if finding.outcome == Outcome.VIOLATION and finding.evidence:
        return "; ".join(finding.lines)
    return format_finding_as_line(finding)


def format_finding_for_terminal(finding: Finding) -> list[str]:
    """Returns a finding for the terminal: a short first line, and then one fact per line."""
    if finding.is_broken_user_invariant:
        return finding.lines
    if finding.check == Check.HISTORY:
        return [_summarize_invalid_history(finding), *split_explanation_into_short_lines(finding.evidence)]
    summary, *details = finding.lines
    first_line = _prefix_with_check(finding, summary)
    # A long message is split into shorter lines below. A message that already has several lines is left as it is,
    # because it may quote a node's log, and splitting would distort the quote.
    if details or len(first_line) <= MAX_VERDICT_LINE_LENGTH:
        return [first_line, *details]
    if finding.check == Check.INVARIANT:
        first_clause, *other_clauses = split_outside_quotes_and_brackets(summary, CLAUSE_GAP)
        return [_prefix_with_check(finding, first_clause), *other_clauses]
    return split_outside_quotes_and_brackets(first_line, SENTENCE_GAP)


def drop_safety_label(line: str) -> str:
    """Returns a line of this module without its label, for a place that has a heading of its own."""
    return line.removeprefix(SAFETY_LABEL)


def name_violation(finding: Finding) -> str:
    if finding.check == Check.LOG:
        return ": ".join(format_finding_for_terminal(finding)[:2])  # The second line has the error.
    if finding.check == Check.EXIT and finding.part:
        return f"{format_finding_for_terminal(finding)[0]}: {finding.part}"
    if finding.check != Check.HISTORY or finding.is_broken_user_invariant or not finding.rule:
        return format_finding_for_terminal(finding)[0]
    place = f"workload {finding.subject}"
    if finding.node:
        place += f", at {finding.node}"
    anomaly = get_anomaly_type(finding.rule)
    if anomaly.phrase and anomaly.shows_name:
        return f"{anomaly.phrase} ({finding.rule}, {place})"
    name = compute_finding_signature(finding) if finding.part == REMOVED_TWICE else finding.rule
    return f"{describe_failure_signature(name)} ({place})"


def _is_order_checked(workload: str) -> bool:
    """The workload of a stored run may be a user's, whose file is not loaded."""
    return workload not in WORKLOADS or WORKLOADS[workload].checks_order


def _summarize_invalid_history(finding: Finding) -> str:
    if finding.promise in {WATCH_GUARANTEES, TIMELY_EXPIRY}:
        # A watch (a stream of changes, as in etcd) has several guarantees, and one run often breaks more than one. Name
        # the one that this finding is about, so that the reader can look it up in the manual.
        return f"{SAFETY_LABEL}{finding.subject} is not as promised ({finding.rule})"
    if finding.promise not in {LINEARIZABLE, EVENTUAL}:
        return f"{SAFETY_LABEL}{finding.subject} is not as promised ({finding.promise})"
    if not _is_order_checked(finding.subject):
        return f"{SAFETY_LABEL}{finding.subject} gave wrong answers"
    return f"{SAFETY_LABEL}{finding.subject} is not {finding.promise}"


def _prefix_with_check(finding: Finding, evidence: str) -> str:
    """Prefixes the text `evidence` with the name of the failed check, such as `liveness:`."""
    fields = msgspec.structs.asdict(finding) | {"evidence": evidence}
    if finding.is_unexplained:
        return f"unexplained: {evidence}" if finding.outcome == Outcome.INCONCLUSIVE else evidence
    match finding.check:
        case Check.HISTORY if finding.is_broken_user_invariant:
            return f"{SAFETY_LABEL}{finding.subject}: {evidence}"
        case Check.HISTORY:
            return f"{_summarize_invalid_history(finding)}: {evidence}"
        case Check.GUARANTEE_HELD if not _is_order_checked(finding.subject) and finding.promise == LINEARIZABLE:
            fields["promise"] = "right answers"
        case Check.CONTROL if finding.subject == UNSYNCED_NAMES:
            return UNSYNCED_NAMES_NOTE
        case Check.CONTROL if finding.subject in {BIT_ROT.name, POWER.name}:
            return f"note: {evidence}"
        case Check.LIVENESS if finding.rule == "reads":
            return f"liveness: {evidence}"
        case Check.LIVENESS:
            return f"liveness: {finding.rule}: {evidence}"
        case Check.REPLICAS if finding.part == LAG:
            return f"liveness: replicas: {evidence}"
        case Check.EXIT if finding.outcome == Outcome.VIOLATION:
            return f"{SAFETY_LABEL}exit: {evidence}"
    return REASON_TEMPLATES.get(finding.check, "{evidence}").format(**fields)
