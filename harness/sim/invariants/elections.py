"""Checks that nodes follow Raft's rules for terms, votes and leases.

- A node's term rises only because a message carries that term, or because the node starts an election.
- A node votes only for a candidate that has requested the vote.
- A pre-vote changes neither term nor vote.
- A node needs a majority of pre-votes to start an election, and a majority of votes to lead. The checker counts the
  votes itself.

See section 5.1 and figure 2 of the Raft paper, and section 9.6 of Ongaro's Raft thesis.
"""

from __future__ import annotations

from splitbrain.harness.sim.invariants.root_causes import (
    IGNORED_HIGHER_TERM,
    explain_accepted_old_term_message,
    explain_election_without_majority,
    explain_leader_missing_commits,
)
from splitbrain.harness.sim.invariants.shadow_state import (
    UNKNOWN_CAUSE,
    Cause,
    ClusterShadow,
    NodeShadow,
    get_voter_groups,
    highest_value_reached_by_quorum,
    is_quorum,
    raise_violation,
)
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.raftnode.messages import (
    Arrived,
    Effect,
    Event,
    Limits,
    Message,
    RequestVote,
    Send,
    TimeoutNow,
    VoteReply,
)
from splitbrain.raftnode.replica import CANDIDATE, FOLLOWER, LEADER

# The names of the fields that can hold the sender of a Raft message. Different message types use different names.
SENDER_FIELDS = ("leader", "follower", "candidate", "voter")


def _carries_future_term(message: Message) -> bool:
    """Returns whether `message` requests or grants a pre-vote.

    Such a message names a term that has not begun yet, so the receiver must not adopt that term.
    """
    if type(message) is VoteReply:
        return message.pre and message.granted
    return type(message) is RequestVote and message.pre


def _is_from_valid_peer(receiver: NodeShadow, message: Message) -> bool:
    """Returns whether a message comes from a sender that the receiver must listen to.

    A node may ignore a message from itself. It may also ignore a member whose disk was replaced, because that member
    has forgotten its votes and its log. Such a member is recognized by the new data directory id (`incarnation`) in its
    messages.
    """
    sender = next((getattr(message, name) for name in SENDER_FIELDS if hasattr(message, name)), "")
    incarnation = getattr(message, "incarnation", None)
    known_incarnation = next(
        (member.incarnation for member in receiver.configuration.members if member.id == sender), 0
    )
    return sender != receiver.id and (incarnation is None or known_incarnation in {0, incarnation})


# --- Incoming messages ---


def check_message_terms(node: NodeShadow, event: Arrived, effects: list[Effect]) -> None:
    """Checks how a node handled messages with higher or lower terms, and records the votes that it received.

    The checker calls this only if a message's term differs from the node's, or if the node is a candidate.
    """
    previous_term = node.term
    all_are_stale = True
    for message in event.messages:
        term = message.term
        all_are_stale = all_are_stale and term < previous_term
        if type(message) is VoteReply and message.granted:
            _record_vote_grant(node, message)
        if term > previous_term:
            _check_higher_term_adopted(node, message)
    if all_are_stale and not event.requests and _has_changed_state(node):
        text = f"is in term {previous_term}, and obeys messages of an earlier one"
        raise_violation("terms-rule", node, text, explain_accepted_old_term_message(event, previous_term))
    for effect in effects:
        if type(effect) is not Send:
            continue
        if type(effect.message) is VoteReply and effect.message.granted:
            _check_leader_stickiness(node, event, effect.to, effect.message)
        if effect.message.term < previous_term:
            text = f"sends a message of term {effect.message.term} to {effect.to} while in term {previous_term}"
            raise_violation("terms-rule", node, text, explain_accepted_old_term_message(event, previous_term))


def _has_changed_state(node: NodeShadow) -> bool:
    """Returns whether the latest input has changed the node's term, vote, log, commit index or match indexes."""
    core = node.core
    return (
        core.term != node.term
        or core.vote != node.vote
        or node.core_digests[-1] != node.last_digest
        or core.commit != node.commit
        or any(progress.match != node.match_indexes.get(peer) for peer, progress in core.progress.items())
    )


