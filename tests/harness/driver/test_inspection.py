"""Tests inspections and promotions, on a fake cluster with a damaged node and in the simulator."""

import pytest
from msgspec.structs import replace

from splitbrain.harness.cluster import Fault, FaultProgress, OperationAttempt
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.changed_keys import ChangedKeys
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.driver.scenario import build_replay_scenario, generate_scenario
from splitbrain.harness.failures.scenario_validation import validate_scenario
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.recording.recorder import StepRecorder
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.generator import Op
from tests.support.harness.fake_cluster import FakeCluster, correct_response
from tests.support.harness.plans import plan_varied_load

NODES = ("n1", "n2", "n3")
PLAN = Plan(nodes=3, seconds=6, rate=200, concurrency=9, workloads=("kv",), faults=("pause",), inspects_nodes=True)
PAUSE = Fault("pause-1", "pause", "pause", ("n3",), {"order": NODES}, SECOND, 3 * SECOND)
CAUGHT_UP_NS = 3200 * MILLISECOND


class PausedNodeCluster(FakeCluster):
    """The leader serves the clients of n3 until that has caught up."""

    def __init__(self, *, followers_serve):
        super().__init__(NODES)
        self.followers_serve = followers_serve
        self.respond = self.serve

    def serve(self, request, state):
        node = NODES[request.worker % 3]
        if not self.followers_serve or (node == "n3" and PAUSE.at <= self.now() < CAUGHT_UP_NS):
            node = self._leader
        if request.f == "delete":
            state.pop(request.key, None)
            return OperationAttempt(node, 200, body={})
        return replace(correct_response(request, state), node=node)

    def inject(self, fault):
        super().inject(fault)
        if fault.kind == "promotion":
            self._leader = fault.parameters["order"][0]

    def heal(self, fault):
        for phase in (FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED):
            self._schedule_report(0, FaultProgress(fault, phase, self.now(), {"nodes": ["n3"]}))


def make_scenario():
    start_ns = PAUSE.until + MILLISECOND
    fault = Fault("compound-1", "compound", "handover", ("all",), {"order": NODES, "seed": 1}, start_ns, 4 * SECOND)
    scenario = generate_scenario(replace(PLAN, scheduled_faults=(PAUSE, fault)))
    return replace(scenario, plan=replace(PLAN, faults=("chaos",)))


def run(scenario, *, followers_serve=True, is_search=True):
    log, recording = create_empty_run_log(scenario.plan, scenario.faults), MemoryRecording()
    cluster = PausedNodeCluster(followers_serve=followers_serve)
    loop = create_run_loop_state(scenario.plan, cluster, recording, log, SilentProgress(), scenario.operations)
    loop.may_add_faults = is_search
    run_all_test_phases(loop)
    log.history = recording.events
    return log, {fault.kind: at_ns for at_ns, fault in cluster.injected}


def list_successes(log, start_ns, end_ns):
    return [event for event in log.history if event["type"] == "ok" and start_ns <= event["t"] <= end_ns]


def find_missed_updates(log):
    return {event["key"]: event["f"] for event in list_successes(log, PAUSE.at, PAUSE.until) if event["f"] != "read"}


def list_reads_at_n3(log, end_ns):
    return [
        event for event in list_successes(log, PAUSE.until, end_ns) if (event["f"], event["node"]) == ("read", "n3")
    ]


def test_the_changed_keys_are_read_before_the_next_fault_and_before_they_change_again():
    log, starts_ns = run(make_scenario())
    missed, reads = find_missed_updates(log), list_reads_at_n3(log, starts_ns["handover"])
    assert "delete" in missed.values()
    assert missed.keys() <= {event["key"] for event in reads}
    assert starts_ns["handover"] < CAUGHT_UP_NS + 200 * MILLISECOND
    assert log.operations.inspections == 1
    assert "promotion" not in starts_ns
    unread = set(missed)
    for event in log.history[log.history.index(reads[0]) :]:
        if event in reads:
            unread.discard(event["key"])
        assert event["type"] != "invoke" or event["f"] == "read" or event["key"] not in unread


