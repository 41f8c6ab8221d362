"""Tests that schedules depend on the seed alone and order their faults well, and which links each partition blocks."""

from __future__ import annotations

import itertools
import zlib

import msgspec
import pytest

from splitbrain.harness.cluster import Fault, LeaderHistory
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.catalog import (
    NODE_KILLING_TYPES,
    SCHEDULABLE_TYPES,
    describe_fault,
    list_default_fault_variants,
    list_links_affected_by_fault,
)
from splitbrain.harness.faults.network.delay import DELAY_KINDS
from splitbrain.harness.faults.network.partition import COMMON_PARTITION_KINDS
from splitbrain.harness.faults.process.kill import KILL_VARIANTS
from splitbrain.harness.faults.scheduling.schedule import generate_schedule
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.search.allowed_faults import format_fault_type_and_variant
from splitbrain.harness.search.named_coverage import list_named_kinds
from splitbrain.harness.util.units import SECOND

NODES = ("n1", "n2", "n3", "n4", "n5")


def make_schedule(
    seed: int, fault_names: tuple[str, ...] = SCHEDULABLE_TYPES, seconds: int = 30, **options
) -> tuple[Fault, ...]:
    return generate_schedule(
        seed, fault_names, Plan(nodes=len(NODES)).topology, 3 * SECOND, (seconds - 2) * SECOND, **options
    )


def make_partition(kind: str, order: tuple[str, ...] = NODES, **parameters: object) -> Fault:
    targets = ("leader",) if kind in {"halves", "isolate-leader", "one-way"} else ()
    return Fault("p", "partition", kind, targets, {"order": order, **parameters}, 0, 1)


def test_same_seed_gives_same_schedule_and_other_seed_a_different_one() -> None:
    assert make_schedule(1) == make_schedule(1)
    assert make_schedule(1) != make_schedule(2)


def test_schedule_keeps_its_partitions_after_json_round_trip() -> None:
    schedule = make_schedule(4)
    decoded = msgspec.json.decode(msgspec.json.encode(schedule), type=tuple[Fault, ...])
    assert [list_links_affected_by_fault(fault, "n2", NODES) for fault in decoded if fault.family == "partition"] == [
        list_links_affected_by_fault(fault, "n2", NODES) for fault in schedule if fault.family == "partition"
    ]


def test_leaving_out_one_fault_type_does_not_change_the_others() -> None:
    without_pauses = make_schedule(7, tuple(fault_type for fault_type in SCHEDULABLE_TYPES if fault_type != "pause"))
    assert without_pauses == tuple(fault for fault in make_schedule(7) if fault.family != "pause")


@pytest.mark.parametrize("version, checksum", [(1, 1194514699), (2, 945718360)])
def test_schedules_of_a_version_never_change(version, checksum):
    names = [("partition", "kill"), ("partition", "kill", "pause"), ("kill", "power", "clock"), ("restart", "delay")]
    cases = itertools.product(range(10), names, (10, 15, 20, 30, 60))
    assert zlib.crc32(msgspec.json.encode([make_schedule(*case, version=version) for case in cases])) == checksum


@pytest.mark.parametrize("first_seed", [1, 70_000_000, 4_580_140_000_000])
def test_twenty_short_runs_try_every_kind_and_begin_differently(first_seed):
    plan = Plan(nodes=3, seconds=20)
    schedules = [
        generate_schedule(seed, plan.faults, plan.topology, plan.baseline_ns, plan.faults_end_ns)
        for seed in range(first_seed, first_seed + 20)
    ]
    tried = {format_fault_type_and_variant(fault) for faults in schedules for fault in faults}
    assert tried >= set(list_named_kinds(plan))
    assert len({faults[0].kind for faults in schedules}) >= 4
    before_kills = [itertools.takewhile(lambda fault: fault.family != "kill", faults) for faults in schedules]
    assert any(fault.kind == "isolate-one" for faults in before_kills for fault in faults)


@pytest.mark.parametrize("fault_type", SCHEDULABLE_TYPES)
def test_runs_together_have_the_kinds_that_a_night_expects(fault_type):
    faults = [fault for seed in range(20) for fault in make_schedule(seed, (fault_type,), 20)]
    assert set(map(format_fault_type_and_variant, faults)) == set(list_named_kinds(Plan(faults=(fault_type,))))


