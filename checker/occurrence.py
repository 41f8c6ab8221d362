"""Defines `Occurrence`, with which a model that finds many anomalies lists each wrong response."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, TypeVar

import msgspec

from .history import Op

MAX_OCCURRENCES = 100  # of one anomaly

Item = TypeVar("Item")


class Occurrence(msgspec.Struct, frozen=True, kw_only=True):
    """One wrong response. Indexes are the `i` of events, and times are in nanoseconds."""

    rule: str
    kind: str = ""  # what tells the rule's bugs apart, such as the kind of request
    headline: str = ""
    explanation: str
    key: str = ""
    node: str | None
    time: int | None
    invoke_time: int | None = None
    return_index: int | None = None
    proof: list[int | None]  # invocations; that of the wrong response is last
    update_index: int | None = None
    # From the oldest operation that the response may contradict, to the response that shows the contradiction. It is
    # unknown if no rollback of the store can explain the anomaly.
    window: tuple[int | None, int | None] = (None, None)
    may_be_loss: bool = False  # The loss of an update within the window would explain it.
    may_be_skipped: bool = False  # see `Fate`


def add_loss_windows(example: dict[str, Any], occurrences: Iterable[Occurrence]) -> None:
    """Adds a key of `check --json`: the windows of the example's anomaly, if a loss may explain every occurrence."""
    own = [each for each in occurrences if (each.rule, each.kind) == (example["rule"], example["kind"])]
    example["loss_windows"] = [list(each.window) for each in own] if all(each.may_be_loss for each in own) else []


def measure_window(operations: Sequence[Op]) -> tuple[int | None, int | None]:
    return (
        min((op.invoke_time for op in operations if op.invoke_time is not None), default=None),
        max((op.return_time for op in operations if op.return_time is not None), default=None),
    )


def sample_evenly(items: Iterable[Item], identify: Callable[[Item], Hashable]) -> list[Item]:
    """Returns the first item of each identity, and a limited number of further ones from all over the sequence."""
    groups: dict[Hashable, list[Item]] = defaultdict(list)
    for item in items:
        groups[identify(item)].append(item)
    return [item for group in groups.values() for item in group[:: 1 + len(group) // MAX_OCCURRENCES]]
