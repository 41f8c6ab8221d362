"""Impairs single packets of any protocol: loses, duplicates, reorders or corrupts them, or limits the bandwidth.

| kind | what happens | effect on a TCP connection |
|---|---|---|
| `loss`, `burst-loss` | packets are lost, singly or in bursts | delays, because the kernel retransmits |
| `duplicate`, `reorder` | packets arrive twice, or out of order | at most delays, because TCP repairs both |
| `corrupt` | a byte changes, so the checksum fails and the packet is dropped | delays |
| `bandwidth` | a link carries a limited number of bytes per second | delays, and timeouts under heavy traffic |
| `packets` | a mix of loss, duplication and reordering, from the simulator's `--faults chaos` | delays |

The simulator can also model links that behave like UDP. There, the nodes themselves see lost, duplicated and reordered
messages.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from random import Random
from typing import Any

import msgspec

from splitbrain.harness.cluster import Fault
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
from splitbrain.harness.faults.network.partition import (
    explain_why_network_faults_are_unsupported,
    select_initially_reachable_pairs,
)
from splitbrain.harness.faults.targets import select_links_of_target_nodes
from splitbrain.harness.net.network_fault_interface import (
    PROBE_BURST_INTERVAL_SECONDS,
    AddressPair,
    Impairment,
    LossyNetwork,
    Network,
    ProbeArrival,
)
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.simenv.network import SimulatedLink
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.units import MILLISECOND

# Maps each parameter that is a per-packet probability to the word that reports use for the affected packets.
PROBABILITY_PARAMETERS = {"loss": "lost", "double": "doubled", "late": "late"}
OPTIONAL_PARAMETERS = ("burst", "corrupt", "rate")
IMPAIRMENT_KINDS = ("loss", "burst-loss", "duplicate", "reorder", "corrupt", "bandwidth")

PROBES_PER_BURST = 40
BURST_TIMEOUT_SECONDS = 0.6
# The size of one test packet, including its headers.
PROBE_BYTES = 250
# A link counts as healthy if it loses at most this fraction of the test packets. A busy machine can lose a few even
# without a fault.
TOLERATED_LOSS_SHARE = 0.02

TOTAL_LOSS = {"loss": 1.0}
SUPPORT_CHECK_PROBE_COUNT = 10
# The timeout for the test packets that check whether packet loss can be injected on this machine. It can be short,
# because a packet that is not dropped arrives within a millisecond.
SUPPORT_CHECK_TIMEOUT_SECONDS = 0.05

# The assumed size of an average message. The simulator models a bandwidth limit by delaying every message by the time
# needed to transmit this many bytes.
MEAN_MESSAGE_BYTES = 300


def require_network_supporting_packet_faults(ctx: FaultContext) -> LossyNetwork:
    """Returns the cluster's network, and asserts that it supports packet-level faults such as loss."""
    network = ctx.partitions.network
    assert isinstance(network, LossyNetwork)
    return network


def _impairment_unsupported_reason(ctx: FaultContext) -> str | None:
    """Tests packet loss on one link. Returns why packets cannot be dropped here, or None if they can."""
    if reason := explain_why_network_faults_are_unsupported(ctx):
        return reason
    network = ctx.partitions.network
    if not isinstance(network, LossyNetwork):
        return f"single packets cannot be changed here ({network.mechanism})"
    pair = min(ctx.partitions.probeable_pairs, default=None)
    if pair is None:
        return "no probe passes between any two nodes"
    network.add_impairment([pair], TOTAL_LOSS)
    try:
        arrivals = network.send_probe_burst([pair], SUPPORT_CHECK_PROBE_COUNT, SUPPORT_CHECK_TIMEOUT_SECONDS).get(pair)
    finally:
        network.remove_impairment([pair], TOTAL_LOSS)
    if arrivals:
        return f"{len(arrivals)} packets crossed a link that should have dropped all of them"
    return None


def add_impairment_or_roll_back(network: Network, pairs: Sequence[AddressPair], impairment: Impairment) -> None:
    """Impairs the links. If that fails, removes the impairment again and raises `HostError`."""
    try:
        network.add_impairment(pairs, impairment)
    except HostError:
        # The network may have applied the impairment although the call failed, for example with a timeout. So remove
        # the impairment to be safe.
        with suppress(HostError):
            network.remove_impairment(pairs, impairment)
        raise


def build_packet_impairment_settings(fault: Fault) -> Impairment:
    """Returns a fault's settings for the network daemon, such as the delay in seconds. Zero values are left out."""
    parameters = fault.parameters
    impairment = {name: float(parameters.get(name, 0.0)) for name in (*PROBABILITY_PARAMETERS, *OPTIONAL_PARAMETERS)}
    impairment |= {name: parameters.get(f"{name}_ms", 0) / 1000 for name in ("delay", "jitter")}
    return {name: value for name, value in impairment.items() if value}


