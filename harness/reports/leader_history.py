"""Reconstructs from a run's files which node was the leader at which time.

A store can have several groups of nodes, such as shards, each with its own leader. The code calls such a group a role.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.reports.node_outages import list_downtimes
from splitbrain.harness.reports.records import NodeInterval
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.topology import UNNAMED_ROLE

EVENTS_THAT_END_LEADERSHIP = frozenset(
    {EventKind.RESIGNED, EventKind.PROCESS_EXITED, EventKind.STARTED, EventKind.READY}
)


def list_claimed_leaderships(run: RunFiles) -> list[NodeInterval]:
    """Returns the intervals in which nodes considered themselves leader.

    These intervals can overlap, because a deposed leader keeps acting as leader until it learns of its successor.
    """
    downtimes = list_downtimes(run)
    leaderships = []
    for election in list_elections(run):
        end_times_ns = [event["t"] for event in run.cluster_events if _ends_leadership(event, election)]
        end_times_ns += [
            downtime.start_ns
            for downtime in downtimes
            if downtime.node == election.node and downtime.start_ns >= election.start_ns
        ]
        leaderships.append(msgspec.structs.replace(election, end_ns=min(end_times_ns, default=None)))
    return leaderships


def _ends_leadership(event: dict[str, Any], election: NodeInterval) -> bool:
    if event.get("node") != election.node or event["t"] < election.start_ns:
        return False
    if event.get("kind") == EventKind.ROLE_CHANGED:
        return event.get("role") != "leader"
    return event.get("kind") in EVENTS_THAT_END_LEADERSHIP and event["t"] > election.start_ns


def list_current_leader_over_time(run: RunFiles, node_group: str | None = None) -> list[NodeInterval]:
    """Returns the intervals in which each node was the current leader.

    An interval starts when a node wins an election. It ends at the next election, or when the leader steps down or
    dies. There was no leader in the gaps between the intervals.

    `node_group` selects one group of nodes with its own leader, such as a shard. None selects all groups.
    """
    step_down_ns = {(claim.node, claim.term): claim.end_ns for claim in list_claimed_leaderships(run)}
    leaders = []
    for election in list_elections(run, node_group):
        candidates_ns = (election.end_ns, step_down_ns.get((election.node, election.term)))
        end_ns = min((time_ns for time_ns in candidates_ns if time_ns is not None), default=None)
        leaders.append(msgspec.structs.replace(election, end_ns=end_ns))
    return leaders


def find_latest_election(run: RunFiles, at_ns: int, node_group: str) -> NodeInterval | None:
    """Returns the election with the highest term up to the time `at_ns`, or None if there was no election.

    Only elections in the group of nodes named `node_group`, such as one shard, are considered.
    """
    earlier_elections = [election for election in list_elections(run, node_group) if election.start_ns <= at_ns]
    return max(earlier_elections, key=lambda election: election.term, default=None)


def find_latest_election_per_node_group(run: RunFiles, at_ns: int) -> dict[str, NodeInterval]:
    """Returns the latest election up to the time `at_ns` in each group of nodes with its own leader, such as a shard.

    The keys are the names of the groups (roles). If the store has no such groups, the only key is "".
    """
    roles = [role.name for role in run.roles] or [UNNAMED_ROLE]
    return {role: election for role in roles if (election := find_latest_election(run, at_ns, role))}
