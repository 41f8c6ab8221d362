"""What faults act on in a simulated cluster, and how its processes die, start and find each other again.

Not here: what each fault does (`harness/faults/`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any

from splitbrain.harness.cluster import Edge, Fault, LeaderHistory
from splitbrain.harness.sim.env.clients import SimulatedClient
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.file_system import SimulatedFiles
from splitbrain.harness.sim.env.host import SimulatedHost, die_starting
from splitbrain.harness.sim.env.network import SimulatedLink, SimulatedNetwork, connect
from splitbrain.harness.sim.env.scheduler import SimulationScheduler
from splitbrain.harness.sim.env.storage import DATA_DIRECTORY
from splitbrain.raftnode.build import Build
from splitbrain.raftnode.messages import Configuration
from splitbrain.raftnode.storage import is_segment, is_snapshot

FIRST_PAUSE, LONGEST_PAUSE = 20 * MILLISECOND, 200 * MILLISECOND  # before dialling again, as `raftnode/peers.py` does
RECOVERY = 20  # operations on a disk: few recoveries take more


@dataclass(slots=True)
class SimulatedFaultContext:
    """The parts of a simulated cluster that faults act on."""

    scheduler: SimulationScheduler
    network: SimulatedNetwork
    hosts: dict[str, SimulatedHost]
    startup_ns: int  # ns from the start of a process until it listens
    leaders: LeaderHistory = field(default_factory=LeaderHistory)
    down_reasons: dict[str, list[str]] = field(default_factory=dict)  # node -> the faults that hold its process down
    on_death_during_recovery: Callable[[], None] = lambda: None  # is told of a process that dies while it recovers
    clients: list[SimulatedClient] = field(default_factory=list)
    pending_crashes: dict[str, SimulatedFault] = field(
        default_factory=dict
    )  # node -> the fault whose fuse was lit there last
    disk_fault_kinds: dict[str, list[str]] = field(
        default_factory=dict
    )  # node -> kinds of the faults that its disk has now
    failover_seconds: list[float] = field(default_factory=list)  # as compound faults have measured them
    admin_request_count: int = 0  # requests of operators so far
    starting_since_ns: dict[str, int] = field(default_factory=dict)  # node -> since when its process recovers (ns)
    membership_change_count: int = 0  # changes of the membership that were asked for
    power_cut_rngs: dict[str, Random] = field(default_factory=dict)  # node -> what its disk keeps at a power cut
    # node -> the builds of its lives, one after the other, and those if it runs the other build
    builds: Mapping[str, tuple[Sequence[Build], Sequence[Build]]] = field(default_factory=dict)

    def links_for_edges(self, edges: Sequence[Edge], *, clients_only: bool = False) -> list[SimulatedLink]:
        """`clients_alone`: without those between nodes, which are the first ones."""
        return [link for a, b in edges for link in self.network.links_between(a, b)[clients_only:]]


@dataclass(slots=True)
class SimulatedFault:
    """A fault under way: whom it acts on, and what is needed to undo and to prove it.

    `before` has only what the fault acts on: a node that was down already is not there.
    """

    fault: Fault
    nodes: tuple[str, ...] = ()
    links: list[SimulatedLink] = field(default_factory=list)
    saved_state: dict[str, Any] = field(default_factory=dict)
    edges: list[Edge] = field(default_factory=list)
    is_suspended: bool = False  # it comes and goes, and does nothing now
    is_healed: bool = False


# --- connections ----------------------------------------------------------------------------------------------------------


def break_peer_connection(scene: SimulatedFaultContext, a: str, b: str) -> None:
    """Node a's connection to b is broken: it hears of that, and dials again. Datagrams have none; there it only hears."""
    link = scene.network.peers[a][b]
    if link.is_disconnected:
        return
    if link.is_stream:
        link.reset_connection()
        connect(link, broken=True)
        scene.scheduler.call_at(scene.scheduler.now_ns + FIRST_PAUSE, _dial, scene, (a, b, FIRST_PAUSE))
    scene.hosts[a].lose(b)


