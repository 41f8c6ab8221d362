"""Stalled disks: each sync takes longer.

A pause is no stand-in: a leader whose disk stalls goes on sending heartbeats, a stopped one does not.
"""

from __future__ import annotations

from random import Random
from typing import Any

from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.disk.interface import Manner
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import milliseconds, who
from splitbrain.harness.faults.family import Deck, Drawn, Family, OnNodes, OnSimulatedNodes, Range, Tempo, somebody
from splitbrain.harness.faults.lifecycle import NO_SYNC, Evidence, FaultLife
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext


def _at_random(draw: Random, _ids: tuple[str, ...]) -> Drawn:
    slow = draw.choice((20, 200, 2_000)) * MILLISECOND
    return "", somebody(draw), {"slow_ns": slow}


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """Syncs that were answered late show the fault, and that none waits any more its end."""
    disks, manner = stage.disks, Manner(seconds=life.fault.parameters["slow_ns"] / NANOSECONDS)
    before: dict[str, int] = {}  # node -> syncs that were slow

    def let_go() -> None:
        for node in before:
            disks.end(node, manner)

    def slow() -> Evidence | None:
        late = {node: disks.syncs(node).slowed - count for node, count in before.items()}
        return {"slow_syncs": late} if all(late.values()) else None

    with life.undone_by(let_go):
        for node in hit.nodes:
            before[node] = disks.syncs(node).slowed
            disks.begin(node, manner)
        life.tell("installed", mechanism=f"syncs are answered {milliseconds(life.fault.parameters['slow_ns'])} late")
        life.until_ended(slow, reason=NO_SYNC)

    def none_waits() -> Evidence | None:
        return None if any(disks.syncs(node).waiting for node in before) else {"waiting": 0}

    life.until_healed(none_waits, lambda: {"waiting": {node: disks.syncs(node).waiting for node in before}})


def _stall(scene: SimulatedFaultContext, done: Installed) -> None:
    for node in done.nodes:
        done.before[node] = scene.hosts[node].disk.syncs
        scene.hosts[node].disk.slow += done.fault.parameters["slow_ns"]


def _unstall(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    for node in done.nodes:
        scene.hosts[node].disk.slow -= done.fault.parameters["slow_ns"]
    return {"syncs": syncs_since(scene, done) if done.fault.parameters["slow_ns"] else 0}


def syncs_since(scene: SimulatedFaultContext, done: Installed) -> int:
    """How many syncs have begun while a fault acted on them."""
    return sum(scene.hosts[node].disk.syncs - before for node, before in done.before.items())


STALL = Family(
    name="stall",
    says="each sync of a disk takes longer",
    on_nodes=OnNodes(_live, disks=True),
    simulated=OnSimulatedNodes(_stall, _unstall),
    deck=Deck(
        Tempo(lasts=(1.0, 2.5), gap=(1.2, 2.4), lead=5.0, share=0.4),
        cards=("leader", "one", "minority", "followers", "all"),
        draws=lambda whom, draw, _number: ("", (whom,), {"slow_ns": draw.choice((20, 60, 200)) * MILLISECOND}),
    ),
    at_random=_at_random,
    parameters=(Range("slow_ns", 0, 3_600_000_000_000),),
    begins=lambda fault, nodes, _resolved: (
        f"each sync of {who(nodes)} takes {milliseconds(fault.parameters['slow_ns'])} longer"
    ),
)
