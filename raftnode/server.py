"""Runs a real node: passes input from sockets, disk and timers to the Raft logic, and performs the resulting actions.

Input that arrives during one iteration of the event loop is passed on as one batch.

An outgoing message or reply may depend on a disk write. The server delays sending until that write and all earlier
writes are durable.

This module must not make any Raft decisions. Connections are handled in `http_connections.py` and `peers.py`, and disk
writes in `storage_threads.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import hashlib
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
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, assert_never

import msgspec

from .access import HANDSHAKE_TIMEOUT_SECONDS, TlsFiles, load_tls_contexts
from .answers import Asked, HttpAnswer, answer_for, readiness_response, success_response
from .bodies import SnapshotBegun
from .build import Build
from .core import OverruledError, recover, step
from .event_log_writer import EventFile
from .failpoints import Failpoints
from .files import LocalFiles
from .http_api import LocalRequest
from .http_connections import ClientConnection, ConnectionTable, NodeHandlers, encode_common_headers, listen_for_clients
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
from .metrics import Metrics, MetricSample, build_labeled_metric_samples, render_metrics
from .openapi import render_openapi_document
from .peers import InboundPeerConnection, PeerContext, Peers
from .process_resources import collect_process_metrics, raise_open_file_limit_for_connections
from .readiness_probe import ReadinessProbe
from .replica import LEADER, Core
from .request_trace import RequestTrace, add_trace_to_body, update_request_traces
from .routes import METRICS_MEDIA_TYPE
from .status_reports import (
    DiskState,
    NodeStateView,
    collect_core_metrics,
    get_health,
    get_log_page,
    get_members,
    get_readiness,
    get_status,
)
from .storage import (
    DamagedError,
    ForeignError,
    Recovered,
    TornTail,
    WriteAheadLog,
    block_restart_after_commit_conflict,
    open_log,
)
from .storage_threads import LogWriterThread, SnapshotWriterThread

STDERR_FILENO = 2
EXIT_OK = 0
EXIT_USAGE = 2
EXIT_ADDRESS = 4  # a port could not be bound
EXIT_DISK = 5
EXIT_ASSERTION = 70
SLOW_DISK_NS = 1_000_000_000  # How long a disk write may take before the node's status reports the disk as slow.
HOUSEKEEPING_INTERVAL_SECONDS = 1.0
# On shutdown, the node waits at most this long for pending client requests to complete.
DRAIN_TIMEOUT_SECONDS = 0.2
DRAIN_POLL_SECONDS = 0.002
DISK_STOP_TIMEOUT_SECONDS = 2.0  # How long a stopping node waits for its queued log writes to reach the disk.
# How long the node stays up after a disk failure, so that clients can read the error from its status.
DISK_ERROR_REPORT_SECONDS = 1.0
# This delay is added to every timer. The event loop rounds times to milliseconds, so a timer could otherwise fire just
# before its deadline.
TIMER_SLACK_SECONDS = 0.0005
PEER_BACKLOG = 128

SnapshotEvent = SnapshotReady | SnapshotSpoilt | SnapshotWanted


@dataclass(frozen=True, slots=True)
class Settings:
    """A node's settings from the command line."""

    id: str
    data: str  # the data directory
    client: tuple[str, int]  # the listen address for clients
    peer: tuple[str, int]  # the listen address for peers
    members: tuple[str, ...]  # the initial members of a new cluster; empty if the node joins an existing one
    peers: Mapping[str, tuple[str, int]]  # the addresses of the other nodes, or of proxies in front of them
    clients: Mapping[str, str]  # the client URL of each node, for redirects
    cluster: str
    seed: int
    tls_files: TlsFiles | None = None  # None disables TLS
    token: bytes = b""  # The bearer token that clients must send, or b"" if authentication is off.
    events: str = ""  # The path of the event log (elections, votes, commits and so on), or "" to disable it.
    failpoints_enabled: bool = False


