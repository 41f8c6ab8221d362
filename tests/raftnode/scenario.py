"""Scenarios as text: a line that begins with `> ` is a command, what follows it is what the cores did.

A message is written as `prev 3@1` for the entry at index 3 of term 1, `[4@2 put x]` for an entry, `round +1` for the
first round since its sender started. All commands stand in `COMMANDS`, their arguments in the
functions' signatures; the names of nodes are those of `cluster`.
"""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Callable, Iterable
from dataclasses import asdict
from typing import Any

import msgspec
from disk_cluster import DiskCluster
from judge import Judge
from memory_cluster import MILLISECOND, Packet
from shown import show_log, show_note, show_outcome, show_packet, shown_members

from splitbrain.raftnode.answers import Asked
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.raftnode.messages import (
    Append,
    Batch,
    Cas,
    Change,
    Command,
    Compare,
    ConnectionLost,
    Delete,
    Forgotten,
    Get,
    HardState,
    Identity,
    Limits,
    Member,
    Operation,
    Put,
    Query,
    Read,
    Register,
    Scan,
    SnapshotWanted,
    Ticked,
    Transfer,
    Txn,
)
from splitbrain.raftnode.replica import LEADER
from splitbrain.raftnode.storage import StorageError

NODE_ARGUMENTS = {"node", "peer", "nodes"}  # parameters of commands that must name a node of the cluster


class ScenarioError(Exception):
    """A line of a scenario that is no command, or one with wrong arguments."""


def run_scenario(text: str, build: Build = CURRENT) -> str:
    """The same text, with what the cores do now behind each command.

    What a wrong build breaks, and what it leaves nothing to do for, is part of its text.
    """
    lines: list[str] = []
    scenario = Scenario(build)
    for place, line in enumerate(text.splitlines(), 1):
        if line.startswith(">"):
            try:
                lines += [line, *scenario.execute(line[1:].split())]
            except ScenarioError as error:
                if build is CURRENT:
                    raise ScenarioError(f"line {place}, {line!r}: {error}") from None
                lines.append(f"not possible here: {error}")
            lines += scenario.news()
        elif line.startswith("# ") or not line:
            lines.append(line)
    return "\n".join(lines) + "\n"


class Scenario:
    """A cluster, and the commands that move it. Every invariant is judged on the way."""

    def __init__(self, build: Build = CURRENT) -> None:
        self.build = build
        self.judge = Judge(strict=build is CURRENT)
        self.cluster = DiskCluster([], Limits(), build, self.judge)
        self.asked: dict[int, Query | Command | Change | Transfer] = {}
        self.held: list[Packet] = []
        self.shown_notes = self.shown_answers = self.shown_broken = self.shown_stopped = 0

    def execute(self, words: list[str]) -> list[str]:
        """One command; returns what it did, a line each."""
        if not words or words[0] not in COMMANDS:
            raise ScenarioError(f"there is no such command; known are {', '.join(COMMANDS)}")
        function = COMMANDS[words[0]]
        self._check(inspect.signature(function), words[1:])
        return [*(function(self, *words[1:]) or ()), *self.news()]

    def _check(self, signature: inspect.Signature, arguments: list[str]) -> None:
        try:
            bound = signature.bind(self, *arguments).arguments
        except TypeError:
            wanted = ", ".join(name for name in list(signature.parameters)[1:])
            raise ScenarioError(f"the arguments are: {wanted or 'none'}") from None
        for name in NODE_ARGUMENTS & bound.keys():
            for node in [bound[name]] if isinstance(bound[name], str) else bound[name]:
                if node not in self.cluster.ids:
                    raise ScenarioError(f"there is no node {node!r}; there are {', '.join(self.cluster.ids) or 'none'}")

    def news(self) -> list[str]:
        """Protocol events and answers since the last time."""
        cluster = self.cluster
        lines = [line for each in cluster.notes[self.shown_notes :] if (line := show_note(*each))]
        for node, reply in cluster.answered[self.shown_answers :]:
            lines.append(f"{node} answers #{reply.token}: {show_outcome(reply.outcome)}")
        lines += [f"broken: {each}" for each in self.judge.broken[self.shown_broken :]]
        lines += self.judge.stopped[self.shown_stopped :]
        self.shown_notes, self.shown_answers = len(cluster.notes), len(cluster.answered)
        self.shown_broken, self.shown_stopped = len(self.judge.broken), len(self.judge.stopped)
        return lines


