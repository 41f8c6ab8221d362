"""Runs scenario files: a line that starts with `> ` is a command, and the lines after it are the resulting output.

In the output, `3@1` is the entry at index 3 with term 1, `[4@2 put x]` is a list of entries, and `round +1` is the
first round since the sender started. `COMMANDS` lists all commands, and the signature of each function gives its
arguments. The `cluster` command creates the nodes n1, n2, and so on.
"""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Callable, Iterable
from dataclasses import asdict
from typing import Any

import msgspec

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
from tests.support.raftnode.disk_cluster import DiskCluster
from tests.support.raftnode.invariant_monitor import InvariantMonitor
from tests.support.raftnode.memory_cluster import MILLISECOND, Packet
from tests.support.raftnode.scenario_format import (
    format_log,
    format_members,
    format_note,
    format_outcome,
    format_packet,
)

NODE_ARGUMENTS = {"node", "peer", "nodes"}  # Command parameters that must name a node of the cluster.


class ScenarioError(Exception):
    """A scenario has an unknown command, or a command with invalid arguments."""


def run_scenario(text: str, build: Build = CURRENT) -> str:
    """Returns the scenario with the current output after each command.

    For a buggy build, the output also contains the violations, and the commands that have become impossible.
    """
    lines: list[str] = []
    scenario = Scenario(build)
    for line_number, line in enumerate(text.splitlines(), 1):
        if line.startswith(">"):
            try:
                lines += [line, *scenario.execute(line[1:].split())]
            except ScenarioError as error:
                if build is CURRENT:
                    raise ScenarioError(f"line {line_number}, {line!r}: {error}") from None
                lines.append(f"not possible here: {error}")
            lines += scenario.drain_output()
        elif line.startswith("# ") or not line:
            lines.append(line)
    return "\n".join(lines) + "\n"


class Scenario:
    """A cluster that is driven by commands. All invariants are checked after every step."""

    def __init__(self, build: Build = CURRENT) -> None:
        self.build = build
        self.monitor = InvariantMonitor(strict=build is CURRENT)
        self.cluster = DiskCluster([], Limits(), build, self.monitor)
        self.requests: dict[int, Query | Command | Change | Transfer] = {}
        self.held: list[Packet] = []
        self.printed_notes = self.printed_replies = self.printed_violations = self.printed_stops = 0

    def execute(self, argv: list[str]) -> list[str]:
        """Runs one command, and returns its output lines."""
        if not argv or argv[0] not in COMMANDS:
            raise ScenarioError(f"there is no such command; known are {', '.join(COMMANDS)}")
        function = COMMANDS[argv[0]]
        self._check_arguments(inspect.signature(function), argv[1:])
        return [*(function(self, *argv[1:]) or ()), *self.drain_output()]

    def _check_arguments(self, signature: inspect.Signature, arguments: list[str]) -> None:
        try:
            bound = signature.bind(self, *arguments).arguments
        except TypeError:
            expected = ", ".join(name for name in list(signature.parameters)[1:])
            raise ScenarioError(f"the arguments are: {expected or 'none'}") from None
        for name in NODE_ARGUMENTS & bound.keys():
            nodes = bound[name]
            if isinstance(nodes, str):
                nodes = [nodes]
            for node in nodes:
                if node not in self.cluster.ids:
                    raise ScenarioError(f"there is no node {node!r}; there are {', '.join(self.cluster.ids) or 'none'}")

    def drain_output(self) -> list[str]:
        """Returns the lines for the events, replies and violations since the last call."""
        cluster = self.cluster
        lines = []
        for node, note in cluster.notes[self.printed_notes :]:
            line = format_note(node, note)
            if line is not None:
                lines.append(line)
        for node, reply in cluster.reply_log[self.printed_replies :]:
            lines.append(f"{node} answers #{reply.token}: {format_outcome(reply.outcome)}")
        lines += [f"broken: {violation}" for violation in self.monitor.violations[self.printed_violations :]]
        lines += self.monitor.stop_messages[self.printed_stops :]
        self.printed_notes = len(cluster.notes)
        self.printed_replies = len(cluster.reply_log)
        self.printed_violations = len(self.monitor.violations)
        self.printed_stops = len(self.monitor.stop_messages)
        return lines


