"""Classifies requests as updates or reads, so that faults can wait for acknowledged updates."""

from __future__ import annotations

from splitbrain.harness.adapters.clients.threads import READ_OPERATIONS
from splitbrain.harness.cluster import OperationAttempt, OperationRequest
from splitbrain.workloads.generator import is_read

# For these operations, a successful response does not prove that the store has written anything. For example, the key
# of a `delete` may not have existed.
OPERATIONS_WITHOUT_CERTAIN_CHANGE = frozenset(
    {"delete", "echo", "generate", "lease-renew", "poll"}
    | {"ordered-delete", "ordered-delete-range", "ordered-transaction", "ordered-compact"}
)
# The updates that may find nothing to do, such as a dequeue from an empty queue. They then return None or False.
CONDITIONAL_UPDATES = frozenset(
    {"dequeue", "pop", "receive", "insert", "remove", "ordered-put"}
    | {"lease-put-if-absent", "expiry-put-if-absent", "expiry-put-if-exists", "expiry-delete", "expiry-renew"}
)


def is_update(request: OperationRequest) -> bool:
    """Returns whether the request may change the store's data.

    The decision is based on `request.f`, which is the name of an adapter method. That name can differ from the one in
    the history. For example, the method `elements` reads a list, and the history records this as `read`.
    """
    if request.passes_values:
        return not request.is_declared_read
    if request.is_declared_read or request.f.replace("-", "_") in {*READ_OPERATIONS, "peek"}:
        return False
    return not is_read("txn" if request.f == "transact" else request.f, request.value)


def has_changed_data(request: OperationRequest, attempt: OperationAttempt) -> bool:
    """Returns whether the response proves that the store has written something.

    A successful update is not always proof. For example, a dequeue from an empty queue writes nothing, so it can
    succeed even on a leader that has lost its majority.
    """
    if not attempt.succeeded or not is_update(request) or request.f in OPERATIONS_WITHOUT_CERTAIN_CHANGE:
        return False
    if request.f not in CONDITIONAL_UPDATES or not isinstance(attempt.body, dict):
        return True
    result = attempt.body.get("value")
    if request.f == "ordered-put" and isinstance(result, dict):
        result = result.get("applied", True)
    return result is not None and result is not False
