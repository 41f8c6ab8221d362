"""Analyzes transactions that read and write registers: infers their dependencies, and finds invalid reads.

Each value is written to a key at most once, so a read shows which write it saw. But the order of a key's writes is only
partly known:

- The initial value comes first.
- If a transaction reads or writes a value and then writes another, the second value comes after the first.
- The store's revision numbers order more writes (see `version_order.py`). So does real time, if each key is assumed to
  be linearizable.

`version_order_search.py` tries to find a valid order for the remaining writes.

See Kingsbury & Alvaro (VLDB 2020), section 4.3.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial

import numpy as np

from ..budget import BudgetMeter
from . import numba_graph_loops
from .consistency_models import MISSED_OWN_WRITE
from .inferred_dependencies import AnomalyExample, Findings, make_anomalous_read_example, make_lost_update_example
from .transaction_table import ABORTED, COMMITTED, INDETERMINATE, NIL, READ, WRITE, TransactionTable
from .version_order import Version, VersionOrder, order_versions_by_revision_and_time, report_cyclic_versions
from .version_order_constraints import INITIAL, ExternalRead, OrderFacts, WriteOrder

_MOPS_PER_BUDGET_STEP = 8


class _RegisterMops:
    """Holds the reads and writes of register transactions as Python lists, with two lookup tables for the writes.

    - `write_by_version` maps (key, value) to the index of the write. If a client retried an aborted write, the table
      points to the retry.
    - `final_write` maps (transaction, key) to the index of the transaction's last write of that key.
    """

    def __init__(self, table: TransactionTable) -> None:
        self.txn = table.txn.tolist()
        self.kind = table.kind.tolist()
        self.key = table.key.tolist()
        self.value = table.value.tolist()
        self.reads = np.flatnonzero(table.kind == READ).tolist()
        self.duplicate_writes: tuple[int, int] | None = None
        self.final_write: dict[tuple[int, int], int] = {}
        status = table.status.tolist()
        writes: dict[Version, int] = {}
        aborted_writes: dict[Version, int] = {}
        for mop in np.flatnonzero(table.kind == WRITE).tolist():
            version = self.key[mop], self.value[mop]
            self.final_write[self.txn[mop], self.key[mop]] = mop
            if status[self.txn[mop]] == ABORTED:
                aborted_writes.setdefault(version, mop)
            elif writes.setdefault(version, mop) != mop and self.duplicate_writes is None:
                self.duplicate_writes = writes[version], mop
        self.write_by_version = aborted_writes | writes

    def is_final(self, write: int) -> bool:
        """Checks whether a write is its transaction's last write of that key."""
        return self.final_write[self.txn[write], self.key[write]] == write


