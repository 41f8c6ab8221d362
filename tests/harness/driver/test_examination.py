"""Tests the examination of a cluster after a violation, and the findings that follow from it."""

from __future__ import annotations

import math
from collections.abc import Callable
from itertools import pairwise
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.examined_keys import list_examined_keys
from splitbrain.harness.cluster import OperationAttempt, OperationRequest
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.driver.replica_comparison import ReadReplica
from splitbrain.harness.record.run_log import RunLog, create_empty_run_log
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster, correct_response
from tests.support.sampling import REPETITION, seeds, tiered_params

PLAN = Plan(nodes=3, seconds=4.0, rate=50.0, concurrency=3, faults=())
STOP_SECONDS = 3

Respond = Callable[[OperationRequest, dict[str, Any], float], OperationAttempt]


def run_store(
    respond: Respond,
    *,
    stops: bool = True,
    plan: Plan = PLAN,
    read_replica: ReadReplica | None = None,
    is_hurried: bool = False,
) -> RunLog:
    cluster, recording, log = FakeCluster(plan.node_ids), MemoryRecording(), create_empty_run_log(plan, ())
    cluster.respond = lambda request, state: respond(request, state, cluster.now() / SECOND)
    loop = create_run_loop_state(plan, cluster, recording, log, SilentProgress())
    loop.read_replica = read_replica
    log.expected.signatures, log.expected.is_hurried = {"updates-diverged"}, is_hurried
    loop.latest_end_ns = loop.end_ns
    loop.has_found_violation = lambda: stops and cluster.now() >= STOP_SECONDS * SECOND
    run_all_test_phases(loop)
    log.history = recording.events
    return log


def lag_at_n1(until_seconds: float, silent_nodes: tuple[str, ...] = ()) -> Respond:
    """From 2 s on, n1 reads from an old copy. The silent nodes are down once the run has stopped."""
    old_state: dict[str, Any] = {}

    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        node = request.preferred_node or "n1"
        if node in silent_nodes and seconds >= STOP_SECONDS:
            return OperationAttempt(node, error="refused", sent=False)
        if seconds < 2:
            old_state.update(state)
        lags = node == "n1" and request.f in {"read", "elements"} and seconds < until_seconds
        return correct_response(request, old_state if lags else state)

    return respond


def measure_seconds(log: RunLog) -> float:
    return log.history[-1]["t"] / SECOND


def test_stopped_run_reads_every_key_at_every_node_and_ends_soon() -> None:
    log = run_store(lag_at_n1(until_seconds=2.8))
    final_ops = {event["op"] for event in log.history if event.get("final")}
    reads = [event for event in log.history if event["op"] in final_ops and event["type"] == "ok"]
    expected = {("read", event["key"], node) for event in log.history for node in PLAN.node_ids}
    assert {(event["f"], event["key"], event["node"]) for event in reads} == expected
    assert measure_seconds(log) < STOP_SECONDS + 2


@pytest.mark.parametrize("stops", [True, False])
def test_lagging_node_is_read_until_it_has_caught_up(*, stops: bool) -> None:
    assert 12 < measure_seconds(run_store(lag_at_n1(until_seconds=12), stops=stops)) < 15


def test_examination_ends_at_the_recovery_timeout() -> None:
    log = run_store(lag_at_n1(until_seconds=math.inf))
    assert measure_seconds(log) == pytest.approx(STOP_SECONDS + PLAN.recovery_seconds, abs=1.5)


def test_older_keys_are_read_even_if_the_recent_ones_never_settle() -> None:
    history = run_store(lag_at_n1(until_seconds=math.inf), plan=replace(PLAN, workloads=("kv",))).history
    assert {event["key"] for event in history if event.get("final")} == {event["key"] for event in history}


def test_node_that_is_down_is_neither_awaited_for_long_nor_accused() -> None:
    log = run_store(lag_at_n1(until_seconds=2.8, silent_nodes=("n3",)))
    assert measure_seconds(log) < STOP_SECONDS + 5
    assert {finding.check for finding in analyze_run(log).findings if finding.is_violation} == {"history"}


@pytest.mark.parametrize("until_seconds, observation", [(8, "observed"), (math.inf, "lagging")])
def test_lag_is_a_stale_read_and_no_loss(until_seconds: float, observation: str) -> None:
    log = run_store(lag_at_n1(until_seconds, silent_nodes=("n3",)))
    analysis = analyze_run(log)
    assert [finding.rule or finding.check for finding in analysis.findings] == ["stale-read", "stopped"]
    examined = next(key for key in list_examined_keys(log, analysis.verdicts) if key.workload == "append")
    assert examined.nodes == {"n1": observation, "n2": "observed", "n3": "unobserved"}
    assert examined.errors == {"n3": "refused"}


