"""Says which updates must succeed after the last fault, and how users can give a store more time for that."""

from __future__ import annotations

from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import Workload

ADVICE_RECOVERY_TIMEOUT = "if the store needs longer to recover, raise `recovery_timeout_seconds` in its adapter"


def list_proving_updates(workload: Workload) -> list[str]:
    """Returns the operations whose success proves that the store accepts updates. An empty dequeue would not."""
    if workload.invariants is not None:
        return [kind for kind in workload.kinds if kind not in workload.reads]
    # A lock may be taken for good. The final reads of such a workload are updates, and accept a rejection.
    return [] if workload.allows_rejection else [workload.update]


def list_workloads_without_final_update(log: RunLog) -> list[str]:
    last_heal_ns = log.last_heal_ns
    return [
        name
        for name in log.plan.workloads
        if list_proving_updates(WORKLOADS[name]) and log.recovery.last_update_ns.get(name, 0) <= last_heal_ns
    ]
