"""A cluster of real nodes, wherever they run: started from an adapter, driven by the run loop, and taken down whole.

Each node has a process beside it, where its clients and the adapter's code run. Not here: how a process or a container is
started (`local.py`, `docker.py` have what differs), how faults are done (`nemesis.py`).
"""

from __future__ import annotations

import os
import secrets
import sys
import threading
import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.client_daemon import NodeLocation, NodeState
from splitbrain.harness.adapters.client_pool import ClientProcesses
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.adapters.operator_calls import OperatorCalls
from splitbrain.harness.cluster import (
    LEADER_POLL_FAILED,
    SERVES_AGAIN,
    ClusterError,
    ClusterReport,
    Completion,
    Fault,
    FaultProgress,
    LeaderHistory,
    NodeEvent,
    OperationRequest,
    UnsupportedFault,
)
from splitbrain.harness.clusters.cleanup_steps import CleanupStep, run_cleanup_steps
from splitbrain.harness.clusters.first_start_crash import FirstStart
from splitbrain.harness.clusters.log_tailer import LogTailer
from splitbrain.harness.clusters.nemesis import Nemesis
from splitbrain.harness.clusters.node_supervisor import NodeSupervisor
from splitbrain.harness.clusters.report_queue import ReportQueue
from splitbrain.harness.clusters.resource_monitor import ResourceMonitor
from splitbrain.harness.clusters.update_requests import is_update
from splitbrain.harness.containers.docker_engine import format_engine_error
from splitbrain.harness.disk.interface import Disks
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.net.interface import (
    FIRST_CLIENT_OCTET,
    FIRST_NODE_OCTET,
    Network,
    ProcessHandle,
    ProcessStarter,
)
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
from splitbrain.harness.nodes.node_output import STDOUT, quote_output
from splitbrain.harness.process import tree
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.threads import map_in_threads

READY_SECONDS = 20.0
COMMAND_SECONDS = 10.0
FIRST_RESPONSE_SECONDS = 10.0
BEGIN_SECONDS = 60.0
STOP_SECONDS = 1.0  # for nodes to stop in order, before they are killed
STRAGGLER_SECONDS = 0.15  # the same once a majority has stopped
STOP_POLL_SECONDS = 0.01
LOOK_SECONDS = 0.02
IDLE_LOOK_SECONDS = 0.25  # while no node is starting
LOOKS_AT_REST = 50  # at what a program has left, before it counts as helpers alone
EVENT_LATENCY = 1_000_000  # nanoseconds: from a node's write to the next look at its file
IDLE_NS = 2_000_000_000  # longer than clients wait for a response
ASKED_LATENCY = 200_000_000  # the same where nodes write no events, and are asked who leads
SELDOM_WANTED = frozenset({"appended"})
UNTOLD_FIELDS = frozenset({"v", "t", "node", "kind"})
ANSWERED = 200  # the status of an attempt that was answered ok


class NodeNotServingError(ClusterError):
    """A node has ended instead of serving its clients, or takes too long."""


