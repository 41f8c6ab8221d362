"""Where the nodes of a run stand: each at an address of its own, on a network that can be cut and slowed.

Clients stand beside a node, at an address of their own (their home), on that node's side of every cut. Not here: what a node
is, and which faults come when.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Protocol, runtime_checkable

AddressPair = tuple[str, str]
"""Two addresses: from, to."""

FIRST_NODE_OCTET = 11  # the last byte of the first node's address
PROBE_BURST_INTERVAL_SECONDS = 0.002  # seconds between two probes of a volley
FIRST_CLIENT_OCTET = 101  # of the clients of the first node


Impairment = dict[str, float]
"""What one fault does to packets, by the names of `harness/net/netns/impairment_daemon.py`."""

ProbeArrival = tuple[int, float]
"""The number of a probe, and after how many milliseconds it came."""


def is_port_open(address: str, seconds: float) -> bool:
    """Whether somebody accepts connections at HOST:PORT."""
    host, _, port = address.partition(":")
    try:
        socket.create_connection((host, int(port)), seconds).close()
    except OSError:
        return False
    return True


class Network(Protocol):
    """The network of one run, under control. Methods may be called from any thread and raise `HostError`."""

    @property
    def mechanism(self) -> str:
        """How cuts are made, for evidence."""
        ...

    def install_partition(self, pairs: Collection[AddressPair]) -> None:
        """From now on nothing passes over these pairs, which are not cut yet. Their counters start at 0."""
        ...

    def heal_partition(self, pairs: Collection[AddressPair]) -> None:
        """These pairs, which must be cut now, pass again."""
        ...

    def dropped_packet_counts(self) -> dict[AddressPair, int]:
        """Packets (or pieces of streams) that were kept from passing, by pair that is cut now; empty where nobody counts."""
        ...

    def add_impairment(self, pairs: Collection[AddressPair], damage: Impairment) -> None:
        """From now on packets over these pairs suffer this as well. Delays are possible wherever a network can be cut."""
        ...

    def remove_impairment(self, pairs: Collection[AddressPair], damage: Impairment) -> None:
        """Ends one `spoil` of the same damage."""
        ...

    def probe_reachability(self, pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        """Whether a probe came through, for each pair whose ends both exist; takes well under a second."""
        ...

    def probe_latencies_ms(self, pairs: Collection[AddressPair], seconds: float) -> dict[AddressPair, float]:
        """How many milliseconds a probe took one way, for each pair over which one came through within `seconds`."""
        ...

    def can_connect(self, source: str, target: str, port: int) -> bool | None:
        """Whether a TCP connection from one address to a port of the other opens at once; None if an end does not exist."""
        ...


@runtime_checkable
class LossyNetwork(Network, Protocol):
    """One that can also lose the answers of some nodes alone: then operations take effect, and their clients never hear of it."""

    def drop_responses(self, pairs: Collection[AddressPair], allowed_packets: int) -> None:
        """From now on nothing arrives that the first of a pair says to the second over TCP, but for so many packets of all pairs.

        Connections open and break as usual. It has to end before the next one begins.
        """
        ...

    def stop_dropping_responses(self) -> dict[AddressPair, int]:
        """Ends that: what was said meanwhile still arrives, as TCP has it. How many packets were said; empty where nobody counts."""
        ...

    def reset_connections(self, pairs: Collection[AddressPair]) -> int:
        """Breaks all connections between two addresses, as if the process at the first had been killed; how many there were."""
        ...

    def send_probe_burst(
        self, pairs: Collection[AddressPair], count: int, seconds: float
    ) -> dict[AddressPair, list[ProbeArrival]]:
        """Sends so many probes over each pair whose ends both exist; those that came up to `seconds` after that, in their order."""
        ...


class ProcessHandle(Protocol):
    """A process that a cluster has started, with all that it has started itself."""

    pid: int  # as this machine counts; also of its session and process group

    def poll(self) -> int | None:
        """Its exit status (-9: killed by signal 9); None while it runs."""
        ...

    def wait(self, seconds: float) -> int | None:
        """Its exit status once it has ended; None if it has not after so many seconds."""
        ...


class ProcessStarter(Protocol):
    """Whatever starts processes that end with this one, however that dies."""

    def start(
        self,
        address: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        streams: tuple[int, int, int],
    ) -> ProcessHandle:
        """Starts a program at an address, in a folder; `streams` are file descriptors for its standard input, output and errors.

        Raises `HostError` with the kernel's words where it cannot be started.
        """
        ...
