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

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.first_start_crash import FirstStart
from splitbrain.harness.clusters.process_node import LocalMachine
from splitbrain.harness.clusters.real_cluster import ClusterBackend, RealCluster
from splitbrain.harness.clusters.reap_orphans import reap_all_orphans
from splitbrain.harness.clusters.report_queue import ReportQueue
from splitbrain.harness.disk.daemon_client import DiskDaemonClient
from splitbrain.harness.faults.catalog import any_needs_sync_tracking
from splitbrain.harness.net.local_network import LocalNetwork, NamespaceNetwork, ProxyNetwork
from splitbrain.harness.nodes.cluster_node import NodeProgram, NodeRuntime
from splitbrain.harness.process import setuid
from splitbrain.harness.process.orphans import ProcessLedger, cache_folder, temp_folder_prefix
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.files import is_traversable_by_all_users


class LocalBackend(ClusterBackend):
    """See `Backend`."""

    disks: DiskDaemonClient | None = None
    _outside = ""  # the folder of data that would be out of reach for other users than root

    def __init__(
        self, folder: Path, reports: ReportQueue, say: Callable[[str], None], *, with_disks: bool, as_others: bool
    ) -> None:
        """`as_others`: whether a node may give up the rights of root."""
        super().__init__(folder)
        self._broken, self._say, self._with_disks, self._as_others = reports.report_error, say, with_disks, as_others

    def set_up_infrastructure(self, nodes: int) -> None:
        """Raises `ClusterError` where no network can be had."""
        self._ledger = ProcessLedger(self.run_id)
        self.cleanup_stack.append(("removing the list of the run's processes", self._ledger.delete_file))
        try:
            with (self.folder / "network.log").open("ab") as errors:
                self._local = self._open_network(errors)
                self.cleanup_stack.append(("ending the network", self._local.close))
                if self._with_disks and not self.no_disks_reason:
                    self.disks = DiskDaemonClient(errors, self._broken)
                    self.cleanup_stack.append(("releasing the disks", self.disks.close))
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
            self.no_disks_reason = f"disk faults need namespaces, and {namespace_error}"
            try:
                return ProxyNetwork(errors, self._broken)
            except HostError as relay_error:
                message = f"{namespace_error}; nor can connections be redirected: {relay_error}"
                raise HostError(message) from relay_error

    def create_data_folder(self, node: str) -> Path:
        """Where other users may not pass, the data lies elsewhere until the end of the run: a store may refuse to run as root."""
        elsewhere = Path(tempfile.gettempdir())
        if (
            not self._as_others
            or os.geteuid()
            or is_traversable_by_all_users(self.folder)
            or not is_traversable_by_all_users(elsewhere)
        ):
            return super().create_data_folder(node)
        if not self._outside:
            self._outside = tempfile.mkdtemp(prefix=temp_folder_prefix())
            Path(self._outside).chmod(0o711)
            self.cleanup_stack.insert(0, ("bringing the nodes' data home", self._bring_home))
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

    def address_of_host(self, last: int) -> str:
        return self._local.address(last)

    def wrap_program(self, program: NodeProgram) -> NodeProgram:
        environment = {**os.environ, **program.environment}
        # Nodes start often: compile them once, and leave the tree as it is.
        if environment.pop("PYTHONDONTWRITEBYTECODE", ""):
            environment["PYTHONPYCACHEPREFIX"] = str(cache_folder() / "bytecode")
        command = program.command
        if self.run_as and not os.geteuid() and shutil.which(command[0], path=environment.get("PATH")):
            command = (sys.executable, "-I", "-S", setuid.__file__, self.run_as, *command)
        return msgspec.structs.replace(program, environment=environment, command=command)

    def create_machine(self, program: NodeProgram) -> NodeRuntime:
        # Otherwise a node that starts before its peers would wait for its connections to them to time out.
        self._local.add_address(program.address)
        return LocalMachine(program, self._local, self._ledger, self.disks)


def open_local_cluster(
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

    Raises `ClusterError`, with everything ended again, where that cannot be.
    """
    for gone in reap_all_orphans():
        say(f"removed {gone}, left behind by an earlier run")
    reports = ReportQueue()
    backend = LocalBackend(
        folder, reports, say, with_disks=any_needs_sync_tracking(families), as_others=not adapter.capabilities.events
    )
    backend.run_as = adapter.capabilities.run_as
    return RealCluster(node_ids, adapter, backend, reports, workers, first_start)
