"""The moves that hold and fail syncs find their moments without knowing the files of a store."""

from __future__ import annotations

import errno
from types import SimpleNamespace

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.interface import SyncCounts, TrapState
from splitbrain.harness.faults.compound import sync_blocker
from splitbrain.harness.faults.compound.blocked_syncs import fail_syncs
from splitbrain.harness.faults.compound.cluster_controls import Injection
from splitbrain.harness.faults.compound.script import NoLeaderError, Script
from splitbrain.harness.faults.compound.sync_blocker import (
    ANY_SYNC,
    CampaignHold,
    DiskHold,
    catch_new_leader,
    cut_power_in_sync,
    find_log_sync,
    wait_for_starts,
)
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress

NODES = ("n1", "n2", "n3")


class FakeCluster:
    """Nodes that make a given sequence of file system calls in simulated time. It serves as controls and as disks."""

    has_leader = True
    time_scale = 1.0

    def __init__(self, calls, leader_after=None):
        """`calls` are (earliest time, node, point), in order. `leader_after` is (number of completed calls, node)."""
        self.failover_seconds = [1.0]
        self.pending, self.completed = list(calls), []
        self._leader_after = leader_after
        self._seconds = 0.0
        self._traps, self._fired_at, self._seen = {}, {}, {}
        self.script = Script(Fault("f", "compound", "move", ("all",), {"order": NODES}, 0, 1), self, NODES)

    def play(self, coroutine):
        try:
            while True:
                self._seconds += coroutine.send(None)
                self._make_calls()
        except StopIteration as stop:
            return stop.value

    def _make_calls(self):
        while self.pending and self.pending[0][0] <= self._seconds:
            _, node, point = self.pending[0]
            self._seen.setdefault(node, {})[point] = None
            if node in self._traps and self._traps[node].mode_at(point):
                self._fired_at[node] = point
                return
            self.completed.append(self.pending.pop(0)[1:])

    def now_seconds(self):
        return self._seconds

    def is_serving(self, _node):
        return True

    def await_progress(self, condition, _timeout_seconds):
        return condition()

    def is_under_load(self):
        return True

    def acknowledged_updates(self):
        return int(self._seconds * 10)

    def leader_term(self, node):
        count, leader = self._leader_after or (0, None)
        return int(node == leader and len(self.completed) >= count)

    def cut_power(self, nodes):
        self.pending_at_power_cut = [call for call in self.pending if call[1] in nodes]
        return Injection("power cut", lambda: None, lambda: True)

    def arm_trap(self, node, trap):
        self.disarm_trap(node)
        self._traps[node] = trap

    def disarm_trap(self, node):
        self._traps.pop(node, None)
        self._seen.pop(node, None)
        if self._fired_at.pop(node, None):
            self.completed.append(self.pending.pop(0)[1:])

    def trap_state(self, node):
        return TrapState(self._fired_at.get(node), tuple(self._seen.get(node, ())))


@pytest.fixture(autouse=True)
def fake_disks(monkeypatch):
    def real_controls(script):
        return SimpleNamespace(context=SimpleNamespace(disks=script.controls))

    monkeypatch.setattr(sync_blocker, "real_controls", real_controls)


def test_the_sync_of_the_log_is_the_one_that_comes_with_every_update():
    rare = [(0.01, "n1", "sync checkpoint"), (0.01, "n2", "sync checkpoint")]
    usual = [(tick / 20, "n1", point) for tick in range(1, 20) for point in ("allocate journal", "sync journal")]
    cluster = FakeCluster(rare + usual)
    assert cluster.play(find_log_sync(cluster.script)).only == "sync journal"


def test_any_sync_stands_in_for_the_log_if_updates_come_without_one():
    cluster = FakeCluster([])
    assert cluster.play(find_log_sync(cluster.script)) == ANY_SYNC


def test_a_node_gets_through_its_start_and_is_held_at_its_campaign():
    start = [(0.05, "n1", "sync state"), (0.06, "n1", "rename state"), (0.1, "n1", "sync log")]
    cluster = FakeCluster([*start, (0.6, "n1", "sync state")])
    hold = CampaignHold(cluster.script, "n1")
    cluster.play(hold.wait(5.0))
    assert cluster.pending == [(0.6, "n1", "sync state")]
    assert cluster.script.elapsed_seconds < 1.0
    cluster.script.end_all()
    assert not cluster.pending
    assert cluster.script.took_effect


