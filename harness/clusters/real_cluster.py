"""Implements the `Cluster` interface for real nodes: starts them through an adapter, and shuts everything down again.

Each node has a client process of its own, which runs the node's clients and the adapter's code. A `ClusterBackend`
supplies what differs between local, Docker and external clusters, and `nemesis.py` injects the faults.
"""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from typing import Any

import msgspec

from splitbrain.harness.adapters.admin_method_calls import OperatorCalls
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.clients.process import parse_node_address_into_location
from splitbrain.harness.adapters.clients.process_pool import ClientProcesses
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.cluster import (
    REAL_TIME,
    ClusterError,
    Completion,
    Fault,
    FaultProgress,
    InapplicableReason,
    IoUringRefusedError,
    NodeEvent,
    OperationRequest,
    StartupError,
    UnsupportedFault,
)
from splitbrain.harness.clusters.assertion_collector import AssertionCollector
from splitbrain.harness.clusters.budget import compute_budget
from splitbrain.harness.clusters.cleanup_steps import CleanupStep, run_cleanup_steps
from splitbrain.harness.clusters.cluster_backend_base import ClusterBackend
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.clusters.crash_stacks import CrashStacks, await_crash_stacks, describe_last_moments
from splitbrain.harness.clusters.first_start import FirstStart
from splitbrain.harness.clusters.leader_tracker import LeaderTracker
from splitbrain.harness.clusters.log_tailer import LogTailer
from splitbrain.harness.clusters.nemesis import Nemesis
from splitbrain.harness.clusters.node_startup import (
    NODE_START_TIMEOUT_SECONDS,
    NOT_LAUNCHED_STATUSES,
    NodeNotLaunchedError,
    NodeStartup,
)
from splitbrain.harness.clusters.node_supervisor import NodeSupervisor
from splitbrain.harness.clusters.output_masking import mask_cluster_output
from splitbrain.harness.clusters.port_monitor import PortMonitor
from splitbrain.harness.clusters.request_kinds import has_changed_data, is_update
from splitbrain.harness.clusters.resource_monitor import ResourceMonitor, ResourceSample
from splitbrain.harness.clusters.watchdog import Watchdog
from splitbrain.harness.clusters.worker_crashes import WorkerCrashMonitor
from splitbrain.harness.containers.docker_engine import format_engine_error
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.faults.targets import find_role_targeted_by_fault
from splitbrain.harness.holds.tracer import Tracer
from splitbrain.harness.net.network_fault_interface import FIRST_CLIENT_OCTET, FIRST_NODE_OCTET, ProcessHandle
from splitbrain.harness.net.partitions import PartitionTracker
from splitbrain.harness.nodes.cluster_node import (
    EVENTS_FILE,
    JOINING_NODE,
    OTHER_BUILD,
    PRIMARY_BUILD,
    ClusterNode,
    NodeProgram,
    NodeRuntime,
)
from splitbrain.harness.nodes.crash_kinds import CRASH_SIGNALS, find_exit_signal
from splitbrain.harness.nodes.crashes.exit_reader import attach_crash, read_crash
from splitbrain.harness.nodes.crashes.record import CrashKind, Source
from splitbrain.harness.nodes.output import STDOUT, CrashStart
from splitbrain.harness.record.overruns import OverrunError
from splitbrain.harness.record.subjects import CpuWait
from splitbrain.harness.stacks.stack_file import WorkerCrash
from splitbrain.harness.util.build_blame import BuildStage, blame_build
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.units import MILLISECOND, NEVER_NS, SECOND

# The timeout for asking the adapter for a node's command line or environment.
COMMAND_SECONDS = 10.0
FIRST_RESPONSE_TIMEOUT_SECONDS = 10.0
ADAPTER_BEGIN_TIMEOUT_SECONDS = 60.0
# A node that has crashed must stay up for this long to count as up. In a crash loop, it also opens its port.
STABLE_AFTER_SECONDS = 2.0

# After SIGTERM, nodes have this much time to stop before they are killed.
STOP_GRACE_SECONDS = 1.0
# How long the shutdown waits for the remaining nodes once a majority has exited. They are killed after that.
STRAGGLER_GRACE_SECONDS = 0.15
STOP_POLL_SECONDS = 0.01

