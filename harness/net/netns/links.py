"""Network interfaces, made over rtnetlink: bridges, cables between two namespaces, addresses.

Formats: linux/rtnetlink.h, linux/if_link.h. Not here: packet filters (`nftables.py`).
"""

from __future__ import annotations

import errno
import fcntl
import socket
import struct
import time

from splitbrain.harness.net.netns.netlink import (
    CREATE,
    EXCLUSIVE,
    NETLINK_ROUTE,
    Netlink,
    NetlinkError,
    NetlinkMessage,
    attribute,
    attributes_in,
    native,
    nested,
    text,
)
from splitbrain.harness.util.errors import HostError

NEW_LINK, GET_LINK, SET_LINK, NEW_ADDRESS = 16, 18, 19, 20
UP = 1
NAME, MTU, MASTER, OPERATION, LINK_INFO, FAMILIES, NAMESPACE = 3, 4, 10, 16, 18, 26, 28  # attributes of a link
INFO_KIND, INFO_DATA, INFO_PORT = 1, 2, 5
PORT_SETTINGS = 12
PORT_STATE, LEARNING, FLOODING = 1, 8, (9, 27, 30)  # of unknown addresses, to groups, to all
OPERATES, FORWARDS = b"\6", b"\3"
VETH_PEER = 1
GENERATE_ADDRESS, NO_ADDRESS = 8, 1
GET_INDEX = 0x8933  # SIOCGIFINDEX
CARRIER_SECONDS = 5.0
AGAIN_SECONDS = 0.0002
LINK_HEADER = struct.Struct("=BxHiII")  # family, kind, index, flags, which of them change


def _link(*attributes: bytes, kind: int = NEW_LINK, up: bool = False, flags: int = 0) -> NetlinkMessage:
    header = LINK_HEADER.pack(socket.AF_UNSPEC, 0, 0, UP if up else 0, UP if up else 0)
    return NetlinkMessage(kind, flags, header + b"".join(attributes))


class Interfaces:
    """The interfaces of the network namespace in which this was made, from wherever its methods are called.

    They raise `HostError` in the kernel's words.
    """

    def __init__(self) -> None:
        try:
            self._netlink = Netlink(NETLINK_ROUTE)
        except NetlinkError as error:
            raise HostError(f"network interfaces cannot be changed: {error}") from error

    def add_bridge(self, name: str) -> None:
        """Makes a bridge."""
        kind = nested(LINK_INFO, text(INFO_KIND, "bridge"))
        self._send(f"no bridge {name} can be made", _link(text(NAME, name), kind, flags=CREATE | EXCLUSIVE))
        self.use(name)

    def add_cable(self, name: str, bridge: str, far_name: str, namespace: int, largest: int = 1500) -> None:
        """Makes a cable from a port of a bridge to an interface in another namespace, known by a file descriptor.

        `largest` is the size of the largest packet in bytes.
        """
        size = native(MTU, largest)
        far = _link(text(NAME, far_name), native(NAMESPACE, namespace), size).body
        kind = nested(LINK_INFO, text(INFO_KIND, "veth"), nested(INFO_DATA, attribute(VETH_PEER, far)))
        place = native(MASTER, self.index_of(bridge))
        port = _link(text(NAME, name), place, size, kind, flags=CREATE | EXCLUSIVE)
        self._send(f"no cable to {bridge} can be made", port)

    def learn_nothing(self, port: str) -> None:
        """Keeps a bridge from learning where addresses are from what comes in at a port, and from trying it for unknown ones."""
        no = b"\0"
        settings = nested(PORT_SETTINGS, *(attribute(number, no) for number in (LEARNING, *FLOODING)))
        header = LINK_HEADER.pack(socket.AF_BRIDGE, 0, self.index_of(port), 0, 0)
        self._send(f"{port} cannot be set up", NetlinkMessage(SET_LINK, 0, header + settings))

    def ports_of(self, bridge: str) -> list[str]:
        """The interfaces that a bridge joins."""
        index = native(MASTER, self.index_of(bridge))
        return [link[NAME][:-1].decode() for link in self._links() if link.get(MASTER) == index[4:]]

    def use(self, name: str) -> None:
        """Raises an interface, for IPv4 alone: an IPv6 address that appeared by itself would get round every cut."""
        no_address = nested(socket.AF_INET6, attribute(GENERATE_ADDRESS, bytes([NO_ADDRESS])))
        try:
            self._netlink.send([_link(text(NAME, name), nested(FAMILIES, no_address))])
        except NetlinkError as error:
            if error.code != errno.EAFNOSUPPORT:  # a kernel without IPv6 has nothing to turn off
                raise HostError(f"IPv6 cannot be turned off at {name}: {error}") from error
        self._send(f"{name} cannot be used", _link(text(NAME, name), up=True))

    def await_carrier(self, name: str) -> None:
        """Returns once packets pass an interface: the kernel gets new cables ready in the background, and drops what comes before."""
        end = time.monotonic() + CARRIER_SECONDS
        while not self._carries(name):
            if time.monotonic() > end:
                raise HostError(f"{name} still carries no packets after {CARRIER_SECONDS:g} s")
            time.sleep(AGAIN_SECONDS)

    def _carries(self, name: str) -> bool:
        for link in self._links():
            if link[NAME] == name.encode() + b"\0":
                port = dict(attributes_in(dict(attributes_in(link.get(LINK_INFO, b""))).get(INFO_PORT, b"")))
                return link[OPERATION] == OPERATES and port.get(PORT_STATE, FORWARDS) == FORWARDS
        return False

    def _links(self) -> list[dict[int, bytes]]:
        try:
            bodies = self._netlink.dump(_link(kind=GET_LINK))
        except NetlinkError as error:
            raise HostError(f"network interfaces cannot be listed: {error}") from error
        return [dict(attributes_in(body[LINK_HEADER.size :])) for body in bodies]

    def add_address(self, name: str, address: str) -> None:
        """Gives an interface one more address, of a /24; it goes with the interface."""
        packed = socket.inet_aton(address)
        header = struct.pack("=BBBBI", socket.AF_INET, 24, 0, 0, self.index_of(name))
        message = NetlinkMessage(NEW_ADDRESS, CREATE | EXCLUSIVE, header + attribute(2, packed) + attribute(1, packed))
        self._send(f"{name} does not get the address {address}", message)

    def index_of(self, name: str) -> int:
        """The number by which the kernel knows an interface."""
        try:
            found = fcntl.ioctl(self._netlink.fileno(), GET_INDEX, struct.pack("16si20x", name.encode(), 0))
        except OSError as error:
            raise HostError(f"there is no interface {name}: {error.strerror}") from error
        return int(struct.unpack("16si20x", found)[1])

    def _send(self, what: str, message: NetlinkMessage) -> None:
        try:
            self._netlink.send([message])
        except NetlinkError as error:
            raise HostError(f"{what}: {error}") from error

    def close(self) -> None:
        """Lets go of the interfaces, which stay. May be called twice."""
        self._netlink.close()
