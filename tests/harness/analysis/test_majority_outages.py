"""Tests which outages during a fault are judged, with the real loop on a fake cluster in virtual time."""

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.topology import RoleLayout
from splitbrain.harness.util.units import SECOND
from tests.harness.analysis.test_liveness import Store, error, fail_share, hang, hang_until_killed, kill, record

UPDATES = ("write", "cas")
OUTAGE = "liveness/outage/without-leader"


def judge(misbehave, faults, *, promise, nodes=("n2",), roles=(), **expected):
    store = misbehave if isinstance(misbehave, Store) else Store(misbehave)
    store.kills_miss_leader_until_ns = 0 if len(faults) == 1 else 20 * SECOND
    log = record(store, faults, seconds=20)
    log.plan = replace(log.plan, roles=roles)
    log.expected = replace(log.expected, survives_minority_loss=promise, **expected)
    log.faults.steps = [replace(step, resolved={**step.resolved, "nodes": list(nodes)}) for step in log.faults.steps]
    analysis = analyze_run(log)
    return {name: each.outcome for name, each in select_failures(analysis.findings).items()}, analysis


def stall(start, end):
    return fail_share(1, kinds=UPDATES, start=start, end=end)


@pytest.mark.parametrize("promise, failures", [(True, {OUTAGE: "violation"}), (None, {}), (False, {})])
def test_promise_decides_about_an_outage(promise, failures):
    found, analysis = judge(stall(3, 8), (kill(3, 8),), promise=promise)
    assert found == failures
    assert any(caveat.startswith("outage: ") for caveat in analysis.caveats) == (not failures)


@pytest.mark.parametrize("promise, failures", [(None, ["inconclusive"]), (False, [])])
def test_outage_is_unexplained_if_the_store_has_served_without_that_node(promise, failures):
    assert list(judge(stall(10, 15), (kill(2, 5), kill(10, 15, 2)), promise=promise)[0].values()) == failures


def test_updates_just_before_the_recorded_end_of_a_fault_show_nothing():
    def misbehave(request, node, seconds):
        return stall(2, 4.905)(request, node, seconds) or stall(10, 15)(request, node, seconds)

    assert not judge(misbehave, (kill(2, 5), kill(10, 15, 2)), promise=None)[0]


def test_failover_within_the_timeout_is_the_pause_of_a_pass():
    found, analysis = judge(stall(3, 4.5), (kill(3, 8),), promise=True)
    assert not found
    assert analysis.longest_pause_seconds == pytest.approx(1.5, abs=0.2)


def test_pause_of_a_pass_goes_on_when_the_node_is_back():
    found, analysis = judge(stall(3, 5.8), (kill(3, 4.5),), promise=True)
    assert not found
    assert analysis.longest_pause_seconds == pytest.approx(2.8, abs=0.2)


def test_pause_of_a_pass_leaves_out_the_start_after_a_lost_majority():
    log = record(Store(stall(3, 6.5)), (kill(3, 4.5), kill(10, 12, 2)), seconds=20)
    hit = {log.schedule[0].id: ["n2", "n3"], log.schedule[1].id: ["n2"]}
    log.faults.steps = [
        replace(each, resolved={**each.resolved, "nodes": hit[each.fault]}) for each in log.faults.steps
    ]
    assert analyze_run(log).longest_pause_seconds < 1


@pytest.mark.parametrize("promise, reason", [(True, "too briefly to tell"), (False, "which the adapter allows")])
def test_fault_that_ends_before_the_timeout_leaves_a_caveat(promise, reason):
    found, analysis = judge(stall(3, 5), (kill(3.1, 5),), promise=promise)
    assert not found
    assert any(reason in caveat for caveat in analysis.caveats)


@pytest.mark.parametrize(
    "options",
    [{"nodes": ("n2", "n3")}, {"roles": (RoleLayout("app", ("n1", "n3")), RoleLayout("db", ("n2",)))}],
    ids=["cluster", "role"],
)
def test_store_need_not_serve_without_a_majority(options):
    found, analysis = judge(stall(3, 8), (kill(3, 8),), promise=True, **options)
    assert (found, analysis.longest_pause_seconds) == ({}, None)


def test_shard_that_is_down_is_no_outage():
    def misbehave(request, node, seconds):
        return error(node) if 3 <= seconds < 8 and int(request.key[1:]) % 3 == 1 else None

    assert not judge(misbehave, (kill(3, 8),), promise=None)[0]


def test_node_of_the_majority_must_serve_reads():
    def misbehave(request, node, seconds):
        return error(node) if 3 <= seconds < 8 and node == "n3" and request.f == "read" else None

    assert judge(misbehave, (kill(3, 8),), promise=True)[0] == {"liveness/outage/reads": "violation"}


def test_outage_of_everything_is_not_named_after_the_reads():
    log = record(Store(fail_share(1, kinds=("read", *UPDATES), start=3, end=7)), (kill(3, 7),), seconds=12)
    early = {each["op"] for each in log.history if each["type"] == "invoke" and 3 * SECOND <= each["t"] < 5.5 * SECOND}
    log.history = [each for each in log.history if each["f"] == "read" or each["op"] not in early]
    log.expected = replace(log.expected, survives_minority_loss=True)
    names = [name for name in select_failures(analyze_run(log).findings) if name.startswith("liveness")]
    assert [name.rpartition("-")[0] for name in names] == ["liveness/outage/without"]


def test_hang_is_an_outage_although_its_requests_succeed():
    assert judge(hang(3.1, 7), (kill(3, 8),), promise=True)[0] == {OUTAGE: "violation"}


@pytest.mark.parametrize(
    "end, dropped, is_outage",
    [(9, ("read", *UPDATES), False), (11.5, ("read", *UPDATES), True), (9, UPDATES, True)],
    ids=["brief on both sides", "long afterwards", "reads go on"],
)
def test_outage_does_not_reach_across_an_idle_load(end, dropped, is_outage):
    log = record(Store(stall(3, end)), (kill(3, 12),), seconds=14)
    idle = {each["op"] for each in log.history if each["f"] in dropped and 4 * SECOND <= each["t"] < 8 * SECOND}
    log.history = [each for each in log.history if each["op"] not in idle]
    log.expected = replace(log.expected, survives_minority_loss=True)
    assert any(name.startswith("liveness/outage") for name in select_failures(analyze_run(log).findings)) == is_outage


def test_requests_that_fail_after_the_end_of_the_fault_leave_a_caveat():
    found, analysis = judge(hang_until_killed(3.1, 8.1), (kill(3, 8),), promise=True)
    assert not found
    assert any("the clients were waiting for earlier requests" in caveat for caveat in analysis.caveats)
    assert analysis.longest_pause_seconds == pytest.approx(4.9, abs=0.2)


def test_requests_that_wait_for_the_end_of_the_fault_leave_a_caveat():
    found, analysis = judge(hang(3.1, 8.1), (kill(3, 8),), promise=True)
    assert not found
    assert any("the clients were waiting for earlier requests" in caveat for caveat in analysis.caveats)
    assert analysis.longest_pause_seconds == pytest.approx(4.9, abs=0.2)
