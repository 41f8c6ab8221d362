"""A worker: turns an operation into a request and its answer into ok, fail or info.

The table of what an answer means is here; `harness/adapter_check/fixture.py` follows it. An update is `fail` only if it certainly did not happen; if it may have
happened it is `info`, and the worker continues as a new process (Jepsen's rule). Workers never retry: the
cluster's clients make attempts under one idempotency key, and all of them belong to one operation.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.cluster import Completion, OperationAttempt, OperationRequest
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op, is_read


class Worker:
    """One client: at most one operation at a time, each under the worker's present process number."""

    def __init__(self, number: int, concurrency: int) -> None:
        self.number = number
        self.process = number
        self.open_op: Op | None = None  # the open operation
        self.op_id = ""
        self._concurrency = concurrency
        self._count = 0

    def begin_operation(self, op: Op) -> Op:
        """Takes an operation on; returns it with the worker's process number."""
        assert self.open_op is None, "a worker has one operation at a time"
        self._count += 1
        self.op_id = f"c{self.number}-{self._count}"
        self.open_op = msgspec.structs.replace(op, process=self.process)
        return self.open_op

    def end_operation(self, completed: Op, *, session_lost: bool = False) -> None:
        """Lets the operation go. After info its process never appears again, nor where the store has `forgotten` its client."""
        self.open_op = None
        if completed.type == "info" or session_lost:
            self.process += self._concurrency


def build_request(worker: Worker, prefer: str, deadline: int, attempt_timeout: int) -> OperationRequest:
    """The request of the worker's open operation; times in nanoseconds."""
    op = worker.open_op
    assert op is not None, "request_for comes after begin"
    workload = WORKLOADS[op.workload]
    if op.f not in {*workload.kinds, workload.final}:
        raise ValueError(
            f"workload {op.workload!r} asked {op.f!r}, which is not among its kinds: {', '.join(workload.kinds)}"
        )
    return OperationRequest(
        worker=worker.number,
        op=worker.op_id,
        f=workload.asked(op.f),
        key=op.key,
        value=op.value,
        preferred_node=prefer,
        deadline_ns=deadline,
        attempt_timeout_ns=attempt_timeout,
        keys_hold_lists=workload.model == "list-append",
    )


def classify_completion(op: Op, completion: Completion) -> tuple[Op, list[Any]]:
    """What became of an operation: the completed op, and its error as `[code, detail]` (empty when ok).

    The detail is a sentence; of a refused compare-and-set it is the value that was met, which says something of the state.

    - an answer without what it must tell is none: its attempt is `unreadable`, and nobody knows what came of it;
    - an attempt with an answer decides: ok, whatever earlier attempts came to (they carried the same key);
    - a read that was not answered changed nothing: fail;
    - an update fails only if *every* attempt certainly did nothing; else it is info, even if the last one was refused.
    """
    attempts = [_readable(op, attempt) for attempt in completion.attempts]
    for attempt in attempts:
        if attempt.status == 200:
            value = attempt.body["value"] if op.f in WORKLOADS[op.workload].answers else op.value
            return msgspec.structs.replace(op, type="ok", value=value), []
    if not attempts:
        return msgspec.structs.replace(op, type="fail", error="not-sent"), ["not-sent", "no attempt could be made"]
    last = attempts[-1]
    certain = is_read(op.f, op.value) or all(_certainly_nothing(attempt) for attempt in attempts)
    code = last.error
    if not certain and _certainly_nothing(last):
        # The last refusal does not undo an earlier attempt whose end nobody saw: name that one.
        code = next(attempt.error for attempt in attempts if not _certainly_nothing(attempt))
    return msgspec.structs.replace(op, type="fail" if certain else "info", error=code), [code, _detail(code, last)]


def _readable(op: Op, attempt: OperationAttempt) -> OperationAttempt:
    """The attempt; or, where its answer lacks the value that it is about, one whose answer could not be read."""
    answers = attempt.status == 200 and op.f in WORKLOADS[op.workload].answers
    needed = "value" if answers else "actual" if attempt.error == "cas-mismatch" else ""
    if needed and not (isinstance(attempt.body, dict) and needed in attempt.body):
        return OperationAttempt(attempt.node, error="unreadable")
    return attempt


def _certainly_nothing(attempt: OperationAttempt) -> bool:
    """The one table of errors: True only for what certainly did not and will not happen.

    | what was seen | meaning |
    |---|---|
    | the connection was refused before anything left | nothing happened |
    | an answer that says `definite` (307, 503 no-leader, cas-mismatch, conditions-failed, overwritten, bad request) | nothing happened |
    | an answer that says otherwise (504 timeout, sequence-passed, unknown-session) | unknown |
    | no answer: timed out, connection broken, answer unreadable | unknown |
    """
    if attempt.status:
        return attempt.definite
    return not attempt.sent


def _detail(code: str, attempt: OperationAttempt) -> Any:
    if code == "cas-mismatch":
        return attempt.body["actual"]
    if attempt.status:
        detail = attempt.body.get("message", "") if isinstance(attempt.body, dict) else ""
        return f"{attempt.node} answered {attempt.status} {attempt.error}" + (f": {detail}" if detail else "")
    return f"{attempt.node}: {attempt.error}"
