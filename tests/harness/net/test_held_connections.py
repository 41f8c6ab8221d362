"""A link can hold back one connection, or only the packets of a short window."""

import contextlib
import socket
import struct
from random import Random

from splitbrain.harness.net.connection_picker import SAMPLED_MESSAGES
from splitbrain.harness.net.netns.impairment_daemon import LinkQuality
from splitbrain.harness.net.proxy.streams import Stream
from tests.harness.net.proxy.test_streams import Wire, connected, silent

HEARTBEAT_PORT, DATA_PORT = 4001, 4002


def tcp_frame(source_port, payload):
    """Returns a frame as the packet socket delivers it, with 12 bytes of TCP options."""
    ip_header = bytes([0x45, *bytes(8), socket.IPPROTO_TCP, *bytes(10)])
    tcp_header = struct.pack("!HH8xB19x", source_port, 8000, 8 << 4)
    return bytes(10 + 14) + ip_header + tcp_header + payload


def passes(link, frame, now=0.0):
    return bool(list(link.passed(frame, now, Random(0))))


def test_only_the_connection_with_the_largest_messages_is_held():
    link = LinkQuality()
    link.change([{"held_connection": 1.0}], 0.0)
    heartbeat, data = tcp_frame(HEARTBEAT_PORT, b"beat"), tcp_frame(DATA_PORT, b"an entry of the log")
    for _ in range(2 * SAMPLED_MESSAGES):
        assert passes(link, tcp_frame(HEARTBEAT_PORT, b"")), "acknowledgements are not part of the sample"
    assert passes(link, data)
    for _ in range(SAMPLED_MESSAGES):
        assert passes(link, heartbeat)
    assert not passes(link, data)
    assert link.change([], 1.0) == [data]
    assert passes(link, data)


def test_packets_after_the_window_are_lost_instead_of_held():
    link = LinkQuality()
    early, late = tcp_frame(DATA_PORT, b"early"), tcp_frame(DATA_PORT, b"late")
    link.change([{"held": 1.0, "window": 0.1}], 5.0)
    assert not passes(link, early, 5.05)
    link.change([{"held": 1.0, "window": 0.1}, {"delay": 0.01}], 5.15)  # another fault does not reopen the window
    assert not passes(link, late, 5.2)
    assert link.change([], 6.0) == [early]


def test_a_relay_holds_only_the_stream_with_the_largest_messages():
    with contextlib.ExitStack() as stack:
        wire = Wire(stack)
        sender, front = connected(stack)
        receiver, behind = connected(stack)
        Stream(wire.turns, wire.there, front, behind).begin()
        wire.there.hold_one_stream(held=True)
        sender.send(b"an entry")
        assert wire.hears(receiver, 8) == b"an entry"
        for _ in range(SAMPLED_MESSAGES):
            wire.near.send(b"beat")
            assert wire.hears(wire.far, 4) == b"beat"
        sender.send(b"late")
        wire.settle()
        assert silent(receiver)
        wire.there.hold_one_stream(held=False)
        assert wire.hears(receiver, 4) == b"late"