def test_the_wait_for_a_start_does_not_block_that_start():
    start = [(0.05, "n1", "sync state"), (0.06, "n1", "sync log")]
    cluster = FakeCluster(start)
    cluster.is_serving = lambda _node: not cluster.pending
    cluster.play(wait_for_starts(cluster.script, ["n1"], [CampaignHold(cluster.script, "n1")]))
    assert not cluster.pending


def test_the_power_is_cut_in_the_sync_after_the_one_during_which_a_batch_has_built_up():
    syncs = [(0.01, "n1", "sync log"), (0.02, "n1", "sync log")]
    cluster = FakeCluster(syncs)
    cluster.play(cut_power_in_sync(cluster.script, ["n1"]))
    assert cluster.pending_at_power_cut == syncs[1:]


@pytest.mark.parametrize("vote_file", ["vote", "log"])
def test_a_new_leader_is_caught_before_any_node_syncs_its_first_entry(vote_file):
    votes = [(0.3, "n2", f"sync {vote_file}"), (0.3, "n3", f"sync {vote_file}")]
    cluster = FakeCluster([*votes, (0.3, "n2", "sync log"), (0.3, "n3", "sync log")], leader_after=(2, "n2"))
    holds = [DiskHold(cluster.script, node, ANY_SYNC) for node in ("n2", "n3")]
    assert cluster.play(catch_new_leader(cluster.script, holds)) is holds[0]
    assert len(cluster.completed) == 2


def test_a_voter_that_responds_before_its_sync_is_still_held_in_that_sync():
    cluster = FakeCluster([(0.3, "n2", "sync vote"), (0.3, "n3", "sync vote")], leader_after=(1, "n2"))
    holds = [DiskHold(cluster.script, node, ANY_SYNC) for node in ("n2", "n3")]
    cluster.play(catch_new_leader(cluster.script, holds))
    assert cluster.completed == [("n2", "sync vote")]


def test_the_wait_for_a_leader_is_bounded_and_a_hold_that_never_fires_is_no_evidence():
    cluster = FakeCluster([])
    with pytest.raises(NoLeaderError):
        cluster.play(catch_new_leader(cluster.script, [DiskHold(cluster.script, "n1", ANY_SYNC)]))
    cluster.script.end_all()
    assert not cluster.script.took_effect


def test_syncs_fail_until_the_power_is_cut_and_do_not_excuse_a_crash_in_the_recovery():
    steps, failed_counts = [], iter((3, 3, 4))
    node = SimpleNamespace(
        allow_exit=lambda _id: steps.append("allow exit"), forbid_exit=lambda _id: steps.append("forbid exit")
    )
    disks = SimpleNamespace(
        begin=lambda *_: steps.append("fail syncs"),
        end=lambda *_: steps.append("repair"),
        syncs=lambda _node: SyncCounts(failed=next(failed_counts)),
    )

    def cut_power(_nodes):
        steps.append("cut power")
        return Injection("power cut", lambda: steps.append("start"), lambda: True)

    context, life = SimpleNamespace(nodes={"n1": node}, disks=disks), SimpleNamespace(fault=SimpleNamespace(id="f"))
    injection = fail_syncs(SimpleNamespace(context=context, life=life, cut_power=cut_power), ["n1"], errno.EIO)
    assert [injection.verify(), injection.verify()] == [None, True]
    injection.undo()
    assert steps == ["allow exit", "fail syncs", "cut power", "forbid exit", "repair", "start"]


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("build, outcome", [("current", "pass"), ("bug:vote-before-durable", "violation")])
def test_double_vote_exposes_an_unsynced_vote_and_spares_a_correct_store(build, outcome, tmp_path, monkeypatch):
    monkeypatch.undo()
    plan = Plan(build=build, nodes=3, faults=("compound:double-vote",), seconds=40.0, rate=100.0, out=str(tmp_path))
    record = run_plan(plan, SilentProgress())
    assert record.outcome == outcome, record.reasons
