"""Tests that compound faults block and fail syncs at the right moments, without knowing a store's file names."""

from __future__ import annotations

import errno
from types import SimpleNamespace

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.disk_fault_interface import SyncCounts, TrapState
from splitbrain.harness.faults.compound import blocked_syncs
from splitbrain.harness.faults.compound.blocked_fsync_scenarios import inject_fsync_errors
from splitbrain.harness.faults.compound.blocked_syncs import (
    ANY_SYNC,
    CampaignBlocker,
    SyncBlocker,
    cut_power_during_sync,
    identify_log_fsync,
    release_syncs_one_by_one_until_elected,
    wait_until_started,
)
from splitbrain.harness.faults.compound.fault_injection_interface import Injection
from splitbrain.harness.faults.compound.scenario_scripting_api import NoLeaderError, Script
from splitbrain.harness.faults.recording.recorder import StepRecorder
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress

NODES = ("n1", "n2", "n3")


class FakeSyncCluster:
    """Replays a sequence of file system calls in simulated time, and acts as both `ClusterControls` and `Disks`."""

    has_leader = True
    time_scale = 1.0

    def __init__(self, calls, leader_after=None, **parameters):
        """Takes the calls as (earliest time, node, point), and the election as (completed calls before it, winner)."""
        self.failover_seconds = [1.0]
        self.pending, self.completed = list(calls), []
        self._leader_after = leader_after
        self._seconds = 0.0
        self._traps, self._fired_at, self._seen = {}, {}, {}
        self.steps = StepRecorder(lambda: 0, lambda _record: None)
        self.script = Script(
            Fault("f", "compound", "test", ("all",), {"order": NODES, **parameters}, 0, 1), self, NODES
        )

    def run_coroutine(self, coroutine):
        try:
            while True:
                self._seconds += coroutine.send(None)
                self._perform_due_calls()
        except StopIteration as stop:
            return stop.value

    def _perform_due_calls(self):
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
    def get_real_node_controller(script):
        return SimpleNamespace(ctx=SimpleNamespace(disks=script.controls))

    monkeypatch.setattr(blocked_syncs, "get_real_node_controller", get_real_node_controller)


def test_find_log_sync_picks_sync_that_accompanies_every_update():
    rare = [(0.01, "n1", "sync checkpoint"), (0.01, "n2", "sync checkpoint")]
    usual = [(tick / 20, "n1", point) for tick in range(1, 20) for point in ("allocate journal", "sync journal")]
    cluster = FakeSyncCluster(rare + usual)
    assert cluster.run_coroutine(identify_log_fsync(cluster.script)).only == "sync journal"


def test_find_log_sync_falls_back_to_any_sync_if_updates_have_none():
    cluster = FakeSyncCluster([])
    assert cluster.run_coroutine(identify_log_fsync(cluster.script)) == ANY_SYNC


def test_campaign_blocker_lets_node_start_and_blocks_its_campaign():
    start = [(0.05, "n1", "sync state"), (0.06, "n1", "rename state"), (0.1, "n1", "sync log")]
    cluster = FakeSyncCluster([*start, (0.6, "n1", "sync state")])
    blocker = CampaignBlocker(cluster.script, "n1")
    cluster.run_coroutine(blocker.wait_until_blocked(5.0))
    assert cluster.pending == [(0.6, "n1", "sync state")]
    assert cluster.script.elapsed_seconds < 1.0
    cluster.script.undo_all()
    assert not cluster.pending
    assert cluster.script.took_effect


def test_first_call_of_a_slow_start_is_no_campaign_even_if_the_port_is_open():
    cluster = FakeSyncCluster([(1.0, "n1", "create lock"), (1.6, "n1", "sync state")])
    cluster.is_serving = lambda _node: cluster.now_seconds() > 0.95
    cluster.run_coroutine(CampaignBlocker(cluster.script, "n1").wait_until_blocked(5.0))
    assert cluster.pending == [(1.6, "n1", "sync state")]


def test_campaign_blocker_stops_the_clock_once_and_only_at_the_campaign():
    cluster = FakeSyncCluster([(0.05, "n1", "sync state"), (0.6, "n1", "sync state")])
    stopped_at = []

    def stop_clock(_node):
        stopped_at.append(cluster.now_seconds())
        return Injection("clock", lambda: None, lambda: True)

    cluster.stop_clock = stop_clock
    blocker = CampaignBlocker(cluster.script, "n1")
    blocker.stops_clock = True
    cluster.run_coroutine(blocker.wait_until_blocked(5.0))
    assert blocker.is_node_blocked()
    assert stopped_at == [pytest.approx(0.6, abs=0.02)]


@pytest.mark.parametrize("outlasts_failover", [False, True])
def test_sync_is_held_on_either_side_of_the_failover_time(outlasts_failover):
    cluster = FakeSyncCluster([], outlasts_failover=outlasts_failover)
    cluster.run_coroutine(cut_power_during_sync(cluster.script, ["n1"]))
    assert (cluster.now_seconds() > cluster.script.failover_seconds) == outlasts_failover


