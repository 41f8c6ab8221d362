"""What a store is accused of, by what it promises."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checker import check
from splitbrain.harness.adapters.consistency_levels import parse_consistency_model
from splitbrain.harness.analysis.consistency import check_workload_history

WEAKER = ("sequential", "sessions", "stale reads")


def history(text: str) -> list[dict[str, Any]]:
    """Operations one after the other: "1w5 2r5 2R5": process 1 writes 5, process 2 reads it, and once more after all has healed."""
    events = []
    for number, word in enumerate(text.split()):
        asked = {
            "process": int(word[0]),
            "workload": "register",
            "f": "write" if word[1] == "w" else "read",
            "key": "r1",
            "value": int(word[2:]) if word[1] == "w" else None,
            "final": word[1] == "R",
        }
        answered = {**asked, "value": int(word[2:])}
        events += [{**asked, "type": "invoke", "t": 10 * number}, {**answered, "type": "ok", "t": 10 * number + 5}]
    return [{**event, "i": place} for place, event in enumerate(events)]


@pytest.mark.parametrize(
    "told, keep",
    [
        ("1w5 1w6 2r5 2r6 2R6", {"linearizable": False, **dict.fromkeys(WEAKER, True)}),
        ("1w5 1w6 2r6 2r5 2R6", {"sequential": False, "sessions": False, "stale reads": True}),
        ("1w5 1w6 1r5 2R6", {"sequential": False, "sessions": False, "stale reads": True}),
        ("1w5 1w6 2R5", {"sequential": False, "sessions": True, "stale reads": False}),
        ("1w5 1w6 2r6 2R6", {"linearizable": True, **dict.fromkeys(WEAKER, True)}),
    ],
)
def test_nobody_is_accused_of_a_promise_that_was_never_made(told: str, keep: dict[str, bool]) -> None:
    verdicts = {promise: check_workload_history("register", history(told), promise, check).verdict for promise in keep}
    assert verdicts == {promise: "valid" if kept else "invalid" for promise, kept in keep.items()}


def test_whatever_a_read_is_called_it_may_be_old_if_the_store_promises_no_more() -> None:
    events = [
        {
            **event,
            "workload": "strings",
            "f": {"write": "put", "read": "get"}[event["f"]],
            "value": event["value"] and f"v{event['value']}",
        }
        for event in history("1w5 1w6 2r5 2R6")
    ]
    for promise, verdict in (("linearizable", "invalid"), ("stale reads", "valid")):
        assert check_workload_history("strings", events, promise, check).verdict == verdict


def test_an_early_transaction_that_changes_nothing_is_a_read() -> None:
    steps = [
        (1, [["append", "t1", 1]], [["append", "t1", 1]], False),
        (2, [["r", "t1", None]], [["r", "t1", []]], False),
        (2, [["r", "t1", None]], [["r", "t1", [1]]], True),
    ]
    events = []
    for number, (process, asked, answered, final) in enumerate(steps):
        of = {"process": process, "workload": "txn-list-append", "f": "txn", "key": "txn", "final": final}
        events += [
            {**of, "type": "invoke", "value": asked, "t": 10 * number, "i": 2 * number},
            {**of, "type": "ok", "value": answered, "t": 10 * number + 5, "i": 2 * number + 1},
        ]
    for promise, verdict in (("linearizable", "invalid"), ("stale reads", "valid")):
        assert check_workload_history("txn-list-append", events, promise, check).verdict == verdict


def test_a_broken_session_guarantee_is_shown_without_what_sessions_allow() -> None:
    """Another client's old read breaks first, and is no mistake here: the two reads that contradict each other are marked."""
    verdict = check_workload_history("register", history("1w5 1w6 3r5 2r6 2r5"), "sessions", check)
    assert (verdict.verdict, verdict.rule) == ("invalid", "monotonic-reads")
    assert "process 2" in verdict.explanation
    assert "process 3" not in verdict.explanation
    assert [(op["process"], op["result"]) for op in verdict.core] == [(2, 6), (2, 5)]
    assert verdict.first_impossible == verdict.core[-1]
    assert verdict.key == "r1"


