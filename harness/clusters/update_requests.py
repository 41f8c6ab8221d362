"""Tells updates from reads by their requests, so that faults can wait for acknowledged updates."""

from __future__ import annotations

from splitbrain.harness.adapters.client_group import READ_OPERATIONS
from splitbrain.harness.cluster import OperationRequest
from splitbrain.workloads.generator import is_read


def is_update(request: OperationRequest) -> bool:
    """A request is named after the adapter's method, so a list read is `elements` here, and not `read`."""
    if request.f.replace("-", "_") in {*READ_OPERATIONS, "peek"}:
        return False
    return not is_read("txn" if request.f == "transact" else request.f, request.value)
