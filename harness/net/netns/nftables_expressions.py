"""Encodes nftables expressions, the instructions that a rule consists of, as netlink attributes.

The kernel evaluates the expressions of a rule in order, and stops at the first comparison that fails. Expressions pass
values to each other in registers. `nft --debug=netlink` shows the expressions of any rule.
"""

from __future__ import annotations

import struct

from splitbrain.harness.net.netns.netlink import (
    encode_be32_attribute,
    encode_be64_attribute,
    encode_bytes_attribute,
    encode_nested_attribute,
    encode_string_attribute,
)

# The following definitions are from linux/netfilter/nf_tables.h.
NFT_REG_VERDICT = 0
NFT_REG_1 = 1
NFT_REG32_01 = 9
NFTA_LIST_ELEM = 1
NFTA_EXPR_NAME = 1
NFTA_EXPR_DATA = 2
NFTA_DATA_VALUE = 1
NFTA_DATA_VERDICT = 2
NFTA_VERDICT_CODE = 1
NFTA_IMMEDIATE_DREG = 1
NFTA_IMMEDIATE_DATA = 2
NFTA_META_DREG = 1
NFTA_META_KEY = 2
NFT_META_PROTOCOL = 1
NFTA_PAYLOAD_DREG = 1
NFTA_PAYLOAD_BASE = 2
NFTA_PAYLOAD_OFFSET = 3
NFTA_PAYLOAD_LEN = 4
NFT_PAYLOAD_NETWORK_HEADER = 1
NFTA_CMP_SREG = 1
NFTA_CMP_OP = 2
NFTA_CMP_DATA = 3
NFT_CMP_EQ = 0
NFT_CMP_NEQ = 1
NFTA_BITWISE_SREG = 1
NFTA_BITWISE_DREG = 2
NFTA_BITWISE_LEN = 3
NFTA_BITWISE_MASK = 4
NFTA_BITWISE_XOR = 5
NFTA_LOOKUP_SET = 1
NFTA_LOOKUP_SREG = 2
NFTA_LOOKUP_SET_ID = 4
NFTA_LIMIT_RATE = 1
NFTA_LIMIT_UNIT = 2
NFTA_LIMIT_BURST = 3
NFTA_LIMIT_TYPE = 4
NFTA_LIMIT_FLAGS = 5
NFT_LIMIT_PKTS = 0
NFT_LIMIT_F_INV = 1
NFTA_FWD_SREG_DEV = 1

# The following definitions are from linux/netfilter.h and linux/if_ether.h.
NF_DROP = 0
ETH_P_IP = 0x0800

IPV4_SOURCE_OFFSET = 12
IPV4_DESTINATION_OFFSET = 16
IPV4_ADDRESS_BYTES = 4
SECONDS_PER_HOUR = 3600


def _encode_expression(name: str, *attributes: bytes) -> bytes:
    return encode_nested_attribute(
        NFTA_LIST_ELEM,
        encode_string_attribute(NFTA_EXPR_NAME, name),
        encode_nested_attribute(NFTA_EXPR_DATA, *attributes),
    )


def encode_constant_attribute(attribute_type: int, value: bytes) -> bytes:
    """Encodes an attribute that holds a constant, which nftables wraps in NFTA_DATA_VALUE."""
    return encode_nested_attribute(attribute_type, encode_bytes_attribute(NFTA_DATA_VALUE, value))


def load_packet_bytes(offset: int, length: int, register: int = NFT_REG_1) -> bytes:
    """Returns an expression that loads bytes of the packet into a register. Offset 0 is the start of the IP header."""
    return _encode_expression(
        "payload",
        encode_be32_attribute(NFTA_PAYLOAD_DREG, register),
        encode_be32_attribute(NFTA_PAYLOAD_BASE, NFT_PAYLOAD_NETWORK_HEADER),
        encode_be32_attribute(NFTA_PAYLOAD_OFFSET, offset),
        encode_be32_attribute(NFTA_PAYLOAD_LEN, length),
    )


