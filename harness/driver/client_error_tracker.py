"""Tracks the errors that clients get during a run, and stops the run if the adapter itself keeps failing."""

from __future__ import annotations

from collections.abc import Hashable

from splitbrain.harness.adapters.clients.adapter_bugs import PersistentErrorDetector
from splitbrain.harness.cluster import ANY_NODE, Completion
from splitbrain.harness.record.client_errors import FailedOperation, is_failed_operation
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.generator import Op, is_cas_on_missing_key


class PersistentAdapterError(Exception):
    """Ends the run. The log has the details."""


class ErrorTracker:
    """Logs failed operations, and distinguishes bugs in the adapter's code from errors of the store."""

    def __init__(self, log: RunLog) -> None:
        self._log = log
        self._detector = PersistentErrorDetector(round(log.plan.time_scale * SECOND))
        # The exceptions that bugs in the adapter have raised during the reads at the end of the run, keyed by (read,
        # node).
        self._final_read_errors: dict[tuple[Hashable, str], str] = {}

    def record_completion(self, op: Op, completion: Completion, now_ns: int) -> None:
        """Records the errors of an operation. Raises `PersistentAdapterError` if the adapter keeps failing."""
        kind = op.workload, op.f
        if not is_failed_operation(completion):
            self._detector.record_success(kind)
            if attempts := tuple(attempt for attempt in completion.attempts if attempt.adapter_error):
                self._log.operations.failed.append(
                    FailedOperation(now_ns, op.workload, op.f, attempts, succeeded_later=True)
                )
            return
        failed = FailedOperation(now_ns, op.workload, op.f, completion.attempts)
        self._log.operations.failed.append(failed)
        if (error := failed.adapter_error) is None:
            return
        if is_cas_on_missing_key(op.f, op.value):
            # An adapter that cannot handle a missing key still tests everything else. The verdict has a warning.
            return
        if self._detector.record_error(kind, now_ns, healthy=not self._log.faults.steps):
            self._log.operations.adapter_failure = op.workload, op.f, error
            raise PersistentAdapterError

    def record_final_read(self, read: Hashable, completion: Completion) -> None:
        """Remembers on which nodes this end-of-run read failed because of a bug in the adapter's code."""
        for attempt in completion.attempts:
            if attempt.adapter_error:
                self._final_read_errors[read, attempt.node] = attempt.adapter_error
            else:
                self._final_read_errors.pop((read, attempt.node), None)

    def final_read_error(self, read: Hashable, node: str) -> str | None:
        """Returns the adapter's exception from the latest attempt of a read at the end of the run, if there was one.

        Only attempts on `node` are considered. Pass `ANY_NODE` to consider all nodes.
        """
        for (failed_read, failed_node), error in self._final_read_errors.items():
            if failed_read == read and node in {ANY_NODE, failed_node}:
                return error
        return None
