"""Turns a run's events into the steps of an animation, and tracks the state of each node along the way.

A step shows a sentence, arrows for messages, and the current state of all nodes. Most events come from the nodes
themselves, so the same code works for simulated nodes, processes and containers. selection.py decides
which steps are worth showing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

import msgspec

from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.util.text import format_count, join_with_and

VISIBLE_LOG_ENTRIES = 12


class DisplayedRole(StrEnum):
    """The Raft role, such as leader or follower, that the animation displays for a node."""

    LEADER = "leader"
    CANDIDATE = "candidate"
    PRE_CANDIDATE = "pre-candidate"
    FOLLOWER = "follower"
    # `DEPOSED` marks a node that still claims to be leader, although another node has become leader. It is used only
    # for stores that report no Raft events.
    DEPOSED = "deposed"


class VisualiserEvent(msgspec.Struct, frozen=True):
    """An event of a node, a fault or a client. `at_ns` counts from the start of the run.

    For a Raft event, the animation generates a description. Any other event must supply one in `fields["says"]`.
    """

    at_ns: int
    node: str
    kind: str
    fields: Mapping[str, Any] = {}


class MessageArrow(msgspec.Struct, frozen=True):
    source: str
    target: str
    label: str


class LogEntryView(msgspec.Struct, frozen=True, rename="camel"):
    """An entry in one node's Raft log. `is_committed` is true once this node knows that the entry is committed."""

    index: int
    term: int
    label: str
    is_committed: bool


class NodeView(msgspec.Struct, frozen=True, rename="camel"):
    """The state of one node in one frame of the animation. `state` is "down", "paused", or "" for a running node."""

    id: str
    role: str
    term: int
    voted_for: str
    leader: str
    state: str
    is_voter: bool
    commit: int
    last_index: int
    entries: tuple[LogEntryView, ...]
    last_log_line: str = ""


class VisualiserStep(msgspec.Struct, frozen=True, rename="camel"):
    """One step of a run's animation, which page/scene.js draws."""

    at_ns: int
    node: str
    text: str
    arrows: tuple[MessageArrow, ...]
    nodes: tuple[NodeView, ...]
    blocked_links: tuple[tuple[str, str], ...]
    # A caption for this frame of the animation: the vote count in an election, or the file name for a log line.
    caption: str = ""
    # The Raft log index that the step is about, or 0 if there is none.
    focus_index: int = 0
    # The kind of event that this step shows.
    kind: str = ""


@dataclass(slots=True)
class DisplayedNode:
    """The state of one node after the events that have been replayed so far."""

    id: str
    role: str = DisplayedRole.FOLLOWER
    term: int = 0
    voted_for: str = ""
    leader: str = ""
    is_down: bool = False
    is_paused: bool = False
    commit_index: int = 0
    last_index: int = 0
    term_by_index: dict[int, int] = field(default_factory=dict)
    last_log_line: str = ""

    @property
    def process_state(self) -> str:
        if self.is_down:
            return "down"
        if self.is_paused:
            return "paused"
        return ""

    def keep_entries_where(self, should_keep_index: Callable[[int], bool]) -> None:
        self.term_by_index = {index: term for index, term in self.term_by_index.items() if should_keep_index(index)}


Narration = tuple[str, list[MessageArrow]]
"""The caption and the message arrows that the animation shows for an event. An empty caption hides the event."""
EntryLabels = Mapping[int, Mapping[int, str]]
"""`labels[index][term]` is a short description of the command in that Raft log entry, such as `x = 1`."""
EventFields = Mapping[str, Any]


