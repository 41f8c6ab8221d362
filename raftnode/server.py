"""The driver of a real node: feeds sockets, disk and timers into the core and performs its effects.

Everything that one turn of the loop brought goes into the core at once. What comes out leaves under one rule: a Send or a
Reply leaves when everything up to its `after` is durable. An `if` about Raft in this file is a mistake. Connections of
clients and peers live in `connections.py` and `peers.py`, the thread that syncs in `disk.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import hashlib
import importlib
import importlib.util
import os
import secrets
import select
import signal
import ssl
import sys
import time
import traceback
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, assert_never

import msgspec

from .access import HANDSHAKE_TIMEOUT_SECONDS, TlsFiles, load_tls_contexts
from .answers import Asked, HttpAnswer, answer_for, readiness_response, success_response
from .bodies import SnapshotBegun
from .build import Build
from .core import OverruledError, recover, step
from .event_file import EventFile
from .failpoints import Failpoints
from .files import LocalFiles
from .http_api import LocalRequest
from .http_connections import ClientConnection, ConnectionTable, NodeHandlers, encode_common_headers, listen_for_clients
from .introspection import (
    DiskState,
    NodeStateView,
    collect_core_metrics,
    get_health,
    get_log_page,
    get_members,
    get_readiness,
    get_status,
)
from .messages import (
    Arrived,
    Configuration,
    ConnectionLost,
    Effect,
    Event,
    Forgotten,
    InstallSnapshot,
    KeepSnapshot,
    Message,
    Note,
    Outcome,
    Persist,
    Persisted,
    Reply,
    Request,
    SaveSnapshot,
    Send,
    SnapshotReady,
    SnapshotSpoilt,
    SnapshotWanted,
    Ticked,
    Transfer,
)
from .metrics import Metrics, MetricSample, render_metrics, samples_by_label
from .openapi import render_openapi_document
from .peers import Accepted, PeerContext, Peers
from .process_resources import connection_limit, process_samples
from .readiness_probe import ReadinessProbe
from .replica import LEADER, Core
from .routes import METRICS_MEDIA
from .storage import DamagedError, ForeignError, Recovered, WriteAheadLog, keep_as_it_is, open_log
from .storage_threads import LogWriterThread, SnapshotWriterThread
from .trace import RequestTrace, add_trace_to_body, record_step

STANDARD_ERROR = 2
EXIT_OK = 0
EXIT_USAGE = 2
EXIT_ADDRESS = 4  # a port that cannot be had
EXIT_DISK = 5
EXIT_ASSERTION = 70
SLOW_DISK_NANOSECONDS = 1_000_000_000
SWEEP_SECONDS = 1.0
LINGER_SECONDS = 0.2  # between a handover and an orderly stop: for clients whose entries the next leader commits
STOP_SECONDS = 2.0  # for the disk to take what is queued
TELL_SECONDS = 1.0  # for which a node whose disk has failed still says so, and does nothing else


@dataclass(frozen=True, slots=True)
class Settings:
    """What the command line says about one node."""

    id: str
    data: str
    client: tuple[str, int]  # where clients connect
    peer: tuple[str, int]  # where peers connect
    members: tuple[str, ...]  # that a new cluster begins with; none: this node is to join one
    peers: Mapping[str, tuple[str, int]]  # the others' addresses, perhaps those of a proxy
    clients: Mapping[str, str]  # node id to the URL that a redirect names
    cluster: str
    seed: int
    certificates: TlsFiles | None = None  # None: no TLS
    token: bytes = b""  # that clients must bring; b"": none
    events: str = ""  # the file that gets the protocol's events; "": none
    points: bool = False  # whether it may be set off at points of its work (`points.py`)


def draw_timeout(settings: Settings, build: Build, starts: int, term: int, attempt: int) -> int:
    """An election timeout in nanoseconds: random, but the same for the same seed, node, start, term and attempt."""
    text = f"{settings.seed}/{settings.id}/{starts}/{term}/{attempt}"
    number = int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big")
    low, high = build.limits.election_min, build.limits.election_max
    return low + number % (high - low + 1)


@dataclass(slots=True)
class RunningNode:
    """A running node. Fields change in the loop's thread only."""

    settings: Settings
    build: Build
    core: Core
    loop: asyncio.AbstractEventLoop
    events: EventFile
    metrics: Metrics
    disk: LogWriterThread
    snapshots: SnapshotWriterThread
    log: WriteAheadLog
    table: ConnectionTable
    fuses: Failpoints
    ended: asyncio.Future[None]  # done once the node is to stop
    peers: Peers = field(init=False)  # from `listen` on
    pulse: ReadinessProbe = field(init=False)  # the same
    clients: Mapping[str, str] = field(default_factory=dict)  # node id to the URL that a redirect names
    exit_code: int | None = None  # set once the node is stopping
    disk_error: str = ""

    # What came since the last turn.
    messages: list[Message] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    forgotten: list[int] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    saved: list[SnapshotReady | SnapshotSpoilt | SnapshotWanted] = field(default_factory=list)  # what came of snapshots
    durable: int = 0  # what the disk thread has reported

    # What is under way.
    persists: list[Persist] = field(default_factory=list)  # of this turn, for the disk thread
    persisted: int = 0  # what the core knows to be durable; invariant: persisted <= durable
    held: dict[int, list[Send | Reply]] = field(default_factory=dict)  # by `after`; invariant: every key > persisted
    waiting: dict[int, ClientConnection | ReadinessProbe] = field(default_factory=dict)  # by token
    lives: dict[int, RequestTrace] = field(default_factory=dict)  # by token, of those of them that want a trace
    timeouts: deque[tuple[int, int]] = field(default_factory=deque)  # (nanoseconds, token), earliest first
    last_token: int = 0
    farewell: int = 0  # the token of the handover that an orderly stop waits for; 0: none
    turn_due: bool = False  # a turn is scheduled
    timer: asyncio.TimerHandle | None = None
    timer_at: int = 0  # nanoseconds


