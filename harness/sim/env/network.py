"""The network between hosts and clients: delays, loss, doubles, cuts, clogs and broken connections, each link on its own.

A link is directed, from one place to another; a place is a node, with the clients that stand beside it. As a stream (the
default, as the real transport is TCP) a link keeps the order of what it carries, and what it loses it loses from some
point on: the connection breaks, and its sender hears of that. As datagrams every message is on its own: lost, doubled,
overtaken, or delivered long after to a node that has been started anew. Raft must survive all of this (paper section 5.1:
messages may be lost, delayed, duplicated and reordered), so a run may draw any of it.

A cut link loses the datagrams that are sent over it. A stream holds them, as TCP sends again until somebody says that they
came; between nodes a connection of which something has waited for so long as a real node waits (`raftnode/peers.py`)
breaks, and what waited is lost with it. A clogged link, and a cut one that is told to hold, holds everything and delivers it
at once after the heal, as something in between that has taken it: messages of the past, which find stale promises best.
Whose connection has broken dials again after the pauses of a real node; what it sends until it is heard is lost.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappush
from math import log
from typing import Any

import msgspec

from splitbrain.harness.sim.env.config import MILLISECOND, NetworkConditions
from splitbrain.harness.sim.env.scheduler import SimulationScheduler

Arrive = Callable[[Any, Any], None]
UNACKNOWLEDGED = 1_000 * MILLISECOND  # until a connection on which nothing passes is given up
RESENT = 200_000_000  # ns until what a stream has lost is sent again


def _unseeded() -> float:
    """Stands for a link's randomness until that is needed: many a link never carries anything."""
    raise AssertionError("a link is seeded before it draws")


