"""Decides consistency models for small transactional histories by trying every version order.

This module follows the definitions directly, and shares only the history types with the checker. Sources: Adya, "Weak
Consistency" (1999); Cerone & Gotsman, "Analysing Snapshot Isolation" (PODC 2016).
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeAlias

from splitbrain.checker.history import INFO, OK, History, Op

Relation: TypeAlias = set[tuple[int, int]]
"""A set of edges between transactions."""
CycleRule: TypeAlias = tuple[str, str]
"""A kind of cycle, and the edges that it may use besides the dependencies: "" (none), "session" or "time"."""
Mop: TypeAlias = tuple[str, str, Any]

INITIAL = -1
"""The fictitious transaction that wrote the initial version of every key."""

MODELS: dict[str, tuple[CycleRule, frozenset[str]]] = {
    "read-uncommitted": (("G0", ""), frozenset()),
    "read-committed": (("G1c", ""), frozenset({"G1"})),
    "cursor-stability": (("G1c", ""), frozenset({"G1", "lost-update"})),
    "consistent-view": (("G-single", ""), frozenset({"G1"})),
    "forward-consistent-view": (("G-single", ""), frozenset({"G1"})),
    "parallel-snapshot-isolation": (("G-single", ""), frozenset({"G1", "internal"})),
    "snapshot-isolation": (("G-nonadjacent", ""), frozenset({"G1", "internal"})),
    "repeatable-read": (("G2-item", ""), frozenset({"G1"})),
    "serializable": (("G2-item", ""), frozenset({"G1", "internal"})),
    "strong-session-read-uncommitted": (("G0", "session"), frozenset()),
    "strong-session-read-committed": (("G1c", "session"), frozenset({"G1"})),
    "strong-session-snapshot-isolation": (("G-nonadjacent", "session"), frozenset({"G1", "internal"})),
    "strong-session-serializable": (("G2-item", "session"), frozenset({"G1", "internal"})),
    "strong-read-uncommitted": (("G0", "time"), frozenset()),
    "strong-read-committed": (("G1c", "time"), frozenset({"G1"})),
    "strong-snapshot-isolation": (("G-nonadjacent", "time"), frozenset({"G1", "internal"})),
    "strict-serializable": (("G2-item", "time"), frozenset({"G1", "internal"})),
}
"""For each model, the mildest cycle that it forbids, and the other anomalies that it forbids.

"G1" stands for a read of an aborted version, of an intermediate version, or of the transaction's own later write.
"""


class Observations(NamedTuple):
    """The facts that hold under every version order."""

    reads: set[tuple[int, str, int]]  # (reader, key, writer)
    writers: dict[str, list[int]]
    anomalies: set[str]


def check_all_models(history: History) -> dict[str, bool]:
    """Decides each model. A model holds if some set of committed transactions and some version order satisfy it."""
    ops = list(history.operations)
    holds = dict.fromkeys(MODELS, False)
    for committed in _iter_committed_sets(ops):
        observations = _observe_history(ops, committed)
        if observations.anomalies & {"garbage", "missed-own-write"}:
            return holds
        is_avoidable: dict[CycleRule, bool] = dict.fromkeys({rule for rule, _ in MODELS.values()}, False)
        extra_edges = {"": set(), "session": _session_edges(ops, committed), "time": _realtime_edges(ops, committed)}
        for order in _iter_version_orders(ops, observations):
            ww, wr, rw = _derive_dependencies(observations, order)
            for (kind, extra), was_avoided in is_avoidable.items():
                if not was_avoided:
                    is_avoidable[kind, extra] = not has_cycle(kind, ww, wr, rw, extra_edges[extra], len(ops))
            if all(is_avoidable.values()):
                break
        for model, (rule, forbidden_anomalies) in MODELS.items():
            holds[model] |= is_avoidable[rule] and not forbidden_anomalies & observations.anomalies
    return holds


def _iter_committed_sets(ops: Sequence[Op]) -> Iterator[set[int]]:
    """Yields each possible set of committed transactions. An indeterminate one committed for certain if it was read."""
    observed = set()
    for op in ops:
        for function, key, value in _mops_of(op):
            if function == "r" and isinstance(value, list):
                observed |= {(key, element) for element in value}
            elif function == "r":
                observed.add((key, value))
    certain = set()
    optional = []
    for txn, op in enumerate(ops):
        if op.type == OK or (op.type == INFO and any((key, value) in observed for _, key, value in _mops_of(op))):
            certain.add(txn)
        elif op.type == INFO:
            optional.append(txn)
    for count in range(len(optional) + 1):
        for subset in itertools.combinations(optional, count):
            yield certain | set(subset)


def _mops_of(op: Op) -> list[Mop]:
    """Returns a transaction's micro-operations, without the reads that have no result."""
    if op.type == OK:
        return [tuple(mop) for mop in op.result]
    return [tuple(mop) for mop in op.value if mop[0] != "r"]


