"""Resets: connections break and lose the messages in flight; both ends hear of it and dial again."""

from __future__ import annotations

from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo, kind_and_targets, somebody
from splitbrain.harness.faults.lifecycle import Evidence, FaultLife
from splitbrain.harness.faults.packets import edges, lossy
from splitbrain.harness.faults.partition import refusal
from splitbrain.harness.net.interface import LossyNetwork
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext, disconnect
from splitbrain.harness.util.errors import HostError


def _refusal(stage: FaultContext) -> str:
    if no := refusal(stage):
        return no
    network = stage.network.network
    if not isinstance(network, LossyNetwork):
        return f"connections cannot be broken here ({network.mechanism})"
    network.break_off(sorted(stage.network.probeable)[:1])  # raises `HostError` where the kernel cannot
    return ""


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """The kernel says how many connections there were to break; afterwards the nodes accept new ones."""
    network, pairs = lossy(stage), stage.network.pairs_of(hit.edges)

    def broken() -> Evidence | None:
        try:
            count = network.break_off(pairs)
        except HostError:  # one of the nodes has just ended
            return None
        return {"connections": count} if count else None

    life.tell("installed", mechanism="connections are reset at both ends", pairs=len(pairs))
    life.until_ended(broken)

    def listening() -> Evidence | None:
        serving = [node for node in hit.nodes if stage.nodes[node].serving]
        return {"listening": serving} if serving and all(map(stage.listens, serving)) else None

    def others_listening() -> Evidence | None:
        """Those that were hit may be down for a reason of their own."""
        if any(stage.nodes[node].serving for node in hit.nodes):
            return None
        serving = [name for name, node in stage.nodes.items() if node.serving]
        return {"listening": serving} if serving and all(map(stage.listens, serving)) else None

    life.until_healed(listening, at_last=others_listening)


def _reset(scene: SimulatedFaultContext, done: Installed) -> None:
    for a, b in done.edges:
        for link in scene.network.links(a, b):
            link.reset()
        if scene.hosts[a].up and scene.hosts[b].up and not scene.network.peers[a][b].broken:
            done.before[f"{a}/{b}"] = True
        disconnect(scene, a, b)
        for client in scene.clients:
            if client.lose(a, b, scene.hosts[b]):
                done.before[f"client/{a}/{b}"] = True


RESET = Family(
    name="reset",
    says="connections break and lose the messages in flight",
    on_nodes=OnNodes(_live, _refusal),
    deck=Deck(Tempo(lasts=(0.3, 0.8), gap=(0.8, 1.6), lead=4.0, share=0.35), cards=("leader", "one", "all")),
    simulated=OnSimulatedNodes(_reset, lambda _scene, done: {"connections": len(done.before)}),
    at_random=lambda draw, _ids: ("", somebody(draw), {}),
    links=edges,
    describe=kind_and_targets,
    begins=lambda _fault, nodes, _resolved: f"the connections of {who(nodes)} break",
)
