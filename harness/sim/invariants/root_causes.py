"""Explains why an invariant broke, as far as the moment shows it: what the node probably counted or forgot.

Each function returns a cause: a name, by which failures of one cause are told from those of another, and words, with which a reader finds
the line of code sooner. They decide nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec import msgpack

from splitbrain.harness.sim.invariants.shadow_state import (
    UNEXPLAINED,
    Cause,
    ClusterShadow,
    Groups,
    NodeShadow,
    Print,
    content,
    groups_of,
    is_quorum,
)
from splitbrain.harness.util.text import join_with_and
from splitbrain.raftnode.messages import AppendEntries, Arrived, Configuration, Event
from splitbrain.raftnode.replica import LEADER
from splitbrain.raftnode.storage import is_segment

REPEATED = Cause("repeated-request", "the request came a second time")
LEFT_OUT = Cause("entry-left-out", "an entry was left out")
APPLIED_AGAIN = Cause("applied-again", "it has applied some entries once more")
ONE_HALF = Cause("one-half", "a majority of one half of the joint configuration")
HIGHER_TERM = Cause("ignores-higher-term", "it must adopt a higher term")
OWN_TERM = Cause("earlier-term", "only entries of its own term count so")
STATE_PART_DESCRIPTIONS = {"key": "keys", "client": "what it must know of its clients' last requests"}
MOST_TRIED = 6  # entries of one step


def of_copies(seen: NodeShadow, holders: Sequence[str], *configurations: Configuration) -> Cause:
    """Why a leader may take these copies for a quorum; `configurations`: those that it may have gone by."""
    options = [groups_of(configuration) for configuration in configurations]
    if any(any(seen.id not in group for group in groups) and _enough(groups, holders, [seen.id]) for groups in options):
        return Cause("counts-itself", f"{seen.id} must not count itself, having no vote")
    if any(one_half(groups, holders) for groups in options):
        return ONE_HALF
    groups = options[0]
    voters = sum(groups, ())
    learners = [node for node in holders if node not in voters]
    if learners and _enough(groups, holders, learners):
        return Cause("counts-learners", f"{' and '.join(learners)} must not be counted, having no vote")
    if seen.id not in holders and is_quorum(groups, [*holders, seen.id]):
        return Cause("own-copy", f"{seen.id} counts its own copy, which is not on its disk yet")
    one_missing = any(is_quorum(groups, [*holders, node]) for node in voters)
    return Cause("one-too-few", "one copy too few") if one_missing else UNEXPLAINED


def _enough(groups: Groups, holders: Sequence[str], uncounted: Sequence[str]) -> bool:
    """Whether it looks like a majority to somebody who counts these nodes, which have no vote."""
    return all(2 * len({*group, *uncounted} & {*holders, *uncounted}) > len(group) for group in groups)


def of_votes(seen: NodeShadow, groups: Groups, granted: Sequence[str], earlier: Iterable[str]) -> Cause:
    """Why a node may take these votes, or pre-votes, for a majority; `earlier`: who has given one that does not count any more."""
    if one_half(groups, granted):
        return ONE_HALF
    if seen.repeated:
        return Cause("repeated-vote", "one that comes twice counts once")
    if is_quorum(groups, [*granted, *earlier]):
        return Cause("earlier-round", "those of an earlier round do not count")
    return Cause("too-few", "too few for a majority")


def one_half(groups: Groups, nodes: Sequence[str]) -> bool:
    """Whether only one of the two majorities is there that a joint configuration takes."""
    return len(groups) > 1 and any(is_quorum((group,), nodes) for group in groups)


def of_damage(unsynced: Mapping[str, int]) -> Cause:
    """Why a power cut may leave more than a torn end of a log: `unsynced` writes to each file were lost, or not, one by one."""
    most = max((count for name, count in unsynced.items() if is_segment(name)), default=0)
    if most < 2:
        return UNEXPLAINED
    words = f"its power went while {most} writes to its log waited for a sync, and each needs its own before the next"
    return Cause("unsynced-writes", words)


def of_acknowledgement(seen: NodeShadow, index: int) -> Cause:
    """Why a node may acknowledge what its disk does not have."""
    if index > seen.last:
        words = f"its log ends at {seen.last}, and it must refuse what does not go on from there"
        return Cause("gap", words)
    return Cause("in-memory", "it has the rest in memory only")


def of_vote(seen: NodeShadow) -> Cause:
    """Why a vote may leave before it is on the disk."""
    if seen.core.issued > seen.number:
        return Cause("being-written", "it is still being written")
    return Cause("not-written", "nothing is being written")


def of_read(record: ClusterShadow, seen: NodeShadow) -> Cause:
    """Why a node may answer a read by too old a state."""
    core = seen.core
    leader = record.nodes.get(core.leader, seen).core
    if record.newest > core.term:
        asks = core.role == LEADER and not core.limits.lease_drift
        unheard = f", and no majority has confirmed {seen.id} since the read came" if asks else ""
        return Cause("deposed", f"{record.leaders[record.newest]} leads already{unheard}")
    if leader.log.term_at(leader.commit) != leader.term:
        words = f"{leader.id} leads, and must commit an entry of its own term before it answers reads"
        return Cause("new-leader", words)
    if core.role != LEADER:
        return Cause("not-applied", f"as a {core.role} it must wait until it has applied that")
    return UNEXPLAINED


def of_older(event: Event, term: int) -> Cause:
    """Which messages of an earlier term a node obeys."""
    messages = event.messages if type(event) is Arrived else ()
    kinds = sorted({type(message).__name__ for message in messages if message.term < term})
    return Cause("obeys-earlier", f"it must ignore {' and '.join(kinds)} of an earlier term") if kinds else UNEXPLAINED


def of_configuration(seen: NodeShadow) -> Cause:
    """Why a node may go by another configuration than the last one of its log."""
    in_force = seen.core.configuration
    if any(configuration == in_force for _, configuration in seen.configurations):
        return Cause("waits-for-commit", "the last one counts, committed or not")
    if in_force == seen.was_configured[1]:
        return Cause("removed", "it is no longer in the log")
    return Cause("of-snapshot", "its snapshot has another one")


def of_commit(event: Event, index: int) -> Cause:
    """Why a follower may commit another log than its leader's."""
    messages = event.messages if type(event) is Arrived else ()
    covered = max((m.prev_index + len(m.entries) for m in messages if type(m) is AppendEntries), default=0)
    if not 0 < covered < index:
        return UNEXPLAINED
    return Cause("not-compared", f"its leader has compared the logs up to {covered} only, and no more may be committed")


