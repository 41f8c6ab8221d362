"""Names a failure by what it has in common with others of the same cause: the rule that broke, and the part that the node played.

`stale-read/follower`, `commit-on-quorum/one-half`, `liveness/election`. Names of workloads, builds and seeds play no part, nor do any words that
people read: `harness/analysis/findings.py` says what a finding is made of. An entry of a list of known failures may name the rule alone, and then
stands for all its parts.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from splitbrain.checker import rules
from splitbrain.harness.analysis.findings import MISSED_UPDATE, Finding, sort_root_causes_first

ONE = {
    "prevote-quorum": "vote-quorum",
    **dict.fromkeys(("G-single", "G-nonadjacent", "G2-item"), MISSED_UPDATE),
    **{
        f"{kind}-{since}": rules.STALE
        for kind in ("G-single", "G-nonadjacent", "G2-item")
        for since in ("process", "realtime")
    },
}
"""Rules that one mistake breaks, and which of them shows is chance -> their common name."""

IN_BRACKETS = re.compile(r"\w*\([^()]*\)|\[[^\]]*\]")  # a request, an exception, a list
VALUES = (
    re.compile(r"'[^']*'|\"[^\"]*\"|\b[0-9a-f]{8,}\b"),
    re.compile(r"\b[a-z]+-?\d+\b|\b\d[\d,.]*"),
    re.compile(r"(?:#(?:,? and |, | )?)+(?=\W|$)|nobody"),  # several in a row
)


def violation_signatures(findings: Sequence[Finding]) -> tuple[str, ...]:
    """The signatures of a violation, in the order in which it is told of; () for a run that has none.

    Where a node is seen to break a rule, all else follows from that. What clients alone see may have several causes.
    """
    broken = [
        each for each in sort_root_causes_first(findings) if each.outcome == "violation" and each.check != "control"
    ]
    if broken and broken[0].check == "invariant":
        return (finding_signature(broken[0]),)
    return tuple(dict.fromkeys(map(finding_signature, broken)))


def finding_signature(finding: Finding) -> str:
    """That of one finding."""
    if finding.check in {"invariant", "history"}:
        return "/".join(filter(None, (canonical_rule(finding.rule), finding.part)))
    if finding.check == "assertion":
        return "/".join(filter(None, (finding.check, mask_values(finding.rule))))
    return "/".join(filter(None, (finding.check, finding.rule, finding.part)))


def canonical_rule(rule: str) -> str:
    """The name that a rule shares with those that the same mistake breaks."""
    return ONE.get(rule, rule)


def mask_values(said: str) -> str:
    """What an assertion says, with `#` for the names, numbers and values in it, which differ from run to run.

    Findings and kept scenarios have `#` for numbers already (`Failure`).
    """
    said = re.sub(r"[\d#]+", "0", said)
    while (shorter := IN_BRACKETS.sub("#", said)) != said:
        said = shorter
    for pattern in VALUES:
        said = pattern.sub("#", said)
    return said.replace("0", "#")


def signature_matches(entry: str, signature: str) -> bool:
    """Whether a signature in a list stands for this one: it is the same, or names its rule alone."""
    return signature == entry or signature.startswith(f"{entry}/")
