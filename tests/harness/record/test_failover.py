"""Tests whether a fault has removed the leader, and whether another node took over meanwhile."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.targets import list_links_between_node_groups
from splitbrain.harness.record.failover import LeaderAbsence, find_leader_isolation_period
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import (
    Faults,
    Nodes,
    Times,
)

NODES = ("n1", "n2", "n3")
FAILOVER_CRITERION = "leaders replaced while they slept or were cut off"


def make_run_log(
    family: str, kind: str, resolved: dict[str, Any], elections: list[tuple[int, str, int]], **plan: Any
) -> RunLog:
    """Returns the log of a three-node run with one fault from time 10 to 20. The first leader is n1."""
    fault = Fault("f", family, kind, ("leader",), {"order": NODES}, 10, 20)
    return RunLog(
        plan=Plan(nodes=3, faults=(family,), **plan),
        schedule=(fault,),
        times=Times(baseline_end_ns=5, faults_end_ns=30),
        faults=Faults(steps=[FaultProgress("f", "installed", 10, resolved), FaultProgress("f", "healed", 20)]),
        nodes=Nodes(elections=[(0, "n1", 1), *elections]),
    )


ISOLATED = {"edges": list_links_between_node_groups(["n1"], ["n2", "n3"])}


@pytest.mark.parametrize(
    "family, kind, resolved, elections, expected",
    [
        ("pause", "pause", {"nodes": ["n1"]}, [(12, "n2", 2)], LeaderAbsence(10, 12)),
        ("pause", "pause", {"nodes": ["n1"]}, [(22, "n2", 2)], LeaderAbsence(10, None)),  # n1 had resumed by then.
        ("pause", "pause", {"nodes": ["n1"]}, [(12, "n1", 2)], LeaderAbsence(10, None)),  # n1 was elected again.
        ("pause", "pause", {"nodes": ["n2"]}, [(12, "n2", 2)], None),  # The leader was not paused.
        ("pause", "pause", {"nodes": ["n1", "n2"]}, [], None),  # A single node cannot elect a leader.
        ("partition", "isolate-leader", ISOLATED, [(12, "n3", 2)], LeaderAbsence(10, 12)),
        ("partition", "isolate-leader", ISOLATED, [], LeaderAbsence(10, None)),
        ("partition", "leader-unheard", {"edges": [("n1", "n2"), ("n1", "n3")]}, [], LeaderAbsence(10, None)),
        ("partition", "leader-hears-not", {"edges": [("n2", "n1"), ("n3", "n1")]}, [], None),
        ("partition", "leaders-apart", {"edges": list_links_between_node_groups(["n1"], ["n2"])}, [], None),
        ("partition", "clients-cut", ISOLATED, [], None),
        ("kill", "kill", {"nodes": ["n1"]}, [(12, "n2", 2)], LeaderAbsence(10, 12)),
    ],
)
def test_leader_is_absent_only_if_a_majority_can_replace_it(
    family: str,
    kind: str,
    resolved: dict[str, Any],
    elections: list[tuple[int, str, int]],
    expected: LeaderAbsence | None,
) -> None:
    log = make_run_log(family, kind, resolved, elections)
    assert find_leader_isolation_period(log.schedule[0], log) == expected


@pytest.mark.parametrize("elections, met", [([], False), ([(12, "n2", 2)], True), ([(21, "n2", 2)], False)])
def test_pass_requires_that_an_isolated_leader_was_replaced_during_the_fault(
    elections: list[tuple[int, str, int]], *, met: bool
) -> None:
    """A pause that is shorter than a failover cannot harm a store, whatever an old leader does when it resumes."""
    (criterion,) = [
        criterion
        for criterion in evaluate_pass_criteria(make_run_log("pause", "pause", {"nodes": ["n1"]}, elections))
        if criterion.name == FAILOVER_CRITERION
    ]
    assert criterion.met == met
    assert met or "remove `is_leader`" in criterion.advice


def test_leaderless_store_has_no_failover_criterion() -> None:
    log = make_run_log("pause", "pause", {"nodes": ["n1"]}, [], has_leader=False)
    assert FAILOVER_CRITERION not in {criterion.name for criterion in evaluate_pass_criteria(log)}
