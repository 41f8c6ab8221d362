"""Tests that the load leaves the evidence of a loss, on a fake node in virtual time and on real nodes."""

import json
from collections import Counter
from copy import deepcopy
from random import Random
from string import ascii_lowercase

import pytest
from msgspec.structs import replace

from benchmarks.confessing_server import apply_step
from benchmarks.detection import ADAPTER, has_confessed
from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.restart_reads import CRITERION, count_updates_read_after_restarts
from splitbrain.harness.cluster import Completion, Fault, FaultProgress, OperationAttempt, Trigger
from splitbrain.harness.config import user_workloads
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.workload_reads import find_overwrites
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.probes import _build_key_probe
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.recording.recorder import StepRecorder
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import MILLISECOND, NEVER_NS, SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.evidence import EvidenceGuard
from splitbrain.workloads.generator import GENERATOR_VERSION, Op
from splitbrain.workloads.overwrites import FIRST_SPARE_NUMBER
from splitbrain.workloads.scripted_load import PlannedOp, ScriptedLoad
from tests.support.harness.fake_cluster import FakeCluster

SERVICE_NS = 4 * MILLISECOND  # The node is slower than the load, so all clients have a request in flight.
PLAN = Plan(nodes=1, seconds=5, rate=300, concurrency=20, workloads=("read-write",), faults=("kill",), has_leader=False)
KILL = Fault("kill-1", "kill", "kill", ("n1",), {"order": ("n1",)}, 2 * SECOND, 2500 * MILLISECOND)
SEEDS = range(3)


def lose_last(updates):
    return updates[:-1]


def lose_last_delete(updates):
    newest = {key: index for index, steps in enumerate(updates) for _, key, _ in steps}
    lost = max(index for index in newest.values() if updates[index][0][2] is None)
    return updates[:lost] + updates[lost + 1 :]


def lose_first_key(updates):
    return [steps for steps in updates if steps[0][1] != updates[0][0][1]]


def replay(updates):
    state = {}
    for step in (step for steps in updates for step in steps):
        apply_step(state, step)
    return state


class ForgetfulNode(FakeCluster):
    """Serves one request at a time. Those that are waiting at a kill are served first after the restart."""

    def __init__(self, lose):
        super().__init__(("n1",))
        self.lose, self.updates, self.waiting, self.data = lose, [], [], {}
        self.is_down, self.ready_ns, self.has_struck = False, SERVICE_NS, False

    def submit(self, request):
        self.waiting.append(request)

    def poll(self, until):
        if self.waiting and not self.is_down:
            if self.now() >= self.ready_ns:
                self.ready_ns, request = self.now() + SERVICE_NS, self.waiting.pop(0)
                self._schedule_report(0, Completion(request.worker, request.op, (self.serve(request),)))
            until = min(until, self.ready_ns)
        return super().poll(until)

    def serve(self, request):
        functions = {"read": "r", "write": "w", "delete": "w", "enqueue": "append", "dequeue": "take", "cas": "cas"}
        steps = request.value if request.f == "transact" else [[functions[request.f], request.key, request.value]]
        before = [deepcopy(self.data.get(key)) for _, key, _ in steps]
        results = [apply_step(self.data, step) for step in steps]
        if before != [self.data.get(key) for _, key, _ in steps]:
            self.updates.append(steps)
        if request.f == "cas" and not results[0]:
            return OperationAttempt("n1", 409, "cas-mismatch", definite=True, body={"actual": before[0]})
        done = [[f, key, result if f == "r" else value] for (f, key, value), result in zip(steps, results, strict=True)]
        return OperationAttempt("n1", 200, body={"value": done if request.f == "transact" else results[0]})

    def report(self, fault_id, *phases):
        for phase in phases:
            self._schedule_report(0, FaultProgress(fault_id, phase, self.now(), {"nodes": ["n1"]}))

    def inject(self, fault):
        self.report(fault.id, FaultPhase.REQUESTED)
        if fault.family == "kill":
            self.is_down, self.updates = True, self.lose(self.updates)
            self.has_struck, self.data = replay(self.updates) != self.data, replay(self.updates)
            self.steps = StepRecorder(
                self.now,
                lambda record: self._schedule_report(
                    0, FaultProgress(fault.id, FaultPhase.STEP, self.now(), {}, record)
                ),
            )
            self.steps.begin(Effect.KILL, ["n1"])
        self.report(fault.id, FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT)

    def heal(self, fault):
        if self.is_down:
            self.steps.end_downtime(["n1"])
        self.is_down = False
        self.report(fault, FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED)