class ClusterStateTracker:
    """Tracks the state of all nodes while a run's events are replayed, and creates the animation's frames from it."""

    def __init__(self, node_ids: Sequence[str], entry_labels: EntryLabels) -> None:
        self.nodes = {node_id: DisplayedNode(node_id) for node_id in node_ids}
        self._entry_labels = entry_labels
        # The cluster's voting members. Nodes can disagree about them during a membership change, so this holds the list
        # that any node reported most recently.
        self._voters = tuple(node_ids)
        self._votes_by_term_and_candidate: dict[int, dict[str, set[str]]] = {}
        self._blocked_links_by_fault: dict[str, list[tuple[str, str]]] = {}
        self._handlers: dict[str, Callable[[DisplayedNode, EventFields], Narration]] = {
            EventKind.APPENDED: self._apply_log_append,
            EventKind.TRUNCATED: _apply_log_truncation,
            EventKind.COMMITTED: _apply_commit,
            EventKind.SNAPSHOT_TAKEN: _narrate_snapshot_taken,
            EventKind.COMPACTED: _apply_log_compaction,
            EventKind.SNAPSHOT_INSTALLED: _apply_snapshot_install,
            EventKind.ROLE_CHANGED: self._apply_role_change,
            EventKind.VOTE_GRANTED: self._apply_granted_vote,
            EventKind.LEADER_ELECTED: self._apply_election_win,
            EventKind.LEADER_KNOWN: _apply_leader_discovery,
            EventKind.RESIGNED: _apply_step_down,
            EventKind.STARTED: _apply_node_start,
            EventKind.DISK_REPLACED: _apply_disk_replacement,
            EventKind.PROCESS_EXITED: _apply_process_exit,
            EventKind.CONFIGURED: self._apply_configuration,
            "fault": self._apply_fault_change,
            "message": _narrate_message,
            "lost": _narrate_message,
            "leads": self._apply_observed_leadership,
            "seen-resigned": _apply_observed_step_down,
            "seen-serves-again": _apply_observed_restart,
            "log": _apply_log_line,
            "client": _narrate_with_given_text,
            "request": _narrate_with_given_text,
            "broken": _narrate_with_given_text,
        }

    def apply_event(self, event: VisualiserEvent) -> Narration:
        """Applies an event to the nodes' state, and returns a description of the event. Unknown events are ignored."""
        handler = self._handlers.get(event.kind)
        if handler is None:
            return "", []
        return handler(self.nodes.get(event.node) or DisplayedNode(""), event.fields)

    def capture_step(self, event: VisualiserEvent, narration: Narration, focus_index: int) -> VisualiserStep:
        """Returns one frame of the animation, which shows the current state of all nodes.

        The frame shows the Raft log entries around `focus_index`, or the last entries if `focus_index` is 0.
        """
        if focus_index:
            last_visible_index = focus_index + VISIBLE_LOG_ENTRIES // 3
        else:
            last_visible_index = max((node.last_index for node in self.nodes.values()), default=0)
        first_visible_index = max(1, last_visible_index - VISIBLE_LOG_ENTRIES + 1)
        blocked_links = (link for links in self._blocked_links_by_fault.values() for link in links)
        text, arrows = narration
        return VisualiserStep(
            at_ns=event.at_ns,
            node=event.node,
            text=text,
            arrows=tuple(arrows),
            nodes=tuple(self._snapshot_node(node, first_visible_index) for node in self.nodes.values()),
            blocked_links=tuple(dict.fromkeys(blocked_links)),
            caption=self._format_step_caption(event),
            focus_index=focus_index,
            kind=event.kind,
        )

    def _look_up_entry_label(self, index: int, term: int) -> str:
        return self._entry_labels.get(index, {}).get(term, "")

    def _snapshot_node(self, node: DisplayedNode, first_visible_index: int) -> NodeView:
        entries = []
        for index in range(first_visible_index, first_visible_index + VISIBLE_LOG_ENTRIES):
            if (term := node.term_by_index.get(index)) is not None:
                label = self._look_up_entry_label(index, term)
                entries.append(LogEntryView(index, term, label, is_committed=index <= node.commit_index))
        return NodeView(
            id=node.id,
            role=node.role,
            term=node.term,
            voted_for=node.voted_for,
            leader=node.leader,
            state=node.process_state,
            is_voter=node.id in self._voters,
            commit=node.commit_index,
            last_index=node.last_index,
            entries=tuple(entries),
            last_log_line=node.last_log_line,
        )

    def _format_step_caption(self, event: VisualiserEvent) -> str:
        is_election_event = event.kind in {EventKind.ROLE_CHANGED, EventKind.VOTE_GRANTED, EventKind.LEADER_ELECTED}
        if not is_election_event or event.fields.get("role") == DisplayedRole.PRE_CANDIDATE:
            return str(event.fields.get("file", ""))
        term = event.fields.get("term", 0)
        votes_by_candidate = self._votes_by_term_and_candidate.get(term)
        if not votes_by_candidate:
            return ""
        counts = ", ".join(f"{candidate} has {len(votes)}" for candidate, votes in sorted(votes_by_candidate.items()))
        return f"Votes of term {term}: {counts}; {len(self._voters) // 2 + 1} are needed"

    def _apply_log_append(self, node: DisplayedNode, fields: EventFields) -> Narration:
        first, last, last_term = fields["first"], fields["last"], fields["term"]
        # The animation needs the term of every appended entry, but the event gives only the term of the last one
        # (`last_term`). So the other terms are guessed. Terms never decrease along a Raft log, so none can exceed
        # `last_term`. Within that limit, take the highest term that the run recorded at the entry's index.
        #
        # For example, if index 7 has held entries of terms 2, 3 and 5, and `last_term` is 4, the guess is 3.
        for index in range(first, last + 1):
            possible_terms = (term for term in self._entry_labels.get(index, ()) if term <= last_term)
            node.term_by_index[index] = max(possible_terms, default=last_term)
        node.last_index = last
        entry_range = _format_entry_range(first, last)
        entries = entry_range
        if first == last and (label := self._look_up_entry_label(last, last_term)):
            entries += f" ({label})"
        if node.role == DisplayedRole.LEADER:
            return f"{node.id} adds {entries} to its log. This is only a proposal until a majority has it.", []
        return f"{node.id} copies {entries} from {node.leader or 'its leader'}.", _arrow_from_leader(node, entry_range)

    def _apply_role_change(self, node: DisplayedNode, fields: EventFields) -> Narration:
        was_leader = node.role == DisplayedRole.LEADER
        if fields["term"] != node.term:
            node.voted_for = ""
        node.role, node.term, node.leader = fields["role"], fields["term"], fields.get("leader", "")
        peers = [peer for peer in self.nodes if peer != node.id]
        if node.role == DisplayedRole.PRE_CANDIDATE:
            text = (
                f"{node.id} has had no contact with a leader for a while."
                " It asks the others whether they would vote for it."
            )
            return text, [MessageArrow(node.id, peer, "would you vote for me?") for peer in peers]
        if node.role == DisplayedRole.CANDIDATE:
            self._record_vote(node, node.id)
            text = f"{node.id} starts an election: it begins term {node.term}, votes for itself and asks for votes."
            return text, [MessageArrow(node.id, peer, f"vote? term {node.term}") for peer in peers]
        if node.role == DisplayedRole.FOLLOWER and was_leader:
            return f"{node.id} steps down as leader, because term {node.term} has begun.", []
        return "", []

    def _apply_granted_vote(self, node: DisplayedNode, fields: EventFields) -> Narration:
        node.term = fields["term"]
        self._record_vote(node, fields["candidate"])
        text = f"{node.id} votes for {node.voted_for} in term {node.term}. Each node has one vote per term."
        return text, [MessageArrow(node.id, node.voted_for, "vote")]

    def _record_vote(self, voter: DisplayedNode, candidate: str) -> None:
        voter.voted_for = candidate
        self._votes_by_term_and_candidate.setdefault(voter.term, {}).setdefault(candidate, set()).add(voter.id)

    def _apply_election_win(self, node: DisplayedNode, fields: EventFields) -> Narration:
        node.role, node.term, node.leader = DisplayedRole.LEADER, fields["term"], node.id
        voters = fields.get("votes") or []
        votes = f"{join_with_and(voters)} have voted for it" if len(voters) > 1 else "it has the votes that it needs"
        return f"{node.id} is elected leader of term {node.term}: {votes}, a majority of {len(self._voters)}.", []

    def _apply_configuration(self, node: DisplayedNode, fields: EventFields) -> Narration:
        voters, old_voters = fields.get("voters", ()), fields.get("old", ())
        self._voters = tuple(voters) or self._voters
        # A membership event without a log index describes the cluster's initial members. That is not a change, so the
        # animation skips it.
        if not fields.get("index"):
            return "", []
        if old_voters:
            majorities = f"a majority of {join_with_and(old_voters)}, and one of {join_with_and(voters)}"
            return f"{node.id} now needs two majorities for every decision: {majorities}.", []
        return f"{node.id} uses a configuration with the members {join_with_and(voters)}.", []

    def _apply_fault_change(self, _node: DisplayedNode, fields: EventFields) -> Narration:
        """Updates the displayed nodes and links when a fault starts or ends.

        In `fields`, "down" and "paused" list the affected nodes, and "cut" lists the network links that the fault
        blocks.
        """
        self._blocked_links_by_fault[fields["fault"]] = [(source, target) for source, target in fields.get("cut", ())]
        for node in self.nodes.values():
            if node.id in fields.get("down", ()):
                node.is_down, node.is_paused, node.role = fields["begins"], False, DisplayedRole.FOLLOWER
            if node.id in fields.get("paused", ()):
                node.is_paused = fields["begins"]
        return fields["says"], []

    def _apply_observed_leadership(self, new_leader: DisplayedNode, fields: EventFields) -> Narration:
        """Shows a node as the new leader, and marks the previous leader as deposed.

        Only the nodes in `fields["rivals"]` can be deposed, so that the leaders of other shards are not affected.
        """
        for node in self.nodes.values():
            if node.id in fields["rivals"] and node.role != DisplayedRole.FOLLOWER:
                node.role = DisplayedRole.DEPOSED
        new_leader.role = DisplayedRole.LEADER
        return fields["says"], []


