"""What a node holds for its peers: a follower that takes nothing must not cost the leader its memory."""

from __future__ import annotations

import asyncio

import pytest

from splitbrain.raftnode import peers
from splitbrain.raftnode.messages import AppendEntries, Configuration, Entry, Put
from splitbrain.raftnode.metrics import Metrics
from splitbrain.raftnode.wire import VERSION, Welcome, encode
from tests.raftnode.nodes import free_ports

LIMIT = 2_000_000


def test_a_follower_that_reads_nothing_costs_a_bounded_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow follower takes bounded memory."""
    monkeypatch.setattr(peers, "MAX_SEND_BUFFER_BYTES", LIMIT)
    message = AppendEntries(1, "n1", 0, 0, (Entry(1, Put("k", "x" * 100_000)),), 0, 1)

    async def greet_and_fall_silent(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(encode(Welcome(VERSION, "c", "n2")))
        try:
            await asyncio.Event().wait()
        finally:
            writer.transport.abort()

    async def send_until_it_is_too_much() -> int:
        (port,) = free_ports(1)
        metrics = Metrics()
        company = peers.PeerContext("n1", "c", 0, metrics, print, print, print, Configuration)
        async with await asyncio.start_server(greet_and_fall_silent, "127.0.0.1", port, limit=1000):
            peer = peers.Peer(company, "n2", ("127.0.0.1", port))
            most = 0
            while metrics.frames_dropped["buffer-full"] < 10:
                peer.send(message)
                peer.flush()
                await asyncio.sleep(0.0001)
                most = max(most, peer.buffered_bytes)
            peer.close()
            await asyncio.sleep(0.01)
            return most

    assert LIMIT // 2 < asyncio.run(send_until_it_is_too_much()) <= LIMIT + 110_000