def _record_vote_grant(node: NodeShadow, reply: VoteReply) -> None:
    if not _is_from_valid_peer(node, reply):
        return
    if reply.pre:
        previous_grant = node.pre_vote_grants.get(reply.voter, (0, 0))
        grant = (reply.term, reply.round)
        # Keep the newest pre-vote from this voter. The network can reorder responses, so an older one may arrive last.
        node.pre_vote_grants[reply.voter] = max(grant, previous_grant)
        is_duplicate = grant == previous_grant
    else:
        is_duplicate = node.vote_grants.get(reply.voter) == reply.term
        node.vote_grants[reply.voter] = max(reply.term, node.vote_grants.get(reply.voter, 0))
    if is_duplicate:
        node.has_duplicate_grant = True


def _check_higher_term_adopted(node: NodeShadow, message: Message) -> None:
    """Checks that a node adopts the term of a received message if that term is higher than its own.

    The node may keep its term in these cases:

    - The message requests or grants a pre-vote, whose term has not begun yet.
    - The sender is the node itself, or a member that has lost its disk and so has forgotten its votes.
    - The message is a vote request, which a node may ignore so that a working leader is not deposed.
    """
    core = node.core
    if core.term >= message.term or _carries_future_term(message) or not _is_from_valid_peer(node, message):
        return
    if type(message) is RequestVote and not message.transfer:
        if node.host.clock.now() < core.bound_until:
            # A node that has just restarted may ignore vote requests until `bound_until`. A leader's read lease relies
            # on followers not voting for a while after each heartbeat. The restarted node has forgotten when it got its
            # last heartbeat, so it waits until any such lease must have expired.
            return
        # A node that has recently heard from a leader may ignore vote requests (Raft thesis 4.2.3). If read leases are
        # on, it may do so even when it has no current leader, because the previous leader's lease may still be valid
        # (Raft thesis 6.4.1).
        if core.limits.sticky and (node.leader or core.leader or core.limits.lease_drift):
            return
    text = f"receives {type(message).__name__} of term {message.term} and stays in term {core.term} as {core.role}"
    raise_violation("terms-rule", node, text, IGNORED_HIGHER_TERM)


def _check_leader_stickiness(node: NodeShadow, event: Arrived, candidate: str, grant: VoteReply) -> None:
    """Checks that a follower does not vote while it has recently heard from its leader (Raft thesis 4.2.3 and 9.6).

    "Recently" means within the minimum election timeout. The rule covers pre-votes too.
    """
    core = node.core
    if not (core.limits.sticky and node.leader and node.role == FOLLOWER):
        return
    # Normally, a follower that has just heard from its leader must not vote. But it handles messages in batches, and
    # another message in this batch may have shown that the leader is gone or is handing over. So enforce the rule only
    # if the batch contains nothing but ordinary vote requests.
    if any(type(message) is not RequestVote or message.transfer for message in event.messages):
        return
    silence_ns = node.host.clock.now() - core.heard_at
    if silence_ns < core.limits.election_min:
        vote_kind = "pre-vote" if grant.pre else "vote"
        text = f"gives {candidate} its {vote_kind}, and heard from {node.leader} {silence_ns // MILLISECOND} ms ago"
        raise_violation("vote-withheld", node, text)


# --- Changes of the node's term and vote ---


def check_term_or_vote_change(cluster: ClusterShadow, node: NodeShadow, event: Event) -> None:
    """Checks that a node changed its term or vote only because of a message, or because it started an election."""
    core, previous_term = node.core, node.term
    if core.term < previous_term:
        raise_violation("monotonic", node, f"falls from term {previous_term} to {core.term}")
    if core.term == previous_term and node.vote:
        text = f"has voted for {node.vote} in term {previous_term}, and now for {core.vote or 'none'}"
        raise_violation("one-vote-a-term", node, text)
    messages = event.messages if type(event) is Arrived else ()
    for message in messages:
        if type(message) is TimeoutNow and cluster.leaders.get(message.term) == message.leader:
            node.timeout_now_terms.add(message.term)
    binding_messages = [message for message in messages if not _carries_future_term(message)]
    binding_terms = {message.term for message in binding_messages}
    if core.vote == core.id and core.term > previous_term:
        if core.term - 1 != previous_term and core.term - 1 not in binding_terms:
            text = f"starts an election in term {core.term}, coming from term {previous_term}"
            raise_violation("terms-rule", node, text)
        _check_pre_vote_quorum(node)
        _check_vote_respects_leases(cluster, node)
        return
    rule = "prevote-leaves-no-trace" if len(binding_messages) < len(messages) else "terms-rule"
    if core.term > previous_term and core.term not in binding_terms:
        text = f"goes from term {previous_term} to {core.term}, although no message requires that term"
        raise_violation(rule, node, text)
    if not core.vote:
        return
    if not any(
        type(message) is RequestVote and message.term == core.term and message.candidate == core.vote
        for message in binding_messages
    ):
        raise_violation(rule, node, f"votes for {core.vote} in term {core.term}, which did not ask for it in this step")
    _check_vote_respects_leases(cluster, node)