class ClusterBackend:
    """What differs between the kinds of clusters: addresses, how nodes and their clients are started, what is left at the end."""

    starts_nodes = True  # whether nodes are started here; else they run already, and are left as they were found
    network: Network | None = None
    no_network_reason = ""  # why there is no network that can be cut
    disks: Disks | None = None
    no_disks_reason = ""  # why nobody hears of what nodes sync
    run_as = ""  # the user of the nodes; "": that of the harness
    key_prefix = ""  # keeps the keys of this run apart from what the store holds already
    starter: ProcessStarter  # of the processes of clients
    client_processes: ClientProcesses  # these, by which the adapter can be asked; set once they run

    def __init__(self, folder: Path) -> None:
        """`folder` is that of the run."""
        self.run_id = secrets.token_hex(4)  # a word that no other run has
        self.folder = folder.absolute()
        self.cleanup_stack: list[
            CleanupStep
        ] = []  # how what was made is ended, after all nodes have; the last goes first

    def set_up_infrastructure(self, nodes: int) -> None:
        """Makes what has to be there before anything is started."""

    def create_data_folder(self, node: str) -> Path:
        """Makes the folder of a node's data, and says what the node knows it as."""
        data = self.folder / "nodes" / node / "data"
        data.mkdir(parents=True, exist_ok=True)
        return data

    def address_of_host(self, last: int) -> str:
        """As `LocalNetwork.address`; with a port behind it where the node does not listen at that of the adapter."""
        raise NotImplementedError

    def wrap_program(self, program: NodeProgram) -> NodeProgram:
        """The program as it is started here."""
        return program

    def create_machine(self, program: NodeProgram) -> NodeRuntime:
        raise NotImplementedError

    def start_client_process(self, address: str, words: Sequence[str], streams: tuple[int, int, int]) -> ProcessHandle:
        """Starts a process for clients: Python, with these words behind it."""
        return self.starter.start(address, (sys.executable, *words), os.environ, self.folder, streams)

    def restore_external_nodes(self) -> None:
        """Undoes what was done to nodes that run elsewhere, while the adapter can still be asked. Raises `ClusterError`."""

    def teardown_steps(self) -> Iterator[CleanupStep]:
        """What is done at the end, after all nodes have ended."""
        return reversed(self.cleanup_stack)


class LeaderTracker:
    """Who leads, by the events that nodes write, or by what they say when they are asked."""

    def __init__(self, reports: ReportQueue) -> None:
        self.leaders = LeaderHistory()
        self._reports = reports
        self._terms: dict[str, int] = {}  # node -> the term in which it says that it leads; 0: it does not
        self._has_terms = False  # whether a node has named a term: 1 can be one, or stand for True
        self._silent: set[str] = set()  # nodes that did not answer when they were last asked that

    def record_node_events(self, found: list[tuple[str, dict[str, Any]]]) -> None:
        """What nodes have written."""
        told: list[ClusterReport] = []
        for node, event in found:
            kind = event.get("kind", "")
            fields = {name: value for name, value in event.items() if name not in UNTOLD_FIELDS}
            if kind == "leader-elected":
                self.leaders = self.leaders.after_election(int(event["term"]), node)
            told.append(NodeEvent(node=node, kind=kind, at=int(event["t"]) - self._reports.start_ns, fields=fields))
        self._reports.add(*told)

    def record_poll_result(self, node: str, seen: NodeState) -> None:
        """What a node that writes no events says when it is asked whether it leads. Two may say so: that is a finding.

        One that does not answer may still take itself for the leader; what it says next shows whether it does.
        """
        at = seen.at_ns - self._reports.start_ns
        if not seen.is_serving:
            self._silent.add(node)
            self._reports.add(NodeEvent(node=node, kind=LEADER_POLL_FAILED, at=at, fields={"trouble": seen.error}))
            return
        was_silent = node in self._silent
        leads_again = was_silent and node == self.leaders.current
        self._silent.discard(node)
        self._has_terms |= seen.term > 1
        before, self._terms[node] = self._terms.get(node, 0), seen.term
        if before and not seen.term:
            self._reports.add(NodeEvent(node=node, kind="resigned", at=at, fields={"term": self.leaders.term}))
            # In a store without terms, another node may have led all along. After a kill or a pause, that is no election.
            others = [each for each, term in self._terms.items() if term and each not in self._silent]
            if node == self.leaders.current and others and not was_silent and not self._has_terms:
                self._elected(others[0], self.leaders.term + 1, at)
        if seen.term and (seen.term != before or leads_again):
            # 1: the store has no terms; who leads again after a restart was not elected by the others.
            self._elected(node, seen.term if seen.term > 1 else self.leaders.term + (node != self.leaders.current), at)

    def await_responses(self, nodes: Collection[str], seconds: float) -> None:
        """Waits until each of the nodes has said once whether it leads, or until the time is up."""
        deadline = time.monotonic() + seconds
        while not all(node in self._terms for node in nodes) and time.monotonic() < deadline:
            time.sleep(LOOK_SECONDS)

    def _elected(self, node: str, term: int, at: int) -> None:
        self.leaders = self.leaders.after_election(term, node)
        self._reports.add(NodeEvent(node=node, kind="leader-elected", at=at, fields={"term": term}))


