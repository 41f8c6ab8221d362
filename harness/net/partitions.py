"""Installs and heals the partitions of overlapping faults, and checks whether partitions and delays work at all."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import permutations

from splitbrain.harness.cluster import Edge
from splitbrain.harness.net.cut_meter import CutMeter
from splitbrain.harness.net.network_fault_interface import AddressPair, Network
from splitbrain.harness.util.errors import HostError

PROBE_TIMEOUT_SECONDS = 0.25
MAX_PROBE_ATTEMPTS = 3  # On a loaded machine, a probe can time out although its link works.
TEST_DELAY_MS = 60.0
TEST_IMPAIRMENT = {"delay": TEST_DELAY_MS / 1000, "jitter": 0.0}


class PartitionTracker:
    """Counts how many faults block each pair of addresses, and unblocks a pair only when its last fault heals."""

    def __init__(
        self,
        node_addresses: Mapping[str, str],
        client_addresses: Mapping[str, str],
        ports: Mapping[str, int],
        network: Network,
    ) -> None:
        """Creates the tracker. `node_addresses`, `client_addresses` and `ports` are all keyed by node name."""
        self.node_addresses = node_addresses
        self.client_addresses = client_addresses
        self.ports = ports
        self.network = network
        self.meter = CutMeter(node_addresses, network)
        self._fault_counts: Counter[AddressPair] = Counter()
        self._lock = threading.Lock()
        self.probeable_pairs: frozenset[AddressPair] = frozenset()

    def find_probeable_pairs(self, *, with_clients: bool = True) -> None:
        """Records which address pairs can reach each other. Call this after the nodes start and before any partition.

        Partitions are later confirmed by checking that test packets do not arrive. That check is meaningful only on
        links that worked before. Some links never work, for example if a local firewall stops nodes from contacting
        clients.
        """
        all_pairs = set(self.edges_to_address_pairs(permutations(self.node_addresses, 2)))
        if not with_clients:  # Their addresses answer probes, although they do not use them.
            all_pairs &= set(permutations(self.node_addresses.values(), 2))
        reachable_pairs: set[AddressPair] = set()
        for _ in range(MAX_PROBE_ATTEMPTS):
            reachability = self.network.probe_reachability(all_pairs - reachable_pairs)
            reachable_pairs |= {pair for pair, is_reachable in reachability.items() if is_reachable}
        self.probeable_pairs = frozenset(reachable_pairs)

    def edges_to_address_pairs(self, edges: Iterable[Edge], *, clients_only: bool = False) -> list[AddressPair]:
        """Returns the (source, target) IP addresses to block in order to cut the given one-way links between nodes.

        Each node has its own clients, which stay on its side of a partition. So cutting n1 -> n2 also blocks traffic
        from n1's clients to n2, and from n1 to n2's clients. With `clients_only`, only that client traffic is blocked.
        """
        pairs = []
        for source, target in edges:
            if not clients_only:
                pairs.append((self.node_addresses[source], self.node_addresses[target]))
            pairs.append((self.client_addresses[source], self.node_addresses[target]))
            pairs.append((self.node_addresses[source], self.client_addresses[target]))
        return pairs

    def install_partition(self, pairs: Sequence[AddressPair]) -> None:
        """Blocks address pairs on behalf of one fault. Raises `HostError` if the network cannot be changed."""
        self.meter.begin_cut(pairs)
        self._block_pairs(pairs)

    def _block_pairs(self, pairs: Sequence[AddressPair]) -> None:
        with self._lock:
            new_pairs = [pair for pair in pairs if not self._fault_counts[pair]]
            try:
                self.network.install_partition(new_pairs)
            except HostError:
                # The partition may be installed even though the call failed, so it is removed here to be safe.
                with suppress(HostError):
                    self.network.heal_partition(new_pairs)
                raise
            self._fault_counts.update(pairs)

    def heal_partition(self, pairs: Sequence[AddressPair]) -> None:
        """Ends one fault's partition. A link stays blocked if another fault blocks it too.

        It is safe to call this after `install_partition` has failed, because links that are not blocked are ignored.
        Raises `HostError` if the links cannot be unblocked.
        """
        self.meter.end_cut(pairs)
        with self._lock:
            blocked_pairs = [pair for pair in pairs if self._fault_counts[pair]]
            self.network.heal_partition([pair for pair in blocked_pairs if self._fault_counts[pair] == 1])
            self._fault_counts.subtract(blocked_pairs)

    def filter_unpartitioned(self, pairs: Iterable[AddressPair]) -> list[AddressPair]:
        """Returns the given address pairs, except those that a partition currently blocks."""
        with self._lock:
            return [pair for pair in pairs if not self._fault_counts[pair]]

    def check_partition_support(self) -> str | None:
        """Tests whether partitions work, by briefly blocking one link. Returns None if they do.

        Returns an error message if packets pass during the partition, or do not pass afterwards. Raises `HostError` if
        the network cannot be changed or probed. Even after an error, this method tries to unblock the link.
        """
        source, target, *_ = self.node_addresses.values()
        pair = (source, target)
        self._block_pairs([pair])
        try:
            is_reachable = self.network.probe_reachability([pair]).get(pair)
        finally:
            self.heal_partition([pair])
        if is_reachable is not False:
            return f"packets from {source} to {target} still pass despite the partition ({self.network.mechanism})"
        if not any(self.network.probe_reachability([pair]).get(pair) for _ in range(MAX_PROBE_ATTEMPTS)):
            return f"packets from {source} to {target} do not pass again after the heal ({self.network.mechanism})"
        return None

    def check_delay_support(self) -> str | None:
        """Briefly delays one link. Returns None if that works, and otherwise an error message.

        Raises `HostError` if the network cannot be changed.
        """
        if not self.probeable_pairs:
            return "no probe passes between any two nodes"
        pair = min(self.probeable_pairs)
        self.network.add_impairment([pair], TEST_IMPAIRMENT)
        try:
            latency_ms = self.network.probe_latencies_ms([pair], PROBE_TIMEOUT_SECONDS).get(pair)
        finally:
            self.network.remove_impairment([pair], TEST_IMPAIRMENT)
        if latency_ms is None or latency_ms < TEST_DELAY_MS:
            return f"a probe from {pair[0]} to {pair[1]}, slowed by {TEST_DELAY_MS:g} ms, took {latency_ms} ms"
        return None
