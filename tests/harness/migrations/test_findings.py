"""Tests the conversion of the messages and signatures that earlier releases stored."""

from __future__ import annotations

import ast
import re
from itertools import combinations

import pytest

from splitbrain.harness.adapters.builtin.project import PROJECT_ROOT
from splitbrain.harness.diagnosis.failure import Failure, Match, match_failure
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding, convert_violations_to_failure_records
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.migrations.findings import parse_legacy_failure_messages, upgrade_findings
from splitbrain.harness.migrations.signatures import migrate_legacy_failure_signature
from splitbrain.harness.sim.invariants.root_causes import STATE_PART_DESCRIPTIONS

STALE_READ_REASON = (
    "safety: register is not linearizable: Read by process 4 of key r3 returned 1 at 2.4 s, a stale read: only 2 was"
    " possible, because write 2 (process 1, completed at 2.1 s) had overwritten 1 before the read began."
)
# Each row has a reason and its signature as commit 626f2bd wrote them, and the current signature.
OLD_FAILURES = [
    (STALE_READ_REASON, "a stale read", "stale-read"),
    (
        (
            "safety: append is not as promised (sequential): Read by process 1 of key a returned [1 1]: it holds 1"
            " twice, and 1 was appended once."
        ),
        "an update took effect twice",
        "update-happened-twice",
    ),
    (
        "safety: commit-on-quorum: n1 commits index 12, which is on the disk of n1, n2 only: one copy too few",
        "commit-on-quorum: one copy too few",
        "commit-on-quorum/one-too-few",
    ),
    (
        "safety: prevote-quorum: n3 stands in term 2 after 1 pre-votes of its last round: too few for a majority",
        "vote-quorum: too few for a majority",
        "vote-quorum/too-few",
    ),
    (
        "safety: one-vote-a-term: n3 has voted for n1 in term 2, and now for n3",
        "one-vote-a-term: a node has voted for \u2026 in term \u2026 and now for \u2026",
        "one-vote-a-term",
    ),
    (
        "safety: n4 died without having been killed (exit 70); its last lines: n4: ready / assertion failed: log of 3",
        "a node ended by itself: assertion failed: log of \u2026",
        "assertion/log of #",
    ),
    (
        "liveness: commit: after all faults had healed, no update was answered ok within 20 s",
        "liveness: commit: after all faults had healed, no update was answered ok within \u2026 s \u2026",
        "liveness/commit",
    ),
    (
        (
            "liveness: after all faults had healed, 3 of 9 keys could not be read (first: r1), though this machine"
            " itself did not stall"
        ),
        "liveness: after all faults had healed, \u2026 of \u2026 keys could not be read \u2026",
        "liveness/reads",
    ),
]