def transactions(text: str, workload: str = "txn-list-append") -> list[dict[str, Any]]:
    """Transactions: "1+:a1,rb= 2+:b1,ra= ; 3F:ra=1": 1 adds 1 to a and finds b empty while 2 does the opposite; then 3 reads a as [1], in the end."""
    events: list[dict[str, Any]] = []
    of_lists = "list" in workload
    for together in text.split(" ; "):
        answers = []
        for word in together.split():
            steps: list[list[Any]] = []
            for step in word.partition(":")[2].split(","):
                key, reads, value = step.partition("=")
                read = [int(each) for each in value] if of_lists else int(value) if value else None
                steps.append(["r", key[1], read] if reads else ["append" if of_lists else "w", key[0], int(key[1:])])
            about = {"process": int(word[0]), "workload": workload, "f": "txn", "key": "txn", "final": word[1] == "F"}
            asked = [[what, key, None if what == "r" else value] for what, key, value in steps]
            events.append({**about, "type": "invoke", "value": asked})
            answers.append({**about, "type": "ok", "value": steps})
        events += answers
    return [{**event, "i": place, "t": place} for place, event in enumerate(events)]


LEVELS = ("linearizable", "strong-snapshot-isolation", "serializable", "snapshot-isolation", "read-committed")
SKEW, OLD, LOST, FRACTURED = (
    "1+:a1,rb= 2+:b1,ra= ; 3F:ra=1,rb=1",
    "1+:a1 ; 2+:ra= ; 3F:ra=1",
    "1+:a1 ; 2+:a2 ; 3F:ra=2",
    "1+:a1,b1 2+:ra=1,rb= ; 3F:ra=1,rb=1",
)


@pytest.mark.parametrize("workload", ["txn-list-append", "txn-rw-register"])
@pytest.mark.parametrize(
    "told, kept",
    [(SKEW, "01011"), (OLD, "00111"), (FRACTURED, "00001"), ("1+:a1 ; 2+:ra=1 ; 3F:ra=1", "11111")],
)
def test_transactions_are_judged_by_the_level_that_the_store_promises(told: str, kept: str, workload: str) -> None:
    found = {
        each: check_workload_history(workload, transactions(told, workload), each, check).verdict for each in LEVELS
    }
    assert found == {each: "valid" if holds == "1" else "invalid" for each, holds in zip(LEVELS, kept, strict=True)}


def test_no_level_excuses_the_loss_of_an_acknowledged_transaction() -> None:
    for level in LEVELS:
        assert check_workload_history("txn-list-append", transactions(LOST), level, check).verdict == "invalid"


def test_where_both_sides_of_a_partition_answer_either_of_two_values_may_last() -> None:
    for text, weaker, available in (
        ("1+:a1 ; 2+:a2 ; 3F:ra=1 ; 4F:ra=1", "invalid", "valid"),
        ("1+:a1 ; 2+:a2 ; 3F:ra=1 ; 4F:ra=2", "invalid", "invalid"),  # but the same at all nodes
        ("1+:a1 ; 2+:b2 ; 3F:ra= ; 4F:ra=", "invalid", "invalid"),
    ):
        told = transactions(text, "txn-rw-register")
        for asked, expected in (("read committed", weaker), ("totally available read committed", available)):
            assert (
                check_workload_history("txn-rw-register", told, parse_consistency_model(asked), check).verdict
                == expected
            ), text


def test_a_verdict_names_the_level_that_is_broken_and_what_may_still_hold() -> None:
    told = check_workload_history("txn-list-append", transactions(FRACTURED), "snapshot-isolation", check).explanation
    assert told.startswith("Not snapshot-isolation: G-single (1); it may still be ")
    allowed = check_workload_history("txn-list-append", transactions(SKEW), "snapshot-isolation", check).warnings
    assert any("anomalies that it allows: G2-item" in each for each in allowed)


@pytest.mark.parametrize(
    "level, stale, lost",
    [
        ("strong-snapshot-isolation", "invalid", "invalid"),
        ("strong-session-serializable", "valid", "invalid"),
        ("serializable", "valid", "invalid"),
        ("read-committed", "valid", "invalid"),
    ],
)
def test_an_operation_on_one_object_is_a_transaction_of_one_step(level: str, stale: str, lost: str) -> None:
    for told, expected in (("1w5 1w6 2r5 2R6", stale), ("1w5 1w6 2R5", lost)):
        assert check_workload_history("register", history(told), level, check).verdict == expected


def test_a_bank_whose_total_changes_is_wrong_also_where_reads_may_be_old() -> None:
    balances = {f"account-{number}": 100 for number in range(5)}
    about = {"process": 1, "workload": "bank", "f": "read", "key": "bank1"}
    for change, expected in ((0, "valid"), (-30, "invalid")):
        read = {**balances, "account-0": 100 + change}
        told = [{**about, "type": "invoke", "value": None, "t": 0}, {**about, "type": "ok", "value": read, "t": 1}]
        assert check_workload_history("bank", told, "snapshot-isolation", check).verdict == expected
