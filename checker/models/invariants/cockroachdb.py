"""Checks three Jepsen workloads that test the order in which writes become visible.

They are the "comments" and "sequential" workloads for CockroachDB, and the "monotonic" workload for TiDB.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Any, ClassVar

import msgspec

from ...budget import BudgetMeter
from ...explain import text_formatting
from ...history import FAIL, OK, History, Op, freeze
from ...verdict import Verdict
from ..base import is_integer
from ..sets import GrowOnlySet, get_elements_returned_by_read
from ..transactions import RegisterTransactions
from .base import InvariantModel, KeyAnalysis, list_successful_reads, make_invalid_read_anomaly


class Comments(InvariantModel, GrowOnlySet):
    """CockroachDB's comments workload: write inserts a row, and read returns all rows. A read that sees a row must \
also see all rows that were acknowledged before that row's write began.

    Reads may be stale, unless `linearizable` is set.
    """

    name = "comments"
    algorithm = "visible writes"
    functions = frozenset({"write", "read"})
    options = frozenset({"linearizable"})

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Checks that rows become visible in real-time order.

        If row A was acknowledged before the write of row B began, a read that sees B must also see A.
        """
        writes = [op for op in operations if op.f == "write" and op.type != FAIL]
        # A read that sees row B must also see all rows that were acknowledged before B's write began. If B was written
        # several times, it is unknown which write the read saw. To avoid a false violation, assume the first write,
        # which requires the read to see the fewest other rows.
        first_writes: dict[Hashable, Op] = {}
        for op in writes:
            first_writes.setdefault(freeze(op.value), op)
        acknowledged = sorted((op for op in writes if op.type == OK), key=lambda op: op.returned or 0)
        completions = [op.returned or 0 for op in acknowledged]
        for read in meter.iter_with_budget(list_successful_reads(operations)):
            rows = set(get_elements_returned_by_read(read))
            new_rows = rows - self.init
            unwritten = [
                row for row in get_elements_returned_by_read(read) if row in new_rows and row not in first_writes
            ]
            if unwritten:
                error = f"holds {text_formatting.format_value(unwritten[0])}, which was never written"
                return make_invalid_read_anomaly("unexpected", error, read)
            if not new_rows:
                continue
            # A read that sees row B must also see all rows that were acknowledged before B's write began. It is enough
            # to check this for the B whose write began last, because that covers all other rows that the read saw.
            latest = max((first_writes[row] for row in new_rows), key=lambda write: write.invoked)
            if latest.invoked > (read.returned or 0):
                error = f"holds {text_formatting.format_value(latest.value)}, whose write began only later"
                return make_invalid_read_anomaly("unexpected", error, latest, read)
            for earlier in acknowledged[: bisect_left(completions, latest.invoked)]:
                if freeze(earlier.value) not in rows:
                    error = (
                        f"holds {text_formatting.format_value(latest.value)} and not "
                        f"{text_formatting.format_value(earlier.value)}, "
                        f"although {text_formatting.describe_op_with_completion_time(earlier)} was acknowledged "
                        f"before {text_formatting.describe_op_with_invocation_time(latest)}"
                    )
                    return make_invalid_read_anomaly("reversed", error, earlier, latest, read)
        return KeyAnalysis()


