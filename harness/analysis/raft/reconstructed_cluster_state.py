"""Holds the state of a cluster as it is reconstructed from the nodes' event logs, and the violations found so far."""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from splitbrain.harness.analysis.raft.event_logs import UNKNOWN, ReportedCommits
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome

VoterGroups = tuple[tuple[str, ...], ...]
"""A quorum needs a majority of each voter group. A joint configuration has two groups, and any other has one."""

# The number of recent (index, hash) pairs that the checker keeps for each node's Raft log. Older pairs are dropped to
# save memory. They are not needed, because truncations and elections involve only the end of a log.
RETAINED_LOG_POSITIONS = 1_000
# How many new log hashes the checker stores before it discards old ones to save memory.
DIGESTS_BETWEEN_PRUNINGS = 200_000


class RaftEventMarker(msgspec.Struct, frozen=True):
    """The time and node of a notable Raft event: either the run's first election, or an event that broke a rule.

    Attributes:
        t: The time of the event in nanoseconds, on the clock that all nodes share.
        message: The election's term, or a description of the violation.
    """

    t: int
    node: str
    message: str = msgspec.field(name="says")
    rule: str = ""


class LogPrefix(msgspec.Struct, frozen=True):
    """A prefix of a Raft log, identified by its last index and a hash of all its entries."""

    index: int
    digest: str
    term: int = UNKNOWN


@dataclass(slots=True)
class ReplayedNode:
    """The state of one Raft node, as reconstructed from its events so far.

    Attributes:
        candidate_term: The last term in which the node was a candidate.
        recent_voter_groups: The node's last two configurations. If this is empty, all nodes count as voters.
        log_prefixes: Hashes of the node's log up to each of several recent indexes, in ascending order.
        configuration_index: The index of the configuration in use. It is UNKNOWN just after a restart or a snapshot.
        durable_term: The term that is known to be on the node's disk.
        durable_vote: The vote that is known to be on the node's disk.
        durable_prefixes: Like `log_prefixes`, but only for entries that are known to be on the node's disk.
        snapshot_index: The last index of the newest snapshot on the node's disk.
    """

    id: str
    term: int = 0
    vote: str = ""
    candidate_term: int = 0
    role: str = ""
    commit: int = 0
    last_index: int = UNKNOWN
    recent_voter_groups: list[VoterGroups] = field(default_factory=list)
    log_prefixes: list[LogPrefix] = field(default_factory=list)
    configuration_index: int = UNKNOWN
    durable_term: int = 0
    durable_vote: str = ""
    durable_prefixes: list[LogPrefix] = field(default_factory=list)
    snapshot_index: int = 0


def remember_recent_log_prefix_hash(prefixes: list[LogPrefix], prefix: LogPrefix) -> None:
    """Appends the hash of a Raft log's prefix to a list. Drops the oldest items if the list has grown too long."""
    prefixes.append(prefix)
    if len(prefixes) > 2 * RETAINED_LOG_POSITIONS:
        del prefixes[:RETAINED_LOG_POSITIONS]


class ReplayedCluster:
    """The state of a Raft cluster, reconstructed from its nodes' events, and the first violation of each rule."""

    def __init__(self, node_ids: list[str], commits: ReportedCommits) -> None:
        self.nodes = {node_id: ReplayedNode(node_id) for node_id in node_ids}
        self.commits = commits
        self.findings_by_rule: dict[str, Finding] = {}
        self.violation_events: list[RaftEventMarker] = []
        self.current_event: tuple[int, str] | None = None  # Holds the time and node of the event that is being checked.
        self.leaders_by_term: dict[int, list[str]] = {}
        self.votes_by_term: dict[int, dict[str, str]] = {}  # Each inner dict maps voters to their candidates.
        self.commit_event_count = 0
        self._default_voter_groups: VoterGroups = (tuple(node_ids),)
        # Maps (index, term) to (digest of the log up to that entry, first node that reported the entry).
        self._digests_by_position: dict[tuple[int, int], tuple[str, str]] = {}
        self._pruning_threshold = DIGESTS_BETWEEN_PRUNINGS

    def report_violation(self, rule: str, message: str) -> None:
        if rule in self.findings_by_rule:
            return
        self.findings_by_rule[rule] = Finding(Outcome.VIOLATION, Check.INVARIANT, rule, evidence=message)
        if self.current_event is not None:
            self.violation_events.append(RaftEventMarker(*self.current_event, f"{rule}: {message}", rule))

    def record_term(self, node: ReplayedNode, term: int) -> None:
        """Records the term that a node reports, and checks that the term has not decreased."""
        if term < node.term and term != UNKNOWN:
            self.report_violation("monotonic", f"{node.id} falls from term {node.term} to {term}")
        elif term > node.term:
            node.term = term
            node.vote = ""

    def record_vote(self, node: ReplayedNode, candidate: str, action: str) -> None:
        """Records the node's vote in its current term, and checks that it has not voted for another candidate."""
        if node.vote not in {"", candidate}:
            message = f"{node.id} {action} in term {node.term}, in which it has voted for {node.vote}"
            self.report_violation("one-vote-a-term", message)
        node.vote = candidate
        if candidate:
            self.votes_by_term.setdefault(node.term, {})[node.id] = candidate

    def has_quorum(self, node: ReplayedNode, supporters: list[str]) -> bool:
        """Returns whether `supporters` form a quorum in the node's current or previous cluster membership.

        The previous membership counts too. A node can reach a quorum and change its membership in one step, so its
        event log may show the new membership although the quorum was counted in the old one.
        """
        return any(
            all(sum(voter in supporters for voter in group) > len(group) // 2 for group in groups)
            for groups in node.recent_voter_groups[-2:] or [self._default_voter_groups]
        )

    def check_log_matching(self, node: ReplayedNode, prefix: LogPrefix) -> None:
        """Checks Raft's log matching property: logs that end in the same index and term must have the same hash."""
        if not prefix.index or prefix.term == UNKNOWN or not prefix.digest:
            return
        digest, first_node = self._digests_by_position.setdefault((prefix.index, prefix.term), (prefix.digest, node.id))
        if digest != prefix.digest:
            subject = f"{first_node} and {node.id}" if first_node != node.id else f"{node.id}, now and before,"
            message = f"{subject} have different logs up to index {prefix.index} of term {prefix.term}"
            self.report_violation("log-matching", message)
        if len(self._digests_by_position) > self._pruning_threshold:
            self._prune_old_digests()

    def _prune_old_digests(self) -> None:
        min_index = min(node.last_index for node in self.nodes.values()) - RETAINED_LOG_POSITIONS
        self._digests_by_position = {
            position: report for position, report in self._digests_by_position.items() if position[0] >= min_index
        }
        self._pruning_threshold = len(self._digests_by_position) + DIGESTS_BETWEEN_PRUNINGS
