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

from splitbrain.harness.adapters.catalog import Adapter
from splitbrain.harness.adapters.client_daemon import NodeState, Place
from splitbrain.harness.adapters.client_pool import ClientProcesses
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.adapters.operator_calls import OperatorCalls
from splitbrain.harness.cluster import (
    SERVES_AGAIN,
    SILENT,
    ClusterError,
    Completion,
    Fault,
    FaultProgress,
    Leaders,
    NodeEvent,
    Refusal,
    Report,
    Request,
)
from splitbrain.harness.clusters.cleanup import Step, try_each
from splitbrain.harness.clusters.event_queue import Reports
from splitbrain.harness.clusters.first_start import FirstStart
from splitbrain.harness.clusters.log_tailer import EventTail
from splitbrain.harness.clusters.nemesis import Agent
from splitbrain.harness.clusters.resource_monitor import Meter
from splitbrain.harness.clusters.supervisor import Supervisor
from splitbrain.harness.clusters.update_requests import is_update
from splitbrain.harness.containers.client import words_of
from splitbrain.harness.disk.interface import Disks
from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.net.interface import FIRST_HOME, FIRST_NODE, Network, Process, Starter
from splitbrain.harness.net.partitions import Cuts
from splitbrain.harness.nodes.node import AS_ASKED, AS_OTHER, EVENTS, TO_JOIN, ClusterNode, Machine, Program
from splitbrain.harness.nodes.node_output import STDOUT, quote_output
from splitbrain.harness.process import tree
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.signals import held_back
from splitbrain.harness.util.threads import in_parallel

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


class NotServing(ClusterError):
    """A node has ended instead of serving its clients, or takes too long."""


class Backend:
    """What differs between the kinds of clusters: addresses, how nodes and their clients are started, what is left at the end."""

    starts = True  # whether nodes are started here; else they run already, and are left as they were found
    network: Network | None = None
    refusal = ""  # why there is no network that can be cut
    disks: Disks | None = None
    no_disks = ""  # why nobody hears of what nodes sync
    run_as = ""  # the user of the nodes; "": that of the harness
    key_prefix = ""  # keeps the keys of this run apart from what the store holds already
    starter: Starter  # of the processes of clients
    companions: ClientProcesses  # these, by which the adapter can be asked; set once they run

    def __init__(self, folder: Path) -> None:
        """`folder` is that of the run."""
        self.run = secrets.token_hex(4)  # a word that no other run has
        self.folder = folder.absolute()
        self.parts: list[Step] = []  # how what was made is ended, after all nodes have; the last goes first

    def make(self, nodes: int) -> None:
        """Makes what has to be there before anything is started."""

    def data_of(self, node: str) -> Path:
        """Makes the folder of a node's data, and says what the node knows it as."""
        data = self.folder / "nodes" / node / "data"
        data.mkdir(parents=True, exist_ok=True)
        return data

    def address(self, last: int) -> str:
        """As `LocalNetwork.address`; with a port behind it where the node does not listen at that of the adapter."""
        raise NotImplementedError

    def fitted(self, program: Program) -> Program:
        """The program as it is started here."""
        return program

    def machine(self, program: Program) -> Machine:
        raise NotImplementedError

    def companion(self, address: str, words: Sequence[str], streams: tuple[int, int, int]) -> Process:
        """Starts a process for clients: Python, with these words behind it."""
        return self.starter.start(address, (sys.executable, *words), os.environ, self.folder, streams)

    def restore(self) -> None:
        """Undoes what was done to nodes that run elsewhere, while the adapter can still be asked. Raises `ClusterError`."""

    def ends(self) -> Iterator[Step]:
        """What is done at the end, after all nodes have ended."""
        return reversed(self.parts)