# This maps the current signature of each cause to the signature that commit 626f2bd wrote.
OLD_SIGNATURE_BY_CURRENT = {
    "commit-on-quorum/counts-itself": "commit-on-quorum: a node must not count itself, having no vote",
    "commit-on-quorum/one-half": "commit-on-quorum: a majority of one half of the joint configuration",
    "commit-on-quorum/counts-learners": "commit-on-quorum: a node must not be counted, having no vote",
    "commit-on-quorum/own-copy": "commit-on-quorum: a node counts its own copy, which is not on its disk yet",
    "commit-on-quorum/one-too-few": "commit-on-quorum: one copy too few",
    "commit-on-quorum/earlier-term": "commit-on-quorum: only entries of its own term count so",
    "vote-quorum/repeated-vote": "vote-quorum: one that comes twice counts once",
    "vote-quorum/earlier-round": "vote-quorum: those of an earlier round do not count",
    "vote-quorum/too-few": "vote-quorum: too few for a majority",
    "promise-kept/gap": (
        "promise-kept: a node acknowledges index \u2026; its disk ends at \u2026 and its log at \u2026: it must"
        " refuse what does not go on from there"
    ),
    "promise-kept/in-memory": (
        "promise-kept: a node acknowledges index \u2026; its disk ends at \u2026: it has the rest in memory only"
    ),
    "promise-kept/being-written": (
        "promise-kept: a node votes for \u2026 in term \u2026 and its disk does not know of it: it is still being"
        " written"
    ),
    "promise-kept/not-written": (
        "promise-kept: a node votes for \u2026 in term \u2026 and its disk does not know of it: nothing is being"
        " written"
    ),
    "read-safety/deposed": (
        "read-safety: a node leads already, and no majority has confirmed \u2026 since the read came"
    ),
    "read-safety/new-leader": (
        "read-safety: a node leads, and must commit an entry of its own term before it answers reads"
    ),
    "read-safety/not-applied": "read-safety: as a follower it must wait until it has applied that",
    "lease-kept/keeps-lease": (
        "lease-kept: a node votes for \u2026 has a lease from it for \u2026 ms more: \u2026 must give that up before"
        " it tells a node to stand"
    ),
    "exactly-once/another-command": "exactly-once: its own entry is a Register",
    "terms-rule/obeys-earlier": "terms-rule: it must ignore AppendEntries and VoteReply of an earlier term",
    "terms-rule/ignores-higher-term": "terms-rule: it must adopt a higher term",
    "configuration-in-force/waits-for-commit": "configuration-in-force: the last one counts, committed or not",
    "configuration-in-force/removed": "configuration-in-force: it is no longer in the log",
    "configuration-in-force/of-snapshot": "configuration-in-force: its snapshot has another one",
    "state-machine-safety/not-compared": (
        "state-machine-safety: a node commits another log up to index \u2026 than was committed, from index \u2026"
        " on: its leader has compared the logs up to \u2026 only, and no more may be committed"
    ),
    "leader-completeness/older-log": (
        "leader-completeness: a node leads term \u2026 without what is committed up to index \u2026: its log is"
        " longer, and older \u2026"
    ),
    "leader-completeness/shorter-log": (
        "leader-completeness: a node leads term \u2026 without what is committed up to index \u2026: its log is shorter"
    ),
    "exactly-once/repeated-request": "exactly-once: the request came a second time",
    "same-state/another-order": "same-state: it has applied entries in another order than the log has them",
    "same-state/entry-left-out": "same-state: an entry was left out",
    "same-state/applied-twice": "same-state: it has applied an entry twice",
    "same-state/other-sessions": "same-state: other clients have sessions",
    "same-state/another-value": "same-state: the same entries gave another value",
    "same-state/other-keys": "same-state: the same entries left other keys",
    "same-state/order-of-sessions": "same-state: in the order of its sessions",
    "same-state/lacks-key": "same-state: it lacks keys",
    "same-state/lacks-client": "same-state: it lacks what it must know of its clients' last requests",
    "same-state/lacks-client-and-key": "same-state: it lacks keys and what it must know of its clients' last requests",
    "same-state/keeps-more": "same-state: it has kept what the snapshot does not have \u2026",
    "same-state/applied-again": "same-state: it has applied some entries once more",
    "same-state/another-snapshot": "same-state: parts of it are of another snapshot",
    "same-state/another-state": "same-state: parts of it are of another state",
    "state-machine-safety/overruled": (
        "state-machine-safety: a node stops: \u2026, which leads term \u2026 has an entry of term \u2026 at index"
        " \u2026 and this node one of term \u2026 that is committed: nodes that elected \u2026 have lost what was on"
        " their disks. This node's copy stays as it is"
    ),
    "copy-kept/gone": "copy-kept: a node, which has kept its disk, does not run any more",
    "copy-kept/follows": (
        "copy-kept: a node, which has kept its disk, follows \u2026, which it knows to have lost its own"
    ),
    "copy-kept/lost": "copy-kept: a node has kept its disk, and lost what was committed up to index \u2026",
}
POWER_CUT_MESSAGE = (
    "recovery: n1 refuses what crashes have left on its disk: its power went while 3 writes to its log waited for a"
    " sync, and each needs its own before the next: ..."
)
NEWER_CAUSES: set[str] = set()
"""These causes are newer than commit 626f2bd, so they have no legacy phrase."""


@pytest.mark.parametrize("reason, old_signature, signature", OLD_FAILURES)
def test_old_reason_and_old_signature_convert_to_the_same_signature(
    reason: str, old_signature: str, signature: str
) -> None:
    assert compute_violation_signatures(parse_legacy_failure_messages([reason])) == (signature,)
    assert migrate_legacy_failure_signature(old_signature) == signature
    assert migrate_legacy_failure_signature(signature) == signature
    assert match_failure(Failure(migrate_legacy_failure_signature(old_signature)), Failure(signature)) is Match.SAME