def make_animation_event_from_text(at_ns: int, node: str, kind: str, text: str, **other_fields: Any) -> VisualiserEvent:
    """Returns an event that the visualiser describes with the given text, instead of generating a sentence for it."""
    return VisualiserEvent(at_ns, node, kind, {"says": text, **other_fields})


def _apply_log_truncation(node: DisplayedNode, fields: EventFields) -> Narration:
    first_removed = fields["from"]
    removed_entries = _format_entry_range(first_removed, max(first_removed, node.last_index))
    node.keep_entries_where(lambda index: index < first_removed)
    node.last_index = first_removed - 1
    return f"{node.id} removes {removed_entries}: its leader has other entries there.", []


def _apply_commit(node: DisplayedNode, fields: EventFields) -> Narration:
    first, last = node.commit_index + 1, fields["index"]
    node.commit_index = last
    entries = _format_entry_range(first, last)
    pronoun, verb = ("it", "is") if first == last else ("them", "are")
    if node.role == DisplayedRole.LEADER:
        return f"A majority has {entries} on disk: {node.id} commits {pronoun}, and may respond.", []
    return f"{node.id} learns that {entries} {verb} committed.", _arrow_from_leader(node, f"committed up to {last}")


def _narrate_snapshot_taken(node: DisplayedNode, fields: EventFields) -> Narration:
    return f"{node.id} has a snapshot on its disk, which replaces all entries up to {fields.get('index', 0)}.", []


