"""The client side of a network that another process controls."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from splitbrain.harness.net.interface import AddressPair, ProbeArrival
from splitbrain.harness.process.rpc_client import RpcClient, forwarded


def _forwarded_with_pairs(method: str) -> Any:
    """Pairs travel as the keys of a map: only there does msgspec read tuples as such."""
    return lambda its, pairs, *arguments: its.calls.ask(method, dict.fromkeys(pairs), *arguments)


class RemoteNetwork:
    """Forwards the methods of `LossyNetwork` and `HostNetwork` to the process that controls the network."""

    def __init__(self, calls: RpcClient) -> None:
        self.rpc = calls
        self.mechanism = ""

    dropped_packet_counts, stop_dropping_responses, can_connect, register_address, unregister_address = map(
        forwarded, ("dropped", "unmute", "connects", "place", "remove")
    )
    (
        install_partition,
        heal_partition,
        add_impairment,
        remove_impairment,
        drop_responses,
        reset_connections,
        probe_reachability,
    ) = map(_forwarded_with_pairs, ("cut", "heal", "spoil", "mend", "mute", "break_off", "passing"))

    def probe_latencies_ms(self, pairs: Collection[AddressPair], seconds: float) -> dict[AddressPair, float]:
        took: dict[AddressPair, float] = self.rpc.call_method("times", dict.fromkeys(pairs), seconds, seconds=seconds)
        return took

    def send_probe_burst(
        self, pairs: Collection[AddressPair], count: int, seconds: float
    ) -> dict[AddressPair, list[ProbeArrival]]:
        came: dict[AddressPair, list[ProbeArrival]] = self.rpc.call_method(
            "volley", dict.fromkeys(pairs), count, seconds, seconds=seconds
        )
        return came
