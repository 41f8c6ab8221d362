"""Tests on fake nodes that compound faults report whether they completed, and undo whatever they have prepared."""

import errno
from unittest.mock import AsyncMock, Mock, create_autospec

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound import blocked_fsync_scenarios, real, restart_scenarios
from splitbrain.harness.faults.compound.compound_fault_definition import CompoundFault
from splitbrain.harness.faults.compound.scenario_scripting_api import NoLeaderError, Script, ScriptAbortedError
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.util.errors import HostError


def make_lifecycle(fake_nodes):
    fault = Fault("compound-1", "compound", "test", ("all",), {"order": ("n1", "n2")}, 0, 1)
    return FaultLifecycle(
        fault, lambda _id, phase, _resolved, evidence: fake_nodes.progress.append((phase, evidence)), leader="n1"
    )


def run_script_on_fake_nodes(fake_nodes, monkeypatch, script_function):
    """Runs a script as a compound fault, and returns the evidence that it took effect."""
    monkeypatch.setattr(real, "_compound_unsupported_reason", lambda *_: None)
    compound = CompoundFault(name="test", summary="", run=script_function, fault_types=frozenset())
    real.run_real_compound_fault(compound, make_lifecycle(fake_nodes), fake_nodes.context)
    assert fake_nodes.phases[-1] == FaultPhase.HEAL_CONFIRMED
    return dict(fake_nodes.progress)[FaultPhase.TOOK_EFFECT]


@pytest.mark.usefixtures("mock_disks")
@pytest.mark.parametrize("ending", ["regular", "no leader", "too late"])
def test_compound_fault_reports_whether_it_ran_to_its_end(fake_nodes, monkeypatch, ending):
    async def script_function(script):
        script.kill("n2")
        if ending == "no leader":
            raise NoLeaderError
        if ending == "too late":
            monkeypatch.setattr(real, "MAX_SCRIPT_SECONDS", 0)
        await script.sleep(0)

    assert run_script_on_fake_nodes(fake_nodes, monkeypatch, script_function)["completed"] == (ending == "regular")


@pytest.mark.usefixtures("mock_disks")
def test_compound_fault_all_disks_fail_confirms_recovery_even_if_no_sync_failed(fake_nodes, monkeypatch):
    assert (
        run_script_on_fake_nodes(fake_nodes, monkeypatch, blocked_fsync_scenarios.fail_all_disks_then_cut_power)[
            "completed"
        ]
        is False
    )


def test_compound_fault_cancels_power_cuts_that_it_has_prepared(fake_nodes, mock_disks, monkeypatch):
    async def script_function(script):
        script.controls.prepare_power_cut(script.nodes)
        script.cut_power("n2")

    run_script_on_fake_nodes(fake_nodes, monkeypatch, script_function)
    mock_disks.cancel_power_cut.assert_any_call("n1")


def test_compound_fault_reports_each_step_and_the_lost_files(fake_nodes, mock_disks, monkeypatch):
    async def script_function(script):
        script.cut_power("n2")

    mock_disks.cut_power.return_value = {"paths": ["wal"]}
    run_script_on_fake_nodes(fake_nodes, monkeypatch, script_function)
    steps = [facts for phase, facts in fake_nodes.progress if phase == FaultPhase.STEP and "action" not in facts]
    assert steps == [{"line": "cut the power of n2"}, {"lost": {"n2": {"paths": ["wal"]}}}, {"line": "started n2"}]


def test_fail_syncs_repairs_other_nodes_if_it_fails_on_one(fake_nodes, mock_disks):
    mock_disks.add_sync_fault.side_effect = [None, HostError("the daemon is gone")]
    controls = real.RealControls(make_lifecycle(fake_nodes), fake_nodes.context)
    with pytest.raises(HostError):
        blocked_fsync_scenarios.inject_fsync_errors(controls, ["n1", "n2"], errno.EIO)
    assert [call.args[0] for call in mock_disks.remove_sync_fault.call_args_list] == ["n1"]
    assert not any(node.may_exit or node.is_down for node in fake_nodes.nodes.values())


@pytest.fixture
def script(monkeypatch):
    """Returns a script of three nodes that only records its calls. n1 leads, and then n2 wins each election."""
    nodes = ["n1", "n2", "n3"]
    mock = create_autospec(Script, instance=True)
    mock.configure_mock(nodes=nodes, controls=Mock(time_scale=1.0), failover_seconds=1.0, parameters=Mock())
    mock.other_nodes.side_effect = lambda *excluded: [node for node in nodes if node not in excluded]
    mock.wait_for_stable_leader.return_value = "n1"
    monkeypatch.setattr(blocked_fsync_scenarios, "SyncBlocker", Mock())
    monkeypatch.setattr(blocked_fsync_scenarios, "CampaignBlocker", Mock())
    monkeypatch.setattr(blocked_fsync_scenarios, "identify_log_fsync", AsyncMock())
    monkeypatch.setattr(blocked_fsync_scenarios, "wait_until_all_blocked", AsyncMock(return_value=False))
    monkeypatch.setattr(
        blocked_fsync_scenarios, "release_syncs_one_by_one_until_elected", AsyncMock(return_value=AsyncMock(node="n2"))
    )
    return mock


def test_double_vote_aborts_if_no_node_campaigns(script):
    with pytest.raises(ScriptAbortedError):
        blocked_fsync_scenarios.request_votes_twice_in_one_term(script).send(None)


def test_figure_8_prepares_second_power_cut_and_aborts_if_wrong_node_wins(script):
    with pytest.raises(ScriptAbortedError):
        blocked_fsync_scenarios.reenact_raft_figure_8(script).send(None)
    assert [call.args[0] for call in script.controls.prepare_power_cut.call_args_list] == [["n2", "n3"], ["n3"]]


def test_figure_8_is_complete_if_the_store_refuses_the_last_election(script):
    first = blocked_fsync_scenarios.SyncBlocker.return_value
    blocked_fsync_scenarios.release_syncs_one_by_one_until_elected.side_effect = [AsyncMock(node="n2"), first]
    script.wait_for_leader.return_value = "n3"
    with pytest.raises(StopIteration):
        blocked_fsync_scenarios.reenact_raft_figure_8(script).send(None)


@pytest.mark.parametrize("has_missed_enough, ending", [(True, StopIteration), (False, ScriptAbortedError)])
def test_relapse_is_complete_only_if_the_node_was_far_behind(script, has_missed_enough, ending):
    script.wait_for_updates.side_effect = [has_missed_enough, True, True]
    with pytest.raises(ending):
        restart_scenarios.kill_node_again_after_catch_up(script).send(None)
    script.promote.assert_called_once()
