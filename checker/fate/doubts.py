"""Finds the keys whose last reads may lack an update only by chance, so that a run can read them again.

If every tenth read of a node is stale, its last two reads of a key look like a loss in one case of a hundred.

A *doubt* is a key whose last final reads at one node all lack an update. It lasts until a read has the update, or the
streak is too long for chance, at that node's rate of stale reads. The rate leaves out the streaks at the end, or a real
loss would make itself look like chance.

| stale among the node's earlier reads | wrong final reads in a row that end the doubt |
|---|---|
| 0 of 1,000 | 3 |
| 100 of 1,000 | 10 |
| 500 of 1,000 | 30 |
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from ..history import History, Op
from ..models.base import Model
from ..subhistories import split_into_independent_objects
from .classifier import MAX_TRACED_OPS, trace_keys
from .data_types import TRANSACTION_MODELS, split_transactions
from .survey import group_by_node

# A night has thousands of keys, and stale reads are seldom quite independent.
_MAX_CHANCE = 1e-9


class Doubt(NamedTuple):
    key: Hashable
    node: str | None
    last_index: int | None  # the invocation of the node's last read of the key


def find_doubts(history: History, model: Model, rates: dict[str | None, float]) -> list[Doubt]:
    """Adds each node's rate of stale reads to `rates`, so that later calls need only the keys in doubt."""
    objects: Mapping[Hashable, Sequence[Op]] = (
        split_transactions(history)
        if type(model) in TRANSACTION_MODELS
        else split_into_independent_objects(history, model)
    )
    streaks: dict[Doubt, int] = {}  # how many final reads in a row were wrong in the end
    reads: Counter[str | None] = Counter()
    stale_reads: Counter[str | None] = Counter()
    finals = set(history.final_indexes)
    for key, trace in trace_keys(model, objects, reversed(list(objects)), MAX_TRACED_OPS).items():
        wrong = {response for miss in trace.misses for response in miss.wrong}
        for node, responses in group_by_node(trace.responses).items():
            streak = list(takewhile(wrong.__contains__, reversed(responses)))
            earlier = responses[: len(responses) - len(streak)]
            reads[node] += len(earlier)
            stale_reads[node] += len(wrong.intersection(earlier))
            if count := sum(response.op.invoke_index in finals for response in streak):
                streaks[Doubt(key, node, streak[0].op.invoke_index)] = count
    for node, count in reads.items():
        # Laplace's rule of succession: a node that has not been stale so far may still be, so no rate is 0.
        rates.setdefault(node, (stale_reads[node] + 1) / (count + 2))
    return [doubt for doubt, count in streaks.items() if rates[doubt.node] ** count > _MAX_CHANCE]
