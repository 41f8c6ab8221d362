"""Tests the restart after the final reads: what it finds, what it tolerates, and when it is left out."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.cluster import Fault, OperationAttempt, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.driver.scenario import build_replay_scenario, encode_scenario, generate_scenario
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.failures.scenario_validation import validate_scenario
from splitbrain.harness.faults.scheduling.triggers import is_final_restart
from splitbrain.harness.record.run_log import RunLog, create_empty_run_log
from splitbrain.harness.search.follow_ups import prepare_follow_ups
from splitbrain.harness.topology import RoleLayout
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.text import order_independent_repr
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster, correct_response

PLAN = Plan(
    nodes=3, seconds=2.0, rate=30.0, concurrency=3, faults=("chaos",), workloads=("append",), recovery_seconds=4.0
)
STALE_PLAN = replace(PLAN, promises="stale reads")
PAUSE = Fault("pause-1", "pause", "pause", ("one",), {"order": PLAN.node_ids}, SECOND // 2, SECOND)

Respond = Callable[[OperationRequest, dict[str, Any], float], OperationAttempt]


def run_store(respond: Respond, plan: Plan = PLAN, *, faults_take_effect: bool = True) -> RunLog:
    """`respond` gets the seconds since the final restart, which are negative before it."""
    cluster, recording = FakeCluster(plan.node_ids), MemoryRecording()
    log = create_empty_run_log(plan, prepare_follow_ups(plan, [PAUSE]))

    def measure_seconds() -> float:
        restart_ns = next((at_ns for at_ns, fault in cluster.injected if is_final_restart(fault)), math.inf)
        return (cluster.now() - restart_ns) / SECOND

    cluster.respond = lambda request, state: respond(request, state, measure_seconds())
    cluster.faults_take_effect = faults_take_effect
    run_all_test_phases(create_run_loop_state(plan, cluster, recording, log, SilentProgress()))
    log.history = recording.events
    return log


def be_empty_for(empty_seconds: float) -> Respond:
    return lambda request, state, seconds: correct_response(request, {} if 0 <= seconds < empty_seconds else state)


def refuse(request: OperationRequest) -> OperationAttempt:
    return OperationAttempt(request.preferred_node or "n1", error="refused", sent=False)


def list_violations(log: RunLog) -> list[str]:
    return [finding.rule for finding in analyze_run(log).findings if finding.is_violation]


@pytest.mark.parametrize("plan", [PLAN, STALE_PLAN])
def test_data_that_was_only_in_memory_is_lost(plan: Plan) -> None:
    assert list_violations(run_store(be_empty_for(math.inf), plan)) == ["lost-update"]


def test_lag_after_the_restart_is_judged_by_the_promised_model() -> None:
    assert analyze_run(run_store(be_empty_for(2.5), STALE_PLAN)).outcome == "pass"
    assert list_violations(run_store(be_empty_for(2.5))) == ["stale-read"]


@pytest.mark.parametrize("plan", [PLAN, STALE_PLAN])
def test_correct_store_is_not_waited_for(plan: Plan) -> None:
    log = run_store(be_empty_for(0), plan)
    assert analyze_run(log).outcome == "pass"
    assert 0 < log.history[-1]["t"] - log.last_heal_ns < SECOND // 10


def test_store_may_refuse_reads_until_an_update_and_its_run_can_be_replayed() -> None:
    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        is_waiting = seconds >= 0 and request.f != "append" and "healed" not in state
        return refuse(request) if is_waiting else correct_response(request, state)

    log = run_store(respond)
    assert analyze_run(log).outcome == "pass"
    log.faults.were_delayed = True
    stored = encode_scenario(build_replay_scenario(generate_scenario(PLAN), log, None))
    assert list(map(is_final_restart, validate_scenario(decode_scenario(stored), "it").faults)) == [False, True]


def test_store_that_never_serves_again_is_a_violation() -> None:
    log = run_store(
        lambda request, state, seconds: correct_response(request, state) if seconds < 0 else refuse(request)
    )
    assert list_violations(log) == ["reads"]


def test_restart_does_not_repair_a_stuck_node() -> None:
    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        return refuse(request) if request.preferred_node == "n2" and seconds < 0 else correct_response(request, state)

    assert list_violations(run_store(respond)) == ["reads"]


def test_restart_does_not_stand_in_for_ineffective_faults() -> None:
    log = run_store(be_empty_for(0), faults_take_effect=False)
    assert list(log.steps_by_phase("final-restart")) == ["not-reached"]


@pytest.mark.parametrize(
    "changes",
    [
        {"faults": ("chaos", "-kill")},
        {"faults": ("chaos", "-kill:all")},
        {"faults": ("chaos", "-kill:one"), "nodes": 1},
        {"faults": ("kill",)},
        {"avoided": (("faults", "kill"),)},
        {"cluster": "sim"},
        {"workloads": ("watch",)},
        {"roles": (RoleLayout("cache", ("c1",), durable=False), RoleLayout("db", ("d1", "d2"), at_most_down=1))},
    ],
)
def test_restart_is_planned_only_where_chaos_may_kill_all_nodes(changes: dict[str, Any]) -> None:
    assert any(map(is_final_restart, generate_scenario(PLAN).faults))
    assert not any(map(is_final_restart, generate_scenario(replace(PLAN, **changes)).faults))


def test_earlier_results_need_not_have_their_earlier_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    expiries: list[object] = []
    monkeypatch.setattr("splitbrain.harness.driver.loop.run_phases_after_final_reads", expiries.append)
    monkeypatch.setattr(
        "splitbrain.harness.driver.operations.order_independent_repr",
        lambda value: order_independent_repr({"value": value, "revision": len(expiries)}),
    )
    log = run_store(be_empty_for(0), STALE_PLAN)
    assert 0 < log.history[-1]["t"] - log.last_heal_ns < SECOND // 10


@pytest.mark.thorough
@pytest.mark.parametrize("lag_seconds", [0, 2])
def test_earlier_loss_is_not_waited_for_again_but_a_new_lag_is(lag_seconds: int) -> None:
    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        is_dropped = request.f == "increase" and request.key not in state
        if is_dropped:
            state[request.key] = 0
        return correct_response(request, {} if is_dropped or 0 <= seconds < lag_seconds else state)

    log = run_store(respond, replace(PLAN, workloads=("counter",), recovery_seconds=10.0))
    assert "healed" in log.steps_by_phase("final-restart")
    assert lag_seconds <= (log.history[-1]["t"] - log.last_heal_ns) / SECOND < 2 * lag_seconds + 1
    assert "lost-update" in list_violations(log)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("workload", ["g-counter", "g-set", "set"])
def test_loss_is_told_from_a_wait_for_an_update_without_a_register(workload: str) -> None:
    updated_at = []

    def lag_until_update(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        assert request.key == workload
        if request.f in {"add", "increase"}:
            updated_at.append(seconds)
        elif seconds >= 0 and not 0 <= updated_at[-1] < seconds - 3.5:
            return correct_response(request, {})
        return correct_response(request, state)

    plan = replace(STALE_PLAN, workloads=(workload,))
    assert analyze_run(run_store(be_empty_for(math.inf), plan)).outcome == "violation"
    assert analyze_run(run_store(lag_until_update, plan)).outcome == "pass"


def test_probe_does_not_make_up_for_a_lost_amount() -> None:
    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        is_short = seconds >= 0 and request.f == "total"
        return correct_response(request, {request.key: state[request.key] - 1} if is_short else state)

    assert list_violations(run_store(respond, replace(PLAN, workloads=("g-counter",))))


def test_stale_store_that_is_slow_to_accept_updates_has_lost_nothing() -> None:
    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        is_refused = request.f == "append" and 0 <= seconds < 8
        return refuse(request) if is_refused else be_empty_for(10)(request, state, seconds)

    assert analyze_run(run_store(respond, STALE_PLAN)).outcome == "inconclusive"
