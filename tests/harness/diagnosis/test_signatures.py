"""Tests that failures with the same cause have the same signature, and others have different ones."""

from __future__ import annotations

import msgspec
import pytest

from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures

STALE = Finding(
    "violation", "history", "stale-read", "follower", "register", "linearizable", "n3", "Read by process 4 ..."
)
LOST = Finding("violation", "invariant", "state-machine-safety", evidence="committed logs differ at index 7")


@pytest.mark.parametrize(
    "finding, signature",
    [
        (STALE, "stale-read/follower"),
        (msgspec.structs.replace(STALE, subject="my-own", node="n1", evidence="..."), "stale-read/follower"),
        (msgspec.structs.replace(STALE, part="leader"), "stale-read/leader"),
        (msgspec.structs.replace(STALE, rule="G-single", part=""), "missed-update"),
        (msgspec.structs.replace(STALE, rule="G2-item-realtime", part=""), "stale-read"),
        (LOST, "state-machine-safety"),
        (Finding("violation", "invariant", "commit-on-quorum", "one-too-few"), "commit-on-quorum/one-too-few"),
        (Finding("violation", "invariant", "prevote-quorum", "too-few"), "vote-quorum/too-few"),
        (Finding("violation", "liveness", "commit", evidence="..."), "liveness/commit"),
        (Finding("violation", "assertion", "log of #"), "assertion/log of #"),
    ],
)
def test_signature_names_the_rule_and_the_part(finding: Finding, signature: str) -> None:
    assert compute_violation_signatures([finding]) == (signature,)


def test_broken_invariant_is_the_only_signature() -> None:
    cause = Finding("violation", "invariant", "one-vote-a-term")
    assert compute_violation_signatures([STALE, LOST, cause]) == ("one-vote-a-term",)
    assert compute_violation_signatures([STALE, LOST]) == ("state-machine-safety",)


def test_anomalies_get_one_signature_each_with_the_most_severe_first() -> None:
    lost = msgspec.structs.replace(STALE, rule="lost-update", part="", subject="append")
    assert compute_violation_signatures([STALE, lost, STALE]) == ("lost-update", "stale-read/follower")
    assert compute_violation_signatures([Finding("inconclusive", "requirement"), Finding("violation", "control")]) == ()


@pytest.mark.parametrize(
    "cause, effect", [("one-vote-a-term", "leader-completeness"), ("leader-completeness", "state-machine-safety")]
)
def test_invariant_nearest_to_the_mistake_gives_the_signature_in_any_order(cause: str, effect: str) -> None:
    findings = [Finding("violation", "invariant", rule) for rule in (cause, effect)]
    assert compute_violation_signatures(findings) == compute_violation_signatures(findings[::-1]) == (cause,)
