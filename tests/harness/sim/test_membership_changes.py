"""Tests membership changes in simulated runs, and that all nodes are members again at the end of a run."""

from __future__ import annotations

from itertools import islice

import msgspec
import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate
from tests.support.harness.manual_simulation import advance_time, create_cluster, make_fault

CHAOS_PLANS = [Plan(cluster="sim", faults=("chaos",), seed=seed) for seed in range(1, 60)]
MEMBERSHIP_PROBES = {
    "in-joint",
    "leader-leaves",
    "leader-removed",
    "learner-promoted",
    "change-refused",
    "fault-members",
}


def has_fault_type(scenario: Scenario, fault_type: str) -> bool:
    return any(fault.family == fault_type for fault in scenario.faults)


def list_scenarios_with_membership_changes() -> list[Scenario]:
    return [scenario for scenario in map(generate_scenario, CHAOS_PLANS) if has_fault_type(scenario, "members")]


@pytest.mark.thorough
def test_chaos_with_membership_changes_has_no_violation_and_hits_the_membership_probes() -> None:
    coverage = Coverage()
    for scenario in list_scenarios_with_membership_changes():
        run = simulate(scenario, None, coverage)
        assert run.failure is None, (scenario.plan.seed, run.analysis.findings)
    assert set(coverage.runs_by_probe) >= MEMBERSHIP_PROBES


@pytest.mark.thorough
def test_cluster_with_a_single_founder_adds_the_other_nodes_and_passes() -> None:
    scenario = list_scenarios_with_membership_changes()[0]
    conditions = msgspec.structs.replace(scenario.conditions, founders=1)
    run = simulate(msgspec.structs.replace(scenario, conditions=conditions, faults=()))
    assert run.failure is None, run.analysis.findings
    assert any(event["type"] == "ok" for event in run.history)


def test_leader_that_crashes_during_a_membership_request_gets_no_second_request() -> None:
    cluster = create_cluster(None)
    (election,) = advance_time(cluster, 5.0)
    # The leader crashes after its next effect, which comes from the first membership request.
    cluster.inject(make_fault("f1", "kill", "kill", ("leader",), effects=1))
    cluster.inject(make_fault("f2", "members", "remove", ("leader",), times=2))
    assert not cluster.hosts[election.node].up
    cluster.heal("f1")
    advance_time(cluster, 1.0)
    assert cluster.hosts[election.node].start_count == 2


def test_membership_is_restored_after_a_paused_leader_handles_a_removal_late() -> None:
    """The leader removes a node only when it resumes, long after the fault has healed. No other node can lead."""
    cluster = create_cluster(None)
    (election,) = advance_time(cluster, 5.0)
    leader = election.node
    removed_node, killed_node = (node for node in cluster.hosts if node != leader)
    cluster.inject(make_fault("f1", "kill", "kill", (killed_node,)))
    cluster.inject(make_fault("f2", "pause", "pause", (leader,)))
    cluster.inject(make_fault("f3", "members", "remove", (removed_node,)))
    cluster.heal("f3")
    advance_time(cluster, 0.45)  # After a longer pause, the leader would step down.
    cluster.heal("f2")
    cluster.heal("f1")
    advance_time(cluster, 0.05)
    assert removed_node not in cluster.hosts[leader].core.configuration.voters
    advance_time(cluster, 5.0)
    assert all(set(host.core.configuration.voters) == set(cluster.hosts) for host in cluster.hosts.values())


@pytest.mark.thorough
@pytest.mark.parametrize(
    "fault_type, probes",
    [
        ("members", {"fault-members", "in-joint"}),
        ("transfer", {"fault-transfer", "transfer-begun"}),
    ],
)
def test_probes_of_an_excluded_fault_type_are_reported_as_never_hit(fault_type: str, probes: set[str]) -> None:
    plans = (plan for plan in CHAOS_PLANS if has_fault_type(generate_scenario(plan), fault_type))
    full_coverage, reduced_coverage = Coverage(), Coverage()
    for plan in islice(plans, 4):
        simulate(generate_scenario(plan), coverage=full_coverage)
        reduced_plan = msgspec.structs.replace(plan, faults=("chaos", f"-{fault_type}"))
        simulate(generate_scenario(reduced_plan), coverage=reduced_coverage)
    assert probes <= full_coverage.runs_by_probe.keys()
    assert probes <= set(reduced_coverage.as_dict()["never_seen"])
