"""Delays, drops, duplicates, reorders and corrupts the packets that `packet_faults.py` sends to this process.

    python -m splitbrain.harness.net.netns.packet_fault_daemon PACKET_SOCKET_FD

The daemon inherits an open packet socket, so it needs no privileges. It must start quickly, because a fault is waiting
for it. So it may import only a small part of the standard library.

Each line on standard input lists all links that go through the daemon, with their faults, as JSON: [[source, target,
[impairment, ...]], ...]. The daemon replies with the links that no longer need it, because they have neither faults nor
queued packets. A line of the form {"method": ..., "arguments": [...]} instead calls the `RequestInterceptor`, which
sees each frame before the impairments apply.

An impairment is a JSON object with some of these keys:

| key | meaning |
|---|---|
| `delay`, `jitter` | Each packet waits for `delay` seconds, plus a random time of up to `jitter` seconds. |
| `loss`, `burst` | The fraction `loss` of the packets is dropped, in bursts with a mean length of `burst` packets. |
| `double`, `late`, `corrupt` | These fractions of the packets are duplicated, reordered and corrupted. |
| `rate` | The bandwidth is limited to this many bytes per second. |
| `held` | No packet passes. All packets arrive at once when the impairment ends. |
| `window` | With `held`, only the packets of the first `window` seconds are kept, and later packets are dropped. |
| `held_connection` | This works like `held`, but only for the TCP connection that carries the largest messages. |
"""

from __future__ import annotations

import heapq
import itertools
import json
import os
import select
import socket
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from random import Random

from splitbrain.harness.net.connection_choice import ConnectionPicker
from splitbrain.harness.net.netns.request_interceptor import RequestInterceptor
from splitbrain.harness.net.netns.tcp_frames import (
    IP_ADDRESS_PAIR,
    IP_HEADER_OFFSET,
    VIRTIO_NET_HDR_BYTES,
    parse_tcp_frame,
)
from splitbrain.harness.net.request_faults import Action

# A corrupted packet must keep its addresses and ports, so `corrupt_frame` changes only bytes from this offset on. In a
# UDP frame, this is where the payload starts. In a TCP frame, the offset is also past the ports.
UDP_PAYLOAD_OFFSET = IP_HEADER_OFFSET + 20 + 8

MAX_FRAME_BYTES = 1 << 17  # With segmentation offload, the kernel passes on frames of 64 kB plus headers.
# The most frames to read in one go. Without a limit, a flood of incoming frames could delay the sending of queued
# frames.
MAX_FRAMES_PER_READ = 64
MAX_CONTROL_READ_BYTES = 1 << 16
REORDER_DELAY_SECONDS = 0.02
MAX_QUEUE_SECONDS = 1.0  # A rate-limited link drops new packets once its queue holds this many seconds of traffic.
# After a link's fault has ended, its packets should bypass this daemon again. Switching while packets are flowing could
# reorder them. So the switch waits until the link has been idle for `DRAIN_PAUSE_SECONDS`, but at most for
# `DRAIN_TIMEOUT_SECONDS`.
DRAIN_PAUSE_SECONDS = 0.002
DRAIN_TIMEOUT_SECONDS = 1.0

STDIN_FILENO = 0
STDOUT_FILENO = 1

Impairment = dict[str, float]
"""Holds the parameters of one packet fault, such as {"delay": 0.1}.

This repeats the definition in `harness/net/network_fault_interface.py`, because that module is slow to import.
"""


