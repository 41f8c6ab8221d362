"""The proxy daemon: it starts local nodes, redirects their connect() calls to relays, and runs those relays.

`harness/net/local_network.py` starts this daemon with a control socket as its standard input. When the socket closes,
the daemon exits and kills all processes that it has started.
"""

from __future__ import annotations

import errno
import os
import resource
import socket
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from splitbrain.harness.net.network_fault_interface import FIRST_NODE_OCTET, AddressPair
from splitbrain.harness.net.proxy.confinement import Confinement
from splitbrain.harness.net.proxy.connect_intercept import CONNECT_AND_BIND_SYSCALLS, ConnectCall, ConnectListener
from splitbrain.harness.net.proxy.forwarding import ProxyLink
from splitbrain.harness.net.proxy.latency import measure_link_latencies
from splitbrain.harness.net.proxy.launcher import (
    MAX_STATUS_BYTES,
    await_child_and_kill_orphans,
    exec_program,
    fork_with_intercepted_connects,
)
from splitbrain.harness.net.proxy.relays import RelayNetwork
from splitbrain.harness.process.fd_limit import raise_open_file_limit
from splitbrain.harness.process.node_init_process import become_subreaper
from splitbrain.harness.process.pdeathsig import die_with_parent
from splitbrain.harness.process.rpc_server import (
    DEFERRED_REPLY,
    STATUS_REPLY_ID,
    ReapingRpcServer,
    RpcCall,
    RpcReply,
    format_os_error,
)

PARTITION_MECHANISM = "relays between the nodes hold all data back and accept no new connections"
SELF_TEST_TIMEOUT_SECONDS = 10.0
REACHABILITY_TIMEOUT_SECONDS = 0.1
# The possible values of N for a run's subnet, 127.0.N.0/24. Low values are avoided, because operating systems use some
# of those subnets.
SUBNET_NUMBERS = range(77, 255)


def claim_loopback_subnet() -> tuple[str, socket.socket]:
    """Reserves an unused loopback subnet, and returns its prefix (such as "127.0.77") and a socket.

    The subnet stays reserved for as long as the socket is open.
    """
    for subnet_number in SUBNET_NUMBERS:
        subnet_prefix = f"127.0.{subnet_number}"
        reservation = socket.socket(socket.AF_UNIX)
        try:
            # Keep other runs from using this subnet, by binding an abstract Unix socket name as a lock. Only one
            # process per network namespace can bind the name. That is the right scope, because each network namespace
            # has its own loopback addresses.
            reservation.bind(f"\0splitbrain-{subnet_prefix}")
        except OSError:
            reservation.close()
        else:
            return subnet_prefix, reservation
    raise OSError("all addresses for local nodes are in use")


