"""Tests kills, restarts, pauses and slowdowns of fake nodes that are down, exit or cannot be inspected."""

from __future__ import annotations

import signal
import threading

import pytest

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults import fault_lifecycle as lifecycle_module
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle
from splitbrain.harness.faults.process.slow import MIN_STOP_COUNT
from splitbrain.harness.util.errors import HostError
from tests.support.harness.fault_fixture import KILLED, FakeMachine, FaultFixture

SUCCESSFUL_PHASES = [FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT, FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED]


def run_kill(fake_nodes: FaultFixture, *nodes: str) -> None:
    fake_nodes.run_fault("kill", nodes)


def run_pause(fake_nodes: FaultFixture, *nodes: str) -> None:
    fake_nodes.run_fault("pause", nodes)


def test_kill_takes_effect_and_heals(fake_nodes: FaultFixture) -> None:
    run_kill(fake_nodes, "n1", "n2")
    assert fake_nodes.phases == SUCCESSFUL_PHASES
    assert fake_nodes.progress[1][1] == {
        "wait_status": dict.fromkeys(["n1", "n2"], "killed by signal 9"),
        "pids": {"n1": 1, "n2": 1},
    }
    assert fake_nodes.progress[-1][1] == {"pids_before": {"n1": 1, "n2": 1}, "pids_listening": {"n1": 2, "n2": 2}}


