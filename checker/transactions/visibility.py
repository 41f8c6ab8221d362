"""Finds the anomalies that define the consistency models between read committed and snapshot isolation.

These models allow some cycles of a kind and forbid others, so the kinds of cycles do not decide them. Each of them says
which transactions a read has to see once its transaction has seen others:

| anomaly | a read misses a write of a transaction that ... | forbidden from |
|---|---|---|
| observed-transaction-vanishes | an earlier read of its transaction saw | monotonic atomic view |
| fractured-read | any read of its transaction saw | read atomic |
| G-monotonic | an earlier read saw, or that such a transaction had seen, and so on | monotonic view |
| causality-violation | any read saw, or that such a transaction had seen, and so on | causal consistency |

Prefix consistency also forbids a long fork: snapshots that are not prefixes of one order of the commits. Update
serializability forbids G-update, a cycle with at most one read-only transaction. `consistency.py` names the sources.

Only dependencies that hold in every order of the versions are used, so each finding is certain.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any, NamedTuple

from ..budget import BudgetMeter
from . import consistency
from .cycles import CycleReport
from .findings import Anomaly, AnomalyExample, Findings, of_read
from .table import COMMITTED, NIL, READ, WRITE, TransactionTable

_MAX_TRANSACTIONS_FOR_CLOSURE = 20_000
"""The transitive closure takes one bit for each pair of transactions."""


class _Rule(NamedTuple):
    anomaly: str
    is_transitive: bool
    counts_later_reads: bool


_RULES = (
    _Rule(consistency.VANISHING, is_transitive=False, counts_later_reads=False),
    _Rule(consistency.FRACTURED_READ, is_transitive=False, counts_later_reads=True),
    _Rule(consistency.G_MONOTONIC, is_transitive=True, counts_later_reads=False),
    _Rule(consistency.CAUSALITY, is_transitive=True, counts_later_reads=True),
)


class _Read(NamedTuple):
    """A read of another transaction's version. `source` wrote it, and is None for the initial version."""

    mop: int
    key: int
    source: int | None


def find(findings: Findings, cycles: CycleReport, asked: str, meter: BudgetMeter) -> Anomaly | None:
    """Returns one anomaly that the consistency model forbids, if it finds any. Raises `OutOfBudgetError`."""
    if consistency.forbids(asked, consistency.G_UPDATE) and (example := _update_cycle(findings.table, cycles)):
        return Anomaly(consistency.G_UPDATE, 1, [example])
    dependencies = _Dependencies(findings, meter)
    for rule in _RULES:
        if consistency.forbids(asked, rule.anomaly) and (example := dependencies.missed_write(rule)):
            return Anomaly(rule.anomaly, 1, [example])
    if consistency.forbids(asked, consistency.LONG_FORK) and (example := dependencies.long_fork()):
        return Anomaly(consistency.LONG_FORK, 1, [example])
    return None


def _update_cycle(table: TransactionTable, cycles: CycleReport) -> AnomalyExample | None:
    for kind, cycle in cycles.shortest.items():
        rows = [step.source for step in cycle.steps]
        read_only = [row for row in rows if WRITE not in table.kind[table.first[row] : table.first[row + 1]]]
        if kind in consistency.CYCLES and len(read_only) <= 1:
            sentence = f"{_transactions(table, rows)} form a {kind} cycle, and at most one of them only reads"
            return AnomalyExample(tuple(rows), sentence)
    return None


def _transactions(table: TransactionTable, rows: Sequence[int]) -> str:
    return f"transactions of processes {', '.join(str(table.operations[row].process) for row in rows)}"


