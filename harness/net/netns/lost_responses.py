"""Drops the TCP payload in one direction of a link, while connections still open and close as usual.

This lets a client's operation take effect without the client receiving the response. A partition could not do that,
because it also blocks new connections. A client that connects for each operation would never send its request.

The nftables table below does the dropping. Its set `mute` holds the (source, target) addresses of the affected links.
The rate limit is a trick to let the first N packets through, and drop the rest.

    table bridge NAME-mute {
        flags owner
        set mute { type ipv4_addr . ipv4_addr; counter; }
        chain forward {
            type filter hook forward priority -300;
            ip protocol tcp tcp flags psh ip saddr . ip daddr @mute limit rate over 1/hour burst N packets drop
        }
        (The chains input and output are the same.)
    }
"""

from __future__ import annotations

import socket

from splitbrain.harness.net.netns.nftables_expressions import (
    drop_packet,
    load_packet_bytes,
    mask_register_bits,
    match_all_but_first_packets,
    match_register_value,
)
from splitbrain.harness.net.netns.receiver_tables import LinkFilter, create_link_filter

# These are the positions of the protocol number and of the TCP flags, in bytes from the start of the IP header. The
# second assumes the usual IP header of 20 bytes, without options.
IP_PROTOCOL_OFFSET = 9
TCP_FLAGS_OFFSET = 20 + 13
TH_PUSH = 0x08
# A caller can ask to let the first N packets through before the dropping starts. N is capped at this value, which is
# far more than one client operation needs.
MAX_ALLOWED_PACKETS = 10_000

# This matches TCP segments with the PSH flag. The last segment of every write carries that flag, so dropping these
# segments keeps any message from arriving complete. Segments that open and close connections still pass.
MATCH_TCP_PUSH = (
    load_packet_bytes(IP_PROTOCOL_OFFSET, 1),
    match_register_value(bytes([socket.IPPROTO_TCP])),
    load_packet_bytes(TCP_FLAGS_OFFSET, 1),
    mask_register_bits(bytes([TH_PUSH])),
    match_register_value(bytes([TH_PUSH])),
)


def create_response_drop_nft_table(name: str, allowed_packets: int) -> LinkFilter:
    """Creates the nftables table that drops responses on chosen links, but still lets connections open and close.

    Raises `HostError` if the kernel rejects the table.
    """
    action = []
    if allowed_packets:
        action.append(match_all_but_first_packets(min(allowed_packets, MAX_ALLOWED_PACKETS)))
    action.append(drop_packet())
    return create_link_filter(f"{name}-mute", "mute", action, MATCH_TCP_PUSH)