def _version_of(value: Any) -> Any:
    """Returns the value that identifies the version that was read. For a list, that is its last element."""
    if not isinstance(value, list):
        return value
    return next(reversed(value), None)


def _observe_history(ops: Sequence[Op], committed: set[int]) -> Observations:
    writes: dict[tuple[str, Any], tuple[int, int]] = {}  # Maps (key, value) to (txn, index within the txn).
    final_value: dict[tuple[int, str], Any] = {}
    # Committed transactions come last, so that they win if a value was written twice.
    for txn in sorted(range(len(ops)), key=lambda txn: txn in committed):
        for index, (function, key, value) in enumerate(_mops_of(ops[txn])):
            if function != "r":
                writes[key, value] = txn, index
                final_value[txn, key] = value
    reads = set()
    anomalies = set()
    for txn in committed:
        for index, (function, key, value) in enumerate(_mops_of(ops[txn])):
            if function != "r":
                continue
            if isinstance(value, list):
                if any((key, element) not in writes for element in value):
                    anomalies.add("garbage")
                elif any(writes[key, element][0] not in committed for element in value):
                    anomalies.add("G1")
            version = _version_of(value)
            if version is None:
                reads.add((txn, key, INITIAL))
                continue
            if (key, version) not in writes:
                anomalies.add("garbage")
                continue
            writer, write_index = writes[key, version]
            if writer == txn:
                if write_index > index:
                    anomalies.add("G1")
            elif writer not in committed or final_value[writer, key] != version:
                anomalies.add("G1")
            else:
                reads.add((txn, key, writer))
        if not _is_internally_consistent(_mops_of(ops[txn])):
            anomalies.add("internal")
        if _misses_own_write(_mops_of(ops[txn])):
            anomalies.add("missed-own-write")
    if _has_lost_update(ops, committed):
        anomalies.add("lost-update")
    writers: dict[str, list[int]] = {}
    for txn, key in final_value:
        if txn in committed:
            writers.setdefault(key, []).append(txn)
    return Observations(reads, writers, anomalies)


def _misses_own_write(mops: Sequence[Mop]) -> bool:
    """Checks each read against the transaction's earlier writes alone."""
    return any(
        not _is_internally_consistent([*(mop for mop in mops[:index] if mop[0] != "r"), mops[index]])
        for index in range(len(mops))
    )


def _is_internally_consistent(mops: Sequence[Mop]) -> bool:
    """Checks that each read agrees with the transaction's earlier reads and writes."""
    last_value: dict[str, Any] = {}
    appended_since_read: dict[str, list[Any]] = {}
    for function, key, value in mops:
        if function == "w":
            last_value[key] = value
        elif function == "append":
            appended_since_read.setdefault(key, []).append(value)
        else:
            appended = appended_since_read.pop(key, [])
            if appended and value[-len(appended) :] != appended:
                return False
            if key in last_value:
                expected = last_value[key]
                if appended:
                    expected = expected + appended
                if value != expected:
                    return False
            last_value[key] = value
    return True


