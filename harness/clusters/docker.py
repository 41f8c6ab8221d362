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

from splitbrain.harness.adapters.catalog import Adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.cleanup import Step
from splitbrain.harness.clusters.container_node import Container, ContainerSpec
from splitbrain.harness.clusters.docker_sidecar import HelpedNetwork
from splitbrain.harness.clusters.event_queue import Reports
from splitbrain.harness.clusters.first_start import FirstStart
from splitbrain.harness.clusters.process_node import Children
from splitbrain.harness.clusters.real import Backend, LiveCluster
from splitbrain.harness.clusters.reap_orphans import sweep_all, sweep_engine
from splitbrain.harness.containers.client import (
    PREFIX,
    Engine,
    connect,
    host_sees,
    keep_bridge,
    make_network,
    remove_container,
    remove_network,
    words_of,
)
from splitbrain.harness.containers.images import Image, said_by_image
from splitbrain.harness.containers.node_image import ROOT, ensure_image
from splitbrain.harness.disk.client import KeptDisks, reporting_inside
from splitbrain.harness.faults.catalog import act_on_disks
from splitbrain.harness.net.interface import FIRST_HOME, Process
from splitbrain.harness.net.netns.network import HostNetwork
from splitbrain.harness.nodes.node import Machine, Program
from splitbrain.harness.process import init, setuid
from splitbrain.harness.process.orphans import Ledger
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.signals import held_back
from splitbrain.harness.util.threads import in_parallel

ASK_SECONDS = 20.0
FIRST_PROCESS = Path(init.__file__).read_text(encoding="utf-8")
OTHER_USER = Path(setuid.__file__).read_text(encoding="utf-8")
FROM_ADDRESS = "splitbrain.harness.net.proxy.bind_source"