def _check_vote_respects_leases(cluster: ClusterShadow, voter: NodeShadow) -> None:
    """Checks that a node's vote does not break the read lease of an earlier leader (Raft thesis 6.4.1).

    A leader with a lease serves reads without contacting its followers. That is safe because the followers have
    promised the leader not to elect another node for a while. So a vote is a violation if both of these are true:

    - The lease depends on this voter's promise.
    - The leader would still serve reads under the lease, according to its own `may_read_by_lease`.
    """
    for leader in cluster.nodes.values():
        core = leader.core
        if not (leader.up and core.limits.lease_drift and core.role == LEADER and core.term < voter.core.term):
            continue
        is_transferring = core.told_to_stand or core.handover is not None
        now_ns = leader.host.clock.now()
        depends_on_voter = _lease_depends_on_voter(cluster, leader, voter.id)
        if depends_on_voter and core.rules.may_read_by_lease(now_ns, core.lease_end, is_transferring):
            cause = UNKNOWN_CAUSE
            if is_transferring:
                cause = Cause("keeps-lease", f"{leader.id} must give that up before it transfers its leadership")
            remaining_ms = (core.lease_end - now_ns) / MILLISECOND
            text = f"votes for {voter.core.vote}, and {leader.id} has a lease from it for {remaining_ms:.3g} ms more"
            raise_violation("lease-kept", voter, text, cause)


def _lease_depends_on_voter(cluster: ClusterShadow, leader: NodeShadow, voter_id: str) -> bool:
    """Returns whether the leader's read lease would be unsafe if the node `voter_id` voted for another node now.

    A follower that acknowledges a heartbeat promises not to vote for some time. The leader has a lease while a quorum
    keeps this promise. So the lease depends on a voter if the leader needs that voter's promise for the quorum.
    """
    core = leader.core
    promises_ns = {node_id: _vote_blackout_ns(node.core.limits) for node_id, node in cluster.nodes.items()}
    follower_rounds = {peer: progress.round_acked for peer, progress in core.progress.items()}
    acked_rounds = {**follower_rounds, leader.id: core.round}
    # Look for quorums in every configuration in the leader's log, not only in the current one. The leader may have
    # obtained its lease from the old members, before the latest membership change.
    all_groups = [get_voter_groups(configuration) for _, configuration in leader.configurations]

    def quorum_promise_without_voter_ns(min_round: int) -> int:
        other_promises_ns = {
            node_id: promises_ns.get(node_id, 0)
            for node_id, acked_round in acked_rounds.items()
            if acked_round >= min_round and node_id != voter_id
        }
        return max(highest_value_reached_by_quorum(groups, other_promises_ns) for groups in all_groups)

    lease_round = max(highest_value_reached_by_quorum(groups, acked_rounds) for groups in all_groups)
    # The leader got its lease from the last heartbeat that a quorum acknowledged (`lease_round`). If this voter did not
    # acknowledge that heartbeat, the lease came from other nodes, and this voter is free to vote.
    if follower_rounds.get(voter_id, -1) < lease_round:
        return False
    # A read lease needs a quorum of nodes that refuse to vote for some time after a heartbeat. That time can differ
    # between nodes. If the other nodes form a quorum in which each refuses for longer than this voter does, the lease
    # does not need this voter.
    if promises_ns[voter_id] < quorum_promise_without_voter_ns(lease_round):
        return False
    if promises_ns[voter_id]:
        return True
    # A read lease needs a quorum of nodes that refuse to vote for some time after a heartbeat. This voter is not
    # configured to do so, so the leader must find that quorum among the other nodes. If there is no such quorum, any
    # lease that the leader holds wrongly depends on this voter.
    return not quorum_promise_without_voter_ns(0)


