"""A node whose removal is final is wiped only after the commit, and starts only when it can join."""

from unittest.mock import Mock

import msgspec
import pytest

from splitbrain.harness.adapters.cluster_admin_actions import Membership
from splitbrain.harness.cluster import ClusterError, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver import fault_timing
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import (
    LEAVING,
    Reconfiguration,
    would_wipe_second_node,
)
from splitbrain.harness.record.failover import LeaderAbsence


class Cluster:
    def __init__(self, fake_nodes):
        self.admin = Mock(nodes=("n1", "n2"), removal_is_final=True, joins_by_itself=False, can_remove_leader=True)
        self.ctx = msgspec.structs.replace(fake_nodes.context, admin=self.admin, get_program=Mock())
        self.lifecycle = Mock(resolved={}, time_scale=1, now_seconds=Mock(side_effect=[0, 60]))
        self.reconfiguration = Reconfiguration(self.lifecycle, self.ctx)
        self.node = fake_nodes.nodes["n2"]
        self.node.wipe_data = Mock(return_value=3)
        self.node.runtime.set_program = Mock()

    def advance(self, wanted, voters, learners=(), *, settled=True):
        self.admin.fetch_membership.return_value = Membership("n1", 5, settled, frozenset(voters), frozenset(learners))
        return self.reconfiguration.advance(wanted)


ONE, BOTH = {"n1"}, {"n1", "n2"}


@pytest.fixture
def cluster(fake_nodes):
    return Cluster(fake_nodes)


@pytest.mark.parametrize("is_final", [True, False])
def test_node_is_wiped_once_a_final_removal_is_committed(cluster, is_final):
    cluster.admin.removal_is_final = is_final
    assert cluster.advance(ONE, BOTH) is None
    assert cluster.lifecycle.resolved[LEAVING] == ["n2"]
    assert cluster.advance(ONE, ONE, settled=False) is None
    assert not cluster.node.wipe_data.called
    assert cluster.advance(ONE, ONE)
    assert cluster.node.wipe_data.called == cluster.node.is_down == is_final


def test_retired_node_stays_down_until_it_can_join(cluster):
    cluster.advance(BOTH, ONE)
    cluster.node.start()  # as at the end of an overlapping kill
    cluster.ctx.get_program.side_effect = [ClusterError("no leader"), "join"]
    assert cluster.advance(BOTH, BOTH) is None
    assert cluster.node.is_down
    assert cluster.reconfiguration.describe_state()["reason"] == "no leader"
    assert cluster.advance(BOTH, BOTH)
    assert not cluster.node.is_down
    cluster.node.runtime.set_program.assert_called_once_with("join")


def test_learner_that_cannot_start_is_removed_again(cluster):
    cluster.advance(BOTH, ONE)
    cluster.advance(BOTH, ONE, ["n2"])
    cluster.node.start_count += 1
    cluster.advance(BOTH, ONE, ["n2"])
    cluster.advance(BOTH, ONE, ["n2"])
    cluster.advance(BOTH, ONE)
    assert [call.args[1] for call in cluster.admin.request_membership_change.mock_calls] == [BOTH] * 3 + [ONE, BOTH]
    assert cluster.advance(BOTH, BOTH)["joined_again"] == ["n2"]


def test_no_healthy_node_is_wiped_beside_a_damaged_one(cluster):
    cluster.node.was_damaged = True
    assert would_wipe_second_node(cluster.ctx, ["n1"])
    assert not would_wipe_second_node(cluster.ctx, ["n2"])
    cluster.admin.can_remove_leader = False
    assert would_wipe_second_node(cluster.ctx, ["n2"])


def start_applicant(cluster):
    cluster.admin.joins_by_itself = True
    for _ in range(2):
        assert cluster.advance(ONE, ONE)
        assert cluster.node.is_down
    assert cluster.advance(BOTH, ONE) is None
    assert not cluster.node.is_down
    cluster.node.mark_listening(cluster.node.pid)
    cluster.advance(BOTH, ONE)
    assert cluster.node.wipe_data.call_count == 1


def test_node_that_joins_by_itself_starts_before_it_is_listed(cluster):
    start_applicant(cluster)
    assert "joined_again" not in cluster.advance(BOTH, BOTH)


def test_applicant_that_is_never_listed_starts_anew(cluster):
    start_applicant(cluster)
    cluster.advance(BOTH, ONE)
    assert cluster.node.wipe_data.call_count == 2
    assert cluster.advance(BOTH, BOTH)["joined_again"] == ["n2"]


@pytest.mark.parametrize(
    "second_read", [None, Membership("n1", 6, False, ONE, set()), Membership("n1", 6, True, BOTH, set())]
)
def test_node_that_may_have_joined_before_its_kill_keeps_its_data(cluster, second_read):
    cluster.admin.joins_by_itself = True
    first_read = Membership("n1", 5, True, ONE, set())
    cluster.admin.fetch_membership.side_effect = lambda: second_read if cluster.node.is_down else first_read
    assert cluster.reconfiguration.advance(ONE) is None
    assert not cluster.node.wipe_data.called
    assert not cluster.node.is_down


@pytest.mark.parametrize("can_remove_leader, removed, kept", [(True, "n1", "n2"), (False, "n2", "n1")])
def test_follower_stands_in_for_a_leader_that_cannot_be_removed(cluster, can_remove_leader, removed, kept):
    cluster.admin.can_remove_leader = can_remove_leader
    cluster.admin.find_leader.side_effect = [("n1", 2), None]
    cluster.lifecycle.fault.targets = ("leader",)
    cluster.lifecycle.resolved["nodes"] = ["n1"]
    assert [cluster.reconfiguration.select_voters() for _ in range(2)] == [[kept]] * 2
    assert cluster.lifecycle.resolved["nodes"] == [removed]


def test_no_failover_is_awaited_while_members_are_missing(monkeypatch):
    monkeypatch.setattr(fault_timing, "find_leader_isolation_period", lambda *_: LeaderAbsence(0, None))
    steps = [FaultProgress("members-1", FaultPhase.STEP, 0, {LEAVING: ["n2"]})]
    log = Mock(plan=Plan(), times=Mock(baseline_end_ns=1), faults=Mock(steps=steps))
    log.fault_by_id.return_value.family = "kill"
    timing = fault_timing.FaultTiming(log, 100, is_replay=False)
    assert not timing.fault_to_prolong("kill-1", 2)
    steps.append(FaultProgress("members-1", FaultPhase.HEAL_CONFIRMED, 1))
    assert timing.fault_to_prolong("kill-1", 2)
