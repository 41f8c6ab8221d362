"""What connections say on their way between two addresses, held while a cut or a delay stands in its way.

A cut holds what is said, and delivers it after the heal in its order, as TCP does. Ends of streams and resets are held like bytes.
Each direction goes by its own rule. Not here: how connections come to pass through this process (`listeners.py`).
"""

from __future__ import annotations

import contextlib
import socket
import struct
import time
from collections import deque
from random import Random

from splitbrain.harness.net.connection_picker import ConnectionPicker
from splitbrain.harness.process.event_loop import EventLoop, Timer

READ_BYTES = 1 << 16
HELD_BYTES = 1 << 20  # of one stream may wait here; beyond that its sender is not read from

Piece = bytes | None
"""What a socket says at once; b"": it says nothing more; None: the connection was reset."""

RESET_AT_CLOSE = struct.pack("=ii", 1, 0)  # SO_LINGER


class Loss:
    """Keeps what is said over some lanes from arriving, but for so many pieces."""

    def __init__(self, but_first: int) -> None:
        self._left = but_first

    def takes(self, piece: Piece) -> bool:
        """Whether a piece is lost. Ends of connections are not."""
        if not piece:
            return False
        self._left -= 1
        return self._left < 0


class Lane:
    """One direction between two addresses, as all streams over it share it."""

    def __init__(self, name: str) -> None:
        self.cut = False
        self.free = True  # nothing stands in the way
        self.held = 0  # pieces of streams, and attempts to connect, that came while it was cut
        self.said = 0  # pieces since the last loss began
        self.stalled: set[Stream] = set()  # those that go on after the heal
        self.streams: set[Stream] = set()  # all that are open
        self.picker: ConnectionPicker | None = None  # picks the one stream that is held back
        self._loss: Loss | None = None
        self._delays: list[tuple[float, float]] = []  # (seconds, jitter) of each fault
        self._draw = Random(name)  # noqa: S311 - no secret

    def change(self, *, cut: bool) -> None:
        """Cuts or heals it."""
        self.cut = cut
        if cut:
            self.held = 0
        self._look()

    def lose(self, loss: Loss | None) -> None:
        """Lets what is said get lost, or arrive again with all that was said meanwhile."""
        self._loss = loss
        if loss:
            self.said = 0
        self._look()

    def hold_one_stream(self, *, held: bool) -> None:
        """Starts or stops holding back the stream with the largest messages."""
        self.picker = ConnectionPicker() if held else None
        self._look()

    def holds(self, stream: Stream) -> bool:
        return self.cut or (self.picker is not None and self.picker.is_picked(stream))

    def _update_free(self) -> None:
        self.free = not (self.cut or self._delays or self._loss or self.picker)

    def _look(self) -> None:
        """Something has changed: who was held up may go on."""
        self._update_free()
        if not self.cut:
            stalled, self.stalled = self.stalled, set()
            for stream in stalled:
                stream.release()

    def loses(self, piece: Piece) -> bool:
        """Whether a piece that is about to arrive does not."""
        return self._loss is not None and self._loss.takes(piece)

    def slow(self, seconds: float, jitter: float) -> None:
        self._delays.append((seconds, jitter))
        self.free = False

    def quicken(self, seconds: float, jitter: float) -> None:
        """Ends one delay; what waits already waits to its end, since it must not overtake or be overtaken."""
        self._delays.remove((seconds, jitter))
        self._update_free()

    def delay(self) -> float:
        """Seconds that what is said now has to wait: the delays of all faults together."""
        return sum(seconds + self._draw.uniform(0.0, jitter) for seconds, jitter in self._delays)

    def longest_delay(self) -> float:
        return sum(seconds + jitter for seconds, jitter in self._delays)


