"""What chaos draws: the same for a seed in any process, within what Raft must survive, by shares that were measured."""

from __future__ import annotations

from collections import Counter

import pytest

from splitbrain.harness.cluster import NANOSECONDS, Fault, Trigger
from splitbrain.harness.config.chaos_strategies import STRATEGIES, STRATEGY_WEIGHTS
from splitbrain.harness.config.sim_chaos import SETTLE, draw_chaos
from splitbrain.harness.driver.scenario import decode_scenario, encode_scenario
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions
from splitbrain.raftnode.messages import Limits

SEEDS = range(400)


def families(faults: tuple[Fault, ...]) -> Counter[str]:
    return Counter(fault.family for fault in faults)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_seed_draws_the_same_every_time_and_another_seed_something_else(strategy: str) -> None:
    drawn = [draw_chaos(seed, strategy) for seed in range(50)]
    assert drawn == [draw_chaos(seed, strategy) for seed in range(50)]
    assert len({str(each) for each in drawn}) == 50


def test_strategies_are_drawn_by_their_shares() -> None:
    counts = Counter(draw_chaos(seed).strategy for seed in range(2_000))
    assert set(counts) == set(STRATEGY_WEIGHTS)
    for strategy, share in STRATEGY_WEIGHTS.items():
        assert counts[strategy] / 2_000 == pytest.approx(share / sum(STRATEGY_WEIGHTS.values()), abs=0.04)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_nothing_is_drawn_that_raft_need_not_survive(strategy: str) -> None:
    """Raft need not survive a lying fsync, even on one node, so chaos has none. Bits rot only where that can be told from a
    torn tail, at one node of a cluster that can do without it.
    """
    for seed in SEEDS:
        chaos = draw_chaos(seed, strategy)
        assert set(families(chaos.faults)) <= set(FAULT_TYPES)
        assert families(chaos.faults)["rot"] <= (1 if chaos.nodes > 2 else 0)
        ids = tuple(f"n{number + 1}" for number in range(chaos.nodes))
        rotten = [resolve_targets(fault, "", ids) for fault in chaos.faults if fault.family == "rot"]
        assert all(len(nodes) == 1 for nodes in rotten)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_faults_end_before_the_load_so_that_liveness_can_be_judged(strategy: str) -> None:
    """After faults stop, a core of nodes must elect, commit and converge within bounds."""
    for seed in SEEDS:
        chaos = draw_chaos(seed, strategy)
        end = round(chaos.seconds * NANOSECONDS) - SETTLE
        for fault in chaos.faults:
            for moment in (fault.at, fault.until):
                if isinstance(moment, Trigger):
                    assert moment.within <= end
                else:
                    assert moment <= end


def test_no_world_is_so_slow_by_itself_that_liveness_cannot_be_judged() -> None:
    """Where one sync in twenty took a second, for good and on all disks, no update was answered within twenty."""
    disks = [draw_chaos(seed).conditions.disk for seed in SEEDS]
    assert any(disk.late for disk in disks)
    assert max(disk.mean * disk.late_times for disk in disks) <= 200 * MILLISECOND


def test_a_storm_keys_faults_to_moments_and_lets_them_follow_one_another() -> None:
    storms = [draw_chaos(seed, "storm") for seed in SEEDS]
    awaited = Counter(fault.at.on for storm in storms for fault in storm.faults if isinstance(fault.at, Trigger))
    assert {"leader-elected", "vote-granted", "appended", "committed", "cut"} <= set(awaited)
    ids = [{fault.id for fault in storm.faults} for storm in storms]
    for storm, own in zip(storms, ids, strict=True):
        assert len(own) == len(storm.faults)
        for fault in storm.faults:
            for moment in (fault.at, fault.until):
                if isinstance(moment, Trigger) and ":" in moment.on:
                    assert moment.on.split(":")[0] in own
    hand_overs = sum(any(ends_with_another(fault) for fault in storm.faults) for storm in storms)
    aftershocks = sum(any(fault.id.endswith("-again") for fault in storm.faults) for storm in storms)
    assert 0.2 < hand_overs / len(storms) < 0.6
    assert 0.15 < aftershocks / len(storms) < 0.6


def ends_with_another(fault: Fault) -> bool:
    return isinstance(fault.until, Trigger) and fault.until.on.endswith(":installed")


def test_what_is_wanted_is_not_drawn_and_leaves_the_strategy_as_it_was() -> None:
    for seed in range(60):
        plain, asked = draw_chaos(seed), draw_chaos(seed, overrides={"nodes": 4, "rate": 7.0})
        assert (asked.nodes, asked.rate) == (4, 7.0)
        assert asked.strategy == plain.strategy


def test_nodes_of_one_cluster_have_limits_of_their_own_in_half_of_the_runs() -> None:
    """Which options a node has, and whether they change when it is started anew, is its own affair: no promise may depend on it."""
    drawn = [draw_chaos(seed, "storm") for seed in SEEDS]
    odd = [chaos for chaos in drawn if chaos.conditions.own_limits]
    assert 0.4 < len(odd) / len(drawn) < 0.6
    assert all(len(chaos.conditions.own_limits) == chaos.nodes for chaos in odd)
    assert all(chaos.conditions.host.incarnations for chaos in odd)
    for name in ("sessions", "election_min", "sticky", "lease_drift"):
        assert any(len({getattr(limits, name) for limits in chaos.conditions.own_limits}) > 1 for chaos in odd), name
    assert any(chaos.conditions.by_turns for chaos in odd)
    assert all(
        chaos.nodes // 2 < chaos.conditions.lost_disks < chaos.nodes for chaos in odd if chaos.conditions.lost_disks
    )


def test_a_scenario_of_a_release_without_own_limits_is_read_as_it_was() -> None:
    text = b'{"plan": {}, "conditions": {"limits": {"sessions": 2}, "founders": 2}, "faults": []}'
    scenario = decode_scenario(text)
    assert [scenario.conditions.limits_for_node(place) for place in range(3)] == [(Limits(sessions=2),)] * 3
    assert b"own_limits" not in encode_scenario(scenario)


def test_a_node_takes_the_options_of_the_next_one_whenever_it_is_started_anew() -> None:
    own = tuple(Limits(sessions=number) for number in (1, 2, 3))
    assert Conditions(own_limits=own).limits_for_node(1) == own[1:2]
    assert Conditions(own_limits=own, by_turns=True).limits_for_node(1) == (own[1], own[2], own[0])
