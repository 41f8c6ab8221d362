"""What faults act on in a simulated cluster, and how its processes die, start and find each other again.

Not here: what each fault does (`harness/faults/`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any

from splitbrain.harness.cluster import Edge, Fault, Leaders
from splitbrain.harness.sim.env.clients import SimulatedClient
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.disk import SimulatedFiles
from splitbrain.harness.sim.env.host import Host, die_starting
from splitbrain.harness.sim.env.network import Link, SimulatedNetwork, connect
from splitbrain.harness.sim.env.scheduler import World
from splitbrain.harness.sim.env.storage import DIRECTORY
from splitbrain.raftnode.build import Build
from splitbrain.raftnode.messages import Configuration
from splitbrain.raftnode.storage import is_segment, is_snapshot

FIRST_PAUSE, LONGEST_PAUSE = 20 * MILLISECOND, 200 * MILLISECOND  # before dialling again, as `raftnode/peers.py` does
RECOVERY = 20  # operations on a disk: few recoveries take more


@dataclass(slots=True)
class SimulatedFaultContext:
    """The parts of a simulated cluster that faults act on."""

    world: World
    network: SimulatedNetwork
    hosts: dict[str, Host]
    start_time: int  # ns from the start of a process until it listens
    leaders: Leaders = field(default_factory=Leaders)
    down: dict[str, list[str]] = field(default_factory=dict)  # node -> the faults that hold its process down
    died_starting: Callable[[], None] = lambda: None  # is told of a process that dies while it recovers
    clients: list[SimulatedClient] = field(default_factory=list)
    fuses: dict[str, Installed] = field(default_factory=dict)  # node -> the fault whose fuse was lit there last
    refusing: dict[str, list[str]] = field(default_factory=dict)  # node -> kinds of the faults that its disk has now
    failover_seconds: list[float] = field(default_factory=list)  # as compound faults have measured them
    operators: int = 0  # requests of operators so far
    starting: dict[str, int] = field(default_factory=dict)  # node -> since when its process recovers (ns)
    moves: int = 0  # changes of the membership that were asked for
    draws: dict[str, Random] = field(default_factory=dict)  # node -> what its disk keeps at a power cut
    # node -> the builds of its lives, one after the other, and those if it runs the other build
    builds: Mapping[str, tuple[Sequence[Build], Sequence[Build]]] = field(default_factory=dict)

    def links(self, edges: Sequence[Edge], *, clients_alone: bool = False) -> list[Link]:
        """`clients_alone`: without those between nodes, which are the first ones."""
        return [link for a, b in edges for link in self.network.links(a, b)[clients_alone:]]


@dataclass(slots=True)
class Installed:
    """A fault under way: whom it acts on, and what is needed to undo and to prove it.

    `before` has only what the fault acts on: a node that was down already is not there.
    """

    fault: Fault
    nodes: tuple[str, ...] = ()
    links: list[Link] = field(default_factory=list)
    before: dict[str, Any] = field(default_factory=dict)
    edges: list[Edge] = field(default_factory=list)
    paused: bool = False  # it comes and goes, and does nothing now
    over: bool = False


# --- connections ----------------------------------------------------------------------------------------------------------


def disconnect(scene: SimulatedFaultContext, a: str, b: str) -> None:
    """Node a's connection to b is broken: it hears of that, and dials again. Datagrams have none; there it only hears."""
    link = scene.network.peers[a][b]
    if link.broken:
        return
    if link.stream:
        link.reset()
        connect(link, broken=True)
        scene.world.at(scene.world.now + FIRST_PAUSE, _dial, scene, (a, b, FIRST_PAUSE))
    scene.hosts[a].lose(b)


def _dial(scene: SimulatedFaultContext, what: tuple[str, str, int]) -> None:
    """It is heard where b listens and both directions are open; else the next time is after twice the pause."""
    a, b, pause = what
    link, back, host = scene.network.peers[a][b], scene.network.peers[b][a], scene.hosts[b]
    if host.up and not (host.paused or link.cuts or link.stops or back.cuts or back.stops):
        connect(link, broken=False)
    else:
        pause = min(2 * pause, LONGEST_PAUSE)
        scene.world.at(scene.world.now + pause, _dial, scene, (a, b, pause))


def _hangs_up(what: tuple[SimulatedFaultContext, str, str], _link: Link) -> None:
    """The end of a connection has come to its other side."""
    scene, peer, node = what
    disconnect(scene, peer, node)


# --- processes ------------------------------------------------------------------------------------------------------------


def end_start(scene: SimulatedFaultContext, node: str, *, power: bool) -> None:
    """The process is killed, or its machine loses its power, while it recovers from its disk: anywhere in that."""
    host, draw = scene.hosts[node], scene.draws[node]
    scene.died_starting()
    die_starting(host, int(draw.random() * RECOVERY))
    if power:
        host.disk.files.crash(draw)
    else:
        host.disk.files.kill()


def die(scene: SimulatedFaultContext, node: str, *, power: bool) -> None:
    """Ends a process. Its peers notice that connections break; after a power cut nobody is there to close them."""
    host, network = scene.hosts[node], scene.network
    host.end(power=power)
    if power:
        network.dark.append(node)
        host.disk.files.crash(scene.draws[node])
        for link in (*network.peers[node].values(), *network.answers[node].values()):
            link.drop_held()
    else:
        host.disk.files.kill()
    for peer, link in network.peers[node].items():
        network.peers[peer][node].reset()
        if not power:
            link.send(_hangs_up, (scene, peer, node))


def launch(scene: SimulatedFaultContext, node: str) -> None:
    """Starts a process, which recovers and listens after a while."""
    scene.starting[node] = scene.world.now
    scene.world.at(scene.world.now + scene.start_time, _start, scene, (node, scene.world.now))


def _start(scene: SimulatedFaultContext, what: tuple[str, int]) -> None:
    """A process listens, unless it has died meanwhile; peers find their old connections gone."""
    node, since = what
    host = scene.hosts[node]
    if host.up or scene.down[node] or scene.starting.get(node) != since:
        return
    del scene.starting[node]
    scene.network.dark = [each for each in scene.network.dark if each != node]
    for peer, link in scene.network.peers[node].items():
        disconnect(scene, peer, node)
        link.reset()
    host.start()


# --- disks ----------------------------------------------------------------------------------------------------------------


def replace_disk(scene: SimulatedFaultContext, node: str) -> None:
    """A node that is down, and belongs to nobody, has another disk from now on, with nothing on it: it waits to be taken in."""
    host = scene.hosts[node]
    host.disk.replace()
    host.rotten, host.life, host.origin = False, 0, Configuration()
    host.watch.replaced(host)
    host.surroundings.noted(host, "disk-replaced", {})


def rotting(files: SimulatedFiles) -> list[tuple[str, int]]:
    """The files of a node in which rot must be noticed, each with the bytes in which it must: the log and its snapshot."""
    names = files.names(DIRECTORY)
    segments = [f"{DIRECTORY}/{name}" for name in names if is_segment(name)]
    snapshots = [f"{DIRECTORY}/{name}" for name in names if is_snapshot(name)]
    whole = [(path, len(files.read(path))) for path in (*segments[:-1], *snapshots[-1:])]
    newest = [(path, files.settled(path)) for path in segments[-1:]]
    return [(path, size) for path, size in (*whole, *newest) if size]
