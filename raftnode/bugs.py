"""Defines deliberate bugs in the Raft protocol ("planted bugs"), to check that the tests can find them.

Each bug is a function with a realistic mistake, which replaces one correct function of the node. Some bugs also change
timeouts or size limits, so that the mistake shows more often. Those settings alone break nothing. The rest of the
node's code knows nothing about the bugs. `raftnode.build.CURRENT` is the node without any bug.

Bugs in the state machine, client handling, snapshots and storage are in `planted_store_bugs.py`. `BUGS` lists the bugs
of both files.
"""

# ruff: noqa: FBT001 - buggy functions have the signatures of the correct ones

from __future__ import annotations

from collections.abc import Mapping, Sequence

from . import planted_store_bugs
from .configuration import IndexedConfiguration, all_voters
from .messages import Configuration, Entry, HardState, Limits
from .planted_bug_decorators import (
    SECOND,
    SLOW_STEP_DOWN,
    Bug,
    cite_real_world_bugs,
    document_broken_rule,
    document_how_detected,
    plant_bug,
)
from .safety_rules import RAFT, REFUSAL, VOTE, Quorum, VoterSets, disk_write_required_before_send
from .storage import DURABLE

__all__ = ["BUGS", "Bug"]

# Settings for elections as in the Raft paper (9.3): timeouts of 150-300 ms, no pre-vote, and nodes vote even while they
# hear from a leader. An isolated node then keeps raising its term, and forces an election when it reconnects.
PLAIN_ELECTIONS = Limits(pre_vote=False, sticky=False, election_min=SECOND * 3 // 20, election_max=SECOND * 3 // 10)
# Settings that enable lease reads and tolerate 60 % clock drift. Even if the leader's clock runs at half speed, its
# lease expires before the other nodes can elect a new leader.
LEASES_WITH_HIGH_DRIFT = Limits(lease_drift=600_000, election_min=SECOND * 3 // 20, election_max=SECOND * 4 // 20)
# Settings that enable lease reads and assume that all clocks run at nearly the same speed.
LEASES_WITH_LOW_DRIFT = Limits(lease_drift=110_000, election_min=SECOND * 3 // 20, election_max=SECOND * 4 // 20)

# --- elections --------------------------------------------------------------------------------------------------------


@document_broken_rule("at most one candidate gets a node's vote in a term (paper 5.2)")
@document_how_detected("one-vote-a-term: two candidates of the same term ask the same voter")
@cite_real_world_bugs("camunda/camunda#5356")
@plant_bug("vote-twice", 1, RAFT.may_vote)
def vote_twice(_vote: str, _candidate: str) -> bool:
    """Votes for every candidate, even for a second one in the same term."""
    return True


@document_broken_rule("the vote (votedFor) survives restarts (paper figure 2, persistent state)")
@document_how_detected("promise-kept: a voter restarts, and votes again in the same term")
@cite_real_world_bugs("bakwc/PySyncObj#84, datatechnology/cornerstone#65")
@plant_bug("vote-not-persisted", 2, DURABLE.recover_hard_state)
def forget_vote_on_restart(stored_term_and_vote: HardState) -> HardState:
    """Restores the term after a restart, but not the vote."""
    return HardState(stored_term_and_vote.term, "")


@document_broken_rule(
    "the term and the vote (currentTerm, votedFor) survive restarts (paper figure 2, persistent state)"
)
@document_how_detected("append: all nodes are killed, terms start from 0 again, and a node with an old log is elected")
@cite_real_world_bugs("bakwc/PySyncObj#201, #202, wenweihu86/raft-java#57")
@plant_bug("term-not-persisted", 3, DURABLE.recover_hard_state, PLAIN_ELECTIONS, bare=True)
def forget_term_and_vote_on_restart(_stored_term_and_vote: HardState) -> HardState:
    """Restores the log after a restart, but neither the term nor the vote."""
    return HardState(0, "")


@document_broken_rule("a vote is given only to a log that is at least as up to date as the voter's (paper 5.4.1)")
@document_how_detected("leader-completeness: a node that lacks committed entries is elected, and overwrites them")
@cite_real_world_bugs("purecpp-org/raftcpp#209")
@plant_bug("vote-for-stale-log", 4, RAFT.is_log_up_to_date)
def vote_for_stale_log(_last_term: int, _last_index: int, _local_term: int, _local_index: int) -> bool:
    """Grants a vote without checking that the candidate's log is up to date."""
    return True


@document_broken_rule(
    "of two logs, the one whose last entry has the later term is more up to date, whatever its length (paper 5.4.1)"
)
@document_how_detected("leader-completeness: a deposed leader is elected again because of its many uncommitted entries")
@plant_bug("vote-compares-length-only", 5, RAFT.is_log_up_to_date, SLOW_STEP_DOWN)
def vote_by_log_length_only(_last_term: int, last_index: int, _local_term: int, local_index: int) -> bool:
    """Prefers the longer log, even if its last entry has an older term."""
    return last_index >= local_index


@document_broken_rule("a candidate needs the votes of a majority of nodes, not a majority of messages (paper 5.2)")
@document_how_detected("vote-quorum: the network duplicates a vote")
@cite_real_world_bugs("ktoso/akka-raft#45, xnnyygn/xraft#27, PySyncObj")
@plant_bug("votes-counted-by-message", 6, RAFT.has_vote_quorum)
def count_duplicate_votes(quorum: Quorum, voter_sets: VoterSets, grants: Mapping[str, int]) -> bool:
    """Counts a duplicated vote twice."""
    return all(sum(grants.get(voter, 0) for voter in voters) >= quorum(len(voters)) for voters in voter_sets)


@document_broken_rule("a node remembers its vote for the whole term, even when it becomes a follower again (paper 5.2)")
@document_how_detected("one-vote-a-term: there are two candidates, and the winner sends AppendEntries")
@cite_real_world_bugs("eliben/raft#27")
@plant_bug("vote-cleared-by-step-down", 7, RAFT.vote_after_term_change, PLAIN_ELECTIONS)
def clear_vote_on_same_term_step_down(_vote: str, _local_term: int, _term: int) -> str:
    """Clears the vote whenever the node becomes a follower, even within the same term."""
    return ""


@document_broken_rule("a node that still gets messages from a leader refuses pre-votes (thesis 9.6)")
@document_how_detected("liveness: a follower that was cut off comes back, and deposes a working leader")
@cite_real_world_bugs("canonical/raft#279 (similar)")
@plant_bug("prevote-ignores-live-leader", 8, RAFT.has_heard_from_leader_recently)
def grant_pre_vote_despite_live_leader(
    leader_heard_at: int, now: int, min_election_timeout: int, is_pre_vote: bool
) -> bool:
    """Grants a pre-vote even though this node has recently heard from a leader, and so should refuse."""
    return not is_pre_vote and now - leader_heard_at < min_election_timeout


@document_broken_rule("a pre-vote counts only for the attempt that asked for it (thesis 9.6)")
@document_how_detected("prevote-quorum: a pre-vote arrives so late that its voter follows a leader again")
@cite_real_world_bugs("tikv/raft-rs#83, #84")
@plant_bug("prevote-old-round", 9, RAFT.is_vote_for_current_election)
def count_pre_vote_from_earlier_round(_reply_round: int, _current_round: int) -> bool:
    """Counts a pre-vote that was granted in an earlier election attempt towards the current attempt."""
    return True


@document_broken_rule("a reply with a higher term makes a leader step down (paper 5.1)")
@document_how_detected("register and append: a deposed leader counts refusals as acknowledgements, and answers reads")
@cite_real_world_bugs("PySyncObj")
@plant_bug("ignores-higher-term", 10, RAFT.reply_forces_step_down, SLOW_STEP_DOWN, bare=True)
def ignore_higher_term_in_reply(_reply_term: int, _local_term: int) -> bool:
    """Does not step down when a reply has a higher term."""
    return False


@document_broken_rule("a leader that cannot commit steps down (thesis 6.2)")
@document_how_detected(
    "office-kept: the leader's own disk hangs, while its heartbeats keep the others from starting an election"
)
@cite_real_world_bugs("hashicorp/raft#503, tarantool/tarantool#9399")
@plant_bug("heartbeats-with-dead-disk", 25, RAFT.last_time_quorum_and_disk_replied)
def remain_leader_with_hung_disk(quorum_replied_at: int, _disk_replied_at: int) -> int:
    """Remains the leader as long as heartbeats are acknowledged, even if the local disk hangs."""
    return quorum_replied_at


@document_broken_rule("before a leader transfers its leadership, the other node has all of its log (thesis 3.10)")
@document_how_detected("transfer-caught-up: the leadership is transferred to a follower that lacks entries")
@plant_bug("transfer-to-lagging", 0, RAFT.may_send_timeout_now)
def transfer_leadership_to_lagging_follower(_match: int, _last_index: int) -> bool:
    """Sends TimeoutNow to a follower that lacks part of the log."""
    return True


@document_broken_rule("only its present leader can tell a node to start an election at once (thesis 3.10)")
@document_how_detected("terms-rule: that message arrives after the next election")
@plant_bug("timeout-now-of-the-past", 0, RAFT.accepts_timeout_now)
def accept_timeout_now_from_stale_leader(_leader_term: int, _local_term: int, _is_from_leader: bool) -> bool:
    """Accepts TimeoutNow from any node, even from the leader of an earlier term."""
    return True


@document_broken_rule("a vote is on stable storage before it is sent (paper figure 2, persistent state)")
@document_how_detected("promise-kept: a voter crashes before its vote is on disk, and votes again")
@cite_real_world_bugs("robustmq/robustmq#2039, NodeDB-Lab/nodedb#161")
@plant_bug("vote-before-durable", 0, RAFT.disk_write_required_before_send)
def send_vote_before_fsync(message_kind: str, last_write_number: int, has_unwritten_changes: bool) -> int:
    """Sends a vote before it is on disk."""
    if message_kind == VOTE:
        return 0
    return disk_write_required_before_send(message_kind, last_write_number, has_unwritten_changes)


@document_broken_rule("a term is on stable storage before any message contains it (paper figure 2, persistent state)")
@document_how_detected("promise-kept: a refusal contains a term that its sender forgets in a crash")
@cite_real_world_bugs("a bug in an early version of the built-in Raft store")
@plant_bug("term-before-durable", 0, RAFT.disk_write_required_before_send)
def send_new_term_before_fsync(message_kind: str, last_write_number: int, has_unwritten_changes: bool) -> int:
    """Sends a rejection that contains this node's new term, without waiting until that term is on disk.

    If the node then crashes, it restarts with an older term than the one that it has announced.
    """
    if message_kind == REFUSAL:
        return 0
    return disk_write_required_before_send(message_kind, last_write_number, has_unwritten_changes)


# --- replication ------------------------------------------------------------------------------------------------------


@document_broken_rule("AppendEntries with an older term is refused (paper figure 2, AppendEntries, receiver 1)")
@document_how_detected("append: two leaders share a follower, and each overwrites what the other has committed there")
@cite_real_world_bugs("butaneprotocol/oracles#32")
@plant_bug("obeys-older-term", 11, RAFT.accepts_leader_term, SLOW_STEP_DOWN, bare=True)
def accept_entries_from_stale_leader(_leader_term: int, _local_term: int) -> bool:
    """Accepts AppendEntries with a stale term."""
    return True


@document_broken_rule("an acknowledgement counts only in the term in which it was given (paper 5.1)")
@document_how_detected(
    "terms-rule, match-is-true: a node leads twice, and a reply from its first term arrives in its second"
)
@cite_real_world_bugs("PySyncObj, microsoft/CCF#5927")
@plant_bug("reply-of-old-term", 12, RAFT.is_reply_term_current)
def count_ack_from_earlier_term(_reply_term: int, _local_term: int) -> bool:
    """Counts an acknowledgement from an earlier term as if it belonged to the current term."""
    return True


@document_broken_rule(
    "only entries of the leader's own term are committed by counting replicas (paper 5.4.2, figure 8)"
)
@document_how_detected("commit-on-quorum: a new leader replicates an entry of an older term before one of its own")
@cite_real_world_bugs("logcabin/logcabin#44, bakwc/PySyncObj#169, async-raft/async-raft#108, canonical/raft#220")
@plant_bug("commits-older-term", 13, RAFT.may_commit)
def commit_old_term_entry_by_replica_count(entry_term: int | None, _local_term: int) -> bool:
    """Commits an entry as soon as a majority has it, even if the entry is from an older term (Raft paper, figure 8)."""
    return entry_term is not None


@document_broken_rule("decisions need more than half of the voters (paper 5.2, 5.3)")
@document_how_detected("register and append: both sides of a partition elect a leader and commit")
@plant_bug("quorum-half", 14, RAFT.quorum, bare=True)
def treat_half_of_voters_as_majority(voters: int) -> int:
    """Treats half of the voters as a majority."""
    return voters // 2


@document_broken_rule("an entry is committed once a majority of distinct nodes has it (paper 5.3)")
@document_how_detected("commit-on-quorum: a leader commits with one copy fewer than a majority")
@plant_bug("leader-counts-itself-twice", 15, RAFT.highest_index_stored_by_quorum)
def count_leader_twice_in_quorum(quorum: Quorum, voter_sets: VoterSets, matches: Mapping[str, int], leader: str) -> int:
    """Counts the leader's copy of an entry twice: once as the leader, and again as one of the voters."""
    indexes = []
    for voters in voter_sets:
        copies = [matches[leader], *(matches[voter] for voter in voters)]
        indexes.append(sorted(copies, reverse=True)[quorum(len(voters)) - 1])
    return min(indexes)


@document_broken_rule("a leader's own copy counts only once it is durable (thesis 10.2.1)")
@document_how_detected("commit-on-quorum: a leader commits before the entry is on its own disk")
@cite_real_world_bugs("etcd-io/etcd#14370")
@plant_bug("leader-counts-unsynced-self", 16, RAFT.leader_match_index)
def count_leader_in_quorum_before_fsync(_durable: int, last_index: int) -> int:
    """Counts the leader towards the majority for an entry before the entry is on the leader's disk."""
    return last_index


@document_broken_rule(
    "a follower commits up to the last entry that the message covers (paper figure 2, AppendEntries, receiver 5)"
)
@document_how_detected("state-machine-safety: a heartbeat arrives before the entries that would replace wrong ones")
@cite_real_world_bugs("atomix/copycat#265, scylladb/scylladb#9965")
@plant_bug("commit-past-match", 17, RAFT.compute_follower_commit_index)
def commit_unverified_follower_entries(leader_commit: int, _verified_index: int, last_index: int) -> int:
    """Lets a follower commit entries that it has not compared with the leader's log."""
    return min(leader_commit, last_index)


@document_broken_rule(
    "a follower acknowledges only the entries that the message let it check, not its whole log (paper 5.3)"
)
@document_how_detected("match-is-true: a follower with entries that the leader lacks answers a heartbeat")
@cite_real_world_bugs("microsoft/CCF#6016")
@plant_bug("ack-past-check", 18, RAFT.last_index_to_acknowledge)
def ack_unverified_follower_entries(_prev_index: int, _entries: int, last_index: int) -> int:
    """Acknowledges the follower's whole log, even entries that were never compared with the leader's."""
    return last_index


@document_broken_rule("entries are appended only after an entry that leader and follower share (paper 5.3)")
@document_how_detected(
    "append: a follower that missed entries appends later ones, and answers or leads without the missing ones"
)
@plant_bug("no-prev-check", 19, RAFT.previous_entry_matches, bare=True)
def skip_previous_entry_check(_local_prev_term: int | None, _prev_term: int) -> bool:
    """Accepts AppendEntries without checking that the follower's log matches prevLogIndex and prevLogTerm."""
    return True


@document_broken_rule(
    "a follower removes entries only if one of them conflicts with the leader's (paper figure 2, AppendEntries, "
    "receiver 3)"
)
@document_how_detected("promise-kept: a delayed message removes entries that were acknowledged since")
@cite_real_world_bugs("ktoso/akka-raft#66, PySyncObj")
@plant_bug("truncates-on-reorder", 20, RAFT.has_term_conflict)
def truncate_log_without_conflict(_local_term: int, _entry_term: int) -> bool:
    """Treats every received entry as a conflict, and truncates the log there even if it already has that entry.

    A delayed AppendEntries then deletes newer entries that the follower has already acknowledged.
    """
    return True


@document_broken_rule(
    "a follower removes an entry that conflicts, and all entries after it (paper figure 2, AppendEntries, receiver 3)"
)
@document_how_detected("form, log-matching: a deposed leader with many uncommitted entries follows the next leader")
@cite_real_world_bugs("mofa-org/mofa#1150")
@plant_bug("keeps-tail-after-conflict", 21, RAFT.entries_after_conflict)
def keep_log_tail_after_conflict(entries: tuple[Entry, ...], tail: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Overwrites the conflicting entries, but keeps the entries after them."""
    return entries + tail[len(entries) :]


@document_broken_rule(
    "the next entry to send comes after all that the follower has acknowledged: next > match (paper figure 2, leaders)"
)
@document_how_detected("match-is-true: a refusal arrives after a later acknowledgement")
@cite_real_world_bugs("etcd-io/raft#148, #149")
@plant_bug("next-below-match", 22, RAFT.next_index_after_rejection)
def rewind_next_index_past_match_index(_match: int, rejected: int, hint: int) -> int:
    """Lets a delayed rejection move the leader's next index back to entries that the follower has acknowledged."""
    return max(1, min(hint, rejected))


@document_broken_rule("entries are appended only if the log has the entry right before them (paper 5.3)")
@document_how_detected("log-matching: one of several messages is lost, and the entries of the next one take its place")
@cite_real_world_bugs("RedisLabs/redisraft#43 (similar)")
@plant_bug("append-over-gap", 23, RAFT.previous_entry_matches)
def append_despite_missing_previous_entry(local_prev_term: int | None, prev_term: int) -> bool:
    """Accepts entries even if the previous entry is missing, so it appends them at the wrong indexes."""
    return local_prev_term is None or local_prev_term == prev_term


@document_broken_rule("after a refusal, a leader tries an earlier entry, until the logs match (paper 5.3)")
@document_how_detected("liveness: a follower that missed entries refuses the same message forever")
@cite_real_world_bugs("cubefs/cubefs#2376, ClickHouse/NuRaft#105")
@plant_bug("bad-conflict-hint", 24, RAFT.conflict_hint)
def omit_conflict_hint_for_short_log(local_term: int | None, first_of_term: int, _last_index: int) -> tuple[int, int]:
    """Makes a follower whose log is too short reject AppendEntries without saying where its log ends.

    The leader then never goes back to an earlier entry, and resends the same message forever.
    """
    if local_term:
        return first_of_term, local_term
    return 0, 0


@document_broken_rule("entries are on stable storage before they are acknowledged (paper figure 2)")
@document_how_detected(
    "promise-kept: a duplicate of a message arrives before the entries of the first copy are on disk"
)
@cite_real_world_bugs("a bug in an early version of the built-in Raft store")
@plant_bug("duplicate-ack-early", 0, RAFT.disk_write_required_before_send)
def ack_duplicate_append_before_fsync(_message_kind: str, last_write_number: int, has_unwritten_changes: bool) -> int:
    """Acknowledges a duplicate AppendEntries at once, although its entries may not be durable yet."""
    if has_unwritten_changes:
        return last_write_number + 1
    return 0


@document_broken_rule(
    "a write to disk counts only for the entries that it wrote, not for later ones at the same indexes (thesis 10.2.1)"
)
@document_how_detected(
    "commit-on-quorum: a node replaces entries, is elected, and counts the new ones as durable because the old ones "
    "were"
)
@cite_real_world_bugs(
    "similar: databendlabs/openraft identifies the log's last write by leader and index for this reason"
)
@plant_bug("stale-persist-counts", 0, RAFT.durable_index_after_truncation)
def keep_durable_index_after_truncation(last_written_index: int, _truncated_from: int) -> int:
    """Treats a log entry as durable when only the entry that it replaced has been written to disk.

    For example, entry 7 is being written to disk when a new leader replaces it. The old write then finishes, and the
    node believes that the new entry 7 is on disk.
    """
    return last_written_index


# --- membership -------------------------------------------------------------------------------------------------------


@document_broken_rule(
    "during a change of members, a majority of the old and a majority of the new voters must agree (thesis 4.3)"
)
@document_how_detected(
    "commit-on-quorum, vote-quorum: a partition separates old and new voters during a change of members"
)
@cite_real_world_bugs("camunda/camunda#60086, async-raft/async-raft#62")
@plant_bug("joint-one-majority", 56, RAFT.list_voter_groups_needing_majority)
def use_single_majority_in_joint_consensus(configuration: Configuration) -> VoterSets:
    """Counts one majority over the old and new voters together during a membership change.

    Joint consensus requires two: a majority of the old voters, and a majority of the new ones.
    """
    voters = all_voters(configuration)
    if not voters:
        return ()
    return (voters,)


@document_broken_rule("a node uses the last configuration in its log, committed or not (thesis 4.1)")
@document_how_detected("configuration-in-force: any change of members")
@cite_real_world_bugs("etcd-io/etcd#7625, etcd-io/raft#372")
@plant_bug("config-at-commit", 57, RAFT.active_configuration)
def activate_configuration_only_on_commit(
    configurations: Sequence[IndexedConfiguration], commit: int
) -> IndexedConfiguration:
    """Waits for a new configuration to commit before using it. Raft requires using it as soon as it is in the log."""
    return next(
        (index, configuration) for index, configuration in reversed(configurations) if not index or index <= commit
    )


@document_broken_rule("no change begins before an entry of the leader's term is committed (raft-dev 2015, thesis 4.1)")
@document_how_detected("one-change-at-a-time: a newly elected leader is asked for a change of members")
@cite_real_world_bugs("atomix/copycat#23, AxonIQ/axon-server-se#120")
@plant_bug("change-before-noop", 58, RAFT.membership_change_error)
def change_membership_before_noop_commits(
    commit_index: int, _first_index_of_term: int, configuration_index: int, in_progress: bool
) -> str | None:
    """Starts a membership change before any entry of the current term is committed."""
    if in_progress or configuration_index > commit_index:
        return "change-under-way"
    return None


@document_broken_rule("only one change of members is in progress at a time (thesis 4.1, 4.3)")
@document_how_detected("one-change-at-a-time, joint-consensus: a second change is requested right after the first")
@cite_real_world_bugs("RedisLabs/raft da936a9, RedisLabs/redisraft#17")
@plant_bug("two-changes", 59, RAFT.membership_change_error)
def allow_concurrent_membership_changes(
    commit_index: int, first_index_of_term: int, _configuration_index: int, _in_progress: bool
) -> str | None:
    """Starts a membership change while another one is in progress."""
    if commit_index < first_index_of_term:
        return "term-not-committed"
    return None


@document_broken_rule("a leader that is not a member of the new configuration does not count itself (thesis 4.2.2)")
@document_how_detected("commit-on-quorum: the leader is removed while another node does not answer")
@cite_real_world_bugs("canonical/raft#233, RedisLabs/raft#13")
@plant_bug("removed-leader-counts-itself", 60, RAFT.highest_index_stored_by_quorum)
def count_removed_leader_in_quorum(
    quorum: Quorum, voter_sets: VoterSets, matches: Mapping[str, int], leader: str
) -> int:
    """Counts the leader towards the majority of a new configuration that has removed the leader."""
    indexes = []
    for voters in voter_sets:
        copies = [matches[leader], *(matches[voter] for voter in voters if voter != leader)]
        indexes.append(sorted(copies, reverse=True)[quorum(len(voters)) - 1])
    return min(indexes)


@document_broken_rule("learners do not count towards a majority (thesis 4.2.1)")
@document_how_detected("commit-on-quorum: a leader is cut off with its learners")
@cite_real_world_bugs("hashicorp/raft CHANGELOG 1.2.0 (#398)")
@plant_bug("learner-counted", 61, RAFT.highest_index_stored_by_quorum)
def count_learners_in_quorum(quorum: Quorum, voter_sets: VoterSets, matches: Mapping[str, int], _leader: str) -> int:
    """Counts the acknowledgements of learners like those of voters."""
    ranked = sorted(matches.values(), reverse=True)
    return min(ranked[quorum(len(voters)) - 1] for voters in voter_sets)


@document_broken_rule(
    "if the entry of a configuration is removed from the log, the configuration before it applies again (thesis 4.1)"
)
@document_how_detected(
    "configuration-in-force: a leader that is cut off starts a change of members, and later follows another leader"
)
@cite_real_world_bugs("canonical/raft#250, databendlabs/openraft#1808")
@plant_bug("config-not-rolled-back", 62, RAFT.configurations_after_truncation)
def keep_configuration_of_truncated_entry(
    configurations: list[IndexedConfiguration], _truncated_from: int
) -> list[IndexedConfiguration]:
    """Keeps a configuration active after its entry was truncated."""
    return configurations


@document_broken_rule(
    "a node that has lost its disk has forgotten its votes and acknowledgements, so it must not vote (paper figure 2)"
)
@document_how_detected(
    "copy-kept, prevote-quorum: a node loses its disk, comes back with the same id, and helps to elect a leader that "
    "lacks committed entries"
)
@cite_real_world_bugs("rethinkdb/rethinkdb#5289, etcd-io/raft: an id is used only once")
@plant_bug("wiped-node-votes", 63, RAFT.has_same_data_directory, needs_scenario=True)
def let_node_vote_after_disk_loss(_recorded_id: int, _reported_id: int) -> bool:
    """Lets a node keep voting after it has lost its disk, although it has forgotten its log and its votes."""
    return True


@document_broken_rule(
    "nodes do not follow a leader that they know to have lost its disk: it may lack committed entries (paper figure 2)"
)
@document_how_detected(
    "copy-kept: most nodes lose their disks, and elect a leader that removes the last copy from the others"
)
@cite_real_world_bugs("a former bug of the built-in Raft store")
@plant_bug("follows-wiped-leader", 0, RAFT.may_follow_leader)
def follow_leader_that_lost_its_disk(
    _recorded_id: int, _reported_id: int, _local_cluster_id: int, _leader_cluster_id: int
) -> bool:
    """Follows a leader that has lost its disk and restarted under its old id."""
    return True


# --- leases -----------------------------------------------------------------------------------------------------------


@document_broken_rule("a lease ends earlier than the election timeout, by as much as clocks may drift (thesis 6.4.1)")
@document_how_detected(
    "lease-kept, read-safety: a leader with a slow clock is cut off and replaced, but still answers reads by its lease"
)
@cite_real_world_bugs("the option ReadOnlyLeaseBased of etcd-io/raft")
@plant_bug("lease-ignores-drift", 30, RAFT.lease_end, LEASES_WITH_HIGH_DRIFT)
def ignore_clock_drift_in_lease(start: int, election_min: int, _drift: int) -> int:
    """Holds a lease for the whole minimum election timeout, as if clocks did not drift."""
    return start + election_min


@document_broken_rule(
    "a lease ends before any of its voters votes again, each after its own election timeout (thesis 6.4.1)"
)
@document_how_detected(
    "lease-kept, read-safety: a leader is cut off from voters whose election timeout is shorter than its own"
)
@cite_real_world_bugs("a former bug of the built-in Raft store")
@plant_bug("lease-by-own-timeout", 0, RAFT.voter_no_vote_period, Limits(lease_drift=110_000))
def compute_lease_from_leader_timeout_only(_reported: int, leader_period: int) -> int:
    """Computes the length of the leader's lease from its own election timeout instead of from the voters' timeouts.

    A voter with a shorter timeout can then help to elect a new leader while the lease is still running.
    """
    return leader_period


@document_broken_rule("a lease starts when its heartbeats were sent, not when they were answered (thesis 6.4.1)")
@document_how_detected(
    "lease-kept, read-safety: heartbeats are answered late, and the replaced leader still answers reads by its lease"
)
@plant_bug("lease-from-ack", 31, RAFT.lease_start, LEASES_WITH_LOW_DRIFT)
def start_lease_at_ack_instead_of_send(_sent_at: int, acknowledged_at: int) -> int:
    """Starts the leader's lease when its heartbeats are acknowledged instead of when they were sent.

    The followers restart their election timers earlier, when the heartbeats arrive. So the timers can expire before the
    lease does, and a new leader can be elected while the old leader still serves reads.
    """
    return acknowledged_at


@document_broken_rule(
    "a leader that transfers its leadership has no lease, because the voters vote at once (thesis 6.4.1, 3.10)"
)
@document_how_detected(
    "lease-kept, read-safety: a leader is cut off during the transfer, and still answers reads by its lease"
)
@cite_real_world_bugs("databendlabs/openraft#1749")
@plant_bug("lease-survives-transfer", 32, RAFT.may_read_by_lease, LEASES_WITH_LOW_DRIFT)
def keep_lease_during_leadership_transfer(now: int, end: int, _is_transferring: bool) -> bool:
    """Keeps serving reads under the leader's lease during a leadership transfer, when a new leader may exist."""
    return now < end


@document_broken_rule("a voter does not vote while a lease may run, even after a restart (thesis 6.4.1)")
@document_how_detected("lease-kept, read-safety: a voter restarts, and votes while the leader still has a lease")
@cite_real_world_bugs("databendlabs/openraft#1749 (similar)")
@plant_bug("restart-forgets-lease", 0, RAFT.time_to_refuse_votes_after_restart, LEASES_WITH_LOW_DRIFT)
def vote_during_leader_lease_after_restart(_promised: int) -> int:
    """Votes immediately after a restart, instead of first waiting for the leader's lease to expire.

    A new leader can then be elected while the old leader still serves reads under its lease.
    """
    return 0


BUGS: dict[str, Bug] = {
    bug.name: bug for bug in (*vars().values(), *vars(planted_store_bugs).values()) if isinstance(bug, Bug)
}
