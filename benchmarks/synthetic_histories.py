"""Generates large histories of registers and list-append transactions, either valid or with a certain violation.

All clients are always busy, so the concurrency equals the number of clients. Times are drawn as whole arrays, and only
the state is updated in a Python loop. A million operations therefore take a second or two.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from splitbrain.checker.history import History
from splitbrain.checker.history_columns import NEVER, Columns
from splitbrain.checker.value_interning import NONE_CODE, ValueTable

READ, WRITE, CAS = 0, 1, 2
FUNCTIONS = ("read", "write", "cas")
OK, FAIL, INFO = 0, 1, 2
TYPES = ("ok", "fail", "info")
INITIAL = 0
"""Every register starts with this value."""
Column = NDArray[np.int64]


class RegisterOperations(NamedTuple):
    """The operations on one register as integer columns, in the order of their invocations.

    `a` is the value that a read returned, a write wrote or a cas expected, and `b` is the new value of a cas. `invoked`
    and `returned` are positions in the order of all events, including `info` events.
    """

    process: Column
    f: Column
    a: Column
    b: Column
    type: Column
    invoked: Column
    returned: Column
    invoke_time: Column
    return_time: Column


class Intervals(NamedTuple):
    """The times at which operations are invoked, take effect and return, in the order of their invocations."""

    client: Column
    invoke_time: Column
    effect_time: Column
    return_time: Column
    invoked: Column
    returned: Column


def draw_intervals(rng: np.random.Generator, operations: int, clients: int) -> Intervals:
    """Draws the timing: a client pauses up to 50 ticks, and its request and response take up to 1,000 ticks each."""
    per_client = -(-operations // clients)
    waits = rng.integers(1, 50, (clients, per_client))
    starts = rng.integers(1, 1000, (clients, per_client))
    ends = rng.integers(1, 1000, (clients, per_client))
    return_time = np.cumsum(waits + starts + ends, axis=1)
    effect_time = return_time - ends
    invoke_time = effect_time - starts
    order = np.argsort(invoke_time, axis=None, kind="stable")[:operations]
    client = np.repeat(np.arange(clients), per_client)[order]
    began, effective, ended = (times.ravel()[order] for times in (invoke_time, effect_time, return_time))
    # The intervals are closed, so an invocation comes before a completion that has the same time.
    events = np.lexsort((np.repeat([0, 1], operations), np.concatenate([began, ended])))
    positions = np.empty(2 * operations, np.int64)
    positions[events] = np.arange(2 * operations)
    return Intervals(client, began, effective, ended, positions[:operations], positions[operations:])


def assign_processes(client: Column, is_info: NDArray[np.bool_], clients: int) -> Column:
    """Returns each operation's process number. A client gets a new number after an indeterminate operation."""
    process = client.copy()
    for number in range(clients):
        indices = np.flatnonzero(client == number)
        info_count = np.cumsum(is_info[indices])
        process[indices[1:]] += clients * info_count[:-1]
    return process


def generate_registers(
    operations: int,
    clients: int,
    *,
    info_share: float = 0.0,
    cas: bool = False,
    values: int = 0,
    seed: int = 0,
) -> RegisterOperations:
    """Generates a valid history with 50 % reads. The rest are writes, or with `cas` 30 % cas and 20 % writes.

    `values` is the number of distinct values. If it is 0, each value is used once, and a cas expects the value that its
    client read last. `info_share` of the operations are indeterminate, and half of those take effect. A cas that finds
    another value fails.
    """
    rng = np.random.default_rng(seed)
    intervals = draw_intervals(rng, operations, clients)
    kind = rng.random(operations)
    f = np.where(kind < 0.5, READ, np.where((kind < 0.8) & cas, CAS, WRITE))
    new_values = np.cumsum(f != READ) if not values else rng.integers(1, values + 1, operations)
    expected = rng.integers(0, values + 1, operations) if values else None
    is_info = rng.random(operations) < info_share
    happens = ~is_info | (rng.random(operations) < 0.5)
    a, failed = _execute_register_operations(intervals, f, new_values, expected, happens)
    kinds = np.where(is_info, INFO, np.where(failed, FAIL, OK))
    a[(f == READ) & is_info] = -1
    return RegisterOperations(
        assign_processes(intervals.client, is_info, clients),
        f,
        a,
        np.where(f == CAS, new_values, 0),
        kinds,
        intervals.invoked,
        intervals.returned,
        intervals.invoke_time,
        intervals.return_time,
    )


