"""Crashes and moves report what they have done, excuse no more than they must, and leave nothing behind."""

import errno
import itertools
import os
import shutil
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, create_autospec

import msgspec
import pytest

from splitbrain.harness.adapters.stores.ovsdb import Ovsdb
from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.clusters.first_start_crash import FirstStartCrash, runs_shell
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_coverage import CrashChoice, NodePhase
from splitbrain.harness.disk.interface import Disks, SyncCounts, TrapState
from splitbrain.harness.failures.replay import plan_with_schedule_file
from splitbrain.harness.faults import crash, crash_series
from splitbrain.harness.faults.compound import blocked_syncs, real_driver
from splitbrain.harness.faults.compound.definition import CompoundFault
from splitbrain.harness.faults.compound.script import GaveUpError, NoLeaderError, Script
from splitbrain.harness.faults.context import FaultTargets
from splitbrain.harness.faults.crash_parameters import validate_crash_parameters
from splitbrain.harness.faults.crash_phases import CrashScript
from splitbrain.harness.faults.lifecycle import FaultLifecycle
from splitbrain.harness.faults.restarts import RESTART
from splitbrain.harness.nodes.cluster_node import NodeProgram
from splitbrain.harness.nodes.node_output import STDERR, NodeOutput
from splitbrain.harness.util.errors import HostError, UsageError

SYNC = "sync log"
CUT = {"phase": "restart", "method": "power cut before", "point": SYNC}


@pytest.fixture
def disks(stage, monkeypatch):
    """Gives the stage disks whose traps never fire, and removes the waits of a crash."""
    mock = create_autospec(Disks, instance=True)
    mock.trap_state.return_value = TrapState(None, ())
    mock.close_trap.return_value = None
    mock.syncs.return_value = SyncCounts()
    acknowledged = itertools.count(step=1000)
    operator = Mock(maintenance_actions=["compact"])
    stage.context = msgspec.structs.replace(
        stage.context, optional_disks=mock, acknowledged=lambda: next(acknowledged), admin=operator
    )
    for name in ("FREEZE", "LATE", "BACKGROUND", "FIRST_POINT", "QUIET", "ERROR"):
        monkeypatch.setattr(crash_series, f"{name}_SECONDS", 0)
    return mock


def fault_with(parameters, kind="kill"):
    return Fault("crash-1", "crash", kind, ("one",), {"order": ("n1", "n2"), **parameters}, 0, 1)


def life_on(stage, fault):
    return FaultLifecycle(
        fault, lambda _id, phase, _resolved, evidence: stage.told.append((phase, evidence)), leader="n1"
    )


def test_a_succession_that_meets_no_leader_is_not_reached(stage, disks, monkeypatch):
    stage.context.admin.leader.return_value = None
    life = life_on(stage, Fault("restart-1", "restart", "succession", ("all",), {"order": ("n1", "n2")}, 0, 1))
    monkeypatch.setattr(life, "wait_for_end", Mock(side_effect=[False, True]))
    RESTART.real.run(life, stage.context, FaultTargets(("n1", "n2"), ()))
    assert [phase for phase, _ in stage.told] == ["installed", "not-reached"]


def run_crash(stage, kind, **parameters):
    """Crashes n2, and returns the parameters with which a replay would repeat that."""
    life = life_on(stage, fault_with(parameters, kind))
    crash.CRASH.real.run(life, stage.context, FaultTargets(("n2",), ()))
    return parameters | life.resolved["parameters"]


def fire_traps(disks):
    disks.trap_state.return_value = TrapState(SYNC, (SYNC,), has_stopped=True)
    disks.close_trap.return_value = SYNC


def log_at_each_start(stage, name, folder, monkeypatch):
    node, start = stage.nodes[name], stage.machines[name].start
    node.output = NodeOutput(folder)

    def start_and_log():
        start()
        with (folder / STDERR).open("a") as log:
            log.write("panic: broken\n")

    monkeypatch.setattr(stage.machines[name], "start", start_and_log)
    return node.output


def test_the_log_of_the_recovery_from_a_crash_in_the_first_start_is_checked(stage, disks, tmp_path, monkeypatch):
    output = log_at_each_start(stage, "n1", tmp_path, monkeypatch)
    fire_traps(disks)
    first_start = FirstStartCrash(
        fault_with({}), CrashChoice(NodePhase.FIRST_START, {SYNC: "kill before"}), Plan(nodes=2)
    )
    first_start.arm_crash_trap(disks)
    first_start.crash_and_restart_node(stage.context)
    assert len(output.unexcused_spans()) == 1


@pytest.mark.usefixtures("disks")
def test_an_error_that_never_came_excuses_nothing(stage, tmp_path, monkeypatch):
    output = log_at_each_start(stage, "n2", tmp_path, monkeypatch)
    run_crash(stage, "error", phase="restart")
    assert len(output.unexcused_spans()) == 1


