"""Faults that are aimed at roles and nodes hit only those, and every role gets its turn."""

from __future__ import annotations

from itertools import combinations

import pytest

from splitbrain.harness.adapters.declarations.roles import Role
from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria, find_criteria_needing_longer_run
from splitbrain.harness.analysis.role_faults import count_faults_by_role, describe_roles_missed_by_faults
from splitbrain.harness.analysis.stale_read_roles import NodeRoles
from splitbrain.harness.cluster import FaultProgress
from splitbrain.harness.config.named_faults import build_fault_from_name
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.diagnosis.node_roles import LEADER
from splitbrain.harness.disk.crash_point_coverage import (
    CoverageRecord,
    CrashAttempt,
    CrashCoverage,
    NodePhase,
    count_crashes_per_crash_point,
)
from splitbrain.harness.driver.fault_timing import FaultTiming
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.scenario_validation import find_scenario_problems
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, describe_fault, list_links_affected_by_fault
from splitbrain.harness.faults.scheduling.aims import expand_fault_name_per_target
from splitbrain.harness.faults.scheduling.schedule import generate_schedule
from splitbrain.harness.faults.scheduling.triggers import FaultScheduler
from splitbrain.harness.record.fault_history import has_live_leader
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import SECOND
from tests.support.harness.topologies import FILE_STORE, SHARDS, SHOP, lay_out, make_plan_with_roles

NO_OPERATOR_FAULTS = ("chaos", "-members", "-replace", "-transfer", "-snapshot", "-point", "-maintenance")


def schedule(topology, *names, seed=1, seconds=120):
    return generate_schedule(seed, names, topology, 0, seconds * SECOND)


def build(name, topology, number=1):
    return build_fault_from_name(name, topology, number, number * SECOND, (number + 5) * SECOND)


def cut_pairs(fault, topology):
    return {frozenset(edge) for edge in list_links_affected_by_fault(fault, "", topology.node_ids)}


@pytest.mark.parametrize(
    "name, targets",
    [
        ("kill:cache", {("cache",)}),
        ("pause:app1", {("app1",)}),
        ("pause:app", {("app1",), ("app2",)}),
        ("power:db", {("db",)}),
        ("clock:app2", {("app2",)}),
    ],
)
def test_an_aimed_fault_hits_only_its_aim(name, targets):
    assert {fault.targets for fault in schedule(SHOP, name)} == targets


def test_a_partition_between_two_roles_cuts_no_other_link():
    cuts = {frozenset(cut_pairs(fault, SHOP)) for fault in schedule(SHOP, "partition:app/cache")}
    one, other = frozenset({"app1", "cache"}), frozenset({"app2", "cache"})
    assert cuts == {frozenset({one}), frozenset({other}), frozenset({one, other})}


def test_an_isolation_reaches_all_roles_and_other_partitions_stay_within_the_role():
    assert len(cut_pairs(build("partition:db", SHOP), SHOP)) == 3
    assert len(cut_pairs(build("delay:db", SHOP), SHOP)) == 3
    nodes = {node for pair in cut_pairs(build("partition:master:halves", FILE_STORE), FILE_STORE) for node in pair}
    assert nodes == {"master1", "master2", "master3"}


@pytest.mark.parametrize("seed", range(10))
def test_each_role_is_hit_before_any_is_hit_twice(seed):
    first_kills = schedule(FILE_STORE, "kill", seed=seed)[:3]
    assert {fault.parameters["role"] for fault in first_kills} == {"master", "volume", "filer"}
    assert [fault.targets for fault in first_kills if fault.parameters["role"] == "master"] == [("leader",)]


def test_most_faults_hit_a_store_that_has_no_other_fault():
    faults = schedule(SHOP, "partition:app/cache", "kill:cache", "power:db", "pause:app", seconds=600)
    overlaps = [(first, second) for first, second in combinations(faults, 2) if second.at <= first.until]
    assert 0.05 < len(overlaps) / len(faults) < 0.3
    for first, second in overlaps:
        assert first.family != second.family
        assert {first.family, second.family} != {"kill", "power"}
    assert {fault.family for fault in faults[:4]} == {"partition", "kill", "power", "pause"}


