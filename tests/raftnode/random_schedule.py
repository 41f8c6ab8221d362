"""One seed, one schedule: lossy, reordering, duplicating links, disks that lag, crashes, and clients that try again.

The seed draws the limits, too: small messages and windows reach branches that the defaults hide.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

import msgspec
from meeting_watch import LazyInvariantWatch
from memory_cluster import MILLISECOND, MemoryCluster

from splitbrain.harness.simulation.invariants import InvariantWatch, Watched
from splitbrain.raftnode.configuration import everyone
from splitbrain.raftnode.machine import KEY_VALUE, Machine
from splitbrain.raftnode.messages import (
    Answer,
    Append,
    Busy,
    Change,
    ConnectionLost,
    Effect,
    Event,
    Forgotten,
    HardState,
    Identity,
    Limits,
    Member,
    Note,
    NotLeader,
    Overwritten,
    Read,
    Register,
    SnapshotReady,
    Transfer,
)
from splitbrain.raftnode.replica import LEADER
from splitbrain.raftnode.rules import RAFT, Rules

KEYS = ("a", "b")


def draw_limits(random: Random) -> Limits:
    careful = random.random() < 0.7
    return Limits(
        election_min=150 * MILLISECOND,
        election_max=random.choice((200, 300)) * MILLISECOND,
        heartbeat=random.choice((20, 50)) * MILLISECOND,
        check_quorum=random.choice((0, 300, 2_000)) * MILLISECOND,
        pre_vote=careful,
        sticky=careful and random.random() < 0.8,
        entries_per_message=random.choice((1, 2, 256)),
        bytes_per_message=random.choice((1, 60, 1 << 20)),
        window=random.choice((1, 2, 8)),
        uncommitted_bytes=random.choice((200, 1 << 20)),
        sessions=random.choice((1, 2, 100)),
    )


def with_snapshots(limits: Limits, random: Random) -> Limits:
    """Half of the runs compact their logs, at limits that a short run reaches again and again."""
    if random.random() < 0.5:
        return limits
    return msgspec.structs.replace(
        limits,
        snapshot_entries=random.choice((2, 5, 20)),
        kept_entries=random.choice((0, 1, 4)),
        snapshot_part=random.choice((1, 40, 400)),
    )


def random_timeouts(seed: int) -> Callable[[str, Limits], Callable[[int, int], int]]:
    """Timeouts by seed, node, term and attempt."""

    def for_node(name: str, limits: Limits) -> Callable[[int, int], int]:
        def draw(term: int, attempt: int) -> int:
            return Random(f"{seed}/{name}/{term}/{attempt}").randint(limits.election_min, limits.election_max)

        return draw

    return for_node


class TellingWatch(LazyInvariantWatch):
    """Holds the nodes' events, by which others judge a cluster that they cannot look into, to what has happened."""

    def before(self, host: Watched, event: Event) -> None:
        super().before(host, event)
        self.commit, self.last = host.core.commit, host.core.log.last_index

    def after(self, host: Watched, event: Event, effects: list[Effect]) -> None:
        super().after(host, event, effects)
        core, log = host.core, host.core.log
        told: dict[str, list[dict[str, Any]]] = {"appended": [], "committed": []}
        for effect in effects:
            if isinstance(effect, Note) and effect.kind in told:
                told[effect.kind].append(effect.fields)
        digest = log.digest_at(core.commit)
        commits = [{"index": core.commit, "term": log.term_at(core.commit), "digest": digest, "in": core.term}]
        if isinstance(event, SnapshotReady):
            commits = []  # a snapshot tells of itself
        assert told["committed"] == (commits if core.commit > self.commit else []), "one step, one note of its commits"
        digest = log.digest_at(log.last_index)
        appends = [(each["last"], each["digest"]) for each in told["appended"]]
        assert appends in ([(log.last_index, digest)], []), "one step, one note of what it appended"
        assert appends or log.last_index <= self.last or isinstance(event, SnapshotReady), "what was appended is told"


@dataclass
class Client:
    """Appends numbers of its own to one list, one at a time, by a session; sends again until it knows what happened."""

    name: int
    key: str
    session: str = ""
    sequence: int = 0
    tokens: list[int] = field(default_factory=list)  # of the attempts of the request under way
    certain: set[int] = field(default_factory=set)  # elements that must be there exactly once
    impossible: set[int] = field(default_factory=set)  # elements that must not be there
    registering: bool = False

    @property
    def element(self) -> int:
        return self.name * 1_000 + self.sequence