def say(text: str) -> None:
    """A line for people. If it cannot be written now (a full disk, a pipe that nobody reads), the node goes on without it."""
    with contextlib.suppress(OSError):
        if select.select([], [STANDARD_ERROR], [], 0)[1]:
            print(text, file=sys.stderr, flush=True)


# --- what comes in ---------------------------------------------------------------------------------------------------------


def wake(node: RunningNode) -> None:
    """Something came: there will be a turn after everything else that this turn of the loop brings."""
    if not node.turn_due:
        node.turn_due = True
        node.loop.call_soon(run_turn, node)


def ask(node: RunningNode, asked: Asked, connection: ClientConnection | ReadinessProbe) -> int:
    """Takes a client's question in; the answer comes to the connection. Returns the token that names it."""
    if node.exit_code is not None:
        node.loop.call_soon(connection.abort)
    node.last_token = token = node.last_token + 1
    node.waiting[token] = connection
    node.timeouts.append((time.monotonic_ns() + node.build.limits.request_timeout, token))
    request = Request(token, asked.ask, asked.identity)
    node.requests.append(request)
    if asked.traced:
        node.lives[token] = RequestTrace(node.settings.id, request, time.monotonic_ns())
    wake(node)
    return token


def forget(node: RunningNode, token: int) -> None:
    """The client behind a token is gone."""
    if node.waiting.pop(token, None) is not None:
        node.lives.pop(token, None)
        node.forgotten.append(token)
        wake(node)


def receive(node: RunningNode, message: Message) -> None:
    node.messages.append(message)
    wake(node)


def peer_lost(node: RunningNode, peer: str) -> None:
    node.lost.append(peer)
    wake(node)


def became_durable(node: RunningNode, number: int) -> None:
    node.durable = number
    wake(node)


def snapshot_news(node: RunningNode, event: SnapshotReady | SnapshotSpoilt | SnapshotWanted) -> None:
    node.saved.append(event)
    wake(node)


def disk_failed(node: RunningNode, error: Exception) -> None:
    """A failed write or sync is final: nothing that rests on it may leave, and a second try could lie."""
    if isinstance(error, OSError):
        node.disk_error = str(error)
        stop(node, EXIT_DISK, f"the disk failed: {error}")
    else:
        crashed(node, error)


# --- one turn ----------------------------------------------------------------------------------------------------------------


