"""Tests which worker sends an operation."""

import pytest
from msgspec.structs import replace

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state
from splitbrain.harness.driver.operations import ANY_IDLE_WORKER, invoke_operation
from splitbrain.harness.driver.polling import await_and_handle_cluster_events
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import Invocation
from tests.support.harness.fake_cluster import FakeCluster

WRITE = Op("register", "write", "r0", 1)


def list_invoking_processes(ops, worker):
    """Sends one operation after the other."""
    plan, recording = Plan(nodes=3, workloads=("register",), concurrency=3, faults=()), MemoryRecording()
    cluster, log = FakeCluster(plan.node_ids), create_empty_run_log(plan, ())
    loop = create_run_loop_state(plan, cluster, recording, log, SilentProgress())
    for op in ops:
        invoke_operation(loop, Invocation(op, worker, 100, 100))
        while loop.has_operations_in_flight():
            await_and_handle_cluster_events(loop, SECOND)
    return [event["process"] for event in recording.events if event["type"] == "invoke"]


def test_idle_workers_take_turns():
    """Otherwise, one client whose node refuses updates would send every recovery probe."""
    assert list_invoking_processes([WRITE] * 4, ANY_IDLE_WORKER) == [0, 1, 2, 0]


@pytest.mark.parametrize("process, expected", [(1, [1]), (4, [])])
def test_operation_of_a_fixed_process_is_sent_by_no_other(process, expected):
    assert list_invoking_processes([replace(WRITE, process=process)], worker=1) == expected
