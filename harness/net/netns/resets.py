"""Resets the TCP connections between two addresses through sock_diag(7), as `ss --kill` does."""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import closing

from splitbrain.harness.net.netns.netlink import NETLINK_SOCK_DIAG, NetlinkError, NetlinkMessage, NetlinkSocket
from splitbrain.harness.net.network_fault_interface import AddressPair
from splitbrain.harness.process.setns import call_in_netns
from splitbrain.harness.util.errors import HostError

# The following message types are from linux/sock_diag.h.
SOCK_DIAG_BY_FAMILY = 20
SOCK_DESTROY = 21

# The following states are from netinet/tcp.h.
TCP_TIME_WAIT = 6
TCP_CLOSE = 7
TCP_LISTEN = 10
OPEN_CONNECTION_STATES = 0xFFFFFFFF & ~(1 << TCP_TIME_WAIT | 1 << TCP_CLOSE | 1 << TCP_LISTEN)

# struct inet_diag_req_v2 of linux/inet_diag.h has a family, a protocol, extensions, a state mask and a socket id.
INET_DIAG_REQ_V2 = struct.Struct("=BBBxI48s")
# The kernel describes each socket with a struct inet_diag_msg. These slices select two parts of that struct: the
# socket's id, and its local and remote IP addresses.
INET_DIAG_MSG_SOCKET_ID = slice(4, 52)
INET_DIAG_MSG_ADDRESSES = slice(8, 40)

ALREADY_CLOSED_ERRORS = {errno.ENOENT, errno.ENOTCONN, errno.ESRCH}


def reset_connections_between_addresses(source_netns_path: str, pair: AddressPair) -> int:
    """Resets the TCP connections between the two addresses, whichever side opened them. Returns how many there were.

    This works by destroying the source's sockets. The target receives a TCP reset, as it would if the source process
    had been killed.

    Raises `HostError` if the sockets cannot be destroyed.
    """
    reset_count = 0
    try:
        with closing(call_in_netns(source_netns_path, lambda: NetlinkSocket(NETLINK_SOCK_DIAG))) as netlink:
            # Some programs, such as the JVM, use IPv6 sockets even for IPv4 connections.
            for family in (socket.AF_INET, socket.AF_INET6):
                addresses = b"".join(_encode_socket_address(family, address) for address in pair)
                for inet_diag_msg in netlink.request_dump(_build_sock_diag_request(SOCK_DIAG_BY_FAMILY, family)):
                    if inet_diag_msg[INET_DIAG_MSG_ADDRESSES] == addresses:
                        _destroy_socket(netlink, family, inet_diag_msg[INET_DIAG_MSG_SOCKET_ID])
                        reset_count += 1
    except (OSError, HostError) as error:
        raise HostError(f"the connections of {pair[0]} cannot be reset: {error}") from error
    return reset_count


def _build_sock_diag_request(message_type: int, family: int, socket_id: bytes = b"") -> NetlinkMessage:
    payload = INET_DIAG_REQ_V2.pack(family, socket.IPPROTO_TCP, 0, OPEN_CONNECTION_STATES, socket_id)
    return NetlinkMessage(message_type, 0, payload)


def _destroy_socket(netlink: NetlinkSocket, family: int, socket_id: bytes) -> None:
    try:
        netlink.send_requests([_build_sock_diag_request(SOCK_DESTROY, family, socket_id)])
    except NetlinkError as error:
        if error.code not in ALREADY_CLOSED_ERRORS:
            raise


def _encode_socket_address(family: int, ipv4_address: str) -> bytes:
    """Encodes an IPv4 address in the 16-byte format of the kernel's sock_diag interface, which depends on `family`."""
    if family == socket.AF_INET6:
        return socket.inet_pton(socket.AF_INET6, f"::ffff:{ipv4_address}")
    return socket.inet_aton(ipv4_address) + bytes(12)
