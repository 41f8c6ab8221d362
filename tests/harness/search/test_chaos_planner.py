"""Tests that chaos on real nodes plans the least tried faults first."""

import itertools
from collections import Counter

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.faults.catalog import FAULT_TYPES, NODE_KILLING_TYPES
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.record.fault_history import is_clock_fault
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type, format_fault_type_and_variant
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import FaultAttempt, FaultKindStats, SearchHistory, SearchRunRecord, SearchTotals
from splitbrain.harness.search.kind_order import COARSE_MOVES, DENSE_MOVE_WEIGHTS
from splitbrain.harness.util.units import SECOND


def make_chaos_plan(seed=1, *, excluded=(), **fields):
    excluded = (*excluded, "hold")  # `test_hold_planner.py` has these.
    return Plan(**{"nodes": 3, **fields}, faults=("chaos", *(f"-{fault_type}" for fault_type in excluded)), seed=seed)


def record_faults_as_tried(memory, faults, script_seconds=3.0):
    """Records the faults as if they had all been run."""
    attempts = []
    for fault in faults:
        seconds = script_seconds if FAULT_TYPES[fault.family].exclusive else (fault.until - fault.at) / SECOND
        attempts.append(FaultAttempt(format_fault_type_and_variant(fault), seconds, took_effect=True))
    memory.add_run(SearchRunRecord(SearchTotals(runs=1), attempts))


def simulate_search(runs, **fields):
    memory = SearchHistory()
    for seed in range(runs):
        record_faults_as_tried(memory, plan_chaos_schedule(make_chaos_plan(seed, **fields), memory))
    return memory


@pytest.fixture(scope="module")
def long_search():
    return simulate_search(150)


def do_faults_overlap(one, other):
    return one.at <= other.until and other.at <= one.until


def test_fault_type_that_never_took_effect_is_tried_less_often():
    memory = SearchHistory()
    memory.add_run(SearchRunRecord(SearchTotals(runs=1), [FaultAttempt("stall", 12.0, took_effect=False)]))
    faults = plan_chaos_schedule(make_chaos_plan(nodes=1, excluded=("crash", "request"), seconds=20.0), memory)
    counts = Counter(fault.family for fault in faults)
    assert (counts["stall"], counts["slow"] > 0) == (0, True)


def test_schedule_depends_only_on_seed_and_memory():
    memory = simulate_search(2)
    assert plan_chaos_schedule(make_chaos_plan(7), memory) == plan_chaos_schedule(make_chaos_plan(7), memory)
    assert plan_chaos_schedule(make_chaos_plan(7), memory) != plan_chaos_schedule(make_chaos_plan(8), memory)
    assert plan_chaos_schedule(make_chaos_plan(7), memory) != plan_chaos_schedule(make_chaos_plan(7), SearchHistory())


def test_kinds_of_a_fault_type_take_turns_across_runs():
    attempts = simulate_search(7).attempts_by_kind()
    for fault_type, kinds in allowed_variants_by_fault_type(make_chaos_plan()).items():
        rounds = [attempts[kind] / weight for kind, weight in Counter(kinds).items()]
        # Failovers, moves and write faults have weights of their own. A run's opening may come out of turn.
        if not FAULT_TYPES[fault_type].causes_failover and fault_type not in {"disk", "compound"}:
            assert max(rounds) - min(rounds) <= 2, fault_type
        assert max(rounds) > 0, fault_type


@pytest.mark.thorough
def test_long_search_tries_every_kind(long_search):
    attempts = long_search.attempts_by_kind()
    assert [
        kind
        for kinds in allowed_variants_by_fault_type(make_chaos_plan()).values()
        for kind in kinds
        if not attempts[kind]
    ] == []


@pytest.mark.parametrize("seed", range(20))
def test_faults_fit_into_the_run_and_overlap_only_if_compatible(seed):
    plan = make_chaos_plan(seed, seconds=180, time_scale=1 + seed % 3)
    faults = plan_chaos_schedule(plan, SearchHistory())
    assert len({fault.id for fault in faults}) == len(faults)
    assert all(0 < fault.at < fault.until <= plan.faults_end_ns for fault in faults)
    assert sum(fault.family == "rot" for fault in faults) <= 1
    overlapping = [(a.family, b.family) for a, b in itertools.combinations(faults, 2) if do_faults_overlap(a, b)]
    assert overlapping
    for fault_types in overlapping:
        assert not any(FAULT_TYPES[fault_type].exclusive for fault_type in fault_types)
        assert not set(fault_types) <= NODE_KILLING_TYPES


def test_shortest_run_of_slow_store_has_a_fault():
    for seed in range(20):
        plan = make_chaos_plan(seed, seconds=10, time_scale=20)
        faults = plan_chaos_schedule(plan, SearchHistory())
        assert faults
        assert all(fault.at < fault.until <= plan.faults_end_ns for fault in faults)


