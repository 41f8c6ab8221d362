"""What a node has promised by what left it, and whether its disk keeps it: before it leaves, and after a restart.

A promise is what others can know of: a message that left, an answer to a client. What a node had only in memory it may
forget. A promise rests on the disk (paper figure 2, "updated on stable storage before responding to RPCs").
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.sim.invariants import root_causes
from splitbrain.harness.sim.invariants.shadow_state import (
    UNEXPLAINED,
    Cause,
    ClusterShadow,
    NodeShadow,
    broken,
    is_quorum,
)
from splitbrain.raftnode.messages import (
    Answer,
    AppendReply,
    Busy,
    Change,
    Configuration,
    InstallReply,
    NotLeader,
    Overwritten,
    Persist,
    Register,
    Reply,
    RequestVote,
    Send,
    TimeoutNow,
    VoteReply,
)
from splitbrain.raftnode.replica import LEADER
from splitbrain.raftnode.storage import Recovered

# --- the disk ------------------------------------------------------------------------------------------------------------


def reported_durable(record: ClusterShadow, seen: NodeShadow, batch: Sequence[Persist]) -> None:
    """The disk says that it has these."""
    for persist in batch:
        first = persist.first
        if persist.number != seen.number + 1 or (first and persist.number not in seen.writing):
            broken("form", seen, f"has persist {persist.number} reported as durable, but {seen.number + 1} was next")
        seen.number = persist.number
        seen.since.pop(persist.number, None)
        seen.cuts.pop(persist.number, None)
        if persist.anew:
            seen.disk = [*record.committed[:first], *seen.writing.pop(persist.number)]
            seen.entries = [*record.entries[1:first], *persist.entries]
        elif first:
            seen.disk[first:] = seen.writing.pop(persist.number)
            seen.entries[first - 1 :] = persist.entries
        state = persist.hard_state
        if state.term != seen.disk_term or state.vote != seen.disk_vote:
            vote_durable(seen, state.term, state.vote)


def vote_durable(seen: NodeShadow, term: int, vote: str) -> None:
    """One vote a term, over all lives of a node; a candidacy is a vote for oneself (paper 5.2)."""
    seen.disk_term, seen.disk_vote = term, vote
    if vote:
        given = seen.votes.setdefault(term, vote)
        if given != vote:
            broken("one-vote-a-term", seen, f"votes for {vote} in term {term}, in which it has voted for {given}")


# --- what leaves -----------------------------------------------------------------------------------------------------------


def message_left(record: ClusterShadow, seen: NodeShadow, effect: Send) -> None:
    message = effect.message
    term = message.term
    if type(message) is AppendReply:
        if message.success and seen.disk_term <= term:
            _acknowledged(record, seen, effect.to, message.term, message.match)
    elif type(message) is InstallReply:
        if message.done and seen.disk_term <= term:
            _acknowledged(record, seen, effect.to, message.term, message.match)
    elif type(message) is VoteReply:
        if message.pre and message.granted:
            return  # it speaks of a term that nobody is in yet
        if message.granted:
            _voted(seen, term, effect.to)
    elif type(message) is RequestVote:
        if message.pre:
            seen.round = message.round
            return  # as above
        if message.transfer and term - 1 not in seen.told:
            broken(
                "transfer-told",
                seen,
                f"asks for votes in term {term} as if its leader wanted that, which it did not say",
            )
        _voted(seen, term, seen.id)
    elif type(message) is TimeoutNow:
        _told_to_stand(record, seen, effect.to)
    if term != seen.spoken:
        if term > seen.disk_term:
            broken("promise-kept", seen, f"speaks of term {term} while its disk knows of term {seen.disk_term} only")
        seen.spoken = max(seen.spoken, term)


def _told_to_stand(record: ClusterShadow, seen: NodeShadow, to: str) -> None:
    """Unless the target is in a later term by now: then it may have cut what it had.

    What the leader has on its own disk is looked at: the step that told so may have taken in commands since.
    """
    target, last = record.nodes.get(to), min(len(seen.chain) - 1, seen.core.durable)
    if target is None or seen.core.role != LEADER or target.disk_term > seen.core.term:
        return  # in the same step it may have followed another one, and have that one's log
    if last >= len(target.disk) or target.disk[last] != seen.chain[last]:
        has = next(i for i in range(last, -1, -1) if i < len(target.disk) and target.disk[i] == seen.chain[i])
        sentence = f"tells {to} to stand for election, but {to} has the log up to {has} only; its own goes up to {last}"
        broken("transfer-caught-up", seen, sentence)


def _voted(seen: NodeShadow, term: int, candidate: str) -> None:
    """A vote is durable before it is given."""
    given = seen.votes.get(term)
    if given is None and seen.disk_term > term:
        # One step took the node through several terms: its disk knows the last one, and it cannot vote in an earlier one.
        seen.votes[term] = candidate
    elif given != candidate:
        sentence = f"votes for {candidate} in term {term}, and its disk does not know of it"
        broken("promise-kept", seen, sentence, root_causes.of_vote(seen))
    seen.vote_term, seen.vote_for = term, candidate


def _acknowledged(record: ClusterShadow, seen: NodeShadow, to: str, term: int, match: int) -> None:
    """What is acknowledged is on the disk, and is what the leader of that term has.

    Unless the disk is in a later term by now: then it was durable once, and has followed another leader since.
    """
    disk = seen.disk
    if match >= len(disk):
        sentence = f"acknowledges index {match}; its disk ends at {len(disk) - 1}"
        broken("promise-kept", seen, sentence, root_causes.of_acknowledgement(seen, match))
    leader = record.nodes.get(to)
    if leader is not None and leader.up and leader.term == term and leader.role == LEADER:
        chain = leader.chain
        differs = match >= len(chain) or chain[match] != disk[match]
        if differs:
            broken("match-is-true", seen, f"acknowledges index {match} to {to}, whose log is another one up to there")
    for first in seen.cuts.values():  # to an earlier leader: the disk has it still, and is to cut it
        match = min(match, first - 1)
    if match > seen.acked:
        seen.acked = match


def answer_left(record: ClusterShadow, seen: NodeShadow, reply: Reply) -> None:
    """A read saw all that was committed when it was asked; a command's answer is what its committed entry made."""
    token, outcome = reply.token, reply.outcome
    must_see = seen.reads.pop(token, None)
    if must_see is not None:
        if type(outcome) is Answer and outcome.index < must_see:
            sentence = (
                f"answers a read from its state at index {outcome.index}; {must_see} was committed when it was asked"
            )
            broken("read-safety", seen, sentence, root_causes.of_read(record, seen))
        return
    asked = seen.asked.pop(token, None)
    if asked is None:
        return  # a read that need not be linearizable, or one whose client is gone
    request, index, term = asked
    if type(request.ask) is Change:
        if type(outcome) is Answer:
            change_answered(record, seen, request.ask, outcome)
        return
    if type(outcome) is Answer:
        entry = record.entries[index] if 0 < index <= record.commit else None
        if entry is None:
            broken("exactly-once", seen, f"answers {request.ask} with {outcome} although no entry of it is committed")
        identity = None if type(entry.command) is Register else entry.identity  # of that the node itself gives one
        if entry.term != term or entry.command != request.ask or identity != request.identity:
            own = identity is not None and identity == request.identity and entry.term == term
            why = Cause("another-command", f"its own entry is a {type(entry.command).__name__}") if own else UNEXPLAINED
            sentence = f"answers {request.ask} with what became of another's entry, {entry.command}"
            broken("exactly-once", seen, sentence, why)
        if outcome != record.answers[index]:
            right = record.answers[index]
            why = root_causes.REPEATED if record.is_repeat(index) else UNEXPLAINED
            broken("exactly-once", seen, f"answers {request.ask} with {outcome}; a right machine gives {right}", why)
    elif type(outcome) is Overwritten:
        if 0 < index <= record.commit and record.entries[index].term == term:
            broken("exactly-once", seen, f"says that {request.ask} was overwritten; it is committed at index {index}")
    elif (type(outcome) is NotLeader or type(outcome) is Busy) and index:
        broken("exactly-once", seen, f"says that {request.ask} did nothing; it is in its log at index {index}")


