"""Gives faults access to a cluster of real nodes: its processes, network, disks and administrative API."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial

import msgspec

from splitbrain.harness.adapters.cluster_admin_actions import ClusterOperator
from splitbrain.harness.cluster import Edge
from splitbrain.harness.disk.crash_point_coverage import CrashCoverage
from splitbrain.harness.disk.disk_fault_interface import Disks
from splitbrain.harness.holds.place_coverage import PlaceCoverage
from splitbrain.harness.holds.tracer import Tracer
from splitbrain.harness.net.network_fault_interface import is_port_open
from splitbrain.harness.net.partitions import PartitionTracker
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram
from splitbrain.harness.topology import NO_PORT, Topology
from splitbrain.harness.util.waiters import Waiters

CONNECT_TIMEOUT_SECONDS = 0.2


class FaultContext(msgspec.Struct, frozen=True):
    """The parts of a real cluster that faults act on and observe."""

    nodes: dict[str, ClusterNode]
    topology: Topology
    # `optional_partitions` is None if the network cannot be controlled, and `no_network_reason` then says why.
    optional_partitions: PartitionTracker | None
    no_network_reason: str | None
    # `optional_disks` is None if fsync cannot be intercepted, and `no_disks_reason` then says why.
    optional_disks: Disks | None
    no_disks_reason: str | None
    admin: ClusterOperator
    # The code that injects a fault calls this function if it finds that a node has exited unexpectedly.
    on_unexpected_exit: Callable[[ClusterNode], None]
    # `get_program(node, build)` returns the program that a node should run. `build` selects one of several ways to
    # start the node. For example, `OTHER_BUILD` selects a second version of the store.
    get_program: Callable[[str, str], NodeProgram]
    tracer: Tracer
    no_routes_reason: str | None = None  # why clients lack addresses of their own
    # This function returns how many updates the store has acknowledged to clients so far.
    acknowledged_updates: Callable[[], int] = lambda: 0
    # This function returns when the newest successful update was sent, as a `time.monotonic()` value. Updates that
    # changed no data do not count.
    newest_update_sent_at: Callable[[], float] = lambda: 0.0
    # `is_under_load` returns whether the clients are still sending updates.
    is_under_load: Callable[[], bool] = lambda: True
    # Given a node's name, this function returns whether the node passes its readiness checks. It is called during the
    # node's startup, once the node's port accepts connections.
    is_ready: Callable[[str], bool] = lambda _node: True
    # Each role (a named group of nodes) has its own admin client, which looks for a leader only among those nodes.
    admin_by_role: dict[str, ClusterOperator] = {}
    crash_coverage: CrashCoverage = msgspec.field(default_factory=CrashCoverage)
    place_coverage: PlaceCoverage = msgspec.field(default_factory=PlaceCoverage)
    # This list holds how long each leader failover took, as measured by the multi-step (compound) faults.
    failover_seconds: list[float] = msgspec.field(default_factory=list)
    # `waiters` wakes up waiting threads whenever an update is acknowledged or a node starts to serve.
    waiters: Waiters = msgspec.field(default_factory=Waiters)

    @property
    def partitions(self) -> PartitionTracker:
        """Returns the object that blocks and unblocks links. Requires a cluster whose network can be controlled."""
        assert self.optional_partitions is not None
        return self.optional_partitions

    @property
    def disks(self) -> Disks:
        """Returns the object that controls the nodes' disks. Requires a cluster whose fsync calls can be intercepted.

        Disk faults can rely on this property, because they never start on any other cluster.
        """
        assert self.optional_disks is not None
        return self.optional_disks

    def restrict_to_role(self, role: str, nodes: Collection[str]) -> FaultContext:
        """Returns a copy of this context that is limited to one role (a named group of nodes).

        The copy contains only `nodes`, and uses the admin client of that role.
        """
        return msgspec.structs.replace(
            self,
            nodes={name: node for name, node in self.nodes.items() if name in nodes},
            admin=self.admin_by_role[role],
            crash_coverage=self.crash_coverage.for_role(role),
        )

    def accepts_connections(self, node: str) -> bool:
        """Returns whether the node's port accepts connections. The kernel accepts them even for a stopped process.

        A node without a port counts as accepting connections while its process runs.
        """
        address, port = self.nodes[node].address, self.topology.port_of(node)
        if port == NO_PORT:
            return not self.nodes[node].is_down and self.nodes[node].runtime.exit_status() is None
        if partitions := self.optional_partitions:
            # A partition must not make the port look closed. So connect from the IP address that this node's clients
            # use. Network faults never block traffic between that address and the node.
            return partitions.network.can_connect(partitions.client_addresses[node], address, port) is True
        if ":" not in address:
            address = f"{address}:{port}"
        return is_port_open(address, CONNECT_TIMEOUT_SECONDS)

    def find_kill_survivors(self, killed: Iterable[ClusterNode]) -> list[str]:
        """Returns the killed nodes whose port still accepts connections, although they have not been restarted."""
        return [node.name for node in killed if node.call_while_down(partial(self.accepts_connections, node.name))]

    def update_serving_nodes(self) -> None:
        """Marks each newly started node as serving once its port accepts connections and the node is ready."""
        for name, node in self.nodes.items():
            if not node.is_down and not node.is_serving:
                pid = node.pid
                if self.accepts_connections(name) and self.is_ready(name):
                    node.mark_listening(pid)
                    self.waiters.notify()


class FaultTargets(msgspec.Struct, frozen=True):
    """The nodes and links that a fault affects, after targets such as `leader` have been resolved."""

    # If the leader is a target, it comes last, so a fault that handles the nodes in order hits the followers first.
    nodes: tuple[str, ...]
    edges: tuple[Edge, ...] = ()
