"""Faults that keep a leader away, and who led meanwhile."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.harness.analysis.failover import LeaderAbsence, leader_absence
from splitbrain.harness.analysis.pass_criteria import evaluate_pass_criteria
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.targets import edges_between

NODES = ("n1", "n2", "n3")
ASKED = "leaders replaced while they slept or were cut off"


def log_of(
    family: str, kind: str, resolved: dict[str, Any], elections: list[tuple[int, str, int]], **plan: Any
) -> RunLog:
    """A run of three nodes with one fault from 10 to 20; n1 led before it."""
    fault = Fault("f", family, kind, ("leader",), {"order": NODES}, 10, 20)
    return RunLog(
        plan=Plan(nodes=3, faults=(family,), **plan),
        schedule=(fault,),
        baseline_end_ns=5,
        faults_end_ns=30,
        fault_steps=[FaultProgress("f", "installed", 10, resolved), FaultProgress("f", "healed", 20)],
        elections=[(0, "n1", 1), *elections],
    )


ISOLATED = {"edges": edges_between(["n1"], ["n2", "n3"])}


@pytest.mark.parametrize(
    "family, kind, resolved, elections, expected",
    [
        ("pause", "pause", {"nodes": ["n1"]}, [(12, "n2", 2)], LeaderAbsence(10, 12)),
        ("pause", "pause", {"nodes": ["n1"]}, [(22, "n2", 2)], LeaderAbsence(10, None)),  # it was awake again
        ("pause", "pause", {"nodes": ["n1"]}, [(12, "n1", 2)], LeaderAbsence(10, None)),  # itself
        ("pause", "pause", {"nodes": ["n2"]}, [(12, "n2", 2)], None),  # the leader was awake
        ("pause", "pause", {"nodes": ["n1", "n2"]}, [], None),  # one node alone cannot replace it
        ("partition", "isolate-leader", ISOLATED, [(12, "n3", 2)], LeaderAbsence(10, 12)),
        ("partition", "isolate-leader", ISOLATED, [], LeaderAbsence(10, None)),
        ("partition", "leader-unheard", {"edges": [("n1", "n2"), ("n1", "n3")]}, [], LeaderAbsence(10, None)),
        ("partition", "leader-hears-not", {"edges": [("n2", "n1"), ("n3", "n1")]}, [], None),
        ("partition", "leaders-apart", {"edges": edges_between(["n1"], ["n2"])}, [], None),
        ("partition", "clients-cut", ISOLATED, [], None),
        ("kill", "kill", {"nodes": ["n1"]}, [(12, "n2", 2)], LeaderAbsence(10, 12)),
    ],
)
def test_a_leader_is_away_while_a_majority_of_the_others_can_replace_it(
    family: str,
    kind: str,
    resolved: dict[str, Any],
    elections: list[tuple[int, str, int]],
    expected: LeaderAbsence | None,
) -> None:
    log = log_of(family, kind, resolved, elections)
    assert leader_absence(log.schedule[0], log) == expected


@pytest.mark.parametrize("elections, met", [([], False), ([(12, "n2", 2)], True), ([(21, "n2", 2)], False)])
def test_a_pass_requires_that_a_silenced_leader_was_replaced_before_it_came_back(
    elections: list[tuple[int, str, int]], *, met: bool
) -> None:
    """Pauses shorter than a failover harm no store, whatever it does when an old leader wakes up."""
    (asked,) = [
        each
        for each in evaluate_pass_criteria(log_of("pause", "pause", {"nodes": ["n1"]}, elections))
        if each.name == ASKED
    ]
    assert asked.met == met
    assert met or "remove `leads`" in asked.advice


def test_a_store_without_leaders_needs_none_to_be_replaced() -> None:
    log = log_of("pause", "pause", {"nodes": ["n1"]}, [], led=False)
    assert ASKED not in {each.name for each in evaluate_pass_criteria(log)}
