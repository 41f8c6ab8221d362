"""Tests the data behind a report's timeline: the initial view, the embedded operations, leaders and outages."""

from __future__ import annotations

from pathlib import Path

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.counterexample import find_nonlinearizable_operation
from splitbrain.harness.reports.leader_history import list_claimed_leaderships
from splitbrain.harness.reports.node_outages import list_pauses
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.timeline import (
    TimelineInvariantMarker,
    build_timeline_data,
    select_operations_near_time,
)
from splitbrain.harness.util.units import MICROSECOND, MILLISECOND, SECOND
from tests.support.harness.run_file_edits import append_jsonl, read_jsonl, write_jsonl
from tests.support.harness.sample_run_folder import BROKEN_INVARIANT, write_broken_invariant_run, write_run_folder


def add_node_fault(folder: Path, family: str, nodes: list[str], start_ns: int, end_ns: int) -> None:
    common = {"fault": f"{family}-9", "family": family, "kind": family, "resolved": {"nodes": nodes}}
    lines = [
        {**common, "t": start_ns, "phase": FaultPhase.INSTALLED},
        {**common, "t": end_ns, "phase": FaultPhase.HEALED},
    ]
    append_jsonl(folder / "faults.jsonl", lines)


def test_timeline_of_an_invalid_history_opens_at_the_impossible_operation(violation_run: Path) -> None:
    data = build_timeline_data(read_run(violation_run))
    assert data.operations.label[data.impossible_op] == "read \N{RIGHTWARDS ARROW} 9001"
    assert data.initial_view[0] < data.operations.start[data.impossible_op] < data.initial_view[1] < data.end
    assert data.keys[data.violation_key] == "r77"
    assert len(data.core_ops) == 3
    assert data.broken_invariant is None


def test_timeline_of_a_broken_invariant_opens_shortly_before_it(tmp_path: Path) -> None:
    run = read_run(write_broken_invariant_run(tmp_path))
    data = build_timeline_data(run, story=tell_story(run))
    assert data.broken_invariant == TimelineInvariantMarker(8_500_000, "n2", BROKEN_INVARIANT)
    assert data.impossible_op == -1
    assert 0 < data.initial_view[0] < 8_500_000 < data.initial_view[1]


def test_timeline_of_a_pass_opens_on_the_whole_run(tmp_path: Path) -> None:
    data = build_timeline_data(read_run(write_run_folder(tmp_path, seconds=2)))
    assert data.initial_view == (0, data.end)
    assert data.impossible_op == -1
    assert data.broken_invariant is None


def test_long_history_embeds_the_operations_around_a_broken_invariant(tmp_path: Path) -> None:
    run = read_run(write_broken_invariant_run(tmp_path))
    data = build_timeline_data(run, max_operations=50, story=tell_story(run))
    assert data.complete_window[0] < 8_500_000 < data.complete_window[1]


def test_long_history_embeds_the_core_and_its_neighbours_and_counts_all_operations(violation_run: Path) -> None:
    run = read_run(violation_run)
    data = build_timeline_data(run, max_operations=300)
    assert not data.has_all_ops
    assert len(data.operations.start) <= 300
    assert len(data.core_ops) == 3
    start_us, end_us = data.complete_window
    in_window = [operation for operation in run.operations if start_us < operation.start_ns / MICROSECOND < end_us]
    assert len(in_window) > 250
    assert {operation.invocation.i for operation in in_window} <= set(data.operations.index)
    assert sum(data.histogram.ok + data.histogram.fail + data.histogram.info) == len(run.operations)


def test_core_operation_is_selected_even_if_it_is_far_from_the_focus(violation_run: Path) -> None:
    operations = read_run(violation_run).operations
    first, last = operations[0], operations[-1]
    on_key = [operation for operation in operations if operation.invocation.key == "r24"]
    selected, _ = select_operations_near_time(last.start_ns, operations, [first], on_key, limit=10)
    assert first in selected


def test_busy_violated_key_leaves_half_of_the_limit_for_the_nearest_operations(violation_run: Path) -> None:
    run = read_run(violation_run)
    for operation in run.operations:
        operation.invocation.key = "r77"
    data = build_timeline_data(run, max_operations=400)
    start_us, end_us = data.complete_window
    assert sum(start_us <= start <= end_us for start in data.operations.start) >= 200
    assert data.has_all_ops_of_key is False


def test_pause_ends_when_its_node_is_killed_and_skips_a_node_that_is_down(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path, violation=True)
    at_ns = find_nonlinearizable_operation(read_run(folder)).start_ns
    add_node_fault(folder, "pause", ["n1", "n2", "n4"], at_ns - 3 * SECOND, at_ns + SECOND)
    add_node_fault(folder, "kill", ["n2"], at_ns - 2 * SECOND, at_ns - SECOND)
    add_node_fault(folder, "power", ["n4"], at_ns - 4 * SECOND, at_ns - 2 * SECOND)
    pauses = {(pause.node, pause.start_ns, pause.end_ns) for pause in list_pauses(read_run(folder))}
    assert pauses == {("n1", at_ns - 3 * SECOND, at_ns + SECOND), ("n2", at_ns - 3 * SECOND, at_ns - 2 * SECOND)}


def test_power_cut_is_an_outage_and_ends_the_leadership(tmp_path: Path) -> None:
    folder = write_broken_invariant_run(tmp_path)
    lines = read_jsonl(folder / "faults.jsonl")
    for line in lines:
        if line["family"] == "kill":
            line["family"] = "power"
    write_jsonl(folder / "faults.jsonl", lines)
    data = build_timeline_data(read_run(folder))
    assert [(outage.node, outage.start) for outage in data.outages] == [("n5", 8_004_000)]
    assert {leadership.node: leadership.end for leadership in data.leaderships}["n5"] == 8_004_000


def test_claimed_leadership_lasts_until_the_node_steps_down_or_is_killed(violation_run: Path) -> None:
    leaderships = list_claimed_leaderships(read_run(violation_run))
    intervals_ns = {(claim.node, claim.term): (claim.start_ns, claim.end_ns) for claim in leaderships}
    assert intervals_ns["n3", 1] == (-350 * MILLISECOND, 6550 * MILLISECOND)
    assert intervals_ns["n5", 2] == (4600 * MILLISECOND, 8004 * MILLISECOND)
    assert intervals_ns["n2", 3] == (8500 * MILLISECOND, None)


def test_cluster_has_no_leader_between_a_leader_kill_and_the_next_election(violation_run: Path) -> None:
    leaders = build_timeline_data(read_run(violation_run)).current_leaders
    assert {leader.node: (leader.start, leader.end) for leader in leaders}["n5"] == (4_600_000, 8_004_000)
