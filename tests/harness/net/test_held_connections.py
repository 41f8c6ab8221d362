"""Tests the impairments that hold back a single connection, or only the packets of a short time window."""

import contextlib
import socket
import struct
from random import Random

from splitbrain.harness.net.connection_choice import SAMPLED_MESSAGES
from splitbrain.harness.net.netns.packet_fault_daemon import IP_HEADER_OFFSET, ImpairedLink
from splitbrain.harness.net.proxy.forwarding import RelayStream
from tests.support.harness.relayed_connection import RelayedConnection, create_tcp_socket_pair, has_received_anything

HEARTBEAT_PORT = 4001
DATA_PORT = 4002


def build_tcp_frame(source_port, payload):
    """Returns a frame as the packet socket delivers it, with 12 bytes of TCP options."""
    ip_header = bytes([0x45, *bytes(8), socket.IPPROTO_TCP, *bytes(10)])
    tcp_header = struct.pack("!HH8xB19x", source_port, 8000, 8 << 4)
    return bytes(IP_HEADER_OFFSET) + ip_header + tcp_header + payload


def is_frame_forwarded(link, frame, now=0.0):
    return bool(list(link.schedule_frame(frame, now, Random(0))))


def test_impaired_link_holds_only_the_connection_with_the_largest_messages():
    link = ImpairedLink()
    link.set_impairments([{"held_connection": 1.0}], 0.0)
    acknowledgement = build_tcp_frame(HEARTBEAT_PORT, b"")
    heartbeat = build_tcp_frame(HEARTBEAT_PORT, b"beat")
    data = build_tcp_frame(DATA_PORT, b"an entry of the log")
    for _ in range(2 * SAMPLED_MESSAGES):
        assert is_frame_forwarded(link, acknowledgement), "acknowledgements are not part of the sample"
    assert is_frame_forwarded(link, data)
    for _ in range(SAMPLED_MESSAGES):
        assert is_frame_forwarded(link, heartbeat)
    assert not is_frame_forwarded(link, data)
    assert link.set_impairments([], 1.0) == [data]
    assert is_frame_forwarded(link, data)


def test_packets_after_the_window_are_dropped_instead_of_held():
    link = ImpairedLink()
    early_frame = build_tcp_frame(DATA_PORT, b"early")
    late_frame = build_tcp_frame(DATA_PORT, b"late")
    link.set_impairments([{"held": 1.0, "window": 0.1}], 5.0)
    assert not is_frame_forwarded(link, early_frame, 5.05)
    # Adding a second impairment must not restart the window of the first.
    link.set_impairments([{"held": 1.0, "window": 0.1}, {"delay": 0.01}], 5.15)
    assert not is_frame_forwarded(link, late_frame, 5.2)
    assert link.set_impairments([], 6.0) == [early_frame]


def test_proxy_link_holds_only_the_stream_with_the_largest_messages():
    with contextlib.ExitStack() as stack:
        relay = RelayedConnection(stack)
        data_sender, stream_source = create_tcp_socket_pair(stack)
        data_receiver, stream_target = create_tcp_socket_pair(stack)
        RelayStream(relay.loop, relay.forward_link, stream_source, stream_target).start_forwarding()
        relay.forward_link.hold_largest_stream()
        data_sender.send(b"an entry")
        assert relay.receive_exactly(data_receiver, 8) == b"an entry"
        for _ in range(SAMPLED_MESSAGES):
            relay.client.send(b"beat")
            assert relay.receive_exactly(relay.server, 4) == b"beat"
        data_sender.send(b"late")
        relay.run_loop_briefly()
        assert not has_received_anything(data_receiver)
        relay.forward_link.release_held_stream()
        assert relay.receive_exactly(data_receiver, 4) == b"late"
