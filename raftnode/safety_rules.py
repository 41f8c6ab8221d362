"""Defines Raft's safety rules as pure functions, such as when to grant a vote or to commit an entry.

The class `Rules` collects them, so that a planted (deliberate) bug can replace one. No other code decides what is safe.
Parameters that start with an underscore are used only by planted bugs. Times are in nanoseconds.

Section and figure numbers refer to "In Search of an Understandable Consensus Algorithm" (extended version), unless they
name Ongaro's Raft thesis.
"""

# ruff: noqa: FBT001 - the fields of `Rules` are typed as `Callable`, which allows only positional arguments

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from .configuration import IndexedConfiguration
from .messages import Answer, Command, Configuration, Entry, Outcome, Value

Quorum: TypeAlias = Callable[[int], int]
VoterSets: TypeAlias = tuple[tuple[str, ...], ...]
"""The groups of voters that must each reach a majority to form a quorum.

Normally there is one group. A joint configuration has two, and a configuration without members has none.
"""

MILLION = 1_000_000

LEASE_MARGIN_DIVISOR = 20
"""Sets the safety margin of a read lease, which ends early by one twentieth of the minimum election timeout.

The margin is needed because the time that the server passes to the Raft logic is slightly out of date.
"""

# These constants name the kinds of message that a node sends. They exist so that a deliberate bug can affect just one
# kind, for example by sending votes before they are on disk. A correct node treats all kinds alike: it sends a message
# only after earlier state changes are on disk.
VOTE = "vote"
ACKNOWLEDGEMENT = "acknowledgement"
REFUSAL = "refusal"
QUESTION = "question"  # The message asks a peer for something: a vote or a read index.

# --- quorums and membership -------------------------------------------------------------------------------------------


def list_voter_groups_needing_majority(configuration: Configuration) -> VoterSets:
    """Returns the groups of voters that must each reach a majority (Raft thesis, section 4.3).

    Normally there is one group. A joint configuration has two: the new voters and the old. Learners are in neither.
    """
    return tuple(voters for voters in (configuration.voters, configuration.old) if voters)


def max_value_reached_by_quorum(quorum: Quorum, voter_sets: VoterSets, values: Mapping[str, int]) -> int:
    """Returns the highest value that a majority of the voters has reached, such as the highest replicated index.

    For example, the values 5, 3 and 1 of three voters give 3. A joint configuration has two voter sets, and the lower
    of their results counts (Raft thesis, section 4.3). Without voters, the result is 0.

    Every majority decision uses this function. In an election, for example, a granted vote has the value 1, and the
    candidate wins if the result is 1. Other callers pass log indexes, heartbeat numbers or the times of the last
    replies.
    """
    majority_values = []
    for voters in voter_sets:
        ascending = sorted([values.get(voter, 0) for voter in voters])
        majority_values.append(ascending[-quorum(len(voters))])
    return min(majority_values, default=0)


def active_configuration(configurations: Sequence[IndexedConfiguration], _commit: int) -> IndexedConfiguration:
    """Returns the last configuration in the log, which applies whether or not it is committed.

    See the Raft thesis, section 4.1.
    """
    return configurations[-1]


def configurations_after_truncation(
    configurations: list[IndexedConfiguration], truncated_from: int
) -> list[IndexedConfiguration]:
    """Returns the list of cluster configurations without those whose log entries were truncated.

    The oldest configuration is always kept, because the node has already applied it.

    See the Raft thesis, section 4.1.
    """
    later = [(index, configuration) for index, configuration in configurations[1:] if index < truncated_from]
    return configurations[:1] + later


def membership_change_error(commit: int, first_of_term: int, configured_at: int, in_progress: bool) -> str | None:
    """Returns an error code if the leader may not start a membership change now, and otherwise None.

    Only one change may be in progress at a time (Raft thesis, section 4.1). The leader must also have committed an
    entry of its own term. Ongaro added this second rule in 2015 (raft-dev, "bug in single-server membership changes").
    """
    if commit < first_of_term:
        return "term-not-committed"
    if in_progress or configured_at > commit:
        return "change-under-way"
    return None


