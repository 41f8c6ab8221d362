"""Pauses: SIGSTOP and SIGCONT, a stand-in for garbage collection, swapping and sleeping virtual machines."""

from __future__ import annotations

from typing import Any

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import are, who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo, kind_and_targets, somebody
from splitbrain.harness.faults.lifecycle import NOBODY_UP, Evidence, FaultLife
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext
from splitbrain.harness.sim.env.host import go_on
from splitbrain.harness.util.text import joined


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """SIGSTOP until the end of the fault, then SIGCONT; the kernel's state of the process shows it.

    A node that a kill holds down is stopped once it runs; one that is killed while it is stopped starts again as a node
    that runs, and is stopped anew only if the pause had not been shown yet.
    """
    targets = [stage.nodes[node] for node in hit.nodes]
    stopped: dict[str, int] = {}  # node -> process

    def stop() -> bool | None:
        for each in targets:
            if stopped.get(each.node) != each.pid and each.pause():
                stopped[each.node] = each.pid
        return True if stopped else None

    def silent() -> Evidence | None:
        stop()
        serving = [each for each in targets if each.serving]
        shown = [each.node for each in serving if each.pid == stopped.get(each.node) and each.machine.stopped()]
        return {"state": dict.fromkeys(shown, "T")} if shown and len(shown) == len(serving) else None

    resumed: list[str] = []

    def resume() -> None:
        resumed.extend(each.node for each in targets if each.resume())

    with life.undone_by(resume):
        if not life.tries(stop):
            raise ClusterError(NOBODY_UP)
        life.tell("installed", mechanism="SIGSTOP", pids=dict(stopped))
        life.until_ended(silent)
    life.resolved["nodes"] = [node for node in hit.nodes if node in stopped]  # others were down all the time
    running: list[str] = []

    def runs() -> Evidence | None:
        for each in targets:
            if each.node in stopped and each.node not in running and not each.machine.stopped():
                running.extend([each.node] if stage.listens(each.node) else [])
        return {"answering": running} if len(running) == len(stopped) else None

    life.until_healed(runs, lambda: {"answering": running, "asked": sorted(stopped)}, resumed=resumed)


def _stop(scene: SimulatedFaultContext, done: Installed) -> None:
    for node in done.nodes:
        host = scene.hosts[node]
        if host.up:
            host.paused += 1
            done.before[node] = host.epoch


def _resume(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    for node, epoch in done.before.items():
        if scene.hosts[node].epoch == epoch:  # else the process that was stopped is gone
            go_on(scene.hosts[node])
    return {"stopped": list(done.before)}


PAUSE = Family(
    name="pause",
    says="SIGSTOP, then SIGCONT: the node freezes for a while",
    on_nodes=OnNodes(_live, there=lambda node: node.serving, elsewhere=frozenset({"pause", "resume", "leads"})),
    simulated=OnSimulatedNodes(_stop, _resume),
    deck=Deck(Tempo(lasts=(0.8, 2.0), gap=(1.2, 2.4), lead=9.0, share=0.6), cards=("leader", "one", "minority")),
    at_random=lambda draw, _ids: ("", somebody(draw), {}),
    describe=kind_and_targets,
    begins=lambda _fault, nodes, _resolved: f"{who(nodes)} {are(nodes)} paused",
    ends=lambda _fault, nodes, _resolved: f"{joined(nodes)} {'go' if len(nodes) > 1 else 'goes'} on",
)
