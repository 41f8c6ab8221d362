"""Defines the interfaces for partitioning and slowing down a run's network, and for starting processes on it.

Each node has its own IP address. The clients of a node share another address, which is on the node's side of every
partition.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Protocol, runtime_checkable

from splitbrain.harness.net.request_faults import RequestFaultSettings

# Each node has one IP address, and its clients share another. The nodes' addresses end in .11, .12 and so on. The
# matching client addresses end in .101, .102 and so on.
FIRST_NODE_OCTET = 11
FIRST_CLIENT_OCTET = 101

PROBE_BURST_INTERVAL_SECONDS = 0.002

AddressPair = tuple[str, str]
"""A source and a target IP address, which identify one direction of a link."""

Impairment = dict[str, float]
"""The parameters of one packet fault, such as {"delay": 0.1}. `netns/packet_fault_daemon.py` lists the keys."""

ProbeArrival = tuple[int, float]
"""Describes a test packet that has arrived: (sequence number, latency in milliseconds)."""


def is_port_open(address: str, timeout_seconds: float) -> bool:
    """Returns whether a TCP connection to `address`, given as HOST:PORT, succeeds."""
    host, _, port = address.partition(":")
    try:
        socket.create_connection((host, int(port)), timeout_seconds).close()
    except OSError:
        return False
    return True


class Network(Protocol):
    """Injects partitions and packet faults into the network of one run, and tests its links.

    Methods are thread-safe, and raise `HostError` on failure.
    """

    @property
    def mechanism(self) -> str:
        """Returns a description of how partitions are implemented here. It is recorded with each partition fault."""
        ...

    def install_partition(self, pairs: Collection[AddressPair]) -> None:
        """Blocks all traffic on these (source, target) address pairs, which must not be blocked already.

        Each pair's count of dropped packets starts at 0.
        """
        ...

    def heal_partition(self, pairs: Collection[AddressPair]) -> None:
        """Unblocks these (source, target) address pairs. Each of them must currently be blocked."""
        ...

    def dropped_packet_counts(self) -> dict[AddressPair, int]:
        """Returns how much traffic was blocked for each partitioned address pair, or {} if the kernel cannot count it.

        The unit is packets or, in the TCP proxy, chunks of a stream.
        """
        ...

    def add_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        """Adds a packet fault, such as delay or loss, to these address pairs, on top of any existing faults."""
        ...

    def remove_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        """Removes a packet fault, such as delay or loss, that `add_impairment` has added with the same parameters."""
        ...

    def probe_reachability(self, pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        """Sends a test packet over each link, and returns for each link whether the packet arrived.

        A link is left out if one of its addresses does not exist. The call takes well under a second.
        """
        ...

    def probe_latencies_ms(self, pairs: Collection[AddressPair], timeout_seconds: float) -> dict[AddressPair, float]:
        """Measures the one-way latency of each link with a test packet. Links that time out are left out."""
        ...

    def can_connect(self, source: str, target: str, port: int) -> bool | None:
        """Returns whether a TCP connection opens promptly, or None if one of the addresses does not exist."""
        ...


@runtime_checkable
class MeteredNetwork(Protocol):
    """Counts the store's own traffic, without Splitbrain's probes. Methods raise `HostError` on failure."""

    def start_counting(self, pairs: Collection[AddressPair]) -> None:
        """Starts to count what is sent between these address pairs, whether or not it is blocked. Call this once."""
        ...

    def count_store_packets(self) -> dict[AddressPair, int]:
        """Returns the count of each of those pairs, or {} if the kernel cannot count.

        The unit is packets or, in the TCP proxy, connection attempts and chunks of a stream.
        """
        ...


@runtime_checkable
class LossyNetwork(Network, Protocol):
    """Extends `Network` with more faults, such as dropping responses and resetting connections.

    If a response is dropped, the operation takes effect without its client knowing.
    """

    def drop_responses(self, pairs: Collection[AddressPair], allowed_packets: int) -> None:
        """Starts to drop the TCP data between these address pairs, so that clients get no responses.

        The first `allowed_packets` data packets, counted over all pairs together, still pass. Connections still open
        and close as usual. `stop_dropping_responses` must be called before this method is called again.
        """
        ...

    def stop_dropping_responses(self) -> dict[AddressPair, int]:
        """Stops dropping responses. TCP then retransmits the data that was dropped.

        Returns the number of data packets that each address pair has sent since `drop_responses` was called, or {} if
        this network cannot count them.
        """
        ...

    def reset_connections(self, pairs: Collection[AddressPair]) -> int:
        """Resets all TCP connections between the given addresses, as if the source process had been killed.

        Returns the number of connections that were reset.
        """
        ...

    def start_request_fault(
        self, pairs: Collection[AddressPair], fault_id: str, settings: RequestFaultSettings
    ) -> None:
        """Starts to hit requests between these (client, server) addresses. Of two faults on a pair, the older acts."""
        ...

    def count_faulty_requests(self, fault_id: str) -> dict[str, int]:
        """Returns how many `requests` a fault has seen so far, and how many it has `hit`."""
        ...

    def stop_request_fault(self, fault_id: str) -> dict[str, int] | None:
        """Ends a fault and returns its final counts. Returns None while it still holds data back: call again then."""
        ...

    def send_probe_burst(
        self, pairs: Collection[AddressPair], count: int, timeout_seconds: float
    ) -> dict[AddressPair, list[ProbeArrival]]:
        """Sends `count` test packets over each link, and returns the packets that arrived, in order of arrival.

        A link is skipped if one of its addresses does not exist. The timeout starts after the last packet is sent.
        """
        ...


class ProcessHandle(Protocol):
    """Refers to a process that a cluster has started."""

    # The process id as seen from the harness's PID namespace. The process leads its own session and process group, so
    # this is their id too.
    pid: int

    def poll(self) -> int | None:
        """Returns the exit status, or None if the process still runs. A status of -N means death by signal N."""
        ...

    def wait(self, timeout_seconds: float) -> int | None:
        """Waits for the process to exit and returns its exit status, or None after the timeout."""
        ...


class ProcessStarter(Protocol):
    """Starts processes that never outlive the harness, even if the harness is killed."""

    def start(
        self,
        address: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        folder: Path,
        streams: tuple[int, int, int],
    ) -> ProcessHandle:
        """Starts a program at an IP address, with `folder` as its working directory.

        `streams` holds the file descriptors for its standard input, output and error.

        Raises `HostError` if the program cannot be started.
        """
        ...