def _vote_blackout_ns(limits: Limits) -> int:
    """Returns how long a node with these Raft settings refuses to vote after it has heard from a leader."""
    return limits.election_min if limits.sticky and limits.lease_drift else 0


def _check_pre_vote_quorum(candidate: NodeShadow) -> None:
    """Checks that a node won a majority of pre-votes before it became a candidate (Raft thesis 9.6).

    Only pre-votes from its latest attempt count. A node that received TimeoutNow needs none.
    """
    core = candidate.core
    if not core.limits.pre_vote or core.term - 1 in candidate.timeout_now_terms:
        return
    current_grant = (core.term, candidate.pre_vote_round)
    voters = [candidate.id, *(voter for voter, grant in candidate.pre_vote_grants.items() if grant == current_grant)]
    groups = get_voter_groups(candidate.configuration_before_step[1])
    if not is_quorum(groups, voters):
        cause = explain_election_without_majority(candidate, groups, voters, candidate.pre_vote_grants)
        text = f"starts an election in term {core.term} after {len(voters)} pre-votes of its last round"
        raise_violation("prevote-quorum", candidate, text, cause)


# --- Changes of the node's role and leader ---


def check_role_or_term_change(cluster: ClusterShadow, node: NodeShadow) -> None:
    """Checks a node that has just become a leader or a candidate."""
    core = node.core
    if core.role == LEADER:
        _check_new_leader(cluster, node)
        node.match_indexes = dict.fromkeys(core.progress, 0)
        node.durable_index = 0
    elif core.role == CANDIDATE and core.vote != core.id:
        text = f"is a candidate in term {core.term} and has voted for {core.vote or 'nobody'}"
        raise_violation("one-vote-a-term", node, text)
    node.has_duplicate_grant = False


def _check_new_leader(cluster: ClusterShadow, leader: NodeShadow) -> None:
    """Checks that a new leader is the only one in its term, has a quorum of votes, and has all committed entries."""
    term = leader.core.term
    first_leader = cluster.leaders.setdefault(term, leader.id)
    if first_leader != leader.id:
        raise_violation("election-safety", leader, f"leads term {term}, which {first_leader} leads")
    cluster.newest_leader_term = max(cluster.newest_leader_term, term)

    received_votes = [leader.id, *(voter for voter, vote_term in leader.vote_grants.items() if vote_term == term)]
    durable_votes = [node.id for node in cluster.nodes.values() if node.durable_votes.get(term) == leader.id]
    groups = get_voter_groups(leader.configuration_before_step[1])
    if not is_quorum(groups, received_votes) or not is_quorum(groups, durable_votes):
        group_sizes = " and ".join(str(len(group)) for group in groups)
        text = (
            f"leads term {term} of {group_sizes} nodes, but {len(received_votes)} votes reached it"
            f" ({', '.join(received_votes)}), {len(durable_votes)} are durable"
        )
        cause = explain_election_without_majority(leader, groups, received_votes, leader.vote_grants)
        raise_violation("vote-quorum", leader, text, cause)

    index = cluster.commit
    while cluster.commit_terms[index] >= term:
        index -= 1
    if index >= len(leader.digests) or leader.digests[index] != cluster.committed_digests[index]:
        text = f"leads term {term} without what is committed up to index {index}"
        raise_violation("leader-completeness", leader, text, explain_leader_missing_commits(leader, index))


def check_followed_leader_won_election(cluster: ClusterShadow, node: NodeShadow) -> None:
    """Checks that when a node starts to follow a leader, that leader really won the election for the node's term."""
    core = node.core
    node.leader = core.leader
    if core.leader and cluster.leaders.get(core.term) != core.leader:
        elected = cluster.leaders.get(core.term, "nobody")
        raise_violation("terms-rule", node, f"follows {core.leader} in term {core.term}, which {elected} leads")
