"""Runs the final phases that workloads declare, and gives them access to the cluster."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.driver.clock_faults import measure_seconds_since_clock_fault
from splitbrain.harness.driver.final_reads import send_to_every_node
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.driver.operations import invoke_operation
from splitbrain.harness.driver.polling import await_and_handle_cluster_events, wait_before_retry
from splitbrain.harness.driver.worker import Worker
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import Invocation


def run_phases_before_final_reads(loop: LoopState) -> None:
    for phase in loop.final_phases.values():
        phase.before_final_reads(LoopCluster(loop))


def run_phases_after_final_reads(loop: LoopState) -> None:
    if loop.unhealed_nodes or loop.log.final.unread_keys or loop.log.final.unresponsive_nodes:
        return
    for phase in loop.final_phases.values():
        phase.after_final_reads(LoopCluster(loop))


class LoopCluster:
    """Implements `HealedCluster` on the run loop."""

    def __init__(self, loop: LoopState) -> None:
        self._loop = loop
        self._worker_by_node = {loop.home_node_of(worker): worker for worker in loop.workers}

    @property
    def time_scale(self) -> float:
        return self._loop.log.time_scale

    @property
    def recovery_timeout_ns(self) -> int:
        return self._loop.log.recovery_timeout_ns

    def now(self) -> int:
        return self._loop.cluster.now()

    def can_wait_until(self, deadline_ns: int) -> bool:
        return self._loop.can_wait_until(deadline_ns)

    def has_node_failure(self) -> bool:
        return self._loop.is_cluster_lost()

    def has_lasting_disagreement(self) -> bool:
        return self._loop.has_lasting_disagreement

    def has_had_clock_fault(self) -> bool:
        return measure_seconds_since_clock_fault(self._loop.log, (), self._loop.elapsed_ns()) is not None

    def count_disruptions(self) -> int:
        log = self._loop.log
        return len(log.nodes.elections) + sum(map(len, self._loop.exits.list_crash_times().values()))

    def wait_before_retry(self, deadline_ns: int) -> None:
        wait_before_retry(self._loop, deadline_ns)

    def list_nodes(self) -> list[str]:
        return [node for node in self._loop.nodes_expected_to_serve() if node in self._worker_by_node]

    def is_corrupted(self, node: str) -> bool:
        return node in find_corrupted_nodes(self._loop.log)

    def run_operation(self, op: Op, node: str, timeout_ns: int) -> Op | None:
        worker = self._worker_by_node[node]
        self._await_idle(worker, self.recovery_timeout_ns)
        if worker.open_op is not None:
            return None
        previous = worker.last_completed
        timeout_ms = timeout_ns // MILLISECOND
        invoke_operation(self._loop, Invocation(op, worker.number, timeout_ms, timeout_ms), node)
        self._await_idle(worker, max(timeout_ns, self.recovery_timeout_ns))
        completed = worker.last_completed
        if completed is None or completed is previous or completed.type != "ok":
            return None
        return completed

    def send_to_every_node(self, ops: Sequence[Op], deadline_ns: int) -> None:
        send_to_every_node(self._loop, ops, deadline_ns)

    def report_unresponsive_node(self, workload: str, node: str) -> None:
        self._loop.log.final.unresponsive_nodes.append((workload, node))

    def print_message(self, message: str) -> None:
        self._loop.progress.print_message(message)

    def _await_idle(self, worker: Worker, operation_timeout_ns: int) -> None:
        deadline_ns = self._loop.new_recovery_deadline() + operation_timeout_ns
        while worker.open_op is not None and self.can_wait_until(deadline_ns):
            await_and_handle_cluster_events(self._loop, deadline_ns)
