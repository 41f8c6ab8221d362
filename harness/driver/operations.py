"""Submits operations to the cluster, and records their invocations and completions in the history."""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.checker.leases.tolerances import CLOCK_FAULT_FIELD
from splitbrain.harness.adapters.clients.responders import (
    CONTACTED_KEY,
    RESPONDERS_FILE,
    get_actual_responding_node,
    get_node_recorded_in_history,
)
from splitbrain.harness.adapters.clients.statements import STATEMENTS_FILE, find_sent_statements
from splitbrain.harness.adapters.declarations.consistency_levels import SESSION_CONSISTENCY_LEVELS
from splitbrain.harness.cluster import ANY_NODE, Completion, OperationAttempt
from splitbrain.harness.driver.clock_faults import measure_seconds_since_clock_fault
from splitbrain.harness.driver.loop_state import RECOVERY_PROBE_KEY, LoopState, ReadId
from splitbrain.harness.driver.worker import Worker, build_request, classify_completion
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.record.answers import ANSWER_FIELD, classify_answer, is_normal_rejection, list_proving_updates
from splitbrain.harness.record.client_errors import is_failed_operation
from splitbrain.harness.util.text import order_independent_repr
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import ASKED_BY_ANYBODY, Op
from splitbrain.workloads.load import Invocation
from splitbrain.workloads.overwrites import is_checked_by_repeating

ANY_IDLE_WORKER = -1
SESSION_LOST_ERROR = ("session-lost", "the client had to reconnect before it got a response")


def invoke_operation(loop: LoopState, invocation: Invocation, preferred_node: str = ANY_NODE) -> None:
    """Assigns an operation to a worker, records its invocation, and submits it to the cluster."""
    if invocation.op.process not in {ASKED_BY_ANYBODY, loop.workers[invocation.worker].process}:
        # In a replay, each operation belongs to a fixed Jepsen process. If that process has already had an `info`
        # result in this run, it may not send any more operations, so skip this one.
        return
    if (op := _bind_operation(loop, invocation.op)) is None:
        return
    if invocation.worker < 0:
        worker = loop.workers[loop.idle_workers.pop(0)]
    else:
        worker = loop.workers[invocation.worker]
        loop.idle_workers.remove(worker.number)
    op = worker.begin_operation(op)
    details: dict[str, Any] = {"patience": [invocation.deadline_ms, invocation.attempt_ms]}
    if loop.is_final_phase and _is_known_to_be_healed(loop, preferred_node):
        details["final"] = True
    if op.f in WORKLOADS[op.workload].reads:
        # Mark the operation as a read in the history. Only the workload knows which operations are reads, and the
        # report generator does not load the workload.
        details["readonly"] = True
    # The start time is recorded before the request is sent. If it were recorded afterwards, the operation might take
    # effect before its recorded start, and the checker could report a violation in a correct store.
    invoked_ns = loop.invoked_ns[worker.number] = loop.elapsed_ns()
    _append_history_event(loop, worker, op, invoked_ns, details)
    if guard := loop.find_guard(op.workload):
        guard.record_invocation(invocation.op, op.process)
    deadline_ns, attempt_timeout_ns = invocation.deadline_ms * MILLISECOND, invocation.attempt_ms * MILLISECOND
    loop.cluster.submit(build_request(worker, preferred_node, deadline_ns, attempt_timeout_ns))
    loop.fault_scheduler.record_event(
        EventKind.OP_INVOKED, preferred_node or loop.home_node_of(worker), loop.elapsed_ns()
    )


def _bind_operation(loop: LoopState, op: Op) -> Op | None:
    create_binder = WORKLOADS[op.workload].binder
    if create_binder is None:
        return op
    if op.workload not in loop.binders:
        loop.binders[op.workload] = create_binder()
    return loop.binders[op.workload].bind(op)


def _is_known_to_be_healed(loop: LoopState, node: str) -> bool:
    if node == ANY_NODE:
        return not loop.unhealed_nodes
    return node not in loop.unhealed_nodes


def _append_history_event(loop: LoopState, worker: Worker, op: Op, at_ns: int, details: dict[str, Any]) -> None:
    event = {
        "t": at_ns,
        "type": op.type,
        "process": op.process,
        "worker": worker.number,
        "workload": op.workload,
        "f": op.f,
        "key": op.key,
        "value": op.value,
        "op": worker.op_id,
        **details,
    }
    loop.recording.append_history_event(event)
    if loop.introspection is None:  # Otherwise `check_recovery` probes the nodes.
        loop.slumps.observe(event)