def compute_election_timeout_ns(settings: Settings, build: Build, starts: int, term: int, attempt: int) -> int:
    """Returns a pseudo-random election timeout in nanoseconds. The same arguments always give the same timeout."""
    key = f"{settings.seed}/{settings.id}/{starts}/{term}/{attempt}"
    number = int.from_bytes(hashlib.blake2b(key.encode(), digest_size=8).digest(), "big")
    low, high = build.limits.election_min, build.limits.election_max
    return low + number % (high - low + 1)


@dataclass(slots=True)
class RunningNode:
    """The state of a running node. Only the event loop's thread changes these fields."""

    settings: Settings
    build: Build
    core: Core
    loop: asyncio.AbstractEventLoop
    events: EventFile
    metrics: Metrics
    log_writer: LogWriterThread
    snapshot_writer: SnapshotWriterThread
    log: WriteAheadLog
    connections: ConnectionTable
    failpoints: Failpoints
    stopped: asyncio.Future[None]  # completes when the node should shut down
    peers: Peers = field(init=False)  # Set later, by `open_ports`.
    probe: ReadinessProbe = field(init=False)  # Set later, by `open_ports`.
    client_urls: Mapping[str, str] = field(default_factory=dict)  # each node's URL, for redirecting clients
    exit_code: int | None = None  # None until the node starts to shut down
    disk_error: str | None = None

    # These fields queue the input that has arrived since the last batch was processed.
    messages: list[Message] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    cancelled_tokens: list[int] = field(default_factory=list)
    disconnected_peers: list[str] = field(default_factory=list)
    snapshot_events: list[SnapshotEvent] = field(default_factory=list)
    durable: int = 0  # The sequence number of the last disk write that the writer thread has reported as durable.

    # The disk writes that the Raft logic has requested while processing the current batch of input.
    persists: list[Persist] = field(default_factory=list)
    # The sequence number of the last completed disk write that has been reported to the Raft logic. It can lag behind
    # `durable` until the next batch of input is processed.
    persisted: int = 0
    # Messages and client replies that may be sent only after a disk write finishes, keyed by that write's number.
    deferred: dict[int, list[Send | Reply]] = field(default_factory=dict)
    # This maps the id ("token") of each client request to the connection that waits for the response.
    waiting_clients: dict[int, ClientConnection | ReadinessProbe] = field(default_factory=dict)
    traces: dict[int, RequestTrace] = field(default_factory=dict)  # the traces of unfinished requests, by request id
    # The deadlines of the client requests, earliest first. Each item is (deadline in nanoseconds, request id).
    timeouts: deque[tuple[int, int]] = field(default_factory=deque)
    last_token: int = 0
    # The id of the request that this node sends itself to hand over its leadership before shutting down, or None if it
    # has not sent one.
    shutdown_transfer_token: int | None = None
    is_batch_scheduled: bool = False
    timer: asyncio.TimerHandle | None = None
    timer_deadline_ns: int = 0


def log_line(text: str) -> None:
    """Prints a line to standard error. Drops the line if printing would block or fail, as with a full pipe or disk."""
    with contextlib.suppress(OSError):
        _, writable, _ = select.select([], [STDERR_FILENO], [], 0)
        if writable:
            print(text, file=sys.stderr, flush=True)


# --- Input ------------------------------------------------------------------------------------------------------------


def schedule_input_batch(node: RunningNode) -> None:
    """Schedules the processing of queued input.

    The event loop first runs the other callbacks that are ready, so any input from them joins the same batch.
    """
    if not node.is_batch_scheduled:
        node.is_batch_scheduled = True
        node.loop.call_soon(process_input_batch, node)


def submit_client_request(node: RunningNode, asked: Asked, connection: ClientConnection | ReadinessProbe) -> int:
    """Queues a client's request and returns a new id for it. The response will be sent to `connection`."""
    if node.exit_code is not None:
        node.loop.call_soon(connection.abort)
    node.last_token += 1
    token = node.last_token
    node.waiting_clients[token] = connection
    node.timeouts.append((time.monotonic_ns() + node.build.limits.request_timeout, token))
    request = Request(token, asked.ask, asked.identity)
    node.requests.append(request)
    if asked.traced:
        node.traces[token] = RequestTrace(node.settings.id, request, time.monotonic_ns())
    schedule_input_batch(node)
    return token


