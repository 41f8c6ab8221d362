"""Connects cores through an in-memory network and disks. Nothing happens unless the test triggers it.

A persist becomes durable when `sync` is called, and a crash discards the rest. A `Send` or `Reply` is released once the
persist that it waits for is durable.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

import msgspec

from splitbrain.raftnode.core import OverruledError, recover, step
from splitbrain.raftnode.machine import KEY_VALUE, Machine
from splitbrain.raftnode.messages import (
    NO_LOG,
    Arrived,
    Base,
    Change,
    Command,
    Configuration,
    Effect,
    Entry,
    Event,
    HardState,
    Identity,
    InstallSnapshot,
    KeepSnapshot,
    Limits,
    Loaded,
    Message,
    Note,
    Outcome,
    Persist,
    Persisted,
    Put,
    Query,
    Reply,
    Request,
    SaveSnapshot,
    Send,
    Snapshot,
    SnapshotReady,
    SnapshotSpoilt,
    Ticked,
    Transfer,
)
from splitbrain.raftnode.replica import LEADER, Core
from splitbrain.raftnode.safety_rules import RAFT, Rules
from splitbrain.raftnode.snapshot_encoding import decode_snapshot_parts, encode_snapshot_parts, start_snapshot_digest
from splitbrain.raftnode.storage import Recovered

MILLISECOND = 1_000_000
EMPTY_DISK = Recovered(HardState(0, ""), (), None, 1)  # What a node recovers at its first start.


@dataclass(slots=True)
class Packet:
    source: str
    to: str
    message: Message


MILLION = 1_000_000


@dataclass(slots=True)
class Clock:
    """A node's own clock, which may run at another rate than the cluster's. Times are nanoseconds."""

    current_ns: int = 0  # The local time during the step that any node of the cluster is taking.
    rate: int = MILLION  # Local nanoseconds per million of the cluster's.
    since: int = 0  # The cluster time of the last rate change.
    base: int = 0  # The local time of the last rate change.

    def now(self) -> int:
        return self.current_ns

    def to_local_time(self, cluster_time: int) -> int:
        return self.base + (cluster_time - self.since) * self.rate // MILLION

    def to_cluster_time(self, local_time: int) -> int:
        """Returns the earliest cluster time at which this clock has reached `local_time`."""
        return self.since + -((self.base - local_time) * MILLION // self.rate)

    def set_rate(self, rate: int, cluster_time: int) -> None:
        """Changes the rate from `cluster_time` on."""
        self.base = self.to_local_time(cluster_time)
        self.since = cluster_time
        self.rate = rate


@dataclass(slots=True)
class Node:
    """One node: its core and its disk."""

    id: str
    core: Core
    hard_state: HardState = field(default_factory=lambda: HardState(0, ""))
    base: Base = NO_LOG
    entries: list[Entry] = field(default_factory=list)
    stored_snapshot: tuple[Snapshot, tuple[bytes, ...]] | None = None  # The newest snapshot and its parts.
    snapshot_writes: deque[SaveSnapshot | KeepSnapshot] = field(default_factory=deque)  # Pending snapshot writes.
    writing: deque[Persist] = field(default_factory=deque)
    held: list[Send | Reply] = field(default_factory=list)
    persisted: int = 0
    up: bool = True
    clock: Clock = field(default_factory=Clock)
    life: int = 1


class Watcher:
    """Receives a callback for each event in the cluster. The simulator's invariant checker has the same interface."""

    def before_step(self, node: Node, event: Event) -> None:
        """Called before a step."""

    def on_step(self, node: Node, event: Event, effects: list[Effect]) -> None:
        """Called after a step, before any of its effects is carried out."""

    def on_durable(self, node: Node, batch: Sequence[Persist]) -> None:
        """Called when these persists have reached the disk."""

    def on_send(self, node: Node, effects: Sequence[Send | Reply]) -> None:
        """Called just before messages and replies leave the node."""

    def on_crash(self, node: Node) -> None:
        """Called when the node has crashed and lost everything that was not durable."""

    def on_restart(self, node: Node, recovered: Recovered) -> None:
        """Called when the node has restarted from its disk."""

    def wiped(self, node: Node) -> None:
        """Called when the node has lost its disk. The next node with this name is a new incarnation."""

    def overruled(self, node: Node, reason: str) -> None:
        """Called when the node stops because a leader's log conflicts with its committed entries."""
        raise AssertionError(f"{node.id} stops: {reason}")


