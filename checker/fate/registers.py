"""Traces a key whose updates replace its value.

A *version* is the value that one update wrote. A response is out of date if another version was written or read
entirely after every version of the response's value was known, and before the request began. Values may repeat: a
response then is a sighting only if just one version can explain it.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ..history import OK, Op
from ..models.base import NOTHING, Effect
from .trace import Miss, Response, Trace, get_end

_MAX_CANDIDATES = 32
"""How many recent versions are searched for one that a response missed and that is seen again."""


@dataclass(eq=False, slots=True)
class _Version:
    update: Op | None  # None for the initial value
    proof: Op | None  # the operation by which it first became known
    replaces: Hashable = NOTHING  # the value that a cas or an append built on
    parent: _Version | None = None  # the version with that value
    last_sighting: Response | None = None  # of itself, or of a version that was built on it

    @property
    def invoked(self) -> int:
        return -1 if self.update is None else self.update.invoked

    @property
    def known_at(self) -> int:
        return -1 if self.proof is None else get_end(self.proof)

    @property
    def last_seen_at(self) -> int:
        return -1 if self.last_sighting is None else self.last_sighting.op.invoked

    def is_after(self, other: _Version) -> bool:
        return self.invoked > other.known_at or self.parent is other


class _Evidence(NamedTuple):
    """Says that `version` was current at some moment during `op`, if only by being read. Sorts by the end."""

    end: int
    start: int
    op: Op
    version: _Version


class _Timeline:
    """The newest evidence at each moment: each entry starts and ends later than the one before."""

    def __init__(self) -> None:
        self._entries: list[_Evidence] = []

    def add(self, evidence: _Evidence) -> None:
        if not self._entries or evidence.start > self._entries[-1].start:
            self._entries.append(evidence)

    def has_replaced(self, old: _Version) -> bool:
        return any(last.version is not old and last.start > old.known_at for last in self._entries[-1:])

    def list_replacements(self, old: _Version, before: int) -> list[_Evidence]:
        """Returns the first and the most recent evidence that `old` was replaced before a position."""
        first = bisect_right(self._entries, old.known_at, key=lambda evidence: evidence.start)
        stop = bisect_left(self._entries, before, key=lambda evidence: evidence.end)
        indexes = range(first, stop)
        entries = (self._entries[index] for index in (*indexes[:1], *indexes[-_MAX_CANDIDATES:]))
        return [evidence for evidence in entries if evidence.version is not old]


class RegisterTrace(Trace):
    """The trace of a register. `effects` gives the value that each operation found, and the value that it wrote."""

    def __init__(self, effects: Sequence[tuple[Op, Effect]], initial: Hashable) -> None:
        super().__init__([], [])
        self._by_update: dict[int, _Version] = {}
        self._by_value: dict[Hashable, list[_Version]] = {initial: [_Version(None, None)]}
        for op, (found, written) in effects:
            if found is not NOTHING and op.returned is not None:
                self.responses.append(Response(op, found))
            if written is not NOTHING and written != found:
                self.updates.append(op)
                self._by_update[op.invoked] = _Version(op, op, found)
                self._by_value.setdefault(written, []).append(self._by_update[op.invoked])
        self._find_proofs()
        # These are apart, because a read of the old value during an update would otherwise hide that update.
        self._written, self._read = _Timeline(), _Timeline()
        outdated = self._find_outdated_responses()
        self._credit_parents()
        self._group_into_misses(outdated)

    def is_sighting(self, response: Response, miss: Miss) -> bool:
        assert miss.update is not None
        version = self._by_update[response.source.invoked] if response.source else None
        while version is not None and version.known_at > miss.update.invoked:
            if version.update is miss.update:
                return True
            version = version.parent
        return False

    def is_direct_sighting(self, response: Response, miss: Miss) -> bool:
        source = response.source
        return source is not None and (source is miss.update or source.f != "cas") and self.is_sighting(response, miss)

    def has_gap(self, response: Response, miss: Miss) -> bool:
        version = self._by_update.get(response.op.invoked)
        return version is not None and version.update is response.op

    def _count_versions(self, value: Hashable, before: int) -> int:
        return bisect_left(self._by_value.get(value, []), before, key=lambda version: version.invoked)

    def _find_proofs(self) -> None:
        for response in self.responses:
            if self._count_versions(response.value, get_end(response.op)) == 1:
                version = self._by_value[response.value][0]
                if get_end(response.op) < version.known_at:
                    version.proof = response.op

    def _rank_versions(self) -> dict[Hashable, list[list[_Version]]]:
        """For each value and each n, returns the two of its first n versions that became known last."""
        rankings = {}
        for value, versions in self._by_value.items():
            ranking: list[list[_Version]] = [[]]
            for version in versions:
                ranking.append(sorted([*ranking[-1], version], key=lambda other: -other.known_at)[:2])
            rankings[value] = ranking
        return rankings

    def _find_outdated_responses(self) -> list[tuple[Response, _Version]]:
        """Returns each response that is out of date with the version that it shows, and records all sightings."""
        rankings = self._rank_versions()
        pending = [_Evidence(v.known_at, v.invoked, v.update, v) for v in self._by_update.values() if v.update]
        heapq.heapify(pending)
        outdated = []
        for response in self.responses:
            op = response.op
            while pending and pending[0].end < op.invoked:
                evidence = heapq.heappop(pending)
                timeline = self._written if evidence.op is evidence.version.update else self._read
                timeline.add(evidence)
            count = self._count_versions(response.value, get_end(op))
            if not count:
                self.has_unexpected_value = True
                continue
            version, *rivals = rankings[response.value][count]
            is_outdated = all(map(self._is_replaced, (version, *rivals)))
            if is_outdated:
                outdated.append((response, version))
            is_ambiguous = any(is_outdated or not self._is_replaced(rival) for rival in rivals)
            if is_ambiguous or version.update is None:
                continue
            response.source = version.update
            response.is_repeated = bool(rivals)
            version.last_sighting = response
            if not is_outdated and op.invoked not in self._by_update:
                heapq.heappush(pending, _Evidence(get_end(op), op.invoked, op, version))
        return outdated

    def _is_replaced(self, version: _Version) -> bool:
        return self._written.has_replaced(version) or self._read.has_replaced(version)

    def _credit_parents(self) -> None:
        """Counts a sighting of what cas(1, 2) wrote as a sighting of 1, which has evidently not been lost."""
        for version in reversed(self._by_update.values()):
            parents = self._by_value.get(version.replaces, [])
            if len(parents) == 1 and parents[0].invoked < version.invoked:
                version.parent = parents[0]
                if version.last_seen_at > version.parent.last_seen_at:
                    version.parent.last_sighting = version.last_sighting

    def _group_into_misses(self, outdated: list[tuple[Response, _Version]]) -> None:
        misses: dict[_Version, Miss] = {}
        for response, old in outdated:
            before = response.op.invoked
            candidates = self._written.list_replacements(old, before) + self._read.list_replacements(old, before)
            missed = _choose_missed(candidates, response, old)
            version = missed.version
            if version not in misses:
                since = min(evidence.end for evidence in candidates)
                misses[version] = Miss(version.update, since, last_sighting=version.last_sighting)
            misses[version].wrong.append(response)
            if not version.is_after(old):
                misses[version].disputed.add(response)
            misses[version].proof += [op for op in (old.proof, version.proof, missed.op) if op is not None]
        self.misses = list(misses.values())


def _choose_missed(candidates: list[_Evidence], response: Response, old: _Version) -> _Evidence:
    """Prefers a version that is seen again, then one that certainly follows `old`, then an acknowledged one."""

    def rank(evidence: _Evidence) -> tuple[bool, bool, bool, int]:
        update = evidence.version.update
        is_acknowledged = update is not None and update.type == OK
        is_seen_again = evidence.version.last_seen_at > get_end(response.op)
        return is_seen_again, evidence.version.is_after(old), is_acknowledged, evidence.start

    return max(candidates, key=rank)