def cancel_request(node: RunningNode, token: int) -> None:
    """Stops tracking a request whose client has disconnected."""
    if node.waiting_clients.pop(token, None) is not None:
        node.traces.pop(token, None)
        node.cancelled_tokens.append(token)
        schedule_input_batch(node)


def on_peer_message(node: RunningNode, message: Message) -> None:
    node.messages.append(message)
    schedule_input_batch(node)


def on_peer_disconnect(node: RunningNode, peer: str) -> None:
    node.disconnected_peers.append(peer)
    schedule_input_batch(node)


def on_log_write_durable(node: RunningNode, number: int) -> None:
    node.durable = number
    schedule_input_batch(node)


def on_snapshot_event(node: RunningNode, event: SnapshotEvent) -> None:
    node.snapshot_events.append(event)
    schedule_input_batch(node)


def on_storage_error(node: RunningNode, error: Exception) -> None:
    """Stops the node. A failed write or fsync is never retried, because the retry could falsely report success."""
    if isinstance(error, OSError):
        node.disk_error = str(error) or None
        stop_node(node, EXIT_DISK, f"the disk failed: {error}")
    else:
        stop_after_internal_error(node, error)


# --- Processing a batch of input --------------------------------------------------------------------------------------


def process_input_batch(node: RunningNode) -> None:
    """Passes all queued input to the Raft logic, and performs the disk writes, messages and replies that result."""
    node.is_batch_scheduled = False
    if node.exit_code is not None:
        return
    try:
        now_ns = time.monotonic_ns()
        node.metrics.turns += 1
        expire_requests(node, now_ns)
        for event in drain_input_queues_into_events(node):
            pass_event_to_raft_core(node, event, now_ns)
        if now_ns >= node.core.deadline:
            pass_event_to_raft_core(node, Ticked(), now_ns)
        # Write the event log before any disk write or message goes out. Then, whenever the node is killed, the event
        # log already describes everything that the node has stored or sent.
        node.events.write()
        for persist in node.persists:
            node.log_writer.put(persist)
        node.persists.clear()
        if node.core.peers is not node.peers.member_ids:
            sync_peers_with_configuration(node)
        node.peers.flush()
        set_wakeup_timer(node, now_ns)
    except OverruledError as error:
        with contextlib.suppress(OSError):
            block_restart_after_commit_conflict(node.log.files, node.log.directory, str(error))
        stop_node(node, EXIT_ASSERTION, str(error))
    except Exception as error:  # noqa: BLE001 - any exception can leave the core inconsistent, so the node must stop
        stop_after_internal_error(node, error)


def sync_peers_with_configuration(node: RunningNode) -> None:
    """Updates peer connections and redirect URLs after a membership change.

    Addresses in the cluster configuration override those on the command line.
    """
    node.peers.set_members(node.core.peers)
    configured_urls = {member.id: member.client for member in node.core.configuration.members if member.client}
    node.client_urls = {**node.settings.clients, **configured_urls}
    node.connections.common_headers = encode_common_headers(node.core.configured_at)


def pass_event_to_raft_core(node: RunningNode, event: Event, now_ns: int) -> None:
    """Passes one event to the Raft logic, and performs the disk writes, messages and replies that result."""
    effects = step(node.core, event, now_ns)
    if node.traces:
        update_request_traces(node.traces.values(), node.core, event, effects, time.monotonic_ns())
    perform_raft_core_effects(node, effects)


