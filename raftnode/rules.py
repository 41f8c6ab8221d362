"""Safety decisions of Raft as pure functions, one record of them. No state lives here.

A planted bug replaces one field of `Rules`; nothing else in the core decides what is safe. Sections are those of the
paper ("In Search of an Understandable Consensus Algorithm", extended version) unless the thesis is named.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from .configuration import IndexedConfiguration
from .messages import Answer, Command, Configuration, Entry, Outcome, Value

Quorum: TypeAlias = Callable[[int], int]
Halves: TypeAlias = tuple[tuple[str, ...], ...]
"""Groups of nodes: a quorum is a majority of each. One, or two while the configuration is joint; none where it is empty."""

# --- quorums and membership -----------------------------------------------------------------------------------------------


def halves(configuration: Configuration) -> Halves:
    """Whose majorities are needed: of the voters, and of the old voters too while it is joint; learners count nowhere (thesis 4.3)."""
    return tuple(half for half in (configuration.voters, configuration.old) if half)


def reached(quorum: Quorum, halves: Halves, values: Mapping[str, int]) -> int:
    """The highest value that a quorum has reached: what a majority of each half has, whatever is counted (thesis 4.3).

    Matches, votes, rounds and times of contact go through here. 0 where nobody votes.
    """
    found = [sorted([values.get(voter, 0) for voter in half])[-quorum(len(half))] for half in halves]
    return min(found, default=0)


def in_force(configurations: Sequence[IndexedConfiguration], _commit: int) -> IndexedConfiguration:
    """The last configuration in the log is in force, committed or not (thesis 4.1)."""
    return configurations[-1]


def configurations_left(configurations: list[IndexedConfiguration], cut_from: int) -> list[IndexedConfiguration]:
    """After a cut of the log the configuration before is in force again (thesis 4.1). The first one is never cut: it is applied."""
    return [each for place, each in enumerate(configurations) if not place or each[0] < cut_from]


def change_refused(commit: int, first_of_term: int, configured_at: int, under_way: bool) -> str:  # noqa: FBT001 - a record of functions
    """Why no change may begin now, "" if one may: one at a time, and not before this term has committed (thesis 4.1).

    The second is Ongaro's correction of 2015 (raft-dev, "bug in single-server membership changes").
    """
    if commit < first_of_term:
        return "term-not-committed"
    return "change-under-way" if under_way or configured_at > commit else ""


def caught_up(began: int, now: int, election_min: int) -> bool:
    """A round of catching up that took less than an election timeout (ns) leaves so little that it can vote (thesis 4.2.1)."""
    return now - began < election_min


def may_stand(id_: str, configurations: Sequence[IndexedConfiguration], commit: int) -> bool:
    """Who votes in some configuration from the last one on that it knows to be committed.

    A node that is leaving may still be needed until it is known to have left (thesis 4.2.2); one that has left, a learner
    and one that joins would only disturb.
    """
    since = max((place for place, (index, _) in enumerate(configurations) if index <= commit), default=0)
    return any(id_ in each.voters or id_ in each.old for _, each in configurations[since:])


def retires(id_: str, configuration: Configuration, configured_at: int, commit: int) -> bool:
    """A leader that has no vote in the configuration in force resigns once that is committed, not before (thesis 4.2.2)."""
    return id_ not in configuration.voters and id_ not in configuration.old and configured_at <= commit


def same_incarnation(known: int, told: int) -> bool:
    """Who lost its disk has lost its votes and acknowledgements, and must not vote under its old name (paper figure 2).

    The configuration names each voter's data directory; 0: it does not, and anyone may be meant.
    """
    return known in {0, told}


def may_lead(known: int, told: int, own_origin: int, origin: int) -> bool:
    """Whom a node follows: not one that has lost its disk, for those who elected it may have lost theirs (paper figure 2).

    Unless it leads this very cluster: then it was taken in anew, and this node's log does not say so yet. A leader that this node
    has never heard of (`known` 0) is a newer member, unless its cluster is certainly another one. One of release 9a751d1 does
    not say who it is (`told` 0).
    """
    if told in {0, known}:
        return True
    return own_origin == origin != 0 if known else own_origin in {0, origin}


MILLION = 1_000_000
LEASE_MARGIN = 20  # a lease is shorter by this part of the election timeout: a driver takes time to look at its clock

# --- elections ------------------------------------------------------------------------------------------------------------


def majority(voters: int) -> int:
    """More than half of the voters, so that any two majorities share one (section 5.2)."""
    return voters // 2 + 1


def log_is_current(last_term: int, last_index: int, own_term: int, own_index: int) -> bool:
    """A candidate's log must be at least as up to date as the voter's: last term first, then length (section 5.4.1)."""
    return (last_term, last_index) >= (own_term, own_index)


def may_vote(vote: str, candidate: str) -> bool:
    """At most one candidate gets this node's vote in a term (section 5.2)."""
    return vote in {"", candidate}