def deterministic_timeouts(node: str, limits: Limits) -> Callable[[int, int], int]:
    """Returns election timeouts that differ by node and attempt, and are the same in every run."""
    node_number = 0
    if node[1:].isdigit():
        node_number = int(node[1:])

    def draw(_term: int, attempt: int) -> int:
        percent = (node_number * 37 + attempt * 61) % 100
        return limits.election_min + percent * (limits.election_max - limits.election_min) // 100

    return draw


class MemoryDisks:
    """Stores persistent state in the fields of `Node`. `DiskCluster` overrides these methods to use real storage."""

    limits: Limits
    recover_hard_state: Callable[[HardState], HardState]

    def _fill_snapshot_part(self, node: Node, message: InstallSnapshot) -> InstallSnapshot | None:
        """Returns the message with the data of its part, or None if that snapshot has been replaced."""
        if node.stored_snapshot is None:
            return None
        snapshot, parts = node.stored_snapshot
        if snapshot.id != message.snapshot.id:
            return None
        data = b""
        if message.offset < snapshot.frames:
            data = parts[message.offset]
        return msgspec.structs.replace(message, data=data)

    def _write_snapshot(self, node: Node, write: SaveSnapshot | KeepSnapshot) -> SnapshotReady | SnapshotSpoilt:
        """Writes a snapshot, immediately and durably."""
        if isinstance(write, SaveSnapshot):
            parts = tuple(encode_snapshot_parts(write.data, write.sessions, self.limits.snapshot_part))
            digest = start_snapshot_digest(write.last, write.configured)
            for part in parts:
                digest.update(part)
            size = sum(map(len, parts))
            snapshot = Snapshot(write.last, write.configured, len(parts), size, digest.hexdigest())
            node.stored_snapshot = snapshot, parts
            return SnapshotReady(snapshot)
        node.stored_snapshot = write.snapshot, write.frames
        return SnapshotReady(write.snapshot, *decode_snapshot_parts(write.frames))

    def _write(self, node: Node, records: list[Persist]) -> None:
        """Does nothing. A subclass with a real log writes the records here."""

    def _read_disk(self, node: Node) -> Recovered:
        """Returns the state that a restart recovers."""
        loaded = None
        if node.stored_snapshot is not None:
            snapshot, parts = node.stored_snapshot
            loaded = Loaded(snapshot, *decode_snapshot_parts(parts))
        return Recovered(
            self.recover_hard_state(node.hard_state), tuple(node.entries), None, node.life + 1, node.base, loaded
        )


