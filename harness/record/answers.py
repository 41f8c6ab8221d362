"""Says which responses show that a store works.

An *answer* is a success, or a rejection that a healthy store gives too: a conflict, a failed comparison, or "the lock
is taken". A redirect to a named node is an answer of the node that gave it, but not yet to the operation.

Adapters need not mark conflicts. So any other rejection is a *possible conflict*, except of a blind write: it may
mean "try again" or "the balance is too low" as well as "read only". It is no answer, but it accuses nobody.

If only successes counted, contention would look like an outage. If every rejection counted, a store that rejects each
cas with "read only" would look healthy. A *blind write* is an update that needs no particular state.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import StrEnum

from splitbrain.harness.cluster import OperationAttempt
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.harness.record.client_errors import CAS_REJECTIONS
from splitbrain.harness.record.run_log import RunLog
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import Workload

ANSWER_FIELD = "answer"  # of an attempt in the history


class Answer(StrEnum):
    REJECTION = "rejection"
    REDIRECT = "redirect"
    POSSIBLE_CONFLICT = "possible-conflict"


def classify_answer(workload: Workload, f: str, attempt: OperationAttempt) -> Answer | None:
    """Takes an attempt that did not succeed."""
    if attempt.names_other_node:
        return Answer.REDIRECT
    if not attempt.was_rejected:
        return None
    expects_rejections = workload.allows_rejection or is_user_defined(workload)
    if attempt.was_conflict or attempt.error in CAS_REJECTIONS or expects_rejections:
        return Answer.REJECTION
    if workload.timer_seconds:  # A lease may have expired.
        return Answer.POSSIBLE_CONFLICT if f == workload.update else Answer.REJECTION
    is_blind_write = f == workload.update and f not in {"txn", "transfer"}
    return None if is_blind_write else Answer.POSSIBLE_CONFLICT


def is_user_defined(workload: Workload) -> bool:
    return workload.invariants is not None or bool(workload_source_file(workload.name))


def is_normal_rejection(workload: Workload, attempts: Sequence[OperationAttempt]) -> bool:
    """A user's workload may reach a state in which all updates are rightly rejected, such as "sold out"."""
    return is_user_defined(workload) and any(attempt.was_rejected for attempt in attempts)


def list_proving_updates(workload: Workload) -> list[str]:
    """Returns the operations whose success proves that the store accepts updates. An empty dequeue would not."""
    if workload.invariants is not None:
        return [kind for kind in workload.kinds if kind not in workload.reads]
    # A lock may be taken for good. The final reads of such a workload are updates, and accept a rejection.
    if workload.allows_rejection:
        return []
    return [kind for kind in workload.kinds if kind in {workload.update, "cas"}]


def has_read_succeeded(log: RunLog, workloads: Collection[str]) -> bool:
    """Returns whether the store was seen to handle the final read of one of these workloads.

    If not, the store may be fine: the adapter may have a wrong path or password.
    """
    if not log.capabilities.runs_adapter_code:
        return True
    reads = {(workload, WORKLOADS[workload].final) for workload in workloads}
    return any(type_ == "ok" and (workload, f) in reads for _, workload, f, type_ in log.operations.completions)
