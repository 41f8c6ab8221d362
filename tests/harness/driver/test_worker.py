"""Tests the classification of operations: only an operation that certainly did not happen is a fail."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapters.builtin.operation_http_requests import REQUESTS, parse_response
from splitbrain.harness.cluster import Completion, OperationAttempt
from splitbrain.harness.driver.worker import Worker, build_request, classify_completion
from splitbrain.workloads.append import APPEND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op

WRITE = Op("register", "write", "r1", 5, process=2)
READ = Op("register", "read", "r1", process=2)
CAS = Op("register", "cas", "r1", [1, 2], process=2)

OK = OperationAttempt("n1", 200, body={"index": 4})
REDIRECT = OperationAttempt("n2", 307, "not-leader", definite=True, body={"message": "n1 leads"})
NO_LEADER = OperationAttempt("n2", 503, "no-leader", definite=True)
MISMATCH = OperationAttempt("n1", 409, "cas-mismatch", definite=True, body={"actual": 9})
NODE_TIMEOUT = OperationAttempt("n1", 504, "timeout", definite=False)
DEFINITE_TIMEOUT = OperationAttempt("n1", 504, "timeout", definite=True)
UNKNOWN_SESSION = OperationAttempt("n1", 409, "unknown-session", definite=False)
NO_RESPONSE = OperationAttempt("n3", error="timeout")
CONNECTION_BROKEN = OperationAttempt("n3", error="broken")
CONNECTION_REFUSED = OperationAttempt("n3", error="connect-failed", sent=False)


@pytest.mark.parametrize(
    "op, attempts, type_, error",
    [
        (WRITE, (OK,), "ok", ""),
        (WRITE, (REDIRECT, OK), "ok", ""),
        # The idempotency key makes the retry return the result of the first attempt.
        (WRITE, (NO_RESPONSE, OK), "ok", ""),
        (WRITE, (CONNECTION_REFUSED,), "fail", "connect-failed"),
        (WRITE, (NO_LEADER, CONNECTION_REFUSED), "fail", "connect-failed"),
        (WRITE, (NO_RESPONSE,), "info", "timeout"),
        (WRITE, (CONNECTION_BROKEN,), "info", "broken"),
        (WRITE, (NODE_TIMEOUT,), "info", "timeout"),
        # If the node is wrong about the failure, the checker finds the write in the history.
        (WRITE, (DEFINITE_TIMEOUT,), "fail", "timeout"),
        (WRITE, (UNKNOWN_SESSION,), "info", "unknown-session"),
        # A rejection of the last attempt does not undo the first attempt.
        (WRITE, (NO_RESPONSE, NO_LEADER), "info", "timeout"),
        (WRITE, (CONNECTION_BROKEN, CONNECTION_REFUSED, REDIRECT), "info", "broken"),
        (CAS, (MISMATCH,), "fail", "cas-mismatch"),
        (CAS, (NO_RESPONSE, MISMATCH), "info", "timeout"),
        # A read changes nothing, so it fails even without a response.
        (READ, (NO_RESPONSE,), "fail", "timeout"),
        (READ, (NODE_TIMEOUT, CONNECTION_BROKEN), "fail", "broken"),
        (WRITE, (), "fail", "not-sent"),
    ],
)
def test_attempts_are_classified_as_ok_fail_or_info(
    op: Op, attempts: tuple[OperationAttempt, ...], type_: str, error: str
) -> None:
    completed, error_details = classify_completion(op, Completion(2, "c2-1", attempts))
    assert (completed.type, completed.error) == (type_, error)
    assert bool(error_details) == (type_ != "ok")


def test_successful_read_carries_the_returned_value() -> None:
    for value in (7, None):
        completed, _ = classify_completion(
            READ, Completion(2, "c2-1", (OperationAttempt("n1", 200, body={"value": value}),))
        )
        assert (completed.type, completed.value) == ("ok", value)
    completed, _ = classify_completion(
        READ, Completion(2, "c2-1", (OperationAttempt("n1", 404, "unknown-path", definite=True),))
    )
    assert completed.type == "fail"


@pytest.mark.parametrize(
    "op, attempt, type_",
    [
        (READ, OperationAttempt("n1", 200, body={}), "fail"),
        (READ, OperationAttempt("n1", 200, body=[7]), "fail"),
        (CAS, OperationAttempt("n1", 409, "cas-mismatch", definite=True, body={"code": "cas-mismatch"}), "info"),
        (CAS, OperationAttempt("n1", 409, "cas-mismatch", definite=True), "info"),
    ],
)
def test_response_without_its_required_value_is_unreadable(op: Op, attempt: OperationAttempt, type_: str) -> None:
    """A buggy store may omit any field. That must neither end the run nor be mistaken for a value."""
    completed, error_details = classify_completion(op, Completion(2, "c2-1", (attempt,)))
    assert (completed.type, completed.error, error_details) == (type_, "unreadable", ["unreadable", "n1: unreadable"])


def test_worker_continues_as_a_new_process_after_info() -> None:
    """The old process never appears again. The worker continues as `process + concurrency`."""
    worker = Worker(2, 10)
    invoked = worker.begin_operation(WRITE)
    assert invoked.process == 2
    worker.end_operation(classify_completion(invoked, Completion(2, worker.op_id, (NO_RESPONSE,)))[0])
    assert worker.begin_operation(WRITE).process == 12


def test_process_is_kept_after_ok_or_fail_and_operation_ids_are_unique() -> None:
    worker = Worker(0, 10)
    op_ids = set()
    for attempt in (OK, CONNECTION_REFUSED, OK):
        invoked = worker.begin_operation(WRITE)
        op_ids.add(build_request(worker, "", 1, 1).op)
        worker.end_operation(classify_completion(invoked, Completion(0, worker.op_id, (attempt,)))[0])
    assert worker.process == 0
    assert len(op_ids) == 3


def test_pair_with_different_halves_is_read_as_a_list() -> None:
    for halves, expected in (((7, 7), 7), ((7, 8), [7, 8]), ((7,), [7]), ((), None)):
        read = REQUESTS["read-pair"]("p1", None)
        next(read)
        with pytest.raises(StopIteration) as end:
            read.send({"items": [{"key": f"p1.{index}", "value": value} for index, value in enumerate(halves)]})
        assert end.value.value == expected


def test_transaction_with_failed_conditions_is_a_definite_failure() -> None:
    for succeeded, status in ((b"true", 200), (b"false", 409)):
        response = parse_response("n1", 200, b'{"succeeded": %s, "results": [], "index": 4}' % succeeded)
        assert response.is_final("POST")
        assert (response.status, response.harmless) == (status, status == 409)


def test_workload_can_map_an_operation_to_another_request(monkeypatch: pytest.MonkeyPatch) -> None:
    workload = msgspec.structs.replace(APPEND, name="collect", kinds=("add", "read"), adapter_methods={"add": "append"})
    monkeypatch.setitem(WORKLOADS, "collect", workload)
    worker = Worker(2, 10)
    worker.begin_operation(Op("collect", "add", "s1", 5))
    assert build_request(worker, "", 1, 1).f == "append"
    response = OperationAttempt("n1", 200, body={"value": [5]})
    completed, _ = classify_completion(Op("collect", "read", "s1", process=2), Completion(2, "c2-2", (response,)))
    assert (completed.type, completed.value) == ("ok", [5])


@pytest.mark.parametrize(
    "workload, f, response",
    [("unique-ids", "generate", "n1-7"), ("txn-list-append", "txn", [["append", "t1", 4], ["r", "t1", [4]]])],
)
def test_result_of_generate_and_txn_comes_from_the_response(workload: str, f: str, response: Any) -> None:
    invoked = Op(workload, f, "x", [["append", "t1", 4], ["r", "t1", None]] if f == "txn" else None, process=2)
    completed, _ = classify_completion(
        invoked, Completion(2, "c2-1", (OperationAttempt("n1", 200, body={"value": response}),))
    )
    assert (completed.type, completed.value) == ("ok", response)
    unreadable, _ = classify_completion(invoked, Completion(2, "c2-1", (OperationAttempt("n1", 200, body={}),)))
    assert (unreadable.type, unreadable.error) == ("info", "unreadable")


def test_operation_that_its_workload_does_not_list_raises_value_error() -> None:
    worker = Worker(2, 10)
    worker.begin_operation(Op("append", "add", "a1", 5))
    with pytest.raises(
        ValueError, match="workload 'append' generated 'add', which is not among its `kinds`: append, read"
    ):
        build_request(worker, "", 1, 1)


@pytest.mark.parametrize(
    "body,detail",
    [
        ({}, "n1 responded conflict"),
        ({"answered": 0}, "n1 responded conflict"),
        ({"answered": 412}, "n1 responded 412 conflict"),
        ({"message": "try again"}, "n1 responded 409 conflict: try again"),
    ],
)
def test_history_names_only_an_http_status_that_the_store_sent(body: dict[str, Any], detail: str) -> None:
    attempt = OperationAttempt("n1", 409, "conflict", definite=True, body=body)
    assert classify_completion(WRITE, Completion(2, "c2-1", (attempt,)))[1] == ["conflict", detail]