def test_excluded_fault_types_are_not_used_inside_other_faults():
    faults = plan_chaos_schedule(
        make_chaos_plan(excluded=("power",), seconds=600), SearchHistory(), unavailable_types=("pause",)
    )
    assert not {"power", "pause"} & {fault.family for fault in faults}
    compound_faults = [COMPOUND_FAULTS[fault.kind] for fault in faults if fault.family == "compound"]
    assert compound_faults
    assert all(compound.is_possible({"power", "pause"}, node_count=3, has_leader=True) for compound in compound_faults)
    crashes = [fault for fault in faults if fault.family == "crash"]
    assert crashes
    assert "power" not in {fault.kind for fault in crashes}
    assert not any(fault.parameters.get("promote") for fault in crashes)


def test_single_node_gets_no_network_faults():
    faults = plan_chaos_schedule(make_chaos_plan(nodes=1, seconds=600), SearchHistory())
    fault_types = {fault.family for fault in faults}
    assert {"crash", "kill", "power"} <= fault_types
    assert not {"partition", "delay", "packets", "members"} & fault_types


@pytest.mark.thorough
def test_long_excluded_fault_type_does_not_take_all_the_time():
    memory = simulate_search(50, excluded=("crash",))
    faults = plan_chaos_schedule(make_chaos_plan(), memory)
    assert {fault.family for fault in faults if fault.at < 20 * SECOND} > {"crash"}


@pytest.mark.thorough
def test_opt_in_kind_runs_only_if_named_and_then_in_every_run(long_search):
    assert "power:unsynced-names" not in long_search.kinds
    for seed in range(10):
        plan = validate_plan(Plan(nodes=3, faults=("chaos", "power:unsynced-names"), seed=seed))
        assert "power:unsynced-names" in map(format_fault_type_and_variant, plan_chaos_schedule(plan, SearchHistory()))


def test_scripts_that_end_at_once_do_not_fill_the_schedule():
    memory = simulate_search(8)
    for kind, stats in memory.kinds.items():
        if kind.startswith("maintenance"):
            stats.attempts *= 300  # With 300 times the attempts, each one appears to have taken 10 ms.
    fault_types = Counter(fault.family for fault in plan_chaos_schedule(make_chaos_plan(2, seconds=120), memory))
    assert 0 < fault_types["maintenance"] < fault_types["crash"] + fault_types["compound"]


@pytest.mark.parametrize("seed", range(5))
def test_first_crashes_are_of_the_frequent_kinds(seed):
    faults = plan_chaos_schedule(make_chaos_plan(seed, seconds=120), SearchHistory())
    crashes = [fault for fault in faults[1:] if fault.family == "crash"]
    assert {fault.kind for fault in crashes[:4]} == {"kill", "power"}


def test_crash_in_first_start_does_not_count_as_attempt_of_crash_kill():
    memory = SearchHistory()
    record_faults_as_tried(memory, [Fault("crash-0", "crash", "kill", ("one",), {"phase": "first-start"}, 0, 1)])
    assert not memory.attempts_by_kind()["crash:kill"]


def list_aimed_moves(faults):
    return [fault.kind for fault in faults if fault.family == "compound" and fault.kind != "steps"]


@pytest.mark.parametrize("seed", range(3))
def test_new_search_plays_all_precise_compound_faults_before_it_repeats_any_but_the_dense_ones(seed):
    plan = make_chaos_plan(seed, seconds=240)
    moves = list_aimed_moves(plan_chaos_schedule(plan, SearchHistory()))
    allowed = {kind.removeprefix("compound:") for kind in allowed_variants_by_fault_type(plan)["compound"]}
    precise = allowed - COARSE_MOVES - {"steps"}
    assert set(moves[: 2 * len(precise)]) >= precise
    sparse = precise - DENSE_MOVE_WEIGHTS.keys()
    assert set([move for move in moves if move not in DENSE_MOVE_WEIGHTS][: len(sparse)]) == sparse
    assert moves.index("paused-leader") < moves.index("double-vote")


@pytest.mark.parametrize("nodes, cut", [(1, "power:one"), (3, "power:all")])
@pytest.mark.parametrize("seed", range(5))
def test_new_store_loses_all_power_early_but_not_at_once(nodes, cut, seed):
    faults = plan_chaos_schedule(make_chaos_plan(seed, nodes=nodes), SearchHistory())
    starts_ns = [fault.at for fault in faults if format_fault_type_and_variant(fault) == cut]
    assert any(SECOND < start_ns < 12 * SECOND for start_ns in starts_ns)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("earlier_runs", [0, 1, 20])
@pytest.mark.parametrize("nodes", [1, 3])
def test_simultaneous_runs_begin_with_different_faults(nodes, earlier_runs):
    history = simulate_search(earlier_runs, nodes=nodes)
    schedules = [plan_chaos_schedule(make_chaos_plan(seed, nodes=nodes), history) for seed in range(100, 116)]
    assert len({format_fault_type_and_variant(faults[0]) for faults in schedules}) >= 14


