"""Manages nftables tables that apply one action to all packets between chosen pairs of IP addresses.

A table has one set of (source, target) pairs, so every change of the pairs is atomic. It also has one chain for each
netfilter hook at which it sees packets. The table is owned by its netlink socket, so the kernel removes it when this
process exits, even on SIGKILL. `bridge_network.py`, `lost_responses.py`, `packet_faults.py` and `store_packets.py`
define the actual tables.
"""

from __future__ import annotations

import errno
import socket
import struct
import threading
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing, suppress

import msgspec

from splitbrain.harness.net.netns.netlink import (
    NETLINK_NETFILTER,
    NLM_F_CREATE,
    NLM_F_EXCL,
    NetlinkError,
    NetlinkMessage,
    NetlinkSocket,
    encode_be32_attribute,
    encode_nested_attribute,
    encode_string_attribute,
    iter_attributes,
    parse_attributes,
)
from splitbrain.harness.net.netns.nftables_expressions import (
    IPV4_ADDRESS_BYTES,
    NFTA_DATA_VALUE,
    NFTA_EXPR_DATA,
    NFTA_EXPR_NAME,
    NFTA_LIST_ELEM,
    encode_constant_attribute,
    match_address_pair_in_set,
)
from splitbrain.harness.net.network_fault_interface import AddressPair
from splitbrain.harness.util.errors import HostError

# The following definitions are from linux/netfilter.h, linux/netfilter_ipv4.h and linux/netfilter_bridge.h.
NFPROTO_INET = 1
NFPROTO_NETDEV = 5
NFPROTO_BRIDGE = 7
NF_NETDEV_INGRESS = 0
NF_NETDEV_EGRESS = 1
NF_IP_PRI_RAW = -300
NF_BR_LOCAL_IN = 1
NF_BR_FORWARD = 2
NF_BR_LOCAL_OUT = 3

# The following definitions are from linux/netfilter/nfnetlink.h.
NFNETLINK_V0 = 0
NFNL_SUBSYS_NFTABLES = 10
NFNL_MSG_BATCH_BEGIN = 16
NFNL_MSG_BATCH_END = 17
NFGENMSG = struct.Struct("!BBH")  # struct nfgenmsg has a family, a version and a resource id.

# The following definitions are from linux/netfilter/nf_tables.h.
NFT_MSG_NEWTABLE = 0
NFT_MSG_GETTABLE = 1
NFT_MSG_DELTABLE = 2
NFT_MSG_NEWCHAIN = 3
NFT_MSG_NEWRULE = 6
NFT_MSG_NEWSET = 9
NFT_MSG_NEWSETELEM = 12
NFT_MSG_GETSETELEM = 13
NFT_MSG_DELSETELEM = 14
NFTA_TABLE_NAME = 1
NFTA_TABLE_FLAGS = 2
NFT_TABLE_F_OWNER = 2
NFTA_CHAIN_TABLE = 1
NFTA_CHAIN_NAME = 3
NFTA_CHAIN_HOOK = 4
NFTA_CHAIN_TYPE = 7
NFTA_HOOK_HOOKNUM = 1
NFTA_HOOK_PRIORITY = 2
NFTA_HOOK_DEV = 3
NFTA_RULE_TABLE = 1
NFTA_RULE_CHAIN = 2
NFTA_RULE_EXPRESSIONS = 4
NFTA_SET_TABLE = 1
NFTA_SET_NAME = 2
NFTA_SET_FLAGS = 3
NFTA_SET_KEY_TYPE = 4
NFTA_SET_KEY_LEN = 5
NFTA_SET_ID = 10
NFTA_SET_EXPR = 17
NFTA_SET_ELEM_LIST_TABLE = 1
NFTA_SET_ELEM_LIST_SET = 2
NFTA_SET_ELEM_LIST_ELEMENTS = 3
NFTA_SET_ELEM_KEY = 1
NFTA_SET_ELEM_EXPR = 7
NFTA_COUNTER_PACKETS = 2

# The type codes that nft(8) uses for the keys of a set. The kernel ignores them, but nft(8) needs them to display the
# set.
TYPE_IPADDR = 7
TYPE_BITS = 6
ADDRESS_PAIR_KEY_TYPE = TYPE_IPADDR << TYPE_BITS | TYPE_IPADDR

