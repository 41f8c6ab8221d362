"""Long forks: two writes that two readers saw in opposite orders."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

from ..budget import BudgetMeter
from ..history import FAIL, OK, History, Op, freeze
from ..verdict import INVALID, UNKNOWN, VALID, Verdict
from .base import BuiltInModel, show
from .micro_operations import READS, WRITES, response_mismatch_error, transaction_format_error


class LongFork(BuiltInModel):
    """Keys that are written once, and reads of several keys in one transaction.

    A long fork is a pair of keys x and y, a read that saw x and not yet y, and one that saw y and not yet x: parallel snapshot
    isolation allows it, snapshot isolation forbids it (Sovran et al., SOSP 2011). The same can go round more than two keys. Real time is not asked about. What a transaction
    reads of a key that it wrote itself says nothing of its snapshot: [write x, read x, read y as nil] beside the same with x
    and y exchanged is write skew, which snapshot isolation allows.
    """

    name, functions, fixed_init_reason = "long-fork", frozenset({"read", "write", "txn"}), "every key begins as nil"

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        """Looks for an order of the writes: exact, since each key is nil until its only write, and that value ever after."""
        values: dict[Hashable, Hashable] = {}
        written: dict[Hashable, Op] = {}
        keys = set()  # of other ones the history may lack the writes
        for op in history:
            for function, *version in op.value or ():
                if function in WRITES:
                    keys.add(freeze(version[0]))
                if function in WRITES and (op.type != FAIL or freeze(version) not in written):
                    written[freeze(version)] = op
        saw: dict[tuple[Hashable, Hashable], Op] = {}
        verdict = Verdict(verdict=VALID, model=self.name, way="pairs of keys", operations=len(history))
        for op in history:
            if op.type != OK:
                continue
            read, strange = _snapshot(op)
            meter.spend(1 + len(read) * len(read))
            for key, value in read.items():
                if value is not None and values.setdefault(key, value) != value:
                    verdict.verdict = UNKNOWN
                    verdict.reason = f"malformed workload: key {show(key)} was read as {show(values[key])} and as {show(value)}, so it was written twice"
                    return verdict
                sender = written.get((key, value))
                what = f"Process {op.process} read key {show(key)} as {show(value)}, which"
                if sender is None and value is not None and key in keys:
                    return _refuted(verdict, "garbage-read", [op], [], f"{what} nobody wrote")
                if sender is not None and sender.type == FAIL:
                    what = f"{what} process {sender.process} had failed to write"
                    return _refuted(verdict, "G1a", [sender, op], [], what)
            if strange:
                what = f"A transaction of process {op.process} {strange}: its reads are of no one snapshot"
                return _refuted(verdict, "internal", [op], [], what)
            there = [key for key, value in read.items() if value is not None]
            missing = [key for key, value in read.items() if value is None]
            for one in there:
                for other in missing:
                    saw.setdefault((one, other), op)
        for (one, other), op in saw.items():
            second = saw.get((other, one))
            if second is not None:
                x, y = show(one), show(other)
                what = (
                    f"Process {op.process} saw the write of key {x} and not yet that of key {y}, process {second.process} saw that of key {y} and "
                    f"not yet that of key {x}: a long fork, which snapshot isolation forbids"
                )
                return _refuted(verdict, "long-fork", [op, second], ["parallel-snapshot-isolation"], what)
        order: TopologicalSorter[Hashable] = TopologicalSorter()
        for one, other in saw:
            order.add(other, one)
        try:
            order.prepare()
        except CycleError as error:
            steps = list(pairwise(error.args[1]))
            found = ", ".join(
                f"process {saw[step].process} that of key {show(step[0])} and not yet that of key {show(step[1])}"
                for step in steps
            )
            what = f"No order of the writes explains what was seen: {found}. That is a long fork of several keys, which snapshot isolation forbids"
            return _refuted(verdict, "long-fork", [saw[step] for step in steps], ["parallel-snapshot-isolation"], what)
        return verdict

    def suits(self, history: History) -> bool:
        """Each transaction reads, or writes one key that no other one writes."""
        written = set()
        for op in history:
            writes = [freeze(key) for function, key, *_ in op.value or () if function in WRITES]
            if writes and (len(op.value) > 1 or writes[0] in written):
                return False
            written.update(writes)
        return bool(written)

    def refuses(self, op: Op) -> str:
        if op.type != OK:
            return transaction_format_error(op.value, READS | WRITES, "r or w")
        return transaction_format_error(op.result, READS | WRITES, "r or w") or response_mismatch_error(
            op.value, op.result
        )


def _snapshot(op: Op) -> tuple[dict[Hashable, Hashable], str]:
    """What a transaction read of others, and where it read a key otherwise than it had read or written it before (empty: nowhere)."""
    snapshot: dict[Hashable, Hashable] = {}
    own: dict[Hashable, Hashable] = {}
    for function, key, value in op.result:
        place, got = freeze(key), freeze(value)
        if function in WRITES:
            own[place] = got
            continue
        before = own[place] if place in own else snapshot.setdefault(place, got)
        if got != before:
            done = "written" if place in own else "read"
            return snapshot, f"read key {show(place)} as {show(got)} after it had {done} it as {show(before)}"
    return snapshot, ""


def _refuted(verdict: Verdict, kind: str, operations: Sequence[Op], may_hold: list[str], explanation: str) -> Verdict:
    verdict.verdict = INVALID
    verdict.core = [op.as_dict() for op in operations]
    verdict.anomalies = {kind: {"count": 1, "forbidden": True}}
    verdict.consistency = {"not": ["snapshot-isolation"], "may_hold": may_hold}
    verdict.explanation = explanation
    return verdict