class MemoryNodes(MemoryDisks):
    """Drives the nodes `ids`. `network` holds the packets in flight, in the order in which they were sent."""

    def __init__(
        self,
        ids: Iterable[str],
        limits: Limits,
        *,
        rules: Rules = RAFT,
        machine: Machine = KEY_VALUE,
        draw: Callable[[str, Limits], Callable[[int, int], int]] = deterministic_timeouts,
        recover_hard_state: Callable[[HardState], HardState] = lambda hard_state: hard_state,
        watcher: Watcher | None = None,
    ) -> None:
        self.ids = tuple(ids)
        self.limits = limits
        self.rules = rules
        self.machine = machine
        self.node_limits: dict[str, Limits] = {}  # Overrides `limits` for individual nodes.
        self.draw = draw
        self.recover_hard_state = recover_hard_state
        self.watcher = watcher or Watcher()
        self.now = 1_000 * MILLISECOND
        self.network: list[Packet] = []
        self.blocked: set[tuple[str, str]] = set()  # Directed links that drop all packets.
        self.replies: dict[int, Outcome] = {}
        self.notes: list[tuple[str, Note]] = []
        self.reply_log: list[tuple[str, Reply]] = []
        self.last_token = 0
        self.auto_sync = True  # Makes every persist durable immediately.
        self.lagging: set[str] = set()  # The nodes to which `auto_sync` does not apply.
        self.initial_configurations = dict.fromkeys(self.ids, Configuration(self.ids))
        self.nodes = {name: Node(name, self._recover_core(name, EMPTY_DISK)) for name in self.ids}

    def _recover_core(self, name: str, recovered: Recovered) -> Core:
        limits = self.node_limits.get(name, self.limits)
        return recover(
            id=name,
            configuration=self.initial_configurations[name],
            limits=limits,
            rules=self.rules,
            machine=self.machine,
            draw_timeout=self.draw(name, limits),
            hard_state=recovered.hard_state,
            entries=recovered.entries,
            life=recovered.starts,
            incarnation=recovered.incarnation,
            base=recovered.base,
            loaded=recovered.loaded,
            promised=recovered.patience,
        )

    # --- one node -----------------------------------------------------------------------------------------------------

    def step(self, name: str, event: Event) -> None:
        node = self.nodes[name]
        for member in self.nodes.values():
            member.clock.current_ns = member.clock.to_local_time(self.now)
        self.watcher.before_step(node, event)
        try:
            effects = step(node.core, event, node.clock.current_ns)
        except OverruledError as error:
            self.crash(name)
            self.watcher.overruled(node, str(error))
            return
        self.watcher.on_step(node, event, effects)
        for effect in effects:
            match effect:
                case Persist():
                    node.writing.append(effect)
                case Note():
                    self.notes.append((name, effect))
                case SaveSnapshot() | KeepSnapshot():
                    node.snapshot_writes.append(effect)
                case Send() | Reply():
                    if effect.after <= node.persisted:
                        self._release(node, effect)
                    else:
                        node.held.append(effect)
        if self.auto_sync and name not in self.lagging:
            self.sync(name)

    def _release(self, node: Node, effect: Send | Reply) -> None:
        self.watcher.on_send(node, [effect])
        if isinstance(effect, Reply):
            assert effect.token not in self.replies, f"token {effect.token} is answered twice"
            self.replies[effect.token] = effect.outcome
            self.reply_log.append((node.id, effect))
        elif (node.id, effect.to) not in self.blocked:
            message = effect.message
            if isinstance(message, InstallSnapshot):
                filled = self._fill_snapshot_part(node, message)
                if filled is None:
                    return
                message = filled
            self.network.append(Packet(node.id, effect.to, message))

    def sync(self, name: str, count: int | None = None) -> None:
        """Makes the first `count` pending persists durable, or all of them if `count` is None."""
        node = self.nodes[name]
        if name not in self.lagging:
            self.save(name)
        if not node.writing or count == 0:
            return
        if count is None or count > len(node.writing):
            count = len(node.writing)
        records = [node.writing.popleft() for _ in range(count)]
        self._write(node, records)
        for record in records:
            node.hard_state = record.hard_state
            if record.anew:
                node.base = record.before
                node.entries = list(record.entries)
            elif record.first:
                node.entries[record.first - node.base.index - 1 :] = record.entries
            node.persisted = record.number
            self.watcher.on_durable(node, (record,))
        ready = [effect for effect in node.held if effect.after <= node.persisted]
        node.held = [effect for effect in node.held if effect.after > node.persisted]
        for effect in ready:
            self._release(node, effect)
        self.step(name, Persisted(node.persisted))

    def save(self, name: str) -> None:
        """Completes the node's pending snapshot writes."""
        node = self.nodes[name]
        while node.snapshot_writes and node.up:
            self.step(name, self._write_snapshot(node, node.snapshot_writes.popleft()))

    def crash(self, name: str) -> None:
        """Kills the node. Pending writes, messages and replies are lost."""
        node = self.nodes[name]
        node.up = False
        node.writing.clear()
        node.snapshot_writes.clear()
        node.held.clear()
        self.watcher.on_crash(node)

    def restart(self, name: str) -> None:
        node = self.nodes[name]
        if node.up:
            self.crash(name)
        node.persisted = 0
        self._start_core(node, self._read_disk(node))
        self.step(name, Ticked())

    def _start_core(self, node: Node, recovered: Recovered) -> None:
        node.life = recovered.starts
        node.core = self._recover_core(node.id, recovered)
        node.up = True
        self.watcher.on_restart(node, recovered)


