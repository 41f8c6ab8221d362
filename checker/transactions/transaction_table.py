"""Flattens the transactions of a history into numpy columns, in a single pass.

Looping over a million transactions in Python is slow, so it is done only once, here. Dependency inference and cycle
search then work on the columns. This module validates the input but looks for no anomalies.

The whole package uses two of Elle's abbreviations. A `txn` is a transaction, identified by its index in the history. A
`mop` is a micro-operation (one read, write or append within a transaction), identified by its index in the table.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt

from ..budget import BudgetMeter
from ..history import FAIL, INFO, OK, ColumnarOperations, History, HistoryError, Op, freeze
from ..history_columns import FAIL_CODE, INFO_CODE, OK_CODE
from ..models.base import format_frozen_value
from ..models.micro_operations import APPENDS, READS, WRITES, find_request_response_mismatch
from ..value_interning import short_repr

Ints: TypeAlias = npt.NDArray[np.signedinteger[Any]]
"""A column of integers. Each column uses the narrowest type that fits its contents."""

# These are the kinds of micro-operations. An append to a list counts as a write.
READ = 0
WRITE = 1

# Outcomes of transactions, for the completion types ok, info and fail.
COMMITTED = 0
INDETERMINATE = 1
ABORTED = 2

NEVER = 1 << 62
"""The completion index of a transaction that did not complete. It is greater than every real index."""
NIL = -(1 << 63)
"""The integer that represents nil in the table's arrays of values."""

_NO_LENGTH = -1
_ELEMENTS_PER_CHUNK = 1 << 20
_STATUS_BY_TYPE = {OK: COMMITTED, INFO: INDETERMINATE, FAIL: ABORTED}
_STATUS_BY_TYPE_CODE = [
    status for _, status in sorted({OK_CODE: COMMITTED, INFO_CODE: INDETERMINATE, FAIL_CODE: ABORTED}.items())
]


class TransactionTable:
    """The transactions of a history and their micro-operations, stored column by column.

    Columns with one entry per transaction, in the order of `operations`:

    - `status`: `COMMITTED`, `INDETERMINATE` or `ABORTED`.
    - `invoked` and `returned`: event indices. `returned` is `NEVER` unless the transaction is `COMMITTED`.
    - `process`: a session number.
    - `first_mop`: the micro-operations of transaction t are `range(first_mop[t], first_mop[t + 1])`.

    Columns with one entry per micro-operation, in history order. Reads without a response are left out.

    - `txn`: the transaction that contains the micro-operation.
    - `kind`: `READ` or `WRITE`.
    - `key`: an index into `keys`.
    - `value`: the value that was written, or that a read of a register returned.
    - `start` and `length` (for lists only): a read returned `elements[start : start + length]`.

    If all values in the history are 64-bit integers, they are stored as they are. Otherwise each is stored as an index
    into `decoded`. `revisions` maps (key, version) to the revision number that the store reported; see `versions`.
    """

    def __init__(self, operations: Sequence[Op]) -> None:
        self.operations = operations
        self.keys: list[Hashable] = []
        self.decoded: list[Hashable] | None = None
        self.status: Ints = np.zeros(0, np.int64)
        self.invoked: Ints = np.zeros(0, np.int64)
        self.returned: Ints = np.zeros(0, np.int64)
        self.process: Ints = np.zeros(0, np.int64)
        self.first_mop: Ints = np.zeros(1, np.int64)
        self.txn: Ints = np.zeros(0, np.int64)
        self.kind: Ints = np.zeros(0, np.int64)
        self.key: Ints = np.zeros(0, np.int64)
        self.value: Ints = np.zeros(0, np.int64)
        self.start: Ints = np.zeros(0, np.int64)
        self.length: Ints = np.zeros(0, np.int64)
        self.elements: Ints = np.zeros(0, np.int64)
        self.revisions: dict[tuple[int, int], int] = {}

    def find_mops(self, txn: int, kind: int, key: int) -> list[int]:
        """Returns a transaction's reads or writes (depending on `kind`) of one key."""
        mops = range(int(self.first_mop[txn]), int(self.first_mop[txn + 1]))
        return [mop for mop in mops if self.kind[mop] == kind and self.key[mop] == key]

    def versions(self) -> Ints:
        """Returns the value that each micro-operation wrote or read.

        For a read of a list, this is the list's last element, or `NIL` if the list is empty. That element is enough to
        identify the version of the list.
        """
        if not len(self.length):
            return self.value
        last_element = np.append(self.elements, NIL)[np.where(self.length > 0, self.start + self.length - 1, -1)]
        return np.where(self.kind == WRITE, self.value, last_element)

    def list_own_writes_before(self, read: int) -> list[int]:
        """Returns the values that a read's transaction had written or appended to the same key, in order."""
        first = read
        while first > 0 and self.txn[first - 1] == self.txn[read]:
            first -= 1
        writes = (mop for mop in range(first, read) if self.kind[mop] == WRITE and self.key[mop] == self.key[read])
        return [int(self.value[write]) for write in writes]

    def elements_of(self, mop: int) -> Ints:
        """Returns the elements that a read of a list returned."""
        start = int(self.start[mop])
        return self.elements[start : start + int(self.length[mop])]

    def format_value(self, code: int) -> str:
        if code == NIL:
            return "nil"
        if self.decoded is None:
            return str(code)
        return format_frozen_value(self.decoded[code])

    def format_written_value(self, mop: int) -> str:
        return self.format_value(int(self.value[mop]))

    def format_key(self, key: int) -> str:
        return format_frozen_value(self.keys[key])

    def format_key_of(self, mop: int) -> str:
        return self.format_key(int(self.key[mop]))

    def format_list(self, codes: Iterable[int]) -> str:
        """Formats a list of values, and omits the middle of a long one."""
        items = [self.format_value(int(code)) for code in codes]
        if len(items) > 12:
            items = [*items[:4], "...", *items[-6:]]
        return "[" + " ".join(items) + "]"

    def format_read_result(self, mop: int) -> str:
        if not len(self.length):
            return self.format_value(int(self.value[mop]))
        return self.format_list(self.elements_of(mop))


