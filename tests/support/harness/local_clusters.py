"""Opens clusters of real node processes for tests, and waits for the reports of those clusters."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, load_adapter_and_call_prepare
from splitbrain.harness.cluster import ClusterReport, Completion, Fault, FaultProgress, NodeEvent, OperationRequest
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.util.units import SECOND

NODES = ("n1", "n2", "n3")
TIMEOUT_SECONDS = 30.0
STATUS_TIMEOUT_SECONDS = 0.5
INTERMEDIATE_PHASES = {
    FaultPhase.REQUESTED,
    FaultPhase.INSTALLED,
    FaultPhase.STEP,
    FaultPhase.TOOK_EFFECT,
    FaultPhase.HEALED,
}
# Isolating one of three nodes separates its 2 addresses (node and clients) from 4 others, in both directions. That
# makes 16 pairs, minus the 4 pairs between two client addresses.
PAIRS_BLOCKED_BY_ISOLATION = 12


def load_test_adapter(class_name: str = "BuiltinWithStatus", cluster: str = "local") -> PreparedAdapter:
    """Returns an adapter from `builtin_node_adapters.py`, which also serves as its own other build."""
    file = Path(__file__).with_name("builtin_node_adapters.py")
    choice = AdapterChoice(str(file), class_name, settings={"cluster": cluster, "seed": 1})
    loaded = load_adapter_and_call_prepare(choice)
    choice = msgspec.structs.replace(choice, settings=loaded.settings)
    adapter = PreparedAdapter(file.name, choice, loaded.capabilities, [], "")
    return msgspec.structs.replace(adapter, other_build=adapter)


def open_cluster_in(
    folder: Path, adapter: PreparedAdapter | None = None, nodes: tuple[str, ...] = NODES, **options: Any
) -> RealCluster:
    """Starts a local cluster with one worker for each node."""
    # Some tests open a cluster in a subprocess and parse its stdout, so progress messages go to stderr.
    print_to_stderr = partial(print, file=sys.stderr)
    return open_local_cluster(
        node_ids=nodes,
        adapter=adapter or load_test_adapter(),
        folder=folder,
        workers=len(nodes),
        say=print_to_stderr,
        **options,
    )


def read_node_statuses(cluster: RealCluster) -> dict[str, dict[str, Any] | None]:
    """Returns each node's /status as its own clients see it, or None for a node that does not respond."""
    return {node: _read_node_status(cluster, node) for node in cluster.node_ids}


def _read_node_status(cluster: RealCluster, node: str) -> dict[str, Any] | None:
    try:
        status: dict[str, Any] = cluster.client_processes.call_adapter(node, "status", seconds=STATUS_TIMEOUT_SECONDS)
    except AdapterError:
        return None
    return status


def make_fault(fault_type: str, kind: str, *targets: str, **parameters: Any) -> Fault:
    return Fault(f"{kind}-{time.monotonic_ns()}", fault_type, kind, targets, {"order": NODES, **parameters}, 0, 0)


