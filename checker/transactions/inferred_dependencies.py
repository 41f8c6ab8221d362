"""Holds the results of dependency inference: the edges of the graph, and the anomalies that involve no cycle."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from .graph import EdgeList
from .transaction_table import COMMITTED, Ints, TransactionTable
from .version_order_constraints import OrderFacts

MAX_EXAMPLES = 8
"""All anomalies are counted, but only this many of each kind are described."""


class AnomalyExample(msgspec.Struct, frozen=True):
    """One occurrence of an anomaly: the transactions involved, and a description."""

    txns: tuple[int, ...]
    message: str


class Anomaly(msgspec.Struct):
    """A kind of anomaly, with the number of occurrences and the first few examples."""

    kind: str
    count: int = 0
    examples: list[AnomalyExample] = []


def make_anomalous_read_example(table: TransactionTable, read: int, problem: str, *other_txns: int) -> AnomalyExample:
    """Builds the report entry for an anomalous read: "a transaction ... read key K as V, `problem`".

    `other_txns` are the other transactions involved.
    """
    txn = int(table.txn[read])
    message = (
        f"a transaction of process {table.operations[txn].process} read key {table.format_key_of(read)} "
        f"as {table.format_read_result(read)}, {problem}"
    )
    return AnomalyExample((txn, *other_txns), message)


def make_lost_update_example(
    table: TransactionTable, writes: Sequence[int], read_result: str, action: str
) -> AnomalyExample:
    """Builds the report entry for a lost update: two transactions read the same version of a key, and both wrote it."""
    txns = tuple(int(table.txn[write]) for write in writes)
    processes = " and ".join(str(table.operations[txn].process) for txn in txns)
    key = table.format_key_of(writes[0])
    message = f"transactions of processes {processes} both read key {key} as {read_result}, and both {action}"
    return AnomalyExample(txns, message)


class Findings:
    """Holds the dependency edges and the anomalies that were inferred from a transaction history."""

    def __init__(self, table: TransactionTable) -> None:
        self.table = table
        self.edges = EdgeList(len(table.operations))
        self.anomalies: dict[str, Anomaly] = {}
        # True for each transaction that is known to have committed.
        # An indeterminate transaction starts as False, and becomes True if some read turns out to have seen its writes.
        self.committed: Ints = table.status == COMMITTED
        # Records the order of the appends in a list-append history. For other histories, this is None.
        #
        # Of two appends to the same list, the earlier one has the lower number. The numbers are not list indices,
        # because they do not restart at 0 for each list. An entry is -1 if the longest read of the list lacks the
        # appended element.
        self.append_position: Ints | None = None
        # Explains why dependencies cannot be inferred, for example because a value was written twice. Otherwise None.
        self.malformed_reason: str | None = None
        # A function that collects what is known about the reads and writes, as input for `version_order_search.py`. It
        # is None unless the order of some writes is unknown and could affect the verdict.
        self.build_order_facts: Callable[[], OrderFacts] | None = None

    @property
    def is_list_append(self) -> bool:
        return self.append_position is not None

    def report_duplicate_write(self, first_write: int, second_write: int, participle: str, noun: str) -> None:
        """Marks the history as malformed because one value was written to a key twice.

        `participle` and `noun` are words for the message, such as "appended" and "append".
        """
        table = self.table
        first_process = table.operations[int(table.txn[first_write])].process
        second_process = table.operations[int(table.txn[second_write])].process
        self.malformed_reason = (
            f"malformed workload: {table.format_written_value(first_write)} was {participle} "
            f"to key {table.format_key_of(first_write)} twice, "
            f"by process {first_process} and by process {second_process}, so reads do not show which {noun} they saw"
        )

    def add_anomalies(self, kind: str, count: int, examples: Iterable[AnomalyExample]) -> None:
        """Records `count` anomalies of one kind. Only the first few `examples` are used, so it may be a generator."""
        if not count:
            return
        anomaly = self.anomalies.setdefault(kind, Anomaly(kind))
        anomaly.count += count
        for example in examples:
            if len(anomaly.examples) >= MAX_EXAMPLES:
                break
            anomaly.examples.append(example)

    def add_bad_read(self, kind: str, read: int, problem: str, *other_txns: int) -> None:
        """Records an anomaly of type `kind` for a read that returned a wrong value. `problem` says what is wrong."""
        self.add_anomalies(kind, 1, [make_anomalous_read_example(self.table, read, problem, *other_txns)])
