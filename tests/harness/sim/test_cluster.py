"""Tests the simulated cluster through the `Cluster` interface, and in whole runs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from splitbrain.harness.cluster import NodeEvent, OperationAttempt
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.cluster import MAX_EVENTS_PER_SECOND, EventStormDetector, SimulatedCluster
from splitbrain.harness.sim.cluster_factory import look_up_node_build_by_name, open_simulated_cluster
from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker
from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation, ObservedHost
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions
from splitbrain.harness.simenv.scheduler import SimulationScheduler
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.messages import Effect, Event
from tests.support.harness.manual_simulation import (
    advance_time,
    create_cluster,
    make_fault,
    make_request,
    run_operation,
)

NODES = ("n1", "n2", "n3")


def create_custom_cluster(
    seed: int = 1, build: str = "current", checker: InvariantChecker | None = None
) -> SimulatedCluster:
    return SimulatedCluster(
        node_ids=NODES,
        workers=3,
        seed=seed,
        conditions=Conditions(),
        build=look_up_node_build_by_name(build),
        observer=checker or InvariantChecker(),
    )


def await_first_leader(cluster: SimulatedCluster) -> str:
    (election,) = advance_time(cluster, 5.0)
    return election.node


def run_to_last_attempt(
    cluster: SimulatedCluster, worker: int, f: str, value: object = None, number: int = 1
) -> OperationAttempt:
    return run_operation(cluster, make_request(worker, number, f, value)).attempts[-1]


def count_held_messages(cluster: SimulatedCluster) -> int:
    return sum(len(link.held_messages) for links in cluster.network.peers.values() for link in links.values())


# --- Operations ---


def test_read_returns_the_value_that_another_client_wrote() -> None:
    cluster = create_cluster(None)
    await_first_leader(cluster)
    assert run_to_last_attempt(cluster, 0, "write", 5).status == 200
    read = run_to_last_attempt(cluster, 1, "read")
    assert (read.status, read.body["value"]) == (200, 5)


def test_pair_operations_run_as_transactions() -> None:
    cluster = create_cluster(None)
    await_first_leader(cluster)
    assert run_to_last_attempt(cluster, 0, "write-pair", 5).status == 200
    assert run_to_last_attempt(cluster, 1, "cas-pair", [5, 6]).status == 200
    assert run_to_last_attempt(cluster, 2, "cas-pair", [5, 7]).error == "conditions-failed"
    assert run_to_last_attempt(cluster, 1, "read-pair", number=2).body == {"value": 6}


def test_trace_hash_is_equal_for_the_same_seed_and_differs_for_another() -> None:
    hashes = []
    for seed in (1, 1, 2):
        cluster = create_cluster(None, seed)
        advance_time(cluster, 5.0)
        run_to_last_attempt(cluster, 0, "write", 5)
        hashes.append(cluster.trace_hash)
    assert hashes[0] == hashes[1] != hashes[2]


# --- Faults ---


def test_killed_leader_is_replaced_and_restarts_with_its_log() -> None:
    cluster = create_cluster(None)
    leader = await_first_leader(cluster)
    run_to_last_attempt(cluster, 0, "write", 5)
    cluster.inject(make_fault("f1", "kill", "kill", ("leader",)))
    (election,) = advance_time(cluster, 3.0)
    assert election.node != leader
    cluster.heal("f1")
    advance_time(cluster, 1.0)
    host = cluster.hosts[leader]
    assert host.up
    assert host.start_count == 2
    assert host.core.log.last_index >= 3


def test_isolated_leader_is_replaced_and_its_clients_are_isolated_with_it() -> None:
    cluster = create_cluster(None)
    leader = await_first_leader(cluster)
    cluster.inject(make_fault("f1", "partition", "isolate-leader", ("leader",)))
    (election,) = advance_time(cluster, 3.0)
    # The isolated client cannot open a session, so it never sends the write itself.
    attempts = run_operation(cluster, make_request(NODES.index(leader), 1, "write", 5)).attempts
    assert {attempt.sent for attempt in attempts} == {False}
    assert run_to_last_attempt(cluster, NODES.index(election.node), "write", 6).status == 200


def test_held_messages_are_delivered_after_the_heal_and_the_old_leader_steps_down() -> None:
    cluster = create_cluster(None, conditions=Conditions(network=NetworkConditions(stream=False)))
    leader = await_first_leader(cluster)
    cluster.inject(make_fault("f1", "partition", "isolate-leader", ("leader",), hold=True))
    advance_time(cluster, 3.0)
    assert count_held_messages(cluster) > 0
    cluster.heal("f1")
    advance_time(cluster, 2.0)
    assert count_held_messages(cluster) == 0
    assert cluster.hosts[leader].core.role == "follower"


def test_kill_after_two_effects_happens_later_than_the_injection() -> None:
    cluster = create_cluster(None)
    host = cluster.hosts[await_first_leader(cluster)]
    cluster.inject(make_fault("f1", "kill", "kill", ("leader",), effects=2))
    assert host.up
    advance_time(cluster, 0.5)
    assert not host.up


def test_clock_frozen_by_two_faults_resumes_after_the_second_heal_and_its_timers_work() -> None:
    cluster = create_cluster(None)
    leader = await_first_leader(cluster)
    for fault_id in ("f1", "f2"):
        cluster.inject(make_fault(fault_id, "clock", "freeze", (leader,), rate_ppm=-1_000_000))
    (election,) = advance_time(cluster, 3.0)
    assert election.node != leader
    clock = cluster.hosts[leader].clock
    frozen_ns = clock.now()
    cluster.heal("f1")
    advance_time(cluster, 1.0)
    assert clock.now() == frozen_ns
    cluster.heal("f2")
    advance_time(cluster, 1.0)
    assert 0.99 * SECOND < clock.now() - frozen_ns < 1.01 * SECOND
    assert cluster.hosts[leader].core.role == "follower"
    cluster.inject(make_fault("f3", "kill", "kill", ("leader",)))
    assert advance_time(cluster, 3.0), "the node whose clock was frozen must take part in the next election"


@pytest.mark.parametrize("skew", [{"rate_ppm": 300_000}, {"rate_ppm": -1_000_000}, {"jump_ns": SECOND}])
def test_election_timers_still_fire_after_all_clocks_were_skewed(skew: dict[str, int]) -> None:
    cluster = create_cluster(None)
    await_first_leader(cluster)
    cluster.inject(make_fault("f1", "clock", "clock", NODES, **skew))
    advance_time(cluster, 1.0)
    cluster.heal("f1")
    advance_time(cluster, 1.0)
    cluster.inject(make_fault("f2", "kill", "kill", ("leader",)))
    assert advance_time(cluster, 4.0)


def restart_leader_with_bit_rot(build: str) -> tuple[list[NodeEvent], bool]:
    """Returns the node events after the restart, and whether the corrupted node is up."""
    # With seed 2 the bit flips inside a record. Even the buggy build would notice a flip in the file's header.
    cluster = create_custom_cluster(2, build)
    leader = await_first_leader(cluster)
    run_to_last_attempt(cluster, 0, "write", 5)
    cluster.inject(make_fault("f1", "rot", "rot", ("leader",)))
    advance_time(cluster, 3.0)
    cluster.heal("f1")
    end_ns = cluster.now() + SECOND
    events = []
    while cluster.now() < end_ns:
        events += [report for report in cluster.poll(end_ns) if isinstance(report, NodeEvent)]
    return events, cluster.hosts[leader].up


def test_correct_node_refuses_to_start_after_bit_rot() -> None:
    events, is_up = restart_leader_with_bit_rot("current")
    assert "refused" in [event.kind for event in events]
    assert not is_up


def test_node_that_starts_after_bit_rot_violates_rot_noticed() -> None:
    events, is_up = restart_leader_with_bit_rot("bug:damage-read-as-end")
    assert "rot-noticed" in [event.fields["rule"] for event in events if event.kind == "invariant-broken"]
    assert is_up


@pytest.mark.parametrize("kind", ["full", "failing-sync"])
def test_disk_error_stops_the_node_and_the_heal_restarts_it(kind: str) -> None:
    cluster = create_cluster(None)
    leader = await_first_leader(cluster)
    cluster.inject(make_fault("f1", "disk", kind, (leader,), room=10))
    run_to_last_attempt(cluster, 0, "write", 5)
    assert not cluster.hosts[leader].up
    cluster.heal("f1")
    advance_time(cluster, 1.0)
    assert cluster.hosts[leader].up


class FailOnDemandChecker(InvariantChecker):
    """Reports a violation at the first step after `should_fail` was set."""

    should_fail = False

    def on_step(self, host: ObservedHost, event: Event, effects: list[Effect]) -> None:
        super().on_step(host, event, effects)
        if self.should_fail:
            raise InvariantViolation("planted", f"{host.id} takes a step", host.id)


def assert_reports_planted_violation(cluster: SimulatedCluster) -> None:
    (event,) = [report for report in cluster.poll(cluster.now() + 1) if isinstance(report, NodeEvent)]
    assert event.kind == "invariant-broken"
    assert (event.fields["rule"], event.fields["evidence"]) == ("planted", f"{event.node} takes a step")
    assert event.fields["sentence"] == f"planted: {event.node} takes a step"


def test_violation_during_the_injection_of_a_fault_is_reported() -> None:
    checker = FailOnDemandChecker()
    cluster = create_custom_cluster(checker=checker)
    await_first_leader(cluster)
    checker.should_fail = True
    # A node that loses its connections takes a step at once, inside the call of `inject`.
    cluster.inject(make_fault("f1", "reset", "reset", ("n2",)))
    assert_reports_planted_violation(cluster)


def test_violation_during_the_heal_of_a_fault_is_reported() -> None:
    checker = FailOnDemandChecker()
    cluster = create_custom_cluster(checker=checker)
    await_first_leader(cluster)
    cluster.inject(make_fault("f1", "pause", "pause", ("n2",)))
    advance_time(cluster, 0.5)
    checker.should_fail = True
    # A resumed node takes a step at once, inside the call of `heal`.
    cluster.heal("f1")
    assert_reports_planted_violation(cluster)


# --- Whole runs ---


def run_simulated_plan(out: Path, build: str = "current", rate: float = 200) -> RunResult:
    plan = Plan(cluster="sim", seconds=12, rate=rate, seed=1, build=build, out=str(out))
    return run_plan(plan, SilentProgress(), report=False)


def test_run_of_a_buggy_build_names_the_violated_invariant(tmp_path: Path) -> None:
    result = run_simulated_plan(tmp_path, build="bug:read-without-quorum")
    assert result.outcome == Outcome.VIOLATION
    assert "read-safety" in [finding.rule for finding in result.findings], result.reasons


def test_run_of_the_correct_build_passes_and_saves_the_event_logs(tmp_path: Path) -> None:
    result = run_simulated_plan(tmp_path, rate=50)
    assert result.outcome == Outcome.PASS, result.reasons
    lines = (Path(result.run) / "nodes" / "n1" / "events.jsonl").read_text().splitlines()
    assert any(json.loads(line)["kind"] == "committed" for line in lines)


@pytest.mark.parametrize("build", ["git:nowhere", "image:node", "bug:no-such-bug"])
def test_build_that_cannot_be_simulated_is_a_usage_error(build: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"simulated time takes the builds|unknown bug|no revision|needs a git clone"):
        run_simulated_plan(tmp_path, build=build)


@pytest.mark.parametrize(
    "bug, seconds",
    [
        ("quorum-half", 12),
        pytest.param("no-prev-check", 12, marks=pytest.mark.thorough),
        pytest.param("obeys-older-term", 30, marks=pytest.mark.thorough),  # A shorter run has no `leaders-apart`.
    ],
)
def test_bugs_that_show_on_real_clusters_also_show_in_the_simulator(bug: str, seconds: int) -> None:
    plan = Plan(cluster="sim", seconds=seconds, rate=200, seed=1, build=f"bug:{bug}")
    assert simulate(generate_scenario(plan)).outcome == Outcome.VIOLATION


def test_event_limit_grows_only_with_the_operations_of_the_current_second() -> None:
    """With a fixed limit, 500 clients without a rate limit made a correct cluster look like an event storm."""
    scheduler = SimulationScheduler(1)
    detector = EventStormDetector(scheduler)
    for _ in range(90_000):
        detector.count_operation()
    scheduler.event_count = MAX_EVENTS_PER_SECOND + 90_000 * 20
    assert not detector.is_limit_exceeded()
    scheduler.now_ns = SECOND
    assert not detector.is_limit_exceeded()
    scheduler.event_count += MAX_EVENTS_PER_SECOND + 1
    assert detector.is_limit_exceeded()


@pytest.mark.parametrize("rate, expects_warning", [(0.0, True), (50.0, False)])
def test_unlimited_rate_prints_a_warning(tmp_path: Path, rate: float, *, expects_warning: bool) -> None:
    messages: list[str] = []
    scenario = generate_scenario(Plan(cluster="sim", rate=rate))
    open_simulated_cluster(scenario, tmp_path, messages.append).close()
    assert any(message.startswith("--rate 0: each client sends") for message in messages) == expects_warning
