"""Declares how a workload tests the adapter methods that it needs, on a cluster without faults.

A script is a short sequence of calls on one new key, with their expected results. An `AdapterCheck` is a function, for
what a script cannot express. `harness/adapter_check/` runs both on every adapter that has their methods.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, NamedTuple, Protocol

import msgspec

REPLICATION_TIMEOUT_SECONDS = 5.0  # A healthy store replicates an update to all nodes well within this time.

# Placeholders in scripts. Their text appears in error messages.
ANY_SUCCESS = "anything"
REFUSAL = "NotDone or False"
WITHOUT_ACK = "without acknowledgement"  # an argument of `receive`

ResultPredicate = Callable[[Any, list[Any]], bool]
"""Returns whether a result is correct, given the earlier results of the script."""

Script = tuple[tuple[str, Any, Any], ...]
"""Each call is (adapter method, argument, expected): a value, `ANY_SUCCESS`, `REFUSAL` or a `ResultPredicate`."""

FunctionAndValue = tuple[str, Any]


class UpdateProbe(msgspec.Struct, frozen=True):
    """Defines a test update, such as an append, and the read that shows how often the update took effect."""

    f: str
    value: Any
    reader: str
    """The name of the operation, such as "read", that another client uses to see whether the update took effect."""
    count_effects: Callable[[Any], int]
    """A function that takes the result of the `reader` operation, and returns how many times the update was applied."""
    setup: tuple[FunctionAndValue, ...] = ()
    """The operations that prepare a key for the update."""
    undo: FunctionAndValue | None = None
    """An operation that reverts an idempotent update, so that a second execution becomes visible."""
    reader_value: Any = None
    """The argument to pass to the `reader` operation."""

    @property
    def name(self) -> str:
        """The operation's name, such as "write". A transaction is named after its first step: "transact append"."""
        return f"{self.f} {self.value[0][0]}" if self.f == "transact" else self.f

    @property
    def required_methods(self) -> list[str]:
        methods = [self.f, self.reader, *(f for f, _ in self.setup)]
        if self.undo:
            methods.append(self.undo[0])
        return methods


class CallResult(Protocol):
    @property
    def is_ok(self) -> bool: ...

    @property
    def value(self) -> Any: ...

    @property
    def error(self) -> str | None: ...


class CheckClient(Protocol):
    """Calls the adapter's methods."""

    @property
    def skipped_requests(self) -> Collection[str]:
        """The kinds of request that the adapter or the store does not support."""

    @property
    def expects_fresh_reads(self) -> bool: ...

    def has_methods(self, *methods: str) -> bool: ...

    def new_key(self) -> str: ...

    def new_value(self) -> int: ...

    def now_seconds(self) -> float: ...

    def run_operation(self, f: str, key: str, value: Any = None) -> CallResult: ...

    def run_or_raise(self, f: str, key: str, value: Any = None) -> Any:
        """Returns the call's value. If the call fails, the whole check is retried, and in the end reported."""


class CheckFindings(Protocol):
    notes: list[str]
    """Observations that are not mistakes."""

    def add_finding(self, method: str, problem: str, advice: str, store_explanation: str | None = None) -> None:
        """Records a mistake. It is only a warning if a bug in the store, `store_explanation`, could cause it too."""


class AdapterCheck(NamedTuple):
    description: str
    """The progress message, such as "watching changes"."""
    run: Callable[[CheckClient, CheckFindings], None]
    required_methods: tuple[str, ...]
