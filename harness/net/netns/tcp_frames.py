"""Parses and builds the frames of the packet fault daemon: a struct virtio_net_hdr, an Ethernet header, and IPv4."""

from __future__ import annotations

import socket
import struct
from typing import NamedTuple

VIRTIO_NET_HDR_BYTES = 10
ETH_HLEN = 14
IP_HEADER_OFFSET = VIRTIO_NET_HDR_BYTES + ETH_HLEN
IP_PROTOCOL_OFFSET = IP_HEADER_OFFSET + 9
IP_ADDRESS_PAIR = slice(IP_HEADER_OFFSET + 12, IP_HEADER_OFFSET + 20)
MAC_ADDRESS_PAIR = slice(VIRTIO_NET_HDR_BYTES, VIRTIO_NET_HDR_BYTES + 12)
ETHERTYPE_IP = b"\x08\x00"
IP_VERSION_AND_LENGTH = 0x45
IP_TTL = 64
HEADER_BYTES = 20  # of IP and of TCP, without options

TH_FIN = 0x01
TH_SYN = 0x02
TH_RST = 0x04
TH_ACK = 0x10

# The fields before each checksum.
IP_FIELDS = struct.Struct("!BxH4xBB")  # version and header length, total length, TTL, protocol
TCP_FIELDS = struct.Struct("!HHIIBBH")  # ports, sequence and acknowledgement numbers, data offset, flags, window


class Flow(NamedTuple):
    """One direction of a TCP connection."""

    ip_addresses: bytes  # the source, then the target
    source_port: int
    target_port: int
    mac_addresses: bytes

    def reverse(self) -> Flow:
        ips, macs = self.ip_addresses, self.mac_addresses
        return Flow(ips[4:] + ips[:4], self.target_port, self.source_port, macs[6:] + macs[:6])


class TcpSegment(NamedTuple):
    flow: Flow
    sequence: int
    flags: int
    acknowledged: int = 0
    window: int = 0
    payload: bytes = b""


def parse_tcp_frame(frame: bytes) -> TcpSegment | None:
    """Returns None if the frame is not TCP."""
    if len(frame) < IP_HEADER_OFFSET + 2 * HEADER_BYTES or frame[IP_PROTOCOL_OFFSET] != socket.IPPROTO_TCP:
        return None
    offset = IP_HEADER_OFFSET + 4 * (frame[IP_HEADER_OFFSET] & 0x0F)
    source_port, target_port, sequence, acknowledged, data_offset, flags, window = TCP_FIELDS.unpack_from(frame, offset)
    flow = Flow(frame[IP_ADDRESS_PAIR], source_port, target_port, frame[MAC_ADDRESS_PAIR])
    return TcpSegment(flow, sequence, flags, acknowledged, window, frame[offset + 4 * (data_offset >> 4) :])


def build_tcp_frame(segment: TcpSegment) -> bytes:
    """The frame has its checksums and uses no offloading, so the segment must fit the MTU."""
    flow, sequence, flags, acknowledged, window, payload = segment
    tcp_bytes = HEADER_BYTES + len(payload)
    ip_fields = IP_FIELDS.pack(IP_VERSION_AND_LENGTH, HEADER_BYTES + tcp_bytes, IP_TTL, socket.IPPROTO_TCP)
    ip_header = ip_fields + _compute_checksum(ip_fields + flow.ip_addresses) + flow.ip_addresses
    data_offset = HEADER_BYTES // 4 << 4
    tcp_fields = TCP_FIELDS.pack(flow.source_port, flow.target_port, sequence, acknowledged, data_offset, flags, window)
    pseudo_header = flow.ip_addresses + struct.pack("!HH", socket.IPPROTO_TCP, tcp_bytes)
    urgent_pointer = bytes(2)
    tcp_header = tcp_fields + _compute_checksum(pseudo_header + tcp_fields + payload) + urgent_pointer
    return bytes(VIRTIO_NET_HDR_BYTES) + flow.mac_addresses + ETHERTYPE_IP + ip_header + tcp_header + payload


def _compute_checksum(data: bytes) -> bytes:
    """The Internet checksum. The one's complement sum of 16-bit words equals the whole number modulo 0xFFFF."""
    return (-int.from_bytes(data + bytes(len(data) % 2)) % 0xFFFF).to_bytes(2)
