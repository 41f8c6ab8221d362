"""Formats messages, logs, events and outcomes as the text of scenario files."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence

from splitbrain.raftnode.messages import (
    Answer,
    AppendEntries,
    AppendReply,
    Batch,
    Configuration,
    Entry,
    InstallReply,
    InstallSnapshot,
    Message,
    Noop,
    Note,
    NotLeader,
    NotTransferred,
    Operation,
    Outcome,
    ReadIndex,
    ReadIndexReply,
    Register,
    RequestVote,
    Snapshot,
    TimeoutNow,
    Transferred,
    Txn,
    Unchanged,
    VoteReply,
)
from splitbrain.raftnode.replica import LIFE
from tests.support.raftnode.memory_cluster import MemoryCluster, Packet

VOTE_NAMES = {False: "vote", True: "pre-vote"}  # By the `pre` field of a message.


def format_members(voters: Sequence[str], old: Sequence[str], learners: Sequence[str]) -> str:
    """Returns a text such as `n1,n2 joint with n1,n3, learners n4`."""
    text = ",".join(voters) or "nobody"
    if old:
        text += f" joint with {','.join(old)}"
    if learners:
        text += f", learners {','.join(learners)}"
    return text


def format_packet(packet: Packet) -> str:
    return f"{packet.source} -> {packet.to}: {format_message(packet.message)}"


def format_message(message: Message) -> str:
    match message:
        case RequestVote() | VoteReply():
            return _format_vote_message(message)
        case AppendEntries() | AppendReply():
            return _format_append_message(message)
        case TimeoutNow(term, _):
            return f"stand now, term {term}"
        case ReadIndex(term, _, ticket):
            return f"read? term {term} ticket +{ticket % LIFE}"
        case ReadIndexReply(term, ticket, -1):
            return f"read refused term {term} ticket +{ticket % LIFE}"
        case ReadIndexReply(term, ticket, index):
            return f"read at {index} term {term} ticket +{ticket % LIFE}"
        case InstallSnapshot(term, _, Snapshot(last, _, frames), offset) if offset < frames:
            return f"snapshot term {term} up to {last.index}@{last.term}, part {offset + 1} of {frames}"
        case InstallSnapshot(term, _, Snapshot(last, _, frames)):
            return f"snapshot term {term} up to {last.index}@{last.term}, which of {frames} parts is next?"
        case InstallReply(term, _, _, _, True, match):
            return f"snapshot up to {match} installed term {term}"
        case InstallReply(term, _, _, offset):
            return f"snapshot part {offset + 1} is next term {term}"


def _format_vote_message(message: RequestVote | VoteReply) -> str:
    match message:
        case RequestVote(term, _, index, last_term, _, round_, True):
            return f"vote for a transfer? term {term} last {index}@{last_term} round +{round_ % LIFE}"
        case RequestVote(term, _, index, last_term, pre, round_):
            return f"{VOTE_NAMES[pre]}? term {term} last {index}@{last_term} round +{round_ % LIFE}"
        case VoteReply(term, _, True, pre, round_):
            return f"{VOTE_NAMES[pre]} granted term {term} round +{round_ % LIFE}"
        case VoteReply(term, _, _, pre, round_):
            return f"{VOTE_NAMES[pre]} denied term {term} round +{round_ % LIFE}"


def _format_append_message(message: AppendEntries | AppendReply) -> str:
    match message:
        case AppendEntries(term, _, prev_index, prev_term, entries, commit, round_):
            entry_list = " ".join(format_entry(index, entry) for index, entry in enumerate(entries, prev_index + 1))
            text = f"append term {term} prev {prev_index}@{prev_term} [{entry_list}] commit {commit}"
            if round_:
                return f"{text} round +{round_ % LIFE}"
            return f"{text} no answer"
        case AppendReply(term, _, True, match, _, _, round_):
            return f"appended term {term} match {match} round +{round_ % LIFE}"
        case AppendReply(term, _, _, _, 0, _, _):
            return f"refused term {term}: yours is older"
        case AppendReply(term, _, _, rejected, hint, 0, round_):
            return f"refused term {term} prev {rejected}: the log ends before {hint}, round +{round_ % LIFE}"
        case AppendReply(term, _, _, rejected, hint, hint_term, round_):
            return f"refused term {term} prev {rejected}: term {hint_term} begins at {hint}, round +{round_ % LIFE}"


def format_entry(index: int, entry: Entry) -> str:
    command = entry.command
    match command:
        case Configuration(voters, old, learners):
            return f"{index}@{entry.term} members {format_members(voters, old, learners)}"
        case Noop() | Register():
            keys = ""
        case Batch():
            keys = _format_keys(command.operations)
        case Txn():
            keys = _format_keys((*command.then, *command.otherwise))
        case _:
            keys = f" {command.key}"
    return f"{index}@{entry.term} {type(command).__name__.lower()}{keys}"


def _format_keys(operations: Iterable[Operation]) -> str:
    return "".join(f" {operation.key}" for operation in operations)


def format_log(node: str, cluster: MemoryCluster) -> str:
    """Returns the entries as INDEX@TERM. The last compacted entry comes first, in parentheses."""
    log = cluster.nodes[node].core.log
    entries = [f"{index}@{log.term_at(index)}" for index in range(log.base + 1, log.last_index + 1)]
    if log.base:
        entries.insert(0, f"({log.base}@{log.term_at(log.base)})")
    return " ".join(entries) or "empty"


def format_note(node: str, note: Note) -> str | None:
    """Returns the line for a protocol event, or None if the event adds nothing to the others."""
    fields = note.fields
    match note.kind:
        case "role" if fields["role"] != "leader":
            return f"{node} is a {fields['role']} in term {fields['term']}"
        case "leader-elected":
            return f"{node} leads term {fields['term']} from index {fields['index']} on"
        case "resigned":
            return f"{node} resigns from term {fields['term']}: {fields['why']}"
        case "vote-granted":
            return f"{node} votes for {fields['candidate']} in term {fields['term']}"
        case "transfer-begun":
            return f"{node} hands its office over to {fields['target']}"
        case "transfer-given-up":
            return f"{node} keeps its office in term {fields['term']}"
        case "cut":
            return f"{node} cuts {fields['from']}..{fields['last']}"
        case "appended":
            return f"{node} appends {fields['first']}..{fields['last']}, now of term {fields['term']}"
        case "committed":
            return f"{node} commits up to {fields['index']}"
        case "configured" if fields["index"]:
            members = format_members(fields["voters"], fields["old"], fields["learners"])
            return f"{node} goes by {members}, by entry {fields['index']}"
        case "entries-lost":
            return f"{node} tells that {fields['peer']} has lost {fields['first']}..{fields['last']}"
        case "removed":
            return f"{node} learns that it was removed by entry {fields['index']}"
        case "snapshot-begun":
            return f"{node} takes a snapshot up to {fields['index']}"
        case "snapshot-taken" | "snapshot-kept":
            return f"{node} has a snapshot up to {fields['index']}"
        case "snapshot-installed" if fields["stays"]:
            return f"{node} installs it, and its log goes on behind that"
        case "snapshot-installed":
            return f"{node} installs it, and its log begins anew behind that"
        case "compacted":
            return f"{node} forgets its log up to {fields['index']}"
        case _:
            return None


def format_outcome(outcome: Outcome) -> str:
    match outcome:
        case Answer(code, value, index):
            return f"{code} {json.dumps(value, default=list)} at {index}"
        case Unchanged(code, True):
            return f"unchanged, {code}"
        case Unchanged(code):
            return f"unchanged, {code}, perhaps"
        case NotLeader(""):
            return "no leader is known"
        case NotLeader(leader):
            return f"{leader} leads"
        case Transferred(leader):
            return f"{leader} has taken over"
        case NotTransferred(reason, True):
            return f"not transferred: {reason}"
        case NotTransferred(reason):
            return f"not transferred: {reason}, but may yet"
        case _:
            return type(outcome).__name__.lower()
