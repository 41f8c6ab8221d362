"""A simulated host: the driver of one core, with its disk, its clock and its processor. No decision about Raft lives here.

It keeps the rules of the real shell (`raftnode/server.py`): all that arrived while the processor was busy goes into one
turn, a Send or a Reply leaves once everything up to its `after` is durable, the disk takes all that is queued in one write
and one sync, and a failed sync is final. The storage, the recovery and the handling of requests are the node's own.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NoReturn, ParamSpec, Protocol, TypeVar

from splitbrain.harness.sim.env.clock import SimulatedClock
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.env.file_system import PowerCut
from splitbrain.harness.sim.env.network import SimulatedLink
from splitbrain.harness.sim.env.pending_requests import Asking, Desk
from splitbrain.harness.sim.env.scheduler import SimulationScheduler
from splitbrain.harness.sim.env.storage import SimulatedStorage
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
STALL = 500_000_000  # ns, at a point where the node is to stall
MISTAKES = (Exception, SystemExit)  # a node's own code may raise neither to whoever drives it


class StepObserver:
    """Who is told of every step of every host; it may raise, which ends the run (`harness/sim/invariants/step_checks.py`).

    By itself it checks nothing: as on a real cluster, the nodes' own events must show a violation then.
    """

    def on_step(self, host: SimulatedHost, event: Event, effects: list[Effect]) -> None: ...
    def on_durable(self, host: SimulatedHost, batch: Sequence[Persist]) -> None: ...
    def on_send(self, host: SimulatedHost, effects: Sequence[Send | Reply]) -> None: ...
    def on_crash(self, host: SimulatedHost) -> None: ...
    def on_restart(self, host: SimulatedHost, recovered: Recovered) -> None: ...
    def on_disk_replaced(self, host: SimulatedHost) -> None: ...
    def run_full_check(self) -> None: ...


class NodeCodeError(Exception):
    """The node's own code raised what it never must; whatever its host was doing ends with it."""

    def __init__(self, host: SimulatedHost, error: BaseException) -> None:
        super().__init__(f"{host.id}: {error!r}")
        self.host, self.error = host, error


class CoverageProbe(Protocol):
    """Who looks on at one host for what is of interest, and changes nothing (`harness/sim/coverage/probes.py`).

    It is told what a step is about to bring from outside, and of the end of those steps that leave the node in another term
    or role than these, or that it asked for.
    """

    term: int
    role: str
    asked: bool

    def arrives(self, event: Arrived) -> None: ...
    def lost(self, peer: str) -> None: ...
    def after(self, event: Event, effects: list[Effect]) -> None: ...
    def crashed(self) -> None: ...
    def restarted(self, recovered: Recovered) -> None: ...


class Surroundings(Protocol):
    """What a host tells the cluster that it stands in."""

    def noted(self, host: SimulatedHost, kind: str, fields: dict[str, Any]) -> None:
        """A protocol event."""

    def stopped(self, host: SimulatedHost, why: str) -> None:
        """The node ends itself, or does not come to start, since its disk failed."""

    def refused(self, host: SimulatedHost, why: str) -> None:
        """The node does not start on what it finds on its disk."""

    def overlooked(self, host: SimulatedHost) -> None:
        """The node starts on a disk that has rotted under what was durable."""

    def burnt(self, host: SimulatedHost) -> None:
        """The fuse has burnt down: the process is to die now, in the midst of what it is doing."""


@dataclass(slots=True)
class SimulatedFailpoint:
    """A point of a node's work at which something is to happen to it, by the names of `raftnode/bodies.py`."""

    point: str
    hits_left: int  # how often the node comes there until then
    action: str
    has_fired: bool = False