def drain_input_queues_into_events(node: RunningNode) -> list[Event]:
    """Empties the input queues, and returns their contents as events for the Raft logic.

    Completed disk writes come first. Cancellations come last, because they can refer to requests in the same batch.
    """
    events: list[Event] = []
    if node.durable > node.persisted:
        node.persisted = node.durable
        send_messages_waiting_for_fsync(node)
        events.append(Persisted(node.persisted))
    events.extend(ConnectionLost(peer) for peer in node.disconnected_peers)
    events.extend(node.snapshot_events)
    if node.messages or node.requests:
        events.append(Arrived(tuple(node.messages), tuple(node.requests)))
    if node.cancelled_tokens:
        events.append(Forgotten(tuple(node.cancelled_tokens)))
    node.messages = []
    node.requests = []
    node.cancelled_tokens = []
    node.disconnected_peers = []
    node.snapshot_events = []
    node.metrics.steps += len(events)
    return events


def expire_requests(node: RunningNode, now_ns: int) -> None:
    """Sends a timeout response for each overdue request, and tells the Raft logic to stop tracking it."""
    timeouts = node.timeouts
    while timeouts and timeouts[0][0] <= now_ns:
        _, token = timeouts.popleft()
        connection = node.waiting_clients.pop(token, None)
        if connection is None:
            continue
        asked = connection.get_pending_request()
        if asked is not None:
            node.cancelled_tokens.append(token)
            connection.send_response(attach_trace_to_response(node, token, node.build.answers.timed_out(asked)))


def perform_raft_core_effects(node: RunningNode, effects: list[Effect]) -> None:
    for effect in effects:
        match effect:
            case Send() | Reply():
                if effect.after <= node.persisted:
                    send_message_or_reply(node, effect)
                else:
                    node.deferred.setdefault(effect.after, []).append(effect)
            case Persist():
                node.persists.append(effect)
            case SaveSnapshot() | KeepSnapshot():
                node.snapshot_writer.put(effect)
            case Note():
                node.metrics.events[effect.kind] += 1
                if "advice" in effect.fields:
                    log_line(f"{node.settings.id}: {effect.fields['advice']}")
                node.events.add(effect.kind, effect.fields)
            case _:
                assert_never(effect)


def send_messages_waiting_for_fsync(node: RunningNode) -> None:
    """Dispatches the messages and replies that were waiting for writes which are now durable."""
    for number in sorted(number for number in node.deferred if number <= node.persisted):
        for effect in node.deferred.pop(number):
            send_message_or_reply(node, effect)


def send_message_or_reply(node: RunningNode, effect: Send | Reply) -> None:
    """Sends a message to a peer or a response to a client."""
    if isinstance(effect, Send):
        message = effect.message
        if isinstance(message, InstallSnapshot):
            try:
                message_with_data = node.log.snapshots.filled(message)
            except (DamagedError, OSError) as error:
                stop_node(node, EXIT_DISK, str(error))
                return
            if message_with_data is None:
                # Drop this InstallSnapshot message, because its snapshot has since been replaced by a newer one.
                return
            message = message_with_data
        node.peers.send(effect.to, message)
    else:
        reply_to_client(node, effect.token, effect.outcome)


def reply_to_client(node: RunningNode, token: int, outcome: Outcome) -> None:
    if token == node.shutdown_transfer_token:
        drain_and_stop(node, time.monotonic() + DRAIN_TIMEOUT_SECONDS)
        return
    connection = node.waiting_clients.pop(token, None)
    if connection is None:
        return
    asked = connection.get_pending_request()
    if asked is None:
        return
    response = answer_for(node.build.answers, asked, outcome, node.client_urls)
    if node.traces:
        response = attach_trace_to_response(node, token, response)
    connection.send_response(response)


def attach_trace_to_response(node: RunningNode, token: int, response: HttpAnswer) -> HttpAnswer:
    """Returns the response with the request's trace added, if the client requested a trace."""
    trace = node.traces.pop(token, None)
    if trace is None:
        return response
    steps = trace.finish(response.status, time.monotonic_ns())
    return msgspec.structs.replace(response, body=add_trace_to_body(response.body, steps))


