"""Analyzes a list-append history: infers the dependencies between transactions, and finds invalid reads.

Each value is appended to a key at most once. So a read of [1, 2] shows exactly which appends took effect, and in what
order. The longest read of a key gives the order of its elements, and every other read must be a prefix of it. Appends
that were never read come after all those elements.

See Kingsbury & Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations" (VLDB 2020), sections 4 and
5.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import numpy as np
import numpy.typing as npt

from ..budget import BudgetMeter
from . import numba_graph_loops
from .consistency_models import MISSED_OWN_WRITE
from .inferred_dependencies import AnomalyExample, Findings, make_anomalous_read_example, make_lost_update_example
from .jit import run_interpreted_or_compiled
from .transaction_table import ABORTED, COMMITTED, INDETERMINATE, NEVER, READ, WRITE, Ints, TransactionTable
from .version_order import VersionOrder, order_versions_by_revision_and_time, report_cyclic_versions
from .version_order_constraints import INITIAL, ExternalRead, OrderFacts, WriteOrder

_MOPS_PER_BUDGET_STEP = 64


class ListVersions:
    """Holds the order in which elements were appended to each key. The longest read of a key shows that order.

    The longest reads of all keys are concatenated into one array, `value`. An index into that array is called a
    position. The elements of key k have the positions `range(first[k], first[k + 1])`.
    """

    def __init__(self, table: TransactionTable) -> None:
        self.table = table
        key_count = len(table.keys)
        self.longest_read = np.full(key_count, -1, np.int64)
        run_interpreted_or_compiled(
            numba_graph_loops.find_longest_list_read_per_key,
            table.kind,
            table.key,
            table.length,
            self.longest_read,
        )
        was_read = self.longest_read >= 0
        sizes = np.zeros(key_count, np.int64)
        sizes[was_read] = table.length[self.longest_read[was_read]]
        starts = np.zeros(key_count, np.int64)
        starts[was_read] = table.start[self.longest_read[was_read]]
        self.first = np.concatenate([np.zeros(1, np.int64), np.cumsum(sizes)])
        self.key = np.repeat(np.arange(key_count, dtype=np.int64), sizes)
        self.value = table.elements[np.repeat(starts - self.first[:-1], sizes) + np.arange(len(self.key))]

        # The hash table's size is a power of two, and it is at most half full.
        write_count = int((table.kind == WRITE).sum())
        self._slots = np.full(1 << max(4, (2 * write_count).bit_length()), -1, np.int64)
        self.duplicate_appends = np.full(2, -1, np.int64)
        columns = table.kind, table.key, table.value, table.txn, table.status
        run_interpreted_or_compiled(
            numba_graph_loops.build_write_hash_table, *columns, self._slots, self.duplicate_appends
        )
        # For each element in `value`, the index of the append that wrote it, or -1 if there is none.
        self.writer = self.look_up_appends(self.key, self.value)
        # For each append, where its element is in `self.value`. That array holds the longest read of every key, back to
        # back. The entry is -1 if the element is not there, or if the micro-operation is a read.
        self.position = np.full(len(table.kind), -1, np.int32)
        has_writer = self.writer >= 0
        self.position[self.writer[has_writer]] = np.flatnonzero(has_writer)

        # For each read, the first list index at which its result differs from the longest read of the same key. The
        # entry is -1 if the result is a prefix of the longest read.
        self.mismatch = np.full(len(table.kind), -1, np.int32)
        # For each key, whether its reads show one valid order. All reads must be prefixes of the longest read. Every
        # element of the longest read must occur only once, and must really have been appended.
        self.is_consistent = np.ones(key_count, bool)
        self._mark_inconsistent_keys()

    def _mark_inconsistent_keys(self) -> None:
        table = self.table
        columns = table.kind, table.key, table.start, table.length, table.elements
        run_interpreted_or_compiled(
            numba_graph_loops.compare_reads_with_longest_read, *columns, self.longest_read, self.mismatch
        )
        self.is_consistent[table.key[self.mismatch >= 0]] = False
        # Mark the keys whose longest read contains an element twice, such as [7, 8, 7]. `self.position` stores only one
        # index per appended element. So one of the two 7s is not at the stored index, which exposes the duplicate.
        positions = np.flatnonzero(self.writer >= 0)
        duplicates = positions[self.position[self.writer[positions]] != positions]
        self.is_consistent[self.key[duplicates]] = False
        # Mark the keys whose longest read contains an element that was never appended.
        self.is_consistent[self.key[self.writer < 0]] = False

    def look_up_appends(self, keys: Ints, values: Ints) -> Ints:
        """Returns, for each i, the index of the micro-operation that appended `values[i]` to `keys[i]`, or -1."""
        table = self.table
        appends = np.full(len(keys), -1, np.int64)
        run_interpreted_or_compiled(
            numba_graph_loops.find_write_of_each_queried_value,
            table.key,
            table.value,
            self._slots,
            keys.astype(np.int32),
            values,
            appends,
        )
        return appends

    def consistent_reads(self) -> Ints:
        """Returns the indices of the reads, but only for keys whose reads all show the same valid order of appends."""
        return np.flatnonzero((self.table.kind == READ) & self.is_consistent[self.table.key])

    def end_positions(self, reads: Ints) -> Ints:
        """Returns the index in `self.value` at which each read's result ends (exclusive).

        `self.value` holds the longest read of each key, and each of `reads` must be a prefix of that longest read. For
        example, if the key's elements start at index 10 and the read returned three of them, the result is 13.
        """
        ends: Ints = self.first[self.table.key[reads]] + self.table.length[reads]
        return ends


def infer_dependencies(findings: Findings, meter: BudgetMeter, *, linearizable_keys: bool = False) -> None:
    """Infers the dependencies between list-append transactions, and adds them to `findings`.

    Also adds the anomalies that need no cycle search, such as aborted reads. Raises `OutOfBudgetError` if the budget
    runs out.
    """
    table = findings.table
    versions = ListVersions(table)
    findings.append_position = versions.position
    if versions.duplicate_appends[0] >= 0:
        first_append, second_append = versions.duplicate_appends.tolist()
        findings.report_duplicate_write(first_append, second_append, "appended", "append")
    suspect_reads = np.flatnonzero((table.kind == READ) & ~versions.is_consistent[table.key])
    meter.spend(1 + len(table.kind) // _MOPS_PER_BUDGET_STEP)
    checks = _check_within_transactions(versions)
    _report_internal_anomalies(findings, checks.is_inconsistent)
    if findings.malformed_reason is not None:
        return

    _report_program_order_violations(findings, checks.is_premature)
    _report_lost_updates(findings, versions, checks.prior_read)
    is_final = checks.is_final
    del checks  # Free the arrays that are no longer needed, to make room for the dependency graph.
    _mark_observed_as_committed(findings, versions, suspect_reads)
    _check_reads_of_inconsistent_keys(findings, versions, suspect_reads, is_final, meter)
    _report_aborted_appends(findings, versions)
    _report_intermediate_reads(findings, versions, is_final)

    meter.spend(1 + len(table.kind) // _MOPS_PER_BUDGET_STEP)
    _add_observed_edges(findings, versions)
    _add_edges_of_inconsistent_keys(findings, versions, suspect_reads)
    _add_unread_append_edges(findings, versions)
    assumed_order = order_versions_by_revision_and_time(findings, linearizable_keys=linearizable_keys)
    write_orders = []
    if assumed_order:
        write_orders = _add_assumed_edges(findings, versions, assumed_order)
    if _has_unordered_appends(findings, versions):
        findings.build_order_facts = partial(_build_order_facts, findings, versions, is_final, write_orders)


# ---- Finding the anomalies that involve no cycle


def _check_within_transactions(versions: ListVersions) -> numba_graph_loops.InternalCheckColumns:
    table = versions.table
    mop_count = len(table.kind)
    output = numba_graph_loops.InternalCheckColumns(
        is_inconsistent=np.zeros(mop_count, np.int8),
        is_premature=np.zeros(mop_count, np.int8),
        is_final=np.zeros(mop_count, np.int8),
        prior_read=np.zeros(mop_count, np.int32),
    )
    offsets = np.where(versions.is_consistent[table.key], versions.position - versions.first[table.key], np.int64(-1))
    offsets[versions.position < 0] = -1
    mops = numba_graph_loops.MopColumns(
        table.txn, table.kind, table.key, table.value, table.start, table.length, table.elements
    )
    run_interpreted_or_compiled(numba_graph_loops.check_internal_consistency, mops, offsets, output)
    return output


def _report_internal_anomalies(findings: Findings, is_inconsistent: Ints) -> None:
    reads = np.flatnonzero(is_inconsistent).tolist()
    problem = "which its own earlier reads and appends contradict"
    findings.add_anomalies(
        "internal", len(reads), (make_anomalous_read_example(findings.table, read, problem) for read in reads)
    )
    for read in reads:
        appended = findings.table.list_own_writes_before(read)
        if appended and findings.table.elements_of(read)[-len(appended) :].tolist() != appended:
            findings.add_bad_read(MISSED_OWN_WRITE, read, "which does not end with its own appends")


def _report_program_order_violations(findings: Findings, is_premature: Ints) -> None:
    """Reports transactions whose own operations took effect out of order.

    There are two cases. The transaction's appends appear in the wrong order in the list (G0). Or the transaction read
    an element before it appended that element.
    """
    table = findings.table
    appends = np.flatnonzero((is_premature == 1) & (table.kind == WRITE) & (table.status[table.txn] != ABORTED))
    findings.add_anomalies("G0", len(appends), (_reordered_append_example(table, int(mop)) for mop in appends))
    reads = np.flatnonzero((is_premature == 1) & (table.kind == READ)).tolist()
    problem = "with an element that it only appended later"
    findings.add_anomalies(
        "future-read", len(reads), (make_anomalous_read_example(table, read, problem) for read in reads)
    )


def _reordered_append_example(table: TransactionTable, append: int) -> AnomalyExample:
    """Builds the report entry for a transaction whose two appends to one list took effect in the wrong order."""
    txn = int(table.txn[append])
    message = (
        f"a transaction of process {table.operations[txn].process} appended {table.format_written_value(append)} "
        f"to key {table.format_key_of(append)} after another element, but a read shows them in the opposite order"
    )
    return AnomalyExample((txn,), message)


def _report_lost_updates(findings: Findings, versions: ListVersions, prior_read: Ints) -> None:
    """Reports lost updates, in which two committed transactions read the same list and then both appended to it."""
    table = findings.table
    is_update = (prior_read >= 0) & (table.status[table.txn] == COMMITTED) & versions.is_consistent[table.key]
    updates = np.flatnonzero(is_update)
    # To find reads that saw the same list, give each (key, list length) pair a unique number. For example, if key 0 has
    # two elements, its lengths 0, 1 and 2 get the numbers 0 to 2, and the numbers of key 1 start at 3.
    #
    # So each key uses one number per element, plus one for the empty list. `versions.first[key]` counts the elements of
    # all earlier keys, and adding `key` counts their empty lists.
    version_read = versions.first[table.key] + table.key + table.length[prior_read]
    updates = updates[np.argsort(version_read[updates], kind="stable")]
    sorted_versions = version_read[updates]
    conflicts = np.flatnonzero(sorted_versions[1:] == sorted_versions[:-1])
    count = len(np.unique(sorted_versions[conflicts]))
    findings.add_anomalies("lost-update", count, _lost_update_examples(table, updates, conflicts, prior_read))


def _lost_update_examples(
    table: TransactionTable, updates: Ints, conflicts: Ints, prior_read: Ints
) -> Iterator[AnomalyExample]:
    """Yields an example of each lost update: two transactions read the same list, and both appended to it.

    `updates` holds the appends, sorted by the list that their transaction had read. For each index i in `conflicts`,
    the transactions of `updates[i]` and `updates[i + 1]` read the same list.
    """
    previous = -2
    for index in conflicts:
        if index != previous + 1:
            appends = updates[index : index + 2].tolist()
            read_result = table.format_read_result(int(prior_read[appends[0]]))
            yield make_lost_update_example(table, appends, read_result, "appended to it")
        previous = int(index)


def _mark_observed_as_committed(findings: Findings, versions: ListVersions, suspect_reads: Ints) -> None:
    """Marks each indeterminate transaction as committed if any of its appends was read."""
    table = findings.table
    observed = [versions.writer]
    for read in suspect_reads.tolist():
        elements = table.elements_of(read)
        observed.append(versions.look_up_appends(np.full(len(elements), table.key[read]), elements))
    appends = np.concatenate(observed)
    txns = table.txn[appends[appends >= 0]]
    findings.committed[txns[table.status[txns] == INDETERMINATE]] = True


def _check_reads_of_inconsistent_keys(
    findings: Findings, versions: ListVersions, suspect_reads: Ints, is_final: Ints, meter: BudgetMeter
) -> None:
    """Checks reads element by element, for the keys whose reads disagree or contain duplicate or unknown elements."""
    table = findings.table
    mismatches = np.flatnonzero(versions.mismatch >= 0)
    examples = (_incompatible_order_example(versions, int(read)) for read in mismatches)
    findings.add_anomalies("incompatible-order", len(mismatches), examples)
    for read in suspect_reads.tolist():
        elements = table.elements_of(read)
        size = len(elements)
        meter.spend(1 + size)
        if not size:
            continue
        appends = versions.look_up_appends(np.full(size, table.key[read]), elements)
        if len(np.unique(elements)) < size:
            findings.add_bad_read("duplicate-elements", read, "with an element twice")
        garbage = elements[appends < 0]
        if len(garbage):
            findings.add_bad_read("garbage-read", read, f"but nobody appended {table.format_value(int(garbage[0]))}")
        aborted = appends[(appends >= 0) & (table.status[table.txn[appends]] == ABORTED)]
        if len(aborted):
            findings.add_anomalies("G1a", 1, [_aborted_read_example(table, read, int(aborted[0]))])
        last_append = int(appends[-1])
        if last_append >= 0 and not is_final[last_append] and table.txn[last_append] != table.txn[read]:
            findings.add_anomalies("G1b", 1, [_intermediate_read_example(table, read, last_append)])


def _incompatible_order_example(versions: ListVersions, read: int) -> AnomalyExample:
    table = versions.table
    longest_read = int(versions.longest_read[table.key[read]])

    def describe_read(mop: int) -> str:
        return f"as {table.format_read_result(mop)} (process {table.operations[int(table.txn[mop])].process})"

    message = (
        f"key {table.format_key_of(read)} was read {describe_read(read)} and {describe_read(longest_read)}: "
        "no order of appends leaves both"
    )
    return AnomalyExample((int(table.txn[read]), int(table.txn[longest_read])), message)


def _report_aborted_appends(findings: Findings, versions: ListVersions) -> None:
    """Reports the anomalies in which an aborted transaction's element shows up in a list.

    For example, the append of 1 aborts, the append of 2 commits, and a read returns [1, 2]. The read is an aborted read
    (G1a). The append of 2 is a dirty update, because it built on aborted data.

    A key is skipped if its reads disagree on the order, or contain elements that are repeated or were never appended.
    """
    table = findings.table
    aborted = np.flatnonzero((versions.writer >= 0) & (table.status[table.txn[versions.writer]] == ABORTED))
    aborted = aborted[versions.is_consistent[versions.key[aborted]]]
    if not len(aborted):
        return
    first_aborted = np.full(len(table.keys), NEVER, np.int64)
    np.minimum.at(first_aborted, versions.key[aborted], aborted)
    reads = versions.consistent_reads()
    reads = reads[versions.end_positions(reads) > first_aborted[table.key[reads]]]
    appends = versions.writer[first_aborted[table.key[reads]]].tolist()
    findings.add_anomalies("G1a", len(reads), map(partial(_aborted_read_example, table), reads.tolist(), appends))

    position_count = len(versions.key)
    next_committed = _next_committed_positions(findings, versions)[np.minimum(aborted + 1, position_count - 1)]
    is_dirty = (aborted + 1 < position_count) & (next_committed < versions.first[versions.key[aborted] + 1])
    examples = map(partial(_dirty_update_example, versions), aborted[is_dirty], next_committed[is_dirty])
    findings.add_anomalies("dirty-update", int(is_dirty.sum()), examples)


def _aborted_read_example(table: TransactionTable, read: int, append: int) -> AnomalyExample:
    writer = int(table.txn[append])
    problem = (
        f"but the transaction of process {table.operations[writer].process} "
        f"that appended {table.format_written_value(append)} had failed"
    )
    return make_anomalous_read_example(table, read, problem, writer)


def _dirty_update_example(versions: ListVersions, aborted_position: int, committed_position: int) -> AnomalyExample:
    table = versions.table
    aborted_append = int(versions.writer[aborted_position])
    committed_append = int(versions.writer[committed_position])
    committed_txn = int(table.txn[committed_append])
    message = (
        f"a transaction of process {table.operations[committed_txn].process} "
        f"appended {table.format_written_value(committed_append)} to key {table.format_key_of(aborted_append)} "
        f"behind {table.format_written_value(aborted_append)}, whose transaction had failed"
    )
    return AnomalyExample((int(table.txn[aborted_append]), committed_txn), message)


def _report_intermediate_reads(findings: Findings, versions: ListVersions, is_final: Ints) -> None:
    """Reports intermediate reads (G1b), which see only a part of another transaction's appends to a list.

    For example, a transaction appends 1 and then 2, and another transaction reads [1].
    """
    table = findings.table
    reads = versions.consistent_reads()
    reads = reads[table.length[reads] > 0]
    last_appends = versions.writer[versions.end_positions(reads) - 1]
    is_intermediate = (is_final[last_appends] == 0) & (table.txn[last_appends] != table.txn[reads])
    describe = partial(_intermediate_read_example, table)
    examples = map(describe, reads[is_intermediate].tolist(), last_appends[is_intermediate].tolist())
    findings.add_anomalies("G1b", int(is_intermediate.sum()), examples)


def _intermediate_read_example(table: TransactionTable, read: int, append: int) -> AnomalyExample:
    writer = int(table.txn[append])
    problem = (
        f"but the transaction of process {table.operations[writer].process} "
        f"that appended {table.format_written_value(append)} appended more to that key"
    )
    return make_anomalous_read_example(table, read, problem, writer)


# ---- Building the dependency edges


def _next_committed_positions(findings: Findings, versions: ListVersions) -> Ints:
    """For each element in `versions.value`, returns the index of the first committed element at or after it.

    The index is `NEVER` if there is none. For example, the elements [aborted, committed, aborted] give [1, 1, NEVER].

    `versions.value` holds the lists of all keys back to back, so callers must check that the element found belongs to
    the same key.
    """
    is_committed = (versions.writer >= 0) & findings.committed[findings.table.txn[versions.writer]]
    positions = np.where(is_committed, np.arange(len(is_committed)), NEVER)
    return np.minimum.accumulate(positions[::-1])[::-1]


def _is_unread_append(findings: Findings, versions: ListVersions) -> npt.NDArray[np.bool_]:
    """Returns a mask of the micro-operations that are committed appends and that appear in no read."""
    table = findings.table
    mask: npt.NDArray[np.bool_] = (table.kind == WRITE) & (versions.position < 0) & findings.committed[table.txn]
    return mask


def _add_observed_edges(findings: Findings, versions: ListVersions) -> None:
    """Adds the ww, wr and rw edges that follow from the order of each list's elements.

    Skips the keys whose reads do not agree on one valid order.
    """
    table = findings.table
    edges = findings.edges
    next_committed = np.append(_next_committed_positions(findings, versions), NEVER)

    # A ww edge leads from each committed append to the next one.
    positions = np.flatnonzero(next_committed[:-1] == np.arange(len(versions.key)))
    positions = positions[versions.is_consistent[versions.key[positions]]]
    is_same_key = versions.key[positions][1:] == versions.key[positions][:-1]
    earlier = versions.writer[positions[:-1][is_same_key]]
    later = versions.writer[positions[1:][is_same_key]]
    edges.extend(table.txn[earlier], table.txn[later], numba_graph_loops.WW, later)

    # Add the wr edges. A read depends on the transaction that appended the last element in the read's result.
    reads = versions.consistent_reads()
    read_ends = versions.end_positions(reads)
    last_appends: Ints = np.full(len(reads), -1, np.int64)
    if len(versions.key):
        last_appends = np.where(table.length[reads] > 0, versions.writer[np.maximum(read_ends - 1, 0)], -1)
    _add_read_dependencies(findings, reads, last_appends)

    # Add an anti-dependency (rw) edge from each read to the first committed append that the read did not see.
    #
    # No edge is needed if the reader itself appended the last element that it read. Its transaction then already has a
    # write-write edge to the next append.
    overwrites = next_committed[read_ends]
    reads_own_append = (last_appends >= 0) & (table.txn[last_appends] == table.txn[reads])
    has_rw_edge = (overwrites < versions.first[table.key[reads] + 1]) & ~reads_own_append
    reads = reads[has_rw_edge]
    edges.extend(table.txn[reads], table.txn[versions.writer[overwrites[has_rw_edge]]], numba_graph_loops.RW, reads)


def _add_read_dependencies(findings: Findings, reads: Ints, last_appends: Ints) -> None:
    """Adds a write-read (wr) edge for each read. If T2 reads [1, 2] and T1 appended the 2, the edge is T1 -> T2.

    `last_appends[i]` is the append of the last element of `reads[i]`, or -1 if there is none. Uncommitted appends get
    no edge.
    """
    txn = findings.table.txn
    has_edge = (last_appends >= 0) & findings.committed[txn[last_appends]]
    findings.edges.extend(txn[last_appends[has_edge]], txn[reads[has_edge]], numba_graph_loops.WR, reads[has_edge])


def _add_edges_of_inconsistent_keys(findings: Findings, versions: ListVersions, suspect_reads: Ints) -> None:
    """Adds the write-read edges for the keys whose reads do not show one valid order of the elements.

    Write-write and read-write edges depend on that order, so they cannot be inferred for these keys.
    """
    table = findings.table
    reads = suspect_reads[table.length[suspect_reads] > 0]
    last_elements = table.elements[table.start[reads] + table.length[reads] - 1]
    _add_read_dependencies(findings, reads, versions.look_up_appends(table.key[reads], last_elements))


def _add_unread_append_edges(findings: Findings, versions: ListVersions) -> None:
    """Adds the dependency edges for the appends whose elements no read returned.

    For example, the longest read of a key is [1, 2], and 3 and 4 were appended but never read. Then 3 and 4 both come
    after the append of 2 (ww edges), and after every read of [1, 2] (rw edges).

    Adya defines an rw edge only to the first missed append, but nobody knows whether 3 or 4 was first. Adding both
    edges creates no false cycle, because the read really does precede both appends.
    """
    table = findings.table
    appends = np.flatnonzero(_is_unread_append(findings, versions) & versions.is_consistent[table.key])
    if not len(appends):
        return
    has_unread_append = np.zeros(len(table.keys), bool)
    has_unread_append[table.key[appends]] = True
    is_longest_read = (table.kind == READ) & has_unread_append[table.key]
    is_longest_read &= table.length == np.diff(versions.first)[table.key]
    readers_by_key = _group_by_key(table, np.flatnonzero(is_longest_read))
    next_committed = _next_committed_positions(findings, versions)
    for key, appenders in _group_by_key(table, appends).items():
        last_writer = -1
        for position in reversed(range(int(versions.first[key]), int(versions.first[key + 1]))):
            if next_committed[position] == position:
                last_writer = int(table.txn[versions.writer[position]])
                findings.edges.add_all_pairs([(last_writer, appenders[0][1])], appenders, numba_graph_loops.WW)
                break
        readers = [(txn, read) for txn, read in readers_by_key.get(key, ()) if txn != last_writer]
        findings.edges.add_all_pairs(readers, appenders, numba_graph_loops.RW)


def _group_by_key(table: TransactionTable, mops: Ints) -> dict[int, list[tuple[int, int]]]:
    """Groups micro-operations by key. Each is listed as (transaction index, micro-operation index)."""
    groups: dict[int, list[tuple[int, int]]] = {}
    for key, txn, mop in zip(table.key[mops].tolist(), table.txn[mops].tolist(), mops.tolist(), strict=True):
        groups.setdefault(key, []).append((txn, mop))
    return groups


def _add_assumed_edges(findings: Findings, versions: ListVersions, assumed_order: VersionOrder) -> list[WriteOrder]:
    """Adds write-write edges between appends that were never read, in the order given by `assumed_order`.

    No read shows the order of these appends, but an assumption about the store can. For example, if each key is
    linearizable, its appends take effect in real-time order.

    The reads may prove the assumption wrong: `assumed_order` may put 1 before 2, although a read returned [2, 1]. Such
    a key gets no edges, and is reported as the anomaly "cyclic-versions".

    Returns the pairs of writes that got an edge.
    """
    table = findings.table
    unread_appends: dict[tuple[int, int], int] = {}
    for mop in np.flatnonzero(_is_unread_append(findings, versions)).tolist():
        unread_appends[int(table.key[mop]), int(table.value[mop])] = mop
    cyclic_keys = report_cyclic_versions(findings, _merge_with_observed_order(versions, assumed_order, unread_appends))
    write_orders = []
    for key, successors in assumed_order.items():
        if key in cyclic_keys:
            continue
        for earlier_value, later_values in successors.items():
            for later_value in later_values:
                if (key, earlier_value) not in unread_appends or (key, later_value) not in unread_appends:
                    continue
                later_append = unread_appends[key, later_value]
                earlier_txn = int(table.txn[unread_appends[key, earlier_value]])
                later_txn = int(table.txn[later_append])
                if earlier_txn != later_txn:
                    write_orders.append(WriteOrder(key, earlier_txn, later_txn))
                    findings.edges.add(earlier_txn, later_txn, numba_graph_loops.WW, later_append)
    return write_orders


def _merge_with_observed_order(
    versions: ListVersions, assumed_order: VersionOrder, unread_appends: dict[tuple[int, int], int]
) -> VersionOrder:
    """Combines the assumed and the observed order of each list's elements, so that conflicts show up as cycles.

    `assumed_order` comes from revision numbers or real time. The observed order comes from reads: a read of [1, 2] puts
    1 before 2. The result covers only the keys in `assumed_order`.
    """
    merged: VersionOrder = {}
    for key, successors in assumed_order.items():
        merged[key] = {value: set(later_values) for value, later_values in successors.items()}
    last_value: dict[int, int] = {}
    for key, value in zip(versions.key.tolist(), versions.value.tolist(), strict=True):
        if key in assumed_order and versions.is_consistent[key]:
            if key in last_value:
                merged[key].setdefault(last_value[key], set()).add(value)
            last_value[key] = value
    for key, value in unread_appends:
        if key in last_value:
            merged[key].setdefault(last_value[key], set()).add(value)
    return merged


# ---- Preparing the input for the version order search


def _has_unordered_appends(findings: Findings, versions: ListVersions) -> bool:
    """Checks whether the order of some appends is unknown.

    That is the case if two transactions appended to the same key, and no read returned either element.
    """
    table = findings.table
    is_unread = _is_unread_append(findings, versions)
    key_txn_pairs = np.unique(table.key[is_unread].astype(np.int64) << 32 | table.txn[is_unread])
    return len(np.unique(key_txn_pairs >> 32)) < len(key_txn_pairs)


def _build_order_facts(
    findings: Findings, versions: ListVersions, is_final: Ints, assumed_orders: list[WriteOrder]
) -> OrderFacts:
    """Collects what the history proves about reads and writes, as input for the search for a valid order of writes.

    The reads already fix the order of most appends. The search only has to order the appends that were never read.
    """
    table = findings.table
    writes = set()
    write_orders = list(assumed_orders)
    last_writer: dict[int, int] = {}
    for key, append in zip(versions.key.tolist(), versions.writer.tolist(), strict=True):
        if not versions.is_consistent[key]:
            continue
        txn = int(table.txn[append])
        if findings.committed[txn]:
            if last_writer.get(key, txn) != txn:
                write_orders.append(WriteOrder(key, last_writer[key], txn))
            last_writer[key] = txn
            writes.add((key, txn))
    for append in np.flatnonzero(_is_unread_append(findings, versions)).tolist():
        key = int(table.key[append])
        txn = int(table.txn[append])
        if versions.is_consistent[key] and (key, txn) not in writes:
            writes.add((key, txn))
            if key in last_writer:
                write_orders.append(WriteOrder(key, last_writer[key], txn))
    reads = set()
    for read in versions.consistent_reads().tolist():
        key = int(table.key[read])
        reader = int(table.txn[read])
        size = int(table.length[read])
        if not size:
            reads.add(ExternalRead(reader, key, INITIAL))
            continue
        last_append = int(versions.writer[versions.first[key] + size - 1])
        writer = int(table.txn[last_append])
        if writer != reader and findings.committed[writer] and is_final[last_append]:
            reads.add(ExternalRead(reader, key, writer))
    return OrderFacts(table, sorted(reads), sorted(writes), write_orders)
