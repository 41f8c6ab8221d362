"""Causes among the wrong answers of one run: none hides another."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checker import check
from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.consistency import check_workload_history
from splitbrain.harness.analysis.failure_signature import violation_signatures
from splitbrain.harness.analysis.findings import sort_root_causes_first
from splitbrain.harness.analysis.run_log import create_run_log
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.reports.rule_descriptions import RULE_DESCRIPTIONS, find_violated_rule

SECOND = 1_000_000_000


def history(text: str, workload: str = "register") -> list[dict[str, Any]]:
    """Operations one after the other: "w5@1 r5@2/b R5@3": n1 takes a write of 5, n2 reads key b, n3 reads once all has healed."""
    events = []
    for number, word in enumerate(text.split()):
        (told, _, node), key = word.partition("/")[0].partition("@"), word.partition("/")[2] or "a"
        value: Any = int(told[1:]) if told[0] == "w" else [int(each) for each in told[1:]]
        if workload == "register" and told[0] != "w":
            (value,) = value
        of = {"process": number, "workload": workload, "key": key, "final": told[0] == "R"}
        of["f"] = ("write" if workload == "register" else "append") if told[0] == "w" else "read"
        began = (number + 1) * SECOND
        events += [
            {**of, "type": "invoke", "t": began, "value": value if told[0] == "w" else None},
            {**of, "type": "ok", "t": began + SECOND // 2, "value": value, "node": f"n{node}"},
        ]
    return [{**event, "i": place} for place, event in enumerate(events)]


@pytest.mark.parametrize(
    "workload, told, signatures",
    [
        ("register", "w1@1 w2@1 r1@2 r1@3 R2@1 R2@2", {"stale-read/follower"}),
        ("register", "w1@1 w2@1 r1@2 r1@2 r1@3 r1@1 R2@1 R2@2", {"stale-read/follower", "stale-read/leader"}),
        ("register", "w1@1 w2@1 r1@2 r1@3 R1@2 R1@3", {"lost-update"}),
        ("append", "w1@1 r@2 w2@1/b w3@1/b r3@1/b R1@1 R1@2 R3@1/b R3@2/b", {"stale-read/follower", "lost-update"}),
        ("register", "w1@1 w2@1 r1@2 w1@1/b r7@1/b R2@1 R2@2", {"stale-read/follower", "value-from-nowhere"}),
    ],
)
def test_a_known_cause_hides_no_other(workload: str, told: str, signatures: set[str]) -> None:
    log = create_run_log(Plan(workloads=(workload,), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.elections, log.completed = history(told, workload), [(-SECOND, "n1", 1)], True
    judgement = analyze_run(log)
    assert set(violation_signatures(judgement.findings)) == signatures
    told_of = [each for each in judgement.findings if each.outcome == "violation"]
    assert len({each.evidence for each in told_of}) == len(told_of) == len(signatures)


@pytest.mark.parametrize(
    "heard, part", [(2.4, "leader"), (2.6, "new-leader"), (3.2, "new-leader"), (3.9, "new-leader"), (4.1, "follower")]
)
def test_a_node_that_is_being_elected_is_called_neither_follower_nor_healthy_leader(heard: float, part: str) -> None:
    """It answers from 3 to 3.5 s."""
    log = create_run_log(Plan(workloads=("register",), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.completed = history("w1@1 w2@1 r1@2 R2@1 R2@2"), True
    log.elections = [(-SECOND, "n1", 1), (round(heard * SECOND), "n2", 2)]
    assert violation_signatures(analyze_run(log).findings) == (f"stale-read/{part}",)


@pytest.mark.parametrize("promise", ["sequential", "sessions", "stale reads"])
def test_a_promise_that_allows_old_answers_hides_no_invented_one(promise: str) -> None:
    """Whichever of two objects breaks first."""
    for told in ("w1@1 w2@1 r1@2 r7@1/b", "r7@1/b w1@1 w2@1 r1@2"):
        verdict = check_workload_history("register", history(told), promise, check)
        assert (verdict.verdict, verdict.rule, verdict.key) == ("invalid", "value-from-nowhere", "b")


def test_the_worst_of_several_workloads_comes_first_whichever_is_named_first() -> None:
    """A stale read of a register, then a lost append: the order of the workloads plays no part."""
    stale, lost = history("w1@1 w2@1 r1@2 R2@1 R2@2"), history("w1@1/l w2@1/l r1@2/l R1@1/l R1@2/l", "append")
    events = [*stale, *({**event, "process": event["process"] + 100, "i": event["i"] + 1000} for event in lost)]
    for workloads in (("register", "append"), ("append", "register")):
        log = create_run_log(Plan(workloads=workloads, system="my_store.py", nodes=3, faults=()), ())
        log.history, log.elections, log.completed = events, [(-SECOND, "n1", 1)], True
        findings = analyze_run(log).findings
        first, second, *_ = sort_root_causes_first(findings)
        assert (first.rule, first.subject, second.rule) == ("lost-update", "append", "stale-read")
        assert violation_signatures(findings) == ("lost-update", "stale-read/follower")
        assert "which shows a lost update" in first.evidence
        assert find_violated_rule(findings) == RULE_DESCRIPTIONS["done-stays-done"]


def test_transactions_that_replace_the_same_version_lose_nothing_that_was_acknowledged() -> None:
    """Elle calls that a lost update, as others call the loss of data."""
    events: list[dict[str, Any]] = []
    for process, element in ((1, 5), (2, 6)):
        about = {"process": process, "workload": "txn-list-append", "f": "txn", "key": "txn", "t": process}
        events.append({**about, "type": "invoke", "value": [["r", "x", None], ["append", "x", element]]})
    events += [
        {**each, "type": "ok", "t": SECOND, "node": "n1", "value": [["r", "x", []], each["value"][1]]}
        for each in events
    ]
    last = {"process": 3, "workload": "txn-list-append", "f": "txn", "key": "txn", "final": True, "t": 2 * SECOND}
    events += [
        {**last, "type": "invoke", "value": [["r", "x", None]]},
        {**last, "type": "ok", "t": 3 * SECOND, "node": "n2", "value": [["r", "x", [5, 6]]]},
    ]
    log = create_run_log(Plan(workloads=("txn-list-append",), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.completed = [{**event, "i": place} for place, event in enumerate(events)], True
    findings = analyze_run(log).findings
    assert violation_signatures(findings) == ("missed-update",)
    assert find_violated_rule(findings) is RULE_DESCRIPTIONS["isolated"]


def test_of_several_workloads_the_first_to_go_wrong_is_told_first() -> None:
    early, late = history("w1@1 w2@1 r1@2 r1@3 R2@1 R2@2", "append"), history("w1@1 w2@1 r1@2 R2@1 R2@2")
    events = [*early, *({**each, "t": each["t"] + 60 * SECOND, "process": each["process"] + 50} for each in late)]
    log = create_run_log(Plan(workloads=("register", "append"), system="my_store.py", nodes=3, faults=()), ())
    log.history, log.completed = [{**event, "i": place} for place, event in enumerate(events)], True
    assert [each.subject for each in sort_root_causes_first(analyze_run(log).findings)][:2] == ["append", "register"]
