"""Faults that wait for acknowledged updates must not be satisfied by reads."""

import pytest

from splitbrain.harness.cluster import OperationRequest
from splitbrain.harness.clusters.update_requests import is_update
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import is_read


@pytest.mark.parametrize("steps", [[["r", 1, None]], [["r", 1, None], ["append", 1, 2]]])
def test_the_request_for_a_read_is_no_update_whatever_its_method_is_called(steps):
    for workload in WORKLOADS.values():
        for kind in workload.kinds:
            request = OperationRequest(0, "c0-1", workload.asked(kind), "key", steps, "", 1, 1)
            assert is_update(request) != is_read(kind, steps), (workload.name, kind)
