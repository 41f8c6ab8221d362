"""Reads by lease in the simulator: clean while clocks differ as little as the lease allows for, and a stale read beyond that."""

from __future__ import annotations

import msgspec
import pytest

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.sim_chaos import draw_chaos
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.failures.validate_scenario import explain_unsurvivable_faults
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions, HostConditions
from splitbrain.harness.sim.run import simulate
from splitbrain.raftnode.messages import Limits
from splitbrain.workloads.scripted import PlannedOp

IDS = ("n1", "n2", "n3")
SLOW = -700_000  # the leader's clock runs at three tenths of its rate
BOUND = 750_000


def run(lease_drift: int, seed: int) -> Scenario:
    """A leader with a slow clock is cut off, replaced within 200 ms, and asked all the time."""
    limits = Limits(lease_drift=lease_drift, election_min=150 * MILLISECOND, election_max=200 * MILLISECOND)
    until = Trigger(on="installed", after=1_500 * MILLISECOND)
    faults = (
        Fault("slow", "clock", "rate", ("leader",), {"order": IDS, "rate_ppm": SLOW}, 900 * MILLISECOND, until),
        Fault("cut", "partition", "isolate", ("leader",), {"order": IDS}, 1_100 * MILLISECOND, until),
    )
    asked = [
        PlannedOp(at * MILLISECOND, worker, "register", f, "r1", at * 10 + worker if f == "write" else None, 300, 100)
        for at in range(200, 2_000, 25)
        for worker, f in enumerate(("read", "read", "read", "write", "write", "write"))
    ]
    plan = Plan(
        cluster="sim", nodes=3, faults=("chaos",), workloads=("register",), seconds=3.0, concurrency=6, seed=seed
    )
    return Scenario(plan, Conditions(limits=limits, host=HostConditions(drift_ppm=0)), faults, tuple(asked))


def test_a_clock_beyond_the_bound_lets_a_deposed_leader_answer_from_an_old_state() -> None:
    """A control: the lease is only as good as its bound on clocks.

    Its voters are convicted before anybody reads; judged by what clients saw, the reads are.
    """
    assert Failure("invariant", "lease-kept") in [simulate(run(100_000, seed)).failure for seed in range(5)]
    seen = [msgspec.structs.replace(run(100_000, seed), black_box=True) for seed in range(5)]
    assert Failure("history", "register") in [simulate(each).failure for each in seen]


def test_the_same_clock_within_the_bound_does_no_harm() -> None:
    coverage = Coverage()
    assert [simulate(run(BOUND, seed), coverage=coverage).failure for seed in range(5)] == [None] * 5
    assert coverage.hits_by_probe["lease-read"] > 20
    assert coverage.hits_by_probe["lease-over"] > 0


def test_who_replays_a_run_is_told_that_its_clocks_are_beyond_the_bound() -> None:
    assert explain_unsurvivable_faults(run(BOUND, 1)) == ""
    assert "drift by more than lease_drift" in explain_unsurvivable_faults(run(100_000, 1))
    assert explain_unsurvivable_faults(run(0, 1)) == ""


def test_who_promised_nothing_is_free_to_vote() -> None:
    """Three of five nodes have promised to wait; the fourth has answered the same heartbeat without a promise, and stands for election."""
    plan = Plan(cluster="sim", faults=("chaos",), seed=1027665, rate=5.0, explicit_fields=("rate",))
    assert simulate(generate_scenario(plan)).failure is None


@pytest.mark.parametrize("strategy", ["storm", "swarm", "uniform"])
def test_chaos_draws_clocks_within_the_bound_where_it_draws_leases(strategy: str) -> None:
    """Chaos draws leases in a share of runs with conditions that honour the bound."""
    plan = Plan(cluster="sim", faults=("chaos",), strategy=strategy)
    drawn = [generate_scenario(msgspec.structs.replace(plan, seed=seed)) for seed in range(400)]
    leased = [each for each in drawn if each.conditions.limits.lease_drift]
    assert strategy == "uniform" or 20 < len(leased) < 200
    assert all(
        explain_unsurvivable_faults(each) == "" or any(fault.family == "rot" for fault in each.faults)
        for each in leased
    )
    assert all("clocks" not in explain_unsurvivable_faults(each) for each in leased)


def test_the_clocks_of_a_planted_bug_of_leases_honour_its_bound() -> None:
    for seed in range(60):
        chaos = draw_chaos(seed, "", {"lease_drift": 110_000})
        for fault in chaos.faults:
            assert fault.family != "clock" or abs(fault.parameters["rate_ppm"]) <= 50_000