def set_wakeup_timer(node: RunningNode, now_ns: int) -> None:
    """Sets a timer for the next Raft timeout or client request timeout, whichever comes first.

    If the timer is already set for an earlier time, it is left alone. No timeout is missed that way, because this
    function runs again after the timer fires.
    """
    deadline_ns = node.core.deadline
    if node.timeouts and node.timeouts[0][0] < deadline_ns:
        deadline_ns = node.timeouts[0][0]
    if node.timer is not None:
        if node.timer_deadline_ns <= deadline_ns:
            return
        node.timer.cancel()
    node.timer_deadline_ns = deadline_ns
    node.timer = node.loop.call_later(max(deadline_ns - now_ns, 0) / 1e9 + TIMER_SLACK_SECONDS, on_wakeup_timer, node)


def on_wakeup_timer(node: RunningNode) -> None:
    node.timer = None
    if not node.is_batch_scheduled:
        process_input_batch(node)


# --- Status and metrics -----------------------------------------------------------------------------------------------


def serve_request_without_consensus(node: RunningNode, request: LocalRequest) -> HttpAnswer:
    """Responds to a request that needs no consensus, such as /status or /metrics."""
    now_ns = time.monotonic_ns()
    view = NodeStateView(
        core=node.core,
        now_ns=now_ns,
        build=node.build.name,
        pid=os.getpid(),
        disk=get_disk_state(node),
        disk_error=node.disk_error,
        since_confirmed_read_ns=now_ns - node.probe.confirmed_at_ns,
    )
    match request.name:
        case "status":
            return success_response(get_status(view))
        case "health":
            return success_response(get_health(view))
        case "members":
            return success_response(get_members(node.core, node.client_urls))
        case "ready":
            return readiness_response(get_readiness(view))
        case "log":
            return success_response(get_log_page(node.core, request.first, request.limit))
        case "metrics":
            samples = [*collect_core_metrics(node.core), *collect_server_metrics(node), *collect_process_metrics()]
            return HttpAnswer(200, render_metrics(node.metrics, samples), (), METRICS_MEDIA_TYPE)
        case "snapshot":
            on_snapshot_event(node, SnapshotWanted())
            return HttpAnswer(202, msgspec.json.encode(SnapshotBegun(node.core.applied)))
        case "points" | "point":
            return node.failpoints.handle_request(request.failpoint)
        case _:
            return HttpAnswer(200, render_openapi_document())


def get_disk_state(node: RunningNode) -> DiskState:
    if node.disk_error is not None:
        return "failed"
    busy_since_ns = node.log_writer.busy_since_ns
    if busy_since_ns and time.monotonic_ns() - busy_since_ns > SLOW_DISK_NS:
        return "slow"
    return "ok"


def collect_server_metrics(node: RunningNode) -> list[MetricSample]:
    """Returns the metrics of the node's connections and storage."""
    snapshots = node.log.snapshots
    connections = node.connections
    connected = {peer.id: int(peer.is_connected) for peer in node.peers}
    buffered_bytes = {peer.id: peer.buffered_bytes for peer in node.peers}
    build_labels = (("id", node.settings.id), ("build", node.build.name))
    return [
        MetricSample("build_info", "The node's id and build.", 1, build_labels),
        *build_labeled_metric_samples("peer_connected", "Whether the peer is connected.", "peer", connected),
        *build_labeled_metric_samples(
            "peer_buffered_bytes", "Bytes that wait to be sent to the peer.", "peer", buffered_bytes
        ),
        MetricSample("requests_waiting", "Clients that wait for a response.", len(node.waiting_clients)),
        MetricSample("connections", "Open connections of clients.", len(connections)),
        MetricSample("bodies_buffered_bytes", "Bodies of waiting and incomplete requests.", connections.buffered_bytes),
        MetricSample("connections_evicted_total", "Clients' connections closed to make room.", connections.evicted),
        MetricSample("event_lines_lost_total", "Event lines that were dropped.", node.events.lost),
        MetricSample("fsyncs_total", "Syncs of the log.", node.log.syncs),
        *node.log_writer.write_seconds.samples("fsync_seconds", "A write and sync of the log."),
        MetricSample("log_written_bytes_total", "Bytes appended to the log.", node.log.bytes_written),
        MetricSample("log_segments", "Files of the log.", len(node.log.segments)),
        MetricSample("snapshots_total", "Snapshots written.", snapshots.count),
        MetricSample("snapshot_written_bytes_total", "Size of the snapshots written.", snapshots.bytes_written),
        MetricSample("snapshot_seconds_total", "Time spent writing snapshots.", node.snapshot_writer.total_seconds),
    ]


