"""The client side of a network that another process controls."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from splitbrain.harness.net.interface import Arrival, Pair
from splitbrain.harness.process.rpc_client import RpcClient, forwarded


def _forwarded_with_pairs(method: str) -> Any:
    """Pairs travel as the keys of a map: only there does msgspec read tuples as such."""
    return lambda its, pairs, *arguments: its.calls.ask(method, dict.fromkeys(pairs), *arguments)


class RemoteNetwork:
    """Forwards the methods of `LossyNetwork` and `HostNetwork` to the process that controls the network."""

    def __init__(self, calls: RpcClient) -> None:
        self.calls = calls
        self.mechanism = ""

    dropped, unmute, connects, place, remove = map(forwarded, ("dropped", "unmute", "connects", "place", "remove"))
    cut, heal, spoil, mend, mute, break_off, passing = map(
        _forwarded_with_pairs, ("cut", "heal", "spoil", "mend", "mute", "break_off", "passing")
    )

    def times(self, pairs: Collection[Pair], seconds: float) -> dict[Pair, float]:
        took: dict[Pair, float] = self.calls.ask("times", dict.fromkeys(pairs), seconds, seconds=seconds)
        return took

    def volley(self, pairs: Collection[Pair], count: int, seconds: float) -> dict[Pair, list[Arrival]]:
        came: dict[Pair, list[Arrival]] = self.calls.ask(
            "volley", dict.fromkeys(pairs), count, seconds, seconds=seconds
        )
        return came
