"""Tracks whether and when a store's reads and updates succeed again after the last fault."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.cluster import Completion, OperationAttempt
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.harness.record.client_errors import is_failed_operation
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import Recovery
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.workload import Workload

ADVICE_RECOVERY_TIMEOUT = "if the store needs longer to recover, raise `recovery_timeout_seconds` in its adapter"


def list_proving_updates(workload: Workload) -> list[str]:
    """Returns the operations whose success proves that the store accepts updates. An empty dequeue would not."""
    if workload.invariants is not None:
        return [kind for kind in workload.kinds if kind not in workload.reads]
    # A lock may be taken for good. The final reads of such a workload are updates, and accept a rejection.
    if workload.allows_rejection:
        return []
    return [kind for kind in workload.kinds if kind in {workload.update, "cas"}]


def list_workloads_without_final_update(log: RunLog) -> list[str]:
    """Returns the workloads with no successful update since the last heal, or whose updates failed again after it."""
    recovery, last_heal_ns = log.recovery, log.last_heal_ns
    return [
        name
        for name in log.plan.workloads
        if list_proving_updates(WORKLOADS[name])
        and recovery.last_update_ns.get(name, 0) <= max(last_heal_ns, recovery.last_failed_update_ns.get(name, 0))
    ]


def find_slow_recoveries(log: RunLog) -> dict[str, int]:
    """Returns the outages of "reads" and "updates" that ended, but too late."""
    outages_ns = dict(log.recovery.outage_ns)
    if log.recovery.stuck_workloads == []:
        for workload, operations in sorted(log.recovery.served):
            if (invoked_ns := log.recovery.unserved_ns.get(workload, {}).get(operations)) is not None:
                outages_ns[operations] = max(outages_ns.get(operations, 0), invoked_ns - log.last_heal_ns)
    return {operations: ns for operations, ns in outages_ns.items() if ns > log.max_outage_ns}


def track_recovery(recovery: Recovery, op: Op, completion: Completion, invoked_ns: int, *, is_ok: bool) -> None:
    """Records what an operation shows about the store's recovery.

    It counts at its invocation, so that the time that a client waits for a lost response is not held against the store.
    """
    workload = WORKLOADS[op.workload]
    is_update = not workload.is_read(op.f, op.value)
    if is_update and op.f not in list_proving_updates(workload):
        return
    kind = op.workload, "updates" if is_update else "reads"
    last_update_ns = recovery.last_update_ns.get(op.workload, 0)
    if is_ok:
        recovery.served.add(kind)
        if is_update:
            recovery.last_update_ns[op.workload] = max(last_update_ns, invoked_ns)
    elif is_failed_operation(completion) and not is_normal_rejection(workload, completion.attempts):
        if kind not in recovery.served:
            unserved_ns = recovery.unserved_ns.setdefault(op.workload, {})
            unserved_ns[kind[1]] = max(unserved_ns.get(kind[1], 0), invoked_ns)
        last_failure_ns = recovery.last_failed_update_ns.get(op.workload, 0)
        # While the harness waits for another workload, a chance failure must not undo this one's recovery.
        has_come_back = recovery.start_ns and kind in recovery.served and last_update_ns > last_failure_ns
        if is_update and not has_come_back:
            recovery.last_failed_update_ns[op.workload] = max(last_failure_ns, invoked_ns)


def is_normal_rejection(workload: Workload, attempts: Sequence[OperationAttempt]) -> bool:
    """A user's workload may reach a state in which rejections are right, such as "sold out"."""
    is_user_defined = workload.invariants is not None or bool(workload_source_file(workload.name))
    return is_user_defined and any(attempt.was_rejected for attempt in attempts)