@pytest.mark.thorough
def test_a_role_that_is_not_durable_is_killed_only_if_it_is_named():
    assert {fault.parameters["role"] for fault in schedule(SHOP, "kill", "power")} == {"db", "app"}
    for faults, is_killed in ((NO_OPERATOR_FAULTS, False), ((*NO_OPERATOR_FAULTS, "kill:cache"), True)):
        plans = [make_plan_with_roles(SHOP, faults=faults, seed=seed, seconds=600) for seed in range(3)]
        kills = [fault for plan in plans for fault in generate_scenario(plan).faults if fault.family == "kill"]
        assert any("cache" in fault.targets for fault in kills) == is_killed


@pytest.mark.parametrize("topology", [SHOP, FILE_STORE, SHARDS])
def test_chaos_hits_every_role_with_valid_faults_that_respect_outage_limits(topology):
    scenario = generate_scenario(make_plan_with_roles(topology, faults=NO_OPERATOR_FAULTS, seconds=1200))
    assert list(find_scenario_problems(scenario)) == []
    assert {fault.parameters.get("role") for fault in scenario.faults} >= {role.name for role in topology.roles}
    for fault in scenario.faults:
        is_outage = FAULT_TYPES[fault.family].can_cause_outage and fault.family != "restart"
        if fault.parameters.get("role") == "volume" and is_outage:
            assert len(fault.targets) == 1
            assert fault.family != "crash" or fault.parameters["spares_majority"]
        assert fault.family != "compound" or fault.parameters["role"] != "volume"


def test_a_second_outage_of_a_limited_role_waits_for_the_first():
    faults = (
        build("kill:volume", FILE_STORE),
        build("pause:volume", FILE_STORE, 2),
        build("kill:filer", FILE_STORE, 3),
    )
    timing = FaultTiming(create_empty_run_log(make_plan_with_roles(FILE_STORE), faults), 60 * SECOND, is_replay=True)
    assert timing.must_hold(FaultScheduler(faults[1:2], 60 * SECOND), {"kill-1"}, 4 * SECOND)
    assert not timing.must_hold(FaultScheduler(faults[1:2], 60 * SECOND), set(), 4 * SECOND)
    assert not timing.must_hold(FaultScheduler(faults[2:], 60 * SECOND), {"kill-1"}, 4 * SECOND)


@pytest.mark.parametrize(
    "name, topology, message",
    [
        ("kill:cach", SHOP, "did you mean cache"),
        ("kill:app3:one", SHOP, "unknown role or node 'app3'"),
        ("kill:app:every", SHOP, "unknown kind of kill fault 'every'"),
        ("kill:app:leader", SHOP, "app has no leader"),
        ("kill:leader", SHOP, "db has no leader"),
        ("kill:app/cache", SHOP, "only partitions and request faults have two sides"),
        ("partition:app/app1", SHOP, "app1 on both sides"),
        ("partition:app/", SHOP, "unknown role or node ''"),
        ("partition:app:halves", SHOP, "app has only 2 nodes"),
        ("kill:volume:all", FILE_STORE, "at most 1 node of volume may be down"),
        ("compound:volume", FILE_STORE, "at most 1 node of volume may be down"),
        ("kill:master1:leader", FILE_STORE, "need not be the leader"),
    ],
)
def test_impossible_aims_are_explained(name, topology, message):
    with pytest.raises(UsageError, match=message):
        expand_fault_name_per_target(name, topology)


def test_nodes_of_a_store_without_roles_can_be_aimed_at():
    topology = Plan().topology
    assert {fault.targets for fault in schedule(topology, "pause:n2")} == {("n2",)}
    assert {fault.targets for fault in schedule(topology, "kill:n2", "kill:leader")} == {("n2",), ("leader",)}
    assert cut_pairs(build("partition:n1/n4", topology), topology) == {frozenset({"n1", "n4"})}


