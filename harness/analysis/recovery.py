"""Says which updates must succeed after the last fault, and how users can give a store more time for that."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import OperationAttempt
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.workloads.catalog import WORKLOADS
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
        for name in log.plan.workloads:
            workload = WORKLOADS[name]
            reads = [kind for kind in workload.kinds if workload.is_read(kind, ())]
            for operations, kinds in (("updates", list_proving_updates(workload)), ("reads", reads)):
                outages_ns[operations] = max(outages_ns.get(operations, 0), _measure_outage_ns(log, name, kinds))
    return {operations: ns for operations, ns in outages_ns.items() if ns > log.max_outage_ns}


def _measure_outage_ns(log: RunLog, workload: str, kinds: list[str]) -> int:
    """Returns the time from the last heal to the last failure that preceded the first success."""
    heal_ns = log.last_heal_ns
    successes_ns = (at for at, name, f, type_ in log.completions if (name, type_) == (workload, "ok") and f in kinds)
    success_ns = next((at for at in successes_ns if at > heal_ns), heal_ns)
    failures_ns = [
        op.at_ns - heal_ns
        for op in log.failed
        if op.workload == workload
        and op.f in kinds
        and heal_ns < op.at_ns < success_ns
        and not is_normal_rejection(WORKLOADS[workload], op.attempts)
    ]
    return max(failures_ns, default=0)


def is_normal_rejection(workload: Workload, attempts: Sequence[OperationAttempt]) -> bool:
    """A user's workload may reach a state in which rejections are right, such as "sold out"."""
    is_user_defined = workload.invariants is not None or bool(workload_source_file(workload.name))
    return is_user_defined and any(attempt.was_rejected for attempt in attempts)
