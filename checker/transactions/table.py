"""Transactions as columns of numbers: the micro-operations of a whole history, flattened in one pass.

Nothing is judged here. A million transactions as Python lists can be walked once, not once for every question; what
infers and searches works on these arrays.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt

from ..budget import BudgetMeter
from ..columns import FAIL_CODE, INFO_CODE, OK_CODE
from ..history import FAIL, INFO, OK, ColumnarOperations, History, HistoryError, Op, freeze
from ..models.base import show
from ..models.micro_operations import APPENDS, READS, WRITES, response_mismatch_error
from ..values import short_repr

Ints: TypeAlias = npt.NDArray[np.signedinteger[Any]]
"""A column of whole numbers, as narrow as what it holds."""
READ, WRITE = 0, 1
"""Kinds of micro-operations: a write is an append of a list, or a write of a register."""
COMMITTED, UNKNOWN, ABORTED = 0, 1, 2
"""What is known of a transaction: it was acknowledged (ok), nobody knows (info), it was refused (fail)."""
NEVER = 1 << 62
"""The place of a completion that never came."""
NIL = -(1 << 63)
"""The code of the value nil."""
ABSENT = -1
_CHUNK = 1 << 20
_STATUS = {OK: COMMITTED, INFO: UNKNOWN, FAIL: ABORTED}
_STATUS_OF_CODE = [code for _, code in sorted({OK_CODE: COMMITTED, INFO_CODE: UNKNOWN, FAIL_CODE: ABORTED}.items())]


class TransactionTable:
    """The transactions of a history (rows as in `operations`) and their micro-operations, each as one column.

    `status`, `invoked`, `returned` (`NEVER` for all but acknowledged ones) and `process` (numbered as they come) have one entry a
    transaction; `owner`, `kind`, `key` and `value` have one entry a micro-operation, in the order of the history; those of transaction
    t are `first[t]` to `first[t + 1]`. In lists a read of n elements has `start` and `length` n in `elements`, in registers its
    answer is its `value`. Reads that were not answered are left out. Values are themselves where all are whole numbers
    of 64 bits, and places in `decoded` otherwise. `revisions` are those that the store gave, by key and version (`versions`).
    """

    def __init__(self, operations: Sequence[Op]) -> None:
        self.operations = operations
        self.keys: list[Hashable] = []
        self.decoded: list[Hashable] | None = None
        self.status: Ints = np.zeros(0, np.int64)
        self.invoked: Ints = np.zeros(0, np.int64)
        self.returned: Ints = np.zeros(0, np.int64)
        self.process: Ints = np.zeros(0, np.int64)
        self.first: Ints = np.zeros(1, np.int64)
        self.owner: Ints = np.zeros(0, np.int64)
        self.kind: Ints = np.zeros(0, np.int64)
        self.key: Ints = np.zeros(0, np.int64)
        self.value: Ints = np.zeros(0, np.int64)
        self.start: Ints = np.zeros(0, np.int64)
        self.length: Ints = np.zeros(0, np.int64)
        self.elements: Ints = np.zeros(0, np.int64)
        self.revisions: dict[tuple[int, int], int] = {}

    def steps(self, transaction: int, kind: int, key: int) -> list[int]:
        """The reads or the writes of a key by a transaction, as places of micro-operations."""
        mops = range(int(self.first[transaction]), int(self.first[transaction + 1]))
        return [mop for mop in mops if self.kind[mop] == kind and self.key[mop] == key]

    def versions(self) -> Ints:
        """The value that tells which version each micro-operation wrote or read: of a list the last element, `NIL` if it is empty."""
        if not len(self.length):
            return self.value
        last = np.append(self.elements, NIL)[np.where(self.length > 0, self.start + self.length - 1, -1)]
        return np.where(self.kind == WRITE, self.value, last)

    def show_value(self, code: int) -> str:
        if code == NIL:
            return "nil"
        return show(self.decoded[code]) if self.decoded is not None else str(code)

    def show_key(self, key: int) -> str:
        return show(self.keys[key])

    def show_list(self, codes: Iterable[int]) -> str:
        """A list in words; the middle of a long one is left out."""
        shown = [self.show_value(int(code)) for code in codes]
        if len(shown) > 12:
            shown = [*shown[:4], "...", *shown[-6:]]
        return "[" + " ".join(shown) + "]"

    def show_read(self, mop: int) -> str:
        if not len(self.length):
            return self.show_value(int(self.value[mop]))
        return self.show_list(self.elements_of(mop))

    def elements_of(self, mop: int) -> Ints:
        start = int(self.start[mop])
        return self.elements[start : start + int(self.length[mop])]


class _NotNumbersError(Exception):
    """Some value is no whole number of 64 bits."""


class _Numbers:
    """Values that are numbers stand for themselves. True is no number here, although Python takes it for 1."""

    decoded = None

    def codes(self, values: list[Any]) -> Ints:
        types = set(map(type, values))
        if not types <= {int, type(None)}:
            raise _NotNumbersError
        missing = values.count(None) if type(None) in types else 0
        try:
            codes = np.array([NIL if value is None else value for value in values] if missing else values, np.int64)
        except OverflowError:
            raise _NotNumbersError from None
        if np.count_nonzero(codes == NIL) != missing:  # a number, but the code of nil
            raise _NotNumbersError
        return codes


class _Interned:
    """Values of any kind, numbered as they come."""

    def __init__(self) -> None:
        self.decoded: list[Hashable] = []
        self._codes: dict[Hashable, int] = {}

    def codes(self, values: list[Any]) -> Ints:
        return np.fromiter((self._code(value) for value in values), np.int64, len(values))

    def _code(self, value: Any) -> int:
        if value is None:
            return NIL
        frozen = freeze(value)
        code = self._codes.setdefault(frozen, len(self.decoded))
        if code == len(self.decoded):
            self.decoded.append(frozen)
        return code


def _fill_head(table: TransactionTable) -> None:
    """Notes of each transaction as a whole what is known of it."""
    operations = table.operations
    if isinstance(operations, ColumnarOperations):
        columns = operations.columns
        table.status = np.array(_STATUS_OF_CODE, np.int64)[columns.type]
        table.invoked, table.returned, table.process = columns.invoked, columns.returned, columns.process
    else:
        numbers: dict[int | str, int] = {}
        table.status = np.array([_STATUS[op.type] for op in operations], np.int64)
        table.invoked = np.array([op.invoked for op in operations], np.int64)
        table.returned = np.array([NEVER if op.returned is None else op.returned for op in operations], np.int64)
        table.process = np.array([numbers.setdefault(op.process, len(numbers)) for op in operations], np.int64)
    table.process = _sessions(table.process, table.status)
    # An info completion says nothing about when the transaction took effect, and a failed one never did.
    table.returned = np.where(table.status == COMMITTED, table.returned, NEVER)


def _sessions(process: Ints, status: Ints) -> Ints:
    """Gives a process a new number after each indeterminate transaction, which may commit later than the next one."""
    order = np.argsort(process, kind="stable")
    is_same_process = process[order][1:] == process[order][:-1]
    follows_unknown = status[order][:-1] == UNKNOWN
    if not (is_same_process & follows_unknown).any():
        return process
    sessions = np.zeros(len(process), np.int64)
    sessions[order[1:]] = np.cumsum(~is_same_process | follows_unknown)
    return sessions


def _answers(operations: Sequence[Op]) -> Iterator[Any]:
    """Each transaction as it was answered, or asked where it was not; of columns nothing else is made.

    Raises `HistoryError` on an answer that contradicts what was asked.
    """
    if isinstance(operations, ColumnarOperations):
        columns = operations.columns
        answered = np.where(columns.type == OK_CODE, columns.result, columns.value).tolist()
        for row, (code, asked) in enumerate(zip(answered, columns.value.tolist(), strict=True)):
            answer = columns.values[code]
            problem = "" if asked == code else response_mismatch_error(columns.values[asked], answer)
            if problem:
                raise _refused(operations[row], problem)
            yield answer
    else:
        for op in operations:
            problem = response_mismatch_error(op.value, op.result) if op.type == OK else ""
            if problem:
                raise _refused(op, problem)
            yield op.result if op.type == OK else op.value


class _Column:
    """Values that come one after the other, coded in chunks, so that no long list of Python objects is held."""

    def __init__(self, coder: _Numbers | _Interned) -> None:
        self.values: list[Any] = []
        self._coder = coder
        self._done: list[Ints] = []

    def flush(self) -> None:
        self._done.append(self._coder.codes(self.values))
        self.values.clear()

    def array(self) -> Ints:
        self.flush()
        return np.concatenate(self._done)


def build_table(history: History, meter: BudgetMeter, *, of_lists: bool) -> TransactionTable:
    """The table of a history of appends to lists and reads of whole lists, or of writes and reads of registers.

    Raises `HistoryError` on what is none, `OutOfBudgetError`.
    """
    writes = APPENDS if of_lists else WRITES
    try:
        return _walked(TransactionTable(history.operations), _Numbers(), writes, meter)
    except _NotNumbersError:
        return _walked(TransactionTable(history.operations), _Interned(), writes, meter)


_Revision = tuple[int, Any, Any, int]
"""A transaction, and what it read or wrote at which revision: key, value, revision."""


def _steps(
    table: TransactionTable, row: int, asked: Any, known: frozenset[str], revisions: list[_Revision]
) -> Sequence[Any]:
    """The micro-operations of a transaction, without the revisions that some have behind them. Raises `HistoryError` on what is none."""
    if not isinstance(asked, list | tuple):
        problem = f"a transaction must be a list of micro-operations, this is {short_repr(asked)}"
        raise _refused(table.operations[row], problem)
    longer = False
    for each in asked:
        if isinstance(each, list | tuple) and len(each) == 4 and type(each[3]) is int:
            longer = True
            revisions.append((row, *each[1:]))
        elif not isinstance(each, list | tuple) or len(each) != 3:
            problem = f"a micro-operation must be [function, key, value], perhaps with a revision (a whole number) behind it, this is {short_repr(each)}"
            raise _refused(table.operations[row], problem)
        if not isinstance(each[0], str) or each[0] not in known:
            names = ", ".join(sorted(name for name in known if name[0] != ":"))
            problem = f"unknown micro-operation {short_repr(each[0])}, expected one of {names}"
            raise _refused(table.operations[row], problem)
    return [each[:3] for each in asked] if longer else asked


def _note_revisions(
    table: TransactionTable, numbers: dict[Hashable, int], coder: _Numbers | _Interned, revisions: list[_Revision]
) -> None:
    """Raises `HistoryError` if a version has two of them."""
    for row, key, value, revision in revisions:
        if len(table.length) and isinstance(value, list | tuple):
            value = value[-1] if value else None
        version = numbers[freeze(key)], int(coder.codes([value])[0])
        if version[1] != NIL and table.revisions.setdefault(version, revision) != revision:
            problem = f"value {short_repr(value)} of key {short_repr(key)} has the revisions {table.revisions[version]} and {revision}"
            raise _refused(table.operations[row], problem)


def _refused(op: Op, problem: str) -> HistoryError:
    return HistoryError(f"{op.f} of process {op.process}: {problem}", op.line)


def _walked(
    table: TransactionTable, coder: _Numbers | _Interned, writes: frozenset[str], meter: BudgetMeter
) -> TransactionTable:
    """The table, filled with what its operations say."""
    values, elements = _Column(coder), _Column(coder)
    counts, kinds, lengths = [], bytearray(), []
    keys: list[int] = []
    add, note = values.values.append, keys.append
    numbers: dict[Hashable, int] = {}
    known, of_lists = writes | READS, writes is APPENDS
    revisions: list[_Revision] = []
    _fill_head(table)
    certain = (table.status == COMMITTED).tolist()
    for row, (answered, asked) in enumerate(zip(certain, _answers(table.operations), strict=True)):
        before = len(kinds)
        for function, key, value in _steps(table, row, asked, known, revisions):
            if function in writes:
                if value is None and not of_lists:
                    problem = f"a write of nil to key {short_repr(key)}: it looks like the initial value"
                    raise _refused(table.operations[row], problem)
                kinds.append(WRITE)
                lengths.append(ABSENT)
            elif not answered:
                continue
            else:
                kinds.append(READ)
                if of_lists:
                    if value is None:
                        value = ()
                    elif not isinstance(value, list | tuple):
                        problem = f"a read of a list must give a list, this is {short_repr(value)}"
                        raise _refused(table.operations[row], problem)
                    lengths.append(len(value))
                    elements.values.extend(value)
                    value = None
            add(value)
            note(numbers.setdefault(key if type(key) is int else freeze(key), len(numbers)))
        counts.append(len(kinds) - before)
        meter.spend(1 + counts[-1])
        if len(elements.values) >= _CHUNK:
            elements.flush()
    if of_lists:
        table.length = np.array(lengths, np.int32)
        table.elements = elements.array()
        sizes = np.maximum(table.length, 0)
        table.start = np.cumsum(sizes, dtype=np.int64) - sizes
    table.first = np.concatenate([np.zeros(1, np.int64), np.cumsum(np.array(counts, np.int64))])
    table.owner = np.repeat(np.arange(len(counts), dtype=np.int32), np.diff(table.first))
    table.kind = np.frombuffer(kinds, np.int8)
    table.key = np.array(keys, np.int32)
    table.value = values.array()
    _note_revisions(table, numbers, coder, revisions)
    table.keys = list(numbers)
    table.decoded = coder.decoded
    return table