class SimulatedLink:
    """What goes from one place to another: `send(arrive, what)` calls `arrive(what, link)` when it gets there, if it does."""

    def __init__(self, world: SimulationScheduler, name: str, conditions: NetworkConditions) -> None:
        self._world, self._name = world, name
        self._floor, self._mean, self._late_times = conditions.floor, conditions.mean, conditions.late_times
        self.is_stream = conditions.stream
        self._draw = _unseeded
        self._last = 0  # ns: when the last message of the stream arrives
        self.partition_count = 0  # faults that cut it now
        self.clog_count = 0  # faults that hold what is sent now
        self.held_messages: list[tuple[Arrive, Any]] = []
        self.is_disconnected = False  # the stream's connection is, and its sender dials
        self.broke: Callable[[], None] | None = None  # the sender gives up; None: it has the patience of clients
        self._waits = 0  # when what is held has waited for too long (ns); 0: nobody looks
        self.delay = self.jitter = 0  # ns, of faults
        self.loss, self.double, self.late = conditions.loss, conditions.double, conditions.late
        self.lost_count = 0  # messages
        self.impaired_path_count = 0  # messages while faults or conditions act on what is carried
        self.disturbed_count = 0  # messages that chance has lost, doubled or made late
        self.arrive: Arrive  # where messages of a node go; whoever makes the world sets it
        self.send: Callable[[Arrive, Any], None] = self._send_first

    def adjust_impairments(
        self,
        *,
        partitions: int = 0,
        clogs: int = 0,
        delay_ns: int = 0,
        jitter_ns: int = 0,
        loss: float = 0.0,
        duplication: float = 0.0,
        late: float = 0.0,
    ) -> None:
        """A fault begins to act on the link, or ends, with the same numbers below zero."""
        self.partition_count += partitions
        self.clog_count += clogs
        self.delay += delay_ns
        self.jitter += jitter_ns
        # Rounded: what a subtraction leaves of a rate would be a rate of its own.
        self.loss = max(0.0, round(self.loss + loss, 9))
        self.double = max(0.0, round(self.double + duplication, 9))
        self.late = max(0.0, round(self.late + late, 9))
        self.send = self._send_first

    # --- ways to send: one of them is in force until the next change ------------------------------------------------

    def _send_first(self, arrive: Arrive, what: Any) -> None:
        """Finds out what the link does with messages from now on. Many a link never carries any: it is seeded here."""
        if self._draw is _unseeded:
            self._draw = self._world.create_rng(f"link/{self._name}").random
        if self.is_disconnected:
            self.send = self._drop
        elif self.clog_count or self.partition_count:
            self.send = self._stop
        elif self.loss or self.double:
            self.send = self._carry_badly
        elif self.late or self.jitter or self.delay or not self.is_stream:
            self.send = self._carry_slowly
        else:
            self.send = self._carry
        self.send(arrive, what)

    def _stop(self, arrive: Arrive, what: Any) -> None:
        if self.clog_count or self.is_stream:
            self.held_messages.append((arrive, what))
        if self.is_stream and not self.clog_count and self.broke is not None and not self._waits:
            self._waits = self._world.now_ns + UNACKNOWLEDGED
            self._world.call_at(self._waits, self._give_up, self._waits)
        self.lost_count += 1

    def _give_up(self, waits: int, _other: Any) -> None:
        if waits == self._waits and self.broke is not None:
            self._waits = 0
            self.broke()

    def _drop(self, _arrive: Arrive, _what: Any) -> None:
        """There is no connection."""
        self.lost_count += 1

    def _carry(self, arrive: Arrive, what: Any) -> None:
        """A stream with nothing wrong."""
        world = self._world
        time = world.now_ns + int(self._floor - log(1.0 - self._draw()) * self._mean)
        if time <= self._last:
            time = self._last + 1
        self._last = time
        heappush(world.heap, (time, next(world.numbers), arrive, what, self))  # world.at, without a call

    def _carry_slowly(self, arrive: Arrive, what: Any, more: int = 0) -> None:
        """It arrives after a delay of its own, and `more` (ns)."""
        draw, world = self._draw, self._world
        self.impaired_path_count += 1
        delay = self._floor - log(1.0 - draw()) * self._mean
        if self.late and draw() < self.late:
            delay *= self._late_times
            self.disturbed_count += 1
        if self.jitter:
            delay += draw() * self.jitter
        time = world.now_ns + int(delay) + self.delay + more
        if self.is_stream:
            # All that follows waits for it: no real connection stands still for longer and goes on.
            if time > world.now_ns + UNACKNOWLEDGED:
                time = world.now_ns + UNACKNOWLEDGED
            if time <= self._last:
                time = self._last + 1
            self._last = time
        heappush(world.heap, (time, next(world.numbers), arrive, what, self))  # as above

    def _carry_badly(self, arrive: Arrive, what: Any) -> None:
        """Whether it arrives, and how often, is a matter of chance."""
        draw = self._draw
        if self.loss and draw() < self.loss:
            self.lost_count += 1
            self.impaired_path_count += 1
            self.disturbed_count += 1
            if self.is_stream:
                # Over a stream nothing is lost for itself: it is sent again, and everything behind it waits.
                self._carry_slowly(arrive, what, RESENT)
            return
        self._carry_slowly(arrive, what)
        if self.double and not self.is_stream and draw() < self.double:
            self.disturbed_count += 1
            self._carry_slowly(arrive, what)

    def reset_connection(self) -> None:
        """Breaks the connection: what is under way on a stream is lost, and what is held."""
        self._last = 0
        if self.is_stream:
            self.lost_count += self._world.cancel_events_of(self)
            self.drop_held()

    def drop_held(self) -> None:
        """What a stream holds is gone, as with the machine whose memory it is in."""
        if self.is_stream:
            self.held_messages.clear()
            self._waits = 0

    def release_held_messages(self) -> None:
        """Delivers what was held, each message with a delay of its own, unless another fault stops it still."""
        if self.clog_count or self.partition_count:
            return
        self._waits = 0
        held, self.held_messages = self.held_messages, []
        for arrive, what in held:
            self.send(arrive, what)


def connect(link: SimulatedLink, *, broken: bool) -> None:
    """A stream's connection stands, or does not."""
    link.is_disconnected = broken
    link.adjust_impairments()


class SimulatedNetwork:
    """All links. `peers[a][b]` carries messages of node a to node b; `clients[a][b]` what passes between a's clients and b."""

    def __init__(self, world: SimulationScheduler, ids: tuple[str, ...], conditions: NetworkConditions) -> None:
        self.node_ids = ids
        self.powered_off_nodes: list[str] = []  # nodes whose machines have no power
        self.peers = {a: {b: SimulatedLink(world, f"{a}/{b}", conditions) for b in ids if b != a} for a in ids}
        # Requests go from a client's place to a node, answers back: two directions, each a link of its own. HTTP has no
        # request twice, whatever becomes of its connection.
        http = msgspec.structs.replace(conditions, stream=True)
        self.requests = {a: {b: SimulatedLink(world, f"client/{a}/{b}", http) for b in ids} for a in ids}
        self.responses = {a: {b: SimulatedLink(world, f"answer/{a}/{b}", http) for b in ids} for a in ids}

    def links_between(self, source: str, to: str) -> tuple[SimulatedLink, ...]:
        """Everything that is said from one place to another: by the node, by its clients, and in answer to clients there."""
        return (self.peers[source][to], self.requests[source][to], self.responses[source][to])
