"""Implements the game behind `splitbrain play`: a simulated cluster that the player controls step by step.

The player advances the time, isolates and kills nodes, writes and reads one register, and finally checks whether the
history is linearizable.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.adapters.api import LINEARIZABLE
from splitbrain.harness.adapters.builtin.log_dump import format_log_entry_command
from splitbrain.harness.analysis.consistency import check_history_with_step_budget, check_workload_history
from splitbrain.harness.cluster import ClusterReport, Completion, Fault, FaultProgress
from splitbrain.harness.driver.worker import Worker, build_request, classify_completion
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.reports.animation.steps import ClusterStateTracker, VisualiserEvent, VisualiserStep
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.cluster_factory import look_up_node_build_by_name
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions
from splitbrain.harness.simenv.host import StepObserver
from splitbrain.harness.util.units import MILLISECOND, NEVER_NS, SECOND
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.build import CURRENT
from splitbrain.workloads.generator import Op

PLAYABLE_BUILDS = (CURRENT.name, *(f"bug:{name}" for name in BUGS))
WORKLOAD = "register"
REGISTER_KEY = "X"
OPERATION_TIMEOUT_NS = 3 * SECOND
ATTEMPT_TIMEOUT_NS = SECOND
# The number of simulated clients per node. A client runs one operation at a time, so this also limits how many
# operations can be pending at a node.
CLIENTS_PER_NODE = 8
POLL_INTERVAL_NS = 10 * MILLISECOND
# The network is slow enough for the player to see messages in flight.
SLOW_NETWORK = Conditions(network=NetworkConditions(floor=5 * MILLISECOND))
# The fault behind each button of the web page, as (fault type, variant).
FAULT_BY_ACTION = {"cut": ("partition", "isolate"), "kill": ("kill", "kill")}


class PlayerOperation(msgspec.Struct):
    """A read or write that the player has requested, and its result. The page's script reads these fields."""

    # The node to which the player sent the operation. During a partition, the client is on the same side as this node.
    node: str
    f: str
    value: Any
    at_ns: int = msgspec.field(name="at")
    end_ns: int | None = msgspec.field(default=None, name="end")
    type: str = ""  # The type becomes ok, fail or info when the operation completes.
    result: Any = None
    answered_by: str = ""


