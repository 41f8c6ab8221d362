"""Tests collapses, and nodes that serve no updates, with the real loop on a fake cluster in virtual time.

n2 is down from 3 s to 13 s, and the recovery timeout is 2 s.
"""

import random

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.collapses import UsualService, find_collapse
from splitbrain.harness.analysis.service import Reply, Service
from splitbrain.harness.cluster import CONFLICT_FIELD, LEADER_FIELD, STATUS_REJECTED, Completion, OperationAttempt
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.driver import load_phases
from splitbrain.harness.record.calm_periods import CalmPeriod
from splitbrain.harness.util.units import MILLISECOND, SECOND
from tests.harness.analysis.test_liveness import NODES, Store, error, fail_share, kill, record, refusal, set_load
from tests.support.harness.fake_cluster import LATENCY_NS

UPDATES = ("write", "cas")
START, END = 3, 13
COLLAPSE, NODE_OUTAGE = "liveness/outage/collapse", "liveness/outage/updates"


def run(misbehave, faults=None, seconds=16, **settings):
    store = misbehave if isinstance(misbehave, Store) else Store(misbehave)
    store.kills_miss_leader_until_ns = 100 * SECOND
    log = record(store, faults or (kill(START, END),), seconds=seconds, **settings)
    log.faults.steps = [replace(step, resolved={**step.resolved, "nodes": ["n2"]}) for step in log.faults.steps]
    return log


def analyze(log, *, promise=True):
    return analyze_run(replace(log, expected=replace(log.expected, survives_minority_loss=promise)))


def judge(log, *, promise=True):
    failures = select_failures(analyze(log, promise=promise).findings)
    return {name: each.outcome for name, each in failures.items() if name.startswith("liveness/outage")}


def fail_updates(share, make_attempt=error, start=START, end=END):
    return fail_share(share, make_attempt, UPDATES, start, end)


def fail_when(condition, make_attempt=error, kinds=UPDATES):
    return lambda request, node, seconds: (
        make_attempt(node) if request.f in kinds and condition(request, node, seconds) else None
    )


def thin_out(log, is_affected, interval_seconds):
    """During the fault, keeps only one of these requests in each interval."""
    dropped, due_ns = set(), 0
    for event in log.history:
        if event["type"] == "invoke" and START <= event["t"] / SECOND < END and is_affected(event):
            if event["t"] < due_ns:
                dropped.add(event["op"])
            else:
                due_ns = event["t"] + interval_seconds * SECOND
    return replace(log, history=[each for each in log.history if each["op"] not in dropped])


def is_update_from_n3(event):
    return event["f"] in UPDATES and NODES[event["worker"] % len(NODES)] == "n3"


def timeout(node):
    return error(node, "timeout")


def rejection(node, **body):
    return OperationAttempt(node, STATUS_REJECTED, "rejected", definite=True, body=body)


# --- Collapses ---


@pytest.fixture(scope="module")
def collapsed():
    return run(fail_updates(0.9))


def test_collapse_violates_the_promise(collapsed):
    assert judge(collapsed) == {COLLAPSE: "violation"}


@pytest.mark.parametrize("promise", [None, False])
def test_collapse_without_the_promise_is_a_caveat_of_a_pass(collapsed, promise):
    analysis = analyze(collapsed, promise=promise)
    assert (analysis.outcome, analysis.served_absences) == ("pass", [])
    assert any(each.startswith("outage: updates all but stopped") for each in analysis.caveats)


def test_collapse_is_unexplained_if_the_store_has_served_without_that_node():
    log = run(fail_updates(0.85, start=7, end=17), (kill(3, 5), kill(7, 17, 2)), seconds=20)
    assert judge(log, promise=None) == {COLLAPSE: "inconclusive"}


def test_bursts_are_a_collapse():
    log = run(fail_when(lambda _, __, seconds: START <= seconds < END and seconds % 1.5 > 0.15))
    assert judge(log) == {COLLAPSE: "violation"}


def test_reads_can_collapse_too():
    log = run(fail_when(lambda _, __, seconds: START <= seconds < END and seconds % 1.5 > 0.25, kinds=("read",)))
    assert judge(log) == {COLLAPSE: "violation"}


def test_collapse_may_begin_long_after_the_fault():
    assert judge(run(fail_updates(0.9, start=8))) == {COLLAPSE: "violation"}


def test_later_calm_stands_in_for_a_missing_baseline():
    assert judge(run(fail_updates(0.9, start=0), (kill(0, END),), seconds=18)) == {COLLAPSE: "violation"}


