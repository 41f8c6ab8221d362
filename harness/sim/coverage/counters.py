"""Counts how often simulated runs reach each rare situation, and how many different cluster states they reach.

Each situation, such as "a leader crashes", has a named counter that is called a coverage probe. Passing runs say
nothing about a situation that they never reached, so the probes without any hit are reported too.

Counting has no effect on a run. `observer.py` detects the hits. `state_hash.py` defines which states
count as different (the "abstract states").
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.sim.coverage.state_hash import HASH_MODULUS

# The multiplier for hashing a transition between two cluster states, as `old_hash * multiplier + new_hash`. It must
# differ from `HASH_BASE`, the multiplier used within each state's hash, or many different transitions would collide.
TRANSITION_HASH_MULTIPLIER = 998_244_353

# The situations that the simulator counts to measure its test coverage. Maps each name to a description, in the order
# in which they are printed.
COVERAGE_PROBES: dict[str, str] = {
    # Coverage counters for the cluster's setup, such as its size.
    "one-node": "the cluster has only one node, which is its own majority",
    "even-sized": "the cluster has an even number of nodes, so half of them are no majority",
    "large-cluster": "the cluster has seven nodes or more",
    "datagrams": "messages between nodes overtake one another",
    # Coverage counters for elections.
    "election": "a leader is elected",
    "contested-election": "two nodes are candidates in the same term",
    "split-vote": "a candidate's election timeout passes without a leader, and it tries again",
    "candidate-gives-way": "a candidate becomes a follower of another node",
    "pre-vote-fails": "a node that got too few pre-votes asks again",
    "pre-vote-refused": "a refusal of a pre-vote arrives",
    "vote-refused": "a refusal of a vote arrives",
    "vote-refused-for-log": "a vote or pre-vote is refused because the candidate's log is behind",
    "vote-already-given": "a vote is refused because another candidate has it in that term",
    "vote-withheld": "a vote or pre-vote of a higher term is refused because the voter hears from a leader",
    "late-vote": "a vote or pre-vote arrives for an election that is over",
    "commit-while-nodes-down": "entries are committed by the last majority that is up",
    # Coverage counters for leaders, and for the ways in which they lose their leadership.
    "two-leaders": "a leader is elected while an earlier one still leads elsewhere",
    "leader-deposed-by-term": "a leader sees a higher term and becomes a follower",
    "leader-lost-quorum": "a leader resigns because no majority responds to it",
    "leader-slow-disk": "a leader resigns because its disk does not respond",
    "leader-ends-without-commit": "a leader loses its leadership before its first entry is committed",
    "leader-crashes": "the process of a leader dies",
    "leader-paused": "a leader is paused and continues later",
    "leader-in-minority": "a partition leaves a leader with less than a majority",
    "no-majority-connected": "a partition leaves no node that is connected to a majority in both directions",
    "one-way-cut": "a node hears another one that does not hear it",
    "transfer-begun": "a leader begins to transfer its leadership",
    "transfer-to-lagging": "a leader transfers its leadership to a follower that lacks some of its log",
    "transfer-done": "a node that was told to start an election is elected",
    "transfer-lost-to-another": "a leader transfers its leadership, but a different node is elected",
    "transfer-given-up": "a leader gives a transfer up, and serves again",
    "transfer-late": "a node is told to start an election in an old term, or by a leader that it does not follow",
    "command-parked": "a command arrives during a transfer of the leadership",
    "earlier-term-on-majority": (
        "a majority has an uncommitted entry of an earlier term, which its leader must not commit (figure 8)"
    ),
    "earlier-term-overwritten": "an uncommitted entry that a majority had is removed (figure 8)",
    "write-at-old-leader": "a command reaches a deposed leader",
    "read-at-old-leader": "a read reaches a deposed leader",
    # Coverage counters for membership changes.
    "in-joint": "a node uses a joint configuration",
    "leader-leaves": "a leader uses a joint configuration that removes it",
    "leader-removed": "a leader that is no longer a voter resigns",
    "learner-promoted": "a learner becomes a voter",
    "config-rolled-back": "a configuration is removed from a log, and the one before it applies again",
    "change-refused": "a change of the members is refused, because another one is under way or it makes no sense",
    "change-term-not-committed": "a change is refused because the leader has committed nothing in its term yet",
    "change-not-caught-up": "a change is given up because a future voter did not catch up",
    "change-leader-changed": "a leader loses its leadership during a change of the members",
    # Coverage counters for log replication.
    "log-cut": "a follower removes the end of its log",
    "log-cut-deep": "a follower removes five entries or more at once",
    "cut-while-syncing": "the end of a log is removed while an earlier write is not durable yet",
    "append-refused-short": "AppendEntries are refused because the log is too short for them",
    "append-refused-clash": "AppendEntries are refused because the entry before them has another term",
    "hint-skips-missing": "the hint in a refusal lets the leader skip entries that are missing",
    "hint-skips-term": "the hint in a refusal lets the leader skip several entries of a conflicting term",
    "window-full": "a leader has as many messages in flight to a follower as its limit allows",
    "full-message": "AppendEntries carry as many entries as the limit allows",
    "in-flight-lost": "a connection breaks while a leader has messages in flight on it",
    # Coverage counters for snapshots.
    "snapshot-taken": "a node has its own snapshot on its disk",
    "snapshot-installed": "a follower installs its leader's snapshot, and its log starts after that",
    "snapshot-keeps-suffix": "a follower installs a snapshot, and keeps the log after it",
    "snapshot-over-clash": "a follower installs a snapshot that conflicts with its log",
    "snapshot-half-sent": "a connection breaks, or a process dies, while a follower has part of a snapshot",
    "snapshot-resumed": "a leader finds that a follower already has parts of its snapshot",
    "snapshot-of-the-past": "a part of a snapshot arrives that is older than what the node has",
    "snapshot-changed": "a part of a different snapshot arrives while one is being received",
    "snapshot-overtaken": "a snapshot from the leader is on the disk, but the node has committed more meanwhile",
    "entries-before-snapshot": "AppendEntries arrive with entries that a snapshot already covers",
    "crash-while-saving": "a node dies while it writes its own snapshot",
    "crash-while-installing": "a node dies while it writes a snapshot from its leader",
    "restart-from-snapshot": "a restart begins with a snapshot",
    "restart-before-log-anew": "a restart finds the leader's snapshot, but not yet the log that starts after it",
    "segments-left": "a restart finds several segments of the log",
    "dies-in-recovery": "a process dies while it recovers from its disk",
    "applied-in-parts": "a node has committed more than it applies in one step",
    # Coverage counters for delayed and duplicated messages.
    "append-of-old-term": "AppendEntries of a leader of an earlier term arrive",
    "candidacy-of-old-term": "a request for a vote in an earlier term arrives",
    "append-repeated": "entries arrive that the log already has",
    "append-overtaken": "AppendEntries arrive after later ones of the same leader",
    "reply-to-old-leadership": "a reply to AppendEntries arrives at a node that no longer leads in that term",
    "reply-to-former-life": "a reply arrives to a request from before the node restarted",
    "message-of-former-life": "a message arrives whose sender has restarted since",
    # Coverage counters for crashes, disk failures and restarts.
    "restart": "a node restarts",
    "crash-while-candidate": "a node dies while it is a candidate, or asks for pre-votes",
    "crash-while-syncing": "a node dies during a write to its disk",
    "crash-before-promise": "a node dies between a write to its disk and the message that waits for it",
    "crash-before-vote": "a node dies after it has decided on a vote, but before it sends it",
    "dies-between-effects": "a process dies in the middle of a step",
    "torn-tail": "a restart finds the last record incomplete",
    "entries-lost": "a restart finds less of the log than the process had in memory",
    "term-lost": "a restart finds an earlier term than the process was in",
    "vote-recovered": "a restart finds the node's vote for another node",
    "disk-stops-node": "a node stops because its disk fails",
    "start-fails": "a node does not start because its disk fails",
    "start-refused": "a node does not start because its log is damaged",
    "majority-down": "less than a majority of the processes is running",
    "all-down": "no process is running",
    # Coverage counters for client requests.
    "redirected": "a client is redirected to the leader",
    "no-leader": "a client is told that no leader is known",
    "busy": "a client is refused because too much is uncommitted",
    "overwritten": "a client is told that an entry of another leader replaced its own",
    "unconfirmed": "a client is told that its read could not be confirmed",
    "unknown-told": "a node tells a client that the outcome of a command is unknown",
    "read-times-out": "a node tells a client that its read was not confirmed in time",
    "connection-refused": "a client finds no process that accepts connections",
    "connection-broken": "a client's connection breaks while it waits",
    "patience-over": "an attempt of a client times out",
    "session-expired": "a client finds that its session has expired",
    "many-attempts": "an operation takes more than three attempts",
    "answered-in-the-end": "an operation with an unknown outcome gets a response on a later attempt",
    "never-answered": "an operation ends without a response",
    "repeat-committed": "a command is committed a second time and gets its result from the session table",
    "sequence-passed": "a command is committed after a later one of its session",
    "follower-read": "a follower gets the index for a read from its leader",
    "follower-read-refused": "a follower is refused the index for a read",
    "lease-read": "a read reaches a leader that has a lease",
    "lease-over": "a read reaches a leader whose lease has expired",
    "lease-given-up": "a read reaches a leader that gave up its lease for a transfer",
    "voter-restarts-in-lease": "a node restarts while a leader has a lease",
    "leader-hung-up": "a follower's connection to its leader breaks, and it starts an election sooner",
    "read-before-noop": "a read reaches a leader that has committed nothing in its term yet",
    # The following entries count injected faults. A fault counts only if there is evidence that it took effect.
    # A fault type without an entry is listed with its own description.
    "fault-partition": "a partition stops messages",
    "fault-clog": "messages are held and delivered at once",
    "fault-delay": "messages are slowed",
    "fault-packets": "packets are lost, duplicated or late",
    "fault-reset": "connections are broken",
    "fault-kill": "a process is killed",
    "fault-stop": "a process exits between two steps, in place of an orderly shutdown",
    "fault-power": "a machine loses its power",
    "fault-pause": "a process is stopped for a while",
    "fault-restart": "nodes are restarted in turn",
    "fault-memory": "a node gets no more memory, and is killed",
    "fault-point": "a node crashes, stalls or fails at a named point",
    "fault-replace": "a node restarts with an empty disk",
    "fault-version": "a node changes to another build",
    "fault-crash": "a node dies in the middle of a step, in place of a crash point",
    "fault-compound": "a compound fault is injected",
    "fault-members": "the members of the cluster are changed",
    "fault-snapshot": "nodes are asked to take a snapshot",
    "fault-maintenance": "nodes are asked to take a snapshot, in place of an adapter's maintenance",
    "fault-slow": "a processor is slow",
    "fault-transfer": "the leader is asked to transfer its leadership",
    "fault-stall": "a disk is slow",
    "fault-disk": "a disk is full or fails",
    "fault-rot": "a bit flips in durable data",
    "fault-lie": "a disk lies about its syncs (a control, never in chaos)",
    "fault-clock": "a clock jumps, drifts or stops",
    "faults-overlap": "a fault begins while another one is under way",
    "crash-while-cut": "a process dies while a partition is under way",
    "held-released": "messages that were held back arrive after a fault has ended",
}
for _fault_type in FAULT_TYPES.values():
    COVERAGE_PROBES.setdefault(f"fault-{_fault_type.name}", _fault_type.description)


class ProbeCoverageRow(msgspec.Struct, frozen=True):
    """One row of the coverage table, for one situation such as a split vote.

    `runs` is the number of runs in which the situation occurred. `hits` is how often it occurred in total.
    """

    name: str
    description: str = msgspec.field(name="says")
    runs: int
    hits: int = msgspec.field(name="times")


class Coverage(msgspec.Struct):
    """Accumulates the coverage of any number of runs. The results of several processes can be merged."""

    runs: int = 0
    runs_by_probe: dict[str, int] = msgspec.field(default_factory=dict, name="seen")
    hits_by_probe: dict[str, int] = msgspec.field(default_factory=dict, name="times")
    states: set[int] = set()
    transitions: set[int] = set()

    def merge(self, other: Coverage) -> None:
        """Adds the counts and states of `other` to this coverage."""
        self.runs += other.runs
        for totals, additions in ((self.runs_by_probe, other.runs_by_probe), (self.hits_by_probe, other.hits_by_probe)):
            for probe, count in additions.items():
                totals[probe] = totals.get(probe, 0) + count
        self.states |= other.states
        self.transitions |= other.transitions

    def as_dict(self) -> dict[str, Any]:
        """Returns the coverage table, and the numbers of distinct cluster states and state changes, for JSON output."""
        rows = build_coverage_table_rows(self)
        return {
            "runs": self.runs,
            "states": len(self.states),
            "transitions": len(self.transitions),
            "situations": [msgspec.to_builtins(row) for row in rows],
            "never_seen": [row.name for row in rows if not row.hits],
        }


def build_coverage_table_rows(coverage: Coverage) -> list[ProbeCoverageRow]:
    """Returns one table row for each situation in `COVERAGE_PROBES`. Situations that never occurred come last."""
    rows = [
        ProbeCoverageRow(name, description, coverage.runs_by_probe.get(name, 0), coverage.hits_by_probe.get(name, 0))
        for name, description in COVERAGE_PROBES.items()
    ]
    return [row for row in rows if row.hits] + [row for row in rows if not row.hits]


class CoverageCounter:
    """Records the test coverage of one run in a `Coverage` object.

    It counts rare situations, such as a split vote, and the distinct states that the cluster reaches.
    """

    __slots__ = ("_coverage", "_current_state", "_probes_hit")

    def __init__(self, coverage: Coverage) -> None:
        coverage.runs += 1
        self._coverage = coverage
        self._probes_hit: set[str] = set()
        self._current_state: int | None = None

    def record_hit(self, probe: str) -> None:
        coverage = self._coverage
        if probe not in self._probes_hit:
            assert probe in COVERAGE_PROBES, f"no coverage probe is called {probe}"
            self._probes_hit.add(probe)
            coverage.runs_by_probe[probe] = coverage.runs_by_probe.get(probe, 0) + 1
        coverage.hits_by_probe[probe] = coverage.hits_by_probe.get(probe, 0) + 1

    def record_state(self, state: int) -> None:
        """Records the hash of the cluster's current state, and the transition to that state if it has changed."""
        previous_state = self._current_state
        if state == previous_state:
            return
        self._current_state = state
        self._coverage.states.add(state)
        if previous_state is not None:
            self._coverage.transitions.add((previous_state * TRANSITION_HASH_MULTIPLIER + state) % HASH_MODULUS)
