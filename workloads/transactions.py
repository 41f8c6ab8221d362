"""Transactional workloads, as in Elle: each transaction reads, appends to or writes several keys.

Lists are the most revealing, because one read shows the order of all appends to a key, and so the order of their
transactions. Registers reveal less, but more stores support them. The `long-fork` workload writes each key once, and
checks that no two readers observe two writes in opposite orders.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.workloads.adapter_checks import ANY_SUCCESS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

NAME = "txn-list-append"
# The dummy `Op.key` of every transaction. The keys that a transaction really uses are in its micro-operations, in
# `Op.value`.
KEY = "txn"
ACTIVE_KEYS = 6
USES_PER_KEY = 80
MAX_STEPS = 4
UPDATE_PROBABILITY = 0.5
MAX_FINAL_READS = 48  # The maximum number of keys per transaction when all keys are read at the end of a run.

KEYS_PER_FORK_GROUP = 3
READS_PER_FORK_GROUP = 8

ACTIVE_PAIRS = 2
USES_PER_PAIR = 150
# The number of different values that the `multi` workload writes. Values may repeat, because this workload's checker
# searches for a valid order of the transactions instead of matching each read to one write.
DISTINCT_VALUES = 5

Step = list[Any]
"""A micro-operation [function, key, value]. The value of a read is None until the response arrives."""


def build_read_micro_ops(keys: Iterable[str]) -> list[Step]:
    return [["r", key, None] for key in keys]


def list_keys_in_transactions(transactions: Iterable[Sequence[Step]]) -> list[str]:
    """Returns all keys that the transactions read or write, in natural order ("t9" before "t10")."""
    keys = dict.fromkeys(step[1] for steps in transactions for step in steps)
    return sorted(keys, key=lambda key: (len(key), key))


def list_key_prefixes_in_transactions(transactions: Iterable[Sequence[Step]]) -> list[str]:
    """Returns the distinct key prefixes in the transactions. For example, `m3` is the prefix of the key `m3-a`."""
    return list(dict.fromkeys(key.rpartition("-")[0] for key in list_keys_in_transactions(transactions)))


def build_transactions_reading_all_keys(keys: Sequence[str]) -> list[list[Step]]:
    """Builds read-only transactions that together read all the keys, with at most MAX_FINAL_READS keys in each."""
    return [
        build_read_micro_ops(keys[start : start + MAX_FINAL_READS]) for start in range(0, len(keys), MAX_FINAL_READS)
    ]


def make_long_fork_key_names(groups: Iterable[str]) -> list[str]:
    """Expands key prefixes into the keys of the `long-fork` workload, such as `f0` into `f0-0`, `f0-1` and `f0-2`."""
    return [f"{group}-{number}" for group in groups for number in range(KEYS_PER_FORK_GROUP)]


def make_key_names_for_two_key_txn(group: str) -> tuple[str, str]:
    """Returns the two keys that a transaction of the `multi` workload uses, such as "m3-a" and "m3-b" for "m3"."""
    return f"{group}-a", f"{group}-b"


class TransactionGenerator(KeyedGenerator):
    """Generates transactions of reads and updates. `update` lists the allowed updates: "append" or "w" (write)."""

    def __init__(self, seed: int, workload: str = NAME, prefix: str = "t", update: Sequence[str] = ("append",)) -> None:
        super().__init__(seed, workload, prefix, ACTIVE_KEYS, USES_PER_KEY)
        self._update_functions = update

    def next_op(self, now: int, free: int) -> Op | None:
        step_count = self._draw.randint(1, MAX_STEPS)
        return Op(self._workload, "txn", KEY, [self._next_step() for _ in range(step_count)])

    def _next_step(self) -> Step:
        key = self._next_key()
        if self._draw.random() >= UPDATE_PROBABILITY:
            return ["r", key, None]
        # The kind of update depends only on the key, so that a key is never used both as a list and as a register.
        function = self._update_functions[int(key[-1]) % len(self._update_functions)]
        return [function, key, self._new_value()]


class ForkGenerator(KeyedGenerator):
    """Generates transactions that can reveal a long fork: two readers that see two writes in opposite orders.

    Keys come in small groups. Each key is written once, and other transactions read all keys of the group.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed, "long-fork", "f", KEYS_PER_FORK_GROUP, READS_PER_FORK_GROUP)
        self._group = -1
        self._upcoming: list[list[Step]] = []

    def next_op(self, now: int, free: int) -> Op | None:
        if not self._upcoming:
            self._group += 1
            keys = make_long_fork_key_names([f"f{self._group}"])
            writes: list[list[Step]] = [[["w", key, 1]] for key in keys]
            reads = [build_read_micro_ops(keys) for _ in range(READS_PER_FORK_GROUP)]
            self._upcoming = writes + reads
            self._draw.shuffle(self._upcoming)
        return Op("long-fork", "txn", KEY, self._upcoming.pop())


