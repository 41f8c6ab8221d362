"""Measures whether the cuts of a run meet the traffic that the nodes send to each other.

A *cut* is a set of links between nodes that one fault, or one of its steps, blocks or holds back. Probes show that a
cut works, but not that the store uses those links. So the network counts the store's own packets on each link, and a
cut has *met* the store if one of its counts rises while it lasts. Probes and the traffic of clients do not count.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from itertools import permutations

import msgspec

from splitbrain.harness.cluster import Edge
from splitbrain.harness.net.network_fault_interface import AddressPair, MeteredNetwork, Network
from splitbrain.harness.util.errors import HostError

Cut = tuple[Edge, ...]


class PeerTraffic(msgspec.Struct, frozen=True):
    """What the network has seen of the traffic between nodes, from the start of the load."""

    used_links: tuple[Edge, ...]
    cuts: tuple[Cut, ...]
    was_met: bool  # by any of the cuts
    is_relayed: bool = False  # Relays see only TCP.


class CutMeter:
    """Does nothing until `start`, and gives up if the network cannot count. Methods are thread-safe, and never fail."""

    def __init__(self, node_addresses: Mapping[str, str], network: Network) -> None:
        self._network = network
        self._links = {(node_addresses[a], node_addresses[b]): (a, b) for a, b in permutations(node_addresses, 2)}
        self._counter: MeteredNetwork | None = None
        self._cuts: set[Cut] = set()
        self._open_cuts: list[tuple[Cut, int]] = []  # each with the sum of its counts at its start
        self._was_met = False
        self._lock = threading.Lock()

    def start(self) -> None:
        if self._links and isinstance(self._network, MeteredNetwork):
            try:
                self._network.start_counting(self._links)
            except HostError:
                return
            self._counter = self._network

    def begin_cut(self, pairs: Iterable[AddressPair]) -> None:
        """Packets that are held back are counted only some time after their release, so such a cut ends no sooner."""
        with self._lock:
            if self._counter and (cut := self._select_links(pairs)):
                self._cuts.add(cut)
                if not self._was_met:  # Afterwards, no fault needs to wait for the counts.
                    self._open_cuts.append((cut, _sum_counts(self._read_counts(), cut)))

    def end_cut(self, pairs: Iterable[AddressPair]) -> None:
        """Call this before the links are unblocked, or once the held packets have arrived."""
        cut = self._select_links(pairs)
        with self._lock:
            opened = next((each for each in self._open_cuts if each[0] == cut), None)
            if opened and not self._was_met:
                self._open_cuts.remove(opened)
                self._was_met = _sum_counts(self._read_counts(), cut) > opened[1]

    def end_held_cut(self, pairs: Collection[AddressPair]) -> None:
        """Call this after the packets were released. They have arrived once a probe has followed them."""
        if self._counter and not self._was_met:
            with suppress(HostError):
                self._network.probe_reachability(pairs)
            self.end_cut(pairs)

    def summarize(self, *, is_relayed: bool) -> PeerTraffic | None:
        """Returns None if nothing was cut, or if the traffic could not be counted."""
        with self._lock:
            if not self._cuts or not (counts := self._read_counts()):
                return None
            was_met = self._was_met or any(_sum_counts(counts, cut) > count for cut, count in self._open_cuts)
            used_links = tuple(sorted(link for link, count in counts.items() if count))
            return PeerTraffic(used_links, tuple(sorted(self._cuts)), was_met, is_relayed)

    def _select_links(self, pairs: Iterable[AddressPair]) -> Cut:
        return tuple(sorted({self._links[pair] for pair in pairs if pair in self._links}))

    def _read_counts(self) -> dict[Edge, int]:
        try:
            counts = self._counter.count_store_packets() if self._counter else {}
        except HostError:
            self._counter = None
            return {}
        return {self._links[pair]: count for pair, count in counts.items()}


def _sum_counts(counts: Mapping[Edge, int], cut: Cut) -> int:
    return sum(counts.get(link, 0) for link in cut)
