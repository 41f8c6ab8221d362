"""Waits at the end of a run until every watcher has received the last acknowledged change.

A watcher is a client that receives a stream of changes, like an etcd watch. A fault may have silently broken its
connection. So a watcher that is still behind after a short wait opens a new stream.

The checker decides later whether a stream has stalled (`checker/models/watch.py`).
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from splitbrain.harness.analysis.allow_corrupted_nodes_to_fail import find_corrupted_nodes
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.driver.poll_cluster_events import await_and_handle_cluster_events, wait_before_retry
from splitbrain.harness.driver.submit_client_operations import invoke_operation
from splitbrain.harness.driver.worker import Worker
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.generator import Op
from splitbrain.workloads.schedule_invocations import Invocation
from splitbrain.workloads.watch import KEY_PREFIX, WATCHERS

OLD_STREAM_TIMEOUT_NS = 2 * SECOND


def wait_for_watch_clients_to_catch_up(loop: LoopState) -> None:
    """Waits until the watch clients of every node have received the last acknowledged change.

    Does nothing unless the cluster has fully recovered from its faults.
    """
    log = loop.log
    if not loop.newest_revisions or loop.unhealed_nodes or log.unread_keys or log.unresponsive_nodes:
        return
    loop.progress.print_message("waiting until all watchers have received the last change")
    worker_by_node = {loop.home_node_of(worker): worker for worker in loop.workers}
    damaged_nodes = find_corrupted_nodes(log)
    # Test the healthy nodes first, and nodes with damaged files last. The loop below stops as soon as one watch is
    # stuck, which is likely on a damaged node.
    nodes = sorted(loop.nodes_expected_to_serve(), key=lambda node: node in damaged_nodes)
    for workload, revision in loop.newest_revisions.items():
        for node in nodes:
            for watcher in WATCHERS:
                op = Op(workload, "watch", KEY_PREFIX, {"watcher": watcher, "until": revision})
                if node in worker_by_node and not _catch_up(loop, worker_by_node[node], op):
                    return


def _catch_up(loop: LoopState, worker: Worker, op: Op) -> bool:
    """Waits until a watch client has received all changes up to the revision `until`. Returns True on success.

    If the client's requests keep failing, the node that serves them is recorded as unresponsive.
    """
    result = _run_watch(loop, worker, op, round(OLD_STREAM_TIMEOUT_NS * loop.log.time_scale))
    is_damaged = loop.home_node_of(worker) in find_corrupted_nodes(loop.log)
    deadline_ns = loop.new_recovery_deadline()
    while result is None or result["next"] <= op.value["until"]:
        if loop.log.has_node_failure:
            return False
        if not loop.can_wait_until(deadline_ns):
            _report_unresponsive_node(loop, worker, op)
            return False
        wait_before_retry(loop, deadline_ns)
        result = _resume_and_wait(loop, worker, op, may_stall=is_damaged)
        if result is not None and result["next"] > result["start"]:
            deadline_ns = loop.new_recovery_deadline()
        elif result is not None and result["next"] <= op.value["until"]:
            # The watch was reopened, but still delivers no changes. If the node is healthy, nothing needs to be
            # recorded here, because the checker will find this violation in the history. If a fault has damaged the
            # node's files, the node is allowed to stop serving, so just record it as unresponsive.
            if is_damaged:
                _report_unresponsive_node(loop, worker, op)
            return False
    return True


def _resume_and_wait(loop: LoopState, worker: Worker, op: Op, *, may_stall: bool) -> dict[str, Any] | None:
    """Reopens a watch, and waits for it to deliver changes. Returns the result, or None if either step failed.

    Pass `may_stall` for a node that is allowed to deliver nothing, because its files are damaged. The checker reports a
    violation if a single operation both reopens a watch and waits in vain. So with `may_stall`, the two steps are
    recorded in the history as separate operations.
    """
    timeout_ns = loop.log.recovery_timeout_ns
    if not may_stall:
        return _run_watch(loop, worker, replace(op, value={**op.value, "resume": True}), timeout_ns)
    resume = replace(op, value={"watcher": op.value["watcher"], "resume": True})
    if _run_watch(loop, worker, resume, timeout_ns) is None:
        return None
    return _run_watch(loop, worker, op, timeout_ns)


def _report_unresponsive_node(loop: LoopState, worker: Worker, op: Op) -> None:
    # Record the node as unresponsive only if some watch has delivered a change in this run. If no watch has ever
    # worked, the cause may be a misconfigured adapter, for example a wrong password. Such a run should end as "unknown"
    # and not as a bug in the store.
    if loop.has_watch_delivered_change:
        loop.log.unresponsive_nodes.append((op.workload, loop.home_node_of(worker)))


def _run_watch(loop: LoopState, worker: Worker, op: Op, timeout_ns: int) -> dict[str, Any] | None:
    """Sends one watch operation to the node that a client is assigned to. Returns the result, or None on failure."""
    _await_idle(loop, worker)
    if worker.open_op is not None:
        return None
    loop.last_watch_result = None
    timeout_ms = timeout_ns // MILLISECOND
    invoke_operation(loop, Invocation(op, worker.number, timeout_ms, timeout_ms), loop.home_node_of(worker))
    _await_idle(loop, worker)
    return loop.last_watch_result


def _await_idle(loop: LoopState, worker: Worker) -> None:
    deadline_ns = loop.new_recovery_deadline() + loop.log.recovery_timeout_ns
    while worker.open_op is not None and loop.can_wait_until(deadline_ns):
        await_and_handle_cluster_events(loop, deadline_ns)