# --- the cluster ------------------------------------------------------------------------------------------------------


def create_cluster(scenario: Scenario, count: str, *limits: str) -> None:
    """`cluster 3 window=1` creates three nodes, and overrides the given limits."""
    chosen = _parse_limits(Limits(), limits)
    scenario.monitor = InvariantMonitor(strict=scenario.build is CURRENT)
    names = [f"n{number}" for number in range(1, parse_number(count) + 1)]
    scenario.cluster = DiskCluster(names, chosen, scenario.build, scenario.monitor)
    scenario.printed_notes = scenario.printed_replies = scenario.printed_violations = scenario.printed_stops = 0
    for node in scenario.cluster.ids:
        scenario.cluster.step(node, Ticked())


def restart_with_limits(scenario: Scenario, node: str, *limits: str) -> None:
    """`limits n2 sessions=1` restarts a node with limits that differ from the cluster's."""
    scenario.cluster.node_limits[node] = _parse_limits(scenario.cluster.limits, limits)
    scenario.cluster.restart(node)


def _parse_limits(defaults: Limits, overrides: Iterable[str]) -> Limits:
    try:
        values = dict(limit.split("=") for limit in overrides)
        return msgspec.convert({**msgspec.structs.asdict(defaults), **values}, Limits, strict=False)
    except (ValueError, msgspec.ValidationError) as error:
        raise ScenarioError(f"limits are NAME=VALUE: {error}") from None


def preset(scenario: Scenario, node: str, terms: str, term: str, vote: str = "") -> None:
    """`preset n1 1,1,4 6` sets a node's log (the terms of its entries, or `-` for none), its term and its vote."""
    numbers = [parse_number(text) for text in terms.split(",") if text != "-"]
    scenario.cluster.preset(node, numbers, HardState(parse_number(term), vote))
    scenario.cluster.step(node, Ticked())


def join(scenario: Scenario, name: str) -> None:
    """Creates a node with an empty data directory, which waits to be added to the cluster."""
    scenario.cluster.join(name)
    scenario.cluster.step(name, Ticked())


def elect(scenario: Scenario, node: str) -> list[str]:
    """Ticks a node until all nodes know it as the leader. Use `tick` and `deliver` to see the individual steps."""
    scenario.cluster.elect(node)
    return [line for line in scenario.drain_output() if " leads " in line or line.startswith("broken: ")]


# --- time, disks, crashes ---------------------------------------------------------------------------------------------


def tick(scenario: Scenario, node: str) -> None:
    """Advances the time to the node's deadline, and ticks only that node."""
    _require_up(scenario, node)
    scenario.cluster.tick(node)


def run(scenario: Scenario, milliseconds: str) -> None:
    """Lets time pass for all nodes: each one is ticked at its deadlines, and all messages arrive immediately."""
    cluster = scenario.cluster
    until = cluster.now + parse_number(milliseconds) * MILLISECOND
    cluster.deliver_all()
    for _ in range(10_000):
        up = [node for node in cluster.ids if cluster.nodes[node].up]
        due, first = min(
            (cluster.nodes[node].clock.to_cluster_time(cluster.nodes[node].core.deadline), node) for node in up
        )
        if due > until:
            break
        cluster.tick(first)
        cluster.deliver_all()
    else:
        raise AssertionError("a deadline that passes and comes again at once: time stands still")
    cluster.now = until


def wait(scenario: Scenario, milliseconds: str) -> None:
    """Advances the time without ticking any node."""
    scenario.cluster.now += parse_number(milliseconds) * MILLISECOND


def snapshot(scenario: Scenario, node: str) -> None:
    """Requests a snapshot. It is durable at once, except on a lagging node, which needs `save`."""
    _require_up(scenario, node)
    scenario.cluster.step(node, SnapshotWanted())


def save(scenario: Scenario, node: str) -> None:
    """Completes the snapshot that a lagging node is writing, but none of its other writes."""
    _require_up(scenario, node)
    if not scenario.cluster.nodes[node].snapshot_writes:
        raise ScenarioError(f"{node} writes no snapshot")
    scenario.cluster.save(node)


