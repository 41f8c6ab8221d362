"""Reads the lines of the nodes' protocol events, and what all of them together know about commits.

A node may die in the middle of a line, and a build under test may write other lines: those are skipped.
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

UNKNOWN = -1
_OF_GAPS = frozenset({"events-late", "events-whole", "ready"})


class EventLine(msgspec.Struct, rename={"cut_from": "from", "own_term": "in"}, gc=False):
    """One event; UNKNOWN or "" where it does not say."""

    kind: str
    t: int = 0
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
    votes: tuple[str, ...] = ()  # of whom
    voters: tuple[str, ...] = ()
    old: tuple[str, ...] = ()
    commit: int = 0
    snapshot: int = UNKNOWN  # the index of the newest one on the disk
    stays: bool = False  # the log goes on behind a snapshot that was installed
    lost: int = 0  # lines of this life that were dropped since nobody took them


EventSource = Path | bytes
"""What a node wrote: in a file, or in memory."""


def read_event_lines(source: EventSource) -> Iterator[EventLine]:
    """The events of one node, in the order in which it wrote them."""
    decode = msgspec.json.Decoder(EventLine).decode
    with source.open("rb") if isinstance(source, Path) else io.BytesIO(source) as lines:
        for text in lines:
            try:
                yield decode(text)
            except msgspec.DecodeError:
                continue


def merge_events_by_time(sources: Mapping[str, EventSource]) -> Iterator[tuple[int, str, EventLine]]:
    """(time, node, event) of all nodes, by the clock that they share."""

    def told(node: str, source: EventSource) -> Iterator[tuple[int, str, EventLine]]:
        for line in read_event_lines(source):
            yield line.t, node, line

    return heapq.merge(*(told(node, source) for node, source in sources.items()), key=itemgetter(0))


class CommitIndex:
    """What was committed, by all that all nodes have told, whenever that was."""

    def __init__(self, sources: Mapping[str, EventSource]) -> None:
        self.digests: dict[int, tuple[str, str]] = {}  # index -> digest, and who told it first
        self.parted: tuple[int, str] | None = None  # the first index at which committed logs differ, and who has what
        self.gaps: list[str] = []  # nodes of whose lines some may be missing
        reach: dict[int, int] = {}  # term -> the highest index that a node in this term told as committed
        for node, source in sources.items():
            late = missing = False
            for line in read_event_lines(source):
                if line.kind == "committed" and line.digest:
                    self._committed(node, line)
                    reach[line.own_term] = max(line.index, reach.get(line.own_term, 0))
                elif line.kind in _OF_GAPS:
                    # Killed before all were taken.
                    missing = missing or line.lost > 0 or (late and line.kind == "ready")
                    late = line.kind == "events-late"
            if late or missing:
                self.gaps.append(node)
        reach.pop(UNKNOWN, None)  # an older build's
        self._terms = sorted(reach)
        self._reach = list(accumulate((reach[term] for term in self._terms), max))

    def _committed(self, node: str, line: EventLine) -> None:
        digest, first = self.digests.setdefault(line.index, (line.digest, node))
        if digest != line.digest and (self.parted is None or line.index < self.parted[0]):
            self.parted = line.index, f"{first} ({digest}) and {node} ({line.digest})"

    def committed_by(self, term: int) -> int:
        """The highest index that was certainly committed in this term or an earlier one."""
        place = bisect_right(self._terms, term)
        return self._reach[place - 1] if place else 0

    def last(self) -> tuple[int, str]:
        """The last entry that is known to be committed: its index and its digest."""
        index = max(self.digests, default=0)
        return index, self.digests[index][0] if index else ""

    def is_committed(self, index: int, digest: str) -> bool | None:
        """Whether this is the committed log up to there; None where nobody has told of this very index."""
        known = self.digests.get(index)
        return None if known is None else known[0] == digest
