"""Slow processes: every turn of a node takes longer, as on a machine that has too much to do.

A real node runs for a moment, and is stopped for as long as its turn is to take longer, again and again.
"""

from __future__ import annotations

from random import Random
from typing import Any

from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import milliseconds, who
from splitbrain.harness.faults.family import Deck, Drawn, Family, OnNodes, OnSimulatedNodes, Range, Tempo, somebody
from splitbrain.harness.faults.lifecycle import FaultLife, await_serving
from splitbrain.harness.nodes.node import ClusterNode
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext
from splitbrain.harness.util.threads import in_parallel

RUNS_SECONDS = 0.005  # between two stops
LEAST_STOPS = 3  # for a node to count as slow


def _at_random(draw: Random, _ids: tuple[str, ...]) -> Drawn:
    turn = draw.choice((1, 5, 30)) * MILLISECOND
    return "", somebody(draw), {"turn_ns": turn}


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """The kernel's state of the process shows each stop, and that it accepts connections the end."""
    targets = [stage.nodes[node] for node in hit.nodes]
    stops: dict[str, int] = dict.fromkeys(hit.nodes, 0)

    def slow(each: ClusterNode) -> None:
        with each.held() as serves:
            life.rest(life.fault.parameters["turn_ns"])  # the kernel may take a moment to stop it
            if serves and each.up and each.machine.stopped():  # else it is paused
                stops[each.node] += 1

    life.tell("installed", mechanism=f"SIGSTOP for {milliseconds(life.fault.parameters['turn_ns'])}, again and again")
    told = False
    while not life.wait_for_end(RUNS_SECONDS):
        in_parallel(slow, targets)
        if not told and min(stops.values()) >= LEAST_STOPS:
            told = True
            life.tell("bitten", stops=dict(stops))
    if not told:
        life.tell("not-bitten", stops=dict(stops))
    await_serving(life, targets, stops=dict(stops))


def _burden(scene: SimulatedFaultContext, done: Installed) -> None:
    for node in done.nodes:
        done.before[node] = scene.hosts[node].turns
        scene.hosts[node].turn += done.fault.parameters["turn_ns"]


def _unburden(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    for node in done.nodes:
        scene.hosts[node].turn -= done.fault.parameters["turn_ns"]
    turns = sum(scene.hosts[node].turns - before for node, before in done.before.items())
    return {"turns": turns if done.fault.parameters["turn_ns"] else 0}


SLOW = Family(
    name="slow",
    says="a process runs slowly",
    on_nodes=OnNodes(_live),
    simulated=OnSimulatedNodes(_burden, _unburden),
    deck=Deck(
        Tempo(lasts=(1.0, 2.5), gap=(1.2, 2.4), lead=5.0, share=0.4),
        cards=("leader", "one", "minority", "followers"),
        draws=lambda whom, draw, _number: ("", (whom,), {"turn_ns": draw.choice((5, 15, 50)) * MILLISECOND}),
    ),
    at_random=_at_random,
    parameters=(Range("turn_ns", 0, 60_000_000_000),),
    begins=lambda fault, nodes, _resolved: (
        f"each turn of {who(nodes)} takes {milliseconds(fault.parameters['turn_ns'])} longer"
    ),
)