class LeaderTracker:
    """Who leads, by the events that nodes write, or by what they say when they are asked."""

    def __init__(self, reports: Reports) -> None:
        self.leaders = Leaders()
        self._reports = reports
        self._terms: dict[str, int] = {}  # node -> the term in which it says that it leads; 0: it does not
        self._has_terms = False  # whether a node has named a term: 1 can be one, or stand for True
        self._silent: set[str] = set()  # nodes that did not answer when they were last asked that

    def events(self, found: list[tuple[str, dict[str, Any]]]) -> None:
        """What nodes have written."""
        told: list[Report] = []
        for node, event in found:
            kind = event.get("kind", "")
            fields = {name: value for name, value in event.items() if name not in UNTOLD_FIELDS}
            if kind == "leader-elected":
                self.leaders = self.leaders.elected(int(event["term"]), node)
            told.append(NodeEvent(node=node, kind=kind, at=int(event["t"]) - self._reports.start, fields=fields))
        self._reports.add(*told)

    def seen(self, node: str, seen: NodeState) -> None:
        """What a node that writes no events says when it is asked whether it leads. Two may say so: that is a finding.

        One that does not answer may still take itself for the leader; what it says next shows whether it does.
        """
        at = seen.at - self._reports.start
        if not seen.serves:
            self._silent.add(node)
            self._reports.add(NodeEvent(node=node, kind=SILENT, at=at, fields={"trouble": seen.trouble}))
            return
        was_silent = node in self._silent
        leads_again = was_silent and node == self.leaders.now
        self._silent.discard(node)
        self._has_terms |= seen.term > 1
        before, self._terms[node] = self._terms.get(node, 0), seen.term
        if before and not seen.term:
            self._reports.add(NodeEvent(node=node, kind="resigned", at=at, fields={"term": self.leaders.term}))
            # In a store without terms, another node may have led all along. After a kill or a pause, that is no election.
            others = [each for each, term in self._terms.items() if term and each not in self._silent]
            if node == self.leaders.now and others and not was_silent and not self._has_terms:
                self._elected(others[0], self.leaders.term + 1, at)
        if seen.term and (seen.term != before or leads_again):
            # 1: the store has no terms; who leads again after a restart was not elected by the others.
            self._elected(node, seen.term if seen.term > 1 else self.leaders.term + (node != self.leaders.now), at)

    def await_responses(self, nodes: Collection[str], seconds: float) -> None:
        """Waits until each of the nodes has said once whether it leads, or until the time is up."""
        deadline = time.monotonic() + seconds
        while not all(node in self._terms for node in nodes) and time.monotonic() < deadline:
            time.sleep(LOOK_SECONDS)

    def _elected(self, node: str, term: int, at: int) -> None:
        self.leaders = self.leaders.elected(term, node)
        self._reports.add(NodeEvent(node=node, kind="leader-elected", at=at, fields={"term": term}))


