"""Finds writes of acknowledged transactions that are gone: key by key, as if its reads and writes were operations of their own.

A cycle with an edge of real time says only that a read was older than it may be. That no later read has the write either is worse, and no matter
of isolation. Few keys can have lost a write, and the columns show which: only their operations are made.
"""

from __future__ import annotations

import numpy as np

from ..budget import BudgetMeter
from ..explain import phrases, rules
from ..explain.first_failure import find_first_failure
from ..explain.severity import find_worst_violation
from ..history import OK, Op
from ..models.lists import AppendList
from ..models.registers import Register
from .findings import MAX_EXAMPLES, Anomaly, AnomalyExample, Findings
from .table import COMMITTED, NEVER, NIL, WRITE, Ints, TransactionTable

_MOST = 100_000
"""In a history of more transactions, to make the operations of a key may take too long."""


def find(findings: Findings, meter: BudgetMeter) -> Anomaly | None:
    """For each key a write that is lost; None if no key has one."""
    table = findings.table
    if len(table.operations) > _MOST:
        return None
    examples = []
    of_lists = findings.position is not None
    model = AppendList() if of_lists else Register()
    reads, writes = _seen_from_outside(table, of_lists=of_lists)
    acknowledged = writes[table.status[table.owner[writes]] == COMMITTED]
    suspects = (_lacking if of_lists else _read_after_all)(table, reads, acknowledged)
    mops = np.sort(np.concatenate([reads, writes]))
    for key, operations in _by_key(table, mops[np.isin(table.key[mops], suspects)], of_lists=of_lists).items():
        found = find_worst_violation(model, operations, (), meter)
        if found.rule != rules.LOST:
            continue
        read = find_first_failure(model, None, found.operations, (), meter).impossible
        before = [op for op in operations if op.f != "read" and op.type == OK and (op.returned or 0) < read.invoked]
        later = [op.result for op in operations if op.f == "read" and op.invoked >= read.invoked]
        gone = [op for op in before if not any(op.value in (got if of_lists else [got]) for got in later)]
        if gone:
            examples.append(_example(table, key, gone[0] if of_lists else gone[-1], read))
    return Anomaly(rules.LOST_WRITE, len(examples), examples[:MAX_EXAMPLES]) if examples else None


def _seen_from_outside(table: TransactionTable, *, of_lists: bool) -> tuple[Ints, Ints]:
    """The reads of what other transactions wrote, and the writes that transactions left, as places of micro-operations."""
    pairs = table.owner.astype(np.int64) << 32 | table.key
    writes = np.flatnonzero(table.kind == WRITE)
    if not of_lists:
        writes = _last_of_each(pairs, writes)
    reads = np.flatnonzero((table.kind != WRITE) & (table.status[table.owner] == COMMITTED))
    own = _first_among(pairs[writes], pairs[reads])
    return reads[np.append(writes, NEVER)[own] > reads], writes


def _first_among(numbers: Ints, wanted: Ints) -> Ints:
    """For each wanted number the first place that has it, or -1."""
    order = np.argsort(numbers, kind="stable")
    places = np.append(order, -1)[np.searchsorted(numbers[order], wanted)]
    return np.where(np.append(numbers, -1)[places] == wanted, places, -1)


def _last_of_each(groups: Ints, mops: Ints) -> Ints:
    """The last of these micro-operations in each group."""
    backwards = mops[::-1]
    last: Ints = backwards[np.unique(groups[backwards], return_index=True)[1]]
    return last


def _lacking(table: TransactionTable, reads: Ints, appends: Ints) -> Ints:
    """The keys whose last two reads both lack one of these appends, which had returned before. `worst` asks at least that of a loss."""
    for _ in range(2):
        last = _last_of_each(table.key, reads)
        reads = np.delete(reads, np.searchsorted(reads, last))
        began = np.full(len(table.keys), -1, np.int64)
        began[table.key[last]] = table.invoked[table.owner[last]]
        appends = appends[table.returned[table.owner[appends]] <= began[table.key[appends]]]
        sizes = table.length[last]
        held = table.elements[np.repeat(table.start[last] - np.cumsum(sizes) + sizes, sizes) + np.arange(sizes.sum())]
        keys = np.concatenate([table.key[appends], np.repeat(table.key[last], sizes)]).astype(np.int64)
        pairs = keys << 32 | np.unique(np.concatenate([table.value[appends], held]), return_inverse=True)[1]
        appends = appends[_first_among(pairs[len(appends) :], pairs[: len(appends)]) < 0]
    return table.key[appends]


def _read_after_all(table: TransactionTable, reads: Ints, writes: Ints) -> Ints:
    """The keys that were read twice after all these writes had returned. `worst` asks at least that of a loss."""
    over = np.full(len(table.keys), -1, np.int64)
    np.maximum.at(over, table.key[writes], table.returned[table.owner[writes]])
    late = reads[table.invoked[table.owner[reads]] >= over[table.key[reads]]]
    return np.flatnonzero(np.bincount(table.key[late]) > 1)


def _by_key(table: TransactionTable, mops: Ints, *, of_lists: bool) -> dict[int, list[Op]]:
    """These micro-operations as operations of their own, by key."""
    found: dict[int, list[Op]] = {}
    width = int(np.diff(table.first).max(initial=0)) + 1  # so many places for each event
    for mop, row in zip(mops.tolist(), table.owner[mops].tolist(), strict=True):
        op, place, writes = table.operations[row], mop - int(table.first[row]), table.kind[mop] == WRITE
        value = int(table.value[mop]) if writes or not of_lists else table.elements_of(mop).tolist()
        value = None if value == NIL else value
        found.setdefault(int(table.key[mop]), []).append(
            Op(
                process=op.process,
                f=("append" if of_lists else "write") if writes else "read",
                value=value if writes else None,
                result=None if writes else value,
                type=op.type,
                invoked=op.invoked * width + place,
                returned=None if op.returned is None else op.returned * width + place,
                invoke_index=row,
            )
        )
    return found


def _example(table: TransactionTable, key: int, write: Op, read: Op) -> AnomalyExample:
    rows = (write.invoke_index or 0, read.invoke_index or 0)
    wrote, saw = (table.operations[row] for row in rows)
    value, name = table.show_value(write.value), table.show_key(key)
    did = "appended" if write.f == "append" else "wrote"
    sentence = (
        f"process {wrote.process} {did} {value} to key {name}, which was acknowledged {phrases.at_end(wrote)}; the read by process {saw.process} "
        f"({phrases.at_end(saw)}) lacks it, and so does each later one"
    )
    return AnomalyExample(rows, sentence)
