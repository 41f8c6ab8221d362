"""A cluster of real nodes as faults see it. Not here: faults."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

import msgspec

from splitbrain.harness.adapters.cluster_operator import ClusterOperator
from splitbrain.harness.cluster import Edge
from splitbrain.harness.disk.crash_coverage import CrashCoverage
from splitbrain.harness.disk.interface import Disks
from splitbrain.harness.net.interface import is_port_open
from splitbrain.harness.net.partitions import PartitionTracker
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram
from splitbrain.harness.util.waiters import Waiters

CONNECT_SECONDS = 0.2


class FaultContext(msgspec.Struct, frozen=True):
    """Where a fault is done."""

    nodes: dict[str, ClusterNode]
    port: int  # where nodes listen for their clients
    optional_partitions: PartitionTracker | None  # None: nobody here may touch the network
    no_network_reason: str  # why not
    optional_disks: Disks | None  # None: nobody here hears of what nodes sync
    no_disks_reason: str  # why not
    admin: ClusterOperator
    on_unexpected_exit: Callable[[ClusterNode], None]  # hears of a node that turns out to have ended by itself
    get_program: Callable[
        [str, str], NodeProgram
    ]  # (node, which one of `harness/nodes/cluster_node.py`) -> what it can be started from
    acknowledged_updates: Callable[[], int] = lambda: 0  # how many updates have been acknowledged
    is_under_load: Callable[[], bool] = lambda: True  # False once the clients have stopped sending updates
    crash_coverage: CrashCoverage = msgspec.field(default_factory=CrashCoverage)
    failover_seconds: list[float] = msgspec.field(default_factory=list)  # as compound faults have measured them
    waiters: Waiters = msgspec.field(default_factory=Waiters)  # notified of acknowledged updates and serving nodes

    @property
    def partitions(self) -> PartitionTracker:
        """For faults of links, which are refused where there is none."""
        assert self.optional_partitions is not None
        return self.optional_partitions

    @property
    def disks(self) -> Disks:
        """For faults of disks, which are refused where nobody hears of syncs."""
        assert self.optional_disks is not None
        return self.optional_disks

    def accepts_connections(self, node: str) -> bool:
        """Whether somebody accepts connections at a node's port; the kernel does so for a process that is stopped, too."""
        address = self.nodes[node].address
        if self.optional_partitions:  # from beside the node: no fault ever cuts its clients off from it
            return (
                self.optional_partitions.network.can_connect(
                    self.optional_partitions.client_addresses[node], address, self.port
                )
                is True
            )
        return is_port_open(address if ":" in address else f"{address}:{self.port}", CONNECT_SECONDS)

    def find_kill_survivors(self, killed: Iterable[ClusterNode]) -> list[str]:
        """Those killed nodes at whose port somebody still accepts connections, though nobody has started them again."""
        return [each.name for each in killed if each.call_while_down(partial(self.accepts_connections, each.name))]

    def update_serving_nodes(self) -> None:
        """Notes which nodes that were started accept connections by now."""
        for name, node in self.nodes.items():
            if not node.is_down and not node.is_serving:
                pid = node.pid
                if self.accepts_connections(name):
                    node.mark_listening(pid)
                    self.waiters.notify()


class FaultTargets(msgspec.Struct, frozen=True):
    """Whom a fault hits, now that it is known who leads."""

    nodes: tuple[str, ...]  # the leader last
    edges: tuple[Edge, ...] = ()
