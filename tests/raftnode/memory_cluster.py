"""Cores joined by a network and disks in memory, moved by hand: nothing happens that a test does not ask for.

A persist is durable when `sync` says so; a crash forgets the rest. A Send or Reply leaves once what it rests on is durable.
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
from splitbrain.raftnode.rules import RAFT, Rules
from splitbrain.raftnode.snapshot_content import decode_parts, encode_parts, start_snapshot_digest
from splitbrain.raftnode.storage import Recovered

MILLISECOND = 1_000_000
EMPTY = Recovered(HardState(0, ""), (), None, 1)  # what the first start of a node finds


@dataclass(slots=True)
class Packet:
    source: str
    to: str
    message: Message


MILLION = 1_000_000


@dataclass(slots=True)
class Clock:
    """A node's own clock, and what it shows at the step that is being taken somewhere (ns)."""

    shows: int = 0
    rate: int = MILLION  # of its nanoseconds in a million of the cluster's
    since: int = 0  # of the cluster
    base: int = 0  # what it showed then

    def now(self) -> int:
        return self.shows

    def at(self, time: int) -> int:
        """What it shows when the cluster's clock shows `time`."""
        return self.base + (time - self.since) * self.rate // MILLION

    def when(self, shown: int) -> int:
        """When in the cluster's time it shows so much."""
        return self.since + -((self.base - shown) * MILLION // self.rate)

    def run_at(self, rate: int, time: int) -> None:
        """From `time` on it runs at another rate."""
        self.since, self.base, self.rate = time, self.at(time), rate


@dataclass(slots=True)
class Node:
    """One node: its core while it is up, and its disk."""

    id: str
    core: Core
    hard_state: HardState = field(default_factory=lambda: HardState(0, ""))
    base: Base = NO_LOG
    entries: list[Entry] = field(default_factory=list)
    kept: tuple[Snapshot, tuple[bytes, ...]] | None = None  # the newest snapshot and its parts
    orders: deque[SaveSnapshot | KeepSnapshot] = field(default_factory=deque)  # snapshots that are to be written
    writing: deque[Persist] = field(default_factory=deque)
    held: list[Send | Reply] = field(default_factory=list)
    persisted: int = 0
    up: bool = True
    clock: Clock = field(default_factory=Clock)
    life: int = 1


class Watcher:
    """What is told of everything that happens; see `harness/simulation/invariants.py` for one that judges."""

    def before(self, node: Node, event: Event) -> None:
        """A step is about to begin."""

    def after(self, node: Node, event: Event, effects: list[Effect]) -> None:
        """A step has ended; nothing that it asked for has been done yet."""

    def durable(self, node: Node, batch: Sequence[Persist]) -> None:
        """The disk has these."""

    def left(self, node: Node, effects: Sequence[Send | Reply]) -> None:
        """Messages and answers are about to leave the node."""

    def crashed(self, node: Node) -> None:
        """The node is gone, and what was not durable with it."""

    def restarted(self, node: Node, recovered: Recovered) -> None:
        """The node has begun a new life with what its disk had."""

    def wiped(self, node: Node) -> None:
        """The node's disk is lost; what comes next under its name is somebody else."""

    def overruled(self, node: Node, why: str) -> None:
        """The node stops, since a leader has something else where it knows what is committed."""
        raise AssertionError(f"{node.id} stops: {why}")


def even_timeouts(node: str, limits: Limits) -> Callable[[int, int], int]:
    """Timeouts that differ by node and attempt, and are the same in every run."""
    place = int(node[1:]) if node[1:].isdigit() else 0

    def draw(_term: int, attempt: int) -> int:
        return (
            limits.election_min + (place * 37 + attempt * 61) % 100 * (limits.election_max - limits.election_min) // 100
        )

    return draw


class MemoryDisks:
    """What nodes keep over a restart: as `Node` has it, where a disk is no more than that."""

    limits: Limits
    keep: Callable[[HardState], HardState]

    def _fill_snapshot_part(self, node: Node, message: InstallSnapshot) -> InstallSnapshot | None:
        """The message with its part, None if that snapshot is gone."""
        if node.kept is None or node.kept[0].id != message.snapshot.id:
            return None
        data = node.kept[1][message.offset] if message.offset < message.snapshot.frames else b""
        return msgspec.structs.replace(message, data=data)

    def _write_snapshot(self, node: Node, order: SaveSnapshot | KeepSnapshot) -> SnapshotReady | SnapshotSpoilt:
        """Writes a snapshot, at once and durably."""
        if isinstance(order, SaveSnapshot):
            found = tuple(encode_parts(order.data, order.sessions, self.limits.snapshot_part))
            digest = start_snapshot_digest(order.last, order.configured)
            for part in found:
                digest.update(part)
            size = sum(map(len, found))
            snapshot = Snapshot(order.last, order.configured, len(found), size, digest.hexdigest())
            node.kept = snapshot, found
            return SnapshotReady(snapshot)
        node.kept = order.snapshot, order.frames
        return SnapshotReady(order.snapshot, *decode_parts(order.frames))

    def _write(self, node: Node, records: list[Persist]) -> None:
        """Where a disk is more than a list of entries."""

    def _read_disk(self, node: Node) -> Recovered:
        """What a restart finds."""
        loaded = Loaded(node.kept[0], *decode_parts(node.kept[1])) if node.kept is not None else None
        return Recovered(self.keep(node.hard_state), tuple(node.entries), None, node.life + 1, node.base, loaded)


class MemoryNodes(MemoryDisks):
    """`ids` are the members; `network` is what is under way, in the order in which it left."""

    def __init__(
        self,
        ids: Iterable[str],
        limits: Limits,
        *,
        rules: Rules = RAFT,
        machine: Machine = KEY_VALUE,
        draw: Callable[[str, Limits], Callable[[int, int], int]] = even_timeouts,
        keep: Callable[[HardState], HardState] = lambda hard_state: hard_state,
        watcher: Watcher | None = None,
    ) -> None:
        self.ids = tuple(ids)
        self.limits, self.rules, self.machine = limits, rules, machine
        self.node_limits: dict[str, Limits] = {}  # of nodes that have others
        self.draw, self.keep = draw, keep
        self.watcher = watcher or Watcher()
        self.now = 1_000 * MILLISECOND
        self.network: list[Packet] = []
        self.blocked: set[tuple[str, str]] = set()  # directed links that lose everything
        self.replies: dict[int, Outcome] = {}
        self.notes: list[tuple[str, Note]] = []
        self.answered: list[tuple[str, Reply]] = []
        self.last_token = 0
        self.auto_sync = True  # every persist is durable at once,
        self.lagging: set[str] = set()  # but on these nodes
        self.origins = dict.fromkeys(self.ids, Configuration(self.ids))  # what each was begun with
        self.nodes = {name: Node(name, self._core(name, EMPTY)) for name in self.ids}

    def _core(self, name: str, found: Recovered) -> Core:
        limits = self.node_limits.get(name, self.limits)
        return recover(
            id=name,
            configuration=self.origins[name],
            limits=limits,
            rules=self.rules,
            machine=self.machine,
            draw_timeout=self.draw(name, limits),
            hard_state=found.hard_state,
            entries=found.entries,
            life=found.starts,
            incarnation=found.incarnation,
            base=found.base,
            loaded=found.loaded,
            promised=found.patience,
        )

    # --- one node ---------------------------------------------------------------------------------------------------

    def step(self, name: str, event: Event) -> None:
        node = self.nodes[name]
        for each in self.nodes.values():
            each.clock.shows = each.clock.at(self.now)
        self.watcher.before(node, event)
        try:
            effects = step(node.core, event, node.clock.shows)
        except OverruledError as error:
            self.crash(name)
            self.watcher.overruled(node, str(error))
            return
        self.watcher.after(node, event, effects)
        for effect in effects:
            match effect:
                case Persist():
                    node.writing.append(effect)
                case Note():
                    self.notes.append((name, effect))
                case SaveSnapshot() | KeepSnapshot():
                    node.orders.append(effect)
                case Send() | Reply():
                    if effect.after <= node.persisted:
                        self._leave(node, effect)
                    else:
                        node.held.append(effect)
        if self.auto_sync and name not in self.lagging:
            self.sync(name)

    def _leave(self, node: Node, effect: Send | Reply) -> None:
        self.watcher.left(node, [effect])
        if isinstance(effect, Reply):
            assert effect.token not in self.replies, f"token {effect.token} is answered twice"
            self.replies[effect.token] = effect.outcome
            self.answered.append((node.id, effect))
        elif (node.id, effect.to) not in self.blocked:
            message = effect.message
            if isinstance(message, InstallSnapshot):
                filled = self._fill_snapshot_part(node, message)
                if filled is None:
                    return
                message = filled
            self.network.append(Packet(node.id, effect.to, message))

    def sync(self, name: str, count: int | None = None) -> None:
        """Makes the first `count` of the persists under way durable, or all."""
        node = self.nodes[name]
        if name not in self.lagging:
            self.save(name)
        if not node.writing or count == 0:
            return
        most = len(node.writing) if count is None else min(count, len(node.writing))
        records = [node.writing.popleft() for _ in range(most)]
        self._write(node, records)
        for record in records:
            node.hard_state = record.hard_state
            if record.anew:
                node.base, node.entries = record.before, list(record.entries)
            elif record.first:
                node.entries[record.first - node.base.index - 1 :] = record.entries
            node.persisted = record.number
            self.watcher.durable(node, (record,))
        ready = [effect for effect in node.held if effect.after <= node.persisted]
        node.held = [effect for effect in node.held if effect.after > node.persisted]
        for effect in ready:
            self._leave(node, effect)
        self.step(name, Persisted(node.persisted))

    def save(self, name: str) -> None:
        """Makes the snapshots durable that the node writes."""
        node = self.nodes[name]
        while node.orders and node.up:
            self.step(name, self._write_snapshot(node, node.orders.popleft()))

    def crash(self, name: str) -> None:
        """Kills the node: what was not durable is forgotten, and so is who waited."""
        node = self.nodes[name]
        node.up = False
        node.writing.clear()
        node.orders.clear()
        node.held.clear()
        self.watcher.crashed(node)

    def restart(self, name: str) -> None:
        node = self.nodes[name]
        if node.up:
            self.crash(name)
        node.persisted = 0
        self._begin_life(node, self._read_disk(node))
        self.step(name, Ticked())

    def _begin_life(self, node: Node, recovered: Recovered) -> None:
        node.life = recovered.starts
        node.core = self._core(node.id, recovered)
        node.up = True
        self.watcher.restarted(node, recovered)


class MemoryCluster(MemoryNodes):
    """Nodes and the network between them, with shortcuts for scenarios."""

    def tick(self, name: str) -> None:
        """Lets time pass until the node's deadline, and tells it."""
        node = self.nodes[name]
        self.now = max(self.now, node.clock.when(node.core.deadline))
        self.step(name, Ticked())

    def join(self, name: str) -> None:
        """A node that is begun to join a cluster: it has no configuration."""
        self.ids = (*self.ids, name)
        self.origins[name] = Configuration()
        self.nodes[name] = Node(name, self._core(name, EMPTY))

    def deliver(self, packet: Packet) -> None:
        """Hands over a packet that was taken from the network."""
        if self.nodes[packet.to].up and (packet.source, packet.to) not in self.blocked:
            self.step(packet.to, Arrived(messages=(packet.message,)))

    def deliver_all(self, *, only_to: Iterable[str] | None = None, most: int = 10_000) -> None:
        """Delivers in order until nothing is under way (to these nodes)."""
        chosen = set(self.ids if only_to is None else only_to)
        for _ in range(most):
            place = next((place for place, packet in enumerate(self.network) if packet.to in chosen), None)
            if place is None:
                return
            self.deliver(self.network.pop(place))
        raise AssertionError("the network never falls silent")

    def isolate(self, *names: str) -> None:
        """Cuts these nodes off from all others, both ways; what is under way between them is lost."""
        for one in names:
            for other in self.ids:
                if other not in names:
                    self.cut(one, other)
                    self.cut(other, one)

    def cut(self, source: str, to: str) -> None:
        """Cuts one direction of a link."""
        self.blocked.add((source, to))
        self.drop(source, to)

    def drop(self, source: str, to: str) -> None:
        """Loses what is under way from one node to another."""
        self.network = [packet for packet in self.network if (packet.source, packet.to) != (source, to)]

    def preset(self, name: str, terms: Iterable[int], hard_state: HardState) -> None:
        """Gives a node a log by the terms of its entries, as the figures of the paper do, and starts it on that."""
        node = self.nodes[name]
        node.entries = [Entry(term, Put("x", f"{index}@{term}")) for index, term in enumerate(terms, 1)]
        node.hard_state = hard_state
        self._begin_life(node, Recovered(hard_state, tuple(node.entries), None, node.life))

    def heal(self) -> None:
        self.blocked.clear()

    # --- shortcuts --------------------------------------------------------------------------------------------------

    def elect(self, name: str) -> None:
        """Ticks a node until it leads; every message is delivered."""
        self.now += self.limits.election_max + self.limits.check_quorum  # nobody hears a leader any more
        for _ in range(20):
            if self.nodes[name].core.role == LEADER:
                return
            self.tick(name)
            self.deliver_all()
        raise AssertionError(f"{name} was not elected")

    def heartbeat(self, name: str) -> None:
        """One heartbeat of a leader, and all that follows from it."""
        self.tick(name)
        self.deliver_all()

    # --- clients ----------------------------------------------------------------------------------------------------

    def submit(self, name: str, ask: Query | Command | Change | Transfer, identity: Identity | None = None) -> int:
        """Asks a node; returns the token under which `replies` will hold the outcome."""
        self.last_token += 1
        self.step(name, Arrived(requests=(Request(self.last_token, ask, identity),)))
        return self.last_token
