"""Tests that the nemesis lets a slow cluster recover, and that reports name the nodes that a fault really affected."""

from random import Random

import msgspec
import pytest

from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria
from splitbrain.harness.cluster import Fault, FaultProgress, OperationAttempt
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.driver.scenario import build_replay_scenario, generate_scenario
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.scheduling.schedule import generate_schedule
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.record.fault_history import describe_fault_with_actual_target
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.runner import real_cluster_session
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster, correct_response

ELECTION_NS = 5 * SECOND
TUTORIAL_PLAN = Plan(nodes=3, faults=("partition", "kill", "pause", "power"), seconds=60.0, rate=30.0, concurrency=6)


class SlowElectionCluster(FakeCluster):
    """A cluster that loses its leader at every fault, and needs five seconds without faults to elect a new one."""

    def __init__(self):
        self.recovers_at_ns = None
        super().__init__(TUTORIAL_PLAN.node_ids)
        self.elects_leaders = False
        self.respond = self.respond_unless_electing

    def respond_unless_electing(self, request, state):
        return (
            correct_response(request, state) if self.recovers_at_ns is None else OperationAttempt("n1", error="timeout")
        )

    def inject(self, fault):
        super().inject(fault)
        self.recovers_at_ns = self.now() + ELECTION_NS

    def poll(self, until):
        if self.recovers_at_ns is not None and self.now() >= self.recovers_at_ns:
            self.recovers_at_ns = None
            self._elect_next_leader(0)
        return super().poll(until)


def run_loop_with_schedule(plan, cluster):
    log = create_empty_run_log(
        plan, generate_schedule(plan.seed, plan.faults, plan.topology, plan.baseline_ns, plan.faults_end_ns)
    )
    run_all_test_phases(create_run_loop_state(plan, cluster, MemoryRecording(), log, SilentProgress()))
    return log


@pytest.mark.thorough
@pytest.mark.parametrize("seconds", [30.0, 60.0])
@pytest.mark.parametrize("seed", [1, 2, 3, 4, 5])
def test_slow_cluster_gets_time_to_recover_between_faults(seed, seconds):
    cluster = SlowElectionCluster()
    log = run_loop_with_schedule(msgspec.structs.replace(TUTORIAL_PLAN, seed=seed, seconds=seconds), cluster)
    assert [requirement for requirement in evaluate_pass_criteria(log) if not requirement.met] == []
    assert {fault.family for _, fault in cluster.injected} == set(TUTORIAL_PLAN.faults)


def test_replay_injects_faults_at_their_actual_original_times():
    original, replay, recording = SlowElectionCluster(), SlowElectionCluster(), MemoryRecording()
    plan = msgspec.structs.replace(TUTORIAL_PLAN, seconds=30.0, rate=15.0, schedule_version=1)
    scenario = generate_scenario(plan)
    log = create_empty_run_log(plan, scenario.faults)
    run_all_test_phases(create_run_loop_state(plan, original, recording, log, SilentProgress()))
    log.history = recording.events
    assert log.faults.were_delayed
    assert log.times.extended_ns
    saved = build_replay_scenario(scenario, log, None)
    replay_log = create_empty_run_log(saved.plan, saved.faults, saved.periods)
    run_all_test_phases(
        create_run_loop_state(saved.plan, replay, MemoryRecording(), replay_log, SilentProgress(), saved.operations)
    )
    assert [fault.id for _, fault in replay.injected] == [fault.id for _, fault in original.injected]
    for (replayed_at, _), (original_at, _) in zip(replay.injected, original.injected, strict=True):
        assert abs(replayed_at - original_at) < SECOND


def test_no_other_fault_overlaps_a_crash():
    cluster = FakeCluster(TUTORIAL_PLAN.node_ids)
    log = run_loop_with_schedule(msgspec.structs.replace(TUTORIAL_PLAN, faults=("crash", "pause")), cluster)
    phases = [
        step.phase for step in log.faults.steps if step.phase in {FaultPhase.REQUESTED, FaultPhase.HEAL_CONFIRMED}
    ]
    assert phases == [FaultPhase.REQUESTED, FaultPhase.HEAL_CONFIRMED] * len(cluster.injected)
    assert {fault.family for _, fault in cluster.injected} == {"crash", "pause"}


def test_chaos_plans_again_if_cluster_supports_none_of_its_faults(tmp_path, monkeypatch):
    plans = (Plan(faults=("chaos",), seed=seed, seconds=12.0, rate=30.0, out=str(tmp_path)) for seed in range(100))
    scenario = next(
        scenario
        for scenario in map(generate_scenario, plans)
        if any(fault.family == "crash" for fault in scenario.faults)
    )
    cluster = FakeCluster()
    cluster.unsupported_faults = dict.fromkeys(("crash", "power", "disk", "stall"), "no namespaces")
    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: cluster)
    result = run_scenario(scenario, SilentProgress(), report=False)
    assert result.outcome == Outcome.PASS, result.reasons
    assert cluster.injected


def test_available_cluster_gets_its_faults_as_planned():
    cluster = FakeCluster(TUTORIAL_PLAN.node_ids)
    plan = msgspec.structs.replace(TUTORIAL_PLAN, faults=("kill",), rate=200.0)  # A kill waits for a few updates.
    log = run_loop_with_schedule(plan, cluster)
    assert [at for at, _ in cluster.injected] == [fault.at for fault in log.schedule]


@pytest.mark.parametrize("has_leader", [True, False])
def test_fault_label_names_node_that_replaced_the_leader_as_target(has_leader):
    pause = Fault("pause-1", "pause", "pause", ("leader",), {"order": ("n4", "n1")}, 0, 1)
    log = create_empty_run_log(Plan(has_leader=has_leader), (pause,))
    log.faults.steps.append(
        FaultProgress("pause-1", FaultPhase.REQUESTED, 0, {"stands_in_for_leader": "n1", "nodes": ["n1"]})
    )
    assert describe_fault_with_actual_target(log, pause) == "pause n1"


def test_equal_responses_from_different_nodes_end_the_wait_for_convergence():
    """Checks that the old primary's last response from before a failover does not count as a disagreement."""
    cluster, rng = FakeCluster(), Random(1)

    def respond(request, state):
        primary = "n1" if cluster.now() < 2 * SECOND else rng.choice(["n2", "n3", "n4", "n5"])
        return msgspec.structs.replace(
            correct_response(request, state), node=request.preferred_node or primary, served_by=primary
        )

    cluster.respond = respond
    plan = Plan(workloads=("append",), faults=(), promises="stale reads", seconds=2.5, rate=20.0, concurrency=5)
    run_loop_with_schedule(plan, cluster)
    assert cluster.now() < plan.end_ns + plan.recovery_seconds * SECOND / 4
