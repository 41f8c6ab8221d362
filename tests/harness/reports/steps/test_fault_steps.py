"""Tests that recorded faults are taken apart into their steps, and that no paused or dead node counts as leader."""

from unittest.mock import Mock

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.scenario_scripting_api import Script
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.reports.leader_history import list_claimed_leaderships, list_current_leader_over_time
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.util.units import SECOND
from tests.support.harness.recorded_faults import crash, make_fault, make_run, node_fault, step

NODES = ("n1", "n2", "n3")


@pytest.mark.parametrize(
    "action, arguments, effect, nodes, link_count",
    [
        ("kill", ("n1", "n3"), Effect.KILL, ("n1", "n3"), 0),
        ("cut_power", NODES, Effect.POWER_CUT, NODES, 0),
        ("pause", ("n2",), Effect.PAUSE, ("n2",), 0),
        ("isolate", ("n2",), Effect.CUT_OFF, ("n2",), 4),
        ("block_outgoing", ("n2",), Effect.CUT_OFF, ("n2",), 2),
        ("block_incoming", ("n2",), Effect.CUT_OFF, ("n2",), 2),
        ("block_link_between", ("n1", "n2"), Effect.CUT_OFF, ("n1", "n2"), 2),
        ("hold_messages", ([("n1", "n3"), ("n2", "n3")],), Effect.CUT_OFF, ("n3",), 2),
        ("hold_connection", ("n1", "n2"), Effect.BAD_LINKS, ("n1", "n2"), 1),
        ("delay_messages", ([("n1", "n2"), ("n1", "n3")], 0.1), Effect.BAD_LINKS, ("n1",), 2),
        ("slow_down_links", (), Effect.BAD_LINKS, NODES, 6),
        ("stop_clock", ("n1",), Effect.CLOCK, ("n1",), 0),
        ("set_wall_clock_back", ("n1", 5), Effect.CLOCK, ("n1",), 0),
    ],
)
def test_lines_of_a_script_without_typed_steps_are_read_back(action, arguments, effect, nodes, link_count):
    controls = Mock(failover_seconds=[1.0], **{"now_seconds.return_value": 0})
    script = Script(Fault("f", "compound", "handover", (), {"order": NODES}, 0, 1), controls, NODES)
    script.record_line("n1 leads")
    getattr(script, action)(*arguments)
    controls.now_seconds.return_value = 2
    script.undo_all()
    fault = make_fault("compound", {}, (FaultPhase.INSTALLED, 1, {}), (FaultPhase.HEALED, 9, {"steps": script.lines}))
    (found,) = list_fault_steps(make_run(fault))
    assert (found.effect, found.nodes, len(found.links)) == (effect, nodes, link_count)
    assert (found.start_ns, found.end_ns) == (SECOND, 3 * SECOND)


def test_unfinished_script_has_its_steps_and_each_power_cut_its_own_losses():
    records = []
    for seconds, paths in (1, []), (3, ["wal"]):
        records += [
            step(seconds, line="cut the power of n1"),
            step(seconds + 1, lost={"n1": {"paths": paths}}),
            step(seconds + 1, line="started n1"),
        ]
    steps = list_fault_steps(make_run(make_fault("compound", {}, *records)))
    assert [found.lost_files for found in steps] == [{"n1": []}, {"n1": ["wal"]}]


def test_power_cut_of_a_script_has_the_times_of_its_kill_and_start():
    kill, start = step(1, action="killed", nodes=NODES), step(2, action="started", nodes=NODES)
    fault = make_fault("compound", {}, kill, start, step(2.1, line="cut the power of all nodes and started them"))
    (found,) = list_fault_steps(make_run(fault))
    assert (found.effect, found.start_ns, found.end_ns) == (Effect.POWER_CUT, SECOND, 2 * SECOND)


def test_crash_is_told_apart_from_the_kills_around_it():
    steps = list_fault_steps(make_run(crash("n2", 3, lost=["snap"], kills=[("n2", 1), ("n1", 5)])))
    assert [(found.text, found.lost_files) for found in steps] == [
        ("n2 was killed", {}),
        ("n2 lost power before syncing `log` while it was restarting", {"n2": ["snap"]}),
        ("n1 was killed", {}),
    ]


def test_fault_without_effect_has_no_step():
    fault = make_fault("disk", {"nodes": ["n1"]}, (FaultPhase.INSTALLED, 1, {}), (FaultPhase.NO_EFFECT, 2, {}))
    assert list_fault_steps(make_run(fault)) == []


@pytest.mark.parametrize("reaction, count", [("the node did not start", 0), ("the node runs, and the damage stays", 1)])
def test_damage_counts_only_if_the_node_ran_with_it(reaction, count):
    fault = node_fault("rot", ["n1"], 1, 2, file="wal")
    fault.phases[-1].evidence["reaction"] = reaction
    assert [found.effect for found in list_fault_steps(make_run(fault))] == [Effect.KILL, *[Effect.DAMAGE] * count]


@pytest.mark.parametrize("list_leaders", [list_claimed_leaderships, list_current_leader_over_time])
@pytest.mark.parametrize(
    "fault, expected",
    [
        (node_fault("pause", ["n1"], 2, 3), [(SECOND, 2 * SECOND), (3 * SECOND, None)]),
        (node_fault("disk", ["n1"], 2, 3, failed_syncs={"n1": 1}), [(SECOND, 3 * SECOND)]),
        (node_fault("kill", ["n1"], 0.99, 3), []),
    ],
)
def test_paused_or_dead_node_does_not_lead(list_leaders, fault, expected):
    run = make_run(fault)
    run.cluster_events.append({"t": SECOND, "node": "n1", "kind": "leader-elected", "term": 1})
    assert [(leader.start_ns, leader.end_ns) for leader in list_leaders(run)] == expected


def test_pause_that_waited_for_its_node_does_not_begin_with_its_request():
    pause = make_fault("pause", {"nodes": ["n1"]}, (FaultPhase.REQUESTED, 1, {}), (FaultPhase.INSTALLED, 3, {}))
    assert [each.start_ns / SECOND for each in list_fault_steps(make_run(pause))] == [2.9]