@pytest.mark.thorough
def test_loss_in_all_workloads_is_one_finding() -> None:
    def forget_everything(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        if 2.3 < seconds < 2.6:
            state.clear()
        return correct_response(request, state)

    analysis = analyze_run(run_store(forget_everything))
    assert [finding.rule or finding.check for finding in analysis.findings] == ["lost-update", "stopped"]
    assert {failure.kind for failure in analysis.failures} == {"register", "append"}


@pytest.mark.parametrize("stops", [True, False])
@pytest.mark.parametrize("until_seconds, rule", [(8, "stale-read"), (math.inf, "stale-or-lost")])
def test_nodes_that_all_lag_alike_have_lost_nothing(until_seconds: float, rule: str, *, stops: bool) -> None:
    old_state: dict[str, Any] = {}

    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        if seconds < 1:
            old_state.update(state)
        return correct_response(request, old_state if request.f != "append" and seconds < until_seconds else state)

    log = run_store(respond, stops=stops, plan=replace(PLAN, workloads=("append",)))
    assert {finding.rule for finding in analyze_run(log).findings if finding.is_violation} == {rule}


@pytest.mark.parametrize("workload", ["register", "append"])
@pytest.mark.parametrize("from_seconds", tiered_params([3.75, 3.85], gate=[3.85]))
def test_nodes_that_all_lag_by_a_few_updates_are_awaited(workload: str, from_seconds: float) -> None:
    old_state: dict[str, Any] = {}

    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        if seconds < from_seconds:
            old_state.update(state)
        return correct_response(request, old_state if request.f in {"read", "elements"} and seconds < 8 else state)

    log = run_store(respond, stops=False, plan=replace(PLAN, workloads=(workload,)))
    assert {finding.rule for finding in analyze_run(log).findings if finding.is_violation} == {"stale-read"}


def serve_deletes(request: OperationRequest, state: dict[str, Any], _seconds: float) -> OperationAttempt:
    if request.f == "delete":
        state.pop(request.key, None)
    return correct_response(request, state)


def test_correct_store_is_not_awaited_after_a_delete() -> None:
    for seed in range(20):
        plan = replace(PLAN, workloads=("strings",), seconds=0.5, seed=seed)
        assert measure_seconds(run_store(serve_deletes, stops=False, plan=plan)) < 2


@pytest.mark.thorough
def test_stopped_run_with_many_keys_awaits_a_common_lag_in_all_of_them() -> None:
    old_state: dict[str, Any] = {}

    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        if seconds < 2.8:
            old_state.clear()
            old_state.update(state)
        return serve_deletes(request, old_state if request.f == "read" and seconds < 8 else state, seconds)

    for seed in range(4):
        log = run_store(respond, plan=replace(PLAN, workloads=("kv",), seed=seed))
        assert "lost-update" not in {finding.rule for finding in analyze_run(log).findings}


def serve_queues(request: OperationRequest, state: dict[str, Any], _seconds: float) -> OperationAttempt:
    node, queue = request.preferred_node or "n1", state.setdefault(request.key, [])
    if request.f == "enqueue":
        queue.append(request.value)
        return OperationAttempt(node, 200, body={"index": 1})
    return OperationAttempt(node, 200, body={"value": queue.pop(0) if queue else None})


@pytest.mark.parametrize("nodes", [1, 3])
def test_stopped_run_empties_its_queues_to_find_a_loss(nodes: int) -> None:
    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        is_lost = request.f == "enqueue" and seconds > 2.5 and len(state.get(request.key, ())) > 2
        return serve_queues(request, {} if is_lost else state, seconds)

    log = run_store(respond, plan=replace(PLAN, workloads=("queue",), nodes=nodes))
    assert [finding.rule for finding in analyze_run(log).findings if finding.is_violation] == ["lost-update"]
    assert measure_seconds(log) < STOP_SECONDS + 1


def test_work_queue_that_was_not_drained_is_undecided_because_of_the_stop() -> None:
    findings = analyze_run(run_store(serve_queues, plan=replace(PLAN, workloads=("work-queue",)))).findings
    assert not any(finding.is_violation for finding in findings)
    assert findings[0].evidence.endswith("the run was stopped early")


@pytest.mark.parametrize("stops", [True, False])
@pytest.mark.parametrize("lag_seconds", tiered_params([0.2, 0.5, 2], gate=[0.2]))
def test_replica_that_is_always_a_little_behind_serves_stale_reads(lag_seconds: float, *, stops: bool) -> None:
    past: list[tuple[float, dict[str, Any]]] = []

    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        if request.preferred_node == "n1" and request.f == "read":
            state = next((old for at, old in reversed(past) if at <= seconds - lag_seconds), {})
            return correct_response(request, state)
        response = correct_response(request, state)
        past.append((seconds, dict(state)))
        return response

    log = run_store(respond, stops=stops, plan=replace(PLAN, workloads=("register",), rate=100.0))
    assert {finding.rule for finding in analyze_run(log).findings if finding.is_violation} == {"stale-read"}


@pytest.mark.parametrize("until_seconds, waited_seconds", [(math.inf, 2), (8, 140)])
def test_replicas_get_their_time_to_catch_up_only_once(until_seconds: float, waited_seconds: float) -> None:
    log = run_store(lag_at_n1(until_seconds), stops=False, read_replica=lambda node: {"r0": node == "n1"})
    assert f"did not change for {waited_seconds:.0f} s" in log.findings[-1].evidence


@pytest.mark.parametrize("is_hurried, max_seconds", [(False, 27), (True, 13)])
def test_diverged_store_is_awaited_once_and_only_briefly_in_a_hurry(max_seconds: int, *, is_hurried: bool) -> None:
    def respond(request: OperationRequest, state: dict[str, Any], seconds: float) -> OperationAttempt:
        if request.f == "read" and request.preferred_node == "n1":
            state = {request.key: -min(int(seconds), 6)}  # changes for a while after the load
        return correct_response(request, state)

    plan = replace(PLAN, workloads=("register",))
    log = run_store(respond, stops=False, plan=plan, read_replica=lambda node: {"r0": node}, is_hurried=is_hurried)
    assert any("waited only briefly" in caveat for caveat in log.caveats) == is_hurried
    assert "did not change for 2 s" in log.findings[-1].evidence
    assert max_seconds - 8 < measure_seconds(log) < max_seconds


@pytest.mark.parametrize("wrong_read", [1, 2])
def test_single_wrong_final_read_of_the_only_node_is_no_loss(wrong_read: int) -> None:
    plan = replace(PLAN, workloads=("append",), nodes=1)
    history = run_store(lag_at_n1(0), stops=False, plan=plan).history
    key = next(event["key"] for event in history if event["f"] == "append")
    invocations = [event for event in history if event["type"] == "invoke" and event["key"] == key]
    remaining = sum(not event.get("final") for event in invocations) + wrong_read

    def respond(request: OperationRequest, state: dict[str, Any], _seconds: float) -> OperationAttempt:
        nonlocal remaining
        remaining -= request.key == key
        return correct_response(request, {} if request.key == key and remaining == 0 else state)

    findings = analyze_run(run_store(respond, stops=False, plan=plan)).findings
    assert [finding.rule for finding in findings if finding.is_violation] == ["stale-read"]


@pytest.mark.thorough
def test_round_that_the_deadline_cuts_short_does_not_restart_the_wait() -> None:
    plan = replace(PLAN, recovery_seconds=6.0)
    history = run_store(lag_at_n1(math.inf), stops=False, plan=plan).history
    times = [event["t"] / SECOND for event in history if event.get("final")]
    last_round = max(later for earlier, later in pairwise(times) if later - earlier > 0.5)
    for milliseconds in range(0, 40, 2):  # The examination begins a little after the final reads.
        plan = replace(plan, recovery_seconds=last_round - times[0] - milliseconds / 1000)
        log = run_store(lag_at_n1(math.inf), stops=False, plan=plan, read_replica=lambda node: {"r0": node == "n1"})
        assert "did not change for 2 s" in log.findings[-1].evidence


def miss_last_update(share, seed, lose_at_seconds=math.inf):
    """That share of the reads lacks the key's last update. At the given time, all keys really lose theirs."""
    random, earlier, losses = Random(seed), {}, [lose_at_seconds]

    def respond(request, state, seconds):
        if losses and seconds >= losses[0]:
            losses.clear()
            state.update(earlier)
        if request.f in {"read", "elements", "members", "total"}:
            return correct_response(request, earlier if random.random() < share else state)
        before = state.get(request.key)
        response = correct_response(request, state)
        if before not in (None, state.get(request.key)):
            earlier[request.key] = before
        return response

    return respond


def list_rules(log):
    return {finding.rule for finding in analyze_run(log).findings if finding.is_violation}


@pytest.mark.sampled(every=20)
@pytest.mark.parametrize("stops", [True, False])
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("workload, share", [("append", 0.1), ("append", 0.6), ("register", 0.3), ("set", 0.2)])
@pytest.mark.parametrize("part", [slice(6), pytest.param(slice(6, None), marks=REPETITION)], ids=["first", "rest"])
def test_reads_that_are_stale_by_chance_have_one_name(workload, share, nodes, stops, part):
    plan = replace(PLAN, nodes=nodes, workloads=(workload,))
    for seed in seeds(25)[part]:
        log = run_store(miss_last_update(share, seed), stops=stops, plan=replace(plan, seed=seed))
        assert list_rules(log) == {"stale-read"}, seed


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("nodes", [1, 3])
def test_loss_stays_a_loss_among_stale_reads(nodes):
    plan = replace(PLAN, nodes=nodes, workloads=("append",))
    for seed in seeds(25):
        assert "lost-update" in list_rules(run_store(miss_last_update(0.1, seed, STOP_SECONDS), plan=plan)), seed


def test_round_without_the_lagging_node_is_no_agreement():
    lag = lag_at_n1(until_seconds=12)

    def respond(request, state, seconds):
        if request.preferred_node == "n1" and 3.3 < seconds < 3.9:
            return OperationAttempt("n1", error="refused", sent=False)
        return lag(request, state, seconds) if request.key == "r0" else correct_response(request, state)

    assert list_rules(run_store(respond)) == {"stale-read"}


def test_two_stale_reads_in_a_row_are_no_skip_where_single_reads_go_back():
    plan = replace(PLAN, nodes=1, seed=0, rate=100.0, workloads=("register",))
    assert list_rules(run_store(miss_last_update(0.1, 0), stops=False, plan=plan)) == {"stale-read"}
