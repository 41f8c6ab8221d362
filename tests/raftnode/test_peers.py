"""A follower that stops reading must not exhaust the leader's memory."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

from splitbrain.raftnode import peers
from splitbrain.raftnode.messages import AppendEntries, Configuration, Entry, Put
from splitbrain.raftnode.metrics import Metrics
from splitbrain.raftnode.wire import VERSION, Welcome, encode
from tests.support.raftnode.loopback_cluster import find_free_ports

BUFFER_LIMIT_BYTES = 2_000_000


def test_send_buffer_is_bounded_when_the_follower_stops_reading(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peers, "MAX_SEND_BUFFER_BYTES", BUFFER_LIMIT_BYTES)
    message = AppendEntries(1, "n1", 0, 0, (Entry(1, Put("k", "x" * 100_000)),), 0, 1)

    async def welcome_and_stop_reading(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(encode(Welcome(VERSION, "c", "n2")))
        try:
            await asyncio.Event().wait()
        finally:
            writer.transport.abort()

    async def send_until_buffer_is_full() -> int:
        (port,) = find_free_ports(1)
        metrics = Metrics()
        context = peers.PeerContext("n1", "c", 0, metrics, print, print, print, Configuration)
        # Since Python 3.12, `async with` would wait for the follower's connection to end.
        with closing(await asyncio.start_server(welcome_and_stop_reading, "127.0.0.1", port, limit=1000)):
            peer = peers.Peer(context, "n2", ("127.0.0.1", port))
            peak_bytes = 0
            while metrics.frames_dropped["buffer-full"] < 10:
                peer.send(message)
                peer.flush()
                await asyncio.sleep(0.0001)
                peak_bytes = max(peak_bytes, peer.buffered_bytes)
            peer.close()
            await asyncio.sleep(0.01)
            return peak_bytes

    assert BUFFER_LIMIT_BYTES // 2 < asyncio.run(send_until_buffer_is_full()) <= BUFFER_LIMIT_BYTES + 110_000
