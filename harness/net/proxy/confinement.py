"""Keeps relayed processes within the test, although they share the machine's network.

In a namespace, a process has a `localhost` of its own, and reaches nothing outside the test. This imitates that: each
address of the machine, including a wildcard, stands for the process's own address. A server of the user that listens
at a wildcard also answers at the test's addresses, so only a port that the test has bound can be connected to.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.net.client_routes import Endpoint, is_local_address
from splitbrain.harness.net.proxy.connect_intercept import ConnectCall, duplicate_intercepted_socket

EPHEMERAL_PORTS_FILE = Path("/proc/sys/net/ipv4/ip_local_port_range")
WILDCARDS = frozenset({"0.0.0.0", "::"})  # noqa: S104 - These are replaced.
# A server may open a second socket for IPv6 alone, which cannot have the process's address. Its clients use the first.
UNUSED_IPV6_ENDPOINT = ("::1", 0)


class Confinement:
    """The methods return the endpoint that a call gets, or None to leave it alone. They raise `OSError` to refuse."""

    def __init__(self, subnet_prefix: str) -> None:
        self.host_ports: Collection[int] = ()
        self._subnet_prefix = f"{subnet_prefix}."
        self._bound: set[Endpoint] = set()
        self._first_ephemeral_port = int(EPHEMERAL_PORTS_FILE.read_bytes().split()[0])

    def place_bind(self, source: str, call: ConnectCall) -> Endpoint | None:
        address = call.address or call.ipv6_address
        # A client of UDP binds no port, and may need the machine's network for DNS.
        if address is None or (call.is_udp and not (call.port and address in WILDCARDS)):
            return None
        if not address.startswith(self._subnet_prefix):
            if not is_local_address(address):
                return None  # The kernel refuses it.
            if call.ipv6_address and _is_ipv6_only(call):
                return UNUSED_IPV6_ENDPOINT
            address = source
        if not call.is_udp and _is_free((address, call.port)):
            self._bound.add((address, call.port))
        return address, call.port

    def place_connect(self, source: str, call: ConnectCall) -> Endpoint | None:
        if (address := call.address or call.ipv6_address) is None:
            return None
        if address.startswith(self._subnet_prefix):
            may_be_ephemeral = True  # Relays have such ports.
        elif not is_local_address(address):
            raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
        elif call.port in self.host_ports:
            return None
        else:
            address, may_be_ephemeral = source, (source, 0) in self._bound
        if (address, call.port) in self._bound or (may_be_ephemeral and call.port >= self._first_ephemeral_port):
            return address, call.port
        raise OSError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))


def _is_free(endpoint: Endpoint) -> bool:
    """The result of the intercepted call is unknown here, so this predicts it."""
    with suppress(OSError), socket.socket() as trial:
        trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        trial.bind(endpoint)
        return True
    return False


def _is_ipv6_only(call: ConnectCall) -> bool:
    """If the socket may not be inspected, its bind() fails, as on a machine without IPv6."""
    with suppress(OSError), duplicate_intercepted_socket(call) as duplicate:
        return bool(duplicate.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY))
    return False
