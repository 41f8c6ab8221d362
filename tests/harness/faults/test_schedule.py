"""The nemesis: schedules are data, drawn from the seed alone; shapes are sets of directed edges."""

from __future__ import annotations

import itertools

import msgspec
import pytest

from splitbrain.harness.cluster import NANOSECONDS, Fault, LeaderHistory
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.catalog import (
    NODE_KILLING_TYPES,
    SCHEDULABLE_TYPES,
    default_variants_of,
    describe_fault,
    resolve_edges,
)
from splitbrain.harness.faults.kill import KILLS
from splitbrain.harness.faults.network_delay import DELAYS
from splitbrain.harness.faults.partition import PARTITIONS
from splitbrain.harness.faults.schedule import generate_schedule
from splitbrain.harness.faults.targets import resolve_targets

NODES = ("n1", "n2", "n3", "n4", "n5")


def schedule(seed: int, families: tuple[str, ...] = SCHEDULABLE_TYPES, seconds: int = 30) -> tuple[Fault, ...]:
    return generate_schedule(seed, families, NODES, 3 * NANOSECONDS, (seconds - 2) * NANOSECONDS)


def partition(kind: str, order: tuple[str, ...] = NODES, **more: object) -> Fault:
    targets = ("leader",) if kind in {"halves", "isolate-leader", "one-way"} else ()
    return Fault("p", "partition", kind, targets, {"order": order, **more}, 0, 1)


def test_the_same_seed_draws_the_same_schedule_and_another_seed_another_one() -> None:
    assert schedule(1) == schedule(1)
    assert schedule(1) != schedule(2)


def test_a_schedule_survives_its_file() -> None:
    """Schedules are saved before the run; the same file runs on every cluster."""
    drawn = schedule(4)
    again = msgspec.json.decode(msgspec.json.encode(drawn), type=tuple[Fault, ...])
    assert [resolve_edges(each, "n2", NODES) for each in again if each.family == "partition"] == [
        resolve_edges(each, "n2", NODES) for each in drawn if each.family == "partition"
    ]


def test_leaving_a_family_out_does_not_change_the_others() -> None:
    alone = schedule(7, tuple(family for family in SCHEDULABLE_TYPES if family != "pause"))
    assert alone == tuple(fault for fault in schedule(7) if fault.family != "pause")
    kills = [(fault.targets, fault.parameters) for fault in schedule(7) if fault.family == "kill"]
    assert [(fault.targets, fault.parameters) for fault in schedule(7, ("kill",))][: len(kills)] == kills


@pytest.mark.parametrize("seed", range(20))
def test_everybody_is_killed_once_while_somebody_is_cut_off_and_back_before_the_cut_ends(seed: int) -> None:
    faults = schedule(seed, ("partition", "kill"))
    isolations = [fault for fault in faults if fault.kind in {"halves", "isolate-leader", "isolate-one"}]
    everybody = [fault for fault in faults if (fault.family, fault.targets) == ("kill", ("all",))]
    assert any(
        cut.at < kill.at and kill.until + NANOSECONDS // 2 < cut.until for cut in isolations for kill in everybody
    )


@pytest.mark.parametrize("seed", range(20))
def test_the_followers_are_killed_once_while_no_other_cut_keeps_them_from_coming_back(seed: int) -> None:
    """A planted bug that needs a leader whose followers come back to it was missed where a partition came in between."""
    partitions = [fault for fault in schedule(seed, ("partition", "kill")) if fault.family == "partition"]
    place = next(place for place, fault in enumerate(partitions) if fault.kind == "leaders-apart")
    kills = [fault for fault in schedule(seed, ("partition", "kill")) if fault.family == "kill"]
    kill = next(fault for fault in kills if fault.targets == ("followers",))
    # After an isolation containers need up to 1.2 s to speak to each other again: a deposed leader should be heard first.
    assert partitions[place].at + 1.25 * NANOSECONDS < kill.at
    assert kill.until + NANOSECONDS // 2 < partitions[place + 1].at


@pytest.mark.parametrize("seed", range(20))
def test_faults_stay_inside_their_time_and_within_a_family_one_ends_before_the_next_begins(seed: int) -> None:
    for family in SCHEDULABLE_TYPES:
        faults = [fault for fault in schedule(seed) if fault.family == family]
        assert all(3 * NANOSECONDS <= fault.at < fault.until <= 28 * NANOSECONDS for fault in faults)
        assert all(one.until <= two.at for one, two in itertools.pairwise(faults))


@pytest.mark.parametrize("seed", range(20))
def test_a_run_of_15_seconds_already_acts_on_the_leader_with_every_family(seed: int) -> None:
    plan = Plan(seconds=15)
    for family in set(SCHEDULABLE_TYPES) - {
        "rot",
        "crash",
    }:  # rot may cost only one copy; a crash chooses its node later
        faults = generate_schedule(seed, (family,), NODES, plan.baseline_ns, plan.faults_end_ns)
        assert any({"leader", "all"} & set(fault.targets) for fault in faults), family


