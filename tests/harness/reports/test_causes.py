"""What led to a wrong answer is said if the record proves it, and only then."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.violation_causes import explain_violation_causes
from tests.support.harness.black_box_run import OperationSpec, isolation_of, write_black_box_run

STALE: list[OperationSpec] = [
    (1.0, 1.01, "write", 1, 1, "n1"),
    (3.0, 3.01, "write", 2, 2, "n2"),
    (3.1, 3.11, "read", None, 1, "n1"),
    (3.2, 3.21, "read", None, 2, "n2"),
]
LOST: list[OperationSpec] = [
    (1.0, 1.01, "write", 1, 1, "n1"),
    (2.0, 2.01, "write", 2, 2, "n1"),
    (5.0, 5.01, "read", None, 1, "n2"),
    (5.1, 5.11, "read", None, 1, "n3"),
]


def told(folder: Path, operations: list[OperationSpec], **more: Any) -> list[str]:
    return explain_violation_causes(read_run(write_black_box_run(folder / "run", operations, **more)))


def test_a_deposed_leader_that_was_cut_off_is_named_with_both(tmp_path: Path) -> None:
    cut = ("partition", "isolate-leader", isolation_of("n1"), 2.0, 4.0)
    assert told(tmp_path, STALE, faults=[cut], leaders=[(0, "n1"), (2.5, "n2")]) == [
        "n1 had been deposed at least 0.61 s before: n2 led at 2.500 s.",
        "n1 was cut off from n2 and n3, and still answered.",
    ]


@pytest.mark.parametrize(
    "kind, start, end", [("isolate-leader", 3.105, 4.0), ("isolate-leader", 2.0, 3.105), ("clients-cut", 2.0, 4.0), ("flapping", 2.0, 4.0)]
)  # fmt: skip
def test_a_node_that_may_have_heard_the_others_is_not_said_to_be_cut_off(
    tmp_path: Path, kind: str, start: float, end: float
) -> None:
    found = told(tmp_path, STALE, faults=[("partition", kind, isolation_of("n1"), start, end)])
    assert found == ["n1 answered without write 2, which n2 had acknowledged 90 ms before the request."]


def test_a_node_that_has_just_started_again_is_named_with_the_reason(tmp_path: Path) -> None:
    found = told(tmp_path, STALE, faults=[("power", "power", {"nodes": ["n1"]}, 1.5, 2.8)])
    assert found == ["n1 had started again 0.31 s before, after a power cut."]


def test_an_update_that_was_acknowledged_behind_a_cut_is_named_with_the_new_leader(tmp_path: Path) -> None:
    cut = ("partition", "isolate-leader", isolation_of("n1"), 1.9, 4.0)
    assert told(tmp_path, LOST, faults=[cut], leaders=[(0, "n1"), (3.01, "n2")]) == [
        "n1 was cut off from n2 and n3, and still acknowledged write 2.",
        "n2 replaced it as leader 1.00 s after that.",
    ]


def test_an_update_that_was_lost_with_the_power_names_the_power_cut(tmp_path: Path) -> None:
    found = told(tmp_path, LOST, faults=[("power", "power", {"nodes": ["n1", "n2", "n3"]}, 2.5, 3.5)])
    assert found == ["n1 lost power 0.49 s after it had acknowledged write 2."]


def test_a_node_that_stood_still_in_the_middle_of_an_update_is_named(tmp_path: Path) -> None:
    slow: list[OperationSpec] = [LOST[0], (2.0, 4.0, "write", 2, 2, "n1"), *LOST[2:]]
    found = told(tmp_path, slow, faults=[("pause", "pause", {"nodes": ["n1"]}, 2.5, 3.5)])
    assert found == ["n1 stood still from 2.500 to 3.500 s, in the middle of write 2, and then acknowledged it."]


def test_a_newer_value_that_only_another_node_has_shown_is_named(tmp_path: Path) -> None:
    unsure: list[OperationSpec] = [
        STALE[0],
        (3.0, None, "write", 2, None, "n2"),
        (3.05, 3.06, "read", None, 2, "n2"),
        STALE[2],
    ]
    restarted = ("kill", "kill", {"nodes": ["n1"]}, 1.5, 2.8)  # before anybody wrote that
    found = told(tmp_path, unsure, faults=[restarted])
    assert found == ["n2 had answered 2 40 ms before the request: n2 was too early, or n1 too late."]


def test_no_node_is_said_to_be_deposed_that_was_seen_to_lead_again_just_then(tmp_path: Path) -> None:
    found = told(tmp_path, STALE, leaders=[(0, "n1"), (2.5, "n2"), (3.15, "n1")])
    assert found == ["n1 answered without write 2, which n2 had acknowledged 90 ms before the request."]


@pytest.mark.parametrize(
    "model, operations, says",
    [
        # It replaced 1, so it knew that.
        ("register", [*LOST[:1], (2.0, None, "write", 2, None, "n2"), (3.0, 3.01, "read", None, 2, "n2"), (3.1, 3.2, "cas", [1, 3], None, "n3")], ["n2 had answered 2 90 ms before the request: n2 was too early, or n3 too late."]),
        # n1 itself has answered the newer value, and n2 the same as now.
        ("register", [(1.0, None, "write", 1, None, "n3"), (1.0, None, "write", 2, None, "n3"), (2.0, 2.1, "read", None, 1, "n2"), (3.0, 3.1, "read", None, 2, "n1"), (4.0, 4.1, "read", None, 1, "n1")], []),
        # A sum or an element that comes out twice says nothing of what is missing.
        ("counter", [(1.0, 1.1, "add", 5, None, "n3"), (2.0, 2.1, "read", None, 7, "n1")], []),
        ("queue", [(1.0, 1.1, "enqueue", 5, None, "n3"), (2.0, 2.1, "dequeue", None, 5, "n2"), (3.0, 3.1, "dequeue", None, 5, "n1")], []),
    ],
)  # fmt: skip
def test_no_node_is_said_to_lack_what_its_answer_may_know(
    tmp_path: Path, model: str, operations: list[OperationSpec], says: list[str]
) -> None:
    assert told(tmp_path, operations, model=model) == says


def test_where_nothing_is_known_nothing_is_said(tmp_path: Path) -> None:
    assert told(tmp_path, LOST) == []


def test_the_line_that_names_the_value_is_quoted(tmp_path: Path) -> None:
    logs = {
        "n1": [
            (3.0, "heartbeat 7"),
            (3.105, "heartbeat 8"),
            (3.15, 'applied {"x": 2}'),
            (3.2, 'applied {"x": 2} again'),
        ],
        "n2": [(3.0, 'applied {"x": 2}')],
    }
    assert told(tmp_path, STALE, logs=logs)[1:] == ['n1 logged, 40 ms after this answer: “applied {"x": 2}”']


def test_trouble_that_a_node_logs_is_quoted_unless_it_logs_that_all_the_time(tmp_path: Path) -> None:
    noise = [(1 + number / 10, f"warning: request {number} took long") for number in range(30)]
    lost = "2026-12-23  0:57:33 0 [Warning] lost contact with n2"
    logs = {"n1": sorted([*noise, (2.5, lost), (3.5, "error: much later")])}
    assert told(tmp_path, STALE, logs=logs)[1:] == [f"n1 logged, 0.61 s before this answer: “{lost}”"]


def test_what_a_node_logged_before_the_run_is_not_quoted(tmp_path: Path) -> None:
    early: list[OperationSpec] = [
        (0.1, 0.11, "write", 1, 1, "n1"),
        (0.3, 0.31, "write", 2, 2, "n2"),
        (0.4, 0.41, "read", None, 1, "n1"),
    ]
    (only,) = told(tmp_path, early, logs={"n1": [(-0.2, "listening at 7000")]})
    assert only.startswith("n1 answered without write 2")


def test_transactions_that_have_no_order_are_told_by_their_reasons(tmp_path: Path) -> None:
    skew: list[OperationSpec] = [
        (1.0, 1.2, "txn", [["r", "a", None], ["append", "b", 1]], [["r", "a", []], ["append", "b", 1]], "n1"),
        (1.1, 1.3, "txn", [["r", "b", None], ["append", "a", 2]], [["r", "b", []], ["append", "a", 2]], "n2"),
        (2.0, 2.1, "txn", [["r", "a", None], ["r", "b", None]], [["r", "a", [2]], ["r", "b", [1]]], "n3"),
    ]
    (order,) = told(tmp_path, skew, model="list-append", key="txn")
    assert order.startswith("These transactions have no order: T1 did not observe ")
    assert "; T2 did not observe " in order
