"""Delays: everything sent over links takes longer, by a fixed time and a jitter, in order and without loss, as over TCP on a bad connection.

They slow the links to and from the leader (`slow-leader`) or another node (`slow-one`), or all links (`slow-all`).
"""

from __future__ import annotations

import statistics

from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.packet_impairment import damage_of, edges, mend, spoil
from splitbrain.harness.faults.partition import refusal
from splitbrain.harness.net.interface import AddressPair
from splitbrain.harness.net.partitions import PROBE_TIMEOUT_SECONDS

DELAYS = ("slow-leader", "slow-one", "slow-all")
DELAY_MS, JITTER_MS = (60, 120), (0, 40)  # together less than an election timeout
DELAYING = "the network holds back what is said over these links"
PROBES_BEFORE = 3  # the quickest counts: this machine may be busy, but a link that is not slow is quick once


def _drawn(kind: str, delay: int, jitter: int) -> SampledFault:
    return kind, (kind.removeprefix("slow-"),), {"delay_ms": delay, "jitter_ms": jitter}


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """Probes take so much longer than before; at the end they are as quick again."""
    cuts = stage.partitions
    asked, jitter = float(life.fault.parameters["delay_ms"]), float(life.fault.parameters["jitter_ms"])
    pairs = cuts.edges_to_address_pairs(hit.edges)
    probed = [pair for pair in pairs if pair in cuts.probeable_pairs]
    patience = PROBE_TIMEOUT_SECONDS + (asked + jitter) / 1000
    before: dict[AddressPair, float] = {}

    def measure() -> dict[AddressPair, float]:
        return cuts.network.probe_latencies_ms(cuts.filter_unpartitioned(probed), patience)

    for _ in range(PROBES_BEFORE):
        _keep_quickest(before, measure())

    def slower() -> Evidence | None:
        during = measure()
        # A link that was slow before, for instance held by another fault, counts too: the heal shows that it was not slow by itself.
        if not during or min(during.values()) < asked:
            return None
        return {
            "probes": len(during),
            "median_ms_before": round(statistics.median(before.values()), 3) if before else None,
            "median_ms_during": round(statistics.median(during.values()), 3),
            "least_ms_during": min(during.values()),
        }

    damage = damage_of(life.fault)
    cuts.network.add_impairment(pairs, damage)
    with life.heal_on_exit(lambda: cuts.network.remove_impairment(pairs, damage)):
        life.report_phase("installed", mechanism=DELAYING, edges=len(hit.edges), delay_ms=asked, jitter_ms=jitter)
        life.await_effect_and_heal_request(slower)
    after: dict[AddressPair, float] = {}

    def still_slow() -> list[AddressPair]:
        return sorted(pair for pair in cuts.filter_unpartitioned(probed) if after.get(pair, asked) >= asked)

    def quick_again() -> Evidence | None:
        _keep_quickest(after, measure())
        return told() if after and not still_slow() else None

    def told() -> Evidence:
        return {"probes": len(after), "median_ms_after": round(statistics.median(after.values()), 3)}

    def but_for_ends_down() -> Evidence | None:
        left_out = still_slow()
        if all(pair in left_out for pair in after) or any(pair in after for pair in left_out):
            return None
        return {**told(), "left_out_with_an_end_down": left_out}

    life.await_recovery(quick_again, lambda: {"still_slow": still_slow()}, but_for_ends_down)


def _keep_quickest(known: dict[AddressPair, float], measured: dict[AddressPair, float]) -> None:
    for pair, ms in measured.items():
        known[pair] = min(ms, known.get(pair, ms))


DELAY = FaultType(
    name="delay",
    description="slows links, without loss or reordering",
    real=RealImplementation(_live, lambda stage: refusal(stage) or stage.partitions.check_delay_support()),
    simulated=SimulatedImplementation(spoil, mend),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.6, 3.0), gap_seconds=(1.2, 2.4), first_delay_seconds=7.0, max_first_delay_share=0.5
        ),
        variants=DELAYS,
        opening_variants=("slow-leader",),
        sample_variant=lambda kind, draw, _number: _drawn(kind, draw.randint(*DELAY_MS), draw.randint(*JITTER_MS)),
        leader_variant="slow-leader",
    ),
    sample_for_chaos=lambda draw, _ids: _drawn(
        draw.choice(DELAYS), draw.choice((5, 60, 200)), draw.choice((0, 40, 200))
    ),
    select_edges=edges,
    targets_nodes=False,
    valid_kinds=DELAYS,
    parameters=(NumberParameter("delay_ms", 0, 60_000), NumberParameter("jitter_ms", 0, 60_000)),
    format_label=lambda fault: f"{fault.kind} ({fault.parameters['delay_ms']} ms)",
    describe_start=lambda fault, _nodes, resolved: (
        f"messages over {len(resolved['edges'])} links take {fault.parameters['delay_ms']} ms longer"
    ),
)
