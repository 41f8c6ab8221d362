"""Keeps relayed processes within the test, although they share the machine's network.

In a namespace, a process has a `localhost` of its own, and reaches nothing outside the test. This imitates that. For
the process at 127.0.77.11, the machine's addresses stand for these:

| address | stands for |
|---|---|
| IPv4 loopback | 127.1.77.11 |
| IPv6 loopback | 127.2.77.11 |
| a wildcard, or any other | 127.0.77.11 |

A server of the user that listens at a wildcard also answers at all of these. So a connection needs a listener at its
exact address.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Collection
from contextlib import suppress

from splitbrain.harness.net.client_routes import Endpoint, is_local_address
from splitbrain.harness.net.proxy.connect_intercept import ConnectCall, duplicate_intercepted_socket
from splitbrain.harness.net.proxy.relays import list_listening_addresses

WILDCARDS = frozenset({"0.0.0.0", "::"})  # noqa: S104 - These are replaced.
# A server may open a second socket for IPv6 alone, which cannot have the process's address. Its clients use the first.
UNUSED_IPV6_ENDPOINT = ("::1", 0)


class Confinement:
    """The methods return the endpoint that a call gets, or None to leave it alone. They raise `OSError` to refuse."""

    def __init__(self, subnet_prefix: str) -> None:
        self.host_ports: Collection[int] = ()
        self._subnet_prefix = f"{subnet_prefix}."
        self._nodes_listeners: set[Endpoint] = set()  # They stay while their node is down, which saves a search.

    def place_bind(self, source: str, call: ConnectCall) -> Endpoint | None:
        address = call.address or call.ipv6_address
        if address is None or address.startswith(self._subnet_prefix) or not is_local_address(address):
            return None
        if call.is_udp and address not in WILDCARDS:
            return None  # Datagrams to `localhost` are not redirected.
        if call.ipv6_address and _is_ipv6_only(call):
            return UNUSED_IPV6_ENDPOINT
        return _translate(source, address), call.port

    def place_connect(self, source: str, call: ConnectCall) -> Endpoint | None:
        if (address := call.address or call.ipv6_address) is None:
            return None
        if address.startswith(self._subnet_prefix):
            if (address, call.port) not in self._nodes_listeners:
                self._nodes_listeners.add(_find_listener([address], call.port))
            return address, call.port
        if not is_local_address(address):
            raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
        if call.port in self.host_ports:
            return None
        address = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address, address)  # noqa: S104 - as the kernel does
        return _find_listener([_translate(source, address), source], call.port)


def _translate(source: str, address: str) -> str:
    ipv4_loopback, ipv6_loopback = (source.replace("127.0.", prefix, 1) for prefix in ("127.1.", "127.2."))
    if address in {"::1", ipv6_loopback}:
        return ipv6_loopback
    return ipv4_loopback if address.startswith("127.") else source


def _find_listener(addresses: Collection[str], port: int) -> Endpoint:
    listeners = list_listening_addresses()
    for address in addresses:
        if (address, port) in listeners:
            return address, port
    raise OSError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))


def _is_ipv6_only(call: ConnectCall) -> bool:
    """If the socket may not be inspected, its bind() fails, as on a machine without IPv6."""
    with suppress(OSError), duplicate_intercepted_socket(call) as duplicate:
        return bool(duplicate.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY))
    return False
