"""Checks Raft's invariants on the nodes' event logs after a run, independently of the clients' history.

The clients' history misses many Raft bugs. For example, if an entry is wrongly committed and then lost, its client has
usually had no response, so the history allows the loss. Each node therefore logs its votes, appends, truncations and
commits as events. Events include a hash (digest) of the Raft log, and equal digests mean equal logs.

The table gives each rule's name, which the simulator uses too, and what the rule requires. Section numbers refer to the
Raft paper, or to Ongaro's thesis where that is stated.

election-safety         A term has at most one leader, and no node follows a different one in that term (figure 3).
vote-quorum             A leader has the votes of a majority (5.2).
one-vote-a-term         A node votes once per term, even across restarts. A candidate votes for itself (5.2).
up-to-date-vote         No node votes for a candidate whose log is less up to date than its own (5.4.1).
leader-append-only      A leader never truncates its log (figure 3).
leader-completeness     A leader has all entries that were committed in earlier terms (figure 3).
log-matching            Entries with the same index and term are preceded by the same log (figure 3).
state-machine-safety    All nodes commit the same entries, and never remove a committed entry (figure 3).
configuration-in-force  A node uses the last configuration in its log, committed or not (thesis 4.1).
commit-on-quorum        A leader commits only entries of its own term (5.4.2) that a majority has. A joint
                        configuration needs a majority of the old voters and of the new voters (thesis 4.3).
joint-consensus         A leader changes the voters through a joint configuration, one change at a time (thesis 4.3).
snapshot-durable        A node compacts only entries that a snapshot on its disk covers (section 7).
promise-kept            A synced term, vote and Raft log survive a restart (figure 2, persistent state).
monotonic               Term and commit index never fall while a process runs.
form                    Logs have no gaps, terms never fall along a log, and no node commits beyond its log.

A node records each event before it sends a message or writes to disk because of that event. So even after a kill, its
event log has every event that a peer could know about.

All timestamps come from one machine's clock, so a cause always has an earlier timestamp than its effect. Only the
quorum checks depend on the order of events from different nodes.

There are no rules for leadership transfers or leases. A bug in a transfer shows up in the votes, and a bug in a lease
shows up in the clients' history.

If an older build does not log some kind of event, the checks that need it are skipped.

If a node's event log may have gaps, the verdict is at best "unknown". A violation is then reported only if missing
events cannot explain it, such as two leaders in one term.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec

from splitbrain.checker.verdict import INVALID, UNKNOWN, VALID
from splitbrain.harness.analysis.raft.event_checks import CHECKS_BY_EVENT_KIND
from splitbrain.harness.analysis.raft.event_logs import EventSource, ReportedCommits, merge_events_by_time
from splitbrain.harness.analysis.raft.reconstructed_cluster_state import RaftEventMarker, ReplayedCluster
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.event_kinds import EventKind

RULES_PROVED_BY_TWO_EVENTS = frozenset({"election-safety", "one-vote-a-term", "log-matching"})


class RaftCheck(msgspec.Struct):
    """Holds the content of `checks/invariants.json`.

    Attributes:
        lines: The number of lines in the nodes' event logs that were checked. Each line is one event.
        leaders: The number of elected leaders.
        commits: The number of commit events.
        findings: The first violation of each rule, earliest first.
        messages: One line of text for each finding.
        nodes_with_gaps: The nodes whose event logs may be incomplete.
        committed: The index and digest of the last entry that any node has reported as committed.
        disks: The number of nodes whose disks could be read for the comparison of Raft logs after the run.
        violation_events: The time and node of each violation that can be traced to one event.
        first_election: The first election. Its time is used to convert the nodes' timestamps to times in the run.
    """

    verdict: str = VALID
    lines: int = 0
    leaders: int = 0
    commits: int = 0
    findings: list[Finding] = []
    messages: list[str] = msgspec.field(default_factory=list, name="broken")
    nodes_with_gaps: list[str] = msgspec.field(default_factory=list, name="gaps")
    committed: tuple[int, str] = (0, "")
    disks: int = 0
    violation_events: list[RaftEventMarker] = msgspec.field(default_factory=list, name="moments")
    first_election: RaftEventMarker | None = msgspec.field(default=None, name="election")


def find_event_files(nodes_dir: Path) -> dict[str, EventSource]:
    """Maps each node to the path of its event log, `<nodes_dir>/<node>/events.jsonl`.

    If that file is missing, the node gets b"" instead, which is read as an empty log.
    """
    nodes = sorted(path.name for path in nodes_dir.iterdir() if path.is_dir())
    files = {node: nodes_dir / node / "events.jsonl" for node in nodes}
    return {node: file if file.is_file() else b"" for node, file in files.items()}


def check_raft_events(sources: Mapping[str, EventSource]) -> RaftCheck:
    """Replays the event logs of all nodes of a cluster in time order, and returns the violated invariants."""
    commits = ReportedCommits(sources)
    cluster = ReplayedCluster(list(sources), commits)
    if commits.first_conflict is not None:
        index, reports = commits.first_conflict
        cluster.report_violation("state-machine-safety", f"committed logs differ at index {index}: {reports}")

    checked_event_count = 0
    first_election = None
    for time_ns, node, event in merge_events_by_time(sources):
        check_event = CHECKS_BY_EVENT_KIND.get(event.kind)
        if check_event is None:
            continue
        checked_event_count += 1
        if event.kind == EventKind.LEADER_ELECTED and first_election is None:
            first_election = RaftEventMarker(time_ns, node, str(event.term))
        cluster.current_event = time_ns, node
        check_event(cluster, cluster.nodes[node], event)

    findings = _select_certain_findings(cluster)
    verdict = VALID
    if findings:
        verdict = INVALID
    elif commits.nodes_with_gaps:
        verdict = UNKNOWN
    violated_rules = {finding.rule for finding in findings}
    return RaftCheck(
        verdict=verdict,
        lines=checked_event_count,
        leaders=sum(map(len, cluster.leaders_by_term.values())),
        commits=cluster.commit_event_count,
        findings=findings,
        messages=[f"{finding.rule}: {finding.evidence}" for finding in findings],
        nodes_with_gaps=commits.nodes_with_gaps,
        committed=commits.last_committed_entry(),
        violation_events=[marker for marker in cluster.violation_events if marker.rule in violated_rules],
        first_election=first_election,
    )


def _select_certain_findings(cluster: ReplayedCluster) -> list[Finding]:
    """Returns the violations that are certain even if some nodes' event logs are incomplete.

    A missing event can make a correct node look wrong. So if any log has gaps, a violation is kept only if two events
    directly contradict each other, such as two leaders in one term.
    """
    findings = list(cluster.findings_by_rule.values())
    if not cluster.commits.nodes_with_gaps:
        return findings
    certain_rules = set(RULES_PROVED_BY_TWO_EVENTS)
    if cluster.commits.first_conflict is not None:
        certain_rules.add("state-machine-safety")
    return [finding for finding in findings if finding.rule in certain_rules]
