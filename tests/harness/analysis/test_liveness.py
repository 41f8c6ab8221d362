"""Tests each rule of liveness, and its opposite, with the real loop on a fake cluster in virtual time."""

import itertools
import random

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.pauses import iter_pauses
from splitbrain.harness.analysis.service import Reply, Service
from splitbrain.harness.cluster import (
    CONFLICT_FIELD,
    LEADER_FIELD,
    STATUS_OK,
    STATUS_REJECTED,
    Completion,
    Fault,
    FaultProgress,
    NodeEvent,
    OperationAttempt,
    Trigger,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Match, identify
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.scheduling.triggers import FINAL_READS_EVENT
from splitbrain.harness.faults.step import FINAL_RESTART_ID
from splitbrain.harness.migrations.namings import Naming
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.record.subjects import CpuWait
from splitbrain.harness.topology import RoleLayout
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.overwrites import FIRST_SPARE_NUMBER
from tests.support.harness.aliases import ALL_NAMINGS, make_old_mark
from tests.support.harness.fake_cluster import LATENCY_NS, FakeCluster, correct_response

NODES = ("n1", "n2", "n3")
HEAL_SECONDS = 4
TIMEOUT_SECONDS = 2
RUN_SECONDS = 6
DEAD_CLUSTER = "liveness/reads/all/internal error"


def kill(start_seconds, end_seconds, number=1):
    return Fault(
        f"kill-{number}", "kill", "kill", ("n2",), {"order": NODES}, round(start_seconds * SECOND), end_seconds * SECOND
    )


class Store(FakeCluster):
    """`misbehave(request, node, seconds)` returns an attempt, or None for a correct one.

    A client asks its own node, and goes on to the next one after a refusal.
    """

    def __init__(self, misbehave, port_seconds=0, exits=()):
        super().__init__(NODES)
        self.misbehave, self.port_seconds, self.lists = misbehave, port_seconds, {}
        self.hold = lambda _request, _seconds: 0  # for how many seconds an answer is late
        for node, seconds in exits:
            fields = {"code": 1, "crashed": True, "starts_again": True, "last_lines": ["FATAL harmless"]}
            self._schedule_report(
                round(seconds * SECOND), NodeEvent(node, "process-exited", round(seconds * SECOND), fields)
            )

    def submit(self, request):
        first = NODES.index(request.preferred_node) if request.preferred_node else request.worker % len(NODES)
        attempts = []
        for node in NODES[first:] + NODES[:first]:
            attempts.append(self.misbehave(request, node, self.now() / SECOND) or self.serve(request, node))
            if attempts[-1].status or attempts[-1].sent:
                break
        held_ns = round(self.hold(request, self.now() / SECOND) * SECOND)
        self._schedule_report(LATENCY_NS + held_ns, Completion(request.worker, request.op, tuple(attempts)))

    def serve(self, request, node):
        if request.f != "transact":
            return replace(correct_response(request, self._state), node=node)
        steps = []
        for f, key, value in request.value:
            if f == "append":
                self.lists[key] = [*self.lists.get(key, []), value]
            steps.append([f, key, self.lists.get(key, []) if f == "r" else value])
        return OperationAttempt(node, STATUS_OK, body={"value": steps})

    def heal(self, fault):
        """Like a real kill, this gives up waiting for the port after a while."""
        seconds, resolved = min(self.port_seconds, 18), {"nodes": ["n2"]}
        phase = FaultPhase.HEAL_CONFIRMED if seconds == self.port_seconds else FaultPhase.HEAL_UNCONFIRMED
        self._schedule_report(0, FaultProgress(fault, FaultPhase.HEALED, self.now(), resolved))
        end = FaultProgress(fault, phase, self.now() + seconds * SECOND, resolved, {"pids_listening": {}})
        self._schedule_report(seconds * SECOND, end)


def record(
    store, faults=None, *, declared=TIMEOUT_SECONDS, workload="register", load=None, seconds=RUN_SECONDS, clients=6
):
    faults = (kill(HEAL_SECONDS - 1, HEAL_SECONDS),) if faults is None else faults
    plan = Plan(
        nodes=3, seconds=seconds, rate=60.0, concurrency=clients, faults=(), scheduled_faults=faults,
        workloads=tuple(workload.split(",")), recovery_seconds=TIMEOUT_SECONDS,
    )  # fmt: skip
    log, recording = create_empty_run_log(plan, faults), MemoryRecording()
    log.recovery.declared_timeout_seconds = declared
    loop = create_run_loop_state(plan, store, recording, log, SilentProgress())
    run_all_test_phases(loop)
    log.history = recording.events
    if load:
        set_load(log, lambda _: load)
    return log


def set_load(log, load_at, own_share=0.0, nodes=NODES):
    """The nodes are always ready to run, and share each core with `load_at(seconds) - 1` other threads."""
    log.machine.cpu_waits = [
        CpuWait(at * SECOND, (at + 1) * SECOND, dict.fromkeys(nodes, 1 - 1 / load_at(at)), own_share)
        for at in range(200)
        if load_at(at) > 1
    ]


def set_stall(log, seconds):
    log.machine.worst_stall_ns, log.machine.stalls = 3 * SECOND, [(seconds * SECOND, (seconds + 3) * SECOND)]


def judge(misbehave, *arguments, port_seconds=0, exits=(), **settings):
    """Returns the outcome and the signatures, in one text."""
    analysis = analyze_run(record(Store(misbehave, port_seconds, exits), *arguments, **settings))
    names = dict.fromkeys(compute_finding_signature(each) for each in analysis.findings if each.is_failure)
    return " ".join([analysis.outcome, *names])


def error(node, text="internal error"):
    return OperationAttempt(node, error=text)


def refusal(node, **body):
    return OperationAttempt(node, error="not now", sent=False, definite=True, body=body)


def fail_share(share, make_attempt=error, kinds=("write",), start=HEAL_SECONDS, end=float("inf")):
    draw = random.Random(1).random
    return lambda request, node, seconds: (
        make_attempt(node) if request.f in kinds and start <= seconds < end and draw() < share else None
    )


def fail_at_n2(make_attempt, start=HEAL_SECONDS, end=float("inf")):
    return lambda _, node, seconds: make_attempt(node) if node == "n2" and start <= seconds < end else None


def unreachable(node):
    return OperationAttempt(node, error="connect-failed", sent=False)


@pytest.mark.parametrize("failing_seconds, is_late", [(0.5, False), (3, True)])
def test_time_in_which_no_client_asked_is_no_outage(failing_seconds, is_late):
    asked = HEAL_SECONDS + TIMEOUT_SECONDS + 1
    fail = fail_at_n2(error, asked, asked + failing_seconds)
    log = record(Store(lambda request, *where: request.f != "read" and fail(request, *where)), seconds=14)
    invoked_seconds, kept = {}, []
    for event in log.history:
        if event["type"] == "invoke":
            invoked_seconds[event["process"]] = event["t"] / SECOND
        if not HEAL_SECONDS - 0.5 < invoked_seconds.get(event["process"], 0) < asked or event["f"] == "read":
            kept.append(event)
    log.history = kept
    assert any("updates failed at n2" in each.evidence for each in analyze_run(log).findings) == is_late


def test_correct_store_passes_without_further_load():
    log = record(Store(fail_share(1, kinds=("read", "write", "cas"), start=HEAL_SECONDS - 1, end=HEAL_SECONDS + 0.5)))
    assert analyze_run(log).outcome == "pass"
    assert "updates" not in log.recovery.waited_ns


@pytest.mark.parametrize("share", [0.8, 0.5, 0.35])
def test_updates_that_fail_more_often_for_good_are_a_violation(share):
    assert judge(fail_share(share)) == "violation liveness/operation/write"


def hang(start, end):
    store = Store(lambda *_: None)
    store.hold = lambda _, seconds: end - seconds if start <= seconds < end else 0
    return store


@pytest.mark.parametrize(
    "start, end, outcome",
    [(4.1, 9, "violation"), (4.1, 5.5, "pass"), (3.5, 9, "violation"), (3.1, 6.5, "pass")],
    ids=["late", "in time", "since the fault", "backing off"],
)
def test_hang_counts_although_its_requests_succeed(start, end, outcome):
    analysis = analyze_run(record(hang(start, end), seconds=14))
    assert analysis.outcome == outcome
    assert {compute_finding_signature(each) for each in analysis.findings if each.is_failure} <= {"liveness/slow"}


def test_hang_counts_if_the_next_fault_ends_it_or_if_the_clients_are_few():
    assert analyze_run(record(hang(4.1, 12), (kill(3, 4), kill(11.9, 13, 2)), seconds=20)).outcome == "violation"
    assert analyze_run(record(hang(4.1, 12), seconds=20, clients=2)).outcome == "violation"


def hang_until_killed(start, end):
    store = hang(start, end)
    store.misbehave = lambda _, node, seconds: error(node, "connection reset") if start <= seconds < end else None
    return store


@pytest.mark.parametrize("start, has_caveat", [(6, True), (3.5, True), (10.5, False)])
def test_hang_whose_requests_fail_with_the_next_kill_leaves_a_caveat(start, has_caveat):
    analysis = analyze_run(record(hang_until_killed(start, 12.1), (kill(3, 4), kill(12, 13, 2)), seconds=20))
    assert analysis.outcome == "pass"
    assert any("may have hung" in caveat for caveat in analysis.caveats) == has_caveat


def test_lost_request_is_no_hang_while_others_are_answered():
    store, lost = Store(lambda *_: None), []

    def lose_one(request, node, seconds):
        lost.extend([request.op] if seconds > 6 and not lost else [])
        return error(node) if request.op in lost else None

    store.misbehave, store.hold = lose_one, lambda request, _: 5 * (request.op in lost)
    analysis = analyze_run(record(store, seconds=14))
    assert (analysis.outcome, [each for each in analysis.caveats if "may have hung" in each]) == ("pass", [])


def test_time_without_requests_is_no_hang():
    def make(start, end, error=None):
        return Reply(Service(is_read=True), (), round(start * SECOND), round(end * SECOND), None, "n1", error)

    requests = [make(0, 0.1, "no"), make(0.1, 0.2, "no"), make(20, 21.1), make(20, 21.1)]
    pauses = iter_pauses(requests, requests, (0, 30 * SECOND), 3 * SECOND, ())
    assert max(each.unserved_ns for each in pauses) < 2 * SECOND


def test_store_that_always_takes_long_does_not_hang():
    store = Store(lambda *_: None)
    store.hold = lambda _, seconds: 2.5 - seconds % 2.5
    assert not any(each.is_failure for each in analyze_run(record(store, seconds=14)).findings)


def test_one_slow_request_is_no_hang():
    store, delays = Store(lambda *_: None), iter([5])
    store.hold = lambda _, seconds: next(delays, 0) if seconds > HEAL_SECONDS else 0
    assert analyze_run(record(store, seconds=14)).outcome == "pass"


def test_slump_needs_no_fault():
    assert judge(fail_share(0.8), ()) == "violation liveness/operation/write"


def test_one_kind_of_update_is_not_hidden_by_another():
    assert judge(fail_share(1, kinds=("cas",))) == "violation liveness/operation/cas"


@pytest.mark.parametrize("share", [0.1, 0.3, 0.5])
def test_store_that_has_always_failed_as_often_passes(share):
    assert judge(fail_share(share, start=0)) == "pass"


def test_slump_that_ends_in_time_passes():
    assert judge(fail_share(0.8, end=HEAL_SECONDS + TIMEOUT_SECONDS - 0.3)) == "pass"


@pytest.mark.parametrize(
    "body, expected", [({CONFLICT_FIELD: True}, "pass"), ({}, "violation liveness/operation/write")]
)
def test_conflicts_are_answers_but_other_rejections_of_a_write_are_not(body, expected):
    assert (
        judge(fail_share(0.7, lambda node: OperationAttempt(node, STATUS_REJECTED, "no", definite=True, body=body)))
        == expected
    )


def rejection(node):
    return OperationAttempt(node, STATUS_REJECTED, "read only", definite=True, body={})


def either(*behaviours):
    return lambda *arguments: next(filter(None, (misbehave(*arguments) for misbehave in behaviours)), None)


@pytest.mark.parametrize(
    "workload, kind, share, name", [("register", "cas", 1, "cas"), ("txn-list-append", "transact", 0.6, "txn updates")]
)
def test_unmarked_rejections_that_outlast_the_contention_are_unexplained(workload, kind, share, name):
    verdict = judge(fail_share(share, rejection, (kind,)), workload=workload)
    assert verdict.startswith(f"inconclusive liveness/operation/{name}")


@pytest.mark.parametrize("share, period", [(0.4, {"start": 0}), (0.65, {"end": 11})])
def test_unmarked_rejections_pass_if_they_are_usual_or_end_with_the_contention(share, period):
    misbehave = fail_share(share, rejection, ("transact",), **period)
    assert judge(misbehave, workload="txn-list-append", seconds=11) == "pass"


def test_rejections_of_nearly_all_transactions_are_late_although_they_end():
    misbehave = fail_share(0.95, rejection, ("transact",), end=11)
    assert judge(misbehave, workload="txn-list-append", seconds=13) == "inconclusive liveness/slow"


def test_unmarked_rejections_do_not_hide_a_node_that_refuses():
    misbehave = either(fail_at_n2(refusal), fail_share(0.12, rejection, ("transact",), start=0))
    assert "liveness/node/updates" in judge(misbehave, workload="txn-list-append")


EARLY_KILL = (kill(0.1, 1),)


@pytest.mark.parametrize(
    "share, expected",
    [(0.8, "inconclusive liveness/operation/write"), (0.5, "inconclusive liveness/operation/write"), (0.2, "pass")],
)
def test_store_that_fails_since_an_early_fault_does_not_set_its_own_standard(share, expected):
    assert judge(fail_share(share, start=1), EARLY_KILL) == expected


def test_slump_that_spans_an_early_fault_is_judged():
    assert judge(fail_share(0.8, start=0), EARLY_KILL) == "inconclusive liveness/operation/write"


def test_nothing_is_presumed_of_a_history_without_answers():
    log = record(Store(fail_share(0.5, start=1)), EARLY_KILL)
    log.operations.has_answers = False
    assert analyze_run(log).outcome == "pass"


@pytest.mark.parametrize("loads, failures", [((3.0, 1.0), ["operation"]), ((3.0, 3.0), [])])
def test_machine_explains_timeouts_since_an_early_fault_only_while_it_is_busy(loads, failures):
    log = record(Store(fail_share(0.7, lambda node: error(node, "timeout"), start=0)), EARLY_KILL)
    set_load(log, lambda at: loads[at >= 1])
    assert [each.rule for each in analyze_run(log).findings if each.is_failure] == failures


def test_store_that_has_worked_after_an_early_fault_is_accused():
    assert judge(fail_share(0.8), EARLY_KILL) == "violation liveness/operation/write"


def test_nothing_is_presumed_of_a_request_that_has_never_worked():
    assert "liveness/operation" not in judge(fail_share(1, kinds=("cas",), start=0), EARLY_KILL)


def test_timeouts_accuse_nobody():
    assert judge(fail_share(0.6, lambda node: error(node, "timeout"))) == "inconclusive liveness/operation/write"


@pytest.mark.parametrize("load, outcome", [(1.5, "violation"), (10, "inconclusive")])
def test_busy_machine_explains_no_lasting_errors_but_a_starved_store_is_not_accused(load, outcome):
    assert judge(fail_share(0.8), load=load) == f"{outcome} liveness/operation/write"


@pytest.mark.parametrize("workload", ["register", "txn-list-append"])
@pytest.mark.parametrize("end, expected", [(float("inf"), "violation liveness/key"), (RUN_SECONDS, "pass")])
def test_key_that_stays_stuck_is_found_after_the_load_has_left_it(workload, end, expected):
    updated, stuck = set(), []

    def misbehave(request, node, seconds):
        keys = {key for f, key, _ in request.value if f != "r"} if request.f == "transact" else {request.key}
        if request.f == "read" or seconds >= end:
            return None
        if not stuck and seconds > 0.3:
            stuck.extend(sorted(keys & updated, reverse=True))
        updated.update(keys)
        return error(node) if keys.intersection(stuck[:1]) else None

    assert judge(misbehave, (), workload=workload) == expected


def test_node_that_refuses_is_blamed_if_all_nodes_once_served():
    assert judge(fail_at_n2(refusal)) == "violation liveness/node/updates liveness/node/reads"


def test_node_that_redirects_is_not_blamed():
    assert judge(fail_at_n2(lambda node: refusal(node, **{LEADER_FIELD: "n1"}))) == "pass"


def test_node_that_refuses_is_not_blamed_if_the_nodes_took_turns():
    def serve_at_leader(_request, node, seconds):
        return None if node == NODES[min(int(seconds), 2)] else refusal(node)

    assert judge(serve_at_leader) == "pass"


def test_node_that_never_opens_its_port_is_a_violation():
    assert judge(fail_at_n2(unreachable), port_seconds=1000) == "violation liveness/reads/node"


@pytest.mark.parametrize(
    "port_seconds, settings, expected",
    [
        (1, {}, "pass"),
        (5, {}, "violation liveness/slow"),
        (5, {"declared": None}, "inconclusive liveness/slow"),
        (5, {"load": 4.0}, "inconclusive"),
        (5, {"load": 1.5}, "violation liveness/slow"),
    ],
)
def test_late_restart_counts_although_the_others_serve(port_seconds, settings, expected):
    misbehave = fail_at_n2(unreachable, end=HEAL_SECONDS + port_seconds)
    assert judge(misbehave, port_seconds=port_seconds, **settings) == expected


@pytest.mark.parametrize("waiting_nodes, failures", [(["n2"], []), (["n1", "n3"], ["slow"])])
def test_busy_machine_explains_a_late_restart_only_if_that_node_has_waited(waiting_nodes, failures):
    log = record(Store(fail_at_n2(unreachable, end=HEAL_SECONDS + 5), port_seconds=5))
    set_load(log, lambda _: 4.0, nodes=waiting_nodes)
    analysis = analyze_run(log)
    assert analysis.outcome == "inconclusive"
    assert [each.rule for each in analysis.findings if each.is_failure] == failures


def test_late_restart_is_unexplained_if_only_a_few_threads_have_waited():
    log = record(Store(fail_at_n2(unreachable, end=HEAL_SECONDS + 5), port_seconds=5))
    set_load(log, lambda _: 4.0, nodes=["n2"])
    log.machine.cpu_waits = [replace(each, narrow=("n2",)) for each in log.machine.cpu_waits]
    assert [(each.rule, each.outcome) for each in analyze_run(log).findings] == [("slow", "inconclusive")]


@pytest.mark.parametrize("stall_seconds, failures", [(1, ["slow"]), (14, []), (21, []), (28, ["slow"])])
def test_stall_explains_a_late_restart_only_if_it_was_near(stall_seconds, failures):
    log = record(Store(fail_at_n2(unreachable, start=19, end=25), 5), (kill(19, 20),), seconds=34)
    set_stall(log, stall_seconds)
    assert [each.rule for each in analyze_run(log).findings if each.is_failure] == failures
    log.machine.stalls = []  # as in a run log of release 1.2
    assert not any(each.is_failure for each in analyze_run(log).findings)


def record_restart_behind_another_fault():
    """n2 is restarted at 5 s and opens its port at 19 s, but its time counts only from the other heal at 14 s."""

    class LateNode(Store):
        def heal(self, fault):
            self.port_seconds = 14 if fault == "kill-1" else 0
            super().heal(fault)

    faults = kill(4, 5), replace(kill(4, 14, number=2), targets=("n3",))
    return record(LateNode(fail_at_n2(unreachable, end=19)), faults, seconds=30)


def test_stall_explains_a_late_restart_that_had_to_wait_for_another_fault():
    set_stall(log := record_restart_behind_another_fault(), 15)
    analysis = analyze_run(log)
    assert (analysis.outcome, any(each.is_failure for each in analysis.findings)) == ("inconclusive", False)


@pytest.mark.parametrize("busy_seconds, outcome", [(range(14, 20), "inconclusive"), (range(5, 11), "violation")])
def test_load_explains_a_late_restart_only_if_it_fell_into_the_time_that_counts(busy_seconds, outcome):
    log = record_restart_behind_another_fault()
    set_load(log, lambda at: 4.0 if at in busy_seconds else 0.5)
    assert analyze_run(log).outcome == outcome


@pytest.mark.parametrize("own_share, failures", [(0.1, []), (0.9, ["slow"])])
def test_store_that_spins_does_not_excuse_itself(own_share, failures):
    log = record(Store(fail_share(1, end=HEAL_SECONDS + 5)), seconds=12)
    set_load(log, lambda _: 4.0, own_share)
    analysis = analyze_run(log)
    assert analysis.outcome == "inconclusive"
    assert [each.rule for each in analysis.findings if each.is_failure] == failures


@pytest.mark.parametrize("second_start, expected", [(8, "violation liveness/slow"), (5, "pass")])
def test_time_counts_from_each_heal_while_no_other_fault_is_in_force(second_start, expected):
    misbehave = fail_share(1, kinds=("read", "write", "cas"), start=3, end=7)
    assert judge(misbehave, (kill(3, 4), kill(second_start, 9, number=2)), seconds=11) == expected


def test_final_reads_are_no_longer_than_the_transactions_of_the_load():
    def limit_steps(request, node, _seconds):
        return error(node, "too many steps") if len(request.value) > 4 else None

    assert judge(limit_steps, (), workload="txn-list-append") == "pass"


@pytest.mark.parametrize("kinds, outcome", [(("members",), "inconclusive"), (("members", "add"), "violation")])
def test_final_read_that_never_worked_accuses_only_a_store_that_has_stopped(kinds, outcome):
    def misbehave(request, node, seconds):
        return error(node) if request.f in kinds and (request.f == "members" or seconds > HEAL_SECONDS) else None

    assert judge(misbehave, workload="set") == f"{outcome} {DEAD_CLUSTER}"


def test_exits_do_not_explain_an_outage_once_their_nodes_are_back():
    outage = fail_share(1, kinds=("read", "write", "cas"))
    assert judge(outage, (), exits=[("n2", 1), ("n3", 1)]) == f"violation exit/FATAL harmless {DEAD_CLUSTER}"


def test_exits_explain_an_outage_while_they_keep_their_nodes_down():
    exits = list(itertools.product(["n2", "n3"], range(HEAL_SECONDS, 60, 4)))
    assert judge(fail_share(1, kinds=("read", "write", "cas")), (), exits=exits) == "violation exit/FATAL harmless"


def crash_loop(start):
    return [("n2", seconds) for seconds in range(start, 80, 4)]


@pytest.mark.parametrize("share, names", [(0.8, ["liveness/operation/write"]), (0, [])])
def test_crash_loop_explains_only_the_failures_of_its_own_node(share, names):
    misbehave = either(fail_at_n2(error), fail_share(share))
    assert judge(misbehave, (), exits=crash_loop(HEAL_SECONDS)).split()[3:] == names


@pytest.mark.parametrize(
    "exits, names",
    [(crash_loop(10), ["liveness/slow"]), ([("n2", 0.1), *crash_loop(10)], ["liveness/slow"]), (crash_loop(5), [])],
)
def test_crash_loop_does_not_explain_an_earlier_delay(exits, names):
    assert judge(fail_at_n2(unreachable), port_seconds=5, exits=exits, seconds=12).split()[3:] == names


def test_crash_loop_of_one_node_does_not_hide_a_key_that_nobody_reads():
    keys = []

    def lose_key(request, node, seconds):
        keys.append(request.key)
        return error(node) if request.f == "read" and request.key == keys[0] and seconds > RUN_SECONDS else None

    verdict = judge(either(fail_at_n2(unreachable), lose_key), (), exits=crash_loop(HEAL_SECONDS))
    assert verdict.split()[3:] == ["liveness/reads/key/internal", "error"]


def stick_first_key():
    keys = []

    def misbehave(request, node, seconds):
        if request.f == "write" and not keys and int(request.key[1:]) < FIRST_SPARE_NUMBER:
            keys.append(request.key)
        return error(node) if request.f != "read" and request.key in keys and seconds > 1 else None

    return misbehave


@pytest.mark.parametrize(
    "make_other, name",
    [
        (stick_first_key, "liveness/key"),
        (lambda: fail_share(1, kinds=("cas",)), "liveness/operation/cas"),
        (lambda: fail_share(1, kinds=("write", "cas"), start=10), "liveness/updates"),
    ],
)
def test_lasting_failure_does_not_hide_a_late_restart(make_other, name):
    misbehave = either(fail_at_n2(unreachable, end=HEAL_SECONDS + 5), make_other())
    assert judge(misbehave, port_seconds=5, seconds=12) == f"violation {name} liveness/slow"


def test_slump_of_one_kind_does_not_hide_a_node_that_refuses_or_a_stuck_key():
    misbehave = either(fail_at_n2(refusal), stick_first_key(), fail_share(1, kinds=("cas",)))
    assert judge(misbehave) == "violation liveness/key liveness/node/updates liveness/node/reads liveness/operation/cas"


@pytest.mark.parametrize("kinds, name", [(("append",), "liveness/updates"), (("write",), "liveness/operation/write")])
def test_failure_of_one_workload_does_not_hide_that_of_another(kinds, name):
    other = fail_share(0.7, kinds=("append",) if kinds == ("write",) else ("write",))
    names = judge(either(fail_share(1, kinds=kinds), other), workload="register,append").split()[1:]
    assert name in names
    assert len(names) == 2


def test_timeouts_that_the_machine_explains_do_not_hide_errors_of_another_kind():
    log = record(Store(either(fail_share(0.6, lambda node: error(node, "timeout")), fail_share(1, kinds=("cas",)))))
    set_load(log, lambda at: 1.0 if at < HEAL_SECONDS else 3.0)
    assert [each.part for each in analyze_run(log).findings if each.is_failure] == ["cas"]


def test_unexplained_slump_does_not_hide_a_violation_of_another_kind():
    misbehave = either(fail_share(0.6, lambda node: error(node, "timeout")), fail_share(1, kinds=("cas",)))
    assert judge(misbehave) == "violation liveness/operation/cas liveness/operation/write"


def test_keys_do_not_count_as_stuck_if_all_writes_fail():
    assert judge(fail_share(1)) == "violation liveness/operation/write"


def test_timeouts_that_the_machine_explains_do_not_hide_a_member_that_is_down():
    log = record(Store(fail_share(0.7, lambda node: error(node, "timeout"))))
    set_load(log, lambda at: 1.0 if at < HEAL_SECONDS else 3.0)
    log.nodes.down = ["n3"]
    assert [each.rule for each in analyze_run(log).findings if each.is_failure] == ["down"]


@pytest.mark.parametrize("start, blame", [(0, "the adapter is wrong:"), (2, "either the adapter is wrong or")])
def test_adapter_that_keeps_raising_has_a_signature(start, blame):
    raised = fail_share(
        1, lambda node: OperationAttempt(node, error="x", body={"adapter_error": "KeyError: 'v'"}), start=start
    )
    finding = analyze_run(record(Store(raised), ())).findings[0]
    assert (finding.is_unexplained, compute_finding_signature(finding)) == (True, "liveness/responses/KeyError")
    assert blame in finding.evidence


@pytest.mark.parametrize("share, count", [(0.03, 1), (0, 0)])
def test_rare_unreadable_responses_are_a_caveat(share, count):
    raised = fail_share(
        share, lambda node: OperationAttempt(node, error="x", body={"adapter_error": "KeyError"}), ("read", "write")
    )
    analysis = analyze_run(record(Store(raised), seconds=12))
    assert analysis.outcome == "pass"
    assert sum("could not read" in caveat for caveat in analysis.caveats) == count


def test_store_that_refuses_from_the_start_is_unexplained():
    assert judge(fail_share(1, kinds=("cas",), start=0)) == "inconclusive liveness/load"


@pytest.mark.parametrize("text", ["timeout", "request timed out", "context deadline exceeded"])
@pytest.mark.parametrize("earlier_load, failures", [(1.0, []), (3.0, ["operation"])])
def test_machine_explains_timeouts_only_if_it_has_become_busier(text, earlier_load, failures):
    log = record(Store(fail_share(0.7, lambda node: error(node, text))))
    set_load(log, lambda at: earlier_load if at < HEAL_SECONDS else 3.0)
    analysis = analyze_run(log)
    assert (analysis.outcome, [each.rule for each in analysis.findings if each.is_failure]) == (
        "inconclusive",
        failures,
    )


def test_failing_reads_and_writes_are_not_named_after_a_lesser_kind():
    expected = "violation liveness/operation/write liveness/operation/read"
    assert judge(fail_share(0.6, kinds=("read", "write", "cas"))) == expected


def test_harmless_exit_does_not_hide_a_refused_load():
    misbehave = fail_share(1, kinds=("cas",), start=0)
    assert judge(misbehave, (), exits=[("n2", 1)]) == "violation exit/FATAL harmless liveness/load"


def test_node_that_hangs_after_a_late_exit_gets_the_overtime():
    def misbehave(_request, node, seconds):
        return None if node == "n1" else unreachable(node) if node == "n2" and seconds >= 5 else refusal(node)

    assert judge(misbehave, (), exits=[("n2", 5)]) == "violation exit/FATAL harmless liveness/reads/node"


def test_replayed_cas_that_mismatches_under_faults_has_been_answered():
    """A replay sends the recorded comparisons, most of which mismatch once its run has taken another course."""
    log = record(Store(fail_share(0.3, kinds=("cas",), start=2, end=29)), (kill(2, 29),), seconds=30)
    log.faults.types, completions = ("kill",), log.operations.completions
    successes = [index for index, each in enumerate(completions) if each[2:] == ("cas", "ok") and each[0] > 3 * SECOND]
    for index in successes[6:]:
        completions[index] = (*completions[index][:3], "fail")
    assert any(each.rule == "under-faults" for each in analyze_run(log).findings)
    log.expected.replays_operations = True
    assert not [each for each in analyze_run(log).findings if "under faults" in each.subject + each.evidence]


@pytest.mark.parametrize("share, failures", [(1, ["under-faults"]), (0.3, [])])
def test_store_that_serves_nothing_under_its_faults_is_not_idle(share, failures):
    misbehave = fail_share(share, kinds=("read", "write", "cas"), start=2, end=9.9)
    log = record(Store(misbehave), (kill(2, 10),), seconds=10)
    log.faults.types = ("kill",)
    assert list({each.rule for each in analyze_run(log).findings if each.is_failure}) == failures


@pytest.mark.parametrize(
    "roles, nodes, failures",
    [
        ({}, ["n2"], {"under-faults"}),
        ({}, ["n2", "n3"], set()),
        ({"app": ("n1", "n3"), "db": ("n2",)}, ["n2"], set()),
        ({"db": NODES}, ["n2"], {"under-faults"}),
    ],
)
def test_store_need_not_serve_while_a_fault_has_taken_its_majority(roles, nodes, failures):
    log = record(Store(fail_share(1, kinds=("read", "write", "cas"), start=2, end=9.9)), (kill(2, 10),), seconds=10)
    log.plan = replace(log.plan, roles=tuple(itertools.starmap(RoleLayout, roles.items())))
    log.faults.types = ("kill",)
    log.faults.steps = [replace(step, resolved={**step.resolved, "nodes": nodes}) for step in log.faults.steps]
    analysis = analyze_run(log)
    assert analysis.outcome == "inconclusive"
    assert {each.rule for each in analysis.findings if each.is_failure} == failures


@pytest.mark.parametrize(
    "phase, load, expected",
    [
        (FaultPhase.HEAL_UNCONFIRMED, 1.6, "inconclusive liveness/recovery/members"),
        (FaultPhase.HEAL_UNCONFIRMED, 4.0, "inconclusive"),
        (FaultPhase.HEAL_FAILED, 4.0, "infrastructure liveness/recovery/members"),
    ],
)
def test_member_that_is_never_added_again(monkeypatch, phase, load, expected):
    def heal(store, fault):
        for seconds, each in ((0, FaultPhase.HEALED), (18, phase)):
            step = FaultProgress(fault, each, store.now() + seconds * SECOND, {"nodes": ["n2"]})
            store._schedule_report(seconds * SECOND, step)

    monkeypatch.setattr(Store, "heal", heal)
    removal = Fault("members-1", "members", "remove", ("n2",), {"order": NODES}, 3 * SECOND, 4 * SECOND)
    assert judge(lambda *_: None, (removal,), load=load, seconds=25) == expected


@pytest.mark.parametrize("is_read_only, expected", [(True, "violation liveness/updates"), (False, "pass")])
def test_updates_must_work_after_the_final_restart(is_read_only, expected):
    def misbehave(request, node, _seconds):
        has_restarted = any(fault.id == FINAL_RESTART_ID for _, fault in store.injected)
        return error(node) if is_read_only and has_restarted and request.f != "read" else None

    store, trigger = Store(misbehave), Trigger(FINAL_READS_EVENT)
    restart = Fault(FINAL_RESTART_ID, "kill", "kill", ("all",), {"order": NODES}, trigger, trigger)
    analysis = analyze_run(record(store, (kill(3, 4), restart)))
    names = [compute_finding_signature(each) for each in analysis.findings if each.is_failure]
    assert " ".join([analysis.outcome, *names]) == expected


def test_connections_that_the_final_restart_has_broken_are_no_caveat():
    used = set()

    def misbehave(request, node, _seconds):
        if not any(fault.id == FINAL_RESTART_ID for _, fault in store.injected) or (request.worker, node) in used:
            return None
        used.add((request.worker, node))
        return error(node, "broken")

    store, trigger = Store(misbehave), Trigger(FINAL_READS_EVENT)
    restart = Fault(FINAL_RESTART_ID, "kill", "kill", ("all",), {"order": NODES}, trigger, trigger)
    log = record(store, (kill(3, 4), restart), clients=12)
    log.history = [{**event, "final": False} for event in log.history]  # like the reads that find a node to ask
    analysis = analyze_run(log)
    assert (analysis.outcome, [each for each in analysis.caveats if "of the last" in each]) == ("pass", [])


def test_outage_that_a_later_fault_has_ended_says_so_with_its_error_and_its_time():
    misbehave = fail_share(1, kinds=("write",), start=4, end=11)
    log = record(Store(misbehave), (kill(3, 4), kill(10, 11, number=2)), seconds=13)
    (finding,) = (each for each in analyze_run(log).findings if each.is_failure)
    assert "the most frequent error: internal error\nit had not ended when the next fault began" in finding.evidence
    assert [round(at_ns / SECOND) for at_ns in finding.window_ns] == [4, 10]


def test_analysis_judges_liveness_anew():
    log = record(Store(fail_at_n2(unreachable, end=HEAL_SECONDS + 5), port_seconds=5))
    assert not log.findings
    assert analyze_run(log).outcome == "violation"
    log.recovery.declared_timeout_seconds = 10
    assert analyze_run(log).outcome == "pass"


def no_reads_at_n2(request, node, seconds):
    return error(node) if node == "n2" and request.f == "read" and seconds > HEAL_SECONDS else None


def test_node_without_reads_does_not_hide_that_no_node_serves_updates():
    misbehave = either(no_reads_at_n2, fail_share(1, kinds=("write", "cas")))
    assert judge(misbehave) == "violation liveness/reads/node/internal error liveness/updates"


def test_dead_cluster_is_one_entry_and_its_parts_are_kept():
    analysis = analyze_run(record(Store(fail_share(1, kinds=("read", "write", "cas")))))
    assert [compute_finding_signature(each) for each in analysis.findings if each.is_failure] == [DEAD_CLUSTER]
    parts = {each.signature for each in analysis.lowered if each.part_of == DEAD_CLUSTER}
    assert {"liveness/updates", "liveness/operation/write", "liveness/node/reads"} <= parts


def test_unexplained_delay_does_not_replace_a_shorter_proved_one():
    doubtful = fail_share(1, rejection, ("cas",), start=4, end=14)
    proved = fail_share(1, kinds=("read", "write", "cas"), start=20, end=27)
    analysis = analyze_run(record(Store(either(doubtful, proved)), (kill(3, 4), kill(19, 20, number=2)), seconds=32))
    assert [each.outcome for each in analysis.findings if each.rule == "slow"] == ["violation", "inconclusive"]
    assert ("unexplained", "conflicts") in [(each.to, each.rule) for each in analysis.lowered]


@pytest.mark.parametrize("share, outcome", [(0.7, "inconclusive"), (0.995, "violation")])
def test_timeouts_that_end_are_slowness_only_while_answers_keep_coming(share, outcome):
    misbehave = fail_share(share, lambda node: error(node, "timeout"), ("read", "write", "cas"), end=20)
    assert judge(misbehave, seconds=24) == f"{outcome} liveness/slow"


def test_timeouts_that_the_machine_explains_do_not_hide_errors_of_the_same_kind():
    log = record(Store(either(fail_share(0.6, lambda node: error(node, "timeout")), fail_share(1))))
    set_load(log, lambda at: 1.0 if at < HEAL_SECONDS else 1.8)
    assert analyze_run(log).outcome == "violation"


@pytest.mark.parametrize("part, outcome", [("", "violation"), ("lag", "infrastructure")])
def test_full_disk_explains_a_lag_but_no_replicas_that_differ(part, outcome):
    log = record(Store(lambda *_: None))
    log.findings.append(Finding("violation", "replicas", part=part, evidence="n1 and n2 differ in key r1"))
    log.machine.was_disk_full = True
    assert analyze_run(log).outcome == outcome


def test_run_that_ends_early_says_what_it_has_not_checked_and_keeps_a_proved_delay():
    log = record(Store(fail_share(1, kinds=("read", "write", "cas"), end=9)), seconds=12)
    log.ending.interrupted, log.ending.completed = True, False
    analysis = analyze_run(log)
    assert (analysis.outcome, analysis.skipped_checks[0].check) == ("violation", "liveness")


def find_unread_failure(misbehave):
    log = record(Store(misbehave))
    log.plan = replace(log.plan, alias_namings=ALL_NAMINGS)
    (finding,) = (each for each in analyze_run(log).findings if each.is_failure)
    return identify(finding)


def test_new_mark_of_a_dead_key_covers_no_dead_cluster_but_an_earlier_one_covers_both():
    keys = []

    def lose_key(request, node, seconds):
        keys.append(request.key)
        return error(node) if request.key == keys[0] and seconds > HEAL_SECONDS else None

    key, cluster = find_unread_failure(lose_key), find_unread_failure(fail_share(1, kinds=("read", "write", "cas")))
    assert key.signature == "liveness/reads/key/internal error"
    new = make_old_mark(key.signature, format=Naming.CRASH_SITES)
    assert (new.match(key, "kv"), new.match(cluster, "kv")) == (Match.SAME, Match.DIFFERENT)
    for is_unexplained in (False, True):
        earlier = make_old_mark("liveness/reads", unexplained=is_unexplained, format=Naming.CRASH_SITES)
        seen = (replace(each, is_unexplained=is_unexplained) for each in (key, cluster))
        assert {earlier.match(each, "kv") for each in seen} == {Match.SAME}


def test_new_mark_of_a_dead_cluster_covers_no_dead_node():
    cluster = find_unread_failure(fail_share(1, unreachable, ("read", "write", "cas")))
    mark = make_old_mark(cluster.signature, format=Naming.CRASH_SITES)
    node = find_unread_failure(fail_at_n2(error))
    assert (mark.match(cluster, "kv"), mark.match(node, "kv")) == (Match.SAME, Match.DIFFERENT)


@pytest.mark.parametrize("text, signature", [("timeout", ""), ("connect-failed", ""), ("no table 7", "/no table #")])
def test_only_a_specific_error_of_the_clients_names_an_outage(text, signature):
    misbehave = fail_share(1, lambda node: error(node, text), ("read", "write", "cas"))
    assert find_unread_failure(misbehave).signature == f"liveness/reads/all{signature}"


def test_mix_of_errors_names_no_outage():
    kinds = "read", "write", "cas"
    misbehave = either(fail_share(0.6, lambda node: error(node, "no leader"), kinds), fail_share(1, kinds=kinds))
    assert find_unread_failure(misbehave).signature == "liveness/reads/all"
