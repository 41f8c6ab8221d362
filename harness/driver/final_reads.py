"""Reads the final state of a healed cluster: reads all keys, and compares the replicas."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from splitbrain.harness.adapters.api import LINEARIZABLE, READ_AFTER_WRITE
from splitbrain.harness.adapters.declarations.consistency_levels import get_required_consistency_model
from splitbrain.harness.cluster import ANY_NODE
from splitbrain.harness.diagnosis.anomalies import LAG
from splitbrain.harness.diagnosis.lowered import SkippedCheck
from splitbrain.harness.driver.demands import KEPT_DIFFERING
from splitbrain.harness.driver.known_waits import LAG_SYMPTOM, is_known_wait, record_vain_wait
from splitbrain.harness.driver.loop_state import FINAL_ATTEMPT_TIMEOUT_MS, FINAL_TIMEOUT_FACTOR, LoopState, ReadId
from splitbrain.harness.driver.operations import invoke_operation
from splitbrain.harness.driver.overtime import wait_overtime
from splitbrain.harness.driver.polling import await_and_handle_cluster_events, wait_before_retry
from splitbrain.harness.driver.replica_comparison import ReplicaComparison, select_nodes_to_compare
from splitbrain.harness.outcome import Check
from splitbrain.harness.record.answers import has_read_succeeded
from splitbrain.harness.record.calm_periods import find_exiting_nodes
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import Invocation

CONVERGED_AFTER_NS = SECOND  # How long read results must stay unchanged before the nodes count as converged.
REPLICA_CONFIRMATION_NS = 2 * SECOND
REPLICA_POLL_INTERVAL_NS = 500 * MILLISECOND
UNCOMPARED_REPLICAS = SkippedCheck(Check.REPLICAS, "the run had failed, and the nodes did not all serve")


class PendingFinalRead(NamedTuple):
    """A read that has yet to be sent at the end of the run. If `node` is `ANY_NODE`, the client picks the node."""

    op: Op
    node: str


def await_convergence(loop: LoopState) -> set[str]:
    """Gives the nodes of a weakly consistent store time to converge after the faults.

    This function only waits. Whether the nodes really agree is checked later.

    Returns the nodes that were still failing to serve some workload's reads when the recovery timeout expired. If some
    key could not be read from any node, the result also contains the placeholder `ANY_NODE`.
    """
    reads = [op for op in loop.list_final_ops() if may_return_stale_state(op, loop.plan.promises)]
    if not reads or loop.is_cluster_lost():
        return set()
    loop.progress.print_message(f"the faults are over; waiting until {_name_read_nodes(loop)} return the same results")
    deadline_ns = loop.new_recovery_deadline()
    stable_since_ns = loop.cluster.now()
    previous_results: dict[ReadId, set[str]] = {}
    overdue_nodes: set[str] = set()
    while loop.can_wait_until(min(deadline_ns, stable_since_ns + CONVERGED_AFTER_NS)):
        # The reads are repeated until their results stop changing. Only the values are compared, not the nodes that
        # returned them. Otherwise a change of leader would look like a change of the data.
        is_first_round = loop.convergence_results is None
        results = loop.convergence_results = {}
        send_to_every_node(loop, reads, deadline_ns)
        if is_first_round:
            overdue_nodes = _await_recovering_nodes(loop, reads, deadline_ns)
            if overdue_nodes and _read_in_overtime(loop, reads, loop.served_convergence_reads):
                overdue_nodes, deadline_ns = set(), loop.new_recovery_deadline()
        if results != previous_results or any(len(values) > 1 for values in results.values()):
            stable_since_ns = loop.cluster.now()
        previous_results = results
        wait_before_retry(loop, deadline_ns)
    loop.convergence_results = None
    return overdue_nodes


def _await_recovering_nodes(loop: LoopState, reads: list[Op], deadline_ns: int) -> set[str]:
    """Waits until the nodes serve reads again after the faults, and returns those that miss the deadline.

    This comes before the wait for convergence, because a node that has just come back may still need time to catch up.
    """
    if loop.introspection is not None:
        # The harness can inspect these nodes' internal state, as in the simulator. In that case `check_recovery` waits
        # for them to recover, so there is no need to wait here.
        return set()
    served = loop.served_convergence_reads
    missing = list_missing_reads(loop, reads, served)
    missing = _read_until_served(loop, missing, reads, served, deadline_ns, overdue_nodes=set())
    if loop.cluster.now() < deadline_ns:
        return set()
    return {read.node for read in missing}


def may_return_stale_state(op: Op, store_consistency: str) -> bool:
    workload = WORKLOADS[op.workload]
    if not workload.is_read(op.f, op.value):
        return False
    if workload.invariants is not None or workload.timer_seconds:
        return store_consistency != LINEARIZABLE
    return get_required_consistency_model(op.workload, store_consistency) != LINEARIZABLE


def send_to_every_node(loop: LoopState, ops: Sequence[Op], deadline_ns: int) -> None:
    """Sends each operation once to every node, and waits until all of them have completed."""
    send_reads(loop, [PendingFinalRead(op, node) for node in loop.nodes_expected_to_serve() for op in ops], deadline_ns)


def send_reads(loop: LoopState, pending: list[PendingFinalRead], deadline_ns: int) -> None:
    while (pending or loop.has_operations_in_flight()) and loop.can_wait_until(deadline_ns):
        while _invoke_next_read(loop, pending, timeout_factor=1):
            pass
        if pending or loop.has_operations_in_flight():
            await_and_handle_cluster_events(loop, deadline_ns)


def _invoke_next_read(loop: LoopState, pending: list[PendingFinalRead], timeout_factor: int) -> bool:
    """Starts the first read in `pending` that some idle client can send, and removes it from the list.

    Returns False if no read can be started now.
    """
    if not loop.idle_workers:
        return False
    if loop.log.nodes.abandoned:
        pending[:] = [read for read in pending if read.node not in loop.log.nodes.abandoned]
    for index, (op, node) in enumerate(pending):
        worker = _find_idle_worker_for_node(loop, node)
        if worker is not None:
            del pending[index]
            timeout_ms = round(loop.plan.operation_timeout_ms * timeout_factor * loop.log.time_scale)
            # A final read may be larger than those of the load, and must not fail for lack of time.
            growth = min(timeout_factor, 1 + len(loop.failed_read_rounds_ns))
            usual_ms = max(FINAL_ATTEMPT_TIMEOUT_MS, loop.plan.attempt_timeout_ms)
            attempt_timeout_ms = round(usual_ms * growth * loop.log.time_scale)
            invoke_operation(loop, Invocation(op, worker, timeout_ms, attempt_timeout_ms), node)
            return True
    return False


def _find_idle_worker_for_node(loop: LoopState, node: str) -> int | None:
    """Returns an idle client worker that may send a read to `node`, or None if there is none.

    If the store is not linearizable, only the workers that normally use `node` qualify. Any other worker may already
    have seen newer data on its usual node. Reading from `node` could then violate monotonic reads even in a correct
    store.
    """
    candidates = loop.idle_workers
    if node != ANY_NODE and loop.plan.promises != LINEARIZABLE and len(loop.workers) >= len(loop.client_nodes):
        candidates = [number for number in candidates if loop.home_node_of(loop.workers[number]) == node]
    return candidates[0] if candidates else None


def run_final_reads(loop: LoopState, reads: list[Op], overdue_nodes: set[str]) -> None:
    """Reads every key from every node at the end of the run. Retries failed reads until the recovery timeout.

    Does not wait for `overdue_nodes`, which have already been unavailable for a whole recovery timeout in
    `await_convergence`.
    """
    pending = [PendingFinalRead(op, node) for node in loop.nodes_expected_to_serve() for op in reads]
    loop.log.final.read_count = max(loop.log.final.read_count, len(reads))
    keys = {key for op in reads for key in op.list_keys()}
    loop.progress.print_message(
        f"the faults are over; reading {format_count(len(keys), 'key')} from {_name_read_nodes(loop)}"
    )
    deadline_ns = loop.new_recovery_deadline()
    if _read_until_served(loop, pending, reads, loop.served_final_reads, deadline_ns, overdue_nodes):
        _read_in_overtime(loop, reads, loop.served_final_reads)
    loop.log.recovery.waited_ns["reads"] = loop.elapsed_ns() - loop.log.recovery.start_ns
    _record_missing_reads(loop, list_missing_reads(loop, reads, loop.served_final_reads))


def _name_read_nodes(loop: LoopState) -> str:
    if len(loop.client_nodes) == len(loop.plan.node_ids):
        return "all nodes"
    return f"the nodes that serve clients ({', '.join(loop.client_nodes)})"


def _read_in_overtime(loop: LoopState, reads: list[Op], served: set[tuple[ReadId, str]]) -> bool:
    """Retries the missing reads, unless more time would not explain them. Returns whether all have succeeded."""
    log = loop.log
    missing = list_missing_reads(loop, reads, served)
    silent_nodes = {read.node for read in missing} - {ANY_NODE}
    exiting_nodes = find_exiting_nodes(log, loop.elapsed_ns()) & loop.exits.find_crash_looping_nodes(0)
    if silent_nodes and silent_nodes <= find_corrupted_nodes(log) | exiting_nodes:
        return False
    workloads = {read.op.workload for read in missing}
    has_no_earlier_read = any(WORKLOADS[name].final not in WORKLOADS[name].kinds for name in workloads)
    if not has_read_succeeded(log, workloads) and not (has_no_earlier_read and log.recovery.last_update_ns):
        return False
    return wait_overtime(
        loop, "reads", lambda deadline_ns: not _read_until_served(loop, missing, reads, served, deadline_ns, set())
    )


def _read_until_served(
    loop: LoopState,
    pending: list[PendingFinalRead],
    reads: list[Op],
    served: set[tuple[ReadId, str]],
    deadline_ns: int,
    overdue_nodes: set[str],
) -> list[PendingFinalRead]:
    """Sends the `pending` reads, and retries until all required reads have succeeded or the deadline passes.

    Returns the required reads that have not succeeded. The main loop adds each successful read to `served`.
    """
    started_at_ns = round_start_ns = loop.elapsed_ns()
    while loop.can_wait_until(deadline_ns):
        while _invoke_next_read(loop, pending, FINAL_TIMEOUT_FACTOR):
            pass
        if pending or loop.has_operations_in_flight():
            await_and_handle_cluster_events(loop, deadline_ns)
            continue
        pending = list_missing_reads(loop, reads, served)
        _track_read_outage(loop, round_start_ns, has_failed=bool(pending))
        round_start_ns = loop.elapsed_ns()
        # Stop retrying if all required reads have succeeded. Also stop if the remaining reads are all for nodes that
        # keep crashing, or that have already missed their recovery deadline.
        if {read.node for read in pending} <= overdue_nodes | loop.exits.find_crash_looping_nodes(started_at_ns):
            break
        # Pause before retrying the reads that failed. `await_and_handle_cluster_events` is no use as a pause, because
        # it returns as soon as any node reports an event.
        wait_before_retry(loop, deadline_ns)
    return list_missing_reads(loop, reads, served)


def _track_read_outage(loop: LoopState, round_start_ns: int, *, has_failed: bool) -> None:
    """Measures an outage by the failed rounds of reads, since reading many keys takes a healthy store time too."""
    rounds_ns, outages_ns = loop.failed_read_rounds_ns, loop.log.recovery.outage_ns
    if has_failed:
        # The first round reads all keys, so its failure may have come at its end.
        rounds_ns.append(round_start_ns if rounds_ns else loop.elapsed_ns())
    elif rounds_ns:
        outages_ns["reads"] = max(outages_ns.get("reads", 0), rounds_ns[-1] - rounds_ns[0])
        rounds_ns.clear()


def list_missing_reads(loop: LoopState, reads: list[Op], served: set[tuple[ReadId, str]]) -> list[PendingFinalRead]:
    """Returns the reads that must still succeed, now that all faults have ended, before the run can pass.

    Two things are required. Every key must be read from at least one node. And every node must serve at least one read
    of each workload, to show that the node works again.
    """
    served_ids = {read_id for read_id, _ in served}
    served_workloads = {(read_id.workload, node) for read_id, node in served}
    missing = [PendingFinalRead(op, ANY_NODE) for op in reads if ReadId.from_op(op) not in served_ids]
    one_read_per_workload = {op.workload: op for op in reads}
    for workload, op in one_read_per_workload.items():
        for node in loop.nodes_expected_to_serve():
            if (workload, node) not in served_workloads:
                missing.append(PendingFinalRead(op, node))
    return missing


def _record_missing_reads(loop: LoopState, missing: list[PendingFinalRead]) -> None:
    loop.log.final.unread_keys = [op.key for op, node in missing if node == ANY_NODE]
    loop.log.final.unresponsive_nodes = [(op.workload, node) for op, node in missing if node != ANY_NODE]
    abandoned = [node for node in loop.client_nodes if node in loop.log.nodes.abandoned]
    loop.log.final.unresponsive_nodes += [(workload, node) for workload in loop.plan.workloads for node in abandoned]
    # Reads that never succeeded are normally blamed on the store. They are blamed on the adapter only if every one of
    # them failed because of a bug in the adapter's code, and none for another reason such as a timeout.
    adapter_errors = [loop.error_tracker.final_read_error(ReadId.from_op(op), node) for op, node in missing]
    if adapter_errors and all(adapter_errors):
        loop.log.final.adapter_error = adapter_errors[0]


def compare_replicas(loop: LoopState) -> None:
    """Checks that nodes of the same kind, such as all database nodes, hold the same data."""
    nodes = select_nodes_to_compare(loop.log, loop.unrecovered_faults | loop.unhealed_nodes)
    for role in loop.plan.topology.roles:
        _compare_replicas_until_decided(loop, [node for node in nodes if node in role.nodes])


def _compare_replicas_until_decided(loop: LoopState, nodes: list[str]) -> None:
    """Compares the nodes' local copies of the data repeatedly, until they are equal or a difference persists."""
    if loop.read_replica is None or len(nodes) < 2 or loop.log.ending.missed_demand == KEPT_DIFFERING:
        return
    if loop.should_stop_load():
        loop.log.skipped_checks.append(UNCOMPARED_REPLICAS)
        return
    if loop.plan.promises == READ_AFTER_WRITE:
        loop.log.caveats.append(f"the replicas were not compared: {READ_AFTER_WRITE} lets a minority miss a write")
        return
    comparison = begin_replica_comparison(loop, nodes)
    comparison.run_round(loop.elapsed_ns())
    if comparison.summary is None:
        loop.progress.print_message("waiting for the replicas to converge")
    while comparison.summary is None:
        wait_before_retry(loop, loop.cluster.now() + REPLICA_POLL_INTERVAL_NS, REPLICA_POLL_INTERVAL_NS)
        if loop.should_stop_load():
            loop.log.skipped_checks.append(UNCOMPARED_REPLICAS)
            return
        comparison.run_round(loop.elapsed_ns())
    loop.progress.print_message(comparison.summary)
    line = {"t": loop.elapsed_ns(), "node": "", "kind": "replicas-compared", "summary": comparison.summary}
    loop.recording.append_line("cluster.jsonl", line)
    if comparison.is_complete:
        loop.log.final.compared_replicas.update(nodes)
    else:
        loop.log.caveats.append(comparison.summary)
    if comparison.finding is not None:
        loop.log.findings.append(comparison.finding)
        if comparison.finding.part == LAG:
            record_vain_wait(loop.log, LAG_SYMPTOM, loop.elapsed_ns() - (comparison.finding.at_ns or 0))
    elif comparison.longest_lag_ns >= loop.log.recovery_timeout_ns:
        seconds = comparison.longest_lag_ns / SECOND
        loop.log.caveats.append(f"a lagging replica stood still for {seconds:.0f} s; {ADVICE_RECOVERY_TIMEOUT}")


def begin_replica_comparison(
    loop: LoopState, nodes: Sequence[str], circumstance: str = "all faults had healed"
) -> ReplicaComparison:
    assert loop.read_replica
    timeout_ns, lag_timeout_ns = _choose_replica_timeouts(loop)
    return ReplicaComparison(
        nodes,
        loop.read_replica,
        {op.key for op in loop.list_final_ops()},
        loop.elapsed_ns(),
        timeout_ns,
        lag_timeout_ns=lag_timeout_ns,
        is_lag_known=is_known_wait(loop.log, LAG_SYMPTOM),
        read_history=loop.recording.read_history,
        circumstance=circumstance,
    )


def _choose_replica_timeouts(loop: LoopState) -> tuple[int, int]:
    """Returns for how long any difference may stay the same, and one that may be a lag."""
    log, timeout_ns = loop.log, loop.log.recovery_timeout_ns
    if loop.has_lasting_disagreement:  # The replicas have had their time to catch up.
        return min(timeout_ns, REPLICA_CONFIRMATION_NS), 0
    # Missing the default timeout is no violation.
    return timeout_ns, timeout_ns if log.recovery.declared_timeout_seconds else log.longest_wait_ns
