"""Tests on fake nodes that crash faults report what they did, excuse no more than necessary, and clean up."""

import os
import shutil
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from splitbrain.harness.adapters.stores.ovsdb import Ovsdb
from splitbrain.harness.cluster import Fault
from splitbrain.harness.clusters.first_start import FirstStartCrash, is_shell_command
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_point_coverage import CrashChoice, NodePhase
from splitbrain.harness.disk.disk_fault_interface import TrapState
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultTargets
from splitbrain.harness.faults.crashes import crash
from splitbrain.harness.faults.crashes.phases import CrashScript
from splitbrain.harness.faults.process.restart import RESTART
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram
from splitbrain.harness.nodes.output import STDERR, NodeOutput
from splitbrain.harness.util.errors import HostError

SYNC_POINT = "sync log"
POWER_CUT_CRASH = {"phase": "restart", "method": "power cut before", "point": SYNC_POINT}


def make_crash_fault(parameters, kind="kill"):
    return Fault("crash-1", "crash", kind, ("one",), {"order": ("n1", "n2"), **parameters}, 0, 1)


def test_succession_that_sees_no_leader_is_not_reached(fake_nodes, mock_disks, monkeypatch):
    fake_nodes.context.admin.find_leader.return_value = None
    lifecycle = fake_nodes.make_lifecycle(
        Fault("restart-1", "restart", "succession", ("all",), {"order": ("n1", "n2")}, 0, 1)
    )
    monkeypatch.setattr(lifecycle, "wait_for_heal_request", Mock(side_effect=[False, True]))
    RESTART.real.run(lifecycle, fake_nodes.context, FaultTargets(("n1", "n2"), ()))
    assert [phase for phase, _ in fake_nodes.progress] == [FaultPhase.INSTALLED, FaultPhase.NOT_REACHED]


def run_crash(fake_nodes, kind, **parameters):
    """Crashes n2, and returns the parameters with which a replay would repeat that."""
    lifecycle = fake_nodes.make_lifecycle(make_crash_fault(parameters, kind))
    crash.CRASH.real.run(lifecycle, fake_nodes.context, FaultTargets(("n2",), ()))
    return parameters | lifecycle.resolved["parameters"]


def fire_traps(mock_disks):
    mock_disks.trap_state.return_value = TrapState(SYNC_POINT, (SYNC_POINT,), has_stopped=True)
    mock_disks.close_trap.return_value = SYNC_POINT


def test_node_that_recovers_unharmed_crashes_late_once_and_so_does_its_replay(fake_nodes, mock_disks):
    def crash_with(**parameters):
        fire_traps(mock_disks)
        mock_disks.cut_power.return_value = None
        mock_disks.close_trap.side_effect = [SYNC_POINT, None, SYNC_POINT, None]
        return run_crash(fake_nodes, "power", **parameters)

    late_crash = {"phase": "restart", "method": "power cut before", "point": SYNC_POINT, "late": True}
    saved = crash_with(phase="restart", method="power cut before", crashes=5)
    assert saved["again"] == [late_crash]
    first = {"phase": "restart", "method": "power cut before", "point": SYNC_POINT}
    assert crash_with(**first, again=saved["again"])["again"] == [late_crash]


def test_power_cut_at_a_crash_point_can_tear_a_record(fake_nodes, mock_disks):
    fire_traps(mock_disks)
    mock_disks.cut_power.return_value = None
    run_crash(fake_nodes, "power", **POWER_CUT_CRASH, torn_bytes=5)
    mock_disks.cut_power.assert_called_once_with("n2", 0, torn_bytes=5)


def log_error_at_each_start(fake_nodes, name, folder, monkeypatch):
    node, start = fake_nodes.nodes[name], fake_nodes.machines[name].start
    node.output = NodeOutput(folder)

    def start_and_log():
        start()
        with (folder / STDERR).open("a") as log:
            log.write("panic: broken\n")

    monkeypatch.setattr(fake_nodes.machines[name], "start", start_and_log)
    return node.output