# How long the harness usually takes to notice an event such as an election. The first value applies if the nodes write
# their events to files. The second applies if the harness has to poll them to find the leader.
EVENT_FILE_LATENCY_NS = MILLISECOND
LEADER_POLL_LATENCY_NS = 200 * MILLISECOND

# Some faults need to know whether the clients are still active. The clients count as stopped if they have sent no
# request for this long. The value must exceed the request timeout, or clients that are waiting for a response would
# look stopped.
LOAD_IDLE_AFTER_NS = 2 * SECOND


class RealCluster:
    """Implements `Cluster` for real nodes.

    Several threads collect events, such as responses and elections. `poll` returns these events in order.
    """

    timing = REAL_TIME

    def __init__(
        self,
        node_ids: tuple[str, ...],
        adapter: PreparedAdapter,
        backend: ClusterBackend,
        reports: ReportQueue,
        workers: int,
        first_start: FirstStart | None = None,
    ) -> None:
        """Starts the cluster, and waits until all nodes are ready for requests.

        If the start fails, cleans up and raises `ClusterError`.
        """
        self.topology = adapter.capabilities.describe_topology(node_ids)
        self.node_ids = node_ids
        self.adapter = adapter
        self.backend = backend
        self.event_latency_ns = EVENT_FILE_LATENCY_NS if adapter.capabilities.events else LEADER_POLL_LATENCY_NS
        self.nodes: dict[str, ClusterNode] = {}
        self.exit_events: list[NodeEvent] = []  # also those that come too early or too late for `poll`
        self.cpu_waits: list[CpuWait] = []
        self.now = reports.now
        self.poll = reports.poll
        self._reports = reports
        self._timeout_scale = max(1.0, adapter.capabilities.time_scale)
        self._leader_trackers = {role.name: LeaderTracker(reports) for role in self.topology.roles}
        # The nodes whose command line for the next start is already known, so that the adapter need not be asked again.
        self._nodes_with_fresh_command: set[str] = set()
        self._request_by_worker: dict[int, OperationRequest] = {}
        self._sent_at_by_worker: dict[int, float] = {}
        self._acknowledged_updates = 0
        self._newest_update_sent_at = 0.0
        self._idle_after_ns = round(LOAD_IDLE_AFTER_NS * max(1.0, adapter.capabilities.client_timeout_seconds))
        self._load_until_ns = self._idle_after_ns
        self._supervisor: NodeSupervisor | None = None
        self._worker_crashes: WorkerCrashMonitor | None = None
        self._watchdog: Watchdog | None = None
        self._closed = threading.Event()
        self._node_starting = threading.Event()
        # The functions that stop the harness's background threads and processes. At shutdown they are called in reverse
        # order. The store's nodes are stopped separately.
        self._cleanup_stack: list[CleanupStep] = []
        self.tracer = backend.tracer = Tracer(backend.folder / "network.log", reports.report_error)
        backend.host_ports = adapter.capabilities.host_ports
        self._starts_foreign_nodes = backend.starts_nodes and adapter.name != BUILTIN
        self._crash_stacks = CrashStacks(is_on_by_default=self._starts_foreign_nodes)
        self._assertions = AssertionCollector(reports.now, reports.report_error)
        first_start = first_start or FirstStart()
        try:
            backend.set_up_infrastructure(len(node_ids))
            self._start_cluster(workers, first_start)
        except BaseException as error:
            with defer_interrupts():
                was_io_uring_refused = backend.disks and backend.disks.collect_observations().io_uring_nodes
                self.close()
            if overrun_error := self.overrun_error:
                raise overrun_error from None
            is_failed_start = isinstance(error, ClusterError | AdapterError) and not first_start.describe_crash()
            if is_failed_start and was_io_uring_refused:
                hint = "the store asked for io_uring, which Splitbrain blocks in runs with disk faults"
                raise IoUringRefusedError(f"{hint}, and did not start: {error}") from error
            if isinstance(error, StartupError):
                self._explain_startup_error(error)
            if isinstance(error, AdapterError):
                raise ClusterError(f"the adapter {adapter.name} failed: {error}") from error
            if isinstance(error, OSError | HostError):
                raise ClusterError(f"the cluster could not be started: {format_engine_error(error)}") from error
            raise

    # --- Starting the cluster ---

    def _explain_startup_error(self, error: StartupError) -> None:
        """Adds the nodes' exits. Raises a plain `ClusterError` if a program could not even be launched."""
        if any(event.fields["code"] in NOT_LAUNCHED_STATUSES for event in self.exit_events):
            raise blame_build(NodeNotLaunchedError(f"{error}; the program does not start"), BuildStage.START) from error
        error.exits = self.exit_events

    def _start_cluster(self, workers: int, first_start: FirstStart) -> None:
        self.client_processes = self.backend.client_processes = self._start_client_processes(workers)
        self._create_nodes(first_start)
        for node in self.nodes.values():
            node.before_restart = self._report_cut_crash
        self._worker_crashes = WorkerCrashMonitor(self.nodes.values(), self._report_worker_crash)
        self._startup = NodeStartup(
            self.nodes, self.topology, self.adapter.capabilities, self.backend, self._reports.raise_reported_error
        )
        if self.backend.starts_nodes:
            budget = compute_budget(self.backend.folder)
            self._watchdog = Watchdog(self.nodes, self.backend, budget, self._abort)
            self._cleanup_stack.append(("stopping the watchdog", self._watchdog.close))
        first_start.arm_crash_trap(self.backend.disks)
        if self.backend.disks:
            self.backend.disks.expect_write_errors(first_start.is_write_fault_ahead)
        self._startup.start_first_roles()
        self._start_log_tailer()
        self.context = self._create_fault_context(first_start)
        PortMonitor(self.context, self._closed, self._node_starting, self._reports.report_error)
        self._startup.start_remaining_roles()
        if partitions := self.context.optional_partitions:
            partitions.find_probeable_pairs(with_clients=not self.backend.no_routes_reason)
        self.nemesis = Nemesis(
            self.context,
            self._report_fault_progress,
            self._reports.report_error,
            self._timeout_scale,
            self.adapter.capabilities.recovery_timeout_seconds,
        )
        self._cleanup_stack.append(("abandoning the faults", self.nemesis.abandon_faults))
        first_start.crash_and_restart_node(self.context)
        self.await_all_serving()
        if self._must_poll_for_leader:
            self.client_processes.start_polling_nodes(self._possible_leaders)
        self._call_begin()
        resource_monitor = ResourceMonitor(
            self.nodes, self.client_processes.list_pids(), self.now, self._report_resource_sample, self.cpu_waits.append
        )
        self._cleanup_stack.append(("stopping the resource monitor", resource_monitor.close))

    @property
    def overrun_error(self) -> OverrunError | None:
        return self._watchdog.error if self._watchdog else None

    def _abort(self, error: BaseException) -> None:
        """Ends the nodes at once and for good, and the start or the loop that waits for them."""
        self._reports.report_error(error)
        for node in self.nodes.values():
            node.terminate()
            node.kill()
            self._startup.record_unexpected_exit(node.name, -signal.SIGKILL)

    def _call_begin(self) -> None:
        started = time.monotonic()
        timeout_seconds = max(
            ADAPTER_BEGIN_TIMEOUT_SECONDS * self._timeout_scale, self.adapter.capabilities.recovery_timeout_seconds or 0
        )
        try:
            self.client_processes.call_adapter(self.topology.client_nodes[0], "begin", seconds=timeout_seconds)
        except AdapterError as error:
            # A `begin` that gives up at once does not show that the cluster would not have come up.
            is_lasting = time.monotonic() - started >= NODE_START_TIMEOUT_SECONDS
            raise StartupError(f"the adapter {self.adapter.name} failed: {error}", is_lasting=is_lasting) from error

    @property
    def _must_poll_for_leader(self) -> bool:
        return self.adapter.capabilities.has_leader and not self.adapter.capabilities.events

    @property
    def _possible_leaders(self) -> list[str]:
        return [node for role in self.topology.roles_with_leader for node in role.nodes]

    def _leader_tracker_of(self, node: str) -> LeaderTracker:
        return self._leader_trackers[self.topology.role_of(node).name]

    def _start_client_processes(self, workers: int) -> ClientProcesses:
        """Starts a client process for each node, and waits until all of them have loaded the adapter."""
        backend = self.backend
        adapter = self.adapter.with_settings(run=backend.run_id)
        self.client_addresses: dict[str, str] = {}
        locations = []
        for index, name in enumerate(self.node_ids):
            self.client_addresses[name] = backend.address_of_host(FIRST_CLIENT_OCTET + index)
            address = backend.address_of_host(FIRST_NODE_OCTET + index)
            locations.append(
                parse_node_address_into_location(self.topology, name, address, str(backend.create_data_folder(name)))
            )
        with (backend.folder / "adapter.log").open("ab") as log:

            def start_client_process(node: str, arguments: Sequence[str], pipes: tuple[int, int]) -> ProcessHandle:
                return backend.start_client_process(self.client_addresses[node], arguments, (*pipes, log.fileno()))

            client_processes = ClientProcesses(
                adapter.choice,
                locations,
                workers,
                start_client_process,
                other_build=adapter.other_build.choice if adapter.other_build else None,
                prefix=backend.key_prefix,
                on_completion=self._report_completion,
                on_node_state=lambda node, state: self._leader_tracker_of(node).record_poll_result(node, state),
                on_error=self._reports.report_error,
                watch_fd=self._reports.watch_fd,
            )
            self._cleanup_stack.append(("stopping the client processes", client_processes.close))
            client_processes.await_started()
        self._cleanup_stack.append(("restoring the external nodes", backend.restore_external_nodes))
        return client_processes

    def _create_nodes(self, first_start: FirstStart) -> None:
        for name in self.node_ids:
            program = self._request_program_from_adapter(name, PRIMARY_BUILD)
            first_start.inspect_program(program)
            program = self.backend.wrap_program(program)
            stack_file = self._crash_stacks.create_file(program)
            if self._starts_foreign_nodes:
                self._assertions.add_node(program)
            sdk_output = self._assertions.get_output_path(name)
            program = msgspec.structs.replace(program, stack_file=stack_file, sdk_output=sdk_output)
            runtime = self.backend.create_runtime(program)
            before_start = partial(self._prepare_node_start, name)
            self.nodes[name] = ClusterNode(
                name, program.address, program.folder, runtime, before_start, self._report_allowed_exit, stack_file
            )

    def _start_log_tailer(self) -> None:
        event_files = {}
        if self.adapter.capabilities.events:
            event_files = {name: node.folder / EVENTS_FILE for name, node in self.nodes.items()}
        self._log_tailer = LogTailer(
            self.nodes.values(),
            event_files,
            self._record_node_events,
            self._handle_unexpected_exit,
            self._reports,
        )
        self._cleanup_stack.append(("stopping the log tailer", self._log_tailer.close))

    def _record_node_events(self, events: list[tuple[str, dict[str, Any]]]) -> None:
        for role in self.topology.roles:
            if role_events := [(node, event) for node, event in events if node in role.nodes]:
                self._leader_trackers[role.name].record_node_events(role_events)

    def _create_fault_context(self, first_start: FirstStart) -> FaultContext:
        backend, capabilities = self.backend, self.adapter.capabilities
        operator_calls = OperatorCalls(
            self.client_processes.call_adapter, self.now, self._reports.report_error, capabilities.time_scale
        )
        partitions = None
        if backend.network:
            node_addresses = {name: node.address for name, node in self.nodes.items()}
            ports = {name: self.topology.port_of(name) for name in self.nodes}
            partitions = PartitionTracker(node_addresses, self.client_addresses, ports, backend.network)
        return FaultContext(
            nodes=self.nodes,
            topology=self.topology,
            optional_partitions=partitions,
            no_network_reason=backend.no_network_reason,
            optional_disks=backend.disks,
            no_routes_reason=backend.no_routes_reason,
            no_disks_reason=backend.no_disks_reason,
            admin=operator_calls.make_operator(self._possible_leaders or self.node_ids, capabilities),
            admin_by_role={
                role.name: operator_calls.make_operator(role.nodes, capabilities) for role in self.topology.roles
            },
            on_unexpected_exit=self._handle_unexpected_exit,
            get_program=self.build_program,
            tracer=self.tracer,
            acknowledged_updates=lambda: self._acknowledged_updates,
            newest_update_sent_at=lambda: self._newest_update_sent_at,
            is_under_load=lambda: self.now() < self._load_until_ns,
            is_ready=self._startup.is_node_ready,
            crash_coverage=first_start.crash_coverage,
        )

    # --- Starting nodes ---

    def build_program(self, node: str, variant: str) -> NodeProgram:
        """Returns the command line and environment with which a node is started.

        `variant` says how to start the node: normally, with the second version of the store (--other-build), or as a
        new member that joins an existing cluster.

        Raises `ClusterError` if the adapter cannot provide the command line or the environment.
        """
        program = self.backend.wrap_program(self._request_program_from_adapter(node, variant))
        sdk_output = self._assertions.get_output_path(node)
        return msgspec.structs.replace(program, stack_file=self.nodes[node].stack_file, sdk_output=sdk_output)

    def _request_program_from_adapter(self, node: str, variant: str) -> NodeProgram:
        """Requests a node's command line and environment from the adapter.

        Raises `ClusterError` if the adapter fails, or if `variant` asks for a second build of the store and the user
        has not given one with --other-build.
        """
        adapter = self.adapter.other_build if variant == OTHER_BUILD else self.adapter
        if adapter is None:
            raise ClusterError("this run has no other build: name one with --other-build")
        command: Sequence[str] = ()
        environment = adapter.capabilities.environment
        if self.backend.starts_nodes:
            self._nodes_with_fresh_command.add(node)
            call_adapter = partial(
                self.client_processes.call_adapter, node, seconds=COMMAND_SECONDS, other=adapter is not self.adapter
            )
            try:
                if variant == JOINING_NODE:
                    command = call_adapter("join", first_start=True)
                elif adapter.deployment is None:
                    command = call_adapter("command", first_start=node not in self.nodes)
                if adapter.capabilities.has_per_node_environment:
                    environment = call_adapter("environment")
            except AdapterError as error:
                raise ClusterError(f"the adapter {self.adapter.name} failed: {error}") from error
            if self.backend.disks and node in self.nodes:
                # To build the command line, the adapter may have written files such as a configuration. They are marked
                # as synced here, so that a simulated power cut does not take them away from the store.
                self.backend.disks.start_tracking_syncs(node)
        address = self.backend.address_of_host(FIRST_NODE_OCTET + self.node_ids.index(node))
        folder = self.backend.folder / "nodes" / node
        output_file = EVENTS_FILE if adapter.capabilities.events else STDOUT
        role = self.topology.role_of(node)
        run_as = adapter.capabilities.describe_topology(self.node_ids).role_of(node).run_as
        return NodeProgram(
            node, address, tuple(command), environment, folder, output_file, adapter.image, run_as, role.name
        )

    def _prepare_node_start(self, name: str) -> None:
        """Updates a node's command line before a start, if the adapter uses different commands for restarts."""
        needs_new_command = self.adapter.capabilities.uses_first_start and name not in self._nodes_with_fresh_command
        if self.backend.starts_nodes and needs_new_command:
            node = self.nodes[name]
            node.runtime.set_program(self.build_program(name, node.program_variant))
        self._nodes_with_fresh_command.discard(name)
        self._assertions.prepare_start(name)
        self._node_starting.set()

    def await_all_serving(self) -> None:
        """Waits until every node accepts connections and is ready.

        Raises `NodeNotServingError` if a node exits or takes too long.
        """
        self._startup.await_all_serving()

    def enable_automatic_restarts(self) -> None:
        """From now on, restarts any node that exits unexpectedly."""
        if self.backend.starts_nodes:
            self._supervisor = NodeSupervisor(self._closed, self._report_serving_again)

    def stop_restarting(self, node: str) -> None:
        if self._supervisor:
            self._supervisor.abandoned_nodes.add(node)

    def list_down_nodes(self, responders: Collection[str]) -> list[str]:
        """Returns the nodes that are down or may be in a crash loop. `responders` have just responded to clients."""
        return [name for name, node in self.nodes.items() if not self._is_up(node, has_responded=name in responders)]

    def _is_up(self, node: ClusterNode, *, has_responded: bool) -> bool:
        if not node.is_serving or node.runtime.exit_status() is not None:
            return False
        uptime_seconds = time.monotonic() - node.serving_since
        if node.unexpected_exit_at > 0 and uptime_seconds < STABLE_AFTER_SECONDS * self._timeout_scale:
            return False
        is_silent = self._leader_tracker_of(node.name).is_silent(node.name)
        # An adapter may report a failed connection as a refusal, so even a responder's port is probed.
        return (has_responded or not is_silent) and self.context.accepts_connections(node.name)

    # --- Operations and faults ---

    def prepare_faults(self, fault_types: Collection[str]) -> None:
        """Does the set-up that these fault types need before the first client operation.

        Raises `ClusterError` if the set-up fails.
        """
        steps = self.nemesis.preparation_steps(fault_types)
        if steps and self._must_poll_for_leader:
            # The set-up of some faults needs the nodes' data files. A node may open its port before it creates these
            # files, so wait until each node has responded to a request.
            for role in self.topology.roles_with_leader:
                timeout_seconds = FIRST_RESPONSE_TIMEOUT_SECONDS * self._timeout_scale
                self._leader_trackers[role.name].await_responses(role.nodes, timeout_seconds)
        try:
            for step in steps:
                step(self.context)
        except HostError as error:
            raise ClusterError(f"the faults could not be prepared: {format_engine_error(error)}") from error

    def check_fault_support(self, fault_type: str) -> UnsupportedFault | None:
        reason = self.nemesis.unsupported_reason(fault_type)
        return UnsupportedFault(fault_type, str(reason), isinstance(reason, InapplicableReason)) if reason else None

    def subscribe(self, kinds: frozenset[str]) -> None:
        if EventKind.APPENDED in kinds:
            self._log_tailer.include_append_events()

    def submit(self, request: OperationRequest) -> None:
        self._request_by_worker[request.worker] = request
        self._sent_at_by_worker[request.worker] = time.monotonic()
        self.continue_load()
        self.client_processes.submit(request)

    def continue_load(self) -> None:
        """Tells the faults that wait for updates that the load is not over."""
        self._load_until_ns = self.now() + self._idle_after_ns

    def end_load(self) -> None:
        """Tells the faults that wait for updates that no more will come."""
        self._load_until_ns = 0
        self.context.waiters.notify()

    def inject(self, fault: Fault) -> None:
        self.nemesis.inject(
            fault, self._leader_trackers[find_role_targeted_by_fault(fault, self.topology).name].leaders
        )

    def heal(self, fault: str) -> None:
        self.nemesis.heal(fault)

    def reply_to_demand(self, fault: str, is_met: bool) -> None:  # noqa: FBT001 - The loop knows it as a callback.
        self.nemesis.reply_to_demand(fault, is_met=is_met)

    # --- Reports from other threads ---

    def _report_completion(self, completion: Completion) -> None:
        request = self._request_by_worker[completion.worker]
        if any(has_changed_data(request, attempt) for attempt in completion.attempts):
            self._newest_update_sent_at = max(self._newest_update_sent_at, self._sent_at_by_worker[completion.worker])
        if responder := next((attempt for attempt in completion.attempts if attempt.succeeded), None):
            if node := self.nodes.get(responder.node):
                node.answered_ns = self.now()
            self.tracer.last_success_at = time.monotonic()
            if is_update(request):
                self._acknowledged_updates += 1
                self.context.waiters.notify()
        self._reports.add(completion)

    def _report_resource_sample(self, node: str, sample: ResourceSample) -> None:
        self._reports.add(
            NodeEvent(node=node, kind=EventKind.RESOURCES, at=self.now(), fields=msgspec.structs.asdict(sample))
        )

    def _report_fault_progress(
        self, fault_id: str, phase: FaultPhase, resolved: dict[str, Any], evidence: dict[str, Any]
    ) -> None:
        self._reports.add(FaultProgress(fault_id, phase, self.now(), resolved, evidence))

    def _report_serving_again(self, node: ClusterNode) -> None:
        self._reports.add(NodeEvent(node=node.name, kind=EventKind.SERVES_AGAIN, at=self.now(), fields={}))

    def _handle_unexpected_exit(self, node: ClusterNode) -> None:
        """Reports an exit that no fault has caused, and schedules a restart if automatic restarts are enabled."""
        if self._closed.is_set() or self._is_exit_due_to_tracing(node):
            return
        at_ns, fields = self.now(), self._describe_exit(node)
        if self._supervisor:
            fields["starts_again"] = True
        self._report_exit(node, EventKind.PROCESS_EXITED, at_ns, fields)
        if self._supervisor:
            self._supervisor.schedule_restart(node, has_served=node.has_served)
        self._startup.record_unexpected_exit(node.name, fields["code"])

    def _report_exit(self, node: ClusterNode, kind: EventKind, at_ns: int, fields: dict[str, Any]) -> None:
        """Reads the crash in the caller's thread, since that would delay the loop."""
        event = NodeEvent(node.name, kind, at_ns, attach_crash(fields))
        self.exit_events.append(event)
        self._reports.add(event)

    def _report_worker_crash(self, node: ClusterNode, crash: WorkerCrash) -> None:
        fields = {
            "code": crash.status,
            "crashed": node.has_served,
            "fails_fast": self.topology.role_of(node.name).fails_fast,
            "exposed_to": sorted(node.exposed_to),
            "process": node.output.process,
            "output": [],  # The node's last lines may be those of any process.
            "stack": msgspec.json.decode(msgspec.json.encode(crash.stack)),
        }
        self._report_exit(node, EventKind.WORKER_CRASHED, self.now(), fields)

    def _report_shutdown_crashes(self, nodes: Collection[ClusterNode], since: float) -> None:
        """Correct programs exit with all kinds of statuses after SIGTERM, so only a crash signal or report counts."""
        for node in nodes:
            status = node.runtime.exit_status()
            exit_signal = find_exit_signal(status)
            if not status or exit_signal not in {None, *CRASH_SIGNALS} or self._is_exit_due_to_tracing(node):
                continue
            node.exited_at = since
            fields = self._describe_exit(node, node.exposed_to)
            crash = read_crash(fields)
            if exit_signal or (crash.source is Source.CRASH_REPORT and crash.kind is not CrashKind.DELIBERATE_EXIT):
                self._report_exit(node, EventKind.CRASHED_AT_SHUTDOWN, self.now(), fields)
        for node in self.nodes.values():
            self._report_cut_crash(node, shutdown_ns=self.now() - round((time.monotonic() - since) * SECOND))

    def _report_cut_crash(self, node: ClusterNode, shutdown_ns: int = NEVER_NS) -> None:
        """Reports the last process of a node if it was killed inside its crash handler."""
        may_be_reported_later = shutdown_ns == NEVER_NS and node.has_crashed()
        if may_be_reported_later or not (start := self._find_unreported_crash(node)):
            return
        at_ns = start.at_ns or self.now()
        node.exited_at = time.monotonic() - (self.now() - at_ns) / SECOND
        fields = self._describe_exit(node, start.exposed_to, start)
        fields |= {"code": -start.signal, "was_cut_short": True, "starts_again": True}
        kind = EventKind.CRASHED_AT_SHUTDOWN if at_ns > shutdown_ns else EventKind.EXITED_IN_FAULT
        self._report_exit(node, kind, at_ns, fields)

    def _find_unreported_crash(self, node: ClusterNode) -> CrashStart | None:
        """An announcement may be about a worker, or about an exit that has been reported."""
        if not (start := node.output.find_crash_start()):
            return None
        own = (each for each in self.exit_events if each.node == node.name)
        since_ns = (start.at_ns or self.now()) - SECOND
        is_reported = any(each.fields.get("process") == node.output.process and each.at > since_ns for each in own)
        return None if is_reported else start

    def _is_exit_due_to_tracing(self, node: ClusterNode) -> bool:
        return self.tracer.claim_exit(node.name, is_trap=node.output.has_reported_trap())

    def _report_allowed_exit(self, node: ClusterNode) -> None:
        if self._is_exit_due_to_tracing(node):
            return
        at_ns = self.now() - (0 if node.exited_at is None else round((time.monotonic() - node.exited_at) * SECOND))
        fields = {**self._describe_exit(node, node.exposed_to), "starts_again": True}
        if self._supervisor is None:
            fields["crashed"] = False  # Until the cluster is up, every exit is a failed start.
        self._report_exit(node, EventKind.EXITED_IN_FAULT, at_ns, fields)

    def _describe_exit(
        self, node: ClusterNode, exposed_to: Collection[str] = (), start: CrashStart | None = None
    ) -> dict[str, Any]:
        """A fault that began only after the crash had been announced is not its cause."""
        fails_fast = self.topology.role_of(node.name).fails_fast
        exited_at = node.exited_at or time.monotonic()
        seconds_since_exit = time.monotonic() - exited_at
        fields: dict[str, Any] = {
            "code": node.runtime.exit_status(),
            "crashed": node.has_served and not fails_fast,
            "fails_fast": fails_fast,
            "has_memory_limit": self.backend.has_memory_limit(node.name),
            "at_start": not node.has_served or exited_at - node.serving_since < STABLE_AFTER_SECONDS,
            "has_answered": node.answered_ns > 0,
            "exposed_to": sorted(exposed_to),
        }
        if not start and fields["code"] and (found := self._find_unreported_crash(node)):
            # A node that has gone on serving, and then ends in another way, has outlived what it announced.
            has_outlived = node.answered_ns > (found.at_ns or NEVER_NS) + SECOND
            start = found if find_exit_signal(fields["code"]) == found.signal or not has_outlived else None
        if start:
            fields["exposed_to"] = sorted(set(exposed_to).intersection(start.exposed_to))
            fields["handler_ns"] = max(0, self.now() - round(seconds_since_exit * SECOND) - (start.at_ns or NEVER_NS))
        return {**fields, **describe_last_moments(node, seconds_since_exit, start)}

    # --- Shutting down ---

    def close(self) -> None:
        """Shuts down every part of the cluster. Raises `ClusterError` at the end if any part could not be stopped."""
        if not self._closed.is_set():
            self._closed.set()
            run_cleanup_steps(self._shutdown_steps())

    def _shutdown_steps(self) -> Iterator[CleanupStep]:
        """Yields the steps of the shutdown in order. No step depends on the success of an earlier step."""
        nodes = list(self.nodes.values())
        running, since = [node for node in nodes if not node.is_down], time.monotonic()
        for node in nodes:
            yield f"stopping {node.name}", node.terminate
        yield from reversed(self._cleanup_stack)
        if self.backend.starts_nodes:
            runtimes = [node.runtime for node in nodes if node.start_count]
            yield "waiting for the nodes to stop", partial(await_graceful_stop, runtimes)
            yield "waiting for the stacks of crashes", partial(await_crash_stacks, running)
        for node in nodes:
            yield f"killing {node.name}", node.kill
        for node in nodes:
            yield f"waiting for {node.name} to exit", node.await_exit
        if self._worker_crashes:
            yield "reading the crashes of workers", self._worker_crashes.close
        if self.backend.starts_nodes:
            yield "reading the last crashes", partial(self._report_shutdown_crashes, running, since)
        yield from self.backend.teardown_steps()
        yield "stopping the tracer", self.tracer.close
        yield "reading the last assertions", self._assertions.close
        yield "removing the stack files", self._crash_stacks.close
        yield "masking secrets", partial(mask_cluster_output, self.backend.folder)


def await_graceful_stop(runtimes: Collection[NodeRuntime]) -> None:
    """Waits briefly for the nodes to exit after SIGTERM.

    Once a majority has exited, the rest get only a little more time. The last node is usually the leader, which is
    trying to hand over its leadership. With the other nodes gone, waiting for that would be pointless.
    """
    deadline = time.monotonic() + STOP_GRACE_SECONDS
    while time.monotonic() < deadline:
        running_count = sum(runtime.exit_status() is None for runtime in runtimes)
        if not running_count:
            return
        if 2 * running_count < len(runtimes):
            deadline = min(deadline, time.monotonic() + STRAGGLER_GRACE_SECONDS)
        time.sleep(STOP_POLL_SECONDS)
