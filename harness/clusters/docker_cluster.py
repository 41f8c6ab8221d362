"""Runs a cluster as Docker containers on a dedicated bridge network.

Every node has a fixed address on that network. The client process of each node, and the harness itself, have addresses
on the host's side of the bridge. So every partition can be expressed as a set of blocked address pairs.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.container_commands import CONTAINER_PREFIX_VARIABLE
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.cleanup_steps import CleanupStep
from splitbrain.harness.clusters.cluster_backend_base import ClusterBackend
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.clusters.container_node import ContainerNodeRuntime, ContainerSpec
from splitbrain.harness.clusters.first_start import FirstStart
from splitbrain.harness.clusters.network_sidecar_container import SidecarNetwork
from splitbrain.harness.clusters.orphans import reap_all_orphans, reap_docker_orphans
from splitbrain.harness.clusters.process_node import ChildProcessStarter
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.docker_engine import (
    NAME_PREFIX,
    Engine,
    choose_context_variables,
    connect_to_engine,
    create_network,
    format_engine_error,
    is_bridge_on_host,
    remove_container,
    remove_network,
    start_idle_container_to_keep_bridge,
)
from splitbrain.harness.containers.images import Image, resolve_image_id
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient
from splitbrain.harness.faults.catalog import any_fault_needs_fsync_interception
from splitbrain.harness.net.client_routes import ClientRoutes, format_endpoint
from splitbrain.harness.net.netns.bridge_network import BridgeNetwork
from splitbrain.harness.net.netns.nftables import MissingFeatureError
from splitbrain.harness.net.network_fault_interface import FIRST_CLIENT_OCTET, ProcessHandle
from splitbrain.harness.nodes.cluster_node import NodeProgram, NodeRuntime
from splitbrain.harness.process.ledger import ProcessLedger, temp_folder_prefix
from splitbrain.harness.process.seccomp_probe import find_seccomp_problem
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.threads import map_in_threads

ROUTER_MODULE = "splitbrain.harness.net.proxy.client_router"
HOST_CONNECTIONS_FILE = "host-connections.jsonl"
MAX_NAMED_ENDPOINTS = 5


class DockerBackend(ClusterBackend):
    """Runs nodes as containers, and client processes on the host with addresses on the run's bridge."""

    network: BridgeNetwork | SidecarNetwork | None = None
    disks: DiskDaemonClient | None = None
    needs_client_routes = False

    def __init__(
        self,
        engine: Engine,
        image: Image,
        run_folder: Path,
        reports: ReportQueue,
        print_message: Callable[[str], None],
        role_images: Mapping[str, Image] | None = None,
    ) -> None:
        """Creates the backend. Nodes run in `image`, unless `role_images` has another image for their kind of node."""
        super().__init__(run_folder)
        self.engine = engine
        self.image = image
        self._role_images = role_images or {}
        self.containers: list[ContainerNodeRuntime] = []
        self.starter = self._child_starter = ChildProcessStarter()
        self._print_message = print_message
        self._reports = reports
        self._ledger = ProcessLedger(self.run_id, uses_containers=True)
        self._docker_network_exists = False
        # Podman deletes a network's bridge when no container uses it. An idle placeholder container prevents that.
        self._placeholder_id: str | None = None
        self._routes: ClientRoutes | None = None
        self._most_free_bytes = 0  # on the engine's disk
        self.no_disks_reason = self.no_routes_reason = find_seccomp_problem()

    def set_up_infrastructure(self, node_count: int) -> None:
        """Creates the Docker network, and sets up fault injection on its bridge if the privileges allow that.

        Raises `ClusterError` if the network cannot be created on this machine.
        """
        if self.no_routes_reason and self.needs_client_routes:
            raise ClusterError(f"the clients cannot be led to the containers, since {self.no_routes_reason}")
        # Ctrl-C is deferred until each new Docker resource has been recorded, so that the clean-up can remove it.
        with defer_interrupts():
            self.bridge = create_network(self.engine, self.run_id)
            self._docker_network_exists = True
            if not is_bridge_on_host(self.bridge):
                tools_image = self._ensure_tools_image()
                self._placeholder_id = start_idle_container_to_keep_bridge(
                    self.engine, tools_image, self.run_id, self.bridge
                )
            if not is_bridge_on_host(self.bridge):
                raise ClusterError(
                    "the Docker engine's networks are not on this machine: it serves another machine or a virtual one,"
                    " runs without root, or is a Podman older than 4.2. Use a local Linux engine that runs as root, or"
                    " --cluster local"
                )
            client_addresses = [self.address_of_host(FIRST_CLIENT_OCTET + index) for index in range(node_count)]
            self._take_control_of_bridge(client_addresses)
            self._temporary_folder = Path(tempfile.mkdtemp(prefix=temp_folder_prefix()))
            self.temporary_folders = {"the shared volumes": self._temporary_folder}
            remove_folder = partial(shutil.rmtree, self._temporary_folder, ignore_errors=True)
            self.cleanup_stack.append(("removing the temporary files", remove_folder))

    def _take_control_of_bridge(self, client_addresses: list[str]) -> None:
        """Sets up `network`, which injects partitions on the Docker bridge.

        If this process lacks the privileges, a privileged sidecar container does the work.

        If both ways fail, `no_network_reason` records why.
        """
        try:
            self.network = BridgeNetwork(f"{NAME_PREFIX}{self.run_id}", self.bridge.interface, client_addresses)
        except HostError as direct_error:
            try:
                self.network = SidecarNetwork(
                    self.engine,
                    self._ensure_tools_image(),
                    self.run_id,
                    self.bridge.interface,
                    client_addresses,
                    self._reports.report_error,
                )
            except HostError as sidecar_error:
                self.no_network_reason = f"by this process: {direct_error}; by a helper container: {sidecar_error}"

    def _ensure_tools_image(self) -> str:
        """Returns the Docker image for the harness's own containers, such as the network sidecar.

        Those containers need a shell, Python and msgspec, which the store's image may lack.
        """
        return ensure_node_image(PROJECT_ROOT, self._print_message, self.engine)

    def address_of_host(self, last_octet: int) -> str:
        return self.bridge.address(last_octet)

    def wrap_program(self, program: NodeProgram) -> NodeProgram:
        image = self._role_images.get(program.role) or program.image or self.image
        program = msgspec.structs.replace(program, image=image)
        if image.folders:
            # The container runs programs from mounted host folders, and these programs expect the host's environment.
            program = msgspec.structs.replace(program, environment={**os.environ, **program.environment})
        return program

    def create_runtime(self, program: NodeProgram) -> NodeRuntime:
        socket_folder = self._create_disk_socket_folder(program)
        spec = ContainerSpec(self.run_id, program.image or self.image, self.bridge, program, socket_folder)
        container = ContainerNodeRuntime(self.engine, spec, self._reports.report_error, self._update_probe_address)
        self.containers.append(container)
        return container

    def _create_disk_socket_folder(self, program: NodeProgram) -> Path | None:
        return self.disks.create_launcher_folder(program.name, program.folder / "data") if self.disks else None

    def _update_probe_address(self, address: str, pid: int) -> None:
        """Records which process has this IP address, so that connectivity tests can enter its network namespace.

        A `pid` of 0 means that the container with this address is not running.
        """
        if self.network is None:
            return
        if not pid:
            self.network.unregister_address(address)
            return
        try:
            self.network.register_address(address, pid)
        except HostError as error:
            if isinstance(error, MissingFeatureError):
                self._reports.report_error(ClusterError(str(error)))
            # Otherwise the container has already exited, which the harness will notice when its output ends.
            self.network.unregister_address(address)

    def start_client_process(
        self, address: str, python_arguments: Sequence[str], streams: tuple[int, int, int]
    ) -> ProcessHandle:
        *options, client_module = python_arguments
        arguments = (*options, *self._wrap_client_module(address, client_module))
        environment = {**os.environ, CONTAINER_PREFIX_VARIABLE: f"{NAME_PREFIX}{self.run_id}-"}
        environment |= choose_context_variables()  # for the adapter's `docker exec`
        return self.starter.start(address, (sys.executable, *arguments), environment, self.folder, streams)

    def _wrap_client_module(self, address: str, client_module: str) -> Sequence[str]:
        """Returns the arguments of `python -m` that start a client process."""
        if self.no_routes_reason:
            return (client_module,)
        routes_file = self._temporary_folder / "routes.json"
        if self._routes is None:
            self._routes = self._build_client_routes()
            routes_file.write_bytes(msgspec.json.encode(self._routes))
        # The client's own address exists only if the harness controls the bridge.
        return (ROUTER_MODULE, str(routes_file), address if self.network else "", client_module)

    def _build_client_routes(self) -> ClientRoutes:
        return ClientRoutes(self.bridge.subnet, str(self.folder / HOST_CONNECTIONS_FILE), host_ports=self.host_ports)

    def measure_layers(self, least_bytes: float) -> dict[str, int]:
        """The engine counts slowly, and includes the holes of sparse files. So what its disk has lost is a cap."""
        with suppress(OSError, sdk.RequestException):
            free_bytes = shutil.disk_usage(self._engine_folder).free
            self._most_free_bytes = max(self._most_free_bytes, free_bytes)
            if (lost_bytes := self._most_free_bytes - free_bytes) >= least_bytes:
                return {each.node: min(lost_bytes, each.measure_layer()) for each in self.containers}
        return {}

    @cached_property
    def _engine_folder(self) -> str:
        return str(self.engine.info()["DockerRootDir"])

    def list_caveats(self) -> list[str]:
        if reason := self.no_routes_reason:
            return [f"not tested: network faults for clients, and whether they stay within the test, since {reason}"]
        endpoints = self._routes.read_host_connections() if self._routes else []
        if not endpoints:
            return []
        names = list(map(format_endpoint, endpoints[:MAX_NAMED_ENDPOINTS]))
        if len(endpoints) > len(names):
            names.append(f"{len(endpoints) - len(names)} more")
        return [self._describe_host_connections(join_with_and(names))]

    def _describe_host_connections(self, endpoints: str) -> str:
        return (
            f"connections of clients to {endpoints} were refused: that is this machine, outside the test. For a helper"
            " of yours, add its port to the adapter's `host_ports`"
        )

    def teardown_steps(self) -> Iterator[CleanupStep]:
        yield "removing the containers", partial(map_in_threads, ContainerNodeRuntime.remove_container, self.containers)
        if self._placeholder_id:
            yield "removing the placeholder container", partial(remove_container, self.engine, self._placeholder_id)
        if self._docker_network_exists:
            yield "removing the run's network", self._remove_docker_network
        if self.network:
            yield "releasing the bridge", self._release_bridge
        yield "stopping the process starter", self._child_starter.close
        if self.disks:
            yield "stopping the disk daemon", self.disks.close
        yield from reversed(self.cleanup_stack)
        yield "removing the list of the run's processes", self._delete_ledger_if_clean
        yield "closing the connection to the engine", self.engine.close

    def _remove_docker_network(self) -> None:
        try:
            remove_network(self.engine, self.bridge.id)
        except sdk.RequestException as error:
            raise ClusterError(format_engine_error(error)) from error
        self._docker_network_exists = False

    def _release_bridge(self) -> None:
        assert self.network is not None
        self.network.close()
        self.network = None

    def _delete_ledger_if_clean(self) -> None:
        """Deletes the file that lists this run's processes, unless a container or a network could not be removed.

        If the file remains, a later run finds it and removes the leftovers.
        """
        has_containers = any(container.is_created for container in self.containers)
        if not (self._docker_network_exists or self.network or has_containers):
            self._ledger.delete_file()