def _execute_register_operations(
    intervals: Intervals, f: Column, new_values: Column, expected: Column | None, happens: NDArray[np.bool_]
) -> tuple[Column, NDArray[np.bool_]]:
    """Applies the operations in the order of their effects. Returns the column `a`, and which cas operations failed."""
    order = np.lexsort((intervals.client, intervals.effect_time))
    columns = [column[order].tolist() for column in (f, intervals.client, new_values, happens)]
    expected_values = expected[order].tolist() if expected is not None else [None] * len(order)
    last_read = [INITIAL] * (int(intervals.client.max(initial=0)) + 1)
    state = INITIAL
    values = []
    failures = []
    for kind, client, value, takes_effect, expected_value in zip(*columns, expected_values, strict=True):
        has_failed = False
        recorded_value = value
        if kind == READ:
            recorded_value = state
            if takes_effect:
                last_read[client] = state
        elif kind == CAS:
            recorded_value = last_read[client] if expected_value is None else expected_value
            if takes_effect and recorded_value == state:
                state = value
            else:
                has_failed = True
        elif takes_effect:
            state = value
        values.append(recorded_value)
        failures.append(has_failed)
    a = np.empty(len(order), np.int64)
    failed = np.empty(len(order), np.bool_)
    a[order] = values
    failed[order] = failures
    return a, failed


def with_stale_read(operations: RegisterOperations, where: float = 0.5) -> RegisterOperations | None:
    """Makes one read certainly stale: the first suitable read after the fraction `where` of all reads.

    The read gets a value v that was certainly overwritten: every operation that can write v and was invoked before the
    read returned had completed before a successful write of another value began, and that write completed before the
    read began. Returns None if no read qualifies. That happens with few values and indeterminate writes, since any such
    write may have written v later.
    """
    reads = np.flatnonzero((operations.f == READ) & (operations.type == OK))
    reads = reads[int(len(reads) * where) :]
    produced = np.where(operations.f == WRITE, operations.a, np.where(operations.f == CAS, operations.b, -1))
    produced[operations.type == FAIL] = -1
    values, counts = np.unique(produced[produced >= 0], return_counts=True)
    if len(values) <= 64:
        stale_read = _find_stale_read_among_few_values(operations, reads, produced, values)
    else:
        stale_read = _find_stale_read_among_unique_values(operations, reads, values[counts == 1])
    if stale_read is None:
        return None
    read, value = stale_read
    a = operations.a.copy()
    a[read] = value
    return operations._replace(a=a)


def _overwrite_bounds(operations: RegisterOperations, writes: Column) -> tuple[Column, Column]:
    """Returns the writes' completions in order, and for each the latest invocation of a write completed by then."""
    order = writes[np.argsort(operations.returned[writes])]
    return operations.returned[order], np.maximum.accumulate(operations.invoked[order])


def _find_stale_read_among_few_values(
    operations: RegisterOperations, reads: Column, produced: Column, values: Column
) -> tuple[int, int] | None:
    best: tuple[int, int] | None = None
    ok_writes = np.flatnonzero((operations.f == WRITE) & (operations.type == OK))
    for value in values.tolist():
        producers = np.flatnonzero(produced == value)
        ends = np.maximum.accumulate(
            np.where(operations.type[producers] == INFO, NEVER, operations.returned[producers])
        )
        count = np.searchsorted(operations.invoked[producers], operations.returned[reads])
        last = np.where(count > 0, ends[np.maximum(count, 1) - 1], -1)
        returns, invokes = _overwrite_bounds(operations, ok_writes[operations.a[ok_writes] != value])
        completed = np.searchsorted(returns, operations.invoked[reads])
        overwritten_at = np.where(completed > 0, invokes[np.maximum(completed, 1) - 1], -1)
        possible = np.flatnonzero((last >= 0) & (last < overwritten_at))
        if len(possible) and (best is None or reads[possible[0]] < best[0]):
            best = int(reads[possible[0]]), value
    return best


def _find_stale_read_among_unique_values(
    operations: RegisterOperations, reads: Column, unique_values: Column
) -> tuple[int, int] | None:
    ok_writes = np.flatnonzero((operations.f == WRITE) & (operations.type == OK))
    returns, invokes = _overwrite_bounds(operations, ok_writes)
    unique_writes = ok_writes[np.isin(operations.a[ok_writes], unique_values)]
    unique_writes = unique_writes[np.argsort(operations.returned[unique_writes])]
    completed = np.searchsorted(returns, operations.invoked[reads])
    overwritten_at = np.where(completed > 0, invokes[np.maximum(completed, 1) - 1], -1)
    older = np.searchsorted(operations.returned[unique_writes], overwritten_at)
    possible = np.flatnonzero(older > 0)
    if not len(possible):
        return None
    return int(reads[possible[0]]), int(operations.a[unique_writes[older[possible[0]] - 1]])