def handle_completion(loop: LoopState, completion: Completion) -> None:
    """Records an operation as ok, fail or info, passes it back to the workload, and frees its worker."""
    at_ns, worker = loop.elapsed_ns(), loop.workers[completion.worker]
    invoked = worker.open_op
    if invoked is None or completion.op != worker.op_id:
        raise AssertionError(f"worker {worker.number} has {worker.op_id} open, the cluster completed {completion.op}")
    workload = WORKLOADS[invoked.workload]
    completed, error = classify_completion(invoked, completion)
    details = _completion_details(invoked, completion, error)
    if workload.timer_seconds:
        seconds = measure_seconds_since_clock_fault(loop.log, loop.unrecovered_faults, at_ns)
        if seconds is not None:
            details[CLOCK_FAULT_FIELD] = seconds
    if sent := find_sent_statements(completion.attempts):
        if sent["statements"]:
            loop.recording.append_line(STATEMENTS_FILE, {"op": completion.op, "statements": sent["statements"]})
        details["request_kinds"] = sent["request_kinds"]
    session_lost = _has_lost_session(loop, invoked, completion)
    if session_lost and completed.type == "ok" and workload.is_read(invoked.f, invoked.value):
        # The client reconnected during this read. Guarantees such as read-your-writes hold only within one connection,
        # so even a correct store may have returned a stale value. Record the read as `fail`, so that the checker
        # ignores it.
        details["error"] = list(SESSION_LOST_ERROR)
        _append_history_event(loop, worker, msgspec.structs.replace(invoked, type="fail"), at_ns, details)
    else:
        _append_history_event(loop, worker, completed, at_ns, details)
    if (responder := get_actual_responding_node(completion.attempts)) is not None:
        loop.recording.append_line(RESPONDERS_FILE, {"op": completion.op, "node": responder})
    if loop.demands:
        loop.demands.load.record_completion(invoked, completed, completion, loop.invoked_ns[worker.number])
    if loop.inspector:
        loop.inspector.observe(invoked, completed, completion)
    else:
        loop.load.observe(completed)
    if guard := loop.find_guard(invoked.workload):
        guard.record_completion(invoked, completed.type, loop.invoked_ns[worker.number])
    if binder := loop.binders.get(invoked.workload):
        binder.observe(invoked, completed)
    loop.final_phases[workload.final_phase].observe(workload, completed)
    loop.log.operations.completions.append((at_ns, completed.workload, completed.f, completed.type))
    if completed.type == "ok":
        _track_successful_operation(loop, invoked, completed, details["node"], at_ns)
    if _was_served(completed, completion):
        loop.outage_ns, loop.last_served_ns = None, at_ns
    else:
        loop.outage_ns = (loop.outage_ns[0] if loop.outage_ns else at_ns, at_ns)
    loop.frozen_reads.observe(workload, completed, loop.invoked_ns[worker.number], at_ns)
    if loop.introspection is None:  # Otherwise `check_recovery` probes the nodes.
        _track_update(loop, invoked, completion, is_ok=completed.type == "ok")
    if loop.is_final_phase:
        _track_final_operation(loop, invoked, completed, completion)
    elif loop.convergence_results is not None and _was_served(completed, completion):
        read_id = ReadId.from_op(invoked)
        loop.served_convergence_reads.update((read_id, node) for node in _list_asked_nodes(loop, completion))
    worker.end_operation(completed, session_lost=session_lost)
    loop.idle_workers.append(worker.number)
    loop.error_tracker.record_completion(invoked, completion, at_ns)


def _completion_details(op: Op, completion: Completion, error: list[Any] | None) -> dict[str, Any]:
    """Returns the extra fields for an operation's result in the history, such as the node and the error."""
    attempts = completion.attempts
    details: dict[str, Any] = {"node": ""}
    if attempts:
        details["node"] = get_node_recorded_in_history(attempts[-1])
        if isinstance(attempts[-1].body, dict) and CONTACTED_KEY in attempts[-1].body:
            details[CONTACTED_KEY] = attempts[-1].body[CONTACTED_KEY]
    if completion.waited_ns:
        details["waited"] = completion.waited_ns
    if error:
        details["error"] = error
    if error or len(attempts) > 1:
        details["attempts"] = [_describe_attempt(op, attempt) for attempt in attempts]
    return details


def _describe_attempt(op: Op, attempt: OperationAttempt) -> dict[str, str]:
    fields = {"node": attempt.node, "error": attempt.error}
    if not attempt.succeeded and (answer := classify_answer(WORKLOADS[op.workload], op.f, attempt)):
        fields[ANSWER_FIELD] = answer
    return fields