def run_turn(node: RunningNode) -> None:
    """Tells the core everything that has come and performs what it asks for."""
    node.turn_due = False
    if node.exit_code is not None:
        return
    try:
        now = time.monotonic_ns()
        node.metrics.turns += 1
        expire(node, now)
        for event in take_events(node):
            tell(node, event, now)
        if now >= node.core.deadline:
            tell(node, Ticked(), now)
        # First what is told of this turn, then what it does: after a kill the events lack nothing that a disk has or a peer heard.
        node.events.write()
        for persist in node.persists:
            node.disk.put(persist)
        node.persists.clear()
        if node.core.peers is not node.peers.followed:
            follow_membership(node)
        node.peers.flush()
        set_timer(node, now)
    except OverruledError as error:
        with contextlib.suppress(OSError):
            keep_as_it_is(node.log.files, node.log.directory, str(error))
        stop(node, EXIT_ASSERTION, str(error))
    except Exception as error:  # noqa: BLE001 - whatever it is, the core may be half changed: the node must stop
        crashed(node, error)


def follow_membership(node: RunningNode) -> None:
    """Others belong to this node's company now, or have moved. What the log says of a node counts before the command line."""
    node.peers.follow(node.core.peers)
    told = {member.id: member.client for member in node.core.configuration.members if member.client}
    node.clients = {**node.settings.clients, **told}
    node.table.common = encode_common_headers(node.core.configured_at)


def tell(node: RunningNode, event: Event, now: int) -> None:
    """Tells the core of one event, and performs what it asks for."""
    effects = step(node.core, event, now)
    if node.lives:
        record_step(node.lives.values(), node.core, event, effects, time.monotonic_ns())
    perform(node, effects)


def take_events(node: RunningNode) -> list[Event]:
    """What has come since the last turn. First what is durable now, last who is gone: they may just have asked."""
    events: list[Event] = []
    if node.durable > node.persisted:
        node.persisted = node.durable
        release(node)
        events.append(Persisted(node.persisted))
    events.extend(ConnectionLost(peer) for peer in node.lost)
    events.extend(node.saved)
    if node.messages or node.requests:
        events.append(Arrived(tuple(node.messages), tuple(node.requests)))
    if node.forgotten:
        events.append(Forgotten(tuple(node.forgotten)))
    node.messages, node.requests, node.forgotten, node.lost, node.saved = [], [], [], [], []
    node.metrics.steps += len(events)
    return events


def expire(node: RunningNode, now: int) -> None:
    """Answers the questions that have waited too long; the core is told that nobody waits any more."""
    timeouts = node.timeouts
    while timeouts and timeouts[0][0] <= now:
        _, token = timeouts.popleft()
        connection = node.waiting.pop(token, None)
        asked = connection.get_pending_request() if connection is not None else None
        if connection is not None and asked is not None:
            node.forgotten.append(token)
            connection.send_response(traced(node, token, node.build.answers.timed_out(asked)))


def perform(node: RunningNode, effects: list[Effect]) -> None:
    """Carries out effects in order."""
    for effect in effects:
        match effect:
            case Send() | Reply():
                if effect.after <= node.persisted:
                    leave(node, effect)
                else:
                    node.held.setdefault(effect.after, []).append(effect)
            case Persist():
                node.persists.append(effect)
            case SaveSnapshot() | KeepSnapshot():
                node.snapshots.put(effect)
            case Note():
                node.metrics.events[effect.kind] += 1
                if "advice" in effect.fields:
                    say(f"{node.settings.id}: {effect.fields['advice']}")
                node.events.add(effect.kind, effect.fields)
            case _:
                assert_never(effect)


def release(node: RunningNode) -> None:
    """Lets go what waited for the disk."""
    for number in sorted(number for number in node.held if number <= node.persisted):
        for effect in node.held.pop(number):
            leave(node, effect)


def leave(node: RunningNode, effect: Send | Reply) -> None:
    if isinstance(effect, Send):
        message = effect.message
        if isinstance(message, InstallSnapshot):
            try:
                with_data = node.log.snapshots.filled(message)
            except (DamagedError, OSError) as error:
                stop(node, EXIT_DISK, str(error))
                return
            if with_data is None:
                return  # there is a newer one: the core will hear of it
            message = with_data
        node.peers.send(effect.to, message)
    else:
        reply(node, effect.token, effect.outcome)


def reply(node: RunningNode, token: int, outcome: Outcome) -> None:
    if token == node.farewell and token:
        linger(node, time.monotonic() + LINGER_SECONDS)
        return
    connection = node.waiting.pop(token, None)
    asked = connection.get_pending_request() if connection is not None else None
    if connection is not None and asked is not None:
        answer = answer_for(node.build.answers, asked, outcome, node.clients)
        connection.send_response(traced(node, token, answer) if node.lives else answer)


