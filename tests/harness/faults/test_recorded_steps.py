"""Tests that no step of a fault is missing, late, or milder than what the fault did."""

import signal
from unittest.mock import Mock

import pytest

from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_point_coverage import NodePhase
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.process import clock
from splitbrain.harness.faults.process.kill import kill_and_record_nodes, start_killed_nodes
from splitbrain.harness.faults.recording.decoder import decode_steps
from splitbrain.harness.faults.recording.recorder import StepRecorder
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.units import SECOND
from tests.support.harness.recorded_faults import make_fault

NODES = ("n1", "n2", "n3")


def test_kill_is_a_step_although_another_target_stays_down(fake_nodes):
    fake_nodes.shorten_timeouts()
    fake_nodes.nodes["n2"].kill()
    fake_nodes.run_fault("kill", ["n1", "n2"])
    assert [(step.text, step.is_graceful) for step in fake_nodes.steps] == [("n1 was killed", False)]


def test_staggered_kill_starts_with_its_first_node(fake_nodes):
    fake_nodes.run_fault("kill", ["n1", "n2"], stagger_ns=SECOND // 50)
    (step,) = fake_nodes.steps
    assert step.start_ns <= fake_nodes.recorded.start_ns - SECOND // 50


@pytest.mark.parametrize("obeys, expected", [(True, [True]), (False, [True, False])])
def test_stop_is_graceful_until_the_node_has_to_be_killed(fake_nodes, obeys, expected):
    machine = fake_nodes.machines["n1"]
    send = machine.send_signal
    machine.send_signal = lambda number: (obeys or number != signal.SIGTERM) and send(number)
    fake_nodes.run_fault("stop", ["n1"], grace_ns=0)
    assert [step.is_graceful for step in fake_nodes.steps if step.end_ns] == expected


@pytest.mark.usefixtures("mock_disks")
def test_disk_fault_ends_with_a_power_cut_even_if_no_sync_failed(fake_nodes):
    fake_nodes.shorten_timeouts()
    fake_nodes.run_fault("disk:full", ["n1"])
    assert [step.effect for step in fake_nodes.steps] == [Effect.POWER_CUT]


def test_node_that_a_fault_has_not_started_again_stays_down(fake_nodes):
    lifecycle = fake_nodes.make_lifecycle(Fault("f", "compound", "relapse", (), {}, 0, 1))
    start_killed_nodes(lifecycle, kill_and_record_nodes(lifecycle, list(fake_nodes.nodes.values()))[:1])
    assert {step.text: step.end_ns is None for step in fake_nodes.steps} == {
        "n1 was killed": False,
        "n2 was killed": True,
    }


@pytest.mark.parametrize("fault_type, kind", [("restart", "rolling"), ("version", "upgrade")])
def test_simulated_rolling_fault_has_a_kill_for_each_node(fault_type, kind):
    fault = Fault("f", fault_type, kind, ("all",), {"order": NODES, "lives_ns": [1]}, 2 * SECOND, 4 * SECOND)
    plan = Plan(cluster="sim", nodes=3, faults=(fault_type,), scheduled_faults=(fault,), seconds=6.0, rate=40.0)
    steps = list_logged_steps(simulate(generate_scenario(plan)).log)
    assert [(step.effect, step.nodes) for step in steps if step.end_ns] == [(Effect.KILL, (node,)) for node in NODES]


def test_unconfirmed_change_of_members_is_a_step_from_its_request():
    records = (FaultPhase.REQUESTED, 1, {}), (FaultPhase.INSTALLED, 2, {"mechanism": ""}), (FaultPhase.NO_EFFECT, 9, {})
    (step,) = decode_steps([make_fault("members", {"nodes": ["n1"]}, *records)])
    assert (step.effect, step.start_ns) == (Effect.ADMIN, SECOND)


def test_crash_after_which_the_cluster_never_started_is_a_step():
    parameters = {"phase": NodePhase.FIRST_START, "method": "kill before", "point": "sync log"}
    log = create_empty_run_log(Plan(nodes=1), (Fault("f", "crash", "kill", ("one",), parameters, 0, 1),))
    log.faults.steps.append(FaultProgress("f", FaultPhase.TOOK_EFFECT, 0, {"nodes": ["n1"]}, {"point": "sync log"}))
    assert [(step.effect, step.crash_point) for step in list_logged_steps(log)] == [(Effect.KILL, "sync log")]


def test_clock_fault_states_the_shift_of_both_clocks(fake_nodes, monkeypatch):
    monkeypatch.setattr(clock, "call_on_each_process_clock", lambda node, _operation: {node.pid: 0})
    monkeypatch.setattr(clock, "_read_monotonic_offset_ns", Mock(side_effect=[-SECOND, 0]))
    fake_nodes.run_fault("clock:freeze", ["n1"], rate_ppm=clock.FROZEN_RATE_PPM, wall_ns=60 * SECOND)
    shift = "wall clock 60 s ahead; monotonic clock stands still"
    assert dict(fake_nodes.progress)[FaultPhase.TOOK_EFFECT]["shift"] == shift
    assert shift in fake_nodes.steps[0].text


def test_a_hold_ends_when_another_takes_its_place():
    records = []
    steps = StepRecorder(lambda: 0, records.append)
    first, second = (steps.begin_anew(Effect.SLOWDOWN, ["n1"], "the disk of n1 was held") for _ in range(2))
    steps.end(second)
    steps.end(first)
    assert [record.get("undoes") for record in records] == [None, first.step, None, second.step]
