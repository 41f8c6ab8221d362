"""The simulated cluster: the run loop's operations and faults in virtual time, in one thread, decided by the seed alone.

**The fault model.** Raft must be safe under all of the following, and live again once a majority is connected and up:
messages that are lost, doubled, late, out of order or held for long (`harness/sim/env/network.py`); processes killed at any effect of their
core, paused and slow; power cuts that leave any part of what was not synced, in any order (`harness/sim/env/file_system.py`); disks that are slow,
full or fail, after which a node must stop; clocks that drift, jump and freeze, on which no safety depends (except lease reads, within
their bound). No such protocol survives a disk that lies about its syncs, or an empty one under an old name.

Requests go through the node's own code: the core, the storage with its recovery, the parsing of requests
and the table of answers. Only sockets with their HTTP parser, files and clocks are replaced. `poll` lets virtual time pass to the next
event that concerns the run loop, so a trigger fires at the very instant of its event. After each step of a host the invariants of Raft
are checked (`harness/sim/invariants/step_checks.py`).
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from typing import Any

import msgspec

from splitbrain.harness.cluster import (
    ClusterReport,
    Completion,
    Fault,
    FaultProgress,
    NodeEvent,
    OperationRequest,
    UnsupportedFault,
)
from splitbrain.harness.faults.catalog import FAULT_TYPES, resolve_edges
from splitbrain.harness.faults.kill import kill_after_last_effect
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.sim import quorum_loss
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.coverage.probes import Situations, Unnoticed
from splitbrain.harness.sim.env.admin import schedule_membership_restore
from splitbrain.harness.sim.env.clients import ClientContext, SimulatedClient
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.env.fault_context import (
    SimulatedFault,
    SimulatedFaultContext,
    break_peer_connection,
    kill_node,
)
from splitbrain.harness.sim.env.host import NodeCodeError, SimulatedHost, StepObserver
from splitbrain.harness.sim.env.network import SimulatedNetwork
from splitbrain.harness.sim.env.scheduler import SimulationScheduler
from splitbrain.harness.sim.invariants import root_causes
from splitbrain.harness.sim.invariants.step_checks import InvariantViolation
from splitbrain.raftnode.build import Build
from splitbrain.raftnode.core import OverruledError
from splitbrain.raftnode.events import EventLog
from splitbrain.raftnode.messages import Configuration, Limits
from splitbrain.raftnode.replica import LEADER

encode = msgspec.msgpack.Encoder().encode
BREATH = 20_000  # events between two looks at the outside world (Ctrl-C); nothing simulated depends on it
# Events in one simulated second, and as many more as its operations may make: a node that sends for ever is as wrong as
# one that answers wrongly, but clients who ask at once when they are answered (a closed loop) may ask for any number.
MAX_EVENTS_PER_SECOND = 400_000
EXTRA_EVENTS_PER_OPERATION = 100
DEFAULTS = Limits()


def apply_drawn_limits(build: Build, drawn: Limits) -> Build:
    """The build under the drawn limits; those that a planted bug brings for its own sake stay."""
    changed = {
        name: getattr(drawn, name)
        for name in Limits.__struct_fields__
        if getattr(build.limits, name) == getattr(DEFAULTS, name)
    }
    return replace(build, limits=msgspec.structs.replace(build.limits, **changed))


def builds_of(build: Build, conditions: Conditions, place: int) -> list[Build]:
    """The build of the node of that place in each of its lives."""
    return [apply_drawn_limits(build, limits) for limits in conditions.limits_for_node(place)]


def whom(scene: SimulatedFaultContext, fault: Fault) -> SimulatedFault:
    """Resolves symbolic targets by who leads now."""
    ids, leaders = scene.network.node_ids, scene.leaders
    nodes = (
        (resolve_targets(fault, leaders.current, ids) if fault.targets else ids)
        if FAULT_TYPES[fault.family].targets_nodes
        else ()
    )
    edges = resolve_edges(fault, leaders.current, ids, leaders.previous)
    links = scene.links_for_edges(edges, clients_only=fault.kind == "clients-cut")
    return SimulatedFault(fault, nodes, links, edges=edges)


class Ceiling:
    """A bound on events in a simulated second, several times what the heaviest load makes: stopping is a promise, too."""

    __slots__ = ("_asked", "_before", "_second", "_world")

    def __init__(self, world: SimulationScheduler) -> None:
        self._world = world
        self._second = self._before = 0
        self._asked = 0  # operations in this second, so far

    def asked(self) -> None:
        """A client asks for an operation, which takes some events."""
        self._asked += 1

    def broken(self) -> bool:
        """Whether there have been too many since this simulated second began, as far as was looked."""
        world = self._world
        second = world.now_ns // 1_000_000_000
        if second != self._second:
            self._second, self._before, self._asked = second, world.event_count, 0
        return world.event_count - self._before > MAX_EVENTS_PER_SECOND + EXTRA_EVENTS_PER_OPERATION * self._asked


class ClusterEvents:
    """What hosts and clients tell, as reports for the run loop (`Surroundings` of the hosts)."""

    def __init__(self, node_ids: tuple[str, ...], *, lines: bool) -> None:
        self.reports: list[ClusterReport] = []
        self.broken = False  # a promise is: nothing that comes after it means anything
        self.broken_at = 0  # ns
        self.over = False  # the run is
        self.watched: frozenset[str] | None = None  # kinds of protocol events that are reported; None: all
        self.installed: dict[str, SimulatedFault] = {}
        self.lines = {node: EventLog(node) for node in node_ids} if lines else {}
        self.scene: SimulatedFaultContext
        self.situations: Situations | Unnoticed = Unnoticed()

    def completed(self, completion: Completion) -> None:
        self.situations.completed(completion)
        answers = blake2b(encode(completion.attempts), digest_size=8).digest()
        self.scene.scheduler.mix_into_hash(completion.worker, int.from_bytes(answers, "big"))
        self.reports.append(completion)

    def end(self) -> SimulatedFaultContext:
        """Nothing that comes now belongs to the run any more."""
        self.over = True
        return self.scene

    def noted(self, host: SimulatedHost, kind: str, fields: dict[str, Any]) -> None:
        """A protocol event of a node."""
        if self.over:
            return
        if self.lines:
            self.lines[host.id].add(kind, fields, self.scene.scheduler.now_ns)
        self.situations.noted(host, kind, fields)
        if kind == "leader-elected":
            self.scene.leaders = self.scene.leaders.after_election(fields["term"], host.id)
        if self.watched is None or kind in self.watched:
            self.tell(host.id, kind, fields)

    def stopped(self, host: SimulatedHost, why: str) -> None:
        """A node's disk failed: to end itself is its duty then."""
        self.situations.stopped(host)
        if host.up:
            kill_node(self.scene, host.id, power_cut=False)
        if not any(
            done.fault.family in {"disk", "point"} and host.id in done.nodes for done in self.installed.values()
        ):
            self.tell(host.id, "process-exited", {"code": 5, "last_lines": [why]})

    def refused(self, host: SimulatedHost, why: str) -> None:
        """A node does not start on its disk. It must not where bits have flipped, and must wherever there were crashes only."""
        if host.has_bit_rot:
            self.situations.saw("start-refused")
            self.scene.down_reasons.setdefault(host.id, []).append("refused")  # for good: nobody mends a disk here
            self.tell(host.id, "refused", {"why": why})
        else:
            cause = root_causes.of_damage(host.disk.files.unsynced_appends)
            seen = why.partition("; bring it back")[0]  # the rest is advice for an operator
            words = f": {cause.words}" if cause.words else ""
            sentence = f"{host.id} refuses what crashes have left on its disk{words}: {seen}"
            self.break_promise(InvariantViolation("recovery", sentence, host.id, cause.name))

    def overlooked(self, host: SimulatedHost) -> None:
        """A node has started on a disk on which a bit has flipped in what was durable, and noticed nothing."""
        sentence = f"{host.id} starts on a log in which a bit has flipped, and does not notice"
        self.break_promise(InvariantViolation("rot-noticed", sentence, host.id))

    def burnt(self, host: SimulatedHost) -> None:
        """A process dies between two effects of its core."""
        self.situations.saw("dies-between-effects")
        kill_after_last_effect(self.scene, host.id)

    def failed(self, failure: NodeCodeError) -> None:
        """A mistake of the node's own, an assertion for one, or its exit: the process is gone, and not by our hand."""
        host, error = failure.host, failure.error
        kill_node(self.scene, host.id, power_cut=False)
        if isinstance(error, SystemExit):
            self.tell(host.id, "process-exited", {"code": error.code, "last_lines": []})
            return
        if isinstance(error, OverruledError):  # nobody has lost a disk here
            self.break_promise(
                InvariantViolation("state-machine-safety", f"{host.id} stops: {error}", host.id, "overruled")
            )
            return
        lines = "".join(traceback.format_exception(error)).splitlines()
        said = str(error).replace("\n", " ") if isinstance(error, AssertionError) else ""
        sentence = said or f"{error!r} in {traceback.extract_tb(error.__traceback__)[-1].name}"
        self.tell(host.id, "process-exited", {"code": 70, "last_lines": [*lines[-2:], f"assertion failed: {sentence}"]})

    def break_promise(self, broken: InvariantViolation) -> None:
        """A promise is broken."""
        if not self.broken:
            self.broken, self.broken_at = True, self.scene.scheduler.now_ns
        self.tell(
            broken.node, "invariant-broken", {"rule": broken.rule, "cause": broken.cause, "sentence": str(broken)}
        )

    def tell(self, node: str, kind: str, fields: dict[str, Any]) -> None:
        self.reports.append(NodeEvent(node, kind, self.scene.scheduler.now_ns, fields))