def vote_kept(vote: str, own_term: int, term: int) -> str:
    """The vote of a node that goes on in `term`: none in a higher one, the same in its own (figure 2, section 5.2)."""
    return "" if term > own_term else vote


def hears_leader(heard_at: int, now: int, election_min: int, _pre: bool) -> bool:  # noqa: FBT001 - a record of functions
    """A leader heard within the minimum election timeout (ns) is alive: votes and pre-votes are withheld (thesis 4.2.3, 9.6)."""
    return now - heard_at < election_min


def same_attempt(reply_round: int, own_round: int) -> bool:
    """A grant counts for the attempt that asked for it: the voter may have heard a leader since (thesis 9.6)."""
    return reply_round == own_round


def votes_granted(quorum: Quorum, halves: Halves, grants: Mapping[str, int]) -> bool:
    """Whether these grants, by voter, are a quorum: a node has one vote, however often it is heard (section 5.2)."""
    return reached(quorum, halves, dict.fromkeys(grants, 1)) == 1


def keeps_office(last_contact: int, now: int, limit: int) -> bool:
    """A leader that heard no majority for `limit` ns resigns, so that its clients look elsewhere (thesis 6.2)."""
    return limit == 0 or now - last_contact < limit


def last_contact(heard_at: int, disk_at: int) -> int:
    """When a leader could last commit: a majority and its own disk had answered (thesis 6.2; hashicorp/raft#503). Ns."""
    return min(heard_at, disk_at)


def may_take_over(match: int, last_index: int) -> bool:
    """Only a follower that has the leader's whole log is told to stand: it would lose, or its voters wait (thesis 3.10)."""
    return match == last_index


def may_stand_at_once(leader_term: int, own_term: int, follows: bool) -> bool:  # noqa: FBT001 - a record of functions
    """A follower stands without asking around for the leader that it follows in this very term (thesis 3.10)."""
    return leader_term == own_term and follows


def reply_deposes(reply_term: int, own_term: int) -> bool:
    """A reply with a higher term makes the receiver a follower (section 5.1)."""
    return reply_term > own_term


# --- promises -------------------------------------------------------------------------------------------------------------


VOTE, ACKNOWLEDGEMENT, REFUSAL, QUESTION = "vote", "acknowledgement", "refusal", "question"  # kinds of promises


def required_persist(_kind: str, issued: int, dirty: bool) -> int:  # noqa: FBT001 - a record of functions
    """The persist that a message waits for: this step's if it changed anything, else the last one issued (figure 2).

    Whatever it says, its term may be new, and what it repeats may still be on its way to the disk.
    """
    return issued + 1 if dirty else issued


def still_vouched(last: int, cut_from: int) -> int:
    """What a persist, under way or done, vouches for after a cut: nothing of what was cut, nor of what takes its place."""
    return min(last, cut_from - 1)


# --- replication ----------------------------------------------------------------------------------------------------------


def obeys(leader_term: int, own_term: int) -> bool:
    """AppendEntries of a smaller term is rejected (figure 2, AppendEntries, receiver 1)."""
    return leader_term >= own_term


