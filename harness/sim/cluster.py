"""The simulated cluster: the run loop's operations and faults in virtual time, in one thread, decided by the seed alone.

**The fault model.** Raft must be safe under all of the following, and live again once a majority is connected and up:
messages that are lost, doubled, late, out of order or held for long (`harness/sim/env/network.py`); processes killed at any effect of their
core, paused and slow; power cuts that leave any part of what was not synced, in any order (`harness/sim/env/disk.py`); disks that are slow,
full or fail, after which a node must stop; clocks that drift, jump and freeze, on which no safety depends (except lease reads, within
their bound). No such protocol survives a disk that lies about its syncs, or an empty one under an old name.

Requests go through the node's own code: the core, the storage with its recovery, the parsing of requests
and the table of answers. Only sockets with their HTTP parser, files and clocks are replaced. `poll` lets virtual time pass to the next
event that concerns the run loop, so a trigger fires at the very instant of its event. After each step of a host the invariants of Raft
are checked (`harness/sim/invariants/step.py`).
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from typing import Any

import msgspec

from splitbrain.harness.cluster import Completion, Fault, FaultProgress, NodeEvent, Refusal, Report, Request
from splitbrain.harness.faults.catalog import FAMILIES, edges_of
from splitbrain.harness.faults.kill import burn
from splitbrain.harness.faults.targets import targets_of
from splitbrain.harness.sim import quorum_loss
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.coverage.probes import Situations, Unnoticed
from splitbrain.harness.sim.env.admin import call_home
from splitbrain.harness.sim.env.clients import Company, SimulatedClient
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext, die, disconnect
from splitbrain.harness.sim.env.host import Host, NodeFailed, Watching
from splitbrain.harness.sim.env.network import SimulatedNetwork
from splitbrain.harness.sim.env.scheduler import World
from splitbrain.harness.sim.invariants import explain
from splitbrain.harness.sim.invariants.step import BrokenInvariant
from splitbrain.raftnode.build import Build
from splitbrain.raftnode.core import OverruledError
from splitbrain.raftnode.events import EventLog
from splitbrain.raftnode.messages import Configuration, Limits
from splitbrain.raftnode.replica import LEADER

encode = msgspec.msgpack.Encoder().encode
BREATH = 20_000  # events between two looks at the outside world (Ctrl-C); nothing simulated depends on it
# Events in one simulated second, and as many more as its operations may make: a node that sends for ever is as wrong as
# one that answers wrongly, but clients who ask at once when they are answered (a closed loop) may ask for any number.
STORM_OF_EVENTS = 400_000
EVENTS_AN_OPERATION = 100
DEFAULTS = Limits()


def merged(build: Build, drawn: Limits) -> Build:
    """The build under the drawn limits; those that a planted bug brings for its own sake stay."""
    changed = {
        name: getattr(drawn, name)
        for name in Limits.__struct_fields__
        if getattr(build.limits, name) == getattr(DEFAULTS, name)
    }
    return replace(build, limits=msgspec.structs.replace(build.limits, **changed))


def builds_of(build: Build, conditions: Conditions, place: int) -> list[Build]:
    """The build of the node of that place in each of its lives."""
    return [merged(build, limits) for limits in conditions.limits_of(place)]


def whom(scene: SimulatedFaultContext, fault: Fault) -> Installed:
    """Resolves symbolic targets by who leads now."""
    ids, leaders = scene.network.ids, scene.leaders
    nodes = (targets_of(fault, leaders.now, ids) if fault.targets else ids) if FAMILIES[fault.family].nodes else ()
    edges = edges_of(fault, leaders.now, ids, leaders.before)
    links = scene.links(edges, clients_alone=fault.kind == "clients-cut")
    return Installed(fault, nodes, links, edges=edges)


class Ceiling:
    """A bound on events in a simulated second, several times what the heaviest load makes: stopping is a promise, too."""

    __slots__ = ("_asked", "_before", "_second", "_world")

    def __init__(self, world: World) -> None:
        self._world = world
        self._second = self._before = 0
        self._asked = 0  # operations in this second, so far

    def asked(self) -> None:
        """A client asks for an operation, which takes some events."""
        self._asked += 1

    def broken(self) -> bool:
        """Whether there have been too many since this simulated second began, as far as was looked."""
        world = self._world
        second = world.now // 1_000_000_000
        if second != self._second:
            self._second, self._before, self._asked = second, world.events, 0
        return world.events - self._before > STORM_OF_EVENTS + EVENTS_AN_OPERATION * self._asked


class ClusterEvents:
    """What hosts and clients tell, as reports for the run loop (`Surroundings` of the hosts)."""

    def __init__(self, node_ids: tuple[str, ...], *, lines: bool) -> None:
        self.reports: list[Report] = []
        self.broken = False  # a promise is: nothing that comes after it means anything
        self.broken_at = 0  # ns
        self.over = False  # the run is
        self.watched: frozenset[str] | None = None  # kinds of protocol events that are reported; None: all
        self.installed: dict[str, Installed] = {}
        self.lines = {node: EventLog(node) for node in node_ids} if lines else {}
        self.scene: SimulatedFaultContext
        self.situations: Situations | Unnoticed = Unnoticed()

    def completed(self, completion: Completion) -> None:
        self.situations.completed(completion)
        answers = blake2b(encode(completion.attempts), digest_size=8).digest()
        self.scene.world.mix(completion.worker, int.from_bytes(answers, "big"))
        self.reports.append(completion)

    def end(self) -> SimulatedFaultContext:
        """Nothing that comes now belongs to the run any more."""
        self.over = True
        return self.scene

    def noted(self, host: Host, kind: str, fields: dict[str, Any]) -> None:
        """A protocol event of a node."""
        if self.over:
            return
        if self.lines:
            self.lines[host.id].add(kind, fields, self.scene.world.now)
        self.situations.noted(host, kind, fields)
        if kind == "leader-elected":
            self.scene.leaders = self.scene.leaders.elected(fields["term"], host.id)
        if self.watched is None or kind in self.watched:
            self.tell(host.id, kind, fields)

    def stopped(self, host: Host, why: str) -> None:
        """A node's disk failed: to end itself is its duty then."""
        self.situations.stopped(host)
        if host.up:
            die(self.scene, host.id, power=False)
        if not any(
            done.fault.family in {"disk", "point"} and host.id in done.nodes for done in self.installed.values()
        ):
            self.tell(host.id, "process-exited", {"code": 5, "last_lines": [why]})

    def refused(self, host: Host, why: str) -> None:
        """A node does not start on its disk. It must not where bits have flipped, and must wherever there were crashes only."""
        if host.rotten:
            self.situations.saw("start-refused")
            self.scene.down.setdefault(host.id, []).append("refused")  # for good: nobody mends a disk here
            self.tell(host.id, "refused", {"why": why})
        else:
            cause = explain.of_damage(host.disk.files.unsynced)
            seen = why.partition("; bring it back")[0]  # the rest is advice for an operator
            words = f": {cause.words}" if cause.words else ""
            sentence = f"{host.id} refuses what crashes have left on its disk{words}: {seen}"
            self.break_promise(BrokenInvariant("recovery", sentence, host.id, cause.name))

    def overlooked(self, host: Host) -> None:
        """A node has started on a disk on which a bit has flipped in what was durable, and noticed nothing."""
        sentence = f"{host.id} starts on a log in which a bit has flipped, and does not notice"
        self.break_promise(BrokenInvariant("rot-noticed", sentence, host.id))

    def burnt(self, host: Host) -> None:
        """A process dies between two effects of its core."""
        self.situations.saw("dies-between-effects")
        burn(self.scene, host.id)

    def failed(self, failure: NodeFailed) -> None:
        """A mistake of the node's own, an assertion for one, or its exit: the process is gone, and not by our hand."""
        host, error = failure.host, failure.error
        die(self.scene, host.id, power=False)
        if isinstance(error, SystemExit):
            self.tell(host.id, "process-exited", {"code": error.code, "last_lines": []})
            return
        if isinstance(error, OverruledError):  # nobody has lost a disk here
            self.break_promise(
                BrokenInvariant("state-machine-safety", f"{host.id} stops: {error}", host.id, "overruled")
            )
            return
        lines = "".join(traceback.format_exception(error)).splitlines()
        said = str(error).replace("\n", " ") if isinstance(error, AssertionError) else ""
        sentence = said or f"{error!r} in {traceback.extract_tb(error.__traceback__)[-1].name}"
        self.tell(host.id, "process-exited", {"code": 70, "last_lines": [*lines[-2:], f"assertion failed: {sentence}"]})

    def break_promise(self, broken: BrokenInvariant) -> None:
        """A promise is broken."""
        if not self.broken:
            self.broken, self.broken_at = True, self.scene.world.now
        self.tell(
            broken.node, "invariant-broken", {"rule": broken.name, "cause": broken.cause, "sentence": str(broken)}
        )

    def tell(self, node: str, kind: str, fields: dict[str, Any]) -> None:
        self.reports.append(NodeEvent(node, kind, self.scene.world.now, fields))


