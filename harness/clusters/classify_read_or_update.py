"""Classifies requests as updates or reads, so that faults can wait for acknowledged updates."""

from __future__ import annotations

from splitbrain.harness.adapters.client_threads import READ_OPERATIONS
from splitbrain.harness.cluster import OperationRequest
from splitbrain.workloads.generator import is_read


def is_update(request: OperationRequest) -> bool:
    """Returns whether the request may change the store's data.

    Requests use the names of the adapter's methods, which can differ from the names in the history. For example, the
    `read` of a list is requested as `elements`.
    """
    if request.f.replace("-", "_") in {*READ_OPERATIONS, "peek"}:
        return False
    return not is_read("txn" if request.f == "transact" else request.f, request.value)
