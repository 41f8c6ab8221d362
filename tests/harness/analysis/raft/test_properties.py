"""The promises of consensus, each kept and broken by a history of a few operations."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.raft.consensus_properties import MINORITY_WRITE_RULE, evaluate_consensus_properties
from splitbrain.harness.analysis.raft.invariants import RaftCheck
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import NANOSECONDS, Fault, FaultProgress
from splitbrain.harness.config.plan import Plan

NODES = ("n1", "n2", "n3", "n4", "n5")
SECOND = NANOSECONDS
ALONE = [("n1", "n3"), ("n1", "n4"), ("n1", "n5"), ("n2", "n3"), ("n2", "n4"), ("n2", "n5")]
CUT = [*ALONE, *((b, a) for a, b in ALONE)]  # n1 and n2 from the others


def history(*operations: tuple[str, str, str, Any, float, float, str]) -> list[dict[str, Any]]:
    """(node, workload, f, value, from, until, type), one client each."""
    events = []
    for process, (node, workload, f, value, start, end, type_) in enumerate(operations):
        common = {"process": process, "workload": workload, "f": f, "key": "k", "node": node}
        events.append({**common, "type": "invoke", "t": start * SECOND, "value": None if f == "read" else value})
        events.append({**common, "type": type_, "t": end * SECOND, "value": value})
    return sorted(events, key=lambda event: event["t"])


def judged(
    events: list[dict[str, Any]],
    kind: str = "halves",
    further: tuple[Fault, ...] = (),
    broken: tuple[str, ...] = (),
    *,
    by_majority: bool = True,
    **final: Any,
) -> dict[str, bool | None]:
    """What is said of a run with a partition from 10 to 20 s."""
    cut = Fault("partition-1", "partition", kind, (), {"order": NODES}, 10 * SECOND, 20 * SECOND)
    steps = [("installed", 10), ("bitten", 11), ("healed", 21), ("heal-shown", 21)]
    observed = RunLog(
        plan=Plan(cluster="local"),
        schedule=(cut, *further),
        fault_types=("partition",),
        baseline_end_ns=SECOND,
        faults_end_ns=25 * SECOND,
        fault_steps=[FaultProgress("partition-1", phase, at * SECOND, {"edges": CUT}) for phase, at in steps],
        completed=True,
        history=events,
        **final,
    )
    findings = [Finding("violation", "invariant", rule, evidence="n1 and n2 differ") for rule in broken]
    found = RaftCheck("valid", 1, leaders=2, commits=3, findings=findings)
    return {
        each.name: each.holds for each in evaluate_consensus_properties(observed, found, requires_majority=by_majority)
    }


def test_a_run_in_which_all_is_well() -> None:
    events = history(
        ("n1", "append", "append", 1, 1, 2, "ok"),
        ("n1", "append", "append", 2, 12, 13, "fail"),
        ("n4", "append", "append", 3, 12, 13, "ok"),
        *((node, "append", "read", [1, 3], 22, 23, "ok") for node in NODES),
    )
    found = judged(events)
    assert found.pop("bounded-recovery") is None  # no node was down
    assert set(found.values()) == {True}


@pytest.mark.parametrize(
    "name, operations",
    [
        ("agreement", [("n1", "read", [1], 22), ("n2", "read", [1, 2], 22)]),
        ("validity", [("n1", "read", [1, 7], 22)]),
        ("durability", [("n1", "read", [1], 22)]),
        ("exactly-once", [("n1", "read", [1, 2, 2], 22)]),
    ],
)
def test_each_promise_is_broken_by_what_is_read(name: str, operations: list[tuple[str, str, Any, float]]) -> None:
    written = [("n3", "append", "append", value, value, value + 0.5, "ok") for value in (1, 2)]
    read = [(node, "append", f, value, start, start + 1, "ok") for node, f, value, start in operations]
    assert judged(history(*written, *read))[name] is False


@pytest.mark.parametrize(
    "node, start, end, kind, holds",
    [
        ("n1", 12, 13, "halves", False),
        ("n4", 12, 13, "halves", None),  # in the majority
        ("n1", 9, 12, "halves", None),  # asked before the cut was shown
        ("n1", 12, 20.5, "halves", None),  # perhaps it was healed by then
        ("n1", 12, 13, "one-way", None),  # who hears may still learn something
    ],
)
def test_an_update_is_acknowledged_without_a_majority(
    node: str, start: float, end: float, kind: str, holds: object
) -> None:
    events = history((node, "register", "write", 1, start, end, "ok"))
    assert judged(events, kind)[MINORITY_WRITE_RULE] is holds
    members = Fault("members-1", "members", "remove", ("one",), {"order": NODES}, 0, 1)
    assert judged(events, kind, (members,))[MINORITY_WRITE_RULE] is None  # it may be a majority now
    assert (
        judged(events, kind, by_majority=False)[MINORITY_WRITE_RULE] is None
    )  # a store with one primary for ever is right, too


def test_what_the_nodes_wrote_themselves_counts() -> None:
    found = judged([], broken=("log-matching", "state-machine-safety"))
    assert (found["terms-and-logs"], found["agreement"]) == (False, False)
    assert judged([])["termination"] is None


def test_a_follower_that_sends_its_clients_to_the_leader_is_not_silent() -> None:
    events = history(
        ("n2", "register", "write", 1, 12, 13, "info"),
        ("n1", "register", "write", 2, 22, 23, "ok"),
        ("n1", "register", "read", 2, 24, 25, "ok"),
    )
    assert judged(events, final_asked=1)["termination"] is True
    assert judged(events, final_asked=1, final_silent=[("register", "n2")])["termination"] is False


def test_a_node_that_was_asked_in_vain_after_the_faults_is_silent() -> None:
    events = history(("n1", "register", "write", 1, 22, 23, "ok"), ("n2", "register", "write", 2, 22, 24, "info"))
    assert judged(events)["termination"] is False


def test_what_was_still_open_at_the_end_may_have_been_read() -> None:
    """A run that ends where a rule is broken leaves operations open."""
    events = history(
        ("n1", "append", "append", 1, 1, 2, "ok"),
        ("n1", "append", "append", 7, 3, 24, "ok"),
        *((node, "append", "read", [1, 7], 22, 23, "ok") for node in NODES),
    )
    assert judged(events[:-1])["validity"] is True