def traced(node: RunningNode, token: int, answer: HttpAnswer) -> HttpAnswer:
    """The answer, with the life of the request behind it if its client asked for that."""
    life = node.lives.pop(token, None)
    if life is None:
        return answer
    steps = life.finish(answer.status, time.monotonic_ns())
    return msgspec.structs.replace(answer, body=add_trace_to_body(answer.body, steps))


def set_timer(node: RunningNode, now: int) -> None:
    """One timer for the core's deadline and the first timeout; a later one is left to fire and set anew."""
    due = node.core.deadline
    if node.timeouts and node.timeouts[0][0] < due:
        due = node.timeouts[0][0]
    if node.timer is not None:
        if node.timer_at <= due:
            return
        node.timer.cancel()
    node.timer_at = due
    # The loop's clock counts in milliseconds: never come too early by a fraction of one.
    node.timer = node.loop.call_later(max(due - now, 0) / 1e9 + 0.0005, ring, node)


def ring(node: RunningNode) -> None:
    node.timer = None
    if not node.turn_due:
        run_turn(node)


# --- pages -------------------------------------------------------------------------------------------------------------------


def page(node: RunningNode, which: LocalRequest) -> HttpAnswer:
    """What the node says about itself."""
    now, confirmed_at = time.monotonic_ns(), node.pulse.confirmed_at_ns
    view = NodeStateView(
        node.core, now, node.build.name, os.getpid(), disk_state(node), node.disk_error, now - confirmed_at
    )
    match which.name:
        case "status":
            return success_response(get_status(view))
        case "health":
            return success_response(get_health(view))
        case "members":
            return success_response(get_members(node.core, node.clients))
        case "ready":
            return readiness_response(get_readiness(view))
        case "log":
            return success_response(get_log_page(node.core, which.first, which.limit))
        case "metrics":
            samples = [*collect_core_metrics(node.core), *gauges(node), *process_samples()]
            return HttpAnswer(200, render_metrics(node.metrics, samples), (), METRICS_MEDIA)
        case "snapshot":
            snapshot_news(node, SnapshotWanted())
            return HttpAnswer(202, msgspec.json.encode(SnapshotBegun(node.core.applied)))
        case "points" | "point":
            return node.fuses.answer(which.order)
        case _:
            return HttpAnswer(200, render_openapi_document())


def disk_state(node: RunningNode) -> DiskState:
    """ok, slow (a sync has been under way for long), or failed (the node is about to stop)."""
    if node.disk_error:
        return "failed"
    since = node.disk.busy_since
    return "slow" if since and time.monotonic_ns() - since > SLOW_DISK_NANOSECONDS else "ok"


def gauges(node: RunningNode) -> list[MetricSample]:
    """The metrics that are read off the shell."""
    files = node.log.snapshots
    connected = {peer.id: int(peer.connected) for peer in node.peers}
    waiting = {peer.id: peer.buffered_bytes for peer in node.peers}
    return [
        MetricSample(
            "build_info", "The node's id and build.", 1, (("id", node.settings.id), ("build", node.build.name))
        ),
        *samples_by_label("peer_connected", "Whether the peer is connected.", "peer", connected),
        *samples_by_label("peer_buffered_bytes", "Bytes that wait to be sent to the peer.", "peer", waiting),
        MetricSample("requests_waiting", "Clients that wait for an answer.", len(node.waiting)),
        MetricSample("connections", "Open connections of clients.", len(node.table)),
        MetricSample("bodies_buffered_bytes", "Bodies of waiting and incomplete requests.", node.table.buffered_bytes),
        MetricSample("connections_evicted_total", "Clients' connections closed to make room.", node.table.evicted),
        MetricSample("event_lines_lost_total", "Event lines that nobody read.", node.events.lost),
        MetricSample("fsyncs_total", "Syncs of the log.", node.log.syncs),
        *node.disk.times.samples("fsync_seconds", "A write and sync of the log."),
        MetricSample("log_written_bytes_total", "Bytes appended to the log.", node.log.written),
        MetricSample("log_segments", "Files of the log.", len(node.log.segments)),
        MetricSample("snapshots_total", "Snapshots written.", files.count),
        MetricSample("snapshot_written_bytes_total", "Size of the snapshots written.", files.written),
        MetricSample("snapshot_seconds_total", "Time spent writing snapshots.", node.snapshots.seconds),
    ]


# --- a whole life ------------------------------------------------------------------------------------------------------------


