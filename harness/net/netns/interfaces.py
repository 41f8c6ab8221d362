"""Creates and configures bridges, veth pairs and IP addresses over rtnetlink(7), as `ip link` and `ip address` do."""

from __future__ import annotations

import errno
import fcntl
import socket
import struct
import time

from splitbrain.harness.net.netns.netlink import (
    NETLINK_ROUTE,
    NLM_F_CREATE,
    NLM_F_EXCL,
    NetlinkError,
    NetlinkMessage,
    NetlinkSocket,
    encode_bytes_attribute,
    encode_nested_attribute,
    encode_string_attribute,
    encode_u32_attribute,
    parse_attributes,
)
from splitbrain.harness.util.errors import HostError

# The following definitions are from linux/rtnetlink.h.
RTM_NEWLINK = 16
RTM_GETLINK = 18
RTM_SETLINK = 19
RTM_NEWADDR = 20
IFINFOMSG = struct.Struct("=BxHiII")  # struct ifinfomsg has a family, a type, an index, flags and a change mask.

# The following definitions are from linux/if_link.h.
IFLA_IFNAME = 3
IFLA_MTU = 4
IFLA_MASTER = 10
IFLA_PROTINFO = 12
IFLA_OPERSTATE = 16
IFLA_LINKINFO = 18
IFLA_AF_SPEC = 26
IFLA_NET_NS_FD = 28
IFLA_INFO_KIND = 1
IFLA_INFO_DATA = 2
IFLA_INFO_SLAVE_DATA = 5
IFLA_BRPORT_STATE = 1
IFLA_BRPORT_LEARNING = 8
IFLA_BRPORT_UNICAST_FLOOD = 9
IFLA_BRPORT_MCAST_FLOOD = 27
IFLA_BRPORT_BCAST_FLOOD = 30
IFLA_INET6_ADDR_GEN_MODE = 8
IN6_ADDR_GEN_MODE_NONE = 1

# The following definitions are from linux/if_addr.h.
IFA_ADDRESS = 1
IFA_LOCAL = 2
IFADDRMSG = struct.Struct("=BBBBI")  # struct ifaddrmsg has a family, a prefix length, flags, a scope and an index.

# The following definitions are from linux/if.h, linux/if_bridge.h, linux/veth.h and linux/sockios.h.
IFF_UP = 1
IF_OPER_UP = 6
BR_STATE_FORWARDING = 3
VETH_INFO_PEER = 1
SIOCGIFINDEX = 0x8933
# The layout of struct ifreq for the SIOCGIFINDEX ioctl, which looks up an interface's index by its name.
IFREQ = struct.Struct("16si20x")

SUBNET_PREFIX_LENGTH = 24
CARRIER_TIMEOUT_SECONDS = 5.0
CARRIER_POLL_INTERVAL_SECONDS = 0.0002


def _build_link_message(
    *attributes: bytes, message_type: int = RTM_NEWLINK, interface_flags: int = 0, flags: int = 0
) -> NetlinkMessage:
    header = IFINFOMSG.pack(socket.AF_UNSPEC, 0, 0, interface_flags, interface_flags)
    return NetlinkMessage(message_type, flags, header + b"".join(attributes))


