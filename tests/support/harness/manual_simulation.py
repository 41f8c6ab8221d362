"""Drives a simulated cluster by hand: operations one at a time, faults where a test wants them, time as it says."""

from __future__ import annotations

from splitbrain.harness.cluster import NANOSECONDS, Completion, Fault, NodeEvent, OperationRequest
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.invariants.step_checks import InvariantChecker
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
    return OperationRequest(worker, f"c{worker}-{number}", f, "x", value, "", NANOSECONDS, NANOSECONDS // 2)


def run_operation(simulated: SimulatedCluster, request: OperationRequest) -> Completion:
    """Does one operation. Of several that are under way it is the first one that ends."""
    simulated.submit(request)
    for _ in range(10_000):
        for report in simulated.poll(simulated.now() + NANOSECONDS):
            if isinstance(report, Completion):
                return report
    raise AssertionError("no completion came")


def advance_time(simulated: SimulatedCluster, seconds: float) -> list[NodeEvent]:
    """Lets simulated time pass; the leaders that are elected meanwhile."""
    end = simulated.now() + round(seconds * NANOSECONDS)
    elections = []
    while simulated.now() < end:
        for report in simulated.poll(end):
            if isinstance(report, NodeEvent):
                assert report.kind not in {"invariant-broken", "process-exited"}, report
                if report.kind == "leader-elected":
                    elections.append(report)
    return elections


def await_event(simulated: SimulatedCluster, kind: str, node: str = "") -> NodeEvent:
    """Lets time pass until a node, or that one, tells of such an event; nothing has happened since."""
    end = simulated.now() + 10 * NANOSECONDS
    while simulated.now() < end:
        for report in simulated.poll(end):
            if isinstance(report, NodeEvent) and report.kind == kind and node in {"", report.node}:
                return report
    raise AssertionError(f"no {kind} came")


def make_fault(name: str, family: str, kind: str, targets: tuple[str, ...], **parameters: object) -> Fault:
    return Fault(name, family, kind, targets, {"order": ("n1", "n2", "n3"), **parameters}, 0, 0)