class SimulatedHost:
    """One node's process and machine. `up` is whether the process is there; a paused one is."""

    __slots__ = (
        *(
            "build",
            "builds",
            "clock",
            "core",
            "pending_requests",
            "disk",
            "epoch",
            "free_at",
            "effects_until_crash",
            "deferred_effects",
            "id",
        ),
        *(
            "start_count",
            "links",
            "lost",
            "mark",
            "messages",
            "more",
            "probe",
            "initial_configuration",
            "pause_count",
            "persisted",
            "has_bit_rot",
        ),
        *(
            "surroundings",
            "timer_at",
            "failpoint",
            "cpu_time_ns",
            "turn_due",
            "iteration_count",
            "up",
            "observer",
            "scheduler",
        ),
    )

    def __init__(
        self,
        id: str,  # noqa: A002 - the paper's word for it
        world: SimulationScheduler,
        links: dict[str, SimulatedLink],
        conditions: Conditions,
        builds: Sequence[Build],
        surroundings: Surroundings,
        watch: StepObserver,
    ) -> None:
        self.id, self.scheduler, self.links, self.builds = id, world, links, builds
        self.build = builds[0]  # of the present life: each has the next one
        self.surroundings, self.observer = surroundings, watch
        self.initial_configuration = Configuration(tuple(sorted((id, *links))))  # what it is begun with
        self.mark = int.from_bytes(id.encode()[-8:], "big")  # stands for its name in the digest of the run
        self.probe: CoverageProbe | None = None
        self.cpu_time_ns = conditions.host.turn  # ns of processor time; a fault makes it longer
        self.iteration_count = 0  # that were taken
        self.clock = SimulatedClock(world, round((2 * world.draw_once(f"clock/{id}") - 1) * conditions.host.drift_ppm))
        self.disk = SimulatedStorage(conditions, world.create_rng(f"disk/{id}"))
        if conditions.host.incarnations:
            self.disk.incarnation = 1 + int(world.draw_once(f"incarnation/{id}") * (1 << 62))
        self.core: Core  # of the present life
        self.up = False
        self.pause_count = 0  # faults that stop the process now
        self.has_bit_rot = False  # a bit has flipped in what its disk held durably: a fault
        self.epoch = 0  # counts starts and ends of the process: what was meant for another life finds nobody
        self.start_count = 0  # the number of the start on this disk, from 1
        self.effects_until_crash = -1  # effects until the process dies in the midst of performing them; -1: it does not
        self.failpoint: SimulatedFailpoint | None = (
            None  # a point of its work at which something is to happen to it: a fault
        )
        self.forget_all()

    def forget_all(self) -> None:
        """What a process has in memory beside its core."""
        self.persisted = 0
        self.pending_requests = Desk(self.build.answers, self.build.limits.request_timeout)
        self.disk.forget()
        self.deferred_effects: dict[int, list[Send | Reply]] = {}  # by `after`
        self.messages: list[Message] = []
        self.lost: list[str] = []
        self.timer_at = NEVER  # local ns
        self.free_at = 0
        self.turn_due, self.more = False, True  # more: anything but messages has come since the last turn

    # --- the life of the process ----------------------------------------------------------------------------------

    def start(self, _one: Any = None, _other: Any = None) -> None:
        """Starts the process on what the disk holds; says so if the node refuses."""
        self.epoch += 1
        self.up, self.effects_until_crash = True, -1
        self.build = self.builds[self.start_count % len(self.builds)]
        self.forget_all()
        try:
            recovered = self.disk.open(self.id, self.build)
        except (StorageError, OSError) as error:
            self.up = False
            self.disk.files.on_process_killed()
            tell = self.surroundings.stopped if isinstance(error, OSError) else self.surroundings.refused
            tell(self, str(error))
            return
        except MISTAKES as error:
            fail(self, error)
        if self.has_bit_rot:
            self.surroundings.overlooked(self)
            return
        self.start_count, self.disk.files.unsynced_appends = recovered.starts, {}
        self.core = begun(self, recovered)
        self.observer.on_restart(self, recovered)
        if self.probe is not None:
            self.probe.restarted(recovered)
        take_turn(self, self.epoch)

    def end(self, *, power: bool) -> None:
        """The process is gone; what its disk keeps is another matter (`disk.py`). Without power nobody closes connections."""
        self.up, self.pause_count = False, 0
        self.epoch += 1
        self.observer.on_crash(self)
        if self.probe is not None:
            self.probe.crashed()
        if not power:
            self.pending_requests.break_off()
        self.forget_all()

    # --- what comes in --------------------------------------------------------------------------------------------

    def receive(self, message: Message, _other: Any = None) -> None:
        """A peer's message has arrived."""
        if self.up:
            self.messages.append(message)
            if self.scheduler.now_ns < self.free_at or self.turn_due:
                wake(self)
            else:
                take_turn(self, self.epoch)

    def lose(self, peer: str, _other: Any = None) -> None:
        """The connection to a peer is broken."""
        if self.up:
            self.lost.append(peer)
            stir(self)

    def ask(self, call: Call, asking: Asking) -> None:
        """A client's request has arrived at a process that is up."""
        call_node(self, self.pending_requests.take, call, asking, self.clock.now())
        if self.pending_requests.first_timeout() < self.timer_at != NEVER:
            arm(self)
        stir(self)

    def forget(self, token: int, _other: Any = None) -> None:
        """The client behind a token is gone."""
        if self.up and self.pending_requests.forget(token):
            stir(self)


