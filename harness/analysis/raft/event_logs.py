"""Reads the protocol event logs of Raft nodes, and collects all commits that they report.

Lines that cannot be parsed are skipped, because a node can die in the middle of a line and a build under test can write
lines of its own.
"""

from __future__ import annotations

import heapq
import io
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from itertools import accumulate
from operator import itemgetter
from pathlib import Path

import msgspec

from splitbrain.harness.event_kinds import EventKind

UNKNOWN = -1
# These events reveal whether a node's event log may have gaps. A node writes its event log to a pipe.
#
# - "events-late": the pipe is almost full, so later events may be held in memory or dropped.
# - "events-whole": the reader has caught up, and no events are held in memory any more.
# - "ready": the node has started. Any events that its previous process held in memory are lost.
BUFFERING_EVENT_KINDS = frozenset({EventKind.EVENTS_LATE, EventKind.EVENTS_WHOLE, EventKind.READY})

EventSource = Path | bytes
"""An event source is the event log of one node, either as a file or in memory."""


class EventLine(msgspec.Struct, rename={"time_ns": "t", "cut_from": "from", "own_term": "in"}, gc=False):
    """Holds one event of `raftnode/events.py`. A field that the event lacks is UNKNOWN or empty.

    Attributes:
        own_term: For a commit, the node's current term. `term` is then the term of the committed entry.
        votes: The nodes that voted for a new leader.
        old: The outgoing voters of a joint configuration.
        snapshot: The index of the newest snapshot on the disk.
        stays: Whether the node keeps the entries that follow an installed snapshot.
        lost: How many events the process has dropped because they could not be written in time.
    """

    kind: str
    time_ns: int = 0
    term: int = UNKNOWN
    index: int = UNKNOWN
    digest: str = ""
    first: int = UNKNOWN
    last: int = UNKNOWN
    last_term: int = UNKNOWN
    own_last: int = UNKNOWN
    own_last_term: int = UNKNOWN
    cut_from: int = UNKNOWN
    own_term: int = UNKNOWN
    vote: str = ""
    candidate: str = ""
    leader: str = ""
    role: str = ""
    votes: tuple[str, ...] = ()
    voters: tuple[str, ...] = ()
    old: tuple[str, ...] = ()
    commit: int = 0
    snapshot: int = UNKNOWN
    stays: bool = False
    lost: int = 0


def read_event_lines(source: EventSource) -> Iterator[EventLine]:
    """Yields the events of one node in the order in which it wrote them."""
    decode = msgspec.json.Decoder(EventLine).decode
    with source.open("rb") if isinstance(source, Path) else io.BytesIO(source) as lines:
        for line in lines:
            try:
                yield decode(line)
            except msgspec.DecodeError:
                continue


def merge_events_by_time(sources: Mapping[str, EventSource]) -> Iterator[tuple[int, str, EventLine]]:
    """Merges the event logs of all nodes, and yields (time, node, event) in time order. All nodes share one clock."""

    def read_timed_events(node: str, source: EventSource) -> Iterator[tuple[int, str, EventLine]]:
        for event in read_event_lines(source):
            yield event.time_ns, node, event

    return heapq.merge(*(read_timed_events(node, source) for node, source in sources.items()), key=itemgetter(0))


class ReportedCommits:
    """Collects the commits that any node has reported at any time of the run, in a first pass over the event logs.

    Attributes:
        first_conflict: The lowest index that was committed with two different digests, and a text that names both
            nodes and digests. It is None if all commits agree.
        nodes_with_gaps: The nodes whose event logs may be incomplete.
    """

    def __init__(self, sources: Mapping[str, EventSource]) -> None:
        self.first_conflict: tuple[int, str] | None = None
        self.nodes_with_gaps: list[str] = []
        # Maps each committed index to (hash of the log up to that index, first node seen to commit that index).
        self._reports_by_index: dict[int, tuple[str, str]] = {}
        highest_commit_by_term: dict[int, int] = {}
        for node, source in sources.items():
            is_buffering = has_lost_events = False
            for event in read_event_lines(source):
                if event.kind == EventKind.COMMITTED and event.digest:
                    self._record_commit(node, event)
                    term = event.own_term
                    highest_commit_by_term[term] = max(event.index, highest_commit_by_term.get(term, 0))
                elif event.kind in BUFFERING_EVENT_KINDS:
                    # A node that cannot write its events fast enough buffers them in memory. A "ready" event means that
                    # the node has restarted, so any events that were still buffered are lost.
                    if event.lost > 0 or (is_buffering and event.kind == EventKind.READY):
                        has_lost_events = True
                    is_buffering = event.kind == EventKind.EVENTS_LATE
            if is_buffering or has_lost_events:
                self.nodes_with_gaps.append(node)
        # Ignore commits with an unknown term. Old versions of the Raft node do not log the term of a commit.
        highest_commit_by_term.pop(UNKNOWN, None)
        self._terms = sorted(highest_commit_by_term)
        self._highest_commits = list(accumulate((highest_commit_by_term[term] for term in self._terms), max))

    def _record_commit(self, node: str, event: EventLine) -> None:
        digest, first_node = self._reports_by_index.setdefault(event.index, (event.digest, node))
        if digest != event.digest and (self.first_conflict is None or event.index < self.first_conflict[0]):
            self.first_conflict = event.index, f"{first_node} ({digest}) and {node} ({event.digest})"

    def highest_commit_until_term(self, term: int) -> int:
        """Returns the highest log index that is known to have been committed in `term` or earlier."""
        position = bisect_right(self._terms, term)
        return self._highest_commits[position - 1] if position else 0

    def last_committed_entry(self) -> tuple[int, str]:
        """Returns the index and digest of the last entry that is known to be committed."""
        index = max(self._reports_by_index, default=0)
        if not index:
            return 0, ""
        return index, self._reports_by_index[index][0]

    def is_committed(self, index: int, digest: str) -> bool | None:
        """Returns whether `digest` equals the hash of the committed log from its first entry up to `index`.

        Returns None if that hash is unknown, because no node has logged a commit at exactly this index.
        """
        report = self._reports_by_index.get(index)
        return None if report is None else report[0] == digest
