"""Simulates the machine that runs one Raft node: its process, event loop, storage and clock.

The Raft logic, storage, recovery and request parsing are the real node's code, so this module makes no decisions about
Raft. The simulated event loop follows the same rules as the real server (`raftnode/server.py`):

- One iteration handles all inputs that arrived while the CPU was busy.
- A message or response is held back until the disk write named in its `after` field is durable.
- All queued log changes go to the disk with one write and one sync.
- A failed sync stops the node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NoReturn, ParamSpec, Protocol, TypeVar

from splitbrain.harness.simenv.clock import SimulatedClock
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.simenv.file_system import PowerCut
from splitbrain.harness.simenv.network import SimulatedLink
from splitbrain.harness.simenv.pending_requests import PendingClientRequest, PendingRequestTable
from splitbrain.harness.simenv.scheduler import SimulationScheduler
from splitbrain.harness.simenv.storage import SimulatedStorage
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.raftnode.build import Build
from splitbrain.raftnode.core import recover, step
from splitbrain.raftnode.http_api import Call
from splitbrain.raftnode.messages import (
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
    Persist,
    Persisted,
    Reply,
    SaveSnapshot,
    Send,
    Ticked,
)
from splitbrain.raftnode.replica import NEVER, Core
from splitbrain.raftnode.storage import Recovered, StorageError

P = ParamSpec("P")
T = TypeVar("T")
TICKED = Ticked()
FAILPOINT_STALL_NS = 500 * MILLISECOND
# The exceptions that count as a bug if a node's code raises them. SystemExit is included, because that code must never
# exit the process.
NODE_CODE_ERRORS = (Exception, SystemExit)


class StepObserver:
    """Gets a callback whenever a simulated node handles an input (a "step"), sends, syncs, crashes or restarts.

    The subclass in `harness/sim/invariants/invariant_checker.py` checks Raft's invariants, and raises
    InvariantViolation to end the run. This base class checks nothing, so only the nodes' event logs can reveal a broken
    invariant, as on a real cluster.
    """

    def on_step(self, host: SimulatedHost, event: Event, effects: list[Effect]) -> None:
        """Runs after a node has handled an input, but before the resulting sends and disk writes are performed."""

    def on_durable(self, host: SimulatedHost, batch: Sequence[Persist]) -> None:
        """Runs when these disk writes have become durable, before the messages that wait for them are sent."""

    def on_send(self, host: SimulatedHost, effects: Sequence[Send | Reply]) -> None:
        """Runs just before these messages and client responses leave the node."""

    def on_crash(self, host: SimulatedHost) -> None:
        """Runs when the node's process has died."""

    def on_restart(self, host: SimulatedHost, recovered: Recovered) -> None:
        """Runs after every start of the node's process, including the first, and before its first step."""

    def on_disk_replaced(self, host: SimulatedHost) -> None:
        """Runs when a node that has left the cluster gets an empty disk."""

    def run_full_check(self) -> None:
        """Checks the whole cluster from scratch. The cluster calls this at the end of a run."""


class NodeCodeError(Exception):
    """Wraps an exception from the Raft code under test. The simulated machine abandons its current event."""

    def __init__(self, host: SimulatedHost, error: BaseException) -> None:
        super().__init__(f"{host.id}: {error!r}")
        self.host = host
        self.error = error


class HostCoverageProbe(Protocol):
    """The callbacks that measure the test coverage of one simulated node. They must not affect the node.

    `harness/sim/coverage/` has the implementation.
    """

    # The Raft term and role that the node had when this object last observed it. For speed, the simulator calls
    # `on_step` only if the node's term or role differs from these, or if `wants_next_step` is set.
    term: int
    role: str
    wants_next_step: bool

    def on_arrival(self, event: Arrived) -> None: ...
    def on_connection_lost(self, peer: str) -> None: ...
    def on_step(self, event: Event, effects: list[Effect]) -> None: ...
    def on_crash(self) -> None: ...
    def on_restart(self, recovered: Recovered) -> None: ...


