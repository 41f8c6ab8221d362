"""Measures the latency of the TCP proxy's links, by having the proxy send one byte to itself over each link.

This needs no help from the nodes, and the byte passes through the same code as the nodes' traffic.
"""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable
from functools import partial

from splitbrain.harness.net.network_fault_interface import AddressPair
from splitbrain.harness.net.proxy.forwarding import ProxyLink, RelayStream
from splitbrain.harness.process.event_loop import EventLoop


class LinkProbe:
    """Sends one byte over one link. `latency_ms` is None until the byte has arrived."""

    def __init__(self, loop: EventLoop, link: ProxyLink, on_arrival: Callable[[], object]) -> None:
        self.latency_ms: float | None = None
        self._loop = loop
        self._on_arrival = on_arrival
        self._sender, stream_source = socket.socketpair()
        stream_target, self._receiver = socket.socketpair()
        for endpoint in (stream_source, stream_target, self._receiver):
            endpoint.setblocking(False)
        self._stream = RelayStream(loop, link, stream_source, stream_target, is_probe=True)
        self._stream.start_forwarding()
        loop.set_reader(self._receiver.fileno(), self._report_arrival)
        self._send_time = time.perf_counter()
        self._sender.send(b"?")

    def _report_arrival(self) -> None:
        self._record_latency_if_arrived()
        if self.latency_ms is not None:
            self._on_arrival()

    def _record_latency_if_arrived(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._receiver.recv(1)
            self.latency_ms = (time.perf_counter() - self._send_time) * 1000

    def close(self) -> None:
        """Ends the probe, and closes its sockets."""
        # On a busy machine, the probe's byte may have arrived without being read yet. Check once more before closing,
        # or a working link would be reported as blocked.
        if self.latency_ms is None:
            self._stream.read_from_source()
            self._stream.deliver_due_chunks()
            self._record_latency_if_arrived()
        self._loop.set_reader(self._receiver.fileno(), None)
        self._stream.close_connection()
        self._sender.close()
        self._receiver.close()


def measure_link_latencies(
    loop: EventLoop,
    links: dict[AddressPair, ProxyLink],
    timeout_seconds: float,
    on_result: Callable[[dict[AddressPair, float]], object],
) -> None:
    """Sends a test byte over each link, and passes the latencies in milliseconds to `on_result`.

    `on_result` is called once all bytes have arrived, or the timeout has expired.
    """
    pending_pairs = set(links)

    def record_probe_arrival(pair: AddressPair) -> None:
        pending_pairs.discard(pair)
        if not pending_pairs:
            report_latencies()

    def report_latencies() -> None:
        timer.cancel()
        for probe in probes.values():
            probe.close()
        on_result({pair: probe.latency_ms for pair, probe in probes.items() if probe.latency_ms is not None})

    timer = loop.call_later(timeout_seconds if links else 0.0, report_latencies)
    probes = {pair: LinkProbe(loop, link, partial(record_probe_arrival, pair)) for pair, link in links.items()}
