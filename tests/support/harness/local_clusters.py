"""Clusters of real node processes for the tests, and what to wait for in them."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, load_and_prepare
from splitbrain.harness.cluster import (
    NANOSECONDS,
    ClusterReport,
    Completion,
    Fault,
    FaultProgress,
    NodeEvent,
    OperationRequest,
)
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.clusters.real_cluster import RealCluster

NODES = ("n1", "n2", "n3")
TIMEOUT_SECONDS = 30.0
STATUS_SECONDS = 0.5
ON_THE_WAY = {"requested", "installed", "bitten", "healed"}


def load_test_adapter(name: str = "Told", cluster: str = "local") -> PreparedAdapter:
    """An adapter of `builtin_node_adapters.py`, ready for a run."""
    file = Path(__file__).with_name("builtin_node_adapters.py")
    chosen = AdapterChoice(str(file), name, settings={"cluster": cluster, "seed": 1})
    found = load_and_prepare(chosen)
    made = PreparedAdapter(
        file.name, msgspec.structs.replace(chosen, settings=found.settings), found.capabilities, [], ""
    )
    return msgspec.structs.replace(made, other_build=made)


def open_cluster_in(
    folder: Path, adapter: PreparedAdapter | None = None, nodes: tuple[str, ...] = NODES
) -> RealCluster:
    """Some nodes and a worker beside each."""
    say = partial(print, file=sys.stderr)  # what a test's own process prints is for the test
    return open_local_cluster(
        node_ids=nodes, adapter=adapter or load_test_adapter(), folder=folder, workers=len(nodes), say=say
    )


def read_node_statuses(cluster: RealCluster) -> dict[str, dict[str, Any] | None]:
    """What every node says of itself now, asked from beside it; None where one does not answer."""
    return {node: _status_of(cluster, node) for node in cluster.node_ids}


def _status_of(cluster: RealCluster, node: str) -> dict[str, Any] | None:
    try:
        status: dict[str, Any] = cluster.client_processes.call_adapter(node, "status", seconds=STATUS_SECONDS)
    except AdapterError:
        return None
    return status


def make_fault(family: str, kind: str, *targets: str, **parameters: Any) -> Fault:
    order = {"order": NODES, **parameters}
    return Fault(
        id=f"{kind}-{time.monotonic_ns()}", family=family, kind=kind, targets=targets, parameters=order, at=0, until=0
    )


def make_write_request(worker: int, prefer: str, value: int, seconds: float) -> OperationRequest:
    """An operation that may make attempts for so long, each at most half a second."""
    deadline = round(seconds * NANOSECONDS)
    return OperationRequest(
        worker=worker,
        op=f"op-{time.monotonic_ns()}",
        f="write",
        key="k",
        value=value,
        preferred_node=prefer,
        deadline_ns=deadline,
        attempt_timeout_ns=min(deadline, NANOSECONDS // 2),
    )


def find_processes_using(folder: Path) -> list[int]:
    """The processes of this machine that name a folder on their command line."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if str(folder).encode() in path.read_bytes():
                found.append(int(path.parent.name))
        except (FileNotFoundError, ProcessLookupError):
            pass  # it has just ended
    return found


def cluster_pids(cluster: RealCluster) -> list[int]:
    """The nodes' processes, and those in which clients live."""
    companions: list[Any] = [each.process for each in cluster.client_processes._processes.values()]
    return [node.pid for node in cluster.nodes.values()] + [process.pid for process in companions]


def is_running(pid: int) -> bool:
    """Whether there is such a process that has not ended."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in {"Z", "X"}
    except (FileNotFoundError, ProcessLookupError):
        return False


def eventually(holds: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + TIMEOUT_SECONDS
    while not holds():
        assert time.monotonic() < end, f"never came: {what}"
        time.sleep(0.02)


class ClusterObserver:
    """A cluster and all that it has reported."""

    def __init__(self, cluster: RealCluster) -> None:
        self.cluster = cluster
        self.reports: list[ClusterReport] = []
        self._under_way: list[Fault] = []

    def inject(self, of: Fault) -> None:
        self._under_way.append(of)
        self.cluster.inject(of)

    def heal(self, of: Fault) -> None:
        self._under_way.remove(of)
        self.cluster.heal(of.id)

    def restore_cluster(self) -> None:
        """Heals and starts what a test that failed has left, so that the next one is judged by itself."""
        for each in list(self._under_way):
            self.heal(each)
        for node in self.cluster.nodes.values():
            node.start()

    def await_report(self, wanted: Callable[[ClusterReport], bool], since: int = 0) -> ClusterReport:
        """The first report from `since` on that is wanted."""
        end = self.cluster.now() + round(TIMEOUT_SECONDS * NANOSECONDS)
        place = since
        while True:
            for report in self.reports[place:]:
                if wanted(report):
                    return report
            place = len(self.reports)
            assert self.cluster.now() < end, f"not seen in time; seen were {self.reports[-5:]}"
            self.reports += self.cluster.poll(end)

    def await_phase(self, of: Fault, name: str) -> FaultProgress:
        """The step of a fault that has this name; any step after which it can no longer come is a failure."""

        def wanted(report: ClusterReport) -> bool:
            if not isinstance(report, FaultProgress) or report.fault != of.id:
                return False
            assert report.phase == name or report.phase in ON_THE_WAY, report
            return report.phase == name

        found = self.await_report(wanted)
        assert isinstance(found, FaultProgress)
        return found

    def phases(self, of: Fault) -> list[str]:
        return [each.phase for each in self.reports if isinstance(each, FaultProgress) and each.fault == of.id]

    def run_request(self, request: OperationRequest) -> Completion:
        """An operation and what became of it."""
        self.cluster.submit(request)
        found = self.await_report(lambda report: isinstance(report, Completion) and report.op == request.op)
        assert isinstance(found, Completion)
        return found

    def await_event(self, kind: str, since: int = 0, node: str = "") -> NodeEvent:
        found = self.await_report(
            lambda each: isinstance(each, NodeEvent) and each.kind == kind and node in {"", each.node}, since
        )
        assert isinstance(found, NodeEvent)
        return found

    def await_leader(self) -> str:
        """The node that all agree on."""
        agreed: list[str] = []

        def settled() -> bool:
            found = [status["leader"] for status in read_node_statuses(self.cluster).values() if status]
            agreed[:] = found
            return len(found) == len(NODES) and len(set(found)) == 1 and bool(found[0])

        eventually(settled, "a leader that all nodes know")
        self.reports += self.cluster.poll(0)
        return agreed[0]