class ProxyDaemon(ReapingRpcServer):
    """Starts nodes behind the TCP proxy and injects network faults, on RPC calls from `ProxyNetwork`."""

    def __init__(self, control_socket: socket.socket, subnet_prefix: str, open_file_limits: tuple[int, int]) -> None:
        """Creates the daemon.

        `open_file_limits` is the value of RLIMIT_NOFILE from before the daemon increased its own limit. Nodes are
        started with this original value.
        """
        super().__init__(control_socket)
        self._relays = RelayNetwork(self.loop)
        self._subnet_prefix = subnet_prefix
        self._confinement = Confinement(subnet_prefix)
        self._open_file_limits = open_file_limits
        # This set holds the IP addresses of the nodes and clients that have been started. Only links between these
        # addresses are probed, because no process uses the other links.
        self._existing_addresses: set[str] = set()

    def self_test_and_serve(self) -> None:
        """Tells the harness whether the kernel lets connections be redirected. If so, serves the harness's requests."""
        try:
            self._redirect_test_connection()
        except OSError as error:
            message = "the kernel does not let connections be redirected (seccomp user notification)"
            self.send_reply(RpcReply(STATUS_REPLY_ID, error=f"{message}: {format_os_error(error)}"))
        else:
            self.send_reply(RpcReply(STATUS_REPLY_ID, (PARTITION_MECHANISM, self._subnet_prefix)))
            self.serve_calls(self._handle_rpc_call)

    def _handle_rpc_call(self, call: RpcCall, fds: list[int]) -> Any:
        def send_result(result: Any) -> None:
            self.send_reply(RpcReply(call.call_id, result))

        match call.method:
            case "start_program":
                self._start_program(call, fds)
            case "allow_host_ports":
                (self._confinement.host_ports,) = call.arguments
                return None
            case "probe_reachability":
                (pairs,) = call.arguments
                self._probe_reachability(pairs, send_result)
            case "probe_latencies_ms":
                pairs, timeout_seconds = call.arguments
                measure_link_latencies(self.loop, self._existing_links(pairs), timeout_seconds, send_result)
            case "can_connect":
                source, target, port = call.arguments
                if not self._existing_addresses.issuperset((source, target)):
                    return None
                self._relays.probe_connection(source, target, port, send_result)
            case _:
                return getattr(self._relays, call.method)(*call.arguments)
        return DEFERRED_REPLY

    def _existing_links(self, pairs: Collection[AddressPair]) -> dict[AddressPair, ProxyLink]:
        return {pair: self._relays.link_for_pair(pair) for pair in pairs if self._existing_addresses.issuperset(pair)}

    def _probe_reachability(self, pairs: Collection[AddressPair], send_result: Callable[[Any], None]) -> None:
        links = self._existing_links(pairs)
        link_delay_seconds = max((link.max_delay_seconds() for link in links.values()), default=0.0)

        def send_reachability(latencies_ms: dict[AddressPair, float]) -> None:
            send_result({pair: pair in latencies_ms for pair in links})

        measure_link_latencies(self.loop, links, REACHABILITY_TIMEOUT_SECONDS + link_delay_seconds, send_reachability)

    def _start_program(self, call: RpcCall, stdio_fds: list[int]) -> None:
        exit_reply_id, address, command, environment, folder = call.arguments

        def send_pid_or_error(pid: int, error: str | None) -> None:
            if error is not None:
                error = f"{os.fsdecode(command[0])} cannot be started: {error}"
            self.send_reply(RpcReply(call.call_id, pid, error))

        child_main = partial(exec_program, command, environment, folder, stdio_fds, self._open_file_limits)
        pid = self._fork_at_address(address, child_main, send_pid_or_error)
        self.exit_reply_ids_by_pid[pid] = exit_reply_id

    def _fork_at_address(
        self, address: str, child_main: Callable[[], None], on_started: Callable[[int, str | None], object]
    ) -> int:
        """Runs `child_main` in a child process whose connections have the source IP `address`. Returns its pid.

        `on_started(pid, error)` is called later, when `child_main` has executed a program, returned or failed. `error`
        is a message if it failed, and None otherwise.
        """
        pid, status_socket = fork_with_intercepted_connects(child_main, CONNECT_AND_BIND_SYSCALLS)
        self._existing_addresses.add(address)

        def read_child_status() -> None:
            error_message, listener_fds, _, _ = socket.recv_fds(status_socket, MAX_STATUS_BYTES, 1)
            if listener_fds:
                listener = ConnectListener(listener_fds[0])
                self.loop.set_reader(listener.fd, partial(self._handle_next_connect, address, listener))
                return
            self.loop.set_reader(status_socket.fileno(), None)
            status_socket.close()
            on_started(pid, error_message.decode() or None)

        self.loop.set_reader(status_socket.fileno(), read_child_status)
        return pid

    def _handle_next_connect(self, source: str, listener: ConnectListener) -> None:
        """Handles the next intercepted connect() of a program. Closes the listener if the program has exited."""
        try:
            connect = listener.receive_connect()
        except EOFError:
            self.loop.set_reader(listener.fd, None)
            listener.close()
        except PermissionError as error:
            message = f"a program at {source} cannot be redirected; does it run as another user than the harness?"
            self.send_reply(RpcReply(STATUS_REPLY_ID, error=f"{message} {format_os_error(error)}"))
        else:
            if connect:
                self._route_call(source, listener, connect)

    def _route_call(self, source: str, listener: ConnectListener, connect: ConnectCall) -> None:
        """Keeps a call within the test, and redirects a connect() to a relay if it goes to another node or client."""
        is_bind = connect.call.name == "bind"
        try:
            endpoint = (self._confinement.place_bind if is_bind else self._confinement.place_connect)(source, connect)
            is_for_peer = endpoint and endpoint[0] != source and endpoint[0].startswith(f"{self._subnet_prefix}.")
            if endpoint and is_for_peer and not is_bind:
                endpoint = endpoint[0], self._relays.prepare_relay_port(source, *endpoint)
        except OSError as error:
            listener.fail_call(connect.call, error.errno or errno.ECONNREFUSED)
            return
        if endpoint in {None, (connect.address, connect.port)}:
            listener.continue_call(connect.call)
        elif endpoint:
            listener.redirect(connect, *endpoint)

    def _redirect_test_connection(self) -> None:
        """Makes one connection through a relay. Raises `OSError` if that does not work on this machine."""
        source = f"{self._subnet_prefix}.{FIRST_NODE_OCTET}"
        target = f"{self._subnet_prefix}.{FIRST_NODE_OCTET + 1}"
        with socket.create_server((target, 0)) as server:
            server.setblocking(False)
            server_address = server.getsockname()
            errors: list[str | None] = []
            self._fork_at_address(
                source, lambda: socket.create_connection(server_address).close(), lambda _, error: errors.append(error)
            )
            timeout_message = f"no response in {SELF_TEST_TIMEOUT_SECONDS:g} s"
            timer = self.loop.call_later(SELF_TEST_TIMEOUT_SECONDS, lambda: errors.append(timeout_message))
            self.loop.run_until(lambda: errors)
            timer.cancel()
            if errors[0] is not None:
                raise OSError(errors[0])
            _, (peer_address, _) = server.accept()
        self._existing_addresses.discard(source)
        if peer_address != source:
            raise OSError("connections are intercepted, but cannot be redirected")


def main() -> int:
    """Runs the proxy daemon in a child process. After the daemon exits, kills all processes that it left behind."""
    control_socket = socket.socket(fileno=os.dup(0))
    subnet_prefix, _reservation = claim_loopback_subnet()
    open_file_limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    become_subreaper()
    parent_pid = os.getpid()
    if daemon_pid := os.fork():
        exit_status = await_child_and_kill_orphans(daemon_pid)
        if exit_status < 0:
            # A signal killed the daemon. Kill this process with the same signal, so that the harness sees the true
            # cause.
            os.kill(os.getpid(), -exit_status)
        return exit_status
    die_with_parent(parent_pid)
    # This process must remain an ancestor of every node, even of one that daemonizes, so it becomes a subreaper. The
    # reason is that it redirects connections by writing to the nodes' memory. Linux's Yama security module allows such
    # writes only to a process's own descendants.
    become_subreaper()
    raise_open_file_limit()
    ProxyDaemon(control_socket, subnet_prefix, open_file_limits).self_test_and_serve()
    os._exit(0)  # The daemon skips the interpreter's shutdown, because the kernel closes all sockets anyway.
