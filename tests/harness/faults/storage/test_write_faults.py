"""Tests the disk faults that a node lives through: which stores they catch, and where they are planned."""

import json
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.caveats import list_caveats
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.disk import syscall_interceptor_client
from splitbrain.harness.disk.write_errors import CAN_CUT_WRITES
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.scenario_validation import find_scenario_problems
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import can_faults_overlap, get_fault_kind
from splitbrain.harness.faults.storage.write_faults import NO_AIO_ERROR_ARRIVED
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.runner import cluster_lifecycle
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.store_setup import prepare_plan_adapter
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness import aio_store, short_write_store
from tests.support.harness.plans import fit_plan_to_adapter
from tests.support.sampling import tiered_params

OUTCOMES = {
    "go-on": ("violation", "n1 ran out of disk space at `write log`, with a short write"),
    "truncate": ("pass", "errors of writes through mmap, which the store uses for index"),
    "exit": ("pass", "deliberate exit of n1"),
    "segfault": ("violation", "SIGSEGV"),
}


def is_write_fault(fault):
    return get_fault_kind(fault.family, fault.kind).fails_writes


def build_fault(node_ids):
    parameters = {"order": node_ids, "errors_ns": SECOND // 2, "slow_ns": 0}
    return Fault("disk-1", "disk", "no-space", ("all",), parameters, 2 * SECOND, 3 * SECOND)


@pytest.mark.slow
@pytest.mark.skipif(not CAN_CUT_WRITES, reason="short writes need Linux 5.19")
@pytest.mark.parametrize("after_error", tiered_params(list(OUTCOMES), gate=["go-on"]))
def test_store_is_judged_by_what_it_does_after_a_short_write(tmp_path, splitbrain, after_error):
    plan = Plan(
        system=short_write_store.__file__,
        options=(f"after_error={after_error}",),
        nodes=1,
        workloads=("append",),
        faults=("disk",),
        scheduled_faults=(build_fault(["n1"]),),
        seconds=10.0,
        rate=50.0,
        skip_adapter_check=True,
        out=str(tmp_path),
    )
    result = run_plan(plan, SilentProgress(), report=False)
    outcome, text = OUTCOMES[after_error]
    assert result.outcome == outcome, result.reasons
    assert text in " ".join(splitbrain("show", str(result.run)).stdout.split())


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("collector", ["inline", "thread", "ring", "ring-later"])
def test_store_that_ignores_errors_of_aio_is_caught_or_the_run_says_that_none_arrived(tmp_path, collector):
    plan = Plan(
        system=aio_store.__file__,
        options=(f"collector={collector}",),
        nodes=1,
        workloads=("append",),
        faults=("disk",),
        scheduled_faults=(replace(build_fault(["n1"]), kind="failing-writes"),),
        seconds=15.0,
        rate=50.0,
        skip_adapter_check=True,
        out=str(tmp_path),
    )
    result = run_plan(plan, SilentProgress(), report=False)
    if collector.startswith("ring"):
        assert (result.outcome, any(each.is_failure for each in result.findings)) == ("inconclusive", False)
        assert NO_AIO_ERROR_ARRIVED in " ".join([*result.reasons, *result.caveats])
    else:
        assert result.outcome == "violation", result.reasons


@pytest.mark.parametrize(
    "counts, has_caveat",
    [
        ({}, False),
        ({"failed_aio": 1, "undelivered_aio": 1}, False),
        ({"undelivered_aio": 1}, True),
        ({"failed_aio": 1, "missed_aio": 1}, True),
    ],
)
def test_pass_says_if_errors_of_aio_did_not_arrive(counts, has_caveat):
    log = create_empty_run_log(Plan(nodes=1), (build_fault(["n1"]),))
    evidence = {"writes": {"n1": {"first_call": "write log", **counts}}}
    log.faults.steps.append(FaultProgress("disk-1", FaultPhase.TOOK_EFFECT, SECOND, {}, evidence))
    assert any("Linux AIO" in caveat for caveat in list_caveats(log, {})) == has_caveat


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize(
    "cluster, is_expected", [("local", True), ("local", False), pytest.param("docker", True, marks=pytest.mark.docker)]
)
def test_builtin_store_survives_and_only_an_unexpected_fault_restarts_it_first(
    tmp_path, monkeypatch, cluster, is_expected
):
    if not is_expected:
        monkeypatch.setattr(cluster_lifecycle, "find_write_fault_ids", lambda _faults: set())
    faults = (build_fault(["n1", "n2", "n3"]),)
    plan = Plan(
        cluster=cluster, nodes=3, faults=("disk",), scheduled_faults=faults, seconds=15.0, rate=50.0, out=str(tmp_path)
    )
    result = run_plan(plan, SilentProgress(), report=False)
    # On a busy machine, the restarts may leave too little of the run for a pass.
    assert result.outcome in {"pass", "inconclusive"}, result.reasons
    assert not any(finding.is_failure for finding in result.findings), result.reasons
    records = [json.loads(line)["evidence"] for line in (tmp_path / "latest/faults.jsonl").read_text().splitlines()]
    effects = [record["effect"] for record in records if "effect" in record]
    assert effects.index("disk errors") == (0 if is_expected else 1)
    assert any(counts.get("short") for record in records for counts in record.get("writes", {}).values())


@pytest.mark.slow
@pytest.mark.thorough
def test_writes_are_intercepted_until_the_last_write_fault(tmp_path, monkeypatch):
    serialize = Mock(wraps=syscall_interceptor_client.serialize_seccomp_filter)
    monkeypatch.setattr(syscall_interceptor_client, "serialize_seccomp_filter", serialize)
    first = build_fault(["n1"])
    faults = (first, replace(first, id="disk-2", at=6 * SECOND, until=7 * SECOND))
    for seconds in (15.0, 60.0, 240.0):  # A busy machine needs longer to get through both faults.
        serialize.reset_mock()
        plan = Plan(nodes=1, faults=("disk",), scheduled_faults=faults, seconds=seconds, rate=50.0, out=str(tmp_path))
        result = run_plan(plan, SilentProgress(), report=False)
        if Path(result.run, "faults.jsonl").read_text().count(f'"{FaultPhase.TOOK_EFFECT}"') == len(faults):
            break
    assert ["write" in call.args[0] for call in serialize.call_args_list[:3]] == [True, True, False]


def test_chaos_plans_no_write_fault_that_the_run_will_hardly_reach():
    for seed in range(5):
        schedule = plan_chaos_schedule(Plan(nodes=3, faults=("chaos",), seconds=300.0, seed=seed), SearchHistory())
        assert max(index for index, fault in enumerate(schedule) if is_write_fault(fault)) < 0.8 * len(schedule)


@pytest.mark.parametrize("faults, expected", [(("chaos",), True), (("chaos", "-disk"), False)])
def test_one_of_five_runs_of_chaos_opens_with_a_write_fault(faults, expected):
    plans = [validate_plan(Plan(nodes=3, faults=faults, seed=seed)) for seed in range(1, 6)]
    schedules = [plan_chaos_schedule(plan, SearchHistory()) for plan in plans]
    assert sum(is_write_fault(schedule[0]) for schedule in schedules) == expected
    assert any(is_write_fault(fault) for schedule in schedules for fault in schedule) == expected


def test_named_write_fault_that_never_started_is_a_caveat():
    plan = Plan(nodes=3, faults=("disk:no-space-all", "disk:failing-writes-all"))
    log = create_empty_run_log(plan, (build_fault(plan.node_ids),))
    log.faults.steps += [
        FaultProgress("disk-1", phase, SECOND) for phase in (FaultPhase.REQUESTED, FaultPhase.INSTALLED)
    ]
    caveats = [caveat for caveat in list_caveats(log, {}) if "disk:" in caveat]
    assert caveats == ["not tested: disk:failing-writes-all, which this run did not get to"]


def test_type_alone_keeps_its_kinds():
    assert {fault.kind for fault in generate_scenario(Plan(faults=("disk",))).faults} == {"full", "failing-sync"}


def test_named_write_fault_is_valid_and_runs_alone():
    scenario = generate_scenario(Plan(faults=("disk:failing-writes-leader", "kill")))
    assert not list(find_scenario_problems(scenario))
    fault = next(filter(is_write_fault, scenario.faults))
    assert fault.targets == ("leader",)
    assert not any(can_faults_overlap(fault, other) for other in scenario.faults)


def test_simulator_refuses_write_faults():
    with pytest.raises(UsageError, match="need real nodes"):
        validate_plan(Plan(cluster="sim", faults=("chaos", "disk:no-space-all")))


@pytest.mark.parametrize("named", [(), ("disk:no-space-one",)])
def test_store_that_need_not_survive_power_cuts_gets_write_faults_only_by_name(named):
    plan = Plan(system=short_write_store.__file__, nodes=1, faults=("chaos", *named), workloads=("append",))
    adapter = prepare_plan_adapter(plan, generate_scenario(Plan()).conditions, SilentProgress())
    plan = validate_plan(fit_plan_to_adapter(plan, replace(adapter.capabilities, survives_power_cuts=False)))
    kinds = allowed_variants_by_fault_type(plan)
    assert set(kinds.get("disk", ())) == ({*named, "disk:failing-writes-one"} if named else set())
    assert "crash:error" not in kinds["crash"]