# --- the cluster ----------------------------------------------------------------------------------------------------


def make(scenario: Scenario, count: str, *limits: str) -> None:
    """`cluster 3 window=1`: so many nodes, and limits that are not the usual ones."""
    chosen = _limits(Limits(), limits)
    scenario.judge = Judge(strict=scenario.build is CURRENT)
    names = [f"n{each}" for each in range(1, number(count) + 1)]
    scenario.cluster = DiskCluster(names, chosen, scenario.build, scenario.judge)
    scenario.shown_notes = scenario.shown_answers = scenario.shown_broken = scenario.shown_stopped = 0
    for node in scenario.cluster.ids:
        scenario.cluster.step(node, Ticked())


def own_limits(scenario: Scenario, node: str, *limits: str) -> None:
    """`limits n2 sessions=1`: the node is started anew, with other limits than the cluster was made with."""
    scenario.cluster.node_limits[node] = _limits(scenario.cluster.limits, limits)
    scenario.cluster.restart(node)


def _limits(usual: Limits, changed: Iterable[str]) -> Limits:
    try:
        values = dict(limit.split("=") for limit in changed)
        return msgspec.convert({**msgspec.structs.asdict(usual), **values}, Limits, strict=False)
    except (ValueError, msgspec.ValidationError) as error:
        raise ScenarioError(f"limits are NAME=VALUE: {error}") from None


def preset(scenario: Scenario, node: str, terms: str, term: str, vote: str = "") -> None:
    """`preset n1 1,1,4 6`: a node's log by the terms of its entries (`-` = empty), its current term, its vote."""
    numbers = [number(word) for word in terms.split(",") if word != "-"]
    scenario.cluster.preset(node, numbers, HardState(number(term), vote))
    scenario.cluster.step(node, Ticked())


def join(scenario: Scenario, name: str) -> None:
    """A new node, with an empty directory: it waits until it is added to the cluster."""
    scenario.cluster.join(name)
    scenario.cluster.step(name, Ticked())


def elect(scenario: Scenario, node: str) -> list[str]:
    """Ticks a node until it leads and everybody knows; `tick` and `deliver` show how that goes."""
    scenario.cluster.elect(node)
    return [line for line in scenario.news() if " leads " in line or line.startswith("broken: ")]


# --- time, disks, crashes -------------------------------------------------------------------------------------------


def tick(scenario: Scenario, node: str) -> None:
    """Lets time pass until the node's deadline, and tells it alone."""
    _up(scenario, node)
    scenario.cluster.tick(node)


def run(scenario: Scenario, milliseconds: str) -> None:
    """Lets time pass for all: each node is told of its deadlines, each message arrives at once."""
    cluster = scenario.cluster
    until = cluster.now + number(milliseconds) * MILLISECOND
    cluster.deliver_all()
    for _ in range(10_000):
        up = [node for node in cluster.ids if cluster.nodes[node].up]
        due, first = min((cluster.nodes[node].clock.when(cluster.nodes[node].core.deadline), node) for node in up)
        if due > until:
            break
        cluster.tick(first)
        cluster.deliver_all()
    else:
        raise AssertionError("a deadline that passes and comes again at once: time stands still")
    cluster.now = until


def wait(scenario: Scenario, milliseconds: str) -> None:
    """Lets time pass that nobody is told of."""
    scenario.cluster.now += number(milliseconds) * MILLISECOND


def snapshot(scenario: Scenario, node: str) -> None:
    """Asks a node for a snapshot now. It is durable at once, unless the node lags: then by `save`."""
    _up(scenario, node)
    scenario.cluster.step(node, SnapshotWanted())


