"""Versions: nodes change to another build of the same store while it serves, on the data that they have, and back.

- `upgrade`: each node in turn, until all run the other build (`--other-build`).
- `downgrade`: the same, back to the first one.
- `mixed`: some run the other build for a while.
"""

from __future__ import annotations

from typing import Any

from splitbrain.harness.cluster import NANOSECONDS, ClusterError
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo
from splitbrain.harness.faults.lifecycle import NOBODY_UP, Evidence, FaultLife, await_serving
from splitbrain.harness.nodes.node import AS_ASKED, AS_OTHER, ClusterNode
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext, die, launch

VERSIONS = ("upgrade", "mixed", "downgrade")
WHOM = {"upgrade": "all", "mixed": "minority", "downgrade": "all"}
LOOK_SECONDS = 0.02
SIMULATED_PAUSE = NANOSECONDS // 5  # from one node to the next
OTHER = {AS_ASKED: AS_OTHER, AS_OTHER: AS_ASKED}


def _refusal(stage: FaultContext) -> str:
    stage.program(next(iter(stage.nodes)), AS_OTHER)
    return ""


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """Other processes, started from other programs, show that the nodes have changed; that they serve, the end."""
    nodes = [stage.nodes[node] for node in life.fault.parameters["order"] if node in hit.nodes]
    before = {each.node: (each.pid, each.runs) for each in nodes}
    changed: dict[str, str] = {}

    def change(each: ClusterNode, which: str) -> None:
        program = stage.program(each.node, which)
        with each.between_lives():
            each.machine.becomes(program)
            each.runs = which

    def in_turn(wanted: str) -> None:
        for each in nodes:
            change(each, wanted or OTHER[each.runs])
            changed[each.node] = each.runs
            while not each.serving:
                life.rest(round(LOOK_SECONDS * NANOSECONDS))
                life.wait_for_end(0)

    def others_run() -> Evidence | None:
        pids = {each.node: each.pid for each in nodes if each.pid != before[each.node][0]}
        return {"runs": dict(changed), "pids": pids} if len(pids) == len(nodes) else None

    def back() -> None:
        if life.fault.kind == "mixed":
            for each in nodes:
                change(each, before[each.node][1])

    if not any(each.serving for each in nodes):
        raise ClusterError(NOBODY_UP)
    with life.undone_by(back):
        life.tell("installed", mechanism="SIGKILL, and a start of the other build on the same data")
        in_turn({"upgrade": AS_OTHER, "downgrade": AS_ASKED}.get(life.fault.kind, ""))
        life.until_ended(others_run)
    await_serving(life, nodes)


def _begin(scene: SimulatedFaultContext, done: Installed) -> None:
    done.before["changed"] = 0
    _next(scene, (done, [node for node in done.fault.parameters["order"] if node in done.nodes]))


def _next(scene: SimulatedFaultContext, what: tuple[Installed, list[str]]) -> None:
    """The next node changes, once it is up."""
    done, left = what
    if done.over or not left:
        return
    node = left[0]
    host, kind = scene.hosts[node], done.fault.kind
    if host.up and not scene.down.setdefault(node, []):
        other = host.builds is scene.builds[node][0] if kind == "mixed" else kind == "upgrade"
        _change(scene, node, other=other)
        done.before["changed"] += 1
        left = left[1:]
    scene.world.at(scene.world.now + SIMULATED_PAUSE, _next, scene, (done, left))


def _change(scene: SimulatedFaultContext, node: str, *, other: bool) -> None:
    die(scene, node, power=False)
    scene.hosts[node].builds = scene.builds[node][other]
    launch(scene, node)


def _end(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    done.over = True
    if done.fault.kind == "mixed":
        for node in done.nodes[: done.before["changed"]]:
            if scene.hosts[node].up:
                _change(scene, node, other=scene.hosts[node].builds is scene.builds[node][0])
    return {"changed": done.before["changed"]}


VERSION = Family(
    name="version",
    says="nodes change to another build while the cluster serves, and back",
    fatal=True,
    on_nodes=OnNodes(_live, _refusal),
    simulated=OnSimulatedNodes(_begin, _end),
    deck=Deck(
        Tempo(lasts=(2.0, 4.0), gap=(1.5, 2.5), lead=4.0, share=0.3),
        cards=VERSIONS,
        draws=lambda kind, _draw, _number: (kind, (WHOM[kind],), {}),
        opening=("upgrade", "mixed", "downgrade"),
        on_leader="upgrade",
    ),
    in_turn=True,
    shapes=VERSIONS,
    begins=lambda fault, nodes, _resolved: (
        f"{who(nodes)} {'change' if len(nodes) > 1 else 'changes'}"
        f" {'back to the first build' if fault.kind == 'downgrade' else 'to the other build'}"
    ),
)
