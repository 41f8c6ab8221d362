"""A TCP connection through the proxy's streams, whose event loop and both ends are under the control of a test."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable

from splitbrain.harness.net.proxy.forwarding import ProxyLink, start_relaying
from splitbrain.harness.process.event_loop import EventLoop
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS

# After this many runs of the event loop, the streams have forwarded all data that they can.
SETTLE_LOOP_RUNS = 20


def run_loop_for(loop: EventLoop, seconds: float) -> None:
    expired: list[bool] = []
    loop.call_later(seconds, lambda: expired.append(True))
    loop.run_until(lambda: expired)


def create_tcp_socket_pair(stack: contextlib.ExitStack) -> tuple[socket.socket, socket.socket]:
    """Returns both ends of a new TCP connection as non-blocking sockets."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = stack.enter_context(socket.create_connection(listener.getsockname()))
        server = stack.enter_context(listener.accept()[0])
    client.setblocking(False)
    server.setblocking(False)
    return client, server


def has_received_anything(connection: socket.socket) -> bool:
    """Returns whether data or the end of the stream has arrived, and consumes one byte. Raises after a reset."""
    try:
        connection.recv(1)
    except BlockingIOError:
        return False
    return True


class RelayedConnection:
    """Connects a client socket and a server socket through a forward link and a return link."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.loop = EventLoop()
        self.forward_link = ProxyLink("forward")
        self.return_link = ProxyLink("return")
        self.client, relay_client_side = create_tcp_socket_pair(stack)
        self.server, relay_server_side = create_tcp_socket_pair(stack)
        start_relaying(self.loop, relay_client_side, relay_server_side, self.forward_link, self.return_link)

    def run_loop_briefly(self, run_count: int = SETTLE_LOOP_RUNS) -> None:
        for _ in range(run_count):
            run_loop_for(self.loop, 0.001)

    def run_loop_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            assert time.monotonic() < deadline
            self.run_loop_briefly(1)

    def receive_exactly(self, connection: socket.socket, size_bytes: int) -> bytes:
        received = bytearray()

        def has_received_all() -> bool:
            with contextlib.suppress(BlockingIOError):
                received.extend(connection.recv(size_bytes - len(received)))
            return len(received) == size_bytes

        self.run_loop_until(has_received_all)
        return bytes(received)