def save(scenario: Scenario, node: str) -> None:
    """Makes durable the snapshot that a lagging node writes, and nothing else."""
    _up(scenario, node)
    if not scenario.cluster.nodes[node].orders:
        raise ScenarioError(f"{node} writes no snapshot")
    scenario.cluster.save(node)


def clock(scenario: Scenario, node: str, per_mille: str) -> None:
    """Lets the node's clock run at so many thousandths of the others' rate."""
    scenario.cluster.nodes[node].clock.run_at(number(per_mille) * 1_000, scenario.cluster.now)


def lag(scenario: Scenario, node: str) -> None:
    """From now on what this node writes is durable only by `sync`."""
    scenario.cluster.lagging.add(node)


def sync(scenario: Scenario, node: str) -> None:
    """Makes durable what the node has written."""
    _up(scenario, node)
    if not scenario.cluster.nodes[node].writing:
        raise ScenarioError(f"{node} has nothing to sync")
    scenario.cluster.sync(node)


def crash(scenario: Scenario, node: str) -> None:
    """Kills a node (kill -9): what it had not begun to write is lost, what it wrote is not."""
    _up(scenario, node)
    scenario.cluster.crash(node)


def crash_in_sync(scenario: Scenario, node: str) -> None:
    """Kills a node while all that waits is written and not synced yet: it is in the page cache, and not on the disk."""
    _up(scenario, node)
    scenario.cluster.crash_in_sync(node)


def cut_power(scenario: Scenario, node: str, seed: str = "0") -> list[str]:
    """The same, and the machine's power is gone, too: the seed says what is left of writes that were not synced."""
    damage = asdict(scenario.cluster.cut_power(node, number(seed)))
    left = ", ".join(f"{count} {kind}" for kind, count in damage.items() if count)
    return [f"writes not synced: {left or 'none'}"]


def fail_sync(scenario: Scenario, node: str) -> None:
    """The next sync of this node's disk fails."""
    scenario.cluster.disks[node].files.next_sync_fails = True


def rot(scenario: Scenario, node: str) -> list[str]:
    """A bit of this node's disk flips, in a record that others follow."""
    return [f"a bit flips in byte {scenario.cluster.flip_bit(node)}"]


def wipe(scenario: Scenario, node: str) -> None:
    """The node's disk is lost: it comes back under its old name, with an empty directory that says so, as each new one does."""
    scenario.cluster.wipe(node)
    scenario.cluster.step(node, Ticked())


def restart(scenario: Scenario, node: str) -> list[str]:
    """A node that does not start although nothing has damaged its disk has lost what it promised."""
    if scenario.cluster.nodes[node].up:
        raise ScenarioError(f"{node} is up: crash it first")
    try:
        scenario.cluster.restart(node)
    except StorageError as error:
        if not scenario.cluster.disks[node].is_corrupted:
            scenario.judge.claim("starts-again", f"{node} does not start, and its disk did what any may at a power cut")
        return [f"{node} does not start: {error}"]
    return []


def _up(scenario: Scenario, node: str) -> None:
    if not scenario.cluster.nodes[node].up:
        raise ScenarioError(f"{node} is down")


# --- the network ----------------------------------------------------------------------------------------------------


def deliver(scenario: Scenario, node: str = "", peer: str = "") -> list[str]:
    """What is under way now, in order, but not what that leads to: all, or from one node (to one other) alone."""
    lines = []
    for packet in _take(scenario, node, peer):
        arrives = scenario.cluster.nodes[packet.to].up
        lines.append(show_packet(packet) + ("" if arrives else " (nobody is there)"))
        scenario.cluster.deliver(packet)
        lines += ["  " + line for line in scenario.news()]
    return lines


def lose(scenario: Scenario, node: str, peer: str = "") -> list[str]:
    """Loses what is under way from one node, to another or to all."""
    return [f"lost: {show_packet(packet)}" for packet in _take(scenario, node, peer)]


