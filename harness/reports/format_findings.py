"""Makes the sentences of a judgement, from findings alone. This is the last step: nothing but people reads them."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.checker import rules
from splitbrain.harness.analysis.consistency import EVENTUAL, LINEARIZABLE
from splitbrain.harness.analysis.findings import INTERRUPTED_MESSAGE, MISSED_UPDATE, Finding
from splitbrain.harness.faults.power_cut import UNSYNCED_NAMES

EXPECTED_VIOLATION_NOTE = (
    "expected: a disk lied about its syncs, which no protocol of this kind survives; what follows shows that it is seen"
)
UNSYNCED_NAMES_NOTE = (
    f"note: power:{UNSYNCED_NAMES} undid creations, renames or removals of files whose directory was not synced;"
    " POSIX allows that, but ext4 and XFS save them with the next sync of any file"
)
REASON_TEMPLATES = {
    "invariant": "safety: {rule}: {evidence}",
    "assertion": "safety: {evidence}",
    "log": "safety: log: {evidence}",
    "replicas": "safety: replicas: {evidence}",
    "undecided": "the checker could not decide {subject}: {evidence}",
    "events": "events of {node} may be missing, since they were not read in time: {evidence}",
    "heal": "{subject} could not be ended: {evidence}",
    "requirement": "not earned: {subject}: {evidence}",
    "interrupted": INTERRUPTED_MESSAGE,
    "stopped": "stopped before the end, at the first violation",
    "ended": "the run ended early",
    "control": EXPECTED_VIOLATION_NOTE,
    "kept": "{promise}; {evidence}, and every coverage requirement was met",
}


RULE_PHRASES = {
    rules.STALE: "a stale read",
    rules.LOST: "an acknowledged update was lost",
    rules.LOST_WRITE: "an acknowledged write was lost",
    MISSED_UPDATE: "a transaction that missed what another one did",
    rules.REFUSED: "an update that was refused took effect",
    rules.TWICE: "an update took effect twice",
    rules.REPLACED_TWICE: "two updates took the same value away, so one of them was lost",
    rules.REORDERED: "two clients saw the same updates in different orders",
    rules.DIVERGED: "two clients saw different updates at the same place",
    rules.INVENTED: "a value that nobody had written",
    "bank": "money was made or lost",
    rules.NO_ORDER: "answers that fit no order",
    "liveness": "a healed cluster did not come to work again",
    "exit": "a node ended by itself",
    "assertion": "an assertion of a node failed",
    "log": "a node logged an error",
    "replicas": "the replicas differ",
}
UNORDERED_WORKLOADS = frozenset({"echo", "kafka", "set", "unique-ids", "unordered-work-queue", "work-queue"})
"""Workloads whose answers are judged by rules, not by whether they fit one order."""
NODE_ROLE_PHRASES = {
    "follower": "by a follower that lagged",
    "deposed-leader": "by a deposed leader",
    "restarted": "by a node that had just restarted",
    "new-leader": "by a node that was elected at about that time",
    "leader": "by a healthy leader",
}


def describe_signature(signature: str) -> str:
    """A signature as people call such a failure; behind the name of its store, if it is not the built-in one."""
    system, colon, own = signature.partition(": ")
    if not colon or "/" in system:
        system, colon, own = "", "", signature
    rule, slash, part = own.partition("/")
    words = f"{RULE_PHRASES.get(rule, rule)}{' ' + NODE_ROLE_PHRASES[part] if part in NODE_ROLE_PHRASES else f': {part}' if slash else ''}"
    return f"{system}{colon}{words}"


def format_reason(finding: Finding) -> str:
    """Returns a finding as one entry of a run's `reasons`."""
    return "; ".join(verdict_lines(finding))


def verdict_lines(finding: Finding) -> list[str]:
    """Returns a finding for the terminal: a short first line, and then one fact per line."""
    headline, *facts = finding.lines
    return [_with_kind(msgspec.structs.replace(finding, evidence=headline)), *facts]


def _with_kind(finding: Finding) -> str:
    """Returns the evidence after the words that say which kind of finding it is."""
    if finding.check == "history":
        broken = "gave wrong answers" if finding.subject in UNORDERED_WORKLOADS else f"is not {finding.promise}"
        if finding.promise not in {LINEARIZABLE, EVENTUAL}:
            broken = f"is not as promised ({finding.promise})"
        return f"safety: {finding.subject} {broken}: {finding.evidence}"
    if finding.check == "kept" and finding.subject in UNORDERED_WORKLOADS and finding.promise == LINEARIZABLE:
        return REASON_TEMPLATES["kept"].format(promise="right answers", evidence=finding.evidence)
    if finding.check == "control" and finding.subject == UNSYNCED_NAMES:
        return UNSYNCED_NAMES_NOTE
    if finding.check == "liveness":
        return f"liveness: {'' if finding.rule == 'reads' else f'{finding.rule}: '}{finding.evidence}"
    if finding.check == "exit" and finding.outcome == "violation":
        return f"safety: exit: {finding.evidence}"
    return REASON_TEMPLATES.get(finding.check, "{evidence}").format(
        **{name: getattr(finding, name) for name in finding.__struct_fields__}
    )


def format_reasons(findings: Iterable[Finding]) -> list[str]:
    return [format_reason(each) for each in findings]


def format_headline(finding: Finding) -> str:
    """A finding without the words that only say of which kind it is, for a headline."""
    return "; ".join(finding.lines) if finding.outcome == "violation" and finding.evidence else format_reason(finding)
