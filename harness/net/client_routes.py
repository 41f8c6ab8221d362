"""Decides where the TCP connections of a Docker cluster's clients go. `proxy/client_router.py` applies that.

These clients run on the host, where the user's own servers may listen. A server such as Kafka tells its clients to use
`localhost:9092`, which outside a test is a published port. A *host connection* is one to an address of this machine
that no published port leads back into the test.
"""

from __future__ import annotations

import socket
from ipaddress import IPv4Network, IPv6Address, ip_address
from pathlib import Path

import msgspec

IPV6_ADDRESSES_FILE = Path("/proc/net/if_inet6")
GATEWAY_OCTET = 1

Endpoint = tuple[str, int]


class PublishedPort(msgspec.Struct, frozen=True):
    host_ip: str
    port: int
    target: Endpoint


class ClientRoutes(msgspec.Struct, frozen=True):
    subnet: str
    log_file: str
    """Gets the target of each host connection that `host_ports` does not list, as a line of JSON."""
    published_ports: tuple[PublishedPort, ...] = ()
    replaced_addresses: dict[str, str] = {}
    """Maps the fixed addresses of a Compose file, which the user's own containers may have, to those of the test."""
    host_ports: tuple[int, ...] = ()
    """The ports to which host connections are allowed."""

    def is_in_subnet(self, address: str) -> bool:
        return ip_address(address) in IPv4Network(self.subnet)

    def is_unexpected_host_connection(self, address: str, port: int) -> bool:
        if port in self.host_ports:
            return False
        if self.is_in_subnet(address):
            return ip_address(address) == IPv4Network(self.subnet)[GATEWAY_OCTET]
        return is_local_address(address)

    def find_redirect(self, address: str, port: int) -> Endpoint | None:
        """Returns the container's endpoint that this one stands for, if any."""
        if self.is_unexpected_host_connection(address, port):
            candidates = [published for published in self.published_ports if published.port == port]
            candidates.sort(key=lambda published: published.host_ip != address)
            return candidates[0].target if candidates else None
        if address in self.replaced_addresses and not self.is_in_subnet(address):
            return self.replaced_addresses[address], port
        return None

    def record_host_connection(self, address: str, port: int) -> None:
        with Path(self.log_file).open("ab") as log:
            log.write(msgspec.json.encode((address, port)) + b"\n")

    def read_host_connections(self) -> list[Endpoint]:
        try:
            lines = Path(self.log_file).read_bytes().splitlines()
        except FileNotFoundError:
            return []
        return sorted({msgspec.json.decode(line, type=Endpoint) for line in lines})


def is_local_address(address: str) -> bool:
    """Returns whether a connection to this IP address would end at this machine."""
    parsed = ip_address(address)
    if parsed.is_loopback or parsed.is_unspecified:
        return True
    try:
        if isinstance(parsed, IPv6Address):
            return parsed.packed.hex() in IPV6_ADDRESSES_FILE.read_text(encoding="ascii").split()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True


def format_endpoint(endpoint: Endpoint) -> str:
    address, port = endpoint
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