def _dial(scene: SimulatedFaultContext, what: tuple[str, str, int]) -> None:
    """It is heard where b listens and both directions are open; else the next time is after twice the pause."""
    a, b, pause = what
    link, back, host = scene.network.peers[a][b], scene.network.peers[b][a], scene.hosts[b]
    if host.up and not (
        host.pause_count or link.partition_count or link.clog_count or back.partition_count or back.clog_count
    ):
        connect(link, broken=False)
    else:
        pause = min(2 * pause, LONGEST_PAUSE)
        scene.scheduler.call_at(scene.scheduler.now_ns + pause, _dial, scene, (a, b, pause))


def _hangs_up(what: tuple[SimulatedFaultContext, str, str], _link: SimulatedLink) -> None:
    """The end of a connection has come to its other side."""
    scene, peer, node = what
    break_peer_connection(scene, peer, node)


# --- processes ------------------------------------------------------------------------------------------------------------


def kill_starting_node(scene: SimulatedFaultContext, node: str, *, power_cut: bool) -> None:
    """The process is killed, or its machine loses its power, while it recovers from its disk: anywhere in that."""
    host, draw = scene.hosts[node], scene.power_cut_rngs[node]
    scene.on_death_during_recovery()
    die_starting(host, int(draw.random() * RECOVERY))
    if power_cut:
        host.disk.files.cut_power(draw)
    else:
        host.disk.files.on_process_killed()


def kill_node(scene: SimulatedFaultContext, node: str, *, power_cut: bool) -> None:
    """Ends a process. Its peers notice that connections break; after a power cut nobody is there to close them."""
    host, network = scene.hosts[node], scene.network
    host.end(power=power_cut)
    if power_cut:
        network.powered_off_nodes.append(node)
        host.disk.files.cut_power(scene.power_cut_rngs[node])
        for link in (*network.peers[node].values(), *network.responses[node].values()):
            link.drop_held()
    else:
        host.disk.files.on_process_killed()
    for peer, link in network.peers[node].items():
        network.peers[peer][node].reset_connection()
        if not power_cut:
            link.send(_hangs_up, (scene, peer, node))


def launch_node(scene: SimulatedFaultContext, node: str) -> None:
    """Starts a process, which recovers and listens after a while."""
    scene.starting_since_ns[node] = scene.scheduler.now_ns
    scene.scheduler.call_at(scene.scheduler.now_ns + scene.startup_ns, _start, scene, (node, scene.scheduler.now_ns))


def _start(scene: SimulatedFaultContext, what: tuple[str, int]) -> None:
    """A process listens, unless it has died meanwhile; peers find their old connections gone."""
    node, since = what
    host = scene.hosts[node]
    if host.up or scene.down_reasons[node] or scene.starting_since_ns.get(node) != since:
        return
    del scene.starting_since_ns[node]
    scene.network.powered_off_nodes = [each for each in scene.network.powered_off_nodes if each != node]
    for peer, link in scene.network.peers[node].items():
        break_peer_connection(scene, peer, node)
        link.reset_connection()
    host.start()


# --- disks ----------------------------------------------------------------------------------------------------------------


def replace_disk(scene: SimulatedFaultContext, node: str) -> None:
    """A node that is down, and belongs to nobody, has another disk from now on, with nothing on it: it waits to be taken in."""
    host = scene.hosts[node]
    host.disk.replace()
    host.has_bit_rot, host.start_count, host.initial_configuration = False, 0, Configuration()
    host.observer.on_disk_replaced(host)
    host.surroundings.noted(host, "disk-replaced", {})


def list_corruptible_files(files: SimulatedFiles) -> list[tuple[str, int]]:
    """The files of a node in which rot must be noticed, each with the bytes in which it must: the log and its snapshot."""
    names = files.names(DATA_DIRECTORY)
    segments = [f"{DATA_DIRECTORY}/{name}" for name in names if is_segment(name)]
    snapshots = [f"{DATA_DIRECTORY}/{name}" for name in names if is_snapshot(name)]
    whole = [(path, len(files.read(path))) for path in (*segments[:-1], *snapshots[-1:])]
    newest = [(path, files.settled_size(path)) for path in segments[-1:]]
    return [(path, size) for path, size in (*whole, *newest) if size]