def test_families_that_end_processes_take_turns() -> None:
    """A node that is down already cannot be killed: the second fault would have done nothing."""
    for seed in range(20):
        outages = sorted(
            (fault.at, fault.until, fault.family) for fault in schedule(seed) if fault.family in NODE_KILLING_TYPES
        )
        assert len({family for *_, family in outages}) > 1
        assert all(one[1] <= two[0] for one, two in itertools.pairwise(outages))


@pytest.mark.parametrize("seed", range(20))
def test_the_first_leader_that_is_cut_off_is_not_killed_before_it_can_do_harm(seed: int) -> None:
    """A planted bug that needs a deposed leader was missed by runs that killed it while it was cut off."""
    halves, alone, apart = [fault for fault in schedule(seed) if fault.family == "partition"][:3]
    assert [halves.kind, alone.kind, apart.kind] == ["halves", "isolate-leader", "leaders-apart"]
    assert (halves.targets, apart.at) == (("leader",), alone.until)
    early = {fault.family for fault in schedule(seed) if fault.at < halves.until}
    assert early <= {"partition", "crash", "compound"}, "only faults that run alone begin at once"


def test_whoever_was_isolated_is_kept_apart_from_the_new_leader_and_from_nobody_else() -> None:
    leaders = LeaderHistory().after_election(1, "n4").after_election(2, "n2")
    assert resolve_edges(partition("leaders-apart"), leaders.current, NODES, leaders.previous) == [
        ("n2", "n4"),
        ("n4", "n2"),
    ]
    assert len(resolve_edges(partition("leaders-apart"), "", NODES)) == 2


def test_who_led_before_is_another_node_and_old_news_change_nothing() -> None:
    leaders = LeaderHistory().after_election(1, "n1").after_election(3, "n2").after_election(4, "n2")
    assert leaders == LeaderHistory(4, "n2", "n1")
    assert leaders.after_election(2, "n5") == leaders


def test_thirty_seconds_see_most_kinds() -> None:
    for seed in range(20):
        faults = schedule(seed, ("partition", "kill"))
        assert len({fault.kind for fault in faults if fault.family == "partition"}) >= len(PARTITIONS) - 2
        assert len({fault.targets for fault in faults if fault.family == "kill"}) >= len(set(KILLS)) - 2


def test_delays_slow_every_edge_of_whom_they_hit_by_less_than_an_election_timeout() -> None:
    drawn = [fault for seed in range(20) for fault in schedule(seed, ("delay",))]
    assert {fault.kind for fault in drawn} == set(DELAYS)
    for fault in drawn:
        edges = resolve_edges(fault, "n2", NODES)
        hit = set(resolve_targets(fault, "n2", NODES))
        assert set(edges) == {(a, b) for a in NODES for b in NODES if a != b and {a, b} & hit}
        assert fault.kind != "slow-leader" or hit == {"n2"}
        assert 0 < fault.parameters["delay_ms"] + fault.parameters["jitter_ms"] < 300
        assert f"{fault.parameters['delay_ms']} ms" in describe_fault(fault)


def test_halves_cut_both_ways_between_a_majority_and_a_minority() -> None:
    edges = resolve_edges(partition("halves"), "n1", NODES)
    assert set(edges) == {(a, b) for a in NODES for b in NODES if (a in {"n1", "n2"}) != (b in {"n1", "n2"})}


@pytest.mark.parametrize("leader", NODES)
def test_halves_put_the_leader_where_the_schedule_says(leader: str) -> None:
    for targets, size in [(("leader",), 2), ((), 3)]:
        fault = msgspec.structs.replace(partition("halves"), targets=targets)
        edges = resolve_edges(fault, leader, NODES)
        assert len({node for node, _ in edges} - {b for a, b in edges if a == leader}) == size


@pytest.mark.parametrize("leader", NODES)
def test_a_leader_is_never_the_bridge(leader: str) -> None:
    assert any(leader in edge for edge in resolve_edges(partition("bridge"), leader, NODES))


def test_isolating_the_leader_cuts_the_leader_of_that_moment() -> None:
    assert resolve_edges(partition("isolate-leader"), "n4", NODES) == sorted(
        [("n4", other) for other in NODES if other != "n4"] + [(other, "n4") for other in NODES if other != "n4"]
    )
    assert {a for a, _ in resolve_edges(partition("isolate-leader", ("n3", "n1", "n2", "n4", "n5")), "", NODES)} == set(
        NODES
    )


