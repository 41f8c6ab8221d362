"""Finds acknowledged writes that were lost, by checking each key as a separate register or list.

The cycle search can only show that one read missed a write, which is a failure of isolation. If all later reads miss
the write too, it was lost. That is a failure of durability, and is worse.

Splitting transactions into separate operations for each key is slow. So a fast NumPy filter first selects the few keys
that may have lost a write.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from ..budget import BudgetMeter
from ..explain import rules, text_formatting
from ..explain.first_nonlinearizable_event import find_shortest_nonlinearizable_prefix
from ..explain.worst_violation import find_worst_violation
from ..history import OK, Op
from ..models.base import Model
from ..models.lists import AppendList
from ..models.registers import Register
from .inferred_dependencies import MAX_EXAMPLES, Anomaly, AnomalyExample, Findings
from .transaction_table import COMMITTED, NEVER, NIL, WRITE, Ints, TransactionTable

_MAX_TRANSACTIONS = 100_000
"""The maximum number of transactions in a history that is searched for lost writes.

In a larger history, creating the `Op` objects for even one key may take too long.
"""


def find_lost_writes(findings: Findings, meter: BudgetMeter) -> Anomaly | None:
    """Reports the acknowledged writes that were lost, at most one per key. Returns None if no write was lost."""
    table = findings.table
    if len(table.operations) > _MAX_TRANSACTIONS:
        return None
    of_lists = findings.is_list_append
    reads, writes = _find_external_reads_and_writes(table, of_lists=of_lists)
    acknowledged_writes = writes[table.status[table.txn[writes]] == COMMITTED]
    model: Model
    if of_lists:
        model = AppendList()
        suspect_keys = _find_lists_with_possible_loss(table, reads, acknowledged_writes)
    else:
        model = Register()
        suspect_keys = _find_registers_with_possible_loss(table, reads, acknowledged_writes)
    mops = np.sort(np.concatenate([reads, writes]))
    mops = mops[np.isin(table.key[mops], suspect_keys)]
    examples = []
    for key, operations in _split_by_key(table, mops, of_lists=of_lists).items():
        violation = find_worst_violation(model, operations, (), meter)
        if violation.rule != rules.LOST:
            continue
        read = find_shortest_nonlinearizable_prefix(model, None, violation.operations, (), meter).impossible
        write = _find_missing_write(operations, read, of_lists=of_lists)
        if write is not None:
            examples.append(_lost_write_example(table, key, write, read))
    if not examples:
        return None
    return Anomaly(rules.LOST_WRITE, len(examples), examples[:MAX_EXAMPLES])


def _find_missing_write(operations: list[Op], read: Op, *, of_lists: bool) -> Op | None:
    """Returns a write that was acknowledged before `read` began, but that `read` and all later reads missed.

    Returns None if there is none. If several writes qualify, this returns the earliest one for a list, and the latest
    one for a register.
    """
    writes = [op for op in operations if op.f != "read" and op.type == OK and (op.returned or 0) < read.invoked]
    results = [op.result for op in operations if op.f == "read" and op.invoked >= read.invoked]
    if of_lists:
        return next((write for write in writes if not any(write.value in elements for elements in results)), None)
    return next((write for write in reversed(writes) if write.value not in results), None)


def _find_external_reads_and_writes(table: TransactionTable, *, of_lists: bool) -> tuple[Ints, Ints]:
    """Returns the indices of the external reads and of the external writes.

    A write is external if other transactions can see it. That applies to every append to a list, but only to a
    transaction's last write of a register.

    A read is external if its transaction committed, and had made no external write to the key before the read. After
    such a write, the read would only show what the transaction itself wrote.
    """
    txn_key_pairs = table.txn.astype(np.int64) << 32 | table.key
    writes = np.flatnonzero(table.kind == WRITE)
    if not of_lists:
        writes = _last_per_group(txn_key_pairs, writes)
    reads = np.flatnonzero((table.kind != WRITE) & (table.status[table.txn] == COMMITTED))
    # Drop each read that follows its own transaction's write of the same key. Only the writes in `writes` count.
    #
    # If the transaction has no such write, `_find_first_occurrences` returns -1. That selects the appended NEVER, which
    # is greater than any index, so the read is kept.
    first_write_in_txn = np.append(writes, NEVER)[_find_first_occurrences(txn_key_pairs[writes], txn_key_pairs[reads])]
    return reads[first_write_in_txn > reads], writes


def _find_first_occurrences(values: Ints, queries: Ints) -> Ints:
    """Returns the index of the first occurrence of each query in `values`, or -1 if it does not occur."""
    order = np.argsort(values, kind="stable")
    indices = np.append(order, -1)[np.searchsorted(values[order], queries)]
    return np.where(np.append(values, -1)[indices] == queries, indices, -1)


def _last_per_group(group: Ints, mops: Ints) -> Ints:
    """Groups the micro-operations by `group[mop]`, for example by key, and returns the last one of each group."""
    reversed_mops = mops[::-1]
    _, first_indices = np.unique(group[reversed_mops], return_index=True)
    last_mops: Ints = reversed_mops[first_indices]
    return last_mops


def _find_lists_with_possible_loss(table: TransactionTable, reads: Ints, appends: Ints) -> Ints:
    """Returns the keys whose list may have lost an append. This is a cheap filter before the exact check.

    A key qualifies if its last two reads both lack an append that was acknowledged before they began. One such read is
    not enough, because the exact check (`find_worst_violation`) needs two to call a write lost.
    """
    for _ in range(2):
        last_reads = _last_per_group(table.key, reads)
        reads = np.delete(reads, np.searchsorted(reads, last_reads))
        # An append can count as lost only if it was acknowledged before the last read of its key began.
        read_invoked = np.full(len(table.keys), -1, np.int64)
        read_invoked[table.key[last_reads]] = table.invoked[table.txn[last_reads]]
        appends = appends[table.returned[table.txn[appends]] <= read_invoked[table.key[appends]]]
        # Drop the appends that the last read saw. To compare quickly, each (key, value) is packed into one integer.
        sizes = table.length[last_reads]
        element_indices = np.repeat(table.start[last_reads] - np.cumsum(sizes) + sizes, sizes) + np.arange(sizes.sum())
        keys = np.concatenate([table.key[appends], np.repeat(table.key[last_reads], sizes)]).astype(np.int64)
        values = np.concatenate([table.value[appends], table.elements[element_indices]])
        pairs = keys << 32 | np.unique(values, return_inverse=True)[1]
        appends = appends[_find_first_occurrences(pairs[len(appends) :], pairs[: len(appends)]) < 0]
    return table.key[appends]


def _find_registers_with_possible_loss(table: TransactionTable, reads: Ints, writes: Ints) -> Ints:
    """Returns the keys whose register may have lost a write. This is a cheap filter before the exact check.

    A key qualifies if it was read at least twice after its last write was acknowledged. A single read that misses a
    write may just be stale, so the exact check (`find_worst_violation`) needs two.
    """
    last_return = np.full(len(table.keys), -1, np.int64)
    np.maximum.at(last_return, table.key[writes], table.returned[table.txn[writes]])
    final_reads = reads[table.invoked[table.txn[reads]] >= last_return[table.key[reads]]]
    return np.flatnonzero(np.bincount(table.key[final_reads]) > 1)


def _split_by_key(table: TransactionTable, mops: Ints, *, of_lists: bool) -> dict[int, list[Op]]:
    """Turns the reads and writes inside transactions into standalone operations, grouped by key.

    Each operation's `invoke_index` holds the index of its transaction.
    """
    operations_by_key: dict[int, list[Op]] = {}
    write_function = "append" if of_lists else "write"
    # Each read or write of a transaction needs its own position in the history. To make room, all positions are
    # multiplied by `scale`. With a scale of 10, the steps of a transaction at position 4 get 40, 41, and so on.
    scale = int(np.diff(table.first_mop).max(initial=0)) + 1
    for mop, txn in zip(mops.tolist(), table.txn[mops].tolist(), strict=True):
        function = "read"
        value = None
        result: Any = None
        if table.kind[mop] == WRITE:
            function = write_function
            value = _code_or_none(table, mop)
        elif of_lists:
            result = table.elements_of(mop).tolist()
        else:
            result = _code_or_none(table, mop)
        transaction = table.operations[txn]
        offset = mop - int(table.first_mop[txn])
        returned = None
        if transaction.returned is not None:
            returned = transaction.returned * scale + offset
        operation = Op(
            process=transaction.process,
            f=function,
            value=value,
            result=result,
            type=transaction.type,
            invoked=transaction.invoked * scale + offset,
            returned=returned,
            invoke_index=txn,
        )
        operations_by_key.setdefault(int(table.key[mop]), []).append(operation)
    return operations_by_key


def _code_or_none(table: TransactionTable, mop: int) -> int | None:
    code = int(table.value[mop])
    if code == NIL:
        return None
    return code


def _lost_write_example(table: TransactionTable, key: int, write: Op, read: Op) -> AnomalyExample:
    write_txn = write.invoke_index or 0
    read_txn = read.invoke_index or 0
    writer = table.operations[write_txn]
    reader = table.operations[read_txn]
    verb = "appended" if write.f == "append" else "wrote"
    message = (
        f"process {writer.process} {verb} {table.format_value(write.value)} to key {table.format_key(key)}, "
        f"which was acknowledged {text_formatting.format_completion_time(writer)}; the read by process "
        f"{reader.process} "
        f"({text_formatting.format_completion_time(reader)}) lacks it, and so does each later one"
    )
    return AnomalyExample((write_txn, read_txn), message)