def test_log_of_recovery_from_first_start_crash_is_checked(fake_nodes, mock_disks, tmp_path, monkeypatch):
    output = log_error_at_each_start(fake_nodes, "n1", tmp_path, monkeypatch)
    fire_traps(mock_disks)
    first_start = FirstStartCrash(
        make_crash_fault({}), CrashChoice(NodePhase.FIRST_START, {SYNC_POINT: "kill before"}), Plan(nodes=2)
    )
    first_start.arm_crash_trap(mock_disks)
    first_start.crash_and_restart_node(fake_nodes.context)
    assert [span.exposed_to for span in output.list_spans()] == [()]


@pytest.mark.usefixtures("mock_disks")
def test_io_error_that_was_never_injected_excuses_no_logged_error(fake_nodes, tmp_path, monkeypatch):
    output = log_error_at_each_start(fake_nodes, "n2", tmp_path, monkeypatch)
    run_crash(fake_nodes, "error", phase="restart")
    assert [span.exposed_to for span in output.list_spans()] == [()]


def test_withdrawing_one_excuse_keeps_the_excuse_of_another_fault(tmp_path):
    output = NodeOutput(tmp_path)
    output.mark_exposure("memory-1")
    output.mark_exposure("crash-1")
    (tmp_path / STDERR).write_text("panic: out of memory\n")
    output.withdraw_exposure("crash-1")
    assert [span.exposed_to for span in output.list_spans()] == [("memory-1",)]


@pytest.mark.parametrize(
    "first_line, is_shell", [("#!/bin/sh", True), ("#!/usr/bin/env -S bash -e", True), ("#!/usr/bin/python3", False)]
)
def test_first_start_shell_script_is_recognized_by_its_shebang(tmp_path, first_line, is_shell):
    (tmp_path / "store").write_text(f"{first_line}\n")
    (tmp_path / "store").chmod(0o755)
    assert is_shell_command(["store", "--port=1"], {"PATH": str(tmp_path)}) == is_shell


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
def test_first_start_of_shell_command_is_not_trapped_by_a_search(mock_disks, tmp_path, command, is_scheduled, is_armed):
    choice = CrashChoice(NodePhase.FIRST_START, {})
    first_start = FirstStartCrash(make_crash_fault({}), choice, Plan(nodes=2), is_scheduled=is_scheduled)
    first_start.inspect_program(NodeProgram("n1", "", command, {}, tmp_path, ""))
    first_start.arm_crash_trap(mock_disks)
    assert mock_disks.arm_trap.called == is_armed


def test_first_start_of_ovsdb_leaves_no_database_if_set_up_is_killed(tmp_path):
    programs = {"ovsdb-tool": 'echo half > "$2"; kill -9 $PPID', "ovsdb-server": "true"}
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!{shutil.which('sh')}\n{script}\n")
        (tmp_path / name).chmod(0o755)
    node = SimpleNamespace(data=tmp_path, host="127.0.0.1", port=1)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    result = subprocess.run(Ovsdb.command(None, node, [node]), cwd=tmp_path, env=environment, check=False)
    assert result.returncode == -9
    assert not (tmp_path / "db").exists()


def test_each_power_cut_of_a_series_is_prepared(fake_nodes, mock_disks):
    fire_traps(mock_disks)
    run_crash(fake_nodes, "power", **POWER_CUT_CRASH, again=[POWER_CUT_CRASH])
    calls = [name for name, *_ in mock_disks.method_calls if name in {"prepare_power_cut", "cut_power"}]
    assert calls[:4] == ["prepare_power_cut", "cut_power", "prepare_power_cut", "cut_power"]


@pytest.mark.usefixtures("mock_disks")
@pytest.mark.parametrize("parameters", [{"phase": "maintenance"}, {"phase": "follower", "writes": True}])
def test_crash_that_reached_no_point_but_had_side_effects_confirms_recovery(fake_nodes, parameters):
    run_crash(fake_nodes, "kill", **parameters)
    assert [phase for phase in fake_nodes.phases if phase != FaultPhase.STEP] == [
        FaultPhase.INSTALLED,
        FaultPhase.TOOK_EFFECT,
        FaultPhase.HEALED,
        FaultPhase.HEAL_CONFIRMED,
    ]
    assert dict(fake_nodes.progress)[FaultPhase.TOOK_EFFECT]["completed"] is False