class HostListener(Protocol):
    """The callbacks through which a simulated node reports events, such as a disk failure, to its cluster."""

    def on_protocol_event(self, host: SimulatedHost, kind: str, fields: dict[str, Any]) -> None:
        """Handles a Raft event that the node has reported, such as an election or a commit."""

    def on_disk_failure(self, host: SimulatedHost, message: str) -> None:
        """Handles a node that stops, or fails to start, because of an I/O error."""

    def on_start_refused(self, host: SimulatedHost, message: str) -> None:
        """Handles a node that refuses to start because it considers its data corrupted."""

    def on_undetected_bit_rot(self, host: SimulatedHost) -> None:
        """Handles a node that starts although its durable data is corrupted."""

    def on_planned_crash(self, host: SimulatedHost) -> None:
        """Kills the node's process. This is called when the node reaches the point where a fault planned a crash."""


@dataclass(slots=True)
class SimulatedFailpoint:
    """Describes a pending fault that fires when the node reaches a named point in its code (a failpoint).

    `raftnode/bodies.py` defines the names of the points and of the actions.
    """

    point: str
    hits_left: int
    action: str
    has_fired: bool = False


class SimulatedHost:
    """Simulates the process and the machine of one node.

    Attributes:
        up: Whether the process exists. A paused process is up.
        builds: Variants of the node's program with different Raft settings. Each restart switches to the next one.
        epoch: A counter that rises when the process starts or dies. Scheduled events carry it, so that events for a
            dead process are ignored.
        start_count: How often the node has started on its current disk.
        pause_count: How many faults currently keep the process paused.
        cpu_time_ns: How long one iteration of the event loop takes. A slow-CPU fault raises it.
        effects_until_crash: How many more actions, such as sends or disk writes, the node performs before a planned
            crash. It is -1 if no crash is planned.
        has_bit_rot: Whether a fault has flipped a bit in the node's durable data.
        persisted: The sequence number of the last disk write that the node knows to be durable.
        deferred_effects: Maps the sequence number of a disk write to the messages and responses that wait for it.
    """

    __slots__ = (
        "build",
        "builds",
        "busy_until_ns",
        "clock",
        "core",
        "cpu_time_ns",
        "deferred_effects",
        "disk",
        "effects_until_crash",
        "epoch",
        "failpoint",
        "has_bit_rot",
        "has_other_inputs",
        "id",
        "id_for_hash",
        "inbox",
        "initial_configuration",
        "is_iteration_scheduled",
        "iteration_count",
        "links",
        "listener",
        "lost_peers",
        "observer",
        "pause_count",
        "pending_requests",
        "persisted",
        "probe",
        "scheduler",
        "start_count",
        "timer_local_ns",
        "up",
    )

    def __init__(
        self,
        node_id: str,
        scheduler: SimulationScheduler,
        links: dict[str, SimulatedLink],
        conditions: Conditions,
        builds: Sequence[Build],
        listener: HostListener,
        observer: StepObserver,
    ) -> None:
        self.id = node_id
        self.id_for_hash = int.from_bytes(node_id.encode()[-8:], "big")
        self.scheduler = scheduler
        self.links = links
        self.builds = builds
        self.build = builds[0]
        self.listener = listener
        self.observer = observer
        self.probe: HostCoverageProbe | None = None
        self.initial_configuration = Configuration(tuple(sorted((node_id, *links))))
        self.cpu_time_ns = conditions.host.turn
        self.iteration_count = 0
        drift_ppm = round((2 * scheduler.draw_once(f"clock/{node_id}") - 1) * conditions.host.drift_ppm)
        self.clock = SimulatedClock(scheduler, drift_ppm)
        self.disk = SimulatedStorage(conditions, scheduler.create_rng(f"disk/{node_id}"))
        if conditions.host.incarnations:
            self.disk.incarnation = 1 + int(scheduler.draw_once(f"incarnation/{node_id}") * (1 << 62))
        self.core: Core
        self.up = False
        self.pause_count = 0
        self.has_bit_rot = False
        self.epoch = 0
        self.start_count = 0
        self.effects_until_crash = -1
        self.failpoint: SimulatedFailpoint | None = None
        self._clear_volatile_state()

    def _clear_volatile_state(self) -> None:
        """Resets the process's in-memory queues and timers. The Raft state is not touched."""
        self.persisted = 0
        self.pending_requests = PendingRequestTable(self.build.answers, self.build.limits.request_timeout)
        self.disk.clear_volatile_state()
        self.deferred_effects: dict[int, list[Send | Reply]] = {}
        self.inbox: list[Message] = []
        self.lost_peers: list[str] = []
        self.timer_local_ns = NEVER
        self.busy_until_ns = 0
        self.is_iteration_scheduled = False
        # Whether the node may have inputs other than Raft messages to handle, such as a timer or a client request.
        # While this is False, the event loop saves time by looking only at the messages.
        self.has_other_inputs = True

    # --- Starting and stopping the process ---

    def start_process(self) -> None:
        """Starts the node: recovers its state from disk and runs its event loop once. Reports a failure to start."""
        self.epoch += 1
        self.up = True
        self.effects_until_crash = -1
        self.build = self.builds[self.start_count % len(self.builds)]
        self._clear_volatile_state()
        try:
            recovered = self.disk.recover_from_disk(self.id, self.build)
        except (StorageError, OSError) as error:
            self.up = False
            self.disk.files.on_process_killed()
            if isinstance(error, OSError):
                self.listener.on_disk_failure(self, str(error))
            else:
                self.listener.on_start_refused(self, str(error))
            return
        except NODE_CODE_ERRORS as error:
            _raise_node_code_error(self, error)
        if self.has_bit_rot:
            self.listener.on_undetected_bit_rot(self)
            return
        self.start_count = recovered.starts
        self.disk.files.unsynced_appends = {}
        self.core = _create_raft_core(self, recovered)
        self.observer.on_restart(self, recovered)
        if self.probe is not None:
            self.probe.on_restart(recovered)
        _run_loop_iteration(self, self.epoch)

    def end_process(self, *, power_cut: bool) -> None:
        """Ends the node's process, and leaves its files untouched.

        Clients normally see their connections close. With `power_cut` they do not, because a machine without power
        sends nothing.
        """
        self.up = False
        self.pause_count = 0
        self.epoch += 1
        self.observer.on_crash(self)
        if self.probe is not None:
            self.probe.on_crash()
        if not power_cut:
            self.pending_requests.close_all_connections()
        self._clear_volatile_state()

    def run_partial_recovery(self, max_disk_operations: int) -> None:
        """Simulates a crash during startup, by aborting the node's recovery after `max_disk_operations` operations."""
        self.disk.files.operations_until_power_cut = max_disk_operations
        try:
            self.disk.recover_from_disk(self.id, self.build)
        except (PowerCut, StorageError, OSError):
            return
        except NODE_CODE_ERRORS as error:
            _raise_node_code_error(self, error)

    # --- Inputs ---

    def receive_message(self, message: Message, _link: Any = None) -> None:
        if self.up:
            self.inbox.append(message)
            if self.scheduler.now_ns < self.busy_until_ns or self.is_iteration_scheduled:
                _schedule_loop_iteration(self)
            else:
                _run_loop_iteration(self, self.epoch)

    def lose_peer_connection(self, peer: str) -> None:
        if self.up:
            self.lost_peers.append(peer)
            wake_event_loop(self)

    def receive_request(self, call: Call, pending: PendingClientRequest) -> None:
        """Accepts a client request. The process must be up."""
        _call_node_code(self, self.pending_requests.add_request, call, pending, self.clock.now())
        if self.pending_requests.earliest_deadline_ns() < self.timer_local_ns != NEVER:
            _schedule_timer(self)
        wake_event_loop(self)

    def abandon_request(self, token: int, _link: Any = None) -> None:
        """Drops the pending request of a client that has disconnected."""
        if self.up and self.pending_requests.abandon_request(token):
            wake_event_loop(self)