class _NotAnIntegerError(Exception):
    """Raised when the history contains a value that is not a 64-bit integer."""


class _IntegerEncoder:
    """Encodes each integer as itself. Booleans do not count as integers, although Python treats True as 1."""

    decoded = None

    def encode(self, values: list[Any]) -> Ints:
        types = set(map(type, values))
        if not types <= {int, type(None)}:
            raise _NotAnIntegerError
        nil_count = 0
        if type(None) in types:
            nil_count = values.count(None)
            values = [NIL if value is None else value for value in values]
        try:
            codes = np.array(values, np.int64)
        except OverflowError:
            raise _NotAnIntegerError from None
        # This encoder reserves the integer NIL to represent None. So it cannot encode a history that contains that
        # integer as a real value.
        if np.count_nonzero(codes == NIL) != nil_count:
            raise _NotAnIntegerError
        return codes


class _InterningEncoder:
    """Encodes values of any type by numbering them in order of first appearance."""

    def __init__(self) -> None:
        self.decoded: list[Hashable] = []
        self._codes: dict[Hashable, int] = {}

    def encode(self, values: list[Any]) -> Ints:
        return np.fromiter((self._intern_value(value) for value in values), np.int64, len(values))

    def _intern_value(self, value: Any) -> int:
        if value is None:
            return NIL
        frozen = freeze(value)
        code = self._codes.setdefault(frozen, len(self.decoded))
        if code == len(self.decoded):
            self.decoded.append(frozen)
        return code


_Encoder: TypeAlias = _IntegerEncoder | _InterningEncoder

_ReportedRevision: TypeAlias = tuple[int, Any, Any, int]
"""A micro-operation that came with a revision number, as (txn, key, value, revision)."""


class _ColumnBuilder:
    """Collects values and encodes them in chunks, so that no long list of Python objects stays in memory."""

    def __init__(self, encoder: _Encoder) -> None:
        self.pending: list[Any] = []
        self._encoder = encoder
        self._chunks: list[Ints] = []

    def flush(self) -> None:
        self._chunks.append(self._encoder.encode(self.pending))
        self.pending.clear()

    def to_array(self) -> Ints:
        self.flush()
        return np.concatenate(self._chunks)


