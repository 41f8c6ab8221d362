"""The run loop: where its operations come from, and where what it sees goes."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.checker import check
from splitbrain.harness.analysis.consistency import LINEARIZABLE, check_workload_history
from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import (
    NANOSECONDS,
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
from splitbrain.harness.driver.loop import OPERATIONS_UNTOLD, _tell, create_loop, run_loop
from splitbrain.harness.driver.recorder import FolderRecording, MemoryRecording, Recording
from splitbrain.harness.driver.scenario import Scenario, scenario_as_run
from splitbrain.harness.faults.schedule import generate_schedule
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.invariants.step_checks import InvariantChecker
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.raftnode.build import CURRENT
from splitbrain.workloads.scripted import PlannedOp, planned_ops_from_events
from tests.support.harness.fake_cluster import FakeCluster, correct_response

PLAN = Plan(nodes=5, seconds=12.0, rate=60.0, concurrency=7)
LASTING = Trigger(on="installed", after=400_000_000)


def observed(plan: Plan, faults: Sequence[Fault] | None = None) -> RunLog:
    drawn = generate_schedule(plan.seed, plan.faults, plan.node_ids, plan.baseline_ns, plan.faults_end_ns)
    return RunLog(
        plan=plan,
        schedule=drawn if faults is None else tuple(faults),
        fault_types=plan.faults,
        baseline_end_ns=plan.baseline_ns,
        faults_end_ns=plan.faults_end_ns,
    )


def driven(
    plan: Plan,
    cluster: Cluster,
    recording: Recording,
    operations: Sequence[PlannedOp] | None = None,
    faults: Sequence[Fault] | None = None,
) -> RunLog:
    seen = observed(plan, faults)
    run_loop(create_loop(plan, cluster, recording, seen, SilentProgress(), operations))
    return seen


def simulated(plan: Plan) -> SimulatedCluster:
    return SimulatedCluster(
        node_ids=plan.node_ids,
        workers=plan.concurrency,
        seed=plan.seed,
        conditions=Conditions(),
        build=CURRENT,
        observer=InvariantChecker(),
    )


def plan_of(seed: int) -> Plan:
    return Plan(nodes=3, seconds=10.0, rate=40.0, concurrency=4, faults=("partition", "kill", "pause"), seed=seed)


def in_files(folder: RunFolder, name: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (folder.path / name).read_text().splitlines()]


def test_in_memory_the_same_history_and_faults_are_kept_as_in_a_folder(tmp_path: Path) -> None:
    folder, memory = RunFolder(tmp_path, "runs", "x"), MemoryRecording()
    driven(PLAN, FakeCluster(), FolderRecording(folder))
    driven(PLAN, FakeCluster(), memory)
    assert len(memory.events) > 1000
    for name, kept in (("history.jsonl", memory.events), ("faults.jsonl", memory.lines["faults.jsonl"])):
        assert json.loads(json.dumps(kept)) == in_files(folder, name)


def test_without_a_folder_only_what_the_run_needs_is_asked_of_the_nodes(tmp_path: Path) -> None:
    """The simulator tells what was asked for: each report is a turn of the loop."""
    cluster = FakeCluster()
    kept = Fault("f1", "pause", "pause", ("actor",), {"order": PLAN.node_ids}, Trigger(on="appended"), LASTING)
    driven(PLAN, cluster, MemoryRecording(), faults=[kept])
    assert cluster.subscribed_kinds == {
        "leader-elected",
        "resigned",
        "process-exited",
        "invariant-broken",
        "refused",
        "appended",
    }
    cluster = FakeCluster()
    driven(PLAN, cluster, FolderRecording(RunFolder(tmp_path, "runs", "x")), faults=[])
    assert {"role", "committed", "started"} <= cluster.subscribed_kinds
    assert "appended" not in cluster.subscribed_kinds


@pytest.mark.parametrize("seed", range(3))
def test_who_keeps_what_is_seen_does_not_change_what_happens(tmp_path: Path, seed: int) -> None:
    """The trace costs nothing when it is off; the same seed goes the same way with it."""
    plan = plan_of(seed)
    first, second = simulated(plan), simulated(plan)
    memory, folder = MemoryRecording(), RunFolder(tmp_path, "runs", "x")
    driven(plan, first, memory)
    driven(plan, second, FolderRecording(folder))
    assert json.loads(json.dumps(memory.events)) == in_files(folder, "history.jsonl")
    assert first.trace_hash == second.trace_hash


@pytest.mark.parametrize("seed", range(3))
def test_recorded_operations_asked_again_go_the_same_way(seed: int) -> None:
    """`splitbrain replay RUN` runs it again and must reach the same failure. Some of these runs took longer than planned."""
    plan = plan_of(seed)
    first, second = simulated(plan), simulated(plan)
    drawn, again = MemoryRecording(), MemoryRecording()
    seen = driven(plan, first, drawn)
    seen.history = drawn.events
    kept = scenario_as_run(Scenario(plan, Conditions(), observed(plan).schedule), seen, None)
    assert kept.operations is not None
    assert len(kept.operations) > 250
    repeated = driven(kept.plan, second, again, kept.operations, kept.faults)
    assert repeated.extended_ns == 0
    assert again.events == drawn.events
    assert first.trace_hash == second.trace_hash


def test_what_is_left_out_moves_nothing_else() -> None:
    """Removing something is deleting it from a list: nothing is drawn anew."""
    drawn, fewer = MemoryRecording(), MemoryRecording()
    driven(PLAN, FakeCluster(), drawn)
    operations = planned_ops_from_events(drawn.events)
    kept = operations[::3]
    driven(PLAN, FakeCluster(), fewer, kept)
    assert planned_ops_from_events(fewer.events) == kept


def test_a_run_without_a_calibration_begins_with_faults() -> None:
    faults = [
        Fault(
            f"f{number}", "kill", "kill", ("actor",), {"order": PLAN.node_ids}, Trigger("op-ok", number * 40), LASTING
        )
        for number in range(1, 5)
    ]
    seen = driven(PLAN, FakeCluster(), MemoryRecording(), faults=faults)
    (first, *_) = (step.at for step in seen.fault_steps if step.phase == "bitten")
    assert first < NANOSECONDS


def test_a_second_with_very_many_operations_is_told_of_more_than_four_times() -> None:
    """In the simulator a closed loop may take minutes for one second: who watches it hears of it all the same."""
    told: list[str] = []

    class Watching(SilentProgress):
        def update_progress(self, _seconds: float, _whole: float, state: str) -> None:
            told.append(state)

    loop = create_loop(PLAN, FakeCluster(), MemoryRecording(), observed(PLAN), Watching())
    for _ in range(10 * OPERATIONS_UNTOLD):
        loop.log.completions.append((0, "register", "read", "ok"))
        _tell(loop, 0)
    assert len(told) == 11
    assert told[-1].startswith("10,000 operations, ")


def test_the_progress_line_names_a_script_that_outlasts_its_planned_end() -> None:
    states: dict[int, str] = {}

    class Watching(SilentProgress):
        def update_progress(self, seconds: float, _whole: float, state: str) -> None:
            states[int(seconds)] = state

    class SlowScript(FakeCluster):
        def heal(self, fault: str) -> None:
            self._schedule_report(3 * NANOSECONDS, FaultProgress(fault, "heal-shown", self.now() + 3 * NANOSECONDS))

    plan = Plan(nodes=3, seconds=8, faults=("crash",))
    crash = Fault("crash-1", "crash", "kill", ("one",), {"order": ["n1", "n2", "n3"]}, NANOSECONDS, 2 * NANOSECONDS)
    run_loop(create_loop(plan, SlowScript(), MemoryRecording(), observed(plan, [crash]), Watching()))
    assert not states[3].endswith("no fault")
    assert states[0].endswith("no fault")


def lagging(cluster: FakeCluster, seconds: float) -> None:
    """n1 has what is added to a set at once, the others so much later."""
    added: list[tuple[int, int]] = []

    def answer(request: OperationRequest, _state: dict[str, Any]) -> OperationAttempt:
        node = request.preferred_node or "n1"
        if request.f == "add":
            added.append((cluster.now(), request.value))
            return OperationAttempt(node, 200, body={"value": None})
        heard = cluster.now() - (0 if node == "n1" else round(seconds * NANOSECONDS))
        return OperationAttempt(node, 200, body={"value": [element for at, element in added if at <= heard]})

    cluster.respond = answer


@pytest.mark.parametrize("seconds, verdict", [(4.0, "valid"), (60.0, "invalid")])
def test_nodes_that_may_lag_behind_have_the_time_for_recovery_to_agree(seconds: float, verdict: str) -> None:
    plan, cluster, memory = msgspec.structs.replace(PLAN, workloads=("g-set",)), FakeCluster(), MemoryRecording()
    lagging(cluster, seconds)
    seen = driven(plan, cluster, memory)
    assert seen.completed
    final = {event["op"] for event in memory.events if event.get("final")}
    answered = {event["node"] for event in memory.events if event["op"] in final and event["type"] == "ok"}
    assert answered == set(plan.node_ids)
    assert check_workload_history("g-set", memory.events, LINEARIZABLE, check).verdict == verdict
    assert cluster.now() < (plan.seconds + plan.recovery_seconds + 3) * NANOSECONDS


@pytest.mark.parametrize("seconds, verdict", [(4.0, "valid"), (60.0, "invalid")])
def test_what_a_queue_has_handed_out_has_the_time_for_recovery_to_come_back(seconds: float, verdict: str) -> None:
    """Every tenth element is handed out to somebody who never hears of it."""
    plan, cluster, memory = msgspec.structs.replace(PLAN, workloads=("work-queue",)), FakeCluster(), MemoryRecording()
    inside: dict[str, list[tuple[int, int]]] = {}  # key -> elements, and since when they can be received

    def answer(request: OperationRequest, _state: dict[str, Any]) -> OperationAttempt:
        node, elements = request.preferred_node or "n1", inside.setdefault(request.key, [])
        if request.f == "enqueue":
            elements.append((0, request.value))
            return OperationAttempt(node, 200, body={"value": None})
        first = next((each for each in elements if each[0] <= cluster.now()), None)
        if first is None:
            return OperationAttempt(node, 200, body={"value": None})
        elements.remove(first)
        if first[0] == 0 and first[1] % 10 == 0:
            elements.append((cluster.now() + round(seconds * NANOSECONDS), first[1]))
            return OperationAttempt(node, error="timeout")
        return OperationAttempt(node, 200, body={"value": first[1]})

    cluster.respond = answer
    seen = driven(plan, cluster, memory)
    assert seen.completed
    assert check_workload_history("work-queue", memory.events, LINEARIZABLE, check).verdict == verdict
    assert cluster.now() < (plan.seconds + plan.recovery_seconds + 3) * NANOSECONDS


class Referring(FakeCluster):
    """Only n1 answers: the others send their clients there."""

    def _schedule_report(self, delay: int, report: ClusterReport) -> None:
        if isinstance(report, Completion) and report.attempts[0].node != "n1":
            (answer,) = report.attempts
            refusal = OperationAttempt(answer.node, error="not the leader", sent=False, definite=True)
            report = msgspec.structs.replace(report, attempts=(refusal, msgspec.structs.replace(answer, node="n1")))
        super()._schedule_report(delay, report)


def test_a_node_that_sends_its_clients_to_another_one_has_answered_the_final_reads() -> None:
    seen = driven(PLAN, Referring(), MemoryRecording())
    assert (seen.unread_keys, seen.unresponsive_nodes) == ([], [])


@pytest.mark.parametrize("status, silent", [(421, []), (503, []), (500, ["n2", "n3", "n4", "n5"])])
def test_an_adapter_may_stumble_over_a_node_that_refuses_its_clients(status: int, silent: list[str]) -> None:
    """`ask(...).json["value"]` of a refusal is a KeyError: that node has answered all the same."""

    class Refusing(FakeCluster):
        def _schedule_report(self, delay: int, report: ClusterReport) -> None:
            if isinstance(report, Completion) and report.attempts[0].node != "n1":
                (answer,) = report.attempts
                stumbled = OperationAttempt(
                    answer.node, error="KeyError: 'value'", body={"method": "read", "answered": status}
                )
                report = msgspec.structs.replace(
                    report, attempts=(stumbled, msgspec.structs.replace(answer, node="n1"))
                )
            super()._schedule_report(delay, report)

    seen = driven(PLAN, Refusing(), MemoryRecording())
    assert sorted({node for _, node in seen.unresponsive_nodes}) == silent


def test_where_a_fault_did_not_heal_no_read_of_its_nodes_counts_as_final() -> None:
    """A node that is still cut off may lag behind, and its old answer accuses nobody."""

    class Stays(FakeCluster):
        def _schedule_report(self, delay: int, report: ClusterReport) -> None:
            if isinstance(report, FaultProgress) and report.phase == "heal-shown":
                report = msgspec.structs.replace(report, phase="heal-not-shown")
            super()._schedule_report(delay, report)

    memory = MemoryRecording()
    seen = driven(PLAN, Stays(), memory)
    hit = {node for step in seen.fault_steps for node in step.resolved.get("nodes", ())}
    final = {event["op"] for event in memory.events if event.get("final")}
    answered = {event["node"] for event in memory.events if event["op"] in final and event["type"] == "ok"}
    assert seen.completed
    assert answered == set(PLAN.node_ids) - hit != set(PLAN.node_ids)


@pytest.mark.parametrize("promises, fresh", [("sessions", True), ("linearizable", False)])
def test_a_client_whose_connection_failed_is_another_one_where_sessions_count(promises: str, *, fresh: bool) -> None:
    cluster, memory = FakeCluster(), MemoryRecording()
    cluster.respond = lambda request, _state: (
        OperationAttempt("n1", error="timeout") if request.f in {"read", "elements"} else OperationAttempt("n1", 200)
    )
    driven(msgspec.structs.replace(PLAN, promises=promises, recovery_seconds=0.2), cluster, memory)
    failed: set[int] = set()
    again = False
    for event in memory.events:
        again |= event["process"] in failed
        if event["type"] == "fail" and event["f"] == "read":
            failed.add(event["process"])
    assert failed
    assert again is not fresh


@pytest.mark.parametrize("promises, beside", [("sequential", True), ("linearizable", False)])
def test_where_less_is_promised_a_client_ends_with_reads_at_its_own_node(promises: str, *, beside: bool) -> None:
    """What it has seen elsewhere is no promise of another node."""
    asked: list[tuple[int, str]] = []

    class Noting(FakeCluster):
        def submit(self, request: OperationRequest) -> None:
            if request.preferred_node:
                asked.append((request.worker, request.preferred_node))
            super().submit(request)

    plan = msgspec.structs.replace(PLAN, promises=promises)
    seen = driven(plan, Noting(), MemoryRecording())
    assert {node for _, node in asked} == set(plan.node_ids)
    assert all(plan.node_ids[worker % plan.nodes] == node for worker, node in asked) is beside
    assert seen.unread_keys == []


@pytest.mark.parametrize("seconds, replaced", [(4, 1), (100, 0)])
def test_a_leader_is_cut_off_until_another_one_leads_however_long_that_takes(seconds: int, replaced: int) -> None:
    """Its clients then meet both of them for a while. Where nobody takes over, the fault ends all the same."""
    plan, memory, cluster = (
        msgspec.structs.replace(PLAN, seconds=30.0, faults=("partition",)),
        MemoryRecording(),
        FakeCluster(),
    )
    cluster.election_delay_ns = seconds * NANOSECONDS
    cut = Fault(
        "f1", "partition", "isolate-leader", ("leader",), {"order": PLAN.node_ids}, 4 * NANOSECONDS, 6 * NANOSECONDS
    )
    log = driven(plan, cluster, memory, faults=[cut])
    steps = {line["phase"]: line["t"] for line in memory.lines["faults.jsonl"] if line["fault"] == "f1"}
    lasted = (steps["healed"] - steps["installed"]) / NANOSECONDS
    half = (plan.faults_end_ns - plan.baseline_ns) / NANOSECONDS / 2
    assert lasted == pytest.approx(seconds + 1 if replaced else half, abs=0.2)
    (asked,) = [each for each in evaluate_pass_criteria(log) if each.name.startswith("leaders replaced")]
    assert asked.met == bool(replaced)
    assert log.time_scale == pytest.approx(
        seconds if replaced else 1, abs=0.2
    )  # all that the store has to do may take longer, too


def test_on_real_nodes_some_clients_outwait_the_store_and_some_only_read() -> None:
    """One in eight has ten times as much time, for a single attempt; simulated ones stay as their seeds have them."""
    waits, updating = {}, {}
    for name in ("local", "sim"):
        plan, memory = msgspec.structs.replace(plan_of(1), cluster=name, concurrency=20), MemoryRecording()
        driven(plan, simulated(plan), memory, faults=[])
        asked = [event for event in memory.events if event["type"] == "invoke" and not event.get("final")]
        waits[name] = {event["worker"] for event in asked if event["patience"][1] >= 5000}
        updating[name] = {event["worker"] for event in asked if event["f"] != "read"}
    assert waits == {"local": {0, 8}, "sim": set()}
    assert updating == {"local": {*range(17)}, "sim": {*range(20)}}, "beside each of three nodes one client only reads"


def test_the_time_that_clients_let_pass_between_attempts_is_recorded() -> None:
    memory = MemoryRecording()
    driven(plan_of(1), simulated(plan_of(1)), memory)
    asked = {event["op"]: event["t"] for event in memory.events if event["type"] == "invoke"}
    waited = [(event["waited"], event["t"] - asked[event["op"]]) for event in memory.events if "waited" in event]
    assert waited
    assert all(0 < pauses <= took for pauses, took in waited)


def test_an_operation_names_the_node_that_answered_and_counts_for_the_one_that_was_asked() -> None:
    """Clients may look for the leader by themselves, as through a sentinel."""
    cluster, memory = FakeCluster(), MemoryRecording()
    cluster.respond = lambda request, state: msgspec.structs.replace(correct_response(request, state), served_by="n2")
    seen = driven(PLAN, cluster, memory)
    assert {event["node"] for event in memory.events if event["type"] == "ok"} == {"n2"}
    assert not seen.unresponsive_nodes