def infer_dependencies(findings: Findings, meter: BudgetMeter, *, linearizable_keys: bool = False) -> None:
    """Infers the dependencies between rw-register transactions, and adds them to `findings`.

    Also adds the anomalies that need no cycle search, such as aborted reads. Raises `OutOfBudgetError` if the budget
    runs out.
    """
    table = findings.table
    mops = _RegisterMops(table)
    if mops.duplicate_writes:
        findings.report_duplicate_write(*mops.duplicate_writes, "written", "write")
    _mark_observed_as_committed(findings, mops)
    internal_order, updates = _check_internal_consistency(findings, mops)
    if findings.malformed_reason is not None:
        return
    meter.spend(1 + len(table.kind) // _MOPS_PER_BUDGET_STEP)
    _report_anomalous_reads(findings, mops)
    lost_update_count = sum(len(writes) > 1 for writes in updates.values())
    findings.add_anomalies("lost-update", lost_update_count, _lost_update_examples(table, updates))
    meter.spend(1 + len(table.kind) // _MOPS_PER_BUDGET_STEP)
    assumed_order = order_versions_by_revision_and_time(findings, linearizable_keys=linearizable_keys)
    _add_dependency_edges(findings, mops, internal_order, assumed_order)
    findings.build_order_facts = partial(_build_order_facts, findings, mops, assumed_order)


def _mark_observed_as_committed(findings: Findings, mops: _RegisterMops) -> None:
    """Marks each indeterminate transaction as committed if any of its writes was read."""
    status = findings.table.status
    for read in mops.reads:
        write = mops.write_by_version.get((mops.key[read], mops.value[read]))
        if write is not None and status[mops.txn[write]] == INDETERMINATE:
            findings.committed[mops.txn[write]] = True


def _check_internal_consistency(
    findings: Findings, mops: _RegisterMops
) -> tuple[VersionOrder, dict[Version, list[int]]]:
    """Reports each read that contradicts an earlier read or write of its own transaction (Elle's "internal" anomaly).

    The same pass collects two results for later use, and returns them:

    - The order of values that single transactions reveal. If one reads 1 and then writes 2, then 1 precedes 2.
    - For each (key, value), the writes made by transactions that had read that value. Two such writes are a lost
      update.
    """
    table = findings.table
    committed = findings.committed.tolist()
    internal_order: VersionOrder = {}
    updates: dict[Version, list[int]] = {}
    inconsistent_reads: list[tuple[int, int]] = []
    current_txn = -1
    current_values: dict[int, int] = {}
    written_keys: set[int] = set()
    for mop, (txn, kind, key, value) in enumerate(zip(mops.txn, mops.kind, mops.key, mops.value, strict=True)):
        if txn != current_txn:
            current_txn = txn
            current_values = {}
            written_keys = set()
        previous = current_values.get(key)
        if kind == READ:
            if previous is not None and previous != value:
                inconsistent_reads.append((mop, previous))
        elif committed[txn]:
            if previous is not None and previous != value:
                internal_order.setdefault(key, {}).setdefault(previous, set()).add(value)
                if key not in written_keys and table.status[txn] == COMMITTED:
                    updates.setdefault((key, previous), []).append(mop)
            written_keys.add(key)
        current_values[key] = value
    examples = (
        make_anomalous_read_example(table, read, f"but its own earlier operations left {table.format_value(expected)}")
        for read, expected in inconsistent_reads
    )
    findings.add_anomalies("internal", len(inconsistent_reads), examples)
    for read, _ in inconsistent_reads:
        written = table.list_own_writes_before(read)
        if written and written[-1] != mops.value[read]:
            findings.add_bad_read(MISSED_OWN_WRITE, read, f"after it had written {table.format_value(written[-1])}")
    return internal_order, updates


def _report_anomalous_reads(findings: Findings, mops: _RegisterMops) -> None:
    """Reports the reads that returned a value which they should never have seen.

    There are four cases:

    - Nobody wrote the value.
    - The writer aborted (G1a).
    - The writer overwrote the value before it committed (G1b).
    - The reader's own transaction wrote the value only later.
    """
    status = findings.table.status
    for read in mops.reads:
        value = mops.value[read]
        if value == NIL:
            continue
        write = mops.write_by_version.get((mops.key[read], value))
        if write is None:
            findings.add_bad_read("garbage-read", read, "which nobody wrote")
            continue
        writer = mops.txn[write]
        if status[writer] == ABORTED:
            findings.add_bad_read("G1a", read, "which a failed transaction wrote", writer)
        elif writer == mops.txn[read]:
            if write > read:
                findings.add_bad_read("future-read", read, "which it only wrote later")
        elif not mops.is_final(write):
            findings.add_bad_read("G1b", read, "which the writing transaction later overwrote", writer)


def _lost_update_examples(table: TransactionTable, updates: dict[Version, list[int]]) -> Iterator[AnomalyExample]:
    for (_, value), writes in updates.items():
        if len(writes) > 1:
            yield make_lost_update_example(table, writes[:2], table.format_value(value), "wrote it")


def _add_dependency_edges(
    findings: Findings, mops: _RegisterMops, internal_order: VersionOrder, assumed_order: VersionOrder
) -> None:
    """Adds the write-read (wr), write-write (ww) and read-write (rw) edges between register transactions.

    Each read gets a wr edge from its writer. The ww and rw edges follow from the known order of the writes.

    If T2 reads a value from T1 and then overwrites it, no ww edge is added. The wr edge already puts T1 first, so the
    ww edge would usually be redundant. Under read uncommitted it could even be wrong, because that model does not
    require T1's write to be ordered before T2's.
    """
    edges = findings.edges
    txn = mops.txn
    committed = findings.committed.tolist()
    readers: dict[Version, list[tuple[int, int]]] = {}
    for read in mops.reads:
        version = mops.key[read], mops.value[read]
        readers.setdefault(version, []).append((txn[read], read))
        write = mops.write_by_version.get(version)
        if write is not None and committed[txn[write]]:
            edges.add(txn[write], txn[read], numba_graph_loops.WR, read)
    # `committed_writes[key][value]` is the index of the committed write that stored `value` in `key`.
    committed_writes: dict[int, dict[int, int]] = {}
    for (key, value), write in mops.write_by_version.items():
        if committed[txn[write]]:
            committed_writes.setdefault(key, {})[value] = write
    cyclic_keys = report_cyclic_versions(findings, assumed_order)

    def find_writers(key: int, values: Iterable[int]) -> list[tuple[int, int]]:
        """Finds the committed writes of `values` to `key`, as (transaction index, micro-operation index) pairs."""
        writes = committed_writes[key]
        return sorted((txn[writes[value]], writes[value]) for value in values if value in writes)

    for key, write_by_value in committed_writes.items():
        if key in cyclic_keys:
            continue
        values_with_predecessor: set[int] = set()
        for order in (internal_order, assumed_order):
            for earlier_value, later_values in order.get(key, {}).items():
                if earlier_value == NIL:
                    continue
                if earlier_value in write_by_value:
                    values_with_predecessor |= later_values
                later_writers = find_writers(key, later_values)
                if order is assumed_order:
                    edges.add_all_pairs(find_writers(key, [earlier_value]), later_writers, numba_graph_loops.WW)
                edges.add_all_pairs(readers.get((key, earlier_value), ()), later_writers, numba_graph_loops.RW)
        # A transaction that read the key's initial value must come before every writer of the key. It is enough to add
        # anti-dependency (rw) edges to the writes that have no known earlier write. Every other write is already known
        # to follow one of those.
        first_writers = [
            (txn[write], write) for value, write in write_by_value.items() if value not in values_with_predecessor
        ]
        edges.add_all_pairs(readers.get((key, NIL), ()), first_writers, numba_graph_loops.RW)


def _build_order_facts(findings: Findings, mops: _RegisterMops, assumed_order: VersionOrder) -> OrderFacts:
    """Collects what the history proves about reads and writes, as input for the search for a valid version order."""
    txn = mops.txn
    committed = findings.committed.tolist()
    reads = []
    for read in mops.reads:
        key = mops.key[read]
        reader = txn[read]
        write = mops.write_by_version.get((key, mops.value[read]))
        if mops.value[read] == NIL:
            reads.append(ExternalRead(reader, key, INITIAL))
        elif write is not None and txn[write] != reader and committed[txn[write]] and mops.is_final(write):
            reads.append(ExternalRead(reader, key, txn[write]))
    write_orders = []
    for key, successors in assumed_order.items():
        for earlier_value, later_values in successors.items():
            earlier_write = mops.write_by_version.get((key, earlier_value))
            if earlier_write is None or not committed[txn[earlier_write]]:
                continue
            for later_value in later_values:
                later_write = mops.write_by_version.get((key, later_value))
                if later_write is not None and committed[txn[later_write]] and txn[later_write] != txn[earlier_write]:
                    write_orders.append(WriteOrder(key, txn[earlier_write], txn[later_write]))
    writes = sorted((key, writer) for writer, key in mops.final_write if committed[writer])
    return OrderFacts(findings.table, list(dict.fromkeys(reads)), writes, write_orders)
