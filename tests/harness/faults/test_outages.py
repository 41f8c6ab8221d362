"""Kills and pauses of nodes that are down, die by themselves or cannot be looked at; the machines are played here."""

from __future__ import annotations

import signal
import threading

import pytest

from splitbrain.harness.faults.bitrot import Flipped
from splitbrain.harness.faults.lifecycle import FaultLifecycle
from splitbrain.harness.faults.slow_process import LEAST_STOPS
from splitbrain.harness.util.errors import HostError
from tests.support.harness.fault_fixture import KILLED, FakeMachine, FaultFixture

WHOLE = ["installed", "bitten", "healed", "heal-shown"]


def strike(stage: FaultFixture, *nodes: str) -> None:
    stage.run_fault("kill", nodes)


def stop(stage: FaultFixture, *nodes: str) -> None:
    stage.run_fault("pause", nodes)


def test_a_kill_on_the_stage_bites_and_heals(stage: FaultFixture) -> None:
    strike(stage, "n1", "n2")
    assert stage.phases == WHOLE
    assert stage.progress[1][1] == {
        "wait_status": dict.fromkeys(["n1", "n2"], "killed by signal 9"),
        "pids": {"n1": 1, "n2": 1},
    }
    assert stage.progress[-1][1] == {"pids_before": {"n1": 1, "n2": 1}, "pids_answering": {"n1": 2, "n2": 2}}


