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

from splitbrain.harness.sim.env.clock import Clock
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.env.disk import PowerCut
from splitbrain.harness.sim.env.network import Link
from splitbrain.harness.sim.env.pending_requests import Asking, Desk
from splitbrain.harness.sim.env.scheduler import World
from splitbrain.harness.sim.env.storage import SimulatedDisk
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


class Watching:
    """Who is told of every step of every host; it may raise, which ends the run (`harness/sim/invariants/step.py`).

    By itself it checks nothing: as on a real cluster, the nodes' own events must show a violation then.
    """

    def after(self, host: Host, event: Event, effects: list[Effect]) -> None: ...
    def durable(self, host: Host, batch: Sequence[Persist]) -> None: ...
    def left(self, host: Host, effects: Sequence[Send | Reply]) -> None: ...
    def crashed(self, host: Host) -> None: ...
    def restarted(self, host: Host, recovered: Recovered) -> None: ...
    def replaced(self, host: Host) -> None: ...
    def everything(self) -> None: ...


class NodeFailed(Exception):
    """The node's own code raised what it never must; whatever its host was doing ends with it."""

    def __init__(self, host: Host, error: BaseException) -> None:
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

    def noted(self, host: Host, kind: str, fields: dict[str, Any]) -> None:
        """A protocol event."""

    def stopped(self, host: Host, why: str) -> None:
        """The node ends itself, or does not come to start, since its disk failed."""

    def refused(self, host: Host, why: str) -> None:
        """The node does not start on what it finds on its disk."""

    def overlooked(self, host: Host) -> None:
        """The node starts on a disk that has rotted under what was durable."""

    def burnt(self, host: Host) -> None:
        """The fuse has burnt down: the process is to die now, in the midst of what it is doing."""


@dataclass(slots=True)
class Trap:
    """A point of a node's work at which something is to happen to it, by the names of `raftnode/bodies.py`."""

    point: str
    left: int  # how often the node comes there until then
    act: str
    sprung: bool = False


