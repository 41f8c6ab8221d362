"""Calls the adapter's methods for operator faults, such as `hand_over`, and remembers how they failed."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from typing import Any

from splitbrain.harness.adapters.adapter_errors import PROGRAMMING_ERROR_ADVICE, PersistentErrorDetector
from splitbrain.harness.adapters.cluster_operator import ClusterOperator
from splitbrain.harness.adapters.loader import AdapterCapabilities, AdapterError, AdapterProgrammingError
from splitbrain.harness.cluster import NANOSECONDS, ClusterError

PERSISTENT_SECONDS = 2.0


class OperatorCalls:
    """An operator's calls may fail, because other faults hit the nodes too. Methods may be called from any thread."""

    def __init__(
        self,
        call_adapter: Callable[..., Any],
        now: Callable[[], int],
        stop_run: Callable[[BaseException], None],
        time_scale: float,
    ) -> None:
        """`ask` calls a method beside a node. `stop_run` is called if a method keeps raising programming errors."""
        self._ask, self._now, self._stop_run = call_adapter, now, stop_run
        self._persistence = PersistentErrorDetector(round(PERSISTENT_SECONDS * max(1.0, time_scale) * NANOSECONDS))
        self._errors: dict[tuple[str, str], str] = {}  # (method, node) -> how the latest call failed, if it did
        self._lock = threading.Lock()
        self._maintenance_actions: Collection[str] = ()

    def make_operator(self, nodes: Sequence[str], offer: AdapterCapabilities) -> ClusterOperator:
        """Returns an operator that reaches the adapter through these calls."""
        self._maintenance_actions = offer.maintenance
        return ClusterOperator(
            nodes,
            offer.methods,
            self.call,
            self.recent_errors,
            maintenance_actions=offer.maintenance,
            has_local_state=offer.has_local_state,
        )

    def call(self, node: str, method: str, arguments: Sequence[Any], seconds: float) -> Any:
        """Returns the method's result for a node, or None if the call fails."""
        try:
            result = self._ask(node, method, *arguments, seconds=seconds)
        except AdapterError as error:
            call = f"{method}({', '.join([node, *map(repr, arguments)])})"
            with self._lock:
                self._errors[method, node] = f"{call} failed: {error}"
                is_bug = isinstance(error, AdapterProgrammingError)
                persists = is_bug and self._persistence.record_error((method, node), self._now())
            if persists:
                self._stop_run(
                    ClusterError(f"the adapter is wrong: {call} keeps raising {error}. {PROGRAMMING_ERROR_ADVICE}")
                )
            return None
        with self._lock:
            self._errors.pop((method, node), None)
            self._persistence.record_success((method, node))
        if result is None and method in self._maintenance_actions:
            return True  # an action need not return anything, and None would mean that it failed
        return result

    def recent_errors(self, methods: Collection[str]) -> list[str]:
        """Returns one error for each of the methods whose latest call failed at some node."""
        with self._lock:
            return list({method: error for (method, _), error in self._errors.items() if method in methods}.values())