class DockerBackend(Backend):
    """See `Backend`. The processes of clients are this machine's, which has addresses on the run's bridge."""

    network: HostNetwork | HelpedNetwork | None = None
    disks: KeptDisks | None = None
    python = ""  # that of the image, which holds together what a node starts

    def __init__(
        self, engine: Engine, image: Image, folder: Path, reports: Reports, say: Callable[[str], None]
    ) -> None:
        """Nothing is made yet; `make` does."""
        super().__init__(folder)
        self.engine, self.image = engine, image
        self._say, self._reports = say, reports
        self.containers: list[Container] = []
        self.starter = self._children = Children()
        self._ledger = Ledger(self.run, in_engine=True)
        self._network_made = False
        self._keeper = ""  # the container that keeps the bridge; Docker needs none

    def make(self, nodes: int) -> None:
        """Makes the network, and takes control of it where that is allowed. Raises `ClusterError`."""
        with held_back():  # what the engine was asked for is known here before anybody may want it removed
            self.bridge = make_network(self.engine, self.run)
            self._network_made = True
            if not host_sees(self.bridge):
                self._keeper = keep_bridge(self.engine, self._tools(), self.run, self.bridge)
            if not host_sees(self.bridge):
                raise ClusterError(
                    "the Docker engine's networks are not on this machine: it serves another machine or a virtual one,"
                    " runs without root, or is a Podman older than 4.2. Use a local Linux engine that runs as root, or"
                    " --cluster local"
                )
            self._take_control([self.address(FIRST_HOME + number) for number in range(nodes)])

    def _take_control(self, addresses: list[str]) -> None:
        """By the first way that works."""
        try:
            self.network = HostNetwork(f"{PREFIX}{self.run}", self.bridge.interface, addresses)
        except HostError as here:
            try:
                self.network = HelpedNetwork(
                    self.engine, self._tools(), self.run, self.bridge.interface, addresses, self._reports.broken
                )
            except HostError as by_helper:
                self.refusal = f"by this process: {here}; by a helper container: {by_helper}"

    def _tools(self) -> str:
        """An image with what containers of our own need, which those of a store may lack: a shell, and Python with msgspec."""
        return ensure_image(ROOT, self._say, self.engine)

    def address(self, last: int) -> str:
        return self.bridge.address(last)

    def fitted(self, program: Program) -> Program:
        if (program.image or self.image).folders:  # with this machine's programs goes what they find here
            program = msgspec.structs.replace(program, environment={**os.environ, **program.environment})
        command = program.command
        if self.run_as and not os.getuid():
            if not self.python:
                raise ClusterError(f"the image {self.image.name} has no python3, which `run_as` of the adapter needs")
            command = (self.python, "-I", "-S", "-c", OTHER_USER, self.run_as, *command)
        command = reporting_inside(command) if self.disks else command
        if self.python:
            command = (self.python, "-I", "-S", "-c", FIRST_PROCESS, *command)
        return msgspec.structs.replace(program, command=command)

    def machine(self, program: Program) -> Machine:
        syncs = self.disks.folder_for(program.name, program.folder / "data") if self.disks else None
        spec = ContainerSpec(self.run, program.image or self.image, self.bridge, program, syncs)
        container = Container(self.engine, spec, self._reports.broken, self._moved)
        self.containers.append(container)
        return container

    def _moved(self, address: str, pid: int) -> None:
        """Probes need a socket where the address is now; a process that is gone again is told by its streams."""
        if self.network is None:
            return
        try:
            if pid:
                self.network.place(address, pid)
                return
        except HostError:
            pass
        self.network.remove(address)

    def companion(self, address: str, words: Sequence[str], streams: tuple[int, int, int]) -> Process:
        *options, module = words
        if self.network:  # else this machine has none of these addresses
            options += [FROM_ADDRESS, address, self.bridge.subnet]
        return super().companion(address, (*options, module), streams)

    def ends(self) -> Iterator[Step]:
        yield "removing the containers", partial(in_parallel, Container.remove, self.containers)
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
            raise ClusterError(words_of(error)) from error
        self._network_made = False

    def _close_control(self) -> None:
        assert self.network is not None
        self.network.close()
        self.network = None

    def _forget(self) -> None:
        """Unless something is left: then a later start must look for it."""
        if not (self._network_made or self.network or any(each.made for each in self.containers)):
            self._ledger.remove()


def _python_in(engine: Engine, image: Image) -> str:
    """The Python in containers of an image; "" if it has none. This machine's own programs include one."""
    if image.folders:
        return sys.executable
    try:
        return said_by_image(
            engine, image.id, ["-c", "import ctypes; print('python3')"], ASK_SECONDS, "python3"
        ).strip()
    except RequestException:
        return ""


def open_docker(
    *,
    node_ids: tuple[str, ...],
    adapter: Adapter,
    folder: Path,
    workers: int,
    say: Callable[[str], None],
    families: Collection[str] = (),
    first_start: FirstStart | None = None,
) -> LiveCluster:
    """Brings up a cluster whose nodes all listen; `families`: the faults for which it has to be ready.

    Raises `ClusterError`, with everything removed again, where there is no engine, it refuses, or a node does not start.
    """
    engine = connect()
    for gone in [*sweep_all(), *sweep_engine(engine)]:
        say(f"removed {gone}, left behind by an earlier run")
    assert adapter.image is not None, "it was made ready for other clusters"
    reports = Reports()
    backend = DockerBackend(engine, adapter.image, folder, reports, say)
    backend.run_as = adapter.offer.run_as
    backend.python = _python_in(engine, adapter.image)
    if act_on_disks(families) and backend.python:
        with (folder / "disks.log").open("ab") as errors:
            backend.disks = KeptDisks(errors, reports.broken)
    elif not backend.python:
        backend.no_disks = (
            f"the image {adapter.image.name} has no python3, which Splitbrain needs to observe the disks of its nodes"
        )
    return LiveCluster(node_ids, adapter, backend, reports, workers, first_start)