@dataclass
class Schedule:
    """A cluster under a random schedule. Raises BrokenInvariant or AssertionError at the first broken promise."""

    random: Random
    cluster: MemoryCluster
    watch: InvariantWatch
    clients: list[Client]
    loss: float
    doubled: float
    disorder: float
    moving: bool  # nodes join and leave

    def run(self, actions: int) -> None:
        choices = (
            (self.move_packet, 60),
            (self.pass_time, 12),
            (self.sync_some, 16),
            (self.client_acts, 8),
            (self.read_somewhere, 2),
            (self.crash_or_restart, 0.6),
            (self.cut_or_heal, 0.6),
            (self.lose_connection, 0.5),
            (self.forget_someone, 0.3),
            (self.hand_over, 0.5),
            (self.change_members, 1.2 if self.moving else 0),
        )
        functions, weights = zip(*choices, strict=True)
        for action in self.random.choices(functions, weights, k=actions):
            action()

    def up(self) -> list[str]:
        return [name for name, node in self.cluster.nodes.items() if node.up]

    def move_packet(self) -> None:
        network = self.cluster.network
        if not network:
            self.pass_time()
            return
        place = self.random.randrange(min(len(network), 12)) if self.random.random() < self.disorder else 0
        packet = network[place]
        if self.random.random() >= self.doubled:
            del network[place]
        if self.random.random() >= self.loss:
            self.cluster.deliver(packet)
        del network[400:]  # a queue that is full

    def pass_time(self) -> None:
        cluster = self.cluster
        cluster.now += self.random.randrange(10 * MILLISECOND)
        for name in self.up():
            if cluster.nodes[name].core.deadline <= cluster.now and self.random.random() < 0.9:
                cluster.tick(name)

    def sync_some(self) -> None:
        for name in self.up():
            if self.random.random() < 0.7:
                self.cluster.sync(name, self.random.choice((1, 2, None)))

    def client_acts(self) -> None:
        client = self.random.choice(self.clients)
        if client.registering:
            outcome = self.cluster.replies.get(client.tokens[-1])
            client.registering = False
            if isinstance(outcome, Answer):
                client.session, client.sequence, client.tokens = outcome.value, 1, []
        if not client.session:
            client.tokens = [self.cluster.submit(self.likely_leader(), Register())]
            client.registering = True
            return
        settle(client, self.cluster)
        if client.session:
            identity = Identity(client.session, client.sequence)
            ask = Append(client.key, client.element)
            client.tokens.append(self.cluster.submit(self.likely_leader(), ask, identity))

    def likely_leader(self) -> str:
        names = self.up() or [self.restart_one()]
        leaders = [name for name in names if self.cluster.nodes[name].core.role == LEADER]
        return self.random.choice(leaders if leaders and self.random.random() < 0.9 else names)

    def read_somewhere(self) -> None:
        for name in self.up():
            if self.random.random() < 0.5:
                self.cluster.submit(name, Read(self.random.choice(KEYS)))

    def restart_one(self) -> str:
        name = self.random.choice(self.cluster.ids)
        self.cluster.restart(name)
        return name

    def crash_or_restart(self) -> None:
        down = [name for name in self.cluster.ids if not self.cluster.nodes[name].up]
        if down and self.random.random() < 0.7:
            self.cluster.restart(self.random.choice(down))
        elif self.random.random() < 0.2:
            for name in self.cluster.ids:
                self.cluster.restart(name)
        else:
            leaders = [name for name in self.up() if self.cluster.nodes[name].core.role == LEADER]
            self.cluster.crash(self.random.choice(leaders or self.cluster.ids))

    def cut_or_heal(self) -> None:
        cluster = self.cluster
        if cluster.blocked:
            cluster.heal()
            return
        kind = self.random.choice(("isolate", "one-way", "halves"))
        names = list(cluster.ids)
        self.random.shuffle(names)
        if kind == "isolate":
            cluster.isolate(names[0])
        elif kind == "halves":
            cluster.isolate(*names[: len(names) // 2])
        else:
            cluster.blocked |= {(names[0], other) for other in names[1:] if self.random.random() < 0.7}

    def lose_connection(self) -> None:
        if len(self.cluster.ids) > 1:
            one, other = self.random.sample(self.cluster.ids, 2)
            network = self.cluster.network
            network[:] = [packet for packet in network if (packet.source, packet.to) != (one, other)]
            if self.cluster.nodes[one].up:
                self.cluster.step(one, ConnectionLost(other))

    def change_members(self) -> None:
        """Asks for a change, or for two at once, of one node or of several."""
        for _ in range(self.random.choice((1, 1, 2))):
            name = self.likely_leader()
            core = self.cluster.nodes[name].core
            voters = [member for member in self.cluster.ids if self.random.random() < 0.6]
            learners = [member for member in self.cluster.ids if member not in voters and self.random.random() < 0.3]
            here = everyone(core.configuration)
            gone = [member for member in here if member not in voters + learners]
            if self.random.random() < 0.4:
                gone, learners = gone[:1], []
            change = Change(tuple(map(Member, voters)), tuple(map(Member, learners)), tuple(gone))
            self.cluster.submit(name, change)

    def forget_someone(self) -> None:
        name = self.random.choice(self.cluster.ids)
        core = self.cluster.nodes[name].core
        if self.cluster.nodes[name].up:
            tokens = tuple(token for token in core.waiting_at if self.random.random() < 0.3)
            self.cluster.step(name, Forgotten(tokens))

    def hand_over(self) -> None:
        """An operator wants another leader."""
        heir = self.random.choice(("", *self.cluster.ids))
        self.cluster.submit(self.likely_leader(), Transfer(heir))


def end(schedule: Schedule) -> None:
    """Heals everything; a leader must come, all must be known to all, and every client's promise be kept."""
    cluster = schedule.cluster
    cluster.heal()
    cluster.auto_sync = True
    for name in cluster.ids:
        if cluster.nodes[name].up:
            cluster.sync(name)
        else:
            cluster.restart(name)
    settle_down(cluster)
    if schedule.moving:
        stop_those_who_left(cluster)
        settle_down(cluster)
    cores = [node.core for node in cluster.nodes.values() if node.up]
    leaders = [core for core in cores if core.role == LEADER]
    assert len(leaders) == 1, "after the heal there is one leader"
    assert {core.leader for core in cores} == {leaders[0].id}, "all know it"
    last = leaders[0].log.last_index
    assert {core.applied for core in cores} == {last}, "everybody has everything"
    assert all(core.state == leaders[0].state for core in cores), "same index, same state"
    for client in schedule.clients:
        if not client.registering:
            settle(client, cluster)
    verify_lists(schedule.clients, leaders[0].state.data)
    token = cluster.submit(schedule.random.choice(schedule.up()), Read("a"))
    cluster.deliver_all()
    assert isinstance(cluster.replies[token], Answer), "a read on any node is answered"


def stop_those_who_left(cluster: MemoryCluster) -> None:
    """As their operator does; some do not know that they have left, and disturb where no pre-vote holds them (thesis 4.2.3)."""
    members = everyone(max((node.core for node in cluster.nodes.values()), key=lambda core: core.commit).configuration)
    for name in cluster.ids:
        if name not in members:
            cluster.crash(name)


def settle_down(cluster: MemoryCluster) -> None:
    """Six election timeouts without a fault; whoever is due first is told first."""
    until = cluster.now + 6 * cluster.limits.election_max
    cluster.deliver_all(most=200_000)
    while cluster.now < until:
        up = [name for name in cluster.ids if cluster.nodes[name].up]
        cluster.tick(min(up, key=lambda name: cluster.nodes[name].core.deadline))
        cluster.deliver_all()


def settle(client: Client, cluster: MemoryCluster) -> None:
    """What the answers so far say of the request under way; once something is certain the next one is due."""
    outcomes = [cluster.replies.get(token) for token in client.tokens]
    codes = {outcome.code for outcome in outcomes if isinstance(outcome, Answer)}
    if "ok" in codes:
        client.certain.add(client.element)
    elif outcomes and all(isinstance(each, NotLeader | Busy | Overwritten) for each in outcomes):
        return  # nothing happened: the same request may go again
    elif "unknown-session" in codes:
        client.session = ""  # what became of the request is not known
        client.name += len(KEYS) * 10  # elements of the next session are told from those of this one
        client.tokens = []
        return
    else:
        assert "sequence-passed" not in codes, "a client that waits for its answers never falls behind itself"
        return
    client.sequence += 1
    client.tokens = []


def verify_lists(clients: list[Client], data: dict[str, list[int]]) -> None:
    for client in clients:
        found = list(data.get(client.key, []))
        for element in sorted(client.certain):
            assert found.count(element) == 1, f"exactly once: {element} stands {found.count(element)} times"
        assert len(found) == len(set(found)), f"a request applied twice: {found}"


def run_seed(
    seed: int,
    *,
    actions: int = 600,
    rules: Rules = RAFT,
    machine: Machine = KEY_VALUE,
    keep: Callable[[HardState], HardState] = lambda hard_state: hard_state,
) -> Schedule:
    """Runs one schedule to its end. Raises BrokenInvariant or AssertionError at the first broken promise."""
    random = Random(seed)
    watch = TellingWatch()
    ids = [f"n{number}" for number in range(1, random.choice((1, 2, 3, 3, 3, 4, 5, 5)) + 1)]
    cluster = MemoryCluster(
        ids,
        with_snapshots(draw_limits(random), Random(f"{seed}/snapshots")),
        rules=rules,
        machine=machine,
        draw=random_timeouts(seed),
        keep=keep,
        watcher=watch,
    )
    cluster.auto_sync = False
    harsh = random.random()
    schedule = Schedule(
        random,
        cluster,
        watch,
        [Client(name, KEYS[name % len(KEYS)]) for name in range(1, 4)],
        loss=harsh * 0.2,
        doubled=harsh * 0.2,
        disorder=harsh,
        moving=Random(f"{seed}/members").random() < 0.4,  # apart: the other schedules stay as they are without it
    )
    if schedule.moving:
        for number in range(random.choice((1, 1, 2))):
            cluster.join(f"n{len(ids) + 1 + number}")
    schedule.run(actions)
    end(schedule)
    watch.everything()
    return schedule
