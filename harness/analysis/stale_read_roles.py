"""Determines the role that a node had when it served a stale read.

The roles are: leader, newly elected leader, deposed leader, follower, and recently restarted node. Stale reads from
different roles usually come from different bugs, so they are reported separately. This works for any store whose
leaders are known.
"""

from __future__ import annotations

from bisect import bisect
from functools import cached_property

from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.analysis.review.node_exits import NodeExits
from splitbrain.harness.diagnosis.node_roles import (
    DEPOSED_LEADER,
    FOLLOWER,
    LEADER,
    NEW_LEADER,
    RESTARTED,
    UNKNOWN_ROLE,
)
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.catalog import WORKLOADS

# The longest expected delay between an election and the time that is recorded for it. The delay arises because, for
# some stores, the harness detects elections only by polling the nodes.
ELECTION_REPORT_DELAY_NS = 500 * MILLISECOND
CATCH_UP_AFTER_RESTART_NS = 2 * SECOND


class NodeRoles:
    """Looks up whether a node was a leader, a follower, a deposed leader or just restarted at some time in a run."""

    def __init__(self, log: RunLog) -> None:
        self._time_scale = max(1.0, log.plan.time_scale)
        self._elections_by_node = {
            node: log.elections_in(role) for role in log.plan.topology.roles_with_leader for node in role.nodes
        }
        self._log = log
        outages = [(step, node) for step in list_logged_steps(log) if step.takes_nodes_down for node in step.nodes]
        self._restarts = [(step.end_ns, node) for step, node in outages if step.end_ns]
        exits = [(at_ns, node) for node, times_ns in NodeExits(log).list_crash_times().items() for at_ns in times_ns]
        kills = [(step.start_ns, node) for step, node in outages if step.start_ns]  # not those of the first start
        self.crashes = sorted([*kills, *exits, *self._restarts])  # when which node went down, or started again
        self._resignations = log.nodes.resignations
        self._leadership_ends = [*log.nodes.resignations, *self._restarts]

    @cached_property
    def addressed_nodes(self) -> dict[int | None, str]:
        """For rerouted requests, by the index of the response. Lists of known failures match on this node's role."""
        log = self._log
        return {
            event["i"]: event["node"]
            for event in log.history
            if "node" in event and event.get("op") in log.operations.responders
        }

    @cached_property
    def _update_times_ns(self) -> list[int]:
        return [
            event["t"]
            for event in self._log.history
            if event["type"] == "ok" and not WORKLOADS[event["workload"]].is_read(event["f"], event["value"])
        ]

    def find_restarted_nodes(self, start_ns: int, end_ns: int) -> set[str]:
        return {node for at_ns, node in self._restarts if start_ns <= at_ns <= end_ns}

    def has_just_restarted(self, node: str, start_ns: int, end_ns: int) -> bool:
        """Returns whether the node may still have been catching up after a restart at some time in this interval."""
        since_ns = start_ns - CATCH_UP_AFTER_RESTART_NS * self._time_scale
        return any(name == node and since_ns <= at_ns <= end_ns for at_ns, name in self._restarts)

    def role_during(self, node: str, start_ns: int, end_ns: int) -> str:
        """Returns the role of a node during an operation, or UNKNOWN_ROLE."""
        if not node:
            return UNKNOWN_ROLE
        if self.has_just_restarted(node, end_ns, end_ns):
            return RESTARTED
        elections = self._elections_by_node.get(node)
        if not elections:
            return UNKNOWN_ROLE
        wins = [(at_ns, term) for at_ns, name, term in elections if name == node]
        if any(was_elected_during_operation(at_ns, start_ns, end_ns, self._time_scale) for at_ns, _ in wins):
            return NEW_LEADER
        earlier_wins = [(at_ns, term) for at_ns, term in wins if at_ns <= end_ns]
        if not earlier_wins:
            return FOLLOWER
        elected_ns, own_term = max(earlier_wins)
        if any(name == node and elected_ns < at_ns <= start_ns for at_ns, name in self._leadership_ends):
            return FOLLOWER
        reported_by_ns = end_ns + ELECTION_REPORT_DELAY_NS * self._time_scale
        has_successor = any(
            name != node and (term, at_ns) > (own_term, elected_ns) and at_ns <= reported_by_ns
            for at_ns, name, term in elections
        )
        has_resigned = any(name == node and start_ns < at_ns <= reported_by_ns for at_ns, name in self._resignations)
        if has_successor or has_resigned:
            return DEPOSED_LEADER
        # A leader without a quorum stays new, however long ago it was elected. The first one has no predecessor.
        has_committed = bisect(self._update_times_ns, elected_ns) < bisect(self._update_times_ns, start_ns)
        return LEADER if has_committed or elected_ns < 0 else NEW_LEADER


def was_elected_during_operation(elected_ns: int, start_ns: int, end_ns: int, time_scale: float) -> bool:
    """Returns whether an election happened during, or close to, the operation from `start_ns` to `end_ns`.

    An election before the start of the run does not count.
    """
    margin_ns = ELECTION_REPORT_DELAY_NS * time_scale
    return elected_ns > 0 and start_ns - margin_ns < elected_ns <= end_ns + margin_ns