def _found(hosts: Mapping[str, Host], founders: Sequence[str]) -> None:
    """These nodes begin the cluster; the others wait to be added."""
    for host in hosts.values():
        host.origin = Configuration(tuple(founders) if host.id in founders else ())


def _wire(scene: SimulatedFaultContext) -> None:
    """What a link carries arrives at the host at its end."""
    for node, links in scene.network.peers.items():
        for to, link in links.items():
            link.arrive, link.broke = scene.hosts[to].receive, partial(disconnect, scene, node, to)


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
        watch: Watching,
        salt: int = 0,
        keep: Callable[[str, bytes], None] | None = None,
        coverage: Coverage | None = None,
        other: Build | None = None,
    ) -> None:
        """`other`: to which build nodes may change."""
        self.node_ids = node_ids
        self._judge = watch
        self.event_latency = 0  # a trigger fires at the very instant of its event
        self.world = world = World(seed, salt)
        self.network = SimulatedNetwork(world, node_ids, conditions.network)
        self._told = told = ClusterEvents(node_ids, lines=keep is not None)
        self.hosts = {
            node: Host(node, world, self.network.peers[node], conditions, builds_of(build, conditions, at), told, watch)
            for at, node in enumerate(node_ids)
        }
        _found(self.hosts, node_ids[: conditions.founders or len(node_ids)])
        if coverage is not None:
            told.situations = Situations(coverage, self.hosts, self.network, conditions)
        draws = {node: world.stream(f"power/{node}") for node in node_ids}
        others = [builds_of(other or build, conditions, at) for at in range(len(node_ids))]
        builds = {node: (self.hosts[node].builds, each) for node, each in zip(node_ids, others, strict=True)}
        told.scene = SimulatedFaultContext(
            world, self.network, self.hosts, conditions.host.start, draws=draws, builds=builds
        )
        told.scene.died_starting = partial(told.situations.saw, "dies-in-recovery")
        _wire(told.scene)
        self._company = Company(world, self.network, self.hosts, self._told.completed)
        self._clients = [SimulatedClient(self._company, node_ids[worker % len(node_ids)]) for worker in range(workers)]
        told.scene.clients = self._clients
        self._ceiling = Ceiling(world)
        self._lost_disks = conditions.lost_disks
        self._keep = keep  # is told each node's event lines at the end; None: nobody wants them
        for host in self.hosts.values():
            self._do(host.start)
        if conditions.founders:
            call_home(told.scene)

    @property
    def simulated(self) -> int:
        """How much was simulated (ns): after a broken promise time passes, and nothing in it."""
        return self._told.broken_at if self._told.broken else self.world.now

    def _do(self, act: Callable[[], object]) -> None:
        """Lets something happen; what is broken or fails in the midst of it ends it, and is told."""
        try:
            act()
        except BrokenInvariant as broken:
            self._told.break_promise(broken)
        except NodeFailed as failure:
            self._told.failed(failure)

    # --- Cluster --------------------------------------------------------------------------------------------------

    def now(self) -> int:
        return self.world.now

    def can(self, family: str) -> Refusal | None:
        return None  # every family says how it is done to simulated nodes

    def watch(self, kinds: frozenset[str]) -> None:
        """From now on only protocol events of these kinds are reported."""
        self._told.watched = kinds

    def submit(self, request: Request) -> None:
        self._ceiling.asked()
        self._clients[request.worker].begin(request)

    def inject(self, fault: Fault) -> None:
        now = self.world.now
        done = self._told.installed[fault.id] = whom(self._told.scene, fault)
        resolved = {"nodes": list(done.nodes), "edges": [list(edge) for edge in done.edges]}
        self._told.reports.append(FaultProgress(fault.id, "requested", now, resolved))
        self._do(lambda: FAMILIES[fault.family].simulated.do(self._told.scene, done))
        self._told.situations.injected(done)
        self._told.reports.append(FaultProgress(fault.id, "installed", now, resolved))

    def heal(self, fault: str) -> None:
        now = self.world.now
        done = self._told.installed.pop(fault)
        evidence: dict[str, Any] = {}
        # Whoever goes on takes its turn at once.
        self._do(lambda: evidence.update(FAMILIES[done.fault.family].simulated.undo(self._told.scene, done)))
        self._told.situations.healed(done, evidence)
        bitten = "bitten" if any(evidence.values()) else "not-bitten"
        for phase in (bitten, "healed", "heal-shown"):
            self._told.reports.append(FaultProgress(fault, phase, now, {}, evidence))

    def poll(self, until: int) -> list[Report]:
        world = self.world
        if self._told.broken:
            world.now = max(world.now, until)
        while not self._told.reports and world.now < until:
            self._do(lambda: world.run(until, self._told.reports, BREATH))
            if self._ceiling.broken() and not self._told.broken:
                sentence = (
                    f"more than {STORM_OF_EVENTS} events in one simulated second"
                    f" and {EVENTS_AN_OPERATION} for each of its operations"
                )
                self._told.break_promise(BrokenInvariant("bounded-messages", sentence, ""))
        reports, self._told.reports = self._told.reports, []
        return reports

    # --- Insight --------------------------------------------------------------------------------------------------

    def leader(self) -> str:
        leaders = [host for host in self.hosts.values() if host.up and host.core.role == LEADER]
        return max(leaders, key=lambda host: host.core.term).id if leaders else ""

    def ends(self) -> dict[str, int]:
        return {host.id: host.core.log.last_index for host in self.hosts.values() if host.up}

    def apart(self) -> list[str]:
        leader = self.hosts.get(self.leader())
        return [
            f"{host.id} (applied {host.core.applied} of {leader.core.commit})"
            for host in (self.hosts.values() if leader else ())
            if leader and host.up and (host.core.applied, host.core.state) != (leader.core.commit, leader.core.state)
        ]

    def last_look(self) -> BrokenInvariant | None:
        """At the end everything is judged anew, the slow way, and disks may be lost; what is broken, if anything is."""
        if self._told.broken:
            return None
        try:
            self._judge.everything()
        except BrokenInvariant as broken:
            return broken
        return quorum_loss.strike(self._told.end(), self._lost_disks, self._do) if self._lost_disks else None

    def close(self) -> None:
        """Hands over what the nodes told; nothing was started that could be left behind."""
        for node, lines in self._told.lines.items():
            if self._keep is not None:
                self._keep(node, lines.take())

    @property
    def digest(self) -> str:
        return self.world.digest
