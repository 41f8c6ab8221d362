"""Implements `ClusterSession` for real nodes: local processes, containers, or a cluster that the user runs."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.adapter_check.conformance import ClusterOpener
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.cluster import ClusterError, IoUringRefusedError
from splitbrain.harness.clusters.host_clock import HostClockMonitor
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.clusters.rare_effects import RareEffectDetector
from splitbrain.harness.clusters.real_cluster import COMMAND_SECONDS, RealCluster
from splitbrain.harness.clusters.shared_folders import format_shared_folder_warning
from splitbrain.harness.driver.follow_ups import FollowUps
from splitbrain.harness.driver.loop import run_all_test_phases
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.nodes.output import NodeOutput
from splitbrain.harness.record.node_logs import record_log_positions, record_shutdown_output
from splitbrain.harness.runner.cluster_session import SessionInputs
from splitbrain.harness.runner.idle_compiler import compile_while_idle
from splitbrain.harness.runner.late_exits import record_late_exits


def _open_docker_cluster(**arguments: Any) -> RealCluster:
    from splitbrain.harness.clusters.docker_cluster import open_docker_cluster  # Most runs need no containers.

    return open_docker_cluster(**arguments)


CLUSTER_OPENERS: dict[str, ClusterOpener] = {"local": open_local_cluster, "docker": _open_docker_cluster}
"""Maps each kind of cluster for which Splitbrain starts real nodes to the function that starts the nodes."""
UNCHECKED_IN_ORDERED = "not checked in `ordered`: the parts of responses in docs/ordered.md, such as counts of groups"
FAILED_NODES_FOLDER = "nodes-without-io-uring"


def choose_cluster_start_function(cluster: str, adapter: PreparedAdapter) -> ClusterOpener:
    """Returns the function that starts a cluster of real nodes. A Compose project always runs in Docker."""
    if not adapter.deployment:
        return CLUSTER_OPENERS[cluster]
    from splitbrain.harness.clusters.compose_cluster import open_compose_cluster

    return open_compose_cluster


class RealClusterSession:
    """Runs a test on real nodes, and records their log output and their restarts."""

    def __init__(self, inputs: SessionInputs, open_cluster: Callable[..., RealCluster]) -> None:
        self._log = inputs.log
        self._adapter = inputs.adapter
        self._folder = inputs.folder
        plan = inputs.scenario.plan
        open_cluster = partial(
            open_cluster,
            node_ids=plan.node_ids,
            adapter=inputs.adapter,
            folder=inputs.folder,
            workers=plan.concurrency,
            say=inputs.progress.print_message,
        )
        try:
            self.cluster = open_cluster(families=inputs.fault_types, first_start=inputs.first_start)
        except IoUringRefusedError:
            inputs.progress.print_message(
                "the store asked for io_uring, which Splitbrain blocks in runs with disk faults, and did not start"
                f" (see {FAILED_NODES_FOLDER}/); starting it again without disk faults"
            )
            (inputs.folder / "nodes").rename(inputs.folder / FAILED_NODES_FOLDER)
            self.cluster = open_cluster()
            self._log.faults.disks.needs_io_uring = True

    def prepare_faults(self) -> None:
        self.cluster.context.place_coverage.earlier = self._log.faults.earlier_places
        self.cluster.prepare_faults({*self._log.faults.types, *(fault.family for fault in self._log.schedule)})
        if partitions := self.cluster.context.optional_partitions:
            partitions.meter.start()

    def run_test(self, loop: LoopState) -> None:
        """Runs the test, and restarts any node that exits on its own in the meantime.

        If the adapter can read each node's local data, the replicas are compared at the end.
        """
        self.cluster.enable_automatic_restarts()
        loop.find_clock_step = HostClockMonitor().find_step
        loop.list_down_nodes = self.cluster.list_down_nodes
        loop.stop_restarting = self.cluster.stop_restarting
        loop.end_load = self.cluster.end_load
        loop.continue_load = self.cluster.continue_load
        loop.reply_to_demand = self.cluster.reply_to_demand
        if loop.demands:
            loop.demands.record_cpu_waits = self._record_cpu_waits
        if loop.may_add_faults and loop.plan.varies_settings:
            detector = RareEffectDetector(self.cluster.nodes, self.cluster.backend.disks)
            loop.follow_ups = FollowUps(self._log, detector.take_effects, detector.count_syncs)
        admin = self.cluster.context.admin
        if admin.has_local_state:
            loop.read_replica = admin.fetch_local_state
        if "list_client_caveats" in self._adapter.capabilities.methods:
            self._log.caveats += self._fetch_client_caveats()
            if "ordered" in self._log.plan.workloads:
                self._log.caveats.append(UNCHECKED_IN_ORDERED)
        with compile_while_idle((loop.plan.rate or math.inf) * loop.plan.seconds):
            run_all_test_phases(loop)

    def _fetch_client_caveats(self) -> list[str]:
        node, processes = self.cluster.topology.client_nodes[0], self.cluster.client_processes
        try:
            return list(processes.call_adapter(node, "list_client_caveats", seconds=COMMAND_SECONDS))
        except AdapterError as error:
            raise ClusterError(f"the adapter {self._adapter.name} failed: {error}") from error

    @property
    def _outputs(self) -> dict[str, NodeOutput]:
        return {name: node.output for name, node in self.cluster.nodes.items()}

    def _record_cpu_waits(self) -> None:
        start_ns = self._log.times.start_ns
        self._log.machine.cpu_waits = [
            replace(each, start_ns=each.start_ns - start_ns, end_ns=each.end_ns - start_ns)
            for each in self.cluster.cpu_waits
        ]

    def record_state_before_shutdown(self) -> None:
        record_log_positions(self._log, self._outputs, self.cluster.now())
        if disks := self.cluster.backend.disks:
            self._log.faults.disks = disks.collect_observations()
        if partitions := self.cluster.context.optional_partitions:
            self._log.faults.peer_traffic = partitions.meter.summarize(is_relayed=self.cluster.backend.is_relayed)

    def record_state_after_shutdown(self) -> None:
        """Records the last crashes, the waits for a processor, the restarts, the holds and the cluster's caveats."""
        record_shutdown_output(self._log, self._outputs)
        record_late_exits(self._log, self._folder, self.cluster.exit_events)
        self._record_cpu_waits()
        self._log.caveats += self.cluster.backend.list_caveats()
        self._log.machine.shared_files = self.cluster.backend.find_shared_files()
        if error := self.cluster.overrun_error:  # The loop may have ended first.
            self._log.machine.overrun = error.overrun
        self._log.faults.places = self.cluster.context.place_coverage.copy_added_counts()
        self._log.nodes.restarts = sum(max(0, node.start_count - 1) for node in self.cluster.nodes.values())


def start_local_or_docker_cluster(inputs: SessionInputs) -> RealClusterSession:
    """Starts the nodes as local processes or as containers."""
    if warning := format_shared_folder_warning(inputs.folder):
        inputs.progress.print_message(warning)
    return RealClusterSession(inputs, choose_cluster_start_function(inputs.scenario.plan.cluster, inputs.adapter))
