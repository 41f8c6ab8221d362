"""Tracks which node of a real cluster is the leader, and reports elections and resignations."""

from __future__ import annotations

import time
from collections.abc import Collection
from typing import Any

from splitbrain.harness.adapters.clients.process import NodeState
from splitbrain.harness.cluster import ClusterReport, LeaderHistory, NodeEvent
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.event_kinds import EventKind

POLL_INTERVAL_SECONDS = 0.02
# Every JSON line in a node's event file has these keys. They are not copied into `NodeEvent.fields`.
EVENT_HEADER_KEYS = frozenset({"v", "t", "node", "kind"})


class LeaderTracker:
    """Finds out which node is the leader, and numbers the successive leaders with terms, as Raft does.

    If the nodes write their elections to event files, the tracker uses those. Otherwise it asks each node regularly.
    The leader answers with its term, and other nodes answer 0. In a store without terms the leader always answers 1, so
    the tracker counts the changes of leader itself.
    """

    def __init__(self, reports: ReportQueue) -> None:
        self.leaders = LeaderHistory()
        self._reports = reports
        self._claimed_terms: dict[str, int] = {}
        # Whether the store numbers its leaders with terms, as Raft does. If it does not, the adapter reports the
        # placeholder term 1 for every leader. So the first term above 1 sets this flag.
        self._store_has_terms = False
        self._unresponsive_nodes: set[str] = set()

    def record_node_events(self, events: list[tuple[str, dict[str, Any]]]) -> None:
        """Queues the events from the nodes' event files for the main loop, and notes any newly elected leader."""
        reports: list[ClusterReport] = []
        for node, event in events:
            kind = event.get("kind", "")
            fields = {name: value for name, value in event.items() if name not in EVENT_HEADER_KEYS}
            if kind == EventKind.LEADER_ELECTED:
                self.leaders = self.leaders.after_election(int(event["term"]), node)
            reports.append(NodeEvent(node=node, kind=kind, at=int(event["t"]) - self._reports.start_ns, fields=fields))
        self._reports.add(*reports)

    def record_poll_result(self, node: str, state: NodeState) -> None:
        """Records whether a polled node claims to be the leader. Two nodes may claim that at the same time.

        If a node does not respond, its previous claim is kept until it responds again.
        """
        at_ns = state.at_ns - self._reports.start_ns
        if not state.is_serving:
            self._unresponsive_nodes.add(node)
            self._reports.add(
                NodeEvent(node=node, kind=EventKind.LEADER_POLL_FAILED, at=at_ns, fields={"trouble": state.error})
            )
            return
        was_unresponsive = node in self._unresponsive_nodes
        is_returning_leader = was_unresponsive and node == self.leaders.current
        self._unresponsive_nodes.discard(node)
        self._store_has_terms |= state.term > 1
        previous_term = self._claimed_terms.get(node, 0)
        self._claimed_terms[node] = state.term
        if previous_term and not state.term:
            self._record_resignation(node, at_ns, was_unresponsive=was_unresponsive)
        if state.term and (state.term != previous_term or is_returning_leader):
            self._record_election(node, self._term_of_claim(node, state.term), at_ns)

    def await_responses(self, nodes: Collection[str], timeout_seconds: float) -> None:
        """Waits until each of the nodes has responded to at least one poll, or until the timeout expires."""
        deadline = time.monotonic() + timeout_seconds
        while not all(node in self._claimed_terms for node in nodes) and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_SECONDS)

    def _term_of_claim(self, node: str, claimed_term: int) -> int:
        """Returns the term of a node that claims to be the leader. A store without terms gets a synthetic one."""
        if claimed_term > 1:
            return claimed_term
        # This store has no terms, so the tracker makes them up: it adds 1 whenever a different node becomes the leader.
        # A node that restarts and leads again therefore keeps its term.
        if node == self.leaders.current:
            return self.leaders.term
        return self.leaders.term + 1

    def _record_resignation(self, node: str, at_ns: int, *, was_unresponsive: bool) -> None:
        self._reports.add(NodeEvent(node=node, kind=EventKind.RESIGNED, at=at_ns, fields={"term": self.leaders.term}))
        # Correct a wrong guess about the leader. If two nodes claim to lead a store that has no terms, the tracker
        # cannot tell which claim is newer, and has to pick one. If the picked node now steps down, the other node is
        # the leader.
        #
        # Skip this if the picked node missed the previous poll, for example because it was killed. Otherwise the other
        # node's old claim would wrongly count as a failover.
        other_claimants = [
            other for other, term in self._claimed_terms.items() if term and other not in self._unresponsive_nodes
        ]
        if node == self.leaders.current and other_claimants and not was_unresponsive and not self._store_has_terms:
            self._record_election(other_claimants[0], self.leaders.term + 1, at_ns)

    def _record_election(self, node: str, term: int, at_ns: int) -> None:
        self.leaders = self.leaders.after_election(term, node)
        self._reports.add(NodeEvent(node=node, kind=EventKind.LEADER_ELECTED, at=at_ns, fields={"term": term}))
