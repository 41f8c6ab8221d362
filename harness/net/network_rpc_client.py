"""Controls the test network by RPC, when a daemon or a sidecar container owns that network."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, cast

from splitbrain.harness.net.network_fault_interface import AddressPair, Impairment, ProbeArrival
from splitbrain.harness.net.request_faults import RequestFaultSettings
from splitbrain.harness.process.rpc_client import RpcClient


class RemoteNetwork:
    """Injects network faults by RPC: forwards each method call to the daemon or container that owns the network."""

    def __init__(self, rpc: RpcClient) -> None:
        self.rpc = rpc
        self.mechanism = ""

    def _call_with_pairs(
        self, method: str, pairs: Collection[AddressPair], *arguments: Any, extra_seconds: float = 0.0
    ) -> Any:
        # The receiver needs each pair as a tuple, but msgspec decodes a tuple as a list unless it is a dict key. So the
        # pairs are sent as the keys of a dict.
        return self.rpc.call_method(method, dict.fromkeys(pairs), *arguments, extra_seconds=extra_seconds)

    def install_partition(self, pairs: Collection[AddressPair]) -> None:
        self._call_with_pairs("install_partition", pairs)

    def heal_partition(self, pairs: Collection[AddressPair]) -> None:
        self._call_with_pairs("heal_partition", pairs)

    def dropped_packet_counts(self) -> dict[AddressPair, int]:
        return cast("dict[AddressPair, int]", self.rpc.call_method("dropped_packet_counts"))

    def start_counting(self, pairs: Collection[AddressPair]) -> None:
        self._call_with_pairs("start_counting", pairs)

    def count_store_packets(self) -> dict[AddressPair, int]:
        return cast("dict[AddressPair, int]", self.rpc.call_method("count_store_packets"))

    def add_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        self._call_with_pairs("add_impairment", pairs, impairment)

    def remove_impairment(self, pairs: Collection[AddressPair], impairment: Impairment) -> None:
        self._call_with_pairs("remove_impairment", pairs, impairment)

    def drop_responses(self, pairs: Collection[AddressPair], allowed_packets: int) -> None:
        self._call_with_pairs("drop_responses", pairs, allowed_packets)

    def stop_dropping_responses(self) -> dict[AddressPair, int]:
        return cast("dict[AddressPair, int]", self.rpc.call_method("stop_dropping_responses"))

    def reset_connections(self, pairs: Collection[AddressPair]) -> int:
        return cast("int", self._call_with_pairs("reset_connections", pairs))

    def start_request_fault(
        self, pairs: Collection[AddressPair], fault_id: str, settings: RequestFaultSettings
    ) -> None:
        self._call_with_pairs("start_request_fault", pairs, fault_id, settings)

    def count_faulty_requests(self, fault_id: str) -> dict[str, int]:
        return cast("dict[str, int]", self.rpc.call_method("count_faulty_requests", fault_id))

    def stop_request_fault(self, fault_id: str) -> dict[str, int] | None:
        return cast("dict[str, int] | None", self.rpc.call_method("stop_request_fault", fault_id))

    def probe_reachability(self, pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        return cast("dict[AddressPair, bool]", self._call_with_pairs("probe_reachability", pairs))

    def probe_latencies_ms(self, pairs: Collection[AddressPair], timeout_seconds: float) -> dict[AddressPair, float]:
        latencies = self._call_with_pairs("probe_latencies_ms", pairs, timeout_seconds, extra_seconds=timeout_seconds)
        return cast("dict[AddressPair, float]", latencies)

    def send_probe_burst(
        self, pairs: Collection[AddressPair], count: int, timeout_seconds: float
    ) -> dict[AddressPair, list[ProbeArrival]]:
        burst = self._call_with_pairs("send_probe_burst", pairs, count, timeout_seconds, extra_seconds=timeout_seconds)
        return cast("dict[AddressPair, list[ProbeArrival]]", burst)

    def can_connect(self, source: str, target: str, port: int) -> bool | None:
        return cast("bool | None", self.rpc.call_method("can_connect", source, target, port))

    def register_address(self, address: str, pid: int) -> None:
        self.rpc.call_method("register_address", address, pid)

    def unregister_address(self, address: str) -> None:
        self.rpc.call_method("unregister_address", address)