def build_transaction_table(history: History, meter: BudgetMeter, *, of_lists: bool) -> TransactionTable:
    """Builds the table of a list-append history if `of_lists` is true, and of an rw-register history otherwise.

    Raises `HistoryError` if an operation is not such a transaction, and `OutOfBudgetError` if the budget runs out.
    """
    try:
        return _flatten_history(history, _IntegerEncoder(), meter, of_lists=of_lists)
    except _NotAnIntegerError:
        return _flatten_history(history, _InterningEncoder(), meter, of_lists=of_lists)


def _flatten_history(history: History, encoder: _Encoder, meter: BudgetMeter, *, of_lists: bool) -> TransactionTable:
    table = TransactionTable(history.operations)
    _fill_transaction_columns(table)
    write_functions = APPENDS if of_lists else WRITES
    functions = write_functions | READS
    values = _ColumnBuilder(encoder)
    elements = _ColumnBuilder(encoder)
    kinds = bytearray()
    mop_counts: list[int] = []
    lengths: list[int] = []
    keys: list[int] = []
    key_codes: dict[Hashable, int] = {}
    revisions: list[_ReportedRevision] = []
    append_value = values.pending.append
    append_key = keys.append
    has_response = (table.status == COMMITTED).tolist()
    for txn, (reads_have_results, body) in enumerate(
        zip(has_response, _iter_micro_operation_lists(table.operations), strict=True)
    ):
        first_mop = len(kinds)
        for function, key, value in _parse_micro_operations(table, txn, body, functions, revisions):
            if function in write_functions:
                if value is None and not of_lists:
                    problem = f"a write of nil to key {short_repr(key)}: it looks like the initial value"
                    raise _make_history_error(table.operations[txn], problem)
                kinds.append(WRITE)
                lengths.append(_NO_LENGTH)
            elif not reads_have_results:
                continue
            else:
                kinds.append(READ)
                if of_lists:
                    if value is None:
                        value = ()
                    elif not isinstance(value, list | tuple):
                        problem = f"a read of a list must give a list, this is {short_repr(value)}"
                        raise _make_history_error(table.operations[txn], problem)
                    lengths.append(len(value))
                    elements.pending.extend(value)
                    value = None
            append_value(value)
            if type(key) is not int:
                key = freeze(key)
            append_key(key_codes.setdefault(key, len(key_codes)))
        mop_counts.append(len(kinds) - first_mop)
        meter.spend(1 + mop_counts[-1])
        if len(elements.pending) >= _ELEMENTS_PER_CHUNK:
            elements.flush()
    if of_lists:
        table.length = np.array(lengths, np.int32)
        table.elements = elements.to_array()
        sizes = np.maximum(table.length, 0)
        table.start = np.cumsum(sizes, dtype=np.int64) - sizes
    table.first_mop = np.concatenate([np.zeros(1, np.int64), np.cumsum(np.array(mop_counts, np.int64))])
    table.txn = np.repeat(np.arange(len(mop_counts), dtype=np.int32), np.diff(table.first_mop))
    table.kind = np.frombuffer(kinds, np.int8)
    table.key = np.array(keys, np.int32)
    table.value = values.to_array()
    _store_revisions(table, key_codes, encoder, revisions)
    table.keys = list(key_codes)
    table.decoded = encoder.decoded
    return table


def _fill_transaction_columns(table: TransactionTable) -> None:
    """Fills `status`, `invoked`, `returned` and `process`."""
    operations = table.operations
    if isinstance(operations, ColumnarOperations):
        columns = operations.columns
        table.status = np.array(_STATUS_BY_TYPE_CODE, np.int64)[columns.type]
        table.invoked = columns.invoked
        table.returned = columns.returned
        table.process = columns.process
    else:
        numbers: dict[int | str, int] = {}
        table.status = np.array([_STATUS_BY_TYPE[op.type] for op in operations], np.int64)
        table.invoked = np.array([op.invoked for op in operations], np.int64)
        table.returned = np.array([NEVER if op.returned is None else op.returned for op in operations], np.int64)
        table.process = np.array([numbers.setdefault(op.process, len(numbers)) for op in operations], np.int64)
    table.process = _split_into_sessions(table.process, table.status)
    # Only committed transactions keep their return time, which orders them before transactions that begin later. That
    # order does not hold for the others: an indeterminate transaction may take effect after its info event, and a
    # failed one never takes effect.
    table.returned = np.where(table.status == COMMITTED, table.returned, NEVER)