def is_learner_caught_up(round_started_at: int, now: int, election_min: int) -> bool:
    """Checks whether a joining node is close enough to the end of the leader's log to become a voter.

    In each round, the node fetches the entries that it lacked when the round began. If that took less than an election
    timeout, only a few entries can have been added meanwhile, so the node is close enough.

    See the Raft thesis, section 4.2.1.
    """
    return now - round_started_at < election_min


def may_campaign(node_id: str, configurations: Sequence[IndexedConfiguration], commit: int) -> bool:
    """Checks whether the node may start an election.

    The node must be a voter in the last committed configuration or in a later one. Any other node would only disrupt
    the cluster.

    A node that is being removed still qualifies until its removal is committed. This is necessary, because it may be
    the only node whose log is recent enough to win (Ongaro's Raft thesis, section 4.2.2).
    """
    last_committed = max((position for position, (index, _) in enumerate(configurations) if index <= commit), default=0)
    return any(
        node_id in configuration.voters or node_id in configuration.old
        for _, configuration in configurations[last_committed:]
    )


def is_leader_removal_committed(node_id: str, configuration: Configuration, configured_at: int, commit: int) -> bool:
    """Checks whether a committed configuration has removed the leader from the voters (Raft thesis, section 4.2.2)."""
    return node_id not in configuration.voters and node_id not in configuration.old and configured_at <= commit


def has_same_data_directory(recorded_id: int, reported_id: int) -> bool:
    """Checks whether a peer still has the data directory that the configuration records for it.

    A node that has lost its disk has forgotten its votes and acknowledgements, so it must not vote under its old name
    (Raft paper, figure 2). If the configuration records no directory id (`recorded_id` is 0), any id is accepted.
    """
    return recorded_id in {0, reported_id}


def may_follow_leader(recorded_id: int, reported_id: int, local_cluster_id: int, leader_cluster_id: int) -> bool:
    """Returns False if a leader appears to have lost its disk or to belong to another cluster.

    A node that loses its disk gets a new data directory id. So a lost disk shows as a difference between `reported_id`,
    which the leader sent, and `recorded_id`, which this node has on record for the leader. 0 means unknown.
    """
    # A leader's disk is intact if its data directory id matches the id that this node has recorded for it. A leader of
    # release 0.1.0 sends no id, so it is trusted without a check.
    if reported_id in {0, recorded_id}:
        return True
    if recorded_id:
        # The leader's disk was wiped at some point, because its data directory has a new id. Whether this node may
        # follow the leader depends on what happened next:
        #
        # - Safe: the leader was added to the cluster again, by a log entry that this node has not received yet.
        # - Unsafe: the leader was elected by other wiped nodes, and may lack committed entries (Raft paper, figure 2).
        #
        # A wiped node forgets the cluster id, and learns it again only when it is added to the cluster. So follow the
        # leader only if it knows the cluster id.
        return local_cluster_id == leader_cluster_id != 0
    # An unknown leader may have joined recently. Follow it, unless its cluster id shows that it leads another cluster.
    return local_cluster_id in {0, leader_cluster_id}


# --- elections --------------------------------------------------------------------------------------------------------


def majority_size(voters: int) -> int:
    """Returns the size of a majority. Any two majorities share a voter (Raft paper, section 5.2)."""
    return voters // 2 + 1


def is_log_up_to_date(last_term: int, last_index: int, local_term: int, local_index: int) -> bool:
    """Returns whether a candidate's log is at least as up to date as the voter's (Raft paper, section 5.4.1).

    The log whose last entry has the higher term wins. If the terms are equal, the longer log wins.
    """
    return (last_term, last_index) >= (local_term, local_index)


def may_vote(vote: str, candidate: str) -> bool:
    """Allows a vote for at most one candidate per term (Raft paper, section 5.2)."""
    return vote in {"", candidate}


def vote_after_term_change(vote: str, local_term: int, term: int) -> str:
    """Returns a node's vote after it moves to `term`. Only a higher term clears the vote.

    See the Raft paper, figure 2, section 5.2.
    """
    if term > local_term:
        return ""
    return vote