def _apply_log_compaction(node: DisplayedNode, fields: EventFields) -> Narration:
    snapshot_index = fields.get("index", 0)
    node.keep_entries_where(lambda index: index > snapshot_index)
    return f"{node.id} removes the entries up to {snapshot_index} from its log: its snapshot replaces them.", []


def _apply_snapshot_install(node: DisplayedNode, fields: EventFields) -> Narration:
    snapshot_index = fields.get("index", 0)
    keeps_log = fields.get("stays")
    if not keeps_log:
        node.term_by_index, node.last_index = {}, snapshot_index
    node.commit_index = max(node.commit_index, snapshot_index)
    text = f"{node.id} was too far behind. It installs a snapshot, which replaces all entries up to {snapshot_index}."
    return text, _arrow_from_leader(node, f"snapshot up to {snapshot_index}")


def _apply_leader_discovery(node: DisplayedNode, fields: EventFields) -> Narration:
    node.role, node.term, node.leader = DisplayedRole.FOLLOWER, fields["term"], fields["leader"]
    text = f"{node.id} gets a message from {node.leader}, the leader of term {node.term}, and follows it."
    return text, _arrow_from_leader(node, f"I lead term {node.term}")


def _apply_step_down(node: DisplayedNode, fields: EventFields) -> Narration:
    node.role, node.leader = DisplayedRole.FOLLOWER, ""
    return f"{node.id} steps down as leader: {fields.get('why', 'it cannot reach a majority')}.", []