def set_clock_rate(scenario: Scenario, node: str, per_mille: str) -> None:
    """Sets the rate of the node's clock, in thousandths of the cluster's rate."""
    scenario.cluster.nodes[node].clock.set_rate(parse_number(per_mille) * 1_000, scenario.cluster.now)


def delay_syncs(scenario: Scenario, node: str) -> None:
    """Makes the node lag: from now on, its writes become durable only through `sync`."""
    scenario.cluster.lagging.add(node)


def sync(scenario: Scenario, node: str) -> None:
    """Makes the node's pending writes durable."""
    _require_up(scenario, node)
    if not scenario.cluster.nodes[node].writing:
        raise ScenarioError(f"{node} has nothing to sync")
    scenario.cluster.sync(node)


def crash(scenario: Scenario, node: str) -> None:
    """Kills a node, like kill -9. Writes that it has not started are lost, and the others survive."""
    _require_up(scenario, node)
    scenario.cluster.crash(node)


def crash_in_sync(scenario: Scenario, node: str) -> None:
    """Kills a node after it has written all pending data to the page cache, but before the fsync completes."""
    _require_up(scenario, node)
    scenario.cluster.crash_in_sync(node)


def cut_power(scenario: Scenario, node: str, seed: str = "0") -> list[str]:
    """Like `crash-in-sync`, but the machine also loses power. The seed decides which unsynced writes survive."""
    damage = asdict(scenario.cluster.cut_power(node, parse_number(seed)))
    summary = ", ".join(f"{count} {kind}" for kind, count in damage.items() if count)
    return [f"writes not synced: {summary or 'none'}"]


def fail_sync(scenario: Scenario, node: str) -> None:
    """Makes the node's next fsync fail."""
    scenario.cluster.disks[node].files.next_sync_fails = True


def flip_bit(scenario: Scenario, node: str) -> list[str]:
    """Flips a bit on the node's disk, in a record that is not the last one."""
    return [f"a bit flips in byte {scenario.cluster.flip_bit(node)}"]


def wipe(scenario: Scenario, node: str) -> None:
    """Restarts the node under its old name with an empty data directory, which has a new incarnation."""
    scenario.cluster.wipe(node)
    scenario.cluster.step(node, Ticked())


def restart(scenario: Scenario, node: str) -> list[str]:
    """Restarts a node. It is a violation if the node does not start, unless its disk was corrupted on purpose."""
    if scenario.cluster.nodes[node].up:
        raise ScenarioError(f"{node} is up: crash it first")
    try:
        scenario.cluster.restart(node)
    except StorageError as error:
        if not scenario.cluster.disks[node].is_corrupted:
            scenario.monitor.report_violation(
                "starts-again", f"{node} does not start, and its disk did what any may at a power cut"
            )
        return [f"{node} does not start: {error}"]
    return []


def _require_up(scenario: Scenario, node: str) -> None:
    if not scenario.cluster.nodes[node].up:
        raise ScenarioError(f"{node} is down")


# --- the network ------------------------------------------------------------------------------------------------------


def deliver(scenario: Scenario, node: str = "", peer: str = "") -> list[str]:
    """Delivers the packets now in flight, but not their replies. `node` and `peer` select sender and receiver."""
    lines = []
    for packet in _take_packets(scenario, node, peer):
        if scenario.cluster.nodes[packet.to].up:
            lines.append(format_packet(packet))
        else:
            lines.append(format_packet(packet) + " (nobody is there)")
        scenario.cluster.deliver(packet)
        lines += ["  " + line for line in scenario.drain_output()]
    return lines


def drop_packets(scenario: Scenario, node: str, peer: str = "") -> list[str]:
    """Drops the packets in flight from a node, either to `peer` or to all nodes."""
    return [f"lost: {format_packet(packet)}" for packet in _take_packets(scenario, node, peer)]


