"""Who connects through a relay meets what a network with the port behind it would give: an answer, a refusal, or silence."""

from __future__ import annotations

import gc
import socket
import struct
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import TypeVar

import pytest

from splitbrain.harness.net.proxy.relays import Relays
from splitbrain.harness.process.event_loop import EventLoop

pytestmark = pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")  # relays are open until their process ends

ONE, TWO = "127.0.70.1", "127.0.70.2"  # no ground has these
PATIENCE = 20.0
T = TypeVar("T")
TOTAL_RETRANSMISSIONS = 100  # its place in the kernel's struct tcp_info


class Caller:
    """A program at the first address that connects to a port of the second one, without blocking."""

    def __init__(self, relays: Relays, port: int, family: socket.AddressFamily = socket.AF_INET) -> None:
        self.port = relays.port_for(ONE, TWO, port)
        self.socket = socket.socket(family)
        self.socket.setblocking(False)
        prefix = "::ffff:" if family == socket.AF_INET6 else ""
        self.socket.connect_ex((f"{prefix}{TWO}", self.port))

    def is_connected(self) -> bool:
        try:
            self.socket.getpeername()
        except OSError:
            return False
        return True

    def retransmissions(self) -> int:
        information = self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)
        return int(struct.unpack_from("=I", information, TOTAL_RETRANSMISSIONS)[0])


class Site:
    def __init__(self) -> None:
        self.turns = EventLoop()
        self.relays = Relays(self.turns)
        self.server = socket.create_server((TWO, 0))
        self.port = int(self.server.getsockname()[1])

    def take_turns(self, seconds: float) -> None:
        over: list[str] = []
        self.turns.call_later(seconds, partial(over.append, "over"))
        self.turns.run_until(partial(len, over))

    def until_connected(self, caller: Caller) -> None:
        end = time.monotonic() + PATIENCE
        while not caller.is_connected():
            assert time.monotonic() < end
            self.take_turns(0.001)

    def hears(self) -> tuple[str, bytes]:
        """From where the next connection comes to the server, and what is said first."""
        self.server.setblocking(False)
        connection, (source, _) = self.until(self.server.accept)
        connection.setblocking(False)
        return source, self.until(lambda: connection.recv(100))

    def until(self, done: Callable[[], T]) -> T:
        """Takes turns until something does not block any more."""
        end = time.monotonic() + PATIENCE
        while True:
            try:
                return done()
            except BlockingIOError:
                assert time.monotonic() < end
                self.take_turns(0.001)


@pytest.fixture
def site() -> Iterator[Site]:
    made = Site()
    yield made
    made.server.close()
    vars(made).clear()
    gc.collect()  # while the warning is ignored


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
@pytest.mark.parametrize("cut", [(ONE, TWO), (TWO, ONE)])
def test_after_a_heal_nobody_waits_until_tcp_tries_again(
    site: Site, cut: tuple[str, str], family: socket.AddressFamily
) -> None:
    site.relays.cut([cut])
    callers = [Caller(site.relays, site.port, family) for _ in range(3)]
    began = callers[0].retransmissions()
    while callers[0].retransmissions() == began:  # so that the next time is a second away
        site.take_turns(0.01)
    assert not any(caller.is_connected() for caller in callers)
    assert site.relays.dropped() == {cut: 3}
    tries = callers[0].retransmissions()
    healed = time.monotonic()
    site.relays.heal([cut])
    for caller in callers:
        site.until_connected(caller)
    assert callers[0].retransmissions() == tries or time.monotonic() - healed > 0.9
    for caller in callers:
        caller.socket.send(b"hello")
    assert [site.hears() for _ in callers] == [(ONE, b"hello")] * 3


def test_a_caller_that_gave_up_during_a_cut_reaches_nobody(site: Site) -> None:
    site.relays.cut([(ONE, TWO)])
    caller = Caller(site.relays, site.port)
    site.take_turns(0.01)
    caller.socket.close()
    site.relays.heal([(ONE, TWO)])
    site.take_turns(0.05)
    site.server.setblocking(False)
    with pytest.raises(BlockingIOError):
        site.server.accept()


def test_a_port_refuses_while_nobody_listens(site: Site) -> None:
    port = site.port
    site.server.close()
    with pytest.raises(ConnectionRefusedError):
        site.relays.port_for(ONE, TWO, port)
    site.server = socket.create_server((TWO, port))
    caller = Caller(site.relays, port)
    caller.socket.send(b"hello")
    assert site.hears() == (ONE, b"hello")


def test_a_relays_own_port_stands_for_the_one_behind_it_whoever_asks(site: Site) -> None:
    """Programs keep the port that was changed, and may pass it on."""
    known = site.relays.port_for(ONE, TWO, site.port)
    assert site.relays.port_for(ONE, TWO, known) == known
    other = site.relays.port_for("127.0.70.3", TWO, known)
    assert other != known
    assert site.relays.port_for("127.0.70.3", TWO, site.port) == other
