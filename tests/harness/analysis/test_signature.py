"""Signatures: failures of one cause have the same one, whatever was drawn and however it is worded; those of different causes different ones."""

from __future__ import annotations

import msgspec
import pytest

from splitbrain.harness.analysis.failure_signature import signature_matches, violation_signatures
from splitbrain.harness.analysis.findings import Finding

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
def test_it_names_the_rule_and_the_part_of_the_node(finding: Finding, signature: str) -> None:
    assert violation_signatures([finding]) == (signature,)


def test_what_a_node_itself_broke_explains_all_that_clients_saw() -> None:
    cause = Finding("violation", "invariant", "one-vote-a-term")
    assert violation_signatures([STALE, LOST, cause]) == ("one-vote-a-term",)
    assert violation_signatures([STALE, LOST]) == ("state-machine-safety",)


def test_what_clients_alone_saw_may_have_several_causes_the_most_telling_first() -> None:
    lost = msgspec.structs.replace(STALE, rule="lost-update", part="", subject="append")
    assert violation_signatures([STALE, lost, STALE]) == ("lost-update", "stale-read/follower")
    assert violation_signatures([Finding("inconclusive", "requirement"), Finding("violation", "control")]) == ()


def test_an_entry_that_names_the_rule_alone_stands_for_all_its_parts() -> None:
    assert signature_matches("stale-read", "stale-read/leader")
    assert signature_matches("stale-read/leader", "stale-read/leader")
    assert not signature_matches("stale-read/leader", "stale-read/follower")
    assert not signature_matches("stale-read", "stale-reads")
