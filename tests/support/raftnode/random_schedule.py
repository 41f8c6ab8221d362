"""Runs a cluster under a seeded random schedule: an unreliable network, slow disks, crashes, and retrying clients.

The seed also chooses the limits, because small messages and windows reach branches that the defaults never do.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

import msgspec

from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker, ObservedHost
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
from splitbrain.raftnode.safety_rules import RAFT, Rules
from tests.support.raftnode.lazy_invariant_checker import LazyInvariantWatch
from tests.support.raftnode.memory_cluster import MILLISECOND, MemoryCluster

KEYS = ("a", "b")
MAX_REORDER_DISTANCE = 12
MAX_PACKETS_IN_FLIGHT = 400


def draw_limits(rng: Random) -> Limits:
    uses_pre_vote = rng.random() < 0.7
    return Limits(
        election_min=150 * MILLISECOND,
        election_max=rng.choice((200, 300)) * MILLISECOND,
        heartbeat=rng.choice((20, 50)) * MILLISECOND,
        check_quorum=rng.choice((0, 300, 2_000)) * MILLISECOND,
        pre_vote=uses_pre_vote,
        sticky=uses_pre_vote and rng.random() < 0.8,
        entries_per_message=rng.choice((1, 2, 256)),
        bytes_per_message=rng.choice((1, 60, 1 << 20)),
        window=rng.choice((1, 2, 8)),
        uncommitted_bytes=rng.choice((200, 1 << 20)),
        sessions=rng.choice((1, 2, 100)),
    )


def maybe_enable_snapshots(limits: Limits, rng: Random) -> Limits:
    """Enables compaction in half of the runs, with limits that a short run reaches many times."""
    if rng.random() < 0.5:
        return limits
    return msgspec.structs.replace(
        limits,
        snapshot_entries=rng.choice((2, 5, 20)),
        kept_entries=rng.choice((0, 1, 4)),
        snapshot_part=rng.choice((1, 40, 400)),
    )


def random_timeouts(seed: int) -> Callable[[str, Limits], Callable[[int, int], int]]:
    """Returns election timeouts that depend on the seed, the node, the term and the attempt."""

    def for_node(name: str, limits: Limits) -> Callable[[int, int], int]:
        def draw(term: int, attempt: int) -> int:
            return Random(f"{seed}/{name}/{term}/{attempt}").randint(limits.election_min, limits.election_max)

        return draw

    return for_node


class NoteCheckingWatch(LazyInvariantWatch):
    """Also checks that a node's notes match its state, because checks of real clusters rely on the notes alone."""

    def before_step(self, host: ObservedHost, event: Event) -> None:
        super().before_step(host, event)
        self.commit_before = host.core.commit
        self.last_index_before = host.core.log.last_index

    def on_step(self, host: ObservedHost, event: Event, effects: list[Effect]) -> None:
        super().on_step(host, event, effects)
        core = host.core
        log = core.log
        notes = [effect for effect in effects if isinstance(effect, Note)]
        is_snapshot = isinstance(event, SnapshotReady)  # A snapshot has its own note.

        commits = [note.fields for note in notes if note.kind == "committed"]
        expected_commits = []
        if core.commit > self.commit_before and not is_snapshot:
            digest = log.digest_at(core.commit)
            expected_commits = [
                {"index": core.commit, "term": log.term_at(core.commit), "digest": digest, "in": core.term}
            ]
        assert commits == expected_commits, "a step that commits emits exactly one note"

        appends = [(note.fields["last"], note.fields["digest"]) for note in notes if note.kind == "appended"]
        log_end = (log.last_index, log.digest_at(log.last_index))
        assert appends in ([log_end], []), "a step emits at most one note, which describes the end of the log"
        assert appends or log.last_index <= self.last_index_before or is_snapshot, "a step that appends emits a note"