class Stream:
    """What one socket says to another."""

    def __init__(self, turns: EventLoop, lane: Lane, source: socket.socket, target: socket.socket) -> None:
        """Neither socket may block; the target may still be connecting. Nothing is read before `begin`."""
        self.back: Stream | None = None  # the other direction of the same connection
        self.ended = False  # the end of the stream has arrived
        self._turns = turns
        self._lane = lane
        self._source = source
        self._target = target
        self._waiting: deque[tuple[float, Piece]] = deque()  # (when due, what)
        self._bytes = 0  # of these together
        self._last_due = 0.0
        self._reading = False
        self._silent = False  # the source says nothing more that matters
        self._torn = False  # the source was found to be gone: its last piece is a reset
        self._full = False  # the target takes nothing now
        self._timer: Timer | None = None

    def begin(self) -> None:
        self._lane.streams.add(self)
        self._read(True)

    def _read(self, yes: bool) -> None:  # noqa: FBT001 - a switch
        if yes != self._reading:
            self._reading = yes
            self._turns.set_reader(self._source.fileno(), self.hear if yes else None)

    def hear(self) -> None:
        """Reads once what the source says, and passes it on if it may."""
        piece: Piece
        try:
            piece = self._source.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            piece = None
        if piece and self._lane.free and not self._waiting:  # the common case
            rest = self._say(piece)
            if not rest:
                return
            piece = rest
        if not piece:
            self._silence()
            piece = None if self._torn else piece
        self._hold(piece)

    def stop(self) -> None:
        """Nothing more arrives, whatever the source says."""
        self._stop_waiting()
        self._waiting.clear()
        self._lane.streams.discard(self)
        self._silence()

    def _silence(self) -> None:
        self._silent = True
        self._read(False)

    def _say(self, piece: bytes) -> bytes:
        """Returns what the target did not take."""
        try:
            return piece[self._target.send(piece) :]
        except BlockingIOError:
            return piece
        except OSError:
            # The target is gone. Its peer hears of that as of anything that the target says.
            self.stop()
            if self.back is not None:
                self.back.tear()
            return b""

    def tear(self) -> None:
        """The source is gone, which is the last thing that is said."""
        self._torn = True
        if self._silent:
            self._hold(None)

    def _hold(self, piece: Piece) -> None:
        self._last_due = max(self._last_due, time.monotonic() + self._lane.delay())
        self._waiting.append((self._last_due, piece))
        self._bytes += len(piece or b"")
        self._lane.held += self._lane.cut
        self._lane.said += 1
        if self._lane.picker is not None:
            self._lane.picker.observe(self, len(piece or b""))
        if len(self._waiting) == 1:
            self.release()
        elif self._bytes > HELD_BYTES:
            self._read(False)

    def release(self) -> None:
        """Lets everything arrive that may by now."""
        self._stop_waiting()
        while self._waiting:
            due, piece = self._waiting[0]
            if self._lane.holds(self):
                self._lane.stalled.add(self)
                break
            left = due - time.monotonic()
            if left > 0:
                self._timer = self._turns.call_later(left, self.release)
                break
            if self._lane.loses(piece):
                self._lane.stalled.add(self)
                break
            if not piece:
                self._waiting.popleft()
                self.end(piece)
                continue
            rest = self._say(piece)
            self._bytes -= len(piece) - len(rest)
            if rest:
                self._waiting[0] = (due, rest)
                self._full = True
                self._turns.set_writer(self._target.fileno(), self.release)
                break
            if self._waiting:
                self._waiting.popleft()
        if not self._silent:
            self._read(self._bytes <= HELD_BYTES)

    def _stop_waiting(self) -> None:
        self._lane.stalled.discard(self)
        if self._full:
            self._full = False
            self._turns.set_writer(self._target.fileno(), None)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def end(self, piece: Piece) -> None:
        """The last piece arrives: the end of the stream, or a reset."""
        self.ended = True
        if piece is None:
            self._target.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
        elif self.back is not None and not self.back.ended:
            with contextlib.suppress(OSError):  # it is gone, as `back` will say
                self._target.shutdown(socket.SHUT_WR)
            return
        self.close()

    def close(self) -> None:
        """Ends the connection, in both directions."""
        self.stop()
        if self.back is not None:
            self.back.stop()
        self._source.close()
        self._target.close()
