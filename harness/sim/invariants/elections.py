"""The rules of terms and votes, judged from the messages that a step handled: paper 5.1 and figure 2, thesis 9.6.

A term rises because a message carries it or because of a candidacy; a vote is given because it was asked for; a pre-vote
leaves no trace; and who stands, or leads, has the grants of a majority, counted here from the messages and disks.
"""

from __future__ import annotations

from splitbrain.harness.sim.invariants import root_causes
from splitbrain.harness.sim.invariants.shadow_state import (
    UNEXPLAINED,
    Cause,
    ClusterShadow,
    NodeShadow,
    agreed,
    broken,
    groups_of,
    is_quorum,
)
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

SENDERS = ("leader", "follower", "candidate", "voter")  # how messages call who sent them


def of_a_term_to_come(message: Message) -> bool:
    """Whether its term is one that its sender is not in: then it raises nobody's."""
    if type(message) is VoteReply:
        return message.pre and message.granted
    return type(message) is RequestVote and message.pre


def sender(message: Message) -> str:
    """Who sent it; "" where the message does not say."""
    return next((getattr(message, name) for name in SENDERS if hasattr(message, name)), "")


def counts(seen: NodeShadow, message: Message) -> bool:
    """Whether it comes from the node that it names: one with another disk under its name is ignored."""
    name = sender(message)
    told = getattr(message, "incarnation", None)
    known = next((member.incarnation for member in seen.configuration.members if member.id == name), 0)
    return name != seen.id and (told is None or known in {0, told})


# --- messages of another term than the receiver's --------------------------------------------------------------------------


def judge_messages(seen: NodeShadow, event: Arrived, effects: list[Effect]) -> None:
    """Called where a message carries another term than the node had, and while the node counts votes."""
    core, before = seen.core, seen.term
    older = True
    for message in event.messages:
        term = message.term
        older = older and term < before
        if type(message) is VoteReply and message.granted:
            count_grant(seen, message)
        if term > before:
            must_adopt(seen, message)
    if older and not event.requests:
        changed = core.term != before or core.vote != seen.vote or seen.live[-1] != seen.tip
        moved = any(progress.match != seen.matches.get(peer) for peer, progress in core.progress.items())
        if changed or moved or core.commit != seen.commit:
            sentence = f"is in term {before}, and obeys messages of an earlier one"
            broken("terms-rule", seen, sentence, root_causes.of_older(event, before))
    for effect in effects:
        if type(effect) is not Send:
            continue
        if type(effect.message) is VoteReply and effect.message.granted:
            withhold(seen, event, effect.to, effect.message)
        if effect.message.term < before:
            speaks = f"speaks as of term {effect.message.term} to {effect.to}, being in term {before}"
            broken("terms-rule", seen, speaks, root_causes.of_older(event, before))


def count_grant(seen: NodeShadow, message: VoteReply) -> None:
    if counts(seen, message):
        if message.pre:
            # A grant of an earlier round may come after one of a later round.
            before, grant = seen.grants.get(message.voter, (0, 0)), (message.term, message.round)
            seen.grants[message.voter] = max(grant, before)
            seen.repeated = seen.repeated or grant == before
        else:
            seen.repeated = seen.repeated or seen.ballots.get(message.voter) == message.term
            seen.ballots[message.voter] = max(message.term, seen.ballots.get(message.voter, 0))


def must_adopt(seen: NodeShadow, message: Message) -> None:
    """A higher term is adopted, and ends a leadership; only a voter that hears a leader passes over a candidate's."""
    core = seen.core
    if core.term >= message.term or of_a_term_to_come(message) or not counts(seen, message):
        return
    withheld = type(message) is RequestVote and not message.transfer
    if withheld and seen.host.clock.now() < core.bound_until:
        return  # an earlier life has promised so
    if withheld and core.limits.sticky and (seen.leader or core.leader or core.limits.lease_drift):
        return  # thesis 4.2.3; with leases whether or not it is still known who leads (6.4.1)
    what = type(message).__name__
    sentence = f"gets an {what} of term {message.term} and stays in term {core.term} as {core.role}"
    broken("terms-rule", seen, sentence, root_causes.HIGHER_TERM)