class Host:
    """One node's process and machine. `up` is whether the process is there; a paused one is."""

    __slots__ = (
        *("build", "builds", "clock", "core", "desk", "disk", "epoch", "free_at", "fuse", "held", "id"),
        *("life", "links", "lost", "mark", "messages", "more", "onlooker", "origin", "paused", "persisted", "rotten"),
        *("surroundings", "timer_at", "trap", "turn", "turn_due", "turns", "up", "watch", "world"),
    )

    def __init__(
        self,
        id: str,  # noqa: A002 - the paper's word for it
        world: World,
        links: dict[str, Link],
        conditions: Conditions,
        builds: Sequence[Build],
        surroundings: Surroundings,
        watch: Watching,
    ) -> None:
        self.id, self.world, self.links, self.builds = id, world, links, builds
        self.build = builds[0]  # of the present life: each has the next one
        self.surroundings, self.watch = surroundings, watch
        self.origin = Configuration(tuple(sorted((id, *links))))  # what it is begun with
        self.mark = int.from_bytes(id.encode()[-8:], "big")  # stands for its name in the digest of the run
        self.onlooker: CoverageProbe | None = None
        self.turn = conditions.host.turn  # ns of processor time; a fault makes it longer
        self.turns = 0  # that were taken
        self.clock = Clock(world, round((2 * world.once(f"clock/{id}") - 1) * conditions.host.drift_ppm))
        self.disk = SimulatedDisk(conditions, world.stream(f"disk/{id}"))
        if conditions.host.incarnations:
            self.disk.incarnation = 1 + int(world.once(f"incarnation/{id}") * (1 << 62))
        self.core: Core  # of the present life
        self.up = False
        self.paused = 0  # faults that stop the process now
        self.rotten = False  # a bit has flipped in what its disk held durably: a fault
        self.epoch = 0  # counts starts and ends of the process: what was meant for another life finds nobody
        self.life = 0  # the number of the start on this disk, from 1
        self.fuse = -1  # effects until the process dies in the midst of performing them; -1: it does not
        self.trap: Trap | None = None  # a point of its work at which something is to happen to it: a fault
        self.forget_all()

    def forget_all(self) -> None:
        """What a process has in memory beside its core."""
        self.persisted = 0
        self.desk = Desk(self.build.answers, self.build.limits.request_timeout)
        self.disk.forget()
        self.held: dict[int, list[Send | Reply]] = {}  # by `after`
        self.messages: list[Message] = []
        self.lost: list[str] = []
        self.timer_at = NEVER  # local ns
        self.free_at = 0
        self.turn_due, self.more = False, True  # more: anything but messages has come since the last turn

    # --- the life of the process ----------------------------------------------------------------------------------

    def start(self, _one: Any = None, _other: Any = None) -> None:
        """Starts the process on what the disk holds; says so if the node refuses."""
        self.epoch += 1
        self.up, self.fuse = True, -1
        self.build = self.builds[self.life % len(self.builds)]
        self.forget_all()
        try:
            recovered = self.disk.open(self.id, self.build)
        except (StorageError, OSError) as error:
            self.up = False
            self.disk.files.kill()
            tell = self.surroundings.stopped if isinstance(error, OSError) else self.surroundings.refused
            tell(self, str(error))
            return
        except MISTAKES as error:
            fail(self, error)
        if self.rotten:
            self.surroundings.overlooked(self)
            return
        self.life, self.disk.files.unsynced = recovered.starts, {}
        self.core = begun(self, recovered)
        self.watch.restarted(self, recovered)
        if self.onlooker is not None:
            self.onlooker.restarted(recovered)
        take_turn(self, self.epoch)

    def end(self, *, power: bool) -> None:
        """The process is gone; what its disk keeps is another matter (`disk.py`). Without power nobody closes connections."""
        self.up, self.paused = False, 0
        self.epoch += 1
        self.watch.crashed(self)
        if self.onlooker is not None:
            self.onlooker.crashed()
        if not power:
            self.desk.break_off()
        self.forget_all()

    # --- what comes in --------------------------------------------------------------------------------------------

    def receive(self, message: Message, _other: Any = None) -> None:
        """A peer's message has arrived."""
        if self.up:
            self.messages.append(message)
            if self.world.now < self.free_at or self.turn_due:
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
        call_node(self, self.desk.take, call, asking, self.clock.now())
        if self.desk.first_timeout() < self.timer_at != NEVER:
            arm(self)
        stir(self)

    def forget(self, token: int, _other: Any = None) -> None:
        """The client behind a token is gone."""
        if self.up and self.desk.forget(token):
            stir(self)


def die_starting(host: Host, operations: int) -> None:
    """The process dies while it recovers, after so many operations on its disk; or it has come to the end of that by then."""
    host.disk.files.cut_after = operations
    try:
        host.disk.open(host.id, host.build)
    except (PowerCut, StorageError, OSError):
        return
    except MISTAKES as error:
        fail(host, error)


def call_node(host: Host, act: Callable[P, T], *given: P.args, **named: P.kwargs) -> T:
    """Calls the node's own code. Raises NodeFailed for whatever that raises."""
    try:
        return act(*given, **named)
    except MISTAKES as error:
        fail(host, error)


