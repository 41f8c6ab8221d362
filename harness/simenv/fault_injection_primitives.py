"""Gives faults access to a simulated cluster, and lets them kill and start processes and break connections.

The individual faults are in `harness/faults/`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any

from splitbrain.harness.cluster import Edge, Fault, FaultProgress, LeaderHistory
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.simenv.clients import SimulatedClient
from splitbrain.harness.simenv.file_system import SimulatedFiles
from splitbrain.harness.simenv.host import SimulatedHost
from splitbrain.harness.simenv.network import SimulatedLink, SimulatedNetwork
from splitbrain.harness.simenv.scheduler import SimulationScheduler
from splitbrain.harness.simenv.storage import DATA_DIRECTORY
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.raftnode.build import Build
from splitbrain.raftnode.messages import Configuration
from splitbrain.raftnode.storage import is_segment, is_snapshot

# A simulated node reconnects with the same exponential backoff as a real one (`raftnode/peers.py`).
MIN_RECONNECT_DELAY_NS = 20 * MILLISECOND
MAX_RECONNECT_DELAY_NS = 200 * MILLISECOND
# To kill a node in the middle of its startup, a fault lets it perform a random number of disk operations, up to this
# limit. Most startups need fewer operations than the limit, so the kill can hit any step of a startup.
MAX_RECOVERY_DISK_OPERATIONS = 20


@dataclass(slots=True)
class SimulatedFaultContext:
    """Holds the parts of a simulated cluster that faults act on, and the state that faults share.

    Attributes:
        startup_ns: The time from the start of a process until it accepts connections.
        down_reasons: For each node, the ids of the faults that keep its process down.
        on_death_during_recovery: Called when a process dies during its startup, so that test coverage can count this.
        pending_crashes: For each node, the latest fault that is waiting to crash it in the middle of its work.
        disk_fault_kinds: For each node, the kinds of its active disk faults.
        failover_seconds: The failover times that scripted fault scenarios (`compound` faults) have measured.
        starting_since_ns: For each node that is starting, the time at which its process was launched.
        membership_change_count: The number of membership changes that faults have requested.
        power_cut_rngs: For each node, the random generator that decides which unsynced data survives a power cut.
        builds: For each node, the variants of the Raft program that it can run, in two lists. The first list is for the
            version under test, and the second for the version that an upgrade or downgrade switches to. The variants in
            one list differ in their Raft settings, so that a node can use other settings after a restart.
    """

    scheduler: SimulationScheduler
    network: SimulatedNetwork
    hosts: dict[str, SimulatedHost]
    startup_ns: int
    leaders: LeaderHistory = field(default_factory=LeaderHistory)
    down_reasons: dict[str, list[str]] = field(default_factory=dict)
    on_death_during_recovery: Callable[[], None] = lambda: None
    clients: list[SimulatedClient] = field(default_factory=list)
    pending_crashes: dict[str, SimulatedFault] = field(default_factory=dict)
    disk_fault_kinds: dict[str, list[str]] = field(default_factory=dict)
    failover_seconds: list[float] = field(default_factory=list)
    admin_request_count: int = 0
    starting_since_ns: dict[str, int] = field(default_factory=dict)
    membership_change_count: int = 0
    power_cut_rngs: dict[str, Random] = field(default_factory=dict)
    builds: Mapping[str, tuple[Sequence[Build], Sequence[Build]]] = field(default_factory=dict)
    # Steps wait here until a poll ends for another reason, so that recording them cannot change the run.
    step_reports: list[FaultProgress] = field(default_factory=list)

    def links_for_edges(self, edges: Sequence[Edge], *, clients_only: bool = False) -> list[SimulatedLink]:
        """Returns the links for these (source, destination) pairs. `clients_only` omits the links for Raft messages."""
        links: list[SimulatedLink] = []
        for source, to in edges:
            peer_link, *client_links = self.network.links_between(source, to)
            if not clients_only:
                links.append(peer_link)
            links += client_links
        return links


@dataclass(slots=True)
class SimulatedFault:
    """Holds an injected fault, and the nodes and links that it affects.

    Attributes:
        saved_state: Data that is needed later, to undo the fault and to report its effect. Only targets that the fault
            really changed have an entry. For example, a node that was already down has none.
        is_suspended: Whether a fault that switches on and off repeatedly is currently off.
    """

    fault: Fault
    nodes: tuple[str, ...] = ()
    links: list[SimulatedLink] = field(default_factory=list)
    saved_state: dict[str, Any] = field(default_factory=dict)
    edges: list[Edge] = field(default_factory=list)
    is_suspended: bool = False
    is_healed: bool = False


# --- Connections ---


def break_peer_connection(ctx: SimulatedFaultContext, source: str, to: str) -> None:
    """Breaks the connection from node `source` to node `to`, and notifies `source`.

    If the link simulates TCP, its messages in flight are lost, and an attempt to reconnect is scheduled.
    """
    link = ctx.network.peers[source][to]
    if link.is_disconnected:
        return
    if link.is_stream:
        link.reset_connection()
        link.set_connected(connected=False)
        _schedule_reconnect(ctx, source, to, MIN_RECONNECT_DELAY_NS)
    ctx.hosts[source].lose_peer_connection(to)


def _schedule_reconnect(ctx: SimulatedFaultContext, source: str, to: str, delay_ns: int) -> None:
    ctx.scheduler.call_at(ctx.scheduler.now_ns + delay_ns, _try_reconnect, ctx, (source, to, delay_ns))


def _try_reconnect(ctx: SimulatedFaultContext, attempt: tuple[str, str, int]) -> None:
    """Reconnects if the peer is running and both directions are open. Otherwise retries after twice the delay."""
    source, to, delay_ns = attempt
    link, reverse_link = ctx.network.peers[source][to], ctx.network.peers[to][source]
    peer = ctx.hosts[to]
    is_blocked = link.partition_count or link.clog_count or reverse_link.partition_count or reverse_link.clog_count
    if peer.up and not peer.pause_count and not is_blocked:
        link.set_connected(connected=True)
    else:
        _schedule_reconnect(ctx, source, to, min(2 * delay_ns, MAX_RECONNECT_DELAY_NS))


def _deliver_connection_close(payload: tuple[SimulatedFaultContext, str, str], _link: SimulatedLink) -> None:
    """Notifies a node that its connection to a killed node has closed."""
    ctx, peer, killed_node = payload
    break_peer_connection(ctx, peer, killed_node)


# --- Processes ---


def kill_starting_node(ctx: SimulatedFaultContext, node: str, *, power_cut: bool) -> None:
    """Kills a node that is starting up, or cuts its power, at a random point while it recovers its data from disk."""
    host, rng = ctx.hosts[node], ctx.power_cut_rngs[node]
    ctx.on_death_during_recovery()
    host.run_partial_recovery(int(rng.random() * MAX_RECOVERY_DISK_OPERATIONS))
    if power_cut:
        host.disk.files.cut_power(rng)
    else:
        host.disk.files.on_process_killed()


def kill_node(ctx: SimulatedFaultContext, node: str, *, power_cut: bool) -> None:
    """Kills a node's process. Its peers see their connections close, except in a power cut, where it goes silent."""
    host, network = ctx.hosts[node], ctx.network
    host.end_process(power_cut=power_cut)
    if power_cut:
        network.powered_off_nodes.append(node)
        host.disk.files.cut_power(ctx.power_cut_rngs[node])
        for link in (*network.peers[node].values(), *network.responses[node].values()):
            link.drop_held_messages()
    else:
        host.disk.files.on_process_killed()
    for peer, link in network.peers[node].items():
        network.peers[peer][node].reset_connection()
        if not power_cut:
            link.send(_deliver_connection_close, (ctx, peer, node))


