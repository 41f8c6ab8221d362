"""Tests that a healed cluster must elect a leader, commit and converge in time, and that a failure names the step."""

from __future__ import annotations

from dataclasses import dataclass, replace

import pytest

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.cluster import OperationAttempt, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck, convert_violations_to_failure_records
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.loop_state import RECOVERY_PROBE_KEY
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog, create_empty_run_log
from splitbrain.harness.sim import cluster_factory
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.simenv.host import StepObserver
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.build import CURRENT
from splitbrain.workloads.scripted_load import extract_operations_to_replay
from tests.support.harness.fake_cluster import FakeCluster, correct_response
from tests.support.harness.manual_simulation import (
    advance_time,
    create_cluster,
    make_fault,
    make_request,
    run_operation,
)

PLAN = Plan(cluster="sim", nodes=5, seconds=10.0, rate=60.0, concurrency=7, faults=(), recovery_seconds=5.0)
LAGGING_NODE = "n3 (applied 2 of 9)"


@dataclass
class FakeIntrospection:
    """Reports a fixed leader, and one lagging node for the given number of polls."""

    leader: str = "n1"
    lagging_polls: float = 0

    def current_leader(self) -> str:
        return self.leader

    def last_log_indexes(self) -> dict[str, int]:
        return {"n1": 30, "n2": 3}

    def unconverged_nodes(self) -> list[str]:
        self.lagging_polls -= 1
        return [LAGGING_NODE] if self.lagging_polls >= 0 else []


def run_on_fake_cluster(
    cluster: FakeCluster, introspection: FakeIntrospection | None, refused_starts: tuple[str, ...] = ()
) -> tuple[RunLog, MemoryRecording]:
    log, recording = create_empty_run_log(PLAN, ()), MemoryRecording()
    log.nodes.refused_starts = list(refused_starts)
    loop = create_run_loop_state(PLAN, cluster, recording, log, SilentProgress())
    loop.introspection = introspection
    run_all_test_phases(loop)
    return log, recording


def find_first_failure(log: RunLog) -> FailedCheck | None:
    return next(iter(convert_violations_to_failure_records(analyze_run(log).findings)), None)


def time_out_recovery_writes(request: OperationRequest, state: dict[str, object]) -> OperationAttempt:
    if request.key == RECOVERY_PROBE_KEY and request.f != "read":
        return OperationAttempt("n1", error="timeout")
    return correct_response(request, state)


def test_cluster_that_converges_after_a_while_passes_with_one_recovery_write() -> None:
    log, recording = run_on_fake_cluster(FakeCluster(), FakeIntrospection(lagging_polls=19))
    assert analyze_run(log).outcome == Outcome.PASS
    assert log.findings == []
    assert [event["type"] for event in recording.events if event["key"] == RECOVERY_PROBE_KEY] == ["invoke", "ok"]
    # A replay sends its own recovery write, so the recorded one must not become part of the scenario.
    assert not any(operation.key == RECOVERY_PROBE_KEY for operation in extract_operations_to_replay(recording.events))


def test_cluster_without_a_leader_fails_liveness_at_the_election() -> None:
    log, _ = run_on_fake_cluster(FakeCluster(), FakeIntrospection(leader=""))
    assert find_first_failure(log) == FailedCheck(Check.LIVENESS, "election")


def test_cluster_that_serves_only_reads_fails_liveness_at_the_commit() -> None:
    cluster = FakeCluster()
    cluster.respond = time_out_recovery_writes
    log, recording = run_on_fake_cluster(cluster, FakeIntrospection())
    assert find_first_failure(log) == FailedCheck(Check.LIVENESS, "commit")
    # A write that timed out may still take effect, so each retry must write a new value.
    invocations = [event for event in recording.events if event["type"] == "invoke"]
    values = [event["value"] for event in invocations if event["key"] == RECOVERY_PROBE_KEY]
    assert len(values) == len(set(values)) > 1


def test_node_that_never_catches_up_fails_liveness_at_the_convergence() -> None:
    log, _ = run_on_fake_cluster(FakeCluster(), FakeIntrospection(lagging_polls=float("inf")))
    assert find_first_failure(log) == FailedCheck(Check.LIVENESS, "converge")
    assert LAGGING_NODE in analyze_run(log).findings[0].evidence


def test_cluster_without_introspection_is_checked_only_by_its_final_reads() -> None:
    cluster = FakeCluster()
    cluster.respond = time_out_recovery_writes
    log, recording = run_on_fake_cluster(cluster, None)
    assert analyze_run(log).outcome == Outcome.PASS
    assert not any(event["key"] == RECOVERY_PROBE_KEY for event in recording.events)
    log.final.unread_keys = ["r1"]
    assert find_first_failure(log) == FailedCheck(Check.LIVENESS, "reads")


def test_liveness_is_not_required_if_a_majority_refuses_to_start_after_bit_rot() -> None:
    log, _ = run_on_fake_cluster(FakeCluster(), FakeIntrospection(leader=""), refused_starts=("n1", "n2", "n3"))
    assert log.findings == []


def test_simulated_cluster_that_never_elects_a_leader_fails_liveness(monkeypatch: pytest.MonkeyPatch) -> None:
    """On real nodes this would be an infrastructure error, but in a simulation only the nodes can be at fault."""
    build = replace(CURRENT, rules=replace(CURRENT.rules, is_vote_for_current_election=lambda _reply, _own: False))
    monkeypatch.setattr(cluster_factory, "look_up_node_build_by_name", lambda _name: build)
    run = simulate(Scenario(PLAN, Conditions(), ()), observer=StepObserver())
    assert run.outcome == Outcome.VIOLATION
    assert run.failure == FailedCheck(Check.LIVENESS, "election")


def test_partitioned_follower_is_unconverged_until_it_has_caught_up() -> None:
    cluster = create_cluster(None)
    assert cluster.current_leader() == ""
    (election,) = advance_time(cluster, 2.0)
    assert (cluster.current_leader(), cluster.unconverged_nodes()) == (election.node, [])
    follower = next(node for node in cluster.node_ids if node != election.node)
    cluster.inject(make_fault("f1", "partition", "isolate", (follower,)))
    leader_worker = cluster.node_ids.index(election.node)
    assert run_operation(cluster, make_request(leader_worker, 1, "write", 5)).attempts[-1].status == 200
    advance_time(cluster, 0.2)  # The connected follower learns of the commit with the next heartbeat.
    assert [description.split()[0] for description in cluster.unconverged_nodes()] == [follower]
    cluster.heal("f1")
    advance_time(cluster, 3.0)
    assert cluster.unconverged_nodes() == []


def test_current_leader_is_empty_between_a_kill_and_the_next_election() -> None:
    cluster = create_cluster(None)
    (first_election,) = advance_time(cluster, 2.0)
    cluster.inject(make_fault("f1", "kill", "kill", (first_election.node,)))
    assert cluster.current_leader() == ""
    (second_election,) = advance_time(cluster, 3.0)
    assert cluster.current_leader() == second_election.node
    assert cluster.now() == 5 * SECOND