def _take(scenario: Scenario, node: str, peer: str) -> list[Packet]:
    cluster = scenario.cluster
    between = [
        packet.source == (node or packet.source) and packet.to == (peer or packet.to) for packet in cluster.network
    ]
    if not any(between):
        raise ScenarioError("nothing is under way there")
    taken = [packet for packet, chosen in zip(cluster.network, between, strict=True) if chosen]
    cluster.network = [packet for packet, chosen in zip(cluster.network, between, strict=True) if not chosen]
    return taken


def hold(scenario: Scenario, node: str, peer: str, count: str = "") -> list[str]:
    """What is under way between two nodes, or the first so many messages of it, are late: they wait for `release`."""
    taken = _take(scenario, node, peer)
    late = taken[: number(count)] if count else taken
    scenario.cluster.network += taken[len(late) :]
    scenario.held += late
    return [f"late: {show_packet(packet)}" for packet in late]


def release(scenario: Scenario, node: str, peer: str) -> None:
    """What was held between two nodes goes on, behind all that is under way by now."""
    late = [packet for packet in scenario.held if (packet.source, packet.to) == (node, peer)]
    if not late:
        raise ScenarioError("nothing is held there")
    scenario.held = [packet for packet in scenario.held if packet not in late]
    scenario.cluster.network += late


def double(scenario: Scenario, node: str, peer: str) -> None:
    """`double n1 n2`: what is under way between them will arrive twice."""
    network = scenario.cluster.network
    network += [packet for packet in network if (packet.source, packet.to) == (node, peer)]


def connection_lost(scenario: Scenario, node: str, peer: str) -> None:
    """The node's connection to a peer breaks."""
    _up(scenario, node)
    scenario.cluster.step(node, ConnectionLost(peer))


def settle(scenario: Scenario) -> None:
    """Delivers everything, and all that follows from it."""
    scenario.cluster.deliver_all()


def cut(scenario: Scenario, node: str, peer: str) -> None:
    """Cuts one direction of a link."""
    scenario.cluster.cut(node, peer)


def isolate(scenario: Scenario, *nodes: str) -> None:
    """Cuts these nodes off from all others, both ways."""
    scenario.cluster.isolate(*nodes)


def heal(scenario: Scenario) -> None:
    scenario.cluster.heal()


def show_network(scenario: Scenario) -> list[str]:
    """What is under way."""
    return [show_packet(packet) for packet in scenario.cluster.network] or ["nothing"]


# --- clients --------------------------------------------------------------------------------------------------------


def put(scenario: Scenario, node: str, key: str, value: str, identity: str = "") -> list[str]:
    return _ask(scenario, node, Put(key, decoded(value)), identity)


def append(scenario: Scenario, node: str, key: str, element: str, identity: str = "") -> list[str]:
    return _ask(scenario, node, Append(key, decoded(element)), identity)


def cas(scenario: Scenario, node: str, key: str, expect: str, value: str, identity: str = "") -> list[str]:
    return _ask(scenario, node, Cas(key, decoded(expect), decoded(value)), identity)


def delete(scenario: Scenario, node: str, key: str, identity: str = "") -> list[str]:
    return _ask(scenario, node, Delete(key), identity)


def txn(scenario: Scenario, node: str, compares: str, then: str, otherwise: str = "-", identity: str = "") -> list[str]:
    """`txn n1 a=1,b?exists a:=2,c+=1,d? e!`: conditions, then what to do if they hold, or else. `-` is nothing."""
    conditions = tuple(_condition(each) for each in _parts(compares))
    branches = (tuple(_operation(each) for each in _parts(branch)) for branch in (then, otherwise))
    return _ask(scenario, node, Txn(conditions, *branches), identity)


def batch(scenario: Scenario, node: str, operations: str, identity: str = "") -> list[str]:
    """`batch n1 a:=2,c+=1,d?,e!`: put, append, get and delete."""
    return _ask(scenario, node, Batch(tuple(_operation(each) for each in _parts(operations))), identity)


