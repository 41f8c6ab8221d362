"""Finds anomalies in which a transaction sees only part of what it should, such as fractured reads.

These anomalies separate the consistency models between read committed and snapshot isolation. Adya's kinds of cycles,
such as G-single, are too coarse to tell those models apart.

In the first four anomalies, a transaction T misses a write of another transaction, W:

| anomaly | T should have seen the write because ... | weakest model that forbids it |
|---|---|---|
| observed-transaction-vanishes | T read from W before the miss | monotonic atomic view |
| fractured-read | T read from W at any point | read atomic |
| G-monotonic | T read from W before the miss, directly or indirectly | monotonic view |
| causality-violation | T read from W at any point, directly or indirectly | causal consistency |

"Indirectly" means, for example, that T reads from a transaction that read from W.

Two more anomalies are found here:

- In a long fork, transactions disagree on the order of the commits. Prefix consistency forbids this.
- G-update is a cycle with at most one read-only transaction. Update serializability forbids this.

The checks never guess the order of writes, so every finding is certain. `consistency_models.py` cites the papers that
define the models.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any, NamedTuple

from ..budget import BudgetMeter
from . import consistency_models
from .cycles import CycleReport
from .inferred_dependencies import Anomaly, AnomalyExample, Findings, make_anomalous_read_example
from .transaction_table import COMMITTED, NIL, READ, WRITE, TransactionTable

_MAX_TRANSACTIONS_FOR_CLOSURE = 20_000
"""The maximum number of transactions for the checks that need the transitive closure of the reads-from relation.

