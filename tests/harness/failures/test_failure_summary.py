"""Tests that the summary of a failing simulated run is short, ordered, and contains the important events."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.failure_summary import (
    MAX_SUMMARY_LINES,
    simulate_and_record_events,
    simulate_and_summarize_failure,
    summarize_simulation,
)
from splitbrain.harness.faults.network.partition import describe_blocked_links
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.raftnode.messages import Limits
from splitbrain.workloads.scripted_load import PlannedOp

NODE_IDS = ("n1", "n2", "n3")
PLAN = Plan(cluster="sim", nodes=3, faults=("chaos",), workloads=("append",), seconds=3.0, concurrency=3)


def make_fault(
    name: str, fault_type: str, at: int | Trigger, *targets: str, kind: str = "", **parameters: Any
) -> Fault:
    until = Trigger(on="installed", after=500 * MILLISECOND)
    return Fault(name, fault_type, kind or fault_type, targets, {"order": NODE_IDS, **parameters}, at, until)


def make_append(at: int, worker: int, value: int) -> PlannedOp:
    return PlannedOp(at * MILLISECOND, worker, "append", "append", "a1", value, 1000, 500)


LOST_VOTE_SCENARIO = Scenario(
    msgspec.structs.replace(PLAN, build="bug:vote-not-persisted", seed=12),
    Conditions(),
    (make_fault("kill-1", "kill", 200 * MILLISECOND, "one"),),
    (make_append(0, 0, 5), make_append(50, 1, 6)),
)


def test_summary_lists_the_election_operations_fault_and_violation() -> None:
    lines = simulate_and_summarize_failure(LOST_VOTE_SCENARIO)
    assert len(lines) <= MAX_SUMMARY_LINES
    assert "n3 is elected in term 1" in lines[:3]
    assert any("to append 5 to a1" in line for line in lines)
    assert lines[-2] == "n1 is killed"
    assert lines[-1] == "promise-kept: n1 voted for n3 in term 1, and restarts with no vote"


def test_passing_run_has_no_summary() -> None:
    correct_scenario = msgspec.structs.replace(
        LOST_VOTE_SCENARIO, plan=msgspec.structs.replace(LOST_VOTE_SCENARIO.plan, build="current")
    )
    assert simulate(correct_scenario).failure is None
    assert simulate_and_summarize_failure(correct_scenario) == ()


def test_recording_events_does_not_change_the_trace() -> None:
    assert (
        simulate_and_record_events(LOST_VOTE_SCENARIO).run.log.ending.trace_hash
        == simulate(LOST_VOTE_SCENARIO).log.ending.trace_hash
    )


def test_summary_of_a_long_run_keeps_the_faults_and_the_violation() -> None:
    operations = tuple(make_append(20 * number, number % 3, number) for number in range(100))
    faults = (
        make_fault("cut-1", "partition", 300 * MILLISECOND, "leader", kind="isolate-leader"),
        make_fault("kill-1", "kill", 2_200 * MILLISECOND, "all"),
    )
    plan = msgspec.structs.replace(LOST_VOTE_SCENARIO.plan, seed=5, seconds=4.0)
    fast_elections = Conditions(limits=Limits(election_min=150 * MILLISECOND, election_max=300 * MILLISECOND))
    simulation = simulate_and_record_events(Scenario(plan, fast_elections, faults, operations))
    lines = summarize_simulation(faults, simulation)
    assert len(simulation.events) > 200
    assert len(lines) <= MAX_SUMMARY_LINES
    assert any("cut off from" in line for line in lines)
    assert any("are killed" in line for line in lines)
    assert lines[-1].startswith("promise-kept: ")


@pytest.mark.parametrize(
    "edges, description",
    [
        ([("n1", "n2"), ("n1", "n3"), ("n2", "n1"), ("n3", "n1")], "n1 is cut off from n2 and n3"),
        ([("n1", "n2"), ("n2", "n1")], "n1 is cut off from n2"),
        ([("n1", "n2"), ("n1", "n3")], "n2 and n3 no longer hear n1"),
        ([("n2", "n1"), ("n3", "n1")], "n1 no longer hears n2 and n3"),
        (
            [("n1", "n2"), ("n2", "n3"), ("n3", "n1")],
            "n1 no longer hears n3; n2 no longer hears n1; n3 no longer hears n2",
        ),
    ],
)
def test_partition_is_described_by_its_blocked_directions(edges: list[tuple[str, str]], description: str) -> None:
    assert describe_blocked_links(edges) == description