def make_write_request(worker: int, preferred_node: str, value: int, seconds: float) -> OperationRequest:
    """Returns a write that is retried for the given time. Each attempt times out after at most half a second."""
    deadline_ns = round(seconds * SECOND)
    return OperationRequest(
        worker=worker,
        op=f"op-{time.monotonic_ns()}",
        f="write",
        key="k",
        value=value,
        preferred_node=preferred_node,
        deadline_ns=deadline_ns,
        attempt_timeout_ns=min(deadline_ns, SECOND // 2),
    )


def find_processes_using(folder: Path) -> list[int]:
    """Returns the pids of all processes that have the folder on their command line."""
    pids = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        # A process may exit between the listing of /proc and the read.
        with suppress(FileNotFoundError, ProcessLookupError):
            if str(folder).encode() in path.read_bytes():
                pids.append(int(path.parent.name))
    return pids


def cluster_pids(cluster: RealCluster) -> list[int]:
    """Returns the pids of the nodes, followed by the pids of the client processes."""
    client_pids = [client.process.pid for client in cluster.client_processes._processes.values()]
    return [node.pid for node in cluster.nodes.values()] + client_pids


def is_running(pid: int) -> bool:
    """Returns whether the process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in {"Z", "X"}
    except (FileNotFoundError, ProcessLookupError):
        return False


def eventually(condition: Callable[[], bool], description: str) -> None:
    """Polls until the condition holds, and fails the test after a timeout."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out while waiting for: {description}"
        time.sleep(0.02)


class ClusterObserver:
    """Polls a cluster on behalf of a test, and keeps all reports that the cluster has produced."""

    def __init__(self, cluster: RealCluster) -> None:
        self.cluster = cluster
        self.reports: list[ClusterReport] = []
        self._active_faults: list[Fault] = []

    def inject(self, fault: Fault) -> None:
        self._active_faults.append(fault)
        self.cluster.inject(fault)

    def heal(self, fault: Fault) -> None:
        self._active_faults.remove(fault)
        self.cluster.heal(fault.id)

    def inject_and_await_effect(self, fault: Fault) -> FaultProgress:
        self.inject(fault)
        return self.await_phase(fault, FaultPhase.TOOK_EFFECT)

    def heal_and_await_recovery(self, fault: Fault) -> FaultProgress:
        self.heal(fault)
        return self.await_phase(fault, FaultPhase.HEAL_CONFIRMED)

    def restore_cluster(self) -> None:
        """Heals all faults and starts all nodes, so that a failed test does not affect the next test."""
        for fault in list(self._active_faults):
            self.heal(fault)
        for node in self.cluster.nodes.values():
            node.start()

    def await_report(self, is_wanted: Callable[[ClusterReport], bool], since: int = 0) -> ClusterReport:
        """Returns the first wanted report, and ignores the reports before the index `since`."""
        deadline_ns = self.cluster.now() + round(TIMEOUT_SECONDS * SECOND)
        next_index = since
        while True:
            for report in self.reports[next_index:]:
                if is_wanted(report):
                    return report
            next_index = len(self.reports)
            assert self.cluster.now() < deadline_ns, f"timed out; the last reports were {self.reports[-5:]}"
            self.reports += self.cluster.poll(deadline_ns)

    def await_phase(self, fault: Fault, phase: str) -> FaultProgress:
        """Returns the report of the fault's phase. Fails at once if the fault fails or ends in another phase."""

        def is_awaited_phase(report: ClusterReport) -> bool:
            if not isinstance(report, FaultProgress) or report.fault != fault.id:
                return False
            assert report.phase == phase or report.phase in INTERMEDIATE_PHASES, report
            return report.phase == phase

        progress = self.await_report(is_awaited_phase)
        assert isinstance(progress, FaultProgress)
        return progress

    def phases(self, fault: Fault) -> list[str]:
        steps = [report for report in self.reports if isinstance(report, FaultProgress)]
        return [step.phase for step in steps if step.fault == fault.id and step.phase != FaultPhase.STEP]

    def run_request(self, request: OperationRequest) -> Completion:
        self.cluster.submit(request)
        completion = self.await_report(lambda report: isinstance(report, Completion) and report.op == request.op)
        assert isinstance(completion, Completion)
        return completion

    def await_event(self, kind: str, since: int = 0, node: str = "") -> NodeEvent:
        event = self.await_report(
            lambda report: isinstance(report, NodeEvent) and report.kind == kind and node in {"", report.node}, since
        )
        assert isinstance(event, NodeEvent)
        return event

    def await_leader(self) -> str:
        """Waits until all nodes name the same leader, and returns that leader."""
        named_leaders: list[str] = []

        def all_nodes_agree_on_leader() -> bool:
            named_leaders[:] = [status["leader"] for status in read_node_statuses(self.cluster).values() if status]
            return len(named_leaders) == len(NODES) and len(set(named_leaders)) == 1 and bool(named_leaders[0])

        eventually(all_nodes_agree_on_leader, "a leader that all nodes know")
        self.reports += self.cluster.poll(0)
        return named_leaders[0]
