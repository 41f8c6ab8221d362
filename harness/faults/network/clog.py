"""Stalls the links of some nodes (the fault `clog`): holds back all their messages, and then delivers them at once.

FoundationDB's simulator has the same fault. The outdated messages expose nodes that trust stale votes and leases.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    format_fault_type_and_targets,
    pick_random_fault_target,
)
from splitbrain.harness.faults.network.packets import add_impairment_or_roll_back
from splitbrain.harness.faults.network.partition import (
    EXTERNAL_PARTITION_METHODS,
    explain_why_partitions_are_unsupported,
    heal_simulated_partition,
    inject_simulated_partition,
    select_initially_reachable_pairs,
)
from splitbrain.harness.faults.targets import select_links_of_target_nodes
from splitbrain.harness.net.network_fault_interface import AddressPair, LossyNetwork, Network
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.text import join_with_and

HOLD_ALL_PACKETS = {"held": 1.0}


def _try_to_hold_packets(network: Network, pairs: Sequence[AddressPair]) -> bool:
    """Holds back the packets between these pairs of addresses. Returns False if this network cannot do that."""
    if not isinstance(network, LossyNetwork):
        return False
    try:
        add_impairment_or_roll_back(network, pairs, HOLD_ALL_PACKETS)
    except HostError:
        return False
    return True


def _run_real_clog(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Holds back the traffic on the links until the fault ends, and confirms that no test packet gets through."""
    partitions = ctx.partitions
    network, pairs = partitions.network, partitions.edges_to_address_pairs(targets.edges)
    probed_pairs = select_initially_reachable_pairs(partitions, pairs)
    holds_packets = _try_to_hold_packets(network, pairs)
    if holds_packets:
        partitions.meter.begin_cut(pairs)
        mechanism = "packets are held back until the fault is healed"
        unclog = partial(network.remove_impairment, pairs, HOLD_ALL_PACKETS)
    else:
        # The TCP proxy cannot hold back packets. But it buffers data during a partition, which has the same effect.
        partitions.install_partition(pairs)
        mechanism = network.mechanism
        unclog = partial(partitions.heal_partition, pairs)

    def probe_links_clogged() -> Evidence | None:
        # Test only links that are not partitioned. On a partitioned link, a missing test packet would not prove that
        # packets are being held back.
        testable_pairs = partitions.filter_unpartitioned(probed_pairs) if holds_packets else probed_pairs
        reachable = network.probe_reachability(testable_pairs)
        if not reachable or any(reachable.values()):
            return None
        return {"probes_held": len(reachable)}

    def probe_links_open() -> Evidence | None:
        reachable = network.probe_reachability(partitions.filter_unpartitioned(probed_pairs))
        if not reachable or not all(reachable.values()):
            return None
        return {"probes_passed": len(reachable)}

    with lifecycle.heal_on_exit(unclog):
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=mechanism, pairs=len(pairs))
        lifecycle.await_effect_and_heal_request(probe_links_clogged)
    lifecycle.await_recovery(probe_links_open)
    if holds_packets:
        partitions.meter.end_cut(pairs)


CLOG = FaultType(
    name="clog",
    description="messages are held back, then delivered all at once",
    conditions=("partition",),
    stops_messages=True,
    real=RealImplementation(
        _run_real_clog,
        unsupported_reason=explain_why_partitions_are_unsupported,
        external_methods=EXTERNAL_PARTITION_METHODS,
    ),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.8, 2.0), gap_seconds=(1.2, 2.4), first_delay_seconds=6.0, max_first_delay_share=0.4
        ),
        variants=("leader", "one", "minority"),
        sample_variant=lambda target, _rng, _number: SampledFault(None, (target,), {"hold": True}),
    ),
    simulated=SimulatedImplementation(inject_simulated_partition, heal_simulated_partition),
    sample_for_chaos=lambda rng, _node_ids: SampledFault(None, pick_random_fault_target(rng), {"hold": True}),
    select_edges=select_links_of_target_nodes,
    format_label=format_fault_type_and_targets,
    describe_start=lambda _fault, nodes, _resolved: f"messages to and from {format_nodes(nodes)} are held back",
    describe_end=lambda _fault, nodes, _resolved: f"the held messages to and from {join_with_and(nodes)} arrive",
)