def to_history(operations: RegisterOperations) -> History:
    """Converts the columns to a `History` for a model whose initial value is `INITIAL`."""
    values = ValueTable()
    numbers: Iterable[int] = range(int(max(operations.a.max(initial=0), operations.b.max(initial=0))) + 1)
    codes = np.array([values.intern(number) for number in numbers], np.int64)
    value = np.where(operations.f == WRITE, codes[operations.a], NONE_CODE)
    cas = np.flatnonzero(operations.f == CAS)
    pairs = zip(operations.a[cas].tolist(), operations.b[cas].tolist(), strict=True)
    value[cas] = np.fromiter((values.intern(list(pair)) for pair in pairs), np.int64, len(cas))
    read = (operations.f == READ) & (operations.type == OK)
    zeros = np.zeros_like(value)
    line_numbers = np.arange(len(value))
    columns = Columns(
        names=list(FUNCTIONS),
        values=values,
        process=operations.process,
        f=operations.f,
        key=zeros,
        value=value,
        result=np.where(read, codes[operations.a], NONE_CODE),
        error=zeros,
        type=operations.type.astype(np.int8),
        invoked=operations.invoked,
        returned=np.where(operations.type == INFO, NEVER, operations.returned),
        invoke_index=operations.invoked,
        return_index=operations.returned,
        invoke_time=operations.invoke_time,
        return_time=operations.return_time,
        line=line_numbers,
    )
    return History.of_columns(columns)


def save_arrays(path: Path, operations: RegisterOperations) -> None:
    """Saves the columns, so that the measuring process does not spend time and memory on generating them."""
    np.savez(path, **operations._asdict())


def load_arrays(path: Path) -> RegisterOperations:
    with np.load(path) as arrays:
        return RegisterOperations(**arrays)


class GeneratedTransaction(NamedTuple):
    """One transaction. `response` is None if it is indeterminate. `invoked` and `returned` are event positions."""

    process: int
    request: list[list[Any]]
    response: list[list[Any]] | None
    invoked: int
    returned: int
    invoke_time: int
    return_time: int


def generate_list_append(
    transactions: int,
    clients: int,
    *,
    info_share: float = 0.0,
    keys: int = 10,
    longest: int = 4,
    writes: int = 32,
    seed: int = 0,
) -> list[GeneratedTransaction]:
    """Generates strictly serializable transactions with 1 to `longest` appends and reads, in invocation order.

    As in Jepsen's generator, `keys` lists are in use at once, and a list with `writes` elements is replaced by a new
    one, so lists stay short. Half of the indeterminate transactions take effect.
    """
    rng = np.random.default_rng(seed)
    intervals = draw_intervals(rng, transactions, clients)
    is_info = rng.random(transactions) < info_share
    happens = ~is_info | (rng.random(transactions) < 0.5)
    process = assign_processes(intervals.client, is_info, clients).tolist()
    requests = _draw_requests(rng, transactions, keys, longest, writes)
    responses = _execute_transactions(requests, intervals, happens)
    times = zip(*(column.tolist() for column in intervals[1:]), strict=True)
    return [
        GeneratedTransaction(
            process[number], requests[number], None if lost else responses[number], invoked, returned, began, ended
        )
        for number, ((began, _, ended, invoked, returned), lost) in enumerate(zip(times, is_info.tolist(), strict=True))
    ]


def _draw_requests(rng: np.random.Generator, count: int, keys: int, longest: int, writes: int) -> list[list[list[Any]]]:
    lengths = rng.integers(1, longest + 1, count)
    total = int(lengths.sum())
    slots = rng.integers(0, keys, total).tolist()
    reads = (rng.random(total) < 0.5).tolist()
    active = list(range(keys))
    written = [0] * keys
    next_key = keys
    steps = []
    for slot, is_read in zip(slots, reads, strict=True):
        if is_read:
            steps.append(["r", active[slot], None])
            continue
        written[slot] += 1
        steps.append(["append", active[slot], written[slot]])
        if written[slot] == writes:
            active[slot], written[slot] = next_key, 0
            next_key += 1
    ends = np.cumsum(lengths).tolist()
    return [steps[end - length : end] for end, length in zip(ends, lengths.tolist(), strict=True)]


