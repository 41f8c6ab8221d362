"""What the nodes of a run did, step by step: a sentence for each step, the messages, and what every node knew then.

It is made from the events that the nodes wrote themselves, so that simulated nodes, processes and containers are shown alike. Which steps are
worth seeing is decided in `highlights.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from splitbrain.harness.util.text import format_count, join_with_and

LEADER, CANDIDATE, PRE_CANDIDATE, FOLLOWER = "leader", "candidate", "pre-candidate", "follower"
DEPOSED = "deposed"  # another node leads, and this one has not said that it knows: seen from outside
CELLS = 12  # of each log that a scene shows


class VisualiserEvent(msgspec.Struct, frozen=True):
    """Something that a node wrote, or that a fault or a client did to it; `t` in nanoseconds from the start of the run."""

    at_ns: int
    node: str
    kind: str
    fields: Mapping[str, Any] = {}


def saying(t: int, node: str, kind: str, says: str, **more: Any) -> VisualiserEvent:
    """An event that has its sentence with it."""
    return VisualiserEvent(t, node, kind, {"says": says, **more})


class Arrow(msgspec.Struct, frozen=True):
    """What one node tells another one."""

    source: str
    target: str
    says: str


class LogCell(msgspec.Struct, frozen=True):
    """An entry in a node's log. `final`: the node knows that it is committed."""

    index: int
    term: int
    says: str
    final: bool


class NodeView(msgspec.Struct, frozen=True):
    """A node as a scene shows it."""

    id: str
    role: str
    term: int
    vote: str
    leader: str
    state: str  # "", down or paused
    votes: bool  # whether it counts for a majority
    commit: int
    last: int
    cells: tuple[LogCell, ...]
    wrote: str = ""  # the last line of its log that was shown


class VisualiserStep(msgspec.Struct, frozen=True):
    """One step of a run."""

    at_ns: int = msgspec.field(name="t")
    node: str
    text: str = msgspec.field(name="says")
    arrows: tuple[Arrow, ...]
    nodes: tuple[NodeView, ...]
    cut: tuple[tuple[str, str], ...]  # links over which nothing passes, from and to
    tally: str = ""  # of an election; of a line of a log its file
    focus: int = 0  # the index that it is about; 0: none
    kind: str = ""  # of what happened


@dataclass(slots=True)
class Actor:
    """What is known of one node so far."""

    id: str
    role: str = FOLLOWER
    term: int = 0
    vote: str = ""
    leader: str = ""
    down: bool = False
    paused: bool = False
    commit: int = 0
    last: int = 0
    terms: dict[int, int] = field(default_factory=dict)  # index -> term of the entry there
    wrote: str = ""


Said = tuple[str, list[Arrow]]
Labels = Mapping[int, Mapping[int, str]]
"""Index -> what the entries say that were ever there, by their terms."""


