"""Gives local nodes their own IP addresses, and starts processes at those addresses.

There are two implementations, each controlled by a daemon:

- `NamespaceNetwork` uses network namespaces, which most machines allow without root.
- `ProxyNetwork` is the fallback where namespaces are forbidden, as in a default container.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import IO, ClassVar

from splitbrain.harness.net.network_fault_interface import Network
from splitbrain.harness.net.network_rpc_client import RemoteNetwork
from splitbrain.harness.process.fork_server_client import FORK_SERVER
from splitbrain.harness.process.rpc_client import DaemonForker, DaemonProcess
from splitbrain.harness.process.rpc_server import RpcCall
from splitbrain.harness.util.errors import HostError


class NetworkProcessHandle:
    """A handle for a process that was started by the network daemon, rather than by the harness itself."""

    def __init__(self, pid: int, exit_status: Future[int]) -> None:
        self.pid = pid
        self._exit_status = exit_status

    def poll(self) -> int | None:
        if not self._exit_status.done():
            return None
        return self.wait(0)

    def wait(self, timeout_seconds: float) -> int | None:
        try:
            return self._exit_status.result(timeout_seconds)
        except TimeoutError:
            return None
        except HostError:
            # The network daemon has exited, and all of its processes were killed with it.
            return -signal.SIGKILL


class LocalNetwork(DaemonProcess):
    """Starts a daemon that provides the nodes' network, and launches the nodes' processes through that daemon.

    Implements `ProcessStarter`. Methods may be called from any thread.
    """

    daemon_name: ClassVar[str]
    daemon_module: ClassVar[str]

    def __init__(
        self,
        error_log: IO[bytes],
        on_error: Callable[[BaseException], None],
        fork_daemon: DaemonForker = FORK_SERVER.fork_daemon,
    ) -> None:
        """Starts the network daemon. Raises `HostError` if this machine forbids a kernel feature that it needs.

        `on_error` is called if the daemon exits before `close`, or cannot intercept a connection.
        """
        super().__init__(self.daemon_name, self.daemon_module, error_log, on_error, fork_daemon)
        network = RemoteNetwork(self.rpc)
        self.network: Network = network
        try:
            network.mechanism, self._subnet_prefix = self.rpc.await_reply(self.rpc.startup_reply)
        except BaseException:
            self.close()
            raise

    def address(self, last_octet: int) -> str:
        """Returns the IP address in this subnet that ends in `last_octet`, whether or not it is in use."""
        return f"{self._subnet_prefix}.{last_octet}"

    def add_address(self, address: str) -> None:
        """Creates an IP address for a node. Connections to it are refused until a program listens there.

        This default implementation does nothing, because loopback addresses always exist.
        """

    def start(
        self,
        address: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        streams: tuple[int, int, int],
    ) -> NetworkProcessHandle:
        exit_reply_id, exit_status = self.rpc.expect_reply()
        call_id, pid_reply = self.rpc.expect_reply()
        encoded_command = [os.fsencode(argument) for argument in command]
        encoded_environment = {os.fsencode(name): os.fsencode(value) for name, value in environment.items()}
        arguments = [exit_reply_id, address, encoded_command, encoded_environment, os.fsencode(folder)]
        try:
            self.send_call(RpcCall(call_id, "start_program", arguments), streams)
        except OSError as error:
            raise HostError(f"{command[0]} cannot be started: {error.strerror}") from error
        return NetworkProcessHandle(self.rpc.await_reply(pid_reply), exit_status)


class NamespaceNetwork(LocalNetwork):
    """Puts each address into its own network namespace, and connects the namespaces with a bridge."""

    daemon_name = "the network namespace daemon"
    daemon_module = "splitbrain.harness.net.netns.network_namespace_daemon"

    def add_address(self, address: str) -> None:
        self.rpc.call_method("add_address", address)

    def use_private_folders(self, folder: Path) -> None:
        """Gives the processes `folder` as their /tmp, and a /dev/shm of their own. Raises `HostError`."""
        self.rpc.call_method("use_private_folders", os.fsencode(folder))

    def reveal(self, names: Collection[str]) -> None:
        """Lets the processes see these entries of the machine's /tmp or /dev/shm."""
        self.rpc.call_method("reveal", list(map(os.fsencode, names)))

    def close_unless_it_can_delay(self) -> None:
        """Raises `HostError` on a kernel such as that of WSL 2, where only relays can delay connections."""
        try:
            self.rpc.call_method("check_packet_detours")
        except HostError:
            self.close()
            raise


class ProxyNetwork(LocalNetwork):
    """Gives each node a loopback address (127.0.x.n), and routes the TCP connections between them through a proxy.

    The proxy intercepts each connect() and redirects it to a relay. The receiving node still sees the sender's own
    address. During a partition, the relay holds back the data of open connections, and new connections hang.

    UDP and the harness's own connections do not pass through the proxy.
    """

    daemon_name = "the proxy daemon"
    daemon_module = "splitbrain.harness.net.proxy.tcp_proxy_daemon"

    def allow_host_ports(self, ports: Sequence[int]) -> None:
        self.rpc.call_method("allow_host_ports", ports)
