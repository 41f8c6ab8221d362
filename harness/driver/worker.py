"""Turns an operation into a request, and classifies the outcome as ok, fail or info.

An update is `fail` only if it certainly did not happen. If it may have happened, it is `info`, and the worker continues
as a new process, as in Jepsen.

A worker submits each operation once. The client code below it may retry the request, always with the same idempotency
key. All of those attempts count as one operation.

No other module decides what a response or an error means. `harness/adapter_check/cluster_test_fixture.py` uses this
module too.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.cluster import Completion, OperationAttempt, OperationRequest
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op


class Worker:
    """One logical client, like a Jepsen worker. It runs one operation at a time."""

    def __init__(self, number: int, concurrency: int) -> None:
        self.number = number
        self.process = number
        self.open_op: Op | None = None
        self.last_completed: Op | None = None
        self.op_id = ""
        self._concurrency = concurrency
        self._operation_count = 0

    def begin_operation(self, op: Op) -> Op:
        """Records that this worker is now running `op`. Returns a copy of `op` with the worker's Jepsen process id."""
        assert self.open_op is None, "a worker has one operation at a time"
        self._operation_count += 1
        self.op_id = f"c{self.number}-{self._operation_count}"
        self.open_op = msgspec.structs.replace(op, process=self.process)
        return self.open_op

    def end_operation(self, completed: Op, *, session_lost: bool = False) -> None:
        """Marks the worker as idle. In two cases, the worker also gets a new Jepsen process id.

        - The result is `info`, so the operation may still be running.
        - The client has lost its session with the store. Guarantees such as read-your-writes hold only within a
          session.
        """
        self.open_op = None
        self.last_completed = completed
        if completed.type == "info" or session_lost:
            self.process += self._concurrency


def build_request(worker: Worker, preferred_node: str, deadline_ns: int, attempt_timeout_ns: int) -> OperationRequest:
    """Builds the request to the cluster for the operation that the worker has just begun."""
    op = worker.open_op
    assert op is not None, "begin_operation must be called first"
    workload = WORKLOADS[op.workload]
    if op.f not in {*workload.kinds, workload.final}:
        raise ValueError(
            f"workload {op.workload!r} generated {op.f!r}, which is not among its `kinds`: {', '.join(workload.kinds)}"
        )
    return OperationRequest(
        worker=worker.number,
        op=worker.op_id,
        f=workload.asked(op.f),
        key=op.key,
        value=op.value,
        preferred_node=preferred_node,
        deadline_ns=deadline_ns,
        attempt_timeout_ns=attempt_timeout_ns,
        keys_hold_lists=workload.keys_hold_lists,
        passes_values=workload.invariants is not None,
        is_declared_read=op.f in workload.reads,
    )


def classify_completion(op: Op, completion: Completion) -> tuple[Op, list[Any] | None]:
    """Decides whether an operation is ok, fail or info. Returns the completed op, and its error as `[code, detail]`.

    - A response that lacks a required value counts as no response. Its error is `unreadable`.
    - If any attempt succeeded, the operation is ok. Earlier attempts had the same idempotency key.
    - A read without a result is fail, because a read changes nothing.
    - An update is fail only if *every* attempt certainly had no effect. Otherwise it is info, even if the last attempt
      was rejected.
    """
    attempts = [_discard_malformed_response(op, attempt) for attempt in completion.attempts]
    for attempt in attempts:
        if attempt.succeeded:
            value = attempt.body["value"] if op.f in WORKLOADS[op.workload].returns_value else op.value
            return msgspec.structs.replace(op, type="ok", value=value), None
    if not attempts:
        return msgspec.structs.replace(op, type="fail", error="not-sent"), ["not-sent", "no attempt could be made"]
    last = attempts[-1]
    indeterminate = [attempt for attempt in attempts if not _certainly_had_no_effect(attempt)]
    if WORKLOADS[op.workload].is_read(op.f, op.value) or not indeterminate:
        type_, code = "fail", last.error
    elif _certainly_had_no_effect(last):
        # The last attempt to send this update had no effect, but an earlier attempt may have taken effect. So the
        # result is `info`.
        type_, code = "info", indeterminate[0].error
    else:
        type_, code = "info", last.error
    return msgspec.structs.replace(op, type=type_, error=code), [code, _error_detail(code, last)]


def _discard_malformed_response(op: Op, attempt: OperationAttempt) -> OperationAttempt:
    """Treats a response that lacks a required value, such as the result of a read, as if it had never arrived.

    Returns an attempt with the error `unreadable` in that case, and otherwise `attempt` itself.
    """
    if attempt.succeeded and op.f in WORKLOADS[op.workload].returns_value:
        required_key = "value"
    elif attempt.error == "cas-mismatch":
        required_key = "actual"
    else:
        return attempt
    if isinstance(attempt.body, dict) and required_key in attempt.body:
        return attempt
    return OperationAttempt(attempt.node, error="unreadable")


def _certainly_had_no_effect(attempt: OperationAttempt) -> bool:
    """Returns True only if the attempt certainly has not taken effect, and never will.

    | observation | meaning |
    |---|---|
    | the connection was refused before anything was sent | no effect |
    | an error response that is `definite`, such as a redirect, no-leader or cas-mismatch | no effect |
    | any other error response, such as timeout or unknown-session | unknown |
    | no response: a timeout, a broken connection, or an unreadable response | unknown |
    """
    if attempt.has_response:
        return attempt.definite
    return not attempt.sent


def _error_detail(code: str, attempt: OperationAttempt) -> Any:
    """Returns the detail that the history stores next to an error code.

    This is usually a message. For a failed compare-and-set, it is the value that the key really held.
    """
    if code == "cas-mismatch":
        return attempt.body["actual"]
    if not attempt.has_response:
        return f"{attempt.node}: {attempt.error}"
    body = attempt.body if isinstance(attempt.body, dict) else {}
    if message := body.get("message"):  # Only the built-in store's own errors have a message.
        return f"{attempt.node} responded {attempt.status} {attempt.error}: {message}"
    # Otherwise `attempt.status` may merely encode the outcome, for a store that need not speak HTTP at all.
    if http_status := body.get("answered"):
        return f"{attempt.node} responded {http_status} {attempt.error}"
    return f"{attempt.node} responded {attempt.error}"