@dataclass
class Client:
    """Appends unique numbers to one list within a session, one at a time, and retries until it knows the outcome."""

    name: int
    key: str
    session: str = ""
    sequence: int = 0
    tokens: list[int] = field(default_factory=list)  # The attempts of the current request.
    acknowledged: set[int] = field(default_factory=set)  # Must appear exactly once in the list.
    is_registering: bool = False

    @property
    def element(self) -> int:
        return self.name * 1_000 + self.sequence


@dataclass
class Schedule:
    """A cluster under a random schedule. The first violation raises BrokenInvariant or AssertionError."""

    rng: Random
    cluster: MemoryCluster
    watch: InvariantChecker
    clients: list[Client]
    loss_rate: float
    duplication_rate: float
    reorder_rate: float
    changes_members: bool

    def run(self, actions: int) -> None:
        membership_weight = 0.0
        if self.changes_members:
            membership_weight = 1.2
        choices = (
            (self.move_packet, 60),
            (self.pass_time, 12),
            (self.sync_disks, 16),
            (self.run_client, 8),
            (self.send_reads, 2),
            (self.crash_or_restart, 0.6),
            (self.partition_or_heal, 0.6),
            (self.lose_connection, 0.5),
            (self.abandon_requests, 0.3),
            (self.transfer_leadership, 0.5),
            (self.change_members, membership_weight),
        )
        functions, weights = zip(*choices, strict=True)
        for action in self.rng.choices(functions, weights, k=actions):
            action()

    def running_nodes(self) -> list[str]:
        return [name for name, node in self.cluster.nodes.items() if node.up]

    def move_packet(self) -> None:
        network = self.cluster.network
        if not network:
            self.pass_time()
            return
        position = 0
        if self.rng.random() < self.reorder_rate:
            position = self.rng.randrange(min(len(network), MAX_REORDER_DISTANCE))
        packet = network[position]
        if self.rng.random() >= self.duplication_rate:
            del network[position]
        if self.rng.random() >= self.loss_rate:
            self.cluster.deliver(packet)
        del network[MAX_PACKETS_IN_FLIGHT:]  # Like a full queue.

    def pass_time(self) -> None:
        cluster = self.cluster
        cluster.now += self.rng.randrange(10 * MILLISECOND)
        for name in self.running_nodes():
            if cluster.nodes[name].core.deadline <= cluster.now and self.rng.random() < 0.9:
                cluster.tick(name)

    def sync_disks(self) -> None:
        for name in self.running_nodes():
            if self.rng.random() < 0.7:
                self.cluster.sync(name, self.rng.choice((1, 2, None)))

    def run_client(self) -> None:
        client = self.rng.choice(self.clients)
        if client.is_registering:
            outcome = self.cluster.replies.get(client.tokens[-1])
            client.is_registering = False
            if isinstance(outcome, Answer):
                client.session = outcome.value
                client.sequence = 1
                client.tokens = []
        if not client.session:
            client.tokens = [self.cluster.submit(self.pick_target_node(), Register())]
            client.is_registering = True
            return
        process_outcomes(client, self.cluster)
        if client.session:
            identity = Identity(client.session, client.sequence)
            command = Append(client.key, client.element)
            client.tokens.append(self.cluster.submit(self.pick_target_node(), command, identity))

    def pick_target_node(self) -> str:
        """Picks a running node for a request, usually a leader."""
        names = self.running_nodes() or [self.restart_random_node()]
        leaders = [name for name in names if self.cluster.nodes[name].core.role == LEADER]
        if leaders and self.rng.random() < 0.9:
            return self.rng.choice(leaders)
        return self.rng.choice(names)

    def send_reads(self) -> None:
        for name in self.running_nodes():
            if self.rng.random() < 0.5:
                self.cluster.submit(name, Read(self.rng.choice(KEYS)))

    def restart_random_node(self) -> str:
        name = self.rng.choice(self.cluster.ids)
        self.cluster.restart(name)
        return name

    def crash_or_restart(self) -> None:
        down = [name for name in self.cluster.ids if not self.cluster.nodes[name].up]
        if down and self.rng.random() < 0.7:
            self.cluster.restart(self.rng.choice(down))
        elif self.rng.random() < 0.2:
            for name in self.cluster.ids:
                self.cluster.restart(name)
        else:
            leaders = [name for name in self.running_nodes() if self.cluster.nodes[name].core.role == LEADER]
            self.cluster.crash(self.rng.choice(leaders or self.cluster.ids))

    def partition_or_heal(self) -> None:
        cluster = self.cluster
        if cluster.blocked:
            cluster.heal()
            return
        kind = self.rng.choice(("isolate", "one-way", "halves"))
        names = list(cluster.ids)
        self.rng.shuffle(names)
        if kind == "isolate":
            cluster.isolate(names[0])
        elif kind == "halves":
            cluster.isolate(*names[: len(names) // 2])
        else:
            cluster.blocked |= {(names[0], other) for other in names[1:] if self.rng.random() < 0.7}

    def lose_connection(self) -> None:
        if len(self.cluster.ids) > 1:
            source, peer = self.rng.sample(self.cluster.ids, 2)
            network = self.cluster.network
            network[:] = [packet for packet in network if (packet.source, packet.to) != (source, peer)]
            if self.cluster.nodes[source].up:
                self.cluster.step(source, ConnectionLost(peer))

    def change_members(self) -> None:
        """Requests one membership change or two at once, each for any number of nodes."""
        for _ in range(self.rng.choice((1, 1, 2))):
            name = self.pick_target_node()
            core = self.cluster.nodes[name].core
            voters = [member for member in self.cluster.ids if self.rng.random() < 0.6]
            learners = [member for member in self.cluster.ids if member not in voters and self.rng.random() < 0.3]
            current = everyone(core.configuration)
            removed = [member for member in current if member not in voters + learners]
            if self.rng.random() < 0.4:
                removed = removed[:1]
                learners = []
            change = Change(tuple(map(Member, voters)), tuple(map(Member, learners)), tuple(removed))
            self.cluster.submit(name, change)

    def abandon_requests(self) -> None:
        name = self.rng.choice(self.cluster.ids)
        core = self.cluster.nodes[name].core
        if self.cluster.nodes[name].up:
            tokens = tuple(token for token in core.waiting_at if self.rng.random() < 0.3)
            self.cluster.step(name, Forgotten(tokens))

    def transfer_leadership(self) -> None:
        target = self.rng.choice(("", *self.cluster.ids))
        self.cluster.submit(self.pick_target_node(), Transfer(target))


def heal_and_verify(schedule: Schedule) -> None:
    """Heals all faults, then checks that the nodes converge on one leader and lost no acknowledged write."""
    cluster = schedule.cluster
    cluster.heal()
    cluster.auto_sync = True
    for name in cluster.ids:
        if cluster.nodes[name].up:
            cluster.sync(name)
        else:
            cluster.restart(name)
    run_until_stable(cluster)
    if schedule.changes_members:
        stop_removed_nodes(cluster)
        run_until_stable(cluster)
    cores = [node.core for node in cluster.nodes.values() if node.up]
    leaders = [core for core in cores if core.role == LEADER]
    assert len(leaders) == 1, "after the heal there is one leader"
    assert {core.leader for core in cores} == {leaders[0].id}, "all know it"
    last = leaders[0].log.last_index
    assert {core.applied for core in cores} == {last}, "everybody has everything"
    assert all(core.state == leaders[0].state for core in cores), "same index, same state"
    for client in schedule.clients:
        if not client.is_registering:
            process_outcomes(client, cluster)
    verify_lists(schedule.clients, leaders[0].state.data)
    token = cluster.submit(schedule.rng.choice(schedule.running_nodes()), Read("a"))
    cluster.deliver_all()
    assert isinstance(cluster.replies[token], Answer), "a read on any node is answered"


def stop_removed_nodes(cluster: MemoryCluster) -> None:
    """Stops the nodes that are no longer members, as an operator would.

    Some of them do not know that they were removed, and would disrupt a cluster without pre-votes (thesis 4.2.3).
    """
    members = everyone(max((node.core for node in cluster.nodes.values()), key=lambda core: core.commit).configuration)
    for name in cluster.ids:
        if name not in members:
            cluster.crash(name)


def run_until_stable(cluster: MemoryCluster) -> None:
    """Runs for six election timeouts without faults, ticking the nodes in the order of their deadlines."""
    until = cluster.now + 6 * cluster.limits.election_max
    cluster.deliver_all(max_packets=200_000)
    while cluster.now < until:
        up = [name for name in cluster.ids if cluster.nodes[name].up]
        cluster.tick(min(up, key=lambda name: cluster.nodes[name].core.deadline))
        cluster.deliver_all()


def process_outcomes(client: Client, cluster: MemoryCluster) -> None:
    """Evaluates the outcomes of the client's current request, and moves on to the next one if it is settled."""
    outcomes = [cluster.replies.get(token) for token in client.tokens]
    codes = {outcome.code for outcome in outcomes if isinstance(outcome, Answer)}
    if "ok" in codes:
        client.acknowledged.add(client.element)
    elif outcomes and all(isinstance(outcome, NotLeader | Busy | Overwritten) for outcome in outcomes):
        return  # No attempt took effect, so the client retries the same request.
    elif "unknown-session" in codes:
        client.session = ""  # The outcome of the request stays unknown.
        client.name += len(KEYS) * 10  # Keeps the next session's elements distinct from this one's.
        client.tokens = []
        return
    else:
        assert "sequence-passed" not in codes, "a client that waits for its answers never falls behind itself"
        return
    client.sequence += 1
    client.tokens = []


def verify_lists(clients: list[Client], data: dict[str, list[int]]) -> None:
    for client in clients:
        elements = list(data.get(client.key, []))
        for element in sorted(client.acknowledged):
            assert elements.count(element) == 1, f"exactly once: {element} appears {elements.count(element)} times"
        assert len(elements) == len(set(elements)), f"a request applied twice: {elements}"


def run_seed(
    seed: int,
    *,
    actions: int = 600,
    rules: Rules = RAFT,
    machine: Machine = KEY_VALUE,
    keep: Callable[[HardState], HardState] = lambda hard_state: hard_state,
) -> Schedule:
    """Runs one schedule to its end. The first violation raises BrokenInvariant or AssertionError.

    `keep` returns the part of the hard state that survives a restart.
    """
    rng = Random(seed)
    watch = NoteCheckingWatch()
    ids = [f"n{number}" for number in range(1, rng.choice((1, 2, 3, 3, 3, 4, 5, 5)) + 1)]
    cluster = MemoryCluster(
        ids,
        maybe_enable_snapshots(draw_limits(rng), Random(f"{seed}/snapshots")),
        rules=rules,
        machine=machine,
        draw=random_timeouts(seed),
        recover_hard_state=keep,
        watcher=watch,
    )
    cluster.auto_sync = False
    severity = rng.random()
    schedule = Schedule(
        rng,
        cluster,
        watch,
        [Client(name, KEYS[name % len(KEYS)]) for name in range(1, 4)],
        loss_rate=severity * 0.2,
        duplication_rate=severity * 0.2,
        reorder_rate=severity,
        changes_members=Random(f"{seed}/members").random()
        < 0.4,  # A separate stream, so that this draw does not affect the schedules without membership changes.
    )
    if schedule.changes_members:
        for number in range(rng.choice((1, 1, 2))):
            cluster.join(f"n{len(ids) + 1 + number}")
    schedule.run(actions)
    heal_and_verify(schedule)
    watch.run_full_check()
    return schedule
