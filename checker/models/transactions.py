"""Models of multi-key transactions, checked by their dependency graph (list-append, rw-register) or by search (txn)."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from itertools import islice
from typing import Any

from ..budget import BudgetMeter
from ..history import OK, History, Op, freeze
from ..value_interning import is_frozen_list, restore_key_types_of_json_object
from ..verdict import Verdict
from .base import BuiltInModel, Model, ModelError, Start, State, format_frozen_value
from .micro_operations import APPENDS, READS, WRITES, find_request_response_mismatch, find_transaction_format_error

_UNWRITTEN_VALUES = (None, ())
"""Depending on the store, a read of a key that was never written returns nil or the empty list."""
STRICT = "strict-serializable"
_SAMPLE_SIZE = 10_000
"""How many transactions are examined to guess which workload produced a history."""


class DependencyGraphModel(BuiltInModel):
    """Checks transactions with unique values by looking for cycles in their dependency graph, as Elle does.

    `consistency` names the consistency model to check, using Elle's names (see
    `checker.transactions.consistency_models`). Set `linearizable_keys` to assume that each key on its own is
    linearizable, so that its writes follow real-time order.

    A read or write may have a fourth item: the revision at which the store wrote that value. For example, `["w", "x",
    1, 1042]` wrote 1 to x at revision 1042. The revisions then give the order of the writes to each key.
    """

    functions = frozenset({"txn", "read", "write"})
    updates: frozenset[str]
    """The micro-operations, other than reads, that the transactions may contain."""
    options = frozenset({"consistency", "linearizable_keys"})
    fixed_init_reason = "every key begins as nil, or as the empty list"

    def __init__(
        self, init: Any = None, name: str = "", consistency: str = STRICT, *, linearizable_keys: bool = False
    ) -> None:
        from ..transactions.consistency_models import (
            resolve_consistency_model_alias,  # Imported late: most histories have no transactions.
        )

        super().__init__(init, name)
        self.consistency = resolve_consistency_model_alias(consistency)
        self.linearizable_keys = linearizable_keys

    def suits(self, history: History) -> bool:
        """Returns whether this model fits the history, judging by a sample of transactions from its start.

        Each micro-operation must be a read or an update that the model supports, such as an append for list-append. No
        value may be written to the same key twice.
        """
        if type(self).judge is not DependencyGraphModel.judge:
            # The code below tests whether the operations look like transactions. Skip it for a subclass that overrides
            # `judge`, such as `Monotonic`. Such a subclass accepts other operations, and converts them to transactions
            # itself.
            return True
        versions = set()
        for op in islice(history, _SAMPLE_SIZE):
            if not isinstance(op.value, list | tuple):
                return False
            for mop in op.value:
                if not isinstance(mop, list | tuple) or len(mop) not in {2, 3, 4} or not isinstance(mop[0], str):
                    return False
                if mop[0] in READS:
                    continue
                version = freeze(mop[1:3])
                if len(mop) == 2 or mop[0] not in self.updates or version in versions:
                    return False
                versions.add(version)
        return True

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        """Checks whether the transactions satisfy the chosen consistency model, such as serializability.

        Raises `HistoryError` if an operation is not a transaction in the form that this model expects.
        """
        from ..transactions import analyze  # Imported late: most histories have no transactions.

        analysis = analyze.infer_dependencies_and_find_cycles(
            history, meter, of_lists=isinstance(self, ListAppend), linearizable_keys=self.linearizable_keys
        )
        return analyze.build_verdict(analysis, self.name, self.consistency, meter)


class ListAppend(DependencyGraphModel):
    """Elle's list-append: transactions append to lists and read them. The reads reveal the order of the appends."""

    name = "list-append"
    updates = APPENDS


class RegisterTransactions(DependencyGraphModel):
    """Elle's rw-register: transactions write and read registers. Some order of each key's versions must explain all \
reads.
    """

    name = "rw-register"
    updates = WRITES