def has_heard_from_leader_recently(
    leader_heard_at: int, now: int, min_election_timeout: int, _is_pre_vote: bool
) -> bool:
    """Checks whether this node has heard from a leader within the minimum election timeout.

    If so, the node denies votes and pre-votes (Raft thesis, sections 4.2.3, 9.6).
    """
    return now - leader_heard_at < min_election_timeout


def is_vote_for_current_election(reply_round: int, current_round: int) -> bool:
    """Checks that a vote belongs to the current election attempt.

    An older pre-vote must not count. The voter may have heard from a leader since then, and would now refuse (Raft
    thesis, section 9.6).
    """
    return reply_round == current_round


def has_vote_quorum(quorum: Quorum, voter_sets: VoterSets, grants: Mapping[str, int]) -> bool:
    """Checks whether the voters in `grants` form a quorum. Duplicate grants from one voter count once.

    See the Raft paper, section 5.2.
    """
    return max_value_reached_by_quorum(quorum, voter_sets, dict.fromkeys(grants, 1)) == 1


def may_remain_leader(last_contact: int, now: int, limit: int) -> bool:
    """Checks that the leader has heard from a quorum in the last `limit` nanoseconds. A `limit` of 0 always passes.

    If the check fails, the leader steps down, so that its clients try another node (Raft thesis, section 6.2).
    """
    return limit == 0 or now - last_contact < limit


def last_time_quorum_and_disk_replied(quorum_replied_at: int, disk_replied_at: int) -> int:
    """Returns the last time at which both a quorum and the leader's own disk were known to respond.

    The leader steps down if this time is too long ago. The disk matters because a leader with a hung disk cannot count
    its own copy of an entry. It may then be unable to commit, just like a leader that has lost its quorum (Raft thesis,
    section 6.2; hashicorp/raft#503).
    """
    return min(quorum_replied_at, disk_replied_at)


def may_send_timeout_now(match: int, last_index: int) -> bool:
    """Allows a leadership transfer only to a follower that has the leader's whole log (Raft thesis, section 3.10).

    A follower that lacks entries could lose its election, because nodes with a longer log would not vote for it. The
    cluster would then have no leader for a while.
    """
    return match == last_index


def accepts_timeout_now(leader_term: int, local_term: int, is_from_leader: bool) -> bool:
    """Accepts TimeoutNow only from the leader that the node follows in its current term (Raft thesis, section 3.10)."""
    return leader_term == local_term and is_from_leader


def reply_forces_step_down(reply_term: int, local_term: int) -> bool:
    """Checks whether a reply has a higher term, which turns its receiver into a follower (Raft paper, section 5.1)."""
    return reply_term > local_term


# --- durability -------------------------------------------------------------------------------------------------------


def disk_write_required_before_send(_message_kind: str, last_write_number: int, has_unwritten_changes: bool) -> int:
    """Returns which disk write must be durable before a message may be sent. Disk writes are numbered in order.

    A message must wait until all earlier state changes are on disk (Raft paper, figure 2). If some changes have not
    been handed to the disk yet, the next write will contain them, so the message waits for that write.

    This holds for every kind of message, because any message may reveal a new term or acknowledge new entries.
    """
    if has_unwritten_changes:
        return last_write_number + 1
    return last_write_number


def durable_index_after_truncation(last: int, truncated_from: int) -> int:
    """Returns the last log index that a pending disk write will make durable, after the log has been truncated.

    For example, a write covers the entries up to 9, and then entries 7 to 9 are truncated. The result is 6.
    """
    return min(last, truncated_from - 1)


# --- replication ------------------------------------------------------------------------------------------------------


def accepts_leader_term(leader_term: int, local_term: int) -> bool:
    """Returns False if a leader's message has a stale term (Raft paper, figure 2, AppendEntries, step 1)."""
    return leader_term >= local_term


def leader_has_committed_entry(local_term: int | None, leader_term: int) -> bool:
    """Checks that the leader agrees with an entry that this follower has committed.

    The entry must have the same term on both nodes. If the follower has compacted the entry, `local_term` is None and
    the check passes.

    See the Raft paper, figure 3, leader completeness.
    """
    return local_term in {None, leader_term}


