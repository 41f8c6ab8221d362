"""Decides which requests a request fault hits, and what happens to their connections.

No protocol is parsed. The client is the side that has opened a connection. A request is what it sends until the server
sends something, which is the response. A fault only withholds, delays or resets: it never changes or repeats data.

*Late data* is like a late request, but between peers, whose messages need be no requests. The side that sends the data
counts as the client, whoever has opened the connection. Each connection is hit once, and those that replace it are not.

The packet fault daemon, the proxy and the simulator share this logic, and supply the clock and the connections. That
daemon must start quickly, so this module imports little.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import Enum, StrEnum, auto
from random import Random
from typing import NamedTuple

LATENCY_SAMPLES = 32
# The time that a client gets to send the rest of a request, and a server to read what has arrived.
TRANSFER_SECONDS = 0.03
# How often the client of a lost response is left waiting, so that it may time out. The others are reset soon.
SILENCE_PROBABILITY = 0.15
LATE_DATA = "late-data"  # a kind that only a compound fault uses
MIN_MESSAGES_BEFORE_LATE_DATA = 4

Action = Callable[[], object]


class RequestFaultKind(StrEnum):
    DISCONNECT = "disconnect"
    LOST_RESPONSE = "lost-response"
    LATE = "late"
    TRUNCATED = "truncated"
    SLOW_READER = "slow-reader"


class RequestFaultSettings(NamedTuple):
    kind: str
    share: float  # the probability that a request is hit
    hold_seconds: float  # the longest time for which data is held back


class Message(NamedTuple):
    """A TCP segment, or the result of one read. The size is 0 for an acknowledgement or the end of a stream."""

    size_bytes: int
    deliver_prefix: Callable[[int], object]

    def deliver(self) -> None:
        self.deliver_prefix(self.size_bytes)


class RequestFault:
    """The state that all connections under one fault share. Times are in seconds."""

    def __init__(
        self,
        settings: RequestFaultSettings,
        rng: Random,
        now: Callable[[], float],
        call_later: Callable[[float, Action], object],
    ) -> None:
        self.settings = settings
        self.rng = rng
        self.now = now
        self.call_later = call_later
        self.latencies: deque[float] = deque(maxlen=LATENCY_SAMPLES)
        self.request_count = 0
        self.hit_count = 0
        self.pending_actions: dict[FaultyConnection, Action] = {}
        self._is_stopped = False

    @property
    def ignores_opener(self) -> bool:
        return self.settings.kind == LATE_DATA

    def read_counts(self) -> dict[str, int]:
        return {"requests": self.request_count, "hit": self.hit_count}

    def should_hit(self) -> bool:
        if self._is_stopped:
            return False
        # Without this, a fault could miss all of a few requests.
        is_first = not self.hit_count and not self.pending_actions
        return is_first or self.rng.random() < self.settings.share

    def draw_hold_seconds(self) -> float:
        if self._is_stopped:
            return 0.0
        if self.settings.kind == LATE_DATA:  # The script chooses the moment, by stopping the fault.
            return self.settings.hold_seconds
        return self.rng.uniform(0.0, self.settings.hold_seconds)

    def draw_working_seconds(self) -> float:
        """Returns a time after the arrival of a request at which the server is probably still working on it."""
        if not self.latencies:
            return 0.0
        # The longer of two latencies favors updates, which take longer than reads and handshakes.
        return self.rng.random() * max(self.rng.choices(self.latencies, k=2))

    def estimate_completion_seconds(self) -> float:
        """Returns the time in which the server completes most requests."""
        latencies = sorted(self.latencies) or [0.0]
        return TRANSFER_SECONDS + min(latencies[len(latencies) * 9 // 10], self.settings.hold_seconds)

    def stop(self) -> bool:
        """Hits no more requests, and cuts the current waits short. Returns whether nothing is held back any more."""
        if not self._is_stopped:
            self._is_stopped = True
            for connection in list(self.pending_actions):
                self.pending_actions.pop(connection)()
        return not self.pending_actions


class _State(Enum):
    FORWARDING = auto()
    RACING_RESPONSE = auto()  # The connection is reset soon, unless the response comes first.
    AWAITING_RESPONSE = auto()  # The response will be lost.
    DROPPING_RESPONSE = auto()
    HOLDING_REQUEST = auto()
    HOLDING_RESPONSE = auto()
    DROPPING_ALL = auto()
    RESET = auto()


class FaultyConnection:
    """Gets all messages of one connection, and delivers, holds or drops each."""

    def __init__(self, fault: RequestFault, reset_client: Action, reset_server: Action) -> None:
        self._fault = fault
        self._reset_client = reset_client
        self._reset_server = reset_server
        self._state = _State.FORWARDING
        self._request_time: float | None = None  # None while no request awaits its response
        self._held: list[Message] = []
        self._is_older_than_hits = not fault.hit_count
        self._sent_count = self._sent_bytes = 0

    @property
    def is_reset(self) -> bool:
        return self._state is _State.RESET

    @property
    def is_holding_response(self) -> bool:
        return self._state is _State.HOLDING_RESPONSE

    def handle_client_message(self, message: Message) -> None:
        if message.size_bytes and self._state is _State.FORWARDING and self._begins_request(message):
            self._request_time = self._fault.now()
            self._fault.request_count += 1
            if self._fault.should_hit():
                self._hit_request(message)
        if self._state is _State.HOLDING_REQUEST:
            if message.size_bytes:
                self._held.append(message)
        elif self._state not in {_State.DROPPING_ALL, _State.RESET}:
            message.deliver()

    def handle_server_message(self, message: Message) -> None:
        if message.size_bytes:
            self._handle_response()
        if self._state is _State.HOLDING_RESPONSE:
            self._held.append(message)
        elif self._state in {_State.FORWARDING, _State.RACING_RESPONSE, _State.AWAITING_RESPONSE}:
            message.deliver()

    def _begins_request(self, message: Message) -> bool:
        if self._fault.settings.kind != LATE_DATA:
            return self._request_time is None
        self._sent_count += 1
        self._sent_bytes += message.size_bytes
        # A message below the mean size is probably a heartbeat.
        is_large = message.size_bytes * self._sent_count >= self._sent_bytes
        return self._is_older_than_hits and self._sent_count > MIN_MESSAGES_BEFORE_LATE_DATA and is_large

    def _hit_request(self, message: Message) -> None:
        fault = self._fault
        match fault.settings.kind:
            case RequestFaultKind.DISCONNECT:
                self._wait(_State.RACING_RESPONSE, fault.draw_working_seconds(), self._count_hit_and_reset)
            case RequestFaultKind.LOST_RESPONSE:
                self._wait(_State.AWAITING_RESPONSE, fault.settings.hold_seconds, self._resume_forwarding)
            case kind if kind in {RequestFaultKind.LATE, LATE_DATA}:
                self._wait(_State.HOLDING_REQUEST, TRANSFER_SECONDS, self._make_client_give_up)
            case RequestFaultKind.TRUNCATED if message.size_bytes > 1:
                message.deliver_prefix(fault.rng.randrange(1, message.size_bytes))
                self._wait(_State.DROPPING_ALL, TRANSFER_SECONDS, self._count_hit_and_reset)

    def _handle_response(self) -> None:
        fault = self._fault
        # Responses that beat a disconnect are the fast ones. Sampling them would make disconnects ever earlier.
        if self._request_time is not None and self._state in {_State.FORWARDING, _State.AWAITING_RESPONSE}:
            fault.latencies.append(fault.now() - self._request_time)
        self._request_time = None
        is_reader_slow = fault.settings.kind == RequestFaultKind.SLOW_READER
        if self._state is _State.RACING_RESPONSE:
            self._resume_forwarding()
        elif self._state is _State.AWAITING_RESPONSE:
            fault.hit_count += 1
            # The first bytes may only be flow control, as in HTTP/2. A reset at once could still cancel the request.
            seconds = fault.estimate_completion_seconds()
            if fault.rng.random() < SILENCE_PROBABILITY:
                seconds = fault.settings.hold_seconds
            self._wait(_State.DROPPING_RESPONSE, seconds, self._reset_both_ends)
        elif self._state is _State.FORWARDING and is_reader_slow and fault.should_hit():
            # Any data can start a stall, because a stream of events has no requests.
            fault.hit_count += 1
            self._wait(_State.HOLDING_RESPONSE, fault.draw_hold_seconds(), self._resume_forwarding)

    def _wait(self, state: _State, seconds: float, action: Action) -> None:
        """Enters `state`, and schedules `action` in place of any earlier one."""
        pending_actions = self._fault.pending_actions

        def run_unless_replaced() -> None:
            if pending_actions.get(self) is action:
                pending_actions.pop(self)()

        self._state = state
        pending_actions[self] = action
        self._fault.call_later(seconds, run_unless_replaced)

    def _resume_forwarding(self) -> None:
        self._fault.pending_actions.pop(self, None)
        self._state = _State.FORWARDING
        self._deliver_held_messages()

    def _deliver_held_messages(self) -> None:
        held, self._held = self._held, []
        for message in held:
            message.deliver()

    def _make_client_give_up(self) -> None:
        self._fault.hit_count += 1
        self._wait(_State.DROPPING_ALL, self._fault.draw_hold_seconds(), self._deliver_late_request)
        self._reset_client()

    def _deliver_late_request(self) -> None:
        # As behind a load balancer, the server does not learn at once that the client has gone.
        self._wait(_State.DROPPING_ALL, self._fault.estimate_completion_seconds(), self._reset_both_ends)
        self._deliver_held_messages()

    def _count_hit_and_reset(self) -> None:
        self._fault.hit_count += 1
        self._reset_both_ends()

    def _reset_both_ends(self) -> None:
        self._state = _State.RESET
        self._reset_client()
        self._reset_server()
