"""Stories of simulated runs: in order, in few lines, the same for the same run, and with what matters in them."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.failure_summary import (
    MOST_LINES,
    simulate_with_events,
    summarize_scenario,
    summarize_simulation,
)
from splitbrain.harness.faults.partition import describe_blocked_links
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.run import simulate
from splitbrain.raftnode.messages import Limits
from splitbrain.workloads.scripted import PlannedOp

IDS = ("n1", "n2", "n3")
MILLISECOND = 1_000_000
PLAN = Plan(cluster="sim", nodes=3, faults=("chaos",), workloads=("append",), seconds=3.0, concurrency=3)


def fault(name: str, family: str, at: int | Trigger, *targets: str, kind: str = "", **parameters: Any) -> Fault:
    until = Trigger(on="installed", after=500 * MILLISECOND)
    return Fault(name, family, kind or family, targets, {"order": IDS, **parameters}, at, until)


def append(at: int, worker: int, value: int) -> PlannedOp:
    return PlannedOp(at * MILLISECOND, worker, "append", "append", "a1", value, 1000, 500)


KILLED = Scenario(
    msgspec.structs.replace(PLAN, build="bug:vote-not-persisted", seed=12),
    Conditions(),
    (fault("kill-1", "kill", 200 * MILLISECOND, "one"),),
    (append(0, 0, 5), append(50, 1, 6)),
)


def test_a_story_tells_what_was_asked_what_broke_and_which_promise_fell() -> None:
    """A scenario reads as a story: n1 is elected in term 2; n1 appends X; n1 is cut from n2 and n3; ..."""
    lines = summarize_scenario(KILLED)
    assert len(lines) <= MOST_LINES
    assert "n3 is elected in term 1" in lines[:3]
    assert any("to append 5 to a1" in line for line in lines)
    assert lines[-2] == "n1 is killed"
    assert lines[-1] == "promise-kept: n1 has given its vote of term 1 to n3, and comes back with none given"


def test_the_right_node_has_no_story() -> None:
    right = msgspec.structs.replace(KILLED, plan=msgspec.structs.replace(KILLED.plan, build="current"))
    assert simulate(right).failure is None
    assert summarize_scenario(right) == ()


def test_looking_on_does_not_change_what_happens() -> None:
    assert simulate_with_events(KILLED).simulated.log.trace_hash == simulate(KILLED).log.trace_hash


def test_what_matters_less_is_left_out_of_a_long_run() -> None:
    """A hundred operations and two elections before the kill: the faults and the end are told all the same."""
    many = tuple(append(20 * number, number % 3, number) for number in range(100))
    cuts = (
        fault("cut-1", "partition", 300 * MILLISECOND, "leader", kind="isolate-leader"),
        fault("kill-1", "kill", 2_200 * MILLISECOND, "all"),
    )
    plan = msgspec.structs.replace(KILLED.plan, seed=5, seconds=4.0)
    quick = Conditions(limits=Limits(election_min=150 * MILLISECOND, election_max=300 * MILLISECOND))
    told = simulate_with_events(Scenario(plan, quick, cuts, many))
    lines = summarize_simulation(cuts, told)
    assert len(told.events) > 200
    assert len(lines) <= MOST_LINES
    assert any("cut off from" in line for line in lines)
    assert any("are killed" in line for line in lines)
    assert lines[-1].startswith("promise-kept: ")


@pytest.mark.parametrize(
    "edges, words",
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
def test_a_cut_is_told_by_who_no_longer_hears_whom(edges: list[tuple[str, str]], words: str) -> None:
    assert describe_blocked_links(edges) == words
