"""The network of a run as the machine of its bridge can bend it: addresses for clients, cuts between addresses, and probes.

It needs the rights to change packet filters and to enter network namespaces (root, as a rule). Not here: faults.

Every shape of partition, one-way ones too, is a set of ordered pairs of addresses in one packet filter table of the bridge family,
where the bridge is. The table sees frames between nodes (hook forward) as well as those from and to the bridge's own machine (output and
input), where clients of containers stand; it stops established connections at once; rules inside a node's own network namespace would
vanish with a container's restart and silently heal. The kernel counts what it drops, pair by pair. As nft(8) shows it:

    table bridge NAME {
        flags owner
        set cut { type ipv4_addr . ipv4_addr; counter; }
        chain forward { type filter hook forward priority -300; ip saddr . ip daddr @cut drop }
        (the same for input and output)
    }
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Sequence
from contextlib import closing

from splitbrain.harness.net.interface import AddressPair
from splitbrain.harness.net.netns.drop_responses import break_off, table_of_lost_answers
from splitbrain.harness.net.netns.impairment import Detour
from splitbrain.harness.net.netns.links import Interfaces
from splitbrain.harness.net.netns.nftables import BRIDGE_HOOKS, DROP, PairTable
from splitbrain.harness.net.netns.probes import Prober
from splitbrain.harness.process.setns import HERE
from splitbrain.harness.util.errors import HostError


def table_of_cuts(name: str) -> PairTable:
    """Nothing passes over the pairs in this table. Several faults may cut a pair: the caller counts. Raises `HostError`."""
    return PairTable("bridge", name, "cut", DROP, BRIDGE_HOOKS)


class BridgeNetwork:
    """Control by this process itself. See `LossyNetwork`."""

    def __init__(self, table: str, interface: str, addresses: Sequence[str]) -> None:
        """Makes the table and gives this machine `addresses` on the bridge.

        Raises `HostError`, in the kernel's words, where this process may not.
        """
        self.mechanism = f"drop in table bridge {table} of the kernel's packet filter"
        self._cuts = table_of_cuts(table)
        self._detour = Detour(table, interface, own=bool(addresses))
        self._lost: PairTable | None = None  # only while answers get lost
        self._lock = threading.Lock()  # of that
        self._name = table
        self._prober = Prober()
        self.install_partition, self.heal_partition, self.dropped_packet_counts = (
            self._cuts.add,
            self._cuts.take,
            self._cuts.counted,
        )
        self.add_impairment, self.remove_impairment = self._detour.spoil, self._detour.mend
        self.probe_latencies_ms, self.send_probe_burst, self.unregister_address = (
            self._prober.times,
            self._prober.volley,
            self._prober.remove,
        )
        try:
            with closing(Interfaces()) as interfaces:
                for address in addresses:
                    interfaces.add_address(interface, address)
                    self._prober.place(address, HERE)
        except HostError:
            self.close()
            raise

    def drop_responses(self, pairs: Collection[AddressPair], allowed_packets: int) -> None:
        with self._lock:
            if self._lost:
                raise HostError("answers get lost already")
            self._lost = table_of_lost_answers(self._name, allowed_packets)
            self._lost.add(pairs)

    def stop_dropping_responses(self) -> dict[AddressPair, int]:
        with self._lock:
            if not self._lost:
                return {}
            said = self._lost.counted()
            self._lost.close()
            self._lost = None
            return said

    def reset_connections(self, pairs: Collection[AddressPair]) -> int:
        places = [(self._prober.namespace_of(pair[0]), pair) for pair in pairs]
        return sum(break_off(namespace, pair) for namespace, pair in places if namespace)

    def register_address(self, address: str, pid: int) -> None:
        """An address is that of this process from now on, as this machine counts. Raises `HostError`."""
        self.place_in(address, f"/proc/{pid}/ns/net")

    def place_in(self, address: str, namespace: str) -> None:
        """An address is in this network namespace from now on, given by its path."""
        self._detour.look_at_ports()
        self._prober.place(address, namespace)

    def probe_reachability(self, pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        return self._prober.passing(pairs, self._detour.longest(pairs))

    def can_connect(self, source: str, target: str, port: int) -> bool | None:
        slowed_by = self._detour.longest([(source, target)]) + self._detour.longest([(target, source)])
        return self._prober.connects(source, target, port, slowed_by)

    def close(self) -> None:
        """Takes everything away. May be called twice."""
        self._prober.close()
        self._detour.close()
        self.stop_dropping_responses()
        self._cuts.close()