def _split_into_sessions(process: Ints, status: Ints) -> Ints:
    """Returns a session ID for each transaction. A process starts a new session after each indeterminate transaction.

    The reason is that an indeterminate transaction may commit after the next transaction of its process.
    """
    order = np.argsort(process, kind="stable")
    is_same_process = process[order][1:] == process[order][:-1]
    follows_indeterminate = status[order][:-1] == INDETERMINATE
    if not (is_same_process & follows_indeterminate).any():
        return process
    sessions = np.zeros(len(process), np.int64)
    sessions[order[1:]] = np.cumsum(~is_same_process | follows_indeterminate)
    return sessions


def _iter_micro_operation_lists(operations: Sequence[Op]) -> Iterator[Any]:
    """Yields each transaction's micro-operations: from the response if it committed, and otherwise from the request.

    Raises `HistoryError` if a response does not match its request.
    """
    if isinstance(operations, ColumnarOperations):
        # Reading the columns directly avoids creating an `Op` for each transaction.
        columns = operations.columns
        body_codes = np.where(columns.type == OK_CODE, columns.result, columns.value).tolist()
        for txn, (body_code, request_code) in enumerate(zip(body_codes, columns.value.tolist(), strict=True)):
            body = columns.values[body_code]
            if request_code != body_code:
                problem = find_request_response_mismatch(columns.values[request_code], body)
                if problem:
                    raise _make_history_error(operations[txn], problem)
            yield body
        return
    for op in operations:
        if op.type == OK:
            problem = find_request_response_mismatch(op.value, op.result)
            if problem:
                raise _make_history_error(op, problem)
            yield op.result
        else:
            yield op.value


def _parse_micro_operations(
    table: TransactionTable, txn: int, body: Any, functions: frozenset[str], revisions: list[_ReportedRevision]
) -> Sequence[Any]:
    """Validates a transaction and returns its micro-operations as (function, key, value).

    A micro-operation may have a revision number as a fourth item, which is moved to `revisions`. Raises `HistoryError`
    if the transaction is malformed.
    """
    if not isinstance(body, list | tuple):
        problem = f"a transaction must be a list of micro-operations, this is {short_repr(body)}"
        raise _make_history_error(table.operations[txn], problem)
    has_revisions = False
    for mop in body:
        if isinstance(mop, list | tuple) and len(mop) == 4 and type(mop[3]) is int:
            has_revisions = True
            revisions.append((txn, mop[1], mop[2], mop[3]))
        elif not isinstance(mop, list | tuple) or len(mop) != 3:
            problem = (
                "a micro-operation must be [function, key, value], perhaps with a revision (a whole number) after it, "
                f"this is {short_repr(mop)}"
            )
            raise _make_history_error(table.operations[txn], problem)
        if not isinstance(mop[0], str) or mop[0] not in functions:
            names = ", ".join(sorted(name for name in functions if name[0] != ":"))
            problem = f"unknown micro-operation {short_repr(mop[0])}, expected one of {names}"
            raise _make_history_error(table.operations[txn], problem)
    if has_revisions:
        return [mop[:3] for mop in body]
    return body


def _store_revisions(
    table: TransactionTable, key_codes: dict[Hashable, int], encoder: _Encoder, revisions: list[_ReportedRevision]
) -> None:
    """Records the revision number that a store such as etcd reported with each value, in `table.revisions`.

    Revisions reveal the order in which the values of a key were written. Raises `HistoryError` if one value of a key
    was reported with two different revisions.
    """
    for txn, key, value, revision in revisions:
        if len(table.length) and isinstance(value, list | tuple):
            value = value[-1] if value else None
        key_code = key_codes.get(freeze(key))
        # Skip a key that only uncommitted transactions have read, and that nobody has written. The table has no entry
        # for such a key, and there are no writes to put in order.
        if key_code is None:
            continue
        value_code = int(encoder.encode([value])[0])
        if value_code == NIL:
            continue
        first_revision = table.revisions.setdefault((key_code, value_code), revision)
        if first_revision != revision:
            problem = (
                f"value {short_repr(value)} of key {short_repr(key)} has the revisions {first_revision} and {revision}"
            )
            raise _make_history_error(table.operations[txn], problem)


def _make_history_error(op: Op, problem: str) -> HistoryError:
    return HistoryError(f"{op.f} of process {op.process}: {problem}", op.line)
