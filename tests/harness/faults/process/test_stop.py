"""Tests the fault `stop`: SIGTERM, SIGKILL after the grace period, and the restart."""

from __future__ import annotations

import signal
import time

import pytest

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from tests.support.harness.fault_fixture import FakeMachine, FaultFixture

COMPLETE_LIFECYCLE = [FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT, FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED]


def react_to_sigterm(machine: FakeMachine, exit_status: int | None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets a fake node exit with this status after SIGTERM, or ignore the signal if the status is None."""
    send_signal = machine.send_signal

    def handle_signal(number: signal.Signals) -> None:
        if number is signal.SIGTERM:
            monkeypatch.setattr(machine, "_exit_status", exit_status)
        else:
            send_signal(number)

    monkeypatch.setattr(machine, "send_signal", handle_signal)


@pytest.mark.parametrize("exit_status", [0, 1, -signal.SIGTERM])
def test_node_that_exits_after_sigterm_is_restarted_and_not_blamed(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch, exit_status: int
) -> None:
    react_to_sigterm(fake_nodes.machines["n1"], exit_status, monkeypatch)
    fake_nodes.run_fault("stop", ["n1"])
    assert fake_nodes.phases == COMPLETE_LIFECYCLE
    evidence = dict(fake_nodes.progress)[FaultPhase.TOOK_EFFECT]
    assert evidence["exit_status"] == {"n1": exit_status}
    assert "sigkill" not in evidence
    assert [node.start_count for node in fake_nodes.nodes.values()] == [2, 1]
    assert fake_nodes.died == []


def test_time_to_send_the_signal_is_recorded_without_the_wait_for_the_node(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a fake clock, another fault holds the node for a day, and sending SIGTERM then takes an hour."""
    node, machine = fake_nodes.nodes["n1"], fake_nodes.machines["n1"]
    request_shutdown, send_signal, read_clock = node.request_shutdown, machine.send_signal, time.monotonic
    delays_hours = []

    def request_shutdown_after_waiting() -> int:
        delays_hours.append(24)
        return request_shutdown()

    def send_signal_slowly(number: signal.Signals) -> None:
        if number is signal.SIGTERM:
            delays_hours.append(1)
        send_signal(number)

    with monkeypatch.context() as patch:
        patch.setattr(node, "request_shutdown", request_shutdown_after_waiting)
        patch.setattr(machine, "send_signal", send_signal_slowly)
        patch.setattr(time, "monotonic", lambda: read_clock() + 3600 * sum(delays_hours))
        fake_nodes.run_fault("stop", ["n1"])
    assert dict(fake_nodes.progress)[FaultPhase.INSTALLED]["signal_seconds"] // 3600 == 1


def test_only_the_node_that_ignores_sigterm_is_killed(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    react_to_sigterm(fake_nodes.machines["n2"], None, monkeypatch)
    fake_nodes.run_fault("stop", ["n1", "n2"], grace_ns=50_000_000)
    assert fake_nodes.phases == COMPLETE_LIFECYCLE
    evidence = dict(fake_nodes.progress)[FaultPhase.TOOK_EFFECT]
    assert evidence["exit_status"] == {"n1": -signal.SIGTERM, "n2": -signal.SIGKILL}
    assert evidence["sigkill"] == "n2 had not exited 0.05 s after SIGTERM"


def test_crash_during_the_shutdown_is_reported(fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    react_to_sigterm(fake_nodes.machines["n1"], -signal.SIGSEGV, monkeypatch)
    fake_nodes.run_fault("stop", ["n1"])
    assert fake_nodes.died == [fake_nodes.nodes["n1"]]


def test_stop_has_no_effect_if_the_port_stays_open(fake_nodes: FaultFixture) -> None:
    fake_nodes.machines["n1"].has_escaped = True
    fake_nodes.run_fault("stop", ["n1"])
    assert "n1 still accepted connections" in dict(fake_nodes.progress)[FaultPhase.NO_EFFECT]["reason"]


def test_node_that_another_fault_keeps_down_is_not_started(fake_nodes: FaultFixture) -> None:
    fake_nodes.shorten_timeouts()
    fake_nodes.nodes["n1"].kill()
    fake_nodes.run_fault("stop", ["n1"])
    assert fake_nodes.phases == [FaultPhase.NO_EFFECT, FaultPhase.FAILED]
    assert fake_nodes.nodes["n1"].is_down