def test_nodes_that_were_killed_together_start_together(stage: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy engine takes seconds for each container, and other faults need the nodes meanwhile."""
    all_start = threading.Barrier(2, timeout=10)
    start = FakeMachine.start

    def started(machine: FakeMachine) -> None:
        all_start.wait()
        start(machine)

    monkeypatch.setattr(FakeMachine, "start", started)
    strike(stage, "n1", "n2")
    assert stage.phases == WHOLE


def test_a_store_without_leaders_restarts_in_turn_where_each_new_leader_would_be_killed(stage: FaultFixture) -> None:
    stage.resolved["leader"] = ""
    stage.run_fault("restart:succession", ["n1", "n2"], order=["n1", "n2"])
    assert dict(stage.progress)["bitten"] == {"deaths": {"n1": 1}}


def test_where_the_leader_is_down_its_successors_are_awaited_and_killed(stage: FaultFixture) -> None:
    stage.resolved["stands_in_for_leader"] = "n2"
    stage.run_fault("restart:succession", ["n1", "n2"], order=["n1", "n2"])
    assert "bitten" not in stage.phases, "nobody was elected"


def test_a_node_is_slow_though_it_stops_a_moment_after_each_signal(
    stage: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    turns, rests = iter([False] * LEAST_STOPS + [True]), list[int]()
    monkeypatch.setattr(FaultLifecycle, "wait_for_end", lambda *_: next(turns))
    monkeypatch.setattr(FaultLifecycle, "rest", staticmethod(rests.append))
    monkeypatch.setattr(stage.machines["n1"], "stopped", lambda: bool(rests))
    stage.run_fault("slow", ["n1"], turn_ns=1)
    assert dict(stage.progress)["bitten"] == {"stops": {"n1": LEAST_STOPS}}


def test_a_kill_bites_only_who_runs(stage: FaultFixture) -> None:
    """A machine tells the exit status of a process also if it ended long ago."""
    stage.shorten_timeouts()
    stage.nodes["n2"].kill()
    strike(stage, "n2")
    assert stage.progress == [
        ("not-bitten", {"were_down": ["n2"]}),
        ("failed", {"reason": "all of its nodes were down until its end"}),
    ]
    assert stage.nodes["n2"].is_down, "who did not kill it does not start it"


def test_a_kill_of_which_one_node_was_down_has_not_bitten_and_starts_the_other_again(stage: FaultFixture) -> None:
    stage.shorten_timeouts()
    stage.nodes["n2"].kill()
    strike(stage, "n1", "n2")
    assert stage.phases == ["installed", "not-bitten", "healed", "heal-shown"]
    assert stage.progress[1][1] == {"exit_status": {"n1": KILLED}, "were_down": ["n2"]}
    assert not stage.nodes["n1"].is_down


def test_a_kill_of_a_node_that_another_fault_holds_down_waits_for_a_process_to_kill(stage: FaultFixture) -> None:
    """Else the exit status of the earlier kill would be taken for that of the later one."""
    stage.restart_on_call(5, "n2", "kill_running")
    strike(stage, "n2")
    assert stage.phases == WHOLE
    assert stage.progress[1][1]["pids"] == {"n2": 2}


def test_a_kill_that_finds_a_node_dead_has_not_bitten(stage: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    node = stage.nodes["n1"]
    real_kill = node.kill

    def too_late() -> None:
        node.runtime.send_signal(signal.SIGTERM)
        real_kill()

    monkeypatch.setattr(node, "kill", too_late)
    strike(stage, "n1")
    assert stage.phases == ["installed", "not-bitten", "healed", "heal-shown"]
    assert stage.died == [node]


def test_a_kill_after_which_the_store_accepts_connections_has_not_bitten(stage: FaultFixture) -> None:
    """Its exit status alone would say so, but somebody else had started the store."""
    stage.machines["n1"].has_escaped = True
    strike(stage, "n1", "n2")
    assert stage.phases == ["installed", "not-bitten", "healed", "heal-shown"]
    assert stage.progress[1][1]["reason"].startswith("n1 still accepted connections: ")


def test_a_node_whose_kill_fails_is_started_again(stage: FaultFixture) -> None:
    stage.machines["n1"].inspection_error = HostError("no exit today")
    strike(stage, "n1")
    assert stage.phases == ["installed", "failed"]
    assert not stage.nodes["n1"].is_down


def test_a_pause_on_the_stage_bites_and_heals(stage: FaultFixture) -> None:
    stop(stage, "n1")
    assert stage.phases == WHOLE
    assert (stage.progress[1][1], stage.progress[-1][1]) == ({"state": {"n1": "T"}}, {"answering": ["n1"]})


def test_a_pause_that_stops_nobody_has_not_bitten(stage: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    stage.shorten_timeouts()
    monkeypatch.setattr(stage.machines["n1"], "send", lambda _: None)
    stop(stage, "n1")
    assert stage.phases == ["installed", "not-bitten", "healed", "heal-shown"]


def test_a_pause_of_a_node_that_a_kill_holds_down_bites_once_it_is_up(stage: FaultFixture) -> None:
    stage.restart_on_call(5, "n2", "pause")
    stop(stage, "n2")
    assert stage.phases == WHOLE


def test_a_node_whose_pause_fails_goes_on(stage: FaultFixture) -> None:
    stage.machines["n1"].inspection_error = HostError("no look today")
    stop(stage, "n1")
    assert stage.phases == ["installed", "failed"]
    assert not stage.machines["n1"].paused


@pytest.mark.parametrize("excused", [True, False])
def test_an_exit_just_before_a_kill_is_a_crash_unless_a_disk_fault_excuses_it(stage, monkeypatch, excused):
    node, machine = stage.nodes["n1"], stage.machines["n1"]
    if excused:
        node.allow_exit("disk-1")

    def exit_first(_signal):
        machine._code = 1

    def end_of_the_disk_fault(_seconds):
        node.forbid_exit("disk-1")
        return machine._code

    monkeypatch.setattr(machine, "send", exit_first)
    monkeypatch.setattr(machine, "await_exit", end_of_the_disk_fault)
    strike(stage, "n1")
    assert stage.died == ([] if excused else [node])
    assert ("bitten" in stage.phases) == excused


def test_a_flipped_bit_is_restored_unless_the_store_has_rewritten_the_file(tmp_path):
    path, original = tmp_path / "log", bytes(range(1, 256)) * 20
    path.write_bytes(original)
    flipped = Flipped.in_folder(tmp_path, 0.3)
    flipped.flip()
    assert path.read_bytes() != original
    flipped.restore()
    assert path.read_bytes() == original
    flipped.flip()
    path.write_bytes(original)  # the store has repaired it from a replica
    flipped.restore()
    assert path.read_bytes() == original
