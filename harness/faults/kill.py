"""Kills: processes end by SIGKILL, and start again on the same disk after a while.

They hit `one` node, the `leader`, the `followers` (the leader stays leader without a majority), a `minority`, a `majority`, or `all`. Several
nodes die one after the other within a few tens of milliseconds, the leader last, as racks lose their power. What was written and not
synced survives a kill. In the simulator a process can also die in the midst of a step (`effects`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any

from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Fault
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import after_effects, are, who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo, kind_and_targets, without
from splitbrain.harness.faults.lifecycle import NOBODY_UP, Evidence, FaultLife
from splitbrain.harness.nodes.node import ClusterNode
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext, die, end_start, launch
from splitbrain.harness.util.text import joined
from splitbrain.harness.util.threads import in_parallel

KILLS = ("leader", "all", "followers", "one", "majority", "leader", "minority")
STAGGER = (0.0, 0.04)  # seconds
OUTSIDE = "the store runs in processes that the adapter's command did not start"
KILLED = -9  # the exit status of a process that signal 9 ended


def _stand_in(fault: Fault) -> tuple[Fault | None, str]:
    """Which effect of a step was the last cannot be chosen in a real process."""
    if fault.parameters.get("effects"):
        return without(fault, "effects"), "kill during a step happens between two steps"
    return fault, ""


def end_for_a_while(
    life: FaultLife,
    stage: FaultContext,
    whom: Hit,
    mechanism: str = "SIGKILL",
    meanwhile: Callable[[Collection[str]], Evidence] = lambda _nodes: {},
) -> None:
    """Nodes are killed, and start again at the end of the fault. `meanwhile` does something to those that have ended.

    Exit statuses and silent ports show the kill, and another process that accepts connections its end.
    """
    targets = [stage.nodes[node] for node in whom.nodes]
    hit: dict[str, int] = {}  # node -> process

    def start_again() -> None:  # at once: a busy engine takes seconds for each
        in_parallel(ClusterNode.start, [each for each in targets if each.node in hit])

    with life.undone_by(start_again):
        excused = _strike(life, targets, hit)
        life.tell("installed", mechanism=mechanism, pids=dict(hit))
        codes = {each.node: each.await_exit() for each in targets if each.node in hit}
        alive = stage.outlived([each for each in targets if codes.get(each.node) is not None])
        done = meanwhile([node for node, code in codes.items() if code is not None and node not in alive])
        spared = sorted(each.node for each in targets if each.node not in hit)
        # A node may exit on its own just before the signal arrives. That is a crash unless another fault excuses it.
        exited = {node for node, code in codes.items() if code not in {KILLED, None}}
        crashed = exited - excused
        if not spared and not alive and not crashed and None not in codes.values():
            statuses = {node: _wait_status(code) for node, code in codes.items()}
            life.tell("bitten", wait_status=statuses, pids=dict(hit), **done)
        else:
            why = {"reason": f"{joined(alive)} still accepted connections: {OUTSIDE}"} if alive else {}
            life.tell("not-bitten", exit_status=codes, were_down=spared, **why)
            for each in targets:
                if each.node in crashed:
                    stage.died(each)
        life.wait_for_end()
    after = {each.node: each.pid for each in targets if each.node in hit}
    listening: dict[str, int] = {}  # node -> process, once it has listened: the next kill may take it again

    def up_again() -> Evidence | None:
        for each in targets:
            if each.node in hit and each.serving and each.pid != hit[each.node]:
                listening.setdefault(each.node, each.pid)
        return {"pids_before": hit, "pids_answering": listening} if len(listening) == len(after) else None

    life.until_healed(
        up_again, lambda: {"pids_before": hit, "pids_after": after, "pids_answering": listening}, pids=after
    )


def _wait_status(code: int | None) -> str:
    return "killed by signal 9" if code == KILLED else f"exited with status {code} just before the signal"


def kill_nodes(life: FaultLife, nodes: Sequence[ClusterNode]) -> list[ClusterNode]:
    """Kills nodes as a step of a script, and returns those that the script has to start again."""
    # A node that has exited by itself belongs to the supervisor, unless a fault allowed the exit.
    killed = [node for node in nodes if node.kill_running() or node.may_exit]
    for node in killed:
        node.go_down()
    life.report_step("killed", killed)
    return killed


def await_killed(context: FaultContext, killed: Sequence[ClusterNode]) -> None:
    """Waits until the nodes have exited, and reports those that crashed just before the signal."""
    for node in killed:
        if node.await_exit() not in {KILLED, None} and not node.may_exit:
            context.died(node)


def _strike(life: FaultLife, targets: Sequence[ClusterNode], hit: dict[str, int]) -> set[str]:
    """Kills the targets that are running, and waits for the others to start so that they can be killed too.

    A node that another kill holds down already has an exit status, which says nothing about this kill.
    Returns the nodes that another fault allowed to exit at the moment of their kill; that fault may end at any time.
    Raises `ClusterError` if no node could be killed, or `Abandoned`.
    """
    excused: set[str] = set()

    def strike() -> bool | None:
        for each in targets:
            could_exit = each.may_exit
            if each.node in hit or not (pid := each.kill_running()):
                continue
            hit[each.node] = pid
            if could_exit or each.may_exit:
                excused.add(each.node)
            if len(hit) < len(targets):
                life.rest(life.fault.parameters.get("stagger_ns", 0))
        return True if len(hit) == len(targets) else None

    if not life.tries(strike) and not hit:
        life.tell("not-bitten", were_down=sorted(each.node for each in targets))
        raise ClusterError(NOBODY_UP)
    life.resolved["nodes"] = [each.node for each in targets if each.node in hit]
    return excused


def kill(scene: SimulatedFaultContext, done: Installed) -> None:
    """The process is gone: at once, or in the midst of what it does next (`effects`: after so many effects of its core)."""
    stagger = done.fault.parameters.get("stagger_ns", 0)
    for place, node in enumerate(done.nodes):
        scene.down.setdefault(node, []).append(done.fault.id)
        if place and stagger:
            scene.world.at(scene.world.now + place * stagger, _kill_later, scene, (done, node))
        else:
            _kill(scene, done, node)


def _kill_later(scene: SimulatedFaultContext, what: tuple[Installed, str]) -> None:
    done, node = what
    if done.fault.id in scene.down[node]:
        _kill(scene, done, node)


def _kill(scene: SimulatedFaultContext, done: Installed, node: str) -> None:
    host = scene.hosts[node]
    effects = done.fault.parameters.get("effects", 0)
    if host.up and effects:
        if host.fuse < 0 or effects <= host.fuse:  # of two fuses the shorter one burns down
            host.fuse, scene.fuses[node] = effects - 1, done
    elif host.up:
        _end(scene, done, node)
    elif scene.starting.pop(node, None) is not None:
        end_start(scene, node, power=done.fault.family == "power")


def burn(scene: SimulatedFaultContext, node: str) -> None:
    """The fuse at a node has burnt down."""
    _end(scene, scene.fuses.pop(node), node)


def _end(scene: SimulatedFaultContext, done: Installed, node: str) -> None:
    done.before[node] = scene.hosts[node].life
    die(scene, node, power=done.fault.family == "power")


def restart(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    """Starts the nodes again that no other fault holds down."""
    for node in done.nodes:
        reasons = scene.down[node]
        if done.fault.id in reasons:
            reasons.remove(done.fault.id)
        host = scene.hosts[node]
        if scene.fuses.get(node) is done:
            del scene.fuses[node]
            host.fuse = -1
        if not host.up and not reasons:
            launch(scene, node)
    return {"killed": list(done.before)}


KILL = Family(
    name="kill",
    says="kill -9, then a restart from disk",
    fatal=True,
    on_nodes=OnNodes(end_for_a_while, there=lambda node: not node.down, elsewhere=frozenset({"kill", "start"})),
    simulated=OnSimulatedNodes(kill, restart),
    deck=Deck(
        Tempo(lasts=(0.4, 0.9), gap=(1.2, 2.4), lead=5.0, share=0.4),
        cards=KILLS,
        opening=("followers", "leader", "all"),
        draws=lambda whom, draw, _number: ("", (whom,), {"stagger_ns": round(draw.uniform(*STAGGER) * NANOSECONDS)}),
    ),
    at_random=lambda draw, _ids: (
        "",
        (draw.choice(("leader", "leader", "one", "minority", "majority", "all", "followers")),),
        {"stagger_ns": round(draw.uniform(0, 40) * MILLISECOND), "effects": draw.choice((0, 0, 1, 2, 4))},
    ),
    in_turn=True,
    stand_in=_stand_in,
    describe=kind_and_targets,
    begins=lambda fault, nodes, _resolved: f"{who(nodes)} {are(nodes)} killed{after_effects(fault)}",
)