def withhold(seen: NodeShadow, event: Arrived, to: str, grant: VoteReply) -> None:
    """Who has heard its leader within the shortest election timeout gives neither vote nor pre-vote (thesis 4.2.3, 9.6).

    Judged of followers, in steps that nothing but such requests has reached: nothing in them takes the leader away first.
    """
    core = seen.core
    if not (core.limits.sticky and seen.leader and seen.role == FOLLOWER):
        return
    if any(type(message) is not RequestVote or message.transfer for message in event.messages):
        return
    heard = seen.host.clock.now() - core.heard_at
    if heard < core.limits.election_min:
        what = "pre-vote" if grant.pre else "vote"
        milliseconds = heard // 1_000_000
        broken("vote-withheld", seen, f"gives {to} its {what}, and has heard {seen.leader} {milliseconds} ms ago")


# --- the node's own term, vote and role --------------------------------------------------------------------------------------


def judge_term(record: ClusterShadow, seen: NodeShadow, event: Event) -> None:
    """Called where the term or the vote is another one than before the step."""
    core, before = seen.core, seen.term
    if core.term < before:
        broken("monotonic", seen, f"falls from term {before} to {core.term}")
    if core.term == before and seen.vote:
        broken(
            "one-vote-a-term", seen, f"has voted for {seen.vote} in term {before}, and now for {core.vote or 'none'}"
        )
    messages = event.messages if type(event) is Arrived else ()
    for message in messages:
        if type(message) is TimeoutNow and record.leaders.get(message.term) == message.leader:
            seen.told.add(message.term)
    told = [message for message in messages if not of_a_term_to_come(message)]
    stands = core.vote == core.id and core.term > before
    if stands:
        start = core.term - 1
        if start != before and all(message.term != start for message in told):
            broken("terms-rule", seen, f"stands in term {core.term}, coming from term {before}")
        judge_candidacy(seen)
        keeps_leases(record, seen)
        return
    if core.term > before and all(message.term != core.term for message in told):
        name = "prevote-leaves-no-trace" if len(told) < len(messages) else "terms-rule"
        broken(name, seen, f"goes to term {core.term} from {before}, and no message that may do that has that term")
    if core.vote and not any(
        type(message) is RequestVote and message.term == core.term and message.candidate == core.vote
        for message in told
    ):
        name = "prevote-leaves-no-trace" if len(told) < len(messages) else "terms-rule"
        broken(name, seen, f"votes for {core.vote} in term {core.term}, which did not ask for it in this step")
    if core.vote:
        keeps_leases(record, seen)


def keeps_leases(record: ClusterShadow, seen: NodeShadow) -> None:
    """Called with each vote: no leader reads by a lease that its voter has helped it to (thesis 6.4.1).

    Whether it would read is asked of the leader itself. Its lease rests on no later round than a majority has answered, of any
    configuration that it has gone by: it may have got the lease before the last change. Who promises less than a majority of others
    do has not helped it.
    """
    promised = {node: _promise(each.core.limits) for node, each in record.nodes.items()}
    for other in record.nodes.values():
        core = other.core
        if not (other.up and core.limits.lease_drift and core.role == LEADER and core.term < seen.core.term):
            continue
        rounds = {peer: progress.round_acked for peer, progress in core.progress.items()}
        answered = {**rounds, other.id: core.round}
        groups = [groups_of(each) for _, each in other.configurations]
        last = max(agreed(each, answered) for each in groups)
        others = {
            node: promised.get(node, 0) for node, round_ in answered.items() if round_ >= last and node != seen.id
        }
        enough = max(agreed(each, others) for each in groups)
        helped = rounds.get(seen.id, -1) >= last and promised[seen.id] >= enough
        # A right leader has that lease by an earlier round, from others that promise something.
        if helped and not promised[seen.id]:
            earlier = {
                node: promised.get(node, 0) for node, round_ in answered.items() if round_ >= 0 and node != seen.id
            }
            helped = not any(agreed(each, earlier) for each in groups)
        gives_way, now = core.told_to_stand or core.handover is not None, other.host.clock.now()
        if helped and core.rules.may_read_by_lease(now, core.lease_end, gives_way):
            left = f"{(core.lease_end - now) / 1_000_000:.3g} ms"
            why = (
                Cause("keeps-lease", f"{other.id} must give that up before it tells a node to stand")
                if gives_way
                else UNEXPLAINED
            )
            broken(
                "lease-kept",
                seen,
                f"votes for {seen.core.vote}, and {other.id} has a lease from it for {left} more",
                why,
            )