def previous_entry_matches(local_prev_term: int | None, prev_term: int) -> bool:
    """Checks that the follower's log has an entry at prevLogIndex whose term is prevLogTerm.

    See the Raft paper, figure 2, AppendEntries, step 2.
    """
    return local_prev_term == prev_term


def has_term_conflict(local_term: int, entry_term: int) -> bool:
    """Checks whether a local entry conflicts with the leader's entry at the same index.

    A follower may truncate its log only at such a conflict (Raft paper, figure 2, AppendEntries, step 3).
    """
    return local_term != entry_term


def entries_after_conflict(entries: tuple[Entry, ...], _tail: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Returns what a follower's log should contain from the first conflicting index on: only the leader's entries.

    All of the follower's own entries from that index on are discarded (Raft paper, figure 2, AppendEntries, step 3).
    """
    return entries


def last_index_to_acknowledge(prev_index: int, entries: int, _last_index: int) -> int:
    """Returns the index that a follower acknowledges: that of the last entry in the leader's message.

    The follower's log may be longer, but its later entries have not been compared with the leader's.

    See the Raft paper, section 5.3.
    """
    return prev_index + entries


def compute_follower_commit_index(leader_commit: int, verified_index: int, last_index: int) -> int:
    """Returns a follower's new commit index: the leader's commit index, capped at the last entry in the message.

    Later entries in the follower's log may differ from the leader's, so they must not be committed (Raft paper, figure
    2, AppendEntries, step 5).
    """
    # Compute the minimum by hand: this runs for every AppendEntries, and `min` is much slower.
    commit = leader_commit
    if verified_index < commit:
        commit = verified_index
    if last_index < commit:
        commit = last_index
    return commit


def conflict_hint(local_term: int | None, first_of_term: int, last_index: int) -> tuple[int, int]:
    """Returns the (index, term) hint that tells the leader where to retry after a follower rejects AppendEntries.

    If the follower has a conflicting entry, the hint is the first index of that entry's term, and the term itself. If
    the follower's log is too short, the hint is the index after its last entry, and term 0.

    See the Raft paper, section 5.3.
    """
    if local_term:
        return first_of_term, local_term
    return last_index + 1, 0


def next_index_after_rejection(match: int, rejected: int, hint: int) -> int:
    """Returns the log index from which the leader retries after a follower has rejected AppendEntries.

    `hint` is the index that the follower suggests. The result is always above `match`, because the follower has already
    acknowledged the entries up to there.
    """
    return max(match + 1, min(hint, rejected))


def is_reply_term_current(reply_term: int, local_term: int) -> bool:
    """Returns False for a reply from an earlier term, which the leader must ignore (Raft paper, section 5.1).

    The follower's log may have changed since it sent that reply.
    """
    return reply_term >= local_term


def leader_match_index(durable: int, _last_index: int) -> int:
    """Returns the leader's own match index, which covers only the entries that are on its disk.

    See the Raft thesis, section 10.2.1.
    """
    return durable


def highest_index_stored_by_quorum(
    quorum: Quorum, voter_sets: VoterSets, matches: Mapping[str, int], _leader: str
) -> int:
    """Returns the highest log index that a quorum has stored (Raft paper, section 5.3).

    The leader gets no special treatment. For example, a leader that is being removed is not a voter in the new
    configuration, so its copy does not count towards that configuration's majority (Raft thesis, section 4.2.2).
    """
    return max_value_reached_by_quorum(quorum, voter_sets, matches)


def may_commit(entry_term: int | None, own_term: int) -> bool:
    """Checks that an entry is from the leader's current term (Raft paper, section 5.4.2, figure 8).

    A leader must not commit an entry from an older term just because a majority has stored it.
    """
    return entry_term == own_term


def last_index_to_apply(commit: int, _last_index: int) -> int:
    """Returns the last index that may be applied, which is the commit index (Raft paper, figure 2, all servers)."""
    return commit


def indexes_to_apply(applied: int, end: int) -> Sequence[int]:
    """Returns the log indexes to apply next, from `applied + 1` to `end`.

    All nodes reach the same state only if they apply every entry once and in order (Raft paper, section 5.3).
    """
    return range(applied + 1, end + 1)


# --- snapshots --------------------------------------------------------------------------------------------------------


def is_snapshot_due(entries: int, size: int, max_entries: int, max_bytes: int) -> bool:
    """Returns whether the log has grown enough since the last snapshot to take a new one (Raft thesis, section 5.1.2).

    Setting `max_entries` to 0 disables automatic snapshots.
    """
    return max_entries > 0 and (entries >= max_entries or size >= max_bytes)


def last_index_to_compact(durable_snapshot_index: int, _newest_snapshot_index: int) -> int:
    """Returns the index up to which the log may be compacted: the end of the newest snapshot that is on disk.

    A snapshot that is still being written does not count. See the Raft paper, section 7.
    """
    return durable_snapshot_index


def should_install_snapshot(last_included: int, commit: int) -> bool:
    """Checks that a snapshot is ahead of the commit index. An older one would undo committed entries.

    See the Raft paper, figure 13.
    """
    return last_included > commit


def should_keep_log_after_snapshot(local_term: int | None, snapshot_term: int) -> bool:
    """Keeps the log only if it contains the snapshot's last included entry (Raft paper, figure 13, steps 6 and 7)."""
    return local_term == snapshot_term


def is_same_snapshot(digest: str, other_digest: str) -> bool:
    """Returns whether two snapshot digests are equal.

    A mismatch means that a received part is corrupt or belongs to another snapshot (Raft paper, figure 13; Raft thesis,
    section 5.1).
    """
    return digest == other_digest


def configuration_to_store_in_snapshot(
    configurations: Sequence[IndexedConfiguration], last_included: int
) -> IndexedConfiguration:
    """Returns the cluster configuration to store in a snapshot: the one in effect at the snapshot's last index.

    A node that joins from this snapshot needs it to know the members. See the Raft paper, section 7.
    """
    included = [
        (index, configuration) for index, configuration in configurations if not index or index <= last_included
    ]
    return included[-1]


def applied_index_after_restore(last_included: int) -> int:
    """Returns the applied index after loading a snapshot, which is the snapshot's last index.

    See the Raft paper, figure 13, step 8.
    """
    return last_included


# --- clients ----------------------------------------------------------------------------------------------------------


def prepare_command_for_log(command: Command, _get_value: Callable[[str], Value]) -> Command | Answer:
    """Returns a client's command unchanged, just before the leader adds it to the log.

    The function exists so that a deliberate bug can replace it, for example to check a compare-and-set too early.
    """
    return command


def log_entries_for_command(entry: Entry) -> tuple[Entry, ...]:
    """Puts a command into one log entry, so that a transaction commits completely or not at all.

    See the Raft paper, section 5.3.
    """
    return (entry,)


def pending_write_outcome_on_step_down() -> Outcome | None:
    """Returns None, so that clients with uncommitted writes get no reply yet when their leader steps down.

    The clients must keep waiting, because the next leader may still commit their entries (Raft paper, section 5.4.2).
    """
    return None


def is_entry_that_client_proposed(waiter_term: int, entry_term: int) -> bool:
    """Checks that an applied entry is the write that a client is waiting for, by comparing their terms.

    The index alone does not identify the write, because a later leader may have put a different entry at that index.
    """
    return waiter_term == entry_term


def read_index(commit_index: int, first_index_of_term: int) -> int:
    """Returns how far the log must be applied before a linearizable read is served.

    The read must see all writes that completed before it arrived, so this is normally the commit index. But a new
    leader's commit index may be outdated. The read therefore also waits for the first entry of the leader's term, which
    comes after everything that earlier leaders committed.

    See the Raft thesis, section 6.4, steps 1 and 2.
    """
    return max(commit_index, first_index_of_term)


def lease_start(sent_at: int, _acknowledged_at: int) -> int:
    """Returns the start of a lease, which is the time when the leader sent the heartbeats (Raft thesis, section 6.4.1).

    Starting when the replies arrive would be unsafe, because the followers' election timers start earlier.
    """
    return sent_at


def no_vote_period_after_heartbeat(min_election_timeout: int, withholds_votes: bool, max_clock_drift: int) -> int:
    """Returns how long after each heartbeat a follower promises the leader not to vote in any election.

    The leader's read lease relies on this promise. A follower that has leases disabled promises nothing (0), because it
    may vote immediately after a restart.
    """
    if withholds_votes and max_clock_drift:
        return min_election_timeout
    return 0


def voter_no_vote_period(reported: int, _leader_period: int) -> int:
    """Returns the time after a heartbeat during which the leader can rely on a follower not to vote.

    The leader uses the value that the follower reported. Using its own setting would be unsafe, because the follower
    may have a shorter election timeout (Raft thesis, section 6.4.1).
    """
    return reported


def lease_end(start: int, no_vote_period: int, drift: int) -> int:
    """Returns the time at which the leader's lease expires. No other leader can be elected before then.

    The lease is shortened by `drift` parts per million, in case the leader's clock runs slow (Raft thesis, section
    6.4.1).
    """
    return start + no_vote_period * (MILLION - drift) // MILLION - no_vote_period // LEASE_MARGIN_DIVISOR


def may_read_by_lease(now: int, end: int, is_transferring: bool) -> bool:
    """Checks that the leader's lease has not expired, and that no leadership transfer has started.

    A transfer voids the lease, because it elects a new leader immediately (Raft thesis, sections 6.4.1, 3.10).
    """
    return now < end and not is_transferring


def time_to_refuse_votes_after_restart(promised_period_ns: int) -> int:
    """Returns how long a node must refuse to vote after a restart (Raft thesis, section 6.4.1).

    A leader may still hold a lease, but the node has forgotten when it got the last heartbeat. To be safe, the node
    waits as if it had received a heartbeat at the moment of the restart.
    """
    return promised_period_ns


def is_read_confirmed_by_quorum(
    quorum: Quorum, voter_sets: VoterSets, rounds: Mapping[str, int], required_round: int
) -> bool:
    """Checks that a quorum has acknowledged heartbeats that were sent after the read arrived.

    This proves that there was no newer leader when the read arrived.

    See the Raft thesis, section 6.4, step 3.
    """
    return max_value_reached_by_quorum(quorum, voter_sets, rounds) >= required_round


def has_applied_up_to_read_index(applied: int, index: int) -> bool:
    """Checks that the state machine has applied the log up to the read's index (Raft thesis, section 6.4, step 4)."""
    return applied >= index


@dataclass(frozen=True, slots=True)
class Rules:
    """The functions that make Raft's safety decisions.

    The defaults are the correct implementations. A deliberately buggy node replaces one of them.
    """

    quorum: Quorum = majority_size
    list_voter_groups_needing_majority: Callable[[Configuration], VoterSets] = list_voter_groups_needing_majority
    active_configuration: Callable[[Sequence[IndexedConfiguration], int], IndexedConfiguration] = active_configuration
    configurations_after_truncation: Callable[[list[IndexedConfiguration], int], list[IndexedConfiguration]] = (
        configurations_after_truncation
    )
    membership_change_error: Callable[[int, int, int, bool], str | None] = membership_change_error
    is_learner_caught_up: Callable[[int, int, int], bool] = is_learner_caught_up
    may_campaign: Callable[[str, Sequence[IndexedConfiguration], int], bool] = may_campaign
    is_leader_removal_committed: Callable[[str, Configuration, int, int], bool] = is_leader_removal_committed
    has_same_data_directory: Callable[[int, int], bool] = has_same_data_directory
    may_follow_leader: Callable[[int, int, int, int], bool] = may_follow_leader

    is_log_up_to_date: Callable[[int, int, int, int], bool] = is_log_up_to_date
    may_vote: Callable[[str, str], bool] = may_vote
    vote_after_term_change: Callable[[str, int, int], str] = vote_after_term_change
    has_heard_from_leader_recently: Callable[[int, int, int, bool], bool] = has_heard_from_leader_recently
    is_vote_for_current_election: Callable[[int, int], bool] = is_vote_for_current_election
    has_vote_quorum: Callable[[Quorum, VoterSets, Mapping[str, int]], bool] = has_vote_quorum
    may_remain_leader: Callable[[int, int, int], bool] = may_remain_leader
    last_time_quorum_and_disk_replied: Callable[[int, int], int] = last_time_quorum_and_disk_replied
    may_send_timeout_now: Callable[[int, int], bool] = may_send_timeout_now
    accepts_timeout_now: Callable[[int, int, bool], bool] = accepts_timeout_now
    reply_forces_step_down: Callable[[int, int], bool] = reply_forces_step_down

    disk_write_required_before_send: Callable[[str, int, bool], int] = disk_write_required_before_send
    durable_index_after_truncation: Callable[[int, int], int] = durable_index_after_truncation

    accepts_leader_term: Callable[[int, int], bool] = accepts_leader_term
    leader_has_committed_entry: Callable[[int | None, int], bool] = leader_has_committed_entry
    previous_entry_matches: Callable[[int | None, int], bool] = previous_entry_matches
    has_term_conflict: Callable[[int, int], bool] = has_term_conflict
    entries_after_conflict: Callable[[tuple[Entry, ...], tuple[Entry, ...]], tuple[Entry, ...]] = entries_after_conflict
    last_index_to_acknowledge: Callable[[int, int, int], int] = last_index_to_acknowledge
    compute_follower_commit_index: Callable[[int, int, int], int] = compute_follower_commit_index
    conflict_hint: Callable[[int | None, int, int], tuple[int, int]] = conflict_hint
    next_index_after_rejection: Callable[[int, int, int], int] = next_index_after_rejection
    is_reply_term_current: Callable[[int, int], bool] = is_reply_term_current
    leader_match_index: Callable[[int, int], int] = leader_match_index
    highest_index_stored_by_quorum: Callable[[Quorum, VoterSets, Mapping[str, int], str], int] = (
        highest_index_stored_by_quorum
    )
    may_commit: Callable[[int | None, int], bool] = may_commit
    last_index_to_apply: Callable[[int, int], int] = last_index_to_apply
    indexes_to_apply: Callable[[int, int], Sequence[int]] = indexes_to_apply

    is_snapshot_due: Callable[[int, int, int, int], bool] = is_snapshot_due
    last_index_to_compact: Callable[[int, int], int] = last_index_to_compact
    should_install_snapshot: Callable[[int, int], bool] = should_install_snapshot
    should_keep_log_after_snapshot: Callable[[int | None, int], bool] = should_keep_log_after_snapshot
    is_same_snapshot: Callable[[str, str], bool] = is_same_snapshot
    configuration_to_store_in_snapshot: Callable[[Sequence[IndexedConfiguration], int], IndexedConfiguration] = (
        configuration_to_store_in_snapshot
    )
    applied_index_after_restore: Callable[[int], int] = applied_index_after_restore

    prepare_command_for_log: Callable[[Command, Callable[[str], Value]], Command | Answer] = prepare_command_for_log
    log_entries_for_command: Callable[[Entry], tuple[Entry, ...]] = log_entries_for_command
    pending_write_outcome_on_step_down: Callable[[], Outcome | None] = pending_write_outcome_on_step_down
    is_entry_that_client_proposed: Callable[[int, int], bool] = is_entry_that_client_proposed
    read_index: Callable[[int, int], int] = read_index
    lease_start: Callable[[int, int], int] = lease_start
    # The simulator calls this field by name, also in older revisions (`--build git:REV`), so do not rename it.
    patience: Callable[[int, bool, int], int] = no_vote_period_after_heartbeat
    voter_no_vote_period: Callable[[int, int], int] = voter_no_vote_period
    lease_end: Callable[[int, int, int], int] = lease_end
    may_read_by_lease: Callable[[int, int, bool], bool] = may_read_by_lease
    time_to_refuse_votes_after_restart: Callable[[int], int] = time_to_refuse_votes_after_restart
    is_read_confirmed_by_quorum: Callable[[Quorum, VoterSets, Mapping[str, int], int], bool] = (
        is_read_confirmed_by_quorum
    )
    has_applied_up_to_read_index: Callable[[int, int], bool] = has_applied_up_to_read_index


RAFT = Rules()