def agrees(own_term: int | None, leader_term: int) -> bool:
    """A leader has every entry that is committed (figure 3, leader completeness). None: a snapshot stands for it here."""
    return own_term in {None, leader_term}


def prev_matches(own_term_at_prev: int | None, prev_term: int) -> bool:
    """Entries are appended only behind an entry that the logs share (figure 2, AppendEntries, receiver 2)."""
    return own_term_at_prev == prev_term


def clashes(own_term: int, entry_term: int) -> bool:
    """Only an entry that conflicts with a new one is cut, and all that follow it (figure 2, AppendEntries, receiver 3)."""
    return own_term != entry_term


def replacement(entries: tuple[Entry, ...], _tail: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """What stands from a clash on: the leader's entries alone; all that followed is gone (figure 2, AppendEntries, receiver 3)."""
    return entries


def acknowledged(prev_index: int, entries: int, _last_index: int) -> int:
    """A follower vouches for what the message let it check, never for a tail of its own behind that (section 5.3)."""
    return prev_index + entries


def follower_commit(leader_commit: int, checked: int, last_index: int) -> int:
    """A follower commits what it checked, not what else it has (figure 2, AppendEntries, receiver 5: last *new* entry)."""
    known = leader_commit if leader_commit < checked else checked
    return known if known < last_index else last_index


def conflict_hint(own_term: int | None, first_of_term: int, last_index: int) -> tuple[int, int]:
    """What a refusal tells of the follower's log at prev: where the clashing term begins there and that term (section 5.3).

    Where its log is too short: the index behind its last one, and no term.
    """
    return (first_of_term, own_term) if own_term else (last_index + 1, 0)


def back_up(match: int, refused: int, hint: int) -> int:
    """The next index to try: earlier than the refused prev, as far as the hint says, never at or below the match."""
    return max(match + 1, min(hint, refused))


def reply_counts(reply_term: int, own_term: int) -> bool:
    """What a follower said in an earlier term, to this leader or another one, says nothing of its log now (section 5.1)."""
    return reply_term >= own_term


def own_match(durable: int, _last_index: int) -> int:
    """The leader's own copy counts from when it is durable (thesis 10.2.1)."""
    return durable


def held_by(quorum: Quorum, halves: Halves, matches: Mapping[str, int], _own: str) -> int:
    """The highest index that a quorum holds: followers as they acknowledged, the leader once and where it votes (5.3, thesis 4.2.2)."""
    return reached(quorum, halves, matches)


def may_commit(entry_term: int | None, own_term: int) -> bool:
    """A leader counts replicas only of entries of its own term (section 5.4.2, figure 8)."""
    return entry_term == own_term


def may_apply_to(commit: int, _last_index: int) -> int:
    """The last index that may be applied: what is committed (figure 2, all servers)."""
    return commit


def to_apply(applied: int, end: int) -> Sequence[int]:
    """The indexes to apply now: each of them once and in order, so that all nodes make the same of them (section 5.3)."""
    return range(applied + 1, end + 1)


# --- snapshots ------------------------------------------------------------------------------------------------------------


def snapshot_due(entries: int, size: int, most_entries: int, most_bytes: int) -> bool:
    """A snapshot is taken when the log behind the last one has grown so far: not too often, not too late (thesis 5.1.2)."""
    return most_entries > 0 and (entries >= most_entries or size >= most_bytes)


def may_compact_to(durable: int, _taken: int) -> int:
    """The log goes up to the last entry of a snapshot that is durable, not of one that is only being written (section 7)."""
    return durable


def installs(last_included: int, commit: int) -> bool:
    """A snapshot is of use if it says more than this node knows; one that is late would take it back (figure 13, step 5)."""
    return last_included > commit


def suffix_stays(own_term: int | None, snapshot_term: int) -> bool:
    """What follows stays if the entry at the snapshot's last index is the same; else the log goes (figure 13, steps 6, 7)."""
    return own_term == snapshot_term


def same_snapshot(one: str, other: str) -> bool:
    """Parts belong together, and are what was announced, if the snapshot's digest says so (figure 13, offset; thesis 5.1)."""
    return one == other


def configured_by(configurations: Sequence[IndexedConfiguration], last_included: int) -> IndexedConfiguration:
    """A snapshot holds the configuration in force at its last included index, that of joining nodes for one (section 7)."""
    return [each for each in configurations if not each[0] or each[0] <= last_included][-1]


def applied_by(last_included: int) -> int:
    """What a snapshot contains is applied: the next entry is the one behind it (figure 13, step 8)."""
    return last_included


# --- clients --------------------------------------------------------------------------------------------------------------


def admit(command: Command, _present: Callable[[str], Value]) -> Command | Answer:
    """What enters the log: the command as it came. Data is looked at when it is applied, never before."""
    return command


def entries_of(entry: Entry) -> tuple[Entry, ...]:
    """What enters the log for a command: one entry, so that nothing comes between its parts, not even a crash (section 5.3)."""
    return (entry,)


def fate_when_deposed() -> Outcome | None:
    """What a leader that resigns tells those whose entries wait: nothing yet, the next one may commit them (section 5.4.2)."""
    return None


def same_entry(waiter_term: int, entry_term: int) -> bool:
    """The entry that was applied is the one that the client waits for: index and term, not the index alone."""
    return waiter_term == entry_term


def read_index(commit: int, first_of_term: int) -> int:
    """All that was answered before a read came lies at or below this index (thesis 6.4, steps 1 and 2).

    What earlier leaders committed lies before this term's first entry, which the new leader may not yet know to be so.
    """
    return max(commit, first_of_term)


def lease_start(sent_at: int, _acknowledged_at: int) -> int:
    """A lease counts from when its round was sent: its voters may have heard it at once (thesis 6.4.1). Ns."""
    return sent_at


def patience(election_min: int, sticky: bool, drift: int) -> int:  # noqa: FBT001 - a record of functions
    """For how long a voter promises to withhold its vote: only with leases does it keep to that over a restart as well. Ns."""
    return election_min if sticky and drift else 0


def waits_for(told: int, _own: int) -> int:
    """A voter waits as long as it says: another node's election timeout may be shorter than the leader's own (thesis 6.4.1). Ns."""
    return told


def lease_end(start: int, patience: int, drift: int) -> int:
    """For so long no voter grants a vote by its own clock, nor by the leader's, which may be `drift` millionths slower (thesis 6.4.1)."""
    return start + patience * (MILLION - drift) // MILLION - patience // LEASE_MARGIN


def may_read_by_lease(now: int, end: int, gives_way: bool) -> bool:  # noqa: FBT001 - a record of functions
    """A leader reads by its lease while that runs, unless it has another one elected: votes are not withheld then (thesis 6.4.1, 3.10)."""
    return now < end and not gives_way


def bound_at_start(promised: int) -> int:
    """A voter that has forgotten when it heard a leader takes the start for it: that leader may have a lease (thesis 6.4.1). Ns."""
    return promised


def read_confirmed(quorum: Quorum, halves: Halves, rounds: Mapping[str, int], wanted: int) -> bool:
    """A quorum acknowledged a round sent after the read came, so nobody else led when it came (thesis 6.4, step 3)."""
    return reached(quorum, halves, rounds) >= wanted


def read_ready(applied: int, index: int) -> bool:
    """A follower's state machine has caught up with the index that its leader gave (thesis 6.4, step 4)."""
    return applied >= index


@dataclass(frozen=True, slots=True)
class Rules:
    """The decisions by name; see the functions above."""

    quorum: Quorum = majority
    halves: Callable[[Configuration], Halves] = halves
    in_force: Callable[[Sequence[IndexedConfiguration], int], IndexedConfiguration] = in_force
    configurations_left: Callable[[list[IndexedConfiguration], int], list[IndexedConfiguration]] = configurations_left
    change_refused: Callable[[int, int, int, bool], str] = change_refused
    caught_up: Callable[[int, int, int], bool] = caught_up
    may_stand: Callable[[str, Sequence[IndexedConfiguration], int], bool] = may_stand
    retires: Callable[[str, Configuration, int, int], bool] = retires
    same_incarnation: Callable[[int, int], bool] = same_incarnation
    may_lead: Callable[[int, int, int, int], bool] = may_lead

    log_is_current: Callable[[int, int, int, int], bool] = log_is_current
    may_vote: Callable[[str, str], bool] = may_vote
    vote_kept: Callable[[str, int, int], str] = vote_kept
    hears_leader: Callable[[int, int, int, bool], bool] = hears_leader
    same_attempt: Callable[[int, int], bool] = same_attempt
    votes_granted: Callable[[Quorum, Halves, Mapping[str, int]], bool] = votes_granted
    keeps_office: Callable[[int, int, int], bool] = keeps_office
    last_contact: Callable[[int, int], int] = last_contact
    may_take_over: Callable[[int, int], bool] = may_take_over
    may_stand_at_once: Callable[[int, int, bool], bool] = may_stand_at_once
    reply_deposes: Callable[[int, int], bool] = reply_deposes

    required_persist: Callable[[str, int, bool], int] = required_persist
    still_vouched: Callable[[int, int], int] = still_vouched

    obeys: Callable[[int, int], bool] = obeys
    agrees: Callable[[int | None, int], bool] = agrees
    prev_matches: Callable[[int | None, int], bool] = prev_matches
    clashes: Callable[[int, int], bool] = clashes
    replacement: Callable[[tuple[Entry, ...], tuple[Entry, ...]], tuple[Entry, ...]] = replacement
    acknowledged: Callable[[int, int, int], int] = acknowledged
    follower_commit: Callable[[int, int, int], int] = follower_commit
    conflict_hint: Callable[[int | None, int, int], tuple[int, int]] = conflict_hint
    back_up: Callable[[int, int, int], int] = back_up
    reply_counts: Callable[[int, int], bool] = reply_counts
    own_match: Callable[[int, int], int] = own_match
    held_by: Callable[[Quorum, Halves, Mapping[str, int], str], int] = held_by
    may_commit: Callable[[int | None, int], bool] = may_commit
    may_apply_to: Callable[[int, int], int] = may_apply_to
    to_apply: Callable[[int, int], Sequence[int]] = to_apply

    snapshot_due: Callable[[int, int, int, int], bool] = snapshot_due
    may_compact_to: Callable[[int, int], int] = may_compact_to
    installs: Callable[[int, int], bool] = installs
    suffix_stays: Callable[[int | None, int], bool] = suffix_stays
    same_snapshot: Callable[[str, str], bool] = same_snapshot
    configured_by: Callable[[Sequence[IndexedConfiguration], int], IndexedConfiguration] = configured_by
    applied_by: Callable[[int], int] = applied_by

    admit: Callable[[Command, Callable[[str], Value]], Command | Answer] = admit
    entries_of: Callable[[Entry], tuple[Entry, ...]] = entries_of
    fate_when_deposed: Callable[[], Outcome | None] = fate_when_deposed
    same_entry: Callable[[int, int], bool] = same_entry
    read_index: Callable[[int, int], int] = read_index
    lease_start: Callable[[int, int], int] = lease_start
    patience: Callable[[int, bool, int], int] = patience
    waits_for: Callable[[int, int], int] = waits_for
    lease_end: Callable[[int, int, int], int] = lease_end
    may_read_by_lease: Callable[[int, int, bool], bool] = may_read_by_lease
    bound_at_start: Callable[[int], int] = bound_at_start
    read_confirmed: Callable[[Quorum, Halves, Mapping[str, int], int], bool] = read_confirmed
    read_ready: Callable[[int, int], bool] = read_ready


RAFT = Rules()