def stop(node: RunningNode, code: int, why: str) -> None:
    """Ends the node; the first reason counts."""
    if node.exit_code is None:
        node.exit_code = code
        say(f"{node.settings.id}: stopping: {why}")
        node.events.add("stopping", {"code": code, "why": why})
        node.ended.set_result(None)


def leave_in_order(node: RunningNode, why: str) -> None:
    """Told to stop: a leader hands its office over first (thesis 3.10). Told again, it stops at once."""
    if node.core.role != LEADER or not node.core.peers or node.farewell:
        stop(node, EXIT_OK, why)
        return
    say(f"{node.settings.id}: {why}: handing the leadership over before stopping")
    node.last_token = node.farewell = node.last_token + 1
    node.requests.append(Request(node.farewell, Transfer()))
    wake(node)


def linger(node: RunningNode, until: float) -> None:
    """Stops once nobody waits here any more, or when the time (s, monotonic) has come."""
    if node.waiting and time.monotonic() < until:
        node.loop.call_later(0.002, linger, node, until)
    else:
        stop(node, EXIT_OK, "the leadership is handed over, or nobody takes it")


def crashed(node: RunningNode, error: BaseException) -> None:
    """A mistake of our own. The last line on standard error says so."""
    if node.exit_code is None:
        node.exit_code = EXIT_ASSERTION
        node.ended.set_result(None)
        say("".join(traceback.format_exception(error)))
        sentence = str(error) if isinstance(error, AssertionError) else repr(error)
        say(f"assertion failed: {sentence}".replace("\n", " "))


def on_loop_exception(node: RunningNode, context: dict[str, Any]) -> None:
    """An exception that left a callback: our assertions end the node, anything else costs one connection."""
    error = context.get("exception")
    if isinstance(error, AssertionError):
        crashed(node, error)
    elif not isinstance(error, ConnectionError):
        node.metrics.internal_errors += 1
        say(f"{node.settings.id}: {context.get('message')}: {error!r}")


def sweep(node: RunningNode) -> None:
    node.table.sweep(node.loop.time())
    node.table.common = encode_common_headers(node.core.configured_at)
    node.loop.call_later(SWEEP_SECONDS, sweep, node)


def count(node: RunningNode, route: str, code: int, seconds: float) -> None:
    node.metrics.requests[route, code] += 1
    node.metrics.times[route].add(seconds)


def make_node(
    settings: Settings, build: Build, events: EventFile, log: WriteAheadLog, recovered: Recovered
) -> RunningNode:
    """A node that has read its disk and does not listen yet."""
    loop = asyncio.get_running_loop()
    core = recover(
        id=settings.id,
        configuration=Configuration(settings.members),
        limits=build.limits,
        rules=build.rules,
        machine=build.machine,
        draw_timeout=partial(draw_timeout, settings, build, recovered.starts),
        hard_state=recovered.hard_state,
        entries=recovered.entries,
        life=recovered.starts,
        incarnation=recovered.incarnation,
        base=recovered.base,
        loaded=recovered.loaded,
        promised=recovered.patience,
    )

    def done(number: int) -> None:
        loop.call_soon_threadsafe(became_durable, node, number)

    def saved(event: SnapshotReady | SnapshotSpoilt) -> None:
        loop.call_soon_threadsafe(snapshot_news, node, event)

    def failed(error: Exception) -> None:
        loop.call_soon_threadsafe(disk_failed, node, error)

    fuses = Failpoints(allowed=settings.points)
    node = RunningNode(
        settings=settings,
        build=build,
        core=core,
        loop=loop,
        events=events,
        metrics=Metrics(),
        disk=LogWriterThread(log, done, failed, fuses.passes),
        snapshots=SnapshotWriterThread(log.snapshots, build.limits.snapshot_part, saved, failed, fuses.passes),
        log=log,
        table=ConnectionTable(connection_limit()),
        fuses=fuses,
        ended=loop.create_future(),
    )
    return node


def _secured(context: ssl.SSLContext | None) -> dict[str, Any]:
    """What a server needs to be told of TLS."""
    return {"ssl": context, "ssl_handshake_timeout": HANDSHAKE_TIMEOUT_SECONDS} if context is not None else {}


