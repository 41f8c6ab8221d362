"""The process behind a network without namespaces: it starts programs, changes the ports of their connect(), and runs the relays.

`harness/net/local_network.py` has it forked, with a socket as its standard input. The end of the socket is the end of this
process, and of everything that it has started. Not here: how connections are reported (`connect_intercept.py`), and what
relays do (`listeners.py`).
"""

from __future__ import annotations

import errno
import os
import resource
import socket
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from splitbrain.harness.net.interface import FIRST_NODE_OCTET, AddressPair
from splitbrain.harness.net.proxy.connect_intercept import Connect, ConnectReports
from splitbrain.harness.net.proxy.launcher import become, outlive, start_reported
from splitbrain.harness.net.proxy.probes import probe
from splitbrain.harness.net.proxy.relays import Relays
from splitbrain.harness.process.fd_limit import raise_file_limit
from splitbrain.harness.process.init import become_subreaper
from splitbrain.harness.process.pdeathsig import die_with_parent
from splitbrain.harness.process.rpc_server import LATER, Launcher, RpcCall, RpcReply, format_os_error

MECHANISM = "relays between the nodes hold all data back and accept no new connections"
WORDS_BYTES = 4096
TRIAL_SECONDS = 10.0
PROBE_SECONDS = 0.1  # after which a word is held by a cut; it has further to go where links are slow
FIRST_NETWORK, LAST_NETWORK = 77, 254  # the third byte of a network's addresses; systems use the low ones themselves


def take_network() -> tuple[str, socket.socket]:
    """The first three bytes of addresses that no other network of this machine has, for as long as the socket is open."""
    for third in range(FIRST_NETWORK, LAST_NETWORK + 1):
        network = f"127.0.{third}"
        claim = socket.socket(socket.AF_UNIX)
        try:
            claim.bind(f"\0splitbrain-{network}")  # such names belong to a network namespace, as addresses do
        except OSError:
            claim.close()
        else:
            return network, claim
    raise OSError("all addresses for local nodes are in use")


class Redirector(Launcher):
    """Starts programs at addresses of this machine, and sends their connections to each other to relays."""

    def __init__(self, control: socket.socket, network: str, files: tuple[int, int]) -> None:
        """`network`: the first three bytes of the addresses; `files`: the limits of open files for programs."""
        super().__init__(control)
        self.relays = Relays(self.loop)
        self._network, self._files = network, files
        self._places: set[str] = set()  # addresses at which something was started

    def work(self) -> None:
        """Says whether it works here, then works until the harness is gone."""
        try:
            self._try_out()
        except OSError as error:
            why = f"the kernel does not let connections be redirected (seccomp user notification): {format_os_error(error)}"
            self.tell(RpcReply(0, refusal=why))
        else:
            self.tell(RpcReply(0, (MECHANISM, self._network)))
            self.serve(self._act)

    def _act(self, call: RpcCall, streams: list[int]) -> Any:
        """See `RpcServer.serve`."""

        def later(result: Any) -> None:
            self.tell(RpcReply(call.number, result))

        match call.method:
            case "start":
                number, address, command, environment, folder = call.arguments

                def started(pid: int, refusal: str) -> None:
                    refusal = refusal and f"{os.fsdecode(command[0])} cannot be started: {refusal}"
                    self.tell(RpcReply(call.number, pid, refusal))

                run = partial(become, command, environment, folder, streams, self._files)
                self.running[self._start(address, run, started)] = number
            case "probe_reachability" | "probe_latencies_ms":
                self._probe(*call.arguments, answer=later)
            case "can_connect":
                source, target, port = call.arguments
                if not self._places.issuperset((source, target)):
                    return None
                self.relays.connects(source, target, port, later)
            case _:
                return getattr(self.relays, call.method)(*call.arguments)
        return LATER

    def _probe(self, pairs: Collection[AddressPair], seconds: float = 0.0, *, answer: Callable[[Any], None]) -> None:
        """How many milliseconds words took, or without a limit in seconds whether they came; nothing of addresses that do not exist."""
        lanes = {pair: self.relays.lane(pair) for pair in pairs if self._places.issuperset(pair)}
        if seconds:
            probe(self.loop, lanes, seconds, answer)
        else:
            seconds = PROBE_SECONDS + max((lane.longest_delay() for lane in lanes.values()), default=0.0)
            probe(self.loop, lanes, seconds, lambda took: answer({pair: pair in took for pair in lanes}))

    def _start(self, address: str, run: Callable[[], None], started: Callable[[int, str], object]) -> int:
        """Runs something in a process at an address, and returns its id.

        `started` hears that as well, and why the process could not become what it should, if so.
        """
        pid, channel = start_reported(run)
        self._places.add(address)

        def listen() -> None:
            words, files, _, _ = socket.recv_fds(channel, WORDS_BYTES, 1)
            if files:
                self.loop.set_reader(files[0], partial(self._redirect, address, ConnectReports(files[0])))
                return
            self.loop.set_reader(channel.fileno(), None)
            channel.close()
            started(pid, words.decode())

        self.loop.set_reader(channel.fileno(), listen)
        return pid

    def _redirect(self, source: str, reports: ConnectReports) -> None:
        """A program at an address wants to connect to something, or all that was started with it has ended."""
        try:
            connect = reports.next_connect()
        except EOFError:
            self.loop.set_reader(reports.file, None)
            reports.close()
        except PermissionError as error:
            why = f"a program at {source} cannot be redirected; does it run as another user than the harness?"
            self.tell(RpcReply(0, refusal=f"{why} {format_os_error(error)}"))
        else:
            if connect:
                self._answer(source, reports, connect)

    def _answer(self, source: str, reports: ConnectReports, connect: Connect) -> None:
        port = 0  # the one that the program wants
        if connect.address != source and connect.address.startswith(f"{self._network}."):
            try:
                port = self.relays.port_for(source, connect.address, connect.port)
            except OSError as error:
                reports.refuse(connect.call, error.errno or errno.ECONNREFUSED)
                return
        reports.let(connect, port)

    def _try_out(self) -> None:
        """Redirects one connection. Raises `OSError` in the words of whoever refuses."""
        source, target = (f"{self._network}.{FIRST_NODE_OCTET + number}" for number in range(2))
        with socket.create_server((target, 0)) as listener:
            listener.setblocking(False)
            place = listener.getsockname()
            refusals: list[str] = []
            self._start(
                source, lambda: socket.create_connection(place).close(), lambda _, refusal: refusals.append(refusal)
            )
            timer = self.loop.call_later(TRIAL_SECONDS, lambda: refusals.append(f"no answer in {TRIAL_SECONDS:g} s"))
            self.loop.run_until(lambda: refusals)
            timer.cancel()
            if refusals[0]:
                raise OSError(refusals[0])
            _, (came_from, _) = listener.accept()
        self._places.discard(source)
        if came_from != source:
            raise OSError("connections are reported, but cannot be redirected")


def main() -> int:
    """Splits in two: a child that does everything, and this process, which ends what the child leaves behind."""
    control = socket.socket(fileno=os.dup(0))
    network, _claim = take_network()
    files = resource.getrlimit(resource.RLIMIT_NOFILE)
    become_subreaper()
    parent = os.getpid()
    if child := os.fork():
        status = outlive(child)
        if status < 0:
            os.kill(os.getpid(), -status)  # for the same reason
        return status
    die_with_parent(parent)
    become_subreaper()  # a process may change the memory of its descendants alone (Yama)
    raise_file_limit()
    Redirector(control, network, files).work()
    os._exit(0)  # at once; the kernel closes everything
