"""Tests of what databases show, and in which order: Cockroach's comments and sequential, TiDB's monotonic."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Any, ClassVar

import msgspec

from ..budget import BudgetMeter
from ..explain import phrases
from ..history import FAIL, OK, History, Op, freeze
from ..verdict import Verdict
from .base import is_integer
from .invariants import InvariantModel, KeyAnalysis, completed_reads, invalid_read
from .sets import GrowOnlySet, read_elements
from .transactions import RegisterTransactions


class Comments(InvariantModel, GrowOnlySet):
    """A table of rows: write one, read all; no row is visible without those acknowledged before its write began (Cockroach's comments).

    Reads may be old, unless the table has to be `linearizable`.
    """

    name, algorithm = "comments", "visible writes"
    functions = frozenset({"write", "read"})
    options = frozenset({"linearizable"})

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """A read must hold all that had returned when the last write began that it holds: then it has what any of them asks for."""
        writes = [op for op in operations if op.f == "write" and op.type != FAIL]
        first: dict[Hashable, Op] = {}  # of equal values the first write asks for least
        for op in writes:
            first.setdefault(freeze(op.value), op)
        done = sorted((op for op in writes if op.type == OK), key=lambda op: op.returned or 0)
        ends = [op.returned or 0 for op in done]
        for op in meter.iter_with_budget(completed_reads(operations)):
            held = set(read_elements(op))
            seen = held - self.init
            if strange := [item for item in read_elements(op) if item in seen and item not in first]:
                return invalid_read(
                    "unexpected", f"holds {phrases.format_value(strange[0])}, which no write brought", op
                )
            last = max((first[item] for item in seen), key=lambda write: write.invoked, default=None)
            if last is None:
                continue
            if last.invoked > (op.returned or 0):
                return invalid_read(
                    "unexpected", f"holds {phrases.format_value(last.value)}, whose write began only later", last, op
                )
            missing = next(
                (each for each in done[: bisect_left(ends, last.invoked)] if freeze(each.value) not in held), None
            )
            if missing is not None:
                what = f"holds {phrases.format_value(last.value)} and not {phrases.format_value(missing.value)}, although {phrases.describe_with_end(missing)} was acknowledged before {phrases.describe_with_start(last)}"
                return invalid_read("reversed", what, missing, last, op)
        return KeyAnalysis()


class Sequential(InvariantModel):
    """Write k inserts its rows one after the other; read k asks for them from the last to the first (Cockroach's sequential).

    Each row is a transaction of its own. Who sees a row must find those that were inserted before it, which are read later. A read
    answers with [k, rows], nil for a row that is not there, or with the rows alone.
    """

    name, algorithm = "sequential", "rows in order"
    functions = frozenset({"write", "read"})
    fixed_init_reason = "no row is there at the start"

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Looks for a row that is missing behind one that was there."""
        for op in meter.iter_with_budget(completed_reads(operations)):
            rows = rows_of(op)
            there = next((place for place, row in enumerate(rows or ()) if row is not None), None)
            if rows is not None and there is not None and None in rows[there:]:
                gone = rows.index(None, there)
                what = f"found {phrases.format_value(rows[there])}, and then not the row in place {gone + 1}, which had been inserted before it"
                return invalid_read("reversed", what, op)
        return KeyAnalysis()

    def suits(self, history: History) -> bool:
        """Reads answer with the key that was asked for and its rows."""
        for op in history:
            if op.f == "read" and op.type == OK:
                pair = op.result if isinstance(op.result, list | tuple) and len(op.result) == 2 else [None, None]
                return freeze(pair[0]) == freeze(op.value) and isinstance(pair[1], list | tuple)
        return False

    def refuses(self, op: Op) -> str:
        if op.f == "read" and op.type == OK and rows_of(op) is None:
            return f"a read must answer with [key, rows], this is {op.result!r}"
        return ""


def rows_of(op: Op) -> list[Any] | None:
    """The rows that a read found, the one inserted last first; None where the answer is none of this workload."""
    found = op.result
    if isinstance(found, list | tuple) and len(found) == 2 and isinstance(found[1], list | tuple):
        found = found[1]
    return list(found) if isinstance(found, list | tuple) else None


class Monotonic(RegisterTransactions):
    """Numbers by key: inc adds 1 to one of them, read asks for several; all see them grow in one order (TiDB's monotonic).

    An answer is a map of keys to numbers, of an inc the number that it left; an empty one says nothing.
    """

    name = "monotonic"
    functions = frozenset({"txn", "read"})
    aliases: ClassVar[Mapping[str, str]] = {"inc": "txn"}
    fixed_init_reason = "the least number that was seen of a key is taken for its first one"

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        """As transactions of registers, whose versions are ordered by the numbers: an inc reads one and writes the next."""
        return super().judge(History([*_transactions(history)]), meter)

    def refuses(self, op: Op) -> str:
        if op.type == OK and not (isinstance(op.result, Mapping) and all(map(is_integer, op.result.values()))):
            return f"the answer must be a map of keys to whole numbers, this is {op.result!r}"
        return ""


def _transactions(history: History) -> Iterator[Op]:
    """The operations as transactions, after unanswered ones that wrote what no answer shows as written."""
    answered = [op for op in history if op.type == OK]
    written = {(freeze(key), number) for op in answered if op.f == "txn" for key, number in op.result.items()}
    seen = {(freeze(key), number - (op.f == "txn")) for op in answered for key, number in op.result.items()}
    first: dict[Hashable, int] = {}
    for key, number in seen | written:
        first[key] = min(number, first.get(key, number))
    for place, (key, number) in enumerate(sorted(seen - written, key=repr), 1):
        if number != first[key]:
            steps: list[Any] = [["w", key, number, number]]
            yield Op(process=f"unknown {place}", f="txn", value=steps, invoked=-place, invoke_index=0)
    left = Counter[tuple[Hashable, int]]()
    for op in history:
        steps = []
        for key, number in (op.result if op.type == OK else {}).items():
            before = number - (op.f == "txn")
            steps.append(["r", key, None if before == first[freeze(key)] else before, before])
            if op.f == "txn":
                left[freeze(key), number] += 1
                times = left[freeze(key), number]  # a second inc that left the same number has lost the first one's
                steps.append(["w", key, number if times == 1 else [number, times], number])
        yield msgspec.structs.replace(op, f="txn", value=steps, result=steps if op.type == OK else None)