class Game:
    """One simulated cluster, together with the operations and faults that the player has applied to it."""

    def __init__(self, build: str = "current", node_count: int = 5, seed: int = 1) -> None:
        """Creates the simulated cluster. Raises `ClusterError` if this build of the store cannot be simulated."""
        self.build = build
        self.node_ids = tuple(f"n{number + 1}" for number in range(node_count))
        self.operations: list[PlayerOperation] = []
        worker_count = node_count * CLIENTS_PER_NODE
        self._cluster = SimulatedCluster(
            node_ids=self.node_ids,
            workers=worker_count,
            seed=seed,
            conditions=SLOW_NETWORK,
            build=look_up_node_build_by_name(build),
            observer=StepObserver(),
        )
        self._workers = [Worker(number, worker_count) for number in range(worker_count)]
        self._pending_by_worker: dict[int, PlayerOperation] = {}
        # The text that the web page shows for each log entry, by index and then by term.
        self._entry_labels: dict[int, dict[int, str]] = {}
        self._state_tracker = ClusterStateTracker(self.node_ids, self._entry_labels)
        self._active_fault_ids_by_label: dict[str, str] = {}
        self._faults_by_id: dict[str, Fault] = {}
        self._history: list[dict[str, Any]] = []

    @property
    def now_ns(self) -> int:
        return self._cluster.now()

    @property
    def active_fault_labels(self) -> list[str]:
        """Returns a label such as "cut n1" or "kill n2" for each active fault."""
        return sorted(self._active_fault_ids_by_label)

    def advance_time(self, duration_ms: int) -> list[VisualiserStep]:
        """Runs the simulation for `duration_ms`. Returns the animation frames that show what happened."""
        steps: list[VisualiserStep] = []
        until_ns = self.now_ns + duration_ms * MILLISECOND
        while self.now_ns < until_ns:
            for report in self._cluster.poll(min(until_ns, self.now_ns + POLL_INTERVAL_NS)):
                steps += self._process_cluster_report(report)
        return steps

    def invoke_operation(self, node: str, f: str, value: Any = None) -> None:
        """Starts a read or write of the register, using an idle client of the given node.

        Raises `ValueError` if all of the node's clients are busy.
        """
        node_workers = self._workers[self.node_ids.index(node) :: len(self.node_ids)]
        worker = next((worker for worker in node_workers if worker.open_op is None), None)
        if worker is None:
            raise ValueError(f"all clients at {node} are waiting for a response")
        self._append_to_history(worker.begin_operation(Op(WORKLOAD, f, REGISTER_KEY, value)), worker)
        operation = PlayerOperation(node, f, value, self.now_ns)
        self._pending_by_worker[worker.number] = operation
        self.operations.append(operation)
        self._cluster.submit(build_request(worker, node, OPERATION_TIMEOUT_NS, ATTEMPT_TIMEOUT_NS))

    def toggle_fault(self, action: str, node: str) -> None:
        """Isolates ("cut") or kills ("kill") a node. If that fault is already active, heals it instead."""
        label = f"{action} {node}"
        if label in self._active_fault_ids_by_label:
            self._cluster.heal(self._active_fault_ids_by_label.pop(label))
            return
        fault_type, kind = FAULT_BY_ACTION[action]
        fault_id = f"{fault_type}-{len(self._faults_by_id) + 1}"
        fault = Fault(fault_id, fault_type, kind, (node,), {"order": list(self.node_ids)}, self.now_ns, NEVER_NS)
        self._active_fault_ids_by_label[label] = fault_id
        self._faults_by_id[fault_id] = fault
        self._cluster.inject(fault)

    def capture_current_state(self) -> VisualiserStep:
        """Returns a frame for the web page that shows all nodes as they are now, without a caption."""
        return self._state_tracker.capture_step(VisualiserEvent(self.now_ns, "", "now"), ("", []), 0)

    def check_linearizability(self) -> tuple[str, str]:
        """Returns the checker's verdict on the history so far, and its explanation."""
        verdict = check_workload_history(WORKLOAD, self._history, LINEARIZABLE, check_history_with_step_budget)
        return verdict.verdict, verdict.explanation or verdict.reason

    def _append_to_history(self, op: Op, worker: Worker) -> None:
        event = {
            "i": len(self._history),
            "t": self.now_ns,
            "workload": WORKLOAD,
            "key": REGISTER_KEY,
            "op": worker.op_id,
        }
        self._history.append({**event, "type": op.type, "process": op.process, "f": op.f, "value": op.value})

    def _process_cluster_report(self, report: ClusterReport) -> list[VisualiserStep]:
        """Updates the game with one event from the cluster, and returns the frames that show it on the web page."""
        if isinstance(report, Completion):
            self._complete_operation(report)
            return []
        if isinstance(report, FaultProgress):
            if report.phase not in {FaultPhase.INSTALLED, FaultPhase.HEALED}:
                return []
            return self._visualise_event(
                VisualiserEvent(self.now_ns, "", "fault", self._build_fault_event_fields(report))
            )
        if report.kind == EventKind.INVARIANT_BROKEN:
            caption = f"An invariant is violated, and the simulation ends: {report.fields['sentence']}"
            return self._visualise_event(VisualiserEvent(report.at, report.node, "broken", {"says": caption}))
        self._label_new_log_entries()
        return self._visualise_event(VisualiserEvent(report.at, report.node, report.kind, report.fields))

    def _visualise_event(self, event: VisualiserEvent) -> list[VisualiserStep]:
        """Applies an event to the displayed cluster. Returns one animation frame, or [] if the event is not shown."""
        caption = self._state_tracker.apply_event(event)
        if not caption[0]:
            return []
        return [self._state_tracker.capture_step(event, caption, 0)]

    def _build_fault_event_fields(self, progress: FaultProgress) -> dict[str, Any]:
        """Returns the fields with which the visualiser shows that a fault has started or was healed."""
        fault = self._faults_by_id[progress.fault]
        (node,) = fault.targets
        is_start = progress.phase == FaultPhase.INSTALLED
        fields = {"fault": fault.id, "begins": is_start, "down": [], "cut": []}
        if FAULT_TYPES[fault.family].kills_nodes and is_start:
            return fields | {"says": f"{node} is killed.", "down": progress.resolved.get("nodes", [])}
        if FAULT_TYPES[fault.family].kills_nodes:
            return fields | {"says": f"{node} is started again."}
        caption = f"{node} is cut off from all others." if is_start else f"{node} is connected to the others again."
        return fields | {"says": caption, "cut": progress.resolved.get("edges", [])}

    def _complete_operation(self, completion: Completion) -> None:
        worker = self._workers[completion.worker]
        assert worker.open_op is not None, "a completion belongs to a worker with a pending operation"
        completed_op, _ = classify_completion(worker.open_op, completion)
        self._append_to_history(completed_op, worker)
        worker.end_operation(completed_op)
        operation = self._pending_by_worker.pop(completion.worker)
        operation.end_ns = self.now_ns
        operation.type = completed_op.type
        operation.result = completed_op.value
        operation.answered_by = completion.attempts[-1].node if completion.attempts else ""

    def _label_new_log_entries(self) -> None:
        """Creates the text that the web page shows for each new log entry."""
        for host in self._cluster.hosts.values():
            log = host.core.log
            for index in range(log.last_index, log.base, -1):
                entry = log.entry(index)
                labels_by_term = self._entry_labels.setdefault(index, {})
                if entry.term in labels_by_term:
                    break
                labels_by_term[entry.term] = format_log_entry_command(entry.command)
