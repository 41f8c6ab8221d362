"""What inference finds: the dependency graph, and the anomalies that need no cycle to be seen."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from .constraints import OrderFacts
from .graph import EdgeList
from .table import Ints, TransactionTable

MAX_EXAMPLES = 8
"""How many anomalies of one kind are told in words; all are counted."""


class AnomalyExample(msgspec.Struct, frozen=True):
    """One anomaly: the transactions (rows of the table) that show it, and a sentence."""

    transactions: tuple[int, ...]
    sentence: str


def of_read(table: TransactionTable, mop: int, what: str, *others: int) -> AnomalyExample:
    """A read with what is wrong with it; `others` are more transactions that show it."""
    row = int(table.owner[mop])
    key, process = table.show_key(int(table.key[mop])), table.operations[row].process
    return AnomalyExample(
        (row, *others), f"a transaction of process {process} read key {key} as {table.show_read(mop)}, {what}"
    )


def of_updates(table: TransactionTable, writes: Sequence[int], read: str, done: str) -> AnomalyExample:
    """Two writes of the same version that both transactions had read."""
    rows = tuple(int(table.owner[write]) for write in writes)
    processes = " and ".join(str(table.operations[row].process) for row in rows)
    key = table.show_key(int(table.key[writes[0]]))
    return AnomalyExample(rows, f"transactions of processes {processes} both read key {key} as {read}, and both {done}")


class Anomaly(msgspec.Struct):
    """A kind of anomaly: how often it was found, and the first examples."""

    kind: str
    count: int = 0
    examples: list[AnomalyExample] = []


class Findings:
    """What was inferred of a history; `unclear` is why its dependencies can't be told, where they can't.

    `facts` gives what every order of versions has to respect, if the edges leave one open that matters.
    """

    def __init__(self, table: TransactionTable) -> None:
        self.table = table
        self.edges = EdgeList(len(table.operations))
        self.anomalies: dict[str, Anomaly] = {}
        self.committed: Ints = table.status == 0
        self.position: Ints | None = None  # of lists: the place of each append among what was read, or -1
        self.unclear = ""
        self.facts: Callable[[], OrderFacts] | None = None

    def written_twice(self, one: int, other: int, written: str, write: str) -> None:
        """Gives up, as these two writes brought the same value."""
        table = self.table
        first, second = (table.operations[int(table.owner[mop])].process for mop in (one, other))
        value, key = table.show_value(int(table.value[one])), table.show_key(int(table.key[one]))
        self.unclear = (
            f"malformed workload: {value} was {written} to key {key} twice, by process {first} and by process {second}, "
            f"so reads do not show which {write} they saw"
        )

    def found(self, kind: str, count: int, examples: Iterable[AnomalyExample]) -> None:
        """Notes anomalies of a kind; examples are only made where there are any."""
        if count:
            anomaly = self.anomalies.setdefault(kind, Anomaly(kind))
            anomaly.count += count
            for example in examples:
                if len(anomaly.examples) >= MAX_EXAMPLES:
                    break
                anomaly.examples.append(example)
