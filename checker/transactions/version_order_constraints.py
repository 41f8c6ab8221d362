"""Turns what is known about the order of a history's writes into constraints for one consistency model.

A history does not always reveal the order in which the values of a key were written. A consistency model holds if at
least one possible order of the writes creates no dependency cycle that the model forbids.

`OrderFacts` holds what the history proves. `OrderConstraints` turns those facts into a graph of transactions, with
edges that mean "must come before". Two searches try to order the transactions in that graph:

- `serial_order_search.py` is fast, but finds only serial orders, and may give up.
- `version_order_search.py` decides every consistency model, but can handle only a limited number of transactions.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

import numpy as np

from .transaction_table import Ints, TransactionTable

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
    - `commits_by_return` lists the last node of each transaction, in the order of their returns.
    """

    def __init__(self, facts: OrderFacts, cycle_kind: str, suffix: str, max_lag: int | None = None) -> None:
        """With `max_lag`, a transaction also follows those that returned more than this many events before it began."""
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

        self.node_count = self._initial_node + 1
        by_return = np.array(txns, np.int64)[np.argsort(table.returned[txns], kind="stable")]
        self.commits_by_return = [self._commit_node[txn] for txn in by_return.tolist()]

        # Real-time edges come first: the search follows the first edge, and these lead straight to a wrong guess.
        self.edges: list[tuple[int, int]] = []
        if suffix == REALTIME_SUFFIX:
            max_lag = 0
        if max_lag is not None:
            self._add_realtime_edges(table.invoked[txns] - max_lag, table.returned[by_return])
        if suffix == PROCESS_SUFFIX:
            self._add_process_edges(table)
        self.edges += [(self._initial_node, self._begin_node[txn]) for txn in txns]
        self.edges += [
            (self._commit_node[order.earlier], self._begin_node[order.later]) for order in facts.write_orders
        ]
        if is_split:
            self.edges += [(self._begin_node[txn], self._commit_node[txn]) for txn in txns]

        self.writers: list[list[int]] = []
        self.readers: list[dict[int, list[int]]] = []
        self._add_writers_and_readers(facts)
        if is_split:
            self._add_write_locks()

    def transactions_of(self, nodes: Iterable[int]) -> set[int]:
        """Returns the transactions that these graph nodes belong to. Other nodes are skipped."""
        return {self._txns[node // self._nodes_per_txn] for node in nodes if node < self._initial_node}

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

    def _add_realtime_edges(self, invocations: Ints, sorted_returns: Ints) -> None:
        """Orders each transaction after all transactions that returned before it began.

        One edge per pair would make the graph too large. Instead, the graph gets a timeline: a chain with one extra
        node for each run of returns that no invocation interrupts. A transaction then needs only one incoming edge,
        from the last such run before it began.
        """
        chain_end = None
        linked_count = 0
        for txn, count in zip(self._txns, np.searchsorted(sorted_returns, invocations).tolist(), strict=True):
            if count > linked_count:
                if chain_end is not None:
                    self.edges.append((chain_end, self.node_count))
                chain_end = self.node_count
                self.node_count += 1
                for commit in self.commits_by_return[linked_count:count]:
                    self.edges.append((commit, chain_end))
                linked_count = count
            if chain_end is not None:
                self.edges.append((chain_end, self._begin_node[txn]))