class ClusterStateTracker:
    """All nodes of a run; each happening changes them, and may be a scene."""

    def __init__(self, nodes: Sequence[str], labels: Labels) -> None:
        self.nodes = {node: Actor(node) for node in nodes}
        self._labels = labels
        self.voters = tuple(nodes)  # by the last configuration that anybody went by
        self._votes: dict[int, dict[str, set[str]]] = {}  # term -> candidate -> who has voted for it
        self._cut: dict[str, list[tuple[str, str]]] = {}  # fault -> links

    def label(self, index: int, term: int) -> str:
        """What an entry says, as far as it is known."""
        return self._labels.get(index, {}).get(term, "")

    def apply_event(self, happening: VisualiserEvent) -> Said:
        """Something has happened; the sentence is "" if there is nothing to tell."""
        node = self.nodes.get(happening.node) or Actor("")
        for told in (self._entries, self._snapshots, self._leaders, self._nodes):
            if (said := told(node, happening.kind, happening.fields)) is not None:
                return said
        return "", []

    def capture_step(self, happening: VisualiserEvent, said: Said, focus: int) -> VisualiserStep:
        """All nodes as they are now; their logs around `focus` (an index), or their ends where that is 0."""
        end = max((actor.last for actor in self.nodes.values()), default=0)
        first = max(1, (focus + CELLS // 3 if focus else end) - CELLS + 1)
        nodes = tuple(self._seen(actor, first) for actor in self.nodes.values())
        cut = tuple(dict.fromkeys(link for links in self._cut.values() for link in links))
        tally, kind = self._tally(happening), happening.kind
        return VisualiserStep(happening.at_ns, happening.node, said[0], tuple(said[1]), nodes, cut, tally, focus, kind)

    def _seen(self, actor: Actor, first: int) -> NodeView:
        cells = tuple(
            LogCell(index, actor.terms[index], self.label(index, actor.terms[index]), index <= actor.commit)
            for index in range(first, first + CELLS)
            if index in actor.terms
        )
        state = "down" if actor.down else "paused" if actor.paused else ""
        votes = actor.id in self.voters
        known = (actor.id, actor.role, actor.term, actor.vote, actor.leader, state, votes, actor.commit, actor.last)
        return NodeView(*known, cells, actor.wrote)

    def _tally(self, happening: VisualiserEvent) -> str:
        counted_in = {"role", "vote-granted", "leader-elected"}
        if happening.kind not in counted_in or happening.fields.get("role") == PRE_CANDIDATE:
            return str(happening.fields.get("file", ""))
        term = happening.fields.get("term", 0)
        counts = [f"{who} has {len(votes)}" for who, votes in sorted(self._votes.get(term, {}).items())]
        return f"Votes of term {term}: {', '.join(counts)}; {len(self.voters) // 2 + 1} are needed" if counts else ""

    # --- each changes the node, and says what happened; None: it knows no such kind of events ---

    def _entries(self, node: Actor, kind: str, event: Mapping[str, Any]) -> Said | None:
        """What becomes of the entries of a log."""
        match kind:
            case "appended":
                first, last, term = event["first"], event["last"], event["term"]
                for index in range(first, last + 1):  # of those that came in one go, `term` is that of the last one
                    known = (each for each in self._labels.get(index, ()) if each <= term)
                    node.terms[index] = max(known, default=term)
                node.last = last
                says = self.label(last, term) if first == last else ""
                what = f"entry {last} ({says})" if says else _places(first, last)
                if node.role == LEADER:
                    return f"{node.id} adds {what} to its log. This is only a proposal until a majority has it.", []
                arrows = _from_leader(node, _places(first, last))
                return f"{node.id} copies {what} from {node.leader or 'its leader'}.", arrows
            case "cut":
                first, last = event["from"], node.last
                node.terms = {index: term for index, term in node.terms.items() if index < first}
                node.last = first - 1
                return f"{node.id} removes {_places(first, max(first, last))}: its leader has other entries there.", []
            case "committed":
                first, last = node.commit + 1, event["index"]
                node.commit, what, one = last, _places(first, last), first == last
                if node.role == LEADER:
                    commits = f"{node.id} commits {'it' if one else 'them'}, and may answer"
                    return f"A majority has {what} on disk: {commits}.", []
                arrows = _from_leader(node, f"committed up to {last}")
                return f"{node.id} learns that {what} {'is' if one else 'are'} committed.", arrows
        return None

    def _snapshots(self, node: Actor, kind: str, event: Mapping[str, Any]) -> Said | None:
        """What replaces entries."""
        index = event.get("index", 0)
        replaces = f"which replaces all entries up to {index}"
        match kind:
            case "snapshot-taken":
                return f"{node.id} has a snapshot on its disk, {replaces}.", []
            case "compacted":
                node.terms = {each: term for each, term in node.terms.items() if each > index}
                return f"{node.id} removes the entries up to {index} from its log: its snapshot replaces them.", []
            case "snapshot-installed":
                if not event.get("stays"):
                    node.terms, node.last = {}, index
                node.commit = max(node.commit, index)
                arrows = _from_leader(node, f"snapshot up to {index}")
                return f"{node.id} was too far behind. It installs a snapshot, {replaces}.", arrows
        return None

    def _leaders(self, node: Actor, kind: str, event: Mapping[str, Any]) -> Said | None:
        """How a leader comes and goes."""
        match kind:
            case "role":
                return self._role(node, event)
            case "vote-granted":
                node.term, node.vote = event["term"], event["candidate"]
                self._vote(node)
                says = f"{node.id} votes for {node.vote} in term {node.term}. Each node has one vote per term."
                return says, [Arrow(node.id, node.vote, "vote")]
            case "leader-elected":
                node.role, node.term, node.leader = LEADER, event["term"], node.id
                voters = event.get("votes") or []
                who = (
                    f"{join_with_and(voters)} have voted for it"
                    if len(voters) > 1
                    else "it has the votes that it needs"
                )
                return f"{node.id} is elected leader of term {node.term}: {who}, a majority of {len(self.voters)}.", []
            case "leader-known":
                node.role, node.term, node.leader = FOLLOWER, event["term"], event["leader"]
                says = f"{node.id} gets a message from {node.leader}, the leader of term {node.term}, and follows it."
                return says, _from_leader(node, f"I lead term {node.term}")
            case "resigned":
                node.role, node.leader = FOLLOWER, ""
                return f"{node.id} steps down as leader: {event.get('why', 'it cannot reach a majority')}.", []
        return None

    def _role(self, node: Actor, event: Mapping[str, Any]) -> Said:
        before, node.role = node.role, event["role"]
        node.vote = node.vote if event["term"] == node.term else ""
        node.term, node.leader = event["term"], event.get("leader", "")
        others = [each for each in self.nodes if each != node.id]
        if node.role == PRE_CANDIDATE:
            alone = f"{node.id} has had no contact with a leader for a while"
            asks = f"{alone}. It asks the others whether they would vote for it."
            return asks, [Arrow(node.id, other, "would you vote for me?") for other in others]
        if node.role == CANDIDATE:
            node.vote = node.id
            self._vote(node)
            begins = f"it begins term {node.term}, votes for itself and asks for votes"
            arrows = [Arrow(node.id, other, f"vote? term {node.term}") for other in others]
            return f"{node.id} starts an election: {begins}.", arrows
        deposed = node.role == FOLLOWER and before == LEADER
        return f"{node.id} steps down as leader, because term {node.term} has begun." if deposed else "", []

    def _vote(self, node: Actor) -> None:
        self._votes.setdefault(node.term, {}).setdefault(node.vote, set()).add(node.id)

    def _nodes(self, node: Actor, kind: str, event: Mapping[str, Any]) -> Said | None:
        """What nodes, faults and clients do. A fault says which nodes are `down` and `paused`, and which links it cuts."""
        match kind:
            case "started":
                node.down, node.paused, node.role, node.leader = False, False, FOLLOWER, ""
                node.term, node.vote = event["term"], event.get("vote", "")
                node.commit, node.last = event.get("commit", 0), event.get("last", 0)
                node.terms = {index: term for index, term in node.terms.items() if index <= node.last}
                log = f"a log of {format_count(node.last, 'entry', 'entries')}"
                had = f"in term {node.term}, with {log}" if node.term else "with an empty disk"
                return f"{node.id} starts {had}.", []
            case "disk-replaced":
                node.terms, node.commit, node.last, node.term, node.vote = {}, 0, 0, 0, ""
                return f"{node.id} has left the cluster and lost its disk. It will start with an empty disk.", []
            case "process-exited":
                node.down = True
                return f"The process of {node.id} ended by itself.", []
            case "configured":
                voters, old = event.get("voters", ()), event.get("old", ())
                self.voters = tuple(voters) or self.voters
                if old and event.get("index"):
                    both = f"a majority of {join_with_and(old)}, and one of {join_with_and(voters)}"
                    return f"{node.id} now needs two majorities for every decision: {both}.", []
                uses = f"{node.id} uses a configuration with the members {join_with_and(voters)}."
                return uses if event.get("index") else "", []
            case "fault":
                self._cut[event["fault"]] = [(source, target) for source, target in event.get("cut", ())]
                for name, actor in self.nodes.items():
                    if name in event.get("down", ()):
                        actor.down, actor.paused, actor.role = event["begins"], False, FOLLOWER
                    actor.paused = event["begins"] if name in event.get("paused", ()) else actor.paused
            case "message" | "lost":  # word for word
                late = (
                    f" This message was sent {event['late']:.1f} s ago and arrives only now." if event["late"] else ""
                )
                says = f"{node.id} to {event['to']}: \u201c{event['says']}\u201d{event.get('more', '')}.{late}"
                return says, [Arrow(node.id, event["to"], "")]
            case "leads":
                for actor in self.nodes.values():
                    actor.role = FOLLOWER if actor.role == FOLLOWER else DEPOSED
                node.role = LEADER
            case "seen-resigned":
                node.role = FOLLOWER
            case "log":
                node.wrote = event["text"]
            case "client" | "request" | "broken" | "seen-serves-again":
                node.down = node.down and kind != "seen-serves-again"
            case _:
                return None
        return event["says"], []


def _from_leader(node: Actor, says: str) -> list[Arrow]:
    return [Arrow(node.leader, node.id, says)] if node.leader else []


def _places(first: int, last: int) -> str:
    return f"entry {first}" if first == last else f"entries {first} to {last}"
