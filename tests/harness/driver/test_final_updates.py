"""Tests the wait for updates after the last fault."""

from splitbrain.harness.analysis.run_log import create_empty_run_log
from splitbrain.harness.cluster import STATUS_OK, OperationAttempt
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster, correct_response


def test_timers_do_not_take_the_turns_of_other_workloads():
    plan = Plan(nodes=3, workloads=("register", "lease"), seconds=4.0, rate=150.0, concurrency=12, faults=())
    cluster, log = FakeCluster(plan.node_ids), create_empty_run_log(plan, ())

    def respond(request, state):
        if not request.key.startswith("lease") and 3 * SECOND < cluster.now() < 8 * SECOND:
            return OperationAttempt("n1", error="refused", sent=False)
        if not request.key.startswith("lease"):
            return correct_response(request, state)
        ttl = 3 if request.f in {"lease-grant", "lease-renew"} else None
        return OperationAttempt(request.preferred_node or "n1", STATUS_OK, body={"value": ttl})

    cluster.respond = respond
    run_all_test_phases(create_run_loop_state(plan, cluster, MemoryRecording(), log, SilentProgress()))
    assert 3 * SECOND < log.recovery.waited_ns["updates"] < 7 * SECOND