def record_response_metrics(node: RunningNode, route: str, status: int, seconds: float) -> None:
    node.metrics.requests[route, status] += 1
    node.metrics.request_seconds[route].add(seconds)


# --- Stopping ---------------------------------------------------------------------------------------------------------


def stop_node(node: RunningNode, exit_code: int, reason: str) -> None:
    """Starts the shutdown. Only the first call has an effect."""
    if node.exit_code is None:
        node.exit_code = exit_code
        log_line(f"{node.settings.id}: stopping: {reason}")
        node.events.add("stopping", {"code": exit_code, "why": reason})
        node.stopped.set_result(None)


def stop_gracefully(node: RunningNode, reason: str) -> None:
    """Shuts the node down on SIGTERM or SIGINT.

    A leader first transfers its leadership (Raft thesis, section 3.10). A second signal stops it at once.
    """
    if node.core.role != LEADER or not node.core.peers or node.shutdown_transfer_token is not None:
        stop_node(node, EXIT_OK, reason)
        return
    log_line(f"{node.settings.id}: {reason}: handing the leadership over before stopping")
    node.last_token += 1
    node.shutdown_transfer_token = node.last_token
    node.requests.append(Request(node.shutdown_transfer_token, Transfer()))
    schedule_input_batch(node)


def drain_and_stop(node: RunningNode, deadline_seconds: float) -> None:
    """Stops the node once no client is waiting, or when the monotonic clock reaches the deadline."""
    if node.waiting_clients and time.monotonic() < deadline_seconds:
        node.loop.call_later(DRAIN_POLL_SECONDS, drain_and_stop, node, deadline_seconds)
    else:
        stop_node(node, EXIT_OK, "the leadership transfer has ended or timed out")


def stop_after_internal_error(node: RunningNode, error: BaseException) -> None:
    """Stops the node after an unexpected exception, which means that the node has a bug.

    Prints the traceback to stderr, followed by a last line that starts with "assertion failed".
    """
    if node.exit_code is not None:
        return
    node.exit_code = EXIT_ASSERTION
    node.stopped.set_result(None)
    log_line("".join(traceback.format_exception(error)))
    if isinstance(error, AssertionError):
        message = str(error)
    else:
        message = repr(error)
    log_line(f"assertion failed: {message}".replace("\n", " "))


def on_loop_exception(node: RunningNode, context: dict[str, Any]) -> None:
    """Handles an uncaught exception from an event loop callback.

    An AssertionError stops the node. Any other exception only closes the affected connection.
    """
    error = context.get("exception")
    if isinstance(error, AssertionError):
        stop_after_internal_error(node, error)
    elif not isinstance(error, ConnectionError):
        node.metrics.internal_errors += 1
        log_line(f"{node.settings.id}: {context.get('message')}: {error!r}")


async def shut_down(node: RunningNode, client_servers: list[asyncio.Server], peer_server: asyncio.Server) -> None:
    """Closes all connections. Unless the disk has failed, also waits a limited time for queued log writes."""
    peer_server.close()
    node.peers.close()
    node.connections.abort_all()
    node.events.write()
    if node.disk_error is not None:
        await asyncio.sleep(DISK_ERROR_REPORT_SECONDS)
    for server in client_servers:
        server.close()
    node.connections.abort_all()
    if node.disk_error is None:
        node.log_writer.stop(DISK_STOP_TIMEOUT_SECONDS)
    node.events.write()