def _take_packets(scenario: Scenario, node: str, peer: str) -> list[Packet]:
    """Removes and returns the packets from `node` to `peer`. An empty name matches any node."""
    matching = []
    remaining = []
    for packet in scenario.cluster.network:
        if node in {"", packet.source} and peer in {"", packet.to}:
            matching.append(packet)
        else:
            remaining.append(packet)
    if not matching:
        raise ScenarioError("nothing is under way there")
    scenario.cluster.network = remaining
    return matching


def hold_packets(scenario: Scenario, node: str, peer: str, count: str = "") -> list[str]:
    """Delays the packets in flight from a node to a peer, or only the first `count`, until `release`."""
    packets = _take_packets(scenario, node, peer)
    delayed = packets
    if count:
        delayed = packets[: parse_number(count)]
    scenario.cluster.network += packets[len(delayed) :]
    scenario.held += delayed
    return [f"late: {format_packet(packet)}" for packet in delayed]


def release_packets(scenario: Scenario, node: str, peer: str) -> None:
    """Puts the delayed packets from a node to a peer back in flight, after all other packets."""
    delayed = [packet for packet in scenario.held if (packet.source, packet.to) == (node, peer)]
    if not delayed:
        raise ScenarioError("nothing is held there")
    scenario.held = [packet for packet in scenario.held if packet not in delayed]
    scenario.cluster.network += delayed


def duplicate(scenario: Scenario, node: str, peer: str) -> None:
    """`double n1 n2` duplicates the packets in flight from n1 to n2."""
    network = scenario.cluster.network
    network += [packet for packet in network if (packet.source, packet.to) == (node, peer)]


def break_connection(scenario: Scenario, node: str, peer: str) -> None:
    """Reports to the node that its connection to a peer has broken."""
    _require_up(scenario, node)
    scenario.cluster.step(node, ConnectionLost(peer))


def deliver_all(scenario: Scenario) -> None:
    """Delivers all packets, including the resulting ones, until none is in flight."""
    scenario.cluster.deliver_all()


def cut(scenario: Scenario, node: str, peer: str) -> None:
    """Blocks one direction of a link."""
    scenario.cluster.cut(node, peer)


def isolate(scenario: Scenario, *nodes: str) -> None:
    """Partitions these nodes from all others, in both directions."""
    scenario.cluster.isolate(*nodes)


def heal(scenario: Scenario) -> None:
    scenario.cluster.heal()


def show_network(scenario: Scenario) -> list[str]:
    """Lists the packets in flight."""
    return [format_packet(packet) for packet in scenario.cluster.network] or ["nothing"]


# --- clients ----------------------------------------------------------------------------------------------------------


def put(scenario: Scenario, node: str, key: str, value: str, identity: str = "") -> list[str]:
    return _submit(scenario, node, Put(key, parse_value(value)), identity)


def append(scenario: Scenario, node: str, key: str, element: str, identity: str = "") -> list[str]:
    return _submit(scenario, node, Append(key, parse_value(element)), identity)


def cas(scenario: Scenario, node: str, key: str, expect: str, value: str, identity: str = "") -> list[str]:
    return _submit(scenario, node, Cas(key, parse_value(expect), parse_value(value)), identity)


def delete(scenario: Scenario, node: str, key: str, identity: str = "") -> list[str]:
    return _submit(scenario, node, Delete(key), identity)


def txn(scenario: Scenario, node: str, compares: str, then: str, otherwise: str = "-", identity: str = "") -> list[str]:
    """`txn n1 a=1,b?exists a:=2,c+=1,d? e!` gives the conditions, then both branches. `-` is an empty list."""
    conditions = tuple(_parse_condition(text) for text in _split_list(compares))
    command = Txn(conditions, _parse_operations(then), _parse_operations(otherwise))
    return _submit(scenario, node, command, identity)


def batch(scenario: Scenario, node: str, operations: str, identity: str = "") -> list[str]:
    """`batch n1 a:=2,c+=1,d?,e!` submits a put, an append, a get and a delete."""
    return _submit(scenario, node, Batch(_parse_operations(operations)), identity)


def _split_list(text: str) -> list[str]:
    if text == "-":
        return []
    return text.split(",")


