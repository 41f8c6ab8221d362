"""Defines `ClusterBackend`, the base class for the code that is specific to local, Docker or external clusters."""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from splitbrain.harness.adapters.clients.process_pool import ClientProcesses
from splitbrain.harness.clusters.cleanup_steps import CleanupStep
from splitbrain.harness.disk.disk_fault_interface import Disks
from splitbrain.harness.holds.tracer import Tracer
from splitbrain.harness.net.network_fault_interface import Network, ProcessHandle, ProcessStarter
from splitbrain.harness.nodes.cluster_node import ClusterNode, NodeProgram, NodeRuntime


class ClusterBackend:
    """Assigns addresses, starts nodes and client processes, and tears down the infrastructure of a `RealCluster`.

    Attributes:
        starts_nodes: False if the nodes are already running, and must be left as they were found.
        starts_all_nodes_itself: True if `start_all_nodes` decides the order of the nodes' first start.
        network: Controls partitions and delays. If it is None, `no_network_reason` explains why.
        disks: Intercepts the nodes' file system calls. If that is impossible, `no_disks_reason` explains why.
        host_ports: The adapter's. `RealCluster` sets them before `set_up_infrastructure`.
        key_prefix: Keeps the keys of this run apart from the data that the store already holds.
        starter: Starts the client processes.
        client_processes: Gives access to the adapter. `RealCluster` sets it once the client processes are running.
        tracer: Holds threads of the nodes. `RealCluster` sets it before `set_up_infrastructure`.
        temporary_folders: The folders that the nodes share, by what messages call each.
        cleanup_stack: The steps that release the backend's resources, in reverse order, after all nodes have exited.
    """

    starts_nodes = True
    starts_all_nodes_itself = False
    is_relayed = False
    network: Network | None = None
    no_network_reason: str | None = None
    disks: Disks | None = None
    no_disks_reason: str | None = None
    no_routes_reason: str | None = None  # see `FaultContext`
    key_prefix = ""
    host_ports: tuple[int, ...] = ()
    starter: ProcessStarter
    client_processes: ClientProcesses
    tracer: Tracer

    def __init__(self, run_folder: Path) -> None:
        self.run_id = secrets.token_hex(4)
        self.folder = run_folder.absolute()
        self.cleanup_stack: list[CleanupStep] = []
        self.temporary_folders: dict[str, Path] = {}

    def set_up_infrastructure(self, node_count: int) -> None:
        """Creates the network and other resources that must exist before any node or client starts."""

    def create_data_folder(self, node: str) -> Path:
        """Creates the node's data folder, and returns the path under which the node sees that folder."""
        data_folder = self.folder / "nodes" / node / "data"
        data_folder.mkdir(parents=True, exist_ok=True)
        return data_folder

    def address_of_host(self, last_octet: int) -> str:
        """Returns the address of a node or a client process, given the last number of its IP address.

        The result is an IP address. For a node of an external cluster, it is HOST:PORT instead.
        """
        raise NotImplementedError

    def wrap_program(self, program: NodeProgram) -> NodeProgram:
        """Returns a copy of a node's launch settings, with this backend's wrapper commands and environment added."""
        return program

    def create_runtime(self, program: NodeProgram) -> NodeRuntime:
        """Returns the object that controls a node's process, container or external server. Starts nothing yet."""
        raise NotImplementedError

    def start_all_nodes(
        self, nodes: Mapping[str, ClusterNode], describe_slow_start: Callable[[str, float], str]
    ) -> None:
        """Starts the nodes for the first time, and waits until they serve.

        Raises `ClusterError` if a node does not start.
        """
        raise NotImplementedError

    def is_node_healthy(self, node: str) -> bool:
        """Returns whether a starting node has passed the health check that its container defines, if there is one."""
        return True

    def has_memory_limit(self, node: str) -> bool:
        """Returns whether the kernel may kill the node for its own use of memory, while the machine has enough."""
        return False

    def start_client_process(
        self, address: str, python_arguments: Sequence[str], streams: tuple[int, int, int]
    ) -> ProcessHandle:
        """Starts a Python process for clients at the given address."""
        return self.starter.start(address, (sys.executable, *python_arguments), os.environ, self.folder, streams)

    def list_caveats(self) -> list[str]:
        """Returns what the user must know about this cluster, whatever the outcome. Also works after the teardown."""
        return []

    def find_shared_files(self) -> dict[str, str]:
        """Returns, by node, a file that it has written although other programs or runs may use it too."""
        return {}

    def measure_layers(self, least_bytes: float) -> dict[str, int]:
        """Returns, by node, what its container has written outside its mounts. It may miss `least_bytes`."""
        return {}

    def restore_external_nodes(self) -> None:
        """Undoes all faults on nodes that run outside the harness. Raises `ClusterError` on failure.

        This must happen before the client processes stop, because they run the adapter code that undoes the faults.
        """

    def teardown_steps(self) -> Iterator[CleanupStep]:
        """Yields the steps that release the backend's resources after all nodes have exited."""
        return reversed(self.cleanup_stack)