FAMILY_NUMBERS = {"inet": NFPROTO_INET, "netdev": NFPROTO_NETDEV, "bridge": NFPROTO_BRIDGE}
KERNEL_OPTIONS = {
    "inet": "CONFIG_NF_TABLES_INET",
    "netdev": "CONFIG_NFT_FWD_NETDEV, and for containers Linux 5.16"
    " (without disk and compound faults, local nodes get `delay` and `request` through relays)",
    "bridge": "CONFIG_NF_TABLES_BRIDGE",
}
# This priority runs the rules before connection tracking. So they apply to every packet, including those of established
# connections.
CHAIN_PRIORITY = NF_IP_PRI_RAW
# A rule needs this id to refer to a set that is created in the same transaction.
PAIR_SET_ID = 1

BATCH_HEADER = NFGENMSG.pack(socket.AF_UNSPEC, NFNETLINK_V0, NFNL_SUBSYS_NFTABLES)
BATCH_BEGIN = NetlinkMessage(NFNL_MSG_BATCH_BEGIN, 0, BATCH_HEADER)
BATCH_END = NetlinkMessage(NFNL_MSG_BATCH_END, 0, BATCH_HEADER)


class MissingFeatureError(HostError):
    """The kernel was built without a part of nftables."""


class NftablesChain(msgspec.Struct, frozen=True):
    """Describes a base chain, which is attached to a netfilter hook."""

    name: str
    hook: int
    device: str | None = None  # Only chains of the netdev family are bound to an interface.
    priority: int = CHAIN_PRIORITY  # The lowest runs first.


BRIDGE_CHAINS = (
    NftablesChain("input", NF_BR_LOCAL_IN),
    NftablesChain("forward", NF_BR_FORWARD),
    NftablesChain("output", NF_BR_LOCAL_OUT),
)
"""These chains see every frame on a bridge: sent to the host, forwarded between ports, or sent by the host."""


