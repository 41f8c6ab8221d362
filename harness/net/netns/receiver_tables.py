"""Filters packets where they arrive, on kernels that lack nftables for bridges, such as that of WSL 2.

A container's table ends with its network namespace, so a restarted container receives packets for a moment.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from splitbrain.harness.net.netns.nftables import (
    BRIDGE_CHAINS,
    CHAIN_PRIORITY,
    AddressPairTable,
    MissingFeatureError,
    NftablesChain,
)
from splitbrain.harness.net.network_fault_interface import AddressPair
from splitbrain.harness.process.setns import CURRENT_NETNS, call_in_netns

NF_INET_LOCAL_IN = 1


class ReceiverTables:
    """Acts like one `AddressPairTable`, but has a table of the inet family in each network namespace."""

    family = "inet"

    def __init__(
        self, name: str, set_name: str, action: Sequence[bytes], condition: Sequence[bytes], priority: int
    ) -> None:
        chains = [NftablesChain("input", NF_INET_LOCAL_IN, priority=priority)]
        self._create_table = partial(AddressPairTable, self.family, name, set_name, action, chains, condition)
        self._tables = {CURRENT_NETNS: self._create_table()}
        self._pairs: set[AddressPair] = set()
        self._earlier_counts: Counter[AddressPair] = Counter()  # of namespaces that are gone
        self._lock = threading.Lock()

    def follow_namespaces(self, netns_paths: Collection[str]) -> None:
        with self._lock:
            for path in sorted(self._tables.keys() - {CURRENT_NETNS, *netns_paths}):
                self._earlier_counts.update(self._tables[path].read_packet_counts())
                self._tables.pop(path).close()
            for path in sorted(set(netns_paths) - self._tables.keys()):
                with suppress(FileNotFoundError, ProcessLookupError):  # The container has just exited.
                    self._tables[path] = call_in_netns(path, self._create_table)
                    self._tables[path].add_pairs(self._pairs)

    def add_pairs(self, pairs: Collection[AddressPair]) -> None:
        with self._lock:
            self._pairs.update(pairs)
            for table in self._tables.values():
                table.add_pairs(pairs)

    def remove_pairs(self, pairs: Collection[AddressPair]) -> None:
        with self._lock:
            for table in self._tables.values():
                table.remove_pairs(pairs)
            self._pairs.difference_update(pairs)
            for pair in pairs:
                del self._earlier_counts[pair]

    def read_packet_counts(self) -> dict[AddressPair, int]:
        with self._lock:
            counts = self._earlier_counts.copy()
            for table in self._tables.values():
                counts.update(table.read_packet_counts())
        return dict(counts)

    def close(self) -> None:
        with self._lock:
            while self._tables:
                self._tables.popitem()[1].close()


LinkFilter = AddressPairTable | ReceiverTables


def create_link_filter(
    name: str, set_name: str, action: Sequence[bytes], condition: Sequence[bytes] = (), priority: int = CHAIN_PRIORITY
) -> LinkFilter:
    """Raises `HostError` if the kernel has neither family, or refuses the table."""
    chains = [replace(chain, priority=priority) for chain in BRIDGE_CHAINS]
    try:
        return AddressPairTable("bridge", name, set_name, action, chains, condition)
    except MissingFeatureError:
        return ReceiverTables(name, set_name, action, condition, priority)