def test_nodes_killed_together_restart_in_parallel(fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    """Guards against sequential starts, for each of which a busy Docker daemon takes seconds."""
    all_start = threading.Barrier(2, timeout=60)
    start = FakeMachine.start

    def start_with_other_node(machine: FakeMachine) -> None:
        all_start.wait()
        start(machine)

    monkeypatch.setattr(FakeMachine, "start", start_with_other_node)
    run_kill(fake_nodes, "n1", "n2")
    assert fake_nodes.phases == SUCCESSFUL_PHASES


def test_succession_without_leaders_restarts_nodes_in_turn(fake_nodes: FaultFixture) -> None:
    fake_nodes.resolved["leader"] = ""
    fake_nodes.run_fault("restart:succession", ["n1", "n2"], order=["n1", "n2"])
    assert dict(fake_nodes.progress)[FaultPhase.TOOK_EFFECT] == {"deaths": {"n1": 1}}


def test_succession_with_down_leader_waits_for_a_new_leader(fake_nodes: FaultFixture) -> None:
    fake_nodes.resolved["stands_in_for_leader"] = "n2"
    fake_nodes.run_fault("restart:succession", ["n1", "n2"], order=["n1", "n2"])
    assert FaultPhase.TOOK_EFFECT not in fake_nodes.phases, "no leader was elected"


def test_slowdown_takes_effect_although_process_stops_after_a_delay(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    heal_requests, sleeps_ns = iter([False] * MIN_STOP_COUNT + [True]), list[int]()
    monkeypatch.setattr(FaultLifecycle, "wait_for_heal_request", lambda *_: next(heal_requests))
    monkeypatch.setattr(FaultLifecycle, "sleep_ns", staticmethod(sleeps_ns.append))
    monkeypatch.setattr(fake_nodes.machines["n1"], "is_stopped", lambda: bool(sleeps_ns))
    fake_nodes.run_fault("slow", ["n1"], turn_ns=1)
    assert dict(fake_nodes.progress)[FaultPhase.TOOK_EFFECT] == {"stops": {"n1": MIN_STOP_COUNT}}


def test_kill_of_node_that_stays_down_fails_without_effect(fake_nodes: FaultFixture) -> None:
    """Checks that the exit status of a process that ended earlier is not mistaken for evidence."""
    fake_nodes.shorten_timeouts()
    fake_nodes.nodes["n2"].kill()
    run_kill(fake_nodes, "n2")
    assert fake_nodes.progress == [
        (FaultPhase.NO_EFFECT, {"were_down": ["n2"]}),
        (FaultPhase.FAILED, {"reason": "all of its nodes were down until its end", "targets_down": True}),
    ]
    assert fake_nodes.nodes["n2"].is_down, "a fault must not start a node that it has not killed"


def test_kill_with_one_target_down_has_no_effect_and_restarts_the_other(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifecycle_module, "EFFECT_GRACE_SECONDS", 0.02)
    fake_nodes.nodes["n2"].kill()
    run_kill(fake_nodes, "n1", "n2")
    assert fake_nodes.phases == [
        FaultPhase.INSTALLED,
        FaultPhase.NO_EFFECT,
        FaultPhase.HEALED,
        FaultPhase.HEAL_CONFIRMED,
    ]
    assert fake_nodes.progress[1][1] == {"exit_status": {"n1": KILLED}, "were_down": ["n2"]}
    assert not fake_nodes.nodes["n1"].is_down


def test_kill_waits_for_process_of_node_that_another_fault_keeps_down(fake_nodes: FaultFixture) -> None:
    """Checks that the exit status of the earlier kill is not mistaken for that of the later one."""
    fake_nodes.restart_on_call(5, "n2", "kill_if_running")
    run_kill(fake_nodes, "n2")
    assert fake_nodes.phases == SUCCESSFUL_PHASES
    assert fake_nodes.progress[1][1]["pids"] == {"n2": 2}


def test_kill_of_node_that_just_exited_has_no_effect_and_reports_the_exit(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = fake_nodes.nodes["n1"]
    real_kill = node.kill

    def exit_just_before_kill() -> None:
        node.runtime.send_signal(signal.SIGTERM)
        real_kill()

    monkeypatch.setattr(node, "kill", exit_just_before_kill)
    run_kill(fake_nodes, "n1")
    assert fake_nodes.phases == [
        FaultPhase.INSTALLED,
        FaultPhase.NO_EFFECT,
        FaultPhase.HEALED,
        FaultPhase.HEAL_CONFIRMED,
    ]
    assert fake_nodes.died == [node]


def test_kill_has_no_effect_if_store_still_accepts_connections(fake_nodes: FaultFixture) -> None:
    """Covers a store that runs outside the killed process, so that the exit status alone is misleading."""
    fake_nodes.machines["n1"].has_escaped = True
    run_kill(fake_nodes, "n1", "n2")
    assert fake_nodes.phases == [
        FaultPhase.INSTALLED,
        FaultPhase.NO_EFFECT,
        FaultPhase.HEALED,
        FaultPhase.HEAL_CONFIRMED,
    ]
    assert fake_nodes.progress[1][1]["reason"].startswith("n1 still accepted connections: ")


def test_node_is_restarted_if_its_kill_fails(fake_nodes: FaultFixture) -> None:
    fake_nodes.machines["n1"].inspection_error = HostError("no exit today")
    run_kill(fake_nodes, "n1")
    assert fake_nodes.phases == [FaultPhase.INSTALLED, FaultPhase.FAILED]
    assert not fake_nodes.nodes["n1"].is_down


def test_pause_takes_effect_and_heals(fake_nodes: FaultFixture) -> None:
    run_pause(fake_nodes, "n1")
    assert fake_nodes.phases == SUCCESSFUL_PHASES
    assert (fake_nodes.progress[1][1], fake_nodes.progress[-1][1]) == ({"state": {"n1": "T"}}, {"listening": ["n1"]})


def test_pause_that_stops_no_process_reports_no_effect(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_nodes.shorten_timeouts()
    monkeypatch.setattr(fake_nodes.machines["n1"], "send_signal", lambda _: None)
    run_pause(fake_nodes, "n1")
    assert fake_nodes.phases == [
        FaultPhase.INSTALLED,
        FaultPhase.NO_EFFECT,
        FaultPhase.HEALED,
        FaultPhase.HEAL_CONFIRMED,
    ]


def test_pause_of_killed_node_takes_effect_once_node_is_up(fake_nodes: FaultFixture) -> None:
    fake_nodes.restart_on_call(5, "n2", "pause")
    run_pause(fake_nodes, "n2")
    assert fake_nodes.phases == SUCCESSFUL_PHASES


def test_node_is_resumed_if_its_pause_fails(fake_nodes: FaultFixture) -> None:
    fake_nodes.machines["n1"].inspection_error = HostError("no look today")
    run_pause(fake_nodes, "n1")
    assert fake_nodes.phases == [FaultPhase.INSTALLED, FaultPhase.FAILED]
    assert not fake_nodes.machines["n1"].paused


@pytest.mark.parametrize("excused", [True, False])
def test_exit_just_before_kill_is_a_crash_unless_disk_fault_excuses_it(fake_nodes, monkeypatch, excused):
    node, machine = fake_nodes.nodes["n1"], fake_nodes.machines["n1"]
    if excused:
        node.allow_exit("disk-1")

    def exit_first(_signal):
        machine._exit_status = 1

    def end_disk_fault_and_return_status(_seconds):
        node.forbid_exit("disk-1")
        return machine._exit_status

    monkeypatch.setattr(machine, "send_signal", exit_first)
    monkeypatch.setattr(machine, "await_exit", end_disk_fault_and_return_status)
    run_kill(fake_nodes, "n1")
    assert fake_nodes.died == ([] if excused else [node])
    assert (FaultPhase.TOOK_EFFECT in fake_nodes.phases) == excused