class NetworkInterfaces:
    """Manages the interfaces of the network namespace in which this object was created.

    Methods raise `HostError` if the kernel rejects a request.
    """

    def __init__(self) -> None:
        try:
            self._netlink = NetlinkSocket(NETLINK_ROUTE)
        except NetlinkError as error:
            raise HostError(f"network interfaces cannot be changed: {error}") from error

    def add_bridge(self, name: str) -> None:
        """Creates a bridge and brings it up."""
        request = _build_link_message(
            encode_string_attribute(IFLA_IFNAME, name),
            encode_nested_attribute(IFLA_LINKINFO, encode_string_attribute(IFLA_INFO_KIND, "bridge")),
            flags=NLM_F_CREATE | NLM_F_EXCL,
        )
        self._send_request(request, f"the bridge {name} cannot be created")
        self.set_link_up(name)

    def add_veth(self, name: str, bridge: str, peer_name: str, peer_netns_fd: int, mtu: int = 1500) -> None:
        """Creates a veth pair. One end becomes a port of the bridge, and its peer goes to another network namespace."""
        peer = _build_link_message(
            encode_string_attribute(IFLA_IFNAME, peer_name),
            encode_u32_attribute(IFLA_NET_NS_FD, peer_netns_fd),
            encode_u32_attribute(IFLA_MTU, mtu),
        )
        request = _build_link_message(
            encode_string_attribute(IFLA_IFNAME, name),
            encode_u32_attribute(IFLA_MASTER, self.interface_index(bridge)),
            encode_u32_attribute(IFLA_MTU, mtu),
            encode_nested_attribute(
                IFLA_LINKINFO,
                encode_string_attribute(IFLA_INFO_KIND, "veth"),
                encode_nested_attribute(IFLA_INFO_DATA, encode_bytes_attribute(VETH_INFO_PEER, peer.payload)),
            ),
            flags=NLM_F_CREATE | NLM_F_EXCL,
        )
        self._send_request(request, f"a veth pair on {bridge} cannot be created")

    def disable_learning_and_flooding(self, port: str) -> None:
        """Stops a bridge from learning MAC addresses at a port, and from flooding frames to that port."""
        options = (IFLA_BRPORT_LEARNING, IFLA_BRPORT_UNICAST_FLOOD, IFLA_BRPORT_MCAST_FLOOD, IFLA_BRPORT_BCAST_FLOOD)
        settings = encode_nested_attribute(
            IFLA_PROTINFO, *(encode_bytes_attribute(option, b"\0") for option in options)
        )
        header = IFINFOMSG.pack(socket.AF_BRIDGE, 0, self.interface_index(port), 0, 0)
        self._send_request(NetlinkMessage(RTM_SETLINK, 0, header + settings), f"{port} cannot be configured")

    def list_bridge_ports(self, bridge: str) -> list[str]:
        bridge_index = struct.pack("=I", self.interface_index(bridge))
        return [_link_name(link) for link in self._list_links() if link.get(IFLA_MASTER) == bridge_index]

    def set_link_up(self, name: str) -> None:
        """Brings an interface up. It gets no automatic IPv6 address, because partitions block only IPv4 traffic."""
        no_automatic_address = encode_bytes_attribute(IFLA_INET6_ADDR_GEN_MODE, bytes([IN6_ADDR_GEN_MODE_NONE]))
        ipv6_settings = encode_nested_attribute(
            IFLA_AF_SPEC, encode_nested_attribute(socket.AF_INET6, no_automatic_address)
        )
        name_attribute = encode_string_attribute(IFLA_IFNAME, name)
        try:
            self._netlink.send_requests([_build_link_message(name_attribute, ipv6_settings)])
        except NetlinkError as error:
            # EAFNOSUPPORT means that the kernel has no IPv6, so there is nothing to turn off.
            if error.code != errno.EAFNOSUPPORT:
                raise HostError(f"IPv6 cannot be turned off at {name}: {error}") from error
        self._send_request(_build_link_message(name_attribute, interface_flags=IFF_UP), f"{name} cannot be brought up")

    def await_carrier(self, name: str) -> None:
        """Waits until an interface can carry packets. A new veth pair drops packets until its setup is complete."""
        deadline = time.monotonic() + CARRIER_TIMEOUT_SECONDS
        while not self._has_carrier(name):
            if time.monotonic() > deadline:
                raise HostError(f"{name} still has no carrier after {CARRIER_TIMEOUT_SECONDS:g} s")
            time.sleep(CARRIER_POLL_INTERVAL_SECONDS)

    def _has_carrier(self, name: str) -> bool:
        """Returns whether an interface is up and, if it is a bridge port, in the forwarding state."""
        for link in self._list_links():
            if link[IFLA_IFNAME] == name.encode() + b"\0":
                link_info = parse_attributes(link.get(IFLA_LINKINFO, b""))
                port_state = parse_attributes(link_info.get(IFLA_INFO_SLAVE_DATA, b"")).get(IFLA_BRPORT_STATE)
                is_up = link[IFLA_OPERSTATE] == bytes([IF_OPER_UP])
                return is_up and port_state in {None, bytes([BR_STATE_FORWARDING])}
        return False

    def _list_links(self) -> list[dict[int, bytes]]:
        """Returns the IFLA_* attributes of each interface."""
        try:
            payloads = self._netlink.request_dump(_build_link_message(message_type=RTM_GETLINK))
        except NetlinkError as error:
            raise HostError(f"network interfaces cannot be listed: {error}") from error
        return [parse_attributes(payload[IFINFOMSG.size :]) for payload in payloads]

    def add_address(self, name: str, address: str) -> None:
        """Adds an IPv4 address in a /24 subnet to an interface."""
        packed_address = socket.inet_aton(address)
        header = IFADDRMSG.pack(socket.AF_INET, SUBNET_PREFIX_LENGTH, 0, 0, self.interface_index(name))
        attributes = encode_bytes_attribute(IFA_LOCAL, packed_address) + encode_bytes_attribute(
            IFA_ADDRESS, packed_address
        )
        request = NetlinkMessage(RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL, header + attributes)
        self._send_request(request, f"the address {address} cannot be added to {name}")

    def interface_index(self, name: str) -> int:
        try:
            ifreq = fcntl.ioctl(self._netlink.fileno(), SIOCGIFINDEX, IFREQ.pack(name.encode(), 0))
        except OSError as error:
            raise HostError(f"there is no interface {name}: {error.strerror}") from error
        _, index = IFREQ.unpack(ifreq)
        return int(index)

    def _send_request(self, request: NetlinkMessage, error_prefix: str) -> None:
        try:
            self._netlink.send_requests([request])
        except NetlinkError as error:
            raise HostError(f"{error_prefix}: {error}") from error

    def close(self) -> None:
        """Closes the netlink socket, but leaves the interfaces as they are. May be called twice."""
        self._netlink.close()


def _link_name(link_attributes: dict[int, bytes]) -> str:
    return link_attributes[IFLA_IFNAME].removesuffix(b"\0").decode()
