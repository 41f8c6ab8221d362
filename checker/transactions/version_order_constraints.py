"""Turns what is known about the order of a history's writes into constraints for one consistency model.

A history does not always reveal the order in which the values of a key were written. A consistency model holds if at
least one possible order of the writes creates no dependency cycle that the model forbids.

`OrderFacts` holds what the history proves. `OrderConstraints` turns those facts into a graph of transactions, with
edges that mean "must come before". Two searches try to order the transactions in that graph:

- `greedy_serial_order.py` is fast, but may miss a solution.
- `version_order_search.py` is exact, but can handle only a limited number of transactions.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable
from typing import NamedTuple

from .transaction_table import NEVER, TransactionTable

INITIAL = -1
"""The fictitious transaction that wrote the initial version of every key."""

# Three kinds of dependency cycles, from most to least severe. A consistency model that forbids one kind also forbids
# the more severe kinds. Whether a history has such a cycle depends on the order of its writes, so the checker searches
# for an order that avoids the forbidden kinds.
G_SINGLE = "G-single"
G_NONADJACENT = "G-nonadjacent"
G2_ITEM = "G2-item"

PROCESS_SUFFIX = "-process"
REALTIME_SUFFIX = "-realtime"


class ExternalRead(NamedTuple):
    """Records that the transaction `reader` read the value of `key` that the transaction `writer` wrote.

    `writer` is another transaction, or `INITIAL` for the initial value.
    """

    reader: int
    key: int
    writer: int


class WriteOrder(NamedTuple):
    """Records that the transaction `earlier` wrote `key` before the transaction `later` did."""

    key: int
    earlier: int
    later: int


class OrderFacts(NamedTuple):
    """Holds what the history proves about its transactions, as input for the search for a valid order of the writes.

    `reads` says which transaction read from which. `writes` has a (key, transaction) pair for each committed write.
    `write_orders` lists the pairs of writes whose order is already known.
    """

    table: TransactionTable
    reads: list[ExternalRead]
    writes: list[tuple[int, int]]
    write_orders: list[WriteOrder]

    def restrict_to(self, txns: Collection[int]) -> OrderFacts:
        """Returns a copy that keeps only the reads, writes and write orders among the transactions `txns`.

        Leaving out transactions only removes constraints. So if the writes in the copy have no valid order, the writes
        in the whole history have none either.
        """
        subset = set(txns)
        return OrderFacts(
            self.table,
            [
                read
                for read in self.reads
                if read.reader in subset and (read.writer in subset or read.writer == INITIAL)
            ],
            [(key, txn) for key, txn in self.writes if txn in subset],
            [order for order in self.write_orders if order.earlier in subset and order.later in subset],
        )

    def with_write_order(self, order: WriteOrder) -> OrderFacts:
        return self._replace(write_orders=[*self.write_orders, order])

    def transactions(self) -> list[int]:
        """Returns the transactions that read or write, in invocation order."""
        return sorted({read.reader for read in self.reads} | {txn for _, txn in self.writes})


class OrderConstraints:
    """Holds the constraints that a serial order of the transactions must satisfy, as a graph.

    Most nodes stand for a transaction. For snapshot isolation, each transaction has two nodes: its begin and its
    commit. One extra node writes the initial values. The remaining nodes only serve to express real-time order with
    fewer edges.

    - `edges` has a pair (a, b) for each node a that must precede node b.
    - `writers[key]` lists the nodes that write the key.
    - `readers[key][writer]` lists the nodes that read that writer's value. No other write of the key may come between
      the writer and these readers.
    - `time_hints[node]` is the event index at which the node probably ran.
    """

    def __init__(self, facts: OrderFacts, cycle_kind: str, suffix: str) -> None:
        table = facts.table
        txns = facts.transactions()
        # Snapshot isolation allows a dependency cycle if it has two anti-dependency (rw) edges in a row. The search
        # rejects every cycle in this graph, so the allowed cycles must be broken up.
        #
        # To do that, split each transaction into two nodes: a begin that does the reads, and a commit that does the
        # writes. An rw edge leads from a begin to a commit. All other dependencies lead from a commit to a begin. Now
        # T1 -rw-> T2 -rw-> T3 is no longer a path: the first edge ends at T2's commit, but the second starts at T2's
        # begin.
        #
        # Snapshot isolation holds if and only if these nodes have a serial order in which no two writers of a key
        # overlap. `_add_write_locks` rules out the overlaps.
        is_split = cycle_kind == G_NONADJACENT
        # Decide whether all transactions must fit into one serial order. They need not under models such as parallel
        # snapshot isolation, which allow cycles with several anti-dependency edges. There, two readers may see writes
        # in different orders. A reader must see a write only if a chain of dependencies leads from the write to the
        # reader.
        self.needs_serial_order = cycle_kind != G_SINGLE
        self._txns = txns
        self._nodes_per_txn = 2 if is_split else 1
        self._initial_node = self._nodes_per_txn * len(txns)
        self._begin_node = {txn: self._nodes_per_txn * index for index, txn in enumerate(txns)}
        self._commit_node = {txn: node + self._nodes_per_txn - 1 for txn, node in self._begin_node.items()}
        self._begin_node[INITIAL] = self._commit_node[INITIAL] = self._initial_node

        self.time_hints = [int(table.invoked[txn]) for txn in txns for _ in range(self._nodes_per_txn)]
        for txn in txns:
            if table.returned[txn] < NEVER:
                self.time_hints[self._commit_node[txn]] = int(table.returned[txn])
        self.time_hints.append(-1)

        self.edges = [(self._initial_node, self._begin_node[txn]) for txn in txns]
        self.edges += [
            (self._commit_node[order.earlier], self._begin_node[order.later]) for order in facts.write_orders
        ]
        if is_split:
            self.edges += [(self._begin_node[txn], self._commit_node[txn]) for txn in txns]
        if suffix == PROCESS_SUFFIX:
            self._add_process_edges(table)
        elif suffix == REALTIME_SUFFIX:
            self._add_realtime_edges(table)
            self._add_realtime_version_edges(facts)

        self.writers: list[list[int]] = []
        self.readers: list[dict[int, list[int]]] = []
        self._add_writers_and_readers(facts)
        if is_split:
            self._add_write_locks()

    def transactions_of(self, nodes: Iterable[int]) -> list[int]:
        """Returns the transactions that these graph nodes belong to, in the same order and without duplicates.

        Nodes that belong to no transaction are skipped.
        """
        indices = dict.fromkeys(node // self._nodes_per_txn for node in nodes)
        return [self._txns[index] for index in indices if index < len(self._txns)]

    def _add_writers_and_readers(self, facts: OrderFacts) -> None:
        key_indices: dict[int, int] = {}
        for key, txn in facts.writes:
            index = key_indices.setdefault(key, len(key_indices))
            if index == len(self.writers):
                self.writers.append([self._initial_node])
                self.readers.append({})
            self.writers[index].append(self._commit_node[txn])
        for read in facts.reads:
            if read.key in key_indices:
                readers = self.readers[key_indices[read.key]]
                readers.setdefault(self._commit_node[read.writer], []).append(self._begin_node[read.reader])

    def _add_write_locks(self) -> None:
        """Adds the rule of snapshot isolation that two transactions which write the same key must not overlap.

        The rule is expressed with ordinary reads and writes of one artificial key per real key. A transaction writes
        the artificial key when it begins, and must read its own value back when it commits. That fails exactly if
        another writer of the real key began in between.
        """
        for writers in self.writers.copy():
            commit_nodes = writers[1:]  # `writers[0]` is no real transaction: it stands for the key's initial value.
            self.writers.append([node - 1 for node in commit_nodes])
            self.readers.append({node - 1: [node] for node in commit_nodes})

    def _add_process_edges(self, table: TransactionTable) -> None:
        """Orders each transaction after the previous one of its process."""
        previous_txn: dict[int, int] = {}
        for txn in self._txns:
            process = int(table.process[txn])
            if process in previous_txn:
                self.edges.append((self._commit_node[previous_txn[process]], self._begin_node[txn]))
            previous_txn[process] = txn

    def _add_realtime_edges(self, table: TransactionTable) -> None:
        """Orders each transaction after all transactions that returned before it began.

        One edge per pair would make the graph too large. Instead, the graph gets a timeline: a chain with one extra
        node for each moment at which a transaction returned. A transaction then needs only one incoming edge, from the
        last such moment before it began.
        """
        completions = sorted((int(table.returned[txn]), txn) for txn in self._txns if table.returned[txn] < NEVER)
        chain_end = len(self.time_hints) - 1
        chain_length = 0
        for txn in self._txns:
            while chain_length < len(completions) and completions[chain_length][0] < table.invoked[txn]:
                chain_end += 1
                self.time_hints.append(-1)
                self.edges.append((self._commit_node[completions[chain_length][1]], chain_end))
                if chain_length:
                    self.edges.append((chain_end - 1, chain_end))
                chain_length += 1
            if chain_length:
                self.edges.append((chain_end, self._begin_node[txn]))

    def _add_realtime_version_edges(self, facts: OrderFacts) -> None:
        """Adds edges that order the values of each key by real time.

        For example, T1 reads x = 1 and returns, and then T2 begins and reads x = 2. So 1 was written before 2. The
        search for an order of the writes could deduce this by itself, but would need many steps.
        """
        for spans in _compute_access_spans(facts).values():
            versions = sorted(
                (first_return, writer) for writer, (first_return, _) in spans.items() if writer != INITIAL
            )
            # The goal is to order each writer after all transactions that certainly wrote the key earlier. One edge per
            # pair would make the graph too large. So the loop builds a chain of helper nodes, in which node `chain_base
            # + i` comes after the first i writers in `versions`. One edge from that node replaces i edges.
            chain_base = len(self.time_hints) - 1
            for index, (first_return, writer) in enumerate(versions):
                last_invocation = spans[writer][1]
                earlier_count = bisect_left(versions, (last_invocation, INITIAL))
                if index and earlier_count:
                    self.edges.append((chain_base + min(earlier_count, index), self._begin_node[writer]))
                # Add edges from the transactions that wrote before `writer`, but are listed after it in `versions`.
                # That list is sorted by return time, which can differ from the order of the writes. For example,
                # concurrent writes of 1 and 2 return in that order, but a later read sees 1. So 2 was written first.
                #
                # This loop is short: either there are few such transactions, or it finds a contradiction and stops.
                for _, other_writer in versions[index + 1 : earlier_count]:
                    self.edges.append((self._commit_node[other_writer], self._begin_node[writer]))
                    if spans[other_writer][1] > first_return:
                        # Real time requires each of these two writes to come before the other. So no valid order
                        # exists, and further constraints would change nothing.
                        break
                self.time_hints.append(-1)
                self.edges.append((self._commit_node[writer], chain_base + index + 1))
                if index:
                    self.edges.append((chain_base + index, chain_base + index + 1))


def _compute_access_spans(facts: OrderFacts) -> dict[int, dict[int, tuple[int, int]]]:
    """Computes when each value was in use, so that a key's values can be ordered by real time.

    Consider all transactions that read or wrote the value that `writer` stored in `key`. `result[key][writer]` holds
    two event indices:
    - The earliest return of these transactions. The value had been written by then.
    - The latest invocation of these transactions. The value had not been overwritten by then.
    """
    table = facts.table
    accesses = [(key, txn, txn) for key, txn in facts.writes]
    accesses += [(read.key, read.writer, read.reader) for read in facts.reads]
    spans_by_key: dict[int, dict[int, tuple[int, int]]] = {}
    for key, writer, txn in accesses:
        spans = spans_by_key.setdefault(key, {})
        first_return, last_invocation = spans.get(writer, (NEVER, -1))
        spans[writer] = min(first_return, int(table.returned[txn])), max(last_invocation, int(table.invoked[txn]))
    return spans_by_key