def test_shortest_runs_begin_differently():
    plan = Plan(nodes=3, seconds=10)
    arguments = ("partition",), plan.topology, plan.baseline_ns, plan.faults_end_ns
    assert len({generate_schedule(seed, *arguments)[0].kind for seed in range(10)}) >= 3


@pytest.mark.parametrize("has_leader", [True, False])
def test_only_a_store_with_a_leader_is_expected_to_have_faults_at_it(has_leader):
    assert ("partition:isolate-leader" in list_named_kinds(Plan(has_leader=has_leader))) == has_leader


def test_kind_that_runs_only_on_request_comes_first():
    for seed in range(20):
        first = make_schedule(seed, ("power", "power:unsynced-names"))[0]
        assert format_fault_type_and_variant(first) == "power:unsynced-names"


def count_runs_with(overlaps):
    """Counts those of 100 runs in which some kill and some partition fit."""
    schedules = [make_schedule(seed, ("partition", "kill")) for seed in range(100)]
    return sum(any(overlaps(*pair) for pair in itertools.permutations(faults, 2)) for faults in schedules)


def test_all_nodes_are_usually_killed_and_restarted_within_one_isolation():
    def overlaps(kill, isolation):
        has_kinds = kill.targets == ("all",) and isolation.kind in {"halves", "isolate-leader", "isolate-one"}
        return has_kinds and isolation.at < kill.at and kill.until + SECOND // 2 < isolation.until

    assert count_runs_with(overlaps) >= 90


def test_followers_are_usually_killed_during_leaders_apart():
    """Guards a planted bug that shows only if the followers return to their leader before the next partition."""

    def overlaps(kill, apart):
        has_kinds = kill.targets == ("followers",) and apart.kind == "leaders-apart"
        # Containers need up to 1.2 s to reconnect after an isolation, and the deposed leader should reconnect first.
        return has_kinds and apart.at + 1.25 * SECOND < kill.at and kill.until < apart.until + 0.4 * SECOND

    assert count_runs_with(overlaps) >= 95


@pytest.mark.parametrize("seed", range(20))
def test_faults_stay_within_fault_period_and_never_overlap_within_a_type(seed: int) -> None:
    schedule = make_schedule(seed)
    for fault_type in SCHEDULABLE_TYPES:
        faults = [fault for fault in schedule if fault.family == fault_type]
        assert all(3 * SECOND <= fault.at < fault.until <= 28 * SECOND for fault in faults)
        assert all(earlier.until <= later.at for earlier, later in itertools.pairwise(faults))


# Bit rot always targets one random node, and a crash chooses its node only when it starts.
@pytest.mark.parametrize("fault_type", [name for name in SCHEDULABLE_TYPES if name not in {"rot", "crash"}])
def test_nearly_every_run_of_15_seconds_targets_the_leader(fault_type: str) -> None:
    plan = Plan(seconds=15)
    arguments = (fault_type,), plan.topology, plan.baseline_ns, plan.faults_end_ns
    schedules = [generate_schedule(seed, *arguments) for seed in range(20)]
    assert sum(any({"leader", "all"} & set(fault.targets) for fault in faults) for faults in schedules) >= 18


def test_outages_of_different_fault_types_never_overlap() -> None:
    """Guards against a second fault without effect, because a node that is already down cannot be killed."""
    for seed in range(20):
        outages = sorted(
            (fault.at, fault.until, fault.family) for fault in make_schedule(seed) if fault.family in NODE_KILLING_TYPES
        )
        assert len({fault_type for *_, fault_type in outages}) > 1
        assert all(earlier[1] <= later[0] for earlier, later in itertools.pairwise(outages))


@pytest.mark.parametrize("seed", range(20))
def test_isolated_leader_is_not_killed_before_it_can_do_harm(seed: int) -> None:
    """Guards a planted bug that needs a deposed leader, and that is missed if the isolated leader is killed."""
    faults = make_schedule(seed, ("partition", "kill", "power"))
    apart = next(each for each in faults if each.kind == "leaders-apart")
    (first,) = (each for each in faults if each.kind == "isolate-leader" and each.until == apart.at)
    assert not [
        each for each in faults if each.family != "partition" and each.at < first.until and first.at < each.until
    ]