def _has_lost_update(ops: Sequence[Op], committed: set[int]) -> bool:
    """Checks whether two acknowledged transactions read the same version of a key and then wrote that key."""
    updated_versions = set()
    for txn in committed:
        version_read: dict[str, Any] = {}
        written_keys = set()
        for function, key, value in _mops_of(ops[txn]):
            if function == "r":
                version_read[key] = _version_of(value)
            elif key not in written_keys:
                written_keys.add(key)
                if key in version_read and ops[txn].type == OK:
                    if (key, version_read[key]) in updated_versions:
                        return True
                    updated_versions.add((key, version_read[key]))
    return False


def _iter_version_orders(ops: Sequence[Op], observations: Observations) -> Iterator[Mapping[str, tuple[int, ...]]]:
    """Yields every order of each key's writers. For lists, yields only the orders that agree with the reads."""
    orders_per_key = []
    for key, writers in observations.writers.items():
        orders_per_key.append([order for order in itertools.permutations(writers) if _matches_reads(ops, key, order)])
    for orders in itertools.product(*orders_per_key):
        yield dict(zip(observations.writers, orders, strict=True))


def _matches_reads(ops: Sequence[Op], key: str, order: tuple[int, ...]) -> bool:
    """Checks that each read of a list, without its aborted elements, is a prefix of the appends in this order."""
    mops = [mop for op in ops for mop in _mops_of(op) if mop[1] == key]
    reads = [value for function, _, value in mops if function == "r" and isinstance(value, list)]
    if not reads:
        return True
    appended = []
    for txn in order:
        appended += [value for function, mop_key, value in _mops_of(ops[txn]) if (function, mop_key) == ("append", key)]
    for read in reads:
        committed_elements = [element for element in read if element in appended]
        if committed_elements != appended[: len(committed_elements)]:
            return False
    return True


def _derive_dependencies(
    observations: Observations, order: Mapping[str, tuple[int, ...]]
) -> tuple[Relation, Relation, Relation]:
    ww: Relation = set()
    wr: Relation = set()
    rw: Relation = set()
    next_writer = {}
    for key, writers in order.items():
        for earlier, later in itertools.pairwise((INITIAL, *writers)):
            next_writer[key, earlier] = later
            if earlier != INITIAL:
                ww.add((earlier, later))
    for reader, key, writer in observations.reads:
        if writer != INITIAL:
            wr.add((writer, reader))
        if next_writer.get((key, writer), reader) != reader:
            rw.add((reader, next_writer[key, writer]))
    return ww, wr, rw


def _session_edges(ops: Sequence[Op], committed: set[int]) -> Relation:
    return {
        (earlier, later)
        for earlier, later in itertools.permutations(committed, 2)
        if ops[earlier].process == ops[later].process and ops[earlier].invoked < ops[later].invoked
    }


def _realtime_edges(ops: Sequence[Op], committed: set[int]) -> Relation:
    edges = set()
    for earlier, later in itertools.permutations(committed, 2):
        returned = ops[earlier].returned
        if returned is not None and returned < ops[later].invoked:
            edges.add((earlier, later))
    return edges


def has_cycle(kind: str, ww: Relation, wr: Relation, rw: Relation, extra_edges: Relation, txn_count: int) -> bool:
    """Checks whether there is a cycle of this kind or of a more severe one."""
    edges = ww | extra_edges
    if kind != "G0":
        edges |= wr
    if kind == "G2-item":
        edges |= rw
    elif kind == "G-nonadjacent":
        # An rw edge may only be taken directly after an edge of another kind.
        edges |= {(source, target) for source, middle in edges for reader, target in rw if reader == middle}
    reachable = _transitive_closure(edges, txn_count)
    if any(reachable[txn] >> txn & 1 for txn in range(txn_count)):
        return True
    return kind == "G-single" and any(reachable[writer] >> reader & 1 for reader, writer in rw)


def _transitive_closure(edges: Relation, txn_count: int) -> list[int]:
    """Returns the bit set of the transactions that each transaction reaches."""
    reachable = [0] * txn_count
    for source, target in edges:
        reachable[source] |= 1 << target
    for middle in range(txn_count):
        for txn in range(txn_count):
            if reachable[txn] >> middle & 1:
                reachable[txn] |= reachable[middle]
    return reachable