class Transactions(Model):
    """Transactions of reads, writes and appends on several keys, checked for strict serializability by a search.

    This model tries possible orders of the transactions, so it suits only small histories. Unlike Elle, it does not
    need unique values. Transactions that share no keys, directly or through other transactions, are checked separately.

    The state is a sorted tuple of (key, value) pairs.
    """

    functions = frozenset({"txn", "read", "write"})

    def __init__(self, init: Any = None, name: str = "txn", objects: Mapping[Hashable, int] | None = None) -> None:
        self.name = name
        self._is_init_unknown = init is Start.UNKNOWN
        if init is None or self._is_init_unknown:
            init = {}
        if not isinstance(init, Mapping):
            raise ModelError(f"the initial value of model {name} must be a map of keys to values, not {init!r}")
        self._initial_values = init
        self._group_by_key = objects
        self.init = tuple(sorted(((freeze(key), freeze(value)) for key, value in init.items()), key=repr))

    def prepared(self, history: History) -> Model:
        """Returns a copy of the model in which the keys are split into groups that can be checked separately.

        Two keys are in the same group if one transaction uses both, or if a chain of transactions links them. The
        groups are found with union-find.
        """
        parents: dict[Hashable, Hashable] = {}

        def find_root(key: Hashable) -> Hashable:
            parents.setdefault(key, key)
            while parents[key] != key:
                parents[key] = parents[parents[key]]
                key = parents[key]
            return key

        for op in history:
            keys = [freeze(key) for _, key, _ in op.value]
            for key in keys:
                parents[find_root(key)] = find_root(keys[0])
        group_by_root: dict[Hashable, int] = {}
        group_by_key = {key: group_by_root.setdefault(find_root(key), len(group_by_root)) for key in parents}
        if self._is_init_unknown:
            return Transactions(Start.UNKNOWN, self.name, group_by_key)
        return Transactions(restore_key_types_of_json_object(self._initial_values, parents), self.name, group_by_key)

    def remarks(self, history: History) -> list[str]:
        """Warns if the user gave an initial value for a key that no transaction uses."""
        unused = [key for key in self._initial_values if freeze(key) not in (self._group_by_key or {})]
        return [
            f"the initial value of key {format_frozen_value(freeze(key))} is not used: no transaction names this key"
            for key in unused
        ]

    def partition(self, op: Op) -> Hashable:
        """Returns the ID of the group of keys that the transaction uses, or None if the transaction has no steps.

        Keys that occur in the same transaction are in the same group. Each group is checked separately.
        """
        if self._group_by_key is None or not op.value:
            return None
        return self._group_by_key[freeze(op.value[0][1])]

    def step(self, state: State, op: Op) -> State | None:
        """Applies the micro-operations in order. Each read of a successful transaction must match the current value."""
        values: dict[Hashable, Hashable] = dict(state)
        mops = op.result if op.type == OK else op.value
        for function, raw_key, raw_value in mops:
            key = freeze(raw_key)
            value = freeze(raw_value)
            if function in WRITES:
                values[key] = value
            elif function in APPENDS:
                elements = values.get(key, ())
                if not is_frozen_list(elements):
                    return None
                values[key] = (*elements, value)
            elif op.type != OK:
                continue
            elif key in values:
                if value != values[key]:
                    return None
            elif self._is_init_unknown:
                values[key] = value  # The key's initial value is unknown, so its first read defines it.
            elif value not in _UNWRITTEN_VALUES:
                return None
        return tuple(sorted(values.items(), key=repr))

    def readonly(self, op: Op) -> bool:
        """Returns whether the transaction leaves the model's state unchanged.

        A transaction that only reads normally does. But if the keys' initial values are unknown, a successful read can
        reveal one of them, and the model then stores that value in its state.
        """
        if self._is_init_unknown and op.type == OK:
            return False
        return all(function in READS for function, _, _ in op.value)

    def describe(self, state: State) -> str:
        return (
            "{" + ", ".join(f"{format_frozen_value(key)}: {format_frozen_value(value)}" for key, value in state) + "}"
        )

    def refuses(self, op: Op) -> str:
        functions = READS | WRITES | APPENDS
        error = find_transaction_format_error(op.value, functions, "r, w or append", "the value of a transaction")
        if not error and op.type == OK:
            error = find_transaction_format_error(op.result, functions, "r, w or append", "the result of a transaction")
        if error:
            return error
        if self._is_init_unknown and any(function in APPENDS for function, _, _ in op.value):
            return "an append needs a list, so the first values must not be unknown"
        if op.type == OK:
            return find_request_response_mismatch(op.value, op.result)
        return ""