def _found(hosts: Mapping[str, SimulatedHost], founders: Sequence[str]) -> None:
    """These nodes begin the cluster; the others wait to be added."""
    for host in hosts.values():
        host.initial_configuration = Configuration(tuple(founders) if host.id in founders else ())


def _wire(scene: SimulatedFaultContext) -> None:
    """What a link carries arrives at the host at its end."""
    for node, links in scene.network.peers.items():
        for to, link in links.items():
            link.arrive, link.broke = scene.hosts[to].receive, partial(break_peer_connection, scene, node, to)


class SimulatedCluster:
    """`Cluster` in virtual time. `digest` sums up all that has happened so far."""

    def __init__(
        self,
        *,
        node_ids: tuple[str, ...],
        workers: int,
        seed: int,
        conditions: Conditions,
        build: Build,
        observer: StepObserver,
        salt: int = 0,
        save_events: Callable[[str, bytes], None] | None = None,
        coverage: Coverage | None = None,
        other_build: Build | None = None,
    ) -> None:
        """`other`: to which build nodes may change."""
        self.node_ids = node_ids
        self._judge = observer
        self.event_latency_ns = 0  # a trigger fires at the very instant of its event
        self.scheduler = world = SimulationScheduler(seed, salt)
        self.network = SimulatedNetwork(world, node_ids, conditions.network)
        self._told = told = ClusterEvents(node_ids, lines=save_events is not None)
        self.hosts = {
            node: SimulatedHost(
                node, world, self.network.peers[node], conditions, builds_of(build, conditions, at), told, observer
            )
            for at, node in enumerate(node_ids)
        }
        _found(self.hosts, node_ids[: conditions.founders or len(node_ids)])
        if coverage is not None:
            told.situations = Situations(coverage, self.hosts, self.network, conditions)
        draws = {node: world.create_rng(f"power/{node}") for node in node_ids}
        others = [builds_of(other_build or build, conditions, at) for at in range(len(node_ids))]
        builds = {node: (self.hosts[node].builds, each) for node, each in zip(node_ids, others, strict=True)}
        told.scene = SimulatedFaultContext(
            world, self.network, self.hosts, conditions.host.start, power_cut_rngs=draws, builds=builds
        )
        told.scene.on_death_during_recovery = partial(told.situations.saw, "dies-in-recovery")
        _wire(told.scene)
        self._company = ClientContext(world, self.network, self.hosts, self._told.completed)
        self._clients = [SimulatedClient(self._company, node_ids[worker % len(node_ids)]) for worker in range(workers)]
        told.scene.clients = self._clients
        self._ceiling = Ceiling(world)
        self._lost_disks = conditions.lost_disks
        self._keep = save_events  # is told each node's event lines at the end; None: nobody wants them
        for host in self.hosts.values():
            self._do(host.start)
        if conditions.founders:
            schedule_membership_restore(told.scene)

    @property
    def simulated_ns(self) -> int:
        """How much was simulated (ns): after a broken promise time passes, and nothing in it."""
        return self._told.broken_at if self._told.broken else self.scheduler.now_ns

    def _do(self, act: Callable[[], object]) -> None:
        """Lets something happen; what is broken or fails in the midst of it ends it, and is told."""
        try:
            act()
        except InvariantViolation as broken:
            self._told.break_promise(broken)
        except NodeCodeError as failure:
            self._told.failed(failure)

    # --- Cluster --------------------------------------------------------------------------------------------------

    def now(self) -> int:
        return self.scheduler.now_ns

    def check_fault_support(self, family: str) -> UnsupportedFault | None:
        return None  # every family says how it is done to simulated nodes

    def subscribe(self, kinds: frozenset[str]) -> None:
        """From now on only protocol events of these kinds are reported."""
        self._told.watched = kinds

    def submit(self, request: OperationRequest) -> None:
        self._ceiling.asked()
        self._clients[request.worker].start_operation(request)

    def inject(self, fault: Fault) -> None:
        now = self.scheduler.now_ns
        done = self._told.installed[fault.id] = whom(self._told.scene, fault)
        resolved = {"nodes": list(done.nodes), "edges": [list(edge) for edge in done.edges]}
        self._told.reports.append(FaultProgress(fault.id, "requested", now, resolved))
        self._do(lambda: FAULT_TYPES[fault.family].simulated.inject(self._told.scene, done))
        self._told.situations.injected(done)
        self._told.reports.append(FaultProgress(fault.id, "installed", now, resolved))

    def heal(self, fault: str) -> None:
        now = self.scheduler.now_ns
        done = self._told.installed.pop(fault)
        evidence: dict[str, Any] = {}
        # Whoever goes on takes its turn at once.
        self._do(lambda: evidence.update(FAULT_TYPES[done.fault.family].simulated.heal(self._told.scene, done)))
        self._told.situations.healed(done, evidence)
        bitten = "bitten" if any(evidence.values()) else "not-bitten"
        for phase in (bitten, "healed", "heal-shown"):
            self._told.reports.append(FaultProgress(fault, phase, now, {}, evidence))

    def poll(self, until: int) -> list[ClusterReport]:
        world = self.scheduler
        if self._told.broken:
            world.now_ns = max(world.now_ns, until)
        while not self._told.reports and world.now_ns < until:
            self._do(lambda: world.run_until(until, self._told.reports, BREATH))
            if self._ceiling.broken() and not self._told.broken:
                sentence = (
                    f"more than {MAX_EVENTS_PER_SECOND} events in one simulated second"
                    f" and {EXTRA_EVENTS_PER_OPERATION} for each of its operations"
                )
                self._told.break_promise(InvariantViolation("bounded-messages", sentence, ""))
        reports, self._told.reports = self._told.reports, []
        return reports

    # --- Insight --------------------------------------------------------------------------------------------------

    def current_leader(self) -> str:
        leaders = [host for host in self.hosts.values() if host.up and host.core.role == LEADER]
        return max(leaders, key=lambda host: host.core.term).id if leaders else ""

    def last_log_indexes(self) -> dict[str, int]:
        return {host.id: host.core.log.last_index for host in self.hosts.values() if host.up}

    def unconverged_nodes(self) -> list[str]:
        leader = self.hosts.get(self.current_leader())
        return [
            f"{host.id} (applied {host.core.applied} of {leader.core.commit})"
            for host in (self.hosts.values() if leader else ())
            if leader and host.up and (host.core.applied, host.core.state) != (leader.core.commit, leader.core.state)
        ]

    def run_final_checks(self) -> InvariantViolation | None:
        """At the end everything is judged anew, the slow way, and disks may be lost; what is broken, if anything is."""
        if self._told.broken:
            return None
        try:
            self._judge.run_full_check()
        except InvariantViolation as broken:
            return broken
        return quorum_loss.strike(self._told.end(), self._lost_disks, self._do) if self._lost_disks else None

    def close(self) -> None:
        """Hands over what the nodes told; nothing was started that could be left behind."""
        for node, lines in self._told.lines.items():
            if self._keep is not None:
                self._keep(node, lines.take())

    @property
    def trace_hash(self) -> str:
        return self.scheduler.trace_hash