def test_simultaneous_runs_divide_the_untried_compound_faults():
    schedules = [plan_chaos_schedule(make_chaos_plan(seed), SearchHistory()) for seed in range(16)]
    assert len({next(fault.kind for fault in faults if fault.family == "compound") for faults in schedules}) >= 7


def test_long_search_of_an_earlier_release_starves_no_move():
    kinds = allowed_variants_by_fault_type(make_chaos_plan())["compound"]
    history = SearchHistory(kinds={kind: FaultKindStats(100, 100, seconds=300.0) for kind in kinds})
    faults = plan_chaos_schedule(make_chaos_plan(seconds=900), history)
    is_dense = [move in DENSE_MOVE_WEIGHTS for move in list_aimed_moves(faults)]
    assert 0.4 < sum(is_dense) / len(is_dense) < 0.8


def test_short_run_has_its_aimed_fault():
    for seed in range(50):
        plan = Plan(nodes=3, faults=("chaos", "kill:n2"), seconds=5.0, seed=seed)
        assert any("n2" in fault.targets for fault in plan_chaos_schedule(plan, SearchHistory()))


@pytest.mark.parametrize("excluded, kills_all", [((), True), (("kill:all",), False)])
def test_write_faults_and_relapses_take_all_nodes_down_only_if_kills_may(excluded, kills_all):
    faults = plan_chaos_schedule(make_chaos_plan(excluded=excluded, seconds=600), SearchHistory())
    assert ("disk:no-space-all" in map(format_fault_type_and_variant, faults)) == kills_all
    assert any(fault.parameters.get("restarts_peers") for fault in faults) == kills_all


def test_file_damage_comes_once_even_if_no_other_fault_is_allowed():
    plan = make_chaos_plan(excluded=FAULT_TYPES.keys() - {"rot"})
    assert [fault.family for fault in plan_chaos_schedule(plan, SearchHistory())] == ["rot"]


@pytest.mark.parametrize("failover_seconds", [0.5, 1.5])
def test_stalls_and_pauses_lie_on_both_sides_of_the_measured_failover(failover_seconds):
    memory = SearchHistory()
    memory.add_run(SearchRunRecord(SearchTotals(1), [], failover_seconds=[failover_seconds, failover_seconds, 9.0]))
    faults = plan_chaos_schedule(make_chaos_plan(excluded=("crash", "compound"), seconds=400), memory)
    stalls = [fault for fault in faults if fault.family == "stall"]
    assert all(fault.parameters["optional"] for fault in stalls)
    pauses_ns = [fault.until - fault.at for fault in faults if fault.family == "pause"]
    for durations_ns in ([fault.parameters["slow_ns"] for fault in stalls], pauses_ns):
        assert 2 * min(durations_ns) < failover_seconds * SECOND < max(durations_ns)


@pytest.mark.parametrize("excluded", [(), ("clock",)])
def test_double_vote_stops_clocks_only_if_the_run_allows_it(excluded):
    faults = plan_chaos_schedule(make_chaos_plan(excluded=excluded, seconds=120), SearchHistory())
    assert {is_clock_fault(fault) for fault in faults if fault.kind == "double-vote"} == {not excluded}


def test_category_that_is_far_ahead_does_not_erase_the_lag_of_another():
    seconds_by_kind = {"compound:handover": 20, "crash:kill": 60, "power:all": 80, "request:late": 9, "maintenance": 9}
    memory = SearchHistory()
    memory.add_run(SearchRunRecord(SearchTotals(1), [FaultAttempt(*each, True) for each in seconds_by_kind.items()]))
    faults = plan_chaos_schedule(make_chaos_plan(), memory)[1:]
    assert next(fault.family for fault in faults if fault.family in {"compound", "crash"}) == "compound"


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("seed", range(3))
def test_next_run_has_the_faults_that_earlier_ones_have_not_reached(seed):
    memory = simulate_search(20)
    unreached = ("members", "compound:isolated-removal")
    memory.kinds = {kind: stats for kind, stats in memory.kinds.items() if not kind.startswith(unreached)}
    kinds = list(map(format_fault_type_and_variant, plan_chaos_schedule(make_chaos_plan(seed), memory)))
    assert all(any(kind.startswith(name) for kind in kinds) for name in unreached)


def test_crashes_at_the_first_start_do_not_make_other_crashes_look_short():
    def plan_after(first_start_crashes):
        attempts = [FaultAttempt("crash:kill", 8.0, took_effect=True)]
        attempts += [FaultAttempt("crash", 0.0, took_effect=True)] * first_start_crashes
        history = SearchHistory()
        history.add_run(SearchRunRecord(SearchTotals(runs=1), attempts))
        return [fault.family for fault in plan_chaos_schedule(make_chaos_plan(seconds=120), history)]

    assert plan_after(3) == plan_after(0)