def test_leaders_apart_separates_only_the_leader_and_its_predecessor() -> None:
    leaders = LeaderHistory().after_election(1, "n4").after_election(2, "n2")
    assert list_links_affected_by_fault(make_partition("leaders-apart"), leaders.current, NODES, leaders.previous) == [
        ("n2", "n4"),
        ("n4", "n2"),
    ]
    assert len(list_links_affected_by_fault(make_partition("leaders-apart"), "", NODES)) == 2


def test_leader_history_keeps_distinct_predecessor_and_ignores_old_terms() -> None:
    leaders = LeaderHistory().after_election(1, "n1").after_election(3, "n2").after_election(4, "n2")
    assert leaders == LeaderHistory(4, "n2", "n1")
    assert leaders.after_election(2, "n5") == leaders


def test_run_of_30_seconds_includes_most_variants() -> None:
    for seed in range(20):
        faults = make_schedule(seed, ("partition", "kill"))
        assert len({fault.kind for fault in faults if fault.family == "partition"}) >= len(COMMON_PARTITION_KINDS) - 2
        assert len({fault.targets for fault in faults if fault.family == "kill"}) >= len(set(KILL_VARIANTS)) - 2


def test_delays_affect_every_edge_of_their_targets_by_less_than_election_timeout() -> None:
    schedule = [fault for seed in range(20) for fault in make_schedule(seed, ("delay",))]
    assert {fault.kind for fault in schedule} == set(DELAY_KINDS)
    for fault in schedule:
        edges = list_links_affected_by_fault(fault, "n2", NODES)
        targets = set(resolve_targets(fault, "n2", NODES))
        assert set(edges) == {(a, b) for a in NODES for b in NODES if a != b and {a, b} & targets}
        assert fault.kind != "slow-leader" or targets == {"n2"}
        assert 0 < fault.parameters["delay_ms"] + fault.parameters["jitter_ms"] < 300
        assert f"{fault.parameters['delay_ms']} ms" in describe_fault(fault)


def test_halves_blocks_both_directions_between_majority_and_minority() -> None:
    edges = list_links_affected_by_fault(make_partition("halves"), "n1", NODES)
    assert set(edges) == {(a, b) for a in NODES for b in NODES if (a in {"n1", "n2"}) != (b in {"n1", "n2"})}


@pytest.mark.parametrize("leader", NODES)
def test_halves_puts_leader_on_the_side_that_the_fault_names(leader: str) -> None:
    for targets, size in [(("leader",), 2), ((), 3)]:
        fault = msgspec.structs.replace(make_partition("halves"), targets=targets)
        edges = list_links_affected_by_fault(fault, leader, NODES)
        assert len({node for node, _ in edges} - {b for a, b in edges if a == leader}) == size


@pytest.mark.parametrize("leader", NODES)
def test_leader_is_never_the_bridge(leader: str) -> None:
    assert any(leader in edge for edge in list_links_affected_by_fault(make_partition("bridge"), leader, NODES))


def test_isolate_leader_cuts_off_the_current_leader() -> None:
    assert list_links_affected_by_fault(make_partition("isolate-leader"), "n4", NODES) == sorted(
        [("n4", other) for other in NODES if other != "n4"] + [(other, "n4") for other in NODES if other != "n4"]
    )
    assert {
        a
        for a, _ in list_links_affected_by_fault(
            make_partition("isolate-leader", ("n3", "n1", "n2", "n4", "n5")), "", NODES
        )
    } == set(NODES)


