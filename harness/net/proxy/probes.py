"""Probes of relays: something said over a lane by this process to itself, as any connection says it.

They need no help from programs, and go by the same rules and code as what programs say.
"""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable
from functools import partial

from splitbrain.harness.net.interface import AddressPair
from splitbrain.harness.net.proxy.streams import Lane, Stream
from splitbrain.harness.process.event_loop import EventLoop


class Probe:
    """One word over one lane."""

    def __init__(self, turns: EventLoop, lane: Lane, heard: Callable[[], object]) -> None:
        self.milliseconds: float | None = None  # that it took, once it has arrived
        self._turns = turns
        self._heard = heard
        self._speaker, source = socket.socketpair()
        target, self._hearer = socket.socketpair()
        for each in (source, target, self._hearer):
            each.setblocking(False)
        self._stream = Stream(turns, lane, source, target)
        self._stream.begin()
        turns.set_reader(self._hearer.fileno(), self._hear)
        self._began = time.perf_counter()
        self._speaker.send(b"?")

    def _hear(self) -> None:
        self._look()
        if self.milliseconds is not None:
            self._heard()

    def _look(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._hearer.recv(1)
            self.milliseconds = (time.perf_counter() - self._began) * 1000

    def end(self) -> None:
        """Waits no longer."""
        if self.milliseconds is None:  # perhaps this process itself was kept from running until now
            self._stream.hear()
            self._stream.release()
            self._look()
        self._turns.set_reader(self._hearer.fileno(), None)
        self._stream.close()
        self._speaker.close()
        self._hearer.close()


def probe(
    turns: EventLoop,
    lanes: dict[AddressPair, Lane],
    seconds: float,
    answer: Callable[[dict[AddressPair, float]], object],
) -> None:
    """Answers with the milliseconds that words over the lanes took: as soon as all have arrived, or after so many seconds."""
    missing = set(lanes)

    def heard(pair: AddressPair) -> None:
        missing.discard(pair)
        if not missing:
            end()

    def end() -> None:
        timer.cancel()
        for each in probes.values():
            each.end()
        answer({pair: each.milliseconds for pair, each in probes.items() if each.milliseconds is not None})

    timer = turns.call_later(seconds if lanes else 0.0, end)
    probes = {pair: Probe(turns, lane, partial(heard, pair)) for pair, lane in lanes.items()}
