"""Runs a cluster as processes on this host, each with its own IP address on a network that can be partitioned."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Collection, Sequence
from functools import partial
from pathlib import Path
from typing import IO

import msgspec

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.cluster_backend_base import ClusterBackend
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.clusters.first_start import FirstStart
from splitbrain.harness.clusters.orphans import reap_all_orphans
from splitbrain.harness.clusters.process_node import ProcessNodeRuntime
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.clusters.shared_files import SharedFileMonitor
from splitbrain.harness.clusters.temporary_folders import PrivateStarter, list_adapter_folders, list_adapter_settings
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient
from splitbrain.harness.faults.catalog import any_fault_needs_fsync_interception
from splitbrain.harness.net.local_network import LocalNetwork, NamespaceNetwork, ProxyNetwork
from splitbrain.harness.nodes.cluster_node import NodeProgram, NodeRuntime
from splitbrain.harness.nodes.crashes.runtimes import rust
from splitbrain.harness.process import setuid
from splitbrain.harness.process.ledger import ProcessLedger, temp_folder_prefix
from splitbrain.harness.process.seccomp_probe import find_seccomp_problem
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.files import is_traversable_by_all_users


class LocalBackend(ClusterBackend):
    """Runs nodes and clients as local processes in network namespaces. Uses a TCP proxy if namespaces are forbidden."""

    disks: DiskDaemonClient | None = None
    starter: PrivateStarter

    def __init__(
        self,
        run_folder: Path,
        reports: ReportQueue,
        print_message: Callable[[str], None],
        *,
        needs_sync_tracking: bool,
        needs_delays: bool,
        nodes_may_drop_root: bool,
        adapter: PreparedAdapter,
    ) -> None:
        super().__init__(run_folder)
        self._on_error = reports.report_error
        self._print_message = print_message
        self._needs_sync_tracking = needs_sync_tracking
        self.no_disks_reason = find_seccomp_problem() if needs_sync_tracking else None
        self._needs_delays = needs_delays
        self._nodes_may_drop_root = nodes_may_drop_root
        self._temporary_data_root: Path | None = None
        self._adapter = adapter

    def set_up_infrastructure(self, node_count: int) -> None:
        """Starts the daemon that manages the network and, if any fault type needs it, the one that intercepts fsync.

        Raises `ClusterError` if a daemon cannot be started.
        """
        self._ledger = ProcessLedger(self.run_id)
        temporary_folder = Path(tempfile.mkdtemp(prefix=temp_folder_prefix()))
        remove_folder = partial(shutil.rmtree, temporary_folder, ignore_errors=True)
        self.cleanup_stack.append(("removing the temporary files", remove_folder))
        self.cleanup_stack.append(("removing the list of the run's processes", self._ledger.delete_file))
        try:
            with (self.folder / "network.log").open("ab") as daemon_log:
                self._local_network = self._open_network(daemon_log)
                self.cleanup_stack.append(("stopping the network daemon", self._local_network.close))
                if self._needs_sync_tracking and self.no_disks_reason is None:
                    self.disks = DiskDaemonClient(daemon_log, self._on_error)
                    self.cleanup_stack.append(("stopping the disk daemon", self.disks.close))
        except (HostError, OSError) as error:
            raise ClusterError(f"no network for local nodes can be set up: {error}") from error
        if isinstance(self._local_network, ProxyNetwork):
            self._local_network.allow_host_ports(self.host_ports)
        own_folders, settings = (
            (self.folder, *list_adapter_folders(self._adapter)),
            list_adapter_settings(self._adapter),
        )
        self.starter = PrivateStarter(self._local_network, temporary_folder, own_folders, settings)
        self.temporary_folders = {"/tmp": temporary_folder}  # noqa: S108 - only a name
        self._shared_files = SharedFileMonitor(self.starter)
        self.cleanup_stack.append(("stopping the monitor of shared files", self._shared_files.close))
        self.network = self._local_network.network
        self.is_relayed = isinstance(self._local_network, ProxyNetwork)

    def _open_network(self, daemon_log: IO[bytes]) -> LocalNetwork:
        """Creates the cluster's network from network namespaces.

        Falls back to a TCP proxy if namespaces are forbidden, as on Ubuntu 24.04 and in containers.
        """
        try:
            network = NamespaceNetwork(daemon_log, self._on_error)
            if self._needs_delays and not self._needs_sync_tracking and not find_seccomp_problem():
                network.close_unless_it_can_delay()
        except HostError as namespace_error:
            self._print_message(f"connections between nodes go through relays, since {namespace_error}")
            # Disk faults cannot be used with the TCP proxy. The proxy needs a seccomp listener to intercept connect(),
            # and disk faults need one to intercept fsync(). But a process can have only one such listener.
            self.no_disks_reason = f"disk faults need namespaces, and {namespace_error}"
            try:
                # The owner of a user namespace may trace all of its processes. Here, the tracer must be an ancestor.
                return ProxyNetwork(daemon_log, self._on_error, self.tracer.fork_daemon)
            except HostError as proxy_error:
                message = f"{namespace_error}; nor can connections be redirected: {proxy_error}"
                raise HostError(message) from proxy_error
        return network

    def create_data_folder(self, node: str) -> Path:
        """Creates the node's data folder, which is normally inside the run's results folder.

        Some stores switch from root to another user, who may have no access to the results folder. If the store might
        do that, the data folder is created in a temporary folder, with a symlink from the usual place. The data is
        moved to the usual place when the run ends.
        """
        if not self._needs_temporary_data_folder():
            return super().create_data_folder(node)
        if self._temporary_data_root is None:
            self._temporary_data_root = Path(tempfile.mkdtemp(prefix=temp_folder_prefix()))
            self._temporary_data_root.chmod(0o711)
            self.starter.reveal([self._temporary_data_root])
            move_data = partial(self._move_data_to_run_folder, self._temporary_data_root)
            self.cleanup_stack.insert(0, ("moving the nodes' data to the run's folder", move_data))
        data_folder = self._temporary_data_root / node / "data"
        data_folder.mkdir(parents=True)
        symlink = self.folder / "nodes" / node / "data"
        symlink.parent.mkdir(parents=True, exist_ok=True)
        symlink.symlink_to(data_folder)
        return data_folder

    def _needs_temporary_data_folder(self) -> bool:
        return (
            self._nodes_may_drop_root
            and os.geteuid() == 0
            and not is_traversable_by_all_users(self.folder)
            and is_traversable_by_all_users(Path(tempfile.gettempdir()))
        )

    def _move_data_to_run_folder(self, temporary_root: Path) -> None:
        # Each node's whole temporary folder is moved, because the adapter may have put files beside the data folder.
        for source in temporary_root.glob("*/*"):
            destination = self.folder / "nodes" / source.parent.name / source.name
            destination.unlink(missing_ok=True)
            shutil.move(source, destination)
        shutil.rmtree(temporary_root)

    def address_of_host(self, last_octet: int) -> str:
        return self._local_network.address(last_octet)

    def wrap_program(self, program: NodeProgram) -> NodeProgram:
        environment = rust.enable_backtraces({**os.environ, **program.environment})
        # Let Python cache bytecode even if the user has set PYTHONDONTWRITEBYTECODE. Nodes restart often, and a store
        # written in Python starts much faster with the cache. The bytecode goes to Splitbrain's cache folder, so the
        # source tree still stays clean.
        if environment.pop("PYTHONDONTWRITEBYTECODE", ""):
            environment["PYTHONPYCACHEPREFIX"] = str(cache_folder() / "bytecode")
        command = program.command
        if program.run_as and os.geteuid() == 0 and shutil.which(command[0], path=environment.get("PATH")):
            command = (sys.executable, "-I", "-S", setuid.__file__, program.run_as, *command)
        return msgspec.structs.replace(program, environment=environment, command=command)

    def create_runtime(self, program: NodeProgram) -> NodeRuntime:
        # Every node's IP address is created before any node starts, so a connection to a stopped peer fails at once.
        # If the peer's IP address did not exist yet, the connection would hang until its timeout.
        self._local_network.add_address(program.address)
        runtime = ProcessNodeRuntime(program, self.starter, self._ledger, self.disks)
        self._shared_files.watch(program.name, runtime.process_ids)
        return runtime

    def find_shared_files(self) -> dict[str, str]:
        return self._shared_files.files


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
    """Starts a cluster of local processes, and waits until all nodes accept connections.

    `families` names the fault types that the run will inject. Some of them need the nodes' fsync calls to be
    intercepted from the start.

    Cleans up and raises `ClusterError` if the cluster cannot be started.
    """
    for orphan in reap_all_orphans():
        say(f"removed {orphan}, left behind by an earlier run")
    reports = ReportQueue()
    backend = LocalBackend(
        folder,
        reports,
        say,
        needs_sync_tracking=any_fault_needs_fsync_interception(families),
        needs_delays=not {"delay", "request"}.isdisjoint(families),
        nodes_may_drop_root=_may_drop_root(adapter, node_ids),
        adapter=adapter,
    )
    return RealCluster(node_ids, adapter, backend, reports, workers, first_start)


def _may_drop_root(adapter: PreparedAdapter, node_ids: Sequence[str]) -> bool:
    """Returns whether a node may switch from root to another user, who then needs access to the data folder."""
    topology = adapter.capabilities.describe_topology(node_ids)
    if any(topology.role_of(node).run_as for node in node_ids):
        return True
    # The adapter names no user in `run_as`, but an off-the-shelf store may still switch users by itself. Rule that out
    # only if the store logs Raft events in Splitbrain's format. Such a store was written for Splitbrain, so it is
    # expected to declare any switch in `run_as`.
    return not adapter.capabilities.events
