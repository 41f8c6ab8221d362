"""The one table of errors: only what certainly did not happen is a fail."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapters.builtin.requests import REQUESTS, parse_response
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
NODE_SAYS_NO = OperationAttempt("n1", 504, "timeout", definite=True)
UNKNOWN_SESSION = OperationAttempt("n1", 409, "unknown-session", definite=False)
SILENCE = OperationAttempt("n3", error="timeout")
BROKEN = OperationAttempt("n3", error="broken")
REFUSED = OperationAttempt("n3", error="connect-failed", sent=False)


@pytest.mark.parametrize(
    "op, attempts, type_, error",
    [
        (WRITE, (OK,), "ok", ""),
        (WRITE, (REDIRECT, OK), "ok", ""),
        (WRITE, (SILENCE, OK), "ok", ""),  # the same key: the answer is that of the first application
        (WRITE, (REFUSED,), "fail", "connect-failed"),
        (WRITE, (NO_LEADER, REFUSED), "fail", "connect-failed"),
        (WRITE, (SILENCE,), "info", "timeout"),
        (WRITE, (BROKEN,), "info", "broken"),
        (WRITE, (NODE_TIMEOUT,), "info", "timeout"),
        (WRITE, (NODE_SAYS_NO,), "fail", "timeout"),  # if the node lies, the history will show it
        (WRITE, (UNKNOWN_SESSION,), "info", "unknown-session"),
        (WRITE, (SILENCE, NO_LEADER), "info", "timeout"),  # the last refusal does not undo the first attempt
        (WRITE, (BROKEN, REFUSED, REDIRECT), "info", "broken"),
        (CAS, (MISMATCH,), "fail", "cas-mismatch"),
        (CAS, (SILENCE, MISMATCH), "info", "timeout"),
        (READ, (SILENCE,), "fail", "timeout"),  # a read that nobody answered changed nothing
        (READ, (NODE_TIMEOUT, BROKEN), "fail", "broken"),
        (WRITE, (), "fail", "not-sent"),
    ],
)
def test_what_attempts_come_to(op: Op, attempts: tuple[OperationAttempt, ...], type_: str, error: str) -> None:
    done, why = classify_completion(op, Completion(2, "c2-1", attempts))
    assert (done.type, done.error) == (type_, error)
    assert bool(why) == (type_ != "ok")


def test_a_read_tells_what_it_saw() -> None:
    for value in (7, None):
        done, _ = classify_completion(
            READ, Completion(2, "c2-1", (OperationAttempt("n1", 200, body={"value": value}),))
        )
        assert (done.type, done.value) == ("ok", value)
    done, _ = classify_completion(
        READ, Completion(2, "c2-1", (OperationAttempt("n1", 404, "unknown-path", definite=True),))
    )
    assert done.type == "fail"


@pytest.mark.parametrize(
    "op, attempt, type_",
    [
        (READ, OperationAttempt("n1", 200, body={}), "fail"),
        (READ, OperationAttempt("n1", 200, body=[7]), "fail"),
        (CAS, OperationAttempt("n1", 409, "cas-mismatch", definite=True, body={"code": "cas-mismatch"}), "info"),
        (CAS, OperationAttempt("n1", 409, "cas-mismatch", definite=True), "info"),
    ],
)
def test_an_answer_without_what_it_must_tell_is_none(op: Op, attempt: OperationAttempt, type_: str) -> None:
    """A store under test may leave out anything; that must neither end the run nor be taken for a value."""
    done, why = classify_completion(op, Completion(2, "c2-1", (attempt,)))
    assert (done.type, done.error, why) == (type_, "unreadable", ["unreadable", "n1: unreadable"])


def test_after_info_the_worker_goes_on_as_a_new_process() -> None:
    """`info` is unknown: its process never appears again (the worker goes on as `process + concurrency`)."""
    worker = Worker(2, 10)
    asked = worker.begin_operation(WRITE)
    assert asked.process == 2
    worker.end_operation(classify_completion(asked, Completion(2, worker.op_id, (SILENCE,)))[0])
    assert worker.begin_operation(WRITE).process == 12


def test_after_ok_or_fail_the_process_stays_and_operation_ids_never_repeat() -> None:
    worker = Worker(0, 10)
    seen = set()
    for attempt in (OK, REFUSED, OK):
        asked = worker.begin_operation(WRITE)
        seen.add(build_request(worker, "", 1, 1).op)
        worker.end_operation(classify_completion(asked, Completion(0, worker.op_id, (attempt,)))[0])
    assert worker.process == 0
    assert len(seen) == 3


def test_of_a_pair_both_halves_are_read_and_halves_that_differ_are_a_value_that_nobody_wrote() -> None:
    for halves, found in (((7, 7), 7), ((7, 8), [7, 8]), ((7,), [7]), ((), None)):
        read = REQUESTS["read-pair"]("p1", None)
        next(read)
        with pytest.raises(StopIteration) as end:
            read.send({"items": [{"key": f"p1.{place}", "value": value} for place, value in enumerate(halves)]})
        assert end.value.value == found


def test_a_transaction_whose_conditions_did_not_hold_certainly_did_nothing() -> None:
    for held, status in ((b"true", 200), (b"false", 409)):
        got = parse_response("n1", 200, b'{"succeeded": %s, "results": [], "index": 4}' % held)
        assert got.is_final("POST")
        assert (got.status, got.harmless) == (status, status == 409)


def test_an_operation_can_be_asked_under_another_name_and_read_as_usual(monkeypatch: pytest.MonkeyPatch) -> None:
    new = msgspec.structs.replace(APPEND, name="collect", kinds=("add", "read"), asked_as={"add": "append"})
    monkeypatch.setitem(WORKLOADS, "collect", new)
    worker = Worker(2, 10)
    worker.begin_operation(Op("collect", "add", "s1", 5))
    assert build_request(worker, "", 1, 1).f == "append"
    answer = OperationAttempt("n1", 200, body={"value": [5]})
    done, _ = classify_completion(Op("collect", "read", "s1", process=2), Completion(2, "c2-2", (answer,)))
    assert (done.type, done.value) == ("ok", [5])


@pytest.mark.parametrize(
    "workload, f, answer",
    [("unique-ids", "generate", "n1-7"), ("txn-list-append", "txn", [["append", "t1", 4], ["r", "t1", [4]]])],
)
def test_of_identifiers_and_transactions_the_answer_is_what_counts(workload: str, f: str, answer: Any) -> None:
    asked = Op(workload, f, "x", [["append", "t1", 4], ["r", "t1", None]] if f == "txn" else None, process=2)
    done, _ = classify_completion(asked, Completion(2, "c2-1", (OperationAttempt("n1", 200, body={"value": answer}),)))
    assert (done.type, done.value) == ("ok", answer)
    lost, _ = classify_completion(asked, Completion(2, "c2-1", (OperationAttempt("n1", 200, body={}),)))
    assert (lost.type, lost.error) == ("info", "unreadable")


def test_an_operation_that_its_workload_does_not_list_is_named() -> None:
    worker = Worker(2, 10)
    worker.begin_operation(Op("append", "add", "a1", 5))
    with pytest.raises(ValueError, match="workload 'append' asked 'add', which is not among its kinds: append, read"):
        build_request(worker, "", 1, 1)
