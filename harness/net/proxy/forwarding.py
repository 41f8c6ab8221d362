"""Copies the data of relayed connections from socket to socket, and holds it back during partitions and delays.

A partition queues the data and delivers it in order after the heal, as TCP's retransmissions would. The end of a stream
and a reset are queued like data. Each direction of a connection has its own link, so faults can be one-way.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import time
from collections import deque
from functools import partial
from random import Random

from splitbrain.harness.net.connection_choice import ConnectionPicker
from splitbrain.harness.net.request_faults import FaultyConnection, Message, RequestFault
from splitbrain.harness.process.event_loop import EventLoop, Timer

MAX_CHUNK_BYTES = 1 << 16
# The limit on queued data for one direction of a connection. Above it, the proxy stops reading from the socket, so that
# TCP's flow control slows down the sender.
MAX_QUEUED_BYTES = 1 << 20

Chunk = bytes | None
"""The result of one read from a socket: data, b"" for the end of the stream, or None for a connection reset."""

# With this value for SO_LINGER, close(2) sends a TCP reset.
LINGER_WITH_ZERO_TIMEOUT = struct.pack("=ii", 1, 0)


class ResponseDropper:
    """Makes the proxy hold back responses, after letting the first `allowed_chunks` chunks through.

    A chunk is the data from one recv() call. If several links share one dropper, their chunks count toward the same
    limit.
    """

    def __init__(self, allowed_chunks: int) -> None:
        self._remaining_chunks = allowed_chunks

    def should_withhold_chunk(self, chunk: Chunk) -> bool:
        """Returns whether to hold a chunk of data back instead of forwarding it to the receiver.

        The first `allowed_chunks` chunks are forwarded. The end of a stream and a connection reset are always
        forwarded, and are not counted.
        """
        if not chunk:
            return False
        self._remaining_chunks -= 1
        return self._remaining_chunks < 0


class ProxyLink:
    """Holds the active faults for traffic from one IP address to another. They apply across its TCP connections."""

    def __init__(self, rng_seed: str) -> None:
        self.is_partitioned = False
        # True while no fault is active on this link, so that data can be forwarded at once. The value is cached,
        # because it is checked after every socket read. It is updated whenever a fault starts or ends.
        self.is_fault_free = True
        # This counts how often the current partition has blocked data or a connection attempt on this link.
        self.blocked_count = 0
        self.store_count = 0  # the connection attempts and chunks of data, blocked or not, apart from probes
        # The number of data chunks seen on this link since a fault began to hold back responses. It is reported when
        # that fault ends.
        self.response_chunk_count = 0
        self.open_streams: set[RelayStream] = set()
        self.stalled_streams: set[RelayStream] = set()
        self.request_faults: list[RequestFault] = []  # those for which this link's source is the client
        self._picker: ConnectionPicker | None = None
        self._dropper: ResponseDropper | None = None
        self._delays_and_jitters: list[tuple[float, float]] = []
        self._rng = Random(rng_seed)  # noqa: S311 - The random numbers are not used for security.

    def set_partitioned(self, *, is_partitioned: bool) -> None:
        self.is_partitioned = is_partitioned
        if is_partitioned:
            self.blocked_count = 0
        self._resume_stalled_streams()

    def set_response_dropper(self, dropper: ResponseDropper | None) -> None:
        """Starts to hold back this link's data, as `dropper` decides. Pass None to stop and deliver the held data."""
        self._dropper = dropper
        if dropper:
            self.response_chunk_count = 0
        self._resume_stalled_streams()

    def hold_largest_stream(self) -> None:
        """Stalls one TCP connection on this link, preferably the one that replicates the store's data.

        The proxy watches the next few messages, and assumes that the largest message belongs to that connection.
        """
        self._picker = ConnectionPicker()
        self._resume_stalled_streams()

    def release_held_stream(self) -> None:
        self._picker = None
        self._resume_stalled_streams()

    def add_delay(self, delay_seconds: float, jitter_seconds: float) -> None:
        self._delays_and_jitters.append((delay_seconds, jitter_seconds))
        self._update_fault_free_flag()

    def remove_delay(self, delay_seconds: float, jitter_seconds: float) -> None:
        """Removes one delay. Queued chunks keep their delivery times, so the order of the data is preserved."""
        self._delays_and_jitters.remove((delay_seconds, jitter_seconds))
        self._update_fault_free_flag()

    def _update_fault_free_flag(self) -> None:
        self.is_fault_free = not (self.is_partitioned or self._delays_and_jitters or self._dropper or self._picker)

    def _resume_stalled_streams(self) -> None:
        """Retries sending the data that faults have held back, after this link's faults have changed."""
        self._update_fault_free_flag()
        if not self.is_partitioned:
            streams, self.stalled_streams = self.stalled_streams, set()
            for stream in streams:
                stream.deliver_due_chunks()

    def count_if_partitioned(self) -> None:
        """Increments the count of blocked traffic, if this link is partitioned now."""
        if self.is_partitioned:
            self.blocked_count += 1

    def record_queued_chunk(self, stream: RelayStream, size_bytes: int) -> None:
        self.count_if_partitioned()
        self.response_chunk_count += 1
        if self._picker is not None:
            self._picker.sample_message(stream, size_bytes)

    def is_blocking_stream(self, stream: RelayStream) -> bool:
        return self.is_partitioned or (self._picker is not None and self._picker.is_picked_connection(stream))

    def should_withhold_chunk(self, chunk: Chunk) -> bool:
        return self._dropper is not None and self._dropper.should_withhold_chunk(chunk)

    def draw_delay_seconds(self) -> float:
        """Returns how long to delay a new chunk. Each active delay fault adds its fixed delay, plus random jitter."""
        return sum(delay + self._rng.uniform(0.0, jitter) for delay, jitter in self._delays_and_jitters)

    def max_delay_seconds(self) -> float:
        return sum(delay + jitter for delay, jitter in self._delays_and_jitters)