# --- Starting ---------------------------------------------------------------------------------------------------------


def expire_idle_connections_and_refresh_date(node: RunningNode) -> None:
    """Periodically closes client connections that have timed out, and refreshes the Date header."""
    node.connections.close_timed_out(node.loop.time())
    node.connections.common_headers = encode_common_headers(node.core.configured_at)
    node.loop.call_later(HOUSEKEEPING_INTERVAL_SECONDS, expire_idle_connections_and_refresh_date, node)


def make_node(
    settings: Settings, build: Build, events: EventFile, log: WriteAheadLog, recovered: Recovered
) -> RunningNode:
    """Builds a node from its recovered state. The node's ports are not open yet."""
    loop = asyncio.get_running_loop()
    core = recover(
        id=settings.id,
        configuration=Configuration(settings.members),
        limits=build.limits,
        rules=build.rules,
        machine=build.machine,
        draw_timeout=partial(compute_election_timeout_ns, settings, build, recovered.starts),
        hard_state=recovered.hard_state,
        entries=recovered.entries,
        life=recovered.starts,
        incarnation=recovered.incarnation,
        base=recovered.base,
        loaded=recovered.loaded,
        promised=recovered.patience,
    )

    # These callbacks run in the storage threads, and pass each result to the event loop's thread.

    def report_durable(number: int) -> None:
        loop.call_soon_threadsafe(on_log_write_durable, node, number)

    def report_snapshot(event: SnapshotReady | SnapshotSpoilt) -> None:
        loop.call_soon_threadsafe(on_snapshot_event, node, event)

    def report_error(error: Exception) -> None:
        loop.call_soon_threadsafe(on_storage_error, node, error)

    failpoints = Failpoints(enabled=settings.failpoints_enabled)
    node = RunningNode(
        settings=settings,
        build=build,
        core=core,
        loop=loop,
        events=events,
        metrics=Metrics(),
        log_writer=LogWriterThread(log, report_durable, report_error, failpoints.hit),
        snapshot_writer=SnapshotWriterThread(
            log.snapshots, build.limits.snapshot_part, report_snapshot, report_error, failpoints.hit
        ),
        log=log,
        connections=ConnectionTable(raise_open_file_limit_for_connections()),
        failpoints=failpoints,
        stopped=loop.create_future(),
    )
    return node


def _make_tls_options(context: ssl.SSLContext) -> dict[str, Any]:
    """Returns the keyword arguments that enable TLS in `loop.create_server`."""
    return {"ssl": context, "ssl_handshake_timeout": HANDSHAKE_TIMEOUT_SECONDS}


async def open_ports(node: RunningNode) -> tuple[list[asyncio.Server], asyncio.Server]:
    """Opens the node's two ports, and returns (client servers, peer server). Raises OSError if binding fails."""
    settings = node.settings
    client_options: dict[str, Any] = {}
    peer_options: dict[str, Any] = {}
    outbound_tls = None
    if settings.tls_files is not None:
        tls = load_tls_contexts(settings.tls_files)
        client_options = _make_tls_options(tls.clients)
        peer_options = _make_tls_options(tls.inbound_peers)
        outbound_tls = tls.outbound_peers
    handlers = NodeHandlers(
        submit_request=partial(submit_client_request, node),
        cancel_request=partial(cancel_request, node),
        serve_request_without_consensus=partial(serve_request_without_consensus, node),
        auth_token=settings.token,
        record_response_metrics=partial(record_response_metrics, node),
    )
    peer_context = PeerContext(
        id=settings.id,
        cluster=settings.cluster,
        port=settings.peer[1],
        metrics=node.metrics,
        on_message=partial(on_peer_message, node),
        on_disconnect=partial(on_peer_disconnect, node),
        log_line=log_line,
        get_configuration=lambda: node.core.configuration,
        tls=outbound_tls,
    )
    node.peers = Peers(peer_context, settings.peers)
    node.probe = ReadinessProbe(partial(submit_client_request, node))
    client_servers = await listen_for_clients(
        lambda: ClientConnection(handlers, node.connections, node.loop), settings.client, client_options
    )
    peer_server = await node.loop.create_server(
        lambda: InboundPeerConnection(peer_context, node.peers),
        *settings.peer,
        backlog=PEER_BACKLOG,
        reuse_address=True,
        **peer_options,
    )
    return client_servers, peer_server