async def listen(node: RunningNode) -> tuple[list[asyncio.Server], asyncio.Server]:
    """Opens both ports, the clients' and the peers'; the first event line names them. Raises OSError if one cannot be had."""
    settings = node.settings
    secured = load_tls_contexts(settings.certificates) if settings.certificates is not None else None
    door = NodeHandlers(
        submit_request=partial(ask, node),
        cancel_request=partial(forget, node),
        serve_local_request=partial(page, node),
        auth_token=settings.token,
        record_response=partial(count, node),
    )
    company = PeerContext(
        id=settings.id,
        cluster=settings.cluster,
        port=settings.peer[1],
        metrics=node.metrics,
        receive=partial(receive, node),
        lost=partial(peer_lost, node),
        say=say,
        configuration=lambda: node.core.configuration,
        security=secured.dialling if secured is not None else None,
    )
    node.peers = Peers(company, settings.peers)
    node.pulse = ReadinessProbe(partial(ask, node))
    loop = node.loop
    for_clients, for_peers = map(_secured, (secured.clients, secured.accepting) if secured else (None, None))
    clients = await listen_for_clients(lambda: ClientConnection(door, node.table, loop), settings.client, for_clients)
    peers = await loop.create_server(
        lambda: Accepted(company, node.peers), *settings.peer, backlog=128, reuse_address=True, **for_peers
    )
    return clients, peers


def announce(node: RunningNode, servers: Sequence[asyncio.Server], recovered: Recovered) -> None:
    """Says where the node listens and what its disk held; the first event lines do so, too."""
    client, peer = (f"{host}:{port}" for host, port, *_ in (server.sockets[0].getsockname() for server in servers))
    say(f"{node.settings.id}: ready for clients at {client} and for peers at {peer}")
    node.events.add("ready", {"pid": os.getpid(), "client": client, "peer": peer})
    torn = recovered.torn
    if torn is not None:
        node.events.add("torn-tail", {"offset": torn.offset, "lost": torn.lost})
        say(f"{node.settings.id}: cut {torn.lost} bytes of a record that was never finished, at byte {torn.offset}")
    node.events.write()


async def live(settings: Settings, build: Build, events: EventFile, log: WriteAheadLog, recovered: Recovered) -> int:
    """From the opened log to the exit status."""
    node = make_node(settings, build, events, log, recovered)
    node.loop.set_exception_handler(lambda _loop, context: on_loop_exception(node, context))
    try:
        clients, peers = await listen(node)
    except OSError as error:
        say(f"{settings.id}: cannot listen: {error}")
        return EXIT_ADDRESS
    for number in (signal.SIGTERM, signal.SIGINT):
        node.loop.add_signal_handler(number, leave_in_order, node, signal.Signals(number).name)
    announce(node, (clients[0], peers), recovered)
    node.disk.start()
    node.snapshots.start()
    follow_membership(node)
    # What is alive now stays alive: full collections need not look at it again and again.
    gc.freeze()
    gc.set_threshold(50_000, 20, 50)
    gc.enable()
    sweep(node)
    node.pulse.send_probe()
    run_turn(node)
    await node.ended
    peers.close()
    node.peers.close()
    node.table.abort_all()
    node.events.write()
    if node.disk_error:
        await asyncio.sleep(TELL_SECONDS)
    for each in clients:
        each.close()
    node.table.abort_all()
    if not node.disk_error:
        node.disk.stop(STOP_SECONDS)
    node.events.write()
    return node.exit_code or EXIT_OK


def serve(settings: Settings, build: Build) -> int:
    """Runs a node until it is told to stop or must; returns its exit status."""
    try:
        events = EventFile(settings.id, settings.events)
    except OSError as error:
        say(f"{settings.id}: --events: {error}")
        return EXIT_USAGE
    # While the log is read nothing becomes garbage, and looking for it would take most of the time.
    gc.disable()
    limits = build.limits
    try:
        log, recovered = open_log(
            *(LocalFiles(), settings.data, settings.id, settings.cluster, build.storage),
            segment_bytes=limits.segment_bytes,
            incarnation=secrets.randbits(62) + 1,
            salt=secrets.randbits(32),
            patience=build.rules.patience(limits.election_min, limits.sticky, limits.lease_drift),
        )
    except ForeignError as error:
        say(f"{settings.id}: {error}")
        return EXIT_USAGE
    except (DamagedError, OSError) as error:
        say(f"{settings.id}: {error}")
        return EXIT_DISK
    # A platform without wheels of uvloop has a slower node, and otherwise the same.
    fast = importlib.import_module("uvloop").new_event_loop if importlib.util.find_spec("uvloop") else None
    with asyncio.Runner(loop_factory=fast) as runner:
        return runner.run(live(settings, build, events, log, recovered))