def test_withdrawing_an_excuse_keeps_that_of_another_fault(tmp_path):
    output = NodeOutput(tmp_path)
    output.excuse_errors("memory-1")
    output.excuse_errors("crash-1")
    (tmp_path / STDERR).write_text("panic: out of memory\n")
    output.withdraw_excuse("crash-1")
    assert output.unexcused_spans() == []


@pytest.mark.parametrize(
    "first_line, is_shell", [("#!/bin/sh", True), ("#!/usr/bin/env -S bash -e", True), ("#!/usr/bin/python3", False)]
)
def test_a_shell_script_is_known_by_its_first_line(tmp_path, first_line, is_shell):
    (tmp_path / "store").write_text(f"{first_line}\n")
    (tmp_path / "store").chmod(0o755)
    assert runs_shell(["store", "--port=1"], {"PATH": str(tmp_path)}) == is_shell


@pytest.mark.parametrize(
    "command, is_scheduled, is_armed",
    [
        (("sh", "-c", "set-up; exec store"), False, False),
        (("env", "MODE=1", "/bin/bash", "start"), False, False),
        (("/only/in/the/image/start.sh",), False, False),
        (("sh", "-c", "set-up; exec store"), True, True),
        ((sys.executable, "sh"), False, True),
    ],
)
def test_a_search_spares_the_first_start_of_a_shell(disks, tmp_path, command, is_scheduled, is_armed):
    choice = CrashChoice(NodePhase.FIRST_START, {})
    first_start = FirstStartCrash(fault_with({}), choice, Plan(nodes=2), is_scheduled=is_scheduled)
    first_start.inspect_program(NodeProgram("n1", "", command, {}, tmp_path, ""))
    first_start.arm_crash_trap(disks)
    assert disks.arm_trap.display_name == is_armed


def test_the_set_up_of_ovsdb_leaves_no_database_if_it_is_killed(tmp_path):
    programs = {"ovsdb-tool": 'echo half > "$2"; kill -9 $PPID', "ovsdb-server": "true"}
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!{shutil.which('sh')}\n{script}\n")
        (tmp_path / name).chmod(0o755)
    node = SimpleNamespace(data=tmp_path, host="127.0.0.1", port=1)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    result = subprocess.run(Ovsdb.command(None, node, [node]), cwd=tmp_path, env=environment, check=False)
    assert result.returncode == -9
    assert not (tmp_path / "db").exists()


def test_each_power_cut_of_a_series_is_announced(stage, disks):
    fire_traps(disks)
    run_crash(stage, "power", **CUT, again=[CUT])
    calls = [name for name, *_ in disks.method_calls if name in {"expect_cut", "cut"}]
    assert calls[:4] == ["expect_cut", "cut", "expect_cut", "cut"]


@pytest.mark.usefixtures("disks")
@pytest.mark.parametrize("parameters", [{"phase": "maintenance"}, {"phase": "follower", "writes": True}])
def test_a_crash_that_met_no_point_but_has_acted_shows_the_recovery(stage, parameters):
    run_crash(stage, "kill", **parameters)
    assert [phase for phase in stage.phases if phase != "step"] == ["installed", "bitten", "healed", "heal-shown"]
    assert dict(stage.told)["bitten"]["completed"] is False


def test_a_power_cut_that_met_no_point_is_withdrawn(stage, disks):
    run_crash(stage, "power", phase="follower")
    disks.cancel_cut.assert_called_with("n2")


def test_killed_nodes_are_started_even_if_the_disk_keeper_fails(stage, disks):
    disks.arm_trap.side_effect = disks.disarm_trap.side_effect = HostError("the keeper is gone")
    with pytest.raises(HostError):
        run_crash(stage, "kill", phase="restart")
    assert not stage.nodes["n2"].down


def test_a_replay_adds_no_crash_to_a_start_that_met_no_point(stage, disks):
    parameters = run_crash(stage, "kill", phase="restart", crashes=3)
    disks.reset_mock()
    run_crash(stage, "kill", **parameters)
    (call,) = disks.arm_trap.call_args_list
    assert not call.args[1].modes
    assert stage.nodes["n2"].start_count == 3


@pytest.mark.parametrize("family", ["disk", "power"])
def test_errors_are_left_out_with_either_of_their_mechanisms(family):
    assert "crash:error" in crash.possible_crash_kinds([])
    assert "crash:error" not in crash.possible_crash_kinds([family])


def test_a_node_that_exits_just_before_a_script_kills_it_is_reported(stage, monkeypatch):
    machine = stage.machines["n2"]
    monkeypatch.setattr(machine, "send", lambda _signal: setattr(machine, "_code", 1))
    script = CrashScript(life_on(stage, fault_with({})), stage.context, NodePhase.RESTART, preferred="n2")
    script.kill([script.victim])
    assert stage.died == [stage.nodes["n2"]]


