"""Waits after the last fault until the keys with a timer are gone.

*Quiet* time is time without a fault, a new leader or a failed read, any of which may have restarted the timers. A read
that states the quiet time before it lets the model decide that a key is overdue.
"""

from __future__ import annotations

import itertools

from msgspec.structs import replace

from splitbrain.checker.leases.tolerances import GRACE_SECONDS, MAX_DRIFT
from splitbrain.workloads.generator import Op
from splitbrain.workloads.healed_cluster import HealedCluster
from splitbrain.workloads.load import SECOND
from splitbrain.workloads.workload import FinalPhase, Workload

READ_TIMEOUT_NS = 2 * SECOND
MAX_WAITS = 3  # A cluster that keeps changing its leader is never quiet for long enough.
MAX_TTL_SECONDS = 120


class ExpiryWait(FinalPhase):
    def __init__(self) -> None:
        self._is_expiring: dict[Op, bool] = {}  # by the read of each key
        self._permanent: set[Op] = set()  # the keys whose timer may have been removed
        self._longest_ttl_seconds = 0.0

    def observe(self, workload: Workload, op: Op) -> None:
        if op.type == "fail":
            return
        read, ttl = Op(op.workload, "read", op.key), None
        if op.f == "write":
            self._is_expiring[read], ttl = True, op.value.get("ttl")
            if op.value.keys() == {"value"}:
                self._permanent.add(read)
        elif op.f == "persist":
            self._permanent.add(read)
        elif op.f == "read" and read in self._is_expiring:
            self._is_expiring[read] = op.value is not None
        elif op.f in {"grant", "renew"}:
            ttl = op.value
        self._longest_ttl_seconds = min(max(self._longest_ttl_seconds, ttl or 0), MAX_TTL_SECONDS)

    def after_final_reads(self, cluster: HealedCluster) -> None:
        quiet_ns = None if cluster.has_had_clock_fault() else self._await_expiry(cluster)
        argument = None if quiet_ns is None else {"quiet": round(quiet_ns / SECOND, 3)}
        reads = [replace(read, value=argument) for read in self._is_expiring]
        cluster.send_to_every_node(reads, cluster.now() + cluster.recovery_timeout_ns)

    def _await_expiry(self, cluster: HealedCluster) -> int | None:
        """Returns the quiet time if keys have outlasted it, or else None."""
        waiting = [read for read, is_expiring in self._is_expiring.items() if is_expiring]
        waiting = [read for read in waiting if read not in self._permanent]
        if waiting:
            cluster.print_message("waiting until the keys with a lease or a time to live are gone")
        grace_ns = max((GRACE_SECONDS + 1) * SECOND, cluster.recovery_timeout_ns)
        patience_ns = round(self._longest_ttl_seconds * (1 + MAX_DRIFT) * SECOND + grace_ns)
        timeout_ns = round(READ_TIMEOUT_NS * cluster.time_scale)
        deadline_ns = cluster.now() + MAX_WAITS * patience_ns
        quiet_ns = 0
        for node in itertools.cycle(cluster.list_nodes()):
            if not waiting or not cluster.can_wait_until(deadline_ns):
                break
            start_ns, disruptions = cluster.now(), cluster.count_disruptions()
            result = cluster.run_operation(waiting[-1], node, timeout_ns)
            if result is not None and result.value is None:
                waiting.pop()
            else:
                cluster.wait_before_retry(deadline_ns)
            # If the whole machine stood still, the store had no use of that time.
            quiet_ns += min(cluster.now() - start_ns, timeout_ns)
            if result is None or cluster.count_disruptions() != disruptions:
                quiet_ns = 0
            if quiet_ns > patience_ns:
                return quiet_ns
        return None
