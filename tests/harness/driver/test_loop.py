"""Tests the run loop: its sources of operations, its recording, and its final phases."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.checker import check
from splitbrain.harness.adapters.api import LINEARIZABLE
from splitbrain.harness.adapters.clients.responders import RESPONDERS_FILE, UNKNOWN_NODE, record_responding_node
from splitbrain.harness.analysis.consistency import check_workload_history
from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria
from splitbrain.harness.cluster import (
    REAL_TIME,
    VIRTUAL_TIME,
    Cluster,
    ClusterReport,
    Completion,
    Fault,
    FaultProgress,
    OperationAttempt,
    OperationRequest,
    Trigger,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.load_phases import OPS_PER_PROGRESS_UPDATE, update_progress_line
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import FolderRecording, MemoryRecording, Recording
from splitbrain.harness.driver.scenario import Scenario, build_replay_scenario
from splitbrain.harness.faults.scheduling.schedule import generate_schedule
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import (
    Faults,
    Times,
)
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.build import CURRENT
from splitbrain.workloads.scripted_load import PlannedOp, extract_operations_to_replay
from tests.support.harness.fake_cluster import FakeCluster, correct_response
from tests.support.sampling import seeds

PLAN = Plan(nodes=5, seconds=12.0, rate=60.0, concurrency=7)
AFTER_400_MS = Trigger(on="installed", after=400_000_000)


def make_run_log(plan: Plan, faults: Sequence[Fault] | None = None) -> RunLog:
    generated = generate_schedule(plan.seed, plan.faults, plan.topology, plan.baseline_ns, plan.faults_end_ns)
    return RunLog(
        plan=plan,
        schedule=generated if faults is None else tuple(faults),
        faults=Faults(types=plan.faults),
        times=Times(baseline_end_ns=plan.baseline_ns, faults_end_ns=plan.faults_end_ns),
    )


def run_loop_on(
    plan: Plan,
    cluster: Cluster,
    recording: Recording,
    operations: Sequence[PlannedOp] | None = None,
    faults: Sequence[Fault] | None = None,
) -> RunLog:
    log = make_run_log(plan, faults)
    run_all_test_phases(create_run_loop_state(plan, cluster, recording, log, SilentProgress(), operations))
    return log


def make_simulated_cluster(plan: Plan) -> SimulatedCluster:
    return SimulatedCluster(
        node_ids=plan.node_ids,
        workers=plan.concurrency,
        seed=plan.seed,
        conditions=Conditions(),
        build=CURRENT,
        observer=InvariantChecker(),
    )


def make_plan(seed: int) -> Plan:
    return Plan(nodes=3, seconds=10.0, rate=40.0, concurrency=4, faults=("partition", "kill", "pause"), seed=seed)


def read_run_file(folder: RunFolder, name: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (folder.path / name).read_text().splitlines()]


def test_memory_and_folder_recordings_store_the_same_history_and_faults(tmp_path: Path) -> None:
    folder, memory = RunFolder(tmp_path, "runs", "x"), MemoryRecording()
    run_loop_on(PLAN, FakeCluster(), FolderRecording(folder))
    run_loop_on(PLAN, FakeCluster(), memory)
    assert len(memory.events) > 1000
    for name, recorded in (("history.jsonl", memory.events), ("faults.jsonl", memory.lines["faults.jsonl"])):
        assert json.loads(json.dumps(recorded)) == read_run_file(folder, name)


@pytest.mark.thorough
def test_memory_recording_subscribes_only_to_required_node_events(tmp_path: Path) -> None:
    """Each subscribed event costs one iteration of the loop, which slows down seed searches."""
    cluster = FakeCluster()
    fault = Fault("f1", "pause", "pause", ("actor",), {"order": PLAN.node_ids}, Trigger(on="appended"), AFTER_400_MS)
    run_loop_on(PLAN, cluster, MemoryRecording(), faults=[fault])
    assert cluster.subscribed_kinds == {
        "leader-elected",
        "resigned",
        "process-exited",
        "invariant-broken",
        "refused",
        "appended",
    }
    cluster = FakeCluster()
    run_loop_on(PLAN, cluster, FolderRecording(RunFolder(tmp_path, "runs", "x")), faults=[])
    assert {"role", "committed", "started"} <= cluster.subscribed_kinds
    assert "appended" not in cluster.subscribed_kinds


@pytest.mark.thorough
@pytest.mark.parametrize("seed", seeds(3))
def test_choice_of_recording_does_not_change_a_simulated_run(tmp_path: Path, seed: int) -> None:
    plan = make_plan(seed)
    first, second = make_simulated_cluster(plan), make_simulated_cluster(plan)
    memory, folder = MemoryRecording(), RunFolder(tmp_path, "runs", "x")
    run_loop_on(plan, first, memory)
    run_loop_on(plan, second, FolderRecording(folder))
    assert json.loads(json.dumps(memory.events)) == read_run_file(folder, "history.jsonl")
    assert first.trace_hash == second.trace_hash


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("seed", range(3))
def test_replaying_recorded_operations_gives_the_same_trace(seed: int) -> None:
    """`splitbrain replay RUN` relies on this. Some of these seeds give extended runs."""
    plan = make_plan(seed)
    first, second = make_simulated_cluster(plan), make_simulated_cluster(plan)
    original, replayed = MemoryRecording(), MemoryRecording()
    log = run_loop_on(plan, first, original)
    log.history = original.events
    scenario = build_replay_scenario(Scenario(plan, Conditions(), make_run_log(plan).schedule), log, None)
    assert scenario.operations is not None
    assert len(scenario.operations) > 250
    replay_log = run_loop_on(scenario.plan, second, replayed, scenario.operations, scenario.faults)
    assert replay_log.times.extended_ns == 0
    assert replayed.events == original.events
    assert first.trace_hash == second.trace_hash


def test_removing_recorded_operations_leaves_the_others_unchanged() -> None:
    """The shrinker relies on this: deleting an operation from the list must not change the others."""
    original, fewer = MemoryRecording(), MemoryRecording()
    run_loop_on(PLAN, FakeCluster(), original)
    operations = extract_operations_to_replay(original.events)
    remaining = operations[::3]
    run_loop_on(PLAN, FakeCluster(), fewer, remaining)
    assert extract_operations_to_replay(fewer.events) == remaining


def test_triggered_faults_start_without_waiting_for_the_baseline() -> None:
    faults = [
        Fault(
            f"f{number}",
            "kill",
            "kill",
            ("actor",),
            {"order": PLAN.node_ids},
            Trigger("op-ok", number * 40),
            AFTER_400_MS,
        )
        for number in range(1, 5)
    ]
    log = run_loop_on(PLAN, FakeCluster(), MemoryRecording(), faults=faults)
    (first, *_) = (step.at for step in log.faults.steps if step.phase == "bitten")
    assert first < SECOND


def test_progress_line_is_updated_every_thousand_operations() -> None:
    """In the simulator, one busy second can take minutes, and the user must still see progress."""
    states: list[str] = []

    class StateRecordingProgress(SilentProgress):
        def update_progress(self, _seconds: float, _total_seconds: float, state: str) -> None:
            states.append(state)

    loop = create_run_loop_state(PLAN, FakeCluster(), MemoryRecording(), make_run_log(PLAN), StateRecordingProgress())
    for _ in range(10 * OPS_PER_PROGRESS_UPDATE):
        loop.log.operations.completions.append((0, "register", "read", "ok"))
        update_progress_line(loop, 0)
    assert len(states) == 11
    assert states[-1].startswith("10,000 operations, ")


@pytest.mark.parametrize("family, last_phase", [("crash", "heal-shown"), ("kill", "heal-not-shown")])
def test_progress_line_names_a_fault_until_it_has_healed(family: str, last_phase: str) -> None:
    states: dict[int, str] = {}

    class StateRecordingProgress(SilentProgress):
        def update_progress(self, seconds: float, _total_seconds: float, state: str) -> None:
            states[int(seconds)] = state

    class SlowHealingCluster(FakeCluster):
        def heal(self, fault: str) -> None:
            self._schedule_report(3 * SECOND, FaultProgress(fault, last_phase, self.now() + 3 * SECOND))

    plan = Plan(nodes=3, seconds=8, rate=20.0, faults=(family,))
    crash = Fault("crash-1", family, "kill", ("one",), {"order": ["n1", "n2", "n3"]}, SECOND, 2 * SECOND)
    run_all_test_phases(
        create_run_loop_state(
            plan, SlowHealingCluster(), MemoryRecording(), make_run_log(plan, [crash]), StateRecordingProgress()
        )
    )
    assert not states[3].endswith("no fault")
    assert states[0].endswith("no fault")
    assert states[6].endswith("no fault") == (last_phase == "heal-shown")


def make_followers_lag(cluster: FakeCluster, seconds: float) -> None:
    """Makes an element that is added to a set visible at n1 at once, and at the other nodes after `seconds`."""
    added: list[tuple[int, int]] = []

    def respond(request: OperationRequest, _state: dict[str, Any]) -> OperationAttempt:
        node = request.preferred_node or "n1"
        if request.f == "add":
            added.append((cluster.now(), request.value))
            return OperationAttempt(node, 200, body={"value": None})
        visible_until_ns = cluster.now() - (0 if node == "n1" else round(seconds * SECOND))
        return OperationAttempt(node, 200, body={"value": [element for at, element in added if at <= visible_until_ns]})

    cluster.respond = respond


@pytest.mark.thorough
@pytest.mark.parametrize("seconds, verdict", [(4.0, "valid"), (60.0, "invalid")])
def test_lagging_nodes_get_the_recovery_timeout_to_converge(seconds: float, verdict: str) -> None:
    plan = msgspec.structs.replace(PLAN, workloads=("g-set",), recovery_seconds=6.0)
    cluster, memory = FakeCluster(), MemoryRecording()
    make_followers_lag(cluster, seconds)
    log = run_loop_on(plan, cluster, memory)
    assert log.ending.completed
    final = {event["op"] for event in memory.events if event.get("final")}
    responding_nodes = {event["node"] for event in memory.events if event["op"] in final and event["type"] == "ok"}
    assert responding_nodes == set(plan.node_ids)
    assert check_workload_history("g-set", memory.events, LINEARIZABLE, check).verdict == verdict
    assert cluster.now() < (plan.seconds + plan.recovery_seconds + 3) * SECOND


def make_nodes_come_up_late(cluster: FakeCluster, nodes: set[str], seconds: float) -> None:
    """Makes `nodes` refuse connections for `seconds` after the load. n2 lacks an element until one second later."""
    added: list[int] = []

    def respond(request: OperationRequest, _state: dict[str, Any]) -> OperationAttempt:
        node, seconds_after_load = request.preferred_node or "n1", cluster.now() / SECOND - PLAN.seconds
        if node in nodes and 0 <= seconds_after_load < seconds:
            return OperationAttempt(node, error="connect-failed", sent=False)
        if request.f == "add":
            added.append(request.value)
            return OperationAttempt(node, 200, body={"value": None})
        is_lagging = node == "n2" and seconds_after_load < seconds + 1
        return OperationAttempt(node, 200, body={"value": added[:-1] if is_lagging else list(added)})

    cluster.respond = respond


@pytest.mark.parametrize("late_nodes", [{"n2"}, set(PLAN.node_ids)])
def test_nodes_that_come_up_late_still_get_time_to_converge(late_nodes: set[str]) -> None:
    plan, cluster, memory = msgspec.structs.replace(PLAN, workloads=("g-set",)), FakeCluster(), MemoryRecording()
    make_nodes_come_up_late(cluster, late_nodes, seconds=3)
    log = run_loop_on(plan, cluster, memory)
    assert log.final.unresponsive_nodes == []
    assert check_workload_history("g-set", memory.events, LINEARIZABLE, check).verdict == "valid"


def test_stall_of_the_harness_does_not_cut_short_the_wait_for_a_late_node() -> None:
    class StallingCluster(FakeCluster):
        def poll(self, until: int) -> list[ClusterReport]:
            if (PLAN.seconds + 0.3) * SECOND < self.now() < (PLAN.seconds + 1) * SECOND:
                self._clock += round(1.2 * SECOND)
            return super().poll(max(until, self.now()))

    plan, cluster = msgspec.structs.replace(PLAN, workloads=("g-set",)), StallingCluster()
    make_nodes_come_up_late(cluster, {"n2"}, seconds=4)
    assert run_loop_on(plan, cluster, MemoryRecording()).final.unresponsive_nodes == []


@pytest.mark.parametrize("late_nodes", [{"n2"}, set(PLAN.node_ids)])
def test_waiting_for_convergence_does_not_double_the_recovery_timeout(late_nodes: set[str]) -> None:
    plan, cluster = msgspec.structs.replace(PLAN, workloads=("g-set",)), FakeCluster()
    make_nodes_come_up_late(cluster, late_nodes, seconds=1.5 * plan.recovery_seconds)
    memory = MemoryRecording()
    log = run_loop_on(plan, cluster, memory)
    assert log.recovery.outage_ns["reads"] == pytest.approx(1.5 * plan.recovery_seconds * SECOND, rel=0.05)
    assert check_workload_history("g-set", memory.events, LINEARIZABLE, check).verdict == "valid"


@pytest.mark.parametrize("seconds, verdict", [(4.0, "valid"), (60.0, "invalid")])
def test_queue_gets_the_recovery_timeout_to_redeliver_elements(seconds: float, verdict: str) -> None:
    """Every tenth element is first delivered to a client that never receives the response."""
    plan = msgspec.structs.replace(PLAN, workloads=("work-queue",), recovery_seconds=6.0)
    cluster, memory = FakeCluster(), MemoryRecording()
    queues: dict[str, list[tuple[int, int]]] = {}  # For each key, this holds (time of delivery, element).

    def respond(request: OperationRequest, _state: dict[str, Any]) -> OperationAttempt:
        node, elements = request.preferred_node or "n1", queues.setdefault(request.key, [])
        if request.f == "enqueue":
            elements.append((0, request.value))
            return OperationAttempt(node, 200, body={"value": None})
        first = next((entry for entry in elements if entry[0] <= cluster.now()), None)
        if first is None:
            return OperationAttempt(node, 200, body={"value": None})
        elements.remove(first)
        if first[0] == 0 and first[1] % 10 == 0:
            elements.append((cluster.now() + round(seconds * SECOND), first[1]))
            return OperationAttempt(node, error="timeout")
        return OperationAttempt(node, 200, body={"value": first[1]})

    cluster.respond = respond
    log = run_loop_on(plan, cluster, memory)
    assert log.ending.completed
    assert check_workload_history("work-queue", memory.events, LINEARIZABLE, check).verdict == verdict
    assert cluster.now() < (plan.seconds + plan.recovery_seconds + 3) * SECOND


class RedirectingCluster(FakeCluster):
    """Only n1 serves requests. The other nodes redirect their clients to n1."""

    def _schedule_report(self, delay: int, report: ClusterReport) -> None:
        if isinstance(report, Completion) and report.attempts[0].node != "n1":
            (response,) = report.attempts
            redirect = OperationAttempt(response.node, error="not the leader", sent=False, definite=True)
            report = msgspec.structs.replace(report, attempts=(redirect, msgspec.structs.replace(response, node="n1")))
        super()._schedule_report(delay, report)


def test_redirect_counts_as_serving_a_final_read() -> None:
    log = run_loop_on(PLAN, RedirectingCluster(), MemoryRecording())
    assert (log.final.unread_keys, log.final.unresponsive_nodes) == ([], [])


@pytest.mark.parametrize("status, unresponsive", [(421, []), (503, []), (500, ["n2", "n3", "n4", "n5"])])
def test_rejection_that_the_adapter_misreads_counts_as_serving_a_final_read(
    status: int, unresponsive: list[str]
) -> None:
    """An adapter that reads `.json["value"]` of a rejection raises KeyError, although the node has responded."""

    class RejectingCluster(FakeCluster):
        def _schedule_report(self, delay: int, report: ClusterReport) -> None:
            if isinstance(report, Completion) and report.attempts[0].node != "n1":
                (response,) = report.attempts
                misread = OperationAttempt(
                    response.node, error="KeyError: 'value'", body={"method": "read", "answered": status}
                )
                report = msgspec.structs.replace(
                    report, attempts=(misread, msgspec.structs.replace(response, node="n1"))
                )
            super()._schedule_report(delay, report)

    log = run_loop_on(msgspec.structs.replace(PLAN, recovery_seconds=1.0), RejectingCluster(), MemoryRecording())
    assert sorted({node for _, node in log.final.unresponsive_nodes}) == unresponsive


def test_reads_at_nodes_with_an_unhealed_fault_are_not_final() -> None:
    """A node that is still partitioned may lag behind, so its stale reads are no violation."""

    class UnconfirmedHealCluster(FakeCluster):
        def _schedule_report(self, delay: int, report: ClusterReport) -> None:
            if isinstance(report, FaultProgress) and report.phase == "heal-shown":
                report = msgspec.structs.replace(report, phase="heal-not-shown")
            super()._schedule_report(delay, report)

    memory = MemoryRecording()
    log = run_loop_on(PLAN, UnconfirmedHealCluster(), memory)
    targets = {node for step in log.faults.steps for node in step.resolved.get("nodes", ())}
    final = {event["op"] for event in memory.events if event.get("final")}
    responding_nodes = {event["node"] for event in memory.events if event["op"] in final and event["type"] == "ok"}
    assert log.ending.completed
    assert responding_nodes == set(PLAN.node_ids) - targets != set(PLAN.node_ids)


@pytest.mark.thorough
@pytest.mark.parametrize("promises, starts_new_process", [("sessions", True), ("linearizable", False)])
def test_failed_connection_starts_a_new_process_only_under_session_guarantees(
    promises: str, *, starts_new_process: bool
) -> None:
    cluster, memory = FakeCluster(), MemoryRecording()
    cluster.respond = lambda request, _state: (
        OperationAttempt("n1", error="timeout") if request.f in {"read", "elements"} else OperationAttempt("n1", 200)
    )
    run_loop_on(msgspec.structs.replace(PLAN, promises=promises, recovery_seconds=0.2), cluster, memory)
    failed: set[int] = set()
    is_process_reused = False
    for event in memory.events:
        is_process_reused |= event["process"] in failed
        if event["type"] == "fail" and event["f"] == "read":
            failed.add(event["process"])
    assert failed
    assert is_process_reused is not starts_new_process


@pytest.mark.parametrize("promises, uses_home_node", [("sequential", True), ("linearizable", False)])
def test_final_reads_use_the_home_node_only_if_the_store_is_not_linearizable(
    promises: str, *, uses_home_node: bool
) -> None:
    """A node need not be as up to date as another node from which the client has read before."""
    requested_nodes: list[tuple[int, str]] = []

    class RequestRecordingCluster(FakeCluster):
        def submit(self, request: OperationRequest) -> None:
            if request.preferred_node:
                requested_nodes.append((request.worker, request.preferred_node))
            super().submit(request)

    plan = msgspec.structs.replace(PLAN, promises=promises)
    log = run_loop_on(plan, RequestRecordingCluster(), MemoryRecording())
    assert {node for _, node in requested_nodes} == set(plan.node_ids)
    assert all(plan.node_ids[worker % plan.nodes] == node for worker, node in requested_nodes) is uses_home_node
    assert log.final.unread_keys == []


@pytest.mark.thorough
@pytest.mark.parametrize("seconds, replaced", [(4, 1), (100, 0)])
def test_partition_of_the_leader_is_prolonged_until_it_is_replaced(seconds: int, replaced: int) -> None:
    """Clients then use both leaders for a while. If no node takes over, the fault still ends."""
    plan, memory, cluster = (
        msgspec.structs.replace(PLAN, seconds=30.0, rate=20.0, faults=("partition",), recovery_seconds=1.0),
        MemoryRecording(),
        FakeCluster(),
    )
    cluster.election_delay_ns = seconds * SECOND
    partition = Fault(
        "f1", "partition", "isolate-leader", ("leader",), {"order": PLAN.node_ids}, 4 * SECOND, 6 * SECOND
    )
    log = run_loop_on(plan, cluster, memory, faults=[partition])
    steps = {line["phase"]: line["t"] for line in memory.lines["faults.jsonl"] if line["fault"] == "f1"}
    lasted = (steps["healed"] - steps["installed"]) / SECOND
    half_of_fault_period = (plan.faults_end_ns - plan.baseline_ns) / SECOND / 2
    assert lasted == pytest.approx(seconds + 1 if replaced else half_of_fault_period, abs=0.2)
    (criterion,) = [
        criterion for criterion in evaluate_pass_criteria(log) if criterion.name.startswith("leaders replaced")
    ]
    assert criterion.met == bool(replaced)
    # A slow failover also lengthens the other timeouts of the run.
    assert log.time_scale == pytest.approx(seconds if replaced else 1, abs=0.2)


@pytest.mark.thorough
def test_only_real_time_clusters_get_long_timeout_and_read_only_clients() -> None:
    """One client in eight gets a tenfold timeout. Simulated clients must not, because that would change all seeds."""
    long_timeout_workers, updating_workers = {}, {}
    for timing_name, timing in (("local", REAL_TIME), ("sim", VIRTUAL_TIME)):
        plan, memory = msgspec.structs.replace(make_plan(1), concurrency=20), MemoryRecording()
        cluster = make_simulated_cluster(plan)
        cluster.timing = timing
        run_loop_on(plan, cluster, memory, faults=[])
        invocations = [event for event in memory.events if event["type"] == "invoke" and not event.get("final")]
        long_timeout_workers[timing_name] = {event["worker"] for event in invocations if event["patience"][1] >= 5000}
        updating_workers[timing_name] = {event["worker"] for event in invocations if event["f"] != "read"}
    assert long_timeout_workers == {"local": {0, 8}, "sim": set()}
    assert updating_workers == {"local": {*range(17)}, "sim": {*range(20)}}, "one read-only client per node"


def test_backoff_between_attempts_is_recorded_in_the_history() -> None:
    memory = MemoryRecording()
    run_loop_on(make_plan(1), make_simulated_cluster(make_plan(1)), memory)
    invoked_at = {event["op"]: event["t"] for event in memory.events if event["type"] == "invoke"}
    waited = [(event["waited"], event["t"] - invoked_at[event["op"]]) for event in memory.events if "waited" in event]
    assert waited
    assert all(0 < backoff_ns <= latency_ns for backoff_ns, latency_ns in waited)


def test_corrected_responders_are_stored_outside_the_history() -> None:
    cluster, corrected, plain = FakeCluster(), MemoryRecording(), MemoryRecording()
    cluster.respond = lambda request, state: record_responding_node(correct_response(request, state), None)
    plan = msgspec.structs.replace(PLAN, faults=())  # After a fault, inspections depend on who has responded.
    run_loop_on(plan, cluster, corrected)
    run_loop_on(plan, FakeCluster(), plain)
    assert msgspec.json.encode(corrected.events) == msgspec.json.encode(plain.events)
    assert RESPONDERS_FILE not in plain.lines
    ok_ids = {event["op"] for event in plain.events if event["type"] == "ok"}
    assert ok_ids <= {line["op"] for line in corrected.lines[RESPONDERS_FILE] if line["node"] == ""}


def test_history_names_no_node_if_a_client_program_named_none() -> None:
    cluster, memory = FakeCluster(), MemoryRecording()
    cluster.respond = lambda *arguments: msgspec.structs.replace(correct_response(*arguments), served_by=UNKNOWN_NODE)
    log = run_loop_on(PLAN, cluster, memory)
    assert {event["node"] for event in memory.events if event["type"] == "ok"} == {""}
    assert not log.final.unresponsive_nodes


def test_history_names_the_responding_node_while_final_reads_count_for_the_requested_node() -> None:
    """A client library may find the leader by itself, as with Redis Sentinel."""
    cluster, memory = FakeCluster(), MemoryRecording()
    cluster.respond = lambda request, state: msgspec.structs.replace(correct_response(request, state), served_by="n2")
    log = run_loop_on(PLAN, cluster, memory)
    assert {event["node"] for event in memory.events if event["type"] == "ok"} == {"n2"}
    assert not log.final.unresponsive_nodes