class AddressPairTable:
    """Owns one nftables table with a set of address pairs.

    Methods are thread-safe, and raise `HostError` if the kernel rejects a request.
    """

    def __init__(
        self,
        family: str,
        name: str,
        set_name: str,
        action: Sequence[bytes],
        chains: Iterable[NftablesChain],
        condition: Sequence[bytes] = (),
    ) -> None:
        """Creates the table, with an empty set of address pairs.

        Each chain gets the same rule: if a packet matches `condition` and its addresses are in the set, apply `action`.
        Both arguments are nftables expressions. The set counts the matching packets of each pair.
        """
        self.name = name
        self.family = family
        self._family = FAMILY_NUMBERS[family]
        self._set_name = set_name
        self._rule_expressions = [*condition, *match_address_pair_in_set(set_name, PAIR_SET_ID), *action]
        self._lock = threading.Lock()
        self._netlink = _open_netfilter_socket()
        try:
            self._create_table(self._build_chain_requests(chains))
        except NetlinkError as error:
            self._netlink.close()
            raise _explain_refusal(family, error) from error

    def _create_table(self, chain_requests: list[NetlinkMessage]) -> None:
        try:
            self._commit_transaction([*self._build_table_requests(NFT_TABLE_F_OWNER), *chain_requests])
        except NetlinkError as error:
            if error.code not in {errno.EINVAL, errno.EOPNOTSUPP}:
                raise
            # Kernels before 5.12 reject NFT_TABLE_F_OWNER, the flag that deletes the table when this process dies. So
            # retry without the flag. If this process is then killed, `remove_orphaned_tables` deletes the table in the
            # next run.
            self._commit_transaction([*self._build_table_requests(0), *chain_requests])

    def _build_table_requests(self, table_flags: int) -> list[NetlinkMessage]:
        """Returns the netlink requests that create this nftables table, with an empty set of address pairs.

        The set has a packet counter for each pair.
        """
        new_table = _build_nftables_request(
            self._family,
            NFT_MSG_NEWTABLE,
            encode_string_attribute(NFTA_TABLE_NAME, self.name),
            encode_be32_attribute(NFTA_TABLE_FLAGS, table_flags),
            flags=NLM_F_CREATE | NLM_F_EXCL,
        )
        counter = encode_string_attribute(NFTA_EXPR_NAME, "counter"), encode_nested_attribute(NFTA_EXPR_DATA)
        new_set = _build_nftables_request(
            self._family,
            NFT_MSG_NEWSET,
            encode_string_attribute(NFTA_SET_TABLE, self.name),
            encode_string_attribute(NFTA_SET_NAME, self._set_name),
            encode_be32_attribute(NFTA_SET_FLAGS, 0),
            encode_be32_attribute(NFTA_SET_KEY_TYPE, ADDRESS_PAIR_KEY_TYPE),
            encode_be32_attribute(NFTA_SET_KEY_LEN, 2 * IPV4_ADDRESS_BYTES),
            encode_be32_attribute(NFTA_SET_ID, PAIR_SET_ID),
            encode_nested_attribute(NFTA_SET_EXPR, *counter),
            flags=NLM_F_CREATE,
        )
        return [new_table, new_set]

    def _build_chain_requests(self, chains: Iterable[NftablesChain]) -> list[NetlinkMessage]:
        """Returns the netlink requests that add the given chains to this table, all with the same rule."""
        requests = []
        for chain in chains:
            hook = [
                encode_be32_attribute(NFTA_HOOK_HOOKNUM, chain.hook),
                encode_be32_attribute(NFTA_HOOK_PRIORITY, chain.priority),
            ]
            if chain.device is not None:
                hook.append(encode_string_attribute(NFTA_HOOK_DEV, chain.device))
            new_chain = _build_nftables_request(
                self._family,
                NFT_MSG_NEWCHAIN,
                encode_string_attribute(NFTA_CHAIN_TABLE, self.name),
                encode_string_attribute(NFTA_CHAIN_NAME, chain.name),
                encode_string_attribute(NFTA_CHAIN_TYPE, "filter"),
                encode_nested_attribute(NFTA_CHAIN_HOOK, *hook),
                flags=NLM_F_CREATE,
            )
            new_rule = _build_nftables_request(
                self._family,
                NFT_MSG_NEWRULE,
                encode_string_attribute(NFTA_RULE_TABLE, self.name),
                encode_string_attribute(NFTA_RULE_CHAIN, chain.name),
                encode_nested_attribute(NFTA_RULE_EXPRESSIONS, *self._rule_expressions),
                flags=NLM_F_CREATE,
            )
            requests += [new_chain, new_rule]
        return requests

    def add_chains(self, chains: Iterable[NftablesChain]) -> None:
        """Applies the table's rule at more netfilter hooks."""
        try:
            self._commit_transaction(self._build_chain_requests(chains))
        except NetlinkError as error:
            raise _explain_refusal(self.family, error) from error

    def add_pairs(self, pairs: Collection[AddressPair]) -> None:
        """Adds address pairs to the set. Their counters start at 0."""
        self._change_set_elements(NFT_MSG_NEWSETELEM, pairs, flags=NLM_F_CREATE)

    def remove_pairs(self, pairs: Collection[AddressPair]) -> None:
        """Removes address pairs from the set. If any of them is not in the set, nothing is removed."""
        self._change_set_elements(NFT_MSG_DELSETELEM, pairs)

    def _change_set_elements(self, message_type: int, pairs: Collection[AddressPair], flags: int = 0) -> None:
        if not pairs:
            return
        keys = [socket.inet_aton(source) + socket.inet_aton(target) for source, target in sorted(pairs)]
        elements = [
            encode_nested_attribute(NFTA_LIST_ELEM, encode_constant_attribute(NFTA_SET_ELEM_KEY, key)) for key in keys
        ]
        element_list = encode_nested_attribute(NFTA_SET_ELEM_LIST_ELEMENTS, *elements)
        self._commit_transaction([self._build_element_request(message_type, element_list, flags=flags)])

    def _build_element_request(self, message_type: int, *attributes: bytes, flags: int = 0) -> NetlinkMessage:
        table_name = encode_string_attribute(NFTA_SET_ELEM_LIST_TABLE, self.name)
        set_name = encode_string_attribute(NFTA_SET_ELEM_LIST_SET, self._set_name)
        return _build_nftables_request(self._family, message_type, table_name, set_name, *attributes, flags=flags)

    def _commit_transaction(self, requests: list[NetlinkMessage]) -> None:
        if requests:
            with self._lock:
                self._netlink.send_requests(requests, BATCH_BEGIN, BATCH_END)

    def read_packet_counts(self) -> dict[AddressPair, int]:
        """Returns the packet count of each address pair. Returns {} on Linux before 5.7, which has no such counters."""
        with self._lock:
            payloads = self._netlink.request_dump(self._build_element_request(NFT_MSG_GETSETELEM))
        return {pair: count for payload in payloads for pair, count in _parse_packet_counts(payload)}

    def close(self) -> None:
        """Deletes the table. May be called twice."""
        with self._lock:
            _try_delete_table(self._netlink, self._family, self.name)
            self._netlink.close()


