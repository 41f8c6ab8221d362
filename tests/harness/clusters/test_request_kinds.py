"""Tests that reads do not count as updates, because some faults wait for acknowledged updates."""

import pytest

from splitbrain.harness.cluster import STATUS_OK, OperationAttempt, OperationRequest
from splitbrain.harness.clusters.request_kinds import has_changed_data, is_update
from splitbrain.workloads.catalog import WORKLOADS


@pytest.mark.parametrize("steps", [[["r", 1, None]], [["r", 1, None], ["append", 1, 2]]])
def test_read_requests_of_all_workloads_are_not_updates(steps):
    for workload in WORKLOADS.values():
        for kind in workload.kinds:
            request = OperationRequest(0, "c0-1", workload.asked(kind), "key", steps, "", 1, 1)
            assert is_update(request) != workload.is_read(kind, steps), (workload.name, kind)


@pytest.mark.parametrize(
    "f, result, expected",
    [
        ("write", None, True),
        ("dequeue", 0, True),
        ("insert", True, True),
        ("dequeue", None, False),
        ("remove", False, False),
        ("delete", None, False),
        ("read", 1, False),
    ],
)
def test_only_a_real_change_shows_that_a_majority_is_up_to_date(f, result, expected):
    request = OperationRequest(0, "c0-1", f, "key", 1, "", 1, 1)
    assert has_changed_data(request, OperationAttempt("n1", STATUS_OK, body={"value": result})) == expected
    assert not has_changed_data(request, OperationAttempt("n1", error="timeout"))
