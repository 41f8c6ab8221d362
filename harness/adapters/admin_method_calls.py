"""Calls an adapter's administrative methods, such as `change_members`, and remembers their errors."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from typing import Any

from splitbrain.harness.adapters.clients.adapter_bugs import PROGRAMMING_ERROR_ADVICE, PersistentErrorDetector
from splitbrain.harness.adapters.cluster_admin_actions import ClusterOperator
from splitbrain.harness.adapters.loader import AdapterCapabilities, AdapterError, AdapterProgrammingError
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.util.units import SECOND

PERSISTENT_ERROR_SECONDS = 2.0


class OperatorCalls:
    """Calls an adapter's administrative methods, such as `change_members`. May be used from any thread.

    Failed calls are tolerated, because the node may be down or partitioned at the time.
    """

    def __init__(
        self,
        call_adapter: Callable[..., Any],
        now: Callable[[], int],
        stop_run: Callable[[BaseException], None],
        time_scale: float,
    ) -> None:
        """Stores the callbacks. `stop_run` is called if an adapter method keeps raising errors like `TypeError`."""
        self._call_adapter = call_adapter
        self._now = now
        self._stop_run = stop_run
        self._error_detector = PersistentErrorDetector(round(PERSISTENT_ERROR_SECONDS * max(1.0, time_scale) * SECOND))
        # This dict maps a method and a node to the error of the latest call, if that call has failed.
        self._latest_errors: dict[tuple[str, str], str] = {}
        self._lock = threading.Lock()
        self._maintenance_actions: Collection[str] = ()

    def make_operator(self, nodes: Sequence[str], capabilities: AdapterCapabilities) -> ClusterOperator:
        """Returns a `ClusterOperator` that calls the adapter's administrative methods through this object."""
        self._maintenance_actions = capabilities.maintenance
        return ClusterOperator(
            nodes,
            capabilities.methods,
            self.call,
            self.recent_errors,
            maintenance_actions=capabilities.maintenance,
            has_local_state=capabilities.has_local_state,
            removal_is_final=capabilities.removal_is_final,
            joins_by_itself=capabilities.joins_by_itself,
            can_remove_leader=capabilities.can_remove_leader,
            custom_faults=capabilities.custom_faults,
            call_adapter_or_raise=self.call_or_raise,
        )

    def call(self, node: str, method: str, arguments: Sequence[Any], seconds: float) -> Any:
        """Calls an adapter method for a node. Returns the result, or None if the call fails."""
        try:
            result = self._call_adapter(node, method, *arguments, seconds=seconds)
        except AdapterError as error:
            call = f"{method}({', '.join([node, *map(repr, arguments)])})"
            with self._lock:
                self._latest_errors[method, node] = f"{call} failed: {error}"
                is_bug = isinstance(error, AdapterProgrammingError)
                persists = is_bug and self._error_detector.record_error((method, node), self._now())
            if persists:
                self._stop_run(
                    ClusterError(f"the adapter is wrong: {call} keeps raising {error}. {PROGRAMMING_ERROR_ADVICE}")
                )
            return None
        with self._lock:
            self._latest_errors.pop((method, node), None)
            self._error_detector.record_success((method, node))
        if result is None and method in self._maintenance_actions:
            # The action, such as a compaction, succeeded without returning a value. Return True, because callers treat
            # None as a failure.
            return True
        return result

    def call_or_raise(self, node: str, method: str, arguments: Sequence[Any], seconds: float) -> Any:
        """Calls an adapter method for a node, and returns the result. Any failure is raised as `AdapterError`.

        If the failure looks like a bug in the adapter, such as a `TypeError`, this also stops the whole run.

        Use this instead of `call` for adapter methods that rarely run. `call` stops the run only after a bug has shown
        up repeatedly, so it would miss a bug in a rarely used method.
        """
        try:
            return self._call_adapter(node, method, *arguments, seconds=seconds)
        except AdapterProgrammingError as error:
            message = f"{method}({node}) raised {error}"
            self._stop_run(ClusterError(f"the adapter is wrong: {message}. {PROGRAMMING_ERROR_ADVICE}"))
            raise AdapterProgrammingError(message) from error
        except AdapterError as error:
            raise AdapterError(f"{method}({node}) failed: {error}") from error

    def recent_errors(self, methods: Collection[str]) -> list[str]:
        """Returns an error message for each of `methods` that failed the last time it was called on some node."""
        with self._lock:
            return list(
                {method: error for (method, _), error in self._latest_errors.items() if method in methods}.values()
            )