def _explain_refusal(family: str, error: NetlinkError) -> HostError:
    message = f"an nftables table of the {family} family cannot be created: {error}"
    if error.code in {errno.EOPNOTSUPP, errno.EAFNOSUPPORT, errno.ENOENT}:
        return MissingFeatureError(f"{message}; it needs a kernel with {KERNEL_OPTIONS[family]}")
    return HostError(message)


def _build_nftables_request(family: int, message_type: int, *attributes: bytes, flags: int = 0) -> NetlinkMessage:
    header = NFGENMSG.pack(family, NFNETLINK_V0, 0)
    return NetlinkMessage(NFNL_SUBSYS_NFTABLES << 8 | message_type, flags, header + b"".join(attributes))


def _parse_packet_counts(payload: bytes) -> Iterator[tuple[AddressPair, int]]:
    """Yields each address pair with its packet count from one reply to NFT_MSG_GETSETELEM."""
    elements = parse_attributes(payload[NFGENMSG.size :]).get(NFTA_SET_ELEM_LIST_ELEMENTS, b"")
    for _, encoded_element in iter_attributes(elements):
        element = parse_attributes(encoded_element)
        if NFTA_SET_ELEM_EXPR not in element:
            continue
        key = parse_attributes(element[NFTA_SET_ELEM_KEY])[NFTA_DATA_VALUE]
        pair = socket.inet_ntoa(key[:IPV4_ADDRESS_BYTES]), socket.inet_ntoa(key[IPV4_ADDRESS_BYTES:])
        counter = parse_attributes(parse_attributes(element[NFTA_SET_ELEM_EXPR])[NFTA_EXPR_DATA])
        yield pair, int.from_bytes(counter.get(NFTA_COUNTER_PACKETS, b""))


def remove_orphaned_tables(prefix: str, live_runs: Collection[str]) -> list[str]:
    """Deletes the nftables tables that dead runs have left behind. Returns a description of each.

    A table's name is `prefix` followed by a run id, and perhaps by a suffix such as `-count`. The tables of `live_runs`
    stay, and so does any table whose owning process is still alive.
    """
    try:
        netlink = _open_netfilter_socket()
    except HostError:
        return []  # A user without permission to list nftables tables cannot have created any.
    removed_tables = []
    with closing(netlink), suppress(NetlinkError):
        for family_name, family in FAMILY_NUMBERS.items():
            for name in _list_table_names(netlink, family):
                is_orphaned = name.startswith(prefix) and name.removeprefix(prefix).partition("-")[0] not in live_runs
                if is_orphaned and _try_delete_table(netlink, family, name):
                    removed_tables.append(f"table {family_name} {name}")
    return removed_tables


def _list_table_names(netlink: NetlinkSocket, family: int) -> list[str]:
    payloads = netlink.request_dump(_build_nftables_request(family, NFT_MSG_GETTABLE))
    tables = [parse_attributes(payload[NFGENMSG.size :]) for payload in payloads]
    return [table[NFTA_TABLE_NAME].rstrip(b"\0").decode() for table in tables]


def _open_netfilter_socket() -> NetlinkSocket:
    try:
        return NetlinkSocket(NETLINK_NETFILTER)
    except NetlinkError as error:
        raise HostError(f"the kernel's packet filter cannot be reached: {error}") from error


def _try_delete_table(netlink: NetlinkSocket, family: int, name: str) -> bool:
    """Tries to delete an nftables table, and returns whether that succeeded."""
    request = _build_nftables_request(family, NFT_MSG_DELTABLE, encode_string_attribute(NFTA_TABLE_NAME, name))
    try:
        netlink.send_requests([request], BATCH_BEGIN, BATCH_END)
    except NetlinkError:
        return False
    return True