def _execute_transactions(
    requests: list[list[list[Any]]], intervals: Intervals, happens: NDArray[np.bool_]
) -> dict[int, list[list[Any]]]:
    lists: dict[int, list[int]] = {}
    responses = {}
    takes_effect = happens.tolist()
    for number in np.lexsort((intervals.client, intervals.effect_time)).tolist():
        if not takes_effect[number]:
            continue
        steps = []
        for f, key, value in requests[number]:
            if f == "r":
                steps.append([f, key, list(lists.get(key, ()))])
            else:
                lists.setdefault(key, []).append(value)
                steps.append([f, key, value])
        responses[number] = steps
    return responses


def with_late_read(transactions: list[GeneratedTransaction], where: float = 0.5) -> list[GeneratedTransaction]:
    """Changes one read so that it misses an element whose append had completed before the read began."""
    ends: dict[tuple[int, int], int] = {}
    for transaction in transactions:
        for f, key, value in transaction.response or ():
            if f == "append":
                ends[key, value] = transaction.returned
    for number in range(int(len(transactions) * where), len(transactions)):
        transaction = transactions[number]
        steps = transaction.response or []
        if len(steps) == 1 and steps[0][0] == "r" and steps[0][2]:
            key, values = steps[0][1], steps[0][2]
            if ends.get((key, values[-1]), NEVER) < transaction.invoked:
                late = transaction._replace(response=[["r", key, values[:-1]]])
                return [*transactions[:number], late, *transactions[number + 1 :]]
    raise ValueError("no read of a list is later than the answer of its last append")


def with_old_read(transactions: list[GeneratedTransaction], where: float, back: int) -> list[GeneratedTransaction]:
    """Adds a read to an appending transaction, which returns a list as it was about `back` transactions earlier.

    The dependencies then form cycles that need no real-time edges, through all the transactions in between.
    """
    late = next(
        number
        for number in range(int(len(transactions) * where), len(transactions))
        if any(f == "append" for f, _, _ in transactions[number].response or ())
    )
    transaction = transactions[late]
    used = {key for _, key, _ in transaction.request}
    for earlier in transactions[max(0, late - back) : late]:
        for f, key, values in earlier.response or ():
            if f == "r" and values and key not in used and earlier.returned < transaction.invoked:
                response = [*(transaction.response or ()), ["r", key, values[:-1]]]
                old = transaction._replace(request=[*transaction.request, ["r", key, None]], response=response)
                return [*transactions[:late], old, *transactions[late + 1 :]]
    raise ValueError("no list was read before the transaction began")


def register_lines(operations: RegisterOperations, *, edn: bool = False) -> Iterator[str]:
    """Yields one line per event, in Splitbrain's JSON format or in Jepsen's EDN."""
    count = len(operations.f)
    events = np.argsort(np.concatenate([operations.invoked, operations.returned]), kind="stable").tolist()
    process, f, a, b, kinds, _, _, began, ended = (cast("list[int]", column.tolist()) for column in operations)
    template = _EDN if edn else _JSON
    nothing = "nil" if edn else "null"
    comma = " " if edn else ","
    for index, event in enumerate(events):
        number, end = event % count, event >= count
        value: str | int = f"[{a[number]}{comma}{b[number]}]" if f[number] == CAS else a[number]
        if f[number] == READ and (not end or kinds[number] != OK):
            value = nothing
        kind = TYPES[kinds[number]] if end else "invoke"
        time = ended[number] if end else began[number]
        yield template.format(index, time, kind, process[number], FUNCTIONS[f[number]], value)


def transaction_lines(transactions: list[GeneratedTransaction]) -> Iterator[str]:
    """Yields one line of JSON per event."""
    events = [(transaction.invoked, False, transaction) for transaction in transactions] + [
        (transaction.returned, True, transaction) for transaction in transactions
    ]
    encode = msgspec.json.Encoder().encode
    for index, (_, end, transaction) in enumerate(sorted(events, key=lambda event: event[0])):
        if not end:
            kind, time, steps = "invoke", transaction.invoke_time, transaction.request
        elif transaction.response is None:
            kind, time, steps = "info", transaction.return_time, transaction.request
        else:
            kind, time, steps = "ok", transaction.return_time, transaction.response
        yield _JSON.format(index, time, kind, transaction.process, "txn", encode(steps).decode())


_JSON = '{{"i":{},"t":{},"type":"{}","process":{},"f":"{}","value":{}}}\n'
_EDN = "{{:index {}, :time {}, :type :{}, :process {}, :f :{}, :value {}}}\n"


def write_lines(path: Path, lines: Iterator[str]) -> None:
    with path.open("w", encoding="utf-8") as file:
        file.writelines(lines)