def test_returning_leader_of_the_first_term_is_not_taken_for_a_successor():
    cluster = FakeSyncCluster([], failover_seconds=1.0)
    cluster.leader_term = lambda node: {"n1": 1, "n2": 2, "n3": 3 * (cluster.now_seconds() > 0.5)}[node]
    assert cluster.script.current_leader() == "n2"
    assert cluster.run_coroutine(cluster.script.wait_for_successor("n2")) == "n3"


def test_one_slow_election_does_not_outweigh_the_failover_time_of_earlier_runs():
    assert FakeSyncCluster([], failover_seconds=0.4).script.failover_seconds == 0.4


def test_wait_until_started_does_not_block_the_start():
    start = [(0.05, "n1", "sync state"), (0.06, "n1", "sync log")]
    cluster = FakeSyncCluster(start)
    cluster.is_serving = lambda _node: not cluster.pending
    cluster.run_coroutine(wait_until_started(cluster.script, ["n1"], [CampaignBlocker(cluster.script, "n1")]))
    assert not cluster.pending


def test_power_is_cut_during_second_sync_after_batch_has_queued_up():
    syncs = [(0.01, "n1", "sync log"), (0.02, "n1", "sync log")]
    cluster = FakeSyncCluster(syncs)
    cluster.run_coroutine(cut_power_during_sync(cluster.script, ["n1"]))
    assert cluster.pending_at_power_cut == syncs[1:]


@pytest.mark.parametrize("vote_file", ["vote", "log"])
def test_leader_is_detected_before_any_node_syncs_its_first_entry(vote_file):
    votes = [(0.3, "n2", f"sync {vote_file}"), (0.3, "n3", f"sync {vote_file}")]
    cluster = FakeSyncCluster([*votes, (0.3, "n2", "sync log"), (0.3, "n3", "sync log")], leader_after=(2, "n2"))
    blockers = [SyncBlocker(cluster.script, node, ANY_SYNC) for node in ("n2", "n3")]
    assert cluster.run_coroutine(release_syncs_one_by_one_until_elected(cluster.script, blockers)) is blockers[0]
    assert len(cluster.completed) == 2


def test_voter_that_responds_before_its_sync_stays_blocked_in_that_sync():
    cluster = FakeSyncCluster([(0.3, "n2", "sync vote"), (0.3, "n3", "sync vote")], leader_after=(1, "n2"))
    blockers = [SyncBlocker(cluster.script, node, ANY_SYNC) for node in ("n2", "n3")]
    cluster.run_coroutine(release_syncs_one_by_one_until_elected(cluster.script, blockers))
    assert cluster.completed == [("n2", "sync vote")]


def test_wait_for_leader_times_out_and_unfired_blocker_is_no_evidence():
    cluster = FakeSyncCluster([])
    with pytest.raises(NoLeaderError):
        cluster.run_coroutine(
            release_syncs_one_by_one_until_elected(cluster.script, [SyncBlocker(cluster.script, "n1", ANY_SYNC)])
        )
    cluster.script.undo_all()
    assert not cluster.script.took_effect


def test_failed_syncs_last_until_power_cut_and_do_not_excuse_crash_in_recovery():
    steps, failed_counts = [], iter((3, 3, 4))
    node = SimpleNamespace(
        allow_exit=lambda _id: steps.append("allow exit"), forbid_exit=lambda _id: steps.append("forbid exit")
    )
    disks = SimpleNamespace(
        add_sync_fault=lambda *_: steps.append("fail syncs"),
        remove_sync_fault=lambda *_: steps.append("repair"),
        sync_counts=lambda _node: SyncCounts(failed=next(failed_counts)),
    )

    def cut_power(_nodes):
        steps.append("cut power")
        return Injection("power cut", lambda: steps.append("start"), lambda: True)

    ctx, lifecycle = SimpleNamespace(nodes={"n1": node}, disks=disks), SimpleNamespace(fault=SimpleNamespace(id="f"))
    injection = inject_fsync_errors(
        SimpleNamespace(ctx=ctx, lifecycle=lifecycle, cut_power=cut_power), ["n1"], errno.EIO
    )
    assert [injection.verify(), injection.verify()] == [None, True]
    injection.undo()
    assert steps == ["allow exit", "fail syncs", "cut power", "forbid exit", "repair", "start"]


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("build, outcome", [("current", Outcome.PASS), ("bug:vote-before-durable", Outcome.VIOLATION)])
def test_double_vote_exposes_unsynced_vote_and_passes_correct_store(build, outcome, tmp_path, monkeypatch):
    monkeypatch.undo()
    plan = Plan(build=build, nodes=3, faults=("compound:double-vote",), seconds=40.0, rate=100.0, out=str(tmp_path))
    for _ in range(8):  # So many misses in a row are no bad luck.
        result = run_plan(plan, SilentProgress())
        if result.outcome in {outcome, Outcome.VIOLATION, Outcome.INFRASTRUCTURE}:
            break
    assert result.outcome == outcome, result.reasons