class ProbeCounts(msgspec.Struct):
    """The results of sending bursts of test packets, combined over several links."""

    probes: int = 0
    lost: int = 0
    doubled: int = 0
    overtaken: int = 0
    slowest_ms: float = 0.0

    def add_burst(self, arrivals: Sequence[ProbeArrival]) -> None:
        numbers = [number for number, _ in arrivals]
        self.probes += PROBES_PER_BURST
        self.lost += PROBES_PER_BURST - len(set(numbers))
        self.doubled += len(numbers) - len(set(numbers))
        self.overtaken += sum(later < earlier for earlier, later in pairwise(numbers))
        self.slowest_ms = max([self.slowest_ms, *(latency_ms for _, latency_ms in arrivals)])

    def confirms_impairment(self, impairment: Impairment) -> bool:
        """Returns whether the probes show at least one of the requested effects, such as loss or duplication.

        Losses, duplicates and reorderings must occur at a quarter of the requested rate or more. A bandwidth limit must
        cause at least half of the expected queueing delay.
        """
        observed_and_requested = (
            (self.lost, impairment.get("loss", 0.0) + impairment.get("corrupt", 0.0)),
            (self.doubled, impairment.get("double", 0.0)),
            (self.overtaken, impairment.get("late", 0.0)),
        )
        if any(share and count >= max(1, share * self.probes / 4) for count, share in observed_and_requested):
            return True
        bytes_per_second = impairment.get("rate")
        if not bytes_per_second:
            return False
        transfer_seconds = PROBES_PER_BURST * PROBE_BYTES / bytes_per_second
        queueing_seconds = transfer_seconds - PROBES_PER_BURST * PROBE_BURST_INTERVAL_SECONDS
        return queueing_seconds > 0 and self.slowest_ms >= queueing_seconds * 1000 / 2

    def is_within_noise(self) -> bool:
        """Returns whether the links look healthy: few probes were lost, and none was duplicated or reordered."""
        return self.lost <= self.probes * TOLERATED_LOSS_SHARE and not self.doubled and not self.overtaken


def _send_probe_bursts(ctx: FaultContext, pairs: Sequence[AddressPair]) -> tuple[ProbeCounts, list[AddressPair]]:
    """Sends bursts of probes between the address pairs that no partition blocks.

    Returns the combined counts, and the pairs on which every probe was lost.
    """
    unblocked = ctx.partitions.filter_unpartitioned(pairs)
    arrivals_by_pair = require_network_supporting_packet_faults(ctx).send_probe_burst(
        unblocked, PROBES_PER_BURST, BURST_TIMEOUT_SECONDS
    )
    # Another fault may have partitioned some links while the test packets were under way. Ignore those links, because
    # the partition would explain their lost packets.
    still_unblocked = ctx.partitions.filter_unpartitioned(unblocked)
    counts, dead_pairs = ProbeCounts(), []
    for pair, arrivals in arrivals_by_pair.items():
        if pair not in still_unblocked:
            continue
        if arrivals:
            counts.add_burst(arrivals)
        else:
            dead_pairs.append(pair)
    return counts, dead_pairs