def test_upgraded_signature_keeps_the_name_of_its_store() -> None:
    assert (
        migrate_legacy_failure_signature("redis_sentinel: an acknowledged update was lost")
        == "redis_sentinel: lost-update"
    )
    assert migrate_legacy_failure_signature("my_store: an acknowledged update was lost") == "my_store: lost-update"
    assert migrate_legacy_failure_signature("my_store: stale-read/follower") == "my_store: stale-read/follower"
    assert migrate_legacy_failure_signature("redis: assertion/no such command") == "redis: assertion/no such command"
    assert (
        migrate_legacy_failure_signature("redis: liveness: commit: after all faults had healed, \u2026")
        == "redis: liveness/commit"
    )
    assert (
        migrate_legacy_failure_signature("redis: a node ended by itself: assertion failed: term \u2026")
        == "redis: assertion/term #"
    )


@pytest.mark.parametrize("signature, old_signature", OLD_SIGNATURE_BY_CURRENT.items())
def test_upgraded_signature_keeps_its_cause(signature: str, old_signature: str) -> None:
    """Otherwise the known failure would match every violation of its rule, and hide new bugs."""
    assert migrate_legacy_failure_signature(old_signature) == signature
    assert compute_violation_signatures(parse_legacy_failure_messages([f"safety: {old_signature}"])) == (signature,)


def test_every_current_cause_has_a_legacy_phrase() -> None:
    """Add a new cause to `NEWER_CAUSES`. Add a renamed cause to `OLD_SIGNATURE_BY_CURRENT` and its module."""
    causes, composed = set[str](), []
    for path in (PROJECT_ROOT / "harness").rglob("*.py"):
        source = path.read_bytes()
        if b"Cause(" not in source and b"InvariantViolation(" not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            match node:
                case (
                    ast.Call(func=ast.Name(id="Cause"), args=[ast.Constant(value=str(name)), *_])
                    | ast.Call(func=ast.Name(id="InvariantViolation"), args=[_, _, _, ast.Constant(value=str(name))])
                ):
                    causes.add(name)
                case ast.Call(func=ast.Name(id="Cause"), args=[name, *_]):
                    composed.append(ast.unparse(name))
    assert composed == ["'lacks-' + '-and-'.join(kinds)"]
    causes |= {
        f"lacks-{'-and-'.join(kinds)}"
        for count in (1, 2)
        for kinds in combinations(sorted(STATE_PART_DESCRIPTIONS), count)
    }
    assert causes - NEWER_CAUSES - {""} == {signature.partition("/")[2] for signature in OLD_SIGNATURE_BY_CURRENT} | {
        "unsynced-writes"
    }


def test_old_signature_without_a_cause_covers_its_whole_rule() -> None:
    assert (
        migrate_legacy_failure_signature("recovery: a node refuses what crashes have left on its disk\u2026")
        == "recovery"
    )
    assert compute_violation_signatures(parse_legacy_failure_messages([f"safety: {POWER_CUT_MESSAGE}"])) == (
        "recovery/unsynced-writes",
    )
    for old_signature in (
        "commit-on-quorum: a node commits index \u2026 which is on the disk of \u2026 only",
        "same-state: a node has applied up to \u2026 and differs from a right machine",
        "match-is-true: a node forgets that \u2026 has acknowledged \u2026: \u2026",
        "state-machine-safety: committed logs differ at index \u2026: \u2026",
        "exit: a node died without having been killed \u2026; its last lines: out of memory: 3",
        "bounded-messages: more than \u2026 events in one simulated second",
    ):
        assert migrate_legacy_failure_signature(old_signature) == old_signature.partition(": ")[0]


@pytest.mark.parametrize(
    "old_signature",
    [
        "same-state: its clocks went backwards",
        "promise-kept: a node acknowledges index \u2026; its disk ends at \u2026: its clocks went backwards",
    ],
)
def test_old_signature_with_an_unknown_cause_is_left_unchanged(old_signature: str) -> None:
    assert migrate_legacy_failure_signature(old_signature) == old_signature