def launch_node(ctx: SimulatedFaultContext, node: str) -> None:
    """Starts a node's process. It accepts connections only after the delay `ctx.startup_ns`."""
    now_ns = ctx.scheduler.now_ns
    ctx.starting_since_ns[node] = now_ns
    ctx.scheduler.call_at(now_ns + ctx.startup_ns, _finish_node_startup, ctx, (node, now_ns))


def _finish_node_startup(ctx: SimulatedFaultContext, launch: tuple[str, int]) -> None:
    """Starts a node once its startup delay is over, unless the node was killed in the meantime.

    Connections that are left over from the node's previous process are reset.
    """
    node, launched_ns = launch
    host = ctx.hosts[node]
    if host.up or ctx.down_reasons.get(node) or ctx.starting_since_ns.get(node) != launched_ns:
        return
    del ctx.starting_since_ns[node]
    ctx.network.powered_off_nodes = [other for other in ctx.network.powered_off_nodes if other != node]
    for peer, link in ctx.network.peers[node].items():
        break_peer_connection(ctx, peer, node)
        link.reset_connection()
    host.start_process()


# --- Disks ---


def replace_disk(ctx: SimulatedFaultContext, node: str) -> None:
    """Wipes the disk of a stopped node that has left the cluster. Once restarted, the node waits to be added again."""
    host = ctx.hosts[node]
    host.disk.replace_with_empty_disk()
    host.has_bit_rot = False
    host.start_count = 0
    host.initial_configuration = Configuration()
    host.observer.on_disk_replaced(host)
    host.listener.on_protocol_event(host, EventKind.DISK_REPLACED, {})


def list_corruptible_files(files: SimulatedFiles) -> list[tuple[str, int]]:
    """Returns (path, n) for each log or snapshot file whose first n bytes a fault may corrupt.

    The log's last record is excluded, because a node cannot distinguish corruption of that record from a torn write. A
    correct node must detect corruption anywhere else.
    """
    names = files.names(DATA_DIRECTORY)
    segments = [f"{DATA_DIRECTORY}/{name}" for name in names if is_segment(name)]
    snapshots = [f"{DATA_DIRECTORY}/{name}" for name in names if is_snapshot(name)]
    finished_files = [(path, len(files.read(path))) for path in (*segments[:-1], *snapshots[-1:])]
    open_segment = [(path, files.settled_size(path)) for path in segments[-1:]]
    return [(path, size) for path, size in (*finished_files, *open_segment) if size]
