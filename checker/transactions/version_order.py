"""Derives the order in which each key's values were written, from assumptions about the store.

There are two sources:

- If the store reports a revision number with each value, the values are ordered by revision.
- If each key is linearizable on its own, its values follow real time. For example, T1 reads x = 1 and returns, and then
  T2 begins and reads x = 2. So 1 was written before 2.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby, pairwise
from operator import itemgetter
from typing import TypeAlias

from . import numba_graph_loops
from .graph import DependencyGraph, EdgeList
from .inferred_dependencies import AnomalyExample, Findings
from .transaction_table import NEVER, NIL, WRITE, TransactionTable

Version: TypeAlias = tuple[int, int]
"""One version of a key, as the pair (key, value). Both are encoded as integers."""
VersionOrder: TypeAlias = dict[int, dict[int, set[int]]]
"""A partial order of versions. `order[key][value]` is the set of values that are known to come after `value`."""

_MAX_VERSIONS_IN_MESSAGE = 4


def order_versions_by_revision_and_time(findings: Findings, *, linearizable_keys: bool) -> VersionOrder:
    """Orders each key's values by the store's revision numbers, and also by real time if `linearizable_keys` is set."""
    pairs = list(_order_by_revision(findings.table))
    if linearizable_keys:
        pairs += _order_by_real_time(findings)
    order: VersionOrder = {}
    for key, earlier, later in pairs:
        if earlier != later:
            order.setdefault(key, {}).setdefault(earlier, set()).add(later)
    return order


def _order_by_revision(table: TransactionTable) -> Iterator[tuple[int, int, int]]:
    """Orders each key's values by the revision numbers that the store reported for them.

    Yields (key, earlier value, later value) for each pair of neighbors in that order.
    """
    revisions_by_key: dict[int, list[tuple[int, int]]] = {}
    for (key, value), revision in table.revisions.items():
        revisions_by_key.setdefault(key, []).append((revision, value))
    for key, revisions in revisions_by_key.items():
        groups = []
        for _, group in groupby(sorted(revisions), key=itemgetter(0)):
            groups.append([value for _, value in group])
        for earlier_values, later_values in pairwise(groups):
            yield from ((key, earlier, later) for earlier in earlier_values for later in later_values)


def _order_by_real_time(findings: Findings) -> Iterator[tuple[int, int, int]]:
    """Derives the order of each key's values from real time, and yields it as (key, earlier value, later value).

    Suppose that T1 returned before T2 began, and both used the same key. Then the value that T1 last read or wrote
    comes before the value that T2 first read or wrote, unless they are the same value.

    Yielding all such pairs would take quadratic time. So the pair (T1, T2) is skipped if another transaction on that
    key ran entirely between them. The skipped pairs follow by transitivity.
    """
    table = findings.table
    committed = findings.committed
    first_version: dict[tuple[int, int], int] = {}
    last_version: dict[tuple[int, int], int] = {}
    for txn, key, version in zip(table.txn.tolist(), table.key.tolist(), table.versions().tolist(), strict=True):
        if committed[txn]:
            first_version.setdefault((key, txn), version)
            last_version[key, txn] = version
    events = []
    for key, txn in first_version:
        events.append((int(table.invoked[txn]), False, key, txn))
        returned = int(table.returned[txn])
        if returned < NEVER:
            events.append((returned, True, key, txn))
    # For each key, the completed transactions that a new transaction must be ordered after. If T1 completed before T2
    # began, T1 is dropped once T2 completes, because "after T2" implies "after T1". So the transactions in a set all
    # overlap in time, which keeps the set small.
    frontiers: dict[int, set[int]] = {}
    frontier_at_invocation: dict[tuple[int, int], set[int]] = {}
    for _, is_completion, key, txn in sorted(events):
        frontier = frontiers.setdefault(key, set())
        if is_completion:
            frontier -= frontier_at_invocation.pop((key, txn))
            frontier.add(txn)
        else:
            frontier_at_invocation[key, txn] = set(frontier)
            yield from ((key, last_version[key, earlier], first_version[key, txn]) for earlier in frontier)


def report_cyclic_versions(findings: Findings, order: VersionOrder) -> set[int]:
    """Reports an anomaly wherever `order` contradicts itself, as in "1 was written before 2, and 2 before 1".

    Returns the keys with such a cycle. Their order is meaningless, so no dependencies may be inferred from it.
    """
    cycles = _find_version_cycles(findings.table, order)
    # No value can come before a key's initial value. If `order` claims that one does, report the pair as a cycle.
    before_initial = []
    for key, successors in order.items():
        before_initial += [(key, value) for value, later_values in successors.items() if NIL in later_values]
    cycles += [[(key, value), (key, NIL)] for key, value in sorted(before_initial)]
    examples = (_cyclic_versions_example(findings.table, versions) for versions in cycles)
    findings.add_anomalies("cyclic-versions", len(cycles), examples)
    return {versions[0][0] for versions in cycles}


def _find_version_cycles(table: TransactionTable, order: VersionOrder) -> list[list[Version]]:
    """Finds the groups of values that `order` puts in a cycle, such as "1 before 2, and 2 before 1"."""
    nodes: dict[Version, int] = {}
    edges = EdgeList(0)
    for key, successors in order.items():
        for earlier, later_values in successors.items():
            source = nodes.setdefault((key, earlier), len(nodes))
            for later in later_values:
                edges.add(source, nodes.setdefault((key, later), len(nodes)), numba_graph_loops.WW, 0)
    edges.node_count = len(nodes)
    component, _ = DependencyGraph(table, edges).find_components(numba_graph_loops.WW)
    members: dict[int, list[Version]] = {}
    for version, node in nodes.items():
        members.setdefault(int(component[node]), []).append(version)
    return sorted(versions for versions in members.values() if len(versions) > 1)


def _cyclic_versions_example(table: TransactionTable, cycle: list[Version]) -> AnomalyExample:
    versions = cycle[:_MAX_VERSIONS_IN_MESSAGE]
    version_set = set(versions)
    mops = zip(table.txn.tolist(), table.kind.tolist(), table.key.tolist(), table.value.tolist(), strict=True)
    writers = {txn for txn, kind, key, value in mops if kind == WRITE and (key, value) in version_set}
    values = " and ".join(table.format_value(value) for _, value in versions)
    message = f"the versions {values} of key {table.format_key(versions[0][0])} would each have to precede the others"
    return AnomalyExample(tuple(sorted(writers)), message)
