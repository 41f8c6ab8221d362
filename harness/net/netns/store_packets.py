"""Counts the packets that the store sends between chosen addresses, before a partition can drop them.

Probes are left out, and so is ICMP, with which the kernel answers a probe that arrives after its socket was closed.

    table bridge NAME-count {
        flags owner
        set count { type ipv4_addr . ipv4_addr; counter; }
        chain forward {
            type filter hook forward priority -301;
            ip ttl != 213 ip protocol != icmp ip saddr . ip daddr @count
        }
        (The chains input and output are the same.)
    }
"""

from __future__ import annotations

import socket

from splitbrain.harness.net.netns.lost_responses import IP_PROTOCOL_OFFSET
from splitbrain.harness.net.netns.nftables import CHAIN_PRIORITY
from splitbrain.harness.net.netns.nftables_expressions import NFT_CMP_NEQ, load_packet_bytes, match_register_value
from splitbrain.harness.net.netns.probes import PROBE_TTL
from splitbrain.harness.net.netns.receiver_tables import LinkFilter, create_link_filter

IP_TTL_OFFSET = 8

MATCH_STORE_PACKETS = (
    load_packet_bytes(IP_TTL_OFFSET, 1),
    match_register_value(bytes([PROBE_TTL]), NFT_CMP_NEQ),
    load_packet_bytes(IP_PROTOCOL_OFFSET, 1),
    match_register_value(bytes([socket.IPPROTO_ICMP]), NFT_CMP_NEQ),
)


def create_counting_nft_table(name: str) -> LinkFilter:
    """Raises `HostError` if the kernel rejects the table."""
    return create_link_filter(f"{name}-count", "count", (), MATCH_STORE_PACKETS, CHAIN_PRIORITY - 1)