def test_labels_name_the_nodes_or_the_role():
    assert describe_fault(build("kill:cache", SHOP)) == "kill cache"
    assert describe_fault(build("partition:app1/db", SHOP)) == "app1 cut off from db"
    assert describe_fault(build("kill:west:leader", SHARDS)) == "kill leader (west)"


def record_fault(log, fault, nodes):
    for phase in (FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT, FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED):
        log.faults.steps.append(FaultProgress(fault.id, phase, fault.at, {"nodes": nodes}))


def test_an_aimed_fault_that_never_happened_extends_the_run_and_is_reported():
    plan = make_plan_with_roles(SHOP, faults=("kill:db", "kill:cache", "pause:db"), workloads=("register",))
    faults = (build("kill:db", SHOP), build("pause:db", SHOP, 2))
    log = create_empty_run_log(plan, faults)
    log.operations.completions = [
        (at * SECOND // 10, *kind, "ok") for at in range(1, 280) for kind in log.operation_kinds
    ]
    for fault in faults:
        record_fault(log, fault, ["db"])
    assert list(find_criteria_needing_longer_run(log).values()) == ["kill:cache"]
    assert describe_roles_missed_by_faults(count_faults_by_role(log)) == ["cache, by any fault", "app, by any fault"]
    log.schedule += (build("kill:cache", SHOP, 3),)
    record_fault(log, log.schedule[-1], ["cache"])
    assert find_criteria_needing_longer_run(log) == {}
    assert describe_roles_missed_by_faults(count_faults_by_role(log))[0] == "cache, by pause faults"


def test_a_short_run_that_kills_the_only_database_can_pass():
    plan = make_plan_with_roles(SHOP, faults=("kill:db",), workloads=("register",), seconds=4)
    log = create_empty_run_log(plan, (build("kill:db", SHOP),))
    times_ns = [*range(1, 10), *range(log.times.faults_end_ns + 1, log.times.faults_end_ns + 10)]
    log.operations.completions = [(at_ns, *kind, "ok") for at_ns in times_ns for kind in log.operation_kinds]
    criteria = [criterion for criterion in evaluate_pass_criteria(log) if "under faults" in criterion.name]
    assert [criterion.met for criterion in criteria] == [True] * len(log.operation_kinds)


def test_successes_before_the_first_fault_do_not_count_as_under_faults():
    plan = make_plan_with_roles(SHOP, faults=("kill:db",), workloads=("register",))
    log = create_empty_run_log(plan, (build("kill:db", SHOP),))
    kill_ns = (log.times.baseline_end_ns + log.times.faults_end_ns) // 2
    log.faults.steps.append(FaultProgress(log.schedule[0].id, FaultPhase.INSTALLED, kill_ns, {"nodes": ["db"]}))
    times_ns = range(1, kill_ns, SECOND // 10)
    log.operations.completions = [(at_ns, *kind, "ok") for at_ns in times_ns for kind in log.operation_kinds]
    criteria = [criterion for criterion in evaluate_pass_criteria(log) if "under faults" in criterion.name]
    assert [criterion.met for criterion in criteria] == [False] * len(log.operation_kinds)


def test_skipped_file_damage_is_explained_by_its_reason():
    plan = make_plan_with_roles(SHARDS, faults=("rot",), workloads=("register",))
    fault = build("rot:west1", SHARDS)
    log = create_empty_run_log(plan, (fault,))
    log.faults.steps.append(FaultProgress(fault.id, FaultPhase.REQUESTED, fault.at, {}))
    log.faults.steps.append(FaultProgress(fault.id, FaultPhase.NOT_REACHED, fault.at, {}, {"reason": "no update"}))
    advice_by_name = {criterion.name: criterion.advice for criterion in evaluate_pass_criteria(log)}
    assert advice_by_name["rot faults that started"] == "no update"


def test_each_shard_has_its_own_leader():
    kill = build("kill:east:leader", SHARDS)
    log = create_empty_run_log(make_plan_with_roles(SHARDS), (kill,))
    log.nodes.elections = [(-2, "east1", 1), (-1, "west2", 7)]
    assert log.leader_before(0, log.role_of_fault(kill)) == (1, "east1")
    assert NodeRoles(log).role_during("east1", 0, 1) == LEADER
    assert has_live_leader(log)
    record_fault(log, kill, ["east1"])
    log.nodes.elections.append((2 * SECOND, "west3", 8))
    assert not has_live_leader(log)


def test_crash_points_are_counted_for_each_role():
    record, coverage = CoverageRecord(), CrashCoverage()
    coverage.resume_from(record)
    attempt = CrashAttempt(NodePhase.SERVING, "kill before", "sync log", ("sync log",))
    coverage.for_role("db").add_attempt(attempt)
    assert coverage.for_role("db").typical_points(NodePhase.SERVING) == {"sync log"}
    assert coverage.for_role("cache").typical_points(NodePhase.SERVING) == set()
    (summary,) = count_crashes_per_crash_point(record, coverage.attempts)
    assert (summary.role, summary.point, summary.tries) == ("db", "sync log", 1)


@pytest.mark.parametrize("name", ["kill::one", "kill:n2:", "kill:"])
def test_a_name_with_an_empty_part_is_refused(name):
    with pytest.raises(UsageError, match="has an empty part"):
        validate_plan(Plan(faults=(name,)))


@pytest.mark.parametrize("faults", [("kill:leadr",), ("chaos", "kill:leadr")])
def test_a_misspelled_kind_is_refused_before_a_shipped_adapter_is_loaded(faults):
    with pytest.raises(UsageError, match="did you mean leader"):
        validate_plan(Plan(system="etcd", faults=faults))


@pytest.mark.parametrize("name", ["restart:n2:succession", "members:n2:shrink", "transfer:n2"])
def test_a_fault_that_follows_the_leader_cannot_be_aimed_at_one_node(name):
    with pytest.raises(UsageError, match="need not be the leader"):
        expand_fault_name_per_target(name, Plan().topology)


def test_restarts_of_each_new_leader_spare_other_nodes_and_limited_roles():
    limited = lay_out({"shard": Role(count=3, leader=True, at_most_down=1)})
    assert {fault.kind for fault in schedule(Plan().topology, "restart:n2")} == {"rolling", "crash-loop"}
    assert {fault.kind for fault in schedule(limited, "restart")} == {"rolling", "crash-loop"}
    assert "succession" in {fault.kind for fault in schedule(SHARDS, "restart")}


@pytest.mark.parametrize("seed", range(10))
def test_every_chaos_run_has_the_aimed_faults(seed):
    plan = make_plan_with_roles(SHOP, faults=(*NO_OPERATOR_FAULTS, "kill:cache", "clock:app2"), seed=seed)
    hits = {(fault.family, fault.targets) for fault in generate_scenario(plan).faults}
    assert hits >= {("kill", ("cache",)), ("clock", ("app2",))}


def test_chaos_does_not_pass_without_its_aimed_fault():
    faults = (build("kill:db", SHOP), build("kill:cache", SHOP, 2))
    log = create_empty_run_log(make_plan_with_roles(SHOP, faults=("chaos", "kill:cache")), faults)
    for fault, is_met in zip(faults, (False, True), strict=True):
        record_fault(log, fault, list(fault.targets))
        results = {criterion.name: criterion.met for criterion in evaluate_pass_criteria(log)}
        assert results["kill:cache faults that took effect"] == is_met


def test_chaos_partitions_two_roles_with_one_node_each():
    plan = make_plan_with_roles(lay_out({"db": Role(), "app": Role(clients=True)}), faults=NO_OPERATOR_FAULTS)
    assert allowed_variants_by_fault_type(plan)["partition"] == [
        "partition:db:isolate-one",
        "partition:app:isolate-one",
    ]
    assert "partition" not in allowed_variants_by_fault_type(
        make_plan_with_roles(lay_out({"db": Role()}), faults=("chaos",))
    )
