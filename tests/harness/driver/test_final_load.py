"""Tests the wait for updates after the last fault."""

import pytest

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.cluster import STATUS_OK, OperationAttempt
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.record.run_log import create_empty_run_log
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


def run_failing_store(is_served, **settings):
    """After its first second, the store serves only what `is_served(request, seconds)` selects."""
    plan = Plan(nodes=3, seconds=2.0, rate=60.0, concurrency=3, faults=(), recovery_seconds=2.0, **settings)
    cluster, log, recording = FakeCluster(plan.node_ids), create_empty_run_log(plan, ()), MemoryRecording()

    def respond(request, state):
        if cluster.now() < SECOND or is_served(request, cluster.now() / SECOND):
            return correct_response(request, state)
        return OperationAttempt(request.preferred_node or "n1", error="refused", sent=False)

    cluster.respond = respond
    run_all_test_phases(create_run_loop_state(plan, cluster, recording, log, SilentProgress()))
    log.history = recording.events
    return log, [finding.rule for finding in analyze_run(log).findings if finding.is_violation]


@pytest.mark.parametrize("promises", ["linearizable", "stale reads"])
def test_dead_store_is_waited_for_only_once(promises):
    log, violations = run_failing_store(lambda *_: False, workloads=("append",), promises=promises)
    assert violations == ["reads"]
    assert 0 <= log.recovery.waited_ns["reads"] - log.longest_wait_ns < SECOND // 2


def test_store_that_returns_late_or_only_for_reads_gets_its_final_reads():
    log, violations = run_failing_store(lambda _, seconds: seconds > 15, workloads=("append",))
    assert (violations, log.final.unread_keys) == ([], [])
    log, violations = run_failing_store(lambda request, _: request.f != "append", workloads=("append",))
    assert (violations, log.final.unread_keys) == (["updates"], [])
