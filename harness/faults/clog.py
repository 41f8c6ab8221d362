"""Clogs: all that nodes say and hear is held back, and then arrives at once: messages of the past, which find stale promises best."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
    format_kind_and_targets,
    sample_targets,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.packet_impairment import edges, harm
from splitbrain.harness.faults.partition import cut, heal, refusal
from splitbrain.harness.net.interface import LossyNetwork
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.text import join_with_and

HELD = {"held": 1.0}


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """No probe arrives until the end. Where no packets can be held, the links are cut; relays hold what a cut keeps from passing."""
    cuts = stage.partitions
    network, pairs = cuts.network, cuts.edges_to_address_pairs(hit.edges)
    probed = [pair for pair in pairs if pair in cuts.probeable_pairs]
    mechanism, end, is_cut = network.mechanism, partial(cuts.heal_partition, pairs), True
    if isinstance(network, LossyNetwork):
        with suppress(HostError):
            harm(network, pairs, HELD)
            mechanism, end, is_cut = (
                "packets wait until the end",
                partial(network.remove_impairment, pairs, HELD),
                False,
            )
    if is_cut:
        cuts.install_partition(pairs)

    def silent() -> Evidence | None:
        passing = network.probe_reachability(probed if is_cut else cuts.filter_unpartitioned(probed))
        return {"probes_held": len(passing)} if passing and not any(passing.values()) else None

    def passes() -> Evidence | None:
        passing = network.probe_reachability(cuts.filter_unpartitioned(probed))
        return {"probes_passed": len(passing)} if passing and all(passing.values()) else None

    with life.heal_on_exit(end):
        life.report_phase("installed", mechanism=mechanism, pairs=len(pairs))
        life.await_effect_and_heal_request(silent)
    life.await_recovery(passes)


CLOG = FaultType(
    name="clog",
    description="messages are held back, then delivered all at once",
    real=RealImplementation(
        _live,
        lambda stage: refusal(stage) or stage.partitions.check_partition_support(),
        external_methods=frozenset({"cut", "heal", "hears"}),
    ),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.8, 2.0), gap_seconds=(1.2, 2.4), first_delay_seconds=6.0, max_first_delay_share=0.4
        ),
        variants=("leader", "one", "minority"),
        sample_variant=lambda whom, _draw, _number: ("", (whom,), {"hold": True}),
    ),
    simulated=SimulatedImplementation(cut, heal),
    sample_for_chaos=lambda draw, _ids: ("", sample_targets(draw), {"hold": True}),
    select_edges=edges,
    format_label=format_kind_and_targets,
    describe_start=lambda _fault, nodes, _resolved: (
        f"what {format_nodes(nodes)} and the others send each other is held"
    ),
    describe_end=lambda _fault, nodes, _resolved: f"what {join_with_and(nodes)} and the others sent arrives",
)