class RelayStream:
    """Copies one direction of a connection from a source socket to a target socket."""

    def __init__(
        self, loop: EventLoop, link: ProxyLink, source: socket.socket, target: socket.socket, *, is_probe: bool = False
    ) -> None:
        """Creates an idle stream. Both sockets must be non-blocking, and the target may still be connecting."""
        self.reverse_stream: RelayStream | None = None
        self.has_delivered_end = False
        self.interceptor: StreamInterceptor | None = None
        self._loop = loop
        self._link = link
        self._source = source
        self._target = target
        self._is_probe = is_probe
        # Each entry is (time at which to forward the chunk, chunk).
        self._queue: deque[tuple[float, Chunk]] = deque()
        self._queued_bytes = 0
        self._last_due_time = 0.0
        self._is_reading = False
        self._has_finished_reading = False
        self._is_source_broken = False
        self._is_target_full = False
        self._delivery_timer: Timer | None = None

    def start_forwarding(self) -> None:
        self._link.open_streams.add(self)
        self._set_reading(enabled=True)

    def _set_reading(self, *, enabled: bool) -> None:
        if enabled != self._is_reading:
            self._is_reading = enabled
            self._loop.set_reader(self._source.fileno(), self.read_from_source if enabled else None)

    def read_from_source(self) -> None:
        """Reads one chunk, and sends it to the target or queues it."""
        chunk: Chunk
        try:
            chunk = self._source.recv(MAX_CHUNK_BYTES)
        except BlockingIOError:
            return
        except OSError:
            chunk = None
        if not chunk:
            self._finish_reading()
            if self._is_source_broken:
                chunk = None
        elif not self._is_probe:
            self._link.store_count += 1
        if not self.interceptor or not self.interceptor.take_chunk(self, chunk):
            self.forward_chunk(chunk)

    def forward_chunk(self, chunk: Chunk) -> None:
        if chunk and self._link.is_fault_free and self._is_reading and not self._queue:
            chunk = self._send_to_target(chunk)
            if not chunk:
                return
        self._enqueue_chunk(chunk)

    def pause_reading(self) -> None:
        """Lets the source's buffers fill until the next chunk is forwarded."""
        self._set_reading(enabled=False)

    def reset_source(self) -> None:
        """Sends a TCP reset to the source, and leaves the connection to the target open."""
        self._finish_reading()
        if self.reverse_stream is not None:
            self.reverse_stream.discard_queue()
        _reset_on_close(self._source)
        self._source.close()

    def discard_queue(self) -> None:
        self._cancel_pending_delivery()
        self._queue.clear()

    def stop_forwarding(self) -> None:
        """Discards the queued chunks, and stops reading from the source."""
        self.discard_queue()
        self._link.open_streams.discard(self)
        self._finish_reading()

    def _finish_reading(self) -> None:
        self._has_finished_reading = True
        self._set_reading(enabled=False)

    def _send_to_target(self, data: bytes) -> bytes:
        """Sends as much data as the target accepts, and returns the rest."""
        try:
            return data[self._target.send(data) :]
        except BlockingIOError:
            return data
        except OSError:
            # The target has closed the connection, so the source must get a TCP reset.
            # The reset is queued in the opposite stream, so that partitions and delays affect it like any other data.
            self.stop_forwarding()
            if self.reverse_stream is not None:
                self.reverse_stream.mark_source_broken()
            return b""

    def mark_source_broken(self) -> None:
        """Records that the source's connection is broken. The target gets the remaining data, and then a TCP reset."""
        self._is_source_broken = True
        if self._has_finished_reading:
            self._enqueue_chunk(None)

    def _enqueue_chunk(self, chunk: Chunk) -> None:
        size_bytes = len(chunk or b"")
        self._last_due_time = max(self._last_due_time, time.monotonic() + self._link.draw_delay_seconds())
        self._queue.append((self._last_due_time, chunk))
        self._queued_bytes += size_bytes
        self._link.record_queued_chunk(self, size_bytes)
        if len(self._queue) == 1:
            self.deliver_due_chunks()
        elif self._queued_bytes > MAX_QUEUED_BYTES:
            self._set_reading(enabled=False)

    def deliver_due_chunks(self) -> None:
        """Sends queued data to the target. Stops early if a fault blocks the link or the socket buffer is full."""
        self._cancel_pending_delivery()
        while self._queue and self._try_deliver_first_chunk():
            pass
        if not self._has_finished_reading:
            self._set_reading(enabled=self._queued_bytes <= MAX_QUEUED_BYTES)

    def _try_deliver_first_chunk(self) -> bool:
        """Tries to send the oldest queued chunk, and returns whether it has left the queue.

        If the chunk has to wait, this method arranges for `deliver_due_chunks` to be called again later.
        """
        due_time, chunk = self._queue[0]
        if self._link.is_blocking_stream(self):
            self._link.stalled_streams.add(self)
            return False
        remaining_seconds = due_time - time.monotonic()
        if remaining_seconds > 0:
            self._delivery_timer = self._loop.call_later(remaining_seconds, self.deliver_due_chunks)
            return False
        if self._link.should_withhold_chunk(chunk):
            self._link.stalled_streams.add(self)
            return False
        if not chunk:
            self._queue.popleft()
            if chunk is None:
                self.reset_target()
            else:
                self._deliver_end_of_stream()
            return True
        unsent = self._send_to_target(chunk)
        self._queued_bytes -= len(chunk) - len(unsent)
        if unsent:
            self._queue[0] = (due_time, unsent)
            self._is_target_full = True
            self._loop.set_writer(self._target.fileno(), self.deliver_due_chunks)
            return False
        # The queue can be empty here: `_send_to_target` clears it if the target has closed the connection.
        if self._queue:
            self._queue.popleft()
        return True

    def _cancel_pending_delivery(self) -> None:
        self._link.stalled_streams.discard(self)
        if self._is_target_full:
            self._is_target_full = False
            self._loop.set_writer(self._target.fileno(), None)
        if self._delivery_timer is not None:
            self._delivery_timer.cancel()
            self._delivery_timer = None

    def _deliver_end_of_stream(self) -> None:
        """Half-closes the target, or closes the whole connection if the reverse stream has ended, too."""
        self.has_delivered_end = True
        if self.reverse_stream is None or self.reverse_stream.has_delivered_end:
            self.close_connection()
            return
        # shutdown() fails if the target has closed the connection. The stream in the other direction handles that.
        with contextlib.suppress(OSError):
            self._target.shutdown(socket.SHUT_WR)

    def reset_target(self) -> None:
        """Sends a TCP reset to the target, and closes the connection."""
        self.has_delivered_end = True
        _reset_on_close(self._target)
        self.close_connection()

    def close_connection(self) -> None:
        """Stops both directions of the connection, and closes both sockets."""
        self.stop_forwarding()
        if self.reverse_stream is not None:
            self.reverse_stream.stop_forwarding()
        self._source.close()
        self._target.close()