@pytest.mark.parametrize("size", [3, 4, 5, 7, 9])
def test_majority_ring_gives_every_node_a_different_majority(size: int) -> None:
    nodes = tuple(f"n{number}" for number in range(1, size + 1))
    edges = set(list_links_affected_by_fault(make_partition("majority-ring", nodes), "n1", nodes))
    senders = {node: frozenset(other for other in nodes if (other, node) not in edges) for node in nodes}
    assert all(len(others) == size // 2 + 1 for others in senders.values())
    assert len(set(senders.values())) == size


def test_bridge_leaves_one_node_connected_to_both_halves() -> None:
    edges = set(list_links_affected_by_fault(make_partition("bridge"), "n1", NODES))
    assert not any("n3" in edge for edge in edges)
    assert ("n1", "n5") in edges
    assert ("n5", "n1") in edges
    assert ("n1", "n2") not in edges


@pytest.mark.parametrize("direction, expected", [("deaf", ("n1", "n2")), ("mute", ("n2", "n1"))])
def test_one_way_partition_blocks_only_one_direction(direction: str, expected: tuple[str, str]) -> None:
    edges = set(list_links_affected_by_fault(make_partition("one-way", direction=direction), "n2", NODES))
    assert expected in edges
    assert (expected[1], expected[0]) not in edges
    assert len(edges) == 4


def test_unknown_partition_kind_raises_error_with_its_name() -> None:
    with pytest.raises(ValueError, match="no partition is called 'star'"):
        list_links_affected_by_fault(make_partition("star"), "n1", NODES)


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


def test_each_variant_can_be_scheduled_alone() -> None:
    """Includes `leaders-apart`, which normally follows the isolation of a leader."""
    for name in sorted(
        f"{fault_type}:{variant}"
        for fault_type in SCHEDULABLE_TYPES
        for variant in list_default_fault_variants(fault_type)
    ):
        assert make_schedule(1, (name,)), name


@pytest.mark.parametrize(
    "fault_type, seconds",
    [("partition", 10), ("kill", 10), ("pause", 10), ("restart", 10), ("delay", 12), ("version", 12)],
)
def test_short_runs_cover_every_variant_across_seeds(fault_type: str, seconds: int) -> None:
    plan, variants = Plan(seconds=seconds), set()
    for seed in range(1, 30):
        faults = generate_schedule(
            seed, (fault_type,), Plan(nodes=len(NODES)).topology, plan.baseline_ns, plan.faults_end_ns
        )
        assert len(faults) <= 2
        variants |= {fault.targets[0] if fault_type in {"kill", "pause"} else fault.kind for fault in faults}
    assert variants == set(list_default_fault_variants(fault_type))


def test_only_fault_of_slow_store_usually_isolates_the_leader() -> None:
    schedules = [
        generate_schedule(seed, ["partition"], Plan(nodes=len(NODES)).topology, 0, 21 * SECOND, time_scale=5.0)
        for seed in range(1, 31)
    ]
    only = [faults[0].kind for faults in schedules if len(faults) == 1]
    assert len(only) == 30
    assert sum(kind in {"isolate-leader", "halves"} for kind in only) >= 20


def test_node_killing_fault_types_leave_time_for_each_other() -> None:
    """Covers a regression in which the kills of `--faults kill,restart` left no time for any restart."""
    for seed in range(1, 20):
        assert {fault.family for fault in make_schedule(seed, ("kill", "restart"), 20)} == {"kill", "restart"}
        outages = sorted((fault.at, fault.until) for fault in make_schedule(seed, ("kill", "restart", "power"), 40))
        assert all(earlier[1] <= later[0] for earlier, later in itertools.pairwise(outages))
    plan = Plan(seconds=6)
    first = [
        generate_schedule(
            seed, ("kill", "power"), Plan(nodes=len(NODES)).topology, plan.baseline_ns, plan.faults_end_ns
        )[0]
        for seed in (1, 2)
    ]
    assert [fault.family for fault in first] == ["kill", "power"], (
        "if only one fault fits, the types alternate across seeds"
    )


def test_labels_for_store_without_leader_name_nodes_instead() -> None:
    # Compound faults are left out, because a store without a leader gets only those that need none.
    faults = [fault for seed in range(20) for fault in make_schedule(seed) if fault.family != "compound"]
    labels = {describe_fault(fault, has_leader=False) for fault in faults}
    assert not [label for label in labels if "leader" in label]
    assert describe_fault(make_partition("halves"), has_leader=False) == "halves, n1 in the minority"
    assert describe_fault(make_partition("isolate-leader"), has_leader=False) == "isolate n1"
    assert describe_fault(make_partition("isolate-leader")) == "isolate-leader"
