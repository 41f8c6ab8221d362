"""Delays all traffic on some links by a fixed time plus jitter, without loss or reordering, like TCP on a slow path.

- `slow-leader` delays the links to and from the leader.
- `slow-one` delays the links to and from one randomly chosen node.
- `slow-all` delays all links.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from random import Random

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.network.packets import (
    build_packet_impairment_settings,
    heal_simulated_impairment,
    inject_simulated_impairment,
)
from splitbrain.harness.faults.network.partition import (
    explain_why_network_faults_are_unsupported,
    select_initially_reachable_pairs,
)
from splitbrain.harness.faults.targets import select_links_of_target_nodes
from splitbrain.harness.net.network_fault_interface import AddressPair
from splitbrain.harness.net.partitions import PROBE_TIMEOUT_SECONDS, PartitionTracker

DELAY_KINDS = ("slow-leader", "slow-one", "slow-all")
# The (minimum, maximum) injected delay. Even with the largest jitter added, the delay must stay below the election
# timeout.
DELAY_RANGE_MS = (60, 120)
JITTER_RANGE_MS = (0, 40)
# The number of test packets that measure a link's normal latency. The fastest one counts, because a busy machine can
# slow down any single packet.
BASELINE_PROBE_COUNT = 3

LatenciesMs = dict[AddressPair, float]


class _DelayProber:
    """Measures the latency of some links before, during and after a delay fault."""

    def __init__(
        self, partitions: PartitionTracker, pairs: Sequence[AddressPair], delay_ms: float, jitter_ms: float
    ) -> None:
        self._partitions = partitions
        self._probed_pairs = select_initially_reachable_pairs(partitions, pairs)
        self._delay_ms = delay_ms
        self._timeout_seconds = PROBE_TIMEOUT_SECONDS + (delay_ms + jitter_ms) / 1000
        self._lowest_before_ms: LatenciesMs = {}
        self._lowest_after_ms: LatenciesMs = {}

    def measure_baseline(self) -> None:
        for _ in range(BASELINE_PROBE_COUNT):
            self._update_lowest_latencies(self._lowest_before_ms)

    def probe_links_delayed(self) -> Evidence | None:
        """Returns the measured latencies if every probed link is at least as slow as the injected delay, else None.

        A link that is always slow would pass this check too. A later check rules that out, by measuring the links again
        after the delay is removed.
        """
        latencies_ms = self._measure_latencies()
        if not latencies_ms or min(latencies_ms.values()) < self._delay_ms:
            return None
        return {
            "probes": len(latencies_ms),
            "median_ms_before": _median_latency_ms(self._lowest_before_ms),
            "median_ms_during": _median_latency_ms(latencies_ms),
            "least_ms_during": min(latencies_ms.values()),
        }

    def probe_links_fast_again(self) -> Evidence | None:
        self._update_lowest_latencies(self._lowest_after_ms)
        if not self._lowest_after_ms or self._list_unconfirmed_pairs():
            return None
        return self._build_recovery_evidence()

    def describe_slow_links(self) -> Evidence:
        return {"still_slow": self._list_unconfirmed_pairs()}

    def accept_if_only_down_endpoints_remain(self) -> Evidence | None:
        """Confirms that the links are fast again after a delay fault. Ignores links to nodes that are down.

        Returns the measurements, or None if a link between running nodes is still slow.
        """
        unconfirmed = self._list_unconfirmed_pairs()
        if not self._lowest_after_ms or any(pair in self._lowest_after_ms for pair in unconfirmed):
            return None
        return {**self._build_recovery_evidence(), "left_out_with_an_end_down": unconfirmed}

    def _list_unconfirmed_pairs(self) -> list[AddressPair]:
        """Returns the links that may still be slow after a delay fault has ended.

        A link counts as fast again once a test packet has crossed it in less than the injected delay. Links that
        another fault has partitioned are left out.
        """
        pairs = self._partitions.filter_unpartitioned(self._probed_pairs)
        return sorted(pair for pair in pairs if self._lowest_after_ms.get(pair, self._delay_ms) >= self._delay_ms)

    def _build_recovery_evidence(self) -> Evidence:
        return {"probes": len(self._lowest_after_ms), "median_ms_after": _median_latency_ms(self._lowest_after_ms)}

    def _measure_latencies(self) -> LatenciesMs:
        pairs = self._partitions.filter_unpartitioned(self._probed_pairs)
        return self._partitions.network.probe_latencies_ms(pairs, self._timeout_seconds)

    def _update_lowest_latencies(self, lowest_ms: LatenciesMs) -> None:
        for pair, latency_ms in self._measure_latencies().items():
            lowest_ms[pair] = min(latency_ms, lowest_ms.get(pair, latency_ms))


def _median_latency_ms(latencies_ms: LatenciesMs) -> float | None:
    if not latencies_ms:
        return None
    return round(statistics.median(latencies_ms.values()), 3)


def _run_real_delay(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Delays the links until the fault ends, and confirms the delay by measuring the latency of test packets."""
    fault, network = lifecycle.fault, ctx.partitions.network
    delay_ms, jitter_ms = float(fault.parameters["delay_ms"]), float(fault.parameters["jitter_ms"])
    pairs = ctx.partitions.edges_to_address_pairs(targets.edges)
    prober = _DelayProber(ctx.partitions, pairs, delay_ms, jitter_ms)
    prober.measure_baseline()
    impairment = build_packet_impairment_settings(fault)
    network.add_impairment(pairs, impairment)
    with lifecycle.heal_on_exit(lambda: network.remove_impairment(pairs, impairment)):
        lifecycle.report_phase(
            FaultPhase.INSTALLED,
            mechanism="the network delays the traffic on these links",
            edges=len(targets.edges),
            delay_ms=delay_ms,
            jitter_ms=jitter_ms,
        )
        lifecycle.await_effect_and_heal_request(prober.probe_links_delayed)
    lifecycle.await_recovery(
        prober.probe_links_fast_again, prober.describe_slow_links, prober.accept_if_only_down_endpoints_remain
    )