def _parts(text: str) -> list[str]:
    return [] if text == "-" else text.split(",")


def _condition(text: str) -> Compare:
    found = re.fullmatch(r"(\w+)(\?|[!<>]?=|[<>])(.+)", text)
    if found is None:
        raise ScenarioError(f"{text!r} is no condition, such as a=1, a>=1, a?exists")
    key, how, value = found.groups()
    return Compare(key, value) if how == "?" else Compare(key, how, decoded(value))


def _operation(text: str) -> Operation:
    found = re.fullmatch(r"(\w+)(\?|!|:=(.+)|\+=(.+))", text)
    if found is None:
        raise ScenarioError(f"{text!r} is no operation, such as a:=1, a+=1, a?, a!")
    key, how, value, element = found.groups()
    if value is not None:
        return Put(key, decoded(value))
    if element is not None:
        return Append(key, decoded(element))
    return Get(key) if how == "?" else Delete(key)


def scan(scenario: Scenario, node: str, prefix: str, limit: str, after: str = "") -> list[str]:
    """The first so many keys with this prefix (`-`: all), behind `after` if it is given."""
    return _ask(scenario, node, Scan("" if prefix == "-" else prefix, after, number(limit)), "")


def register(scenario: Scenario, node: str) -> list[str]:
    return _ask(scenario, node, Register(), "")


def get(scenario: Scenario, node: str, key: str) -> list[str]:
    return _ask(scenario, node, Read(key), "")


def get_stale(scenario: Scenario, node: str, key: str) -> list[str]:
    return _ask(scenario, node, Read(key, stale=True), "")


def transfer(scenario: Scenario, node: str, target: str = "") -> list[str]:
    """An operator asks a node to hand its office over, perhaps to this one."""
    return _ask(scenario, node, Transfer(target), "")


def change(scenario: Scenario, node: str, *words: str) -> list[str]:
    """`change n1 +n4 ~n5 -n2`: n4 is to vote, n5 to learn, n2 to go."""
    voters, learners = (tuple(Member(word[1:]) for word in words if word[0] == mark) for mark in "+~")
    return _ask(scenario, node, Change(voters, learners, tuple(word[1:] for word in words if word[0] == "-")), "")


def _ask(scenario: Scenario, node: str, ask: Query | Command | Change | Transfer, identity: str) -> list[str]:
    """Identity as `s1:3`, session and sequence."""
    _up(scenario, node)
    session, _, sequence = identity.partition(":")
    token = scenario.cluster.submit(node, ask, Identity(session, number(sequence)) if identity else None)
    scenario.asked[token] = ask
    return [f"request #{token}"]


def expire(scenario: Scenario, node: str, token: str) -> list[str]:
    """The node's own patience with a request is over: what its client is told."""
    asked = scenario.asked.get(number(token))
    if asked is None or number(token) in scenario.cluster.replies:
        raise ScenarioError(f"nobody waits for #{token}")
    scenario.cluster.step(node, Forgotten((number(token),)))
    answer = scenario.build.answers.timed_out(Asked(type(asked).__name__.lower(), asked, None, ""))
    body = json.loads(answer.body)
    fate = "certainly did not happen" if body["definite"] else "may have happened, or happen yet"
    return [f"{node} answers #{token}: {answer.status} {body['code']}, {fate}"]


# --- liveness ------------------------------------------------------------------------------------------------------


def calm(scenario: Scenario, milliseconds: str) -> list[str]:
    """`run`, and there is no reason for an election: nobody may stand, and no leader lose its office."""
    cores = [node.core for node in scenario.cluster.nodes.values() if node.up]
    before = max(core.term for core in cores)
    run(scenario, milliseconds)
    after = max(core.term for core in cores)
    if after > before:
        scenario.judge.claim("no-disturbance", f"a leader was heard, and the term rose from {before} to {after}")
        return []
    return [f"term {before} goes on"]


