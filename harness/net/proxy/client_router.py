"""Runs a Python module so that its TCP connections follow the routes of `harness/net/client_routes.py`.

    python -m splitbrain.harness.net.proxy.client_router ROUTES_FILE SOURCE_ADDRESS MODULE

Connections to the test's subnet come from SOURCE_ADDRESS, unless that is empty. Partitions block traffic by IP address,
so a client needs the right one to be on its node's side.

The module runs in a child process. This process intercepts each connect() of the child and its descendants. That works
even if the client uses a C library or starts another program, and it needs no privileges.
"""

from __future__ import annotations

import errno
import os
import runpy
import select
import socket
import sys
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from splitbrain.harness.net.client_routes import ClientRoutes, Endpoint
from splitbrain.harness.net.proxy.connect_intercept import (
    IP_BIND_ADDRESS_NO_PORT,
    ConnectCall,
    ConnectListener,
    duplicate_intercepted_socket,
)
from splitbrain.harness.net.proxy.launcher import MAX_STATUS_BYTES, fork_with_intercepted_connects

STDIN_FILENO = 0
STDOUT_FILENO = 1


def _format_for_socket(caller_socket: socket.socket, ipv4_address: str) -> str:
    return ipv4_address if caller_socket.family == socket.AF_INET else f"::ffff:{ipv4_address}"


class ClientRouter:
    """Redirects, refuses or allows each intercepted connect()."""

    def __init__(self, listener: ConnectListener, routes: ClientRoutes, source_address: str) -> None:
        self._listener = listener
        self._routes = routes
        self._source_address = source_address
        self._recorded: set[Endpoint] = set()

    def serve_until_exit(self) -> None:
        with suppress(EOFError):
            while True:
                select.select([self._listener.fd], [], [])
                self._serve_next_call()

    def _serve_next_call(self) -> None:
        try:
            connect = self._listener.receive_connect()
        except PermissionError as error:
            print(f"a client's connection was refused, since its process cannot be read: {error}", file=sys.stderr)
            return
        if connect is None:
            return
        try:
            self._route_call(connect)
        except OSError as error:
            # Most likely the client was killed or has closed the socket. The call must not proceed as it is: it would
            # get past partitions, or leave the test.
            self._listener.fail_call(connect.call, error.errno or errno.EINVAL)

    def _route_call(self, connect: ConnectCall) -> None:
        routes, address, port = self._routes, connect.address or connect.ipv6_address, connect.port
        if address is None:
            self._listener.continue_call(connect.call)
            return
        if target := routes.find_redirect(address, port):
            # The socket may be a blocking one, which waits for as long as a partition lasts.
            arguments = (connect, duplicate_intercepted_socket(connect), target)
            threading.Thread(target=self._connect_instead, args=arguments, daemon=True).start()
            return
        if routes.is_unexpected_host_connection(address, port):
            if (address, port) not in self._recorded:
                routes.record_host_connection(address, port)
                self._recorded.add((address, port))
            self._listener.fail_call(connect.call, errno.ECONNREFUSED)
            return
        if self._source_address and routes.is_in_subnet(address):
            with duplicate_intercepted_socket(connect) as caller_socket:
                self._bind_to_source(caller_socket)
        self._listener.continue_call(connect.call)

    def _connect_instead(self, connect: ConnectCall, caller_socket: socket.socket, target: Endpoint) -> None:
        """Connects the caller's socket to `target`. Its struct sockaddr stays unchanged, since C code reuses those."""
        address, port = target
        ipv6_only = (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
        try:
            with caller_socket:
                if caller_socket.family == socket.AF_INET6 and caller_socket.getsockopt(*ipv6_only):
                    caller_socket.setsockopt(*ipv6_only, 0)
                self._bind_to_source(caller_socket)
                error_number = caller_socket.connect_ex((_format_for_socket(caller_socket, address), port))
        except OSError as error:
            error_number = error.errno or errno.EINVAL
        self._listener.finish_connect(connect, error_number)

    def _bind_to_source(self, caller_socket: socket.socket) -> None:
        is_bound = caller_socket.getsockname()[1] != 0
        if self._source_address and not is_bound:
            caller_socket.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
            caller_socket.bind((_format_for_socket(caller_socket, self._source_address), 0))


def _run_module_as_main(module: str) -> None:
    try:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    except SystemExit as exit_request:
        sys.stdout.flush()
        if isinstance(exit_request.code, int):
            os._exit(exit_request.code)
        os._exit(0 if exit_request.code is None else 1)


def main(routes_file: str, source_address: str, module: str) -> int:
    """Runs `module`, and returns its exit status."""
    routes = msgspec.json.decode(Path(routes_file).read_bytes(), type=ClientRoutes)
    child_pid, status_socket = fork_with_intercepted_connects(partial(_run_module_as_main, module))
    error_message, listener_fds, _, _ = socket.recv_fds(status_socket, MAX_STATUS_BYTES, 1)
    if not listener_fds:
        print(f"the connections of clients cannot be intercepted: {error_message.decode()}", file=sys.stderr)
        return 1
    # The parent closes its copies of these pipes, so that the harness reads EOF as soon as the child exits.
    os.close(STDIN_FILENO)
    os.close(STDOUT_FILENO)
    ClientRouter(ConnectListener(listener_fds[0]), routes, source_address).serve_until_exit()
    return os.waitstatus_to_exitcode(os.waitpid(child_pid, 0)[1])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