class HesitantNode(ForgetfulNode):
    """Serves nothing for half a second, until shortly before the kill is due."""

    def poll(self, until):
        if KILL.at - 500 * MILLISECOND <= self.now() < KILL.at - 50 * MILLISECOND:
            self.ready_ns = KILL.at - 50 * MILLISECOND
        return super().poll(until)


class ResettingNode(ForgetfulNode):
    """The requests that are waiting at the kill get no response, so each of them may have taken effect."""

    def inject(self, fault):
        for request in self.waiting:
            attempt = OperationAttempt("n1", error="connection-reset")
            self._schedule_report(MILLISECOND, Completion(request.worker, request.op, (attempt,)))
        self.waiting.clear()
        super().inject(fault)


class LockingNode(ResettingNode):
    """With `keeps_locks`, the keys of the writes that were waiting at the kill stay locked."""

    keeps_locks, locked = True, frozenset()

    def inject(self, fault):
        self.locked = {request.key for request in self.waiting if request.f == "write" and self.keeps_locks}
        super().inject(fault)

    def serve(self, request):
        if request.f == "write" and request.key in self.locked:
            return OperationAttempt("n1", 503, "locked", definite=True)
        return super().serve(request)


class LockServer(ResettingNode):
    def serve(self, request):
        holder = request.value if request.value is not None else f"client {request.worker}"
        change = [None, holder] if request.f.startswith("acquire") else [holder, None]
        if super().serve(replace(request, f="cas", value=change)).status != 200:
            return OperationAttempt("n1", 409, "refused", definite=True)
        return OperationAttempt("n1", 200, body={"value": self.now()})


class OneAtATime:
    """A user's generator on one key, which waits for the result of each operation."""

    def __init__(self, _seed):
        self.count, self.is_waiting = 0, False

    def next_op(self, _now, _free):
        if self.is_waiting:
            return None
        self.count, self.is_waiting = self.count + 1, True
        return Op("mine", "write", "only", self.count) if self.count % 3 else Op("mine", "read", "only")

    def observe(self, _op):
        self.is_waiting = False


def register_users_workload(monkeypatch, **changes):
    monkeypatch.setitem(WORKLOADS, "mine", replace(WORKLOADS["read-write"], name="mine", **changes))
    monkeypatch.setitem(user_workloads._source_files_by_workload, "mine", "mine.py")


def run(lose=list, fault=KILL, version=GENERATOR_VERSION, node_type=ForgetfulNode, **changes):
    plan = replace(PLAN, scheduled_faults=(fault,), **changes)
    log, recording, node = create_empty_run_log(plan, (fault,)), MemoryRecording(), node_type(lose)
    run_all_test_phases(create_run_loop_state(plan, node, recording, log, SilentProgress(), None, version))
    log.history = recording.events
    return log, node


def is_reported(lose, **changes):
    log, node = run(lose, **changes)
    assert node.has_struck
    return analyze_run(log).outcome == Outcome.VIOLATION


def list_invocations(log, f, start_ns=0, end_ns=PLAN.end_ns):
    return [
        each for each in log.history if (each["type"], each["f"]) == ("invoke", f) and start_ns <= each["t"] < end_ns
    ]


def is_spare(event):
    return int(event["key"].lstrip(ascii_lowercase)) >= FIRST_SPARE_NUMBER


@pytest.mark.parametrize("rate", [10, 300])
@pytest.mark.parametrize(
    "workload, lose",
    [
        *((name, lose_last) for name in ("read-write", "register", "hot-key", "txn-rw-register", "multi", "queue")),
        ("read-write", lose_first_key),
    ],
)
def test_loss_is_reported(workload, lose, rate):
    assert all(is_reported(lose, workloads=(workload,), rate=rate, seed=seed) for seed in SEEDS)


def test_kill_waits_for_the_updates_that_began_before_it_was_near():
    for seed in SEEDS:
        log, node = run(lose_last, node_type=HesitantNode, seed=seed)
        assert node.has_struck
        assert analyze_run(log).outcome == Outcome.VIOLATION


def test_kill_of_a_prompt_node_does_not_wait():
    assert not run(rate=100)[0].faults.were_delayed


def test_delete_that_comes_back_is_reported():
    assert all(is_reported(lose_last_delete, workloads=("kv",), seed=seed) for seed in SEEDS)