@pytest.mark.parametrize(
    "misbehave",
    [
        fail_updates(0.5),
        fail_updates(0.9, end=START + 2.5),
        fail_updates(0.8, start=0, end=99),
        fail_when(lambda _, __, seconds: START <= seconds < END and seconds % 3 < 1.5),
        fail_share(1, kinds=("cas",), start=0),
        fail_updates(0.95, lambda node: rejection(node, **{CONFLICT_FIELD: True})),
    ],
    ids=["half", "brief", "as without faults", "elections", "never served", "conflicts"],
)
def test_lookalike_is_no_collapse(misbehave):
    assert not judge(run(misbehave))


def test_rejections_that_may_be_conflicts_are_no_collapse():
    reject = fail_share(0.9, rejection, ("transact",), START, END)

    def misbehave(request, node, seconds):
        return reject(request, node, seconds) if any(f != "r" for f, _, _ in request.value) else None

    assert not judge(run(misbehave, workload="txn-list-append"))


def test_lost_shard_is_no_failure_although_the_store_has_served_without_it():
    is_lost = lambda request, _, seconds: 7 <= seconds < 17 and int(request.key[1:]) % 6  # noqa: E731
    analysis = analyze(run(fail_when(is_lost), (kill(3, 5), kill(7, 17, 2)), seconds=20), promise=None)
    assert not select_failures(analysis.findings)
    assert any(each.startswith("outage: updates all but stopped") for each in analysis.caveats)


def test_slow_store_whose_clients_give_up_is_not_accused():
    store = Store(fail_updates(0.85, timeout))
    store.hold = lambda request, seconds: 0.2 * (START <= seconds < END and request.f in UPDATES)
    assert [each.rule for each in analyze(run(store, clients=12)).lowered] == ["slowness"]


def test_timeouts_beside_prompt_answers_are_no_slowness():
    is_lost = lambda request: (int(request.op.rpartition("-")[2]) + request.worker) % 7  # noqa: E731
    store = Store(fail_when(lambda request, _, seconds: START <= seconds < END and is_lost(request), timeout))
    store.hold = lambda request, seconds: 0.2 * bool(START <= seconds < END and is_lost(request))
    assert judge(run(store, clients=12)) == {COLLAPSE: "violation"}


@pytest.mark.parametrize(
    "load, own_share, failures", [(1.2, 0, ["violation"]), (1.8, 0, []), (1.8, 1, ["inconclusive"])]
)
def test_machine_that_has_become_busy_may_explain_a_collapse(collapsed, load, own_share, failures):
    log = replace(collapsed, machine=replace(collapsed.machine))
    set_load(log, lambda seconds: load if seconds >= START else 1, own_share)
    assert list(judge(log).values()) == failures
    assert analyze(log).outcome != "pass"


def send_in_closed_loop(worker, latency_ns, is_answered, seconds, period=None):
    kind, at_ns = Service(is_read=False, workload="register", f="write"), 0
    while at_ns < seconds * SECOND:
        is_ok = is_answered(at_ns / SECOND)
        end_ns = at_ns + latency_ns(is_ok)
        yield Reply(kind, ("k1",), at_ns, end_ns, period, "", None if is_ok else "failed", is_ok=is_ok, worker=worker)
        at_ns = end_ns


def has_collapsed(answers_by_worker, answer_ms, failure_ms):
    def find_home(reply):
        return NODES[reply.worker % 2]

    def latency_ns(is_ok):
        return (answer_ms if is_ok else failure_ms) * MILLISECOND

    calm, replies = [], []
    for worker, is_answered in enumerate(answers_by_worker):
        calm += send_in_closed_loop(worker, latency_ns, lambda _: True, 3, CalmPeriod(0, 3 * SECOND, 0))
        replies += send_in_closed_loop(worker, latency_ns, is_answered, 20)
    return find_collapse(replies, UsualService(calm, find_home), find_home, 8 * SECOND) is not None


def test_clients_that_fail_fast_do_not_outweigh_those_that_are_served():
    assert not has_collapsed([lambda _: True, lambda _: False], answer_ms=100, failure_ms=1)
    assert not has_collapsed([lambda seconds: seconds % 4 > 2] * 2, answer_ms=100, failure_ms=1)


def test_many_answers_in_short_bursts_do_not_outweigh_few_failures():
    assert has_collapsed([lambda seconds: seconds % 3 < 0.1] * 2, answer_ms=1, failure_ms=100)


def test_long_timeouts_of_some_requests_are_no_collapse():
    draw = random.Random(1).random
    assert not has_collapsed([lambda _: draw() > 0.4] * 12, answer_ms=1, failure_ms=2000)


def test_few_requests_prove_no_collapse():
    assert not has_collapsed([lambda _: False], answer_ms=10, failure_ms=2000)


# --- Stores in which only the leader serves ---


def serve_at_leader(make_refusal, leader_at):
    def misbehave(_request, node, seconds):
        if node == "n2" and START <= seconds < END:
            return timeout(node)
        return None if node == leader_at(seconds) else make_refusal(node, leader_at(seconds))

    return misbehave