def change_answered(record: ClusterShadow, seen: NodeShadow, change: Change, answer: Answer) -> None:
    """A change of the membership is answered once a configuration is committed that is what was asked for."""
    entry = record.entries[answer.index] if 0 < answer.index <= record.commit else None
    made = entry.command if entry is not None else None
    if type(made) is not Configuration or made.old:
        broken("change-made", seen, f"answers {change} by index {answer.index}, where no configuration is committed")
    here = {*made.voters, *made.learners}
    voting, learning = ({member.id for member in members} for members in (change.voters, change.learners))
    if not (voting <= set(made.voters) and learning <= set(made.learners)) or here & set(change.remove):
        broken("change-made", seen, f"answers {change} by {made}")


# --- restarts ------------------------------------------------------------------------------------------------------------


def must_contain(seen: NodeShadow, recovered: Recovered, chain: Sequence[bytes]) -> None:
    """What a restart found holds all that the node has promised in earlier lives."""
    state, last = recovered.hard_state, len(chain) - 1
    if state.term < seen.spoken:
        had = "which its disk had reported as written" if seen.disk_term >= seen.spoken else "which its disk never had"
        spoken = f"has spoken of term {seen.spoken} before"
        broken("promise-kept", seen, f"comes back in term {state.term}, and {spoken}, {had}")
    if state.term == seen.vote_term and state.vote != seen.vote_for:
        gave = f"has given its vote of term {state.term} to {seen.vote_for}"
        broken("promise-kept", seen, f"{gave}, and comes back with {state.vote or 'none given'}")
    if seen.acked > last or chain[seen.acked] != seen.disk[seen.acked]:
        found = f"finds a log of {last} entries" if seen.acked > last else "finds another log"
        broken("promise-kept", seen, f"has acknowledged its log up to index {seen.acked}, and {found} after a restart")


def committed_is_durable(record: ClusterShadow, seen: NodeShadow) -> None:
    """What was committed once stays on the disks of a majority, whatever else a restart has lost."""
    index = record.commit
    holders = record.holders(index, record.committed[index])
    if index and not is_quorum(record.commit_groups, holders):
        where = ", ".join(holders) or "nobody"
        broken("promise-kept", seen, f"restarts, and committed index {index} is left on the disk of {where} only")