class _Dependencies:
    """The reads and writes of the committed transactions, which are numbered by their rows."""

    def __init__(self, findings: Findings, meter: BudgetMeter) -> None:
        self._table = table = findings.table
        self._meter = meter
        self._are_lists = findings.position is not None
        self._writer: dict[tuple[int, int], int] = {}
        self._writers: dict[int, set[int]] = {}
        self._reads: dict[int, list[_Read]] = {}
        columns = (table.owner, table.kind, table.key, table.value)
        mops = list(zip(*(column.tolist() for column in columns), strict=True))
        for row, kind, key, value in meter.iter_with_budget(mops):
            if kind == WRITE and findings.committed[row]:
                self._writer[key, value] = row
                self._writers.setdefault(key, set()).add(row)
        versions = table.versions().tolist()
        written: set[tuple[int, int]] = set()
        for mop, (row, kind, key, _) in meter.iter_with_budget(enumerate(mops)):
            if kind == WRITE:
                written.add((row, key))
            elif kind == READ and table.status[row] == COMMITTED and (row, key) not in written:
                source = self._writer.get((key, versions[mop]))
                if versions[mop] == NIL or source not in {None, row}:
                    self._reads.setdefault(row, []).append(_Read(mop, key, source))

    def _sources(self, row: int) -> set[int]:
        return {read.source for read in self._reads.get(row, ()) if read.source is not None}

    def _appenders(self, read: _Read) -> list[int]:
        """Returns the transactions whose elements a read of a list returned, in the order of the list."""
        rows = (self._writer.get((read.key, element)) for element in self._table.elements_of(read.mop).tolist())
        return [row for row in rows if row is not None]

    def missed_write(self, rule: _Rule) -> AnomalyExample | None:
        """Looks for a read that returned an older version than a transaction wrote which the reader had to see."""
        if rule.is_transitive and len(self._table.operations) > _MAX_TRANSACTIONS_FOR_CLOSURE:
            return None
        predecessors = {row: self._sources(row) for row in self._reads}
        reasons: dict[tuple[int, int], _Read] = {}
        for read, writer in self._obligations(rule):
            if read.source is None or self._are_lists:
                return self._example(read, writer, rule)
            # The order of a register's versions is open, but the version that was read has to be the later one.
            predecessors.setdefault(read.source, set()).add(writer)
            reasons.setdefault((writer, read.source), read)
        for writer, source in pairwise(_find_cycle(predecessors)):
            if (writer, source) in reasons:
                return self._example(reasons[writer, source], writer, rule)
        return None

    def _obligations(self, rule: _Rule) -> Iterator[tuple[_Read, int]]:
        """Yields each read with each writer of its key that it had to see and did not evidently see."""
        ancestors = self._ancestors() if rule.is_transitive else {}
        for row, reads in self._meter.iter_with_budget(self._reads.items()):
            for index, read in enumerate(reads):
                counted = reads if rule.counts_later_reads else reads[:index]
                seen = {other.source for other in counted if other.source is not None}
                writers = self._writers.get(read.key, set())
                obliged = seen & writers
                if rule.is_transitive:
                    self._meter.spend(1 + len(writers) // 64)
                    past = 0
                    for source in seen:
                        past |= ancestors.get(source, 0)
                    past &= ~ancestors.get(-1 if read.source is None else read.source, 0)
                    obliged |= {writer for writer in writers if past >> writer & 1}
                obliged -= {row, read.source}
                if obliged and self._are_lists:
                    obliged.difference_update(self._appenders(read))
                for writer in sorted(obliged):
                    yield read, writer

    def _ancestors(self) -> dict[int, int]:
        """Returns, as a bit set, the transactions that each one has read from, directly or not."""
        ancestors: dict[int, int] = {}
        # The reads form no cycle: that would be G1c, which all these models forbid, and the check would have ended.
        for row in TopologicalSorter({row: self._sources(row) for row in self._reads}).static_order():
            ancestors[row] = 0
            for source in self._sources(row):
                ancestors[row] |= ancestors[source] | 1 << source
        return ancestors

    def _example(self, read: _Read, writer: int, rule: _Rule) -> AnomalyExample:
        process = self._table.operations[writer].process
        when = "" if rule.counts_later_reads else " already"
        how = "seen its effects" if rule.is_transitive else "seen one of its writes"
        what = f"which misses the write of a transaction of process {process}, although it had{when} {how}"
        return of_read(self._table, read.mop, what, writer)

    def long_fork(self) -> AnomalyExample | None:
        """Looks for a cycle among commits and snapshots: a snapshot follows what it sees, and precedes what it misses."""
        predecessors: dict[Hashable, list[Hashable]] = {}  # lists, so that the cycle does not depend on hashes

        def precedes(earlier: Hashable, later: Hashable) -> None:
            predecessors.setdefault(later, []).append(earlier)

        longest: dict[int, _Read] = {}
        for row, reads in self._meter.iter_with_budget(self._reads.items()):
            precedes(("snapshot", row), row)
            for read in reads:
                if read.source is not None:
                    precedes(read.source, ("snapshot", row))
                replaced = ("replaced", read.key, read.source)
                precedes(("snapshot", row), replaced)
                if row in self._writers.get(read.key, ()):
                    precedes(replaced, row)
                if self._are_lists:
                    candidates = (longest.get(read.key, read), read)
                    longest[read.key] = max(candidates, key=lambda other: int(self._table.length[other.mop]))
        for key, writers in self._writers.items():
            order = list(dict.fromkeys(self._appenders(longest[key]))) if key in longest else []
            for writer in writers:
                precedes(("replaced", key, None), writer)
            unread = [(order[-1], writer) for writer in writers.difference(order)] if order else []
            for earlier, later in [*pairwise(order), *unread]:
                precedes(earlier, ("replaced", key, earlier))
                precedes(("replaced", key, earlier), later)
        nodes = _find_cycle(predecessors)
        if not nodes:
            return None
        rows = [node if isinstance(node, int) else node[1] for node in nodes if isinstance(node, int) or len(node) == 2]
        rows = list(dict.fromkeys(rows))
        sentence = f"no order of the commits has the snapshots of {_transactions(self._table, rows)} as prefixes"
        return AnomalyExample(tuple(rows), sentence)


def _find_cycle(predecessors: Mapping[Any, Iterable[Any]]) -> list[Any]:
    """Returns a cycle in which each node precedes the next and the last equals the first, or an empty list."""
    try:
        TopologicalSorter(predecessors).prepare()
    except CycleError as error:
        return list(error.args[1])
    return []
