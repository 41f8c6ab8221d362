"""Declares how a workload tests the adapter methods that it needs, on a cluster without faults.

A script is a short sequence of calls on one new key, with their expected results. An `AdapterCheck` is a function, for
what a script cannot express. `harness/adapter_check/` runs both on every adapter that has their methods.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

REPLICATION_TIMEOUT_SECONDS = 5.0  # A healthy store replicates an update to all nodes well within this time.

# Placeholders in scripts. Their text appears in error messages.
ANY_SUCCESS = "anything"
REFUSAL = "NotDone or False"
WITHOUT_ACK = "without acknowledgement"  # an argument of `receive`

ResultPredicate = Callable[[Any, list[Any]], bool]
"""Returns whether a result is correct, given the earlier results of the script."""

Script = tuple[tuple[str, Any, Any], ...]
"""Each call is (adapter method, argument, expected): a value, `ANY_SUCCESS`, `REFUSAL` or a `ResultPredicate`."""


class CallResult(Protocol):
    @property
    def is_ok(self) -> bool: ...

    @property
    def value(self) -> Any: ...

    @property
    def error(self) -> str | None: ...


class CheckClient(Protocol):
    """Calls the adapter's methods."""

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
