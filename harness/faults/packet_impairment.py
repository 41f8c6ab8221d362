"""Bad packets: some are lost, doubled, late, damaged or too many for the link, for any protocol.

| kind | what happens | what a program sees of it over TCP |
|---|---|---|
| `loss`, `burst-loss` | packets are lost, each by itself or several one after the other | delays: the kernel sends again |
| `duplicate`, `reorder` | packets arrive twice, or behind later ones | little, but for the time that it costs |
| `corrupt` | a byte is wrong; the checksum tells, so that the packet counts as lost | delays |
| `bandwidth` | so many bytes a second fit through | delays, and timeouts where much is said |
| `packets` | chaos in the simulator: several of these at once | |

In the simulator a link can also be one of datagrams. There messages of the node itself are lost, doubled and late.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from random import Random
from typing import Any

import msgspec

from splitbrain.harness.cluster import Edge, Fault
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
from splitbrain.harness.faults.partition import refusal
from splitbrain.harness.faults.targets import edges_touching, resolve_targets
from splitbrain.harness.net.interface import (
    PROBE_BURST_INTERVAL_SECONDS,
    AddressPair,
    LossyNetwork,
    Network,
    ProbeArrival,
)
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.sim.env.network import SimulatedLink
from splitbrain.harness.util.errors import HostError

RATES = {"loss": "lost", "double": "doubled", "late": "late"}  # those that a simulated link has
MORE = ("burst", "corrupt", "rate")  # and what else a fault may say
KINDS = ("loss", "burst-loss", "duplicate", "reorder", "corrupt", "bandwidth")
VOLLEY = 40  # probes over each link
VOLLEY_SECONDS = 0.6
PROBE_BYTES = 250  # with its headers
BUSY = 0.02  # the share of probes that may be lost to a busy machine
TRIAL = {"loss": 1.0}
TRIAL_PROBES = 10
TRIAL_SECONDS = 0.05  # every run waits this long; a probe that is not lost arrives within a millisecond
MESSAGE_BYTES = 300  # of a node, on the mean: in the simulator a link of little bandwidth takes so much longer for each


def edges(fault: Fault, leader: str, order: Sequence[str], _before: str) -> list[Edge]:
    """All that the nodes that are hit say and hear."""
    return edges_touching(resolve_targets(fault, leader, order) if fault.targets else order, order)


def _card(kind: str, draw: Random, number: int) -> SampledFault:
    whom = "leader" if number == 1 else draw.choice(("leader", "one", "all"))
    drawn: dict[str, dict[str, float]] = {
        "loss": {"loss": draw.uniform(0.05, 0.3)},
        "burst-loss": {"loss": draw.uniform(0.05, 0.2), "burst": draw.randint(3, 10)},
        "duplicate": {"double": draw.uniform(0.1, 0.5)},
        "reorder": {"late": draw.uniform(0.05, 0.3)},
        "corrupt": {"corrupt": draw.uniform(0.02, 0.1)},
        "bandwidth": {"rate": draw.choice((30_000, 60_000))},  # probes alone would need twice as much
    }
    rates = {rate: round(value, 3) for rate, value in drawn[kind].items()}
    return kind, (whom,), {**dict.fromkeys(RATES, 0.0), **rates}


def _begins(fault: Fault, _nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    words = {**RATES, "corrupt": "damaged"}
    found = [f"{word} ({fault.parameters[name]:.1%})" for name, word in words.items() if fault.parameters.get(name)]
    found += [f"slow ({fault.parameters['rate']:,} bytes per second)"] if fault.parameters.get("rate") else []
    return f"messages are {', '.join(found) or 'as they were'}"


def lossy(stage: FaultContext) -> LossyNetwork:
    """The network, where single packets can be touched."""
    network = stage.partitions.network
    assert isinstance(network, LossyNetwork)
    return network


def no_packets(stage: FaultContext) -> str:
    """Why single packets cannot be touched, found by losing all those of one link for a moment; "" if they can."""
    if no := refusal(stage):
        return no
    network = stage.partitions.network
    if not isinstance(network, LossyNetwork):
        return f"single packets cannot be changed here ({network.mechanism})"
    pair = next(iter(sorted(stage.partitions.probeable_pairs)), None)
    if pair is None:
        return "no probe passes between any two nodes"
    network.add_impairment([pair], TRIAL)
    try:
        came = network.send_probe_burst([pair], TRIAL_PROBES, TRIAL_SECONDS).get(pair)
    finally:
        network.remove_impairment([pair], TRIAL)
    return f"{len(came)} packets came over a link that loses all of them" if came else ""


def harm(network: Network, pairs: Sequence[AddressPair], damage: dict[str, float]) -> None:
    """Spoils links; where that is refused, nothing stays spoilt. Raises `HostError`."""
    try:
        network.add_impairment(pairs, damage)
    except HostError:
        with suppress(HostError):  # only the answer may have been late: nothing else would ever end it
            network.remove_impairment(pairs, damage)
        raise


def damage_of(fault: Fault) -> dict[str, float]:
    """What the fault does to packets, by the names that the network knows."""
    found = {name: float(fault.parameters.get(name, 0.0)) for name in (*RATES, *MORE)}
    found |= {name: fault.parameters.get(f"{name}_ms", 0) / 1000 for name in ("delay", "jitter")}
    return {name: value for name, value in found.items() if value}


class ProbeCounts(msgspec.Struct):
    """What volleys of probes have shown of the links, all together."""

    probes: int = 0
    lost: int = 0
    doubled: int = 0
    overtaken: int = 0
    slowest_ms: float = 0.0

    def add(self, came: Sequence[ProbeArrival]) -> None:
        numbers = [number for number, _ in came]
        self.probes += VOLLEY
        self.lost += VOLLEY - len(set(numbers))
        self.doubled += len(numbers) - len(set(numbers))
        self.overtaken += sum(later < earlier for earlier, later in pairwise(numbers))
        self.slowest_ms = max([self.slowest_ms, *(ms for _, ms in came)])


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """Volleys of probes show what the links do to packets, and at the end that they do nothing any more."""
    cuts, network, damage = stage.partitions, lossy(stage), damage_of(life.fault)
    pairs = cuts.edges_to_address_pairs(hit.edges)
    probed = [pair for pair in pairs if pair in cuts.probeable_pairs]

    silent: list[AddressPair] = []  # at the last look, though both ends exist

    def volley() -> ProbeCounts | None:
        """Without links that were cut meanwhile."""
        asked = cuts.filter_unpartitioned(probed)
        arrivals = network.send_probe_burst(asked, VOLLEY, VOLLEY_SECONDS)
        still, seen = cuts.filter_unpartitioned(asked), ProbeCounts()
        for pair, came in arrivals.items():
            if came and pair in still:
                seen.add(came)
        silent[:] = [pair for pair, came in arrivals.items() if not came and pair in still]
        return seen if seen.probes else None

    def bites() -> Evidence | None:
        seen = volley()
        return msgspec.to_builtins(seen) if seen and _shows(seen, damage) else None

    def clean() -> Evidence | None:
        seen = volley()
        return msgspec.to_builtins(seen) if seen and not silent and not _is_bad(seen) else None

    harm(network, pairs, damage)
    with life.heal_on_exit(lambda: network.remove_impairment(pairs, damage)):
        life.report_phase("installed", mechanism="packets take a detour, where this is done to them", damage=damage)
        life.await_effect_and_heal_request(bites)
    life.await_recovery(clean)


def _shows(seen: ProbeCounts, damage: Mapping[str, float]) -> bool:
    """Whether one of the things that were to happen did, at no less than a quarter of the rate that was asked for."""
    rate = damage.get("rate", 0.0)
    queue = VOLLEY * PROBE_BYTES / rate - VOLLEY * PROBE_BURST_INTERVAL_SECONDS if rate else 0.0
    counted = (
        (seen.lost, damage.get("loss", 0.0) + damage.get("corrupt", 0.0)),
        (seen.doubled, damage.get("double", 0.0)),
        (seen.overtaken, damage.get("late", 0.0)),
    )
    return any(share and count >= max(1, share * seen.probes / 4) for count, share in counted) or (
        queue > 0 and seen.slowest_ms >= queue * 1000 / 2
    )


def _is_bad(seen: ProbeCounts) -> bool:
    """Whether more happens to packets than on any busy machine."""
    return seen.lost > seen.probes * BUSY or seen.doubled > 0 or seen.overtaken > 0


def _change(link: SimulatedLink, fault: Fault, sign: int) -> None:
    """What a simulated link does from now on, or no longer: a damaged packet counts as lost there, too."""
    loss, double, late, corrupt = (sign * float(fault.parameters.get(name, 0.0)) for name in (*RATES, "corrupt"))
    delay, jitter = (sign * fault.parameters.get(name, 0) * MILLISECOND for name in ("delay_ms", "jitter_ms"))
    delay += sign * _slower(fault)
    link.adjust_impairments(loss=loss + corrupt, duplication=double, late=late, delay_ns=delay, jitter_ns=jitter)


def _slower(fault: Fault) -> int:
    """How much longer a message takes over a link of little bandwidth (ns)."""
    rate = fault.parameters.get("rate", 0.0)
    return round(MESSAGE_BYTES / rate * 1000 * MILLISECOND) if rate else 0


def _touched(link: SimulatedLink, fault: Fault) -> int:
    """The messages that the fault has acted on so far; what comes twice over a stream is taken once, as by a kernel."""
    return (
        link.impaired_path_count
        if fault.family == "delay" or fault.kind in {"bandwidth", "duplicate"}
        else link.disturbed_count
    )


def spoil(_scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    for link in done.links:
        done.saved_state[str(len(done.saved_state))] = _touched(link, done.fault)
        _change(link, done.fault, 1)


def mend(_scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    for link in done.links:
        _change(link, done.fault, -1)
    now = sum(_touched(link, done.fault) for link in done.links)
    return {"messages": now - sum(done.saved_state.values()) if damage_of(done.fault) else 0}


PACKETS = FaultType(
    name="packets",
    description="packets are lost, duplicated, reordered or damaged, or a link is too slow for them",
    real=RealImplementation(_live, no_packets),
    simulated=SimulatedImplementation(spoil, mend),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(2.0, 3.0), gap_seconds=(1.0, 2.0), first_delay_seconds=4.0, max_first_delay_share=0.35
        ),
        variants=KINDS,
        opening_variants=("loss",),
        leader_variant="loss",
        sample_variant=_card,
    ),
    sample_for_chaos=lambda draw, _ids: ("", ("all",), {rate: draw.choice((0.0, 0.05, 0.3)) for rate in RATES}),
    select_edges=edges,
    valid_kinds=(*KINDS, "packets"),
    parameters=tuple(NumberParameter(rate, 0, 1) for rate in RATES),
    to_real_fault=lambda fault: (fault, "") if damage_of(fault) else (None, "it does nothing"),
    format_label=lambda fault: fault.kind if fault.kind == "packets" else f"{fault.kind} of {', '.join(fault.targets)}",
    describe_start=_begins,
)