def _parse_operations(text: str) -> tuple[Operation, ...]:
    return tuple(_parse_operation(item) for item in _split_list(text))


def _parse_condition(text: str) -> Compare:
    parsed = re.fullmatch(r"(\w+)(\?|[!<>]?=|[<>])(.+)", text)
    if parsed is None:
        raise ScenarioError(f"{text!r} is no condition, such as a=1, a>=1, a?exists")
    key, operator, value = parsed.groups()
    if operator == "?":
        return Compare(key, value)
    return Compare(key, operator, parse_value(value))


def _parse_operation(text: str) -> Operation:
    parsed = re.fullmatch(r"(\w+)(\?|!|:=(.+)|\+=(.+))", text)
    if parsed is None:
        raise ScenarioError(f"{text!r} is no operation, such as a:=1, a+=1, a?, a!")
    key, operator, value, element = parsed.groups()
    if value is not None:
        return Put(key, parse_value(value))
    if element is not None:
        return Append(key, parse_value(element))
    if operator == "?":
        return Get(key)
    return Delete(key)


def scan(scenario: Scenario, node: str, prefix: str, limit: str, after: str = "") -> list[str]:
    """Scans up to `limit` keys with this prefix (`-` for all keys), starting after the key `after`."""
    if prefix == "-":
        prefix = ""
    return _submit(scenario, node, Scan(prefix, after, parse_number(limit)), "")


def register(scenario: Scenario, node: str) -> list[str]:
    return _submit(scenario, node, Register(), "")


def get(scenario: Scenario, node: str, key: str) -> list[str]:
    return _submit(scenario, node, Read(key), "")


def get_stale(scenario: Scenario, node: str, key: str) -> list[str]:
    return _submit(scenario, node, Read(key, stale=True), "")


def transfer(scenario: Scenario, node: str, target: str = "") -> list[str]:
    """Requests a leadership transfer, optionally to a specific node."""
    return _submit(scenario, node, Transfer(target), "")


def change(scenario: Scenario, node: str, *members: str) -> list[str]:
    """`change n1 +n4 ~n5 -n2` asks n1 to make n4 a voter and n5 a learner, and to remove n2."""
    voters = tuple(Member(member[1:]) for member in members if member.startswith("+"))
    learners = tuple(Member(member[1:]) for member in members if member.startswith("~"))
    removed = tuple(member[1:] for member in members if member.startswith("-"))
    return _submit(scenario, node, Change(voters, learners, removed), "")


def _submit(scenario: Scenario, node: str, payload: Query | Command | Change | Transfer, identity: str) -> list[str]:
    """Submits a request. `identity` is empty, or a session and a sequence number such as `s1:3`."""
    _require_up(scenario, node)
    if identity:
        session, _, sequence = identity.partition(":")
        token = scenario.cluster.submit(node, payload, Identity(session, parse_number(sequence)))
    else:
        token = scenario.cluster.submit(node, payload)
    scenario.requests[token] = payload
    return [f"request #{token}"]


def expire_request(scenario: Scenario, node: str, token: str) -> list[str]:
    """Lets a request time out at its node, and shows the response that the client gets."""
    payload = scenario.requests.get(parse_number(token))
    if payload is None or parse_number(token) in scenario.cluster.replies:
        raise ScenarioError(f"nobody waits for #{token}")
    scenario.cluster.step(node, Forgotten((parse_number(token),)))
    response = scenario.build.answers.timed_out(Asked(type(payload).__name__.lower(), payload, None, ""))
    body = json.loads(response.body)
    outcome = "may have happened, or happen yet"
    if body["definite"]:
        outcome = "certainly did not happen"
    return [f"{node} answers #{token}: {response.status} {body['code']}, {outcome}"]


# --- liveness ---------------------------------------------------------------------------------------------------------


def expect_no_election(scenario: Scenario, milliseconds: str) -> list[str]:
    """Like `run`, but reports a violation if the term increases."""
    cores = [node.core for node in scenario.cluster.nodes.values() if node.up]
    before = max(core.term for core in cores)
    run(scenario, milliseconds)
    after = max(core.term for core in cores)
    if after > before:
        scenario.monitor.report_violation(
            "no-disturbance", f"a leader was heard, and the term rose from {before} to {after}"
        )
        return []
    return [f"term {before} goes on"]


