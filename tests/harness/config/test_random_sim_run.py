"""Tests that simulated chaos is reproducible, follows its probabilities, and stays within what Raft must survive."""

from __future__ import annotations

from collections import Counter

import pytest

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.chaos_strategies import STRATEGIES, STRATEGY_WEIGHTS
from splitbrain.harness.config.random_sim_faults import FAULT_FREE_END_NS
from splitbrain.harness.config.random_sim_run import generate_random_sim_run
from splitbrain.harness.driver.scenario import encode_scenario
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.raftnode.messages import Limits
from tests.support.sampling import seeds

SEEDS = range(400)


def ends_when_another_fault_starts(fault: Fault) -> bool:
    return isinstance(fault.until, Trigger) and fault.until.on.endswith(":installed")


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_same_seed_draws_the_same_run_and_different_seeds_differ(strategy: str) -> None:
    runs = [generate_random_sim_run(seed, strategy) for seed in range(50)]
    assert runs == [generate_random_sim_run(seed, strategy) for seed in range(50)]
    assert len({str(run) for run in runs}) == 50


@pytest.mark.thorough
def test_strategies_are_drawn_according_to_their_weights() -> None:
    counts = Counter(generate_random_sim_run(seed).strategy for seed in range(2_000))
    assert set(counts) == set(STRATEGY_WEIGHTS)
    for strategy, weight in STRATEGY_WEIGHTS.items():
        assert counts[strategy] / 2_000 == pytest.approx(weight / sum(STRATEGY_WEIGHTS.values()), abs=0.04)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_bit_rot_hits_at_most_one_node_of_a_cluster_that_can_spare_it(strategy: str) -> None:
    for seed in seeds(400):
        chaos = generate_random_sim_run(seed, strategy)
        assert {fault.family for fault in chaos.faults} <= set(FAULT_TYPES)
        rot_faults = [fault for fault in chaos.faults if fault.family == "rot"]
        assert len(rot_faults) <= (1 if chaos.nodes > 2 else 0)
        node_ids = tuple(f"n{number + 1}" for number in range(chaos.nodes))
        assert all(len(resolve_targets(fault, "", node_ids)) == 1 for fault in rot_faults)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_faults_end_before_the_load_so_that_liveness_can_be_checked(strategy: str) -> None:
    for seed in seeds(400):
        chaos = generate_random_sim_run(seed, strategy)
        end_ns = round(chaos.seconds * SECOND) - FAULT_FREE_END_NS
        for fault in chaos.faults:
            for time in (fault.at, fault.until):
                latest_ns = time.within if isinstance(time, Trigger) else time
                assert latest_ns <= end_ns


def test_late_syncs_are_short_enough_for_the_liveness_check() -> None:
    """When one sync in twenty took a second on all disks, a correct cluster committed nothing for twenty seconds."""
    disks = [generate_random_sim_run(seed).conditions.disk for seed in SEEDS]
    assert any(disk.late for disk in disks)
    assert max(disk.mean * disk.late_times for disk in disks) <= 200 * MILLISECOND


def test_storm_faults_follow_protocol_events_and_other_faults() -> None:
    storms = [generate_random_sim_run(seed, "storm") for seed in SEEDS]
    start_events = {fault.at.on for storm in storms for fault in storm.faults if isinstance(fault.at, Trigger)}
    assert {"leader-elected", "vote-granted", "appended", "committed", "cut"} <= start_events
    for storm in storms:
        fault_ids = {fault.id for fault in storm.faults}
        assert len(fault_ids) == len(storm.faults)
        for fault in storm.faults:
            for time in (fault.at, fault.until):
                if isinstance(time, Trigger) and ":" in time.on:
                    assert time.on.split(":")[0] in fault_ids
    back_to_back_count = sum(any(map(ends_when_another_fault_starts, storm.faults)) for storm in storms)
    follow_up_count = sum(any(fault.id.endswith("-again") for fault in storm.faults) for storm in storms)
    assert 0.2 < back_to_back_count / len(storms) < 0.6
    assert 0.15 < follow_up_count / len(storms) < 0.6


def test_overrides_replace_drawn_values_without_changing_the_strategy() -> None:
    for seed in range(60):
        overridden = generate_random_sim_run(seed, overrides={"nodes": 4, "rate": 7.0})
        assert (overridden.nodes, overridden.rate) == (4, 7.0)
        assert overridden.strategy == generate_random_sim_run(seed).strategy


def test_half_of_the_storms_give_their_nodes_different_limits() -> None:
    """Safety must not depend on all nodes having the same options, or on a node keeping its options at a restart."""
    storms = [generate_random_sim_run(seed, "storm") for seed in SEEDS]
    mixed = [chaos for chaos in storms if chaos.conditions.own_limits]
    assert 0.4 < len(mixed) / len(storms) < 0.6
    assert all(len(chaos.conditions.own_limits) == chaos.nodes for chaos in mixed)
    assert all(chaos.conditions.host.incarnations for chaos in mixed)
    for name in ("sessions", "election_min", "sticky", "lease_drift"):
        assert any(len({getattr(limits, name) for limits in chaos.conditions.own_limits}) > 1 for chaos in mixed), name
    assert any(chaos.conditions.by_turns for chaos in mixed)
    for chaos in mixed:
        if chaos.conditions.lost_disks:
            assert chaos.nodes // 2 < chaos.conditions.lost_disks < chaos.nodes


def test_old_scenario_without_per_node_limits_gives_all_nodes_the_shared_limits() -> None:
    scenario = decode_scenario(b'{"plan": {}, "conditions": {"limits": {"sessions": 2}, "founders": 2}, "faults": []}')
    assert [scenario.conditions.limits_for_node(index) for index in range(3)] == [(Limits(sessions=2),)] * 3
    assert b"own_limits" not in encode_scenario(scenario)


def test_node_cycles_through_all_limits_if_they_change_at_restarts() -> None:
    limits = tuple(Limits(sessions=count) for count in (1, 2, 3))
    assert Conditions(own_limits=limits).limits_for_node(1) == limits[1:2]
    assert Conditions(own_limits=limits, by_turns=True).limits_for_node(1) == (limits[1], limits[2], limits[0])