@pytest.mark.parametrize("workload", ["lock", "owned-lock"])
def test_lost_acquire_and_lost_release_are_reported(workload):
    lost = []

    def lose(updates):
        lost.extend("release" if holder is None else "acquire" for _, _, (_, holder) in updates[-1])
        return updates[:-1]

    assert all(is_reported(lose, workloads=(workload,), node_type=LockServer, seed=seed) for seed in SEEDS)
    assert set(lost) == {"acquire", "release"}


@pytest.mark.parametrize("workload", ["lock", "owned-lock", "reentrant-lock", "fenced-lock"])
def test_correct_lock_server_passes_and_clients_compete_for_its_locks_until_the_kill(workload):
    log, _ = run(workloads=(workload,), node_type=LockServer)
    assert analyze_run(log).outcome == Outcome.PASS
    acquires, releases = (
        list_invocations(log, f, KILL.at - 200 * MILLISECOND, KILL.at) for f in ("acquire", "release")
    )
    assert max(Counter(each["key"] for each in acquires if not is_spare(each)).values()) > 1
    assert releases
    assert all(map(is_spare, releases))


@pytest.mark.parametrize("key, final", [(f"l{FIRST_SPARE_NUMBER}", ("release", 7)), ("l3", ("acquire", 0))])
def test_replay_repeats_the_last_release_of_a_spare_lock(key, final):
    load = ScriptedLoad([PlannedOp(0, 0, "lock", f, key, 7) for f in ("acquire", "release")], timeouts=None)
    for f in ("acquire", "release"):
        load.observe(Op("lock", f, key, 7, "ok", process=0))
    assert load.final_ops() == [Op("lock", final[0], key, final[1])]


def test_fenced_lock_of_a_lost_client_does_not_block_the_spare_locks():
    guard = EvidenceGuard(find_overwrites("fenced-lock"), Random(1), max_wait_ns=0, is_at_risk=True)
    guard.record_invocation(Op("fenced-lock", "acquire", "fl1"), process=0)
    sent = []
    for process in range(1, 20):
        moved = guard.choose_substitute(Op("fenced-lock", "release", "fl1", process=0), now_ns=0)
        if moved.process != 1:  # That client is gone once it has acquired its lock.
            guard.record_invocation(moved, process)
            guard.record_completion(replace(moved, process=process), "ok", invoked_ns=0)
            sent.append(moved.f)
    assert len(sent) == 18
    assert "release" in sent


def test_loss_at_a_triggered_kill_is_reported():
    fault = replace(KILL, at=Trigger("op-ok", nth=400), until=Trigger("installed", after=500 * MILLISECOND))
    assert all(is_reported(lose_last, fault=fault, seed=seed) for seed in SEEDS)


def test_loss_is_reported_if_the_nemesis_takes_its_time():
    class LateKill(ForgetfulNode):
        pending = None

        def inject(self, fault):
            self.pending = fault

        def poll(self, until):
            if self.pending and self.now() >= KILL.at + 200 * MILLISECOND:
                super().inject(self.pending)
                self.pending = None
            return super().poll(until)

    log, _ = run(lose_last, node_type=LateKill)
    writes = list_invocations(log, "write", KILL.at, KILL.at + 200 * MILLISECOND)
    assert max(Counter(each["key"] for each in writes if not is_spare(each)).values(), default=0) <= 1
    assert analyze_run(log).outcome == Outcome.VIOLATION


@pytest.mark.parametrize("kill_ns, is_at_risk", [(2 * SECOND, True), (4 * SECOND, False)])
def test_risk_begins_before_a_stall_under_which_the_kill_comes(kill_ns, is_at_risk):
    stall = replace(KILL, id="stall-1", family="stall", kind="stall", at=SECOND, until=2500 * MILLISECOND)
    faults = stall, replace(KILL, at=kill_ns, until=kill_ns + 500 * MILLISECOND)
    plan, recording = replace(PLAN, scheduled_faults=faults), MemoryRecording()
    log = create_empty_run_log(plan, faults)
    run_all_test_phases(create_run_loop_state(plan, ForgetfulNode(list), recording, log, SilentProgress()))
    log.history = recording.events
    assert (sum(map(is_spare, list_invocations(log, "write", 800 * MILLISECOND, SECOND))) > 1) is is_at_risk


def test_scenario_of_an_earlier_release_keeps_its_requests_and_misses_the_loss():
    log, _ = run(lose_last, version=4)
    assert not any(map(is_spare, list_invocations(log, "write")))
    assert analyze_run(log).outcome == Outcome.PASS