class MemoryCluster(MemoryNodes):
    """Adds control over time, the network and clients to `MemoryNodes`."""

    def tick(self, name: str) -> None:
        """Advances the time to the node's deadline, and ticks only that node."""
        node = self.nodes[name]
        self.now = max(self.now, node.clock.to_cluster_time(node.core.deadline))
        self.step(name, Ticked())

    def join(self, name: str) -> None:
        """Creates a node without a configuration, which waits to be added to the cluster."""
        self.ids = (*self.ids, name)
        self.initial_configurations[name] = Configuration()
        self.nodes[name] = Node(name, self._recover_core(name, EMPTY_DISK))

    def deliver(self, packet: Packet) -> None:
        """Delivers a packet that the caller has taken from `network`."""
        if self.nodes[packet.to].up and (packet.source, packet.to) not in self.blocked:
            self.step(packet.to, Arrived(messages=(packet.message,)))

    def deliver_all(self, *, only_to: Iterable[str] | None = None, max_packets: int = 10_000) -> None:
        """Delivers packets in order until none is in flight, or none to the nodes in `only_to`."""
        if only_to is None:
            only_to = self.ids
        receivers = set(only_to)
        for _ in range(max_packets):
            position = next((position for position, packet in enumerate(self.network) if packet.to in receivers), None)
            if position is None:
                return
            self.deliver(self.network.pop(position))
        raise AssertionError("the network never falls silent")

    def isolate(self, *names: str) -> None:
        """Partitions these nodes from all others in both directions, and drops the packets in flight between them."""
        for name in names:
            for other in self.ids:
                if other not in names:
                    self.cut(name, other)
                    self.cut(other, name)

    def cut(self, source: str, to: str) -> None:
        """Blocks one direction of a link."""
        self.blocked.add((source, to))
        self.drop(source, to)

    def drop(self, source: str, to: str) -> None:
        """Drops the packets in flight from one node to another."""
        self.network = [packet for packet in self.network if (packet.source, packet.to) != (source, to)]

    def preset(self, name: str, terms: Iterable[int], hard_state: HardState) -> None:
        """Restarts a node with a log that is given by the terms of its entries, as in the figures of the paper."""
        node = self.nodes[name]
        node.entries = [Entry(term, Put("x", f"{index}@{term}")) for index, term in enumerate(terms, 1)]
        node.hard_state = hard_state
        self._start_core(node, Recovered(hard_state, tuple(node.entries), None, node.life))

    def heal(self) -> None:
        self.blocked.clear()

    # --- shortcuts ----------------------------------------------------------------------------------------------------

    def elect(self, name: str) -> None:
        """Ticks a node until it is the leader, and delivers all messages."""
        self.now += self.limits.election_max + self.limits.check_quorum  # Lets the old leader time out.
        for _ in range(20):
            if self.nodes[name].core.role == LEADER:
                return
            self.tick(name)
            self.deliver_all()
        raise AssertionError(f"{name} was not elected")

    def heartbeat(self, name: str) -> None:
        """Sends one heartbeat from a leader, and delivers all resulting messages."""
        self.tick(name)
        self.deliver_all()

    # --- clients ------------------------------------------------------------------------------------------------------

    def submit(self, name: str, payload: Query | Command | Change | Transfer, identity: Identity | None = None) -> int:
        """Submits a client request, and returns the token under which its outcome will appear in `replies`."""
        self.last_token += 1
        self.step(name, Arrived(requests=(Request(self.last_token, payload, identity),)))
        return self.last_token
