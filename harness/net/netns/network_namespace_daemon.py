"""Implements the daemon that gives each local node a network namespace on a shared bridge, and starts it there.

`harness/net/local_network.py` starts this daemon with a control socket as its standard input. The daemon is PID 1 of a
new PID namespace, and exits when the harness does. The kernel then kills all other processes in that namespace, even
those that have daemonized.

Every run waits for this daemon to start, so its imports must be fast. It may import only the standard library and the
modules that `bridge_network.py` and `harness/process/forked_child.py` need.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.net.netns.bridge_network import BridgeNetwork
from splitbrain.harness.net.netns.interfaces import NetworkInterfaces
from splitbrain.harness.net.netns.private_mounts import PrivateMounts
from splitbrain.harness.net.netns.unshare import enter_new_namespaces
from splitbrain.harness.process.forked_child import (
    enter_netns_and_chdir,
    find_in_process_entry_point,
    start_forked_child,
)
from splitbrain.harness.process.rpc_server import (
    STATUS_REPLY_ID,
    ReapingRpcServer,
    RpcCall,
    RpcReply,
    serve_rpc_call_in_thread,
)
from splitbrain.harness.process.setns import call_in_netns, create_netns
from splitbrain.harness.util.errors import HostError

BRIDGE_NAME = "bridge"
NODE_INTERFACE_NAME = "eth0"
SUBNET_PREFIX = "10.77.0"
IPV4_SYSCTLS = {
    # This caps TCP's retransmission timeout at one second, so that connections resume soon after a partition heals. By
    # default, the timeout grows to two minutes.
    "tcp_rto_max_ms": "1000",
    # This sysctl lets a store listen on ports below 1024 without being root.
    "ip_unprivileged_port_start": "0",
}


class NamespaceDaemon(ReapingRpcServer):
    """Creates the nodes' network namespaces and starts programs in them, on RPC calls from `NamespaceNetwork`."""

    def __init__(self, control_socket: socket.socket) -> None:
        """Creates the bridge, and reports a successful start to the harness.

        Raises `HostError` if the bridge cannot be created.
        """
        super().__init__(control_socket)
        self._interfaces = NetworkInterfaces()
        self._interfaces.add_bridge(BRIDGE_NAME)
        self._network = BridgeNetwork("splitbrain", BRIDGE_NAME, ())
        self._netns_paths_by_address: dict[str, str] = {}
        self._mounts = PrivateMounts()
        self.send_reply(RpcReply(STATUS_REPLY_ID, (self._network.mechanism, SUBNET_PREFIX)))

    def handle_rpc_call(self, call: RpcCall, fds: list[int]) -> Any:
        """Handles one call from the harness.

        The calls that prepare and start programs run in order in the main thread. Any other gets a thread of its own.
        """
        if call.method == "start_program":
            return self._start_program(call, fds)
        if call.method == "add_address":
            return self._ensure_netns(*call.arguments)
        if call.method in {"use_private_folders", "reveal"}:
            return getattr(self._mounts, call.method)(*call.arguments)
        handler = partial(getattr(self._network, call.method), *call.arguments)
        return serve_rpc_call_in_thread(call.call_id, handler, self.send_reply)

    def _start_program(self, call: RpcCall, stdio_fds: list[int]) -> RpcReply:
        exit_reply_id, address, command, environment, folder = call.arguments
        stdin, stdout, stderr = stdio_fds

        def spawn_process() -> int:
            process = subprocess.Popen(
                command, env=environment, cwd=folder, stdin=stdin, stdout=stdout, stderr=stderr, start_new_session=True
            )
            # Keep the `subprocess` module from reaping this child, by setting a dummy return code that marks the child
            # as finished. This daemon reaps its children itself, and would lose the exit status if `subprocess` got
            # there first.
            process.returncode = 0
            return process.pid

        try:
            netns_path = self._ensure_netns(address)
            if program_main := find_in_process_entry_point(command):
                prepare_child = partial(enter_netns_and_chdir, netns_path, environment, folder)
                pid = start_forked_child(program_main, stdio_fds, prepare_child)
            else:
                pid = call_in_netns(netns_path, spawn_process)
        except OSError as error:
            program = os.fsdecode(command[0])
            message = f"{program} cannot be started: {error.strerror}"
            if error.filename and os.fsdecode(error.filename) != program:
                message += f" ({os.fsdecode(error.filename)})"
            raise HostError(message) from error
        self.exit_reply_ids_by_pid[pid] = exit_reply_id
        return RpcReply(call.call_id, result_pid=pid)

    def _ensure_netns(self, address: str) -> str:
        """Returns the path of an address's network namespace, and creates the namespace on first use."""
        if address not in self._netns_paths_by_address:
            netns_fd = create_netns()
            netns_path = f"/proc/self/fd/{netns_fd}"
            bridge_port = f"to-{address.rpartition('.')[2]}"
            self._interfaces.add_veth(bridge_port, BRIDGE_NAME, NODE_INTERFACE_NAME, netns_fd)
            self._interfaces.set_link_up(bridge_port)
            call_in_netns(netns_path, lambda: _configure_node_netns(address))
            self._interfaces.await_carrier(bridge_port)
            self._network.register_address_in_netns(address, netns_path)
            self._netns_paths_by_address[address] = netns_path
        return self._netns_paths_by_address[address]


def _configure_node_netns(address: str) -> None:
    """Sets up the interfaces and sysctls of the calling thread's new network namespace."""
    with contextlib.closing(NetworkInterfaces()) as interfaces:
        interfaces.set_link_up("lo")
        interfaces.set_link_up(NODE_INTERFACE_NAME)
        interfaces.add_address(NODE_INTERFACE_NAME, address)
        interfaces.await_carrier(NODE_INTERFACE_NAME)
    for name, value in IPV4_SYSCTLS.items():
        # Older kernels do not have all of these sysctls.
        with contextlib.suppress(OSError):
            Path("/proc/sys/net/ipv4", name).write_text(value, encoding="ascii")


def main() -> int:
    """Serves calls until the harness closes the control socket."""
    control_socket = socket.socket(fileno=os.dup(0))
    try:
        enter_new_namespaces()
        daemon = NamespaceDaemon(control_socket)
    except HostError as error:
        control_socket.send(msgspec.msgpack.encode(RpcReply(STATUS_REPLY_ID, error=str(error))))
        return 1
    daemon.serve_calls(daemon.handle_rpc_call)
    os._exit(0)  # The daemon exits at once, without waiting for threads that still serve calls.