# --- Calls into the node's own code ---


def _call_node_code(host: SimulatedHost, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Calls a function of the node, and wraps any exception from it in NodeCodeError."""
    try:
        return function(*args, **kwargs)
    except NODE_CODE_ERRORS as error:
        _raise_node_code_error(host, error)


def _raise_node_code_error(host: SimulatedHost, error: BaseException) -> NoReturn:
    """Re-raises the error as a NodeCodeError, which blames the node.

    If the error arose in harness code, such as the simulated file system, it is re-raised unchanged.
    """
    innermost = error.__traceback__
    while innermost is not None and innermost.tb_next is not None:
        innermost = innermost.tb_next
    if innermost is not None and innermost.tb_frame.f_globals.get("__name__", "").startswith("splitbrain.harness."):
        raise error
    raise NodeCodeError(host, error) from error


def _create_raft_core(host: SimulatedHost, recovered: Recovered) -> Core:
    return _call_node_code(
        host,
        recover,
        id=host.id,
        configuration=host.initial_configuration,
        limits=host.build.limits,
        rules=host.build.rules,
        machine=host.build.machine,
        draw_timeout=partial(_draw_election_timeout_ns, host),
        hard_state=recovered.hard_state,
        entries=recovered.entries,
        life=recovered.starts,
        incarnation=recovered.incarnation,
        base=recovered.base,
        loaded=recovered.loaded,
        promised=recovered.patience,
    )


def _draw_election_timeout_ns(host: SimulatedHost, term: int, attempt: int) -> int:
    limits = host.build.limits
    fraction = host.scheduler.draw_once(f"timeout/{host.id}/{host.start_count}/{term}/{attempt}")
    return limits.election_min + int(fraction * (limits.election_max - limits.election_min + 1))


# --- The event loop ---


def _schedule_loop_iteration(host: SimulatedHost) -> None:
    """Runs an iteration of the event loop now, or schedules one for the time at which the CPU becomes free."""
    if host.is_iteration_scheduled or host.pause_count:
        return
    if host.scheduler.now_ns >= host.busy_until_ns:
        _run_loop_iteration(host, host.epoch)
    else:
        host.is_iteration_scheduled = True
        host.scheduler.call_at(host.busy_until_ns, _run_loop_iteration, host, host.epoch)


def wake_event_loop(host: SimulatedHost) -> None:
    """Makes the host handle an input other than a Raft message, such as a timer, a request or a finished write."""
    host.has_other_inputs = True
    _schedule_loop_iteration(host)


def resume_host(host: SimulatedHost) -> None:
    """Resumes a paused process, unless another fault still keeps it paused.

    The resumed process at once handles all inputs and timers that have piled up.
    """
    host.pause_count -= 1
    if host.pause_count:
        return
    if host.disk.can_start_write:
        _start_disk_write(host)
    if host.up:  # The write may have failed and stopped the node.
        wake_event_loop(host)


def _run_loop_iteration(host: SimulatedHost, epoch: int) -> None:
    """Passes all pending inputs to the node's Raft code, and performs the resulting sends and disk writes."""
    if epoch != host.epoch:
        return  # This iteration was scheduled for a process that has died since.
    host.is_iteration_scheduled = False
    if host.pause_count:
        return
    local_now_ns = host.clock.now()
    host.iteration_count += 1
    host.busy_until_ns = host.scheduler.now_ns + host.cpu_time_ns
    if host.has_other_inputs:
        _process_all_inputs(host, local_now_ns)
    else:
        event = Arrived(tuple(host.inbox))
        host.inbox = []
        if host.probe is not None:
            host.probe.on_arrival(event)
        _run_raft_step(host, event, local_now_ns)
    if host.core.deadline < host.timer_local_ns and host.epoch == epoch:
        if local_now_ns >= host.core.deadline:
            _run_raft_step(host, TICKED, local_now_ns)
        if host.epoch == epoch:
            _schedule_timer(host)


def _process_all_inputs(host: SimulatedHost, local_now_ns: int) -> None:
    """Passes each kind of pending input to the Raft core, in the same order as the real server.

    The process may die in any of these steps. Its input queues are then empty, so the remaining steps do nothing.
    """
    host.has_other_inputs = False
    # To save time, look for expired client requests only if the node's timer has just fired. (Firing resets
    # `timer_local_ns` to `NEVER`.) No expiry is missed, because the timer always fires by the earliest request
    # deadline.
    if host.timer_local_ns == NEVER:
        _call_node_code(host, host.pending_requests.expire_requests, local_now_ns)
    if host.disk.last_durable_persist > host.persisted:
        host.persisted = host.disk.last_durable_persist
        _send_deferred_effects(host)
        _run_raft_step(host, Persisted(host.persisted), local_now_ns)
    while host.lost_peers:
        peer = host.lost_peers.pop(0)
        if host.probe is not None:
            host.probe.on_connection_lost(peer)
        _run_raft_step(host, ConnectionLost(peer), local_now_ns)
    while host.disk.events_for_core:
        _run_raft_step(host, host.disk.events_for_core.pop(0), local_now_ns)
    if host.inbox or host.pending_requests.new_requests:
        event = Arrived(tuple(host.inbox), tuple(host.pending_requests.new_requests))
        host.inbox = []
        host.pending_requests.new_requests = []
        if host.probe is not None:
            host.probe.on_arrival(event)
        _run_raft_step(host, event, local_now_ns)
    if host.pending_requests.abandoned_tokens:
        tokens = tuple(host.pending_requests.abandoned_tokens)
        host.pending_requests.abandoned_tokens = []
        _run_raft_step(host, Forgotten(tokens), local_now_ns)


def _run_raft_step(host: SimulatedHost, event: Event, local_now_ns: int) -> None:
    """Passes one event to the node's Raft code, and performs the resulting sends and disk writes in order.

    A fault may crash the node after only some of these have been performed.
    """
    core, probe = host.core, host.probe
    effects = _call_node_code(host, step, core, event, local_now_ns)
    host.observer.on_step(host, event, effects)
    if not effects:
        return
    if probe is not None and (core.term != probe.term or core.role != probe.role or probe.wants_next_step):
        probe.on_step(event, effects)
    persisted = host.persisted
    is_crash_planned = host.effects_until_crash >= 0
    has_writes = False
    outgoing: list[Send | Reply] = []
    for effect in effects:
        if is_crash_planned:
            if host.effects_until_crash == 0:
                _send_effects(host, outgoing)
                host.listener.on_planned_crash(host)
                return
            host.effects_until_crash -= 1
        if type(effect) is Note:
            host.listener.on_protocol_event(host, effect.kind, effect.fields)
        elif type(effect) is Persist:
            has_writes = True
            host.disk.queued_persists.append(effect)
            log_digest = int.from_bytes(core.log.chain[-1], "big")
            host.scheduler.mix_into_hash(host.id_for_hash, log_digest, effect.hard_state.term)
        elif type(effect) is SaveSnapshot or type(effect) is KeepSnapshot:
            has_writes = True
            host.disk.snapshot_writes.append(effect)
        elif effect.after <= persisted:
            outgoing.append(effect)
        else:
            host.deferred_effects.setdefault(effect.after, []).append(effect)
    if outgoing:
        _send_effects(host, outgoing)
    if has_writes and not host.disk.is_busy:
        _start_disk_write(host)


# --- Sending ---


def _send_effects(host: SimulatedHost, effects: Sequence[Send | Reply]) -> None:
    """Sends Raft messages to peers and responses to clients."""
    host.observer.on_send(host, effects)
    for effect in effects:
        if type(effect) is Send:
            try:
                link = host.links[effect.to]
            except KeyError:
                raise NodeCodeError(host, AssertionError(f"sends to {effect.to}, which is no other node")) from None
            message: Message | None = effect.message
            if type(message) is InstallSnapshot:
                message = _attach_snapshot_chunk(host, message)
            if message is not None:
                link.send(link.deliver_to_peer, message)
        else:
            _call_node_code(host, host.pending_requests.respond_to_request, effect.token, effect.outcome)


def _attach_snapshot_chunk(host: SimulatedHost, message: InstallSnapshot) -> InstallSnapshot | None:
    """Returns the message with its snapshot data read from the disk, or None if that snapshot has been deleted."""
    assert host.disk.wal is not None, "a running node has opened its log"
    return _call_node_code(host, host.disk.wal.snapshots.filled, message)


def _send_deferred_effects(host: SimulatedHost) -> None:
    """Sends the messages and responses that were waiting for disk writes which are now durable."""
    deferred = host.deferred_effects
    for persist_number in sorted([number for number in deferred if number <= host.persisted]):
        _send_effects(host, deferred.pop(persist_number))


# --- Disk writes and failpoints ---


def _start_disk_write(host: SimulatedHost) -> None:
    """Starts the next queued write. A failed write stops the node, because a retry could falsely report success."""
    if host.failpoint is not None and _try_fire_failpoint(host, host.disk.failpoints_before_next_write()):
        return
    try:
        duration_ns = host.disk.start_write()
    except OSError as error:
        host.listener.on_disk_failure(host, f"the disk failed: {error}")
        return
    except NODE_CODE_ERRORS as error:
        _raise_node_code_error(host, error)
    host.scheduler.call_at(host.scheduler.now_ns + duration_ns, _finish_disk_write, host, host.epoch)


def _finish_disk_write(host: SimulatedHost, epoch: int) -> None:
    """Completes a disk write. A paused process notices this, and starts its next write, only when it resumes."""
    if epoch != host.epoch:
        return
    batch = host.disk.finish_write()
    if batch:
        host.observer.on_durable(host, batch)
    if host.failpoint is not None:
        if batch:
            _try_fire_failpoint(host, ("after-sync",))
        elif host.disk.events_for_core:
            _try_fire_failpoint(host, ("after-snapshot",))
    if host.disk.can_start_write and not host.pause_count:
        _start_disk_write(host)
    if epoch == host.epoch:
        wake_event_loop(host)


def _try_fire_failpoint(host: SimulatedHost, reached_points: Sequence[str]) -> bool:
    """Fires the node's armed failpoint once the node has reached it the configured number of times.

    `reached_points` names the failpoints that the node is passing right now. Returns True if the failpoint fired, which
    pauses or stops the process.
    """
    failpoint = host.failpoint
    if failpoint is None or failpoint.point not in reached_points:
        return False
    failpoint.hits_left -= 1
    if failpoint.hits_left:
        return False
    host.failpoint = None
    failpoint.has_fired = True
    if failpoint.action == "stall":
        host.pause_count += 1
        host.scheduler.call_at(host.scheduler.now_ns + FAILPOINT_STALL_NS, _end_failpoint_stall, host, host.epoch)
    elif failpoint.action == "fail":
        host.listener.on_disk_failure(host, f"the disk failed at the point {failpoint.point}")
    else:
        host.listener.on_planned_crash(host)
    return True


def _end_failpoint_stall(host: SimulatedHost, epoch: int) -> None:
    if epoch == host.epoch:
        resume_host(host)


# --- The timer ---


def _schedule_timer(host: SimulatedHost) -> None:
    """Sets the host's only timer to the next Raft timeout or client request deadline, whichever comes first.

    A timer that is already set is never postponed. If its deadline has moved, the timer just fires early and is then
    set again.
    """
    due_local_ns = host.core.deadline
    if host.pending_requests.by_token:
        due_local_ns = min(due_local_ns, host.pending_requests.earliest_deadline_ns())
    if due_local_ns < host.timer_local_ns:
        host.timer_local_ns = due_local_ns
        host.scheduler.call_at(host.clock.to_global_time(due_local_ns), _fire_timer, host, (host.epoch, due_local_ns))


def reschedule_timer(host: SimulatedHost) -> None:
    """Schedules the host's timer again after its clock has jumped or changed its rate."""
    if host.up:
        host.timer_local_ns = NEVER
        _schedule_timer(host)


def _fire_timer(host: SimulatedHost, timer_id: tuple[int, int]) -> None:
    """Runs the node's event loop when its timer expires.

    The timer is ignored if the process has died since it was set, or if another timer has replaced it.
    """
    if timer_id == (host.epoch, host.timer_local_ns):
        host.timer_local_ns = NEVER
        wake_event_loop(host)