def die_starting(host: SimulatedHost, operations: int) -> None:
    """The process dies while it recovers, after so many operations on its disk; or it has come to the end of that by then."""
    host.disk.files.operations_until_power_cut = operations
    try:
        host.disk.open(host.id, host.build)
    except (PowerCut, StorageError, OSError):
        return
    except MISTAKES as error:
        fail(host, error)


def call_node(host: SimulatedHost, act: Callable[P, T], *given: P.args, **named: P.kwargs) -> T:
    """Calls the node's own code. Raises NodeFailed for whatever that raises."""
    try:
        return act(*given, **named)
    except MISTAKES as error:
        fail(host, error)


def fail(host: SimulatedHost, error: BaseException) -> NoReturn:
    """Raises NodeFailed for what the node's own code raised; what came from ours below it (a disk, a draw) as it is."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is not None and trace.tb_frame.f_globals.get("__name__", "").startswith("splitbrain.harness."):
        raise error
    raise NodeCodeError(host, error) from error


def begun(host: SimulatedHost, recovered: Recovered) -> Core:
    """The core of a new life, as the disk has it."""
    return call_node(
        host,
        recover,
        id=host.id,
        configuration=host.initial_configuration,
        limits=host.build.limits,
        rules=host.build.rules,
        machine=host.build.machine,
        draw_timeout=partial(draw_timeout, host),
        hard_state=recovered.hard_state,
        entries=recovered.entries,
        life=recovered.starts,
        incarnation=recovered.incarnation,
        base=recovered.base,
        loaded=recovered.loaded,
        promised=recovered.patience,
    )


def draw_timeout(host: SimulatedHost, term: int, attempt: int) -> int:
    """An election timeout (ns)."""
    limits = host.build.limits
    drawn = host.scheduler.draw_once(f"timeout/{host.id}/{host.start_count}/{term}/{attempt}")
    return limits.election_min + int(drawn * (limits.election_max - limits.election_min + 1))


# --- one turn ---------------------------------------------------------------------------------------------------------


def wake(host: SimulatedHost) -> None:
    """There will be a turn as soon as the processor is free, with all that has come until then."""
    if host.turn_due or host.pause_count:
        return
    if host.scheduler.now_ns >= host.free_at:
        take_turn(host, host.epoch)
    else:
        host.turn_due = True
        host.scheduler.call_at(host.free_at, take_turn, host, host.epoch)


def stir(host: SimulatedHost) -> None:
    """Something else than a message has come."""
    host.more = True
    wake(host)


def resume_host(host: SimulatedHost) -> None:
    """A pause is over; after the last one everything that has come meanwhile, timers included, comes at once."""
    host.pause_count -= 1
    if not host.pause_count:
        if host.disk.waits:
            sync(host)
        if host.up:  # the disk may have failed by now
            stir(host)


def take_turn(host: SimulatedHost, epoch: int) -> None:
    """Tells the core everything that has come, and performs what it asks for."""
    if epoch != host.epoch:
        return  # what was to come to another life
    host.turn_due = False
    if host.pause_count:
        return
    now = host.clock.now()
    host.iteration_count += 1
    host.free_at = host.scheduler.now_ns + host.cpu_time_ns
    if host.more:
        take_more(host, now)
    else:
        event = Arrived(tuple(host.messages))
        host.messages = []
        if host.probe is not None:
            host.probe.arrives(event)
        perform(host, event, now)
    if host.core.deadline < host.timer_at and host.epoch == epoch:
        if now >= host.core.deadline:
            perform(host, TICKED, now)
        if host.epoch == epoch:
            arm(host)


def take_more(host: SimulatedHost, now: int) -> None:
    """The part of a turn to which not only messages have come, in the order of the real shell; `now` is local.

    Whoever dies in the midst of it has forgotten all that is left to be told (`forget_all`).
    """
    host.more = False
    if host.timer_at == NEVER:  # it has rung; until it does nothing is overdue
        call_node(host, host.pending_requests.expire, now)
    if host.disk.done > host.persisted:
        host.persisted = host.disk.done
        release(host)
        perform(host, Persisted(host.persisted), now)
    while host.lost:
        peer = host.lost.pop(0)
        if host.probe is not None:
            host.probe.lost(peer)
        perform(host, ConnectionLost(peer), now)
    while host.disk.news:
        perform(host, host.disk.news.pop(0), now)
    if host.messages or host.pending_requests.asked:
        event = Arrived(tuple(host.messages), tuple(host.pending_requests.asked))
        host.messages, host.pending_requests.asked = [], []
        if host.probe is not None:
            host.probe.arrives(event)
        perform(host, event, now)
    if host.pending_requests.forgotten:
        gone, host.pending_requests.forgotten = tuple(host.pending_requests.forgotten), []
        perform(host, Forgotten(gone), now)


def perform(host: SimulatedHost, event: Event, now: int) -> None:
    """One step of the core at `now` (local), and what it asks for, in order; the process may die in the midst of it."""
    core, onlooker = host.core, host.probe
    effects = call_node(host, step, core, event, now)
    host.observer.on_step(host, event, effects)
    if not effects:
        return
    if onlooker is not None and (core.term != onlooker.term or core.role != onlooker.role or onlooker.asked):
        onlooker.after(event, effects)
    persisted, burning, writes = host.persisted, host.effects_until_crash >= 0, False
    leaving: list[Send | Reply] = []
    for effect in effects:
        if burning:
            if host.effects_until_crash == 0:
                leave(host, leaving)
                host.surroundings.burnt(host)
                return
            host.effects_until_crash -= 1
        if type(effect) is Note:
            host.surroundings.noted(host, effect.kind, effect.fields)
        elif type(effect) is Persist:
            writes = True
            host.disk.queue.append(effect)
            host.scheduler.mix_into_hash(host.mark, int.from_bytes(core.log.chain[-1], "big"), effect.hard_state.term)
        elif type(effect) is SaveSnapshot or type(effect) is KeepSnapshot:
            writes = True
            host.disk.orders.append(effect)
        elif effect.after <= persisted:
            leaving.append(effect)
        else:
            host.deferred_effects.setdefault(effect.after, []).append(effect)
    if leaving:
        leave(host, leaving)
    if writes and not host.disk.busy:
        sync(host)


def leave(host: SimulatedHost, effects: Sequence[Send | Reply]) -> None:
    """Messages and answers go out."""
    host.observer.on_send(host, effects)
    for effect in effects:
        if type(effect) is Send:
            try:
                link = host.links[effect.to]
            except KeyError:
                raise NodeCodeError(host, AssertionError(f"sends to {effect.to}, which is no other node")) from None
            message: Message | None = effect.message
            if type(message) is InstallSnapshot:
                message = filled(host, message)
            if message is not None:
                link.send(link.arrive, message)
        else:
            call_node(host, host.pending_requests.reply, effect.token, effect.outcome)


def filled(host: SimulatedHost, message: InstallSnapshot) -> InstallSnapshot | None:
    """The message with a part of the snapshot that it is of; None where that has gone from the disk."""
    assert host.disk.journal is not None, "a node that is up has opened its log"
    return call_node(host, host.disk.journal.snapshots.filled, message)


def release(host: SimulatedHost) -> None:
    """Lets go what waited for the disk."""
    held = host.deferred_effects
    for number in sorted([number for number in held if number <= host.persisted]):
        leave(host, held.pop(number))


def sync(host: SimulatedHost) -> None:
    """The disk takes what waits for it; a write that fails ends the node, since a second try could lie."""
    if host.failpoint is not None and springs(host, host.disk.ahead()):
        return
    try:
        time = host.disk.begin()
    except OSError as error:
        host.surroundings.stopped(host, f"the disk failed: {error}")
        return
    except MISTAKES as error:
        fail(host, error)
    host.scheduler.call_at(host.scheduler.now_ns + time, synced, host, host.epoch)


def synced(host: SimulatedHost, epoch: int) -> None:
    """A sync has ended. A process that is paused hears of it, and begins the next, when it goes on; one that is gone, never."""
    if epoch != host.epoch:
        return
    batch = host.disk.complete()
    if batch:
        host.observer.on_durable(host, batch)
    if host.failpoint is not None:
        springs(host, ("after-sync",) if batch else ("after-snapshot",) if host.disk.news else ())
    if host.disk.waits and not host.pause_count:
        sync(host)
    if epoch == host.epoch:
        stir(host)


def springs(host: SimulatedHost, points: Sequence[str]) -> bool:
    """The process has come to these points of its work; whether something happens to it there that keeps it from going on."""
    trap = host.failpoint
    if trap is None or trap.point not in points:
        return False
    trap.hits_left -= 1
    if trap.hits_left:
        return False
    host.failpoint, trap.has_fired = None, True
    if trap.action == "stall":
        host.pause_count += 1
        host.scheduler.call_at(host.scheduler.now_ns + STALL, _stalled, host, host.epoch)
    elif trap.action == "fail":
        host.surroundings.stopped(host, f"the disk failed at the point {trap.point}")
    else:
        host.surroundings.burnt(host)
    return True


def _stalled(host: SimulatedHost, epoch: int) -> None:
    if epoch == host.epoch:
        resume_host(host)


def arm(host: SimulatedHost) -> None:
    """One timer for the core's deadline and for the first client that will have waited too long.

    A later deadline needs no new timer: the one that there is will find, when it rings, that it came too early.
    """
    due = host.core.deadline
    if host.pending_requests.waiting:
        due = min(due, host.pending_requests.first_timeout())
    if due < host.timer_at:
        host.timer_at = due
        host.scheduler.call_at(host.clock.to_global_time(due), ring, host, (host.epoch, due))


def reschedule_timer(host: SimulatedHost) -> None:
    """The clock runs otherwise from now on: what waits for it is looked at anew."""
    if host.up:
        host.timer_at = NEVER
        arm(host)


def ring(host: SimulatedHost, which: tuple[int, int]) -> None:
    """A timer rings; one that belongs to another life, or that an earlier one has taken the place of, for nobody."""
    if which == (host.epoch, host.timer_at):
        host.timer_at = NEVER
        stir(host)