def fail(host: Host, error: BaseException) -> NoReturn:
    """Raises NodeFailed for what the node's own code raised; what came from ours below it (a disk, a draw) as it is."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is not None and trace.tb_frame.f_globals.get("__name__", "").startswith("splitbrain.harness."):
        raise error
    raise NodeFailed(host, error) from error


def begun(host: Host, recovered: Recovered) -> Core:
    """The core of a new life, as the disk has it."""
    return call_node(
        host,
        recover,
        id=host.id,
        configuration=host.origin,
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


def draw_timeout(host: Host, term: int, attempt: int) -> int:
    """An election timeout (ns)."""
    limits = host.build.limits
    drawn = host.world.once(f"timeout/{host.id}/{host.life}/{term}/{attempt}")
    return limits.election_min + int(drawn * (limits.election_max - limits.election_min + 1))


# --- one turn ---------------------------------------------------------------------------------------------------------


def wake(host: Host) -> None:
    """There will be a turn as soon as the processor is free, with all that has come until then."""
    if host.turn_due or host.paused:
        return
    if host.world.now >= host.free_at:
        take_turn(host, host.epoch)
    else:
        host.turn_due = True
        host.world.at(host.free_at, take_turn, host, host.epoch)


def stir(host: Host) -> None:
    """Something else than a message has come."""
    host.more = True
    wake(host)


def go_on(host: Host) -> None:
    """A pause is over; after the last one everything that has come meanwhile, timers included, comes at once."""
    host.paused -= 1
    if not host.paused:
        if host.disk.waits:
            sync(host)
        if host.up:  # the disk may have failed by now
            stir(host)


def take_turn(host: Host, epoch: int) -> None:
    """Tells the core everything that has come, and performs what it asks for."""
    if epoch != host.epoch:
        return  # what was to come to another life
    host.turn_due = False
    if host.paused:
        return
    now = host.clock.now()
    host.turns += 1
    host.free_at = host.world.now + host.turn
    if host.more:
        take_more(host, now)
    else:
        event = Arrived(tuple(host.messages))
        host.messages = []
        if host.onlooker is not None:
            host.onlooker.arrives(event)
        perform(host, event, now)
    if host.core.deadline < host.timer_at and host.epoch == epoch:
        if now >= host.core.deadline:
            perform(host, TICKED, now)
        if host.epoch == epoch:
            arm(host)


def take_more(host: Host, now: int) -> None:
    """The part of a turn to which not only messages have come, in the order of the real shell; `now` is local.

    Whoever dies in the midst of it has forgotten all that is left to be told (`forget_all`).
    """
    host.more = False
    if host.timer_at == NEVER:  # it has rung; until it does nothing is overdue
        call_node(host, host.desk.expire, now)
    if host.disk.done > host.persisted:
        host.persisted = host.disk.done
        release(host)
        perform(host, Persisted(host.persisted), now)
    while host.lost:
        peer = host.lost.pop(0)
        if host.onlooker is not None:
            host.onlooker.lost(peer)
        perform(host, ConnectionLost(peer), now)
    while host.disk.news:
        perform(host, host.disk.news.pop(0), now)
    if host.messages or host.desk.asked:
        event = Arrived(tuple(host.messages), tuple(host.desk.asked))
        host.messages, host.desk.asked = [], []
        if host.onlooker is not None:
            host.onlooker.arrives(event)
        perform(host, event, now)
    if host.desk.forgotten:
        gone, host.desk.forgotten = tuple(host.desk.forgotten), []
        perform(host, Forgotten(gone), now)


def perform(host: Host, event: Event, now: int) -> None:
    """One step of the core at `now` (local), and what it asks for, in order; the process may die in the midst of it."""
    core, onlooker = host.core, host.onlooker
    effects = call_node(host, step, core, event, now)
    host.watch.after(host, event, effects)
    if not effects:
        return
    if onlooker is not None and (core.term != onlooker.term or core.role != onlooker.role or onlooker.asked):
        onlooker.after(event, effects)
    persisted, burning, writes = host.persisted, host.fuse >= 0, False
    leaving: list[Send | Reply] = []
    for effect in effects:
        if burning:
            if host.fuse == 0:
                leave(host, leaving)
                host.surroundings.burnt(host)
                return
            host.fuse -= 1
        if type(effect) is Note:
            host.surroundings.noted(host, effect.kind, effect.fields)
        elif type(effect) is Persist:
            writes = True
            host.disk.queue.append(effect)
            host.world.mix(host.mark, int.from_bytes(core.log.chain[-1], "big"), effect.hard_state.term)
        elif type(effect) is SaveSnapshot or type(effect) is KeepSnapshot:
            writes = True
            host.disk.orders.append(effect)
        elif effect.after <= persisted:
            leaving.append(effect)
        else:
            host.held.setdefault(effect.after, []).append(effect)
    if leaving:
        leave(host, leaving)
    if writes and not host.disk.busy:
        sync(host)


def leave(host: Host, effects: Sequence[Send | Reply]) -> None:
    """Messages and answers go out."""
    host.watch.left(host, effects)
    for effect in effects:
        if type(effect) is Send:
            try:
                link = host.links[effect.to]
            except KeyError:
                raise NodeFailed(host, AssertionError(f"sends to {effect.to}, which is no other node")) from None
            message: Message | None = effect.message
            if type(message) is InstallSnapshot:
                message = filled(host, message)
            if message is not None:
                link.send(link.arrive, message)
        else:
            call_node(host, host.desk.reply, effect.token, effect.outcome)


def filled(host: Host, message: InstallSnapshot) -> InstallSnapshot | None:
    """The message with a part of the snapshot that it is of; None where that has gone from the disk."""
    assert host.disk.journal is not None, "a node that is up has opened its log"
    return call_node(host, host.disk.journal.snapshots.filled, message)


def release(host: Host) -> None:
    """Lets go what waited for the disk."""
    held = host.held
    for number in sorted([number for number in held if number <= host.persisted]):
        leave(host, held.pop(number))


def sync(host: Host) -> None:
    """The disk takes what waits for it; a write that fails ends the node, since a second try could lie."""
    if host.trap is not None and springs(host, host.disk.ahead()):
        return
    try:
        time = host.disk.begin()
    except OSError as error:
        host.surroundings.stopped(host, f"the disk failed: {error}")
        return
    except MISTAKES as error:
        fail(host, error)
    host.world.at(host.world.now + time, synced, host, host.epoch)


def synced(host: Host, epoch: int) -> None:
    """A sync has ended. A process that is paused hears of it, and begins the next, when it goes on; one that is gone, never."""
    if epoch != host.epoch:
        return
    batch = host.disk.complete()
    if batch:
        host.watch.durable(host, batch)
    if host.trap is not None:
        springs(host, ("after-sync",) if batch else ("after-snapshot",) if host.disk.news else ())
    if host.disk.waits and not host.paused:
        sync(host)
    if epoch == host.epoch:
        stir(host)


def springs(host: Host, points: Sequence[str]) -> bool:
    """The process has come to these points of its work; whether something happens to it there that keeps it from going on."""
    trap = host.trap
    if trap is None or trap.point not in points:
        return False
    trap.left -= 1
    if trap.left:
        return False
    host.trap, trap.sprung = None, True
    if trap.act == "stall":
        host.paused += 1
        host.world.at(host.world.now + STALL, _stalled, host, host.epoch)
    elif trap.act == "fail":
        host.surroundings.stopped(host, f"the disk failed at the point {trap.point}")
    else:
        host.surroundings.burnt(host)
    return True


def _stalled(host: Host, epoch: int) -> None:
    if epoch == host.epoch:
        go_on(host)


def arm(host: Host) -> None:
    """One timer for the core's deadline and for the first client that will have waited too long.

    A later deadline needs no new timer: the one that there is will find, when it rings, that it came too early.
    """
    due = host.core.deadline
    if host.desk.waiting:
        due = min(due, host.desk.first_timeout())
    if due < host.timer_at:
        host.timer_at = due
        host.world.at(host.clock.world_time(due), ring, host, (host.epoch, due))


def rearm(host: Host) -> None:
    """The clock runs otherwise from now on: what waits for it is looked at anew."""
    if host.up:
        host.timer_at = NEVER
        arm(host)


def ring(host: Host, which: tuple[int, int]) -> None:
    """A timer rings; one that belongs to another life, or that an earlier one has taken the place of, for nobody."""
    if which == (host.epoch, host.timer_at):
        host.timer_at = NEVER
        stir(host)
