"""Flattens the transactions of a history into numpy columns, in a single pass.

Handling a million transactions as Python objects is slow, so it is done only here. Dependency inference and cycle
search then work on the columns. This module validates the input but looks for no anomalies.

The whole package uses two of Elle's abbreviations. A `txn` is a transaction, identified by its index in the history. A
`mop` is a micro-operation (one read, write or append within a transaction), identified by its index in the table.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from itertools import chain, compress
from typing import Any, NamedTuple, TypeAlias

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
_TXNS_PER_CHUNK = 512
"""Transactions are decoded in chunks, so that no long list of Python objects stays in memory."""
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
    flattener = _Flattener(table, encoder, of_lists=of_lists)
    chunks = []
    for start in range(0, len(table.operations) or 1, _TXNS_PER_CHUNK):
        chunks.append(chunk := flattener.flatten(range(start, min(start + _TXNS_PER_CHUNK, len(table.operations)))))
        meter.spend(min(_TXNS_PER_CHUNK, len(table.operations) - start) + len(chunk.txn))
    table.txn, table.kind, table.key, table.value, table.length, table.elements = map(
        np.concatenate, zip(*chunks, strict=True)
    )
    sizes = np.maximum(table.length, 0)
    table.start = np.cumsum(sizes, dtype=np.int64) - sizes
    table.first_mop = np.searchsorted(table.txn, np.arange(len(table.operations) + 1))
    _store_revisions(table, flattener.key_codes, encoder, flattener.revisions)
    table.keys = list(flattener.key_codes)
    table.decoded = encoder.decoded
    return table


class _Chunk(NamedTuple):
    """A part of the columns of `TransactionTable`."""

    txn: Ints
    kind: Ints
    key: Ints
    value: Ints
    length: Ints
    elements: Ints


class _Flattener:
    """Handles each column of a chunk as a whole, which is several times as fast as a loop over its transactions."""

    def __init__(self, table: TransactionTable, encoder: _Encoder, *, of_lists: bool) -> None:
        self._table, self._encoder, self._of_lists = table, encoder, of_lists
        self._write_functions = APPENDS if of_lists else WRITES
        self._functions = self._write_functions | READS
        self.key_codes: dict[Hashable, int] = {}
        self.revisions: list[_ReportedRevision] = []

    def flatten(self, txns: range) -> _Chunk:
        requests, bodies = _decode_transactions(self._table, txns)
        fields = _split_plain_mops(bodies)
        if fields is None or not self._is_plainly_valid(requests, bodies, fields):
            bodies = [self._validate(*transaction) for transaction in zip(txns, requests, bodies, strict=True)]
            fields = _split_fields(list(chain.from_iterable(bodies)))
        txn = np.repeat(np.arange(txns.start, txns.stop, dtype=np.int32), list(map(len, bodies)))
        is_write = np.array(list(map(self._write_functions.__contains__, fields.functions)), np.bool_)
        is_kept = is_write | (self._table.status[txn] == COMMITTED)
        keys, values = (list(compress(column, is_kept.tolist())) for column in (fields.keys, fields.values))
        txn, is_write = txn[is_kept], is_write[is_kept]
        if not set(map(type, keys)) <= {int, str}:
            keys = list(map(freeze, keys))
        for key in dict.fromkeys(keys):
            self.key_codes.setdefault(key, len(self.key_codes))
        key_column = np.array(list(map(self.key_codes.__getitem__, keys)), np.int32)
        kind = np.where(is_write, WRITE, READ).astype(np.int8)
        if self._of_lists:
            return _Chunk(txn, kind, key_column, *self._encode_lists(txn, is_write, values))
        value = self._encoder.encode(values)
        for mop in np.flatnonzero(is_write & (value == NIL)):
            problem = f"a write of nil to key {short_repr(keys[mop])}: it looks like the initial value"
            raise _make_history_error(self._table.operations[int(txn[mop])], problem)
        return _Chunk(txn, kind, key_column, value, np.zeros(0, np.int32), np.zeros(0, np.int64))

    def _is_plainly_valid(self, requests: list[Any], bodies: list[Any], fields: _Fields) -> bool:
        """Returns True only if `_validate` would return each body as it is."""
        if set(map(type, fields.functions)) != {str} or not self._functions.issuperset(fields.functions):
            return False
        requested = _split_plain_mops(requests)
        if requested is None or list(map(len, requests)) != list(map(len, bodies)) or requested[:2] != fields[:2]:
            return False
        is_write = list(map(self._write_functions.__contains__, fields.functions))
        return list(compress(requested.values, is_write)) == list(compress(fields.values, is_write))

    def _validate(self, txn: int, request: Any, body: Any) -> Sequence[Any]:
        if request is not body and (problem := find_request_response_mismatch(request, body)):
            raise _make_history_error(self._table.operations[txn], problem)
        return _parse_micro_operations(self._table, txn, body, self._functions, self.revisions)

    def _encode_lists(self, txn: Ints, is_write: npt.NDArray[np.bool_], values: list[Any]) -> tuple[Ints, Ints, Ints]:
        """Returns the columns `value`, `length` and `elements`."""
        lists = [() if value is None else value for value in compress(values, (~is_write).tolist())]
        if not set(map(type, lists)) <= {list, tuple}:
            for reader, value in zip(txn[~is_write].tolist(), lists, strict=True):
                if not isinstance(value, list | tuple):
                    problem = f"a read of a list must give a list, this is {short_repr(value)}"
                    raise _make_history_error(self._table.operations[reader], problem)
        appended, lengths = np.full(len(txn), NIL, np.int64), np.full(len(txn), _NO_LENGTH, np.int32)
        appended[is_write] = self._encoder.encode(list(compress(values, is_write.tolist())))
        lengths[~is_write] = list(map(len, lists))
        return appended, lengths, self._encoder.encode(list(chain.from_iterable(lists)))


class _Fields(NamedTuple):
    functions: list[Any]
    keys: list[Any]
    values: list[Any]


def _split_fields(mops: list[Any]) -> _Fields:
    items = list(chain.from_iterable(mops))
    return _Fields(items[::3], items[1::3], items[2::3])


def _split_plain_mops(bodies: list[Any]) -> _Fields | None:
    """Returns None unless each body is a list of triples."""
    if not set(map(type, bodies)) <= {list, tuple}:
        return None
    mops = list(chain.from_iterable(bodies))
    return _split_fields(mops) if set(map(type, mops)) <= {list, tuple} and set(map(len, mops)) <= {3} else None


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


def _decode_transactions(table: TransactionTable, txns: range) -> tuple[list[Any], list[Any]]:
    """Returns each transaction's request and its body, which is the response if it committed, or else the request."""
    rows = slice(txns.start, txns.stop)
    if isinstance(table.operations, ColumnarOperations):
        # Reading the columns directly avoids creating an `Op` for each transaction.
        columns = table.operations.columns
        requests, results = (
            columns.values.decode_all(codes[rows].tolist()) for codes in (columns.value, columns.result)
        )
    else:
        requests, results = [op.value for op in table.operations[rows]], [op.result for op in table.operations[rows]]
    has_response = (table.status[rows] == COMMITTED).tolist()
    return requests, [
        result if is_ok else request for request, result, is_ok in zip(requests, results, has_response, strict=True)
    ]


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
