"""Controls a run's Linux bridge: adds client addresses, installs nftables partitions, and probes connectivity.

This needs the privileges to change nftables and to enter network namespaces, which usually means root or a user
namespace.

A partition is a set of (source, target) address pairs in an nftables table, so it can be one-way. The table blocks
established connections at once, and counts the dropped packets of each pair.

The chain `forward` filters traffic between nodes. The chains `input` and `output` filter traffic to and from this
machine, where the clients of a Docker cluster run.

The rules are on the bridge rather than in each node's network namespace. Rules in a container vanish when it restarts,
so `receiver_tables.py` is only the fallback. nft(8) shows the table like this:

    table bridge NAME {
        flags owner
        set cut { type ipv4_addr . ipv4_addr; counter; }
        chain forward { type filter hook forward priority -300; ip saddr . ip daddr @cut drop }
        (The chains input and output are the same.)
    }
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Sequence
from contextlib import closing

from splitbrain.harness.net.netns.interfaces import NetworkInterfaces
from splitbrain.harness.net.netns.lost_responses import create_response_drop_nft_table
from splitbrain.harness.net.netns.nftables_expressions import drop_packet
from splitbrain.harness.net.netns.packet_faults import ImpairmentController
from splitbrain.harness.net.netns.probes import NetworkProber
from splitbrain.harness.net.netns.receiver_tables import LinkFilter, ReceiverTables, create_link_filter
from splitbrain.harness.net.netns.resets import reset_connections_between_addresses
from splitbrain.harness.net.netns.store_packets import create_counting_nft_table
from splitbrain.harness.net.network_fault_interface import AddressPair, Impairment, ProbeArrival
from splitbrain.harness.net.request_faults import RequestFaultSettings
from splitbrain.harness.process.setns import CURRENT_NETNS
from splitbrain.harness.util.errors import HostError

DETOUR_ONLY: Impairment = {}  # It leads packets through the packet fault daemon, and leaves them alone.


def create_packet_drop_nft_table(name: str) -> LinkFilter:
    """Creates an nftables table that drops all packets between the address pairs added to it.

    Raises `HostError` if the kernel rejects the table.
    """
    return create_link_filter(name, "cut", [drop_packet()])


class BridgeNetwork:
    """Injects partitions and packet faults on a Linux bridge, by implementing `LossyNetwork` and `MeteredNetwork`.

    The bridge must be in the network namespace of this process.
    """

    def __init__(self, table_name: str, bridge: str, host_addresses: Sequence[str]) -> None:
        """Creates the nftables table that blocks links, and adds `host_addresses` to the bridge.

        Raises `HostError` if either step fails.
        """
        self._table_name = table_name
        self._partition_table = create_packet_drop_nft_table(table_name)
        self.mechanism = f"drop in table {self._partition_table.family} {table_name} of the kernel's packet filter"
        self._impairments = ImpairmentController(table_name, bridge, has_host_addresses=bool(host_addresses))
        self._response_drop_table: LinkFilter | None = None
        self._counting_table: LinkFilter | None = None
        self._response_drop_lock = threading.RLock()
        self._links_by_request_fault: dict[str, set[AddressPair]] = {}
        self._prober = NetworkProber()
        try:
            with closing(NetworkInterfaces()) as interfaces:
                for address in host_addresses:
                    interfaces.add_address(bridge, address)
                    self._prober.register_address(address, CURRENT_NETNS)
        except HostError:
            self.close()
            raise

    def register_address(self, address: str, pid: int) -> None:
        """Records that an IP address belongs to the network namespace of process `pid`.

        Raises `HostError` if the namespace cannot be opened.
        """
        self.register_address_in_netns(address, f"/proc/{pid}/ns/net")

    def register_address_in_netns(self, address: str, netns_path: str) -> None:
        """Records that an address is now in the given network namespace.

        Raises `HostError` if the namespace cannot be opened.
        """
        self._impairments.hook_new_bridge_ports()
        self._prober.register_address(address, netns_path)
        self._follow_namespaces()

    def unregister_address(self, address: str) -> None:
        self._prober.unregister_address(address)
        self._follow_namespaces()

    def _follow_namespaces(self) -> None:
        with self._response_drop_lock:
            for table in (self._partition_table, self._response_drop_table, self._counting_table):
                if isinstance(table, ReceiverTables):
                    table.follow_namespaces(self._prober.list_namespaces())

    def install_partition(self, pairs: Collection[AddressPair]) -> None:
        self._partition_table.add_pairs(pairs)

    def heal_partition(self, pairs: Collection[AddressPair]) -> None:
        self._partition_table.remove_pairs(pairs)

    def dropped_packet_counts(self) -> dict[AddressPair, int]:
        return self._partition_table.read_packet_counts()

    def start_counting(self, pairs: Collection[AddressPair]) -> None:
        self._counting_table = create_counting_nft_table(self._table_name)
        self._follow_namespaces()
        self._counting_table.add_pairs(pairs)

    def count_store_packets(self) -> dict[AddressPair, int]:
        return self._counting_table.read_packet_counts() if self._counting_table else {}

    def check_packet_detours(self) -> None:
        self._impairments.check_support()

    def add_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        self._impairments.add_impairment(pairs, impairment)

    def remove_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        self._impairments.remove_impairment(pairs, impairment)

    def drop_responses(self, pairs: Collection[AddressPair], allowed_packets: int) -> None:
        with self._response_drop_lock:
            if self._response_drop_table:
                raise HostError("responses are already being dropped")
            self._response_drop_table = create_response_drop_nft_table(self._table_name, allowed_packets)
            self._follow_namespaces()
            self._response_drop_table.add_pairs(pairs)

    def stop_dropping_responses(self) -> dict[AddressPair, int]:
        with self._response_drop_lock:
            if not self._response_drop_table:
                return {}
            packet_counts = self._response_drop_table.read_packet_counts()
            self._response_drop_table.close()
            self._response_drop_table = None
            return packet_counts

    def reset_connections(self, pairs: Collection[AddressPair]) -> int:
        reset_count = 0
        for source, target in pairs:
            netns_path = self._prober.netns_of_address(source)
            if netns_path is not None and netns_path != CURRENT_NETNS:
                reset_count += reset_connections_between_addresses(netns_path, (source, target))
        return reset_count

    def start_request_fault(
        self, pairs: Collection[AddressPair], fault_id: str, settings: RequestFaultSettings
    ) -> None:
        links = {*pairs, *((server, client) for client, server in pairs)}
        self._impairments.add_impairment(links, DETOUR_ONLY)
        self._links_by_request_fault[fault_id] = links
        self._impairments.call_interceptor("start_request_fault", list(pairs), fault_id, settings)

    def count_faulty_requests(self, fault_id: str) -> dict[str, int]:
        counts: dict[str, int] = self._impairments.call_interceptor("count_faulty_requests", fault_id)
        return counts

    def stop_request_fault(self, fault_id: str) -> dict[str, int] | None:
        counts: dict[str, int] | None = self._impairments.call_interceptor("stop_request_fault", fault_id)
        if counts is not None:
            self._impairments.remove_impairment(self._links_by_request_fault.pop(fault_id), DETOUR_ONLY)
        return counts

    def probe_reachability(self, pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        return self._prober.probe_reachability(pairs, self._impairments.max_delay_seconds(pairs))

    def probe_latencies_ms(self, pairs: Collection[AddressPair], timeout_seconds: float) -> dict[AddressPair, float]:
        return self._prober.probe_latencies_ms(pairs, timeout_seconds)

    def send_probe_burst(
        self, pairs: Collection[AddressPair], count: int, timeout_seconds: float
    ) -> dict[AddressPair, list[ProbeArrival]]:
        return self._prober.send_probe_burst(pairs, count, timeout_seconds)

    def can_connect(self, source: str, target: str, port: int) -> bool | None:
        forward_delay_seconds = self._impairments.max_delay_seconds([(source, target)])
        return_delay_seconds = self._impairments.max_delay_seconds([(target, source)])
        return self._prober.can_connect(source, target, port, forward_delay_seconds + return_delay_seconds)

    def close(self) -> None:
        """Deletes this network's nftables tables, and stops the packet fault daemon. Safe to call more than once."""
        self._prober.close()
        self._impairments.close()
        self.stop_dropping_responses()
        if self._counting_table:
            self._counting_table.close()
        self._partition_table.close()
