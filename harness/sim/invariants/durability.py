"""Checks that a node's terms, votes and acknowledgements are durable before it sends them, and survive its restarts.

A crash erases whatever a node had only in memory. But other nodes rely on the messages that it has sent, so any state
that a message reports must already be on disk (figure 2 of the Raft paper: "updated on stable storage before responding
to RPCs").
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.sim.invariants.root_causes import (
    explain_ack_sent_before_sync,
    explain_vote_sent_before_sync,
)
from splitbrain.harness.sim.invariants.shadow_state import ClusterShadow, NodeShadow, is_quorum, raise_violation
from splitbrain.raftnode.messages import AppendReply, InstallReply, Persist, RequestVote, Send, TimeoutNow, VoteReply
from splitbrain.raftnode.replica import LEADER
from splitbrain.raftnode.storage import Recovered

# --- Disk writes ---


def record_durable_writes(cluster: ClusterShadow, node: NodeShadow, batch: Sequence[Persist]) -> None:
    """Updates the checker's copy of the node's disk with the writes that have just become durable."""
    for persist in batch:
        number, first = persist.number, persist.first
        expected_number = node.durable_persist + 1
        if number != expected_number or (first and number not in node.pending_writes):
            raise_violation("form", node, f"has persist {number} reported as durable, but {expected_number} was next")
        node.durable_persist = number
        node.persist_issued_ns.pop(number, None)
        node.pending_truncations.pop(number, None)
        if persist.anew:
            node.disk_digests = [*cluster.committed_digests[:first], *node.pending_writes.pop(number)]
            node.disk_entries = [*cluster.entries[1:first], *persist.entries]
        elif first:
            node.disk_digests[first:] = node.pending_writes.pop(number)
            node.disk_entries[first - 1 :] = persist.entries
        hard_state = persist.hard_state
        if hard_state.term != node.disk_term or hard_state.vote != node.disk_vote:
            record_durable_vote(node, hard_state.term, hard_state.vote)


def record_durable_vote(node: NodeShadow, term: int, vote: str) -> None:
    """Records a term and vote that have reached the node's disk.

    Checks that the node votes only once per term, even across restarts (section 5.2 of the Raft paper).
    """
    node.disk_term = term
    node.disk_vote = vote
    if vote:
        first_vote = node.durable_votes.setdefault(term, vote)
        if first_vote != vote:
            message = f"votes for {vote} in term {term}, in which it has voted for {first_vote}"
            raise_violation("one-vote-a-term", node, message)


# --- Outgoing messages ---


def check_state_was_durable_before_send(cluster: ClusterShadow, node: NodeShadow, effect: Send) -> None:
    """Checks that a node has stored its term, vote or log entries on disk before it reports them in a Raft message."""
    message = effect.message
    term = message.term
    # Acknowledged entries must be on the sender's disk. Skip this check if the sender has moved to a later term since
    # it created the message, because the new leader may have overwritten those entries.
    if type(message) is AppendReply:
        if message.success and node.disk_term <= term:
            _check_acknowledgement(cluster, node, effect.to, term, message.match)
    elif type(message) is InstallReply:
        if message.done and node.disk_term <= term:
            _check_acknowledgement(cluster, node, effect.to, term, message.match)
    elif type(message) is VoteReply:
        if message.pre and message.granted:
            return  # A granted pre-vote names a term that has not begun, so that term need not be on disk.
        if message.granted:
            _check_vote_is_durable(node, term, effect.to)
    elif type(message) is RequestVote:
        if message.pre:
            node.pre_vote_round = message.round
            return  # A pre-vote request names a term that has not begun, so that term need not be on disk.
        if message.transfer and term - 1 not in node.timeout_now_terms:
            text = f"requests votes in term {term} for a leadership transfer that its leader did not start"
            raise_violation("transfer-told", node, text)
        _check_vote_is_durable(node, term, node.id)
    elif type(message) is TimeoutNow:
        _check_transferee_is_caught_up(cluster, node, effect.to)
    if term != node.highest_sent_term:
        if term > node.disk_term:
            text = f"sends a message of term {term} while its disk has only term {node.disk_term}"
            raise_violation("promise-kept", node, text)
        node.highest_sent_term = max(node.highest_sent_term, term)


def _check_transferee_is_caught_up(cluster: ClusterShadow, leader: NodeShadow, transferee_id: str) -> None:
    """Checks that the target of a leadership transfer has the leader's log on its disk (Raft thesis 3.10).

    Only the durable part of the leader's log is compared. The leader may have appended more commands right after it
    decided to send TimeoutNow, and the target cannot have those yet.
    """
    transferee = cluster.nodes.get(transferee_id)
    # Skip the check in two cases, in which the logs of the leader and of the transfer's target can legitimately differ:
    # - The leader has just stepped down, and may have changed its own log to match another leader.
    # - The target is already in a later term, whose leader may have truncated the target's log.
    if transferee is None or leader.core.role != LEADER or transferee.disk_term > leader.core.term:
        return
    last_index = min(len(leader.digests) - 1, leader.core.durable)
    stored = transferee.disk_digests
    if last_index >= len(stored) or stored[last_index] != leader.digests[last_index]:
        matched_index = next(
            index
            for index in range(last_index, -1, -1)
            if index < len(stored) and stored[index] == leader.digests[index]
        )
        message = (
            f"tells {transferee_id} to stand for election, but {transferee_id} has the log up to {matched_index} only;"
            f" its own goes up to {last_index}"
        )
        raise_violation("transfer-caught-up", leader, message)


def _check_vote_is_durable(node: NodeShadow, term: int, candidate: str) -> None:
    durable_vote = node.durable_votes.get(term)
    if durable_vote is None and node.disk_term > term:
        # The node is sending a vote that is not on its disk, which is normally a violation. But here the node reached a
        # later term before it wrote the vote, and wrote that term instead. That is safe: with the later term on disk,
        # the node cannot vote again in the earlier term, even after a restart.
        node.durable_votes[term] = candidate
    elif durable_vote != candidate:
        message = f"votes for {candidate} in term {term}, but the vote is not on its disk"
        raise_violation("promise-kept", node, message, explain_vote_sent_before_sync(node))
    node.sent_vote_term = term
    node.sent_vote_for = candidate


def _check_acknowledgement(cluster: ClusterShadow, node: NodeShadow, leader_id: str, term: int, match: int) -> None:
    """Checks that the entries which a follower acknowledges are on its disk, and match the log of its leader."""
    stored = node.disk_digests
    if match >= len(stored):
        message = f"acknowledges index {match}; its disk ends at {len(stored) - 1}"
        raise_violation("promise-kept", node, message, explain_ack_sent_before_sync(node, match))
    leader = cluster.nodes.get(leader_id)
    if leader is not None and leader.up and leader.term == term and leader.role == LEADER:
        leader_digests = leader.digests
        if match >= len(leader_digests) or leader_digests[match] != stored[match]:
            message = f"acknowledges index {match} to {leader_id}, whose log differs up to there"
            raise_violation("match-is-true", node, message)
    # Record which entries the node has acknowledged, because it must still have them after a restart. There is one
    # exception. While this acknowledgement was waiting to be sent, a newer leader may have told the node to truncate
    # its log. The node may lose the truncated entries, so do not record those.
    for truncation_index in node.pending_truncations.values():
        match = min(match, truncation_index - 1)
    if match > node.acknowledged_index:
        node.acknowledged_index = match


# --- Restarts ---


def check_recovered_state(node: NodeShadow, recovered: Recovered, recovered_digests: Sequence[bytes]) -> None:
    """Checks that a restarted node has not forgotten anything that it told other nodes.

    Its term must be at least as high as in any message that it sent. It must also still have its vote, and all entries
    that it acknowledged.
    """
    hard_state = recovered.hard_state
    if hard_state.term < node.highest_sent_term:
        message = f"restarts in term {hard_state.term} after sending messages of term {node.highest_sent_term}"
        if node.disk_term >= node.highest_sent_term:
            message += ", which its disk had reported as written"
        else:
            message += ", which its disk never had"
        raise_violation("promise-kept", node, message)
    if hard_state.term == node.sent_vote_term and hard_state.vote != node.sent_vote_for:
        recovered_vote = f"a vote for {hard_state.vote}" if hard_state.vote else "no vote"
        message = f"voted for {node.sent_vote_for} in term {hard_state.term}, and restarts with {recovered_vote}"
        raise_violation("promise-kept", node, message)
    acknowledged, last_index = node.acknowledged_index, len(recovered_digests) - 1
    if acknowledged > last_index or recovered_digests[acknowledged] != node.disk_digests[acknowledged]:
        recovered_log = f"a log of {last_index} entries" if acknowledged > last_index else "a different log"
        message = f"has acknowledged its log up to index {acknowledged}, and finds {recovered_log} after a restart"
        raise_violation("promise-kept", node, message)


def check_commits_survived_restart(cluster: ClusterShadow, node: NodeShadow) -> None:
    """Checks that the last committed entry is still on a majority of disks after this node has restarted."""
    index = cluster.commit
    holders = cluster.find_nodes_storing(index, cluster.committed_digests[index])
    if index and not is_quorum(cluster.commit_groups, holders):
        message = f"restarts, and committed index {index} is left on the disk of {', '.join(holders) or 'nobody'} only"
        raise_violation("promise-kept", node, message)