def _apply_node_start(node: DisplayedNode, fields: EventFields) -> Narration:
    node.is_down = node.is_paused = False
    node.role, node.leader = DisplayedRole.FOLLOWER, ""
    node.term, node.voted_for = fields["term"], fields.get("vote", "")
    node.commit_index, node.last_index = fields.get("commit", 0), fields.get("last", 0)
    node.keep_entries_where(lambda index: index <= node.last_index)
    if not node.term:
        return f"{node.id} starts with an empty disk.", []
    log_length = format_count(node.last_index, "entry", "entries")
    return f"{node.id} starts in term {node.term}, with a log of {log_length}.", []


def _apply_disk_replacement(node: DisplayedNode, _fields: EventFields) -> Narration:
    node.term_by_index, node.voted_for = {}, ""
    node.commit_index = node.last_index = node.term = 0
    return f"{node.id} has left the cluster and lost its disk. It will start with an empty disk.", []


def _apply_process_exit(node: DisplayedNode, _fields: EventFields) -> Narration:
    node.is_down = True
    return f"The process of {node.id} exited unexpectedly.", []


def _narrate_message(node: DisplayedNode, fields: EventFields) -> Narration:
    text = f"{node.id} to {fields['to']}: \N{LEFT DOUBLE QUOTATION MARK}{fields['says']}\N{RIGHT DOUBLE QUOTATION MARK}"
    if details := fields.get("details"):
        text += f" ({details})"
    text += "."
    if delay_seconds := fields.get("delay_seconds"):
        text += f" This message was sent {delay_seconds:.1f} s ago and arrives only now."
    return text, [MessageArrow(node.id, fields["to"], "")]


def _apply_observed_step_down(node: DisplayedNode, fields: EventFields) -> Narration:
    node.role = DisplayedRole.FOLLOWER
    return fields["says"], []


def _apply_observed_restart(node: DisplayedNode, fields: EventFields) -> Narration:
    node.is_down = False
    return fields["says"], []


def _apply_log_line(node: DisplayedNode, fields: EventFields) -> Narration:
    node.last_log_line = fields["log_line"]
    return fields["says"], []


def _narrate_with_given_text(_node: DisplayedNode, fields: EventFields) -> Narration:
    return fields["says"], []


def _arrow_from_leader(node: DisplayedNode, label: str) -> list[MessageArrow]:
    """Returns an arrow from a node's leader to the node, or no arrow if the node knows of no leader."""
    if node.leader:
        return [MessageArrow(node.leader, node.id, label)]
    return []


def _format_entry_range(first: int, last: int) -> str:
    if first == last:
        return f"entry {first}"
    return f"entries {first} to {last}"
