"""Restarts: processes end and start again, several times in one fault.

- `rolling`: each node in turn, as in an upgrade; the next one only when the last one serves again.
- `crash-loop`: one node dies again and again soon after its start, perhaps before it has recovered.
- `succession`: each new leader is killed as soon as it is known, and starts again a little later. Without leaders, as `rolling`.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Fault
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo
from splitbrain.harness.faults.lifecycle import NOBODY_UP, FaultLife, await_serving
from splitbrain.harness.nodes.node import ClusterNode
from splitbrain.harness.sim.env.admin import leads
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext, die, launch

RESTARTS = ("rolling", "succession", "crash-loop")
WHOM = {"rolling": "all", "succession": "all", "crash-loop": "one"}
DOWN_SECONDS = 0.1
LOOK_SECONDS = 0.02
LOOP_SECONDS = (0.05, 0.6)  # from a start to the next crash


def _begins(fault: Fault, nodes: Sequence[str], resolved: Mapping[str, Any]) -> str:
    if fault.kind == "succession" and resolved.get("leader") != "":
        return "each new leader is killed"
    how = "again and again" if fault.kind == "crash-loop" else "in turn"
    return f"{who(nodes)} {'restart' if len(nodes) > 1 else 'restarts'} {how}"


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """Exit statuses and silent ports show the deaths, and that all accept connections the end."""
    nodes = [stage.nodes[node] for node in life.fault.parameters["order"] if node in hit.nodes]
    deaths: dict[str, int] = {}

    def restart(each: ClusterNode) -> None:
        if each.kill_running():
            try:
                if each.await_exit() is not None and not stage.outlived([each]):
                    deaths[each.node] = deaths.get(each.node, 0) + 1
                life.rest(round(DOWN_SECONDS * NANOSECONDS))
            finally:
                each.start()

    life.tell("installed", mechanism=f"SIGKILL, and a start {DOWN_SECONDS:g} s later")
    match life.fault.kind:
        case "crash-loop":
            for pause in itertools.cycle(life.fault.parameters["lives_ns"]):
                restart(nodes[0])
                if life.wait_for_end(pause / NANOSECONDS):
                    break
        case "succession" if life.resolved["leader"]:
            terms = set[int]()
            while not life.wait_for_end(LOOK_SECONDS):
                name, term = stage.operator.leader() or ("", 0)
                if name and term not in terms:
                    terms.add(term)
                    restart(stage.nodes[name])
            if not terms:
                life.tell("not-reached", reason="no leader was seen")
                return
        case _:
            for each in nodes:
                restart(each)
                while not each.serving and not life.wait_for_end(LOOK_SECONDS):
                    pass
                if life.ended:
                    break
    if not deaths:
        raise ClusterError(NOBODY_UP)
    life.tell("bitten", deaths=deaths)
    life.wait_for_end()
    await_serving(life, nodes)


def _begin(scene: SimulatedFaultContext, done: Installed) -> None:
    done.before["deaths"] = 0
    order = [node for node in done.fault.parameters["order"] if node in done.nodes]
    _next(scene, (done, order, 0))


def _next(scene: SimulatedFaultContext, what: tuple[Installed, list[str], int]) -> None:
    """The next death, or a look for a leader to kill."""
    done, order, number = what
    if done.over:
        return
    kind, lives = done.fault.kind, done.fault.parameters["lives_ns"]
    pause = LOOK_SECONDS * NANOSECONDS if kind == "succession" else lives[number % len(lives)]
    if kind == "succession":
        for node in order:
            if leads(scene.hosts[node]):
                _restart(scene, done, node)
    elif kind == "crash-loop" or number < len(order):
        _restart(scene, done, order[number % len(order)] if kind == "rolling" else order[0])
        pause += DOWN_SECONDS * NANOSECONDS + scene.start_time
    scene.world.at(scene.world.now + round(pause), _next, scene, (done, order, number + 1))


def _restart(scene: SimulatedFaultContext, done: Installed, node: str) -> None:
    if scene.hosts[node].up and not scene.down.setdefault(node, []):
        scene.down[node].append(done.fault.id)
        done.before["deaths"] += 1
        die(scene, node, power=False)
        scene.world.at(scene.world.now + round(DOWN_SECONDS * NANOSECONDS), _start, scene, (done, node))


def _start(scene: SimulatedFaultContext, what: tuple[Installed, str]) -> None:
    done, node = what
    if done.fault.id in scene.down[node]:
        scene.down[node].remove(done.fault.id)
        if not scene.down[node]:
            launch(scene, node)


def _end(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    done.over = True
    for node in scene.hosts:
        if done.fault.id in scene.down.get(node, ()):
            _start(scene, (done, node))
    return {"deaths": done.before["deaths"]}


RESTART = Family(
    name="restart",
    says="processes are killed and started again: all in turn, one again and again, or each new leader",
    fatal=True,
    on_nodes=OnNodes(_live, elsewhere=frozenset({"kill", "start"})),
    simulated=OnSimulatedNodes(_begin, _end),
    deck=Deck(
        Tempo(lasts=(1.5, 3.0), gap=(1.5, 2.5), lead=5.0, share=0.4),
        cards=RESTARTS,
        draws=lambda kind, draw, _number: (
            kind,
            (WHOM[kind],),
            {"lives_ns": [round(draw.uniform(*LOOP_SECONDS) * NANOSECONDS) for _ in range(5)]},
        ),
        opening=("succession",),
        on_leader="succession",
    ),
    shapes=RESTARTS,
    begins=_begins,
)
