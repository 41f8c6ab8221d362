"""Reconstructs from a run's files which node was the leader at which time.

A store can have several groups of nodes, such as shards, each with its own leader. The code calls such a group a role.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.reports.node_outages import list_downtimes, list_pauses
from splitbrain.harness.reports.records import NodeInterval
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.topology import UNNAMED_ROLE
from splitbrain.harness.util.units import MILLISECOND

# A node may be killed between its answer to the harness's poll for the leader, and the record of that answer.
MAX_POLL_DELAY_NS = 300 * MILLISECOND
EVENTS_THAT_END_LEADERSHIP = frozenset(
    {EventKind.RESIGNED, EventKind.PROCESS_EXITED, EventKind.STARTED, EventKind.READY}
)


def list_claimed_leaderships(run: RunFiles) -> list[NodeInterval]:
    """Returns the intervals in which nodes considered themselves leader.

    These intervals can overlap, because a deposed leader keeps acting as leader until it learns of its successor. They
    leave out the times at which the node was paused.
    """
    downtimes = list_downtimes(run)
    pauses = sorted(list_pauses(run), key=lambda pause: pause.start_ns)
    leaderships: list[NodeInterval] = []
    for election in list_elections(run):
        end_times_ns = [event["t"] for event in run.cluster_events if _ends_leadership(event, election)]
        end_times_ns += [
            downtime.start_ns
            for downtime in downtimes
            if downtime.node == election.node and downtime.start_ns >= election.start_ns
        ]
        if not run.has_raft_events and any(_was_noticed_after_death(election, downtime) for downtime in downtimes):
            continue
        claim = msgspec.structs.replace(election, end_ns=min(end_times_ns, default=None))
        leaderships += _leave_out_pauses(claim, pauses)
    return leaderships


def _was_noticed_after_death(election: NodeInterval, downtime: NodeInterval) -> bool:
    is_down = downtime.node == election.node and downtime.contains_time(election.start_ns)
    return is_down and election.start_ns - downtime.start_ns <= MAX_POLL_DELAY_NS


def _leave_out_pauses(claim: NodeInterval, pauses: Sequence[NodeInterval]) -> Iterator[NodeInterval]:
    for pause in pauses:
        if pause.node != claim.node or not (claim.contains_time(pause.start_ns) or pause.contains_time(claim.start_ns)):
            continue
        if claim.start_ns < pause.start_ns:
            yield msgspec.structs.replace(claim, end_ns=pause.start_ns)
        if pause.end_ns is None or (claim.end_ns is not None and claim.end_ns <= pause.end_ns):
            return
        claim = msgspec.structs.replace(claim, start_ns=pause.end_ns)
    yield claim


def _ends_leadership(event: dict[str, Any], election: NodeInterval) -> bool:
    if event.get("node") != election.node or event["t"] < election.start_ns:
        return False
    if event.get("kind") == EventKind.ROLE_CHANGED:
        return event.get("role") != "leader"
    return event.get("kind") in EVENTS_THAT_END_LEADERSHIP and event["t"] > election.start_ns


def list_current_leader_over_time(run: RunFiles, node_group: str | None = None) -> list[NodeInterval]:
    """Returns the intervals in which each node was the current leader.

    An interval starts when a node wins an election. It ends at the next election, or when the leader steps down or
    dies, and a pause interrupts it. There was no leader in the gaps between the intervals.

    `node_group` selects one group of nodes with its own leader, such as a shard. None selects all groups.
    """
    claims = list_claimed_leaderships(run)
    leaders = []
    for election in list_elections(run, node_group):
        for claim in claims:
            if (claim.node, claim.term) == (election.node, election.term) and election.contains_time(claim.start_ns):
                end_ns = min(
                    (time_ns for time_ns in (election.end_ns, claim.end_ns) if time_ns is not None), default=None
                )
                leaders.append(msgspec.structs.replace(claim, end_ns=end_ns))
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