def test_power_cut_that_reached_no_point_is_cancelled(fake_nodes, mock_disks):
    run_crash(fake_nodes, "power", phase="follower")
    mock_disks.cancel_power_cut.assert_called_with("n2")


def test_killed_nodes_are_started_even_if_the_disk_daemon_fails(fake_nodes, mock_disks):
    mock_disks.arm_trap.side_effect = mock_disks.disarm_trap.side_effect = HostError("the daemon is gone")
    with pytest.raises(HostError):
        run_crash(fake_nodes, "kill", phase="restart")
    assert not fake_nodes.nodes["n2"].is_down


def test_replay_adds_no_crash_to_restart_that_reached_no_point(fake_nodes, mock_disks):
    parameters = run_crash(fake_nodes, "kill", phase="restart", crashes=3)
    mock_disks.reset_mock()
    run_crash(fake_nodes, "kill", **parameters)
    (call,) = mock_disks.arm_trap.call_args_list
    assert not call.args[1].modes
    assert fake_nodes.nodes["n2"].start_count == 3


@pytest.mark.parametrize("fault_type", ["disk", "power"])
def test_error_crashes_are_excluded_with_either_of_their_fault_types(fault_type):
    assert "crash:error" in crash.list_weighted_crash_fault_names([])
    assert "crash:error" not in crash.list_weighted_crash_fault_names([fault_type])


def test_node_that_exits_just_before_script_kills_it_is_reported(fake_nodes, monkeypatch):
    machine = fake_nodes.machines["n2"]
    monkeypatch.setattr(machine, "send_signal", lambda _signal: setattr(machine, "_exit_status", 1))
    script = CrashScript(
        fake_nodes.make_lifecycle(make_crash_fault({})), fake_nodes.context, NodePhase.RESTART, preferred="n2"
    )
    script.kill_nodes([script.victim])
    assert fake_nodes.died == [fake_nodes.nodes["n2"]]


def test_power_cut_is_no_mere_kill_if_the_fault_ends_before_reporting_it(fake_nodes, mock_disks):
    fire_traps(mock_disks)
    mock_disks.prepare_power_cut.side_effect = [None, HostError("the daemon is gone")]
    with pytest.raises(HostError):
        run_crash(fake_nodes, "power", **POWER_CUT_CRASH)
    outages = [(step.effect, step.crash_point) for step in fake_nodes.steps if step.takes_nodes_down]
    assert outages == [(Effect.KILL, None), (Effect.POWER_CUT, SYNC_POINT)]


def test_maintenance_and_io_error_are_steps_before_the_power_cut(fake_nodes, mock_disks):
    fire_traps(mock_disks)
    run_crash(fake_nodes, "error", phase="maintenance", method="error in", point=SYNC_POINT)
    effects = [step.effect for step in fake_nodes.steps]
    assert set(effects[: effects.index(Effect.POWER_CUT)]) == {Effect.ADMIN, Effect.DISK_ERROR}


def test_node_that_has_not_started_is_not_said_to_be_catching_up(fake_nodes, mock_disks, monkeypatch):
    def stop_before_listening(_node):
        monkeypatch.setattr(ClusterNode, "has_served", mock_disks.close_trap.call_count > 1)
        return SYNC_POINT

    fire_traps(mock_disks)
    mock_disks.close_trap.side_effect = stop_before_listening
    monkeypatch.setattr(crash, "list_node_states_to_crash_in", lambda *_, **__: [NodePhase.CATCH_UP])
    run_crash(fake_nodes, "kill", phase="catch-up", method="kill before", point=SYNC_POINT)
    texts = [each.evidence["text"] for each in fake_nodes.recorded.phases if "crash_point" in each.evidence]
    assert texts == ["n2 was killed before syncing `log` while it was restarting"]
