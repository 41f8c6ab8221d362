"""Tests that a cause of a violation is stated if the run's files prove it, and only then."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.reports.causes.explanation import explain_violation_causes
from splitbrain.harness.reports.run_loader import read_run
from tests.support.harness.black_box_run import STALE_READ_AT_N1, OperationSpec, isolation_of, write_black_box_run
from tests.support.harness.sample_run_folder import write_run_folder

LOST_WRITE_AT_N1: list[OperationSpec] = [
    (1.0, 1.01, "write", 1, 1, "n1"),
    (2.0, 2.01, "write", 2, 2, "n1"),
    (5.0, 5.01, "read", None, 1, "n2"),
    (5.1, 5.11, "read", None, 1, "n3"),
]
ONLY_THE_MISSING_WRITE = ["n1 responded without write 2, which n2 had acknowledged 90 ms before the request."]


def explain_causes_of(folder: Path, operations: list[OperationSpec], **run_options: Any) -> list[str]:
    return explain_violation_causes(read_run(write_black_box_run(folder / "run", operations, **run_options)))


def test_stale_read_at_isolated_old_leader_names_the_election_and_the_partition(tmp_path: Path) -> None:
    partition = ("partition", "isolate-leader", isolation_of("n1"), 2.0, 4.0)
    assert explain_causes_of(tmp_path, STALE_READ_AT_N1, faults=[partition], leaders=[(0, "n1"), (2.5, "n2")]) == [
        "n1 had been deposed at least 0.61 s before: n2 led at 2.500 s.",
        "n1 was cut off from n2 and n3, and still answered.",
    ]


@pytest.mark.parametrize(
    "kind, start, end",
    [("isolate-leader", 3.105, 4.0), ("isolate-leader", 2.0, 3.105), ("clients-cut", 2.0, 4.0), ("flapping", 2.0, 4.0)],
)
def test_partition_is_not_named_if_the_node_may_have_reached_its_peers(
    tmp_path: Path, kind: str, start: float, end: float
) -> None:
    partition = ("partition", kind, isolation_of("n1"), start, end)
    assert explain_causes_of(tmp_path, STALE_READ_AT_N1, faults=[partition]) == ONLY_THE_MISSING_WRITE


def test_stale_read_after_restart_names_the_restart_and_its_reason(tmp_path: Path) -> None:
    causes = explain_causes_of(tmp_path, STALE_READ_AT_N1, faults=[("power", "power", {"nodes": ["n1"]}, 1.5, 2.8)])
    assert causes == ["n1 had restarted 0.31 s earlier, after a power cut."]


def test_write_lost_behind_a_partition_names_the_partition_and_the_new_leader(tmp_path: Path) -> None:
    partition = ("partition", "isolate-leader", isolation_of("n1"), 1.9, 4.0)
    assert explain_causes_of(tmp_path, LOST_WRITE_AT_N1, faults=[partition], leaders=[(0, "n1"), (3.01, "n2")]) == [
        "n1 was cut off from n2 and n3, and still acknowledged write 2.",
        "n2 replaced it as leader 1.00 s after that.",
    ]


def test_write_lost_in_a_power_cut_names_the_power_cut(tmp_path: Path) -> None:
    power_cut = ("power", "power", {"nodes": ["n1", "n2", "n3"]}, 2.5, 3.5)
    causes = explain_causes_of(tmp_path, LOST_WRITE_AT_N1, faults=[power_cut])
    assert causes == ["n1 lost power 0.49 s after it had acknowledged write 2."]


def test_pause_during_a_lost_write_is_named(tmp_path: Path) -> None:
    operations: list[OperationSpec] = [LOST_WRITE_AT_N1[0], (2.0, 4.0, "write", 2, 2, "n1"), *LOST_WRITE_AT_N1[2:]]
    causes = explain_causes_of(tmp_path, operations, faults=[("pause", "pause", {"nodes": ["n1"]}, 2.5, 3.5)])
    assert causes == ["n1 was paused from 2.500 to 3.500 s, in the middle of write 2, and then acknowledged it."]


def test_unacknowledged_value_that_another_node_returned_blames_both_nodes(tmp_path: Path) -> None:
    operations: list[OperationSpec] = [
        STALE_READ_AT_N1[0],
        (3.0, None, "write", 2, None, "n2"),
        (3.05, 3.06, "read", None, 2, "n2"),
        STALE_READ_AT_N1[2],
    ]
    restart_before_the_write = ("kill", "kill", {"nodes": ["n1"]}, 1.5, 2.8)
    causes = explain_causes_of(tmp_path, operations, faults=[restart_before_the_write])
    assert causes == ["n2 had returned 2 40 ms before the request: n2 was too early, or n1 too late."]


def test_node_that_may_just_have_been_reelected_is_not_called_deposed(tmp_path: Path) -> None:
    causes = explain_causes_of(tmp_path, STALE_READ_AT_N1, leaders=[(0, "n1"), (2.5, "n2"), (3.15, "n1")])
    assert causes == ONLY_THE_MISSING_WRITE


@pytest.mark.parametrize(
    "model, operations, expected_causes",
    [
        pytest.param(
            "register",
            [
                LOST_WRITE_AT_N1[0],
                (2.0, None, "write", 2, None, "n2"),
                (3.0, 3.01, "read", None, 2, "n2"),
                (3.1, 3.2, "cas", [1, 3], None, "n3"),
            ],
            ["n2 had returned 2 90 ms before the request: n2 was too early, or n3 too late."],
            id="a cas has observed the value that it replaced",
        ),
        pytest.param(
            "register",
            [
                (1.0, None, "write", 1, None, "n3"),
                (1.0, None, "write", 2, None, "n3"),
                (2.0, 2.1, "read", None, 1, "n2"),
                (3.0, 3.1, "read", None, 2, "n1"),
                (4.0, 4.1, "read", None, 1, "n1"),
            ],
            [],
            id="only the same node returned a different value",
        ),
        pytest.param(
            "counter",
            [(1.0, 1.1, "add", 5, None, "n3"), (2.0, 2.1, "read", None, 7, "n1")],
            [],
            id="a sum does not reveal which increment is missing",
        ),
        pytest.param(
            "queue",
            [
                (1.0, 1.1, "enqueue", 5, None, "n3"),
                (2.0, 2.1, "dequeue", None, 5, "n2"),
                (3.0, 3.1, "dequeue", None, 5, "n1"),
            ],
            [],
            id="a duplicate dequeue does not prove that an update is missing",
        ),
    ],
)
def test_update_is_not_called_missing_if_the_response_may_include_it(
    tmp_path: Path, model: str, operations: list[OperationSpec], expected_causes: list[str]
) -> None:
    assert explain_causes_of(tmp_path, operations, model=model) == expected_causes


def test_lost_write_without_faults_or_leaders_has_no_causes(tmp_path: Path) -> None:
    assert explain_causes_of(tmp_path, LOST_WRITE_AT_N1) == []


def test_first_log_line_that_mentions_the_written_value_is_quoted(tmp_path: Path) -> None:
    logs = {
        "n1": [
            (3.0, "heartbeat 7"),
            (3.105, "heartbeat 8"),
            (3.15, 'applied {"x": 2}'),
            (3.2, 'applied {"x": 2} again'),
        ],
        "n2": [(3.0, 'applied {"x": 2}')],
    }
    causes = explain_causes_of(tmp_path, STALE_READ_AT_N1, logs=logs)
    assert causes[1:] == ['n1 logged, 40 ms after this response: “applied {"x": 2}”']


def test_rare_warning_is_quoted_in_preference_to_a_repeated_one(tmp_path: Path) -> None:
    repeated_warnings = [(1 + number / 10, f"warning: request {number} took long") for number in range(30)]
    rare_warning = "2026-12-23  0:57:33 0 [Warning] lost contact with n2"
    logs = {"n1": sorted([*repeated_warnings, (2.5, rare_warning), (3.5, "error: much later")])}
    causes = explain_causes_of(tmp_path, STALE_READ_AT_N1, logs=logs)
    assert causes[1:] == [f"n1 logged, 0.61 s before this response: “{rare_warning}”"]


def test_log_line_from_before_the_run_is_not_quoted(tmp_path: Path) -> None:
    operations: list[OperationSpec] = [
        (0.1, 0.11, "write", 1, 1, "n1"),
        (0.3, 0.31, "write", 2, 2, "n2"),
        (0.4, 0.41, "read", None, 1, "n1"),
    ]
    (cause,) = explain_causes_of(tmp_path, operations, logs={"n1": [(-0.2, "listening at 7000")]})
    assert cause.startswith("n1 responded without write 2")


def test_dependency_cycle_is_explained_by_its_edges(tmp_path: Path) -> None:
    write_skew: list[OperationSpec] = [
        (1.0, 1.2, "txn", [["r", "a", None], ["append", "b", 1]], [["r", "a", []], ["append", "b", 1]], "n1"),
        (1.1, 1.3, "txn", [["r", "b", None], ["append", "a", 2]], [["r", "b", []], ["append", "a", 2]], "n2"),
        (2.0, 2.1, "txn", [["r", "a", None], ["r", "b", None]], [["r", "a", [2]], ["r", "b", [1]]], "n3"),
    ]
    (cause,) = explain_causes_of(tmp_path, write_skew, model="list-append", key="txn")
    assert cause.startswith("These transactions have no order: T1 did not observe ")
    assert "; T2 did not observe " in cause


def test_raft_events_give_the_exact_time_at_which_the_leader_was_deposed(tmp_path: Path) -> None:
    assert explain_violation_causes(read_run(write_run_folder(tmp_path, violation=True))) == [
        "n3 had been deposed 0.52 s before: n5 was elected at 4.600 s.",
        "n3 was cut off from n1, n2, n4 and n5, and still answered.",
    ]


def test_step_down_during_an_acknowledged_write_is_named(tmp_path: Path) -> None:
    run = read_run(write_run_folder(tmp_path / "run", violation=True))
    assert run.invalid_verdict is not None
    write = next(op for op in run.operations if op.invocation.f == "write" and op.node == "n5")
    assert write.completion is not None
    run.invalid_verdict["core"].append({"invoke_index": write.invocation.i})
    causes_without_step_down = explain_violation_causes(run)
    run.cluster_events.append({"t": write.completion.t - 1, "node": "n5", "kind": "resigned"})
    (new_cause,) = (cause for cause in explain_violation_causes(run) if cause not in causes_without_step_down)
    assert new_cause.startswith("n5 was deposed at ")
    assert new_cause.endswith(f"in the middle of write {write.invocation.value}, and then acknowledged it.")