class GroupGenerator(KeyedGenerator):
    """Generates transactions that each read and write within one pair of keys.

    The pairs do not overlap, so each can be checked separately. Each pair gets few enough transactions for the checker
    to search through their possible orders.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed, "multi", "m", ACTIVE_PAIRS, USES_PER_PAIR)

    def next_op(self, now: int, free: int) -> Op | None:
        keys = make_key_names_for_two_key_txn(self._next_key())
        step_count = self._draw.randint(1, MAX_STEPS)
        steps: list[Step] = []
        for key in self._draw.choices(keys, k=step_count):
            if self._draw.random() < UPDATE_PROBABILITY:
                steps.append(["w", key, self._draw.randint(1, DISTINCT_VALUES)])
            else:
                steps.append(["r", key, None])
        return Op("multi", "txn", KEY, steps)


TXN_LIST_APPEND = Workload(
    name=NAME,
    model="list-append",
    description=(
        "append to several lists and read them in transactions; finds those that take effect in part or out of order"
    ),
    kinds=("txn",),
    generator=TransactionGenerator,
    update="txn",
    value=lambda number: [["append", "healed", number]],
    adapter_methods={"txn": "transact"},
    final="txn",
    final_arguments=lambda transactions: build_transactions_reading_all_keys(list_keys_in_transactions(transactions)),
    adapter_scripts=(
        (
            ("transact", [["append", "", 1], ["append", "", 2]], ANY_SUCCESS),
            ("transact", [["r", "", None], ["append", "", 3], ["r", "", None]], [[1, 2], [1, 2, 3]]),
        ),
    ),
    is_flexible=True,
)

TXN_RW_REGISTER = replace(
    TXN_LIST_APPEND,
    name="txn-rw-register",
    model="rw-register",
    description="like txn-list-append, but with registers: transactions read and write several keys",
    generator=lambda seed: TransactionGenerator(seed, "txn-rw-register", "x", ("w",)),
    value=lambda number: [["w", "healed", number]],
    adapter_scripts=(
        (
            ("transact", [["r", "", None], ["w", "", 1]], [None]),
            ("transact", [["r", "", None], ["w", "", 2], ["r", "", None]], [1, 2]),
        ),
    ),
)

LONG_FORK = replace(
    TXN_LIST_APPEND,
    name="long-fork",
    model="long-fork",
    description="write keys once and read them together; finds two writes that two readers saw in opposite orders",
    generator=ForkGenerator,
    value=lambda number: [["w", f"healed-{number}", 1]],
    final_arguments=lambda transactions: build_transactions_reading_all_keys(
        make_long_fork_key_names(list_key_prefixes_in_transactions(transactions))
    ),
    linearizability_model="rw-register",
)

MULTI = replace(
    TXN_RW_REGISTER,
    name="multi",
    model="txn",
    description=(
        "transactions on two keys, checked by exact search; finds one that takes effect in part, even if values repeat"
    ),
    generator=GroupGenerator,
    final_arguments=lambda transactions: [
        build_read_micro_ops(make_key_names_for_two_key_txn(group))
        for group in list_key_prefixes_in_transactions(transactions)
    ],
    is_flexible=False,
)