@pytest.mark.parametrize("workload", ["kv", "txn-rw-register", "multi", "queue"])
def test_correct_node_passes_and_the_pass_counts_the_updates_that_were_read(workload):
    log, _ = run(workloads=(workload,))
    (finding,) = analyze_run(log).findings
    assert finding.outcome == Outcome.PASS
    assert f"clients read {count_updates_read_after_restarts(log)} updates from before a restart" in finding.evidence


def test_only_updates_that_were_read_before_the_next_one_count():
    log, node = run()
    later = {each["op"] for each in list_invocations(log, "read", KILL.until, NEVER_NS)}
    reads = [each for each in log.history if each["type"] == "ok" and each["op"] in later]
    writes = [each for each in log.history if (each["type"], each["f"]) == ("ok", "write") and each["t"] <= KILL.at]
    seen = {each["value"] for each in reads} & {each["value"] for each in writes}
    assert count_updates_read_after_restarts(log) == len(seen) < len(node.updates)


@pytest.mark.parametrize("family, is_met", [("kill", False), ("pause", None)])
def test_restart_before_any_update_is_not_enough(family, is_met):
    log, _ = run(fault=replace(KILL, family=family, kind=family, at=1), faults=(family,))
    analysis = analyze_run(log)
    assert next((each.met for each in analysis.criteria if each.name == CRITERION), None) is is_met
    assert analysis.outcome == (Outcome.PASS if is_met is None else Outcome.INCONCLUSIVE)


def test_writes_race_away_from_the_fault_and_overwrite_old_keys_after_it():
    log, _ = run()
    before, at_risk, after = (
        list_invocations(log, "write", start_ns, end_ns)
        for start_ns, end_ns in (
            (0, 1500 * MILLISECOND),
            (1750 * MILLISECOND, KILL.at),
            (3500 * MILLISECOND, 4500 * MILLISECOND),
        )
    )
    assert 1 <= sum(map(is_spare, before)) <= 2
    assert sum(map(is_spare, after)) <= 2
    assert max(Counter(each["key"] for each in at_risk if not is_spare(each)).values(), default=0) <= 1
    assert {each["key"] for each in list_invocations(log, "write", end_ns=KILL.at)} & {each["key"] for each in after}


def test_compare_and_sets_go_on_racing_while_data_is_at_risk():
    log, _ = run(workloads=("register",))
    racing = list_invocations(log, "cas", 1750 * MILLISECOND, KILL.at)
    assert max(Counter((each["key"], each["value"][0]) for each in racing).values()) > 1


def test_mild_fault_moves_only_the_cold_keys():
    log, _ = run(fault=replace(KILL, family="clock", kind="jump"), faults=("clock",))
    assert sum(map(is_spare, list_invocations(log, "write"))) <= PLAN.seconds + 1


def test_users_workload_keeps_its_keys_and_reads_them_before_their_next_update(monkeypatch):
    register_users_workload(monkeypatch)
    log, _ = run(workloads=("mine",), rate=30)
    assert not any(map(is_spare, list_invocations(log, "write")))
    unread = {each["key"] for each in list_invocations(log, "write", end_ns=KILL.at)}
    for event in (each for each in log.history if each["t"] > KILL.at):
        if (event["type"], event["f"]) == ("ok", "read"):
            unread.discard(event["key"])
        assert (event["type"], event["f"]) != ("invoke", "write") or event["key"] not in unread
    assert list_invocations(log, "write", KILL.until)


def test_users_generator_that_waits_for_each_result_passes_on_a_single_key(monkeypatch):
    register_users_workload(monkeypatch, generator=OneAtATime)
    log, _ = run(workloads=("mine",))
    assert list_invocations(log, "write", KILL.until + SECOND)
    assert analyze_run(log).outcome == Outcome.PASS


@pytest.mark.slow
@pytest.mark.parametrize("until_ns", [KILL.until, PLAN.end_ns])
@pytest.mark.parametrize("keeps_locks, rules", [(True, {"key"}), (False, set())])
def test_key_that_a_kill_leaves_locked_is_reported(monkeypatch, until_ns, keeps_locks, rules):
    monkeypatch.setattr(LockingNode, "keeps_locks", keeps_locks)
    log, _ = run(fault=replace(KILL, until=until_ns), node_type=LockingNode)
    assert {finding.rule for finding in analyze_run(log).findings if finding.is_violation} == rules


