"""Clusters of real node processes for the tests, and what to wait for in them."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.catalog import Adapter
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, ready
from splitbrain.harness.cluster import NANOSECONDS, Completion, Fault, FaultProgress, NodeEvent, Report, Request
from splitbrain.harness.clusters.local import open_local
from splitbrain.harness.clusters.real import LiveCluster

NODES = ("n1", "n2", "n3")
PATIENCE = 30.0
STATUS_SECONDS = 0.5
ON_THE_WAY = {"requested", "installed", "bitten", "healed"}


def adapter_of(name: str = "Told", cluster: str = "local") -> Adapter:
    """An adapter of `told_node.py`, ready for a run."""
    file = Path(__file__).with_name("told_node.py")
    chosen = AdapterChoice(str(file), name, settings={"cluster": cluster, "seed": 1})
    found = ready(chosen)
    made = Adapter(file.name, msgspec.structs.replace(chosen, settings=found.settings), found.offer, [], "")
    return msgspec.structs.replace(made, other=made)


def open_in(folder: Path, adapter: Adapter | None = None, nodes: tuple[str, ...] = NODES) -> LiveCluster:
    """Some nodes and a worker beside each."""
    say = partial(print, file=sys.stderr)  # what a test's own process prints is for the test
    return open_local(node_ids=nodes, adapter=adapter or adapter_of(), folder=folder, workers=len(nodes), say=say)


def statuses(cluster: LiveCluster) -> dict[str, dict[str, Any] | None]:
    """What every node says of itself now, asked from beside it; None where one does not answer."""
    return {node: _status_of(cluster, node) for node in cluster.node_ids}


def _status_of(cluster: LiveCluster, node: str) -> dict[str, Any] | None:
    try:
        status: dict[str, Any] = cluster.companions.ask(node, "status", seconds=STATUS_SECONDS)
    except AdapterError:
        return None
    return status


def fault(family: str, kind: str, *targets: str, **parameters: Any) -> Fault:
    order = {"order": NODES, **parameters}
    return Fault(
        id=f"{kind}-{time.monotonic_ns()}", family=family, kind=kind, targets=targets, parameters=order, at=0, until=0
    )


def write(worker: int, prefer: str, value: int, seconds: float) -> Request:
    """An operation that may make attempts for so long, each at most half a second."""
    deadline = round(seconds * NANOSECONDS)
    return Request(
        worker=worker,
        op=f"op-{time.monotonic_ns()}",
        f="write",
        key="k",
        value=value,
        prefer=prefer,
        deadline=deadline,
        attempt_timeout=min(deadline, NANOSECONDS // 2),
    )


def processes_of(folder: Path) -> list[int]:
    """The processes of this machine that name a folder on their command line."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if str(folder).encode() in path.read_bytes():
                found.append(int(path.parent.name))
        except (FileNotFoundError, ProcessLookupError):
            pass  # it has just ended
    return found


def started_in(cluster: LiveCluster) -> list[int]:
    """The nodes' processes, and those in which clients live."""
    companions: list[Any] = [each.process for each in cluster.companions._all.values()]
    return [node.pid for node in cluster.nodes.values()] + [process.pid for process in companions]


def is_running(pid: int) -> bool:
    """Whether there is such a process that has not ended."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in {"Z", "X"}
    except (FileNotFoundError, ProcessLookupError):
        return False


def eventually(holds: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < end, f"never came: {what}"
        time.sleep(0.02)


class Watched:
    """A cluster and all that it has reported."""

    def __init__(self, cluster: LiveCluster) -> None:
        self.cluster = cluster
        self.seen: list[Report] = []
        self._under_way: list[Fault] = []

    def inject(self, of: Fault) -> None:
        self._under_way.append(of)
        self.cluster.inject(of)

    def heal(self, of: Fault) -> None:
        self._under_way.remove(of)
        self.cluster.heal(of.id)

    def mend(self) -> None:
        """Heals and starts what a test that failed has left, so that the next one is judged by itself."""
        for each in list(self._under_way):
            self.heal(each)
        for node in self.cluster.nodes.values():
            node.start()

    def until(self, wanted: Callable[[Report], bool], since: int = 0) -> Report:
        """The first report from `since` on that is wanted."""
        end = self.cluster.now() + round(PATIENCE * NANOSECONDS)
        place = since
        while True:
            for report in self.seen[place:]:
                if wanted(report):
                    return report
            place = len(self.seen)
            assert self.cluster.now() < end, f"not seen in time; seen were {self.seen[-5:]}"
            self.seen += self.cluster.poll(end)

    def phase(self, of: Fault, name: str) -> FaultProgress:
        """The step of a fault that has this name; any step after which it can no longer come is a failure."""

        def wanted(report: Report) -> bool:
            if not isinstance(report, FaultProgress) or report.fault != of.id:
                return False
            assert report.phase == name or report.phase in ON_THE_WAY, report
            return report.phase == name

        found = self.until(wanted)
        assert isinstance(found, FaultProgress)
        return found

    def phases(self, of: Fault) -> list[str]:
        return [each.phase for each in self.seen if isinstance(each, FaultProgress) and each.fault == of.id]

    def do(self, request: Request) -> Completion:
        """An operation and what became of it."""
        self.cluster.submit(request)
        found = self.until(lambda report: isinstance(report, Completion) and report.op == request.op)
        assert isinstance(found, Completion)
        return found

    def event(self, kind: str, since: int = 0, node: str = "") -> NodeEvent:
        found = self.until(
            lambda each: isinstance(each, NodeEvent) and each.kind == kind and node in {"", each.node}, since
        )
        assert isinstance(found, NodeEvent)
        return found

    def leader(self) -> str:
        """The node that all agree on."""
        agreed: list[str] = []

        def settled() -> bool:
            found = [status["leader"] for status in statuses(self.cluster).values() if status]
            agreed[:] = found
            return len(found) == len(NODES) and len(set(found)) == 1 and bool(found[0])

        eventually(settled, "a leader that all nodes know")
        self.seen += self.cluster.poll(0)
        return agreed[0]
