"""Collects what happens to simulated nodes and clients, such as elections and responses, for the test's main loop."""

from __future__ import annotations

import traceback
from hashlib import blake2b
from typing import Any

import msgspec

from splitbrain.harness.cluster import ClusterReport, Completion, NodeEvent
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.process.kill import kill_node_within_raft_step
from splitbrain.harness.sim.coverage.observer import CoverageListener
from splitbrain.harness.sim.invariants.root_causes import explain_corrupt_log
from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext, kill_node
from splitbrain.harness.simenv.host import NodeCodeError, SimulatedHost
from splitbrain.raftnode.core import OverruledError
from splitbrain.raftnode.events import EventLog

# The exit statuses of a real node after a disk failure and after an uncaught exception. Simulated nodes report the same
# ones.
DISK_FAILURE_EXIT_STATUS = 5
INTERNAL_ERROR_EXIT_STATUS = 70

_encode_msgpack = msgspec.msgpack.Encoder().encode


class SimulatedClusterListener:
    """Collects what happens in a simulated cluster until `SimulatedCluster.poll` passes it to the main loop.

    This class implements `HostListener`.

    Attributes:
        violation_ns: The time of the first invariant violation, or None. Nothing is simulated after a violation.
        ignores_events: True once the run is over. Later Raft events, such as elections, are then ignored.
        subscribed_kinds: The kinds of protocol events that the main loop wants. None means all kinds.
        event_logs: The event log of each node. This dict is empty unless `keeps_event_logs` was set.
    """

    def __init__(self, node_ids: tuple[str, ...], *, keeps_event_logs: bool) -> None:
        self.reports: list[ClusterReport] = []
        self.violation_ns: int | None = None
        self.ignores_events = False
        self.subscribed_kinds: frozenset[str] | None = None
        self.active_faults: dict[str, SimulatedFault] = {}
        self.event_logs = {node: EventLog(node) for node in node_ids} if keeps_event_logs else {}
        self.coverage = CoverageListener()
        # The cluster sets `ctx` later, because `ctx` needs the hosts, and the hosts need this listener.
        self.ctx: SimulatedFaultContext

    def on_operation_completed(self, completion: Completion) -> None:
        self.coverage.on_operation_completed(completion)
        attempts_hash = blake2b(_encode_msgpack(completion.attempts), digest_size=8).digest()
        self.ctx.scheduler.mix_into_hash(completion.worker, int.from_bytes(attempts_hash, "big"))
        self.reports.append(completion)

    def on_protocol_event(self, host: SimulatedHost, kind: str, fields: dict[str, Any]) -> None:
        if self.ignores_events:
            return
        if self.event_logs:
            self.event_logs[host.id].add(kind, fields, self.ctx.scheduler.now_ns)
        self.coverage.on_protocol_event(host, kind, fields)
        if kind == EventKind.LEADER_ELECTED:
            self.ctx.leaders = self.ctx.leaders.after_election(fields["term"], host.id)
        if self.subscribed_kinds is None or kind in self.subscribed_kinds:
            self._report_node_event(host.id, kind, fields)

    def on_disk_failure(self, host: SimulatedHost, message: str) -> None:
        """Stops a node whose disk has failed.

        If no active fault explains the disk failure, the stop is reported as an unexpected exit of the node.
        """
        self.coverage.record_hit("disk-stops-node" if host.up else "start-fails")
        if host.up:
            kill_node(self.ctx, host.id, power_cut=False)
        is_expected = any(
            FAULT_TYPES[active.fault.family].fails_disks and host.id in active.nodes
            for active in self.active_faults.values()
        )
        if not is_expected:
            self._report_process_exit(host, DISK_FAILURE_EXIT_STATUS, [message])

    def on_start_refused(self, host: SimulatedHost, message: str) -> None:
        """Reports a node that refuses to start because it finds its data corrupted.

        Refusing is correct if a fault has flipped a bit on the node's disk. Otherwise it is a violation, because a node
        must be able to recover from whatever a crash leaves on its disk.
        """
        if host.has_bit_rot:
            self.coverage.record_hit("start-refused")
            # The node stays down for the rest of the run, because the simulator never repairs a disk.
            self.ctx.down_reasons.setdefault(host.id, []).append("refused")
            self._report_node_event(host.id, EventKind.START_REFUSED, {"why": message})
            return
        cause = explain_corrupt_log(host.disk.files.unsynced_appends)
        diagnosis, _, _advice_for_operators = message.partition("; bring it back")
        facts = [
            f"{host.id} refuses to start on the data that crashes have left on its disk",
            cause.explanation,
            diagnosis,
        ]
        self.report_violation(InvariantViolation("recovery", ": ".join(filter(None, facts)), host.id, cause.name))

    def on_undetected_bit_rot(self, host: SimulatedHost) -> None:
        message = f"{host.id} starts on a log in which a bit has flipped, and does not notice"
        self.report_violation(InvariantViolation("rot-noticed", message, host.id))

    def on_planned_crash(self, host: SimulatedHost) -> None:
        self.coverage.record_hit("dies-between-effects")
        kill_node_within_raft_step(self.ctx, host.id)

    def on_node_code_error(self, failure: NodeCodeError) -> None:
        """Kills a simulated node whose code has raised an exception, and reports this as a process crash."""
        host, error = failure.host, failure.error
        kill_node(self.ctx, host.id, power_cut=False)
        if isinstance(error, SystemExit):
            self._report_process_exit(host, error.code, [])
            return
        if isinstance(error, OverruledError):
            # The node has stopped itself, because the leader tried to overwrite entries that the node had already
            # committed. That can legitimately happen only after a majority of the nodes have lost their disks. No such
            # loss has happened here, so report a violation.
            message = f"{host.id} stops: {error}"
            self.report_violation(InvariantViolation("state-machine-safety", message, host.id, "overruled"))
            return
        traceback_lines = "".join(traceback.format_exception(error)).splitlines()
        summary = str(error).replace("\n", " ") if isinstance(error, AssertionError) else ""
        if not summary:
            summary = f"{error!r} in {traceback.extract_tb(error.__traceback__)[-1].name}"
        last_lines = [*traceback_lines[-2:], f"assertion failed: {summary}"]
        self._report_process_exit(host, INTERNAL_ERROR_EXIT_STATUS, last_lines)

    def report_violation(self, violation: InvariantViolation) -> None:
        if self.violation_ns is None:
            self.violation_ns = self.ctx.scheduler.now_ns
        fields = {
            "rule": violation.rule,
            "cause": violation.cause,
            "sentence": str(violation),
            "evidence": violation.message,
        }
        self._report_node_event(violation.node, EventKind.INVARIANT_BROKEN, fields)

    def _report_process_exit(self, host: SimulatedHost, exit_status: object, last_lines: list[str]) -> None:
        self._report_node_event(host.id, EventKind.PROCESS_EXITED, {"code": exit_status, "last_lines": last_lines})

    def _report_node_event(self, node: str, kind: str, fields: dict[str, Any]) -> None:
        self.reports.append(NodeEvent(node, kind, self.ctx.scheduler.now_ns, fields))