The closure takes one bit for each pair of transactions, so these checks are skipped for a larger history.
"""


class _VisibilityRule(NamedTuple):
    anomaly: str
    is_transitive: bool
    counts_later_reads: bool


_RULES = (
    _VisibilityRule(consistency_models.OBSERVED_TXN_VANISHES, is_transitive=False, counts_later_reads=False),
    _VisibilityRule(consistency_models.FRACTURED_READ, is_transitive=False, counts_later_reads=True),
    _VisibilityRule(consistency_models.G_MONOTONIC, is_transitive=True, counts_later_reads=False),
    _VisibilityRule(consistency_models.CAUSALITY_VIOLATION, is_transitive=True, counts_later_reads=True),
)


class _ObservedRead(NamedTuple):
    """A read of a value that another transaction wrote. `source` is that transaction, or None for the initial value."""

    mop: int
    key: int
    source: int | None


def find_visibility_anomaly(
    findings: Findings, cycles: CycleReport, consistency_model: str, meter: BudgetMeter
) -> Anomaly | None:
    """Returns one anomaly that the consistency model forbids, or None if none is found.

    Raises `OutOfBudgetError` if the budget runs out.
    """
    if consistency_models.model_forbids_anomaly(consistency_model, consistency_models.G_UPDATE):
        example = _find_update_cycle(findings.table, cycles)
        if example:
            return Anomaly(consistency_models.G_UPDATE, 1, [example])
    graph = _ReadsFromGraph(findings, meter)
    for rule in _RULES:
        if consistency_models.model_forbids_anomaly(consistency_model, rule.anomaly):
            example = graph.find_missed_write(rule)
            if example:
                return Anomaly(rule.anomaly, 1, [example])
    if consistency_models.model_forbids_anomaly(consistency_model, consistency_models.LONG_FORK):
        example = graph.find_long_fork()
        if example:
            return Anomaly(consistency_models.LONG_FORK, 1, [example])
    return None


def _find_update_cycle(table: TransactionTable, cycles: CycleReport) -> AnomalyExample | None:
    for kind, cycle in cycles.shortest.items():
        txns = [step.source for step in cycle.steps]
        read_only = [txn for txn in txns if _is_read_only(table, txn)]
        if kind in consistency_models.CYCLE_KINDS and len(read_only) <= 1:
            message = f"{_describe_transactions(table, txns)} form a {kind} cycle, and at most one of them only reads"
            return AnomalyExample(tuple(txns), message)
    return None


def _is_read_only(table: TransactionTable, txn: int) -> bool:
    return WRITE not in table.kind[table.first_mop[txn] : table.first_mop[txn + 1]]


def _describe_transactions(table: TransactionTable, txns: Sequence[int]) -> str:
    return f"transactions of processes {', '.join(str(table.operations[txn].process) for txn in txns)}"


class _ReadsFromGraph:
    """Records which committed transaction wrote each version, and which versions each transaction read."""

    def __init__(self, findings: Findings, meter: BudgetMeter) -> None:
        self._table = table = findings.table
        self._meter = meter
        self._is_list_append = findings.is_list_append
        self._writer_by_version: dict[tuple[int, int], int] = {}
        self._writers_by_key: dict[int, set[int]] = {}
        self._reads_by_txn: dict[int, list[_ObservedRead]] = {}
        columns = (table.txn, table.kind, table.key, table.value)
        mops = list(zip(*(column.tolist() for column in columns), strict=True))
        for txn, kind, key, value in meter.iter_with_budget(mops):
            if kind == WRITE and findings.committed[txn]:
                self._writer_by_version[key, value] = txn
                self._writers_by_key.setdefault(key, set()).add(txn)
        versions = table.versions().tolist()
        written: set[tuple[int, int]] = set()
        for mop, (txn, kind, key, _) in meter.iter_with_budget(enumerate(mops)):
            if kind == WRITE:
                written.add((txn, key))
            elif kind == READ and table.status[txn] == COMMITTED and (txn, key) not in written:
                source = self._writer_by_version.get((key, versions[mop]))
                if versions[mop] == NIL or source not in {None, txn}:
                    self._reads_by_txn.setdefault(txn, []).append(_ObservedRead(mop, key, source))

    def _direct_sources(self, txn: int) -> set[int]:
        return {read.source for read in self._reads_by_txn.get(txn, ()) if read.source is not None}

    def _find_appenders(self, read: _ObservedRead) -> list[int]:
        """Returns the transactions whose elements a read of a list returned, in the order of the list."""
        txns = (
            self._writer_by_version.get((read.key, element)) for element in self._table.elements_of(read.mop).tolist()
        )
        return [txn for txn in txns if txn is not None]

    def find_missed_write(self, rule: _VisibilityRule) -> AnomalyExample | None:
        """Looks for a read that misses a write which it should have seen according to `rule`.

        For example, a fractured read sees a transaction's write of x but misses its write of y.
        """
        if rule.is_transitive and len(self._table.operations) > _MAX_TRANSACTIONS_FOR_CLOSURE:
            return None
        predecessors = {txn: self._direct_sources(txn) for txn in self._reads_by_txn}
        reasons: dict[tuple[int, int], _ObservedRead] = {}
        for read, writer in self._iter_required_writes(rule):
            if read.source is None or self._is_list_append:
                return self._missed_write_example(read, writer, rule)
            # Seeing another value than `writer`'s is legal only if that value is newer. So `writer` must precede
            # `read.source`, the transaction whose value was read. Collect all such requirements. If they form a cycle,
            # no order of the writes meets them all, and some read has missed a write.
            predecessors.setdefault(read.source, set()).add(writer)
            reasons.setdefault((writer, read.source), read)
        for writer, source in pairwise(_find_cycle(predecessors)):
            if (writer, source) in reasons:
                return self._missed_write_example(reasons[writer, source], writer, rule)
        return None

    def _iter_required_writes(self, rule: _VisibilityRule) -> Iterator[tuple[_ObservedRead, int]]:
        """Finds the reads that may have missed a write, and yields each as (read, writing transaction).

        `rule` says which writes a read must see. For example, T1 writes x = 1 and y = 1, and T2 reads y = 1 and x = 5.
        Having seen y = 1, T2 must also see x = 1 or a newer value. So this yields (T2's read of x, T1), and the caller
        checks whether 5 can be newer than 1.
        """
        ancestors = self._compute_ancestors() if rule.is_transitive else {}
        for txn, reads in self._meter.iter_with_budget(self._reads_by_txn.items()):
            for index, read in enumerate(reads):
                counted = reads
                if not rule.counts_later_reads:
                    counted = reads[:index]
                observed = {other.source for other in counted if other.source is not None}
                writers = self._writers_by_key.get(read.key, set())
                required = observed & writers
                if rule.is_transitive:
                    self._meter.spend(1 + len(writers) // 64)
                    past = 0
                    for source in observed:
                        past |= ancestors.get(source, 0)
                    if read.source is not None:
                        past &= ~ancestors.get(read.source, 0)
                    required |= {writer for writer in writers if past >> writer & 1}
                required -= {txn, read.source}
                if required and self._is_list_append:
                    required.difference_update(self._find_appenders(read))
                for writer in sorted(required):
                    yield read, writer

    def _compute_ancestors(self) -> dict[int, int]:
        """Returns, for each transaction, a bit set of the transactions that it read from, directly or not."""
        ancestors: dict[int, int] = {}
        # The topological sort would fail if transactions read from each other in a cycle.
        # But such a cycle is the anomaly G1c, which would have been reported before this point.
        for txn in TopologicalSorter({txn: self._direct_sources(txn) for txn in self._reads_by_txn}).static_order():
            ancestors[txn] = 0
            for source in self._direct_sources(txn):
                ancestors[txn] |= ancestors[source] | 1 << source
        return ancestors

    def _missed_write_example(self, read: _ObservedRead, writer: int, rule: _VisibilityRule) -> AnomalyExample:
        process = self._table.operations[writer].process
        evidence = "seen one of its writes"
        if rule.is_transitive:
            evidence = "seen its effects"
        if not rule.counts_later_reads:
            evidence = f"already {evidence}"
        problem = f"which misses the write of a transaction of process {process}, although it had {evidence}"
        return make_anomalous_read_example(self._table, read.mop, problem, writer)

    def find_long_fork(self) -> AnomalyExample | None:
        """Looks for a long fork: transactions whose snapshots disagree on the order of the commits.

        For example, one reader sees a write of x but not a write of y, and another reader sees the opposite.

        To find this, a graph puts each snapshot after the commits that it sees, and before the commits that it misses.
        A long fork is a cycle in that graph.
        """
        # The values are lists, not sets, so that the reported cycle does not depend on hash order.
        predecessors: dict[Hashable, list[Hashable]] = {}

        # The graph has three kinds of nodes:
        # - A transaction's index stands for its commit.
        # - ("snapshot", txn) is the moment at which the transaction `txn` takes its snapshot.
        # - ("replaced", key, writer) is the moment at which the value that `writer` wrote to `key` is overwritten.
        def add_edge(earlier: Hashable, later: Hashable) -> None:
            predecessors.setdefault(later, []).append(earlier)

        longest: dict[int, _ObservedRead] = {}
        for txn, reads in self._meter.iter_with_budget(self._reads_by_txn.items()):
            add_edge(("snapshot", txn), txn)
            for read in reads:
                if read.source is not None:
                    add_edge(read.source, ("snapshot", txn))
                replaced = ("replaced", read.key, read.source)
                add_edge(("snapshot", txn), replaced)
                if txn in self._writers_by_key.get(read.key, ()):
                    add_edge(replaced, txn)
                if self._is_list_append:
                    candidates = (longest.get(read.key, read), read)
                    longest[read.key] = max(candidates, key=lambda other: int(self._table.length[other.mop]))
        for key, writers in self._writers_by_key.items():
            order = []
            if key in longest:
                order = list(dict.fromkeys(self._find_appenders(longest[key])))
            for writer in writers:
                add_edge(("replaced", key, None), writer)
            overwrites = list(pairwise(order))
            if order:
                overwrites += [(order[-1], unread_writer) for unread_writer in writers.difference(order)]
            for earlier, later in overwrites:
                add_edge(earlier, ("replaced", key, earlier))
                add_edge(("replaced", key, earlier), later)
        nodes = _find_cycle(predecessors)
        if not nodes:
            return None
        txns = _transactions_of_nodes(nodes)
        message = (
            f"no order of the commits has the snapshots of {_describe_transactions(self._table, txns)} as prefixes"
        )
        return AnomalyExample(tuple(txns), message)


def _transactions_of_nodes(nodes: list[Any]) -> list[int]:
    """Converts nodes of the graph in `find_long_fork` to transaction indices, without duplicates."""
    txns = []
    for node in nodes:
        if isinstance(node, int):
            txns.append(node)
        elif node[0] == "snapshot":
            txns.append(node[1])
    return list(dict.fromkeys(txns))


def _find_cycle(predecessors: Mapping[Any, Iterable[Any]]) -> list[Any]:
    """Returns a cycle in which each node precedes the next and the last equals the first, or an empty list."""
    try:
        TopologicalSorter(predecessors).prepare()
    except CycleError as error:
        return list(error.args[1])
    return []
