"""Replacements: a node leaves the cluster, loses its disk, and is taken in again with an empty one.

An empty disk under an old name breaks every such protocol, unless the others have committed before that it has left (thesis 4.2;
docs/node.md). So what is wiped here is always the disk of a node that belongs to nobody.
"""

from __future__ import annotations

from typing import Any

from splitbrain.harness.adapters.admin import PATIENCE_SECONDS
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo, kind_and_targets
from splitbrain.harness.faults.lifecycle import Evidence, FaultLife
from splitbrain.harness.faults.members import METHODS, NOT_CHANGED, in_turn, refusal
from splitbrain.harness.nodes.node import TO_JOIN
from splitbrain.harness.sim.env.admin import AGAIN, ask_for_members, call_home, has_left, leads
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext, die, launch, replace_disk


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """A configuration without the node, its empty folder and then another configuration with it are the evidence."""
    operator, each = stage.operator, stage.nodes[hit.nodes[0]]
    others = [node for node in operator.nodes if node != each.node]

    def left() -> Evidence | None:
        return operator.brought_to(others, (), -1)

    def wipe() -> Evidence:
        program = stage.program(each.node, TO_JOIN)
        with each.between_lives():
            each.machine.becomes(program)
            files = each.wipe()
        return {"files_gone": files}

    with in_turn(life, operator):
        life.tell("installed", mechanism="it leaves by another configuration, and starts anew with an empty folder")
        gone = life.tries(left, PATIENCE_SECONDS)
        if gone is None:
            life.tell("not-bitten", reason=NOT_CHANGED)
        else:
            life.tell("bitten", **gone, **wipe())
        life.wait_for_end()


def _begin(scene: SimulatedFaultContext, done: Installed) -> None:
    done.before["wiped"] = []
    scene.moves += 1
    _go_on(scene, done)


def _go_on(scene: SimulatedFaultContext, done: Installed) -> None:
    """Once it is committed that the node has left, its disk is another one; until then the leader is asked for that."""
    if done.over:
        return
    node = done.nodes[0]
    host = scene.hosts[node]
    if has_left(scene, node) and not scene.down.setdefault(node, []):
        if host.up:
            die(scene, node, power=True)
        replace_disk(scene, node)
        launch(scene, node)
        done.before["wiped"].append(node)
        return
    for each in scene.hosts.values():
        if leads(each):
            ask_for_members(scene, each, [voter for voter in each.core.configuration.voters if voter != node])
    scene.world.at(scene.world.now + AGAIN, _go_on, scene, done)


def _end(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    done.over = True
    call_home(scene)
    return {"wiped": done.before["wiped"]}


REPLACE = Family(
    name="replace",
    says="a node leaves the cluster, loses its disk, and joins again",
    on_nodes=OnNodes(_live, refusal, methods=METHODS | {"join"}),
    simulated=OnSimulatedNodes(_begin, _end),
    deck=Deck(
        Tempo(lasts=(1.5, 2.5), gap=(2.0, 3.0), lead=4.5, share=0.35),
        cards=("one", "leader"),
        opening=("one",),
    ),
    others=True,
    in_turn=True,
    describe=kind_and_targets,
    begins=lambda _fault, nodes, _resolved: f"{who(nodes)} leaves the cluster, loses its disk and joins again",
)
