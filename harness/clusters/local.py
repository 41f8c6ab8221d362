"""A cluster of processes of this machine, each with an address of its own on a network that can be cut."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Collection
from pathlib import Path
from typing import IO

import msgspec

from splitbrain.harness.adapters.catalog import Adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.event_queue import Reports
from splitbrain.harness.clusters.first_start import FirstStart
from splitbrain.harness.clusters.process_node import LocalMachine
from splitbrain.harness.clusters.real import Backend, LiveCluster
from splitbrain.harness.clusters.reap_orphans import sweep_all
from splitbrain.harness.disk.client import KeptDisks
from splitbrain.harness.faults.catalog import act_on_disks
from splitbrain.harness.net.local import LocalNetwork, NamespaceNetwork, RedirectedNetwork
from splitbrain.harness.nodes.node import Machine, Program
from splitbrain.harness.process import setuid
from splitbrain.harness.process.orphans import Ledger, cache_folder, scratch
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.files import open_to_all


class LocalBackend(Backend):
    """See `Backend`."""

    disks: KeptDisks | None = None
    _outside = ""  # the folder of data that would be out of reach for other users than root

    def __init__(
        self, folder: Path, reports: Reports, say: Callable[[str], None], *, with_disks: bool, as_others: bool
    ) -> None:
        """`as_others`: whether a node may give up the rights of root."""
        super().__init__(folder)
        self._broken, self._say, self._with_disks, self._as_others = reports.broken, say, with_disks, as_others

    def make(self, nodes: int) -> None:
        """Raises `ClusterError` where no network can be had."""
        self._ledger = Ledger(self.run)
        self.parts.append(("removing the list of the run's processes", self._ledger.remove))
        try:
            with (self.folder / "network.log").open("ab") as errors:
                self._local = self._open_network(errors)
                self.parts.append(("ending the network", self._local.close))
                if self._with_disks and not self.no_disks:
                    self.disks = KeptDisks(errors, self._broken)
                    self.parts.append(("releasing the disks", self.disks.close))
        except (HostError, OSError) as error:
            raise ClusterError(f"no network for local nodes can be set up: {error}") from error
        self.starter, self.network = self._local, self._local.network

    def _open_network(self, errors: IO[bytes]) -> LocalNetwork:
        """Uses network namespaces, or relays where namespaces are forbidden, as on Ubuntu 24.04 and in containers."""
        try:
            return NamespaceNetwork(errors, self._broken)
        except HostError as namespace_error:
            self._say(f"connections between nodes go through relays, since {namespace_error}")
            # A process can have only one seccomp listener. The relays need it for connect(), so none is left for syncs.
            self.no_disks = f"disk faults need namespaces, and {namespace_error}"
            try:
                return RedirectedNetwork(errors, self._broken)
            except HostError as relay_error:
                message = f"{namespace_error}; nor can connections be redirected: {relay_error}"
                raise HostError(message) from relay_error

    def data_of(self, node: str) -> Path:
        """Where other users may not pass, the data lies elsewhere until the end of the run: a store may refuse to run as root."""
        elsewhere = Path(tempfile.gettempdir())
        if not self._as_others or os.geteuid() or open_to_all(self.folder) or not open_to_all(elsewhere):
            return super().data_of(node)
        if not self._outside:
            self._outside = tempfile.mkdtemp(prefix=scratch())
            Path(self._outside).chmod(0o711)
            self.parts.insert(0, ("bringing the nodes' data home", self._bring_home))
        data = Path(self._outside, node, "data")
        data.mkdir(parents=True)
        known = self.folder / "nodes" / node / "data"
        known.parent.mkdir(parents=True, exist_ok=True)
        known.symlink_to(data)
        return data

    def _bring_home(self) -> None:
        for place in Path(self._outside).glob("*/*"):  # adapters may write beside the data
            known = self.folder / "nodes" / place.parent.name / place.name
            known.unlink(missing_ok=True)
            shutil.move(place, known)
        shutil.rmtree(self._outside)

    def address(self, last: int) -> str:
        return self._local.address(last)

    def fitted(self, program: Program) -> Program:
        environment = {**os.environ, **program.environment}
        # Nodes start often: compile them once, and leave the tree as it is.
        if environment.pop("PYTHONDONTWRITEBYTECODE", ""):
            environment["PYTHONPYCACHEPREFIX"] = str(cache_folder() / "bytecode")
        command = program.command
        if self.run_as and not os.geteuid() and shutil.which(command[0], path=environment.get("PATH")):
            command = (sys.executable, "-I", "-S", setuid.__file__, self.run_as, *command)
        return msgspec.structs.replace(program, environment=environment, command=command)

    def machine(self, program: Program) -> Machine:
        # Otherwise a node that starts before its peers would wait for its connections to them to time out.
        self._local.add_address(program.address)
        return LocalMachine(program, self._local, self._ledger, self.disks)


def open_local(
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

    Raises `ClusterError`, with everything ended again, where that cannot be.
    """
    for gone in sweep_all():
        say(f"removed {gone}, left behind by an earlier run")
    reports = Reports()
    backend = LocalBackend(folder, reports, say, with_disks=act_on_disks(families), as_others=not adapter.offer.events)
    backend.run_as = adapter.offer.run_as
    return LiveCluster(node_ids, adapter, backend, reports, workers, first_start)