BackendFactory = Callable[[Engine, PreparedAdapter, Path, ReportQueue, Callable[[str], None]], DockerBackend]


def _create_docker_backend(
    engine: Engine, adapter: PreparedAdapter, folder: Path, reports: ReportQueue, say: Callable[[str], None]
) -> DockerBackend:
    assert adapter.image is not None, "the adapter was not prepared for a Docker cluster"
    roles = adapter.capabilities.roles
    role_images = {role.name: Image(resolve_image_id(engine, role.image), role.image) for role in roles if role.image}
    return DockerBackend(engine, adapter.image, folder, reports, say, role_images)


def open_docker_cluster(
    *,
    node_ids: tuple[str, ...],
    adapter: PreparedAdapter,
    folder: Path,
    workers: int,
    say: Callable[[str], None],
    families: Collection[str] = (),
    first_start: FirstStart | None = None,
    create_backend: BackendFactory = _create_docker_backend,
) -> RealCluster:
    """Starts a cluster of containers, and waits until all nodes accept connections.

    `families` names the fault types that the run will inject. Some of them need the nodes' fsync calls to be
    intercepted from the start.

    Cleans up and raises `ClusterError` if Docker is unavailable or refuses, or if a node does not start.
    """
    engine = connect_to_engine()
    for orphan in [*reap_all_orphans(), *reap_docker_orphans(engine)]:
        say(f"removed {orphan}, left behind by an earlier run")
    reports = ReportQueue()
    try:
        backend = create_backend(engine, adapter, folder, reports, say)
    except ClusterError:
        engine.close()
        raise
    if any_fault_needs_fsync_interception(families) and not backend.no_disks_reason:
        with (folder / "disks.log").open("ab") as daemon_log:
            backend.disks = DiskDaemonClient(daemon_log, reports.report_error)
    try:
        return RealCluster(node_ids, adapter, backend, reports, workers, first_start)
    except ClusterError:
        for caveat in backend.list_caveats():
            say(caveat)
        raise