def converge(scenario: Scenario, milliseconds: str) -> list[str]:
    """`run`, and by then all nodes that are up follow one leader and have all that it has committed."""
    run(scenario, milliseconds)
    cores = [node.core for node in scenario.cluster.nodes.values() if node.up]
    leaders = [core for core in cores if core.role == LEADER]
    states = {core.id: (core.leader, core.log.last_index, core.commit, core.applied) for core in cores}
    last = max(core.log.last_index for core in cores)
    if len(leaders) != 1 or any(state != (leaders[0].id, last, last, last) for state in states.values()):
        scenario.judge.claim("liveness", f"after {milliseconds} ms: leader, last, commit and applied are {states}")
        return []
    return [f"all follow {leaders[0].id} and have {last} entries"]


# --- what there is --------------------------------------------------------------------------------------------------


def show_logs(scenario: Scenario) -> list[str]:
    """Each node's log, as INDEX@TERM."""
    return [f"{node}: {show_log(node, scenario.cluster)}" for node in scenario.cluster.ids]


def show_status(scenario: Scenario) -> list[str]:
    lines = []
    for name, node in scenario.cluster.nodes.items():
        core = node.core
        facts = f"{core.role} term {core.term} vote {core.vote or '-'} leader {core.leader or '-'}"
        where = f"last {core.log.last_index} durable {core.durable} commit {core.commit} applied {core.applied}"
        lines.append(f"{name}: {facts} {where}" if node.up else f"{name}: down")
    return lines


def show_members(scenario: Scenario) -> list[str]:
    """The configuration that each node goes by."""
    lines = []
    for name, node in scenario.cluster.nodes.items():
        core = node.core
        at = f", by entry {core.configured_at}" if core.configured_at else ""
        shown = shown_members(core.configuration.voters, core.configuration.old, core.configuration.learners)
        lines.append(f"{name}: {shown}{at}" if node.up else f"{name}: down")
    return lines


def show_data(scenario: Scenario, key: str) -> list[str]:
    """What each node's state machine holds at a key."""
    return [
        f"{name}: {json.dumps(node.core.state.data.get(key), default=list)}"
        for name, node in scenario.cluster.nodes.items()
    ]


COMMANDS: dict[str, Callable[..., list[str] | None]] = {
    "cluster": make,
    "preset": preset,
    "join": join,
    "change": change,
    "members": show_members,
    "elect": elect,
    "tick": tick,
    "run": run,
    "wait": wait,
    "clock": clock,
    "lag": lag,
    "sync": sync,
    "snapshot": snapshot,
    "save": save,
    "crash": crash,
    "crash-in-sync": crash_in_sync,
    "cut-power": cut_power,
    "fail-sync": fail_sync,
    "rot": rot,
    "restart": restart,
    "wipe": wipe,
    "limits": own_limits,
    "calm": calm,
    "converge": converge,
    "hold": hold,
    "release": release,
    "deliver": deliver,
    "lose": lose,
    "double": double,
    "connection-lost": connection_lost,
    "settle": settle,
    "cut": cut,
    "isolate": isolate,
    "heal": heal,
    "network": show_network,
    "put": put,
    "append": append,
    "cas": cas,
    "delete": delete,
    "txn": txn,
    "batch": batch,
    "scan": scan,
    "register": register,
    "get": get,
    "get-stale": get_stale,
    "transfer": transfer,
    "expire": expire,
    "log": show_logs,
    "status": show_status,
    "data": show_data,
}


# --- how things are read and written -----------------------------------------------------------------------------------------


def number(word: str) -> int:
    if not word.isdigit():
        raise ScenarioError(f"{word!r} is no whole number")
    return int(word)


def decoded(word: str) -> Any:
    """A JSON value; `1200*"x"` is a long one."""
    count, star, part = word.partition("*")
    try:
        return json.loads(part) * number(count) if star and count.isdecimal() else json.loads(word)
    except ValueError:
        raise ScenarioError(f"{word!r} is not JSON") from None