class ImpairedLink:
    """Applies delay, loss and other packet faults to one direction of a link. Times come from `time.monotonic`."""

    def __init__(self) -> None:
        self._impairments: list[Impairment] = []
        self._held_frames: list[bytes] = []
        self._hold_start_time: float | None = None
        self._picker = ConnectionPicker()
        self._last_change_time = 0.0
        self._last_arrival_time = 0.0
        self._last_departure_time = 0.0
        self._backlog_end_time = 0.0
        self._is_in_loss_burst = False

    def set_impairments(self, impairments: list[Impairment], now: float) -> list[bytes]:
        """Replaces the faults of this link, and returns the frames that the caller must send now.

        A `held` or `held_connection` fault keeps frames in a buffer. Once no such fault is left, the buffered frames
        are returned.
        """
        if impairments != self._impairments:
            self._impairments = impairments
            self._last_change_time = now
        if any(impairment.get("held") or impairment.get("held_connection") for impairment in impairments):
            if self._hold_start_time is None:
                self._hold_start_time = now
            return []
        self._hold_start_time = None
        self._picker = ConnectionPicker()
        released_frames, self._held_frames = self._held_frames, []
        return released_frames

    def schedule_frame(self, frame: bytes, now: float, rng: Random) -> Iterator[tuple[float, bytes]]:
        """Applies the link's faults to a frame, and yields (time to send, frame) for each transmission.

        It yields nothing if the frame is lost or held back, and more than once if the frame is duplicated.

        Frames normally stay in order, even with jitter. To reorder them, a fault sets the parameter `late`. With that
        probability, a frame gets an extra delay, so that later frames overtake it.
        """
        self._last_arrival_time = now
        departure_time = now
        copy_count = 1
        reorder_delay_seconds = 0.0
        for impairment in self._impairments:
            if impairment.get("held") or (impairment.get("held_connection") and self._is_of_picked_connection(frame)):
                if "window" not in impairment or now <= (self._hold_start_time or 0.0) + impairment["window"]:
                    self._held_frames.append(frame)
                return
            if self._should_drop_frame(impairment, rng) or not self._try_reserve_bandwidth(impairment, len(frame), now):
                return
            departure_time += impairment.get("delay", 0.0) + impairment.get("jitter", 0.0) * rng.random()
            if rng.random() < impairment.get("double", 0.0):
                copy_count += 1
            if rng.random() < impairment.get("late", 0.0):
                reorder_delay_seconds += REORDER_DELAY_SECONDS
            if rng.random() < impairment.get("corrupt", 0.0):
                frame = corrupt_frame(frame, rng)
        departure_time = max(departure_time, self._backlog_end_time, self._last_departure_time)
        if not reorder_delay_seconds:
            self._last_departure_time = departure_time
        for _ in range(copy_count):
            yield departure_time + reorder_delay_seconds, frame

    def _is_of_picked_connection(self, frame: bytes) -> bool:
        if (segment := parse_tcp_frame(frame)) is None:
            return False
        self._picker.sample_message(segment.flow, len(segment.payload))
        return self._picker.is_picked_connection(segment.flow)

    def _should_drop_frame(self, impairment: Impairment, rng: Random) -> bool:
        """Decides at random whether a frame is lost. Losses can come in bursts (Gilbert's two-state model).

        During a burst, every frame is lost. The overall loss rate is the same for any burst length, because longer
        bursts start less often.
        """
        loss_rate = impairment.get("loss", 0.0)
        burst_length = max(1.0, impairment.get("burst", 1.0))
        if not loss_rate:
            return False
        if burst_length == 1.0 or loss_rate >= 1.0:
            return rng.random() < loss_rate
        if self._is_in_loss_burst:
            self._is_in_loss_burst = rng.random() >= 1 / burst_length
        else:
            self._is_in_loss_burst = rng.random() < loss_rate / (burst_length * (1 - loss_rate))
        return self._is_in_loss_burst

    def _try_reserve_bandwidth(self, impairment: Impairment, size_bytes: int, now: float) -> bool:
        """Adds a frame to the backlog of a rate-limited link. Returns False if the backlog is full."""
        if bytes_per_second := impairment.get("rate"):
            if self._backlog_end_time - now > MAX_QUEUE_SECONDS:
                return False
            self._backlog_end_time = max(self._backlog_end_time, now) + size_bytes / bytes_per_second
        return True

    def is_drained(self, now: float) -> bool:
        """Returns whether new packets can bypass this daemon without overtaking packets that are still queued here."""
        if self._impairments or now <= self._last_departure_time:
            return False
        has_paused = now - max(self._last_departure_time, self._last_arrival_time) > DRAIN_PAUSE_SECONDS
        return has_paused or now - self._last_change_time > DRAIN_TIMEOUT_SECONDS


def corrupt_frame(frame: bytes, rng: Random) -> bytes:
    """Inverts one random byte of a frame, so that the receiver's kernel finds a bad checksum."""
    if len(frame) > UDP_PAYLOAD_OFFSET:
        offset = int(UDP_PAYLOAD_OFFSET + rng.random() * (len(frame) - UDP_PAYLOAD_OFFSET))
    else:
        offset = len(frame) - 1
    corrupted = bytearray(frame)
    corrupted[offset] ^= 0xFF
    # Clear the virtio header, because it may tell the receiver to skip the checksum test. The receiver would then
    # accept the corrupted byte.
    corrupted[:VIRTIO_NET_HDR_BYTES] = bytes(VIRTIO_NET_HDR_BYTES)
    return bytes(corrupted)


