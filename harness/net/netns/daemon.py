"""Keeps the places of local nodes: a network namespace for each address, on one bridge, and all that runs there.

`harness/net/local_network.py` has it forked, with a socket as its standard input. This process is the first of a namespace of
processes: it ends when the harness does, and then the kernel ends all others there, daemons too. The start of a run
waits for it, so only the standard library and what `network.py` and `harness/process/forking.py` need may be imported here.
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
from splitbrain.harness.net.netns.links import Interfaces
from splitbrain.harness.net.netns.unshare import enter_new_namespaces
from splitbrain.harness.process.forking import enter_namespace_and_folder, find_forkable_main, start_forked
from splitbrain.harness.process.rpc_server import Launcher, RpcCall, RpcReply, answer_apart
from splitbrain.harness.process.setns import new_network, within
from splitbrain.harness.util.errors import HostError

BRIDGE = "bridge"
ADDRESSES = "10.77.0"
SETTINGS = {
    "tcp_rto_max_ms": "1000",  # after the end of a cut TCP goes on within a second, not in up to two minutes
    "ip_unprivileged_port_start": "0",  # a store may have a port below 1024
}
"""Settings of each place below /proc/sys/net/ipv4, where the kernel has them."""


class ProcessKeeper(Launcher):
    """Answers calls. Those about processes are done one by one, in the order in which they come."""

    def __init__(self, control: socket.socket) -> None:
        """Makes the bridge. Raises `HostError` where the kernel refuses."""
        super().__init__(control)
        self._interfaces = Interfaces()
        self._interfaces.add_bridge(BRIDGE)
        self._network = BridgeNetwork("splitbrain", BRIDGE, ())
        self._places: dict[str, str] = {}  # address -> the path of its network namespace
        self.tell(RpcReply(0, (self._network.mechanism, ADDRESSES)))

    def act(self, call: RpcCall, streams: list[int]) -> Any:
        """See `RpcServer.serve`."""
        if call.method == "start":
            return self._start(call, streams)
        if call.method == "add_address":
            return self._place(*call.arguments)
        act = partial(getattr(self._network, call.method), *call.arguments)
        return answer_apart(call.number, act, self.tell)

    def _start(self, call: RpcCall, streams: list[int]) -> RpcReply:
        number, address, command, environment, folder = call.arguments
        source, output, errors = streams

        def execute() -> int:
            process = subprocess.Popen(
                command, env=environment, cwd=folder, stdin=source, stdout=output, stderr=errors, start_new_session=True
            )
            process.returncode = 0  # else the library would look for its exit status, and take it away
            return process.pid

        try:
            if program_main := find_forkable_main(command):
                pid = start_forked(
                    program_main,
                    streams,
                    partial(enter_namespace_and_folder, self._place(address), environment, folder),
                )
            else:
                pid = within(self._place(address), execute)
        except OSError as error:
            program, missing = os.fsdecode(command[0]), os.fsdecode(error.filename or command[0])
            where = "" if missing == program else f" ({missing})"
            raise HostError(f"{program} cannot be started: {error.strerror}{where}") from error
        self.running[pid] = number
        return RpcReply(call.number, process=pid)

    def _place(self, address: str) -> str:
        """The network namespace of an address, which is made when it is first needed."""
        if address not in self._places:
            handle = new_network()
            namespace = f"/proc/self/fd/{handle}"
            port = f"to-{address.rpartition('.')[2]}"
            self._interfaces.add_cable(port, BRIDGE, "eth0", handle)
            self._interfaces.use(port)
            within(namespace, lambda: _furnish(address))
            self._interfaces.await_carrier(port)
            self._network.place_in(address, namespace)
            self._places[address] = namespace
        return self._places[address]


def _furnish(address: str) -> None:
    """Makes a new network namespace fit for a node."""
    with contextlib.closing(Interfaces()) as interfaces:
        interfaces.use("lo")
        interfaces.use("eth0")
        interfaces.add_address("eth0", address)
        interfaces.await_carrier("eth0")
    for name, value in SETTINGS.items():
        with contextlib.suppress(OSError):  # an older kernel does not have it
            Path("/proc/sys/net/ipv4", name).write_text(value, encoding="ascii")


def main() -> int:
    """Serves until the harness is gone."""
    control = socket.socket(fileno=os.dup(0))
    try:
        enter_new_namespaces()
        keeper = ProcessKeeper(control)
    except HostError as error:
        control.send(msgspec.msgpack.encode(RpcReply(0, refusal=str(error))))
        return 1
    keeper.serve(keeper.act)
    os._exit(0)  # at once, whatever its threads wait for