def _format_listen_address(server: asyncio.Server) -> str:
    host, port, *_ = server.sockets[0].getsockname()
    return f"{host}:{port}"


def report_node_startup(node: RunningNode, client_address: str, peer_address: str, torn: TornTail | None) -> None:
    """Reports the node's listen addresses, and any torn write that recovery removed.

    Both go to stderr, and are also the first lines that this process writes to the event log.
    """
    log_line(f"{node.settings.id}: ready for clients at {client_address} and for peers at {peer_address}")
    node.events.add("ready", {"pid": os.getpid(), "client": client_address, "peer": peer_address})
    if torn is not None:
        node.events.add("torn-tail", {"offset": torn.offset, "lost": torn.lost})
        log_line(
            f"{node.settings.id}: cut {torn.lost} bytes of a record that was never finished, at byte {torn.offset}"
        )
    node.events.write()


async def run_node(
    settings: Settings, build: Build, events: EventFile, log: WriteAheadLog, recovered: Recovered
) -> int:
    """Runs a node whose log is already open, and returns its exit status."""
    node = make_node(settings, build, events, log, recovered)
    node.loop.set_exception_handler(lambda _loop, context: on_loop_exception(node, context))
    try:
        client_servers, peer_server = await open_ports(node)
    except OSError as error:
        log_line(f"{settings.id}: cannot listen: {error}")
        return EXIT_ADDRESS
    for stop_signal in (signal.SIGTERM, signal.SIGINT):
        node.loop.add_signal_handler(stop_signal, stop_gracefully, node, stop_signal.name)
    report_node_startup(
        node, _format_listen_address(client_servers[0]), _format_listen_address(peer_server), recovered.torn
    )
    node.log_writer.start()
    node.snapshot_writer.start()
    sync_peers_with_configuration(node)
    # The objects created during startup live for a long time. Let the garbage collector skip them, to keep its pauses
    # short.
    gc.freeze()
    gc.set_threshold(50_000, 20, 50)
    gc.enable()
    expire_idle_connections_and_refresh_date(node)
    node.probe.send_probe()
    process_input_batch(node)
    await node.stopped
    await shut_down(node, client_servers, peer_server)
    return node.exit_code or EXIT_OK


def _find_loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Returns uvloop's event loop factory, or None if uvloop is not installed. uvloop only makes the node faster."""
    if importlib.util.find_spec("uvloop") is None:
        return None
    import uvloop

    return uvloop.new_event_loop


def recover_and_run_node(settings: Settings, build: Build) -> int:
    """Runs a node until it receives a signal or fails, and returns its exit status."""
    try:
        events = EventFile(settings.id, settings.events)
    except OSError as error:
        log_line(f"{settings.id}: --events: {error}")
        return EXIT_USAGE
    # Disable the garbage collector while the log is read, or it would take most of the startup time.
    gc.disable()
    limits = build.limits
    try:
        log, recovered = open_log(
            LocalFiles(),
            settings.data,
            settings.id,
            settings.cluster,
            build.storage,
            segment_bytes=limits.segment_bytes,
            incarnation=secrets.randbits(62) + 1,
            salt=secrets.randbits(32),
            patience=build.rules.patience(limits.election_min, limits.sticky, limits.lease_drift),
        )
    except ForeignError as error:
        log_line(f"{settings.id}: {error}")
        return EXIT_USAGE
    except (DamagedError, OSError) as error:
        log_line(f"{settings.id}: {error}")
        return EXIT_DISK
    with asyncio.Runner(loop_factory=_find_loop_factory()) as runner:
        return runner.run(run_node(settings, build, events, log, recovered))
