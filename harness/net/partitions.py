"""What is cut in the network of a run, by how many faults, and whether it can be cut and slowed at all, found by trying."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

from splitbrain.harness.cluster import Edge
from splitbrain.harness.net.interface import AddressPair, Network
from splitbrain.harness.util.errors import HostError

PROBE_TIMEOUT_SECONDS = 0.25
TRIAL_DELAY_MS = 60.0
TRIAL = {"delay": TRIAL_DELAY_MS / 1000, "jitter": 0.0}
CONTROL_TRIES = 3  # a loaded machine may lose a probe to time


class PartitionTracker:
    """What is cut in one network, by how many faults, and what can be shown of it."""

    def __init__(self, addresses: Mapping[str, str], homes: Mapping[str, str], port: int, network: Network) -> None:
        """`addresses` are those of the nodes, which listen at `port`, and `homes` those of the clients beside each.

        Probes everything once while nothing is cut: only what passes now can show later that it does not.
        A firewall of this machine may keep nodes from speaking to clients first, which they never need to.
        """
        self.node_addresses, self.client_addresses, self.port, self.network = addresses, homes, port, network
        self._count: Counter[AddressPair] = Counter()
        self._lock = threading.Lock()
        pairs = set(self.edges_to_address_pairs((a, b) for a in addresses for b in addresses if a != b))
        found: set[AddressPair] = set()
        for _ in range(CONTROL_TRIES):
            found |= {pair for pair, passes in network.probe_reachability(pairs - found).items() if passes}
        self.probeable_pairs = frozenset(found)

    def edges_to_address_pairs(self, edges: Iterable[Edge], *, clients_only: bool = False) -> list[AddressPair]:
        """The addresses between which nothing passes when edges between nodes are cut.

        Clients stand beside their home node and are cut off with it: from a node `b` that their home cannot reach, in
        that direction. Their home itself they always reach. `clients_alone`: nodes still reach each other.
        """
        found = []
        for a, b in edges:
            found += [] if clients_only else [(self.node_addresses[a], self.node_addresses[b])]
            found += [
                (self.client_addresses[a], self.node_addresses[b]),
                (self.node_addresses[a], self.client_addresses[b]),
            ]
        return found

    def install_partition(self, pairs: Sequence[AddressPair]) -> None:
        """Cuts pairs. Raises `HostError`."""
        with self._lock:
            new = [pair for pair in pairs if not self._count[pair]]
            try:
                self.network.install_partition(new)
            except HostError:
                with suppress(HostError):  # only the answer may be lost: without a heal nothing would end the cut
                    self.network.heal_partition(new)
                raise
            self._count.update(pairs)

    def heal_partition(self, pairs: Sequence[AddressPair]) -> None:
        """Ends one fault's cut of pairs; those that no other fault cuts pass again. Raises `HostError`.

        What is not cut, since that was refused, stays as it is.
        """
        with self._lock:
            cut = [pair for pair in pairs if self._count[pair]]
            self.network.heal_partition([pair for pair in cut if self._count[pair] == 1])
            self._count.subtract(cut)

    def filter_unpartitioned(self, pairs: Iterable[AddressPair]) -> list[AddressPair]:
        """Those of the pairs that are not cut."""
        with self._lock:
            return [pair for pair in pairs if not self._count[pair]]

    def check_partition_support(self) -> str:
        """Cuts one node off from another for a moment; "" or what went wrong.

        Raises `HostError`, with nothing left cut unless the heal itself was refused.
        """
        first, second, *_ = self.node_addresses.values()
        pair = (first, second)
        where = f"packets from {first} to {second}"
        self.install_partition([pair])
        try:
            passed = self.network.probe_reachability([pair]).get(pair)
        finally:
            self.heal_partition([pair])
        if passed is not False:
            return f"{where} still pass after: {self.network.mechanism}"
        if not any(self.network.probe_reachability([pair]).get(pair) for _ in range(CONTROL_TRIES)):
            return f"{where} do not pass again after the end of: {self.network.mechanism}"
        return ""

    def check_delay_support(self) -> str:
        """Slows one link for a moment; "" or what went wrong. Raises `HostError`."""
        pair = next(iter(sorted(self.probeable_pairs)), None)
        if pair is None:
            return "no probe passes between any two nodes"
        self.network.add_impairment([pair], TRIAL)
        try:
            took = self.network.probe_latencies_ms([pair], PROBE_TIMEOUT_SECONDS).get(pair)
        finally:
            self.network.remove_impairment([pair], TRIAL)
        if took is None or took < TRIAL_DELAY_MS:
            return f"a probe from {pair[0]} to {pair[1]}, slowed by {TRIAL_DELAY_MS:g} ms, took {took} ms"
        return ""
