"""What histories of writes and reads of registers say: dependencies, partial orders of versions, anomalies without a cycle.

Kingsbury & Alvaro (VLDB 2020), section 4.3: written values are unique in their key, so that a read names its writer. The order of versions
is known only in part: the initial value stands first, what a transaction writes stands behind what it had read or written of the
key before. What the user vouches for is added (`vouched.py`); the rest is open.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from ..budget import BudgetMeter
from . import kernels, version_order
from .constraints import INITIAL, ExternalRead, OrderFacts, WriteOrder
from .findings import AnomalyExample, Findings, of_read, of_updates
from .table import ABORTED, NIL, READ, UNKNOWN, WRITE, TransactionTable
from .version_order import Order

Version = tuple[int, int]
"""A key and a value."""


class _Reading:
    """The micro-operations of a history as Python numbers, and who wrote what.

    `written` gives the write of each version (aborted writes only where no other one wrote the value); `external` are the reads of a
    key before its transaction wrote it, `last` the last write of each transaction and key.
    """

    def __init__(self, table: TransactionTable) -> None:
        self.table = table
        self.owner, self.kind = table.owner.tolist(), table.kind.tolist()
        self.key, self.value = table.key.tolist(), table.value.tolist()
        status = table.status.tolist()
        self.written: dict[Version, int] = {}
        self.twice: tuple[int, int] | None = None
        self.last: dict[tuple[int, int], int] = {}
        aborted: dict[Version, int] = {}
        for mop in np.flatnonzero(table.kind == WRITE).tolist():
            version = self.key[mop], self.value[mop]
            self.last[self.owner[mop], self.key[mop]] = mop
            if status[self.owner[mop]] == ABORTED:
                aborted.setdefault(version, mop)
            elif self.written.setdefault(version, mop) != mop and self.twice is None:
                self.twice = self.written[version], mop
        self.written = aborted | self.written
        self.reads = np.flatnonzero(table.kind == READ).tolist()

    def is_final(self, write: int) -> bool:
        """Whether a write is the last one of its transaction and key."""
        return self.last[self.owner[write], self.key[write]] == write


def infer(findings: Findings, meter: BudgetMeter, *, linearizable_keys: bool = False) -> None:
    """Fills in the dependencies and the anomalies without a cycle of a history of registers. Raises `OutOfBudgetError`."""
    table = findings.table
    reading = _Reading(table)
    if reading.twice:
        findings.written_twice(*reading.twice, "written", "write")
    for mop in reading.reads:
        write = reading.written.get((reading.key[mop], reading.value[mop]))
        if write is not None and table.status[reading.owner[write]] == UNKNOWN:
            findings.committed[reading.owner[write]] = True
    order, lost = _versions_of_transactions(findings, reading)
    if not findings.unclear:
        meter.spend(1 + len(table.kind) // 8)
        _reads(findings, reading)
        findings.found("lost-update", sum(len(each) > 1 for each in lost.values()), _lost(reading, lost))
        meter.spend(1 + len(table.kind) // 8)
        given = version_order.order(findings, linearizable_keys=linearizable_keys)
        _edges(findings, reading, order, given)
        findings.facts = lambda: _facts(findings, reading, given)


def _versions_of_transactions(findings: Findings, reading: _Reading) -> tuple[Order, dict[Version, list[int]]]:
    """The order of versions inside transactions (key, earlier value, later values), and who wrote over each version that it had read.

    Notes reads that disagree with what their own transaction read or wrote before (internal).
    """
    order: Order = {}
    based: dict[Version, list[int]] = {}
    internal: list[tuple[int, int]] = []
    state: dict[int, int] = {}
    wrote: set[int] = set()
    before = -1
    committed = findings.committed.tolist()
    for mop, (owner, kind, key, value) in enumerate(
        zip(reading.owner, reading.kind, reading.key, reading.value, strict=True)
    ):
        if owner != before:
            state, wrote, before = {}, set(), owner
        known = state.get(key)
        if kind == READ:
            if known is not None and known != value:
                internal.append((mop, known))
        elif committed[owner]:
            if known is not None and known != value:
                order.setdefault(key, {}).setdefault(known, set()).add(value)
                if key not in wrote and reading.table.status[owner] == 0:
                    based.setdefault((key, known), []).append(mop)
            wrote.add(key)
        state[key] = value
    table = findings.table
    left = "where its own operations before left"
    told = (of_read(table, mop, f"{left} {table.show_value(known)}") for mop, known in internal)
    findings.found("internal", len(internal), told)
    return order, based


def _reads(findings: Findings, reading: _Reading) -> None:
    """Reads of what nobody wrote, of failed writes (G1a), of writes that came later in the same transaction, or not last in theirs (G1b)."""
    table = findings.table
    for mop in reading.reads:
        value = reading.value[mop]
        if value == NIL:
            continue
        write = reading.written.get((reading.key[mop], value))
        if write is None:
            findings.found("garbage-read", 1, [of_read(table, mop, "which nobody wrote")])
            continue
        writer = reading.owner[write]
        if table.status[writer] == ABORTED:
            findings.found("G1a", 1, [of_read(table, mop, "which a failed transaction wrote", writer)])
        elif writer == reading.owner[mop]:
            if write > mop:
                findings.found("future-read", 1, [of_read(table, mop, "which it wrote only later itself")])
        elif not reading.is_final(write):
            findings.found("G1b", 1, [of_read(table, mop, "which the transaction that wrote it wrote over", writer)])


def _lost(reading: _Reading, based: dict[Version, list[int]]) -> Iterator[AnomalyExample]:
    for (_, value), writes in based.items():
        if len(writes) > 1:
            yield of_updates(reading.table, writes[:2], reading.table.show_value(value), "wrote it")


def _edges(findings: Findings, reading: _Reading, order: Order, given: Order) -> None:
    """Edges: who read what whom wrote (wr), and from the order of versions later writes (ww) and who overwrote what was read (rw).

    The order of versions inside transactions gives no ww: who writes after reading a version has a wr edge from its writer, which says
    more, and no model that allows cycles of those orders these versions.
    """
    edges, owner, committed = findings.edges, reading.owner, findings.committed.tolist()
    readers: dict[Version, list[tuple[int, int]]] = {}
    for mop in reading.reads:
        version = reading.key[mop], reading.value[mop]
        write = reading.written.get(version)
        readers.setdefault(version, []).append((owner[mop], mop))
        if write is not None and committed[owner[write]]:
            edges.add(owner[write], owner[mop], kernels.WR, mop)
    values: dict[int, list[tuple[int, int]]] = {}
    for (key, value), write in reading.written.items():
        if committed[owner[write]]:
            values.setdefault(key, []).append((value, write))
    cyclic = version_order.contradictions(findings, given)

    def writes_of(key: int, wanted: set[int]) -> list[tuple[int, int]]:
        mops = [reading.written[key, value] for value in wanted if (key, value) in reading.written]
        return sorted((owner[mop], mop) for mop in mops if committed[owner[mop]])

    for key, writes in values.items():
        if key in cyclic:
            continue
        known = {value for value, _ in writes}
        preceded: set[int] = set()
        for following, is_given in ((order.get(key, {}), False), (given.get(key, {}), True)):
            for earlier, after in following.items():
                if earlier == NIL:
                    continue
                preceded |= after if earlier in known else set()
                later = writes_of(key, after)
                if is_given:
                    edges.join(writes_of(key, {earlier}), later, kernels.WW)
                edges.join(readers.get((key, earlier), ()), later, kernels.RW)
        # Whatever was written followed the initial value; what follows another write is reached through that one.
        first = [(owner[write], write) for value, write in writes if value not in preceded]
        edges.join(readers.get((key, NIL), ()), first, kernels.RW)


def _facts(findings: Findings, reading: _Reading, given: Order) -> OrderFacts:
    owner, committed = reading.owner, findings.committed.tolist()
    reads = []
    for mop in reading.reads:
        key, reader = reading.key[mop], owner[mop]
        write = reading.written.get((key, reading.value[mop]))
        if reading.value[mop] == NIL:
            reads.append(ExternalRead(reader, key, INITIAL))
        elif write is not None and owner[write] != reader and committed[owner[write]] and reading.is_final(write):
            reads.append(ExternalRead(reader, key, owner[write]))
    ordered = [
        WriteOrder(key, owner[reading.written[key, earlier]], owner[reading.written[key, later]])
        for key, following in given.items()
        for earlier, after in following.items()
        for later in after
        if (key, earlier) in reading.written and (key, later) in reading.written
    ]
    return OrderFacts(
        findings.table,
        list(dict.fromkeys(reads)),
        sorted((key, row) for row, key in reading.last if committed[row]),
        [each for each in ordered if each.earlier != each.later and committed[each.earlier] and committed[each.later]],
    )
