"""Computes and parses signatures, the short names under which failures are stored. `failure.py` compares them.

A signature has the form `rule/detail`. For example, `stale-read/follower` means that a follower served a stale read.
The detail comes from `Finding.part`. A signature never depends on the workload, the build, the seed, or the wording of
one of Splitbrain's messages.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from splitbrain.harness.diagnosis.anomalies import AFTER_CRASH, AnomalyType, get_anomaly_type
from splitbrain.harness.diagnosis.findings import Finding, sort_root_causes_first
from splitbrain.harness.diagnosis.node_roles import RESTARTED
from splitbrain.harness.outcome import Check

READ_OPTIONS = {
    "get": ("old",),
    "scan": ("after", "count", "delimiter", "keys-only", "limit", "old", "paged", "prefix", "range", "reverse"),
}
# The details that a failure may have by chance: an earlier crash, or an option of a read.
CIRCUMSTANCE = re.compile(rf"/(?:{RESTARTED}|{AFTER_CRASH})$|(?:(?<=/get)|(?<=/scan)):[a-z-]+$")
NODE_ERROR = re.compile(r"(?:exit(?:/(?:signal|status) -?\d+)?|log|assertion|liveness/reads)(?:/(.*))?", re.DOTALL)
RUST_OS_ERROR = re.compile(r"\bOs \{ code: \d+, kind: (\w+)")
SITE = re.compile(r"(?:^|/)((?:in|at) [^/]+)$")  # see `harness/nodes/crashes/record.py`
OFFSET = re.compile(r"\+0x[\da-f]+")
BUILD = re.compile(r" \(build [\da-f]+\)$")  # in which the offsets hold
# An entry that may have been cut short: a long error with a masked value. Shorter ones would cover unrelated errors.
LONG_ERROR_ENTRY = re.compile(r"(?:[^/]*: )?(?:exit|log|liveness/reads)/(?=.*#).{80,}")
RECOVERY_STEPS = ("election", "commit", "converge")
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


class Signature(NamedTuple):
    store: str  # with its separator, as in "etcd: ", or empty
    name: str  # such as "stale-read/follower"

    def __str__(self) -> str:
        return self.store + self.name

    @property
    def rule(self) -> str:
        return self.name.partition("/")[0]

    @property
    def detail(self) -> str:
        return self.name.partition("/")[2]

    @property
    def anomaly(self) -> AnomalyType:
        return get_anomaly_type(self.name)

    @property
    def error(self) -> str:
        """Returns a node's message and stack frame, wherever they were noticed. A signal alone is no message."""
        match = NODE_ERROR.fullmatch(self.name)
        error = (match[1] or "") if match else ""
        return self.detail if SITE.fullmatch(error) else error  # One function can crash with different signals.

    @property
    def site(self) -> str:
        match = SITE.search(self.error) if self.rule != Check.LIVENESS else None
        return match[1] if match else ""

    @property
    def plain(self) -> Signature:
        return self.rename(CIRCUMSTANCE.sub("", self.name))

    def rename(self, name: str) -> Signature:
        return Signature(self.store, name)


@lru_cache(maxsize=4096)
def parse_signature(text: str) -> Signature:
    store, colon, _ = text.partition("/")[0].rpartition(": ")
    return Signature(store + colon, text.removeprefix(store + colon))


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


def select_failures(findings: Sequence[Finding]) -> dict[str, Finding]:
    """Returns the first finding for each signature of a run's violations, and then of its unexplained failures."""
    violations = {compute_finding_signature(each): each for each in reversed(findings) if each.is_store_failure}
    failures = {signature: violations[signature] for signature in compute_violation_signatures(findings)}
    for finding in findings:
        if finding.is_unexplained:
            failures.setdefault(compute_finding_signature(finding), finding)
    return failures


def select_symptoms(findings: Sequence[Finding], symptoms: Sequence[Finding]) -> dict[str, Finding]:
    """Does the same for the signatures that a run has only because of those failures."""
    failures, selected = select_failures(findings), dict[str, Finding]()
    for finding in sorted((*findings, *symptoms), key=lambda each: each.is_unexplained):
        if finding.is_failure and (signature := compute_finding_signature(finding)) not in failures:
            selected.setdefault(signature, finding)
    return selected


def compute_finding_signature(finding: Finding) -> str:
    """Returns the signature of a single finding, such as `stale-read/follower`."""
    if finding.check in {Check.INVARIANT, Check.HISTORY}:
        parts = [get_anomaly_type(finding.rule).signed_as or finding.rule, finding.part]
    elif finding.check == Check.ASSERTION:
        parts = [str(finding.check), mask_run_specific_values(finding.rule), *SITE.findall(finding.part)]
    else:
        error_kind = find_rust_error_kind(finding.rule + finding.part, finding.evidence)
        parts = [str(finding.check), finding.rule, finding.part, error_kind]
    return "/".join(part for part in parts if part)


def has_message(signature: str) -> bool:
    """Returns whether it quotes a crash. The error of a node that runs on may be routine."""
    parsed = parse_signature(signature)
    return bool(parsed.error) and parsed.rule != "liveness"


def drop_offsets(signature: str) -> str:
    """Returns what the crash of a stripped program has in common with the same crash in another build."""
    return OFFSET.sub("", BUILD.sub("", signature))


def find_rust_error_kind(masked_error: str, text: str) -> str:
    """`error_signature` leaves only "Os #" of every I/O error in Rust, so one known error would cover all others."""
    os_error = RUST_OS_ERROR.search(text) if "Os #" in masked_error else None
    return os_error[1] if os_error else ""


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


def is_cut_short(entry: str, signature: str) -> bool:
    """Returns whether the entry is a long error that was cut off before its frame, and the signature completes it.

    Only a cut inside a word can be told from a complete error, which must not cover longer ones.
    """
    if not LONG_ERROR_ENTRY.fullmatch(entry):
        return False
    frame = match[0] if (match := TRAILING_FRAME.search(entry)) else ""
    error = entry.removesuffix(frame)
    is_inside_word = error[-1].isalpha() and signature[len(error) : len(error) + 1].isalpha()
    return is_inside_word and signature.startswith(error) and signature.endswith(frame)
