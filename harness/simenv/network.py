"""Simulates the network between nodes and clients: delay, loss, duplication, partitions and broken connections.

Each link carries messages in one direction, and has one of two modes. Raft must survive both (paper section 5.1), so a
run may use either.

- A stream is the default, because real nodes use TCP. It keeps messages in order. It loses them only if the connection
  breaks, which the sender notices.
- In datagram mode, any message can be lost, duplicated, reordered, or delivered much later, even after a restart.

During a partition, datagrams are dropped. A stream buffers its messages instead, because TCP would retransmit them.
Between two nodes, the connection breaks after the same timeout as on real nodes (`raftnode/peers.py`). The buffered
messages are then lost, and so are new ones until the sender has reconnected, with the backoff of a real node.

The `clog` fault, and a partition with the parameter `hold`, buffer all messages and deliver them when the fault ends.
This imitates a middlebox that has already acknowledged the messages. Such late messages expose nodes that act on
outdated information.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappush
from math import log
from typing import Any

import msgspec

from splitbrain.harness.net.request_faults import RequestFault
from splitbrain.harness.simenv.environment_parameters import NetworkConditions
from splitbrain.harness.simenv.scheduler import SimulationScheduler
from splitbrain.harness.util.units import MILLISECOND

DeliveryCallback = Callable[[Any, Any], None]
"""A function that the simulator calls when a message arrives, with the message and the link that carried it."""

CONNECTION_TIMEOUT_NS = 1_000 * MILLISECOND
RETRANSMISSION_DELAY_NS = 200 * MILLISECOND


def _raise_unseeded_error() -> float:
    """A placeholder for a link's random number generator. It must never be called.

    The real generator is created when the link sends its first message. This saves time, because many links are never
    used.
    """
    raise AssertionError("a link must be seeded before it draws a random number")


class SimulatedLink:
    """Carries messages in one direction, between two nodes or between a node and some clients.

    `send(deliver, payload)` schedules the call `deliver(payload, link)`, unless the link loses the message. For speed,
    `send` is an attribute that points to the simplest method that can handle the link's current faults.
    """

    def __init__(self, scheduler: SimulationScheduler, name: str, conditions: NetworkConditions) -> None:
        self._scheduler = scheduler
        self._name = name
        self._min_delay_ns = conditions.floor
        self._mean_extra_delay_ns = conditions.mean
        self._late_factor = conditions.late_times
        self.is_stream = conditions.stream
        self._random = _raise_unseeded_error
        self._last_arrival_ns = 0

        self.partition_count = 0
        self.clog_count = 0
        self.held_messages: list[tuple[DeliveryCallback, Any]] = []
        self.is_disconnected = False
        # Only links between nodes have a connection timeout. A client instead waits until its request times out.
        self.on_connection_timeout: Callable[[], None] | None = None
        self._connection_deadline_ns = 0  # When the connection will time out, or 0 if no timeout is scheduled.

        self.delay_ns = 0
        self.jitter_ns = 0
        self.loss = conditions.loss
        self.duplication = conditions.double
        self.late = conditions.late

        # Faults read the following message counters to show that they took effect.
        self.lost_count = 0
        # The number of messages that were sent while the link had extra delay, loss or a similar impairment.
        self.impaired_path_count = 0
        self.disturbed_count = 0  # The number of messages that were randomly dropped, duplicated or delayed.

        self.deliver_to_peer: DeliveryCallback  # The cluster sets this callback on the links between nodes.
        self.send: Callable[[DeliveryCallback, Any], None] = self._choose_mode_and_send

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
        """Adds delay, loss or other faults to the link. To undo them, call this again with the amounts negated."""
        self.partition_count += partitions
        self.clog_count += clogs
        self.delay_ns += delay_ns
        self.jitter_ns += jitter_ns
        # Round the probabilities, or floating-point error would leave a tiny chance of loss after a fault has ended.
        self.loss = max(0.0, round(self.loss + loss, 9))
        self.duplication = max(0.0, round(self.duplication + duplication, 9))
        self.late = max(0.0, round(self.late + late, 9))
        self.send = self._choose_mode_and_send

    def set_connected(self, *, connected: bool) -> None:
        """Marks the connection of a TCP-like link as established or broken. A broken connection drops all messages."""
        self.is_disconnected = not connected
        self.adjust_impairments()

    def reset_connection(self) -> None:
        """Breaks the connection. A TCP-like link loses all messages that are in flight or buffered."""
        self._last_arrival_ns = 0
        if self.is_stream:
            self.lost_count += self._scheduler.cancel_events_of(self)
            self.drop_held_messages()

    def drop_held_messages(self) -> None:
        """Discards the send buffer of a TCP-like link, as happens when the sender's machine loses power."""
        if self.is_stream:
            self.held_messages.clear()
            self._connection_deadline_ns = 0

    def release_held_messages(self) -> None:
        """Sends the buffered messages, each with its own delay, unless another fault still blocks the link."""
        if self.clog_count or self.partition_count:
            return
        self._connection_deadline_ns = 0
        held_messages, self.held_messages = self.held_messages, []
        for deliver, payload in held_messages:
            self.send(deliver, payload)

    def _choose_mode_and_send(self, deliver: DeliveryCallback, payload: Any) -> None:
        """Chooses the send method for the link's current faults, such as a partition, and sends a message with it.

        The chosen method is stored in `self.send`, so that later messages skip this choice.
        """
        if self._random is _raise_unseeded_error:
            self._random = self._scheduler.create_rng(f"link/{self._name}").random
        if self.is_disconnected:
            self.send = self._drop_message
        elif self.clog_count or self.partition_count:
            self.send = self._block_message
        elif self.loss or self.duplication:
            self.send = self._send_unreliably
        elif self.late or self.jitter_ns or self.delay_ns or not self.is_stream:
            self.send = self._send_with_extra_delay
        else:
            self.send = self._send_on_healthy_stream
        self.send(deliver, payload)

    def _drop_message(self, _deliver: DeliveryCallback, _payload: Any) -> None:
        self.lost_count += 1

    def _block_message(self, deliver: DeliveryCallback, payload: Any) -> None:
        """Buffers or drops a message that cannot be delivered, because the link is partitioned or stalled.

        On a partitioned TCP-like link between nodes, this also starts the connection timeout.
        """
        if self.clog_count or self.is_stream:
            self.held_messages.append((deliver, payload))
        can_time_out = self.is_stream and not self.clog_count and self.on_connection_timeout is not None
        if can_time_out and not self._connection_deadline_ns:
            deadline_ns = self._connection_deadline_ns = self._scheduler.now_ns + CONNECTION_TIMEOUT_NS
            self._scheduler.call_at(deadline_ns, self._time_out_connection, deadline_ns)
        self.lost_count += 1

    def _time_out_connection(self, deadline_ns: int, _unused: Any) -> None:
        if deadline_ns == self._connection_deadline_ns and self.on_connection_timeout is not None:
            self._connection_deadline_ns = 0
            self.on_connection_timeout()

    def _send_on_healthy_stream(self, deliver: DeliveryCallback, payload: Any) -> None:
        scheduler = self._scheduler
        arrival_ns = scheduler.now_ns + int(self._min_delay_ns - log(1.0 - self._random()) * self._mean_extra_delay_ns)
        if arrival_ns <= self._last_arrival_ns:
            arrival_ns = self._last_arrival_ns + 1
        self._last_arrival_ns = arrival_ns
        # Push directly onto the scheduler's heap, to avoid the cost of calling `scheduler.call_at` for every message.
        heappush(scheduler.heap, (arrival_ns, next(scheduler.sequence_numbers), deliver, payload, self))

    def _send_with_extra_delay(self, deliver: DeliveryCallback, payload: Any, retransmission_ns: int = 0) -> None:
        """Sends a message on a link that may add extra delay or reorder messages."""
        random, scheduler = self._random, self._scheduler
        self.impaired_path_count += 1
        delay_ns = self._min_delay_ns - log(1.0 - random()) * self._mean_extra_delay_ns
        if self.late and random() < self.late:
            delay_ns *= self._late_factor
            self.disturbed_count += 1
        if self.jitter_ns:
            delay_ns += random() * self.jitter_ns
        arrival_ns = scheduler.now_ns + int(delay_ns) + self.delay_ns + retransmission_ns
        if self.is_stream:
            # On a TCP-like link, a late message delays all later messages too.
            # The delay is capped, because a real connection that stalled for longer would time out.
            if arrival_ns > scheduler.now_ns + CONNECTION_TIMEOUT_NS:
                arrival_ns = scheduler.now_ns + CONNECTION_TIMEOUT_NS
            if arrival_ns <= self._last_arrival_ns:
                arrival_ns = self._last_arrival_ns + 1
            self._last_arrival_ns = arrival_ns
        heappush(scheduler.heap, (arrival_ns, next(scheduler.sequence_numbers), deliver, payload, self))

    def _send_unreliably(self, deliver: DeliveryCallback, payload: Any) -> None:
        """Sends a message that may be lost or duplicated at random."""
        random = self._random
        if self.loss and random() < self.loss:
            self.lost_count += 1
            self.impaired_path_count += 1
            self.disturbed_count += 1
            if self.is_stream:
                # TCP retransmits lost packets. So on a TCP-like link, a loss only delays this message and those behind
                # it.
                self._send_with_extra_delay(deliver, payload, RETRANSMISSION_DELAY_NS)
            return
        self._send_with_extra_delay(deliver, payload)
        if self.duplication and not self.is_stream and random() < self.duplication:
            self.disturbed_count += 1
            self._send_with_extra_delay(deliver, payload)