@pytest.mark.parametrize(
    "workload, f, value, is_blind",
    [
        ("txn-rw-register", "txn", [["r", "x1", None], ["w", "x1", 1]], False),
        ("txn-rw-register", "txn", [["r", "x1", None], ["w", "x2", 1]], True),
        ("ordered", "put", {"key": "b", "value": 1, "if": {"exists": False}}, False),
        ("ordered", "put", {"key": "b", "value": 1, "if": {"exists": True}}, True),
        (
            "ordered",
            "transaction",
            {"guards": [{"key": "b", "version": 0}], "then": [{"f": "delete", "key": "b"}]},
            False,
        ),
        ("ordered", "transaction", {"then": [{"f": "delete", "key": "b"}]}, True),
        ("ordered", "compact", {"at": 0}, False),
        ("bank", "transfer", {"from": "account-0", "to": "account-1", "amount": 5}, True),
    ],
)
def test_only_blind_updates_have_to_move(workload, f, value, is_blind):
    assert find_overwrites(workload).is_blind(Op(workload, f, "key1", value)) is is_blind


def test_moved_transaction_still_reads_its_own_write():
    steps = [{"f": "put", "key": "d/a", "value": 1}, {"f": "get", "key": "d/a"}, {"f": "get", "key": "c"}]
    moved = find_overwrites("ordered").move(Op("ordered", "transaction", "ord3/", {"then": steps}), 77)
    assert (moved.key, [step["key"] for step in moved.value["then"]]) == ("ord77-", ["a", "a", "ab"])


def test_spare_key_gets_a_final_read_although_its_first_update_was_a_delete():
    guard = EvidenceGuard(find_overwrites("ordered"), Random(1), max_wait_ns=0, is_at_risk=True)
    put = Op("ordered", "put", "ord1-", {"key": "b", "value": 1})
    guard.record_invocation(put, process=0)
    for update, result_type in ((replace(put, f="delete", value={"key": "b"}), "fail"), (put, "ok")):
        moved = guard.choose_substitute(update, now_ns=0)
        guard.record_invocation(moved, process=1)
        guard.record_completion(replace(moved, process=1), result_type, invoked_ns=0)
    assert guard.list_final_ops() == [Op("ordered", "get", f"ord{FIRST_SPARE_NUMBER}-", {"key": "a"})]


def test_removals_without_a_response_share_a_key_that_gets_no_element():
    """For RabbitMQ, each new key is a Raft cluster."""
    guard = EvidenceGuard(find_overwrites("work-queue"), Random(1), max_wait_ns=0, is_at_risk=True)
    guard.record_invocation(Op("work-queue", "enqueue", "wq1", 1), process=0)
    keys = []
    for process in range(1, 41):
        moved = guard.choose_substitute(Op("work-queue", "receive", "wq1"), now_ns=0)
        guard.record_invocation(moved, process)
        guard.record_completion(replace(moved, process=process), "info", invoked_ns=0)
        keys.append(moved.key)
    assert len(set(keys)) == 1
    assert guard.choose_substitute(Op("work-queue", "enqueue", "wq1", 2), now_ns=0).key not in keys


def test_probe_of_a_key_with_strings_is_no_number():
    assert not _build_key_probe("strings", "s1", 1_001_000_000).value.isdigit()
    assert _build_key_probe("register", "r1", 1_001_000_000).value == 1_001_000_000


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.usefixtures("without_reports")
@pytest.mark.parametrize(
    "loss, options",
    [
        ("last", "--workload read-write --nodes 1 --faults kill"),
        *(
            pytest.param(*case, marks=pytest.mark.thorough)
            for case in (
                ("last", "--workload ordered --nodes 1 --faults stop"),
                ("last", "--workload elements --nodes 1 --faults kill"),
                ("last", "--workload lock --nodes 1 --faults kill"),
                ("last", "--workload bank --nodes 1 --faults kill"),
                ("cold", "--nodes 1 --build old --other-build new --faults version:upgrade"),
                ("nothing", "--workload kv,txn-rw-register,ordered,elements,queue --nodes 3 --faults kill"),
            )
        ),
    ],
)
def test_real_node_is_accused_exactly_if_it_confesses(splitbrain, tmp_path, loss, options):
    options += f" --set loses={loss} --time 10 --rate 200 --skip-adapter-check --skip-experiments --json"
    result = splitbrain("run", "--system", str(ADAPTER), "--out", str(tmp_path), *options.split())
    assert json.loads(result.stdout)["outcome"] == ("violation" if has_confessed(tmp_path) else "pass")
    assert loss == "cold" or has_confessed(tmp_path) == (loss != "nothing")
    (folder,) = (tmp_path / "runs").iterdir()
    replayed = load_run_or_scenario_to_replay(tmp_path, str(folder)).scenario
    assert replayed.generator_version == GENERATOR_VERSION, "The rounds of a replay must leave evidence too."
