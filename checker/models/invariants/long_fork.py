"""Detects long forks, in which two readers observe two writes in opposite orders."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise, product

from ...budget import BudgetMeter
from ...history import FAIL, OK, History, Op, freeze
from ...verdict import INVALID, UNKNOWN, VALID, Verdict
from ..base import BuiltInModel, format_frozen_value
from ..micro_operations import READS, WRITES, find_request_response_mismatch, find_transaction_format_error

_WriteOrder = dict[tuple[Hashable, Hashable], Op]
"""Maps (x, y) to the first transaction that saw the write to key x but not the write to key y.

That transaction proves that x was written before y.
"""


class LongFork(BuiltInModel):
    """Jepsen's long-fork workload: each key is written once, and transactions read several keys.

    A long fork is a pair of reads that disagree on the order of two writes. One read sees x but not y, and the other
    sees y but not x. Longer cycles over more keys count too. Snapshot isolation forbids this, but parallel snapshot
    isolation allows it (Sovran et al., SOSP 2011). Real-time order is not checked.
    """

    name = "long-fork"
    functions = frozenset({"read", "write", "txn"})
    fixed_init_reason = "every key begins as nil"

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        """Checks that all reads agree on one order of the writes.

        Each key is written only once, so a read shows exactly whether it came before the write (nil) or after it (the
        written value). The check therefore needs no approximation.
        """
        verdict = Verdict(verdict=VALID, model=self.name, way="pairs of keys", operations=len(history))
        writers, written_keys = _index_writes(history)
        observed_values: dict[Hashable, Hashable] = {}
        write_order: _WriteOrder = {}
        for op in history:
            if op.type != OK:
                continue
            # Leave out a transaction's reads of its own writes, which do not come from its snapshot. For example, A
            # writes x and B writes y, and each then reads both keys and sees only its own write. That is write skew and
            # not a long fork, and snapshot isolation allows it.
            snapshot, internal_error = _external_reads(op)
            meter.spend(1 + len(snapshot) * len(snapshot))
            for key, value in snapshot.items():
                writer = writers.get((key, value))
                # Report a read of a value that no operation wrote. Make an exception for a key that has no writes at
                # all, because the history may be incomplete and lack that key's write.
                if writer is None and value is not None and key in written_keys:
                    message = f"{_describe_read(op, key, value)}, which nobody wrote"
                    return _mark_invalid(verdict, "garbage-read", [op], message)
                if writer is not None and writer.type == FAIL:
                    message = f"{_describe_read(op, key, value)}, which process {writer.process} had failed to write"
                    return _mark_invalid(verdict, "G1a", [writer, op], message)
                if value is not None and observed_values.setdefault(key, value) != value:
                    verdict.verdict = UNKNOWN
                    verdict.reason = (
                        f"malformed workload: key {format_frozen_value(key)} was read as "
                        f"{format_frozen_value(observed_values[key])} "
                        f"and as {format_frozen_value(value)}, so it was written twice"
                    )
                    return verdict
            if internal_error is not None:
                message = f"A transaction of process {op.process} {internal_error}: its reads fit no single snapshot"
                return _mark_invalid(verdict, "internal", [op], message)
            present = [key for key, value in snapshot.items() if value is not None]
            missing = [key for key, value in snapshot.items() if value is None]
            for pair in product(present, missing):
                write_order.setdefault(pair, op)
        fork = _find_two_key_fork(write_order) or _find_longer_fork(write_order)
        if fork is not None:
            reads, message = fork
            return _mark_invalid(verdict, "long-fork", reads, message, may_hold=["parallel-snapshot-isolation"])
        return verdict

    def suits(self, history: History) -> bool:
        """Returns whether the history looks like the long-fork workload.

        Every transaction must be read-only or a single write, and no key may be written twice.
        """
        written_keys = set()
        for op in history:
            keys = [freeze(key) for function, key, *_ in op.value or () if function in WRITES]
            if keys and (len(op.value) > 1 or keys[0] in written_keys):
                return False
            written_keys.update(keys)
        return bool(written_keys)

    def refuses(self, op: Op) -> str:
        if op.type != OK:
            return find_transaction_format_error(op.value, READS | WRITES, "r or w")
        format_error = find_transaction_format_error(op.result, READS | WRITES, "r or w")
        return format_error or find_request_response_mismatch(op.value, op.result)


def _index_writes(history: History) -> tuple[Mapping[Hashable, Op], set[Hashable]]:
    """Returns a map from (key, value) to the operation that wrote it, and the set of all written keys.

    If several operations wrote the same value, one that did not fail is preferred.
    """
    writers: dict[Hashable, Op] = {}
    written_keys = set()
    for op in history:
        for function, *key_and_value in op.value or ():
            if function not in WRITES:
                continue
            written_keys.add(freeze(key_and_value[0]))
            version = freeze(key_and_value)
            if op.type != FAIL or version not in writers:
                writers[version] = op
    return writers, written_keys


def _external_reads(op: Op) -> tuple[dict[Hashable, Hashable], str | None]:
    """Returns the values that a transaction read from its snapshot, and its first internal inconsistency, if any.

    A read is internally inconsistent if it differs from the transaction's own earlier read or write of that key.
    """
    snapshot: dict[Hashable, Hashable] = {}
    writes: dict[Hashable, Hashable] = {}
    for function, raw_key, raw_value in op.result:
        key = freeze(raw_key)
        value = freeze(raw_value)
        if function in WRITES:
            writes[key] = value
            continue
        if key in writes:
            expected = writes[key]
            verb = "written"
        else:
            expected = snapshot.setdefault(key, value)
            verb = "read"
        if value != expected:
            return (
                snapshot,
                (
                    f"read key {format_frozen_value(key)} as {format_frozen_value(value)} after it had {verb} it as "
                    f"{format_frozen_value(expected)}"
                ),
            )
    return snapshot, None


def _describe_read(op: Op, key: Hashable, value: Hashable) -> str:
    return f"Process {op.process} read key {format_frozen_value(key)} as {format_frozen_value(value)}"


def _find_two_key_fork(write_order: _WriteOrder) -> tuple[list[Op], str] | None:
    """Looks for two reads that disagree on the order of two writes. Returns them with an explanation, or None."""
    for (x, y), read in write_order.items():
        opposite = write_order.get((y, x))
        if opposite is not None:
            message = (
                f"Process {read.process} saw the write of key {format_frozen_value(x)} and not yet that of key "
                f"{format_frozen_value(y)}, "
                f"process {opposite.process} saw that of key {format_frozen_value(y)} and not yet that of key "
                f"{format_frozen_value(x)}: "
                "a long fork, which snapshot isolation forbids"
            )
            return [read, opposite], message
    return None


def _find_longer_fork(write_order: _WriteOrder) -> tuple[list[Op], str] | None:
    """Looks for a long fork that involves more than two keys. Returns its reads and an explanation, or None.

    A read that sees the write to x but not the write to y shows that x was written first. The reads contradict each
    other if they form a cycle, such as x before y, y before z, and z before x.
    """
    sorter: TopologicalSorter[Hashable] = TopologicalSorter()
    for earlier, later in write_order:
        sorter.add(later, earlier)
    try:
        sorter.prepare()
    except CycleError as error:
        edges = list(pairwise(error.args[1]))
        observations = ", ".join(
            f"process {write_order[x, y].process} that of key {format_frozen_value(x)} and not yet that of key "
            f"{format_frozen_value(y)}"
            for x, y in edges
        )
        message = (
            f"No order of the writes explains what was seen: {observations}. "
            "That is a long fork of several keys, which snapshot isolation forbids"
        )
        return [write_order[edge] for edge in edges], message
    return None


def _mark_invalid(
    verdict: Verdict, kind: str, operations: Sequence[Op], explanation: str, may_hold: Sequence[str] = ()
) -> Verdict:
    verdict.verdict = INVALID
    verdict.core = [op.as_dict() for op in operations]
    verdict.anomalies = {kind: {"count": 1, "forbidden": True}}
    verdict.consistency = {"not": ["snapshot-isolation"], "may_hold": list(may_hold)}
    verdict.explanation = explanation
    return verdict