@pytest.mark.thorough
def test_a_node_that_redirects_is_promoted_and_read_also_in_a_replay_without_reads():
    scenario = make_scenario()
    log, _ = run(scenario, followers_serve=False)
    saved = validate_scenario(build_replay_scenario(scenario, log, None), "it")
    assert saved.faults[1].parameters["follows"] == PAUSE.id
    updates = tuple(op for op in saved.operations if op.f != "read" or op.key == "k19")
    replayed, _ = run(replace(saved, operations=updates), followers_serve=False, is_search=False)
    for each in (log, replayed):
        assert [fault.kind for fault in each.schedule][:2] == ["pause", "promotion"]
        assert find_missed_updates(each).keys() <= {event["key"] for event in list_reads_at_n3(each, 5 * SECOND)}


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "changes, is_search",
    [
        ({}, False),
        ({"faults": ("pause",)}, True),
        ({"faults": ("chaos", "-compound:promotion")}, True),
        ({"faults": ("chaos", "-partition")}, True),
        ({"avoided": (("faults", "partition"),)}, True),
    ],
)
def test_no_promotion_if_it_is_excluded_or_outside_a_search(changes, is_search):
    scenario = make_scenario()
    scenario = replace(scenario, plan=replace(scenario.plan, **changes))
    _, starts_ns = run(scenario, followers_serve=False, is_search=is_search)
    assert list(starts_ns) == ["pause", "handover"]


def test_a_range_delete_leads_to_reads_of_the_keys_written_before():
    keys = ChangedKeys(["ordered"], seed=1)
    keys.record_update(Op("ordered", "put", "ord1-", {"key": "b", "value": 1}))
    keys.record_update(Op("ordered", "delete-range", "ord1-", {"from": "a"}))
    assert keys.choose_reads(since=1, limit=8) == [Op("ordered", "get", "ord1-", {"key": "b"})]


@pytest.mark.parametrize("word, expected", [("all", True), ("keys", True), ("rate", False), ("none", False)])
def test_inspections_belong_to_the_variation_of_keys(word, expected):
    assert plan_varied_load(Plan(faults=("chaos",)), [word]).inspects_nodes is expected


def test_a_correct_store_survives_inspections_of_many_workloads():
    workloads = ("kv", "stale", "set", "txn-list-append", "bank", "counter", "elements", "ordered", "queue", "lock")
    relapse = Fault("compound-1", "compound", "relapse", ("all",), {"order": NODES, "seed": 1}, SECOND, 7 * SECOND)
    plan = replace(PLAN, cluster="sim", seconds=8, rate=60, workloads=workloads, scheduled_faults=(relapse,))
    result = simulate(generate_scenario(plan))
    assert result.log.operations.inspections >= 2
    assert not [finding for finding in result.analysis.findings if finding.is_store_failure]


def test_the_clients_of_a_replaced_leader_read_each_of_the_first_updates_at_once():
    kill = Fault("kill-1", "kill", "kill", ("leader",), {"order": NODES}, 3500 * MILLISECOND, 5 * SECOND)
    log, _ = run(generate_scenario(replace(PLAN, rate=40, scheduled_faults=(kill,))))
    (_, former, _), (elected_ns, _, _) = log.nodes.elections[:2]
    invocations = [event for event in log.history if event["type"] == "invoke" and event["f"] == "read"]
    reads = {(event["t"], event["key"]) for event in invocations if NODES[event["worker"] % 3] == former}
    updates = [event for event in list_successes(log, elected_ns, PLAN.end_ns) if event["f"] != "read"]
    assert [(event["t"], event["key"]) in reads for event in updates[:7]] == [True] * 5 + [False] * 2


@pytest.mark.parametrize("crash_point, is_promoted", [("rename snapshot", True), (None, False)])
def test_a_short_absence_needs_a_promotion_only_after_a_crash_point(monkeypatch, crash_point, is_promoted):
    def heal(cluster, fault, original=PausedNodeCluster.heal):
        def report(record):
            cluster._schedule_report(0, FaultProgress(fault, FaultPhase.STEP, cluster.now(), {}, record))

        steps = StepRecorder(cluster.now, report)
        steps.begin(Effect.KILL, ["n3"], crash_point=crash_point)
        steps.end_downtime(["n3"])
        original(cluster, fault)

    monkeypatch.setattr(PausedNodeCluster, "heal", heal)
    scenario = make_scenario()
    _, starts_ns = run(replace(scenario, plan=replace(scenario.plan, rate=30)), followers_serve=False)
    assert ("promotion" in starts_ns) is is_promoted