class RealCluster:
    """See `Cluster`. Reports come from threads (events, faults) and from the clients; `poll` hands them out in order."""

    def __init__(
        self,
        node_ids: tuple[str, ...],
        adapter: PreparedAdapter,
        backend: ClusterBackend,
        reports: ReportQueue,
        workers: int,
        first_start: FirstStart | None = None,
    ) -> None:
        """Starts everything, and returns once all nodes serve. Raises `ClusterError`, with everything ended again."""
        self.node_ids, self.adapter, self.backend = node_ids, adapter, backend
        self.event_latency_ns = EVENT_LATENCY if adapter.capabilities.events else ASKED_LATENCY
        self.nodes: dict[str, ClusterNode] = {}
        self.now, self.poll = reports.now, reports.poll
        self._reports = reports
        self._tracker = LeaderTracker(reports)
        self._dead: dict[str, dict[str, Any]] = {}
        self._asked: set[str] = set()  # nodes whose next start the adapter knows of
        self._updating: dict[int, bool] = {}  # worker -> whether what it asks changes something
        self._acknowledged = 0  # number of updates
        self._last_request_ns = 0
        self._supervisor: NodeSupervisor | None = None
        self._silent = Counter[int]()  # first process whose program has ended -> looks at which nobody listened since
        self._closed = threading.Event()
        self._node_starts = threading.Event()
        self._parts: list[CleanupStep] = []  # how what has begun is ended, but for nodes; the last goes first
        try:
            backend.set_up_infrastructure(len(node_ids))
            self._begin(workers, first_start or FirstStart())
        except BaseException as error:
            with defer_interrupts():
                self.close()
            if isinstance(error, AdapterError):
                raise ClusterError(f"the adapter {adapter.name} failed: {error}") from error
            if isinstance(error, OSError | HostError):
                raise ClusterError(f"the cluster could not be started: {format_engine_error(error)}") from error
            raise

    def _begin(self, workers: int, first_start: FirstStart) -> None:
        backend, offer = self.backend, self.adapter.capabilities
        self.client_processes = backend.client_processes = self._start_companions(workers)
        for name in self.node_ids:
            program = self._adapter_program(name, PRIMARY_BUILD)
            first_start.inspect_program(program)
            program = backend.wrap_program(program)
            before, machine = partial(self._before_start, name), backend.create_machine(program)
            self.nodes[name] = ClusterNode(name, program.address, program.folder, machine, before)
        first_start.arm_crash_trap(backend.disks)
        map_in_threads(self._start, list(self.nodes.values()))
        written = {name: node.folder / EVENTS_FILE for name, node in self.nodes.items()} if offer.events else {}
        self._tail = LogTailer(
            self.nodes.values(), written, self._tracker.record_node_events, self._died, self._reports
        )
        self._parts.append(("ending the reading of events", self._tail.close))
        calls = OperatorCalls(
            self.client_processes.call_adapter, self.now, self._reports.report_error, offer.time_scale
        )
        operator = calls.make_operator(self.node_ids, offer)
        addresses = {name: node.address for name, node in self.nodes.items()}
        cuts = (
            PartitionTracker(addresses, self.client_addresses, offer.port, backend.network) if backend.network else None
        )
        self.context = FaultContext(
            self.nodes,
            offer.port,
            cuts,
            backend.no_network_reason,
            backend.disks,
            backend.no_disks_reason,
            operator,
            self._died,
            self.build_program,
            lambda: self._acknowledged,
            lambda: self.now() - self._last_request_ns < IDLE_NS * max(1.0, offer.client_timeout_seconds),
            first_start.crash_coverage,
        )
        threading.Thread(target=self._look, name="who-listens", daemon=True).start()
        self.nemesis = Nemesis(self.context, self._tell, self._reports.report_error, offer.time_scale)
        self._parts.append(("abandoning the faults", self.nemesis.abandon_faults))
        first_start.crash_and_restart_node(self.context)
        self.await_all_serving()
        if offer.has_leader and not offer.events:
            self.client_processes.start_polling_nodes()
        self.client_processes.call_adapter(
            self.node_ids[0], "begin", seconds=BEGIN_SECONDS * max(1.0, offer.time_scale)
        )
        if backend.starts_nodes:
            self._parts.append(("ending the measuring", ResourceMonitor(self.nodes, self._measured).close))

    def _start_companions(self, workers: int) -> ClientProcesses:
        """Starts a process for clients beside each node; the adapter is loaded in all of them when this returns."""
        backend, adapter, places = self.backend, self.adapter.with_settings(run=self.backend.run_id), []
        self.client_addresses = {
            name: backend.address_of_host(FIRST_CLIENT_OCTET + number) for number, name in enumerate(self.node_ids)
        }
        for number, name in enumerate(self.node_ids):
            host, _, port = backend.address_of_host(FIRST_NODE_OCTET + number).partition(":")
            data = str(backend.create_data_folder(name))
            places.append(NodeLocation(name, host, int(port or adapter.capabilities.port), data))
        with (backend.folder / "adapter.log").open("ab") as log:
            companions = ClientProcesses(
                adapter.choice,
                places,
                workers,
                lambda home, words, pipes: backend.start_client_process(
                    self.client_addresses[home], words, (*pipes, log.fileno())
                ),
                other_build=adapter.other_build.choice if adapter.other_build else None,
                prefix=backend.key_prefix,
                on_completion=self._completed,
                on_node_state=self._tracker.record_poll_result,
                on_error=self._reports.report_error,
                watch_fd=self._reports.watch_fd,
            )
            self._parts.append(("ending the clients", companions.close))
            companions.await_started()
        self._parts.append(("leaving the nodes as they were", backend.restore_external_nodes))
        return companions

    def build_program(self, node: str, which: str) -> NodeProgram:
        """What a node is started from (`AS_ASKED`, ...). Raises `ClusterError`."""
        return self.backend.wrap_program(self._adapter_program(node, which))

    def _adapter_program(self, node: str, which: str) -> NodeProgram:
        """Returns the program as the adapter names it, before the backend wraps it. Raises `ClusterError`."""
        adapter = self.adapter.other_build if which == OTHER_BUILD else self.adapter
        if adapter is None:
            raise ClusterError("this run has no other build: name one with --other-build")
        method, other = "join" if which == JOINING_NODE else "command", adapter is not self.adapter
        words: Sequence[str] = ()
        environment = adapter.capabilities.environment
        if self.backend.starts_nodes:
            self._asked.add(node)
            ask = partial(self.client_processes.call_adapter, node, seconds=COMMAND_SECONDS, other=other)
            try:
                words = ask(method, first_start=node not in self.nodes or which == JOINING_NODE)
                environment = ask("environment") if adapter.capabilities.has_per_node_environment else environment
            except AdapterError as error:
                raise ClusterError(f"the adapter {self.adapter.name} failed: {error}") from error
            if self.backend.disks and node in self.nodes:  # what the adapter has just written there is safe
                self.backend.disks.start_tracking_syncs(node)
        address = self.backend.address_of_host(FIRST_NODE_OCTET + self.node_ids.index(node))
        folder, output = self.backend.folder / "nodes" / node, EVENTS_FILE if adapter.capabilities.events else STDOUT
        return NodeProgram(node, address, tuple(words), environment, folder, output, adapter.image)

    def _before_start(self, node: str) -> None:
        """Asks the adapter again if it wants to know of each start, and does not know of this one."""
        if self.backend.starts_nodes and self.adapter.capabilities.uses_first_start and node not in self._asked:
            each = self.nodes[node]
            each.runtime.set_program(self.build_program(node, each.program_variant))
        self._asked.discard(node)
        self._node_starts.set()

    def _start(self, node: ClusterNode) -> None:
        """Starts a node for the first time. Raises `ClusterError`, which names the packages of a program that is missing."""
        try:
            node.start()
        except ClusterError as error:
            packages = self.adapter.capabilities.packages if "No such file" in str(error) else ()
            hint = f"; on Debian and Ubuntu `apt install {' '.join(packages)}` installs it" if packages else ""
            raise ClusterError(f"{error}{hint}") from error

    def prepare_faults(self, families: Collection[str]) -> None:
        """Prepares these fault families; to be called just before the load starts. Raises `ClusterError`."""
        steps = self.nemesis.preparation_steps(families)
        if steps and self.adapter.capabilities.has_leader and not self.adapter.capabilities.events:
            # A node may listen on its port before it has written its initial files. It has once it responds.
            self._tracker.await_responses(
                self.node_ids, FIRST_RESPONSE_SECONDS * max(1.0, self.adapter.capabilities.time_scale)
            )
        try:
            for step in steps:
                step(self.context)
        except HostError as error:
            raise ClusterError(f"the faults could not be prepared: {format_engine_error(error)}") from error

    def check_fault_support(self, family: str) -> UnsupportedFault | None:
        reason = self.nemesis.unsupported_reason(family)
        return UnsupportedFault(family, reason) if reason else None

    def subscribe(self, kinds: frozenset[str]) -> None:
        if SELDOM_WANTED & kinds:
            self._tail.include_append_events()

    def submit(self, request: OperationRequest) -> None:
        self._updating[request.worker] = is_update(request)
        self._last_request_ns = self.now()
        self.client_processes.submit(request)

    def _completed(self, done: Completion) -> None:
        if self._updating[done.worker] and any(each.status == ANSWERED for each in done.attempts):
            self._acknowledged += 1
            self.context.waiters.notify()
        self._reports.add(done)

    def inject(self, fault: Fault) -> None:
        self.nemesis.inject(fault, self._tracker.leaders)

    def heal(self, fault: str) -> None:
        self.nemesis.heal(fault)

    def _measured(self, node: str, sizes: Mapping[str, Any]) -> None:
        """What a node takes of this machine."""
        self._reports.add(NodeEvent(node=node, kind="resources", at=self.now(), fields=dict(sizes)))

    def _tell(self, fault: str, phase: str, resolved: dict[str, Any], evidence: dict[str, Any]) -> None:
        """A step in the life of a fault."""
        self._reports.add(FaultProgress(fault=fault, phase=phase, at=self.now(), resolved=resolved, evidence=evidence))

    def _died(self, node: ClusterNode) -> None:
        """A node has ended though nobody asked for it."""
        if self._closed.is_set():
            return
        crashed = node.has_served and not self.adapter.capabilities.fails_fast
        fields = {"code": node.runtime.exit_status(), "crashed": crashed, **node.output.exit_details()}
        if self._supervisor:
            fields["starts_again"] = True
            self._supervisor.schedule_restart(node, served=node.has_served)
        self._dead[node.name] = fields
        self._reports.add(NodeEvent(node=node.name, kind="process-exited", at=self.now(), fields=fields))

    def enable_automatic_restarts(self) -> None:
        """From now on, nodes that end by themselves are started again."""
        if self.backend.starts_nodes:
            self._supervisor = NodeSupervisor(self._closed, self._serves_again)

    def _serves_again(self, node: ClusterNode) -> None:
        self._reports.add(NodeEvent(node=node.name, kind=SERVES_AGAIN, at=self.now(), fields={}))

    def _look(self) -> None:
        """Sees who accepts connections, until the cluster is closed."""
        try:
            busy_until = 0.0
            while not self._closed.wait(LOOK_SECONDS):
                self.context.update_serving_nodes()
                undecided = any(not node.is_down and not node.is_serving for node in self.nodes.values())
                for node in self.nodes.values():
                    if node.is_serving and node.runtime.is_pid_visible and tree.has_program_ended(node.pid):
                        self._judge_rest(node, node.pid)
                        undecided |= self._silent[node.pid] <= LOOKS_AT_REST
                if not undecided and time.monotonic() >= busy_until and self._node_starts.wait(IDLE_LOOK_SECONDS):
                    # The node counts as down until its process exists.
                    self._node_starts.clear()
                    busy_until = time.monotonic() + IDLE_LOOK_SECONDS
        except BaseException as error:  # noqa: BLE001 - handed on to the run loop, which raises it
            if not self._closed.is_set():
                self._reports.report_error(error)

    def _judge_rest(self, node: ClusterNode, pid: int) -> None:
        """Ends a node whose program has ended, unless what that has left accepts connections: then it was a daemon's launcher."""
        if self._silent[pid] < LOOKS_AT_REST:
            self._silent[pid] = (
                LOOKS_AT_REST + 1 if self.context.accepts_connections(node.name) else self._silent[pid] + 1
            )
        elif self._silent[pid] == LOOKS_AT_REST:
            node.kill_leftover_processes(pid)

    def await_all_serving(self) -> None:
        """Waits until every node listens. Raises `NotServing`."""
        seconds = READY_SECONDS * max(1.0, self.adapter.capabilities.time_scale)
        end = time.monotonic() + seconds
        while missing := [name for name, node in self.nodes.items() if not node.is_serving]:
            if self._dead or time.monotonic() > end:
                name = next(iter(self._dead), missing[0])
                output = self.nodes[name].output
                log, _ = output.last_lines()
                code = self._dead.get(name, {}).get("code")
                what = (
                    f"exited with {code}"
                    if self._dead
                    else f"accepted no connection at `port` ({self.adapter.capabilities.port}) in {seconds:g} s, as standbys must, too"
                )
                where = f"see nodes/{name}/{log}: " if log else ""
                raise NodeNotServingError(
                    f"{where}{name} {what}; {quote_output(output.exit_details()) or 'it wrote nothing'}"
                )
            time.sleep(LOOK_SECONDS)

    def close(self) -> None:
        """Ends every part, whatever becomes of the others. Raises `ClusterError` if one could not be ended."""
        if not self._closed.is_set():
            self._closed.set()
            run_cleanup_steps(self._ends())

    def _ends(self) -> Iterator[CleanupStep]:
        """What is done at the end, in this order; nothing of it depends on whether the rest succeeds."""
        nodes = list(self.nodes.values())
        yield from ((f"stopping {each.name}", each.terminate) for each in nodes)
        yield from reversed(self._parts)
        if self.backend.starts_nodes:
            machines = [each.runtime for each in nodes if each.start_count]
            yield "waiting for the nodes to stop", partial(await_orderly_stop, machines)
        yield from ((f"killing {each.name}", each.kill) for each in nodes)
        yield from ((f"awaiting {each.name}", each.await_exit) for each in nodes)
        yield from self.backend.teardown_steps()


def await_orderly_stop(machines: Collection[NodeRuntime]) -> None:
    """Gives nodes a moment to stop after SIGTERM.

    A node that outlasts the majority gets less time: it is usually a leader that waits in vain for a successor.
    """
    deadline = time.monotonic() + STOP_SECONDS
    while time.monotonic() < deadline and (running := sum(machine.exit_status() is None for machine in machines)):
        if 2 * running < len(machines):
            deadline = min(deadline, time.monotonic() + STRAGGLER_SECONDS)
        time.sleep(STOP_POLL_SECONDS)