def _promise(limits: Limits) -> int:
    """For how long a voter with these limits gives no vote after it has heard a leader."""
    return limits.election_min if limits.sticky and limits.lease_drift else 0


def judge_candidacy(seen: NodeShadow) -> None:
    """With pre-votes, who stands was granted them by a majority in this very round (thesis 9.6), or told to by its leader."""
    core = seen.core
    if not core.limits.pre_vote or core.term - 1 in seen.told:
        return
    wanted = (core.term, seen.round)
    granted = [seen.id, *(voter for voter, grant in seen.grants.items() if grant == wanted)]
    groups = groups_of(seen.was_configured[1])
    if not is_quorum(groups, granted):
        why = root_causes.of_votes(seen, groups, granted, seen.grants)
        broken(
            "prevote-quorum", seen, f"stands in term {core.term} after {len(granted)} pre-votes of its last round", why
        )


def judge_leader(record: ClusterShadow, seen: NodeShadow) -> None:
    """Called where a node has become leader: the only one of its term, elected by a majority, with all that is committed."""
    core = seen.core
    term = core.term
    other = record.leaders.setdefault(term, seen.id)
    if other != seen.id:
        broken("election-safety", seen, f"leads term {term}, which {other} leads")
    record.newest = max(record.newest, term)
    told = [seen.id, *(voter for voter, ballot in seen.ballots.items() if ballot == term)]
    durable = [node.id for node in record.nodes.values() if node.votes.get(term) == seen.id]
    groups = groups_of(seen.was_configured[1])
    if not is_quorum(groups, told) or not is_quorum(groups, durable):
        votes = f"{len(told)} votes reached it ({', '.join(told)}), {len(durable)} are durable"
        sizes = " and ".join(str(len(group)) for group in groups)
        why = root_causes.of_votes(seen, groups, told, seen.ballots)
        broken("vote-quorum", seen, f"leads term {term} of {sizes} nodes, but {votes}", why)
    index = record.commit
    while record.committed_in[index] >= term:
        index -= 1
    if index >= len(seen.chain) or seen.chain[index] != record.committed[index]:
        why = root_causes.of_election(seen, index)
        broken("leader-completeness", seen, f"leads term {term} without what is committed up to index {index}", why)


def judge_leader_followed(record: ClusterShadow, seen: NodeShadow) -> None:
    """Called where a node follows another leader than before the step, or none: it is the leader of its term."""
    core = seen.core
    seen.leader = core.leader
    if core.leader and record.leaders.get(core.term) != core.leader:
        leads = record.leaders.get(core.term, "nobody")
        broken("terms-rule", seen, f"follows {core.leader} in term {core.term}, which {leads} leads")


def judge_role(record: ClusterShadow, seen: NodeShadow) -> None:
    """Called where the role or the term is another one than before the step."""
    core = seen.core
    if core.role == LEADER:
        judge_leader(record, seen)
        seen.matches = dict.fromkeys(core.progress, 0)
        seen.durable = 0
    elif core.role == CANDIDATE and core.vote != core.id:
        broken("one-vote-a-term", seen, f"stands in term {core.term} and has voted for {core.vote or 'nobody'}")
    seen.repeated = False
