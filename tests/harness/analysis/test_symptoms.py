"""Tests that symptoms are set aside, and that independent or worse violations never are."""

from __future__ import annotations

from itertools import combinations

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.run_log import create_empty_run_log
from splitbrain.harness.analysis.symptoms import separate_symptoms
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signature_groups import find_group_signature
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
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
        ("watch-diverged n2 5, wrong-version n2 9, updates-diverged n1 20, replicas n3 0", "updates-diverged"),
        ("revision-reused n2 5, watch-resume-gap n1 50, replicas n3 0", "updates-diverged"),
        (
            "value-replaced-twice n1 5, no-order n1 9, condition-ignored/put:if-value n1 30",
            "condition-ignored/put:if-value",
        ),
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
        ("expired-early n1 5, updates-diverged n1 5", "updates-diverged expired-early"),
        ("updates-diverged n1 5, watch-early-progress n1 6", "updates-diverged watch-early-progress"),
        ("wrong-version n1 5, updates-diverged n1 20", "updates-diverged wrong-version"),
        ("updates-diverged n1 5, lost-update n2 20", "lost-update updates-diverged"),
        ("revision-reused n1 5, key-omitted n1 20", "revision-reused key-omitted"),
        ("key-omitted n1 59, unacknowledged-update-vanished n1 61", "key-omitted unacknowledged-update-vanished"),
        (
            "condition-ignored n1 5, unacknowledged-update-vanished n1 5",
            "condition-ignored unacknowledged-update-vanished",
        ),
        (
            "value-replaced-twice n1 5, condition-ignored/delete:if-value n1 30",
            "condition-ignored/delete:if-value value-replaced-twice",
        ),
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


@pytest.mark.parametrize("key, is_origin", [("a", True), ("b", False)])
def test_failed_update_explains_a_divergence_in_its_key_but_no_loss(key: str, *, is_origin: bool) -> None:
    failed = replace(parse_finding("refused-update-happened n1 5"), key=key)
    replicas = replace(parse_finding("replicas n2 0"), key="a")
    findings = [failed, replicas, parse_finding("revision-reused n2 5"), parse_finding("updates-diverged n2 20")]
    log = create_empty_run_log(Plan(nodes=3, faults=()), ())
    assert (separate_symptoms(log, findings)[0] == [failed]) == is_origin
    loss = parse_finding("lost-update n3 50")
    assert loss in separate_symptoms(log, [*findings, loss])[0]


def test_violations_never_explain_each_other_away() -> None:
    signatures = (
        *("lost-update", "updates-diverged", "unacknowledged-update-vanished", "stale-or-lost", "stale-read"),
        *("update-happened-twice/or-lost-removal", "refused-update-happened/put:if-value", "revision-reused"),
        *("condition-ignored/put:if-value", "value-replaced-twice", "no-order", "replicas"),
    )
    for chosen in (*combinations(signatures, 2), *combinations(signatures, 3)):
        assert list_signatures(",".join(f"{signature} n1 5" for signature in chosen)), chosen


@pytest.mark.parametrize(
    "signature, other, joins",
    [
        ("s: key-omitted/scan:paged", "s: key-omitted/scan", True),
        ("s: key-omitted/scan:paged", "s: key-omitted/scan:prefix", False),
        ("s: no-order", "s: condition-ignored/put:if-version", True),
        ("s: no-order", "s: condition-ignored/transaction:if-value", True),
        ("s: value-replaced-twice", "t: condition-ignored/put:if-version", False),
    ],
)
def test_groups_across_runs(signature: str, other: str, *, joins: bool) -> None:
    assert find_group_signature(signature, {signature, other}) == (other if joins else signature)


@pytest.mark.parametrize("occurs_without_loss", [True, False])
def test_loss_explains_an_ignored_condition_only_if_the_checker_allows_it(*, occurs_without_loss: bool) -> None:
    ignored = replace(parse_finding("missing-key-matched n1 5"), occurs_without_loss=occurs_without_loss)
    remaining, _ = separate_symptoms(create_empty_run_log(Plan(), ()), [parse_finding("lost-update n1 6"), ignored])
    assert (ignored in remaining) == occurs_without_loss


def test_example_is_the_first_with_an_identified_update() -> None:
    loss = replace(parse_finding("lost-update n1 5"), headline="Lost update")
    counter = replace(loss, subject="counter", is_update_unknown=True)
    register, append = replace(loss, subject="register"), replace(loss, subject="append")
    log = create_empty_run_log(Plan(), ())
    assert separate_symptoms(log, [counter, register, append]) == ([register], [counter, append])
