"""The one table of errors: only what certainly did not happen is a fail."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapters.builtin.requests import REQUESTS, answer_of
from splitbrain.harness.cluster import Attempt, Completion
from splitbrain.harness.driver.worker import Worker, completion_of, request_for
from splitbrain.workloads.append import APPEND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op

WRITE = Op("register", "write", "r1", 5, process=2)
READ = Op("register", "read", "r1", process=2)
CAS = Op("register", "cas", "r1", [1, 2], process=2)

OK = Attempt("n1", 200, body={"index": 4})
REDIRECT = Attempt("n2", 307, "not-leader", definite=True, body={"message": "n1 leads"})
NO_LEADER = Attempt("n2", 503, "no-leader", definite=True)
MISMATCH = Attempt("n1", 409, "cas-mismatch", definite=True, body={"actual": 9})
NODE_TIMEOUT = Attempt("n1", 504, "timeout", definite=False)
NODE_SAYS_NO = Attempt("n1", 504, "timeout", definite=True)
UNKNOWN_SESSION = Attempt("n1", 409, "unknown-session", definite=False)
SILENCE = Attempt("n3", error="timeout")
BROKEN = Attempt("n3", error="broken")
REFUSED = Attempt("n3", error="connect-failed", sent=False)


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
def test_what_attempts_come_to(op: Op, attempts: tuple[Attempt, ...], type_: str, error: str) -> None:
    done, why = completion_of(op, Completion(2, "c2-1", attempts))
    assert (done.type, done.error) == (type_, error)
    assert bool(why) == (type_ != "ok")


def test_a_read_tells_what_it_saw() -> None:
    for value in (7, None):
        done, _ = completion_of(READ, Completion(2, "c2-1", (Attempt("n1", 200, body={"value": value}),)))
        assert (done.type, done.value) == ("ok", value)
    done, _ = completion_of(READ, Completion(2, "c2-1", (Attempt("n1", 404, "unknown-path", definite=True),)))
    assert done.type == "fail"


@pytest.mark.parametrize(
    "op, attempt, type_",
    [
        (READ, Attempt("n1", 200, body={}), "fail"),
        (READ, Attempt("n1", 200, body=[7]), "fail"),
        (CAS, Attempt("n1", 409, "cas-mismatch", definite=True, body={"code": "cas-mismatch"}), "info"),
        (CAS, Attempt("n1", 409, "cas-mismatch", definite=True), "info"),
    ],
)
def test_an_answer_without_what_it_must_tell_is_none(op: Op, attempt: Attempt, type_: str) -> None:
    """A store under test may leave out anything; that must neither end the run nor be taken for a value."""
    done, why = completion_of(op, Completion(2, "c2-1", (attempt,)))
    assert (done.type, done.error, why) == (type_, "unreadable", ["unreadable", "n1: unreadable"])


def test_after_info_the_worker_goes_on_as_a_new_process() -> None:
    """`info` is unknown: its process never appears again (the worker goes on as `process + concurrency`)."""
    worker = Worker(2, 10)
    asked = worker.begin(WRITE)
    assert asked.process == 2
    worker.end(completion_of(asked, Completion(2, worker.op_id, (SILENCE,)))[0])
    assert worker.begin(WRITE).process == 12


def test_after_ok_or_fail_the_process_stays_and_operation_ids_never_repeat() -> None:
    worker = Worker(0, 10)
    seen = set()
    for attempt in (OK, REFUSED, OK):
        asked = worker.begin(WRITE)
        seen.add(request_for(worker, "", 1, 1).op)
        worker.end(completion_of(asked, Completion(0, worker.op_id, (attempt,)))[0])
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
        got = answer_of("n1", 200, b'{"succeeded": %s, "results": [], "index": 4}' % held)
        assert got.is_final("POST")
        assert (got.status, got.harmless) == (status, status == 409)


def test_an_operation_can_be_asked_under_another_name_and_read_as_usual(monkeypatch: pytest.MonkeyPatch) -> None:
    new = msgspec.structs.replace(APPEND, name="collect", kinds=("add", "read"), asked_as={"add": "append"})
    monkeypatch.setitem(WORKLOADS, "collect", new)
    worker = Worker(2, 10)
    worker.begin(Op("collect", "add", "s1", 5))
    assert request_for(worker, "", 1, 1).f == "append"
    answer = Attempt("n1", 200, body={"value": [5]})
    done, _ = completion_of(Op("collect", "read", "s1", process=2), Completion(2, "c2-2", (answer,)))
    assert (done.type, done.value) == ("ok", [5])


@pytest.mark.parametrize(
    "workload, f, answer",
    [("unique-ids", "generate", "n1-7"), ("txn-list-append", "txn", [["append", "t1", 4], ["r", "t1", [4]]])],
)
def test_of_identifiers_and_transactions_the_answer_is_what_counts(workload: str, f: str, answer: Any) -> None:
    asked = Op(workload, f, "x", [["append", "t1", 4], ["r", "t1", None]] if f == "txn" else None, process=2)
    done, _ = completion_of(asked, Completion(2, "c2-1", (Attempt("n1", 200, body={"value": answer}),)))
    assert (done.type, done.value) == ("ok", answer)
    lost, _ = completion_of(asked, Completion(2, "c2-1", (Attempt("n1", 200, body={}),)))
    assert (lost.type, lost.error) == ("info", "unreadable")


def test_an_operation_that_its_workload_does_not_list_is_named() -> None:
    worker = Worker(2, 10)
    worker.begin(Op("append", "add", "a1", 5))
    with pytest.raises(ValueError, match="workload 'append' asked 'add', which is not among its kinds: append, read"):
        request_for(worker, "", 1, 1)