def _track_update(loop: LoopState, op: Op, completion: Completion, *, is_ok: bool) -> None:
    """An update counts at its invocation, so that the wait for a lost response is not held against the store."""
    workload, recovery = WORKLOADS[op.workload], loop.log.recovery
    if op.f not in list_proving_updates(workload) or workload.is_read(op.f, op.value):
        return
    invoked_ns, last_update_ns = loop.invoked_ns[completion.worker], recovery.last_update_ns.get(op.workload, 0)
    if is_ok:
        recovery.last_update_ns[op.workload] = max(last_update_ns, invoked_ns)
    elif is_failed_operation(completion) and not is_normal_rejection(workload, completion.attempts):
        last_failure_ns = recovery.last_failed_update_ns.get(op.workload, 0)
        # While the loop waits for another workload, a chance failure must not undo this one's recovery.
        has_come_back = recovery.start_ns and last_update_ns > max(last_failure_ns, loop.log.last_heal_ns)
        if not has_come_back:
            recovery.last_failed_update_ns[op.workload] = max(last_failure_ns, invoked_ns)


def _has_lost_session(loop: LoopState, op: Op, completion: Completion) -> bool:
    """Returns whether the client's connection failed during an operation, and so ended the client's session.

    Session guarantees, such as read-your-writes, hold only within one connection. For a store that does not use session
    guarantees, the result is always False.
    """
    if loop.plan.promises not in SESSION_CONSISTENCY_LEVELS or WORKLOADS[op.workload].owned:
        return False
    return any(not attempt.has_response and not attempt.definite for attempt in completion.attempts)


def _track_successful_operation(loop: LoopState, invoked: Op, completed: Op, node: str, at_ns: int) -> None:
    """Updates the loop's bookkeeping after a successful operation, such as the results of reads."""
    workload = WORKLOADS[completed.workload]
    if not workload.is_read(invoked.f, invoked.value):
        loop.fault_timing.record_update(at_ns)
    elif loop.convergence_results is not None:
        loop.convergence_results.setdefault(ReadId.from_op(invoked), set()).add(order_independent_repr(completed.value))
    if invoked.f == "txn":
        loop.most_steps[workload.name] = max(loop.most_steps.get(workload.name, 0), len(invoked.value))
    if at_ns < loop.log.times.baseline_end_ns and completed.f == workload.final:
        loop.baseline_read_nodes.add(node)
    loop.fault_scheduler.record_event(EventKind.OP_OK, node, at_ns)


def _track_final_operation(loop: LoopState, invoked: Op, completed: Op, completion: Completion) -> None:
    """Records the result of a read or write that tests the cluster after all faults have ended."""
    workload = WORKLOADS[completed.workload]
    is_read = completed.f == workload.final or is_checked_by_repeating(invoked)
    if is_read:
        loop.error_tracker.record_final_read(ReadId.from_op(invoked), completion)
    if not _was_served(completed, completion):
        return
    if (completed.f, completed.key) == (workload.update, workload.key or RECOVERY_PROBE_KEY):
        loop.has_committed_probe = True
    elif is_read:
        read_id = ReadId.from_op(invoked)
        if completed.value is None:
            loop.empty_final_results[read_id] += 1
        loop.served_final_reads.update((read_id, node) for node in _list_asked_nodes(loop, completion))
        responder = get_actual_responding_node(completion.attempts)
        if responder is None:
            responder = get_node_recorded_in_history(completion.attempts[-1])
        loop.log.final.readers.add(responder)
        loop.log.final.redirectors.update(_list_redirecting_nodes(loop, completion))


def _was_served(completed: Op, completion: Completion) -> bool:
    """Returns whether an operation's result shows that the store works."""
    if completed.type == "ok":
        return True
    # In some workloads a rejection, such as "the lock is taken", is a normal response.
    return (
        WORKLOADS[completed.workload].allows_rejection
        and bool(completion.attempts)
        and completion.attempts[-1].was_rejected
    )


def _list_asked_nodes(loop: LoopState, completion: Completion) -> list[str]:
    """Returns the nodes that need not be asked again after a successful read.

    If a node has redirected the client, or a client library has chosen another one, a retry would go the same way.
    """
    return [completion.attempts[-1].node, *_list_redirecting_nodes(loop, completion)]


def _list_redirecting_nodes(loop: LoopState, completion: Completion) -> list[str]:
    # Decide whether the response "unavailable" shows that a node is working. It does in a store where only the leader
    # serves reads, because a healthy follower may give that response instead of a redirect. Assume such a store if some
    # node served no reads even before the first fault.
    unavailable_means_redirect = len(loop.baseline_read_nodes) < len(loop.client_nodes)
    return [
        attempt.node
        for attempt in completion.attempts
        if attempt.was_redirected or (unavailable_means_redirect and attempt.was_unavailable)
    ]