@pytest.mark.parametrize(
    "make_refusal",
    [
        lambda node, _: refusal(node),
        lambda node, leader: refusal(node, **{LEADER_FIELD: leader}),
        lambda node, _: error(node),
    ],
    ids=["refuses", "redirects", "fails"],
)
@pytest.mark.parametrize("leaders", [("n2", "n3"), ("n1", "n3"), ("n2", "n1")])
def test_follower_owes_no_updates_if_only_the_leader_serves(make_refusal, leaders):
    assert not judge(run(serve_at_leader(make_refusal, lambda seconds: leaders[seconds > START + 1])))


def test_clients_that_lose_their_time_at_the_node_that_is_out_show_no_collapse():
    log = run(serve_at_leader(lambda node, _: refusal(node), lambda _: "n3"))
    assert not judge(thin_out(log, is_update_from_n3, 1))


def test_store_in_which_only_the_leader_serves_can_collapse():
    def leader_at(seconds):
        return "n1" if not START <= seconds < END or seconds % 1.5 < 0.15 else ""

    def misbehave(_request, node, seconds):
        return None if node == leader_at(seconds) else refusal(node)

    assert judge(run(misbehave)) == {COLLAPSE: "violation"}


# --- A node that serves no updates ---


class StickyStore(Store):
    """Like real ones, its clients take their updates to the node that has served them after a refusal."""

    def __init__(self, misbehave):
        super().__init__(misbehave)
        self.known = {}

    def submit(self, request):
        home = NODES[request.worker % len(NODES)]
        first = NODES.index(request.preferred_node or (self.known.get(home, home) if request.f in UPDATES else home))
        attempts = []
        for node in NODES[first:] + NODES[:first]:
            attempts.append(self.misbehave(request, node, self.now() / SECOND) or self.serve(request, node))
            if attempts[-1].status or attempts[-1].sent:
                break
        if len(attempts) > 1 and attempts[-1].succeeded:
            self.known[home] = attempts[-1].node
        self._schedule_report(LATENCY_NS, Completion(request.worker, request.op, tuple(attempts)))


def fail_at_n3(make_attempt, *times):
    times = times or [(START, END)]
    return fail_when(lambda _, node, at: node == "n3" and any(start <= at < end for start, end in times), make_attempt)


@pytest.mark.parametrize("make_attempt", [timeout, refusal])
@pytest.mark.parametrize("promise, outcomes", [(True, ["violation"]), (None, ["inconclusive"]), (False, [])])
def test_node_of_the_majority_must_serve_updates(make_attempt, promise, outcomes):
    analysis = analyze(run(StickyStore(fail_at_n3(make_attempt))), promise=promise)
    failures = select_failures(analysis.findings)
    assert [(name, each.node, each.outcome) for name, each in failures.items()] == [
        (NODE_OUTAGE, "n3", each) for each in outcomes
    ]
    assert any(each.startswith("outage: n3 served no update") for each in analysis.caveats) == (not outcomes)


def test_node_owes_updates_although_its_clients_left_it_at_the_start():
    log = run(StickyStore(fail_at_n3(refusal, (0, 0.3), (START, END))))
    assert judge(log) == {NODE_OUTAGE: "violation"}


@pytest.mark.parametrize("has_visits", [True, False])
def test_node_that_refuses_in_two_elections_has_no_outage(monkeypatch, has_visits):
    if not has_visits:
        monkeypatch.setattr(load_phases, "begin_visit", lambda *_: False)

    def misbehave(request, node, seconds):
        is_electing = START <= seconds < START + 1 or 9 <= seconds < 10
        return refusal(node) if is_electing and request.f in UPDATES and (seconds > 9 or node == "n3") else None

    assert not judge(run(StickyStore(misbehave)))


@pytest.mark.parametrize(
    "make_attempt",
    [lambda node: refusal(node, **{LEADER_FIELD: "n1"}), lambda node: rejection(node, **{CONFLICT_FIELD: True})],
    ids=["redirects", "conflicts"],
)
def test_node_that_answers_has_no_outage(make_attempt):
    assert not judge(run(StickyStore(fail_at_n3(make_attempt))))


@pytest.mark.parametrize("usual_share, failures", [(0, {NODE_OUTAGE: "violation"}), (0.4, {})])
def test_few_failures_at_a_node_count_only_if_it_usually_has_none(usual_share, failures):
    draw = random.Random(1).random
    is_failed = lambda _, node, at: node == "n3" and at > 1.5 and (5 <= at < 8.5 or draw() < usual_share)  # noqa: E731
    assert judge(thin_out(run(fail_when(is_failed)), is_update_from_n3, 0.7)) == failures


def test_node_that_serves_nothing_has_one_outage():
    misbehave = fail_when(lambda _, node, at: node == "n3" and START <= at < END, kinds=("read", *UPDATES))
    assert judge(run(misbehave)) == {"liveness/outage/reads": "violation"}
