"""A cluster of containers on a network of their own.

Every node has a fixed address there, every group of clients (those with the same home node) one of its own on the host's
side of the bridge, and so does the harness: whatever is cut is cut between addresses. Not here: what a container is
(`container_node.py`), where images come from (`harness/containers/`).
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from pathlib import Path

import msgspec
from requests.exceptions import RequestException

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.cleanup_steps import CleanupStep
from splitbrain.harness.clusters.container_node import ContainerMachine, ContainerSpec
from splitbrain.harness.clusters.docker_sidecar import SidecarNetwork
from splitbrain.harness.clusters.first_start_crash import FirstStart
from splitbrain.harness.clusters.process_node import ChildProcessStarter
from splitbrain.harness.clusters.real_cluster import ClusterBackend, RealCluster
from splitbrain.harness.clusters.reap_orphans import reap_all_orphans, reap_docker_orphans
from splitbrain.harness.clusters.report_queue import ReportQueue
from splitbrain.harness.containers.docker_engine import (
    NAME_PREFIX,
    Engine,
    connect_to_engine,
    create_network,
    format_engine_error,
    is_bridge_on_host,
    remove_container,
    remove_network,
    start_bridge_placeholder,
)
from splitbrain.harness.containers.images import Image, run_in_image
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.disk.daemon_client import DiskDaemonClient, wrap_in_container_launcher
from splitbrain.harness.faults.catalog import any_needs_sync_tracking
from splitbrain.harness.net.interface import FIRST_CLIENT_OCTET, ProcessHandle
from splitbrain.harness.net.netns.bridge_network import BridgeNetwork
from splitbrain.harness.nodes.cluster_node import NodeProgram, NodeRuntime
from splitbrain.harness.process import init, setuid
from splitbrain.harness.process.orphans import ProcessLedger
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.threads import map_in_threads

ASK_SECONDS = 20.0
FIRST_PROCESS = Path(init.__file__).read_text(encoding="utf-8")
OTHER_USER = Path(setuid.__file__).read_text(encoding="utf-8")
FROM_ADDRESS = "splitbrain.harness.net.proxy.bind_source"


class DockerBackend(ClusterBackend):
    """See `Backend`. The processes of clients are this machine's, which has addresses on the run's bridge."""

    network: BridgeNetwork | SidecarNetwork | None = None
    disks: DiskDaemonClient | None = None
    python = ""  # that of the image, which holds together what a node starts

    def __init__(
        self, engine: Engine, image: Image, folder: Path, reports: ReportQueue, say: Callable[[str], None]
    ) -> None:
        """Nothing is made yet; `make` does."""
        super().__init__(folder)
        self.engine, self.image = engine, image
        self._say, self._reports = say, reports
        self.containers: list[ContainerMachine] = []
        self.starter = self._children = ChildProcessStarter()
        self._ledger = ProcessLedger(self.run_id, uses_containers=True)
        self._network_made = False
        self._keeper = ""  # the container that keeps the bridge; Docker needs none

    def set_up_infrastructure(self, nodes: int) -> None:
        """Makes the network, and takes control of it where that is allowed. Raises `ClusterError`."""
        with defer_interrupts():  # what the engine was asked for is known here before anybody may want it removed
            self.bridge = create_network(self.engine, self.run_id)
            self._network_made = True
            if not is_bridge_on_host(self.bridge):
                self._keeper = start_bridge_placeholder(self.engine, self._tools(), self.run_id, self.bridge)
            if not is_bridge_on_host(self.bridge):
                raise ClusterError(
                    "the Docker engine's networks are not on this machine: it serves another machine or a virtual one,"
                    " runs without root, or is a Podman older than 4.2. Use a local Linux engine that runs as root, or"
                    " --cluster local"
                )
            self._take_control([self.address_of_host(FIRST_CLIENT_OCTET + number) for number in range(nodes)])

    def _take_control(self, addresses: list[str]) -> None:
        """By the first way that works."""
        try:
            self.network = BridgeNetwork(f"{NAME_PREFIX}{self.run_id}", self.bridge.interface, addresses)
        except HostError as here:
            try:
                self.network = SidecarNetwork(
                    self.engine,
                    self._tools(),
                    self.run_id,
                    self.bridge.interface,
                    addresses,
                    self._reports.report_error,
                )
            except HostError as by_helper:
                self.no_network_reason = f"by this process: {here}; by a helper container: {by_helper}"

    def _tools(self) -> str:
        """An image with what containers of our own need, which those of a store may lack: a shell, and Python with msgspec."""
        return ensure_node_image(PROJECT_ROOT, self._say, self.engine)

    def address_of_host(self, last: int) -> str:
        return self.bridge.address(last)

    def wrap_program(self, program: NodeProgram) -> NodeProgram:
        if (program.image or self.image).folders:  # with this machine's programs goes what they find here
            program = msgspec.structs.replace(program, environment={**os.environ, **program.environment})
        command = program.command
        if self.run_as and not os.getuid():
            if not self.python:
                raise ClusterError(f"the image {self.image.name} has no python3, which `run_as` of the adapter needs")
            command = (self.python, "-I", "-S", "-c", OTHER_USER, self.run_as, *command)
        command = wrap_in_container_launcher(command) if self.disks else command
        if self.python:
            command = (self.python, "-I", "-S", "-c", FIRST_PROCESS, *command)
        return msgspec.structs.replace(program, command=command)

    def create_machine(self, program: NodeProgram) -> NodeRuntime:
        syncs = self.disks.create_launcher_folder(program.name, program.folder / "data") if self.disks else None
        spec = ContainerSpec(self.run_id, program.image or self.image, self.bridge, program, syncs)
        container = ContainerMachine(self.engine, spec, self._reports.report_error, self._moved)
        self.containers.append(container)
        return container

    def _moved(self, address: str, pid: int) -> None:
        """Probes need a socket where the address is now; a process that is gone again is told by its streams."""
        if self.network is None:
            return
        try:
            if pid:
                self.network.register_address(address, pid)
                return
        except HostError:
            pass
        self.network.unregister_address(address)

    def start_client_process(self, address: str, words: Sequence[str], streams: tuple[int, int, int]) -> ProcessHandle:
        *options, module = words
        if self.network:  # else this machine has none of these addresses
            options += [FROM_ADDRESS, address, self.bridge.subnet]
        return super().start_client_process(address, (*options, module), streams)

    def teardown_steps(self) -> Iterator[CleanupStep]:
        yield "removing the containers", partial(map_in_threads, ContainerMachine.remove_container, self.containers)
        if self._keeper:
            yield "removing the keeper of the bridge", partial(remove_container, self.engine, self._keeper)
        if self._network_made:
            yield "removing the run's network", self._remove_network
        if self.network:
            yield "releasing the network", self._close_control
        yield "ending the starter", self._children.close
        if self.disks:
            yield "releasing the disks", self.disks.close
        yield "removing the list of the run's processes", self._forget
        yield "closing the connection to the engine", self.engine.close

    def _remove_network(self) -> None:
        try:
            remove_network(self.engine, self.bridge.id)
        except RequestException as error:
            raise ClusterError(format_engine_error(error)) from error
        self._network_made = False

    def _close_control(self) -> None:
        assert self.network is not None
        self.network.close()
        self.network = None

    def _forget(self) -> None:
        """Unless something is left: then a later start must look for it."""
        if not (self._network_made or self.network or any(each.is_created for each in self.containers)):
            self._ledger.delete_file()


def _python_in(engine: Engine, image: Image) -> str:
    """The Python in containers of an image; "" if it has none. This machine's own programs include one."""
    if image.folders:
        return sys.executable
    try:
        return run_in_image(engine, image.id, ["-c", "import ctypes; print('python3')"], ASK_SECONDS, "python3").strip()
    except RequestException:
        return ""


