"""Computes failure signatures: short texts that are equal for all failures with the same cause.

A signature has the form `rule/cause`. For example, `stale-read/follower` means that a follower served a stale read. The
cause comes from `Finding.part`. A signature never depends on the workload, the build, the seed, or the wording of a
message.

A list of known failures may contain a rule without a cause, such as `stale-read`. That entry matches every cause.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from splitbrain.checker import rules
from splitbrain.harness.diagnosis.findings import MISSED_UPDATE, Finding, sort_root_causes_first
from splitbrain.harness.outcome import Check

ANTI_DEPENDENCY_CYCLES = ("G-single", "G-nonadjacent", "G2-item")
OTHER_NAMES_OF_LOSS = (rules.LOST_WRITE, "lost")  # in transactions and logs; in sets and queues
AFTER_CRASH = "after-crash"  # the cause of a loss, if a node went down between the update and the wrong response
REMOVED_TWICE = "or-lost-removal"  # the cause of an element that came out of a queue twice
CANONICAL_RULES = {
    **dict.fromkeys(OTHER_NAMES_OF_LOSS, rules.LOST),
    "prevote-quorum": "vote-quorum",
    **dict.fromkeys(ANTI_DEPENDENCY_CYCLES, MISSED_UPDATE),
    **{f"{cycle}-{order}": rules.STALE for cycle in ANTI_DEPENDENCY_CYCLES for order in ("process", "realtime")},
}
"""Maps the name of a violated rule to the name that is used for it in failure labels (signatures).

One bug can violate a different rule in each run. Giving such rules the same name puts those failures in one group.
"""

RUST_OS_ERROR = re.compile(r"\bOs \{ code: \d+, kind: (\w+)")
# An entry that may have been cut short: a long error with a masked value. Shorter ones would cover unrelated errors.
LONG_ERROR_ENTRY = re.compile(r"(?:[^/]*: )?(?:exit|log|liveness/reads)/(?=.*#).{80,}")
TRAILING_FRAME = re.compile(r" in \S+$")

# This pattern matches the repr of a request, an exception or a list.
BRACKETED_VALUE = re.compile(r"\w*\([^()]*\)|\[[^\]]*\]")
VALUE_PATTERNS = (
    re.compile(r"'[^']*'|\"[^\"]*\"|\b[0-9a-f]{8,}\b"),  # This pattern matches a quoted string or a digest.
    re.compile(r"\b[a-z]+-?\d+\b|\b\d[\d,.]*"),  # This pattern matches a number, or a name such as "n2".
    # The patterns above replace each value with "#". This pattern then collapses a list such as "#, # and #" into one
    # "#", so that lists of different lengths compare equal. It also matches "nobody", which messages use for an empty
    # list.
    re.compile(r"(?:#(?:,? and |, | )?)+(?=\W|$)|nobody"),
)


def compute_violation_signatures(findings: Sequence[Finding]) -> tuple[str, ...]:
    """Returns short labels (signatures) for the bugs that a run has found, such as `stale-read/follower`.

    If a node broke a protocol invariant, the result is a single label for the likely root cause. All other violations
    are assumed to follow from that cause. Otherwise, the violations may have separate causes, so each distinct
    violation gets a label. Likely root causes come first.
    """
    violations = [finding for finding in sort_root_causes_first(findings) if finding.is_store_failure]
    if violations and violations[0].check == Check.INVARIANT:
        return (compute_finding_signature(violations[0]),)
    return tuple(dict.fromkeys(map(compute_finding_signature, violations)))


def compute_finding_signature(finding: Finding) -> str:
    """Returns the signature of a single finding, such as `stale-read/follower`."""
    if finding.check in {Check.INVARIANT, Check.HISTORY}:
        parts = [common_name_for_related_violations(finding.rule), finding.part]
    elif finding.check == Check.ASSERTION:
        parts = [str(finding.check), mask_run_specific_values(finding.rule)]
    else:
        error_kind = find_rust_error_kind(finding.rule + finding.part, finding.evidence)
        parts = [str(finding.check), finding.rule, finding.part, error_kind]
    return "/".join(part for part in parts if part)


def find_rust_error_kind(masked_error: str, text: str) -> str:
    """Masking leaves only "Os #" of every I/O error in Rust, so one known error would cover all others."""
    os_error = RUST_OS_ERROR.search(text) if "Os #" in masked_error else None
    return os_error[1] if os_error else ""


def compute_earlier_finding_signature(finding: Finding) -> str | None:
    """Returns the signature that a node's error had before 1.0, or None if its text has not changed."""
    if not finding.earlier_error:
        return None
    rule = "" if finding.check == Check.LOG else finding.rule
    return "/".join(part for part in (str(finding.check), rule, finding.earlier_error) if part)


def common_name_for_related_violations(rule: str) -> str:
    """Returns a common name for related rules, so that one bug is not reported as several different failures.

    For example, a bug in counting votes may break "prevote-quorum" in one run and "vote-quorum" in the next. Both
    become "vote-quorum".
    """
    return CANONICAL_RULES.get(rule, rule)


def mask_run_specific_values(message: str) -> str:
    """Replaces the parts of an assertion message that vary between runs, such as node names and numbers, with `#`."""
    # The message may already contain `#` from an earlier call of this function. Turn every number and every `#` into
    # "0" first, so that the patterns below handle both alike.
    message = re.sub(r"[\d#]+", "0", message)
    while (shorter := BRACKETED_VALUE.sub("#", message)) != message:
        message = shorter
    for pattern in VALUE_PATTERNS:
        message = pattern.sub("#", message)
    return message.replace("0", "#")


def matches_known_failure_entry(entry: str, signature: str) -> bool:
    """Returns whether an entry in a list of known failures covers this failure signature.

    For example, the entries "stale-read" and "stale-read/follower" both cover "stale-read/follower".
    """
    return signature == entry or signature.startswith(f"{entry}/") or _is_cut_short(entry, signature)


def _is_cut_short(entry: str, signature: str) -> bool:
    """Earlier releases cut an error at a place that depended on the length of its paths, and then added the frame.

    Only a cut inside a word can be told from a complete error, which must not cover longer ones.
    """
    if not LONG_ERROR_ENTRY.fullmatch(entry):
        return False
    frame = match[0] if (match := TRAILING_FRAME.search(entry)) else ""
    error = entry.removesuffix(frame)
    is_inside_word = error[-1].isalpha() and signature[len(error) : len(error) + 1].isalpha()
    return is_inside_word and signature.startswith(error) and signature.endswith(frame)
