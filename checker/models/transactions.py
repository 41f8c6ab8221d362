"""Transactions over several keys: judged by their dependencies (list-append, rw-register), or as one machine (txn)."""

from __future__ import annotations

import importlib
from collections.abc import Hashable, Mapping
from itertools import islice
from typing import Any

from ..budget import BudgetMeter
from ..history import OK, History, Op, freeze
from ..values import is_list, match_to_keys
from ..verdict import Verdict
from .base import BuiltInModel, Model, ModelError, Start, State, show
from .micro_operations import APPENDS, READS, WRITES, response_mismatch_error, transaction_format_error

_NOTHING_YET = (None, ())
"""What a read gives of a key that nobody wrote: nil or the empty list, as the store likes."""
STRICT = "strict-serializable"
_FIRST = 10_000
"""So many transactions show of which kind they are."""


class Dependencies(BuiltInModel):
    """Transactions whose values are unique, judged by the cycles of their dependencies, as in Elle.

    `consistency` is the model that must hold, by the names of Elle (`checker.transactions.consistency`). `linearizable_keys` takes each
    key to be linearizable by itself, so that its versions follow each other in real time. A read or write may name the revision
    that the store gave to the version, as a fourth item: `["w", "x", 1, 1042]`. Then versions stand in the order of their revisions.
    """

    functions = frozenset({"txn", "read", "write"})
    updates: frozenset[str]  # what its transactions do beside reading
    options = frozenset({"consistency", "linearizable_keys"})
    fixed_init_reason = "every key begins as nil, or as the empty list"

    def __init__(
        self, init: Any = None, name: str = "", consistency: str = STRICT, *, linearizable_keys: bool = False
    ) -> None:
        super().__init__(init, name)
        self.consistency = _judge().consistency.canonical_name(consistency)
        self.linearizable_keys = linearizable_keys

    def suits(self, history: History) -> bool:
        """The first transactions do nothing else, and bring each value to a key once."""
        if type(self).judge is not Dependencies.judge:
            return True  # it makes transactions of something else
        brought = set()
        for op in islice(history, _FIRST):
            for step in op.value if isinstance(op.value, list | tuple) else [None]:
                if not isinstance(step, list | tuple) or len(step) not in {2, 3, 4} or not isinstance(step[0], str):
                    return False
                if len(step) == 2 and step[0] not in READS:
                    return False
                version = freeze(step[1:3])
                if step[0] not in READS and (step[0] not in self.updates or version in brought):
                    return False
                if step[0] not in READS:
                    brought.add(version)
        return True

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        """The verdict for the consistency model, by Elle's way. Raises `HistoryError` where an operation is no such transaction."""
        of_lists = isinstance(self, ListAppend)
        analysis = _judge().analyze_history(history, meter, of_lists=of_lists, linearizable_keys=self.linearizable_keys)
        verdict: Verdict = _judge().build_verdict(analysis, self.name, self.consistency, meter)
        return verdict


class ListAppend(Dependencies):
    """Transactions that append to lists and read them: reads tell the order in which elements were appended."""

    name, updates = "list-append", APPENDS


class RegisterTransactions(Dependencies):
    """Transactions that write and read registers: they tell the order of a key's values in part, and some order must fit the rest."""

    name, updates = "rw-register", WRITES


def _judge() -> Any:
    """The judge, imported when it is asked for: most histories are no transactions."""
    return importlib.import_module("..transactions.analyze", __package__)


class Transactions(Model):
    """A map of keys, and transactions of reads, writes and appends that take effect at once: strict serializability by search.

    For small histories whose values need not be unique. The state holds the keys that were written, as sorted pairs. Keys that a
    transaction touches together are one object, keys that no chain of transactions joins are not: `prepared` finds which.
    """

    functions = frozenset({"txn", "read", "write"})

    def __init__(self, init: Any = None, name: str = "txn", objects: Mapping[Hashable, int] | None = None) -> None:
        self.name = name
        self._unknown = init is Start.UNKNOWN
        init = None if self._unknown else init
        if init is not None and not isinstance(init, Mapping):
            raise ModelError(f"the initial value of model {name} must be a map of keys to values, not {init!r}")
        pairs = [(freeze(key), freeze(value)) for key, value in (init or {}).items()]
        self._init = init
        self._objects = objects
        self.init = tuple(sorted(pairs, key=repr))

    def prepared(self, history: History) -> Model:
        """The same, knowing which keys are joined by transactions (union-find)."""
        parents: dict[Hashable, Hashable] = {}

        def root(key: Hashable) -> Hashable:
            parents.setdefault(key, key)
            while parents[key] != key:
                parents[key] = parents[parents[key]]
                key = parents[key]
            return key

        for op in history:
            keys = [freeze(key) for _, key, _ in op.value]
            for key in keys:
                parents[root(key)] = root(keys[0])
        numbers: dict[Hashable, int] = {}
        objects = {key: numbers.setdefault(root(key), len(numbers)) for key in parents}
        init = Start.UNKNOWN if self._unknown else match_to_keys(self._init or {}, parents)
        return Transactions(init, self.name, objects)

    def remarks(self, history: History) -> list[str]:
        """Initial values of keys that no transaction names."""
        unused = [key for key in self._init or {} if freeze(key) not in (self._objects or {})]
        return [
            f"the initial value of key {show(freeze(key))} is not used: no transaction names this key" for key in unused
        ]

    def partition(self, op: Op) -> Hashable:
        """The group of keys that the transaction belongs to; an empty transaction belongs to none."""
        if self._objects is None or not op.value:
            return None
        return self._objects[freeze(op.value[0][1])]

    def step(self, state: State, op: Op) -> State | None:
        """One micro-operation after the other; each read must give what is there."""
        values: dict[Hashable, Hashable] = dict(state)
        for function, key, value in op.result if op.type == OK else op.value:
            frozen, place = freeze(value), freeze(key)
            if function in WRITES:
                values[place] = frozen
            elif function in APPENDS:
                there = values.get(place, ())
                if not is_list(there):
                    return None
                values[place] = (*there, frozen)
            elif op.type == OK and self._unknown and place not in values:
                values[place] = frozen  # the first read tells
            elif op.type == OK and (frozen != values[place] if place in values else frozen not in _NOTHING_YET):
                return None
        return tuple(sorted(values.items(), key=repr))

    def readonly(self, op: Op) -> bool:
        """Transactions that only read, unless they may tell a first value."""
        return not (self._unknown and op.type == OK) and all(function in READS for function, _, _ in op.value)

    def describe(self, state: State) -> str:
        return "{" + ", ".join(f"{show(key)}: {show(value)}" for key, value in state) + "}"

    def refuses(self, op: Op) -> str:
        for what, asked in (("value", op.value), ("answer", op.result if op.type == OK else [])):
            known = READS | WRITES | APPENDS
            if wrong := transaction_format_error(asked, known, "r, w or append", f"the {what} of a transaction"):
                return wrong
        if self._unknown and any(function in APPENDS for function, _, _ in op.value):
            return "an append needs a list, so the first values must not be unknown"
        return response_mismatch_error(op.value, op.result) if op.type == OK else ""
