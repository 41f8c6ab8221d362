"""Builds the dependency graph of a history and stores it in compressed sparse row (CSR) form.

The three kinds of dependencies are Adya's. For an edge from transaction T1 to transaction T2:

- ww (write dependency): T2 overwrote a version that T1 wrote.
- wr (read dependency): T2 read a version that T1 wrote.
- rw (anti-dependency): T2 overwrote a version that T1 read.

In names, `mop` stands for micro-operation: a single read, write or append within a transaction (`txn`).
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from . import numba_graph_loops
from .jit import run_interpreted_or_compiled
from .transaction_table import NEVER, Ints, TransactionTable

MIN_PAIRS_FOR_AUXILIARY_NODES = 256
"""The number of pairs at which `EdgeList.add_all_pairs` switches from direct edges to shared intermediate nodes."""


class EdgeList:
    """Collects the edges of the dependency graph while they are being inferred.

    Each edge records the read or write that causes it. For a ww edge that is the later write, and for a wr or rw edge
    it is the read.
    """

    def __init__(self, node_count: int) -> None:
        self.node_count = node_count
        # The edges that `extend` added in bulk. Each batch is four arrays with one entry per edge: the source node, the
        # target node, the index of the read or write that causes the edge, and the kind of edge, such as ww.
        self._batches: list[tuple[Ints, ...]] = []
        # The edges that were not added in bulk. Each is a tuple of the source node, the target node, the kind of edge,
        # and the index of the read or write that causes the edge.
        self._edges: list[tuple[int, int, int, int]] = []

    def extend(self, source: Ints, target: Ints, kind: Ints | int, mop: Ints) -> None:
        """Adds a batch of edges, except for self-loops."""
        keep = source != target
        kinds = np.broadcast_to(np.asarray(kind, np.int8), keep.shape)
        columns = [column[keep].astype(np.int32) for column in (source, target, mop)]
        self._batches.append((*columns, kinds[keep]))

    def add(self, source: int, target: int, kind: int, mop: int) -> None:
        """Adds one edge, unless it is a self-loop."""
        if source != target:
            self._edges.append((source, target, kind, mop))

    def add_all_pairs(self, sources: Sequence[tuple[int, int]], targets: Sequence[tuple[int, int]], kind: int) -> None:
        """Adds a dependency from every transaction in `sources` to every transaction in `targets`.

        Each entry of the two lists is a pair: a transaction, and the index of the read or write that causes the
        dependency.

        With long lists, one edge per pair would make the graph too large. The dependencies are then routed through
        shared intermediate graph nodes, which are not transactions.
        """
        # One edge per target transaction is enough, so keep only the first entry of each transaction in `targets`.
        distinct_targets = list(dict(reversed(targets)).items())[::-1]
        if len(sources) * len(distinct_targets) >= MIN_PAIRS_FOR_AUXILIARY_NODES:
            self._connect_through_auxiliary_nodes(sources, distinct_targets, kind)
            return
        for source, source_mop in sources:
            for target, target_mop in distinct_targets:
                if kind == numba_graph_loops.WW:
                    self.add(source, target, kind, target_mop)
                else:
                    self.add(source, target, kind, source_mop)

    def _connect_through_auxiliary_nodes(
        self, sources: Sequence[tuple[int, int]], targets: Sequence[tuple[int, int]], kind: int
    ) -> None:
        """Adds a dependency from each transaction in `sources` to each one in `targets`, with only O(n) edges.

        To save edges, the dependencies pass through shared extra graph nodes, which are not transactions. A path
        through them counts as one dependency.

        A transaction that is in both lists must not reach itself, because that would be a false cycle. So a single
        shared node would not work. Instead, there is one node for each prefix of `targets`, and one for each suffix.
        For example, if the targets are A, B, C and D, then the source C points to the nodes for [A, B] and for [D].
        """
        size = len(targets)
        index_of_target = {target: index for index, (target, _) in enumerate(targets)}
        # Add one graph node for each prefix of `targets`. Node number `prefix + i` leads to all of `targets[:i]`, for i
        # from 1 to `size`. So one edge to that node replaces i separate edges.
        prefix = self.node_count - 1
        # To save edges, add one helper node for each tail of the list `targets`. These nodes are numbered from `suffix`
        # on, and the i-th one leads to all of `targets[i:]`. So one edge to the first of them reaches all targets.
        suffix = self.node_count + size
        self.node_count += 2 * size
        for index, (target, mop) in enumerate(targets):
            self._edges.append((prefix + index + 1, target, numba_graph_loops.AUXILIARY, mop))
            self._edges.append((suffix + index, target, numba_graph_loops.AUXILIARY, mop))
            if index:
                self._edges.append((prefix + index + 1, prefix + index, numba_graph_loops.AUXILIARY, mop))
                self._edges.append((suffix + index - 1, suffix + index, numba_graph_loops.AUXILIARY, mop))
        for source, mop in sources:
            index = index_of_target.get(source, -1)
            if index > 0:
                self._edges.append((source, prefix + index, kind, mop))
            if index + 1 < size:
                self._edges.append((source, suffix + index + 1, kind, mop))

    def take_columns(self) -> tuple[Ints, Ints, Ints, Ints]:
        """Returns all edges, sorted by source node, and empties the list.

        The result is four arrays: the source, the target, the kind of edge, and the read or write that causes it.
        """
        rows = np.array(self._edges, np.int32).reshape(-1, 4)
        self._edges.clear()
        self._batches.append((rows[:, 0], rows[:, 1], rows[:, 3], rows[:, 2].astype(np.int8)))
        source, target, mop, kind = map(np.concatenate, zip(*self._batches, strict=True))
        self._batches.clear()
        order = np.argsort(source, kind="stable")
        return source[order], target[order], kind[order], mop[order]


class CsrGraph:
    """A directed graph in compressed sparse row (CSR) form, which keeps the edges sorted by source node.

    The edges that leave node v are `range(first_edge[v], first_edge[v + 1])`. The first `txn_count` nodes are
    transactions. The rest are intermediate nodes on the paths between transactions.
    """

    def __init__(self, source: Ints, target: Ints, kind: Ints, node_count: int, txn_count: int) -> None:
        self.txn_count = txn_count
        self.node_count = node_count
        self.source = source
        self.target = target
        self.kind = kind
        self.first_edge = np.searchsorted(source, np.arange(node_count + 1))
        self._components_by_mask: dict[int, tuple[Ints, int]] = {}

    def find_components(self, mask: int) -> tuple[Ints, int]:
        """Finds the strongly connected components, using only the edge types in the bit mask `mask`.

        Returns the component of each node, and the number of components. They are numbered in reverse topological
        order.
        """
        if mask not in self._components_by_mask:
            component, *buffers = (np.full(self.node_count, -1, np.int32) for _ in range(6))
            columns = numba_graph_loops.GraphColumns(
                self.first_edge, self.target, self.kind, component, np.zeros(0, np.int64)
            )
            count = run_interpreted_or_compiled(
                numba_graph_loops.find_strongly_connected_components,
                columns,
                mask | numba_graph_loops.AUXILIARY,
                *buffers,
            )
            self._components_by_mask[mask] = component, count
        return self._components_by_mask[mask]

    def is_acyclic(self, mask: int) -> bool:
        """Returns whether the graph is acyclic when only the edge types in the bit mask `mask` are considered."""
        _, component_count = self.find_components(mask)
        return component_count == self.node_count

    def extract_subgraph(self, nodes: Ints) -> tuple[CsrGraph, Ints]:
        """Returns the subgraph induced by `nodes`, and the index in this graph of each of the subgraph's edges.

        `nodes` must be sorted. Node `nodes[i]` becomes node i of the subgraph.
        """
        new_number = np.full(self.node_count, -1, np.int32)
        new_number[nodes] = np.arange(len(nodes))
        degrees = self.first_edge[nodes + 1] - self.first_edge[nodes]
        edges = np.repeat(self.first_edge[nodes] - np.cumsum(degrees) + degrees, degrees)
        edges = edges + np.arange(int(degrees.sum()))
        edges = edges[new_number[self.target[edges]] >= 0]
        txn_count = int(np.searchsorted(nodes, self.txn_count))
        subgraph = CsrGraph(
            new_number[self.source[edges]], new_number[self.target[edges]], self.kind[edges], len(nodes), txn_count
        )
        return subgraph, edges


class DependencyGraph(CsrGraph):
    """The graph of dependencies between transactions.

    `mop[e]` is the index of the micro-operation (a single read or write) that causes edge e.
    """

    def __init__(self, table: TransactionTable, edges: EdgeList) -> None:
        source, target, kind, mop = edges.take_columns()
        super().__init__(source, target, kind, edges.node_count, len(table.operations))
        self.table = table
        self.mop = mop

    def with_process_edges(self, committed: Ints) -> DependencyGraph:
        """Returns a copy of the graph with an edge from each committed transaction to the next one of its process.

        Edges to the process's later transactions are unnecessary, because these can be reached along the chain.
        """
        table = self.table
        txns = np.flatnonzero(committed)
        txns = txns[np.lexsort((table.invoked[txns], table.process[txns]))]
        process = table.process[txns]
        is_same_process = process[1:] == process[:-1]
        earlier = txns[:-1][is_same_process]
        later = txns[1:][is_same_process]
        edges = EdgeList(self.node_count)
        edges.extend(self.source, self.target, self.kind, self.mop)
        edges.extend(earlier, later, numba_graph_loops.PROCESS, np.full(len(earlier), -1, np.int64))
        return DependencyGraph(table, edges)

    def completion_indices(self) -> Ints:
        """Returns the index of each transaction's completion event. Nodes that are not transactions get `NEVER`."""
        return np.concatenate([self.table.returned, np.full(self.node_count - self.txn_count, NEVER, np.int64)])