def _run_real_impairment(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Impairs the links until the fault is healed. Bursts of probes confirm both the impairment and its removal."""
    network, impairment = (
        require_network_supporting_packet_faults(ctx),
        build_packet_impairment_settings(lifecycle.fault),
    )
    pairs = ctx.partitions.edges_to_address_pairs(targets.edges)
    probed_pairs = select_initially_reachable_pairs(ctx.partitions, pairs)

    def probe_links_impaired() -> Evidence | None:
        counts, _ = _send_probe_bursts(ctx, probed_pairs)
        if not counts.probes or not counts.confirms_impairment(impairment):
            return None
        return msgspec.structs.asdict(counts)

    def probe_links_healthy() -> Evidence | None:
        counts, dead_pairs = _send_probe_bursts(ctx, probed_pairs)
        if not counts.probes or dead_pairs or not counts.is_within_noise():
            return None
        return msgspec.structs.asdict(counts)

    add_impairment_or_roll_back(network, pairs, impairment)
    with lifecycle.heal_on_exit(lambda: network.remove_impairment(pairs, impairment)):
        mechanism = "packets are routed through a process that impairs them"
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=mechanism, damage=impairment)
        lifecycle.await_effect_and_heal_request(probe_links_impaired)
    lifecycle.await_recovery(probe_links_healthy)


def _adjust_link_impairment(link: SimulatedLink, fault: Fault, sign: int) -> None:
    """Adds the fault's loss and delay to a simulated link if `sign` is 1, or removes them if it is -1.

    Duplication and reordering are handled in the same way. Corrupt packets count as lost.
    """
    parameters = fault.parameters
    link.adjust_impairments(
        loss=sign * (float(parameters.get("loss", 0.0)) + float(parameters.get("corrupt", 0.0))),
        duplication=sign * float(parameters.get("double", 0.0)),
        late=sign * float(parameters.get("late", 0.0)),
        delay_ns=sign * (parameters.get("delay_ms", 0) * MILLISECOND + _bandwidth_delay_ns(fault)),
        jitter_ns=sign * parameters.get("jitter_ms", 0) * MILLISECOND,
    )


def _bandwidth_delay_ns(fault: Fault) -> int:
    """Returns how much longer an average message takes under the fault's bandwidth limit."""
    bytes_per_second: float | None = fault.parameters.get("rate")
    if not bytes_per_second:
        return 0
    return round(MEAN_MESSAGE_BYTES / bytes_per_second * 1000 * MILLISECOND)


def _count_affected_messages(active_fault: SimulatedFault) -> int:
    """Returns how many messages on the fault's links have been affected by this kind of impairment so far."""
    # A delay or a bandwidth limit affects every message, so count all messages sent while the link was impaired. Do the
    # same for a fault that duplicates packets. Counting the duplicates would not work, because a simulated TCP link
    # discards them.
    if active_fault.fault.family == "delay" or active_fault.fault.kind in {"bandwidth", "duplicate"}:
        return sum(link.impaired_path_count for link in active_fault.links)
    return sum(link.disturbed_count for link in active_fault.links)


def inject_simulated_impairment(_ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> None:
    active_fault.saved_state["affected_before"] = _count_affected_messages(active_fault)
    for link in active_fault.links:
        _adjust_link_impairment(link, active_fault.fault, 1)


def heal_simulated_impairment(_ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> Evidence:
    for link in active_fault.links:
        _adjust_link_impairment(link, active_fault.fault, -1)
    if not build_packet_impairment_settings(active_fault.fault):
        return {"messages": 0}
    return {"messages": _count_affected_messages(active_fault) - active_fault.saved_state["affected_before"]}


def _sample_impairment_variant(kind: str, rng: Random, number: int) -> SampledFault:
    target = "leader" if number == 1 else rng.choice(("leader", "one", "all"))
    # Random values are drawn for every entry of this table, although only the entry for `kind` is used. Drawing fewer
    # would change the faults that existing seeds generate.
    parameters_by_kind: dict[str, dict[str, float]] = {
        "loss": {"loss": rng.uniform(0.05, 0.3)},
        "burst-loss": {"loss": rng.uniform(0.05, 0.2), "burst": rng.randint(3, 10)},
        "duplicate": {"double": rng.uniform(0.1, 0.5)},
        "reorder": {"late": rng.uniform(0.05, 0.3)},
        "corrupt": {"corrupt": rng.uniform(0.02, 0.1)},
        # The limit is 30 or 60 kB/s. The test packets that confirm the fault are sent at about 120 kB/s, so either
        # limit delays them measurably.
        "bandwidth": {"rate": rng.choice((30_000, 60_000))},
    }
    parameters = {name: round(value, 3) for name, value in parameters_by_kind[kind].items()}
    return SampledFault(kind, (target,), {**dict.fromkeys(PROBABILITY_PARAMETERS, 0.0), **parameters})


def _sample_impairment_for_chaos(rng: Random, _node_ids: tuple[str, ...]) -> SampledFault:
    return SampledFault(None, ("all",), {name: rng.choice((0.0, 0.05, 0.3)) for name in PROBABILITY_PARAMETERS})


def _translate_impairment_for_real_nodes(fault: Fault) -> tuple[Fault | None, str | None]:
    if not build_packet_impairment_settings(fault):
        return None, "it does nothing"
    return fault, None


def _format_impairment_label(fault: Fault) -> str:
    if fault.kind == "packets":
        return fault.kind
    return f"{fault.kind} of {', '.join(fault.targets)}"


def _describe_impairment(fault: Fault, _nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    parameters = fault.parameters
    adjectives = {**PROBABILITY_PARAMETERS, "corrupt": "damaged"}
    effects = [
        f"{adjective} ({parameters[name]:.1%})" for name, adjective in adjectives.items() if parameters.get(name)
    ]
    if parameters.get("rate"):
        effects.append(f"slow ({parameters['rate']:,} bytes per second)")
    return f"messages are {', '.join(effects) or 'unaffected'}"


PACKETS = FaultType(
    name="packets",
    description="packets are lost, duplicated, reordered or damaged, or a link is too slow for them",
    conditions=("delay",),
    real=RealImplementation(_run_real_impairment, unsupported_reason=_impairment_unsupported_reason),
    simulated=SimulatedImplementation(inject_simulated_impairment, heal_simulated_impairment),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(2.0, 3.0), gap_seconds=(1.0, 2.0), first_delay_seconds=4.0, max_first_delay_share=0.35
        ),
        variants=IMPAIRMENT_KINDS,
        opening_variants=("loss",),
        leader_variant="loss",
        sample_variant=_sample_impairment_variant,
    ),
    sample_for_chaos=_sample_impairment_for_chaos,
    select_edges=select_links_of_target_nodes,
    valid_kinds=(*IMPAIRMENT_KINDS, "packets"),
    parameters=tuple(NumberParameter(name, 0, 1) for name in PROBABILITY_PARAMETERS),
    to_real_fault=_translate_impairment_for_real_nodes,
    format_label=_format_impairment_label,
    describe_start=_describe_impairment,
)