def _reset_on_close(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):  # A request fault may have closed the socket.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_WITH_ZERO_TIMEOUT)


class StreamInterceptor:
    """Hands the chunks of both directions of a connection to the oldest request fault on its link."""

    def __init__(self, client_stream: RelayStream, link: ProxyLink, return_link: ProxyLink) -> None:
        self._client_stream = client_stream
        self._link = link
        self._return_link = return_link
        self._connections: dict[RequestFault, FaultyConnection] = {}

    def take_chunk(self, stream: RelayStream, chunk: Chunk) -> bool:
        """Returns False if there is no such fault."""
        if self._link.request_faults:
            fault, client_stream = self._link.request_faults[0], self._client_stream
        elif self._return_link.request_faults and self._return_link.request_faults[0].ignores_opener:
            assert self._client_stream.reverse_stream
            fault, client_stream = self._return_link.request_faults[0], self._client_stream.reverse_stream
        else:
            return False
        if fault not in self._connections:
            reset_server = partial(client_stream.forward_chunk, None)
            self._connections = {fault: FaultyConnection(fault, client_stream.reset_source, reset_server)}
        connection = self._connections[fault]
        message = Message(len(chunk or b""), lambda size_bytes: stream.forward_chunk(chunk and chunk[:size_bytes]))
        if stream is client_stream:
            connection.handle_client_message(message)
        else:
            connection.handle_server_message(message)
            if connection.is_holding_response:
                stream.pause_reading()
        return True


def start_relaying(
    loop: EventLoop, client: socket.socket, server: socket.socket, forward_link: ProxyLink, return_link: ProxyLink
) -> None:
    """Starts to copy data between two non-blocking sockets in both directions."""
    forward_stream = RelayStream(loop, forward_link, client, server)
    return_stream = RelayStream(loop, return_link, server, client)
    forward_stream.reverse_stream = return_stream
    return_stream.reverse_stream = forward_stream
    forward_stream.interceptor = return_stream.interceptor = StreamInterceptor(
        forward_stream, forward_link, return_link
    )
    forward_stream.start_forwarding()
    return_stream.start_forwarding()
