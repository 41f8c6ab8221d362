"""What is certain about the order of transactions, and the search problem that this leaves for a consistency model.

A history does not always show in which order the versions of a key were installed. A consistency model holds if *some* order of
versions closes no cycle that the model forbids. `Facts` are what every such order has to respect. `Constraints` state the question
for one kind of cycle, and two searches answer it: `schedule.py` (fast, finds an order) and `orders.py` (exact, for few transactions).

*Snapshot isolation is serializability of halves.* A transaction begins, where it reads, and commits, where it writes. Its beginning
also writes a lock for each key that it will write, and its commit reads that lock, so that no other writer of the key begins in
between. The halves have a serial order if and only if the transactions have no cycle without adjacent rw edges: in such a cycle each
edge leads from a commit to a beginning (ww, wr, session, real time), or from a beginning to a commit (rw).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable
from typing import NamedTuple

from .table import NEVER, TransactionTable

INITIAL = -1
"""Stands for the writer of the initial versions."""
SINGLE, NONADJACENT, ANY_CYCLE = "G-single", "G-nonadjacent", "G2-item"
"""The kinds of cycles that depend on the order of versions: models forbid them up to one of these."""
PROCESS, REALTIME = "-process", "-realtime"


class ExternalRead(NamedTuple):
    """A read of a version that another transaction left (rows of the table), or of the initial one."""

    reader: int
    key: int
    writer: int


class WriteOrder(NamedTuple):
    """Two writers of a key (rows of the table) whose versions are known to be in this order."""

    key: int
    earlier: int
    later: int


class OrderFacts(NamedTuple):
    """What is certain: who read whose version, who left a version of which key (key and row), and which versions are ordered."""

    table: TransactionTable
    reads: list[ExternalRead]
    writes: list[tuple[int, int]]
    ordered: list[WriteOrder]

    def part(self, rows: Collection[int]) -> OrderFacts:
        """What is left if nothing is known of all other transactions: an order that fits the whole fits this as well."""
        kept = set(rows)
        return OrderFacts(
            self.table,
            [each for each in self.reads if each.reader in kept and (each.writer in kept or each.writer == INITIAL)],
            [each for each in self.writes if each[1] in kept],
            [each for each in self.ordered if each.earlier in kept and each.later in kept],
        )

    def rows(self) -> list[int]:
        """The transactions that have part in this, in the order of their invocations."""
        return sorted({each.reader for each in self.reads} | {row for _, row in self.writes})


class OrderConstraints:
    """Nodes that need a serial order, and `edges` between them that are certain.

    `writers` are, for each key, the nodes that install a version of it; `readers` are those that read the version of a writer:
    between the two no other writer of the key may run. If `serial` is False, no other writer may run there that precedes the reader
    by dependencies: readers need not agree on one serial order (no cycle has a single rw). `ranks` are moments at which a node
    probably ran.
    """

    def __init__(self, facts: OrderFacts, kind: str, suffix: str) -> None:
        table, rows = facts.table, facts.rows()
        self._rows = rows
        self.serial = kind != SINGLE
        halves = kind == NONADJACENT
        self._width = width = 2 if halves else 1
        begins = {row: width * place for place, row in enumerate(rows)}
        commits = {row: place + width - 1 for row, place in begins.items()}
        first = width * len(rows)  # the initial versions are those of a transaction before all others
        begins[INITIAL] = commits[INITIAL] = first
        self.ranks = [int(table.invoked[row]) for row in rows for _ in range(width)]
        for row in rows:
            if table.returned[row] < NEVER:
                self.ranks[commits[row]] = int(table.returned[row])
        self.ranks.append(-1)
        self.edges = [(first, begins[row]) for row in rows]
        self.edges += [(commits[each.earlier], begins[each.later]) for each in facts.ordered]
        if halves:
            self.edges += [(begins[row], commits[row]) for row in rows]
        if suffix == PROCESS:
            self._join_sessions(table, rows, begins, commits)
        elif suffix == REALTIME:
            self._join_in_time(table, rows, begins, commits)
            self._join_versions_in_time(facts, begins, commits)
        numbers: dict[int, int] = {}
        self.writers: list[list[int]] = []
        self.readers: list[dict[int, list[int]]] = []
        for key, row in facts.writes:
            place = numbers.setdefault(key, len(numbers))
            if place == len(self.writers):
                self.writers.append([first])
                self.readers.append({})
            self.writers[place].append(commits[row])
        for each in facts.reads:
            if each.key in numbers:
                versions = self.readers[numbers[each.key]]
                versions.setdefault(commits[each.writer], []).append(begins[each.reader])
        if halves:
            for writers in self.writers[: len(numbers)]:
                self.writers.append([commit - 1 for commit in writers[1:]])  # the locks
                self.readers.append({commit - 1: [commit] for commit in writers[1:]})

    def rows_of(self, nodes: Iterable[int]) -> list[int]:
        """The transactions of these nodes, in the same order."""
        places = dict.fromkeys(node // self._width for node in nodes)
        return [self._rows[place] for place in places if place < len(self._rows)]

    def _join_sessions(
        self, table: TransactionTable, rows: list[int], begins: dict[int, int], commits: dict[int, int]
    ) -> None:
        """Each process runs one transaction after the other."""
        latest: dict[int, int] = {}
        for row in rows:
            process = int(table.process[row])
            if process in latest:
                self.edges.append((commits[latest[process]], begins[row]))
            latest[process] = row

    def _join_in_time(
        self, table: TransactionTable, rows: list[int], begins: dict[int, int], commits: dict[int, int]
    ) -> None:
        """A transaction that returned precedes those that began later: a chain of moments has the paths of all these pairs."""
        returned = sorted((int(table.returned[row]), row) for row in rows if table.returned[row] < NEVER)
        moment = len(self.ranks) - 1
        passed = 0
        for row in rows:
            while passed < len(returned) and returned[passed][0] < table.invoked[row]:
                moment += 1
                self.ranks.append(-1)
                self.edges.append((commits[returned[passed][1]], moment))
                if passed:
                    self.edges.append((moment - 1, moment))
                passed += 1
            if passed:
                self.edges.append((moment, begins[row]))

    def _join_versions_in_time(self, facts: OrderFacts, begins: dict[int, int], commits: dict[int, int]) -> None:
        """A version that was written or read before another one was met for the last time is the earlier one.

        That follows from the rest, but a search that has to find it out looks at all transactions in between. A chain for each key has the
        paths of these pairs, but for versions that ran beside each other: they are few, or contradict each other at once.
        """
        table = facts.table
        spans: dict[int, dict[int, tuple[int, int]]] = {}
        for key, writer, row in [
            *((key, row, row) for key, row in facts.writes),
            *((each.key, each.writer, each.reader) for each in facts.reads),
        ]:
            versions = spans.setdefault(key, {})
            end, begin = versions.get(writer, (NEVER, -1))
            versions[writer] = min(end, int(table.returned[row])), max(begin, int(table.invoked[row]))
        for versions in spans.values():
            order = sorted((end, writer) for writer, (end, _) in versions.items() if writer != INITIAL)
            link = len(self.ranks) - 1
            for place, (end, writer) in enumerate(order):
                latest = versions[writer][1]
                if place:
                    before = bisect_left(order, (latest, INITIAL), 0, place)
                    self.edges += [(link + before, begins[writer])] if before else []
                for _, other in order[place + 1 : bisect_left(order, (latest, INITIAL))]:
                    self.edges.append((commits[other], begins[writer]))
                    if versions[other][1] > end:
                        break  # each would have to be the earlier one
                self.ranks.append(-1)
                self.edges.append((commits[writer], link + place + 1))
                self.edges += [(link + place, link + place + 1)] if place else []
