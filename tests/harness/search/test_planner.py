"""Chaos on real nodes tries first what it has tried least."""

import itertools
from collections import Counter

import pytest

from splitbrain.harness.cluster import NANOSECONDS, Fault
from splitbrain.harness.config.plan import Plan, validate_plan
from splitbrain.harness.disk.crash_coverage import CrashAttempt, NodePhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, NODE_KILLING_TYPES
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.search.fault_kinds import allowed_fault_kinds, fault_kind_name
from splitbrain.harness.search.memory import FaultAttempt, SearchMemory, SearchRunRecord, SearchTotals
from splitbrain.harness.search.planner import plan_chaos


def chaos(seed=1, *, without=(), **fields):
    return Plan(**{"nodes": 3, **fields}, faults=("chaos", *(f"-{family}" for family in without)), seed=seed)


def remember(memory, faults, script_seconds=3.0):
    """Records the faults as if they had all been run."""
    attempts = []
    for fault in faults:
        seconds = script_seconds if FAULT_TYPES[fault.family].exclusive else (fault.until - fault.at) / NANOSECONDS
        attempts.append(FaultAttempt(fault_kind_name(fault), seconds, took_effect=True))
    memory.add(SearchRunRecord(SearchTotals(runs=1), attempts))


def search(runs, **fields):
    memory = SearchMemory()
    for seed in range(runs):
        remember(memory, plan_chaos(chaos(seed, **fields), memory))
    return memory


def overlap(one, other):
    return one.at <= other.until and other.at <= one.until


def test_a_family_that_has_never_taken_effect_is_tried_less_often():
    memory = SearchMemory()
    memory.add_run(SearchRunRecord(SearchTotals(runs=1), [FaultAttempt("stall", 12.0, took_effect=False)]))
    faults = plan_chaos(chaos(nodes=1, without=("crash",), seconds=20.0), memory)
    counts = Counter(fault.family for fault in faults)
    assert (counts["stall"], counts["slow"] > 1) == (0, True)


def test_the_schedule_depends_on_the_seed_and_the_memory_alone():
    memory = search(2)
    assert plan_chaos(chaos(7), memory) == plan_chaos(chaos(7), memory)
    assert plan_chaos(chaos(7), memory) != plan_chaos(chaos(8), memory)
    assert plan_chaos(chaos(7), memory) != plan_chaos(chaos(7), SearchMemory())


def test_the_kinds_of_a_family_take_turns_from_run_to_run():
    attempts = search(7).attempts_by_kind()
    for family, kinds in allowed_fault_kinds(chaos()).items():
        rounds = [attempts[kind] / weight for kind, weight in Counter(kinds).items()]
        assert max(rounds) - min(rounds) <= 1, family
        assert max(rounds) > 0, family


def test_a_long_search_tries_every_kind():
    attempts = search(60).attempts_by_kind()
    assert [kind for kinds in allowed_fault_kinds(chaos()).values() for kind in kinds if not attempts[kind]] == []


@pytest.mark.parametrize("seed", range(20))
def test_faults_fit_into_the_run_and_into_each_other(seed):
    plan = chaos(seed, seconds=120, tempo=1 + seed % 3)
    faults = plan_chaos(plan, SearchMemory())
    assert len({fault.id for fault in faults}) == len(faults)
    assert all(0 < fault.at < fault.until <= plan.faults_end_ns for fault in faults)
    assert sum(fault.family == "rot" for fault in faults) <= 1
    overlapping = [(a.family, b.family) for a, b in itertools.combinations(faults, 2) if overlap(a, b)]
    assert overlapping
    for families in overlapping:
        assert not any(FAULT_TYPES[family].exclusive for family in families)
        assert not set(families) <= NODE_KILLING_TYPES


def test_the_shortest_run_of_a_slow_store_has_a_fault():
    for seed in range(20):
        plan = chaos(seed, seconds=10, tempo=20)
        faults = plan_chaos(plan, SearchMemory())
        assert faults
        assert all(fault.at < fault.until <= plan.faults_end_ns for fault in faults)


def test_families_that_are_ruled_out_do_not_come_back_inside_others():
    faults = plan_chaos(chaos(without=("power",), seconds=600), SearchMemory(), unavailable=("pause",))
    assert not {"power", "pause"} & {fault.family for fault in faults}
    moves = [COMPOUND_FAULTS[fault.kind] for fault in faults if fault.family == "compound"]
    assert moves
    assert all(move.is_possible({"power", "pause"}, node_count=3, has_leader=True) for move in moves)
    crashes = [fault for fault in faults if fault.family == "crash"]
    assert crashes
    assert "power" not in {fault.kind for fault in crashes}
    assert not any(fault.parameters.get("promote") for fault in crashes)


def test_a_single_node_gets_no_faults_of_the_network():
    faults = plan_chaos(chaos(nodes=1, seconds=600), SearchMemory())
    families = {fault.family for fault in faults}
    assert {"crash", "kill", "power"} <= families
    assert not {"partition", "delay", "packets", "members"} & families


def test_a_family_that_was_ruled_out_for_long_does_not_take_all_the_time():
    memory = search(50, without=("crash",))
    faults = plan_chaos(chaos(), memory)
    assert {fault.family for fault in faults if fault.at < 20 * NANOSECONDS} > {"crash"}


def test_a_kind_that_not_every_store_survives_comes_only_on_request_and_then_in_every_run():
    assert "power:unsynced-names" not in search(60).kinds
    for seed in range(10):
        plan = validate_plan(Plan(nodes=3, faults=("chaos", "power:unsynced-names"), seed=seed))
        assert "power:unsynced-names" in map(fault_kind_name, plan_chaos(plan, SearchMemory()))


def test_scripts_that_end_at_once_do_not_fill_the_schedule():
    memory = search(8)
    for kind, record in memory.kinds.items():
        if kind.startswith("maintenance"):
            record.attempts *= 300  # so each has taken 10 ms
    families = Counter(fault.family for fault in plan_chaos(chaos(2, seconds=120), memory))
    assert 0 < families["maintenance"] < families["crash"] + families["compound"]


@pytest.mark.parametrize("seed", range(5))
def test_the_first_crashes_are_of_the_frequent_kinds(seed):
    faults = plan_chaos(chaos(seed, seconds=120), SearchMemory())
    assert [fault.kind for fault in faults if fault.family == "crash"][:4] == ["kill", "power", "kill", "kill"]


def test_a_crash_in_a_first_start_does_not_use_up_the_turn_of_a_kill():
    memory = SearchMemory()
    remember(memory, [Fault("crash-0", "crash", "kill", ("one",), {"phase": "first-start"}, 0, 1)])
    assert not memory.attempts_by_kind()["crash:kill"]


def test_untried_crash_points_get_more_time_once_the_search_is_under_way():
    def count_crashes(seconds_so_far, fired_at):
        memory = SearchMemory()
        memory.add_run(
            SearchRunRecord(
                SearchTotals(1, seconds_so_far),
                [],
                [CrashAttempt(NodePhase.RESTART, "kill after", fired_at, ("sync a",))],
            )
        )
        return sum(fault.family == "crash" for fault in plan_chaos(chaos(seconds=120), memory))

    assert count_crashes(60, None) == count_crashes(600, "sync a") < count_crashes(600, None)
