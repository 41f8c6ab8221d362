"""Waits after the last fault until the keys with a timer are gone.

*Quiet* time is time without a fault, a new leader or a failed read, any of which may have restarted the timers. A read
that states the quiet time before it lets the model decide that a key is overdue.
"""

from __future__ import annotations

import itertools

from msgspec.structs import replace

from splitbrain.checker.leases.requests import ADD, CREATE, QUERIES, REPLACE
from splitbrain.checker.leases.tolerances import GRACE_SECONDS, MAX_DRIFT
from splitbrain.workloads.generator import Op
from splitbrain.workloads.healed_cluster import HealedCluster
from splitbrain.workloads.load import SECOND
from splitbrain.workloads.workload import FinalPhase, Workload

READ_TIMEOUT_NS = 2 * SECOND
MAX_WAITS = 3  # A cluster that keeps changing its leader is never quiet for long enough.
MAX_TTL_SECONDS = 120


def _has_found_key(query: Op) -> bool:
    return query.value is not None and query.value is not False


class ExpiryWait(FinalPhase):
    def __init__(self) -> None:
        # By the read of each key, the query to repeat until the key is gone, or None if it is. That is the last query
        # to have found it, since a read might make the store remove a key that it would list forever.
        self._polls: dict[Op, Op | None] = {}
        self._permanent: set[Op] = set()  # the keys whose timer may have been removed
        self._longest_ttl_seconds = 0.0

    def observe(self, workload: Workload, op: Op) -> None:
        if op.type == "fail":
            return
        read, ttl = Op(op.workload, "read", op.key), None
        if op.f == "write":
            self._polls[read], ttl = read, op.value.get("ttl")
            if op.value.keys() == {"value"}:
                self._permanent.add(read)
        elif op.f in {CREATE, REPLACE, "expire"}:  # Their results do not repeat the time to live.
            self._polls[read], ttl = read, workload.timer_seconds
        elif op.f == "persist" or (op.f == ADD and op.value in {None, 1}):
            self._permanent.add(read)
        elif op.f in QUERIES and read in self._polls:
            self._polls[read] = replace(read, f=op.f) if _has_found_key(op) else None
        elif op.f in {"grant", "renew"}:
            ttl = op.value
        self._longest_ttl_seconds = min(max(self._longest_ttl_seconds, ttl or 0), MAX_TTL_SECONDS)

    def after_final_reads(self, cluster: HealedCluster) -> None:
        argument = None if cluster.has_had_clock_fault() else self._await_expiry(cluster)
        reads = [replace(read, value=argument) for read in self._polls]
        cluster.send_to_every_node(reads, cluster.now() + cluster.recovery_timeout_ns)

    def _await_expiry(self, cluster: HealedCluster) -> dict[str, float] | None:
        """Returns the argument that states the quiet time if keys have outlasted it, or else None."""
        waiting = [poll for read, poll in self._polls.items() if poll and read not in self._permanent]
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
            if result is not None and not _has_found_key(result):
                waiting.pop()
            else:
                cluster.wait_before_retry(deadline_ns)
            # If the whole machine stood still, the store had no use of that time.
            quiet_ns += min(cluster.now() - start_ns, timeout_ns)
            if result is None or cluster.count_disruptions() != disruptions:
                quiet_ns = 0
            if quiet_ns > patience_ns:
                argument = {"quiet": round(quiet_ns / SECOND, 3)}
                for poll in waiting[-1:]:
                    cluster.run_operation(replace(poll, value=argument), node, timeout_ns)
                return argument
        return None