@pytest.mark.parametrize("size", [3, 4, 5, 7, 9])
def test_in_a_majority_ring_every_node_hears_a_majority_and_no_two_the_same_one(size: int) -> None:
    nodes = tuple(f"n{number}" for number in range(1, size + 1))
    edges = set(resolve_edges(partition("majority-ring", nodes), "n1", nodes))
    heard = {node: frozenset(other for other in nodes if (other, node) not in edges) for node in nodes}
    assert all(len(others) == size // 2 + 1 for others in heard.values())
    assert len(set(heard.values())) == size


def test_a_bridge_is_two_halves_that_one_node_connects() -> None:
    edges = set(resolve_edges(partition("bridge"), "n1", NODES))
    assert not any("n3" in edge for edge in edges)
    assert ("n1", "n5") in edges
    assert ("n5", "n1") in edges
    assert ("n1", "n2") not in edges


@pytest.mark.parametrize("direction, expected", [("deaf", ("n1", "n2")), ("mute", ("n2", "n1"))])
def test_one_way_cuts_one_direction_only(direction: str, expected: tuple[str, str]) -> None:
    edges = set(resolve_edges(partition("one-way", direction=direction), "n2", NODES))
    assert expected in edges
    assert (expected[1], expected[0]) not in edges
    assert len(edges) == 4


def test_an_unknown_shape_is_refused_by_name() -> None:
    with pytest.raises(ValueError, match="no partition is called 'star'"):
        resolve_edges(partition("star"), "n1", NODES)


@pytest.mark.parametrize(
    "target, count", [("one", 1), ("leader", 1), ("followers", 4), ("minority", 2), ("majority", 3), ("all", 5)]
)
def test_symbolic_targets_are_resolved_with_the_leader_last(target: str, count: int) -> None:
    fault = Fault("k", "kill", "kill", (target,), {"order": NODES, "stagger_ns": 0}, 0, 1)
    chosen = resolve_targets(fault, "n1", NODES)
    assert len(chosen) == count
    assert ("n1" in chosen) == (target != "followers")
    if "n1" in chosen:
        assert chosen[-1] == "n1"


def test_each_kind_of_fault_can_be_asked_for_by_itself() -> None:
    """`leaders-apart` follows an isolation if there is one."""
    for name in sorted(f"{family}:{card}" for family in SCHEDULABLE_TYPES for card in default_variants_of(family)):
        assert schedule(1, (name,)), name


@pytest.mark.parametrize(
    "family, seconds", [("partition", 10), ("kill", 10), ("pause", 10), ("restart", 10), ("delay", 12), ("version", 12)]
)
def test_over_the_seeds_of_a_short_run_every_kind_gets_its_turn(family: str, seconds: int) -> None:
    plan, seen = Plan(seconds=seconds), set()
    for seed in range(1, 30):
        faults = generate_schedule(seed, (family,), NODES, plan.baseline_ns, plan.faults_end_ns)
        assert len(faults) <= 2
        seen |= {fault.targets[0] if family in {"kill", "pause"} else fault.kind for fault in faults}
    assert seen == set(default_variants_of(family))


def test_the_only_fault_of_a_slow_store_mostly_isolates_the_leader() -> None:
    drawn = [
        generate_schedule(seed, ["partition"], NODES, 0, 21 * NANOSECONDS, time_scale=5.0) for seed in range(1, 31)
    ]
    only = [each[0].kind for each in drawn if len(each) == 1]
    assert len(only) == 30
    assert sum(kind in {"isolate-leader", "halves"} for kind in only) >= 20


def test_of_families_that_end_processes_none_leaves_no_time_for_another() -> None:
    """`--faults kill,restart` never restarted a node: kills came too often."""
    for seed in range(1, 20):
        assert {fault.family for fault in schedule(seed, ("kill", "restart"), 20)} == {"kill", "restart"}
        outages = sorted((fault.at, fault.until) for fault in schedule(seed, ("kill", "restart", "power"), 40))
        assert all(one[1] <= two[0] for one, two in itertools.pairwise(outages))
    plan = Plan(seconds=6)
    first = [
        generate_schedule(seed, ("kill", "power"), NODES, plan.baseline_ns, plan.faults_end_ns)[0] for seed in (1, 2)
    ]
    assert [fault.family for fault in first] == ["kill", "power"], "where there is time for one, they take turns"


def test_faults_of_a_store_without_leaders_name_nodes() -> None:
    # Such a store gets only the compound faults that need no leader.
    faults = [fault for seed in range(20) for fault in schedule(seed) if fault.family != "compound"]
    called = {describe_fault(fault, has_leader=False) for fault in faults}
    assert not [each for each in called if "leader" in each]
    assert describe_fault(partition("halves"), has_leader=False) == "halves, n1 in the minority"
    assert describe_fault(partition("isolate-leader"), has_leader=False) == "isolate n1"
    assert describe_fault(partition("isolate-leader")) == "isolate-leader"