class FrameScheduler:
    """Receives the Ethernet frames of links with faults, and returns each to the bridge after its delay."""

    def __init__(self, packet_socket: socket.socket) -> None:
        self._packet_socket = packet_socket
        self._links_by_packed_pair: dict[bytes, ImpairedLink] = {}
        # Each heap entry has a departure time, a sequence number that breaks ties, and what sends the frame.
        self._departures: list[tuple[float, int, Action]] = []
        self._sequence_numbers = itertools.count()
        self._rng = Random()  # noqa: S311 - The random numbers are not used for security.
        self.interceptor = RequestInterceptor(self._forward_frame, self._call_later)

    def update_links(self, links: list[tuple[str, str, list[Impairment]]], now: float) -> list[tuple[str, str]]:
        """Replaces the list of links whose packets pass through this daemon, and the faults of each.

        Returns the links that can bypass the daemon from now on, because they have neither faults nor queued packets.
        """
        previous_links, self._links_by_packed_pair = self._links_by_packed_pair, {}
        drained_pairs = []
        for source, target, impairments in links:
            packed_pair = socket.inet_aton(source) + socket.inet_aton(target)
            link = previous_links.get(packed_pair) or ImpairedLink()
            self._links_by_packed_pair[packed_pair] = link
            for frame in link.set_impairments(impairments, now):
                self._send_frame(frame)
            if link.is_drained(now):
                drained_pairs.append((source, target))
        return drained_pairs

    def receive_frames(self) -> None:
        """Reads incoming frames, and schedules them for forwarding. Raises `OSError` if the network is gone."""
        for _ in range(MAX_FRAMES_PER_READ):
            try:
                frame = self._packet_socket.recv(MAX_FRAME_BYTES, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return
            self.interceptor.handle_frame(frame)

    def _forward_frame(self, frame: bytes) -> None:
        link = self._links_by_packed_pair.get(frame[IP_ADDRESS_PAIR])
        if link is None:
            self._send_frame(frame)
            return
        for departure_time, impaired_frame in link.schedule_frame(frame, time.monotonic(), self._rng):
            send: Callable[[], None] = partial(self._send_frame, impaired_frame)
            heapq.heappush(self._departures, (departure_time, next(self._sequence_numbers), send))

    def _call_later(self, seconds: float, action: Action) -> None:
        heapq.heappush(self._departures, (time.monotonic() + seconds, next(self._sequence_numbers), action))

    def send_due_frames(self, now: float) -> None:
        while self._departures and self._departures[0][0] <= now:
            _, _, send = heapq.heappop(self._departures)
            send()

    def _send_frame(self, frame: bytes) -> None:
        try:
            self._packet_socket.send(frame)
        except OSError:
            return  # Drop the frame, as a real network does when a queue is full.

    def seconds_until_next_departure(self, now: float) -> float | None:
        if not self._departures:
            return None
        return max(0.0, self._departures[0][0] - now)


def write_reply(reply: object) -> None:
    os.write(STDOUT_FILENO, json.dumps(reply).encode() + b"\n")


def forward_frames_until_eof(packet_socket: socket.socket) -> None:
    """Forwards frames, and reads new fault settings from standard input, until standard input is closed."""
    scheduler = FrameScheduler(packet_socket)
    packet_fd = packet_socket.fileno()
    now = time.monotonic()
    partial_line = b""
    while True:
        ready_fds, _, _ = select.select([packet_fd, STDIN_FILENO], [], [], scheduler.seconds_until_next_departure(now))
        now = time.monotonic()
        if STDIN_FILENO in ready_fds:
            try:
                data = os.read(STDIN_FILENO, MAX_CONTROL_READ_BYTES)
            except ConnectionResetError:  # The parent process has exited without reading our last reply.
                data = b""
            if not data:
                # Before the daemon exits, it forwards the frames that are still waiting in its socket.
                scheduler.receive_frames()
                return
            *lines, partial_line = (partial_line + data).split(b"\n")
            for line in lines:
                match json.loads(line):
                    case {"method": method, "arguments": arguments}:
                        write_reply(getattr(scheduler.interceptor, method)(*arguments))
                    case links:
                        write_reply(scheduler.update_links(links, now))
        if packet_fd in ready_fds:
            scheduler.receive_frames()
            now = time.monotonic()
        scheduler.send_due_frames(now)


def main(argv: list[str]) -> int:
    packet_socket = socket.socket(fileno=int(argv[0]))
    # The parent process waits for this first line of output as a sign that the daemon has started.
    write_reply([])
    try:
        forward_frames_until_eof(packet_socket)
    except OSError as error:
        sys.stderr.write(f"the impairment daemon has stopped: {error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
