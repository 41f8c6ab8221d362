"""Tests that symptoms are set aside, and that independent or worse violations never are."""

from __future__ import annotations

import pytest

from splitbrain.harness.analysis.failure_signature import compute_violation_signatures
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.run_log import create_empty_run_log
from splitbrain.harness.analysis.symptoms import separate_symptoms
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.units import SECOND


def parse_finding(text: str) -> Finding:
    """Reads "signature node seconds"."""
    signature, node, seconds = text.split()
    rule, _, part = signature.partition("/")
    if rule in set(Check):
        return Finding(Outcome.VIOLATION, Check(rule), node=node)
    return Finding(Outcome.VIOLATION, Check.HISTORY, rule, part, node=node, at_ns=int(seconds) * SECOND)


def list_signatures(findings: str, unresponsive: tuple[str, ...] = ()) -> str:
    log = create_empty_run_log(Plan(nodes=3, faults=()), ())
    log.history = [{"t": 60 * SECOND, "final": True}]
    log.unresponsive_nodes = [("register", node) for node in unresponsive]
    remaining, _ = separate_symptoms(log, [parse_finding(text) for text in findings.split(",")])
    return " ".join(compute_violation_signatures(remaining))


@pytest.mark.parametrize(
    "findings, signature",
    [
        ("lost n1 5, lost-write n2 20, lost-update n1 30", "lost-update"),
        ("stale-or-lost/leader n2 5, value-replaced-twice n2 9, lost-update n1 30", "lost-update"),
        ("stale-read/restarted n1 5, lost-update n1 6, replicas n1 0", "lost-update"),
        ("stale-or-lost n1 5, wrong-refusal n1 5, watch-missing-event n1 6, lost-update n1 30", "lost-update"),
        ("update-happened-twice/or-lost-removal n1 5, lost-update n2 30", "lost-update"),
        ("updates-diverged n1 5, stale-read/leader n1 20", "updates-diverged"),
        ("stale-read/restarted n1 5, stale-read/follower n2 9, stale-or-lost/follower n3 20", "stale-read/follower"),
        ("stale-read/deposed-leader n1 5, stale-or-lost/follower n1 6", "stale-read/deposed-leader"),
        ("stale-or-lost/leader n1 5, stale-or-lost/restarted n2 9", "stale-or-lost"),
    ],
)
def test_one_bug_has_one_signature(findings: str, signature: str) -> None:
    assert list_signatures(findings) == signature


@pytest.mark.parametrize(
    "findings, signatures",
    [
        ("lost-update n1 5, stale-read/follower n2 5", "lost-update stale-read/follower"),
        ("lost-update n1 5, stale-read/leader n1 5, stale-read/leader n1 20", "lost-update stale-read/leader"),
        ("lost-update n1 5, value-from-nowhere n1 5", "lost-update value-from-nowhere"),
        ("lost-update n1 5, keys-unsorted n1 5", "lost-update keys-unsorted"),
        ("lost-update n1 5, broken-invariant n1 5", "lost-update broken-invariant"),
        ("lost-update n1 5, watch-missing-event n1 20", "lost-update watch-missing-event"),
        ("lost-update n1 5, replicas n2 0", "lost-update replicas"),
        ("stale-read/follower n2 5, updates-diverged n2 20", "updates-diverged stale-read/follower"),
        ("stale-read/follower n2 5, stale-or-lost/leader n1 5", "stale-read/follower stale-or-lost"),
        ("stale-read/follower n2 5, stale-or-lost/follower n2 70", "stale-read/follower stale-or-lost"),
        ("stale-read/follower n2 5, replicas n2 0", "stale-read/follower replicas"),
    ],
)
def test_independent_or_worse_violation_remains(findings: str, signatures: str) -> None:
    assert list_signatures(findings) == signatures


def test_exits_explain_an_outage_only_if_they_leave_no_majority() -> None:
    nodes = ("n1", "n2", "n3")
    assert list_signatures("exit n1 0, exit n2 0, liveness n3 0", nodes) == "exit"
    assert list_signatures("exit n1 0, liveness n3 0", nodes) == "exit liveness"
    assert list_signatures("exit n1 0, exit n2 0, liveness n3 0", ("n3",)) == "exit liveness"
