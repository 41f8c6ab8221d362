"""Builds transactional histories for tests: from a compact notation, or from a simulated store with known isolation."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from splitbrain.checker.history import FAIL, INFO, OK, History, Op

MicroOperation = list[Any]
MopParser = Callable[[str], list[MicroOperation]]

_MOP_PATTERN = re.compile(r"(?P<function>[arw])(?P<key>[a-z])(?P<values>[\d,]*)")
_TYPE_BY_PREFIX = {"!": FAIL, "?": INFO}


def parse_list_mops(text: str) -> list[MicroOperation]:
    """Parses `ax1 rx12 ry` as: append 1 to x, read x as [1 2], read y as [].

    Each digit is one element, unless the elements are separated by commas.
    """
    mops = []
    for token in text.split():
        match = _MOP_PATTERN.fullmatch(token)
        assert match is not None, token
        digit_groups: Sequence[str] = match["values"]
        if "," in match["values"]:
            digit_groups = match["values"].split(",")
        numbers = [int(digits) for digits in digit_groups if digits]
        if match["function"] == "a":
            mops.append(["append", match["key"], numbers[0]])
        else:
            mops.append(["r", match["key"], numbers])
    return mops


def parse_register_mops(text: str) -> list[MicroOperation]:
    """Parses `wx1 rx1 ry` as: write 1 to x, read x as 1, read y as nil."""
    mops = []
    for token in text.split():
        match = _MOP_PATTERN.fullmatch(token)
        assert match is not None, token
        value = None
        if match["values"]:
            value = int(match["values"])
        mops.append([match["function"], match["key"], value])
    return mops


def as_invocation(response: Sequence[MicroOperation]) -> list[MicroOperation]:
    """Returns the request that belongs to a response, by removing the results of reads and all revisions."""
    request = []
    for function, key, value, *_ in response:
        if function == "r":
            value = None
        request.append([function, key, value])
    return request


def make_transaction(
    mops: list[MicroOperation], invoked: int, returned: int | None, type_: str = OK, process: int | None = None
) -> Op:
    """Builds a transaction from its response. By default, each transaction runs in a separate process."""
    if process is None:
        process = 1_000 + invoked
    if type_ == INFO:
        returned = None
    result = mops if type_ == OK else None
    return Op(
        process=process,
        f="txn",
        value=as_invocation(mops),
        type=type_,
        result=result,
        invoked=invoked,
        returned=returned,
    )


def serial_history(*texts: str, parse: MopParser = parse_list_mops) -> History:
    """Builds a history of transactions that run one after another, each in a separate process.

    The prefix `!` marks a transaction as failed, and `?` marks it as indeterminate.
    """
    return History(_parse_transaction(text, parse, 2 * index, 2 * index + 1) for index, text in enumerate(texts))


def concurrent_history(*texts: str, parse: MopParser = parse_list_mops) -> History:
    """Builds a history of transactions that all overlap. The notation is that of `serial_history`."""
    return History(_parse_transaction(text, parse, index, len(texts) + index) for index, text in enumerate(texts))


def serial_register_history(*texts: str) -> History:
    return serial_history(*texts, parse=parse_register_mops)


def concurrent_register_history(*texts: str) -> History:
    return concurrent_history(*texts, parse=parse_register_mops)


def _parse_transaction(text: str, parse: MopParser, invoked: int, returned: int) -> Op:
    return make_transaction(parse(text.lstrip("!?")), invoked, returned, _TYPE_BY_PREFIX.get(text[0], OK))


def as_registers(history: History) -> History:
    """Converts a list-append history to registers: an append becomes a write, and a read returns the last element."""
    operations = []
    for op in history.operations:
        mops = []
        for function, key, value in op.result or op.value:
            if function == "append":
                mops.append(["w", key, value])
            elif value:
                mops.append(["r", key, value[-1]])
            else:
                mops.append(["r", key, None])
        operations.append(make_transaction(mops, op.invoked, op.returned, op.type, int(op.process)))
    return History(operations)


class VersionedListStore:
    """A multi-version store of lists. A read sees the appends that were committed up to a timestamp."""

    def __init__(self) -> None:
        self.appends: dict[Any, list[tuple[int, int]]] = {}
        self.clock = 0

    def read(self, key: Any, timestamp: int) -> list[int]:
        return [value for committed_at, value in self.appends.get(key, ()) if committed_at <= timestamp]

    def commit(self, writes: Sequence[tuple[Any, int]]) -> None:
        self.clock += 1
        for key, value in writes:
            self.appends.setdefault(key, []).append((self.clock, value))

    def has_changed_since(self, key: Any, timestamp: int) -> bool:
        return any(committed_at > timestamp for committed_at, _ in self.appends.get(key, ()))


class OpenTransaction:
    """A running transaction: its remaining steps, its results so far, and its buffered writes."""

    def __init__(self, invoked: int, pending: list[tuple[str, Any]], snapshot: int) -> None:
        self.invoked = invoked
        self.pending = pending
        self.snapshot = snapshot
        self.results: list[MicroOperation] = []
        self.writes: list[tuple[Any, int]] = []


def simulate_store(
    rng: Random,
    level: str,
    transactions: int = 30,
    clients: int = 4,
    keys: int = 3,
    max_mops: int = 3,
    info_rate: float = 0.0,
) -> History:
    """Returns the history of concurrent clients of a list store with this isolation level.

    - `strict`: each transaction executes atomically.
    - `stale`: like `strict`, but a read-only transaction may see a slightly older state.
    - `snapshot`: snapshot isolation. Reads see the state at the start, and the first committer of a key wins.
    - `committed`: read committed. Each read sees the latest committed state, and no transaction aborts.

    `info_rate` is the fraction of transactions that end as indeterminate.
    """
    store = VersionedListStore()
    open_transactions: dict[int, OpenTransaction] = {}
    idle_processes = list(range(clients))
    operations = []
    last_value = 0
    event_index = 0
    started_count = 0
    while started_count < transactions or open_transactions:
        event_index += 1
        if started_count < transactions and idle_processes and (not open_transactions or rng.random() < 0.4):
            process = idle_processes.pop(rng.randrange(len(idle_processes)))
            steps = [(rng.choice("ar"), f"k{rng.randrange(keys)}") for _ in range(rng.randint(1, max_mops))]
            open_transactions[process] = OpenTransaction(event_index, steps, store.clock)
            started_count += 1
            continue
        process = rng.choice(sorted(open_transactions))
        txn = open_transactions[process]
        timestamp = _choose_read_timestamp(rng, level, store, txn)
        while txn.pending:
            function, key = txn.pending.pop(0)
            if function == "a":
                last_value += 1
                txn.writes.append((key, last_value))
                txn.results.append(["append", key, last_value])
            else:
                buffered = [value for written_key, value in txn.writes if written_key == key]
                if buffered and level == "committed":
                    continue  # Without locks, the final position of the buffered appends is unknown. Skip the read.
                txn.results.append(["r", key, store.read(key, timestamp) + buffered])
            if level not in {"strict", "stale"}:
                break  # Let other transactions run between the steps.
        if txn.pending:
            continue
        del open_transactions[process]
        type_ = _finish_transaction(rng, level, store, txn, info_rate)
        operations.append(make_transaction(txn.results, txn.invoked, event_index, type_, process))
        if type_ == INFO:
            process += 100  # A process does not continue after an indeterminate operation.
        idle_processes.append(process)
    return History(operations)


def _choose_read_timestamp(rng: Random, level: str, store: VersionedListStore, txn: OpenTransaction) -> int:
    if level == "snapshot":
        return txn.snapshot
    if level == "stale" and all(function == "r" for function, _ in txn.pending):
        return rng.randint(max(0, store.clock - 3), store.clock)
    return store.clock


def _finish_transaction(
    rng: Random, level: str, store: VersionedListStore, txn: OpenTransaction, info_rate: float
) -> str:
    """Commits or aborts the transaction, and returns the completion type that its client sees."""
    has_conflict = level == "snapshot" and any(store.has_changed_since(key, txn.snapshot) for key, _ in txn.writes)
    if rng.random() < info_rate:
        if not has_conflict and rng.random() >= 0.5:
            store.commit(txn.writes)
        return INFO
    if has_conflict:
        return FAIL
    store.commit(txn.writes)
    return OK