class Sequential(InvariantModel):
    """CockroachDB's sequential workload: write k inserts the rows of key k in order, and read k reads them in reverse \
order.

    For example, a write inserts the rows A, B and C, and a read looks for C, B and A. If the read finds B, it must also
    find A. Each row is accessed in a separate transaction.

    A read returns [key, rows] or just the rows, with nil for a missing row.
    """

    name = "sequential"
    algorithm = "rows in order"
    functions = frozenset({"write", "read"})
    fixed_init_reason = "the table starts empty"

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Looks for a read that found row B but then missed row A, although A was inserted before B."""
        for read in meter.iter_with_budget(list_successful_reads(operations)):
            rows = _parse_rows(read) or []
            first_present = next((index for index, row in enumerate(rows) if row is not None), None)
            if first_present is not None and None in rows[first_present:]:
                missing = rows.index(None, first_present)
                error = (
                    f"found {text_formatting.format_value(rows[first_present])}, and then not the row in place "
                    f"{missing + 1}, "
                    "which had been inserted before it"
                )
                return make_invalid_read_anomaly("reversed", error, read)
        return KeyAnalysis()

    def suits(self, history: History) -> bool:
        """Returns whether this model is a good guess for the history.

        Reads in this workload typically return [requested key, list of rows]. So the answer is yes if the first
        successful read has a result of that shape.
        """
        for op in history:
            if op.f == "read" and op.type == OK:
                return _is_key_and_rows(op.result) and freeze(op.result[0]) == freeze(op.value)
        return False

    def refuses(self, op: Op) -> str:
        if op.f == "read" and op.type == OK and _parse_rows(op) is None:
            return f"a read must return [key, rows], this is {op.result!r}"
        return ""


def _is_key_and_rows(result: Any) -> bool:
    return isinstance(result, list | tuple) and len(result) == 2 and isinstance(result[1], list | tuple)


def _parse_rows(read: Op) -> list[Any] | None:
    """Returns the rows of a read in reverse order of insertion, or None if its result is malformed."""
    if _is_key_and_rows(read.result):
        return list(read.result[1])
    if isinstance(read.result, list | tuple):
        return list(read.result)
    return None


class Monotonic(RegisterTransactions):
    """TiDB's monotonic workload: inc increments one key, and read returns several keys. All clients must see the \
increments in the same order.

    Both operations return a map of keys to numbers. For example, an inc that raises x to 3 returns {x: 3}. An empty map
    carries no information.
    """

    name = "monotonic"
    functions = frozenset({"txn", "read"})
    aliases: ClassVar[Mapping[str, str]] = {"inc": "txn"}
    fixed_init_reason = "each key is assumed to start at the lowest number observed for it"

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        """Checks the history as read/write transactions, in which an increment reads n and writes n + 1.

        A key's value only grows, so the values themselves show the order of the writes to that key.
        """
        return super().judge(History([*_to_register_transactions(history)]), meter)

    def refuses(self, op: Op) -> str:
        if op.type == OK and not (isinstance(op.result, Mapping) and all(map(is_integer, op.result.values()))):
            return f"the result must be a map of keys to integers, this is {op.result!r}"
        return ""


def _to_register_transactions(history: History) -> Iterator[Op]:
    """Converts the increments and reads of TiDB's monotonic workload to read/write transactions on registers."""
    written: set[tuple[Hashable, int]] = set()
    observed: set[tuple[Hashable, int]] = set()
    for op in history:
        if op.type != OK:
            continue
        for key, number in op.result.items():
            observed.add((freeze(key), _get_number_before_inc(op, number)))
            if op.f == "txn":
                written.add((freeze(key), number))
    initial: dict[Hashable, int] = {}
    for key, number in observed | written:
        initial[key] = min(number, initial.get(key, number))
    # A client may read a number that no successful increment returned, for example because the increment timed out. The
    # transaction checker needs a write for every value that was read, except the initial value. So invent a write with
    # an unknown outcome for each such number.
    for index, (key, number) in enumerate(sorted(observed - written, key=repr), 1):
        if number != initial[key]:
            write = ["w", key, number, number]
            yield Op(process=f"unknown {index}", f="txn", value=[write], invoked=-index, invoke_index=0)
    write_counts = Counter[tuple[Hashable, int]]()
    for op in history:
        if op.type == OK:
            mops = _to_micro_operations(op, initial, write_counts)
            yield msgspec.structs.replace(op, f="txn", value=mops, result=mops)
        else:
            yield msgspec.structs.replace(op, f="txn", value=[], result=None)


def _to_micro_operations(
    op: Op, initial: Mapping[Hashable, int], write_counts: Counter[tuple[Hashable, int]]
) -> list[list[Any]]:
    """Converts a successful read or increment to micro-operations of the form `[function, key, value, revision]`.

    Updates `write_counts`, which records how many increments wrote each number to each key.
    """
    mops: list[list[Any]] = []
    for key, number in op.result.items():
        before = _get_number_before_inc(op, number)
        if before == initial[freeze(key)]:
            mops.append(["r", key, None, before])
        else:
            mops.append(["r", key, before, before])
        if op.f != "txn":
            continue
        write_counts[freeze(key), number] += 1
        count = write_counts[freeze(key), number]
        if count == 1:
            mops.append(["w", key, number, number])
        else:
            # Two increments returned the same number, so an update was lost. The transaction checker can report this
            # only if all writes to a key have different values. So make the value unique: the second write of 7 becomes
            # [7, 2].
            mops.append(["w", key, [number, count], number])
    return mops


def _get_number_before_inc(op: Op, returned_number: int) -> int:
    """Returns the key's value before the operation. For an increment, that is the returned number minus 1."""
    if op.f == "txn":
        return returned_number - 1
    return returned_number
