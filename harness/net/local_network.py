"""Addresses for local nodes, each with what was started there, under the control of a process of its own.

Most machines let any user have network namespaces. Where those are forbidden, as in default containers, connections between nodes go
through relays: each node has an address 127.0.x.n, its usual ports there, and no part in this. The kernel reports every connect() to
another address of the network before it happens, and its port is changed to that of a relay for just this direction. A cut holds bytes,
and delivers them after the heal; new connections get no answer meanwhile. The other side sees the program's own address as the source.
Datagrams pass uncut, and so does what the harness itself says.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import IO

from splitbrain.harness.net.interface import Network
from splitbrain.harness.net.remote_network import RemoteNetwork
from splitbrain.harness.process.rpc_client import DaemonProcess
from splitbrain.harness.process.rpc_server import RpcCall
from splitbrain.harness.util.errors import HostError

KILLED = -signal.SIGKILL


class NetworkProcessHandle:
    """See `Process`."""

    def __init__(self, pid: int, status: Future[int]) -> None:
        self.pid, self._status = pid, status

    def poll(self) -> int | None:
        return self.wait(0) if self._status.done() else None

    def wait(self, seconds: float) -> int | None:
        try:
            return self._status.result(seconds)
        except TimeoutError:
            return None
        except HostError:
            return KILLED  # what had started it is gone, and the kernel has killed all of that


class LocalNetwork(DaemonProcess):
    """Addresses of this machine on a network that can be cut; everything there ends with this process. Methods may be called from any thread."""

    name, module = "", ""

    def __init__(self, errors: IO[bytes], on_error: Callable[[BaseException], None]) -> None:
        """What the process has to complain about goes to `errors`; `broken` hears if it ends before it was closed, or misses a connection.

        Raises `HostError` in the kernel's words where that is forbidden.
        """
        super().__init__(self.name, self.module, errors, on_error)
        network = RemoteNetwork(self.rpc)
        self.network: Network = network
        try:
            network.mechanism, self._addresses = self.rpc.await_reply(self.rpc.startup_reply)
        except BaseException:
            self.close()
            raise

    def address(self, last: int) -> str:
        """The address with this last byte (`FIRST_NODE`, ... of `interface.py`); not all of them need to have a place."""
        return f"{self._addresses}.{last}"

    def add_address(self, address: str) -> None:
        """Makes an address refuse connections until a program listens there. Loopback addresses always do."""

    def start(
        self,
        address: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        streams: tuple[int, int, int],
    ) -> NetworkProcessHandle:
        """See `Starter`."""
        number, status = self.rpc.expect_reply()
        asked, started = self.rpc.expect_reply()
        words = [os.fsencode(word) for word in command]
        variables = {os.fsencode(name): os.fsencode(value) for name, value in environment.items()}
        try:
            self.send(RpcCall(asked, "start", [number, address, words, variables, os.fsencode(folder)]), streams)
        except OSError as error:
            raise HostError(f"{command[0]} cannot be started: {error.strerror}") from error
        return NetworkProcessHandle(self.rpc.await_reply(started), status)


class NamespaceNetwork(LocalNetwork):
    """Each address in a network namespace of its own."""

    name, module = "the keeper of the local nodes", "splitbrain.harness.net.netns.daemon"

    def add_address(self, address: str) -> None:
        self.rpc.call_method("add_address", address)


class ProxyNetwork(LocalNetwork):
    """Connections lead through relays."""

    name = "the keeper of the relays between local nodes"
    module = "splitbrain.harness.net.proxy.daemon"
