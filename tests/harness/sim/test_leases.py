"""Tests that lease reads are safe while clocks stay within the drift bound, and stale when they exceed it."""

from __future__ import annotations

import msgspec
import pytest

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.random_sim_run import generate_random_sim_run
from splitbrain.harness.diagnosis.findings import FailedCheck
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.failures.scenario_validation import explain_unsurvivable_faults
from splitbrain.harness.outcome import Check
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.environment_parameters import Conditions, HostConditions
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.raftnode.messages import Limits
from splitbrain.workloads.scripted_load import PlannedOp
from tests.support.sampling import seeds

NODES = ("n1", "n2", "n3")
SLOW_CLOCK_PPM = -700_000
SUFFICIENT_DRIFT_BOUND_PPM = 750_000
INSUFFICIENT_DRIFT_BOUND_PPM = 100_000


def make_slow_leader_scenario(lease_drift: int, seed: int) -> Scenario:
    """Returns a scenario that isolates a leader with a slow clock, while clients keep reading and writing."""
    limits = Limits(lease_drift=lease_drift, election_min=150 * MILLISECOND, election_max=200 * MILLISECOND)
    until = Trigger(on="installed", after=1_500 * MILLISECOND)
    slow_clock = {"order": NODES, "rate_ppm": SLOW_CLOCK_PPM}
    faults = (
        Fault("slow", "clock", "rate", ("leader",), slow_clock, 900 * MILLISECOND, until),
        Fault("cut", "partition", "isolate", ("leader",), {"order": NODES}, 1_100 * MILLISECOND, until),
    )
    operations = tuple(
        PlannedOp(ms * MILLISECOND, worker, "register", f, "r1", ms * 10 + worker if f == "write" else None, 300, 100)
        for ms in range(200, 2_000, 25)
        for worker, f in enumerate(("read", "read", "read", "write", "write", "write"))
    )
    plan = Plan(
        cluster="sim", nodes=3, faults=("chaos",), workloads=("register",), seconds=3.0, concurrency=6, seed=seed
    )
    return Scenario(plan, Conditions(limits=limits, host=HostConditions(drift_ppm=0)), faults, operations)


@pytest.mark.thorough
def test_clock_beyond_the_drift_bound_violates_the_lease_and_causes_stale_reads() -> None:
    scenarios = [make_slow_leader_scenario(INSUFFICIENT_DRIFT_BOUND_PPM, seed) for seed in range(5)]
    assert FailedCheck(Check.INVARIANT, "lease-kept") in (simulate(scenario).failure for scenario in scenarios)
    # The invariant fails at the vote, before any client reads. Only a black-box run continues up to the stale read.
    black_box_scenarios = [msgspec.structs.replace(scenario, black_box=True) for scenario in scenarios]
    assert FailedCheck(Check.HISTORY, "register") in (simulate(scenario).failure for scenario in black_box_scenarios)


def test_clock_within_the_drift_bound_keeps_lease_reads_safe() -> None:
    coverage = Coverage()
    for seed in seeds(5):
        assert simulate(make_slow_leader_scenario(SUFFICIENT_DRIFT_BOUND_PPM, seed), coverage=coverage).failure is None
    assert coverage.hits_by_probe["lease-read"] > 20
    assert coverage.hits_by_probe["lease-over"] > 0


def test_scenario_with_clocks_beyond_the_drift_bound_is_explained_as_unsurvivable() -> None:
    assert not explain_unsurvivable_faults(make_slow_leader_scenario(SUFFICIENT_DRIFT_BOUND_PPM, 1))
    assert not explain_unsurvivable_faults(make_slow_leader_scenario(0, 1))
    explanation = explain_unsurvivable_faults(make_slow_leader_scenario(INSUFFICIENT_DRIFT_BOUND_PPM, 1))
    assert "drift by more than lease_drift" in (explanation or "")


def test_node_that_granted_no_lease_may_start_an_election() -> None:
    """With this seed, three of five nodes back the lease, and a fourth acknowledges the heartbeat without leases."""
    plan = Plan(cluster="sim", faults=("chaos",), seed=1027665, rate=5.0, explicit_fields=("rate",))
    assert simulate(generate_scenario(plan)).failure is None


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("strategy", ["storm", "swarm", "uniform"])
def test_chaos_keeps_clocks_within_the_drift_bound_in_runs_with_leases(strategy: str) -> None:
    plans = [Plan(cluster="sim", faults=("chaos",), strategy=strategy, seed=seed) for seed in range(400)]
    with_leases = [scenario for scenario in map(generate_scenario, plans) if scenario.conditions.limits.lease_drift]
    assert strategy == "uniform" or 20 < len(with_leases) < 200
    for scenario in with_leases:
        if explanation := explain_unsurvivable_faults(scenario):
            assert any(fault.family == "rot" for fault in scenario.faults)
            assert "clocks" not in explanation


def test_chaos_keeps_clocks_within_the_drift_bound_of_a_planted_lease_bug() -> None:
    for seed in range(60):
        for fault in generate_random_sim_run(seed, "", {"lease_drift": 110_000}).faults:
            assert fault.family != "clock" or abs(fault.parameters["rate_ppm"]) <= 50_000