def open_docker_cluster(
    *,
    node_ids: tuple[str, ...],
    adapter: PreparedAdapter,
    folder: Path,
    workers: int,
    say: Callable[[str], None],
    families: Collection[str] = (),
    first_start: FirstStart | None = None,
) -> RealCluster:
    """Brings up a cluster whose nodes all listen; `families`: the faults for which it has to be ready.

    Raises `ClusterError`, with everything removed again, where there is no engine, it refuses, or a node does not start.
    """
    engine = connect_to_engine()
    for gone in [*reap_all_orphans(), *reap_docker_orphans(engine)]:
        say(f"removed {gone}, left behind by an earlier run")
    assert adapter.image is not None, "it was made ready for other clusters"
    reports = ReportQueue()
    backend = DockerBackend(engine, adapter.image, folder, reports, say)
    backend.run_as = adapter.capabilities.run_as
    backend.python = _python_in(engine, adapter.image)
    if any_needs_sync_tracking(families) and backend.python:
        with (folder / "disks.log").open("ab") as errors:
            backend.disks = DiskDaemonClient(errors, reports.report_error)
    elif not backend.python:
        backend.no_disks_reason = (
            f"the image {adapter.image.name} has no python3, which Splitbrain needs to observe the disks of its nodes"
        )
    return RealCluster(node_ids, adapter, backend, reports, workers, first_start)
