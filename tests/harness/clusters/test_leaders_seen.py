"""Who leads a store whose nodes write no events, by what they say when they are asked."""

from __future__ import annotations

from typing import Any

from splitbrain.harness.adapters.client_daemon import NodeState
from splitbrain.harness.cluster import LEADER_POLL_FAILED, NodeEvent
from splitbrain.harness.clusters.real_cluster import LeaderTracker
from splitbrain.harness.clusters.report_queue import ReportQueue


def told(*said: tuple[str, int | None]) -> list[tuple[str, str, Any]]:
    """The events that follow from what nodes say, one after the other: the term in which each leads, None if it does not answer."""
    reports = ReportQueue()
    tracker = LeaderTracker(reports)
    for node, term in said:
        tracker.record_poll_result(node, NodeState(term is not None, term or 0, reports.start_ns))
    events = [
        report for report in reports.poll(0) if isinstance(report, NodeEvent) and report.kind != LEADER_POLL_FAILED
    ]
    return [(event.kind, event.node, event.fields["term"]) for event in events]


def test_a_leader_that_was_silent_and_follows_now_has_resigned() -> None:
    """It was paused or cut off meanwhile: the report must not say that it still takes itself for the leader."""
    assert told(("n1", 2), ("n1", None), ("n2", 3), ("n1", 0)) == [
        ("leader-elected", "n1", 2),
        ("leader-elected", "n2", 3),
        ("resigned", "n1", 3),
    ]


def test_a_deposed_leader_that_wakes_is_not_elected_again() -> None:
    """Of a store without terms: a primary that was paused knows of no other yet. Faults must go on hitting the new one."""
    assert told(("n1", 1), ("n1", None), ("n2", 1), ("n1", 1)) == [
        ("leader-elected", "n1", 1),
        ("leader-elected", "n2", 2),
    ]


def test_a_leader_that_leads_again_after_a_restart_is_told_anew_and_was_not_elected_by_the_others() -> None:
    """Else a store whose failover never comes to pass would earn its pass."""
    assert told(("n1", 1), ("n1", None), ("n1", 1)) == [("leader-elected", "n1", 1), ("leader-elected", "n1", 1)]


def test_if_the_last_of_two_leaders_resigns_the_other_one_leads() -> None:
    """Of a store without terms: else reports name a node that does not lead any more, and faults aim at it."""
    assert told(("n1", 1), ("n3", 1), ("n3", 0), ("n3", 1)) == [
        ("leader-elected", "n1", 1),
        ("leader-elected", "n3", 2),
        ("resigned", "n3", 2),
        ("leader-elected", "n1", 3),
        ("leader-elected", "n3", 4),
    ]
    assert told(("n1", 1), ("n3", 1), ("n1", None), ("n3", 0))[-1] == ("resigned", "n3", 2)


def test_a_deposed_leader_of_an_earlier_term_is_not_elected_when_the_next_one_resigns() -> None:
    assert told(("n1", 1), ("n3", 2), ("n3", 0), ("n2", 3))[2:] == [("resigned", "n3", 2), ("leader-elected", "n2", 3)]


def test_a_leader_that_was_killed_and_follows_now_forces_no_election() -> None:
    """Else a store whose failover never comes to pass would earn its pass."""
    assert told(("n1", 1), ("n3", 1), ("n3", None), ("n3", 0))[2:] == [("resigned", "n3", 2)]