def match_register_value(value: bytes, comparison: int = NFT_CMP_EQ) -> bytes:
    """Returns an expression that compares register 1 with `value`."""
    return _encode_expression(
        "cmp",
        encode_be32_attribute(NFTA_CMP_SREG, NFT_REG_1),
        encode_be32_attribute(NFTA_CMP_OP, comparison),
        encode_constant_attribute(NFTA_CMP_DATA, value),
    )


def mask_register_bits(mask: bytes) -> bytes:
    """Returns an expression that replaces register 1 with its bitwise AND with `mask`."""
    return _encode_expression(
        "bitwise",
        encode_be32_attribute(NFTA_BITWISE_SREG, NFT_REG_1),
        encode_be32_attribute(NFTA_BITWISE_DREG, NFT_REG_1),
        encode_be32_attribute(NFTA_BITWISE_LEN, len(mask)),
        encode_constant_attribute(NFTA_BITWISE_MASK, mask),
        encode_constant_attribute(NFTA_BITWISE_XOR, bytes(len(mask))),
    )


def match_address_pair_in_set(set_name: str, set_id: int) -> list[bytes]:
    """Returns expressions that match a packet if its (source, destination) address pair is in the named set.

    In the syntax of nft(8), this is `ip saddr . ip daddr @set_name`.
    """
    return [
        _encode_expression(
            "meta",
            encode_be32_attribute(NFTA_META_DREG, NFT_REG_1),
            encode_be32_attribute(NFTA_META_KEY, NFT_META_PROTOCOL),
        ),
        match_register_value(struct.pack("!H", ETH_P_IP)),
        # Load the packet's source and destination addresses into adjacent registers. Together they form the 8-byte key
        # that is looked up in the set. (NFT_REG32_01 is the second 32-bit word of NFT_REG_1.)
        load_packet_bytes(IPV4_SOURCE_OFFSET, IPV4_ADDRESS_BYTES, NFT_REG_1),
        load_packet_bytes(IPV4_DESTINATION_OFFSET, IPV4_ADDRESS_BYTES, NFT_REG32_01),
        _encode_expression(
            "lookup",
            encode_string_attribute(NFTA_LOOKUP_SET, set_name),
            encode_be32_attribute(NFTA_LOOKUP_SREG, NFT_REG_1),
            encode_be32_attribute(NFTA_LOOKUP_SET_ID, set_id),
        ),
    ]


def match_all_but_first_packets(packet_count: int) -> bytes:
    """Returns an expression that matches every packet except the first `packet_count` ones.

    It is a rate limit that practically never refills: `limit rate over 1/hour burst N packets`.
    """
    return _encode_expression(
        "limit",
        encode_be64_attribute(NFTA_LIMIT_RATE, 1),
        encode_be64_attribute(NFTA_LIMIT_UNIT, SECONDS_PER_HOUR),
        encode_be32_attribute(NFTA_LIMIT_BURST, packet_count),
        encode_be32_attribute(NFTA_LIMIT_TYPE, NFT_LIMIT_PKTS),
        encode_be32_attribute(NFTA_LIMIT_FLAGS, NFT_LIMIT_F_INV),
    )


def drop_packet() -> bytes:
    """Returns an nftables expression that drops the packet."""
    verdict = encode_nested_attribute(NFTA_DATA_VERDICT, encode_be32_attribute(NFTA_VERDICT_CODE, NF_DROP))
    return _encode_expression(
        "immediate",
        encode_be32_attribute(NFTA_IMMEDIATE_DREG, NFT_REG_VERDICT),
        encode_nested_attribute(NFTA_IMMEDIATE_DATA, verdict),
    )


def forward_packet_to_interface(interface_index: int) -> list[bytes]:
    """Returns nftables expressions that forward the packet to an interface, like `fwd to INTERFACE` in nft(8)."""
    return [
        _encode_expression(
            "immediate",
            encode_be32_attribute(NFTA_IMMEDIATE_DREG, NFT_REG_1),
            encode_constant_attribute(NFTA_IMMEDIATE_DATA, struct.pack("=I", interface_index)),
        ),
        _encode_expression("fwd", encode_be32_attribute(NFTA_FWD_SREG_DEV, NFT_REG_1)),
    ]