@pytest.mark.parametrize(
    "kind, parameters, name",
    [
        ("kill", {"phase": "sleep"}, "phase"),
        ("kill", {"phase": ["restart"], "again": [CUT]}, "phase"),
        ("power", {"phase": "first-start"}, "phase"),
        ("kill", {"method": "error in"}, "method"),
        ("kill", {"point": ["x"]}, "point"),
        ("kill", {"point": "log"}, "point"),
        ("kill", {"crashes": "3"}, "crashes"),
        ("kill", {"late": "yes"}, "late"),
        ("kill", {"action": 1}, "action"),
        ("power", {**CUT, "again": CUT}, "again"),
        ("power", {"again": [CUT]}, "again"),
        ("power", {**CUT, "phase": "quorum", "again": [CUT]}, "again"),
        ("stall", {**CUT, "method": "stall before", "again": [CUT]}, "again"),
        ("power", {**CUT, "again": [SYNC]}, "again[0]"),
        ("power", {**CUT, "again": [{**CUT, "method": "kill before"}]}, "again[0].method"),
        ("power", {**CUT, "again": [CUT, {**CUT, "phase": "leader"}]}, "again[1].phase"),
    ],
)
def test_a_bad_parameter_is_named(kind, parameters, name):
    with pytest.raises(ClusterError) as error:
        validate_crash_parameters(fault_with(parameters, kind))
    assert str(error.value).startswith(f"the parameter {name} of crash-1 must be ")


def test_a_schedule_with_a_bad_crash_is_refused_before_the_run(tmp_path):
    path = tmp_path / "schedule.json"
    path.write_bytes(msgspec.json.encode([fault_with({"crashes": "3"})]))
    with pytest.raises(UsageError, match=r"faults\[0\].parameters.crashes is '3'"):
        plan_with_schedule_file(Plan(), str(path))


def run_move(stage, monkeypatch, play):
    """Plays a move on the stage, and returns the evidence that it took effect."""
    monkeypatch.setattr(real_driver, "_why_impossible", lambda *_: None)
    move = CompoundFault(name="test", summary="", run=play, fault_types=frozenset())
    real_driver.run_move(move, life_on(stage, fault_with({})), stage.context)
    assert stage.phases[-1] == "heal-shown"
    return dict(stage.told)["bitten"]


@pytest.mark.usefixtures("disks")
@pytest.mark.parametrize("ending", ["regular", "no leader", "too late"])
def test_a_move_reports_whether_it_ran_to_its_end(stage, monkeypatch, ending):
    async def play(script):
        script.kill("n2")
        if ending == "no leader":
            raise NoLeaderError
        if ending == "too late":
            monkeypatch.setattr(real_driver, "MAX_MOVE_SECONDS", 0)
        await script.sleep(0)

    assert run_move(stage, monkeypatch, play)["completed"] == (ending == "regular")


@pytest.mark.usefixtures("disks")
def test_all_disks_fail_shows_the_recovery_even_if_no_sync_failed(stage, monkeypatch):
    assert run_move(stage, monkeypatch, blocked_syncs.all_disks_fail)["completed"] is False


def test_a_move_withdraws_the_cuts_that_it_has_announced(stage, disks, monkeypatch):
    async def play(script):
        script.controls.expect_power_cut(script.nodes)
        script.cut_power("n2")

    run_move(stage, monkeypatch, play)
    disks.cancel_cut.assert_any_call("n1")


def test_syncs_that_cannot_fail_on_one_node_are_repaired_on_the_others(stage, disks):
    disks.begin.side_effect = [None, HostError("the keeper is gone")]
    controls = real_driver.RealControls(life_on(stage, fault_with({})), stage.context)
    with pytest.raises(HostError):
        blocked_syncs.fail_syncs(controls, ["n1", "n2"], errno.EIO)
    assert [call.args[0] for call in disks.end.call_args_list] == ["n1"]
    assert not any(node.may_exit or node.down for node in stage.nodes.values())


@pytest.fixture
def script(monkeypatch):
    """Returns a script of three nodes that only records its calls. n1 leads, and then n2 wins each election."""
    nodes = ["n1", "n2", "n3"]
    mock = create_autospec(Script, instance=True)
    mock.configure_mock(nodes=nodes, controls=Mock(tempo=1.0), failover_seconds=1.0)
    mock.others.side_effect = lambda *excluded: [node for node in nodes if node not in excluded]
    mock.wait_for_stable_leader.return_value = "n1"
    monkeypatch.setattr(blocked_syncs, "DiskHold", Mock())
    monkeypatch.setattr(blocked_syncs, "CampaignHold", Mock())
    monkeypatch.setattr(blocked_syncs, "find_log_sync", AsyncMock())
    monkeypatch.setattr(blocked_syncs, "wait_for_all", AsyncMock(return_value=False))
    monkeypatch.setattr(blocked_syncs, "catch_new_leader", AsyncMock(return_value=AsyncMock(node="n2")))
    return mock


def test_double_vote_gives_up_if_no_node_campaigns(script):
    with pytest.raises(GaveUpError):
        blocked_syncs.double_vote(script).send(None)


def test_figure_8_announces_its_second_cut_and_gives_up_if_the_wrong_node_wins(script):
    with pytest.raises(GaveUpError):
        blocked_syncs.figure_8(script).send(None)
    assert [call.args[0] for call in script.controls.expect_power_cut.call_args_list] == [["n2", "n3"], ["n3"]]