def of_election(seen: NodeShadow, index: int) -> Cause:
    """Why a node may have been elected although it lacks what is committed."""
    if seen.last >= index:
        return Cause("older-log", f"its log is longer, and older (term {seen.core.log.term_at(seen.last - 1)})")
    return Cause("shorter-log", "its log is shorter")


def of_applied(record: ClusterShadow, seen: NodeShadow, before: int, has: Print) -> Cause:
    """What a node has done with the entries behind `before`: the one mistake that leads to its state, or else what differs in it."""
    index, state = seen.core.applied, content(seen.core.state)
    new = range(before + 1, index + 1)
    if len(new) <= MOST_TRIED:

        def leads_there(*order: int) -> bool:
            return record.content_of([*range(1, before + 1), *order], seen.core.limits.sessions) == state

        if len(new) > 1 and leads_there(*reversed(new)):
            return Cause("another-order", "it has applied entries in another order than the log has them")
        if any(leads_there(*(each for each in new if each != one)) for one in new):
            return LEFT_OUT
        if any(leads_there(*range(before + 1, one + 1), *range(one, index + 1)) for one in new):
            return Cause("applied-twice", "it has applied an entry twice")
    return _of_prints(has, record.prints[index])


def _of_prints(has: Print, right: Print) -> Cause:
    """What went wrong with the last entry, as far as the fingerprints of two states show it."""
    (_, sessions, value, sequence), (_, right_sessions, right_value, right_sequence) = has, right
    if sessions != right_sessions:
        return Cause("other-sessions", "other clients have sessions")
    if sequence != right_sequence:
        return LEFT_OUT
    if value != right_value:
        return Cause("another-value", f"the same entries gave {value!r} instead of {right_value!r}")
    return Cause("other-keys", "the same entries left other keys")


def of_restored(record: ClusterShadow, seen: NodeShadow) -> Cause:
    """In what a state that comes from a snapshot differs from the right one."""
    index, sessions = seen.core.applied, seen.core.limits.sessions
    mine, theirs = _parts(content(seen.core.state)), _parts(record.content_at(index, sessions))
    lacks, added = theirs.keys() - mine.keys(), mine.keys() - theirs.keys()
    changed = {name for name in mine.keys() & theirs.keys() if mine[name] != theirs[name]}
    if not (lacks or added or changed):
        return Cause("order-of-sessions", "in the order of its sessions")
    if lacks and not added and not changed:
        kinds = sorted({kind for kind, _ in lacks})
        return Cause(
            "lacks-" + "-and-".join(kinds), f"it lacks {' and '.join(STATE_PART_DESCRIPTIONS[kind] for kind in kinds)}"
        )
    if not lacks and not changed:
        names = join_with_and([f"{kind} {name}" for kind, name in sorted(added)[:3]])
        more = " and more" if len(added) > 3 else ""
        return Cause("keeps-more", f"it has kept what the snapshot does not have ({names}{more})")
    if mine == _parts(record.content_at(seen.snapshot, sessions)):
        return APPLIED_AGAIN
    others = {each.snapshot for each in record.nodes.values()} - {index, 0}
    if any(_has(record.content_at(other, sessions), mine, added | changed) for other in sorted(others)):
        return Cause("another-snapshot", "parts of it are of another snapshot")
    return Cause("another-state", "parts of it are of another state") if lacks else APPLIED_AGAIN


def _parts(state: bytes) -> dict[tuple[str, str], object]:
    """Keys and sessions of a state, as `content` in `shadow_state.py` has them."""
    data, sessions = msgpack.decode(state)
    return {**{("key", key): value for key, value in data}, **{("client", name): rest for name, *rest in sessions}}


def _has(state: bytes, parts: Mapping[tuple[str, str], object], names: Iterable[tuple[str, str]]) -> bool:
    """Whether these parts are as they are in that state."""
    known = _parts(state)
    return all(name in known and known[name] == parts[name] for name in names)