class LiveCluster:
    """See `Cluster`. Reports come from threads (events, faults) and from the clients; `poll` hands them out in order."""

    def __init__(
        self,
        node_ids: tuple[str, ...],
        adapter: Adapter,
        backend: Backend,
        reports: Reports,
        workers: int,
        first_start: FirstStart | None = None,
    ) -> None:
        """Starts everything, and returns once all nodes serve. Raises `ClusterError`, with everything ended again."""
        self.node_ids, self.adapter, self.backend = node_ids, adapter, backend
        self.event_latency = EVENT_LATENCY if adapter.offer.events else ASKED_LATENCY
        self.nodes: dict[str, ClusterNode] = {}
        self.now, self.poll = reports.now, reports.poll
        self._reports = reports
        self._tracker = LeaderTracker(reports)
        self._dead: dict[str, dict[str, Any]] = {}
        self._asked: set[str] = set()  # nodes whose next start the adapter knows of
        self._updating: dict[int, bool] = {}  # worker -> whether what it asks changes something
        self._acknowledged = 0  # number of updates
        self._last_request_ns = 0
        self._supervisor: Supervisor | None = None
        self._silent = Counter[int]()  # first process whose program has ended -> looks at which nobody listened since
        self._closed = threading.Event()
        self._node_starts = threading.Event()
        self._parts: list[Step] = []  # how what has begun is ended, but for nodes; the last goes first
        try:
            backend.make(len(node_ids))
            self._begin(workers, first_start or FirstStart())
        except BaseException as error:
            with held_back():
                self.close()
            if isinstance(error, AdapterError):
                raise ClusterError(f"the adapter {adapter.text} failed: {error}") from error
            if isinstance(error, OSError | HostError):
                raise ClusterError(f"the cluster could not be started: {words_of(error)}") from error
            raise

    def _begin(self, workers: int, first_start: FirstStart) -> None:
        backend, offer = self.backend, self.adapter.offer
        self.companions = backend.companions = self._start_companions(workers)
        for name in self.node_ids:
            program = self._adapter_program(name, AS_ASKED)
            first_start.inspect(program)
            program = backend.fitted(program)
            before, machine = partial(self._before_start, name), backend.machine(program)
            self.nodes[name] = ClusterNode(name, program.address, program.folder, machine, before)
        first_start.arm(backend.disks)
        in_parallel(self._start, list(self.nodes.values()))
        written = {name: node.folder / EVENTS for name, node in self.nodes.items()} if offer.events else {}
        self._tail = EventTail(self.nodes.values(), written, self._tracker.events, self._died, self._reports)
        self._parts.append(("ending the reading of events", self._tail.close))
        calls = OperatorCalls(self.companions.ask, self.now, self._reports.broken, offer.tempo)
        operator = calls.make_operator(self.node_ids, offer)
        addresses = {name: node.address for name, node in self.nodes.items()}
        cuts = Cuts(addresses, self.homes, offer.port, backend.network) if backend.network else None
        self.context = FaultContext(
            self.nodes,
            offer.port,
            cuts,
            backend.refusal,
            backend.disks,
            backend.no_disks,
            operator,
            self._died,
            self.program,
            lambda: self._acknowledged,
            lambda: self.now() - self._last_request_ns < IDLE_NS * max(1.0, offer.patience),
            first_start.crash_coverage,
        )
        threading.Thread(target=self._look, name="who-listens", daemon=True).start()
        self.agent = Agent(self.context, self._tell, self._reports.broken, offer.tempo)
        self._parts.append(("abandoning the faults", self.agent.abandon))
        first_start.strike(self.context)
        self.await_ready()
        if offer.leads and not offer.events:
            self.companions.watch()
        self.companions.ask(self.node_ids[0], "begin", seconds=BEGIN_SECONDS * max(1.0, offer.tempo))
        if backend.starts:
            self._parts.append(("ending the measuring", Meter(self.nodes, self._measured).close))

    def _start_companions(self, workers: int) -> ClientProcesses:
        """Starts a process for clients beside each node; the adapter is loaded in all of them when this returns."""
        backend, adapter, places = self.backend, self.adapter.told(run=self.backend.run), []
        self.homes = {name: backend.address(FIRST_HOME + number) for number, name in enumerate(self.node_ids)}
        for number, name in enumerate(self.node_ids):
            host, _, port = backend.address(FIRST_NODE + number).partition(":")
            data = str(backend.data_of(name))
            places.append(Place(name, host, int(port or adapter.offer.port), data))
        with (backend.folder / "adapter.log").open("ab") as log:
            companions = ClientProcesses(
                adapter.chosen,
                places,
                workers,
                lambda home, words, pipes: backend.companion(self.homes[home], words, (*pipes, log.fileno())),
                other=adapter.other.chosen if adapter.other else None,
                prefix=backend.key_prefix,
                deliver=self._completed,
                seen=self._tracker.seen,
                broken=self._reports.broken,
                watch=self._reports.watch,
            )
            self._parts.append(("ending the clients", companions.close))
            companions.started()
        self._parts.append(("leaving the nodes as they were", backend.restore))
        return companions

    def program(self, node: str, which: str) -> Program:
        """What a node is started from (`AS_ASKED`, ...). Raises `ClusterError`."""
        return self.backend.fitted(self._adapter_program(node, which))

    def _adapter_program(self, node: str, which: str) -> Program:
        """Returns the program as the adapter names it, before the backend wraps it. Raises `ClusterError`."""
        adapter = self.adapter.other if which == AS_OTHER else self.adapter
        if adapter is None:
            raise ClusterError("this run has no other build: name one with --other-build")
        method, other = "join" if which == TO_JOIN else "command", adapter is not self.adapter
        words: Sequence[str] = ()
        environment = adapter.offer.environment
        if self.backend.starts:
            self._asked.add(node)
            ask = partial(self.companions.ask, node, seconds=COMMAND_SECONDS, other=other)
            try:
                words = ask(method, first_start=node not in self.nodes or which == TO_JOIN)
                environment = ask("environment") if adapter.offer.own_environment else environment
            except AdapterError as error:
                raise ClusterError(f"the adapter {self.adapter.text} failed: {error}") from error
            if self.backend.disks and node in self.nodes:  # what the adapter has just written there is safe
                self.backend.disks.keep(node)
        address = self.backend.address(FIRST_NODE + self.node_ids.index(node))
        folder, output = self.backend.folder / "nodes" / node, EVENTS if adapter.offer.events else STDOUT
        return Program(node, address, tuple(words), environment, folder, output, adapter.image)

    def _before_start(self, node: str) -> None:
        """Asks the adapter again if it wants to know of each start, and does not know of this one."""
        if self.backend.starts and self.adapter.offer.first_start and node not in self._asked:
            each = self.nodes[node]
            each.machine.becomes(self.program(node, each.runs))
        self._asked.discard(node)
        self._node_starts.set()

    def _start(self, node: ClusterNode) -> None:
        """Starts a node for the first time. Raises `ClusterError`, which names the packages of a program that is missing."""
        try:
            node.start()
        except ClusterError as error:
            packages = self.adapter.offer.packages if "No such file" in str(error) else ()
            hint = f"; on Debian and Ubuntu `apt install {' '.join(packages)}` installs it" if packages else ""
            raise ClusterError(f"{error}{hint}") from error

    def prepare_faults(self, families: Collection[str]) -> None:
        """Prepares these fault families; to be called just before the load starts. Raises `ClusterError`."""
        steps = self.agent.preparations(families)
        if steps and self.adapter.offer.leads and not self.adapter.offer.events:
            # A node may listen on its port before it has written its initial files. It has once it responds.
            self._tracker.await_responses(self.node_ids, FIRST_RESPONSE_SECONDS * max(1.0, self.adapter.offer.tempo))
        try:
            for step in steps:
                step(self.context)
        except HostError as error:
            raise ClusterError(f"the faults could not be prepared: {words_of(error)}") from error

    def can(self, family: str) -> Refusal | None:
        reason = self.agent.refusal(family)
        return Refusal(family, reason) if reason else None

    def watch(self, kinds: frozenset[str]) -> None:
        if SELDOM_WANTED & kinds:
            self._tail.tell_all()

    def submit(self, request: Request) -> None:
        self._updating[request.worker] = is_update(request)
        self._last_request_ns = self.now()
        self.companions.submit(request)

    def _completed(self, done: Completion) -> None:
        if self._updating[done.worker] and any(each.status == ANSWERED for each in done.attempts):
            self._acknowledged += 1
            self.context.waiters.notify()
        self._reports.add(done)

    def inject(self, fault: Fault) -> None:
        self.agent.inject(fault, self._tracker.leaders)

    def heal(self, fault: str) -> None:
        self.agent.heal(fault)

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
        crashed = node.served and not self.adapter.offer.fails_fast
        fields = {"code": node.machine.ended(), "crashed": crashed, **node.output.exit_details()}
        if self._supervisor:
            fields["starts_again"] = True
            self._supervisor.ended(node, served=node.served)
        self._dead[node.node] = fields
        self._reports.add(NodeEvent(node=node.node, kind="process-exited", at=self.now(), fields=fields))

    def supervise(self) -> None:
        """From now on, nodes that end by themselves are started again."""
        if self.backend.starts:
            self._supervisor = Supervisor(self._closed, self._serves_again)

    def _serves_again(self, node: ClusterNode) -> None:
        self._reports.add(NodeEvent(node=node.node, kind=SERVES_AGAIN, at=self.now(), fields={}))

    def _look(self) -> None:
        """Sees who accepts connections, until the cluster is closed."""
        try:
            busy_until = 0.0
            while not self._closed.wait(LOOK_SECONDS):
                self.context.look()
                undecided = any(not node.down and not node.serving for node in self.nodes.values())
                for node in self.nodes.values():
                    if node.serving and node.machine.in_sight and tree.program_ended(node.pid):
                        self._judge_rest(node, node.pid)
                        undecided |= self._silent[node.pid] <= LOOKS_AT_REST
                if not undecided and time.monotonic() >= busy_until and self._node_starts.wait(IDLE_LOOK_SECONDS):
                    # The node counts as down until its process exists.
                    self._node_starts.clear()
                    busy_until = time.monotonic() + IDLE_LOOK_SECONDS
        except BaseException as error:  # noqa: BLE001 - handed on to the run loop, which raises it
            if not self._closed.is_set():
                self._reports.broken(error)

    def _judge_rest(self, node: ClusterNode, pid: int) -> None:
        """Ends a node whose program has ended, unless what that has left accepts connections: then it was a daemon's launcher."""
        if self._silent[pid] < LOOKS_AT_REST:
            self._silent[pid] = LOOKS_AT_REST + 1 if self.context.listens(node.node) else self._silent[pid] + 1
        elif self._silent[pid] == LOOKS_AT_REST:
            node.give_up(pid)

    def await_ready(self) -> None:
        """Waits until every node listens. Raises `NotServing`."""
        seconds = READY_SECONDS * max(1.0, self.adapter.offer.tempo)
        end = time.monotonic() + seconds
        while missing := [name for name, node in self.nodes.items() if not node.serving]:
            if self._dead or time.monotonic() > end:
                name = next(iter(self._dead), missing[0])
                output = self.nodes[name].output
                log, _ = output.tail()
                code = self._dead.get(name, {}).get("code")
                what = (
                    f"exited with {code}"
                    if self._dead
                    else f"accepted no connection at `port` ({self.adapter.offer.port}) in {seconds:g} s, as standbys must, too"
                )
                where = f"see nodes/{name}/{log}: " if log else ""
                raise NotServing(f"{where}{name} {what}; {quote_output(output.exit_details()) or 'it wrote nothing'}")
            time.sleep(LOOK_SECONDS)

    def close(self) -> None:
        """Ends every part, whatever becomes of the others. Raises `ClusterError` if one could not be ended."""
        if not self._closed.is_set():
            self._closed.set()
            try_each(self._ends())

    def _ends(self) -> Iterator[Step]:
        """What is done at the end, in this order; nothing of it depends on whether the rest succeeds."""
        nodes = list(self.nodes.values())
        yield from ((f"stopping {each.node}", each.terminate) for each in nodes)
        yield from reversed(self._parts)
        if self.backend.starts:
            machines = [each.machine for each in nodes if each.start_count]
            yield "waiting for the nodes to stop", partial(await_orderly_stop, machines)
        yield from ((f"killing {each.node}", each.kill) for each in nodes)
        yield from ((f"awaiting {each.node}", each.await_exit) for each in nodes)
        yield from self.backend.ends()


def await_orderly_stop(machines: Collection[Machine]) -> None:
    """Gives nodes a moment to stop after SIGTERM.

    A node that outlasts the majority gets less time: it is usually a leader that waits in vain for a successor.
    """
    deadline = time.monotonic() + STOP_SECONDS
    while time.monotonic() < deadline and (running := sum(machine.ended() is None for machine in machines)):
        if 2 * running < len(machines):
            deadline = min(deadline, time.monotonic() + STRAGGLER_SECONDS)
        time.sleep(STOP_POLL_SECONDS)
