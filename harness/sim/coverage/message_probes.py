"""Measures test coverage by counting how often a node receives unusual messages, such as one from an old term.

This covers both Raft messages and client requests. Unless its docstring says otherwise, each function runs before the
node has handled the message.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.sim.coverage.tracked_cluster_state import TrackedCluster, TrackedNode
from splitbrain.harness.sim.invariants.shadow_state import get_voter_groups, highest_value_reached_by_quorum
from splitbrain.raftnode.messages import (
    AppendEntries,
    AppendReply,
    Arrived,
    Effect,
    InstallReply,
    InstallSnapshot,
    Message,
    Read,
    ReadIndex,
    ReadIndexReply,
    Request,
    RequestVote,
    Send,
    TimeoutNow,
    Transfer,
    VoteReply,
)
from splitbrain.raftnode.replica import CANDIDATE, LEADER, PRE_CANDIDATE, Core


def count_stale_append_entries(cluster: TrackedCluster, node: TrackedNode, core: Core, message: AppendEntries) -> None:
    """Counts, for test coverage, an AppendEntries that has an old term or was sent before its sender restarted.

    If the message is not outdated, its term is saved in `node.append_term`. For speed, the caller then skips this
    function for further messages of that term.
    """
    if message.term < core.term:
        cluster.record_hit("append-of-old-term")
    elif 0 < message.round < cluster.first_rounds[message.leader]:
        cluster.record_hit("message-of-former-life")
    else:
        node.append_term, node.append_round, node.append_commit = message.term, message.round, message.commit


def count_unusual_append_entries(cluster: TrackedCluster, core: Core, message: AppendEntries) -> None:
    entries, log = message.entries, core.log
    if message.prev_index < log.base and message.term >= core.term:
        cluster.record_hit("entries-before-snapshot")
        return
    last_index = message.prev_index + len(entries)
    if last_index <= log.last_index and message.term >= core.term and log.term_at(last_index) == entries[-1].term:
        cluster.record_hit("append-repeated")
    if len(entries) == core.limits.entries_per_message > 1:
        cluster.record_hit("full-message")


def count_unusual_non_append_message(cluster: TrackedCluster, core: Core, message: Message) -> None:
    """Updates the coverage counters for an arriving Raft message other than AppendEntries and AppendReply."""
    if type(message) is RequestVote:
        if message.term < core.term and not message.pre:
            cluster.record_hit("candidacy-of-old-term")
        if message.round < cluster.first_rounds[message.candidate]:
            cluster.record_hit("message-of-former-life")
    elif type(message) is VoteReply:
        _probe_vote_reply(cluster, core, message)
    elif type(message) is ReadIndex:
        if core.role == LEADER and core.commit < core.first_of_term:
            cluster.record_hit("read-before-noop")
    elif type(message) is ReadIndexReply:
        if message.ticket in core.tickets:
            cluster.record_hit("follower-read" if message.index >= 0 else "follower-read-refused")
        elif message.ticket < cluster.first_rounds[core.id]:
            cluster.record_hit("reply-to-former-life")
    elif type(message) is TimeoutNow and (message.term != core.term or message.leader != core.leader):
        cluster.record_hit("transfer-late")
    elif type(message) is InstallSnapshot and message.term >= core.term:
        if message.snapshot.last.index <= core.commit:
            cluster.record_hit("snapshot-of-the-past")
        elif core.incoming is not None and core.incoming.snapshot.id != message.snapshot.id:
            cluster.record_hit("snapshot-changed")
    elif type(message) is InstallReply:
        progress = core.progress.get(message.follower)
        is_querying_offset = (
            progress is not None and progress.snapshot is not None and progress.offset == progress.snapshot.frames
        )
        if is_querying_offset and not message.done and message.offset > 0:
            cluster.record_hit("snapshot-resumed")


def count_unusual_append_reply(cluster: TrackedCluster, core: Core, reply: AppendReply) -> None:
    """Updates the coverage counters for an unusual reply to AppendEntries.

    A reply is unusual if it is a rejection, is outdated, or arrives before the leader's first commit in its term.
    """
    if reply.term < core.term or (reply.term == core.term and core.role != LEADER):
        cluster.record_hit("reply-to-old-leadership")
        if 0 < reply.round < cluster.first_rounds[core.id]:
            cluster.record_hit("reply-to-former-life")
    elif reply.term == core.term and reply.success:
        _probe_old_term_entry_on_majority(cluster, core, reply)
    elif reply.term == core.term and reply.hint_index:
        _probe_append_rejection(cluster, core, reply)


def _probe_append_rejection(cluster: TrackedCluster, core: Core, reply: AppendReply) -> None:
    rejected_index = reply.match
    progress = core.progress.get(reply.follower)
    if progress is None:
        return  # The follower has left the cluster.
    if rejected_index <= progress.match or (progress.probing and rejected_index != progress.next - 1):
        return  # The leader ignores this rejection, because it refers to an outdated AppendEntries.
    hint_skips_entries = reply.hint_index < rejected_index
    if reply.hint_term:
        cluster.record_hit("append-refused-clash")
        if hint_skips_entries:
            cluster.record_hit("hint-skips-term")
    else:
        cluster.record_hit("append-refused-short")
        if hint_skips_entries:
            cluster.record_hit("hint-skips-missing")


def _probe_old_term_entry_on_majority(cluster: TrackedCluster, core: Core, reply: AppendReply) -> None:
    """Counts the situation from figure 8 of the Raft paper, for test coverage.

    In that situation, a follower's reply shows that an uncommitted entry from an earlier term is now on a majority of
    nodes.
    """
    match_indexes = {core.id: core.durable, **{peer: progress.match for peer, progress in core.progress.items()}}
    match_indexes[reply.follower] = max(match_indexes.get(reply.follower, 0), reply.match)
    index = min(
        highest_value_reached_by_quorum(get_voter_groups(core.configuration), match_indexes), core.log.last_index
    )
    term = core.log.term_at(index) or 0
    if cluster.commit < index and term < core.term and (index, term) not in cluster.old_term_replicas:
        cluster.old_term_replicas[index, term] = [node for node, match in match_indexes.items() if match >= index]
        cluster.record_hit("earlier-term-on-majority")


def _probe_vote_reply(cluster: TrackedCluster, core: Core, reply: VoteReply) -> None:
    if reply.round < cluster.first_rounds[core.id]:
        cluster.record_hit("reply-to-former-life")
    if not reply.granted:
        cluster.record_hit("pre-vote-refused" if reply.pre else "vote-refused")
        return
    if reply.pre:
        expected_role, expected_term = PRE_CANDIDATE, core.term + 1
    else:
        expected_role, expected_term = CANDIDATE, core.term
    if core.role != expected_role or reply.term != expected_term or reply.round != core.round:
        cluster.record_hit("late-vote")


def count_vote_rejections_by_reason(cluster: TrackedCluster, core: Core, event: Arrived, effects: list[Effect]) -> None:
    """Counts, for test coverage, why the node rejected vote requests. Call this after the node has handled them."""
    for effect in effects:
        if type(effect) is not Send or type(effect.message) is not VoteReply or effect.message.granted:
            continue
        reply = effect.message
        for request in event.messages:
            if type(request) is not RequestVote or (request.candidate, request.pre) != (effect.to, reply.pre):
                continue
            if request.round != reply.round or request.term < core.term:
                continue
            has_older_log = (request.last_term, request.last_index) < (core.log.last_term, core.log.last_index)
            if request.term > core.term and not (request.pre and has_older_log):
                cluster.record_hit("vote-withheld")
            elif has_older_log:
                cluster.record_hit("vote-refused-for-log")
            elif not request.pre and core.vote != request.candidate:
                cluster.record_hit("vote-already-given")


def count_unusual_requests_to_leader(cluster: TrackedCluster, core: Core, requests: Sequence[Request]) -> None:
    is_deposed = cluster.newest_leader_term > core.term
    for request in requests:
        if type(request.ask) is not Read:
            if is_deposed:
                cluster.record_hit("write-at-old-leader")
            if core.handover is not None and type(request.ask) is not Transfer:
                cluster.record_hit("command-parked")
        elif not request.ask.stale:
            if is_deposed:
                cluster.record_hit("read-at-old-leader")
            if core.commit < core.first_of_term:
                cluster.record_hit("read-before-noop")
            if core.limits.lease_drift:
                _probe_read_with_leases(cluster, core)
    window = core.limits.window
    for progress in core.progress.values():
        if len(progress.in_flight) >= window:
            cluster.record_hit("window-full")


def _probe_read_with_leases(cluster: TrackedCluster, core: Core) -> None:
    is_lease_unexpired = cluster.hosts[core.id].clock.now() < core.lease_end
    if core.told_to_stand and is_lease_unexpired:
        cluster.record_hit("lease-given-up")
    elif core.lease_end > 0:
        cluster.record_hit("lease-read" if is_lease_unexpired else "lease-over")