@pytest.mark.parametrize(
    "message, old_signature",
    [
        ("KeyError('r3') in apply", "\u2026 in apply"),
        ("KeyError('w12') in apply", "\u2026 in apply"),
        ("sends to n99, which is no other node", "sends to \u2026, which is no other node"),
        ('n1, n2 and n3 have 1,234.5 of "x y" for client-7', "\u2026 have \u2026 of \u2026 for \u2026"),
        ("log-7 of deadbeef01 in [1, 2]", "\u2026 of \u2026 in \u2026"),
        ("index 7, which is of term 5, comes first", "index \u2026 which is of term \u2026 comes first"),
        ("no file of nobody", "no file of \u2026"),
    ],
)
def test_assertion_signature_does_not_depend_on_the_values_in_its_message(message: str, old_signature: str) -> None:
    """The signature is the same in an old list of known failures, in an old run, and in a new run."""
    known = migrate_legacy_failure_signature(f"a node ended by itself: assertion failed: {old_signature}")
    assert known == f"assertion/{old_signature}".replace("\u2026", "#")
    assert compute_violation_signatures(
        parse_legacy_failure_messages([f"safety: n4 died (exit 70); its last lines: a / assertion failed: {message}"])
    ) == (known,)
    assert compute_violation_signatures([Finding("violation", "assertion", re.sub(r"\d+", "#", message))]) == (known,)


@pytest.mark.parametrize(
    "reason, failure",
    [
        ("safety: append is not linearizable: Read of ...", FailedCheck("history", "append")),
        ("safety: log-matching: n1 has ...", FailedCheck("invariant", "log-matching")),
        ("liveness: after all faults ...", FailedCheck("liveness", "reads")),
        ("liveness: commit: after all faults ...", FailedCheck("liveness", "commit")),
        ("safety: exit: n1 died ...", FailedCheck("exit")),
        ("safety: n1 died without having been killed (exit 70)", FailedCheck("assertion")),
        (
            "safety: n2 died (exit 70); its last lines: a / assertion failed: term 7 falls",
            FailedCheck("assertion", "term # falls"),
        ),
        ("not earned: ...", None),
    ],
)
def test_old_reason_converts_to_a_failure_with_check_and_kind(reason: str, failure: FailedCheck | None) -> None:
    assert next(iter(convert_violations_to_failure_records(parse_legacy_failure_messages([reason]))), None) == failure


def test_old_interrupted_run_gets_an_interrupted_finding() -> None:
    for reason, check in (("interrupted before the end", "interrupted"), (STALE_READ_REASON, "history")):
        assert [finding.check for finding in upgrade_findings({"reasons": [reason]})] == [check]


def test_old_lost_update_between_transactions_becomes_missed_update() -> None:
    """The replay of an old run must have the same rule as that run."""
    stored = {"outcome": "violation", "check": "history", "rule": "lost-update", "promise": "snapshot-isolation"}
    findings = [
        {**stored, "evidence": "Not snapshot-isolation: lost-update (1)."},
        {**stored, "evidence": "Read by process 1"},
    ]
    assert [finding.rule for finding in upgrade_findings({"findings": findings})] == [
        "missed-update",
        "lost-update",
    ]


def test_findings_of_a_current_run_are_loaded_unchanged() -> None:
    finding = {"outcome": "violation", "check": "history", "rule": "lost-update", "evidence": "Not durable."}
    (loaded,) = upgrade_findings({"findings": [finding], "client_errors": []})
    assert loaded.rule == "lost-update"


@pytest.mark.parametrize(
    "subject, evidence, is_about_depth",
    [
        ("register cas operations answered under faults", "required at least 5, observed 1", True),
        ("kill-1 (n2) took effect", "required evidence, observed none", True),
        ("power faults", "required at least 1, observed none, since the run is too short", True),
        ("power faults", "durability was not tested, since the store needs io_uring", False),
        ("kill-1 (n2) recovered", "required evidence, observed none", False),
        ("final reads after healing", "required 12 answered, observed 11 answered", False),
        ("a full load", "the load ended since n1 served no updates", False),
    ],
)
def test_missed_criterion_of_an_earlier_release_is_about_depth_by_its_name(subject, evidence, is_about_depth) -> None:
    finding = {"outcome": "inconclusive", "check": "requirement", "subject": subject, "evidence": evidence}
    for stored in ({"findings": [finding], "client_errors": []}, {"reasons": [f"not earned: {subject}: {evidence}"]}):
        assert [each.is_about_depth for each in upgrade_findings(stored)] == [is_about_depth]