def _delay_unsupported_reason(ctx: FaultContext) -> str | None:
    return explain_why_network_faults_are_unsupported(ctx) or ctx.partitions.check_delay_support()


def _build_sampled_delay(kind: str, delay_ms: int, jitter_ms: int) -> SampledFault:
    return SampledFault(kind, (kind.removeprefix("slow-"),), {"delay_ms": delay_ms, "jitter_ms": jitter_ms})


def _sample_delay_variant(kind: str, rng: Random, _number: int) -> SampledFault:
    return _build_sampled_delay(kind, rng.randint(*DELAY_RANGE_MS), rng.randint(*JITTER_RANGE_MS))


def _sample_delay_for_chaos(rng: Random, _node_ids: tuple[str, ...]) -> SampledFault:
    return _build_sampled_delay(rng.choice(DELAY_KINDS), rng.choice((5, 60, 200)), rng.choice((0, 40, 200)))


DELAY = FaultType(
    name="delay",
    description="slows links, without loss or reordering",
    real=RealImplementation(_run_real_delay, unsupported_reason=_delay_unsupported_reason),
    simulated=SimulatedImplementation(inject_simulated_impairment, heal_simulated_impairment),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.6, 3.0), gap_seconds=(1.2, 2.4), first_delay_seconds=7.0, max_first_delay_share=0.5
        ),
        variants=DELAY_KINDS,
        opening_variants=("slow-leader",),
        sample_variant=_sample_delay_variant,
        leader_variant="slow-leader",
    ),
    sample_for_chaos=_sample_delay_for_chaos,
    select_edges=select_links_of_target_nodes,
    targets_nodes=False,
    valid_kinds=DELAY_KINDS,
    parameters=(NumberParameter("delay_ms", 0, 60_000), NumberParameter("jitter_ms", 0, 60_000)),
    format_label=lambda fault: f"{fault.kind} ({fault.parameters['delay_ms']} ms)",
    describe_start=lambda fault, _nodes, resolved: (
        f"messages over {len(resolved['edges'])} links take {fault.parameters['delay_ms']} ms longer"
    ),
)
