"""A cluster of real nodes as faults see it. Not here: faults."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

import msgspec

from splitbrain.harness.adapters.admin import Operator
from splitbrain.harness.cluster import Edge
from splitbrain.harness.disk.crash_coverage import CrashCoverage
from splitbrain.harness.disk.interface import Disks
from splitbrain.harness.net.interface import accepts
from splitbrain.harness.net.partitions import Cuts
from splitbrain.harness.nodes.node import ClusterNode, Program
from splitbrain.harness.util.waiters import Waiters

CONNECT_SECONDS = 0.2


class FaultContext(msgspec.Struct, frozen=True):
    """Where a fault is done."""

    nodes: dict[str, ClusterNode]
    port: int  # where nodes listen for their clients
    cuts: Cuts | None  # None: nobody here may touch the network
    refusal: str  # why not
    disk_keeper: Disks | None  # None: nobody here hears of what nodes sync
    no_disks: str  # why not
    operator: Operator
    died: Callable[[ClusterNode], None]  # hears of a node that turns out to have ended by itself
    program: Callable[
        [str, str], Program
    ]  # (node, which one of `harness/nodes/node.py`) -> what it can be started from
    acknowledged: Callable[[], int] = lambda: 0  # how many updates have been acknowledged
    is_under_load: Callable[[], bool] = lambda: True  # False once the clients have stopped sending updates
    crash_coverage: CrashCoverage = msgspec.field(default_factory=CrashCoverage)
    failover_seconds: list[float] = msgspec.field(default_factory=list)  # as compound faults have measured them
    waiters: Waiters = msgspec.field(default_factory=Waiters)  # notified of acknowledged updates and serving nodes

    @property
    def network(self) -> Cuts:
        """For faults of links, which are refused where there is none."""
        assert self.cuts is not None
        return self.cuts

    @property
    def disks(self) -> Disks:
        """For faults of disks, which are refused where nobody hears of syncs."""
        assert self.disk_keeper is not None
        return self.disk_keeper

    def listens(self, node: str) -> bool:
        """Whether somebody accepts connections at a node's port; the kernel does so for a process that is stopped, too."""
        address = self.nodes[node].address
        if self.cuts:  # from beside the node: no fault ever cuts its clients off from it
            return self.cuts.network.connects(self.cuts.homes[node], address, self.port) is True
        return accepts(address if ":" in address else f"{address}:{self.port}", CONNECT_SECONDS)

    def outlived(self, killed: Iterable[ClusterNode]) -> list[str]:
        """Those killed nodes at whose port somebody still accepts connections, though nobody has started them again."""
        return [each.node for each in killed if each.while_down(partial(self.listens, each.node))]

    def look(self) -> None:
        """Notes which nodes that were started accept connections by now."""
        for name, node in self.nodes.items():
            if not node.down and not node.serving:
                pid = node.pid
                if self.listens(name):
                    node.listens(pid)
                    self.waiters.notify()


class Hit(msgspec.Struct, frozen=True):
    """Whom a fault hits, now that it is known who leads."""

    nodes: tuple[str, ...]  # the leader last
    edges: tuple[Edge, ...] = ()
