"""Lets a test drive a simulated cluster step by step, without the run loop."""

from __future__ import annotations

from splitbrain.harness.cluster import Completion, Fault, NodeEvent, OperationRequest
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.build import CURRENT


def create_cluster(
    coverage: Coverage | None, seed: int = 1, nodes: int = 3, conditions: Conditions | None = None
) -> SimulatedCluster:
    return SimulatedCluster(
        node_ids=tuple(f"n{number + 1}" for number in range(nodes)),
        workers=nodes,
        seed=seed,
        conditions=conditions or Conditions(),
        build=CURRENT,
        observer=InvariantChecker(),
        coverage=coverage,
    )


def make_request(worker: int, number: int, f: str, value: object = None) -> OperationRequest:
    return OperationRequest(worker, f"c{worker}-{number}", f, "x", value, "", SECOND, SECOND // 2)


def run_operation(cluster: SimulatedCluster, request: OperationRequest) -> Completion:
    """Submits an operation, and returns the next completion. That may belong to an operation submitted earlier."""
    cluster.submit(request)
    for _ in range(10_000):
        for report in cluster.poll(cluster.now() + SECOND):
            if isinstance(report, Completion):
                return report
    raise AssertionError("no completion came")


def advance_time(cluster: SimulatedCluster, seconds: float) -> list[NodeEvent]:
    """Lets simulated time pass, asserts that no node fails, and returns the elections during that time."""
    end_ns = cluster.now() + round(seconds * SECOND)
    elections = []
    while cluster.now() < end_ns:
        for report in cluster.poll(end_ns):
            if isinstance(report, NodeEvent):
                assert report.kind not in {"invariant-broken", "process-exited"}, report
                if report.kind == "leader-elected":
                    elections.append(report)
    return elections


def await_event(cluster: SimulatedCluster, kind: str, node: str = "") -> NodeEvent:
    """Lets simulated time pass until `node`, or any node, reports an event of this kind, and stops right there."""
    end_ns = cluster.now() + 10 * SECOND
    while cluster.now() < end_ns:
        for report in cluster.poll(end_ns):
            if isinstance(report, NodeEvent) and report.kind == kind and node in {"", report.node}:
                return report
    raise AssertionError(f"no {kind} came")


def make_fault(name: str, family: str, kind: str, targets: tuple[str, ...], **parameters: object) -> Fault:
    return Fault(name, family, kind, targets, {"order": ("n1", "n2", "n3"), **parameters}, 0, 0)