def expect_convergence(scenario: Scenario, milliseconds: str) -> list[str]:
    """Like `run`, but reports a violation unless all running nodes then follow one leader and applied its log."""
    run(scenario, milliseconds)
    cores = [node.core for node in scenario.cluster.nodes.values() if node.up]
    leaders = [core for core in cores if core.role == LEADER]
    states = {core.id: (core.leader, core.log.last_index, core.commit, core.applied) for core in cores}
    last = max(core.log.last_index for core in cores)
    if len(leaders) != 1 or any(state != (leaders[0].id, last, last, last) for state in states.values()):
        scenario.monitor.report_violation(
            "liveness", f"after {milliseconds} ms: leader, last, commit and applied are {states}"
        )
        return []
    return [f"all follow {leaders[0].id} and have {last} entries"]


# --- inspecting the cluster -------------------------------------------------------------------------------------------


def show_logs(scenario: Scenario) -> list[str]:
    """Shows each node's log as INDEX@TERM."""
    return [f"{node}: {format_log(node, scenario.cluster)}" for node in scenario.cluster.ids]


def show_status(scenario: Scenario) -> list[str]:
    lines = []
    for name, node in scenario.cluster.nodes.items():
        core = node.core
        election = f"{core.role} term {core.term} vote {core.vote or '-'} leader {core.leader or '-'}"
        indexes = f"last {core.log.last_index} durable {core.durable} commit {core.commit} applied {core.applied}"
        if node.up:
            lines.append(f"{name}: {election} {indexes}")
        else:
            lines.append(f"{name}: down")
    return lines


def show_members(scenario: Scenario) -> list[str]:
    """Shows each node's active configuration."""
    lines = []
    for name, node in scenario.cluster.nodes.items():
        configuration = node.core.configuration
        members = format_members(configuration.voters, configuration.old, configuration.learners)
        if not node.up:
            lines.append(f"{name}: down")
        elif node.core.configured_at:
            lines.append(f"{name}: {members}, by entry {node.core.configured_at}")
        else:
            lines.append(f"{name}: {members}")
    return lines


def show_data(scenario: Scenario, key: str) -> list[str]:
    """Shows the value of a key in each node's state machine."""
    return [
        f"{name}: {json.dumps(node.core.state.data.get(key), default=list)}"
        for name, node in scenario.cluster.nodes.items()
    ]


COMMANDS: dict[str, Callable[..., list[str] | None]] = {
    "cluster": create_cluster,
    "preset": preset,
    "join": join,
    "change": change,
    "members": show_members,
    "elect": elect,
    "tick": tick,
    "run": run,
    "wait": wait,
    "clock": set_clock_rate,
    "lag": delay_syncs,
    "sync": sync,
    "snapshot": snapshot,
    "save": save,
    "crash": crash,
    "crash-in-sync": crash_in_sync,
    "cut-power": cut_power,
    "fail-sync": fail_sync,
    "rot": flip_bit,
    "restart": restart,
    "wipe": wipe,
    "limits": restart_with_limits,
    "calm": expect_no_election,
    "converge": expect_convergence,
    "hold": hold_packets,
    "release": release_packets,
    "deliver": deliver,
    "lose": drop_packets,
    "double": duplicate,
    "connection-lost": break_connection,
    "settle": deliver_all,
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
    "expire": expire_request,
    "log": show_logs,
    "status": show_status,
    "data": show_data,
}


# --- parsing arguments ------------------------------------------------------------------------------------------------


def parse_number(text: str) -> int:
    if not text.isdigit():
        raise ScenarioError(f"{text!r} is no whole number")
    return int(text)


def parse_value(text: str) -> Any:
    """Parses a JSON value. `1200*"x"` repeats a string, to make a long value."""
    count, star, part = text.partition("*")
    try:
        if star and count.isdecimal():
            return json.loads(part) * parse_number(count)
        return json.loads(text)
    except ValueError:
        raise ScenarioError(f"{text!r} is not JSON") from None
