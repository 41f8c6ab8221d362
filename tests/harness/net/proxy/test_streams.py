"""What passes between two sockets, and what is held: by cuts, by delays, and where a socket is full or gone."""

from __future__ import annotations

import contextlib
import socket
import struct
import time
from collections.abc import Callable, Iterator
from functools import partial

import pytest

from splitbrain.harness.net.proxy.streams import HELD_BYTES, Lane, Stream
from splitbrain.harness.process.event_loop import EventLoop

PATIENCE = 20.0
TURNS = 20  # in which nothing more happens


class Wire:
    """A connection through two streams, with the tests at both ends."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.turns = EventLoop()
        self.there, self.back = Lane("there"), Lane("back")
        self.near, front = connected(stack)
        self.far, behind = connected(stack)
        there = Stream(self.turns, self.there, front, behind)
        back = Stream(self.turns, self.back, behind, front)
        there.back, back.back = back, there
        there.begin()
        back.begin()

    def until(self, holds: Callable[[], object]) -> None:
        """Takes turns until something holds."""
        late: list[str] = []
        timer = self.turns.call_later(PATIENCE, lambda: late.append("late"))
        while not late and not holds():
            self.settle(1)
        timer.cancel()
        assert not late

    def settle(self, turns: int = TURNS) -> None:
        """Lets happen what can happen now."""
        for _ in range(turns):
            taken: list[str] = []
            self.turns.call_later(0.001, partial(taken.append, "turn"))
            self.turns.run_until(partial(len, taken))

    def hears(self, at: socket.socket, count: int) -> bytes:
        """Exactly so many bytes."""
        heard = bytearray()

        def all_there() -> bool:
            with contextlib.suppress(BlockingIOError):
                heard.extend(at.recv(count - len(heard)))
            return len(heard) == count

        self.until(all_there)
        return bytes(heard)


def connected(stack: contextlib.ExitStack) -> tuple[socket.socket, socket.socket]:
    """Both ends of a TCP connection; neither blocks."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        near = stack.enter_context(socket.create_connection(server.getsockname()))
        far = stack.enter_context(server.accept()[0])
    for each in (near, far):
        each.setblocking(False)
    return near, far


def silent(at: socket.socket) -> bool:
    try:
        at.recv(1)
    except BlockingIOError:
        return True
    return False


def reset(connection: socket.socket) -> None:
    """Ends a connection as a process does that was killed with something unread."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("=ii", 1, 0))
    connection.close()


@pytest.fixture
def wire() -> Iterator[Wire]:
    with contextlib.ExitStack() as stack:
        yield Wire(stack)


def test_what_is_said_passes_both_ways(wire: Wire) -> None:
    wire.near.send(b"there")
    assert wire.hears(wire.far, 5) == b"there"
    wire.far.send(b"back")
    assert wire.hears(wire.near, 4) == b"back"


def test_a_cut_holds_one_direction_in_order_and_counts_what_it_holds(wire: Wire) -> None:
    wire.there.change(cut=True)
    for word in (b"one ", b"two ", b"three"):
        wire.near.send(word)
        wire.settle()
    wire.far.send(b"back")
    assert wire.hears(wire.near, 4) == b"back"
    assert silent(wire.far)
    assert (wire.there.held, wire.back.held) == (3, 0)
    wire.there.change(cut=False)
    wire.near.send(b" four")
    assert wire.hears(wire.far, 18) == b"one two three four"
    wire.there.change(cut=True)
    assert wire.there.held == 0


def test_a_sender_is_not_read_from_for_ever(wire: Wire) -> None:
    wire.there.change(cut=True)
    sent = 0
    while (taken := taken_by(wire)) and sent < 100 * HELD_BYTES:
        sent += taken
    assert HELD_BYTES < sent < 100 * HELD_BYTES
    wire.there.change(cut=False)
    assert wire.hears(wire.far, sent) == b"x" * sent


def taken_by(wire: Wire) -> int:
    """How many bytes the near end can send, after the wire had its turns; 0 if nothing moves any more."""
    wire.settle()
    try:
        return wire.near.send(b"x" * HELD_BYTES)
    except BlockingIOError:
        return 0


def test_the_end_of_a_stream_comes_after_what_was_held_and_leaves_the_other_direction_open(wire: Wire) -> None:
    wire.there.change(cut=True)
    wire.near.send(b"last")
    wire.near.shutdown(socket.SHUT_WR)
    wire.settle()
    assert silent(wire.far)
    wire.there.change(cut=False)
    assert wire.hears(wire.far, 4) == b"last"
    wire.until(lambda: not silent(wire.far))
    assert wire.far.recv(1) == b""
    wire.far.send(b"answer")
    assert wire.hears(wire.near, 6) == b"answer"
    wire.far.close()
    wire.until(lambda: not silent(wire.near))
    assert wire.near.recv(1) == b""


def test_a_reset_arrives_as_one_after_what_was_said_before(wire: Wire) -> None:
    """The way in which uvloop watches sockets loses what was said before a reset."""
    wire.there.change(cut=True)
    wire.near.send(b"x" * 100_000)
    reset(wire.near)
    wire.settle()
    assert silent(wire.far)
    wire.there.change(cut=False)
    assert wire.hears(wire.far, 100_000)
    with pytest.raises(ConnectionResetError):
        wire.until(lambda: not silent(wire.far))


def test_who_speaks_to_one_that_is_gone_hears_of_it_when_the_way_back_is_open(wire: Wire) -> None:
    wire.back.change(cut=True)
    reset(wire.far)
    for _ in range(3):
        wire.near.send(b"anybody there?")
        wire.settle()
    assert silent(wire.near)
    wire.back.change(cut=False)
    with pytest.raises(ConnectionResetError):
        wire.until(lambda: not silent(wire.near))


def test_a_far_end_that_closed_in_order_and_is_spoken_to_resets(wire: Wire) -> None:
    wire.far.close()
    wire.until(lambda: not silent(wire.near))
    wire.near.send(b"anybody there?")
    wire.settle()
    with pytest.raises((ConnectionResetError, BrokenPipeError)):
        wire.until(lambda: not wire.near.send(b"hello?"))


def test_delays_add_up_keep_the_order_and_end(wire: Wire) -> None:
    wire.there.slow(0.02, 0.01)
    wire.there.slow(0.03, 0.0)
    began = time.monotonic()
    for number in range(50):
        wire.near.send(b"%02d" % number)
        wire.settle(1)
    assert wire.hears(wire.far, 2) == b"00"
    assert time.monotonic() - began >= 0.05
    assert wire.hears(wire.far, 98) == b"".join(b"%02d" % number for number in range(1, 50))
    wire.there.quicken(0.02, 0.01)
    wire.there.quicken(0.03, 0.0)
    assert wire.there.free


def test_what_is_on_its_way_when_a_cut_begins_is_held(wire: Wire) -> None:
    wire.there.slow(0.2, 0.0)
    wire.near.send(b"late")
    wire.settle(1)
    wire.there.change(cut=True)
    time.sleep(0.25)
    wire.settle()
    assert silent(wire.far)
    wire.there.change(cut=False)
    assert wire.hears(wire.far, 4) == b"late"