class SimulatedNetwork:
    """Holds all network links of a simulated cluster. Each client runs next to one of the nodes.

    - `peers[a][b]` carries Raft messages from node a to node b.
    - `requests[a][b]` carries requests from the clients next to node a to node b.
    - `responses[a][b]` carries responses from node a to the clients next to node b.
    """

    def __init__(
        self, scheduler: SimulationScheduler, node_ids: tuple[str, ...], conditions: NetworkConditions
    ) -> None:
        self.node_ids = node_ids
        self.powered_off_nodes: list[str] = []
        self.request_faults: dict[RequestFault, tuple[str, ...]] = {}  # each active fault, with its target nodes
        self.peers = {
            source: {to: SimulatedLink(scheduler, f"{source}/{to}", conditions) for to in node_ids if to != source}
            for source in node_ids
        }
        # Client links always behave like TCP, because HTTP never delivers a request twice.
        http_conditions = msgspec.structs.replace(conditions, stream=True)
        self.requests = {
            source: {to: SimulatedLink(scheduler, f"client/{source}/{to}", http_conditions) for to in node_ids}
            for source in node_ids
        }
        self.responses = {
            source: {to: SimulatedLink(scheduler, f"answer/{source}/{to}", http_conditions) for to in node_ids}
            for source in node_ids
        }

    def links_between(self, source: str, to: str) -> tuple[SimulatedLink, ...]:
        """Returns the links for Raft messages, client requests and responses from one location to another.

        A location is a node together with the clients that run next to it.
        """
        return (self.peers[source][to], self.requests[source][to], self.responses[source][to])
